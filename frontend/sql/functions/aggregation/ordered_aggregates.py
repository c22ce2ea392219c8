"""Ordered-set and hypothetical-set aggregates (PostgreSQL manual, 9.21, tables 9.61 and 9.62).

The executor sorts the rows by the ORDER BY of WITHIN GROUP and then calls the accumulator (see `registry`):

    ordered-set (percentile_*, mode)   add(value) for each row, then result(*direct_arguments)
    hypothetical-set (rank …)          add(comparison, starts_peers) for each row, then result()

`comparison` is -1, 0 or 1 if the row sorts before, equal to or after the hypothetical row. `starts_peers` is true if
the row differs from the previous one.
"""

from __future__ import annotations

from collections.abc import Callable
from math import ceil, floor, isnan
from typing import Any

from frontend.builtin.registry import aggregate
from frontend.errors import SqlError
from frontend.sql.functions.dates.datetime_arithmetic import (
    interval_minus_interval,
    interval_multiply,
    interval_plus_interval,
)
from frontend.types.arrays import map_elements
from frontend.types.collators import Collator, order_key


class _Sorted:
    def __init__(self) -> None:
        self.values: list[Any] = []

    def add(self, value: Any) -> None:
        self.values.append(value)


def _checked_fraction(fraction: float) -> float:
    if isnan(fraction) or not 0 <= fraction <= 1:
        text = "NaN" if isnan(fraction) else f"{fraction:g}"
        raise SqlError("22003", f"percentile value {text} is not between 0 and 1")
    return fraction


def _results(values: list[Any], fractions: Any, compute: Callable[[float], Any]) -> Any:
    """Return the percentile, or an array of them. A single fraction is validated even if there are no rows."""
    if fractions is None:
        return None
    if not values:
        if not isinstance(fractions, list):
            _checked_fraction(fractions)
        return None
    return map_elements(compute, fractions) if isinstance(fractions, list) else compute(fractions)


@aggregate("percentile_disc(float8,anyelement)", "percentile_disc(_float8,anyelement)")
class DiscretePercentile(_Sorted):
    """percentile_disc: the first value whose position in the ordering equals or exceeds the fraction."""

    def _at(self, fraction: float) -> Any:
        row = ceil(_checked_fraction(fraction) * len(self.values))
        return self.values[max(row, 1) - 1]

    def result(self, fractions: Any) -> Any:
        return _results(self.values, fractions, self._at)


class _Continuous(_Sorted):
    def _between(self, low: Any, high: Any, share: float) -> Any:
        raise NotImplementedError

    def _at(self, fraction: float) -> Any:
        position = _checked_fraction(fraction) * (len(self.values) - 1)
        first, second = floor(position), ceil(position)
        if first == second:
            return self.values[first]
        return self._between(self.values[first], self.values[second], position - first)

    def result(self, fractions: Any) -> Any:
        return _results(self.values, fractions, self._at)


@aggregate("percentile_cont(float8,float8)", "percentile_cont(_float8,float8)")
class ContinuousPercentile(_Continuous):
    """percentile_cont: linear interpolation between the two adjacent values."""

    def _between(self, low: float, high: float, share: float) -> float:
        return low + share * (high - low)


@aggregate("percentile_cont(float8,interval)", "percentile_cont(_float8,interval)")
class ContinuousInterval(_Continuous):
    """percentile_cont for intervals, using interval arithmetic to interpolate."""

    def _between(self, low: Any, high: Any, share: float) -> Any:
        return interval_plus_interval(interval_multiply(interval_minus_interval(high, low), share), low)


@aggregate("mode(anyelement)", typed=True)
class Mode:
    """mode: the most frequent value. On a tie, the first one in sort order wins."""

    def __init__(self, *, argument_types: tuple[int, ...], collator: Collator | None = None) -> None:
        self.key = order_key(argument_types[0], collator)
        self.previous: Any = None
        self.run_value: Any = None
        self.run_length = 0
        self.best_value: Any = None
        self.best_length = 0

    def add(self, value: Any) -> None:
        key = value if self.key is None else self.key(value)
        if self.run_length and key == self.previous:
            self.run_length += 1
        else:
            self.previous, self.run_value, self.run_length = key, value, 1
        if self.run_length > self.best_length:
            self.best_value, self.best_length = self.run_value, self.run_length

    def result(self) -> Any:
        return self.best_value


class _Hypothetical:
    def __init__(self) -> None:
        self.count = 0
        self.before = 0
        self.not_after = 0
        self.groups_before = 0

    def add(self, comparison: int, starts_peers: bool) -> None:
        self.count += 1
        if comparison < 0:
            self.before += 1
            self.groups_before += starts_peers
        if comparison <= 0:
            self.not_after += 1


@aggregate("rank(any)", skips_null=False)
class HypotheticalRank(_Hypothetical):
    """rank(…) WITHIN GROUP."""

    def result(self) -> int:
        return self.before + 1


@aggregate("dense_rank(any)", skips_null=False)
class HypotheticalDenseRank(_Hypothetical):
    """dense_rank(…) WITHIN GROUP."""

    def result(self) -> int:
        return self.groups_before + 1


@aggregate("percent_rank(any)", skips_null=False)
class HypotheticalPercentRank(_Hypothetical):
    """percent_rank(…) WITHIN GROUP."""

    def result(self) -> float:
        return self.before / self.count if self.count else 0.0


@aggregate("cume_dist(any)", skips_null=False)
class HypotheticalCumulativeDistribution(_Hypothetical):
    """cume_dist(…) WITHIN GROUP."""

    def result(self) -> float:
        return (self.not_after + 1) / (self.count + 1)
