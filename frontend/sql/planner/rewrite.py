"""Logical rewrites that need no statistics: constant folding, CTE inlining, subquery pull-up and filter pushdown.

- Simplify: fold immutable calls on constants, leaving errors to occur at run time. Simplify AND, OR, NOT and CASE with
  constant operands. Turn x = 1 OR x = 2 into x IN (1, 2).
- Inline: a WITH query that is used once and has no side effects is merged into the query that uses it.
- Pull up: WHERE EXISTS and IN (SELECT …) become semi joins and NOT EXISTS becomes an anti join, if the subquery is
  correlated only in its filters.
- Push down: conditions move through projections, joins, unions, grouping and sorts to the earliest point where they can
  be evaluated. Only leakproof conditions move past row-level security. An outer join becomes an inner join if a
  condition rejects its NULL-extended rows. For an OR over both sides of a join, each side gets the restriction that all
  arms place on it. Subqueries and volatile conditions also move below expressions that can fail (`_guards`).

Each rewrite is a function from plan to plan. Column ids are preserved, so the nodes above need no renaming.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from frontend.builtin import registry
from frontend.errors import SqlError
from frontend.evaluation import costs
from frontend.evaluation.large_values import SMALL_BYTES_MAX, VALUE_BYTES_MAX, Cost, ValueTooLarge, value_bytes
from frontend.evaluation.safepoints import OPTIONAL
from frontend.sql.binder.statement import reference
from frontend.sql.plan import logical, walk
from frontend.sql.plan.equivalence import has_hash
from frontend.sql.plan.hashing import is_plain_equality
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.walk import conjunction, conjuncts, produced_columns, references
from frontend.sql.planner.access_paths import filtered, has_subquery
from frontend.sql.planner.ctes import can_be_copied, in_place_of, renumbered
from frontend.sql.planner.date_comparisons import as_date_comparison
from frontend.sql.planner.equivalence_classes import separates_equal_values
from frontend.sql.planner.fences import fenced
from frontend.sql.planner.late_columns import compute_late
from frontend.sql.planner.leakproof import (
    is_leakproof,
    leaking_columns,
    may_fail_for_hidden_row,
    may_leak,
    may_substitute,
    stable_operand,
)
from frontend.sql.planner.negations import push_down_not
from frontend.sql.planner.one_time_filters import evaluating
from frontend.sql.planner.subqueries import left_join_to_anti_join, split, subquery_to_join
from frontend.types import oids
from frontend.types.registry import type_by_oid
from storage.optimizations import ENABLED

TRUE = logical.Constant(type=oids.BOOL, value=True)
FALSE = logical.Constant(type=oids.BOOL, value=False)

COPIED_NODES_MAX = 2000
"""The total size of the copies of a subquery condition in the arms of one union. Nested copies would multiply."""

_NOT_SIMPLIFIED = (logical.ColumnRef, logical.Constant, logical.ParameterRef, logical.Plan)


def rewrite(plan: logical.Plan) -> logical.Plan:
    """Apply constant folding, CTE inlining, subquery pull-up and filter pushdown to a plan and its subqueries."""
    has_ctes = walk.contains(plan, logical.With)
    if has_subquery(plan):
        plan = walk.rewrite(plan, _rewritten_subquery)
    plan = walk.rewrite_plans(plan, _simplify_node)
    if has_ctes:
        plan = walk.rewrite_plans(plan, _inline_with)
    return push(plan, [])


def _rewritten_subquery(expression: logical.Expression) -> logical.Expression | None:
    if not isinstance(expression, walk.SUBQUERIES):
        return None
    changes: dict[str, object] = {"plan": rewrite(expression.plan)}
    if isinstance(expression, logical.QuantifiedSubquery):
        changes["operands"] = walk.rewrite(expression.operands, _rewritten_subquery)
    return replace(expression, **changes)  # type: ignore[arg-type]


# ── expressions ─────────────────────────────────────────────────────────────────────────────────────────────────────


def _simplify_node(plan: logical.Plan) -> logical.Plan:
    return walk.map_children(plan, simplify_tree)


def simplify_tree(node: object) -> object:
    """Simplify one node's expressions bottom-up, without descending into subquery plans."""
    if isinstance(node, _NOT_SIMPLIFIED):
        return node
    node = walk.map_children(node, simplify_tree)
    return simplify(node) if isinstance(node, logical.Expression) else node


