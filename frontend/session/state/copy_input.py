"""The buffer for COPY FROM STDIN data that has been received but not yet processed."""

from __future__ import annotations

INPUT_BYTES = 64 << 10
"""CopyData messages are batched up to this size, because per-message overhead would exceed the cost of a row."""

WIDE_ROW_BYTES, WIDE_INPUT_BYTES = 512, 256 << 10
"""Wider rows come in larger batches, because each batch costs a scan of each unique index."""


class CopyInput:
    """COPY data that has been received but not yet processed. The connection adds one message at a time."""

    __slots__ = ("_batch_bytes", "bytes", "chunks", "ended")

    def __init__(self) -> None:
        self._batch_bytes = INPUT_BYTES
        self.bytes = 0
        self.chunks: list[bytes] = []
        self.ended = False

    def add(self, data: bytes) -> bool:
        """Buffer a CopyData message (pgbench sends one per row). Return True once a full batch is buffered."""
        self.chunks.append(data)
        self.bytes += len(data)
        return self.bytes >= self._batch_bytes

    def fit_batches(self, size_bytes: int, rows_count: int) -> None:
        """Choose the size of the next batches from the size and the number of rows of the last one."""
        self._batch_bytes = WIDE_INPUT_BYTES if size_bytes > rows_count * WIDE_ROW_BYTES else INPUT_BYTES

    def take(self) -> bytes:
        """Return the buffered data and empty the buffer."""
        data = b"".join(self.chunks)
        self.chunks.clear()
        self.bytes = 0
        return data
