"""Runs the queries of an SQL script in other contexts, such as views and routines, on Boreal and on PostgreSQL.

A case is one query in one context. It runs just before the query's turn in the script, in a transaction or savepoint
that is rolled back. Its outcome is the rows, the notices, the SQLSTATE and, if the query can write, the states of the
script's sequences and the contents of the tables that it has changed. A case does not count if PostgreSQL does not
allow the query in that context.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path

from frontend.builtin.keywords import quote_identifier, quote_string
from tests.compat.differential import Answer, Query, Side, parse_script

_QUERY = re.compile(
    r"(SELECT|VALUES|TABLE|WITH|\(|(INSERT|UPDATE|DELETE|MERGE)\b.*\bRETURNING)", re.IGNORECASE | re.DOTALL
)
_ROUTINE = re.compile(r"FUNCTION (\w+)", re.IGNORECASE)
_WRITING_WORDS = ("INSERT", "UPDATE", "DELETE", "nextval", "setval")
_NOT_REPEATABLE = re.compile(
    r"pg_\w*(advisory|replication_slot|logical|sleep|backend|export_snapshot)|pg_(cursor|prepared_statement|locks)"
    r"|current_query|_if_assigned|;.*;",
    re.IGNORECASE | re.DOTALL,
)
"""Matches queries whose effects outlast a rollback or that would see their context, and several statements."""
_CATALOG = re.compile(r"\b(pg_(?!typeof|get_)\w+\b(?!\()|information_schema)", re.IGNORECASE)
"""Matches the system relations, which show the view or function that a context creates."""

_VARYING = re.compile(r"\d\d:\d\d:\d\d\.\d+|\w{8}-\w{4}-4\w{3}-\w{4}-\w{12}")
"""Matches the times and random UUIDs that defaults put into tables."""

_NOT_ALLOWED = ("syntax error", "record type has not been registered")
"""The errors with which PostgreSQL refuses a query in a context only when it runs."""

_EARLY_EFFECTS = "locks rows and calls functions before its rows are fetched"
"""Boreal's warning about an intended difference (docs/reference/routines.md). The effects are still compared."""

_numbers = count()
_RELATIONS = """
    SELECT oid::regclass, relkind FROM pg_class
    WHERE relnamespace IN (current_schema()::regnamespace, pg_my_temp_schema())
    AND relkind IN ('r', 'S') AND has_table_privilege(oid, 'SELECT')"""


@dataclass(frozen=True)
class Context:
    """A way to run a query.

    Attributes:
        setup, run: The statements that create the view or function, and those that use it.
        printed: A query for the statements that create the object again, as in a dump. They run after `setup`.
        shows_first_row: Only the first row is seen, which is arbitrary if the query is unordered.
    """

    name: str
    run: str
    setup: str = ""
    printed: str = ""
    shows_first_row: bool = False


def _contexts(sql: str, names: Sequence[str]) -> Iterator[Context]:
    """Yield the contexts for a query without a semicolon, whose output columns have these names."""
    sql += "\n"  # It may end with a comment.
    yield Context("literals in place", f"{sql} /* A text with a $ keeps its literals. */")
    prepared = f"ctx_{next(_numbers)}"  # A rollback does not remove the statement.
    yield Context("prepared", f"EXECUTE {prepared}", f"PREPARE {prepared} AS {sql}")
    yield Context("EXISTS", f"SELECT EXISTS ({sql})")

    # Rotated names make each key that is printed as a name refer to another column.
    fresh = [f"ctx_{place}" for place in range(len(names))]
    rotated = [*names[1:], *names[:1]] if len(set(names)) == len(names) > 1 else None
    view_text = "SELECT 'DROP VIEW ctx; CREATE VIEW ctx AS ' || pg_get_viewdef('ctx'::regclass)"
    for name, columns in (("view", ()), ("view with a column list", fresh), ("view with rotated names", rotated)):
        if columns is not None:
            listed = f"({', '.join(map(quote_identifier, columns))})" if columns else ""
            setup = f"CREATE VIEW ctx {listed} AS {sql}"
            if columns is not rotated:
                yield Context(name, "TABLE ctx", setup)
            yield Context(f"restored {name}", "TABLE ctx", setup, view_text)

    function, function_text = "CREATE FUNCTION ctx() RETURNS", "SELECT pg_get_functiondef('ctx'::regproc)"
    body = f"LANGUAGE sql AS $ctx${sql}$ctx$"
    yield Context("SQL function of a set", "SELECT ctx()", f"{function} SETOF record {body}")
    yield Context("SQL function of a row", "SELECT ctx()", f"{function} record {body}", shows_first_row=True)
    standard = f"{function} SETOF record BEGIN ATOMIC {sql}; END"
    yield Context("restored standard body", "SELECT ctx()", standard, function_text)

    text, show = f"$text${sql}$text$", "RAISE NOTICE 'row %', ctx_row;"
    blocks = {
        "FOR": f"FOR ctx_row IN {sql} LOOP {show} END LOOP;",
        "FOR over EXECUTE": f"FOR ctx_row IN EXECUTE {text} LOOP {show} END LOOP;",
        "EXECUTE": f"EXECUTE {text};",
        "INTO STRICT": f"{sql} INTO STRICT ctx_row; {show}",
    }
    if sql[:6].upper() == "SELECT":
        blocks["PERFORM"] = f"PERFORM {sql[6:]};"
    first_rows = {
        "INTO": f"{sql} INTO ctx_row; {show}",
        "EXECUTE INTO": f"EXECUTE {text} INTO ctx_row; {show}",
        "cursor": f"OPEN ctx_cursor NO SCROLL FOR {sql}; FETCH ctx_cursor INTO ctx_row; {show}",
    }
    for name, block in (blocks | first_rows).items():
        diagnostics = "" if name.startswith("FOR") else "GET DIAGNOSTICS ctx_count = ROW_COUNT;"
        variables = "ctx_row record; ctx_cursor refcursor; ctx_count bigint;"
        code = f"DECLARE {variables} BEGIN {block} {diagnostics} RAISE NOTICE 'count % %', ctx_count, FOUND; END"
        yield Context(name, f"DO $ctx$ {code} $ctx$", shows_first_row=name in first_rows)


