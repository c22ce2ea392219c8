"""Aggregate functions (PostgreSQL manual, 9.21): accumulators with PostgreSQL's result types, scales and NULL rules.

    family                       state                                        module
    count, sum, avg, min, max    one number, or sum and count                 here
    bool_*, bit_*, any_value     one value                                    here
    string_agg, array_agg        a list, joined at the end                    here
    stddev, variance, regr_*     N, ΣX, ΣX² exact; Youngs–Cramer for floats   statistics_aggregates.py
    percentile_*, mode, rank …   the sorted input                             ordered_aggregates.py
    json(b)_agg, _object_agg     texts                                        json_aggregates.py

The most used aggregates (count, sum and avg of integers, min and max of types that Python orders natively) also have
`inline` templates, so that a grouped scan runs `state += value` in generated code instead of calling a method for each
row.

Integer accumulators implement `remove`, which a sliding window frame uses to drop a row. The scale of a numeric sum
depends on the rows in the frame, so its `remove` is valid only for a partition that `can_remove` accepts. For the
others, it implements `merge`, like min and max. Float sums implement neither, because their rounding depends on the
order of the additions.
"""

from __future__ import annotations

import operator
import struct
from abc import ABC, abstractmethod
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from math import isinf
from typing import Any

from frontend.builtin.registry import Accumulator, aggregate, unchanged
from frontend.errors import SqlError
from frontend.evaluation.large_values import check_element_count, check_value_size
from frontend.sql.functions.dates.datetime_arithmetic import interval_divide, interval_plus_interval
from frontend.sql.functions.numeric.numbers import float_overflow, int8_checked
from frontend.sql.functions.numeric.numeric_division import (
    add_exactly,
    average,
    average_of_integers,
    have_one_scale,
    subtract_exactly,
)
from frontend.types.arrays import dimensions as dimensions_of
from frontend.types.arrays import lower_bounds, stacked
from frontend.types.registry import sort_key

# ── count ───────────────────────────────────────────────────────────────────────────────────────────────────────────


@aggregate("regr_count(float8,float8)")
@aggregate("count()", skips_null=False, inline=("0", "{s} += 1", "{s}"))
@aggregate("count(any)", inline=("0", "{s} += 1", "{s}"))
class Count:
    """count and regr_count: the number of rows in which no argument is NULL."""

    def __init__(self) -> None:
        self.count = 0

    def add(self, *values: Any) -> None:
        self.count += 1

    def remove(self, *values: Any) -> None:
        self.count -= 1

    def result(self) -> int:
        return self.count


# ── sum and avg ─────────────────────────────────────────────────────────────────────────────────────────────────────


def checked_bigint(value: int | None) -> int | None:
    return None if value is None else int8_checked(value)


class _IntegerSum:
    def __init__(self) -> None:
        self.total = 0
        self.count = 0

    def add(self, value: int) -> None:
        self.total += value
        self.count += 1

    def remove(self, value: int) -> None:
        self.total -= value
        self.count -= 1


@aggregate(
    "sum(int4)",
    "sum(int2)",
    inline=("None", "{s} = {0} if {s} is None else {s} + {0}", "checked_bigint({s})"),
    names={"checked_bigint": checked_bigint},
)
class SumSmallIntegers(_IntegerSum):
    """sum(int2), sum(int4) → int8."""

    def result(self) -> int | None:
        return checked_bigint(self.total) if self.count else None


def exact_numeric(value: int | None) -> Decimal | None:
    """Convert an integer sum to numeric, passing None through."""
    return None if value is None else Decimal(value)


@aggregate(
    "sum(int8)",
    inline=("None", "{s} = {0} if {s} is None else {s} + {0}", "exact_numeric({s})"),
    names={"exact_numeric": exact_numeric},
)
class SumBigint(_IntegerSum):
    """sum(int8) → numeric."""

    def result(self) -> Decimal | None:
        return Decimal(self.total) if self.count else None


def finish_average(state: list[int]) -> Decimal | None:
    """Return the average for the state `[sum, count]`, or None if the count is 0."""
    return average_of_integers(state[0], state[1]) if state[1] else None


@aggregate(
    "avg(int8)",
    "avg(int4)",
    "avg(int2)",
    inline=("[0, 0]", "{s}[0] += {0}; {s}[1] += 1", "finish_average({s})"),
    names={"finish_average": finish_average},
)
class AverageIntegers(_IntegerSum):
    """avg of integers → numeric."""

    def result(self) -> Decimal | None:
        return average_of_integers(self.total, self.count) if self.count else None


class _NumericSum:
    def __init__(self) -> None:
        self.total = Decimal(0)
        self.count = 0

    def add(self, value: Decimal) -> None:
        self.total = add_exactly(self.total, value)
        self.count += 1

    can_remove = staticmethod(have_one_scale)

    def remove(self, value: Decimal) -> None:
        self.total = subtract_exactly(self.total, value)
        self.count -= 1

    def merge(self, other: _NumericSum) -> None:
        self.total = add_exactly(self.total, other.total)
        self.count += other.count


