"""The event log: every committed transaction in order, in files that prove themselves.

    apply ──append──▶ segment (page cache) ──▶ readers, at any retained position, while it grows
                          └── synchronized in the background, and always before the Raft log is compacted

The Raft log is the durable truth for what was committed recently, so appending here costs no fsync: after a crash the
log is cut back to its last whole record and the missing events are judged again from the Raft log, with the same result.
One record holds the events of one Raft entry, and its index is that entry's: a record is all or nothing, and the last
record says where to go on. A large transaction takes several records, one a part; parts without their end are cut.

Every event carries SHA-256 over the one before and its own body (`journal.event.chain_hash`). A record's CRC finds
damage early and cheaply, on every read; the chain proves that nothing was replaced, left out or reordered, and is
checked by `verify`. Positions are contiguous.

**LSNs.** PostgreSQL's clients tell places in the log by numbers of bytes. An event's LSN is `FIRST_LSN` and the size of all events before it,
as they are encoded here. The chain covers these bytes, so they are the same at every member, for ever; how they fall into records and
segments does not count. The difference of two LSNs is what a consumer has to read. An event is longer than it has writes, so that each
of its changes has an LSN of its own. After a restore every LSN that this class takes or returns includes the
timeline's offset (`journal.log.timelines`); those in files do not.

Finding a position: a segment's first position is in its header and in memory; within a segment a sparse index (one
entry per 64 KiB) leads to a short scan. The index of a finished segment lies in a file beside it and is read on demand;
if it is missing or damaged it is made again from the segment. One that is whole is right: a segment that is opened to be appended to
has none.

Costs: about 3 µs for a small event (encode 1.2, hash 0.6, its share of record and write), 1 ms a MiB for large ones.
"""

from __future__ import annotations

import contextlib
import errno
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

import msgspec

from journal.environment import Disk, DiskFile
from journal.errors import CorruptData, NodeFatal
from journal.event import (
    GENESIS_HASH,
    Event,
    EventHead,
    chain_hash,
    decode_event,
    decode_event_head,
    encode_event_body,
    ends_with_piece,
)
from journal.log.committed_ids import CommittedIds
from journal.log.compression import compress
from journal.log.event_records import (
    EVENT_PREFIX_BYTES,
    KIND_EVENTS,
    KIND_HEADER,
    KIND_LAST_PART,
    KIND_PART,
    KIND_PIECE,
    OPEN_KINDS,
    bodies_of,
    count_events,
    events_of,
    first_timestamp,
)
from journal.log.event_segments import FORMAT_VERSION, Beginning, EventSegments, Segment, SegmentHeader, decode_header
from journal.log.segment import OVERHEAD_BYTES, READ_BYTES_DEFAULT, Record, create_segment, encode_record, is_zero, scan
from journal.log.sparse_index import SparseIndex, Start
from journal.log.timelines import Timelines, load_timelines, save_timelines

SEGMENT_BYTES_DEFAULT = 64 << 20

_SPARE_NAME = "events-spare.tmp"

FIRST_LSN = 1 << 24
"""Of position 1; PostgreSQL's clients take 0 for "nowhere"."""


Part = tuple[Event, bytes]
"""One part of a large event, without its writes; and they, encoded."""


class Place(NamedTuple):
    """Between two records: the segment's number, an offset in it, and the LSN there. It stays true as long as the log is open."""

    sequence: int
    offset: int
    lsn: int


class Found(NamedTuple):
    """A record, the last position in it, whether that event is complete with it, and the place behind it."""

    record: Record
    last: int
    is_complete: bool
    place: Place


class Located(NamedTuple):
    """An event, or a part of one, with the LSNs of its first byte and of the one behind it."""

    event: Event
    lsn: int
    end_lsn: int


