"""The load of ranges: how a storage node measures it, and what the placer remembers of it.

Load is counted, not timed, so that it does not depend on what else a host runs. Its unit is the work of one point read.

Hot path: `LoadMeter.note_read` and `note_writes`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import NamedTuple

from journal.event import Event
from storage.encoding.versions import VERSION_LENGTH, stored_between
from storage.ranges.range_map import KeyRange
from storage.view import StorageView

WINDOW_SECONDS = 3.0
"""The period over which a rate is measured."""

ROWS_PER_READ = 64
"""How many rows of a scan cost about as much as a request."""
WRITES_PER_READ = 4

SAMPLES_MAX = 256
SAMPLES_MIN = 8
SIDE_SHARE_MIN = 0.25
"""A key divides a load only if each side gets at least this share of it."""


class LoadMeter:
    """Counts the reads and writes of one storage view, and samples their keys.

    Attributes:
        reads_per_second, writes_per_second: The rates in the last complete window.
    """

    def __init__(self) -> None:
        self.reads_per_second = self.writes_per_second = 0.0
        self._middle = b""  # of the last window's samples
        self._dividing: bytes | None = None
        self._failures = 0
        self._begin_window()

    def _begin_window(self) -> None:
        self._seconds = self._reads = self._unsampled = 0.0
        self._writes = 0
        self._samples: list[bytes] = []  # one key for every `_stride` units of load
        self._stride = 1

    def note_read(self, key: bytes, rows: int) -> None:
        """Count a request that has read this many rows, beginning at `key`."""
        load = 1 + (rows - 1) / ROWS_PER_READ
        self._reads += load
        self._sample(key, load)

    def note_writes(self, events: Sequence[Event]) -> None:
        """Count the view's share of some events."""
        for event in events:
            if count := len(event.writes):
                self._writes += count
                self._sample(event.writes[event.position % count][0], count / WRITES_PER_READ)

    def _sample(self, key: bytes, load: float) -> None:
        self._unsampled += load
        while self._unsampled >= self._stride:
            self._unsampled -= self._stride
            self._samples.append(key)
            if len(self._samples) == SAMPLES_MAX:
                self._samples, self._stride = self._samples[::2], self._stride * 2

    def advance(self, seconds: float) -> None:
        """Let time pass, and end the window if it is complete."""
        self._seconds += seconds
        if self._seconds < WINDOW_SECONDS:
            return
        self.reads_per_second = round(self._reads / self._seconds, 1)
        self.writes_per_second = round(self._writes / self._seconds, 1)
        samples, middle = sorted(self._samples), self._middle
        self._dividing, self._middle = None, _middle(samples) if len(samples) >= SAMPLES_MIN else b""
        # The key of one window must prove itself in the next. That of ascending inserts never does.
        if not (middle and self._middle):
            self._failures = 0
        elif SIDE_SHARE_MIN <= bisect_left(samples, middle) / len(samples) <= 1 - SIDE_SHARE_MIN:
            self._dividing, self._failures = middle, 0
        else:
            self._failures += 1
            self._dividing = b"" if self._failures > 1 else None  # after one failure, the load may just have shifted
        self._begin_window()

    def dividing_key(self, view: StorageView) -> bytes | None:
        """Return a key that divides the load, b"" if there is none, or None if the load is too low or too new to tell.

        Raises:
            NodeFatal: The view is damaged or cannot be written.
        """
        if not self._dividing:
            return self._dividing
        # A request may name any bytes, but a bound must not lie between a key and its versions.
        found = stored_between(view.written_database(), max(self._dividing, view.bounds.low), view.bounds.high)
        return next((stored[:-VERSION_LENGTH] for stored, _ in found), b"")


def _middle(samples: list[bytes]) -> bytes:
    """Return the sample that has most nearly half of the sorted samples below it."""
    half = len(samples) // 2
    following = next((key for key in samples[half:] if key > samples[half]), samples[half])
    return min(samples[half], following, key=lambda key: abs(bisect_left(samples, key) - half))


class Load(NamedTuple):
    """The load of a range, per second.

    Attributes:
        reads: By region. The replicas of a region share them.
        writes: In units of reads. Every replica applies all of them.
    """

    reads: Mapping[str, float] = {}
    writes: float = 0.0

    @property
    def total(self) -> float:
        """Return the load that one replica would have if it were the only one."""
        return sum(self.reads.values()) + self.writes

    def of_replica(self, region: str, count: int) -> float:
        """Return the load of each replica in a region that has `count` of them."""
        return self.reads.get(region, 0) / max(count, 1) + self.writes

    def halved(self) -> Load:
        """Return the expected load of each half after a split."""
        return Load({region: reads / 2 for region, reads in self.reads.items()}, self.writes / 2)


class LoadHistory:
    """What the placer remembers between its steps. A new leader starts without it, which only delays changes.

    Attributes:
        loads: The last measured load of each range that has any, by its lowest key. It stands in for the reports while
            the range's replicas change.
        seconds: The time since the history began. The placer advances it.
    """

    def __init__(self) -> None:
        self.loads: dict[bytes, Load] = {}
        self.seconds = 0.0
        self._noted: defaultdict[str, dict[Hashable, float]] = defaultdict(dict)
        self._pruned_at = 0.0

    def note(self, fact: str, subject: Hashable) -> None:
        """Record that a fact is true of a subject now."""
        self._noted[fact][subject] = self.seconds

    def seconds_since(self, fact: str, subject: Hashable) -> float:
        """Return for how long a fact is known not to have been noted."""
        return self.seconds - self._noted[fact].get(subject, 0.0)

    def was_noted(self, fact: str, subject: Hashable, seconds: float) -> bool:
        """Check whether a fact has been noted within this time."""
        return subject in self._noted[fact] and self.seconds_since(fact, subject) < seconds

    def prune(self, ranges: Sequence[KeyRange], seconds: float) -> Iterator[None]:
        """Forget older facts than this, and the loads of other ranges, once in that time. Yield between steps."""
        if self.seconds - self._pruned_at < seconds:
            return
        self._pruned_at = self.seconds
        for fact, times in [*self._noted.items()]:
            self._noted[fact] = {subject: at for subject, at in times.items() if self.seconds - at <= seconds}
            yield
        self.loads = {each.low: self.loads[each.low] for each in ranges if each.low in self.loads}


def settling_seconds() -> float:
    """Return how long after a change of a range's replicas their reports describe the new state."""
    return 2.25 * WINDOW_SECONDS
