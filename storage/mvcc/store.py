"""MVCC reads: find the versions (`storage.encoding.versions`) of a key or key range that a snapshot sees.

Hot path: `VersionedStore.get` is one lookup among the recently written versions (`storage.cache.recent_writes`), plus
one seek on a miss (3 µs, up to 10 µs in a large storage view). Guarded by tests/storage/bench_storage.py.

**Staged writes.** For the few seconds in which the rows of a large event are moved to their final keys
(`storage.mvcc.staged_writes`), some of them exist only in the event's layer. Reads consult a layer only while it exists
and only if their snapshot includes its event.

**Direct loads.** Rows that a large transaction wrote into a table or index that it created are stored with timestamp 0
(`storage.mvcc.staged_writes`).

**History store.** Versions superseded some time ago are in a separate key range (`storage.mvcc.history_store`),
which only reads at older snapshots consult.

**Large values** may be stored apart from their rows (`storage.mvcc.value_store`). Every read fills them in.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Collection, Sequence
from itertools import takewhile
from typing import Any

from journal.event import Event
from storage.cache.column_pages import ColumnScan, RowScan
from storage.cache.index_pages import EntryScan
from storage.cache.pages import AFTER_VERSIONS
from storage.cache.read_cache import CachedRange, ReadCache
from storage.cache.recent_writes import RecentVersions
from storage.cache.row_pages import RangeScan
from storage.cache.tombstone_skip import FirstLiveKeys
from storage.catalog.objects import FIRST_USER_STORAGE_ID
from storage.encoding import keys
from storage.encoding.large_values import MARK, apply_patch, decode_abridged, is_abridged, with_values
from storage.encoding.versions import (
    FILTERED,
    FILTERED_LENGTH,
    HISTORY_PREFIX,
    LIMITED,
    SENTINEL,
    VERSION_LENGTH,
    DamagedView,
    inverted,
    newest_version,
    versions_of,
)
from storage.mvcc.scans import (
    HistoryScan,
    LayerScan,
    MergedScan,
    ReverseScan,
    Scan,
    StagedLayer,
    backward,
    forward,
)
from storage.mvcc.value_store import WholeRows, may_be_abridged, value_key
from storage.optimizations import ENABLED
from storage.store import ProjectedScan, SampledScan, StorageNodes
from storage.store import Scan as AnyScan
from storage.waiting import ReadFailed

ITERATOR_EVENTS_MAX = 1000  # an older iterator would keep obsolete memtables and files from being freed
STEPS_TRIED = 8  # after this many non-adjacent keys in a row, stop trying next() before seek()
NEAR_ROWS = 32  # rows that a scan reads with the shared iterator before it creates its own

_pack = struct.Struct(">q").pack  # of ~timestamp, the same as `inverted`
_WITHOUT_VERSION = slice(-VERSION_LENGTH)
_LAST_FILTERED = slice(FILTERED_LENGTH - 1, FILTERED_LENGTH)  # empty if a key is too short for the Bloom filters

_ROWS = keys.prefix(0, 0)[-2:]
"""Last two bytes of the key prefix of a table's rows. Any other value denotes an index."""
_TABLES = keys.prefix(FIRST_USER_STORAGE_ID, 0)


