"""The tool `suggest_indexes`.

    recorded statement ──▶ query with values ──▶ its plan ──▶ candidate keys ──▶ build each, measure, roll back
                           `_with_values`                     `_candidates`      keep the best if it halves the reads

pg_stat_statements has no values, and keeping some would show one role's data to another. Values are therefore drawn
from the columns that they are compared with. Candidates come from the plan, in which the node has already resolved
views, aliases and casts. Both steps are guesses, and neither has to be right: only a measurement makes a suggestion.

Any role can put any text into the workload, and this tool runs it with its own privileges. A statement can pass on what
it reads, for example in application_name or in its duration, so it must read nothing that its author cannot. The node
enforces that (`AUTHOR_PARAMETER`), because a plan does not show everything that a statement runs.
"""

from __future__ import annotations

import contextlib
import json
import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Annotated, Any

import sqlglot
from pydantic import Field, JsonValue
from sqlglot import exp
from sqlglot.errors import SqlglotError

from deploy.tools.mcp.changes import first_word
from deploy.tools.mcp.database import AUTHOR_PARAMETER, Call, Failure, Session, StatementError
from deploy.tools.mcp.operations import workload
from deploy.tools.mcp.queries import Sql, measure

CANDIDATES_MAX = 6
"""Indexes that are built for one statement."""
KEY_PARTS_MAX = 4
READ_SHARE_MAX = 0.5
READ_DPU_MIN = 0.00375
"""A transaction's minimum. A statement that reads less cannot become cheaper."""
RESERVE_SHARE = 0.3
"""No index is started when less than this share of the call's time is left."""

_OWNER_NOTE = (
    "Some indexes could not be built, because the role lacks the privileges. An administrator can run "
    "GRANT table_owner TO this_role, and GRANT CREATE ON SCHEMA table_schema TO this_role."
)
_READERS = ("select", "with", "update", "delete")
_LOWER_BOUNDS, _UPPER_BOUNDS = (exp.GT, exp.GTE), (exp.LT, exp.LTE)
_PLACEHOLDER = re.compile(r"""'[^']*'|"[^"]*"|(?P<parameter>(?i:\b(?:interval|date|timestamp(?:tz)?)\s+)?\$\d+)""")

PlanNode = dict[str, Any]


class _Trial:
    """Opens the transactions in which the parts of one statement run.

    Args:
        author: The role that has recorded the statement, or None if the agent has passed it.
    """

    def __init__(self, session: Session, author: JsonValue) -> None:
        self.session = session
        self._author = author  # Even a trusted author's names may now mean another role's objects.
        if self._author is not None:
            session.require_setting(AUTHOR_PARAMETER, "")

    @contextlib.contextmanager
    def of(self, query: str) -> Iterator[PlanNode]:
        """Yield a query's plan in a transaction that is rolled back. Raise Failure if the author may not run it."""
        with self.session.rolled_back():
            if self._author is not None:
                self.session.value("SELECT pg_catalog.set_config($1, $2, true)", AUTHOR_PARAMETER, self._author)
            try:
                yield json.loads(self.session.value(f"EXPLAIN (VERBOSE, FORMAT JSON) {query}") or "")[0]["Plan"]
            except StatementError as error:
                if not str(error.facts["message"]).startswith("a statement by role"):
                    raise
                raise Failure(
                    "Not run, because the statement may read more here than its role can. If it is an ordinary query "
                    "of the application, pass it in `statements`.",
                    **error.facts,
                ) from None


@dataclass
class _Scan:
    """The expressions of one scanned table by which an index could find or order its rows."""

    table: str
    equal: list[str] = field(default_factory=list)
    bounded: list[str] = field(default_factory=list)
    joined: list[str] = field(default_factory=list)
    ordered: list[str] = field(default_factory=list)

    def index_keys(self) -> Iterator[list[str]]:
        yield self.equal
        yield from ([*self.equal, part] for part in self.bounded)
        yield [*self.equal, *self.ordered]
        yield from ([part, *self.equal] for part in self.joined)


def suggest_indexes(
    call: Call,
    statements: Annotated[
        tuple[Sql, ...],
        Field(max_length=20, description="Statements to speed up, best with real values. Default: the workload."),
    ] = (),
    limit: Annotated[int, Field(ge=1, le=20, description="How many of the workload's statements to examine.")] = 5,
) -> dict[str, object]:
    """Suggest B-tree indexes for the statements that read the most, and prove each by measurement.

    Candidates are really built, in transactions that are rolled back and block no other session. An index is suggested
    only if it at least halves a statement's read DPUs. Where a recorded statement has $1, $2, …, values are drawn from
    the data, and `measured_query` shows them. Each statement gets one index; call again after creating it.
    """
    proofs: dict[str, list[dict[str, object]]] = defaultdict(list)
    unimproved = []
    with call.session("rollback") as session:
        examined: list[dict[str, Any]] = [{"query": text} for text in statements]
        if not examined:
            recorded = workload(call, session, "read", 200)
            examined = [each for each in recorded if first_word(str(each["query"])) in _READERS][:limit]
        for each in examined:
            try:
                index, proof = _best_index(call, _Trial(session, each.get("role")), str(each["query"]))
                proofs[index].append(each | proof)
            except SqlglotError, RecursionError:
                unimproved.append(each | {"reason": "The statement is outside the SQL that this tool can analyze."})
            except Failure as failure:
                unimproved.append(each | {"reason": str(failure), **failure.facts})
                if session.is_running or call.is_aborted:
                    call.cut("The call ended early. Pass the remaining statements in another call.")
                    break
    if proofs:
        call.notes.append("No index was created. Each index also adds to the cost of every write to its table.")
    return {
        "suggestions": [{"sql": index, "improves": found} for index, found in proofs.items()],
        "not_improved": unimproved,
    }


