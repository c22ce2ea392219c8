"""Fault injection for one node: network delays, partitions, clock skew and disk faults, read from a file at run time.

    {"delays_ms": {"n2": 6, "n3": 31}, "cut": ["n3"], "skew_us": 0, "disk_delay_ms": 0, "disk_full": false}

`boreal sandbox` uses this to simulate a WAN on one machine, without privileges and without changing production code: a
`Network`, a `WallClock` and a `Disk` (`deploy.server.sandbox.faulty_disk`) replace the host's (`journal.environment`).
In a fleet, a host and all its nodes share one file, and the peers are the other hosts (`deploy.control.fleet.local`).

**Delays** apply to both directions of every connection that this node opened. A connection between members carries
messages in one direction only and is opened by the sender. A channel (`journal.channel`) carries both directions.
Jitter never reorders data. Opening a connection costs two round trips, as TCP and TLS would.

**Cuts** behave like a lost link. Nothing reaches the peer, neither side is notified, and written data stays queued (TCP
would retransmit it). After three seconds the connection is closed, as the kernel closes silent ones
(`journal.environment`). New connections time out. A cut is also one-way: the peer's own file decides whether it can
send to this node. A channel stalls in both directions, as a TCP connection does that gets no acknowledgments.

**Loss, low bandwidth, added delay and flapping** are in `deploy.server.sandbox.link_faults`.

**A frozen process** blocks its event loop. Its sockets stay open, and the kernel still accepts connections and data.

The file is polled every 50 ms. Writers must replace it atomically, never edit it in place. If it cannot be read, the
error is logged and the previous faults stay active.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import random
import ssl
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import msgspec
from msgspec import Meta

from deploy.server.sandbox.link_faults import PACKET_BYTES, Impairments, LinkFault, combine
from deploy.server.sandbox.timer import ExactTimer
from journal.configuration import Peer
from journal.environment import CONNECT_SECONDS_MAX, ConnectionHandler, Listening, Network
from journal.errors import BorealError
from journal.runtime.host import SystemClock

logger = logging.getLogger(__name__)

POLL_SECONDS = 0.05
CUT_SECONDS_MAX = 3.0
"""A connection that stays cut for longer than this is closed."""
_CHUNK_BYTES = 256 << 10
WINDOW_BYTES = 1 << 20
"""A connection on an impaired link stops taking data when this much is waiting, as TCP's buffers make it."""
_ROUND_TRIPS_TO_CONNECT = 2
_TOPOLOGY = ("delays_ms", "return_delays_ms", "jitter_ms", "added_ports")


class ClusterError(BorealError):
    """A fleet on this machine cannot be started, or a fault cannot be injected. The message gives the reason."""

    sqlstate = "F0000"


class Delay(NamedTuple):
    """The one-way delays of a link. Each message takes up to `jitter_us` longer, at random."""

    out_us: float
    back_us: float
    jitter_us: float = 0

    def reversed(self) -> Delay:
        """Return the same link as its other end sees it."""
        return Delay(self.back_us, self.out_us, self.jitter_us)


Wan = Mapping[tuple[int, int], Delay | int]
"""The links between pairs of regions, by index. A number is a round-trip time in microseconds with equal halves."""


class FaultSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The contents of the faults file.

    Attributes:
        delays_ms: One-way delay to each peer, by name.
        return_delays_ms: One-way delay from each peer, where it differs.
        jitter_ms: The most that is added at random to each delay to or from a peer.
        cut: Peers that this node cannot send to.
        link_faults: The other faults of its links.
        is_frozen: Whether the node does nothing but wait for this file to change.
        skew_us: How far this node's wall clock is ahead.
        disk_delay_ms: Latency added to every fsync.
        disk_full: Whether creating or growing a journal file fails.
        added_ports: The peer port of each node that is not in the node's `members` setting, by name.
    """

    delays_ms: dict[str, float] = {}
    return_delays_ms: dict[str, float] = {}
    jitter_ms: dict[str, float] = {}
    cut: tuple[str, ...] = ()
    link_faults: tuple[LinkFault, ...] = ()
    is_frozen: bool = False
    skew_us: int = 0
    disk_delay_ms: Annotated[float, Meta(ge=0, le=60_000)] = 0.0
    disk_full: bool = False
    added_ports: dict[str, int] = {}

    def delay_to(self, name: str) -> Delay:
        """Return the delays of the link to a peer."""
        out_ms = self.delays_ms.get(name, 0.0)
        return Delay(1000 * out_ms, 1000 * self.return_delays_ms.get(name, out_ms), 1000 * self.jitter_ms.get(name, 0))

    @property
    def troubled_peers(self) -> set[str]:
        """Return the peers whose links have any fault."""
        return set(self.cut).union(*(each.outward + each.inward for each in self.link_faults))


def read_faults(file: Path) -> FaultSettings:
    """Read the faults file. A missing file means no faults.

    Raises:
        OSError, msgspec.MsgspecError: The file is unreadable or invalid.
    """
    try:
        return msgspec.json.decode(file.read_bytes(), type=FaultSettings)
    except FileNotFoundError:
        return FaultSettings()


def write_faults(file: Path, faults: FaultSettings) -> None:
    """Replace the faults file atomically, so that no reader sees a partial file."""
    temporary = file.with_suffix(".new")
    temporary.write_bytes(msgspec.json.encode(faults))
    os.replace(temporary, file)


def change_faults(file: Path, **changes: object) -> None:
    """Replace some fields of a faults file."""
    write_faults(file, msgspec.structs.replace(read_faults(file), **changes))


def write_delays(file: Path, delays: Mapping[str, Delay]) -> None:
    """Replace the delays in a faults file by those given for each peer."""
    change_faults(
        file,
        delays_ms={name: each.out_us / 1000 for name, each in delays.items() if any(each)},
        return_delays_ms={name: each.back_us / 1000 for name, each in delays.items() if each.back_us != each.out_us},
        jitter_ms={name: each.jitter_us / 1000 for name, each in delays.items() if each.jitter_us},
    )


def delay_between(wan: Wan, source: int, target: int) -> Delay:
    """Return the delays from one region to another, which are zero if `wan` does not have the pair."""
    link = wan.get((source, target), wan.get((target, source), 0))
    if not isinstance(link, Delay):
        return Delay(link / 2, link / 2)
    return link if (source, target) in wan else link.reversed()


class Faults:
    """The active faults and the connections they apply to."""

    def __init__(self, file: Path, peers: Iterable[Peer]) -> None:
        self._file = file
        self._names = {(peer.host, peer.port): peer.name for peer in peers}
        self._seen: tuple[int, int] | None = None
        self.links: set[_Link] = set()
        self.settings = FaultSettings()
        self.impairments: Impairments = {}
        self._cut: set[str] = set()
        self.refresh()

    def peer_at(self, host: str, port: int) -> str:
        """Return the name of the peer at this address, or "" if it is not a known peer."""
        added = (name for name, added_port in self.settings.added_ports.items() if added_port == port)
        # A fleet's file names hosts by their ports, and knows nothing of the names of members.
        return next(added, "") or self._names.get((host, port), "")

    def delay_seconds(self, name: str, *, is_return: bool = False) -> float:
        """Return the delay of one message to a peer, or from it, including jitter."""
        impairment = self.impairments.get((name, is_return))
        added_seconds = impairment.delay_seconds if impairment else 0.0
        if name not in self.settings.delays_ms:
            return added_seconds
        out_us, back_us, jitter_us = self.settings.delay_to(name)
        return added_seconds + ((back_us if is_return else out_us) + jitter_us * random.random()) / 1e6

    def is_cut(self, name: str) -> bool:
        """Check whether a simulated network partition prevents this node from sending to the peer."""
        return name in self._cut

    async def run(self) -> None:
        """Poll the faults file and update the links until canceled."""
        while True:
            await asyncio.sleep(POLL_SECONDS)
            self.refresh()

            # Unlike SIGSTOP, this needs no list of the host's processes, and it also holds for one that starts later.
            while self.settings.is_frozen:
                time.sleep(POLL_SECONDS)  # noqa: ASYNC251
                self.refresh()

            for link in list(self.links):
                link.check()

    def refresh(self) -> None:
        """Read the file if it has changed, and work out the present state of the links."""
        self._read()
        now, link_faults = time.time(), self.settings.link_faults
        self.impairments = combine(link_faults, now, self.impairments)
        self._cut = set(self.settings.cut).union(*(each.outward for each in link_faults if each.is_down(now)))

    def _read(self) -> None:
        try:
            found = self._file.stat()
            seen: tuple[int, int] | None = (found.st_mtime_ns, found.st_ino)
        except FileNotFoundError:
            seen = None
        if seen == self._seen:
            return
        seen_before, self._seen = self._seen, seen
        try:
            self.settings = read_faults(self._file)
        except (OSError, msgspec.MsgspecError) as error:
            logger.error("faults_file %s: %s; keeping the previous faults", self._file, error)
        else:
            fields = msgspec.structs.asdict(self.settings)
            active = {name: value for name, value in fields.items() if value and name != "added_ports"}
            if active.keys() - _TOPOLOGY:
                level = logging.WARNING
            else:
                level = logging.INFO if seen_before else logging.DEBUG
            logger.log(level, "active faults: %s", active or "none")


class SkewedClock(SystemClock):
    """The host's clocks, with the configured skew added to the wall clock."""

    def __init__(self, faults: Faults) -> None:
        self._faults = faults

    def wall_us(self) -> int:
        """Return the skewed time in microseconds since the Unix epoch."""
        return time.time_ns() // 1000 + self._faults.settings.skew_us  # hot path: avoids calling the base class