def simplify(expression: logical.Expression) -> logical.Expression:
    """Simplify one expression whose operands are already simplified."""
    # Calls and casts of constants are evaluated now. COLLATE has had its effect in the binder.
    if isinstance(expression, logical.Call):
        return as_date_comparison(_fold(expression))
    if isinstance(expression, logical.Collate):
        return expression.operand
    if not ENABLED.boolean_simplification and not isinstance(expression, logical.Cast | logical.ApplyTypmod):
        return expression

    if isinstance(expression, logical.BooleanOperation):
        return _simplify_boolean(expression)
    if isinstance(expression, logical.Not):
        # NOT moves into its operand where it can. For a row, IS NOT NULL is not the negation of IS NULL.
        operand = expression.operand
        if isinstance(operand, logical.Constant):
            if operand.value is None:
                return operand
            return FALSE if operand.value else TRUE
        if isinstance(operand, logical.Not):
            return operand.operand
        if isinstance(operand, logical.InList) or (isinstance(operand, logical.NullTest) and not operand.row):
            return replace(operand, negated=not operand.negated)
        return push_down_not(expression) or expression
    if isinstance(expression, logical.Cast | logical.ApplyTypmod):
        return _fold(expression)
    # Tests of constants are decided now too, which can remove whole branches.
    if isinstance(expression, logical.NullTest):
        operand = expression.operand
        if expression.row or not isinstance(operand, logical.Constant):
            return expression
        return TRUE if (operand.value is None) != expression.negated else FALSE
    if isinstance(expression, logical.CaseExpression) and expression.operand is None:
        return _simplify_case(expression)
    return expression


def _fold(expression: logical.Call | logical.Cast | logical.ApplyTypmod) -> logical.Expression:
    """Fold a call or cast of constants.

    An expression that raises an error or is expensive is left unchanged, so that this happens only if it is evaluated
    at run time.
    """
    if not ENABLED.constant_folding:
        return expression
    try:
        if isinstance(expression, logical.ApplyTypmod):
            return _value_with_typmod(expression)
        return _value_of_cast(expression) if isinstance(expression, logical.Cast) else _value_of_call(expression)
    except SqlError, ValueTooLarge:
        return expression


OPTIONAL.add(_fold)


def _value_of_call(call: logical.Call) -> logical.Expression:
    if call.volatile != "i" or not all(isinstance(argument, logical.Constant) for argument in call.arguments):
        return call
    implementation = registry.SCALARS.get(call.signature)
    if implementation is None or implementation.context or implementation.blocking or call.variadic:
        return call
    values = [argument.value for argument in call.arguments if isinstance(argument, logical.Constant)]
    if call.strict and None in values:
        return _constant(call, None)
    _require_cheap(None if implementation.inline else costs.cost_of(call.signature), values)
    value = registry.with_types(implementation, (each.type for each in call.arguments), call.type)(*values)
    return _constant(call, value) if value_bytes(value) <= SMALL_BYTES_MAX else call  # A cached plan would keep it.


def _require_cheap(cost: Cost | None, values: list[object]) -> None:
    if cost is not None and cost([*map(value_bytes, values)]) > VALUE_BYTES_MAX:
        raise ValueTooLarge


def _value_of_cast(cast: logical.Cast) -> logical.Expression:
    operand = cast.operand
    if not isinstance(operand, logical.Constant):
        return cast
    if operand.value is None:
        return cast if cast.path.method == "domain" else _constant(cast, None)  # a domain may reject NULL
    implementation = cast.path.implementation
    if implementation.context or implementation.typed:
        return cast
    _require_cheap(None if implementation.inline else cast.path.cost, [operand.value])
    return _constant(cast, implementation.call(operand.value))


def _value_with_typmod(expression: logical.ApplyTypmod) -> logical.Expression:
    operand = expression.operand
    apply = type_by_oid(expression.type).apply_typmod
    if not isinstance(operand, logical.Constant):
        return expression
    value = None if operand.value is None else apply(operand.value, expression.typmod, expression.explicit)
    return _constant(expression, value)


