"""Range scans of RocksDB at a snapshot.

Scans run forward or backward. `MergedScan` combines one with staged writes (`storage.mvcc.staged_writes`), a write
buffer or the history store (`storage.mvcc.history_store`). A scan returns rows in batches so that its caller can
yield between them, and seeks past long runs of versions of one key.

Hot path: `Scan.fetch` costs about 0.35 µs per visible row. Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from operator import itemgetter
from typing import Any

from storage import store
from storage.cache.pages import AFTER_VERSIONS
from storage.cache.recent_writes import RecentVersions
from storage.cache.tombstone_skip import FirstLiveKeys
from storage.encoding.key_filter import KeyFilter
from storage.encoding.keys import successor
from storage.encoding.versions import (
    HISTORY_PREFIX,
    LIMITED,
    SENTINEL,
    check,
    inverted,
    iterator_below,
    key_of,
    newest_version,
)
from storage.fork_pin import ITERATOR_OWNERS

TOMBSTONE_LIMIT = 4096  # tombstones skipped before a batch ends, which bounds the time per batch
BYTES_PER_BATCH_ROW = 2048  # a longer value counts as several rows, so a batch of 256 is at most 512 KiB plus one value
SKIP_LIMIT = 16  # versions of one key stepped over before a seek is cheaper

_END: Iterator[tuple[bytes, bytes]] = iter(())
_KEY, _VALUE = itemgetter(0), itemgetter(1)


class StagedLayer:
    """The rows of one committed large transaction, in the temporary key range where they were written before commit.

    Reads consult this range (a layer) until all rows have been moved to their final keys. Each row is stored as prefix
    + key → post-image + write kind (1 byte).

    The marker keys `prefix` and prefix + SENTINEL enclose the rows. A RocksDB iterator steps over every key written
    after its creation until it finds a visible one; without the markers it might step through the whole next layer.

    Args:
        database: The RocksDB handle, which already holds all the rows. None is added, and none is removed while a
            reader uses the layer.
        commit_ts: Commit timestamp of the transaction. Older snapshots do not see the layer.
        key_filter: Has all keys of the layer, without its prefix. None means that there is no filter, as after a
            restart. RocksDB's own filters are of no use for a layer, because they hold too few bytes after its prefix.

    Attributes:
        moved_to: Rows below this key have been moved to their final keys. SENTINEL means that all have; their versions
            may then be moved to the history store and garbage-collected while earlier scans still read the layer.
    """

    __slots__ = ("__weakref__", "_database", "_iterator", "_key_filter", "commit_ts", "moved_to", "prefix")

    def __init__(self, database: Any, prefix: bytes, commit_ts: int, key_filter: KeyFilter | None = None) -> None:
        ITERATOR_OWNERS.add(self)
        self._key_filter = key_filter
        self._database = database
        self._iterator = database.iter()
        self.prefix = prefix
        self.commit_ts = commit_ts
        self.moved_to = b""

    def find(self, key: bytes) -> bytes | None:
        """Return the post-image of `key`, b"" if the event deleted it, or None if the event did not write it."""
        if self._key_filter is not None and not self._key_filter.may_have(key):
            return None
        wanted = self.prefix + key
        if self._seek(wanted) != wanted:
            return None
        return bytes(self._iterator.value()[:-1])

    def holds(self, low: bytes, high: bytes) -> bool:
        """Check whether a row with low <= key < high has yet to be moved out of this temporary key range."""
        return self._seek(self.prefix + max(low, self.moved_to)) < self.prefix + high

    def storage_ids(self) -> Iterator[bytes]:
        """Yield the storage ids (4 bytes each) of the rows."""
        low = self.prefix + b"\0"
        while (stored := self._seek(low)) < self.prefix + SENTINEL:
            yield (storage := stored[len(self.prefix) :][:4])
            low = self.prefix + successor(storage)

    def _seek(self, wanted: bytes) -> bytes:
        self._iterator.seek(wanted)
        return key_of(self._iterator, self._database)


class Scan:
    """A forward scan that returns batches. It sees the database as of its start, regardless of later writes.

    Its first iterator is the fastest kind, but can neither seek nor cross deleted keys. The second must be as old,
    because versions may be moved to the history store or collected during the scan.

    Args:
        first_live_keys: Hints for skipping leading tombstones, which the scan uses and updates.
    """

    __slots__ = (
        "__weakref__", "_first_live_keys", "_high", "_items", "_last", "_low", "_pinned", "_reached", "_snapshot",
        "_suffix", "done",
    )  # fmt: skip

    def __init__(
        self, database: Any, low: bytes, high: bytes, snapshot: int, first_live_keys: FirstLiveKeys | None = None
    ) -> None:
        ITERATOR_OWNERS.add(self)
        self._pinned: Any = PinnedDatabase(database, high or SENTINEL)  # None at the end
        self._first_live_keys = first_live_keys  # set to None once a row has been found
        self._snapshot = snapshot
        self._reached = low if first_live_keys is None else first_live_keys.start(low, snapshot)
        self._items = database.items(from_key=self._reached, read_opt=LIMITED)
        self._low = low
        self._high = high or SENTINEL
        self._suffix = inverted(snapshot)
        self._last = b""
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` more (key without version suffix, value) pairs, fewer if values are long.

        A short or empty result does not mean that the scan has ended; check `done`.
        """
        high, suffix, last, stored = self._high, self._suffix, self._last, self._reached
        found: list[tuple[bytes, bytes]] = []
        append = found.append
        skipped = deleted = missing = 0
        self.done = True
        for stored, value in self._items:
            if stored >= high:
                self._items, self._pinned = _END, None
                break
            key = stored[:-8]
            if key == last or stored[-8:] < suffix:
                skipped += 1
                if skipped > SKIP_LIMIT:
                    # Too many unwanted versions: seek to the visible one, or past the key if it is already resolved.
                    # Returning the partial batch also bounds the time between the caller's yields.
                    stored = key + (AFTER_VERSIONS if key == last else suffix)
                    self._items = self._pinned.items(stored)
                    self.done = False
                    break
                continue
            last = key
            skipped = 0
            if value:
                append((key, value))
                if len(value) > BYTES_PER_BATCH_ROW:
                    limit -= len(value) // BYTES_PER_BATCH_ROW
                if len(found) >= limit:
                    self.done = False
                    break
            else:
                deleted += 1
                if deleted > TOMBSTONE_LIMIT:
                    self.done = False
                    break
        else:
            if self._items is not _END:  # a run of deleted keys, or an error, which the next iterator reports
                self._items, missing = self._pinned.items(stored), max(limit - len(found), 1)
        self._last, self._reached = last, stored
        if self._first_live_keys is not None:
            if deleted or self._low in self._first_live_keys.starts:
                self._first_live_keys.note(self._low, found[0][0] if found else last, self._snapshot, deleted)
            if found:
                self._first_live_keys = None
        return found + self.fetch(missing) if missing else found


