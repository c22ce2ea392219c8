"""Interleavings of two or three sessions match PostgreSQL in blocking, results and errors at every step.

The fixed cases are in `interleavings.txt`, where each line is a session number and a statement. After each step, the
transcript records in session order the results of the statements that finished and which ones are still blocked.
Blocking is detected with pg_blocking_pids, so the tests do not depend on timing.

Further cases are generated at random. Steps run on PostgreSQL one at a time, each in a session that is not blocked.
Boreal must then give the same transcript and end with the same table contents. `make fuzz` generates new cases.
"""

from __future__ import annotations

import random
import select
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest
from psycopg import pq

from frontend.offload.offloadable import TEXT_HERE_MAX
from tests.oracle import Oracle
from tests.server import Server
from tests.tiers import seeds

_SETUP = """
DROP SCHEMA IF EXISTS turns CASCADE;
CREATE SCHEMA turns;
SET search_path = turns;
CREATE TABLE t (id int PRIMARY KEY, v int);
INSERT INTO t VALUES (1, 10), (2, 20), (3, 30);
CREATE TABLE u (id int PRIMARY KEY, k int UNIQUE, v int);
INSERT INTO u VALUES (1, 1, 10), (2, 2, 20);
CREATE TABLE pa (id int PRIMARY KEY, n int);
INSERT INTO pa VALUES (1, 0), (2, 0);
CREATE TABLE ch (id int PRIMARY KEY, p int REFERENCES pa);
INSERT INTO ch VALUES (1, 1);
CREATE TABLE ca (id int PRIMARY KEY, p int REFERENCES pa ON DELETE CASCADE, v int);
INSERT INTO ca VALUES (1, 2, 0);
CREATE TABLE de (id int PRIMARY KEY, p int REFERENCES pa DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE unused ();
CREATE TABLE q (id int PRIMARY KEY, done bool);
INSERT INTO q SELECT i, false FROM generate_series(1, 4) i;
"""
_TABLES = ("t", "u", "pa", "ch", "ca", "de", "q")
_STABLE_SECONDS_MAX = 60.0
_ENDS = " -- ends"
"""Suffix for a statement that blocks but then finishes without another session's help."""

_FREES = " -- frees all"
"""Suffix for a statement that ends all waits. A cluster releases a transaction's advisory locks after its COMMIT."""

_IN_WORKER = " -- in a forked worker"
"""Suffix for a statement that must run in a forked worker, which sees row locks as of the fork.

The statement is padded with a comment that makes it too long to be parsed inline.
"""
_LONG_COMMENT = f" /* {'x' * TEXT_HERE_MAX} */"


def cases() -> Iterator[object]:
    text = Path(__file__).with_name("interleavings.txt").read_text()
    for block in text.strip().split("\n\n"):
        name, *lines = block.splitlines()
        yield pytest.param([(int(line[0]), line[2:]) for line in lines], id=name)


class _Actor:
    """A session that runs one statement at a time, asynchronously."""

    def __init__(self, dsn: str) -> None:
        connection = psycopg.connect(dsn, autocommit=True)
        connection.execute("SET search_path = turns")
        # PostgreSQL aborts the first session that checks for a deadlock. A case can raise the timeout to spare a
        # session.
        connection.execute("SET deadlock_timeout = '10ms'")
        self._connection = connection
        self.process = connection.info.backend_pid
        self.socket = connection.fileno()
        self.is_busy = False
        self.answer = ""

    def send(self, sql: str) -> None:
        if sql.endswith(_IN_WORKER):
            sql += _LONG_COMMENT
        self._connection.pgconn.send_query(sql.encode())
        self.is_busy = True
        self.answer = ""

    def poll(self) -> None:
        """Consume any results that have arrived, without blocking."""
        pgconn = self._connection.pgconn
        pgconn.consume_input()
        while self.is_busy and not pgconn.is_busy():
            result = pgconn.get_result()
            if result is None:
                self.is_busy = False
            elif result.status == pq.ExecStatus.FATAL_ERROR:
                self.answer += (result.error_field(pq.DiagnosticField.SQLSTATE) or b"lost").decode()
            else:
                rows = [
                    [result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)
                ]
                shown = [" ".join("-" if value is None else value.decode() for value in row) for row in rows]
                self.answer += (result.command_status or b"").decode() + "".join(f" ({row})" for row in shown)

    def close(self) -> None:
        self._connection.close()


