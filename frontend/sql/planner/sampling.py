"""What ANALYZE finds out of a sample of a table's rows: how many different values a column has, the most common ones, how the rest is spread.

    rows ──some, by chance──▶ sample ──column by column──▶ ColumnStatistics

The number of different values in all rows is estimated as PostgreSQL does it (P. Haas, L. Stokes, «Estimating the number of classes in a finite
population», 1998: the estimator Duj1): values that the sample has once stand for others that it does not have.
"""

from __future__ import annotations

import random
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Generator, Iterator, Sequence
from os.path import commonprefix
from typing import Any, NamedTuple, TypeVar

import msgspec

from frontend.errors import SqlError
from frontend.evaluation.context import plain_context
from frontend.evaluation.large_values import Heavy
from frontend.sql.compiler.row_functions import row_values
from frontend.sql.planner.access_paths import bound_parts
from frontend.types.registry import hash_key, sort_key
from storage.catalog.objects import Catalog, Column, Table
from storage.encoding.keys import is_indexable
from storage.encoding.rows import encode_row, row_decoder, table_decoder

Item = TypeVar("Item")

SAMPLE_ROWS = 1000
COMMON_MAX = 100
HISTOGRAM_MAX = 101
VALUE_BYTES_MAX = 1000
"""Longer values are not kept."""

_ROWS_PER_STEP = 100

_COMMON_RATIO = 1.25
"""How much more common than the average value one must be to be kept."""

_SKEWED_SHARE_MIN = 0.02
"""Rarer values are all found by an index, and how often a sample has them is mostly chance."""

_BIN_SHARE_MIN = 0.05
"""Of one bin, for a range in which the sample has nothing: the table may have rows there all the same."""

_UNIQUE_SHARE = 0.1
"""A column with more different values than this share of the rows gets more of them as the table grows."""


class ColumnStatistics(msgspec.Struct, frozen=True):
    """What is known of a column's values.

    Attributes:
        distinct: how many different ones there are; negative: as a share of the rows, times -1, as pg_stats has it.
        nulls: the share of rows in which it is NULL.
        width: average bytes of the others.
        frequencies: the share of rows that each of the most common values has.
        values: the encoded row of the most common values and then of the histogram's bounds.
        correlation: between the order of the values and that of the rows, from -1 to 1.
    """

    distinct: float
    nulls: float = 0.0
    width: int = 0
    frequencies: tuple[float, ...] = ()
    values: bytes = b""
    values_count: int = 0
    correlation: float = 0.0

    def known_values(self, column: Column) -> tuple[list[Any], list[Any]]:
        """(the most common values, the histogram's bounds)"""
        if not self.values_count:
            return [], []
        values = row_decoder([column.type] * self.values_count, [None] * self.values_count)(self.values)
        return values[: len(self.frequencies)], values[len(self.frequencies) :]


class Analysis(msgspec.Struct, frozen=True):
    """What is known of a table.

    Attributes:
        rows: when it was looked at.
        columns: by attribute number.
        expressions: of the expressions in its indexes, by `IndexedExpression.name`.
    """

    rows: int
    columns: dict[int, ColumnStatistics] = {}
    expressions: dict[str, ColumnStatistics] = {}


class IndexedExpression(NamedTuple):
    """An expression in the key of an index, which is analyzed like a column. `text` is the catalog's."""

    type: int
    text: str

    @property
    def name(self) -> str:
        """Its key in `Analysis.expressions`."""
        return f"{self.type} {self.text}"

    @property
    def column(self) -> Column:
        """A column that could hold its values."""
        return Column(number=0, name=self.name, type=self.type)


def analyzed_column(column: Column, values: Sequence[Any], rows: int) -> ColumnStatistics:
    """Statistics of a column.

    Args:
        values: of the sample's rows, in the order of the rows.
        rows: of the table.
    """
    present = [value for value in values if value is not None]
    if not present:
        return ColumnStatistics(0.0, 1.0 if values else 0.0)
    nulls = 1.0 - len(present) / len(values)
    width = sum([_width(value) for value in present]) // len(present)
    if column.fields or not is_indexable(column.type):
        return ColumnStatistics(-1.0, nulls, width)
    hashing = hash_key(column.type)
    counts = Counter(present if hashing is None else [hashing(value) for value in present])
    distinct = _distinct(counts, len(present), rows * (1.0 - nulls))
    if width > VALUE_BYTES_MAX:
        return ColumnStatistics(_scaled(distinct, rows), nulls, width)
    by_key = dict(zip(counts, counts, strict=True)) if hashing is None else {hashing(value): value for value in present}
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
        values=encode_row(known),
        values_count=len(known),
        correlation=_correlation([value if order is None else order(value) for value in present]),
    )


def _width(value: object) -> int:
    return len(value) if isinstance(value, str | bytes) else 8


def _distinct(counts: Counter[Any], sampled: int, rows: float) -> float:
    """Different values in all rows (Duj1)."""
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
    """The most common values with how often the sample has them, the most common first."""
    if len(counts) <= COMMON_MAX and (sampled >= rows or all(count > 1 for count in counts.values())):
        return dict(counts.most_common())  # these are all values that there are
    least = max(sampled / distinct * _COMMON_RATIO, 2.0)
    return {key: count for key, count in counts.most_common(COMMON_MAX) if count >= least}