class ReverseScan:
    """A scan of the rows visible at `snapshot` with low <= key < high, in batches and in descending key order."""

    __slots__ = ("__weakref__", "_bound", "_database", "_first", "_iterator", "_low", "_suffix", "done")

    def __init__(self, database: Any, low: bytes, high: bytes, snapshot: int) -> None:
        ITERATOR_OWNERS.add(self)
        self._database = PinnedDatabase(database, high or SENTINEL)
        self._iterator = database.iter(read_opt=LIMITED)
        self._first = b""  # the first stored key of the range, once a run of deleted keys has been met
        self._low = low
        self._bound: bytes | None = high or SENTINEL
        self._suffix = inverted(snapshot)
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` more (key without version suffix, value) pairs, in descending key order.

        A short or empty result does not mean that the scan has ended; check `done`.
        """
        if self._bound is None:
            return []
        database, low = self._database, self._low
        found, self._bound = backward(self._iterator, database, low, self._bound, self._suffix, limit, self._first)
        if self._bound is not None and not check(self._iterator, database):
            # An iterator cannot have a lower bound, so the scan must know its last key without stepping beyond it.
            self._iterator, self._first = database.iterator, next(database.items(low))[0]
            if self._first >= self._bound:
                self._bound = None
        self.done = self._bound is None
        return found


ScanBatch = tuple[list[tuple[bytes, bytes]], bytes | None]
"""(visible pairs, key at which to continue or None at the end of the range)"""


def backward(
    iterator: Any, database: Any, low: bytes, bound: bytes, suffix: bytes, limit: int, first: bytes = b""
) -> ScanBatch:
    """Read the visible pairs among up to `limit` keys below `bound`, in descending order down to `low`.

    Iterating backward reaches a key's oldest version first, which for most keys is the only one. `suffix` is the
    inverted snapshot timestamp, and `first` the first stored key of the range, if known. The batch ends early if the
    iterator gives up.

    Returns:
        (list of (key, value) pairs, `bound` for the next call or None at the end of the range).
    """
    found: list[tuple[bytes, bytes]] = []
    iterator.seek_for_prev(bound)
    stored = iterator.key()
    if stored is not None and stored >= bound:
        iterator.prev()
        stored = iterator.key()
    first_key = first[:-8]
    while limit > 0:
        if stored is None or stored < low:
            return found, None if stored is not None or check(iterator, database) else bound
        key = stored[:-8]
        value = iterator.value() if stored[-8:] >= suffix else b""
        if key != first_key:
            iterator.prev()
            stored = iterator.key()
            if stored is None and not check(iterator, database):
                break  # newer versions of this key may follow
        # several versions: seek to the visible one, then to the previous key
        if stored is not None and stored[:-8] == key:
            iterator.seek(key + suffix)
            if (stored := iterator.key()) is None and not check(iterator, database):
                break
            value = iterator.value() if stored is not None and stored[:-8] == key else b""
            if key == first_key:
                return [*found, (key, value)] if value else found, None
            iterator.seek_for_prev(key)
            stored = iterator.key()
        if value:
            found.append((key, value))
            limit -= len(value) // BYTES_PER_BATCH_ROW
        limit -= 1
        bound = key
    return found, bound


def forward(iterator: Any, database: Any, low: bytes, high: bytes, suffix: bytes, limit: int) -> ScanBatch:
    """Read up to `limit` visible pairs with low <= key < high, stopping early after many skipped versions.

    `suffix` is the inverted snapshot timestamp.

    Returns:
        (list of (key, value) pairs, `low` for the next call or None at the end of the range).
    """
    found: list[tuple[bytes, bytes]] = []
    last = b""
    passed, wanted = 0, limit
    iterator.seek(low)
    while passed <= SKIP_LIMIT:
        if (stored := iterator.key()) is None:
            if check(iterator, database):
                return found, None
            return forward(iterator_below(database, high), database, low, high, suffix, wanted)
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
                limit -= 1 + len(value) // BYTES_PER_BATCH_ROW
                if limit <= 0:
                    return found, key + AFTER_VERSIONS
            else:
                passed += 1
        iterator.next()
    return found, found[-1][0] + AFTER_VERSIONS if found else low


def pairs_from(iterator: Any, low: bytes, *, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
    """Yield the pairs between `low` and the iterator's bound, without a step beyond. The caller checks its status."""
    iterator.seek(low)
    last = iterator.key() if reverse else None
    if last is not None:
        iterator.seek_to_last()
    step = iterator.prev if reverse else iterator.next
    while (key := iterator.key()) is not None:
        yield key, iterator.value()
        if key == last:
            return
        step()


class MergedScan:
    """A merge of two scans of the same key range. `upper` overrides `lower`, and its empty values hide their keys.

    `upper` is a layer of staged writes, a transaction's write buffer, or the main key range over the history store.

    Args:
        lower, upper: Must return their keys in the same order.
    """

    __slots__ = ("_buffers", "_limit_min", "_reverse", "_scans", "done")

    def __init__(self, lower: store.Scan, upper: store.Scan, *, reverse: bool) -> None:
        self._scans = (lower, upper)
        self._buffers: list[list[tuple[bytes, bytes]]] = [[], []]  # fetched from each scan but not yet returned
        self._limit_min = 0  # grows within a run of deleted rows, which a LIMIT 1 would pass in tiny batches
        self._reverse = reverse
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` more (key, value) pairs in scan order.

        A short or empty result does not mean that the scan has ended; check `done`.
        """
        buffers, reverse = self._buffers, self._reverse
        ends = []
        for number, scan in enumerate(self._scans):
            if not buffers[number] and not scan.done:
                buffers[number] = scan.fetch(max(limit, self._limit_min))
            if not scan.done:
                if not buffers[number]:
                    return []  # the next key of this scan is not known yet
                ends.append(buffers[number][-1][0])
        lower, upper = buffers
        rest: list[list[tuple[bytes, bytes]]] = [[], []]
        if ends:
            # Merge only up to the nearer batch end: that scan may have more keys before the other batch ends.
            is_beyond = max(ends).__gt__ if reverse else min(ends).__lt__
            low, up = [bisect_left(pairs, True, key=lambda pair: is_beyond(pair[0])) for pairs in buffers]
            lower, upper, rest = lower[:low], upper[:up], [lower[low:], upper[up:]]
        if upper:
            merged = sorted(dict(lower + upper).items(), key=_KEY, reverse=reverse) if lower else upper
            lower = [*filter(_VALUE, merged)]
            self._limit_min = 0 if lower else min(16 * len(upper), 256)
        if len(lower) > limit:
            lower, rest[0] = lower[:limit], lower[limit:] + rest[0]
        self._buffers = rest
        self.done = not ends and not rest[0]
        return lower


class LayerScan:
    """A scan of the rows that a committed large transaction still has in its temporary key range (`layer`).

    It returns the rows' final keys, for `MergedScan` to overlay on a scan of the table. A deleted row has the value
    b"".

    Rows may be moved from the layer to their final keys during the scan. That is harmless: the layer's iterator sees
    all rows as of the start of the scan, and a row found in both places is identical.

    Args:
        recent: Shows which of the layer's keys have been overwritten since, unless there were too many writes. None
            means that none has been.
    """

    __slots__ = (
        "__weakref__", "_database", "_high", "_iterator", "_layer", "_recent", "_rows", "_snapshot", "done",
    )  # fmt: skip

    def __init__(
        self,
        database: Any,
        layer: StagedLayer,
        recent: RecentVersions | None,
        low: bytes,
        high: bytes,
        snapshot: int,
        *,
        reverse: bool,
    ) -> None:
        ITERATOR_OWNERS.add(self)
        self._database = database
        self._layer = layer
        self._recent = recent
        self._snapshot = snapshot
        low = layer.prefix + max(low, layer.moved_to, b"\0")  # above the layer's start marker
        self._high = layer.prefix + high  # the iterator borrows it
        self._iterator = iterator_below(database, self._high)
        self._rows = pairs_from(self._iterator, low, reverse=reverse)
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` more (key, value) pairs, fewer if values are long. Sets `done` at the end.

        A deleted row has the value b"".
        """
        length = len(self._layer.prefix)
        found: list[tuple[bytes, bytes]] = []
        for stored, value in self._rows:
            found.append((stored[length:], value[:-1]))
            limit -= 1 + len(value) // BYTES_PER_BATCH_ROW
            if limit <= 0:
                break
        else:
            self.done = check(self._iterator, self._database)
        if self._recent is not None:
            self._replace_overwritten(found, self._recent)
        return found

    def _replace_overwritten(self, found: list[tuple[bytes, bytes]], recent: RecentVersions) -> None:
        """Replace the values that a later event, visible at the snapshot, has overwritten."""
        layer, young, older = self._layer, recent.young, recent.older
        is_known = recent.known_since <= layer.commit_ts
        # Use a new iterator for each batch. An older one cannot see the thousands of rows moved in the meantime, and
        # would step over them on every seek.
        versions: Any = None
        for place, (key, _) in enumerate(found):
            if not is_known or key in young or key in older:
                versions = versions or self._database.iter(read_opt=LIMITED)
                version = newest_version(versions, self._database, key, self._snapshot)
                if version is not None and version[0] > layer.commit_ts:
                    found[place] = key, version[1]
                elif version is None and layer.moved_to == SENTINEL:
                    found[place] = key, b""  # deleted since, and the tombstone is in the history store


