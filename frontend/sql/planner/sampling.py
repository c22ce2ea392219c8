"""Column statistics that ANALYZE computes from a row sample: distinct count, most common values and histogram.

    rows ──random sampling──▶ sample ──column by column──▶ ColumnStatistics

The number of distinct values in the whole table is estimated as in PostgreSQL, with the Duj1 estimator (P. Haas, L.
Stokes, "Estimating the number of classes in a finite population", 1998). Values that occur only once in the sample
indicate how many others the sample missed.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Sequence
from os.path import commonprefix
from typing import Any, NamedTuple

import msgspec

from frontend.builtin.registry import unchanged
from frontend.evaluation.large_values import value_bytes
from frontend.types.collators import collator_of
from frontend.types.registry import hash_key, sort_key
from storage.catalog.objects import Column
from storage.catalog.references import written_text
from storage.encoding.keys import is_indexable
from storage.encoding.rows import row_decoder, row_encoder

COMMON_MAX = 100
HISTOGRAM_MAX = 101
VALUE_BYTES_MAX = 1000
"""Columns with a larger average width get no most common values and no histogram."""


_COMMON_RATIO = 1.25
"""A value is kept as a most common value only if it is this many times more frequent than average."""

_SKEWED_SHARE_MIN = 0.02
"""A column is skewed if one value exceeds this fraction of the rows.

Rarer values are all best found through an index, and their sample frequency is mostly noise.
"""

_BIN_SHARE_MIN = 0.05
"""The minimum fraction of one histogram bin to estimate for a range, since the table may have unsampled rows there."""

_UNIQUE_SHARE = 0.1
"""If the distinct count exceeds this fraction of the rows, it is assumed to grow with the table."""


class ColumnStatistics(msgspec.Struct, frozen=True):
    """Statistics about the values of one column.

    Attributes:
        distinct: The number of distinct values or, if negative, minus their fraction of the rows, as in pg_stats.
        nulls: The fraction of rows in which the column is NULL.
        width: The average size of the non-NULL values in bytes.
        frequencies: The fraction of rows for each of the most common values.
        values: The most common values followed by the histogram bounds, encoded as one row.
        correlation: The correlation between value order and row order, from -1 to 1.
        type: The OID of the type of `values`, or 0 if an earlier build has stored them.
    """

    distinct: float
    nulls: float = 0.0
    width: int = 0
    frequencies: tuple[float, ...] = ()
    values: bytes = b""
    values_count: int = 0
    correlation: float = 0.0
    type: int = 0

    def describes(self, column: Column) -> bool:
        """Check whether the values have the column's type, which may differ in an old or uncommitted catalog."""
        return self.type == column.type or not self.values_count

    def known_values(self, column: Column) -> tuple[list[Any], list[Any]]:
        """Decode and return (most common values, histogram bounds)."""
        assert self.describes(column)
        if not self.values_count:
            return [], []
        values = row_decoder([column.type] * self.values_count, [None] * self.values_count)(self.values)
        return values[: len(self.frequencies)], values[len(self.frequencies) :]


class Analysis(msgspec.Struct, frozen=True):
    """The statistics of one table.

    Attributes:
        rows: The row count when the table was analyzed.
        columns: Column statistics by attribute number.
        expressions: Statistics of index expressions, by `IndexedExpression.name`.
    """

    rows: int
    columns: dict[int, ColumnStatistics] = {}
    expressions: dict[str, ColumnStatistics] = {}


class IndexedExpression(NamedTuple):
    """An index key expression, which is analyzed like a column. `text` is its SQL text in the catalog."""

    type: int
    text: str

    @property
    def name(self) -> str:
        """Return the expression's key in `Analysis.expressions`."""
        return f"{self.type} {written_text(self.text)}"

    @property
    def column(self) -> Column:
        """Return a synthetic column with the expression's type."""
        return Column(number=0, name=self.name, type=self.type)


