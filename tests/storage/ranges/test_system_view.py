"""Tests of fetching a member's system keys into a temporary system view, while the member goes on applying events."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

import pytest

from journal.channel import Endpoint
from journal.errors import CorruptData
from journal.event import Write, WriteKind
from storage.encoding import keys
from storage.encoding.bounds import NO_KEYS
from storage.encoding.messages import notification_key
from storage.ranges import system_view
from storage.ranges.system_view import SystemHistoryMissing, fetch_system_keys, open_system_view, serve_system_keys
from storage.view import Seed, StorageView
from storage.waiting import ReadFailed
from tests.storage.ranges.test_partial_views import ddl
from tests.storage.ranges.workload import SEQUENCE, crash_image, fetch_all, row_key, table_write
from tests.storage.test_view import event

UPDATE = int(WriteKind.UPDATE)
STATISTICS = keys.prefix(3, 0) + b"table"
SLOTS = keys.prefix(5, 0)


class Member:
    """A whole storage view whose handler is called directly."""

    def __init__(self, path: Path) -> None:
        self.view = StorageView(path)
        serve_system_keys(cast(Endpoint, self), self.view)

    def serve(self, kind: object, handler: Callable[..., None]) -> None:
        self._handler = handler

    def commit(self, *writes: Write) -> None:
        self.view.apply([ddl(self.view.frontier.position + 1, [*writes])])

    def fetch(self, between: Callable[[], object] = lambda: None) -> Seed:
        async def call(kind: object, body: object) -> Any:
            replies: list[Any] = []
            self._handler(None, body, replies.append)
            between()
            return replies[0]

        return asyncio.run(fetch_system_keys(call))


@pytest.fixture
def member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(system_view, "PIECE_VERSIONS", 2)
    member = Member(tmp_path / "member")
    member.commit(table_write(20000, 1000), (SLOTS + b"a", b"1", UPDATE), (SLOTS + b"ab", b"2", UPDATE))
    member.commit((STATISTICS, b"old", UPDATE), (SLOTS + b"gone", b"3", UPDATE), (row_key(1000, 1), b"row", 0))
    member.commit(table_write(20000, 1001), (STATISTICS, b"new", UPDATE), (notification_key(0), b"hello", UPDATE))
    member.commit((SLOTS + b"gone", b"", int(WriteKind.DELETE)))
    for number in range(5, 21):
        member.commit((SEQUENCE, b"%d" % number, UPDATE))
    yield member
    member.view.close()


def test_the_view_has_the_catalogs_history_and_refuses_what_it_cannot_know(member: Member, tmp_path: Path) -> None:
    seed = member.fetch(lambda: member.commit((SEQUENCE, b"later", UPDATE), table_write(20001, 1002)))
    assert len(seed.versions) == 7  # two each of the table and its statistics, two slots and the sequence
    view = open_system_view(tmp_path / "system", seed)
    store = view.store
    assert (view.frontier[:2], view.horizon) == ((20, 200), 0)
    assert [[table.storage for table in view.history.catalogs_at(at).tables()] for at in (0, 20, 200)] == [
        [],
        [1000],
        [1001],
    ]
    assert [store.get(STATISTICS, snapshot) for snapshot in (10, 20, 200)] == [None, b"old", b"new"]
    assert store.get_version(SEQUENCE, 200) == (200, b"20")
    assert store.get_version(SLOTS + b"a", 15) == (10, b"1")
    assert dict(fetch_all(store.scan(SLOTS, keys.successor(SLOTS), 200))) == {SLOTS + b"a": b"1", SLOTS + b"ab": b"2"}
    reads: list[Callable[[], object]] = [
        lambda: store.get(SEQUENCE, 190),
        lambda: store.get_version(SLOTS + b"gone", 20),
        lambda: store.get_each([SLOTS + b"a", SLOTS + b"gone"], 20),
        lambda: store.changed([SLOTS + b"gone"], 20, 200),
        lambda: store.scan(SLOTS, keys.successor(SLOTS), 20),
    ]
    for read in reads:
        with pytest.raises(SystemHistoryMissing) as raised:
            read()
        assert isinstance(raised.value, ReadFailed)  # which a statement reports with its SQLSTATE
        assert raised.value.sqlstate == "72000"

    view.apply([event(21, [(SEQUENCE, b"21", UPDATE), (row_key(1001, 1), b"row", 0)])])
    assert [store.get(SEQUENCE, 200), store.get(SEQUENCE, 210), view.sizes.row_count(1001).rows] == [b"20", b"21", 0]
    view.flush()
    crash_image(view.path, tmp_path / "image")
    with pytest.raises(CorruptData, match="format"):
        StorageView(tmp_path / "image", bounds=NO_KEYS)
    view.close()
    assert not view.path.exists()


def test_the_history_that_was_fetched_is_collected(member: Member, tmp_path: Path) -> None:
    view = open_system_view(tmp_path / "system", member.fetch())
    while view.collect(30):
        pass
    assert view.store.get(STATISTICS, 20) == b"old"
    while view.collect(31):
        pass
    assert (view.horizon, view.store.get(STATISTICS, 30)) == (30, b"new")
    assert b"old" not in list(view.written_database().values())
    view.close()


def test_the_fetch_waits_for_staged_system_keys(member: Member, tmp_path: Path) -> None:
    member.view.stage(21, [(SLOTS + b"staged", b"4", UPDATE), (row_key(1001, 1), b"row", 0)])
    member.view.publish(event(21, [], part=1))
    view = open_system_view(tmp_path / "system", member.fetch(member.view.move))
    assert view.store.get_version(SLOTS + b"staged", 210) == (210, b"4")
    view.close()


def test_the_fetch_starts_again_if_its_snapshot_is_collected(member: Member, tmp_path: Path) -> None:
    def overtake() -> None:
        if member.view.frontier.position == 20:
            member.commit((SEQUENCE, b"21", UPDATE))
            assert member.view.collect(1000)

    view = open_system_view(tmp_path / "system", member.fetch(overtake))
    assert (view.snapshot, view.horizon, view.store.get(SEQUENCE, 210)) == (210, 210, b"21")
    view.close()
