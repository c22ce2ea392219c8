"""Which key ranges of a storage view are worth compacting, because much of their data has been deleted.

RocksDB flushes and compacts when writes fill its memtable and levels, so a quiet node would keep deleted data, and step
over deleted keys, forever. The counts are in memory. What a restart forgets is left to RocksDB's own compactions.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from storage.encoding import keys
from storage.encoding.versions import AREAS, HISTORY_PREFIX

BYTES_MIN = 128 << 10
"""Fewer deleted bytes are not worth a flush."""

REWRITE_FACTOR = 4
"""A range is compacted if its files are at most this many times as large as what was deleted from it."""

QUIET_FACTOR = 16
"""Deletions have subsided if the last round added at most one part in this many. A steady load takes as many rounds."""

RANGES_MAX = 1000
_RANGE_DELETION_BYTES = 1 << 10  # each one in the memtable makes new iterators slower, even if it covers nothing
_TOP_LEVELS_BYTES = 8 << 20  # every compaction also rewrites the newest files, which overlap all keys

Files = Sequence[Mapping[str, Any]]
"""The result of RocksDB's `live_files`."""


@dataclass(slots=True)
class DeletedRange:
    """The bytes deleted from low <= key <= high: since its last compaction, since the last flush, and in this round."""

    low: bytes
    high: bytes
    total_bytes: int = 0
    unflushed_bytes: int = 0
    recent_bytes: int = 0

    def file_bytes(self, files: Files) -> int:
        """Return the size of the files that overlap the range."""
        return sum(file["size"] for file in files if file["start_key"] <= self.high and self.low <= file["end_key"])


class DeletedRanges:
    """Counts the deleted bytes of one storage view, by table or index."""

    def __init__(self) -> None:
        self._ranges: dict[bytes, DeletedRange] = {}
        self._quiet: list[bytes] = []

    def delete_prefix(self, batch: Any, prefix: bytes, size_bytes: int) -> None:
        """Add to a write batch the deletion of all keys with a prefix, which have about this size."""
        batch.delete_range(prefix, keys.successor(prefix))
        self.note(prefix, keys.successor(prefix), size_bytes + _RANGE_DELETION_BYTES)

    def delete_relation(self, batch: Any, prefix: bytes, size_bytes: int) -> None:
        """Like `delete_prefix`, for a table or index. Its bytes are in rows or large values, not the history store."""
        for area in AREAS:
            self.delete_prefix(batch, area + prefix, 0 if area == HISTORY_PREFIX else size_bytes)

    def note_keys(self, deleted: Mapping[bytes, bytes]) -> None:
        """Count deleted values, given by stored key."""
        rest = sorted(deleted)
        while rest:
            end = bisect_left(rest, keys.successor(_place(rest[0])), 1)
            some, rest = rest[:end], rest[end:]
            self.note(some[0], some[-1], sum(map(len, some)) + sum(map(len, map(deleted.__getitem__, some))))

    def note(self, low: bytes, high: bytes, size_bytes: int) -> None:
        """Count bytes that were deleted from low <= key <= high."""
        if len(self._ranges) >= RANGES_MAX:
            self._ranges = {b"": _union(self._ranges.values())}
        found = self._ranges.setdefault(_place(low), DeletedRange(low, high))
        found.low, found.high = min(found.low, low), max(found.high, high)
        found.total_bytes += size_bytes
        found.unflushed_bytes += size_bytes
        found.recent_bytes += size_bytes

    def end_round(self) -> bool:
        """End a round of a few seconds, and return whether deletions have subsided that are worth a flush."""
        ranges = self._ranges
        self._quiet = [key for key, each in ranges.items() if each.recent_bytes * QUIET_FACTOR <= each.unflushed_bytes]
        for each in ranges.values():
            each.recent_bytes = 0
        return sum(ranges[key].unflushed_bytes for key in self._quiet) >= BYTES_MIN

    def take(self, files: Files) -> list[DeletedRange]:
        """Remove and return the ranges to compact. Call it right after `end_round` has returned True."""
        quiet = {key: self._ranges.pop(key) for key in self._quiet}
        least_bytes = min(sum(file["size"] for file in files), _TOP_LEVELS_BYTES)

        def is_worthwhile(deleted: DeletedRange) -> bool:
            allowed_bytes = deleted.total_bytes * REWRITE_FACTOR
            return allowed_bytes >= least_bytes and allowed_bytes >= deleted.file_bytes(files)

        taken = [quiet.pop(key) for key in self._quiet if is_worthwhile(quiet[key])]
        if quiet and is_worthwhile(rest := _union(quiet.values())):  # many small tables may share their files
            return [*taken, rest]
        for each in quiet.values():
            each.unflushed_bytes = 0
        self._ranges |= quiet
        return taken


def _place(stored: bytes) -> bytes:
    return stored[: keys.PREFIX_LENGTH * (2 if stored.startswith(AREAS[1:]) else 1)]


def _union(ranges: Iterable[DeletedRange]) -> DeletedRange:
    lows, highs, *counts = zip(*[(r.low, r.high, r.total_bytes, r.unflushed_bytes) for r in ranges], strict=True)
    return DeletedRange(min(lows), max(highs), *map(sum, counts))
