"""Forwards proposals from a follower to the leader. The verdicts come back through the log.

    propose on a follower ─▶ outbox ─▶ one frame per event loop iteration ─▶ leader's queue ─▶ … ─▶ applied here

The leader orders a follower's proposal like any other, and every replica adjudicates it. The follower therefore learns
the verdict when it applies the entry itself, matching it by transaction id, and the leader sends no reply.

**A proposal is never sent twice**, and only the leader of the term for which it was sent may order it. If the leader or
the connection is lost, the outcome is known as soon as this node applies either the proposal's entry or *any entry of a
later term*. Terms never decrease along the log, so a proposal that has not appeared by then never will (NOT_LEADER).
The verdict is UNKNOWN only if neither happens in time: within `unknown_after_seconds`, or within two election timeouts
without a leader, which means that this node is partitioned. A rejection by the leader, or a connection on which nothing
could be sent, shows immediately that the proposal was not ordered.

**A frame can be lost with its connection while the leader stays.** Frames are numbered and arrive in order, so the
leader sees the gap. The follower asks about its overdue proposals, and the leader rejects those that fall into a gap.

**A rejection applies to one attempt.** The caller may submit a rejected proposal again, and a former leader's rejection
may arrive after that. It therefore names the frame. The rejection of a fragment never decides a proposal.

**Bounds.** Undecided proposals are limited in number and total size; further ones get OVERLOADED. Fragments of large
transactions are limited in total size, and their senders wait until earlier fragments have been applied on this node.
On the leader, forwarded proposals count toward the same limits as local ones.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterable
from itertools import count, islice, takewhile
from typing import NamedTuple

from journal.errors import NodeFatal
from journal.event import Fragment, Outcome, Proposal, Verdict, decode_entry, decode_proposal
from journal.invariants import Check, checked_by
from journal.raft.messages import Forward, ForwardedProposal, FrameId, Refusal, SideMessage
from journal.settings import ReplicaSettings

logger = logging.getLogger(__name__)

Callback = Callable[[Verdict], None]
Post = Callable[[str, SideMessage], bool]
FRAME_BYTES_MAX = 1 << 20
FRAME_ITEMS_MAX = 1024
OVERDUE_SECONDS = 0.3
"""How long a proposal is undecided before the leader is asked about it, and the pause between such questions."""
GAPS_MAX = 8


_NOT_SENT = (1 << 62, 0)
"""The frame of a proposal in the outbox. Its term exceeds any real one, so `term_began` leaves the proposal alone."""


class _FragmentSender(NamedTuple):
    """When and for which term a transaction's last fragment was forwarded, and the callback for its rejection."""

    since: float
    term: int
    refused: Callback


class _Undecided:
    """A forwarded proposal that has no verdict yet."""

    __slots__ = ("callbacks", "frame", "since", "size")

    def __init__(self, since: float, size: int, callback: Callback) -> None:
        self.since = since
        self.frame: FrameId = _NOT_SENT
        self.size = size
        self.callbacks = [callback]


