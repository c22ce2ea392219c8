"""Portals: a statement bound to its parameters, running or ready to run; cursors are portals with a name from DECLARE.

A portal keeps the plan's generator between Executes, so that fetching in pieces costs nothing extra, and, for SCROLL and WITH
HOLD cursors, the rows it has produced. What is more than `work_mem` lets a session's portals have in memory goes on on disk.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from functools import partial
from sys import getsizeof
from typing import TYPE_CHECKING, Any

from frontend.errors import SqlError
from frontend.offload.tasks import TICK, Signal
from frontend.sql.executor.spilling import SpilledRows, count_of, spill_rows
from frontend.sql.executor.state import size_of

if TYPE_CHECKING:
    from frontend.gateway.plan_cache import PlannedStatement
    from frontend.session.state.prepared import PreparedStatement
    from frontend.session.state.runner import Runner
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.sql.executor.state import ExecutionState
    from frontend.sql.plan.logical import Column

Rows = list[Sequence[Any]]

LONG_ROW_BYTES = 4096
"""Of shorter rows one stands for its batch."""

HELD_BYTES_MAX = 2 << 30
"""What the portals of all sessions may have in memory of rows that wait to be fetched, or fetched again."""

LITTLE_BYTES = 64 << 10
"""Nobody asks what others have before a portal has so much."""

PIECE_ROWS = 1000

PORTALS_MAX = 1000


class Portal:
    """One portal.

    Attributes:
        name: "" is the unnamed one.
        prepared: the statement it was bound from; None for a cursor of DECLARE.
        planned: the plan for queries and data modification, None for commands.
        parameters: decoded values.
        formats: result format codes, one a column.
        state: the execution, once started.
        rows: produced and not yet handed out.
        exhausted: the plan has no more rows.
        finished: everything was handed out and CommandComplete was sent.
        kept: all rows so far, for scrolling; `place` is the number of rows before the cursor's position; `at_end`, of a
            cursor that keeps no rows: it is behind the last one.
        hold: WITH HOLD; `held`: the transaction that made it has committed.
        level: how many savepoints there were when it was opened.
        failed: its plan has raised an error.
        held_bytes: of the rows that are here in memory; `held_values`: long values among them by their identity;
            `held_elsewhere`: tells the sums of the session's and of all sessions' other portals.
        tag: of a command that returned rows: what CommandComplete will say.
    """

    __slots__ = (
        "at_end", "columns", "created_us", "exhausted", "failed", "finished", "formats", "held", "held_bytes", "held_elsewhere", "held_values", "hold", "iterator", "kept",
        "level", "name", "parameters", "place", "planned", "prepared", "rows", "scroll", "sql", "state", "tag",
    )  # fmt: skip

    def __init__(
        self,
        name: str,
        prepared: PreparedStatement | None,
        planned: PlannedStatement | None,
        parameters: Sequence[Any],
        formats: tuple[int, ...],
        columns: Sequence[Column],
    ) -> None:
        self.name = name
        self.prepared = prepared
        self.planned = planned
        self.parameters = parameters
        self.formats = formats
        self.columns = columns
        self.state: ExecutionState | None = None
        self.iterator: Iterator[Any] | None = None
        self.rows: Rows = []
        self.exhausted = False
        self.finished = False
        self.hold = False
        self.scroll = False
        self.kept: SpilledRows | None = None
        self.place = 0
        self.at_end = False
        self.sql = ""
        self.created_us = 0
        self.held = False
        self.level = 0
        self.failed = False
        self.held_bytes = 0
        self.held_values: set[int] = set()
        self.held_elsewhere: Callable[[], tuple[int, int]] = lambda: (0, 0)
        self.tag = ""

    @property
    def has_rows(self) -> bool:
        """Whether there are some that were not handed out."""
        return count_of(self.rows) > 0

    def take(self, count: int) -> Generator[Signal, None, Rows]:
        """The next `count` rows (0: all); fewer at the end. Gives way between batches."""
        while not self.exhausted and (count == 0 or count_of(self.rows) < count):
            before = len(self.rows)
            yield from self._produce()
            if len(self.rows) > before and self.account(self.rows[before:]):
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
        """Up to `count` rows (0: any number), as soon as there are some; none only at the end."""
        while not (self.has_rows or self.exhausted):
            yield from self._produce()
        self._forget_memory()
        rows = self.rows
        if isinstance(rows, SpilledRows):
            return rows.take_first(min(count, PIECE_ROWS) or PIECE_ROWS)
        if count == 0 or len(rows) <= count:
            self.rows = []
            return rows
        self.rows = rows[count:]
        return rows[:count]

    def _produce(self) -> Generator[Signal, None, None]:
        """One batch more."""
        assert self.iterator is not None
        try:
            batch = next(self.iterator, None)
        except Exception:
            self.failed = True
            raise
        if batch is None:
            self._end()
        elif isinstance(batch, list):
            if batch:
                self.rows.extend(batch)
                batch.clear()  # the plan would keep it until it goes on
            yield TICK
        else:
            yield batch  # a Sleep

    def account(self, rows: Rows) -> bool:
        """Account for rows that stay here in memory. They may share long values. Whether that is more than the session's portals, or those of all sessions, may have there."""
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
        """The same rows, on disk."""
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
        """Let go of the running plan."""
        close = getattr(self.iterator, "close", None)
        if close is not None:
            close()
        self.iterator = None
        self.rows = []
        self._end()

    def _end(self) -> None:
        self.exhausted = True
        if self.state is not None:  # an open view costs each later write of the transaction
            self.state.cursor_view = self.state.reader = None


