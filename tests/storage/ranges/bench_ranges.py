"""Benchmark of a storage node, in CPU time of its main thread: `python -m tests.storage.ranges.bench_ranges`."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Iterable
from itertools import pairwise
from pathlib import Path
from random import Random
from time import thread_time

from storage.base_snapshot import link_files
from storage.encoding import keys
from storage.encoding.bounds import Bounds
from storage.mvcc.logical_sizes import finish
from storage.ranges import range_sizes
from storage.ranges.dealer import Dealer
from storage.ranges.range_map import END_KEY, FIRST_KEY
from storage.ranges.system_view import open_system_view
from storage.view import StorageView
from storage.view_files import new_block_cache
from tests.storage.ranges.test_partial_views import ddl, raise_error
from tests.storage.ranges.test_system_view import Member
from tests.storage.ranges.workload import indexed_table_writes
from tests.storage.test_view import event

ROWS = 1_000_000
EVENTS = 20_000
TABLE = keys.prefix(1000, 0)


def deal(path: Path, ranges: int, *, has_rows: bool) -> None:
    """Deal events of two writes in batches of ten, to a node that has their keys or none of them."""
    dealer, cache, chance = Dealer(raise_error), new_block_cache(8 << 20), Random(0)
    for low, high in pairwise(TABLE + (ROWS * number // ranges).to_bytes(4) for number in range(ranges + 1)):
        dealer.add(StorageView(path / low.hex(), bounds=Bounds(low, high), block_cache=cache))
    table = TABLE if has_rows else keys.prefix(1001, 0)
    events = [
        event(position, [(table + chance.randrange(ROWS).to_bytes(4), bytes(100), 1) for _ in range(2)])
        for position in range(1, EVENTS + 1)
    ]
    began = thread_time()
    for start in range(0, EVENTS, 10):
        dealer.apply(events[start : start + 10])
    cost_us = (thread_time() - began) / EVENTS * 1e6
    print(f"{ranges} ranges, {'own' if has_rows else 'other'} keys: {cost_us:.1f} µs an event")
    for view in dealer.views:
        view.close()


def timed(what: str, steps: Iterable[None]) -> None:
    times = [thread_time(), *(thread_time() for _ in steps), thread_time()]
    longest = max(after - before for before, after in pairwise(times))
    print(f"{what}: {times[-1] - times[0]:.2f} s, longest step {longest * 1e3:.1f} ms")


def split(path: Path) -> None:
    view, chance = StorageView(path / "whole", bounds=Bounds(FIRST_KEY, END_KEY)), Random(0)
    for position, start in enumerate(range(0, ROWS, 1000), 1):
        view.apply(
            [event(position, [(TABLE + (start + n).to_bytes(4), chance.randbytes(100), 0) for n in range(1000)])]
        )
    timed(f"middle key of {ROWS} rows", range_sizes.middle_key(view))
    upper = Bounds(finish(range_sizes.middle_key(view)), END_KEY)
    asyncio.run(link_files(view, path / "half"))
    view.close()
    half = StorageView(path / "half", bounds=upper)
    before = half.files.rocksdb_property("rocksdb.live-sst-files-size")
    timed("trimming to the upper half", half.trim(*upper))
    half.flush()
    asyncio.run(half.files.reclaim_space())
    print(
        f"files: {before >> 20} MB before, {half.files.rocksdb_property('rocksdb.live-sst-files-size') >> 20} MB after"
    )
    half.close()


def fetch(path: Path) -> None:
    member = Member(path / "member")
    member.view.apply([ddl(1, [write for n in range(100) for write in indexed_table_writes(20000 + n, 1000 + n)])])
    began = thread_time()
    view = open_system_view(path / "system", member.fetch())
    print(f"system view with 100 tables, both ends: {(thread_time() - began) * 1e3:.0f} ms")
    view.close()
    member.view.close()


def main() -> None:
    for ranges in (1, 50):
        for has_rows in (True, False):
            with tempfile.TemporaryDirectory() as directory:
                deal(Path(directory), ranges, has_rows=has_rows)
    with tempfile.TemporaryDirectory() as directory:
        fetch(Path(directory))
        split(Path(directory))


if __name__ == "__main__":
    main()
