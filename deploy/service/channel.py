"""The messages between the service and its processes, and the Unix socket pair that carries them.

    service ──Start──▶ fork server
    service ──Client, Cancel, Reload, Sleep, end of file──▶ cluster ──Forked, Status, Stopping, Stopped──▶ service
    gateway host ──Accepted, Reload, end of file──▶ gateway ──Forked, Load, Report, Stopping, Stopped──▶ gateway host

Messages arrive whole and in order, and each may carry one socket (unix(7)). End of file asks a cluster to stop, and
tells the service that the process has exited.
"""

from __future__ import annotations

import pickle
import select
import socket
from typing import TYPE_CHECKING

import msgspec

from deploy.config import Config
from frontend.http.lazy_listener import wait_until_readable

if TYPE_CHECKING:
    from prometheus_client.core import Metric

    from deploy.monitoring.status import NodeStatus

MESSAGE_BYTES_MAX = 64 << 10


class Start(msgspec.Struct, frozen=True):
    """Fork the process of a cluster or a gateway. The attached socket is its end of a new channel."""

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


class Accepted(msgspec.Struct, frozen=True):
    """Serve the attached client socket, from which nothing has been read."""

    is_http: bool


class Load(msgspec.Struct, frozen=True):
    """A gateway has started. Sent several times a second.

    Attributes:
        busy: The share, from 0 to 1, of its time or of its connection slots that is in use.
        client_count: Its connections on both ports, whether or not they have logged in.
        received_count: How many `Accepted` it has handled. The parent stops it only when no client is on its way.
        idle_seconds: For how long it has had no session, and has managed no locks for other nodes.
        due_seconds: The time until a job or a webhook needs it.
    """

    busy: float = 0.0
    client_count: int = 0
    received_count: int = 0
    idle_seconds: float = 0.0
    due_seconds: float = 0.0
    is_lock_manager: bool = False
    is_ready: bool = False


class Report(msgspec.Struct, frozen=True):
    """What a gateway contributes to its host's /status and /metrics."""

    status: NodeStatus
    metrics: list[Metric]


Message = (
    Start | Client | RelayedClient | Cancel | Reload | Sleep | Accepted
    | Forked | Status | Load | Report | Stopping | Stopped
)  # fmt: skip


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
        """Send a message without waiting. Return False if it is too large, or the channel is full or closed."""
        if len(data := pickle.dumps(message)) > MESSAGE_BYTES_MAX:
            return False
        try:
            socket.send_fds(self.socket, [data], [attached.fileno()] if attached else [])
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
