"""The sparse index of an event log segment, which maps positions, timestamps and LSNs to file offsets.

It has one entry per 64 KiB. A reader scans record by record from the nearest entry.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from typing import NamedTuple

from journal.invariants import Check, checked_by

STEP_BYTES = 64 << 10
COLUMNS_COUNT = 4


class ScanStart(NamedTuple):
    """A starting point for reading a segment: a record's offset and the LSN of its first byte."""

    offset: int
    lsn: int


class SparseIndex:
    """Parallel arrays: the record at offsets[i] starts with positions[i], commit timestamp stamps[i] and lsns[i]."""

    __slots__ = ("lsns", "offsets", "positions", "stamps")

    def __init__(self) -> None:
        self.positions = array("Q")
        self.stamps = array("Q")
        self.offsets = array("Q")
        self.lsns = array("Q")

    def due(self, offset: int) -> bool:
        """Check whether the record at `offset` is the first, or 64 KiB past the last indexed one."""
        return not self.offsets or offset - self.offsets[-1] >= STEP_BYTES

    def cut(self, end: int) -> None:
        """Remove the entries at or after the offset `end`."""
        while self.offsets and self.offsets[-1] >= end:
            for column in self._columns:
                column.pop()

    def after(self, start: ScanStart, position: int, commit_ts: int) -> SparseIndex:
        """Return the index of the records from `start` on, which follow the event with this position and timestamp."""
        # The first record's own timestamp is not known here. A lower bound serves the searches as well.
        index = SparseIndex()
        index.note(position + 1, commit_ts + 1, *start)
        for place in range(bisect_right(self.offsets, start.offset), len(self.offsets)):
            index.note(self.positions[place], self.stamps[place], self.offsets[place], self.lsns[place])
        return index

    def extend(self, later: SparseIndex, lsn_offset: int) -> None:
        """Add the entries of an index of later records, whose LSNs are relative to `lsn_offset`."""
        for position, stamp, offset, lsn in zip(later.positions, later.stamps, later.offsets, later.lsns, strict=True):
            if not self.offsets or offset > self.offsets[-1]:  # the two may overlap, and the columns must stay sorted
                for column, value in zip(self._columns, (position, stamp, offset, lsn + lsn_offset), strict=True):
                    column.append(value)

    @property
    def _columns(self) -> tuple[array[int], ...]:
        return self.positions, self.stamps, self.offsets, self.lsns

    def _check_note(self, position: int, commit_ts: int, offset: int, lsn: int) -> Check:
        if self.offsets:
            assert offset >= self.offsets[-1], "bisection needs sorted columns"
            assert lsn >= self.lsns[-1], "bisection needs sorted columns"
            assert position >= self.positions[-1], "bisection needs sorted columns"
        yield

    @checked_by(_check_note)
    def note(self, position: int, commit_ts: int, offset: int, lsn: int) -> None:
        """Index the record at `offset` if it is the first, or at least 64 KiB past the last indexed one."""
        if self.due(offset):
            self.positions.append(position)
            self.stamps.append(commit_ts)
            self.offsets.append(offset)
            self.lsns.append(lsn)

    def before_position(self, position: int) -> ScanStart | None:
        """Return an indexed record before the one containing the first part of `position`.

        Fall back to the segment's first record. Return None if the segment has no records.
        """
        # An entry with the same position may be a later part of a large event, so the search takes the one before.
        return self._start(bisect_left(self.positions, position) - 1)

    def before_lsn(self, lsn: int) -> ScanStart | None:
        """Return an indexed record at or before `lsn`, or the first. Return None if the segment has no records."""
        return self._start(bisect_right(self.lsns, lsn) - 1)

    def before_time(self, commit_ts: int) -> ScanStart | None:
        """Return an indexed record before the first event after `commit_ts`.

        Fall back to the segment's first record. Return None if the segment has no records.
        """
        return self._start(bisect_right(self.stamps, commit_ts) - 1)

    def _start(self, at: int) -> ScanStart | None:
        """Return the entry number `at`, or the first if that is negative, or None if the index is empty."""
        at = max(0, at)
        return ScanStart(self.offsets[at], self.lsns[at]) if self.offsets else None

    def encode(self) -> list[bytes]:
        """Return the columns for the index file."""
        return [column.tobytes() for column in self._columns]

    @classmethod
    def decode(cls, contents: list[bytes]) -> SparseIndex:
        """Decode the result of `encode`."""
        index = cls()
        for column, content in zip(index._columns, contents, strict=True):
            column.frombytes(content)
        return index
