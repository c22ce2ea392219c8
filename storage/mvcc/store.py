"""What a snapshot sees: where a key or a range is looked for, among all the places that have versions (storage.encoding.versions) of it.

HOT PATH. `VersionedStore.get` is a look-up among the versions written lately (storage.cache.recent_writes), and where that finds nothing one
seek (3 µs, up to 10 µs in a large view). Guarded by tests/storage/bench_storage.py.

**Layers.** For the seconds in which the rows of a large event are put in their place (storage.mvcc.staged_writes), a part of them is found in its
layer only. A read then looks there as well; a read at an older snapshot, or without a layer, does not.

**Founded places.** What a large transaction has written into a table or index that it has made itself has the timestamp 0 (storage.mvcc.staged_writes).

**The past.** Versions that were superseded a while ago are in a range of their own (storage.mvcc.version_archive). Only a read at an older snapshot looks there.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from itertools import takewhile
from typing import Any

from journal.event import Event
from storage.cache.column_pages import ColumnScan, RowScan
from storage.cache.index_pages import EntryScan
from storage.cache.pages import AFTER_VERSIONS
from storage.cache.read_cache import KnownRange, ReadCache
from storage.cache.recent_writes import RecentVersions
from storage.cache.tombstone_skip import Fronts
from storage.encoding import keys
from storage.encoding.versions import PAST_PREFIX, SENTINEL, check, inverted, newest_version
from storage.mvcc.scans import Layer, LayeredScan, Moment, PastScan, ReverseScan, Scan, backward, forward
from storage.optimizations import ENABLED

ITERATOR_EVENTS_MAX = 1000  # an iterator that is kept longer would keep superseded memtables and files from being freed
STEPS_TRIED = 8  # keys that do not follow one another, before nobody looks any more
NEAR_ROWS = 32  # of a scan that has no iterator of its own yet

_U64 = struct.Struct(">Q")
_MAXIMUM = 0xFFFFFFFFFFFFFFFF

_ROWS = keys.prefix(0, 0)[-2:]
"""How the prefix of a table's rows ends; others are of indexes."""


