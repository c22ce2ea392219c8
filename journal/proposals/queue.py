"""The proposal queue: the only way into the log.

    add ─▶ waiting ─▶ next_entry ─▶ on_ordered ─▶ ordered, by Raft index ─▶ applied: its proposers hear the verdict
              └─ this node leads no more: to the new leader (`redirect`), or refused

A *block* takes as many waiting proposals as fit into an entry. What it waits for is decided by the driver, before each turn
(`waits_for`). Queue and block are bounded (`ReplicaSettings`); fragments of large transactions wait for room before they are added,
because other proposals stand behind them.

HOT PATH: `add` once per proposal; `next_entry` and `on_ordered` once per block.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterable
from itertools import chain

from journal.adjudication.state_machine import StateMachine
from journal.clock import HybridClock
from journal.event import Outcome, Proposal, Verdict, encode_block
from journal.log.event_log import EventLog
from journal.log.raft_log import RaftLog
from journal.proposals.fairness import Fairness
from journal.proposals.group_commit import Wait, group_commit_for
from journal.proposals.pending import Callback, LateEntry, Ordered, Waiting
from journal.raft.consensus import Consensus
from journal.raft.forwarding import Forwarder
from journal.raft.leadership_transfer import Transfer
from journal.raft.membership import Membership
from journal.settings import ReplicaSettings

logger = logging.getLogger(__name__)


class ProposalQueue:
    """Of one replica.

    Args:
        wake: has the driver take a turn.

    Attributes:
        waiting: not ordered yet, the oldest first.
        bytes_count: of what waits.
        ordered: Raft index → what this node put there and has not applied yet.
        term: for which `next_entry` ordered last.
        room_waiters: who waits to add a fragment.
        turn_bytes: ordered in this turn; the driver begins it at 0.
        waits_for: what the next block waits for; until then nothing is ordered.
        group_commit: decides that; None where a simulated disk's time is not the host's.
        fairness: delays proposals of this node's clients on contended rows.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        settings: ReplicaSettings,
        clock: HybridClock,
        log: RaftLog,
        events: EventLog,
        machine: StateMachine,
        consensus: Consensus,
        membership: Membership,
        transfer: Transfer,
        forwarder: Forwarder,
        wake: Callable[[], None],
    ) -> None:
        self._loop = loop
        self._settings = settings
        self._clock = clock
        self._log = log
        self._events = events
        self._machine = machine
        self._consensus = consensus
        self._membership = membership
        self._transfer = transfer
        self._forwarder = forwarder
        self._wake = wake
        self._block: tuple[list[Proposal] | None, list[Callback | None], int] = (None, [], 0)
        """Proposals, callbacks and timestamp of the entry that `next_entry` made last."""
        self._late: LateEntry | None = None
        self.term = -1
        self._leaderless_since: float | None = None
        """Since when what waits has had no leader to go to."""
        self.waiting: deque[Waiting] = deque()
        self.bytes_count = 0
        self.ordered: dict[int, Ordered] = {}
        self.room_waiters: deque[asyncio.Future[None]] = deque()
        self.turn_bytes = 0
        self.waits_for = Wait.NO
        self.group_commit = group_commit_for(log.file)
        self.fairness = Fairness(loop, lambda: clock.present_us, self._add_delayed)

    def add(self, waiting: Waiting) -> None:
        """Have it ordered, behind what waits already. The caller wakes the driver, once for all that it adds."""
        self.waiting.append(waiting)
        self.bytes_count += len(waiting.data)

    def _add_delayed(self, waiting: Waiting) -> None:
        self.add(waiting)
        self._wake()

    def is_pending(self, txid: int) -> bool:
        """Whether this node has proposed the transaction, and does not know yet what became of it."""
        return (
            txid in self._forwarder.undecided
            or any(
                waiting.proposal is not None and waiting.proposal.txid == txid
                for waiting in chain(self.waiting, self.fairness.held.values())
            )
            or any(each.txid == txid for ordered in self.ordered.values() for each in ordered.proposals or ())
        )

    # ---- room for fragments -----------------------------------------------------------------------------------------

    @property
    def fragments_wait(self) -> bool:
        """Whether fragments have to wait before they are added."""
        bound, ahead = self._settings.entry_bytes_max, self._machine.staging.ahead
        is_behind = ahead is not None and ahead.is_full
        return is_behind or self.bytes_count >= bound or self._forwarder.fragment_bytes >= 4 * bound

    def room(self) -> asyncio.Future[None]:
        """Done when there may be room; look again then."""
        future: asyncio.Future[None] = self._loop.create_future()
        self.room_waiters.append(future)
        return future

    def let_in(self) -> None:
        """There is room for the first who waits."""
        while self.room_waiters:
            future = self.room_waiters.popleft()
            if not future.done():
                future.set_result(None)
                return

    # ---- ordering ---------------------------------------------------------------------------------------------------

    def next_entry(self) -> bytes | None:
        """The next Raft entry, as long as there is something waiting and the turn has room."""
        if not self._membership.is_alone and self.term != self._consensus.raftCurrentTerm:
            self._begin_term(self._consensus.raftCurrentTerm)
        waiting = self.waiting
        if not waiting or self.waits_for or self.turn_bytes >= self._settings.turn_bytes_max or self._transfer.holding:
            return None
        timestamp = self._clock.now_us()
        if not self._has_space():
            logger.error("no space left for the journal: %d proposals refused", len(waiting))
            self.refuse(Verdict(Outcome.DISK_FULL, reason="no space left for the journal"))
            return None
        first = waiting[0]
        if first.proposal is None:
            waiting.popleft()
            entry = first.data
            self.bytes_count -= len(entry)
            if first.late is not None:
                made = first.late.entry_at(self._log.last_index + 1)
                if made is None:
                    return None
                entry, self._late = made, first.late
            self.turn_bytes += len(entry)
            self._block = (None, [], timestamp)
            return entry
        data: list[bytes] = []
        proposals: list[Proposal] = []
        callbacks: list[Callback | None] = []
        size = 0
        size_max, count_max = self._settings.entry_bytes_max, self._settings.block_proposals_max
        conclusion = bool(first.proposal.fragments)
        while waiting and len(data) < count_max:
            following = waiting[0]
            encoded, proposal = following.data, following.proposal
            if proposal is None or (data and (proposal.fragments or conclusion or size + len(encoded) > size_max)):
                break
            waiting.popleft()
            size += len(encoded)
            data.append(encoded)
            proposals.append(proposal)
            callbacks.append(following.callback)
        self.bytes_count -= size
        self.turn_bytes += size
        if self.group_commit is not None:
            self.group_commit.ordered()
        self._block = (proposals, callbacks, timestamp)
        return encode_block(self._settings.node, timestamp, data, [], conclusion=conclusion)

    def on_ordered(self, index: int, term: int) -> None:
        """The entry that `next_entry` made is in this node's log."""
        proposals, callbacks, timestamp = self._block
        if self._late is not None:
            late, self._late = self._late, None
            late.ordered()
        if index in self.ordered:
            # What this node put here in an earlier term was removed from its log, but perhaps not from every other.
            unknown = Verdict(Outcome.UNKNOWN, reason="the leader changed")
            self.tell((callback, unknown) for callback in self.ordered.pop(index).callbacks)
        if proposals is not None:
            self.ordered[index] = Ordered(term, self._loop.time(), timestamp, proposals, callbacks)

    def _begin_term(self, term: int) -> None:
        """First entry of a term that this node leads. What peers forwarded for an earlier term, which this node led as well, must
        not be ordered in this one: they take the term's first entry, applied without it, as proof that it never will be."""
        self.term = term
        forwarded = [each for each in self.waiting if each.origin]
        if not forwarded:
            return
        self.waiting = deque(each for each in self.waiting if not each.origin)
        refused = Verdict(Outcome.NOT_LEADER, reason="sent for another term")
        for each in forwarded:
            self.bytes_count -= len(each.data)
            if each.callback is not None:
                self._loop.call_soon(each.callback, refused)

    def _has_space(self) -> bool:
        """Room for the next entry in both logs; an event may be larger than its proposal by its header and hash."""
        size = max(min(self.bytes_count, self._settings.entry_bytes_max), len(self.waiting[0].data)) + 8192
        return self._log.reserve(size) and self._events.reserve(2 * size)

    # ---- what is not ordered here -----------------------------------------------------------------------------------

    def on_timer(self, horizon: float) -> None:
        """Find another way for what waits where this node does not lead, and give up what it ordered before `horizon` (loop time)."""
        leads = self._consensus.is_leader
        if leads or not self.waiting:
            self._leaderless_since = None
        if not leads or self._transfer.holding:
            self.fairness.release()
        if leads:
            return
        if self.waiting:
            self.redirect()
        if self.ordered:
            unknown = Verdict(Outcome.UNKNOWN, reason="the leader changed before the outcome was known here")
            self.give_up(horizon, unknown)

    def redirect(self) -> None:
        """Proposals that were never ordered go to the new leader; those whose fragments went another way cannot."""
        if self._consensus.leader_name is None:
            now = self._loop.time()
            if self._leaderless_since is None:
                self._leaderless_since = now
            if now - self._leaderless_since > self._settings.election_seconds_max:
                self.refuse(Verdict(Outcome.NOT_LEADER, reason="this node is no longer the leader"))
            return
        self._leaderless_since = None
        refused = Verdict(Outcome.NOT_LEADER, reason="this node is no longer the leader")
        for each in self._empty():
            proposal, callback = each.proposal, each.callback
            if callback is None:
                continue
            if proposal is None or proposal.fragments or each.origin:
                self._loop.call_soon(callback, refused)
            else:
                self._forwarder.propose(proposal.txid, each.data, callback)
        self.let_in()

    def refuse(self, verdict: Verdict) -> None:
        """What was not ordered never will be."""
        for each in self._empty():
            if each.callback is not None:
                self._loop.call_soon(each.callback, verdict)
        self.let_in()

    def _empty(self) -> deque[Waiting]:
        waiting, self.waiting, self.bytes_count = self.waiting, deque(), 0
        return waiting

    def give_up(self, before: float, verdict: Verdict) -> None:
        """Answer what this node ordered before this (loop time), and has not applied, with `verdict`."""
        for index, ordered in list(self.ordered.items()):
            if ordered.since < before:
                del self.ordered[index]
                for callback in ordered.callbacks:
                    if callback is not None:
                        self._loop.call_soon(callback, verdict)

    def tell(self, answers: Iterable[tuple[Callback | None, Verdict]]) -> None:
        """Give proposers their verdicts now. An exception is the caller's own: nothing here depends on it."""
        for callback, verdict in answers:
            if callback is not None:
                try:
                    callback(verdict)
                except Exception as error:
                    self._loop.call_exception_handler({"message": "verdict callback failed", "exception": error})
