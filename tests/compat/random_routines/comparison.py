"""Runs one random case on Boreal and on PostgreSQL, and compares every answer and the tables after each transaction.

Answers consist of rows, command tags, SQLSTATEs and notices. Triggers report in notices what they see, and so in which
order they fire.

Lock waits: while one session has a transaction open, another sends a statement to Boreal. If that does not wait, it
must not wait in PostgreSQL either. If it waits, the first transaction ends, and Boreal retries the statement from its
start. The expected answer is then PostgreSQL's for the two run one after the other. If only the statement's deferred
triggers and checks wait, only they are retried, so PostgreSQL runs the statement before that end and commits after it.
"""

from __future__ import annotations

import select
from collections import Counter
from typing import NamedTuple

import psycopg
from psycopg import pq
from psycopg.pq import DiagnosticField as Field

from tests.compat.random_routines.programs import TABLES, Program

SETTINGS = ("enable_seqscan", "enable_bitmapscan", "enable_hashjoin", "enable_mergejoin", "enable_sort", "jit")
"""Turned off in PostgreSQL, so that it visits rows in primary key order."""

TRANSACTIONS = 15
ANSWER_SECONDS_MAX = 300.0
_CONTENTS = "; ".join([f"SELECT * FROM {name} AS r ORDER BY r::text" for name in TABLES])
_BY_INDEX = "SELECT id FROM t WHERE v >= -100 ORDER BY v, id; SELECT id FROM t WHERE k > 0 ORDER BY k"
_UPDATED_CHILDREN = "SELECT WHERE pg_stat_get_xact_tuples_updated('c'::regclass) > 0"
_RECHECKS = """
CREATE FUNCTION recheck() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF NOT EXISTS (SELECT FROM t WHERE id = NEW.p) THEN RAISE NOTICE 'recheck'; END IF; RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER "RI_ConstraintTrigger_b" AFTER UPDATE ON c {} FOR EACH ROW WHEN (OLD.p = NEW.p)
EXECUTE FUNCTION recheck()
"""
_SPILL = "INSERT INTO log SELECT repeat('x', 400) FROM generate_series(1, 100); DELETE FROM log WHERE what LIKE 'x%'"


class Difference(Exception):
    """The servers have answered differently. The message is a script that reproduces it."""


class _Undecided(Exception):
    """A known difference may have had an effect, so the case ends here.

    Whenever a transaction updates a row that it has written, PostgreSQL checks the row's foreign key again. It thus
    locks the parent, and notices at another point that the parent is missing. `_RECHECKS` reports the latter.
    """


class Answer(NamedTuple):
    """The results of a message, each a SQLSTATE or (command tag, rows), and its notices."""

    results: list[object]
    notices: list[str]


class _Session:
    def __init__(self, dsn: str, setup: str) -> None:
        self.connection = psycopg.connect(dsn, autocommit=True)
        self.connection.execute(setup, prepare=False)
        self.pgconn = self.connection.pgconn
        self.pgconn.notice_handler = self._notice
        self._notices: list[str] = []

    def _notice(self, result: pq.abc.PGresult) -> None:
        self._notices.append((result.error_field(Field.MESSAGE_PRIMARY) or b"").decode())

    def send(self, sql: str, is_extended: bool = False) -> None:
        self._notices = []
        if is_extended:
            self.pgconn.send_query_params(sql.encode(), None)
        else:
            self.pgconn.send_query(sql.encode())

    def has_answer(self, seconds: float) -> bool:
        while self.pgconn.is_busy() and select.select([self.pgconn.socket], [], [], seconds)[0]:
            self.pgconn.consume_input()
        return not self.pgconn.is_busy()

    def answer(self) -> Answer:
        results: list[object] = []
        while self.has_answer(ANSWER_SECONDS_MAX):
            result = self.pgconn.get_result()
            if result is None:
                return Answer(results, self._notices)
            if result.status == pq.ExecStatus.FATAL_ERROR:
                # Boreal sends no result ahead of a COMMIT that fails.
                results = [(result.error_field(Field.SQLSTATE) or b"lost").decode()]
            else:
                columns = range(result.nfields)
                rows = [[result.get_value(row, column) for column in columns] for row in range(result.ntuples)]
                results.append((result.command_status, rows))
        return Answer([*results, "no answer"], self._notices)

    def ask(self, sql: str, is_extended: bool = False) -> Answer:
        self.send(sql, is_extended)
        return self.answer()


