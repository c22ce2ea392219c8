"""The client port of all clusters. It finds a client's cluster by the TLS server name (SNI) and hands it over.

    accept ─▶ GSSENCRequest: "N" ─▶ SSLRequest: "S" ─▶ ClientHello ─▶ the socket and the bytes read go to the cluster
                 └─ CancelRequest ─▶ the cluster that issued the key       └─ no such cluster: handshake, ErrorResponse

The cluster does the handshake itself, so it sees the client's address, and the router is not in the path of queries.
A client that starts with TLS and does not offer the ALPN protocol `postgresql` speaks HTTPS, and is routed likewise.

The router does the handshake only if the server name leads to no cluster. It then proxies the session if the startup
packet has an `amzn-cluster-id` or a user name ROLE.ID, and otherwise delivers the error. With such a user name, a
client on loopback needs no TLS, and its socket is handed over.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import re
import socket
import struct
from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace

from deploy.control import machine
from deploy.control.service.channel import Client
from deploy.control.service.proxy_slots import ProxySlots
from deploy.control.service.server_certificates import ServerCertificates
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.supervisor import Destinations
from deploy.server.node.file_limits import descriptor_limit
from frontend.errors import SqlError
from frontend.http.errors import HttpError
from frontend.wire.auth.hba import parse_address
from frontend.wire.codec import messages
from frontend.wire.keepalive import DEFAULTS
from frontend.wire.startup import CLUSTER_ID_OPTIONS
from frontend.wire.tls import ALPN, FIRST_BYTE, ServerTls, TlsChannel
from journal import system
from journal.pending_connections import PendingConnections
from journal.raft.listener import accept

logger = logging.getLogger(__name__)

INPUT_BYTES_MAX = 32 << 10
"""Limit on all that the router reads from a client. A real ClientHello has up to 2 kB.

It counts ciphertext, because TLS can consume any amount of input without producing plaintext.
"""
COUNT_MAX = 2048
"""Limit on the connections that the router is talking to, and also on those that wait for their cluster.

