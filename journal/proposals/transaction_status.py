"""What became of a transaction whose client was not told: committed, aborted, or unknown. Any member can be asked.

    read barrier ─▶ in the journal? ──yes────────────────────────────────────────────────────▶ COMMITTED
                       └─ no ─▶ given up? ──yes──────────────────────────────────────────────▶ ABORTED
                                   └─ no ─▶ proposed here, and no verdict yet? ──yes─────────▶ PENDING
                                               └─ no ─▶ give it up: an event of its own ─▶ look again: COMMITTED or ABORTED

That a transaction is not in the journal does not say that it never will be: its proposal may wait in a connection, or with a
leader that is paused. So the question *decides* it. A proposal is ordered whose event changes the object of the transaction's
id (`Proposal.catalog_changes`); a transaction depends on its own id, so every replica refuses it after that (GIVEN_UP), by the
same rule as any schema conflict, also after a restart. Whichever of the two is first in the log has won, and once the event is
applied here, everything before it is here, too. To ask again costs another such event; to ask for what has committed costs none.

*UNKNOWN* is the answer where no majority can be reached, where the proposal's own outcome is not known, and where the journal
retains too little. A node in a minority never says ABORTED.

A transaction may commit long after it got its id: under READ COMMITTED its snapshot moves on, and COMMIT renews it. So age alone decides nothing.

**Clocks.** Only the beginning of the search depends on them: an id holds the time at which it was given out, by the clock of
its node (or a little later, after a restart). `CLOCKS_APART_US_MAX` is how wrong that may be. An id from further in the
future belongs to no transaction yet.

Usually nothing is read from the disk, because the adjudicator knows what has committed lately. Otherwise the event
log is read from then on, a slice at a time, and once for all who ask (`journal.log.committed_ids`).
"""

from __future__ import annotations

import asyncio
import enum
from typing import Protocol

from journal.adjudication.state_machine import StateMachine
from journal.clock import HybridClock
from journal.event import Proposal, Verdict
from journal.log.event_log import EventLog
from journal.proposals.queue import ProposalQueue
from journal.proposals.transaction_ids import NODE_BITS, TransactionIds, node_of_transaction
from journal.reads.barriers import ReadCallback

CLOCKS_APART_US_MAX = 300_000_000


class TransactionStatus(enum.Enum):
    """What the journal can tell of a transaction id."""

    COMMITTED = "committed"
    ABORTED = "aborted"
    """Not in the journal and never will be."""
    PENDING = "in progress"
    """Waiting or ordered at the node that was asked, not decided."""
    UNKNOWN = "unknown"


class StrongReads(Protocol):
    """See `journal.runtime.reads.Reads`."""

    def barrier(self, callback: ReadCallback) -> None:
        """Call back when this node has applied everything that a client can have been told of."""


class Journal(Protocol):
    """What a resolution needs of a replica."""

    clock: HybridClock
    transaction_ids: TransactionIds
    events: EventLog
    machine: StateMachine
    """Its adjudicator knows what has committed lately; it is another one after catching up."""
    queue: ProposalQueue

    @property
    def reads(self) -> StrongReads:
        """Strong reads."""

    async def submit(self, proposal: Proposal) -> Verdict:
        """Order a proposal."""


async def resolve(journal: Journal, txid: int) -> TransactionStatus:
    """What became of the transaction; it is decided by the question if it was not.

    Bounded by the time-outs of a strong read and of a commit, and by the length of the search.

    Raises:
        CorruptData: the event log is damaged.
    """
    if txid <= 0:
        return TransactionStatus.UNKNOWN  # no transaction has it
    is_current = await _is_current(journal)
    search = _Search(journal, txid)
    if await search.finds():
        return TransactionStatus.COMMITTED
    if search.is_complete and journal.machine.adjudicator.given_up(txid):
        # It may have committed, and only then have been given up, while the search was going on.
        return TransactionStatus.COMMITTED if await search.finds() else TransactionStatus.ABORTED
    if journal.queue.is_pending(txid):
        return TransactionStatus.PENDING
    if not is_current or not search.is_complete or search.began_us > journal.clock.now_us() + CLOCKS_APART_US_MAX:
        return TransactionStatus.UNKNOWN
    own = journal.transaction_ids.next()
    who = (node_of_transaction(own), "", "sys.transaction_status")
    verdict = await journal.submit(
        Proposal(own, journal.machine.frontier.commit_ts, catalog_changes=[txid], provenance=who)
    )
    if not verdict.committed:
        return TransactionStatus.UNKNOWN
    return TransactionStatus.COMMITTED if await search.finds() else TransactionStatus.ABORTED


async def _is_current(journal: Journal) -> bool:
    answered: asyncio.Future[Verdict | None] = asyncio.get_running_loop().create_future()

    def answer(refused: Verdict | None) -> None:
        if not answered.done():
            answered.set_result(refused)

    journal.reads.barrier(answer)
    return await answered is None


class _Search:
    """Looks for a transaction's event among those that have been applied, each only once.

    Attributes:
        began_us: when the transaction began, by its node's clock.
        is_complete: nothing within the limits of the search has been removed from the journal.
    """

    def __init__(self, journal: Journal, txid: int) -> None:
        self._journal = journal
        self._txid = txid
        self.began_us = txid >> NODE_BITS
        self._after = max(0, self.began_us - CLOCKS_APART_US_MAX)
        self.is_complete = journal.events.retained_after <= self._after

    async def finds(self) -> bool:
        """Whether its event is among those applied by now."""
        adjudicator = self._journal.machine.adjudicator
        if adjudicator.committed(self._txid) is not None:
            return True
        # What follows holds for this moment: while the log is being read, newer events are forgotten and added.
        through, known_since = self._journal.machine.frontier.commit_ts, adjudicator.known_since
        if await self._reads(min(known_since, through)):
            return True
        self._after = max(self._after, through)
        return False

    async def _reads(self, through: int) -> bool:
        if self._after >= through:
            return False
        return await self._journal.events.committed_ids.contain(self._txid, self._after, through)
