"""Simulated TCP streams between nodes, which can be delayed, cut at any byte, or blocked in either direction.

    StreamWriter ─▶ _Half: arrival = latency + queue of this direction ─▶ the receiver's StreamReader, in its process
                      └ if blocked, the bytes wait, as in TCP, until the link is unblocked or the connection dies

This models TCP as a program sees it. A live connection delivers all its bytes in order, however late. A connection that
is cut delivers a prefix. Messages are lost when their connection dies, and duplicated when the sender resends them on
the next connection. They are reordered only *across* connections: bytes from a connection that the sender has abandoned
may arrive after those from its successor.

A connection joins two `Process` objects, and delivery runs in the receiver's process. A paused node therefore receives
nothing while its kernel keeps accepting data (up to `WINDOW_BYTES`; beyond that the sender's buffer grows), and a dead
node never receives anything again. A peer does not learn of a crash immediately: a reset is delayed, and does not cross
a partition.
"""

from __future__ import annotations

import asyncio
import math
import ssl
from collections import deque
from collections.abc import Callable, Iterable
from random import Random
from typing import Any

from journal.frames import PeerReader
from journal.raft.listener import ConnectionHandler
from tests.simulation.loop import Process, SimulatedLoop, current_process

WINDOW_BYTES = 64 << 10
"""Bytes that the receiver's kernel accepts while the program is not reading."""

CONNECT_SECONDS_MAX = 2.0
RETRANSMISSION_SECONDS = 0.2
DELAY_SECONDS_MAX = 1.0
"""Upper bound on latency under any number of multipliers, so that data in flight arrives soon after the faults end."""

Watcher = Callable[[str, str], None]
"""Callback that receives (node name, description of what happened)."""


class Link:
    """One direction of the network path between two nodes.

    Attributes:
        seconds: The minimum one-way delay.
        jitter: The mean of the exponentially distributed extra delay, in seconds.
        blocked: The number of faults that block the link. No data passes while it is nonzero.
        slow: A fault's multiplier for both parts of the delay, up to `DELAY_SECONDS_MAX`.
        added_seconds: A fault's further delay, which has no bound.
        loss: The share of packets that are lost. Each loss delays its connection until the packet has been repeated.
        bytes_per_second: The bandwidth, which all connections share.
    """

    __slots__ = ("added_seconds", "blocked", "busy_until", "bytes_per_second", "jitter", "loss", "seconds", "slow")

    def __init__(self, seconds: float, jitter: float) -> None:
        self.seconds = seconds
        self.jitter = jitter
        self.blocked = 0
        self.slow = 1.0
        self.added_seconds = self.loss = self.busy_until = 0.0
        self.bytes_per_second = math.inf


class _Half:
    """The data that one end of a connection has sent and the other has not yet received."""

    __slots__ = ("arrival", "bytes_waiting", "closed", "held", "queue")

    def __init__(self) -> None:
        self.queue: deque[bytes] = deque()
        self.bytes_waiting = 0
        self.arrival = 0.0
        self.held = False
        self.closed = False


