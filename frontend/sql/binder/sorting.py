"""Conversion of ORDER BY items to sort keys, for queries, aggregates and windows."""

from __future__ import annotations

from collections.abc import Sequence

from frontend.errors import SqlError, unsupported
from frontend.sql.binder.coercion import unknown_to_text
from frontend.sql.binder.collations import key_collator
from frontend.sql.binder.expressions import bind
from frontend.sql.binder.operations import require_ordering
from frontend.sql.binder.resolution import resolve_operator
from frontend.sql.binder.statement import Query
from frontend.sql.parser import ast
from frontend.sql.plan import logical


def make_sort_key(query: Query, value: logical.Expression, item: ast.SortItem) -> logical.SortKey:
    """Build the sort key for a bound expression, treating an unknown-type literal as text.

    Raises 42883 if the type has no ordering.
    """
    value = unknown_to_text(query.binding, value)
    descending = item.descending
    if item.using is not None:
        descending = _is_descending(query, value, item.using)
    require_ordering(query.binding, value.type, item.expression.position or value.position)
    nulls_first = descending if item.nulls_first is None else item.nulls_first
    collator = key_collator(query.binding, value)
    if item.using is not None and "~" in item.using.name:  # the pattern operators compare bytes
        collator = None
    return logical.SortKey(expression=value, descending=descending, nulls_first=nulls_first, collator=collator)


def default_sort_key(query: Query, value: logical.Expression) -> logical.SortKey:
    """Build the ascending sort key for a bound expression."""
    return logical.SortKey(expression=value, collator=key_collator(query.binding, value))


def _is_descending(query: Query, value: logical.Expression, using: ast.OperatorName) -> bool:
    """Check whether the operator of ORDER BY … USING sorts in descending order.

    Raises:
        SqlError: 42883 if the type has no such operator, or 42809 if it is not a B-tree < or > operator.
    """
    resolve_operator(query.binding, using.name, value.type, value.type, using.position, using.schema)
    if using.name in ("*<", "*>"):
        raise unsupported(f"ORDER BY ... USING {using.name}", position=using.position)
    if using.name not in ("<", ">", "~<~", "~>~", "#<#", "#>#"):
        raise SqlError(
            "42809",
            f"operator {using.name} is not a valid ordering operator",
            hint='Ordering operators must be "<" or ">" members of btree operator families.',
            position=using.position,
        )
    return ">" in using.name


def unique_sort_keys(keys: Sequence[logical.SortKey]) -> tuple[logical.SortKey, ...]:
    """Drop the keys that repeat an earlier expression, because they cannot affect the order."""
    result: list[logical.SortKey] = []
    for key in keys:
        if not any(key.expression == known.expression for known in result):
            result.append(key)
    return tuple(result)


def bind_sort_items(query: Query, items: Sequence[ast.SortItem]) -> tuple[logical.SortKey, ...]:
    """Bind the ORDER BY of a call or window by SQL99 rules: expressions, not output names or numbers."""
    return unique_sort_keys([make_sort_key(query, bind(query, item.expression), item) for item in items])
