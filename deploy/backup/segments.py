"""Pieces: files with events, in the format of the event log's segments (`journal.log.segment`), so that they prove themselves.

header: position, time, chain value and LSN before the first event │ records …
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import BinaryIO

import msgspec

from deploy.backup.journal_reader import JournalReader, Place
from deploy.backup.listing import Piece, short_hash
from deploy.backup.target import BackupError
from journal.errors import CorruptData
from journal.log.event_records import KIND_HEADER
from journal.log.event_segments import FORMAT_VERSION, SegmentHeader, decode_header
from journal.log.segment import OVERHEAD_BYTES, Record, encode_record, read_stream

BYTES_MAX = 64 << 20
"""A piece ends with the first event behind which it is larger."""

_NUMBER = 0
"""The segment's number, with which the records' checksums begin."""


def next_piece(reader: JournalReader, begin: Place, through: int | None = None) -> tuple[Piece, Place] | None:
    """Find the whole events behind a place that make the next piece, and the place behind them; None if there are none.

    Args:
        through: the last position wanted; None: whatever there is, up to `BYTES_MAX`.

    Raises:
        CorruptData: the journal is damaged.
        Removed: the journal has these events no more.
    """
    end, byte_count, end_bytes = begin, len(_header(begin)), 0
    for found in reader.read(begin):
        byte_count += OVERHEAD_BYTES + len(found.record.payload)
        if not found.is_whole:
            continue
        end, end_bytes = found.place, byte_count
        if end.position == through or (through is None and end_bytes >= BYTES_MAX):
            break
    if end.position == begin.position:
        return None
    piece = Piece(
        begin.position + 1, end.position, end.commit_ts, short_hash(begin.hash), short_hash(end.hash), "", end_bytes
    )
    return piece, end


def piece_bytes(reader: JournalReader, begin: Place, end: Place) -> Iterator[bytes]:
    """Yield the content of the piece that `next_piece` has found, a record at a time.

    The journal is read a second time, so that a piece of any size can be encrypted without a plaintext file.

    Raises:
        CorruptData, Removed: as `next_piece`.
        BackupError: the node has rewritten the end of its journal after a crash; try again.
    """
    yield _header(begin)
    for record, place, is_whole in reader.read(begin):
        yield encode_record(_NUMBER, record.kind, 0, 0, record.term, record.payload)
        if is_whole and place.hash == end.hash:
            return
    raise BackupError(f"the journal changed before position {end.position} while it was read")


def _header(begin: Place) -> bytes:
    header = SegmentHeader(FORMAT_VERSION, _NUMBER, begin.position + 1, begin.commit_ts, begin.hash, 0, 0, begin.lsn)
    return encode_record(_NUMBER, KIND_HEADER, 0, 0, 0, msgspec.msgpack.encode(header))


def read_piece(stream: BinaryIO, name: str) -> tuple[SegmentHeader, Iterator[Record]]:
    """What is in a piece.

    Args:
        name: of the object, for errors.

    Raises:
        CorruptData: it is damaged, also while the records are read.
    """
    records = read_stream(stream, name, _NUMBER)
    head = next(records, None)
    if head is None or head.kind != KIND_HEADER:
        raise CorruptData(f"{name} at offset 0: no header")
    return decode_header(name, head.payload), records
