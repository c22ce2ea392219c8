"""The bit string types bit(n) and bit varying(n).

A value is its own text, a str of the digits 0 and 1. String order matches the order of the type, so rows and keys store
the value unchanged.
"""

from __future__ import annotations

import struct
from collections.abc import Callable

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types import oids
from frontend.types.characters import length_modifier, text_output
from frontend.types.interface import TypeBehavior, check_length, malformed_binary

BITS_MAX = 2**31 - 8
_LENGTH_MAX = 83886080  # The largest length allowed as a type modifier.
_INT32 = struct.Struct(">i")


def parse_bits(text: str) -> str:
    """Parse binary digits with an optional B prefix, or hexadecimal digits with an X prefix."""
    if text[:1] in ("x", "X"):
        digits = text[1:]
        if len(digits) > BITS_MAX // 4:
            raise _too_long()
        _check(digits, "0123456789abcdefABCDEF", "hexadecimal")
        return bits_of(int(digits or "0", 16), 4 * len(digits))
    digits = text[1:] if text[:1] in ("b", "B") else text
    _check(digits, "01", "binary")
    return digits


def _too_long() -> SqlError:
    return SqlError("54000", f"bit string length exceeds the maximum allowed ({BITS_MAX})")


def _check(digits: str, allowed: str, kind: str) -> None:
    wrong = digits.lstrip(allowed)
    if wrong:
        raise SqlError("22P02", f'"{wrong[0]}" is not a valid {kind} digit')


def bits_of(value: int, length: int) -> str:
    """Return the low `length` bits of an integer, in two's complement if it is negative."""
    return f"{value & (1 << length) - 1:0{length}b}" if length else ""


def _written_length(text: str) -> int:
    return 4 * (len(text) - 1) if text[:1] in ("x", "X") else len(text) - (text[:1] in ("b", "B"))


def fit_bits(value: str, typmod: int, explicit: bool) -> str:
    """Coerce to bit(n). A different length raises 22026, but an explicit cast truncates or pads on the right."""
    if typmod <= 0 or len(value) == typmod:
        return value
    if not explicit:
        raise _other_length(len(value), typmod)
    return value[:typmod].ljust(typmod, "0")


def _other_length(length: int, typmod: int) -> SqlError:
    return SqlError("22026", f"bit string length {length} does not match type bit({typmod})")


def fit_varying(value: str, typmod: int, explicit: bool) -> str:
    """Coerce to bit varying(n). A longer value raises 22001, but an explicit cast truncates it."""
    if typmod <= 0 or len(value) <= typmod:
        return value
    if not explicit:
        raise _over_length(typmod)
    return value[:typmod]


def _over_length(typmod: int) -> SqlError:
    return SqlError("22001", f"bit string too long for type bit varying({typmod})")


def _bit_input(text: str, typmod: int, context: Context) -> str:
    length = _written_length(text)
    if 0 < typmod != length:  # A wrong length is reported before an invalid digit.
        raise _other_length(length, typmod)
    return parse_bits(text)


def _varbit_input(text: str, typmod: int, context: Context) -> str:
    if 0 < typmod < _written_length(text):
        raise _over_length(typmod)
    return parse_bits(text)


def _receive(fit: Callable[[str, int, bool], str]) -> Callable[[bytes, int, Context], str]:
    def receive(data: bytes, typmod: int, context: Context) -> str:
        if len(data) < 4:
            raise malformed_binary("insufficient data left in message")
        length = _INT32.unpack_from(data)[0]
        if not 0 <= length <= BITS_MAX:
            raise SqlError("22P03", "invalid length in external bit string")
        size = (length + 7) // 8
        check_length(data, 4 + size)
        return fit(bits_of(int.from_bytes(data[4:], "big") >> size * 8 - length, length), typmod, False)

    return receive


def _send(value: str, context: Context) -> bytes:
    size = (len(value) + 7) // 8
    return _INT32.pack(len(value)) + int(value.ljust(size * 8, "0") or "0", 2).to_bytes(size, "big")


BEHAVIORS: dict[int, TypeBehavior] = {
    oids.BIT: TypeBehavior(
        _bit_input,
        text_output,
        _receive(fit_bits),
        _send,
        apply_typmod=fit_bits,
        typmod_in=length_modifier("bit", _LENGTH_MAX, 0),
    ),
    oids.VARBIT: TypeBehavior(
        _varbit_input,
        text_output,
        _receive(fit_varying),
        _send,
        apply_typmod=fit_varying,
        typmod_in=length_modifier("varbit", _LENGTH_MAX, 0),
    ),
}
