"""Row locks for a region: the coordinator's lock table also holds the locks of the other nodes' transactions.

    coordinator     its sessions ──────────────────────────────▶ LockTable ◀── RemoteOwner, one per transaction
    other node      its sessions ──▶ RemoteLocks ──Take, Release──▶ RegionLocks ──┘

The coordinator (`frontend.services.region`) is the region's *lock manager*. Its own sessions use the table directly, as
on a single node, and every queue and deadlock of the region is in that one table. A transaction keeps the lock manager
that it began with, so any node serves requests, whether or not it still considers itself the coordinator.

A node's messages are handled in order. The release of a committed transaction waits until the manager has applied that
commit, so that the next holder sees it, and later messages of that node wait behind it. When a link is lost, the locks
of that node's transactions are released.

The exception to that order is a request that waits for a lease (`frontend.services.locks.lease_table`). It is set
aside, because the return of the lease may be behind it in the queue. Its transaction sends nothing else until it has
the answer or gives up.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import count, islice
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.services.locks.lease_table import LeaseTable
from frontend.services.region import Region
from frontend.transaction.lock_leases import GRANT, RECALL, RETURN, HeldLeases, Leases, Scope
from frontend.transaction.locks import LOOK, UPDATE, LockConflict, LockKey, LockTable, Waiter
from frontend.transaction.remote_locks import (
    AWAITED,
    LISTS_LOCKED,
    PROBE,
    QUEUES,
    RELEASE,
    REQUESTS_MAX,
    STRENGTH_MASK,
    TAKE,
    WRITTEN,
    Answer,
    Release,
    RemoteLocks,
    Requester,
    Take,
    merged_mode,
)
from journal.channel import SILENT_SECONDS, Channel, Reply
from journal.event import LockStrength, WriteKind
from storage.encoding.keys import PREFIX_LENGTH
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from journal.event import Event
    from storage.view import StorageView

LISTED_MAX = 1000
"""How many of the table's locks are searched for `Answer.locked`, newest first."""

RELEASED_MAX = 10_000
"""How many locks of an ended transaction are released in one event loop iteration."""

_HURRY_SECONDS = 0.5
_MESSAGE_WORK = 2
"""Handling a message costs as much as this many of its keys."""
_WRITE = (b"", int(WriteKind.UPDATE))

_Message = Take | Release | Leases


class ViewFrontier:
    """Waits for this node's storage view to reach a snapshot that another node has.

    Attributes:
        hurry: Makes this node receive and apply commits without delay for the next second. An idle follower does not.
    """

    def __init__(self, view: StorageView, monotonic: Callable[[], float], hurry: Callable[[], None]) -> None:
        self.hurry = hurry
        self._view = view
        self._monotonic = monotonic
        self._waiting: list[tuple[int, float, Callable[[], None]]] = []  # (snapshot, deadline, callback)
        self._hurried_at = -_HURRY_SECONDS

    @property
    def snapshot(self) -> int:
        """Return the newest snapshot of this node."""
        return self._view.snapshot

    def when_applied(self, snapshot: int, callback: Callable[[], None], since: float | None = None) -> None:
        """Call `callback` once the storage view has reached `snapshot`, which may be within this call.

        A node that is cut off from the journal never does, so the wait ends `SILENT_SECONDS` after the monotonic time
        `since`, which defaults to now.
        """
        view = self._view
        if view.snapshot >= snapshot:
            callback()
            return
        now = self._monotonic()
        deadline = (now if since is None else since) + SILENT_SECONDS
        if now > deadline:
            callback()
            return
        if not self._waiting:
            view.observers = (*view.observers, self.check)
        self._waiting.append((snapshot, deadline, callback))
        if now - self._hurried_at > _HURRY_SECONDS:
            self._hurried_at = now
            self.hurry()

    def check(self, events: Sequence[Event] = ()) -> None:
        """End the waits that are over. Called when events have been applied, and once a second."""
        view, now = self._view, self._monotonic()
        waiting, self._waiting = self._waiting, []
        for each in waiting:
            if each[0] <= view.snapshot or each[1] < now:
                asyncio.get_running_loop().call_soon(each[2])
            else:
                self._waiting.append(each)
        if not self._waiting:
            view.observers = tuple([each for each in view.observers if each != self.check])


