"""An in-memory cache of the newest versions of recently written keys.

Recently written rows tend to be read next: a bank's branches and tellers, counters, queues, or a row that another
session also wants to update. `VersionedStore` checks this cache before RocksDB, where a seek costs twenty times as much
as a dict lookup. The cache also answers whether given keys have changed since a snapshot.

    apply ──note──▶ young ──when full──▶ older ──when young is full again──▶ discarded
                      ▲                    ▲
                      └────── find ────────┘

The cache holds every key written after `known_since`, so a miss proves that the key has not been written since then.
Two generations of bounded size make eviction cheap: dropping a whole dict of at most `KEYS_MAX` keys takes well under a
millisecond. An event with many writes is not cached; it advances `known_since` instead.

Hot path: one or two dict lookups. Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from journal.event import Event
from storage.optimizations import ENABLED

KEYS_MAX = 10_000
"""Maximum number of keys in one generation."""

BYTES_MAX = 8 << 20
"""Maximum total size of the values in one generation."""

EVENT_WRITES_MAX = 500
"""An event with more writes than this is not cached."""

_ENTRY_BYTES = 200

Version = tuple[int, bytes]
"""(commit timestamp in µs, value). The value b"" is a tombstone."""


class RecentVersions:
    """A cache of the newest versions of recently written keys, evicted one whole generation at a time.

    Attributes:
        known_since: Commit timestamp (µs). Every key written after it is in the cache.
        gaps: Number of times that entries were discarded or an event was not cached.
        young, older: The two generations. Each maps a key without version suffix to its newest version.
    """

    __slots__ = ("_bytes", "_young_since", "gaps", "known_since", "older", "young")

    def __init__(self, commit_ts: int) -> None:
        self.young: dict[bytes, Version] = {}
        self.older: dict[bytes, Version] = {}
        self.known_since = commit_ts
        self._young_since = commit_ts
        self._bytes = 0
        self.gaps = 0

    def note(self, events: Sequence[Event]) -> None:
        """Record the writes of applied events. A large or multi-part event empties the cache instead."""
        young = self.young
        for event in events:
            writes = event.writes
            commit_ts = event.commit_ts
            if event.more or event.part or len(writes) > EVENT_WRITES_MAX or not ENABLED.recent_writes:
                self.forget(commit_ts)
                young = self.young
                continue
            for key, value, _ in writes:
                young[key] = (commit_ts, value)
                self._bytes += len(value)
            if len(young) > KEYS_MAX or self._bytes > BYTES_MAX:
                self.older = young
                self.known_since = self._young_since
                self._young_since = commit_ts
                self._bytes = 0
                self.gaps += 1
                young = self.young = {}

    @property
    def used_bytes(self) -> int:
        """Return the approximate memory of both generations, assuming that they have values of the same size."""
        return (len(self.young) + len(self.older)) * (_ENTRY_BYTES + self._bytes // max(len(self.young), 1))

    def forget(self, commit_ts: int) -> None:
        """Empty the cache. `commit_ts` is that of the last applied event."""
        self.young = {}
        self.older = {}
        self._bytes = 0
        self.known_since = self._young_since = commit_ts
        self.gaps += 1

    def find(self, key: bytes) -> Version | None:
        """Return (commit timestamp, value) of the newest version of `key`; the value is b"" if it was deleted.

        Returns None if the key has not been written after the commit timestamp `known_since`.
        """
        return self.young.get(key) or self.older.get(key)

    def changed(self, keys: Iterable[bytes], snapshot: int) -> bool | None:
        """Check whether any of the keys was written after `snapshot`; None if the snapshot is too old to know."""
        if snapshot < self.known_since:
            return None
        young, older = self.young, self.older
        for key in keys:
            version = young.get(key) or older.get(key)
            if version is not None and version[0] > snapshot:
                return True
        return False
