"""Exact numeric arithmetic for aggregates: unrounded sums, and quotients and roots with PostgreSQL's result scale.

PostgreSQL computes in base 10,000 and chooses the scale of a quotient so that it has at least 16 significant digits. It
estimates that scale from the weight and value of the first base-10,000 digit of each operand (`quotient_scale`). The
scale is visible in the results of avg, variance and stddev, so Boreal must choose it in the same way.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from decimal import MAX_EMAX, MIN_EMIN, ROUND_DOWN, ROUND_HALF_UP, Context, Decimal
from functools import lru_cache
from math import isqrt

from frontend.types.numeric import round_to_scale, scale_of, unit_of_scale

SIGNIFICANT_DIGITS_MIN = 16
DISPLAY_SCALE_MAX = 1000
BASE_DIGITS = 4  # decimal digits in one of PostgreSQL's base-10,000 digits

# PostgreSQL's numeric has at most 131,072 digits before the point and 16,383 after it, so this precision never rounds.
EXACT = Context(prec=600_000, rounding=ROUND_HALF_UP, Emin=MIN_EMIN, Emax=MAX_EMAX, traps=[])
add_exactly, subtract_exactly, multiply_exactly = EXACT.add, EXACT.subtract, EXACT.multiply
NAN = Decimal("NaN")
_ZERO = Decimal(0)


def have_one_scale(values: Iterable[Decimal | None]) -> bool:
    """Check whether all values but the NULLs are finite and have the same scale, so that their sums have it too."""
    numbers = [value for value in values if value is not None]
    return not numbers or (numbers[0].is_finite() and all(map(numbers[0].same_quantum, numbers)))


def _leading_digit(number: Decimal, weight: int) -> int:
    """Return the first base-10,000 digit of a number with that weight (a power of 10,000), without its sign."""
    return abs(int(number.scaleb(-BASE_DIGITS * weight, EXACT) if weight else number))


def quotient_scale(dividend: Decimal, divisor: Decimal) -> int:
    """Return the display scale that PostgreSQL chooses for `dividend / divisor` (select_div_scale)."""
    divisor_weight, divisor_length = divmod(divisor.adjusted(), BASE_DIGITS)
    weight, length = divmod(dividend.adjusted(), BASE_DIGITS) if dividend else (0, -1)
    # The first digits in base 10,000 need to be computed only if they have the same number of decimal digits.
    if length < divisor_length or (
        length == divisor_length and _leading_digit(dividend, weight) <= _leading_digit(divisor, divisor_weight)
    ):
        weight -= 1
    scale = SIGNIFICANT_DIGITS_MIN - (weight - divisor_weight) * BASE_DIGITS
    scale = max(scale, scale_of(dividend), scale_of(divisor), 0)
    return scale if scale < DISPLAY_SCALE_MAX else DISPLAY_SCALE_MAX


def from_scaled_integer(value: int, scale: int) -> Decimal:
    """Return `value / 10**scale` with exactly `scale` decimal places."""
    return Decimal(value).scaleb(-scale, EXACT)


@lru_cache(maxsize=128)
def _truncating_division(digits: int) -> Callable[[Decimal, Decimal], Decimal]:
    return Context(prec=max(digits, 1), rounding=ROUND_DOWN, Emin=MIN_EMIN, Emax=MAX_EMAX, traps=[]).divide


def divide(dividend: Decimal, divisor: Decimal, scale: int) -> Decimal:
    """Divide finite numbers, rounding half away from zero to `scale` places. `divisor` must not be zero."""
    # Only the first digit beyond `scale` decides the rounding, so the later ones may be cut off.
    digits = dividend.adjusted() - divisor.adjusted() + scale + 2
    return round_to_scale(_truncating_division(digits)(dividend, divisor), scale)


_USUAL_SCALE_MAX = 40
_UNITS = [unit_of_scale(scale) for scale in range(_USUAL_SCALE_MAX + 1)]
_divide_usual = _truncating_division(SIGNIFICANT_DIGITS_MIN + BASE_DIGITS + 2)
"""Keeps the digit that decides the rounding. The estimated scale gives a quotient at most five digits too many."""


def quotient(dividend: Decimal, divisor: Decimal) -> Decimal:
    """Divide finite numbers with the scale of `quotient_scale`. `divisor` must not be zero.

    Hot path: this is `divide(dividend, divisor, quotient_scale(dividend, divisor))` without its calls, for the usual
    case in which neither operand has a greater scale. Guarded by `python -m loadtest.operators`.
    """
    high, low = dividend.adjusted(), divisor.adjusted()
    weight, divisor_weight = high // BASE_DIGITS, low // BASE_DIGITS
    length, divisor_length = high % BASE_DIGITS, low % BASE_DIGITS
    scale = SIGNIFICANT_DIGITS_MIN - (weight - divisor_weight) * BASE_DIGITS
    if length < divisor_length or (
        length == divisor_length and _leading_digit(dividend, weight) <= _leading_digit(divisor, divisor_weight)
    ):
        scale += BASE_DIGITS

    # A product with zero is exact in any context, and its exponent is the negated sum of the operands' scales.
    if dividend and -(dividend * _ZERO * divisor).adjusted() <= scale <= _USUAL_SCALE_MAX:
        return _divide_usual(dividend, divisor).quantize(_UNITS[scale], None, EXACT)
    return divide(dividend, divisor, quotient_scale(dividend, divisor))


def average(total: Decimal, count: int) -> Decimal:
    """Return `total / count` with the scale of PostgreSQL's avg."""
    if not total.is_finite():
        return total
    return quotient(total, Decimal(count))


def average_of_integers(total: int, count: int) -> Decimal:
    """Return the numeric average for an integer sum."""
    return average(Decimal(total), count)


def square_root(number: Decimal, scale: int) -> Decimal:
    """Return the square root of a non-negative number, rounded half up to `scale` places."""
    scaled = int(number.scaleb(2 * scale + 2, EXACT))  # Compute one extra digit of the root for rounding.
    return from_scaled_integer((isqrt(scaled) + 5) // 10, scale)


def variance(count: int, total: Decimal, squares: Decimal, *, sample: bool, root: bool) -> Decimal | None:
    """Return the variance from N, ΣX and ΣX² with PostgreSQL's scale, or None if N is 0 (or 1 for a sample).

    `sample` selects the sample rather than the population variance, and `root` selects the standard deviation.
    """
    if count <= (1 if sample else 0):
        return None
    if not total.is_finite() or not squares.is_finite():
        return NAN
    spread = subtract_exactly(multiply_exactly(squares, count), multiply_exactly(total, total))
    if spread <= _ZERO:
        return _ZERO
    result = quotient(spread, Decimal(count * (count - 1) if sample else count * count))
    return square_root(result, scale_of(result)) if root else result
