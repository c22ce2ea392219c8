"""Row counts and logical sizes at the frontier of a storage view, which maintains them as it writes events."""

from __future__ import annotations

from collections.abc import Generator

from rocksdict import WriteBatch

from storage.catalog.catalog import Catalog
from storage.catalog.databases import Catalogs
from storage.catalog.objects import Table
from storage.encoding import keys
from storage.encoding.versions import write_batch
from storage.mvcc.catalog_history import AppliedEvents
from storage.mvcc.garbage import GarbageCollector
from storage.mvcc.logical_sizes import Sizes, VersionBytes, database_bytes
from storage.mvcc.row_counts import RowCount, RowCounts, RowWrites, SavedWrites


class TableSizes:
    """The sizes of the tables and indexes that a storage view stores."""

    def __init__(
        self, view: AppliedEvents, garbage: GarbageCollector, row_counts: RowCounts, sizes: VersionBytes
    ) -> None:
        self._view = view
        self._written_database = view.written_database  # events are counted when they are written
        self._garbage = garbage
        self._row_counts = row_counts
        self._sizes = sizes
        self.restore_writes = row_counts.restore_writes

    def row_count(self, storage: int) -> RowCount:
        """Return the row and change counts of the table with this storage id as of the last event, without a scan."""
        self._written_database()
        return self._row_counts[storage]

    def row_writes(self, storage: int) -> RowWrites:
        """Return the row writes to a storage id."""
        self._written_database()
        return self._row_counts.writes(storage)

    def row_writes_in(self, catalog: Catalog) -> RowWrites:
        """Return a database's row writes, including those to dropped tables."""
        self._written_database()
        storages = [item.storage for item in catalog.all_of(Table)]
        return self._row_counts.writes_in(catalog.database_oid, storages)

    def saved_writes(self) -> SavedWrites:
        """Return all row writes, which the next process passes to `restore_writes`."""
        self._written_database()
        return self._row_counts.saved_writes()

    def rows_at(self, storage: int, snapshot: int) -> int | None:
        """Return the exact number of rows at a snapshot, or None if counting them requires a scan."""
        return self.row_count(storage).rows if snapshot == self._view.snapshot else None

    def measure_sizes(self) -> Generator[None, None, Sizes]:
        """Start measuring the bytes in the keys and values of the live rows and index entries, as of this call.

        The generator yields every few milliseconds, and events may be applied in between. It reads each version that
        has been superseded but is not yet in the history store (`storage.mvcc.logical_sizes`), but no table.
        """
        self._written_database()
        return self._garbage.measure_sizes(self._view.snapshot)

    def measure_databases(self, catalogs: Catalogs) -> Generator[None, None, dict[int, int]]:
        """Return the logical size in bytes of each database, by OID. Yields every few milliseconds."""
        sizes = yield from self.measure_sizes()
        return {oid: database_bytes(catalog, sizes) for oid, catalog in catalogs.by_database.items()}

    def version_bytes(self) -> Sizes:
        """Return the bytes in the versions outside the history store, by table or index, without any read."""
        self._written_database()
        return self._sizes.outside_history()

    def estimate_bytes(self, storage: int) -> int:
        """Return a table's logical size without a read, from the mean size of versions outside the history store."""
        rows = self.row_count(storage).rows
        return self._sizes.estimate(keys.prefix(storage, 0), rows)

    def count_rows(self, storage: int) -> int:
        """Count the rows of a storage id at the frontier by scanning them, at about a million per second.

        `row_count` returns the maintained count without a scan.
        """
        low = keys.prefix(storage, 0)
        scan = self._view.store.scan(low, keys.successor(low), self._view.snapshot)
        rows = 0
        while not scan.done:
            rows += len(scan.fetch(1024))
        return rows

    def recount(self, catalogs: Catalogs) -> None:
        """Compute the row counts and sizes anew by reading all rows, after the caller has written to RocksDB itself."""
        self.count_all_rows(catalogs)
        self._sizes.recount(self._view.snapshot)

    def count_all_rows(self, catalogs: Catalogs) -> None:
        """Initialize the row counts of a storage view created by a release without them."""
        for storage in (*[table.storage for table in catalogs.tables()], *catalogs.first.database.reserved_storage):
            self._row_counts.set(storage, self.count_rows(storage))
        batch = WriteBatch(raw_mode=True)
        for key, value in self._row_counts.take_records():
            batch.put(key, value)
        write_batch(self._written_database(), batch)
