"""Sorting that yields to other sessions, with an external merge sort beyond `work_mem`.

In memory, rows are sorted in runs of a few thousand, with a yield after each. Beyond `work_mem`, longer runs are
written to disk.

    rows ──▶ too many? ──▶ sorted ──▶ a run on disk ─┐
              └─ the rest ─▶ sorted ─────────────────┴─▶ merged as they are read

All sorts are stable: rows with equal keys keep their input order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cmp_to_key
from heapq import merge
from itertools import batched, chain, groupby, islice
from operator import itemgetter, length_hint
from typing import Any

from frontend.sql.executor.spilling import Yields, rows_per_chunk
from frontend.sql.executor.state import ExecutionState
from frontend.sql.executor.temporary_files import Place, TemporaryFile, TemporaryFiles

EMPTY: list[Any] = []
SORT_RUN = 4096  # Rows sorted without yielding, which takes 1 to 3 ms.
MERGE_CHUNK = 512
TIES_CHUNK = 128  # Whole keys that are computed without yielding, which takes 1 to 3 ms.

_KEY_LENGTH_MAX = 2_000_000
"""The characters, bytes and elements that the keys of one uninterrupted sort may have together."""
_UNMEASURED_ROWS_MAX = 10
_NESTED = tuple, list

RUNS_MAX = 64
"""Number of runs at one merge level that are merged into one longer run."""


class SortOrder:
    """The key function and direction of a sort. The compiler sets them once it knows the row layout.

    Attributes:
        has_short_keys: The keys' types limit their size, so they need not be measured.
    """

    __slots__ = ("has_short_keys", "key", "reverse")

    def __init__(self, key: Callable[[Any], Any] = itemgetter(0), reverse: bool = False) -> None:
        self.key = key
        self.reverse = reverse
        self.has_short_keys = False

    def sort(self, rows: list[Any]) -> None:
        """Sort in place. Long keys are compared by Python code, because a single C call cannot be preempted."""
        key = self.key
        if self.has_short_keys or len(rows) <= _UNMEASURED_ROWS_MAX or _are_small([*map(key, rows)]):
            rows.sort(key=key, reverse=self.reverse)
        else:
            rows.sort(key=lambda row: _PreemptibleKey(key(row)), reverse=self.reverse)


_PreemptibleKey: Callable[[Any], Any] = cmp_to_key(lambda one, other: -(one < other))


def _are_small(values: list[Any]) -> bool:
    """Check whether sort keys are within `_KEY_LENGTH_MAX`. Each reference to a shared value counts."""
    length = 0
    while values:
        if (length := length + sum(map(length_hint, values))) > _KEY_LENGTH_MAX:
            return False
        if not any(issubclass(kind, _NESTED) for kind in set(map(type, values))):
            break
        values = [item for value in values if isinstance(value, _NESTED) for item in value]
    return True


def sort_rows(rows: list[Any], order: SortOrder) -> Yields:
    """Sort `rows`, and return an iterable that can be read once. Call with `yield from`."""
    ordered = yield from _sort_in_memory(rows, order)
    return rows.in_order(ordered, order) if type(rows) is SortedRuns else ordered


def _sort_in_memory(rows: list[Any], order: SortOrder) -> Yields:
    """Sort in runs with a yield after each, then merge the runs with a yield every few hundred rows."""
    key, reverse = order.key, order.reverse
    if len(rows) <= SORT_RUN:
        order.sort(rows)
        return rows
    runs = []
    for start in range(0, len(rows), SORT_RUN):
        run = rows[start : start + SORT_RUN]
        order.sort(run)
        runs.append(run)
        yield EMPTY
    merged: list[Any] = []
    append = merged.append
    for count, row in enumerate(merge(*runs, key=key, reverse=reverse)):
        append(row)
        if not count % MERGE_CHUNK:
            yield EMPTY
    return merged


class SortedRuns(list[Any]):
    """The input of an external sort. Most rows are on disk in sorted runs; the list itself holds the newest rows,
    unsorted.
    """

    def __init__(self, files: TemporaryFiles) -> None:
        super().__init__()
        self._files = files
        self._runs: list[tuple[int, TemporaryFile, list[Place]]] = []  # (merge level, file, chunk locations)

    @property
    def stored_bytes(self) -> int:
        """Return the size of the runs' files in bytes."""
        return sum({id(file): file.size for _, file, _ in self._runs}.values())

    def store(self, rows: Iterable[Any], size: int, level: int = 0) -> Yields:
        """Write sorted `rows` to disk as one run, in chunks of `size` rows."""
        file = next((file for other, file, _ in self._runs if other == level), None) or TemporaryFile(self._files)
        places: list[Place] = []
        walker = iter(rows)
        while piece := list(islice(walker, size)):
            places.append(file.store(piece))
            yield EMPTY
        self._runs.append((level, file, places))

    def join_runs(self, order: SortOrder, size: int) -> Yields:
        """Merge `RUNS_MAX` runs of one level into one run of the next level, as long as there are that many.

        This keeps the final merge small, and keeps older rows ahead of newer ones.
        """
        while len(self._runs) >= RUNS_MAX and self._runs[-RUNS_MAX][0] == self._runs[-1][0]:
            joined = self._runs[-RUNS_MAX:]
            del self._runs[-RUNS_MAX:]
            yield from self.store(_merged(joined, order), size, joined[0][0] + 1)

    def in_order(self, rows: Iterable[Any], order: SortOrder) -> Iterator[Any]:
        """Return an iterator that merges the runs on disk with `rows`, the sorted in-memory rows."""
        return _merged(self._runs, order, rows)


