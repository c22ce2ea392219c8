"""Tracks and limits HTTP connections, so that no client can lock out the others.

Every accepted connection counts as a pending connection (`journal.pending_connections`), and each request resets its
idle timeout. Most connections stay pending until they close. A connection that has authenticated for the change stream
is exempted by `mark_authenticated` and can stay idle indefinitely. So is one that has a SQL session, for as long as the
session lasts. This is needed because aiohttp limits neither the number of connections nor the time until the first
request.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Awaitable, Callable
from functools import partial
from typing import cast

from aiohttp import web

from frontend.errors import SqlError
from frontend.http.tls import TlsTransport
from frontend.wire.handshakes import Handshakes
from frontend.wire.keepalive import enable_keepalive
from frontend.wire.partial_messages import LONG_BYTES, IncompleteMessages
from frontend.wire.tls import FIRST_BYTE, ServerTls, TlsChannel
from journal.pending_connections import PendingConnections

logger = logging.getLogger(__name__)

ADDRESS_COUNT_MAX = 16
SILENT_SECONDS_MAX = 120.0
"""Idle timeout. Prometheus keeps its connection open between scrapes, which are a minute apart by default."""
INCOMPLETE_BYTES_MAX = 64 << 20
"""Limit on the long WebSocket messages that aiohttp buffers for all clients that have not logged in yet."""
OUTPUT_COPIES = 2
"""How often output is in memory until it is sent: as the handler wrote it, and as framed or encrypted."""

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


class HttpConnections:
    """The open connections of the HTTP port.

    Attributes:
        tls: Configuration for connections that start with a TLS handshake, or None if TLS is disabled. Plain HTTP is
            always served.
    """

    def __init__(self, tls: ServerTls | None, count_max: int) -> None:
        self.tls = tls
        self.pending = PendingConnections(count_max, ADDRESS_COUNT_MAX, SILENT_SECONDS_MAX)
        self.incomplete = IncompleteMessages(INCOMPLETE_BYTES_MAX)
        self.handshakes = Handshakes()
        self.present: dict[asyncio.Protocol, HttpConnection] = {}

    def admit(self, handler: asyncio.Protocol) -> HttpConnection:
        """Return the protocol for a new connection, wrapping the aiohttp `handler`."""
        return HttpConnection(handler, self)

    def mark_authenticated(
        self, request: web.Request, on_lost: Callable[[], object], handler_bytes: Callable[[], int] = int
    ) -> None:
        """Exempt the request's connection from the idle timeout and count limits for unauthenticated connections.

        `on_lost` is called when the connection closes, or immediately if it has already closed. `handler_bytes` returns
        the memory that the request holds besides what it has written.
        """
        connection = self.present.get(request.protocol)
        if connection is None:
            on_lost()
        else:
            connection.mark_authenticated(on_lost)
            connection.handler_bytes = handler_bytes

    def mark_unauthenticated(self, request: web.Request, response: web.StreamResponse) -> None:
        """Undo `mark_authenticated`, because the request's session has ended and only `response` remains to be sent.

        If few slots are left, the response closes the connection. The client would otherwise keep it, and could lose
        its next request to an eviction.
        """
        connection = self.present.get(request.protocol)
        if connection is not None:
            connection.mark_unauthenticated()
        if len(self.pending) > self.pending.count_max // 2:
            response.force_close()

    @web.middleware
    async def track_request(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Reset the connection's idle timeout on each request (aiohttp middleware)."""
        if request.transport is None:  # the client gave up while this node was paused or busy
            return web.Response(status=408)
        connection = self.present.get(request.protocol)
        if connection is not None:
            connection.advance()
        return await handler(request)


CONNECTIONS = web.AppKey("connections", HttpConnections)


