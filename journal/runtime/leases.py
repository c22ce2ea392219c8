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

from journal.raft.messages import LeaseGrant, LeaseRecall, LeaseRequest, LeaseReturn
from journal.runtime.core import Core

REQUESTS_MAX = 256
"""The number of unanswered requests that a member remembers."""
COMPARED_SECONDS = 30.0
"""The period over which the leader compares the reads of two regions."""
WAITS_MIN = 100
"""With fewer reads that wait for a commit in that period, the leadership stays where it is."""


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
        self._transfer = core.transfer
        self._wake = core.wake
        self.is_fit: Callable[[], bool] = lambda: True
        self.reads_count = 0
        self.quieter = ""
        # Start at the clock, so that a grant for an earlier process of this node cannot match a new request.
        self._number = core.environment.clock.wall_us()
        self._asked_at: dict[int, float] = {}
        self._next_at = self._held_until = self._compared_at = -math.inf
        self._term = self._index = 0
        self._granted: dict[str, LeaseRequest] = {}
        self._recalled: set[str] = set()
        self._compared: tuple[tuple[int, str], int, int, int] = ((0, ""), 0, 0, 0)

    # ---- holder -----------------------------------------------------------------------------------------------------

    def read_index(self) -> int:
        """Return the index of an entry of the current term that covers all visible commits, or 0 without a lease."""
        if self._term != self._consensus.raftCurrentTerm or self._monotonic() >= self._held_until:
            return 0
        log = self._log
        has_more = log.durable_index > self._index and log.term_of(log.durable_index) == self._term
        return log.durable_index if has_more else self._index

    def renew(self) -> None:
        """Ask for a lease if this member should have one. The driver's timer calls this."""
        consensus, transport, now = self._consensus, self._transport, self._monotonic()
        if consensus.is_leader or consensus.is_witness or now < self._next_at:
            return
        if (leader := consensus.leader_name) is None or not transport.is_in_other_region(leader):
            return
        if not (consensus.is_voter and self.is_fit()):
            self.give_back()
            return
        self._number += 1
        self._asked_at[self._number] = now
        self._asked_at.pop(self._number - REQUESTS_MAX, None)
        if transport.post(leader, LeaseRequest(consensus.raftCurrentTerm, self._number, self.reads_count)):
            self._next_at = now + 0.75 * self._settings.heartbeat_seconds

    def on_grant(self, grant: LeaseGrant) -> None:
        """Take a lease. It counts from the request, because the grant may have been under way for any time."""
        asked_at = self._asked_at.get(grant.number)
        if asked_at is not None and grant.term == self._consensus.raftCurrentTerm:
            self._term, self._index, self._held_until = grant.term, grant.index, asked_at + grant.seconds

    def give_back(self) -> None:
        """End the lease and void all requests, so that the leader need not wait for the expiry."""
        if self._asked_at and (leader := self._consensus.leader_name) is not None:
            self._transport.post(leader, LeaseReturn(self._number))
        self._asked_at.clear()
        self._held_until = -math.inf

    # ---- leader -----------------------------------------------------------------------------------------------------

    def on_request(self, name: str, request: LeaseRequest) -> None:
        """Grant a lease to a voter that keeps up, if this member has the leader lease."""
        consensus = self._consensus
        if request.term != consensus.raftCurrentTerm or self._transfer.holding or not consensus.may_answer():
            return
        if name in consensus.holders and request.number < self._granted[name].number:
            return  # A newer request came first, and a return with this number must not end its lease.
        if name in consensus.voters and consensus.is_caught_up(name):
            self._granted = {each: self._granted[each] for each in consensus.holders} | {name: request}
            self._recalled.discard(name)
            seconds = consensus.grant_read_lease(name)
            self._transport.post(name, LeaseGrant(request.term, request.number, consensus.read_index, seconds))

    def on_return(self, name: str, returned: LeaseReturn) -> None:
        """Stop waiting for a holder, unless it has been granted a later request."""
        if name in self._consensus.holders and 0 <= returned.number - self._granted[name].number < REQUESTS_MAX:
            del self._consensus.holders[name]
            self._wake()

    def recall(self) -> None:
        """Ask the holders to give their leases back, which a leadership transfer waits for."""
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
        [name] = consensus.holders
        pair, own_before, other_before, waits_before = self._compared
        is_same = pair == (consensus.raftCurrentTerm, name)
        if not is_same or now - self._compared_at >= COMPARED_SECONDS:
            own, other = self.reads_count, self._granted[name].reads_count
            is_busier = own - own_before > 2 * (other - other_before) >= 0 and waits_count - waits_before >= WAITS_MIN
            self.quieter = name if is_same and is_busier and consensus.timing.extension else ""
            self._compared, self._compared_at = ((consensus.raftCurrentTerm, name), own, other, waits_count), now
