"""Versions of a key in RocksDB: what a snapshot sees.

A stored key is the view key followed by the inverted commit timestamp (2^64 - 1 - ts, big-endian), so all versions of a key
are adjacent, newest first, and the version that a snapshot sees is the first at or after key + inverted(snapshot). An empty
value is a tombstone.

HOT PATH. `VersionedStore.get` is a look-up among the versions written lately (storage.recent), and where that finds nothing one
seek (3 µs, up to 10 µs in a large view); `Scan.fetch` costs about 0.35 µs a visible row. A scan
hands out chunks, so that its caller can stop between them; when it meets many versions of one key it seeks over
them. Guarded by tests/storage/bench_storage.py.

**Layers.** For the seconds in which the rows of a large event are put in their place (storage.layers), a part of them is found in its
layer only. A read then looks there as well; a read at an older snapshot, or without a layer, does not.

**Founded places.** What a large transaction has written into a table or index that it has made itself has the timestamp 0 (storage.layers).

**The past.** Versions that were superseded a while ago are in a range of their own (storage.past). Only a read at an older snapshot looks there.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import takewhile
from pathlib import Path
from typing import Any

from journal.errors import CorruptData, NodeFatal
from journal.event import Event
from storage import keys
from storage.columns import ColumnScan, RowScan
from storage.entries import EntryScan
from storage.fronts import Fronts
from storage.pages import AFTER_VERSIONS
from storage.readcache import KnownRange, ReadCache
from storage.recent import RecentVersions

VERSION_LENGTH = 8
ITERATOR_EVENTS_MAX = 1000  # an iterator that is kept longer would keep superseded memtables and files from being freed
TOMBSTONE_LIMIT = 4096  # deleted keys passed over before a chunk ends, so that no chunk takes long
ROOM_BYTES = (
    2048  # longer values take the room of several, so that a chunk of 256 is half a megabyte or one value longer
)
SKIP_LIMIT = 16  # versions of one key stepped over before a seek is cheaper
STEPS_TRIED = 8  # keys that do not follow one another, before nobody looks any more
NEAR_ROWS = 32  # of a scan that has no iterator of its own yet
LAYER_STEPS = 256  # keys of a layer looked at for one chunk: each may be deleted

_U64 = struct.Struct(">Q")
_MAXIMUM = 0xFFFFFFFFFFFFFFFF

SENTINEL = b"\xff" * 24
"""The last key of every view."""

FOUNDED = b"\xff" * 8
"""The version suffix of timestamp 0."""

PAST_PREFIX = keys.prefix(0, 7)
"""Before the stored keys of superseded versions: see storage.past."""

_ROWS = keys.prefix(0, 0)[-2:]
"""How the prefix of a table's rows ends; others are of indexes."""

_END: Iterator[tuple[bytes, bytes]] = iter(())
_NO_PAIR = b"", b""


class DamagedView(CorruptData):
    """A view's file is not what was written, or cannot be read. The view is to be deleted and replayed."""

    @property
    def is_proven(self) -> bool:
        """Whether a checksum does not fit: then it cannot be the reader's fault."""
        return "Corruption" in str(self)


def failure(path: Path, error: Exception) -> NodeFatal:
    """What a failed write of RocksDB means: files that do not hold what they should, or a disk that takes no more."""
    kind = DamagedView if str(error).startswith("Corruption") else NodeFatal
    return kind(f"view {path}: {error}")


def damage(database: Any, stored: bytes) -> DamagedView:
    """What is wrong behind the key `stored`, where a scan ended too early."""
    iterator = database.iter()
    iterator.seek(stored)
    if iterator.valid():
        iterator.next()
    check(iterator, database)
    return DamagedView(f"view {database.path()}: a scan ended behind key {stored.hex()}, before the end of the view")


def check(iterator: Any, database: Any) -> None:
    """Raise DamagedView if the iterator is invalid for another reason than that there is nothing more."""
    try:
        iterator.status()
    except Exception as error:
        raise DamagedView(f"view {database.path()}: {error}") from error


def inverted(timestamp: int) -> bytes:
    """The version suffix of a commit timestamp (microseconds)."""
    return _U64.pack(_MAXIMUM - timestamp)


