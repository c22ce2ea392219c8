"""User-defined types. The OID determines the storage form, and the calling session's catalog supplies the rest.

    16 …1073  ──form_of──▶ text                          comparison, hashing, row storage (storage.catalog.type_oids)
              ──context.catalog──▶ EnumType ──▶ labels   input and output

To add a new kind of type, add its record to `storage/catalog/objects.py` and its input and output to `_behavior`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types import oids
from frontend.types.arrays import array_behavior
from frontend.types.characters import decode_utf8
from frontend.types.composites import composite_behavior
from frontend.types.enums import enum_behavior
from frontend.types.interface import Decoder, Encoder, TypeBehavior
from frontend.types.keyed_bounds import keyed_behavior, order_of
from frontend.types.ranges import RangeType, multirange_behavior, range_behavior, range_type_among
from storage.catalog.objects import (
    CatalogObject,
    CompositeType,
    Domain,
    EnumType,
    ExtensionType,
    UserMultirange,
    UserRange,
    UserType,
)
from storage.catalog.type_oids import form_of

Find = Callable[[int], TypeBehavior]
DomainCheck = Callable[[int, Any, "Context"], Any]

_latest: dict[int, tuple[CatalogObject, TypeBehavior]] = {}
"""Cache by type OID: the most recently used definition and the behavior built from it."""

_domain_checks: list[DomainCheck] = []


def set_domain_check(check: DomainCheck) -> None:
    """Install the function that checks domain constraints, which are expressions and belong to a higher layer."""
    _domain_checks[:] = [check]


def checked_in_domain(oid: int, value: Any, context: Context) -> Any:
    """Check a value, which may be None, against a domain and return it. Raises 23502 or 23514 on a violation."""
    return _domain_checks[0](oid, value, context)


def _defined(oid: int, context: Context, find: Find) -> TypeBehavior:
    record = context.catalog.user_type(oid)
    if record is None:
        raise SqlError("42704", f"type with OID {oid} does not exist")
    known = _latest.get(oid)
    if known is None or known[0] is not record:
        known = _latest[oid] = record, _behavior(record, find)
    return known[1]


def _behavior(record: UserType, find: Find) -> TypeBehavior:
    match record:
        case EnumType():
            return enum_behavior(record)
        case Domain():
            return _domain_behavior(record, find(record.type))
        case CompositeType():
            return composite_behavior(record.attributes, find, find(oids.RECORD))
        case UserRange(has_keyed_bounds=True):
            return range_behavior(user_range(record), keyed_behavior(order_of(record), find(record.subtype)))
        case UserRange():
            return range_behavior(user_range(record), find(record.subtype))
        case UserMultirange():
            return multirange_behavior(range_type_among((record.range,)), find(record.range))
        case ExtensionType():
            return find(form_of(record.oid))


def user_range(record: UserRange) -> RangeType:
    """Return the `RangeType` for a user-defined range type."""
    return replace(
        range_type_among((record.oid,)), oid=record.oid, multirange=record.multirange, subtype=record.subtype
    )


def row_reader(oid: int, find: Find, context: Context) -> TypeBehavior:
    """Return the I/O functions (`TypeBehavior`) that parse values of a relation's row type or its array type.

    Raises 42704 if no relation has that type.
    """
    relation = context.catalog.relation_of_type(oid)
    if relation is None:
        raise SqlError("42704", f"type with OID {oid} does not exist")
    known = _latest.get(oid)
    if known is None or known[0] is not relation:
        if relation.type == oid:
            behavior = composite_behavior(relation.columns, find, find(oids.RECORD))
        else:
            behavior = array_behavior(relation.type, ",", find(relation.type))
        known = _latest[oid] = relation, behavior
    return known[1]


def _domain_behavior(record: Domain, base: TypeBehavior) -> TypeBehavior:
    """Build the behavior of a domain: the base type's input and output, with constraint checks on input."""

    def read(text: str, typmod: int, context: Context) -> Any:
        return checked_in_domain(record.oid, base.input(text, record.typmod, context), context)

    def receive(data: bytes, typmod: int, context: Context) -> Any:
        return checked_in_domain(record.oid, base.receive(data, record.typmod, context), context)

    return TypeBehavior(
        read, base.output, receive, base.send, text_encoder=base.text_encoder, binary_encoder=base.binary_encoder
    )


def user_array_behavior(element: int, behavior: TypeBehavior) -> TypeBehavior:
    """Build the behavior of an array of a user-defined type. A domain over box has the delimiter of box."""
    usual, of_boxes = (array_behavior(element, delimiter, behavior) for delimiter in ",;")
    if form_of(element) != oids.BYTEA:
        return usual

    def chosen(context: Context) -> TypeBehavior:
        base = element
        while isinstance(record := context.catalog.user_type(base), Domain):
            base = record.type
        return of_boxes if base == oids.BOX else usual

    return replace(
        usual,
        input=lambda text, typmod, context: chosen(context).input(text, typmod, context),
        output=lambda value, context: chosen(context).output(value, context),
    )


def user_behavior(oid: int, find: Find, form: TypeBehavior) -> TypeBehavior:
    """Build the behavior of a user-defined type, which looks up the type's current definition on each use.

    Args:
        find: Returns the behavior for another type OID.
        form: The behavior of the built-in type with the same representation, which provides the sort and hash keys.
    """

    def read(text: str, typmod: int, context: Context) -> Any:
        return _defined(oid, context, find).input(text, typmod, context)

    def write(value: Any, context: Context) -> str:
        return _defined(oid, context, find).output(value, context)

    def receive(data: bytes, typmod: int, context: Context) -> Any:
        return _defined(oid, context, find).receive(data, typmod, context)

    def send(value: Any, context: Context) -> bytes:
        return _defined(oid, context, find).send(value, context)

    def check_null(context: Context) -> None:
        if isinstance(context.catalog.user_type(oid), Domain):
            checked_in_domain(oid, None, context)

    def text_encoder(context: Context) -> Encoder:
        found = _defined(oid, context, find)
        return (
            found.text_encoder(context) if found.text_encoder else lambda value: found.output(value, context).encode()
        )

    def binary_encoder(context: Context) -> Encoder:
        found = _defined(oid, context, find)
        return found.binary_encoder(context) if found.binary_encoder else lambda value: found.send(value, context)

    def text_decoder(typmod: int, context: Context) -> Decoder:
        found = _defined(oid, context, find)
        if found.text_decoder:
            return found.text_decoder(typmod, context)
        return lambda data: found.input(decode_utf8(data), typmod, context)

    def binary_decoder(typmod: int, context: Context) -> Decoder:
        found = _defined(oid, context, find)
        if found.binary_decoder:
            return found.binary_decoder(typmod, context)
        return lambda data: found.receive(data, typmod, context)

    return TypeBehavior(
        read,
        write,
        receive,
        send,
        text_encoder=text_encoder,
        binary_encoder=binary_encoder,
        text_decoder=text_decoder,
        binary_decoder=binary_decoder,
        sort_key=form.sort_key,
        hash_key=form.hash_key,
        check_null=check_null,
    )
