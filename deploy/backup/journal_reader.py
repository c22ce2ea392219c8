"""The event log, read beside the node that writes it.

What stands in its files is committed, and stays as it is: a node that was killed may write the end of them anew, and writes the same again. So nothing has to be
asked of the node, which does not notice the reader. What is being written at this moment may look damaged; it is looked at again.

Every event is proven: its record's CRC, and its link of the hash chain.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from deploy.backup.target import BackupError, Removed
from journal.errors import CorruptData
from journal.event import chain_hash, decode_event_head
from journal.log.event_log import FIRST_LSN
from journal.log.event_records import KIND_EVENTS, KIND_HEADER, OPEN_KINDS, bodies_of
from journal.log.event_segments import SegmentHeader, decode_header
from journal.log.segment import READ_BYTES_DEFAULT, Record, scan
from journal.log.timelines import Timelines, load_timelines
from journal.runtime.host import SystemDisk

HEADER_BYTES = 4096
"""More than a segment's header takes."""
_ATTEMPTS = 20
_ATTEMPT_SECONDS = 0.05


class Place(NamedTuple):
    """Between two records: the segment's number and the offset in it, and what comes before: the last event's position, commit timestamp, hash and
    the LSN behind it."""

    sequence: int
    offset: int
    position: int
    commit_ts: int
    hash: bytes
    lsn: int


class Found(NamedTuple):
    """A record, and the place behind it. `is_whole`: no event is open there."""

    record: Record
    place: Place
    is_whole: bool


class JournalReader:
    """Of one data directory."""

    def __init__(self, directory: Path) -> None:
        self._disk = SystemDisk()
        self._directory = str(directory / "journal" / "events")
        if not self._disk.names(self._directory):
            raise BackupError(f"{directory} holds no journal")

    def timelines(self) -> Timelines:
        """Read the restores that led to this journal. Raises CorruptData."""
        return load_timelines(self._disk, self._directory)

    def first_position(self) -> int:
        """The oldest one that the journal has."""
        return self._segments(only_first=True)[0].next_position

    def place_before(self, position: int) -> Place:
        """The place between two records behind which the event at `position` follows, or another one and then that; where the journal ends before, its
        end.

        Raises:
            Removed: the position is not retained.
            CorruptData: the journal is damaged.
        """
        segments = self._segments()
        if position < segments[0].next_position:
            raise Removed(f"position {position} is not retained")
        begin = segments[0]
        for header in segments:
            # Segments from before there were LSNs do not know where they begin.
            if header.next_position <= position and not header.open_part and header.lsn:
                begin = header
        place = Place(
            begin.sequence, 0, begin.next_position - 1, begin.previous_ts, begin.previous_hash, begin.lsn or FIRST_LSN
        )
        for found in self.read(place):
            if found.place.position >= position:
                break
            if found.is_whole:
                place = found.place
        return place

    def read(self, place: Place) -> Iterator[Found]:
        """What follows a place, to the present end; the last event may be incomplete. Raises Removed, CorruptData."""
        sequence, offset, position, commit_ts, previous, lsn = place
        while True:
            is_newest = not self._exists(sequence + 1)
            for record in self._records(sequence, offset, is_newest=is_newest):
                offset = record.end
                if record.kind == KIND_HEADER:
                    continue
                path = self._path(sequence)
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
                yield Found(record, Place(sequence, offset, position, commit_ts, previous, lsn), is_whole)
            if is_newest:
                return
            sequence, offset = sequence + 1, 0

    def _records(
        self, sequence: int, offset: int, read_bytes: int = READ_BYTES_DEFAULT, *, is_newest: bool
    ) -> Iterator[Record]:
        """Read the records of one segment.

        In the newest one, what looks damaged may be a record that the node is writing. It is read again. Only if it
        stays unreadable is it examined as the torn tail of a crash, which reads the rest of the file into memory.
        """
        path = self._path(sequence)
        try:
            file = self._disk.open(path)
        except FileNotFoundError as error:
            raise Removed(f"{path} was removed: the journal does not retain these events any more") from error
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
        """The headers, the oldest first."""
        for _ in range(_ATTEMPTS):
            numbers = [int(name[7:-4]) for name in self._disk.names(self._directory) if name.endswith(".log")]
            headers = []
            try:
                for number in numbers[:1] if only_first else numbers:
                    record = next(self._records(number, 0, HEADER_BYTES, is_newest=number == numbers[-1]), None)
                    if record is not None:  # the newest one may be in the making
                        headers.append(decode_header(self._path(number), record.payload))
            except Removed:
                continue  # the oldest one has just gone
            if headers:
                return headers
            time.sleep(_ATTEMPT_SECONDS)
        raise BackupError(f"{self._directory} holds no events")

    def _exists(self, sequence: int) -> bool:
        return Path(self._path(sequence)).exists()

    def _path(self, sequence: int) -> str:
        return f"{self._directory}/events-{sequence:010d}.log"
