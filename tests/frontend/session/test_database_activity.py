"""Tests that the counters of pg_stat_database match PostgreSQL's.

Method: run the same transactions on Boreal and PostgreSQL, over both query protocols, and compare the counter deltas.
PostgreSQL also counts catalog rows and rows written by rolled-back transactions, so the workload writes neither.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

import psycopg
import pytest

from tests.oracle import Oracle
from tests.server import Server

Connection = psycopg.Connection[tuple[object, ...]]

COLUMNS = "xact_commit, xact_rollback, tup_inserted, tup_updated, tup_deleted, deadlocks, conflicts, sessions"
COUNTED = f"SELECT {COLUMNS} FROM pg_stat_database WHERE datname = 'postgres'"
CONNECTED = "SELECT count(*) FROM pg_stat_activity WHERE datname = 'postgres' AND backend_type = 'client backend'"
BY_FUNCTIONS = """SELECT pg_stat_get_db_xact_commit(oid) - xact_commit, \
pg_stat_get_db_xact_rollback(oid) - xact_rollback,
    pg_stat_get_db_tuples_inserted(oid) - tup_inserted, pg_stat_get_db_tuples_updated(oid) - tup_updated,
    pg_stat_get_db_tuples_deleted(oid) - tup_deleted, pg_stat_get_db_sessions(oid) - sessions
    FROM pg_database d JOIN pg_stat_database s ON d.oid = s.datid WHERE s.datname = 'postgres'"""


def run_workload(work: Connection) -> None:
    """Run transactions that end in each of the possible ways."""

    def failing(*statements: str) -> None:
        for statement in statements[:-1]:
            work.execute(statement)
        with pytest.raises(psycopg.Error):
            work.execute(statements[-1])

    work.execute("INSERT INTO t SELECT n, n FROM generate_series(1, 10) n")
    work.execute("SELECT * FROM t")
    work.execute("SELECT v FROM t WHERE id = %s", (3,))
    for number in range(8):  # Prepared first, then run on the fast path.
        work.execute("SELECT v FROM t WHERE id = %s", (number,), prepare=True)
        work.execute("UPDATE t SET v = v + 1 WHERE id = %s", (number,), prepare=True)
    work.execute("UPDATE t SET v = 0 WHERE id > 7")
    work.execute("DELETE FROM t WHERE id > 8")
    failing("SELECT 1 / 0")
    failing("INSERT INTO t VALUES (1 / 0, 1)")
    for statement in ("BEGIN", "INSERT INTO t VALUES (20, 1)", "SELECT 1", "COMMIT"):
        work.execute(statement)
    for statement in ("BEGIN", "SELECT v FROM t", "ROLLBACK"):
        work.execute(statement)
    work.execute("BEGIN")
    work.execute("COMMIT")
    failing("BEGIN", "SELECT 1 / 0")
    work.execute("COMMIT")
    work.execute("SELECT 1; SELECT 2; SELECT 3")
    with work.pipeline():
        work.execute("SELECT 1")
        work.execute("SELECT 2")


def counter_deltas(connect: Callable[[str], Connection]) -> tuple[int, ...]:
    """Return the counter deltas caused by `run_workload`, minus those of a login alone.

    PostgreSQL flushes a session's statistics at the latest when the session ends. The observer connects to another
    database so that its own queries are not counted.
    """
    with connect("postgres") as work:
        work.execute("CREATE DATABASE observer")
        work.execute("CREATE TABLE t (id int PRIMARY KEY, v int)")
    with connect("observer") as observer:

        def counted() -> tuple[int, ...]:
            while observer.execute(CONNECTED).fetchone() != (0,):
                time.sleep(0.01)
            (row,) = observer.execute(COUNTED).fetchall()
            return tuple(int(str(value)) for value in row)

        before = counted()
        connect("postgres").close()
        between = counted()
        with connect("postgres") as work:
            run_workload(work)
        after = counted()
        return tuple(new - 2 * middle + old for new, middle, old in zip(after, between, before, strict=True))


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server() as server:
        yield server


def test_counters_match_postgresql(server: Server) -> None:
    with Oracle() as oracle:
        there = counter_deltas(lambda database: psycopg.connect(oracle.dsn, dbname=database, autocommit=True))
    assert counter_deltas(lambda database: server.connect(dbname=database)) == there


def test_rows_of_dropped_tables_still_count(server: Server) -> None:
    with server.connect() as connection:
        (before,) = connection.execute(COUNTED).fetchall()
        connection.execute("CREATE TABLE gone AS SELECT generate_series(1, 100) n")
        connection.execute("TRUNCATE gone")
        connection.execute("INSERT INTO gone VALUES (1)")
        connection.execute("DROP TABLE gone")
        (after,) = connection.execute(COUNTED).fetchall()
        assert int(str(after[2])) - int(str(before[2])) == 101
        assert connection.execute(BY_FUNCTIONS).fetchone() == (0,) * 6