@aggregate(
    "sum(numeric)",
    inline=("None", "{s} = {0} if {s} is None else add_exactly({s}, {0})", "{s}"),
    names={"add_exactly": add_exactly},
)
class SumNumeric(_NumericSum):
    """sum(numeric): exact, with the largest scale of the input."""

    def result(self) -> Decimal | None:
        return self.total if self.count else None


def finish_numeric_average(state: list[Any]) -> Decimal | None:
    """Return the average for the state `[sum, count]`, or None if the count is 0."""
    return average(state[0], state[1]) if state[1] else None


@aggregate(
    "avg(numeric)",
    inline=(
        "[zero, 0]",
        "{s}[0] = add_exactly({s}[0], {0}); {s}[1] += 1",
        "finish_numeric_average({s})",
    ),
    names={"zero": Decimal(0), "add_exactly": add_exactly, "finish_numeric_average": finish_numeric_average},
)
class AverageNumeric(_NumericSum):
    """avg(numeric)."""

    def result(self) -> Decimal | None:
        return average(self.total, self.count) if self.count else None


def add_floats(left: float, right: float) -> float:
    """Return `left + right`. Raises 22003 if the sum of two finite numbers overflows."""
    total = left + right
    if isinf(total) and not isinf(left) and not isinf(right):
        raise float_overflow()
    return total


_SINGLE = struct.Struct("<f")


def _add_reals(left: float, right: float) -> float:
    """Add in single precision, rounding after each step as PostgreSQL does."""
    try:
        return float(_SINGLE.unpack(_SINGLE.pack(left + right))[0])
    except OverflowError:
        raise float_overflow() from None


class _FloatSum:
    """A sum of floats. It has no `merge` or `remove`, because the result depends on the order of the additions."""

    def __init__(self, plus: Callable[[float, float], float]) -> None:
        self.plus = plus
        self.total: float | None = None

    def add(self, value: float) -> None:
        self.total = value if self.total is None else self.plus(self.total, value)

    def result(self) -> float | None:
        return self.total


aggregate("sum(float4)")(partial(_FloatSum, _add_reals))
aggregate(
    "sum(float8)",
    inline=("None", "{s} = {0} if {s} is None else add_floats({s}, {0})", "{s}"),
    names={"add_floats": add_floats},
)(partial(_FloatSum, add_floats))


@aggregate("sum(interval)")
class SumInterval:
    """sum(interval), computed with the interval addition operator and its overflow checks."""

    def __init__(self) -> None:
        self.total: Any = None
        self.count = 0

    def add(self, value: Any) -> None:
        self.total = value if self.total is None else interval_plus_interval(self.total, value)
        self.count += 1

    def result(self) -> Any:
        return self.total


@aggregate("avg(interval)")
class AverageInterval(SumInterval):
    """avg(interval)."""

    def result(self) -> Any:
        return interval_divide(self.total, float(self.count)) if self.count else None


# ── min, max, any_value ─────────────────────────────────────────────────────────────────────────────────────────────

_PYTHON_ORDERS = (
    "int8",
    "int4",
    "int2",
    "oid",
    "date",
    "time",
    "timestamp",
    "timestamptz",
    "anyenum",
    "text",
    "xid8",
    "pg_lsn",
    "money",
    "inet",
    "tid",
    "bytea",
)
_KEYED_ORDERS = ("float4", "float8", "numeric", "interval", "timetz", "bpchar", "anyarray", "record")


class _OneValue(ABC):
    """An associative aggregate whose state is one value of its argument's type, which is also its result."""

    def __init__(self) -> None:
        self.value: Any = None

    @abstractmethod
    def add(self, value: Any) -> None:
        """Accumulate a value that is not NULL."""

    def merge(self, other: _OneValue) -> None:
        if other.value is not None:
            self.add(other.value)

    def result(self) -> Any:
        return self.value


def _signatures(name: str, types: tuple[str, ...]) -> list[str]:
    return [f"{name}({type_name})" for type_name in types]


@aggregate(
    *_signatures("min", _PYTHON_ORDERS),
    inline=("None", "{s} = {0} if {s} is None or {0} < {s} else {s}", "{s}"),
)
class Minimum(_OneValue):
    """min over types whose values Python orders as PostgreSQL does."""

    def add(self, value: Any) -> None:
        if self.value is None or value < self.value:
            self.value = value


@aggregate(
    *_signatures("max", _PYTHON_ORDERS),
    inline=("None", "{s} = {0} if {s} is None or {0} > {s} else {s}", "{s}"),
)
class Maximum(_OneValue):
    """max over types whose values Python orders as PostgreSQL does."""

    def add(self, value: Any) -> None:
        if self.value is None or value > self.value:
            self.value = value


class KeyedExtreme(_OneValue):
    """min or max by the type's sort key. Among equal values the last one wins, which affects a numeric's scale."""

    def __init__(self, key: Callable[[Any], Any], better: Callable[[Any, Any], bool]) -> None:
        self.key = key
        self.better = better
        super().__init__()
        self.value_key: Any = None

    def add(self, value: Any) -> None:
        key = self.key(value)
        if self.value is None or not self.better(self.value_key, key):
            self.value, self.value_key = value, key


