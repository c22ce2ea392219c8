"""Cache pages: a few hundred consecutive rows or index entries, packed column by column.

`storage.cache.column_pages` uses them for tables, and `storage.cache.index_pages` for index key ranges.
`storage.cache.row_pages` has pages of whole rows, which are not packed.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import msgspec

PAGE_ROWS = 256

COLUMN_BYTES_MAX = 64 << 10
"""Size limit for one packed column of a page. `storage.cache.column_pages` allows some wider ones."""

PAGE_BYTES = 500
"""Python's memory overhead for a page, excluding its columns."""

ROW_BYTES = 90
"""Python's memory overhead for a row in a `RowPage`, excluding its key and value."""

AFTER_VERSIONS = b"\xff" * 9
"""Appended to a key, gives a bound that sorts after all versions of that key."""

pack = msgspec.msgpack.Encoder().encode
unpack: Callable[[bytes], list[Any]] = msgspec.msgpack.Decoder().decode


class Page:
    """The cached rows of one key range.

    Attributes:
        low, high: The page holds all rows with low <= key < high.
        since: Commit timestamp (µs) from which the page is valid.
        count: Number of rows.
        widths: Number of stored columns in the shortest and in the longest row. Values of columns added after a row was
            written are not cached: they come from each reader's table definition, which may be uncommitted and never
            become visible to other transactions.
        row_bytes: Bytes in the keys and values of the rows, for metering. Not set for a page of index entries.
        columns: Packed column values, by attribute number - 1.
    """

    __slots__ = ("columns", "count", "high", "low", "row_bytes", "since", "widths")

    def __init__(self, low: bytes, high: bytes, since: int, count: int, widths: tuple[int, int] = (0, 0)) -> None:
        self.low = low
        self.high = high
        self.since = since
        self.count = count
        self.widths = widths
        self.row_bytes = 0
        self.columns: dict[int, bytes] = {}

    @property
    def bytes(self) -> int:
        """Return the estimated memory use of the page in bytes."""
        return PAGE_BYTES + sum(map(len, self.columns.values()))


class RowPage(Page):
    """The cached whole rows of one key range. They are not packed, so that a write can change one in place.

    Attributes:
        keys, values: Those of the rows, in key order.
    """

    __slots__ = ("keys", "values")

    def __init__(self, low: bytes, high: bytes, since: int, pairs: Sequence[tuple[bytes, bytes]]) -> None:
        super().__init__(low, high, since, len(pairs))
        self.keys = [key for key, _ in pairs]
        self.values = [value for _, value in pairs]

    def write(self, key: bytes, value: bytes, commit_ts: int) -> int:
        """Insert, replace or (if `value` is empty) delete a row, and return the growth in bytes.

        The page is then valid only from `commit_ts`.
        """
        keys, values = self.keys, self.values
        place = bisect_left(keys, key)
        growth = 0
        if place < len(keys) and keys[place] == key:
            growth -= len(keys.pop(place)) + len(values.pop(place)) + ROW_BYTES
        if value:
            keys.insert(place, key)
            values.insert(place, value)
            growth += len(key) + len(value) + ROW_BYTES
        self.since = commit_ts
        return growth


class Pages:
    """The cached pages of one table or index, in key order.

    Attributes:
        bytes: Estimated memory use of the pages.
        asked: Counter value at the last access, for LRU eviction.
        is_kept: The object is still in the cache, where new scans find it and writes invalidate its pages. A scan that
            continues after eviction still gets the rows of its snapshot.
    """

    __slots__ = ("_pages", "_starts", "asked", "bytes", "is_kept")

    def __init__(self) -> None:
        self._starts: list[bytes] = []
        self._pages: list[Page] = []
        self.bytes = 0
        self.asked = 0
        self.is_kept = True

    def at(self, key: bytes) -> Page | None:
        """Return the page whose key range contains `key`, or None."""
        place = bisect_right(self._starts, key) - 1
        return self._pages[place] if place >= 0 and key < self._pages[place].high else None

    def start_after(self, key: bytes, high: bytes) -> bytes:
        """Return the lower bound of the first page that starts after `key`, or `high` if that is smaller."""
        place = bisect_right(self._starts, key)
        return min(self._starts[place], high) if place < len(self._starts) else high

    def before(self, key: bytes) -> Page | None:
        """Return the page that covers the keys immediately below `key`, or None."""
        place = bisect_left(self._starts, key) - 1
        return self._pages[place] if place >= 0 and key <= self._pages[place].high else None

    def end_before(self, key: bytes) -> bytes:
        """Return the upper bound of the last page below `key`, or b"". Use it when `before` returns None."""
        place = bisect_left(self._starts, key) - 1
        return self._pages[place].high if place >= 0 else b""

    def put(self, page: Page) -> None:
        """Insert a page. Its key range must not overlap any cached page."""
        place = bisect_left(self._starts, page.low)
        self._starts.insert(place, page.low)
        self._pages.insert(place, page)
        self.bytes += page.bytes

    def evict(self) -> list[Page]:
        """Mark the pages as evicted and return them for the caller to free incrementally.

        Freeing thousands of pages in one step would stall other sessions.
        """
        self.is_kept = False
        pages, self._pages, self._starts = self._pages, [], []
        return pages

    def forget(self, key: bytes) -> int:
        """Invalidate the page that covers a written key. Return the number of bytes freed, 0 if there is none."""
        place = bisect_right(self._starts, key) - 1
        if place < 0 or key >= self._pages[place].high:
            return 0
        del self._starts[place]
        size = self._pages.pop(place).bytes
        self.bytes -= size
        return size


class UnfinishedScan(NamedTuple):
    """The arguments of a `ColumnScan` that has not reached the end of its table."""

    high: bytes
    places: Sequence[int]
    added: Sequence[Any]
