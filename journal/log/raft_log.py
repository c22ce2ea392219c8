"""The durable Raft log, which pysyncobj appends to and reads back after a crash.

    add ──▶ tail in memory + buffer ──flush──▶ segment file (page cache) ──fsync──▶ durable_index advances

pysyncobj sees a list of (command, index, term) entries, in which `log[0]` is the oldest retained entry and `log[-1]`
the newest. Its calls to `add`, `deleteEntriesFrom` and `setCurrentTerm` are buffered in memory. The driver
(`journal.runtime.driver`) calls `flush` and fsyncs once per iteration, and sends no message that reflects a change
before that change is durable.

**Idempotent append.** pysyncobj handles a duplicate or reordered AppendEntries by deleting the log's suffix and adding
the message's entries again, even if they are identical. That would lose entries that it has acknowledged or even
applied. So a delete here is *provisional* and only moves the visible end of the log. Adding an entry with the same
index and term as a hidden one makes the hidden entry visible again, and only a different term really truncates the log.
After every message, the transport calls `restore_hidden`, which makes the entries that no conflict removed visible
again. This implements Raft's rule to delete only on conflict (§5.3 of the paper). By the Log Matching property, the
same index and term imply the same entry and the same prefix.

**Files.** The log consists of preallocated segments named `raft-NNNNNNNNNN.log` (see `journal.log.segment` for the
record format, the CRC, and how torn writes are distinguished from corruption). The first record of each segment holds
the format version, sequence number, current term and vote, so older segments can be deleted whole. An entry whose index
is not greater than the last one replaces the suffix from that index, so truncation needs no record of its own. Changes
of term and vote are records too, and become durable with the same fsync as entries.

**Memory.** Only the newest entries (4 MiB) and unwritten entries are kept in memory. Older ones are read from disk when
a lagging peer or a large transaction needs them. Each entry keeps 20 bytes of location data in memory.

**Damage.** A damaged log cannot be opened. `journal.log.raft_salvage` then writes what is needed into a new segment,
which makes all earlier ones *obsolete*. They stay until compaction would have deleted them, because their sound entries
may be the last copies.

**Full disk.** Space is reserved one segment at a time. `reserve` reports in advance whether an entry fits, so the
leader can reject a proposal instead of failing. Any later write failure, and every failed fsync, raises NodeFatal.
After a failed fsync the state of the disk is unknown, so the node must not respond to anything.
"""

from __future__ import annotations

import _socket
import socket
from array import array
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any, NamedTuple

import msgspec
from pysyncobj.journal import Journal

from journal.disk_files import DISK_FULL, fatal_io, read_checked, reading, remove_durably
from journal.environment import Disk, DiskFile
from journal.errors import CorruptData, DamagedEntry, HistoryDiffers, NodeFatal
from journal.event import EntryKind, UnknownFormat
from journal.invariants import Check, checked_by
from journal.log.segment import (
    HEADER_BYTES,
    OVERHEAD_BYTES,
    clean_tail,
    create_segment,
    decode_segment_header,
    encode_record,
    preallocated_bytes,
    read_record,
    scan,
    segment_sequences,
)

# Importing pysyncobj replaces this function, on every platform, with one that works only on Windows.
socket.inet_ntop = _socket.inet_ntop

Entry = tuple[bytes, int, int]
"""(command, index, term)"""

FORMAT_VERSION = 2
"""The layout is that of version 1. Opening a log adds a segment of this version, so earlier releases refuse it."""
SEGMENT_BYTES_DEFAULT = 32 << 20
TAIL_BYTES_DEFAULT = 4 << 20

KIND_HEADER = 1
KIND_ENTRY = 2
KIND_TERM = 3
LOSS_NAME = "loss"
_MEMBERSHIP = int(EntryKind.MEMBERSHIP)
_SPARE_NAME = "raft-spare.tmp"
_ZEROS_BYTES = 256 << 10
"""How far ahead of the records zeros are written, although that space already reads as zeros. The first write to
preallocated space forces the file system to update its metadata at the next fsync. Writing ahead pays that cost once
for many fsyncs.
"""


class RaftHeader(msgspec.Struct, array_like=True):
    """The first record of a segment."""

    version: int
    sequence: int
    first_index: int
    term: int
    voted_for: str | None
    restarts_in: int = -1
    """If not negative, this segment starts a new log whose first entry has this term, and all earlier segments are
    obsolete (see `begin_after`).
    """
    keeps_obsolete: bool = False
    """Whether the obsolete segments are those of a damaged log, which are not deleted immediately."""


class LogPoint(msgspec.Struct, array_like=True, frozen=True):
    """A point up to which the log's files are durable.

    Attributes:
        last: (term, index) of the last entry before the point.
        term, voted_for: The term and the vote at that point, or later ones.
        is_end: Whether the log was closed there.
    """

    sequence: int = 0
    offset: int = 0
    last: tuple[int, int] = (0, 0)
    term: int = 0
    voted_for: str | None = None
    is_end: bool = False


