"""Mathematical functions on double precision: rounding, roots, powers, logarithms, trigonometry, random numbers.

Results are checked as in PostgreSQL. An infinite result from a finite argument is an overflow (22003), a zero result
that should be nonzero is an underflow, and an argument outside a function's domain raises its own error. The
trigonometric functions in degrees return exact results at the angles where the true value is representable.
"""

from __future__ import annotations

import bisect
import math
from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import partial
from typing import Any

from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.functions.numeric.numbers import float_overflow, float_underflow
from frontend.sql.functions.numeric.numeric_operators import check_logarithm, outer_bucket
from frontend.types.collators import Collator, order_key
from frontend.types.floats import format_float8
from frontend.types.numeric import EXACT, scale_of


def _out_of_domain() -> SqlError:
    return SqlError("22003", "input is out of range")


def _rounded(to_integer: Callable[[float], int], value: float) -> float:
    return math.copysign(float(to_integer(value)), value) if math.isfinite(value) else value


scalar("ceil(float8)", "ceiling(float8)")(partial(_rounded, math.ceil))
scalar("floor(float8)")(partial(_rounded, math.floor))
scalar("round(float8)")(partial(_rounded, round))  # Ties go to the even neighbor.
scalar("trunc(float8)")(partial(_rounded, math.trunc))
scalar("dcbrt(float8)", "cbrt(float8)")(math.cbrt)


@scalar("sign(float8)")
def sign(value: float) -> float:
    if value > 0:
        return 1.0
    return -1.0 if value < 0 else 0.0


@scalar("dsqrt(float8)", "sqrt(float8)")
def square_root(value: float) -> float:
    if value < 0:
        raise SqlError("2201F", "cannot take square root of a negative number")
    return math.sqrt(value)


@scalar("dpow(float8,float8)", "power(float8,float8)", "pow(float8,float8)")
def power(base: float, exponent: float) -> float:
    if base != base:
        return 1.0 if exponent == 0 else base
    if exponent != exponent:
        return 1.0 if base == 1 else exponent
    if base == 0 and exponent < 0:
        raise SqlError("2201F", "zero raised to a negative power is undefined")
    if base < 0 and math.floor(exponent) != exponent if not math.isinf(exponent) else False:
        raise SqlError("2201F", "a negative number raised to a non-integer power yields a complex result")
    try:
        result = math.pow(base, exponent)
    except OverflowError:
        raise float_overflow() from None
    if result == 0.0 and base != 0.0 and not math.isinf(base) and not math.isinf(exponent):
        raise float_underflow()
    return result


@scalar("dexp(float8)", "exp(float8)")
def exponential(value: float) -> float:
    try:
        result = math.exp(value)
    except OverflowError:
        raise float_overflow() from None
    if result == 0.0 and not math.isinf(value):
        raise float_underflow()
    return result


@scalar("gamma(float8)")
def gamma(value: float) -> float:
    try:
        result = math.gamma(value)
    except OverflowError, ValueError:  # The poles are at 0 and the negative integers.
        raise float_overflow() from None
    if result == 0.0:
        raise float_underflow()
    return result


@scalar("lgamma(float8)")
def logarithm_of_gamma(value: float) -> float:
    try:
        return math.lgamma(value)
    except OverflowError, ValueError:
        raise float_overflow() from None


@scalar("dlog1(float8)", "ln(float8)")
def natural_logarithm(value: float) -> float:
    check_logarithm(value)
    return math.log(value)


@scalar("dlog10(float8)", "log(float8)", "log10(float8)")
def logarithm_10(value: float) -> float:
    check_logarithm(value)
    return math.log10(value)


def _bounded(function: Callable[[float], float]) -> Callable[[float], float]:
    """Wrap asin or acos so that it raises 22003 for arguments outside [-1, 1]."""

    def bounded(value: float) -> float:
        if value != value:
            return value
        if not -1 <= value <= 1:
            raise _out_of_domain()
        return function(value)

    return bounded


def _finite(function: Callable[[float], float]) -> Callable[[float], float]:
    """Wrap a periodic function so that it raises 22003 for an infinite argument."""

    def finite(value: float) -> float:
        if math.isinf(value):
            raise _out_of_domain()
        return function(value)

    return finite


def _cotangent(value: float) -> float:
    tangent = math.tan(value)
    return math.copysign(math.inf, tangent) if tangent == 0 else 1.0 / tangent


