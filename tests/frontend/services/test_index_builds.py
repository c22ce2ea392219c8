"""Tests of CREATE INDEX CONCURRENTLY and CREATE INDEX ASYNC while other sessions write to or alter the table.

Method: a dedicated node is stopped after the last test. Its files are then read, and every index is compared with its
table entry by entry (tests/indexes.py). tests/compat/sql/index_builds.sql compares the client-visible behavior with
PostgreSQL. The simulation (tests/simulation/sql.py) covers multiple nodes and their failures.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import psycopg
import pytest
from psycopg import errors

from storage.view import StorageView
from tests.indexes import index_differences
from tests.server import Server

ROWS = 6000
BIG_ROWS = 30_000
SEED = 20261220

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.xdist_group("index_builds")]

Connection = psycopg.Connection[tuple[object, ...]]


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    """Yield a node with two filled tables, and verify all of its indexes at teardown."""
    with Server() as server:
        with server.connect() as connection:
            for name, rows in (("t", ROWS), ("big", BIG_ROWS)):
                connection.execute(f"create table {name} (id int primary key, a int, b text, c int)")
                connection.execute(
                    f"insert into {name} select i, i % 500, 'x' || i, -i from generate_series(1, {rows}) i"
                )
        yield server
        assert server.stop() == 0
        view = StorageView(server.data / "view")
        try:
            assert index_differences(view) == []
        finally:
            view.close()


def value(connection: Connection, sql: str) -> object:
    row = connection.execute(sql).fetchone()  # type: ignore[arg-type]
    assert row is not None
    return row[0]


def is_valid(connection: Connection, index: str) -> object:
    return value(connection, f"select indisvalid from pg_index where indexrelid = '{index}'::regclass")


def test_an_endless_row_does_not_block_cancel_ddl_or_shutdown() -> None:
    endless = r"on t ((repeat('a', a) ~ '^(a*)*\1(a*)*\2b'))"
    with ThreadPoolExecutor() as pool, Server() as server, server.connect() as one, server.connect() as other:

        def build(name: str, how: str) -> Future[Any]:
            running = pool.submit(one.execute, f"create index {how} {name} {endless}".encode())
            while not value(other, f"select to_regclass('{name}')"):
                time.sleep(0.01)
            began = server.busy_seconds
            while server.busy_seconds < began + 0.5:
                time.sleep(0.01)
            return running

        other.execute("create table t as select 1000 a; set statement_timeout = '5min'")
        running = build("i", "concurrently")
        other.execute("begin; insert into t values (1); lock table t")  # the canceled job may have to wait
        one.cancel()
        assert isinstance(running.exception(), errors.QueryCanceled)
        other.execute("rollback")
        other.execute(f"call sys.wait_for_job('{value(other, 'select job_id from sys.jobs')}')".encode())
        assert value(other, "select status from sys.jobs") == "cancelled"
        build("j", "async").result()
        other.execute("drop index j")
        build("k", "async").result()
        assert server.stop() == 0


def test_work_outside_a_session_needs_the_execute_privilege() -> None:
    with Server() as server, server.connect() as connection:
        connection.execute(
            """create role u replication login; create table t (a text); alter table t owner to u;
            create index i on t (md5(a)); create publication p for table t where (md5(a) <> '');
            create table v as table t; alter table v owner to u;
            create domain d text; alter table v add constraint c check (a::d <> '') not valid"""
        )
        connection.execute("revoke execute on function md5(text) from public")
        connection.execute("insert into t select 'x' from generate_series(1, 500); insert into v table t; analyze t")
        assert "rows=500 " not in str(value(connection, "explain select * from t where md5(a) = md5('x')"))
        with connection.transaction():
            jobs = [value(connection, "alter table async v validate constraint c")]
            jobs.append(value(connection, "create index async on v ((a::d))"))
            connection.execute("alter domain d add check (md5(value) <> '')")
        for job in jobs:
            connection.execute(f"call sys.wait_for_job('{job}')".encode())
        assert value(connection, "select count(*) from sys.jobs where details ~ 'denied for function md5'") == 2
        connection.execute("select pg_create_logical_replication_slot('s', 'pgoutput')")
        connection.execute("insert into t values ('y'); set role u")
        with pytest.raises(errors.InsufficientPrivilege, match="md5"):
            connection.execute(
                "select pg_logical_slot_peek_binary_changes('s', null, null, 'proto_version', '1',"
                " 'publication_names', 'p')"
            )


class Writer(threading.Thread):
    """A thread that changes random rows until `is_ending` is set.

    Its statements never fail, because READ COMMITTED transactions on one node wait for each other's row locks.
    """

    def __init__(self, server: Server, number: int) -> None:
        super().__init__(daemon=True)
        self.server = server
        self.number = number
        self.random = random.Random(SEED + number)
        self.is_ending = False
        self.count = 0
        self.error: BaseException | None = None

    def run(self) -> None:
        try:
            with self.server.connect() as connection:
                while not self.is_ending:
                    self.write(connection)
                    self.count += 1
        except BaseException as error:
            self.error = error

    def write(self, connection: Connection) -> None:
        draw = self.random.randrange
        row = draw(1, ROWS + 1)
        new = (draw(1, 1000) * 10 + self.number) + ROWS
        statements = (
            f"insert into t values ({new}, {draw(500)}, 'y{new}', {new}) on conflict (id) do nothing",
            f"update t set a = {draw(500)} where id = {row}",
            f"update t set c = -c where id = {row}",
            "update t set a = a + 1 where id = 7",  # A row that all writers contend for.
            f"delete from t where id = {row}",
            (
                f"update t set b = 'z' || {new}, id = {new} where id = {row} and not exists (select from t where id = "
                f"{new})"
            ),
        )
        if draw(3):
            connection.execute(self.random.choice(statements))  # type: ignore[arg-type]
            return
        connection.execute("begin")
        connection.execute(statements[0])  # type: ignore[arg-type]
        connection.execute(statements[draw(1, 3)])  # type: ignore[arg-type]
        connection.execute("rollback" if draw(2) else "commit")


def test_build_with_concurrent_writers(node: Server) -> None:
    writers = [Writer(node, number) for number in range(4)]
    for writer in writers:
        writer.start()
    with node.connect() as connection:
        for statement in (
            "create index concurrently t_a on t (a)",
            "create unique index concurrently t_b on t (b)",
            "create index concurrently t_c on t ((c + a)) where c > 0",
        ):
            connection.execute(statement)
        for writer in writers:
            writer.is_ending = True
            writer.join(30)
            assert writer.error is None
        assert min(writer.count for writer in writers) > 0
        assert [is_valid(connection, index) for index in ("t_a", "t_b", "t_c")] == [True, True, True]


def start_build(pool: ThreadPoolExecutor, client: Connection, other: Connection, index: str) -> Future[Any]:
    """Start building an index on table `big`, and return the statement's future once the build is under way."""
    building: Future[Any] = pool.submit(client.execute, f"create index concurrently {index} on big (a)")
    while not any(rows for (rows,) in other.execute("select tuples_done from pg_stat_progress_create_index")):
        assert not building.done()
    return building


