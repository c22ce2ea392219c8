"""Tests of the read cache for rows, key ranges and whole columns.

Goal: every read agrees with the journal at every snapshot, whatever was read or written before.

Method: Hypothesis generates histories of small, large and partial events with reads between them, some of which
continue across writes. The model is a dict of all versions. Pages, the cache and the recent versions are made tiny, so
that page boundaries and evictions occur constantly. A separate test shows that the cache is actually used.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from journal.event import Event, WriteKind
from storage.cache import column_pages, index_pages, read_cache, recent_writes, row_pages
from storage.encoding import keys
from storage.encoding.rows import decode_stored, encode_row
from storage.mvcc import store as mvcc
from storage.mvcc.store import VersionedStore
from storage.view import StorageView
from tests.storage.test_view import event

PLACES = [keys.prefix(1000, 0), keys.prefix(1000, 1)]
GROUPS = [place + bytes([group]) for place in PLACES for group in (1, 2)]
KEYS = [group + bytes([number]) for group in GROUPS for number in range(4)]
ROWS = [b"", encode_row([1, "a", [None]]), encode_row([2]), encode_row([3, "b" * 50, None])]
ADDED = [0, "added", None]
WRITES = st.dictionaries(st.sampled_from(KEYS), st.sampled_from(ROWS), max_size=5)
LIMITS = st.sampled_from([1, 2, 40])
READS = st.lists(
    st.one_of(
        st.tuples(st.just("rows"), st.sampled_from(PLACES), st.none(), st.booleans(), LIMITS),
        st.tuples(st.just("columns"), st.sampled_from([(0,), (1, 2), (0, 1)]), st.none(), st.booleans(), LIMITS),
        st.tuples(st.just("range"), st.sampled_from([*PLACES, *GROUPS]), st.none(), st.booleans(), LIMITS),
        st.tuples(st.just("range"), st.sampled_from(KEYS), st.sampled_from(KEYS), st.booleans(), LIMITS),
    ),
    max_size=8,
)

Versions = dict[bytes, list[tuple[int, bytes]]]


def seen(versions: Versions, snapshot: int) -> dict[bytes, bytes]:
    """Return the rows that are visible at `snapshot`."""
    found = {}
    for key, held in versions.items():
        newest = [value for written, value in held if written <= snapshot][-1:]
        if newest and newest[0]:
            found[key] = newest[0]
    return found


def reading(store: VersionedStore, read: Any, expected: dict[bytes, bytes], snapshot: int) -> Iterator[None]:
    """Run a read to its end and check the result, yielding wherever other work could interleave."""
    what, low, high, reverse, limit = read
    found: list[Any] = []
    if what == "rows":
        wanted = sorted([key for key in KEYS if key.startswith(low)], reverse=reverse)
        assert store.get_each(wanted, snapshot) == [expected.get(key) for key in wanted]
        return
    if what == "columns":
        table = store.scan_columns(PLACES[0], keys.successor(PLACES[0]), snapshot, low, ADDED)
        while not table.done:
            found += table.fetch()
            yield
        rows = [decode_stored(expected[key]) for key in sorted(expected) if key.startswith(PLACES[0])]
        rows = [[*row, *ADDED[len(row) :]] for row in rows]
        assert found == [tuple([row[place] for place in low]) for row in rows]
        return
    high = keys.successor(low) if high is None else high
    if low[: keys.PREFIX_LENGTH] != high[: keys.PREFIX_LENGTH] and high not in map(keys.successor, PLACES):
        return  # no real scan spans two tables
    scan = store.scan(low, high, snapshot, reverse=reverse)
    while not scan.done:
        pairs = scan.fetch(limit)
        found += pairs
        pairs.clear()  # a reader that modifies its list must not affect the cache
        yield
    assert found == sorted([pair for pair in expected.items() if low <= pair[0] < high], reverse=reverse)


def read_all(store: VersionedStore, reads: list[Any], expected: dict[bytes, bytes], snapshot: int) -> None:
    for read in reads:
        for _ in reading(store, read, expected, snapshot):
            pass


@pytest.mark.long
@settings(max_examples=60, deadline=None)
@given(
    history=st.lists(st.tuples(st.lists(WRITES, min_size=1, max_size=2), READS, READS), max_size=10),
    older=st.integers(1, 5),
    cache_bytes=st.sampled_from([1500, 1 << 20]),
)
def test_reads_are_right_whatever_was_read_before(
    history: list[tuple[list[dict[bytes, bytes]], Any, Any]], older: int, cache_bytes: int
) -> None:
    with tempfile.TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch:
        for module, name, value in (
            (recent_writes, "KEYS_MAX", 3), (recent_writes, "EVENT_WRITES_MAX", 3), (read_cache, "EVENT_WRITES_MAX", 3),
            (column_pages, "PAGE_ROWS", 2), (index_pages, "PAGE_ROWS", 2), (mvcc, "NEAR_ROWS", 1),
            (column_pages, "COLUMN_BYTES_MAX", 30), (column_pages, "WIDE_COLUMN_BYTES_MAX", 60),
            (row_pages, "ROWS_MIN", 0),
        ):  # fmt: skip
            patch.setattr(module, name, value)
        view = StorageView(Path(directory) / "view", cache_bytes=1 << 20, write_buffer_bytes=1 << 20)
        view.store.cache.bytes_max = view.store.cache.column_bytes_max = cache_bytes
        versions: Versions = {}
        begun: list[tuple[int, Iterator[None]]] = []
        for position, (parts, reads, old_reads) in enumerate(history, 1):
            for part, writes in enumerate(parts):
                changes = [
                    (key, value, int(WriteKind.UPDATE if value else WriteKind.DELETE)) for key, value in writes.items()
                ]
                more = part < len(parts) - 1
                view.apply(
                    [Event(position, position * 10, position, (0, "", ""), [], [], part, more, [], False, changes)]
                )
                for key, value in writes.items():
                    versions.setdefault(key, []).append((position * 10, value))
                begun = [each for each in begun if next(each[1], each) is None]
                read_all(view.store, reads, seen(versions, view.snapshot), view.snapshot)
            past = max(0, position - older) * 10
            read_all(view.store, old_reads, seen(versions, past), past)
            read_all(view.store, reads, seen(versions, view.snapshot), view.snapshot)
            now = view.snapshot
            begun += [(now, reading(view.store, read, seen(versions, now), now)) for read in old_reads]
            begun = [each for each in begun if next(each[1], each) is None]
            view.move_to_history(min([past, *[snapshot for snapshot, _ in begun]]), keys_max=1)
        for _, each in begun:
            for _ in each:
                pass
        begun.clear()
        view.close()


def test_cached_reads_do_not_access_rocksdb(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mvcc, "NEAR_ROWS", 1)
    view = StorageView(tmp_path / "view")
    view.apply([Event(1, 10, 1, (0, "", ""), [], [], 0, False, [], False, [(key, ROWS[1], 0) for key in KEYS])])
    view.close()
    view = StorageView(tmp_path / "view")  # starts with empty caches
    expected = dict.fromkeys(KEYS, ROWS[1])
    reads = [
        ("rows", PLACES[0], None, False, 0), ("range", GROUPS[2], None, False, 1), ("range", GROUPS[3], None, True, 1),
        ("columns", (0, 1), None, False, 0), ("columns", (1, 2), None, False, 0),
    ]  # fmt: skip
    read_all(view.store, reads, expected, 10)
    with monkeypatch.context() as patch:
        patch.setattr(StorageView, "written_database", lambda view: pytest.fail("RocksDB is asked"))
        patch.setattr(view.store, "_iterator", None)
        read_all(view.store, reads, expected, 10)
    view.apply([Event(2, 20, 2, (0, "", ""), [], [], 0, False, [], False, [(KEYS[0], ROWS[2], 1), (KEYS[9], b"", 2)])])
    expected[KEYS[0]] = ROWS[2]
    del expected[KEYS[9]]
    read_all(view.store, reads, expected, 20)
    view.close()


@pytest.mark.parametrize("seed", range(4))
def test_row_pages_follow_writes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    """Overlapping ranges are read between and across writes, also at older snapshots, and mostly from the pages."""
    monkeypatch.setattr(row_pages, "ROWS_MIN", 3)
    monkeypatch.setattr(read_cache, "PAGE_ROWS", 8)
    chance = Random(seed)
    table = [PLACES[0] + bytes([number]) for number in range(1, 61)]
    view = StorageView(tmp_path / "view")
    view.store.cache.bytes_max = 8000 if seed == 3 else 1 << 20
    versions: Versions = {}
    begun: list[Iterator[None]] = []
    misses: list[object] = []
    uncached = VersionedStore.scan_without_row_pages
    monkeypatch.setattr(VersionedStore, "scan_without_row_pages", lambda *given: misses.append(0) or uncached(*given))
    for position in range(1, 400):
        parts = 2 if chance.random() < 0.02 else 1
        written = chance.sample(table, 2 * parts)
        for part in range(parts):
            values = [chance.choice([b"", b"%d" % position, b"%d" % -position] * 50 + [b"x" * 5000]) for _ in range(2)]
            changes = [(written.pop(), value, int(WriteKind.UPDATE if value else WriteKind.DELETE)) for value in values]
            more = part < parts - 1
            view.apply([Event(position, position * 10, position, (0, "", ""), [], [], part, more, [], False, changes)])
            for key, value, _ in changes:
                versions.setdefault(key, []).append((position * 10, value))
            for _ in range(5):
                snapshot = max(view.snapshot - chance.choice([0] * 9 + [30]), 0)
                low = chance.randrange(45)
                read = ("range", table[low], table[low + chance.randint(2, 15)], False, chance.choice([4, 40, 40, 40]))
                begun.append(reading(view.store, read, seen(versions, snapshot), snapshot))
                begun = [each for each in begun if chance.random() < 0.1 or next(each, each) is None]
    assert seed == 3 or len(misses) < 1000  # of 2,000 scans
    begun.clear()
    view.close()


def test_read_ahead_caches_a_table_whose_scan_moved_to_a_forked_worker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(column_pages, "PAGE_ROWS", 2)
    view = StorageView(tmp_path / "view")
    view.apply([Event(1, 10, 1, (0, "", ""), [], [], 0, False, [], False, [(key, ROWS[1], 0) for key in KEYS])])
    read = ("columns", (0, 1), None, False, 0)
    expected = dict.fromkeys(KEYS, ROWS[1])
    begun = reading(view.store, read, expected, 10)
    next(begun)
    ahead = column_pages.ReadAhead(view.store)
    assert not ahead.step(view.snapshot)
    kept = view.prepare_fork()
    del begun, kept  # the scan continues in the forked worker
    while ahead.step(view.snapshot):
        pass
    with monkeypatch.context() as patch:
        patch.setattr(StorageView, "written_database", lambda view: pytest.fail("RocksDB is asked"))
        read_all(view.store, [read], expected, 10)
    view.close()


@pytest.mark.parametrize("reverse", [False, True])
def test_scan_continued_after_a_write_does_not_cache_stale_rows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, reverse: bool
) -> None:
    """Check a scan whose iterator does not see the writes made after it was created."""
    monkeypatch.setattr(mvcc, "NEAR_ROWS", 1)
    view = StorageView(tmp_path / "view")
    view.apply([Event(1, 10, 1, (0, "", ""), [], [], 0, False, [], False, [(key, ROWS[1], 0) for key in KEYS])])
    expected = dict.fromkeys(KEYS, ROWS[1])
    read = ("range", PLACES[1], None, reverse, 1)
    first = reading(view.store, read, expected, 10)
    for _ in range(3):
        next(first)
    written = {KEYS[8 if reverse else -1]: ROWS[2]}
    view.apply([Event(2, 20, 2, (0, "", ""), [], [], 0, False, [], False, [(*next(iter(written.items())), 1)])])
    assert next(first, "ended") is None
    for _ in first:
        pass
    for direction in (False, True):
        read_all(view.store, [("range", PLACES[1], None, direction, 40)], expected | written, 20)
    view.close()


@pytest.mark.parametrize("low", [PLACES[0], PLACES[0][:4]])
@pytest.mark.parametrize("entries_count", [2, 100])
@pytest.mark.parametrize("reverse", [False, True])
def test_a_scan_across_indexes_sees_a_write_to_any_of_them(
    tmp_path: Path, low: bytes, entries_count: int, reverse: bool
) -> None:
    """CREATE DATABASE copies a table with its indexes in one scan, but the caches are invalidated by index."""
    view = StorageView(tmp_path / "view")
    rows = {keys.prefix(1000, index) + bytes([number]): b"old" for index in (1, 2) for number in range(entries_count)}
    for position, changed in enumerate([dict(rows), {max(rows): b"new"}, {min(rows): b"new"}], 1):
        writes = [(key, value, int(WriteKind.ENTRY_PUT)) for key, value in changed.items()]
        view.apply([Event(position, position, position, (0, "", ""), [], [], 0, False, [], False, writes)])
        rows |= changed
        scan, found = view.store.scan(low, keys.successor(low[:4]), position, reverse=reverse), []
        while not scan.done:
            found += scan.fetch(1000)
        assert found == sorted(rows.items(), reverse=reverse)
    view.close()


TABLE = [PLACES[0] + bytes([number]) for number in range(1, 41)]
ROW_RANGE = ("range", TABLE[0], TABLE[-1], False, 100)


@pytest.fixture
def loaded(tmp_path: Path) -> Iterator[StorageView]:
    """Yield a storage view with empty caches, in which every key of `TABLE` has `ROWS[1]` at snapshot 10."""
    view = StorageView(tmp_path / "view")
    view.apply([event(1, [(key, ROWS[1], int(WriteKind.INSERT)) for key in TABLE])])
    view.store.drop_caches()
    yield view
    view.close()


def updates(written: list[bytes]) -> list[tuple[bytes, bytes, int]]:
    return [(key, ROWS[2], int(WriteKind.UPDATE)) for key in written]


def has_row_page(view: StorageView) -> bool:
    pages = view.store.cache.of(TABLE[0]).pages
    return pages is not None and pages.at(TABLE[0]) is not None


def test_no_row_page_is_kept_until_staged_rows_have_moved(loaded: StorageView) -> None:
    loaded.stage(2, updates(TABLE[:20]))
    loaded.publish(event(2, [], part=1))
    expected = dict.fromkeys(TABLE, ROWS[1]) | dict.fromkeys(TABLE[:20], ROWS[2])
    assert loaded.store.layers
    while loaded.store.layers:
        read_all(loaded.store, [ROW_RANGE], expected, 20)
        assert not has_row_page(loaded)
        loaded.move()
    read_all(loaded.store, [ROW_RANGE] * 2, expected, 20)
    assert has_row_page(loaded)


def test_a_row_page_does_not_take_a_part_of_an_event(loaded: StorageView) -> None:
    read_all(loaded.store, [ROW_RANGE], dict.fromkeys(TABLE, ROWS[1]), 10)
    assert has_row_page(loaded)
    loaded.apply([event(2, updates(TABLE[:1]), more=True)])
    assert not has_row_page(loaded)


@pytest.mark.parametrize("snapshots", [(10, 20), (20, 10)])
def test_a_join_caches_only_rows_that_all_snapshots_share(loaded: StorageView, snapshots: tuple[int, int]) -> None:
    loaded.apply([event(2, updates(TABLE[:1]))])
    for snapshot in snapshots:
        found = [loaded.store.get_joined(key, snapshot) for key in (*TABLE[:2], PLACES[0] + b"missing")]
        assert found == [ROWS[1] if snapshot == 10 else ROWS[2], ROWS[1], None]
    assert loaded.store.get_known([TABLE[1], TABLE[0]], 20) == [ROWS[1]]


def test_an_event_after_a_large_one_in_the_same_batch_invalidates_its_rows(loaded: StorageView) -> None:
    assert loaded.store.get_each(TABLE[:1], 10) == [ROWS[1]]
    others = [keys.prefix(1001, 0) + number.to_bytes(2) for number in range(read_cache.EVENT_WRITES_MAX + 1)]
    loaded.apply([event(2, updates(others)), event(3, updates(TABLE[:1]))])
    assert loaded.store.get_each(TABLE[:1], 30) == [ROWS[2]]


def test_a_cleared_cache_frees_all_its_memory_in_steps(loaded: StorageView) -> None:
    cache = loaded.store.cache
    loaded.store.get_each(TABLE, 10)
    read_all(loaded.store, [("columns", (0, 1), None, False, 0)], dict.fromkeys(TABLE, ROWS[1]), 10)
    rows = cache.of(TABLE[0]).rows
    assert 0 < cache.column_bytes < cache.used_bytes
    cache.clear()
    assert (cache.used_bytes, len(rows)) == (0, len(TABLE))
    assert not all(cache.free_some() for _ in TABLE)
    assert not rows


def test_the_pages_of_the_least_recently_used_table_are_evicted() -> None:
    cache = read_cache.ReadCache(column_bytes_max=200)
    first, second = cache.pages(b"first"), cache.pages(b"second")
    first.bytes, second.bytes, cache.column_bytes = 100, 100, 200
    cache.pages(b"first")
    assert cache.has_room(cache.pages(b"third"), 100)
    assert (first.is_kept, second.is_kept) == (True, False)
