"""The limit on the size of a row in change streams, which decode and print rows in the node's own process.

A small stored row can be huge as text: a numeric with a large exponent, an array of a composite type that has
gained attributes, or nested values, whose quotes double at each level. The size is therefore estimated from the stored
form. It does not depend on the memory that is free at the time, so a busy node never leaves out more than an idle one.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from frontend.errors import SqlError
from frontend.evaluation.large_values import ELEMENT_BYTES
from frontend.types import oids
from storage.catalog.objects import Column, Field, Table
from storage.catalog.type_oids import form_of

ROW_BYTES = (32 << 20, 500 << 20)
"""The (lowest, highest) limit. An update has two rows, and PostgreSQL accepts no message of more than 1 GB."""
UNMEASURED_BYTES_MAX = 128 << 10
"""Without composite values and exponents, a stored row of this size is far below every limit."""

_NUMERIC_FORMS = frozenset({oids.NUMERIC, 1231, 3906, 3907, 4532, 6151})  # with its arrays, ranges and multiranges
_NUMBER_ARRAYS = frozenset({1000, 1005, 1007, 1016})  # of booleans and integers
_RECORD_FORMS = (oids.RECORD, oids.RECORDARRAY)
_CODED_BYTES = 66
"""The text of another value that is stored as an integer. A quoted enum label is the longest."""
_FLOAT_BYTES = 24
_BOUNDS_BYTES = 26
_SLICE_CHARACTERS = 1 << 20

_split = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_NULL = msgspec.Raw(b"\xc0")
_row_bytes_max = ROW_BYTES[0]


def set_row_limit(share_bytes: int) -> None:
    """Set this process's limit from the share of its memory that one value may take."""
    global _row_bytes_max
    _row_bytes_max = min(max(share_bytes, ROW_BYTES[0]), ROW_BYTES[1])


def row_limit_bytes() -> int:
    """Return this process's limit."""
    return _row_bytes_max


class RowLimit:
    """Applies the limit to the stored rows of one version of a table."""

    def __init__(self, table: Table) -> None:
        self._table = table
        forms = {form_of(column.type) for column in table.columns}
        defaults = b"".join([column.missing or b"" for column in table.columns])
        self._has_numerics = not forms.isdisjoint(_NUMERIC_FORMS)
        self._unmeasured_bytes_max = UNMEASURED_BYTES_MAX - len(defaults)
        if not (forms.isdisjoint(_RECORD_FORMS) and self.is_small(defaults)):
            self._unmeasured_bytes_max = 0

    def is_small(self, stored: bytes) -> bool:
        """Check whether a row certainly fits. Hot path."""
        return len(stored) <= self._unmeasured_bytes_max and not (
            self._has_numerics and (b"E+" in stored or b"E-" in stored)
        )

    def fit(self, stored: bytes) -> tuple[bytes, int, list[Column]]:
        """Set the largest values to NULL until the row fits. Return (stored row, printed bytes, their columns)."""
        columns = self._table.columns
        values = _split(stored)[: len(columns)]
        values += [msgspec.Raw(column.missing) if column.missing else _NULL for column in columns[len(values) :]]
        values = [_NULL if column.dropped else value for column, value in zip(columns, values, strict=True)]
        sizes = [*map(_column_bytes, values, columns)]
        omitted = []
        while sum(sizes) > _row_bytes_max:
            place = sizes.index(max(sizes))
            values[place], sizes[place] = _NULL, 0
            omitted.append(columns[place])
        return msgspec.msgpack.encode(values), sum(sizes), omitted

    def require(self, stored: bytes) -> bytes:
        """Return a new row of a published table. Raise 54000 if a subscriber could not receive all of it."""
        if not self.is_small(stored) and (omitted := self.fit(stored)[2]):
            raise SqlError(
                "54000",
                f'row is too large for the published table "{self._table.name}"',
                detail=f"As text, a row can have {_row_bytes_max >> 20} MB.",
                hint="Store smaller values, remove the table from all publications, or raise memory_bytes.",
                column=omitted[0].name,
            )
        return stored


def _column_bytes(stored: msgspec.Raw, column: Column) -> int:
    """Estimate the printed size of a value, without decoding it if it is too large already."""
    if len(stored) > _row_bytes_max:
        return len(stored)
    return _measure(msgspec.msgpack.decode(stored), form_of(column.type), column.fields)[0]


def _measure(value: Any, form: int, fields: Sequence[Field]) -> tuple[int, int]:
    """Estimate (bytes, quotes and backslashes among them) for the text of a value that msgpack has decoded."""
    if value is None:
        return 0, 0
    if isinstance(value, str):
        if form in _NUMERIC_FORMS:
            exponent = value.partition("E")[2]
            return len(value) + (int(exponent[1:]) if exponent[1:].isdecimal() else 0), 0
        slices = (value[start : start + _SLICE_CHARACTERS] for start in range(0, len(value), _SLICE_CHARACTERS))
        return sum([len(msgspec.json.encode(each)) for each in slices]), value.count('"') + value.count("\\")
    if isinstance(value, bytes):
        return 2 * len(value) + 2, 1
    if isinstance(value, float):
        return _FLOAT_BYTES, 0
    if isinstance(value, dict):
        size, quotes = _measure(value["items"], form, fields)
        return size + _BOUNDS_BYTES * len(value["lower"]), quotes
    if not isinstance(value, list):
        return len(str(value)) if form in _NUMBER_ARRAYS or form in (oids.INT2, oids.INT4) else _CODED_BYTES, 0
    if form == oids.RECORD:
        live = [(item, field) for item, field in zip(value, fields, strict=False) if not field.dropped]
        return _nested((_measure(item, form_of(field.type), field.fields) for item, field in live), len(fields))
    if form == oids.RECORDARRAY and value and isinstance(value[-1], list):
        form, value = oids.RECORD, value[-1]  # The shape comes first.
    return _nested((_measure(item, form, fields) for item in value), len(value))


def _nested(items: Iterable[tuple[int, int]], count: int) -> tuple[int, int]:
    """Combine the results of `_measure` for the items of a value with `count` places, which quotes each item."""
    size, quotes = ELEMENT_BYTES * count, 0
    for item_size, item_quotes in items:
        size += item_size + item_quotes
        quotes += 2 * item_quotes + 2
    return size, quotes