class Stage:
    """Three sessions, on one server or on the nodes of a region (tests/cluster/test_region_locks.py)."""

    def __init__(self, dsns: list[str]) -> None:
        with psycopg.connect(dsns[0], autocommit=True) as connection:
            connection.execute(_SETUP, prepare=False)
        self._observer = psycopg.connect(dsns[-1], autocommit=True)
        self._actors = {number: _Actor(dsns[(number - 1) % len(dsns)]) for number in (1, 2, 3)}
        self._nodes = [psycopg.connect(dsn, autocommit=True) for dsn in dict.fromkeys(dsns) if len(dsns) > 1]

    def run(self, steps: list[tuple[int, str]]) -> list[str]:
        """Run the steps and return their transcript."""
        told = []
        for number, sql in steps:
            actor = self._actors[number]
            assert not actor.is_busy, "it still waits"
            waited = {each for each, other in self._actors.items() if other.is_busy}
            actor.send(sql.removesuffix(_ENDS))
            self._wait_until_stable(must_end=actor if sql.endswith(_ENDS) else None)
            for each in waited if sql.endswith(_FREES) else ():
                self._wait_until_stable(must_end=self._actors[each])
            if actor.is_busy:  # Let its deadlock check pass, so that the victim is the session that closes a cycle.
                time.sleep(0.05)
            told.append(f"{number} {sql}")
            for each in sorted({number} | waited):
                other = self._actors[each]
                told.append(f"    {each} {'waits' if other.is_busy else other.answer}")
        return told

    def idle(self) -> list[int]:
        """Return the numbers of the sessions that are not blocked."""
        return [number for number, actor in self._actors.items() if not actor.is_busy]

    def tables(self) -> list[str]:
        """Return the committed contents of each table."""
        rows = {name: self._observer.execute(f"SELECT * FROM turns.{name} ORDER BY 1").fetchall() for name in _TABLES}
        return [f"{name} {found}" for name, found in rows.items()]

    def _wait_until_stable(self, must_end: _Actor | None) -> None:
        """Wait until every statement has finished or is blocked by a wait that will not end by itself."""
        deadline = time.monotonic() + _STABLE_SECONDS_MAX
        while True:
            assert time.monotonic() < deadline, f"a statement neither ends nor waits for a lock: {self._blocked()}"
            select.select([actor.socket for actor in self._actors.values() if actor.is_busy], [], [], 0.005)
            for actor in self._actors.values():
                actor.poll()
            # Query before polling, so that a blocked statement that finishes in between is seen as finished.
            blocked = self._blocked()
            for actor in self._actors.values():
                actor.poll()
            busy = [actor for actor in self._actors.values() if actor.is_busy]
            if must_end in busy or _has_cycle(blocked):
                continue
            if all(blocked.get(actor.process) for actor in busy):
                # Make each node apply all commits, and the other nodes handle all that it has sent to them.
                for node in self._nodes:
                    node.execute("BEGIN; LOCK turns.unused IN ROW SHARE MODE; ROLLBACK")
                if blocked == self._blocked():
                    return

    def _blocked(self) -> dict[int, list[int]]:
        processes = [actor.process for actor in self._actors.values() if actor.is_busy]
        if not processes:
            return {}
        rows = self._observer.execute("SELECT p, pg_blocking_pids(p) FROM unnest(%s::int[]) p", (processes,)).fetchall()
        return {process: sorted(by) for process, by in rows if by}

    def close(self) -> None:
        for actor in self._actors.values():
            actor.close()
        self._observer.execute("DROP SCHEMA turns CASCADE")  # Other tests look for tables with these names.
        for connection in (self._observer, *self._nodes):
            connection.close()


def _has_cycle(blocked: dict[int, list[int]]) -> bool:
    """Check whether the wait-for graph has a cycle, that is, a deadlock that is not yet resolved."""
    for start in blocked:
        seen: set[int] = set()
        todo = list(blocked[start])
        while todo:
            process = todo.pop()
            if process == start:
                return True
            if process not in seen:
                seen.add(process)
                todo += blocked.get(process, [])
    return False


def transcript(dsns: list[str], steps: list[tuple[int, str]]) -> list[str]:
    stage = Stage(dsns)
    try:
        return stage.run(steps)
    finally:
        stage.close()


@pytest.mark.parametrize("steps", list(cases()))
def test_fixed_interleaving_matches_postgresql(boreal: Server, oracle: Oracle, steps: list[tuple[int, str]]) -> None:
    assert transcript([boreal.dsn], steps) == transcript([oracle.dsn], steps)


def test_at_least_80_cases_are_loaded() -> None:
    assert len(list(cases())) >= 80


def test_statement_is_retried_on_a_new_snapshot_after_a_lock_wait(boreal: Server) -> None:
    """This is a documented difference: PostgreSQL rechecks only the locked row after the wait."""
    found = transcript(
        [boreal.dsn],
        [(1, "BEGIN"), (1, "UPDATE t SET v = v + 10"), (2, "DELETE FROM t WHERE v = 20"), (1, "COMMIT")],
    )
    assert found[-1] == "    2 DELETE 1"


