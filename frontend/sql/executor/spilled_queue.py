"""A statement's queue of foreign key work, once it exceeds `work_mem` (`frontend.sql.compiler.foreign_keys`)."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Any

from frontend.sql.executor.spilling import EMPTY, Yields, rows_per_chunk
from frontend.sql.executor.state import ExecutionState
from frontend.sql.executor.temporary_files import Place, TemporaryFile


class SpilledQueue(list[Any]):
    """A queue of (constraints, key, old row, new row) whose oldest entries are on disk. The list has the others.

    Attributes:
        stored_count: The number of entries that have been written to disk.
    """

    def __init__(self, state: ExecutionState) -> None:
        super().__init__()
        self._file = TemporaryFile(state.files)
        self._chunks: deque[Place] = deque()
        self._numbers: dict[object, int] = {}  # The constraints have compiled code, and stay in memory.
        self.stored_count = 0

    def store(self, entries: list[Any]) -> None:
        """Write entries to disk, after all stored ones and before those in memory."""
        numbers = self._numbers
        numbered = [(numbers.setdefault(links, len(numbers)), key, old, new) for links, key, old, new in entries]
        self._chunks.append(self._file.store(numbered))
        self.stored_count += len(entries)

    def batches(self) -> Iterator[list[Any]]:
        """Remove and yield all entries in order, including those that the caller appends between two batches."""
        while self._chunks or self:
            if self:
                size = rows_per_chunk(self)
                for start in range(0, len(self), size):
                    self.store(self[start : start + size])
                self.clear()
            constraints = [*self._numbers]
            yield [(constraints[number], *rest) for number, *rest in self._file.load(self._chunks.popleft())]


def spill_queue(state: ExecutionState, entries: list[Any]) -> Yields:
    """Move all entries to disk, and return the `SpilledQueue` that replaces `entries`."""
    spilled = entries if type(entries) is SpilledQueue else SpilledQueue(state)
    size = rows_per_chunk(entries)
    for start in range(0, len(entries), size):
        spilled.store(entries[start : start + size])
        yield EMPTY
    entries.clear()
    return spilled
