"""Evaluates the values with which barrier views and policies compare their rows, before any row is read.

A role can make `tenant = current_setting('app.tenant')::int` fail for every row. The error must not depend on whether
its own conditions have found one. PostgreSQL evaluates such values when it estimates selectivity.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from frontend.builtin.lookup import is_routine
from frontend.sql.plan import logical, walk
from frontend.sql.planner.access_paths import filtered
from frontend.sql.planner.leakproof import may_leak
from frontend.sql.planner.one_time_filters import evaluating


def with_operands_tested(node: Any) -> Any:
    """Put one-time filters that evaluate these values above the outermost barriers of a rewritten plan."""
    if not isinstance(node, logical.Filter) or not node.security:
        return walk.map_children(node, with_operands_tested)
    return filtered(node, [*map(evaluating, _fixed_operands(node))])


def _fixed_operands(node: object) -> Iterator[logical.Expression]:
    """Yield the operands of conditions that can fail without a row. As in PostgreSQL, CASE protects its branches."""
    below: Sequence[object] = ()
    if isinstance(node, logical.Plan):
        below = [getattr(node, "condition", None), *walk.inputs_of(node)]
    elif isinstance(node, walk.SUBQUERIES):
        below = [node.plan]
    elif isinstance(node, logical.BooleanOperation | logical.Not | logical.BooleanTest):
        below = [*walk.expressions_of(node)]
    elif (operands := _compared(node)) and walk.free_columns(node):
        below = [each for each in operands if isinstance(each, walk.SUBQUERIES)]
        for each in operands:
            is_fixed = not walk.contains(each, (logical.ColumnRef, logical.Plan)) and not walk.is_volatile(each)
            if is_fixed and any(map(_may_reject, walk.walk(each))):
                yield each
    for part in below:
        yield from _fixed_operands(part)


def _compared(node: object) -> list[logical.Expression]:
    """Return the operands of a comparison or another operator. Of two rows, only the first fields are always used."""
    if isinstance(node, logical.DistinctTest):
        return [node.left, node.right]
    if isinstance(node, logical.RowComparison):
        return [node.left[0], node.right[0]]
    if isinstance(node, logical.InList | logical.Quantified):
        return [each for each in walk.expressions_of(node) if each is not node.comparison]
    return [*node.arguments] if isinstance(node, logical.Call) and node.operator else []


def _may_reject(node: object) -> bool:
    """Check for a node that can fail, which built-in functions without arguments, like current_user, cannot."""
    return is_routine(getattr(node, "proc_oid", 0)) or (may_leak(node) and any(walk.expressions_of(node)))