def timestamp_of(stored_key: bytes) -> int:
    """The commit timestamp of a stored key."""
    return _MAXIMUM - int(_U64.unpack(stored_key[-8:])[0])


class VersionedStore:
    """Reads of one RocksDB database at a snapshot (a commit timestamp in microseconds).

    An iterator sees the database as it was when the iterator was made, and making one costs as much as a seek. So one is kept from
    read to read: what was written since is among the recent versions, which are asked first.

    Args:
        database: RocksDB.
        commit_ts: of the last event in it.
        cache_bytes: rows and ranges that were read lately may take so much (storage.readcache).
        column_bytes: columns of whole tables (storage.columns).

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
        """As `get`, for a row that other rows lead to, and so will be asked for again: it is among those that were read lately (`storage.readcache`)."""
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
        if self.layers or snapshot < self.settled_us:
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
        version = _newest(iterator, self.database, key, snapshot)
        if version is None and self.settled_us:
            version = _newest(iterator, self.database, PAST_PREFIX + key, snapshot)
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
        """All rows of a table, only some of their columns: see `storage.columns.ColumnScan`."""
        if snapshot < self.settled_us:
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
            moment = _Moment(database)  # while it is read, further versions may become past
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


_NOTHING_WRITTEN = RecentVersions(0)


def _is_unknown(storage: int, snapshot: int) -> int | None:
    return None


def _newest(iterator: Any, database: Any, key: bytes, snapshot: int) -> tuple[int, bytes] | None:
    """The newest version of `key` at `snapshot` under its own key."""
    iterator.seek(key + _U64.pack(_MAXIMUM - snapshot))
    found = iterator.key()
    if found is None or found[:-8] != key:
        if found is None:
            check(iterator, database)
        return None
    return _MAXIMUM - _U64.unpack(found[-8:])[0], iterator.value()


class Layer:
    """The rows of one large event, apart: prefix + key → post-image and one byte more.

    `prefix` itself and prefix + SENTINEL enclose them. An iterator passes over whatever was written since it was made, one key after the
    other, until it meets something that it sees: without them that may be all of the next layer.

    Args:
        database: RocksDB, with all of them; none is added, and none removed as long as anybody reads here.
        commit_ts: the event's; older snapshots see nothing of the layer.

    Attributes:
        moved_to: the rows before this key are in their place. SENTINEL: all are; from then on their versions may be put aside and removed, while
            scans from before still read here.
    """

    __slots__ = ("_database", "_iterator", "commit_ts", "moved_to", "prefix")

    def __init__(self, database: Any, prefix: bytes, commit_ts: int) -> None:
        self._database = database
        self._iterator = database.iter()
        self.prefix = prefix
        self.commit_ts = commit_ts
        self.moved_to = b""

    def find(self, key: bytes) -> bytes | None:
        """The post-image of a key, b"" where it was deleted; None: the event has not written it."""
        wanted = self.prefix + key
        if self._seek(wanted) != wanted:
            return None
        return bytes(self._iterator.value()[:-1])

    def holds(self, low: bytes, high: bytes) -> bool:
        """Whether a key with low <= key < high has yet to get into its place."""
        return self._seek(self.prefix + max(low, self.moved_to)) < self.prefix + high

    def _seek(self, wanted: bytes) -> bytes:
        self._iterator.seek(wanted)
        return key_of(self._iterator, self._database)


def key_of(iterator: Any, database: Any) -> bytes:
    """The key at an iterator behind and before which there are others."""
    key = iterator.key()
    if key is None:
        check(iterator, database)
        raise DamagedView(f"view {database.path()}: a key is missing before the end of the view")
    return bytes(key)


class Scan:
    """A forward scan that hands out chunks. It sees the database as it was when the scan began, whatever is written since.

    Args:
        fronts: know where it may begin, and are told.
    """

    __slots__ = ("_database", "_fronts", "_high", "_items", "_last", "_low", "_snapshot", "_suffix", "done")

    def __init__(self, database: Any, low: bytes, high: bytes, snapshot: int, fronts: Fronts | None = None) -> None:
        self._database = database
        self._fronts = fronts  # None as soon as a row was found
        self._snapshot = snapshot
        self._items = database.items(from_key=low if fronts is None else fronts.start(low, snapshot))
        self._low = low
        self._high = high or SENTINEL
        self._suffix = inverted(snapshot)
        self._last = b""
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Up to `limit` further pairs (view key without version, value), fewer where they are long. Fewer, even none, does not mean
        the end: `done` does."""
        high, suffix, last = self._high, self._suffix, self._last
        found: list[tuple[bytes, bytes]] = []
        append = found.append
        skipped = deleted = 0
        self.done = True
        for stored, value in self._items:
            if stored >= high:
                self._items = _END
                break
            key = stored[:-8]
            if key == last or stored[-8:] < suffix:
                skipped += 1
                if skipped > SKIP_LIMIT:
                    # Far from the wanted version: go straight to it, or past a key that is decided already. The caller
                    # gets what there is so far, which also bounds the time between two of its yields.
                    self._items = self._database.items(from_key=key + (b"\xff" * 9 if key == last else suffix))
                    self.done = False
                    break
                continue
            last = key
            skipped = 0
            if value:
                append((key, value))
                if len(value) > ROOM_BYTES:
                    limit -= len(value) // ROOM_BYTES
                if len(found) >= limit:
                    self.done = False
                    break
            else:
                deleted += 1
                if deleted > TOMBSTONE_LIMIT:
                    self.done = False
                    break
        else:
            if self._items is not _END:
                raise damage(self._database, last or self._low)
        self._last = last
        if self._fronts is not None:
            if deleted or self._low in self._fronts.starts:
                self._fronts.note(self._low, found[0][0] if found else last, self._snapshot, deleted)
            if found:
                self._fronts = None
        return found

    def fetch_rows(self, limit: int, decode: Callable[[bytes], list[Any]]) -> list[list[Any]]:
        """Like `fetch`, giving decoded rows only: the loop of full scans and aggregates."""
        if self._fronts is not None:
            return [decode(value) for _, value in self.fetch(limit)]
        high, suffix, last = self._high, self._suffix, self._last
        found: list[list[Any]] = []
        append = found.append
        skipped = deleted = 0
        self.done = True
        for stored, value in self._items:
            if stored >= high:
                self._items = _END
                break
            key = stored[:-8]
            if key == last or stored[-8:] < suffix:
                skipped += 1
                if skipped > SKIP_LIMIT:
                    self._items = self._database.items(from_key=key + (b"\xff" * 9 if key == last else suffix))
                    self.done = False
                    break
                continue
            last = key
            skipped = 0
            if value:
                append(decode(value))
                if len(value) > ROOM_BYTES:
                    limit -= len(value) // ROOM_BYTES
                if len(found) >= limit:
                    self.done = False
                    break
            else:
                deleted += 1
                if deleted > TOMBSTONE_LIMIT:
                    self.done = False
                    break
        else:
            if self._items is not _END:
                raise damage(self._database, last or self._low)
        self._last = last
        return found


