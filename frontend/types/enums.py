"""Enum types. A value is the key of its label: a short string that sorts in the order of the labels.

    CREATE TYPE mood AS ENUM ('sad', 'ok', 'happy')    keys F V k
    ALTER TYPE mood ADD VALUE 'fine' BEFORE 'happy'    F V c k

Rows, index entries and comparisons therefore need no catalog lookup, and adding a label at any position rewrites no
rows. A key is a fraction in base 62 that grows longer when necessary, so there is always a free key between any two
others. Labels appear only on input and output, and come from the reader's catalog snapshot: an AS OF query shows the
labels as they were at that time.
"""

from __future__ import annotations

from frontend.errors import SqlError
from frontend.evaluation.context import Context, StreamContext
from frontend.types.characters import decode_utf8
from frontend.types.interface import Decoder, Encoder, TypeBehavior
from storage.catalog.objects import EnumLabel, EnumType

_DIGITS = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"  # In byte order.
_BASE = len(_DIGITS)


class UncommittedLabel(EnumLabel, frozen=True):
    """A label that the current transaction has added. It is stored, and read back after COMMIT, as an `EnumLabel`."""


def usable_key(record: EnumType, label: EnumLabel) -> str:
    """Return a label's key as a value of the type.

    Raises:
        SqlError: 55P04 if the label is uncommitted. A value could outlive a rollback, and another label reuse its key.
    """
    if type(label) is UncommittedLabel:
        hint = "New enum values must be committed before they can be used."
        raise SqlError("55P04", f'unsafe use of new value "{label.name}" of enum type {record.name}', hint=hint)
    return label.key


def first_keys(count: int) -> list[str]:
    """Return `count` ascending keys, the strings that are stored in place of a new enum's labels.

    The keys are evenly spaced and as short as possible while leaving gaps for labels added later.
    """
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
    """Return the key (the stored, sortable string) for an enum label added after the one with key `last`.

    It takes the next digit rather than the midpoint of the remaining space, because most labels are added at the end.
    """
    for place, digit in enumerate(last):
        if digit != _DIGITS[-1]:
            return last[:place] + _DIGITS[_DIGITS.index(digit) + 1]
    return last + _DIGITS[1]


def key_between(low: str, high: str) -> str:
    """Return the key (the stored, sortable string) for an enum label added between two adjacent keys.

    `low` is empty to get a key before the first label.
    """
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
    """Return a fraction about halfway between `low` and 1."""
    lowest = _DIGITS.index(low[0]) if low else 0
    if lowest < _BASE - 1:
        return _DIGITS[(lowest + _BASE + 1) // 2]
    return low[0] + _middle_above(low[1:])


def enum_behavior(record: EnumType) -> TypeBehavior:
    """Build the `TypeBehavior` of an enum type, which converts between labels and the strings stored for them."""
    labels = {label.name: label for label in record.labels}
    names = {label.key: label.name for label in record.labels}
    encoded = {label.key: label.name.encode() for label in record.labels}

    def read(text: str, typmod: int, context: Context) -> str:
        label = labels.get(text)
        if label is None:
            raise SqlError("22P02", f'invalid input value for enum {record.name}: "{text}"')
        return usable_key(record, label)

    def decoder(typmod: int, context: Context) -> Decoder:
        return lambda data: read(decode_utf8(data), typmod, context)

    def encoder(context: Context) -> Encoder:
        if isinstance(context, StreamContext):  # Events of earlier builds can have labels that were never committed.
            return lambda value: encoded.get(value, b"???")
        return encoded.__getitem__

    return TypeBehavior(
        input=read,
        # An error message may show a value written by another transaction, whose label is unknown here.
        output=lambda value, context: names.get(value, "???"),
        receive=lambda data, typmod, context: read(decode_utf8(data), typmod, context),
        send=lambda value, context: encoder(context)(value),
        text_encoder=encoder,
        binary_encoder=encoder,
        text_decoder=decoder,
        binary_decoder=decoder,
    )
