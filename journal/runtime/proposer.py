"""Routes each proposal: to the local queue on the leader, otherwise to the leader, in fragments if it is large.

    propose ─▶ leader? ──yes─▶ ProposalQueue
                 └─ no ─▶ Forwarder ─▶ the leader's `on_forward` ─▶ its ProposalQueue
               larger than an entry ─▶ LargeTransaction ─▶ FragmentSender: fragments, then the proposal, by either route

Hot path: `propose` and the loop of `on_forward` run once per transaction.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterable, Callable, Iterable
from functools import partial

from journal.callbacks import result_of
from journal.event import Fragment, Outcome, Proposal, Verdict, encode_block, encode_fragment, encode_proposal
from journal.proposals.large_transaction import Chunk, LargeTransaction, renew
from journal.proposals.pending import Callback, Waiting
from journal.raft.forwarding import Arrivals, Refusals, unpack
from journal.raft.messages import Forward, ForwardedProposal, FrameId
from journal.runtime.applier import Applier
from journal.runtime.core import Core
from journal.runtime.fragment_sender import FragmentSender

logger = logging.getLogger(__name__)

_ELECTIONS = 2
"""Number of maximum election timeouts without a leader after which this node considers itself partitioned."""


class Proposer:
    """The entry point for the proposals of one replica, both local and forwarded."""

    def __init__(self, core: Core, applier: Applier) -> None:
        self._core = core
        self._lifetime = core.lifetime
        self._loop = core.lifetime.loop
        self._settings = core.settings
        self._clock = core.clock
        self._machine = core.machine
        self._transport = core.transport
        self._consensus = core.consensus
        self._transfer = core.transfer
        self._forwarder = core.forwarder
        self._queue = core.queue
        self._applier = applier
        self._wake = core.wake
        self._refusals = Refusals(self._loop, core.transport.post)
        self._arrivals: dict[str, Arrivals] = {}  # by peer
        self._contended = core.queue.fairness.contended  # Hot path: empty unless regions compete for rows.
        self._silent_ticks = 0  # Timer ticks since contact with a leader was lost.
        self._is_cut_off = False
        self.is_view_flushing: Callable[[], bool] = lambda: False

    def propose(self, proposal: Proposal, callback: Callback) -> None:
        """Submit a proposal. `callback(verdict)` runs later on the event loop, never from within this call.

        The journal takes ownership of the proposal and its lists, which become the event. A proposal larger than one
        Raft entry is split into fragments.
        """
        # A follower forwards what it cannot order. Every other refusal goes to the proposer.
        data = encode_proposal(proposal)
        refusal = self._refusal()
        if refusal is not None:
            if self._lifetime.running and not self._lifetime.draining and not self._consensus.is_leader:
                self._propose_elsewhere(data, proposal, callback)
            else:
                self._loop.call_soon(callback, refusal)
            return

        if len(data) > self._settings.entry_bytes_max:
            self._lifetime.spawn(self._propose_in_fragments(proposal, callback))
            return

        # A write to a row that another region competes for may be delayed. Not during a transfer, which must leave no
        # proposal behind.
        waiting = Waiting(data, proposal, callback)
        if self._contended and not self._transfer.holding and self._queue.fairness.try_delay(waiting, proposal):
            return
        self._queue.add(waiting)
        self._wake()

    async def submit(self, proposal: Proposal) -> Verdict:
        """Submit a transaction's proposal for commit, and wait for its verdict.

        The journal takes ownership of the proposal and its lists.
        """
        return await result_of(partial(self.propose, proposal))

    def _refusal(self) -> Verdict | None:
        """Return a rejection verdict if this node cannot order proposals now, otherwise None."""
        settings, queue = self._settings, self._queue
        if not self._lifetime.running or self._lifetime.draining:
            return Verdict(Outcome.NOT_LEADER, reason="this node is stopping")
        if not self._consensus.is_leader:
            return Verdict(Outcome.NOT_LEADER, reason=f"the leader is {self._consensus.leader_name or 'not known'}")

        # Refusing early bounds both the memory and the wait of the proposals that are accepted.
        if len(queue.waiting) >= settings.waiting_proposals_max or queue.bytes_count >= settings.waiting_bytes_max:
            return Verdict(Outcome.OVERLOADED, reason=f"{len(queue.waiting)} proposals are waiting")
        return None

    # ---- forwarding to the leader -----------------------------------------------------------------------------------

    def _propose_elsewhere(self, data: bytes, proposal: Proposal, callback: Callback) -> None:
        """Send a proposal to the leader. Its verdict comes from the local log, so applying must not be deferred."""
        self._applier.mark_active()
        if self._is_cut_off:
            # A connection might still accept the proposal, but this node would never learn its outcome.
            self._loop.call_soon(callback, Verdict(Outcome.NOT_LEADER, reason="this node is cut off from the majority"))
        elif len(data) > self._settings.entry_bytes_max:
            self._lifetime.spawn(self._propose_in_fragments(proposal, callback))
        else:
            self._forwarder.propose(proposal.txid, data, callback)

    def on_forward(self, name: str, message: Forward) -> None:
        """Queue the items that a peer has forwarded, and reject those that this node cannot order."""
        # The sender concludes from the first entry of a later term that its proposals were never ordered. So they may
        # be ordered only in the term for which they were sent.
        frame = message.term, message.number
        queue, refuse, refusal = self._queue, partial(self._refusals.refuse, name, frame), self._refusal()
        if message.term != self._consensus.raftCurrentTerm:
            refusal = Verdict(Outcome.NOT_LEADER, reason="the proposal was forwarded for a different Raft term")
        else:
            self._note_arrival(name, message)

        waiting, decided = queue.waiting, queue.fairness.decided
        count_max, bytes_max = self._settings.waiting_proposals_max, self._settings.waiting_bytes_max
        for parcel in message.parcels:
            data = parcel.data
            if refusal is not None:
                self._refuse(name, frame, parcel, refusal)
                continue

            # The bytes go into the log unchanged. If they could not be decoded, every member would stop on applying
            # them.
            try:
                proposal = unpack(parcel.txid, parcel.is_proposal, data)
            except ValueError as error:
                logger.error("%s forwarded an invalid proposal or entry: %s", name, error)
                self._refuse(name, frame, parcel, Verdict(Outcome.NOT_LEADER, reason=str(error)))
                continue

            # The sender finds verdicts in its own log, so it hears only of rejections. Here a verdict only serves
            # fairness.
            if self._contended and proposal is not None:
                queue.fairness.forwarded(proposal)
            callback = decided if proposal else partial(self._refuse, name, frame, parcel)
            queue.add(Waiting(data, proposal, callback, name, None, refuse))

            # One message can fill the queue. Hot path: this test is cheaper than `_refusal`.
            if len(waiting) >= count_max or queue.bytes_count >= bytes_max:
                refusal = self._refusal()
        self._wake()

    def _note_arrival(self, name: str, message: Forward) -> None:
        """Record a frame of the present term, and reject the proposals that it asks about if theirs have been lost."""
        arrivals = self._arrivals.get(name)
        if arrivals is None or arrivals.term != message.term:
            self._arrivals = {peer: each for peer, each in self._arrivals.items() if each.term == message.term}
            arrivals = self._arrivals[name] = Arrivals(message.term)
        arrivals.note(message.number)

        # A node that has restarted has forgotten what it has ordered, but it is then no longer this term's leader.
        if message.overdue and self._consensus.is_leader:
            lost = Verdict(Outcome.NOT_LEADER, reason="the proposal was lost with a connection to the leader")
            for number, txid in message.overdue:
                if arrivals.is_lost(number):
                    self._refusals.refuse(name, (message.term, number), txid, lost)

    def _refuse(self, name: str, frame: FrameId, parcel: ForwardedProposal, verdict: Verdict) -> None:
        """Tell a peer that an item will not be ordered.

        For a proposal, `frame` names the attempt, because the peer may have made a later one. A refused fragment ends
        its whole transaction, so it needs none.
        """
        self._refusals.refuse(name, frame if parcel.is_proposal else None, parcel.txid, verdict)

    def horizon(self, tick_seconds: float) -> float:
        """Return the event loop time before which undecided proposals expire, and update partition detection.

        The result is `unknown_after_seconds` ago. If a majority would have elected a leader by now, this node is
        partitioned, and the result is the current time. Leader silence is counted in timer ticks, so that a process
        that was suspended reads its pending messages first. Call this exactly once per tick of `tick_seconds`.
        """
        consensus, settings, extension = self._consensus, self._settings, self._consensus.timing.extension
        has_leader_contact = (
            consensus.is_leader or consensus.silence_seconds < settings.election_seconds_min + extension
        )

        # A node that is cut off will not learn any outcome, so its clients need not wait for the usual timeout.
        self._silent_ticks = 0 if has_leader_contact else self._silent_ticks + 1
        self._is_cut_off = self._silent_ticks * tick_seconds > _ELECTIONS * (settings.election_seconds_max + extension)
        return self._loop.time() - (0.0 if self._is_cut_off else settings.unknown_after_seconds)

    # ---- large transactions -----------------------------------------------------------------------------------------

    async def propose_large(self, header: Proposal, chunks: Iterable[Chunk] | AsyncIterable[Chunk]) -> Verdict:
        """Commit a transaction whose writes are streamed in chunks and are never all in memory.

        Args:
            header: The proposal without the streamed writes. Its own writes, if any, are applied last.
            chunks: The writes. A chunk that exceeds one Raft entry is split.
        """
        return await self.begin_large(header.txid, header.snapshot).run(header, chunks)

    def begin_large(self, txid: int, snapshot: int) -> LargeTransaction:
        """Start a large transaction, which sends its writes in fragments before its proposal."""
        settings = self._settings
        sender = FragmentSender(self._core, self, txid)
        large = LargeTransaction(sender, txid, snapshot, settings.transaction_bytes_max, settings.bulk_keys_max)
        large.is_view_flushing = self.is_view_flushing
        return large

    async def _propose_in_fragments(self, proposal: Proposal, callback: Callback) -> None:
        """Commit a proposal that exceeds one Raft entry as a large transaction."""
        callback(await self.begin_large(proposal.txid, proposal.snapshot).run_whole(proposal))

    # The steps that `FragmentSender` and the port for gateways combine.

    def now_us(self) -> int:
        """Return a timestamp from the hybrid clock."""
        return self._clock.now_us()

    def route(self) -> object:
        """Return (leader, term, connection number). If this changes, fragments sent earlier may have been lost."""
        leader = self._consensus.leader_name
        return leader, self._consensus.raftCurrentTerm, self._transport.connection_number(leader or "")

    async def enqueue_fragment(self, fragment: Fragment, refused: Callback) -> Verdict | None:
        """Wait for queue capacity, then queue one fragment. Return a verdict if it is rejected now, otherwise None."""
        # Everything may have changed during the wait, so the other checks come after it.
        while self._lifetime.running and self._queue.fragments_wait:
            await self._queue.wait_for_capacity()
        if not self._lifetime.running or self._lifetime.draining:
            return self._refusal()
        if self._machine.staging.bytes_count > self._settings.staged_bytes_max:
            return Verdict(Outcome.OVERLOADED, reason="too many concurrent large transactions")

        data = encode_fragment(fragment)
        if not self._consensus.is_leader:
            self._applier.mark_active()  # The sender waits until this member has applied the fragment.
            self._forwarder.send_fragment(fragment, data, refused)
            return None
        self._queue.add(Waiting(data, None, refused))
        self._wake()
        return None

    def has_staged(self, txid: int, fragments_count: int) -> bool:
        """Check whether the local storage view has stored the uncommitted rows of the first `fragments_count`
        fragments.

        A fragment is one batch of a large transaction's writes. Also True if the storage view does not accept rows
        before COMMIT.
        """
        ahead = self._machine.staging.ahead
        return not self._lifetime.running or ahead is None or ahead.is_staged(txid, fragments_count)

    async def renewed(self, header: Proposal) -> int:
        """Return the newest snapshot timestamp at which the transaction gets the same verdict as at `header.snapshot`.

        This keeps a long transaction from being rejected only for its age. The result is `header.snapshot` if the
        transaction already conflicts or this node cannot rule out a conflict.
        """
        return await renew(self._machine.adjudicator, header, self._machine.staging.get(header.txid))

    def abandon(self, txid: int) -> None:
        """Queue an entry, after the fragments already queued, that discards the transaction's fragments."""
        # As a conclusion, the entry is found again by a restart, which would otherwise bring the fragments back.
        data = encode_block(self._settings.node, self._clock.now_us(), [], [txid], conclusion=True)
        if not self._consensus.is_leader:
            self._forwarder.send_entry(txid, data)
            return
        self._queue.add(Waiting(data, None, None))
        self._wake()
