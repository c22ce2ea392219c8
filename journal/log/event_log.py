"""The event log: every committed transaction in order, in checksummed and hash-chained files.

    apply ──append──▶ segment (page cache) ──▶ readers, at any retained position, concurrently with appends
                          └── fsynced in the background, and always before the Raft log is compacted

Recent commits are durable in the Raft log, so an append needs no fsync. After a crash, the event log is truncated to
its last complete record, and the missing events are adjudicated again from the Raft log, with the same result. One
record holds the events of one Raft entry and carries that entry's index. A record is atomic, and the last one
determines where to resume. A large transaction uses one record per part. If its last part is missing, its other parts
are truncated.

Every event carries a SHA-256 hash over the previous hash and its own body (`journal.event.chain_hash`). A record's CRC
detects damage cheaply on every read. The hash chain, which `verify` checks, proves that no event was replaced, omitted
or reordered. Positions are contiguous.

**LSNs.** PostgreSQL clients identify log locations by byte offset. An event's LSN is `FIRST_LSN` plus the encoded size
of all earlier events. The hash chain covers these bytes, so an LSN is the same on every member, never changes, and does
not depend on how events are grouped into records and segments. The difference between two LSNs is the number of bytes
that a consumer has to read. An event has more bytes than writes, so each of its changes can have its own LSN. After a
restore, every LSN that this class takes or returns includes the timeline's offset (`journal.log.timelines`). The LSNs
stored in files do not.

**Lookup by position.** Each segment's first position is in its header and in memory. Within a segment, a sparse index
(one entry per 64 KiB) gives the start of a short scan. The index of a finished segment is stored in a separate file and
loaded on demand. If it is missing or damaged, it is rebuilt from the segment. An intact index file is always correct,
because that of a segment that is opened for appending has only a copy of its header.

**Damage** fails only the reader that meets it, with `DamagedHistory`. Opening reads only the headers and the newest
segment. If that one ends before a position that is known to be durable, the log continues at that position in a new
segment, and the gap is repaired like any other damage (`journal.log.event_repair`).

Cost: about 3 µs for a small event (1.2 to encode, 0.6 to hash, plus its share of the record and the write), and 1 ms
per MiB for large ones.
"""

from __future__ import annotations

import contextlib
import errno
import logging
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import Literal, NamedTuple

import msgspec

from journal.configuration import Configuration
from journal.disk_files import DISK_FULL, fatal_io, reading, remove_durably, write_file
from journal.environment import Disk
from journal.errors import CorruptData, DamagedHistory, NodeFatal
from journal.event import (
    GENESIS_HASH,
    ChainEnd,
    Event,
    EventHead,
    chain_events,
    chain_hash,
    decode_event,
    decode_event_head,
    decode_writes,
    encode_event_body,
)
from journal.invariants import Check, checked_by
from journal.log.committed_ids import CommittedIds
from journal.log.compression import compress
from journal.log.event_records import (
    EVENT_PREFIX_BYTES,
    KIND_EVENTS,
    KIND_HEADER,
    OPEN_KINDS,
    bodies_of,
    count_events,
    events_of,
    first_timestamp,
    kind_of_part,
)
from journal.log.event_repair import derive_header, end_segment_at
from journal.log.event_segments import (
    CUT_NAME,
    FORMAT_VERSION,
    REPAIR_NAME,
    EventCut,
    EventSegments,
    RetentionPoint,
    Segment,
    SegmentHeader,
    decode_header,
    encode_header,
)
from journal.log.event_segments import FIRST_LSN as FIRST_LSN
from journal.log.segment import (
    OVERHEAD_BYTES,
    READ_BYTES_DEFAULT,
    Record,
    clean_tail,
    create_segment,
    encode_record,
    preallocated_bytes,
    scan,
    segment_sequences,
    sound_records,
)
from journal.log.snapshot import NOTHING, Snapshot
from journal.log.sparse_index import STEP_BYTES, ScanStart, SparseIndex
from journal.log.timelines import Timelines, load_timelines, save_timelines

logger = logging.getLogger(__name__)

SEGMENT_BYTES_DEFAULT = 64 << 20

_SPARE_NAME = "events-spare.tmp"
_HEADER_READ_BYTES = 4096
_BEYOND_ALL_POSITIONS = 1 << 63


Part = tuple[Event, bytes]
"""(one part of a large event without its writes, the encoded writes)"""


class _QueuedEvent(NamedTuple):
    """A large event that waits to be appended: its position, a reader of all its parts, and the unwritten ones."""

    position: int
    read_parts: Callable[[], Iterator[Part]]
    unwritten: Iterator[Part]


class RecordBoundary(NamedTuple):
    """A record boundary: segment number, offset in the segment, and LSN. It stays valid while the log is open."""

    sequence: int
    offset: int
    lsn: int


class LocatedRecord(NamedTuple):
    """A record, its last position, whether the record completes that event, and the boundary after the record."""

    record: Record
    last: int
    is_complete: bool
    place: RecordBoundary

    def events(self, source: str = "event log") -> list[LocatedEvent]:
        """Decode the record's events. Raises CorruptData, whose message names `source`."""
        # `place` is the boundary after the record, and LSNs count exactly the bytes of the payloads.
        lsn = self.place.lsn - len(self.record.payload)
        events = []
        for own, body in bodies_of(source, self.record):
            end = lsn + EVENT_PREFIX_BYTES + len(body)
            events.append(LocatedEvent(decode_event(body, b"", own), lsn, end))
            lsn = end
        return events


class LocatedEvent(NamedTuple):
    """An event or event part, with the LSN of its first byte and the LSN just past its last byte."""

    event: Event
    lsn: int
    end_lsn: int


class EventPlace(NamedTuple):
    """An event's position, commit timestamp (0 for the event that comes next) and first LSN."""

    position: int
    commit_ts: int
    lsn: int


