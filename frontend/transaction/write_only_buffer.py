"""Writes that nobody reads before COMMIT, as the journal wants them.

    CREATE INDEX, COPY by itself ──add──▶ a list ──some thousand──▶ one piece of bytes ──COMMIT──▶ a fragment

A transaction keeps what it has written in a dict, since its next statement may ask for it. Where there is no next statement, nobody ever does. A million keys that lie anywhere in memory are
then looked at half a dozen times for nothing, and each look costs as much as encoding them right away: 3 to 4 µs a row in all.

Who writes here has to be sure of three things: the transaction ends with the running statement, the statement does not read these rows itself, and no two writes have the same key.

What is more than may stay in memory goes into a file, piece by piece as it is packed. One by one into RocksDB and out again (`storage.local.write_spill`), as rows have to that may be read, each would take
several times as long.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, MutableMapping
from typing import IO, TYPE_CHECKING, Protocol

from frontend.transaction.limits import disk_errors, transaction_too_large
from journal.event import Write, decode_writes
from journal.proposals.large_transaction import PackedWrites, pack

if TYPE_CHECKING:
    from storage.local.write_spill import Overflow

Data = bytes  # for `Packing`, which has an attribute with the name of the type
PIECE_BYTES = 512 << 10
PIECE_WRITES = 4096
"""Packed, sent, written and applied at once, each in a step of a few milliseconds. With more of them the processor's cache would not hold them from one look to the next."""


class UnreadWrites:
    """Of one transaction.

    Attributes:
        pieces: what is packed already. Those that are in the file have no bytes here.
        rows: what came after it, less than a piece.
    """

    __slots__ = ("_ends", "_file", "_size", "pieces", "rows")

    def __init__(self) -> None:
        self.pieces: list[PackedWrites] = []
        self.rows: list[Write] = []
        self._size = 0  # of keys and values in `rows`
        self._file: IO[bytes] | None = None
        self._ends: list[int] = []  # of the pieces in the file

    def __bool__(self) -> bool:
        return bool(self.pieces or self.rows)

    def add(self, writes: list[Write], size: int) -> None:
        """Take further writes, whose keys and values have `size` bytes. Raises OSError where they go to a file."""
        self.rows += writes
        self._size += size
        if self._size >= PIECE_BYTES or len(self.rows) >= PIECE_WRITES:
            self._pack()

    def _pack(self) -> None:
        piece = pack(self.rows)
        self.pieces.append(piece if self._file is None else self._stored(piece))
        self.rows, self._size = [], 0

    def all_pieces(self) -> Iterator[PackedWrites]:
        """Everything, for the journal. Raises OSError."""
        for number in range(len(self.pieces)):
            yield self._piece(number)
        if self.rows:
            yield pack(self.rows)

    def written(self) -> Iterator[list[Write]]:
        """Everything, piece by piece. Raises OSError."""
        for piece in self.all_pieces():
            yield decode_writes(piece.packed)

    # ── on disk ────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def is_in_file(self) -> bool:
        """Whether pieces go to a file."""
        return self._file is not None

    def move_to(self, file: IO[bytes]) -> None:
        """All pieces are in this file from now on, which nobody else has. Raises OSError."""
        self._file = file
        self.pieces = [self._stored(piece) for piece in self.pieces]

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

    def _piece(self, number: int) -> PackedWrites:
        if self._file is None:
            return self.pieces[number]
        start, end = self._ends[number - 1] if number else 0, self._ends[number]
        packed = os.pread(self._file.fileno(), end - start, start)
        if len(packed) < end - start:
            raise OSError("what a transaction has written cannot be read again")
        return self.pieces[number]._replace(packed=packed)

    # ── going back ─────────────────────────────────────────────────────────────────────────────────────────────────

    def mark(self) -> tuple[int, int]:
        """The present moment, for `rollback_to`."""
        return len(self.pieces), len(self.rows)

    def rollback_to(self, mark: tuple[int, int]) -> None:
        """Nothing has been written since. Raises OSError."""
        pieces_count, rows_count = mark
        if len(self.pieces) > pieces_count:  # the next one began with the rows that there were
            self.rows = decode_writes(self._piece(pieces_count).packed) if rows_count else []
            del self.pieces[pieces_count:]
            del self._ends[pieces_count:]
        del self.rows[rows_count:]
        self._size = sum([len(key) + len(value) for key, value, _ in self.rows])


# ── for a transaction ───────────────────────────────────────────────────────────────────────────────────────────────


class Packing(Protocol):
    """A transaction."""

    unread: UnreadWrites | None
    overflow: Overflow | None
    writes: MutableMapping[bytes, tuple[bytes, int]]
    bytes: int
    bytes_max: int

    def put_new(self, entries: dict[Data, tuple[Data, int]], *, is_private: bool = False) -> None: ...


def put_unread(transaction: Packing, writes: list[Write]) -> bool:
    """As `Transaction.put_private`, if the transaction has somebody who takes them. False: nobody does, or there is no room.

    Raises:
        SqlError: 54000, above the transaction size limit; 53100, the disk does not take it.
    """
    unread, overflow = transaction.unread, transaction.overflow
    if unread is None:
        return False
    size = sum([len(key) + len(value) for key, value, _ in writes])
    if transaction.bytes + size > transaction.bytes_max and not unread.is_in_file:
        if overflow is None or not overflow.is_open:
            return False
        with disk_errors():
            unread.move_to(overflow.new_file())
    transaction.bytes += size
    if overflow is not None and transaction.bytes > overflow.bytes_max:
        raise transaction_too_large(transaction.bytes, overflow.bytes_max)
    with disk_errors():
        unread.add(writes, size)
    return True


def keep_readable(transaction: Packing) -> Iterator[None]:
    """What nobody was to read before COMMIT will be read after all. Yields where it has worked for a while; likewise."""
    unread, transaction.unread = transaction.unread, None
    if unread is not None:
        with disk_errors():
            for writes in unread.written():
                transaction.bytes -= sum([len(key) + len(value) for key, value, _ in writes])
                transaction.put_new({key: (value, kind) for key, value, kind in writes}, is_private=True)
                yield


def keep_few(transaction: Packing) -> None:
    """Before COMMIT: what is not worth a fragment of its own goes with the other writes."""
    if transaction.unread is not None and not transaction.unread.pieces:
        transaction.writes.update([(key, (value, kind)) for key, value, kind in transaction.unread.rows])
        transaction.unread = None
