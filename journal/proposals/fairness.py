"""Cross-region fairness: the leader delays its local clients' writes to contended rows.

The first committer wins, which favors clients near the leader. With plain Raft, a proposal from another region is
ordered with a snapshot that is one round trip older than those of the leader's local clients, and each local client can
commit twice in that time. The delay makes local proposals as likely to conflict as remote ones:

    a forwarded proposal conflicts on a key ─▶ the key is *contended* for two seconds
    forwarded proposals that write contended keys ─▶ record their snapshot age on arrival (median of recent ones)
    a local proposal that writes a contended key ─▶ ordered once its snapshot has reached that age

This needs no knowledge of network latency. If remote snapshots are no older than local ones, as with fast commit, no
proposal waits. Slow remote clients cause no delay as long as they are fewer than half, and no proposal waits longer
than `HOLD_SECONDS_MAX`. A snapshot's age is measured from the commit timestamp of its last event, slightly before the
snapshot was taken. That error is the same for both sides, because contended rows imply frequent events.

A delayed proposal is neither ordered nor in the proposal queue; `release` moves all delayed proposals to the queue
immediately. The number of keys, the number of delayed proposals and their total size are bounded. Beyond these bounds,
proposals are not delayed.

Hot path: without contention, each proposal costs one test of `contended`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

from journal.event import Outcome, Proposal, Verdict
from journal.proposals.pending import Waiting

CONTENDED_SECONDS = 2.0
"""How long a key counts as contended after a forwarded proposal has conflicted on it."""
CONTENDED_KEYS_MAX = 1024
HOLD_SECONDS_MAX = 0.25
HELD_MAX = 1024
HELD_BYTES_MAX = 4 << 20
_AGES = 31
"""Number of recent forwarded proposals over which the median snapshot age is computed."""
_AGES_MIN = 3
_CONFLICT = Outcome.CONFLICT


class Fairness:
    """Tracks contended keys on the leader and delays local proposals that write them.

    Args:
        now_us: Reads the clock behind commit timestamps without issuing a timestamp.
        release: Called with each proposal whose delay has ended.

    Attributes:
        contended: Maps each contended key to its expiry (event loop time), oldest first.
        held: The proposals that are currently delayed.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, now_us: Callable[[], int], release: Callable[[Waiting], None]
    ) -> None:
        self._loop = loop
        self._now_us = now_us
        self._release = release
        self._ages_us: deque[int] = deque(maxlen=_AGES)
        self._timers: dict[int, asyncio.TimerHandle] = {}
        self._held_bytes = 0
        self._next = 0
        self.contended: dict[bytes, float] = {}
        self.held: dict[int, Waiting] = {}

    def decided(self, verdict: Verdict) -> None:
        """Record the verdict of a forwarded proposal; a conflict marks its key as contended."""
        if verdict.outcome is not _CONFLICT:
            return

        # Inserting the key anew keeps the dictionary in order of expiry, so the first key is always the one to drop.
        contended = self.contended
        contended.pop(verdict.key, None)
        if len(contended) >= CONTENDED_KEYS_MAX:
            del contended[next(iter(contended))]
        contended[verdict.key] = self._loop.time() + CONTENDED_SECONDS

    def forwarded(self, proposal: Proposal) -> None:
        """Record the snapshot age of a forwarded proposal if it writes a contended key.

        Only needs to be called while `contended` is not empty.
        """
        if self._is_contended(proposal):
            self._ages_us.append(self._now_us() - proposal.snapshot)

    def try_delay(self, waiting: Waiting, proposal: Proposal) -> bool:
        """Delay a proposal from the leader's own clients if it writes a key on which remote clients have conflicts.

        The delay lasts until its snapshot is as old as the median for forwarded proposals, at most `HOLD_SECONDS_MAX`.
        Only needs to be called while `contended` is not empty.

        Returns:
            True if the proposal is delayed and will be passed to the `release` callback; False if the caller must queue
                it.
        """
        # A large transaction is slow anyway, and a few samples give no reliable median.
        if proposal.fragments or not self._is_contended(proposal) or len(self._ages_us) < _AGES_MIN:
            return False
        if len(self.held) >= HELD_MAX or self._held_bytes + len(waiting.data) > HELD_BYTES_MAX:
            return False

        # The median ignores a minority of slow remote clients.
        median_age_us = sorted(self._ages_us)[len(self._ages_us) // 2]
        age_us = self._now_us() - proposal.snapshot
        seconds = min((median_age_us - age_us) / 1e6, HOLD_SECONDS_MAX)
        if seconds <= 0:
            return False

        number = self._next = self._next + 1
        self.held[number] = waiting
        self._held_bytes += len(waiting.data)
        self._timers[number] = self._loop.call_later(seconds, self._release_one, number)
        return True

    def release(self) -> None:
        """Release all delayed proposals immediately, in arrival order."""
        for number in list(self.held):
            self._timers[number].cancel()
            self._release_one(number)
        assert not self._held_bytes, "only delayed proposals are counted"

    def _release_one(self, number: int) -> None:
        """End the delay of one proposal, and pass it on to the queue."""
        del self._timers[number]
        waiting = self.held.pop(number)
        self._held_bytes -= len(waiting.data)
        self._release(waiting)

    def _is_contended(self, proposal: Proposal) -> bool:
        """Check whether a proposal writes a contended key. Expired keys are dropped on the way."""
        contended, now = self.contended, self._loop.time()

        # The keys are in order of expiry, so all are valid once the first one is.
        while contended:
            oldest = next(iter(contended))
            if contended[oldest] > now:
                return any(key in contended for key, _, _ in proposal.writes)
            del contended[oldest]

        # The contention is over. The next may involve another region, with other ages.
        self._ages_us.clear()
        return False
