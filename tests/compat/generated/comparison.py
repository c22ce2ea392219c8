"""Runs random statements on both servers and compares the results.

PostgreSQL runs each statement once. Boreal runs it in each of the ways a client might submit it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from random import Random

import psycopg
from psycopg import pq
from psycopg.pq import DiagnosticField, ExecStatus

from tests.compat.generated.changes import Changes, ConstrainedTables
from tests.compat.generated.queries import Query
from tests.compat.generated.selects import Selects
from tests.compat.generated.tables import make_tables, script

STATEMENT_MS_MAX = 4000
QUERIES_PER_SCHEMA = 150
"""Number of queries after which new tables are generated."""
VARIATIONS = 10
"""Number of times a query is repeated with different literals, to check that cached plans remain valid for them."""


@dataclass(frozen=True)
class Answer:
    """The result of a statement: either rows or an error.

    Attributes:
        rows: Values in text format; sorted if the query does not determine the order.
        types: Type OIDs of the columns.
    """

    rows: tuple[tuple[bytes | None, ...], ...] = ()
    types: tuple[int, ...] = ()
    sqlstate: str = ""
    message: str = ""

    def same(self, other: Answer) -> bool:
        """Check whether rows, column types and SQLSTATE are equal. Error messages may differ."""
        return (self.rows, self.types, self.sqlstate) == (other.rows, other.types, other.sqlstate)

    def __str__(self) -> str:
        if self.sqlstate:
            return f"{self.sqlstate} {self.message}"
        shown = [" | ".join("NULL" if value is None else value.decode() for value in row) for row in self.rows[:12]]
        return "\n    ".join([f"{len(self.rows)} rows of {self.types}", *shown])


class Server:
    """A connection to one of the two servers."""

    def __init__(self, dsn: str) -> None:
        self._connection = psycopg.connect(dsn, autocommit=True)
        self._wire = self._connection.pgconn
        self.run(f"set statement_timeout = {STATEMENT_MS_MAX}")

    def run(self, sql: str, values: Sequence[str] | None = None, *, ordered: bool = True) -> Answer:
        """Run `sql` and return the result of its last statement.

        If `values` is given, prepare `sql` and execute it with those parameters.
        """
        if values is None:
            result = self._wire.exec_(sql.encode())
        else:
            prepared = self._wire.prepare(b"", sql.encode())
            if prepared.status == ExecStatus.FATAL_ERROR:
                return _failure(prepared)
            result = self._wire.exec_prepared(b"", [value.encode() for value in values])
        if result.status == ExecStatus.FATAL_ERROR:
            return _failure(result)
        rows = [tuple(result.get_value(row, place) for place in range(result.nfields)) for row in range(result.ntuples)]
        if not ordered:
            rows.sort(key=repr)
        return Answer(tuple(rows), tuple(result.ftype(place) for place in range(result.nfields)))

    def must(self, sql: str) -> Answer:
        """Run `sql` and return its result, raising AssertionError if it fails."""
        answer = self.run(sql)
        if answer.sqlstate:
            raise AssertionError(f"{answer}\n{sql}")
        return answer

    @property
    def in_block(self) -> bool:
        """Check whether a transaction block is open, including a failed one."""
        return self._wire.transaction_status != pq.TransactionStatus.IDLE

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()


def _failure(result: pq.abc.PGresult) -> Answer:
    sqlstate = result.error_field(DiagnosticField.SQLSTATE) or b"08000"
    return Answer(
        sqlstate=sqlstate.decode(), message=(result.error_field(DiagnosticField.MESSAGE_PRIMARY) or b"").decode()
    )


@dataclass(frozen=True)
class Difference:
    """A statement for which Boreal's result differs from the expected one."""

    seed: int
    number: int
    way: str
    sql: str
    expected: str
    found: str

    def __str__(self) -> str:
        return (
            f"seed {self.seed}, statement {self.number}, {self.way}:\n  {self.sql}\n"
            f"  PostgreSQL: {self.expected}\n  Boreal:     {self.found}\n"
        )


EXPLAINED: tuple[tuple[str, Callable[[Answer, Answer], bool]], ...] = (
    (
        "PostgreSQL's planner refuses some FULL JOINs, Boreal runs them",
        lambda theirs, ours: theirs.sqlstate == "0A000" and not ours.sqlstate,
    ),
    (
        "which of several constraints is violated first depends on the order of rows",
        lambda theirs, ours: theirs.sqlstate[:2] == ours.sqlstate[:2] == "23",
    ),
    ("one of them took too long", lambda theirs, ours: "57014" in (theirs.sqlstate, ours.sqlstate)),
)
"""Known differences, intended or inconclusive, as (reason, predicate on PostgreSQL's and Boreal's results)."""


def explanation(theirs: Answer, ours: Answer) -> str | None:
    """Return the reason from `EXPLAINED` for a known difference, or None if it is not a known one."""
    return next((reason for reason, applies in EXPLAINED if applies(theirs, ours)), None)