class _Transport(asyncio.Transport):
    """One end of a connection."""

    def __init__(self, network: SimulatedNetwork, own: str, peer: str, process: Process | None) -> None:
        super().__init__()
        self.network = network
        self.own = own
        self.peer = peer
        self.process = process
        self.other: _Transport = self
        self.protocol: Any = None
        self.outgoing = _Half()
        self.reading_paused = False
        self.writing_paused = False
        self.high = WINDOW_BYTES
        self.ended = False
        self.backlog: list[bytes | None] = []

    # ---- asyncio.Transport ----

    def set_protocol(self, protocol: Any) -> None:
        self.protocol = protocol

    def get_protocol(self) -> Any:
        return self.protocol

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return (self.peer, 0) if name == "peername" else default

    def is_closing(self) -> bool:
        return self.ended or self.outgoing.closed

    def get_write_buffer_size(self) -> int:
        return max(0, self.outgoing.bytes_waiting - WINDOW_BYTES)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self.high = WINDOW_BYTES if high is None else high

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self.is_closing() or (self.process is not None and not self.process.alive) or not data:
            return
        self.network.send(self, bytes(data))

    def writelines(self, list_of_data: Any) -> None:
        self.write(b"".join(list_of_data))

    def can_write_eof(self) -> bool:
        return False

    def pause_reading(self) -> None:
        self.reading_paused = True

    def resume_reading(self) -> None:
        self.reading_paused = False
        self.network.loop.call_soon(self.read_backlog)

    def is_reading(self) -> bool:
        return not self.reading_paused

    def close(self) -> None:
        """Close gracefully: the peer receives all written data, then EOF."""
        if not self.is_closing():
            self.outgoing.closed = True
            self.network.send_end(self)
            self.network.loop.call_soon(self.lose, None)

    def abort(self) -> None:
        self.network.cut(self, "aborted")

    # ---- called by the network, in this end's process ----

    def receive(self, data: bytes | None) -> None:
        """Deliver `data` to the protocol, or EOF if it is None."""
        if self.ended:
            return
        if self.reading_paused or self.backlog:
            self.backlog.append(data)
        elif data is None:
            if not self.protocol.eof_received():
                self.close()
        else:
            self.protocol.data_received(data)

    def read_backlog(self) -> None:
        backlog, self.backlog = self.backlog, []
        for place, data in enumerate(backlog):
            if self.reading_paused:
                self.backlog = backlog[place:]
                return
            self.receive(data)

    def lose(self, error: Exception | None) -> None:
        if self.ended:
            return
        self.ended = True
        self.outgoing.closed = True
        self.network.forget(self)
        if self.protocol is not None:
            self.protocol.connection_lost(error)


class _Server(asyncio.AbstractServer):
    """A node's listening socket."""

    def __init__(self, network: SimulatedNetwork, address: tuple[str, int], handler: ConnectionHandler) -> None:
        self._network = network
        self._address = address
        self.handler = handler
        self.process = current_process()
        # Holds references to the handler tasks, because asyncio does not.
        self.tasks: set[asyncio.Task[Any]] = set()

    def close(self) -> None:
        if self._network.servers.get(self._address) is self:
            del self._network.servers[self._address]

    def is_serving(self) -> bool:
        return self._network.servers.get(self._address) is self

    async def wait_closed(self) -> None:
        return


