"""The kernel's side of sockets: TCP between computers over links with faults, and Unix sockets.

    Endpoint.send ─▶ unsent ──the link passes it──▶ in flight ──delay──▶ the peer's inbox
                       ▲──── lost, or not acknowledged: retransmit with backoff, until the user timeout

This is TCP as a program sees it. A cut link reports nothing: data waits, and only TCP_USER_TIMEOUT or keepalives end
the connection. After a cut, data moves again at the next retransmission, which may be long after the link has healed.
"""

from __future__ import annotations

import errno
import math
import select
import socket
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any

from tests.simulation.fleet.system.kernel import Computer, WaitQueue, kernel

BUFFER_BYTES = 512 << 10
"""What a connection takes before its sender blocks."""
PACKET_BYTES = 1400
RETRANSMIT_SECONDS = (0.2, 120.0)
"""Linux's (shortest, longest) retransmission timeout."""
GIVE_UP_SECONDS = 925.0
"""When Linux ends a connection without TCP_USER_TIMEOUT whose data is not acknowledged."""
CONNECT_SECONDS_MAX = 127.0
KEEPALIVE_CHECK_SECONDS = 0.25
LOOPBACK = "127.0.0.1"
HOSTS_DOMAIN = ".internal"
_TLS_HANDSHAKE = (0x14, 0x16)

Address = tuple[str, int] | str