class FaultyNetwork:
    """A network that applies the configured delays and cuts to outgoing connections."""

    def __init__(self, network: Network, faults: Faults) -> None:
        self._network = network
        self._faults = faults

    async def listen(self, handler: ConnectionHandler, host: str, port: int, tls: ssl.SSLContext | None) -> Listening:
        """Listen without injecting faults. The connecting side applies them."""
        return await self._network.listen(handler, host, port, tls)

    async def connect(
        self, host: str, port: int, tls: ssl.SSLContext | None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect after the simulated handshake delay.

        If the link is cut, raise TimeoutError like a real network.
        """
        faults, name = self._faults, self._faults.peer_at(host, port)
        round_trip = faults.delay_seconds(name) + faults.delay_seconds(name, is_return=True)
        await asyncio.sleep(_ROUND_TRIPS_TO_CONNECT * round_trip)
        if faults.is_cut(name):
            await asyncio.sleep(CONNECT_SECONDS_MAX)
            raise TimeoutError(f"{name} does not answer (cut)")
        reader, writer = await self._network.connect(host, port, tls)
        link = _Link(faults, name, reader, writer)
        return link.reader, _Writer(link, writer.transport.get_protocol(), reader, link.loop)


class _Writer(asyncio.StreamWriter):
    """The writer of a `_Link`."""

    async def drain(self) -> None:
        """Wait until the link and the underlying transport take more data."""
        assert isinstance(self.transport, _Link)
        await self.transport.outbound.has_room.wait()
        await super().drain()


class _DelayLine:
    """One direction of a link: passes chunks to `deliver` after the delay, and holds them while the link is cut.

    On an impaired link, a chunk then passes packet by packet. A packet's fate is decided only when it is the first, so
    that the waiting data flows freely as soon as the fault ends.
    """

    def __init__(self, faults: Faults, name: str, deliver: Callable[[bytes], None], *, is_return: bool) -> None:
        self.byte_count = 0
        self.has_room = asyncio.Event()
        self.has_room.set()
        self._is_return = is_return
        self._faults = faults
        self._name = name
        self._deliver = deliver
        self._chunks: deque[tuple[float, memoryview]] = deque()
        self._is_first_transmitted = False
        self._timer = ExactTimer(asyncio.get_running_loop(), self._on_timer)
        self._is_set = False

    def put(self, data: bytes) -> None:
        """Deliver `data` after the chunks that are waiting, and not before the configured delay."""
        delay = self._faults.delay_seconds(self._name, is_return=self._is_return)
        is_impaired = (self._name, self._is_return) in self._faults.impairments
        if not (delay or is_impaired or self._chunks or self._faults.is_cut(self._name)):
            self._deliver(data)
            return
        self._chunks.append((time.monotonic() + delay, memoryview(data)))
        self.byte_count += len(data)
        if is_impaired and self.byte_count > WINDOW_BYTES:
            self.has_room.clear()
        self.resume()

    def resume(self) -> None:
        """Set the timer for the first waiting chunk."""
        if self._chunks and not self._is_set:
            self._is_set = True
            self._timer.set(self._chunks[0][0])

    def close(self) -> None:
        """Drop the waiting chunks."""
        self._timer.close()
        self._chunks.clear()
        self.byte_count = 0
        self.has_room.set()

    def _on_timer(self) -> None:
        self._is_set = False
        if self._faults.is_cut(self._name):
            return
        now, impairment = time.monotonic(), self._faults.impairments.get((self._name, self._is_return))
        while self._chunks and self._chunks[0][0] <= now:
            due_at, data = self._chunks.popleft()
            if impairment is None or self._is_first_transmitted:
                self._is_first_transmitted = False
                self.byte_count -= len(data)
                self._deliver(bytes(data))
                continue

            # The first packet waits again, for bandwidth and retransmissions, and the rest waits behind it.
            packet, rest = data[:PACKET_BYTES], data[PACKET_BYTES:]
            if rest:
                self._chunks.appendleft((due_at, rest))
            self._chunks.appendleft((impairment.transmit(len(packet), now), packet))
            self._is_first_transmitted = True

        if self.byte_count <= WINDOW_BYTES:
            self.has_room.set()
        self.resume()


class _Link(asyncio.Transport):
    """Transport of an outgoing connection that delays data in both directions. Incoming data goes to `reader`."""

    def __init__(self, faults: Faults, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        super().__init__()
        self.loop = asyncio.get_running_loop()
        self.reader = asyncio.StreamReader()
        self._faults = faults
        self._name = name
        self._inner_reader = reader
        self._inner_writer = writer  # keep a reference: a garbage-collected writer closes its transport
        self._inner = writer.transport
        self.outbound = _DelayLine(faults, name, self._send, is_return=False)
        self._inbound = _DelayLine(faults, name, self._receive, is_return=True)
        self._may_read = asyncio.Event()
        self._may_read.set()
        self.reader.set_transport(self)
        self._cut_since = 0.0
        self._closing = False
        self._pump = self.loop.create_task(self._read())
        faults.links.add(self)

    # ---- transport interface used by StreamWriter --------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send `data` after the configured delay."""
        if data and not self._closing:
            self.outbound.put(bytes(data))

    def get_write_buffer_size(self) -> int:
        """Return the number of bytes not yet sent, including delayed ones."""
        return self.outbound.byte_count + self._inner.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return information about the underlying transport."""
        return self._inner.get_extra_info(name, default)

    def is_closing(self) -> bool:
        """Check whether this link or the underlying transport is closing."""
        return self._closing or self._inner.is_closing()

    def can_write_eof(self) -> bool:
        """Return False: connections between members are never half-closed."""
        return False

    def pause_reading(self) -> None:
        """Stop taking data from the peer, because `reader` is full."""
        self._may_read.clear()

    def resume_reading(self) -> None:
        """Undo `pause_reading`."""
        self._may_read.set()

    def abort(self) -> None:
        """Close the link and drop the data in flight."""
        self._stop_reading()
        self._faults.links.discard(self)
        self.outbound.close()
        self._inner.close()

    def close(self) -> None:
        """Close the link. The peer notices that after the data in flight."""
        if not self._closing:
            self._stop_reading()
            self.outbound.put(b"")

    def _stop_reading(self) -> None:
        self._closing = True
        self._pump.cancel()
        self._inbound.close()
        self.reader.feed_eof()

    # ---- delivery ----------------------------------------------------------------------------------------------------

    def check(self) -> None:
        """Apply the current faults: resume sending after a cut ends, or close a link that was cut for too long."""
        if not self._faults.is_cut(self._name):
            self._cut_since = 0.0
            self.outbound.resume()
            self._inbound.resume()
        elif not self._cut_since:
            self._cut_since = self.loop.time()
        elif self.loop.time() - self._cut_since > CUT_SECONDS_MAX:
            self.reader.set_exception(TimeoutError(f"{self._name} does not answer (cut)"))
            self.abort()

    async def _read(self) -> None:
        with contextlib.suppress(OSError):  # a reset arrives as the end of the data, which it must not overtake
            while data := await self._inner_reader.read(_CHUNK_BYTES):
                self._inbound.put(data)
                await self._inbound.has_room.wait()
                await self._may_read.wait()
        self._inbound.put(b"")

    def _send(self, data: bytes) -> None:
        if not data:
            self.abort()
        elif not self._inner.is_closing():
            self._inner.write(data)

    def _receive(self, data: bytes) -> None:
        if data:
            self.reader.feed_data(data)
        else:
            self.reader.feed_eof()
