"""The read cache: rows reached through an index, short ranges of index entries, and table columns
(`storage.cache.column_pages`).

Applications such as a web shop read the same rows and the same customer's orders repeatedly. RocksDB caches their
blocks, but finding a row there takes a seek through several files, 5 µs or more. A lookup in this cache takes 0.1 µs.

    get_each, short scans ──keep──▶ TableCache (one per table and index) ──▶ the next reader
                                      ▲
    events, staged writes ──forget────┘  the keys that they write

**Correctness.** The cache holds only the newest state, and an entry is invalidated as soon as an event writes to it.
Readers at older snapshots must not use it:
- A row is cached only if it is not among the recent versions (`storage.cache.recent_writes`). It has then not been
  written since `known_since`, and is valid for that snapshot and all later ones.
- A range records the commit timestamp from which it is valid.
- A page of rows (`storage.cache.row_pages`) is not invalidated. It takes the write, and is valid from that commit on.

Staged writes become visible without passing through `applied`, so publishing them empties the cache (`clear`).

When the memory limit for rows and ranges is reached, all of them are evicted. Evicted entries are freed a few at a
time, on later insertions or when the node is idle, because freeing hundreds of thousands of objects in one step would
stall other sessions.

Hot path: `applied` costs one lookup per write, and `get_each` and short scans check this cache first. Guarded by
tests/storage/bench_storage.py.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

from journal.event import Event
from storage.cache.pages import PAGE_BYTES, PAGE_ROWS, ROW_BYTES, Page, Pages, RowPage, UnfinishedScan
from storage.cache.tombstone_skip import FirstLiveKeys
from storage.encoding import keys
from storage.encoding.large_values import MARK
from storage.optimizations import ENABLED
from storage.store import Scan

ITEM_BYTES = 130
"""Python's memory overhead for a cached row, excluding its key and value."""

RANGE_BYTES = 400
"""Python's memory overhead for a cached range."""

LENGTHS_MAX = 8
"""Maximum number of distinct prefix lengths among the cached ranges of one table or index.

A write finds the ranges to invalidate by the prefixes of its key, so each length costs a lookup per write.
"""

VALUE_BYTES_MAX = 4096
"""Longer rows are not cached: the seek is a small part of the cost of reading them."""

EVENT_WRITES_MAX = 500
"""An event with more writes than this invalidates everything cached for each table and index that it writes."""

FREED_PER_STEP = 20


class CachedRange(NamedTuple):
    """The cached first pairs of the range of all keys with a common prefix.

    Attributes:
        high: Exclusive upper bound of the range.
        since: Commit timestamp (µs) from which the entry is valid.
        pairs: Visible (key, value) pairs in scan order. A tuple, so that Python's garbage collector skips it.
        after: The key at which a scan continues, or None if `pairs` is the whole range.
    """

    high: bytes
    since: int
    pairs: tuple[tuple[bytes, bytes], ...]
    after: bytes | None


class TableCache:
    """The cached rows and short ranges of one table or index.

    Attributes:
        rows: Maps a key without version suffix to its value.
        ranges: One dict for forward scans and one for reverse scans, each keyed by the range's lower bound.
        pages: The pages of whole rows, or None until there is one.
    """

    __slots__ = ("lengths", "pages", "ranges", "rows")

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.ranges: tuple[dict[bytes, CachedRange], dict[bytes, CachedRange]] = ({}, {})
        self.lengths: tuple[int, ...] = ()
        self.pages: Pages | None = None

    def forget(self, key: bytes) -> None:
        """Invalidate the cached row for a written key and every cached range that contains the key."""
        self.rows.pop(key, None)
        for length in self.lengths:
            low = key[:length]
            for ranges in self.ranges:
                ranges.pop(low, None)


