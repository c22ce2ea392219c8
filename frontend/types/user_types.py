"""Types that users make: the OID tells what values are kept as, the catalog of whoever asks tells the rest.

    16 …1073  ──form_of──▶ text                          how values compare, hash and lie in rows (`storage/catalog/type_oids.py`)
              ──context.catalog──▶ EnumType ──▶ labels   what they look like

A new kind of type adds its record in `storage/catalog/objects.py`, and how it reads and writes to `_behaviour`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from frontend.errors import SqlError
from frontend.types import oids
from frontend.types.arrays import array_behaviour
from frontend.types.characters import decode_utf8
from frontend.types.composites import composite_behaviour
from frontend.types.enums import enum_behaviour
from frontend.types.interface import Decoder, Encoder, TypeBehaviour
from frontend.types.ranges import RangeType, multirange_behaviour, range_behaviour, range_type_among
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

if TYPE_CHECKING:
    from frontend.evaluation.context import Context

Find = Callable[[int], TypeBehaviour]
DomainCheck = Callable[[int, Any, "Context"], Any]

_latest: dict[int, tuple[CatalogObject, TypeBehaviour]] = {}
"""By OID, of the definition that was asked for last."""

_domain_checks: list[DomainCheck] = []


def set_domain_check(check: DomainCheck) -> None:
    """Install what tests a domain's constraints, which are expressions and so belong to a higher layer."""
    _domain_checks[:] = [check]


def checked_in_domain(oid: int, value: Any, context: Context) -> Any:
    """The value, None included, as one of a domain; 23502 or 23514 where it is none."""
    return _domain_checks[0](oid, value, context)


def _defined(oid: int, context: Context, find: Find) -> TypeBehaviour:
    record = context.catalog.user_type(oid)
    if record is None:
        raise SqlError("42704", f"type with OID {oid} does not exist")
    known = _latest.get(oid)
    if known is None or known[0] is not record:
        known = _latest[oid] = record, _behaviour(record, find)
    return known[1]


def _behaviour(record: UserType, find: Find) -> TypeBehaviour:
    match record:
        case EnumType():
            return enum_behaviour(record)
        case Domain():
            return _domain_behaviour(record, find(record.type))
        case CompositeType():
            return composite_behaviour(record.attributes, find, find(oids.RECORD))
        case UserRange():
            return range_behaviour(user_range(record), find(record.subtype))
        case UserMultirange():
            return multirange_behaviour(range_type_among((record.range,)), find(record.range))
        case ExtensionType():
            return find(form_of(record.oid))


def user_range(record: UserRange) -> RangeType:
    """What the operations on a range type need to know."""
    return replace(
        range_type_among((record.oid,)), oid=record.oid, multirange=record.multirange, subtype=record.subtype
    )


def row_reader(oid: int, find: Find, context: Context) -> TypeBehaviour:
    """What reads values of a relation's row type, or of the array type over it."""
    relation = context.catalog.relation_of_type(oid)
    if relation is None:
        raise SqlError("42704", f"type with OID {oid} does not exist")
    known = _latest.get(oid)
    if known is None or known[0] is not relation:
        if relation.type == oid:
            behaviour = composite_behaviour(relation.columns, find, find(oids.RECORD))
        else:
            behaviour = array_behaviour(relation.type, ",", find(relation.type))
        known = _latest[oid] = relation, behaviour
    return known[1]


def _domain_behaviour(record: Domain, base: TypeBehaviour) -> TypeBehaviour:
    """What it is over reads and writes; what was read is checked."""

    def read(text: str, typmod: int, context: Context) -> Any:
        return checked_in_domain(record.oid, base.input(text, record.typmod, context), context)

    def receive(data: bytes, typmod: int, context: Context) -> Any:
        return checked_in_domain(record.oid, base.receive(data, record.typmod, context), context)

    return TypeBehaviour(
        read, base.output, receive, base.send, text_encoder=base.text_encoder, binary_encoder=base.binary_encoder
    )


def user_behaviour(oid: int, find: Find, form: TypeBehaviour) -> TypeBehaviour:
    """The behaviour of a type, whatever its definition is at the moment.

    Args:
        find: gives the behaviour of another type.
        form: of the built-in type with the same values.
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

    return TypeBehaviour(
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
