"""generate_series (PostgreSQL manual, 9.25). Integer series are Python ranges, so no Python code runs per row."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from decimal import Decimal

from frontend.builtin.registry import set_returning
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.functions.dates.datetime_arithmetic import timestamp_plus_interval, timestamptz_plus_interval_in
from frontend.sql.functions.numeric.numeric_division import add_exactly
from frontend.types.datetime import Interval, context_zone, infinity_sign
from frontend.types.interval import interval_key
from frontend.types.zones import zone_by_name


def _zero_step() -> SqlError:
    return SqlError("22023", "step size cannot equal zero")


@set_returning(
    "generate_series(int4,int4)",
    "generate_series(int4,int4,int4)",
    "generate_series(int8,int8)",
    "generate_series(int8,int8,int8)",
)
def generate_integers(start: int, stop: int, step: int = 1) -> Iterable[int]:
    if step == 0:
        raise _zero_step()
    return range(start, stop + (1 if step > 0 else -1), step)


def _check_finite(value: Decimal, what: str) -> None:
    if value.is_nan():
        raise SqlError("22023", f"{what} cannot be NaN")
    if value.is_infinite():
        raise SqlError("22023", f"{what} cannot be infinity")


@set_returning("generate_series(numeric,numeric)", "generate_series(numeric,numeric,numeric)")
def generate_numerics(start: Decimal, stop: Decimal, step: Decimal = Decimal(1)) -> Iterable[Decimal]:
    _check_finite(start, "start value")
    _check_finite(stop, "stop value")
    _check_finite(step, "step size")
    if step == 0:
        raise _zero_step()
    return _series(start, stop, step, lambda current: add_exactly(current, step))


def _series[Value: (int, Decimal)](
    start: Value, stop: Value, direction: Value, advance: Callable[[Value], Value]
) -> Iterator[Value]:
    current = start
    while current <= stop if direction > 0 else current >= stop:
        yield current
        current = advance(current)


def _timestamps(start: int, stop: int, step: Interval, advance: Callable[[int], int]) -> Iterator[int]:
    if infinity_sign(step):
        raise SqlError("22023", "step size cannot be infinite")
    if interval_key(step) == 0:
        raise _zero_step()
    return _series(start, stop, interval_key(step), advance)


@set_returning("generate_series(timestamp,timestamp,interval)")
def generate_timestamps(start: int, stop: int, step: Interval) -> Iterable[int]:
    return _timestamps(start, stop, step, lambda current: timestamp_plus_interval(current, step))


@set_returning(
    "generate_series(timestamptz,timestamptz,interval)",
    "generate_series(timestamptz,timestamptz,interval,text)",
    context=True,
)
def generate_timestamps_with_zone(
    context: Context, start: int, stop: int, step: Interval, zone: str | None = None
) -> Iterable[int]:
    """Generate a timestamptz series, adding days and months in `zone` or else the session's time zone."""
    place = context_zone(context) if zone is None else zone_by_name(zone)
    return _timestamps(start, stop, step, lambda current: timestamptz_plus_interval_in(place, current, step))
