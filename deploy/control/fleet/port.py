"""The fleet port, which carries all traffic between hosts. The TLS server name (SNI) says who a connection is for.

A connection for a node is passed to the node's process unread, so the service is not in the path of Raft. One
that is for another host is on a detour (`routes`), and is forwarded.
"""

from __future__ import annotations

import asyncio
import logging
import math
import socket
import ssl
from collections.abc import Callable, Mapping, Sequence

from deploy.control import machine
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.dns_cache import FRESH_SECONDS, DnsCache, is_name
from deploy.control.fleet.host_keys import LINK
from deploy.control.fleet.proxy import STALLED_MAX, copy_bytes
from deploy.control.fleet.state import Host
from deploy.control.service.router import ClientConnection, server_name
from journal.environment import ConnectionHandler
from journal.frames import PeerReader
from journal.pending_connections import PendingConnections
from journal.raft.listener import accept
from journal.runtime.host import keep_alive

logger = logging.getLogger(__name__)

ACCEPTS_MAX = 32
"""How many connections are accepted at a time. One by one, a busy host would reach each after its node has given up."""
PENDING_MAX = 1024
PENDING_PER_ADDRESS_MAX = 512
PENDING_SECONDS_MAX = 10.0
_HEADER_BYTES = 5
_PAUSE_SECONDS = 0.1


class FleetPort:
    """Accepts the connections of other hosts and of their nodes.

    Args:
        handlers: Serve the connections for the host itself, by server name, each after a handshake with its context.
            They call `PeerReader.introduced` once the other end is authenticated.
        find: Returns the identifier of the local node with a server name, or None.
    """

    def __init__(
        self,
        context: HostContext,
        handlers: Mapping[str, tuple[ssl.SSLContext, ConnectionHandler]],
        find: Callable[[str], str | None],
    ) -> None:
        self._handlers = handlers
        self._find = find
        self._links = context.links
        self._routes = context.routes
        self._supervisor = context.supervisor
        self._tasks = context.tasks
        forwarded_max = machine.descriptor_limit() // 16
        self._forwarded = PendingConnections(forwarded_max, forwarded_max, math.inf)
        self._stalled = PendingConnections(STALLED_MAX, STALLED_MAX, math.inf)
        self._loop = asyncio.get_running_loop()
        self._pending = PendingConnections(PENDING_MAX, PENDING_PER_ADDRESS_MAX, PENDING_SECONDS_MAX)

    async def listen(self, sockets: Sequence[machine.Socket], own: Host, dns: DnsCache) -> None:
        """Serve the caller's sockets, and the addresses that this host's name gets later, until canceled."""
        for each in sockets:
            self._tasks.spawn(self.accept(each))
        first = {each.getsockname()[0] for each in sockets}
        later: dict[str, asyncio.Task[None]] = {}
        logged = ""

        while is_name(own.address):
            wanted = set(dns.addresses_of(own.address)) - first
            for address in later.keys() - wanted:
                later.pop(address).cancel()
            for address in wanted - later.keys():
                try:
                    [listening] = await machine.listen(address, own.port)
                except OSError as error:  # DNS may change before the machine does.
                    if logged != address:
                        logger.warning("could not listen on %s, the address of %s: %s", address, own.address, error)
                    logged = address
                else:
                    later[address] = self._tasks.spawn(self._accept_and_close(listening))
            await asyncio.sleep(FRESH_SECONDS)

    async def _accept_and_close(self, listening: machine.Socket) -> None:
        with listening:
            await self.accept(listening)

    async def accept(self, listening: machine.Socket) -> None:
        """Serve a listening socket until the task is canceled."""
        while True:
            try:
                connected, address = await accept(listening)
                self._tasks.spawn(self._serve(connected, address[0]))
                for _ in range(ACCEPTS_MAX - 1):
                    connected, address = listening.accept()
                    connected.setblocking(False)
                    self._tasks.spawn(self._serve(connected, address[0]))
            except BlockingIOError:
                pass  # the backlog is empty
            except OSError as error:
                logger.warning("could not accept a connection on the fleet port: %s", error)
                await asyncio.sleep(_PAUSE_SECONDS)
            await asyncio.sleep(0)  # a full backlog must not starve the connections that were accepted

    async def _serve(self, connected: machine.Socket, address: str) -> None:
        self._pending.enter(pending := ClientConnection(connected), address)

        def release() -> None:
            self._pending.leave(pending)
            connected.close()

        try:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            header = await self._peek(connected, _HEADER_BYTES)
            record = await self._peek(connected, _HEADER_BYTES + int.from_bytes(header[3:]))
            name = server_name(record[_HEADER_BYTES + 4 :])  # our own ClientHello fits in one record
            if name in self._handlers:
                # If the other host's reset is lost, a proxied session would otherwise keep its locks forever. Its
                # client may stop reading for any time.
                keep_alive(connected, may_stall=True)
                (tls, handler), reader = self._handlers[name], PeerReader()
                reader.introduced = release
                protocol = asyncio.StreamReaderProtocol(reader)
                transport, _ = await self._loop.connect_accepted_socket(lambda: protocol, connected.dup(), ssl=tls)
                await handler(reader, asyncio.StreamWriter(transport, protocol, reader, self._loop))
            elif (identifier := self._find(name)) is not None:
                await self._supervisor.hand_over_peer(identifier, connected)
            elif (host := self._routes.forwarding_target(name)) is not None:
                self._pending.leave(pending)
                await self._forward(pending, address, host)
        except OSError as error:  # includes ssl.SSLError
            logger.debug("dropped a connection from %s: %r", address, error)
        finally:
            release()

    async def _forward(self, connection: ClientConnection, address: str, host: Host) -> None:
        """Copy the bytes of a detour until either side closes. At the limit, the busiest address loses its oldest."""
        keep_alive(connection.socket)
        with self._forwarded.counting(address, connection.abort):
            reader, writer = await self._links.network.connect(f"{LINK}@{host.address}", host.port, None)
            try:
                await copy_bytes(connection.socket, reader, writer, self._stalled, address)
            finally:
                writer.close()

    async def _peek(self, connected: machine.Socket, count: int) -> bytes:
        """Wait for the first `count` bytes, and leave them in the socket. Raise OSError if it closes first."""
        readable = asyncio.Event()
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, count)
        self._loop.add_reader(connected.fileno(), readable.set)
        try:
            await readable.wait()
        finally:
            self._loop.remove_reader(connected.fileno())
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
        if len(data := connected.recv(count, socket.MSG_PEEK)) < count:
            raise ConnectionAbortedError
        return data
