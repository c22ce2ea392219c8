"""Tracks and limits HTTP connections, so that no client can lock out the others.

Every accepted connection counts as a pending connection (`journal.pending_connections`), and each request resets its
idle timeout. Most connections stay pending until they close. A connection that has authenticated for the change stream
or a SQL session is exempted by `mark_authenticated` until its handler returns. This is needed because aiohttp limits
neither the number of connections nor the time until the first request.

Input reaches aiohttp in slices (`frontend.http.pacing`), and the socket is not read while any of it waits. Input also
waits behind a request whose handler has not started, so pipelined requests stay in the kernel's buffer.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple, cast

from aiohttp import EMPTY_PAYLOAD, StreamReader, web

from frontend.errors import SqlError
from frontend.http.pacing import InputPacer
from frontend.http.tls import TlsTransport
from frontend.wire.handover import Client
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
SLICE_BYTES = 4 << 10
HEAD_BYTES_MAX = 32 << 10
"""Limit on a request's URL and headers together, give or take a slice. aiohttp allows 128 headers of 8 KiB each."""
OUTPUT_COPIES = 2
"""How often output is in memory until it is sent: as the handler wrote it, and as framed or encrypted."""
PEER_ENDPOINT = "peer_endpoint"
"""The name of `Client.endpoint` in the `get_extra_info` of a request's transport."""
SOCKET_TRANSPORT = "socket_transport"
"""The same for the transport that reads the socket."""

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


class HandedOver(NamedTuple):
    """A client of `boreal serve`.

    Attributes:
        logging_in: The connections that a cluster waits for before it sleeps. This one counts among them until its
            first request has authenticated or ended.
        on_login: Called when a request has logged in for the first time.
    """

    client: Client
    logging_in: PendingConnections
    on_login: Callable[[], None]


