"""The record format of segment files, shared by the Raft log and the event log.

A segment is a preallocated file of records with this layout:

    marker 0xB5 | kind u8 | 2 spare | length u32 | batch u32 | index u64 | term u64 | crc u32 | payload … | marker 0x5B

The payload may be compressed (`compression`), and readers receive it decompressed. The CRC covers the header and
payload and is seeded with the segment's number, so a record from another file never passes. The batch field counts
fsyncs: a record of batch n+1 is written only after batch n is durable. The first and last bytes of a record are never
zero. These three properties let `scan` classify the first invalid record as one of the following:

- *Torn*: the write was in flight when the machine crashed. At least one whole sector of the record still holds
  the zeros of the preallocation, and no valid record of a later batch follows. The tail is truncated, and no
  acknowledged data is lost.
- *Corrupt*: bytes changed after they were durable. `CorruptData` gives the file, offset and reason, and
  `sound_records` finds the records around the damage. A damaged tail is never mistaken for a torn one, unless the
  damage zeroes whole sectors of the very last batch, or the damaged record's own payload fills a sector with zeros.
  The file alone cannot reveal these cases, but the checkpoint does (`journal.log.checkpoint`).
"""

from __future__ import annotations

import re
import struct
import zlib
from collections.abc import Iterator
from typing import BinaryIO, Protocol

import msgspec

from journal.disk_files import DISK_FULL, UNREADABLE, fatal_io, reading
from journal.environment import Disk, DiskFile
from journal.errors import CorruptData
from journal.event import UnknownFormat
from journal.log.compression import COMPRESSED, decompress

MARKER = 0xB5
TRAILER = 0x5B
_HEADER = struct.Struct("<BBHIIQQI")
_CHECKED = struct.Struct("<BBHIIQQ")
"""The header without its CRC."""
_LENGTH_FIELD = slice(4, 8)
"""Where a header has the length of the payload."""
HEADER_BYTES = _HEADER.size
OVERHEAD_BYTES = HEADER_BYTES + 1
PAYLOAD_BYTES_MAX = (1 << 31) - 1
_TRAILER_BYTES = bytes([TRAILER])
_SECTOR_BYTES = 512
FIRST_SEGMENT_BYTES = 1 << 20
READ_BYTES_DEFAULT = 4 << 20
_FIRST_READ_BYTES = 64 << 10
"""Size of the first read, which usually reaches the end of the records in a new segment."""
_ZEROS = bytes(1 << 20)
_RECORD_START = re.compile(b"(?=%c[^\\x00]\\x00\\x00)" % MARKER)
"""Matches where a record may begin: at the marker, a kind, and the two spare bytes."""
_crc32 = zlib.crc32


class Readable(Protocol):
    """The part of a `DiskFile` that reading needs."""

    def read(self, length: int, offset: int) -> bytes: ...

    def written(self, start: int, end: int) -> list[tuple[int, int]]: ...

    def size(self) -> int: ...


class ForgivingReader:
    """Reads a file, and returns bytes that fail every check in place of the sectors that the disk cannot read."""

    def __init__(self, file: Readable) -> None:
        self._file = file
        self.written, self.size = file.written, file.size

    def read(self, length: int, offset: int) -> bytes:
        """Read like `DiskFile.read`. Raises OSError only for errors that say nothing about the file."""
        try:
            return self._file.read(length, offset)
        except OSError as error:
            if error.errno not in UNREADABLE:
                raise

        # One bad sector fails the whole read, so read the range again sector by sector.
        end = min(offset + length, self.size())
        sectors = range(offset - offset % _SECTOR_BYTES, end, _SECTOR_BYTES)
        return b"".join(map(self._read_sector, sectors))[offset - sectors.start : end - sectors.start]

    def _read_sector(self, offset: int) -> bytes:
        try:
            return self._file.read(_SECTOR_BYTES, offset)
        except OSError as error:
            if error.errno not in UNREADABLE:
                raise
            return b"\xff" * _SECTOR_BYTES  # not zeros, which would look like a torn write or the end of the records


