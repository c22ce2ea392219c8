"""An in-memory cache of short key ranges of a table's rows, which writes update instead of invalidating.

Reading 100 rows by primary key from RocksDB costs 1 µs per row. After a write, it also needs the buffered events
written and a new iterator. Such a scan therefore keeps its rows in pages (`storage.cache.pages.RowPage`), where the
next one finds them without RocksDB. `storage.cache.read_cache` applies each write to its page. If writes invalidated
pages, a table that is both read by range and updated would gain nothing.

Hot path. Guarded by `python -m loadtest.operators`.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Protocol

from storage.cache.pages import AFTER_VERSIONS, RowPage
from storage.cache.read_cache import CachedStore
from storage.store import Scan

ROWS_MIN = 16
"""A scan caches nothing until it has found this many rows. Shorter ones gain little, and would make tiny pages."""

ROWS_MAX = 1024
"""A scan caches nothing after this many rows, so that one long scan does not fill the cache."""


class RangeStore(CachedStore, Protocol):
    """The part of `storage.mvcc.store.VersionedStore` that `RangeScan` uses."""

    def scan_without_row_pages(self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False) -> Scan: ...


class RangeScan:
    """A forward scan of the visible rows of one table with low <= key < high, using and filling the row pages.

    From the first key that no page covers, one ordinary scan reads all the rest. A seek for each gap between pages
    would cost more than the pages save.
    """

    __slots__ = ("_count", "_high", "_low", "_newest", "_rest", "_snapshot", "_store", "done")

    def __init__(self, store: RangeStore, low: bytes, high: bytes, snapshot: int) -> None:
        self._store = store
        self._low = low  # advances with the scan
        self._high = high
        self._snapshot = snapshot
        self._rest: Scan | None = None
        self._newest = 0  # newest commit timestamp when `_rest` began
        self._count = 0  # rows returned so far
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` more (key, value) pairs in key order.

        A short or empty result does not mean that the scan has ended; check `done`.
        """
        store = self._store
        if self._rest is None:
            found = self._known(limit)
            if found or self.done:
                self._count += len(found)
                return found
            self._rest = store.scan_without_row_pages(self._low, self._high, self._snapshot)
            self._newest = store.first_live_keys.newest
        found = self._rest.fetch(limit)
        self.done = self._rest.done
        self._count += len(found)
        if found or self.done:
            low, self._low = self._low, self._high if self.done else found[-1][0] + AFTER_VERSIONS
            is_newest = self._newest == store.first_live_keys.newest <= self._snapshot and not store.layers
            if is_newest and ROWS_MIN <= self._count <= ROWS_MAX:
                store.cache.keep_rows(low, self._low, self._newest, found)
        return found

    def _known(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` pairs from consecutive pages, and advance the scan."""
        found: list[tuple[bytes, bytes]] = []
        pages, low, high = self._store.cache.row_pages(self._low), self._low, self._high
        while pages is not None and low < high and len(found) < limit:
            page = pages.at(low)
            if not isinstance(page, RowPage) or page.since > self._snapshot:
                break
            keys = page.keys
            start, stop, low = bisect_left(keys, low), bisect_left(keys, high), page.high
            if stop - start > limit - len(found):
                stop = start + limit - len(found)
                low = keys[stop - 1] + AFTER_VERSIONS
            found += zip(keys[start:stop], page.values[start:stop], strict=True)
        self._low, self.done = low, low >= high
        return found
