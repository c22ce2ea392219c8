"""Range scans of RocksDB at a snapshot.

Scans run forward or backward, and can be merged with staged writes (`storage.mvcc.staged_writes`) or with the version
archive (`storage.mvcc.version_archive`). A scan returns rows in batches so that its caller can yield between them, and
seeks past long runs of versions of one key.

Hot path: `Scan.fetch` costs about 0.35 µs per visible row. Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from storage.cache.pages import AFTER_VERSIONS
from storage.cache.read_cache import Scan as Chunked
from storage.cache.recent_writes import RecentVersions
from storage.cache.tombstone_skip import FirstLiveKeys
from storage.encoding.versions import ARCHIVE_PREFIX, SENTINEL, check, damage, inverted, key_of, newest_version

TOMBSTONE_LIMIT = 4096  # tombstones skipped before a batch ends, which bounds the time per batch
BYTES_PER_BATCH_ROW = 2048  # a longer value counts as several rows, so a batch of 256 is at most 512 KiB plus one value
SKIP_LIMIT = 16  # versions of one key stepped over before a seek is cheaper
LAYER_STEPS = 256  # staged keys examined per batch; any of them may be a tombstone

_END: Iterator[tuple[bytes, bytes]] = iter(())
_NO_PAIR = b"", b""

_NOTHING_WRITTEN = RecentVersions(0)


class StagedLayer:
    """The staged rows of one published large event, stored as prefix + key → post-image + write kind (1 byte).

    The marker keys `prefix` and prefix + SENTINEL enclose the rows. A RocksDB iterator steps over every key written
    after its creation until it finds a visible one; without the markers it might step through the whole next layer.

    Args:
        database: The RocksDB handle, which already holds all the rows. None is added, and none is removed while a
            reader uses the layer.
        commit_ts: Commit timestamp of the event. Older snapshots do not see the layer.

    Attributes:
        moved_to: Rows below this key have been moved to their final keys. SENTINEL means that all have; their versions
            may then be archived and garbage-collected while earlier scans still read the layer.
    """

    __slots__ = ("_database", "_iterator", "commit_ts", "moved_to", "prefix")

    def __init__(self, database: Any, prefix: bytes, commit_ts: int) -> None:
        self._database = database
        self._iterator = database.iter()
        self.prefix = prefix
        self.commit_ts = commit_ts
        self.moved_to = b""

    def find(self, key: bytes) -> bytes | None:
        """Return the post-image of `key`, b"" if the event deleted it, or None if the event did not write it."""
        wanted = self.prefix + key
        if self._seek(wanted) != wanted:
            return None
        return bytes(self._iterator.value()[:-1])

    def holds(self, low: bytes, high: bytes) -> bool:
        """Check whether a row with low <= key < high has yet to be moved to its final key."""
        return self._seek(self.prefix + max(low, self.moved_to)) < self.prefix + high

    def _seek(self, wanted: bytes) -> bytes:
        self._iterator.seek(wanted)
        return key_of(self._iterator, self._database)


class Scan:
    """A forward scan that returns batches. It sees the database as of its start, regardless of later writes.

    Args:
        first_live_keys: Hints for skipping leading tombstones, which the scan uses and updates.
    """

    __slots__ = ("_database", "_first_live_keys", "_high", "_items", "_last", "_low", "_snapshot", "_suffix", "done")

    def __init__(
        self, database: Any, low: bytes, high: bytes, snapshot: int, first_live_keys: FirstLiveKeys | None = None
    ) -> None:
        self._database = database
        self._first_live_keys = first_live_keys  # set to None once a row has been found
        self._snapshot = snapshot
        self._items = database.items(from_key=low if first_live_keys is None else first_live_keys.start(low, snapshot))
        self._low = low
        self._high = high or SENTINEL
        self._suffix = inverted(snapshot)
        self._last = b""
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` more (key without version suffix, value) pairs, fewer if values are long.

        A short or empty result does not mean that the scan has ended; check `done`.
        """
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
                    # Too many unwanted versions: seek to the visible one, or past the key if it is already resolved.
                    # Returning the partial batch also bounds the time between the caller's yields.
                    self._items = self._database.items(from_key=key + (b"\xff" * 9 if key == last else suffix))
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
            if self._items is not _END:
                raise damage(self._database, last or self._low)
        self._last = last
        if self._first_live_keys is not None:
            if deleted or self._low in self._first_live_keys.starts:
                self._first_live_keys.note(self._low, found[0][0] if found else last, self._snapshot, deleted)
            if found:
                self._first_live_keys = None
        return found

    def fetch_rows(self, limit: int, decode: Callable[[bytes], list[Any]]) -> list[list[Any]]:
        """Fetch a batch like `fetch`, and return only the decoded rows."""
        return [decode(value) for _, value in self.fetch(limit)]


