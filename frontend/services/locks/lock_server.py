"""What the lock managers of a region and of the cluster have in common: a lock table that serves other nodes.

A node's messages are handled in order. The release of a committed transaction waits until the manager has applied that
commit, so that the next holder sees it, and later messages of that node wait behind it. When a link is lost, the locks
of that node's transactions are released.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from frontend.errors import SqlError
from frontend.services.region import Region
from frontend.transaction.lock_leases import Leases
from frontend.transaction.locks import LOOK, UPDATE, LockConflict, LockKey, LockTable, Waiter
from frontend.transaction.remote_locks import (
    LISTS_LOCKED,
    PROBE,
    QUEUES,
    REQUESTS_MAX,
    STRENGTH_MASK,
    WRITTEN,
    Answer,
    Release,
    Take,
    merged_mode,
    try_request,
)
from frontend.transaction.shared_leases import Link
from journal.channel import SILENT_SECONDS, Reply
from journal.event import LockStrength, WriteKind
from storage.encoding.keys import PREFIX_LENGTH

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

_Link = TypeVar("_Link", bound=Link)
_Message = TypeVar("_Message")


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

    __slots__ = (
        "database", "locked_keys", "locks", "process_id", "region", "txid", "waiter", "waits_since_us", "writes",
    )  # fmt: skip

    proposed = False

    def __init__(self, process_id: int, database: int, region: str) -> None:
        self.region = region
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


class Peer(Generic[_Link]):
    """The transactions of one other node, and its messages that have not been handled yet.

    No message waits in the queue for much longer than `SILENT_SECONDS`, which bounds its length.
    """

    def __init__(self, link: _Link) -> None:
        self.link = link
        self.owners: dict[int, RemoteOwner] = {}
        self.queue: deque[tuple[Any, Reply, float]] = deque()  # with the monotonic time of arrival

    def owner(self, number: int, process_id: int, database: int, txid: int) -> RemoteOwner:
        """Return the transaction with this number, which is added if it is new."""
        owner = self.owners[number] = self.owners.get(number) or RemoteOwner(process_id, database, self.link.region)
        owner.txid = txid
        return owner


class LockServer(ABC, Generic[_Link, _Message]):
    """Queues the messages of other nodes, and grants their requests in `table`.

    Attributes:
        after_commits: Calls back when the commits that a lost node has proposed are decided, where that is known.
    """

    def __init__(
        self, region: Region, table: LockTable, frontier: ViewFrontier, monotonic: Callable[[], float]
    ) -> None:
        self.table = table
        self.frontier = frontier
        self.after_commits: Callable[[Callable[[], None]], object] = lambda callback: callback()
        self._region = region
        self._monotonic = monotonic
        self._peers: dict[_Link, Peer[_Link]] = {}

    def owners(self) -> Iterator[RemoteOwner]:
        """Yield the other nodes' transactions that hold or await a lock in this node's table."""
        for peer in self._peers.values():
            yield from peer.owners.values()

    @abstractmethod
    def _handle(self, peer: Peer[_Link], message: _Message, reply: Reply) -> int:
        """Handle a message, and return the number of keys that it concerned."""

    @abstractmethod
    def _release_peer(self, peer: Peer[_Link]) -> None:
        """Release the locks and leases of a node whose link has ended."""

    def _on_message(self, link: _Link, message: _Message, reply: Reply) -> None:
        peer = self._peers.get(link)
        if peer is None:
            peer = self._peers[link] = Peer(link)
            link.on_closed.append(self._on_closed)
        peer.queue.append((message, reply, self._monotonic()))
        if len(peer.queue) == 1:
            self._start_first(peer)

    def _start_first(self, peer: Peer[_Link]) -> None:
        if peer.queue:
            message, _, since = peer.queue[0]
            self.frontier.when_applied(_awaited_snapshot(message), partial(self._handle_first, peer), since)

    def _handle_first(self, peer: Peer[_Link]) -> None:
        """Handle the first message, and the next ones that need not wait, for about two milliseconds.

        One message in each event loop iteration would starve the other nodes while this one serves many sessions.
        """
        queue, work = peer.queue, 0
        while queue:  # it is empty if the link was lost
            message, reply, _ = queue.popleft()
            work += _MESSAGE_WORK + self._handle(peer, message, reply)
            if queue and (work >= REQUESTS_MAX or _awaited_snapshot(queue[0][0]) > self.frontier.snapshot):
                asyncio.get_running_loop().call_soon(self._start_first, peer)
                return

    def _take(self, peer: Peer[_Link], owner: RemoteOwner, message: Take, reply: Reply) -> None:
        for place, (key, request) in enumerate(message.requests):
            if self._try(owner, key, request):
                continue
            strength = request & STRENGTH_MASK
            if request & QUEUES:
                self._wait(peer, owner, message, reply)
            else:
                locked = (
                    self._locked_like(key, owner, strength) if request & LISTS_LOCKED and isinstance(key, bytes) else []
                )
                reply(Answer(self.frontier.snapshot, place, locked))
            return
        reply(Answer(self.frontier.snapshot, len(message.requests)))

    def _try(self, owner: RemoteOwner, key: LockKey, request: int) -> bool:
        table = self.table
        if table.ended:  # their clients may have been told that they have ended, so they must not conflict
            for ended in table.ended.intersection(table.blockers(key, owner, request & STRENGTH_MASK)):
                table.release(ended)
        is_granted = try_request(table, key, owner, request)
        if is_granted and not request & PROBE:
            self._note_granted(owner, key, request)
        return is_granted

    def _note_granted(self, owner: RemoteOwner, key: LockKey, request: int) -> None:
        if isinstance(key, bytes) and self.table.held.get(key) is owner and request & STRENGTH_MASK != LOOK:
            owner.set_mode(key, merged_mode(owner.mode(key), request))

    def _wait(self, peer: Peer[_Link], owner: RemoteOwner, message: Take, reply: Reply) -> None:
        """Queue the only request of `message`, and reply when it is granted or would deadlock."""
        key, request = message.requests[0]

        def granted() -> None:
            self._note_granted(owner, key, request)
            forget_if_unused(peer, message.owner)
            reply(Answer(self.frontier.snapshot, 1))

        owner.waits_since_us = self._region.wall_us()
        self.table.waits_count -= 1  # the session's own node counts the wait
        try:
            if self.table.wait(LockConflict(key, request & STRENGTH_MASK), owner, granted).is_granted:
                granted()
        except SqlError:
            reply(Answer(0, 0))

    def _locked_like(self, key: bytes, owner: RemoteOwner, strength: int) -> list[bytes]:
        """Return rows of the same table as `key` that are locked too. SKIP LOCKED then need not ask for each."""
        table = self.table
        prefix = key[:PREFIX_LENGTH]
        rows = [each for each in islice(reversed(table.held), LISTED_MAX) if isinstance(each, bytes)]
        return [each for each in rows if each.startswith(prefix) and table.blockers(each, owner, strength)]

    def _stop_waiting(self, owner: RemoteOwner) -> None:
        if owner.waiter is not None:
            self.table.cancel_wait(owner.waiter)

    def _on_closed(self, link: _Link) -> None:
        peer = self._peers[link]
        snapshot = max([_awaited_snapshot(message) for message, _, _ in peer.queue], default=0)
        peer.queue.clear()
        self._forget_requests(peer)
        # A node that has drained closes its links right after its last commits, which the next holders must see.
        self.after_commits(
            partial(self.frontier.when_applied, snapshot, lambda: self._release_peer(self._peers.pop(link)))
        )

    def _forget_requests(self, peer: Peer[_Link]) -> None:
        for owner in list(peer.owners.values()):
            self._stop_waiting(owner)

    def _release_all(self, owner: RemoteOwner) -> None:
        self.table.release(owner, max(len(owner.locked_keys) - RELEASED_MAX, 0))
        if owner.locked_keys:
            self.table.ended.add(owner)
            asyncio.get_running_loop().call_soon(self._release_all, owner)
        else:
            self.table.ended.discard(owner)


def _awaited_snapshot(message: object) -> int:
    return message.snapshot if isinstance(message, Release | Leases) else 0


def forget_if_unused(peer: Peer[_Link], number: int) -> None:
    """Forget a transaction that neither holds nor awaits a lock."""
    owner = peer.owners.get(number)
    if owner is not None and not owner.locked_keys and owner.waiter is None:
        del peer.owners[number]