def test_as_of_follows_a_statement_that_failed_after_a_lock_wait(boreal: Server) -> None:
    steps = [(1, "BEGIN"), (1, "UPDATE t SET v = 0 WHERE id = 1"), (2, "UPDATE t SET v = 1 / v WHERE id = 1")]
    found = transcript(
        [boreal.dsn], [*steps, (1, "COMMIT"), (2, "SELECT count(*) FROM generate_series(1, 3) AS OF POSITION 1")]
    )
    assert (found[-3], found[-1]) == ("    2 22012", "    2 SELECT 1 (3)")


def test_lock_waiters_are_served_in_fifo_order(boreal: Server) -> None:
    """In PostgreSQL, the second waiter can get ahead of the first when both wake up."""
    found = transcript(
        [boreal.dsn],
        [
            (1, "BEGIN"),
            (1, "UPDATE t SET v = v * 2 WHERE id = 1"),
            (2, "UPDATE t SET v = v + 1 WHERE id = 1 RETURNING v"),
            (3, "UPDATE t SET v = v * 3 WHERE id = 1 RETURNING v"),
            (1, "COMMIT"),
        ],
    )
    assert found[-2:] == ["    2 UPDATE 1 (21)", "    3 UPDATE 1 (63)"]


# ── random interleavings ──────────────────────────────────────────────────────────────────────────────────────────

_SEEDS = seeds([*range(6), 421])  # 421 needs `_with_retry`.

_STATEMENTS = """
UPDATE t SET v = v + 1 WHERE id = {a} RETURNING v
UPDATE t SET v = v + 1 WHERE id = {a} RETURNING v
UPDATE t SET id = {b} WHERE id = {a}
INSERT INTO t VALUES ({a}, 0)
INSERT INTO t VALUES ({a}, 0) ON CONFLICT DO NOTHING
INSERT INTO t VALUES ({a}, 0) ON CONFLICT (id) DO UPDATE SET v = t.v + 100 RETURNING v
DELETE FROM t WHERE id = {a} RETURNING v
SELECT v FROM t WHERE id = {a} FOR {lock}
SELECT v FROM t WHERE id = {a} FOR {lock} NOWAIT
SELECT id, v FROM t WHERE id <= 2 ORDER BY id FOR UPDATE
SELECT * FROM t ORDER BY id
INSERT INTO u VALUES ({a}, {b}, 0)
INSERT INTO u VALUES ({a}, {b}, 0) ON CONFLICT (k) DO UPDATE SET v = u.v + 1 RETURNING id, v
UPDATE u SET k = {b} WHERE id = {a}
DELETE FROM u WHERE k = {a}
INSERT INTO pa VALUES ({a}, 0)
UPDATE pa SET n = n + 1 WHERE id = {a} RETURNING n
DELETE FROM pa WHERE id = {a}
SELECT n FROM pa WHERE id = {a} FOR {lock}
INSERT INTO ch VALUES ({a}, {b})
INSERT INTO ch VALUES ({a}, {b})
UPDATE ch SET p = {b} WHERE id = {a}
DELETE FROM ch WHERE id = {a}
INSERT INTO ca VALUES ({a}, {b}, 0)
UPDATE ca SET v = v + 1 WHERE id = {a}
INSERT INTO de VALUES ({a}, {b})
SELECT id FROM q WHERE NOT done ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED
UPDATE q SET done = true WHERE id = {a}
"""


class _Script:
    """Generator of random steps for three sessions: transactions, savepoints and contention on a few rows."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._statements = _STATEMENTS.strip().splitlines()
        self._savepoints: dict[int, list[str]] = {}  # Has an entry for each session in a transaction block.

    def step(self, idle: list[int]) -> tuple[int, str]:
        """Return (session number, statement) for a random one of the `idle` sessions."""
        choose = self._random
        number = choose.choice(idle)
        savepoints = self._savepoints.get(number)
        if savepoints is None:
            if choose.random() < 0.6:
                self._savepoints[number] = []
                return number, "BEGIN"
            return number, self._statement()
        what = choose.random()
        if what < 0.1:
            return self._end(number)
        if what < 0.2:
            savepoints.append(choose.choice("ab"))
            return number, f"SAVEPOINT {savepoints[-1]}"
        if what < 0.3 and savepoints:
            return number, f"ROLLBACK TO {choose.choice(savepoints)}"
        if what < 0.35 and savepoints:
            return number, f"RELEASE {savepoints.pop()}"
        if what < 0.38:
            return number, "SET CONSTRAINTS ALL IMMEDIATE"
        return number, self._statement()

    def last(self, idle: list[int]) -> tuple[int, str] | None:
        """Return a step that ends an idle session's open transaction, or None if there is none."""
        open_blocks = [number for number in idle if number in self._savepoints]
        return self._end(self._random.choice(open_blocks)) if open_blocks else None

    def _end(self, number: int) -> tuple[int, str]:
        del self._savepoints[number]
        return number, self._random.choice(("COMMIT", "COMMIT", "ROLLBACK"))

    def _statement(self) -> str:
        choose = self._random
        lock = choose.choice(("UPDATE", "NO KEY UPDATE", "SHARE", "KEY SHARE"))
        return choose.choice(self._statements).format(a=choose.randint(1, 4), b=choose.randint(1, 3), lock=lock)


