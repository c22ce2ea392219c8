"""One-time filters: conditions without columns (`WHERE 1 = 0`, `WHERE $1`) are tested once, before any read.

The condition must not be volatile. It may be moved above a security barrier, since it does not depend on any row.
"""

from __future__ import annotations

from typing import Any

from frontend.sql.plan import logical, walk
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.physical import HashJoin, NestedLoop, OneTimeFilter
from frontend.sql.plan.walk import conjunction
from frontend.sql.planner.subqueries import split
from frontend.types import oids


def is_one_time(condition: logical.Expression) -> bool:
    """Check whether a condition has the same value for all rows."""
    return not walk.free_columns(condition) and not walk.is_volatile(condition)


def evaluating(value: logical.Expression) -> logical.Expression:
    """Return a condition that evaluates `value` and is always TRUE."""
    tests = tuple([logical.NullTest(type=oids.BOOL, operand=value, negated=flag) for flag in (False, True)])
    return logical.BooleanOperation(type=oids.BOOL, operator="or", arguments=tests)


def with_one_time_filters(plan: logical.Plan) -> logical.Plan:
    """Move conditions that are the same for all rows above scans and joins, which are skipped unless they hold."""
    return walk.rewrite_plans(plan, _lifted, subqueries=True)


def _lifted(node: logical.Plan) -> logical.Plan:
    conditions: list[logical.Expression] = []
    for name in _emptying_inputs(node):
        source = getattr(node, name)
        if isinstance(source, OneTimeFilter) and is_one_time(source.condition):
            conditions += walk.conjuncts(source.condition)
            changes: dict[str, Any] = {name: source.input}
            node = replace(node, **changes)
    if isinstance(node, logical.Filter) and not isinstance(node.input, logical.OneRow):
        once, others = split(walk.conjuncts(node.condition), is_one_time)
        if once:
            conditions += once
            rest = conjunction(others)
            node = node.input if rest is None else replace(node, condition=rest)
    condition = conjunction(conditions)
    return node if condition is None else OneTimeFilter(columns=node.columns, input=node, condition=condition)


def _emptying_inputs(node: logical.Plan) -> tuple[str, ...]:
    """Return the field names of the inputs that make the node's result empty if they are empty."""
    if isinstance(node, logical.Filter | logical.Project):
        return ("input",)
    if isinstance(node, HashJoin | NestedLoop) and node.kind not in ("right", "full"):
        return ("left", "right") if node.kind in ("inner", "semi") else ("left",)
    return ()