def _extreme(better: Callable[[Any, Any], bool], *, argument_types: tuple[int, ...]) -> Accumulator:
    return KeyedExtreme(sort_key(argument_types[0]) or unchanged, better)


aggregate(*_signatures("min", _KEYED_ORDERS), typed=True)(partial(_extreme, operator.lt))
aggregate(*_signatures("max", _KEYED_ORDERS), typed=True)(partial(_extreme, operator.gt))


@aggregate("any_value(anyelement)", inline=("None", "{s} = {0} if {s} is None else {s}", "{s}"))
class AnyValue(_OneValue):
    """any_value: the first value that is not NULL."""

    def add(self, value: Any) -> None:
        if self.value is None:
            self.value = value


# ── booleans and bits ───────────────────────────────────────────────────────────────────────────────────────────────


class _Booleans:
    def __init__(self) -> None:
        self.true_count = 0
        self.count = 0

    def add(self, value: bool) -> None:
        self.true_count += value
        self.count += 1

    def remove(self, value: bool) -> None:
        self.true_count -= value
        self.count -= 1


@aggregate("bool_and(bool)", "every(bool)", inline=("None", "{s} = {0} if {s} is None else ({s} and {0})", "{s}"))
class EveryTrue(_Booleans):
    """bool_and, every."""

    def result(self) -> bool | None:
        return self.true_count == self.count if self.count else None


@aggregate("bool_or(bool)", inline=("None", "{s} = {0} if {s} is None else ({s} or {0})", "{s}"))
class AnyTrue(_Booleans):
    """bool_or."""

    def result(self) -> bool | None:
        return self.true_count > 0 if self.count else None


class Folded(_OneValue):
    """An aggregate that folds its input with the associative binary function `combine`."""

    def __init__(self, combine: Callable[[Any, Any], Any]) -> None:
        self.combine = combine
        super().__init__()

    def add(self, value: Any) -> None:
        self.value = value if self.value is None else self.combine(self.value, value)


_INTEGERS = ("int2", "int4", "int8")
aggregate(*_signatures("bit_and", _INTEGERS))(partial(Folded, operator.and_))
aggregate(*_signatures("bit_or", _INTEGERS))(partial(Folded, operator.or_))
aggregate(*_signatures("bit_xor", _INTEGERS))(partial(Folded, operator.xor))


# ── string_agg and array_agg ────────────────────────────────────────────────────────────────────────────────────────


@aggregate("string_agg(text,text)", skips_null=False)
class JoinedText:
    """string_agg.

    Each row's delimiter precedes its value. NULL values are skipped; a NULL delimiter counts as empty.
    """

    empty: Any = ""

    def __init__(self) -> None:
        self.parts: list[Any] = []

    def add(self, value: Any, delimiter: Any) -> None:
        if value is None:
            return
        self.parts.append(self.empty if delimiter is None or not self.parts else delimiter)
        self.parts.append(value)

    def result(self) -> Any:
        if not self.parts:
            return None
        check_value_size(sum(map(len, self.parts)))
        return self.empty.join(self.parts)


@aggregate("string_agg(bytea,bytea)", skips_null=False)
class JoinedBytes(JoinedText):
    """string_agg over bytea."""

    empty: Any = b""


@aggregate("array_agg(anynonarray)", skips_null=False)
class ArrayOfValues:
    """array_agg: an array of all values including NULLs, or NULL if there are no rows."""

    def __init__(self) -> None:
        self.values: list[Any] = []

    def add(self, value: Any) -> None:
        self.values.append(value)

    def result(self) -> list[Any] | None:
        check_element_count(len(self.values))
        return list(self.values) if self.values else None


@aggregate("array_agg(anyarray)", skips_null=False)
class ArrayOfArrays:
    """array_agg over arrays, which must have the same bounds. The result has one more dimension."""

    def __init__(self) -> None:
        self.values: list[Any] = []
        self.dimensions: list[int] | None = None

    def add(self, value: list[Any] | None) -> None:
        if value is None:
            raise SqlError("22004", "cannot accumulate null arrays")
        dimensions = [*dimensions_of(value), *lower_bounds(value)]
        if not dimensions and self.dimensions is None:
            raise SqlError("2202E", "cannot accumulate empty arrays")
        if self.dimensions is None:
            self.dimensions = dimensions
        elif self.dimensions != dimensions:
            raise SqlError("2202E", "cannot accumulate arrays of different dimensionality")
        self.values.append(value)

    def result(self) -> list[Any] | None:
        return stacked(self.values) or None


def accumulated_arrays(arrays: list[Any]) -> list[Any]:
    """Return the result of ARRAY(SELECT ...) for a subquery that produced `arrays`.

    Raises 22004 for a NULL array, and 2202E for an empty array or for arrays of different shapes.
    """
    accumulator = ArrayOfArrays()
    for array in arrays:
        accumulator.add(array)
    return stacked(arrays)
