"""The limit on the size of a row in change streams, which decode and print rows in the node's own process.

A small stored row can be huge as text: a numeric with a large exponent, an array of a composite type that has
gained attributes, or nested values, whose quotes double at each level. Each value is therefore printed on trial, within
a budget (`output_budget`). That does not depend on the memory that is free at the time, so a busy node never leaves out
more than an idle one.
"""

from __future__ import annotations

from typing import cast

import msgspec

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import ELEMENT_BYTES
from frontend.types import oids
from frontend.types.output_budget import BudgetContext, OverBudget
from frontend.types.registry import is_container, type_by_oid
from storage.catalog import type_oids
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Column, Table
from storage.encoding.rows import restorer

ROW_BYTES = (32 << 20, 500 << 20)
"""The (lowest, highest) limit. An update has two rows, and PostgreSQL accepts no message of more than 1 GB."""
UNMEASURED_BYTES_MAX = 128 << 10
"""Without exponents and nested types, a stored row of this size is far below every limit."""

_NUMERIC_FORMS = frozenset({oids.NUMERIC, 1231, 3906, 3907, 4532, 6151})  # with its arrays, ranges and multiranges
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
        forms = {type_oids.form_of(column.type) for column in table.columns}
        defaults = b"".join([column.missing or b"" for column in table.columns])
        self._has_numerics = not forms.isdisjoint(_NUMERIC_FORMS)
        self._unmeasured_bytes_max = UNMEASURED_BYTES_MAX - len(defaults)
        if not (
            all(_is_flat(column.type) for column in table.columns if not column.dropped) and self.is_small(defaults)
        ):
            self._unmeasured_bytes_max = 0

    def is_small(self, stored: bytes) -> bool:
        """Check whether a row certainly fits. Hot path."""
        return len(stored) <= self._unmeasured_bytes_max and not (
            self._has_numerics and (b"E+" in stored or b"E-" in stored)
        )

    def fit(self, stored: bytes, catalog: Catalog) -> tuple[bytes, int, list[Column]]:
        """Set the largest values to NULL until the row fits. Return (stored row, printed bytes, their columns)."""
        columns = self._table.columns
        values = _split(stored)[: len(columns)]
        values += [msgspec.Raw(column.missing) if column.missing else _NULL for column in columns[len(values) :]]
        values = [_NULL if column.dropped else value for column, value in zip(columns, values, strict=True)]
        sizes = [_printed_bytes(value, column, catalog) for value, column in zip(values, columns, strict=True)]
        omitted = []
        while sum(sizes) > _row_bytes_max:
            place = sizes.index(max(sizes))
            values[place], sizes[place] = _NULL, 0
            omitted.append(columns[place])
        return msgspec.msgpack.encode(values), sum(sizes), omitted

    def require(self, stored: bytes, context: Context) -> bytes:
        """Return a new row of a published table. Raise 54000 if a subscriber could not receive all of it."""
        if not self.is_small(stored) and (omitted := self.fit(stored, context.catalog)[2]):
            raise SqlError(
                "54000",
                f'row is too large for the published table "{self._table.name}"',
                detail=f"As text, a row can have {_row_bytes_max >> 20} MB.",
                hint="Store smaller values, remove the table from all publications, or raise memory_bytes.",
                column=omitted[0].name,
            )
        return stored


def _is_flat(oid: int) -> bool:
    """Check whether a type is known not to nest. Any other, including a new one, has its values printed on trial."""
    if type_oids.form_of(oid) in (oids.RECORD, oids.RECORDARRAY):
        return False
    return oid < oids.FIRST_USER_OID or not is_container(type_oids.element_of(oid) or oid)


def _printed_bytes(stored: msgspec.Raw, column: Column, catalog: Catalog) -> int:
    """Return the size of a value's text as a JSON string, or any size above the limit if it exceeds that."""
    if len(stored) > _row_bytes_max:
        return len(stored)
    if (value := msgspec.msgpack.decode(stored)) is None:
        return 0

    # Attributes that a composite type has gained take memory as soon as the value is decoded.
    budget = BudgetContext(catalog, _row_bytes_max)
    restore = restorer(column.type, column.fields, lambda count: budget.spend(ELEMENT_BYTES * count))
    try:
        text = type_by_oid(column.type).output(value if restore is None else restore(value), cast("Context", budget))
    except OverBudget:
        return budget.used_bytes
    except SqlError:  # a consumer that wants this column gets the same error when it prints the value
        return len(stored)
    slices = (text[start : start + _SLICE_CHARACTERS] for start in range(0, len(text), _SLICE_CHARACTERS))
    return max(sum([len(msgspec.json.encode(each)) for each in slices]), budget.used_bytes)
