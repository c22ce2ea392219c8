"""Tests of Aurora DSQL's statements and functions: CREATE INDEX ASYNC, ALTER TABLE ASYNC and the schema sys.

Method: one node, driven as AWS's adapters drive DSQL. The expected shapes come from DSQL's user guide and from those
adapters. test_index_builds.py tests the builds themselves, and the simulation covers the loss of a leader.
"""

from __future__ import annotations

import asyncio
import re
import threading
import time
from collections.abc import Iterator

import asyncpg
import psycopg
import pytest
from psycopg import errors

from tests.frontend.services.test_index_builds import Connection, value
from tests.server import Server

IDENTIFIER = re.compile("[a-z2-7]{26}")
SLOW_ROWS = 4000
SLOW = "length(md5(repeat(id::text, 40000))) = 32"
"""A condition that takes about a second for `SLOW_ROWS` rows."""


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server() as server:
        yield server


@pytest.fixture
def connection(node: Server) -> Iterator[Connection]:
    with node.connect() as opened:
        opened.execute(
            "drop table if exists t, parent, data; create table parent (id int primary key);"
            "create table t (id int primary key, a int, b text);"
            "insert into parent values (1), (2); insert into t values (1, 1, 'x'), (2, 2, 'y'), (3, null, null)"
        )
        yield opened


def succeeds(connection: Connection, job: object) -> object:
    assert isinstance(job, str)
    assert IDENTIFIER.fullmatch(job)
    cursor = connection.execute("call sys.wait_for_job(%s)", (job,))
    assert [column.name for column in cursor.description or ()] == ["succeeded"]
    return cursor.fetchall()[0][0]


def is_validated(connection: Connection) -> object:
    return value(connection, "select convalidated from pg_constraint where conname = 'c'")


def validate(connection: Connection, constraint: str) -> object:
    connection.execute(f"alter table t add constraint c {constraint} not valid")
    return value(connection, "alter table async t validate constraint c")


@pytest.mark.parametrize(
    ("statement", "name"),
    [
        ("create index async on t (a)", "t_a_idx"),
        ("CREATE UNIQUE INDEX ASYNC ON t (a nulls first) include (b) nulls not distinct", "t_a_b_idx"),
        ("create index async on t (lower(b)) where a > 1", "t_lower_idx"),
        ("create index async if not exists i on t (a)", "i"),
        ('create index async "async" on t (a)', "async"),
    ],
)
@pytest.mark.parametrize("in_block", [False, True])
def test_create_index_async(connection: Connection, statement: str, name: str, in_block: bool) -> None:
    if in_block:
        connection.execute("begin isolation level repeatable read")
    job = value(connection, statement)
    if in_block:
        connection.execute("commit")
    assert succeeds(connection, job) is True
    assert value(connection, f"select indisvalid from pg_index where indexrelid = '{name}'::regclass") is True


@pytest.mark.long
@pytest.mark.parametrize("is_extended", [False, True])
@pytest.mark.parametrize(
    "statement",
    [
        "alter table t add c{n} int",
        "alter table t alter b type varchar(10{n:03})",
        "create unique index async on t (id, a)",
        "alter table async t validate constraint c",
        "drop index i{n}",
        "update t set a = a + 10",
        "update t set a = a + 10 where id = 1 returning a",
        "insert into t values (100 + {n}, 100 + {n})",
        "truncate t",
    ],
)
def test_a_single_statement_does_not_lose_to_a_job(connection: Connection, statement: str, is_extended: bool) -> None:
    connection.execute("set default_transaction_isolation = 'repeatable read'")
    connection.execute("alter table t add constraint c check (id > 0) not valid")
    for n in range(12):
        connection.execute(f"create unique index async i{n} on t (a)")
        time.sleep(n / 4000)
        cursor = connection.execute(statement.format(n=n), binary=is_extended)
        assert cursor.description is None or len(cursor.fetchall()) == 1
        assert not cursor.nextset()
    if statement.startswith("update"):
        assert value(connection, "select a from t where id = 1") == 121


