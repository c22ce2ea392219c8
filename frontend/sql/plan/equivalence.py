"""Structural equivalence of bound expressions.

Each subquery gets its own column ids, so a subquery written twice (for example in SELECT and in GROUP BY) produces two
unequal trees. Two trees are equivalent if they are equal except for the ids that they define internally.
"""

from __future__ import annotations

import dataclasses
from typing import Any

from frontend.sql.plan import logical
from frontend.sql.plan.walk import SUBQUERIES, walk, walk_local


def equivalent(left: logical.Expression, right: logical.Expression) -> bool:
    """Check whether two expressions of one query level are equal apart from ids inside their subqueries.

    Equivalent expressions have the same value in every row.
    """
    if left == right:
        return True
    if type(left) is not type(right) or not has_subquery(left) or not has_subquery(right):
        return False
    made_left, made_right = _defined_ids(left), _defined_ids(right)
    return len(made_left) == len(made_right) and _same(left, right, dict(zip(made_left, made_right, strict=True)))


def has_subquery(expression: logical.Expression) -> bool:
    """Check whether the expression contains a subquery."""
    return any(isinstance(item, SUBQUERIES) for item in walk_local(expression))


def has_hash(expression: logical.Expression) -> bool:
    """Check whether the expression is hashable.

    It is not if a subquery in it refers to a table record, because those contain dicts.
    """
    try:
        hash(expression)
    except TypeError:
        return False
    return True


def _defined_ids(expression: logical.Expression) -> list[int]:
    """Return the ids of the columns and CTEs defined inside the expression, in traversal order."""
    found: list[int] = []
    for item in walk(expression):
        if isinstance(item, logical.Plan):
            found += [column.id for column in item.columns]
        elif isinstance(item, logical.CteDefinition):
            found.append(item.id)
    return found


def _same(left: Any, right: Any, renamed: dict[int, int]) -> bool:
    if type(left) is not type(right):
        return False
    if isinstance(left, tuple):
        return len(left) == len(right) and all(_same(a, b, renamed) for a, b in zip(left, right, strict=True))
    if isinstance(left, logical.Constant) or not dataclasses.is_dataclass(left):
        return bool(left == right)
    for field in dataclasses.fields(left):
        if not field.compare or (field.name == "name" and isinstance(left, logical.Column)):
            continue
        a, b = getattr(left, field.name), getattr(right, field.name)
        if field.name in ("id", "cte"):
            if renamed.get(a, a) != b:
                return False
        elif not _same(a, b, renamed):
            return False
    return True