class SimulatedNetwork:
    """All links and connections of a simulation.

    Args:
        loop: The virtual-time event loop.
        chance: The random number generator for delays, splits and cuts.
        watch: Callback that receives a trace line when a connection opens or closes.
    """

    def __init__(self, loop: SimulatedLoop, chance: Random, watch: Watcher) -> None:
        self.loop = loop
        self.servers: dict[tuple[str, int], _Server] = {}
        self._chance = chance
        self._watch = watch
        self._links: dict[tuple[str, str], Link] = {}
        self._ends: list[_Transport] = []
        self.bytes_sent = 0

    def of(self, node: str) -> NodeNetwork:
        """Return the `journal.environment.Network` for one node."""
        return NodeNetwork(self, node)

    def link(self, source: str, target: str) -> Link:
        """Return the link from `source` to `target`, creating it if necessary."""
        found = self._links.get((source, target))
        if found is None:
            found = self._links[source, target] = Link(0.0001, 0.0001)
        return found

    # ---- faults -----------------------------------------------------------------------------------------------------

    def block(self, source: str, target: str) -> None:
        """Hold all data from `source` to `target` until `unblock`. Connections get no error."""
        self.link(source, target).blocked += 1

    def unblock(self, source: str, target: str) -> None:
        """Undo one `block`. After the last, held data arrives in order following a retransmission timeout."""
        link = self.link(source, target)
        link.blocked -= 1
        if link.blocked:
            return
        for end in self._ends:
            if (end.own, end.peer) == (source, target) and end.outgoing.held:
                end.outgoing.held = False
                self._schedule(end, RETRANSMISSION_SECONDS * self._chance.random(), end.outgoing.queue)

    def cut_between(self, one: str, other: str, reason: str) -> int:
        """Reset every connection between two nodes and return how many there were."""
        ends = [end for end in self._ends if end.own == one and end.peer == other]
        for end in ends:
            self.cut(end, reason)
        return len(ends)

    def cut(self, end: _Transport, reason: str) -> None:
        """Reset one connection. Each end notices after its own delay, and a prefix of in-flight data arrives."""
        for each in (end, end.other):
            half = each.outgoing
            if not half.closed:
                half.closed = True
                self._tear(half)
            delay = self._chance.random() * (0.01 if self._chance.random() < 0.7 else 1.0)
            self._call(each, delay, each.lose, ConnectionResetError(reason))

    def process_died(self, process: Process) -> None:
        """Close a killed process's sockets. Each peer gets a reset, or a later timeout if the link is blocked."""
        for end in [end for end in self._ends if end.process is process]:
            half = end.outgoing
            half.closed = True
            self._tear(half)
            end.ended = True
            self.forget(end)
            if not self.link(end.own, end.peer).blocked:
                delay = self._chance.random() * (0.02 if self._chance.random() < 0.7 else 1.0)
                self._call(end.other, delay, end.other.lose, ConnectionResetError("peer died"))
            else:
                # A keepalive or the peer's own timeout detects the failure.
                self._call(end.other, 1.0 + self._chance.random(), end.other.lose, TimeoutError("peer is gone"))
        for server in [server for server in self.servers.values() if server.process is process]:
            server.close()

    def _tear(self, half: _Half) -> None:
        """Truncate the in-flight data to a random prefix."""
        keep = self._chance.randrange(half.bytes_waiting + 1) if half.bytes_waiting else 0
        pieces = list(half.queue)
        for place, data in enumerate(pieces):
            half.queue[place] = data[:keep]
            keep = max(0, keep - len(data))

    # ---- sending ----------------------------------------------------------------------------------------------------

    def send(self, end: _Transport, data: bytes) -> None:
        """Queue `data` for delivery, occasionally split into two chunks."""
        half = end.outgoing
        pieces = [data]
        if len(data) > 1 and self._chance.random() < 0.05:
            at = self._chance.randrange(1, len(data))
            pieces = [data[:at], data[at:]]
        half.queue.extend(pieces)
        half.bytes_waiting += len(data)
        self.bytes_sent += len(data)
        if self.link(end.own, end.peer).blocked:
            half.held = True
        elif not half.held:
            self._schedule(end, 0.0, pieces)
        if end.get_write_buffer_size() > end.high and not end.writing_paused:
            end.writing_paused = True
            end.protocol.pause_writing()

    def send_end(self, end: _Transport) -> None:
        """Deliver EOF after all queued data. If the link is blocked, the peer times out instead."""
        if self.link(end.own, end.peer).blocked or end.outgoing.held:
            self._call(end.other, 1.0 + self._chance.random(), end.other.lose, TimeoutError("peer is gone"))
            return
        delay = max(self._delay(end.own, end.peer), end.outgoing.arrival - self.loop.time())
        self._call(end.other, delay, end.other.receive, None)

    def _schedule(self, end: _Transport, extra: float, pieces: Iterable[bytes]) -> None:
        half, link = end.outgoing, self.link(end.own, end.peer)
        for data in pieces:
            link.busy_until = max(link.busy_until, self.loop.time()) + len(data) / link.bytes_per_second
            arrival = max(link.busy_until + extra + self._delay(end.own, end.peer), half.arrival)
            half.arrival = arrival
            self._call(end.other, arrival - self.loop.time(), self._arrive, end)

    def _arrive(self, end: _Transport) -> None:
        half = end.outgoing
        if self.link(end.own, end.peer).blocked:
            half.held = True
        if half.held or not half.queue:
            # The link was blocked while this data was in flight. It is delivered with the other held data.
            return
        data = half.queue.popleft()
        half.bytes_waiting -= len(data)
        if end.writing_paused and end.get_write_buffer_size() <= end.high // 2:
            end.writing_paused = False
            self._call(end, 0.0, end.protocol.resume_writing)
        if data:
            end.other.receive(data)

    def _delay(self, source: str, target: str) -> float:
        link = self.link(source, target)
        delay = link.seconds + self._chance.expovariate(1.0) * link.jitter
        delay = min(delay * link.slow, DELAY_SECONDS_MAX) + link.added_seconds

        # TCP repeats a lost packet after a timeout, which doubles each time. The bound stands for giving up.
        timeout = 2 * link.seconds + RETRANSMISSION_SECONDS
        while link.loss and timeout < CONNECT_SECONDS_MAX and self._chance.random() < link.loss:
            delay, timeout = delay + timeout, 2 * timeout
        return delay

    def _call(self, end: _Transport, delay: float, function: Callable[..., None], *arguments: Any) -> None:
        context = None if end.process is None else end.process.context.copy()
        self.loop.call_at(self.loop.time() + max(0.0, delay), function, *arguments, context=context)

    # ---- connecting -------------------------------------------------------------------------------------------------

    async def connect(self, source: str, host: str, port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a connection from node `source`, or raise OSError."""
        await asyncio.sleep(self._delay(source, host) + self._delay(host, source))
        if self.link(source, host).blocked or self.link(host, source).blocked:
            await asyncio.sleep(self._chance.random() * CONNECT_SECONDS_MAX)
            raise TimeoutError(f"connecting to {host}: timed out")
        server = self.servers.get((host, port))
        if server is None:
            raise ConnectionRefusedError(f"{host}:{port} does not listen")
        own = _Transport(self, source, host, current_process())
        theirs = _Transport(self, host, source, server.process)
        own.other, theirs.other = theirs, own
        self._ends += [own, theirs]
        reader, writer = _streams(self.loop, own)
        self._watch(source, f"connected to {host}")
        self._call(theirs, 0.0, self._accept, server, theirs)
        return reader, writer

    def _accept(self, server: _Server, end: _Transport) -> None:
        reader, writer = _streams(self.loop, end)
        task = self.loop.create_task(server.handler(reader, writer))  # type: ignore[arg-type]
        server.tasks.add(task)
        task.add_done_callback(server.tasks.discard)

    def forget(self, end: _Transport) -> None:
        """Unregister a closed end of a connection."""
        if end in self._ends:
            self._ends.remove(end)
            self._watch(end.own, f"connection with {end.peer} ended")


def _streams(loop: SimulatedLoop, end: _Transport) -> tuple[PeerReader, asyncio.StreamWriter]:
    reader = PeerReader(loop=loop)
    protocol = asyncio.StreamReaderProtocol(reader, loop=loop)
    end.protocol = protocol
    protocol.connection_made(end)
    return reader, asyncio.StreamWriter(end, protocol, reader, loop)


class NodeNetwork:
    """The `journal.environment.Network` of one node. Host names are node names."""

    def __init__(self, network: SimulatedNetwork, node: str) -> None:
        self._network = network
        self._node = node

    async def listen(
        self, handler: ConnectionHandler, host: str, port: int, tls: ssl.SSLContext | None
    ) -> asyncio.AbstractServer:
        """Accept connections."""
        server = _Server(self._network, (self._node, port), handler)
        self._network.servers[self._node, port] = server
        return server

    async def connect(
        self, host: str, port: int, tls: ssl.SSLContext | None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a connection or raise OSError."""
        return await self._network.connect(self._node, host, port)
