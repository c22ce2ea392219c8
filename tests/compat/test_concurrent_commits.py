"""A statement during which another transaction commits acts on the latest rows, as in PostgreSQL.

Method: each statement stops at an advisory lock after it has taken its snapshot. The holder of the lock makes each of
the changes in turn, and commits. The answer and the final rows must be PostgreSQL's. Under REPEATABLE READ, Boreal may
fail with 40001 instead.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager
from typing import Any

import psycopg
import pytest

from tests.oracle import Oracle
from tests.server import Server
from tests.tiers import needs_full_node

pytestmark = pytest.mark.long

Connection = psycopg.Connection[Any]

SETUP = """
DROP SCHEMA IF EXISTS slow CASCADE; CREATE SCHEMA slow;
CREATE TABLE p (id int PRIMARY KEY, k int, r int4range, v int, EXCLUDE USING gist (r WITH &&));
CREATE UNIQUE INDEX ON p (abs(k)); CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p); CREATE INDEX ON c (p);
CREATE FUNCTION add(int) RETURNS bool LANGUAGE plpgsql
  AS 'BEGIN INSERT INTO p VALUES ($1); RETURN true; EXCEPTION WHEN unique_violation THEN RETURN false; END'
"""
RESET = """DELETE FROM c; DELETE FROM p; INSERT INTO p VALUES (1, 1, '[1,2)', 0), (2, 2, '[2,3)', 0);
INSERT INTO c VALUES (1, 2)"""
GATE = "pg_advisory_xact_lock(66)"
STATEMENTS = (
    *[
        f"INSERT INTO p SELECT {row} FROM {GATE} {action} RETURNING id"
        for row in ("1", "5, 1", "5, 5, '[0,2)'")
        for action in ("", "ON CONFLICT DO NOTHING")
    ],
    f"INSERT INTO p SELECT 1 FROM {GATE} ON CONFLICT (id) DO UPDATE SET v = p.v + 1 RETURNING v",
    f"SELECT add(1) FROM {GATE}",
    f"SELECT v FROM p WHERE id = 1 AND {GATE} IS NOT NULL FOR SHARE",
    f"INSERT INTO c VALUES (2, 2); SELECT v FROM p WHERE id = 2 AND {GATE} IS NOT NULL FOR SHARE",
    f"DELETE FROM p WHERE id = 2 AND {GATE} IS NOT NULL RETURNING id",
)
CHANGES = (
    "DELETE FROM p WHERE id = 1",
    "UPDATE p SET id = 9 WHERE id = 1",
    "UPDATE p SET k = 9 WHERE id = 1",
    "UPDATE p SET r = '[9,10)' WHERE id = 1",
    "UPDATE p SET v = 9",
    "DELETE FROM c",
    "UPDATE c SET p = 1",
)


@contextmanager
def sessions(dsn: str) -> Iterator[tuple[Connection, Connection]]:
    options: dict[str, Any] = {"autocommit": True, "options": "-c search_path=slow"}
    with psycopg.connect(dsn, **options) as first, psycopg.connect(dsn, **options) as second:
        first.execute(SETUP)
        yield first, second
        first.execute("DROP SCHEMA slow CASCADE")


def answer(connection: Connection, level: str, statements: str) -> object:
    try:
        connection.execute(f"BEGIN ISOLATION LEVEL {level}")
        rows = [connection.execute(each) for each in statements.split(";")][-1].fetchall()
        connection.execute("COMMIT")
    except psycopg.Error as error:
        connection.execute("ROLLBACK")
        return error.sqlstate
    return rows


def until_blocked(running: Future[Any], process_id: int, monitor: Connection) -> None:
    while not monitor.execute("SELECT unnest(pg_blocking_pids(%s))", [process_id]).fetchall():
        assert not wait([running], 0.002).done, running.result()


def outcomes(dsn: str, level: str, statement: str) -> Iterator[tuple[object, object]]:
    with ThreadPoolExecutor() as pool, sessions(dsn) as (slow, other):
        for change in CHANGES:
            other.execute(RESET)
            other.execute(f"BEGIN; SELECT {GATE}")
            running = pool.submit(answer, slow, level, statement)
            until_blocked(running, slow.info.backend_pid, other)
            other.execute(f"{change}; COMMIT")
            yield running.result(), other.execute("SELECT * FROM p ORDER BY id").fetchall()


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
@pytest.mark.parametrize("statement", STATEMENTS)
def test_a_commit_during_the_statement(boreal: Server, oracle: Oracle, statement: str, level: str) -> None:
    ours, theirs = [list(outcomes(server.dsn, level, statement)) for server in (boreal, oracle)]
    for change, found, expected in zip(CHANGES, ours, theirs, strict=True):
        if level == "READ COMMITTED" or "40001" not in (found[0], expected[0]):
            assert found == expected, change


def test_a_key_that_was_removed_again_leaves_the_entries_of_another_row(boreal: Server) -> None:
    with sessions(boreal.dsn) as (first, second):
        first.execute("INSERT INTO p VALUES (1)")
        first.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; INSERT INTO c VALUES (1, 1); DELETE FROM c")
        second.execute("INSERT INTO c VALUES (1, 1)")
        with pytest.raises(psycopg.errors.SerializationFailure):
            first.execute("COMMIT")
        with pytest.raises(psycopg.errors.ForeignKeyViolation):
            first.execute("DELETE FROM p")


def test_an_entry_that_was_removed_and_added_again_conflicts_with_a_serializable_read(boreal: Server) -> None:
    with sessions(boreal.dsn) as (first, second):
        first.execute("CREATE TABLE t (id int PRIMARY KEY, room int); CREATE INDEX ON t (room)")
        first.execute("INSERT INTO t SELECT g, g FROM generate_series(100, 2000) g; ANALYZE t")
        for each in (first, second):
            each.execute("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT count(*) FROM t WHERE room = 1")
        first.execute("INSERT INTO t VALUES (1, 1); UPDATE t SET room = 2 WHERE id = 1")
        first.execute("UPDATE t SET room = 1 WHERE id = 1")
        second.execute("INSERT INTO t VALUES (2, 1)")
        first.execute("COMMIT")
        with pytest.raises(psycopg.errors.SerializationFailure):
            second.execute("COMMIT")


@needs_full_node("in a cluster, advisory locks are granted in journal order")
def test_an_advisory_lock_upgrade_goes_before_its_waiters(boreal: Server, oracle: Oracle) -> None:
    for server in (oracle, boreal):
        with ThreadPoolExecutor() as pool, sessions(server.dsn) as (holder, waiter):
            holder.execute("BEGIN; SELECT pg_advisory_xact_lock_shared(66)")
            until_blocked(running := pool.submit(waiter.execute, f"SELECT {GATE}"), waiter.info.backend_pid, holder)
            holder.execute(f"SELECT {GATE}; COMMIT")
            running.result()
