"""Advisory locks of a cluster: the tickets are rows of a reserved storage, so that every node sees the same queues.

    enter ── a tiny transaction: one row ──▶ journal ──▶ each node's view ──▶ `_applied`: the same queue everywhere
    leave ── another one: the row is deleted ─────────────────────────────▶ whose turn it is now is told at its node

The order of the journal is the order of the queue, and whoever is first has the lock: no node ever decides by itself. These transactions belong to no
session's, so they are committed whatever becomes of that.

**Who looks.** A node follows the queues while it has a ticket itself, and a little longer. Otherwise it reads them when it is asked.

**A node that is gone.** A node with tickets writes a sign of life every `RENEWAL_SECONDS`. Where none has come for `GONE_SECONDS`, any other node
takes its tickets away. But a node that has not got through with a sign for `CUT_OFF_SECONDS`, which is less, has ended the sessions that had them
before. Both are counted by clocks that only measure how long something takes.

Should it all be late, because a machine stood still, the journal decides: the event that takes a ticket away names its number among the objects that
it changes, and every transaction of a session names its tickets among those that it relies on. So what such a session still commits is refused.

**What is left behind** by a crash, or by a request whose answer was lost, the node itself removes when it looks the next time.
"""

from __future__ import annotations

import logging
import struct
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol

import msgspec

from frontend.gateway.advisory_locks import COMMITTED, AdvisoryLocks, Done, LockKey, Queues, Ticket
from frontend.transaction.commit_errors import refusal
from journal.event import Lock, LockStrength, Proposal, Verdict, Write, WriteKind
from storage.encoding import keys
from storage.encoding.messages import LOCKS_STORAGE_ID

if TYPE_CHECKING:
    from journal.event import Event
    from storage.view import View

RENEWAL_SECONDS = 2.0
CUT_OFF_SECONDS = 6.0
GONE_SECONDS = 10.0
FOLLOWING_SECONDS = 5.0
"""How long a node goes on following the queues when its sessions have no lock any more: to begin takes longer than to go on."""

_TICKETS = keys.prefix(LOCKS_STORAGE_ID, 0)
_SIGNS = keys.prefix(LOCKS_STORAGE_ID, 1)
"""Of life, by node."""
_KEY = struct.Struct(">IIIBQ")
_NODE = struct.Struct(">I")
_INSERT = int(WriteKind.INSERT)
_UPDATE = int(WriteKind.UPDATE)
_UNCHECKED = int(WriteKind.UNCHECKED)
_EXCLUSIVE = int(LockStrength.EXCLUSIVE)

logger = logging.getLogger(__name__)


class Entry(NamedTuple):
    """What a ticket's row says beside its key."""

    node: int
    process_id: int
    is_shared: bool
    entered_us: int


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Entry).decode


class Journal(Protocol):
    """The way to the journal."""

    def propose(self, proposal: Proposal, callback: Callable[[Verdict], None]) -> None:
        """Order the proposal; the callback comes when this node's view has applied its event."""


class _Sign(NamedTuple):
    """The latest that was seen of another node: the commit timestamp of what it wrote, and when that was noticed here."""

    commit_ts: int
    seen_at: float


def _row_key(ticket: Ticket) -> bytes:
    return _TICKETS + _KEY.pack(*ticket.key, ticket.number)


def _ticket_of(key: bytes, value: bytes, commit_ts: int) -> Ticket:
    *lock, number = _KEY.unpack_from(key, keys.PREFIX_LENGTH)
    node, process_id, is_shared, entered_us = _decode(value)
    ticket = Ticket(number, LockKey(*lock), node, process_id, is_shared, entered_us)
    ticket.version = commit_ts
    return ticket


