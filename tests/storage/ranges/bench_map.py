"""The costs that grow with the number of ranges, in CPU time: `python -m tests.storage.ranges.bench_map`."""

from __future__ import annotations

import tempfile
from itertools import pairwise
from pathlib import Path
from time import thread_time

import msgspec

from journal.event import Event, WriteKind
from storage.encoding.bounds import SYSTEM_KEYS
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


def measure(count: int) -> None:
    edges = [FIRST_KEY, *(FIRST_KEY + number.to_bytes(8) for number in range(1, count)), END_KEY]
    ranges = [
        KeyRange(*bounds, tuple(RangeReplica(NAMES[(place + step) % len(NAMES)], "serving") for step in (0, 1)))
        for place, bounds in enumerate(pairwise(edges))
    ]
    copies: dict[str, list[ReplicaReport]] = {name: [] for name in NAMES}
    for each in ranges:
        for replica in each.replicas:
            copies[replica.node].append(ReplicaReport(each.low, each.high, 1, 1, is_current=True, size_bytes=1 << 29))
    reports = {name: StorageReport(1, 1 << 43, 1 << 42, tuple(copies[name])) for name in NAMES}
    current = RangeMap(ranges, [StorageNodeRecord(name, "north", "", 0) for name in NAMES])
    began = thread_time()
    next_map(current, reports, (), PlacementLimits())
    placing_ms = (thread_time() - began) * 1000
    writes = [(RANGE_PREFIX + each.low, msgspec.msgpack.encode(each), int(WriteKind.UPDATE)) for each in ranges]
    with tempfile.TemporaryDirectory() as directory:
        view = StorageView(Path(directory, "view"), bounds=SYSTEM_KEYS)
        view.apply([Event(1, 1, 1, (1, "", ""), [], [], 0, False, [], False, writes)])
        view.flush()
        began = thread_time()
        RangeMap.read(view.store, view.snapshot)
        reading_ms = (thread_time() - began) * 1000
        view.close()
    print(f"{count:,} ranges: reading the map {reading_ms:.1f} ms, one step of the placer {placing_ms:.0f} ms")


if __name__ == "__main__":
    for ranges_count in (1000, 10_000):
        measure(ranges_count)
