"""pg_locks and pg_blocking_pids(), for all nodes of the cluster.

Each node reports the relation and advisory locks of its own sessions, and the waits in its own lock table. Those
include the waits of other nodes' sessions for its sessions (`frontend.locks.token_table`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from frontend.evaluation.system_information import LockRow
from frontend.locks.modes import PG_LOCKS_NAMES, ROW_EXCLUSIVE
from frontend.locks.table import FIRST_ADVISORY_KEY, LockOwner, LockTable, Waiter
from frontend.locks.token_table import OrderedWaiter, RemoteOwner
from frontend.services.region import ANSWER_SECONDS_MAX
from frontend.session.state.advisory_locks import advisory_fields
from frontend.session.state.client import Client, clients_of
from frontend.session.state.region_requests import ClusterReports, all_nodes, serve_report, warn_about
from frontend.session.system.activity import ACTIVITY, is_own_process
from journal.channel import Kind

if TYPE_CHECKING:
    from frontend.services.node_state import Services

ROWS_MAX = 20_000
"""The number of locks that a node reports to another."""

PREFETCHED_KEYS_MAX = 5000
"""A node with more locks than this, including those on rows, reports them only to a statement that needs them."""

_LEFT_OUT = "The locks of its sessions, and the waits for those, are left out."
_OID_MAX = _XID_MASK = 0xFFFFFFFF


class Session(NamedTuple):
    """The session of a lock owner in this node's table, and the start of its latest lock wait."""

    process_id: int
    database: int
    waits_since_us: int


class NodeLocks(msgspec.Struct, array_like=True):
    """The locks and waits in one node's table.

    Attributes:
        is_complete: False if rows are missing, because there are too many.
        groups, waits: For each waiting process ID, the sessions that block it, as (index of a group, count). Those are
            the first process IDs of that group. Listing them for each waiter would take quadratic space.
    """

    is_complete: bool
    rows: list[LockRow]
    groups: list[list[int]]
    waits: dict[int, list[tuple[int, int]]]

    def blocking(self, process_id: int) -> list[int]:
        """Return the process IDs that block a session in this table."""
        return [each for group, count in self.waits.get(process_id, ()) for each in self.groups[group][:count]]


_LOCKS = Kind[bool, NodeLocks]("locks and waits")
"""The body says whether the statement is known to need the rows."""


def serve_lock_views(services: Services) -> None:
    """Answer the requests that this module sends from other nodes."""

    def report(needs_rows: bool) -> NodeLocks:
        sessions = sessions_by_owner(services)
        groups, waits = _node_waits(services.row_locks, sessions)
        own = [owner for owner in sessions if not isinstance(owner, RemoteOwner)]
        if not needs_rows and sum([len(owner.locked_keys) for owner in own]) > PREFETCHED_KEYS_MAX:
            return NodeLocks(False, [], groups, waits)
        rows = [*islice(_node_rows(services), ROWS_MAX + 1)]
        return NodeLocks(len(rows) <= ROWS_MAX, rows[:ROWS_MAX], groups, waits)

    serve_report(services, _LOCKS, report)


def prefetch(reports: ClusterReports) -> None:
    """Ask for the sessions and the locks of the other nodes together, because queries often join them."""
    reports.prefetch(ACTIVITY, 0)
    reports.prefetch(_LOCKS, False)


def lock_rows(client: Client, reports: ClusterReports, process_id: int) -> list[LockRow]:
    """Implement `SystemInformation.locks`. As in PostgreSQL, a row lock wait appears as a wait for a transaction ID."""
    others: dict[str, NodeLocks] = {}
    if not _is_running_here(client.services, process_id):
        prefetch(reports)
        others = reports.replies(_LOCKS, False, _LEFT_OUT)
        if not all(node.is_complete for node in others.values()):
            others = reports.replies(_LOCKS, True, _LEFT_OUT)
        truncated = {name for name, node in others.items() if not node.is_complete}
        warn_about(client, truncated, "Its other locks are left out.", f"has more than {ROWS_MAX} locks")
    return _with_current_ids([*_node_rows(client.services), *[row for node in others.values() for row in node.rows]])


