"""Detection of deadlocks that involve both row locks and advisory locks.

Row locks (`frontend.transaction.locks`) and advisory locks (`frontend.gateway.advisory_locks`) each detect their own
wait cycles immediately. This module finds cycles that include both kinds. It runs once per second, which matches
PostgreSQL's default deadlock_timeout.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.session.state.client import clients_of

if TYPE_CHECKING:
    from frontend.gateway.node_state import Gateway


def end_deadlocks(gateway: Gateway) -> None:
    """Break each wait cycle by aborting, with 40P01, one statement that waits for an advisory lock."""
    if not gateway.row_locks.queues:
        return
    queues = gateway.locks.queues()
    waits_for: dict[int, set[int]] = {}
    for ticket in queues:
        if before := queues.blockers(ticket):
            waits_for[ticket.process_id] = {other.process_id for other in before}
    if not waits_for:
        return
    clients = {client.connection.startup.process_id: client for client in clients_of(gateway)}
    process_of = {id(client.block.transaction): process for process, client in clients.items()}
    waiting = [process for process in waits_for if process in clients]
    for process, client in clients.items():
        transaction = client.block.transaction
        if transaction is not None and transaction.waiter is not None:
            ahead = gateway.row_locks.ahead_of(transaction.waiter)
            waits_for[process] = {process_of[id(each)] for each in ahead if id(each) in process_of}
    for process in waiting:
        if _waits_for_itself(process, waits_for):
            del waits_for[process]
            gateway.row_locks.deadlocks[clients[process].login.database] += 1
            clients[process].tasks.interrupt(SqlError("40P01", "deadlock detected"))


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
