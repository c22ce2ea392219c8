"""Message framing between peers: a four-byte length followed by the body.

Frequent frames that would each wake a task (Raft messages) are delivered directly from the connection's data callback
as soon as their last byte arrives (`PeerReader.frames`). Awaiting each frame in a task would add two event loop
iterations and 25 µs, twice per commit.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from itertools import count
from typing import SupportsIndex

FRAME_BYTES_MAX = 64 << 20
_EVERYTHING = 1 << 30
_serials = count()


def write_frame(writer: asyncio.StreamWriter, body: bytes) -> None:
    """Queue one frame for sending."""
    writer.write(len(body).to_bytes(4, "big") + body)


def abort(writer: asyncio.StreamWriter) -> None:
    """End a connection without sending what is queued. It may have been closed already."""
    # Some releases of Python raise this for a TLS transport that has been closed twice, and is thus ending anyway.
    with contextlib.suppress(AttributeError):
        writer.transport.abort()


async def read_frame(reader: asyncio.StreamReader, bytes_max: int = FRAME_BYTES_MAX) -> bytes:
    """Read the next frame and return its body.

    Raises:
        ValueError: The frame is larger than `bytes_max`.
        asyncio.IncompleteReadError, OSError: The connection was closed or failed.
    """
    try:
        length = int.from_bytes(await reader.readexactly(4), "big")
        if length > bytes_max:
            raise ValueError(f"frame of {length} bytes")
        return await reader.readexactly(length)
    except RuntimeError as error:
        # uvloop raises this when a reader whose buffer was full resumes reading on a connection that has since closed.
        raise ConnectionResetError(str(error)) from error


class PeerReader(asyncio.StreamReader):
    """A stream reader that can pass frames to a callback as they arrive.

    An incomplete frame is buffered, up to `FRAME_BYTES_MAX`.

    Attributes:
        introduced: Callback to invoke once the peer has identified itself. Until then, the connection may be evicted to
            make room for new ones.
        serial: Orders the connections of this process by when they were accepted, which is before their handshakes.
    """

    introduced: Callable[[], None] = staticmethod(lambda: None)
    _take: Callable[[bytes], None] | None = None  # None until `frames` is called; until then this is an ordinary reader
    _taken: Callable[[], None]
    _ended: asyncio.Future[None]
    _chunks: list[bytes]  # the received pieces of an incomplete frame
    _size = 0  # their total size
    _needed = 4  # the size at which they hold the frame, or at least its length

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        super().__init__(loop=loop)
        self.serial = next(_serials)

    async def frames(self, take: Callable[[bytes], None], taken: Callable[[], None] = lambda: None) -> None:
        """Call `take` with every frame until the connection ends. This method exits only by raising.

        `taken` is called after each group of frames that arrived together.

        Raises:
            asyncio.IncompleteReadError, OSError: The connection was closed or failed.
            ValueError: A frame is larger than `FRAME_BYTES_MAX`.
            Exception: Any exception from `take`, which then receives no more frames.
        """
        data = await self.read(_EVERYTHING)  # buffered or next data; no await until the callback is set
        if not data:
            raise asyncio.IncompleteReadError(data, None)

        # From here on, data bypasses the reader's buffer. What has just been read goes the same way first.
        self._ended = asyncio.get_running_loop().create_future()
        self._chunks = []
        self._taken = taken
        self._take = take
        self.feed_data(data)
        if self.at_eof():
            self._end(asyncio.IncompleteReadError(b"", None))  # EOF arrived earlier and is not signaled again

        try:
            await self._ended
        finally:
            self._take = _ignore  # after a cancellation, data may still arrive

    def feed_data(self, data: Iterable[SupportsIndex]) -> None:
        """Process bytes received from the connection."""
        take = self._take
        if take is None:
            super().feed_data(data)
        else:
            self._feed(bytes(data), take)

    def _feed(self, data: bytes, take: Callable[[bytes], None]) -> None:
        """Pass the complete frames in the received bytes to `take`, and keep the rest. Hot path."""
        # The pieces of a large frame are joined only once, when it is complete.
        chunks = self._chunks
        if chunks:
            chunks.append(data)
            self._size += len(data)
            if self._size < self._needed:
                return
            data = b"".join(chunks)
            chunks.clear()

        # `needed` is the size of the frame at `start`, including its length, or 4 while that is unknown.
        start, end, needed = 0, len(data), 4
        try:
            while end - start >= 4:
                needed = 4 + int.from_bytes(data[start : start + 4], "big")
                if needed > 4 + FRAME_BYTES_MAX:
                    raise ValueError(f"frame of {needed - 4} bytes")
                if end - start < needed:
                    break
                take(data[start + 4 : start + needed])
                start += needed
                needed = 4
        except Exception as error:
            # This runs in the connection's callback, so the error is raised in the task that awaits `frames`.
            self._end(error)
            return

        if start < end:
            chunks.append(data[start:])
            self._size, self._needed = end - start, needed
        if start:  # at least one frame was complete
            self._taken()

    def feed_eof(self) -> None:
        """Handle the end of the connection."""
        super().feed_eof()
        self._end(asyncio.IncompleteReadError(b"", None))

    def set_exception(self, exc: Exception) -> None:
        """Handle a connection failure."""
        super().set_exception(exc)
        self._end(exc)

    def _end(self, error: Exception) -> None:
        """Make `frames` raise `error`, if it is running and has no error yet."""
        if self._take is not None and not self._ended.done():
            self._take = _ignore
            self._ended.set_exception(error)


def _ignore(frame: bytes) -> None:
    """Discard a frame that arrives after delivery has ended."""
