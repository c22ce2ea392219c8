"""Tests of rows that a large transaction writes into storage it created: a new table, a rewritten table or an index.

Goal: the rows are written to their final location before the transaction commits, are invisible until then, and leave
no trace if it does not commit. Afterward, the storage view equals a replay of the events.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import msgspec
import pytest

from journal.event import Event, Write, WriteKind
from storage.comparison import compare, contents
from storage.encoding import keys
from storage.mvcc.staged_writes import DIRECT_LOADS_PREFIX
from storage.view import StorageView
from tests.storage.replaying import replay
from tests.storage.test_view import catalog_event, event, scanned, table_record

TABLE = table_record()
ROWS = keys.prefix(TABLE.storage, 0)
INDEX = keys.prefix(TABLE.storage, 1)
END = keys.successor(INDEX)


def row(number: int, value: bytes = b"row", kind: int = WriteKind.INSERT) -> list[Write]:
    """Return the writes of a row and its index entry."""
    entry = WriteKind.ENTRY_PUT if value else WriteKind.ENTRY_DELETE
    return [(ROWS + b"%04d" % number, value, int(kind)), (INDEX + b"%04d" % number, value and b"entry", int(entry))]


def rows(numbers: range, value: bytes = b"row") -> list[Write]:
    return [write for number in numbers for write in row(number, value)]


def whole(position: int, writes: list[Write], storage: int = TABLE.storage) -> Event:
    """Return the event of a CREATE TABLE with its rows, as stored in the event log."""
    made = catalog_event(position, table_record(storage=storage))
    made.writes += writes
    return made


def last_part(of: Event, staged: int) -> Event:
    return msgspec.structs.replace(of, writes=of.writes[-1:], part=staged)


def stage(view: StorageView, item: Event, size: int = 3) -> None:
    """Stage all writes of `item` except the last, `size` at a time."""
    for start in range(0, len(item.writes) - 1, size):
        view.stage(item.txid, item.writes[start : min(start + size, len(item.writes) - 1)])


def stage_and_publish(view: StorageView, item: Event, size: int = 3) -> None:
    stage(view, item, size)
    view.publish(last_part(item, len(item.writes) - 1))


def is_empty(view: StorageView) -> bool:
    """Check whether the storage view has neither rows of the table nor a record of its new storage."""
    database = view.written_database()
    return next(database.keys(from_key=ROWS)) >= END and not next(
        database.keys(from_key=DIRECT_LOADS_PREFIX)
    ).startswith(DIRECT_LOADS_PREFIX)


@pytest.mark.parametrize("size", [1, 3, 100])
def test_rows_are_written_in_place_and_equal_the_replay(tmp_path: Path, size: int) -> None:
    view = StorageView(tmp_path / "view")
    changed = row(3, b"", WriteKind.DELETE) + row(4, b"changed", WriteKind.UPDATE)  # as after a rewrite of the table
    events = [
        event(1, [(keys.prefix(2, 0) + b"x", b"1", 0)]),
        whole(2, rows(range(3)) + changed + rows(range(5, 10))),
        event(3, row(5, b"later", WriteKind.UPDATE) + row(6, b"", WriteKind.DELETE)),
    ]
    view.apply(events[:1])
    stage_and_publish(view, msgspec.structs.replace(events[1], writes=[*events[1].writes]), size)
    assert not view.store.layers
    assert view.sizes.row_count(TABLE.storage).rows == 9
    found = dict(scanned(view.store, 20))
    assert len(found) == 9
    assert found[ROWS + b"0004"] == b"changed"
    assert view.store.get(ROWS + b"0003", 20) is None
    assert view.store.get_version(ROWS + b"0001", 20) == (20, b"row")
    assert view.store.get_version(ROWS + b"0001", 19) is None
    view.apply(events[2:])
    replayed = replay(events, tmp_path / "replay")
    assert compare(view, replayed) == []
    assert list(contents(replayed, 10)) == list(contents(view, 10))
    while view.move_to_history(30):
        pass
    assert compare(view, replayed) == []
    assert view.store.get(ROWS + b"0005", 20) == b"row"
    assert view.store.get_version(ROWS + b"0005", 20) == (20, b"row")
    view.close()
    view = StorageView(tmp_path / "view")
    assert compare(view, replayed) == []
    assert view.store.get_version(ROWS + b"0001", 30) == (20, b"row")
    view.apply([catalog_event(4, None)])
    while view.collect(100):
        pass
    assert is_empty(view)
    assert not view.store.direct_loads
    view.close()
    replayed.close()


def test_uncommitted_rows_leave_no_trace(tmp_path: Path) -> None:
    view = StorageView(tmp_path / "view")
    stage(view, whole(1, rows(range(20))))
    assert not is_empty(view)
    assert view.store.get_version(ROWS + b"0001", 10) is None
    view.store.get(keys.prefix(2, 0) + b"x", 0)  # creates an iterator that sees the rows
    view.unstage(1)
    assert is_empty(view)
    view.apply([whole(1, row(99))])
    assert [view.store.get(key, 10) for key, _, _ in rows(range(20))] == [None] * 40
    assert [key for key, _ in scanned(view.store, 10)] == [ROWS + b"0099"]
    view.close()


@pytest.mark.parametrize("way", ["whole", "staged"])
def test_only_the_winner_of_two_transactions_with_the_same_storage_id_is_visible(tmp_path: Path, way: str) -> None:
    """Check two regions that allocated the same storage id. Only one commits; here it is the later one."""
    view = StorageView(tmp_path / "view")
    loser = msgspec.structs.replace(whole(1, rows(range(20), b"lost")), txid=77)
    winner = whole(1, rows(range(10, 30)))
    stage(view, loser)
    if way == "whole":
        view.apply([msgspec.structs.replace(winner, writes=[*winner.writes])])
    else:
        stage_and_publish(view, msgspec.structs.replace(winner, writes=[*winner.writes]))
    view.stage(77, rows(range(40, 50), b"lost"))
    replayed = replay([winner], tmp_path / "replay")
    for _ in range(2):
        assert [value for _, value in scanned(view.store, 10)] == [b"row"] * 20
        view.unstage(77)
    while view.move():
        pass
    assert compare(view, replayed) == []
    view.close()
    replayed.close()


def test_staged_transaction_may_arrive_as_a_complete_event(tmp_path: Path) -> None:
    view = StorageView(tmp_path / "view")
    item = whole(1, rows(range(20)))
    stage(view, item)
    view.apply([msgspec.structs.replace(item, writes=[*item.writes])])
    view.unstage(item.txid)
    assert len(scanned(view.store, 10)) == 20
    view.close()


@pytest.mark.parametrize("is_published", [False, True])
def test_crash_keeps_rows_only_if_published(tmp_path: Path, is_published: bool) -> None:
    view = StorageView(tmp_path / "view")
    item = whole(1, rows(range(20)))
    if is_published:
        stage_and_publish(view, msgspec.structs.replace(item, writes=[*item.writes]))
    else:
        stage(view, item)
    view.flush()
    shutil.copytree(tmp_path / "view", tmp_path / "after", ignore=shutil.ignore_patterns("LOCK"))
    after = StorageView(tmp_path / "after")
    assert after.frontier.position == is_published
    assert is_empty(after) is not is_published
    after.apply([item])
    assert scanned(after.store, 10) == [(ROWS + b"%04d" % number, b"row") for number in range(20)]
    after.close()
    view.close()
    again = StorageView(tmp_path / "view")
    assert is_empty(again) is not is_published
    again.close()


@pytest.mark.parametrize("delivery", ["whole", "in parts", "staged"])
@pytest.mark.parametrize("storage", [TABLE.storage, TABLE.storage + 1])
def test_rows_that_no_record_names_are_collected(tmp_path: Path, delivery: str, storage: int) -> None:
    """The transaction has dropped the table's index, or has truncated the table, after it filled them."""
    made, view = whole(1, rows(range(5)), storage), StorageView(tmp_path)
    if delivery == "staged":
        stage_and_publish(view, made)
    elif delivery == "whole":
        view.apply([made])
    else:
        view.apply([msgspec.structs.replace(made, writes=made.writes[:-1], more=True)])
        view.apply([msgspec.structs.replace(last_part(made, 1), catalog_changes=[])])
    while view.collect(100):
        pass
    left = [stored[: keys.PREFIX_LENGTH] for stored, _ in contents(view) if stored >= ROWS]
    assert left == [ROWS] * 5 * (storage == TABLE.storage)
    view.close()
