"""Tests that prepared range statements try the inline fast path, and fall back to the general path if they run long.

Method: a driver that prepares statements runs the same ones over few and over many rows against a node. The expected
results and effects follow from the table contents.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from unittest.mock import Mock

import psycopg
import pytest

from frontend.services.plans.plan_cache import SKIPS_MAX, TRIES, PlannedStatement
from frontend.session.protocol.fast_path import PreparedBatch
from frontend.session.state.runner import Runner, TimeSliceExceeded
from tests.server import Server

pytestmark = pytest.mark.xdist_group("brief_statements")  # The tests share one table.

ROWS = 30_000
Connection = psycopg.Connection[tuple[object, ...]]


@pytest.fixture(scope="module")
def node(boreal: Server) -> Iterator[Server]:
    with boreal.connect() as connection:
        connection.execute("CREATE TABLE brief (a int, b int, c int NOT NULL DEFAULT 0, PRIMARY KEY (a, b))")
        connection.execute("INSERT INTO brief SELECT i %% 3, i FROM generate_series(0, %s) i", (ROWS - 1,))
    yield boreal
    with boreal.connect() as connection:
        connection.execute("DROP TABLE brief")


@pytest.fixture
def connection(node: Server) -> Iterator[Connection]:
    """Yield a connection that prepares every statement, in a transaction that is rolled back afterward."""
    with node.connect(autocommit=False, prepare_threshold=0) as found:
        yield found
        found.rollback()


def test_few_and_many_rows(connection: Connection) -> None:
    query = "SELECT b FROM brief WHERE a = %s AND b < %s ORDER BY b"
    for limit in (10, ROWS, 10, ROWS, 100) * TRIES:
        assert [b for (b,) in connection.execute(query, (1, limit))] == list(range(1, limit, 3))


def test_a_long_update_is_applied_only_once(connection: Connection) -> None:
    change = "UPDATE brief SET c = c + 1 WHERE a = %s AND b < %s"
    for _ in range(TRIES + 1):
        assert connection.execute(change, (2, 30)).rowcount == 10
        assert connection.execute(change, (2, ROWS)).rowcount == ROWS // 3
    query = "SELECT min(c), max(c), sum(c) FROM brief WHERE a = 2"
    assert connection.execute(query).fetchone() == (
        TRIES + 1,
        2 * (TRIES + 1),
        (TRIES + 1) * (ROWS // 3 + 10),
    )


@pytest.mark.parametrize(
    "statement",
    ["UPDATE brief SET c = c + 1 WHERE a = %s AND b < 9", "SELECT c FROM brief WHERE a = %s AND b < 9 FOR UPDATE"],
    ids=["update", "select"],
)
def test_waits_for_row_locks(node: Server, connection: Connection, statement: str) -> None:
    """The statement waits for the transaction that changed one of its rows, and then sees the change."""
    connection.execute(statement, (0,))
    connection.rollback()
    with node.connect(autocommit=False) as other:
        other.execute("UPDATE brief SET c = 100 WHERE a = 0 AND b = 3")
        done = threading.Event()

        def run() -> None:
            connection.execute(statement, (0,))
            done.set()

        waiter = threading.Thread(target=run)
        waiter.start()
        time.sleep(0.1)
        assert not done.is_set()
        other.commit()
        waiter.join(60)
    expected = 101 if statement.startswith("UPDATE") else 100
    assert connection.execute("SELECT c FROM brief WHERE a = 0 AND b = 3").fetchone() == (expected,)
    connection.rollback()
    connection.execute("UPDATE brief SET c = 0 WHERE a = 0 AND b = 3")
    connection.commit()


def test_waits_for_table_locks(node: Server, connection: Connection) -> None:
    """The statement waits while another transaction alters the table or holds a lock on it."""
    statement = "UPDATE brief SET c = c + 1 WHERE a = %s AND b < 9"
    connection.execute(statement, (0,))
    connection.rollback()
    with node.connect(autocommit=False) as other:
        other.execute("LOCK TABLE brief IN SHARE MODE")
        waiter = threading.Thread(target=connection.execute, args=(statement, (0,)))
        waiter.start()
        time.sleep(0.1)
        assert waiter.is_alive()
        other.rollback()
        waiter.join(60)
    assert connection.execute("SELECT sum(c) FROM brief WHERE a = 0 AND b < 9").fetchone() == (3,)


def test_autocommit_writes_are_applied_once_or_not_at_all(node: Server) -> None:
    change = "UPDATE brief SET c = c + 1 + 0 / (b - %s) WHERE a = 1 AND b < %s"
    with node.connect(prepare_threshold=0) as db:
        for limit in (30, 30, 6000, 30):
            assert db.execute(change, (-1, limit)).rowcount == limit // 3
            with pytest.raises(psycopg.errors.DivisionByZero):
                db.execute(change, (28, 30))
    with node.connect() as db:  # It would wait for a lock that an abandoned attempt has left behind.
        assert db.execute("SELECT sum(c) FROM brief WHERE a = 1").fetchone() == (2030,)
        db.execute("UPDATE brief SET c = 0 WHERE a = 1 AND c > 0")


def test_errors_are_reported_as_on_the_general_path(connection: Connection) -> None:
    query = "SELECT 1 / (b - %s) FROM brief WHERE a = 0 AND b < 9"
    assert len(connection.execute(query, (1,)).fetchall()) == 3
    with pytest.raises(psycopg.errors.DivisionByZero):
        connection.execute(query, (3,))
    with pytest.raises(psycopg.errors.InFailedSqlTransaction):
        connection.execute(query, (1,))


@pytest.mark.parametrize("uses_cpu", [False, True])
def test_only_cpu_time_makes_a_statement_long(uses_cpu: bool) -> None:
    def batches(state: object) -> Iterator[list[int]]:
        for number in range(3):
            end = time.thread_time() + 0.01
            while uses_cpu and time.thread_time() < end:
                pass
            time.sleep(0.01)
            yield [number]

    runner, planned = Mock(), Mock(tries=TRIES)
    runner.session.replies.worker_side, planned.compiled.run = None, batches
    if uses_cpu:
        with pytest.raises(TimeSliceExceeded):
            Runner.run_short(runner, planned, Mock())
    else:
        assert Runner.run_short(runner, planned, Mock()) == [0, 1, 2]
    assert planned.tries == TRIES - uses_cpu


def test_a_statement_forked_while_reading_the_clock_continues(monkeypatch: pytest.MonkeyPatch) -> None:
    """A worker that started the statement again would return to the event loop, and run other sessions' tasks."""
    runner, planned, readings = Mock(), Mock(), iter([(0.0, None), (1.0, Mock())])

    def clock() -> float:
        seconds, runner.session.replies.worker_side = next(readings)
        return seconds

    monkeypatch.setattr("frontend.session.state.runner.UNMEASURED_SECONDS", -1.0)
    monkeypatch.setattr("frontend.session.state.runner.thread_time", clock)
    runner.session.replies.worker_side, planned.compiled.run.return_value = None, [[1], [2]]
    assert Runner.run_short(runner, planned, Mock()) == [1, 2]


def test_a_plan_that_was_long_is_tried_again() -> None:
    batch = PreparedBatch(Mock(), 0)
    batch.planned = PlannedStatement.__new__(PlannedStatement)
    batch.planned.tries, batch.planned.skips = 0, SKIPS_MAX
    assert [batch.may_run() for _ in range(SKIPS_MAX + 2)] == [False] * SKIPS_MAX + [True, True]
