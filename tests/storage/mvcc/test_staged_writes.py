"""Tests of staged writes: large events whose rows are in the storage view before they commit.

Method: Hypothesis generates histories in which some events are staged and some of those are abandoned. Staged rows move
to their final location one by one while further events change the same keys. After every step, every read path must
agree with a model at every snapshot, including scans that started earlier. At the end, even if it was closed and
reopened at any point, the storage view must equal a replay of the events.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from journal.event import Event, Write, WriteKind
from storage.catalog.objects import encode_object
from storage.comparison import compare, contents
from storage.mvcc import staged_writes
from storage.mvcc.catalog_history import CATALOG_PREFIX
from storage.mvcc.history_store import RECORD_KEY
from storage.view import StorageView
from tests.storage.replaying import replay
from tests.storage.test_view import END, KEYS, PREFIX, event, events_of, model, scanned, table_record

CHANGES = st.dictionaries(st.integers(0, 5), st.sampled_from([b"", b"a", b"b"]), min_size=1, max_size=5)
STEPS = st.tuples(
    CHANGES,
    st.sampled_from(["small", "large", "large", "given up"]),
    st.integers(0, 3),
    st.sampled_from([False] * 5 + [True]),
    st.integers(0, 3),
)


@pytest.fixture(autouse=True)
def known_tables(monkeypatch: pytest.MonkeyPatch) -> None:
    """Treat all tables as already existing. test_new_relations.py covers new tables."""
    monkeypatch.setattr(StorageView, "is_known", lambda view, prefix: True)


def large(view: StorageView, whole: Event, pieces: int = 2) -> None:
    """Stage all writes but the last, then publish."""
    staged, last = whole.writes[:-1], whole.writes[-1:]
    for start in range(0, len(staged), pieces):
        view.stage(whole.txid, staged[start : start + pieces])
    view.publish(event(whole.position, last, part=len(staged)))


def check(view: StorageView, history: list[dict[int, bytes]]) -> None:
    assert view.sizes.row_count(1000).rows == len(model(history, view.snapshot))
    for at in range(0, len(history) * 10 + 1, 10):
        expected = model(history, at)
        values = dict(expected)
        for chunk in (1, 3):
            assert scanned(view.store, at, chunk=chunk) == expected
            assert scanned(view.store, at, chunk=chunk, reverse=True) == expected[::-1]
        assert [view.store.get(key, at) for key in KEYS] == [values.get(key) for key in KEYS]
        assert view.store.get_each(KEYS[::-1], at) == [values.get(key) for key in KEYS[::-1]]
        low, high = KEYS[2], KEYS[4]
        for reverse in (False, True):
            scan = view.store.scan(low, high, at, reverse=reverse)
            found = []
            while not scan.done:
                found += scan.fetch(2)
            assert sorted(found) == [pair for pair in expected if low <= pair[0] < high]


@pytest.mark.long
@settings(
    max_examples=25, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow]
)
@given(steps=st.lists(STEPS, min_size=1, max_size=6))
def test_every_snapshot_sees_whole_events(
    tmp_path_factory: pytest.TempPathFactory,
    steps: list[tuple[dict[int, bytes], str, int, bool, int]],
) -> None:
    directory = tmp_path_factory.mktemp("view")
    view = StorageView(directory / "view")
    history: list[dict[int, bytes]] = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(staged_writes, "ROWS_PER_STEP", 1)
        for changes, way, moves, reopens, settles in steps:
            whole = events_of([*history, changes])[-1]
            begun = [
                (view.store.scan(PREFIX, END, view.snapshot, reverse=reverse), reverse) for reverse in (False, True)
            ]
            expected = model(history, view.snapshot)
            oldest = view.snapshot
            if way == "given up":
                view.stage(999, whole.writes)
                check(view, history)
                view.unstage(999)
            else:
                history.append(changes)
                if way == "small":
                    view.apply([whole])
                else:
                    large(view, whole)
            check(view, history)
            for _ in range(moves):
                view.move()
                check(view, history)
            for _ in range(settles):
                view.move_to_history(oldest, keys_max=1)
                check(view, history)
            for scan, reverse in begun:
                found = []
                while not scan.done:
                    found += scan.fetch(1)
                assert found == (expected[::-1] if reverse else expected)
            del begun, scan  # open scans keep the database open
            if reopens:
                view.close()
                view = StorageView(directory / "view")
                check(view, history)
        while view.move():
            check(view, history)
    replayed = replay(events_of(history), directory / "replay")
    assert compare(view, replayed) == []
    assert not [
        key for key, _ in view.written_database().items(from_key=staged_writes.LAYERS_PREFIX) if key < RECORD_KEY
    ]
    while view.collect(10**6):
        pass
    check_last = model(history, view.snapshot)
    assert scanned(view.store, view.snapshot) == check_last
    assert len(list(contents(view))) == len(check_last)  # every superseded version was collected
    view.close()
    replayed.close()


def test_scan_sees_staged_rows_that_are_moved_while_it_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(staged_writes, "ROWS_PER_STEP", 2)
    view = StorageView(tmp_path / "view")
    view.apply([event(1, [(KEYS[1], b"old", 0), (KEYS[5], b"old", 0)])])
    writes: list[Write] = [(key, b"new", int(WriteKind.UPDATE)) for key in KEYS]
    large(view, event(2, writes))
    scans = [view.store.scan(PREFIX, END, 20, reverse=reverse) for reverse in (False, True)]
    found = [scan.fetch(1) for scan in scans]
    while view.move():
        pass
    view.apply([event(3, [(key, b"newer", 1) for key in KEYS])])
    for scan, pairs in zip(scans, found, strict=True):
        while not scan.done:
            pairs += scan.fetch(99)
    assert found[0] == [(key, b"new") for key in KEYS]
    assert found[1] == [(key, b"new") for key in reversed(KEYS)]
    view.close()


def test_the_catalog_changes_with_the_event(tmp_path: Path) -> None:
    """Check staged catalog records, as in CREATE INDEX, which are also read outside of transactions."""
    view = StorageView(tmp_path / "view")
    table = table_record()
    record = (CATALOG_PREFIX + table.oid.to_bytes(4, "big"), encode_object(table), int(WriteKind.INSERT))
    view.stage(1, [record, (KEYS[0], b"row", 0)])
    assert table.oid not in view.catalogs.first.objects
    last = event(1, [], part=1)
    last.catalog_changes = [table.oid]
    view.publish(last)
    assert view.catalogs.first.objects[table.oid].version == 10
    assert view.history.load_catalogs(10).first.objects[table.oid].version == 10
    view.close()
    view = StorageView(tmp_path / "view")
    assert table.oid in view.catalogs.first.objects
    assert view.store.get(KEYS[0], 10) == b"row"
    view.close()


def test_garbage_collection_waits_for_staged_rows_to_be_moved(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Check the ordering; otherwise an old version would reappear under a newer one and never be removed."""
    monkeypatch.setattr(staged_writes, "ROWS_PER_STEP", 1)
    view = StorageView(tmp_path / "view")
    view.apply([event(1, [(key, b"1", 0) for key in KEYS])])
    large(view, event(2, [(key, b"2", 1) for key in KEYS]))
    view.apply([event(3, [(key, b"3", 1) for key in KEYS])])
    assert not view.collect(100)
    while view.move():
        pass
    assert view.collect(100)
    while view.collect(100):
        pass
    assert [value for _, value in contents(view)] == [b"3"] * len(KEYS)
    view.close()
