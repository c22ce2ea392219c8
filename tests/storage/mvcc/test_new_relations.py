"""Rows that a large transaction writes into what it has made itself: a new table, a rewritten one, an index.

Goal: they are where they belong before the transaction commits, nobody sees them until then, and nothing is left of them if it does not. What the view
says of them afterwards is what the replay of the events says.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import msgspec
import pytest

from journal.event import Event, Write, WriteKind
from storage.encoding import keys
from storage.mvcc.staged_writes import FOUNDED_PREFIX
from storage.view import View, compare, replay
from tests.storage.test_view import catalog_event, event, scanned, table_record

TABLE = table_record()
ROWS = keys.prefix(TABLE.storage, 0)
INDEX = keys.prefix(TABLE.storage, 1)
END = keys.successor(INDEX)


def row(number: int, value: bytes = b"row", kind: int = WriteKind.INSERT) -> list[Write]:
    """A row and its index entry."""
    entry = WriteKind.ENTRY_PUT if value else WriteKind.ENTRY_DELETE
    return [(ROWS + b"%04d" % number, value, int(kind)), (INDEX + b"%04d" % number, value and b"entry", int(entry))]


def rows(numbers: range, value: bytes = b"row") -> list[Write]:
    return [write for number in numbers for write in row(number, value)]


def whole(position: int, writes: list[Write], storage: int = TABLE.storage) -> Event:
    """CREATE TABLE and its rows, as the event log has it."""
    made = catalog_event(position, table_record(storage=storage))
    made.writes += writes
    return made


def last_part(of: Event, staged: int) -> Event:
    return msgspec.structs.replace(of, writes=of.writes[-1:], part=staged)


def stage(view: View, item: Event, size: int = 3) -> None:
    """All but its last write, in pieces."""
    for start in range(0, len(item.writes) - 1, size):
        view.stage(item.txid, item.writes[start : min(start + size, len(item.writes) - 1)])


def stage_and_publish(view: View, item: Event, size: int = 3) -> None:
    stage(view, item, size)
    view.publish(last_part(item, len(item.writes) - 1))


def is_empty(view: View) -> bool:
    """Whether nothing is stored of the table, and no record of it."""
    database = view.written_database()
    return next(database.keys(from_key=ROWS)) >= END and not next(database.keys(from_key=FOUNDED_PREFIX)).startswith(
        FOUNDED_PREFIX
    )


@pytest.mark.parametrize("size", [1, 3, 100])
def test_rows_are_in_their_place_at_once_and_equal_the_replay(tmp_path: Path, size: int) -> None:
    view = View(tmp_path / "view")
    changed = row(3, b"", WriteKind.DELETE) + row(4, b"changed", WriteKind.UPDATE)  # as after a rewrite of the table
    events = [
        event(1, [(keys.prefix(2, 0) + b"x", b"1", 0)]),
        whole(2, rows(range(3)) + changed + rows(range(5, 10))),
        event(3, row(5, b"later", WriteKind.UPDATE) + row(6, b"", WriteKind.DELETE)),
    ]
    view.apply(events[:1])
    stage_and_publish(view, msgspec.structs.replace(events[1], writes=[*events[1].writes]), size)
    assert not view.store.layers
    assert view.row_count(TABLE.storage).rows == 9
    found = dict(scanned(view.store, 20))
    assert len(found) == 9
    assert found[ROWS + b"0004"] == b"changed"
    assert view.store.get(ROWS + b"0003", 20) is None
    assert view.store.get_version(ROWS + b"0001", 20) == (20, b"row")
    assert view.store.get_version(ROWS + b"0001", 19) is None
    view.apply(events[2:])
    replayed = replay(events, tmp_path / "replay")
    assert compare(view, replayed) == []
    assert list(replayed.contents(10)) == list(view.contents(10))
    while view.settle(30):
        pass
    assert compare(view, replayed) == []
    assert view.store.get(ROWS + b"0005", 20) == b"row"
    assert view.store.get_version(ROWS + b"0005", 20) == (20, b"row")
    view.close()
    view = View(tmp_path / "view")
    assert compare(view, replayed) == []
    assert view.store.get_version(ROWS + b"0001", 30) == (20, b"row")
    view.apply([catalog_event(4, None)])
    while view.collect(100):
        pass
    assert is_empty(view)
    assert not view.store.founded
    view.close()
    replayed.close()


def test_nothing_is_left_of_what_does_not_commit(tmp_path: Path) -> None:
    view = View(tmp_path / "view")
    stage(view, whole(1, rows(range(20))))
    assert not is_empty(view)
    assert view.store.get_version(ROWS + b"0001", 10) is None
    view.store.get(keys.prefix(2, 0) + b"x", 0)  # its iterator sees the rows
    view.unstage(1)
    assert is_empty(view)
    view.apply([whole(1, row(99))])
    assert [view.store.get(key, 10) for key, _, _ in rows(range(20))] == [None] * 40
    assert [key for key, _ in scanned(view.store, 10)] == [ROWS + b"0099"]
    view.close()


@pytest.mark.parametrize("way", ["whole", "staged"])
def test_of_two_that_make_the_same_table_one_wins(tmp_path: Path, way: str) -> None:
    """Two regions have given out the same storage id. The adjudicator lets one of them commit, here the one that came later."""
    view = View(tmp_path / "view")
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


def test_its_own_event_comes_with_all_its_writes(tmp_path: Path) -> None:
    view = View(tmp_path / "view")
    item = whole(1, rows(range(20)))
    stage(view, item)
    view.apply([msgspec.structs.replace(item, writes=[*item.writes])])
    view.unstage(item.txid)
    assert len(scanned(view.store, 10)) == 20
    view.close()


@pytest.mark.parametrize("is_published", [False, True])
def test_a_crash(tmp_path: Path, is_published: bool) -> None:
    view = View(tmp_path / "view")
    item = whole(1, rows(range(20)))
    if is_published:
        stage_and_publish(view, msgspec.structs.replace(item, writes=[*item.writes]))
    else:
        stage(view, item)
    view.flush()
    shutil.copytree(tmp_path / "view", tmp_path / "after", ignore=shutil.ignore_patterns("LOCK"))
    after = View(tmp_path / "after")
    assert after.frontier.position == is_published
    assert is_empty(after) is not is_published
    after.apply([item])
    assert scanned(after.store, 10) == [(ROWS + b"%04d" % number, b"row") for number in range(20)]
    after.close()
    view.close()
    again = View(tmp_path / "view")
    assert is_empty(again) is not is_published
    again.close()
