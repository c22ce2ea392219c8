"""Group commit on a busy event loop: decides when to stop collecting proposals and order a batch.

Each fsync costs the event loop about as much CPU time as ordering and applying two small transactions. While the disk
is the bottleneck, the proposals that arrive during one fsync form the next batch, and there is nothing to decide. While
the CPU is the bottleneck, a fast disk finishes long before the loop has served all its clients again, and batches of
one or two proposals use up the time that the clients' statements need. So a batch waits, but only for work that is
already pending. It is ordered:

- as soon as the loop is idle, unless an earlier batch is still being replicated to nearby members; or
- when it holds `_SHARE` of the concurrently committing transactions, so that the statements of the others overlap with
  the fsync; or
- after `_SECONDS_MAX`.

A single client therefore never waits, and with eight clients on one core a batch holds six transactions instead of two.
In a cluster, each batch costs every member half a millisecond, however small it is. Across a wide-area network some
batch is always in flight. Waiting for it would add latency to every commit, so it is not awaited
(`_ROUND_SECONDS_MAX`).

Hot path: runs once per event loop iteration while a batch waits. Measured with loadtest/compare.py (simple-update,
prepared, 8 clients): one sixth more throughput and one fifth less CPU time per transaction; TPC-B-like: 7% more
throughput. With three nodes on two cores (five pairs of two-second runs against the preceding build, 1 to 32 clients):
1.05 to 1.25 times the throughput and 8% to 30% less CPU time on each node.
"""

from __future__ import annotations

import enum
import time
from collections.abc import Callable

from journal.environment import DiskFile

_SHARE = 0.75
_SECONDS_MAX = 0.002
_BUSY_SECONDS = 25e-6
"""An event loop iteration that takes longer than this is assumed to have done other work."""
_ROUND_SECONDS_MAX = 0.003
"""The other members count as nearby if a batch is applied within this time of being ordered."""
_DECAY = 1 / 16
"""The share by which the estimate of concurrent transactions falls with each fsync."""


class Wait(enum.IntEnum):
    """The condition that the next batch waits for before it is ordered."""

    NO = 0
    TURN = 1
    """The next event loop iteration."""
    REST = 2
    """The next I/O or timer event of any kind, because the event loop is idle."""


class GroupCommit:
    """The group commit policy of one replica.

    Args:
        seconds: A clock that also advances within an event loop iteration.

    Attributes:
        concurrent: Estimated number of concurrently committing transactions, from recent observations.
        round_seconds: Smoothed latency from ordering a batch to applying it.
    """

    __slots__ = ("_began", "_looked", "_seconds", "concurrent", "round_seconds")

    def __init__(self, seconds: Callable[[], float] = time.perf_counter) -> None:
        self._seconds = seconds
        self._began = self._looked = 0.0
        self.concurrent = 0.0
        self.round_seconds = 0.0

    def waits(self, count: int, in_flight: bool) -> Wait:
        """Return what the next batch should wait for, or `Wait.NO` to order it now.

        Args:
            count: Number of queued proposals.
            in_flight: Whether an earlier batch is still being replicated to the other members' disks.
        """
        # Waiting for the last few transactions would leave the CPU with nothing to do during the fsync.
        if count >= _SHARE * self.concurrent:
            return Wait.NO

        # One iteration of the event loop shows whether it has other work.
        now = self._seconds()
        if not self._began:
            self._began = self._looked = now
            return Wait.TURN

        # If the iteration took time, it has served statements, and more proposals are likely to follow.
        busy = now - self._looked > _BUSY_SECONDS
        self._looked = now
        if now - self._began >= _SECONDS_MAX:
            return Wait.NO
        if busy:
            return Wait.TURN

        # The loop is idle. Waiting pays only if an earlier batch will soon return its clients.
        return Wait.REST if in_flight and self.round_seconds < _ROUND_SECONDS_MAX else Wait.NO

    def ordered(self) -> None:
        """Record that a batch has been ordered, which resets the wait timer. More batches may share its fsync."""
        self._began = 0.0

    def synchronized(self, committing: int) -> None:
        """Update the concurrency estimate after an fsync.

        Args:
            committing: Number of proposals that are queued, or ordered but not yet applied.
        """
        # The estimate rises immediately and falls slowly, because each fsync sees only some of the active clients.
        self.concurrent = max(committing, self.concurrent - self.concurrent * _DECAY)

    def applied(self, seconds: float) -> None:
        """Record that a batch was applied `seconds` after it was ordered."""
        self.round_seconds += (seconds - self.round_seconds) / 8  # a moving average of about eight batches


def group_commit_for(file: DiskFile) -> GroupCommit | None:
    """Return a group commit policy for the log `file`, or None if the file is on a simulated disk.

    A simulated disk runs in virtual time, whereas the policy measures the host's time.
    """
    return GroupCommit() if file.fileno() >= 0 else None