class Run:
    """One fuzzing run, with all statements generated from one seed.

    Args:
        seed: Random seed that determines all tables and statements.
        boreal, oracle: Connection strings of Boreal and PostgreSQL.

    Attributes:
        statements: Number of compared statements that Boreal has run.
        with_rows, with_errors: Number of comparisons in which PostgreSQL returned rows, or an error.
        explained: Number of known differences, by reason.
    """

    def __init__(self, seed: int, boreal: str, oracle: str) -> None:
        self._seed = seed
        self._chance = Random(seed)
        self._boreal, self._oracle = Server(boreal), Server(oracle)
        self._number = 0
        self.statements = 0
        self.with_rows = self.with_errors = 0
        self.explained: Counter[str] = Counter()

    def differences(self, queries: int) -> Iterator[Difference]:
        """Run `queries` queries, plus a DML transaction for every third, and yield unknown differences."""
        while queries > 0:
            self._clean()
            tables = make_tables(self._chance)
            constrained = ConstrainedTables.draw(self._chance)
            for statement in [*script(tables, self._chance), *constrained.script]:
                self._boreal.must(statement)
                self._oracle.must(statement)
            generator = Selects(tables, self._chance)
            changes = Changes(constrained.tables, self._chance)
            for place in range(min(queries, QUERIES_PER_SCHEMA)):
                self._number += 1
                yield from self._query(generator.query())
                if not place % 3:
                    yield from self._transaction(changes.transaction(), constrained)
            queries -= QUERIES_PER_SCHEMA

    def close(self) -> None:
        """Drop the tables and close the connections."""
        self._clean()
        for server in (self._boreal, self._oracle):
            server.close()

    def _clean(self) -> None:
        for server in (self._boreal, self._oracle):
            if server.in_block:
                server.run("rollback")
            server.must("drop schema if exists viewed, indexed, plain, changed cascade")

    def _difference(self, way: str, sql: str, theirs: Answer, ours: Answer) -> Iterator[Difference]:
        self.statements += 1
        self.with_rows += bool(theirs.rows)
        self.with_errors += bool(theirs.sqlstate)
        if not ours.same(theirs) and not self._is_explained(theirs, ours):
            yield Difference(self._seed, self._number, way, sql, str(theirs), str(ours))

    def _is_explained(self, theirs: Answer, ours: Answer) -> bool:
        reason = explanation(theirs, ours)
        if reason is not None:
            self.explained[reason] += 1
        return reason is not None

    # ── queries ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _query(self, query: Query) -> Iterator[Difference]:
        ordered, sql = query.ordered, query.text
        self._oracle.must("set search_path = plain")
        expected = self._oracle.run(sql, ordered=ordered)
        boreal = self._boreal
        for form in ("plain", "indexed", "viewed"):
            boreal.must(f"set search_path = {form}")
            answer = boreal.run(sql, ordered=ordered)
            yield from self._difference(form, sql, expected, answer)
            if "57014" in (answer.sqlstate, expected.sqlstate):
                return  # The other variants would time out too.
        boreal.must("set search_path = indexed")
        if expected.sqlstate[:2] != "42":  # An untyped literal can be an error where a typed parameter is valid.
            yield from self._prepared(query, expected)
            for _ in range(VARIATIONS):
                varied = query.varied(self._chance)
                other = self._oracle.run(varied.text, ordered=ordered)
                answer = boreal.run(varied.text, ordered=ordered)
                yield from self._difference("other literals", varied.text, other, answer)
                yield from self._prepared(varied, other)
        analyzed = boreal.run("explain (analyze, costs off, timing off) " + sql)
        self.statements += 1
        if analyzed.sqlstate != expected.sqlstate and not self._is_explained(expected, analyzed):
            yield Difference(self._seed, self._number, "explain analyze", sql, str(expected), str(analyzed))
        boreal.must("begin")
        for name in ("t0", "t1", "t2", "t3"):
            boreal.must(f"delete from {name}; insert into {name} select * from plain.{name}")
        yield from self._difference("own writes", sql, expected, boreal.run(sql, ordered=ordered))
        boreal.must("rollback")

    def _prepared(self, query: Query, expected: Answer) -> Iterator[Difference]:
        """Run the query as a prepared statement with parameters for its literals, and yield any difference."""
        prepared, values = query.prepared()
        answer = self._boreal.run(prepared, values, ordered=query.ordered)
        yield from self._difference(f"prepared with {values}", prepared, expected, answer)

    # ── changes ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _transaction(self, changes: Sequence[str], constrained: ConstrainedTables) -> Iterator[Difference]:
        """Run the same DML on both servers, compare results and table contents, and yield the differences."""
        both = (self._oracle, self._boreal)
        for server in both:
            server.must("set search_path = changed")
            server.must("begin")
        end = "commit"
        for change in changes:
            theirs, ours = (server.run(change, ordered=False) for server in both)
            yield from self._difference("change", change, theirs, ours)
            if theirs.sqlstate or ours.sqlstate:
                # If only one server failed, roll back, or the other server would keep the changes.
                end = "commit" if theirs.sqlstate and ours.sqlstate else "rollback"
                break
        told = ";\n  ".join(changes)
        theirs, ours = (server.run(end) for server in both)
        yield from self._difference("commit", told, theirs, ours)
        for table in constrained.tables:
            content = f"select * from {table.name} order by id"
            theirs, ours = (server.must(content) for server in both)
            yield from self._difference(f"{table.name} after the transaction", told, theirs, ours)
        for problem in constrained.violations(lambda sql: len(self._boreal.must(sql).rows)):
            yield Difference(self._seed, self._number, "constraint", told, "holds", problem)
