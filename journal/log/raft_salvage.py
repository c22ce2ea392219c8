"""Reads the sound entries of a damaged Raft log, and starts a new log with some of them.

    segments ─▶ sound entries, with gaps ─▶ one new segment: a placeholder, and the entries that follow it without a gap

A gap may have held anything: entries, a truncation, a term or a vote. This module says what is certain nevertheless,
and `journal.runtime.recovery` decides what to do about the rest. The old segments are not changed.

**Entries across a gap.** Two entries belong to the same log if the later one is known to follow an entry with the index
and term of the earlier one (Log Matching, Raft §5.3). Every term begins with a no-op, so any other entry follows one of
its own term. For a no-op, the predecessor's term is known only if no gap lies between their records.
"""

from __future__ import annotations

from contextlib import closing
from itertools import islice
from typing import NamedTuple, Protocol

import msgspec

from journal.disk_files import encode_checked, reading, write_file
from journal.environment import Disk, DiskFile
from journal.errors import CorruptData
from journal.event import EntryKind
from journal.log.raft_log import (
    FORMAT_VERSION,
    KIND_ENTRY,
    KIND_HEADER,
    KIND_TERM,
    LOSS_NAME,
    Entry,
    LogPoint,
    Loss,
    RaftHeader,
    decode_raft_header,
    load_loss,
    segment_path,
)
from journal.log.segment import (
    ForgivingReader,
    Record,
    announced_end,
    encode_record,
    has_trailer_before,
    is_zero,
    read_record,
    scan,
    segment_sequences,
    sound_records,
)

EntryId = tuple[int, int]
"""(term, index)"""

_NO_OP = bytes([EntryKind.NO_OP])
_NEVER = 1 << 64
"""Greater than any index or segment number."""


class Entries(Protocol):
    """A source of Raft entries: a `RaftLog` or `SoundEntries`."""

    def entry(self, index: int) -> Entry: ...

    def indices_of_kind(self, kind: int, through: int) -> list[int]: ...


class _Located(NamedTuple):
    """An entry's record. `previous_term` is that of the entry which it follows, or None if that is unknown."""

    term: int
    previous_term: int | None
    kind: int
    sequence: int
    offset: int


