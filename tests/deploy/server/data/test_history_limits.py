"""History is given up when the disk is short, and each of its readers then gets all events or an error.

Method: a node with the default retention and conflict window runs in this process. Its disk is made short as an
account's share does it. Rows are random, so that nothing compresses them.
"""

from __future__ import annotations

import json
import os
import shutil
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import psycopg
import pytest

from deploy.control.service.clone_process import create_clone
from deploy.control.service.clusters import CloneOrder
from deploy.server.admin.api import ErasureOrder, send_erasure_request
from deploy.server.backup import archiver
from deploy.server.backup.create import BackupWriter
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.rebuild import fetch_base
from deploy.server.backup.target import BackupError, DirectoryTarget
from deploy.server.data import disk_space, retention, version_limit
from deploy.server.data.verify import verify_directory
from deploy.server.data.view_consumer import archive_of, mark_damaged
from deploy.server.node.erasure import Eraser
from deploy.server.node.server import Node
from journal.raft.free_space import UNLIMITED, FreeSpace
from journal.runtime.replica import Replica
from storage import maintenance
from storage.disk_room import DiskRoom
from tests.deploy.server.data.test_retention import connect, running, status

ROW_COUNT = 40
PEEK = (
    "SELECT count(*) FROM pg_logical_slot_peek_binary_changes('s', NULL, NULL, 'proto_version', '1', "
    "'publication_names', 'p') WHERE get_byte(data, 0) = ascii('I')"
)


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "CHECK_SECONDS", 0.1)
    monkeypatch.setattr(retention, "WINDOW_US_MIN", 0)
    monkeypatch.setattr(version_limit, "KEPT_US_MIN", 0)
    monkeypatch.setattr(maintenance, "COLLECT_SECONDS", 0.1)
    monkeypatch.setattr(archiver, "UPLOAD_SECONDS", 0.1)


