"""Text and binary input of composite types. Output is shared with anonymous records, which carry their field types."""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types.arrays import are_distinct_built_ins
from frontend.types.interface import TypeBehavior, malformed_binary
from frontend.types.ranges import read_field
from storage.catalog.objects import Column
from storage.encoding.records import record_class_for

_SPACE = " \t\n\v\f\r"


def _malformed(text: str, detail: str) -> SqlError:
    return SqlError("22P02", f'malformed record literal: "{text}"', detail=detail)


def split_record(text: str, count: int) -> Iterator[str | None]:
    """Yield the fields of a record literal as PostgreSQL's record_in does, with None for an empty field.

    Raises 22P02 if the literal is malformed or does not have exactly `count` fields.
    """
    place = len(text) - len(text.lstrip(_SPACE))
    if text[place : place + 1] != "(":
        raise _malformed(text, "Missing left parenthesis.")
    place += 1
    for number in range(count):
        if number:
            if text[place : place + 1] != ",":
                raise _malformed(text, "Too few columns.")
            place += 1
        field, place = read_field("record", text, text, place, ",)")
        yield field
    if text[place : place + 1] != ")":
        raise _malformed(text, "Too many columns.")
    if text[place + 1 :].strip(_SPACE):
        raise _malformed(text, "Junk after right parenthesis.")


def composite_behavior(
    columns: Sequence[Column], find: Callable[[int], TypeBehavior], any_record: TypeBehavior
) -> TypeBehavior:
    """Build the `TypeBehavior` of a composite type or of a relation's row type.

    Args:
        columns: The attributes of the type, including dropped ones.
        find: Returns the behavior for an attribute's type OID.
        any_record: The behavior of anonymous records, which provides the output functions.
    """
    attributes = [column for column in columns if not column.dropped]
    behaviors = [find(attribute.type) for attribute in attributes]
    make = record_class_for(attributes)

    def read(text: str, typmod: int, context: Context) -> Any:
        fields = list(split_record(text, len(attributes)))
        # A NULL field is checked too, because its type may be a domain that forbids NULL.
        return make(
            [
                behavior.check_null(context) if field is None else behavior.input(field, attribute.typmod, context)
                for field, attribute, behavior in zip(fields, attributes, behaviors, strict=True)
            ]
        )

    def receive(data: bytes, typmod: int, context: Context) -> Any:
        # The format is that of `record_recv`: a count, then each field's type OID, size (-1 for NULL) and data.
        if len(data) < 4:
            raise malformed_binary("insufficient data left in message")
        (count,) = struct.unpack_from(">i", data)
        if count != len(attributes):
            raise SqlError("42804", f"wrong number of columns: {count}, expected {len(attributes)}")

        place, items = 4, []
        for number, (attribute, behavior) in enumerate(zip(attributes, behaviors, strict=True), 1):
            if len(data) < place + 8:
                raise malformed_binary("insufficient data left in message")
            sent, size = struct.unpack_from(">Ii", data, place)
            place += 8

            # The OID of a user-defined type differs between databases, so only built-in types must match.
            if are_distinct_built_ins(sent, attribute.type):
                raise SqlError(
                    "42804",
                    f"binary data has type {sent} instead of expected {attribute.type} in record column {number}",
                )

            if size < -1 or len(data) < place + size:
                raise malformed_binary("insufficient data left in message")
            field = data[place : place + size]
            items.append(
                behavior.check_null(context) if size < 0 else behavior.receive(field, attribute.typmod, context)
            )
            place += max(size, 0)

        if place != len(data):
            raise malformed_binary()
        return make(items)

    return TypeBehavior(read, any_record.output, receive, any_record.send)