for _name in ("asin", "acos"):
    scalar(f"{_name}(float8)")(_bounded(getattr(math, _name)))
for _name in ("sin", "cos", "tan"):
    scalar(f"{_name}(float8)")(_finite(getattr(math, _name)))
for _name in ("atan", "tanh", "asinh", "erf", "erfc"):
    scalar(f"{_name}(float8)")(getattr(math, _name))
scalar("cot(float8)")(_finite(_cotangent))
scalar("atan2(float8,float8)")(math.atan2)


@scalar("sinh(float8)")
def hyperbolic_sine(value: float) -> float:
    try:
        return math.sinh(value)
    except OverflowError:
        return math.copysign(math.inf, value)


@scalar("cosh(float8)")
def hyperbolic_cosine(value: float) -> float:
    try:
        return math.cosh(value)
    except OverflowError:
        return math.inf


@scalar("acosh(float8)")
def inverse_hyperbolic_cosine(value: float) -> float:
    if value < 1:
        raise _out_of_domain()
    return math.acosh(value)


@scalar("atanh(float8)")
def inverse_hyperbolic_tangent(value: float) -> float:
    if value < -1 or value > 1:
        raise _out_of_domain()
    if abs(value) == 1:
        return math.copysign(math.inf, value)
    return math.atanh(value)


# Functions in degrees. Dividing by these constants makes the results exact at 30, 45, 60 and 90 degrees.

_SIN_30, _ONE_MINUS_COS_60 = math.sin(math.radians(30)), 1 - math.cos(math.radians(60))
_ASIN_HALF, _ACOS_HALF, _ATAN_ONE = math.asin(0.5), math.acos(0.5), math.atan(1.0)


def _sine_of_first_quadrant(degrees: float) -> float:
    """Return the sine of an angle between 0 and 90 degrees."""
    if degrees <= 30:
        return math.sin(math.radians(degrees)) / _SIN_30 / 2
    return _cosine_60(90 - degrees)


def _cosine_60(degrees: float) -> float:
    return 1 - (1 - math.cos(math.radians(degrees))) / _ONE_MINUS_COS_60 / 2


def _cosine_of_first_quadrant(degrees: float) -> float:
    if degrees <= 60:
        return _cosine_60(degrees)
    return math.sin(math.radians(90 - degrees)) / _SIN_30 / 2


_TAN_SCALE = _sine_of_first_quadrant(45) / _cosine_of_first_quadrant(45)
_COT_SCALE = _cosine_of_first_quadrant(45) / _sine_of_first_quadrant(45)


def _to_first_quadrant(value: float) -> tuple[float, float, float]:
    """Return (an angle reduced to between 0 and 90 degrees, the sign of its sine, the sign of its cosine)."""
    angle, sine_sign = math.fmod(value, 360.0), 1.0
    if angle < 0:
        angle, sine_sign = -angle, -sine_sign
    if angle > 180:
        angle, sine_sign = 360 - angle, -sine_sign
    return (180 - angle, sine_sign, -1.0) if angle > 90 else (angle, sine_sign, 1.0)


def sine_degrees(value: float) -> float:
    angle, sine_sign, _ = _to_first_quadrant(value)
    return sine_sign * _sine_of_first_quadrant(angle)


def cosine_degrees(value: float) -> float:
    angle, _, cosine_sign = _to_first_quadrant(value)
    return cosine_sign * _cosine_of_first_quadrant(angle)


def tangent_degrees(value: float) -> float:
    angle, sine_sign, cosine_sign = _to_first_quadrant(value)
    cosine = _cosine_of_first_quadrant(angle)
    if cosine == 0:
        return sine_sign * cosine_sign * math.inf
    return sine_sign * cosine_sign * (_sine_of_first_quadrant(angle) / cosine / _TAN_SCALE) or 0.0


def cotangent_degrees(value: float) -> float:
    angle, sine_sign, cosine_sign = _to_first_quadrant(value)
    sine = _sine_of_first_quadrant(angle)
    if sine == 0:
        return sine_sign * cosine_sign * math.copysign(math.inf, sine)
    return sine_sign * cosine_sign * (_cosine_of_first_quadrant(angle) / sine / _COT_SCALE) or 0.0


def _asin_of_first_quadrant(value: float) -> float:
    if value <= 0.5:
        return math.asin(value) / _ASIN_HALF * 30.0
    return 90.0 - math.acos(value) / _ACOS_HALF * 60.0


