"""Tombstone skipping: remembers the first live key of key ranges that start with many deleted rows.

A queue table is read from its first row, and the rows before that have just been deleted. Until those versions are
in the history store (`storage.mvcc.history_store`) and RocksDB has compacted its files, every read would step over
them. A scan that passes many tombstones therefore records where it found the first row, and the next scan starts there.
The hint is valid until a row is written into the skipped range.
"""

from __future__ import annotations

from collections.abc import Sequence

from journal.event import Event
from storage.optimizations import ENABLED

DELETED_MIN = 32
"""Minimum number of skipped tombstones for which a hint is recorded."""

STARTS_MAX = 8
"""Maximum number of hints. Each costs one comparison per write."""

EVENT_WRITES_MAX = 500
"""An event with more writes than this discards all hints."""


class FirstLiveKeys:
    """Hints that let the scans of one storage view skip a run of deleted rows at the start of their key range.

    Attributes:
        newest: Commit timestamp (µs) of the last applied event.
        starts: The hints. Maps the lower bound of a scan to (first live key, snapshot at which it was found).
    """

    __slots__ = ("starts", "newest")

    def __init__(self, commit_ts: int) -> None:
        self.newest = commit_ts
        self.starts: dict[bytes, tuple[bytes, int]] = {}

    def start(self, low: bytes, snapshot: int) -> bytes:
        """Return the key at which a scan from `low` can start: `snapshot` sees no row between the two."""
        start = self.starts.get(low)
        return start[0] if start is not None and start[1] <= snapshot else low

    def note(self, low: bytes, first: bytes, snapshot: int, deleted: int) -> None:
        """Record that a scan from `low` found only tombstones, `deleted` in number, before `first`.

        The call is ignored unless `snapshot` is the newest state. An existing hint is advanced regardless of `deleted`,
        because tombstones that have moved to the history store in the meantime are not counted. A scan that met no key
        passes b"" as `first`, which leaves the hint unchanged: the next scan must never start before `low`.
        """
        starts = self.starts
        if first < low or snapshot < self.newest or (deleted < DELETED_MIN and low not in starts):
            return
        if not ENABLED.tombstone_skip:
            return
        starts.pop(low, None)
        if len(starts) >= STARTS_MAX:
            del starts[next(iter(starts))]
        starts[low] = (first, snapshot)

    def clear(self) -> None:
        """Forget all recorded runs of deleted rows, so that scans start at their lower bound again.

        Needed when the rows that a large transaction wrote before its commit become visible, since they are not passed
        to `applied`.
        """
        self.starts.clear()

    def applied(self, events: Sequence[Event]) -> None:
        """Forget each recorded run of deleted rows into which these events have written a row. Hot path."""
        self.newest = events[-1].commit_ts
        starts = self.starts
        if not starts:
            return
        for event in events:
            if event.more or event.part or len(event.writes) > EVENT_WRITES_MAX:
                starts.clear()
                return
            for key, value, _ in event.writes:
                if value:
                    for low in [low for low, (first, _) in starts.items() if low <= key < first]:
                        del starts[low]
