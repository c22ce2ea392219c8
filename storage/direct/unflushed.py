"""The versions that a storage view's files lack, kept in memory by a process that follows the feed.

Hot path: `UnflushedWrites.add` runs for every event in every secondary process.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import defaultdict
from collections.abc import Callable
from operator import itemgetter

from msgspec import Raw

from journal.event import FIRST_TABLE, Write
from storage.cache.recent_writes import Version
from storage.encoding.keys import PREFIX_LENGTH
from storage.encoding.large_values import MARK, decode_abridged, is_abridged, values_of, with_values
from storage.mvcc.scans import BYTES_PER_BATCH_ROW

_WRITE_BYTES = 400  # Python's memory overhead
_SORT_FACTOR = 32  # Sorting compares all keys, so it pays only if at least one in this many is new.
_COMMIT_TS = itemgetter(0)


class UnflushedWrites:
    """All versions of rows and index entries after the commit timestamp `since` (µs). None is ever removed.

    Attributes:
        versions: By key, oldest first. A value may be a patch.
        size_bytes: The approximate memory.
    """

    def __init__(self, since: int) -> None:
        self.since = since
        self.versions: dict[bytes, list[Version]] = {}
        self.size_bytes = 0
        self._events: list[tuple[int, list[Write]]] = []
        self._sorted: dict[bytes, list[bytes]] = {}  # by table or index
        self._unsorted: defaultdict[bytes, list[bytes]] = defaultdict(list)
        self._inherited: dict[tuple[bytes, int], dict[int, Raw]] = {}  # the values of a patch that the files lack

    def add(self, commit_ts: int, writes: list[Write]) -> None:
        """Record the writes of the next event, unless it is not after `since`."""
        if commit_ts <= self.since or not writes:
            return
        self._events.append((commit_ts, writes))
        versions, size = self.versions, _WRITE_BYTES * len(writes)
        for key, value, _ in writes:
            size += len(key) + len(value)
            if (earlier := versions.get(key)) is not None:
                if value >= MARK and is_abridged(key, value):
                    self._inherit(key, commit_ts, value, earlier[-1])
                earlier.append((commit_ts, value))
            elif key >= FIRST_TABLE:
                versions[key] = [(commit_ts, value)]
                self._unsorted[key[:PREFIX_LENGTH]].append(key)
        self.size_bytes += size

    def _inherit(self, key: bytes, commit_ts: int, patch: bytes, previous: Version) -> None:
        """Find the values of a patch now, so that no read has to follow a chain of patches."""
        row, omitted = decode_abridged(previous[1]) if is_abridged(key, previous[1]) else (previous[1], {})
        known = {place: value for place, value in enumerate(values_of(row)) if place not in omitted}
        known |= self._inherited.get((key, previous[0]), {})
        self._inherited[key, commit_ts] = {place: known[place] for place in decode_abridged(patch)[1] if place in known}

    def after(self, commit_ts: int) -> UnflushedWrites:
        """Return the versions after a commit timestamp (µs), without changing this object, which scans may be using."""
        if commit_ts <= self.since:
            return self
        rest = UnflushedWrites(commit_ts)
        for event in self._events[bisect_right(self._events, commit_ts, key=_COMMIT_TS) :]:
            rest.add(*event)
        return rest

    def find(self, key: bytes, snapshot: int, get: Callable[[bytes, int], bytes | None]) -> Version | None:
        """Return the whole version of `key` at `snapshot`, or None if it is in the files, which `get` reads."""
        versions = self.versions.get(key)
        if versions is None or versions[0][0] > snapshot:
            return None
        version = versions[-1]
        if version[0] > snapshot:
            version = versions[bisect_right(versions, snapshot, key=_COMMIT_TS) - 1]
        commit_ts, value = version
        if value < MARK or not is_abridged(key, value):
            return version
        (row, places), known = decode_abridged(value), self._inherited.get((key, commit_ts), {})
        if len(known) < len(places):
            known = dict(enumerate(values_of(get(key, self.since) or b""))) | known
        return commit_ts, with_values(row, {place: known[place] for place in places})

    def keys_between(self, low: bytes, high: bytes, limit: int, *, reverse: bool = False) -> list[bytes]:
        """Return the first `limit` keys of one table or index with low <= key < high, in scan order."""
        prefix = low[:PREFIX_LENGTH]
        ordered = self._sorted.get(prefix, [])
        if new := self._unsorted.pop(prefix, None):
            self._sorted[prefix] = ordered
            if len(new) * _SORT_FACTOR < len(ordered):
                for key in new:
                    insort(ordered, key)
            else:
                ordered += new
                ordered.sort()
        start, stop = bisect_left(ordered, low), bisect_left(ordered, high)
        return ordered[max(start, stop - limit) : stop][::-1] if reverse else ordered[start : min(stop, start + limit)]


class UnflushedScan:
    """A scan of `UnflushedWrites` within one table or index, in which a deleted key has the value b"".

    Attributes:
        deleted_count: How many such keys it has returned.
    """

    __slots__ = ("_get", "_high", "_low", "_reverse", "_snapshot", "_writes", "deleted_count", "done")

    def __init__(
        self,
        writes: UnflushedWrites,
        get: Callable[[bytes, int], bytes | None],
        low: bytes,
        high: bytes,
        snapshot: int,
        *,
        reverse: bool,
    ) -> None:
        self._writes, self._get = writes, get
        self._low, self._high, self._snapshot, self._reverse = low, high, snapshot, reverse
        self.deleted_count = 0
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` more (key, value) pairs. A short or empty batch does not end the scan."""
        keys = self._writes.keys_between(self._low, self._high, limit + 1, reverse=self._reverse)
        found: list[tuple[bytes, bytes]] = []
        for key in keys:
            if limit <= 0:
                self._low, self._high = (self._low, key + b"\0") if self._reverse else (key, self._high)
                return found
            limit -= 1
            if (version := self._writes.find(key, self._snapshot, self._get)) is not None:
                found.append((key, version[1]))
                limit -= len(version[1]) // BYTES_PER_BATCH_ROW
                self.deleted_count += not version[1]
        self.done = True
        return found