def _constant(like: logical.Expression, value: object) -> logical.Constant:
    return logical.Constant(
        type=like.type, typmod=like.typmod, collation=like.collation, position=like.position, value=value
    )


def _simplify_boolean(expression: logical.BooleanOperation) -> logical.Expression:
    """Flatten an AND or OR, and remove its constant and repeated arguments."""
    # `decisive` is the value that settles the result: true for OR, false for AND. The other one has no effect, and NULL
    # must stay, because the result may depend on it.
    decisive = expression.operator == "or"
    parts: list[logical.Expression] = []
    seen: set[logical.Expression] = set()
    for argument in expression.arguments:
        if isinstance(argument, logical.BooleanOperation) and argument.operator == expression.operator:
            inner = argument.arguments
        else:
            inner = (argument,)
        for part in inner:
            if isinstance(part, logical.Constant) and part.value is not None:
                if part.value is decisive:
                    return TRUE if decisive else FALSE
                continue
            if not _is_known(part, seen) or walk.is_volatile(part):  # A volatile argument may differ each time.
                parts.append(part)

    if not parts:
        return FALSE if decisive else TRUE
    if decisive and ENABLED.or_to_in_list:  # `x = 1 OR x = 2` becomes `x IN (1, 2)`, which an index can answer.
        parts = _equalities_to_list(parts)
    if len(parts) == 1:
        return parts[0]
    expression = replace(expression, arguments=tuple(parts))
    return _with_shared_parts(expression) if decisive else expression


def _with_shared_parts(expression: logical.BooleanOperation) -> logical.Expression:
    """Factor (a AND b) OR (a AND c) into a AND (b OR c), so that an index or a join can use `a`."""
    arms = [conjuncts(argument) for argument in expression.arguments]
    shared = [part for part in arms[0] if all(part in arm for arm in arms[1:]) and not walk.is_volatile(part)]
    if not shared or not ENABLED.or_factoring:
        return expression
    rest = [[part for part in arm if part not in shared] for arm in arms]
    if not all(rest):
        return conjunction(shared) or TRUE  # one arm consists only of the shared conditions
    either = replace(expression, arguments=tuple([conjunction(arm) or TRUE for arm in rest]))
    return conjunction([*shared, either]) or TRUE


def _is_known(expression: logical.Expression, seen: set[logical.Expression]) -> bool:
    """Check whether an equal expression is in `seen`, and add it if not."""
    try:
        if expression in seen:
            return True
        seen.add(expression)
    except TypeError:  # unhashable constant (an array or JSON document); keeping a duplicate is harmless
        return False
    return False


def _equalities_to_list(parts: list[logical.Expression]) -> list[logical.Expression]:
    """Merge x = 1 OR x = $2 into x IN (1, $2), for equalities with the same operator and operand."""
    groups: dict[object, list[Any]] = {}
    for place, part in enumerate(parts):
        if (
            isinstance(part, logical.Call)
            and part.operator == "="
            and len(part.arguments) == 2
            and isinstance(part.arguments[1], logical.Constant | logical.ParameterRef)
            and not isinstance(part.arguments[0], logical.Constant | logical.ParameterRef)
            and not walk.is_volatile(part.arguments[0])
            and has_hash(part.arguments[0])
        ):
            groups.setdefault((part.proc_oid, part.arguments[0]), []).append(part)
        else:
            groups[place] = [part]
    return [group[0] if len(group) == 1 else _as_list(group) for group in groups.values()]


def _as_list(equalities: list[logical.Call]) -> logical.InList:
    left, right = equalities[0].arguments
    operand = logical.CaseValue(type=left.type, typmod=left.typmod, collation=left.collation, slot=0)
    comparison = replace(equalities[0], arguments=(operand, logical.CaseValue(type=right.type, slot=1)))
    items = tuple([each.arguments[1] for each in equalities])
    return logical.InList(type=oids.BOOL, operand=left, items=items, comparison=comparison, negated=False)


def _simplify_case(case: logical.CaseExpression) -> logical.Expression:
    branches: list[tuple[logical.Expression, logical.Expression]] = []
    otherwise = case.otherwise
    for condition, result in case.branches:
        if isinstance(condition, logical.Constant):
            if condition.value is not True:
                continue
            otherwise = result
            break
        branches.append((condition, result))
    if not branches:
        return otherwise
    if len(branches) == len(case.branches) and otherwise is case.otherwise:
        return case
    return replace(case, branches=tuple(branches), otherwise=otherwise)


