"""Infers from the structure of a plan which of its columns are never NULL."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from frontend.sql.plan import logical, walk
from frontend.sql.plan.walk import conjuncts

_PASSING = (logical.Filter, logical.Sort, logical.Limit, logical.Distinct, logical.LockRows, logical.Concealed)


def never_null(plan: logical.Plan, column: int) -> bool:
    """Check whether the column with this id is provably non-NULL in every row of the plan."""
    if isinstance(plan, logical.Scan):
        # The column originates here. Attribute numbers below 1 are system columns, or mean that it is absent.
        found = dict(zip([item.id for item in plan.columns], plan.attributes, strict=True)).get(column, 0)
        return found > 0 and (plan.table.columns[found - 1].not_null or found in plan.table.row_key)
    if isinstance(plan, logical.Project):
        # Only constants and plain columns are followed, through casts that keep a value non-NULL.
        computed = walk.computed_columns(plan).get(column)
        while (
            isinstance(computed, logical.Cast)
            and computed.implicit
            and not computed.path.implementation.may_return_null
        ):
            computed = computed.operand
        if isinstance(computed, logical.Constant):
            return computed.value is not None
        return isinstance(computed, logical.ColumnRef) and never_null(plan.input, computed.id)
    if isinstance(plan, logical.Filter) and column in null_tested(conjuncts(plan.condition), negated=True):
        return True
    if isinstance(plan, _PASSING):
        return never_null(plan.input, column)

    # An outer join pads one or both sides with NULLs, and grouping sets do that to the keys that a set omits.
    if isinstance(plan, logical.Join):
        if plan.kind in ("inner", "left", "semi", "anti") and column in walk.produced_columns(plan.left):
            return never_null(plan.left, column)
        return plan.kind in ("inner", "right") and never_null(plan.right, column)
    if isinstance(plan, logical.Aggregate) and plan.grouping_sets is None:
        keys = dict(zip([item.id for item in plan.columns], plan.keys, strict=False))
        key = keys.get(column)
        return isinstance(key, logical.ColumnRef) and never_null(plan.input, key.id)
    return False


def null_tested(conditions: Sequence[logical.Expression], *, negated: bool) -> Iterator[int]:
    """Yield the ids of the columns that the conditions test with IS NULL, or with IS NOT NULL if `negated`."""
    for part in conditions:
        match part:  # A composite value whose fields are all NULL also satisfies IS NULL.
            case logical.NullTest(row=False, operand=logical.ColumnRef(id=column)) if part.negated == negated:
                yield column