class HttpConnections:
    """The open connections of the HTTP port.

    Attributes:
        tls: Configuration for connections that start with a TLS handshake, or None if TLS is disabled. Plain HTTP is
            always served.
        repeated_login_count: The number of logins on connections that had logged in before.
    """

    def __init__(self, tls: ServerTls | None, count_max: int) -> None:
        self.tls = tls
        self.pending = PendingConnections(count_max, ADDRESS_COUNT_MAX, SILENT_SECONDS_MAX)
        self.incomplete = IncompleteMessages(INCOMPLETE_BYTES_MAX)
        self.handshakes = Handshakes()
        self.pacer = InputPacer()
        self.present: dict[asyncio.Protocol, HttpConnection] = {}
        self.repeated_login_count = 0

    def install(self, application: web.Application) -> None:
        """Track the requests of `application`, whose connections must come from `admit`."""
        application[CONNECTIONS] = self
        application.middlewares.insert(0, self._track_request)
        application.on_response_prepare.append(self._track_response)

    def admit(self, handler: web.RequestHandler, handed_over: HandedOver | None = None) -> HttpConnection:
        """Return the protocol for a new connection, wrapping the aiohttp `handler`."""
        return HttpConnection(handler, self, handed_over)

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

    def note_login(self, request: web.Request) -> None:
        """Record that a request has logged in."""
        if (connection := self.present.get(request.protocol)) is not None:
            self.repeated_login_count += connection.has_logged_in
            connection.note_login()

    def release_input(self, request: web.Request, size_bytes: int) -> None:
        """Stop counting input as held before its request ends, because the handler has passed it on."""
        if (connection := self.present.get(request.protocol)) is not None:
            connection.fed_bytes = max(0, connection.fed_bytes - size_bytes)

    @web.middleware
    async def _track_request(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        connection, transport = self.present.get(request.protocol), request.transport
        if connection is None or transport is None:  # the client gave up while this node was paused or busy
            return web.Response(status=408)
        connection.begin_request(request)
        try:
            response = await handler(request)
            connection.has_result = connection.is_authenticated and response.status == 200
            if connection.is_authenticated and len(self.pending) >= self.pending.count_max // 2:
                response.force_close()  # the client could lose its next request to an eviction
        except ConnectionError:
            if not transport.is_closing():
                raise
            return web.Response(status=408)  # aiohttp would log a traceback
        finally:
            connection.end_request()
        return response

    async def _track_response(self, request: web.Request, response: web.StreamResponse) -> None:
        if (connection := self.present.get(request.protocol)) is not None:
            connection.begin_response(request, response)


CONNECTIONS = web.AppKey("connections", HttpConnections)


class HttpConnection(asyncio.Protocol):
    """One HTTP connection. It counts against the connection limits, terminates TLS and passes requests to aiohttp."""

    _transport: asyncio.Transport  # from `connection_made` on

    def __init__(
        self, handler: web.RequestHandler, connections: HttpConnections, handed_over: HandedOver | None
    ) -> None:
        self._handed_over = handed_over
        self.endpoint = handed_over.client.endpoint if handed_over else None
        self.has_result = False  # the last request has authenticated and succeeded
        self.has_logged_in = False
        self._connections = connections
        self._handler = handler
        self._channel: TlsChannel | None = None
        self._is_served = self._has_keepalive = False
        self._address: str | None = None  # None unless the connection is open
        self._input = bytearray()  # decrypted, and not yet fed to aiohttp
        self._is_paused = self._awaits_handler = self._is_websocket = False
        self._body: StreamReader = EMPTY_PAYLOAD
        self._head_bytes = 0
        self.fed_bytes = 0  # since the end of the last request, unless released
        self._on_lost: Callable[[], object] | None = None
        self._stalled_bytes = 0  # as of the pause, because a buffer is freed only when all of it is sent
        self.handler_bytes: Callable[[], int] = int

    @property
    def held_bytes(self) -> int:
        """Estimate the memory that closing the connection would free."""
        return len(self._input) + self.fed_bytes + OUTPUT_COPIES * self._stalled_bytes + self.handler_bytes()

    @property
    def is_authenticated(self) -> bool:
        """Check whether the connection is exempt from the limits on unauthenticated connections."""
        return self._on_lost is not None

    @property
    def is_sending_result(self) -> bool:
        """Check whether part of an authenticated client's response is still in this process."""
        return self.has_result and self._transport.get_write_buffer_size() > 0

    @property
    def is_idle_websocket(self) -> bool:
        """Check whether this is an authenticated WebSocket without buffered input or output."""
        return (
            self._is_websocket
            and self.is_authenticated
            and not (self._input or self._transport.get_write_buffer_size())
        )

    def begin_request(self, request: web.Request) -> None:
        """Reset the idle timeout, and accept the request's body."""
        self._connections.pending.advance(self._transport)
        self._body, self._head_bytes, self.has_result = request.content, 0, False
        self._awaits_handler = self._has_queued_request()
        self._regulate()

    def begin_response(self, request: web.Request, response: web.StreamResponse) -> None:
        """Accept the input that follows a request for an upgrade, which `response` grants or refuses."""
        self._body = request.content  # aiohttp refuses an unknown Expect header without `begin_request`.
        self._is_websocket = isinstance(response, web.WebSocketResponse)
        self._awaits_handler = not self._is_websocket and self._has_queued_request()
        self._regulate()

    def end_exemption(self) -> None:
        """Undo `mark_authenticated`, if it is in effect."""
        if self.is_authenticated and self._address is not None:
            self._connections.pending.enter(self._transport, self._address)
        self._on_lost = None

    def end_request(self) -> None:
        """Apply the limits again, also to a closing connection, which stays open until the client reads its output."""
        self.end_exemption()
        self.handler_bytes, self.fed_bytes = int, 0
        self._end_login()
        self._connections.incomplete.leave(self)

    def set_paused(self, *, is_paused: bool) -> None:
        """Stop or continue feeding aiohttp, at its request."""
        self._is_paused = is_paused
        self._regulate()

    def terminate(self, error: SqlError) -> None:
        """Abort the connection, because it has sent too much (alone or with others) or memory is short."""
        logger.info("closed an HTTP connection: %s", error.detail, extra={"address": self._address})
        self._transport.abort()

    def note_login(self) -> None:
        """Record that a request on this connection has logged in."""
        if self._handed_over is not None and not self.has_logged_in:
            self._handed_over.on_login()
        self.has_logged_in = True

    def mark_authenticated(self, on_lost: Callable[[], object]) -> None:
        """Exempt this connection from the limits on unauthenticated connections, and call `on_lost` when it closes."""
        self._connections.pending.leave(self._transport)
        self._connections.incomplete.leave(self)
        self._on_lost = on_lost
        self._end_login()
        if not self._has_keepalive:
            self._has_keepalive = True
            enable_keepalive(self._transport)

    # ── Transport callbacks ──────────────────────────────────────────────────────────────────────────────────────────

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Count the new connection as unauthenticated. Its first byte will show whether it uses TLS."""
        self._transport = cast(asyncio.Transport, transport)  # uvloop's transports are not subclasses
        client = self._handed_over.client if self._handed_over else None
        self.peer = (client.address, client.port) if client else transport.get_extra_info("peername")
        if self.peer is None:  # The client has already reset the connection.
            self._transport.abort()
            return
        self._address = self.peer[0]
        self._connections.pending.enter(self._transport, self._address)
        if self._handed_over is not None:
            self._handed_over.logging_in.enter(self._transport, self._address)
            assert self._connections.tls is not None
            self._channel = TlsChannel(self._connections.tls.context)
            self._decrypt(self._handed_over.client.received)

    def connection_lost(self, exc: Exception | None) -> None:
        """Unregister the connection after either side has closed it."""
        self._connections.pending.leave(self._transport)
        self._end_login()
        self._address = None
        self._input.clear()
        self._connections.incomplete.leave(self)
        self._connections.present.pop(self._handler, None)
        if self._on_lost is not None:
            self._on_lost()
        if self._is_served:
            self._handler.connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Pass received bytes to aiohttp or to the TLS channel. Handshake work is queued."""
        tls = self._connections.tls
        if self._channel is None and not self._is_served and tls is not None and data[0] == FIRST_BYTE:
            self._channel = TlsChannel(tls.context)
        if self._channel is None:
            self._serve(data)
        elif self._channel.established:
            self._decrypt(data)
        else:
            self._transport.pause_reading()
            self._connections.handshakes.add(partial(self._shake_hands, data))

    def eof_received(self) -> None:
        """Forward the client's end of input to aiohttp."""
        if self._is_served:
            self._handler.eof_received()

    def pause_writing(self) -> None:
        """Notify aiohttp that the write buffer is full."""
        self._stalled_bytes = self._transport.get_write_buffer_size()
        if self._is_served:
            self._handler.pause_writing()

    def resume_writing(self) -> None:
        """Notify aiohttp that the write buffer has drained."""
        self._stalled_bytes = 0
        if self._is_served:
            self._handler.resume_writing()

    # ── Internals ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _end_login(self) -> None:
        if self._handed_over is not None:
            self._handed_over.logging_in.leave(self._transport)

    def _serve(self, data: bytes) -> None:
        if not self._is_served:
            self._is_served = True
            self._connections.present[self._handler] = self
            below = self._transport if self._channel is None else TlsTransport(self._transport, self._channel)
            self._handler.connection_made(cast(asyncio.Transport, _PacedTransport(below, self, self._transport)))
        self._input += data
        if not self.is_authenticated and self.fed_bytes > LONG_BYTES:
            self._connections.incomplete.grow(self, self.fed_bytes + len(self._input))
        self._connections.pacer.add(self._feed)
        self._connections.pacer.run()
        self._regulate()

    def _has_queued_request(self) -> bool:
        # aiohttp has no setting for this. It would queue 32 requests, and 256 KiB behind a request for an upgrade.
        return bool(self._handler._messages or self._handler._message_tail)

    def _can_feed(self) -> bool:
        return bool(self._input) and not (self._is_paused or self._awaits_handler or self._transport.is_closing())

    def _feed(self) -> bool:
        """Pass one slice to aiohttp if it can take one. Return whether to call again."""
        if not self._can_feed():
            return False
        data = bytes(self._input[:SLICE_BYTES])
        del self._input[:SLICE_BYTES]
        self.fed_bytes += len(data)
        if not self._is_websocket and self._body.is_eof():
            if self._head_bytes > HEAD_BYTES_MAX:
                self.terminate(SqlError("54000", "request too long", detail=f"Headers exceed {HEAD_BYTES_MAX} bytes."))
                return False
            self._head_bytes += len(data)
        try:
            self._handler.data_received(data)
        except Exception:  # The event loop would blame the connection that happened to run the pacer.
            logger.exception("could not process HTTP input", extra={"address": self._address})
            self._handler.force_close()
        self._awaits_handler = self._has_queued_request()
        if not self._input:
            self._regulate()
        return bool(self._input)

    def _regulate(self) -> None:
        """Schedule the waiting input, and read from the socket only if there is none."""
        if self._can_feed():
            self._connections.pacer.add(self._feed)
        if self._input or self._is_paused:
            self._transport.pause_reading()
        elif self._channel is not None and self._channel.closed_by_peer:
            self._transport.close()
        else:
            self._transport.resume_reading()

    def _shake_hands(self, data: bytes) -> None:
        if not self._transport.is_closing():
            self._transport.resume_reading()
            self._decrypt(data)

    def _decrypt(self, data: bytes) -> None:
        channel, transport = self._channel, self._transport
        assert channel is not None
        try:
            plain = channel.receive(data)
        except ssl.SSLError as error:
            logger.info("TLS handshake or record refused: %s", error, extra={"address": self._address})
            transport.write(channel.outgoing())
            transport.close()
            return
        transport.write(channel.outgoing())
        if plain:
            self._serve(plain)
        elif channel.closed_by_peer:
            transport.close()


class _PacedTransport:
    """The transport as aiohttp sees it, so that its pauses and those of the connection do not cancel each other."""

    def __init__(self, below: asyncio.Transport, connection: HttpConnection, raw: asyncio.Transport) -> None:
        self._below = below
        self._extra = {"peername": connection.peer, PEER_ENDPOINT: connection.endpoint, SOCKET_TRANSPORT: raw}
        self.write, self.is_closing = below.write, below.is_closing  # hot path
        self.pause_reading = partial(connection.set_paused, is_paused=True)
        self.resume_reading = partial(connection.set_paused, is_paused=False)

    def get_extra_info(self, name: str, default: object = None) -> object:
        return self._extra[name] if name in self._extra else self._below.get_extra_info(name, default)

    def __getattr__(self, name: str) -> object:
        return getattr(self._below, name)
