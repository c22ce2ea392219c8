"""The distance operators of the btree_gist extension (PostgreSQL manual, F.8)."""

from __future__ import annotations

from functools import partial
from math import inf, isfinite, isnan
from typing import Any

from frontend.builtin.registry import SCALARS, scalar
from frontend.sql.functions.dates import datetime_arithmetic as dates
from frontend.types.datetime import INFINITE_INTERVALS, Interval, is_infinite_timestamp


def _numeric_distance(name: str, left: Any, right: Any) -> Any:
    """Use the type's own subtraction and absolute value, which check for overflow."""
    if not (isfinite(left) and isfinite(right)):
        return 0.0 if left == right or (isnan(left) and isnan(right)) else inf
    return SCALARS[f"{name}abs({name})"].call(SCALARS[f"{name}mi({name},{name})"].call(left, right))


for _name in ("int2", "int4", "int8", "float4", "float8"):
    scalar(f"btree_gist.{_name}_dist({_name},{_name})")(partial(_numeric_distance, _name))

scalar("btree_gist.oid_dist(oid,oid)")(lambda left, right: abs(left - right))
scalar("btree_gist.date_dist(date,date)")(lambda left, right: abs(dates.date_minus_date(left, right)))
scalar("btree_gist.time_dist(time,time)")(lambda left, right: Interval(0, 0, abs(left - right)))


@scalar("btree_gist.interval_dist(interval,interval)")
def interval_distance(left: Interval, right: Interval) -> Interval:
    span: Interval = SCALARS["interval_mi(interval,interval)"].call(left, right)
    return dates.interval_negate(span) if SCALARS["interval_lt(interval,interval)"].call(left, right) else span


@scalar("btree_gist.ts_dist(timestamp,timestamp)", "btree_gist.tstz_dist(timestamptz,timestamptz)")
def timestamp_distance(left: int, right: int) -> Interval:
    """Return the time between two timestamps, or infinity if one is infinite."""
    if is_infinite_timestamp(left) or is_infinite_timestamp(right):
        return INFINITE_INTERVALS[1]
    return dates.timestamp_minus_timestamp(max(left, right), min(left, right))
