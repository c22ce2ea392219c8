"""An in-memory cache of index key ranges, filled by index scans for use by later ones.

A typical query that lists rows by date reads a few hundred index entries each time, at 1 to 2 µs per entry in RocksDB.
The entries are cached in the same kind of page as table columns (`storage.cache.column_pages`), with keys and values as
the two columns, and then cost 0.1 µs each. Scans can start and end anywhere in a page and run in either direction.

Hot path. Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

from bisect import bisect_left

from storage.cache.pages import AFTER_VERSIONS, COLUMN_BYTES_MAX, PAGE_BYTES, PAGE_ROWS, Page, pack, unpack
from storage.cache.read_cache import CachedStore
from storage.store import Scan

KEYS, VALUES = 0, 1
"""Positions of the keys and the values in `Page.columns`."""


class EntryScan:
    """A scan of the visible entries of one index with low <= key < high, using and filling the page cache.

    Args:
        place: Key prefix of the index.
    """

    __slots__ = ("_high", "_low", "_newest", "_pages", "_rest", "_reverse", "_snapshot", "_store", "_until", "done")

    def __init__(
        self, store: CachedStore, place: bytes, low: bytes, high: bytes, snapshot: int, *, reverse: bool
    ) -> None:
        self._store = store
        self._low = low  # the remaining range shrinks as the scan advances
        self._high = high
        self._snapshot = snapshot
        self._reverse = reverse
        self._pages = store.cache.pages(place)
        self._rest: Scan | None = None  # scan of an uncached key range
        self._until = b""  # where `_rest` ends
        self._newest: int | None = None  # newest commit timestamp when `_rest` began; None: do not cache
        self.done = low >= high

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` more index entries in scan order, as (key, value) pairs.

        A short or empty result does not mean that the scan has ended; check `done`.
        """
        if self.done:
            return []
        limit = min(limit, PAGE_ROWS)
        if self._rest is not None:
            return self._read(self._rest, limit)
        store, pages, low, high, reverse = self._store, self._pages, self._low, self._high, self._reverse
        page = pages.before(high) if reverse else pages.at(low)
        if page is not None and page.since <= self._snapshot:
            return self._known(page, limit)
        if reverse:
            low = self._until = max(low, pages.end_before(high) if page is None else page.low)
        else:
            high = self._until = min(high, pages.start_after(low, high) if page is None else page.high)
        newest = store.first_live_keys.newest
        self._newest = newest if newest <= self._snapshot and not store.layers else None
        self._rest = store.dedicated_scan(low, high, self._snapshot, reverse=reverse)
        return self._read(self._rest, limit)

    def _read(self, rest: Scan, limit: int) -> list[tuple[bytes, bytes]]:
        """Read pairs from an uncached range, and cache them unless an event was applied since its scan began."""
        low, high, reverse = self._low, self._high, self._reverse
        found = rest.fetch(limit)
        if rest.done:
            self._rest = None
        elif not found:
            return found
        if reverse:
            low = self._high = self._until if rest.done else found[-1][0]
        else:
            high = self._low = self._until if rest.done else found[-1][0] + AFTER_VERSIONS
        self.done = self._low >= self._high
        if self._newest == self._store.first_live_keys.newest:
            self._keep(low, high, found[::-1] if reverse else found)
        return found

    def _keep(self, low: bytes, high: bytes, found: list[tuple[bytes, bytes]]) -> None:
        store, pages = self._store, self._pages
        if pages.at(low) is not None or pages.start_after(low, high) < high:
            return  # another scan has already cached part of the range
        if not store.cache.has_room(pages, PAGE_BYTES):
            return
        packed = [pack([pair[place] for pair in found]) for place in (KEYS, VALUES)]
        page = Page(low, high, store.first_live_keys.newest, len(found))
        page.columns = dict(enumerate(packed))
        if max(map(len, packed)) <= COLUMN_BYTES_MAX and store.cache.has_room(pages, page.bytes):
            store.cache.column_bytes += page.bytes
            pages.put(page)

    def _known(self, page: Page, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` pairs in the remaining range from a cached page, and advance the scan."""
        keys, values = unpack(page.columns[KEYS]), unpack(page.columns[VALUES])
        start = bisect_left(keys, self._low) if page.low < self._low else 0
        stop = bisect_left(keys, self._high) if self._high < page.high else len(keys)
        is_all = stop - start <= limit
        if self._reverse:
            start = start if is_all else stop - limit
            self._high = page.low if is_all else keys[start]
        else:
            stop = stop if is_all else start + limit
            self._low = page.high if is_all else keys[stop - 1] + AFTER_VERSIONS
        self.done = self._low >= self._high
        found = [*zip(keys[start:stop], values[start:stop], strict=True)]
        return found[::-1] if self._reverse else found
