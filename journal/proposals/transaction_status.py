"""Resolves the outcome of a transaction whose client received no verdict. Any member can do this.

    read barrier ─▶ in the journal? ──yes────────────────────────────────────────────────────▶ COMMITTED
                       └─ no ─▶ fenced? ──yes────────────────────────────────────────────────▶ ABORTED
                                   └─ no ─▶ proposed here, and no verdict yet? ──yes─────────▶ PENDING
                                               └─ no ─▶ commit a fencing event ─▶ search again: COMMITTED or ABORTED

A transaction that is not in the journal may still commit later: its proposal may be buffered in a connection or held by
a paused leader. So the status request *decides* the outcome by fencing the transaction. It orders a proposal whose
event changes the catalog object with the transaction's id (`Proposal.catalog_changes`). Every transaction depends on
its own id, so all replicas reject it from then on (GIVEN_UP), by the same rule as any schema conflict, even after a
restart. The proposal that is first in the log wins, and once this node has applied the fencing event it has also
applied everything before it. Repeating the request can cost another such event; a request for a committed transaction
costs none.

The result is *UNKNOWN* if no quorum is reachable, if the outcome of the fencing proposal is itself unknown, or if the
journal does not retain enough history. A node in a minority partition never reports ABORTED.

A transaction may commit long after it got its id, because its snapshot advances under READ COMMITTED and COMMIT renews
it. Age alone therefore proves nothing.

**Clocks.** Only the starting point of the search depends on clocks. An id contains the time at which it was allocated,
by its node's clock (or slightly later, after a restart). `CLOCKS_APART_US_MAX` is the tolerated error of that time. An
id from further in the future cannot belong to a transaction yet.

Usually no disk read is needed, because the adjudicator remembers recent commits. Otherwise the event log is scanned
from the starting point in time slices, and concurrent requests share the scan (`journal.log.committed_ids`).
"""

from __future__ import annotations

import enum
from typing import Protocol

from journal.adjudication.state_machine import StateMachine
from journal.callbacks import result_of
from journal.clock import HybridClock
from journal.errors import DamagedHistory
from journal.event import Proposal, Verdict
from journal.log.event_log import EventLog
from journal.proposals.queue import ProposalQueue
from journal.proposals.transaction_ids import TransactionIds, node_of_transaction, time_of_transaction
from journal.reads.barriers import ReadCallback

CLOCKS_APART_US_MAX = 300_000_000
_FIRST_TRANSACTION_ID = 1 << 32
"""No transaction has a smaller id. Those numbers are the OIDs of catalog objects."""


class TransactionStatus(enum.Enum):
    """The outcome of a transaction according to the journal."""

    COMMITTED = "committed"
    ABORTED = "aborted"
    """The transaction is not in the journal and never will be."""
    PENDING = "in progress"
    """The transaction may still commit: the queried node awaits its verdict, or was asked not to fence it."""
    UNKNOWN = "unknown"


class StrongReads(Protocol):
    """The interface for waiting until this node has applied every acknowledged commit (a linearizable read)."""

    def barrier(self, callback: ReadCallback) -> None:
        """Call `callback` once this node has applied every commit that may have been acknowledged to a client."""


class Journal(Protocol):
    """The parts of a replica that `resolve` needs."""

    clock: HybridClock
    transaction_ids: TransactionIds
    events: EventLog
    machine: StateMachine
    """Its adjudicator remembers recent commits. Catching up replaces the adjudicator object."""
    queue: ProposalQueue

    @property
    def reads(self) -> StrongReads:
        """Return the replica's interface for strong reads."""

    async def submit(self, proposal: Proposal) -> Verdict:
        """Order a proposal and return its verdict."""


async def resolve(journal: Journal, txid: int, *, fences: bool = True) -> TransactionStatus:
    """Return the outcome of a transaction. With `fences`, an undecided one can then no longer commit.

    The duration is bounded by the timeouts of a strong read and of a commit, plus the event log search.
    """
    if txid <= 0:
        return TransactionStatus.UNKNOWN  # not a valid transaction id

    # Without a quorum the search still runs: finding the event proves the commit, though missing it proves nothing.
    is_current = await result_of(journal.reads.barrier) is None
    search = _Search(journal, txid)
    if await search.finds():
        return TransactionStatus.COMMITTED

    if search.is_complete and journal.machine.adjudicator.given_up(txid):
        # The transaction may have committed, and been fenced only afterward, while the search was running.
        return await search.after_fence()

    # A verdict is on its way, so a fence would needlessly abort the transaction.
    if journal.queue.is_pending(txid):
        return TransactionStatus.PENDING

    # A fence leads to ABORTED only if the search has seen everything, and the id can belong to a transaction.
    if not is_current or not search.is_complete or search.began_us > journal.clock.now_us() + CLOCKS_APART_US_MAX:
        return TransactionStatus.UNKNOWN
    if txid < _FIRST_TRANSACTION_ID:  # The fence would change the catalog object with that OID.
        return TransactionStatus.UNKNOWN
    if not fences:
        return TransactionStatus.PENDING

    # The transaction may be ordered just before the fence, so the search continues afterward.
    own = journal.transaction_ids.next()
    who = (node_of_transaction(own), "", "sys.transaction_status")
    verdict = await journal.submit(
        Proposal(own, journal.machine.frontier.commit_ts, catalog_changes=[txid], provenance=who)
    )
    if not verdict.committed:
        return TransactionStatus.UNKNOWN
    return await search.after_fence()


class _Search:
    """Incremental search for a transaction's event. Each applied event is examined at most once.

    Attributes:
        began_us: Start time of the transaction, by its node's clock.
        is_complete: Whether the journal still retains all events in the search range.
    """

    def __init__(self, journal: Journal, txid: int) -> None:
        self._journal = journal
        self._txid = txid
        self.began_us = time_of_transaction(txid)
        self._after = max(0, self.began_us - CLOCKS_APART_US_MAX)
        self.is_complete = journal.events.retained_after <= self._after

    async def finds(self) -> bool:
        """Check whether the transaction's event is among the events applied so far."""
        adjudicator = self._journal.machine.adjudicator
        if adjudicator.committed(self._txid) is not None:
            return True

        # Capture both bounds now: while the log is read, the adjudicator adds and evicts events.
        through, known_since = self._journal.machine.frontier.commit_ts, adjudicator.known_since
        if await self._reads(min(known_since, through)):
            return True

        # The adjudicator has ruled out the events after `known_since`, so the next search starts after both.
        self._after = max(self._after, through)
        return False

    async def after_fence(self) -> TransactionStatus:
        """Return the outcome of the transaction, which can no longer commit."""
        if await self.finds():
            return TransactionStatus.COMMITTED
        return TransactionStatus.ABORTED if self.is_complete else TransactionStatus.UNKNOWN

    async def _reads(self, through: int) -> bool:
        """Check whether the event log has the transaction between the part already searched and `through` (µs)."""
        if self._after >= through:
            return False
        events = self._journal.events
        try:
            is_found = await events.committed_ids.contain(self._txid, self._after, through)
        except DamagedHistory:  # the transaction may be in the damaged record
            is_found = self.is_complete = False
        self.is_complete &= events.retained_after <= self._after  # events may have been removed meanwhile
        return is_found
