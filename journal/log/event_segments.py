"""The files of an event log: segments, each with a header that gives its starting point and an index file.

    events-0000000007.log   header: position, timestamp, hash chain value and LSN at its start │ records …
    events-0000000007.index written when the segment is finished; can be rebuilt

Segments are removed oldest first, and each removal is made durable before the next, because a gap in the sequence is
treated as corruption. A file that has been removed or not read recently is closed once its last reader is done.

**Cuts.** To remove events up to a point within a segment, the segment is replaced by a copy with a new header, and with
padding in place of those events. The other records keep their offsets, so readers can resume where they were. The
padding consists of header records, which readers of all releases skip.
"""

from __future__ import annotations

import contextlib
from collections import OrderedDict
from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from journal.disk_files import fatal_io, read_file, remove_durably
from journal.environment import Disk, DiskFile
from journal.log import timelines
from journal.log.event_records import KIND_HEADER, first_timestamp
from journal.log.segment import (
    OVERHEAD_BYTES,
    READ_BYTES_DEFAULT,
    Record,
    create_segment,
    decode_segment_header,
    encode_record,
    scan,
)
from journal.log.sparse_index import ScanStart, SparseIndex

FORMAT_VERSION = 2
"""The layout is that of version 1. A release that reads only that one would misread the patches in updates."""
_OPEN_SEGMENTS_MAX = 16
_COPIED_BYTES = 1 << 20
CUT_NAME = "events-cut.tmp"


class SegmentHeader(msgspec.Struct, array_like=True, omit_defaults=True):
    """The first record of a segment, which describes the state of the log at the segment's start."""

    version: int
    sequence: int
    next_position: int
    previous_ts: int
    previous_hash: bytes
    raft_index: int
    open_part: int
    """Number of the part that the segment begins with, 0 if it begins with a new event."""
    lsn: int = 0
    """LSN of the first event byte after this header, or 0 if the segment was written by a build without LSNs."""
    is_cut: bool = False
    """Whether the segment's first events were removed, which makes all earlier segments obsolete."""
    judged_through: int = 0
    """In a log that began with a peer's base snapshot: the position up to which the events must come from a feed,
    because their verdicts may depend on removed events."""


class Segment:
    """One segment file: its header and the offset at which its records end.

    Attributes:
        may_be_first: Whether this can be the oldest segment of the log. It must start with a new event whose LSN can be
            determined from this file alone.
        is_replaced: Whether the path now names a copy without the first events.
    """

    __slots__ = ("end", "header", "is_replaced", "may_be_first", "path", "size")

    def __init__(self, path: str, header: SegmentHeader, end: int, size: int) -> None:
        self.path = path
        self.header = header
        self.end = end
        self.size = size
        self.is_replaced = False
        self.may_be_first = not header.open_part and (bool(header.lsn) or header.next_position == 1)


class RetentionPoint(NamedTuple):
    """A possible start of the log: position and commit timestamp (µs) of the preceding event, and the LSN there."""

    position: int
    commit_ts: int
    lsn: int


class EventCut(NamedTuple):
    """A possible start of the log within a segment: the header that the segment gets, and its first offset to keep."""

    point: RetentionPoint
    header: SegmentHeader
    offset: int


