"""Advisory locks behave as in PostgreSQL.

Goal: lock ownership, the order of waiters and lock release all match. Method: each scenario runs on PostgreSQL and on
Boreal, and the results of all steps must be equal (`tests.compat.scenarios`).
"""

from __future__ import annotations

from contextlib import closing

import psycopg
import pytest

from tests.compat.scenarios import Stage
from tests.oracle import Oracle
from tests.server import Server

PLAYS = {
    "for the session": """
        a: SELECT pg_advisory_lock(1) | b: SELECT pg_try_advisory_lock(1) | a: SELECT pg_advisory_lock(1)
        a: SELECT pg_advisory_unlock(1)
        b: SELECT pg_try_advisory_lock(1) | locks | a: SELECT pg_advisory_unlock(1)
        b: SELECT pg_try_advisory_lock(1) | locks
        a: SELECT pg_advisory_unlock(1) | b: SELECT pg_advisory_unlock(1) | locks""",
    "survives transactions": """
        a: BEGIN | a: SELECT pg_advisory_lock(2) | a: ROLLBACK | a: BEGIN | a: SELECT 1 / 0 | a: ROLLBACK
        b: SELECT pg_try_advisory_lock(2)
        a- | b: SELECT pg_try_advisory_lock(2)""",
    "for the transaction": """
        a: BEGIN | a: SELECT pg_advisory_xact_lock(3) | b: SELECT pg_try_advisory_xact_lock(3)
        a: SELECT pg_advisory_unlock(3) | a: COMMIT
        b: SELECT pg_try_advisory_xact_lock(3) | a: SELECT pg_try_advisory_xact_lock(3) | locks""",
    "session and transaction lock on one key": """
        a: BEGIN | a: SELECT pg_advisory_xact_lock(4), pg_advisory_lock(4), pg_advisory_lock(4) | locks | a: COMMIT
        locks
        a: SELECT pg_advisory_unlock(4) | locks | a: SELECT pg_advisory_unlock(4) | a: SELECT pg_advisory_unlock(4)
        locks""",
    "an error ends those of the transaction": """
        a: BEGIN | a: SELECT pg_advisory_xact_lock(5), pg_advisory_lock(6) | a: SELECT 1 / 0
        b: SELECT pg_try_advisory_lock(5), pg_try_advisory_lock(6)
        a: ROLLBACK | locks""",
    "savepoints": """
        a: BEGIN | a: SELECT pg_advisory_xact_lock(7) | a: SAVEPOINT s
        a: SELECT pg_advisory_xact_lock(7), pg_advisory_xact_lock(8), pg_advisory_lock(9)
        a: SAVEPOINT t | a: SELECT pg_advisory_xact_lock(10) | a: RELEASE t | locks | a: ROLLBACK TO s | locks
        a: SELECT pg_advisory_xact_lock(8) | a: SELECT 1 / 0 | locks | a: ROLLBACK TO s | a: COMMIT | locks""",
    "shared": """
        a: SELECT pg_advisory_lock_shared(11) | b: SELECT pg_try_advisory_lock_shared(11)
        c: SELECT pg_try_advisory_lock(11)
        a: SELECT pg_advisory_unlock(11) | a: SELECT pg_advisory_unlock_shared(11)
        c: SELECT pg_try_advisory_lock(11) | b: SELECT pg_advisory_unlock_all()
        c: SELECT pg_try_advisory_xact_lock(11) | c: BEGIN | c: SELECT pg_try_advisory_xact_lock_shared(11)
        c: SELECT pg_advisory_xact_lock(11) | locks""",
    "keys": """
        a: SELECT pg_advisory_lock(-1), pg_advisory_lock(4294967298), pg_advisory_lock(1, 2), pg_advisory_lock(-1, \
-1), pg_advisory_lock(2147483648) | locks
        b: SELECT pg_try_advisory_lock(1, 2), pg_try_advisory_lock(2, 1), pg_try_advisory_lock(4294967298), \
pg_try_advisory_lock(0, 2)
        a: SELECT pg_advisory_lock(NULL), pg_try_advisory_lock(1, NULL)""",
    "waiting in order": """
        a: SELECT pg_advisory_lock(12) | b! SELECT pg_advisory_lock(12) | c! SELECT pg_advisory_lock(12) | locks
        a: SELECT pg_advisory_unlock(12)
        b. | locks | b: SELECT pg_advisory_unlock(12) | c. | locks""",
    "sharers behind a waiter": """
        a: SELECT pg_advisory_lock_shared(13) | b! SELECT pg_advisory_lock(13) | c! SELECT pg_advisory_lock_shared(13)
        d: SELECT pg_try_advisory_lock_shared(13)
        a: SELECT pg_advisory_unlock_shared(13) | b. | locks | b: SELECT pg_advisory_unlock(13) | c.""",
    "a waiter sees what it has waited for": """
        a: CREATE TABLE IF NOT EXISTS advisory_counter (n int) | a: TRUNCATE advisory_counter | a: BEGIN
        a: SELECT pg_advisory_xact_lock(14)
        b: BEGIN | b! SELECT pg_advisory_xact_lock(14) | a: INSERT INTO advisory_counter VALUES (1) | a: COMMIT | b.
        b: SELECT n FROM advisory_counter | b: COMMIT | a: DROP TABLE advisory_counter""",
    "disconnected session": """
        a: SELECT pg_advisory_lock(15) | b! SELECT pg_advisory_lock(15) | a- | b. | locks""",
    "lock_timeout": """
        a: SELECT pg_advisory_lock(16) | b: SET lock_timeout = '50ms' | b: SELECT pg_advisory_lock(16) | locks
        b: SET lock_timeout = 0
        b: SET statement_timeout = '50ms' | b: SELECT pg_advisory_lock(16) | locks""",
    "deadlock": """
        a: SET deadlock_timeout = '10s' | b: SET deadlock_timeout = '10ms' | a: SELECT pg_advisory_lock(17)
        b: SELECT pg_advisory_lock(18)
        a! SELECT pg_advisory_lock(18) | b: SELECT pg_advisory_lock(17) | b: SELECT pg_advisory_unlock(18) | a.""",
    "a circle of three": """
        a: SET deadlock_timeout = '10s' | b: SET deadlock_timeout = '10s' | c: SET deadlock_timeout = '10ms'
        a: SELECT pg_advisory_lock(19) | b: SELECT pg_advisory_lock(20) | c: SELECT pg_advisory_lock(21)
        a! SELECT pg_advisory_lock(20) | b! SELECT pg_advisory_lock(21) | c: SELECT pg_advisory_lock(19) | c- | b.
        b- | a.""",
    "a circle of rows and locks": """
        a: CREATE TABLE IF NOT EXISTS advisory_row (n int) | a: INSERT INTO advisory_row VALUES (1)
        a: SET deadlock_timeout = '10ms'
        b: SET deadlock_timeout = '60s' | a: BEGIN | a: UPDATE advisory_row SET n = 2 | b: SELECT pg_advisory_lock(25)
        b! UPDATE advisory_row SET n = n + 1 | a: SELECT pg_advisory_lock(25) | a: ROLLBACK | b.
        b: SELECT pg_advisory_unlock(25)
        a: SELECT n FROM advisory_row | a: DROP TABLE advisory_row""",
    "as job queues take them": """
        a: CREATE TABLE advisory_job (id int PRIMARY KEY, done bool)
        a: INSERT INTO advisory_job SELECT g, false FROM generate_series(1, 9) g
        b: SELECT pg_advisory_lock(1), pg_advisory_lock(2)
        a: SELECT id FROM advisory_job WHERE pg_try_advisory_lock(id) ORDER BY id LIMIT 1 | locks
        a: SELECT pg_advisory_unlock_all()
        a: SELECT id FROM advisory_job WHERE id IN (WITH j AS MATERIALIZED (SELECT id FROM advisory_job WHERE NOT done \
ORDER BY id LIMIT 5) \
            SELECT id FROM j WHERE pg_try_advisory_lock(id) LIMIT 1) | locks
        a: UPDATE advisory_job SET done = true WHERE id = 1 AND NOT done AND pg_try_advisory_lock(id)
        a: UPDATE advisory_job SET done = true WHERE id = 4 AND NOT done AND pg_try_advisory_lock(id)
        a: DELETE FROM advisory_job WHERE NOT pg_try_advisory_xact_lock(id) | locks
        a: SELECT CASE WHEN pg_try_advisory_xact_lock(2) THEN 'had' ELSE 'busy' END, \
count(*) FILTER (WHERE pg_try_advisory_xact_lock(id)) FROM advisory_job
        a: SELECT id FROM advisory_job WHERE pg_advisory_unlock(id) ORDER BY id | locks | a: DROP TABLE advisory_job""",
    "DISCARD ALL": "a: SELECT pg_advisory_lock(22), pg_advisory_lock_shared(23) | a: DISCARD ALL | locks",
    "READ ONLY": "a: BEGIN READ ONLY | a: SELECT pg_advisory_xact_lock(24) | locks | a: COMMIT | locks",
    "of rows": """
        a: SELECT count(pg_advisory_lock(g)) FROM generate_series(100, 104) g | locks
        a: SELECT pg_advisory_unlock(g) FROM generate_series(103, 106) g
        a: SELECT pg_advisory_unlock_all() IS NULL | locks""",
}  # fmt: skip


