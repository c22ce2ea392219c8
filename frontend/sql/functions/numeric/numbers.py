"""Integer and floating-point arithmetic, and the casts between all numeric types.

Every integer operation checks its result against the range of the result type (22003). PostgreSQL has one function per
operator and pair of widths (int24pl, int84mul, …), which are registered here in loops. Operations on real are computed
in double precision and then rounded to float32. This gives the same value as computing in float32, because a double has
more than twice as many digits.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Callable
from decimal import ROUND_HALF_UP, Decimal

from frontend.builtin.registry import scalar, unchanged
from frontend.errors import SqlError
from frontend.types.floats import parse_float4, parse_float8, round_to_float4
from frontend.types.numeric import format_numeric, normalize

_RANGES = {2: (-(2**15), 2**15 - 1), 4: (-(2**31), 2**31 - 1), 8: (-(2**63), 2**63 - 1)}
_SQL_NAMES = {2: "smallint", 4: "integer", 8: "bigint"}


def division_by_zero() -> SqlError:
    """Build the error for a division by zero (22012)."""
    return SqlError("22012", "division by zero")


def _checker(width: int) -> Callable[[int], int]:
    low, high = _RANGES[width]
    message = f"{_SQL_NAMES[width]} out of range"

    def checked(value: int) -> int:
        if low <= value <= high:
            return value
        raise SqlError("22003", message)

    return checked


int2_checked, int4_checked, int8_checked = _checker(2), _checker(4), _checker(8)
CHECKED = {2: int2_checked, 4: int4_checked, 8: int8_checked}


def truncated_quotient(left: int, right: int) -> int:
    """Divide two integers, truncating toward zero as C does. Raises 22012 if `right` is 0."""
    if right == 0:
        raise division_by_zero()
    if left >= 0 and right > 0:
        return left // right
    quotient = abs(left) // abs(right)
    return quotient if (left < 0) == (right < 0) else -quotient


def truncated_remainder(left: int, right: int) -> int:
    """Return the remainder of `truncated_quotient`, which has the sign of the dividend."""
    if right == 0:
        raise division_by_zero()
    if left >= 0 and right > 0:
        return left % right
    remainder = abs(left) % abs(right)
    return -remainder if left < 0 else remainder


def _register_integer_arithmetic() -> None:
    for left in (2, 4, 8):
        for right in (2, 4, 8):
            width = max(left, right)
            infix = f"int{left}" if left == right else f"int{left}{right}"
            types = f"(int{left},int{right})"
            checked, name = CHECKED[width], f"int{width}_checked"
            names = {name: checked}
            for suffix, symbol, operation in (
                ("pl", "+", operator.add),
                ("mi", "-", operator.sub),
                ("mul", "*", operator.mul),
            ):
                inline = f"{name}({{0}} {symbol} {{1}})"
                scalar(f"{infix}{suffix}{types}", inline=inline, names=names)(_binary(operation, checked))
            scalar(f"{infix}div{types}")(_binary(truncated_quotient, checked))


def _binary(operation: Callable[[int, int], int], checked: Callable[[int], int]) -> Callable[[int, int], int]:
    return lambda left, right: checked(operation(left, right))


def _shift_left(width: int) -> Callable[[int, int], int]:
    bits = width * 8
    sign, mask = 1 << (bits - 1), (1 << bits) - 1
    counts = 63 if width == 8 else 31  # The CPU only uses these low bits of the shift count.

    def shifted(value: int, count: int) -> int:
        return ((value << (count & counts)) & mask ^ sign) - sign

    return shifted


def _shift_right(width: int) -> Callable[[int, int], int]:
    counts = 63 if width == 8 else 31
    return lambda value, count: value >> (count & counts)


def _register_integer_functions() -> None:
    for width in (2, 4, 8):
        one, two = f"(int{width})", f"(int{width},int{width})"
        checked, name = CHECKED[width], f"int{width}_checked"
        names = {name: checked}
        scalar(f"int{width}mod{two}", f"mod{two}")(truncated_remainder)
        scalar(f"int{width}um{one}", inline=f"{name}(-{{0}})", names=names)(_negation(checked))
        scalar(f"int{width}up{one}", inline="{0}")(unchanged)
        scalar(f"int{width}abs{one}", f"abs{one}", inline=f"{name}(abs({{0}}))", names=names)(_absolute(checked))
        scalar(f"int{width}and{two}", inline="({0} & {1})")(operator.and_)
        scalar(f"int{width}or{two}", inline="({0} | {1})")(operator.or_)
        scalar(f"int{width}xor{two}", inline="({0} ^ {1})")(operator.xor)
        scalar(f"int{width}not{one}", inline="(~{0})")(operator.invert)
        scalar(f"int{width}shl(int{width},int4)")(_shift_left(width))
        scalar(f"int{width}shr(int{width},int4)")(_shift_right(width))
    scalar("int8inc(int8)", inline="int8_checked({0} + 1)", names={"int8_checked": int8_checked})(
        lambda value: int8_checked(value + 1)
    )


def _negation(checked: Callable[[int], int]) -> Callable[[int], int]:
    return lambda value: checked(-value)


def _absolute(checked: Callable[[int], int]) -> Callable[[int], int]:
    return lambda value: checked(abs(value))


_register_integer_arithmetic()
_register_integer_functions()


for _width in (4, 8):
    scalar(f"gcd(int{_width},int{_width})")(_binary(math.gcd, CHECKED[_width]))
    scalar(f"lcm(int{_width},int{_width})")(_binary(math.lcm, CHECKED[_width]))


# floating point


def float_overflow() -> SqlError:
    """Build the error for a floating-point overflow (22003)."""
    return SqlError("22003", "value out of range: overflow")


def float_underflow() -> SqlError:
    """Build the error for a floating-point underflow (22003)."""
    return SqlError("22003", "value out of range: underflow")


def _add(round_result: Callable[[float], float], sign: int) -> Callable[[float, float], float]:
    def added(left: float, right: float) -> float:
        result = round_result(left + right if sign > 0 else left - right)
        if math.isinf(result) and not math.isinf(left) and not math.isinf(right):
            raise float_overflow()
        return result

    return added


def _multiply(round_result: Callable[[float], float]) -> Callable[[float, float], float]:
    def multiplied(left: float, right: float) -> float:
        result = round_result(left * right)
        if math.isinf(result) and not math.isinf(left) and not math.isinf(right):
            raise float_overflow()
        if result == 0.0 and left != 0.0 and right != 0.0:
            raise float_underflow()
        return result

    return multiplied


def _divide(round_result: Callable[[float], float]) -> Callable[[float, float], float]:
    def divided(left: float, right: float) -> float:
        if right == 0.0:
            if left != left:
                return left
            raise division_by_zero()
        result = round_result(left / right)
        if math.isinf(result) and not math.isinf(left):
            raise float_overflow()
        if result == 0.0 and left != 0.0 and not math.isinf(right):
            raise float_underflow()
        return result

    return divided


def _register_float_arithmetic() -> None:
    for left, right in ((4, 4), (8, 8), (4, 8), (8, 4)):
        infix = f"float{left}" if left == right else f"float{left}{right}"
        types = f"(float{left},float{right})"
        round_result = round_to_float4 if left == right == 4 else unchanged
        scalar(f"{infix}pl{types}")(_add(round_result, 1))
        scalar(f"{infix}mi{types}")(_add(round_result, -1))
        scalar(f"{infix}mul{types}")(_multiply(round_result))
        scalar(f"{infix}div{types}")(_divide(round_result))
    for width in (4, 8):
        one = f"(float{width})"
        scalar(f"float{width}um{one}", inline="(-{0})")(operator.neg)
        scalar(f"float{width}up{one}", inline="{0}")(unchanged)
        scalar(f"float{width}abs{one}", f"abs{one}", inline="abs({0})")(abs)


_register_float_arithmetic()


# casts between number types


def _register_integer_casts() -> None:
    for source in (2, 4, 8):
        for target in (2, 4, 8):
            if source == target:
                continue
            signature = f"int{target}(int{source})"
            if source < target:
                scalar(signature, inline="{0}")(unchanged)
            else:
                name = f"int{target}_checked"
                scalar(signature, inline=f"{name}({{0}})", names={name: CHECKED[target]})(CHECKED[target])
        scalar(f"float8(int{source})", inline="float({0})")(float)
        scalar(f"float4(int{source})")(_to_float4)
        scalar(f"numeric(int{source})", inline="Decimal({0})", names={"Decimal": Decimal})(Decimal)
        scalar(f"int{source}(float8)", f"int{source}(float4)")(_from_float(CHECKED[source], _SQL_NAMES[source]))
        scalar(f"int{source}(numeric)")(_from_numeric(CHECKED[source], _SQL_NAMES[source]))


def _to_float4(value: int) -> float:
    return round_to_float4(float(value)) if abs(value) < 2**53 else _nearest_float4(value)


def _nearest_float4(value: int) -> float:
    """Round a large integer directly to float4. Converting through a double could round it twice."""
    shift = abs(value).bit_length() - 24
    unit = 1 << shift
    quotient, rest = divmod(abs(value), unit)
    if rest * 2 > unit or (rest * 2 == unit and quotient & 1):
        quotient += 1
    result = float(quotient * unit)
    return -result if value < 0 else result


def _from_float(checked: Callable[[int], int], name: str) -> Callable[[float], int]:
    def rounded(value: float) -> int:
        if value != value or math.isinf(value):
            raise SqlError("22003", f"{name} out of range")
        return checked(round(value))

    return rounded


def _from_numeric(checked: Callable[[int], int], name: str) -> Callable[[Decimal], int]:
    def rounded(value: Decimal) -> int:
        if not value.is_finite():
            what = "NaN" if value.is_nan() else "infinity"
            raise SqlError("0A000", f"cannot convert {what} to {name}")
        return checked(int(value.to_integral_value(ROUND_HALF_UP)))

    return rounded


_register_integer_casts()


@scalar("float4(float8)")
def float8_to_float4(value: float) -> float:
    result = round_to_float4(value)
    if math.isinf(result) and not math.isinf(value):
        raise float_overflow()
    if result == 0.0 and value != 0.0:
        raise float_underflow()
    return result


@scalar("numeric(float8)")
def float8_to_numeric(value: float) -> Decimal:
    return normalize(Decimal(format(value, ".15g")))


@scalar("numeric(float4)")
def float4_to_numeric(value: float) -> Decimal:
    return normalize(Decimal(format(value, ".6g")))


@scalar("float8(numeric)")
def numeric_to_float8(value: Decimal) -> float:
    if not value.is_finite():
        return float(value)
    return parse_float8(format_numeric(value))


@scalar("float4(numeric)")
def numeric_to_float4(value: Decimal) -> float:
    if not value.is_finite():
        return float(value)
    return parse_float4(format_numeric(value))


@scalar("oid(int8)")
def int8_to_oid(value: int) -> int:
    if not 0 <= value < 2**32:
        raise SqlError("22003", "OID out of range")
    return value


scalar("float8(float4)", "int8(oid)", inline="{0}")(unchanged)
scalar("bool(int4)", inline="({0} != 0)")(bool)
scalar("int4(bool)", inline="int({0})")(int)


@scalar("xid(xid8)", inline="({0} & 4294967295)")
def xid8_to_xid(value: int) -> int:
    return value & 0xFFFFFFFF