@pytest.mark.long
@pytest.mark.parametrize("job", [f"create index async on t (({SLOW}))", "alter table async t validate constraint c"])
def test_optimistic_ddl_waits_for_a_running_job(connection: Connection, job: str) -> None:
    connection.execute(f"insert into t select generate_series(4, {SLOW_ROWS // 4})")
    connection.execute(f"alter table t add constraint c check ({SLOW}) not valid")
    connection.execute("set default_transaction_isolation = 'repeatable read'")
    identifier = value(connection, job)
    for n in range(5):
        time.sleep(0.02)
        connection.execute(f"alter table t add c{n} int")
    assert succeeds(connection, identifier) is True


@pytest.mark.long
@pytest.mark.parametrize("is_extended", [False, True])
@pytest.mark.parametrize(
    "statement",
    [
        "with l as (insert into log values (1)) update t set a = a + 1 where id = 1 returning 1",
        "with l as (insert into log values (1)) select 1 from t where id = 1 for update",
        "select f()",
        "do 'begin perform f(); end'",
        "do 'begin insert into log values (1); commit; update t set a = a + 1 where id = 1; end'",
        "do 'begin insert into log values (1); commit; update t set a = a + 1 where id = 1; commit; end'",
    ],
)
def test_a_retry_for_a_job_repeats_no_effect(
    node: Server, connection: Connection, statement: str, is_extended: bool
) -> None:
    connection.execute(
        "drop table if exists log; create table log (n int); create or replace function f() returns int language sql"
        " as 'insert into log values (1); update t set a = a + 1 where id = 1 returning 1'"
    )
    assert succeeds(connection, value(connection, "create index async on t ((1 / (id - 2)))")) is False
    connection.execute("set default_transaction_isolation = 'repeatable read'")
    with node.connect() as rival:
        rival.execute("begin isolation level read committed; update t set a = 100 where id = 1")
        (ending := threading.Timer(0.2, rival.execute, ["commit"])).start()
        try:
            cursor, count = connection.execute(statement, binary=is_extended), 1
            assert cursor.description is None or cursor.fetchall() == [(1,)]
        except psycopg.errors.SerializationFailure:
            count = int("commit" in statement)
        finally:
            ending.join()
        assert value(rival, "select count(*) from log") == count
        assert value(rival, "select a from t where id = 1 for update nowait") in (100, 101)


def test_the_end_of_a_job_does_not_abort_a_writer(node: Server, connection: Connection) -> None:
    connection.execute(f"insert into t select generate_series(4, {SLOW_ROWS // 8})")
    with node.connect() as writer:
        job = value(connection, f"create index async on t (({SLOW}))")
        writer.execute("begin isolation level repeatable read; insert into t values (0)")
        assert succeeds(connection, job) is True
        writer.execute("commit")


def test_async_as_a_name(connection: Connection) -> None:
    assert connection.execute('create index "async" on t (a)').description is None
    definition = str(value(connection, "select pg_get_indexdef('async'::regclass)"))
    connection.execute(f"drop index async; {definition}; drop index async")
    connection.execute("create table async (a int); alter table async add constraint c check (a > 0) not valid")
    assert connection.execute("alter table async validate constraint c").description is None
    assert succeeds(connection, value(connection, "alter table async async validate constraint c")) is True
    connection.execute("alter table async rename to data")
    assert succeeds(connection, value(connection, "alter table async data validate constraint c")) is True


def test_describe_and_parameters(node: Server, connection: Connection) -> None:
    """Like node-postgres, asyncpg leaves the types of parameters to the server."""

    async def run() -> None:
        client = await asyncpg.connect(host="127.0.0.1", port=node.port, user="postgres")
        await client.execute("alter table t add constraint c check (a > 0) not valid")
        for sql in ("create index async on t (a)",) * 2 + ("alter table async t validate constraint c",):
            statement = await client.prepare(sql)
            assert [(column.name, column.type.name) for column in statement.get_attributes()] == [("job_id", "text")]
            row = await client.fetchrow("call sys.wait_for_job($1)", await statement.fetchval())
            assert dict(row) == {"succeeded": True}
        assert await client.fetch("create index async if not exists t_a_idx1 on t (a)") == []
        await client.close()

    asyncio.run(run())


