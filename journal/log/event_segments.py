"""The files of an event log: segments, each with a header that gives its starting point and an index file.

    events-0000000007.log   header: position, timestamp, hash chain value and LSN at its start │ records …
    events-0000000007.index the sparse index, once the segment is finished │ a copy of the header; can be rebuilt

Segments are removed oldest first, each after its index file, and each removal is made durable before the next. A gap in
the sequence, or an index file without its segment, therefore shows that a segment was lost. A file that has been
removed or not read recently is closed once its last reader is done.

**Damage.** A reader that meets a damaged record, or a segment that ends before the next one begins, gets
`DamagedHistory`, and the segment becomes a *suspect*. `journal.runtime.repair` then rebuilds it.

**Cuts.** To remove events up to a point within a segment, the segment is replaced by a copy with a new header, and with
padding in place of those events. The other records keep their offsets, so readers can resume where they were. The
padding consists of header records, which readers of all releases skip.
"""

from __future__ import annotations

import contextlib
import mmap
from collections import OrderedDict
from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from journal.disk_files import encode_checked, fatal_io, read_checked, reading, write_file
from journal.environment import Disk, DiskFile
from journal.errors import CorruptData, DamagedHistory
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
    segment_sequences,
)
from journal.log.sparse_index import COLUMNS_COUNT, ScanStart, SparseIndex

FORMAT_VERSION = 2
"""The layout is that of version 1. A release that reads only that one would misread the patches in updates."""
FIRST_LSN = 1 << 24
"""The LSN of position 1. It is not 0, because PostgreSQL clients treat 0 as an invalid LSN."""
_OPEN_SEGMENTS_MAX = 16
_COPIED_BYTES = 1 << 20
CUT_NAME = "events-cut.tmp"
REPAIR_NAME = "events-repair.tmp"
_SEQUENCE_BYTES = 8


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
    repairs_count: int = 0
    """`EventSegments.repairs_count` when the cut was chosen. A repair may move the records."""


