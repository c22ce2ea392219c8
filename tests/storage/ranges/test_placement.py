"""The placement policy against a model of storage nodes that copy, divide, join, lose and delete their replicas."""

from __future__ import annotations

import random
from bisect import bisect_left
from collections import Counter
from itertools import accumulate, pairwise

import pytest
from msgspec.structs import replace

from storage.mvcc.logical_sizes import finish
from storage.ranges.load import LoadHistory
from storage.ranges.placement import BUILDING_MAX, PlacementLimits, next_map
from storage.ranges.range_map import END_KEY, FIRST_KEY, KeyRange, RangeMap, RangeReplica, StorageNodeRecord
from storage.ranges.reports import ReplicaReport, StorageReport

LIMITS = PlacementLimits(range_bytes_max=100, range_cooldown_seconds=30)
Bounds = tuple[bytes, bytes]


class Model:
    """Storage nodes whose rows have one byte each. A copy takes a random number of steps, each of which is a second.

    Attributes:
        reads, writes: Per second, by key. The serving replicas in the region "north" share the reads.
        changes: How many splits, merges and moves there have been.
    """

    def __init__(self, seed: int = 0, **regions: int) -> None:
        self.random = random.Random(seed)
        self.map = RangeMap()
        self.rows: list[bytes] = []
        self.copies: dict[str, set[Bounds]] = {}
        self.disk_bytes: dict[str, int] = {}
        self.other_bytes, self.reserve_bytes = Counter[str](), Counter[str]()
        self.silent: set[str] = set()
        self.lost: set[str] = set()
        self.position = 0
        self.copied = 0
        self.history = LoadHistory()
        self.reads: dict[bytes, float] = {}
        self.writes: dict[bytes, float] = {}
        self.changes = Counter[str]()
        for region, count in regions.items():
            for _ in range(count):
                self.add(region)

    def add(self, region: str, disk_bytes: int = 100_000, host: str = "") -> str:
        name = f"{region}{len(self.copies)}"
        self.copies[name], self.disk_bytes[name] = set(), disk_bytes
        self.register(StorageNodeRecord(name, region, host, 0))
        return name

    def register(self, node: StorageNodeRecord) -> None:
        self.map = RangeMap(self.map.ranges, [*{**self.map.nodes, node.name: node}.values()], self.map.durable_position)

    def drain(self, name: str) -> None:
        self.register(replace(self.map.nodes[name], is_draining=True))

    def load(self, count: int) -> None:
        """Append rows with ascending keys, as a bulk load does."""
        first = int.from_bytes(self.rows[-1][4:]) + 1 if self.rows else 0
        self.rows += [FIRST_KEY + number.to_bytes(4) for number in range(first, first + count)]

    def held(self, name: str) -> int:
        return sum(low <= row < high for low, high in self.copies[name] for row in self.rows)

    def holders(self, key_range: KeyRange) -> list[str]:
        return [name for name, copies in self.copies.items() if any(_covers(each, key_range) for each in copies)]

    def report(self, name: str) -> StorageReport:
        replicas = []
        for low, high in sorted(self.copies[name]):
            rows = self.rows[bisect_left(self.rows, low) : bisect_left(self.rows, high)]
            middle = rows[len(rows) // 2] if rows else b""
            load = self._load(name, low, high)
            replicas.append(ReplicaReport(low, high, self.position, self.position, True, len(rows), middle, *load))
        free = self.disk_bytes[name] - self.other_bytes[name] - sum(each.size_bytes for each in replicas)
        return StorageReport(
            self.position, self.disk_bytes[name], free, tuple(replicas), True, self.reserve_bytes[name]
        )

    def _load(self, name: str, low: bytes, high: bytes) -> tuple[float, float, bytes | None]:
        reads, writes = ({key: each[key] for key in each if low <= key < high} for each in (self.reads, self.writes))
        if not reads and not writes:
            return 0, 0, None
        serving = [
            each.node for each in self.map.find(low).replicas if each.state == "serving" and "north" in each.node
        ]
        keys = sorted({*reads, *writes})
        sums = [*accumulate(reads.get(key, 0) + writes.get(key, 0) / 4 for key in keys)]
        place = bisect_left(sums, sums[-1] / 2)
        dividing = [
            keys[each + 1] for each in (place - 1, place) if each >= 0 and 0.25 <= sums[each] / sums[-1] <= 0.75
        ]
        return sum(reads.values()) / len(serving) if name in serving else 0, sum(writes.values()), [*dividing, b""][0]

    def busiest_share(self) -> float:
        loads = [
            sum(4 * each.reads_per_second + each.writes_per_second for each in self.report(name).replicas)
            for name in self.copies
        ]
        return max(loads) / sum(loads)

    def run(self, seconds: int) -> Counter[str]:
        """Take this many steps, and return the changes in them."""
        self.changes = Counter()
        for _ in range(seconds):
            self.step()
        return +self.changes

    def step(self) -> bool:
        """Let the nodes and then the placer take one step, and return whether everything is at rest."""
        self.position += 1
        working = [name for name in self.copies if name not in self.silent | self.lost]
        for name in working:
            copies = set()
            for each in self.map.ranges:
                if any(replica.node == name for replica in each.replicas):
                    holders = self.holders(each)
                    has_source = not self.map.durable_position or any(holder in working for holder in holders)
                    if name in holders or (has_source and self.random.random() < 0.5):
                        self.copied += name not in holders
                        copies.add((each.low, each.high))
            for first, second in pairwise(self.map.ranges):
                is_here = {(first.low, first.high), (second.low, second.high)} <= copies
                if (
                    first.joins_next
                    and is_here
                    and ((first.low, second.high) in self.copies[name] or self.random.random() < 0.5)
                ):
                    copies.add((first.low, second.high))
            self.copies[name] = copies
        before, reports = self.map, {name: self.report(name) for name in working}
        self.history.seconds += 1
        lost = self.lost & set(before.nodes)
        self.map = finish(next_map(before, reports, lost, LIMITS, self.history))
        ranges = self.map.ranges
        old, new = ({each.low for each in one} for one in (before.ranges, ranges))
        self.changes.update(splits=len(new - old), merges=len(old - new))
        for each in ranges if old else ():
            former = before.find(each.low)
            self.changes["copies"] += len({one.node for one in each.replicas} - {one.node for one in former.replicas})
            if each.high > former.high:
                assert all((each.low, each.high) in self.copies[one.node] for one in each.replicas)
        assert [each.low for each in ranges] + [END_KEY] == [FIRST_KEY] + [each.high for each in ranges]
        building = Counter(replica.node for each in ranges for replica in each.replicas if replica.state == "building")
        for each in ranges:
            named = {replica.node for replica in each.replicas}
            assert len(named) == len(each.replicas)
            assert not self.holders(each) or named & set(self.holders(each)), "the last copy would be deleted"
        assert all(count <= BUILDING_MAX for name, count in building.items() if self.copies[name] or name in working)
        return ranges == before.ranges and not building

    def settle(self) -> None:
        assert any(self.step() for _ in range(300)), "the placer does not come to rest"

    def counts(self) -> set[tuple[tuple[str, int], ...]]:
        """Return the distinct numbers of replicas by region that ranges have."""
        found = (Counter(self.map.nodes[one.node].region for one in each.replicas) for each in self.map.ranges)
        return {tuple(sorted(each.items())) for each in found}


def _covers(bounds: Bounds, key_range: KeyRange) -> bool:
    return bounds[0] <= key_range.low and key_range.high <= bounds[1]


def loaded(**regions: int) -> Model:
    model = Model(0, **regions)
    for _ in range(50):
        model.load(20)
        model.step()
    model.settle()
    return model


def test_without_storage_nodes_the_map_stays_empty() -> None:
    assert not finish(next_map(RangeMap(), {}, (), LIMITS, LoadHistory())).ranges


def test_a_bulk_load_is_split_and_spread_and_a_new_node_takes_its_share() -> None:
    model = loaded(north=5, south=1)
    assert model.counts() == {(("north", 2), ("south", 1))}
    assert max(model.held(f"north{number}") for number in range(5)) <= 500
    assert all(sum(each.low <= row < each.high for row in model.rows) <= 100 for each in model.map.ranges)
    new, model.copied = model.add("north"), 0
    model.settle()
    assert model.held(new) >= 200
    assert model.copied <= 2 * len(model.copies[new])


def test_ranges_leave_a_disk_that_other_files_have_filled() -> None:
    model = loaded(north=4)
    held, model.copied = model.held("north0"), 0
    model.other_bytes["north0"] = 95_000 - held // 2  # the reserve is 5,000
    model.settle()
    assert 0 < model.held("north0") <= held // 2
    assert model.counts() == {(("north", 2),)}


def test_no_range_stays_on_one_host_if_there_is_another() -> None:
    model = loaded(north=3)

    def hosts_counts() -> set[int]:
        ranges = [each for each in model.map.ranges if len(each.replicas) > 1]  # A lost replica may await its turn.
        return {len({model.map.nodes[one.node].host for one in each.replicas}) for each in ranges}

    model.add("north", disk_bytes=50_000, host="second")
    model.settle()
    model.lost.add("north0")
    model.add("north", disk_bytes=900_000)  # Balancing alone would move replicas from the second host to this node.
    for _ in range(50):
        assert hosts_counts() == {2}
        model.load(20)
        model.step()
    model.settle()
    assert (hosts_counts(), model.counts()) == ({2}, {(("north", 2),)})


def test_a_range_is_in_two_zones_and_leaves_the_reserve_of_a_shared_disk() -> None:
    model = loaded(north=4)
    for number, node in enumerate(model.map.nodes.values()):
        model.register(replace(node, host=node.name, zone="ab"[number % 2]))
    model.reserve_bytes["north0"] = 80_000
    model.settle()
    assert {"".join(sorted(model.map.nodes[one.node].zone for one in each.replicas)) for each in model.map.ranges} == {
        "ab"
    }
    assert not model.map.ranges_of("north0")


def test_a_larger_disk_gets_more() -> None:
    model = loaded(north=4)
    large = model.add("north", disk_bytes=300_000)
    model.settle()
    assert model.held(large) > 2 * model.held("north0")


def test_a_disk_without_room_gets_nothing() -> None:
    model = loaded(north=2)
    model.lost.add("north0")
    small = model.add("north", disk_bytes=300)
    model.settle()
    assert 0 < model.held(small) <= 300


def test_a_silent_node_keeps_its_replicas_and_the_journal_until_it_is_lost() -> None:
    model = loaded(north=3)
    before = model.map
    model.silent.add("north0")
    model.settle()
    assert (model.map.ranges, model.map.durable_position) == (before.ranges, before.durable_position)
    model.lost.add("north0")
    model.settle()
    assert model.counts() == {(("north", 2),)}
    assert all(replica.node != "north0" for each in model.map.ranges for replica in each.replicas)
    assert model.map.durable_position == model.position


def test_a_node_that_lost_its_disk_builds_its_replicas_again() -> None:
    model = loaded(north=2)
    empty = StorageReport(model.position, 100_000, 100_000, ())
    reports = {"north0": empty, "north1": model.report("north1")}
    changed = finish(next_map(model.map, reports, (), LIMITS, model.history))
    assert {frozenset(each.replicas) for each in changed.ranges} == {
        frozenset((RangeReplica("north0", "building"), RangeReplica("north1", "serving")))
    }


def test_the_only_replica_stays_on_a_lost_node() -> None:
    model = loaded(north=1)
    model.lost.add("north0")
    new = model.add("north")
    for _ in range(10):
        model.step()
    model.lost.clear()
    model.settle()
    assert model.held(new) == model.held("north0") == 1000


def test_a_drained_node_is_emptied_and_forgotten_once_it_has_stopped() -> None:
    model = loaded(north=3, south=1)
    model.drain("north0")
    model.drain("south3")
    model.settle()
    model.step()
    assert model.counts() == {(("north", 2),)}
    assert not model.copies["north0"] | model.copies["south3"]
    model.lost.add("north0")
    model.step()
    assert list(model.map.nodes) == ["north1", "north2", "south3"]


def skewed(model: Model, total: float) -> dict[bytes, float]:
    """Return rates by key, of which 90 % are on 1 % of the keys."""
    hot, others = model.rows[500:510], model.rows[::20]
    return dict.fromkeys(others, 0.1 * total / len(others)) | dict.fromkeys(hot, 0.9 * total / len(hot))


@pytest.mark.parametrize("kind", ["reads", "writes"])
def test_a_skewed_load_is_spread_and_then_nothing_changes_until_it_ends(kind: str) -> None:
    model = loaded(north=6)
    count = len(model.map.ranges)
    setattr(model, kind, skewed(model, 40_000))
    assert model.busiest_share() > 0.45
    changes = model.run(100)
    assert changes["splits"]
    assert changes["copies"]
    assert not changes["merges"]
    assert model.busiest_share() < 1 / 6 / 0.7
    assert not model.run(100)
    setattr(model, kind, {})
    changes = model.run(100)
    assert changes["merges"]
    assert not changes["splits"]
    assert len(model.map.ranges) <= count + 2
    assert model.counts() == {(("north", 2),)}


def test_a_hot_key_gets_replicas_in_its_readers_region_until_it_has_cooled_down() -> None:
    model = loaded(north=5, south=3)
    key = model.rows[500]
    model.reads = {key: 10_000}
    assert not model.run(60)["splits"]
    assert model.counts() == {(("north", 2), ("south", 2)), (("north", 5), ("south", 2))}
    model.reads = {key: 1100}  # too little to get these replicas, but enough to keep them
    assert not model.run(60)
    assert len(model.map.find(key).replicas) == 7
    model.reads = {}
    model.run(80)
    assert model.counts() == {(("north", 2), ("south", 2))}


def test_a_key_that_is_only_written_gets_no_replicas() -> None:
    model = loaded(north=4)
    model.writes = {model.rows[500]: 40_000}
    assert not model.run(60)


def test_a_load_that_comes_and_goes_within_the_cooldown_merges_nothing() -> None:
    model = loaded(north=4)
    for _ in range(8):
        model.reads = skewed(model, 20_000)
        changes = model.run(15)
        model.reads = {}
        changes += model.run(15)
        assert not changes["merges"]
    assert not changes


def test_empty_ranges_are_merged_wherever_they_are() -> None:
    model = loaded(north=5, south=3)
    model.rows = []
    assert not model.run(120)["splits"]
    assert len(model.map.ranges) == 1
    assert model.counts() == {(("north", 2), ("south", 2))}


def test_a_merge_is_canceled_if_a_range_grows() -> None:
    model = loaded(north=2)
    rows, model.rows = model.rows, []
    assert any(model.step() is not None and any(each.joins_next for each in model.map.ranges) for _ in range(40))
    model.rows = rows
    assert not model.run(20)
    assert not any(each.joins_next for each in model.map.ranges)


def test_a_node_with_copies_from_before_a_merge_gets_the_range_if_its_replicas_are_lost() -> None:
    nodes = [StorageNodeRecord(name, "", "", 0) for name in ("back", "gone", "other")]
    current = RangeMap([KeyRange(FIRST_KEY, END_KEY, (RangeReplica("gone", "serving"),))], nodes)
    middle, limits = FIRST_KEY + b"m", LIMITS._replace(range_replicas=1)
    halves = ReplicaReport(FIRST_KEY, middle, 1, 1, True, 1), ReplicaReport(middle, END_KEY, 1, 1, True, 1)
    reports = {"back": StorageReport(1, 1000, 900, halves), "other": StorageReport(1, 9000, 9000, halves[:1])}
    (found,) = finish(next_map(current, reports, ["gone"], limits, LoadHistory())).ranges
    assert found.replicas == (RangeReplica("gone", "serving", True), RangeReplica("back", "building"))


@pytest.mark.parametrize("seed", range(8))
def test_random_failures_never_cost_the_last_copy(seed: int) -> None:
    model = Model(seed, north=3, south=2)
    choose = model.random
    for _ in range(60):
        name = choose.choice([*model.copies])
        action = choose.randrange(12)
        if action < 4:
            (model.silent, model.lost)[action % 2].symmetric_difference_update({name})
        elif action == 4 and name in model.map.nodes and name not in ("north0", "north1", "south3", "south4"):
            model.drain(name)
        elif action == 5:
            model.add(choose.choice(["north", "south"]), host=choose.choice(["", "second"]))
        elif action == 6 and model.rows:
            model.reads = {choose.choice(model.rows): 5000 for _ in range(choose.randrange(4))}
        elif action == 7:
            model.rows = choose.sample(model.rows, len(model.rows) // 4)
            model.rows.sort()
            model.history.seconds += LIMITS.range_cooldown_seconds
        model.load(choose.randrange(20))
        model.run(choose.choice((1, 1, 3)))
    model.silent.clear()
    model.lost.clear()
    model.reads = {}
    model.run(50)
    model.settle()
    assert model.counts() == {(("north", 2), ("south", 2))}
