"""The types real and double precision. As in PostgreSQL, output is the shortest text that round-trips.

Python's `repr` finds the shortest digits for a double. PostgreSQL writes the same digits, but switches to exponent form
earlier, at 1e15 (1e6 for real), and omits a trailing ".0". For real, precisions from six digits upward are tried until
the text parses back to the same float32.
"""

from __future__ import annotations

import math
import re
import struct
from collections.abc import Callable
from dataclasses import replace
from decimal import Decimal
from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types import oids
from frontend.types.interface import Decoder, Encoder, TypeBehavior, check_length, invalid_syntax

_FLOAT4 = struct.Struct(">f")
_FLOAT8 = struct.Struct(">d")
_NUMBER = re.compile(r"[+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?\Z")
_HEXADECIMAL = re.compile(r"[+-]?0[xX](?:[0-9a-fA-F]+(?:\.[0-9a-fA-F]*)?|\.[0-9a-fA-F]+)(?:[pP][+-]?[0-9]+)?\Z")
_SPECIAL = {sign + word: float(sign + word) for sign in ("", "+", "-") for word in ("inf", "infinity")}
_SPECIAL |= dict.fromkeys(("nan", "+nan", "-nan"), math.nan)
# PostgreSQL requires the shortest digits to lie strictly between the midpoints to the adjacent doubles. Python also
# accepts a midpoint itself. A midpoint can only have that few digits for integers above 2**53 (1e23 is the best-known
# case).
_MIDPOINTS_FROM = 2.0**53
_DIGITS_TRIED = (6, 7, 8, 9)
_FLOAT4_NORMAL_MIN = 2.0**-126


def round_to_float4(value: float) -> float:
    """Round to the nearest float32, returned as a Python float. Overflow gives infinity."""
    try:
        return _FLOAT4.unpack(_FLOAT4.pack(value))[0]  # type: ignore[no-any-return]
    except OverflowError:
        return math.inf if value > 0 else -math.inf


def _parse(text: str, type_name: str) -> tuple[float, str]:
    body = text.strip(" \t\n\v\f\r")
    if _NUMBER.match(body):
        return float(body), body
    special = _SPECIAL.get(body.lower())
    if special is not None:
        return special, ""
    if _HEXADECIMAL.match(body):
        try:
            return float.fromhex(body), body
        except OverflowError:
            return math.inf, body
    raise invalid_syntax(type_name, text)


def _is_nonzero_literal(body: str) -> bool:
    mantissa = body.lower().partition("p" if _HEXADECIMAL.match(body) else "e")[0]
    return bool(mantissa.strip("+-0x."))


def parse_float8(text: str) -> float:
    """Parse double precision input. Raises 22P02 for invalid syntax and 22003 on overflow or underflow."""
    value, body = _parse(text, "double precision")
    if body and (math.isinf(value) or (value == 0 and _is_nonzero_literal(body))):
        raise SqlError("22003", f'"{body}" is out of range for type double precision')
    return value


def parse_float4(text: str) -> float:
    """Parse real input. Raises 22P02 for invalid syntax and 22003 on float32 overflow or underflow."""
    value, body = _parse(text, "real")
    narrow = round_to_float4(value)
    # Rounding twice goes wrong only if the first rounding has landed exactly between two reals.
    if narrow != value and (math.frexp(value)[0] * (1 << 25)).is_integer() and _NUMBER.match(body):
        exact = Decimal(body)
        if exact != value:
            narrow = round_to_float4(math.nextafter(value, math.inf if exact > value else -math.inf))
    if body and (math.isinf(narrow) or (narrow == 0 and _is_nonzero_literal(body))):
        raise SqlError("22003", f'"{body}" is out of range for type real')
    return narrow


