"""Portals: statements bound to their parameters, running or ready to run. A cursor is a portal created by DECLARE.

A portal keeps the plan's generator between Execute messages, so fetching in batches costs nothing extra. SCROLL and
WITH HOLD cursors also keep the rows that they have produced. Rows spill to disk when a session's portals together
exceed `work_mem`.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from sys import getsizeof
from types import GeneratorType
from typing import TYPE_CHECKING, Any

from frontend.errors import Interrupted, SqlError
from frontend.offload.tasks import TICK, Signal
from frontend.sql.executor.spilling import SpilledRows, count_of, spill_rows
from frontend.sql.executor.state import size_of
from frontend.sql.plan.logical import Scan
from frontend.sql.plan.walk import find

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.services.plans.plan_cache import PlannedStatement
    from frontend.session.state.context import Basis
    from frontend.session.state.prepared import PreparedStatement
    from frontend.session.state.runner import Runner
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.sql.executor.state import ExecutionState
    from frontend.sql.functions.system.large_objects import Descriptor
    from frontend.sql.plan.logical import Column
    from frontend.transaction.visibility import Reader

Rows = list[Sequence[Any]]

LONG_ROW_BYTES = 4096
"""Up to this row size, the memory of a batch is estimated from a single row."""

HELD_BYTES_MAX = 2 << 30
"""Node-wide memory limit for the rows that portals buffer or keep for scrolling."""

LITTLE_BYTES = 64 << 10
"""A portal that holds less than this skips the check of the session-wide and node-wide limits."""

BATCH_ROWS = 1000

PORTALS_MAX = 1000


@dataclass(eq=False, repr=False, slots=True)
class Portal:
    """A portal or cursor.

    Attributes:
        name: "" for the unnamed portal.
        prepared: The statement that it was bound from; None for a cursor created by DECLARE.
        planned: The plan of a query or DML statement; None for a utility statement.
        basis: The catalogs and the role at Bind, which `planned` is valid for; None for a cursor created by DECLARE.
        parameters: The decoded parameter values.
        formats: Result format codes, one per column.
        state: The execution state, once started.
        rows: Rows produced but not yet returned.
        exhausted: The plan has no more rows.
        finished: All rows have been returned and CommandComplete has been sent.
        kept: All rows produced so far, for scrolling.
        place: The number of rows before the cursor's position.
        at_end: A cursor that keeps no rows is positioned after the last row.
        hold: The cursor was declared WITH HOLD.
        held: The transaction that created the WITH HOLD cursor has committed.
        is_pinned: A FOR loop is reading the portal, and will close it.
        level: The number of savepoints when the portal was opened.
        failed: The plan has raised an error.
        held_bytes: Estimated size of this portal's rows in memory.
        held_values: The id() of each value already counted in large rows.
        held_elsewhere: Returns the bytes held by other portals, as (this session, all sessions).
        tag: The command tag of a utility statement that returned rows.
    """

    name: str
    prepared: PreparedStatement | None
    planned: PlannedStatement | None
    parameters: Sequence[Any]
    formats: tuple[int, ...]
    columns: Sequence[Column]
    basis: Basis | None = None
    state: ExecutionState | None = None
    iterator: Iterator[Any] | None = None
    rows: Rows = field(default_factory=list)
    exhausted: bool = False
    finished: bool = False
    hold: bool = False
    scroll: bool = False
    kept: SpilledRows | None = None
    place: int = 0
    at_end: bool = False
    sql: str = ""
    created_us: int = 0
    held: bool = False
    level: int = 0
    failed: bool = False
    held_bytes: int = 0
    held_values: set[int] = field(default_factory=set)
    held_elsewhere: Callable[[], tuple[int, int]] = lambda: (0, 0)
    tag: str = ""
    is_pinned: bool = False

    @property
    def is_running(self) -> bool:
        """Check whether the plan is computing a row, so that the caller is one of the routines that it calls."""
        return isinstance(self.iterator, GeneratorType) and self.iterator.gi_running

    @property
    def has_rows(self) -> bool:
        """Return whether the portal has buffered rows that have not been returned yet."""
        return count_of(self.rows) > 0

    def take_result(self, rows: Iterable[Sequence[Any]], tag: str) -> None:
        """Store the result of the portal's utility statement."""
        self.rows = rows if isinstance(rows, SpilledRows) else list(rows)
        self.tag, self.exhausted, self.failed = tag, True, False

    def take(self, count: int) -> Generator[Signal, None, Rows]:
        """Return the next `count` rows (0 for all), or fewer at the end. Yield between batches."""
        while not self.exhausted and (count == 0 or count_of(self.rows) < count):
            before = len(self.rows)
            yield from self._produce()
            if len(self.rows) > before and self.track_memory(self.rows[before:]):
                self.rows = yield from self.spill(self.rows)
        rows, total = self.rows, count_of(self.rows)
        self._forget_memory()
        if count == 0 or total <= count:
            self.rows = []
            return rows
        if isinstance(rows, SpilledRows):
            self.rows = rows.between(count, total)
            return rows.between(0, count)
        self.rows = rows[count:]
        return rows[:count]

    def take_ready(self, count: int) -> Generator[Signal, None, Rows]:
        """Return up to `count` rows (0 for no limit) as soon as any are ready. Empty means end of data."""
        while not (self.has_rows or self.exhausted):
            yield from self._produce()
        self._forget_memory()
        rows = self.rows
        if isinstance(rows, SpilledRows):
            return rows.take_first(min(count, BATCH_ROWS) or BATCH_ROWS)
        if count == 0 or len(rows) <= count:
            self.rows = []
            return rows
        self.rows = rows[count:]
        return rows[:count]

    def keep(self, wanted: int) -> Generator[Signal]:
        """Produce rows until the cursor has kept `wanted` of them, or all rows if `wanted` is 0."""
        assert self.kept is not None
        while self.has_rows or not self.exhausted:
            missing = wanted - self.kept.total
            if wanted and missing <= 0:
                return
            rows = yield from self.take_ready(max(missing, 0))
            self.kept.extend(rows)
            if rows and self.track_memory(rows):
                yield from self.spill(self.kept)

    def _produce(self) -> Generator[Signal]:
        """Advance the plan by one batch."""
        assert self.iterator is not None
        try:
            batch = next(self.iterator, None)
        except Exception, Interrupted:  # either has ended the generator
            self.failed = True
            raise
        if batch is None:
            self._end()
        elif isinstance(batch, list):
            if batch:
                self.rows.extend(batch)
                batch.clear()  # otherwise the plan would keep the rows alive until it resumes
            yield TICK
        else:
            yield batch  # seconds to sleep

    def track_memory(self, rows: Rows) -> bool:
        """Add `rows` to the portal's memory usage, and return whether it must spill to disk.

        A value shared by several large rows is counted once. The limits are work_mem for the session's portals and
        `HELD_BYTES_MAX` for those of all sessions.
        """
        newest_bytes = size_of(rows[-1])
        if newest_bytes <= LONG_ROW_BYTES:
            self.held_bytes += newest_bytes * len(rows)
        else:
            held = self.held_values
            for row in rows:
                for value in row:
                    if id(value) not in held:
                        held.add(id(value))
                        self.held_bytes += getsizeof(value)
        if self.state is None or self.held_bytes < LITTLE_BYTES:
            return False
        by_session, by_all = self.held_elsewhere()
        return self.held_bytes + by_session > self.state.work_bytes_max or self.held_bytes + by_all > HELD_BYTES_MAX

    def spill(self, rows: Rows) -> Generator[Signal, None, Rows]:
        """Write `rows` to disk and return the disk-backed list."""
        assert self.state is not None
        spilling = spill_rows(self.state, rows)
        try:
            while True:
                next(spilling)
                yield TICK
        except StopIteration as end:
            self.held_bytes = 0
            self.held_values.clear()
            return end.value  # type: ignore[no-any-return]

    def _forget_memory(self) -> None:
        if self.kept is None and self.held_bytes:
            self.held_bytes = 0
            self.held_values.clear()

    def close(self) -> None:
        """Stop the plan and discard the buffered rows."""
        close = getattr(self.iterator, "close", None)
        if close is not None and not self.is_running:
            close()
        self.iterator = None
        self.rows = []
        self._end()

    def _end(self) -> None:
        self.exhausted = True
        if self.state is not None:  # an open cursor view slows down every later write of the transaction
            self.state.cursor_view = self.state.reader = None


