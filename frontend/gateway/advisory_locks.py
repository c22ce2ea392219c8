"""Advisory locks: which sessions have one, or wait for it, in order of arrival.

    session ──enter──▶ queue of the lock: [Ticket, Ticket, …] ◀──leave── session
                         └─ a ticket has the lock as soon as no other session's before it excludes it

Here: the locks of a node that has no others beside it. They are in memory, since its sessions end with it. Where other nodes have the same journal,
the tickets are in that (`frontend.gateway.cluster_locks`), and each node derives the same queues from it.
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
    """What is locked, as pg_locks has it: one bigint in two halves (`objsubid` 1), or two ints (2)."""

    database: int
    classid: int
    objid: int
    objsubid: int


class Ticket:
    """A session's place in the queue of a lock.

    Attributes:
        number: of this ticket alone, for ever.
        node, process_id: the session.
        is_shared: it excludes only those that are not.
        entered_us: when, µs since the Unix epoch.
        version: commit timestamp of its entry in the journal, if it is there.
        on_turn: called when it has the lock; from within anything, so it must return at once.
        on_lost: called when the lock was taken from it; likewise.
    """

    __slots__ = ("entered_us", "is_shared", "key", "node", "number", "on_lost", "on_turn", "process_id", "version")

    def __init__(self, number: int, key: LockKey, node: int, process_id: int, is_shared: bool, entered_us: int) -> None:
        self.number = number
        self.key = key
        self.node = node
        self.process_id = process_id
        self.is_shared = is_shared
        self.entered_us = entered_us
        self.version = 0
        self.on_turn: Callable[[], object] = lambda: None
        self.on_lost: Callable[[], object] = lambda: None


class Queues:
    """All tickets that a node knows of."""

    def __init__(self) -> None:
        self._queues: dict[LockKey, list[Ticket]] = {}

    def __iter__(self) -> Iterator[Ticket]:
        for queue in self._queues.values():
            yield from queue

    def __bool__(self) -> bool:
        return bool(self._queues)

    def add(self, ticket: Ticket) -> None:
        """At the end."""
        self._queues.setdefault(ticket.key, []).append(ticket)

    def remove(self, ticket: Ticket) -> None:
        """Whose turn it is now is told."""
        queue = self._queues[ticket.key]
        place = queue.index(ticket)
        del queue[place]
        if not queue:
            del self._queues[ticket.key]
        for other in queue[place:]:
            if not self.before(other):
                other.on_turn()

    def before(self, ticket: Ticket) -> list[Ticket]:
        """Those that keep it from the lock; none: it has it. For a ticket that has not entered: those that would."""
        found = []
        for other in self._queues.get(ticket.key, ()):
            if other is ticket:
                break
            if other.process_id != ticket.process_id and not (other.is_shared and ticket.is_shared):
                found.append(other)
        return found

    def circle(self, start: Ticket) -> list[Ticket]:
        """The tickets of the deadlock that this one has closed by entering, each of which waits for the next one's session; none where there is
        none. A session enters nothing while it waits, so whoever enters last sees all of it, and nobody else has to look."""
        newest: dict[int, Ticket] = {}
        for ticket in self:
            if (known := newest.get(ticket.process_id)) is None or known.number < ticket.number:
                newest[ticket.process_id] = ticket
        came_from: dict[Ticket, Ticket] = {}
        todo = [start]
        while todo:
            ticket = todo.pop()
            for other in self.before(ticket):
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
    """Of a node.

    Attributes:
        node_id: its number.
    """

    def __init__(self, node_id: int, next_number: Callable[[], int]) -> None:
        self.node_id = node_id
        self._next_number = next_number
        self._queues = Queues()

    def ticket(self, key: LockKey, process_id: int, *, is_shared: bool) -> Ticket:
        """A new one for a session of this node, which has not entered."""
        return Ticket(self._next_number(), key, self.node_id, process_id, is_shared, time.time_ns() // 1000)

    def queues(self) -> Queues:
        """All tickets, as far as this node knows."""
        return self._queues

    def would_wait(self, ticket: Ticket) -> bool:
        """Whether somebody else's ticket keeps this one from the lock, or would if it entered now."""
        return bool(self._queues.before(ticket))

    def enter(self, ticket: Ticket, done: Done) -> None:
        """Join the queue; `done` hears when that is so, or why it cannot be."""
        self._queues.add(ticket)
        done(COMMITTED)

    def leave(self, ticket: Ticket, done: Done) -> None:
        """Give up the lock, or the place in the queue. It is never refused; `done` hears when others know."""
        self._queues.remove(ticket)
        done(COMMITTED)

    def settle(self) -> None:
        """Called once a second. Nothing is left behind where all is in memory."""
