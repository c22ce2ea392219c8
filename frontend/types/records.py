"""Records (row values): tuples that carry the types of their fields.

The text and binary formats of a record need its field types, which a plain tuple does not have.
`storage.encoding.records.record_class` creates one tuple subclass per combination of types, and row constructors build
instances of it. A plain tuple is also accepted, in which case the field types are inferred from the Python types of its
items (an int prints as an integer).
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable
from decimal import Decimal
from typing import Any

from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import Context
from frontend.types import oids
from frontend.types.interface import TypeBehavior
from frontend.types.output_budget import member_output
from storage.encoding.records import Record

_INFERRED: dict[type, int] = {
    bool: oids.BOOL,
    int: oids.INT8,
    float: oids.FLOAT8,
    Decimal: oids.NUMERIC,
    str: oids.TEXT,
    bytes: oids.BYTEA,
}


def field_types(value: tuple[Any, ...]) -> tuple[int, ...]:
    """Return the type OIDs of a record's fields, inferring them for a plain tuple."""
    if isinstance(value, Record):
        return value.types
    return tuple(_infer(item) for item in value)


def field_typmods(value: tuple[Any, ...]) -> tuple[int, ...]:
    """Return the type modifiers of a record's fields, with -1 where there is none or it is unknown."""
    return getattr(value, "typmods", ()) or (-1,) * len(value)


def _infer(item: Any) -> int:
    if item is None:
        return oids.TEXT
    if isinstance(item, Record):
        return oids.RECORD
    if isinstance(item, tuple):
        return oids.INTERVAL if hasattr(item, "months") else oids.RECORD
    oid = _INFERRED.get(type(item))
    if oid is None:
        raise unsupported(f"a record field of class {type(item).__name__} without a type")
    return oid


_NEEDS_QUOTES = re.compile(r'["\\(), \t\n\v\f\r]')


def quote_field(text: str) -> str:
    """Quote a field's text for a record literal if necessary, doubling quotes and backslashes."""
    if not text or _NEEDS_QUOTES.search(text):
        return '"' + text.replace("\\", "\\\\").replace('"', '""') + '"'
    return text


def record_behavior(find: Callable[[int], TypeBehavior]) -> TypeBehavior:
    """Build the `TypeBehavior` of anonymous records. `find` returns the behavior for a field's type OID."""

    def refuse_input(data: str | bytes, typmod: int, context: Context) -> Any:
        raise SqlError("0A000", "input of anonymous composite types is not implemented")

    def output_field(field: tuple[Any, int], context: Context) -> str:
        return find(field[1]).output(field[0], context)

    def output(value: tuple[Any, ...], context: Context) -> str:
        write, fields = member_output(output_field, context), zip(value, field_types(value), strict=True)
        return "(" + ",".join(["" if field[0] is None else quote_field(write(field)) for field in fields]) + ")"

    def send(value: tuple[Any, ...], context: Context) -> bytes:
        parts = [struct.pack(">i", len(value))]
        for item, oid in zip(value, field_types(value), strict=True):
            if item is None:
                parts.append(struct.pack(">Ii", oid, -1))
            else:
                data = find(oid).send(item, context)
                parts.append(struct.pack(">Ii", oid, len(data)) + data)
        return b"".join(parts)

    def sort_key(value: tuple[Any, ...]) -> Any:
        return tuple(
            (True, None) if item is None else (False, _apply(find(oid).sort_key, item))
            for item, oid in zip(value, field_types(value), strict=True)
        )

    def hash_key(value: tuple[Any, ...]) -> Any:
        return tuple(
            None if item is None else _apply(find(oid).hash_key, item)
            for item, oid in zip(value, field_types(value), strict=True)
        )

    return TypeBehavior(refuse_input, output, refuse_input, send, sort_key=sort_key, hash_key=hash_key)


def _apply(key: Callable[[Any], Any] | None, item: Any) -> Any:
    return item if key is None else key(item)
