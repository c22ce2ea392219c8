"""The types that have columns, and what a query needs of a table."""

from __future__ import annotations

from typing import NamedTuple

from frontend.columnar.messages import FREE_SCALE, ColumnFormat
from frontend.types import oids
from storage.catalog.objects import Column

SCALE_MAX = 18
NARROW_CHARACTERS_MAX = 256

TYPES = {
    oids.BOOL: "BOOLEAN", oids.INT2: "SMALLINT", oids.INT4: "INTEGER", oids.INT8: "BIGINT", oids.NUMERIC: "BIGINT",
    oids.FLOAT4: "DOUBLE", oids.FLOAT8: "DOUBLE", oids.TEXT: "VARCHAR", oids.VARCHAR: "VARCHAR", oids.BPCHAR: "VARCHAR",
    oids.UUID: "VARCHAR", oids.DATE: "INTEGER", oids.TIME: "BIGINT", oids.TIMESTAMP: "BIGINT",
    oids.TIMESTAMPTZ: "BIGINT",
}  # fmt: skip
"""DuckDB's type by type OID. The values are those of the row engine, except for numeric and char(n)."""


class TableUse(NamedTuple):
    """A table that a query reads, with the columns that it needs."""

    oid: int
    storage: int
    formats: frozenset[ColumnFormat]

    @property
    def places(self) -> set[int]:
        """Return the positions of those columns in a stored row."""
        return {each.number - 1 for each in self.formats}


def format_of(column: Column) -> ColumnFormat | None:
    """Return how a table's column is kept in DuckDB, or None if it cannot be."""
    kind, number, missing = TYPES.get(column.type), column.number, column.missing
    if kind is None or column.dropped:
        return None
    if column.type == oids.BPCHAR:
        return ColumnFormat(number, kind, "padded", 0, missing) if column.typmod >= 0 else None
    if column.type != oids.NUMERIC:
        return ColumnFormat(number, kind, "float" if kind == "DOUBLE" else "", 0, missing)
    if column.typmod < 0:
        return ColumnFormat(number, kind, "free", FREE_SCALE, missing)
    scale = (column.typmod - 4) & 0xFFFF  # a negative scale is a large number here
    return ColumnFormat(number, kind, "scaled", scale, missing) if scale <= SCALE_MAX else None


def is_narrow(column: Column) -> bool:
    """Check whether a column's values are short, so that it is loaded before any query needs it."""
    is_text = column.type in (oids.TEXT, oids.VARCHAR, oids.BPCHAR)
    return not is_text or 0 <= column.typmod - 4 <= NARROW_CHARACTERS_MAX