class EventLog:
    """The event log in a directory.

    Args:
        compressed: whether large records are written compressed from now on; read they are in any case.

    Attributes:
        position, commit_ts, hash: of the last complete event.
        raft_index: the last Raft entry whose events are all here. (Entries without events leave no trace, so a restart
            may judge some of them again, to no effect.)
        timelines: the restores that led to this log.
        committed_ids: for questions about many transactions.
        large_behind: how many large events `write_behind` would write.
        on_append: called when events were appended, with them, so that a change stream need not read them from the disk. Large ones, and those
            that a feed has brought, it has to read: then the list is empty.

    Raises:
        CorruptData, UnknownFormat: on opening.
    """

    def __init__(
        self, disk: Disk, directory: str, *, segment_bytes: int = SEGMENT_BYTES_DEFAULT, compressed: bool = False
    ) -> None:
        self._disk = disk
        self._compressed = compressed
        self._directory = directory
        self._segment_bytes = segment_bytes
        self._files = EventSegments(disk, directory)
        self._segments = self._files.all
        self._dirty = False
        self._behind: deque[tuple[int, list[Event] | Iterator[Part]]] = deque()
        self.large_behind = 0
        self._reserved = 0
        self._spare = f"{directory}/{_SPARE_NAME}"
        self._has_spare = False
        self._appends = 0
        self.position = 0
        self.commit_ts = 0
        self.hash = GENESIS_HASH
        self.raft_index = 0
        self._part_hash = GENESIS_HASH
        self._open_part = 0
        self._lsn = FIRST_LSN  # behind all that is written, parts included
        self._complete_lsn = FIRST_LSN
        self.on_append: Callable[[list[Located]], None] | None = None
        self.committed_ids = CommittedIds(self.transaction_ids)
        disk.make_directory(directory)
        self.timelines = load_timelines(disk, directory)
        self._lsn_offset = self.timelines.offset
        self._open()

    def set_timelines(self, timelines: Timelines) -> None:
        """Record the timelines durably: in a restore, or on a new member before its first event. Raises OSError."""
        save_timelines(self._disk, self._directory, timelines)
        self.timelines, self._lsn_offset = timelines, timelines.offset

    # ---- appending --------------------------------------------------------------------------------------------------

    def append_later(self, raft_index: int, events: list[Event]) -> None:
        """Append the events of one Raft entry at the next `write_behind`, or before anything is read.

        The Raft log has them durably, so no client need wait for this to be told that its transaction is committed."""
        self._behind.append((raft_index, events))

    def append_parts_later(self, raft_index: int, parts: Iterator[Part]) -> None:
        """The same for a large event. What `parts` reads from the Raft log must stay there as long."""
        self._behind.append((raft_index, parts))
        self.large_behind += 1

    def write_behind(self) -> None:
        """Append what waits for it. What cannot be appended, on a full disk, goes on waiting."""
        while self._behind:
            self._write_next()

    def write_some(self) -> bool:
        """`write_behind` for some milliseconds; whether there is more."""
        behind = self._behind
        while behind and isinstance(behind[0][1], list):
            self._write_next()
        if behind:
            self._write_next()
        return bool(behind)

    def _write_next(self) -> None:
        """Append the next events, or the next part of a large one."""
        raft_index, events = self._behind[0]
        if isinstance(events, list):
            self.append(raft_index, events)
        else:
            event, packed = next(events)
            self._append_part(raft_index, event, packed)
            if event.more:
                return
            self.large_behind -= 1
        self._behind.popleft()

    def append(self, raft_index: int, events: list[Event]) -> None:
        """Append the events of one Raft entry and set their hashes. Durable only after `synchronize`."""
        previous = self.hash
        pieces: list[bytes] = []
        for event in events:
            body = encode_event_body(
                event.position,
                event.commit_ts,
                event.txid,
                event.provenance,
                event.catalog_changes,
                event.locks,
                event.writes,
                event.part,
                event.more,
                event.relations,
                event.bulk,
            )
            event.previous_hash = previous
            event.hash = previous = chain_hash(previous, body)
            pieces += (len(body).to_bytes(4, "little"), previous, body)
        first, last = events[0], events[-1]
        if first.position != self.position + 1 or last.position != self.position + len(events) or self._open_part:
            raise NodeFatal(f"event log: position {first.position} does not follow {self.position}")
        lsn = self._lsn + self._lsn_offset
        self._write(KIND_EVENTS, raft_index, first.position, first.commit_ts, b"".join(pieces))
        self.hash = self._part_hash = previous
        self.position = last.position
        self.commit_ts = last.commit_ts
        self.raft_index = raft_index
        self._complete_lsn = self._lsn
        if self.on_append is not None:
            located = []
            for event, body in zip(events, pieces[2::3], strict=True):
                end = lsn + EVENT_PREFIX_BYTES + len(body)
                located.append(Located(event, lsn, end))
                lsn = end
            self.on_append(located)

    def append_part(self, raft_index: int, event: Event, packed: bytes) -> None:
        """Append one part of a large event; `packed` is its writes, encoded. Sets the part's hashes."""
        self.write_behind()
        self._append_part(raft_index, event, packed)

    def _append_part(self, raft_index: int, event: Event, packed: bytes) -> None:
        if event.position != self.position + 1 or event.part != self._open_part:
            raise NodeFatal(f"event log: part {event.part} of position {event.position} is not the next one")
        body = encode_event_body(
            event.position,
            event.commit_ts,
            event.txid,
            event.provenance,
            event.catalog_changes,
            event.locks,
            msgspec.Raw(packed),
            event.part,
            event.more,
            event.relations,
            event.bulk,
        )
        event.previous_hash = self._part_hash
        event.hash = chain_hash(self._part_hash, body)
        payload = b"".join((len(body).to_bytes(4, "little"), event.hash, body))
        kind = KIND_PIECE if ends_with_piece(packed) else KIND_PART if event.more else KIND_LAST_PART
        self._write(kind, raft_index, event.position, event.commit_ts, payload)
        self._part_hash = event.hash
        self._open_part += 1
        if not event.more:
            self._open_part = 0
            self.hash = event.hash
            self.position = event.position
            self.commit_ts = event.commit_ts
            self.raft_index = raft_index
            self._complete_lsn = self._lsn
            if self.on_append is not None:
                self.on_append([])

    def reserve(self, size: int) -> bool:
        """Make sure that records of `size` bytes in all can be appended; False if the disk is full. HOT: a COMMIT waits for it, so what
        waits to be written is written here only when there might be no room for all that was reserved since."""
        self._reserved += size
        if self._has_room():
            return True
        if self.large_behind:  # nobody can wait for all of it: there is room in the next segment
            if not self._make_spare():
                return False
            self._write_next()
            return True
        while self._behind:
            self._write_next()
        self._reserved = size
        if self._has_room():
            return True
        try:
            self._roll(size)
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                return False
            raise NodeFatal(f"event log: cannot begin a segment in {self._directory}: {error}") from error
        return True

    def _make_spare(self) -> bool:
        """Have the disk give the room for the next segment now; False if it is full."""
        if self._has_spare:
            return True
        try:
            file = self._disk.open(self._spare, create=True)
            try:
                file.allocate(self._segment_bytes)
            finally:
                file.close()
        except OSError as error:
            with contextlib.suppress(FileNotFoundError):
                self._disk.remove(self._spare)
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                return False
            raise NodeFatal(f"event log: cannot make {self._spare}: {error}") from error
        self._has_spare = True
        return True

    def _has_room(self) -> bool:
        return self._segments[-1].end + self._reserved <= self._segments[-1].size

    @property
    def open_part(self) -> int:
        """How many parts of the next event are here already."""
        return self._open_part

    @property
    def dirty(self) -> bool:
        """Whether something was appended since the last `synchronize` began."""
        return self._dirty

    def synchronize(self) -> int:
        """Make everything appended so far durable and return its Raft index. May run in another thread."""
        raft_index = self.raft_index
        active = self._segments[-1]
        self._dirty = False
        try:
            self._files.open(active).synchronize()
        except OSError as error:
            raise NodeFatal(f"event log: cannot synchronize {active.path}: {error}") from error
        return raft_index

    def close(self) -> None:
        """Write, synchronize and close."""
        self.write_behind()
        self.synchronize()
        self.abandon()

    def abandon(self) -> None:
        """Close without writing anything."""
        self._files.close()

    # ---- reading ----------------------------------------------------------------------------------------------------

    @property
    def first_position(self) -> int:
        """The oldest position retained."""
        return self._segments[0].header.next_position

    @property
    def beginning(self) -> SegmentHeader:
        """What comes before the oldest event retained."""
        return self._segments[0].header

    @property
    def retained_after(self) -> int:
        """Commit timestamp of the last event that is not retained: every later one is."""
        return self._segments[0].header.previous_ts

    def beginnings(self) -> list[Beginning]:
        """Where the log could begin from now on, the oldest place first. The newest segments stay."""
        return [each._replace(lsn=each.lsn + self._lsn_offset) for each in self._files.beginnings()]

    def remove_before(self, beginning: Beginning) -> None:
        """Remove the segments before one of the `beginnings`. What the adjudicator may be asked for must stay, as of what is durable
        (`journal.runtime.compaction`). Raises NodeFatal."""
        self._files.remove_before(beginning._replace(lsn=beginning.lsn - self._lsn_offset))

    def read(self, position: int) -> Iterator[Event]:
        """Events from `position` to the present end, parts of large ones one by one, a record in memory at a time.

        Raises:
            IndexError: the position is not retained.
        """
        self.write_behind()
        if position < self.first_position:
            raise IndexError(f"position {position} is not retained; the oldest is {self.first_position}")
        last = self.position
        place = max(
            place
            for place, segment in enumerate(self._segments)
            if segment.header.next_position + bool(segment.header.open_part) <= position or place == 0
        )
        previous = b""
        for segment in self._segments[place:]:
            for record in self._files.records(segment, self._files.index(segment).before_position(position)):
                if record.term == segment.header.next_position:
                    previous = previous or segment.header.previous_hash
                for event in events_of(segment.path, record, previous):
                    if event.position > last:
                        return
                    previous = event.hash
                    if event.position >= position:
                        yield event

    def records(
        self, position: int, after: Place | None = None, *, read_bytes: int = READ_BYTES_DEFAULT
    ) -> Iterator[Found]:
        """Records from the one that holds `position` on, to the present end: what a feed sends.

        Args:
            after: go on here, where an earlier walk has stopped: nothing is looked for, nothing read twice.
            read_bytes: how much is read at a time.

        Raises:
            IndexError: the position is not retained.
        """
        self.write_behind()
        if position < self.first_position:
            raise IndexError(f"position {position} is not retained; the oldest is {self.first_position}")
        place = max(
            place
            for place, segment in enumerate(self._segments)
            if segment.header.next_position + bool(segment.header.open_part) <= position or place == 0
        )
        for segment in self._segments[place:]:
            sequence = segment.header.sequence
            if after is None:
                start = self._files.index(segment).before_position(position)
            elif sequence < after.sequence:
                continue
            else:
                start = Start(after.offset, after.lsn - self._lsn_offset) if sequence == after.sequence else None
            lsn = (start.lsn if start is not None else segment.header.lsn) + self._lsn_offset
            for record in self._files.records(segment, start, read_bytes):
                lsn += len(record.payload)
                last = record.term + count_events(segment.path, record) - 1
                if last >= position:
                    yield Found(record, last, record.kind not in OPEN_KINDS, Place(sequence, record.end, lsn))

    def located(
        self, position: int, after: Place | None = None, *, read_bytes: int = READ_BYTES_DEFAULT
    ) -> Iterator[tuple[list[Located], Place]]:
        """The events of one record after the other, from the one that holds `position` on, and the place behind each; see `records`."""
        for found in self.records(position, after, read_bytes=read_bytes):
            lsn = found.place.lsn - len(found.record.payload)
            events = []
            for own, body in bodies_of(self._directory, found.record):
                end = lsn + EVENT_PREFIX_BYTES + len(body)
                events.append(Located(decode_event(body, b"", own), lsn, end))
                lsn = end
            yield events, found.place

    @property
    def lsn(self) -> int:
        """Behind the last complete event."""
        self.write_behind()
        return self._complete_lsn + self._lsn_offset

    @property
    def written_lsn(self) -> int:
        """The same, without writing what waits."""
        return self._complete_lsn + self._lsn_offset

    @property
    def first_lsn(self) -> int:
        """Of the oldest event retained."""
        return self._segments[0].header.lsn + self._lsn_offset

    def position_near(self, lsn: int) -> int:
        """A position at or a little before the event that holds an LSN that is retained."""
        lsn -= self._lsn_offset
        segment = self._segments[max(0, bisect_right([each.header.lsn for each in self._segments], lsn) - 1)]
        return max(self.first_position, self._files.index(segment).position_near(lsn) or segment.header.next_position)

    def heads(self, after_ts: int) -> Iterator[EventHead]:
        """Of each part from the first one after a time, or some before it, without the time that their writes take to decode."""
        for path, record in self._records_after(after_ts):
            for _, body in bodies_of(path, record):
                yield decode_event_head(body)

    def append_record(self, source: str, kind: int, raft_index: int, payload: bytes) -> list[Event]:
        """Append a record of another event log, once it has proved that it continues this one; its events.

        Args:
            source: whose, for errors.

        Raises:
            CorruptData: it does not: nothing was appended.
        """
        self.write_behind()
        record = Record(0, kind, 0, raft_index, self.position + 1, payload)
        events: list[Event] = []
        previous = self._part_hash
        position, commit_ts, part = self.position, self.commit_ts, self._open_part
        for own, body in bodies_of(source, record):
            if chain_hash(previous, body) != own:
                raise CorruptData(f"{source} breaks the hash chain after position {position}")
            event = decode_event(body, previous, own)
            whole = kind == KIND_EVENTS
            if event.position != position + 1 or event.part != part or (whole and (part or event.more)):
                raise CorruptData(f"{source} sent position {event.position} part {event.part} after {position}")
            if part == 0 and event.commit_ts <= commit_ts:
                raise CorruptData(f"{source}: commit timestamp {event.commit_ts} does not increase")
            previous, commit_ts = own, event.commit_ts
            position += whole
            events.append(event)
        if not events or (kind in OPEN_KINDS) != events[-1].more:
            raise CorruptData(f"{source}: a record of kind {kind} that says something else")
        self._write(kind, raft_index, events[0].position, events[0].commit_ts, payload)
        self._part_hash = previous
        if kind in OPEN_KINDS:
            self._open_part += 1
            return events
        self._open_part = 0
        self.hash, self.raft_index = previous, raft_index
        self.position, self.commit_ts = events[-1].position, events[-1].commit_ts
        self._complete_lsn = self._lsn
        if self.on_append is not None:
            self.on_append([])
        return events

    def history(self, after_ts: int, through_ts: int) -> Iterator[Event]:
        """Events with after_ts < commit_ts <= through_ts, in order: the adjudicator's recall."""
        for path, record in self._records_after(after_ts):
            for event in events_of(path, record, b""):
                if event.commit_ts > through_ts or event.position > self.position:
                    return
                if event.commit_ts > after_ts:
                    yield event

    def transaction_ids(self, after_ts: int, through_ts: int) -> Iterator[tuple[int, int]]:
        """(commit_ts, txid) of each part of the same events, without the time that their writes take to decode."""
        for event in self.heads(after_ts):
            if event.commit_ts > through_ts or event.position > self.position:
                return
            if event.commit_ts > after_ts:
                yield event.commit_ts, event.txid

    def _records_after(self, after_ts: int) -> Iterator[tuple[str, Record]]:
        """(path, record) from the one with the first event after that time, or some before it, to the end."""
        self.write_behind()
        place = max(0, bisect_right([s.header.previous_ts for s in self._segments], after_ts) - 1)
        while place and self._segments[place].header.open_part:
            place -= 1
        for segment in self._segments[place:]:
            for record in self._files.records(segment, self._files.index(segment).before_time(after_ts)):
                yield segment.path, record

    def verify(self) -> Iterator[int]:
        """Check everything; the positions of complete events, one by one. Raises CorruptData: see `proven`."""
        for event in self.proven():
            if not event.more:
                yield event.position

    def proven(self) -> Iterator[Event]:
        """All events, each after its CRC, position, timestamp and link of the chain were checked. What is appended meanwhile may be left out.

        Raises:
            CorruptData: naming file, offset and what is wrong.
        """
        self.write_behind()
        end = self.position, self.hash
        head = self._segments[0].header
        previous, position, commit_ts, part = head.previous_hash, head.next_position - 1, head.previous_ts, 0
        for segment in self._segments.copy():
            header = segment.header
            if header.previous_hash != previous or header.next_position != position + 1 or header.open_part != part:
                raise CorruptData(f"{segment.path} at offset 0: does not continue the chain at position {position}")
            for record in self._files.records(segment, None):
                if (position, previous) == end:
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
                    part = event.part + 1 if event.more else 0
                    position += not event.more
                    yield event
        if (position, previous) != end:
            raise CorruptData(f"{self._segments[-1].path}: ends at position {position}, not {end[0]}")

    # ---- inside -----------------------------------------------------------------------------------------------------

    def _write(self, kind: int, raft_index: int, position: int, commit_ts: int, payload: bytes) -> None:
        active = self._segments[-1]
        stored = payload
        if self._compressed:
            kind, stored = compress(kind, payload)
        if active.end + len(stored) + OVERHEAD_BYTES > active.size:
            try:
                self._roll(len(stored) + OVERHEAD_BYTES)
            except OSError as error:
                raise NodeFatal(f"event log: cannot begin a segment in {self._directory}: {error}") from error
            active = self._segments[-1]
        self._appends += 1
        record = encode_record(active.header.sequence, kind, 0, raft_index, position, stored)
        try:
            self._files.open(active).write(record, active.end)
        except OSError as error:
            raise NodeFatal(f"event log: cannot write {active.path}: {error}") from error
        self._files.active_index.note(position, commit_ts, active.end, self._lsn)
        active.end += len(record)
        self._lsn += len(payload)
        self._dirty = True

    def _roll(self, size: int) -> None:
        """Begin a segment; the finished one is made durable first, so that only the newest can be torn."""
        active = self._segments[-1]
        try:
            self._files.open(active).synchronize()
        except OSError as error:
            raise NodeFatal(f"event log: cannot synchronize {active.path}: {error}") from error
        self._files.save_index(active, self._files.active_index)
        self._create_segment(active.header.sequence + 1, size)

    def _create_segment(self, sequence: int, size: int) -> None:
        path = self._files.path(sequence)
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
        record = encode_record(sequence, KIND_HEADER, 0, 0, 0, msgspec.msgpack.encode(header))
        size = max(self._segment_bytes, size + len(record) + OVERHEAD_BYTES)
        spare, self._has_spare = self._spare if self._has_spare else "", False  # it is gone also where this fails
        file = create_segment(self._disk, path, size, record, spare=spare)
        self._files.add(Segment(path, header, len(record), size), file)

    # ---- opening ----------------------------------------------------------------------------------------------------

    def _open(self) -> None:
        names = self._disk.names(self._directory)
        self._has_spare = _SPARE_NAME in names
        sequences = [int(name[7:-4]) for name in names if name.startswith("events-") and name.endswith(".log")]
        for expected, sequence in enumerate(sequences, sequences[0] if sequences else 0):
            if sequence != expected:
                raise CorruptData(f"{self._files.path(expected)} is missing; {self._files.path(sequence)} follows")
        for sequence in sequences:
            newest = sequence == sequences[-1]
            segment = self._load_header(sequence, newest)
            if segment is not None:
                if not (self._segments or segment.may_be_first or newest):
                    self._files.remove_file(segment)  # what was to go with those before it, when the machine stopped
                    continue
                if not segment.header.lsn:
                    segment.header.lsn = self._lsn_behind_last()
                self._segments.append(segment)
        if not self._segments:
            self._create_segment(sequences[-1] + 1 if sequences else 1, 0)
            return
        while not self._load_tail(self._segments[-1]):
            self._remove_newest()
        self._files.forget_indexes(self._segments[-1].header.sequence)

    def _lsn_behind_last(self) -> int:
        """Where the segment begins that follows those loaded, when it was written before there were LSNs."""
        if not self._segments:
            return FIRST_LSN
        last = self._segments[-1]
        index = self._files.finished_index(last)
        begin = index.before_position(1 << 63)
        if begin is None:
            return last.header.lsn
        return begin.lsn + sum([len(record.payload) for record in self._files.records(last, begin)])

    def _load_header(self, sequence: int, newest: bool) -> Segment | None:
        path = self._files.path(sequence)
        file = self._disk.open(path)
        try:
            head = next(scan(file, path, sequence, last=newest), None)
            if head is None or head.kind != KIND_HEADER:
                if newest and head is None:
                    # The machine stopped while the segment was being created.
                    self._disk.remove(path)
                    return None
                raise CorruptData(f"{path} at offset 0: no segment header")
            header = decode_header(path, head.payload)
            return Segment(path, header, file.size(), file.size())
        finally:
            file.close()

    def _load_tail(self, segment: Segment) -> bool:
        """Take over the newest segment, cutting what is torn and parts without an end; False if such parts began in
        the segment before, so that this one has to go."""
        header = segment.header
        self.position, self.commit_ts = header.next_position - 1, header.previous_ts
        self.hash, self.raft_index = header.previous_hash, header.raft_index
        self._files.active_index = SparseIndex()
        file = self._files.open(segment)
        end = complete_end = -1
        lsn = self._lsn = header.lsn
        final: Record | None = None
        for record in scan(file, segment.path, header.sequence, last=True):
            end = record.end
            if record.kind == KIND_HEADER:
                complete_end = end
                continue
            if self._files.active_index.due(record.offset):
                stamp = first_timestamp(segment.path, record)
                self._files.active_index.note(record.term, stamp, record.offset, lsn)
            lsn += len(record.payload)
            if record.kind not in OPEN_KINDS:
                complete_end, final, self._lsn = end, record, lsn
        if header.open_part and final is None:
            return False
        self._files.active_index.cut(complete_end)
        if final is not None:
            last = list(events_of(segment.path, final, b""))[-1]
            self.position, self.commit_ts, self.hash = last.position, last.commit_ts, last.hash
            self.raft_index = final.index
        self._part_hash, self._open_part = self.hash, 0
        self._complete_lsn = self._lsn
        segment.end = complete_end
        self._clean_tail(segment, file)
        return True

    def _clean_tail(self, segment: Segment, file: DiskFile) -> None:
        try:
            if not is_zero(file, segment.end, file.size()):
                file.truncate(segment.end)
            file.allocate(self._segment_bytes)
            file.synchronize()
            self._disk.synchronize_directory(self._directory)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise NodeFatal(f"event log: cannot prepare {segment.path}: {error}") from error
        segment.size = file.size()

    def _remove_newest(self) -> None:
        segment = self._files.remove_newest()
        if not self._segments:
            raise CorruptData(f"{segment.path}: begins within an event, and no segment comes before it")