# ── WITH ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def _inline_with(plan: logical.Plan) -> logical.Plan:
    if not isinstance(plan, logical.With) or not ENABLED.cte_inlining:
        return plan
    kept: list[logical.CteDefinition] = []
    body = plan.body
    ctes = list(plan.ctes)
    while ctes:
        cte = ctes.pop(0)
        uses = [
            item for item in walk.walk((tuple(ctes), body)) if isinstance(item, logical.CteScan) and item.cte == cte.id
        ]
        simple = cte.recursive_step is None and not cte.modifies and not walk.has_effects(cte.plan)
        if not uses and simple:
            continue
        if not simple or not (cte.materialized is not True if len(uses) == 1 else can_be_copied(cte)):
            kept.append(cte)
            continue
        is_shared = len(uses) > 1

        def inlined(node: logical.Plan, cte: logical.CteDefinition = cte, copies: bool = is_shared) -> logical.Plan:
            if not isinstance(node, logical.CteScan) or node.cte != cte.id:
                return node
            return in_place_of(node, renumbered(cte.plan) if copies else cte.plan)

        others, body = walk.rewrite_plans((tuple(ctes), body), inlined, subqueries=True)
        ctes = list(others)
    if not kept:
        return body
    return replace(plan, ctes=tuple(kept), body=body)


# ── pushing down ────────────────────────────────────────────────────────────────────────────────────────────────────


def _movable(condition: logical.Expression) -> bool:
    return not walk.is_volatile(condition)


def _has_constant_subqueries(condition: logical.Expression) -> bool:
    """Check whether a condition is not volatile, and each of its subqueries is one value for all rows."""
    return _movable(condition) and not any(
        isinstance(item, logical.QuantifiedSubquery) or walk.free_columns(item)
        for item in walk.walk_local(condition)
        if isinstance(item, walk.SUBQUERIES)
    )


def _guards(condition: logical.Expression, plan: logical.Plan, *, is_joined: bool = False) -> bool:
    """Check whether pushdown can put a condition below a LATERAL item, a grouping or a column that can fail.

    Only then does a volatile condition move, or a subquery enter a union or a grouping, or wait to become a join.

    Args:
        is_joined: The plan is the input of a join. A projection alone is no reason to restrict the join order.
    """
    used = references(condition) & produced_columns(plan)
    if isinstance(plan, logical.Filter):
        return not plan.security and _movable(plan.condition) and _guards(condition, plan.input, is_joined=is_joined)
    if isinstance(plan, logical.Project):
        values = walk.computed_columns(plan)
        if walk.has_effects(plan.expressions) and not _has_constant_subqueries(condition):
            return False
        if not all(is_leakproof(values[each]) for each in used):
            return False
        may_fail = not is_joined and not all(map(is_leakproof, plan.expressions))
        return may_fail or _guards(walk.substitute(condition, values), plan.input, is_joined=is_joined)
    if isinstance(plan, logical.Join) and (used or _movable(condition)):  # random() < 0.5 samples the joined rows
        if plan.kind not in ("right", "full") and used <= produced_columns(plan.left):
            return plan.lateral or _guards(condition, plan.left, is_joined=True)
        if plan.kind in ("inner", "right") and used <= produced_columns(plan.right):
            return _guards(condition, plan.right, is_joined=True)
    if isinstance(plan, logical.Aggregate | logical.Window | logical.Distinct | logical.Sort):
        return _has_constant_subqueries(condition) and not used & leaking_columns(plan)
    if isinstance(plan, logical.SetOperation) and plan.operation == "union" and not plan.collators:
        if not plan.all and not _has_constant_subqueries(condition):
            return False
        if walk.contains(condition, logical.With) or any(map(walk.has_effects, walk.find(condition, logical.Plan))):
            return False
        arms = [*_arms(plan)]
        if len(arms) * len([*walk.walk(condition)]) > COPIED_NODES_MAX:
            return False
        places = [place for place, column in enumerate(plan.columns) if column.id in used]
        if any(arm.columns[place].id in leaking_columns(arm) for arm in arms for place in places):
            return False
        return any(_guards(_for_arm(condition, plan, arm), arm) for arm in arms)
    return False


