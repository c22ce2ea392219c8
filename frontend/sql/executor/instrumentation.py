"""Per-node execution statistics for EXPLAIN ANALYZE.

In a pipeline, the consumers' code runs inside the node's code. Their time is subtracted by moving the node's start time
forward. The remainder is the time of the node and its inputs, which is what PostgreSQL reports.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from msgspec import Struct

from frontend.sql.executor.sorting import SortedRuns
from frontend.sql.executor.spilling import SpilledBuckets, SpilledSet, SpilledTable
from frontend.sql.executor.state import ELEMENT_BYTES, size_of


class Memory(NamedTuple):
    """Space used by a sort or hash table, in kilobytes of memory and of disk. `method` is set for sorts only."""

    memory: int
    disk: int
    method: str = ""


class Instrument(Struct, eq=False):
    """Execution statistics of one plan node.

    Attributes:
        rows: Rows produced, summed over all loops.
        loops: Number of times the node was run.
        removed: Row pairs rejected by a join filter.
        began: Start time of the current loop plus the time its consumers have used since; 0 if no loop is running.
        startup_seconds: Time until the first row, summed over all loops.
        total_seconds: Time until the end, summed over all loops.
        memory: Space used; None if the node stores no rows.
        pushdown: For a scan, the `PushdownPlan` if any storage node has applied it.
        pushed_limit: The number of rows for which such a scan first asks, or 0 if it asks for all.
    """

    rows: int = 0
    loops: int = 0
    removed: int = 0
    began: float = 0.0
    startup_seconds: float = 0.0
    total_seconds: float = 0.0
    memory: Memory | None = None
    pushdown: Any = None
    pushed_limit: int = 0
    _last: float = 0.0
    _is_first: bool = False

    def begin(self, now: float) -> None:
        """Record the start of a loop, that is, of one run of the node."""
        self.finish_loop()
        self.loops += 1
        self.began = self._last = now
        self._is_first = True

    def record_row(self, now: float) -> None:
        """Record that the node produced a row."""
        self.rows += 1
        self._last = now
        if self._is_first:
            self._is_first = False
            self.startup_seconds += now - self.began

    def record_pushdown(self, pushdown: Any, limit: int, rejected_count: int) -> None:
        """Record that storage nodes have applied a scan's pushdown. The rows that they rejected count as produced."""
        self.pushdown, self.pushed_limit = pushdown, limit
        self.rows += rejected_count

    def end(self, now: float) -> None:
        """Record that the node has produced its last row in this loop."""
        self._last = now
        self.finish_loop()

    def finish_loop(self) -> None:
        """Add the current loop's time to the totals.

        A loop that did not reach `end`, for example because of a LIMIT, counts as stopped at its last row.
        """
        if self.began:
            seconds = max(self._last - self.began, 0.0)
            self.total_seconds += seconds
            if self._is_first:
                self.startup_seconds += seconds
            self.began = 0.0

    def record_sort(self, rows: list[Any], is_cut: bool) -> None:
        """Record the sort method and the space used by `rows`, which are about to be sorted.

        Args:
            is_cut: Whether a top-N sort has discarded rows.
        """
        if isinstance(rows, SortedRuns):
            self.memory = Memory(0, rows.stored_bytes + 1023 >> 10, "external merge")
        else:
            self.memory = _taken(rows, rows[-1] if rows else None)._replace(
                method="top-N heapsort" if is_cut else "quicksort"
            )

    def record_hash_table(self, table: Any, newest: Any) -> None:
        """Record the space used by a completed hash table, estimated from its element `newest`."""
        taken = _taken(table, newest)
        if isinstance(table, SpilledBuckets | SpilledSet | SpilledTable):
            taken = taken._replace(disk=table.records.stored_bytes + 1023 >> 10)
        self.memory = taken


def _taken(collection: Any, newest: Any) -> Memory:
    return Memory((len(collection) * (ELEMENT_BYTES + size_of(newest)) >> 10) + 1, 0)
