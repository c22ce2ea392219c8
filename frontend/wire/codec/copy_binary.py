"""Incremental decoder for COPY FROM in PostgreSQL's binary format. It implements `copy_in.Decoder` and does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct

from frontend.errors import SqlError
from frontend.wire.codec.copy_options import BINARY_SIGNATURE, LINE_BYTES_MAX, bad_data

_INT16: Callable[[bytes, int], tuple[int]] = Struct("!h").unpack_from
_INT32: Callable[[bytes, int], tuple[int]] = Struct("!i").unpack_from
_BINARY_HEADER_BYTES = len(BINARY_SIGNATURE) + 8
_CRITICAL_FLAGS = 0xFFFF0000 & ~(1 << 16)


class BinaryDecoder:
    """A decoder for version 1 of the binary format: a header, rows of length-prefixed fields, and a trailer."""

    def __init__(self, columns: Sequence[str]) -> None:
        self.columns = list(columns)
        self.finished = False
        self._buffer = b""
        self._chunks: list[bytes] = []
        self._buffered = 0
        self._needed = _BINARY_HEADER_BYTES
        self._header_done = False
        self._rows_before = 0
        self._rows_in_batch = 0

    def error_context(
        self,
        table: str,
        row: int | None = None,
        column: str | None = None,
        value: object = None,
        *,
        quoted: bool = False,
    ) -> str:
        index = self._rows_in_batch if row is None else row
        context = f"COPY {table}, line {self._rows_before + index + 1}"
        return context if column is None else f"{context}, column {column}"

    def feed(self, data: bytes) -> list[list[bytes | None]]:
        self._rows_before += self._rows_in_batch
        self._rows_in_batch = 0
        if self.finished:
            if data:
                raise bad_data("received copy data after EOF marker")
            return []
        self._chunks.append(data)
        self._buffered += len(data)
        if self._buffered < self._needed:
            if self._buffered > LINE_BYTES_MAX:
                raise SqlError("54000", f"a row of the COPY data is longer than {LINE_BYTES_MAX} bytes")
            return []
        buffer = b"".join((self._buffer, *self._chunks))
        self._chunks.clear()
        position = 0
        if not self._header_done:
            position = self._read_header(buffer)
        rows: list[list[bytes | None]] = []
        self._needed = 0
        while position >= 0 and not self.finished:
            after = self._read_row(buffer, position, rows)
            if after < 0:
                break
            position = after
            self._rows_in_batch = len(rows)
        position = max(position, 0)
        if self.finished and position < len(buffer):
            raise bad_data("received copy data after EOF marker")
        self._buffer = buffer[position:]
        self._buffered = len(self._buffer)
        return rows

    def finish(self) -> list[list[bytes | None]]:
        """Check that the data ended cleanly. As in PostgreSQL, it may end within a row's field count."""
        if not self.finished:
            if not self._header_done:
                raise bad_data("COPY file signature not recognized")
            if self._buffered > 1:
                raise bad_data("unexpected EOF in COPY data")
        self.finished = True
        return []

    def _read_header(self, buffer: bytes) -> int:
        """Validate the header and return the offset after it, or -1 if it is incomplete."""
        size = len(BINARY_SIGNATURE)
        if buffer[:size] != BINARY_SIGNATURE:
            raise bad_data("COPY file signature not recognized")
        (flags,) = _INT32(buffer, size)
        (extension_bytes,) = _INT32(buffer, size + 4)
        if flags & (1 << 16):
            raise bad_data("invalid COPY file header (WITH OIDS)")
        if flags & _CRITICAL_FLAGS:
            raise bad_data("unrecognized critical flags in COPY file header")
        if extension_bytes < 0:
            raise bad_data("invalid COPY file header (missing length)")
        end = _BINARY_HEADER_BYTES + extension_bytes
        if len(buffer) < end:
            self._needed = end
            return -1
        self._header_done = True
        return end

    def _read_row(self, buffer: bytes, position: int, rows: list[list[bytes | None]]) -> int:
        """Append the row at `position` to `rows` and return the offset after it, or -1 if it is incomplete."""
        start = position
        size = len(buffer)
        if size - position < 2:
            return -1
        (count,) = _INT16(buffer, position)
        position += 2
        if count == -1:
            self.finished = True
            return position
        if count != len(self.columns):
            raise bad_data(f"row field count is {count}, expected {len(self.columns)}")
        fields: list[bytes | None] = []
        for _ in range(count):
            if size - position < 4:
                return -1
            (length,) = _INT32(buffer, position)
            position += 4
            if length == -1:
                fields.append(None)
                continue
            if length < 0:
                raise bad_data("invalid field size")
            if size - position < length:
                self._needed = position + length - start
                return -1
            fields.append(buffer[position : position + length])
            position += length
        rows.append(fields)
        return position
