"""A buffer for writes that are never read before COMMIT, kept in the journal's encoding.

    CREATE INDEX, standalone COPY ──add──▶ list ──a few thousand writes──▶ encoded chunk ──COMMIT──▶ fragment

A transaction normally keeps its writes in a dict, because a later statement may read them. If there is no later
statement, that is wasted work: a million keys scattered across memory are visited about six times, and each visit costs
as much as encoding the write immediately, for a total of 3 to 4 µs per row.

A caller must guarantee three things: the transaction ends with the running statement, the statement does not read these
rows, and no two writes have the same key.

Writes beyond the memory limit are appended to a file, one encoded chunk at a time. Spilling them individually through
RocksDB (`storage.local.write_spill`), as readable rows require, would take several times as long.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, MutableMapping
from typing import IO, TYPE_CHECKING, Protocol

from frontend.transaction.limits import disk_errors, transaction_too_large
from journal.event import Write, decode_writes
from journal.proposals.large_transaction import PackedWrites, pack

if TYPE_CHECKING:
    from frontend.transaction.meter import Meter
    from storage.local.write_spill import Overflow

Data = bytes  # Alias for use in `WriteOnlyOwner`, whose `bytes` attribute shadows the type
CHUNK_BYTES = 512 << 10
CHUNK_WRITES = 4096
"""The number of writes per chunk. A chunk is encoded, sent, written, and applied in steps of a few milliseconds each.

