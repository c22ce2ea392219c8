"""pg_locks and pg_blocking_pids(): the cluster's advisory locks, and the locks of the region's transactions.

Each node reports the relation locks that its own sessions hold, and the waits in its own lock table. The lock manager's
table has the waits of the other nodes' sessions too (`frontend.services.locks.region_locks`). The cluster's lock
manager adds the waits in its table. It is asked only while a lease is recalled, because it may be far away.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from frontend.evaluation.system_information import LockRow
from frontend.session.state.advisory_locks import lock_rows as advisory_rows
from frontend.session.state.client import Client, clients_of
from frontend.session.state.region_requests import ask_region
from frontend.transaction.lock_modes import PG_LOCKS_NAMES, ROW_EXCLUSIVE
from frontend.transaction.locks import LockOwner, LockTable
from journal.channel import Kind

if TYPE_CHECKING:
    from frontend.services.locks.lock_server import RemoteOwner
    from frontend.services.node_state import Services

_OID_MAX = _XID_MASK = 0xFFFFFFFF
_LOCK_ROWS = Kind[int, list[LockRow]]("pg_locks")
_BLOCKING = Kind[int, list[int]]("pg_blocking_pids")


class _Session(NamedTuple):
    """The session of a transaction in this node's lock table, and the start of its latest lock wait."""

    process_id: int
    database: int
    waits_since_us: int


def serve_lock_views(services: Services) -> None:
    """Answer the requests that `lock_rows` and `blocking` send from other nodes of the region."""
    services.region.serve(_LOCK_ROWS, lambda link, _, reply: reply(list(_node_rows(services))))
    services.region.serve(_BLOCKING, lambda link, process_id, reply: reply(_node_blocking(services, process_id)))


def lock_rows(client: Client) -> list[LockRow]:
    """Return the rows of pg_locks. As in PostgreSQL, a row lock wait appears as a wait for a transaction ID."""
    others = ask_region(client, _LOCK_ROWS, 0, among=_nodes_to_ask(client.services))
    services = client.services
    found = _with_current_ids([*_node_rows(services), *[row for rows in others.values() for row in rows]])
    # LOCK TABLE also has a place in a queue of the cluster, which is all that other regions see of it.
    shown = {(row.process_id, row.relation) for row in found if row.relation}
    return [
        row for row in advisory_rows(services.locks) if not (row.granted and (row.process_id, row.relation) in shown)
    ] + found


def _with_current_ids(rows: list[LockRow]) -> list[LockRow]:
    """Shorten transaction IDs to 32 bits. A lock manager may still have the ID from before SQL asked for one."""
    held = sorted([(row.transactionid, row.process_id) for row in rows if row.transactionid and row.granted])
    newest = {process_id: txid for txid, process_id in held}
    shown = {txid: newest[process_id] & _XID_MASK for txid, process_id in held}
    renumbered = [row._replace(transactionid=shown[row.transactionid]) for row in rows if row.transactionid]
    return [row for row in rows if not row.transactionid] + [*dict.fromkeys(renumbered)]


def blocking(client: Client, process_id: int) -> list[int]:
    """Return the sorted process IDs of the sessions that block the given one."""
    others = ask_region(client, _BLOCKING, process_id, among=_nodes_to_ask(client.services))
    queues = client.services.locks.queues()
    waiting = [ticket for ticket in queues if ticket.process_id == process_id]
    found = {other.process_id for ticket in waiting for other in queues.blockers(ticket)}
    return sorted(found.union(_node_blocking(client.services, process_id), *others.values()))


def _nodes_to_ask(services: Services) -> set[str] | None:
    region, leases = services.region, services.cluster_manager.leases
    is_used = leases.recalled or any(client.lock_wait.kind == "relation" for client in clients_of(services))
    return {*region.links, *region.lost_at, region.manager_name} if region.distant_links and is_used else None


