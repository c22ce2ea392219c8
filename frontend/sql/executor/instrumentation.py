"""What EXPLAIN ANALYZE wants to know of each node of a plan.

In a pipeline, a node's code has that of its consumers in its midst. Their time is taken out by moving the node's beginning; what is left is the
node's own time and that of the nodes that it reads, as PostgreSQL counts it.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from frontend.sql.executor.sorting import SortedRuns
from frontend.sql.executor.spilling import SpilledBuckets, SpilledSet, SpilledTable
from frontend.sql.executor.state import ELEMENT_BYTES, size_of


class Memory(NamedTuple):
    """What a sort or a hash table has taken: kilobytes in memory, and on disk; `method` is a sort's."""

    memory: int
    disk: int
    method: str = ""


class Instrument:
    """Of one node.

    Attributes:
        rows: given, in all loops.
        loops: how often it was run.
        removed: pairs of rows that a join's further condition has removed.
        began: when the loop under way began, less what its consumers have taken since; 0: there is none.
        startup_seconds, total_seconds: until the first rows of all loops, and until their ends.
        memory: None where it keeps nothing.
    """

    __slots__ = (
        "_is_first",
        "_last",
        "began",
        "loops",
        "memory",
        "removed",
        "rows",
        "startup_seconds",
        "total_seconds",
    )

    def __init__(self) -> None:
        self.rows = self.loops = self.removed = 0
        self.began = self.startup_seconds = self.total_seconds = self._last = 0.0
        self.memory: Memory | None = None
        self._is_first = False

    def begin(self, now: float) -> None:
        """The node runs, perhaps again."""
        self.settle()
        self.loops += 1
        self.began = self._last = now
        self._is_first = True

    def give(self, now: float) -> None:
        """It has a row."""
        self.rows += 1
        self._last = now
        if self._is_first:
            self._is_first = False
            self.startup_seconds += now - self.began

    def end(self, now: float) -> None:
        """It has no more."""
        self._last = now
        self.settle()

    def settle(self) -> None:
        """A loop that nobody has ended was stopped at its last row, by a LIMIT for example."""
        if self.began:
            seconds = max(self._last - self.began, 0.0)
            self.total_seconds += seconds
            if self._is_first:
                self.startup_seconds += seconds
            self.began = 0.0

    def has_sorted(self, rows: list[Any], is_cut: bool) -> None:
        """What is about to be sorted. `is_cut`: under a LIMIT, of which something was left out."""
        if isinstance(rows, SortedRuns):
            self.memory = Memory(0, rows.stored_bytes + 1023 >> 10, "external merge")
        else:
            self.memory = _taken(rows, rows[-1] if rows else None)._replace(
                method="top-N heapsort" if is_cut else "quicksort"
            )

    def has_hashed(self, table: Any, newest: Any) -> None:
        """A table that is complete."""
        taken = _taken(table, newest)
        if isinstance(table, SpilledBuckets | SpilledSet | SpilledTable):
            taken = taken._replace(disk=table.records.stored_bytes + 1023 >> 10)
        self.memory = taken


def _taken(collection: Any, newest: Any) -> Memory:
    return Memory((len(collection) * (ELEMENT_BYTES + size_of(newest)) >> 10) + 1, 0)