class HttpConnection(asyncio.Protocol):
    """One HTTP connection. It counts against the connection limits, terminates TLS and passes requests to aiohttp."""

    def __init__(self, handler: asyncio.Protocol, connections: HttpConnections) -> None:
        self._connections = connections
        self._handler = handler
        self._transport: asyncio.Transport | None = None
        self._channel: TlsChannel | None = None
        self._is_served = self._has_keepalive = False
        self._received_bytes = 0  # since the start of the last request, while unauthenticated
        self._on_lost: Callable[[], object] | None = None
        self._stalled_bytes = 0  # as of the pause, because a buffer is freed only when all of it is sent
        self.handler_bytes: Callable[[], int] = int

    @property
    def held_bytes(self) -> int:
        """Estimate the memory that closing the connection would free."""
        return OUTPUT_COPIES * self._stalled_bytes + self.handler_bytes()

    def advance(self) -> None:
        """Reset the idle timeout because a request has arrived."""
        if self._transport is not None:
            self._connections.pending.advance(self._transport)
        self._forget_received()

    def terminate(self, error: SqlError) -> None:
        """Abort the connection, because unauthenticated clients together have sent too much or memory is short."""
        assert self._transport is not None
        logger.info("closed an HTTP connection: %s", error.detail)
        self._transport.abort()

    def mark_authenticated(self, on_lost: Callable[[], object]) -> None:
        """Exempt this connection from the limits on unauthenticated connections, and call `on_lost` when it closes."""
        assert self._transport is not None
        self._connections.pending.leave(self._transport)
        self._forget_received()
        self._on_lost = on_lost
        if not self._has_keepalive:
            self._has_keepalive = True
            enable_keepalive(self._transport)

    def mark_unauthenticated(self) -> None:
        """Apply the limits on unauthenticated connections again."""
        assert self._transport is not None
        if self._on_lost is not None:
            self._on_lost = None
            self._connections.pending.enter(self._transport, self._transport.get_extra_info("peername")[0])

    # ── Transport callbacks ──────────────────────────────────────────────────────────────────────────────────────────

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Count the new connection as unauthenticated. Its first byte will show whether it uses TLS."""
        self._transport = cast(asyncio.Transport, transport)  # uvloop's transports are not subclasses
        if (peer := transport.get_extra_info("peername")) is None:  # The client has already reset the connection.
            self._transport.abort()
        else:
            self._connections.pending.enter(self._transport, peer[0])

    def connection_lost(self, exc: Exception | None) -> None:
        """Unregister the connection after either side has closed it."""
        if self._transport is not None:
            self._connections.pending.leave(self._transport)
        self._forget_received()
        self._connections.present.pop(self._handler, None)
        if self._on_lost is not None:
            self._on_lost()
        if self._is_served:
            self._handler.connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Pass received bytes to aiohttp or to the TLS channel. Handshake work is queued."""
        assert self._transport is not None
        if self._on_lost is None:
            self._received_bytes += len(data)
            if self._received_bytes > LONG_BYTES:
                self._connections.incomplete.grow(self, self._received_bytes)
        tls = self._connections.tls
        if self._channel is None and not self._is_served and tls is not None and data[0] == FIRST_BYTE:
            self._channel = TlsChannel(tls.context)
        if self._channel is None:
            self._serve(self._transport, data)
        elif self._channel.established:
            self._decrypt(data)
        else:
            self._transport.pause_reading()
            self._connections.handshakes.add(partial(self._shake_hands, data))

    def eof_received(self) -> bool | None:
        """Forward the client's end of input to aiohttp."""
        return self._handler.eof_received() if self._is_served else None

    def pause_writing(self) -> None:
        """Notify aiohttp that the write buffer is full."""
        assert self._transport is not None
        self._stalled_bytes = self._transport.get_write_buffer_size()
        if self._is_served:
            self._handler.pause_writing()

    def resume_writing(self) -> None:
        """Notify aiohttp that the write buffer has drained."""
        self._stalled_bytes = 0
        if self._is_served:
            self._handler.resume_writing()

    # ── Internals ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _forget_received(self) -> None:
        self._received_bytes = 0
        self._connections.incomplete.leave(self)

    def _serve(self, transport: asyncio.Transport, data: bytes) -> None:
        if not self._is_served:
            self._is_served = True
            self._connections.present[self._handler] = self
            self._handler.connection_made(transport)
        self._handler.data_received(data)

    def _shake_hands(self, data: bytes) -> None:
        assert self._transport is not None
        if not self._transport.is_closing():
            self._transport.resume_reading()
            self._decrypt(data)

    def _decrypt(self, data: bytes) -> None:
        channel, transport = self._channel, self._transport
        assert channel is not None
        assert transport is not None
        try:
            plain = channel.receive(data)
        except ssl.SSLError as error:
            logger.info("TLS handshake or record refused: %s", error)
            transport.write(channel.outgoing())
            transport.close()
            return
        transport.write(channel.outgoing())
        if plain:
            self._serve(TlsTransport(transport, channel), plain)
        if channel.closed_by_peer:
            transport.close()
