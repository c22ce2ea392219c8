"""A restore starts a new timeline: no consumer continues across discarded transactions, and no webhook sends.

Method: one node writes rows 1 to 3, the branch point, and rows 4 to 6, while the cursor after each row is noted. Its
backup is restored to the branch point: twice, once more from a restored copy's backup, and as a cluster that a further
member joins. The restored databases then write more than was discarded.
"""

from __future__ import annotations

import json
import shutil
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import psycopg
import pytest
from psycopg import pq

from deploy.server import config
from deploy.server.backup.create import BackupWriter
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.planning import RestorePoint
from deploy.server.backup.prune import read_backup, spans
from deploy.server.backup.restore import restore
from deploy.server.backup.target import DirectoryTarget, OtherHistory
from journal.log.timelines import Timelines, TooManyTimelines
from tests.frontend.http.webhook_receiver import Receiver
from tests.member import load_member
from tests.server import Server
from tests.wan import make_regions

pytestmark = pytest.mark.xdist_group("timelines")
Connection = psycopg.Connection[Any]


class Original(NamedTuple):
    """The backup, the position of the branch point, the cursor after each row, and the webhook's receiver."""

    target: EncryptingTarget
    position: int
    cursors: dict[int, str]
    receiver: Receiver


def lines(http_port: int, begin: str) -> Iterator[dict[str, Any]]:
    with urllib.request.urlopen(f"http://127.0.0.1:{http_port}/v1/stream?from={begin}", timeout=60) as response:
        yield from map(json.loads, response)


def cursors_through(http_port: int, begin: str, last: int) -> dict[int, str]:
    """Follow the stream up to the row `last`, and return the cursor after each row by row id."""
    found = {}
    for line in lines(http_port, begin):
        found |= {change["after"]["id"]: line["cursor"] for change in line.get("changes", ())}
        if last in found:
            break
    return found


def assert_refused(http_port: int, cursor: str) -> None:
    with pytest.raises(urllib.error.HTTPError) as raised:
        next(lines(http_port, cursor))
    with raised.value as response:
        assert response.status == 400


def value(connection: Connection, query: str) -> Any:
    return connection.execute(query).fetchall()[0][0]


def insert(connection: Connection, numbers: range) -> None:
    for number in numbers:
        connection.execute("INSERT INTO t VALUES (%s)", [number])


def restored(target: EncryptingTarget, directory: Path, position: int) -> Server:
    server = Server(directory)
    settings = config.Config.of(data_directory=str(server.data))
    restore(target, settings, RestorePoint(position=position), is_recent=False, progress=lambda *_: None)
    return server


def back_up(server: Server, path: Path) -> EncryptingTarget:
    target = EncryptingTarget(DirectoryTarget(path))
    BackupWriter(target, server.data).advance_to_now()
    return target


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original]:
    receiver = Receiver()
    with Server() as server, server.connect() as connection:
        connection.execute("CREATE TABLE t (id int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t")
        connection.execute("SELECT pg_create_logical_replication_slot('old', 'pgoutput')")
        connection.execute("SELECT sys.create_webhook('billing', %s, 't')", [receiver.url])
        insert(connection, range(1, 2))
        path = tmp_path_factory.mktemp("original") / "backup"
        BackupWriter(back_up(server, path), server.data).take_base()
        back_up(server, path)
        insert(connection, range(2, 4))
        position = value(connection, "SELECT max(position) FROM sys.journal")
        insert(connection, range(4, 7))
        cursors = cursors_through(server.http_port, "beginning", 6)
        target = back_up(server, path)
    yield Original(target, position, cursors, receiver)
    receiver.close()


