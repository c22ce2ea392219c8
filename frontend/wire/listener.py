"""The PostgreSQL listener: accepts and limits connections, holds their shared state, and drains them at shutdown."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import cast

from frontend.errors import SqlError
from frontend.wire.auth.admission import Authenticator
from frontend.wire.cancellation import CancelRegistry
from frontend.wire.client_encoding import Channel
from frontend.wire.codec import messages
from frontend.wire.codec.limits import WireLimits
from frontend.wire.codec.messages import admin_shutdown
from frontend.wire.connection import PostgresConnection
from frontend.wire.handover import Client
from frontend.wire.handshakes import Handshakes
from frontend.wire.keepalive import enable_keepalive
from frontend.wire.partial_messages import IncompleteMessages
from frontend.wire.session_contract import SessionFactory, Startup
from frontend.wire.startup import StartupHandler
from frontend.wire.tls import ServerTls, TlsChannel
from frontend.wire.write_batching import WriteBatcher
from journal.pending_connections import PendingConnections

logger = logging.getLogger(__name__)

BACKLOG = 4096
"""Length of the kernel's accept queue, capped by net.core.somaxconn.

A client that finds the queue full has to retry a second later.
"""


class Listener:
    """The owner of all PostgreSQL connections of a node.

    Args:
        factory: Creates the session of an authenticated connection.
        admission: The authentication rules. None: the defaults, which trust all clients on this machine.
        awaits_roles: Called before authentication with a callback. It returns True if this node's role data may be
            stale, and then runs the callback within a bounded time. It returns False if there is nothing to wait for.
        tls: The TLS configuration. None refuses TLS.
        registry: The cancel keys of this node.
        limits: Buffer, timeout and connection limits.
        busy_poll_seconds: How long the event loop polls instead of sleeping after activity; 0 disables busy polling.
        cluster_id: The identifier that clients may give as `amzn-cluster-id`, or "".

    Attributes:
        admitted_count: The number of clients that have authenticated so far.
        hand_over: Passes a copy of an accepted socket to another process of the node, or returns False.
        leave: The argument of `PostgresConnection.drain` at shutdown.
        share_count: Takes the number of this listener's sessions at each change, and returns that of the whole node.
    """

    def __init__(
        self,
        factory: SessionFactory,
        *,
        admission: Authenticator | None = None,
        awaits_roles: Callable[[Callable[[], None]], bool] = lambda done: False,
        tls: ServerTls | None = None,
        registry: CancelRegistry | None = None,
        limits: WireLimits | None = None,
        busy_poll_seconds: float = 0.0,
        cluster_id: str = "",
    ) -> None:
        self.cluster_id = cluster_id
        self.admitted_count = 0
        self.hand_over: Callable[[socket.socket], bool] | None = None
        self.leave: Callable[[PostgresConnection], None] | None = None
        self.share_count: Callable[[int], int] = lambda count: count
        self.factory = factory
        self.admission = admission or Authenticator()
        self.awaits_roles = awaits_roles
        self.tls = tls
        self.registry = registry or CancelRegistry()
        self.limits = limits or WireLimits()
        self.connections: set[PostgresConnection] = set()
        self.draining = False
        self._busy_poll_seconds = busy_poll_seconds
        self._write_batcher: WriteBatcher | None = None
        self.handshakes = Handshakes()
        self._incomplete = IncompleteMessages(self.limits.incomplete_bytes_max)
        self.pending_connections = PendingConnections(
            self.limits.authenticating_count_max,
            self.limits.authenticating_address_count_max,
            self.limits.authentication_seconds_max,
        )
        self._servers: list[asyncio.Server] = []
        self._shares_port = False
        self._all_left = asyncio.Event()

    async def start(self, host: str, port: int, *, shared: bool = False) -> int:
        """Listen on TCP and return the port, which the kernel chooses if `port` is 0.

        Args:
            shared: Share the port with other processes on this host (SO_REUSEPORT); the kernel distributes the clients.
        """
        self._shares_port = shared
        server = await asyncio.get_running_loop().create_server(
            self._accepted, host, port, backlog=BACKLOG, reuse_port=shared or None
        )
        self._servers.append(server)
        return int(server.sockets[0].getsockname()[1])

    async def start_unix(self, path: str) -> None:
        """Listen on a Unix socket. libpq expects the path <directory>/.s.PGSQL.<port>."""
        loop = asyncio.get_running_loop()
        server = await loop.create_unix_server(self._accepted, path, backlog=BACKLOG)
        Path(path).chmod(0o777)  # as in PostgreSQL, pg_hba.conf and the directory's permissions control access
        self._servers.append(server)

    def _accepted(self) -> asyncio.Protocol:
        return StartupHandler(self) if self.hand_over is None or self.draining else _HandOver(self, self.hand_over)

    async def adopt(
        self, accepted: socket.socket, client: Client | None, on_login: Callable[[], None] = lambda: None
    ) -> None:
        """Serve a connection that another process has accepted. `client` is None if the socket is the client's own."""
        await asyncio.get_running_loop().connect_accepted_socket(
            lambda: StartupHandler(self, client, on_login), accepted
        )

    async def drain(self, seconds_max: float) -> int:
        """Shut down gracefully and return the number of connections that had to be interrupted.

        New connections are rejected with 57P03. Each existing connection is closed with 57P01 as soon as it has no open
        transaction, or after `seconds_max` at the latest. Listening stops afterward, or immediately if other processes
        listen on the same port.
        """
        self.draining = True
        if self._shares_port:
            self._stop_listening()
        for connection in list(self.connections):
            connection.drain(self.leave)
        interrupted = 0
        if self.connections:
            self._all_left.clear()
            try:
                await asyncio.wait_for(self._all_left.wait(), seconds_max)
            except TimeoutError:
                interrupted = len(self.connections)
                for connection in list(self.connections):
                    connection.terminate(admin_shutdown())
                try:
                    await asyncio.wait_for(self._all_left.wait(), self.limits.close_seconds_max + 1)
                except TimeoutError:
                    logger.warning("%d connections did not close", len(self.connections))
        self._stop_listening()
        return interrupted

    def _stop_listening(self) -> None:
        """Stop accepting connections."""
        for server in self._servers:
            server.close()

    # --- called by connections ------------------------------------------------------------------------------------

    def admit(
        self, transport: asyncio.Transport, channel: TlsChannel | None, startup: Startup, already_received: bytes
    ) -> None:
        """Create the connection and session of an authenticated client, or reject it with 53300 if full."""
        self.open(transport, channel, startup, self.factory, already_received)

    def open(
        self,
        transport: asyncio.Transport,
        channel: Channel | None,
        startup: Startup,
        factory: SessionFactory,
        already_received: bytes = b"",
    ) -> PostgresConnection:
        """Do the work of `admit` with any factory. Return the connection, which is closed if it was rejected."""
        self.admitted_count += 1
        process_id, secret = self.registry.allocate()
        if self._write_batcher is None:
            self._write_batcher = WriteBatcher(asyncio.get_running_loop(), self._busy_poll_seconds)
        connection = PostgresConnection(
            transport,
            replace(startup, process_id=process_id),
            secret,
            self.registry,
            self.limits,
            channel,
            self._lost,
            self._write_batcher,
            self._incomplete,
        )
        self.connections.add(connection)
        enable_keepalive(transport)
        refusal = self._connection_limit_error(startup.user)
        if refusal:
            transport.set_protocol(connection)
            connection.terminate(SqlError("53300", refusal, severity="FATAL"))
            return connection
        connection.send(messages.AUTHENTICATION_OK)
        connection.start(factory, already_received)
        return connection

    def _connection_limit_error(self, user: str) -> str:
        """Return PostgreSQL's error message if the newly added connection exceeds a limit, otherwise ""."""
        free = self.limits.connection_count_max - self.share_count(len(self.connections))
        if free < 0:
            return "sorry, too many clients already"
        if free < self.limits.superuser_reserved_count and not self.admission.roles.is_superuser(user):
            return "remaining connection slots are reserved for roles with the SUPERUSER attribute"
        return ""

    def flush(self) -> None:
        """Write pending replies now instead of in the next event loop iteration.

        Hot path: runs after every commit.
        """
        if self._write_batcher is not None:
            self._write_batcher.flush()

    def _lost(self, connection: PostgresConnection) -> None:
        self.connections.discard(connection)
        self.share_count(len(self.connections))
        if self._write_batcher is not None:
            self._write_batcher.forget(connection)
        if not self.connections:
            self._all_left.set()


class _HandOver(asyncio.Protocol):
    """The protocol of a new connection until it is decided which process serves it. It reads nothing."""

    def __init__(self, listener: Listener, hand_over: Callable[[socket.socket], bool]) -> None:
        self._listener = listener
        self._hand_over = hand_over

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        if self._hand_over(transport.get_extra_info("socket")):
            cast(asyncio.Transport, transport).abort()  # this closes only this process's descriptor
        else:
            transport.set_protocol(handler := StartupHandler(self._listener))
            handler.connection_made(transport)