def _acos_of_first_quadrant(value: float) -> float:
    if value <= 0.5:
        return 90.0 - math.asin(value) / _ASIN_HALF * 30.0
    return math.acos(value) / _ACOS_HALF * 60.0


def _asin_degrees(value: float) -> float:
    return _asin_of_first_quadrant(value) if value >= 0 else -_asin_of_first_quadrant(-value)


def _acos_degrees(value: float) -> float:
    return _acos_of_first_quadrant(value) if value >= 0 else 90.0 + _asin_of_first_quadrant(-value)


scalar("sind(float8)")(_finite(sine_degrees))
scalar("cosd(float8)")(_finite(cosine_degrees))
scalar("tand(float8)")(_finite(tangent_degrees))
scalar("cotd(float8)")(_finite(cotangent_degrees))
scalar("asind(float8)")(_bounded(_asin_degrees))
scalar("acosd(float8)")(_bounded(_acos_degrees))


@scalar("atand(float8)")
def arc_tangent_degrees(value: float) -> float:
    return math.atan(value) / _ATAN_ONE * 45.0


@scalar("atan2d(float8,float8)")
def arc_tangent_2_degrees(y: float, x: float) -> float:
    return math.atan2(y, x) / _ATAN_ONE * 45.0


_RADIANS_PER_DEGREE = 0.0174532925199432957692


@scalar("degrees(float8)")
def to_degrees(value: float) -> float:
    result = value / _RADIANS_PER_DEGREE
    if math.isinf(result) and not math.isinf(value):
        raise float_overflow()
    return result


@scalar("radians(float8)")
def to_radians(value: float) -> float:
    return value * _RADIANS_PER_DEGREE


@scalar("pi()")
def pi() -> float:
    return math.pi


# random numbers


@scalar("random()", context=True)
def random_number(context: Context) -> float:
    return context.random.random()


@scalar("random(int4,int4)", "random(int8,int8)", context=True)
def random_integer(context: Context, low: int, high: int) -> int:
    if low > high:
        raise _wrong_bounds()
    return context.random.randint(low, high)


@scalar("random(numeric,numeric)", context=True)
def random_numeric(context: Context, low: Decimal, high: Decimal) -> Decimal:
    """Return a random numeric between the bounds, inclusive, with the larger of their two scales."""
    for bound, name in ((low, "lower"), (high, "upper")):
        if not bound.is_finite():
            raise SqlError("22023", f"{name} bound cannot be {'NaN' if bound.is_nan() else 'infinity'}")
    if low > high:
        raise _wrong_bounds()
    scale = max(scale_of(low), scale_of(high))
    least, most = (int(bound.scaleb(scale, EXACT)) for bound in (low, high))
    return Decimal(context.random.randint(least, most)).scaleb(-scale, EXACT)


def _wrong_bounds() -> SqlError:
    return SqlError("22023", "lower bound must be less than or equal to upper bound")


@scalar("random_normal(float8,float8)", context=True)
def random_normal(context: Context, mean: float, deviation: float) -> float:
    return context.random.gauss(0.0, 1.0) * deviation + mean


@scalar("setseed(float8)", context=True)
def set_seed(context: Context, seed: float) -> str:
    if not -1 <= seed <= 1:
        raise SqlError("22023", f"setseed parameter {format_float8(seed, 0)} is out of allowed range [-1,1]")
    context.random.seed(seed)
    return ""


# histograms


@scalar("width_bucket(float8,float8,float8,int4)")
def float_width_bucket(operand: float, low: float, high: float, count: int) -> int:
    if (bucket := outer_bucket(operand, low, high, count)) is not None:
        return bucket
    return min(int(count * ((operand - low) / (high - low))), count - 1) + 1


@scalar("width_bucket(anycompatible,anycompatiblearray)", typed=True)
def array_width_bucket(
    operand: Any, thresholds: Sequence[Any], *, argument_types: tuple[int, ...], collator: Collator | None = None
) -> int:
    if thresholds and isinstance(thresholds[0], list):
        raise SqlError("2202E", "thresholds must be one-dimensional array")
    if any(threshold is None for threshold in thresholds):
        raise SqlError("22004", "thresholds array must not contain NULLs")
    key = order_key(argument_types[0], collator)
    if key is None:
        return bisect.bisect_right(thresholds, operand)
    return bisect.bisect_right([key(threshold) for threshold in thresholds], key(operand))
