"""Sessions that wait for each other, some for rows and some for advisory locks.

Claims on rows (`frontend.transaction.locks`) and advisory locks (`frontend.gateway.advisory_locks`) each find their own circles at once. One that leads
through both is found here, once a second, which is how long PostgreSQL waits before it looks for any.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.session.state.client import clients_of

if TYPE_CHECKING:
    from frontend.gateway.node_state import Gateway


def end_deadlocks(gateway: Gateway) -> None:
    """In each circle the statement of one session that waits for an advisory lock ends with 40P01."""
    if not gateway.claims.queues:
        return
    queues = gateway.locks.queues()
    waits_for: dict[int, set[int]] = {}
    for ticket in queues:
        if before := queues.before(ticket):
            waits_for[ticket.process_id] = {other.process_id for other in before}
    if not waits_for:
        return
    clients = {client.connection.startup.process_id: client for client in clients_of(gateway)}
    process_of = {id(client.block.transaction): process for process, client in clients.items()}
    waiting = [process for process in waits_for if process in clients]
    for process, client in clients.items():
        transaction = client.block.transaction
        if transaction is not None and transaction.waiter is not None:
            ahead = gateway.claims.ahead_of(transaction.waiter)
            waits_for[process] = {process_of[id(each)] for each in ahead if id(each) in process_of}
    for process in waiting:
        if _waits_for_itself(process, waits_for):
            del waits_for[process]
            gateway.claims.deadlocks[clients[process].who.database] += 1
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
