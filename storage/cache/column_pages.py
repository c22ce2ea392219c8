"""An in-memory columnar cache of whole tables, filled by full scans for use by later ones.

Iterating over a table in RocksDB costs 1 µs per row and decoding a row 0.4 µs, regardless of which columns are needed.
A full scan therefore caches the columns that it reads, packed in pages of a few hundred rows. The next scan decodes
only those columns, at 0.05 µs per value.

    table   ├── page ──┼── page ──┼── (written) ──┼── page ──┤     in key order; each page covers a key range
                                       └─ read from RocksDB and cached again

Pages hold the newest state and are invalidated as soon as an event writes within their key range
(`storage.cache.read_cache`).
Each page records the commit timestamp from which it is valid, so that older snapshots do not use it. Uncached ranges
are read with an ordinary scan.

**Forked workers.** A long statement continues in a forked worker, and what the worker reads is lost when it exits. The
node process therefore finishes reading such tables when it is idle (`ReadAhead`), so that the next scan is fast enough
not to need a worker.

Hot path: a page costs a few µs in addition to its values. Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Any

from storage.cache.pages import (
    AFTER_VERSIONS,
    COLUMN_BYTES_MAX,
    PAGE_BYTES,
    PAGE_ROWS,
    Page,
    UnfinishedScan,
    pack,
    unpack,
)
from storage.cache.read_cache import CachedStore
from storage.encoding.keys import PREFIX_LENGTH
from storage.encoding.rows import decode_stored
from storage.optimizations import ENABLED
from storage.store import Scan
from storage.waiting import ReadFailed

Row = tuple[Any, ...]

WIDE_COLUMN_BYTES_MAX = 1 << 20
"""Size limit for a wide column of a page, which is one above `COLUMN_BYTES_MAX`, as most jsonb columns are."""

WIDE_SHARE_MAX = 0.5
"""Wide columns are cached only while their table has less than this share of the cache."""


def size_of(pairs: Iterable[tuple[bytes, bytes]]) -> int:
    """Return the number of bytes in the keys and values."""
    return sum(map(len, chain.from_iterable(pairs)))


def _whole_size(scan: Scan, pairs: list[tuple[bytes, bytes]]) -> int:
    """Return `size_of` a scan's last batch, with the large values that it has skipped, so that metering is the same."""
    return size_of(pairs) + getattr(scan, "skipped_bytes", 0)


def columns_of(rows: list[list[Any]], places: Sequence[int], added: Sequence[Any]) -> list[list[Any]]:
    """Return one list of values per wanted column of the decoded `rows`. Short rows are padded in place.

    Args:
        places: Zero-based positions of the wanted columns (attribute number - 1).
        added: For every column of the table, its value in rows written before the column was added.
    """
    width = len(added)
    for row in rows:
        if len(row) < width:
            row.extend(added[len(row) :])
    return [[row[place] for row in rows] for place in places]


class RowScan:
    """An uncached table scan that returns batches of rows with only selected columns, in place of a `ColumnScan`."""

    __slots__ = ("_added", "_places", "_scan", "done", "fetched_bytes", "resume")

    def __init__(self, scan: Scan, places: Sequence[int], added: Sequence[Any]) -> None:
        self._scan = scan
        self._places = places
        self._added = added
        self.done = False
        self.fetched_bytes = 0
        self.resume = b""

    def fetch(self) -> Iterable[Row]:
        """Return the next few hundred rows, as tuples of the selected columns.

        The result may be empty before the end of the scan; check `done`.
        """
        return zip(*self.fetch_columns(), strict=True)

    def fetch_columns(self) -> list[list[Any]]:
        """Return the same as `fetch`, as one list for each column."""
        pairs = self._scan.fetch(PAGE_ROWS)
        self.done, self.fetched_bytes = self._scan.done, _whole_size(self._scan, pairs)
        if pairs:
            self.resume = pairs[-1][0] + AFTER_VERSIONS
        rows = [decode_stored(value) for _, value in pairs]
        return columns_of(rows, self._places, self._added)


