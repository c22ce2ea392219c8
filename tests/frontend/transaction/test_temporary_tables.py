"""Tests that temporary tables are private to their session and never reach the journal.

Goal: their definitions and rows are never proposed, stored or streamed. They are dropped, and their memory is freed,
when their session ends. Their total size is bounded. Statements offloaded to forked workers can read and write them.

Method: a real node. compat/sql/temporary_tables.sql compares query results with PostgreSQL.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

import psycopg
import pytest
from psycopg import errors

from storage.catalog.objects import FIRST_TEMPORARY_OID
from tests.server import Server

pytestmark = pytest.mark.xdist_group("temporary_tables")  # The tests share one node.

BYTES_MAX = 8 << 20
SECONDS_MAX = 30.0

Connection = psycopg.Connection[tuple[object, ...]]


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server(temporary_bytes_max=str(BYTES_MAX)) as server:
        yield server
        server.stop()
        assert server.verify()["ok"]


def value(connection: Connection, sql: str) -> object:
    row = connection.execute(sql).fetchone()
    assert row is not None
    return row[0]


def journal_end(connection: Connection) -> object:
    return value(connection, "select pg_current_wal_lsn()")


def test_nothing_is_written_to_the_journal(node: Server) -> None:
    with node.connect() as connection:
        connection.execute("create table shared (a int primary key)")
        before = journal_end(connection)
        connection.execute("create temp table t (a serial primary key, b int unique, check (b < 1000))")
        connection.execute("create index on t (b desc)")
        connection.execute("insert into t (b) select i from generate_series(1, 500) i")
        connection.execute("create temp view v as select t.a from t join shared using (a)")
        connection.execute("create temp sequence s")
        connection.execute("select nextval('s'), setval('s', 10)")
        with connection.transaction():
            connection.execute("update t set b = -b")
            connection.execute("savepoint s")
            connection.execute("alter table t add column c text default 'x'")
            connection.execute("select * from t for update")
        connection.execute("analyze t")
        connection.execute("truncate t restart identity")
        connection.execute("create temp table u (a int references t) on commit delete rows")
        connection.execute("comment on table t is 'mine'")
        connection.execute("grant select on t to public")
        connection.execute("discard temp")
        assert journal_end(connection) == before
        # A transaction that writes both kinds of table journals only the changes to the permanent one.
        with connection.transaction():
            connection.execute("create temp table t (a int)")
            connection.execute("insert into t values (1)")
            connection.execute("insert into shared values (1)")
        changes = connection.execute(
            'select "table", operation from sys.journal order by position desc limit 2'
        ).fetchall()
        assert changes[0] == ("shared", "insert")
        assert all(table != "t" for table, _ in changes)


@pytest.mark.parametrize(
    "statement",
    [
        "create table p (a int default nextval('s'))",
        "create view p as select nextval('s')",
        "create type pg_temp.p as enum ('a')",
        "create publication p for tables in schema pg_temp",
        "alter default privileges in schema pg_temp grant select on tables to public",
        "create policy p on permanent using (a in (select a from t))",
    ],
)
def test_permanent_objects_cannot_refer_to_temporary_ones(node: Server, statement: str) -> None:
    """Other sessions, and a replay of the journal, could not resolve the reference."""
    with node.connect() as connection:
        connection.execute("create table if not exists permanent (a int)")
        connection.execute("create temp table t (a int)")
        connection.execute("create temp sequence s")
        before = journal_end(connection)
        with pytest.raises(errors.FeatureNotSupported, match="on a temporary object"):
            connection.execute(statement)
        assert journal_end(connection) == before


def test_temporary_tables_cause_no_serialization_conflicts(node: Server) -> None:
    with node.connect() as one, node.connect() as two:
        one.execute("create table if not exists judged (a int primary key)")
        for connection in (one, two):
            connection.execute("create temp table mine (a int primary key)")
            connection.execute("begin isolation level serializable")
            connection.execute("insert into mine select i from generate_series(1, 3) i")
            assert value(connection, "select count(*) from mine") == 3
            connection.execute("update mine set a = a + 10")
        one.execute("insert into judged values (1)")
        two.execute("insert into judged values (2)")
        one.execute("commit")
        two.execute("commit")
        assert value(two, "select sum(a) from mine") == 36


def test_a_conflict_also_rolls_back_temporary_changes(node: Server) -> None:
    with node.connect() as one, node.connect() as two:
        one.execute("create table if not exists contended (a int primary key, b int)")
        one.execute("insert into contended values (1, 0) on conflict do nothing")
        one.execute("create temp table mine (a int)")
        one.execute("begin isolation level repeatable read")
        one.execute("insert into mine values (1)")
        one.execute("create temp table other (a int)")
        one.execute("update contended set b = b + 1")
        two.execute("update contended set b = b + 1")
        with pytest.raises(errors.SerializationFailure):
            one.execute("commit")
        assert value(one, "select count(*) from mine") == 0
        with pytest.raises(errors.UndefinedTable):
            one.execute("select * from other")


def test_memory_is_bounded_and_freed(node: Server) -> None:
    fill = "insert into t select i, repeat('x', 100) from generate_series(1, 12000) i"
    with node.connect() as first:
        first.execute("create temp table t (a int, b text)")
        first.execute(fill)
        assert value(first, "select pg_total_relation_size('t')") > 1_000_000  # type: ignore[operator]
        with node.connect() as second:
            second.execute("create temp table t (a int, b text)")
            with pytest.raises(errors.ConfigurationLimitExceeded, match="temporary_bytes_max"):
                for _ in range(5):
                    second.execute(fill)
            count = value(second, "select count(*) from t")
            assert isinstance(count, int)
            assert count % 12000 == 0
            first.execute("truncate t")
            second.execute(fill)
            assert value(second, "select count(*) from t") == count + 12000
    with node.connect() as third:
        third.execute("create temp table t (a int, b text)")
        deadline = time.monotonic() + SECONDS_MAX
        while True:  # The node processes the other sessions' disconnects asynchronously.
            try:
                for _ in range(2):
                    third.execute(fill)
                break
            except errors.ConfigurationLimitExceeded:
                assert time.monotonic() < deadline


def test_creating_them_requires_the_temporary_privilege(node: Server) -> None:
    with node.connect() as admin:
        admin.execute("create role maker login")
        admin.execute("revoke temporary on database postgres from public")
        try:
            with node.connect(user="maker") as connection:
                with pytest.raises(
                    errors.InsufficientPrivilege, match="permission denied to create temporary tables in"
                ):
                    connection.execute("create temp table t (a int)")
                admin.execute("grant temp on database postgres to maker")
                connection.execute("create temp table t (a int)")
                connection.execute("insert into t values (1)")
                admin.execute("revoke temp on database postgres from maker")
                assert value(connection, "select a from t") == 1
                with pytest.raises(errors.InsufficientPrivilege):
                    connection.execute("create temp table u (a int)")
        finally:
            admin.execute("grant temporary on database postgres to public")
            admin.execute("drop role maker")


def test_temporary_tables_in_historical_reads(node: Server) -> None:
    """Their current rows can be joined with historical rows of permanent tables, and they can store such rows."""
    with node.connect() as connection:
        connection.execute("create table if not exists changing (a int primary key, b int)")
        connection.execute("insert into changing values (1, 10), (2, 20)")
        as_of = value(connection, "select max(position) from sys.journal")
        connection.execute("update changing set b = 0")
        connection.execute("create temp table wanted (a int)")
        connection.execute("insert into wanted values (2)")
        assert value(connection, f"select b from changing join wanted using (a) as of position {as_of}") == 20
        connection.execute(f"begin as of position {as_of}")
        connection.execute("insert into wanted select b from changing")
        with pytest.raises(errors.ReadOnlySqlTransaction):
            connection.execute("update changing set b = 1")
        connection.execute("rollback")


def test_prepared_statements_use_the_recreated_table(node: Server) -> None:
    """Batches and plans cached for one table are not reused for a later table of the same name."""
    with node.connect() as connection:
        connection.prepare_threshold = 0
        for number in range(3):
            connection.execute("create temp table t (a int primary key, b text)")
            for key in range(3):
                connection.execute("insert into t values (%s, %s)", (key, f"{number}"))
            assert connection.execute("select b from t where a = %s", (1,)).fetchall() == [(f"{number}",)]
            connection.execute("drop table t")


def test_temporary_view_is_dropped_with_its_base_table(node: Server) -> None:
    """A temporary view is dropped with the relations that it reads, even if another session drops them."""
    with node.connect() as connection, node.connect() as other:
        other.execute("create table base (a int)")
        connection.execute("create temp view over_base as select a from base")
        connection.execute("create temp view over_that as select a from over_base")
        connection.execute("create temp table kept (a int)")
        other.execute("drop table base")
        for name in ("over_base", "over_that"):
            with pytest.raises(errors.UndefinedTable):
                connection.execute(f"select * from {name}")
        assert value(connection, "select count(*) from kept") == 0
        listed = connection.execute(f"select relname from pg_class where oid >= {FIRST_TEMPORARY_OID}").fetchall()
        assert listed == [("kept",)]


def test_many_rows(node: Server) -> None:
    """Scans in both directions, by index and in chunks, over rows that several transactions have written."""
    with node.connect() as connection:
        connection.execute("create temp table t (a int primary key, b int)")
        connection.execute("create index on t (b)")
        connection.execute("insert into t select i, -i from generate_series(1, 5000, 2) i")
        connection.execute("insert into t select i, -i from generate_series(2, 5000, 2) i")
        connection.execute("delete from t where a % 10 = 0")
        expected = [number for number in range(1, 5001) if number % 10]
        for order, answer in (("a", expected), ("a desc", expected[::-1]), ("b", expected[::-1]), ("b desc", expected)):
            assert [row[0] for row in connection.execute(f"select a from t order by {order}")] == answer
        with connection.transaction():
            connection.execute("delete from t where a < 4990")
            connection.execute("insert into t values (0, 1)")
            left = [*[number for number in expected[::-1] if number >= 4990], 0]
            assert [row[0] for row in connection.execute("select a from t order by a desc")] == left