class Record:
    """A record's file offset, its header fields, and a copy of its payload.

    Args:
        index, term: In the Raft log, those of the entry. In the event log, the index of the Raft entry that produced
            the events, and the *position* of the first of them.
        stored_bytes: Size of the payload in the file, if compression makes it differ from `len(payload)`.
    """

    __slots__ = ("batch", "index", "kind", "offset", "payload", "stored_bytes", "term")

    def __init__(
        self, offset: int, kind: int, batch: int, index: int, term: int, payload: bytes, stored_bytes: int = -1
    ) -> None:
        self.offset = offset
        self.kind = kind
        self.batch = batch
        self.index = index
        self.term = term
        self.payload = payload
        self.stored_bytes = len(payload) if stored_bytes < 0 else stored_bytes

    @property
    def end(self) -> int:
        """Return the offset of the first byte after the record."""
        return self.offset + OVERHEAD_BYTES + self.stored_bytes


def encode_record(seed: int, kind: int, batch: int, index: int, term: int, payload: bytes) -> bytes:
    """Encode one log record with its header and CRC. Takes about 0.7 µs plus 0.2 ms per MiB.

    Args:
        seed: The segment's number, which seeds the CRC.
        batch: The fsync counter. A record of batch n+1 is written only after batch n is durable.
    """
    checked = _CHECKED.pack(MARKER, kind, 0, len(payload), batch & 0xFFFFFFFF, index, term)
    crc = _crc32(payload, _crc32(checked, seed & 0xFFFFFFFF))
    return b"".join((checked, crc.to_bytes(4, "little"), payload, _TRAILER_BYTES))


def read_record(file: Readable, path: str, seed: int, offset: int, length: int | None = None) -> Record:
    """Read the record at `offset`.

    Args:
        length: The payload length if known, which saves one read.

    Raises:
        CorruptData: The record is incomplete, damaged or unreadable.
    """
    with reading(path):
        if length is None:
            header = file.read(HEADER_BYTES, offset)
            if len(header) < HEADER_BYTES:
                raise CorruptData(f"{path} at offset {offset}: the file ends within a record header")

            # The length has not passed the CRC yet, and a damaged one must not allocate gigabytes.
            length = int.from_bytes(header[_LENGTH_FIELD], "little")
            if offset + length > file.size():
                raise CorruptData(f"{path} at offset {offset}: invalid record length {length}")
        data = file.read(length + OVERHEAD_BYTES, offset)

    record, reason = _parse(memoryview(data), 0, seed, offset)
    if record is None:
        raise CorruptData(f"{path} at offset {offset}: {reason}")
    return record


def preallocated_bytes(sequence: int, segment_bytes: int) -> int:
    """Return the size to preallocate for segment number `sequence` (from 1) of a log.

    The first segment is small, so that a small database uses little disk space, and each further one is twice as large,
    up to `segment_bytes`. Growing a single file instead would add a step to crash recovery and to full-disk handling.
    """
    return min(segment_bytes, FIRST_SEGMENT_BYTES << min(sequence - 1, 32))


def create_segment(disk: Disk, path: str, size: int, header: bytes, *, spare: str = "") -> DiskFile:
    """Create a segment file of `size` bytes that starts with `header`, and fsync the file and its directory.

    Args:
        spare: Path of a preallocated file to rename and use. FileNotFoundError is raised if it does not exist.

    Raises:
        OSError: Creation failed. No file is left at `path`.
    """
    if spare:
        disk.rename(spare, path)
    file = disk.open(path, create=not spare)

    try:
        file.allocate(size)
        file.write(header, 0)
        file.fsync()
        disk.fsync_directory(path.rpartition("/")[0])
    except OSError:
        # A file without a header would end up between two segments, where it counts as damage.
        file.close()
        disk.remove(path)
        raise
    return file


def segment_sequences(names: list[str], prefix: str, suffix: str = ".log") -> list[int]:
    """Return the numbers of a log's segments among sorted file names. Some may be missing in between."""
    return [
        int(name[len(prefix) : -len(suffix)]) for name in names if name.startswith(prefix) and name.endswith(suffix)
    ]


def decode_segment_header[Header](
    log_name: str, path: str, payload: bytes, model: type[Header], version: int
) -> Header:
    """Decode a header record, whose first field is at most `version`. Raises UnknownFormat or CorruptData."""
    try:
        # The version is read by itself first, so that a newer layout is not reported as damage.
        found = msgspec.msgpack.decode(payload)[0]
        if found not in range(1, version + 1):
            raise UnknownFormat(f"{path}: {log_name} format {found}, expected {version}")
        return msgspec.msgpack.decode(payload, type=model)
    except (msgspec.MsgspecError, IndexError, TypeError) as error:
        raise CorruptData(f"{path} at offset 0: the segment header could not be decoded: {error}") from error