def _arms(union: logical.SetOperation) -> Iterator[logical.Plan]:
    """Yield the inputs of a union and of the UNION ALLs directly below it."""
    for side in (union.left, union.right):
        if isinstance(side, logical.SetOperation) and side.operation == "union" and side.all and not side.collators:
            yield from _arms(side)
        else:
            yield side


def _evaluation_order(condition: logical.Expression) -> int:
    """Return a sort key that puts conditions that cannot fail first, and subqueries and volatile calls last.

    A condition that cannot fail may guard another, as in kind = 'n' AND value::int > 2.
    """
    if has_subquery(condition):
        return 2
    if is_leakproof(condition):
        return 0
    return 1 if _movable(condition) else 2


def push(plan: logical.Plan, conditions: list[logical.Expression]) -> logical.Plan:
    """Apply `conditions` to a plan, pushing each one down as far as possible.

    The conditions are conjuncts over the plan's columns and outer columns.
    """
    if conditions:
        conditions = [condition for condition in conditions if condition != TRUE]
        for condition in [*filter(has_subquery, conditions)]:
            if _movable(condition) and not _guards(condition, plan) and (joined := subquery_to_join(plan, condition)):
                plan, conditions = joined, [other for other in conditions if other is not condition]
        if len(conditions) > 1:
            conditions.sort(key=_evaluation_order)
        if not ENABLED.filter_pushdown:
            return filtered(push(plan, []), conditions)
    if isinstance(plan, logical.Filter):
        return _push_filter(plan, conditions)
    if isinstance(plan, logical.Project):
        return _push_project(plan, conditions)
    if isinstance(plan, logical.Join):
        return _push_join(plan, conditions)
    if isinstance(plan, logical.SetOperation) and plan.collators:  # A condition may tell equal values apart.
        return filtered(replace(plan, left=push(plan.left, []), right=push(plan.right, [])), conditions)
    if isinstance(plan, logical.SetOperation):
        return _push_set_operation(plan, conditions)
    if isinstance(plan, logical.Aggregate):
        return _push_aggregate(plan, conditions)
    if isinstance(plan, logical.Sort | logical.LockRows | logical.Concealed):
        down, above = split(conditions, _movable)
        return filtered(replace(plan, input=push(plan.input, down)), above)
    if isinstance(plan, logical.Distinct):
        mine = produced_columns(plan)
        keys = mine if plan.on is None else {item.id for item in plan.on if isinstance(item, logical.ColumnRef)}
        down, above = split(conditions, lambda item: _movable(item) and references(item) & mine <= keys)
        return filtered(replace(plan, input=push(plan.input, down)), above)
    if isinstance(plan, logical.Window):
        keys = {item.id for item in plan.partition_by if isinstance(item, logical.ColumnRef)}
        mine = produced_columns(plan)
        down, above = split(
            conditions,
            lambda item: (
                _movable(item) and references(item) & mine <= keys and (not has_subquery(item) or _guards(item, plan))
            ),
        )
        return filtered(replace(plan, input=push(plan.input, down)), above)
    if isinstance(plan, logical.With):
        ctes = [
            replace(cte, plan=push(cte.plan, []), recursive_step=cte.recursive_step and push(cte.recursive_step, []))
            for cte in plan.ctes
        ]
        return replace(plan, ctes=tuple(ctes), body=push(plan.body, conditions))
    changes: dict[str, logical.Plan] = {}
    for name in walk.child_fields(type(plan)):
        value = getattr(plan, name)
        if isinstance(value, logical.Plan):
            changes[name] = push(value, [])
    return filtered(replace(plan, **changes) if changes else plan, conditions)  # type: ignore[arg-type]


def _tests_own_conditions_first(plan: logical.Plan) -> bool:
    """Check whether a condition that can fail is sure to be tested last if it is pushed into `plan`."""
    while isinstance(plan, logical.Project | logical.Concealed):
        plan = plan.input
    while isinstance(plan, logical.Filter) and not plan.security and not has_subquery(plan.condition):
        plan = plan.input
    return isinstance(plan, logical.Scan | logical.PartitionedScan)


