"""Listener for the peer port. Accepts connections one at a time and limits the unauthenticated ones.

    accept ─▶ take a pending slot ─▶ TLS handshake ─▶ handler ──valid hello──▶ slot released
                                                         └── connection ends ─▶

asyncio's own servers expose a connection only after its TLS handshake, so they can neither count nor close connections
that never start one. Peers connect rarely, so one task per connection is cheap.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
from typing import Any

from journal.environment import ConnectionHandler
from journal.frames import PeerReader
from journal.pending_connections import PendingConnections

logger = logging.getLogger(__name__)

PENDING_CONNECTIONS_MAX = 64
PENDING_PER_ADDRESS_MAX = 16
PENDING_SECONDS_MAX = 10.0
_BACKLOG = 128
_SHORTAGE_SECONDS = 0.05
"""How long to wait for a free file descriptor before retrying accept."""


async def accept(listening: socket.socket) -> tuple[socket.socket, Any]:
    """Return the next connection of a non-blocking socket, and its address. Raise OSError.

    `loop.sock_accept` logs an internal error and leaks the connection if one arrives just as its caller is canceled.
    """
    loop, descriptor = asyncio.get_running_loop(), listening.fileno()
    while True:
        with contextlib.suppress(BlockingIOError):
            connected, address = listening.accept()
            connected.setblocking(False)
            return connected, address

        readable = asyncio.Event()
        loop.add_reader(descriptor, readable.set)
        try:
            await readable.wait()
        finally:
            loop.remove_reader(descriptor)


class PeerListener:
    """Accepts peer connections on the listening `sockets` until it is closed."""

    def __init__(self, handler: ConnectionHandler, sockets: list[socket.socket], tls: ssl.SSLContext | None) -> None:
        self.sockets = sockets
        self._handler = handler
        self._tls = tls
        self._is_closed = False
        self._pending = PendingConnections(PENDING_CONNECTIONS_MAX, PENDING_PER_ADDRESS_MAX, PENDING_SECONDS_MAX)
        self._serving: set[asyncio.Task[None]] = set()
        self._accepting = [asyncio.ensure_future(self._accept(each)) for each in sockets]

    def close(self) -> None:
        """Stop accepting and abort unauthenticated connections. Authenticated connections stay open."""
        for task, listening in zip(self._accepting, self.sockets, strict=True):
            task.cancel()
            with contextlib.suppress(OSError):  # already closed
                listening.shutdown(socket.SHUT_RDWR)  # frees the port now, not when the task ends
        self._is_closed = True
        self._pending.close()

    async def _accept(self, listening: socket.socket) -> None:
        with listening:
            while True:
                try:
                    connected, address = await accept(listening)
                except OSError as error:
                    # The client has disconnected, or no file descriptor is free. Other connections wait in the kernel's
                    # backlog.
                    logger.info("could not accept a peer's connection: %s", error)
                    self._pending.displace()
                    await asyncio.sleep(_SHORTAGE_SECONDS)
                    continue
                self.adopt(connected, address[0] if address else "")
                await asyncio.sleep(0)  # A full backlog must not starve Raft.

    def adopt(self, connected: socket.socket, address: str) -> None:
        """Serve an accepted non-blocking socket that comes from the IP address `address`, or "" if it is local."""
        if self._is_closed:
            connected.close()
            return

        # The slot is taken before the handshake, so that a connection that never starts one can be evicted.
        connection = _Accepted(connected)
        self._pending.enter(connection, address)

        # The event loop holds only a weak reference to a task.
        task = asyncio.ensure_future(self._serve(connection, address))
        self._serving.add(task)
        task.add_done_callback(self._serving.discard)

    async def _serve(self, connection: _Accepted, address: str) -> None:
        """Wrap a socket in streams, complete the TLS handshake, and run the handler."""
        loop = asyncio.get_running_loop()

        # The handler calls `introduced` when the peer has authenticated, which frees the slot.
        reader = PeerReader(loop=loop)
        reader.introduced = lambda: self._pending.leave(connection)
        accepted: asyncio.Future[asyncio.StreamWriter] = loop.create_future()
        protocol = asyncio.StreamReaderProtocol(reader, lambda _, writer: accepted.set_result(writer), loop)
        timeout = None if self._tls is None else PENDING_SECONDS_MAX

        try:
            await loop.connect_accepted_socket(
                lambda: protocol, connection.connected, ssl=self._tls, ssl_handshake_timeout=timeout
            )
            await self._handler(reader, await accepted)
        except OSError as error:  # includes ssl.SSLError
            logger.info("connection on the peer port failed: %r", error, extra={"address": address})
            connection.connected.close()
        finally:
            self._pending.leave(connection)


class _Accepted:
    """An accepted socket that can be aborted while it is unauthenticated."""

    def __init__(self, connected: socket.socket) -> None:
        self.connected = connected

    def abort(self) -> None:
        """Shut the connection down, because its slot is needed or it has timed out (`journal.pending_connections`)."""
        with contextlib.suppress(OSError):  # already disconnected
            self.connected.shutdown(socket.SHUT_RDWR)


async def listen(handler: ConnectionHandler, host: str, port: int, tls: ssl.SSLContext | None) -> PeerListener:
    """Listen on every address that `host` resolves to. Raises OSError on failure."""
    found = await asyncio.get_running_loop().getaddrinfo(
        host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    sockets: list[socket.socket] = []
    try:
        for family, _, _, _, address in dict.fromkeys(found):  # the resolver may list an address twice
            listening = socket.create_server(address, family=family, backlog=_BACKLOG)
            listening.setblocking(False)
            sockets.append(listening)
    except OSError:
        for listening in sockets:
            listening.close()
        raise
    return PeerListener(handler, sockets, tls)