class ReadCache:
    """A storage view's cache of the newest rows, short key ranges, and pages of table columns or index entries.

    Args:
        bytes_max: Memory limit for rows and short ranges. 0 disables caching them.
        column_bytes_max: Memory limit for pages.

    Attributes:
        column_bytes: Memory used by pages.
        begun: Column scans in progress, by table prefix.
        is_worker: This process is a forked worker. It caches no more pages, because it exits with its statement.
        left: Column scans that may have continued in a forked worker (see `storage.cache.column_pages.ReadAhead`).
    """

    def __init__(self, bytes_max: int = 0, column_bytes_max: int = 0) -> None:
        self.bytes_max = bytes_max
        self.column_bytes_max = column_bytes_max
        self.column_bytes = 0
        self._bytes = 0
        self._asked = 0
        self._places: dict[bytes, TableCache] = {}
        self._freed: list[dict[bytes, Any] | list[Page]] = []
        self._tables: dict[bytes, Pages] = {}
        self.begun: dict[bytes, UnfinishedScan] = {}
        self.left: dict[bytes, UnfinishedScan] = {}
        self.is_worker = False

    def of(self, key: bytes) -> TableCache:
        """Return the cache of the table or index that `key` belongs to, creating it if necessary."""
        place = key[: keys.PREFIX_LENGTH]
        table_cache = self._places.get(place)
        if table_cache is None:
            table_cache = TableCache()
            if self.bytes_max:
                self._places[place] = table_cache
        return table_cache

    def row_pages(self, key: bytes) -> Pages | None:
        """Return the row pages of the table that `key` belongs to. Unlike `of`, this adds no work to later writes."""
        table_cache = self._places.get(key[: keys.PREFIX_LENGTH])
        return None if table_cache is None else table_cache.pages

    def find_range(self, low: bytes, *, reverse: bool) -> CachedRange | None:
        """Return the cached entry for the range of all keys that start with `low`, or None."""
        table_cache = self._places.get(low[: keys.PREFIX_LENGTH])
        return None if table_cache is None else table_cache.ranges[reverse].get(low)

    def keep_row(self, table_cache: TableCache, key: bytes, value: bytes) -> None:
        """Cache the newest version of a row, unless it is longer than VALUE_BYTES_MAX."""
        if len(value) > VALUE_BYTES_MAX or not ENABLED.row_cache:
            return
        table_cache.rows[key] = value
        self._count(len(key) + len(value) + ITEM_BYTES)

    def keep_range(self, low: bytes, found: CachedRange, *, reverse: bool) -> None:
        """Cache the newest state of the range of all keys that start with `low`, if they are all in one index."""
        if not ENABLED.range_cache or len(low) < keys.PREFIX_LENGTH:
            return
        table_cache = self.of(low)
        if len(low) not in table_cache.lengths:
            if len(table_cache.lengths) >= LENGTHS_MAX:
                return
            table_cache.lengths = (*table_cache.lengths, len(low))
        table_cache.ranges[reverse][low] = found
        self._count(sum([len(key) + len(value) + ITEM_BYTES for key, value in found.pairs]) + RANGE_BYTES)

    def keep_rows(self, low: bytes, high: bytes, since: int, pairs: list[tuple[bytes, bytes]]) -> None:
        """Cache the newest rows of a key range, as far as no page has them yet.

        Pages are added only while the cache is less than half full, so that they do not evict the rows of joins.
        A refused page still counts a little, so that the cache starts anew after many of them and does not keep ranges
        that are no longer read.
        """
        if self.is_worker:
            return
        if 2 * self._bytes >= self.bytes_max:
            self._count(PAGE_BYTES)
            return
        table_cache = self.of(low)
        pages = table_cache.pages = table_cache.pages or Pages()
        size = 0
        while low < high:
            page = pages.at(low)
            if page is None:
                end = pages.start_after(low, high)
                start, stop = bisect_left(pairs, (low,)), bisect_left(pairs, (end,))
                page = RowPage(low, end, since, pairs[start:stop])
                sizes = [*map(len, page.values)]
                if max(sizes, default=0) > VALUE_BYTES_MAX:
                    break
                pages.put(page)
                size += PAGE_BYTES + sum(sizes) + sum(map(len, page.keys)) + ROW_BYTES * len(sizes)
            low = page.high
        self._count(size)

    def _write_to_page(self, pages: Pages, key: bytes, value: bytes, event: Event) -> None:
        page = pages.at(key)
        if not isinstance(page, RowPage):
            return
        if event.more or event.part or value >= MARK or len(value) > VALUE_BYTES_MAX or len(page.keys) > 2 * PAGE_ROWS:
            pages.forget(key)
        else:
            self._count(page.write(key, value, event.commit_ts))

    def _count(self, size: int) -> None:
        self._bytes += size
        if self._bytes > self.bytes_max:
            self._begin_anew()
        self.free_some()

    def free_some(self) -> bool:
        """Free a few evicted entries. Return False if there were none to free."""
        if not self._freed:
            return False
        last = self._freed[-1]
        for _ in range(min(FREED_PER_STEP, len(last))):
            if isinstance(last, dict):
                last.popitem()
            else:
                last.pop()
        if not last:
            self._freed.pop()
        return True

    def _begin_anew(self) -> None:
        for table_cache in self._places.values():
            self._discard(table_cache)
        self._places.clear()
        self._bytes = 0

    def _discard(self, table_cache: TableCache) -> None:
        self._freed += [items for items in (table_cache.rows, *table_cache.ranges) if items]
        if table_cache.pages is not None:
            self._freed.append(table_cache.pages.evict())

    # ── columns ────────────────────────────────────────────────────────────────────────────────────────────────────

    def pages(self, table: bytes) -> Pages:
        """Return the cached pages of the table or index with key prefix `table`, and mark them as just used."""
        pages = self._tables.get(table)
        if pages is None:
            pages = self._tables[table] = Pages()
        self._asked += 1
        pages.asked = self._asked
        return pages

    def has_room(self, pages: Pages, size: int) -> bool:
        """Try to make room for `size` more bytes in `pages`, and return whether they may be cached.

        The least recently used tables are evicted. A table larger than the whole cache is cached only in part: if it
        evicted its own first pages, every scan would miss.
        """
        if self.is_worker:
            return False
        while pages.is_kept and self.column_bytes + size > self.column_bytes_max:
            oldest = min(self._tables, key=lambda table: self._tables[table].asked)
            if self._tables[oldest] is pages:
                return False
            self._forget_table(oldest)
        return pages.is_kept

    def _forget_table(self, table: bytes) -> None:
        pages = self._tables.pop(table, None)
        if pages is not None:
            self.column_bytes -= pages.bytes
            self._freed.append(pages.evict())

    # ── writes ─────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def used_bytes(self) -> int:
        """Return the approximate memory that the cache uses."""
        return self._bytes + self.column_bytes

    def clear(self) -> None:
        """Invalidate the whole cache."""
        self.begun.clear()
        self.left.clear()
        self._begin_anew()
        for table in [*self._tables]:
            self._forget_table(table)

    def applied(self, events: Sequence[Event]) -> None:
        """Invalidate or update the entries that these events or event parts have written. Hot path."""
        places, tables = self._places, self._tables
        if not places and not tables:
            return

        # A key's prefix names its table or index. `places` has the cached rows, ranges and pages of rows by that
        # prefix, and `tables` has the pages of columns.
        length = keys.PREFIX_LENGTH
        for event in events:
            writes = event.writes
            # For a large event, dropping all that is cached of its tables costs less than handling each key.
            if len(writes) > EVENT_WRITES_MAX:
                for place in {key[:length] for key, _, _ in writes}:
                    if place in places:
                        self._discard(places.pop(place))
                    self._forget_table(place)
                continue

            # Otherwise only the entries with the written keys are invalidated. A page of rows takes the write instead.
            for key, value, _ in writes:
                place = key[:length]
                if place in places:
                    table_cache = places[place]
                    table_cache.forget(key)
                    if table_cache.pages is not None:
                        self._write_to_page(table_cache.pages, key, value, event)
                if place in tables:
                    self.column_bytes -= tables[place].forget(key)


class CachedStore(Protocol):
    """The part of `storage.mvcc.store.VersionedStore` that page-caching scans use."""

    cache: ReadCache
    first_live_keys: FirstLiveKeys

    @property
    def layers(self) -> Sequence[object]: ...
    def dedicated_scan(
        self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False, places: Sequence[int] | None = None
    ) -> Scan: ...
