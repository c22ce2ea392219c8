"""Table statistics for the planner: row counts and column value distributions.

Rows are counted as they are written (`storage.mvcc.row_counts`). Value distributions come from samples. ANALYZE stores
its results as ordinary rows in a reserved statistics relation, so they are replicated through the journal. In addition,
one node samples a table after many changes (`frontend.services.jobs.auto_analyze`). The newer result is used.

Cached plans suit the table sizes that they were made for. `version` changes when a table has grown or shrunk
severalfold or its value distribution has changed. Each plan for that table is then rebuilt on its next use.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Protocol

import msgspec

from frontend.evaluation.system_information import TableActivity
from frontend.sql.planner.auto_statistics import AutoAnalysis, AutoStatistics
from frontend.sql.planner.sampling import Analysis, IndexedExpression, KnownColumn
from frontend.transaction.write_buffer import UNCHECKED
from journal.event import LockStrength
from storage.catalog.objects import STATISTICS_STORAGE_ID, Table, is_temporary
from storage.encoding.keys import prefix
from storage.encoding.rows import encode_row, row_decoder

if TYPE_CHECKING:
    from pathlib import Path

    from frontend.transaction.transaction import Transaction
    from storage.catalog.dependencies import CatalogDependencies
    from storage.local.temporary_tables import TemporaryStore
    from storage.tables import Tables

ROWS_DEFAULT = 1000.0
FEW_ROWS = 1000.0
"""Smaller tables count as having this many rows when deciding whether cached plans are stale."""

DRIFT = 3.0
"""The factor by which a row count or distinct count must change to invalidate cached plans."""

ANALYZED_ROWS_MIN = 500
"""Smaller tables are not analyzed automatically, because the row count is enough to plan them."""

CHANGED_SHARE = 0.2
"""The fraction of a table's rows that must have changed before it is automatically analyzed again."""

_OID_INT8, _OID_BYTEA = 20, 17
_decode = row_decoder([_OID_INT8, _OID_BYTEA], [None, None])
_encode_analysis = msgspec.msgpack.Encoder().encode
_decode_analysis = msgspec.msgpack.Decoder(Analysis).decode


class TableStatistics(Protocol):
    """The statistics interface that the planner uses."""

    def rows(self, table: Table) -> float:
        """Return the table's row count, at least 1."""

    def column(self, table: Table, attribute: int | IndexedExpression) -> KnownColumn | None:
        """Return the statistics of a column or index expression, or None if there are none."""


def statistics_key(table: Table) -> bytes:
    """Return the storage key of a table's statistics.

    A temporary table keeps them in its own storage, under an index number that no real index can have.
    """
    if is_temporary(table.oid):
        return prefix(table.storage, 0xFFFF)
    return prefix(STATISTICS_STORAGE_ID, 0) + table.oid.to_bytes(4, "big")


def record(transaction: Transaction, table: Table, analysis: Analysis) -> None:
    """Store the result of ANALYZE as part of the transaction, which fails if `forget_columns` commits first."""
    transaction.reads.ranges.append((key := statistics_key(table), key + b"\1"))
    transaction.put(key, encode_row([analysis.rows, _encode_analysis(analysis)]), UNCHECKED)


def stored_for_update(transaction: Transaction, table: Table) -> Analysis | None:
    """Return the table's stored statistics, if any. Concurrent changes to them then wait or conflict."""
    key = statistics_key(table)
    if not is_temporary(table.oid):
        transaction.lock(key + b"\0", int(LockStrength.EXCLUSIVE))  # It lies in the range that `record` reads.
    if (data := transaction.get(key)) is None:
        return None
    rows, encoded = _decode(data)
    return Analysis(rows) if encoded is None else _decode_analysis(encoded)


def forget_columns(transaction: Transaction, table: Table, numbers: set[int]) -> None:
    """Remove the stored statistics of rewritten columns, and of all expressions, because they quote former values."""
    data = transaction.get(key := statistics_key(table))
    if not is_temporary(table.oid):
        transaction.lock(key + b"\0", int(LockStrength.EXCLUSIVE))  # It lies in the range that `record` reads.
        transaction.put(key, data or b"", UNCHECKED)  # This replaces the result of an ANALYZE that commits first.
    if data is not None and (encoded := _decode(data)[1]) is not None:
        old = _decode_analysis(encoded)
        record(transaction, table, Analysis(old.rows, {n: each for n, each in old.columns.items() if n not in numbers}))