class JournalledLocks(AdvisoryLocks):
    """See the module's text.

    Args:
        next_number: ids of transactions.
        monotonic: seconds.
    """

    def __init__(
        self,
        node_id: int,
        next_number: Callable[[], int],
        view: View,
        journal: Journal,
        monotonic: Callable[[], float],
    ) -> None:
        super().__init__(node_id, next_number)
        self._view = view
        self._journal = journal
        self._monotonic = monotonic
        self._own: dict[int, Ticket] = {}  # that sessions of this node want, by number
        self._leaving: set[int] = set()  # that they want no more, and the journal still has
        self._known: dict[int, Ticket] = {}  # all in the queues, while they are followed
        self._is_following = False
        self._signs: dict[int, _Sign] = {}  # of other nodes
        self._alive_at = 0.0  # when the latest of its signs and tickets that are committed was sent
        self._sign_at = 0.0  # when it sent the last sign
        self._entered_at = 0.0  # when a session here last wanted a lock

    # ── the queues ─────────────────────────────────────────────────────────────────────────────────────────────────

    def queues(self) -> Queues:
        """See `AdvisoryLocks`."""
        if self._is_following:
            return self._queues
        queues = Queues()
        for ticket in self._stored():
            queues.add(ticket)
        return queues

    def _stored(self) -> list[Ticket]:
        """All tickets in the view, in the order of their commits."""
        view = self._view
        scan = view.store.scan(_TICKETS, keys.successor(_TICKETS), view.snapshot)
        found = []
        while not scan.done:
            for key, value in scan.fetch(1000):
                version = view.store.get_version(key, view.snapshot)
                assert version is not None
                found.append(_ticket_of(key, value, version[0]))
        return sorted(found, key=lambda ticket: (ticket.version, ticket.number))

    def _follow(self) -> None:
        """From now on the queues are kept."""
        if self._is_following:
            return
        self._queues = Queues()
        self._known = {}
        for ticket in self._stored():
            self._known[ticket.number] = ticket
            self._queues.add(ticket)
        self._is_following = True
        self._view.observers = (*self._view.observers, self._applied)

    def _rest(self) -> None:
        """Nobody here has or wants a lock any more."""
        self._is_following = False
        self._view.observers = tuple([each for each in self._view.observers if each != self._applied])

    def _applied(self, events: Sequence[Event]) -> None:
        for event in events:
            for key, value, _ in event.writes:
                if key.startswith(_TICKETS):
                    self._changed(key, value, event.commit_ts)

    def _changed(self, key: bytes, value: bytes, commit_ts: int) -> None:
        number = _KEY.unpack_from(key, keys.PREFIX_LENGTH)[-1]
        if value:
            ticket = self._own.get(number) or _ticket_of(key, value, commit_ts)
            ticket.version = commit_ts
            self._known[number] = ticket
            self._queues.add(ticket)
            return
        gone = self._known.pop(number, None)
        if gone is not None:
            self._queues.remove(gone)
        if self._own.pop(number, None) is not None and gone is not None:
            gone.on_lost()

    # ── sessions ───────────────────────────────────────────────────────────────────────────────────────────────────

    def would_wait(self, ticket: Ticket) -> bool:
        """See `AdvisoryLocks`. What sessions of this node have given up is as good as gone."""
        return any(other.number not in self._leaving for other in self.queues().before(ticket))

    def enter(self, ticket: Ticket, done: Done) -> None:
        """See `AdvisoryLocks`."""
        self._entered_at = sent_at = self._monotonic()
        if not self._own:
            self._alive_at = self._sign_at = sent_at
        self._follow()
        self._own[ticket.number] = ticket
        entry = Entry(self.node_id, ticket.process_id, ticket.is_shared, ticket.entered_us)

        def decided(verdict: Verdict) -> None:
            if verdict.committed:
                self._alive_at = max(self._alive_at, sent_at)
                done(verdict)
            else:
                self._own.pop(ticket.number, None)
                done(refusal(verdict))

        self._propose([(_row_key(ticket), _encode(entry), _INSERT)], decided, number=ticket.number)

    def leave(self, ticket: Ticket, done: Done) -> None:
        """See `AdvisoryLocks`. What cannot be committed now `settle` tries again."""
        if self._own.pop(ticket.number, None) is None:
            done(COMMITTED)  # it was lost
            return
        self._remove(ticket, done)

    def _remove(self, ticket: Ticket, done: Done) -> None:
        self._leaving.add(ticket.number)

        def decided(verdict: Verdict) -> None:
            self._leaving.discard(ticket.number)
            done(COMMITTED)

        self._propose([(_row_key(ticket), b"", _UNCHECKED)], decided)

    def _propose(
        self,
        writes: list[Write],
        decided: Callable[[Verdict], None],
        *,
        number: int = 0,
        locks: Sequence[Lock] = (),
        takes: Sequence[int] = (),
    ) -> None:
        proposal = Proposal(
            number or self._next_number(), self._view.snapshot, writes, list(locks), catalog_changes=list(takes)
        )
        self._journal.propose(proposal, decided)

    # ── once a second ──────────────────────────────────────────────────────────────────────────────────────────────

    def settle(self) -> None:
        """Give a sign of life, if one is due; remove what this node has left behind, and what belongs to nodes that are gone."""
        now = self._monotonic()
        if self._own:
            if now - self._alive_at > CUT_OFF_SECONDS:
                self._give_up()
            elif now - self._sign_at > RENEWAL_SECONDS:
                self._renew(now)
        elif self._is_following and not self._leaving and now - self._entered_at > FOLLOWING_SECONDS:
            self._rest()
        others: defaultdict[int, list[Ticket]] = defaultdict(list)
        for ticket in list(self.queues()):
            if ticket.node != self.node_id:
                others[ticket.node].append(ticket)
            elif ticket.number not in self._own and ticket.number not in self._leaving:
                self._remove(ticket, lambda _: None)
        for node in self._signs.keys() - others.keys():
            del self._signs[node]
        for node, tickets in others.items():
            self._watch(node, tickets, now)

    def _renew(self, now: float) -> None:
        self._sign_at = now

        def decided(verdict: Verdict) -> None:
            if verdict.committed:
                self._alive_at = max(self._alive_at, now)

        self._propose([(_SIGNS + _NODE.pack(self.node_id), b"alive", _UPDATE)], decided)

    def _give_up(self) -> None:
        """Others may believe that this node is gone."""
        logger.warning("this node has reached no majority for %g s: sessions with advisory locks end", CUT_OFF_SECONDS)
        for ticket in [ticket for ticket in self._own.values() if ticket.version]:
            del self._own[ticket.number]
            ticket.on_lost()

    def _watch(self, node: int, tickets: list[Ticket], now: float) -> None:
        """Take another node's tickets away, if nothing has been heard of it for long enough."""
        view = self._view
        key = _SIGNS + _NODE.pack(node)
        sign = view.store.get_version(key, view.snapshot)
        latest = max([ticket.version for ticket in tickets] + [sign[0] if sign is not None else 0])
        known = self._signs.get(node)
        if known is None or known.commit_ts != latest:
            self._signs[node] = _Sign(latest, now)
        elif now - known.seen_at > GONE_SECONDS:
            logger.warning("node %d is gone: its %d advisory locks are taken away", node, len(tickets))
            self._signs[node] = _Sign(latest, now)  # not again at once, should that fail
            writes: list[Write] = [(_row_key(ticket), b"", _UNCHECKED) for ticket in tickets]
            # A sign of life that this node has not seen yet is a conflict.
            numbers = [ticket.number for ticket in tickets]
            self._propose(writes, _ignore, locks=[(key, _EXCLUSIVE)], takes=numbers)


def _ignore(verdict: Verdict) -> None:
    """It is tried again if need be."""