def _histogram(values: list[Any]) -> list[Any]:
    """Bounds of ranges that have about as many rows each; `values` in order."""
    if len(values) < 2:
        return []
    bounds = min(HISTOGRAM_MAX, len(values))
    return [values[place * (len(values) - 1) // (bounds - 1)] for place in range(bounds)]


def _correlation(keys: list[Any]) -> float:
    """Of the places of values in their order with those of their rows."""
    count = len(keys)
    if count < 2:
        return 0.0
    places = sorted(range(count), key=keys.__getitem__)
    products = float(sum([place * row for place, row in enumerate(places)]))
    mean = (count - 1) / 2
    return round((products / count - mean * mean) / ((count * count - 1) / 12), 6)


class Sampler:
    """Takes some rows of a table that is read from its beginning to its end, from one to two times `SAMPLE_ROWS`: by chance, since every n-th may
    be of one kind, but the same ones each time."""

    def __init__(self, table: Table, catalog: Catalog | None) -> None:
        self._catalog = catalog
        self._table = table
        self._every = 1
        self._chance = random.Random(table.storage)
        self._decode = table_decoder(table.columns)
        self._sample: list[list[Any]] = []
        self.rows = 0

    def take(self, chunk: Sequence[tuple[bytes, bytes]]) -> None:
        """The next rows, as a scan gives them."""
        self._sample += [self._decode(value) for _, value in self._some(chunk, self._every)]
        self.rows += len(chunk)
        while len(self._sample) >= 2 * SAMPLE_ROWS:
            self._sample = self._some(self._sample, 2)
            self._every *= 2

    def _some(self, items: Sequence[Item], every: int) -> list[Item]:
        """One of so many, in their order."""
        if every == 1:
            return list(items)
        count = len(items) // every + (self._chance.randrange(every) < len(items) % every)
        return [items[place] for place in sorted(self._chance.sample(range(len(items)), count))]

    def analyze(self) -> Generator[None, None, Analysis]:
        """What the sample tells; a column or some milliseconds a step."""
        columns: dict[int, ColumnStatistics] = {}
        for column in self._table.columns:
            if not column.dropped:
                values = [row[column.number - 1] for row in self._sample]
                columns[column.number] = analyzed_column(column, values, self.rows)
                yield
        expressions: dict[str, ColumnStatistics] = {}
        for expression, compute in self._indexed_expressions():
            values = []
            try:
                for row in self._sample:
                    values += compute(row)
                    if len(values) % _ROWS_PER_STEP == 0:
                        yield
            except (SqlError, Heavy):
                continue  # the predicate of a partial index may keep out the rows for which its expression fails
            expressions[expression.name] = analyzed_column(expression.column, values, self.rows)
        return Analysis(self.rows, columns, expressions)

    def _indexed_expressions(self) -> Iterator[tuple[IndexedExpression, Callable[[Sequence[Any]], tuple[Any, ...]]]]:
        table, catalog = self._table, self._catalog
        if catalog is None:
            return
        for index in catalog.indexes_of(table):
            bound = None if index.method == "gin" else bound_parts(table, index, catalog)
            for part, key in zip(index.key, () if bound is None else bound[0], strict=False):
                if part.expression is not None:
                    yield IndexedExpression(key.type, part.expression), row_values(table, [key], plain_context(catalog))


class KnownColumn:
    """A column's statistics as the planner asks them.

    Attributes:
        distinct: how many different values there are.
        nulls: the share of rows in which it is NULL.
        is_skewed: some values are so much more common than others that they need another plan.
    """

    __slots__ = (
        "_bounds",
        "_common",
        "_hashing",
        "_order",
        "_ordered_common",
        "_rest",
        "distinct",
        "is_skewed",
        "nulls",
    )

    def __init__(self, column: Column, statistics: ColumnStatistics, rows: float) -> None:
        self.nulls = statistics.nulls
        self.distinct = max(statistics.distinct if statistics.distinct >= 0 else -statistics.distinct * rows, 1.0)
        common, bounds = statistics.known_values(column)
        self._hashing = hash_key(column.type)
        self._order = sort_key(column.type)
        keys = common if self._hashing is None else [self._hashing(value) for value in common]
        self._common = dict(zip(keys, statistics.frequencies, strict=True))
        order = self._order or _itself
        self._ordered_common = [
            (order(value), share) for value, share in zip(common, statistics.frequencies, strict=True)
        ]
        self._rest = max(1.0 - self.nulls - sum(statistics.frequencies), 0.0)
        self._bounds = [order(value) for value in bounds]
        most = max(statistics.frequencies, default=0.0)
        self.is_skewed = most > _SKEWED_SHARE_MIN

    def equal(self, value: object) -> float:
        """The share of rows that have this value."""
        if value is None:
            return 0.0
        known = self._common.get(value if self._hashing is None else self._hashing(value))
        return known if known is not None else self._rest / max(self.distinct - len(self._common), 1.0)

    def typical(self) -> float:
        """The share of rows that have some value which is not known yet."""
        return (1.0 - self.nulls) / self.distinct

    def between(self, low: object, high: object) -> float:
        """The share of rows whose value is from `low` to `high`; None: no bound on that side."""
        order = self._order or _itself
        from_key = None if low is None else order(low)
        to_key = None if high is None else order(high)
        share = sum(
            [
                frequency
                for value, frequency in self._ordered_common
                if (from_key is None or value >= from_key) and (to_key is None or value <= to_key)
            ]
        )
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
    """Return where a sort key lies between two others, from 0 to 1; the middle for types without a distance."""
    if isinstance(key, str):
        # After the common prefix, characters are digits in the base of those that occur.
        start = len(commonprefix([below, above]))
        texts = [text[start : start + 8] for text in (below, key, above)]
        codes = [ord(character) for character in "".join(texts)] or [0]
        least, base = min(codes), max(codes) - min(codes) + 1
        below, key, above = (sum([(ord(c) - least) / base**at for at, c in enumerate(text)]) for text in texts)
    if not isinstance(key, int | float) or not above > below:
        return 0.5
    return float((key - below) / (above - below))


def _itself(value: Any) -> Any:
    return value
