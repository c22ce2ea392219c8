"""Column-at-a-time conversion between text and values, which avoids a call per value in bulk loads and exports.

    column_reader(oid, context)(["1", "2", None])  ──▶  [1, 2, None]
    column_writer(oid, context)([1, 2, None])      ──▶  ["1", "2", None]

Integers, numerics, dates and timestamps in their usual form are converted by a few library calls for the whole column.
If any value has another form, the type's own functions convert the column, so they alone define errors. Some types tend
to have few distinct values, each of which is then converted only once.

Hot path, per value of COPY and of long VALUES lists. Guarded by loadtest/bulk.py.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import partial
from itertools import repeat
from operator import add, floordiv, sub
from typing import Any

import msgspec

from frontend.builtin.registry import unchanged
from frontend.evaluation.context import Context
from frontend.types import oids
from frontend.types.registry import text_encoder, type_by_oid

Texts = Sequence[str | None]
ColumnReader = Callable[[Texts], Sequence[Any]]

TEXT_VALUED_TYPES = frozenset({oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.UNKNOWN, oids.CSTRING})
"""Types whose values are identical to their text. A length limit is applied by the cast."""

_CACHE_SIZE_MAX = 10_000
"""The size above which a column's cache of distinct values is cleared."""

_NUMBER = r"(?:-(?=[0.]*+[1-9]))?[0-9]{1,30}+(?:\.[0-9]{1,30}+)?"  # Python has a negative zero.
_DATE = r"\d\d\d\d-\d\d-\d\d"
_TIMESTAMP = _DATE + r"[ T]\d\d:\d\d:\d\d(?:\.\d{1,6}+)?"  # Python truncates further digits.
_OFFSET = r"(?:[-+](?:0\d|1[0-5])(?::[0-5]\d)?|Z)"
_EPOCH = datetime(2000, 1, 1)

_decode_integers = msgspec.json.Decoder(list[int]).decode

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

    whole = _both(read, fit)
    general = _ValueCache(whole).of_each if type_oid in _CACHED_ON_READ else partial(_each, whole)
    usual = _USUAL_READERS.get(type_oid)
    if usual is None:
        return general
    return partial(_convert, usual if fit is None else lambda texts: [*map(fit, usual(texts))], general)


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


def _convert(usual: Callable[[Any], list[Any]], general: ColumnReader, column: Sequence[Any]) -> Sequence[Any]:
    """Convert the values other than NULL with `usual`, or the column with `general` if that rejects any of them."""
    given = column if all(column) else [value for value in column if value is not None]
    try:
        found = usual(given) if given else []
    except ValueError, OverflowError, msgspec.DecodeError:
        return general(column)
    if len(given) == len(column):
        return found
    rest = iter(found)
    return [None if value is None else next(rest) for value in column]


def _read_integers(bits: int, texts: Sequence[str]) -> list[int]:
    joined = ",".join(texts)
    numbers = _decode_integers(f"[{joined}]") if joined.count(",") < len(texts) else []
    if not numbers or max(max(numbers), ~min(numbers)) >> (bits - 1):
        raise ValueError("a field is not one integer of the type")
    return numbers


def _require_form(form: str, texts: Sequence[str]) -> Sequence[str]:
    joined = ",".join(texts) + ","
    if joined.count(",") != len(texts) or re.fullmatch(f"(?a)(?>{form},)*+", joined) is None:
        raise ValueError("a field has another form")
    return texts


def _read_dates(texts: Sequence[str]) -> list[int]:
    dates = map(date.fromisoformat, _require_form(_DATE, texts))
    return [*map(sub, map(date.toordinal, dates), repeat(_EPOCH.toordinal()))]


def _read_timestamps(form: str, epoch: datetime, texts: Sequence[str]) -> list[int]:
    times = map(datetime.fromisoformat, _require_form(form, texts))
    return [*map(floordiv, map(sub, times, repeat(epoch)), repeat(timedelta.resolution))]


_USUAL_READERS: dict[int, Callable[[Sequence[str]], list[Any]]] = {
    oids.INT2: partial(_read_integers, 16),
    oids.INT4: partial(_read_integers, 32),
    oids.INT8: partial(_read_integers, 64),
    oids.NUMERIC: lambda texts: [*map(Decimal, _require_form(_NUMBER, texts))],
    oids.DATE: _read_dates,
    oids.TIMESTAMP: partial(_read_timestamps, _TIMESTAMP, _EPOCH),
    oids.TIMESTAMPTZ: partial(_read_timestamps, _TIMESTAMP + _OFFSET, _EPOCH.replace(tzinfo=UTC)),
}

ColumnWriter = Callable[[Sequence[Any]], Sequence[str | None]]

ALWAYS_PLAIN = frozenset(
    {
        oids.BOOL, oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.NUMERIC, oids.FLOAT4, oids.FLOAT8, oids.DATE,
        oids.TIME, oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.UUID,
    }
)  # fmt: skip
"""Types whose text never contains control characters or backslashes."""

_CACHED_ON_WRITE = frozenset({oids.BOOL, oids.DATE, oids.TIME})
"""Types for which equal values have identical text. Not numeric or float: 1.0 equals 1.00, and 0 equals -0."""

_WHOLE_NUMBERS = frozenset({oids.INT2, oids.INT4, oids.INT8, oids.OID})


def column_writer(type_oid: int, context: Context) -> ColumnWriter:
    """Build a function that converts a column of values to texts, with None for NULL."""
    if type_oid in TEXT_VALUED_TYPES:
        return unchanged
    output = type_by_oid(type_oid).output

    def write(value: Any) -> str:
        return output(value, context)

    general = _ValueCache(write).of_each if type_oid in _CACHED_ON_WRITE else partial(_each, write)
    if type_oid in _WHOLE_NUMBERS:
        return partial(_convert, _write_integers, general)
    if type_oid == oids.NUMERIC:  # Also accepts the stored form, which is Python's text for the number.
        return partial(_convert, _write_numbers, each(Decimal, write))
    if type_oid == oids.DATE and context.date_style[0] == "ISO":
        return partial(_convert, _write_dates, general)
    if type_oid in (oids.TIMESTAMP, oids.TIMESTAMPTZ):
        encode = text_encoder(type_oid, context)
        return partial(_convert, lambda values: [*map(bytes.decode, map(encode, values))], general)
    return general


def _write_integers(values: Sequence[int]) -> list[str]:
    return msgspec.json.encode(values)[1:-1].decode().split(",")


def _write_dates(values: Sequence[int]) -> list[str]:
    dates = [*map(date.fromordinal, map(add, values, repeat(_EPOCH.toordinal())))]
    return msgspec.json.encode(dates)[2:-2].decode().split('","')


def _write_numbers(values: Sequence[Any]) -> list[str]:
    texts = [*map(str, values)]
    if "E" in "".join(texts):
        raise ValueError("Python writes a tiny value with an exponent")
    return texts