def _need_one_new_key(waiting: str, other: str) -> bool:
    """Check whether two statements insert the same primary key into the table that has another unique key.

    The servers then differ, as `test_a_waiting_insert_has_not_taken_its_other_keys` shows.
    """
    return waiting.startswith("INSERT INTO u ") and waiting.split(",")[0] == other.split(",")[0]


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
@pytest.mark.parametrize("other", [2, 3])
@pytest.mark.parametrize("k", [2, 5])
def test_a_waiting_insert_has_not_taken_its_other_keys(
    boreal: Server, oracle: Oracle, end: str, other: int, k: int
) -> None:
    """The result is that of an insert that begins after the wait. In PostgreSQL, the other insert would wait for it."""
    before = [(3, "BEGIN"), (3, "INSERT INTO u VALUES (4, 3, 0)")]
    waiting, during = (1, "INSERT INTO u VALUES (3, 3, 0)"), [(other, f"INSERT INTO u VALUES (3, {k}, 0)"), (3, end)]
    found = transcript([boreal.dsn], [*before, waiting, *during, (1, "TABLE u ORDER BY id")])
    expected = transcript([oracle.dsn], [*before, *during, waiting, (1, "TABLE u ORDER BY id")])
    assert "    1 waits" in found
    assert _by_session(found) == _by_session(expected)


def random_interleaving(dsn: str, seed: int) -> tuple[list[tuple[int, str]], list[str]]:
    """Generate and run a random interleaving, and return (steps, transcript plus table contents)."""
    stage, script = Stage([dsn]), _Script(seed)
    steps: list[tuple[int, str]] = []
    told: list[str] = []
    try:
        # Stop when two sessions are blocked: PostgreSQL wakes the waiters for a row in no fixed order.
        while len(stage.idle()) > 1 and (
            step := script.step(stage.idle()) if len(steps) < 15 else script.last(stage.idle())
        ):
            waiting = [sql for number, sql in dict(steps).items() if number not in stage.idle()]
            if not any(_need_one_new_key(sql, step[1]) for sql in waiting):
                steps.append(step)
                told += stage.run([step])
        return steps, told + stage.tables()
    finally:
        stage.close()


@pytest.mark.fuzz(5)
@pytest.mark.parametrize("seed", _SEEDS)
def test_random_interleaving_matches_postgresql(boreal: Server, oracle: Oracle, seed: int) -> None:
    steps, expected = random_interleaving(oracle.dsn, seed)
    stage = Stage([boreal.dsn])
    try:
        found = stage.run(steps) + stage.tables()
    finally:
        stage.close()
    if found != expected:
        with closing(Stage([oracle.dsn])) as stage:
            retried = stage.run(_with_retry(steps, found, expected)) + stage.tables()
        assert _by_session(found) == _by_session(retried), (found, expected)


def _with_retry(steps: list[tuple[int, str]], found: list[str], expected: list[str]) -> list[tuple[int, str]]:
    """Move the first statement with a different result to the end of its lock wait. It must have waited.

    Boreal then runs the whole statement again, so it also finds a row that was deleted and inserted during the wait.
    """
    place = next(place for place, pair in enumerate(zip(found, expected, strict=False)) if pair[0] != pair[1])
    session = found[place].split()[0]
    ended = sum(not line.startswith(" ") for line in found[:place])
    began = max((at for at, step in enumerate(steps[:ended]) if str(step[0]) == session), default=ended)
    assert began < ended - 1, (found, expected)
    assert "waits" not in found[place] + expected[place], (found, expected)
    return [*steps[:began], *steps[began + 1 : ended], steps[began], *steps[ended:]]


def _by_session(lines: list[str]) -> list[str]:
    """Return a transcript without its waits, and without the order between sessions."""
    return sorted([line for line in lines if not line.endswith(" waits")], key=lambda line: line.split()[0])
