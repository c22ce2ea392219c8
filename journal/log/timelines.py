"""Timelines: every restore starts a new one, with a range of LSNs of its own.

The files of the event log count bytes from `FIRST_LSN` on every timeline. The LSN that a client sees is that count plus
the timeline's offset:

    timeline 1, offset 0      |-------- shared --------|-- lost in the restore --|
    timeline 2, offset X                                  ...    |-------- shared --------|-- new -->
                                                       ^ branch point                     ^ branch point + X

So an LSN identifies its timeline, even for a consumer that stores nothing else. An LSN up to the branch point is
translated. Any other LSN of an earlier timeline names a transaction that this database never had, and is refused.

Offsets are drawn from 2^56 bytes, so two restores of the same backup get disjoint ranges too, except with a probability
of the journal's size divided by 2^56. The list is fixed by the restore: a new member gets it with its first feed.
"""

from __future__ import annotations

import hashlib
import io

import msgspec

from journal.disk_files import read_file, reading
from journal.environment import Disk
from journal.errors import BorealError, CorruptData
from journal.log.segment import create_segment, encode_record, read_stream

FILE_NAME = "timelines"
_GAP_BYTES_MIN = 1 << 50
"""Minimum distance between the offsets of consecutive timelines. It exceeds the size of any journal."""
_OFFSET_MAX = (1 << 63) - _GAP_BYTES_MIN
"""Client drivers store an LSN in a signed 64-bit integer."""


class TooManyTimelines(BorealError):
    """The LSN space is exhausted, which takes at least 126 successive restores."""

    sqlstate = "54000"


class Branch(msgspec.Struct, array_like=True, frozen=True):
    """One restore: the end LSN (without offset) of the last restored event, and the new timeline's offset."""

    end_lsn: int
    offset: int


class Timelines(msgspec.Struct, array_like=True, frozen=True):
    """The restores that led to this database, oldest first."""

    branches: tuple[Branch, ...] = ()

    @property
    def number(self) -> int:
        """Return the number of the current timeline, counted from 1 as in PostgreSQL."""
        return len(self.branches) + 1

    @property
    def offset(self) -> int:
        """Return the offset that the current timeline adds to every LSN."""
        return self.branches[-1].offset if self.branches else 0

    def translate(self, lsn: int) -> int | None:
        """Translate `lsn` to the current timeline, or return None if it is not in this timeline's history."""
        # Each timeline's LSNs lie between its offset and the next one's.
        if lsn >= self.offset:
            return lsn

        offsets = [0, *(branch.offset for branch in self.branches)]
        place = max(place for place, offset in enumerate(offsets) if offset <= lsn)
        translated = lsn - offsets[place] + self.offset
        return translated if self.shares(place + 1, translated) else None

    def shares(self, number: int, lsn: int) -> bool:
        """Check whether timeline `number` shares the current timeline's history up to `lsn`.

        `lsn` is an LSN of the current timeline.
        """
        # A later restore may have gone back to before an earlier branch point.
        later = self.branches[number - 1 :]
        return number <= self.number and all(lsn - self.offset <= branch.end_lsn for branch in later)

    def branch(self, end_lsn: int, seed: bytes) -> Timelines:
        """Return these timelines plus a new one that branches off at `end_lsn`, for a restore.

        Args:
            end_lsn: The end of the last restored event, without the offset that a timeline adds to its LSNs.
            seed: Determines the new timeline's LSN offset. Equal seeds give equal timelines.

        Raises:
            TooManyTimelines: The LSN space is exhausted.
        """
        # 24 bits of the hash, in steps of 4 GiB, give an offset below 2^56.
        drawn = int.from_bytes(hashlib.sha256(seed).digest()[:3], "big") << 32
        offset = self.offset + _GAP_BYTES_MIN + drawn
        if offset > _OFFSET_MAX:
            raise TooManyTimelines(
                f"timeline {self.number} is the highest possible timeline: copy the data with pg_dump instead"
            )
        return Timelines((*self.branches, Branch(end_lsn, offset)))


def load_timelines(disk: Disk, directory: str) -> Timelines:
    """Read the timelines of the event log in a directory. Raises CorruptData."""
    if FILE_NAME not in disk.names(directory):
        return Timelines()
    path = f"{directory}/{FILE_NAME}"
    with reading(path):
        return decode_timelines(path, read_file(disk, path))


def decode_timelines(path: str, content: bytes) -> Timelines:
    """Decode the content of a timelines file. Raises CorruptData."""
    record = next(read_stream(io.BytesIO(content), path, 0), None)
    if record is None:
        raise CorruptData(f"{path} is empty")
    return msgspec.msgpack.decode(record.payload, type=Timelines)


def save_timelines(disk: Disk, directory: str, timelines: Timelines) -> None:
    """Write the timelines file atomically and durably. Raises OSError."""
    path = f"{directory}/{FILE_NAME}"

    # The file is one record, which gives it a CRC.
    record = encode_record(0, 0, 0, 0, 0, msgspec.msgpack.encode(timelines))
    create_segment(disk, f"{path}.tmp", len(record), record).close()
    disk.rename(f"{path}.tmp", path)
    disk.fsync_directory(directory)
