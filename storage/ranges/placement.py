"""The placement policy: a pure function from the range map and the storage nodes' reports to the next map.

Each call takes one step for every range:

1. A replica is `serving` once its node reports that it has caught up, and `building` if the node does not have it. If
   all replicas are gone, any other node that still has a copy becomes one.
2. A replica on a lost or draining node is marked as leaving. Its replacement is on a node that still has a copy, or
   else is built on the emptiest node.
3. A leaving replica is removed when its replacement serves. The last confirmed copy of a range is never removed.
4. A range above the size limit is split. Its replicas already have both halves, so these serve immediately.

Then ranges move from each region's fullest disks to its emptiest, and off any disk that is nearly full, whatever has
filled it. A move is a leaving replica and a replacement.

A region's replicas of a range are on at least two hosts (`StorageNodeRecord.host`), if a second host has room for one.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from storage.ranges.range_map import END_KEY, FIRST_KEY, KeyRange, RangeMap, RangeReplica
from storage.ranges.reports import ReplicaReport, StorageReport

BUILDING_MAX = 2
"""How many replicas one node is asked to build at a time."""

RESERVED_SHARE = 0.05
"""The share of a disk that is never given to a new replica."""

_MOVE_MARGIN = 1.25
"""A range moves only if its target would remain emptier than its source with a range this much larger. Sizes are
approximate and change, so without a margin a range could move back and forth."""


class PlacementLimits(NamedTuple):
    """The settings `range_bytes_max`, `range_replicas` (per region) and `replica_lost_seconds`."""

    range_bytes_max: int = 1 << 30
    range_replicas: int = 2
    replica_lost_seconds: float = 60.0


class Copies:
    """Finds, in the storage nodes' reports, the copy that a node has of a range."""

    def __init__(self, reports: Mapping[str, StorageReport]) -> None:
        self._reports = reports
        self._exact = {(name, each.low, each.high): each for name, one in reports.items() for each in one.replicas}

    def exact(self, node: str, key_range: KeyRange) -> ReplicaReport | None:
        """Return the node's copy with exactly the range's bounds, or None."""
        return self._exact.get((node, key_range.low, key_range.high))

    def covering(self, node: str, key_range: KeyRange) -> ReplicaReport | None:
        """Return the node's copy of the range, or of a larger one that it has yet to divide, or None."""
        found = self.exact(node, key_range)
        if found is not None or node not in self._reports:
            return found
        copies = self._reports[node].replicas
        return next((each for each in copies if each.low <= key_range.low and key_range.high <= each.high), None)

    def size_bytes(self, key_range: KeyRange) -> int | None:
        """Return the size of the range's largest copy, or None if no node has reported one with these bounds."""
        found = (self.exact(replica.node, key_range) for replica in key_range.replicas)
        return max((each.size_bytes for each in found if each is not None), default=None)


def next_map(
    current: RangeMap, reports: Mapping[str, StorageReport], lost: Collection[str], limits: PlacementLimits
) -> RangeMap:
    """Return the map that should replace `current`. It has the same contents if nothing is to be done.

    Args:
        reports: The reports of the nodes that have seen `current`, by name. A node that is neither here nor in `lost`
            keeps its replicas, and gets no new ones.
        lost: The names of the nodes that have been silent for `replica_lost_seconds`.
    """
    if not current.nodes:
        return current
    step = _Step(current, reports, lost, limits)
    ranges = step.balanced([step.repaired(each) for each in step.ranges])
    ranges = [half for each in ranges for half in step.split(each)]
    holders = {replica.node for each in ranges for replica in each.replicas}
    gone = {name for name in lost if current.nodes[name].is_draining and name not in holders}
    nodes = [node for node in current.nodes.values() if node.name not in gone]
    return RangeMap(ranges, nodes, max(current.durable_position, step.durable_position(ranges)))


