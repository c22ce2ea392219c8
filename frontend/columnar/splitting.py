"""The division of a plan between DuckDB and the row engine.

bound plan ──parameters as constants, rewrites──▶ the largest translatable subplans ──▶ statements for DuckDB
                                                  the rest, over a `ColumnarScan` for each ──▶ a compiled plan
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Set
from dataclasses import dataclass, field, replace
from typing import Any

from frontend.columnar.formats import TableUse
from frontend.columnar.signatures import Unproven
from frontend.columnar.translation import Translator
from frontend.errors import SqlError
from frontend.evaluation.large_values import ValueTooLarge
from frontend.evaluation.safepoints import OPTIONAL, PLANNING
from frontend.sql.compiler.plan import CompiledPlan, compile_plan
from frontend.sql.compiler.row_functions import start_values
from frontend.sql.executor.state import ExecutionState
from frontend.sql.plan import logical, walk
from frontend.sql.plan.physical import ColumnarScan
from frontend.sql.plan.value_identity import identity
from frontend.sql.planner.cost import Estimates
from frontend.sql.planner.optimizer import plan
from frontend.sql.planner.rewrite import rewrite
from frontend.sql.planner.statistics import TableStatistics
from frontend.types import oids

PLAN_NODES_MAX = 5000
RETURNED_SHARE_MAX = 0.1
"""A subplan that neither groups nor limits stays in the row engine if it returns more than this share of its input."""

_Compute = Callable[["ExecutionState"], tuple[Any, ...]]

_SEAL = logical.Constant(type=oids.INT8, value=2**63)
"""The count of the LIMIT that `_sealed` adds. No bigint has this value."""

_BY_ID = (logical.Filter, logical.Sort, logical.Limit, logical.Join, logical.Window, logical.Project, logical.Aggregate)
"""Nodes that read only those columns of their inputs which they refer to or pass on."""


@dataclass
class Split:
    """A divided plan.

    Attributes:
        statements: The SQL of each `ColumnarScan`, by slot. If there is none, `reason` says why.
        types: The type OIDs of each statement's columns.
        scans: The tables that the statements read, once for each scan.
        rest: The plan for the row engine. Its parameters are the results of the statements.
        assumed: For each stable expression, such as current_date, a function for its value, and the value that it had.
    """

    statements: list[str]
    types: list[tuple[int, ...]]
    scans: list[TableUse]
    is_wide: bool
    rest: CompiledPlan | None = None
    reason: str = ""
    assumed: list[tuple[_Compute, Hashable]] = field(default_factory=list)

    def is_valid(self, state: ExecutionState) -> bool:
        """Check whether the stable expressions have the same values in another execution."""
        return all(identity(_computed(compute, state)) == value for compute, value in self.assumed)


def split(
    bound: logical.BoundStatement,
    state: ExecutionState,
    statistics: TableStatistics,
    *,
    rows_min: int,
    is_wide: bool,
    is_utc: bool,
) -> Split:
    """Divide a query for the parameters of one execution.

    Args:
        rows_min: A subplan must read this many rows. With 0, any is taken that does more than scan a table.
        is_wide, is_utc: See `Translator`.
    """
    nodes = [*walk.walk(bound.plan)]
    # The parameters of a long VALUES list are rows, which cannot become constants.
    if len(nodes) > PLAN_NODES_MAX or any(isinstance(item, logical.Values) and item.repeated for item in nodes):
        return Split([], [], [], is_wide, reason="a statement of that size")
    if any(
        isinstance(item, logical.Limit) and item.with_ties for item in nodes
    ):  # It needs its Sort in the row engine.
        return Split([], [], [], is_wide, reason="WITH TIES")
    whole = _unsealed(rewrite(_sealed(walk.with_constants(bound.plan, state.parameters))))
    splitter = _Splitter(state, Estimates(state.context.catalog, statistics), rows_min, is_wide, is_utc)
    splitter.estimates.learn(whole)
    rest, found = splitter.cut(whole, walk.produced_columns(whole)), splitter.found
    if found.statements:
        try:
            found.rest = compile_plan(plan(replace(bound, plan=rest, parameters=()), state.context.catalog, statistics))
        except SqlError as error:
            found.reason = error.message
    return found


def _sealed(node: Any) -> Any:
    """Put a LIMIT over each security barrier, so that `rewrite` moves no condition below it.

    Even leakproof conditions must stay above. DuckDB fails on some valid values, such as an infinite date, and a user
    who could choose the hidden rows that it computes with would learn their contents from whether it has failed.
    """
    node = walk.map_children(node, _sealed)
    if isinstance(node, logical.Filter) and node.security:
        return logical.Limit(columns=node.columns, input=node, count=_SEAL, offset=None)
    return node


def _unsealed(node: Any) -> Any:
    node = walk.map_children(node, _unsealed)
    return node.input if isinstance(node, logical.Limit) and node.count == _SEAL else node


class _Splitter:
    def __init__(self, state: ExecutionState, estimates: Estimates, rows_min: int, is_wide: bool, is_utc: bool) -> None:
        self.found = Split([], [], [], is_wide)
        self.estimates = estimates
        self._state = state
        self._rows_min = rows_min
        self._is_utc = is_utc

    def cut(self, node: Any, needed: Set[int] | None = None) -> Any:
        """Return a plan, or any part of one, with `ColumnarScan` nodes. `needed` is None if all columns are."""
        if not isinstance(node, logical.Plan):
            return walk.map_children(node, self.cut)
        needed = walk.produced_columns(node) if needed is None else needed
        try:
            if (scan := self._translated(node, needed)) is not None:
                return scan
        except (Unproven, RecursionError) as why:
            self.found.reason = str(why)
        if not isinstance(node, _BY_ID):
            return walk.map_children(node, self.cut)
        needed = needed | walk.references(tuple(walk.expressions_of(node)))
        needed = needed | walk.free_columns(node.right) if isinstance(node, logical.Join) else needed
        return walk.map_children(node, lambda child: self.cut(child, needed))

    def _translated(self, node: logical.Plan, needed: Set[int]) -> ColumnarScan | None:
        if not self._is_worthwhile(node) or walk.free_columns(node):
            return None
        found = self.found
        columns = [*{column.id: column for column in node.columns if column.id in needed}.values()]
        translator = Translator(self._evaluate, is_wide=found.is_wide, is_utc=self._is_utc)
        statement = translator.statement(node, columns)
        places = {column.id: place for place, column in enumerate(columns)}
        found.statements.append(statement)
        found.types.append(tuple(column.type for column in columns))
        found.scans += translator.scans
        return ColumnarScan(
            columns=node.columns,
            plan=node,
            slot=len(found.statements) - 1,
            positions=tuple(places.get(column.id) for column in node.columns),
            rows=self.estimates.rows(node),
        )

    def _is_worthwhile(self, node: logical.Plan) -> bool:
        plans = [item for item in walk.walk(node) if isinstance(item, logical.Plan)]
        scans = [item for item in plans if isinstance(item, logical.Scan | logical.PartitionedScan)]
        if not scans or all(isinstance(item, logical.Project) or item is scans[0] for item in plans):
            return False
        if not self._rows_min:
            return True
        read = sum(map(self.estimates.rows, scans))
        top = node
        while isinstance(top, logical.Project | logical.Filter | logical.Sort | logical.With):
            top = top.body if isinstance(top, logical.With) else top.input
        is_reducing = isinstance(top, logical.Aggregate | logical.Distinct | logical.Limit)
        return read >= self._rows_min and (is_reducing or self.estimates.rows(node) <= read * RETURNED_SHARE_MAX)

    def _evaluate(self, expression: logical.Expression) -> Any:
        compute = start_values([expression])
        values = _computed(compute, self._state)
        self.found.assumed.append((compute, identity(values)))
        if values is None:
            raise Unproven("an expression that fails")
        return values[0]


def _computed(compute: _Compute, state: ExecutionState) -> tuple[Any, ...] | None:
    try:
        return compute(state)
    except SqlError, ValueTooLarge:  # Only the row engine knows whether the statement needs the value.
        return None


OPTIONAL.add(_computed)
PLANNING.add(split)
