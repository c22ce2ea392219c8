"""The channel between a process and its child: whole messages, in order, over a Unix stream socket pair.

    frame:   kind (1 byte) │ length (7 bytes) │ body      and optionally one socket (unix(7))

Forked workers, the DuckDB process and the processes of `boreal serve` all use it, each with messages of their own. An
end either blocks, or belongs to an event loop. A process may be killed at any time, so half a frame is never delivered.

**The receiver chooses the codec.** Nothing in a frame can make it unpickle, which would let the sender run any code.
"""

from __future__ import annotations

import asyncio
import os
import pickle
import select
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

HEADER_BYTES = 8
PART_BYTES_MAX = 64 << 10
BUFFER_BYTES_MIN = 128 << 10
"""The least size of a socket's buffers. The default of macOS is 8 KiB."""


class Codec(NamedTuple):
    """How one end encodes the messages that it sends, and decodes those that it receives.

    Attributes:
        untrusted_bytes_max: If set, the sender may be hostile: a longer frame is an error, and sockets are dropped.
    """

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]
    untrusted_bytes_max: int = 0


PICKLE = Codec(partial(pickle.dumps, protocol=pickle.HIGHEST_PROTOCOL), pickle.loads)


class Channel:
    """One end of a socket pair."""

    def __init__(self, end: socket.socket, codec: Codec) -> None:
        self.socket = end
        self._codec = codec
        self._loop: asyncio.AbstractEventLoop | None = None  # that may be watching the socket
        self._unsent: deque[memoryview] = deque()
        self._has_sent = asyncio.Event()
        # The frame that is being received:
        self._header = b""
        self._parts: list[bytes] = []
        self._missing_bytes = 0
        self._attached: socket.socket | None = None

    @classmethod
    def pair(cls, codec: Codec) -> tuple[Channel, socket.socket]:
        """Return a non-blocking channel, and the blocking socket for the other process."""
        here, there = socket.socketpair()
        for end in (here, there):
            for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
                if end.getsockopt(socket.SOL_SOCKET, option) < BUFFER_BYTES_MIN:
                    end.setsockopt(socket.SOL_SOCKET, option, BUFFER_BYTES_MIN)
        here.setblocking(False)
        return cls(here, codec), there

    @classmethod
    def to_parent(cls, codec: Codec) -> Channel:
        """Return the blocking channel of a process from `ChildProcess.spawn`, which has it as its standard input."""
        end = socket.socket(fileno=os.dup(0))
        with Path(os.devnull).open("rb") as nothing:
            os.dup2(nothing.fileno(), 0)
        return cls(end, codec)

    def close(self) -> None:
        """Close the socket, and discard what has not been sent. The caller must cancel any task that waits for it."""
        if self._loop is not None:
            self._loop.remove_reader(self.socket.fileno())
            self._loop.remove_writer(self.socket.fileno())
        self._loop = None
        self._unsent.clear()
        self.socket.close()

    # ── sending ────────────────────────────────────────────────────────────────────────────────────────────────────

    def send(self, message: object, kind: int = 0) -> None:
        """Encode a message and pass it to `write`."""
        self.write(self._codec.encode(message), kind)

    def write(self, body: bytes | bytearray | memoryview, kind: int) -> None:
        """Send a frame. A non-blocking end queues what does not fit, so its caller must await a reply or `drain`.

        Raises:
            OSError: This end blocks, and the other is closed. A non-blocking end learns that when it reads.
        """
        self._unsent += memoryview(_header(kind, len(body))), memoryview(body)
        self._flush()

    def offer(self, message: object, attached: socket.socket | None = None) -> bool:
        """Send a message, and a copy of a socket with it. Return False instead if the channel is full or closed."""
        if self._unsent:
            return False
        body = self._codec.encode(message)
        frame = _header(0, len(body)) + body
        try:
            sent_bytes = socket.send_fds(self.socket, [frame], [attached.fileno()] if attached else [])
        except OSError:
            return False
        if sent_bytes < len(frame):
            self._unsent.append(memoryview(frame)[sent_bytes:])
            self._flush()
        return True

    async def drain(self) -> None:
        """Wait until nothing is queued."""
        if self._unsent:
            await self._has_sent.wait()

    def _flush(self) -> None:
        unsent = self._unsent
        try:
            while unsent:
                sent_bytes = self.socket.sendmsg(islice(unsent, 2))
                while unsent and sent_bytes >= len(unsent[0]):
                    sent_bytes -= len(unsent.popleft())
                if sent_bytes:
                    unsent[0] = unsent[0][sent_bytes:]
        except BlockingIOError:
            self._has_sent.clear()
            self._loop = asyncio.get_running_loop()
            self._loop.add_writer(self.socket.fileno(), self._flush)
            return
        except ConnectionError:
            unsent.clear()
            if self.socket.getblocking():
                raise
        if self._loop is not None:
            self._loop.remove_writer(self.socket.fileno())
            self._has_sent.set()

    # ── receiving ──────────────────────────────────────────────────────────────────────────────────────────────────

    def has_input(self, seconds_max: float = 0.0) -> bool:
        """Check whether data or the end of file can be read, blocking for at most `seconds_max`."""
        poll = select.poll()
        poll.register(self.socket, select.POLLIN)
        return bool(poll.poll(seconds_max * 1000))

    def watch(self, readable: Callable[[], object] | None) -> None:
        """Have the event loop call `readable` while there is input. None ends that."""
        if readable is not None:
            self._loop = asyncio.get_running_loop()
            self._loop.add_reader(self.socket.fileno(), readable)
        elif self._loop is not None:
            self._loop.remove_reader(self.socket.fileno())

    def read_part(self) -> tuple[int, list[bytes]] | None:
        """Read at most `PART_BYTES_MAX`. Return (kind, the parts of the body) if that completes a frame.

        Raises:
            BlockingIOError: Nothing has arrived. The next call continues with the same frame.
            EOFError: The other end is closed.
            ValueError: The frame is longer than the codec allows.
        """
        while len(self._header) < HEADER_BYTES:
            self._header += self._read(HEADER_BYTES - len(self._header))
            self._missing_bytes = int.from_bytes(self._header[1:])
        if 0 < self._codec.untrusted_bytes_max < self._missing_bytes:
            raise ValueError(f"a frame has {self._missing_bytes} bytes")
        if self._missing_bytes:
            self._parts.append(self._read(min(self._missing_bytes, PART_BYTES_MAX)))
            self._missing_bytes -= len(self._parts[-1])
        if self._missing_bytes:
            return None
        frame = self._header[0], self._parts
        self._header, self._parts = b"", []
        return frame

    def _read(self, bytes_max: int) -> bytes:
        """Read within one frame. Reading ahead would hide the next one from the event loop, and take its socket."""
        try:
            data, descriptors, _, _ = socket.recv_fds(
                self.socket, bytes_max, 0 if self._codec.untrusted_bytes_max else 1
            )
        except ConnectionResetError:  # The other process has left messages unread. Its own may still be queued.
            return self._read(bytes_max)
        if not data:
            raise EOFError("the peer process closed the socket")
        if descriptors:
            self._attached = socket.socket(fileno=descriptors[0])
        return data

    def decode(self, parts: list[bytes]) -> Any:
        """Return the message in the body of a frame."""
        return self._codec.decode(b"".join(parts))

    def read(self) -> tuple[Any, socket.socket | None]:
        """Return the next message, or None at end of file, and its socket. Raise BlockingIOError like `read_part`."""
        frame = None
        try:
            while frame is None:
                frame = self.read_part()
        except EOFError:
            return None, None
        attached, self._attached = self._attached, None
        return self.decode(frame[1]), attached

    async def receive(self) -> tuple[Any, socket.socket | None]:
        """Wait for the next message, and return it like `read`."""
        while True:
            readable = asyncio.Event()
            self.watch(readable.set)
            try:
                await readable.wait()
            finally:
                self.watch(None)
            with suppress(BlockingIOError):
                return self.read()


def _header(kind: int, length: int) -> bytes:
    return (kind << 56 | length).to_bytes(HEADER_BYTES)
