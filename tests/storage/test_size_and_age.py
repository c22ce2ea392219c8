"""Tests that the work of a storage view depends neither on its size nor on what has been deleted from it.

Method: RocksDB's statistics count the keys that iterators step over and the blocks that they read.
"""

from __future__ import annotations

import asyncio
import random
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from rocksdict import Options

from journal.event import Write, WriteKind
from storage import view_files
from storage.before_images import BeforeImages
from storage.encoding import keys
from storage.encoding.rows import encode_row
from storage.encoding.versions import SKIPPED_MAX
from storage.maintenance import free_space
from storage.optimizations import ENABLED
from storage.store import all_pairs
from storage.view import StorageView
from tests.journal.remote.test_client import until
from tests.storage.test_view import catalog_event, event, table_record

ROWS, INDEX, OTHER = keys.prefix(1000, 0), keys.prefix(1000, 1), keys.prefix(1001, 0)
RUN = 2000
SKIPPED, BLOCKS = "number.iter.skip", "block.cache.data.(?:hit|miss)"


@pytest.fixture
def view(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[StorageView]:
    usual = view_files._options

    def counting(*arguments: Any) -> Options:
        options = usual(*arguments)
        options.enable_statistics()
        options.set_disable_auto_compactions(True)
        return options

    monkeypatch.setattr(view_files, "_options", counting)
    with closing(StorageView(tmp_path / "view")) as opened:
        yield opened


def work_of(view: StorageView, counter: str, action: Callable[[], object], expected: object) -> int:
    def count() -> int:
        view.store.drop_caches()  # an iterator reports its work when it is freed
        return sum(map(int, re.findall(rf"rocksdb.{counter} COUNT : (\d+)", view.files.options.get_statistics() or "")))

    before = count()
    assert action() == expected
    return count() - before


def key(number: int, prefix: bytes = ROWS, width: int = 4) -> bytes:
    return prefix + number.to_bytes(width)


def commit(view: StorageView, written: Iterable[bytes], value: bytes) -> None:
    kind = int(WriteKind.INSERT if value else WriteKind.DELETE)
    view.apply([event(view.frontier.position + 1, [(each, value, kind) for each in written])])


def move_to_history(view: StorageView) -> None:
    while view.move_to_history(view.snapshot + 1):
        pass


def collect(view: StorageView) -> None:
    while view.collect(view.snapshot + 1):
        pass


@pytest.mark.parametrize(("width", "is_flushed"), [(4, False), (4, True), (16, False)])
def test_reads_do_not_step_over_deleted_keys_outside_their_range(
    view: StorageView, width: int, is_flushed: bool
) -> None:
    rows = [key(number, ROWS, width) for number in range(2 * RUN + 50)]
    kept, deleted = rows[RUN:-RUN], rows[:RUN] + rows[-RUN:]
    commit(view, rows, b"row")
    commit(view, deleted, b"")
    move_to_history(view)
    collect(view)  # now the history store has a run of deleted keys too
    commit(view, [key(1, OTHER)], b"row")
    commit(view, [key(1, OTHER)], b"")
    move_to_history(view)
    if is_flushed:
        view.flush()
    store, now, before = view.store, view.snapshot, key(1, keys.prefix(999, 0))
    assert work_of(view, SKIPPED, lambda: view.written_database().iter().seek(ROWS), None) >= RUN

    def scanned(low: bytes, high: bytes, snapshot: int, step: int, scan: Any) -> Callable[[], object]:
        return lambda: [each for each, _ in all_pairs(scan(low, high, snapshot, reverse=step < 0))][::step]

    reads: list[tuple[Callable[[], object], object]] = [
        (lambda: store.get(before, now), None),
        (lambda: store.get(rows[5], now), None),
        (lambda: store.get(rows[5], now - 1), None),
        (lambda: store.get_version(rows[5], now), None),
        (lambda: store.get_each([rows[5], kept[-1], rows[-RUN]], now), [None, b"row", None]),
        (lambda: BeforeImages(view).get(rows[5], now + 1), None),
    ]
    ranges = (kept[0], rows[-RUN], kept), (rows[1000], rows[1002], []), (INDEX, OTHER, []), (before, ROWS, [])
    reads += [
        (scanned(low, high, snapshot, step, scan), expected)
        for low, high, expected in ranges
        for snapshot in (now, now - 1)
        for step in (1, -1)
        for scan in (store.scan, store.dedicated_scan)
    ]
    assert max(work_of(view, SKIPPED, *each) for each in reads) < 10 * SKIPPED_MAX
    for step in (1, -1):
        assert scanned(ROWS, INDEX, now, step, store.scan)() == kept


def test_garbage_collection_takes_linear_work(view: StorageView) -> None:
    count = 600
    commit(view, map(key, range(count)), b"row")
    for number in reversed(range(count)):
        commit(view, [key(number)], b"")
    move_to_history(view)
    steps = (view.collect(view.snapshot + 1, 5) for _ in range(count))
    assert work_of(view, SKIPPED, lambda: sum(steps), count) < 5 * count


def test_a_missing_random_key_reads_no_rows(view: StorageView, monkeypatch: pytest.MonkeyPatch) -> None:
    chance = random.Random(1)
    missing, *files = [[ROWS + chance.randbytes(16) for _ in range(300)] for _ in range(6)]
    for some in files:
        commit(view, some, bytes(100))
        view.flush()

    def look() -> bool:
        return any(view.store.get(each, view.snapshot) for each in missing)

    assert work_of(view, BLOCKS, look, False) < 60
    assert work_of(view, BLOCKS, lambda: any(view.store.get_each(missing, view.snapshot)), False) < 60
    stored = sorted(each for some in files for each in some)
    assert all(view.store.get(each, view.snapshot) for each in stored)
    following = [each for each in stored if each > missing[0]]
    assert [each for each, _ in all_pairs(view.store.scan(missing[0], INDEX, view.snapshot))] == following
    assert next(view.written_database().keys(from_key=missing[0]))[:-8] == following[0]
    monkeypatch.setattr(ENABLED, "bloom_filters", False)
    assert work_of(view, BLOCKS, look, False) > 1000


def test_files_without_filters_are_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Alternate between the options of earlier releases and the present ones."""
    written: list[bytes] = []
    for number in range(3):
        with monkeypatch.context() as patch:
            if number != 1:
                patch.setattr(view_files, "_options", lambda *_: Options(raw_mode=True))
            with closing(StorageView(tmp_path)) as view:
                assert all(view.store.get(each, view.snapshot) for each in written)
                found = all_pairs(view.store.scan(key(0, ROWS, 16), INDEX, view.snapshot))
                assert [each for each, _ in found] == written
                written.append(key(number + 1, ROWS, 16))
                commit(view, written[-1:], b"row")


def large_rows(prefix: bytes, count: int, columns: int = 5) -> list[Write]:
    """Return inserts of 20 kB. A single column is so large that it is stored apart from its row."""
    new = random.Random(prefix).randbytes
    rows = [encode_row([new(20_000 // columns) for _ in range(columns)]) for _ in range(count)]
    return [(key(n, prefix), row, int(WriteKind.INSERT)) for n, row in enumerate(rows)]


def settled_files(view: StorageView) -> dict[str, int]:
    for _ in range(2):
        free_space(view)
    asyncio.run(until(lambda: not view.files.is_compacting))
    view.flush()
    return {file["name"]: file["size"] for file in view.written_database().live_files()}


@pytest.mark.parametrize("way", ["drop", "truncate", "delete", "abort", "abort in a new table"])
@pytest.mark.parametrize("columns", [1, 5])
def test_space_returns_without_further_writes(view: StorageView, way: str, columns: int) -> None:
    view.apply([catalog_event(1, table_record(storage=1000))])
    rows = large_rows(keys.prefix(1002, 0) if "new" in way else ROWS, 50, columns)
    view.apply([event(2, large_rows(OTHER, 5) + ([] if "abort" in way else rows))])
    if "abort" in way:
        view.stage(9, rows)
    assert sum(settled_files(view).values()) > 1_100_000
    idle_stream = BeforeImages(view)
    assert idle_stream.get(key(0, OTHER), view.snapshot + 1)
    if way == "delete":
        commit(view, [each for each, _, _ in rows], b"")
        move_to_history(view)
        assert 1_100_000 < sum(settled_files(view).values()) < 1_200_000
    elif "abort" in way:
        view.unstage(9)
    else:
        view.apply([catalog_event(3, None if way == "drop" else table_record(storage=1003))])
    collect(view)
    assert 100_000 < sum(settled_files(view).values()) < 150_000
    asyncio.run(until(lambda: len([*view.path.glob("*.sst")]) == len(view.written_database().live_files())))


def test_a_small_deletion_rewrites_no_file(view: StorageView) -> None:
    view.apply([event(1, large_rows(ROWS, 100))])
    files = settled_files(view)
    commit(view, map(key, range(0, 100, 10)), b"")
    collect(view)
    assert files.keys() < settled_files(view).keys()


def test_compaction_removes_deleted_keys_but_rewrites_no_file_twice(view: StorageView) -> None:
    def compacted() -> dict[str, int]:
        view.flush()
        view.files.start_compaction([(ROWS, INDEX)])
        asyncio.run(until(lambda: not view.files.is_compacting))
        return {file["name"]: file["num_deletions"] for file in view.written_database().live_files()}

    view.apply([event(1, large_rows(ROWS, 5))])
    commit(view, [key(0)], b"")
    collect(view)
    files = compacted()
    assert not any(files.values())
    assert compacted() == files


@pytest.mark.parametrize("has_filters", [True, False])
def test_missing_keys_are_seldom_sought_among_staged_rows(
    view: StorageView, monkeypatch: pytest.MonkeyPatch, has_filters: bool
) -> None:
    monkeypatch.setattr(view.layers, "_is_known", lambda prefix: True)
    monkeypatch.setattr(ENABLED, "bloom_filters", has_filters)
    for start in (0, RUN):
        view.stage(1, [(key(number), b"row", int(WriteKind.INSERT)) for number in range(start, start + RUN, 2)])
    view.publish(event(1, [], part=1))
    assert view.store.layers

    def read(start: int) -> set[bytes | None]:
        return {view.store.get(key(number), view.snapshot) for number in range(start, 2 * RUN, 2)}

    assert read(0) == {b"row"}
    seeks_in_layer = work_of(view, "number.db.seek", lambda: read(1), {None}) - RUN
    assert seeks_in_layer < RUN // 20 if has_filters else seeks_in_layer == RUN