class Portals:
    """The portals and cursors of one session.

    Attributes:
        by_name: "" is the unnamed one.
        of_others: those of the node's other sessions; set when the session is put together.
    """

    __slots__ = ("_block", "_runner", "by_name", "of_others")

    of_others: Callable[[], Iterable[Portals]]

    def __init__(self, block: TransactionBlock, runner: Runner) -> None:
        self._block = block
        self._runner = runner
        self.by_name: dict[str, Portal] = {}

    def find(self, name: str) -> Portal:
        """34000 where there is none."""
        portal = self.by_name.get(name)
        if portal is None:
            raise SqlError("34000", f'portal "{name}" does not exist')
        return portal

    def open(self, portal: Portal) -> None:
        """Keep a new portal, in place of the one of its name."""
        if len(self.by_name) >= PORTALS_MAX:
            raise SqlError("53400", f"this session already has {PORTALS_MAX} open portals")
        self.close(portal.name)
        portal.level = len(self._block.savepoints)
        self.by_name[portal.name] = portal

    def start(self, portal: Portal, *, in_pieces: bool) -> None:
        """Begin the plan of a portal or cursor.

        Args:
            in_pieces: other statements may come between its rows, and it must not see what they write.
        """
        planned = portal.planned
        assert planned is not None
        state = portal.state = self._runner.start(planned, portal.parameters)
        planned.check_rights()
        portal.held_elsewhere = partial(self._held_beside, portal)
        if in_pieces and not planned.writes:
            state.cursor_view = state.transaction.view()
        portal.iterator = iter(planned.steps(state))

    def gather(self, portal: Portal) -> Generator[Signal, None, None]:
        """Run the plan of a portal that writes or locks to its end, since it may have to run again; its rows are handed out later."""
        portal.exhausted = portal.failed = False
        portal.rows = []  # of a try that met another transaction's claim
        self.start(portal, in_pieces=True)
        rows = yield from portal.take(0)
        portal.close()
        portal.rows = rows

    def _held_beside(self, portal: Portal) -> tuple[int, int]:
        """Bytes that other portals hold: of this session, of all sessions."""
        by_session = self.held_bytes - portal.held_bytes
        return by_session, by_session + sum(others.held_bytes for others in self.of_others())

    @property
    def held_bytes(self) -> int:
        """What all of them hold of rows that wait to be fetched, or fetched again."""
        return sum(portal.held_bytes for portal in self.by_name.values())

    @property
    def oldest_snapshot(self) -> int | None:
        """The oldest that one still reads at, which is part way through its rows; None where there is none."""
        return min(
            (
                (portal.state.cursor_view or portal.state.transaction).snapshot
                for portal in self.by_name.values()
                if portal.state is not None and portal.iterator is not None and not portal.exhausted
            ),
            default=None,
        )

    def has_unstarted_plan(self) -> bool:
        """Check whether Bind has planned a statement that has not begun to run."""
        return any(
            portal.planned is not None and portal.state is None and not portal.finished
            for portal in self.by_name.values()
        )

    def close(self, name: str) -> None:
        """Close one, if it is there."""
        portal = self.by_name.pop(name, None)
        if portal is not None:
            portal.close()

    def close_all(self) -> None:
        """CLOSE ALL, and the end of the session."""
        for portal in self.by_name.values():
            portal.close()
        self.by_name.clear()

    # ── with the transaction ───────────────────────────────────────────────────────────────────────────────────────

    def transaction_ended(self, committed: bool) -> None:
        """Portals die with their transaction; cursors WITH HOLD do not, once the transaction that made them commits."""
        for name, portal in list(self.by_name.items()):
            if portal.held or (portal.hold and committed):
                portal.held = True
                portal.level = 0
            else:
                self.close(name)

    def transaction_failed(self) -> None:
        """Those that were opened since the last savepoint can give no more rows."""
        level = len(self._block.savepoints)
        for portal in self.by_name.values():
            if not portal.held and portal.level >= level:
                portal.close()

    def savepoint_released(self, level: int) -> None:
        """So many savepoints are left."""
        for portal in self.by_name.values():
            portal.level = min(portal.level, level)

    def rolled_back_to(self, level: int) -> None:
        """What was opened since savepoint number `level` (0: the first) has never been."""
        for name, portal in list(self.by_name.items()):
            if portal.level > level:
                self.close(name)