LookupKey = Literal["position", "lsn", "time"]


class EventLog:
    """The event log stored in a directory.

    Args:
        compressed: Whether to compress large records when writing. Compressed records can always be read.
        durable: A point that the log has reached durably.
        before_truncation: Called before anything is cut off the end, with the Raft index after which entries must be
            applied again. It may raise, which leaves the segments as they are.
        is_strict: Raise CorruptData for a damaged header or end, instead of preparing its repair.

    Attributes:
        files: The segments.
        position, commit_ts, hash: The values of the last complete event.
        raft_index: The last Raft entry whose events are all in this log. Entries without events are not recorded, so a
            restart may adjudicate some of them again, which has no effect.
        timelines: The restores that led to this log.
        committed_ids: Cache for transaction status lookups.
        large_behind: Number of large events queued for `write_behind`.
        on_append: Callback that receives newly appended events, so that a change stream does not have to read them from
            disk. For large events and events received from a feed, the list is empty and the stream must read them.

    Raises:
        CorruptData, UnknownFormat: The existing files cannot be loaded.
    """

    is_remote = False

    def __init__(
        self,
        disk: Disk,
        directory: str,
        *,
        segment_bytes: int = SEGMENT_BYTES_DEFAULT,
        compressed: bool = False,
        durable: Snapshot = NOTHING,
        before_truncation: Callable[[int], None] = lambda raft_index: None,
        is_strict: bool = False,
    ) -> None:
        self._disk = disk
        self._is_strict = is_strict
        self._compressed = compressed
        self._directory = directory
        self._segment_bytes = segment_bytes
        self.files = EventSegments(disk, directory)
        self._segments = self.files.all

        # What is not durable yet, or not even written.
        self._dirty = False
        self._behind: deque[tuple[int, list[Event] | _QueuedEvent]] = deque()  # (Raft index, events), in order
        self.large_behind = 0
        self._reserved = 0  # an upper bound on the bytes that `reserve` has promised and that are not written yet
        self._spare = f"{directory}/{_SPARE_NAME}"
        self._has_spare = False

        # The end of the log. Parts of an incomplete event advance only `_part_hash`, `_open_part` and `_lsn`.
        self.position = 0
        self.commit_ts = 0
        self.hash = GENESIS_HASH
        self.raft_index = 0
        self._part_hash = GENESIS_HASH
        self._open_part = 0
        self._lsn = FIRST_LSN  # end of all written data, including parts of an incomplete event
        self._complete_lsn = FIRST_LSN

        self.on_append: Callable[[list[LocatedEvent]], None] | None = None
        self.committed_ids = CommittedIds(self.transaction_ids)

        disk.make_directory(directory)
        self.timelines = load_timelines(disk, directory)
        self._lsn_offset = self.timelines.offset
        self._open(durable, before_truncation)

    def set_timelines(self, timelines: Timelines) -> None:
        """Record the timelines durably: in a restore, or on a new member before its first event. Raises OSError."""
        save_timelines(self._disk, self._directory, timelines)
        self.timelines, self._lsn_offset = timelines, timelines.offset

    # ---- appending --------------------------------------------------------------------------------------------------

    def _assert_is_next(self, raft_index: int, position: int) -> None:
        """Assert that an event directly follows those that are written or queued, and comes from a later entry."""
        last_index, last_position = self.raft_index, self.position
        if self._behind:
            last_index, queued = self._behind[-1]
            last_position = queued[-1].position if isinstance(queued, list) else queued.position
        assert raft_index > last_index, "each Raft entry is applied once, in order"
        assert position == last_position + 1, "positions are contiguous"

    def _check_append_later(self, raft_index: int, events: list[Event]) -> Check:
        self._assert_is_next(raft_index, events[0].position)
        assert events[0].commit_ts > self.commit_ts, "commit timestamps increase"
        yield

    @checked_by(_check_append_later)
    def append_later(self, raft_index: int, events: list[Event]) -> None:
        """Queue the events of one Raft entry, to be appended by `write_behind` or before the next read.

        The events are already durable in the Raft log, so COMMIT can be acknowledged before they are appended.
        """
        self._behind.append((raft_index, events))

    def append_parts_later(self, raft_index: int, position: int, parts: Callable[[], Iterator[Part]]) -> None:
        """Queue the parts of one large event, to be appended by `write_behind` or before the next read.

        The Raft entries that `parts` reads must not be compacted until the event has been appended.
        """
        self._assert_is_next(raft_index, position)
        self._behind.append((raft_index, _QueuedEvent(position, parts, parts())))
        self.large_behind += 1

    def write_behind(self) -> None:
        """Append all queued events. Raises NodeFatal if a write fails, after which the log must be reopened."""
        while self._behind:
            self._write_next()

    def write_some(self) -> bool:
        """Append queued events for a few milliseconds, and return True if more remain."""
        # Small events are quick, so all up to the next large one are written. Of that, one part is enough for a step.
        behind = self._behind
        while behind and isinstance(behind[0][1], list):
            self._write_next()
        if behind:
            self._write_next()
        return bool(behind)

    def _write_next(self) -> None:
        """Append the next queued list of events, or the next part of a large event."""
        raft_index, events = self._behind[0]
        if isinstance(events, list):
            self.append(raft_index, events)
        else:
            event, packed = next(events.unwritten)
            self._append_part(raft_index, event, packed)
            if event.more:
                return  # the event stays in the queue until its last part
            self.large_behind -= 1
        self._behind.popleft()

    def _check_append(self, raft_index: int, events: list[Event]) -> Check:
        previous_hash, lsn = self.hash, self._lsn
        yield
        assert (events[0].previous_hash, events[-1].hash) == (previous_hash, self.hash), "the hash chain continues"
        assert lsn < self._lsn == self._complete_lsn, "the log ends with a complete event"
        assert self._segments[-1].end <= self._segments[-1].size, "records stay within the allocated space"

    @checked_by(_check_append)
    def append(self, raft_index: int, events: list[Event]) -> None:
        """Append the events of one Raft entry and set their hashes. They are durable only after `fsync`."""
        pieces = chain_events(self.hash, events)
        first, last = events[0], events[-1]
        if first.position != self.position + 1 or last.position != self.position + len(events) or self._open_part:
            raise NodeFatal(f"event log: position {first.position} does not follow {self.position}")

        # The end of the log moves only after the write has succeeded.
        lsn = self._lsn + self._lsn_offset
        self._write(KIND_EVENTS, raft_index, first.position, first.commit_ts, b"".join(pieces))
        self.hash = self._part_hash = last.hash
        self.position = last.position
        self.commit_ts = last.commit_ts
        self.raft_index = raft_index
        self._complete_lsn = self._lsn

        # `pieces` has the length, the hash and the body of each event, so every third is a body.
        if self.on_append is not None:
            located = []
            for event, body in zip(events, pieces[2::3], strict=True):
                end = lsn + EVENT_PREFIX_BYTES + len(body)
                located.append(LocatedEvent(event, lsn, end))
                lsn = end
            self.on_append(located)

    def append_part(self, raft_index: int, event: Event, packed: bytes) -> None:
        """Append one part of a large event and set its hashes. `packed` holds the part's encoded writes."""
        self.write_behind()
        self._append_part(raft_index, event, packed)

    def _append_part(self, raft_index: int, event: Event, packed: bytes) -> None:
        if event.position != self.position + 1 or event.part != self._open_part:
            raise NodeFatal(f"event log: part {event.part} of position {event.position} is out of sequence")

        # The writes stay encoded as they were in the fragment, so a large transaction is not decoded for the log.
        body = encode_event_body(event, msgspec.Raw(packed))
        event.previous_hash = self._part_hash
        event.hash = chain_hash(self._part_hash, body)
        payload = b"".join((len(body).to_bytes(4, "little"), event.hash, body))
        self._write(kind_of_part(event, packed), raft_index, event.position, event.commit_ts, payload)

        self._advance(raft_index, event)

    def _advance(self, raft_index: int, last: Event) -> None:
        """Move the end of the log past a part or a received record that has been written, and ends with `last`."""
        self._part_hash = last.hash

        # Readers see an event only once it is complete, and recovery would remove its parts before then.
        self._open_part = last.part + 1 if last.more else 0
        if not last.more:
            self.position, self.commit_ts, self.hash = last.position, last.commit_ts, last.hash
            self.raft_index = raft_index
            self._complete_lsn = self._lsn
            if self.on_append is not None:
                self.on_append([])

    def reserve(self, size: int) -> bool:
        """Reserve space for records totaling `size` bytes. Return False if the disk is full.

        Hot path: COMMIT waits for this call, so it writes queued events only if the segment might be too small for all
        outstanding reservations.
        """
        # Writes do not reduce the total, which keeps them cheap. It is corrected below, when it no longer fits.
        self._reserved += size
        if self._has_room():
            return True

        if self.large_behind:  # writing all of it would take too long, so rely on the next segment
            if not self._make_spare():
                return False
            self._write_next()  # the writer pays for a step, so that the queue does not grow without end
            return True

        # With nothing queued, only this reservation is outstanding, and it may fit after all.
        self.write_behind()
        self._reserved = size
        if self._has_room():
            return True

        # Allocate the next segment now, while a full disk can still be reported as a verdict.
        try:
            self._roll(size)
        except OSError as error:
            if error.errno in DISK_FULL:
                return False
            raise NodeFatal(f"event log: cannot create a segment in {self._directory}: {error}") from error
        return True

    def _make_spare(self) -> bool:
        """Preallocate the next segment's file for a large event, at full size. Return False if the disk is full."""
        if self._has_spare:
            return True

        try:
            file = self._disk.open(self._spare, create=True)
            try:
                file.allocate(self._segment_bytes)
            finally:
                file.close()
        except OSError as error:
            # A partly allocated file would take the last free space, and the next start would take it for a spare.
            with contextlib.suppress(FileNotFoundError):
                self._disk.remove(self._spare)
            if error.errno in DISK_FULL:
                return False
            raise NodeFatal(f"event log: cannot create {self._spare}: {error}") from error
        self._has_spare = True
        return True

    def _has_room(self) -> bool:
        return self._segments[-1].end + self._reserved <= self._segments[-1].size

    @property
    def open_part(self) -> int:
        """Return the number of parts of the next, incomplete event that have been appended."""
        return self._open_part

    @property
    def dirty(self) -> bool:
        """Check whether anything was appended since the last `fsync` began."""
        return self._dirty

    def fsync(self) -> int:
        """Make all appended events durable and return their last Raft index. May run in another thread."""
        # Appends continue during the fsync and are not covered by it, so the state is taken before it begins.
        raft_index = self.raft_index
        active = self._segments[-1]
        self._dirty = False
        with fatal_io(f"event log: cannot fsync {active.path}"):
            self.files.open(active).fsync()
        return raft_index

    def close(self) -> None:
        """Write the queued events, fsync, and close the log."""
        self.write_behind()
        self.fsync()
        self.abandon()

    def abandon(self) -> None:
        """Close without writing anything."""
        self.files.close()

    # ---- reading ----------------------------------------------------------------------------------------------------

    @property
    def first_position(self) -> int:
        """Return the oldest retained position."""
        return self._segments[0].header.next_position

    @property
    def beginning(self) -> SegmentHeader:
        """Return the header of the oldest segment, which describes the state before the oldest retained event."""
        return self._segments[0].header

    @property
    def retained_after(self) -> int:
        """Return the commit timestamp of the last removed event. All later events are retained."""
        return self._segments[0].header.previous_ts

    @property
    def file_bytes(self) -> int:
        """Return the size of the segments, without the unused end of the newest."""
        return sum([segment.end for segment in self._segments])

    def beginnings(self) -> list[RetentionPoint]:
        """Return the points up to which old segments can be removed, oldest first. The newest segments are kept."""
        return [each._replace(lsn=each.lsn + self._lsn_offset) for each in self.files.beginnings()]

    def segment_ends(self, lsn: int) -> list[RetentionPoint]:
        """Return the points at which a removal or a cut frees another segment, until one is at or after `lsn`."""
        points: list[RetentionPoint] = []
        for header in [segment.header for segment in self._segments[1:]]:
            if points and points[-1].lsn >= lsn:
                break

            position = header.next_position
            if not header.open_part:
                # The previous segment ends with a complete event. It frees nothing if no event precedes this one.
                if position > self.first_position:
                    points.append(RetentionPoint(position - 1, header.previous_ts, header.lsn + self._lsn_offset))
            elif (points[-1].position if points else 0) < position <= self.position:
                # The segment begins within a large event, so the previous one can go only with a cut after that event.
                own, following = self.find("position", position), self.find("position", position + 1)
                points.append(RetentionPoint(position, own.commit_ts, following.lsn))
        return points

    def remove_before(self, beginning: RetentionPoint) -> None:
        """Remove the segments before `beginning`, which must come from `beginnings`.

        The caller must retain every event that the adjudicator may need, based on the durable state
        (`journal.runtime.compaction`).

        Raises:
            NodeFatal: A disk operation failed.
        """
        self.files.remove_before(beginning._replace(lsn=beginning.lsn - self._lsn_offset))

    def cut_before(self, commit_ts: int) -> EventCut | None:
        """Return the record boundary after the last event before `commit_ts` (µs), or None if none is retained."""
        # `first` is the first event at or after `commit_ts`.
        first = self.find("time", commit_ts - 1)
        if first.position <= self.first_position:
            return None

        # Find the record that completes the event before it. Starting by LSN skips the other parts of a large event.
        near = self.boundary_near(first.lsn - 1)
        found = next(each for each in self.records(first.position - 1, near) if each.is_complete)

        # The new header describes the log after that record. Like every file, it has the LSN without the offset.
        last_hash, last_body = list(bodies_of(self._directory, found.record))[-1]
        last_ts = decode_event_head(last_body).commit_ts
        sequence, offset, lsn = found.place
        header = SegmentHeader(
            FORMAT_VERSION,
            sequence,
            next_position=found.last + 1,
            previous_ts=last_ts,
            previous_hash=last_hash,
            raft_index=found.record.index,
            open_part=0,
            lsn=lsn - self._lsn_offset,
            is_cut=True,
        )
        return EventCut(RetentionPoint(found.last, last_ts, lsn), header, offset, self.files.repairs_count)

    def begin_cut(self, cut: EventCut) -> Callable[[], None]:
        """Finish the segment of a cut, and return the slow part of the work, which may run in another thread.

        `end_cut` then removes the events. No others may be removed in between. Both steps raise OSError, for example if
        the disk is full, and the log stays usable.
        """
        # A repair may have moved the records, so the cut's offset may no longer be a boundary.
        if cut.repairs_count != self.files.repairs_count:
            raise OSError(errno.EAGAIN, "a segment of the event log has just been repaired")

        # The copy would miss whatever is appended to the segment in the meantime.
        self.finish_segment(cut.header.sequence)
        return partial(self.files.copy_after, cut)

    def finish_segment(self, sequence: int) -> None:
        """Start a new segment if the one with this number is the newest. Raises OSError."""
        if sequence == self._segments[-1].header.sequence:
            self._roll(self._reserved)

    def end_cut(self, cut: EventCut) -> None:
        """Remove the events before a cut, under the same conditions as `remove_before`. Raises NodeFatal."""
        self.files.replace_with_copy(cut)

    def read(self, position: int) -> Iterator[Event]:
        """Yield the events from `position` to the current end of the log.

        Large events are yielded part by part. Only one record is held in memory at a time.

        Raises:
            IndexError: The position is not retained.
        """
        segments = self._segments_from(position)
        last = self.position  # the parts of an incomplete event, and whatever is appended meanwhile, are left out

        # A record does not store the hash before its first event. The scan therefore begins before `position`, or at
        # the start of a segment, whose header has that hash.
        previous = b""
        for segment in segments:
            for record in self.files.records(segment, self.files.index(segment).before_position(position)):
                if record.term == segment.header.next_position:
                    previous = previous or segment.header.previous_hash
                for event in events_of(segment.path, record, previous):
                    if event.position > last:
                        return
                    previous = event.hash
                    if event.position >= position:
                        yield event

    def replay(self, position: int) -> Iterator[Event]:
        """Yield the same events as `read`. If all are still queued, they stay so, and have no hashes."""
        if position <= self.position:
            yield from self.read(position)
            return

        # The queued events are read where they are, because writing a large one would take long. The queue is copied,
        # since it changes while the caller iterates.
        for _, queued in self._behind.copy():
            if isinstance(queued, list):
                yield from [event for event in queued if event.position >= position]
            elif queued.position >= position:
                for event, packed in queued.read_parts():
                    event.writes = decode_writes(packed)
                    yield event

    def records(
        self, position: int, after: RecordBoundary | None = None, *, read_bytes: int = READ_BYTES_DEFAULT
    ) -> Iterator[LocatedRecord]:
        """Yield the records that a feed sends, from the one containing `position` to the current end.

        Args:
            after: Resume where an earlier iteration stopped, without searching or reading anything twice.
            read_bytes: Number of bytes to read at a time.

        Raises:
            IndexError: The position is not retained.
        """
        segments = self._segments_from(position)
        if after is not None and after.lsn < self.first_lsn:
            after = None  # it may be in the padding of a cut

        for segment in segments:
            sequence = segment.header.sequence
            if after is None:
                start = self.files.index(segment).before_position(position)
            elif sequence < after.sequence:
                continue
            elif sequence == after.sequence:
                start = ScanStart(after.offset, after.lsn - self._lsn_offset)
            else:
                start = None  # a later segment is read from its beginning

            # Records do not store their LSN, so it is counted from the start of the scan. Their `term` field holds the
            # position of their first event.
            lsn = (start.lsn if start is not None else segment.header.lsn) + self._lsn_offset
            for record in self.files.records(segment, start, read_bytes):
                lsn += len(record.payload)
                last = record.term + count_events(segment.path, record) - 1
                if last >= position:
                    yield LocatedRecord(
                        record, last, record.kind not in OPEN_KINDS, RecordBoundary(sequence, record.end, lsn)
                    )

    def _segments_from(self, position: int) -> list[Segment]:
        """Write the queued events, and return the segments from the one in which `position` begins."""
        self.write_behind()
        if position < self.first_position:
            raise IndexError(f"position {position} is not retained; the oldest is {self.first_position}")

        # A segment that begins within a large event does not have the start of that event, only of the next.
        place = max(
            place
            for place, segment in enumerate(self._segments)
            if segment.header.next_position + bool(segment.header.open_part) <= position or place == 0
        )
        return self._segments[place:]

    @property
    def lsn(self) -> int:
        """Write the queued events and return the LSN just past the last complete event."""
        self.write_behind()
        return self._complete_lsn + self._lsn_offset

    @property
    def written_lsn(self) -> int:
        """Return the LSN just past the last complete event written so far, ignoring queued events."""
        return self._complete_lsn + self._lsn_offset

    @property
    def first_lsn(self) -> int:
        """Return the LSN of the oldest retained event."""
        return self._segments[0].header.lsn + self._lsn_offset

    @property
    def end(self) -> ChainEnd:
        """Return the end of the complete events written so far, ignoring queued events."""
        return ChainEnd(self.position, self._complete_lsn, self.hash)

    def snapshot(self, raft_index: int, configuration: Configuration, staged_from: int = 0) -> Snapshot:
        """Return a Raft snapshot that says that the events written so far are those up to the entry `raft_index`."""
        return Snapshot(
            NOTHING.version,
            raft_index,
            self.position,
            self.commit_ts,
            self.hash,
            members=[member.name for member in configuration.members],
            configuration=configuration,
            lsn=self._complete_lsn,  # without the timeline's offset, and without the parts of an incomplete event
            staged_from=staged_from,
        )

    def contains(self, end: ChainEnd) -> bool | None:
        """Check whether another log, which ends at `end`, is a prefix of this one. Raises DamagedHistory.

        Return None if this log has not written that position yet, or no longer retains it.
        """
        if not end.position:
            return True  # an empty log is a prefix of any other
        if not self.first_position - 1 <= end.position <= self.position:
            return None

        # Equal hashes imply equal histories. Those at both ends of this log are in memory.
        if end.position == self.position:
            return end.hash == self.hash
        if end.position == self.first_position - 1:
            return end.hash == self.beginning.previous_hash

        # Look for the hash in the record where the other log ends. The search is by LSN, because one by position would
        # read all parts of a large event.
        near = self.boundary_near(end.lsn + self._lsn_offset - 1)
        segment = next(each for each in self._segments if each.header.sequence == near.sequence)
        lsn = near.lsn - self._lsn_offset
        for record in self.files.records(segment, ScanStart(near.offset, lsn), 2 * STEP_BYTES):
            lsn += len(record.payload)
            if lsn >= end.lsn:
                return any(own == end.hash for own, _ in bodies_of(segment.path, record))
        return False

    def boundary_near(self, lsn: int) -> RecordBoundary:
        """Return a record boundary at or shortly before `lsn`, or the oldest one if `lsn` is not retained."""
        lsn -= self._lsn_offset  # the files have LSNs without the timeline's offset
        first_lsns = [each.header.lsn for each in self._segments]
        segment = self._segments[max(0, bisect_right(first_lsns, lsn) - 1)]
        start = self.files.index(segment).before_lsn(lsn) or ScanStart(0, segment.header.lsn)
        return RecordBoundary(segment.header.sequence, start.offset, start.lsn + self._lsn_offset)

    def find(self, key: LookupKey, value: int) -> EventPlace:
        """Return the place of the first retained event that is not before `value`, or else that of the next event.

        Args:
            key: What `value` is. "position"; "lsn", which finds the event or event part that contains it; or "time",
                which finds the first event committed after this timestamp (µs since the Unix epoch).
        """
        end_lsn = self.lsn  # this writes the queued events, so it comes before `position` is read
        end = EventPlace(self.position + 1, 0, end_lsn)

        # Every search becomes one for a position and an LSN, of which the unused one is 0 and matches any event.
        if key == "time":
            value = next((head.position for head in self.heads(value) if head.commit_ts > value), end.position)
        position, lsn = (0, value) if key == "lsn" else (value, 0)
        if position >= end.position or lsn >= end.lsn:
            return end

        # The index leads to within one step of the event, so small reads suffice.
        after = self.boundary_near(lsn) if key == "lsn" else None
        for found in self.records(max(position, self.first_position), after, read_bytes=2 * STEP_BYTES):
            own_lsn = found.place.lsn - len(found.record.payload)
            first_position = found.record.term
            for own_position, (_, body) in enumerate(bodies_of(self._directory, found.record), first_position):
                next_lsn = own_lsn + EVENT_PREFIX_BYTES + len(body)
                if own_position >= position and next_lsn > lsn:
                    return EventPlace(own_position, decode_event_head(body).commit_ts, own_lsn)
                own_lsn = next_lsn
        return end

    def heads(self, after_ts: int) -> Iterator[EventHead]:
        """Yield the leading fields of each event or part of a large event, without decoding its writes.

        Iteration starts at or shortly before the first event whose commit timestamp (µs) is after `after_ts`.
        """
        for path, record in self._records_after(after_ts, None):
            for _, body in bodies_of(path, record):
                yield decode_event_head(body)

    def append_record(self, source: str, kind: int, raft_index: int, payload: bytes) -> list[Event]:
        """Verify that a record from another event log continues this log, append it, and return its events.

        Args:
            source: Description of the sender, for error messages.

        Raises:
            CorruptData: The record does not continue this log. Nothing was appended.
        """
        self.write_behind()
        record = Record(offset=0, kind=kind, batch=0, index=raft_index, term=self.position + 1, payload=payload)

        # Check every event before anything is written. The sender may be damaged, or have another history.
        events: list[Event] = []
        previous = self._part_hash
        position, commit_ts, part = self.position, self.commit_ts, self._open_part
        has_whole_events = kind == KIND_EVENTS  # any other record has one part of a large event
        for own, body in bodies_of(source, record):
            if chain_hash(previous, body) != own:
                raise CorruptData(f"{source} breaks the hash chain after position {position}")
            event = decode_event(body, previous, own)
            if event.position != position + 1 or event.part != part or (has_whole_events and (part or event.more)):
                raise CorruptData(f"{source} sent position {event.position} part {event.part} after {position}")
            if part == 0 and event.commit_ts <= commit_ts:  # all parts of an event have the same timestamp
                raise CorruptData(f"{source}: commit timestamp {event.commit_ts} does not increase")
            previous, commit_ts = own, event.commit_ts
            if has_whole_events:
                position += 1
            events.append(event)

        # The hash chain does not cover the kind, by which recovery recognizes an incomplete event.
        if not events or (kind in OPEN_KINDS) != events[-1].more:
            raise CorruptData(f"{source}: the content of a record does not match its kind {kind}")

        self._write(kind, raft_index, events[0].position, events[0].commit_ts, payload)
        self._advance(raft_index, events[-1])
        return events

    def history(self, after_ts: int, through_ts: int) -> Iterator[Event]:
        """Yield the events with after_ts < commit_ts <= through_ts in order, to reload the adjudicator's state."""
        for path, record in self._records_after(after_ts, through_ts):
            for event in events_of(path, record, b""):
                # An event beyond `self.position` is incomplete.
                if event.commit_ts > through_ts or event.position > self.position:
                    return
                if event.commit_ts > after_ts:
                    yield event
                if event.commit_ts == through_ts and not event.more:
                    return  # the next record may be the damaged one that the caller wants to compute

    def transaction_ids(self, after_ts: int, through_ts: int) -> Iterator[tuple[int, int]]:
        """Yield (commit_ts, txid) for the events with after_ts < commit_ts <= through_ts, without decoding writes.

        A large event is yielded once for each of its parts.
        """
        for event in self.heads(after_ts):
            if event.commit_ts > through_ts or event.position > self.position:
                return
            if event.commit_ts > after_ts:
                yield event.commit_ts, event.txid

    def _records_after(self, after_ts: int, through_ts: int | None) -> Iterator[tuple[str, Record]]:
        """Yield (path, record) from at or shortly before the first event after `after_ts` to the end of the log."""
        if through_ts is None or through_ts > self.commit_ts:  # the caller needs queued events
            self.write_behind()

        # Begin in the last segment that starts at or before that time, or in the one where its first event began.
        place = max(0, bisect_right([each.header.previous_ts for each in self._segments], after_ts) - 1)
        while place and self._segments[place].header.open_part:
            place -= 1
        for segment in self._segments[place:]:
            for record in self.files.records(segment, self.files.index(segment).before_time(after_ts)):
                yield segment.path, record

    def verify(self) -> Iterator[int]:
        """Verify every event's CRC, position, timestamp and hash, yielding the position of each complete event.

        Raises:
            CorruptData: A check failed.
        """
        try:
            for event in self.verified_events():
                if not event.more:
                    yield event.position
        except DamagedHistory as error:
            # To the caller, an unreadable record is one more failed check.
            raise CorruptData(str(error)) from error

    def verified_events(self) -> Iterator[Event]:
        """Yield every event after verifying its CRC, position, timestamp and hash chain link.

        Events appended during the iteration may be omitted.

        Raises:
            DamagedHistory: A record cannot be read.
            CorruptData: Another check failed. The message gives the file, the offset and the problem.
        """
        self.write_behind()
        end_position, end_hash = self.position, self.hash

        # The first header is taken on trust, because the events before it are gone.
        head = self._segments[0].header
        previous, position, commit_ts, part = head.previous_hash, head.next_position - 1, head.previous_ts, 0
        for segment in self._segments.copy():
            header = segment.header
            if header.previous_hash != previous or header.next_position != position + 1 or header.open_part != part:
                raise CorruptData(f"{segment.path} at offset 0: does not continue the chain at position {position}")

            for record in self.files.records(segment, None):
                if (position, previous) == (end_position, end_hash):
                    return
                where = f"{segment.path} at offset {record.offset}"
                for own, body in bodies_of(segment.path, record):
                    if chain_hash(previous, body) != own:
                        raise CorruptData(f"{where}: hash chain broken after position {position}")
                    event = decode_event(body, previous, own)
                    if event.position != position + 1 or event.part != part:
                        raise CorruptData(f"{where}: position {event.position} part {event.part} after {position}")
                    if part == 0 and event.commit_ts <= commit_ts:
                        raise CorruptData(f"{where}: commit timestamp {event.commit_ts} does not increase")

                    previous, commit_ts = own, event.commit_ts
                    if event.more:
                        part = event.part + 1
                    else:
                        position, part = position + 1, 0
                    yield event

        # A log that has lost its last records passes every other check.
        if (position, previous) != (end_position, end_hash):
            raise CorruptData(f"{self._segments[-1].path}: ends at position {position}, not {end_position}")

    # ---- internals --------------------------------------------------------------------------------------------------

    def _write(self, kind: int, raft_index: int, position: int, commit_ts: int, payload: bytes) -> None:
        """Write one record, whose first event has this position and timestamp, without an fsync. Hot path."""
        active = self._segments[-1]
        stored = payload
        if self._compressed:
            kind, stored = compress(kind, payload)

        # The events have committed, so a full disk is fatal here. `reserve` normally prevents that.
        if active.end + len(stored) + OVERHEAD_BYTES > active.size:
            with fatal_io(f"event log: cannot create a segment in {self._directory}"):
                self._roll(len(stored) + OVERHEAD_BYTES)
            active = self._segments[-1]

        # The record's fields for a Raft index and a term hold the Raft index and the position. Its fsync counter is
        # always 0, because any doubtful end of this log is computed again from the Raft log.
        record = encode_record(active.header.sequence, kind, 0, raft_index, position, stored)
        try:
            self.files.open(active).write(record, active.end)
        except OSError as error:
            raise NodeFatal(f"event log: cannot write {active.path}: {error}") from error

        self.files.active_index.note(position, commit_ts, active.end, self._lsn)
        active.end += len(record)
        self._lsn += len(payload)  # LSNs count uncompressed bytes, so that they are the same on every member
        self._dirty = True

    def _roll(self, size: int) -> None:
        """Start a new segment. The finished one is fsynced first, so that only the newest can have a torn write."""
        active = self._segments[-1]
        with fatal_io(f"event log: cannot fsync {active.path}"):
            self.files.open(active).fsync()
        self.files.save_index(active, self.files.active_index)
        self._create_segment(active.header.sequence + 1, size)

    def _create_segment(self, sequence: int, size: int) -> None:
        """Durably start a segment at the present end of the log, with room for `size` bytes. Raises OSError."""
        path = self.files.path(sequence)
        header = SegmentHeader(
            FORMAT_VERSION,
            sequence,
            self.position + 1,
            self.commit_ts,
            self._part_hash,
            self.raft_index,
            self._open_part,
            self._lsn,
        )
        record = encode_header(header)
        size = max(preallocated_bytes(sequence, self._segment_bytes), size + len(record) + OVERHEAD_BYTES)

        spare = self._spare if self._has_spare else ""
        self._has_spare = False  # consumed even if creation fails
        file = create_segment(self._disk, path, size, record, spare=spare)
        self.files.add(Segment(path, header, len(record), file.size()), file)  # a spare may be larger than `size`

    # ---- opening ----------------------------------------------------------------------------------------------------

    def _open(self, durable: Snapshot, before_truncation: Callable[[int], None]) -> None:
        """Load the segments' headers, finish what a crash has interrupted, and find the end of the log."""
        names = self._disk.names(self._directory)
        self._has_spare = _SPARE_NAME in names

        # A cut or a repair takes effect with the renaming of its file. Before that, the original is still in place.
        for unfinished in (CUT_NAME, REPAIR_NAME):
            if unfinished in names:
                self._disk.remove(f"{self._directory}/{unfinished}")

        sequences = self._sequences(names)
        for sequence in sequences:
            newest = sequence == sequences[-1]
            segment = self._load_header(sequence, newest)
            if segment is None:
                continue
            if not (self._segments or segment.may_be_first or newest):
                self.files.remove_file(segment)  # left over from a removal that a crash interrupted
                continue
            while segment.header.is_cut and self._segments:  # the same, after a cut
                self.files.remove_file(self._segments.pop(0))
            if not segment.header.lsn:
                segment.header.lsn = self._lsn_after_last()
            self._segments.append(segment)

        # The log is new, unless the checkpoint shows that its files are lost.
        if not self._segments:
            if durable.position:
                raise CorruptData(f"{self._directory} has no events, but position {durable.position} was durable")
            self._create_segment(sequences[-1] + 1 if sequences else 1, 0)
            return

        # An incomplete large event may span several segments. Remove them, back to the one in which it began.
        while not self._load_tail(self._segments[-1], durable, before_truncation):
            path = self.files.remove_newest().path
            while self._segments:
                header = self._segments[-1].header
                if not header.open_part or header.next_position <= self.position:
                    break
                path = self.files.remove_newest().path  # it has only parts of the same event, and need not be read
            if not self._segments:
                raise CorruptData(f"{path}: begins within an event, and no segment comes before it")

        assert self.position >= durable.position, "no durable position is given out again"
        assert not self._open_part, "an incomplete event has been removed"
        self.files.forget_indexes()

    def _sequences(self, names: list[str]) -> range:
        """Return the numbers of all segments, including lost ones that a gap or an index file reveals."""
        present = segment_sequences(names, "events-")
        indexed = set(segment_sequences(names, "events-", ".index")).difference(present)
        lost = {each for each in indexed if self.files.read_index_file(each)[0] is not None}  # with a sound header
        if not present and not lost:
            return range(0)

        # An index file that is not next to the log belongs to a segment that was removed long ago.
        first, last = (present[0], present[-1]) if present else (max(lost), max(lost))
        while first - 1 in lost:
            first -= 1
        while last + 1 in lost:
            last += 1
        return range(first, last + 1)

    def _lsn_after_last(self) -> int:
        """Return the LSN just past the loaded segments, for a next segment whose header has no LSN."""
        if not self._segments:
            return FIRST_LSN

        # Count on from the last entry of the index.
        last = self._segments[-1]
        begin = self.files.finished_index(last).before_position(_BEYOND_ALL_POSITIONS)
        if begin is None:
            return last.header.lsn
        return begin.lsn + sum([len(record.payload) for record in self.files.records(last, begin)])

    def _load_header(self, sequence: int, newest: bool) -> Segment | None:
        """Return a segment without reading its records, or None if it was incomplete and has been removed."""
        path, size = self.files.path(sequence), 0
        head, problem = None, f"{path} at offset 0: no segment header"
        is_unfinished = False
        try:
            with reading(path), contextlib.closing(self._disk.open(path)) as file:
                size = file.size()
                head = next(scan(file, path, sequence, last=newest, read_bytes=_HEADER_READ_BYTES), None)
                # A header that looks torn is damaged if sound records follow it.
                is_unfinished = head is None and newest and not any(sound_records(file, path, sequence))
        except FileNotFoundError:
            problem = f"{path} is missing"
        except CorruptData as error:
            problem = str(error)
        if head is not None and head.kind == KIND_HEADER:
            return Segment(path, decode_header(path, head.payload), size, size)

        # The index file is written only once the header is durable.
        header = self.files.read_index_file(sequence)[0]
        if header is None and is_unfinished:  # the machine crashed while the segment was being created
            remove_durably(self._disk, path)
            return None

        # The header is damaged. Its copy, or else the end of the previous segment, says what it was.
        previous = self._segments[-1] if self._segments else None
        header = header or derive_header(self._disk, path, sequence, previous)
        if header is None or self._is_strict:
            raise CorruptData(problem)

        # Keep the recovered header in the index file, until the repair has rewritten the segment.
        segment = Segment(path, header, size, size)
        self.files.save_index(segment, self.files.read_index_file(sequence)[1])
        self.files.suspect(sequence)
        return segment

    def _load_tail(self, segment: Segment, durable: Snapshot, before_truncation: Callable[[int], None]) -> bool:
        """Recover the newest segment, truncating any torn or damaged end and the parts of an incomplete event.

        Return False if the incomplete event began in an earlier segment, in which case the caller must remove this one.
        """
        header = segment.header
        complete_end, problem = self._read_tail(segment)

        # Durable events are missing, and the Raft log may no longer have them. The log continues after the gap, which
        # needs the LSN there. Snapshots written by older releases lack it.
        if self.position < durable.position:
            if self._is_strict or not durable.lsn:
                raise CorruptData(problem or f"{segment.path} ends before position {durable.position}")
            before_truncation(durable.raft_index)
            self._continue_at(durable, segment)
            return True

        if problem and self._is_strict:
            raise CorruptData(problem)

        # Whatever follows is computed again from the Raft log.
        before_truncation(max(self.raft_index, durable.raft_index))
        # The event in which this segment begins is incomplete.
        if header.open_part and self.position < header.next_position:
            return False

        if problem:
            logger.warning("%s; computing the events after position %d again", problem, self.position)
        if not complete_end:  # The file's header is damaged or missing, and `_load_header` has recovered `header`.
            record = encode_header(header)
            with fatal_io(f"event log: cannot replace {segment.path}"):
                write_file(self._disk, segment.path, record)
            self.files.close()  # the cached descriptor belongs to the replaced file
            complete_end = len(record)

        # Remove what follows the last complete event, so that it cannot be read after the next append.
        self.files.active_index.cut(complete_end)
        segment.end = complete_end
        size = preallocated_bytes(header.sequence, self._segment_bytes)
        segment.size = clean_tail("event log", self._disk, self.files.open(segment), segment.path, segment.end, size)
        return True

    def _read_tail(self, segment: Segment) -> tuple[int, str]:
        """Move the end of the log to the last complete event before any damage in the newest segment.

        Return the offset after that event, or 0 if not even the header is sound, and the damage or "".
        """
        # Without a complete event in this segment, the log ends where its header says.
        header = segment.header
        self.position, self.commit_ts = header.next_position - 1, header.previous_ts
        self.hash, self.raft_index = header.previous_hash, header.raft_index
        index = self.files.active_index = SparseIndex()

        # Read all records, and rebuild the index on the way. `final` is the last one that completes an event.
        complete_end, problem = 0, ""
        lsn = self._lsn = header.lsn
        final: Record | None = None
        try:
            for record in scan(self.files.open(segment), segment.path, header.sequence, last=True):
                if record.kind == KIND_HEADER:
                    complete_end = record.end
                    continue
                if index.due(record.offset):
                    index.note(record.term, first_timestamp(segment.path, record), record.offset, lsn)
                lsn += len(record.payload)
                if record.kind not in OPEN_KINDS:
                    complete_end, final, self._lsn = record.end, record, lsn
        except (CorruptData, IndexError) as error:  # IndexError: the file is missing
            problem = str(error)

        if final is not None:
            last = list(events_of(segment.path, final, b""))[-1]
            self.position, self.commit_ts, self.hash = last.position, last.commit_ts, last.hash
            self.raft_index = final.index
        self._part_hash, self._open_part = self.hash, 0
        self._complete_lsn = self._lsn
        return complete_end, problem

    def _continue_at(self, durable: Snapshot, segment: Segment) -> None:
        """Finish the newest segment, which lacks durable events, and begin the next one after all durable events."""
        assert self.position < durable.position
        logger.error("%s lacks events from position %d on; looking for a copy", segment.path, self.position + 1)

        header, index = segment.header, self.files.active_index
        if not index.offsets:  # readers begin at the first entry, and must not pass over the damage
            index.note(header.next_position, header.previous_ts + 1, 0, header.lsn)

        with fatal_io(f"event log: cannot continue after {segment.path}"):
            with contextlib.closing(self._disk.open(segment.path, create=True)) as file:
                segment.end = segment.size = end_segment_at(file, segment, durable, index)
            self.files.save_index(segment, index)

            # The next header must describe the log after the gap. The repair checks its result against it.
            self.position, self.commit_ts, self.raft_index = durable.position, durable.commit_ts, durable.raft_index
            self.hash = self._part_hash = durable.hash
            self._lsn = self._complete_lsn = durable.lsn
            self._create_segment(segment.header.sequence + 1, 0)
        self.files.suspect(segment.header.sequence)
