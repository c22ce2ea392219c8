"""pg_locks and pg_blocking_pids(): the cluster's advisory locks, and the locks of this node's transactions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from frontend.evaluation.system_information import LockRow
from frontend.session.state.advisory_locks import lock_rows as advisory_rows
from frontend.session.state.client import Client, clients_of
from frontend.transaction.locks import UPDATE

if TYPE_CHECKING:
    from frontend.gateway.node_state import Gateway

_WRITES, _DEFINES = "RowExclusiveLock", "AccessExclusiveLock"
_OID_MAX = _XID_MASK = 0xFFFFFFFF


def lock_rows(gateway: Gateway) -> Iterator[LockRow]:
    """Yield the rows of pg_locks. As in PostgreSQL, a row lock wait appears as a wait for a transaction ID."""
    yield from advisory_rows(gateway.locks)
    row_locks = gateway.row_locks
    open_clients = {id(client.block.transaction): client for client in clients_of(gateway) if client.block.transaction}
    waited_for = set()
    for client in open_clients.values():
        transaction = client.block.transaction
        assert transaction is not None
        waiter = transaction.waiter
        for key in dict.fromkeys(transaction.locked_keys):
            if isinstance(key, int) and key <= _OID_MAX:  # other keys are not relation OIDs
                lock = transaction.table_locks.get(key) if transaction.table_locks else None
                mode = _DEFINES if row_locks.held.get(key) is transaction else _WRITES
                yield _relation(key, client, lock.mode if lock is not None else mode)
        if waiter is None:
            continue
        if isinstance(waiter.key, int):
            mode = _DEFINES if waiter.strength == UPDATE else _WRITES
            yield _relation(waiter.key, client, mode, waits_since=client.lock_wait.since_us)
            continue
        for other in row_locks.blockers(waiter.key, transaction, waiter.strength):
            holder = open_clients.get(id(other))
            if holder is not None:
                waited_for.add(holder)
                yield _transaction(holder, client, waits_since=client.lock_wait.since_us)
    for client in waited_for:
        yield _transaction(client, client)


def _process(client: Client) -> int:
    return client.connection.startup.process_id


def _relation(oid: int, client: Client, mode: str, waits_since: int | None = None) -> LockRow:
    process_id, database, is_granted = _process(client), client.login.database, waits_since is None
    return LockRow("relation", database, None, None, None, process_id, mode, is_granted, waits_since, relation=oid)


def _transaction(holder: Client, client: Client, *, waits_since: int | None = None) -> LockRow:
    """Return the pg_locks row for a lock that `client` holds or awaits on the holder's transaction ID."""
    transaction = holder.block.transaction
    assert transaction is not None
    process_id, is_granted = _process(client), waits_since is None
    mode = "ExclusiveLock" if is_granted else "ShareLock"
    number = transaction.txid & _XID_MASK
    return LockRow(
        "transactionid", None, None, None, None, process_id, mode, is_granted, waits_since, transactionid=number
    )


def blocking(gateway: Gateway, process_id: int) -> list[int]:
    """Return the sorted process IDs of the sessions that block the given one."""
    queues = gateway.locks.queues()
    waiting = [ticket for ticket in queues if ticket.process_id == process_id]
    found = {other.process_id for ticket in waiting for other in queues.blockers(ticket)}
    clients = clients_of(gateway)
    for client in clients:
        transaction = client.block.transaction
        if _process(client) == process_id and transaction is not None and transaction.waiter is not None:
            ahead = {id(each) for each in gateway.row_locks.ahead_of(transaction.waiter)}
            found |= {_process(each) for each in clients if id(each.block.transaction) in ahead}
    return sorted(found)