def row_lock_waits(services: Services, process_id: int | None = None, before_us: int = 0) -> dict[int, list[int]]:
    """Map the process ID of each session that waits in this node's lock tables to those that it waits for.

    Args:
        process_id: Include only this session, if it waits.
        before_us: Unless 0, include only the waits that began before this time, in microseconds since the Unix epoch.
    """
    return {
        session.process_id: [sessions[other].process_id for other in table.ahead_of(owner.waiter) if other in sessions]
        for table, sessions in _tables(services)
        for owner, session in sessions.items()
        if owner.waiter is not None and process_id in (None, session.process_id)
        if not before_us or session.waits_since_us < before_us
    }


def _node_blocking(services: Services, process_id: int) -> list[int]:
    return row_lock_waits(services, process_id).get(process_id, [])


def _tables(services: Services) -> list[tuple[LockTable, dict[LockOwner, _Session]]]:
    manager = services.cluster_manager
    return [(services.row_locks, _sessions(services)), (manager.table, _remote_sessions(manager.owners()))]


def _remote_sessions(owners: Iterable[RemoteOwner]) -> dict[LockOwner, _Session]:
    return {each: _Session(each.process_id, each.database, each.waits_since_us) for each in owners if each.process_id}


def _sessions(services: Services) -> dict[LockOwner, _Session]:
    found = _remote_sessions(services.region_locks.owners())
    for client in clients_of(services):
        if client.block.transaction is not None:
            process_id = client.connection.startup.process_id
            found[client.block.transaction] = _Session(process_id, client.login.database, client.lock_wait.since_us)
    return found


def _node_rows(services: Services) -> Iterator[LockRow]:
    sessions = _sessions(services)
    for client in clients_of(services):
        transaction, entry = client.block.transaction, client.block.commit.registration
        if transaction is not None and entry is not None and entry.txid and not entry.has_ended:
            yield _transaction(transaction, sessions[transaction], is_granted=True)
        if transaction is None or transaction.lock_manager is None:
            continue
        table = transaction.lock_manager
        for key in dict.fromkeys([*transaction.locked_keys, *table.table_modes]):
            if isinstance(key, int) and key <= _OID_MAX:  # other keys are not relation OIDs
                for mode in table.modes_of(key, transaction):
                    yield _relation(key, sessions[transaction], PG_LOCKS_NAMES[mode], is_granted=True)
    for table, users in _tables(services):
        yield from _wait_rows(table, users)


def _wait_rows(table: LockTable, sessions: dict[LockOwner, _Session]) -> Iterator[LockRow]:
    waited_for: dict[LockOwner, None] = {}
    for owner, session in sessions.items():
        waiter = owner.waiter
        if waiter is None:
            continue
        if isinstance(waiter.key, int):
            yield _relation(waiter.key, session, PG_LOCKS_NAMES[waiter.strength or ROW_EXCLUSIVE], is_granted=False)
            continue
        for holder in table.blockers(waiter.key, owner, waiter.strength):
            if holder in sessions:
                waited_for[holder] = None
                yield _transaction(holder, session, is_granted=False)
    for holder in waited_for:
        yield _transaction(holder, sessions[holder], is_granted=True)


def _relation(oid: int, session: _Session, mode: str, *, is_granted: bool) -> LockRow:
    process_id, database, since = session.process_id, session.database, None if is_granted else session.waits_since_us
    return LockRow("relation", database, None, None, None, process_id, mode, is_granted, since, relation=oid)


def _transaction(holder: LockOwner, session: _Session, *, is_granted: bool) -> LockRow:
    """Return the pg_locks row for a lock that `session` holds or awaits on the holder's transaction ID."""
    mode, since = ("ExclusiveLock", None) if is_granted else ("ShareLock", session.waits_since_us)
    process_id, number = session.process_id, holder.txid
    return LockRow("transactionid", None, None, None, None, process_id, mode, is_granted, since, transactionid=number)