def clean_tail(log_name: str, disk: Disk, file: DiskFile, path: str, end: int, size: int) -> int:
    """Zero a segment from `end` on, extend it to `size` unless the disk is full, fsync it, and return its size.

    Zeroing prevents the remains of a torn write from being read as a record later. The fsync is needed because the
    previous process may have stopped between a write and its fsync. Raises NodeFatal.
    """
    with fatal_io(f"{log_name}: cannot prepare {path}"):
        # Truncating and allocating again gives zeros without writing them.
        if not is_zero(ForgivingReader(file), end, file.size()):
            file.truncate(end)

        # A node must be able to start on a full disk. It then reports a smaller size, and rejects proposals sooner.
        try:
            file.allocate(size)
        except OSError as error:
            if error.errno not in DISK_FULL:
                raise

        file.fsync()
        disk.fsync_directory(path.rpartition("/")[0])
    return file.size()


def release_unused_space(disk: Disk, directory: str) -> None:
    """Shrink the newest segment of a closed log to its records, and delete its spare file.

    Opening the log allocates the space again. Only zeros are removed, so a concurrent reader sees the same records.
    """
    names = disk.names(directory)
    for name in names:
        if name.endswith("-spare.tmp"):
            disk.remove(f"{directory}/{name}")

    segments = [name for name in names if name.endswith(".log")]
    if not segments:
        return
    file = disk.open(f"{directory}/{max(segments)}")
    try:
        # Search backward for the last byte that is not zero. It ends the last record, whose trailer is never zero.
        size = file.size()
        for begin, end in reversed(file.written(0, size)):
            for start in reversed(range(begin, end, _FIRST_READ_BYTES)):
                used = len(file.read(min(_FIRST_READ_BYTES, end - start), start).rstrip(b"\0"))
                if used:
                    file.truncate(min(start + used + _SECTOR_BYTES, size))  # zeros mark the end of the records
                    return
    finally:
        file.close()


def _parse(data: memoryview, start: int, seed: int, base: int) -> tuple[Record | None, str]:
    """Parse the record at data[start:]. Return (record, "") or (None, description of the failed check)."""
    if len(data) - start < HEADER_BYTES:
        return None, "the file ends within a record header"
    marker, kind, spare, length, batch, index, term, crc = _HEADER.unpack_from(data, start)
    if marker != MARKER or spare:
        return None, f"no record starts here (first byte {marker:#04x})"

    # The CRC covers the payload, so the length must be used before it is verified.
    body = start + HEADER_BYTES
    if length > PAYLOAD_BYTES_MAX or body + length + 1 > len(data):
        return None, f"record of {length} bytes reaches past the end of the file"
    payload = data[body : body + length]
    if _crc32(payload, _crc32(data[start : start + HEADER_BYTES - 4], seed & 0xFFFFFFFF)) != crc:
        return None, "checksum mismatch"

    # The CRC does not cover the trailer, whose purpose is that no record ends with a zero.
    if data[body + length] != TRAILER:
        return None, "the record's last byte is wrong"

    if kind & COMPRESSED:
        whole = decompress(payload)
        if whole is None:
            return None, "the payload does not decompress"
        return Record(base, kind & ~COMPRESSED, batch, index, term, whole, length), ""
    return Record(base, kind, batch, index, term, bytes(payload)), ""


def scan(
    file: Readable,
    path: str,
    seed: int,
    *,
    start: int = 0,
    last: bool,
    end: int | None = None,
    read_bytes: int = READ_BYTES_DEFAULT,
) -> Iterator[Record]:
    """Yield the records of a segment in order, stopping at the end of the valid data.

    Args:
        seed: The segment's number, which seeds the CRC.
        start: Offset of the first record to read.
        last: Whether this is the newest segment, whose tail may be torn. In any other segment, a torn record counts as
            corruption.
        end: Offset at which the records are known to end. All records before it must be intact.
        read_bytes: Number of bytes to read at a time. The first two reads may be smaller, and a larger record is read
            whole.

    Raises:
        CorruptData: A record is damaged in a way that a write interrupted by a crash (a torn write) cannot explain.
    """
    with reading(path):
        yield from _scan(file, path, seed, start, last, end, read_bytes)