class Forwarder:
    """The follower's side of forwarding: sends proposals to the leader and tracks them until their verdict.

    Args:
        post: Sends a message to a peer; returns False if that is not possible.
        leader: Returns the current leader's name.
        term: Returns the current term.

    Attributes:
        undecided: Forwarded proposals without a verdict, by transaction id. Cheap to test for emptiness.
        fragment_bytes: Total size of the fragments that were sent and have not been applied on this node.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        settings: ReplicaSettings,
        post: Post,
        leader: Callable[[], str | None],
        term: Callable[[], int],
    ) -> None:
        self._loop = loop
        self._settings = settings
        self._post = post
        self._leader = leader
        self._term = term
        self._outbox: list[ForwardedProposal] = []
        self._numbers = count(1)
        self._bytes = 0  # of the undecided proposals
        self._asked_at = 0.0
        self.undecided: dict[int, _Undecided] = {}
        self.fragment_bytes = 0
        self._fragments: dict[int, dict[int, int]] = {}  # per transaction, the size of each fragment by its number
        self._fragment_senders: dict[int, _FragmentSender] = {}

    def propose(self, txid: int, data: bytes, callback: Callback) -> None:
        """Forward an encoded proposal. `callback` receives the verdict later, never from within this call."""
        # A proposal is never sent twice. A repetition shares the verdict of the first.
        known = self.undecided.get(txid)
        if known is not None:
            known.callbacks.append(callback)
            return

        settings = self._settings
        if len(self.undecided) >= settings.waiting_proposals_max or self._bytes >= settings.waiting_bytes_max:
            reason = f"{len(self.undecided)} forwarded proposals are waiting for a verdict"
            self._loop.call_soon(callback, Verdict(Outcome.OVERLOADED, reason=reason))
            return

        self.undecided[txid] = _Undecided(self._loop.time(), len(data), callback)
        self._bytes += len(data)
        self._send(ForwardedProposal(txid, True, data))

    def send_fragment(self, fragment: Fragment, data: bytes, refused: Callback) -> None:
        """Forward a fragment. `refused` is called if the leader rejects it."""
        sizes = self._fragments.setdefault(fragment.txid, {})
        self.fragment_bytes += len(data) - sizes.get(fragment.number, 0)  # a client of the port may repeat a fragment
        sizes[fragment.number] = len(data)
        self._fragment_senders[fragment.txid] = _FragmentSender(self._loop.time(), self._term(), refused)
        self._send(ForwardedProposal(fragment.txid, False, data))

    def send_entry(self, txid: int, data: bytes) -> None:
        """Forward a complete Raft entry whose outcome no caller waits for."""
        self._send(ForwardedProposal(txid, False, data))

    def fragment_applied(self, fragment: Fragment) -> None:
        """Stop counting a forwarded fragment's bytes as in flight, because this node has applied its Raft entry."""
        sizes = self._fragments.get(fragment.txid)
        if sizes is not None:
            self.fragment_bytes -= sizes.pop(fragment.number, 0)
            if not sizes:
                self._forget_fragments(fragment.txid)

    def _check_take(self, txid: int) -> Check:
        yield
        assert min(self._bytes, self.fragment_bytes) >= 0, "each size is subtracted once"
        assert self.undecided or not self._bytes, "leaked bytes would end in OVERLOADED"
        assert self._fragments or not self.fragment_bytes, "leaked bytes would stall large transactions"

    @checked_by(_check_take)
    def take(self, txid: int) -> list[Callback]:
        """Stop tracking a decided transaction and return the callbacks that wait for its verdict."""
        self._forget_fragments(txid)
        known = self.undecided.pop(txid, None)
        if known is None:
            return []
        self._bytes -= known.size
        return known.callbacks

    def refuse(self, txids: Iterable[int], verdict: Verdict) -> None:
        """Stop tracking these transactions and send `verdict` to their proposal and fragment callbacks."""
        for txid in txids:
            self._refuse_fragments(txid, verdict)
            for callback in self.take(txid):
                self._loop.call_soon(callback, verdict)

    def on_refusal(self, frame: FrameId | None, txids: Iterable[int], verdict: Verdict) -> None:
        """Send `verdict` to the proposals of these transactions in this frame, or with None to their fragments."""
        for txid in txids:
            if frame is None:
                self._refuse_fragments(txid, verdict)
            elif txid in self.undecided and self.undecided[txid].frame == frame:
                # The rejection of another frame is for an earlier attempt, and the present one may still commit.
                self.refuse([txid], verdict)

    def _refuse_fragments(self, txid: int, verdict: Verdict) -> None:
        """Send `verdict` to the sender of a transaction's fragments, but not to the callbacks of its proposal."""
        sender = self._fragment_senders.get(txid)
        if sender is not None:
            self._loop.call_soon(sender.refused, verdict)
        self._forget_fragments(txid)

    def refuse_all(self, verdict: Verdict) -> None:
        """Send `verdict` to all tracked transactions."""
        self.refuse([*self.undecided, *self._fragment_senders], verdict)

    def term_began(self, term: int) -> None:
        """Reject everything that was forwarded for a term before `term` and has not appeared in the log.

        Called when an entry of `term` is applied, which proves that those items will never be ordered. A large
        transaction is kept if all its fragments have arrived or its proposal is in flight in this term. The log then
        decides its outcome.
        """
        # A frame is (term, number).
        lost = [txid for txid, undecided in self.undecided.items() if undecided.frame[0] < term]
        lost += [
            txid for txid, sender in self._fragment_senders.items() if sender.term < term and txid not in self.undecided
        ]
        if lost:
            self.refuse(lost, Verdict(Outcome.NOT_LEADER, reason="the leader was lost before it ordered the proposal"))

    def expire(self, horizon: float) -> None:
        """Send UNKNOWN to the proposals and fragments that were forwarded before `horizon` (event loop time)."""
        verdict = Verdict(Outcome.UNKNOWN, reason="the leader was lost before this node learned the outcome")

        # The dictionary is in the order of forwarding, so the first recent proposal ends the search.
        old = []
        for txid, undecided in self.undecided.items():
            if undecided.since >= horizon:
                break
            old.append(txid)
        self.refuse(old, verdict)

        for txid in [txid for txid, sender in self._fragment_senders.items() if sender.since < horizon]:
            self._refuse_fragments(txid, verdict)

    def ask_about_overdue(self) -> None:
        """Have the leader reject the proposals of this term that have been lost on their way. Call this regularly."""
        due, term, leader = self._loop.time() - OVERDUE_SECONDS, self._term(), self._leader()
        if leader is None or self._asked_at > due:
            return
        old = islice(takewhile(lambda item: item[1].since < due, self.undecided.items()), FRAME_ITEMS_MAX)
        if overdue := [(undecided.frame[1], txid) for txid, undecided in old if undecided.frame[0] == term]:
            self._asked_at = self._loop.time()
            self._post(leader, Forward(term, [], next(self._numbers), overdue))

    def _forget_fragments(self, txid: int) -> None:
        """Stop tracking a transaction's fragments, so that their bytes no longer hold back other senders."""
        self._fragment_senders.pop(txid, None)
        sizes = self._fragments.pop(txid, None)
        if sizes is not None:
            self.fragment_bytes -= sum(sizes.values())

    def _send(self, parcel: ForwardedProposal) -> None:
        """Queue an item. Those of one event loop iteration share a frame, because the cost is per message."""
        if not self._outbox:
            self._loop.call_soon(self._flush)
        self._outbox.append(parcel)

    def _flush(self) -> None:
        """Send the queued items in order, in frames of bounded size. A larger item gets a frame of its own."""
        parcels, self._outbox = self._outbox, []
        leader = self._leader()
        # The frame that is being filled begins at `start`, and has `size` bytes so far.
        start = size = 0
        for place, parcel in enumerate(parcels):
            if place > start and (size + len(parcel.data) > FRAME_BYTES_MAX or place - start >= FRAME_ITEMS_MAX):
                self._flush_some(leader, parcels[start:place])
                start, size = place, 0
            size += len(parcel.data)
        self._flush_some(leader, parcels[start:])

    def _flush_some(self, leader: str | None, parcels: list[ForwardedProposal]) -> None:
        """Send one frame, or reject its items if it cannot be sent."""
        # Each proposal remembers its frame, by which `on_refusal` and `term_began` recognize this attempt.
        frame = term, number = self._term(), next(self._numbers)
        for parcel in parcels:
            if parcel.is_proposal:
                undecided = self.undecided.get(parcel.txid)
                if undecided:  # it may have been refused while it was queued
                    undecided.frame = frame

        # Nothing has left this node, so the items are certainly not in the log.
        if leader is None or not self._post(leader, Forward(term, parcels, number)):
            verdict = Verdict(Outcome.NOT_LEADER, reason=f"the leader {leader or '(not known)'} cannot be reached")
            for parcel in parcels:
                self.on_refusal(frame if parcel.is_proposal else None, [parcel.txid], verdict)


