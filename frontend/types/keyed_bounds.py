"""Range bounds that carry their own sort key, for subtypes whose order the OID of a range type cannot express.

Ranges are compared and indexed without a catalog (`storage.catalog.type_oids`). A range over collated text, intervals
or arrays therefore holds each bound as a tuple of three byte strings:

    the value's index key | its order: the subtype's form and locale | the value in its stored form

Only the key is compared. The order lets `@>` compute the key of an element. No other bound is a tuple.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any

from msgspec import msgpack

from frontend.types.interface import TypeBehavior
from storage.catalog.objects import Column, Locale, UserRange
from storage.catalog.type_oids import form_of
from storage.encoding.keys import value_encoder
from storage.encoding.rows import decode_value, encode_value

KeyedBound = tuple[bytes, bytes, bytes]
CollatedEncoder = Callable[[int, Locale], Callable[[Any], bytes]]

_decode_order = msgpack.Decoder(tuple[int, Locale | None]).decode
_collated_encoders: list[CollatedEncoder] = []


def set_collated_encoder(find: CollatedEncoder) -> None:
    """Install the function that gives the key encoder of a form and locale. Collators belong to a higher layer."""
    _collated_encoders[:] = [find]


def order_of(record: UserRange) -> bytes:
    """Return the order of the bounds of a range type that `has_keyed_bounds`."""
    return msgpack.encode((form_of(record.subtype), record.locale))


@lru_cache(256)
def bound_maker(order: bytes) -> Callable[[Any], KeyedBound]:
    """Return the function from a value to its bound. Raise 55000 if the keys are those of another version of ICU."""
    form, locale = _decode_order(order)
    key = value_encoder(form) if locale is None else _collated_encoders[0](form, locale)
    column = Column(number=1, name="", type=form)
    return lambda value: (key(value), order, encode_value(value, column))


def value_of(bound: Any) -> Any:
    """Return the value of any range's bound, which may be None."""
    return decode_value(bound[2], _decode_order(bound[1])[0]) if type(bound) is tuple else bound


def keyed_behavior(order: bytes, subtype: TypeBehavior) -> TypeBehavior:
    """Build the input and output functions of keyed bounds from those of their values."""
    return TypeBehavior(
        lambda text, typmod, context: bound_maker(order)(subtype.input(text, typmod, context)),
        lambda bound, context: subtype.output(value_of(bound), context),
        lambda data, typmod, context: bound_maker(order)(subtype.receive(data, typmod, context)),
        lambda bound, context: subtype.send(value_of(bound), context),
    )