def _push_security(plan: logical.Filter, conditions: list[logical.Expression]) -> logical.Plan:
    """Push conditions into a security barrier. Those that could leak hidden rows always stay above it."""
    if isinstance(plan.input, logical.Concealed) and not may_fail_for_hidden_row(view := plan.input.input):
        plan = view if isinstance(view, logical.Filter) and view.security else replace(plan, input=view)
    is_ordered = _tests_own_conditions_first(plan.input)
    if not is_ordered or has_subquery(plan.input):
        plan = replace(plan, input=compute_late(plan.input))
    if isinstance(plan.input, logical.Concealed) and not plan.input.has_fences:
        plan = replace(plan, input=replace(plan.input, input=fenced(push(plan.input.input, [])), has_fences=True))
        is_ordered = is_ordered and _tests_own_conditions_first(plan.input)
    leaking = set() if is_ordered or not conditions else leaking_columns(plan.input)
    down, above = split(
        conditions, lambda item: _movable(item) and is_leakproof(item) and not references(item) & leaking
    )
    for condition in list(above) if ENABLED.one_time_filters else ():
        if not references(condition) & leaking and (value := stable_operand(condition)) is not None:
            # The value is evaluated before any row is read, so its error reveals nothing. It can still fail later, if a
            # setting changes, and so must not be evaluated again for a hidden row.
            above[above.index(condition)] = evaluating(value)
            (down if is_ordered else above).append(condition)
    if isinstance(plan.input, logical.Scan | logical.PartitionedScan):
        both = conjunction([*conjuncts(plan.condition), *down])
        assert both is not None
        return filtered(replace(plan, condition=both), above)
    return filtered(replace(plan, input=push(plan.input, down)), above)


def _push_filter(plan: logical.Filter, conditions: list[logical.Expression]) -> logical.Plan:
    if plan.security:
        return _push_security(plan, conditions)
    mine = [part for part in conjuncts(plan.condition) if part != TRUE]
    if all(map(_movable, mine)):
        return push(plan.input, [*mine, *conditions])
    down: list[logical.Expression] = []
    above: list[logical.Expression] = []
    for part in mine:
        may_move = not above or _may_overtake(part, above)
        (down if may_move and _guards(part, plan.input) else above).append(part)
    return filtered(filtered(push(plan.input, down), above), conditions)


def _may_overtake(condition: logical.Expression, earlier: list[logical.Expression]) -> bool:
    """Check for a subquery condition that does not rely on the `earlier` ones to remove rows for which it fails."""
    if not _movable(condition) or not has_subquery(condition):
        return False
    parts = [item for item in walk.find(condition, logical.Expression) if not isinstance(item, walk.SUBQUERIES)]
    may_fail = any(map(may_leak, parts)) or any(map(walk.free_columns, walk.find(condition, logical.ScalarSubquery)))
    return not may_fail or not any(map(references, earlier))


def _push_project(plan: logical.Project, conditions: list[logical.Expression]) -> logical.Plan:
    replacements = walk.computed_columns(plan)
    down: list[logical.Expression] = []
    above: list[logical.Expression] = []
    for condition in conditions:
        used = [replacements[identity] for identity in references(condition) if identity in replacements]
        if any(walk.is_volatile(item) or has_subquery(item) for item in used):
            above.append(condition)
        elif (_movable(condition) or _guards(condition, plan)) and may_substitute(condition, replacements):
            down.append(_simplified(walk.substitute(condition, replacements)))
        else:
            above.append(condition)
    return filtered(replace(plan, input=push(plan.input, down)), above)


def _simplified(expression: logical.Expression) -> logical.Expression:
    result = simplify_tree(expression)
    assert isinstance(result, logical.Expression)
    return result


def _rejects_null(condition: logical.Expression, ids: frozenset[int]) -> bool:
    """Check whether the condition cannot be TRUE when all columns in `ids` are NULL."""
    if isinstance(condition, logical.Call | logical.ColumnRef):
        return _is_null_with(condition, ids)
    if isinstance(condition, logical.NullTest):
        return condition.negated and not condition.row and _is_null_with(condition.operand, ids)
    if isinstance(condition, logical.InList):
        return _is_null_with(condition.operand, ids)
    if isinstance(condition, logical.Quantified):
        return not condition.all and _is_null_with(condition.operand, ids)  # ALL is TRUE for an empty array
    if isinstance(condition, logical.BooleanOperation):
        tests = [_rejects_null(argument, ids) for argument in condition.arguments]
        return any(tests) if condition.operator == "and" else all(tests)
    return False


