"""The parents of a foreign key with PERIOD.

A child row references every parent row that has its other key values and overlaps its period. Together, those rows must
cover the period. They lie in one group of the index of the parent's temporal key (`exclusion.py`), which is read whole.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from msgspec.structs import replace

from frontend.sql.executor import key_ranges, key_types
from frontend.sql.executor.prefetching import prefetch_keys
from frontend.sql.functions.other_types.ranges import contains, members_of, overlaps
from frontend.transaction.transaction import Transaction
from frontend.types.ranges import range_type_among
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Constraint, Table
from storage.catalog.partitions import column_numbers, leaves
from storage.encoding.keys import prefix, successor
from storage.encoding.rows import table_decoder

CHUNK_ENTRIES = 128


def without_period(constraint: Constraint) -> Constraint:
    """Return the foreign key that consists of the columns which are compared with =."""
    return replace(constraint, columns=constraint.columns[:-1], foreign_columns=constraint.foreign_columns[:-1])


class PeriodFinder:
    """Looks up parent rows, like `foreign_keys.ParentFinder`. All `values` are in the parent's types, and not NULL."""

    def __init__(self, catalog: Catalog, parent: Table, constraint: Constraint) -> None:
        self._kind = range_type_among(key_types.types_of(parent, constraint.foreign_columns[-1:]))
        self._groups = [
            _Groups(catalog, leaf, [column_numbers(parent, leaf)[number] for number in constraint.foreign_columns])
            for leaf in leaves(catalog, parent)
        ]

    def key(self, values: Sequence[Any]) -> None:
        """Return None, because no single key decides whether the parents exist."""

    def overlap(self, one: Any, other: Any) -> bool:
        """Check whether two periods have a value in common."""
        return overlaps(self._kind, one, other)

    def overlapping(self, transaction: Transaction, values: Sequence[Any]) -> dict[bytes, Any]:
        """Return the period of each parent row that `values` reference, by the row's key."""
        rows = (row for groups in self._groups for row in groups.rows(transaction, values))
        return {key: period for key, period in rows if self.overlap(period, values[-1])}

    def find_all(self, transaction: Transaction, values: Sequence[Any]) -> list[bytes]:
        """Return the keys of the parent rows if they cover the period, and otherwise none. None covers an empty one."""
        found = self.overlapping(transaction, values)
        covered = self._kind.merge([member for period in found.values() for member in members_of(period)])
        return list(found) if contains(self._kind, covered, values[-1]) else []


class _Groups:
    """The index of a temporal key in one table. `numbers` are its columns, in the order of the foreign key."""

    def __init__(self, catalog: Catalog, table: Table, numbers: list[int]) -> None:
        index = next(
            each
            for each in catalog.indexes_of(table)
            if each.temporal_key and each.key[-1].number == numbers[-1] and {p.number for p in each.key} == {*numbers}
        )
        parts = index.key[:-1]
        columns = [key_types.part_column(table.columns[part.number - 1].type, part) for part in parts]
        self._make_key = key_ranges.key_maker(prefix(table.storage, index.index_id), columns)
        self._places = [numbers.index(part.number) for part in parts]
        self._limits = [key_ranges.INTEGER_RANGES.get(table.columns[number - 1].type) for number in numbers]
        self._rows_at, self._decode = prefix(table.storage, 0), table_decoder(table.columns)
        self._period_place = numbers[-1] - 1

    def rows(self, transaction: Transaction, values: Sequence[Any]) -> Iterator[tuple[bytes, Any]]:
        """Yield (row key, period) for the rows that equal `values` in all columns but the period."""
        if any(each and not each[0] <= value <= each[1] for each, value in zip(self._limits, values, strict=True)):
            return
        start = self._make_key(*[values[place] for place in self._places])
        scan = transaction.scan(start, successor(start))
        while not scan.done:
            row_keys = [self._rows_at + suffix for _, suffix in scan.fetch(CHUNK_ENTRIES)]
            if transaction.store.is_remote:
                prefetch_keys(transaction, row_keys)
            for key in row_keys:
                data = transaction.get(key)  # None only in the damaged tables that `boreal data verify` reads
                if data is not None and (period := self._decode(data)[self._period_place]) is not None:
                    yield key, period
