"""Checks of a record against the fields that a statement expects.

Only the types that a record carries are reliable. Its declared type may be `record`, or a row type that DDL has changed
since the value was made or the statement was bound. Code that reads fields by position must therefore check them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.binder.types import Types
from frontend.types import oids
from frontend.types.casts import has_same_values
from frontend.types.records import field_types
from frontend.types.registry import type_by_oid
from frontend.types.user_types import checked_in_domain
from storage.catalog.objects import Domain


def checked_field(row: tuple[Any, ...], place: int, wanted: int) -> Any:
    """Return the field with this 0-based index. Raise 42804 unless it has the type `wanted`."""
    given = field_types(row)
    if place >= len(given) or (given[place] != wanted and (given[place], wanted) != (oids.UNKNOWN, oids.TEXT)):
        raise SqlError("42804", f"attribute {place + 1} has wrong type")
    return row[place]


def checked_record(context: Context, wanted: Sequence[int], row: tuple[Any, ...] | None) -> tuple[Any, ...] | None:
    """Return `row`. Raise 42804 unless it is NULL, or its fields can be read as the types `wanted`."""
    if row is None or (given := field_types(row)) == wanted:
        return row
    types, message = Types(context.catalog), "function return row and query-specified return row do not match"
    if len(given) != len(wanted):
        count = f"{len(given)} attribute{'s' if len(given) != 1 else ''}"
        raise SqlError("42804", message, detail=f"Returned row contains {count}, but query expects {len(wanted)}.")
    for place, (one, other) in enumerate(zip(given, wanted, strict=True), 1):
        if one != other and (types.base(other)[0] != other or not has_same_values(types.base(one)[0], other)):
            detail = f"Returned type {types.name(one)} at ordinal position {place}, but query expects"
            raise SqlError("42804", message, detail=f"{detail} {types.name(other)}.")
    return row


def field_from_text(context: Context, text: str | None, oid: int, typmod: int) -> Any:
    """Return the value of a field, given its text form or None. The constraints of a domain apply to NULL too."""
    if text is None:
        return checked_in_domain(oid, None, context) if isinstance(context.catalog.user_type(oid), Domain) else None
    entry = type_by_oid(oid)
    item = entry.input(text, typmod, context)
    return entry.apply_typmod(item, typmod, False) if typmod >= 0 else item
