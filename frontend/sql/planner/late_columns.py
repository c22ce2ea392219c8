"""Computes the columns of a security barrier view's subqueries only for the rows that the view returns.

In `SELECT n FROM (SELECT who, s::int AS n FROM t) x JOIN allowed USING (who)`, the cast would run before the join, and
its error would show a hidden value. Such a column moves above the joins and filters that do not use it. PostgreSQL
gets the same effect by pulling up the subquery.

The columns of a LATERAL item or a UNION ALL cannot move up, so the view's conditions move below them instead. Filter
pushdown alone would leave those with subqueries above.
"""

from __future__ import annotations

from frontend.sql.binder.statement import reference
from frontend.sql.plan import logical, walk
from frontend.sql.plan.nodes import replace
from frontend.sql.planner.access_paths import filtered, has_subquery
from frontend.sql.planner.ctes import renumbered
from frontend.sql.planner.leakproof import is_leakproof, leaking_columns, may_leak

_Computed = list[tuple[logical.Column, logical.Expression]]


def compute_late(view: logical.Plan) -> logical.Plan:
    """Return the view's plan with the columns that can fail moved above its joins and filters."""
    view = walk.rewrite_plans(view, _filter_early, subqueries=True)
    return walk.rewrite_plans(view, _compute_below, subqueries=True)


def _filter_early(plan: logical.Plan) -> logical.Plan:
    """Move a filter's subqueries below the LATERAL items and into the UNION ALL arms that it reads."""
    if not isinstance(plan, logical.Filter) or not has_subquery(plan.condition) or not _has_fixed_columns(plan):
        return plan
    source, leaking, row = plan.input, leaking_columns(plan.input), walk.produced_columns(plan.input)
    above = []
    for condition in walk.conjuncts(plan.condition):
        # A condition that can fail must not move, because it would then see the rows that another one hides.
        is_safe = _is_leakproof_for(condition, row) and not walk.references(condition) & leaking
        if is_safe and has_subquery(condition) and not walk.has_effects(condition):
            source = _filtered_below(source, condition)
        else:
            above.append(condition)
    return filtered(source, above)


def _is_leakproof_for(node: logical.Expression | logical.Plan, row: frozenset[int]) -> bool:
    """Check that the parts of a condition that use the columns in `row` are leakproof, also inside its subqueries."""
    if not walk.references(node) & row:  # A `CaseValue` outside a subquery may stand for one of those columns.
        is_query = isinstance(node, (logical.Plan, *walk.SUBQUERIES))
        if is_query or not walk.contains(node, logical.CaseValue):
            return True
    parts: list[logical.Expression | logical.Plan] = [*walk.expressions_of(node)]
    if isinstance(node, logical.Exists | logical.QuantifiedSubquery):
        is_safe = True
        parts.append(node.plan)
    elif isinstance(node, logical.Filter | logical.Project | logical.Join):
        # A projection would pass the row's values on under other column ids.
        is_safe = not (isinstance(node, logical.Project) and walk.references(node.expressions) & row)
        parts += walk.inputs_of(node)
    else:
        is_safe = not may_leak(node)
    return is_safe and all(_is_leakproof_for(part, row) for part in parts)


def _has_fixed_columns(plan: logical.Plan) -> bool:
    """Check whether the plan reads a LATERAL item, or a UNION ALL with a column that can fail."""
    while isinstance(plan, logical.Project) or (isinstance(plan, logical.Filter) and not plan.security):
        plan = plan.input
    if isinstance(plan, logical.SetOperation) and plan.operation == "union" and plan.all:
        return bool(leaking_columns(plan)) or _has_fixed_columns(plan.left) or _has_fixed_columns(plan.right)
    if isinstance(plan, logical.Join) and plan.kind in ("inner", "left"):
        return plan.lateral or _has_fixed_columns(plan.left) or _has_fixed_columns(plan.right)
    return False


def _filtered_below(plan: logical.Plan, condition: logical.Expression) -> logical.Plan:
    """Apply a condition to a plan, below its LATERAL items and in the arms of its UNION ALL where possible."""

    def filtered_arm(arm: logical.Plan) -> logical.Plan:
        pairs = zip(plan.columns, arm.columns, strict=True)
        copy = walk.substitute(renumbered(condition), {column.id: reference(inner) for column, inner in pairs})
        return _projected(_filtered_below(arm, copy), arm.columns)

    used = walk.references(condition)
    if not _has_fixed_columns(plan):
        return filtered(plan, [condition])
    if isinstance(plan, logical.Filter) and not walk.has_effects(plan.condition):
        return replace(plan, input=_filtered_below(plan.input, condition))
    if isinstance(plan, logical.Join) and not used & walk.produced_columns(plan.right):
        return replace(plan, left=_filtered_below(plan.left, condition))
    if isinstance(plan, logical.Join) and plan.kind == "inner" and not used & walk.produced_columns(plan.left):
        return replace(plan, right=_filtered_below(plan.right, condition))
    if isinstance(plan, logical.Project):
        values = walk.computed_columns(plan)
        if all(isinstance(values[each], logical.ColumnRef) for each in used & values.keys()):
            return replace(plan, input=_filtered_below(plan.input, walk.substitute(condition, values)))
    # Copies of nested unions would multiply, and a WITH query cannot be renumbered.
    if isinstance(plan, logical.SetOperation) and not walk.contains(condition, (logical.SetOperation, logical.With)):
        return replace(plan, left=filtered_arm(plan.left), right=filtered_arm(plan.right))
    return filtered(plan, [condition])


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
    source = _projected(source, before.columns)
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


def _is_strict(value: logical.Expression, ids: frozenset[int]) -> bool:
    """Check that the expression is NULL, without running any of its functions, if the columns in `ids` are NULL."""
    if isinstance(value, logical.Call) and value.strict:
        varying = [each for each in value.arguments if not isinstance(each, logical.Constant)]
        return bool(varying) and all(_is_strict(each, ids) for each in varying)
    if isinstance(value, logical.ApplyTypmod) or (isinstance(value, logical.Cast) and value.path.method != "domain"):
        return _is_strict(value.operand, ids)
    return isinstance(value, logical.ColumnRef) and value.id in ids


def _projected(source: logical.Plan, columns: tuple[logical.Column, ...]) -> logical.Plan:
    return logical.Project(columns=columns, input=source, expressions=tuple(map(reference, columns)))


def _extended(source: logical.Plan, computed: _Computed) -> logical.Plan:
    """Return `source` with further columns."""
    present = walk.produced_columns(source)
    added = [(column, value) for column, value in computed if column.id not in present]
    if not added:  # or each level of a nested view would double the number of projections
        return source
    columns = (*source.columns, *[column for column, _ in added])
    expressions = (*map(reference, source.columns), *[value for _, value in added])
    return logical.Project(columns=columns, input=source, expressions=expressions)