@pytest.fixture(scope="module")
def copy(original: Original, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with restored(original.target, tmp_path_factory.mktemp("copy"), original.position) as server:
        with server.connect() as connection:
            insert(connection, range(101, 121))
        yield server


def test_http_cursors(original: Original, copy: Server) -> None:
    for number in (4, 6):
        assert_refused(copy.http_port, original.cursors[number])
    assert list(cursors_through(copy.http_port, original.cursors[2], 102)) == [3, 101, 102]
    own = cursors_through(copy.http_port, original.cursors[3], 102)
    assert list(own) == [101, 102]
    assert list(cursors_through(copy.http_port, own[101], 103)) == [102, 103]
    assert list(cursors_through(copy.http_port, "0/0", 2)) == [1, 2]


def test_http_positions(original: Original, copy: Server) -> None:
    branch = original.position
    assert list(cursors_through(copy.http_port, str(branch), 102)) == [101, 102]
    for begin in (f"{branch + 1}", f"{branch + 1}&timeline=1", f"{branch}&timeline=3", "now&timeline=2"):
        assert_refused(copy.http_port, begin)
    assert list(cursors_through(copy.http_port, f"{branch + 1}&timeline=2", 103)) == [102, 103]


def test_a_stopped_copy_does_not_continue_the_backup_of_its_original(original: Original, tmp_path: Path) -> None:
    """The copy is restored to the backup's end, so its events follow those of the target without a gap."""
    target = EncryptingTarget(DirectoryTarget(shutil.copytree(str(original.target), tmp_path / "backup")))
    last = spans(read_backup(target))[-1].last
    with restored(target, tmp_path / "copy", last) as server, server.connect() as connection:
        insert(connection, range(101, 102))
    with pytest.raises(OtherHistory, match="timeline"):
        BackupWriter(target, server.data).advance_to_now()
    assert spans(read_backup(target))[-1].last == last


def test_slots_and_the_replication_protocol(original: Original, copy: Server) -> None:
    discarded, options = original.cursors[6], "(proto_version '1', publication_names 'p')"
    changes = "pg_logical_slot_peek_binary_changes('{}', {}, NULL, 'proto_version', '1', 'publication_names', 'p')"
    with copy.connect() as connection, copy.connect(replication="database") as walsender:
        assert value(connection, "SELECT wal_status FROM pg_replication_slots WHERE slot_name = 'old'") == "lost"
        assert value(connection, "SELECT timeline_id FROM pg_control_checkpoint()") == 2
        assert walsender.execute("IDENTIFY_SYSTEM").fetchall()[0][1] == 2
        connection.execute("SELECT pg_create_logical_replication_slot('new', 'pgoutput')")
        for session, statement, message in (
            (walsender, f"START_REPLICATION SLOT old LOGICAL 0/0 {options}", "restored from a backup"),
            (walsender, f"START_REPLICATION SLOT new LOGICAL {discarded} {options}", "not in this server's history"),
            (walsender, f"START_REPLICATION SLOT new LOGICAL 7FFFFFFF/0 {options}", "not in this server's history"),
            (connection, f"SELECT {changes.format('old', 'NULL')}", "restored from a backup"),
            (connection, f"SELECT {changes.format('new', repr(discarded))}", "not in this server's history"),
            (connection, f"SELECT pg_replication_slot_advance('new', '{discarded}')", "not in this server's history"),
        ):
            with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match=message):
                session.execute(statement)
        insert(connection, range(121, 122))
        # Begin, Relation, Insert, Commit
        assert value(connection, f"SELECT count(*) FROM {changes.format('new', 'NULL')}") == 4
        connection.execute("SELECT pg_drop_replication_slot('old')")
        started = walsender.pgconn.exec_(f"START_REPLICATION SLOT new LOGICAL {original.cursors[3]} {options}".encode())
        assert started.status == pq.ExecStatus.COPY_BOTH
        walsender.close()