def _best_index(call: Call, trial: _Trial, statement: str) -> tuple[str, dict[str, object]]:
    """Return the index that saves the most reads for a statement, and the measurements. Raise Failure if none does."""
    session, query = trial.session, _with_values(trial, statement)
    with trial.of(query) as plan:
        before = measure(session, query)
    facts: dict[str, Any] = {"measured_query": query, "dpu_before": before.dpu}
    if before.dpu["read"] <= READ_DPU_MIN:
        raise Failure("The statement already reads very little.", **facts)
    best, read_max = "", before.dpu["read"] * READ_SHARE_MAX
    verdict = "No index could be tried for this statement."
    for index in _candidates(plan)[:CANDIDATES_MAX]:
        if call.seconds_left < RESERVE_SHARE * call.database.timeout_seconds:
            call.cut("There was not enough time to try every index. Pass fewer statements.")
            break
        try:
            with trial.of(query):
                session.value(index)
                after = measure(session, query)
        except StatementError as error:  # such as a type without an order, or a table that is too large
            facts.setdefault("not_built", []).append({"sql": index, **error.facts})
            if error.facts["sqlstate"] == "42501" and _OWNER_NOTE not in call.notes:
                call.notes.append(_OWNER_NOTE)
            continue
        verdict = "No index that was tried halves the reads."
        if after.dpu["read"] <= read_max:
            best, read_max = index, after.dpu["read"] * 0.8  # a later and wider index must be clearly better
            facts |= {"dpu_after": after.dpu, "plan_after": after.plan}
    if not best:
        raise Failure(verdict, **facts)
    return best, facts


# ── values ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def _with_values(trial: _Trial, statement: str) -> str:
    """Return a query without parameters that finds the rows that the statement reads or changes.

    Raises:
        Failure: No value can be drawn for some parameter.
    """
    # `interval $1` is how a typed literal is recorded, and is not valid SQL.
    marked = _PLACEHOLDER.sub(lambda found: ":value" if found["parameter"] else found[0], statement)
    if marked == statement and first_word(statement) not in ("update", "delete"):
        return statement
    tree = sqlglot.parse_one(marked, read="postgres")
    if isinstance(tree, exp.Update | exp.Delete):
        others = [*(tree.args.get("using") or ()), *([tree.args["from_"].this] if tree.args.get("from_") else ())]
        joins = [exp.Join(this=table) for table in others]
        parts = {name: tree.args.get(name) for name in ("with_", "where")}
        tree = exp.Select(expressions=[exp.Star()], from_=exp.From(this=tree.this), joins=joins, **parts)
    tree.set("locks", None)
    while (placeholder := tree.find(exp.Placeholder)) is not None:
        operand: exp.Expr = placeholder
        while isinstance(parent := operand.parent, exp.Condition) and not (
            isinstance(parent, exp.Predicate | exp.AggFunc) or parent.find(exp.Column)
        ):
            operand = parent  # the largest expression without a column, such as now() - $1
        operand.replace(_value_for(trial, operand))
    return tree.sql("postgres")


def _value_for(trial: _Trial, operand: exp.Expr) -> exp.Expr:
    """Return a plausible constant in the place of an expression with parameters."""
    parent = operand.parent
    if isinstance(parent, exp.Limit | exp.Fetch | exp.Offset):
        return exp.Literal.number(0 if isinstance(parent, exp.Offset) else 10)
    if isinstance(parent, exp.Select | exp.Alias | exp.AggFunc):
        return exp.Literal.number(1)
    is_array = isinstance(parent, exp.Any)
    comparison = parent.parent if parent is not None and is_array else parent
    if isinstance(comparison, (exp.EQ, exp.NEQ, exp.In, exp.Between, exp.Like, *_LOWER_BOUNDS, *_UPPER_BOUNDS)):
        is_mirrored = comparison.this is operand
        compared = comparison.expression if is_mirrored else comparison.this
        if compared is not None and (value := _draw(trial, compared, _rank(comparison, operand))) is not None:
            if is_array:
                return exp.paren(exp.Literal.string(f"{{{json.dumps(value, ensure_ascii=False)}}}"))
            return exp.Literal.string(value)
    raise Failure("No value could be drawn for a parameter. Pass the statement with real values in `statements`.")