class ReverseScan:
    """A scan like `Scan`, in descending key order."""

    __slots__ = ("_bound", "_database", "_iterator", "_low", "_suffix", "done")

    def __init__(self, database: Any, low: bytes, high: bytes, snapshot: int) -> None:
        self._database = database
        self._iterator = database.iter()
        self._low = low
        self._bound: bytes | None = high or SENTINEL
        self._suffix = inverted(snapshot)
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the next (key, value) pairs, as `Scan.fetch` does."""
        if self._bound is None:
            return []
        found, self._bound = backward(self._iterator, self._database, self._low, self._bound, self._suffix, limit)
        self.done = self._bound is None
        return found

    def fetch_rows(self, limit: int, decode: Callable[[bytes], list[Any]]) -> list[list[Any]]:
        """Return the next decoded rows, as `Scan.fetch_rows` does."""
        return [decode(value) for _, value in self.fetch(limit)]


ScanBatch = tuple[list[tuple[bytes, bytes]], bytes | None]
"""(visible pairs, key at which to continue or None at the end of the range)"""


def backward(iterator: Any, database: Any, low: bytes, bound: bytes, suffix: bytes, limit: int) -> ScanBatch:
    """Read the visible pairs among up to `limit` keys below `bound`, in descending order down to `low`.

    Iterating backward reaches a key's oldest version first, which for most keys is the only one. `suffix` is the
    inverted snapshot timestamp.
    """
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
        # several versions: seek to the visible one, then to the previous key
        if stored is not None and stored[:-8] == key:
            iterator.seek(key + suffix)
            value = iterator.value() if key_of(iterator, database)[:-8] == key else b""
            iterator.seek_for_prev(key)
            stored = iterator.key()
        if value:
            found.append((key, value))
            limit -= len(value) // BYTES_PER_BATCH_ROW
        limit -= 1
        bound = key
    return found, bound


def forward(iterator: Any, database: Any, low: bytes, high: bytes, suffix: bytes, limit: int) -> ScanBatch:
    """Read up to `limit` visible pairs starting at `low`, stopping early after many skipped versions."""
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
                limit -= 1 + len(value) // BYTES_PER_BATCH_ROW
                if limit <= 0:
                    return found, key + AFTER_VERSIONS
            else:
                passed += 1
        iterator.next()
    return found, found[-1][0] + AFTER_VERSIONS if found else low


class LayeredScan:
    """A scan merged with the staged rows of one layer.

    Rows may be moved from the layer to their final keys during the scan. That is harmless: the layer's iterator sees
    all rows as of the start of the scan, and a row found in both places is identical.

    Args:
        recent: Shows which of the layer's keys have been overwritten since, unless there were too many writes. None
            means that none has been.
    """

    __slots__ = (
        "_below", "_database", "_end", "_key", "_layer", "_pairs", "_place", "_recent", "_reverse", "_rows",
        "_snapshot", "_value", "done",
    )  # fmt: skip

    def __init__(
        self,
        below: Chunked,
        database: Any,
        layer: StagedLayer,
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
        self._pairs: list[tuple[bytes, bytes]] = []  # batch from `_below`, consumed up to `_place`
        self._place = 0
        low, high = layer.prefix + max(low, layer.moved_to), layer.prefix + high
        self._end = low if reverse else high
        self._rows = database.items(backwards=reverse, from_key=high if reverse else low)
        self._key: bytes | None = b""  # the layer's next key, or None after the last one in the range
        self._value = b""
        self._advance()
        if self._key == (high if reverse else layer.prefix)[len(layer.prefix) :]:
            self._advance()  # skip the exclusive bound or the layer's start marker
        self.done = False

    def _advance(self) -> None:
        """Advance to the layer's next row in the range."""
        stored, self._value = next(self._rows, (None, b""))
        if stored is None:
            raise damage(self._database, self._layer.prefix)
        is_over = (stored < self._end or stored == self._layer.prefix) if self._reverse else stored >= self._end
        self._key = None if is_over else stored[len(self._layer.prefix) :]

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the next (key, value) pairs, as `Scan.fetch` does."""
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
                    break  # the next key of the underlying scan is not known yet
            pair = pairs[place] if place < len(pairs) else None
            key = self._key
            if key is None and pair is None:
                self.done = True
                break
            if key is None or (pair is not None and (pair[0] > key if reverse else pair[0] < key)):
                assert pair is not None
                found.append(pair)
                limit -= len(pair[1]) // BYTES_PER_BATCH_ROW
                place += 1
            else:
                if pair is not None and pair[0] == key:
                    place += 1
                value = self._value[:-1]
                if not is_known or key in young or key in older:
                    # Use a new iterator for each batch. An older one cannot see the thousands of rows moved in the
                    # meantime, and would step over them on every seek.
                    versions = versions or self._database.iter()
                    version = newest_version(versions, self._database, key, self._snapshot)
                    if version is not None and version[0] > self._layer.commit_ts:
                        value = version[1]
                    elif version is None and self._layer.moved_to == SENTINEL:
                        value = b""  # the row has since been deleted and its tombstone archived
                if value:
                    found.append((key, value))
                    limit -= len(value) // BYTES_PER_BATCH_ROW
                self._advance()
            if len(found) >= limit:
                break
        self._pairs, self._place = pairs, place
        return found

    def _fetch_own(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Fetch a batch when all remaining rows are in the layer, as in a table that was just loaded."""
        found: list[tuple[bytes, bytes]] = []
        key, value, length, end = self._key, self._value, len(self._layer.prefix), self._end
        while key is not None and limit > 0:
            if len(value) > 1:
                found.append((key, value[:-1]))
            limit -= 1 + len(value) // BYTES_PER_BATCH_ROW
            stored, value = next(self._rows, _NO_PAIR)
            if not stored:
                raise damage(self._database, self._layer.prefix)
            key = stored[length:] if stored < end else None
        self._key, self._value, self.done = key, value, key is None
        return found

    def fetch_rows(self, limit: int, decode: Callable[[bytes], list[Any]]) -> list[list[Any]]:
        """Return the next decoded rows, as `Scan.fetch_rows` does."""
        return [decode(value) for _, value in self.fetch(limit)]


