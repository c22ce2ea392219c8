"""A foreign key whose columns have other types than the key that they refer to, and what makes two keys equal.

PostgreSQL compares both sides with an equality operator between their types, or after an implicit cast of the child's value. The
parent is found by its key's bytes, so the child's value is converted to the parent's type; where that may lose something (a
timestamp as a date) the result must convert back to the same value.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from frontend.types import oids
from frontend.types.casts import CastPath, find_cast
from frontend.types.registry import hash_key
from storage.catalog.objects import Constraint, Table
from storage.catalog.type_oids import form_of

if TYPE_CHECKING:
    from frontend.evaluation.context import Context

Values = tuple[Any, ...]
Convert = Callable[[Any, "Context"], Any]

_ALIKE: tuple[frozenset[int], ...] = (
    frozenset({oids.INT2, oids.INT4, oids.INT8}),
    frozenset({oids.FLOAT4, oids.FLOAT8}),
    frozenset({oids.TEXT, oids.VARCHAR, oids.NAME}),
)
"""Types whose equal values are the same Python value and the same bytes of a key, if both can hold it."""


def is_alike(left: int, right: int) -> bool:
    """Whether a value of one type can be looked up among the other's as it stands."""
    return left == right or any(left in group and right in group for group in _ALIKE)


def comparable(table: Table, numbers: Sequence[int], values: Values) -> Values:
    """What equal keys share: values as the types of these columns compare them (1 day and 24 hours, blanks at the end of char(n), NaN)."""
    keys = [hash_key(table.columns[number - 1].type) for number in numbers]
    if not any(keys):
        return values
    return tuple(
        [value if key is None or value is None else key(value) for key, value in zip(keys, values, strict=True)]
    )


def types_of(table: Table, numbers: Sequence[int]) -> tuple[int, ...]:
    """The types of these columns; of those that users made, what their values are kept as."""
    return tuple([form_of(table.columns[number - 1].type) for number in numbers])


def in_parent_types(
    child: Table, parent: Table, constraint: Constraint, values: Values, context: Context
) -> Values | None:
    """The child's values as the parent's columns hold them; None where they cannot hold one, so that there is no such parent."""
    for number, foreign in zip(constraint.columns, constraint.foreign_columns, strict=True):
        if child.columns[number - 1].type != parent.columns[foreign - 1].type:
            break
    else:
        return values  # nearly always
    converters = _converters(types_of(child, constraint.columns), types_of(parent, constraint.foreign_columns))
    if converters is None:
        return values
    found = []
    for convert, value in zip(converters, values, strict=True):
        if value is not None and convert is not None:
            value = convert(value, context)
            if value is None:
                return None
        found.append(value)
    return tuple(found)


def in_child_type(parent_type: int, child_type: int, value: Any) -> Any:
    """The one value of the child's type that equals the parent's; None where there is none. Only where `is_invertible`."""
    if is_alike(parent_type, child_type):
        return value
    return int(value) if value.is_finite() and value == int(value) else None


def is_invertible(parent_type: int, child_type: int) -> bool:
    """Whether at most one value of the child's type equals a value of the parent's, and `in_child_type` finds it."""
    return is_alike(parent_type, child_type) or (parent_type == oids.NUMERIC and child_type in _ALIKE[0])


@lru_cache(1000)
def _converters(source: tuple[int, ...], target: tuple[int, ...]) -> tuple[Convert | None, ...] | None:
    if all(map(is_alike, source, target)):
        return None
    return tuple([None if is_alike(*pair) else _converter(*pair) for pair in zip(source, target, strict=True)])


def _converter(source: int, target: int) -> Convert:
    there = find_cast(source, target, "assignment")
    back = find_cast(target, source, "implicit")
    if there is None:
        raise LookupError(f"no equality between types {source} and {target}")  # refused when the constraint was made
    go = _function(there)
    if there.context == "i" or back is None:
        return go
    come = _function(back)
    key = hash_key(source)

    def convert(value: Any, context: Context) -> Any:
        found = go(value, context)
        again = come(found, context)
        return found if (again == value if key is None else key(again) == key(value)) else None

    return convert


def _function(path: CastPath) -> Convert:
    implementation = path.implementation
    call = implementation.call
    if implementation.typed:
        types = {"argument_types": (path.source,), "result_type": path.target}
        if implementation.context:
            return lambda value, context: call(context, value, **types)
        return lambda value, context: call(value, **types)
    if implementation.context:
        return lambda value, context: call(context, value)
    return lambda value, context: call(value)
