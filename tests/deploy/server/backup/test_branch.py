"""A branch has exactly the source's commits up to its position, and is independent of the source afterward.

Method: real nodes and psycopg. `loadtest.branch` compares branches of a service with the source's journal under writes.
"""

from __future__ import annotations

import errno
import os
import shutil
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import psycopg
import pytest
from click.testing import CliRunner

from boreal.testing import Node, NodeError
from deploy.server.admin.api import ControlError, ErasureOrder, await_commits, send_erasure_request
from deploy.server.backup.branch import Branched, create_branch
from deploy.server.backup.journal_reader import JournalReader
from deploy.server.config import Config
from deploy.server.data.disk_space import DiskSpace
from deploy.server.data.space_recovery import CHECK_SECONDS
from deploy.server.data_directory import UnfinishedDirectory, holder, refuse_unfinished
from deploy.server.keys.fscrypt import EXIT_KEY
from deploy.server.node.member import replica_settings
from deploy.tools.cli.main import main
from deploy.tools.cli.mcp import disposable_branch
from journal.configuration import Peer
from journal.errors import BorealError
from journal.runtime.host import SystemDisk
from journal.runtime.survivor import found_cluster
from loadtest.branch import measure
from loadtest.service import Service, wait_until
from tests.deploy.server.keys.places import boreal, key_file, mounted_disk
from tests.deploy.tools.mcp.test_server import failure, in_process
from tests.frontend.http.webhook_receiver import Receiver
from tests.local_cluster import LocalCluster
from tests.member import load_member
from tests.server import ScaleOut, Server

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

TABLE = "CREATE TABLE t (id serial PRIMARY KEY, v text); INSERT INTO t (v) VALUES ('old')"


@pytest.fixture
def source(tmp_path: Path) -> Iterator[Server]:
    with Server(tmp_path / "source") as node:
        run(node.dsn, TABLE)
        yield node


def run(dsn: str, sql: str) -> list[tuple[object, ...]]:
    with psycopg.connect(dsn, autocommit=True) as connection:
        cursor = connection.execute(sql)
        return cursor.fetchall() if cursor.description else []


def branch(source: Path, directory: Path) -> Branched:
    return create_branch(source, Config.of(data_directory=str(directory / "data")))


def test_a_branch_is_independent_of_its_source(source: Server, tmp_path: Path) -> None:
    receiver, control = Receiver(), Receiver()
    run(source.dsn, f"SELECT sys.create_webhook('billing', '{receiver.url}', 't')")
    run(source.dsn, "SELECT pg_create_logical_replication_slot('old', 'pgoutput')")
    [(before,)] = run(source.dsn, "SELECT clock_timestamp()")
    run(source.dsn, "UPDATE t SET v = 'new'")
    assert branch(source.data, tmp_path).copied_bytes == 0
    run(source.dsn, "UPDATE t SET v = 'later'")
    with Server(tmp_path) as node, node.connect() as connection:
        connection.execute("SELECT sys.create_webhook('control', %s, 't')", [control.url])
        [(key,)] = connection.execute("INSERT INTO t (v) VALUES ('own') RETURNING id")
        wait_until(control.rows)
        assert key not in [number for _, number in receiver.rows()]
        assert run(node.dsn, "SELECT wal_status FROM pg_replication_slots WHERE slot_name = 'old'") == [("lost",)]
        assert run(node.dsn, f"SELECT v FROM t AS OF SYSTEM TIME '{before}'") == [("old",)]
        assert run(source.dsn, "TABLE t") == [(1, "later")]
        time.sleep(1.5 * CHECK_SECONDS)  # a node that is no branch would now copy a shared base snapshot
        assert all(path.stat().st_nlink > 1 for path in node.data.glob("base/*.sst"))
    shutil.rmtree(node.data / "view")
    source.stop()
    assert source.verify()["ok"]
    shutil.rmtree(source.data)
    with node:
        assert run(node.dsn, "SELECT v FROM t ORDER BY id") == [("new",), ("own",)]
    assert node.verify()["ok"]
    receiver.close()
    control.close()