def warn_of_early_effects(context: Context, subject: str) -> None:
    """Send the warning for a query that has its side effects earlier than in PostgreSQL, and for all rows."""
    context.notice("01000", f"{subject} locks rows and calls functions before its rows are fetched", severity="WARNING")


def cursor_batches(planned: PlannedStatement, state: ExecutionState) -> Iterator[Any]:
    """Start a query that reads `state.cursor_view`, and has the side effects of a row only when that is requested."""
    if not planned.is_stepwise:
        return iter(planned.steps(state))
    tables = frozenset([*dict(planned.relations), *[scan.table.oid for scan in find(planned.bound.plan, Scan)]])
    return state.context.routines.open_cursor(planned.for_cursor(state), state, tables)


class Portals:
    """The portals and cursors of one session.

    Attributes:
        by_name: Portals by name; "" is the unnamed portal.
        descriptors: The open large objects by number, which have the lifetimes and snapshots of cursors.
        has_unfinished_hold: COMMIT may have to compute the remaining rows of a WITH HOLD cursor.
        of_others: Returns the `Portals` of the node's other sessions. Set when the session is constructed.
    """

    __slots__ = ("_block", "_runner", "by_name", "descriptors", "has_unfinished_hold", "of_others")

    of_others: Callable[[], Iterable[Portals]]

    def __init__(self, block: TransactionBlock, runner: Runner) -> None:
        self._block = block
        self._runner = runner
        self.by_name: dict[str, Portal] = {}
        self.descriptors: dict[int, Descriptor] = {}
        self.has_unfinished_hold = False

    def find(self, name: str) -> Portal:
        """Return the portal with this name. Raise 34000 if it does not exist."""
        portal = self.by_name.get(name)
        if portal is None:
            raise SqlError("34000", f'portal "{name}" does not exist')
        return portal

    def open(self, portal: Portal) -> None:
        """Register a portal, replacing any with the same name. Raise 53400 at `PORTALS_MAX` portals."""
        if len(self.by_name) >= PORTALS_MAX:
            raise SqlError("53400", f"this session already has {PORTALS_MAX} open portals")
        self.close(portal.name)
        portal.level = len(self._block.savepoints)
        self.by_name[portal.name] = portal

    def start(self, portal: Portal, view: Reader | None = None, *, completes: bool = False) -> Generator[Signal]:
        """Check privileges and start the plan of a portal or cursor, as an attempt of `Runner.execute`.

        A plan that modifies data runs to completion and buffers its rows. A query does not see the writes of the
        statements that run between its fetches.

        Args:
            view: What the plan reads, if not the transaction's current state.
            completes: The caller will take all rows in this attempt.
        """
        planned = portal.planned
        assert planned is not None
        portal.exhausted = portal.failed = False
        portal.rows = []  # discard the rows of an attempt that hit a lock conflict
        state = portal.state = self._runner.start(planned, portal.parameters)
        planned.check_privileges()
        portal.held_elsewhere = partial(self._held_by_others, portal)
        is_eager = (planned.writes or planned.calls_setval) and (completes or not planned.is_stepwise)
        state.cursor_view = view or (None if is_eager else state.transaction.view())
        portal.iterator = iter(planned.steps(state)) if is_eager or completes else cursor_batches(planned, state)
        if is_eager:
            rows = yield from portal.take(0)
            portal.close()
            portal.rows = rows

    def _held_by_others(self, portal: Portal) -> tuple[int, int]:
        """Return the bytes held by portals other than `portal`, as (this session, all sessions)."""
        by_session = self.held_bytes - portal.held_bytes
        return by_session, by_session + sum(others.held_bytes for others in self.of_others())

    @property
    def held_bytes(self) -> int:
        """Return the memory used by the buffered and kept rows of this session's portals."""
        return sum(portal.held_bytes for portal in self.by_name.values())

    @property
    def oldest_snapshot(self) -> int | None:
        """Return the oldest snapshot of any partially fetched portal or open large object, or None."""
        snapshots = [
            (portal.state.cursor_view or portal.state.transaction).snapshot
            for portal in self.by_name.values()
            if portal.state is not None and portal.iterator is not None and not portal.exhausted
        ]
        if self.descriptors:
            snapshots += [each.frozen.reader.snapshot for each in self.descriptors.values() if each.frozen]
        return min(snapshots, default=None)

    def has_unstarted_plan(self) -> bool:
        """Check whether Bind has planned a statement that has not begun to run."""
        return any(
            portal.planned is not None and portal.state is None and not portal.finished
            for portal in self.by_name.values()
        )

    def close(self, name: str) -> None:
        """Close the portal with this name, if it exists."""
        portal = self.by_name.pop(name, None)
        if portal is not None:
            portal.close()

    def close_all(self) -> None:
        """Close all portals, for DISCARD ALL or at the end of the session."""
        for portal in self.by_name.values():
            portal.close()
        self.by_name.clear()

    # ── transaction events ────────────────────────────────────────────────────────────────────────────────────────────

    def complete_holdable(self) -> Generator[Signal]:
        """Compute the remaining rows of the WITH HOLD cursors before COMMIT. Raise the errors of their queries."""
        self.has_unfinished_hold = False
        for portal in list(self.by_name.values()):
            if portal.hold and not portal.failed:
                yield from portal.keep(0)

    def transaction_ended(self, committed: bool) -> None:
        """Close the transaction's portals, except WITH HOLD cursors whose creating transaction committed."""
        for name, portal in list(self.by_name.items()):
            if portal.held or (portal.hold and committed and not portal.failed):
                portal.held = True
                portal.level = 0
            else:
                self.close(name)

    def transaction_failed(self) -> None:
        """Stop the portals opened since the last savepoint, so that they return no more rows."""
        level = len(self._block.savepoints)
        for portal in self.by_name.values():
            if not portal.held and portal.level >= level:
                portal.close()

    def savepoint_released(self, level: int) -> None:
        """Reassign portals after RELEASE, which has left `level` savepoints."""
        for portal in self.by_name.values():
            portal.level = min(portal.level, level)
        for number, descriptor in self.descriptors.items():
            if descriptor.level > level:
                self.descriptors[number] = descriptor._replace(level=level)

    def rolled_back_to(self, level: int) -> None:
        """Close the portals opened since the savepoint with index `level` (0 is the first)."""
        for name, portal in list(self.by_name.items()):
            if portal.level > level:
                self.close(name)
        for number in [number for number, each in self.descriptors.items() if each.level > level]:
            del self.descriptors[number]
