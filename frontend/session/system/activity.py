"""The rows of the cluster's sessions in pg_stat_activity and related views, and signals to those sessions.

Nothing is replicated. A statement asks the other nodes when it needs their sessions, and applies the privilege rules
itself, so the same rules hold for the sessions of all nodes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from frontend.errors import SqlError
from frontend.evaluation.system_information import NO_SESSION, NodeActivity, SenderRow, SessionRow, SignalName
from frontend.session.state.client import Client, clients_of
from frontend.session.state.clock import POSTGRES_EPOCH_US, postgres_time
from frontend.session.state.region_requests import ClusterReports, all_nodes, ask_region, serve_report
from frontend.wire.cancellation import NODE_SHIFT
from frontend.wire.codec.messages import admin_shutdown
from journal.channel import Kind

if TYPE_CHECKING:
    from frontend.services.node_state import Services

TEXT_CHARACTERS_MAX = 1024
"""The length of a query text that is sent to another node, like PostgreSQL's track_activity_query_size."""

_ANOTHER_NODE = -1
"""The reply to a signal from a node that does not own the process ID."""


class _SignalRequest(msgspec.Struct, array_like=True):
    process_id: int
    name: SignalName | None
    role: int


ACTIVITY = Kind[int, NodeActivity]("activity")
_SIGNAL = Kind[_SignalRequest, int]("signal")


def serve_activity(services: Services) -> None:
    """Answer the requests that other nodes send for this node's sessions."""
    serve_report(services, ACTIVITY, lambda _: _shortened(node_activity(services)))
    services.region.serve(_SIGNAL, lambda link, request, reply: reply(_signal_here(services, request)))


def is_own_process(services: Services, process_id: int) -> bool:
    """Check whether only this node can have a session with this process ID. False for 0."""
    return process_id != 0 and process_id >> NODE_SHIFT == services.backend.node_id


def send_signal(
    client: Client, reports: ClusterReports, process_id: int, name: SignalName | None, role: int
) -> int | None:
    """Implement `SystemInformation.signal`. It may wait, so the statement must run as a task."""
    request = _SignalRequest(process_id, name, role)
    if name == "cancel" and process_id == client.connection.startup.process_id:
        raise SqlError("57014", "canceling statement due to user request")
    found = _signal_here(client.services, request)
    if found == _ANOTHER_NODE:
        reports.forget()
        replies = ask_region(client, _SIGNAL, request, lambda reply: reply != _ANOTHER_NODE, among=all_nodes(client))
        found = max(replies.values(), default=_ANOTHER_NODE)
    return None if found == _ANOTHER_NODE else found


def _signal_here(services: Services, request: _SignalRequest) -> int:
    process_id = request.process_id
    client = next((each for each in clients_of(services) if each.connection.startup.process_id == process_id), None)
    stream = services.sessions.http_streams.get(process_id)
    if client is not None:
        role = client.login.role
    elif stream is not None:
        role = stream.reader.role
    else:
        return NO_SESSION if process_id >> NODE_SHIFT == services.backend.node_id else _ANOTHER_NODE
    if request.name is not None:
        if role != request.role:
            return NO_SESSION  # the process ID was reused after the privilege check
        target = services.sessions.http_streams[process_id] if client is None else client.connection
        if request.name == "cancel":
            target.cancel()
        else:
            if (index := services.index_builds.awaited.get(process_id)) is not None:
                services.index_builds.cancel(index)
            target.terminate(admin_shutdown())
    return role


def node_activity(services: Services, asking: Client | None = None) -> NodeActivity:
    """Describe the clients of this node. `asking` is the session that wants them, if it is one of them."""
    region = services.region
    rows = {client: session_row(client, is_asking=client is asking) for client in clients_of(services)}
    senders = [_sender_row(client, row) for client, row in rows.items() if row.is_sender]
    streams = [stream.row() for stream in services.sessions.http_streams.values()]
    return NodeActivity(services.backend.node_id, region.name, list(rows.values()), senders, streams, region.label)


def _shortened(node: NodeActivity) -> NodeActivity:
    """Bound the texts that clients control, and make them valid UTF-8, which the path of a request may not be."""
    for row in (*node.sessions, *[stream.session for stream in node.streams]):
        row.query = row.query[:TEXT_CHARACTERS_MAX].encode(errors="replace").decode()
        row.application_name = row.application_name[:TEXT_CHARACTERS_MAX]
    return node


def session_row(client: Client, *, is_asking: bool) -> SessionRow:
    """Describe a session. `is_asking` means that its own statement wants the row."""
    startup, entry = client.connection.startup, client.block.commit.registration
    busy = is_asking or client.tasks.running or client.sender is not None
    state = (
        "active"
        if busy
        else {"I": "idle", "T": "idle in transaction"}.get(client.block.state.status, "idle in transaction (aborted)")
    )

    began_us = postgres_time(client.statement_began)
    transaction_us = began_us if busy and client.sender is None else None
    if client.block.state.in_block:
        transaction_us = client.context.transaction_timestamp
        began_us = max(began_us, transaction_us)  # BEGIN reads the clock itself

    # The end of a statement is recorded only if it has run as a task. Any other takes no noticeable time.
    has_ended_later = not busy and client.tasks.ended_at > client.statement_began
    changed_us = max(began_us, postgres_time(client.tasks.ended_at)) if has_ended_later else began_us

    return SessionRow(
        startup.process_id,
        client.context.login_role_oid,
        client.login.database,
        client.settings.get("application_name") or "",
        startup.client_address,
        startup.client_port,
        client.started_us,
        transaction_us,
        began_us,
        changed_us,
        state,
        client.current_sql,
        (startup.tls_version, startup.tls_cipher, startup.tls_cipher_bits),
        bool(startup.replication),
        client.lock_wait.kind,
        startup.client_certificate,
        client.workers.is_waiting(client.tasks),
        client.throttle.is_waiting,
        client.tasks.is_waiting_for_read,
        startup.server_address,
        startup.server_port,
        startup.principal,
        entry.txid & 0xFFFFFFFF if entry is not None and entry.txid and not entry.has_ended else None,
    )


def _sender_row(client: Client, session: SessionRow) -> SenderRow:
    sender = client.sender
    if sender is None:
        return SenderRow(session, "startup", (None,) * 4, (None,) * 3, None)
    lags = [lag.seconds for lag in (sender.write_lag, sender.flush_lag, sender.replay_lag)]
    written, flushed, replayed = [None if seconds is None else round(seconds * 1e6) for seconds in lags]
    return SenderRow(
        session,
        "streaming" if sender.is_at_end else "catchup",
        (sender.sent_lsn, sender.written_lsn, sender.flushed_lsn, sender.replayed_lsn),
        (written, flushed, replayed),
        sender.replied_us - POSTGRES_EPOCH_US if sender.replied_us else None,
    )
