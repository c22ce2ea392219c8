"""Checks a segment of the event log, and rebuilds a damaged one from its own sound records and from other copies.

    header ─▶ own records ─▶ (damage) ─▶ records from elsewhere ─▶ own records ─▶ header of the next segment

A `SegmentHeader` describes the log at any record boundary, and is called a *point* here. A record is used only if it
continues the hash chain at the current point, and the result only if it arrives at the next segment's header. No source
needs to be trusted, and the order in which sources are asked cannot change the result.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Generator, Iterator
from contextlib import closing

from msgspec.structs import replace

from journal.disk_files import reading
from journal.environment import Disk, DiskFile
from journal.errors import CorruptData
from journal.event import GENESIS_HASH, chain_hash, decode_event_head
from journal.log.compression import compress
from journal.log.event_records import KIND_HEADER, OPEN_KINDS, bodies_of, count_events, first_timestamp
from journal.log.event_segments import (
    FIRST_LSN,
    FORMAT_VERSION,
    EventSegments,
    Segment,
    SegmentHeader,
    decode_header,
    encode_header,
    write_padding,
)
from journal.log.segment import OVERHEAD_BYTES, Record, encode_record, scan, sound_records
from journal.log.snapshot import Snapshot
from journal.log.sparse_index import SparseIndex

STEP_BYTES = 64 << 10
"""How much a check reads between two pauses. That takes about a millisecond if the events are small."""

Copied = tuple[int, int, bytes]
"""A record from elsewhere: (kind, Raft index or 0 if unknown, payload)."""

_SOURCE = "a copy of the event log"


def advance(point: SegmentHeader, record: Record) -> SegmentHeader | None:
    """Return the point after a record, or None if the record does not continue the log at `point`."""
    # The `term` field of a record holds the position of its first event.
    if record.kind == KIND_HEADER or record.term != point.next_position:
        return None

    # The hash chain proves that these are the original events, wherever the record has come from.
    previous_hash, last_body, count = point.previous_hash, b"", 0
    for own_hash, last_body in bodies_of(_SOURCE, record):
        if chain_hash(previous_hash, last_body) != own_hash:
            return None
        previous_hash, count = own_hash, count + 1
    if not count:
        return None

    # A part that does not complete its event moves only the hash and the LSN.
    after = replace(point, previous_hash=previous_hash, lsn=point.lsn + len(record.payload))
    if record.kind in OPEN_KINDS:
        after.open_part += 1
    else:
        after.next_position += count
        after.previous_ts, after.raft_index, after.open_part = decode_event_head(last_body).commit_ts, record.index, 0
    return after


def is_same_point(one: SegmentHeader, other: SegmentHeader) -> bool:
    """Check whether two points follow the same events."""
    return one.previous_hash == other.previous_hash and one.lsn == other.lsn


def check_segment(disk: Disk, path: str, header: SegmentHeader, end: SegmentHeader | int) -> Iterator[None]:
    """Read a segment from the disk in steps, and verify its records. It may run in another thread.

    Args:
        end: The header of the next segment, or for the newest segment the offset up to which it is checked.

    Raises:
        CorruptData: The segment is damaged, missing or unreadable.
        OSError: The file cannot be read for a reason that says nothing about its content.
    """
    try:
        with reading(path):
            file = disk.open(path)
    except FileNotFoundError:
        raise CorruptData(f"{path} is missing") from None

    lsn, last, pause_at = header.lsn, None, STEP_BYTES
    with closing(file):
        file.written(0, file.size())  # this evicts the cached pages, which would hide damage on the disk
        end_offset = end if isinstance(end, int) else None
        for record in scan(file, path, header.sequence, last=False, end=end_offset, read_bytes=4 * STEP_BYTES):
            # The first record is the header. The file from before a cut has sound records too, but an earlier start.
            if last is None and decode_header(path, record.payload).next_position != header.next_position:
                raise CorruptData(f"{path} at offset 0: the file is outdated")
            if record.kind != KIND_HEADER:
                lsn += len(record.payload)
            last = record
            if record.end > pause_at:
                pause_at = record.end + STEP_BYTES
                yield

    # Each record has passed its CRC, which ties it to this file. What remains is that none is missing at the end.
    offset = last.end if last is not None else 0
    if isinstance(end, int):
        is_complete = offset == end
    else:
        is_complete = offset > 0 and lsn == end.lsn  # even a segment without events has its header
    if not is_complete:
        raise CorruptData(f"{path} at offset {offset}: the last records are missing")


def records_after(files: EventSegments, point: SegmentHeader, size_bytes: int) -> list[Copied]:
    """Return about `size_bytes` of the records that continue another copy of the log at `point`.

    Damage before that point does not matter. The list is empty if this log lacks the next record.
    """
    # LSNs are the same in every copy, whereas segments and offsets are not.
    place = bisect_right([each.header.lsn for each in files.all], point.lsn) - 1
    if place < 0:
        return []
    segment = files.all[place]
    try:
        start, file = files.index(segment).before_lsn(point.lsn), files.open(segment)
    except CorruptData, IndexError:
        return []

    # The scan begins somewhat before the point, so records that do not fit are skipped until one does. After that, or
    # beyond the point, such a record shows a gap in this copy too.
    found: list[Copied] = []
    for record in sound_records(file, segment.path, segment.header.sequence, start.offset if start else 0):
        after = advance(point, record)
        if after is not None:
            found.append((record.kind, record.index, record.payload))
            point, size_bytes = after, size_bytes - len(record.payload)
        is_gap = after is None and (bool(found) or record.term > point.next_position)
        if size_bytes <= 0 or is_gap:
            break
    return found


class SegmentCopy:
    """The repaired copy of a finished segment, while it is written. All methods may raise OSError.

    Args:
        end: The header of the next segment.
        is_compressed: Whether the log compresses large records. The records then get their former offsets.

    Attributes:
        point: The point that the copy has reached.
        offset, index: The size and the sparse index of the copy.
        copied_count: The number of records that came from elsewhere.
    """

    def __init__(self, file: DiskFile, segment: Segment, end: SegmentHeader, *, is_compressed: bool) -> None:
        self._file = file
        self._segment = segment
        self._end = end
        self._is_compressed = is_compressed
        self.point = segment.header
        self.index = SparseIndex()
        self.copied_count = 0

        header = encode_header(segment.header)
        file.truncate(0)
        file.write(header, 0)
        self.offset = len(header)

    def write(self, disk: Disk) -> Generator[bool]:
        """Copy the segment's sound records in steps. Yield True whenever the caller must `add` the next record.

        Raises:
            CorruptData: The records do not lead to the next segment.
        """
        pause_at = STEP_BYTES
        for record in _own_records(disk, self._segment.path, self._segment.header.sequence):
            # Records from elsewhere are added until this one fits, or has become needless.
            while not self._add_own(record) and self._may_follow(record):
                yield True
            if self.offset > pause_at:
                pause_at = self.offset + STEP_BYTES
                yield False

        # The end of the segment may be missing too.
        while self.point.lsn < self._end.lsn:
            yield True

        # Records that continue the chain could still be those of another history. Only the original events lead to the
        # hash in the next header.
        if not is_same_point(self.point, self._end):
            raise CorruptData(f"a copy of the events before position {self._end.next_position} has another history")

    def _may_follow(self, record: Record) -> bool:
        """Check whether a record that does not continue the copy may do so after more records."""
        is_later = record.term > self.point.next_position
        if record.term == self.point.next_position:  # parts of one event are ordered by their offsets
            is_later = record.offset > self.offset
        return is_later and self.point.lsn < self._end.lsn

    def _add_own(self, record: Record) -> bool:
        """Append a record of the damaged segment if it continues the copy, and return whether it did."""
        after = advance(self.point, record) if self.point.lsn < self._end.lsn else None
        if after is None:
            return False

        if record.offset - self.offset >= OVERHEAD_BYTES:  # as after a cut; readers can then resume where they were
            write_padding(self._file, self.point.sequence, self.offset, record.offset)
            self.offset = record.offset
        self._append(record, after, is_compressed=record.stored_bytes != len(record.payload))
        return True

    def add(self, copied: list[Copied]) -> bool:
        """Append records from elsewhere as long as they continue the copy, and return whether the first one did."""
        count_before = self.copied_count
        for kind, raft_index, payload in copied:
            # The archive has no Raft indices. A lower one is safe, because it only makes a feed send the record sooner.
            record = Record(0, kind, 0, max(raft_index, self.point.raft_index), self.point.next_position, payload)
            # The source's segments may end elsewhere, so its records may go beyond the end of this one.
            after = advance(self.point, record) if self.point.lsn < self._end.lsn else None
            if after is None:
                break
            self._append(record, after, is_compressed=self._is_compressed)
            self.copied_count += 1
        return self.copied_count > count_before

    def _append(self, record: Record, after: SegmentHeader, *, is_compressed: bool) -> None:
        """Write a record that continues the copy, and move to the point `after`."""
        # Below, the CRC ties it to this file.
        kind, stored = compress(record.kind, record.payload) if is_compressed else (record.kind, record.payload)
        encoded = encode_record(self.point.sequence, kind, 0, record.index, record.term, stored)
        self._file.write(encoded, self.offset)
        if self.index.due(self.offset):
            self.index.note(record.term, first_timestamp(_SOURCE, record), self.offset, self.point.lsn)
        self.offset += len(encoded)
        self.point = after


def _own_records(disk: Disk, path: str, sequence: int) -> Iterator[Record]:
    """Yield the sound records with events of a file, which may be missing."""
    try:
        with reading(path):
            file = disk.open(path)
    except FileNotFoundError, CorruptData:
        return
    with closing(file):
        yield from (record for record in sound_records(file, path, sequence) if record.kind != KIND_HEADER)


# ---- opening a damaged log ------------------------------------------------------------------------------------------


def derive_header(disk: Disk, path: str, sequence: int, previous: Segment | None) -> SegmentHeader | None:
    """Compute a lost header from the `previous` segment, or from the start of history. Return None if neither fits."""
    point: SegmentHeader | None = SegmentHeader(FORMAT_VERSION, sequence, 1, 0, GENESIS_HASH, 0, 0, FIRST_LSN)
    if previous is not None:
        point = replace(previous.header, sequence=sequence, is_cut=False, judged_through=0)
        for record in _own_records(disk, previous.path, previous.header.sequence):
            point = point and advance(point, record)  # None from the first gap on

    # The previous segment may lack its last records, so the first record confirms the result if there is one.
    first = next(_own_records(disk, path, sequence), None)
    if first is None:
        return point if previous is not None else None
    return point if point is not None and advance(point, first) is not None else None


def end_segment_at(file: DiskFile, segment: Segment, durable: Snapshot, index: SparseIndex) -> int:
    """Durably cut the records after the event of `durable` off a damaged segment, and return the file's size.

    The records between the last damage and that event are added to `index`, so that they stay readable. Their LSNs are
    counted backward from the event. Raises OSError.
    """
    # `run` indexes the records since the last damage, with LSNs relative to the first of them. `position` is that of
    # the last complete event.
    run, run_bytes, end, position = SparseIndex(), 0, 0, 0
    for record in sound_records(file, segment.path, segment.header.sequence):
        if record.kind == KIND_HEADER:
            continue
        # The next segment begins after the durable event, and the later ones are computed again.
        if record.term > durable.position:
            file.truncate(record.offset)
            break

        # The size of what is lost in a gap is unknown, so the records before it cannot be given LSNs from the end.
        if record.offset != end:
            run, run_bytes = SparseIndex(), 0
        if run.due(record.offset):
            run.note(record.term, first_timestamp(segment.path, record), record.offset, run_bytes)
        run_bytes, end = run_bytes + len(record.payload), record.end
        position = record.term + count_events(segment.path, record) - 1
        if record.kind in OPEN_KINDS:
            position -= 1
    file.fsync()

    # Only if the run reaches the durable event is the LSN at its end known.
    if position == durable.position:
        index.extend(run, durable.lsn - run_bytes)
    return file.size()
