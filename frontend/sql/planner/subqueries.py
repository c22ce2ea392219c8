"""Conversion of subquery conditions and of outer joins to semi and anti joins.

WHERE EXISTS / IN (SELECT …)                        semi join, if correlated only in its filters
WHERE NOT EXISTS; NOT IN without NULLs              anti join
LEFT JOIN … WHERE a right-side column IS NULL       anti join, padded with NULLs
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Literal

from frontend.sql.binder.statement import reference
from frontend.sql.plan import logical, walk
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.walk import conjunction, conjuncts, produced_columns, references
from frontend.sql.planner.access_paths import filtered, has_subquery
from frontend.sql.planner.nullability import never_null, null_tested
from frontend.types import oids
from storage.optimizations import ENABLED

_SUPPLIES_VALUES = (
    logical.CaseExpression, logical.DistinctTest, logical.InList, logical.NullIf, logical.Quantified,
    logical.RowComparison,
)  # fmt: skip


def split(
    conditions: Sequence[logical.Expression], test: Callable[[logical.Expression], bool]
) -> tuple[list[logical.Expression], list[logical.Expression]]:
    """Split conditions into (those that pass `test`, the rest)."""
    yes: list[logical.Expression] = []
    no: list[logical.Expression] = []
    for condition in conditions:
        (yes if test(condition) else no).append(condition)
    return yes, no


def subquery_to_join(source: logical.Plan, condition: logical.Expression) -> logical.Plan | None:
    """Convert a subquery condition on `source` to a semi or anti join, or return None if not possible."""
    if not ENABLED.subquery_joins:
        return None
    if isinstance(condition, logical.Exists):
        return _exists_join(source, condition, "semi")
    if isinstance(condition, logical.Not) and isinstance(condition.operand, logical.Exists):
        return _exists_join(source, condition.operand, "anti")
    if isinstance(condition, logical.QuantifiedSubquery) and not condition.all:
        return _in_join(source, condition, "semi")
    if isinstance(condition, logical.Not) and isinstance(condition.operand, logical.QuantifiedSubquery):
        members = condition.operand
        if not members.all and _compares_values(source, members):
            return _in_join(source, members, "anti")
    return None


def _compares_values(source: logical.Plan, members: logical.QuantifiedSubquery) -> bool:
    """Check whether both sides of NOT IN are never NULL, which makes it equivalent to NOT EXISTS."""
    return all(
        isinstance(operand, logical.ColumnRef) and never_null(source, operand.id) for operand in members.operands
    ) and all(never_null(members.plan, column.id) for column in members.plan.columns)


def _exists_join(source: logical.Plan, exists: logical.Exists, kind: Literal["semi", "anti"]) -> logical.Plan | None:
    plan = exists.plan
    while isinstance(plan, logical.Project):
        plan = plan.input  # EXISTS ignores the output columns
    opened = _opened(source, plan)
    if opened is None:
        return None
    right, conditions = opened
    if not conditions:
        return None  # uncorrelated: best evaluated once as an expression
    return logical.Join(columns=source.columns, kind=kind, left=source, right=right, condition=conjunction(conditions))


def _in_join(
    source: logical.Plan, quantified: logical.QuantifiedSubquery, kind: Literal["semi", "anti"]
) -> logical.Plan | None:
    if has_subquery(quantified.operands) or walk.is_volatile(quantified.operands):
        return None
    if walk.contains(quantified.comparison, _SUPPLIES_VALUES):
        return None  # the comparison has its own CaseValues
    opened = _opened(source, quantified.plan)
    if opened is None:
        return None
    right, conditions = opened
    slots = [*quantified.operands, *map(reference, quantified.plan.columns)]
    comparison = walk.rewrite(
        quantified.comparison, lambda item: slots[item.slot] if isinstance(item, logical.CaseValue) else None
    )
    condition = conjunction([*conjuncts(comparison), *conditions])
    return logical.Join(columns=source.columns, kind=kind, left=source, right=right, condition=condition)


def _opened(source: logical.Plan, plan: logical.Plan) -> tuple[logical.Plan, list[logical.Expression]] | None:
    """Decorrelate a subquery and return (subquery without its correlated filters, those filters).

    Return None if the subquery uses outer columns anywhere else. Projections are extended with the columns that the
    filters need. A filter can be pulled up only through nodes that do not depend on how many rows pass it, such as
    projections.
    """
    outer = produced_columns(source)
    if not references(plan) & outer:
        return plan, []
    if walk.has_effects(plan):
        return None  # it must run for each outer row
    if isinstance(plan, logical.Project):
        inner = _opened(source, plan.input)
        if inner is None or references(plan.expressions) & outer:
            return None
        right, conditions = inner
        have = produced_columns(plan)
        extra = [
            column for column in right.columns if column.id in references(tuple(conditions)) and column.id not in have
        ]
        expressions = (*plan.expressions, *map(reference, extra))
        return replace(plan, columns=(*plan.columns, *extra), input=right, expressions=expressions), conditions
    if isinstance(plan, logical.Filter):
        down, correlated = split(conjuncts(plan.condition), lambda item: not references(item) & outer)
        if any(has_subquery(item) for item in correlated):
            return None
        inner = _opened(source, plan.input)
        if inner is None:
            return None
        right, conditions = inner
        if plan.security:  # keep the barrier, so that the extracted conditions cannot be pushed back below it
            kept = conjunction(down) or logical.Constant(type=oids.BOOL, value=True)
            return replace(plan, columns=right.columns, input=right, condition=kept), [*conditions, *correlated]
        return filtered(right, down), [*conditions, *correlated]
    if isinstance(plan, logical.Join) and plan.kind == "inner" and not plan.lateral:
        left, right_side = _opened(source, plan.left), _opened(source, plan.right)
        if left is None or right_side is None:
            return None
        own, correlated = split(conjuncts(plan.condition), lambda item: not references(item) & outer)
        joined = replace(plan, left=left[0], right=right_side[0], condition=conjunction(own))
        joined = replace(joined, columns=(*left[0].columns, *right_side[0].columns))
        return joined, [*correlated, *left[1], *right_side[1]]
    return None


def left_join_to_anti_join(plan: logical.Join, conditions: Sequence[logical.Expression]) -> logical.Plan | None:
    """Convert LEFT JOIN … WHERE column IS NULL to an anti join whose right columns are NULL.

    The column must be a right-side column that is never NULL in a match. Return None if there is no such condition.
    """
    right_ids = produced_columns(plan.right)
    tested = right_ids.intersection(null_tested(conditions, negated=False))
    if not ENABLED.anti_joins or not any(never_null(plan.right, column) for column in tested):
        return None
    expressions = [
        logical.Constant(type=column.type, typmod=column.typmod, collation=column.collation, value=None)
        if column.id in right_ids
        else reference(column)
        for column in plan.columns
    ]
    unmatched = replace(plan, kind="anti", columns=plan.left.columns)
    return logical.Project(columns=plan.columns, input=unmatched, expressions=tuple(expressions))
