"""Runtime support for aggregates that need sorted or distinct input.

The input is collected while the groups are built, and fed to the accumulator at the end.

    ORDER BY       rows (sort key, arguments), sorted
    DISTINCT       each argument tuple once; without ORDER BY, sorted by the arguments, as in PostgreSQL
    WITHIN GROUP   ordered-set: sorted values, direct arguments to result(); hypothetical: see frontend.builtin.registry

Input beyond `work_mem` spills to disk, and duplicates are then removed during the sort.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import chain
from operator import itemgetter
from typing import Any

from frontend.sql.executor.sorting import MERGE_CHUNK, SortOrder, sort_all, sort_rows
from frontend.sql.executor.spilling import CHUNK_ROWS_MAX, SpilledTable, spill_table
from frontend.sql.executor.state import ExecutionState, check_memory_limit, size_of
from frontend.sql.executor.temporary_files import Place, TemporaryFile

EMPTY: list[Any] = []
_FIRST = itemgetter(0)
Finish = Generator[list[Any], None, Any]
Row = tuple[Any, tuple[Any, ...]]


class AggregateInput:
    """The collected input of one aggregate in one group, as (sort key, arguments) rows.

    Attributes:
        chunks: Locations of the spilled rows, which precede those in memory. They may have duplicates despite DISTINCT.
    """

    __slots__ = ("file", "chunks", "rows", "seen")

    def __init__(self) -> None:
        self.rows: list[Row] = []
        self.seen: set[Any] = set()
        self.chunks: list[Place] = []
        self.file: TemporaryFile | None = None

    def add_distinct(self, identity: Any, key: Any, arguments: tuple[Any, ...]) -> bool:
        """Add the arguments unless `identity` has been seen already, and return whether they were added."""
        if identity in self.seen:
            return False
        self.seen.add(identity)
        self.rows.append((key, arguments))
        return True

    def spill(self, file: TemporaryFile) -> None:
        """Move the in-memory rows to `file`, which must be the same file on every call."""
        for start in range(0, len(self.rows), CHUNK_ROWS_MAX):
            self.chunks.append(file.store(self.rows[start : start + CHUNK_ROWS_MAX]))
        self.file = file
        self.rows = []
        self.seen = set()

    def stored(self) -> Iterator[list[Row]]:
        """Yield all rows in lists, the spilled ones first."""
        if self.file is not None:
            yield from map(self.file.load, self.chunks)
        yield self.rows


def _sorted(state: ExecutionState, gathered: AggregateInput, reverse: bool) -> Finish:
    if not gathered.chunks:
        return (yield from sort_rows(gathered.rows, SortOrder(_FIRST, reverse)))
    return (yield from sort_all(state, gathered.stored(), SortOrder(_FIRST, reverse)))


def _each_once(state: ExecutionState, gathered: AggregateInput, natural: Callable[[tuple[Any, ...]], Any]) -> Finish:
    """Return an iterator over lists of the distinct rows, sorted by their arguments."""
    keyed = ([(natural(row[1]), row) for row in piece] for piece in gathered.stored())
    rows = yield from sort_all(state, keyed, SortOrder())
    return _without_equal(rows)


def _without_equal(rows: Iterable[tuple[Any, Row]]) -> Iterator[list[Row]]:
    previous: Any = AggregateInput  # A sentinel that equals no key.
    some: list[Row] = []
    for key, row in rows:
        if key != previous:
            previous = key
            some.append(row)
            if len(some) >= CHUNK_ROWS_MAX:
                yield some
                some = []
    yield some


def _fed(accumulator: Any, rows: Iterable[Row]) -> Finish:
    add = accumulator.add
    for count, (_, arguments) in enumerate(rows):
        add(*arguments)
        if not count % MERGE_CHUNK:
            yield EMPTY
    return accumulator


def finish_gathered(
    state: ExecutionState,
    gathered: AggregateInput,
    create: Callable[[], Any],
    ordered: bool,
    reverse: bool,
    natural: Callable[[tuple[Any, ...]], Any] | None,
    ignores_order: bool,
) -> Finish:
    """Sort the collected rows, feed them to a new accumulator, and return its result.

    Args:
        natural: For DISTINCT, returns the sort key of an argument tuple; otherwise None.
        ignores_order: The result is the same for any order of the rows, as that of count is.
    """
    rows: Iterable[Row]
    if ignores_order and not gathered.chunks:
        rows = gathered.rows
    elif not gathered.chunks:
        rows = gathered.rows
        if natural is not None and not ordered:
            rows = yield from sort_rows([(natural(arguments), arguments) for _, arguments in rows], SortOrder())
        elif natural is not None and rows and len(rows[0][1]) > 1:  # Break the ties of ORDER BY.
            rows = yield from sort_rows(rows, SortOrder(lambda row: natural(row[1])))
        if ordered:
            rows = yield from sort_rows(rows, SortOrder(_FIRST, reverse))
    elif natural is not None:
        chunks = yield from _each_once(state, gathered, natural)
        if ordered:
            rows = yield from sort_all(state, chunks, SortOrder(_FIRST, reverse))
        else:
            rows = chain.from_iterable(chunks)
    elif ordered:
        rows = yield from _sorted(state, gathered, reverse)
    else:
        rows = chain.from_iterable(gathered.stored())
    return (yield from _fed(create(), rows)).result()


def finish_ordered_set(
    state: ExecutionState, gathered: AggregateInput, create: Callable[[], Any], reverse: bool, direct: tuple[Any, ...]
) -> Finish:
    """Return the result of an ordered-set aggregate such as percentile_cont or mode.

    Args:
        direct: The direct arguments, which are written before WITHIN GROUP.
    """
    rows = yield from _sorted(state, gathered, reverse)
    return (yield from _fed(create(), rows)).result(*direct)


def finish_hypothetical(
    state: ExecutionState,
    gathered: AggregateInput,
    create: Callable[[], Any],
    reverse: bool,
    direct: tuple[Any, ...],
    key_of: Callable[..., Any],
) -> Finish:
    """Return the result of a hypothetical-set aggregate such as rank or dense_rank.

    Each row is compared with the hypothetical row, whose sort key is `key_of(*direct)`.
    """
    rows = yield from _sorted(state, gathered, reverse)
    wanted = key_of(*direct)
    accumulator = create()
    previous: Any = gathered
    for count, (key, _) in enumerate(rows):
        below = key > wanted if reverse else key < wanted
        if below:
            accumulator.add(-1, key != previous)
        else:
            accumulator.add(0 if key == wanted else 1, key != previous)
        previous = key
        if not count % MERGE_CHUNK:
            yield EMPTY
    return accumulator.result()


# ── spilling ────────────────────────────────────────────────────────────────────────────────────────────────────────

_FEW_ROWS = 32
"""Up to this many collected rows are spilled as part of their group's record."""