@pytest.fixture
def only_the_journal_is_limited(quick: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep row versions. Their limit gives up slots too, if a flush has caught a large transaction's rows twice."""
    monkeypatch.setattr(version_limit, "KEPT_US_MIN", 3_600_000_000)


@contextmanager
def default_node(directory: Path, **settings: str) -> Iterator[Node]:
    with running(
        directory, conflict_window_seconds=300, retention_hours=24, journal_retention_hours=0, **settings
    ) as node:
        node.disk.history_bytes_min = 300_000
        yield node


def until(node: Node, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, status(node)
        time.sleep(0.1)


def value(node: Node, query: str) -> object:
    with connect(node) as client:
        cursor = client.execute(query.encode())
        return cursor.fetchall()[0][0] if cursor.description else None


def prepare(node: Node) -> int:
    value(node, "CREATE TABLE t (i serial PRIMARY KEY, v bytea); CREATE PUBLICATION p FOR TABLE t")
    value(node, "SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
    return status(node).journal_position


def load(node: Node) -> None:
    """Insert small rows, and two whose events span several segments."""
    with connect(node) as client:
        for number in range(ROW_COUNT):
            client.execute("INSERT INTO t (v) VALUES (%b)", [os.urandom(1_200_000 if number % 20 == 19 else 9000)])


def shorten(node: Node) -> None:
    node.disk.share_room_bytes = 0
    until(node, lambda: status(node).journal_bytes < 500_000)
    node.disk.share_room_bytes = UNLIMITED


def test_the_readers_of_the_journal_are_enumerated() -> None:
    """A new reader belongs in the next test. A Kinesis stream is a webhook with another encoding."""
    root = Path(__file__).parents[4]
    sources = [path for package in ("frontend", "deploy") for path in (root / package).rglob("*.py")]
    found = {path.stem for path in sources if "tail.follow(" in path.read_text()}
    assert found == {"slot_functions", "walsender", "streams", "webhook_delivery", "kinesis_sender"}


@pytest.mark.long
def test_no_reader_skips_events_silently(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with default_node(data := tmp_path / "data") as node, connect(node) as older:
        position = prepare(node)
        value(node, "SELECT sys.create_webhook('w', 'http://127.0.0.1:9/', 't')")
        backup = BackupWriter(EncryptingTarget(DirectoryTarget(tmp_path / "backup")), data)
        backup.advance_to_now()
        older.execute("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT FROM t WHERE i = 0; INSERT INTO t VALUES (0)")
        load(node)
        node.disk.share_room_bytes = node.replica.events.file_bytes * 3 // 2
        assert any(each.startswith("The journal has") for each in status(node).problems)
        assert status(node).journal_begins == 1
        shorten(node)

        with pytest.raises(psycopg.errors.SerializationFailure, match="window was shortened"):
            older.execute("COMMIT")
        with pytest.raises(psycopg.Error, match="to free disk space"):
            value(node, PEEK)
        sender = psycopg.connect(f"host=127.0.0.1 port={node.pg_port} user=postgres replication=database")
        with sender:
            result = sender.pgconn.exec_(
                b"START_REPLICATION SLOT s LOGICAL 0/0 (proto_version '1', publication_names 'p')"
            )
            assert b"to free disk space" in result.error_message
        with pytest.raises(urllib.error.HTTPError, match="410"):
            urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/v1/stream?from={position}", timeout=60)
        assert "to free disk space" in str(value(node, "SELECT error FROM sys.webhooks"))
        backup.advance_to_now()
        assert "before they were backed up" in caplog.text
        assert backup.base_is_due
    assert verify_directory(data).ok


@pytest.mark.release
def test_drop_frees_a_full_share(tmp_path: Path) -> None:
    def table_bytes() -> int:
        assert node.view is not None
        return node.view.files.rocksdb_property("rocksdb.live-sst-files-size")

    with default_node(tmp_path) as node:
        prepare(node)
        load(node)
        shorten(node)
        old = f"SELECT count(*) FROM t AS OF SYSTEM TIME '{value(node, 'SELECT clock_timestamp()::text')}'"
        value(node, "DROP TABLE t")
        node.disk.share_room_bytes, node.disk.share_reserve_bytes = table_bytes() // 2, 1 << 20
        until(node, lambda: any(each.startswith("Old row versions") for each in status(node).problems))
        assert value(node, old) == ROW_COUNT
        node.disk.share_room_bytes = 0
        until(node, lambda: table_bytes() < 300_000)
        with pytest.raises(psycopg.errors.SnapshotTooOld):
            value(node, old)
        assert status(node).versions_begin_at


@pytest.mark.long
@pytest.mark.usefixtures("only_the_journal_is_limited")
def test_a_shortage_that_ends_during_a_step_costs_no_slot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with default_node(tmp_path / "data") as node:
        prepare(node)
        load(node)
        commit_floor, steps = Replica.commit_floor, []

        async def free_space_meanwhile(replica: Replica, commit_ts: int) -> None:
            await commit_floor(replica, commit_ts)
            node.disk.share_room_bytes = UNLIMITED
            steps.append(commit_ts)

        monkeypatch.setattr(Replica, "commit_floor", free_space_meanwhile)
        node.disk.share_room_bytes = 0
        until(node, lambda: steps)
        time.sleep(0.5)
        assert value(node, PEEK) == ROW_COUNT


@pytest.mark.long
@pytest.mark.usefixtures("only_the_journal_is_limited")
def test_the_archive_stands_in_for_what_it_has(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise BackupError("no space left")

    data, archive = tmp_path / "data", str(tmp_path / "archive")
    with default_node(data, archive=archive) as node:
        position = prepare(node)
        with monkeypatch.context() as full:
            full.setattr(DirectoryTarget, "put", refuse)
            load(node)
            node.disk.share_room_bytes = 0
            until(node, lambda: status(node).journal_held_by == retention.ARCHIVE and status(node).archive_error)
            assert any("no space left" in each for each in status(node).problems)
            with urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/metrics") as metrics:
                assert b"\nboreal_archive_failing 1" in metrics.read()
            assert status(node).journal_begins == 1
        shorten(node)
        assert archive_of(data) == archive
        assert value(node, PEEK) == ROW_COUNT
        with urllib.request.urlopen(
            f"http://127.0.0.1:{node.http_port}/v1/stream?from={position}", timeout=120
        ) as lines:
            rows = (each["after"]["i"] for line in lines for each in json.loads(line).get("changes", ()))
            assert [next(rows) for _ in range(ROW_COUNT)] == [*range(1, ROW_COUNT + 1)]
        at_us = time.time_ns() // 1000
        value(node, "INSERT INTO t DEFAULT VALUES")
        create_clone(CloneOrder(str(data), at_us, str(tmp_path), str(tmp_path / "copy"), 1 << 20, archive=archive))
        assert verify_directory(tmp_path / "copy").integrity.row_count == ROW_COUNT
        assert node.archiver is not None
        node.archiver.request_base()
        until(node, lambda: node.archiver and node.archiver.state.bases)
    assert verify_directory(data, fetch_base).ok

    mark_damaged(data)
    tables = {each.name for each in data.glob("view/*.sst")}
    shutil.move(archive, tmp_path / "away")
    with pytest.raises(BackupError), default_node(data, archive=archive):
        pass
    assert tables == {each.name for each in data.glob("view/*.sst")} != set()
    shutil.move(tmp_path / "away", archive)
    with default_node(data) as node:  # without the setting, the base snapshot comes back
        assert value(node, "SELECT count(*) FROM t") == ROW_COUNT + 1
        until(node, lambda: not archive_of(data))
    assert verify_directory(data).ok
    assert not any(data.glob("view.*"))


@pytest.mark.release
def test_erased_rows_stay_hidden_and_a_lost_archive_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data, archive = tmp_path / "data", tmp_path / "archive"
    start = partial(running, data, archive=str(archive), retention_hours=24, journal_retention_hours=0)
    with start() as node:
        value(node, "CREATE TABLE t AS SELECT 'private' AS v")
        old = f"SELECT v FROM t AS OF SYSTEM TIME '{value(node, 'SELECT clock_timestamp()::text')}'"
        value(node, "DELETE FROM t")
        assert value(node, old) == "private"
        send_erasure_request(data, ErasureOrder(before_us="now"))
        until(node, lambda: node.archiver and node.archiver.state.bases)
    shutil.rmtree(archive / "bases")  # as if the node had stopped before that base snapshot
    mark_damaged(data)
    monkeypatch.setattr(Eraser, "_refresh", lambda _: 0)  # a client may be faster
    with start() as node:
        with pytest.raises(psycopg.errors.SnapshotTooOld):
            value(node, old)
        assert archive_of(data)
    shutil.rmtree(archive)
    archive.touch()
    monkeypatch.setattr(retention, "ARCHIVE_LOST_SECONDS", 0)
    with start() as node:
        until(node, lambda: not archive_of(data))
    assert verify_directory(data).ok


@pytest.mark.parametrize(
    ("age_hours", "full_seconds", "is_restarted", "is_shared", "is_given_up"),
    [
        (1000, 60, False, False, False),
        (1000, 60, True, False, False),
        (1000, 60, False, True, False),
        (1000, 60, True, True, True),
        (1000, 700, False, False, True),
        (1000, 700, True, False, True),
        (1, 60, False, False, True),
    ],
)
def test_a_brief_shortage_costs_no_old_history(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    age_hours: int,
    full_seconds: int,
    is_restarted: bool,
    is_shared: bool,
    is_given_up: bool,
) -> None:
    monkeypatch.setattr(disk_space, "time", clock := Mock())
    disk, size_bytes = disk_space.DiskSpace(tmp_path, 0, is_shared=is_shared), 10 << 30
    disk.total_bytes = 10 * size_bytes
    for now in range(0 if is_restarted else -1000, full_seconds, 5):
        clock.monotonic.return_value, disk.room_bytes = now, 2 * size_bytes * (now < 0)
        disk.record_trend()
    assert disk.history_bytes_max(size_bytes, 0.5) < size_bytes  # the status warns
    assert (disk.history_bytes_max(size_bytes, 0.5, age_hours * 3600 * 10**6) < size_bytes) == is_given_up


def test_writers_are_paced_by_the_fullest_member_that_has_room() -> None:
    space, room = FreeSpace("a", float), DiskRoom(float)
    room.pacing_bytes = lambda: space.pacing_bytes
    space.record("b", 60 << 20)
    space.record("c", 0)
    space.pace(1 << 30, 10 << 20)
    assert room.delay_seconds(1 << 20) == 0
    space.pace(1 << 30, 40 << 20)
    assert room.delay_seconds(1 << 20) == 1
    assert room.delay_seconds(100) < 0.1, "a small commit does not wait for the large one"
    space.pace(1 << 30, 0, is_seeding=True)
    assert room.delay_seconds(1 << 20) == pytest.approx(1 + 4, abs=0.01), "the lowest rate is 256 kB/s"