class VersionedStore:
    """Reads of one RocksDB database at a snapshot (a commit timestamp in microseconds).

    An iterator sees the database as of its creation, and creating one costs as much as a seek. The store therefore
    shares one iterator between reads. Later writes are found among the recent versions, which are checked first.

    Args:
        database: The RocksDB handle.
        commit_ts: Commit timestamp of the last event in the database.
        cache_bytes: Memory limit for cached rows and short ranges (`storage.cache.read_cache`).
        column_bytes: Memory limit for cached table columns (`storage.cache.column_pages`).

    Attributes:
        layers: The temporary key ranges of committed large transactions whose rows have not all been moved to their
            final keys, newest first.
        written_since_publish: Storage ids (4 bytes each) that events have written to while `layers` was not empty.
        direct_loads: Maps a table or index prefix to the commit timestamp of its rows that are stored with timestamp 0.
        count_rows: Callback that returns the row count of a storage id at a snapshot, or None if that requires a scan.
        estimate_bytes: `TableSizes.estimate_bytes`. It is set together with `count_rows`.
        history_us: Commit timestamp (µs) up to which superseded versions may be in the history store. Older snapshots
            must also read the history store.
        collected_us: Commit timestamp (µs) before which this storage view may lack versions.
        remote_horizon: Commit timestamp (µs) before which all replicas of some range lack versions. 0 if it is local.
    """

    __slots__ = (
        "_filtered", "_iterator", "_iterator_age", "history_us", "cache", "collected_us", "count_rows", "database",
        "direct_loads", "estimate_bytes", "first_live_keys", "layers", "recent", "remote_horizon",
        "written_since_publish",
    )  # fmt: skip

    is_remote = False
    storage_nodes: StorageNodes | None = None

    def __init__(self, database: Any, commit_ts: int = 0, cache_bytes: int = 0, column_bytes: int = 0) -> None:
        self.database = database
        self.recent = RecentVersions(commit_ts)
        self.cache = ReadCache(cache_bytes, column_bytes)
        self.first_live_keys = FirstLiveKeys(commit_ts)
        self.layers: tuple[StagedLayer, ...] = ()
        self.written_since_publish: set[bytes] = set()
        self.direct_loads: dict[bytes, int] = {}
        self.count_rows: Callable[[int, int], int | None] = _is_unknown
        self.estimate_bytes: Callable[[int], int]
        self.history_us = self.collected_us = self.remote_horizon = 0
        self._iterator: Any = None
        self._filtered: Any = None  # a second shared iterator, which skips files by their Bloom filters
        self._iterator_age = 0  # events applied since the iterator was created

    def get(self, key: bytes, snapshot: int) -> bytes | None:
        """Return the value of `key` (without version suffix) at `snapshot`, or None if absent or deleted."""
        version = self.recent.young.get(key) or self.recent.older.get(key)
        if version is not None:
            commit_ts, value = version
            if commit_ts <= snapshot and value < MARK:
                return value or None
            self._iterator = None
        if self.layers or snapshot < self.history_us or key[_LAST_FILTERED]:
            version = self._stored_version(key, snapshot, in_history=snapshot < self.history_us)
            return (self._filled(key, version, snapshot) or None) if version is not None else None
        iterator = self._iterator or self._renew()
        iterator.seek(key + _pack(~snapshot))
        found = iterator.key()
        if found is None:
            return self._get_bounded(key, snapshot)
        if found[_WITHOUT_VERSION] != key:
            return None
        value = iterator.value()
        return value or None if value < MARK else self.whole(key, value, snapshot)

    def whole(self, key: bytes, value: bytes, snapshot: int, places: Collection[int] | None = None) -> bytes:
        """Fill in the large values that the version of `key` at `snapshot` leaves out, as stored or as in its event.

        Args:
            places: The positions of the only values that the caller uses, or None. Other large values may then be NULL.

        Raises:
            ReadFailed: 72000 if they have been collected, which an open scan alone does not prevent.
        """
        if not is_abridged(key, value):
            return value
        row, suffixes = decode_abridged(value)
        found = {}
        for place, suffix in suffixes.items():
            if places is None or place in places:
                if not suffix:
                    return self._required(self.get(key, snapshot), snapshot)
                found[place] = self.large_value(value_key(key, suffix, place), snapshot)
        return with_values(row, found) if found else row

    def large_value(self, stored: bytes, snapshot: int) -> bytes:
        """Return the large value with this stored key, for a version at `snapshot`. Raises the errors of `whole`."""
        get = self.database.get
        try:
            value = get(stored)
        except Exception as error:
            if type(error) is not Exception:  # which is what rocksdict raises
                raise
            raise DamagedView(f"view {self.database.path()}: {error}") from error
        return self._required(value, snapshot)

    def _required(self, value: bytes | None, snapshot: int) -> bytes:
        if value is not None:
            return value
        if snapshot < self.collected_us:
            raise ReadFailed("snapshot too old", sqlstate="72000")
        raise DamagedView(f"view {self.database.path()}: a large value of a row is missing")

    def _get_bounded(self, key: bytes, snapshot: int) -> bytes | None:
        """Read a key at which the shared iterator has given up or failed."""
        if self._iterator_age:
            self.release()  # it also steps over the keys that were written after its creation
        _, value = next(versions_of(self.database, key, snapshot), (key, b""))
        return self.whole(key, value, snapshot) or None

    def get_joined(self, key: bytes, snapshot: int) -> bytes | None:
        """Return the value of `key` at `snapshot`, or None if absent or deleted, using and filling the row cache.

        Intended for rows reached from other rows, as in a join, which are likely to be read again.
        """
        recent = self.recent
        if self.layers or snapshot < recent.known_since or snapshot < self.history_us:
            return self.get(key, snapshot)
        table_cache = self.cache.of(key)
        value = table_cache.rows.get(key)
        if value is None:
            value = self.get(key, snapshot)
            if value is not None and key not in recent.young and key not in recent.older:
                self.cache.keep_row(table_cache, key, value)
        return value

    def get_known(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        """Return the values of the leading `keys` that are in the row cache, stopping at the first miss."""
        if self.layers or snapshot < self.recent.known_since or snapshot < self.history_us:
            return []
        return [*takewhile(bool, map(self.cache.of(keys[0]).rows.get, keys))]

    def get_each(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        """Return the value of each key at `snapshot`, or None if absent or deleted, using batched reads.

        All keys must belong to one table.
        """
        if not keys:
            return []
        if self.layers or snapshot < self.history_us or not ENABLED.batched_reads:
            get = self.get
            return [get(key, snapshot) for key in keys]
        recent, cache = self.recent, self.cache
        table_cache = cache.of(keys[0]) if snapshot >= recent.known_since else None
        known: list[bytes | None] = [None] * len(keys) if table_cache is None else [*map(table_cache.rows.get, keys)]
        if all(known):
            return known
        young, older, get = recent.young, recent.older, self.get
        found: dict[bytes, bytes | None] = {}
        unread: dict[bytes, None] = {}  # an ordered set, which is often sorted already
        for key, value in zip(keys, known, strict=True):
            if value is None:
                if key in young or key in older:
                    found[key] = get(key, snapshot)
                else:
                    unread[key] = None
        missing = sorted(unread)
        for key, stored in zip(missing, self._get_ascending(missing, snapshot), strict=True):
            found[key] = value = stored if stored is None or stored < MARK else self.whole(key, stored, snapshot)
            if value is not None and table_cache is not None:
                cache.keep_row(table_cache, key, value)
        return [value or found[key] for key, value in zip(keys, known, strict=True)]

    def known_range(self, low: bytes, high: bytes, snapshot: int) -> Sequence[tuple[bytes, bytes]] | None:
        """Return all pairs with low <= key < high if the range cache has them, and otherwise None."""
        known = self.cache.find_range(low, reverse=False)
        if known is None or known.after is not None or known.high != high or known.since > snapshot:
            return None
        return None if self.layers or snapshot < self.history_us else known.pairs

    def prefetch(self, keys: Sequence[bytes], snapshot: int) -> None:
        """Do nothing, because no read of this store waits."""

    def prefetch_scans(
        self, ranges: Sequence[tuple[bytes, bytes]], snapshot: int, *, reverse: bool = False, takes_all: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Return no pairs, because no scan of this store waits."""
        return []

    def _get_ascending(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        """Return the values of distinct sorted keys, none of which is among the recent versions.

        Adjacent keys, as the rows of an index range often are, are reached with next() instead of a seek.
        """
        iterator = self._iterator or self._renew()
        suffix = _pack(~snapshot)
        found: list[bytes | None] = []
        steps_left = STEPS_TRIED
        is_at_last = False  # the iterator is at the previous key; from elsewhere, next() may skip the wanted version
        for key in keys:
            if steps_left and is_at_last:
                iterator.next()
                stored = iterator.key()
                if stored is not None and stored[:-8] == key and stored[-8:] >= suffix:
                    found.append(iterator.value() or None)
                    steps_left = STEPS_TRIED
                    continue
                steps_left -= 1
            elif found and key[_LAST_FILTERED]:  # the keys are scattered or absent
                found.append(VersionedStore.get(self, key, snapshot))
                continue
            iterator.seek(key + suffix)
            stored = iterator.key()
            is_at_last = stored is not None and stored[:-8] == key
            if stored is None:
                found.append(self._get_bounded(key, snapshot))
            else:
                found.append(iterator.value() or None if is_at_last else None)
        return found

    def _renew(self) -> Any:
        self._iterator = self.database.iter(read_opt=LIMITED)
        return self._iterator

    def applied(self, events: Sequence[Event]) -> None:
        """Update the caches for newly applied events, which every later access to `database` must see."""
        if self.layers:
            self.written_since_publish.update([key[:4] for event in events for key, _, _ in event.writes])
        if events:
            self.first_live_keys.applied(events)
            self.cache.applied(events)
        recent = self.recent
        before = recent.gaps
        recent.note(events)
        self._iterator_age += len(events)
        if recent.gaps != before or self._iterator_age > ITERATOR_EVENTS_MAX:
            self.release()

    def release(self) -> None:
        """Release the shared iterators, which keep RocksDB files and memory from being freed."""
        self._iterator = self._filtered = None
        self._iterator_age = 0

    @property
    def cached_bytes(self) -> int:
        """Return the approximate memory that the read cache and the recent versions use."""
        return self.cache.used_bytes + self.recent.used_bytes

    def drop_caches(self) -> None:
        """Empty the read cache and the recent versions, and free their memory."""
        self.cache.clear()
        while self.cache.free_some():
            pass
        self.recent.forget(self.first_live_keys.newest)
        self.release()

    def become_worker(self) -> object:
        """Switch to read-only operation in a forked worker.

        Returns:
            An object that the worker must keep alive, because freeing it might take a lock.
        """
        self.cache.is_worker = True
        iterators = self._iterator, self._filtered
        self.release()
        return iterators

    def changed(self, keys: Sequence[bytes], snapshot: int, newest: int) -> bool:
        """Check whether any of the keys has a version after `snapshot` and no later than `newest`."""
        known = self.recent.changed(keys, snapshot)
        if known is not None:
            return known
        for key in keys:
            version = self._stored_version(key, newest)
            if version is not None and version[0] > snapshot:
                return True
        return False

    def version_if_changed(self, key: bytes, since: int, newest: int) -> tuple[int, bytes] | None:
        """Return `get_version` at the frontier `newest`, or possibly None if `key` was not written after `since`."""
        recent = self.recent
        version = recent.young.get(key) or recent.older.get(key)
        return self.get_version(key, newest) if version is None and recent.known_since > since else version

    def get_version(self, key: bytes, snapshot: int) -> tuple[int, bytes] | None:
        """Return (commit timestamp, value) of the newest version of `key` at `snapshot`, or None.

        A tombstone is returned with the value b"".
        """
        version = self._stored_version(key, snapshot)
        return (version[0], self._filled(key, version, snapshot)) if version is not None else None

    def _filled(self, key: bytes, version: tuple[int, bytes], snapshot: int) -> bytes:
        """Return the whole value of a result of `_stored_version`."""
        commit_ts, value = version
        if not is_abridged(key, value):
            return value
        if all(decode_abridged(value).suffixes.values()):
            return self.whole(key, value, snapshot)
        return apply_patch(value, self.get(key, commit_ts - 1))

    def _stored_version(self, key: bytes, snapshot: int, *, in_history: bool = True) -> tuple[int, bytes] | None:
        """Return the same as `get_version`, except that the value may be a stub, or a patch from a layer."""
        version = self.recent.find(key)
        if version is not None and version[0] <= snapshot and version[1] < MARK:
            return version
        if version is not None:
            self.release()  # the shared iterators may lack versions of this key
        if key[_LAST_FILTERED] and ENABLED.bloom_filters:
            iterator = self._filtered = self._filtered or self.database.iter(read_opt=FILTERED)
        else:
            iterator = self._iterator or self._renew()
        version = newest_version(iterator, self.database, key, snapshot)
        if version is None and in_history and self.history_us:
            version = newest_version(iterator, self.database, HISTORY_PREFIX + key, snapshot)
        if version is not None and not version[0]:
            committed = self.direct_loads.get(key[: keys.PREFIX_LENGTH])  # None: the direct load has not committed
            version = (committed, version[1]) if committed is not None and committed <= snapshot else None
        for layer in self.layers:
            if layer.commit_ts <= snapshot and (version is None or version[0] <= layer.commit_ts):
                value = layer.find(key)
                if value is not None:
                    return layer.commit_ts, value
        return version

    def scan(self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False) -> AnyScan:
        """Start a scan of the visible (key, value) pairs with low <= key < high, in key order or in reverse."""
        place = low[: keys.PREFIX_LENGTH]
        if place.endswith(_ROWS) and not reverse and ENABLED.row_pages and _is_row_range(place, low, high):
            return RangeScan(self, low, high, snapshot)
        return self.scan_without_row_pages(low, high, snapshot, reverse=reverse)

    def scan_without_row_pages(self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False) -> AnyScan:
        """Start the same scan as `scan`, but neither use nor fill the pages of `storage.cache.row_pages`."""
        if self.layers or snapshot < self.history_us or (not reverse and low in self.first_live_keys.starts):
            return self.dedicated_scan(low, high, snapshot, reverse=reverse)
        return SharedIteratorScan(self, low, high, snapshot, reverse=reverse)

    def scan_columns(
        self, low: bytes, high: bytes, snapshot: int, places: Sequence[int], added: Sequence[Any]
    ) -> ProjectedScan:
        """Start a full table scan that returns batches of rows with only the selected columns, as raw msgpack values.

        Args:
            low, high: The table's key prefix and the exclusive upper bound of its keys.
            places: Zero-based positions of the wanted columns (attribute number - 1).
            added: For every column of the table, its value in rows written before the column was added.
        """
        if snapshot < self.history_us or not ENABLED.column_pages:
            return RowScan(self.dedicated_scan(low, high, snapshot, places=places), places, added)
        return ColumnScan(self, low, high, snapshot, places, added)

    def sample(self, storage: int, snapshot: int, rows: int) -> SampledScan | None:
        """Return None, because a sample would have to read every row, like a plain scan."""
        return None

    def fresh_iterator(self) -> Any:
        """Return the shared iterator, recreating it if events were applied since its creation."""
        if self._iterator is None or self._iterator_age:
            self.release()
            return self._renew()
        return self._iterator

    def dedicated_scan(
        self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False, places: Collection[int] | None = None
    ) -> AnyScan:
        """Start a scan of the (key, value) pairs visible at `snapshot` with low <= key < high.

        Unlike `scan`, it always creates its own RocksDB iterator, which costs as much as reading a few dozen rows.
        With `places`, it reads large values only at those positions of a table's rows (see `whole`).
        """
        return WholeRows(self._stored_scan(low, high, snapshot, reverse=reverse), self.whole, snapshot, places)

    def _stored_scan(self, low: bytes, high: bytes, snapshot: int, *, reverse: bool) -> AnyScan:
        database = self.database
        kind = ReverseScan if reverse else Scan
        if snapshot < self.history_us:
            history = kind(database, HISTORY_PREFIX + low, HISTORY_PREFIX + (high or SENTINEL), snapshot)
            # If both have a visible version of a key, the one in the main range is newer.
            current = kind(database, low, high, snapshot)
            return MergedScan(HistoryScan(history), current, reverse=reverse)
        layers = [layer for layer in self.layers if layer.commit_ts <= snapshot and layer.holds(low, high or SENTINEL)]
        first_live_keys = None if layers else self.first_live_keys  # moving staged rows does not invalidate the hints
        scan: AnyScan = (
            ReverseScan(database, low, high, snapshot)
            if reverse
            else Scan(database, low, high, snapshot, first_live_keys)
        )
        recent = self.recent if low[:4] in self.written_since_publish or low[:4] != high[:4] else None
        for layer in reversed(layers):
            staged = LayerScan(database, layer, recent, low, high or SENTINEL, snapshot, reverse=reverse)
            scan = MergedScan(scan, staged, reverse=reverse)
        return scan


def _is_row_range(place: bytes, low: bytes, high: bytes) -> bool:
    """Check whether a range is within the user table `place`, and is not all keys with some prefix.

    Those are whole tables, or the rows of one parent, which have caches of their own.
    """
    is_in_table = len(place) == keys.PREFIX_LENGTH and place >= _TABLES and low < high <= keys.successor(place)
    return is_in_table and high != keys.successor(low)


def _is_unknown(storage: int, snapshot: int) -> int | None:
    return None


class SharedIteratorScan:
    """A scan that reads its first rows with the store's shared iterator, so that short scans create none.

    Any further rows come from a second scan at the same snapshot.
    """

    __slots__ = ("_after", "_high", "_low", "_rest", "_reverse", "_seen", "_snapshot", "_store", "done")

    def __init__(self, store: VersionedStore, low: bytes, high: bytes, snapshot: int, *, reverse: bool) -> None:
        self._store = store
        self._low = low
        self._high = high or SENTINEL
        self._snapshot = snapshot
        self._reverse = reverse
        self._rest: AnyScan | None = None
        self._seen: Sequence[tuple[bytes, bytes]] | None = ()  # the pairs so far, while `_near` returns them
        self._after: bytes | None = None  # where they end
        self.done = False

    def _go_on(self) -> AnyScan:
        """Return the scan for the rows after those of `_near`, creating it if necessary."""
        if self._rest is None:
            assert self._after is not None
            low, high = (self._low, self._after) if self._reverse else (self._after, self._high)
            place = low[: keys.PREFIX_LENGTH]
            # Pages belong to one index, and are searched by bisection, which fails if a key is a prefix of another.
            is_one_index = len(place) == keys.PREFIX_LENGTH and place >= _TABLES and high <= keys.successor(place)
            if place.endswith(_ROWS) or not is_one_index or not ENABLED.index_pages:
                self._rest = self._store.dedicated_scan(low, high, self._snapshot, reverse=self._reverse)
            else:
                self._rest = EntryScan(self._store, place, low, high, self._snapshot, reverse=self._reverse)
        return self._rest

    def _near(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the next of the first `NEAR_ROWS` pairs, from the range cache or the shared iterator."""
        store, low, high, snapshot, reverse = self._store, self._low, self._high, self._snapshot, self._reverse
        seen = self._seen
        assert seen is not None
        start = len(seen)
        stop = start + limit if start + limit < NEAR_ROWS else NEAR_ROWS
        known = store.cache.find_range(low, reverse=reverse)
        if (
            known is not None
            and known.high == high
            and known.since <= snapshot
            and (known.after is None or len(known.pairs) >= stop)
        ):
            found, after = [*known.pairs[start:stop]], known.after
            if len(known.pairs) > stop:
                after = found[-1][0] if reverse else found[-1][0] + AFTER_VERSIONS
        else:
            newest = store.first_live_keys.newest
            iterator, database, suffix = store.fresh_iterator(), store.database, inverted(snapshot)
            if reverse:
                found, after = backward(iterator, database, low, self._after or high, suffix, stop - start)
            else:
                found, after = forward(iterator, database, self._after or low, high, suffix, stop - start)
            if may_be_abridged(found):  # Each of these rows may have any size, so a dedicated scan takes the others.
                key, value = found[0]
                if len(found) > 1:
                    after = key if reverse else key + AFTER_VERSIONS
                found = [(key, store.whole(key, value, snapshot))]
            elif newest <= snapshot and (found or after is None) and not store.layers and high == keys.successor(low):
                store.cache.keep_range(low, CachedRange(high, newest, (*seen, *found), after), reverse=reverse)
        self._after, self.done = after, after is None
        # A short batch has met deleted or wide rows, which a dedicated scan handles better.
        self._seen = [*seen, *found] if after is not None and start + len(found) == stop < NEAR_ROWS else None
        return found

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` more (key, value) pairs in scan order.

        A short or empty result does not mean that the scan has ended; check `done`.
        """
        found: list[tuple[bytes, bytes]] = []
        if self._seen and self._snapshot < self._store.history_us:
            self._seen = None  # versions moved to the history store since the last call
        if self._seen is not None:
            found = self._near(limit)
            limit -= len(found)
            if len(found) < NEAR_ROWS or limit <= 0:
                return found
        if self.done:
            return found
        rest = self._go_on()
        more = rest.fetch(limit)
        self.done = rest.done
        return found + more if found else more
