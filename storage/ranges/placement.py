"""The placement policy: a function from the range map, the storage nodes' reports and their history to the next map.

Each call takes one step for every range that is not *at rest*, with all its replicas serving where they should be:

1. A replica is `serving` once its node reports that it has caught up, and `building` if the node does not have it. If
   all replicas are gone, any other node that still has a copy becomes one.
2. A replica on a lost or draining node is marked as leaving. Its replacement is on a node that still has a copy, or
   else is built on the emptiest node.
3. A leaving replica is removed when its replacement serves. The last confirmed copy of a range is never removed.

Then the ranges follow size and load. A move is a leaving replica and a replacement.

4. A range that is too large or too busy is split. Its replicas already have both halves, so these serve immediately.
5. A busy range that cannot be split gets another replica, until it has cooled down.
6. Small neighbors that have cooled down are merged. The first is marked (`joins_next`), the smaller moves to the nodes
   of the larger, and each of those builds a view of both. Only then does one range replace them, so every serving
   replica always has a single view with all keys of its range.
7. Ranges move from each region's busiest nodes to its least busy, from its fullest disks to its emptiest, and off any
   disk that is nearly full, whatever has filled it.

No rule undoes another. A merged range has at most half the size and a quarter of the load at which it would be split,
the halves of a split are not merged for `range_cooldown_seconds`, and a move by size never makes a node too busy.

A region's replicas of a range are on at least two hosts, if a second host has room for one. All nodes of one zone
count as one host (`StorageNodeRecord.failure_domain`).

Hot path: `_Step.survey`, for a range at rest. Guarded by tests/storage/ranges/bench_map.py.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Generator, Hashable, Iterator, Mapping
from itertools import accumulate
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from storage.ranges.load import WRITES_PER_READ, Load, LoadHistory, settling_seconds
from storage.ranges.range_map import END_KEY, FIRST_KEY, KeyRange, RangeMap, RangeReplica
from storage.ranges.reports import ReplicaReport, StorageReport

BUILDING_MAX = 2
"""How many replicas one node is asked to build at a time."""

RESERVED_SHARE = 0.05
"""The share of a disk that is never given to a new replica."""

_MOVE_MARGIN = 1.25
"""A range moves only if its target would remain emptier than its source with a range this much larger. Sizes are
approximate and change, so without a margin a range could move back and forth."""

MERGES_MAX = 2
"""In how many merges one node takes part at a time."""
MERGE_SECONDS_MAX = 600.0
"""A merge that has not ended after this time is canceled, and tried again after `range_cooldown_seconds`."""

_COLD_SHARE = 1 / 8
"""A range is cold while its load is below this share of `range_load_max`."""
_BUSY_FACTOR = 1.15
"""A node is too busy if its load is this many times the mean of its region, and above `range_load_max`."""
_RANGES_PER_NODE = 3
"""A load is divided into at least this many ranges for each node, so that moves can balance it, but not many more."""
_NEGLIGIBLE_SHARE = 0.005
"""A replica with less than this share of a busy node's load is placed by its size alone."""

_NO_LOAD = Load()


class PlacementLimits(NamedTuple):
    """The settings of the same names. `range_replicas` is per region."""

    range_bytes_max: int = 1 << 30
    range_replicas: int = 2
    replica_lost_seconds: float = 60.0
    range_load_max: float = 500.0
    range_cooldown_seconds: float = 300.0


class _NodeReplicas:
    """The copies in one node's report, indexed by their bounds."""

    def __init__(self, copies: Collection[ReplicaReport]) -> None:
        self.by_low = {each.low: each for each in copies}
        self.others = {(each.low, each.high): each for each in copies if self.by_low[each.low] is not each}
        self._reported = copies
        self._lows: list[bytes] = []
        self._widest: list[ReplicaReport] = []  # for each of `_lows`: the copy up to there that ends last

    def widest(self, key: bytes) -> ReplicaReport | None:
        """Return the copy with this key that ends last, or None."""
        if not self._lows:
            ordered = sorted(self._reported, key=lambda each: each.low)
            self._lows = [each.low for each in ordered]
            self._widest = list(accumulate(ordered, _ending_last))
        place = bisect_right(self._lows, key)
        return self._widest[place - 1] if place and key < self._widest[place - 1].high else None