class _Step:
    """The state of one call of `next_map`: how full each node will be when the pending changes are complete."""

    def __init__(
        self, current: RangeMap, reports: Mapping[str, StorageReport], lost: Collection[str], limits: PlacementLimits
    ) -> None:
        self._map = current
        self._reports = reports
        self._limits = limits
        self._copies = Copies(reports)
        self._live = {name for name in current.nodes if name not in lost}
        self._usable: dict[str, list[str]] = {node.region: [] for node in current.nodes.values()}
        for node in current.nodes.values():
            if node.name in self._live and not node.is_draining:
                self._usable[node.region].append(node.name)
        self._with_hosts = {  # the regions that have more than one
            region for region, names in self._usable.items() if len({current.nodes[name].host for name in names}) > 1
        }
        ranges = current.ranges or [KeyRange(FIRST_KEY, END_KEY, ())]
        self.ranges = [self._confirmed(self._rescued(each)) for each in ranges]
        self._bytes: Counter[str] = Counter()
        self._leaving_bytes: Counter[str] = Counter()
        self._building: Counter[str] = Counter()
        for each in self.ranges:
            for replica in each.replicas:
                (self._leaving_bytes if replica.is_leaving else self._bytes)[replica.node] += self._weight(each)
                self._building[replica.node] += replica.state == "building"

    def _weight(self, key_range: KeyRange) -> int:
        """Return the range's size for balancing. Small ranges count too, because they grow and are read."""
        size, size_max = self._copies.size_bytes(key_range), self._limits.range_bytes_max
        return size_max // 2 if size is None else max(size, size_max // 8)

    def _fill(self, node: str, more_bytes: float = 0) -> float:
        return (self._bytes[node] + more_bytes) / max(self._reports[node].disk_total_bytes, 1)

    def _has_room(self, node: str, size_bytes: int) -> bool:
        report = self._reports[node]
        return report.disk_free_bytes - size_bytes >= RESERVED_SHARE * report.disk_total_bytes

    def _is_sound(self, replica: RangeReplica, key_range: KeyRange) -> bool:
        """Check whether the node has just confirmed a current copy that can follow the journal after a crash."""
        copy = self._copies.covering(replica.node, key_range)
        return copy is not None and copy.is_current and copy.durable_position >= self._map.durable_position

    def _unnamed_holders(self, key_range: KeyRange, nodes: Collection[str]) -> list[str]:
        """Return those of the nodes that have a copy of the range, although the map does not name them."""
        named = {replica.node for replica in key_range.replicas}
        return [name for name in nodes if name not in named and self._copies.covering(name, key_range) is not None]

    def _rescued(self, key_range: KeyRange) -> KeyRange:
        """Return the range, with a replica for every other copy if its own are all lost or known to be missing."""
        for name in (replica.node for replica in key_range.replicas):
            if name in self._live and (name not in self._reports or self._copies.covering(name, key_range)):
                return key_range
        found = (RangeReplica(name, "building") for name in self._unnamed_holders(key_range, self._map.nodes))
        return replace(key_range, replicas=(*key_range.replicas, *found))

    def _confirmed(self, key_range: KeyRange) -> KeyRange:
        """Return the range with the states that the reports show, and without replicas that cannot be built."""
        replicas = []
        for replica in key_range.replicas:
            name, state = replica.node, replica.state
            node = self._map.nodes.get(name)
            is_unwanted = node is None or name not in self._usable[node.region]
            if self._is_sound(replica, key_range):
                state = "serving"
            elif name in self._reports and self._copies.covering(name, key_range) is None:
                state = "building"
            is_leaving = replica.is_leaving or is_unwanted
            is_full = name in self._reports and not self._has_room(name, 0)
            if node is not None and not (state == "building" and (is_leaving or is_full)):
                replicas.append(RangeReplica(name, state, is_leaving))
        return replace(key_range, replicas=tuple(replicas))

    def _only_host(self, key_range: KeyRange, region: str, source: str = "") -> str | None:
        """Return the host of the replicas that stay in the region, without `source`, or None unless there is one."""
        staying = _staying(key_range, self._usable[region])
        hosts = {self._map.nodes[each.node].host for each in staying if each.node != source}
        return hosts.pop() if len(hosts) == 1 else None

    def _target(self, key_range: KeyRange, region: str, source: str = "", *, must_spread: bool = False) -> str | None:
        """Return the emptiest node of the region that can take a replica of the range now, or None.

        Args:
            source: The node whose replica would be replaced.
            must_spread: Return None instead of a node on the same host as all other replicas.
        """
        holders = {replica.node for replica in key_range.replicas}
        size = self._copies.size_bytes(key_range) or 0
        able = [
            name
            for name in self._usable[region]
            if name in self._reports
            and name not in holders
            and self._has_room(name, size * (2 + self._building[name]))  # a copy is compacted after it has arrived
        ]
        host, nodes = self._only_host(key_range, region, source), self._map.nodes
        apart = [name for name in able if nodes[name].host != host]
        if apart or must_spread or (source and nodes[source].host != host):
            able = apart
        name = min(able, key=self._fill, default=None)
        return name if name is not None and self._building[name] < BUILDING_MAX else None

    def _with_replica(self, key_range: KeyRange, node: str) -> KeyRange:
        self._bytes[node] += self._weight(key_range)
        self._building[node] += 1
        return replace(key_range, replicas=(*key_range.replicas, RangeReplica(node, "building")))

    def _with_leaving(self, key_range: KeyRange, node: str, *, is_leaving: bool) -> KeyRange:
        self._bytes[node] += -self._weight(key_range) if is_leaving else self._weight(key_range)
        self._leaving_bytes[node] += self._weight(key_range) if is_leaving else -self._weight(key_range)
        replicas = (replace(each, is_leaving=is_leaving) if each.node == node else each for each in key_range.replicas)
        return replace(key_range, replicas=tuple(replicas))

    def repaired(self, key_range: KeyRange) -> KeyRange:
        """Return the range with one step taken toward the right number of replicas in each region."""
        settled = set()
        for region, usable in self._usable.items():
            wanted = min(self._limits.range_replicas, len(usable))
            for replica in key_range.replicas:  # a move whose target has failed is canceled
                if replica.is_leaving and replica.node in usable and len(_staying(key_range, usable)) < wanted:
                    key_range = self._with_leaving(key_range, replica.node, is_leaving=False)
            while len(_staying(key_range, usable)) < wanted:
                holders = self._unnamed_holders(key_range, usable)  # nodes that were lost, and are back
                if (name := holders[0] if holders else self._target(key_range, region)) is None:
                    break
                key_range = self._with_replica(key_range, name)
            staying = _staying(key_range, usable)
            if len(staying) >= wanted and all(self._is_sound(each, key_range) for each in staying):
                settled.add(region)
                if len(staying) > wanted:
                    names = [each.node for each in staying]
                    spare = [name for name in names if self._only_host(key_range, region, name) is None]
                    key_range = self._with_leaving(key_range, max(spare or names, key=self._fill), is_leaving=True)
                elif wanted > 1 and region in self._with_hosts and self._only_host(key_range, region) is not None:
                    name = self._target(key_range, region, must_spread=True)
                    key_range = key_range if name is None else self._with_replica(key_range, name)
        if not any(not each.is_leaving and self._is_sound(each, key_range) for each in key_range.replicas):
            return key_range
        kept = (
            each
            for each in key_range.replicas
            if not each.is_leaving or (each.node in self._live and self._map.nodes[each.node].region not in settled)
        )
        return replace(key_range, replicas=tuple(kept))

    def balanced(self, ranges: list[KeyRange]) -> list[KeyRange]:
        """Start moving ranges that are at rest from their fullest node to a clearly emptier one, in each region."""
        places: defaultdict[str, list[int]] = defaultdict(list)
        for place, each in enumerate(ranges):
            for replica in each.replicas:
                places[replica.node].append(place)
        for region, usable in self._usable.items():
            reporting = [name for name in usable if name in self._reports]
            largest_bytes = max((self._reports[name].disk_total_bytes for name in reporting), default=0)
            for source in sorted(reporting, key=self._fill, reverse=True):
                least_fill = min(map(self._fill, reporting))
                for place in places[source]:
                    each = ranges[place]
                    size = _MOVE_MARGIN * self._weight(each)
                    is_full = not self._has_room(source, -self._leaving_bytes[source])
                    # This runs on the leader's event loop, so a balanced region must not need a search for targets.
                    may_gain = is_full or size < (self._fill(source) - least_fill) * largest_bytes
                    target = may_gain and self._is_movable(each, usable) and self._target(each, region, source)
                    if target and (is_full or self._fill(target, size) < self._fill(source)):
                        ranges[place] = self._with_replica(self._with_leaving(each, source, is_leaving=True), target)
        return ranges

    def _is_movable(self, key_range: KeyRange, nodes: list[str]) -> bool:
        size = self._copies.size_bytes(key_range)
        if size is None or self._middle_key(key_range):
            return False
        here = [each for each in key_range.replicas if each.node in nodes]
        return all(not each.is_leaving and self._is_sound(each, key_range) for each in here)

    def _middle_key(self, key_range: KeyRange) -> bytes:
        """Return the key at which the range should be split, or b"" if it is small enough or cannot be split."""
        for replica in key_range.replicas:
            copy = self._copies.exact(replica.node, key_range)
            is_large = copy is not None and copy.size_bytes > self._limits.range_bytes_max
            if copy is not None and is_large and key_range.low < copy.middle_key < key_range.high:
                return copy.middle_key
        return b""

    def split(self, key_range: KeyRange) -> Iterator[KeyRange]:
        """Yield the range's two halves if it is too large and no replica of it is being built, or else the range."""
        middle = self._middle_key(key_range)
        if middle and all(each.state == "serving" for each in key_range.replicas):
            yield replace(key_range, high=middle)
            yield replace(key_range, low=middle)
        else:
            yield key_range

    def durable_position(self, ranges: list[KeyRange]) -> int:
        """Return the position that all replicas have on disk, or 0 if that of one is unknown or a range has none."""
        copies = [self._copies.covering(replica.node, each) for each in ranges for replica in each.replicas]
        if not all(each.replicas for each in ranges):
            return 0
        return min(0 if copy is None else copy.durable_position for copy in copies)


def _staying(key_range: KeyRange, nodes: list[str]) -> list[RangeReplica]:
    return [each for each in key_range.replicas if each.node in nodes and not each.is_leaving]