def _is_null_with(expression: logical.Expression, ids: frozenset[int]) -> bool:
    """Check whether the expression is NULL whenever the columns in `ids` are NULL."""
    if isinstance(expression, logical.ColumnRef):
        return expression.id in ids
    if isinstance(expression, logical.Call):
        return expression.strict and any(_is_null_with(argument, ids) for argument in expression.arguments)
    if isinstance(expression, logical.Cast):
        return _is_null_with(expression.operand, ids)
    return False


def _push_join(plan: logical.Join, conditions: list[logical.Expression]) -> logical.Plan:
    """Push the conditions from above a join, and those of its ON clause, as far down as its kind allows."""
    if plan.kind == "left" and not plan.lateral and (unmatched := left_join_to_anti_join(plan, conditions)) is not None:
        return push(unmatched, conditions)

    # A condition that rejects NULLs from one side removes the rows padded on that side, so the join need not add them.
    left_ids, right_ids = produced_columns(plan.left), produced_columns(plan.right)
    kind = plan.kind
    strict = conditions if ENABLED.outer_join_reduction else []
    if kind in ("left", "full") and any(_rejects_null(item, right_ids) for item in strict):
        kind = "inner" if kind == "left" else "right"
    if kind in ("right", "full") and any(_rejects_null(item, left_ids) for item in strict):
        kind = "inner" if kind == "right" else "left"

    # Each condition goes to one input, stays in the join, or remains above it.
    own = conjuncts(plan.condition)
    to_left: list[logical.Expression] = []
    to_right: list[logical.Expression] = []
    stay: list[logical.Expression] = []
    above: list[logical.Expression] = []

    # A condition from above may enter only a side that is not padded, since it must also see the padded rows.
    left_open = kind in ("inner", "left", "semi", "anti")
    right_open = kind in ("inner", "right")
    for condition in conditions:
        used = references(condition)
        if not _movable(condition) and not _guards(condition, plan):
            above.append(condition)
        elif left_open and not used & right_ids:
            to_left.append(condition)
        elif right_open and not used & left_ids and (not plan.lateral or _guards(condition, plan)):
            to_right.append(condition)
        elif kind == "inner":
            stay.append(condition)
        else:
            above.append(condition)

    # For ON it is the reverse: it may not enter a side whose unmatched rows are returned, since it removes none.
    for condition in own:
        used = references(condition)
        if not _movable(condition) or (has_subquery(condition) and not _guards(condition, plan)):
            stay.append(condition)
        elif kind in ("inner", "right", "semi") and not used & right_ids:
            to_left.append(condition)
        elif kind in ("inner", "left", "semi", "anti") and not used & left_ids and used & right_ids:
            to_right.append(condition)
        else:
            stay.append(condition)

    # The join's conditions can imply further ones for a side, which may enter under the same rule as ON.
    if not plan.lateral:
        for_right: list[logical.Expression] = []
        for_left: list[logical.Expression] = []
        repeatable = [condition for condition in stay if _movable(condition)]
        if kind in ("inner", "left", "semi", "anti"):
            for_right = [*_implied(to_left, repeatable, right_ids), *_sides_of_or(repeatable, plan.right)]
        if kind in ("inner", "right", "semi"):
            for_left = [*_implied(to_right, repeatable, left_ids), *_sides_of_or(repeatable, plan.left)]
        to_left, to_right = [*to_left, *for_left], [*to_right, *for_right]

    left = push(plan.left, to_left)
    right = push(plan.right, to_right)
    return filtered(replace(plan, kind=kind, left=left, right=right, condition=conjunction(stay)), above)


