"""pg_locks and pg_blocking_pids(), for all nodes of the cluster.

Each node reports the relation and advisory locks of its own sessions, and the waits in its own lock table. Those
include the waits of other nodes' sessions for its sessions (`frontend.locks.token_table`).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

from frontend.evaluation.system_information import LockRow
from frontend.locks.modes import PG_LOCKS_NAMES, ROW_EXCLUSIVE
from frontend.locks.table import FIRST_ADVISORY_KEY, LockOwner, LockTable
from frontend.locks.token_table import OrderedWaiter, RemoteOwner
from frontend.session.state.advisory_locks import advisory_fields
from frontend.session.state.client import Client, clients_of
from frontend.session.state.region_requests import all_nodes, ask_region
from journal.channel import Kind

if TYPE_CHECKING:
    from frontend.services.node_state import Services

_OID_MAX = _XID_MASK = 0xFFFFFFFF
_LOCK_ROWS = Kind[int, list[LockRow]]("pg_locks")
_BLOCKING = Kind[int, list[int]]("pg_blocking_pids")


class Session(NamedTuple):
    """The session of a lock owner in this node's table, and the start of its latest lock wait."""

    process_id: int
    database: int
    waits_since_us: int


def serve_lock_views(services: Services) -> None:
    """Answer the requests that `lock_rows` and `blocking` send from other nodes."""
    services.region.serve(_LOCK_ROWS, lambda link, _, reply: reply(list(_node_rows(services))))
    services.region.serve(_BLOCKING, lambda link, process_id, reply: reply(_node_blocking(services, process_id)))


def lock_rows(client: Client) -> list[LockRow]:
    """Return the rows of pg_locks. As in PostgreSQL, a row lock wait appears as a wait for a transaction ID."""
    others = ask_region(client, _LOCK_ROWS, 0, among=all_nodes(client))
    return _with_current_ids([*_node_rows(client.services), *[row for rows in others.values() for row in rows]])


def _with_current_ids(rows: list[LockRow]) -> list[LockRow]:
    """Shorten transaction IDs to 32 bits, and show each session's newest, which SQL may just have asked for."""
    held = sorted([(row.transactionid, row.process_id) for row in rows if row.transactionid and row.granted])
    newest = {process_id: txid for txid, process_id in held}
    shown = {txid: newest[process_id] & _XID_MASK for txid, process_id in held}
    renumbered = [row._replace(transactionid=shown[row.transactionid]) for row in rows if row.transactionid]
    return [row for row in rows if not row.transactionid] + [*dict.fromkeys(renumbered)]


def blocking(client: Client, process_id: int) -> list[int]:
    """Return the sorted process IDs of the sessions that block the given one."""
    others = ask_region(client, _BLOCKING, process_id, among=all_nodes(client))
    return sorted(set(_node_blocking(client.services, process_id)).union(*others.values()))


def _node_blocking(services: Services, process_id: int) -> list[int]:
    sessions = sessions_by_owner(services)
    waiters = [owner.waiter for owner, session in sessions.items() if session.process_id == process_id]
    ahead = [other for waiter in waiters if waiter is not None for other in services.row_locks.ahead_of(waiter)]
    return [sessions[other].process_id for other in ahead if other in sessions]


def sessions_by_owner(services: Services) -> dict[LockOwner, Session]:
    """Return the session of each owner that may hold or await a lock in this node's table, except for jobs."""
    found: dict[LockOwner, Session] = {}
    for queue in services.row_locks.queues.values():
        for waiter in queue:
            if isinstance(owner := waiter.transaction, RemoteOwner) and owner.process_id:
                assert isinstance(waiter, OrderedWaiter)
                found[owner] = Session(owner.process_id, 0, waiter.order[0])

    for client in clients_of(services):
        process_id = client.connection.startup.process_id
        found[client.locks] = session = Session(process_id, client.login.database, client.lock_wait.since_us)
        if client.block.transaction is not None:
            found[client.block.transaction] = session
    return found


def _node_rows(services: Services) -> Iterator[LockRow]:
    sessions, table = sessions_by_owner(services), services.row_locks
    for client in clients_of(services):
        transaction, entry = client.block.transaction, client.block.commit.registration
        if transaction is not None and entry is not None and entry.txid and not entry.has_ended:
            yield _transaction(transaction, sessions[transaction], is_granted=True)
        owners: list[LockOwner] = [client.locks] if transaction is None else [client.locks, transaction]
        for owner in owners:
            listed = [~key // 16 if key < 0 else key for key in owner.locked_keys if isinstance(key, int)]
            for key in dict.fromkeys(listed):
                for mode in table.modes_of(key, owner) if not _OID_MAX < key < FIRST_ADVISORY_KEY else ():
                    yield _named_lock(key, sessions[owner], mode, is_granted=True)
    yield from _wait_rows(table, sessions)


def _wait_rows(table: LockTable, sessions: dict[LockOwner, Session]) -> Iterator[LockRow]:
    waited_for: dict[LockOwner, None] = {}
    for owner, session in sessions.items():
        waiter = owner.waiter
        if waiter is None:
            continue
        if isinstance(waiter.key, int):
            if not isinstance(owner, RemoteOwner):  # Its own node has the same entry.
                yield _named_lock(waiter.key, session, waiter.strength or ROW_EXCLUSIVE, is_granted=False)
            continue
        for holder in table.blockers(waiter.key, owner, waiter.strength):
            if holder in sessions:
                waited_for[holder] = None
                yield _transaction(holder, session, is_granted=False)
    for holder in waited_for:
        yield _transaction(holder, sessions[holder], is_granted=True)


def _named_lock(key: int, session: Session, mode: int, *, is_granted: bool) -> LockRow:
    """Return the pg_locks row for a lock on a relation, or for an advisory lock."""
    state = session.process_id, PG_LOCKS_NAMES[mode], is_granted, None if is_granted else session.waits_since_us
    if key >= FIRST_ADVISORY_KEY:
        return LockRow("advisory", *advisory_fields(key), *state)
    return LockRow("relation", session.database, None, None, None, *state, relation=key)


def _transaction(holder: LockOwner, session: Session, *, is_granted: bool) -> LockRow:
    """Return the pg_locks row for a lock that `session` holds or awaits on the holder's transaction ID."""
    mode, since = ("ExclusiveLock", None) if is_granted else ("ShareLock", session.waits_since_us)
    process_id, number = session.process_id, holder.txid
    return LockRow("transactionid", None, None, None, None, process_id, mode, is_granted, since, transactionid=number)
