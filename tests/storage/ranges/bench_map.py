"""The costs that grow with the number of ranges, in CPU time: `python -m tests.storage.ranges.bench_map`.

The cluster has 50 storage nodes and two replicas. Work in steps is shown as its total and its longest step. The
garbage collector of Python is off, because its pauses depend on everything else in a process.
"""

from __future__ import annotations

import gc
import tempfile
from collections.abc import Callable, Generator
from itertools import pairwise
from pathlib import Path
from random import Random
from time import thread_time

import msgspec

from journal.event import Event, WriteKind
from storage.encoding.bounds import SYSTEM_KEYS
from storage.ranges.load import LoadHistory
from storage.ranges.placement import PlacementLimits, next_map
from storage.ranges.range_map import (
    END_KEY,
    FIRST_KEY,
    RANGE_PREFIX,
    KeyRange,
    RangeMap,
    RangeReplica,
    StorageNodeRecord,
)
from storage.ranges.reports import ReplicaReport, StorageReport
from storage.view import StorageView

NAMES = [f"s{number}" for number in range(50)]


def _show(what: str, work: Callable[[], object]) -> None:
    began = thread_time()
    result = work()
    steps = [thread_time() - began]
    if isinstance(result, Generator):
        last = thread_time()
        for _ in result:
            steps.append((now := thread_time()) - last)
            last = now
        steps.append(thread_time() - last)
    longest = f", longest step {max(steps) * 1000:.1f} ms" if len(steps) > 1 else ""
    print(f"  {what}: {sum(steps) * 1000:.1f} ms{longest}")


def _reports(current: RangeMap, size_bytes: int, reads_per_second: float) -> dict[str, StorageReport]:
    def copy(each: KeyRange) -> ReplicaReport:
        return ReplicaReport(each.low, each.high, 1, 1, True, size_bytes, b"", reads_per_second)

    return {name: StorageReport(1, 1 << 43, 1 << 42, (*map(copy, current.ranges_of(name)),)) for name in current.nodes}


def measure(count: int) -> None:
    print(f"{count:,} ranges")
    chance, edges = Random(1), [FIRST_KEY, *(FIRST_KEY + number.to_bytes(8) for number in range(1, count)), END_KEY]
    ranges = [
        KeyRange(*bounds, tuple(RangeReplica(name, "serving") for name in chance.sample(NAMES, 2)))
        for bounds in pairwise(edges)
    ]
    nodes = [StorageNodeRecord(name, "north", name, 0) for name in [*NAMES, "new"]]
    current, grown = RangeMap(ranges, nodes[:-1]), RangeMap(ranges, nodes)

    def place(what: str, before: RangeMap, size_bytes: int, reads: float = 0, lost: tuple[str, ...] = ()) -> None:
        history, reports = LoadHistory(), _reports(before, size_bytes, reads)
        history.seconds = 1000
        reports = {name: each for name, each in reports.items() if name not in lost}
        _show(f"the placer, {what}", lambda: next_map(before, reports, lost, PlacementLimits(), history))

    place("all ranges idle", current, 3 << 28)
    place("all ranges read", current, 3 << 28, reads=10)
    place("all ranges empty", current, 0)
    place("a node lost", current, 3 << 28, lost=("s7",))
    place("a node added", grown, 3 << 28)
    encoded = [*map(msgspec.msgpack.encode, _reports(current, 3 << 28, 10).values())]
    decode = msgspec.msgpack.Decoder(StorageReport).decode
    _show("decoding the reports", lambda: (decode(each) for each in encoded))
    writes = [(RANGE_PREFIX + each.low, msgspec.msgpack.encode(each), int(WriteKind.UPDATE)) for each in ranges]
    with tempfile.TemporaryDirectory() as directory:
        view = StorageView(Path(directory, "view"), bounds=SYSTEM_KEYS)
        view.apply([Event(1, 1, 1, (1, "", ""), [], [], 0, False, [], False, writes)])
        view.flush()
        _show("reading the map", lambda: RangeMap.read(view.store, view.snapshot))
        change = [Event(2, 2, 2, (1, "", ""), [], [], 0, False, [], False, writes[:2])]
        current.placements()
        _show("following a change", lambda: current.after(change, view.store, view.snapshot))
        changed = current.after(change, view.store, view.snapshot)
        _show("finding the writes of a change", lambda: changed.changes_since(current))
        view.close()


if __name__ == "__main__":
    gc.disable()
    for ranges_count in (2000, 20_000):
        measure(ranges_count)
