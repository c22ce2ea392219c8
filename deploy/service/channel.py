"""The messages between the service and its processes, and the Unix socket pair that carries them.

    service ──Start──▶ fork server
    service ──Client, Cancel, Reload, Sleep, end of file──▶ cluster ──Forked, Status, Stopping, Stopped──▶ service

Messages arrive whole and in order, and each may carry one socket (unix(7)). End of file asks a cluster to stop, and
tells the service that the process has exited.
"""

from __future__ import annotations

import pickle
import select
import socket

import msgspec

from deploy.config import Config
from frontend.http.lazy_listener import wait_until_readable

MESSAGE_BYTES_MAX = 64 << 10


class Start(msgspec.Struct, frozen=True):
    """Fork the process of a cluster. The attached socket is its end of a new channel."""

    config: Config
    number: int
    idle_seconds: float


class Client(msgspec.Struct, frozen=True):
    """Serve the attached client socket; see `Listener.adopt`."""

    hello: bytes
    is_direct: bool


class RelayedClient(msgspec.Struct, frozen=True):
    """Serve a client of the console through the attached socket; see `Listener.adopt_relayed`."""

    address: str
    port: int


class Cancel(msgspec.Struct, frozen=True):
    """A client's CancelRequest."""

    process_id: int
    secret: int


class Reload(msgspec.Struct, frozen=True):
    """Load the server certificate again."""


class Sleep(msgspec.Struct, frozen=True):
    """Stop, unless `Status.sleep_at` has changed from this value. The service sends no client until it knows which."""

    sleep_at: float


class Forked(msgspec.Struct, frozen=True):
    """The first message of a process."""

    pid: int


class Status(msgspec.Struct, frozen=True):
    """The cluster is ready. Sent after every change, and regularly as a heartbeat.

    Attributes:
        sleep_at: When the cluster's idle time ends, on the monotonic clock. None while it has a session or work to do.
        private_bytes: The memory that the process and its forked workers do not share with other clusters.
        is_refusal: This is the answer to `Sleep`: the cluster stays awake.
    """

    sleep_at: float | None
    private_bytes: int
    is_refusal: bool = False


class Stopping(msgspec.Struct, frozen=True):
    """The cluster takes no more clients."""


class Stopped(msgspec.Struct, frozen=True):
    """The cluster has stopped cleanly. It must be woken at the Unix time `wake_at`, unless that is None."""

    wake_at: float | None


Message = Start | Client | RelayedClient | Cancel | Reload | Sleep | Forked | Status | Stopping | Stopped


class Channel:
    """One end of a socket pair."""

    def __init__(self, end: socket.socket) -> None:
        self.socket = end

    @classmethod
    def pair(cls) -> tuple[Channel, socket.socket]:
        """Return a non-blocking channel, and the blocking socket for the other process."""
        here, there = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        here.setblocking(False)
        return cls(here), there

    def offer(self, message: Message, attached: socket.socket | None = None) -> bool:
        """Send a message without waiting. Return False if the channel is full or closed."""
        try:
            socket.send_fds(self.socket, [pickle.dumps(message)], [attached.fileno()] if attached else [])
        except OSError:
            return False
        return True

    def has_input(self) -> bool:
        """Check whether a message or the end of file is waiting to be read."""
        poll = select.poll()
        poll.register(self.socket, select.POLLIN)
        return bool(poll.poll(0))

    def read(self) -> tuple[Message | None, socket.socket | None]:
        """Return the next message, or None at end of file, and its socket. Raise BlockingIOError if none is there."""
        try:
            data, descriptors, _, _ = socket.recv_fds(self.socket, MESSAGE_BYTES_MAX, 1)
        except ConnectionResetError:  # the other process left messages unread; its own ones are still queued
            return self.read()
        return pickle.loads(data) if data else None, socket.socket(fileno=descriptors[0]) if descriptors else None

    async def receive(self) -> tuple[Message | None, socket.socket | None]:
        """Wait for the next message, and return it like `read`."""
        while True:
            await wait_until_readable([self.socket])
            try:
                return self.read()
            except BlockingIOError:
                continue
