"""Stretches of an index in memory: what a scan has read of its entries, for the next one.

A list that is sorted by a date reads some hundred entries of its index each time, at 1 to 2 µs in RocksDB. They are kept in the same pages as a table's columns (`storage.cache.column_pages`), which have
keys and values as two of them: 0.1 µs an entry. Scans begin and end anywhere in a page, and go in both directions.

HOT PATH. Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from typing import Any

from storage.cache.pages import AFTER_VERSIONS, COLUMN_BYTES_MAX, PAGE_BYTES, PAGE_ROWS, Page, pack, unpack
from storage.cache.read_cache import CachedStore, Scan

KEYS, VALUES = 0, 1
"""Where a page has them."""


class EntryScan:
    """Visible pairs with low <= key < high, of one index.

    Args:
        place: the prefix of the index's keys.
    """

    __slots__ = ("_high", "_low", "_newest", "_pages", "_rest", "_reverse", "_snapshot", "_store", "_until", "done")

    def __init__(
        self, store: CachedStore, place: bytes, low: bytes, high: bytes, snapshot: int, *, reverse: bool
    ) -> None:
        self._store = store
        self._low = low  # both ends move towards each other
        self._high = high
        self._snapshot = snapshot
        self._reverse = reverse
        self._pages = store.cache.pages(place)
        self._rest: Scan | None = None  # of what is not known
        self._until = b""  # where that ends
        self._newest: int | None = None  # the last event before it began; None: it is not to be kept
        self.done = low >= high

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """As `storage.mvcc.scans.Scan.fetch`."""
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
            high = self._until = min(high, pages.start_behind(low, high) if page is None else page.high)
        newest = store.fronts.newest
        self._newest = newest if newest <= self._snapshot and not store.layers else None
        self._rest = store.scan_apart(low, high, self._snapshot, reverse=reverse)
        return self._read(self._rest, limit)

    def fetch_rows(self, limit: int, decode: Callable[[bytes], list[Any]]) -> list[list[Any]]:
        """As `storage.mvcc.scans.Scan.fetch_rows`."""
        return [decode(value) for _, value in self.fetch(limit)]

    def _read(self, rest: Scan, limit: int) -> list[tuple[bytes, bytes]]:
        """Pairs of which nothing is known. They are kept as long as no event comes in between."""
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
        if self._newest == self._store.fronts.newest:
            self._keep(low, high, found[::-1] if reverse else found)
        return found

    def _keep(self, low: bytes, high: bytes, found: list[tuple[bytes, bytes]]) -> None:
        store, pages = self._store, self._pages
        if pages.at(low) is not None or pages.start_behind(low, high) < high:
            return  # somebody else was faster
        if not store.cache.has_room(pages, PAGE_BYTES):
            return
        packed = [pack([pair[place] for pair in found]) for place in (KEYS, VALUES)]
        page = Page(low, high, store.fronts.newest, len(found))
        page.columns = dict(enumerate(packed))
        if max(map(len, packed)) <= COLUMN_BYTES_MAX and store.cache.has_room(pages, page.bytes):
            store.cache.column_bytes += page.bytes
            pages.put(page)

    def _known(self, page: Page, limit: int) -> list[tuple[bytes, bytes]]:
        """The pairs of a page that are wanted."""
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
