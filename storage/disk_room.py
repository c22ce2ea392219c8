"""Keeps a gateway's writers from filling the disks of the storage nodes, and its spill files from filling its own.

A load with ascending keys lands in one range, and so on the same few disks until the placer has split the range and
moved its parts. Writers are therefore paced so that the room on the fullest disk would last `ROOM_SECONDS`, which no
writer notices on a disk with some gigabytes free. A transaction that fits on no replica of some range is refused,
because all of them would stop, and would stop again when they replay it.

The writers of any node are paced in the same way while the journal is large for a member's disk, because events need
about `JOURNAL_SECONDS` until they can be removed, and while storage nodes are copying a member's tables.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Sequence
from pathlib import Path

ROOM_SECONDS = 20.0
JOURNAL_SECONDS = 60.0
BYTES_PER_SECOND_MIN = 256 << 10
DELAY_SECONDS_MIN = 0.01
"""Shorter delays are added to those of later commits."""
DELAY_SECONDS_MAX = 10.0
QUEUED_COMMITS_MAX = 1000
"""A commit waits for at most this many of its own size, so that a bulk load hardly delays small ones."""


def require_free(place: Path, size_bytes: int) -> None:
    """Raise OSError (ENOSPC) unless this much is free on the file system of a path."""
    found = os.statvfs(place)
    if found.f_bavail * found.f_frsize < size_bytes and found.f_blocks:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


class DiskRoom:
    """What a gateway knows of the free space of the storage nodes and the members.

    Attributes:
        transaction_bytes_max: The size of the largest transaction for which every range has room on some replica.
        pacing_bytes: Returns a member's `journal.raft.free_space.FreeSpace.pacing_bytes`.
    """

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._busy_until = 0.0
        self.pacing_bytes: Callable[[], int] = int
        self._bytes_per_second = self.transaction_bytes_max = float("inf")

    def update(self, rooms: Sequence[Sequence[int]]) -> None:
        """Take the room in bytes at each reachable replica of each range that has one."""
        self.transaction_bytes_max = min(map(max, rooms), default=float("inf"))
        # A replica without any room must not hold up writes that the others can take. It stops, and is replaced.
        least = min((room for replicas in rooms for room in replicas if room), default=float("inf"))
        self._bytes_per_second = max(least / ROOM_SECONDS, BYTES_PER_SECOND_MIN)

    def delay_seconds(self, size_bytes: int) -> float:
        """Count a commit of this size, and return how long to hold back its reply."""
        now, rate = self._monotonic(), self._bytes_per_second
        if pacing_bytes := self.pacing_bytes():
            rate = min(rate, max(pacing_bytes / JOURNAL_SECONDS, BYTES_PER_SECOND_MIN))
        delay = min(max(self._busy_until - now, 0) + size_bytes / rate, DELAY_SECONDS_MAX)
        self._busy_until = now + delay
        delay = min(delay, QUEUED_COMMITS_MAX * size_bytes / rate)
        return delay if delay >= DELAY_SECONDS_MIN else 0.0