@pytest.mark.parametrize(
    ("constraint", "sqlstate", "details"),
    [
        ("check (a < 2)", "23514", 'check constraint "c" of relation "t" is violated by some row'),
        ("foreign key (id) references parent", "23503", 'Key (id)=(3) is not present in table "parent".'),
        ("check (1 / (a - 2) < 5)", "22012", "division by zero"),
    ],
)
def test_validation_fails_until_the_rows_are_fixed(
    connection: Connection, constraint: str, sqlstate: str, details: str
) -> None:
    notices: list[str] = []
    connection.add_notice_handler(lambda notice: notices.append(f"{notice.message_primary} {notice.message_detail}"))
    job = validate(connection, constraint)
    assert succeeds(connection, job) is False
    assert details in notices[0]
    with pytest.raises(errors.lookup(sqlstate)):
        connection.execute("select sys.wait_for_job(%s)", (job,))
    assert is_validated(connection) is False
    connection.execute("delete from t where id > 1")
    assert succeeds(connection, value(connection, "alter table async t validate constraint c")) is True
    assert is_validated(connection) is True
    shown = "select status, job_type, object_id = 't'::regclass, object_name, strpos(details, %s) > 0 from sys.jobs"
    row = connection.execute(f"{shown} where job_id = %s", (details, job)).fetchone()
    assert row == ("failed", "VALIDATE_CONSTRAINT", True, "public.t", True)


@pytest.mark.parametrize("isolation", ["read committed", "repeatable read"])
def test_validation_neither_waits_for_writers_nor_fails_them(
    node: Server, connection: Connection, isolation: str
) -> None:
    connection.execute("alter table t add constraint c foreign key (a) references parent not valid")
    with node.connect() as writer:
        writer.execute(f"begin isolation level {isolation}; insert into t values (4, 1)")
        assert succeeds(connection, value(connection, "alter table async t validate constraint c")) is True
        writer.execute("insert into t values (5, 2); commit")
    assert is_validated(connection) is True
    assert value(connection, "select count(*) from t") == 5


def test_validation_sees_a_row_that_keeps_moving(connection: Connection) -> None:
    """Changing the primary key does not check the foreign key, and moves the row to where the scan has been."""
    connection.execute("insert into t select i, 1 from generate_series(4, 20000) i; insert into t values (30000, 9)")
    for _ in range(3):
        job = validate(connection, "foreign key (a) references parent")
        key = 30000
        while value(connection, f"select status in ('submitted', 'processing') from sys.jobs where job_id = '{job}'"):
            connection.execute("update t set id = -id where id = %s", (key,))
            key = -key
        assert succeeds(connection, job) is False
        connection.execute("alter table t drop constraint c; update t set id = 30000 where id = -30000")


def start_slow_validation(connection: Connection) -> object:
    """Start a validation, and return its job once it has recorded progress (or has ended, on a fast machine)."""
    connection.execute(f"insert into t select i, 1 from generate_series(4, {SLOW_ROWS}) i")
    job = validate(connection, f"check ({SLOW} and a > 0)")
    while value(connection, f"select status from sys.jobs where job_id = '{job}'") == "submitted":
        time.sleep(0.01)
    return job


def test_validation_survives_a_kill(node: Server, connection: Connection) -> None:
    job = start_slow_validation(connection)
    assert value(connection, "select count(*) from pg_stat_progress_create_index") == 0
    node.kill()
    node.start()
    with node.connect() as again:
        assert succeeds(again, job) is True
        assert is_validated(again) is True


