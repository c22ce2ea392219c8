"""Rewrites that specialize a plan for parameter values, using `probes`.

    optional filters     `$1 IS NULL OR owner = $1`, `owner = coalesce($1, owner)`: the column-free part is folded
    index expressions    `doc ->> $1` becomes the indexed `doc ->> 'kind'` if $1 is 'kind'; likewise for predicates

Both require that the replaced part is immutable and refers to no column, and that the plan runs only with parameters
for which the probe has the same outcome.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from typing import Any

from frontend.sql.plan import logical, walk
from frontend.sql.plan.fixed_values import is_known_at_start
from frontend.sql.planner.probes import Probes
from frontend.types import oids

_FOLDED = (logical.BooleanOperation, logical.CaseExpression, logical.Coalesce)


def fold_optional_filters(plan: logical.Plan, probes: Probes) -> logical.Plan:
    """Simplify conditions such as `$1 IS NULL OR owner = $1` for particular parameter values.

    Each part that refers to no column is replaced by its value, if `probes` knows that value for every run of this
    plan.
    """

    def in_node(node: logical.Plan) -> logical.Plan:
        if not isinstance(node, logical.Filter | logical.Join) or node.condition is None:
            return node
        if isinstance(node, logical.Join) and node.kind == "full":  # FULL JOIN needs a hashable condition
            return node
        folded = _folded(node.condition, probes)
        return node if folded is node.condition else dataclasses.replace(node, condition=folded)

    if not walk.contains(plan, _FOLDED):
        return plan
    return walk.rewrite_plans(plan, in_node, subqueries=True)


def _folded(condition: logical.Expression, probes: Probes) -> logical.Expression:
    def alternative(part: logical.Expression) -> logical.Expression:
        return (None if isinstance(part, logical.Constant) else probes.value_of(part)) or _folded(part, probes)

    def fold(item: logical.Expression) -> logical.Expression | None:
        if isinstance(item, logical.BooleanOperation):
            parts = [alternative(part) for part in item.arguments]
            if all(new is old for new, old in zip(parts, item.arguments, strict=True)):
                return item
            return dataclasses.replace(item, arguments=tuple(parts))
        if isinstance(item, logical.CaseExpression) and item.operand is None:
            branches = tuple([(alternative(test), _folded(result, probes)) for test, result in item.branches])
            return dataclasses.replace(item, branches=branches, otherwise=_folded(item.otherwise, probes))
        if isinstance(item, logical.Coalesce) and len(item.arguments) == 2 and not is_known_at_start(item):
            first, second = item.arguments
            is_null = probes.value_of(logical.NullTest(type=oids.BOOL, operand=first, negated=False))
            if is_null is None:
                return item
            return second if is_null.value else first
        # Do not descend into other nodes: they may supply CaseValues, which have no meaning outside them.
        return None if isinstance(item, logical.Call | logical.Not | logical.Cast) else item

    return walk.rewrite(condition, fold) if walk.contains(condition, _FOLDED) else condition


def match_index_expressions(plan: logical.Plan, indexed: Iterable[logical.Expression], probes: Probes) -> logical.Plan:
    """Replace expressions by the index expressions in `indexed` that they equal for these parameter values.

    For example, `doc ->> $1` becomes `doc ->> 'kind'` if `probes` knows that $1 is 'kind' in every run of this plan.
    """
    patterns = [
        item for item in indexed if type(item) is not logical.ColumnRef and walk.contains(item, logical.Constant)
    ]
    if not patterns:
        return plan

    def matched(expression: logical.Expression) -> logical.Expression | None:
        for pattern in patterns:
            pairs: list[tuple[logical.Expression, logical.Expression]] = []
            if type(pattern) is type(expression) and _unify(expression, pattern, pairs):
                # a list, so that every probe is recorded in this run
                outcomes = [probes.are_identical(*pair) for pair in pairs]
                if all(outcomes):
                    return pattern
        return None

    return walk.rewrite(plan, matched)


def _unify(given: Any, pattern: Any, pairs: list[tuple[logical.Expression, logical.Expression]]) -> bool:
    """Check whether two trees are equal, given that each pair appended to `pairs` has equal values."""
    if given == pattern:
        return True
    if isinstance(given, tuple) and isinstance(pattern, tuple):
        return len(given) == len(pattern) and all(_unify(a, b, pairs) for a, b in zip(given, pattern, strict=True))
    if not isinstance(given, logical.Expression) or not isinstance(pattern, logical.Expression):
        return False
    if _is_value(pattern):
        pairs.append((given, pattern))
        return given.type == pattern.type and _is_value(given)
    return type(given) is type(pattern) and all(
        _unify(getattr(given, field.name), getattr(pattern, field.name), pairs)
        for field in dataclasses.fields(given)
        if field.compare
    )


def _is_value(expression: logical.Expression) -> bool:
    return is_known_at_start(expression, immutable=True) and not walk.contains(expression, logical.CaseValue)