class Case:
    """One seed's schema and sessions. Its schema stays in Boreal, for `boreal data verify`.

    Args:
        counts: Receives the number of statements, of lock waits, and of each SQLSTATE.
    """

    def __init__(self, seed: int, boreal: str, oracle: str, counts: Counter[str]) -> None:
        self._program = Program(seed)
        self._random = self._program.random
        self._counts = counts
        self._schema = f"routines_{seed}"
        self._script = [f"-- seed {seed}"]
        path = f"SET search_path = {self._schema}"
        settings = "".join([f"; SET {name} = off" for name in SETTINGS])
        self._ours = [_Session(boreal, path) for _ in range(2)]
        self._theirs = [_Session(oracle, f"{path}{settings}; SET lock_timeout = '50ms'") for _ in range(2)]

    def run(self) -> None:
        """Run the case and close its sessions. Raise `Difference` at the first difference."""
        try:
            for sql in (f"CREATE SCHEMA {self._schema}", *self._program.definitions):
                assert isinstance(self._both(sql).results[0], tuple), f"the generator is wrong: {sql}"
            self._theirs[0].ask(_RECHECKS.format(self._program.deferral))
            for _ in range(TRANSACTIONS):
                self._transaction()
                self._both(f"{_CONTENTS}; {_BY_INDEX}", is_shown=False)
        except _Undecided:
            self._counts["undecided"] += 1
        finally:
            for session in self._ours[0], *self._theirs:
                session.ask("ROLLBACK")
            if self._ours[0].ask("SELECT FROM c WHERE p NOT IN (SELECT id FROM t)").results != [(b"SELECT 0", [])]:
                self._ours[0].ask("ALTER TABLE c DROP CONSTRAINT c_p_fkey")  # A trigger has skipped an action's write.
            self._theirs[0].ask(f"DROP SCHEMA {self._schema} CASCADE")
            for session in (*self._ours, *self._theirs):
                session.connection.close()

    def _compare(self, ours: Answer, theirs: Answer) -> Answer:
        self._counts.update(["statements", *[result for result in theirs.results if isinstance(result, str)]])
        has_rechecked = "recheck" in theirs.notices
        theirs = theirs._replace(notices=[notice for notice in theirs.notices if notice != "recheck"])
        if ours != theirs and has_rechecked:
            raise _Undecided
        if ours != theirs:
            raise Difference("\n".join([*self._script, f"-- Boreal:     {ours}", f"-- PostgreSQL: {theirs}"]))
        return theirs

    def _both(self, sql: str, *, is_shown: bool = True) -> Answer:
        is_extended = ";" not in sql and self._random.random() < 0.3
        self._script.append(f"{sql};" if is_shown else "-- contents")
        self._ours[0].send(sql, is_extended)
        theirs = self._theirs[0].ask(sql, is_extended)
        return self._compare(self._ours[0].answer(), theirs)

    def _any_statement(self) -> str:
        return self._program.block() if self._random.random() < 0.1 else self._program.statement()

    def _transaction(self) -> None:
        chance = self._random.random
        if chance() < 0.3:
            self._both(self._any_statement())
            return
        is_concurrent = chance() < 0.5
        self._both("BEGIN" if is_concurrent or chance() < 0.7 else "BEGIN ISOLATION LEVEL SERIALIZABLE")
        if chance() < 0.2:
            self._both(_SPILL)  # With tiny thresholds, later writes go to disk.
        self._statements()
        if is_concurrent:
            self._guarded("SET CONSTRAINTS ALL IMMEDIATE")
            if self._concurrently(self._program.statement()):
                return
            self._statements()
        self._both("COMMIT" if chance() < 0.85 else "ROLLBACK")

    def _statements(self) -> None:
        for _ in range(self._random.randint(1, 3)):
            mode = self._random.choice(("IMMEDIATE", "DEFERRED"))
            self._guarded(f"SET CONSTRAINTS ALL {mode}" if self._random.random() < 0.1 else self._any_statement())

    def _guarded(self, sql: str) -> None:
        """Run a statement in the open transaction, usually under a savepoint."""
        if self._random.random() < 0.25:
            self._both(sql)
            return
        self._both("SAVEPOINT s")
        has_failed = isinstance(self._both(sql).results[-1], str)
        # Savepoints do not nest: PostgreSQL's ROLLBACK TO keeps the SET CONSTRAINTS of a released inner one.
        self._both("ROLLBACK TO s; RELEASE s" if has_failed or self._random.random() < 0.15 else "RELEASE s")

    def _concurrently(self, sql: str) -> bool:
        """Run a statement in the second session. Return True if it waited, which ends the transaction."""
        ours, theirs = self._ours[1], self._theirs[1]
        self._script.append(f"-- in a second session: {sql};")
        waits_only_at_commit = self._runs_until_commit(sql)
        ours.send(sql)
        with psycopg.connect(ours.connection.info.dsn, autocommit=True) as observer:
            blockers = f"SELECT pg_blocking_pids({ours.pgconn.backend_pid})"
            while not (has_answer := ours.has_answer(0.002)) and observer.execute(blockers).fetchone() == ([],):
                pass
        if has_answer:
            self._compare(ours.answer(), self._without_waiting(sql))
            return False
        self._counts["waits"] += 1
        # Deferred triggers could wait for the second session's locks, which it would not hold yet in PostgreSQL.
        ending = "ROLLBACK" if self._has_deferred_events() or self._random.random() < 0.3 else "COMMIT"
        if waits_only_at_commit:
            theirs.ask("BEGIN")
            expected = self._without_waiting(sql)
            self._both(ending)
            results, notices = theirs.ask("COMMIT")
            expected = Answer(results if isinstance(results[0], str) else expected.results, expected.notices + notices)
        else:
            self._both(ending)
            expected = theirs.ask(sql)
        answer = ours.answer()
        # The first attempt has sent notices too, so they cannot be compared.
        self._compare(answer._replace(notices=[each for each in expected.notices if each != "recheck"]), expected)
        return True

    def _runs_until_commit(self, sql: str) -> bool:
        """Check whether anything can be deferred, and the second session runs the statement itself without a wait."""
        if not any("INITIALLY DEFERRED" in each for each in self._program.definitions):
            return False
        answer = self._ours[1].ask(f"BEGIN; SET LOCAL lock_timeout = 1; {sql}")
        self._ours[1].ask("ROLLBACK")
        return answer.results != ["55P03"] and "caught 55P03" not in answer.notices

    def _without_waiting(self, sql: str) -> Answer:
        """Run a statement in PostgreSQL's second session, for which Boreal has not waited."""
        expected = self._theirs[1].ask(sql)
        if expected.results == ["55P03"] and self._theirs[0].ask(_UPDATED_CHILDREN).results != [(b"SELECT 0", [])]:
            raise _Undecided
        return expected

    def _has_deferred_events(self) -> bool:
        return self._script[-2].startswith("ROLLBACK TO")
