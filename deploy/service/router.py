"""The PostgreSQL port of all clusters. It finds a client's cluster by the TLS server name (SNI) and hands it over.

    accept ─▶ GSSENCRequest: "N" ─▶ SSLRequest: "S" ─▶ ClientHello ─▶ the socket and the bytes read go to the cluster
                 └─ CancelRequest ─▶ the cluster that issued the key       └─ no such cluster: handshake, ErrorResponse

The cluster does the handshake itself, so it sees the client's address, and the router is not in the path of queries.
The router does a handshake only to deliver an error, because a client that has been told "S" reads nothing else.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import struct
from collections.abc import Sequence

from deploy.node.file_limits import descriptor_limit
from deploy.service.channel import Client
from deploy.service.settings import ServiceSettings
from deploy.service.supervisor import Destinations
from frontend.errors import SqlError
from frontend.wire.codec import messages
from frontend.wire.tls import FIRST_BYTE, ServerTls, TlsChannel
from journal.pending_connections import PendingConnections

logger = logging.getLogger(__name__)

INPUT_BYTES_MAX = 32 << 10
"""Limit on all that the router reads from a client. A real ClientHello has up to 2 kB.

It counts ciphertext, because TLS can consume any amount of input without producing plaintext.
"""
COUNT_MAX = 2048
"""Limit on the connections that the router is talking to, and also on those that wait for their cluster."""
ADDRESS_COUNT_MAX = 32
SECONDS_MAX = 20.0
"""Time for a client to name its cluster, and to receive an error."""
_ACCEPT_PAUSE_SECONDS = 0.1
_RECORD_HEADER = struct.Struct("!BHH")
_CANCEL = struct.Struct("!III")


class ClientConnection:
    """A client socket and its unread input. Methods raise OSError if the client leaves or exceeds a limit."""

    def __init__(self, client: socket.socket) -> None:
        self.socket = client
        self.buffer = b""
        self.tls: TlsChannel | None = None
        self._loop = asyncio.get_running_loop()
        self._allowed_bytes = INPUT_BYTES_MAX

    def abort(self) -> None:
        """Make the pending read fail, which ends the connection's task."""
        with contextlib.suppress(OSError):  # the client has already reset the connection
            self.socket.shutdown(socket.SHUT_RDWR)

    async def peek(self, count: int) -> bytes:
        """Wait for the first `count` unread bytes, and return them without consuming them."""
        while len(self.buffer) < count:
            if not self._allowed_bytes or not (data := await self._loop.sock_recv(self.socket, self._allowed_bytes)):
                raise ConnectionAbortedError
            self._allowed_bytes -= len(data)
            await self._received(data)
        return self.buffer[:count]

    async def packet(self) -> bytes:
        """Consume a startup packet and return it without its length."""
        length = int.from_bytes(await self.peek(4))
        if not 8 <= length <= messages.STARTUP_BYTES_MAX + 4:
            raise ConnectionAbortedError  # like PostgreSQL, send no response to what is not its protocol
        packet = (await self.peek(length))[4:]
        self.buffer = self.buffer[length:]
        return packet

    async def client_hello(self) -> bytes:
        """Return the body of the ClientHello, which may span several records, without consuming it."""
        offset, hello = 0, b""
        while len(hello) < 4 + int.from_bytes(hello[1:4]):
            start = offset + _RECORD_HEADER.size
            kind, _, length = _RECORD_HEADER.unpack_from(await self.peek(start), offset)
            if kind != FIRST_BYTE or not length:
                raise ConnectionAbortedError
            offset = start + length
            hello += (await self.peek(offset))[start:]
        return hello[4:]

    async def start_tls(self, tls: ServerTls) -> None:
        """Treat the unread input and all that follows as TLS."""
        self.tls, hello, self.buffer = TlsChannel(tls.context), self.buffer, b""
        await self._received(hello)

    async def send(self, data: bytes) -> None:
        """Send data, encrypted if TLS has started."""
        await self._loop.sock_sendall(self.socket, data if self.tls is None else self.tls.encrypt(data))

    async def _received(self, data: bytes) -> None:
        if self.tls is not None:
            data = self.tls.receive(data)
            await self._loop.sock_sendall(self.socket, self.tls.outgoing())
        self.buffer += data