@pytest.mark.parametrize("key", ["c", "abs(c)"])
@pytest.mark.parametrize("change", ["delete from big", "update big set c = null", "update big set id = 999998"])
def test_changing_a_duplicate_during_a_unique_build_leaves_the_other_entry(node: Server, key: str, change: str) -> None:
    """The last row duplicates the first, and changes when the build is between them. The build may also fail."""
    with node.connect() as connection:
        connection.execute("insert into big (id, c) values (999999, -1)")
        job = value(connection, f"create unique index async twice on big ({key})")
        while connection.execute("select tuples_done from pg_stat_progress_create_index").fetchall() == [(0,)]:
            time.sleep(0.001)
        with suppress(errors.UniqueViolation):
            connection.execute(f"{change} where id = 999999")
        connection.execute(f"call sys.wait_for_job('{job}')")
        found = connection.execute(f"select id from big where {key} = {key.replace('c', '-1')}").fetchall()
        was_valid = is_valid(connection, "twice")
        connection.execute("drop index twice; delete from big where id > 900000")
        assert found == [(1,)] or not was_valid


def test_build_resumes_after_a_kill(node: Server) -> None:
    """The client loses its connection. The restarted node resumes the build where it stopped."""
    with ThreadPoolExecutor(1) as pool:
        building = start_build(pool, node.connect(), node.connect(), "big_killed")
        node.kill()
        with pytest.raises(psycopg.OperationalError):
            building.result()
    node.start()
    with node.connect() as connection:
        job = value(connection, "select job_id from sys.jobs where object_name = 'public.big_killed'")
        assert connection.execute(f"call sys.wait_for_job('{job}')").statusmessage == "CALL"
        assert is_valid(connection, "big_killed") is True


