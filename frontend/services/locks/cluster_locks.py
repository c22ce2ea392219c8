"""Cluster-wide advisory locks: tickets are rows of a reserved storage, so every node sees the same queues.

    enter ── transaction inserts one row ──▶ journal ──▶ each storage view ──▶ `_applied`: same queue everywhere
    leave ── transaction deletes the row ──▶ journal ──▶ each storage view ──▶ the next session is woken on its node

Journal order is queue order, and the first ticket holds the lock, so no node ever grants a lock on its own. These
transactions are separate from the session's transaction and commit regardless of its outcome.

**Tracking.** A node keeps the queues in memory while it has a ticket, and for a short time afterward. Otherwise it
reads them from the storage view on demand.

**Node failure.** A node with tickets writes a heartbeat every `RENEWAL_SECONDS`. If none arrives for `GONE_SECONDS`,
any other node revokes its tickets. A node that has been unable to commit a heartbeat for `CUT_OFF_SECONDS`, which is
shorter, has terminated the sessions that held them by then. Both intervals are measured with monotonic clocks. The
processes of a single node need neither, because the main process ends the lease of a secondary process that has died.

**Fencing.** If the timeouts fire late because a machine was paused, the journal decides. The event that revokes a
ticket lists the ticket number among its catalog changes, and every transaction of a session lists the session's tickets
among its dependencies. A transaction that commits after the revocation is therefore aborted.

**Orphaned tickets**, left by a crash or by a request whose response was lost, are removed by the node that owns them
during its next periodic maintenance.
"""

from __future__ import annotations

import logging
import struct
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from frontend.services.locks.advisory_locks import (
    COMMITTED,
    AdvisoryLockQueues,
    AdvisoryLockRequest,
    AdvisoryLocks,
    Done,
    LockKey,
)
from frontend.services.node_leases import has_left
from frontend.services.region import ANSWER_SECONDS_MAX, Region
from frontend.transaction.commit_errors import refusal
from frontend.transaction.proposer import Proposer
from journal.channel import Kind
from journal.event import Lock, LockStrength, Proposal, Verdict, Write, WriteKind
from storage.encoding import keys
from storage.encoding.messages import LOCKS_STORAGE_ID
from storage.store import all_pairs

if TYPE_CHECKING:
    from journal.event import Event
    from storage.view import StorageView

RENEWAL_SECONDS = 2.0
CUT_OFF_SECONDS = 6.0
GONE_SECONDS = 10.0
FOLLOWING_SECONDS = 5.0
"""How long a node keeps tracking the queues after its last lock request. Reloading costs more than tracking."""

_TICKETS = keys.prefix(LOCKS_STORAGE_ID, 0)
_HEARTBEATS = keys.prefix(LOCKS_STORAGE_ID, 1)
"""Key prefix of the heartbeat rows, one per node."""
_KEY = struct.Struct(">IIIBQ")
_NODE = struct.Struct(">I")
_INSERT = int(WriteKind.INSERT)
_UPDATE = int(WriteKind.UPDATE)
_UNCHECKED = int(WriteKind.UNCHECKED)
_EXCLUSIVE = int(LockStrength.EXCLUSIVE)
_OWNED = Kind[list[int], tuple[int, list[int]]]("owned advisory locks")
"""Asks which of some ticket numbers a process's sessions have not released. The reply begins with its node number."""

logger = logging.getLogger(__name__)


class LockRequestRow(NamedTuple):
    """The stored value of the row that represents one advisory lock request in the journal."""

    node: int
    process_id: int
    is_shared: bool
    entered_us: int


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(LockRequestRow).decode


class _Heartbeat(NamedTuple):
    """The latest activity seen from another node: its commit timestamp, and the local monotonic time it was seen."""

    commit_ts: int
    seen_at: float


def _row_key(ticket: AdvisoryLockRequest) -> bytes:
    return _TICKETS + _KEY.pack(*ticket.key, ticket.number)


def _ticket_of(key: bytes, value: bytes, commit_ts: int) -> AdvisoryLockRequest:
    *lock, number = _KEY.unpack_from(key, keys.PREFIX_LENGTH)
    node, process_id, is_shared, entered_us = _decode(value)
    ticket = AdvisoryLockRequest(number, LockKey(*lock), node, process_id, is_shared, entered_us)
    ticket.version = commit_ts
    return ticket


