"""The numeric type: exact decimals with PostgreSQL's limits, text format and binary format.

A value is a `decimal.Decimal` with three invariants: the exponent is never positive (it is the negated display scale),
there is no negative zero, and NaN has no sign. Arithmetic always uses `EXACT` rather than the thread's context. `EXACT`
has no traps and enough precision for every result that PostgreSQL allows (131072 digits before the point and 16383
after).
"""

from __future__ import annotations

import decimal
import math
import re
import struct
from collections.abc import Sequence
from decimal import Decimal
from functools import lru_cache
from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import call_costly
from frontend.types import oids
from frontend.types.characters import integer_modifier
from frontend.types.integers import saturating_int
from frontend.types.interface import Decoder, TypeBehavior, check_length, invalid_syntax, malformed_binary

EXACT = decimal.Context(
    prec=400_000,
    rounding=decimal.ROUND_HALF_UP,
    Emin=decimal.MIN_EMIN,
    Emax=decimal.MAX_EMAX,
    traps=[],
)
_multiply = EXACT.multiply
_ZERO = Decimal(0)
NAN = Decimal("NaN")
INFINITY = Decimal("Infinity")
NEGATIVE_INFINITY = Decimal("-Infinity")
PRECISION_MAX = 1000
SCALE_MAX = 16383
INTEGER_DIGITS_MAX = 131072
_HEADER = 4
_EXPONENT_CONSIDERED_MAX = 2**30
_GROUPS_FEW = 100  # Counted in base-10,000 digits of the binary format.

_NUMBER = re.compile(
    r"([+-]?)((?:[0-9]+(?:_[0-9]+)*)?)(?:\.((?:[0-9]+(?:_[0-9]+)*)?))?(?:[eE]([+-]?[0-9]+(?:_[0-9]+)*))?\Z"
)
_BASED = re.compile(
    r"([+-]?)(?:0[xX](_?[0-9a-fA-F]+(?:_[0-9a-fA-F]+)*)|0[oO](_?[0-7]+(?:_[0-7]+)*)|0[bB](_?[01]+(?:_[01]+)*))\Z"
)
_SPECIAL = {
    "nan": NAN,
    "infinity": INFINITY,
    "+infinity": INFINITY,
    "inf": INFINITY,
    "+inf": INFINITY,
    "-infinity": NEGATIVE_INFINITY,
    "-inf": NEGATIVE_INFINITY,
}


def numeric_overflow() -> SqlError:
    """Build the 22003 error for a value beyond the limits of numeric."""
    return SqlError("22003", "value overflows numeric format")


def _check_digits(digits: int) -> None:
    if digits >= INTEGER_DIGITS_MAX:
        raise numeric_overflow()