class Arrivals:
    """The frames that this node has received from one peer in one term, as far as it remembers the gaps.

    A connection that has been replaced delivers nothing more, so a frame that has been skipped will never arrive.
    """

    def __init__(self, term: int) -> None:
        self.term = term
        self._last_number = 0
        self._gaps: deque[range] = deque(maxlen=GAPS_MAX)

    def note(self, number: int) -> None:
        """Record the arrival of a frame."""
        if number <= self._last_number:  # The peer has restarted, and the gaps were those of its predecessor.
            self._last_number = 0
            self._gaps.clear()
        if number > self._last_number + 1:
            self._gaps.append(range(self._last_number + 1, number))
        self._last_number = number

    def is_lost(self, number: int) -> bool:
        """Check whether a frame has certainly not arrived."""
        return any(number in gap for gap in self._gaps)


class Refusals:
    """The leader's side of forwarding: notifies followers of proposals that were not ordered."""

    def __init__(self, loop: asyncio.AbstractEventLoop, post: Post) -> None:
        self._loop = loop
        self._post = post
        self._refused: dict[tuple[str, FrameId | None, int, str], list[int]] = {}

    def refuse(self, name: str, frame: FrameId | None, txid: int, verdict: Verdict) -> None:
        """Queue a `Refusal` for the peer `name`. Those from one event loop iteration are sent together."""
        if not self._refused:
            self._loop.call_soon(self._flush)
        self._refused.setdefault((name, frame, int(verdict.outcome), verdict.reason), []).append(txid)

    def _flush(self) -> None:
        refused, self._refused = self._refused, {}
        for (name, frame, outcome, reason), txids in refused.items():
            # If the rejection cannot be delivered, the proposer eventually times out with UNKNOWN.
            self._post(name, Refusal(txids, outcome, reason, frame))


REFUSALS = frozenset({Outcome.NOT_LEADER, Outcome.OVERLOADED, Outcome.DISK_FULL})
"""Outcomes that guarantee that the proposal was not ordered."""


def unpack(txid: int, is_proposal: bool, data: bytes) -> Proposal | None:
    """Validate forwarded data and return its proposal, or None if it is a complete Raft entry.

    Raises:
        ValueError: The data is neither a proposal of `txid` nor an entry that a follower may forward.
    """
    try:
        if is_proposal:
            proposal = decode_proposal(data)
            if proposal.txid != txid:
                raise ValueError(f"the proposal of transaction {proposal.txid} was forwarded as transaction {txid}")
            return proposal
        content = decode_entry(data)
    except (NodeFatal, IndexError) as error:
        # Bad data from a peer does not indicate local corruption, so reject it without stopping the node.
        raise ValueError(str(error)) from error

    # A follower may forward a fragment, or an entry that only discards fragments. Proposals must pass through the
    # leader's queue, which gives them their timestamp.
    if content is None or (not isinstance(content, Fragment) and content.proposals):
        raise ValueError("only the leader may create this kind of entry")
    return None
