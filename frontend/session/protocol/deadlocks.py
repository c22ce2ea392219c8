"""Detection of deadlocks that no single lock table can see.

The lock table of a region, that of the cluster (`frontend.services.locks.cluster_manager`) and the advisory locks
(`frontend.services.locks.advisory_locks`) each detect their own wait cycles immediately. This module finds cycles that
pass through several. It runs once per second, which matches PostgreSQL's default deadlock_timeout.

The answers of distant nodes describe different times. Between regions, only waits that have lasted for `LASTING_US`
count, and only if all answers arrive within that time. All those waits have then existed together.
"""

from __future__ import annotations

import time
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
        at_manager: The sessions that wait in the node's table of the cluster's locks.
    """

    rows: dict[int, list[int]]
    advisory: list[int]
    at_manager: list[int]


LASTING_US = 1_000_000

_WAITS = Kind[int, _Waits]("lock waits")


def serve_lock_waits(services: Services) -> None:
    """Answer the requests that `end_deadlocks` sends from other nodes."""
    services.region.serve(_WAITS, lambda link, _, reply: reply(_waits_of(services)))


def end_deadlocks(services: Services) -> None:
    """Break each wait cycle by aborting, with 40P01, a wait for an advisory lock or at the cluster's lock manager."""
    region = services.region
    if not (services.row_locks.queues or region.links or region.has_distant_nodes):
        return
    services.row_locks.grant_unblocked()
    if _advisory_waiters(services) or _manager_waiters(services):
        numbers = {ticket.number for ticket in services.locks.queues()}
        done, seconds_max = partial(_end_cycles, services, numbers), LASTING_US / 1e6 if region.distant_links else None
        region.ask_all(_WAITS, 0, done, seconds_max=seconds_max, among={*region.links, *region.distant_links})


def _manager_waiters(services: Services) -> dict[int, Client]:
    """Return this node's sessions that have waited at the cluster's lock manager for `LASTING_US`, by process ID."""
    before_us = time.time_ns() // 1000 - LASTING_US
    return {
        client.connection.startup.process_id: client
        for client in clients_of(services)
        if client.lock_wait.kind and client.lock_wait.since_us < before_us
        if (locks := client.block.cross_region_locks) is not None and locks.is_waiting_for_manager
    }


def _advisory_waiters(services: Services) -> dict[int, Client]:
    """Return this node's sessions that wait for a lock other than a row's, by process ID."""
    waiting = (client for client in clients_of(services) if client.lock_wait.kind in ("advisory", "relation"))
    return {client.connection.startup.process_id: client for client in waiting}


def _waits_of(services: Services) -> _Waits:
    before_us = services.region.wall_us() - LASTING_US if services.region.has_distant_nodes else 0
    at_manager = [owner.process_id for owner in services.cluster_manager.owners() if owner.waiter is not None]
    return _Waits(row_lock_waits(services, None, before_us), list(_advisory_waiters(services)), at_manager)


def _end_cycles(services: Services, numbers: set[int], others: dict[str, _Waits]) -> None:
    """Abort this node's victims. All nodes choose the same ones: the oldest advisory lock request in each cycle.

    A cycle without one loses the session with the lowest process ID among those that wait at the cluster's manager.

    Args:
        numbers: The advisory lock requests that existed before the other nodes were asked. A later one could form a
            cycle with a row lock wait that has already ended.
    """
    parts = [_waits_of(services), *others.values()]
    waits_for = {process: set(ahead) for part in parts for process, ahead in part.rows.items()}
    if not waits_for:
        return
    queues, known = services.locks.queues(), {process for part in parts for process in part.advisory}
    waiting = []
    for ticket in sorted(queues, key=lambda ticket: ticket.number):
        if ticket.number in numbers and (before := queues.blockers(ticket)):
            waits_for[ticket.process_id] = {other.process_id for other in before}
            waiting.append(ticket.process_id)
    clients = _advisory_waiters(services) | _manager_waiters(services)
    at_manager = sorted(process for part in parts for process in part.at_manager)
    for process in [*filter(known.__contains__, waiting), *at_manager]:
        if _waits_for_itself(process, waits_for):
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
