"""Scans of RocksDB at a snapshot: forward, backward, merged with a layer (storage.mvcc.staged_writes), merged with the past (storage.mvcc.version_archive).

HOT PATH. `Scan.fetch` costs about 0.35 µs a visible row. A scan hands out chunks, so that its caller can stop between them; when it meets many
versions of one key it seeks over them. Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from storage.cache.pages import AFTER_VERSIONS
from storage.cache.read_cache import Scan as Chunked
from storage.cache.recent_writes import RecentVersions
from storage.cache.tombstone_skip import Fronts
from storage.encoding.versions import PAST_PREFIX, SENTINEL, check, damage, inverted, key_of, newest_version

TOMBSTONE_LIMIT = 4096  # deleted keys passed over before a chunk ends, so that no chunk takes long
ROOM_BYTES = 2048  # a longer value counts as several, so that a chunk of 256 is half a megabyte or one value more
SKIP_LIMIT = 16  # versions of one key stepped over before a seek is cheaper
LAYER_STEPS = 256  # keys of a layer looked at for one chunk: each may be deleted

_END: Iterator[tuple[bytes, bytes]] = iter(())
_NO_PAIR = b"", b""

_NOTHING_WRITTEN = RecentVersions(0)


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
        """Like `fetch`, giving decoded rows only."""
        return [decode(value) for _, value in self.fetch(limit)]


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
        found, self._bound = backward(self._iterator, self._database, self._low, self._bound, self._suffix, limit)
        self.done = self._bound is None
        return found

    def fetch_rows(self, limit: int, decode: Callable[[bytes], list[Any]]) -> list[list[Any]]:
        """As `Scan.fetch_rows`."""
        return [decode(value) for _, value in self.fetch(limit)]


Stretch = tuple[list[tuple[bytes, bytes]], bytes | None]
"""(visible pairs, the key at which to go on; None: there is nothing more)"""


def backward(iterator: Any, database: Any, low: bytes, bound: bytes, suffix: bytes, limit: int) -> Stretch:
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


def forward(iterator: Any, database: Any, low: bytes, high: bytes, suffix: bytes, limit: int) -> Stretch:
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
        below: Chunked,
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
                    version = newest_version(versions, self._database, key, self._snapshot)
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


class Moment:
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
