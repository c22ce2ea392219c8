"""Tests of journal retention: which events are kept, and that removing the others loses no data.

Method: `choose` is tested against its specification. Then a node with a very short retention runs in this process while
clients write, read history and follow the change stream. The node is killed, its storage view is damaged and deleted,
and its base snapshot is deleted. After each start the tables must hold what the clients wrote, and `boreal data verify`
must pass.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psycopg
import pytest
from hypothesis import given
from hypothesis import strategies as st

from deploy.server.config import Config
from deploy.server.data import retention
from deploy.server.data.retention import Limits, RetentionHold, choose
from deploy.server.data.verify import verify_directory
from deploy.server.data.view_consumer import mark_damaged
from deploy.server.monitoring.status import NodeStatus, fetch_status
from deploy.server.node.server import Node
from frontend.http import webhook_delivery
from journal.log.event_segments import RetentionPoint
from journal.runtime.host import SystemClock
from storage import maintenance

pytestmark = pytest.mark.slow

ROWS = 40


@given(
    st.integers(0, 50),
    st.integers(0, 3000),
    st.lists(st.integers(1, 500), max_size=12),
    st.lists(st.tuples(st.integers(0, 4000), st.integers(0, 150)), max_size=3),
)
def test_choose_matches_its_specification(
    age_us: int, bytes_max: int, sizes: list[int], needed: list[tuple[int, int]]
) -> None:
    """Only a prefix of the log is removed, and every part of it exceeds a limit and is not needed.

    The candidate cut points are 10 µs apart.
    """
    begin, now_us = 100, 10 * len(sizes) + 10
    places, lsn = [], begin
    for number, size in enumerate(sizes, 1):
        lsn += size
        places.append(RetentionPoint(number, 10 * number, lsn))
    end = lsn + 300
    needs = [RetentionHold(f"{lsn} {commit_ts}", lsn, commit_ts) for lsn, commit_ts in needed]
    chosen, held_by = choose(Limits(age_us, bytes_max), now_us, begin, end, places, needs)

    def unwanted(number: int) -> bool:
        before = places[number - 1].lsn if number else begin
        is_old = age_us > 0 and places[number].commit_ts < now_us - age_us
        return is_old or (bytes_max > 0 and end - before > bytes_max)

    def needing(number: int) -> list[str]:
        return [
            need.who for need in needs if need.lsn < places[number].lsn or need.commit_ts < places[number].commit_ts
        ]

    count = 0 if chosen is None else places.index(chosen) + 1
    assert all(unwanted(number) and not needing(number) for number in range(count))
    if count < len(places) and unwanted(count):
        assert held_by in needing(count)
    else:
        assert not held_by


@contextmanager
def running(directory: Path, *, crash: bool = False, **settings: object) -> Iterator[Node]:
    """Run a node with minimal journal retention on its own thread."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    config = Config.of(
        data_directory=str(directory),
        pg_port=0,
        http_port=0,
        journal_segment_bytes=64 << 10,
        **{"conflict_window_seconds": 1, "retention_hours": 1e-4, "journal_retention_hours": 1e-4, **settings},  # type: ignore[arg-type]
    )

    async def make() -> Node:
        node = Node(config)
        await node.start()
        return node

    try:
        node = asyncio.run_coroutine_threadsafe(make(), loop).result()
        try:
            yield node
        finally:
            asyncio.run_coroutine_threadsafe(node.abandon() if crash else node.stop(), loop).result()
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def status(node: Node) -> NodeStatus:
    """Fetch the status over HTTP, because the node's objects belong to its own thread."""
    return fetch_status(f"http://127.0.0.1:{node.http_port}")


def connect(node: Node) -> psycopg.Connection[tuple[object, ...]]:
    return psycopg.connect(f"host=127.0.0.1 port={node.pg_port} user=postgres", autocommit=True)


class Written:
    """The rows that the clients have written."""

    def __init__(self) -> None:
        self.rows: dict[int, str] = {}
        self.count = 0

    def write_until_removed(self, node: Node, times: int = 1) -> None:
        """Keep writing until the start of the journal has advanced `times` times."""
        with connect(node) as client:
            client.execute("create table if not exists t (i int primary key, v text)")
            client.execute("create table gone as select generate_series(1, 50) as i")
            client.execute("drop table gone")
            for _ in range(times):
                begins = status(node).journal_begins
                deadline = time.monotonic() + 180
                while status(node).journal_begins == begins:
                    assert time.monotonic() < deadline, status(node)
                    self.count += 1
                    row, value = self.count % ROWS, f"{self.count} " + "x" * 2000
                    client.execute(
                        "insert into t values (%s, %s) on conflict (i) do update set v = excluded.v", (row, value)
                    )
                    self.rows[row] = value
                    time.sleep(0.002)

    def check(self, node: Node) -> None:
        with connect(node) as client:
            assert dict(client.execute("select i, v from t").fetchall()) == self.rows


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "CHECK_SECONDS", 0.2)