def _implied(
    known: Sequence[logical.Expression], joining: Sequence[logical.Expression], other: frozenset[int]
) -> list[logical.Expression]:
    """Derive conditions for the other side of a join: x = 5 and the join condition x = y imply y = 5."""
    values: dict[int, logical.Expression] = {}
    for condition in known:
        if isinstance(condition, logical.Call) and is_plain_equality(condition):
            column, value = condition.arguments
            if isinstance(value, logical.ColumnRef):
                column, value = value, column
            if isinstance(column, logical.ColumnRef) and isinstance(value, logical.Constant | logical.ParameterRef):
                values[column.id] = value
    found: list[logical.Expression] = []
    for condition in joining if values and ENABLED.implied_conditions else ():
        if isinstance(condition, logical.Call) and is_plain_equality(condition):
            used = references(condition)
            if used & values.keys() and used & other and used <= other | values.keys():
                implied = walk.substitute(condition, values)
                # An operand that can fail must not be computed for a value that no row has.
                is_safe = all(is_leakproof(each) for each in condition.arguments if references(each) & values.keys())
                if is_safe and implied not in known and not separates_equal_values(condition, values):
                    found.append(implied)
    return found


def _sides_of_or(joining: Sequence[logical.Expression], side: logical.Plan) -> list[logical.Expression]:
    """Derive filters for one side of a join from OR conditions that span both sides.

    For example, (a.x = 1 AND b.y = 2) OR (a.x = 3 AND b.y = 4) lets `a` be filtered by x = 1 OR x = 3 before the join.
    """
    ids = produced_columns(side)
    found: list[logical.Expression] = []
    for condition in joining:
        if not isinstance(condition, logical.BooleanOperation) or condition.operator != "or" or has_subquery(condition):
            continue
        arms = [
            [part for part in conjuncts(arm) if references(part) and references(part) <= ids]
            for arm in condition.arguments
        ]
        if not all(arms) or not ENABLED.or_side_conditions:
            continue
        implied = _simplified(replace(condition, arguments=tuple([conjunction(arm) or TRUE for arm in arms])))
        if not any(
            isinstance(item, logical.Filter) and implied in conjuncts(item.condition) for item in walk.plans_in(side)
        ):
            found.append(implied)
    return found


def _push_set_operation(plan: logical.SetOperation, conditions: list[logical.Expression]) -> logical.Plan:
    def may_pass(condition: logical.Expression) -> bool:
        # The condition must not fail for the rows that EXCEPT removes, or prevent them from matching their equal rows.
        if plan.operation == "except":
            return is_leakproof(condition) and not separates_equal_values(condition, produced_columns(plan))
        return not has_subquery(condition)

    down, above = split(conditions, lambda item: (_movable(item) and may_pass(item)) or _guards(item, plan))

    def side(source: logical.Plan) -> logical.Plan:
        arm = push(source, [_for_arm(condition, plan, source) for condition in down])
        if isinstance(arm, logical.Filter | logical.Join) and any(map(has_subquery, down)):
            # A set operation reads columns by position, which the plan of a join does not preserve.
            return logical.Project(columns=source.columns, input=arm, expressions=tuple(map(reference, source.columns)))
        return arm

    return filtered(replace(plan, left=side(plan.left), right=side(plan.right)), above)


def _for_arm(condition: logical.Expression, plan: logical.SetOperation, arm: logical.Plan) -> logical.Expression:
    """Copy a condition on a set operation for one of its arms."""
    pairs = zip(plan.columns, arm.columns, strict=True)
    copy = renumbered(condition) if has_subquery(condition) else condition
    return walk.substitute(copy, {column.id: reference(inner) for column, inner in pairs})


def _push_aggregate(plan: logical.Aggregate, conditions: list[logical.Expression]) -> logical.Plan:
    if plan.grouping_sets is not None or not plan.keys:
        return filtered(replace(plan, input=push(plan.input, [])), conditions)
    replacements = {column.id: key for column, key in zip(plan.columns, plan.keys, strict=False)}
    mine = produced_columns(plan)
    down: list[logical.Expression] = []
    above: list[logical.Expression] = []
    for condition in conditions:
        used = references(condition) & mine
        keys = [replacements.get(identity) for identity in used]
        if (
            _movable(condition)
            and (not has_subquery(condition) or _guards(condition, plan))
            and all(key is not None and not walk.is_volatile(key) and not has_subquery(key) for key in keys)
        ):
            down.append(walk.substitute(condition, replacements))
        else:
            above.append(condition)
    return filtered(replace(plan, input=push(plan.input, down)), above)