def test_cancel_leaves_an_invalid_index(node: Server) -> None:
    """The index still exists, but it is invalid and writes no longer maintain it."""
    with ThreadPoolExecutor(1) as pool, node.connect() as client, node.connect() as other:
        building = start_build(pool, client, other, "big_cancelled")
        client.cancel()
        with pytest.raises(errors.QueryCanceled):
            building.result()
        job = value(other, "select job_id from sys.jobs where object_name = 'public.big_cancelled'")
        with pytest.raises(errors.QueryCanceled):
            other.execute(f"select sys.wait_for_job('{job}')")
        kept = other.execute("select indisvalid, indisready from pg_index where indexrelid = 'big_cancelled'::regclass")
        assert kept.fetchall() == [(False, False)]


def test_terminating_the_session_stops_its_build(node: Server) -> None:
    with ThreadPoolExecutor(1) as pool, node.connect() as client, node.connect() as other:
        process_id = client.info.backend_pid
        building = start_build(pool, client, other, "big_terminated")
        other.execute(f"select pg_terminate_backend({process_id})")
        assert isinstance(building.exception(), errors.AdminShutdown)
        job = value(other, "select job_id from sys.jobs where object_name = 'public.big_terminated'")
        other.execute(f"call sys.wait_for_job('{job}')")
        assert is_valid(other, "big_terminated") is False


def test_build_waits_for_an_open_writer(node: Server) -> None:
    """The DDL waits for the open transaction, while other sessions continue to write."""
    with ThreadPoolExecutor(1) as pool, node.connect() as idle, node.connect() as client, node.connect() as other:
        idle.execute("begin")
        idle.execute("update t set a = a where id = 8")
        building = pool.submit(client.execute, "create index concurrently t_waits on t (a)")
        waits = "select count(*) from pg_stat_activity where wait_event_type = 'Lock'"
        while not value(other, waits):
            assert not building.done()
        for _ in range(5):
            other.execute("update t set a = a + 1 where id = 9")
        assert not building.done()
        idle.execute("commit")
        assert building.result().statusmessage == "CREATE INDEX"


@pytest.mark.parametrize(
    ("name", "change", "rows"),
    [
        ("emptied", "truncate {}", 0),
        ("rewritten", "alter table {} alter a type bigint", 12),
        ("widened", "alter table {} add column d int default 5", 12),
        ("without_index", "drop index {}_a", None),
        ("without_column", "alter table {} drop column a", None),
        ("gone", "drop table {}", None),
    ],
)
def test_concurrent_ddl_during_a_build(node: Server, name: str, change: str, rows: int | None) -> None:
    with node.connect() as connection, node.connect() as other:
        connection.execute(f"create table {name} as select id, a from t where false")
        connection.execute(f"insert into {name} select i, i % 500 from generate_series(1, {ROWS}) i")
        job = value(connection, f"create index async {name}_a on {name} (a)")
        other.execute(change.format(name))  # type: ignore[arg-type]
        try:
            connection.execute(f"select sys.wait_for_job('{job}')")
        except errors.UndefinedObject:
            assert rows is None
            assert value(connection, f"select status from sys.jobs where job_id = '{job}'") == "failed"
        if rows is not None:
            assert is_valid(connection, f"{name}_a") is True
            other.execute(f"insert into {name} (id, a) values (-1, 3)")
            assert value(connection, f"select count(*) from {name} where a = 3") == rows + 1


