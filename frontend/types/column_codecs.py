"""A whole column at once: what loading and unloading many rows has instead of a call for each value.

    column_reader(oid, context)(["1", "2", None])  ──▶  [1, 2, None]
    column_writer(oid, context)([1, 2, None])      ──▶  ["1", "2", None]

Texts and usual integers need no call at all. Of dates, times, numbers and truth values a column has few different ones, so each of them is read or written once.
What a value means and looks like, and what is wrong with it, is its type's functions to say, as everywhere.

HOT: COPY and long lists of VALUES: 0.02 to 0.1 µs a value instead of 0.2 to 1.5.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import partial
from typing import TYPE_CHECKING, Any

from frontend.types import oids
from frontend.types.registry import type_by_oid

if TYPE_CHECKING:
    from frontend.evaluation.context import Context

Texts = Sequence[str | None]
ColumnReader = Callable[[Texts], Sequence[Any]]

AS_THEY_ARE = frozenset({oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.UNKNOWN, oids.CSTRING})
"""Types whose values are their texts; a length is for the cast to apply."""

DIGITS_SURE = {oids.INT2: 4, oids.INT4: 9, oids.INT8: 18}
"""So many digits are in range."""

_REMEMBERED_MAX = 10_000
"""So many different values of a column are remembered."""

_PLAIN_NUMBERS = re.compile(r"[0-9]{1,30}+(?:\.[0-9]{1,30}+)?(?: [0-9]{1,30}+(?:\.[0-9]{1,30}+)?)*+")

_FEW_DIFFERENT = frozenset(
    {oids.BOOL, oids.NUMERIC, oids.FLOAT4, oids.FLOAT8, oids.DATE, oids.TIME, oids.TIMESTAMP, oids.TIMESTAMPTZ}
)
"""Types whose values nobody changes in place, and which come again in a column."""


def column_reader(type_oid: int, context: Context, fit: Callable[[Any], Any] | None = None) -> ColumnReader:
    """What reads the texts of one column, NULLs among them. It raises what the type's input function raises.

    Args:
        fit: applies a length or precision to each value.
    """
    if type_oid in AS_THEY_ARE:
        return _same if fit is None else partial(_each, fit)
    parse = type_by_oid(type_oid).input

    def read(text: str) -> Any:
        return parse(text, -1, context)

    if type_oid in DIGITS_SURE and fit is None:
        return partial(_read_integers, read, DIGITS_SURE[type_oid])
    if type_oid == oids.NUMERIC and fit is None:
        return partial(_read_numbers, read)
    whole = _both(read, fit)
    return _Remembered(whole).of_each if type_oid in _FEW_DIFFERENT else partial(_each, whole)


def each(read: Callable[[Any], Any], fit: Callable[[Any], Any] | None) -> ColumnReader:
    """The same by a function for each field."""
    return partial(_each, _both(read, fit))


def _both(read: Callable[[Any], Any], fit: Callable[[Any], Any] | None) -> Callable[[Any], Any]:
    return read if fit is None else lambda field: fit(read(field))


class _Remembered(dict[Any, Any]):
    """What a function gives for the values that it was asked for lately."""

    def __init__(self, function: Callable[[Any], Any]) -> None:
        super().__init__({None: None})
        self._function = function

    def __missing__(self, value: Any) -> Any:
        found = self[value] = self._function(value)
        return found

    def of_each(self, values: Sequence[Any]) -> Sequence[Any]:
        """What it gives for each of them."""
        if len(self) > _REMEMBERED_MAX:
            self.clear()
            self[None] = None
        return list(map(self.__getitem__, values))


def _same(texts: Texts) -> Texts:
    return texts


def _each(function: Callable[[Any], Any], values: Sequence[Any]) -> Sequence[Any]:
    return [None if value is None else function(value) for value in values]


def _read_integers(read: Callable[[str], Any], digits_max: int, texts: Texts) -> Sequence[Any]:
    if None not in texts:
        together = "".join(texts)  # type: ignore[arg-type]
        if together.isdigit() and together.isascii():
            try:
                numbers = list(map(int, texts))  # type: ignore[arg-type]
            except ValueError:  # one is empty, or of thousands of digits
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
    # A blank inside a field would pass for a separator.
    if joined.count(" ") != len(given) - 1 or _PLAIN_NUMBERS.fullmatch(joined) is None:
        return _each(read, texts)
    return list(map(Decimal, texts)) if given is texts else [None if text is None else Decimal(text) for text in texts]  # type: ignore[arg-type]


ColumnWriter = Callable[[Sequence[Any]], Sequence[str | None]]

ALWAYS_PLAIN = frozenset(
    {oids.BOOL, oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.NUMERIC, oids.FLOAT4, oids.FLOAT8, oids.DATE, oids.TIME, oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.UUID}
)  # fmt: skip
"""Types whose texts have neither control characters nor backslashes."""

_WRITTEN_ALIKE = frozenset({oids.BOOL, oids.DATE, oids.TIME, oids.TIMESTAMP, oids.TIMESTAMPTZ})
"""Types of which equal values have equal texts; 1.0 is 1.00, and 0 is -0, but they are not written so."""

_WHOLE_NUMBERS = frozenset({oids.INT2, oids.INT4, oids.INT8, oids.OID})


def column_writer(type_oid: int, context: Context) -> ColumnWriter:
    """What makes the texts of one column's values, NULLs among them."""
    if type_oid in AS_THEY_ARE:
        return _same
    output = type_by_oid(type_oid).output

    def write(value: Any) -> str:
        return output(value, context)

    if type_oid in _WHOLE_NUMBERS:
        return _write_integers
    if type_oid == oids.NUMERIC:  # also as it is stored, which is Python's text
        return partial(_write_numbers, write)
    return _Remembered(write).of_each if type_oid in _WRITTEN_ALIKE else partial(_each, write)


def _write_integers(values: Sequence[Any]) -> Sequence[str | None]:
    return [None if value is None else str(value) for value in values] if None in values else list(map(str, values))


def _write_numbers(write: Callable[[Any], str], values: Sequence[Any]) -> Sequence[str | None]:
    """Python writes a number as PostgreSQL does, but for one with many zeros behind the point."""
    if None not in values:
        texts = list(map(str, values))
        if "E" not in "".join(texts):
            return texts
    return [None if value is None else write(Decimal(value)) for value in values]
