"""The in_range functions, which find the bounds of a RANGE frame with an offset for each supported ORDER BY type.

`in_range(value, base, offset, subtract, less)` compares `value` with a bound. The bound is `base - offset` if
`subtract` is true, and otherwise `base + offset`. The comparison is <= if `less` is true, and otherwise >=.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from decimal import Decimal
from typing import Any

from frontend.builtin.registry import scalar
from frontend.evaluation.context import Context
from frontend.sql.executor.window_offsets import check_offset
from frontend.sql.functions.dates.datetime_arithmetic import (
    date_minus_interval,
    date_plus_interval,
    date_to_timestamp,
    interval_minus_interval,
    interval_plus_interval,
    timestamp_minus_interval,
    timestamp_plus_interval,
    timestamptz_minus_interval,
    timestamptz_plus_interval,
)
from frontend.types.datetime import Interval
from frontend.types.datetime_types import timetz_key
from frontend.types.interval import interval_key
from frontend.types.numeric import EXACT, numeric_key


def _near(value: Any, bound: Any, less: bool) -> bool:
    return bool(value <= bound) if less else bool(value >= bound)


def integer_in_range(value: int, base: int, offset: int, subtract: bool, less: bool) -> bool:
    check_offset(offset)
    return _near(value, base - offset if subtract else base + offset, less)


for _value, _offset in ((2, 2), (2, 4), (2, 8), (4, 2), (4, 4), (4, 8), (8, 8)):
    scalar(f"in_range(int{_value},int{_value},int{_offset},bool,bool)")(integer_in_range)


def float_in_range(value: float, base: float, offset: float, subtract: bool, less: bool) -> bool:
    check_offset(offset)
    if value != value:
        return base != base or not less
    if base != base:
        return less
    if math.isinf(offset) and math.isinf(base) and (base > 0) == subtract:
        return True
    return _near(value, base - offset if subtract else base + offset, less)


scalar("in_range(float8,float8,float8,bool,bool)", "in_range(float4,float4,float8,bool,bool)")(float_in_range)


@scalar("in_range(numeric,numeric,numeric,bool,bool)")
def numeric_in_range(value: Decimal, base: Decimal, offset: Decimal, subtract: bool, less: bool) -> bool:
    check_offset(offset)
    if value.is_nan() or base.is_nan():
        return _near(numeric_key(value), numeric_key(base), less)
    if offset.is_infinite() and base.is_infinite() and (base > 0) == subtract:
        return True
    bound = EXACT.subtract(base, offset) if subtract else EXACT.add(base, offset)
    return _near(value, bound, less)


@scalar("in_range(timestamp,timestamp,interval,bool,bool)")
def timestamp_in_range(value: int, base: int, offset: Interval, subtract: bool, less: bool) -> bool:
    check_offset(offset)
    move = timestamp_minus_interval if subtract else timestamp_plus_interval
    return _near(value, move(base, offset), less)


@scalar("in_range(timestamptz,timestamptz,interval,bool,bool)", context=True)
def timestamptz_in_range(context: Context, value: int, base: int, offset: Interval, subtract: bool, less: bool) -> bool:
    check_offset(offset)
    move = timestamptz_minus_interval if subtract else timestamptz_plus_interval
    return _near(value, move(context, base, offset), less)


@scalar("in_range(date,date,interval,bool,bool)")
def date_in_range(value: int, base: int, offset: Interval, subtract: bool, less: bool) -> bool:
    check_offset(offset)
    move: Callable[[int, Interval], int] = date_minus_interval if subtract else date_plus_interval
    return _near(date_to_timestamp(value), move(base, offset), less)


@scalar("in_range(interval,interval,interval,bool,bool)")
def interval_in_range(value: Interval, base: Interval, offset: Interval, subtract: bool, less: bool) -> bool:
    check_offset(offset)
    move = interval_minus_interval if subtract else interval_plus_interval
    return _near(interval_key(value), interval_key(move(base, offset)), less)


def backward(value: Any, offset: Any, context: Context) -> Any:
    """Subtract a frame offset from an integer, time or timetz to get a frame bound.

    The result may lie outside the range of the type, and times do not wrap around at midnight.
    """
    distance = offset[2] if isinstance(offset, Interval) else offset
    return (value[0] - distance, value[1]) if isinstance(value, tuple) else value - distance


def forward(value: Any, offset: Any, context: Context) -> Any:
    """Add a frame offset to an integer, time or timetz, with no range check and no wraparound at midnight."""
    distance = offset[2] if isinstance(offset, Interval) else offset
    return (value[0] + distance, value[1]) if isinstance(value, tuple) else value + distance


@scalar("in_range(time,time,interval,bool,bool)")
def time_in_range(value: int, base: int, offset: Interval, subtract: bool, less: bool) -> bool:
    check_offset(offset[2])
    return _near(value, base - offset[2] if subtract else base + offset[2], less)


@scalar("in_range(timetz,timetz,interval,bool,bool)")
def timetz_in_range(
    value: tuple[int, int], base: tuple[int, int], offset: Interval, subtract: bool, less: bool
) -> bool:
    check_offset(offset[2])
    bound = base[0] - offset[2] if subtract else base[0] + offset[2]
    return _near(timetz_key(value), timetz_key((bound, base[1])), less)