class PinnedDatabase:
    """A RocksDB snapshot with the read interface of the database, for scans that create more iterators later."""

    __slots__ = ("items", "iter", "path")

    def __init__(self, database: Any) -> None:
        snapshot = database.snapshot()
        self.items = snapshot.items
        self.iter = snapshot.iter
        self.path = database.path


class ArchiveScan:
    """A scan at an old snapshot that merges the main key range with the version archive.

    If both have a visible version of a key, the one in the main range is newer and is returned.
    """

    __slots__ = ("_archive", "_archive_pairs", "_present", "_present_pairs", "_reverse", "done")

    def __init__(self, present: Scan | ReverseScan, archive: Scan | ReverseScan, *, reverse: bool) -> None:
        self._present = present
        self._archive = archive
        self._present_pairs: deque[tuple[bytes, bytes]] = deque()
        self._archive_pairs: deque[tuple[bytes, bytes]] = deque()
        self._reverse = reverse
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the next (key, value) pairs, as `Scan.fetch` does."""
        present, archived, length = self._present_pairs, self._archive_pairs, len(ARCHIVE_PREFIX)
        found: list[tuple[bytes, bytes]] = []
        while limit > 0:
            if not present and not self._present.done:
                present += self._present.fetch(limit)
            if not archived and not self._archive.done:
                archived += [(key[length:], value) for key, value in self._archive.fetch(limit)]
            if not (present or self._present.done) or not (archived or self._archive.done):
                break  # the next key of one input is not known yet
            if not present and not archived:
                self.done = True
                break
            if not archived or (
                present and (present[0][0] >= archived[0][0] if self._reverse else present[0][0] <= archived[0][0])
            ):
                pair = present.popleft()
                if archived and archived[0][0] == pair[0]:
                    archived.popleft()
            else:
                pair = archived.popleft()
            found.append(pair)
            limit -= 1 + len(pair[1]) // BYTES_PER_BATCH_ROW
        return found

    def fetch_rows(self, limit: int, decode: Callable[[bytes], list[Any]]) -> list[list[Any]]:
        """Return the next decoded rows, as `Scan.fetch_rows` does."""
        return [decode(value) for _, value in self.fetch(limit)]
