"""The range map: which storage nodes have replicas of which key ranges.

The map consists of rows under a reserved storage id, so ordinary transactions change it and every node learns of the
changes from the journal. Its ranges are disjoint, and together cover the keys of all tables and indexes, from
`FIRST_KEY` to `END_KEY`. It is empty in a cluster that has never had a storage node.

The map says where to ask and what to build. It does not decide whether an answer is right: a storage node answers only
for keys and snapshots that it has.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Mapping, Sequence
from copy import copy
from operator import attrgetter
from typing import TYPE_CHECKING, Literal

import msgspec

from journal.event import Event
from storage.catalog.objects import FIRST_USER_STORAGE_ID
from storage.encoding import keys
from storage.encoding.bounds import range_name as range_name
from storage.encoding.messages import RANGES_STORAGE_ID
from storage.mvcc.store import VersionedStore
from storage.store import all_pairs

if TYPE_CHECKING:
    from storage.view import StorageView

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


class RangeReplica(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A replica of a range.

    Attributes:
        node: The name of the storage node.
        state: `building` until the node has the range's data and has caught up, and then `serving`.
        is_leaving: Whether the replica is to be removed once the one that replaces it is serving.
    """

    node: str
    state: Literal["building", "serving"]
    is_leaving: bool = False


class KeyRange(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The keys from `low` up to, but not including, `high`, and their replicas.

    Attributes:
        extra_regions: The region of each replica that the range has beyond `range_replicas`, because of its load.
        joins_next: Whether the range is to be merged with the next one. A node that has both builds a view of both.
    """

    low: bytes
    high: bytes
    replicas: tuple[RangeReplica, ...]
    extra_regions: tuple[str, ...] = ()
    joins_next: bool = False

    @property
    def name(self) -> str:
        """Return the range's name for logs and messages, which must not show its bounds: these are users' data."""
        return range_name(self.low)

    @property
    def is_served(self) -> bool:
        """Check whether a replica serves. A lost one that remains only because it is the last does not count."""
        return _is_served(self.replicas)


def _is_served(replicas: Sequence[RangeReplica]) -> bool:
    return any(each.state == "serving" for each in replicas) and not all(each.is_leaving for each in replicas)


class StorageNodeRecord(msgspec.Struct, array_like=True, frozen=True):
    """A storage node's registration, with the address of its peer port.

    Attributes:
        is_draining: Whether an operator has asked for all its replicas to be moved to other nodes.
        record_format: The node's `RECORD_FORMAT`, or 0 from a release that did not store it.
        zone: Its availability zone, or "" if its host is a zone of its own.
    """

    name: str
    region: str
    host: str
    port: int
    is_draining: bool = False
    record_format: int = 0
    zone: str = ""

    @property
    def failure_domain(self) -> str:
        """Return a name that the nodes have in common which may fail together."""
        return self.zone or self.host


_low = attrgetter("low")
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
        self.ranges = tuple(sorted(ranges, key=_low))
        self.nodes = {node.name: node for node in nodes}
        self._lows = [each.low for each in self.ranges]
        self._placements: Counter[tuple[RangeReplica, ...]] | None = None
        self._assigned: dict[str, list[KeyRange]] | None = None  # the results of `ranges_of`

    @classmethod
    def read(cls, store: VersionedStore, snapshot: int) -> RangeMap:
        """Read the map at a snapshot."""
        ranges = [_decode_range(value) for value in _values(store, RANGE_PREFIX, snapshot)]
        return cls(ranges, read_nodes(store, snapshot), int.from_bytes(store.get(DURABLE_KEY, snapshot) or b""))

    def after(self, events: Sequence[Event], store: VersionedStore, snapshot: int) -> RangeMap:
        """Return the map after the next events, which is this object if they do not concern it.

        Args:
            store, snapshot: The state after the events. It is read only after a large event, whose writes the observers
                of a storage view do not see.
        """
        if any(event.part and not event.more for event in events):
            return RangeMap.read(store, snapshot)

        # The last write of each key counts. Parts of a large event do not, because it has not committed yet.
        writes = {
            key: value
            for event in events
            for key, value, _ in event.writes
            if key.startswith(_MAP_PREFIX) and not event.more
        }
        if not writes:
            return self

        # The map has a row for each range and each node, and one for the durable position. An empty value is a
        # deletion.
        ranges, nodes, durable_position = {}, dict(self.nodes), self.durable_position
        for key, value in writes.items():
            if key.startswith(RANGE_PREFIX):
                ranges[key[len(RANGE_PREFIX) :]] = _decode_range(value) if value else None
            elif key.startswith(NODE_PREFIX) and value:
                nodes[key[len(NODE_PREFIX) :].decode()] = _decode_node(value)
            elif key.startswith(NODE_PREFIX):
                nodes.pop(key[len(NODE_PREFIX) :].decode(), None)
            elif key == DURABLE_KEY:
                durable_position = int.from_bytes(value)
        return self.changed(ranges, [nodes[name] for name in sorted(nodes)], durable_position)

    def changed(
        self, ranges: Mapping[bytes, KeyRange | None], nodes: Sequence[StorageNodeRecord], durable_position: int
    ) -> RangeMap:
        """Return a map in which the ranges with these lowest keys are replaced, added or (None) removed."""
        result = copy(self)
        result.nodes, result.durable_position = {node.name: node for node in nodes}, durable_position
        if not ranges:
            return result

        # This map is immutable, so its lists are copied. The two derived indexes are built on demand. Those that exist
        # are updated here, which costs less than building them again from all ranges.
        all_ranges, lows = [*self.ranges], [*self._lows]
        assigned = None if self._assigned is None else {node: [*held] for node, held in self._assigned.items()}
        placements = result._placements = None if self._placements is None else self._placements.copy()
        for low, key_range in ranges.items():
            # The slice has the range with this lowest key, or is empty and at the place where it belongs.
            found = slice(bisect_left(lows, low), bisect_right(lows, low))
            removed, added = all_ranges[found], [] if key_range is None else [key_range]
            all_ranges[found], lows[found] = added, [low] * len(added)

            # `placements` counts the ranges that have each set of replicas, and has no zero counts.
            if placements is not None:
                placements.update(each.replicas for each in added)
                for each in removed:
                    placements[each.replicas] -= 1
                    if not placements[each.replicas]:
                        del placements[each.replicas]

            # `assigned` has each node's ranges in key order.
            if assigned is not None:
                for node in [replica.node for each in removed for replica in each.replicas]:
                    del assigned[node][bisect_left(assigned[node], low, key=_low)]
                for each in added:
                    for replica in each.replicas:
                        insort(assigned.setdefault(replica.node, []), each, key=_low)
        result.ranges, result._lows, result._assigned = tuple(all_ranges), lows, assigned
        return result

    def changes_since(self, before: RangeMap) -> dict[bytes, KeyRange | None]:
        """Return the ranges that differ from those of an earlier map, as the argument of `changed`."""
        if self.ranges is before.ranges:
            return {}
        former = dict(zip(before._lows, before.ranges, strict=True))
        found = {
            each.low: each for each in self.ranges if (old := former.pop(each.low, None)) is not each and old != each
        }
        return {**found, **dict.fromkeys(former)}

    def placements(self) -> Mapping[tuple[RangeReplica, ...], int]:
        """Count the ranges by their replicas. Only the first call reads all ranges, also across `changed`."""
        if self._placements is None:
            self._placements = Counter([each.replicas for each in self.ranges])
        return self._placements

    def first_unserved(self) -> KeyRange | None:
        """Return the first range that is not served, or None."""
        if all(map(_is_served, self.placements())):
            return None
        return next(each for each in self.ranges if not each.is_served)

    def ranges_of(self, node: str) -> list[KeyRange]:
        """Return the ranges that have a replica on a node, in key order. Only the first call reads all ranges."""
        if self._assigned is None:
            self._assigned = {}
            for each in self.ranges:
                for replica in each.replicas:
                    self._assigned.setdefault(replica.node, []).append(each)
        return self._assigned.get(node, [])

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


class RangeMapCache:
    """Keeps the range map of a storage view in memory, because reading it takes about 2 µs a range."""

    def __init__(self, view: StorageView) -> None:
        self._view = view
        self._followed: RangeMap | None = None

    def current(self) -> RangeMap:
        """Return the map at the view's frontier."""
        if self._followed is not None:
            return self._followed
        found = RangeMap.read(self._view.store, self._view.snapshot)
        if found.nodes:  # a cluster without storage nodes does not pay for looking at every event
            self._followed = found
            self._view.observers += (self._follow,)
        return found

    def _follow(self, events: Sequence[Event]) -> None:
        self._followed = self.current().after(events, self._view.store, self._view.snapshot)


def read_nodes(store: VersionedStore, snapshot: int) -> list[StorageNodeRecord]:
    """Read the registered storage nodes at a snapshot, ordered by name, without the ranges."""
    return sorted(map(_decode_node, _values(store, NODE_PREFIX, snapshot)), key=lambda node: node.name)


def _values(store: VersionedStore, prefix: bytes, snapshot: int) -> list[bytes]:
    return [value for _, value in all_pairs(store.scan(prefix, keys.successor(prefix), snapshot))]
