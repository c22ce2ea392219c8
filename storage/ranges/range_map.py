"""The range map: which storage nodes have replicas of which key ranges.

The map consists of rows under a reserved storage id, so ordinary transactions change it and every node learns of the
changes from the journal. Its ranges are disjoint, and together cover the keys of all tables and indexes, from
`FIRST_KEY` to `END_KEY`. It is empty in a cluster that has never had a storage node.

The map says where to ask and what to build. It does not decide whether an answer is right: a storage node answers only
for keys and snapshots that it has.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Literal

import msgspec

from journal.event import Event
from storage.catalog.objects import FIRST_USER_STORAGE_ID
from storage.encoding import keys
from storage.encoding.bounds import range_name as range_name
from storage.encoding.messages import RANGES_STORAGE_ID
from storage.mvcc.store import VersionedStore
from storage.store import all_pairs

FIRST_KEY = keys.prefix(FIRST_USER_STORAGE_ID, 0)[:4]
"""The lowest key of any table. The keys below it are *system keys*, which every node has in its own storage view."""
END_KEY = keys.TEMPORARY_KEYS

_MAP_PREFIX = keys.prefix(RANGES_STORAGE_ID, 0)[:4]
RANGE_PREFIX = keys.prefix(RANGES_STORAGE_ID, 0)
"""Followed by a range's lowest key."""
NODE_PREFIX = keys.prefix(RANGES_STORAGE_ID, 1)
"""Followed by a storage node's name."""
DURABLE_KEY = keys.prefix(RANGES_STORAGE_ID, 2)
DURABLE_EVENTS_MIN = 16
"""The smallest advance of the durable position that is worth a transaction, which is itself an event."""


class RangeReplica(msgspec.Struct, array_like=True, frozen=True):
    """A replica of a range.

    Attributes:
        node: The name of the storage node.
        state: `building` until the node has the range's data and has caught up, and then `serving`.
        is_leaving: Whether the replica is to be removed once the one that replaces it is serving.
    """

    node: str
    state: Literal["building", "serving"]
    is_leaving: bool = False


class KeyRange(msgspec.Struct, array_like=True, frozen=True):
    """The keys from `low` up to, but not including, `high`, and their replicas."""

    low: bytes
    high: bytes
    replicas: tuple[RangeReplica, ...]

    @property
    def name(self) -> str:
        """Return the range's name for logs and messages, which must not show its bounds: these are users' data."""
        return range_name(self.low)

    @property
    def is_served(self) -> bool:
        """Check whether a replica serves. A lost one that remains only because it is the last does not count."""
        replicas = self.replicas
        return any(each.state == "serving" for each in replicas) and not all(each.is_leaving for each in replicas)


class StorageNodeRecord(msgspec.Struct, array_like=True, frozen=True):
    """A storage node's registration, with the address of its peer port.

    Attributes:
        is_draining: Whether an operator has asked for all its replicas to be moved to other nodes.
        record_format: The node's `RECORD_FORMAT`, or 0 from a release that did not store it.
    """

    name: str
    region: str
    host: str
    port: int
    is_draining: bool = False
    record_format: int = 0


_decode_range = msgspec.msgpack.Decoder(KeyRange).decode
_decode_node = msgspec.msgpack.Decoder(StorageNodeRecord).decode


class RangeMap:
    """The range map at one snapshot. It is immutable.

    Attributes:
        ranges: All ranges, in key order.
        nodes: The registered storage nodes, by name.
        durable_position: A journal position that every serving replica has on disk. Members keep all later events.
    """

    def __init__(
        self, ranges: Sequence[KeyRange] = (), nodes: Sequence[StorageNodeRecord] = (), durable_position: int = 0
    ) -> None:
        self.durable_position = durable_position
        # A scan does not return them in order: a key that is a prefix of another is stored after it.
        self.ranges = tuple(sorted(ranges, key=lambda each: each.low))
        self.nodes = {node.name: node for node in nodes}
        self._lows = [each.low for each in self.ranges]

    @classmethod
    def read(cls, store: VersionedStore, snapshot: int) -> RangeMap:
        """Read the map at a snapshot."""
        ranges = [_decode_range(value) for value in _values(store, RANGE_PREFIX, snapshot)]
        nodes = [_decode_node(value) for value in _values(store, NODE_PREFIX, snapshot)]
        return cls(ranges, nodes, int.from_bytes(store.get(DURABLE_KEY, snapshot) or b""))

    def find(self, key: bytes) -> KeyRange:
        """Return the range of a key that is at least `FIRST_KEY`. Raises IndexError if the map is empty."""
        return self.ranges[bisect_right(self._lows, key) - 1]

    def find_below(self, key: bytes) -> KeyRange:
        """Return the range of the keys just below `key`, which is greater than `FIRST_KEY`."""
        return self.ranges[bisect_left(self._lows, key) - 1]

    def overlapping(self, low: bytes, high: bytes) -> list[KeyRange]:
        """Return the ranges that have keys with low <= key < high, in key order."""
        first = max(bisect_right(self._lows, low) - 1, 0)
        return [each for each in self.ranges[first : bisect_right(self._lows, high)] if each.low < high]


def changes_map(events: Sequence[Event]) -> bool:
    """Check whether any of the events may change the range map. A large one does so with its last part."""
    return any(event.part and not event.more for event in events) or any(
        key.startswith(_MAP_PREFIX) for event in events for key, _, _ in event.writes
    )


def _values(store: VersionedStore, prefix: bytes, snapshot: int) -> list[bytes]:
    return [value for _, value in all_pairs(store.scan(prefix, keys.successor(prefix), snapshot))]