def of_integer(integer: int) -> Decimal:
    """Convert an integer of any size, which takes quadratic time. Raises 22003 if it is far too large."""
    digits = int((integer.bit_length() - 1) * math.log10(2))
    _check_digits(digits)
    return call_costly(digits**2 // 128, Decimal, integer)


def normalize(value: Decimal) -> Decimal:
    """Return a Decimal in the form that numeric requires: no positive exponent, negative zero or signed NaN.

    Raises 22003 if it has too many integer digits.
    """
    if value.is_finite():
        exponent = value.as_tuple().exponent
        assert isinstance(exponent, int)
        if exponent > 0:
            if not value:
                return Decimal(0)
            _check_digits(value.adjusted())
            return value.quantize(Decimal(1), context=EXACT)
        if not value:
            return value.copy_abs()
        if value.adjusted() >= INTEGER_DIGITS_MAX:
            raise numeric_overflow()
        return value
    return NAN if value.is_nan() else value


def scale_of(value: Decimal) -> int:
    """Return the number of digits after the decimal point of a finite value."""
    return -_multiply(value, _ZERO).adjusted()  # A zero keeps the exponent; `as_tuple` takes four times as long.


@lru_cache(maxsize=256)
def unit_of_scale(scale: int) -> Decimal:
    """Return 10 ** -scale, as the argument for `Decimal.quantize`."""
    return Decimal((0, (1,), -scale))


def round_to_scale(value: Decimal, scale: int) -> Decimal:
    """Round half away from zero to `scale` decimal places. A negative `scale` rounds before the point."""
    rounded = value.quantize(unit_of_scale(scale), None, EXACT)
    if scale < 0:
        rounded = rounded.quantize(Decimal(1), context=EXACT)
    return rounded if rounded else rounded.copy_abs()


_SHORT = 40


def parse_numeric(text: str) -> Decimal:
    """Parse a numeric literal in any notation that PostgreSQL 16 accepts. Raises 22P02 or 22003."""
    if len(text) < _SHORT and text.replace(".", "", 1).isdigit() and text.isascii():
        return Decimal(text)  # Fast path for nearly all inputs.
    number = text.strip(" \t\n\v\f\r")
    match = _NUMBER.match(number)
    if match is None or not (match[2] or match[3]):
        special = _SPECIAL.get(number.lower())
        if special is not None:
            return special
        based = _BASED.match(number)
        if based is None:
            raise invalid_syntax("numeric", text)
        sign, hexadecimal, octal, binary = based.groups()
        if hexadecimal:
            integer = int(hexadecimal.replace("_", ""), 16)
        elif octal:
            integer = int(octal.replace("_", ""), 8)
        else:
            integer = int(binary.replace("_", ""), 2)
        return normalize(of_integer(-integer if sign == "-" else integer))
    sign, whole, fraction, exponent_text = match.groups("")
    exponent = saturating_int(exponent_text.replace("_", "")) if exponent_text else 0
    if abs(exponent) >= _EXPONENT_CONSIDERED_MAX:
        raise numeric_overflow()
    body = f"{sign}{whole}.{fraction}".replace("_", "")
    value = Decimal(f"{body}E{exponent}" if exponent else body)
    if len(fraction.replace("_", "")) - exponent > SCALE_MAX:
        raise numeric_overflow()
    return normalize(value)


def numeric_typmod(value: Decimal, typmod: int, explicit: bool) -> Decimal:
    """Coerce to numeric(p,s) by rounding to the scale. Raises 22003 if the value exceeds the precision."""
    if typmod < _HEADER:
        return value
    precision, scale = numeric_modifier(typmod)
    if not value.is_finite():
        if value.is_nan():
            return value
        raise SqlError(
            "22003",
            "numeric field overflow",
            detail=f"A field with precision {precision}, scale {scale} cannot hold an infinite value.",
        )
    rounded = round_to_scale(value, scale)
    if rounded and rounded.adjusted() >= precision - scale:
        bound = f"10^{precision - scale}" if precision != scale else "1"
        raise SqlError(
            "22003",
            "numeric field overflow",
            detail=f"A field with precision {precision}, scale {scale} must round to an absolute value "
            f"less than {bound}.",
        )
    return rounded


def numeric_modifier(typmod: int) -> tuple[int, int]:
    """Return (precision, scale) for a numeric type modifier."""
    packed = typmod - _HEADER
    scale = packed & 0x7FF
    return packed >> 16 & 0xFFFF, (scale ^ 1024) - 1024


def _typmod_in(modifiers: Sequence[str]) -> int:
    if len(modifiers) not in (1, 2):
        raise SqlError("22023", "invalid NUMERIC type modifier")
    precision = integer_modifier(modifiers[0])
    scale = integer_modifier(modifiers[1]) if len(modifiers) == 2 else 0
    if not 1 <= precision <= PRECISION_MAX:
        raise SqlError("22023", f"NUMERIC precision {precision} must be between 1 and {PRECISION_MAX}")
    if not -1000 <= scale <= 1000:
        raise SqlError("22023", f"NUMERIC scale {scale} must be between -1000 and 1000")
    return (precision << 16 | scale & 0x7FF) + _HEADER


def _typmod_out(typmod: int) -> str:
    if typmod < _HEADER:
        return ""
    precision, scale = numeric_modifier(typmod)
    return f"({precision},{scale})"


def format_numeric(value: Decimal) -> str:
    """Format a numeric as text, without an exponent."""
    return format(value, "f")


def _encode_text(value: Decimal) -> bytes:
    text = str(value)  # Twice as fast as format(value, "f").
    return (format(value, "f") if "E" in text else text).encode()


_SHORT_TEXT = 32
_HEADS = [struct.Struct(f">hhHH{count}H").pack for count in range(_SHORT_TEXT)]


def _encode_binary(value: Decimal) -> bytes:
    text = str(value)
    if len(text) > _SHORT_TEXT or "E" in text or not text[-1].isdecimal():
        return _encode_any_binary(value)
    whole, _, fraction = text.partition(".")
    scale = len(fraction)
    fraction_groups = -(-scale // 4)
    number = abs(int(whole + fraction)) * 10 ** (4 * fraction_groups - scale)
    if not number:
        return _HEADS[0](0, 0, 0, scale)
    groups: list[int] = []
    weight = -1 - fraction_groups
    while number:
        number, group = divmod(number, 10000)
        weight += 1
        if group or groups:
            groups.append(group)
    groups.reverse()
    return _HEADS[len(groups)](len(groups), weight, 0x4000 if text[0] == "-" else 0, scale, *groups)


def _encode_any_binary(value: Decimal) -> bytes:
    if not value.is_finite():
        if value.is_nan():
            return struct.pack(">hhHH", 0, 0, 0xC000, 0)
        return struct.pack(">hhHH", 0, 0, 0xD000 if value > 0 else 0xF000, 0x20)
    scale: int = -value.as_tuple().exponent  # type: ignore[operator]
    if not value:
        return struct.pack(">hhHH", 0, 0, 0, scale)
    fraction_groups = -(-scale // 4)
    shifted = value.copy_abs().scaleb(4 * fraction_groups, EXACT)
    if shifted.adjusted() < 4 * _GROUPS_FEW:
        number = int(shifted)
        groups = []
        while number:
            number, group = divmod(number, 10000)
            groups.append(group)
    else:  # Convert through text to avoid quadratic time; see `_decode_binary`.
        digits = format(shifted.to_integral_value(), "f")
        groups = [int(digits[max(end - 4, 0) : end]) for end in range(len(digits), 0, -4)]
    weight = len(groups) - 1 - fraction_groups
    trailing = 0
    while groups[trailing] == 0:
        trailing += 1
    groups = groups[trailing:]
    groups.reverse()
    count = len(groups)
    return struct.pack(f">hhHH{count}H", count, weight, 0x4000 if value < 0 else 0, scale, *groups)


def _decode_binary(data: bytes) -> Decimal:
    if len(data) < 8:
        raise malformed_binary("insufficient data left in message")
    count, weight, sign, scale = struct.unpack_from(">HhHH", data)
    check_length(data, 8 + 2 * count)
    if sign not in (0, 0x4000, 0xC000, 0xD000, 0xF000):
        raise malformed_binary('invalid sign in external "numeric" value')
    if scale & ~0x3FFF:
        raise malformed_binary('invalid scale in external "numeric" value')
    if sign == 0xC000:
        return NAN
    if sign >= 0xD000:
        return INFINITY if sign == 0xD000 else NEGATIVE_INFINITY
    groups = struct.unpack_from(f">{count}H", data, 8)
    if any(group > 9999 for group in groups):
        raise malformed_binary('invalid digit in external "numeric" value')
    # Digits sent beyond the scale, usually zeros. Negative if trailing zeros were omitted.
    spare = 4 * (count - weight - 1) - scale
    if count > _GROUPS_FEW or abs(spare) > 4 * _GROUPS_FEW:
        # Convert through text, which takes time linear in the number of digits. Converting an `int` is quadratic, and a
        # single group with a large weight can represent 131,072 digits.
        digits = "".join([f"{group:04d}" for group in groups]) or "0"
        value = Decimal(f"{digits}E{-spare - scale}").quantize(
            Decimal((0, (1,), -scale)), rounding=decimal.ROUND_DOWN, context=EXACT
        )
        return value.copy_negate() if sign == 0x4000 and value else value
    number = 0
    for group in groups:
        number = number * 10000 + group
    if spare > 0:
        number //= 10**spare
    elif spare < 0:
        number *= 10**-spare
    return Decimal(-number if sign == 0x4000 else number).scaleb(-scale, EXACT)


def numeric_key(value: Decimal) -> tuple[bool, Decimal]:
    """Return a sort key that places NaN after all other values, including infinity."""
    return (True, _ZERO) if value.is_nan() else (False, value)


def numeric_hash_key(value: Decimal) -> Any:
    """Return a hash key under which NaN equals NaN. All other values are their own keys."""
    return "NaN" if value.is_nan() else value


def _input(text: str, typmod: int, context: Context) -> Decimal:
    value = parse_numeric(text)
    return numeric_typmod(value, typmod, False) if typmod >= _HEADER else value


_FAST = re.compile(rb"-?[0-9]{1,50}(?:\.[0-9]{1,50})?\Z")


def _text_decoder(typmod: int, context: Context) -> Decoder:
    def decode(data: bytes) -> Decimal:
        if _FAST.match(data):
            value = Decimal(str(data, "ascii"))
            if not value:
                value = value.copy_abs()
        else:
            value = parse_numeric(str(data, "utf-8"))
        return numeric_typmod(value, typmod, False) if typmod >= _HEADER else value

    return decode


BEHAVIORS: dict[int, TypeBehavior] = {
    oids.NUMERIC: TypeBehavior(
        _input,
        lambda value, context: format(value, "f"),
        lambda data, typmod, context: numeric_typmod(_decode_binary(data), typmod, False),
        lambda value, context: _encode_binary(value),
        apply_typmod=numeric_typmod,
        typmod_in=_typmod_in,
        typmod_out=_typmod_out,
        text_encoder=lambda context: _encode_text,
        binary_encoder=lambda context: _encode_binary,
        text_decoder=_text_decoder,
        sort_key=numeric_key,
        hash_key=numeric_hash_key,
    )
}
