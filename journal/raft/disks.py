"""Tracks each member's fsync latency to detect slow disks. Members report it in their `ClockAnswer` messages.

A commit waits for the leader's disk and for the disks of a majority. One slow disk therefore affects only the clients
of its own node, unless that node leads or holds a read lease. `journal.raft.slowness` decides from these latencies
which members are slow.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

SLOW_SECONDS = 0.05
"""An fsync latency below this does not justify a leader change. Good disks take less than a millisecond."""
SLOWER_TIMES = 3
"""Factor by which one disk must be slower than another, so that the leader stays if all disks are slow."""
FRESH_SECONDS = 5.0
"""Reports older than this are ignored. Members report once a second."""


class FsyncLatencies:
    """The fsync latencies of all members, as known to one member.

    Args:
        own: This member's name.
        own_seconds: Returns this member's fsync latency, as of its most recent writes.
        own_is_idle: Returns whether this member has not written recently, so that `own_seconds` is stale.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        own: str,
        own_seconds: Callable[[], float],
        own_is_idle: Callable[[], bool] = lambda: False,
    ) -> None:
        self._loop = loop
        self._own = own
        self._own_seconds = own_seconds
        self.own_is_idle = own_is_idle
        self._reports: dict[str, tuple[float, float]] = {}  # (latency in seconds, event loop time of the report)

    def report_us(self) -> int:
        """Return the latency to report, or -1 if it is high but stale: an idle member would count as slow forever."""
        return -1 if self.own_is_idle() and self.is_slow(self._own) else int(self._own_seconds() * 1e6)

    def record(self, name: str, disk_us: int) -> None:
        """Record the fsync latency that a member reported. A negative value means that it reported none."""
        if disk_us >= 0:
            self._reports[name] = (disk_us / 1e6, self._loop.time())

    def seconds(self, name: str) -> float | None:
        """Return a member's fsync latency in seconds, or None if it is unknown."""
        if name == self._own:
            return self._own_seconds()
        seconds, told_at = self._reports.get(name, (0.0, -FRESH_SECONDS))
        return seconds if self._loop.time() - told_at < FRESH_SECONDS else None

    def is_slow(self, name: str) -> bool:
        """Check whether a member's fsync latency is known to exceed `SLOW_SECONDS`."""
        return (self.seconds(name) or 0.0) > SLOW_SECONDS

    def is_slower(self, name: str, than: str) -> bool:
        """Check whether the fsync latency of `name` exceeds both 50 ms and three times that of the member `than`.

        Return False if either latency is unknown.
        """
        if not self.is_slow(name):
            return False
        other = self.seconds(than)
        return other is not None and (self.seconds(name) or 0.0) > SLOWER_TIMES * other
