"""Whether two bound trees say the same.

Every subquery makes columns with ids of its own, so a subquery that is written twice (in SELECT and in GROUP BY, say) gives two trees
that are not equal. They are equivalent: equal but for the ids of what they make themselves.
"""

from __future__ import annotations

import dataclasses
from typing import Any

from frontend.sql.plan import logical
from frontend.sql.plan.walk import SUBQUERIES, walk, walk_local


def equivalent(left: logical.Expression, right: logical.Expression) -> bool:
    """Whether two expressions of one query level give the same value in every row, as far as their form tells."""
    if left == right:
        return True
    if type(left) is not type(right) or not has_subquery(left) or not has_subquery(right):
        return False
    made_left, made_right = _made(left), _made(right)
    return len(made_left) == len(made_right) and _same(left, right, dict(zip(made_left, made_right, strict=True)))


def has_subquery(expression: logical.Expression) -> bool:
    """Whether a subquery is part of the expression."""
    return any(isinstance(item, SUBQUERIES) for item in walk_local(expression))


def has_hash(expression: logical.Expression) -> bool:
    """Whether the expression can be looked up by value: tables in subqueries hold dictionaries."""
    try:
        hash(expression)
    except TypeError:
        return False
    return True


def _made(expression: logical.Expression) -> list[int]:
    """Ids of the columns and WITH queries that are made inside, in the order of the tree."""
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