class ReportedReplicas:
    """Finds, in the storage nodes' reports, the copy that a node has of a range."""

    def __init__(self) -> None:
        self._nodes: defaultdict[str, _NodeReplicas] = defaultdict(lambda: _NodeReplicas(()))

    def add(self, reports: Mapping[str, StorageReport]) -> Iterator[None]:
        """Index the reports, by the name of the node, yielding after each."""
        for name, report in reports.items():
            self._nodes[name] = _NodeReplicas(report.replicas)
            yield

    def exact(self, node: str, key_range: KeyRange) -> ReplicaReport | None:
        """Return the node's copy with exactly the range's bounds, or None."""
        copies = self._nodes[node]
        found = copies.by_low.get(key_range.low)
        is_final = found is None or found.high == key_range.high
        return found if is_final else copies.others.get((key_range.low, key_range.high))

    def covering(self, node: str, key_range: KeyRange) -> ReplicaReport | None:
        """Return the node's copy of the range, or of a larger one that it has yet to divide, or None."""
        found = self.exact(node, key_range) or self._nodes[node].widest(key_range.low)
        return found if found is not None and key_range.high <= found.high else None

    def has_keys(self, node: str, key_range: KeyRange) -> bool:
        """Check whether the node has all keys of the range, in one copy or in several from before a merge."""
        key = key_range.low
        while key < key_range.high and (found := self._nodes[node].widest(key)) is not None:
            key = found.high
        return key >= key_range.high

    def size_bytes(self, key_range: KeyRange) -> int | None:
        """Return the size of the range's largest copy, or None if no node has reported one with these bounds."""
        found = (self.exact(replica.node, key_range) for replica in key_range.replicas)
        return max((each.size_bytes for each in found if each is not None), default=None)


def next_map(
    current: RangeMap,
    reports: Mapping[str, StorageReport],
    lost: Collection[str],
    limits: PlacementLimits,
    history: LoadHistory,
) -> Generator[None, None, RangeMap]:
    """Return the map that should replace `current`. It has the same contents if nothing is to be done.

    The generator yields about once a millisecond or more often, so that a large map does not stall the leader.

    Args:
        reports: The reports of the nodes that have seen `current`, by name. A node that is neither here nor in `lost`
            keeps its replicas, and gets no new ones.
        lost: The names of the nodes that have been silent for `replica_lost_seconds`.
        history: What the earlier calls have noted. This call adds to it.
    """
    if not current.nodes:
        return current
    step = _Step(current, reports, lost, limits, history)
    yield from step.survey()
    yield from step.repair()
    yield from step.split()
    yield from step.replicate()
    yield from step.merge()
    yield from step.balance_loads()
    yield from step.balance_sizes()
    return (yield from step.result())


