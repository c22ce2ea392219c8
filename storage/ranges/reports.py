"""What a storage node tells the placer in reply to `REPORT` (with the body 0), and what the placer tells operators."""

from __future__ import annotations

import msgspec


class ReplicaReport(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A range of which the node has a complete copy, with exactly these bounds.

    Attributes:
        position: The last event applied.
        durable_position: The last event that would survive a crash, or 0 until it is known to be the journal's.
        is_current: Whether the replica has caught up and receives new events as they commit.
        size_bytes: The approximate size of the range's keys and values, including old versions.
        middle_key: A key that divides the range into halves of similar size. It is empty until the range is larger than
            `range_bytes_max`, and if the range cannot be divided.
        reads_per_second, writes_per_second, load_key: The rates and `dividing_key` of `storage.ranges.load.LoadMeter`.
        table_bytes: The part of `size_bytes` that is neither in the history store nor in a dropped table or index.
    """

    low: bytes
    high: bytes
    position: int
    durable_position: int
    is_current: bool
    size_bytes: int
    middle_key: bytes = b""
    reads_per_second: float = 0.0
    writes_per_second: float = 0.0
    load_key: bytes | None = None
    table_bytes: int = 0


class StorageReport(msgspec.Struct, array_like=True, frozen=True):
    """The state of one storage node.

    Attributes:
        map_position: The position of the last event that the node has applied to its range map.
        replicas: Its copies. While a range is being split, this may include the whole range instead of its halves.
        has_feed: Whether it is in contact with a member that has a quorum. Otherwise its copies are falling behind.
        reserve_bytes: See `StorageLimits`.
    """

    map_position: int
    disk_total_bytes: int
    disk_free_bytes: int
    replicas: tuple[ReplicaReport, ...]
    has_feed: bool = True
    reserve_bytes: int = 0


class ReplicaOverview(msgspec.Struct, gc=False):
    """A replica, for operators.

    Attributes:
        state: `building`, `serving`, `leaving` (serving until its replacement does) or `unreachable`.
        events_behind: How far it is behind the storage node that is furthest ahead. None if it has no copy yet.
        reads_per_second, writes_per_second: As in `ReplicaReport`. None if it has no copy with the range's bounds.
    """

    node: str
    state: str
    events_behind: int | None
    reads_per_second: float | None = None
    writes_per_second: float | None = None

    @property
    def serves(self) -> bool:
        """Check whether the map sends reads to it, and its node has confirmed that it has a copy."""
        return self.state in ("serving", "leaving") and self.events_behind is not None


class RangeOverview(msgspec.Struct):
    """A range, for operators.

    Attributes:
        begins_in: The table or index of its lowest key, as `database.schema.name`. Empty if that has been dropped,
            and for the first range.
        size_bytes: None until a replica has reported it.
    """

    name: str
    begins_in: str
    size_bytes: int | None
    replicas: list[ReplicaOverview]


class NodeOverview(msgspec.Struct, kw_only=True):
    """A storage node, for operators. Its sizes and its load (in reads per second) are None if it is unreachable."""

    name: str
    region: str
    address: str
    is_reachable: bool
    is_draining: bool
    replicas: int
    size_bytes: int | None
    disk_free_bytes: int | None
    disk_total_bytes: int | None
    load: float | None = None
    zone: str = ""


class Overview(msgspec.Struct):
    """A member's reply to `OVERVIEW` (whose body is 0): the range map and the state of the storage nodes."""

    ranges: list[RangeOverview] = []
    nodes: list[NodeOverview] = []
    durable_position: int = 0
    range_replicas: int = 0
