"""Detection of the deadlocks that a lock table cannot see by itself.

A table finds a cycle among its own transactions, or among its own advisory locks, when it forms. This module finds
those that pass through several nodes, or through both kinds of locks, because it compares process IDs.

    a wait begins, or a second has passed ──▶ ask all nodes for their waits ──a cycle──▶ ask again ──the same──▶ end it

The answers describe different times. A session releases nothing while it waits, so the waits that are in two successive
rounds of answers have all existed together. Every node chooses the same victim: the latest waiter, as a table does.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from frontend.errors import SqlError
from frontend.locks.table import FIRST_ADVISORY_KEY, LockOwner, Waiter
from frontend.locks.token_table import OrderedWaiter, TokenTable
from frontend.services.region import ANSWER_SECONDS_MAX
from frontend.session.state.client import clients_of
from frontend.session.system.pg_locks import sessions_by_owner
from journal.channel import Kind

if TYPE_CHECKING:
    from frontend.services.node_state import Services

DELAY_SECONDS = 0.1
"""The time from the start of a wait to the search, and between two searches. Most waits end sooner."""


class _Edge(NamedTuple):
    """One session's wait for another, by process ID.

    Attributes:
        stamp: Identifies the wait at all nodes, and is greater for a later one.
        is_soft: Whether the waiter could have the lock if it were not behind other waiters.
    """

    waiter: int
    stamp: int
    ahead: int
    is_soft: bool


_WAITS = Kind[int, list[_Edge]]("lock wait edges")


class DeadlockDetector:
    """Searches for cycles on behalf of one node's waiters, and answers the searches of other nodes."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._is_searching = self._is_due = False
        services.region.serve(_WAITS, lambda link, _, reply: reply(list(self._own_edges())))
        if isinstance(table := services.row_locks, TokenTable):
            table.on_wait, table.process_id_of = self._schedule, self._process_id_of

    def poll(self) -> None:
        """Search if any session may be deadlocked. Call this once a second, because a grant can close a cycle too."""
        table = self._services.row_locks
        table.grant_unblocked()
        has_advisory_locks = any(isinstance(key, int) and key >= FIRST_ADVISORY_KEY for key in table.queues)
        if has_advisory_locks or (table.queues and table.is_partial):
            self._schedule()

    def _process_id_of(self, owner: LockOwner) -> int:
        clients = clients_of(self._services)
        found = (each for each in clients if each.block.transaction is owner or each.locks is owner)
        return next((client.connection.startup.process_id for client in found), 0)

    def _schedule(self) -> None:
        self._is_due = True
        if not self._is_searching:
            self._is_searching = True
            asyncio.get_running_loop().call_later(DELAY_SECONDS, self._search)

    def _search(self) -> None:
        self._is_due = False
        if self._services.row_locks.queues:
            self._gather(self._confirm)
        else:
            self._finish()

    def _confirm(self, first: set[_Edge]) -> None:
        if _on_cycles(first):
            self._gather(lambda second: self._resolve(first & second))
        else:
            self._finish()

    def _finish(self) -> None:
        self._is_searching = False
        if self._is_due:
            self._schedule()

    def _gather(self, done: Callable[[set[_Edge]], None]) -> None:
        def answered(replies: dict[str, list[_Edge]]) -> None:
            done(set(self._own_edges()).union(*replies.values()))

        region = self._services.region
        others = {*region.links, *region.distant_links}
        region.ask_all(_WAITS, 0, answered, seconds_max=ANSWER_SECONDS_MAX, among=others)

    def _own_edges(self) -> dict[_Edge, Waiter]:
        """Return the waits in this node's table."""
        table, found = self._services.row_locks, {}
        sessions = sessions_by_owner(self._services) if table.queues else {}
        for key, queue in table.queues.items():
            for place, waiter in enumerate(queue):
                if (session := sessions.get(waiter.transaction)) is None:
                    continue  # A background job waits without locks.

                # In the queue of a row, each waiter stands for those before it.
                ahead = table.ahead_of(waiter, max(place - 1, 0) if isinstance(key, bytes) else 0)
                is_soft = isinstance(key, int) and not table.blockers(key, waiter.transaction, waiter.strength)
                stamp = waiter.order[0] if isinstance(waiter, OrderedWaiter) else session.waits_since_us
                for other in filter(sessions.__contains__, ahead):
                    found[_Edge(session.process_id, stamp, sessions[other].process_id, is_soft)] = waiter
        return found

    def _resolve(self, edges: set[_Edge]) -> None:
        """Abort this node's victims. If a cycle only needs another order in a queue, change that instead."""
        self._finish()
        services, own = self._services, self._own_edges()
        while cyclic := _on_cycles(edge for edge in edges if not edge.is_soft):
            stamp, victim = max((edge.stamp, edge.waiter) for edge in cyclic)
            edges = {edge for edge in edges if edge.waiter != victim}
            for client in list(clients_of(services)):
                waiter = client.locks.waiter or (client.block.transaction and client.block.transaction.waiter)
                is_same = isinstance(waiter, Waiter) and (
                    waiter.order[0] == stamp if isinstance(waiter, OrderedWaiter) else True
                )
                if client.connection.startup.process_id == victim and is_same:
                    services.row_locks.deadlocks[client.login.database] += 1
                    client.tasks.interrupt(SqlError("40P01", "deadlock detected"))

        for edge in sorted(_on_cycles(edges)):
            if edge.is_soft and (passing := own.get(edge)) is not None and passing.transaction.waiter is passing:
                services.row_locks.promote(passing)


def _on_cycles(edges: Iterable[_Edge]) -> list[_Edge]:
    """Return the edges that lie on a cycle."""
    following: dict[int, set[int]] = {}
    for edge in (edges := list(edges)):
        following.setdefault(edge.waiter, set()).add(edge.ahead)

    # Nearly all waits lead to a session that runs. Removing those first leaves little or nothing to search.
    waiting_for: dict[int, list[int]] = {}
    for waiter, others in following.items():
        for other in others:
            waiting_for.setdefault(other, []).append(waiter)
    running = [process for process in waiting_for if process not in following]
    for process in running:  # The list grows.
        for waiter in waiting_for.get(process, ()):
            following[waiter].remove(process)
            running += [] if following[waiter] else [waiter]

    reached = partial(_reached_from, following)
    closures = {process: reached(process) for process, others in following.items() if others}
    return [edge for edge in edges if edge.waiter in closures.get(edge.ahead, ())]


def _reached_from(following: dict[int, set[int]], start: int) -> set[int]:
    seen: set[int] = set()
    todo = [start]
    while todo:
        new = following.get(todo.pop(), set()) - seen
        seen |= new
        todo += new
    return seen
