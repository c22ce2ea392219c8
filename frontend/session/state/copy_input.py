"""What a client has sent to COPY FROM STDIN, and the running COPY has not taken yet."""

from __future__ import annotations

INPUT_BYTES = 64 << 10
"""CopyData messages collect until there are so many bytes: one row at a time would cost more than the rows."""


class CopyInput:
    """What the client has sent and the running COPY has not taken yet. The connection delivers one message at a time."""

    __slots__ = ("bytes", "chunks", "ended")

    def __init__(self) -> None:
        self.bytes = 0
        self.chunks: list[bytes] = []
        self.ended = False

    def add(self, data: bytes) -> bool:
        """Keep a CopyData message (pgbench sends one a row); True when there is enough to work on."""
        self.chunks.append(data)
        self.bytes += len(data)
        return self.bytes >= INPUT_BYTES

    def take(self) -> bytes:
        """What has collected."""
        data = b"".join(self.chunks)
        self.chunks.clear()
        self.bytes = 0
        return data
