"""The sparse index of an event log's segment: where its positions, times and LSNs are.

It has an entry per 64 KiB. From there a reader goes on record by record.
"""

from __future__ import annotations

import zlib
from array import array
from bisect import bisect_left, bisect_right
from typing import NamedTuple

import msgspec

STEP_BYTES = 64 << 10


class Start(NamedTuple):
    """Where to begin to read a segment: a record's offset, and the LSN of its first byte."""

    offset: int
    lsn: int


class SparseIndex:
    """The record at offsets[i] begins with positions[i], stamped stamps[i], at lsns[i]."""

    __slots__ = ("lsns", "offsets", "positions", "stamps")

    def __init__(self) -> None:
        self.positions = array("Q")
        self.stamps = array("Q")
        self.offsets = array("Q")
        self.lsns = array("Q")

    def due(self, offset: int) -> bool:
        """Whether the record at this offset gets an entry."""
        return not self.offsets or offset - self.offsets[-1] >= STEP_BYTES

    def cut(self, end: int) -> None:
        """Forget what is at this offset and behind it."""
        while self.offsets and self.offsets[-1] >= end:
            for column in (self.positions, self.stamps, self.offsets, self.lsns):
                column.pop()

    def note(self, position: int, commit_ts: int, offset: int, lsn: int) -> None:
        """A record has been appended, or read."""
        if self.due(offset):
            self.positions.append(position)
            self.stamps.append(commit_ts)
            self.offsets.append(offset)
            self.lsns.append(lsn)

    def before_position(self, position: int) -> Start | None:
        """A record before the one that holds `position`'s first part, or the segment's first; None where there is no record."""
        return self._start(bisect_left(self.positions, position) - 1)

    def position_near(self, lsn: int) -> int:
        """Of a record at or before an LSN; 0 where there is no record."""
        return self.positions[max(0, bisect_right(self.lsns, lsn) - 1)] if self.positions else 0

    def before_time(self, commit_ts: int) -> Start | None:
        """A record before the first event after this time, or the segment's first."""
        return self._start(bisect_right(self.stamps, commit_ts) - 1)

    def _start(self, at: int) -> Start | None:
        at = max(0, at)
        return Start(self.offsets[at], self.lsns[at]) if self.offsets else None

    def encode(self) -> bytes:
        """As it is kept in a file."""
        columns = (self.positions, self.stamps, self.offsets, self.lsns)
        data = msgspec.msgpack.encode([column.tobytes() for column in columns])
        return zlib.crc32(data).to_bytes(4, "little") + data

    @classmethod
    def decode(cls, data: bytes) -> SparseIndex | None:
        """None if the bytes are damaged, or of a time when there were no LSNs."""
        if not data or zlib.crc32(data[4:]) != int.from_bytes(data[:4], "little"):
            return None  # empty: a file whose name alone has survived a power loss
        index = cls()
        columns = (index.positions, index.stamps, index.offsets, index.lsns)
        contents = msgspec.msgpack.decode(data[4:], type=list[bytes])
        if len(contents) != len(columns):
            return None
        for column, content in zip(columns, contents, strict=True):
            column.frombytes(content)
        return index
