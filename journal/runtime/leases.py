"""Read leases, with which a voter outside the leader's region confirms strong reads without asking the leader.

    holder ── LeaseRequest, once per heartbeat interval ──▶ leader
           ◀─ LeaseGrant: the rest of the leader's own lease

No member applies an entry before every holder has stored it (`Consensus.holders`), so a holder's log has every commit
that anyone has seen. A read lease ends before another leader can be elected. PROOFS.md has the argument, and
tests/journal/reads/leases.pml a model.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import NamedTuple

from journal.raft.messages import LeaseGrant, LeaseRecall, LeaseRequest, LeaseReturn
from journal.runtime.core import Core

REQUESTS_MAX = 256
"""The number of unanswered requests that a member remembers."""
COMPARED_SECONDS = 30.0
"""The period over which the leader compares the reads of two regions."""
WAITS_MIN = 100
"""With fewer reads that wait for a commit in that period, the leadership stays where it is."""


class _Counts(NamedTuple):
    """The counters at the beginning of a period in which the leader of `term` compares its reads with a holder's."""

    term: int = 0
    holder: str = ""
    own_reads: int = 0
    holder_reads: int = 0
    waits: int = 0


class ReadLeases:
    """Both sides of the lease protocol on one member.

    Attributes:
        is_fit: Checks whether this member can store entries promptly. Otherwise its lease would delay all commits.
        reads_count: The strong reads that this member has begun.
        quieter: On the leader, the holder that should lead instead, or "".
    """

    def __init__(self, core: Core) -> None:
        self._settings = core.settings
        self._monotonic = core.environment.clock.monotonic
        self._log = core.log
        self._transport = core.transport
        self._consensus = core.consensus
        self._slowness = core.slowness
        self._transfer = core.transfer
        self._wake = core.wake
        self.is_fit: Callable[[], bool] = lambda: True
        self.reads_count = 0
        self.quieter = ""

        # The holder's side. Request numbers start at the clock, so that a grant for an earlier process of this node
        # cannot match a new request.
        self._number = core.environment.clock.wall_us()
        self._asked_at: dict[int, float] = {}
        self._next_at = self._held_until = -math.inf
        self._term = self._index = 0  # from the last grant

        # The leader's side.
        self._granted: dict[str, LeaseRequest] = {}
        self._recalled: set[str] = set()
        self._compared = _Counts()
        self._compared_at = -math.inf

    # ---- holder -----------------------------------------------------------------------------------------------------

    def read_index(self) -> int:
        """Return the index of an entry of the current term that covers all visible commits, or 0 without a lease."""
        if self._term != self._consensus.raftCurrentTerm or self._monotonic() >= self._held_until:
            return 0

        # Whatever any member has applied is covered by the grant, or is in this member's durable log. Entries of an
        # earlier term at the end of that log may never commit, so a read must not wait for them.
        log = self._log
        has_more = log.durable_index > self._index and log.term_of(log.durable_index) == self._term
        return log.durable_index if has_more else self._index

    def renew(self) -> None:
        """Ask for a lease if this member should have one. The driver's timer calls this."""
        # A lease delays every commit until its holder has stored it. That pays only for a member that serves reads and
        # is far from the leader.
        consensus, transport, now = self._consensus, self._transport, self._monotonic()
        if consensus.is_leader or consensus.is_witness or now < self._next_at:
            return
        leader = consensus.leader_name
        if leader is None or not transport.is_in_other_region(leader):
            return
        if not (consensus.is_voter and self.is_fit()):
            self.give_back()
            return

        # The time is taken before the request leaves, so the lease cannot outlast the leader's view of it.
        self._number += 1
        self._asked_at[self._number] = now
        self._asked_at.pop(self._number - REQUESTS_MAX, None)
        if transport.post(leader, LeaseRequest(consensus.raftCurrentTerm, self._number, self.reads_count)):
            # The timer ticks four times per heartbeat interval, so the next request follows within one interval.
            self._next_at = now + 0.75 * self._settings.heartbeat_seconds

    def on_grant(self, grant: LeaseGrant) -> None:
        """Take a lease. It counts from the request, because the grant may have been under way for any time."""
        # The request is unknown if it is very old, or has been voided by `give_back`.
        asked_at = self._asked_at.get(grant.number)
        if asked_at is not None and grant.term == self._consensus.raftCurrentTerm:
            self._term, self._index, self._held_until = grant.term, grant.index, asked_at + grant.seconds

    def give_back(self) -> None:
        """End the lease and void all requests, so that the leader need not wait for the expiry."""
        leader = self._consensus.leader_name
        if self._asked_at and leader is not None:
            self._transport.post(leader, LeaseReturn(self._number))

        # Grants that are still on their way must not revive the lease.
        self._asked_at.clear()
        self._held_until = -math.inf

    # ---- leader -----------------------------------------------------------------------------------------------------

    def on_request(self, name: str, request: LeaseRequest) -> None:
        """Grant a lease to a voter that keeps up, if no other leader can be elected meanwhile."""
        consensus = self._consensus

        # A transfer waits for all read leases to end, so it must not meet new ones.
        if request.term != consensus.raftCurrentTerm or self._transfer.holding or not consensus.may_grant(name):
            return
        if name in consensus.holders and request.number < self._granted[name].number:
            return  # A newer request came first, and a return with this number must not end its lease.

        # Commits will wait for the holder, so one that lags or is slow would delay the whole cluster.
        if consensus.is_caught_up(name, is_heard=True) and name not in self._slowness.delayed:
            self._granted = {each: self._granted[each] for each in consensus.holders}  # drops expired leases
            self._granted[name] = request
            self._recalled.discard(name)
            seconds = consensus.grant_read_lease(name)
            assert name in consensus.holders, "commits wait for the holder before it has its grant"
            self._transport.post(name, LeaseGrant(request.term, request.number, consensus.read_index, seconds))

    def on_return(self, name: str, returned: LeaseReturn) -> None:
        """Stop waiting for a holder, unless it has been granted a later request."""
        if name not in self._consensus.holders:
            return

        # A return voids the requests up to its number. One that is far ahead comes from another process of that member,
        # whose numbers started at another time.
        requests_since_grant = returned.number - self._granted[name].number
        if 0 <= requests_since_grant < REQUESTS_MAX:
            del self._consensus.holders[name]
            self._wake()  # Commits or a transfer may have been waiting for this holder.

    def recall(self) -> None:
        """Ask the holders to give their leases back, which a leadership transfer waits for."""
        # The driver calls this in every iteration of a transfer, but each holder is asked only once per grant.
        for name in self._consensus.holders:
            if name not in self._recalled and self._transport.post(name, LeaseRecall()):
                self._recalled.add(name)

    def compare_regions(self, waits_count: int) -> None:
        """Update `quieter`. A single holder's reads never wait for another region, so it should be the busier member.

        Args:
            waits_count: How often reads on this member have waited for a commit so far.
        """
        consensus, now = self._consensus, self._monotonic()
        if not consensus.is_leader or len(consensus.holders) != 1:
            self.quieter = ""
            return

        # Counters are comparable only within one term and for one holder. Otherwise a new period begins.
        [name] = consensus.holders
        term, before = consensus.raftCurrentTerm, self._compared
        is_same_pair = (before.term, before.holder) == (term, name)
        if is_same_pair and now - self._compared_at < COMPARED_SECONDS:
            return
        counts = _Counts(term, name, self.reads_count, self._granted[name].reads_count, waits_count)
        self._compared, self._compared_at = counts, now

        # A transfer must gain enough: twice the reads, many of which waited, and a distance that has extended the
        # election timeout. The holder's count is negative if it has restarted.
        own_reads = counts.own_reads - before.own_reads
        holder_reads = counts.holder_reads - before.holder_reads
        is_busier = holder_reads >= 0 and own_reads > 2 * holder_reads and counts.waits - before.waits >= WAITS_MIN
        self.quieter = name if is_same_pair and is_busier and consensus.timing.extension else ""
