"""Binding of GROUP BY: plain keys, and the expansion of ROLLUP, CUBE and GROUPING SETS into a list of sets."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import product

from frontend.errors import SqlError
from frontend.sql.binder.operations import require_equality
from frontend.sql.binder.statement import Query
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.equivalence import equivalent
from frontend.sql.plan.walk import free_columns

SETS_MAX = 4096
Members = tuple[int, ...]


def bind_group_by(
    query: Query,
    node: ast.Select,
    bind_key: Callable[[ast.Expression], tuple[int | None, logical.Expression]],
) -> tuple[list[logical.Expression], tuple[Members, ...] | None, dict[int, int]]:
    """Bind GROUP BY and return (distinct keys, grouping sets, key index by output column index).

    Each grouping set is a tuple of indexes into the keys; the sets are None for a plain GROUP BY. With grouping sets,
    two output columns with the same expression are separate keys, because one may be NULL while the other is not.

    Args:
        bind_key: Binds one item and returns (index of the output column it refers to or None, expression).
    """
    keys: list[logical.Expression] = []
    targets: dict[int, int] = {}
    has_sets = any(isinstance(item, ast.GroupingSet) for item in node.group_by)

    def key(item: ast.Expression) -> int:
        target, value = bind_key(item)
        _check_key(query, value, item.position)
        if target in targets:
            return targets[target]
        found = None
        if target is None or not has_sets:
            found = next((place for place, known in enumerate(keys) if equivalent(known, value)), None)
        if found is None:
            keys.append(value)
            found = len(keys) - 1
        if target is not None:
            targets[target] = found
        return found

    lists = [_sets_of(item, key) for item in node.group_by]
    if not has_sets:
        return keys, None, targets
    query.binding.compare_as_written(tuple(keys))
    count = 1
    for sets in lists:
        count *= len(sets)
        if count > SETS_MAX:
            raise SqlError("54001", f"too many grouping sets present (maximum {SETS_MAX})")
    combined = [_without_repeats([place for part in choice for place in part]) for choice in product(*lists)]
    if node.group_distinct:
        unique: dict[frozenset[int], Members] = {}
        for members in combined:
            unique.setdefault(frozenset(members), members)
        combined = list(unique.values())
    return keys, tuple(combined), targets


def _without_repeats(places: Sequence[int]) -> Members:
    return tuple(dict.fromkeys(places))


def _sets_of(item: ast.Expression, key: Callable[[ast.Expression], int]) -> list[Members]:
    """Expand one GROUP BY item into grouping sets. A plain key gives one set that contains only that key."""
    # `(a, b)` is one set of two keys, whereas `ROW(a, b)` is one key.
    if isinstance(item, ast.Row) and not item.explicit:
        return [tuple([key(element) for element in item.elements])]
    if not isinstance(item, ast.GroupingSet):
        return [(key(item),)]
    if item.kind == "empty":
        return [()]
    if item.kind == "sets":  # Nested GROUPING SETS are flattened.
        return [members for inner in item.items for members in _sets_of(inner, key)]

    # Each element of ROLLUP or CUBE is a key or a list of keys, and is kept or omitted as a whole.
    parts = [_sets_of(inner, key)[0] for inner in item.items]
    if item.kind == "rollup":  # Every prefix, from the longest to the empty one.
        return [tuple([place for part in parts[:length] for place in part]) for length in range(len(parts), -1, -1)]

    # CUBE gives every subset. A set bit in `mask` omits an element, and the highest bit stands for the first.
    if len(parts) > 12:
        raise SqlError("54011", "CUBE is limited to 12 elements", position=item.position)
    return [
        tuple([place for at, part in enumerate(parts) if not mask >> (len(parts) - 1 - at) & 1 for place in part])
        for mask in range(1 << len(parts))
    ]


def _check_key(query: Query, value: logical.Expression, position: int) -> None:
    used = free_columns(value)
    if any(column.id in used for _, column in query.aggregates):
        raise SqlError("42803", "aggregate functions are not allowed in GROUP BY", position=value.position)
    if any(column.id in used for window in query.windows for _, column in window.calls):
        raise SqlError("42P20", "window functions are not allowed in GROUP BY", position=value.position)
    require_equality(query.binding, value.type, position or value.position)