class VersionedStore:
    """Reads of one RocksDB database at a snapshot (a commit timestamp in microseconds).

    An iterator sees the database as it was when the iterator was made, and making one costs as much as a seek. So one is kept from
    read to read: what was written since is among the recent versions, which are asked first.

    Args:
        database: RocksDB.
        commit_ts: of the last event in it.
        cache_bytes: rows and ranges that were read lately may take so much (storage.cache.read_cache).
        column_bytes: columns of whole tables (storage.cache.column_pages).

    Attributes:
        layers: of large events that are not all in their place, the newest first.
        written_beside: the storages that other events have written to since there are layers.
        founded: when what has the timestamp 0 was committed, by the prefix of its table or index.
        count_rows: tells how many rows a storage has at a snapshot, None where that is not known without reading them.
        settled_us: commit timestamp (µs); what was superseded up to then may be in the past, so that an older snapshot has to look there.
    """

    __slots__ = (
        "_iterator", "_iterator_age", "cache", "count_rows", "database", "founded", "fronts", "layers", "recent", "settled_us", "written_beside",
    )  # fmt: skip

    def __init__(self, database: Any, commit_ts: int = 0, cache_bytes: int = 0, column_bytes: int = 0) -> None:
        self.database = database
        self.recent = RecentVersions(commit_ts)
        self.cache = ReadCache(cache_bytes, column_bytes)
        self.fronts = Fronts(commit_ts)
        self.layers: tuple[Layer, ...] = ()
        self.written_beside: set[bytes] = set()
        self.founded: dict[bytes, int] = {}
        self.count_rows: Callable[[int, int], int | None] = _is_unknown
        self.settled_us = 0
        self._iterator: Any = None
        self._iterator_age = 0  # events applied since it was made

    def get(self, key: bytes, snapshot: int) -> bytes | None:
        """The value of `key` (without version) at `snapshot`; None where it does not exist or is deleted."""
        recent = self.recent
        version = recent.young.get(key) or recent.older.get(key)
        iterator = self._iterator
        if version is not None:
            if version[0] <= snapshot:
                return version[1] or None
            iterator = None
        if self.layers or snapshot < self.settled_us:
            version = self.get_version(key, snapshot)
            return (version[1] or None) if version is not None else None
        if iterator is None:
            iterator = self._renew()
        iterator.seek(key + _U64.pack(_MAXIMUM - snapshot))
        found = iterator.key()
        if found is None or found[:-8] != key:
            if found is None:
                check(iterator, self.database)
            return None
        return iterator.value() or None

    def get_joined(self, key: bytes, snapshot: int) -> bytes | None:
        """As `get`, for a row that other rows lead to, and so will be asked for again: it is among those that were read lately (`storage.cache.read_cache`)."""
        recent = self.recent
        if self.layers or snapshot < recent.known_since or snapshot < self.settled_us:
            return self.get(key, snapshot)
        lately = self.cache.of(key)
        value = lately.rows.get(key)
        if value is None:
            value = self.get(key, snapshot)
            if value is not None and key not in recent.young and key not in recent.older:
                self.cache.keep_row(lately, key, value)
        return value

    def get_known(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        """As `get_each`, up to the first one that would have to be read."""
        if self.layers or snapshot < self.recent.known_since or snapshot < self.settled_us:
            return []
        return [*takewhile(bool, map(self.cache.of(keys[0]).rows.get, keys))]

    def get_each(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        """As `get` for each of them, keys of one table."""
        if not keys:
            return []
        if self.layers or snapshot < self.settled_us or not ENABLED.batched_reads:
            get = self.get
            return [get(key, snapshot) for key in keys]
        recent, cache = self.recent, self.cache
        lately = cache.of(keys[0]) if snapshot >= recent.known_since else None
        known: list[bytes | None] = [None] * len(keys) if lately is None else [*map(lately.rows.get, keys)]
        if all(known):
            return known
        young, older, get = recent.young, recent.older, self.get
        found: dict[bytes, bytes | None] = {}
        missing = []
        for key, value in zip(keys, known, strict=True):
            if value is None:
                if key in young or key in older:
                    found[key] = get(key, snapshot)
                else:
                    missing.append(key)
        missing.sort()
        for key, value in zip(missing, self._get_ascending(missing, snapshot), strict=True):
            found[key] = value
            if value is not None and lately is not None:
                cache.keep_row(lately, key, value)
        return [value or found[key] for key, value in zip(keys, known, strict=True)]

    def _get_ascending(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        """Their values, none of which is among the recent versions. Where one follows the other in the view, as the rows of an index's stretch often do,
        that is a step and no seek."""
        iterator = self._iterator or self._renew()
        suffix = _U64.pack(_MAXIMUM - snapshot)
        found: list[bytes | None] = []
        steps_left = STEPS_TRIED
        is_at_last = False  # the iterator stands at the row before: elsewhere a step may pass over the wanted version
        for key in keys:
            if steps_left and is_at_last:
                iterator.next()
                stored = iterator.key()
                if stored is not None and stored[:-8] == key and stored[-8:] >= suffix:
                    found.append(iterator.value() or None)
                    steps_left = STEPS_TRIED
                    continue
                steps_left -= 1
            iterator.seek(key + suffix)
            stored = iterator.key()
            is_at_last = stored is not None and stored[:-8] == key
            if stored is None:
                check(iterator, self.database)
            found.append(iterator.value() or None if is_at_last else None)
        return found

    def _renew(self) -> Any:
        iterator = self._iterator = self.database.iter()
        return iterator

    def applied(self, events: Sequence[Event]) -> None:
        """These events are in the database now, whenever it is asked."""
        if self.layers:
            self.written_beside.update([key[:4] for event in events for key, _, _ in event.writes])
        if events:
            self.fronts.applied(events)
            self.cache.applied(events)
        recent = self.recent
        before = recent.gaps
        recent.note(events)
        self._iterator_age += len(events)
        if recent.gaps != before or self._iterator_age > ITERATOR_EVENTS_MAX:
            self.release()

    def release(self) -> None:
        """Let go of the iterator, which keeps files and memory of RocksDB from being freed."""
        self._iterator = None
        self._iterator_age = 0

    def take_iterator(self) -> Any:
        """The iterator that is kept, for somebody else to keep; the next read makes one."""
        iterator, self._iterator = self._iterator, None
        return iterator

    def changed(self, keys: Sequence[bytes], snapshot: int, newest: int) -> bool:
        """Whether one of the keys has a version after `snapshot`, up to `newest`."""
        known = self.recent.changed(keys, snapshot)
        if known is not None:
            return known
        for key in keys:
            version = self.get_version(key, newest)
            if version is not None and version[0] > snapshot:
                return True
        return False

    def get_version(self, key: bytes, snapshot: int) -> tuple[int, bytes] | None:
        """The newest version at `snapshot` as (commit timestamp, value), tombstones (b"") included."""
        version = self.recent.find(key)
        if version is not None and version[0] <= snapshot:
            return version
        iterator = self.database.iter()
        version = newest_version(iterator, self.database, key, snapshot)
        if version is None and self.settled_us:
            version = newest_version(iterator, self.database, PAST_PREFIX + key, snapshot)
        if version is not None and not version[0]:
            committed = self.founded.get(key[: keys.PREFIX_LENGTH])  # None: it may never commit
            version = (committed, version[1]) if committed is not None and committed <= snapshot else None
        for layer in self.layers:
            if layer.commit_ts <= snapshot and (version is None or version[0] < layer.commit_ts):
                value = layer.find(key)
                if value is not None:
                    return layer.commit_ts, value
        return version

    def scan(self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False) -> StoredScan:
        """Visible pairs with low <= key < high, in key order or in reverse."""
        if self.layers or snapshot < self.settled_us or (not reverse and low in self.fronts.starts):
            return self.scan_apart(low, high, snapshot, reverse=reverse)
        return NearScan(self, low, high, snapshot, reverse=reverse)

    def scan_columns(
        self, low: bytes, high: bytes, snapshot: int, places: Sequence[int], added: Sequence[Any]
    ) -> ColumnScan | RowScan:
        """All rows of a table, only some of their columns: see `storage.cache.column_pages.ColumnScan`."""
        if snapshot < self.settled_us or not ENABLED.column_pages:
            return RowScan(self.scan_apart(low, high, snapshot), places, added)
        return ColumnScan(self, low, high, snapshot, places, added)

    def fresh_iterator(self) -> Any:
        """The iterator that is kept, made anew if something was written since."""
        if self._iterator is None or self._iterator_age:
            self._iterator_age = 0
            return self._renew()
        return self._iterator

    def scan_apart(self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False) -> StoredScan:
        """As `scan`, with an iterator of its own, which costs as much as reading some dozen rows."""
        database = self.database
        kind = ReverseScan if reverse else Scan
        if snapshot < self.settled_us:
            moment = Moment(database)  # while it is read, further versions may become past
            past = kind(moment, PAST_PREFIX + low, PAST_PREFIX + (high or SENTINEL), snapshot)
            return PastScan(kind(moment, low, high, snapshot), past, reverse=reverse)
        layers = [layer for layer in self.layers if layer.commit_ts <= snapshot and layer.holds(low, high or SENTINEL)]
        fronts = None if layers else self.fronts  # what moves into its place is no event
        scan: StoredScan = (
            ReverseScan(database, low, high, snapshot) if reverse else Scan(database, low, high, snapshot, fronts)
        )
        recent = self.recent if low[:4] in self.written_beside or low[:4] != high[:4] else None
        for layer in reversed(layers):
            scan = LayeredScan(scan, database, layer, recent, low, high or SENTINEL, snapshot, reverse=reverse)
        return scan


def _is_unknown(storage: int, snapshot: int) -> int | None:
    return None


class NearScan:
    """A scan whose first rows come from the iterator that the store keeps, so that a short one makes none. What is beyond them comes from another
    scan at the same snapshot."""

    __slots__ = ("_after", "_high", "_low", "_rest", "_reverse", "_snapshot", "_store", "done")

    def __init__(self, store: VersionedStore, low: bytes, high: bytes, snapshot: int, *, reverse: bool) -> None:
        self._store = store
        self._low = low
        self._high = high or SENTINEL
        self._snapshot = snapshot
        self._reverse = reverse
        self._rest: StoredScan | None = None
        self._after: bytes | None = None  # where the first rows end
        self.done = False

    def _go_on(self) -> StoredScan:
        """The scan of what is beyond the first rows."""
        if self._rest is None:
            assert self._after is not None
            low, high = (self._low, self._after) if self._reverse else (self._after, self._high)
            place = low[: keys.PREFIX_LENGTH]
            if place.endswith(_ROWS) or not ENABLED.index_pages:
                self._rest = self._store.scan_apart(low, high, self._snapshot, reverse=self._reverse)
            else:
                self._rest = EntryScan(self._store, place, low, high, self._snapshot, reverse=self._reverse)
        return self._rest

    def _first(self, limit: int) -> list[tuple[bytes, bytes]]:
        """The first rows."""
        store, low, snapshot, reverse = self._store, self._low, self._snapshot, self._reverse
        limit = min(limit, NEAR_ROWS)
        cache, high = store.cache, self._high
        known = cache.find_range(low, reverse=reverse)
        if known is not None and known.high == high and known.since <= snapshot:
            found, self._after = [*known.pairs[:limit]], known.after
            if len(known.pairs) > limit:
                self._after = found[-1][0] if reverse else found[-1][0] + AFTER_VERSIONS
            if self._after is None or len(found) == limit:
                self.done = self._after is None
                return found
        newest = store.fronts.newest
        iterator, database = store.fresh_iterator(), store.database
        if reverse:
            found, self._after = backward(iterator, database, low, high, inverted(snapshot), limit)
        else:
            found, self._after = forward(iterator, database, low, high, inverted(snapshot), limit)
        self.done = self._after is None
        if newest <= snapshot and (found or self.done) and not store.layers and high == keys.successor(low):
            cache.keep_range(low, KnownRange(high, newest, tuple(found), self._after), reverse=reverse)
        return found

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """As `Scan.fetch`."""
        found: list[tuple[bytes, bytes]] = []
        if self._after is None:
            if self.done:
                return found
            found = self._first(limit)
            limit -= len(found)
            if self.done or limit <= 0 or len(found) < NEAR_ROWS:
                return found
        rest = self._go_on()
        more = rest.fetch(limit)
        self.done = rest.done
        return found + more if found else more

    def fetch_rows(self, limit: int, decode: Callable[[bytes], list[Any]]) -> list[list[Any]]:
        """As `Scan.fetch_rows`."""
        if self._after is None:
            return [decode(value) for _, value in self.fetch(limit)]
        rest = self._go_on()
        rows = rest.fetch_rows(limit, decode)
        self.done = rest.done
        return rows


StoredScan = NearScan | Scan | ReverseScan | LayeredScan | PastScan | EntryScan