def _scan(
    file: Readable, path: str, seed: int, start: int, last: bool, end: int | None, read_bytes: int
) -> Iterator[Record]:
    """Implement `scan`. Raises OSError where that raises CorruptData for an unreadable file."""
    size = file.size() if end is None else end
    window = memoryview(b"")  # the bytes of the file from the offset `base` on
    base = offset = start
    batch = 0  # the fsync counter of the last sound record
    piece_bytes = min(read_bytes, _FIRST_READ_BYTES)
    while offset < size:
        # Read on if the window lacks the next header. The reads grow, because many scans need only a few records.
        have = base + len(window) - offset
        if have < HEADER_BYTES and base + len(window) < size:
            window, base = memoryview(file.read(piece_bytes, offset)), offset
            have = len(window)
            piece_bytes = min(read_bytes, 16 * piece_bytes)

        # Read again if the window ends within this record, unless the length is implausible.
        if have >= HEADER_BYTES and window[offset - base] == MARKER:
            needed = int.from_bytes(window[offset - base + 4 : offset - base + 8], "little") + OVERHEAD_BYTES
            if needed > have and base + len(window) < size and offset + needed <= size:
                window, base = memoryview(file.read(max(needed, piece_bytes), offset)), offset

        record, reason = _parse(window, offset - base, seed, offset)
        if record is None:
            # Before a known end, nothing can be torn or unused. An `end` that is the file's size says nothing, because
            # a finished segment has unused space too.
            if end is not None and end < file.size():
                raise CorruptData(f"{path} at offset {offset}: {reason}")
            _raise_if_corrupt(file, path, seed, offset, size, batch, reason, last)
            return

        batch = record.batch
        yield record
        offset = record.end


def sound_records(file: Readable, path: str, seed: int, start: int = 0) -> Iterator[Record]:
    """Yield the records of a segment that pass their checks, from the offset `start` on, and skip all damage.

    A gap between one record's `end` and the next one's `offset` shows that records were skipped.
    """
    file = ForgivingReader(file)
    offset: int | None = start
    while offset is not None:
        try:
            for record in scan(file, path, seed, start=offset, last=False, read_bytes=len(_ZEROS)):
                offset = record.end
                yield record
            return
        except CorruptData:
            # `offset` is the end of the last sound record, and so the start of the damage.
            offset = _next_sound_offset(file, seed, offset)


def _next_sound_offset(file: Readable, seed: int, damaged_offset: int) -> int | None:
    """Return the offset of the first sound record after a damaged one, or None."""
    # The damaged record's length is usually intact. Using it avoids a search through user data, which may imitate a
    # record.
    following = announced_end(file, damaged_offset)
    if following is not None and (_is_sound(file, seed, following) or is_zero(file, following, file.size())):
        return following

    # Otherwise search the rest of the file. The chunks overlap, so that no header is split between two.
    for begin, end in file.written(damaged_offset + 1, file.size()):
        for base in range(begin, end, len(_ZEROS)):
            chunk = file.read(len(_ZEROS) + HEADER_BYTES, base)
            for candidate in _RECORD_START.finditer(chunk):
                if _is_sound(file, seed, base + candidate.start()):
                    return base + candidate.start()
    return None


def announced_end(file: Readable, offset: int) -> int | None:
    """Return the end of the record at `offset` according to its header, or None if no record ends there."""
    length = int.from_bytes(file.read(HEADER_BYTES, offset)[_LENGTH_FIELD], "little")
    end = offset + OVERHEAD_BYTES + length
    return end if has_trailer_before(file, end) else None


def has_trailer_before(file: Readable, offset: int) -> bool:
    """Check whether the byte before `offset` is the one with which every record ends."""
    return file.read(1, offset - 1) == _TRAILER_BYTES


def _is_sound(file: Readable, seed: int, offset: int) -> bool:
    """Check whether a record that passes all its checks begins at `offset`."""
    end = announced_end(file, offset)
    if end is None:
        return False
    record, _ = _parse(memoryview(file.read(end - offset, offset)), 0, seed, offset)
    return record is not None