def _merged(
    runs: Iterable[tuple[int, TemporaryFile, list[Place]]], order: SortOrder, *last: Iterable[Any]
) -> Iterator[Any]:
    sources = [chain.from_iterable(map(file.load, places)) for _, file, places in runs]
    return merge(*sources, *last, key=order.key, reverse=order.reverse)


def spill_sorted(state: ExecutionState, rows: list[Any], order: SortOrder) -> Yields:
    """Sort the in-memory rows, move them to disk, and return a `SortedRuns` to pass to `sort_rows`."""
    spilled = rows if type(rows) is SortedRuns else SortedRuns(state.files)
    size = min(rows_per_chunk(rows), len(rows) // RUNS_MAX + 1)  # Merging holds one chunk per run in memory.
    ordered = yield from _sort_in_memory(rows, order)
    yield from spilled.store(ordered, size)
    rows.clear()
    yield from spilled.join_runs(order, size)
    return spilled


def sort_all(state: ExecutionState, chunks: Iterable[list[Any]], order: SortOrder) -> Yields:
    """Sort rows that arrive in lists, spilling if necessary; return an iterable that can be read once."""
    rows: list[Any] = []
    for piece in chunks:
        rows.extend(piece)
        if rows and state.needs_spill(_SORTED, len(rows), rows[-1]):
            rows = yield from spill_sorted(state, rows, order)
        yield EMPTY
    return (yield from sort_rows(rows, order))


def break_ties(
    state: ExecutionState, rows: Iterable[Any], full_key: Callable[[Any], Any], reverse: bool
) -> Iterator[list[Any]]:
    """Finish a sort by abbreviated keys, and yield its rows in lists, which may be empty.

    Args:
        rows: Tuples that start with (abbreviated key, row), sorted by that key.
        full_key: Returns the whole key of such a tuple. It is called only for those that are tied.
    """
    order = SortOrder(reverse=reverse)
    batch: list[Any] = []
    for _, tied in groupby(rows, order.key):
        some = list(islice(tied, TIES_CHUNK))
        ordered: Iterable[Any] = some

        # Most groups are small. A large one must yield while it is sorted, and may have to spill.
        if len(some) == TIES_CHUNK:
            keyed = ((full_key(each), each[1]) for each in chain(some, tied))
            ordered = yield from sort_all(state, map(list, batched(keyed, TIES_CHUNK, strict=False)), order)
        elif len(some) > 1:
            ordered = pairs = [(full_key(each), each[1]) for each in some]
            order.sort(pairs)

        for each in ordered:
            batch.append(each[1])
            if len(batch) >= TIES_CHUNK:
                yield batch
                batch = []
    yield batch


_SORTED = -1
"""Memory accounting id of `sort_all`. One id is enough, because an execution never runs two such sorts concurrently."""
