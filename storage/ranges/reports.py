"""What a storage node tells the placer, in reply to the request `REPORT` (whose body is 0)."""

from __future__ import annotations

import msgspec

REPORT = "storage report"


class ReplicaReport(msgspec.Struct, array_like=True, frozen=True):
    """A range of which the node has a complete copy, with exactly these bounds.

    Attributes:
        position: The last event applied.
        durable_position: The last event that would survive a crash.
        is_current: Whether the replica has caught up and receives new events as they commit.
        size_bytes: The approximate size of the range's keys and values, including old versions.
        middle_key: A key that divides the range into halves of similar size. It is empty until the range is larger than
            `range_bytes_max`, and if the range cannot be divided.
    """

    low: bytes
    high: bytes
    position: int
    durable_position: int
    is_current: bool
    size_bytes: int
    middle_key: bytes = b""


class StorageReport(msgspec.Struct, array_like=True, frozen=True):
    """The state of one storage node.

    Attributes:
        map_position: The position of the last event that the node has applied to its range map.
        replicas: Its copies. While a range is being split, this may include the whole range instead of its halves.
    """

    map_position: int
    disk_total_bytes: int
    disk_free_bytes: int
    replicas: tuple[ReplicaReport, ...]
