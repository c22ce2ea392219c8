"""Whole tables in memory, column by column: what a full scan has read, for the next one.

To step through a table in RocksDB costs 1 µs a row, and to decode all of a row 0.4 µs, whatever is asked of it. So a scan that reads some columns of all rows keeps these, packed, some
hundred rows at a time, and the next one decodes nothing else: 0.05 µs a value.

    table   ├── page ──┼── page ──┼── (written) ──┼── page ──┤          in the order of the keys; a page knows where it begins and ends
                                       └─ read from RocksDB, and kept again

Pages are the newest state, and go as soon as an event writes between their ends (`storage.cache.read_cache`). A page says since when it is true, for those who read at an older snapshot. What is
not kept they read as every scan does.

**In copies of the process.** What takes long goes on in a copy, and what that reads is lost with it. So the process itself reads these tables to their end when others leave it time
(`ReadAhead`): the next scan is so much shorter that it needs no copy.

HOT PATH: a page costs some µs beside its values. Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from storage.cache.pages import AFTER_VERSIONS, COLUMN_BYTES_MAX, PAGE_BYTES, PAGE_ROWS, Begun, Page, pack, unpack
from storage.cache.read_cache import CachedStore, Scan
from storage.encoding.rows import decode_stored

Row = tuple[Any, ...]


def columns_of(rows: list[list[Any]], places: Sequence[int], added: Sequence[Any]) -> list[list[Any]]:
    """Some columns of rows as they are stored. For the arguments see `ColumnScan`."""
    width = len(added)
    for row in rows:
        if len(row) < width:
            row.extend(added[len(row) :])
    return [[row[place] for row in rows] for place in places]


class RowScan:
    """What `ColumnScan` gives, from any scan."""

    __slots__ = ("_added", "_places", "_scan", "done")

    def __init__(self, scan: Scan, places: Sequence[int], added: Sequence[Any]) -> None:
        self._scan = scan
        self._places = places
        self._added = added
        self.done = False

    def fetch(self) -> Iterable[Row]:
        """As `ColumnScan.fetch`."""
        rows = self._scan.fetch_rows(PAGE_ROWS, decode_stored)
        self.done = self._scan.done
        return zip(*columns_of(rows, self._places, self._added), strict=True)


class ColumnScan:
    """Some columns of all rows of a table, with the values that msgpack has.

    Args:
        table: the prefix of its keys.
        high: the first key behind it.
        places: of the columns in a row, attribute numbers - 1.
        added: what rows have in columns that did not exist when they were written, for all columns of the table.
    """

    __slots__ = (
        "_added",
        "_at",
        "_high",
        "_pages",
        "_places",
        "_rest",
        "_store",
        "done",
        "snapshot",
        "table",
    )

    def __init__(
        self,
        store: CachedStore,
        table: bytes,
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
        self.table = table
        self._pages = store.cache.pages(table)
        store.cache.begun[table] = Begun(high, places, added)
        self._at = table  # where the next page begins, or where `_rest` ends
        self._rest: Scan | None = None  # rows that are not kept
        self.done = False

    def fetch(self) -> Iterable[Row]:
        """Some hundred further rows. None does not mean the end: `done` does."""
        if self._rest is not None:
            return self._read_rest(self._rest)
        store, snapshot, at = self._store, self.snapshot, self._at
        page = self._pages.at(at)
        if page is not None and page.low == at and page.since <= snapshot:
            columns = self._known(page)
            if columns is not None:
                self._go_to(page.high)
                return zip(*columns, strict=True)
            if self.has_room():
                return self._complete(page)
        elif page is None and store.fronts.newest <= snapshot and not store.layers and self.has_room():
            return self._fill(at, self._pages.start_behind(at, self._high))
        end = self._pages.start_behind(at, self._high) if page is None else page.high
        return self._read_rest(store.scan_apart(at, end, snapshot), end)

    def _known(self, page: Page) -> list[list[Any]] | None:
        """The columns of a page, if it has all that are wanted, or none of its rows has the others."""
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
        """Whether a further page would be kept."""
        return self._store.cache.has_room(self._pages, PAGE_BYTES + PAGE_ROWS * len(self._places))

    def _go_to(self, at: bytes) -> None:
        self._at = at
        if at >= self._high:
            self.done = True
            self._store.cache.begun.pop(self.table, None)

    def _read_rest(self, rest: Scan, end: bytes | None = None) -> Iterable[Row]:
        """Rows up to a certain key that are not kept."""
        if end is not None:
            self._rest, self._at = rest, end
        rows = rest.fetch_rows(PAGE_ROWS, decode_stored)
        if rest.done:
            self._rest = None
            self._go_to(self._at)
        return zip(*columns_of(rows, self._places, self._added), strict=True)

    def _fill(self, low: bytes, end: bytes) -> Iterable[Row]:
        """Read the newest state of rows of which nothing is known, and keep it."""
        store = self._store
        newest = store.fronts.newest
        scan = store.scan_apart(low, end, self.snapshot)
        pairs = scan.fetch(PAGE_ROWS)
        if not scan.done and not pairs:  # many deleted ones
            self._rest, self._at = scan, end
            return ()
        rows = [decode_stored(value) for _, value in pairs]
        widths = {len(row) for row in rows} or {0}
        columns = columns_of(rows, self._places, self._added)
        high = end if scan.done else pairs[-1][0] + AFTER_VERSIONS
        page = Page(low, high, newest, len(pairs), (min(widths), max(widths)))
        packed = self._packed(columns, page)
        page.columns = packed or {}
        if packed is not None and store.cache.has_room(self._pages, page.bytes):
            store.cache.column_bytes += page.bytes
            self._pages.put(page)
        self._go_to(page.high)
        return zip(*columns, strict=True)

    def _complete(self, page: Page) -> Iterable[Row]:
        """Read a page's rows again, and keep further columns."""
        cache = self._store.cache
        scan = self._store.scan_apart(page.low, page.high, self.snapshot)
        pairs = scan.fetch(page.count + 1)
        columns = columns_of([decode_stored(value) for _, value in pairs], self._places, self._added)
        if scan.done:
            packed = self._packed(columns, page) or {}
            size = sum(map(len, packed.values()))
            if packed and cache.has_room(self._pages, size):
                before = page.bytes
                page.columns |= packed
                cache.column_bytes += page.bytes - before
                self._pages.bytes += page.bytes - before
            self._go_to(page.high)
        else:  # many deleted ones
            self._rest, self._at = scan, page.high
        return zip(*columns, strict=True)

    def _packed(self, columns: list[list[Any]], page: Page) -> dict[int, bytes] | None:
        """What a page lacks of these columns, if all of its rows have it; None if one is too large."""
        packed = {
            place: pack(column)
            for place, column in zip(self._places, columns, strict=True)
            if place < page.widths[0] and place not in page.columns
        }
        return None if max(map(len, packed.values()), default=0) > COLUMN_BYTES_MAX else packed


class ReadAhead:
    """Reads on where scans have gone on in a copy of the process, for those that come next."""

    __slots__ = ("_scan", "_store")

    def __init__(self, store: CachedStore) -> None:
        self._store = store
        self._scan: ColumnScan | None = None

    def step(self, snapshot: int) -> bool:
        """A page more, a fraction of a millisecond. Whether there is anything to do.

        Args:
            snapshot: the newest.
        """
        cache, scan = self._store.cache, self._scan
        if self._store.fronts.newest > snapshot or self._store.layers:
            return False  # nothing would be kept
        if cache.free_some():
            return True
        if scan is None:
            if not cache.left:
                return False
            table, begun = cache.left.popitem()
            scan = self._scan = ColumnScan(self._store, table, begun.high, snapshot, begun.places, begun.added)
        scan.snapshot = snapshot
        scan.fetch()
        if scan.done or not scan.has_room():
            cache.begun.pop(scan.table, None)
            self._scan = None
        return True