def analyzed_column(column: Column, values: Sequence[Any], rows: int) -> ColumnStatistics:
    """Compute the statistics of one column.

    Args:
        values: The column's sampled values, in row order.
        rows: The number of rows in the table.
    """
    present = [value for value in values if value is not None]
    if not present:
        return ColumnStatistics(0.0, 1.0 if values else 0.0)
    nulls = 1.0 - len(present) / len(values)
    width = sum([_width(value) for value in present]) // len(present)
    # Hashing long arrays is slow. Like PostgreSQL, assume that they are distinct.
    is_wide = sum([value_bytes(value) for value in present if isinstance(value, list)]) > VALUE_BYTES_MAX * len(present)
    if column.fields or is_wide or not is_indexable(column.type):
        return ColumnStatistics(-1.0, nulls, width)
    hashing = hash_key(column.type)
    counts = Counter(value if hashing is None else hashing(value) for value in present)  # a generator is preemptible
    distinct = _distinct(counts, len(present), rows * (1.0 - nulls))
    if width > VALUE_BYTES_MAX:
        return ColumnStatistics(_scaled(distinct, rows), nulls, width)
    by_key = {value: value for value in counts} if hashing is None else {hashing(value): value for value in present}
    common = _common(counts, len(present), distinct, rows)
    order = sort_key(column.type)
    rest = sorted([by_key[key] for key in counts if key not in common for _ in range(counts[key])], key=order)
    histogram = _histogram(rest)
    known = [*[by_key[key] for key in common], *histogram]
    return ColumnStatistics(
        distinct=_scaled(distinct, rows),
        nulls=nulls,
        width=width,
        frequencies=tuple([count / len(values) for count in common.values()]),
        values=row_encoder([column] * len(known))(known),
        values_count=len(known),
        type=column.type,
        correlation=_correlation([value if order is None else order(value) for value in present]),
    )


def with_known_values(
    statistics: ColumnStatistics, column: Column, common: Sequence[tuple[Any, float]], bounds: Sequence[Any]
) -> ColumnStatistics:
    """Return `statistics` with values from another server, reduced to those that `analyzed_column` would keep.

    Args:
        common: (value, fraction of the rows) of the most common values.
        bounds: The bounds of an equi-depth histogram. They are sorted again, since they may follow a collation.
    """
    values = [*[value for value, _ in common], *bounds]
    if column.fields or not is_indexable(column.type) or sum(map(value_bytes, values)) > VALUE_BYTES_MAX * len(values):
        common, bounds = (), ()
    common = sorted(common, key=lambda pair: -pair[1])[:COMMON_MAX]
    histogram = _histogram(sorted(bounds, key=sort_key(column.type))) if bounds else []
    known = [*[value for value, _ in common], *histogram]
    return msgspec.structs.replace(
        statistics,
        frequencies=tuple([share for _, share in common]),
        values=row_encoder([column] * len(known))(known) if known else b"",
        values_count=len(known),
        type=column.type,
    )


def _width(value: object) -> int:
    return len(value) if isinstance(value, str | bytes) else 8


def _distinct(counts: Counter[Any], sampled: int, rows: float) -> float:
    """Estimate the number of distinct values in the whole table (Duj1)."""
    once = sum([count == 1 for count in counts.values()])
    found = len(counts)
    if once == sampled and sampled > 1:
        return rows
    if sampled >= rows:
        return float(found)
    estimate = sampled * found / (sampled - once + once * sampled / rows)
    return min(max(estimate, float(found)), rows)


def _scaled(distinct: float, rows: int) -> float:
    return -distinct / rows if rows and distinct > rows * _UNIQUE_SHARE else round(distinct)


def _common(counts: Counter[Any], sampled: int, distinct: float, rows: int) -> dict[Any, int]:
    """Return the most common values with their sample counts, most frequent first."""
    if len(counts) <= COMMON_MAX and (sampled >= rows or all(count > 1 for count in counts.values())):
        return dict(counts.most_common())  # the sample appears to contain every distinct value
    least = max(sampled / distinct * _COMMON_RATIO, 2.0)
    return {key: count for key, count in counts.most_common(COMMON_MAX) if count >= least}


