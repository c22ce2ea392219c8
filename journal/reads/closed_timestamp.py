"""The closed timestamp: the time up to which this node has all events. Used by the `clock` read path.

It allows strong reads without a round trip to the leader. With every AppendEntries, and in separate messages, the
leader promises that a member that has applied entry i will see no further event with a commit timestamp at or below c.
The leader keeps the promise by taking c from its hybrid clock, which never again issues a timestamp at or below c.
Events of entries up to i are covered by the condition "has applied". A follower's `closed_us` is the largest c whose
entry it has applied.

**Leader changes.** A leader makes promises only while it holds the lease, and the next leader is elected at least a
fifth of the minimum election timeout after that lease has expired. The new leader's timestamps start from its own clock
or from the largest promise that it or its voters have received, whichever is later. A promise can therefore be broken
only if the new leader's clock is wrong by more than that margin and all its voters missed the promise. Like any clock
error, this affects recency but not isolation, because log order determines the contents of a snapshot.

A leader whose clock disagrees with the other members' clocks makes no promises (`journal.reads.clock_skew`).

With `commit_lead_ms`, the hybrid clock runs ahead of the host's clock. The closed timestamp then lies in the future,
and a reader with an accurate clock finds the current time already closed.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from journal.event import Outcome, Verdict
from journal.reads.barriers import ReadCallback

PROMISES_MAX = 1024
WAITERS_MAX = 100_000


class _Waiter(NamedTuple):
    timestamp_us: int
    deadline: float
    callback: ReadCallback


class ClosedTimestamp:
    """Derives this node's closed timestamp from the leader's promises, and wakes the reads that wait for it.

    Attributes:
        closed_us: This node will publish no further event with a commit timestamp at or below this value.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, applied: Callable[[], int]) -> None:
        self._loop = loop
        self._applied = applied
        self._promises: deque[tuple[int, int]] = deque()
        self._waiters: list[_Waiter] = []
        self.closed_us = 0

    def promised(self, index: int, closed_us: int) -> None:
        """Record the leader's promise that no event after Raft entry `index` has a commit timestamp <= `closed_us`."""
        if closed_us <= self.closed_us:
            return
        promises = self._promises
        if index <= self._applied():
            self.closed_us = closed_us
            promises.clear()
            self._release_waiters()
            return
        if promises and promises[-1][1] >= closed_us:
            return
        if promises and promises[-1][0] == index:
            promises.pop()
        promises.append((index, closed_us))
        if len(promises) > PROMISES_MAX:
            # Drop every second promise. The closed timestamp then advances in larger steps.
            self._promises = deque(list(promises)[1::2])

    def progressed(self) -> None:
        """Advance the timestamp up to which this node has every commit, after more Raft entries have been applied."""
        promises = self._promises
        if not promises:
            return
        applied = self._applied()
        moved = False
        while promises and promises[0][0] <= applied:
            self.closed_us = max(self.closed_us, promises.popleft()[1])
            moved = True
        if moved:
            self._release_waiters()

    def wait(self, timestamp_us: int, callback: ReadCallback, timeout_seconds: float) -> None:
        """Call `callback(None)` once this node has every commit up to `timestamp_us`, possibly within this call.

        The callback receives a rejection verdict instead after `timeout_seconds`, or if too many reads are waiting.
        """
        if self.closed_us >= timestamp_us:
            callback(None)
        elif len(self._waiters) >= WAITERS_MAX:
            callback(Verdict(Outcome.OVERLOADED, reason=f"{WAITERS_MAX} reads are waiting for the closed timestamp"))
        else:
            self._waiters.append(_Waiter(timestamp_us, self._loop.time() + timeout_seconds, callback))

    def on_timer(self) -> None:
        """Reject the reads that have timed out."""
        if not self._waiters:
            return
        now = self._loop.time()
        refused = Verdict(Outcome.NOT_LEADER, reason=f"the closed timestamp is still at {self.closed_us}")
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if waiter.deadline <= now:
                self._loop.call_soon(waiter.callback, refused)
            else:
                self._waiters.append(waiter)

    def stop(self, reason: str) -> None:
        """Reject all waiting reads with `reason`."""
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            self._loop.call_soon(waiter.callback, Verdict(Outcome.NOT_LEADER, reason=reason))

    def _release_waiters(self) -> None:
        if not self._waiters:
            return
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if waiter.timestamp_us <= self.closed_us:
                self._loop.call_soon(waiter.callback, None)
            else:
                self._waiters.append(waiter)