def test_failures_and_file_systems_without_links(
    source: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(number: int, *_: object) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(os, "link", partial(fail, errno.ENOSPC))
    with pytest.raises(OSError, match="No space"):
        branch(source.data, tmp_path)
    with pytest.raises(UnfinishedDirectory):
        refuse_unfinished(tmp_path / "data")
    monkeypatch.setattr(os, "link", partial(fail, errno.EPERM))
    assert branch(source.data, tmp_path).copied_bytes > 0
    for directory, message in (tmp_path, "not empty"), (source.data, "inside the source"):
        with pytest.raises(BorealError, match=message):
            branch(source.data, directory)
    with Server(tmp_path) as node:
        assert run(node.dsn, "SELECT v FROM t") == [("old",)]


@pytest.mark.skipif(os.geteuid() != 0, reason="this needs root")
def test_no_file_is_shared_with_another_user(source: Server, tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    os.chown(tmp_path / "data", 12345, 12345)
    assert branch(source.data, tmp_path).copied_bytes > 0
    assert {path.stat().st_uid for path in source.data.glob("view/*.sst")} == {0}


def test_erasure_names_the_branches_that_exist(source: Server, tmp_path: Path) -> None:
    for name in "kept", "deleted":
        branch(source.data, tmp_path / name)
    shutil.rmtree(tmp_path / "deleted")
    output = CliRunner().invoke(main, f"data history erase --data {source.data} --before now --timeout 0 --yes").output
    assert f"{tmp_path}/kept/data: may hold old values" in output
    assert f"{tmp_path}/deleted" not in output


@pytest.mark.release
def test_an_agent_commits_on_a_branch_and_gains_nothing(source: Server) -> None:
    run(source.dsn, "CREATE ROLE agent LOGIN; ALTER ROLE agent SET boreal.read_only_session = 'rollback'")
    run(source.dsn, "ALTER TABLE t OWNER TO agent; GRANT CREATE ON SCHEMA public TO agent; CREATE TABLE secret ()")
    [(before,)] = run(source.dsn, "SELECT clock_timestamp()")
    with in_process(source, "agent", branch=partial(disposable_branch, source.data), timeout_seconds=300) as agent:
        script = "BEGIN; ALTER TABLE t ADD n serial; COMMIT; CREATE INDEX CONCURRENTLY ON t (n); SELECT v, n FROM t"
        assert agent.try_migration(sql=script)["statements"][-1]["rows"] == [["old", "1"]]
        assert run(source.dsn, "TABLE t") == [(1, "old")]
        assert failure(agent.try_migration, sql="TABLE secret").facts["sqlstate"] == "42501"
        past = f"SELECT v FROM t AS OF SYSTEM TIME '{before}'"
        assert failure(agent.try_migration, sql=past).facts["sqlstate"] == "25006"
        run(source.dsn, "ALTER ROLE agent SET boreal.read_only_session = on")
        assert failure(agent.try_migration, sql="DELETE FROM t").facts["sqlstate"] == "25006"
    assert not any(map(os.path.exists, (source.data / "branches").read_text().split()))
    with disposable_branch(source.data, "postgres", "postgres", "dsql-strict") as connect:
        client = connect({})
        with pytest.raises(psycopg.OperationalError, match="pg_hba"):
            psycopg.connect(host="127.0.0.1", port=int(client.pgconn.port), user="postgres")
        client.close()


def test_a_disposable_node_lifts_only_the_ban_on_commits() -> None:
    with Server(disposable="true") as node:
        dsn = f"{node.dsn} options=-cboreal.read_only_session=rollback"
        run(dsn, TABLE)
        assert run(node.dsn, "TABLE t") == [(1, "old")]
        [(now,)] = run(node.dsn, "SELECT clock_timestamp()")
        for sql in (
            "SELECT sys.create_webhook('leak', 'http://127.0.0.1:1', 't')",
            "DO $$ BEGIN COMMIT; PERFORM sys.resume_webhook('billing'); END $$",
            f"SELECT v FROM t AS OF SYSTEM TIME '{now}'",
            "SET ROLE pg_read_all_data",
            "SET boreal.read_only_session = off",
        ):
            with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
                run(dsn, sql)
        for function in ("inet_client_addr()", "inet_client_port()", "SYSTEM_USER"):  # a policy may depend on them
            with pytest.raises(psycopg.errors.FeatureNotSupported):
                run(dsn, f"SELECT {function}")


@pytest.mark.release
def test_branches_of_temporary_nodes(boreal_branch: Node, tmp_path: Path) -> None:
    run(boreal_branch.dsn, TABLE)
    with boreal_branch.branch() as second:
        assert run(second.dsn, "DELETE FROM t RETURNING *") == run(boreal_branch.dsn, "TABLE t") == [(1, "old")]
    with pytest.raises(NodeError, match="no node is running"), Node(branch_from=tmp_path):
        pass


@pytest.mark.release
def test_a_branch_has_all_or_nothing_of_a_large_transaction(source: Server, tmp_path: Path) -> None:
    sql, directories = "INSERT INTO t SELECT -n, repeat(md5(n::text), 30) FROM generate_series(1, 80000) n", []
    with ThreadPoolExecutor() as threads:
        writing = threads.submit(run, source.dsn, sql)
        while not directories or not writing.done():
            directories.append(tmp_path / str(len(directories)))
            branch(source.data, directories[-1])
            wait_until(lambda: not list(source.data.glob("checkpoints/*")))
        writing.result()
    branch(source.data, tmp_path)
    for directory in *directories[-2:], tmp_path:
        with Server(directory) as node:
            run(node.dsn, "DELETE FROM t WHERE id = 1")
            [(count,)] = run(node.dsn, "SELECT count(v) FROM t")
        assert count == 80000 or (count == 0 and directory != tmp_path)
        assert node.verify()["ok"]


@pytest.mark.release
def test_a_branch_without_commits_can_be_backed_up(source: Server, tmp_path: Path) -> None:
    branch(source.data, tmp_path)
    with Server(tmp_path) as node:
        boreal("data", "backup", tmp_path / "backup", "--data", node.data)
    boreal("data", "restore", tmp_path / "backup", "--data", tmp_path / "restored/data")
    with Server(tmp_path / "restored") as node:
        assert run(node.dsn, "TABLE t") == [(1, "old")]


@pytest.mark.release
def test_a_branch_of_a_follower_founds_a_cluster(tmp_path: Path) -> None:
    old, new = LocalCluster.make(tmp_path / "old"), LocalCluster.make(tmp_path / "new", regions=1, witness=False)
    try:
        for name in (names := ("n1", "n2", "n3")):
            old.start(name)
        old.wait_until_ready(names, 240)
        leader, follower = ("n1", "n2") if old._elected() == "n1" else ("n2", "n1")
        run(old.node(leader).dsn, TABLE)
        os.kill(process := holder(old.data(follower)), signal.SIGSTOP)
        try:
            run(old.node(leader).dsn, "INSERT INTO t (v) SELECT repeat('x', 500) FROM generate_series(2, 20000)")
        finally:
            os.kill(process, signal.SIGCONT)
        create_branch(old.data(follower), Config.of(data_directory=str(new.data("n1"))))
        named = [f"{follower}:{new.data('n1')}"]
        wait_until(lambda: send_erasure_request(old.data(leader), ErasureOrder(1)).branches == named)
        with pytest.raises(ControlError, match="not a member with tables"):
            branch(old.data("n3"), tmp_path)
        old.kill(leader)
        old.kill("n3")
        with pytest.raises(ControlError):  # until its read lease ends, the follower knows that it has every commit
            wait_until(lambda: await_commits(old.data(follower)))
        with pytest.raises(ControlError, match="may lack recent commits"):
            branch(old.data(follower), tmp_path)
        old.kill(follower)

        config = load_member(new.directory / "n1/boreal.toml", {}, {})
        settings = replica_settings(config, DiskSpace(new.data("n1"), None))
        found_cluster(SystemDisk(), settings, [Peer("n1", *config.node.peer_address, False)])
        first, second = JournalReader(new.data("n1")).timelines().branches
        assert first.end_lsn == second.end_lsn
        new.start("n1")
        new.wait_until_ready(["n1"], 240)
        new.join("n2", vote=True, seconds_max=240)
        run(new.node("n2").dsn, "INSERT INTO t (v) VALUES ('own')")
        assert run(new.node("n2").dsn, "SELECT count(v) FROM t") == [(20001,)]
    finally:
        old.stop()
        new.stop()
    for name in "n1", "n2":
        boreal("data", "verify", "--data", new.data(name))


@pytest.mark.release
def test_a_branch_forgets_the_storage_nodes(tmp_path: Path) -> None:
    with ScaleOut(member_roles="journal,storage,frontend", storage_nodes=1, gateways=0) as cluster:
        run((member := cluster.members[0]).dsn, TABLE)
        wait_until(lambda: run(member.dsn, "TABLE sys.ranges"))
        branch(member.data, tmp_path)
    with Server(tmp_path) as node:
        assert (run(node.dsn, "DELETE FROM t RETURNING v"), run(node.dsn, "TABLE sys.ranges")) == ([("old",)], [])
    assert node.verify()["ok"]


@pytest.mark.release
def test_revoking_the_key_stops_a_branch(tmp_path: Path) -> None:
    settings = {"kms_key": key_file(tmp_path / "key"), "kms_check_seconds": "0.2", "kms_grace_seconds": "1"}
    with mounted_disk(tmp_path) as disk, Server(disk.path / "source", **settings) as source:
        run(source.dsn, "CREATE TABLE t AS SELECT 'Zq8-confidential' AS v")
        assert "were copied" in boreal("data", "branch", disk.path / "data", "--from", source.data)
        assert f"branch {disk.path}/data was not changed" in boreal("auth", "key", "rotate", "--data", source.data)
        with Server(disk.path, **settings) as node:
            assert run(node.dsn, "TABLE t") == [("Zq8-confidential",)]
            assert not disk.readable(["Zq8-confidential"])
            (tmp_path / "key").unlink()
            assert node.process.wait() == source.process.wait() == EXIT_KEY


@pytest.mark.release
def test_branches_of_a_service_are_exact_under_writes(tmp_path: Path) -> None:
    measure(tmp_path, megabytes=2, count=1)


def test_a_branch_of_a_service_can_be_copied(tmp_path: Path) -> None:
    with Service(tmp_path) as service:
        service.query(original := service.create(), "CREATE TABLE t AS SELECT 1")
        done = CliRunner().invoke(main, f"service create-cluster --from {original} --data {service.data}")
        assert done.exit_code == 0, done.output
        service.api.delete_cluster(identifier=original)
        service.query(branched := done.stdout.strip(), "DROP TABLE t")
        earliest = service.api.get_cluster(identifier=branched)["recoveryDetails"]["earliestRecoverableTime"]
        command = f"service create-cluster --from {branched} --at {earliest.isoformat()} --data {service.data}"
        assert service.query(CliRunner().invoke(main, command).stdout.strip(), "TABLE t") == [(1,)]
