"""The closed timestamp: the time up to which this node has all events. AS OF reads and change streams use it.

With every AppendEntries, the
leader promises that a member that has applied entry i will see no further event with a commit timestamp at or below c.
The leader keeps the promise by taking c from its hybrid clock, which never again issues a timestamp at or below c.
Events of entries up to i are covered by the condition "has applied". A follower's `closed_us` is the largest c whose
entry it has applied.

**Leader changes.** A leader makes promises only while it holds the lease, and the next leader is elected at least a
fifth of the minimum election timeout after that lease has expired. The new leader's timestamps start from its trusted
time or from the largest promise that it or its voters have received, whichever is later. A promise can therefore be
broken only if that time is behind by more than the margin and all its voters missed the promise. An AS OF read of the
latest times may then not be repeatable. Isolation holds, because log order determines the contents of a snapshot.

A leader whose clock disagrees with the other members' clocks makes no promises (`journal.reads.clock_skew`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import pairwise

from journal.invariants import Check, checked_by

PROMISES_MAX = 1024


class ClosedTimestamp:
    """Derives this node's closed timestamp from the leader's promises.

    Attributes:
        closed_us: This node will publish no further event with a commit timestamp at or below this value.
    """

    def __init__(self, applied: Callable[[], int]) -> None:
        self._applied = applied
        self._promises: deque[tuple[int, int]] = deque()  # (index, timestamp), with increasing timestamps
        self.closed_us = 0

    def _check_promised(self, index: int, closed_us: int) -> Check:
        before_us = self.closed_us
        yield
        assert self.closed_us >= before_us, "the closed timestamp only advances"
        assert self.closed_us == before_us or index <= self._applied(), "a promise holds only once its entry is applied"
        assert all(earlier < later for (_, earlier), (_, later) in pairwise(self._promises))

    @checked_by(_check_promised)
    def promised(self, index: int, closed_us: int) -> None:
        """Record the leader's promise that no event after Raft entry `index` has a commit timestamp <= `closed_us`."""
        if closed_us <= self.closed_us:
            return

        # A promise for an applied entry holds now. Pending ones are dropped, which at worst delays the next advance.
        promises = self._promises
        if index <= self._applied():
            self.closed_us = closed_us
            promises.clear()
            return

        # Otherwise it waits for its entry. Heartbeats repeat an index, and only the latest promise for it is kept.
        if promises:
            last_index, last_closed_us = promises[-1]
            if last_closed_us >= closed_us:
                return
            if last_index == index:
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

        # A promise takes effect with its entry, because the events up to that entry may lie below its timestamp.
        while promises and promises[0][0] <= applied:
            _, closed_us = promises.popleft()
            self.closed_us = max(self.closed_us, closed_us)