def read_stream(stream: BinaryIO, path: str, seed: int) -> Iterator[Record]:
    """Read the records of a buffered stream that holds whole records only. Raises CorruptData."""
    offset = 0
    while header := stream.read(HEADER_BYTES):
        data = bytearray(header)
        missing = int.from_bytes(header[_LENGTH_FIELD], "little") + len(_TRAILER_BYTES)

        # Read in chunks, so that a corrupt length cannot allocate gigabytes.
        while missing and (chunk := stream.read(min(missing, READ_BYTES_DEFAULT))):
            data += chunk
            missing -= len(chunk)

        record, reason = _parse(memoryview(data), 0, seed, offset)
        if record is None:
            raise CorruptData(f"{path} at offset {offset}: {reason}")
        yield record
        offset = record.end


def is_zero(file: Readable, start: int, end: int) -> bool:
    """Check whether the file contains only zeros from `start` to `end`.

    Only ranges that have been written are read, one megabyte (0.1 ms) at a time. Most of a new segment is unwritten,
    and reading it would take a tenth of the node's startup time.
    """
    for begin, stop in file.written(start, end):
        while begin < stop:
            piece = file.read(min(len(_ZEROS), stop - begin), begin)
            if not piece:  # the file ends before `end`
                return True
            if piece != (_ZEROS if len(piece) == len(_ZEROS) else _ZEROS[: len(piece)]):
                return False
            begin += len(piece)
    return True


def _raise_if_corrupt(
    file: Readable, path: str, seed: int, offset: int, size: int, batch: int, reason: str, last: bool
) -> None:
    """Return if the bytes at `offset` are a clean end or a torn record; raise CorruptData otherwise."""
    if is_zero(file, offset, size):
        return

    # Store the message rather than an exception, whose traceback would form a cycle with this frame and keep `rest`
    # alive.
    message = f"{path} at offset {offset}: {reason}"
    if not last:  # a segment is fsynced before the next one is created
        raise CorruptData(message)

    # A crash leaves each sector either written or as it was, which is zero. Anything else is damage.
    rest = file.read(size - offset, offset)
    if not _has_unwritten_sector(rest, offset, _record_extent(rest, offset)):
        raise CorruptData(message)

    # A later batch is written only after this one was durable, so the zeros are damage too.
    if _follows_later_batch(rest, offset, seed, batch):
        raise CorruptData(f"{message}, but it is followed by records that were fsynced later")


def _record_extent(rest: bytes, offset: int) -> int:
    """Return how many bytes of `rest`, which begins at `offset` in its file, to examine as one invalid record."""
    # Not even the marker is there. The write was torn only if nothing reached the rest of that sector.
    if rest[0] == 0:
        return min(_SECTOR_BYTES - offset % _SECTOR_BYTES, len(rest))

    if len(rest) >= HEADER_BYTES and rest[0] == MARKER:
        record_bytes = int.from_bytes(rest[_LENGTH_FIELD], "little") + OVERHEAD_BYTES
        if record_bytes <= len(rest):
            return record_bytes

    # A wrong marker, or a length that reaches past the end of the file, is plausible only if the header was torn.
    return HEADER_BYTES


def _has_unwritten_sector(rest: bytes, offset: int, extent: int) -> bool:
    """Check whether the first `extent` bytes of `rest` are all zeros or missing in any one sector of the file."""
    if extent > len(rest):
        return True

    # The record need not begin or end at a sector boundary, so its first and last shares may be short.
    position = 0
    while position < extent:
        left_in_sector = _SECTOR_BYTES - (offset + position) % _SECTOR_BYTES
        share = min(left_in_sector, extent - position)
        if not any(rest[position : position + share]):
            return True
        position += share
    return False


def _follows_later_batch(rest: bytes, offset: int, seed: int, batch: int) -> bool:
    """Check whether a valid record with a batch number greater than `batch` + 1 occurs after `offset`."""
    # `batch` is that of the last sound record, so the invalid one may belong to the next. The sectors of one batch
    # reach the disk in any order, so only a batch after that proves anything.
    view = memoryview(rest)
    position = rest.find(MARKER, 1)
    while position >= 0:
        record, _ = _parse(view, position, seed, offset + position)
        if record is not None and record.batch > batch + 1:
            return True
        position = rest.find(MARKER, position + 1)
    return False