def run_scenario(dsn: str, play: str) -> list[object]:
    stage = Stage(lambda: psycopg.connect(dsn, autocommit=True))
    with closing(stage):
        return stage.play(play)


@pytest.mark.parametrize("name", PLAYS)
def test_scenario_matches_postgresql(boreal: Server, oracle: Oracle, name: str) -> None:
    assert run_scenario(boreal.dsn, PLAYS[name]) == run_scenario(oracle.dsn, PLAYS[name])


def test_retried_statement_holds_its_advisory_lock_once(boreal: Server) -> None:
    """The statement takes an advisory lock and then waits for a row lock.

    PostgreSQL re-evaluates the condition after the wait and so holds the advisory lock twice.
    """
    stage = Stage(boreal.connect)
    with closing(stage):
        stage.play("a: CREATE TABLE advisory_again (n int) | a: INSERT INTO advisory_again VALUES (1)")
        stage.play("a: BEGIN | a: UPDATE advisory_again SET n = 2")
        stage.play("b! UPDATE advisory_again SET n = n + 1 WHERE pg_try_advisory_lock(1) | a: COMMIT")
        assert stage.play("b. | b: SELECT pg_advisory_unlock(1) | locks") == [["UPDATE 1"], [(True,)], []]
        assert stage.play("a: SELECT n FROM advisory_again | a: DROP TABLE advisory_again")[0] == [(3,)]