def test_validation_starts_over_after_ddl(connection: Connection) -> None:
    """The scan's snapshot still has the violating row, which it would reach last."""
    connection.execute(f"insert into t values ({SLOW_ROWS + 1}, -1)")
    job = start_slow_validation(connection)
    connection.execute("truncate t")
    ended_first = value(connection, f"select status from sys.jobs where job_id = '{job}'") == "failed"
    assert succeeds(connection, job) is not ended_first


def test_validation_in_a_transaction(connection: Connection) -> None:
    connection.execute("begin")
    job = validate(connection, "check (a > 0)")
    connection.execute("rollback")
    with pytest.raises(errors.UndefinedObject):
        succeeds(connection, job)
    connection.execute("begin")
    job = validate(connection, "check (a > 0)")
    connection.execute("alter table t drop constraint c; commit")
    assert succeeds(connection, job) is False


def test_constraint_that_needs_the_session_is_validated_by_the_statement(connection: Connection) -> None:
    with pytest.raises(errors.CheckViolation):
        validate(connection, "check (b <> 'x' or current_date < '2000-01-01')")
    connection.execute("delete from t where b = 'x'")
    assert succeeds(connection, value(connection, "alter table async t validate constraint c")) is True
    assert is_validated(connection) is True


def test_privileges(node: Server, connection: Connection) -> None:
    connection.execute("create role outsider login; grant all on t to outsider")
    job = validate(connection, "foreign key (id) references parent")
    with psycopg.connect(node.dsn, user="outsider", autocommit=True) as outsider:
        with pytest.raises(errors.InsufficientPrivilege, match="must be owner"):
            outsider.execute("alter table async t validate constraint c")
        with pytest.raises(errors.InsufficientPrivilege) as raised:
            outsider.execute("select sys.wait_for_job(%s)", (job,))
        assert raised.value.diag.message_detail is None


@pytest.mark.parametrize(
    ("statement", "sqlstate"),
    [
        ("alter table async t add column c int", "0A000"),
        ("alter table async t rename to u", "0A000"),
        ("alter table async t validate constraint a, validate constraint b", "0A000"),
        ("alter table async t validate constraint missing", "42704"),
        ("alter table async t validate constraint t_pkey", "42809"),
        ("create index async if not exists on t (a)", "42601"),
        ("set disable_sync_create_index = on; create index on t (a)", "0A000"),
    ],
)
def test_refusals(connection: Connection, statement: str, sqlstate: str) -> None:
    with pytest.raises(errors.lookup(sqlstate)):
        connection.execute(statement)


def test_disable_sync_create_index_allows_async(connection: Connection) -> None:
    connection.execute("set disable_sync_create_index = true")
    assert succeeds(connection, value(connection, "create index async on t (a)")) is True


def test_session_functions(node: Server, connection: Connection) -> None:
    assert connection.execute("select sys.dsql_major_version(), system_user").fetchall() == [(1, None)]
    own = value(connection, "select sys.current_session_id()")
    assert IDENTIFIER.fullmatch(str(own))
    assert value(connection, "select SYS.current_session_id()") == own
    with node.connect() as other:
        assert value(other, "select sys.current_session_id()") != own


def test_supported_datatypes_name_those_of_the_pushdown(connection: Connection) -> None:
    pushed = dict(connection.execute("select name, supported_in_pushdown from sys.supported_datatypes()").fetchall())
    assert [pushed[name] for name in ("integer", "numeric", "text", "jsonb")] == [True, True, True, False]


def test_supported_datatypes_agree_with_ddl(connection: Connection) -> None:
    types = connection.execute("select name, supported_in_index from sys.supported_datatypes()").fetchall()
    assert {("integer", True), ("json", False)} <= set(types)
    for name, is_indexable in types:
        with connection.transaction(force_rollback=True):
            connection.execute(f"create table data (a {name})")
            if is_indexable:
                connection.execute("create index on data (a)")
                continue
            # A plain index on a text search type exists only in the catalog.
            kind = "unique index" if name in ("tsvector", "tsquery") else "index"
            with pytest.raises((errors.UndefinedObject, errors.FeatureNotSupported)):
                connection.execute(f"create {kind} on data (a)")