class Loss(msgspec.Struct, array_like=True, frozen=True):
    """What damage has taken from a member's log. It restricts the member's votes until the member has caught up.

    Attributes:
        last: (term, index) of the last entry that the log is known to have had.
        applied_index: The last entry that the member had applied.
        is_exact: Whether the log certainly had no later entry, and no later term or vote than it has now.
    """

    last: tuple[int, int] = (0, 0)
    applied_index: int = 0
    is_exact: bool = False


class WrittenSegment(NamedTuple):
    """A segment's number, its path, and the offset up to which it has been written."""

    sequence: int
    path: str
    end: int


def segment_path(directory: str, sequence: int) -> str:
    """Return the path of the segment with this number."""
    return f"{directory}/raft-{sequence:010d}.log"


def decode_raft_header(path: str, payload: bytes) -> RaftHeader:
    """Decode a segment's header record. Raises UnknownFormat or CorruptData."""
    return decode_segment_header("Raft log", path, payload, RaftHeader, FORMAT_VERSION)


def load_loss(disk: Disk, directory: str) -> Loss | None:
    """Return the loss that is recorded in a log's directory, or None. If damaged, its size is unknown."""
    try:
        return read_checked(disk, f"{directory}/{LOSS_NAME}", Loss)
    except FileNotFoundError:
        return None
    except CorruptData:
        return Loss()


def check_segment(disk: Disk, segment: WrittenSegment, step_bytes: int) -> Iterator[None]:
    """Read a segment from the disk in steps, and verify its records. It may run in another thread.

    Raises:
        CorruptData: The segment is damaged or unreadable.
        OSError: It has been removed, or cannot be read for a reason that says nothing about its content.
    """
    sequence, path, end = segment
    offset, pause_at = 0, step_bytes
    with reading(path), closing(disk.open(path)) as file:
        file.written(0, end)  # this evicts the cached pages, which would hide damage on the disk
        for record in scan(file, path, sequence, last=False, end=end, read_bytes=4 * step_bytes):
            offset = record.end
            if offset > pause_at:
                pause_at = offset + step_bytes
                yield
    if offset < end:
        raise CorruptData(f"{path} at offset {offset}: the last records are missing")


class _Segment:
    """One segment file, in which entry first_index + i is at offsets[i].

    `end` is the offset at which the written records end, and `zeroed` is where the zeros written after them end.
    """

    def __init__(self, sequence: int, path: str, file: DiskFile, size: int, first_index: int) -> None:
        self.sequence = sequence
        self.path = path
        self.file = file
        self.size = size
        self.end = self.zeroed = 0
        self.first_index = first_index
        self.offsets = array("Q")
        self.lengths = array("I")
        self.terms = array("Q")
        self.kinds = bytearray()  # the first byte of each command

    @property
    def next_index(self) -> int:
        return self.first_index + len(self.offsets)

    def append(self, offset: int, command: bytes, term: int) -> None:
        """Record where the next entry is stored, with what must be known of it without a read."""
        self.offsets.append(offset)
        self.lengths.append(len(command))
        self.terms.append(term)
        self.kinds.append(command[0] if command else 0)

    def cut(self, index: int) -> None:
        """Discard the entries from `index` on."""
        # An emptied segment must not claim a later start than the log's new end, or the segments would be out of order.
        keep = max(0, index - self.first_index)
        if keep == 0:
            self.first_index = min(index, self.first_index)
        for column in (self.offsets, self.lengths, self.terms):
            del column[keep:]
        del self.kinds[keep:]