def blocking(client: Client, reports: ClusterReports, process_id: int) -> list[int]:
    """Return the sorted process IDs of the sessions that block the given one."""
    if _is_running_here(client.services, process_id):
        return []
    prefetch(reports)
    others = [node.blocking(process_id) for node in reports.replies(_LOCKS, False, _LEFT_OUT).values()]
    return sorted(set(_node_blocking(client.services, process_id)).union(*others))


def describe_own_wait(client: Client, done: Callable[[LockRow, list[int]], None]) -> None:
    """Implement `SystemInformation.describe_own_wait`. It is for the server's log, so the client gets no warning."""
    services, process_id = client.services, client.connection.startup.process_id
    own_rows, own_ahead = [*_node_rows(services)], _node_blocking(services, process_id)

    def describe(others: dict[str, NodeLocks]) -> None:
        rows = _with_current_ids([*own_rows, *[row for node in others.values() for row in node.rows]])
        if awaited := next((row for row in rows if row.process_id == process_id and not row.granted), None):
            done(awaited, sorted(set(own_ahead).union(*[node.blocking(process_id) for node in others.values()])))

    services.region.ask_all(_LOCKS, True, describe, seconds_max=ANSWER_SECONDS_MAX, among=all_nodes(client))


def _is_running_here(services: Services, process_id: int) -> bool:
    """Check whether a process ID is this node's and waits for no lock. No other node then knows anything about it."""
    if not is_own_process(services, process_id):
        return False
    client = next((each for each in clients_of(services) if each.connection.startup.process_id == process_id), None)
    if client is None:
        return True
    transaction = client.block.transaction
    return not client.lock_wait.kind and client.locks.waiter is None and not (transaction and transaction.waiter)


def _with_current_ids(rows: list[LockRow]) -> list[LockRow]:
    """Shorten transaction IDs to 32 bits, and show each session's newest, which SQL may just have asked for."""
    held = sorted([(row.transactionid, row.process_id) for row in rows if row.transactionid and row.granted])
    newest = {process_id: txid for txid, process_id in held}
    shown = {txid: newest[process_id] & _XID_MASK for txid, process_id in held}
    renumbered = [  # The holder's own row may be beyond `ROWS_MAX`.
        row._replace(transactionid=shown.get(txid, txid & _XID_MASK)) for row in rows if (txid := row.transactionid)
    ]
    return [row for row in rows if not row.transactionid] + [*dict.fromkeys(renumbered)]


def _node_blocking(services: Services, process_id: int) -> list[int]:
    sessions = sessions_by_owner(services)
    waiters = [owner.waiter for owner, session in sessions.items() if session.process_id == process_id]
    ahead = [other for waiter in waiters if waiter is not None for other in services.row_locks.ahead_of(waiter)]
    return [sessions[other].process_id for other in ahead if other in sessions]


def _node_waits(
    table: LockTable, sessions: dict[LockOwner, Session]
) -> tuple[list[list[int]], dict[int, list[tuple[int, int]]]]:
    """Return `groups` and `waits` of `NodeLocks`, which give the same result as `_node_blocking` for each waiter."""
    groups: list[list[int]] = []
    waits: dict[int, list[tuple[int, int]]] = {}
    holder_groups: dict[tuple[int, ...], int] = {}
    for key, queue in table.queues.items():
        # `Waiter.waits_behind` looks only at these two attributes of the earlier waiter, so one stands for its group.
        earlier: dict[tuple[int, bool], tuple[Waiter, int]] = {}
        for waiter in queue:
            if (session := sessions.get(waiter.transaction)) is None:
                continue  # a background job
            blockers = table.blockers(key, waiter.transaction, waiter.strength)
            holders = tuple([sessions[each].process_id for each in blockers if each in sessions])
            if holder_groups.setdefault(holders, len(groups)) == len(groups):
                groups.append([*holders])
            ahead = [holder_groups[holders]]
            ahead += [group for other, group in earlier.values() if waiter.waits_behind(other)]
            if waiter.transaction.waiter is waiter:
                waits.setdefault(session.process_id, []).extend([(group, len(groups[group])) for group in ahead])

            _, own_group = earlier.setdefault((waiter.strength, waiter.is_upgrade), (waiter, len(groups)))
            if own_group == len(groups):
                groups.append([])
            groups[own_group].append(session.process_id)
    return groups, waits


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
    yield from _wait_rows(table, sessions)  # These come first, so that they are among the `ROWS_MAX`.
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