def _rank(comparison: exp.Expr, operand: exp.Expr) -> float:
    """Return the quantile to compare with: the median for an equality, and 5% of the rows for a range."""
    if isinstance(comparison, exp.Between):
        return 0.95 if operand.arg_key == "low" else 1.0
    if not isinstance(comparison, _LOWER_BOUNDS + _UPPER_BOUNDS):
        return 0.5
    if isinstance(comparison, _LOWER_BOUNDS) != (comparison.this is operand):
        return 0.95
    has_lower_bound = any(each.this == comparison.this for each in comparison.root().find_all(*_LOWER_BOUNDS))
    return 1.0 if has_lower_bound else 0.05


def _draw(trial: _Trial, compared: exp.Expr, rank: float) -> str | None:
    """Return a quantile of an expression over the first table of its query that has its columns, or None."""
    select = compared.find_ancestor(exp.Select)
    for table in select.find_all(exp.Table) if select is not None and compared.find(exp.Column) else ():
        source = exp.Table(**{name: table.args.get(name) for name in ("this", "db", "alias")}).sql("postgres")
        quantile = f"pg_catalog.percentile_disc({rank}) WITHIN GROUP (ORDER BY {compared.sql('postgres')})"
        query = f"SELECT {quantile} FROM {source}"
        try:
            with trial.of(query):
                return trial.session.value(query)
        except StatementError as error:
            if error.facts["sqlstate"] not in ("42703", "42P01"):  # the column belongs to another table
                raise
    return None


# ── candidates ────────────────────────────────────────────────────────────────────────────────────────────────────────


def _candidates(plan: PlanNode) -> list[str]:
    """Return CREATE INDEX statements for the conditions and sort keys of a plan, those with short keys first."""
    nodes = list(_nodes(plan))
    scans = {
        node["Alias"]: _Scan(
            ".".join(exp.Identifier(this=node[part], quoted=True).sql() for part in ("Schema", "Relation Name"))
        )
        for node in nodes
        if "Schema" in node and "Relation Name" in node
    }

    for node in nodes:
        for name in ("Index Cond", "Filter", "Hash Cond", "Join Filter"):
            for condition in _conjuncts(node[name]) if name in node else ():
                _note_condition(scans, condition)
        for text in node.get("Sort Key", ()):
            for order in _parsed(text, exp.Ordered):
                if (scan := _scan_of(scans, order.this)) is not None:
                    scan.ordered.append(_key_part(order.this))

    # An expression can occur in several conditions, and several scans of a table can suggest the same index.
    keys = [
        (scan.table, list(dict.fromkeys(key))[:KEY_PARTS_MAX]) for scan in scans.values() for key in scan.index_keys()
    ]
    keys.sort(key=lambda each: len(each[1]))
    return list(dict.fromkeys(f"CREATE INDEX ASYNC ON {table} ({', '.join(key)})" for table, key in keys if key))


def _note_condition(scans: dict[str, _Scan], condition: exp.Expr) -> None:
    """Add each side of a comparison to the scan that could use an index on it."""
    if not isinstance(condition, (exp.EQ, exp.Is, exp.Like, *_LOWER_BOUNDS, *_UPPER_BOUNDS)):
        return
    for own, other in (condition.this, condition.expression), (condition.expression, condition.this):
        # An index cannot find the rows in which two of their own columns match.
        if (scan := _scan_of(scans, own)) is None or scan is _scan_of(scans, other):
            continue
        if not isinstance(condition, exp.EQ | exp.Is):
            scan.bounded.append(_key_part(own))
        elif other.find(exp.Column):
            scan.joined.append(_key_part(own))
        else:
            scan.equal.append(_key_part(own))


def _scan_of(scans: dict[str, _Scan], expression: exp.Expr) -> _Scan | None:
    """Return the scan that has all columns of an expression, or None. `scans` is by table alias."""
    aliases = {column.table for column in expression.find_all(exp.Column)}
    return scans.get(aliases.pop()) if len(aliases) == 1 else None


def _nodes(node: PlanNode) -> Iterator[PlanNode]:
    yield node
    for child in node.get("Plans", ()):
        yield from _nodes(child)


def _parsed(text: str, kind: type[exp.Expr]) -> list[exp.Expr]:
    """Parse a text of a plan. Return nothing if it is not SQL, such as `(hashed SubPlan 1)`."""
    try:
        return [sqlglot.parse_one(text, read="postgres", into=kind)]
    except SqlglotError:
        return []


def _conjuncts(text: str) -> Iterator[exp.Expr]:
    pending = _parsed(text, exp.Condition)
    while pending:
        if isinstance(condition := pending.pop().unnest(), exp.And):
            pending += [condition.expression, condition.this]
        else:
            yield condition


def _key_part(expression: exp.Expr) -> str:
    """Return an expression of a plan as a part of an index key."""
    part = expression.unnest().copy()
    if isinstance(part, exp.Cast) and part.to.is_type("text") and isinstance(part.this.unnest(), exp.Column):
        part = part.this.unnest()  # plans show varchar columns with a cast
    for column in part.find_all(exp.Column):
        column.set("table", None)
    return part.sql("postgres") if isinstance(part, exp.Column) else f"({part.sql('postgres')})"
