"""What was read lately, in memory: rows that an index has led to, short ranges of index entries, and columns of whole tables (`storage.cache.column_pages`).

A page of a shop asks for the same rows and the same customer's orders again and again. RocksDB's cache has their blocks, but to find a row in them is
a seek through several files, 5 µs and more; a look-up here takes 0.1 µs.

    get_each, short scans ──keep──▶ Lately (one for each table and index) ──▶ the next reader
                                      ▲
    events, layers ──forget───────────┘  whatever they have written

**Why it is right.** Everything that is kept here is the newest state, and is forgotten as soon as an event writes into it. Who reads an older state must not see it:
- a row is kept only if the recent versions (`storage.cache.recent_writes`) do not have it, so it has not been written since `known_since`, and who reads at that snapshot or a
  later one may have it;
- a range says from which commit timestamp on it is true.
What comes into the view without an event, a layer, empties all of it (`clear`).

When there is no room for further rows and ranges, these begin anew. What was in them is freed a few items at a time, with what is kept next or when others leave time: letting go of some hundred thousand objects at once takes
longer than others may wait.

HOT PATH: `applied` is one look-up for each write, and `get_each` and short scans read here first. Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol

from journal.event import Event
from storage.cache.pages import Begun, Page, Pages
from storage.cache.tombstone_skip import Fronts
from storage.encoding import keys
from storage.optimizations import ENABLED

ITEM_BYTES = 130
"""What Python takes for a row, beside its key and its value."""

RANGE_BYTES = 400
"""The same for a range."""

LENGTHS_MAX = 8
"""Ranges are found, for each write, by the beginning of the written key. So there are few lengths of their own beginnings: each costs a look-up."""

VALUE_BYTES_MAX = 4096
"""Longer rows are not kept: finding them is the smaller part of reading them."""

EVENT_WRITES_MAX = 500
"""After a larger event all is forgotten of each table and index that it has written."""

FREED_AT_ONCE = 20


class KnownRange(NamedTuple):
    """The first pairs of the range of all keys that begin with the same bytes.

    Attributes:
        high: where the range ends.
        since: commit timestamp (µs) from which on this is so.
        pairs: visible (key, value), in the order of the scan. A tuple, which the garbage collector passes over.
        after: where a scan goes on; None: there are no more.
    """

    high: bytes
    since: int
    pairs: tuple[tuple[bytes, bytes], ...]
    after: bytes | None


class Lately:
    """What was read of one table or index.

    Attributes:
        rows: key without version → value.
        ranges: by their lowest key and the scan's direction.
    """

    __slots__ = ("lengths", "ranges", "rows")

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.ranges: tuple[dict[bytes, KnownRange], dict[bytes, KnownRange]] = ({}, {})
        self.lengths: tuple[int, ...] = ()

    def forget(self, key: bytes) -> None:
        """This key has been written."""
        self.rows.pop(key, None)
        for length in self.lengths:
            low = key[:length]
            for ranges in self.ranges:
                ranges.pop(low, None)


class ReadCache:
    """See the module's text.

    Args:
        bytes_max: of rows and ranges; 0: nothing is kept.
        column_bytes_max: of columns.

    Attributes:
        column_bytes: what they take.
        begun: scans of columns under way, by table.
        is_copy: this is a copy of the process, which keeps no further pages: it ends with its statement.
        left: those that have gone on in a copy of the process, perhaps (`storage.cache.column_pages.ReadAhead`).
    """

    __slots__ = (
        "_asked", "_bytes", "_freed", "_places", "_tables", "begun", "bytes_max", "column_bytes", "column_bytes_max", "is_copy", "left",
    )  # fmt: skip

    def __init__(self, bytes_max: int = 0, column_bytes_max: int = 0) -> None:
        self.bytes_max = bytes_max
        self.column_bytes_max = column_bytes_max
        self.column_bytes = 0
        self._bytes = 0
        self._asked = 0
        self._places: dict[bytes, Lately] = {}
        self._freed: list[dict[bytes, Any] | list[Page]] = []
        self._tables: dict[bytes, Pages] = {}
        self.begun: dict[bytes, Begun] = {}
        self.left: dict[bytes, Begun] = {}
        self.is_copy = False

    def of(self, key: bytes) -> Lately:
        """What is kept of the key's table or index."""
        place = key[: keys.PREFIX_LENGTH]
        lately = self._places.get(place)
        if lately is None:
            lately = Lately()
            if self.bytes_max:
                self._places[place] = lately
        return lately

    def find_range(self, low: bytes, *, reverse: bool) -> KnownRange | None:
        """What is known of the range of all keys that begin with `low`."""
        lately = self._places.get(low[: keys.PREFIX_LENGTH])
        return None if lately is None else lately.ranges[reverse].get(low)

    def keep_row(self, lately: Lately, key: bytes, value: bytes) -> None:
        """Keep the newest version of a row, unless it is long."""
        if len(value) > VALUE_BYTES_MAX or not ENABLED.row_cache:
            return
        lately.rows[key] = value
        self._count(len(key) + len(value) + ITEM_BYTES)

    def keep_range(self, low: bytes, found: KnownRange, *, reverse: bool) -> None:
        """Keep the newest state of the range of all keys that begin with `low`."""
        if not ENABLED.range_cache:
            return
        lately = self.of(low)
        if len(low) not in lately.lengths:
            if len(lately.lengths) >= LENGTHS_MAX:
                return
            lately.lengths = (*lately.lengths, len(low))
        lately.ranges[reverse][low] = found
        self._count(sum([len(key) + len(value) + ITEM_BYTES for key, value in found.pairs]) + RANGE_BYTES)

    def _count(self, size: int) -> None:
        self._bytes += size
        if self._bytes > self.bytes_max:
            self._begin_anew()
        self.free_some()

    def free_some(self) -> bool:
        """Let go of a few items that are forgotten. Whether there are more."""
        if not self._freed:
            return False
        last = self._freed[-1]
        for _ in range(min(FREED_AT_ONCE, len(last))):
            if isinstance(last, dict):
                last.popitem()
            else:
                last.pop()
        if not last:
            self._freed.pop()
        return True

    def _begin_anew(self) -> None:
        for lately in self._places.values():
            self._discard(lately)
        self._places.clear()
        self._bytes = 0

    def _discard(self, lately: Lately) -> None:
        self._freed += [items for items in (lately.rows, *lately.ranges) if items]

    # ── columns ────────────────────────────────────────────────────────────────────────────────────────────────────

    def pages(self, table: bytes) -> Pages:
        """What is kept of a table's columns. `table`: the prefix of its keys."""
        pages = self._tables.get(table)
        if pages is None:
            pages = self._tables[table] = Pages()
        self._asked += 1
        pages.asked = self._asked
        return pages

    def has_room(self, pages: Pages, size: int) -> bool:
        """Whether so many more bytes may be kept of a table. The one that was asked for longest ago makes room; a table that is larger than all the room
        is kept in part: if it took the place of its own first pages, each scan would find nothing."""
        if self.is_copy:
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
            self._freed.append(pages.give_up())

    # ── writes ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def clear(self) -> None:
        """Forget everything."""
        self.begun.clear()
        self.left.clear()
        self._begin_anew()
        for table in [*self._tables]:
            self._forget_table(table)

    def applied(self, events: Sequence[Event]) -> None:
        """Forget what these events, or parts of them, have written. HOT."""
        places, tables = self._places, self._tables
        if not places and not tables:
            return
        length = keys.PREFIX_LENGTH
        for event in events:
            writes = event.writes
            if len(writes) > EVENT_WRITES_MAX:
                for place in {key[:length] for key, _, _ in writes}:
                    if place in places:
                        self._discard(places.pop(place))
                    self._forget_table(place)
                continue
            for key, _, _ in writes:
                place = key[:length]
                lately = places.get(place)
                if lately is not None:
                    lately.forget(key)
                pages = tables.get(place)
                if pages is not None:
                    self.column_bytes -= pages.forget(key)


class Scan(Protocol):
    """Rows or entries, some at a time, as all scans of `storage.mvcc.store` give them."""

    done: bool

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]: ...
    def fetch_rows(self, limit: int, decode: Callable[[bytes], list[Any]]) -> list[list[Any]]: ...


class CachedStore(Protocol):
    """What those who fill pages need of `storage.mvcc.store.VersionedStore`."""

    cache: ReadCache
    fronts: Fronts

    @property
    def layers(self) -> Sequence[object]: ...
    def scan_apart(self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False) -> Scan: ...
