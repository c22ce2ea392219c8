"""Tests of sorted loads: ascending keys of a large transaction reach RocksDB as ingested files.

Goal: an ingested file is durable before the writes that precede it in the memtable, and that must never show.

Method: a transaction fills a new table (a direct load) or an existing one (a layer, whose rows are then moved), with
tiny files. The test never flushes. A crash is a copy of the directory, which must then equal a replay of the events,
both if the transaction commits and if another one takes its place.
"""

from __future__ import annotations

import asyncio
import random
import shutil
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace
from rocksdict import WriteBatch

from journal.errors import NodeFatal
from journal.event import Event, Write, WriteKind
from journal.runtime.lifecycle import Lifetime
from storage import maintenance, view_files
from storage.comparison import compare
from storage.maintenance import POSTPONED_FILES_MAX, schedule_compactions
from storage.mvcc import history_store, sorted_loads, staged_writes
from storage.view import StorageView
from tests.journal.remote.test_client import until
from tests.storage.mvcc.test_new_relations import ROWS, TABLE, is_empty, whole
from tests.storage.replaying import replay
from tests.storage.test_view import catalog_event, event, scanned

BATCH = 10


@pytest.fixture(autouse=True)
def tiny_files(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a load ask for a flush with its second batch, and ingest a file for every two batches after that."""
    monkeypatch.setattr(sorted_loads, "LOAD_BYTES_MIN", 1)
    monkeypatch.setattr(sorted_loads, "FILE_BYTES_MAX", 40 * BATCH)
    monkeypatch.setattr(staged_writes, "ROWS_PER_STEP", BATCH)


@pytest.fixture
def view(tmp_path: Path) -> Iterator[StorageView]:
    opened = StorageView(tmp_path / "view")
    opened.written_database().set_options({"disable_auto_compactions": "true"})  # so that its files can be copied
    yield opened
    opened.close()


def rows(numbers: range, value: bytes = b"row", kind: WriteKind = WriteKind.INSERT) -> list[Write]:
    return [(ROWS + b"%04d" % number, value, int(kind)) for number in numbers]


def wait_for_flush(view: StorageView) -> None:
    while view.files.rocksdb_property("rocksdb.num-immutable-mem-table"):
        time.sleep(0.001)


def has_file(view: StorageView) -> bool:
    return any(view.path.glob("*.load"))


def stage(view: StorageView, txid: int, writes: list[Write]) -> None:
    for start in range(0, len(writes), BATCH):
        view.stage(txid, writes[start : start + BATCH])
        wait_for_flush(view)


def move(view: StorageView, steps: int) -> None:
    for _ in range(steps):
        view.move()
        wait_for_flush(view)


def publish(view: StorageView, item: Event) -> None:
    view.publish(replace(item, writes=[], part=1))


def assert_equals_replay(view: StorageView, events: list[Event], path: Path) -> None:
    replayed = replay(events, path)
    try:
        assert scanned(view.store, view.snapshot) == scanned(replayed.store, replayed.snapshot)
        assert compare(view, replayed) == []
    finally:
        replayed.close()


def crashed(view: StorageView, path: Path) -> Path:
    """Copy what a crash would leave now to `path`, and return that."""
    path.mkdir()
    for file in view.path.iterdir():
        with suppress(FileNotFoundError):  # a MANIFEST that has just been replaced
            shutil.copy(file, path)
    return path


def assert_recovers(view: StorageView, events: list[Event], path: Path) -> None:
    """Check that what a crash would leave now equals a replay of `events`, once it has applied those that it lacks."""
    after = StorageView(crashed(view, path))
    try:
        assert not has_file(after)
        after.apply(events)
        assert_equals_replay(after, events, path.with_suffix(".replay"))
    finally:
        after.close()


@pytest.mark.parametrize("is_new", [True, False])
def test_crash_at_each_stage_leaves_what_a_replay_gives(view: StorageView, tmp_path: Path, is_new: bool) -> None:
    before = [] if is_new else [catalog_event(1, TABLE)]
    load = whole(1, rows(range(200))) if is_new else event(2, rows(range(200)))
    other = whole(1, rows(range(1), b"other")) if is_new else event(2, rows(range(1), b"other"))
    view.apply(before)
    staged = (7 if is_new else 8) * BATCH  # a layer does not wait for a flush
    stage(view, load.txid, load.writes[:staged])
    assert has_file(view)
    assert not scanned(view.store, view.snapshot) or is_new  # no catalog has the new table yet
    assert_recovers(view, [*before, other], tmp_path / "aborted")
    assert_recovers(view, [*before, load], tmp_path / "staging")
    stage(view, load.txid, load.writes[staged:])
    publish(view, load)
    assert not has_file(view)
    assert_recovers(view, [*before, load], tmp_path / "published")
    if not is_new:
        move(view, 8)
        assert has_file(view)
        assert_recovers(view, [*before, load], tmp_path / "moving")
        move(view, 20)
    assert not view.store.layers
    assert_equals_replay(view, [*before, load], tmp_path / "replay")


def test_rows_can_be_read_and_changed_while_they_are_in_a_file(view: StorageView, tmp_path: Path) -> None:
    changes = rows(range(70, 72), b"", WriteKind.DELETE) + rows(range(72, 74), b"new", WriteKind.UPDATE)
    events = [catalog_event(1, TABLE), event(2, rows(range(200))), event(3, changes)]
    loaded = [(key, value) for key, value, _ in events[1].writes]
    view.apply(events[:1])
    stage(view, 2, events[1].writes)
    publish(view, events[1])
    for _ in range(8):
        move(view, 1)
        assert scanned(view.store, 20) == loaded
    assert has_file(view)
    view.apply(events[2:])
    while view.store.layers:
        assert scanned(view.store, 20) == loaded
        assert scanned(view.store, 30) == [*loaded[:70], *[(key, b"new") for key, _ in loaded[72:74]], *loaded[74:]]
        move(view, 1)
    assert_equals_replay(view, events, tmp_path / "replay")


def test_later_writes_of_the_transaction_replace_those_in_its_file(view: StorageView) -> None:
    load = whole(1, rows(range(69)))
    stage(view, 1, load.writes)
    assert has_file(view)
    view.stage(1, rows(range(67, 68), b"again", WriteKind.UPDATE))
    view.stage(1, rows(range(68, 69), b"", WriteKind.DELETE))
    publish(view, load)
    assert [value for _, value in scanned(view.store, 10)] == [b"row"] * 67 + [b"again"]


@pytest.mark.parametrize("ending", ["abort", "another transaction wins"])
def test_uncommitted_files_leave_no_trace(view: StorageView, tmp_path: Path, ending: str) -> None:
    stage(view, 77, whole(1, rows(range(69), b"lost")).writes)
    assert has_file(view)
    if ending == "abort":
        view.unstage(77)
        assert is_empty(view)
    winner = whole(1, rows(range(1)))
    view.apply([winner])
    assert not has_file(view)
    view.unstage(77)
    assert_equals_replay(view, [winner], tmp_path / "replay")


def with_entries(writes: list[Write], value: bytes, kind: WriteKind) -> list[Write]:
    """Follow each row with an entry of an index whose order is another one."""
    entries = [(ROWS[:-1] + b"\1" + key[: len(ROWS) - 1 : -1], value, int(kind)) for key, _, _ in writes]
    return [write for pair in zip(writes, entries, strict=True) for write in pair]


@pytest.mark.parametrize(("value", "kind"), [(b"newer", WriteKind.UPDATE), (b"", WriteKind.DELETE)])
def test_changes_of_an_indexed_table_use_files_and_reach_the_history_store(
    view: StorageView, tmp_path: Path, value: bytes, kind: WriteKind
) -> None:
    changed = rows(range(40), value, kind) + rows(range(40, 120, 3), value, kind) + rows(range(190, 192), value, kind)
    events = [
        catalog_event(1, TABLE),
        event(2, with_entries(rows(range(200)), b"entry", WriteKind.ENTRY_PUT)),
        event(3, with_entries(changed, b"", WriteKind.ENTRY_DELETE)),
    ]
    view.apply(events[:2])
    before, files = scanned(view.store, 20), set()
    for start in range(0, len(events[2].writes), BATCH):
        stage(view, 3, events[2].writes[start : start + BATCH])
        files |= {path.name for path in view.path.glob("*.load")}
    assert_recovers(view, events[:2], tmp_path / "aborted")
    publish(view, events[2])
    after = scanned(view.store, 30)
    for step in range(20):
        move(view, 1)
        files |= {path.name for path in view.path.glob("*.load")}
        assert (scanned(view.store, 20), scanned(view.store, 30)) == (before, after)
        if step in (4, 10):
            assert_recovers(view, events, tmp_path / f"moving{step}")
    assert files >= {f"{ROWS.hex()}-1.load", "move.load"}
    while view.move_to_history(31):
        pass
    assert len([*history_store.versions(view.written_database())]) == len(changed) * (3 if value else 4)
    assert scanned(view.store, 20) == before
    assert_equals_replay(view, events, tmp_path / "replay")


@pytest.mark.parametrize("ending", ["commit", "abort", "many files"])
def test_compactions_wait_for_a_large_layer_and_then_resume(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    monkeypatch.setattr(staged_writes, "LARGE_LAYER_BYTES", 1000)
    with closing(StorageView(tmp_path / "view")) as view:
        schedule = schedule_compactions(view, lambda: view.layers.has_large_layer)
        events = [catalog_event(1, TABLE)]
        view.apply(events)
        view.stage(99, rows(range(10)))
        next(schedule)
        assert not view.files.is_postponing
        view.stage(99, rows(range(10, 100)))
        while view.files.level0_files < POSTPONED_FILES_MAX - (0 if ending == "many files" else 3):
            next(schedule)
            assert view.files.is_postponing
            events.append(event(len(events) + 1, rows(range(500 + len(events), 501 + len(events)))))
            view.apply(events[-1:])
            view.flush()
        assert_recovers(view, events, tmp_path / "postponed")
        with closing(StorageView(crashed(view, tmp_path / "restarted"))) as restarted:
            asyncio.run(until(lambda: restarted.files.level0_files < 4))
        if ending == "commit":
            publish(view, replace(event(len(events) + 1, []), txid=99))
            assert view.layers.has_large_layer
            move(view, 20)
        elif ending == "abort":
            view.unstage(99)
        asyncio.run(until(lambda: next(schedule) is None and not view.files.is_postponing))
        asyncio.run(until(lambda: view.files.level0_files < 4))


@pytest.mark.parametrize("was_bulk", [False, True])
def test_a_full_disk_delays_the_change_of_an_option(tmp_path: Path, was_bulk: bool) -> None:
    """RocksDB accepts no further write after it has failed to write a MANIFEST."""
    with closing(StorageView(tmp_path / "view")) as view:
        is_bulk = was_bulk
        schedule = schedule_compactions(view, lambda: is_bulk)
        next(schedule)
        is_bulk, names = not was_bulk, set(view.path.iterdir())
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(shutil, "disk_usage", lambda _: Mock(free=0))
            next(schedule)
        assert set(view.path.iterdir()) == names
        next(schedule)
        assert not view.files.is_postponing


@pytest.mark.parametrize("way", ["collection", "short of room"])
def test_space_is_freed_while_a_large_transaction_never_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    monkeypatch.setattr(maintenance, "COLLECT_SECONDS", 0.01)
    monkeypatch.setattr(view_files, "RECLAIM_SECONDS", 3600)

    async def run(view: StorageView) -> None:
        files, batch = view.files, WriteBatch(raw_mode=True)
        files.postpone_compactions(True)
        files.database.put(ROWS + b"a", random.Random(0).randbytes(100_000))
        view.flush()
        await files.compact()
        view.layers.deleted.delete_relation(batch, ROWS, 1 << 30)
        files.database.write(batch)
        view.flush()
        task = asyncio.create_task(
            maintenance.maintain(view, Mock(Lifetime), int, int, lambda: asyncio.sleep(0, 0))
            if way == "collection"
            else files.reclaim_space()
        )
        await asyncio.sleep(0)
        files.postpone_compactions(True)
        await until(lambda: files.rocksdb_property("rocksdb.live-sst-files-size") < 100_000)
        task.cancel()

    with closing(StorageView(tmp_path / "view")) as view:
        asyncio.run(run(view))


@pytest.mark.parametrize("count", [20, 80])
def test_first_keys_of_a_new_table_wait_for_its_file(
    view: StorageView, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, count: int
) -> None:
    monkeypatch.setattr(sorted_loads, "LOAD_BYTES_MIN", 600)
    stage(view, 77, rows(range(100, 120), b"lost"))
    view.unstage(77)
    view.flush()
    load, earlier = whole(1, rows(range(count))), view.written_database().live_files()
    for start in range(0, len(load.writes), BATCH):
        stage(view, 1, load.writes[start : start + BATCH])
        assert_recovers(view, [whole(1, rows(range(1), b"other"))], tmp_path / f"staging{start}")
    publish(view, load)
    view.flush()
    files = [file for file in view.written_database().live_files() if file not in earlier]
    assert any(file["start_key"] < ROWS < file["end_key"] for file in files) == (count == 20)
    assert_recovers(view, [load], tmp_path / "published")


def test_small_layer_moves_without_a_file(view: StorageView, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_loads, "LOAD_BYTES_MIN", 1000)
    view.apply([catalog_event(1, TABLE)])
    stage(view, 2, rows(range(200)))
    publish(view, event(2, []))
    files = len(view.written_database().live_files())
    move(view, 30)
    assert not view.store.layers
    assert len(view.written_database().live_files()) == files


def test_file_that_cannot_be_written_stops_the_node(view: StorageView) -> None:
    (view.path / f"{ROWS.hex()}-1.load").mkdir()
    with pytest.raises(NodeFatal, match=r"1\.load"):
        stage(view, 1, whole(1, rows(range(69))).writes)
