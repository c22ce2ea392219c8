"""What the planner knows of tables: how many rows there are, and what values their columns have.

Rows are counted while they are written (`storage.mvcc.row_counts`). Values are known from samples: ANALYZE stores what it has found in the reserved relation
of statistics, like any other row, so that it travels with the journal; beside that each node looks at its tables by itself, when much has
changed (`frontend.gateway.auto_analyze`). The newer one counts.

**Plans** are kept, and are right for tables of the size that they were made for. `version` changes when tables have become several times larger or
smaller, or their values are others; then plans are made anew, each when it is asked for.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Protocol

import msgspec

from frontend.evaluation.system_information import TableActivity
from frontend.sql.planner.sampling import Analysis, IndexedExpression, KnownColumn
from frontend.transaction.transaction import UNCHECKED
from storage.catalog.objects import STATISTICS_STORAGE_ID, is_temporary
from storage.encoding.keys import prefix
from storage.encoding.rows import encode_row, row_decoder

if TYPE_CHECKING:
    from frontend.transaction.transaction import Transaction
    from storage.catalog.objects import Table
    from storage.local.temporary_tables import TemporaryStore
    from storage.view import View

ROWS_DEFAULT = 1000.0
FEW_ROWS = 1000.0
"""Tables with fewer are all alike to those plans that are kept."""

DRIFT = 3.0
"""How many times larger or smaller a table, or the number of a column's values, is before plans are made anew."""

ANALYZED_ROWS_MIN = 500
"""Smaller tables are planned well enough by their number of rows."""

CHANGED_SHARE = 0.2
"""What share of its rows must have been written anew before a table is looked at again."""

_OID_INT8, _OID_BYTEA = 20, 17
_decode = row_decoder([_OID_INT8, _OID_BYTEA], [None, None])
_encode_analysis = msgspec.msgpack.Encoder().encode
_decode_analysis = msgspec.msgpack.Decoder(Analysis).decode


class TableStatistics(Protocol):
    """What the planner asks."""

    def rows(self, table: Table) -> float:
        """Number of rows, at least 1."""

    def column(self, table: Table, attribute: int | IndexedExpression) -> KnownColumn | None:
        """What is known of a column's values; None where nothing is."""


def statistics_key(table: Table) -> bytes:
    """Where a table's statistics are: those of a temporary one are beside its rows, under an index that it cannot have."""
    if is_temporary(table.oid):
        return prefix(table.storage, 0xFFFF)
    return prefix(STATISTICS_STORAGE_ID, 0) + table.oid.to_bytes(4, "big")


def record(transaction: Transaction, table: Table, analysis: Analysis) -> None:
    """ANALYZE: note what was found, as part of the transaction."""
    transaction.put(statistics_key(table), encode_row([analysis.rows, _encode_analysis(analysis)]), UNCHECKED)


