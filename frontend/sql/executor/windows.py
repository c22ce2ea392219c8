"""Runtime evaluation of window functions: partitions, peer groups and frames.

    rows ──sort by partition and order──▶ partitions ──▶ peer ranges ──▶ frame ranges ──▶ one value per row and call

The generated code collects each row as (partition key, order key, row, call arguments, order value); this module sorts
the rows and computes the results. Frames are half-open index ranges.

Aggregates over frames are computed incrementally. A growing frame adds rows to one accumulator. A sliding frame uses
the accumulator's `remove` or `merge` method (`_Overlaps`) if it has one, and is otherwise recomputed from its rows.
Frames with EXCLUDE are recomputed for each row. Other frames that are the same for consecutive rows are computed once.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice, pairwise, repeat
from operator import itemgetter
from typing import Any

from frontend.builtin.registry import WindowFunction, WindowPartition
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.executor.sorting import SortOrder, sort_rows
from frontend.sql.executor.spilling import Yields
from frontend.sql.executor.state import ExecutionState
from frontend.sql.executor.window_offsets import check_offset
from frontend.sql.executor.window_plans import FrameSpecification, WindowCallPlan, WindowPlan
from frontend.sql.executor.window_streams import compute_on_disk
from frontend.types.datetime import INFINITE_INTERVALS
from storage.optimizations import ENABLED

EMPTY: list[Any] = []
ROWS_PER_YIELD = 512


_ORDER, _PAYLOAD = itemgetter(1), itemgetter(2)


def compute(plan: WindowPlan, state: ExecutionState, rows: list[Any], start_offset: Any, end_offset: Any) -> Yields:
    """Compute the window calls, and return a list of (payload, results) in window order.

    Args:
        rows: Tuples of (partition key, order key, payload, arguments, order value).

    Raises:
        SqlError: 22004 for a NULL frame offset, 22013 for a negative one.
    """
    context = state.context
    _check_offsets(plan.frame, start_offset, end_offset)

    # The plan is shared by all executions, so functions that need this one's context get it in a copy.
    if any(call.context for call in plan.calls):
        calls = [
            replace(call, create=partial(call.create, context)) if call.context and call.create is not None else call
            for call in plan.calls
        ]
        plan = replace(plan, calls=tuple(calls))

    # Sort all rows by the window's order first. Grouping keeps that order within each partition.
    is_spilled = type(rows) is not list
    if plan.ordered:
        rows = yield from sort_rows(rows, SortOrder(_ORDER, plan.reverse))
    if is_spilled:
        values_of = partial(_partition, plan, context, start_offset=start_offset, end_offset=end_offset)
        return (yield from compute_on_disk(plan, state, rows, values_of))

    groups: dict[Any, list[Any]] = defaultdict(list)
    for count, row in enumerate(rows):
        groups[row[0]].append(row)
        if not count % ROWS_PER_YIELD:
            yield EMPTY

    result: list[tuple[Any, ...]] = []
    for partition in groups.values():
        values = yield from _partition(plan, context, partition, start_offset, end_offset)
        pairs = zip(map(_PAYLOAD, partition), zip(*values, strict=True) if values else repeat(()), strict=False)
        for _ in range(0, len(partition), ROWS_PER_YIELD):
            result += islice(pairs, ROWS_PER_YIELD)
            yield EMPTY
    return result


def _check_offsets(frame: FrameSpecification, start: Any, end: Any) -> None:
    for kind, offset, name in ((frame.start, start, "starting"), (frame.end, end, "ending")):
        if kind not in ("preceding", "following"):
            continue
        if offset is None:
            raise SqlError("22004", f"frame {name} offset must not be null")
        if frame.mode != "range" and offset < 0:
            raise SqlError("22013", f"frame {name} offset must not be negative")


def _partition(plan: WindowPlan, context: Context, rows: list[Any], start_offset: Any, end_offset: Any) -> Yields:
    size = len(rows)
    peer_start, peer_end = _peers(plan, rows)
    yield EMPTY
    frame_start = _bounds(plan, context, rows, start_offset, peer_start, True)
    ends = _bounds(plan, context, rows, end_offset, peer_end, False)
    frame_end = [stop if stop > begin else begin for begin, stop in zip(frame_start, ends, strict=True)]
    yield EMPTY
    columns: list[Sequence[Any]] = []
    for call in plan.calls:
        arguments = [[row[3][position] for row in rows] for position in call.arguments]
        partition = WindowPartition(size, arguments, peer_start, peer_end, frame_start, frame_end)
        if call.function is None:
            columns.append((yield from _aggregate(plan, call, _kept(call, rows, arguments), partition)))
            continue
        if plan.frame.exclusion != "none" and call.function.__name__ in ("first_value", "last_value", "nth_value"):
            columns.append(_excluding_values(plan, call.function, partition))
        else:
            columns.append(call.function(partition))
        yield EMPTY
    return columns


def _excluding_values(plan: WindowPlan, function: WindowFunction, partition: WindowPartition) -> list[Any]:
    """Compute first_value, last_value or nth_value with EXCLUDE, treating each frame as a partition."""
    values: list[Any] = []
    for row in range(partition.size):
        chosen = _included(plan.frame.exclusion, row, partition)
        size = len(chosen)
        if not size:
            values.append(None)
            continue
        # Only the value argument comes from the frame's rows; the other arguments come from the current row.
        picked = [
            [column[at] for at in chosen] if place == 0 else [column[row]] * size
            for place, column in enumerate(partition.arguments)
        ]
        inner = WindowPartition(size, picked, range(size), range(1, size + 1), [0] * size, [size] * size)
        values.append(function(inner)[0])
    return values


def _peers(plan: WindowPlan, rows: list[Any]) -> tuple[Sequence[int], Sequence[int]]:
    size = len(rows)
    if not plan.ordered:
        return [0] * size, [size] * size
    edges = [place for place in range(1, size) if rows[place][1] != rows[place - 1][1]]
    if len(edges) == size - 1:  # Each row is its own only peer.
        return range(size), range(1, size + 1)
    starts: list[int] = []
    ends: list[int] = []
    for begin, end in pairwise([0, *edges, size]):
        starts += [begin] * (end - begin)
        ends += [end] * (end - begin)
    return starts, ends


def _bounds(
    plan: WindowPlan, context: Context, rows: list[Any], offset: Any, edges: Sequence[int], is_start: bool
) -> Sequence[int]:
    """Return the start, or the exclusive end, of each row's frame. `edges` has the same for its peer group."""
    size, kind = len(rows), plan.frame.start if is_start else plan.frame.end
    if kind.startswith("unbounded"):
        return [0 if kind == "unbounded_preceding" else size] * size
    if plan.frame.mode == "range":
        return edges if kind == "current" else _range_bounds(plan, context, rows, kind, offset, edges, is_start)

    # ROWS and GROUPS count from the current row or peer group, and stop at the ends of the partition.
    if kind == "current":
        shift = 0
    else:
        shift = -offset if kind == "preceding" else offset
    if plan.frame.mode == "rows":
        shift = min(max(shift + (not is_start), -size), size)
        return [*repeat(0, -shift), *range(max(shift, 0), min(size + shift, size)), *repeat(size, shift)]
    groups = sorted(set(edges))
    moved = {}
    for at, edge in enumerate(groups, shift):
        if at < 0:
            moved[edge] = 0
        else:
            moved[edge] = groups[at] if at < len(groups) else size
    return [moved[edge] for edge in edges]