class EventSegments:
    """The segments of one event log, with a cache of recently used files and indexes.

    Attributes:
        all: The segments, oldest first. Appends go to the last one.
        active_index: The sparse index of the newest segment.
        repairs_count: The number of segments that have been replaced with a repaired copy.
    """

    def __init__(self, disk: Disk, directory: str) -> None:
        self._disk = disk
        self._directory = directory
        self._files: OrderedDict[int, DiskFile] = OrderedDict()
        self._indexes: OrderedDict[int, SparseIndex] = OrderedDict()
        self.all: list[Segment] = []
        self.active_index = SparseIndex()
        self.repairs_count = 0
        self._suspects: set[int] = set()
        self._last_suspect = mmap.mmap(-1, _SEQUENCE_BYTES)  # shared, so that a forked worker can report damage

    def path(self, sequence: int) -> str:
        """Return the path of the segment with this sequence number."""
        return f"{self._directory}/events-{sequence:010d}.log"

    def _index_path(self, sequence: int) -> str:
        return f"{self._directory}/events-{sequence:010d}.index"

    def get(self, sequence: int) -> Segment | None:
        """Return the segment with this sequence number, or None if the log does not have it."""
        place = sequence - self.all[0].header.sequence  # the numbers have no gaps
        return self.all[place] if 0 <= place < len(self.all) else None

    def add(self, segment: Segment, file: DiskFile) -> None:
        """Register a newly created segment as the active one."""
        assert not self.all or segment.header.sequence == self.all[-1].header.sequence + 1, "`get` relies on this"
        self.all.append(segment)
        self._keep_open(segment, file)
        self.active_index = SparseIndex()
        self.save_index(segment, None)  # the copy of the header, which also shows that the segment has existed

    def remove_newest(self) -> Segment:
        """Delete and return the newest segment, which must not contain any complete event."""
        segment = self.all.pop()
        self._files.pop(segment.header.sequence, None)
        self.remove_file(segment)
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
            assert len(self.all) > 1, "the newest segment records where the log ends"
            segment = self.all[0]
            self.remove_file(segment)

            # The file is not closed here, because a reader may still be using it.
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
                copy.truncate(0)  # an earlier attempt may have left a longer file
                header = encode_header(cut.header)
                copy.write(header, 0)
                # A removed record is always larger than the growth of the header.
                write_padding(copy, cut.header.sequence, len(header), cut.offset)
                for offset in range(cut.offset, segment.end, _COPIED_BYTES):
                    copy.write(source.read(min(_COPIED_BYTES, segment.end - offset), offset), offset)
                copy.fsync()
        except OSError:
            # The disk may be full, so give the space back.
            with contextlib.suppress(FileNotFoundError):
                self._disk.remove(path)
            raise

    def replace_with_copy(self, cut: EventCut) -> None:
        """Durably remove all events before a cut in a finished segment, after `copy_after`. Raises NodeFatal."""
        old, sequence = self._segment_of(cut), cut.header.sequence
        assert old is not self.all[-1], "`begin_cut` has finished the segment"
        index = self.index(old).after(ScanStart(cut.offset, cut.header.lsn), cut.point.position, cut.point.commit_ts)

        # The index goes first, because it has the old header and points into the padding. The renaming is the step
        # that takes effect: after a crash, `is_cut` makes the next start remove the earlier segments.
        with fatal_io(f"event log: cannot replace {old.path}"):
            self._remove_index(sequence)
            self._disk.rename(f"{self._directory}/{CUT_NAME}", old.path)
            self._disk.fsync_directory(self._directory)

        # A reader that holds the old segment and has not opened it yet must not take the copy for it.
        old.is_replaced = True
        new = self.all[self.all.index(old)] = Segment(old.path, cut.header, old.end, old.end)
        self._files.pop(sequence, None)
        self._indexes[sequence] = index
        self.save_index(new, index)

        self.remove_before(cut.point._replace(lsn=cut.header.lsn))  # the LSN without the timeline's offset

    def remove_file(self, segment: Segment) -> None:
        """Remove a segment's files, durably. Raises NodeFatal."""
        # The index goes first, because an index file without its segment means that the segment was lost.
        with fatal_io(f"event log: cannot remove {segment.path}"):
            self._remove_index(segment.header.sequence)
            with contextlib.suppress(FileNotFoundError):  # it may have been lost
                self._disk.remove(segment.path)
            self._disk.fsync_directory(self._directory)

    def _remove_index(self, sequence: int) -> None:
        """Remove a segment's index file durably, so that no crash brings it back after the segment has changed."""
        with contextlib.suppress(FileNotFoundError):
            self._disk.remove(self._index_path(sequence))
        self._disk.fsync_directory(self._directory)

    # ---- damage -----------------------------------------------------------------------------------------------------

    def suspect(self, sequence: int) -> None:
        """Have a segment checked and repaired. A forked worker may call this too."""
        self._suspects.add(sequence)
        self._last_suspect[:] = sequence.to_bytes(_SEQUENCE_BYTES, "little")

    def take_suspects(self) -> set[int]:
        """Return the numbers of the segments that have become suspects since the last call."""
        suspects, self._suspects = self._suspects, set()

        # A forked worker's own set is invisible here. If a report is overwritten, the next reader repeats it.
        sequence = int.from_bytes(self._last_suspect[:], "little")
        if sequence:
            self._last_suspect[:] = bytes(_SEQUENCE_BYTES)
            suspects.add(sequence)
        return suspects

    @property
    def repair_path(self) -> str:
        """Return the path at which the repaired copy of a segment is written."""
        return f"{self._directory}/{REPAIR_NAME}"

    def replace_with_repaired(self, segment: Segment, index: SparseIndex, end: int) -> None:
        """Replace a finished segment with the durable file at `repair_path`, of `end` bytes. Raises NodeFatal."""
        sequence = segment.header.sequence
        assert segment is self.get(sequence), "the segment has not been removed or cut meanwhile"
        assert segment is not self.all[-1], "the copy would miss later appends"

        # The old index must not outlive a crash, because the records may have moved.
        with fatal_io(f"event log: cannot replace {segment.path}"):
            write_file(self._disk, self._index_path(sequence), encode_checked([msgspec.msgpack.encode(segment.header)]))
            self._disk.rename(self.repair_path, segment.path)
            self._disk.fsync_directory(self._directory)

        segment.end = segment.size = end
        self.repairs_count += 1
        self._files.pop(sequence, None)
        self._indexes.pop(sequence, None)
        self.save_index(segment, index)

    # ---- reading ----------------------------------------------------------------------------------------------------

    def records(
        self, segment: Segment, begin: ScanStart | None, read_bytes: int = READ_BYTES_DEFAULT
    ) -> Iterator[Record]:
        """Yield the records from `begin` (the first record if None) to the segment's current end.

        Raises:
            DamagedHistory: A record is damaged or missing.
            IndexError: The segment has been removed.
        """
        # The end is fixed now, because the newest segment may grow or be finished while the caller iterates.
        sequence, end = segment.header.sequence, segment.end
        following = self.get(sequence + 1)
        offset, lsn = begin or ScanStart(0, segment.header.lsn)
        try:
            file = self.open(segment)
            for record in scan(file, segment.path, sequence, start=offset, last=False, end=end, read_bytes=read_bytes):
                offset = record.end
                if record.kind != KIND_HEADER:  # the header and padding have no events, and do not count toward LSNs
                    lsn += len(record.payload)
                    yield record

            # A file that is truncated, outdated or zeroed at its end looks like a shorter segment.
            # The next header says where this segment must end. Of the newest segment, the written size is known.
            is_short = offset < end < segment.size if following is None else lsn < following.header.lsn
            if is_short and segment is self.get(sequence):
                raise CorruptData(f"{segment.path} at offset {offset}: the last records are missing")
        except CorruptData as error:
            self.suspect(sequence)
            if following is None or lsn < following.header.lsn:  # otherwise the damage is in the unused space
                raise DamagedHistory(str(error)) from error

    def open(self, segment: Segment) -> DiskFile:
        """Return the segment's open file. Raises IndexError if it has been removed, and CorruptData if it is lost."""
        if segment.is_replaced:
            raise IndexError(f"position {segment.header.next_position} is no longer retained")

        sequence = segment.header.sequence
        file = self._files.get(sequence)
        if file is None:
            try:
                with reading(segment.path):
                    file = self._disk.open(segment.path)
            except FileNotFoundError as error:
                # The list of a forked worker may be outdated, so only the index file tells a loss from a removal.
                if self.read_index_file(sequence)[0] is not None:
                    raise CorruptData(f"{segment.path} is missing") from error
                raise IndexError(f"position {segment.header.next_position} is no longer retained") from error
            self._keep_open(segment, file)
        return file

    def _keep_open(self, segment: Segment, file: DiskFile) -> None:
        """Cache an open file, and drop the oldest ones beyond the limit. Each closes once its last reader is done."""
        sequence, newest = segment.header.sequence, self.all[-1].header.sequence
        self._files[sequence] = file
        while len(self._files) > _OPEN_SEGMENTS_MAX:
            del self._files[next(each for each in self._files if each not in (sequence, newest))]

    def index(self, segment: Segment) -> SparseIndex:
        """Return the segment's sparse index, rebuilding it if necessary."""
        if segment is self.all[-1]:
            return self.active_index

        # A long log has too many indexes to keep, so only those that were loaded last stay in memory.
        sequence = segment.header.sequence
        index = self._indexes.get(sequence)
        if index is None:
            index = self._indexes[sequence] = self.finished_index(segment)
            while len(self._indexes) > _OPEN_SEGMENTS_MAX:
                self._indexes.popitem(last=False)
        return index

    def finished_index(self, segment: Segment) -> SparseIndex:
        """Load the index of a finished segment from disk, or rebuild it if it is missing or damaged."""
        header, index = self.read_index_file(segment.header.sequence)
        is_current = header is None or header.next_position == segment.header.next_position  # it may predate a cut
        return index if index is not None and is_current else self._make_index(segment)

    def read_index_file(self, sequence: int) -> tuple[SegmentHeader | None, SparseIndex | None]:
        """Return (copy of the header, index) from a segment's index file. Each is None if it is missing or damaged."""
        path = self._index_path(sequence)
        try:
            contents = read_checked(self._disk, path, list[bytes])
        except FileNotFoundError, CorruptData:
            return None, None

        # Release 0.2.0 writes only the columns, and a segment that is being appended to has only the header.
        header = decode_header(path, contents[-1]) if len(contents) in (1, COLUMNS_COUNT + 1) else None
        index = SparseIndex.decode(contents[:COLUMNS_COUNT]) if len(contents) >= COLUMNS_COUNT else None
        return header, index

    def _make_index(self, segment: Segment) -> SparseIndex:
        """Build a segment's index from its records, and save it unless the segment is damaged."""
        index = SparseIndex()
        lsn = segment.header.lsn
        try:
            for record in self.records(segment, None):
                index.note(record.term, first_timestamp(segment.path, record), record.offset, lsn)
                lsn += len(record.payload)
        except DamagedHistory:
            return index  # it serves the readers of the records before the damage, until the repair replaces it
        self.save_index(segment, index)
        return index

    def save_index(self, segment: Segment, index: SparseIndex | None) -> None:
        """Durably write a segment's index file, with only the header if `index` is None.

        The file can be rebuilt, so errors are ignored.
        """
        content = encode_checked([*(index.encode() if index else ()), msgspec.msgpack.encode(segment.header)])
        path = self._index_path(segment.header.sequence)

        # The file is overwritten in place, which works on a full disk. Its checksum exposes a torn write.
        with contextlib.suppress(OSError), contextlib.closing(self._disk.open(path, create=True)) as file:
            is_new = not file.size()
            file.write(content, 0)
            file.truncate(len(content))
            file.fsync()
            if is_new:
                self._disk.fsync_directory(self._directory)

    def renew_index_file(self, segment: Segment) -> None:
        """Write a segment's index file again if it lacks the copy of the header, with the index if that is at hand."""
        sequence = segment.header.sequence
        header, index = self.read_index_file(sequence)

        # With another header, the index may predate a cut, so it is dropped and later rebuilt.
        if header != segment.header:
            self.save_index(segment, index if header is None else None)

    def forget_indexes(self) -> None:
        """Remove the index of the newest segment, and the index files of segments that the log does not have.

        The newest segment is about to be appended to. If it was once finished and then truncated, its old index would
        become wrong, and the index that replaces it might not survive a crash.
        """
        newest = self.all[-1]
        indexed = segment_sequences(self._disk.names(self._directory), "events-", ".index")
        is_current = self.read_index_file(newest.header.sequence) == (newest.header, None)  # this header, and no index
        with fatal_io(f"event log: cannot remove an index file from {self._directory}"):
            for sequence in indexed:
                if self.get(sequence) is None or (sequence == newest.header.sequence and not is_current):
                    self._remove_index(sequence)
        if not is_current:
            self.save_index(newest, None)


