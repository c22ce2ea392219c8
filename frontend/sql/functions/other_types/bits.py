"""Bit string functions and operators (PostgreSQL manual, 9.6). See also `comparison_operators` and `strings`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from frontend.builtin.registry import aggregate, scalar
from frontend.errors import SqlError
from frontend.evaluation.large_values import check_value_size
from frontend.sql.functions.aggregation.aggregates import Folded
from frontend.types.bits import BITS_MAX, bits_of


@scalar("octet_length(bit)")
def octet_length(bits: str) -> int:
    return (len(bits) + 7) // 8


@scalar("bit_count(bit)")
def bit_count(bits: str) -> int:
    return bits.count("1")


# ── operators ───────────────────────────────────────────────────────────────────────────────────────────────────────


def _combine(name: str, combine: Callable[[int, int], int]) -> Callable[[str, str], str]:
    def operator(left: str, right: str) -> str:
        if len(left) != len(right):
            raise SqlError("22026", f"cannot {name} bit strings of different sizes")
        return bits_of(combine(int(left or "0", 2), int(right or "0", 2)), len(left))

    return operator


bits_and = scalar("bitand(bit,bit)")(_combine("AND", int.__and__))
bits_or = scalar("bitor(bit,bit)")(_combine("OR", int.__or__))
bits_xor = scalar("bitxor(bit,bit)")(_combine("XOR", int.__xor__))
aggregate("bit_and(bit)")(partial(Folded, bits_and))
aggregate("bit_or(bit)")(partial(Folded, bits_or))
aggregate("bit_xor(bit)")(partial(Folded, bits_xor))
_COMPLEMENT = str.maketrans("01", "10")


@scalar("bitnot(bit)")
def bits_not(bits: str) -> str:
    return bits.translate(_COMPLEMENT)


@scalar("bitshiftleft(bit,int4)")
def shift_left(bits: str, count: int) -> str:
    return shift_right(bits, -count) if count < 0 else bits[count:].ljust(len(bits), "0")


@scalar("bitshiftright(bit,int4)")
def shift_right(bits: str, count: int) -> str:
    if count < 0:
        return shift_left(bits, -count)
    return bits[: max(len(bits) - count, 0)].rjust(len(bits), "0")


@scalar("bitcat(varbit,varbit)")
def concatenate(left: str, right: str) -> str:
    size = len(left) + len(right)
    if size > BITS_MAX:
        raise SqlError("54000", f"bit string length exceeds the maximum allowed ({BITS_MAX})")
    check_value_size(size)
    return left + right


# ── parts ───────────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("position(bit,bit)")
def position(bits: str, part: str) -> int:
    """Return the 1-based position of `part` in `bits`, or 0 if it does not occur."""
    return bits.find(part) + 1 if bits else 0


def _check_index(bits: str, index: int) -> None:
    if not 0 <= index < len(bits):
        raise SqlError("2202E", f"bit index {index} out of valid range (0..{len(bits) - 1})")


@scalar("get_bit(bit,int4)")
def get_bit(bits: str, index: int) -> int:
    _check_index(bits, index)
    return int(bits[index])


@scalar("set_bit(bit,int4,int4)")
def set_bit(bits: str, index: int, value: int) -> str:
    _check_index(bits, index)
    if value not in (0, 1):
        raise SqlError("22023", "new bit must be 0 or 1")
    return f"{bits[:index]}{value}{bits[index + 1 :]}"


# ── integers ────────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("bit(int4,int4)", "bit(int8,int4)")
def from_integer(value: int, length: int) -> str:
    """Return the low `length` bits of an integer, sign-extended if necessary."""
    size = length if 0 < length <= BITS_MAX else 1
    check_value_size(size)
    return bits_of(value, size)


@scalar("int4(bit)")
def to_integer(bits: str) -> int:
    return _signed(bits, 32, "integer")


@scalar("int8(bit)")
def to_bigint(bits: str) -> int:
    return _signed(bits, 64, "bigint")


def _signed(bits: str, width: int, type_name: str) -> int:
    if len(bits) > width:
        raise SqlError("22003", f"{type_name} out of range")
    value = int(bits or "0", 2)
    return value - (1 << width) if value >> width - 1 else value
