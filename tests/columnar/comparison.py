"""Runs random queries on columns, on rows and on PostgreSQL, while the tables change and DuckDB is killed.

Both servers get the same writes between two queries. A thread also keeps rewriting Boreal's rows without changing what
queries see, so that a version that is lost or visible twice gives a wrong result. Some queries read an older snapshot.
"""

from __future__ import annotations

import os
import re
import signal
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from random import Random

import psycopg

from loadtest.cpu_time import process_tree
from tests.columnar.queries import SCHEMA, TABLES, Generator
from tests.server import Server

USES_COLUMNS = "the query uses columns"

Outcome = list[tuple[bytes | None, ...]] | str
"""The rows as text, or an SQLSTATE."""


def duckdb_processes(server: Server) -> list[int]:
    """Return the IDs of a node's DuckDB processes."""
    assert server.process is not None
    found = []
    for place in process_tree(server.process.pid):
        with suppress(OSError):  # it has just exited
            found += [int(place.name)] * (b"frontend.columnar.process" in (place / "cmdline").read_bytes())
    return found


class Session:
    """A connection that records why its last query has or has not used columns."""

    def __init__(self, dsn: str, *, is_boreal: bool = True) -> None:
        self.connection = psycopg.connect(dsn, autocommit=True, prepare_threshold=None)
        self.notices: list[str] = []
        self.connection.add_notice_handler(lambda notice: self.notices.append(notice.message_primary or ""))
        self.execute("set timezone = 'UTC'; set statement_timeout = '10min'")
        if is_boreal:
            self.execute("set client_min_messages = debug1; set boreal.analytics = always")

    def close(self) -> None:
        self.connection.close()

    def execute(self, sql: str, *parameters: object) -> psycopg.Cursor[tuple[object, ...]]:
        self.notices.clear()
        return self.connection.execute(sql.encode(), parameters or None)

    @property
    def used_columns(self) -> bool:
        return USES_COLUMNS in self.notices

    def outcome(self, sql: str, *, is_ordered: bool = False, setting: str = "") -> Outcome:
        """Run a query in a transaction or savepoint of its own, after a SET LOCAL."""
        try:
            with self.connection.transaction(force_rollback=True):
                self.execute(f"set local {setting}" if setting else "")
                result = self.execute(sql).pgresult
        except psycopg.Error as error:
            return error.sqlstate or str(error)
        assert result is not None
        rows = [tuple(result.get_value(row, at) for at in range(result.nfields)) for row in range(result.ntuples)]
        return rows if is_ordered else sorted(rows, key=lambda row: repr((_by_value([row]), row)))


def _by_value(outcome: Outcome) -> Outcome:
    """Remove trailing zeros and blanks. Which of 1.0 and 1.00 stands for both depends on the order of the rows."""
    if isinstance(outcome, str):
        return outcome
    return [
        tuple(cell and re.sub(rb"(\.\d*?[1-9])0+$|\.0+$| +$|^-(?=0$)", rb"\1", cell) for cell in row) for row in outcome
    ]


def _verdict(columns: Outcome, rows: Outcome, expected: Outcome, is_determined: Callable[[], bool]) -> str:
    """Return "equal", "differ", or the tolerated kind of difference."""
    if columns == rows == expected:
        return "equal"
    errors = [each for each in (columns, rows, expected) if isinstance(each, str)]
    answers = [each for each in (columns, rows, expected) if not isinstance(each, str)]
    if any(_by_value(each) != _by_value(answers[0]) for each in answers) or any(e[:2] not in "21 22" for e in errors):
        return "differ"
    if not errors:
        # DuckDB refuses to choose, but the row engine chooses by the order in which DuckDB returns the rows.
        is_known = Counter(columns) in (Counter(rows), Counter(expected))
        return "another of equal values" if is_known or not is_determined() else "differ"
    # SQL does not define whether an expression is evaluated for a row that is not needed, or which fails first.
    if columns == rows or (columns == expected and not isinstance(columns, str)):
        return "errors differ between the row engine and PostgreSQL"
    return "an error is avoided only with columns" if len(errors) == 2 and columns in answers else "differ"


def _top_node(session: Session, sql: str) -> bytes:
    plan = session.outcome(f"explain {sql}", is_ordered=True)
    assert not isinstance(plan, str), plan
    return plan[0][0] or b""


