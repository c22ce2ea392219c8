"""Backup segments: files of events in the event log's own segment format (`journal.log.segment`).

The format has CRCs and the hash chain, so each file can be verified on its own. It is one Zstandard frame of:

    header: position, timestamp, chain hash and LSN before the first event │ records …
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import BinaryIO

import msgspec

from deploy.server.backup.journal_reader import JournalReader, RecordBoundary
from deploy.server.backup.listing import COMPRESSED, Segment, short_hash
from deploy.server.backup.target import BackupError
from journal.errors import CorruptData
from journal.event import chain_hash
from journal.log.compression import load_zstd
from journal.log.event_records import KIND_EVENTS, KIND_HEADER, OPEN_KINDS, bodies_of
from journal.log.event_segments import FORMAT_VERSION, SegmentHeader, decode_header
from journal.log.segment import OVERHEAD_BYTES, Record, encode_record, read_stream

BYTES_MAX = 64 << 20
"""A segment ends with the first event that brings it to this size."""

_NUMBER = 0
"""Segment number written to every backup segment. It seeds the record checksums."""


def next_segment(
    reader: JournalReader, begin: RecordBoundary, through: int | None = None
) -> tuple[Segment, RecordBoundary] | None:
    """Determine the next backup segment from the complete events after `begin`.

    Args:
        through: Last position to include. None means all available events, up to `BYTES_MAX`.

    Returns:
        (segment, point just after it), or None if no complete event follows `begin`.

    Raises:
        CorruptData: The journal is damaged.
        Removed: The journal no longer retains these events.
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
    segment = Segment(
        begin.position + 1, end.position, end.commit_ts, short_hash(begin.hash), short_hash(end.hash), "", end_bytes
    )
    return segment, end


def segment_bytes(reader: JournalReader, begin: RecordBoundary, end: RecordBoundary) -> Iterator[bytes]:
    """Yield the bytes of the backup segment that holds the events from `begin` to `end`, one record at a time.

    `next_segment` has already read these events. The journal is read a second time, so that a segment of any size can
    be encrypted without a plaintext file.

    Raises:
        CorruptData: The journal is damaged.
        Removed: The journal no longer retains these events.
        BackupError: The node rewrote the tail of its journal after a crash. The caller should retry.
    """
    compressor = load_zstd().ZstdCompressor(level=1)
    yield compressor.compress(_header(begin))
    for record, place, is_whole in reader.read(begin):
        yield compressor.compress(encode_record(_NUMBER, record.kind, 0, 0, record.term, record.payload))
        if is_whole and place.hash == end.hash:
            yield compressor.flush()
            return
    raise BackupError(f"the journal changed before position {end.position} while it was read")


def _header(begin: RecordBoundary) -> bytes:
    header = SegmentHeader(FORMAT_VERSION, _NUMBER, begin.position + 1, begin.commit_ts, begin.hash, 0, 0, begin.lsn)
    return encode_record(_NUMBER, KIND_HEADER, 0, 0, 0, msgspec.msgpack.encode(header))


def read_segment(stream: BinaryIO, name: str) -> tuple[SegmentHeader, Iterator[Record]]:
    """Return the header of a backup segment and an iterator over its records.

    Args:
        name: Ends with the object's name.

    Raises:
        CorruptData: The segment is damaged. The iterator can raise this too.
    """
    is_compressed = COMPRESSED in name.rpartition("/")[2]
    records = _decompressed(stream, name) if is_compressed else read_stream(stream, name, _NUMBER)
    head = next(records, None)
    if head is None or head.kind != KIND_HEADER:
        raise CorruptData(f"{name} at offset 0: no header")
    return decode_header(name, head.payload), records


def _decompressed(stream: BinaryIO, name: str) -> Iterator[Record]:
    zstd = load_zstd()
    try:
        with zstd.ZstdFile(stream) as plain:
            yield from read_stream(plain, name, _NUMBER)
    except (zstd.ZstdError, EOFError) as error:
        raise CorruptData(f"{name} is damaged: {error}") from error


def verified_bodies(
    segment: Segment, stream: BinaryIO, name: str, earlier: Segment | None = None
) -> Iterator[tuple[int, bytes]]:
    """Yield (position, encoded body) for each event or event part of a backup segment.

    Raises:
        CorruptData: The stream is damaged, does not match the positions and hashes in the segment's name, or does not
            continue the segment `earlier`, which it may overlap.
    """
    header, records = read_segment(stream, name)
    position, previous = header.next_position - 1, header.previous_hash
    begins = position + 1, short_hash(previous)
    for record in records:
        for own, body in bodies_of(name, record):
            if chain_hash(previous, body) != own:
                raise CorruptData(f"{name} at offset {record.offset}: hash chain broken after position {position}")
            if earlier is not None and position == earlier.last:
                if short_hash(previous) != earlier.after:
                    raise CorruptData(f"{name} does not continue {earlier.name}: they are from different databases")
                earlier = None
            yield position + 1, body
            previous = own
            position += record.kind == KIND_EVENTS
        position += record.kind not in (KIND_EVENTS, *OPEN_KINDS)
    if (*begins, position, short_hash(previous)) != (segment.first, segment.before, segment.last, segment.after):
        raise CorruptData(f"{name} ends at position {position}: it is truncated or does not match its name")
