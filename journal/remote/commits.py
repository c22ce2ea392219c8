"""A client's proposals: sends each to the current member, and repeats it until it has a verdict.

**A proposal whose verdict was lost is sent again**, unchanged, to whichever member is current then. This cannot commit
it twice. If the first copy has committed, the adjudicator answers the second with the same verdict, or with TOO_OLD
once that event has left the conflict window. If a copy conflicts, so does every later one, because they have the same
snapshot. Any other verdict says nothing about the first copy, so the result is then UNKNOWN.

**Fragments** are acknowledged once they are in the replicated log, and those not acknowledged are sent again. Members
ignore a fragment that is not the next of its transaction. A large transaction therefore survives the loss of its member
and a change of leader.

A verdict is passed on only when the subscriber has every event that the member had at that time. After COMMITTED a
session reads its own writes, and after a conflict its retry sees those of the winner.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, Callable, Iterable
from functools import partial
from typing import Any

import msgspec

from journal.adjudication.adjudicator import Adjudicator
from journal.adjudication.conflict_keys import STRENGTH
from journal.adjudication.staging import StagedTransaction
from journal.callbacks import result_of
from journal.channel import Channel, Kind, encode
from journal.clock import HybridClock
from journal.errors import NodeFatal
from journal.event import Fragment, Outcome, Proposal, Verdict, decode_writes, encode_proposal
from journal.invariants import Check, checked_by
from journal.proposals.large_transaction import Chunk, LargeTransaction, renew
from journal.proposals.pending import Callback
from journal.raft.forwarding import REFUSALS
from journal.remote import messages
from journal.remote.links import TICK_SECONDS, Links
from journal.remote.messages import Decided, Status
from journal.remote.receiver import FeedReceiver
from journal.runtime.lifecycle import Lifetime

LEADER_SECONDS_MAX = 3.0
"""How long a request waits for a member with a quorum. This covers the detection of a failure and an election."""

IN_DOUBT_SECONDS_MAX = 10.0
"""How long a proposal that may have been ordered is repeated before its verdict is UNKNOWN."""

RETRY_SECONDS = 0.02

PROPOSALS_MAX = 20_000
BYTES_MAX = 32 << 20
"""Limit on the size of the proposals without a verdict. Further ones get OVERLOADED, and fragments wait."""

FRAGMENTS_PER_REQUEST = 4


_INCONCLUSIVE = frozenset({Outcome.TOO_OLD, Outcome.MALFORMED})
"""Verdicts that a repeated proposal can get although its first attempt has committed."""
_FINAL = frozenset(Outcome) - REFUSALS - {Outcome.UNKNOWN}
"""Verdicts that are not worth another attempt."""
_STOPPED = Verdict(Outcome.NOT_LEADER, reason="this node is stopping")
_LOST = Verdict(Outcome.UNKNOWN, reason="the connection to the journal was lost before this node learned the outcome")


class _Request(msgspec.Struct):
    """A proposal or a list of fragments without a verdict.

    Attributes:
        failed_at: Event loop time of the first attempt that failed.
        is_in_doubt: Whether an earlier attempt may have been ordered.
    """

    kind: Kind[Any, Decided]
    txid: int
    data: msgspec.Raw
    callback: Callback
    failed_at: float | None = None
    is_in_doubt: bool = False


class Commits:
    """Submits the proposals of one client.

    Attributes:
        adjudicator: Rechecks large and old transactions, if the client has one.
        undecided: The number of requests without a verdict, by transaction id.
        proposed: The encoded proposals among them, by transaction id.
    """

    def __init__(self, lifetime: Lifetime, links: Links, receiver: FeedReceiver, clock: HybridClock) -> None:
        self.lifetime = lifetime
        self.links = links
        self.clock = clock
        self.adjudicator: Adjudicator | None = None
        self.undecided: dict[int, int] = {}
        self.proposed: dict[int, bytes] = {}
        self.bytes_count = 0
        self._receiver = receiver

    def propose(self, proposal: Proposal, callback: Callback) -> None:
        """Submit a proposal. `callback(verdict)` runs later on the event loop, never from within this call."""
        # The limits bound this node's memory while no member answers. The size of an entry is the member's setting.
        data, status = encode_proposal(proposal), self.links.status
        if len(self.undecided) >= PROPOSALS_MAX or self.bytes_count >= BYTES_MAX:
            reason = f"{len(self.undecided)} proposals are waiting for a verdict"
            self.lifetime.loop.call_soon(callback, Verdict(Outcome.OVERLOADED, reason=reason))
        elif status is not None and len(data) > status.entry_bytes_max:
            self.lifetime.spawn(self._propose_in_fragments(proposal, status, callback))
        else:
            self.request(messages.PROPOSE, proposal.txid, data, callback)

    async def _propose_in_fragments(self, proposal: Proposal, status: Status, callback: Callback) -> None:
        """Commit a proposal that exceeds one Raft entry as a large transaction."""
        self._call(callback, await self._begin_large(proposal, status).run_whole(proposal))

    async def propose_large(self, header: Proposal, chunks: Iterable[Chunk] | AsyncIterable[Chunk]) -> Verdict:
        """Commit a transaction whose writes are streamed in chunks, like `journal.runtime.proposer.Proposer`."""
        status = self.links.status
        if status is None:
            return Verdict(Outcome.NOT_LEADER, reason=self.links.problems)
        return await self._begin_large(header, status).run(header, chunks)

    def _begin_large(self, header: Proposal, status: Status) -> LargeTransaction:
        """Start a large transaction with the limits that the member has reported."""
        sender = _FragmentSender(self, header.txid, status)
        return LargeTransaction(
            sender, header.txid, header.snapshot, status.transaction_bytes_max, status.bulk_keys_max
        )

    def request(self, kind: Kind[Any, Decided], txid: int, data: bytes, callback: Callback) -> None:
        """Send an encoded PROPOSE or STAGE request until it has a verdict."""
        self.undecided[txid] = self.undecided.get(txid, 0) + 1
        self.bytes_count += len(data)
        if kind is messages.PROPOSE:  # `JournalClient` takes withheld values from it.
            self.proposed[txid] = data
        self._send(_Request(kind, txid, msgspec.Raw(data), callback))

    def _send(self, request: _Request) -> None:
        """Make one attempt at the current member. Having none counts as a refusal, which may be retried."""
        channel = self._receiver.channel
        if channel is not None:
            channel.request(request.kind, request.data, partial(self._on_reply, request, channel))
        else:
            refusal = Verdict(Outcome.NOT_LEADER, reason=self.links.problems) if self.lifetime.running else _STOPPED
            self.lifetime.loop.call_soon(self._retry, request, refusal)

    def _on_reply(self, request: _Request, channel: Channel, reply: Decided | None) -> None:
        """Handle the result of one attempt. `reply` is None if the channel was lost, which leaves it in doubt."""
        verdict, position = (_LOST, 0) if reply is None else (reply.verdict, reply.position)
        outcome = verdict.outcome
        if outcome not in _FINAL:
            request.is_in_doubt |= outcome is Outcome.UNKNOWN
            self._retry(request, verdict)
        elif request.is_in_doubt and outcome in _INCONCLUSIVE:
            self._answer(request, _LOST)  # The verdict is about this attempt, and says nothing of the earlier one.
        elif self._receiver.expect(channel, position):
            self._answer(request, verdict)
        else:
            # The verdict has preceded its events. A session must see its own commit, and a retry that of the winner.
            self._receiver.wait(position, partial(self._on_waited, request, verdict))

    def _on_waited(self, request: _Request, verdict: Verdict, is_reached: bool) -> None:
        """Pass on a verdict after the wait for its events, or UNKNOWN if it is a commit that this node cannot show."""
        # A rejection has position 0, so it is passed on even if the feed has stalled.
        has_event = is_reached or verdict.position <= self._receiver.frontier.position
        self._answer(request, verdict if has_event else _LOST)

    def _retry(self, request: _Request, verdict: Verdict) -> None:
        """Repeat a request that got no final verdict, or give up and answer it."""
        now = self.lifetime.loop.time()
        if request.failed_at is None:
            request.failed_at = now
        seconds = now - request.failed_at

        # Once an attempt may have been ordered, no refusal is the truth any more, and only a repetition can find that
        # out. Otherwise only NOT_LEADER is retried, and the time that the client has been without a member counts too.
        if request.is_in_doubt:
            verdict, retries = _LOST, seconds < IN_DOUBT_SECONDS_MAX
        else:
            seconds = max(seconds, self.links.lost_ticks * TICK_SECONDS)
            retries = verdict.outcome is Outcome.NOT_LEADER and seconds < LEADER_SECONDS_MAX

        if retries and self.lifetime.running:
            self.links.refresh()
            self.lifetime.loop.call_later(RETRY_SECONDS, self._send, request)
        else:
            self._answer(request, verdict)

    def _check_answer(self, request: _Request, verdict: Verdict) -> Check:
        assert request.txid in self.undecided, "a request is answered once"
        assert not (request.is_in_doubt and verdict.outcome in REFUSALS), (
            "a request that may have committed is not refused"
        )
        assert self._receiver.has(verdict.position), "the event precedes COMMITTED"
        yield
        assert bool(self.undecided) == bool(self.bytes_count), "only open requests are counted"
        assert self.undecided or not self.proposed, "a proposal ends with its request"

    @checked_by(_check_answer)
    def _answer(self, request: _Request, verdict: Verdict) -> None:
        """End a request: release what it holds, and pass its verdict on."""
        self.bytes_count -= len(request.data)

        # One transaction can have several requests open, for example if its caller repeats it.
        count = self.undecided.pop(request.txid)
        if count > 1:
            self.undecided[request.txid] = count - 1
        else:
            self.proposed.pop(request.txid, None)
        self._call(request.callback, verdict)

    def _call(self, callback: Callback, verdict: Verdict) -> None:
        """Call a proposer's callback. Its failure concerns one session, and must not break the channel."""
        try:
            callback(verdict)
        except Exception as error:
            self.lifetime.loop.call_exception_handler({"message": "verdict callback failed", "exception": error})


