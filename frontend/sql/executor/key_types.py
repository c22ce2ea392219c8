"""Key equality, and type conversion for foreign keys whose column types differ from those of the referenced key.

PostgreSQL compares the two sides with a cross-type equality operator, or after an implicit cast of the child's value.
Boreal looks up the parent by its key bytes, so it converts the child's value to the parent's type. If that conversion
can lose information (timestamp to date), the result must convert back to the original value.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any

from frontend.builtin.registry import with_types
from frontend.evaluation.context import Context
from frontend.sql.executor.spatial import Curve
from frontend.types import oids
from frontend.types.casts import CastPath, find_cast
from frontend.types.collators import collator_of, equality_key, same_order
from frontend.types.registry import hash_key
from storage.catalog.objects import SPATIAL_CLASSES, Constraint, KeyPart, Locale, Table
from storage.catalog.type_oids import ALIKE, CASELESS_TEXT, HSTORE, form_of
from storage.encoding.keys import KeyColumn

Values = tuple[Any, ...]
Convert = Callable[[Any, "Context"], Any]

_ALIKE: tuple[frozenset[int], ...] = (
    frozenset({oids.INT2, oids.INT4, oids.INT8}),
    frozenset({oids.FLOAT4, oids.FLOAT8}),
    frozenset({oids.TEXT, oids.VARCHAR, oids.NAME}),
)
"""Groups of types whose equal values are the same Python value and the same key bytes, provided that both types can
hold the value.
"""


def is_key_compatible(left: int, right: int) -> bool:
    """Check whether a value of one type can be looked up among values of the other without conversion."""
    return left == right or any(left in group and right in group for group in _ALIKE)


def has_ordered_keys(type_oid: int) -> bool:
    """Check whether a type's keys have the order of its values. Those of hstore have the order of the stored text."""
    return form_of(type_oid) not in (HSTORE, HSTORE + 1)


def row_key_columns(table: Table, count: int | None = None) -> list[KeyColumn]:
    """Return the encoding of each column of the rows' own key, or of the first `count`."""
    columns = [table.columns[number - 1] for number in table.row_key[:count]]
    return [KeyColumn(column.type, nullable=False, collator=collator_of(column.locale)) for column in columns]


def part_column(type_oid: int, part: KeyPart) -> KeyColumn:
    """Return the encoding of one part of an index key, whose values have the given type."""
    if part.operator_class in SPATIAL_CLASSES:
        return KeyColumn(type_oid, collator=Curve(SPATIAL_CLASSES[part.operator_class]))
    return KeyColumn(part.compared_as or type_oid, True, part.descending, part.nulls_first, collator_of(part.locale))


def has_same_equality(one: Locale | None, other: Locale | None) -> bool:
    """Check whether the same values are equal in keys with two locales."""
    first, second = collator_of(one), collator_of(other)
    return same_order(first, second) or all(collator is None or collator.is_exact for collator in (first, second))


def comparable(table: Table, numbers: Sequence[int], values: Values) -> Values:
    """Return `values` normalized so that keys that are equal in SQL are equal in Python.

    This matters for intervals (1 day and 24 hours), trailing blanks in char(n), and NaN.
    """
    columns = [table.columns[number - 1] for number in numbers]
    keys = [equality_key(column.type, collator_of(column.locale)) for column in columns]
    if not any(keys):
        return values
    return tuple(
        [value if key is None or value is None else key(value) for key, value in zip(keys, values, strict=True)]
    )


def types_of(table: Table, numbers: Sequence[int]) -> tuple[int, ...]:
    """Return the type OIDs of the columns, with user-defined types replaced by their storage types."""
    forms = [form_of(table.columns[number - 1].type) for number in numbers]
    # A domain over money has the form bigint, and the cast between the two would scale the value.
    return tuple([ALIKE[form] if form in (oids.MONEY, oids.MONEYARRAY) else form for form in forms])


def in_parent_types(
    child: Table, parent: Table, constraint: Constraint, values: Values, context: Context
) -> Values | None:
    """Return the child's key values converted to the parent's column types.

    Return None if a value is not representable in the parent's type, in which case no such parent can exist.
    """
    for number, foreign in zip(constraint.columns, constraint.foreign_columns, strict=True):
        if child.columns[number - 1].type != parent.columns[foreign - 1].type:
            break
    else:
        return values  # The common case.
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
    """Return the value of the child's type that equals the parent's `value`, or None if there is none.

    The types must satisfy `is_invertible`.
    """
    if is_key_compatible(parent_type, child_type):
        return value
    return int(value) if value.is_finite() and value == int(value) else None


def is_invertible(parent_type: int, child_type: int) -> bool:
    """Check whether a parent value equals at most one child value, which `in_child_type` can compute."""
    return is_key_compatible(parent_type, child_type) or (parent_type == oids.NUMERIC and child_type in _ALIKE[0])


@lru_cache(1000)
def _converters(source: tuple[int, ...], target: tuple[int, ...]) -> tuple[Convert | None, ...] | None:
    if all(map(is_key_compatible, source, target, strict=False)):
        return None
    return tuple([None if is_key_compatible(*pair) else _converter(*pair) for pair in zip(source, target, strict=True)])


def _converter(source: int, target: int) -> Convert:
    source = oids.TEXT if source == CASELESS_TEXT else source  # The referenced key decides whether case matters.
    there = find_cast(source, target, "assignment")
    back = find_cast(target, source, "implicit")
    if there is None:
        raise LookupError(f"no equality between types {source} and {target}")  # DDL rejects such constraints.
    go = _function(there)
    if there.context == "i" or back is None:
        return go
    come = _function(back)
    key = hash_key(source)

    def convert(value: Any, context: Context) -> Any:
        found = go(value, context)
        again = come(found, context)
        is_same = again == value if key is None else key(again) == key(value)
        return found if is_same else None

    return convert


def _function(path: CastPath) -> Convert:
    implementation = path.implementation
    call = with_types(implementation, [path.source], path.target)
    return (lambda value, context: call(context, value)) if implementation.context else lambda value, _: call(value)