@pytest.mark.parametrize(
    "meanwhile",
    ["select 1", "alter table {0} alter a type bigint", "reindex index {0}_a", "drop index {0}_a", "duplicate"],
)
def test_async_build_returns_while_a_writer_is_open(node: Server, meanwhile: str) -> None:
    name = f"open_{meanwhile.split()[0]}"
    with node.connect() as connection, node.connect() as writer:
        connection.execute(f"create table {name} (id int primary key, a int); insert into {name} values (1, 1), (2, 2)")
        connection.execute("set statement_timeout = '30s'")
        writer.execute(f"begin; insert into {name} values (3, 3)")
        job = value(connection, f"create unique index async {name}_a on {name} (a)")
        connection.execute(f"update {name} set a = 10 where id = 1")  # New writers are not blocked either.
        assert value(connection, f"select status from sys.jobs where job_id = '{job}'") == "submitted"
        writer.execute(f"update {name} set a = 11 where id = 1")
        writer.execute(f"insert into {name} values (4, 3)" if meanwhile == "duplicate" else meanwhile.format(name))
        writer.execute("commit")
        failure = {"duplicate": errors.UniqueViolation, "drop": errors.UndefinedObject}.get(meanwhile.split()[0])
        if failure is not None:
            with pytest.raises(failure):
                connection.execute(f"select sys.wait_for_job('{job}')")
            return
        assert value(connection, f"call sys.wait_for_job('{job}')") is True
        assert is_valid(connection, f"{name}_a") is True
        assert value(connection, f"select count(*) from sys.jobs where job_id = '{job}'") == 1
        for taken in (2, 3, 11):
            with pytest.raises(errors.UniqueViolation):
                connection.execute(f"insert into {name} values (9, {taken})")
        connection.execute(f"insert into {name} values (9, 10)")


def test_a_writer_that_is_not_waited_for_cannot_commit_without_its_entries(node: Server) -> None:
    """Under REPEATABLE READ the writer takes no locks, like a writer on another node."""
    with node.connect() as connection, node.connect() as writer, node.connect() as unseen:
        connection.execute("create table fenced (a int); set statement_timeout = '30s'")
        writer.execute("begin; insert into fenced values (1)")
        job = value(connection, "create index async fenced_a on fenced (a)")
        unseen.execute("begin isolation level repeatable read; insert into fenced values (2)")
        writer.execute("commit")
        assert value(connection, f"call sys.wait_for_job('{job}')") is True
        with pytest.raises(errors.SerializationFailure):
            unseen.execute("commit")


def test_job_details_are_hidden_from_other_roles(node: Server) -> None:
    """As with sessions in pg_stat_activity, other roles see only that the job exists and its status."""
    with node.connect() as connection:
        connection.execute("create role outsider login")
        job = value(connection, "create index async t_seen on t (c)")
        assert value(connection, f"call sys.wait_for_job('{job}')") is True
        with psycopg.connect(node.dsn, user="outsider") as outsider:
            shown = "select status, object_name, details from sys.jobs where job_id = %s"
            assert outsider.execute(shown, (job,)).fetchone() == ("completed", None, None)
        assert value(connection, f"select object_name from sys.jobs where job_id = '{job}'") == "public.t_seen"


def test_a_monitoring_role_does_not_see_the_error_of_a_job(node: Server) -> None:
    with node.connect() as connection:
        connection.execute("create table twice as select 'hidden' a from generate_series(1, 2)")
        job = value(connection, "create unique index async on twice (a)")
        assert value(connection, f"call sys.wait_for_job('{job}')") is False
        details = f"select details from sys.jobs where job_id = '{job}'"
        assert "hidden" in str(value(connection, details))
        connection.execute("set session authorization pg_monitor")
        assert value(connection, details) is None
        with pytest.raises(errors.InsufficientPrivilege):
            connection.execute("select sys.wait_for_job(%s)", (job,))


def test_reindex_concurrently_keeps_constraints_while_rows_change(node: Server) -> None:
    with ThreadPoolExecutor() as pool, node.connect() as one, node.connect() as other:
        one.execute(f"create table again as select g as id, g as a from generate_series(1, {ROWS}) g")
        one.execute("alter table again add primary key (id); create index on again (a)")
        one.execute("create table again_child (id int references again)")
        running, number = pool.submit(one.execute, "reindex table concurrently again"), 0
        while not running.done():
            number += 1
            other.execute("update again set a = -a where id = %s", (number,))
            other.execute("insert into again values (%s)", (-number,))
            other.execute("insert into again_child values (%s)", (ROWS,))
            with pytest.raises(errors.UniqueViolation, match='"again_pkey"'):
                other.execute("insert into again values (%s)", (ROWS,))
        running.result()
        assert value(one, "select count(*) from sys.jobs where object_name like '%again%ccnew'") == 2
        assert value(one, "select count(*) from pg_indexes where tablename = 'again'") == 2
