"""The HTTP port's connections, few enough that none keeps others out.

Everybody is a stranger (`journal.pending_connections`) from accept on, and is heard of with each request. Most stay one to the end; who has logged in to
follow the change stream is `welcome`, and may be silent for as long as he likes. aiohttp itself bounds neither how many connections there are nor
how long one may take for its first request.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Awaitable, Callable
from functools import partial
from typing import cast

from aiohttp import web

from frontend.http.lazy_listener import COUNT_MAX
from frontend.http.tls import TlsTransport
from frontend.wire.handshakes import Handshakes
from frontend.wire.keepalive import watch
from frontend.wire.tls import FIRST_BYTE, ServerTls, TlsChannel
from journal.pending_connections import Strangers

logger = logging.getLogger(__name__)

ADDRESS_COUNT_MAX = 16
SILENT_SECONDS_MAX = 120.0
"""Prometheus keeps its connection between two looks, which by default are a minute apart."""

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


class Visitors:
    """Who is at the port.

    Attributes:
        tls: for connections that begin with it; None: there is none. Plain ones are served in any case.
    """

    def __init__(self, tls: ServerTls | None = None) -> None:
        self.tls = tls
        self.strangers = Strangers(COUNT_MAX, ADDRESS_COUNT_MAX, SILENT_SECONDS_MAX)
        self.handshakes = Handshakes()
        self.present: dict[asyncio.Protocol, Visitor] = {}

    def admit(self, handler: asyncio.Protocol) -> Visitor:
        """The protocol of a connection that `handler` is to serve."""
        return Visitor(handler, self)

    def welcome(self, request: web.Request, on_lost: Callable[[], object]) -> None:
        """Who asks is no stranger any more. `on_lost` is called when the connection ends."""
        visitor = self.present.get(request.protocol)
        if visitor is None:
            on_lost()
        else:
            visitor.welcome(on_lost)

    @web.middleware
    async def notice(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """A middleware: a request has come."""
        visitor = self.present.get(request.protocol)
        if visitor is not None:
            visitor.advance()
        return await handler(request)


VISITORS = web.AppKey("visitors", Visitors)


class Visitor(asyncio.Protocol):
    """One connection: has a place from its beginning to its end, takes TLS off, and leaves the rest to aiohttp."""

    def __init__(self, handler: asyncio.Protocol, visitors: Visitors) -> None:
        self._visitors = visitors
        self._handler = handler
        self._transport: asyncio.Transport | None = None
        self._channel: TlsChannel | None = None
        self._is_served = False
        self._on_lost: Callable[[], object] | None = None

    def advance(self) -> None:
        """A request has come."""
        if self._transport is not None:
            self._visitors.strangers.advance(self._transport)

    def welcome(self, on_lost: Callable[[], object]) -> None:
        """See `Visitors.welcome`."""
        assert self._transport is not None
        self._visitors.strangers.leave(self._transport)
        self._on_lost = on_lost
        watch(self._transport)

    # ── the transport's callbacks ──────────────────────────────────────────────────────────────────────────────────

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Somebody has connected. The first byte tells whether in TLS."""
        self._transport = cast(asyncio.Transport, transport)  # uvloop's transports are not subclasses
        self._visitors.strangers.enter(self._transport, transport.get_extra_info("peername")[0])

    def connection_lost(self, exc: Exception | None) -> None:
        """Gone, or sent away."""
        if self._transport is not None:
            self._visitors.strangers.leave(self._transport)
        self._visitors.present.pop(self._handler, None)
        if self._on_lost is not None:
            self._on_lost()
        if self._is_served:
            self._handler.connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Bytes of a request, or of TLS."""
        assert self._transport is not None
        tls = self._visitors.tls
        if self._channel is None and not self._is_served and tls is not None and data[0] == FIRST_BYTE:
            self._channel = TlsChannel(tls.context)
        if self._channel is None:
            self._serve(self._transport, data)
        elif self._channel.established:
            self._decrypt(data)
        else:
            self._transport.pause_reading()
            self._visitors.handshakes.add(partial(self._shake_hands, data))

    def eof_received(self) -> bool | None:
        """The client sends no more."""
        return self._handler.eof_received() if self._is_served else None

    def pause_writing(self) -> None:
        """The client does not read."""
        if self._is_served:
            self._handler.pause_writing()

    def resume_writing(self) -> None:
        """The client reads again."""
        if self._is_served:
            self._handler.resume_writing()

    # ── inside ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _serve(self, transport: asyncio.Transport, data: bytes) -> None:
        if not self._is_served:
            self._is_served = True
            self._visitors.present[self._handler] = self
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