class Statistics:
    """Statistics for the tables of one storage view and for the node's temporary tables.

    Args:
        directory: Where the results of automatic ANALYZE are saved. None keeps them only in memory.

    Attributes:
        version: Incremented when some cached plans should be discarded (see `are_current`).
        erasure_count: Incremented when all of them must be.
    """

    def __init__(self, view: Tables, temporary: TemporaryStore, directory: Path | None = None) -> None:
        self._view = view
        self._row_count = view.sizes.row_count
        self._temporary = temporary
        self.version = self.erasure_count = 0
        self._renewed: dict[int, int] = {}  # by storage id: the first version with the table's present statistics
        self._automatic = AutoStatistics(view, directory)
        # by storage id: the result of ANALYZE, encoded and decoded
        self._stored: dict[int, tuple[bytes, Analysis]] = {}
        self._by_snapshot: dict[
            int, tuple[int, Analysis | None]
        ] = {}  # by storage id: (snapshot, analysis at that snapshot)
        # by storage id: the change count at the last analysis (`storage.mvcc.row_counts`)
        self._changes_at_analysis: dict[int, int] = {}
        self._columns: dict[tuple[int, int | IndexedExpression], tuple[Analysis, KnownColumn]] = {}
        self._planned_rows: dict[int, float] = {}  # by storage id: the row count that cached plans assumed

    def analysis(self, table: Table) -> Analysis | None:
        """Return the table's newest analysis, or None if it has never been analyzed."""
        snapshot = self._view.snapshot
        if is_temporary(table.oid):
            return self._newest(table, snapshot)
        asked = self._by_snapshot.get(table.storage)
        if asked is not None and asked[0] == snapshot:  # usually a repeated call for the same statement
            return asked[1]
        found = self._newest(table, snapshot)
        self._by_snapshot[table.storage] = snapshot, found
        if asked is not None and found is not asked[1] and _differs(asked[1], found):  # ANALYZE has run on some node
            self._renew(table.storage)
        return found

    def _newest(self, table: Table, snapshot: int) -> Analysis | None:
        key, storage = statistics_key(table), table.storage
        data = self._temporary.get(key, snapshot)
        automatic = [] if is_temporary(table.oid) else self._automatic.results(storage)
        manual = self._temporary.get_version(key, snapshot) if automatic and data is not None else None
        if automatic and (manual is None or manual[0] <= automatic[-1].snapshot):
            # Nodes may count changes from different origins. With the maximum, they do not keep analyzing in turn.
            self._changes_at_analysis[storage] = max([each.changes for each in automatic])
            self._stored.pop(storage, None)
            return automatic[-1].analysis
        if data is None:
            return None
        known = self._stored.get(storage)
        if known is None or known[0] != data:
            rows, encoded = _decode(data)
            known = data, Analysis(rows) if encoded is None else _decode_analysis(encoded)
            self._stored[storage] = known
            self._changes_at_analysis[storage] = self._row_count(storage).changes
        return known[1]

    def analyzed_rows(self, table: Table) -> int | None:
        """Return the row count to show in pg_class, or None if the table has never been analyzed."""
        analysis = self.analysis(table)
        if analysis is None or is_temporary(table.oid):
            return None if analysis is None else analysis.rows
        return self._row_count(table.storage).rows

    def activity(self, table: Table) -> TableActivity:
        """Return a table's row count, write counters and analyze history."""
        if is_temporary(table.oid):
            return TableActivity(self._temporary.count(table.storage, 0))
        view = self._view
        rows, changes = view.sizes.row_count(table.storage)
        self.analysis(table)  # pick up a new ANALYZE result, possibly from another node
        analyzed = view.store.get_version(statistics_key(table), view.snapshot)
        automatic = self._automatic.results(table.storage)
        return TableActivity(
            rows,
            *view.sizes.row_writes(table.storage),
            max(changes - self._changes_at_analysis.get(table.storage, 0), 0),
            analyzed[0] if analyzed is not None and analyzed[1] else None,
            automatic[-1].finished_us if automatic else None,
            automatic[-1].count if automatic else 0,
        )

    def needs_auto_analyze(self, table: Table) -> bool:
        """Check whether a table should be analyzed automatically.

        It should if it has at least `ANALYZED_ROWS_MIN` rows, and either has never been analyzed or more than the
        fraction `CHANGED_SHARE` of its rows have changed since.
        """
        rows, changes = self._row_count(table.storage)
        if rows < ANALYZED_ROWS_MIN:
            return False
        known = self.analysis(table)
        if known is None or any(each.values and not each.type for each in known.columns.values()):
            return True
        # ANALYZE does not store the change count, so only the row count reveals changes from before this node started.
        changed = max(changes - self._changes_at_analysis.get(table.storage, 0), abs(rows - known.rows))
        return changed > rows * CHANGED_SHARE

    def note(self, table: Table, analysis: Analysis, snapshot: int, changes: int) -> bytes:
        """Record the result of an automatic ANALYZE on this node, and return it encoded for publication.

        Args:
            snapshot, changes: The commit timestamp at which the table was read, and its change count at that time.
        """
        before = self.analysis(table)
        count = max([each.count for each in self._automatic.results(table.storage)], default=0) + 1
        result = AutoAnalysis(analysis, snapshot, changes, time.time_ns() // 1000, count)
        data = self._automatic.keep(table.storage, result)
        del self._by_snapshot[table.storage]
        if _differs(before, self.analysis(table)):
            self._renew(table.storage)
        return data

    def rows(self, table: Table) -> float:
        """Return the table's row count, at least 1, and remember it for detecting stale plans."""
        if is_temporary(table.oid):
            return max(float(self._temporary.count(table.storage, 0)), 1.0)
        rows = max(float(self._row_count(table.storage).rows), 1.0)
        self._planned_rows.setdefault(table.storage, rows)
        return rows

    def column(self, table: Table, attribute: int | IndexedExpression) -> KnownColumn | None:
        """Return the statistics of a column or index expression, or None if there are none."""
        analysis = self.analysis(table)
        if analysis is None:
            return None
        found = (
            analysis.columns.get(attribute) if isinstance(attribute, int) else analysis.expressions.get(attribute.name)
        )
        if found is None:
            return None
        column = table.columns[attribute - 1] if isinstance(attribute, int) else attribute.column
        if not found.describes(column):
            return None
        known = self._columns.get((table.storage, attribute))
        if known is None or known[0] is not analysis:
            known = analysis, KnownColumn(column, found, analysis.rows)
            self._columns[table.storage, attribute] = known
        return known[1]

    def check_row_count_drift(self) -> None:
        """Invalidate cached plans if a table has grown or shrunk by more than the factor `DRIFT` since planning."""
        for storage, planned in list(self._planned_rows.items()):
            now = max(float(self._row_count(storage).rows), FEW_ROWS)
            before = max(planned, FEW_ROWS)
            if not before / DRIFT <= now <= before * DRIFT:
                self._renew(storage)

    def _renew(self, storage: int) -> None:
        self._renewed[storage] = self.version + 1
        self.version += 1
        self._planned_rows.pop(storage, None)

    def are_current(self, version: int, dependencies: CatalogDependencies) -> bool:
        """Check whether the statistics of an earlier `version` still suit the tables that a plan has looked up."""
        return version == self.version or not any(
            isinstance(each, Table) and self._renewed.get(each.storage, 0) > version for each in dependencies.results()
        )

    def erase(self, before_us: int) -> None:
        """Discard the samples from before a timestamp, after the storage view has deleted its own. Raises OSError."""
        self._automatic.erase(before_us)
        for cache in (self._stored, self._by_snapshot, self._columns, self._planned_rows):
            cache.clear()
        self.erasure_count += 1
        self.version += 1

    def forget(self, storages: set[int]) -> None:
        """Discard the state of all storage ids except `storages`, the ones that tables still use."""
        self._automatic.forget(storages)
        for kept in (self._stored, self._by_snapshot, self._changes_at_analysis, self._planned_rows, self._renewed):
            for storage in kept.keys() - storages:
                del kept[storage]
        for storage, attribute in list(self._columns):
            if storage not in storages:
                del self._columns[storage, attribute]


def _differs(before: Analysis | None, after: Analysis | None) -> bool:
    """Check whether the statistics have changed enough that a plan might change."""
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
    """Default statistics for every table. Used in tests and for plans made before a storage view exists."""

    def rows(self, table: Table) -> float:
        """Return `ROWS_DEFAULT`."""
        return ROWS_DEFAULT

    def column(self, table: Table, attribute: int | IndexedExpression) -> KnownColumn | None:
        """Return None, since there are no column statistics."""
        return None
