"""Column-at-a-time conversion between text and values, which avoids a call per value in bulk loads and exports.

    column_reader(oid, context)(["1", "2", None])  ──▶  [1, 2, None]
    column_writer(oid, context)([1, 2, None])      ──▶  ["1", "2", None]

Text and ordinary integers need no per-value call. Columns of dates, times, numbers and booleans tend to have few
distinct values, so each distinct value is converted only once. The type's own functions still define each value's
meaning, its format and its errors.

Hot path: COPY and long VALUES lists take 0.02 to 0.1 µs per value instead of 0.2 to 1.5 µs.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import partial
from typing import Any

from frontend.builtin.registry import unchanged
from frontend.evaluation.context import Context
from frontend.types import oids
from frontend.types.registry import type_by_oid

Texts = Sequence[str | None]
ColumnReader = Callable[[Texts], Sequence[Any]]

TEXT_VALUED_TYPES = frozenset({oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.UNKNOWN, oids.CSTRING})
"""Types whose values are identical to their text. A length limit is applied by the cast."""

SAFE_DIGIT_COUNTS = {oids.INT2: 4, oids.INT4: 9, oids.INT8: 18}
"""For each integer type, the number of digits that is always within its range."""

_CACHE_SIZE_MAX = 10_000
"""The size above which a column's cache of distinct values is cleared."""

_PLAIN_NUMBERS = re.compile(r"[0-9]{1,30}+(?:\.[0-9]{1,30}+)?(?> [0-9]{1,30}+(?:\.[0-9]{1,30}+)?)*+")

_CACHED_ON_READ = frozenset(
    {oids.BOOL, oids.NUMERIC, oids.FLOAT4, oids.FLOAT8, oids.DATE, oids.TIME, oids.TIMESTAMP, oids.TIMESTAMPTZ}
)
"""Types whose values are immutable and tend to repeat within a column, which makes them worth caching."""


def column_reader(type_oid: int, context: Context, fit: Callable[[Any], Any] | None = None) -> ColumnReader:
    """Build a function that parses a column of texts, with None for NULL.

    That function raises the same errors as the type's input function.

    Args:
        fit: Applies a length or precision to each value.
    """
    if type_oid in TEXT_VALUED_TYPES:
        return unchanged if fit is None else partial(_each, fit)
    parse = type_by_oid(type_oid).input

    def read(text: str) -> Any:
        return parse(text, -1, context)

    if type_oid in SAFE_DIGIT_COUNTS and fit is None:
        return partial(_read_integers, read, SAFE_DIGIT_COUNTS[type_oid])
    if type_oid == oids.NUMERIC and fit is None:
        return partial(_read_numbers, read)
    whole = _both(read, fit)
    return _ValueCache(whole).of_each if type_oid in _CACHED_ON_READ else partial(_each, whole)


def each(read: Callable[[Any], Any], fit: Callable[[Any], Any] | None) -> ColumnReader:
    """Build a column reader that calls `read`, and then `fit` if given, for each field that is not NULL."""
    return partial(_each, _both(read, fit))


def _both(read: Callable[[Any], Any], fit: Callable[[Any], Any] | None) -> Callable[[Any], Any]:
    return read if fit is None else lambda field: fit(read(field))


class _ValueCache(dict[Any, Any]):
    """A bounded cache of the results of a one-argument function. None maps to None."""

    def __init__(self, function: Callable[[Any], Any]) -> None:
        super().__init__({None: None})
        self._function = function

    def __missing__(self, value: Any) -> Any:
        found = self[value] = self._function(value)
        return found

    def of_each(self, values: Sequence[Any]) -> Sequence[Any]:
        """Return the function's result for each of `values`."""
        if len(self) > _CACHE_SIZE_MAX:
            self.clear()
            self[None] = None
        return list(map(self.__getitem__, values))


def _each(function: Callable[[Any], Any], values: Sequence[Any]) -> Sequence[Any]:
    return [None if value is None else function(value) for value in values]


def _read_integers(read: Callable[[str], Any], digits_max: int, texts: Texts) -> Sequence[Any]:
    if None not in texts:
        together = "".join(texts)  # type: ignore[arg-type]
        if together.isdigit() and together.isascii():
            try:
                numbers = list(map(int, texts))  # type: ignore[arg-type]
            except ValueError:  # A field is empty or has thousands of digits.
                return _each(read, texts)
            if max(numbers) < 10**digits_max:
                return numbers
    return [
        None
        if text is None
        else int(text)
        if len(text) <= digits_max and text.isdigit() and text.isascii()
        else read(text)
        for text in texts
    ]


def _read_numbers(read: Callable[[str], Any], texts: Texts) -> Sequence[Any]:
    given = [text for text in texts if text is not None] if None in texts else texts
    joined = " ".join(given)  # type: ignore[arg-type]
    # A space inside a field would be mistaken for a separator.
    if joined.count(" ") != len(given) - 1 or _PLAIN_NUMBERS.fullmatch(joined) is None:
        return _each(read, texts)
    return list(map(Decimal, texts)) if given is texts else [None if text is None else Decimal(text) for text in texts]  # type: ignore[arg-type]


ColumnWriter = Callable[[Sequence[Any]], Sequence[str | None]]

ALWAYS_PLAIN = frozenset(
    {
        oids.BOOL, oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.NUMERIC, oids.FLOAT4, oids.FLOAT8, oids.DATE,
        oids.TIME, oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.UUID,
    }
)  # fmt: skip
"""Types whose text never contains control characters or backslashes."""

_CACHED_ON_WRITE = frozenset({oids.BOOL, oids.DATE, oids.TIME, oids.TIMESTAMP, oids.TIMESTAMPTZ})
"""Types for which equal values have identical text. Not numeric or float: 1.0 equals 1.00, and 0 equals -0."""

_WHOLE_NUMBERS = frozenset({oids.INT2, oids.INT4, oids.INT8, oids.OID})


def column_writer(type_oid: int, context: Context) -> ColumnWriter:
    """Build a function that converts a column of values to texts, with None for NULL."""
    if type_oid in TEXT_VALUED_TYPES:
        return unchanged
    output = type_by_oid(type_oid).output

    def write(value: Any) -> str:
        return output(value, context)

    if type_oid in _WHOLE_NUMBERS:
        return _write_integers
    if type_oid == oids.NUMERIC:  # Also accepts the stored form, which is Python's text for the number.
        return partial(_write_numbers, write)
    return _ValueCache(write).of_each if type_oid in _CACHED_ON_WRITE else partial(_each, write)


def _write_integers(values: Sequence[Any]) -> Sequence[str | None]:
    return [None if value is None else str(value) for value in values] if None in values else list(map(str, values))


def _write_numbers(write: Callable[[Any], str], values: Sequence[Any]) -> Sequence[str | None]:
    """Format numerics with `str`, which matches PostgreSQL except for tiny values, where it uses an exponent."""
    if None not in values:
        texts = list(map(str, values))
        if "E" not in "".join(texts):
            return texts
    return [None if value is None else write(Decimal(value)) for value in values]
