"""Enums: a value is the key of its label, a short string whose order is the labels' order.

    CREATE TYPE mood AS ENUM ('sad', 'ok', 'happy')    keys F V k
    ALTER TYPE mood ADD VALUE 'fine' BEFORE 'happy'    F V c k

So rows, index entries and comparisons need no look into the catalog, and a new label anywhere in between touches no row. Between any two keys there
is always another one: a key is a fraction written with 62 digits, and it gets longer where there is no room. Only text shows labels, and
takes them from the catalog of whoever reads: AS OF shows the label of that time.
"""

from __future__ import annotations

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types.characters import decode_utf8
from frontend.types.interface import Decoder, Encoder, TypeBehaviour
from storage.catalog.objects import EnumType

_DIGITS = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"  # in the order of their bytes
_BASE = len(_DIGITS)


def first_keys(count: int) -> list[str]:
    """Keys for the labels of a new enum, as short as they can be with room between them."""
    width = 1
    while _BASE**width <= 2 * count:
        width += 1
    return [_key((place + 1) * _BASE**width // (count + 1), width) for place in range(count)]


def _key(number: int, width: int) -> str:
    digits = ""
    for _ in range(width):
        number, digit = divmod(number, _BASE)
        digits = _DIGITS[digit] + digits
    return digits.rstrip(_DIGITS[0])


def key_after(last: str) -> str:
    """A key behind all others. It takes the next digit rather than the middle of what is left: most labels are added at the end."""
    for place, digit in enumerate(last):
        if digit != _DIGITS[-1]:
            return last[:place] + _DIGITS[_DIGITS.index(digit) + 1]
    return last + _DIGITS[1]


def key_between(low: str, high: str) -> str:
    """A key between two neighbours; `low` is empty before the first label."""
    shared = 0
    while (low[shared] if shared < len(low) else _DIGITS[0]) == high[shared]:
        shared += 1
    if shared:
        return high[:shared] + key_between(low[shared:], high[shared:])
    lowest = _DIGITS.index(low[0]) if low else 0
    highest = _DIGITS.index(high[0])
    if highest - lowest > 1:
        return _DIGITS[(lowest + highest) // 2]
    return high[0] if len(high) > 1 else _DIGITS[lowest] + _middle_above(low[1:])


def _middle_above(low: str) -> str:
    """A fraction halfway between this one and 1."""
    lowest = _DIGITS.index(low[0]) if low else 0
    if lowest < _BASE - 1:
        return _DIGITS[(lowest + _BASE + 1) // 2]
    return low[0] + _middle_above(low[1:])


def enum_behaviour(record: EnumType) -> TypeBehaviour:
    """What one enum reads and writes."""
    keys = {label.name: label.key for label in record.labels}
    names = {label.key: label.name for label in record.labels}
    encoded = {label.key: label.name.encode() for label in record.labels}

    def read(text: str, typmod: int, context: Context) -> str:
        key = keys.get(text)
        if key is None:
            raise SqlError("22P02", f'invalid input value for enum {record.name}: "{text}"')
        return key

    def decoder(typmod: int, context: Context) -> Decoder:
        return lambda data: read(decode_utf8(data), typmod, context)

    def encoder(context: Context) -> Encoder:
        return encoded.__getitem__

    return TypeBehaviour(
        input=read,
        output=lambda value, context: names.get(value, "???"),  # messages may show what another transaction has written
        receive=lambda data, typmod, context: read(decode_utf8(data), typmod, context),
        send=lambda value, context: encoded[value],
        text_encoder=encoder,
        binary_encoder=encoder,
        text_decoder=decoder,
        binary_decoder=decoder,
    )
