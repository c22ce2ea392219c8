"""The integer types smallint, integer and bigint, and the unsigned identifier types oid, xid, cid and xid8.

Hot path: text decoding (Bind parameters, COPY). Python's `int(bytes)` accepts the same decimal syntax as PostgreSQL,
including underscores and surrounding whitespace, so it is tried first (about 0.15 µs with the range check). Only if it
fails does the slow path run, which handles hexadecimal, octal and binary literals and the error messages.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable

from frontend.evaluation.context import Context
from frontend.types import oids
from frontend.types.interface import (
    Encoder,
    TypeBehavior,
    check_length,
    invalid_syntax,
    out_of_range,
)

_INTEGER = re.compile(
    r"[ \t\n\v\f\r]*([+-]?)"
    r"(?:0[xX](_?[0-9a-fA-F]+(?:_[0-9a-fA-F]+)*)|0[oO](_?[0-7]+(?:_[0-7]+)*)|0[bB](_?[01]+(?:_[01]+)*)|"
    r"([0-9]+(?:_[0-9]+)*))"
    r"[ \t\n\v\f\r]*\Z"
)
SURE_DIGITS: dict[Callable[[bytes], int], int] = {}
"""Maps an integer type's text decoder to the number of digits that is always in range, so `int` is enough."""
SURE_BYTES: dict[Callable[[bytes], int], int] = {}
"""Maps an integer type's binary decoder to the size in bytes of its big-endian signed values."""
_DIGITS_CONSIDERED_MAX = 40  # Longer decimal numbers are out of range for every integer type.


def saturating_int(text: str) -> int:
    """Parse decimal digits of any length, with optional leading whitespace and sign.

    A number of more than 40 digits, which is beyond every integer range in PostgreSQL, is clamped to ±10**40. Use this
    instead of `int` for every number that a client supplies: `int` takes quadratic time and raises its own error above
    4,300 digits.
    """
    if len(text) <= _DIGITS_CONSIDERED_MAX:
        return int(text)
    unsigned = text.strip()
    digits = unsigned.lstrip("+-").lstrip("0") or "0"
    value = int(digits) if len(digits) <= _DIGITS_CONSIDERED_MAX else 10**_DIGITS_CONSIDERED_MAX
    return -value if unsigned.startswith("-") else value


def atoi(text: str) -> int:
    """Emulate C's atoi where PostgreSQL uses it: clamp to 64 bits, then keep the low 32 bits as a signed value."""
    value = max(-(2**63), min(saturating_int(text), 2**63 - 1))
    return (value + 2**31) % 2**32 - 2**31


def parse_integer(text: str, type_name: str, low: int, high: int) -> int:
    """Parse an integer literal in any notation that PostgreSQL 16 accepts.

    Raises 22P02 for invalid syntax and 22003 for a value outside [low, high].
    """
    match = _INTEGER.match(text)
    if match is None:
        raise invalid_syntax(type_name, text)
    sign, hexadecimal, octal, binary, decimal = match.groups()
    if decimal is not None:
        value = saturating_int(decimal.replace("_", ""))
    elif hexadecimal:
        value = int(hexadecimal.replace("_", ""), 16)
    elif octal:
        value = int(octal.replace("_", ""), 8)
    else:
        value = int(binary.replace("_", ""), 2)
    if sign == "-":
        value = -value
    if not low <= value <= high:
        raise out_of_range(type_name, text)
    return value


def _encode_text(context: Context) -> Encoder:
    return b"%d".__mod__


def _integer(type_name: str, code: str, low: int, high: int) -> TypeBehavior:
    packer = struct.Struct(">" + code)
    size, pack, unpack = packer.size, packer.pack, packer.unpack

    def decode_text(data: bytes) -> int:
        try:
            value = int(data)
        except ValueError:
            return parse_integer(str(data, "utf-8"), type_name, low, high)
        if low <= value <= high:
            return value
        raise out_of_range(type_name, str(data, "utf-8"))

    SURE_DIGITS[decode_text] = len(str(high)) - 1

    def decode_binary(data: bytes) -> int:
        if len(data) != size:
            check_length(data, size)
        return unpack(data)[0]  # type: ignore[no-any-return]

    SURE_BYTES[decode_binary] = size

    return TypeBehavior(
        lambda text, typmod, context: parse_integer(text, type_name, low, high),
        lambda value, context: str(value),
        lambda data, typmod, context: decode_binary(data),
        lambda value, context: pack(value),
        text_encoder=_encode_text,
        binary_encoder=lambda context: pack,
        text_decoder=lambda typmod, context: decode_text,
        binary_decoder=lambda typmod, context: decode_binary,
    )


def _unsigned(type_name: str, bits: int) -> TypeBehavior:
    """Build the `TypeBehavior` of oid, xid, cid or xid8. As in PostgreSQL, negative input wraps around."""
    packer = struct.Struct(">I" if bits == 32 else ">Q")
    mask = (1 << bits) - 1

    return TypeBehavior(
        lambda text, typmod, context: parse_unsigned(text, type_name, bits),
        lambda value, context: str(value),
        lambda data, typmod, context: packer.unpack(check_length(data, packer.size))[0],
        lambda value, context: packer.pack(value & mask),
        text_encoder=_encode_text,
    )


_UNSIGNED = re.compile(r"[ \t\n\v\f\r]*([+-]?)(0[xX][0-9a-fA-F]+|[0-9]+)[ \t\n\v\f\r]*\Z")


def parse_unsigned(text: str, type_name: str, bits: int) -> int:
    """Parse like C's strtoul: decimal, hexadecimal (0x…) or octal (0…). A negative value wraps around."""
    match = _UNSIGNED.match(text)
    if match is None:
        raise invalid_syntax(type_name, text)
    sign, digits = match.groups()
    if digits[:2] in ("0x", "0X"):
        value = int(digits, 16)
    elif digits[0] == "0" and len(digits) > 1:
        if not all(digit in "01234567" for digit in digits):
            raise invalid_syntax(type_name, text)
        value = int(digits, 8)
    else:
        value = saturating_int(digits)
    limit = (1 << bits) - 1
    if sign == "-":
        if value > (1 << (bits - 1) if bits == 32 else limit):
            raise out_of_range(type_name, text)
        return -value & limit
    if value > limit:
        raise out_of_range(type_name, text)
    return value


BEHAVIORS: dict[int, TypeBehavior] = {
    oids.INT2: _integer("smallint", "h", -(2**15), 2**15 - 1),
    oids.INT4: _integer("integer", "i", -(2**31), 2**31 - 1),
    oids.INT8: _integer("bigint", "q", -(2**63), 2**63 - 1),
    oids.OID: _unsigned("oid", 32),
    oids.XID: _unsigned("xid", 32),
    oids.CID: _unsigned("cid", 32),
    oids.XID8: _unsigned("xid8", 64),
}