A larger chunk would not stay in the CPU cache from one pass to the next.
"""


class WriteOnlyBuffer:
    """One transaction's writes that are never read before COMMIT.

    Attributes:
        chunks: The encoded chunks. Those that are stored in the file have an empty payload here.
        rows: The writes added since the last chunk, which are too few to fill one.
    """

    __slots__ = ("_ends", "_file", "_size", "chunks", "rows")

    def __init__(self) -> None:
        self.chunks: list[PackedWrites] = []
        self.rows: list[Write] = []
        self._size = 0  # Total bytes of the keys and values in `rows`
        self._file: IO[bytes] | None = None
        self._ends: list[int] = []  # End offset of each chunk in the file

    def __bool__(self) -> bool:
        return bool(self.chunks or self.rows)

    def add(self, writes: list[Write], size: int) -> None:
        """Append writes whose keys and values total `size` bytes. Raise OSError if writing to the file fails."""
        self.rows += writes
        self._size += size
        if self._size >= CHUNK_BYTES or len(self.rows) >= CHUNK_WRITES:
            self._pack()

    def _pack(self) -> None:
        piece = pack(self.rows)
        self.chunks.append(piece if self._file is None else self._stored(piece))
        self.rows, self._size = [], 0

    def all_chunks(self) -> Iterator[PackedWrites]:
        """Yield all writes as encoded chunks for the journal. Raise OSError if reading the file fails."""
        for number in range(len(self.chunks)):
            yield self._chunk(number)
        if self.rows:
            yield pack(self.rows)

    def written(self) -> Iterator[list[Write]]:
        """Yield all writes, decoded, one chunk at a time. Raise OSError if reading the file fails."""
        for piece in self.all_chunks():
            yield decode_writes(piece.packed)

    # ── on disk ────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def is_in_file(self) -> bool:
        """Check whether chunks are stored in a file."""
        return self._file is not None

    def move_to(self, file: IO[bytes]) -> None:
        """Store all existing and future chunks in `file`, which must be private. Raise OSError if writing fails."""
        self._file = file
        self.chunks = [self._stored(piece) for piece in self.chunks]

    def _stored(self, piece: PackedWrites) -> PackedWrites:
        assert self._file is not None
        start = self._ends[-1] if self._ends else 0
        data = memoryview(piece.packed)
        while data:
            written = os.pwrite(self._file.fileno(), data, start)
            start += written
            data = data[written:]
        self._ends.append(start)
        return piece._replace(packed=b"")

    def _chunk(self, number: int) -> PackedWrites:
        if self._file is None:
            return self.chunks[number]
        start, end = self._ends[number - 1] if number else 0, self._ends[number]
        packed = os.pread(self._file.fileno(), end - start, start)
        if len(packed) < end - start:
            raise OSError("unexpected end of the transaction's spill file")
        return self.chunks[number]._replace(packed=packed)

    # ── rollback ───────────────────────────────────────────────────────────────────────────────────────────────────

    def mark(self) -> tuple[int, int]:
        """Return the current end of the buffer as (chunk count, row count), for `rollback_to`."""
        return len(self.chunks), len(self.rows)

    def rollback_to(self, mark: tuple[int, int]) -> None:
        """Discard all writes added since `mark`. Raise OSError if reading the file fails."""
        pieces_count, rows_count = mark
        if len(self.chunks) > pieces_count:  # The next chunk starts with the rows that were pending at the mark.
            self.rows = decode_writes(self._chunk(pieces_count).packed) if rows_count else []
            del self.chunks[pieces_count:]
            del self._ends[pieces_count:]
        del self.rows[rows_count:]
        self._size = sum([len(key) + len(value) for key, value, _ in self.rows])


# ── for a transaction ───────────────────────────────────────────────────────────────────────────────────────────────


class WriteOnlyOwner(Protocol):
    """The parts of a transaction that are needed to manage its write-only buffer and enforce its size limit."""

    write_only: WriteOnlyBuffer | None
    meter: Meter
    overflow: Overflow | None
    writes: MutableMapping[bytes, tuple[bytes, int]]
    bytes: int
    bytes_max: int

    def put_new(self, entries: dict[Data, tuple[Data, int]], *, is_private: bool = False) -> None: ...


def put_write_only(transaction: WriteOnlyOwner, writes: list[Write]) -> bool:
    """Add writes to the transaction's write-only buffer. Return False if it has none or the buffer has no room.

    The keys must be new, need no locks, and not be read before COMMIT.

    Raises:
        SqlError: 54000 if the transaction size limit is exceeded; 53100 if writing to disk fails.
    """
    unread, overflow = transaction.write_only, transaction.overflow
    if unread is None:
        return False
    sizes = [len(key) + len(value) for key, value, _ in writes]
    size = sum(sizes)
    if transaction.bytes + size > transaction.bytes_max and not unread.is_in_file:
        if overflow is None or not overflow.is_open:
            return False
        with disk_errors():
            overflow.require_room(transaction.bytes)
            unread.move_to(overflow.new_file())
    transaction.meter.count_writes(sizes)
    transaction.bytes += size
    if overflow is not None and transaction.bytes > overflow.bytes_max:
        raise transaction_too_large(transaction.bytes, overflow.bytes_max)
    with disk_errors():
        if overflow is not None and unread.is_in_file:
            overflow.require_room(size)
        unread.add(writes, size)
    return True


def make_readable(transaction: WriteOnlyOwner) -> Iterator[None]:
    """Move the write-only buffer's contents to the ordinary write buffer, because they will be read after all.

    Yields after each chunk so that other sessions can run.

    Raises:
        SqlError: 54000 if the transaction size limit is exceeded; 53100 if disk access fails.
    """
    unread, transaction.write_only = transaction.write_only, None
    if unread is not None:
        with disk_errors():
            for writes in unread.written():
                transaction.bytes -= sum([len(key) + len(value) for key, value, _ in writes])
                counted = transaction.meter.written
                transaction.put_new({key: (value, kind) for key, value, kind in writes}, is_private=True)
                transaction.meter.written = counted  # They were counted when they were first written.
                yield


def merge_if_small(transaction: WriteOnlyOwner) -> None:
    """Merge a write-only buffer of less than one chunk into the ordinary writes before COMMIT.

    This avoids sending those writes to the journal as a separate chunk ahead of the proposal.
    """
    if transaction.write_only is not None and not transaction.write_only.chunks:
        transaction.writes.update([(key, (value, kind)) for key, value, kind in transaction.write_only.rows])
        transaction.write_only = None