class PinnedDatabase:
    """A proxy of the database for one scan, whose `items` always shows the keys below `high` at the proxy's creation.

    It seeks with one iterator, because the iterators of rocksdict's snapshots show the newest state instead (0.3.29).
    """

    __slots__ = ("__weakref__", "_high", "iterator", "path")

    def __init__(self, database: Any, high: bytes) -> None:
        ITERATOR_OWNERS.add(self)
        self._high = high
        self.iterator = iterator_below(database, high)
        self.path = database.path

    def items(self, from_key: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the stored pairs from `from_key` on, and then `high`. An earlier result must not be used any more."""
        iterator = self.iterator
        iterator.seek(from_key)
        while (stored := iterator.key()) is not None:
            yield stored, iterator.value()
            iterator.next()
        check(iterator, self)
        yield self._high, b""


class HistoryScan:
    """A scan of the history store's superseded row versions that strips its key prefix, for `MergedScan`."""

    __slots__ = ("_scan", "done")

    def __init__(self, scan: store.Scan) -> None:
        self._scan = scan
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` more (key, value) pairs, with the history store's prefix removed from the keys.

        A short or empty result does not mean that the scan has ended; check `done`.
        """
        length = len(HISTORY_PREFIX)
        found = [(key[length:], value) for key, value in self._scan.fetch(limit)]
        self.done = self._scan.done
        return found
