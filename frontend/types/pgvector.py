"""The types vector and halfvec of the pgvector extension: 1 to 16,000 finite numbers.

A value of either type is the byte string of its elements as little-endian float4. The elements of a halfvec have been
rounded to half precision.
"""

from __future__ import annotations

import math
import re
import struct
from array import array
from collections.abc import Sequence
from itertools import repeat
from typing import NamedTuple

import msgspec

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types.characters import integer_modifier
from frontend.types.floats import format_float4
from frontend.types.interface import BinaryReader, TypeBehavior, invalid_syntax

DIMENSIONS_MAX = 16_000
_SPACE = " \t\n\r\f\v"
_NEGATIVE_ZERO = re.compile(r"-0[^.]")
_decode_numbers = msgspec.json.Decoder(list[float]).decode


def elements(value: bytes) -> tuple[float, ...]:
    """Return the elements of a value."""
    return struct.unpack(f"<{len(value) >> 2}f", value)


def _json_numbers(text: str) -> list[float] | None:
    """Parse the usual text of a vector, which is JSON, faster than `float` would. Otherwise return None."""
    if _NEGATIVE_ZERO.search(text):  # JSON takes it for an integer, which has no sign.
        return None
    try:
        return _decode_numbers(text)
    except msgspec.DecodeError, UnicodeError:
        return None


def _output(value: bytes, context: Context) -> str:
    """Format each element like `format_float4`, but with a few calls for all of them together."""
    numbers = elements(value)
    texts, unsettled = [""] * len(numbers), [at for at, number in enumerate(numbers) if 1e-30 < abs(number) < 1e5]
    for digits in (6, 7, 8, 9):
        count = len(unsettled)
        tried = (f"%.{digits}g," * count % tuple(map(numbers.__getitem__, unsettled)))[:-1]
        # A number halfway between two float4 values stands for neither, so both neighbors of the double are tested.
        parsed = _decode_numbers(f"[{tried}]")
        above, below = (array("f", map(math.nextafter, parsed, repeat(end))) for end in (math.inf, -math.inf))
        for at, text, high, low in zip(unsettled, tried.split(","), above, below, strict=False):
            if high == low == numbers[at]:
                texts[at] = text
        unsettled = [at for at in unsettled if not texts[at]]
    return f"[{','.join([text or format_float4(number) for text, number in zip(texts, numbers, strict=True)])}]"


def with_dimensions(value: bytes, typmod: int, explicit: bool = False) -> bytes:
    """Return the value, or raise 22000 if it does not have the dimensions of a type modifier."""
    if typmod >= 0 and len(value) != 4 * typmod:
        raise SqlError("22000", f"expected {typmod} dimensions, not {len(value) >> 2}")
    return value


class VectorType(NamedTuple):
    """One of the two types. `code` is the `struct` format of an element in the binary format."""

    name: str
    code: str

    def value_of(self, numbers: Sequence[float]) -> bytes:
        """Round numbers to a value. Raises 22000, 22003 or 54000 if the type cannot hold them."""
        count = len(numbers)
        if not count:
            raise SqlError("22000", f"{self.name} must have at least 1 dimension")
        if count > DIMENSIONS_MAX:
            raise SqlError("54000", f"{self.name} cannot have more than {DIMENSIONS_MAX} dimensions")
        if not math.isfinite(sum(numbers)) and not all(map(math.isfinite, numbers)):
            first = next(number for number in numbers if not math.isfinite(number))
            raise SqlError("22000", f"{'NaN' if math.isnan(first) else 'infinite value'} not allowed in {self.name}")
        try:
            if self.code == "e":
                numbers = struct.unpack(f"<{count}e", struct.pack(f"<{count}e", *numbers))
            return struct.pack(f"<{count}f", *numbers)
        except OverflowError:
            raise SqlError("22003", f'"{max(numbers, key=abs):g}" is out of range for type {self.name}') from None

    def _input(self, text: str, typmod: int, context: Context) -> bytes:
        body = text.strip(_SPACE)
        if (common := _json_numbers(body)) is not None:
            return with_dimensions(self.value_of(common), typmod)
        if not body.startswith("["):
            raise invalid_syntax(self.name, text, 'Vector contents must start with "[".')
        try:
            if not body.endswith("]") or "_" in body or not body.isascii():
                raise ValueError(body)
            numbers = list(map(float, body[1:-1].split(","))) if body[1:-1].strip(_SPACE) else []
        except ValueError:
            raise invalid_syntax(self.name, text) from None
        return with_dimensions(self.value_of(numbers), typmod)

    def _receive(self, data: bytes, typmod: int, context: Context) -> bytes:
        reader = BinaryReader(data)
        layout, unused = struct.Struct(f">{reader.integer(2)}{self.code}"), reader.integer(2)
        if unused:
            raise SqlError("22000", f"expected unused to be 0, not {unused}")
        value = self.value_of(layout.unpack(reader.take(layout.size)))
        reader.finish()
        return with_dimensions(value, typmod)

    def _send(self, value: bytes, context: Context) -> bytes:
        return struct.pack(f">H2x{len(value) >> 2}{self.code}", len(value) >> 2, *elements(value))

    def _typmod_in(self, modifiers: Sequence[str]) -> int:
        if len(modifiers) != 1:
            raise SqlError("22023", "invalid type modifier")
        dimensions = integer_modifier(modifiers[0])
        if not 1 <= dimensions <= DIMENSIONS_MAX:
            problem = "must be at least 1" if dimensions < 1 else f"cannot exceed {DIMENSIONS_MAX}"
            raise SqlError("22023", f"dimensions for type {self.name} {problem}")
        return dimensions

    def behavior(self) -> TypeBehavior:
        """Return the functions of the type."""
        return TypeBehavior(
            self._input,
            _output,
            self._receive,
            self._send,
            apply_typmod=with_dimensions,
            typmod_in=self._typmod_in,
            sort_key=elements,
            hash_key=elements,
        )


VECTOR, HALFVEC = VectorType("vector", "f"), VectorType("halfvec", "e")