class Link:
    """One direction of the path between two computers. Faults add to its attributes, so that they can overlap.

    Attributes:
        seconds, jitter_seconds: The least delay, and the mean of the exponentially distributed rest.
        cut_count: The number of faults that drop all its packets.
        loss: The share of packets that it drops otherwise.
        byte_seconds: The inverse of its bandwidth, which all connections share.
    """

    def __init__(self, source: Computer, target: Computer) -> None:
        self.source, self.target = source, target
        self.seconds, self.jitter_seconds = (0.00001, 0.0) if source is target else (0.0002, 0.0001)
        self.cut_count, self.loss, self.byte_seconds = 0, 0.0, 0.0
        self._queue: deque[tuple[int, Callable[[], object]]] = deque()  # the size of each packet, and what follows it

    @property
    def is_down(self) -> bool:
        """Check whether no packet can pass."""
        return bool(self.cut_count) or not (self.source.is_powered and self.target.is_powered)

    def passes(self) -> bool:
        """Decide whether a packet gets through."""
        return not self.is_down and not (self.loss and kernel.chance.random() < self.loss)

    def arrival(self) -> float:
        """Return when a packet that leaves the queue now arrives."""
        return kernel.now + self.seconds + self.jitter_seconds * kernel.chance.expovariate(1.0)

    def enqueue(self, data: bytes, on_sent: Callable[[], object]) -> None:
        """Call a function when the bandwidth has let all earlier data pass, and then this."""
        if not (self.byte_seconds or self._queue):
            on_sent()
            return

        # The lengths of signatures are not from the seed, so they must not affect the time.
        packet_count = 1 if data and data[0] in _TLS_HANDSHAKE else len(data) // PACKET_BYTES
        was_idle = not self._queue
        self._queue += [(PACKET_BYTES, lambda: None)] * (packet_count - 1)
        self._queue.append((PACKET_BYTES if packet_count else PACKET_BYTES // 8, on_sent))
        if was_idle:
            self._send_packet()

    def _send_packet(self) -> None:
        """Send the first packet at the present bandwidth, so that a backlog ends with the fault that has caused it."""

        def finish() -> None:
            _, on_sent = self._queue.popleft()
            if self._queue:
                self._send_packet()
            on_sent()

        kernel.call_at(kernel.now + self._queue[0][0] * self.byte_seconds, finish)


class File:
    """Something that a descriptor refers to, and that a program can wait for."""

    def __init__(self) -> None:
        self.reference_count = 0
        self.changed = WaitQueue()
        self.watchers: dict[object, Callable[[], None]] = {}

    def events(self) -> int:
        """Return the events of `select.poll` that hold now."""
        raise NotImplementedError

    def close(self) -> None:
        """Release it, after its last descriptor has been closed."""

    def release(self) -> None:
        """Drop one reference."""
        self.reference_count -= 1
        if not self.reference_count:
            self.close()

    def notify(self) -> None:
        """Tell waiting threads and selectors that its events may have changed."""
        self.changed.wake_all()
        for watcher in self.watchers.values():
            watcher()


class Endpoint(File):
    """A stream socket of the kernel, which may be listening, connecting or connected.

    Attributes:
        backlog: The connections that have not been accepted, or None unless it listens.
        attached: Files that have been sent to it, each with the offset in the stream at which it arrives.
        error: The errno that ended the connection, or 0.
    """

    def __init__(self, computer: Computer, family: int) -> None:
        super().__init__()
        self.computer, self.family = computer, family
        self.address: Address = "" if family == socket.AF_UNIX else ("0.0.0.0", 0)
        self.peer: Endpoint | None = None
        self.options: dict[tuple[int, int], Any] = {}
        self.backlog: deque[Endpoint] | None = None
        self.inbox = bytearray()
        self.attached: deque[tuple[int, File]] = deque()
        self.read_bytes = self.error = 0
        self.is_blocking = True
        self.is_closed = self.has_ended_input = self.has_ended_output = False
        self.heard_at = kernel.now
        self._links: tuple[Link, Link] | None = None  # to the peer and back, unless it is a Unix socket
        self._unsent: deque[bytes] = deque()  # b"" is the end of the stream
        self._undelivered_bytes = 0
        self._last_arrival = 0.0
        self._stalled_at = math.inf

    def events(self) -> int:
        """Return the events of `select.poll` that hold now."""
        if self.backlog is not None:
            return select.POLLIN if self.backlog else 0
        if self.error:
            return select.POLLIN | select.POLLOUT | select.POLLRDHUP | select.POLLERR
        events = select.POLLOUT if self.peer is not None and self.room_bytes else 0
        if self.has_ended_input:
            return events | select.POLLIN | select.POLLRDHUP
        if self.inbox and len(self.inbox) >= self.options.get((socket.SOL_SOCKET, socket.SO_RCVLOWAT), 1):
            return events | select.POLLIN
        return events

    @property
    def room_bytes(self) -> int:
        """Return how much more the connection takes."""
        assert self.peer is not None
        return max(BUFFER_BYTES - self._undelivered_bytes - len(self.peer.inbox), 0)

    def pair_with(self, other: Endpoint) -> None:
        """Connect two endpoints."""
        self.peer, other.peer = other, self
        if self.family != socket.AF_UNIX:
            there, back = network.link(self.computer, other.computer), network.link(other.computer, self.computer)
            self._links, other._links = (there, back), (back, there)
            network.connected |= dict.fromkeys((self, other))

    def take(self, bytes_max: int) -> bytes:
        """Remove the first bytes of the inbox, and return them."""
        assert self.peer is not None
        was_full = not self.peer.room_bytes
        data = bytes(self.inbox[:bytes_max])
        del self.inbox[:bytes_max]
        self.read_bytes += len(data)
        if was_full:
            self.peer.notify()
        return data

    def send(self, data: bytes) -> None:
        """Send data, or with b"" the end of the stream."""
        self._undelivered_bytes += len(data)
        if self._links is None:
            self._arrive(data)
            return
        self._unsent.append(data)
        if self._stalled_at == math.inf:
            self._transmit(RETRANSMIT_SECONDS[0] + 2 * self._links[0].seconds)

    def _transmit(self, timeout_seconds: float) -> None:
        """Put the unsent data on the link, and try again later unless it is acknowledged."""
        assert self._links is not None
        if self.error:
            return
        there, back = self._links
        is_first = self._stalled_at == math.inf
        has_passed, is_acknowledged = there.passes(), not back.is_down

        # Without acknowledgements, a sender repeats only what it has sent before.
        while has_passed and self._unsent and (is_first or is_acknowledged):
            data = self._unsent.popleft()
            there.enqueue(data, partial(self._travel, partial(self._arrive, data)))
        if has_passed and is_acknowledged:
            self._stalled_at = math.inf
            return

        self._stalled_at = min(self._stalled_at, kernel.now)
        give_up_at = self._stalled_at + (self.user_timeout_seconds or GIVE_UP_SECONDS)
        if kernel.now >= give_up_at:
            self.fail(errno.ETIMEDOUT)
        else:
            again = partial(self._transmit, min(2 * timeout_seconds, RETRANSMIT_SECONDS[1]))
            kernel.call_at(min(kernel.now + timeout_seconds, give_up_at), again)

    def _travel(self, on_arrival: Callable[[], None]) -> None:
        """Delay a packet that has left the link's queue. It does not overtake earlier ones of its connection."""
        assert self._links is not None
        self._last_arrival = max(self._links[0].arrival(), self._last_arrival)
        kernel.call_at(self._last_arrival, on_arrival)

    def _arrive(self, data: bytes) -> None:
        peer = self.peer
        assert peer is not None
        self._undelivered_bytes -= len(data)
        if peer.is_closed or peer.error:
            if data:
                peer.reset_peer()
            return
        peer.inbox += data
        peer.has_ended_input |= not data
        peer.heard_at = kernel.now
        peer.notify()

    def reset_peer(self) -> None:
        """Send RST. It is not repeated if it gets lost."""
        assert self.peer is not None
        if self._links is None:
            self.peer.has_ended_input = self.peer.has_ended_output = True
            self.peer.notify()
        elif self._links[0].passes():
            self._links[0].enqueue(b"", partial(self._travel, partial(self.peer.fail, errno.ECONNRESET)))

    def fail(self, error: int) -> None:
        """End the connection on this side."""
        self.error = self.error or error
        network.connected.pop(self, None)
        self.notify()

    def end_output(self) -> None:
        """Send the end of the stream."""
        if self.peer is not None and not self.has_ended_output:
            self.has_ended_output = True
            self.send(b"")

    def close(self) -> None:
        """Close it. Unread data resets the connection, as in Linux."""
        self.is_closed = True
        network.connected.pop(self, None)
        if self.backlog is not None:
            network.forget_listener(self)
        for each in self.backlog or ():
            each.close()
        for _, file in self.attached:
            file.release()

        if self.peer is None:
            return
        if not self.computer.is_powered:
            self.error = errno.ECONNRESET  # The computer forgets the connection, and retransmits nothing.
        elif self.inbox or self._links is None:
            self.inbox.clear()
            self.reset_peer()
        else:
            self.end_output()

    @property
    def user_timeout_seconds(self) -> float:
        """Return TCP_USER_TIMEOUT, or 0."""
        return int(self.options.get((socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT), 0)) / 1000

    def check_keepalive(self) -> None:
        """Do what the keepalive probes of an idle connection would."""
        assert self._links is not None
        assert self.peer is not None
        idle_seconds = self.options.get((socket.IPPROTO_TCP, socket.TCP_KEEPIDLE), 7200)
        silent_seconds = kernel.now - self.heard_at
        if silent_seconds < idle_seconds or not self.options.get((socket.SOL_SOCKET, socket.SO_KEEPALIVE)):
            return
        if self._stalled_at < math.inf:
            return  # Retransmissions take the place of probes.

        interval_seconds = self.options.get((socket.IPPROTO_TCP, socket.TCP_KEEPINTVL), 75)
        probe_count = self.options.get((socket.IPPROTO_TCP, socket.TCP_KEEPCNT), 9)
        if not any(link.is_down for link in self._links):
            self.heard_at = kernel.now
            if self.peer.is_closed or self.peer.error:
                self.peer.reset_peer()
        elif silent_seconds >= (self.user_timeout_seconds or idle_seconds + probe_count * interval_seconds):
            self.fail(errno.ETIMEDOUT)


class Network:
    """All computers, links and sockets.

    Attributes:
        computers: By address.
        names: The addresses of each name in DNS. A name that begins with `*.` is a wildcard.
        local_names: The names that a computer has in its /etc/hosts.
        lookup_seconds: How long it takes to look up the name of a host, which ends in `HOSTS_DOMAIN`.
    """

    def __init__(self) -> None:
        self.computers: dict[str, Computer] = {}
        self.names: dict[str, list[str]] = {"localhost": [LOOPBACK]}
        self.local_names: dict[Computer, dict[str, list[str]]] = {}
        self.lookup_seconds = 0.0
        self.connected: dict[Endpoint, None] = {}
        self._links: dict[tuple[Computer, Computer], Link] = {}
        self._listeners: dict[tuple[Computer, int | str, str], Endpoint] = {}
        self._ports = count(32768)
        kernel.call_at(0.0, self._check_keepalives)

    def link(self, source: Computer, target: Computer) -> Link:
        """Return the link from one computer to another."""
        if (source, target) not in self._links:
            self._links[source, target] = Link(source, target)
        return self._links[source, target]

    def resolve(self, name: str) -> list[str]:
        """Return the addresses of a name or an address. Raise gaierror if there are none."""
        if name.replace(".", "").isdecimal():
            return [name]
        if self.local_names and (found := self.local_names.get(kernel.current.process.computer, {}).get(name)):
            return found
        if self.lookup_seconds and name.endswith(HOSTS_DOMAIN):
            kernel.sleep(self.lookup_seconds)
        if found := self.names.get(name) or self.names.get(f"*.{name.partition('.')[2]}"):
            return found
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    def readdress(self, computer: Computer, address: str) -> None:
        """Give a computer another address. Its open connections fall silent, and its listeners keep their addresses."""
        if self.computers[computer.address] is computer:
            self.computers[computer.address] = vacancy = Computer("vacancy", computer.address, "")
            vacancy.is_powered = False
        computer.address, self.computers[address] = address, computer

        # Connections keep the links that they have, and new ones get new links.
        for ends, link in list(self._links.items()):
            if computer in ends and link.source is not link.target:
                self._links[ends] = successor = Link(*ends)
                successor.seconds, successor.jitter_seconds = link.seconds, link.jitter_seconds
                link.cut_count += 1

    def free_port(self) -> int:
        """Return a port that has not been used yet."""
        return next(self._ports)

    def listen(self, endpoint: Endpoint) -> None:
        """Accept connections at an endpoint's address. Raise OSError if it is in use."""
        key = _listener_key(endpoint.computer, endpoint.address)
        if endpoint.backlog is None:
            if key in self._listeners and endpoint.family != socket.AF_UNIX:
                raise OSError(errno.EADDRINUSE, "Address already in use")
            endpoint.backlog, self._listeners[key] = deque(), endpoint

    def forget_listener(self, endpoint: Endpoint) -> None:
        """Refuse further connections."""
        key = _listener_key(endpoint.computer, endpoint.address)
        if self._listeners.get(key) is endpoint:
            del self._listeners[key]

    def connect(self, endpoint: Endpoint, address: Address) -> None:
        """Begin to connect. The endpoint becomes writable when that has ended."""
        if isinstance(address, str):
            if self._enqueue(endpoint, endpoint.computer, address) is None:
                endpoint.fail(errno.ECONNREFUSED)
            return
        own_address = LOOPBACK if address[0] == LOOPBACK else endpoint.computer.address
        endpoint.address = own_address, self.free_port()
        target = endpoint.computer if address[0] == LOOPBACK else self.computers[address[0]]
        self._send_syn(endpoint, target, address, 1.0)

    def _send_syn(self, endpoint: Endpoint, target: Computer, address: Address, timeout_seconds: float) -> None:
        def answered() -> None:
            if not endpoint.is_closed and self._enqueue(endpoint, target, address) is None:
                endpoint.fail(errno.ECONNREFUSED)

        def travel() -> None:
            kernel.call_at(there.arrival() + back.arrival() - kernel.now, answered)

        there, back = self.link(endpoint.computer, target), self.link(target, endpoint.computer)
        give_up_at = endpoint.heard_at + (endpoint.user_timeout_seconds or CONNECT_SECONDS_MAX)
        if endpoint.is_closed:
            return
        if kernel.now >= give_up_at:
            endpoint.fail(errno.ETIMEDOUT)
        elif there.passes() and back.passes():
            there.enqueue(b"", partial(back.enqueue, b"", travel))
        else:
            again = partial(self._send_syn, endpoint, target, address, 2 * timeout_seconds)
            kernel.call_at(min(kernel.now + timeout_seconds, give_up_at), again)

    def _enqueue(self, endpoint: Endpoint, target: Computer, address: Address) -> Endpoint | None:
        """Put a new connection into the backlog of the listener at an address, and return that listener."""
        _, place, own_address = _listener_key(target, address)
        listener = self._listeners.get((target, place, own_address or target.address))
        listener = listener or self._listeners.get((target, place, ""))
        if listener is not None:
            assert listener.backlog is not None
            accepted = Endpoint(target, endpoint.family)
            accepted.address, accepted.options = address, dict(listener.options)
            endpoint.pair_with(accepted)
            listener.backlog.append(accepted)
            listener.notify()
            endpoint.notify()
        return listener

    def _check_keepalives(self) -> None:
        for endpoint in list(self.connected):
            endpoint.check_keepalive()
        kernel.call_at(kernel.now + KEEPALIVE_CHECK_SECONDS, self._check_keepalives)


def _listener_key(computer: Computer, address: Address) -> tuple[Computer, int | str, str]:
    """Return the computer, the port or path, and the IP address unless that is one which every computer has."""
    if isinstance(address, str):
        return computer, address, ""
    return computer, address[1], "" if address[0] in ("0.0.0.0", LOOPBACK) else address[0]


network = Network()