def _histogram(values: list[Any]) -> list[Any]:
    """Return the bounds of an equi-depth histogram over the sorted `values`."""
    if len(values) < 2:
        return []
    bounds = min(HISTOGRAM_MAX, len(values))
    return [values[place * (len(values) - 1) // (bounds - 1)] for place in range(bounds)]


def _correlation(keys: list[Any]) -> float:
    """Return the correlation between the sort order of the values and their row order."""
    count = len(keys)
    if count < 2:
        return 0.0
    places = sorted(range(count), key=keys.__getitem__)
    products = float(sum([place * row for place, row in enumerate(places)]))
    mean = (count - 1) / 2
    return round((products / count - mean * mean) / ((count * count - 1) / 12), 6)


class KnownColumn:
    """A column's statistics, decoded for selectivity estimation.

    Attributes:
        distinct: The number of distinct values.
        nulls: The fraction of rows in which the column is NULL.
        is_skewed: Whether some values are so much more common than others that they need a different plan.
    """

    def __init__(self, column: Column, statistics: ColumnStatistics, rows: float) -> None:
        self.nulls = statistics.nulls
        self.distinct = max(statistics.distinct if statistics.distinct >= 0 else -statistics.distinct * rows, 1.0)
        common, bounds = statistics.known_values(column)
        self._hashing = hash_key(column.type)
        self._order = sort_key(column.type)
        keys = common if self._hashing is None else [self._hashing(value) for value in common]
        self._common = dict(zip(keys, statistics.frequencies, strict=True))
        order = self._order or unchanged
        ordered = sorted(zip(map(order, common), statistics.frequencies, strict=True))
        self._common_keys, self._common_shares = [key for key, _ in ordered], [share for _, share in ordered]
        self._rest = max(1.0 - self.nulls - sum(statistics.frequencies), 0.0)
        self._bounds = [order(value) for value in bounds]
        collator = collator_of(column.locale)
        self._collated = None
        if collator is not None:
            shares = [*statistics.frequencies, *[self._rest / len(bounds) for _ in bounds]]
            self._collated = collator.compare(column.type), [*zip([*common, *bounds], shares, strict=True)]
        most = max(statistics.frequencies, default=0.0)
        self.is_skewed = most > _SKEWED_SHARE_MIN

    def equal(self, value: object) -> float:
        """Estimate the fraction of rows that have this value."""
        if value is None:
            return 0.0
        known = self._common.get(value if self._hashing is None else self._hashing(value))
        return known if known is not None else self._rest / max(self.distinct - len(self._common), 1.0)

    def typical(self) -> float:
        """Estimate the fraction of rows that equal a value not known at planning time."""
        return (1.0 - self.nulls) / self.distinct

    def in_range(self, low: object, high: object) -> float:
        """Estimate like `between`, but in the order of the column's collation.

        The histogram is in byte order, which suits prefixes. Here its bounds serve as a sample.
        """
        if self._collated is None:
            return self.between(low, high)
        compare, sample = self._collated
        inside = [
            share
            for value, share in sample
            if (low is None or compare(value, low) >= 0) and (high is None or compare(value, high) <= 0)
        ]
        return sum(inside) if len(inside) > 2 else max(sum(inside), min(self.between(low, high), 2 / HISTOGRAM_MAX))

    def between(self, low: object, high: object) -> float:
        """Estimate the fraction of rows with a value from `low` to `high`. None means an unbounded side."""
        order = self._order or unchanged
        from_key = None if low is None else order(low)
        to_key = None if high is None else order(high)
        first = None if from_key is None else bisect_left(self._common_keys, from_key)
        last = None if to_key is None else bisect_right(self._common_keys, to_key)
        share = sum(self._common_shares[first:last])
        if len(self._bounds) > 1:
            bins = len(self._bounds) - 1
            begin = 0.0 if from_key is None else self._position(from_key, bisect_left(self._bounds, from_key))
            end = bins if to_key is None else self._position(to_key, bisect_right(self._bounds, to_key))
            share += self._rest * max(end - begin, _BIN_SHARE_MIN) / bins
        return min(max(share, 1e-6), 1.0)

    def _position(self, key: Any, place: int) -> float:
        """Return how many bins of the histogram lie below a key that sorts before the bound at `place`."""
        if not 0 < place < len(self._bounds):
            return float(max(place - 1, 0))
        below, above = self._bounds[place - 1 : place + 1]
        return place - 1 + _fraction(below, key, above)


def _fraction(below: Any, key: Any, above: Any) -> float:
    """Return a key's relative position between two others, from 0 to 1, or 0.5 if it has no distance."""
    if isinstance(key, str):
        # After the common prefix, treat characters as digits whose base is the range of characters that occur.
        start = len(commonprefix([below, above]))
        texts = [text[start : start + 8] for text in (below, key, above)]
        codes = [ord(character) for character in "".join(texts)] or [0]
        least, base = min(codes), max(codes) - min(codes) + 1
        below, key, above = (sum([(ord(c) - least) / base**at for at, c in enumerate(text)]) for text in texts)
    if not isinstance(key, int | float) or not above > below:
        return 0.5
    return float((key - below) / (above - below))
