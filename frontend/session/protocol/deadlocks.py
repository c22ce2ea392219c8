"""Detection of deadlocks that involve both row locks and advisory locks.

Row locks (`frontend.transaction.locks`) and advisory locks (`frontend.services.locks.advisory_locks`) each detect their
own wait cycles immediately. This module finds cycles that include both kinds. It runs once per second, which matches
PostgreSQL's default deadlock_timeout.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from frontend.errors import SqlError
from frontend.session.state.client import Client, clients_of
from frontend.session.system.pg_locks import row_lock_waits
from journal.channel import Kind

if TYPE_CHECKING:
    from frontend.services.node_state import Services


class _Waits(NamedTuple):
    """One node's part of the waits-for graph, by process ID.

    Attributes:
        rows: The sessions that each waiter in the node's lock table waits for.
        advisory: The node's sessions that wait for an advisory lock.
    """

    rows: dict[int, list[int]]
    advisory: list[int]


_WAITS = Kind[int, _Waits]("lock waits")


def serve_lock_waits(services: Services) -> None:
    """Answer the requests that `end_deadlocks` sends from other nodes of the region."""
    services.region.serve(_WAITS, lambda link, _, reply: reply(_waits_of(services)))


def end_deadlocks(services: Services) -> None:
    """Break each wait cycle in the region by aborting, with 40P01, one statement that waits for an advisory lock."""
    if not (services.row_locks.queues or services.region.links):
        return
    services.row_locks.grant_unblocked()
    if _advisory_waiters(services):
        numbers = {ticket.number for ticket in services.locks.queues()}
        services.region.ask_all(_WAITS, 0, partial(_end_cycles, services, numbers))


def _advisory_waiters(services: Services) -> dict[int, Client]:
    """Return this node's sessions that wait for a lock other than a row's, by process ID."""
    waiting = (client for client in clients_of(services) if client.lock_wait.kind in ("advisory", "relation"))
    return {client.connection.startup.process_id: client for client in waiting}


def _waits_of(services: Services) -> _Waits:
    return _Waits(row_lock_waits(services), list(_advisory_waiters(services)))


def _end_cycles(services: Services, numbers: set[int], others: dict[str, _Waits]) -> None:
    """Abort this node's victims. All nodes choose the same ones: the oldest advisory lock request in each cycle.

    Args:
        numbers: The advisory lock requests that existed before the other nodes were asked. A later one could form a
            cycle with a row lock wait that has already ended.
    """
    parts = [_waits_of(services), *others.values()]
    waits_for = {process: set(ahead) for part in parts for process, ahead in part.rows.items()}
    if not waits_for:
        return
    queues, in_region = services.locks.queues(), {process for part in parts for process in part.advisory}
    waiting = []
    for ticket in sorted(queues, key=lambda ticket: ticket.number):
        if ticket.number in numbers and (before := queues.blockers(ticket)):
            waits_for[ticket.process_id] = {other.process_id for other in before}
            waiting.append(ticket.process_id)
    clients = _advisory_waiters(services)
    for process in waiting:
        if process in in_region and _waits_for_itself(process, waits_for):
            del waits_for[process]
            if (client := clients.get(process)) is not None:
                services.row_locks.deadlocks[client.login.database] += 1
                client.tasks.interrupt(SqlError("40P01", "deadlock detected"))


def _waits_for_itself(process: int, waits_for: dict[int, set[int]]) -> bool:
    seen: set[int] = set()
    todo = [process]
    while todo:
        for other in waits_for.get(todo.pop(), ()):
            if other == process:
                return True
            if other not in seen:
                seen.add(other)
                todo.append(other)
    return False
