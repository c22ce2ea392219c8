"""The buffer for COPY FROM STDIN data that has been received but not yet processed."""

from __future__ import annotations

INPUT_BYTES = 64 << 10
"""CopyData messages are batched up to this size, because per-message overhead would exceed the cost of a row."""


class CopyInput:
    """COPY data that has been received but not yet processed. The connection adds one message at a time."""

    __slots__ = ("bytes", "chunks", "ended")

    def __init__(self) -> None:
        self.bytes = 0
        self.chunks: list[bytes] = []
        self.ended = False

    def add(self, data: bytes) -> bool:
        """Buffer a CopyData message (pgbench sends one per row). Return True once a full batch is buffered."""
        self.chunks.append(data)
        self.bytes += len(data)
        return self.bytes >= INPUT_BYTES

    def take(self) -> bytes:
        """Return the buffered data and empty the buffer."""
        data = b"".join(self.chunks)
        self.chunks.clear()
        self.bytes = 0
        return data
