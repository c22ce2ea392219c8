"""The PostgreSQL listener: accepts connections, counts them, keeps what they share, and drains them at the end."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from frontend.errors import SqlError
from frontend.wire.auth.admission import Admission
from frontend.wire.cancellation import CancelRegistry
from frontend.wire.codec import messages
from frontend.wire.codec.limits import WireLimits
from frontend.wire.codec.messages import admin_shutdown
from frontend.wire.connection import PostgresConnection
from frontend.wire.handshakes import Handshakes
from frontend.wire.keepalive import watch
from frontend.wire.partial_messages import IncompleteMessages
from frontend.wire.session_contract import SessionFactory, Startup
from frontend.wire.startup import ClientStart
from frontend.wire.tls import ServerTls, TlsChannel
from frontend.wire.write_batching import LoopTurn
from journal.pending_connections import Strangers

logger = logging.getLogger(__name__)

BACKLOG = 4096
"""Connections that the kernel keeps until they are accepted, if net.core.somaxconn is not less. A client that comes when there are more has to
try again a second later."""


class Listener:
    """All PostgreSQL connections of a node.

    Args:
        factory: makes the session of an authenticated connection.
        admission: who may come in, and how; None: everybody on this machine.
        awaits_roles: asked before a client is authenticated (who it is, what to call): True, and the callback comes later and in bounded
            time, where this node may lack what others know of the roles; False where there is nothing to wait for.
        tls: None refuses TLS.
        registry: cancel keys, with the node's number.
        limits: bounds.
        busy_poll_seconds: see turn.LoopTurn; 0 for none.
    """

    def __init__(
        self,
        factory: SessionFactory,
        *,
        admission: Admission | None = None,
        awaits_roles: Callable[[Startup, Callable[[], None]], bool] = lambda startup, done: False,
        tls: ServerTls | None = None,
        registry: CancelRegistry | None = None,
        limits: WireLimits | None = None,
        busy_poll_seconds: float = 0.0,
    ) -> None:
        self.factory = factory
        self.admission = admission or Admission()
        self.awaits_roles = awaits_roles
        self.tls = tls
        self.registry = registry or CancelRegistry()
        self.limits = limits or WireLimits()
        self.connections: set[PostgresConnection] = set()
        self.draining = False
        self._busy_poll_seconds = busy_poll_seconds
        self._turn: LoopTurn | None = None
        self.handshakes = Handshakes()
        self._incomplete = IncompleteMessages(self.limits.incomplete_bytes_max)
        self.strangers = Strangers(
            self.limits.authenticating_count_max,
            self.limits.authenticating_address_count_max,
            self.limits.authentication_seconds_max,
        )
        self._servers: list[asyncio.Server] = []
        self._shares_port = False
        self._all_left = asyncio.Event()

    async def start(self, host: str, port: int, *, shared: bool = False, passed: socket.socket | None = None) -> int:
        """Listen on TCP; returns the port (for port 0, the one that was chosen). `shared`: with other processes of this host, over which
        the kernel spreads the clients. `passed`: on this socket instead, which somebody else keeps when this listener ends."""
        self._shares_port = shared or passed is not None
        loop = asyncio.get_running_loop()
        if passed is not None:
            server = await loop.create_server(lambda: ClientStart(self), sock=passed, backlog=BACKLOG)
        else:
            server = await loop.create_server(
                lambda: ClientStart(self), host, port, backlog=BACKLOG, reuse_port=shared or None
            )
        self._servers.append(server)
        return int(server.sockets[0].getsockname()[1])

    async def start_unix(self, path: str) -> None:
        """Listen on a Unix socket; libpq expects the path <directory>/.s.PGSQL.<port>."""
        loop = asyncio.get_running_loop()
        server = await loop.create_unix_server(lambda: ClientStart(self), path, backlog=BACKLOG)
        Path(path).chmod(0o777)  # as PostgreSQL's: the access rules say who may come in, and the directory who may ask
        self._servers.append(server)

    async def drain(self, seconds_max: float) -> int:
        """Refuse new connections (57P03); end each one (57P01) when it has no open transaction, and all after
        `seconds_max`; then stop listening, at once where others listen on the same port.

        Returns:
            How many had to be interrupted.
        """
        self.draining = True
        if self._shares_port:
            self.stop_listening()
        for connection in list(self.connections):
            connection.drain()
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
        self.stop_listening()
        return interrupted

    def stop_listening(self) -> None:
        """Accept no more connections."""
        for server in self._servers:
            server.close()

    # --- what connections use -------------------------------------------------------------------------------------

    def admit(
        self, transport: asyncio.Transport, channel: TlsChannel | None, startup: Startup, already_received: bytes
    ) -> None:
        """Give an authenticated client its connection and session."""
        process_id, secret = self.registry.allocate()
        if self._turn is None:
            self._turn = LoopTurn(asyncio.get_running_loop(), self._busy_poll_seconds)
        connection = PostgresConnection(
            transport,
            replace(startup, process_id=process_id),
            secret,
            self.registry,
            self.limits,
            channel,
            self._lost,
            self._turn,
            self._incomplete,
        )
        self.connections.add(connection)
        watch(transport)
        refusal = self._no_room(startup.user)
        if refusal:
            transport.set_protocol(connection)
            connection.terminate(SqlError("53300", refusal, severity="FATAL"))
            return
        connection.send(messages.AUTHENTICATION_OK)
        connection.start(self.factory, already_received)

    def _no_room(self, user: str) -> str:
        """Why the connection that has just been added is one too many, in PostgreSQL's words; "" if it is not."""
        free = self.limits.connection_count_max - len(self.connections)
        if free < 0:
            return "sorry, too many clients already"
        if free < self.limits.superuser_reserved_count and not self.admission.roles.is_superuser(user):
            return "remaining connection slots are reserved for roles with the SUPERUSER attribute"
        return ""

    def flush(self) -> None:
        """Write the replies that are ready now, not in the next turn of the loop. HOT: after every commit."""
        if self._turn is not None:
            self._turn.flush()

    def _lost(self, connection: PostgresConnection) -> None:
        self.connections.discard(connection)
        if self._turn is not None:
            self._turn.forget(connection)
        if not self.connections:
            self._all_left.set()