class ReverseScan:
    """The same, from the greatest key down."""

    __slots__ = ("_bound", "_database", "_iterator", "_low", "_suffix", "done")

    def __init__(self, database: Any, low: bytes, high: bytes, snapshot: int) -> None:
        self._database = database
        self._iterator = database.iter()
        self._low = low
        self._bound: bytes | None = high or SENTINEL
        self._suffix = inverted(snapshot)
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """As `Scan.fetch`."""
        if self._bound is None:
            return []
        found, self._bound = _backward(self._iterator, self._database, self._low, self._bound, self._suffix, limit)
        self.done = self._bound is None
        return found

    def fetch_rows(self, limit: int, decode: Callable[[bytes], list[Any]]) -> list[list[Any]]:
        """As `Scan.fetch_rows`."""
        return [decode(value) for _, value in self.fetch(limit)]


Stretch = tuple[list[tuple[bytes, bytes]], bytes | None]
"""(visible pairs, the key at which to go on; None: there is nothing more)"""


def _backward(iterator: Any, database: Any, low: bytes, bound: bytes, suffix: bytes, limit: int) -> Stretch:
    """Up to `limit` keys below `bound`. The oldest version of a key comes first, which is the only one of most."""
    found: list[tuple[bytes, bytes]] = []
    iterator.seek_for_prev(bound)
    stored = iterator.key()
    if stored is not None and stored >= bound:
        iterator.prev()
        stored = iterator.key()
    while limit > 0:
        if stored is None or stored < low:
            if stored is None:
                check(iterator, database)
            return found, None
        key = stored[:-8]
        value = iterator.value() if stored[-8:] >= suffix else b""
        iterator.prev()
        stored = iterator.key()
        if stored is not None and stored[:-8] == key:  # go straight to the wanted version, and then before all of them
            iterator.seek(key + suffix)
            value = iterator.value() if key_of(iterator, database)[:-8] == key else b""
            iterator.seek_for_prev(key)
            stored = iterator.key()
        if value:
            found.append((key, value))
            limit -= len(value) // ROOM_BYTES
        limit -= 1
        bound = key
    return found, bound


