"""Reads the event log while a running node is writing it.

Everything in the log files is committed and immutable: a node that was killed may rewrite the tail, but writes the same
events again. The reader therefore needs no coordination with the node and does not affect it. A record that is still
being written may look damaged, so the reader retries it.

Every event is verified against its record's CRC and the hash chain.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from deploy.server.backup.target import BackupError, Removed
from deploy.server.backup.threads import paced
from journal.errors import CorruptData
from journal.event import Event, chain_hash, decode_event, decode_event_head
from journal.log.event_log import FIRST_LSN
from journal.log.event_records import KIND_EVENTS, KIND_HEADER, OPEN_KINDS, bodies_of
from journal.log.event_segments import SegmentHeader, decode_header
from journal.log.segment import READ_BYTES_DEFAULT, Record, scan
from journal.log.timelines import Timelines, load_timelines
from journal.runtime.host import SystemDisk

HEADER_BYTES = 4096
"""Upper bound on the size of a segment header."""
BEHIND_SECONDS_MAX = 600.0
"""How long to wait for committed events to reach the files."""
_ATTEMPTS = 20
_ATTEMPT_SECONDS = 0.05


class RecordBoundary(NamedTuple):
    """A point between two records of the event log.

    Attributes:
        sequence, offset: Segment number and byte offset within that segment.
        position, commit_ts, hash: Position, commit timestamp and chain hash of the last event before this point.
        lsn: The LSN just after that event.
    """

    sequence: int
    offset: int
    position: int
    commit_ts: int
    hash: bytes
    lsn: int


class LocatedRecord(NamedTuple):
    """An event log record and the boundary just after it (`place`).

    `is_whole` is False if the record's event continues in the next record.
    """

    record: Record
    place: RecordBoundary
    is_whole: bool


class JournalReader:
    """Reader of the event log in one data directory."""

    def __init__(self, directory: Path) -> None:
        self._disk = SystemDisk()
        self._directory = str(directory / "journal" / "events")
        self._first_sequence = 0
        if not self._disk.names(self._directory):
            raise BackupError(
                f"{directory} holds no journal; name the node's data directory with --data. Gateways and storage nodes "
                "have no journal, so in a cluster run the command on a member"
            )

    def timelines(self) -> Timelines:
        """Read the history of restores that led to this journal. Raise CorruptData if it is damaged."""
        return load_timelines(self._disk, self._directory)

    def skip_through(self, position: int) -> None:
        """Treat the segments with events up to a position as removed, and never read them. 0 undoes that.

        Raises:
            CorruptData, Removed: The header of a later segment cannot be read.
        """
        first, numbers = 0, self._numbers() if position else []
        for number in reversed(numbers):
            if (header := self._header(number, is_newest=number == numbers[-1])) is not None:
                if header.next_position > position and not header.open_part:
                    first = number
                if header.next_position <= position + 1:
                    break
        self._first_sequence = first

    def first_position(self) -> int:
        """Return the oldest position that the journal retains."""
        return self._segments(only_first=True)[0].next_position

    def boundary_before(self, position: int, known: RecordBoundary | None = None) -> RecordBoundary:
        """Return the last record boundary before the event at `position`.

        Earlier events that share a record with that event may follow the boundary. If the journal ends before
        `position`, return its end. The search starts at a `known` boundary if that is nearer.

        Raises:
            Removed: The position is no longer retained.
            CorruptData: The journal is damaged.
        """
        segments = self._segments()
        if position < segments[0].next_position:
            raise Removed(f"position {position} is not retained")
        begin = segments[0]
        for header in segments:
            # Skip segments whose header has no starting LSN (older format).
            if header.next_position <= position and not header.open_part and header.lsn:
                begin = header
        place = RecordBoundary(
            begin.sequence, 0, begin.next_position - 1, begin.previous_ts, begin.previous_hash, begin.lsn or FIRST_LSN
        )
        if known is not None and place.position < known.position < position:
            place = known
        for found in self.read(place):
            if found.place.position >= position:
                break
            if found.is_whole:
                place = found.place
        return place

    def read(self, place: RecordBoundary) -> Iterator[LocatedRecord]:
        """Yield the records from `place` to the current end of the log. The last event may be incomplete.

        Raises:
            Removed: The events are no longer retained.
            CorruptData: The journal is damaged.
        """
        sequence, offset, position, commit_ts, previous, lsn = place
        if position + 1 < self.first_position():  # its offset may be in the padding of a cut
            raise Removed(f"position {position + 1} is not retained")
        while True:
            # A missing segment must not look like the end of the log.
            is_newest = not self._exists(sequence + 1) and sequence >= max(self._numbers(), default=0)
            for record in paced(self._records(sequence, offset, is_newest=is_newest)):
                offset = record.end
                path = self._path(sequence)
                if record.kind == KIND_HEADER:
                    if not record.offset and decode_header(path, record.payload).next_position > position + 1:
                        raise Removed(f"position {position + 1} is not retained")  # the segment has just been cut
                    continue
                body = b""
                count = 0
                for own, body in bodies_of(path, record):
                    if chain_hash(previous, body) != own:
                        raise CorruptData(f"{path} at offset {record.offset}: hash chain broken after {position}")
                    previous = own
                    count += 1
                if record.term != position + 1:
                    raise CorruptData(f"{path} at offset {record.offset}: {record.term} follows position {position}")
                lsn += len(record.payload)
                is_whole = record.kind not in OPEN_KINDS
                if is_whole:
                    position += count if record.kind == KIND_EVENTS else 1
                    commit_ts = decode_event_head(body).commit_ts
                yield LocatedRecord(
                    record, RecordBoundary(sequence, offset, position, commit_ts, previous, lsn), is_whole
                )
            if is_newest:
                return
            sequence, offset = sequence + 1, 0

    def events(self, after: int, last: int) -> Iterator[Event]:
        """Yield the events with after < position <= last, without their hashes. They must be committed.

        Raises:
            BackupError: They are no longer retained (Removed), or not in the files after `BEHIND_SECONDS_MAX`.
            CorruptData: The journal is damaged.
        """
        deadline = time.monotonic() + BEHIND_SECONDS_MAX
        place = self.boundary_before(after + 1) if after < last else None
        while place is not None:
            for found in self.read(place):
                place = found.place
                for _, body in bodies_of(self._directory, found.record):
                    event = decode_event(body, b"", b"")
                    if event.position > after:
                        yield event
                    if event.position == last and not event.more:
                        return
                deadline = time.monotonic() + BEHIND_SECONDS_MAX
            if time.monotonic() > deadline:
                raise BackupError(f"the journal's files have not reached position {last} in {BEHIND_SECONDS_MAX:g} s")
            time.sleep(_ATTEMPT_SECONDS)

    def _records(
        self, sequence: int, offset: int, read_bytes: int = READ_BYTES_DEFAULT, *, is_newest: bool
    ) -> Iterator[Record]:
        """Yield the records of one segment.

        In the newest segment, an unreadable record may be one that the node is still writing, so it is retried. Only if
        it stays unreadable is it examined as a torn tail left by a crash, which reads the rest of the file into memory.
        """
        path = self._path(sequence)
        try:
            file = self._disk.open(path)
        except FileNotFoundError as error:
            raise Removed(f"{path} was removed: the journal no longer retains these events") from error
        stuck_at = offset
        for attempt in range(_ATTEMPTS):
            is_final = attempt == _ATTEMPTS - 1
            try:
                for record in scan(file, path, sequence, start=offset, last=is_final, read_bytes=read_bytes):
                    offset = record.end
                    yield record
                return
            except CorruptData:
                if not is_newest or (is_final and offset == stuck_at):
                    raise
                if attempt and offset > stuck_at:
                    return  # the node keeps appending; the next read continues here
            stuck_at = offset
            time.sleep(_ATTEMPT_SECONDS)

    def _segments(self, *, only_first: bool = False) -> list[SegmentHeader]:
        """Return the segment headers, oldest first."""
        for _ in range(_ATTEMPTS):
            numbers = [number for number in self._numbers() if number >= self._first_sequence]
            headers = []
            try:
                for number in numbers[:1] if only_first else numbers:
                    if (header := self._header(number, is_newest=number == numbers[-1])) is not None:
                        headers.append(header)
            except Removed:
                continue  # the oldest segment was just removed
            if headers:
                return headers
            time.sleep(_ATTEMPT_SECONDS)
        raise BackupError(f"{self._directory} holds no events")

    def _numbers(self) -> list[int]:
        return [int(name[7:-4]) for name in self._disk.names(self._directory) if name.endswith(".log")]

    def _header(self, sequence: int, *, is_newest: bool) -> SegmentHeader | None:
        """Return the header of a segment. The newest may not have one yet."""
        record = next(self._records(sequence, 0, HEADER_BYTES, is_newest=is_newest), None)
        return None if record is None else decode_header(self._path(sequence), record.payload)

    def _exists(self, sequence: int) -> bool:
        return Path(self._path(sequence)).exists()

    def _path(self, sequence: int) -> str:
        return f"{self._directory}/events-{sequence:010d}.log"
