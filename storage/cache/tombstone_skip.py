"""Where the rows of a range begin, if many of its first ones have been deleted.

A queue is read from its first row on, and what was first a moment ago is deleted. Until such versions are put aside (`storage.mvcc.version_archive`) and RocksDB has
written its files anew, every read would pass over them. So a scan that has met many notes where it found the first row, and the next one begins there.
That holds as long as nothing is written into the gap.
"""

from __future__ import annotations

from collections.abc import Sequence

from journal.event import Event
from storage.optimizations import ENABLED

DELETED_MIN = 32
"""So many deleted keys are worth a note."""

STARTS_MAX = 8
"""Each costs a comparison for every write."""

EVENT_WRITES_MAX = 500
"""After a larger event all is forgotten."""


class Fronts:
    """Of one view.

    Attributes:
        newest: commit timestamp (µs) of the last event.
        starts: by the key where a scan begins: its first row, and the snapshot that has shown it.
    """

    __slots__ = ("starts", "newest")

    def __init__(self, commit_ts: int) -> None:
        self.newest = commit_ts
        self.starts: dict[bytes, tuple[bytes, int]] = {}

    def start(self, low: bytes, snapshot: int) -> bytes:
        """No snapshot sees a key from `low` to there."""
        start = self.starts.get(low)
        return start[0] if start is not None and start[1] <= snapshot else low

    def note(self, low: bytes, first: bytes, snapshot: int, deleted: int) -> None:
        """A scan from `low` on has found nothing before `first` but so many deleted keys. What is not known to be the newest state is of no use.

        Where there is a note already, each scan moves it on: those deleted keys that have been put aside meanwhile are not counted.
        A scan that has met no key at all gives b"" as `first`, and the note stays: the next scan must never begin before `low`."""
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
        """Rows come into gaps that no event in `applied` has: those of a layer."""
        self.starts.clear()

    def applied(self, events: Sequence[Event]) -> None:
        """Forget where something was written into a gap. HOT."""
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