def _forward(iterator: Any, database: Any, low: bytes, high: bytes, suffix: bytes, limit: int) -> Stretch:
    """Up to `limit` visible pairs from `low` on; fewer as soon as there are many versions that are not wanted."""
    found: list[tuple[bytes, bytes]] = []
    last = b""
    passed = 0
    iterator.seek(low)
    while passed <= SKIP_LIMIT:
        stored = key_of(iterator, database)
        if stored >= high:
            return found, None
        key = stored[:-8]
        if key == last or stored[-8:] < suffix:
            passed += 1
        else:
            last = key
            value = iterator.value()
            if value:
                found.append((key, value))
                limit -= 1 + len(value) // ROOM_BYTES
                if limit <= 0:
                    return found, key + AFTER_VERSIONS
            else:
                passed += 1
        iterator.next()
    return found, found[-1][0] + AFTER_VERSIONS if found else low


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
            if place.endswith(_ROWS):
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
            found, self._after = _backward(iterator, database, low, high, inverted(snapshot), limit)
        else:
            found, self._after = _forward(iterator, database, low, high, inverted(snapshot), limit)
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


class LayeredScan:
    """A scan merged with the rows of a layer in its range.

    Rows move from the layer into their place meanwhile. That is of no matter here: the layer's iterator sees all of them as they were
    when the scan began, and a row that is found in both places is the same.

    Args:
        recent: tells which keys of the layer were written again since, unless there were very many. None: none of them.
    """

    __slots__ = (
        "_below", "_database", "_end", "_key", "_layer", "_pairs", "_place", "_recent", "_reverse", "_rows", "_snapshot", "_value",
        "done",
    )  # fmt: skip

    def __init__(
        self,
        below: StoredScan,
        database: Any,
        layer: Layer,
        recent: RecentVersions | None,
        low: bytes,
        high: bytes,
        snapshot: int,
        *,
        reverse: bool,
    ) -> None:
        self._below = below
        self._database = database
        self._layer = layer
        self._recent = recent
        self._snapshot = snapshot
        self._reverse = reverse
        self._pairs: list[tuple[bytes, bytes]] = []  # from below, and given out up to `_place`
        self._place = 0
        low, high = layer.prefix + max(low, layer.moved_to), layer.prefix + high
        self._end = low if reverse else high
        self._rows = database.items(backwards=reverse, from_key=high if reverse else low)
        self._key: bytes | None = b""  # the layer's next key, None behind the last one in the range
        self._value = b""
        self._advance()
        if self._key == (high if reverse else layer.prefix)[len(layer.prefix) :]:
            self._advance()  # the bound itself, or the mark where the layer begins
        self.done = False

    def _advance(self) -> None:
        """To the layer's next row in the range."""
        stored, self._value = next(self._rows, (None, b""))
        if stored is None:
            raise damage(self._database, self._layer.prefix)
        is_over = (stored < self._end or stored == self._layer.prefix) if self._reverse else stored >= self._end
        self._key = None if is_over else stored[len(self._layer.prefix) :]

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """As `Scan.fetch`."""
        below, pairs, place, reverse = self._below, self._pairs, self._place, self._reverse
        recent = self._recent or _NOTHING_WRITTEN
        young, older = recent.young, recent.older
        is_known = recent.known_since <= self._layer.commit_ts
        if below.done and place == len(pairs) and self._recent is None and not reverse:
            return self._fetch_own(limit)
        if self._key is None and place == len(pairs):
            found = [] if below.done else below.fetch(limit)
            self.done = below.done
            return found
        versions: Any = None
        found = []
        for _ in range(max(limit, LAYER_STEPS)):
            if place == len(pairs) and not below.done:
                pairs, place = below.fetch(limit), 0
                if not pairs and not below.done:
                    break  # what comes next is not known yet
            pair = pairs[place] if place < len(pairs) else None
            key = self._key
            if key is None and pair is None:
                self.done = True
                break
            if key is None or (pair is not None and (pair[0] > key if reverse else pair[0] < key)):
                assert pair is not None
                found.append(pair)
                limit -= len(pair[1]) // ROOM_BYTES
                place += 1
            else:
                if pair is not None and pair[0] == key:
                    place += 1
                value = self._value[:-1]
                if not is_known or key in young or key in older:
                    # A new iterator for each chunk: the rows that were put in their place meanwhile, thousands, are invisible to an older
                    # one, which would pass over them at every seek.
                    versions = versions or self._database.iter()
                    version = _newest(versions, self._database, key, self._snapshot)
                    if version is not None and version[0] > self._layer.commit_ts:
                        value = version[1]
                    elif version is None and self._layer.moved_to == SENTINEL:
                        value = b""  # the row was deleted since, and its tombstone has been put aside
                if value:
                    found.append((key, value))
                    limit -= len(value) // ROOM_BYTES
                self._advance()
            if len(found) >= limit:
                break
        self._pairs, self._place = pairs, place
        return found

    def _fetch_own(self, limit: int) -> list[tuple[bytes, bytes]]:
        """The same where the layer has all further rows: a table that has just been loaded."""
        found: list[tuple[bytes, bytes]] = []
        key, value, length, end = self._key, self._value, len(self._layer.prefix), self._end
        while key is not None and limit > 0:
            if len(value) > 1:
                found.append((key, value[:-1]))
            limit -= 1 + len(value) // ROOM_BYTES
            stored, value = next(self._rows, _NO_PAIR)
            if not stored:
                raise damage(self._database, self._layer.prefix)
            key = stored[length:] if stored < end else None
        self._key, self._value, self.done = key, value, key is None
        return found

    def fetch_rows(self, limit: int, decode: Callable[[bytes], list[Any]]) -> list[list[Any]]:
        """As `Scan.fetch_rows`."""
        return [decode(value) for _, value in self.fetch(limit)]