def encode_header(header: SegmentHeader) -> bytes:
    """Return the first record of a segment."""
    return encode_record(header.sequence, KIND_HEADER, 0, 0, 0, msgspec.msgpack.encode(header))


def write_padding(file: DiskFile, sequence: int, offset: int, end: int) -> None:
    """Fill a range, which must be empty or have room for a record, with records that readers skip. Raises OSError."""
    while offset < end:
        left = end - offset - OVERHEAD_BYTES
        assert left >= 0, "the rest has room for a record"
        # A large range takes several records, and each leaves enough room for the last.
        padding_bytes = left if left < 2 * _COPIED_BYTES else _COPIED_BYTES
        record = encode_record(sequence, KIND_HEADER, 0, 0, 0, bytes(padding_bytes))
        file.write(record, offset)
        offset += len(record)


def begin_log(disk: Disk, directory: str, beginning: SegmentHeader) -> None:
    """Durably replace the event log in `directory` with an empty one that starts at `beginning`.

    The log must not be open. If the call does not complete, it must be repeated.

    Raises:
        OSError: A disk operation failed.
    """
    disk.make_directory(directory)

    # The timelines stay, because they belong to the database and determine the LSNs that clients see.
    for name in disk.names(directory):
        if name != timelines.FILE_NAME:
            disk.remove(f"{directory}/{name}")
    disk.fsync_directory(directory)

    record = encode_header(msgspec.structs.replace(beginning, version=FORMAT_VERSION, sequence=1))
    create_segment(disk, f"{directory}/events-{1:010d}.log", len(record), record).close()


def decode_header(path: str, payload: bytes) -> SegmentHeader:
    """Decode a segment's header record. Raises UnknownFormat or CorruptData."""
    return decode_segment_header("event log", path, payload, SegmentHeader, FORMAT_VERSION)
