"""The statements of a history, and their execution on a server.

The grammar writes SQL with two kinds of markup:

    «kind:value»      a value. It is sent as a literal or as a parameter, and can be drawn again.
    ⟦text¦simpler⟧    a fragment, and what the reducer may replace it with. These nest.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

import psycopg
from psycopg.pq import DiagnosticField, ExecStatus, TransactionStatus
from psycopg.pq.abc import PGresult

VALUE = re.compile(r"«(\w+):([^»]*)»")
_INNERMOST = re.compile(r"⟦([^⟦¦]*)¦[^⟧]*⟧")
_INTEGER_KINDS = ("key", "small")

ROW_VIOLATIONS = frozenset(["21000", "23502", "23503", "23505", "23514", "42501"])
"""Errors raised by a written row. If several rows raise different ones, the row order decides which is reported."""

STATEMENT_SECONDS_MAX = 300
"""Statements take well under a second. This only ends one that would run forever."""

ROLE = "metamorphic_user"


@dataclass(frozen=True)
class Step:
    """One statement of a history.

    Attributes:
        template: SQL with markup.
        prepared: it is sent as a named prepared statement, with its values as parameters.
        ordered: the order of its rows is defined.
        many_rows: it may write several rows, so that all `ROW_VIOLATIONS` count as the same error.
        undefined_if: a query for PostgreSQL. If it returns true, the statement's outcome would depend on the order of
            rows, and the statement is left out.
        copy_data: the input of COPY FROM STDIN.
    """

    template: str
    prepared: bool = False
    ordered: bool = False
    many_rows: bool = False
    undefined_if: str = ""
    copy_data: str = ""

    def simplifications(self) -> Iterator[Step]:
        """Yield variants with one fragment replaced or fewer COPY rows, the largest change first."""
        lines = self.copy_data.splitlines(keepends=True)
        if len(lines) > 1:
            yield replace(self, copy_data="".join(lines[: len(lines) // 2]))
            yield replace(self, copy_data="".join(lines[len(lines) // 2 :]))
        fragments, starts = [], []
        for place, character in enumerate(self.template):
            if character == "⟦":
                starts.append(place)
            elif character == "⟧":
                fragments.append(self.template[starts.pop() : place + 1])
        for fragment in sorted(dict.fromkeys(fragments), key=len, reverse=True):
            simpler = fragment[fragment.rindex("¦") + 1 : -1]
            yield replace(
                self,
                template=self.template.replace(fragment, simpler),
                undefined_if=self.undefined_if.replace(fragment, simpler),
            )
        if self.prepared:
            yield replace(self, prepared=False)

    def __str__(self) -> str:
        """Return the step as input for psql."""
        if self.copy_data:
            return f"{self.template};\n{self.copy_data}\\."
        if not self.prepared:
            return with_literals(self.template) + ";"
        sql, values = with_parameters(self.template)
        arguments = ", ".join("null" if value is None else f"'{value}'" for value in values)
        return f"prepare p as {sql};\nexecute p{f'({arguments})' if values else ''}; deallocate p;"


def _without_fragments(template: str) -> str:
    while "⟦" in template:
        template = _INNERMOST.sub(r"\1", template)
    return template


def _type_of(kind: str) -> str:
    return "int" if kind in _INTEGER_KINDS else kind


def with_literals(template: str) -> str:
    """Return plain SQL in which values are literals."""

    def literal(found: re.Match[str]) -> str:
        kind, value = found.groups()
        if not value:
            return f"null::{_type_of(kind)}"
        if found.string.startswith((f"::{kind},", f"::{kind})"), found.end()):
            return f"'{value}'"  # an item of a list, which has its own cast
        if kind in (*_INTEGER_KINDS, "numeric"):
            return value
        return f"'{value}'" if kind == "text" else f"{kind} '{value}'"

    return VALUE.sub(literal, _without_fragments(template))


def with_parameters(template: str) -> tuple[str, list[str | None]]:
    """Return SQL in which values are parameters, and their values. Equal values share a parameter."""
    numbers: dict[tuple[str, str], int] = {}

    def parameter(found: re.Match[str]) -> str:
        return f"${numbers.setdefault((found[1], found[2]), len(numbers) + 1)}::{_type_of(found[1])}"

    sql = VALUE.sub(parameter, _without_fragments(template))
    return sql, [value or None for _, value in numbers]


@dataclass(frozen=True)
class Outcome:
    """What a client sees of a statement. Rows are in text format, and sorted unless their order is defined."""

    tag: str = ""
    types: tuple[int, ...] = ()
    rows: tuple[tuple[bytes | None, ...], ...] = ()
    sqlstate: str = ""
    message: str = field(default="", compare=False)

    def agrees(self, other: Outcome, step: Step) -> bool:
        """Check whether both are the same outcome of the step."""
        return self == other or (step.many_rows and {self.sqlstate, other.sqlstate} <= ROW_VIOLATIONS)

    def describe(self, other: Outcome) -> str:
        """Return one line with the error, or with the tag and the first rows that `other` lacks."""
        if self.sqlstate:
            return f"ERROR {self.sqlstate} {self.message}"
        others = set(other.rows)
        rows = [row for row in self.rows if row not in others] or self.rows
        shown = [", ".join("NULL" if value is None else value.decode() for value in row) for row in rows[:5]]
        types = f" of types {self.types}" if self.types != other.types and other.types else ""
        return self.tag + types + "".join(f" ({row})" for row in shown)


class Session:
    """A connection that works in a schema, which it first makes anew unless it `joins` another session."""

    def __init__(self, dsn: str, schema: str, *, joins: bool = False) -> None:
        self._connection = psycopg.connect(dsn, autocommit=True)
        self._wire = self._connection.pgconn
        self._names: dict[str, bytes] = {}
        if not joins:
            self.require(f"drop schema if exists {schema} cascade")
            self.require(f"create schema {schema}; grant usage on schema {schema} to {ROLE}")
        self.require(f"set search_path = {schema}; set statement_timeout = '{STATEMENT_SECONDS_MAX}s'")

    @property
    def status(self) -> TransactionStatus:
        """Return whether a transaction is open or has failed."""
        return TransactionStatus(self._wire.transaction_status)

    def require(self, sql: str) -> Outcome:
        """Run plain SQL. Raises AssertionError if it fails."""
        outcome = _outcome(self._wire.exec_(sql.encode()), ordered=True)
        assert not outcome.sqlstate, f"{outcome.sqlstate} {outcome.message}: {sql}"
        return outcome

    def is_defined(self, step: Step) -> bool:
        """Check whether the step has only one possible outcome in the current state.

        Call this on PostgreSQL's session.
        """
        if not step.undefined_if or self.status == TransactionStatus.INERROR:
            return True
        in_block = self.status == TransactionStatus.INTRANS
        if in_block:
            self.require("savepoint guard")
        outcome = self.run(Step(step.undefined_if))
        if in_block:
            self.require("rollback to guard; release guard")
        return outcome.rows == ((b"f",),)

    def run(self, step: Step) -> Outcome:
        """Run a step. A lost connection is the error 08006."""
        try:
            return _outcome(self._send(step), ordered=step.ordered)
        except psycopg.OperationalError as error:
            return Outcome(sqlstate="08006", message=str(error))

    def _send(self, step: Step) -> PGresult:
        wire = self._wire
        if step.prepared:
            sql, values = with_parameters(step.template)
            if sql not in self._names:
                name = b"s%d" % len(self._names)
                result = wire.prepare(name, sql.encode())
                if result.status == ExecStatus.FATAL_ERROR:
                    return result
                self._names[sql] = name
            return wire.exec_prepared(self._names[sql], [value.encode() if value else None for value in values])
        result = wire.exec_(with_literals(step.template).encode())
        if result.status == ExecStatus.COPY_IN:
            wire.nonblocking = 0
            wire.put_copy_data(step.copy_data.encode())
            wire.put_copy_end()
            while (last := wire.get_result()) is not None:
                result = last
        return result

    def close(self) -> None:
        """Disconnect, which rolls an open transaction back."""
        self._connection.close()


def _outcome(result: PGresult, *, ordered: bool) -> Outcome:
    if result.status == ExecStatus.FATAL_ERROR:
        sqlstate = result.error_field(DiagnosticField.SQLSTATE) or b"08006"
        message = result.error_field(DiagnosticField.MESSAGE_PRIMARY) or result.error_message
        return Outcome(sqlstate=sqlstate.decode(), message=message.decode())
    places = range(result.nfields)
    rows = [tuple([result.get_value(row, place) for place in places]) for row in range(result.ntuples)]
    if not ordered:
        rows.sort(key=repr)
    return Outcome((result.command_status or b"").decode(), tuple(map(result.ftype, places)), tuple(rows))
