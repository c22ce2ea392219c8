"""Pages: some hundred rows or index entries that follow one another, packed column by column.

`storage.cache.column_pages` keeps tables in them, `storage.cache.index_pages` stretches of indexes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import msgspec

PAGE_ROWS = 256

COLUMN_BYTES_MAX = 64 << 10
"""Of one page: long values are not kept."""

PAGE_BYTES = 500
"""What Python takes for a page, beside its columns."""

AFTER_VERSIONS = b"\xff" * 9
"""Behind a key: behind all its versions."""

pack = msgspec.msgpack.Encoder().encode
unpack: Callable[[bytes], list[Any]] = msgspec.msgpack.Decoder().decode


class Page:
    """Some rows that follow one another.

    Attributes:
        low, high: keys; it has all rows with low <= key < high.
        since: commit timestamp (µs) from which on that is so.
        count: of rows.
        widths: how many columns its shortest and its longest row have as they are stored. What a row has in columns that were added after it
            is not kept: each reader's definition of the table says it, and one that a transaction has made may never be true for others.
        columns: packed, by attribute number - 1.
    """

    __slots__ = ("columns", "count", "high", "low", "since", "widths")

    def __init__(self, low: bytes, high: bytes, since: int, count: int, widths: tuple[int, int] = (0, 0)) -> None:
        self.low = low
        self.high = high
        self.since = since
        self.count = count
        self.widths = widths
        self.columns: dict[int, bytes] = {}

    @property
    def bytes(self) -> int:
        """What it takes."""
        return PAGE_BYTES + sum(map(len, self.columns.values()))


class Pages:
    """Those of one table or index, in the order of their keys.

    Attributes:
        bytes: what they take.
        asked: when somebody has read here, as a number that grows.
        is_kept: others find them, and writes are noted. Who reads on after that gets what was true at his snapshot.
    """

    __slots__ = ("_pages", "_starts", "asked", "bytes", "is_kept")

    def __init__(self) -> None:
        self._starts: list[bytes] = []
        self._pages: list[Page] = []
        self.bytes = 0
        self.asked = 0
        self.is_kept = True

    def at(self, key: bytes) -> Page | None:
        """The page in whose range a key is."""
        place = bisect_right(self._starts, key) - 1
        return self._pages[place] if place >= 0 and key < self._pages[place].high else None

    def start_behind(self, key: bytes, high: bytes) -> bytes:
        """Where the first page behind a key begins; `high` if there is none before that."""
        place = bisect_right(self._starts, key)
        return min(self._starts[place], high) if place < len(self._starts) else high

    def before(self, key: bytes) -> Page | None:
        """The page that has what comes right before a key."""
        place = bisect_left(self._starts, key) - 1
        return self._pages[place] if place >= 0 and key <= self._pages[place].high else None

    def end_before(self, key: bytes) -> bytes:
        """Where the last page before a key ends, of which `before` knows none."""
        place = bisect_left(self._starts, key) - 1
        return self._pages[place].high if place >= 0 else b""

    def put(self, page: Page) -> None:
        """Take a page for a range of which nothing is known."""
        place = bisect_left(self._starts, page.low)
        self._starts.insert(place, page.low)
        self._pages.insert(place, page)
        self.bytes += page.bytes

    def give_up(self) -> list[Page]:
        """They are not kept any more. All of them, for the caller to free: thousands at once would take longer than others may wait."""
        self.is_kept = False
        pages, self._pages, self._starts = self._pages, [], []
        return pages

    def forget(self, key: bytes) -> int:
        """This key has been written. What the page had taken that is not true any more."""
        place = bisect_right(self._starts, key) - 1
        if place < 0 or key >= self._pages[place].high:
            return 0
        del self._starts[place]
        size = self._pages.pop(place).bytes
        self.bytes -= size
        return size


class Begun(NamedTuple):
    """A scan of columns that has not come to its end: `ColumnScan`'s arguments."""

    high: bytes
    places: Sequence[int]
    added: Sequence[Any]