class Statistics:
    """What is known of the tables of a view, and of the node's temporary ones.

    Attributes:
        version: another one where plans that were made before should not be used any more.
    """

    def __init__(self, view: View, temporary: TemporaryStore) -> None:
        self._view = view
        self._temporary = temporary
        self.version = 0
        self._own: dict[int, Analysis] = {}  # by storage: what this node has found by itself
        self._stored: dict[int, tuple[bytes, Analysis]] = {}  # by storage: what ANALYZE has, decoded
        self._asked: dict[int, tuple[int, Analysis | None]] = {}  # by storage: (snapshot, what was known then)
        self._looked_at: dict[int, int] = {}  # by storage: rows written by then (`storage.mvcc.row_counts`)
        self._looks: dict[
            int, tuple[int, int]
        ] = {}  # by storage: how often this node has looked, and when last (ns since the Unix epoch)
        self._columns: dict[tuple[int, int | IndexedExpression], tuple[Analysis, KnownColumn]] = {}
        self._planned_rows: dict[int, float] = {}  # by storage: what plans were made for

    def analysis(self, table: Table) -> Analysis | None:
        """What the newest sample has told, None where there is none."""
        snapshot = self._view.snapshot
        if is_temporary(table.oid):
            return self._newest(table, snapshot)
        asked = self._asked.get(table.storage)
        if asked is not None and asked[0] == snapshot:  # by the same statement, most often
            return asked[1]
        found = self._newest(table, snapshot)
        self._asked[table.storage] = snapshot, found
        if asked is not None and found is not asked[1] and _differs(asked[1], found):  # ANALYZE has run, at any node
            self._renew()
        return found

    def _newest(self, table: Table, snapshot: int) -> Analysis | None:
        data = self._temporary.get(statistics_key(table), snapshot)
        if data is None:
            return self._own.get(table.storage)
        known = self._stored.get(table.storage)
        if known is None or known[0] != data:
            rows, encoded = _decode(data)
            known = data, Analysis(rows) if encoded is None else _decode_analysis(encoded)
            self._stored[table.storage] = known
            self._own.pop(table.storage, None)
            self._looked_at[table.storage] = self._view.row_count(table.storage).changes
        return self._own.get(table.storage) or known[1]

    def analyzed_rows(self, table: Table) -> int | None:
        """How many rows there are, None where nobody has looked at them yet: what pg_class shows."""
        analysis = self.analysis(table)
        if analysis is None or is_temporary(table.oid):
            return None if analysis is None else analysis.rows
        return self._view.row_count(table.storage).rows

    def activity(self, table: Table) -> TableActivity:
        """What has happened to a table's rows."""
        if is_temporary(table.oid):
            return TableActivity(self._temporary.count(table.storage, 0))
        view = self._view
        rows, changes = view.row_count(table.storage)
        self.analysis(table)  # it may be another node's, and new
        analyzed = view.store.get_version(statistics_key(table), view.snapshot)
        count, looked_ns = self._looks.get(table.storage, (0, 0))
        return TableActivity(
            rows,
            *view.row_writes(table.storage),
            changes - self._looked_at.get(table.storage, 0),
            analyzed[0] if analyzed is not None and analyzed[1] else None,
            looked_ns // 1000 if count else None,
            count,
        )

    def is_due(self, table: Table) -> bool:
        """Whether so much has changed in a table since somebody looked at its values that they may be others."""
        rows, changes = self._view.row_count(table.storage)
        if rows < ANALYZED_ROWS_MIN:
            return False
        known = self.analysis(table)
        return known is None or changes - self._looked_at.get(table.storage, 0) > rows * CHANGED_SHARE

    def note(self, table: Table, analysis: Analysis, changes: int) -> None:
        """This node has looked at a table by itself, when so many rows had been written to it."""
        before = self.analysis(table)
        self._own[table.storage] = analysis
        self._asked.pop(table.storage, None)
        self._looked_at[table.storage] = changes
        self._looks[table.storage] = self._looks.get(table.storage, (0, 0))[0] + 1, time.time_ns()
        if _differs(before, analysis):
            self._renew()

    def rows(self, table: Table) -> float:
        """Number of rows, at least 1."""
        if is_temporary(table.oid):
            return max(float(self._temporary.count(table.storage, 0)), 1.0)
        rows = max(float(self._view.row_count(table.storage).rows), 1.0)
        self._planned_rows.setdefault(table.storage, rows)
        return rows

    def column(self, table: Table, attribute: int | IndexedExpression) -> KnownColumn | None:
        """What is known of a column's values; None where nothing is."""
        analysis = self.analysis(table)
        if analysis is None:
            return None
        found = (
            analysis.columns.get(attribute) if isinstance(attribute, int) else analysis.expressions.get(attribute.name)
        )
        if found is None:
            return None
        known = self._columns.get((table.storage, attribute))
        if known is None or known[0] is not analysis:
            column = table.columns[attribute - 1] if isinstance(attribute, int) else attribute.column
            known = analysis, KnownColumn(column, found, analysis.rows)
            self._columns[table.storage, attribute] = known
        return known[1]

    def look(self) -> None:
        """Compare the tables that plans were made for with what they are now."""
        for storage, planned in self._planned_rows.items():
            now = max(float(self._view.row_count(storage).rows), FEW_ROWS)
            before = max(planned, FEW_ROWS)
            if not before / DRIFT <= now <= before * DRIFT:
                self._renew()
                return

    def _renew(self) -> None:
        self.version += 1
        self._planned_rows.clear()

    def forget(self, storages: set[int]) -> None:
        """Keep nothing of other storages than these, which tables have."""
        for kept in (self._own, self._stored, self._asked, self._looked_at, self._looks, self._planned_rows):
            for storage in kept.keys() - storages:
                del kept[storage]
        for storage, attribute in list(self._columns):
            if storage not in storages:
                del self._columns[storage, attribute]


def _differs(before: Analysis | None, after: Analysis | None) -> bool:
    """Whether a plan might be another one with what is known now."""
    if before is None or after is None or before.columns.keys() != after.columns.keys():
        return True
    if before.expressions.keys() != after.expressions.keys():
        return True
    for number, column in after.columns.items():
        old = before.columns[number]
        distinct = [
            max(each.distinct if each.distinct >= 0 else -each.distinct * analysis.rows, 1.0)
            for each, analysis in ((old, before), (column, after))
        ]
        if max(distinct) > DRIFT * min(distinct) or abs(old.nulls - column.nulls) > 1 / DRIFT:
            return True
    return False


class NoStatistics:
    """Every table looks alike; for tests and for plans made before there is a view."""

    def rows(self, table: Table) -> float:
        """The default."""
        return ROWS_DEFAULT

    def column(self, table: Table, attribute: int | IndexedExpression) -> KnownColumn | None:
        """Nothing."""
        return None