class RemoteOwner:
    """Stands for another node's transaction in this node's lock table (`frontend.transaction.locks.LockOwner`).

    Attributes:
        waits_since_us: The start of its latest lock wait, in microseconds since the Unix epoch.
    """

    __slots__ = ("database", "locked_keys", "locks", "process_id", "txid", "waiter", "waits_since_us", "writes")

    proposed = False

    def __init__(self, process_id: int, database: int) -> None:
        self.process_id = process_id
        self.database = database
        self.txid = self.waits_since_us = 0
        self.locked_keys: list[LockKey] = []
        self.waiter: Waiter | None = None
        self.writes: dict[bytes, tuple[bytes, int]] = {}
        self.locks: dict[bytes, int] = {}

    def mode(self, key: bytes) -> int:
        """Return the strength and WRITTEN flag of its exclusive lock on `key`, as far as they exceed the minimum."""
        return (UPDATE if self.locks.get(key) == LockStrength.EXCLUSIVE else 0) | (WRITTEN if key in self.writes else 0)

    def set_mode(self, key: bytes, mode: int) -> None:
        """Record the strength and WRITTEN flag of its exclusive lock on `key`, in the form that `strength_of` reads."""
        self.locks[key] = LockStrength.EXCLUSIVE if mode & STRENGTH_MASK == UPDATE else LockStrength.NO_KEY_UPDATE
        if mode & WRITTEN:
            self.writes[key] = _WRITE
        else:
            self.writes.pop(key, None)


class _Peer:
    """The transactions of one other node, and its messages that have not been handled yet.

    No message waits in the queue for much longer than `SILENT_SECONDS`, which bounds its length.
    """

    def __init__(self, link: Channel) -> None:
        self.link = link
        self.owners: dict[int, RemoteOwner] = {}
        self.set_aside: dict[int, Take] = {}  # by owner
        self.queue: deque[tuple[_Message, Reply, float]] = deque()  # with the monotonic time of arrival


