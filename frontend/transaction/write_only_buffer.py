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

from collections.abc import Iterator
from typing import IO

from journal.event import Write, decode_writes
from journal.proposals.large_transaction import LargeTransaction, PackedWrites, pack
from storage.external_sort import SpillableList

CHUNK_BYTES = 512 << 10
CHUNK_WRITES = 4096
"""The number of writes per chunk. A chunk is encoded, sent, written, and applied in steps of a few milliseconds each.

A larger chunk would not stay in the CPU cache from one pass to the next.
"""


class WriteOnlyBuffer:
    """One transaction's writes that are never read before COMMIT.

    Attributes:
        chunks: The encoded chunks, without their payloads.
        payloads: The payload of each chunk.
        rows: The writes added since the last chunk, which are too few to fill one.
        begun: The sender of the transaction's fragments, if it has derived an index and COMMIT has not taken over.
    """

    __slots__ = ("_size", "begun", "chunks", "payloads", "rows")

    def __init__(self) -> None:
        self.begun: LargeTransaction | None = None
        self.chunks: list[PackedWrites] = []
        self.payloads = SpillableList()
        self.rows: list[Write] = []
        self._size = 0  # Total bytes of the keys and values in `rows`

    def __bool__(self) -> bool:
        return bool(self.chunks or self.rows or self.begun)

    def add(self, writes: list[Write], size: int) -> None:
        """Append writes whose keys and values total `size` bytes. Raise OSError if writing to the file fails."""
        self.rows += writes
        self._size += size
        if self._size >= CHUNK_BYTES or len(self.rows) >= CHUNK_WRITES:
            self._pack()

    def add_chunk(self, chunk: PackedWrites) -> None:
        """Append writes that are already encoded. Raise OSError if writing to the file fails."""
        if self.rows:
            self._pack()
        self._append(chunk)

    def _append(self, chunk: PackedWrites) -> None:
        self.payloads.extend([chunk.packed])
        self.chunks.append(chunk._replace(packed=b""))

    def _pack(self) -> None:
        self._append(pack(self.rows))
        self.rows, self._size = [], 0

    def all_chunks(self) -> Iterator[PackedWrites]:
        """Yield all writes as encoded chunks for the journal. Raise OSError if reading the file fails."""
        for number, chunk in enumerate(self.chunks):
            yield chunk._replace(packed=self.payloads[number])
        if self.rows:
            yield pack(self.rows)

    def written(self) -> Iterator[list[Write]]:
        """Yield all writes, decoded, one chunk at a time. Raise OSError if reading the file fails."""
        for piece in self.all_chunks():
            yield decode_writes(piece.packed)

    @property
    def is_in_file(self) -> bool:
        """Check whether chunks are stored in a file."""
        return self.payloads.is_in_file

    def move_to(self, file: IO[bytes]) -> None:
        """Store all existing and future chunks in `file`, which must be private. Raise OSError if writing fails."""
        self.payloads.move_to(file)

    # ── rollback ───────────────────────────────────────────────────────────────────────────────────────────────────

    def mark(self) -> tuple[int, int]:
        """Return the current end of the buffer as (chunk count, row count), for `rollback_to`."""
        return len(self.chunks), len(self.rows)

    def rollback_to(self, mark: tuple[int, int]) -> None:
        """Discard all writes added since `mark`. Raise OSError if reading the file fails."""
        pieces_count, rows_count = mark
        if len(self.chunks) > pieces_count:  # The next chunk starts with the rows that were pending at the mark.
            self.rows = decode_writes(self.payloads[pieces_count]) if rows_count else []
            del self.chunks[pieces_count:]
            self.payloads.truncate(pieces_count)
        del self.rows[rows_count:]
        self._size = sum([len(key) + len(value) for key, value, _ in self.rows])


# ── for a transaction ───────────────────────────────────────────────────────────────────────────────────────────────