_LARGE_BYTES = 16 << 10


class _Sizes:
    """Total size of the accumulators that must stay in memory because their results are as large as their states."""

    def __init__(self, file: TemporaryFile) -> None:
        self.file = file
        self.bytes = 0

    def stays(self, states: Iterable[Any]) -> bool:
        """Check whether any of a group's states is large and must stay in memory; spill collected rows."""
        is_large = False
        for item in states:
            if type(item) is AggregateInput:
                if len(item.rows) > _FEW_ROWS:
                    item.spill(self.file)
            elif hasattr(item, "__dict__"):
                size = size_of(list(vars(item).values()))
                if size > _LARGE_BYTES:
                    is_large = True
                    self.bytes += size
        return is_large


def spill_groups(state: ExecutionState, groups: dict[Any, list[Any]]) -> Finish:
    """Spill groups that have accumulators to disk, and return the spilled table.

    Groups with large accumulators stay in memory, because they would be read and rewritten repeatedly.

    Raises:
        SqlError: 53200 if the groups that stay in memory are too large.
    """
    file = (groups.file if isinstance(groups, SpilledTable) else None) or TemporaryFile(state.files)
    sizes = _Sizes(file)
    spilled = yield from spill_table(state, groups, sizes.stays, file)
    check_memory_limit(sizes.bytes)
    return spilled


def spill_states(state: ExecutionState, states: tuple[Any, ...]) -> Finish:
    """Spill the collected rows of an aggregation without grouping keys to disk.

    Raises:
        SqlError: 53200 if the states that stay in memory are too large.
    """
    sizes = _Sizes(
        next((item.file for item in states if type(item) is AggregateInput and item.file), TemporaryFile(state.files))
    )
    sizes.stays(states)
    check_memory_limit(sizes.bytes)
    yield EMPTY