def _range_bounds(
    plan: WindowPlan, context: Context, rows: list[Any], kind: str, offset: Any, edges: Sequence[int], is_start: bool
) -> list[int]:
    size = len(rows)
    assert plan.add is not None
    assert plan.subtract is not None
    order = plan.order_key or (lambda value: value)
    # The values ascend or descend, with the NULLs at one end. For a NULL row, the bound is the edge of its peer group.
    values = [row[4] for row in rows]
    first = next((place for place, value in enumerate(values) if value is not None), size)
    last = next((place for place in range(size, 0, -1) if values[place - 1] is not None), 0)
    keys = [order(value) for value in values[first:last]]
    descending = plan.descending
    if descending:
        keys = keys[::-1]
    shift = plan.subtract if (kind == "preceding") != descending else plan.add
    if keys:
        check_offset(offset)
    result = []
    for place, value in enumerate(values):
        if value is None:
            result.append(edges[place])
            continue
        try:
            moved = shift(value, offset, context)
        except SqlError as error:
            if error.sqlstate == "22003":  # The bound is outside the type's range.
                found = 0 if shift is plan.subtract else len(keys)
            elif error.sqlstate == "22008" and offset == INFINITE_INTERVALS[1]:  # Infinity minus infinity, as below.
                found = len(keys) if is_start == descending else 0
            else:
                raise
            result.append(last - found if descending else first + found)
            continue
        if moved != moved and value == value:  # Infinity minus infinity: treat the bound as unlimited.
            moved = type(value)("inf" if is_start == descending else "-inf")
        found = (bisect_right if is_start == descending else bisect_left)(keys, order(moved))
        result.append(last - found if descending else first + found)
    return result


# ── aggregates over frames ──────────────────────────────────────────────────────────────────────────────────────────


def _kept(call: WindowCallPlan, rows: list[Any], arguments: list[list[Any]]) -> list[bool] | None:
    """Return whether the aggregate includes each row (after FILTER and NULL skipping), or None for all."""
    if call.filter < 0 and not call.skips_null:
        return None
    keep = [call.filter < 0 or row[3][call.filter] is True for row in rows]
    if call.skips_null:
        for column in arguments:
            keep = [so_far and value is not None for so_far, value in zip(keep, column, strict=True)]
    return keep