def test_webhooks_wait_for_the_operator(original: Original, tmp_path: Path) -> None:
    def received(receiver: Receiver) -> list[int]:
        return [number for _, number in receiver.rows() if number > 200]

    def wait_for(receiver: Receiver, numbers: list[int]) -> None:
        deadline = time.monotonic() + 60
        while received(receiver) != numbers:
            assert time.monotonic() < deadline
            time.sleep(0.02)

    control = Receiver()
    with restored(original.target, tmp_path, original.position) as server:
        with server.connect() as connection:
            connection.execute("SELECT sys.create_webhook('control', %s, 't')", [control.url])
            for number in (201, 202):
                insert(connection, range(number, number + 1))
                wait_for(control, list(range(201, number + 1)))
            assert received(original.receiver) == []
            assert "paused" in value(connection, "SELECT error FROM sys.webhooks WHERE name = 'billing'")
            connection.execute("SELECT sys.resume_webhook('billing')")
            wait_for(original.receiver, [201, 202])
            position = value(connection, "SELECT max(position) FROM sys.journal")
            insert(connection, range(203, 204))
        target = back_up(server, tmp_path / "backup")
    control.close()
    with restored(target, tmp_path / "again", position) as server, server.connect() as connection:
        assert value(connection, "SELECT count(*) FROM sys.webhooks WHERE error LIKE 'paused%'") == 2


def test_repeated_restores(original: Original, copy: Server, tmp_path: Path) -> None:
    own = cursors_through(copy.http_port, "beginning", 120)
    with restored(original.target, tmp_path / "sibling", original.position) as sibling:
        with sibling.connect() as connection:
            insert(connection, range(301, 331))
        assert_refused(sibling.http_port, own[102])
        assert_refused(copy.http_port, cursors_through(sibling.http_port, "beginning", 302)[302])
    with restored(back_up(copy, tmp_path / "backup"), tmp_path / "child", original.position + 2) as child:
        with child.connect() as connection:
            insert(connection, range(301, 331))
            assert value(connection, "SELECT timeline_id FROM pg_control_checkpoint()") == 3
        assert_refused(child.http_port, own[103])
        assert_refused(child.http_port, original.cursors[4])
        assert list(cursors_through(child.http_port, own[102], 301)) == [301]
        assert list(cursors_through(child.http_port, original.cursors[3], 301)) == [101, 102, 301]


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "is_recent", [pytest.param(False, marks=pytest.mark.release), True], ids=["all events", "base"]
)
def test_all_members_of_a_restored_cluster_have_the_same_lsns(
    original: Original, tmp_path: Path, is_recent: bool
) -> None:
    cluster = make_regions(tmp_path / "cluster")
    names = [node.name for node in cluster.nodes]
    try:
        for name in names:
            settings = load_member(cluster.directory / name / "boreal.toml", {}, {})
            restore(
                original.target,
                settings,
                RestorePoint(original.position),
                is_recent=is_recent,
                progress=lambda *_: None,
            )
            cluster.start(name)
        cluster.wait_until_ready(names, 240)
        cluster.join("n4", vote=False, seconds_max=240)
        with psycopg.connect(cluster.node("n1").dsn, autocommit=True) as connection:
            insert(connection, range(101, 121))
        ports = [node.http_port for node in cluster.nodes if not node.witness]
        first, second, joined = [cursors_through(port, original.cursors[3], 120) for port in ports]
        assert first == second == joined
        for port in ports:
            assert_refused(port, original.cursors[6])
        log = cluster.log("n4").read_text()
        assert ("fetching the base snapshot from" in log) == is_recent
        assert "CRITICAL" not in log
        assert "Traceback" not in log
    finally:
        cluster.stop()


def test_a_restore_to_before_an_earlier_branch_point() -> None:
    second = Timelines().branch(500, b"a")
    third = second.branch(300, b"b")
    for offset in (0, second.offset):
        assert [third.translate(offset + lsn) for lsn in (300, 301)] == [third.offset + 300, None]


def test_lsns_stay_below_two_to_the_63() -> None:
    timelines = [Timelines()]

    def branch_for_ever() -> None:
        while True:
            timelines.append(timelines[-1].branch(100, str(len(timelines)).encode()))

    with pytest.raises(TooManyTimelines):
        branch_for_ever()
    assert len(timelines) > 126
    assert timelines[-1].offset < 1 << 63
