"""Replication slots and the connections that stream from them: pg_replication_slots and the statistics views."""

from __future__ import annotations

from collections.abc import Iterator

from frontend.evaluation.context import Context
from frontend.sql.system_catalog.registry import Row, rows_of
from frontend.types.datetime import Interval
from frontend.types.network import peer_address
from storage.catalog.objects import READ_ALL_STATS_ROLE_OID


@rows_of("pg_catalog", "pg_replication_slots", from_catalog=False)
def _pg_replication_slots(context: Context) -> Iterator[Row]:
    """Yield all slots in the cluster. `active_pid` may be that of a session on another node."""
    for slot in context.system.replication_slots():
        database = context.authority.objects.get(slot.database)
        yield (
            slot.name, slot.plugin, "logical", slot.database, None if database is None else database.name,
            slot.is_temporary, slot.active_pid is not None, slot.active_pid, None, None, slot.restart_lsn,
            slot.confirmed_lsn, slot.status, slot.safe_bytes, False, slot.status == "lost",
        )  # fmt: skip


@rows_of("pg_catalog", "pg_stat_replication_slots", from_catalog=False)
def _pg_stat_replication_slots(context: Context) -> Iterator[Row]:
    """Yield what this node has sent for each slot since it started.

    The spill and stream counters are 0: nothing is spilled to disk, and no transaction is streamed before it commits.
    """
    for slot in context.system.replication_slots():
        yield (slot.name, 0, 0, 0, 0, 0, 0, slot.transaction_count, slot.byte_count, None)


@rows_of("pg_catalog", "pg_stat_replication", from_catalog=False)
def _pg_stat_replication(context: Context) -> Iterator[Row]:
    """Yield the replication connections and HTTP change streams of the cluster."""
    sees_all = context.principal.has_privileges_of(READ_ALL_STATS_ROLE_OID)
    for sender in [sender for node in context.system.activity() for sender in (*node.senders, *node.streams)]:
        session = sender.session
        role = context.authority.objects.get(session.role)
        who = (session.process_id, session.role, None if role is None else role.name, session.application_name)
        if not sees_all:
            yield (*who, *[None] * 16)
            continue
        lags = [None if lag is None else Interval(0, 0, lag) for lag in sender.lags]
        yield (
            *who, peer_address(session.client_address), None, session.client_port, session.backend_start, None,
            sender.state, *sender.lsns, *lags, 0, "async", sender.reply_time,
        )  # fmt: skip