def test_canceled_statement_leaves_the_wait_queue(boreal: Server) -> None:
    stage = Stage(boreal.connect)
    with closing(stage):
        stage.play("a: SELECT pg_advisory_lock(1) | b! SELECT pg_advisory_lock(1)")
        stage.session("b").cancel()
        assert stage.play("b.") == [[("57014", "canceling statement due to user request")]]
        assert stage.play("locks | a: SELECT pg_advisory_unlock(1) | locks")[-1] == []


def test_pg_blocking_pids_reports_the_lock_holder(boreal: Server) -> None:
    stage = Stage(boreal.connect)
    with closing(stage):
        stage.play("a: SELECT pg_advisory_lock(1) | b! SELECT pg_advisory_lock(1)")
        first, second = (stage.session(name).info.backend_pid for name in "ab")
        assert stage.play(f"c: SELECT pg_blocking_pids({second}), pg_blocking_pids({first})") == [[([first], [])]]
        stage.play("a- | b.")


def test_lock_is_held_until_commit_completes_after_disconnect(boreal: Server) -> None:
    """If a client sends COMMIT and disconnects, the next lock holder sees the committed row."""
    with boreal.connect() as other:
        other.execute("create table if not exists advisory_left (n int primary key)")
        other.execute("truncate advisory_left")
        for number in range(20):
            client = boreal.connect()
            client.execute("begin")
            client.execute("select pg_advisory_xact_lock(1)")
            client.execute("insert into advisory_left values (%s)", (number,))
            client.pgconn.send_query(b"commit")
            client.pgconn.flush()
            client.pgconn.finish()
            other.execute("select pg_advisory_lock(1)")
            assert other.execute("select count(*) from advisory_left").fetchone() == (number + 1,)
            other.execute("select pg_advisory_unlock(1)")
        other.execute("drop table advisory_left")