Half as many may be proxied, because each of those takes two file descriptors.
"""
ADDRESS_COUNT_MAX = 32
SECONDS_MAX = 20.0
"""Time for a client to name its cluster, and to receive an error."""
_ACCEPT_PAUSE_SECONDS = 0.1
_PROXY_BYTES = 64 << 10
_NO_CLUSTER = ("08004", "08006")
_SERVER_NAME, _ALPN = 0, 16
_RECORD_HEADER = struct.Struct("!BHH")
_CANCEL = struct.Struct("!III")


class ClientConnection:
    """A client socket and its unread input. Methods raise OSError if the client leaves or exceeds a limit."""

    def __init__(self, client: machine.Socket) -> None:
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

    def since(self, packet: bytes) -> bytes:
        """Return the input from the start of the packet that was consumed last."""
        return (len(packet) + 4).to_bytes(4) + packet + self.buffer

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

    async def close_tls(self) -> None:
        """Send close_notify if TLS has started. Without it, libpq reports that its CancelRequest has failed."""
        if self.tls is not None:
            await self._loop.sock_sendall(self.socket, self.tls.close_notify())

    async def refuse_http(self, error: SqlError) -> None:
        """Respond to an HTTP request with an error."""
        body = HttpError.of(error).body
        status = b"404 Not Found" if error.sqlstate in _NO_CLUSTER else b"503 Service Unavailable"
        head = b"HTTP/1.1 %b\r\nContent-Type: application/json\r\nContent-Length: %d\r\nConnection: close\r\n\r\n"
        await self.send(head % (status, len(body)) + body)
        await self.peek(INPUT_BYTES_MAX)  # closing with unread input would reset the connection, and lose the response

    async def proxy(self, cluster: machine.Socket, log_in: Callable[[], None]) -> None:
        """Copy between the client's TLS session and a non-blocking socket until either side closes.

        `log_in` is called before the client learns that its login has succeeded, and may raise SqlError to refuse it.
        """
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        if system.TCP_KEEPIDLE is not None:
            self.socket.setsockopt(socket.IPPROTO_TCP, system.TCP_KEEPIDLE, DEFAULTS["tcp_keepalives_idle"])
        pumps = [*map(self._loop.create_task, (self._to_cluster(cluster), self._to_client(cluster, log_in)))]
        try:
            ended, _ = await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for pump in pumps:
                pump.cancel()
            await asyncio.gather(*pumps, return_exceptions=True)
        ended.pop().result()

    async def _to_cluster(self, cluster: machine.Socket) -> None:
        assert self.tls is not None
        while not self.tls.closed_by_peer and (data := await self._loop.sock_recv(self.socket, _PROXY_BYTES)):
            with contextlib.suppress(ConnectionError):  # the cluster has closed, and its last error may still be unread
                await self._loop.sock_sendall(cluster, self.tls.receive(data))
            await asyncio.sleep(0)  # neither call yields while its socket is ready

    async def _to_client(self, cluster: machine.Socket, log_in: Callable[[], None]) -> None:
        unsent = b""
        while not unsent.startswith(messages.AUTHENTICATION_OK):
            if len(unsent) >= 5 and len(unsent) >= (end := 1 + max(int.from_bytes(unsent[1:5]), 4)):
                await self.send(unsent[:end])
                unsent = unsent[end:]
            elif len(unsent) < _PROXY_BYTES and (data := await self._loop.sock_recv(cluster, _PROXY_BYTES)):
                unsent += data
            else:
                return
            await asyncio.sleep(0)
        log_in()
        await self.send(unsent)

        while data := await self._loop.sock_recv(cluster, _PROXY_BYTES):
            await self.send(data)
            await asyncio.sleep(0)

    async def _received(self, data: bytes) -> None:
        if self.tls is not None:
            data = self.tls.receive(data)
            await self._loop.sock_sendall(self.socket, self.tls.outgoing())
        self.buffer += data


class Router:
    """Routes the clients of the listening sockets to their clusters.

    Attributes:
        certificates: Those with which errors are delivered and sessions are proxied.
    """

    def __init__(self, settings: ServiceSettings, supervisor: Destinations, certificates: ServerCertificates) -> None:
        self.certificates = certificates
        self._settings = settings
        self._supervisor = supervisor
        self._count_max = min(COUNT_MAX, descriptor_limit() // 4)
        self._pending = PendingConnections(self._count_max, ADDRESS_COUNT_MAX, SECONDS_MAX)
        self._waiting = PendingConnections(self._count_max, self._count_max, math.inf)
        hint = "Connect to the cluster's endpoint, or try again later."
        self._proxied = ProxySlots("TLS sessions without a cluster's endpoint", self._count_max // 2, hint)
        self._tasks: set[asyncio.Task[None]] = set()

    async def run(self, sockets: Sequence[machine.Socket]) -> None:
        """Accept and route clients until the task is canceled."""
        await asyncio.gather(*map(self._accept, sockets))

    async def _accept(self, listening: machine.Socket) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                client, address = await accept(listening)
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
        client = Client(address, port, "plain", server=connection.socket.getsockname()[:2])
        is_direct = (await connection.peek(1))[0] == FIRST_BYTE
        if not is_direct:
            packet = await connection.packet()
            if messages.startup_code(packet) == messages.GSSENC_REQUEST:
                await connection.send(b"N")
                packet = await connection.packet()
            if messages.startup_code(packet) != messages.SSL_REQUEST:
                await self._route_plain(connection, client, packet)
                return
            if connection.buffer:  # it may have been injected before the handshake (CVE-2021-23214)
                refusal = messages.protocol_violation("received unencrypted data after SSL request")
                await self._finish(connection, packet, refusal)
                return
            await connection.send(b"S")
        hello = await connection.client_hello()
        is_https = is_direct and bytes([len(ALPN)]) + ALPN.encode() not in _extension(hello, _ALPN)
        if is_https:
            client = replace(client, protocol="https", received=connection.buffer)
        else:
            client = replace(client, protocol="direct_tls" if is_direct else "tls", received=connection.buffer)
        self._pending.leave(connection)
        try:
            await self._hand_over(server_name(hello), connection.socket, client)
        except SqlError as error:
            self._pending.enter(connection, address)
            await self._end_tls(connection, client, self.certificates.for_name(server_name(hello)), error)

    async def _route_plain(self, connection: ClientConnection, client: Client, packet: bytes) -> None:
        hint = "Use sslmode=require, or the URL from `boreal cluster url NAME`."
        refusal = SqlError("08P01", "unable to accept connection, SSL is mandatory", hint=hint)
        try:
            if parse_address(client.address).is_loopback and (identifier := self._named_cluster(packet, ())):
                self._pending.leave(connection)
                await self._hand_over(identifier, connection.socket, replace(client, received=connection.since(packet)))
                return
        except SqlError as error:
            refusal = error
        await self._finish(connection, packet, refusal)

    async def _end_tls(self, connection: ClientConnection, client: Client, tls: ServerTls, refusal: SqlError) -> None:
        """Do the handshake of a client that could not be handed over, and then proxy or refuse it."""
        await connection.start_tls(tls)
        if client.protocol == "https" and (await connection.peek(1)).isalpha():
            await connection.refuse_http(refusal)
            return
        packet = await connection.packet()
        try:
            if refusal.sqlstate in _NO_CLUSTER and (identifier := self._named_cluster(packet, CLUSTER_ID_OPTIONS)):
                client = replace(client, protocol="plain", received=connection.since(packet), end_point=tls.end_point)
                await self._proxy(identifier, connection, client)
                return
        except SqlError as error:
            refusal = error
        await self._finish(connection, packet, refusal)

    async def _proxy(self, identifier: str, connection: ClientConnection, client: Client) -> None:
        accounts, (here, there) = self._supervisor.accounts, machine.socket_pair()
        self._pending.leave(connection)  # the cluster limits the login from here on
        try:
            async with asyncio.timeout(None) as eviction:
                cluster, evict = identifier.partition(".")[0], partial(eviction.reschedule, 0)
                with self._proxied.holding(accounts, cluster, client.address, evict) as log_in:
                    await self._hand_over(identifier, there, client)
                    there.close()
                    here.setblocking(False)
                    await connection.proxy(here, log_in)
        except SqlError:
            self._pending.enter(connection, client.address)
            raise
        finally:
            here.close()
            there.close()

    async def _hand_over(self, name: str, accepted: machine.Socket, client: Client) -> None:
        if not name:
            raise SqlError(
                "08006",
                "unable to accept connection, SNI was not received",
                hint=f"Connect to the host name {self._settings.endpoint('ID')}, not to an address, with a driver that "
                "supports server name indication (SNI), or log in as ROLE.ID, as in `boreal cluster url NAME`.",
            )
        identifier = name.partition(".")[0]
        self._require_service(identifier)
        if self._supervisor.offer(identifier, accepted, client):
            return
        try:
            # Refusing the newcomer would let the clients of one stalled cluster keep all other clusters asleep.
            async with asyncio.timeout(None) as eviction:
                with self._waiting.counting(client.address, lambda: eviction.reschedule(0)):
                    await self._supervisor.hand_over(identifier, accepted, client)
        except TimeoutError:
            message = "unable to accept connection, too many clients are waiting for their clusters"
            raise SqlError("53300", message, hint="Try again later.") from None

    async def _finish(self, connection: ClientConnection, packet: bytes, refusal: SqlError) -> None:
        """Answer the last packet of a client that is not handed over: pass on a CancelRequest, and refuse any other."""
        if messages.startup_code(packet) != messages.CANCEL_REQUEST:
            await connection.send(messages.error_response(refusal, severity="FATAL"))
        elif len(packet) == _CANCEL.size:
            self._supervisor.cancel(*_CANCEL.unpack(packet)[1:])
        await connection.close_tls()

    def _named_cluster(self, packet: bytes, options: Sequence[str]) -> str:
        """Return the cluster ID in the `options` or the user name of a StartupMessage, or "". Raise SqlError."""
        if messages.startup_code(packet) >> 16 != 3:
            return ""
        parameters = messages.parse_startup(packet)
        settings = dict(messages.parse_options(parameters.get("options", ""))) | parameters
        suffix = re.search(r"\.([a-z0-9]{26})\Z", parameters.get("user", ""))
        identifier = next((settings[name] for name in options if name in settings), suffix[1] if suffix else "")
        if suffix and identifier != suffix[1] and (refusal := self._supervisor.refusal(suffix[1])):
            raise refusal
        return identifier

    def _require_service(self, identifier: str) -> None:
        """Raise SqlError if the cluster cannot work through this host, so that the driver tries its next one."""
        refusal = self._supervisor.refusal(identifier)
        # The other errors are left to `hand_over`. It refreshes the status of the cluster (08004), which may be
        # outdated here, and passes the client to a silent node if no other exists (08006).
        if refusal is not None and refusal.sqlstate == "57P03":
            raise refusal


def server_name(hello: bytes) -> str:
    """Return the lower-case server name in the body of a ClientHello, or "" if it has none or is malformed.

    See RFC 6066, section 3: a list holds one name, after the list's length and the name's type and length.
    """
    return _extension(hello, _SERVER_NAME)[5:].decode("latin-1").lower()


def _extension(hello: bytes, wanted: int) -> bytes:
    """Return the data of an extension in the body of a ClientHello (RFC 8446, section 4.1.2), or b""."""
    offset = 2 + 32  # version and random
    for length_bytes in (1, 2, 1):  # session ID, cipher suites, compression methods
        offset += length_bytes + int.from_bytes(hello[offset : offset + length_bytes])
    offset += 2  # length of the extensions
    while offset + 4 <= len(hello):
        kind, length = struct.unpack_from("!HH", hello, offset)
        if kind == wanted:
            return hello[offset + 4 : offset + 4 + length]
        offset += 4 + length
    return b""