class _Step:
    """The state of one call of `next_map`: how full and busy each node will be when the pending changes are complete.

    A *place* is the number of a range in the current map. The history has these facts:

    | fact     | about              | meaning                                                             |
    | -------- | ------------------ | ------------------------------------------------------------------- |
    | changed  | a range            | its bounds or replicas were changing, so its load was not measured  |
    | loaded   | a range            | it was not cold                                                     |
    | warm     | a range            | it was not cold, was split, or left a merge, so it is not merged    |
    | marked   | a range            | its merge began                                                     |
    | needed   | a range and region | it had too many reads to lose an extra replica                      |
    | not busy | a node             | it was not too busy                                                 |
    """

    def __init__(
        self,
        current: RangeMap,
        reports: Mapping[str, StorageReport],
        lost: Collection[str],
        limits: PlacementLimits,
        history: LoadHistory,
    ) -> None:
        self._map = current
        self._reports = reports
        self._limits = limits
        self._history = history
        self._reported = ReportedReplicas()
        self._live = {name for name in current.nodes if name not in lost}
        self._usable: dict[str, list[str]] = {node.region: [] for node in current.nodes.values()}
        for node in current.nodes.values():
            if node.name in self._live and not node.is_draining:
                self._usable[node.region].append(node.name)
        self._with_hosts = {  # the regions that have more than one
            region
            for region, names in self._usable.items()
            if len({current.nodes[name].failure_domain for name in names}) > 1
        }
        self._ranges = [*current.ranges] or [KeyRange(FIRST_KEY, END_KEY, ())]
        self._weights: list[int] = []
        self._unsettled: dict[int, None] = {}  # the places of ranges that are not at rest, or that this step changes
        self._reserved: set[int] = set()  # those of the ranges that must not move, because of a split or a merge
        self._small: list[int] = []
        self._large: list[int] = []
        self._busy: list[int] = []
        self._marked: list[int] = []  # with `joins_next`
        self._replicated: list[int] = []  # with `extra_regions`
        self._loads: dict[int, Load] = {}  # by place, of the ranges that have any
        self._total_load = 0.0
        self._replaced: dict[bytes, KeyRange | None] = {}  # the results of splits and merges, by lowest key
        self._complete: dict[tuple[tuple[RangeReplica, ...], tuple[str, ...]], bool] = {}
        self._durable_position = 1 << 63  # of the ranges at rest
        self._places: defaultdict[str, list[int]] = defaultdict(list)  # by node, like the following
        self._bytes: defaultdict[str, int] = defaultdict(int)
        self._leaving_bytes: Counter[str] = Counter()
        self._building: Counter[str] = Counter()
        self._node_loads: defaultdict[str, float] = defaultdict(float)

    def survey(self) -> Iterator[None]:
        """Find the ranges that need attention, and add up the sizes and loads of the nodes."""
        yield from self._reported.add(self._reports)
        exact, size_max, known = self._reported.exact, self._limits.range_bytes_max, self._history.loads
        for place, each in enumerate(self._ranges):
            # A range is at rest if the map gives it the right replicas, and each of them reports that it is current and
            # durable. Most ranges are, and need only these few steps.
            size, is_used, is_at_rest = 0, each.low in known, self._is_complete(each)
            for replica in each.replicas:
                copy = exact(replica.node, each)
                if copy is None or not copy.is_current or copy.durable_position < self._map.durable_position:
                    is_at_rest = False
                    break
                size = copy.size_bytes if copy.size_bytes > size else size
                is_used = is_used or bool(copy.reads_per_second or copy.writes_per_second)
                if copy.durable_position < self._durable_position:
                    self._durable_position = copy.durable_position
            if not is_at_rest:
                size = self._survey_unsettled(place)

            # A range weighs at least an eighth of the maximum size, so that small ranges are spread over the nodes too.
            self._weights.append(weight := size if size > size_max // 8 else size_max // 8)
            for replica in self._ranges[place].replicas:
                (self._leaving_bytes if replica.is_leaving else self._bytes)[replica.node] += weight
                self._places[replica.node].append(place)

            # The later steps visit only these lists: the candidates for a split, for a merge, and for changes by load.
            if size > size_max:
                self._large.append(place)
            elif size <= size_max // 2:
                self._small.append(place)
            if each.joins_next:
                self._marked.append(place)
            if each.extra_regions:
                self._replicated.append(place)
            if is_used:
                self._survey_load(place)

            # A range at rest costs little, so several are surveyed before other work gets its turn.
            if not is_at_rest or place % 32 == 0:
                yield

    def _is_complete(self, key_range: KeyRange) -> bool:
        """Check whether the map gives the range the replicas that it should have, and calls them all serving."""
        name = key_range.replicas, key_range.extra_regions
        found = self._complete.get(name)
        if found is None:
            counts = {region: self._wanted(key_range, region) for region in self._usable}
            found = self._complete[name] = (
                0 < len(key_range.replicas) == sum(counts.values())
                and all(each.state == "serving" for each in key_range.replicas)
                and all(len(_staying(key_range, self._usable[region])) == count for region, count in counts.items())
                and not any(
                    counts[each] > 1 and self._only_host(key_range, each) is not None for each in self._with_hosts
                )
            )
        return found

    def _wanted(self, key_range: KeyRange, region: str) -> int:
        return min(
            self._limits.range_replicas + key_range.extra_regions.count(region), len(self._usable.get(region, ()))
        )

    def _survey_unsettled(self, place: int) -> int:
        """Bring the states of a range's replicas up to date, and return its size or an estimate."""
        each = self._ranges[place] = self._confirmed(self._rescued(self._ranges[place]))
        self._unsettled[place] = None
        for replica in each.replicas:
            self._building[replica.node] += replica.state == "building"
            if replica.node in self._reports and self._reported.exact(replica.node, each) is None:
                self._history.note("changed", each.low)
        size = self._reported.size_bytes(each)
        return self._limits.range_bytes_max // 2 if size is None else size

    def _survey_load(self, place: int) -> None:
        each, history = self._ranges[place], self._history
        load = history.loads.get(each.low, _NO_LOAD)
        if self._is_measured(place):
            reads: defaultdict[str, float] = defaultdict(float)
            writes = 0.0
            for node, copy in self._exact_reports(each).items():
                reads[self._map.nodes[node].region] += copy.reads_per_second
                writes = max(writes, copy.writes_per_second / WRITES_PER_READ)
            load = Load(reads, writes)
        if total := load.total:
            self._loads[place] = history.loads[each.low] = load
            self._count_load(each, load, 1)
            self._total_load += total
        else:
            history.loads.pop(each.low, None)
        if total > self._limits.range_load_max:
            self._busy.append(place)
        if total > _COLD_SHARE * self._limits.range_load_max:
            history.note("warm", each.low)
            history.note("loaded", each.low)

    def _exact_reports(self, key_range: KeyRange) -> dict[str, ReplicaReport]:
        found = {each.node: self._reported.exact(each.node, key_range) for each in key_range.replicas}
        return {node: copy for node, copy in found.items() if copy is not None}

    def _is_measured(self, place: int) -> bool:
        """Check whether a range has been at rest for so long that the reports show its load."""
        seconds = self._history.seconds_since("changed", self._ranges[place].low)
        return place not in self._unsettled and seconds >= settling_seconds()

    def _count_load(self, key_range: KeyRange, load: Load, sign: int) -> None:
        nodes = self._map.nodes
        staying = [nodes[each.node] for each in key_range.replicas if not each.is_leaving]
        regions = [node.region for node in staying]
        for node in staying:
            self._node_loads[node.name] += sign * load.of_replica(node.region, regions.count(node.region))

    def _put(self, place: int, key_range: KeyRange) -> None:
        """Replace a range with one of the same bounds."""
        if (load := self._loads.get(place)) is not None:
            self._count_load(self._ranges[place], load, -1)
            self._count_load(key_range, load, 1)
        self._ranges[place], self._unsettled[place] = key_range, None

    def result(self) -> Generator[None, None, RangeMap]:
        """Return the map with all changes."""
        current, changes = self._map, {}
        for place in self._unsettled:
            each, before = self._ranges[place], current.ranges[place] if current.ranges else None
            if each != before:
                changes[each.low] = each
            if before is None or each.replicas != before.replicas:
                self._history.note("changed", each.low)
        # The ranges at rest are on live nodes, and `survey` has seen their durable positions.
        others = [*(self._ranges[place] for place in self._unsettled), *filter(None, self._replaced.values())]
        position, holders = self._durable_position, set()
        for each in others:
            holders.update([replica.node for replica in each.replicas])
            copies = [self._reported.covering(replica.node, each) for replica in each.replicas] or [None]
            position = min(position, *(0 if copy is None else copy.durable_position for copy in copies))
            yield
        nodes = [
            node
            for name, node in current.nodes.items()
            if name in self._live or name in holders or not node.is_draining
        ]
        wanted = current.changed(changes | self._replaced, nodes, max(current.durable_position, position))
        yield from self._history.prune(wanted.ranges, max(self._limits.range_cooldown_seconds, MERGE_SECONDS_MAX))
        return wanted

    # ── replicas ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _weight(self, key_range: KeyRange) -> int:
        """Return the range's size for balancing. Small ranges count too, because they grow and are read."""
        size, size_max = self._reported.size_bytes(key_range), self._limits.range_bytes_max
        return size_max // 2 if size is None else max(size, size_max // 8)

    def _fill(self, node: str, more_bytes: float = 0) -> float:
        return (self._bytes[node] + more_bytes) / max(self._reports[node].disk_total_bytes, 1)

    def _has_room(self, node: str, size_bytes: int) -> bool:
        report = self._reports[node]
        # Ranges must move away well before writes stop at the reserve.
        kept_bytes = RESERVED_SHARE * report.disk_total_bytes + report.reserve_bytes * 5 // 4
        return report.disk_free_bytes - size_bytes >= kept_bytes

    def _is_sound(self, replica: RangeReplica, key_range: KeyRange) -> bool:
        """Check whether the node has just confirmed a current copy that can follow the journal after a crash."""
        copy = self._reported.covering(replica.node, key_range)
        return copy is not None and copy.is_current and copy.durable_position >= self._map.durable_position

    def _unnamed_holders(self, key_range: KeyRange, nodes: Collection[str]) -> list[str]:
        """Return those of the nodes that have a copy of the range, although the map does not name them."""
        named = {replica.node for replica in key_range.replicas}
        return [name for name in nodes if name not in named and self._reported.has_keys(name, key_range)]

    def _rescued(self, key_range: KeyRange) -> KeyRange:
        """Return the range, with a replica for every other copy if its own are all lost or known to be missing."""
        for name in (replica.node for replica in key_range.replicas):
            if name in self._live and (name not in self._reports or self._reported.has_keys(name, key_range)):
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
            elif name in self._reports and self._reported.covering(name, key_range) is None:
                state = "building"
            is_leaving = replica.is_leaving or is_unwanted
            is_full = name in self._reports and not self._has_room(name, 0)
            if node is not None and not (state == "building" and (is_leaving or is_full)):
                replicas.append(RangeReplica(name, state, is_leaving))
        return replace(key_range, replicas=tuple(replicas))

    def _only_host(self, key_range: KeyRange, region: str, source: str = "") -> str | None:
        """Return the host of the replicas that stay in the region, without `source`, or None unless there is one."""
        staying = _staying(key_range, self._usable[region])
        hosts = {self._map.nodes[each.node].failure_domain for each in staying if each.node != source}
        return hosts.pop() if len(hosts) == 1 else None

    def _target(
        self,
        key_range: KeyRange,
        region: str,
        source: str = "",
        *,
        must_spread: bool = False,
        load_max: float = inf,
        rank: Callable[[str], float] | None = None,
    ) -> str | None:
        """Return the emptiest node of the region that can take a replica of the range now, or None.

        Args:
            source: The node whose replica would be replaced.
            must_spread: Return None instead of a node on the same host as all other replicas.
            load_max: Leave out the nodes with a higher load.
            rank: Choose the node for which this is least, instead of the emptiest.
        """
        holders = {replica.node for replica in key_range.replicas}
        size = self._reported.size_bytes(key_range) or 0
        able = [
            name
            for name in self._usable[region]
            if name in self._reports
            and name not in holders
            and self._node_loads[name] <= load_max
            and self._has_room(name, size * (2 + self._building[name]))  # a copy is compacted after it has arrived
        ]
        host, nodes = self._only_host(key_range, region, source), self._map.nodes
        apart = [name for name in able if nodes[name].failure_domain != host]
        if apart or must_spread or (source and nodes[source].failure_domain != host):
            able = apart
        name = min(able, key=rank or self._fill, default=None)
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

    def repair(self) -> Iterator[None]:
        """Take one step for each range that is not at rest."""
        for place in self._unsettled:
            self._put(place, self._repaired(self._ranges[place]))
            yield

    def _repaired(self, key_range: KeyRange) -> KeyRange:
        """Return the range with one step taken toward the right number of replicas in each region."""
        settled = set()
        for region, usable in self._usable.items():
            wanted = self._wanted(key_range, region)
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

    # ── splits, extra replicas and merges ──────────────────────────────────────────────────────────────────────────

    def split(self) -> Iterator[None]:
        """Split the ranges that are too large or too busy, unless a replica of them is being built."""
        limits, history, nodes_count = self._limits, self._history, sum(map(len, self._usable.values()))
        busy: dict[int, None] = {}
        if any(len(names) > limits.range_replicas for names in self._usable.values()):  # or all nodes have all ranges
            share = self._total_load / (_RANGES_PER_NODE * nodes_count)
            busy = {place: None for place in self._busy if self._loads[place].total > share}
        for place in dict.fromkeys([*self._large, *busy]):
            yield
            each = self._ranges[place]
            copies = self._exact_reports(each).values()
            keys = [copy.middle_key for copy in copies if copy.size_bytes > limits.range_bytes_max]
            if place in busy and self._is_measured(place):
                keys += [copy.load_key or b"" for copy in copies]
            middle = next((key for key in keys if each.low < key < each.high), None)
            if middle is None:
                continue
            self._reserved.add(place)
            if all(replica.state == "serving" for replica in each.replicas):
                each = replace(each, joins_next=False)
                for half in (replace(each, high=middle), replace(each, low=middle)):
                    self._replaced[half.low] = half
                    history.note("changed", half.low)
                    history.note("warm", half.low)
                    if place in self._loads:
                        history.loads[half.low] = self._loads[place].halved()

    def replicate(self) -> Iterator[None]:
        """Add a replica where the reads of a range cannot be divided otherwise, and remove one where it has cooled."""
        limits, history = self._limits, self._history
        for place in dict.fromkeys([*self._replicated, *self._busy]):
            yield
            load = self._loads.get(place, _NO_LOAD)
            for region in dict.fromkeys([*self._usable, *self._ranges[place].extra_regions]):
                each = self._ranges[place]
                reads, count = load.reads.get(region, 0), self._wanted(each, region)
                if region in each.extra_regions and reads > (count - 1) * limits.range_load_max / 2:
                    history.note("needed", (each.low, region))
                if place in self._reserved or not self._is_measured(place):
                    continue
                if region in each.extra_regions and not self._is_recent("needed", (each.low, region)):
                    extra = [*each.extra_regions]
                    extra.remove(region)
                    self._put(place, replace(each, extra_regions=tuple(extra)))
                elif (
                    count < len(self._usable.get(region, ()))
                    and reads / count > max(limits.range_load_max, load.writes, 0.75 * self._mean_load(region))
                    and any(copy.load_key is not None for copy in self._exact_reports(each).values())
                    and (target := self._target(each, region, rank=self._node_loads.__getitem__))
                ):
                    history.note("needed", (each.low, region))
                    self._put(
                        place, replace(self._with_replica(each, target), extra_regions=(*each.extra_regions, region))
                    )

    def _is_recent(self, fact: str, subject: Hashable) -> bool:
        return self._history.seconds_since(fact, subject) < self._limits.range_cooldown_seconds

    def merge(self) -> Iterator[None]:
        """Take one step in each merge, and begin others."""
        size_max, history = self._limits.range_bytes_max, self._history
        merges: Counter[str] = Counter()  # by node
        for place in self._marked:
            yield
            first = self._ranges[place]
            is_overdue = history.seconds_since("marked", first.low) > MERGE_SECONDS_MAX
            if not is_overdue and self._is_mergeable(place, size_max * 3 // 4):
                self._reserved.update((place, place + 1))
                merges.update(self._holders(place) | self._holders(place + 1))
                self._continue_merge(place)
            else:
                history.note("warm", first.low)
                self._put(place, replace(first, joins_next=False))
        for place in self._small:
            if place % 8 == 0:
                yield
            if place + 1 == len(self._ranges) or self._weights[place] + self._weights[place + 1] > size_max * 5 // 8:
                continue
            names = self._holders(place) | self._holders(place + 1)
            is_free = all(merges[name] < MERGES_MAX for name in names)
            if (
                is_free
                and self._is_measured(place)
                and self._is_measured(place + 1)
                and self._is_mergeable(place, size_max // 2)
            ):
                self._reserved.update((place, place + 1))
                merges.update(names)
                history.note("marked", self._ranges[place].low)
                self._put(place, replace(self._ranges[place], joins_next=True))

    def _holders(self, place: int) -> set[str]:
        return {replica.node for replica in self._ranges[place].replicas}

    def _is_mergeable(self, place: int, size_max: int) -> bool:
        """Check whether a range and the next are cold and have at most this size, and their nodes have room."""
        pair = self._ranges[place : place + 2]
        if len(pair) < 2 or not self._reserved.isdisjoint((place, place + 1)):
            return False
        if any(each.extra_regions or self._is_recent("warm", each.low) for each in pair):
            return False
        size = sum(self._reported.size_bytes(each) or 0 for each in pair)
        names = self._holders(place) | self._holders(place + 1)
        return size <= size_max and all(self._has_room(name, 2 * size) for name in names if name in self._reports)

    def _continue_merge(self, place: int) -> None:
        """Bring a range and the next onto the same nodes, or merge them if all those have built a view of both."""
        if place in self._unsettled or place + 1 in self._unsettled:
            return
        first, second = self._ranges[place : place + 2]
        if self._holders(place) == self._holders(place + 1):
            merged = KeyRange(first.low, second.high, first.replicas)
            if all(
                self._reported.exact(each.node, merged) and self._is_sound(each, merged) for each in merged.replicas
            ):
                self._replaced |= {first.low: merged, second.low: None}
                self._history.note("changed", first.low)
            return
        larger, smaller = sorted(
            (place, place + 1), key=lambda each: -(self._reported.size_bytes(self._ranges[each]) or 0)
        )
        targets = sorted(self._holders(larger) - self._holders(smaller))
        if all(self._building[name] < BUILDING_MAX for name in targets):
            moved = self._ranges[smaller]
            for name in sorted(self._holders(smaller) - self._holders(larger)):
                moved = self._with_leaving(moved, name, is_leaving=True)
            for name in targets:
                moved = self._with_replica(moved, name)
            self._put(smaller, moved)

    # ── moves ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _mean_load(self, region: str) -> float:
        return sum(self._node_loads[name] for name in self._usable[region]) / max(len(self._usable[region]), 1)

    def _busy_load(self, region: str) -> float:
        """Return the load above which a node of the region is too busy."""
        return max(self._limits.range_load_max, _BUSY_FACTOR * self._mean_load(region))

    def _replica_load(self, place: int, region: str) -> float:
        return self._loads.get(place, _NO_LOAD).of_replica(region, self._wanted(self._ranges[place], region))

    def _move(self, place: int, source: str, target: str) -> None:
        self._put(place, self._with_replica(self._with_leaving(self._ranges[place], source, is_leaving=True), target))

    def balance_loads(self) -> Iterator[None]:
        """Start moving ranges from the nodes that have been too busy for some time to clearly less busy ones."""
        loads = self._node_loads
        for region, usable in self._usable.items():
            busy_load = self._busy_load(region)
            for source in sorted(usable, key=loads.__getitem__, reverse=True):
                if loads[source] <= busy_load:
                    self._history.note("not busy", source)
                if self._history.seconds_since("not busy", source) < settling_seconds():
                    continue
                found = {
                    place: self._replica_load(place, region) for place in self._places[source] if place in self._loads
                }
                for place in sorted(found, key=found.__getitem__, reverse=True):
                    yield
                    if loads[source] <= busy_load or found[place] < _NEGLIGIBLE_SHARE * busy_load:
                        break
                    if place not in self._reserved and self._is_measured(place):
                        load_max = loads[source] - _MOVE_MARGIN * found[place]
                        if target := self._target(
                            self._ranges[place], region, source, load_max=load_max, rank=loads.__getitem__
                        ):
                            self._move(place, source, target)

    def balance_sizes(self) -> Iterator[None]:
        """Start moving ranges from their fullest node to a clearly emptier one, in each region."""
        for region, usable in self._usable.items():
            reporting = [name for name in usable if name in self._reports]
            for source in sorted(reporting, key=self._fill, reverse=True):
                yield from self._unload_disk(source, region, reporting)

    def _unload_disk(self, source: str, region: str, reporting: list[str]) -> Iterator[None]:
        busy_load, weight_max = self._busy_load(region), self._movable_weight(source, reporting)
        yield
        for place in self._places[source]:
            if self._weights[place] >= weight_max or place in self._reserved:
                continue
            yield
            each, load = self._ranges[place], self._replica_load(place, region)
            is_full = weight_max == inf
            is_loaded = self._history.was_noted("loaded", each.low, self._limits.range_cooldown_seconds)
            if is_loaded and not is_full and self._history.seconds_since("loaded", each.low) > 0:
                continue  # its load may be about to come back, and would move it again
            load_max = inf if is_full or load < _NEGLIGIBLE_SHARE * busy_load else busy_load - _MOVE_MARGIN * load
            target = self._is_movable(each, self._usable[region]) and self._target(
                each, region, source, load_max=load_max
            )
            if target and (is_full or self._fill(target, _MOVE_MARGIN * self._weights[place]) < self._fill(source)):
                self._move(place, source, target)
                weight_max = self._movable_weight(source, reporting)

    def _movable_weight(self, source: str, reporting: list[str]) -> float:
        """Return the weight from which it is useless to look for a target, or infinity if the disk is nearly full."""
        if not self._has_room(source, -self._leaving_bytes[source]):
            return inf
        emptiest = min(reporting, key=self._fill)
        if self._building[emptiest] >= BUILDING_MAX:
            return 0
        largest_bytes = max(self._reports[name].disk_total_bytes for name in reporting)
        return (self._fill(source) - self._fill(emptiest)) * largest_bytes / _MOVE_MARGIN

    def _is_movable(self, key_range: KeyRange, nodes: list[str]) -> bool:
        here = [each for each in key_range.replicas if each.node in nodes]
        is_known = self._reported.size_bytes(key_range) is not None
        return is_known and all(not each.is_leaving and self._is_sound(each, key_range) for each in here)


def _ending_last(one: ReplicaReport, other: ReplicaReport) -> ReplicaReport:
    return other if other.high > one.high else one


def _staying(key_range: KeyRange, nodes: list[str]) -> list[RangeReplica]:
    return [each for each in key_range.replicas if each.node in nodes and not each.is_leaving]