class SoundEntries:
    """The entries in all segments of a directory, obsolete ones included, whose records pass their checks.

    It takes about 200 bytes of memory for each entry. Methods that read raise CorruptData or OSError.

    Args:
        durable: A point that the files had reached.

    Attributes:
        last: The last entry that the log is known to have had.
        is_end_known: Whether it certainly had no later one.
        ends_with_one_record: Whether a single damaged record, and nothing else, follows that entry.
        is_vote_known: Whether no gap can have held a later term or vote than the known ones.
    """

    def __init__(self, disk: Disk, directory: str, durable: LogPoint) -> None:
        self._disk = disk
        self._directory = directory
        self._durable = durable
        self._entries: dict[int, _Located] = {}
        self._highest_index = 0
        self._run_first = _NEVER  # the lowest index that has been written since the last gap
        self._placeholder_index = 0  # the entry with which the last restart of the log began
        self._term, self._voted_for = durable.term, durable.voted_for
        self.last: EntryId = (0, 0)
        self.is_end_known = self.is_vote_known = True
        self.ends_with_one_record = False

        self._sequences = segment_sequences(disk.names(directory), "raft-")
        self._read_all()

    # ---- reading the files ------------------------------------------------------------------------------------------

    def _read_all(self) -> None:
        """Read all segments in order, and compare how far they reach with the checkpoint's point."""
        durable = self._durable
        reached_sequence = reached_offset = 0
        for sequence in self._sequences:
            if reached_sequence and sequence != reached_sequence + 1:  # a whole file is missing
                self._note_gap(sequence, 0)
            reached_sequence, reached_offset = sequence, self._read_segment(sequence)
        reached = reached_sequence, reached_offset

        # The files end before a point that they had reached, so it is unknown how much more they had.
        if reached < (durable.sequence, durable.offset) or not self._sequences:
            self._note_gap(_NEVER, 0)
            self.ends_with_one_record = False

        # The checkpoint knows the last entry before its point, even if the record is lost. If the log was closed there
        # and no file has more, nothing can have followed.
        self.last = max(self.last, durable.last)
        if durable.is_end and reached <= (durable.sequence, durable.offset):
            self.is_end_known = self.is_vote_known = True

    def _read_segment(self, sequence: int) -> int:
        """Read one segment, and return the offset up to which its content is accounted for."""
        path = segment_path(self._directory, sequence)
        try:
            with reading(path):
                opened = self._disk.open(path)
        except CorruptData:
            self._note_gap(sequence + 1, 0)
            return 0

        with closing(opened):
            file, start, end = ForgivingReader(opened), 0, 0  # the offsets of the last sound record
            for record in sound_records(file, path, sequence):
                # Records were skipped. Those after a torn write were never acknowledged, and do not count.
                if record.offset != end:
                    if self._is_torn(file, sequence, start, end):
                        return end
                    self._note_gap(sequence, record.offset)
                self._take(path, sequence, record)
                start, end = record.offset, record.end

            # The damaged last records end at the checkpoint's point if one record still shows its end there.
            durable = self._durable
            if sequence == durable.sequence and end < durable.offset and has_trailer_before(file, durable.offset):
                self._note_gap(sequence, durable.offset)
                end = durable.offset

            # Anything but zeros or a torn write after the last sound record is a gap up to the next segment. A single
            # node can do without one last record if it has applied that entry (`journal.runtime.recovery`).
            if not is_zero(file, end, file.size()) and not self._is_torn(file, sequence, start, end):
                is_after_last = self.is_end_known and sequence == self._sequences[-1]
                record_end = announced_end(file, end) if is_after_last else None
                self.ends_with_one_record = record_end is not None and is_zero(file, record_end, file.size())
                self._note_gap(sequence + 1, 0)
            return end

    def _is_torn(self, file: ForgivingReader, sequence: int, start: int, end: int) -> bool:
        """Check whether a crash has interrupted the write after the record from `start` to `end`."""
        # Only the newest segment can be torn, and only after the point that was durable.
        if sequence != self._sequences[-1] or (sequence, end) < (self._durable.sequence, self._durable.offset):
            return False

        # `scan` tells the two apart when it reads past the sound record.
        try:
            list(islice(scan(file, "", sequence, start=start, last=True), 2))
        except CorruptData:
            return False
        return True

    def _note_gap(self, sequence: int, offset: int) -> None:
        """Take note of records that are lost before this point."""
        self._run_first = _NEVER

        # Up to its point, the checkpoint knows the last entry and the vote. A later gap may have held newer ones.
        if (sequence, offset) > (self._durable.sequence, self._durable.offset):
            self.is_end_known = self.is_vote_known = False

    def _take(self, path: str, sequence: int, record: Record) -> None:
        """Account for one sound record."""
        if record.kind == KIND_HEADER:
            header = decode_raft_header(path, record.payload)
            self._note_vote(header.term, header.voted_for)
            # A restart of the log states its end. What follows does not continue the earlier records.
            if header.restarts_in >= 0:
                self._run_first, self._placeholder_index = _NEVER, header.first_index
                self.last, self.is_end_known = (header.restarts_in, header.first_index), True
            elif header.first_index > self.last[1] + 1:  # the previous segment has lost its end
                self._note_gap(sequence, 0)
                self.is_vote_known = True  # this header has just given the vote
        elif record.kind == KIND_TERM:
            self._note_vote(record.term, msgspec.msgpack.decode(record.payload, type=str | None))
        else:
            self._take_entry(sequence, record)

    def _note_vote(self, term: int, voted_for: str | None) -> None:
        """Account for a record of the term and vote. It supersedes whatever an earlier gap has held."""
        # The checkpoint's term and vote may be newer than this record.
        if term > self._term or (term == self._term and voted_for is not None):
            self._term, self._voted_for = term, voted_for
        self.is_vote_known = True

    def _take_entry(self, sequence: int, record: Record) -> None:
        """Account for a sound entry. It is the end of the log until a later record says otherwise."""
        entries, index, term = self._entries, record.index, record.term
        known = entries.get(index)
        if known is not None and known.term != term:  # the entry has replaced the end of the log
            for replaced in range(index, self._highest_index + 1):
                entries.pop(replaced, None)
            known, self._highest_index = None, index

        # Only a no-op can begin a term. Its predecessor is certain only if that was written since the last gap.
        previous_term: int | None = term
        if record.payload == _NO_OP:
            previous = entries.get(index - 1) if index > self._run_first else None
            previous_term = previous.term if previous is not None else None

        # A placeholder must not hide the entry that it stands for, which a repair of the event log may need.
        if known is None or index != self._placeholder_index:
            entries[index] = _Located(term, previous_term, record.payload[0], sequence, record.offset)
        self._run_first, self._highest_index = min(self._run_first, index), max(self._highest_index, index)
        self.last, self.is_end_known = (term, index), True

    # ---- entries ----------------------------------------------------------------------------------------------------

    @property
    def first_index(self) -> int:
        """Return the index of the oldest sound entry, or 0 if there is none."""
        return min(self._entries, default=0)

    def __contains__(self, index: int) -> bool:
        return index in self._entries

    def entry(self, index: int) -> Entry:
        """Read the entry with this index. Raises IndexError if its record is not sound."""
        located = self._entries.get(index)
        if located is None:
            raise IndexError(f"Raft entry {index} is lost")
        path = segment_path(self._directory, located.sequence)
        with closing(self._disk.open(path)) as file:
            return read_record(file, path, located.sequence, located.offset).payload, index, located.term

    def indices_of_kind(self, kind: int, through: int = _NEVER) -> list[int]:
        """Return the sorted indices, up to `through`, of the entries whose command begins with the byte `kind`."""
        return sorted(index for index, located in self._entries.items() if located.kind == kind and index <= through)

    def term_of(self, index: int) -> int | None:
        """Return the term of a committed entry, or None if it is uncertain."""
        if index == self._durable.last[1]:
            return self._durable.last[0]

        # The sound record of an entry is outdated if a gap has replaced it. One that leads to the last entry is not.
        term, known_index = self.last
        while known_index > index:
            located = self._entries.get(known_index)
            if located is None or located.term != term:
                break
            if located.previous_term is None:
                return None
            term, known_index = located.previous_term, known_index - 1
        if known_index == index:
            return term

        # All entries between two of the same term have that term.
        own = self._entries.get(index)
        return term if known_index > index and own is not None and own.term == term else None

    def term_at_most(self, index: int) -> int:
        """Return a term for the entry `index` that does not exceed those of later entries. For a single node."""
        term = self.term_of(index)
        if term is not None:
            return term

        # Without peers, no log is compared with this one. The terms only must not decrease along it.
        later = self._entries.get(index + 1)
        return later.term if later is not None else self.last[0]

    def follows(self, previous: EntryId) -> bool:
        """Check whether a sound entry is known to follow the entry `previous`."""
        previous_term, previous_index = previous
        located = self._entries.get(previous_index + 1)
        return located is not None and located.previous_term == previous_term

    def continuation(self, start: EntryId) -> EntryId:
        """Return the last entry that follows the entry `start` without a gap, which may be `start` itself."""
        term, index = start
        while self.follows((term, index)):
            index += 1
            term = self._entries[index].term
        return term, index

    # ---- the new log ------------------------------------------------------------------------------------------------

    def write_log(self, start: EntryId, last_index: int, loss: Loss | None) -> None:
        """Durably start a log with a placeholder for the entry `start` and the entries after it up to `last_index`.

        The present segments become obsolete. A crash leaves either them or the complete new log.

        Args:
            loss: What the new log lacks. It is added to any loss that is still recorded.
        """
        assert last_index >= start[1], "the log has at least its placeholder"
        disk, directory = self._disk, self._directory

        # The loss is durable first. The new log looks sound, so without that record the member would vote as if it
        # had never had more.
        if loss is not None:
            earlier = load_loss(disk, directory) or loss
            applied_index = max(loss.applied_index, earlier.applied_index)
            merged = Loss(max(loss.last, earlier.last), applied_index, loss.is_exact and earlier.is_exact)
            write_file(disk, f"{directory}/{LOSS_NAME}", encode_checked(merged))

        # The number exceeds that of any segment that has existed, even a lost one. The file gets its name only when it
        # is complete, because its header makes the others obsolete.
        sequence = max([*self._sequences, self._durable.sequence]) + 1
        path = segment_path(directory, sequence)
        with closing(disk.open(f"{path}.making", create=True)) as file:
            self._write_segment(file, sequence, start, last_index)
        disk.rename(f"{path}.making", path)
        disk.fsync_directory(directory)

    def _write_segment(self, file: DiskFile, sequence: int, start: EntryId, last_index: int) -> None:
        """Write and fsync the segment of `write_log`."""
        start_term, start_index = start

        # The current term is at least that of any entry. A known vote belongs only to the term in which it was given.
        term = max(self._term, self.last[0], start_term)
        voted_for = self._voted_for if term == self._term else None
        header = RaftHeader(FORMAT_VERSION, sequence, start_index, term, voted_for, start_term, keeps_obsolete=True)

        beginning = encode_record(sequence, KIND_HEADER, 1, start_index, 0, msgspec.msgpack.encode(header))
        beginning += encode_record(sequence, KIND_ENTRY, 1, start_index, start_term, _NO_OP)
        file.truncate(0)
        file.write(beginning, 0)

        offset = len(beginning)
        for index in range(start_index + 1, last_index + 1):
            command, _, entry_term = self.entry(index)
            record = encode_record(sequence, KIND_ENTRY, 1, index, entry_term, command)
            file.write(record, offset)
            offset += len(record)
        file.fsync()