def _included(exclusion: str, row: int, partition: WindowPartition) -> list[int]:
    """Return the rows of a row's frame that remain after EXCLUDE CURRENT ROW, GROUP or TIES."""
    low, high = (row, row + 1) if exclusion == "current" else (partition.peer_start[row], partition.peer_end[row])
    kept = row if exclusion == "ties" else -1
    frame = range(partition.frame_start[row], partition.frame_end[row])
    return [place for place in frame if not low <= place < high or place == kept]


OVERLAP_ROWS_MIN = 6  # Fewer rows are faster to add again.


class _Overlaps:
    """Aggregates the rows that a sliding frame shares with the previous one, in amortized constant time per row.

    This is the two-stack queue (Tangwongsan, Hirzel and Schneider, "Low-Latency Sliding-Window Aggregation in
    Worst-Case Constant Time", DEBS 2017). The rows are split at a middle row. Each row before it has an accumulator
    for the rows from there to the middle, and all later rows share one. A range is a merge of two accumulators, so no
    row is ever subtracted. When the frame's start reaches the middle, the frame's end becomes the new middle.
    """

    def __init__(self, create: Callable[[], Any], taken: list[tuple[Any, ...]], keep: list[bool] | None) -> None:
        self._create, self._taken, self._keep = create, taken, keep
        self._front: list[Any] = []  # Item i has the i + 1 rows before the middle.
        self._back = create()  # The rows from the middle to `_end`.
        self._middle = self._end = 0

    def accumulator(self, start: int, end: int) -> Any:
        """Return an accumulator that has the rows from `start` to just before `end`. The caller may add to it."""
        front, taken, keep = self._front, self._taken, self._keep
        if not 0 < self._middle - start <= len(front) or end < self._end:
            front.clear()
            for place in range(end - 1, start - 1, -1):
                suffix = self._create()
                if keep is None or keep[place]:
                    suffix.add(*taken[place])
                if front:
                    suffix.merge(front[-1])
                front.append(suffix)
            self._back, self._middle, self._end = self._create(), end, end
        for place in range(self._end, end):
            if keep is None or keep[place]:
                self._back.add(*taken[place])
        self._end = end
        del front[self._middle - start :]
        accumulator = front.pop()
        accumulator.merge(self._back)
        return accumulator


def _aggregate(plan: WindowPlan, call: WindowCallPlan, keep: list[bool] | None, partition: WindowPartition) -> Yields:
    """Return an aggregate's value over each row's frame. `keep` has the results of its FILTER, if any."""
    create, size, arguments = call.create, partition.size, partition.arguments
    assert create is not None
    taken: list[tuple[Any, ...]] = list(zip(*arguments, strict=True)) if arguments else [()] * size
    exclusion = plan.frame.exclusion
    values: list[Any] = []
    work = 0

    # EXCLUDE makes a hole in the frame, which moves with the row, so each frame is aggregated from the start.
    if exclusion != "none":
        for row in range(size):
            accumulator = create()
            chosen = _included(exclusion, row, partition)
            for place in chosen:
                if keep is None or keep[place]:
                    accumulator.add(*taken[place])
            values.append(accumulator.result())
            work += len(chosen) + 1
            if work > ROWS_PER_YIELD:
                work = 0
                yield EMPTY
        return values

    # Otherwise the accumulator holds the rows from `low` to `high`, and is moved from each frame to the next.
    accumulator = create()
    removes = hasattr(accumulator, "remove")
    if hasattr(accumulator, "can_remove"):  # The inverse function is exact only for some values.
        is_sliding = size > 1 and partition.frame_start[-1] > 0
        removes = is_sliding and ENABLED.merged_frames and accumulator.can_remove(*arguments)
    merges = hasattr(accumulator, "merge") and not removes and size > OVERLAP_ROWS_MIN and ENABLED.merged_frames
    overlaps = _Overlaps(create, taken, keep) if merges else None
    low = high = 0
    current: Any = None
    known = False
    for start, end in zip(partition.frame_start, partition.frame_end, strict=True):
        if known and start == low and end == high:  # Peers often have the same frame.
            values.append(current)
            continue

        # Rows leave the frame by a merge of partial results, by the inverse function below, or else by starting over.
        if overlaps is not None and low < start <= high - OVERLAP_ROWS_MIN and high <= end:
            accumulator, low = overlaps.accumulator(start, high), start
            work += 3
        elif start < low or end < high or (start > low and not removes) or start >= high:
            accumulator, low, high = create(), start, start
        while low < start:
            if (keep is None or keep[low]) and accumulator.remove(*taken[low]):  # The inverse function has given up.
                accumulator, high = create(), start
                break
            low += 1
            work += 1
        # Rows that enter the frame are simply added.
        while high < end:
            if keep is None or keep[high]:
                accumulator.add(*taken[high])
            high += 1
            work += 1
        low = start
        current = accumulator.result()
        known = True
        values.append(current)
        work += 1
        if work > ROWS_PER_YIELD:
            work = 0
            yield EMPTY
    return values