class EventSegments:
    """The segments of one event log, with a cache of recently used files and indexes.

    Attributes:
        all: The segments, oldest first. Appends go to the last one.
        active_index: The sparse index of the newest segment.
    """

    def __init__(self, disk: Disk, directory: str) -> None:
        self._disk = disk
        self._directory = directory
        self._files: OrderedDict[int, DiskFile] = OrderedDict()
        self._indexes: OrderedDict[int, SparseIndex] = OrderedDict()
        self.all: list[Segment] = []
        self.active_index = SparseIndex()

    def path(self, sequence: int) -> str:
        """Return the path of the segment with this sequence number."""
        return f"{self._directory}/events-{sequence:010d}.log"

    def add(self, segment: Segment, file: DiskFile) -> None:
        """Register a newly created segment as the active one."""
        self.all.append(segment)
        self._keep_open(segment, file)
        self.active_index = SparseIndex()

    def remove_newest(self) -> Segment:
        """Delete and return the newest segment, which must not contain any complete event."""
        segment = self.all.pop()
        self._files.pop(segment.header.sequence, None)
        remove_durably(self._disk, segment.path)
        return segment

    def close(self) -> None:
        """Close all files."""
        for file in self._files.values():
            file.close()
        self._files.clear()

    # ---- removing old segments --------------------------------------------------------------------------------------

    def beginnings(self) -> list[RetentionPoint]:
        """Return the points up to which old segments can be removed, oldest first.

        The start of the active segment is never included.
        """
        return [
            RetentionPoint(header.next_position - 1, header.previous_ts, header.lsn)
            for header in [segment.header for segment in self.all[1:-1] if segment.may_be_first]
            if header.lsn > self.all[0].header.lsn  # equal if the first segment is empty
        ]

    def remove_before(self, beginning: RetentionPoint) -> None:
        """Remove the segments before `beginning`, which must come from `beginnings`.

        Raises:
            NodeFatal: A disk operation failed.
        """
        while self.all[0].header.lsn < beginning.lsn:
            segment = self.all[0]
            self.remove_file(segment)
            del self.all[0]
            self._files.pop(segment.header.sequence, None)
            self._indexes.pop(segment.header.sequence, None)

    def _segment_of(self, cut: EventCut) -> Segment:
        return self.all[cut.header.sequence - self.all[0].header.sequence]

    def copy_after(self, cut: EventCut) -> None:
        """Durably write the file that `replace_with_copy` needs. May run in another thread. Raises OSError."""
        segment, path = self._segment_of(cut), f"{self._directory}/{CUT_NAME}"
        try:
            with (
                contextlib.closing(self._disk.open(segment.path)) as source,
                contextlib.closing(self._disk.open(path, create=True)) as copy,
            ):
                copy.truncate(0)
                offset, payload = 0, msgspec.msgpack.encode(cut.header)
                while offset < cut.offset:  # a removed record is always larger than the growth of the header
                    copy.write(encode_record(cut.header.sequence, KIND_HEADER, 0, 0, 0, payload), offset)
                    offset += OVERHEAD_BYTES + len(payload)
                    left = max(cut.offset - offset - OVERHEAD_BYTES, 0)
                    payload = bytes(left if left < 2 * _COPIED_BYTES else _COPIED_BYTES)
                for offset in range(cut.offset, segment.end, _COPIED_BYTES):
                    copy.write(source.read(min(_COPIED_BYTES, segment.end - offset), offset), offset)
                copy.fsync()
        except OSError:
            with contextlib.suppress(FileNotFoundError):
                self._disk.remove(path)
            raise

    def replace_with_copy(self, cut: EventCut) -> None:
        """Durably remove all events before a cut in a finished segment, after `copy_after`. Raises NodeFatal."""
        old, sequence = self._segment_of(cut), cut.header.sequence
        index = self.index(old).after(ScanStart(cut.offset, cut.header.lsn), cut.point.position, cut.point.commit_ts)
        with fatal_io(f"event log: cannot replace {old.path}"):
            with contextlib.suppress(FileNotFoundError):
                self._disk.remove(_index_path(old))
            self._disk.fsync_directory(self._directory)
            self._disk.rename(f"{self._directory}/{CUT_NAME}", old.path)
            self._disk.fsync_directory(self._directory)
        old.is_replaced = True
        new = self.all[self.all.index(old)] = Segment(old.path, cut.header, old.end, old.end)
        self._files.pop(sequence, None)
        self._indexes[sequence] = index
        self.save_index(new, index)
        self.remove_before(RetentionPoint(*cut.point[:2], cut.header.lsn))

    def remove_file(self, segment: Segment) -> None:
        """Remove a segment's files, durably. Raises NodeFatal."""
        with fatal_io(f"event log: cannot remove {segment.path}"):
            with contextlib.suppress(FileNotFoundError):
                self._disk.remove(_index_path(segment))
            self._disk.remove(segment.path)
            self._disk.fsync_directory(self._directory)

    # ---- reading ----------------------------------------------------------------------------------------------------

    def records(
        self, segment: Segment, begin: ScanStart | None, read_bytes: int = READ_BYTES_DEFAULT
    ) -> Iterator[Record]:
        """Yield the records from `begin` (the first record if None) to the segment's current end."""
        newest = segment is self.all[-1]
        end = segment.end
        sequence = segment.header.sequence
        file, start = self.open(segment), begin.offset if begin is not None else 0
        for record in scan(file, segment.path, sequence, start=start, last=newest, end=end, read_bytes=read_bytes):
            if record.kind != KIND_HEADER:
                yield record

    def open(self, segment: Segment) -> DiskFile:
        """Return the segment's open file. Raises IndexError if the segment has been removed."""
        if segment.is_replaced:
            raise IndexError(f"position {segment.header.next_position} is no longer retained")
        sequence = segment.header.sequence
        file = self._files.get(sequence)
        if file is None:
            try:
                file = self._disk.open(segment.path)
            except FileNotFoundError as error:
                raise IndexError(f"position {segment.header.next_position} is no longer retained") from error
            self._keep_open(segment, file)
        return file

    def _keep_open(self, segment: Segment, file: DiskFile) -> None:
        sequence, newest = segment.header.sequence, self.all[-1].header.sequence
        self._files[sequence] = file
        while len(self._files) > _OPEN_SEGMENTS_MAX:
            del self._files[next(each for each in self._files if each not in (sequence, newest))]

    def index(self, segment: Segment) -> SparseIndex:
        """Return the segment's sparse index, rebuilding it if necessary."""
        if segment is self.all[-1]:
            return self.active_index
        sequence = segment.header.sequence
        index = self._indexes.get(sequence)
        if index is None:
            index = self._indexes[sequence] = self.finished_index(segment)
            while len(self._indexes) > _OPEN_SEGMENTS_MAX:
                self._indexes.popitem(last=False)
        return index

    def finished_index(self, segment: Segment) -> SparseIndex:
        """Load the index of a finished segment from disk, or rebuild it if it is missing or damaged."""
        return self._load_index(segment) or self._make_index(segment)

    def _load_index(self, segment: Segment) -> SparseIndex | None:
        try:
            return SparseIndex.decode(read_file(self._disk, _index_path(segment)))
        except FileNotFoundError:
            return None

    def _make_index(self, segment: Segment) -> SparseIndex:
        index = SparseIndex()
        lsn = segment.header.lsn
        for record in self.records(segment, None):
            index.note(record.term, first_timestamp(segment.path, record), record.offset, lsn)
            lsn += len(record.payload)
        self.save_index(segment, index)
        return index

    def save_index(self, segment: Segment, index: SparseIndex) -> None:
        """Write the segment's index file, without an fsync and ignoring errors, because it can be rebuilt."""
        try:
            file = self._disk.open(_index_path(segment), create=True)
            try:
                data = index.encode()
                file.write(data, 0)
                file.truncate(len(data))
            finally:
                file.close()
        except OSError:
            return

    def forget_indexes(self, first: int) -> None:
        """Remove the index files of segment `first` and later, and those of segments that were removed.

        Segment `first` is about to be appended to. If it was once finished and then truncated, its old index would
        become wrong, and the index that replaces it might not survive a crash.
        """
        oldest = self.all[0].header.sequence
        stale = [
            name for name in self._disk.names(self._directory) if name.startswith("events-") and name.endswith(".index")
        ]
        stale = [name for name in stale if not oldest <= int(name[7:-6]) < first]
        if not stale:
            return
        with fatal_io(f"event log: cannot remove {stale[0]} from {self._directory}"):
            for name in stale:
                self._disk.remove(f"{self._directory}/{name}")
            self._disk.fsync_directory(self._directory)


def begin_log(disk: Disk, directory: str, beginning: SegmentHeader) -> None:
    """Durably replace the event log in `directory` with an empty one that starts at `beginning`.

    The log must not be open. If the call does not complete, it must be repeated.

    Raises:
        OSError: A disk operation failed.
    """
    disk.make_directory(directory)
    for name in disk.names(directory):
        if name != timelines.FILE_NAME:
            disk.remove(f"{directory}/{name}")
    disk.fsync_directory(directory)
    header = msgspec.structs.replace(beginning, version=FORMAT_VERSION, sequence=1)
    record = encode_record(1, KIND_HEADER, 0, 0, 0, msgspec.msgpack.encode(header))
    create_segment(disk, f"{directory}/events-{1:010d}.log", len(record), record).close()


def _index_path(segment: Segment) -> str:
    return segment.path.removesuffix(".log") + ".index"


def decode_header(path: str, payload: bytes) -> SegmentHeader:
    """Decode a segment's header record. Raises UnknownFormat or CorruptData."""
    return decode_segment_header("event log", path, payload, SegmentHeader, FORMAT_VERSION)