class ColumnScan:
    """A full table scan that returns selected columns as msgpack decodes them, using and filling the page cache.

    Args:
        low, high: The table's key prefix and the exclusive upper bound of its keys, or a part of that range.
        places: Zero-based positions of the wanted columns (attribute number - 1).
        added: For every column of the table, its value in rows written before the column was added.

    Attributes:
        fetched_bytes: Bytes in the keys and whole values of the rows that the last `fetch` returned.
        resume: A `low` with which a new scan would return the rows that this one has not returned yet.
    """

    def __init__(
        self,
        store: CachedStore,
        low: bytes,
        high: bytes,
        snapshot: int,
        places: Sequence[int],
        added: Sequence[Any],
    ) -> None:
        self._store = store
        self._high = high
        self.snapshot = snapshot
        self._places = places
        self._added = added
        self.table = table = low[:PREFIX_LENGTH]
        self._pages = store.cache.pages(table)
        store.cache.begun[table] = UnfinishedScan(high, places, added)
        self._at = self.resume = low  # start of the next page, or end of `_rest`
        self._rest: Scan | None = None  # scan of an uncached key range
        self.done = False
        self.fetched_bytes = 0

    def fetch(self) -> Iterable[Row]:
        """Return the next few hundred rows. The result may be empty before the end; check `done`."""
        return zip(*self.fetch_columns(), strict=True)

    def fetch_columns(self) -> list[list[Any]]:
        """Return the same as `fetch`, as one list for each column."""
        if self._rest is not None:
            return self._read_rest(self._rest)
        store, snapshot, at = self._store, self.snapshot, self._at
        page = self._pages.at(at)
        if page is not None and page.low == at and page.high <= self._high and page.since <= snapshot:
            columns = self._known(page)
            if columns is not None:
                self.fetched_bytes = page.row_bytes
                self._go_to(page.high)
                return columns
            if self.has_room():
                return self._complete(page)
        elif page is None and store.first_live_keys.newest <= snapshot and not store.layers and self.has_room():
            return self._fill(at, self._pages.start_after(at, self._high))
        end = self._pages.start_after(at, self._high) if page is None else min(page.high, self._high)
        return self._read_rest(store.dedicated_scan(at, end, snapshot, places=self._places), end)

    def _known(self, page: Page) -> list[list[Any]] | None:
        """Return the wanted columns from a cached page, or None if one must be read from RocksDB.

        A column that was added after all rows of the page were written is filled in from `added`.
        """
        columns: list[list[Any]] = []
        for place in self._places:
            packed = page.columns.get(place)
            if packed is not None:
                columns.append(unpack(packed))
            elif place >= page.widths[1]:
                columns.append([self._added[place]] * page.count)
            else:
                return None
        return columns

    def has_room(self) -> bool:
        """Check whether the cache can take another page of this table."""
        return self._store.cache.has_room(self._pages, PAGE_BYTES + PAGE_ROWS * len(self._places))

    def _go_to(self, at: bytes) -> None:
        self._at = self.resume = at
        if at >= self._high:
            self.done = True
            self._store.cache.begun.pop(self.table, None)

    def _decode(self, scan: Scan, pairs: list[tuple[bytes, bytes]]) -> list[list[Any]]:
        self.fetched_bytes = _whole_size(scan, pairs)
        if pairs:
            self.resume = pairs[-1][0] + AFTER_VERSIONS
        return [decode_stored(value) for _, value in pairs]

    def _read_rest(self, rest: Scan, end: bytes | None = None) -> list[list[Any]]:
        """Return the next rows of an uncached key range. `end` is its upper bound, given on the first call."""
        if end is not None:
            self._rest, self._at = rest, end
        rows = self._decode(rest, rest.fetch(PAGE_ROWS))
        if rest.done:
            self._rest = None
            self._go_to(self._at)
        return columns_of(rows, self._places, self._added)

    def _fill(self, low: bytes, end: bytes) -> list[list[Any]]:
        """Read one page of rows from an uncached key range at the newest state, and cache it."""
        store = self._store
        newest = store.first_live_keys.newest
        scan = store.dedicated_scan(low, end, self.snapshot, places=self._places)
        pairs = scan.fetch(PAGE_ROWS)
        rows = self._decode(scan, pairs)
        if not scan.done and not pairs:  # a long run of tombstones
            self._rest, self._at = scan, end
            return columns_of([], self._places, self._added)
        widths = {len(row) for row in rows} or {0}
        columns = columns_of(rows, self._places, self._added)
        high = end if scan.done else pairs[-1][0] + AFTER_VERSIONS
        page = Page(low, high, newest, len(pairs), (min(widths), max(widths)))
        page.row_bytes = self.fetched_bytes
        packed = self._packed(columns, page)
        page.columns = packed or {}
        if packed is not None and store.cache.has_room(self._pages, page.bytes):
            store.cache.column_bytes += page.bytes
            self._pages.put(page)
        self._go_to(page.high)
        return columns

    def _complete(self, page: Page) -> list[list[Any]]:
        """Reread the rows of a cached page and add the missing columns to it."""
        cache = self._store.cache
        scan = self._store.dedicated_scan(page.low, page.high, self.snapshot, places=self._places)
        pairs = scan.fetch(2 * PAGE_ROWS)  # more than the page has, even if long values count as several rows
        columns = columns_of(self._decode(scan, pairs), self._places, self._added)
        if scan.done:
            packed = self._packed(columns, page) or {}
            size = sum(map(len, packed.values()))
            if packed and cache.has_room(self._pages, size):
                before = page.bytes
                page.columns |= packed
                cache.column_bytes += page.bytes - before
                self._pages.bytes += page.bytes - before
            self._go_to(page.high)
        else:  # a long run of tombstones
            self._rest, self._at = scan, page.high
        return columns

    def _packed(self, columns: list[list[Any]], page: Page) -> dict[int, bytes] | None:
        """Pack the columns that the page lacks and that all its rows store; return None if they are too large."""
        packed = {
            place: pack(column)
            for place, column in zip(self._places, columns, strict=True)
            if place < page.widths[0] and place not in page.columns
        }
        size = max(map(len, packed.values()), default=0)
        if size <= COLUMN_BYTES_MAX:
            return packed
        is_within_share = self._pages.bytes + size <= self._store.cache.column_bytes_max * WIDE_SHARE_MAX
        return packed if size <= WIDE_COLUMN_BYTES_MAX and is_within_share and ENABLED.wide_columns else None


class ReadAhead:
    """Background prefetch: caches the rest of the tables whose scans continued in a forked worker."""

    def __init__(self, store: CachedStore) -> None:
        self._store = store
        self._scan: ColumnScan | None = None

    def step(self, snapshot: int) -> bool:
        """Cache one more page or free some evicted entries, in a fraction of a millisecond.

        Args:
            snapshot: The newest snapshot.

        Returns:
            False if there was nothing to do.
        """
        cache, scan = self._store.cache, self._scan
        if self._store.first_live_keys.newest > snapshot or self._store.layers:
            return False  # the page could not be cached
        if cache.free_some():
            return True
        if scan is None:
            if not cache.left:
                return False
            table, begun = cache.left.popitem()
            scan = self._scan = ColumnScan(self._store, table, begun.high, snapshot, begun.places, begun.added)
        scan.snapshot = snapshot
        try:
            scan.fetch()
        except ReadFailed:  # Its large values have expired during a long pause. The next query starts anew.
            scan.done = True
        if scan.done or not scan.has_room():
            cache.begun.pop(scan.table, None)
            self._scan = None
        return True
