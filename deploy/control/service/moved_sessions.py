"""Moves sessions to other nodes of their cluster between transactions, without their clients noticing.

    client ══ TLS ══▶ origin ──socket from the service──▶ the node that runs the session

OpenSSL cannot pass a TLS session to another process, so the *origin*, where the client has logged in, keeps the
connection and forwards it, even after its own node has stopped. A session that moves again returns to its origin first,
so there are no chains. Each message is run exactly once:

    node:    empty frame              empty frame   output in frames …  empty frame, _Departure, unprocessed input
    origin:               _Departure                the client's input …
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import ssl
from collections.abc import Coroutine
from functools import partial
from typing import Any, cast

import msgspec

from deploy.control import machine
from deploy.control.service.channel import MOVES_MAX, Evacuate, Move, Shed
from deploy.server.node.server import Node
from frontend.errors import SqlError
from frontend.http.tunnel import Tunnel
from frontend.offload.channel import Channel
from frontend.session.protocol.saved_session import SavedSession, save_session, session_factory
from frontend.wire.auth.admission import IamSession, credential_revoked
from frontend.wire.codec import messages
from frontend.wire.connection import PostgresConnection
from frontend.wire.listener import Listener
from frontend.wire.session_contract import Startup
from frontend.wire.tls import TlsChannel
from journal.callbacks import result_of
from journal.frames import read_frame, write_frame

logger = logging.getLogger(__name__)

MOVE_SECONDS_MAX = 60.0
"""A session ends if no node takes it within this time."""
STEP_SECONDS_MAX = 10.0
"""How long one process waits for a step of another that needs no node to start."""
ACTIVE_SECONDS = 0.5
"""`Shed` counts a session as active if it sends something within this time."""
_RETRY_SECONDS = 0.2
_CHUNK_BYTES = 256 << 10
_LOST = (OSError, asyncio.IncompleteReadError)
_SHUTDOWN = messages.error_response(messages.admin_shutdown(), severity="FATAL")
_Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class _Departure(msgspec.Struct):
    """A session in transit. `processed_bytes` says how much of the origin's input the last node has used."""

    move: Move
    startup: dict[str, Any]
    session: msgspec.Raw  # The origin may run an older release than both nodes.
    processed_bytes: int = 0


def _frame(body: bytes) -> bytes:
    return len(body).to_bytes(4) + body


class _Link:
    """Takes the place of TLS for a session that has arrived. It drops the replies to a login, until `is_open`."""

    closed_by_peer = is_open = False
    received_bytes = 0

    def __init__(self, cancel_key: tuple[int, int]) -> None:
        self.cancel_key = cancel_key

    def receive(self, data: bytes) -> bytes:
        self.received_bytes += len(data)
        return data

    def encrypt(self, data: bytes) -> bytes:
        starts = range(0, len(data) if self.is_open else 0, _CHUNK_BYTES)
        return b"".join([_frame(data[start : start + _CHUNK_BYTES]) for start in starts])

    def outgoing(self) -> bytes:
        return b""

    close_notify = outgoing


class _Detached(asyncio.Protocol):
    """The transport of a session that has left this node, as a stream of plaintext.

    Attributes:
        upstream: The connection to the session's present node, or None while it has none.
        is_idle: The last traffic was a ReadyForQuery outside a transaction.
    """

    def __init__(self, transport: asyncio.Transport, tls: TlsChannel | None, unread: bytes) -> None:
        self.transport = transport
        self.upstream: asyncio.StreamWriter | None = None
        self.is_idle = not unread
        self.reader = asyncio.StreamReader()
        self._tls = tls
        self._writable = asyncio.Event()
        self._writable.set()
        transport.set_protocol(self)
        self.reader.set_transport(transport)
        self.reader.feed_data(unread)

    def data_received(self, data: bytes) -> None:
        self.is_idle = False
        try:
            self.reader.feed_data(data if self._tls is None else self._tls.receive(data))
        except ssl.SSLError as error:
            logger.info("TLS error on the connection of a moved session: %s", error)
            self.transport.abort()
        if self._tls is not None and self._tls.closed_by_peer:
            self.close()

    def connection_lost(self, error: Exception | None) -> None:
        self.reader.feed_eof()
        self._writable.set()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    async def send(self, data: bytes) -> None:
        if not self.transport.is_closing():
            self.transport.write(data if self._tls is None else self._tls.encrypt(data))
            self.is_idle = data.endswith(messages.READY_FOR_QUERY["I"])
            await self._writable.wait()

    def close(self, last: bytes = b"") -> None:
        if not self.transport.is_closing():
            self.transport.write(last if self._tls is None else self._tls.encrypt(last) + self._tls.close_notify())
            self.transport.close()
            asyncio.get_running_loop().call_later(STEP_SECONDS_MAX, self.transport.abort)