class RaftLog(Journal):  # type: ignore[misc]  # pysyncobj carries no types
    """A Raft log stored in a directory.

    Args:
        disk: The file system to use.
        directory: Created if it does not exist.
        segment_bytes: Size of a segment, except for the first few, which are smaller. A larger entry gets a segment of
            its own.
        tail_bytes: Total size of the newest entries that are kept in memory.
        durable: A point that the files have reached. What precedes it is never taken for a torn write.
        is_deferred: Leave the end of the files as it is, until the caller has checked it and calls `finish_opening`.

    Raises:
        CorruptData: The existing files are damaged. No entry has been removed.
        UnknownFormat: A newer version of Boreal wrote the files.
    """

    def __init__(
        self,
        disk: Disk,
        directory: str,
        *,
        segment_bytes: int = SEGMENT_BYTES_DEFAULT,
        tail_bytes: int = TAIL_BYTES_DEFAULT,
        durable: LogPoint | None = None,
        is_deferred: bool = False,
    ) -> None:
        self._disk = disk
        self._durable = durable or LogPoint()
        self._directory = directory
        self._segment_bytes = segment_bytes
        self._tail_bytes = tail_bytes

        # The files, and the newest entries in memory.
        self._segments: list[_Segment] = []
        self._firsts: list[int] = []  # each segment's `first_index`, for bisection
        self._tail: deque[Entry] = deque()
        self._tail_first = 1  # the index of `_tail[0]`
        self._tail_size = 0

        # What pysyncobj sees: the entries from `_first` to `_visible`. It reads both ends often, so they are cached.
        self._first = 1
        self._visible = 0
        self._first_entry: Entry | None = None
        self._last_entry: Entry | None = None

        # The records that `flush` has yet to write, and their size.
        self._buffer: list[bytes] = []
        self._buffered = 0

        self._term = 0
        self._voted_for: str | None = None
        self._batch = 1  # the number of the next fsync; each record carries it, to tell torn writes from damage

        # What `_open` has found and `finish_opening` acts on.
        self._restarts_in = -1  # a term, or -1 (`RaftHeader.restarts_in`)
        self._next_sequence = 1  # the number of the segment to create if none could be loaded
        self._is_old_format = False  # whether a segment of `FORMAT_VERSION` must be added

        self.last_index = 0
        """Index of the newest entry, durable or not."""
        self.durable_index = 0
        """Every entry up to this index is on disk."""
        self.dirty = False
        """Whether any change is not yet durable."""
        self.commit_floor = 1
        """Entries up to this index are known to be committed. Entry 1 always is: it is the same no-op in every log.

        The log's owner raises it before Raft starts, and after a catch-up from a feed.
        """
        self.applied_index: Callable[[], int] = lambda: 0
        """Returns the index of the last applied entry. `add` replaces no entry up to it. The log's owner sets it."""
        self.memberships: list[int] = []
        """Indices of the retained membership entries."""
        self.memberships_version = 0
        """Changes whenever `memberships` does, so that `journal.raft.membership` can tell when to read them again."""
        self.obsolete: list[int] = []
        """Numbers of the remaining segments of a damaged log that this one has replaced."""

        disk.make_directory(directory)
        self.loss = load_loss(disk, directory)
        """What this log has lost through damage, until `end_loss`."""
        try:
            self._open()
            if not is_deferred:
                self.finish_opening()
        except BaseException:
            self.abandon()
            raise

    def _assert_consistent(self) -> None:
        """Assert that the counters, the tail in memory and the segments describe the same log."""
        assert max(self._visible, self.durable_index) <= self.last_index
        assert self.dirty or self.durable_index == self.last_index, "an entry that is not durable needs an fsync"
        assert self._tail_first + len(self._tail) == self.last_index + 1, "the tail ends with the last entry"
        assert len(self._firsts) == len(self._segments)
        active = self._segments[-1]
        assert not active.offsets or active.next_index == self.last_index + 1, "the last entry is in the newest file"

    # ---- what pysyncobj calls ---------------------------------------------------------------------------------------

    def __len__(self) -> int:
        return max(0, self._visible - self._first + 1)

    def __getitem__(self, item: int | slice) -> Any:
        """Return entries by list position, not by Raft index. The only negative position allowed is -1."""
        if isinstance(item, slice):
            start, stop, _ = item.indices(len(self))
            return self.entries(self._first + start, max(0, stop - start))

        # pysyncobj reads the last entry for nearly every message, and the first one to convert each index to a
        # position.
        if item == -1:
            last = self._last_entry
            if last is None:
                raise IndexError("the log is empty")
            return last
        if item < 0 or item >= len(self):
            raise IndexError(item)
        if item == 0:
            if self._first_entry is None:
                self._first_entry = self.entry(self._first)
            return self._first_entry
        return self.entry(self._first + item)

    def _check_add(self, command: bytes, idx: int, term: int) -> Check:
        last = self.last_index
        is_repeated = self._first <= idx <= last and self._term_at(idx) == term
        yield
        assert self.last_index == (last if is_repeated else idx), "only an entry of another term removes entries"
        assert is_repeated or (self.dirty and self.durable_index < idx), "a new entry is not durable yet"
        assert self[-1] == (command, idx, term)
        assert self._term_at(idx) == term, "the segments agree with the tail"
        self._assert_consistent()

    @checked_by(_check_add)
    def add(self, command: bytes, idx: int, term: int) -> None:
        """Append an entry.

        If `deleteEntriesFrom` hid an entry with the same index and term, restore that one instead.

        Raises:
            HistoryDiffers: The entry would replace an applied one, or a different one of the same term.
        """
        if idx <= self.last_index:
            # A repeated entry is kept, and so are those after it, which may have been acknowledged. Two versions with
            # one index and term can only come from a member that was restored from an old disk image.
            if self._term_at(idx) == term:
                self._visible = idx
                self._last_entry = self.entry(idx)
                if self._last_entry[0] != command:
                    raise HistoryDiffers(f"the leader has another version of Raft entry {idx} of term {term}")
                return

            # An entry of another term replaces this one and all later ones (Raft §5.3), unless this one has been
            # applied.
            if idx <= self.applied_index():
                raise HistoryDiffers(f"the leader lacks Raft entry {idx}, which this member has applied")
            self._truncate(idx)
        elif self.last_index == 0 and not self._segments[-1].offsets:
            # This is the first entry, and a log may start at any index.
            self._first = idx
            self._tail_first = idx
            self.last_index = idx - 1
            self._segments[-1].first_index = idx
            self._firsts[-1] = idx
        if idx != self.last_index + 1:
            raise NodeFatal(f"Raft log: entry {idx} does not follow entry {self.last_index}")

        # The record is only buffered, so the tail must hold the entry at least until `mark_durable`.
        self._write(KIND_ENTRY, idx, term, command)
        self.last_index = self._visible = idx
        entry = (command, idx, term)
        self._last_entry = entry
        self._tail.append(entry)
        self._tail_size += len(command)

    def clear(self) -> None:
        """Raise NodeFatal, because Boreal does not use pysyncobj's snapshot installation.

        A lagging member gets missing events from a peer's feed instead.
        """
        raise NodeFatal("Raft log: pysyncobj tried to install a snapshot, but its snapshots are disabled")

    def deleteEntriesFrom(self, entryFrom: int) -> None:
        """Hide the entries from list position `entryFrom` on (0 is the oldest retained entry).

        They are really deleted only if `add` then appends an entry with a conflicting term. Otherwise `restore_hidden`
        makes them visible again.
        """
        self._visible = min(self._visible, self._first + entryFrom - 1)
        self._last_entry = self.entry(self._visible) if self._visible >= self._first else None

    def deleteEntriesTo(self, entryTo: int) -> None:
        """Delete the entries before list position `entryTo`, rounded down to whole segments."""
        self.compact(self._first + entryTo)

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:
        """Do nothing: a leader rediscovers the commit index, and the event log records what was applied."""

    def getRaftCommitIndex(self) -> int:
        """Return the highest index that is known to be committed without contacting a peer."""
        return max(1, min(self.commit_floor, self.last_index))

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:
        """Record the term and vote. They become durable with the next fsync, before any message is sent."""
        if (term, votedForNodeId) == (self._term, self._voted_for):
            return

        # Either would let this node vote twice in one term, which could elect two leaders.
        assert term >= self._term, "terms only grow"
        assert term > self._term or self._voted_for is None, "a vote is final for its term"
        self._term = term
        self._voted_for = votedForNodeId
        self._write(KIND_TERM, 0, term, msgspec.msgpack.encode(votedForNodeId))

    def getCurrentTerm(self) -> int:
        """Return the current term."""
        return self._term

    def getVotedForNodeId(self) -> str | None:
        """Return the node that this node voted for in the current term, or None."""
        return self._voted_for

    def _destroy(self) -> None:
        """Do nothing when pysyncobj shuts down, because the log's owner closes it."""

    # ---- what the driver calls --------------------------------------------------------------------------------------

    @property
    def first_index(self) -> int:
        """Return the index of the oldest retained entry."""
        return self._first

    @property
    def bytes_kept(self) -> int:
        """Return the total bytes written to all segments, excluding unused preallocated space."""
        return sum(segment.end for segment in self._segments)

    @property
    def file(self) -> DiskFile:
        """Return the file of the segment that `flush` writes to, which is the only file that needs an fsync."""
        return self._segments[-1].file

    @property
    def path(self) -> str:
        """Return the path of the segment that `flush` writes to."""
        return self._segments[-1].path

    def restore_hidden(self) -> None:
        """Undo `deleteEntriesFrom` for the entries that it hid and that no conflicting entry has since replaced."""
        if self._visible != self.last_index:
            self._visible = self.last_index
            self._last_entry = self.entry(self.last_index) if self.last_index >= self._first else None

    def entry(self, index: int) -> Entry:
        """Return the entry with this Raft index, from memory or disk. Raises DamagedEntry."""
        position = index - self._tail_first
        if 0 <= position < len(self._tail):
            return self._tail[position]

        # An older entry is read from its segment. DamagedEntry makes the node restart, which repairs the log.
        segment = self._segment_of(index)
        place = index - segment.first_index
        try:
            record = read_record(
                segment.file, segment.path, segment.sequence, segment.offsets[place], segment.lengths[place]
            )
        except CorruptData as error:
            raise DamagedEntry(str(error)) from None

        # A sound record of another entry is a misdirected write.
        if record.index != index or record.kind != KIND_ENTRY:
            raise DamagedEntry(f"{segment.path} at offset {record.offset}: expected entry {index}, not {record.index}")
        return record.payload, index, record.term

    def entries(self, index: int, count: int) -> list[Entry]:
        """Return up to `count` entries, starting at `index`."""
        return [self.entry(each) for each in range(index, min(index + count - 1, self._visible) + 1)]

    def entries_within(self, index: int, size: int) -> list[Entry]:
        """Return the entries from `index` on until their commands total `size` bytes, at least one if any exist."""
        found: list[Entry] = []
        while index <= self.last_index and (not found or size > 0):
            entry = self.entry(index)
            found.append(entry)
            size -= len(entry[0])
            index += 1
        return found

    def term_of(self, index: int) -> int:
        """Return the term of the entry with this Raft index. Hot path for the newest entries."""
        position = index - self._tail_first
        if 0 <= position < len(self._tail):
            return self._tail[position][2]
        return self._term_at(index)

    def first_of_term(self, index: int) -> int:
        """Return the lowest retained index from which all entries up to `index` have the same term."""
        term = self._term_at(index)
        while index > self._first and self._term_at(index - 1) == term:
            index -= 1
        return index

    def indices_of_kind(self, kind: int, through: int) -> list[int]:
        """Return the indices, up to `through`, of the entries whose command begins with the byte `kind`."""
        return [
            segment.first_index + place
            for segment in self._segments
            for place, found in enumerate(segment.kinds)
            if found == kind and segment.first_index + place <= through
        ]

    def point_after(self, index: int) -> LogPoint | None:
        """Return the point after a durable entry, or None if the log does not have that entry."""
        if not self._first <= index <= self.durable_index:
            return None

        # A segment stores each record's offset and the length of its payload.
        segment = self._segment_of(index)
        place = index - segment.first_index
        offset = segment.offsets[place] + segment.lengths[place] + OVERHEAD_BYTES
        return LogPoint(segment.sequence, offset, (segment.terms[place], index), self._term, self._voted_for)

    @property
    def end_point(self) -> LogPoint:
        """Return the point at which the log has been closed."""
        assert not self.dirty, "the point claims that everything before it is durable"
        active, last = self._segments[-1], (self._term_at(self.last_index), self.last_index)
        return LogPoint(active.sequence, active.end, last, self._term, self._voted_for, is_end=True)

    def written_segments(self) -> list[WrittenSegment]:
        """Return the segments that are not obsolete, oldest first."""
        return [WrittenSegment(each.sequence, each.path, each.end) for each in self._segments]

    def end_loss(self) -> None:
        """Durably record that the log again has everything that the member must have. Raises NodeFatal."""
        if self.loss is not None:
            remove_durably(self._disk, f"{self._directory}/{LOSS_NAME}")
            self.loss = None

    def reserve(self, size: int) -> bool:
        """Ensure that `size` bytes of entries can be written. Return False if the disk is full."""
        # The margin covers the entry's own framing, and a few records of terms and votes.
        active = self._segments[-1]
        if active.end + self._buffered + size + 4 * OVERHEAD_BYTES <= active.size:
            return True

        try:
            self._roll(size)
        except OSError as error:
            if error.errno in DISK_FULL:
                return False
            raise NodeFatal(f"Raft log: cannot create a segment in {self._directory}: {error}") from error
        return True

    def _check_flush(self) -> Check:
        assert self._buffered == sum(map(len, self._buffer))
        durable = self.durable_index
        yield
        assert not self._buffer
        assert self.durable_index == durable, "writing makes nothing durable"

    @checked_by(_check_flush)
    def flush(self) -> bool:
        """Write all buffered records to the operating system. Return True if `file` needs an fsync."""
        if self._buffer:
            active = self._segments[-1]
            buffer, end = self._buffer, active.end + self._buffered
            # Write zeros ahead now and then (`_ZEROS_BYTES`), but not past the end of the file.
            if end > active.zeroed:
                active.zeroed = min(max(end, active.size), end + _ZEROS_BYTES)
                buffer.append(bytes(active.zeroed - end))

            data = buffer[0] if len(buffer) == 1 else b"".join(buffer)
            try:
                active.file.write(data, active.end)
            except OSError as error:
                raise NodeFatal(f"Raft log: cannot write {active.path}: {error}") from error

            active.end = end
            buffer.clear()
            self._buffered = 0
        return self.dirty

    def _check_mark_durable(self) -> Check:
        assert not self._buffer, "nothing was added while the fsync was in flight"
        yield
        self._assert_consistent()

    @checked_by(_check_mark_durable)
    def mark_durable(self) -> None:
        """Record that the fsync of everything flushed so far has succeeded."""
        self.dirty = False
        self._batch += 1
        self.durable_index = self.last_index
        self._trim_tail()

    def fsync(self) -> None:
        """Flush and fsync, blocking until the log is durable.

        This is for opening, closing and tests. The driver does not block its event loop with it.
        """
        if self.flush():
            with fatal_io(f"Raft log: cannot fsync {self._segments[-1].path}"):
                self.file.fsync()
            self.mark_durable()

    def prepare(self) -> None:
        """Preallocate the next segment's file if the current segment is more than half full.

        This may run in another thread. Errors are ignored, because `reserve` will encounter them again.
        """
        active = self._segments[-1]
        spare = f"{self._directory}/{_SPARE_NAME}"
        if active.end * 2 < active.size or _SPARE_NAME in self._disk.names(self._directory):
            return

        # The file gets its final name only when it is complete, because `_create_segment` may take it at any time.
        making = f"{spare}.making"
        try:
            file = self._disk.open(making, create=True)
            try:
                file.allocate(preallocated_bytes(active.sequence + 1, self._segment_bytes))
                file.fsync()
            finally:
                file.close()
            self._disk.rename(making, spare)
        except OSError:
            return

    def compact(self, index: int) -> None:
        """Delete the segments that hold only entries below `index`. Those entries must be durable and applied.

        The newest entry and at least one segment are always kept, and so is everything while there is a `loss`.
        """
        last = self.last_index
        dropped = False
        while len(self._segments) > 1 and self.loss is None:
            oldest = self._segments[0]

            # The log must still have a durable entry afterward. A truncation may have left the next segments empty.
            successor = next((each for each in self._segments[1:] if each.offsets), None)
            if oldest.next_index > index or successor is None or successor.first_index > self.durable_index:
                break

            self._remove_obsolete()  # first, because only the header of `oldest` marks them as obsolete
            self._remove(oldest)
            del self._segments[0], self._firsts[0]
            dropped = True
        if not dropped:
            return

        # Forget what is known in memory about the deleted entries.
        self._first = self._segments[0].first_index
        self._first_entry = None
        if self.memberships and self.memberships[0] < self._first:
            self.memberships = [each for each in self.memberships if each >= self._first]
            self.memberships_version += 1
        while self._tail and self._tail_first < self._first:
            self._tail_size -= len(self._tail.popleft()[0])
            self._tail_first += 1
        assert self._first <= self.last_index == last, "compaction keeps the newest entry"
        self._assert_consistent()

    @property
    def first_sequence(self) -> int:
        """Return the number of the oldest segment."""
        return self.obsolete[0] if self.obsolete else self._segments[0].sequence

    def seal(self) -> int:
        """Start a new segment, so that `compact` can delete all present entries, and return its number.

        It must not run while an fsync is in flight. Raises OSError, for example if the disk is full.
        """
        if self._segments[-1].offsets:
            self._roll(0)
        return self._segments[-1].sequence

    def begin_after(self, index: int, term: int) -> None:
        """Discard all entries and restart the log with a no-op entry at `index` with `term`.

        That entry and all earlier ones must already be committed and durably applied, as recorded by a snapshot. The
        change is durable when this method returns. It must not run while an fsync is in flight. After a crash, recovery
        finds the new log if the new segment was durable, and otherwise the old log.
        """
        # Buffered records belong to the old segment, and must not end up in the new one.
        self.flush()

        # Empty the log in memory.
        old, self._segments, self._firsts = self._segments, [], []
        self._tail.clear()
        self._tail_size = 0
        self._first = self._tail_first = index
        self.last_index = self._visible = self.durable_index = index - 1
        self._first_entry = self._last_entry = None
        if self.memberships:
            self.memberships = []
            self.memberships_version += 1

        # The new header makes the old segments obsolete, so a crash after it finds the new log.
        with fatal_io(f"Raft log: cannot create a segment in {self._directory}"):
            self._create_segment(old[-1].sequence + 1, index, 0, restarts_in=term)
        self.add(bytes([EntryKind.NO_OP]), index, term)
        self.fsync()
        assert self._first == self.last_index == self.durable_index == index, "the new log is durable first"

        for segment in old:
            self._remove(segment)

    def close(self) -> None:
        """Fsync and close the log."""
        self.fsync()
        self.abandon()

    def abandon(self) -> None:
        """Close the log after a failure, without writing anything. The terms of its entries stay readable."""
        for segment in self._segments:
            segment.file.close()

    # ---- writing ----------------------------------------------------------------------------------------------------

    def _write(self, kind: int, index: int, term: int, payload: bytes) -> None:
        """Buffer one record for the newest segment, or for a new one if it does not fit. Hot path."""
        active = self._segments[-1]
        if active.end + self._buffered + len(payload) + OVERHEAD_BYTES > active.size:
            with fatal_io(f"Raft log: cannot create a segment in {self._directory}"):
                self._roll(len(payload))
            active = self._segments[-1]

        record = encode_record(active.sequence, kind, self._batch, index, term, payload)
        if kind == KIND_ENTRY:
            # After a truncation, a segment's first entry may precede the one that its header announced.
            if not active.offsets:
                active.first_index = self._firsts[-1] = index
            active.append(active.end + self._buffered, payload, term)
            if payload[0] == _MEMBERSHIP:
                self._note_membership(index)

        self._buffer.append(record)
        self._buffered += len(record)
        self.dirty = True

    def _roll(self, size: int) -> None:
        """Start a new segment with room for `size` bytes.

        The full segment is fsynced first, so that only the newest segment can have a torn write.
        """
        self.flush()
        active = self._segments[-1]
        with fatal_io(f"Raft log: cannot fsync {active.path}"):
            active.file.fsync()
        self._create_segment(active.sequence + 1, self.last_index + 1, size)

    def _create_segment(self, sequence: int, first_index: int, size: int, *, restarts_in: int = -1) -> None:
        """Durably create a segment with room for `size` bytes, and make it the newest. Raises OSError."""
        assert not self._buffer, "buffered records carry the number of the previous segment"
        assert not self._segments or sequence == self._segments[-1].sequence + 1, "a gap would look like a lost file"
        path = self._path(sequence)
        spare = f"{self._directory}/{_SPARE_NAME}"

        # The header repeats the term and the vote, so that compaction can delete the records that set them.
        header = RaftHeader(
            FORMAT_VERSION, sequence, first_index, self._term, self._voted_for, restarts_in, bool(self.obsolete)
        )
        record = encode_record(sequence, KIND_HEADER, self._batch, first_index, 0, msgspec.msgpack.encode(header))
        size = max(preallocated_bytes(sequence, self._segment_bytes), size + 2 * OVERHEAD_BYTES + len(record) + 4096)

        # Use the file that `prepare` has allocated in the background, if there is one.
        try:
            file = create_segment(self._disk, path, size, record, spare=spare)
        except FileNotFoundError:
            file = create_segment(self._disk, path, size, record)

        segment = _Segment(sequence, path, file, file.size(), first_index)  # a spare may be larger than `size`
        segment.end = len(record)
        self._segments.append(segment)
        self._firsts.append(first_index)

    def _truncate(self, index: int) -> None:
        """Permanently discard the entries from `index` on, because an entry with another term replaces them."""
        # The files stay as they are. Recovery repeats this truncation when it reads the replacing entry.
        for place, segment in enumerate(self._segments):
            if segment.next_index > index:
                segment.cut(index)
                self._firsts[place] = segment.first_index

        while self._tail and self._tail_first + len(self._tail) > index:
            self._tail_size -= len(self._tail.pop()[0])
        self._tail_first = min(self._tail_first, index)
        self.last_index = self._visible = index - 1
        self.durable_index = min(self.durable_index, index - 1)

        # A configuration is in effect only while its entry is in the log.
        if self.memberships and self.memberships[-1] >= index:
            self.memberships = [each for each in self.memberships if each < index]
            self.memberships_version += 1
        if index <= self._first:
            self._first_entry = None

    def _remove(self, segment: _Segment) -> None:
        """Delete a segment durably, so that a crash cannot leave an older segment without its successor."""
        segment.file.close()
        remove_durably(self._disk, segment.path)

    def _remove_obsolete(self) -> None:
        """Delete the obsolete segments, oldest first."""
        while self.obsolete:
            remove_durably(self._disk, self._path(self.obsolete.pop(0)))

    def _note_membership(self, index: int) -> None:
        self.memberships.append(index)
        self.memberships_version += 1

    def _trim_tail(self) -> None:
        """Drop the oldest entries from memory beyond `tail_bytes`, but not the last. All must have been written."""
        tail = self._tail
        while self._tail_size > self._tail_bytes and len(tail) > 1:
            self._tail_size -= len(tail.popleft()[0])
            self._tail_first += 1

    # ---- reading ----------------------------------------------------------------------------------------------------

    def _path(self, sequence: int) -> str:
        return segment_path(self._directory, sequence)

    def _segment_of(self, index: int) -> _Segment:
        """Return the segment that holds the entry `index`. Raises IndexError if the log does not have it."""
        if not self._first <= index <= self.last_index:
            raise IndexError(f"entry {index} is not within {self._first} … {self.last_index}")
        place = bisect_right(self._firsts, index) - 1
        segment = self._segments[place]
        while index >= segment.next_index:
            # A truncation left this segment empty or short, and the entry was rewritten in a later one.
            place += 1
            segment = self._segments[place]
        return segment

    def _term_at(self, index: int) -> int:
        segment = self._segment_of(index)
        return segment.terms[index - segment.first_index]

    def _open(self) -> None:
        """Read all segments, and rebuild the state in memory. Raises CorruptData or UnknownFormat."""
        # A crash may have interrupted `prepare`.
        names = [name for name in self._disk.names(self._directory) if name.startswith("raft-")]
        for name in names:
            if name.endswith(".making"):
                self._disk.remove(f"{self._directory}/{name}")

        # A segment that restarts the log makes the earlier ones obsolete, so they may be damaged or missing.
        sequences = segment_sequences(names, "raft-")
        restart = self._last_restart(sequences)
        if restart:
            place = sequences.index(restart.sequence)
            self.obsolete, sequences = sequences[:place], sequences[place:]

        # Compaction deletes from the front, so a gap is a lost file. Only the checkpoint can show that the newest is
        # lost.
        for expected, sequence in enumerate(sequences, sequences[0] if sequences else 0):
            if sequence != expected:
                raise CorruptData(f"{self._path(expected)} is missing; {self._path(sequence)} follows")
        if self._durable.sequence > max(sequences, default=0):
            raise CorruptData(f"{self._path(self._durable.sequence)} is missing")

        versions = [self._load(each, first=each == sequences[0], last=each == sequences[-1]) for each in sequences]
        if restart and not restart.keeps_obsolete:  # a crash has interrupted `begin_after`
            self._remove_obsolete()

        # All recovered entries count as durable, because `finish_opening` fsyncs them before the log is used.
        self._next_sequence = max(sequences, default=0) + 1
        self._is_old_format = 0 < max(versions, default=0) < FORMAT_VERSION
        self._visible = self.durable_index = self.last_index
        self._first = next((segment.first_index for segment in self._segments if segment.offsets), self._first)
        self._tail_first = self.last_index + 1
        self._firsts = [segment.first_index for segment in self._segments]
        if self.last_index >= self._first:
            self._last_entry = self.entry(self.last_index)

    def finish_opening(self) -> None:
        """Remove the remains of a torn write, and make the log ready for appending. Raises NodeFatal or OSError."""
        # Without the cleaning, remains of a torn write could follow the next records and be read as part of the log.
        if self._segments:
            active = self._segments[-1]
            size = max(preallocated_bytes(active.sequence, self._segment_bytes), active.end + HEADER_BYTES)
            active.size = clean_tail("Raft log", self._disk, active.file, active.path, active.end, size)
        else:
            self._create_segment(self._next_sequence, 1, 0)
        self._batch += 1  # `clean_tail` has made the recovered records durable

        if self._restarts_in >= 0 and self.last_index < self._first:
            # The machine crashed after writing the header but before writing the entry that it announces.
            self.add(bytes([EntryKind.NO_OP]), self._first, self._restarts_in)
            self.fsync()

        # Earlier releases refuse a log with a segment of this version (`FORMAT_VERSION`).
        if self._is_old_format:
            self._roll(0)
        self._assert_consistent()

    def _last_restart(self, sequences: list[int]) -> RaftHeader | None:
        """Return the newest header that makes all earlier segments obsolete, if there are earlier ones."""
        for sequence in reversed(sequences[1:]):
            path = self._path(sequence)
            try:
                with reading(path), closing(self._disk.open(path)) as file:
                    header = decode_raft_header(path, read_record(file, path, sequence, 0).payload)
            except CorruptData:
                continue  # `_load` tells a torn header from a damaged one
            if header.restarts_in >= 0 and header.sequence == sequence:
                return header
        return None

    def _load(self, sequence: int, *, first: bool, last: bool) -> int:
        """Read a segment, and return its format version, or 0 if it was incomplete and has been removed."""
        path = self._path(sequence)
        with reading(path):
            file = self._disk.open(path)

        # The checkpoint may know that this segment was durable up to some offset. Nothing before that is a torn write.
        durable_end = self._durable.offset if sequence == self._durable.sequence else 0
        records = scan(file, path, sequence, last=last)
        head = next(records, None)
        if head is None:
            if not last or durable_end:
                raise CorruptData(f"{path} at offset 0: no segment header")
            # The machine crashed while the segment was being created, so nothing in it was acknowledged.
            file.close()
            remove_durably(self._disk, path)
            return 0

        if head.kind != KIND_HEADER:
            raise CorruptData(f"{path} at offset 0: record kind {head.kind} instead of a segment header")
        header = decode_raft_header(path, head.payload)
        if header.sequence != sequence:
            raise CorruptData(f"{path} at offset 0: the header belongs to segment {header.sequence}")

        # A segment may begin before the end of its predecessor, after a truncation, but never after it.
        if not first and header.first_index > self.last_index + 1:
            raise CorruptData(
                f"{path}: begins at entry {header.first_index}, but the previous segment ends at entry "
                f"{self.last_index}"
            )

        # The oldest segment says where the log begins. Each header has the term and vote at its creation.
        if first:
            self._first, self.last_index = header.first_index, header.first_index - 1
            self._restarts_in = header.restarts_in
        self._term, self._voted_for = header.term, header.voted_for

        segment = _Segment(sequence, path, file, file.size(), header.first_index)
        segment.end = head.end
        self._segments.append(segment)
        self._firsts.append(segment.first_index)
        for record in records:
            self._load_record(segment, record.kind, record.offset, record.index, record.term, record.payload)
            segment.end = record.end
            self._batch = max(self._batch, record.batch)  # the numbers of fsyncs continue after a restart

        if segment.end < durable_end:
            raise CorruptData(f"{path} at offset {segment.end}: records up to offset {durable_end} were durable")
        return header.version

    def _load_record(self, segment: _Segment, kind: int, offset: int, index: int, term: int, payload: bytes) -> None:
        """Repeat the effect of one record on the state in memory, as `add` or `setCurrentTerm` had it."""
        if kind == KIND_TERM:
            self._term, self._voted_for = term, msgspec.msgpack.decode(payload, type=str | None)
            return
        if kind != KIND_ENTRY:
            raise UnknownFormat(f"{segment.path} at offset {offset}: record of unknown kind {kind}")

        # An entry at an index that is already in use has replaced the log from there on.
        if index <= self.last_index:
            self._truncate(index)

        # Entries are contiguous. Only the very first one may have any index.
        if not segment.offsets:
            if index != self.last_index + 1 and self.last_index >= self._first:
                raise CorruptData(f"{segment.path} at offset {offset}: entry {index} follows entry {self.last_index}")
            segment.first_index = self._firsts[-1] = index
        elif index != self.last_index + 1:
            raise CorruptData(f"{segment.path} at offset {offset}: entry {index} follows entry {self.last_index}")

        segment.append(offset, payload, term)
        if payload[0] == _MEMBERSHIP:
            self._note_membership(index)
        self.last_index = index
