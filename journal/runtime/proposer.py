"""Where a proposal goes: into this node's queue if it leads, to the leader if another does, in fragments if it is large.

    propose ─▶ leads? ──yes─▶ ProposalQueue
                 └─ no ─▶ Forwarder ─▶ the leader's `on_forward` ─▶ its ProposalQueue
               larger than an entry ─▶ LargeTransaction ─▶ fragments, then the proposal, by either way

HOT PATH: `propose`, once per transaction.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterable, Callable, Iterable

import msgspec

from journal.adjudication.state_machine import StateMachine
from journal.clock import HybridClock
from journal.event import Fragment, Outcome, Proposal, Verdict, encode_block, encode_fragment, encode_proposal
from journal.proposals.large_transaction import Chunk, LargeTransaction
from journal.proposals.pending import Callback, Waiting
from journal.proposals.queue import ProposalQueue
from journal.raft.consensus import Consensus
from journal.raft.forwarding import Forwarder, Refusals, unpack
from journal.raft.leadership_transfer import Transfer
from journal.raft.messages import Forward
from journal.raft.transport import PeerTransport
from journal.runtime.applier import Applier
from journal.runtime.lifecycle import Lifetime
from journal.settings import ReplicaSettings

logger = logging.getLogger(__name__)

_ELECTIONS = 2
"""After so many of the longest election timeouts without a leader this node is cut off."""

_FRAGMENTS_NUMBER_BYTES_MAX = 8


class Proposer:
    """Of one replica.

    Args:
        wake: has the driver take a turn.
    """

    def __init__(
        self,
        lifetime: Lifetime,
        settings: ReplicaSettings,
        clock: HybridClock,
        machine: StateMachine,
        transport: PeerTransport,
        consensus: Consensus,
        transfer: Transfer,
        forwarder: Forwarder,
        queue: ProposalQueue,
        applier: Applier,
        wake: Callable[[], None],
    ) -> None:
        self._lifetime = lifetime
        self._loop = lifetime.loop
        self._settings = settings
        self._clock = clock
        self._machine = machine
        self._transport = transport
        self._consensus = consensus
        self._transfer = transfer
        self._forwarder = forwarder
        self._queue = queue
        self._applier = applier
        self._wake = wake
        self._refusals = Refusals(self._loop, transport.post, queue.fairness.decided)
        self._contended = queue.fairness.contended
        self._silent_ticks = 0
        self._is_cut_off = False

    def propose(self, proposal: Proposal, callback: Callback) -> None:
        """Order a proposal; `callback(verdict)` follows in the loop's thread, never from within this call.

        The proposal and its lists belong to the journal from now on: they become the event. Larger ones than one entry
        are cut into fragments."""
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
        waiting = Waiting(data, proposal, callback)
        if self._contended and not self._transfer.holding and self._queue.fairness.holds(waiting, proposal):
            return
        self._queue.add(waiting)
        self._wake()

    async def submit(self, proposal: Proposal) -> Verdict:
        """`propose` for coroutines."""
        future: asyncio.Future[Verdict] = self._loop.create_future()

        def answer(verdict: Verdict) -> None:
            if not future.done():
                future.set_result(verdict)

        self.propose(proposal, answer)
        return await future

    def _refusal(self) -> Verdict | None:
        """Why nothing can be ordered here now."""
        settings, queue = self._settings, self._queue
        if not self._lifetime.running or self._lifetime.draining:
            return Verdict(Outcome.NOT_LEADER, reason="this node is stopping")
        if not self._consensus.is_leader:
            return Verdict(Outcome.NOT_LEADER, reason=f"the leader is {self._consensus.leader_name or 'not known'}")
        if len(queue.waiting) >= settings.waiting_proposals_max or queue.bytes_count >= settings.waiting_bytes_max:
            return Verdict(Outcome.OVERLOADED, reason=f"{len(queue.waiting)} proposals are waiting")
        return None

    # ---- by the leader ----------------------------------------------------------------------------------------------

    def _propose_elsewhere(self, data: bytes, proposal: Proposal, callback: Callback) -> None:
        self._applier.stay_awake()
        if self._is_cut_off:
            # A connection may still take what is sent, and its outcome would never be known here.
            self._loop.call_soon(callback, Verdict(Outcome.NOT_LEADER, reason="this node is cut off from the majority"))
        elif len(data) > self._settings.entry_bytes_max:
            self._lifetime.spawn(self._propose_in_fragments(proposal, callback))
        else:
            self._forwarder.propose(proposal.txid, data, callback)

    def on_forward(self, name: str, message: Forward) -> None:
        """A peer takes this node for the leader."""
        queue = self._queue
        for txid, is_proposal, data in ((each.txid, each.is_proposal, each.data) for each in message.parcels):
            refusal = self._refusal()
            if message.term != self._consensus.raftCurrentTerm:
                refusal = Verdict(Outcome.NOT_LEADER, reason="sent for another term")
            if refusal is None:
                try:
                    proposal = unpack(txid, is_proposal, data)
                except ValueError as error:
                    logger.error("%s forwarded what cannot be ordered: %s", name, error)
                    refusal = Verdict(Outcome.NOT_LEADER, reason=str(error))
                else:
                    if self._contended and proposal is not None:
                        queue.fairness.forwarded(proposal)
                    queue.add(Waiting(data, proposal, self._refusals.callback_for(name, txid), name))
            if refusal is not None:
                self._refusals.refuse(name, txid, refusal)
        self._wake()

    def horizon(self, tick_seconds: float) -> float:
        """What was sent or ordered before this (loop time) and is not decided is given up: `unknown_after_seconds` ago, or now where
        a majority would have elected a leader by this time: this node is cut off from it. That is counted in
        ticks, so that a process which was stopped looks at what has arrived first; so it is to be asked once a tick, which take `tick_seconds`."""
        consensus, settings = self._consensus, self._settings
        hears = consensus.is_leader or consensus.silence_seconds < settings.election_seconds_min
        self._silent_ticks = 0 if hears else self._silent_ticks + 1
        self._is_cut_off = self._silent_ticks * tick_seconds > _ELECTIONS * settings.election_seconds_max
        return self._loop.time() - (0.0 if self._is_cut_off else settings.unknown_after_seconds)

    # ---- large transactions -----------------------------------------------------------------------------------------

    async def propose_large(self, header: Proposal, chunks: Iterable[Chunk] | AsyncIterable[Chunk]) -> Verdict:
        """Commit a transaction whose writes come piece by piece and are never all in memory.

        Args:
            header: everything but the writes; its own writes, if any, are applied last.
            chunks: the writes. A chunk is cut where it exceeds an entry.
        """
        large = self.begin_large(header.txid, header.snapshot)
        try:
            if isinstance(chunks, AsyncIterable):
                async for chunk in chunks:
                    if not await large.add(chunk):
                        break
            else:
                for chunk in chunks:
                    if not await large.add(chunk):
                        break
            return await large.commit(header)
        except BaseException:
            large.abandon()
            raise

    def begin_large(self, txid: int, snapshot: int) -> LargeTransaction:
        """A transaction that sends its writes ahead of its proposal."""
        settings = self._settings
        return LargeTransaction(self, txid, snapshot, settings.transaction_bytes_max, settings.bulk_keys_max)

    async def _propose_in_fragments(self, proposal: Proposal, callback: Callback) -> None:
        header = msgspec.structs.replace(proposal, writes=[], locks=[])
        if len(encode_proposal(header)) > self._settings.entry_bytes_max - _FRAGMENTS_NUMBER_BYTES_MAX:
            callback(Verdict(Outcome.TOO_LARGE, reason="what the transaction relies on does not fit into one entry"))
            return
        large = self.begin_large(proposal.txid, proposal.snapshot)
        await large.add(proposal.writes, proposal.locks)
        callback(await large.commit(header))

    # What `LargeTransaction` asks for (`journal.proposals.large_transaction.Orderer`).

    @property
    def entry_bytes_max(self) -> int:
        """Size of a fragment's writes."""
        return self._settings.entry_bytes_max

    def now_us(self) -> int:
        """A timestamp of the hybrid clock."""
        return self._clock.now_us()

    def route(self) -> object:
        """The way to the leader: what was sent by another one may be missing before what is sent by this."""
        leader = self._consensus.leader_name
        return leader, self._consensus.raftCurrentTerm, self._transport.connection_number(leader or "")

    async def enqueue_fragment(self, fragment: Fragment, refused: Callback) -> Verdict | None:
        """Queue one fragment when there is room; a verdict if it is refused."""
        while self._lifetime.running and self._queue.fragments_wait:
            await self._queue.room()
        if not self._lifetime.running or self._lifetime.draining:
            return self._refusal()
        if self._machine.staging.bytes_count > self._settings.staged_bytes_max:
            return Verdict(Outcome.OVERLOADED, reason="too many large transactions at once")
        data = encode_fragment(fragment)
        if not self._consensus.is_leader:
            self._forwarder.send_fragment(fragment, data, refused)
            return None
        self._queue.add(Waiting(data, None, refused))
        self._wake()
        return None

    def has_staged(self, txid: int, fragments_count: int) -> bool:
        """Whether the view here has the rows of so many of the transaction's fragments, or takes none before the COMMIT."""
        ahead = self._machine.staging.ahead
        return not self._lifetime.running or ahead is None or ahead.is_staged(txid, fragments_count)

    async def renewed(self, header: Proposal) -> int:
        """The newest snapshot at which the transaction would be judged as at its own (`Adjudicator.renewed`)."""
        steps = self._machine.adjudicator.renewed(header, self._machine.staging.get(header.txid))
        while True:
            try:
                next(steps)
            except StopIteration as end:
                return int(end.value)
            await asyncio.sleep(0)

    def abandon(self, txid: int) -> None:
        """Queue an entry, behind the fragments that wait already, which has them dropped."""
        data = encode_block(self._settings.node, self._clock.now_us(), [], [txid], conclusion=True)
        if not self._consensus.is_leader:
            self._forwarder.send_entry(txid, data)
            return
        self._queue.add(Waiting(data, None, None))
        self._wake()