def format_float8(value: float, extra_float_digits: int = 1) -> str:
    """Format a double precision value: shortest round-trip text if `extra_float_digits` is above 0, else rounded."""
    if extra_float_digits > 0:
        text = repr(value)
        if text.endswith(".0"):
            text = text[:-2]
            if len(text) < 16:
                return text
        if abs(value) >= _MIDPOINTS_FROM and _is_midpoint(text, value):
            text = _digits_off_midpoint(value)
        magnitude = abs(value)
        if 1e15 <= magnitude < 1e16:
            digits = text.lstrip("-").replace(".", "").rstrip("0")
            mantissa = digits[0] + ("." + digits[1:] if len(digits) > 1 else "")
            return ("-" if value < 0 else "") + mantissa + "e+15"
        if math.isinf(value) or value != value:
            return _format_special(value)
        return text
    if math.isinf(value) or value != value:
        return _format_special(value)
    return format(value, f".{max(15 + extra_float_digits, 1)}g")


def _reads_back(candidate: float, value: float) -> bool:
    """Check whether `candidate` is `value`, or the doubles on both sides of it round to `value` as float32."""
    if candidate == value:
        return True
    return (
        round_to_float4(math.nextafter(candidate, math.inf)) == value
        and round_to_float4(math.nextafter(candidate, -math.inf)) == value
    )


def _is_midpoint(text: str, value: float) -> bool:
    return not math.isinf(value) and abs(Decimal(text) - Decimal(value)) * 2 == Decimal(math.ulp(value))


def _digits_off_midpoint(value: float) -> str:
    for digits in (15, 16):
        text = format(value, f".{digits}g")
        if float(text) == value and not _is_midpoint(text, value):
            return text
    return format(value, ".17g")


def _format_special(value: float) -> str:
    if value != value:
        return "NaN"
    return "Infinity" if value > 0 else "-Infinity"


def format_float4(value: float, extra_float_digits: int = 1) -> str:
    """Format a real value: shortest round-trip text if `extra_float_digits` is above 0, else rounded."""
    if math.isinf(value) or value != value:
        return _format_special(value)
    if extra_float_digits <= 0:
        return format(value, f".{max(6 + extra_float_digits, 1)}g")
    for digits in _DIGITS_TRIED if abs(value) >= _FLOAT4_NORMAL_MIN else range(1, 10):
        text = format(value, f".{digits}g")
        if _reads_back(float(text), value):
            break
    mantissa, _, exponent = f"{float(text):.{digits - 1}e}".partition("e")
    if -5 < int(exponent) < 6:
        return text if "e" not in text else format(float(text), f".{digits}g")
    mantissa = mantissa.rstrip("0").rstrip(".") if "." in mantissa else mantissa
    return f"{mantissa}e{exponent}"


def float_key(value: float) -> tuple[bool, float]:
    """Return a sort key that places NaN after all other values."""
    return (True, 0.0) if value != value else (False, value)


def descending_float_key(value: float) -> tuple[bool, float]:
    """Return a sort key for the reverse order of `float_key`."""
    return (False, 0.0) if value != value else (True, -value)


def float_hash_key(value: float) -> Any:
    """Return a hash key under which NaN equals NaN. -0.0 and 0.0 already hash and compare as equal."""
    return "NaN" if value != value else value


def _behavior(packer: struct.Struct, parse: Callable[[str], float], write: Callable[[float, int], str]) -> TypeBehavior:
    def text_encoder(context: Context) -> Encoder:
        digits = context.extra_float_digits
        return lambda value: write(value, digits).encode()

    return TypeBehavior(
        lambda text, typmod, context: parse(text),
        lambda value, context: write(value, context.extra_float_digits),
        lambda data, typmod, context: packer.unpack(check_length(data, packer.size))[0],
        lambda value, context: packer.pack(value),
        text_encoder=text_encoder,
        binary_encoder=lambda context: packer.pack,
        sort_key=float_key,
        hash_key=float_hash_key,
    )


def _float8_text_decoder(typmod: int, context: Context) -> Decoder:
    return lambda data: parse_float8(str(data, "utf-8"))


BEHAVIORS: dict[int, TypeBehavior] = {
    oids.FLOAT4: _behavior(_FLOAT4, parse_float4, format_float4),
    oids.FLOAT8: replace(_behavior(_FLOAT8, parse_float8, format_float8), text_decoder=_float8_text_decoder),
}