class ClusterAdvisoryLocks(AdvisoryLocks):
    """A cluster-wide advisory lock manager that commits each lock request (ticket) as a row through the journal.

    Args:
        next_number: Returns a new transaction id; these also serve as ticket numbers.
        monotonic: A monotonic clock, in seconds.
    """

    def __init__(
        self,
        node_id: int,
        next_number: Callable[[], int],
        view: StorageView,
        journal: Proposer,
        monotonic: Callable[[], float],
        region: Region,
    ) -> None:
        super().__init__(node_id, next_number)
        self._region = region
        self._view = view
        self._journal = journal
        self._monotonic = monotonic
        self._own: dict[int, AdvisoryLockRequest] = {}  # tickets of this node's sessions, by number
        self._leaving: set[int] = set()  # released tickets whose deletion is not committed yet
        self._leaving_elsewhere: set[int] = set()  # the same for the node's other processes, as far as known
        self._known: dict[int, AdvisoryLockRequest] = {}  # all queued tickets, while the queues are tracked
        self._is_following = False
        self._heartbeats: dict[int, _Heartbeat] = {}  # by id of the other node
        self._alive_at = 0.0  # send time of this node's latest committed heartbeat or ticket
        self._heartbeat_at = 0.0  # send time of the last heartbeat
        self._entered_at = 0.0  # time of the last lock request on this node
        region.serve(_OWNED, lambda link, numbers, reply: reply((node_id, [*self._own.keys() & numbers])))

    # ── the queues ─────────────────────────────────────────────────────────────────────────────────────────────────

    def queues(self) -> AdvisoryLockQueues:
        """Return the request queues of all advisory locks in the cluster.

        They are kept in memory while this node has, or recently had, requests of its own. Otherwise they are read from
        the storage view.
        """
        if self._is_following:
            return self._queues
        queues = AdvisoryLockQueues()
        for ticket in self._stored():
            queues.add(ticket)
        return queues

    def _stored(self) -> list[AdvisoryLockRequest]:
        """Return all tickets in the storage view, in commit order."""
        view = self._view
        scan = view.store.scan(_TICKETS, keys.successor(_TICKETS), view.snapshot)
        found = []
        for key, value in all_pairs(scan):
            version = view.store.get_version(key, view.snapshot)
            assert version is not None
            found.append(_ticket_of(key, value, version[0]))
        return sorted(found, key=lambda ticket: (ticket.version, ticket.number))

    def _follow(self) -> None:
        """Load the queues and keep them up to date from applied events."""
        if self._is_following:
            return
        self._queues = AdvisoryLockQueues()
        self._known = {}
        for ticket in self._stored():
            self._known[ticket.number] = ticket
            self._queues.add(ticket)
        self._is_following = True
        self._view.observers = (*self._view.observers, self._applied)

    def _stop_following(self) -> None:
        """Stop tracking the queues, once no session of this node holds or awaits a lock."""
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

    def is_released(self, ticket: AdvisoryLockRequest) -> bool:
        """Check whether this node is deleting the lock request."""
        return ticket.number in self._leaving

    def would_wait(self, ticket: AdvisoryLockRequest) -> bool:
        """Check whether another session's request blocks this lock request, ignoring those this node is deleting."""
        numbers = {other.number for other in self.queues().blockers(ticket)}
        return bool(numbers - self._leaving - self._leaving_elsewhere)

    def learn_releases(self, ticket: AdvisoryLockRequest, done: Done) -> None:
        """Make `would_wait` ignore the locks that the node's other processes are releasing, and then call `done`.

        COMMIT does not wait for the release of its locks, so the client's next statement may still find them.
        """
        region = self._region
        owners = {other.number: other.node for other in self.queues().blockers(ticket) if region.is_sibling(other.node)}

        def answered(replies: dict[str, tuple[int, list[int]]]) -> None:
            for node, owned in replies.values():
                self._leaving_elsewhere |= {number for number in owners if owners[number] == node} - {*owned}
            done(COMMITTED)

        among = region.siblings if owners else frozenset[str]()
        region.ask_all(_OWNED, [*owners], answered, seconds_max=ANSWER_SECONDS_MAX, among=among)

    def enter(self, ticket: AdvisoryLockRequest, done: Done) -> None:
        """Queue a lock request by committing its row; call `done` with the verdict, or an error if the commit
        failed.
        """
        self._entered_at = sent_at = self._monotonic()
        if not self._own:
            self._alive_at = self._heartbeat_at = sent_at
        self._follow()
        self._own[ticket.number] = ticket
        entry = LockRequestRow(self.node_id, ticket.process_id, ticket.is_shared, ticket.entered_us)

        def decided(verdict: Verdict) -> None:
            if verdict.committed:
                self._alive_at = max(self._alive_at, sent_at)
                done(verdict)
            else:
                self._own.pop(ticket.number, None)
                done(refusal(verdict))

        self._propose([(_row_key(ticket), _encode(entry), _INSERT)], decided, number=ticket.number)

    def leave(self, ticket: AdvisoryLockRequest, done: Done) -> None:
        """Release or withdraw a lock request by deleting its row, then call `done`. `maintain` retries on failure."""
        if self._own.pop(ticket.number, None) is None:
            done(COMMITTED)  # the ticket was already revoked
            return
        self._remove(ticket, done)

    def _remove(self, ticket: AdvisoryLockRequest, done: Done) -> None:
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

    # ── periodic maintenance ───────────────────────────────────────────────────────────────────────────────────────

    def maintain(self) -> None:
        """Renew this node's heartbeat every `RENEWAL_SECONDS` while it has lock requests, and remove stale requests.

        Stale requests are this node's rows that no session owns, and those of nodes whose heartbeat has stopped. If
        this node has committed no heartbeat for `CUT_OFF_SECONDS`, it gives up its own locks.
        """
        now = self._monotonic()
        if self._own:
            if now - self._alive_at > CUT_OFF_SECONDS and not self._region.fixed_coordinator:
                self._give_up()
            elif now - self._heartbeat_at > RENEWAL_SECONDS:
                self._renew(now)
        elif self._is_following and not self._leaving and now - self._entered_at > FOLLOWING_SECONDS:
            self._stop_following()
        others: defaultdict[int, list[AdvisoryLockRequest]] = defaultdict(list)
        for ticket in list(self.queues()):
            if ticket.node != self.node_id:
                others[ticket.node].append(ticket)
            elif ticket.number not in self._own and ticket.number not in self._leaving:
                self._remove(ticket, lambda _: None)
        self._leaving_elsewhere &= {ticket.number for tickets in others.values() for ticket in tickets}
        for node in self._heartbeats.keys() - others.keys():
            del self._heartbeats[node]
        for node, tickets in others.items():
            if not (self._region.fixed_coordinator and self._region.is_sibling(node)):
                self._watch(node, tickets, now)

    def _renew(self, now: float) -> None:
        self._heartbeat_at = now

        def decided(verdict: Verdict) -> None:
            if verdict.committed:
                self._alive_at = max(self._alive_at, now)

        self._propose([(_HEARTBEATS + _NODE.pack(self.node_id), b"alive", _UPDATE)], decided)

    def _give_up(self) -> None:
        """Revoke this node's committed tickets locally, because other nodes may soon consider it failed."""
        logger.warning(
            "this node has not reached a quorum for %g s: terminating sessions that hold advisory locks",
            CUT_OFF_SECONDS,
        )
        for ticket in [ticket for ticket in self._own.values() if ticket.version]:
            del self._own[ticket.number]
            ticket.on_lost()

    def _watch(self, node: int, tickets: list[AdvisoryLockRequest], now: float) -> None:
        """Revoke another node's tickets if it has left, or committed no heartbeat or ticket for `GONE_SECONDS`."""
        view = self._view
        key = _HEARTBEATS + _NODE.pack(node)
        heartbeat = view.store.get_version(key, view.snapshot)
        latest = max([ticket.version for ticket in tickets] + [heartbeat[0] if heartbeat is not None else 0])
        known = self._heartbeats.get(node)
        if known is None or known.commit_ts != latest:
            known = self._heartbeats[node] = _Heartbeat(latest, now)
        if now - known.seen_at > GONE_SECONDS or has_left(view, node):
            logger.warning("node %d has stopped sending heartbeats: revoking its %d advisory locks", node, len(tickets))
            self._heartbeats[node] = _Heartbeat(latest, now)  # delay the retry in case the proposal fails
            writes: list[Write] = [(_row_key(ticket), b"", _UNCHECKED) for ticket in tickets]
            # Lock the heartbeat row, so that a heartbeat this node has not seen yet aborts the revocation.
            numbers = [ticket.number for ticket in tickets]
            self._propose(writes, _ignore, locks=[(key, _EXCLUSIVE)], takes=numbers)


def _ignore(verdict: Verdict) -> None:
    """Ignore the verdict; the next maintenance runs retry if necessary."""