def test_nothing_is_lost_with_old_events(tmp_path: Path) -> None:
    written = Written()
    with running(tmp_path, crash=True) as node:
        written.write_until_removed(node, 3)
        written.check(node)
        first = status(node).journal_begins
        assert status(node).journal_begins_at.endswith(" UTC")
        with pytest.raises(urllib.error.HTTPError) as refused:
            urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/v1/stream?from=1", timeout=30)
        assert refused.value.code == 410
        assert json.load(refused.value)["error"]["oldest_position"] >= first
    report = verify_directory(tmp_path)
    assert report.ok
    assert report.begins == first
    assert f"from position {first} on" in report.to_text()
    with running(tmp_path) as node:
        written.check(node)
    mark_damaged(tmp_path)
    with running(tmp_path, crash=True) as node:
        written.check(node)
        written.write_until_removed(node)
    shutil.rmtree(tmp_path / "view")
    with running(tmp_path) as node:
        written.check(node)
    assert verify_directory(tmp_path).ok


def test_missing_base_snapshot_is_recreated(tmp_path: Path) -> None:
    written = Written()
    with running(tmp_path) as node:
        written.write_until_removed(node)
    shutil.rmtree(tmp_path / "base")
    with running(tmp_path) as node:
        written.write_until_removed(node)
    shutil.rmtree(tmp_path / "view")
    with running(tmp_path) as node:
        written.check(node)
    assert verify_directory(tmp_path).ok


def test_a_slot_holds_events(tmp_path: Path) -> None:
    written = Written()
    with running(tmp_path) as node:
        with psycopg.connect(
            f"host=127.0.0.1 port={node.pg_port} user=postgres replication=database", autocommit=True
        ) as client:
            client.execute("CREATE_REPLICATION_SLOT s LOGICAL pgoutput")
        with connect(node) as client:
            client.execute("create table t (i int primary key, v text)")
            for number in range(400):
                client.execute("insert into t values (%s, %s)", (number, "x" * 2000))
            deadline = time.monotonic() + 180
            while status(node).journal_held_by != "a replication slot":
                assert time.monotonic() < deadline
                client.execute("update t set i = i where i = 1")
                time.sleep(0.05)
            assert status(node).journal_begins == 1
        with psycopg.connect(
            f"host=127.0.0.1 port={node.pg_port} user=postgres replication=database", autocommit=True
        ) as client:
            client.execute("DROP_REPLICATION_SLOT s")
        with connect(node) as client:
            client.execute("drop table t")
        written.write_until_removed(node)
        written.check(node)


def test_by_size(tmp_path: Path) -> None:
    written = Written()
    with running(tmp_path, retention_hours=1, journal_retention_hours=0, journal_bytes_max=300_000) as node:
        written.write_until_removed(node, 2)
        assert status(node).journal_bytes > 150_000
        assert status(node).journal_bytes < 2_000_000
        written.check(node)


def test_age_goes_by_the_clock_on_a_quiet_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "OVERDUE_US_MIN", 0)
    monkeypatch.setattr(maintenance, "COLLECT_SECONDS", 0.2)

    def is_in_journal() -> bool:
        with suppress(FileNotFoundError):
            return any(b"a deleted secret" in path.read_bytes() for path in tmp_path.glob("journal/*/*"))
        return True

    with running(tmp_path) as node, connect(node) as client:
        client.execute("create table t (v text primary key); insert into t values ('a deleted secret'), ('kept')")
        inserted_at = client.execute("select clock_timestamp()::text").fetchall()[0][0]
        assert is_in_journal()
        client.execute("delete from t where v <> 'kept'")
        deadline = time.monotonic() + 180
        while is_in_journal():
            assert time.monotonic() < deadline, status(node)
            time.sleep(0.1)
        with pytest.raises(psycopg.errors.SnapshotTooOld):
            client.execute(f"select * from t as of system time '{inserted_at}'".encode())
        assert client.execute("table t").fetchall() == [("kept",)]
    assert verify_directory(tmp_path).ok


def test_a_clock_that_jumps_ahead_removes_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "CHECK_SECONDS", 0.05)
    monkeypatch.setattr(maintenance, "COLLECT_SECONDS", 0.05)
    with running(tmp_path, retention_hours=24, journal_retention_hours=24) as node, connect(node) as client:
        client.execute("create table t as select 'old' as v")
        inserted_at = client.execute("select clock_timestamp()::text").fetchall()[0][0]
        client.execute("update t set v = 'new'")
        before = status(node)
        with monkeypatch.context() as jump:
            jump.setattr(SystemClock, "wall_us", lambda _: time.time_ns() // 1000 + 365 * 86_400_000_000)
            time.sleep(1)
        after = status(node)
        assert (after.journal_begins, after.journal_position) == (before.journal_begins, before.journal_position)
        assert client.execute(f"select * from t as of system time '{inserted_at}'".encode()).fetchall() == [("old",)]


def test_a_webhook_with_nothing_to_deliver_does_not_hold_events(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "OVERDUE_US_MIN", 0)
    monkeypatch.setattr(retention, "CHECK_SECONDS", 0.2)
    monkeypatch.setattr(webhook_delivery, "SILENT_SECONDS_MAX", 1.0)
    with running(tmp_path) as node, connect(node) as client:
        client.execute("create table quiet (i int primary key)")
        client.execute("select sys.create_webhook('w', 'http://127.0.0.1:9/', 'quiet')")
        client.execute("create table other as select 1")
        position, deadline = status(node).journal_position, time.monotonic() + 120
        while 0 < status(node).journal_begins <= position:
            assert time.monotonic() < deadline, status(node)
            time.sleep(0.1)
