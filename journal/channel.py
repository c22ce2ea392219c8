"""Channels: requests, replies and one-way messages between two nodes, in both directions on one connection.

    COUNT = Kind[int, int]("count")
    endpoint.serve(COUNT, lambda channel, storage, reply: reply(rows_in(storage)))     once, on the server
    channel = await endpoint.connect(Peer("s1", host, port))
    channel.request(COUNT, 1000, done)       done(rows), or done(None) if the channel is closed first
    rows = await channel.call(COUNT, 1000)
    channel.send(RELEASE, body)              no reply

Every node accepts channels on its peer port, with the same hello and mutual TLS as between members. Bodies and replies
are anything that msgspec can encode, except None. Add fields only at the end of a struct and with a default, because
nodes may run different versions. A node that does not know a kind of request replies None.

Messages arrive in order and none is lost while the channel is open. All messages of one event loop iteration are sent
as one frame. Both sides send at least one frame a second, and close the channel after `SILENT_SECONDS` without one.

Hot path: `Channel.request` and `Channel._take`, for every read of a gateway that misses its cache.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections import deque
from collections.abc import Callable
from functools import cached_property, partial
from typing import Any, TypeVar, get_args

import msgspec

from journal.callbacks import resolve_future
from journal.configuration import Peer
from journal.environment import Environment, Listening
from journal.frames import PeerReader, abort, read_frame, write_frame
from journal.raft.credentials import certificate_refusal
from journal.raft.transport import CHANNEL, UNSENT_BYTES_MAX, Hello, Welcome, dial, hello_refusal, read_hello

SILENT_SECONDS = 5
"""A channel on which nothing has arrived for this long is closed."""

_FRAME_BYTES = 1 << 20
"""Queued messages of this size are sent without waiting for the end of the event loop iteration."""


logger = logging.getLogger(__name__)

Body = TypeVar("Body")
Result = TypeVar("Result")
Reply = Callable[[Any], None]
"""Sends the reply to a request. It may be called later, and does nothing for a message that expects no reply."""

encode = msgspec.msgpack.Encoder().encode
decode_frame = msgspec.msgpack.Decoder(list[tuple[str, int, msgspec.Raw]]).decode
"""Decodes a frame into messages: (kind or "" for a reply, request number or 0, body)."""


class Kind[Body, Result]:
    """A kind of message, declared as `Kind[type of the body, type of the reply or None]("name on the wire")`."""

    __orig_class__: object  # `typing` sets this to the subscripted class, after `__init__`

    def __init__(self, name: str) -> None:
        self.name = name

    @property
    def types(self) -> tuple[Any, ...]:
        """Return the types of the body and of the reply."""
        return get_args(self.__orig_class__)

    @cached_property
    def decode_body(self) -> Callable[[msgspec.Raw], Body | None]:
        """Return a function that decodes a body or nil, and raises `msgspec.MsgspecError` for anything else."""
        return msgspec.msgpack.Decoder(self.types[0] | None).decode

    @cached_property
    def decode_reply(self) -> Callable[[msgspec.Raw | bytearray], Result | None]:
        """Return the same for a reply."""
        return msgspec.msgpack.Decoder(self.types[1] | None).decode


_REPLY = Kind[object, None]("")
_PROBE = Kind[int, None]("probe")
_PROBE_NUMBER = -1


class Channel:
    """One connection to another node.

    Attributes:
        name, region: Those of the other node. With TLS, its certificate has confirmed the name.
        is_closed: Whether the channel has ended. It is never used again.
        may_be_silent: Set this to keep the channel open however long the other end stalls.
        unanswered_probes_count: The calls of `probe` whose replies have not arrived.
        on_closed: Callbacks that run when it ends, after its open requests have been answered with None.
    """

    def __init__(self, endpoint: Endpoint, name: str, region: str, writer: asyncio.StreamWriter) -> None:
        self.name = name
        self.region = region
        self.is_closed = self.may_be_silent = False
        self.on_closed: list[Callable[[Channel], None]] = []
        self._handlers = endpoint.handlers
        self._writer = writer
        self._loop = asyncio.get_running_loop()
        self._queued: list[msgspec.Raw] = []
        self._queued_bytes = 0
        # Per request number, (decoder of the reply, callback).
        self._open: dict[int, tuple[Callable[[msgspec.Raw], Any], Callable[[Any], None]]] = {}
        self._number = 0
        self._silent_seconds = 0  # since the last frame arrived
        self.unanswered_probes_count = 0
        self._timer = self._loop.call_later(1, self._beat)

    def send[Body](self, kind: Kind[Body, Any], body: Body | msgspec.Raw, number: int = 0) -> None:
        """Send a message that needs no reply. Do nothing if the channel is closed."""
        # The first message of an event loop iteration schedules the frame that all of them share.
        if not self._queued:
            self._loop.call_soon(self.flush)

        message = encode((kind.name, number, body))
        self._queued.append(msgspec.Raw(message))
        self._queued_bytes += len(message)
        if self._queued_bytes > _FRAME_BYTES:
            self.flush()

    def request[Body, Result](
        self, kind: Kind[Body, Result], body: Body | msgspec.Raw, done: Callable[[Result | None], None]
    ) -> int:
        """Send a request and return its number for `forget`.

        Args:
            done: Called once from the event loop, with the reply, or with None if the channel is closed first.
        """
        number = self._number = self._number + 1
        self._open[number] = kind.decode_reply, done
        self.send(kind, body, number)
        # The open requests may already have been answered, so this one needs a call of its own.
        if self.is_closed:
            self._loop.call_soon(self._answer_open)
        return number

    async def call[Body, Result](self, kind: Kind[Body, Result], body: Body) -> Result:
        """Send a request and return the reply.

        Raises:
            ConnectionError: The channel was closed first, or the other node does not know this kind of request.
        """
        replied: asyncio.Future[Result | None] = self._loop.create_future()
        number = self.request(kind, body, partial(resolve_future, replied))
        try:
            reply = await replied
        finally:
            self.forget(number)  # the caller may have been canceled
        if reply is None:
            raise ConnectionError(f"{self.name} did not answer the request {kind.name!r}")
        return reply

    def forget(self, number: int) -> None:
        """Stop waiting for the reply to a request."""
        self._open.pop(number, None)

    @property
    def writer(self) -> asyncio.StreamWriter:
        """Return the connection, for its addresses and certificates."""
        return self._writer

    @property
    def unsent_bytes(self) -> int:
        """Return the size of the messages that the kernel has not accepted yet. At 64 MiB the channel closes."""
        return self._queued_bytes + (0 if self.is_closed else self._writer.transport.get_write_buffer_size())

    def flush(self) -> None:
        """Send the queued messages now, instead of in the next event loop iteration."""
        if self._queued:
            queued, self._queued, self._queued_bytes = self._queued, [], 0
            self._write(encode(queued))

    def close(self) -> None:
        """Close the channel. Queued messages are discarded; call `flush` first to send them."""
        if not self.is_closed:
            self.is_closed = True
            self._timer.cancel()
            self._writer.close()
            self._loop.call_soon(self._report_closed)  # not now, because the caller may be inside `send`

    def probe(self, unanswered_max: int) -> None:
        """Ask for a reply, or close the channel if those to the last `unanswered_max` calls are all missing.

        Other frames do not count, because a congested link delivers some, many seconds late.
        """
        if self.unanswered_probes_count < unanswered_max:
            self.unanswered_probes_count += 1
            self.send(_PROBE, 0, _PROBE_NUMBER)  # No node knows this kind, so each replies None.
        elif not self.is_closed:
            logger.info("closed the connection to %s, which does not answer", self.name)
            abort(self._writer)
            self.close()

    def _write(self, frame: bytes) -> None:
        """Send a frame, or close the channel if that is impossible. Dropping the frame would break the guarantee."""
        if self.is_closed or self._writer.is_closing():
            self.close()
        elif self._writer.transport.get_write_buffer_size() > UNSENT_BYTES_MAX:
            logger.warning("closed the connection to %s, which does not read its messages", self.name)
            abort(self._writer)  # `close` alone would wait for the buffer to drain
            self.close()
        else:
            write_frame(self._writer, frame)

    def _beat(self) -> None:
        """Run once a second: close the channel if the other end is silent, or else send an empty frame."""
        # Counting calls instead of time keeps a pause of this process from being taken for silence of the other.
        self._silent_seconds += 1
        if self._silent_seconds > SILENT_SECONDS and not self.may_be_silent:
            logger.info("closed the connection to %s, which has been silent for %d s", self.name, SILENT_SECONDS)
            abort(self._writer)
            self.close()
        else:
            self._timer = self._loop.call_later(1, self._beat)
            self._write(encode(()))

    def _answer_open(self) -> None:
        """Answer all open requests with None. A callback may add or forget requests meanwhile."""
        while self._open:
            oldest = next(iter(self._open))
            _, done = self._open.pop(oldest)
            done(None)

    def _report_closed(self) -> None:
        """Tell the users of the channel that it has ended, in the order that `on_closed` promises."""
        self._answer_open()
        for callback in self.on_closed:
            callback(self)

    def _reply(self, number: int, body: object) -> None:
        if number:  # 0 marks a message that expects no reply
            self.send(_REPLY, body, number)

    def _take(self, frame: bytes) -> None:
        """Handle the messages of one frame. Hot path."""
        self._silent_seconds = 0
        for kind, number, body in decode_frame(frame):
            if self.is_closed:  # an earlier message's handler has closed it
                return

            if not kind:
                # A reply. `request` is (decoder, callback), or None if the caller has stopped waiting.
                request = self._open.get(number)
                if request is not None:
                    reply = request[0](body)  # if this raises, the request is still open and is answered with None
                    del self._open[number]
                    request[1](reply)
                elif number == _PROBE_NUMBER:
                    self.unanswered_probes_count -= 1
                continue

            # `found` is (decoder, handler). The sender may be newer, and gets None for a kind that is unknown here.
            found = self._handlers.get(kind)
            if found is None or (decoded := found[0](body)) is None:
                self._reply(number, None)
            else:
                found[1](self, decoded, partial(self._reply, number))

    async def run(self, reader: asyncio.StreamReader) -> None:
        """Handle arriving messages until the connection ends, and then close the channel."""
        try:
            if isinstance(reader, PeerReader):
                await reader.frames(self._take, self.flush)  # this ends only by raising
            while True:
                self._take(await read_frame(reader))
        except (asyncio.IncompleteReadError, OSError) as error:
            logger.debug("the connection to %s ended: %r", self.name, error)
        except msgspec.MsgspecError as error:
            logger.warning("closed the connection to %s after a malformed message: %s", self.name, error)
        except Exception as error:  # the node's exception handler stops the node for a NodeFatal, and logs any other
            self._loop.call_exception_handler({"message": f"a message from {self.name} failed", "exception": error})
        finally:
            self.close()


class Endpoint:
    """One node's end of all its channels: its identity, and its handlers for the messages of other nodes.

    A journal member passes `accept` to its transport (`PeerTransport.on_channel`). Any other node calls `listen`.

    Args:
        server_tls, client_tls: Contexts for mutual TLS, or None for plain TCP.

    Attributes:
        channels: The open channels, in the order in which they were opened.
    """

    def __init__(
        self,
        environment: Environment,
        cluster: str,
        name: str,
        region: str,
        server_tls: ssl.SSLContext | None = None,
        client_tls: ssl.SSLContext | None = None,
    ) -> None:
        self.environment = environment
        self.cluster = cluster
        self.name = name
        self.region = region
        self.client_tls = client_tls
        self.handlers: dict[str, tuple[Callable[[msgspec.Raw], Any], Callable[[Channel, Any, Reply], None]]] = {}
        self.channels: dict[Channel, asyncio.Task[None]] = {}
        self._server_tls = server_tls
        self._refusals: deque[str] = deque(maxlen=64)
        self._listening: Listening | None = None

    def serve[Body](self, kind: Kind[Body, Any], handler: Callable[[Channel, Body, Reply], None]) -> None:
        """Register the handler for one kind of message. It must not block. If it raises, the channel is closed."""
        self.handlers[kind.name] = kind.decode_body, handler

    async def connect(self, peer: Peer, purpose: str = CHANNEL, *, is_standing: bool = False) -> Channel:
        """Open a channel like `dial`. Raises OSError if the node is unreachable, refuses, or is not the named node."""
        reader, writer = await dial(
            self.environment,
            self.cluster,
            self.name,
            peer,
            purpose,
            self.client_tls,
            region=self.region,
            is_standing=is_standing,
        )
        try:
            async with asyncio.timeout(SILENT_SECONDS):
                welcome = msgspec.msgpack.decode(await read_frame(reader), type=Welcome)

            # TLS has shown only that the certificate is from this cluster, not that it is from the wanted node.
            refusal = welcome.refusal
            if not refusal and welcome.name != peer.name:
                refusal = f"this address belongs to {welcome.name}"
            if not refusal and self.client_tls is not None:
                refusal = certificate_refusal(peer.name, writer)
            if refusal:
                raise ConnectionRefusedError(f"{peer.name} at {peer.host}:{peer.port}: {refusal}")
        except BaseException as error:
            # The connection is closed after a cancellation too. To the caller, every failure is an OSError.
            writer.close()
            if isinstance(error, asyncio.IncompleteReadError | ValueError | msgspec.MsgspecError):
                raise ConnectionResetError(f"{peer.name} at {peer.host}:{peer.port} closed the connection") from error
            raise
        return self._open(peer.name, welcome.region, reader, writer)

    async def accept(self, hello: Hello, reader: PeerReader, writer: asyncio.StreamWriter) -> None:
        """Serve a connection whose hello has been checked, until it ends."""
        if writer.is_closing():
            return
        write_frame(writer, encode(Welcome(self.name, self.region)))

        # The caller closes the connection when this returns. `wait` does not raise if `close` cancels the task.
        channel = self._open(hello.name, hello.region, reader, writer)
        await asyncio.wait([self.channels[channel]])

    async def listen(self, host: str, port: int) -> Listening:
        """Accept channels on a port of their own. Raises OSError if it is in use."""
        self._listening = await self.environment.network.listen(self.admit, host, port, self._server_tls)
        return self._listening

    async def close(self) -> None:
        """Stop listening, send what is queued, and close all channels."""
        if self._listening is not None:
            self._listening.close()
        for channel, task in self.channels.items():
            channel.flush()
            channel.close()
            task.cancel()
        await asyncio.gather(*self.channels.values(), return_exceptions=True)

    def _open(self, name: str, region: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> Channel:
        """Create a channel on an established connection, with the task that reads its messages."""
        channel = Channel(self, name, region, writer)
        task = self.channels[channel] = asyncio.get_running_loop().create_task(channel.run(reader))
        task.add_done_callback(lambda _: self.channels.pop(channel))
        return channel

    async def admit(self, reader: PeerReader, writer: asyncio.StreamWriter) -> None:
        """Check the hello of an accepted connection, and serve it until it ends."""
        try:
            hello = await read_hello(reader)
            refusal = hello_refusal(hello, self.cluster, (CHANNEL,), writer if self._server_tls is not None else None)
            if refusal:
                if refusal not in self._refusals:  # a rejected node keeps reconnecting
                    logger.warning("refused a peer: %s", refusal)
                    self._refusals.append(refusal)
                write_frame(writer, encode(Welcome(self.name, self.region, refusal)))
            else:
                reader.introduced()  # the connection no longer counts as unauthenticated
                await self.accept(hello, reader, writer)
        except (asyncio.IncompleteReadError, OSError, ValueError, RecursionError, msgspec.MsgspecError) as error:
            logger.debug("closed a connection that sent no valid hello: %r", error)
        finally:
            writer.close()