def _not_kept(index: int) -> Fragment:
    """Stand in for the Raft log, from which only a member can read a fragment again."""
    raise NodeFatal("the keys of a large transaction were not kept")


class _FragmentSender:
    """Sends one large transaction through a port. Implements `journal.proposals.large_transaction.Orderer`.

    One request is in flight at a time, which keeps the fragments in order, while those of the next are prepared.
    """

    def __init__(self, commits: Commits, txid: int, status: Status) -> None:
        self._commits = commits
        self._txid = txid
        self._bulk_keys_max = status.bulk_keys_max
        self._staged = StagedTransaction(txid, _not_kept)
        self._queued: list[Fragment] = []
        self._is_sending = self._is_abandoned = False
        self._answered = asyncio.Event()
        self._refusal: Verdict | None = None
        self.entry_bytes_max = status.entry_bytes_max
        self.now_us = commits.clock.now_us

    def has_staged(self, txid: int, fragments_count: int) -> bool:
        """Return True, because the member waits for the storage views."""
        return True

    async def enqueue_fragment(self, fragment: Fragment, refused: Callback) -> Verdict | None:
        """Queue a fragment and wait until there is room for the next. Return the refusal of any earlier one."""
        # The keys are kept for `renewed`, unless there is no adjudicator, or they are too many to check one by one. A
        # fragment has no Raft index here.
        staged = self._staged
        if self._commits.adjudicator is None or staged.keys_count + fragment.keys_count > self._bulk_keys_max:
            staged.add(0, fragment)
            staged.forget_keys()
        else:
            writes = decode_writes(fragment.packed) if fragment.keys_count else []
            checked_writes = [(key, value, kind) for key, value, kind in writes if STRENGTH[kind]]
            staged.add(0, fragment, checked_writes)

        # The caller prepares the next request while one is in flight. Half of the byte limit is left to small commits.
        self._queued.append(fragment)
        self._send()
        await self._while_sending(
            lambda: len(self._queued) >= FRAGMENTS_PER_REQUEST or self._commits.bytes_count >= BYTES_MAX // 2
        )
        return self._refusal

    async def _while_sending(self, condition: Callable[[], bool] = lambda: True) -> None:
        """Wait until no request is in flight, or `condition` has become false."""
        while self._is_sending and condition():
            self._answered.clear()
            await self._answered.wait()

    def _send(self) -> None:
        """Send the queued fragments as one request, unless one is in flight or the transaction has been refused."""
        if self._queued and not self._is_sending and self._refusal is None:
            fragments, self._queued, self._is_sending = self._queued, [], True
            self._commits.request(messages.STAGE, self._txid, encode(fragments), self._on_verdict)

    def _on_verdict(self, verdict: Verdict) -> None:
        """Handle the verdict of a STAGE request, and continue with what has waited for it."""
        assert self._is_sending, "a request is answered once"
        self._is_sending = False
        if not verdict.committed:  # without its proposal, the transaction certainly does not commit
            self._refusal = Verdict(Outcome.NOT_LEADER, reason=verdict.reason) if verdict is _LOST else verdict

        # An ABANDON that had arrived before these fragments would have left them staged.
        if self._is_abandoned:
            self.abandon(self._txid)
        self._send()
        self._answered.set()

    def abandon(self, txid: int) -> None:
        """Ask the members to discard the fragments, after those in flight. If that is lost, they expire."""
        self._queued, self._is_abandoned = [], True
        channel = self._commits.links.channel
        if not self._is_sending and channel is not None:
            channel.send(messages.ABANDON, txid)

    async def renewed(self, header: Proposal) -> int:
        """Wait until all fragments are in the log, and return the newest snapshot that gives the same verdict."""
        await self._while_sending()
        adjudicator = self._commits.adjudicator
        if adjudicator is None:
            return header.snapshot
        return await renew(adjudicator, header, self._staged if header.fragments else None)

    async def submit(self, proposal: Proposal) -> Verdict:
        """Submit the transaction's proposal and wait for its verdict."""
        assert not self._is_sending, "the fragments precede the proposal"
        verdict, data = self._refusal, encode_proposal(proposal)
        if verdict is None:
            decided: asyncio.Future[Verdict] = result_of(
                partial(self._commits.request, messages.PROPOSE, self._txid, data)
            )
            verdict = await decided

        # A proposal in the log drops its fragments, whatever the verdict. A refused one may never have got there.
        if proposal.fragments and (verdict.outcome in REFUSALS or verdict.outcome is Outcome.TOO_LARGE):
            self.abandon(self._txid)
        return verdict
