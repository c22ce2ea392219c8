"""A PostgreSQL connection that runs in memory on behalf of an HTTP request.

    request handler ──send──▶ Tunnel ──data_received──▶ StartupHandler, then PostgresConnection ──▶ Session
                    ◀─read───        ◀──────write──────

The tunnel is the transport of an ordinary connection of the PostgreSQL listener. Access rules, throttling, connection
limits, cancellation, auditing and draining therefore need no second implementation. The connection sees the address and
the TLS session of the HTTP client.

Login differs in one respect: the server asks for a cleartext password under every rule, and ignores it if the rule
needs none. `@neondatabase/serverless` sends the password without waiting to be asked, and a web page then needs no
SCRAM code. Only a remote client without TLS logs in as it would on the PostgreSQL port.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import Any, cast

from aiohttp import web

from frontend.http.browsers import BROWSERS, is_from_loopback
from frontend.http.connections import CONNECTIONS, PEER_ENDPOINT
from frontend.http.tls import TLS_CHANNEL
from frontend.wire.auth.hba import AccessRule
from frontend.wire.codec import messages
from frontend.wire.listener import Listener
from frontend.wire.session_contract import Startup
from frontend.wire.startup import StartupHandler
from frontend.wire.tls import TlsChannel


class Tunnel(asyncio.Transport):
    """An in-memory transport with backpressure in both directions. The handler must call `abort` when it is done.

    Args:
        request: The request whose client connects. Its HTTP connection must still be open.
        on_login: Called when the client has authenticated.

    Attributes:
        protocol: The server's end of the connection.
        closed: Set when either end has closed the tunnel.
    """

    def __init__(self, listener: Listener, request: web.Request, on_login: Callable[[], None] = lambda: None) -> None:
        super().__init__()
        assert request.transport is not None
        self._below = request.transport
        self._request = request
        self._on_login = on_login
        self._output: list[bytes] = []
        self._output_bytes = 0
        self._output_bytes_high = listener.limits.output_bytes_high
        self._has_output = asyncio.Event()
        self._accepts_input = asyncio.Event()
        self._accepts_input.set()
        self._is_write_paused = False
        self.closed = asyncio.Event()
        self.protocol: asyncio.Protocol = _TunnelStartup(listener, request)
        self.protocol.connection_made(self)

    # ── The client's end ─────────────────────────────────────────────────────────────────────────────────────────────

    async def send(self, data: bytes) -> None:
        """Pass `data` to the server, waiting while its input buffer is full. Do nothing if the tunnel is closed."""
        await self._accepts_input.wait()
        if data and not self.closed.is_set():
            self.protocol.data_received(data)

    async def read(self) -> bytes:
        """Wait for the server's output and return all of it. Return b"" once the tunnel is closed and empty."""
        await self._has_output.wait()
        data = b"".join(self._output)
        self._output.clear()
        self._output_bytes = 0
        if not self.closed.is_set():
            self._has_output.clear()
            if self._is_write_paused:
                self._is_write_paused = False
                self.protocol.resume_writing()
        return data

    # ── The server's end ─────────────────────────────────────────────────────────────────────────────────────────────

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        """Queue `data` for `read`, and pause the server if too much is queued."""
        if data and not self.closed.is_set():
            self._output.append(bytes(data))
            self._output_bytes += len(data)
            self._has_output.set()
            if self._output_bytes > self._output_bytes_high and not self._is_write_paused:
                self._is_write_paused = True
                self.protocol.pause_writing()

    def close(self) -> None:
        """End the session, which stops its statement and rolls back. Queued output can still be read."""
        if not self.closed.is_set():
            self.closed.set()
            self._has_output.set()
            self._accepts_input.set()
            asyncio.get_running_loop().call_soon(self._lose)  # deferred: a session method may be on the stack

    abort = close

    def _lose(self) -> None:
        self.protocol.connection_lost(None)

    def is_closing(self) -> bool:
        """Check whether either end has closed the tunnel."""
        return self.closed.is_set()

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """Hand the tunnel over to the connection of the authenticated client."""
        self.protocol = cast(asyncio.Protocol, protocol)
        self._request.app[CONNECTIONS].note_login(self._request)
        self._on_login()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return information about the HTTP connection, such as the client's address."""
        return self._below.get_extra_info(name, default)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the amount of queued output above which the server is paused until the next `read`."""
        self._output_bytes_high = high or self._output_bytes_high

    def get_write_buffer_size(self) -> int:
        """Return 0, because `close` does not wait for queued output."""
        return 0

    def pause_reading(self) -> None:
        """Make `send` wait."""
        if not self.closed.is_set():
            self._accepts_input.clear()

    def resume_reading(self) -> None:
        """Let `send` continue."""
        self._accepts_input.set()


class _TunnelStartup(StartupHandler):
    """The login of a client whose connection, and its encryption, belong to the HTTP port."""

    def __init__(self, listener: Listener, request: web.Request) -> None:
        super().__init__(listener)
        assert request.transport is not None
        self._outer: TlsChannel | None = request.transport.get_extra_info(TLS_CHANNEL)
        self._is_private = self._outer is not None or is_from_loopback(request)
        self._peer_endpoint = request.transport.get_extra_info(PEER_ENDPOINT)
        self._may_trust = request.app[BROWSERS].knows_host(request)

    @property
    def _encryption(self) -> TlsChannel | None:
        return self._outer

    @property
    def _offered_tls(self) -> None:
        return None

    @property
    def _sends_secret(self) -> bool:
        return self._is_private or super()._sends_secret

    def _begin_authentication(self, startup: Startup, rule: AccessRule) -> None:
        if rule.method == "trust" and not self._may_trust:
            self._rule = rule = replace(rule, method="scram-sha-256")
            self._startup = startup = replace(startup, authentication=rule.method)
        if self._is_private and rule.method in ("trust", "cert"):
            self._listener.admission.require_certificate(rule, startup.client_certificate, startup.user, self._peer[0])
            self._write(messages.AUTHENTICATION_CLEARTEXT_PASSWORD)
        else:
            super()._begin_authentication(startup, rule)

    def _password_message(self, body: bytes) -> None:
        assert self._rule is not None
        if self._rule.method in ("trust", "cert"):
            self._authenticated()
        else:
            super()._password_message(body)
