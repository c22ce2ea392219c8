"""Tests of pg_stat_user_tables: live rows, rows written, and when a table was last analyzed.

Goal: the numbers are those that PostgreSQL's documentation specifies.

Method: run a workload with known numbers, and check that the functions behind the view agree with the view.
"""

from __future__ import annotations

from collections.abc import Iterator

import psycopg
import pytest

from tests.oracle import Oracle
from tests.server import Server

COLUMNS = "n_live_tup, n_tup_ins, n_tup_upd, n_tup_del, n_mod_since_analyze, analyze_count"
FUNCTIONS = ", ".join(
    f"pg_stat_get_{name}(relid)"
    for name in (
        "live_tuples", "tuples_inserted", "tuples_updated", "tuples_deleted", "mod_since_analyze", "analyze_count"
    )
)  # fmt: skip


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server() as server:
        yield server


def activity(connection: psycopg.Connection[tuple[object, ...]], table: str) -> tuple[object, ...]:
    found = connection.execute(
        f"select {COLUMNS}, ({COLUMNS}) = ({FUNCTIONS}) from pg_stat_user_tables where relname = %s", (table,)
    ).fetchone()
    assert found is not None
    assert found[-1]
    return found[:-1]


def test_rows_are_counted_as_they_are_written(server: Server) -> None:
    with server.connect() as connection:
        connection.execute("create table t (id int primary key, v int)")
        assert activity(connection, "t") == (0, 0, 0, 0, 0, 0)
        connection.execute("create index on t (v)")  # Index entries do not count as rows.
        connection.execute("insert into t select i, 0 from generate_series(1, 10) i")
        connection.execute("update t set v = 1 where id <= 4")
        connection.execute("delete from t where id > 7")
        assert activity(connection, "t") == (7, 10, 4, 3, 17, 0)
        connection.execute("begin")
        connection.execute("insert into t values (11, 0)")
        connection.execute("rollback")
        assert activity(connection, "t") == (7, 10, 4, 3, 17, 0)


def test_analyze_is_recorded(server: Server) -> None:
    with server.connect() as connection:
        connection.execute("create table a (id int primary key)")
        connection.execute("insert into a values (1), (2)")
        began = connection.execute("select clock_timestamp()").fetchone()
        connection.execute("analyze a")
        assert activity(connection, "a") == (2, 2, 0, 0, 0, 1)
        connection.execute("insert into a values (3)")
        assert activity(connection, "a") == (3, 3, 0, 0, 1, 1)
        when = connection.execute(
            "select last_analyze between %s and clock_timestamp(), last_autoanalyze, last_analyze = "
            "pg_stat_get_last_analyze_time(relid)"
            " from pg_stat_user_tables where relname = 'a'",
            began,
        )
        assert when.fetchone() == (True, None, True)


def test_rows_of_a_temporary_table_are_counted(server: Server) -> None:
    with server.connect() as connection:
        connection.execute("create temporary table mine (id int)")
        connection.execute("insert into mine values (1), (2)")
        assert activity(connection, "mine")[0] == 2


VALUES = [
    "create table v (id int primary key, kind text, price numeric(10,2), day date not null, secret int)",
    "insert into v select i, case when i % 2 = 0 then 'even' when i % 3 = 0 then 'third' else 'other' end, nullif(i % "
    "5, 0) * 1.5,"
    " date '2024-01-01' + i, 7 from generate_series(1, 300) i",
    "analyze v",
    "create role reader",
    "grant select (kind, price) on v to reader",
]
STATISTICS = (
    "select schemaname, tablename, attname, inherited, null_frac, n_distinct, most_common_vals::text, "
    "most_common_freqs,"
    " histogram_bounds::text, correlation is null from pg_stats where tablename = 'v' order by attname"
)


def test_values_are_shown_as_in_postgresql(server: Server, oracle: Oracle) -> None:
    """Compare pg_stats for a table small enough to be sampled completely.

    The view is read as the table's owner, and as a role that may select two columns.
    """
    answers = []
    with server.connect() as here, psycopg.connect(oracle.dsn, autocommit=True) as there:
        for connection in (here, there):
            for statement in VALUES:
                connection.execute(statement.encode())
            found = [connection.execute(STATISTICS).fetchall()]
            connection.execute("set role reader")
            found.append(connection.execute(STATISTICS).fetchall())
            connection.execute("reset role")
            connection.execute("alter table v enable row level security")
            connection.execute("set role reader")
            found.append(connection.execute(STATISTICS).fetchall())
            connection.execute("reset role")
            connection.execute("drop table v")
            connection.execute("drop role reader")
            answers.append(found)
    assert [len(rows) for rows in answers[1]] == [5, 2, 0]
    for ours, theirs in zip(*answers, strict=True):
        for row, expected in zip(ours, theirs, strict=True):
            assert list(row) == list(expected)