class MovedSessions:
    """The sessions that leave a hosted node or arrive at it. Its length is the number of those that need the process.

    Attributes:
        may_forward: False once the process must exit with its node. Only sessions from elsewhere can move then.
    """

    def __init__(self, node: Node, channel: Channel) -> None:
        self.may_forward = True
        self._node = node
        self._channel = channel
        self._forwarded: dict[_Detached, asyncio.Task[None]] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._sockets: dict[Move, asyncio.Future[machine.Socket]] = {}
        self._searching = asyncio.Semaphore(MOVES_MAX)

    def __len__(self) -> int:
        return len(self._tasks)

    @property
    def _listener(self) -> Listener:
        assert self._node.listener is not None
        return self._node.listener

    @property
    def is_moving(self) -> bool:
        """Check whether a session is in transit, so that the process must not pause."""
        return len(self._tasks) > sum(each.upstream is not None for each in self._forwarded)

    def descriptors(self) -> list[int]:
        """Return the sockets whose input must end a pause."""
        ends = [end for each in self._forwarded for end in (each.transport, each.upstream)]
        return [end.get_extra_info("socket").fileno() for end in ends if end is not None and not end.is_closing()]

    def start(self) -> None:
        """Have the node, which has started, move its sessions when it stops."""
        if self._node.listener is not None:
            self._listener.leave = partial(self._leave, 0)
            self._listener.registry.start_at_random()

    def shed(self, order: Shed) -> None:
        """Start moving some sessions. The order may have been meant for a predecessor that had tables and sessions."""
        if self._node.listener is not None:
            self._spawn(self._shed(order))

    def evacuate(self, order: Evacuate) -> None:
        """Move or end each session as soon as it has no transaction, unless the node has recovered by then."""

        def leave(connection: PostgresConnection) -> None:
            if self._listener.draining:  # This order has replaced that of a stop.
                self._leave(0, connection)
            elif not self._node.is_ready:
                # A session that has come from another node returns there, and that node looks further.
                if order.may_move or isinstance(connection.channel, _Link):
                    self._leave(0, connection)

                # A session that cannot move has state to lose, such as a lock, and on a full disk it can still read.
                may_stay = order.may_move and self._node.has_joined
                if connection in self._listener.connections and not may_stay:
                    connection.terminate(_cannot_commit())

        for each in list(self._listener.connections) if self._node.listener is not None else ():
            each.drain(leave)

    def take_socket(self, move: Move, connected: machine.Socket) -> None:
        """Accept the service's answer to a `Move`."""
        if move in self._sockets and not self._sockets[move].done():
            self._sockets[move].set_result(connected)
        else:
            connected.close()

    def adopt(self, connected: machine.Socket) -> None:
        """Start continuing the session that an origin sends on this socket. A closed socket makes it ask again."""
        if self._node.listener is None:
            connected.close()
        else:
            self._spawn(self._arrive(connected))

    async def finish(self) -> None:
        """Return when no session needs the process. Without `may_forward`, end them like a node that stops."""
        seconds_left = self._node.config.lifecycle.drain_seconds
        while self._tasks:
            if not self.may_forward:
                seconds_left -= _RETRY_SECONDS
                for client, task in self._forwarded.items():
                    # A session in the middle of a statement gets `drain_seconds`. An error would corrupt its output, so
                    # it is then closed without one.
                    is_between = client.is_idle or client.upstream is None
                    if is_between or seconds_left < 0:
                        client.close(_SHUTDOWN if is_between else b"")
                        task.cancel()
            await asyncio.wait(self._tasks, timeout=_RETRY_SECONDS)

    def _spawn(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        self._tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(self._tasks.discard)
        return task

    # ── leaving ────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _shed(self, order: Shed) -> None:
        """Move some sessions, starting with those that are active, because only they take load along."""
        batches = {each: each.batches for each in self._listener.connections}
        await asyncio.sleep(ACTIVE_SECONDS)
        for each in sorted(batches, key=lambda each: each.batches == batches[each])[: order.count]:
            each.drain(partial(self._leave, order.target))

    def _leave(self, target: int, connection: PostgresConnection) -> None:
        """Detach a session that is between transactions, if it can move. Otherwise end it if the node is stopping."""
        # A session from elsewhere can always return to its origin. One that has logged in here needs this process to
        # stay, and a plain connection to the PostgreSQL port.
        link, transport = connection.channel, connection.transport
        is_on_pg_port = connection.startup.server_address is not None and not isinstance(transport, Tunnel)
        can_move = isinstance(link, _Link) or (is_on_pg_port and self.may_forward)
        saved = save_session(connection) if can_move else None
        encoded = msgspec.Raw(msgspec.msgpack.encode(saved))
        if saved is None or (unread := connection.detach()) is None:
            if self._listener.draining:
                connection.terminate(messages.admin_shutdown())
            return

        # Callbacks cannot be sent, and the next node provides its own.
        startup = {name: value for name, value in vars(connection.startup).items() if not callable(value)}
        if isinstance(link, _Link):
            departure = _Departure(Move(link.cancel_key, target), startup, encoded, link.received_bytes - len(unread))
            self._spawn(_return(_Detached(transport, None, unread), departure))
        else:
            client = _Detached(transport, cast(TlsChannel | None, link), unread)
            departure = _Departure(Move(connection.cancel_key, target), startup, encoded)
            task = self._forwarded[client] = self._spawn(self._forward(client, departure))
            task.add_done_callback(lambda _: self._forwarded.pop(client))

    async def _forward(self, client: _Detached, departure: _Departure) -> None:
        """Forward a client to one node after another, until its session ends or no node takes it."""
        unread = b""
        # When the session ends, its node has already told the client why.
        with contextlib.closing(client), contextlib.suppress(*_LOST):
            while (streams := await self._find_node(departure)) is not None:
                with contextlib.closing(streams[1]):
                    departure, unread = await _copy(client, unread, *streams)
            client.close(_SHUTDOWN)

    async def _find_node(self, departure: _Departure) -> _Streams | None:
        """Return the connection to a node that has opened the session, or None after `MOVE_SECONDS_MAX`."""
        problem = "no answer"
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(MOVE_SECONDS_MAX), self._searching:
                while True:
                    try:
                        return await self._offer(departure)
                    except _LOST as error:
                        # The preferred node may be the one that fails, so further attempts take any.
                        problem, departure.move = repr(error), Move(departure.move.cancel_key)
                    await asyncio.sleep(_RETRY_SECONDS)
        logger.warning("ending a session that no node has taken within %g s: %s", MOVE_SECONDS_MAX, problem)
        return None

    async def _offer(self, departure: _Departure) -> _Streams:
        """Ask the service for a node, and send it the session. Raise one of `_LOST` unless it takes that."""
        answer = self._sockets[departure.move] = asyncio.get_running_loop().create_future()
        try:
            self._channel.send(departure.move)
            connected = await asyncio.wait_for(answer, STEP_SECONDS_MAX)
        finally:
            del self._sockets[departure.move]

        # The node's first frame says that it is running, and its second that the session is open. No input is sent
        # before that, so a failure up to here can be retried.
        reader, writer = await asyncio.open_unix_connection(sock=connected)
        try:
            await read_frame(reader)
            if not writer.is_closing():
                write_frame(writer, msgspec.msgpack.encode(departure))
            await read_frame(reader)
        except BaseException:
            writer.transport.abort()
            raise
        return reader, writer

    # ── arriving ───────────────────────────────────────────────────────────────────────────────────────────────────

    async def _arrive(self, connected: machine.Socket) -> None:
        """Open the session. If the socket closes without a reply, the origin tries again."""
        services, listener = self._node.services, self._listener
        assert services is not None
        transport, _ = await asyncio.get_running_loop().connect_accepted_socket(asyncio.Protocol, connected)
        origin = _Detached(transport, None, b"")
        with contextlib.ExitStack() as closing:
            closing.callback(origin.close)
            try:
                async with asyncio.timeout(STEP_SECONDS_MAX):
                    await origin.send(_frame(b""))
                    departure = msgspec.msgpack.decode(await read_frame(origin.reader), type=_Departure)

                    # The session must see its own earlier commits, which this node may not have applied yet.
                    reads = services.backend.reads
                    if listener.draining or (reads.waits and await result_of(reads.barrier) is not None):
                        return

                # The session does not log in again, so a revocation during its move is checked here.
                factory = await session_factory(services, msgspec.msgpack.decode(departure.session, type=SavedSession))
                iam = msgspec.convert(departure.startup.pop("iam", None), IamSession | None)
                if iam is not None and listener.admission.session_checker()(iam):
                    raise credential_revoked()
            except _LOST as error:
                logger.info("a session did not arrive: %r", error)
                return
            except SqlError as error:
                # Another node would refuse too, so the session is accepted only to end it with the reason.
                await origin.send(_frame(b"") + _frame(messages.error_response(error, severity="FATAL")))
                return
            if listener.draining or transport.is_closing():
                return
            closing.pop_all()

        # The client has had its replies to a login, and keeps its cancel key. So the link opens only after the flush.
        link = _Link(departure.move.cancel_key)
        connection = listener.open(transport, link, Startup(**departure.startup, iam=iam), factory)
        connection.flush()
        if not transport.is_closing():
            listener.registry.add_earlier_key(connection.startup.process_id, link.cancel_key)
            link.is_open = True
            transport.write(_frame(b""))


def _cannot_commit() -> SqlError:
    message = "terminating connection because this node cannot commit"
    return SqlError("57P03", message, severity="FATAL", hint="Connect again. Another node or host takes the session.")


async def _copy(
    client: _Detached, unread: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> tuple[_Departure, bytes]:
    """Forward a session until its node returns it, with its unprocessed input. Raise one of `_LOST` at its end."""
    sent_bytes = len(unread)

    async def forward_input() -> None:
        nonlocal sent_bytes
        with contextlib.suppress(OSError):  # the node's last error may still be unread
            while data := await client.reader.read(_CHUNK_BYTES):
                sent_bytes += len(data)
                if not writer.is_closing():
                    writer.write(data)
                    await writer.drain()
            writer.close()

    if not writer.is_closing():
        writer.write(unread)
    client.upstream, forwarding = writer, asyncio.create_task(forward_input())
    try:
        while output := await read_frame(reader):
            await client.send(output)
    finally:
        client.upstream = None
        forwarding.cancel()

    # An empty frame means that the node returns the session. It echoes the input that it has not processed, and no more
    # is sent, so the counts tell how much that is.
    async with asyncio.timeout(STEP_SECONDS_MAX):
        departure = msgspec.msgpack.decode(await read_frame(reader), type=_Departure)
        return departure, await reader.readexactly(sent_bytes - departure.processed_bytes)


async def _return(origin: _Detached, departure: _Departure) -> None:
    """Send a session back, and echo the input until the origin closes. If that takes too long, the session ends."""
    with contextlib.closing(origin), contextlib.suppress(TimeoutError):
        async with asyncio.timeout(STEP_SECONDS_MAX):
            await origin.send(_frame(b"") + _frame(msgspec.msgpack.encode(departure)))
            while data := await origin.reader.read(_CHUNK_BYTES):
                await origin.send(data)
