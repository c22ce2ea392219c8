"""Advisory locks: a first-in, first-out queue per lock of the sessions that hold it or wait for it.

    session ──enter──▶ queue of the lock: [Ticket, Ticket, …] ◀──leave── session
                         └─ a ticket is granted when no earlier ticket of another session conflicts with it

This module implements the locks of a single-node deployment. They are kept in memory, because the sessions that hold
them do not outlive the node. In a cluster, the tickets are stored in the journal
(`frontend.services.locks.cluster_locks`), from which every node derives the same queues.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from journal.event import Outcome, Verdict

if TYPE_CHECKING:
    from frontend.errors import SqlError

Done = Callable[["SqlError | Verdict"], None]

COMMITTED = Verdict(Outcome.COMMITTED)


class LockKey(NamedTuple):
    """The identity of an advisory lock, as in pg_locks.

    `classid` and `objid` are the halves of one bigint key (`objsubid` 1) or two int keys (`objsubid` 2).
    """

    database: int
    classid: int
    objid: int
    objsubid: int


class AdvisoryLockRequest:
    """A ticket: one session's request for an advisory lock, granted or waiting.

    Attributes:
        number: Unique id of the ticket, never reused.
        node, process_id: The node id and process id of the requesting session.
        is_shared: Whether the request is for a shared lock, which conflicts only with exclusive requests.
        entered_us: Time of the request in microseconds since the Unix epoch.
        version: Commit timestamp of the ticket's row in the journal, or 0 if it has none.
        on_granted: Callback for when the lock is granted. It can be called from any context and must not block.
        on_lost: Callback for when the lock has been revoked, with the same restrictions.
    """

    __slots__ = ("entered_us", "is_shared", "key", "node", "number", "on_lost", "on_granted", "process_id", "version")

    def __init__(self, number: int, key: LockKey, node: int, process_id: int, is_shared: bool, entered_us: int) -> None:
        self.number = number
        self.key = key
        self.node = node
        self.process_id = process_id
        self.is_shared = is_shared
        self.entered_us = entered_us
        self.version = 0
        self.on_granted: Callable[[], object] = lambda: None
        self.on_lost: Callable[[], object] = lambda: None

    def conflicts_with(self, other: AdvisoryLockRequest) -> bool:
        """Check whether two requests for one lock exclude each other."""
        return other.process_id != self.process_id and not (other.is_shared and self.is_shared)


class AdvisoryLockQueues:
    """The first-come, first-served request queues of all advisory locks known to a node."""

    def __init__(self) -> None:
        self._queues: dict[LockKey, list[AdvisoryLockRequest]] = {}

    def __iter__(self) -> Iterator[AdvisoryLockRequest]:
        for queue in self._queues.values():
            yield from queue

    def __bool__(self) -> bool:
        return bool(self._queues)

    def add(self, ticket: AdvisoryLockRequest) -> None:
        """Append the lock request to the queue of its lock."""
        self._queues.setdefault(ticket.key, []).append(ticket)

    def add_before_waiters(self, ticket: AdvisoryLockRequest) -> None:
        """Queue the request ahead of those that wait for its session, with which it would otherwise deadlock.

        A cluster cannot do this, because every node must derive the order from the commit timestamps of the tickets.
        """
        queue = self._queues.setdefault(ticket.key, [])
        own = [each for each in queue if each.process_id == ticket.process_id]
        waiting = (place for place, other in enumerate(queue) if any(map(other.conflicts_with, own)))
        queue.insert(next(waiting, len(queue)), ticket)

    def remove(self, ticket: AdvisoryLockRequest) -> None:
        """Remove the lock request, and call `on_granted` on each later request in its queue that is not blocked."""
        queue = self._queues[ticket.key]
        place = queue.index(ticket)
        del queue[place]
        if not queue:
            del self._queues[ticket.key]
        for other in queue[place:]:
            if not self.blockers(other):
                other.on_granted()

    def blockers(self, ticket: AdvisoryLockRequest) -> list[AdvisoryLockRequest]:
        """Return the earlier lock requests that conflict with `ticket`; an empty list means it is granted.

        For a request that is not queued yet, return the requests that would block it.
        """
        found = []
        for other in self._queues.get(ticket.key, ()):
            if other is ticket:
                break
            if other.conflicts_with(ticket):
                found.append(other)
        return found

    def deadlock_cycle(self, start: AdvisoryLockRequest) -> list[AdvisoryLockRequest]:
        """Return the deadlock cycle that queuing `start` has completed, or an empty list if there is none.

        Each lock request in the result waits for the session of the next one. A waiting session requests no further
        locks, so the session that queues last sees the whole cycle and no other session needs to check.
        """
        newest: dict[int, AdvisoryLockRequest] = {}
        for ticket in self:
            if (known := newest.get(ticket.process_id)) is None or known.number < ticket.number:
                newest[ticket.process_id] = ticket
        came_from: dict[AdvisoryLockRequest, AdvisoryLockRequest] = {}
        todo = [start]
        while todo:
            ticket = todo.pop()
            for other in self.blockers(ticket):
                if other.process_id == start.process_id:
                    path = [ticket]
                    while path[-1] is not start:
                        path.append(came_from[path[-1]])
                    return path[::-1]
                following = newest[other.process_id]
                if following not in came_from:
                    came_from[following] = ticket
                    todo.append(following)
        return []


class AdvisoryLocks:
    """The in-memory advisory lock manager of one node.

    Attributes:
        node_id: The id of this node.
    """

    def __init__(self, node_id: int, next_number: Callable[[], int]) -> None:
        self.node_id = node_id
        self._next_number = next_number
        self._queues = AdvisoryLockQueues()

    def ticket(self, key: LockKey, process_id: int, *, is_shared: bool) -> AdvisoryLockRequest:
        """Create a lock request for a session of this node without queuing it."""
        return AdvisoryLockRequest(
            self._next_number(), key, self.node_id, process_id, is_shared, time.time_ns() // 1000
        )

    def queues(self) -> AdvisoryLockQueues:
        """Return the queues of all locks, as currently known to this node."""
        return self._queues

    def is_released(self, ticket: AdvisoryLockRequest) -> bool:
        """Check whether a session of this node has released a lock request that is still in `queues`."""
        return False

    def would_wait(self, ticket: AdvisoryLockRequest) -> bool:
        """Check whether another session's request blocks this lock request, or would if it were queued now."""
        return bool(self._queues.blockers(ticket))

    def learn_releases(self, ticket: AdvisoryLockRequest, done: Done) -> None:
        """Make `would_wait` ignore the locks that the node's other processes are releasing, and then call `done`."""
        done(COMMITTED)

    def enter(self, ticket: AdvisoryLockRequest, done: Done) -> None:
        """Queue the lock request, then call `done` with a committed verdict, or with the error that prevented it.

        A queued request is not necessarily granted.
        """
        self._queues.add_before_waiters(ticket)
        done(COMMITTED)

    def leave(self, ticket: AdvisoryLockRequest, done: Done) -> None:
        """Release the lock or withdraw the request, then call `done` once other sessions can see that.

        This never fails.
        """
        self._queues.remove(ticket)
        done(COMMITTED)

    def maintain(self) -> None:
        """Run periodic maintenance; called once a second. In-memory locks need none."""