class _Moment:
    """The database as it is when this is made, for scans that look for further iterators later."""

    __slots__ = ("items", "iter", "path")

    def __init__(self, database: Any) -> None:
        snapshot = database.snapshot()
        self.items = snapshot.items
        self.iter = snapshot.iter
        self.path = database.path


class PastScan:
    """A scan at an old snapshot: rows that it sees in their place, and those that have been superseded since.

    What is in its place is newer than all that the past has of the same key.
    """

    __slots__ = ("_past", "_past_pairs", "_present", "_present_pairs", "_reverse", "done")

    def __init__(self, present: Scan | ReverseScan, past: Scan | ReverseScan, *, reverse: bool) -> None:
        self._present = present
        self._past = past
        self._present_pairs: deque[tuple[bytes, bytes]] = deque()
        self._past_pairs: deque[tuple[bytes, bytes]] = deque()
        self._reverse = reverse
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """As `Scan.fetch`."""
        present, past, length = self._present_pairs, self._past_pairs, len(PAST_PREFIX)
        found: list[tuple[bytes, bytes]] = []
        while limit > 0:
            if not present and not self._present.done:
                present += self._present.fetch(limit)
            if not past and not self._past.done:
                past += [(key[length:], value) for key, value in self._past.fetch(limit)]
            if not (present or self._present.done) or not (past or self._past.done):
                break  # what comes next is not known yet
            if not present and not past:
                self.done = True
                break
            if not past or (
                present and (present[0][0] >= past[0][0] if self._reverse else present[0][0] <= past[0][0])
            ):
                pair = present.popleft()
                if past and past[0][0] == pair[0]:
                    past.popleft()
            else:
                pair = past.popleft()
            found.append(pair)
            limit -= 1 + len(pair[1]) // ROOM_BYTES
        return found

    def fetch_rows(self, limit: int, decode: Callable[[bytes], list[Any]]) -> list[list[Any]]:
        """As `Scan.fetch_rows`."""
        return [decode(value) for _, value in self.fetch(limit)]


StoredScan = NearScan | Scan | ReverseScan | LayeredScan | PastScan | EntryScan