class RegionLocks:
    """This node's part in the region's row locks: it serves other nodes, and finds the table for a new transaction."""

    def __init__(
        self,
        region: Region,
        table: LockTable,
        view: StorageView,
        monotonic: Callable[[], float],
        hurry: Callable[[], None],
    ) -> None:
        self.frontier = ViewFrontier(view, monotonic, hurry)
        self._region = region
        self._table = table
        self._monotonic = monotonic
        self._numbers = count(region.wall_us())  # so that a restarted node does not reuse numbers
        self._peers: dict[Channel, _Peer] = {}
        self._granted = LeaseTable(table, monotonic)
        self._held: dict[Channel, HeldLeases] = {}
        region.serve(TAKE, self._on_message)
        region.serve(RELEASE, self._on_message)
        region.serve(RETURN, self._on_message)
        region.serve(GRANT, self._on_grant)
        region.serve(RECALL, self._on_recall)

    def table_for(self, requester: Requester) -> LockTable:
        """Return the lock table for a transaction that begins now."""
        link = self._region.coordinator
        if link is None:
            return self._table
        return RemoteLocks(self._leases_from(link), self.frontier, next(self._numbers), requester, self._table)

    def owners(self) -> Iterator[RemoteOwner]:
        """Yield the other nodes' transactions that hold or await a lock in this node's table."""
        for peer in self._peers.values():
            yield from peer.owners.values()

    def maintain(self) -> None:
        """End the waits for snapshots that have timed out, and return unused leases. Call this once a second."""
        self.frontier.check()
        self._granted.forget_old_demands()
        self._held = {link: leases for link, leases in self._held.items() if not link.is_closed}
        for leases in self._held.values():
            leases.return_unused(self.frontier.snapshot)

    def leave(self) -> None:
        """Return all leases before this node stops, so that the next lock holders see its last commits."""
        for leases in self._held.values():
            leases.return_all(self.frontier.snapshot)

    # ── this node's leases ─────────────────────────────────────────────────────────────────────────────────────────

    def _leases_from(self, link: Channel) -> HeldLeases:
        leases = self._held.get(link)
        if leases is None:
            leases = self._held[link] = HeldLeases(link)
        return leases

    def _on_grant(self, link: Channel, granted: Leases, reply: Reply) -> None:
        self._leases_from(link).add(granted)

    def _on_recall(self, link: Channel, scopes: list[Scope], reply: Reply) -> None:
        self._leases_from(link).give_back(scopes, self.frontier.snapshot)

    # ── serving other nodes ────────────────────────────────────────────────────────────────────────────────────────

    def _on_message(self, link: Channel, message: _Message, reply: Reply) -> None:
        peer = self._peers.get(link)
        if peer is None:
            peer = self._peers[link] = _Peer(link)
            link.on_closed.append(self._on_closed)
        peer.queue.append((message, reply, self._monotonic()))
        if len(peer.queue) == 1:
            self._start_first(peer)

    def _start_first(self, peer: _Peer) -> None:
        if peer.queue:
            message, _, since = peer.queue[0]
            self.frontier.when_applied(_awaited_snapshot(message), partial(self._handle_first, peer), since)

    def _handle_first(self, peer: _Peer) -> None:
        """Handle the first message, and the next ones that need not wait, for about two milliseconds.

        One message in each event loop iteration would starve the other nodes while this one serves many sessions.
        """
        queue, work = peer.queue, 0
        while queue:  # it is empty if the link was lost
            message, reply, _ = queue.popleft()
            work += _MESSAGE_WORK + self._keys_in(peer, message)
            self._handle(peer, message, reply)
            if queue and (work >= REQUESTS_MAX or _awaited_snapshot(queue[0][0]) > self.frontier.snapshot):
                asyncio.get_running_loop().call_soon(self._start_first, peer)
                return

    def _keys_in(self, peer: _Peer, message: _Message) -> int:
        if isinstance(message, Leases):
            return len(message.scopes)
        if isinstance(message, Take):
            return len(message.requests)
        owner = peer.owners.get(message.owner)
        return 0 if owner is None else len(owner.locked_keys) - message.kept_count + len(message.weakened)

    def _handle(self, peer: _Peer, message: _Message, reply: Reply) -> None:
        if isinstance(message, Leases):
            self._granted.end(peer.link, message.scopes)
            return
        peer.set_aside.pop(message.owner, None)
        owner = peer.owners.get(message.owner)
        if isinstance(message, Take) and self._granted.recall(peer.link, message.requests):
            peer.set_aside[message.owner] = message
            self._granted.returned.callbacks.append(partial(self._handle_again, peer, message, reply))
        elif isinstance(message, Take):
            owner = peer.owners[message.owner] = owner or RemoteOwner(message.process_id, message.database)
            owner.txid = message.txid
            self._take(peer, owner, message, reply)
            self._grant_leases(peer, message)
        elif owner is not None and not message.kept_count:
            del peer.owners[message.owner]
            self._stop_waiting(owner)
            self._release_all(owner)
        elif owner is not None:
            self._release(owner, message)
        _forget_if_unused(peer, message.owner)

    def _handle_again(self, peer: _Peer, message: Take, reply: Reply) -> None:
        if peer.set_aside.get(message.owner) is message:
            self._handle(peer, message, reply)

    def _grant_leases(self, peer: _Peer, message: Take) -> None:
        """Count the message, and grant the leases that are due, once its locks are in the table."""
        due = self._granted.note_requests(peer.link, message.requests)
        if due and message.wants_leases and ENABLED.lock_leases:
            self._granted.grant(peer.link, due, set(peer.owners.values()), self.frontier.snapshot)

    def _take(self, peer: _Peer, owner: RemoteOwner, message: Take, reply: Reply) -> None:
        table = self._table
        for place, (key, request) in enumerate(message.requests):
            strength = request & STRENGTH_MASK
            if table.ended:  # their clients may have been told that they have ended, so they must not conflict
                for ended in table.ended.intersection(table.blockers(key, owner, strength)):
                    table.release(ended)
            if request & AWAITED:
                if not table.is_awaited(owner):
                    continue
            elif request & PROBE:
                holders = table.blockers(key, owner, strength)
                if not any(not request & WRITTEN or key in holder.writes for holder in holders):
                    continue
            elif table.take(key, owner, strength):
                self._note_granted(owner, key, request)
                continue
            if request & QUEUES:
                self._wait(peer, owner, message, reply)
            else:
                locked = (
                    self._locked_like(key, owner, strength) if request & LISTS_LOCKED and isinstance(key, bytes) else []
                )
                reply(Answer(self.frontier.snapshot, place, locked))
            return
        reply(Answer(self.frontier.snapshot, len(message.requests)))

    def _note_granted(self, owner: RemoteOwner, key: LockKey, request: int) -> None:
        if isinstance(key, bytes) and self._table.held.get(key) is owner and request & STRENGTH_MASK != LOOK:
            owner.set_mode(key, merged_mode(owner.mode(key), request))

    def _wait(self, peer: _Peer, owner: RemoteOwner, message: Take, reply: Reply) -> None:
        """Queue the only request of `message`, and reply when it is granted or would deadlock."""
        key, request = message.requests[0]

        def granted() -> None:
            self._note_granted(owner, key, request)
            _forget_if_unused(peer, message.owner)
            reply(Answer(self.frontier.snapshot, 1))

        owner.waits_since_us = self._region.wall_us()
        self._table.waits_count -= 1  # the session's own node counts the wait
        try:
            if self._table.wait(LockConflict(key, request & STRENGTH_MASK), owner, granted).is_granted:
                granted()
        except SqlError:
            reply(Answer(0, 0))

    def _locked_like(self, key: bytes, owner: RemoteOwner, strength: int) -> list[bytes]:
        """Return rows of the same table as `key` that are locked too. SKIP LOCKED then need not ask for each."""
        table = self._table
        prefix = key[:PREFIX_LENGTH]
        rows = [each for each in islice(reversed(table.held), LISTED_MAX) if isinstance(each, bytes)]
        return [each for each in rows if each.startswith(prefix) and table.blockers(each, owner, strength)]

    def _release(self, owner: RemoteOwner, message: Release) -> None:
        table = self._table
        self._stop_waiting(owner)
        released = owner.locked_keys[message.kept_count :]
        table.release(owner, message.kept_count)
        for key, mode in message.weakened:
            if mode == LOOK:
                table.drop(key, owner)
                released.append(key)
            elif isinstance(key, bytes):
                owner.set_mode(key, mode)
        for key in released:
            if isinstance(key, bytes) and table.held.get(key) is not owner:
                owner.locks.pop(key, None)
                owner.writes.pop(key, None)
        table.grant_after_downgrade(owner)

    def _stop_waiting(self, owner: RemoteOwner) -> None:
        if owner.waiter is not None:
            self._table.cancel_wait(owner.waiter)

    def _on_closed(self, link: Channel) -> None:
        peer = self._peers[link]
        snapshot = max([_awaited_snapshot(message) for message, _, _ in peer.queue], default=0)
        peer.queue.clear()
        peer.set_aside.clear()
        for owner in list(peer.owners.values()):
            self._stop_waiting(owner)
        # A node that has drained closes its links right after its last commits, which the next holders must see.
        self.frontier.when_applied(snapshot, partial(self._release_peer, link))

    def _release_peer(self, link: Channel) -> None:
        peer = self._peers.pop(link)
        for owner in list(peer.owners.values()):
            self._release_all(owner)
        self._granted.end(link)

    def _release_all(self, owner: RemoteOwner) -> None:
        self._table.release(owner, max(len(owner.locked_keys) - RELEASED_MAX, 0))
        if owner.locked_keys:
            self._table.ended.add(owner)
            asyncio.get_running_loop().call_soon(self._release_all, owner)
        else:
            self._table.ended.discard(owner)


def _awaited_snapshot(message: _Message) -> int:
    return 0 if isinstance(message, Take) else message.snapshot


def _forget_if_unused(peer: _Peer, number: int) -> None:
    owner = peer.owners.get(number)
    if owner is not None and not owner.locked_keys and owner.waiter is None:
        del peer.owners[number]