def _judge(sessions: tuple[Session, Session], sql: str, *, is_ordered: bool) -> tuple[str, list[Outcome], list[str]]:
    """Run a query on columns, on rows and on PostgreSQL. Return the verdict, the outcomes and the first notices."""
    boreal, oracle = sessions
    columns = boreal.outcome(sql, is_ordered=is_ordered)
    notices = [*boreal.notices]
    rows = boreal.outcome(sql, is_ordered=is_ordered, setting="boreal.analytics = off")
    assert not boreal.used_columns
    expected = oracle.outcome(sql, is_ordered=is_ordered)

    def is_determined() -> bool:
        # LIMIT may keep any of several equal values, so their spellings are then compared without it.
        whole = re.sub(r" limit [1-9]\d*| offset \d+", "", sql)
        if whole != sql and _judge(sessions, whole, is_ordered=False)[0] != "differ":
            return False
        return b"DuckDB" in _top_node(boreal, sql)

    return _verdict(columns, rows, expected, is_determined), [columns, rows, expected], notices


class Comparison:
    """Compares a node with PostgreSQL. Both must lack the tables.

    Attributes:
        counts: The queries by verdict, and those that ran "on columns".
        reasons: Why the others did not.
    """

    def __init__(self, server: Server, oracle: str, seed: int, kill_seconds: float) -> None:
        self.counts: Counter[str] = Counter()
        self.reasons: Counter[str] = Counter()
        self._server = server
        self._oracle = oracle
        self._generator = Generator(seed)
        self._kill_seconds = kill_seconds
        self._writing = threading.Lock()
        self._ended = threading.Event()

    def run(self, query_count: int) -> Iterator[str]:
        """Run queries, and yield a report of each that differs."""
        generator, random = self._generator, self._generator.random
        with ExitStack() as stack:
            new, old = [(Session(self._server.dsn), Session(self._oracle, is_boreal=False)) for _ in range(2)]
            for session in (*new, *old):
                stack.callback(session.close)
            self._write(new, ";".join([SCHEMA, *[generator.insert(*each) for each in TABLES.items()], "analyze"]))
            for thread in [threading.Thread(target=work) for work in (self._rewrite, self._kill)]:
                thread.start()
                stack.callback(thread.join)
            stack.callback(self._ended.set)
            for _ in range(query_count):
                if random.random() < 0.15:
                    sql = generator.write()
                    if sql.startswith(("truncate", "alter")) or random.random() < 0.2:
                        for session in old:
                            session.execute("rollback")
                    self._write(new, sql)
                if old[0].connection.info.transaction_status == psycopg.pq.TransactionStatus.IDLE:
                    for session in old:
                        session.execute("begin isolation level repeatable read; select from plain limit 1")
                yield from self._compare(old if random.random() < 0.2 else new)

    def _write(self, sessions: tuple[Session, Session], sql: str) -> None:
        with self._writing:
            for session in sessions:
                session.execute(sql)

    def _compare(self, sessions: tuple[Session, Session]) -> Iterator[str]:
        sql, is_ordered = self._generator.query()
        zone = "Asia/Kathmandu" if self._generator.random.random() < 0.05 else "UTC"
        for session in sessions:
            session.execute(f"set timezone = '{zone}'")
        verdict, (columns, rows, expected), notices = _judge(sessions, sql, is_ordered=is_ordered)
        used = USES_COLUMNS in notices
        verdict = "invalid" if rows == "0A000" or str(expected)[:2] in ("0A", "42") else verdict
        self.counts.update([verdict, *["on columns"] * used, *["on columns, with rows"] * (used and bool(columns))])
        self.reasons.update(notice.partition(": ")[2] for notice in notices if not used)
        if verdict == "differ":
            named = {"columns": columns, "rows": rows, "PostgreSQL": expected}
            answers = [each for each in named.values() if not isinstance(each, str)]
            lines = [f"{sql}; -- {zone}, {notices}"]
            for name, outcome in named.items():
                own = [row for row in outcome if len({each.count(row) for each in answers}) > 1]
                lines.append(f"-- {name}: {outcome if isinstance(outcome, str) else own or outcome!s:.400}")
            yield "\n".join(lines)

    def _rewrite(self) -> None:
        random = Random(0)
        with self._server.connect() as connection:
            while not self._ended.wait(0.02):
                table, some = random.choice([*TABLES]), f"id % 11 = {random.randrange(11)}"
                again = f"with gone as (delete from {table} where {some} returning *) insert into {table} table gone"
                with self._writing:
                    connection.execute(
                        random.choice([again, f"update {table} set noise = noise + 1 where {some}"]).encode()
                    )
                self.counts["concurrent writes"] += 1

    def _kill(self) -> None:
        random = Random(0)
        while not self._ended.wait(random.expovariate(1 / self._kill_seconds)):
            for process in duckdb_processes(self._server):
                with suppress(ProcessLookupError):
                    os.kill(process, signal.SIGKILL)
                    self.counts["kills"] += 1
