"""Arithmetic, casts and the sum of money (PostgreSQL manual, 8.2). Comparisons are in `comparison_operators`."""

from __future__ import annotations

from decimal import Decimal

from frontend.builtin.registry import SCALARS, aggregate, scalar
from frontend.errors import SqlError
from frontend.sql.functions.numeric.numbers import int8_checked, truncated_quotient
from frontend.sql.functions.numeric.numeric_division import from_scaled_integer

_SMALL = (
    "zero", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten", "eleven", "twelve",
    "thirteen", "fourteen", "fifteen", "sixteen", "seventeen", "eighteen", "nineteen",
)  # fmt: skip
_TENS = ("twenty", "thirty", "forty", "fifty", "sixty", "seventy", "eighty", "ninety")
_GROUPS = ("", " thousand ", " million ", " billion ", " trillion ", " quadrillion ")


def _checked(cents: float) -> int:
    if -(2**63) <= cents < 2**63:
        return round(cents)
    raise SqlError("22003", "money out of range")


@scalar("cash_pl(money,money)")
def add(left: int, right: int) -> int:
    return _checked(left + right)


@scalar("cash_mi(money,money)")
def subtract(left: int, right: int) -> int:
    return _checked(left - right)


@scalar("btree_gist.cash_dist(money,money)")
def distance(left: int, right: int) -> int:
    return _checked(abs(left - right))


@scalar("cash_mul_int2(money,int2)", "cash_mul_int4(money,int4)", "cash_mul_int8(money,int8)")
@scalar("int2_mul_cash(int2,money)", "int4_mul_cash(int4,money)", "int8_mul_cash(int8,money)")
def multiply_by_integer(left: int, right: int) -> int:
    return _checked(left * right)


@scalar("cash_div_int2(money,int2)", "cash_div_int4(money,int4)", "cash_div_int8(money,int8)")
def divide_by_integer(cents: int, divisor: int) -> int:
    return _checked(truncated_quotient(cents, divisor))


@scalar("cash_mul_flt4(money,float4)", "cash_mul_flt8(money,float8)")
@scalar("flt4_mul_cash(float4,money)", "flt8_mul_cash(float8,money)")
def multiply_by_float(left: float, right: float) -> int:
    return _checked(SCALARS["float8mul(float8,float8)"].call(float(left), float(right)))


@scalar("cash_div_cash(money,money)")
def ratio(cents: int, divisor: float) -> float:
    return float(SCALARS["float8div(float8,float8)"].call(float(cents), float(divisor)))


@scalar("cash_div_flt4(money,float4)", "cash_div_flt8(money,float8)")
def divide_by_float(cents: int, divisor: float) -> int:
    return _checked(ratio(cents, divisor))


@scalar("money(int4)", "money(int8)")
def from_integer(dollars: int) -> int:
    return int8_checked(dollars * 100)


@scalar("money(numeric)")
def from_numeric(dollars: Decimal) -> int:
    return int(SCALARS["int8(numeric)"].call(SCALARS["numeric_mul(numeric,numeric)"].call(dollars, Decimal(100))))


@scalar("numeric(money)")
def to_numeric(cents: int) -> Decimal:
    return from_scaled_integer(cents, 2)


@scalar("cash_send(money)")
def send(cents: int) -> bytes:
    return cents.to_bytes(8, signed=True)


@scalar("cash_words(money)")
def cash_words(amount: int) -> str:
    """Spell out an amount. As in PostgreSQL, two spaces follow a whole number of thousands."""
    dollars, cents = divmod(abs(amount), 100)
    groups = [_words(count) + name for place, name in enumerate(_GROUPS) if (count := dollars // 1000**place % 1000)]
    whole = "minus " * (amount < 0) + ("".join(reversed(groups)) or "zero")
    return f"{whole} dollar{'s' * (dollars != 1)} and {_words(cents)} cent{'s' * (cents != 1)}".capitalize()


def _words(number: int) -> str:
    """Spell out a number below 1,000."""
    if number < 20:
        return _SMALL[number]
    if number < 100:
        return _TENS[number // 10 - 2] + (f" {_SMALL[number % 10]}" if number % 10 else "")
    hundreds, rest = divmod(number, 100)
    return f"{_SMALL[hundreds]} hundred" + (f" {'and ' * (rest < 20)}{_words(rest)}" if rest else "")


@aggregate("sum(money)")
class SumMoney:
    """sum(money), which fails as soon as the running total overflows."""

    def __init__(self) -> None:
        self.total = self.count = 0

    def add(self, cents: int) -> None:
        self.total = add(self.total, cents)
        self.count += 1

    def remove(self, cents: int) -> None:
        self.total = subtract(self.total, cents)
        self.count -= 1

    def result(self) -> int | None:
        return self.total if self.count else None
