"""Computes the columns of a security barrier view's subqueries only for the rows that the view returns.

In `SELECT n FROM (SELECT who, s::int AS n FROM t) x JOIN allowed USING (who)`, the cast would run before the join, and
its error would show a hidden value. Such a column moves above the joins and filters that do not use it. PostgreSQL
gets the same effect by pulling up the subquery.
"""

from __future__ import annotations

from frontend.sql.binder.statement import reference
from frontend.sql.plan import logical, walk
from frontend.sql.plan.nodes import replace
from frontend.sql.planner.leakproof import is_leakproof

_Computed = list[tuple[logical.Column, logical.Expression]]


def compute_late(view: logical.Plan) -> logical.Plan:
    """Return the view's plan with the columns that can fail moved above its joins and filters."""
    view = walk.rewrite_plans(view, _with_select_list_outside, subqueries=True)
    return walk.rewrite_plans(view, _compute_below, subqueries=True)


def _compute_below(plan: logical.Plan) -> logical.Plan:
    """Compute the columns of the joins and filters below `plan` just before `plan` reads them."""
    before = plan.left if isinstance(plan, logical.Join) and plan.lateral else getattr(plan, "input", None)
    if isinstance(plan, logical.Filter) or not isinstance(before, logical.Filter | logical.Join):
        return plan
    steps: list[_Computed] = []
    source = _take_out(before, frozenset(), steps, is_nullable=False)
    if all(is_leakproof(value) for step in steps for _, value in step):
        return plan
    for step in steps:
        source = _extended(source, step)
    source = logical.Project(columns=before.columns, input=source, expressions=tuple(map(reference, before.columns)))
    return walk.map_children(plan, lambda child: source if child is before else child)


def _take_out(plan: logical.Plan, needed: frozenset[int], steps: list[_Computed], *, is_nullable: bool) -> logical.Plan:
    """Move the computed columns that are not `needed` to `steps`, and return a plan that yields their operands.

    Args:
        is_nullable: An outer join may replace the plan's row with NULLs, so only strict expressions can move.
    """
    if isinstance(plan, logical.Project):
        early: _Computed = []
        late: _Computed = []
        operands = walk.produced_columns(plan.input)
        for column, value in zip(plan.columns, plan.expressions, strict=True):
            stays = column.id in needed or walk.has_effects(value) or (is_nullable and not _is_strict(value, operands))
            (early if stays else late).append((column, value))
        needed = walk.references(tuple([value for _, value in early]))
        source = _take_out(plan.input, needed, steps, is_nullable=is_nullable)
        steps.append(late)
        return _extended(source, early)
    if isinstance(plan, logical.Filter) and not plan.security:
        source = _take_out(plan.input, needed | walk.references(plan.condition), steps, is_nullable=is_nullable)
        return replace(plan, input=source, columns=source.columns)
    if isinstance(plan, logical.Join):
        needed |= walk.free_columns(plan.right) | walk.references(tuple(walk.conjuncts(plan.condition)))
        left = _take_out(plan.left, needed, steps, is_nullable=is_nullable or plan.kind in ("right", "full"))
        if plan.kind in ("semi", "anti"):
            return replace(plan, left=left, columns=left.columns)
        right = _take_out(plan.right, needed, steps, is_nullable=is_nullable or plan.kind in ("left", "full"))
        return replace(plan, left=left, right=right, columns=(*left.columns, *right.columns))
    return plan


def _with_select_list_outside(plan: logical.Plan) -> logical.Plan:
    """Move the select list of an inner barrier view above its barrier. Without subqueries, it meets no hidden row."""
    if not isinstance(plan, logical.Filter) or not isinstance(plan.input, logical.Concealed):
        return plan
    shown = plan.input.input
    if not plan.security or not isinstance(shown, logical.Project) or not walk.is_repeatable(shown.expressions):
        return plan
    rows = replace(plan.input, input=shown.input, columns=shown.input.columns)
    return replace(shown, input=_with_select_list_outside(replace(plan, input=rows, columns=rows.columns)))


def _is_strict(value: logical.Expression, ids: frozenset[int]) -> bool:
    """Check that the expression is NULL, without running any of its functions, if the columns in `ids` are NULL."""
    if isinstance(value, logical.Call) and value.strict:
        varying = [each for each in value.arguments if not isinstance(each, logical.Constant)]
        return bool(varying) and all(_is_strict(each, ids) for each in varying)
    if isinstance(value, logical.ApplyTypmod) or (isinstance(value, logical.Cast) and value.path.method != "domain"):
        return _is_strict(value.operand, ids)
    return isinstance(value, logical.ColumnRef) and value.id in ids


def _extended(source: logical.Plan, computed: _Computed) -> logical.Plan:
    """Return `source` with further columns."""
    present = walk.produced_columns(source)
    added = [(column, value) for column, value in computed if column.id not in present]
    if not added:  # or each level of a nested view would double the number of projections
        return source
    columns = (*source.columns, *[column for column, _ in added])
    expressions = (*map(reference, source.columns), *[value for _, value in added])
    return logical.Project(columns=columns, input=source, expressions=expressions)
