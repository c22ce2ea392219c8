"""Backup segments: files of events in the event log's own segment format (`journal.log.segment`).

The format has CRCs and the hash chain, so each file can be verified on its own. It is one Zstandard frame of:

    header: position, timestamp, chain hash and LSN before the first event │ records …

An event that is too large for one object is alone in its segment, whose bytes are then the same on every member. They
are cut into chunks before compression, so that any writer can add the chunks that an interrupted one has not written.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import BinaryIO

import msgspec

from deploy.server.backup.encryption import SUFFIX, EncryptingTarget, stem_of, stream_of
from deploy.server.backup.journal_reader import JournalReader, RecordBoundary
from deploy.server.backup.listing import COMPRESSED, Segment, chunk_stem, segment_stem, short_hash
from deploy.server.backup.target import CHUNK_OBJECT_BYTES, OBJECT_BYTES_MAX, READ_BYTES, BackupError, Removed
from journal.errors import CorruptData
from journal.event import chain_hash
from journal.log.compression import load_zstd
from journal.log.event_records import KIND_EVENTS, KIND_HEADER, OPEN_KINDS, bodies_of
from journal.log.event_segments import FORMAT_VERSION, SegmentHeader, decode_header
from journal.log.segment import OVERHEAD_BYTES, Record, encode_record, read_stream

BYTES_MAX = OBJECT_BYTES_MAX
"""A segment ends before the event that would bring it over this size, unless that is its first."""

_NUMBER = 0
"""Segment number written to every backup segment. It seeds the record checksums."""


def next_segment(
    reader: JournalReader, begin: RecordBoundary, through: int | None = None
) -> tuple[Segment, RecordBoundary] | None:
    """Determine the next backup segment from the complete events after `begin`.

    Args:
        through: End with the record that has this position. None means all available events, up to `BYTES_MAX`.

    Returns:
        (segment, point just after it), or None if no complete event follows `begin`.

    Raises:
        CorruptData: The event after `begin` is damaged. Later damage only ends the segment.
        Removed: The journal no longer retains that event.
    """
    end, byte_count, end_bytes = begin, len(_header(begin)), 0
    try:
        for found in reader.read(begin):
            byte_count += OVERHEAD_BYTES + len(found.record.payload)
            if byte_count > BYTES_MAX and end is not begin:
                break
            if not found.is_whole:
                continue
            end, end_bytes = found.place, byte_count
            if through is not None and end.position >= through:
                break
    except CorruptData, Removed:
        if end is begin:
            raise
    if end.position == begin.position:
        return None
    segment = Segment(
        begin.position + 1, end.position, end.commit_ts, short_hash(begin.hash), short_hash(end.hash), "", end_bytes
    )
    return segment, end


def put_segment(
    target: EncryptingTarget, segment: Segment, content: Iterator[bytes], stored: Collection[str] = ()
) -> Segment:
    """Write a segment as one object or as chunks, read it back, and return it with their names.

    Args:
        content: From `segment_bytes`, whose errors propagate.
        stored: Objects of the target that are not known to be damaged. Chunks among them are not written again.

    Raises:
        BackupError: The target cannot be written.
    """
    if segment.byte_count <= BYTES_MAX:
        return segment._replace(name=target.put_checked(segment_stem(segment), target.suffix, compressed(content)))

    count = -(-segment.byte_count // CHUNK_OBJECT_BYTES)
    stems = [chunk_stem(segment, number, count) for number in range(1, count + 1)]
    known = {stem_of(name): name for name in sorted(stored) if name.endswith(SUFFIX) == bool(target.recipients)}
    names, stream = [], stream_of(content)
    for stem, following in zip(stems, [*stems[1:], ""], strict=True):
        pieces, name = _take(stream, CHUNK_OBJECT_BYTES), known.get(stem)
        # A writer reads a chunk back before it writes the next, so only the last of a run may never have been read.
        if name is not None and (following in known or target.is_intact(name)):
            for _ in pieces:
                pass
        else:
            name = target.put_checked(stem, target.suffix, compressed(pieces))
        names.append(name)
    assert not stream.read(1), "the segment is larger than its name says"
    return segment._replace(name=names[0], chunks=tuple(names))


def _take(stream: BinaryIO, byte_count: int) -> Iterator[bytes]:
    while byte_count and (piece := stream.read(min(byte_count, READ_BYTES))):
        byte_count -= len(piece)
        yield piece


def compressed(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Yield one Zstandard frame of these bytes."""
    compressor = load_zstd().ZstdCompressor(level=1)
    for piece in pieces:
        yield compressor.compress(piece)
    yield compressor.flush()


def segment_bytes(reader: JournalReader, begin: RecordBoundary, end: RecordBoundary) -> Iterator[bytes]:
    """Yield the uncompressed bytes of the backup segment with the events from `begin` to `end`, one record at a time.

    `next_segment` has already read these events. The journal is read a second time, so that a segment of any size can
    be encrypted without a plaintext file.

    Raises:
        CorruptData: The journal is damaged.
        Removed: The journal no longer retains these events.
        BackupError: The node rewrote the tail of its journal after a crash. The caller should retry.
    """
    yield _header(begin)
    for record, place, is_whole in reader.read(begin):
        yield encode_record(_NUMBER, record.kind, 0, 0, record.term, record.payload)
        if is_whole and place.hash == end.hash:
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
