"""Goal: readers of a storage view are right wherever background work has put its rows, or puts them meanwhile.

Method: every kind of scan meets every obstacle after every kind of work. Estimates and exports meet every key area.
"""

from __future__ import annotations

import random
from bisect import bisect
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from itertools import product
from pathlib import Path

import pytest
from rocksdict import BottommostLevelCompaction

from journal.event import WriteKind
from storage.encoding.bounds import Bounds
from storage.encoding.rows import encode_row
from storage.encoding.versions import SKIPPED_MAX
from storage.ranges.range_map import END_KEY, FIRST_KEY
from storage.ranges.range_sizes import dividing_keys, history_bytes
from storage.ranges.transfer import _copy_range
from storage.store import all_pairs
from storage.view import WRITE_BUFFER_BYTES, StorageView
from storage.view_files import ViewFiles, new_block_cache
from tests.storage.mvcc import test_value_store as values
from tests.storage.mvcc.test_value_store import event
from tests.storage.test_size_and_age import INDEX, ROWS, collect, commit, key, large_rows, move_to_history


@pytest.fixture
def view(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[StorageView]:
    monkeypatch.setattr(StorageView, "is_known", lambda *_: True)
    with closing(StorageView(tmp_path / "view")) as opened:
        opened.written_database().set_options({"disable_auto_compactions": "true"})
        yield opened


@pytest.mark.parametrize(("obstacle", "work"), [*product(["deleted keys", "versions"], ["history", "collect"])])
def test_an_open_scan_keeps_its_rows(view: StorageView, obstacle: str, work: str) -> None:
    kept, gap = [*map(key, (0, 1, 2, 1000, 1001))], [key(3 + number) for number in range(2 * SKIPPED_MAX)]
    commit(view, kept, b"row")
    if obstacle == "deleted keys":
        commit(view, gap, b"row")
        commit(view, gap, b"")
        move_to_history(view)
    for _ in gap if obstacle == "versions" else ():
        commit(view, [key(2)], b"row")
    scans = [view.store.dedicated_scan(ROWS, INDEX, view.snapshot, reverse=each) for each in (False, True)]
    commit(view, kept, b"")
    (move_to_history if work == "history" else collect)(view)
    assert [[each for each, _ in all_pairs(scan)] for scan in scans] == [kept, kept[::-1]]


def into_small_files(view: StorageView) -> int:
    """Give each key area files of its own, as in a large view, and return the size of all files."""
    view.flush()
    view.written_database().set_options({"target_file_size_base": "20000"})
    view.files.start_compaction([(None, None)], BottommostLevelCompaction.force())
    view.files._compactions[-1].join()
    return view.files.rocksdb_property("rocksdb.live-sst-files-size")


@pytest.mark.parametrize("area", ["rows", "large values", "history", "layer"])
def test_dividing_keys_give_even_parts(view: StorageView, area: str) -> None:
    rows = large_rows(ROWS, 40, 1 if area == "large values" else 5)
    view.stage(1, rows)
    view.publish(event(1, [], 1))
    while area != "layer" and view.move():
        pass
    if area == "history":
        commit(view, [each for each, _, _ in rows], b"")
        move_to_history(view)
    into_small_files(view)
    edges = dividing_keys(view, Bounds(FIRST_KEY, END_KEY), 200_000)
    assert {*edges} <= {each for each, _, _ in rows}
    assert max(Counter(bisect(edges, each) for each, _, _ in rows).values()) <= 15


@pytest.mark.parametrize("state", ["uncommitted", "published", "moving", "moved"])
def test_a_load_is_not_history(view: StorageView, state: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage.mvcc.staged_writes.ROWS_PER_STEP", 15)
    monkeypatch.setattr("storage.optimizations.ENABLED.sorted_loads", False)
    view.stage(1, large_rows(ROWS, 20, 1))
    if state != "uncommitted":
        view.publish(event(1, [], 1))
    for _ in range({"moving": 1, "moved": 2}.get(state, 0)):
        view.move()
    assert into_small_files(view) * 0.15 > history_bytes(view)


@pytest.mark.parametrize(("size_bytes", "repeats"), [*product([12_000, 24_000], [1, 6])])
def test_superseded_values_are_history(view: StorageView, size_bytes: int, repeats: int) -> None:
    """Two of each row's three versions are history, however well they compress."""
    new = random.Random(1).randbytes
    for position in (1, 2, 3):
        rows = [(key(n), encode_row([new(size_bytes // repeats) * repeats]), int(WriteKind.UPDATE)) for n in range(30)]
        view.apply([event(position, rows)])
    move_to_history(view)
    file_bytes = into_small_files(view)
    assert 0.4 < history_bytes(view) / file_bytes < 0.8


@pytest.mark.parametrize("first", ["small", "staged", "direct", "inline"])
def test_an_export_has_the_large_values_of_its_range(tmp_path: Path, first: str) -> None:
    bounds = Bounds(values.KEYS[1], values.KEYS[3])
    with closing(StorageView(tmp_path / "source")) as source:
        for way in (first, "staged", "small"):
            values.commit(source, way)
    with (
        closing(StorageView(tmp_path / "source", defers_moves=True)) as source,
        closing(ViewFiles(tmp_path / "part", new_block_cache(1 << 20), WRITE_BUFFER_BYTES)) as target,
    ):
        assert values.read(source, 2) == values.rows(2)
        values.commit(source, "staged")
        [*_copy_range(source, bounds, target)]
    with closing(StorageView(tmp_path / "part", bounds=bounds)) as part:
        values.commit(part, "small")
        for position in range(1, 6):
            assert [*values.read(part, position).items()] == [*values.rows(position).items()][1:3]
        assert values.count(part) == 2