@dataclass
class Outcome:
    """What a case did on one server. `sqlstate` is that of the setup's error if `is_refused`, and "" for none."""

    sqlstate: str = ""
    is_refused: bool = False
    rows: list[object] = field(default_factory=list)
    notices: list[str] = field(default_factory=list)
    effects: dict[str, list[str]] = field(default_factory=dict)
    names: list[str] = field(default_factory=list)
    keeps_plan: bool = True
    remarks: str = field(default="", compare=False)


@dataclass
class Report:
    """The number of cases by context, how many of them Boreal refused with 0A000 by message, and the differences."""

    cases: Counter[str] = field(default_factory=Counter)
    unsupported: Counter[str] = field(default_factory=Counter)
    differences: list[str] = field(default_factory=list)


class _Runner:
    """Runs the cases of one query on one server."""

    def __init__(self, side: Side, query: Query, *, is_in_transaction: bool, may_write: bool) -> None:
        self._side, self._query = side, query
        self._begin = "SAVEPOINT ctx" if is_in_transaction else "BEGIN"
        self._rollback = "ROLLBACK TO ctx; RELEASE ctx" if is_in_transaction else "ROLLBACK"
        listed = self._rows(f"{self._begin}; {_RELATIONS}") if may_write else []
        self._kinds = {(name or b"").decode(): (kind or b"").decode() for name, kind in listed}
        self.before = self._contents()
        if may_write:
            self._ask(self._rollback)

    def _ask(self, sql: str) -> Answer:
        return self._side.ask(Query(sql, self._query.line, self._query.connection))

    def _rows(self, sql: str) -> list[tuple[bytes | None, ...]]:
        return self._ask(sql).results[-1].rows

    def outcome(self, context: Context) -> Outcome:
        """Run a case, and roll it back."""
        self._ask(self._begin)
        try:
            return self._outcome(context)
        finally:
            self._ask(self._rollback)

    def _outcome(self, context: Context) -> Outcome:
        outcome = Outcome()
        if context.setup and (error := self._ask(context.setup).results[-1].error):
            return Outcome(error["sqlstate"], is_refused=True, remarks=error["message"])
        if context.printed:
            stored_plan = self._plan(context)
            printed = self._ask(context.printed).results[-1]
            outcome.remarks = text = "".join([(row[0] or b"").decode() for row in printed.rows])
            if error := printed.error or self._ask(text).results[-1].error:
                return Outcome(error["sqlstate"], remarks=f"{error['message']}: {text}")
            outcome.keeps_plan = self._plan(context) == stored_plan

        answer = self._ask(context.run)
        result = answer.results[-1]
        if result.error:
            return Outcome(result.error["sqlstate"], remarks=f"{result.error['message']} {outcome.remarks}")
        outcome.rows, outcome.names = list(result.rows), [name for name, *_ in result.columns]
        outcome.notices = [notice["message"] for notice in answer.notices if _EARLY_EFFECTS not in notice["message"]]
        outcome.effects = {
            name: rows
            for name, rows in self._contents().items()
            if self._kinds[name] == "S" or rows != self.before[name]
        }
        if self._query.unordered:
            outcome.rows = [] if context.shows_first_row else sorted(outcome.rows, key=repr)
            is_shown = not context.shows_first_row
            outcome.notices = sorted([each for each in outcome.notices if is_shown or not each.startswith("row ")])
        return outcome

    def _plan(self, context: Context) -> list[str]:
        """Return the operations of the plan. EXPLAIN shows expressions with names, which may differ."""
        self._ask("SAVEPOINT ctx_plan")
        lines = [(row[0] or b"").decode() for row in self._rows(f"EXPLAIN (COSTS OFF) {context.run}")]
        self._ask("ROLLBACK TO ctx_plan")
        return [line.partition(":")[0].partition(" on ")[0] for line in lines]

    def _contents(self) -> dict[str, list[str]]:
        """Return the rows of the script's tables, and the states of its sequences, by name."""
        if not self._kinds:
            return {}
        columns = {"S": "last_value, is_called", "r": "*"}
        reads = [f"SELECT {columns[kind]} FROM {name}" for name, kind in self._kinds.items()]
        results = self._ask("; ".join(reads)).results
        contents = [sorted([_VARYING.sub("", repr(row)) for row in result.rows]) for result in results]
        return dict(zip(self._kinds, contents, strict=True))

    def copy_sequences(self, source: _Runner) -> None:
        """Give the sequences the states that they have in `source`, so that a difference does not cause others."""
        for name in [name for name, kind in self._kinds.items() if kind == "S"]:
            for (call,) in source._rows(f"SELECT format('%s, %L', last_value, is_called) FROM {name}"):
                self._ask(f"SELECT setval({quote_string(name)}, {(call or b'').decode()})")


