"""The port for peers: accepts connections one by one, and keeps those few that have not said who they are.

    accept ─▶ a stranger's place ─▶ TLS handshake ─▶ handler ──says hello, is known──▶ the place is free again
                                                         └── ends ──────────────────▶

asyncio's own servers show a connection only after its TLS handshake, so that the server could neither count nor send away those that never
begin one. Peers connect rarely: a task each is no cost.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl

from journal.environment import ConnectionHandler
from journal.frames import PeerReader
from journal.pending_connections import Strangers

logger = logging.getLogger(__name__)

STRANGERS_MAX = 64
ADDRESS_STRANGERS_MAX = 16
STRANGER_SECONDS_MAX = 10.0
_HANDSHAKE_SECONDS_MAX = 5.0
_BACKLOG = 128
_SHORTAGE_SECONDS = 0.05
"""How long to wait for a free descriptor before the next attempt to accept."""


class PeerListener:
    """Listens until it is closed. `sockets`: on which addresses."""

    def __init__(self, handler: ConnectionHandler, sockets: list[socket.socket], tls: ssl.SSLContext | None) -> None:
        self.sockets = sockets
        self._handler = handler
        self._tls = tls
        self._strangers = Strangers(STRANGERS_MAX, ADDRESS_STRANGERS_MAX, STRANGER_SECONDS_MAX)
        self._serving: set[asyncio.Task[None]] = set()
        self._accepting = [asyncio.ensure_future(self._accept(each)) for each in sockets]

    def close(self) -> None:
        """Accept no more. Who has introduced himself stays."""
        for task, listening in zip(self._accepting, self.sockets, strict=True):
            task.cancel()
            with contextlib.suppress(OSError):  # it is closed already
                listening.shutdown(socket.SHUT_RDWR)  # the port is free at once, not when the task has ended
        self._strangers.close()

    async def _accept(self, listening: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        with listening:
            while True:
                try:
                    connected, address = await loop.sock_accept(listening)
                except OSError as error:
                    # One that has gone again, or no descriptor is free: the others wait in the kernel's queue.
                    logger.info("could not accept a peer's connection: %s", error)
                    self._strangers.displace()
                    await asyncio.sleep(_SHORTAGE_SECONDS)
                    continue
                stranger = _Accepted(connected)
                self._strangers.enter(stranger, address[0])
                task = asyncio.ensure_future(self._serve(stranger))
                self._serving.add(task)
                task.add_done_callback(self._serving.discard)

    async def _serve(self, stranger: _Accepted) -> None:
        loop = asyncio.get_running_loop()
        reader = PeerReader(loop=loop)
        reader.introduced = lambda: self._strangers.leave(stranger)
        accepted: asyncio.Future[asyncio.StreamWriter] = loop.create_future()
        protocol = asyncio.StreamReaderProtocol(reader, lambda _, writer: accepted.set_result(writer), loop)
        timeout = None if self._tls is None else _HANDSHAKE_SECONDS_MAX
        try:
            await loop.connect_accepted_socket(
                lambda: protocol, stranger.connected, ssl=self._tls, ssl_handshake_timeout=timeout
            )
            await self._handler(reader, await accepted)
        except OSError as error:  # ssl.SSLError is one
            logger.info("a connection to the port for peers has failed: %s", error)
            stranger.connected.close()
        finally:
            self._strangers.leave(stranger)


class _Accepted:
    """A connection that was accepted."""

    def __init__(self, connected: socket.socket) -> None:
        self.connected = connected

    def abort(self) -> None:
        """See journal.pending_connections.Stranger."""
        with contextlib.suppress(OSError):  # it has ended already
            self.connected.shutdown(socket.SHUT_RDWR)


async def listen(handler: ConnectionHandler, host: str, port: int, tls: ssl.SSLContext | None) -> PeerListener:
    """Listen on every address that `host` has. Raises OSError."""
    found = await asyncio.get_running_loop().getaddrinfo(
        host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    sockets: list[socket.socket] = []
    try:
        for family, _, _, _, address in dict.fromkeys(found):
            listening = socket.create_server(address, family=family, backlog=_BACKLOG)
            listening.setblocking(False)
            sockets.append(listening)
    except OSError:
        for listening in sockets:
            listening.close()
        raise
    return PeerListener(handler, sockets, tls)
