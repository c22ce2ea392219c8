"""Checks that values have the Python representation of their declared types, where they pass to another role.

The engine trusts declared types. If a fault lets text pass for a number, that text could break a table for all its
readers, or inject SQL into a function that needs no quotes around a number. Every stored row, and every argument of a
SECURITY DEFINER routine, is therefore checked. The check is msgspec's typed decoding of the stored form, which takes
one call per row. It knows only a type's form (`storage.catalog.type_oids`), so it does not cover lengths, domain
constraints, the syntax of types that are stored as text, or the bounds of user-defined ranges of floats and strings.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import cache, lru_cache
from operator import itemgetter, length_hint
from types import GenericAlias
from typing import Annotated, Any
from uuid import UUID

from msgspec import Meta, ValidationError, defstruct, msgpack

from frontend.errors import SqlError
from frontend.evaluation.large_values import VALUE_BYTES_MAX, check_value_size, value_bytes
from frontend.types import oids
from frontend.types.arrays import DIMENSIONS_MAX, VECTOR_ELEMENTS
from frontend.types.registry import element_type, is_short, is_string
from storage.catalog import type_oids
from storage.catalog.objects import Column, Field
from storage.encoding.rows import MULTIRANGE_RANGES, RANGE_SUBTYPES, RecordMismatch, encode_value, row_encoder

UNMEASURED_COLUMNS_MAX = 4
"""The number of columns of unbounded size up to which a row is encoded without being measured."""

_INTEGERS = oids.INT8, oids.OID, oids.DATE, oids.TIME, oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.PG_LSN, oids.XID8
_TEXTS = oids.TEXT, oids.BPCHAR, oids.CHAR, oids.JSONB, oids.REFCURSOR, oids.ACLITEM
_BYTES = oids.BYTEA, oids.INET, oids.TSVECTOR, oids.TSQUERY, type_oids.VECTOR, type_oids.HALFVEC, type_oids.CUBE
_SCALARS: dict[int, Any] = {
    oids.BOOL: bool,
    oids.INT2: Annotated[int, Meta(ge=-(2**15), lt=2**15)],
    oids.INT4: Annotated[int, Meta(ge=-(2**31), lt=2**31)],
    oids.NUMERIC: Decimal,
    oids.UUID: UUID,
    **dict.fromkeys((oids.FLOAT4, oids.FLOAT8), float),
    **dict.fromkeys((oids.BIT, oids.VARBIT), Annotated[str, Meta(pattern=r"\A[01]*+\Z")]),
    **dict.fromkeys(_INTEGERS, int),
    **dict.fromkeys((*_TEXTS, type_oids.CASELESS_TEXT, type_oids.HSTORE, type_oids.LTREE), str),
    **dict.fromkeys(_BYTES, memoryview),
}
"""The stored representation of each form that is not stored as a list."""

_RANGE_MEMBER = int | Annotated[str, Meta(pattern=r"\A(?:[\[(][\])]|[-+.0-9E]*+|-?Infinity|NaN)\Z")]
_LIST_MEMBERS: dict[int, Any] = {
    **dict.fromkeys((oids.INTERVAL, oids.TIMETZ, oids.TID, *VECTOR_ELEMENTS), int),
    **dict.fromkeys((*RANGE_SUBTYPES, *MULTIRANGE_RANGES), _RANGE_MEMBER),
    **dict.fromkeys((type_oids.PLAIN_RANGE, type_oids.PLAIN_MULTIRANGE), Any),  # The form hides the subtype.
}
"""For the other forms, what their lists may contain at the innermost level."""


def checked_encoder(columns: Sequence[Column]) -> Callable[[Sequence[Any]], bytes]:
    """Build a `row_encoder` that raises 42804 if a value does not have the representation of its column's type.

    Many columns can share one large value, which encoding expands. A wide row therefore passes `check_value_size`,
    without its largest value, whose size is the caller's concern.
    """
    encode = row_encoder(columns)
    check = _row_check(tuple([Field("", column.type, column.fields, column.dropped) for column in columns]))

    def encode_checked(row: Sequence[Any]) -> bytes:
        try:
            check(data := encode(row))
        except (ValidationError, RecordMismatch) as error:
            raise SqlError("42804", "a value does not have its declared type", detail=f"{error}.") from None
        return data

    places = [place for place, column in enumerate(columns) if _may_be_large(column)]
    if len(places) <= UNMEASURED_COLUMNS_MAX:
        return encode_checked
    large_values = itemgetter(*places)
    size_bytes: Callable[[Any], int] = length_hint if all(is_string(columns[n].type) for n in places) else value_bytes

    def encode_wide(row: Sequence[Any]) -> bytes:
        sizes = [*map(size_bytes, large_values(row))]
        if sum(sizes) > VALUE_BYTES_MAX:
            check_value_size(sum(sizes) - max(sizes))
        return encode_checked(row)

    return encode_wide


def checked_value(value: Any, column: Column) -> bytes:
    """Return `encode_value` of a value for the catalog, after checking its size (54000) and its type (42804)."""
    check_value_size(value_bytes(value))
    checked_encoder([column])([value])
    return encode_value(value, column)


def _may_be_large(column: Column) -> bool:
    if column.type == oids.NUMERIC:
        return column.typmod < 0
    return not (column.dropped or is_short(column.type) or (is_string(column.type) and 0 < column.typmod < 10_000))


@lru_cache(256)
def _row_check(fields: tuple[Field, ...]) -> Callable[[bytes], object]:
    return msgpack.Decoder(GenericAlias(tuple, tuple(map(_field, fields)))).decode


@lru_cache(256)
def _composite(fields: tuple[Field, ...]) -> Any:
    """Return a Struct, which msgspec analyzes only once, however often other types contain it."""
    members = [(f"field{place}", _field(field)) for place, field in enumerate(fields)]
    return defstruct("Composite", members, array_like=True, forbid_unknown_fields=True)


def _field(field: Field) -> Any:
    if field.dropped:
        return Any
    form = type_oids.form_of(field.type)
    if form not in (oids.RECORD, oids.RECORDARRAY):
        return _value(form)
    row = _composite(field.fields) | None
    return row if form == oids.RECORD else _array(GenericAlias(tuple, (list[int], GenericAlias(list, row))) | None)


@lru_cache(256)
def _array(items: Any) -> Any:
    """Return the stored form of an array with any lower bounds, given that of an array that starts at 1."""
    return items | defstruct("Shifted", [("lower", list[int]), ("items", items)], forbid_unknown_fields=True)


@cache
def _value(form: int) -> Any:
    element = element_type(form) or type_oids.ELEMENT_FORMS.get(form, 0)
    base = element or form
    member = _LIST_MEMBERS.get(base) or _SCALARS.get(base) or _SCALARS.get(type_oids.ALIKE.get(base, 0))
    if member is None:  # A type that only system catalogs and functions use
        return Any
    if member is Any:
        return _array(list | None) if element else list | None
    depth = (DIMENSIONS_MAX if element else 0) + (base in _LIST_MEMBERS) + (base in MULTIRANGE_RANGES)
    found = member | None
    for level in range(depth, 0, -1):
        found = GenericAlias(list, found) | (member | None if level > 1 else None)
    return _array(found) if element else found