def compare_contexts(script: Path, boreal_dsn: str, oracle_dsn: str, one_in: int = 1) -> Report:
    """Run a script on both servers, and one in `one_in` of its queries in every context."""
    text, report = script.read_text(), Report()
    may_write = re.compile(rf"\b({'|'.join([*_WRITING_WORDS, *_ROUTINE.findall(text)])})\b", re.IGNORECASE)
    sides = [Side(dsn, script.stem, "simple") for dsn in (boreal_dsn, oracle_dsn)]
    states: dict[str, str] = {}
    try:
        for number, query in enumerate(parse_script(text)):
            state = states.get(query.connection, "IDLE")
            is_chosen = _QUERY.match(query.sql) and not _NOT_REPEATABLE.search(query.sql) and not number % one_in
            if is_chosen and not query.divergence and query.skipped_contexts != "" and state != "INERROR":
                writes = bool(may_write.search(query.sql))
                ours, theirs = [
                    _Runner(side, query, is_in_transaction=state != "IDLE", may_write=writes) for side in sides
                ]
                _compare(ours, theirs, query, script.name, report)
            for side in sides:
                states[query.connection] = side.ask(query).transaction
    finally:
        for side in sides:
            side.close()
    return report


def _compare(boreal: _Runner, oracle: _Runner, query: Query, script: str, report: Report) -> None:
    def run(context: Context) -> Outcome:
        # PostgreSQL's own printed definitions have faults too, so the expected outcome is that of its stored ones.
        ours, theirs = boreal.outcome(context), oracle.outcome(replace(context, printed=""))
        if theirs.is_refused or theirs.remarks.startswith(_NOT_ALLOWED):
            boreal.copy_sequences(oracle)
            return theirs
        report.cases[context.name] += 1
        if ours != theirs or theirs.sqlstate:
            boreal.copy_sequences(oracle)
        if ours.sqlstate == "0A000" and theirs.sqlstate != "0A000":
            report.unsupported[ours.remarks[:80]] += 1
        elif ours != theirs:
            report.differences.append(
                f"{script}:{query.line} [{context.name}]\n{query.sql}\n─ PostgreSQL: {theirs}\n─ Boreal: {ours}\n"
            )
        return theirs

    sql = query.sql.rstrip().removesuffix(";")
    if boreal.before != oracle.before:
        boreal.copy_sequences(oracle)  # PostgreSQL leaves other gaps.
    plain = run(Context("lifted literals", sql))
    for context in () if plain.sqlstate else _contexts(sql, plain.names):
        is_skipped = query.skipped_contexts and context.name.startswith(query.skipped_contexts)
        if not (is_skipped or (context.setup.startswith("CREATE") and _CATALOG.search(sql))):
            run(context)
