"""Window functions over more rows than fit in memory, computed one partition at a time.

The rows arrive in window order and are sorted by partition. The common frames, from the first row to the current row or
its peers, are computed in a streaming pass over partitions of any size. For all other frames, the values that the calls
use must fit in memory, but the rest of each row can spill to disk.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import groupby, islice
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from frontend.sql.executor.sorting import SortOrder, sort_all
from frontend.sql.executor.spilling import Yields, spill_rows
from frontend.sql.executor.state import check_memory_limit, size_of

if TYPE_CHECKING:
    from frontend.sql.executor.state import ExecutionState
    from frontend.sql.executor.window_plans import WindowCallPlan, WindowPlan

EMPTY: list[Any] = []
ROWS_PER_YIELD = 512

_SECOND = itemgetter(1)
_COUNTING = ("row_number", "rank", "dense_rank")


def compute_on_disk(
    plan: WindowPlan, state: ExecutionState, rows: Iterable[Any], values_of: Callable[[list[Any]], Yields]
) -> Yields:
    """Compute window calls over rows that were spilled to disk, one partition at a time.

    Return a list, which may itself be spilled, of (the row's other columns, the calls' results) in window order.

    Args:
        rows: Tuples of (partition key, order key, other columns, arguments, order value), sorted by the order key.
        values_of: Computes the calls' results for a partition in memory.

    Raises:
        SqlError: 53200 if a partition has to be held in memory and is too large.
    """
    result = _Results(state)
    numbered = yield from sort_all(state, _numbered(rows), SortOrder())
    for _, pairs in groupby(numbered, itemgetter(0)):
        partition = map(_SECOND, pairs)
        if _runs_forward(plan):
            yield from _row_by_row(plan, state, partition, result)
        else:
            yield from _as_a_whole(state, partition, values_of, result)
    return result.rows


def _numbered(rows: Iterable[Any]) -> Iterator[list[Any]]:
    """Yield lists of (partition number, row). Partitions are numbered in order of first appearance."""
    numbers: dict[Any, int] = {}
    walker = iter(rows)
    while some := list(islice(walker, ROWS_PER_YIELD)):
        yield [(numbers.setdefault(row[0], len(numbers)), row) for row in some]


class _Results:
    """Output rows with their window results, spilled to disk beyond `work_mem`."""

    def __init__(self, state: ExecutionState) -> None:
        self._state = state
        self._untested = 0
        self.rows: list[Any] = []

    def add(self, payload: Any, values: tuple[Any, ...]) -> Yields:
        """Append an output row, periodically checking memory use and yielding."""
        self.rows.append((payload, values))
        self._untested += 1
        if self._untested >= ROWS_PER_YIELD:
            self._untested = 0
            if self._state.needs_spill(_RESULTS, len(self.rows), self.rows[-1]):
                self.rows = yield from spill_rows(self._state, self.rows)
            yield EMPTY


_RESULTS, _PAYLOADS, _PEERS = -2, -3, -4
"""Memory accounting ids for `ExecutionState.needs_spill`."""


def _as_a_whole(
    state: ExecutionState, rows: Iterable[Any], values_of: Callable[[list[Any]], Yields], result: _Results
) -> Yields:
    partition: list[Any] = []
    payloads: list[Any] = []
    for count, row in enumerate(rows):
        partition.append((None, row[1], None, row[3], row[4]))
        payloads.append(row[2])
        if not count % ROWS_PER_YIELD:
            check_memory_limit(len(partition) * size_of(partition[-1]))
            if state.needs_spill(_PAYLOADS, len(payloads), payloads[-1]):
                payloads = yield from spill_rows(state, payloads)
            yield EMPTY
    values = yield from values_of(partition)
    for place, payload in enumerate(payloads):
        yield from result.add(payload, tuple([column[place] for column in values]))


# ── row by row ──────────────────────────────────────────────────────────────────────────────────────────────────────


def _runs_forward(plan: WindowPlan) -> bool:
    """Check whether each row's results depend only on the preceding rows and its peers."""
    frame = plan.frame
    return (
        frame.start == "unbounded_preceding"
        and frame.end == "current"
        and frame.mode != "groups"
        and frame.exclusion == "none"
        and all(call.function is None or call.function.__name__ in _COUNTING for call in plan.calls)
    )


def _row_by_row(plan: WindowPlan, state: ExecutionState, rows: Iterable[Any], result: _Results) -> Yields:
    running = _Running(plan.calls)
    ends_at_row = plan.frame.mode == "rows"
    for _, peers in groupby(rows, _SECOND) if plan.ordered else ((None, rows),):
        running.begin_peers()
        if ends_at_row:
            for row in peers:
                running.add(row)
                yield from result.add(row[2], running.values(running.totals()))
            continue
        payloads: list[Any] = []
        for count, row in enumerate(peers):
            running.add(row)
            payloads.append(row[2])
            if count % ROWS_PER_YIELD == ROWS_PER_YIELD - 1:
                if state.needs_spill(_PEERS, len(payloads), payloads[-1]):
                    payloads = yield from spill_rows(state, payloads)
                yield EMPTY
        totals = running.totals()
        for payload in payloads:
            yield from result.add(payload, running.values(totals))


class _Running:
    """The running states of the window calls in one partition."""

    def __init__(self, calls: tuple[WindowCallPlan, ...]) -> None:
        self._calls = calls
        self._accumulators = [None if call.create is None else call.create() for call in calls]
        self._added = self._row_number = self._rank = self._dense_rank = 0

    def begin_peers(self) -> None:
        """Start a new peer group, because the next row has a different ORDER BY key."""
        self._rank = self._added + 1
        self._dense_rank += 1

    def add(self, row: Any) -> None:
        """Add a row to the accumulators."""
        self._added += 1
        values = row[3]
        for call, accumulator in zip(self._calls, self._accumulators, strict=True):
            if accumulator is None or (call.filter >= 0 and values[call.filter] is not True):
                continue
            arguments = [values[place] for place in call.arguments]
            if not (call.skips_null and None in arguments):
                accumulator.add(*arguments)

    def totals(self) -> list[Any]:
        """Return each aggregate's result over the rows so far, with None for calls that are not aggregates."""
        return [None if accumulator is None else accumulator.result() for accumulator in self._accumulators]

    def values(self, totals: list[Any]) -> tuple[Any, ...]:
        """Return the results of all calls for the next output row, given the aggregates' `totals`."""
        self._row_number += 1
        numbers = {"row_number": self._row_number, "rank": self._rank, "dense_rank": self._dense_rank}
        return tuple(
            [
                total if call.function is None else numbers[call.function.__name__]
                for call, total in zip(self._calls, totals, strict=True)
            ]
        )