class Router:
    """Routes the clients of the listening sockets to their clusters.

    Attributes:
        tls: The configuration with which errors are delivered.
    """

    def __init__(self, settings: ServiceSettings, supervisor: Destinations, tls: ServerTls) -> None:
        self.tls = tls
        self._settings = settings
        self._supervisor = supervisor
        self._count_max = min(COUNT_MAX, descriptor_limit() // 4)
        self._pending = PendingConnections(self._count_max, ADDRESS_COUNT_MAX, SECONDS_MAX)
        self._waiting_count = 0
        self._tasks: set[asyncio.Task[None]] = set()

    async def run(self, sockets: Sequence[socket.socket]) -> None:
        """Accept and route clients until the task is canceled."""
        await asyncio.gather(*map(self._accept, sockets))

    async def _accept(self, listening: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                client, address = await loop.sock_accept(listening)
            except OSError as error:
                logger.warning("could not accept a connection: %s", error)
                await asyncio.sleep(_ACCEPT_PAUSE_SECONDS)
                continue
            task = loop.create_task(self._serve(ClientConnection(client), *address[:2]))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
            await asyncio.sleep(0)  # a full backlog must not starve the connections that were accepted

    async def _serve(self, connection: ClientConnection, address: str, port: int) -> None:
        self._pending.enter(connection, address)
        try:
            connection.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await self._route(connection, address, port)
        except OSError as error:  # includes ssl.SSLError
            logger.debug("dropped a connection from %s: %r", address, error)
        finally:
            self._pending.leave(connection)
            connection.socket.close()

    async def _route(self, connection: ClientConnection, address: str, port: int) -> None:
        is_direct = (await connection.peek(1))[0] == FIRST_BYTE
        if not is_direct:
            packet = await connection.packet()
            if messages.startup_code(packet) == messages.GSSENC_REQUEST:
                await connection.send(b"N")
                packet = await connection.packet()
            if messages.startup_code(packet) != messages.SSL_REQUEST:
                refusal = SqlError(
                    "08P01", "unable to accept connection, SSL is mandatory", hint="Use sslmode=require."
                )
                await self._finish(connection, packet, refusal)
                return
            if connection.buffer:  # it may have been injected before the handshake (CVE-2021-23214)
                refusal = messages.protocol_violation("received unencrypted data after SSL request")
                await self._finish(connection, packet, refusal)
                return
            await connection.send(b"S")
        name = server_name(await connection.client_hello())
        self._pending.leave(connection)
        try:
            client = Client(address, port, "direct_tls" if is_direct else "tls", connection.buffer)
            await self._hand_over(name, connection, client)
        except SqlError as error:
            self._pending.enter(connection, address)
            await connection.start_tls(self.tls)
            await self._finish(connection, await connection.packet(), error)

    async def _hand_over(self, name: str, connection: ClientConnection, client: Client) -> None:
        if not name:
            raise SqlError(
                "08006",
                "unable to accept connection, SNI was not received",
                hint=f"Connect to the host name {self._settings.endpoint('ID')}, not to an address, with a driver that "
                "supports server name indication (SNI).",
            )
        identifier = name.partition(".")[0]
        if self._supervisor.offer(identifier, connection.socket, client):
            return
        if self._waiting_count >= self._count_max:
            message = "unable to accept connection, too many clients are waiting for their clusters"
            raise SqlError("53300", message, hint="Try again later.")
        self._waiting_count += 1
        try:
            await self._supervisor.hand_over(identifier, connection.socket, client)
        finally:
            self._waiting_count -= 1

    async def _finish(self, connection: ClientConnection, packet: bytes, refusal: SqlError) -> None:
        """Answer the last packet of a client that is not handed over: pass on a CancelRequest, and refuse any other."""
        if messages.startup_code(packet) != messages.CANCEL_REQUEST:
            await connection.send(messages.error_response(refusal, severity="FATAL"))
        elif len(packet) == _CANCEL.size:
            self._supervisor.cancel(*_CANCEL.unpack(packet)[1:])


def server_name(hello: bytes) -> str:
    """Return the lower-case server name in the body of a ClientHello, or "" if it has none or is malformed.

    See RFC 8446, section 4.1.2, and RFC 6066, section 3.
    """
    offset = 2 + 32  # version and random
    for length_bytes in (1, 2, 1):  # session ID, cipher suites, compression methods
        offset += length_bytes + int.from_bytes(hello[offset : offset + length_bytes])
    offset += 2  # length of the extensions
    while offset + 4 <= len(hello):
        kind, length = struct.unpack_from("!HH", hello, offset)
        if kind == 0:  # a list that holds one name, after the list's length and the name's type and length
            return hello[offset + 9 : offset + 4 + length].decode("latin-1").lower()
        offset += 4 + length
    return ""
