"""The choice between rows and columns for one execution of a query.

Estimates can be wrong by a factor of 1,000, so every query starts in the row engine. When it has used, or is expected
to use, as much CPU time as the columns would cost, and has returned no row yet, it is suspended and DuckDB is asked. If
DuckDB answers, the rest of the plan runs over its results. Otherwise the row engine continues where it was. After
DuckDB has answered, the time that the row engine had used replaces the estimate for the same parameters, for a minute.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Hashable, Iterator
from decimal import Decimal
from functools import lru_cache
from time import monotonic
from types import GeneratorType
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec
from msgspec import Struct

from frontend.columnar.messages import Answer
from frontend.columnar.store import ColumnStore, Credit, Question
from frontend.settings.settings import ANALYTICS
from frontend.sql.compiler.plan import CompiledPlan, compile_plan
from frontend.sql.executor.state import Batch, ExecutionState, size_of
from frontend.sql.plan import logical, walk
from frontend.sql.plan.value_identity import identity
from frontend.transaction.dpu import ACCESS_BYTES_MIN
from frontend.transaction.guarded_store import snapshot_for
from frontend.types import oids
from storage.encoding import keys
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.columnar.splitting import Split
    from frontend.sql.planner.statistics import TableStatistics
    from storage.catalog.dependencies import CatalogDependencies

ROWS_MIN = 50_000
"""Subplans over fewer rows are left to the row engine."""
LONG_SECONDS = 0.01
"""Less CPU time than this is never worth asking DuckDB."""
HEAD_START_SECONDS = 0.002
"""The CPU time that a query with a high estimate gets in the row engine, in case the estimate is wrong."""
TIME_FACTOR = 30
"""DuckDB may use this many times what the row engine has used or the columns should cost, and at least a second."""
PAUSE_SECONDS = 60.0
"""How long a statement stays in the row engine after DuckDB has failed on it."""
MEASURED_SECONDS = 60.0
"""How long a measured time replaces the estimate. The data may change, or the row engine's caches may fill."""
KEPT_PARAMETER_BYTES_MAX = 64 << 10

_UTC = ("UTC", "Etc/UTC", "GMT")
_FAILURES = {
    "overflow": "a number is too large",
    "error": "DuckDB has raised an error",
    "time": "DuckDB has taken too long",
    "busy": "DuckDB is running too many queries",
    "memory": "analytics_bytes_max is too small",
    "size": "the result is too large",
    "values": "a column has a number that DuckDB cannot represent, such as NaN",
    "snapshot": "the snapshot is older than the columns",
    "unavailable": "the columns are not available",
}


class Result(NamedTuple):
    """The rows of one `ColumnarScan`, and the CPU time that DuckDB used for all of the query's."""

    chunks: list[bytes]
    types: tuple[int, ...]
    cpu_seconds: float

    def batches(self) -> Iterator[Batch]:
        """Decode the rows, a few hundred at a time."""
        return map(_decoder(self.types), self.chunks)


@lru_cache(256)
def _decoder(types: tuple[int, ...]) -> Callable[[bytes], Batch]:
    fields = tuple(Decimal | None if kind == oids.NUMERIC else Any for kind in types) or (Any,)
    return msgspec.msgpack.Decoder(list[tuple[fields]]).decode  # type: ignore[valid-type]


class ColumnarPlan(Struct, eq=False):
    """The part of a planned query that concerns columns. Like the plan, it is shared by sessions."""

    _bound: logical.BoundStatement
    _dependencies: CatalogDependencies
    _store: ColumnStore
    _statistics: TableStatistics
    _last: tuple[Hashable, Split] | None = None
    _measured: tuple[Hashable, float, float] | None = None  # (parameters, CPU seconds, until when)
    _is_wide: bool = False
    _paused_until: float = 0.0
    _pause_reason: str = ""

    def preview(self, state: ExecutionState, compiled: CompiledPlan) -> CompiledPlan:
        """Return the plan that the estimates predict, given that of the row engine."""
        is_forced, expected = state.context.get_setting(ANALYTICS) == "always", self._expected(state, compiled)
        found = self._split(state, is_forced) if is_forced or expected >= LONG_SECONDS else None
        if found is None or not (is_forced or expected >= self._store.price_seconds(found.scans)):
            return compiled
        return found.rest or compiled

    def steps(
        self,
        state: ExecutionState,
        compiled: CompiledPlan,
        choose: Callable[[ExecutionState], CompiledPlan] | None = None,
    ) -> Generator[Any, None, CompiledPlan]:
        """Run the query like `compiled.run`, or the variant from `choose`. Return the plan that produced the rows."""
        compiled = compiled if choose is None else choose(state)
        meter = state.transaction.meter
        began, read_before, _ = meter.reading()
        is_forced, expected = state.context.get_setting(ANALYTICS) == "always", self._expected(state, compiled)
        # A cursor must return its first rows before a later one fails.
        held: Batch | None = [] if expected >= LONG_SECONDS and state.cursor_view is None else None
        # The row executor works for `patience` seconds before the column files are considered.
        if is_forced:
            patience = 0.0
        elif expected >= LONG_SECONDS:
            patience = HEAD_START_SECONDS
        else:
            patience = LONG_SECONDS
        worked, has_returned, has_asked = 0.0, False, False
        found: Split | None = None
        rows = compiled.run(state)
        try:
            while True:
                if worked >= patience:
                    found = found or self._split(state, is_forced)
                    patience = math.inf if found is None else self._store.price_seconds(found.scans)
                    if found is not None and (is_forced or (max(worked, expected) >= patience and not has_returned)):
                        seconds_max = max(
                            1.0, expected, TIME_FACTOR * max(worked, self._store.scan_seconds(found.scans))
                        )
                        found, answer = yield from self._ask(state, found, seconds_max, is_forced)
                        if not answer.failure:
                            break
                        again = {"time": worked + seconds_max, "busy": 2 * worked + LONG_SECONDS}
                        patience, is_forced, has_asked = again.get(answer.failure, math.inf), False, True
                    if held:
                        has_returned = True
                        yield held
                    held, patience = None, math.inf if has_returned else patience
                batch = next(rows, None)
                if batch is None:
                    if held:
                        yield held
                    if found is not None and self._store.lacks(found.scans):
                        if not has_asked:
                            price = self._store.price_seconds(found.scans)
                            _refuse(state, "they are not built yet" if price < math.inf else _FAILURES["unavailable"])
                        yield from state.context.system.ask_columns(Credit(found.scans, meter.reading()[0] - began))
                    return compiled
                if held is not None and batch:
                    held += batch
                    batch = []
                has_returned = has_returned or bool(batch)
                yield batch
                worked = meter.reading()[0] - began
        finally:
            if isinstance(rows, GeneratorType):
                rows.close()
        assert found.rest is not None
        if ENABLED.measured_costs and worked > expected and size_of(state.parameters) <= KEPT_PARAMETER_BYTES_MAX:
            self._measured = identity(tuple(state.parameters)), worked, monotonic() + MEASURED_SECONDS
        # As for any scan, the bytes of whole rows count. They must not depend on how far the row engine has come.
        sizes = [state.transaction.store.estimate_bytes(scan.storage) for scan in found.scans]
        meter.read = read_before + sum(max(size, ACCESS_BYTES_MIN) for size in sizes)
        pairs = zip(answer.results, found.types, strict=True)
        state.parameters = [Result(chunks, types, answer.cpu_seconds) for chunks, types in pairs]
        state.forget_memory()
        rest = compile_plan(found.rest.statement, instrument=True) if compiled.instruments else found.rest
        yield from rest.run(state)
        return rest

    def _expected(self, state: ExecutionState, compiled: CompiledPlan) -> float:
        """Return the CPU time in seconds that the row engine is expected to need."""
        if self._measured is not None:
            parameters, seconds, until = self._measured
            if monotonic() > until:
                self._measured = None
            elif parameters == identity(tuple(state.parameters)):
                return seconds
        return compiled.statement.cost / 1e6

    def _split(self, state: ExecutionState, is_forced: bool) -> Split | None:
        """Return the divided plan, or None if this execution cannot use columns."""
        context, reader = state.context, state.cursor_view or state.transaction
        if not ENABLED.columnar_queries or context.get_setting(ANALYTICS) == "off" or context.routines.depth:
            return None
        if not is_forced and self._row_count() < ROWS_MIN:
            return None
        if not is_forced and monotonic() < self._paused_until:
            return _refuse(state, f"in its last attempt, {self._pause_reason}")
        if not self._store.is_installed:
            return _refuse(state, "the extra `analytics` was not installed when the node started")
        if reader.serializable:
            return _refuse(state, "the transaction is SERIALIZABLE")
        # The rest is planned now. At a cursor's first FETCH, the catalog may have indexes that its snapshot lacks.
        if not self._dependencies.hold(context.catalog):
            return _refuse(state, "the schema has changed since the query began")
        found = self._divided(state, is_forced)
        if found.rest is None:
            return _refuse(state, f"no translation for {found.reason}" if found.reason else "no part would gain")
        for scan in found.scans:
            low = keys.prefix(scan.storage, 0)
            if low >= keys.TEMPORARY_KEYS or reader.may_have_written(low, keys.successor(low)):
                return _refuse(state, "a table is temporary, or the transaction has written to it")
        return found

    def _row_count(self) -> float:
        nodes = [*walk.walk(self._bound.plan)]
        tables = [item.table for item in nodes if isinstance(item, logical.Scan)]
        tables += [leaf for item in nodes if isinstance(item, logical.PartitionedScan) for leaf in item.leaves]
        return sum(map(self._statistics.rows, tables))

    def _divided(self, state: ExecutionState, is_forced: bool) -> Split:
        from frontend.columnar.splitting import split  # Most nodes never need it.

        is_utc, is_wide = state.context.time_zone in _UTC, self._is_wide
        key = identity(tuple(state.parameters)), is_forced, is_utc, is_wide, state.context.catalog.version
        if (last := self._last) is not None and last[0] == key and last[1].is_valid(state):
            return last[1]
        rows_min = 0 if is_forced else ROWS_MIN
        found = split(self._bound, state, self._statistics, rows_min=rows_min, is_wide=is_wide, is_utc=is_utc)
        self._last = (key, found) if size_of(state.parameters) <= KEPT_PARAMETER_BYTES_MAX else None
        return found

    def _ask(
        self, state: ExecutionState, found: Split, seconds_max: float, is_forced: bool
    ) -> Generator[float, None, tuple[Split, Answer]]:
        """Have DuckDB run the statements, and again with wider numerics after an overflow."""
        reader = state.cursor_view or state.transaction
        snapshot = reader.snapshot
        for scan in found.scans:
            snapshot = snapshot_for(reader.store, scan.storage, snapshot)
        answer = yield from state.context.system.ask_columns(
            Question(snapshot, found.scans, found.statements, seconds_max, is_forced)
        )
        if answer.failure == "overflow" and not found.is_wide:
            self._is_wide = True
            if (wide := self._split(state, is_forced)) is not None:
                return (yield from self._ask(state, wide, seconds_max, is_forced))
        if not answer.failure:
            state.context.notice("00000", "the query uses columns", severity="DEBUG")
        else:
            _refuse(state, _FAILURES[answer.failure])
            if answer.failure not in ("snapshot", "unavailable", "time", "busy"):
                self._paused_until, self._pause_reason = monotonic() + PAUSE_SECONDS, _FAILURES[answer.failure]
        return found, answer


def _refuse(state: ExecutionState, reason: str) -> Split | None:
    state.context.notice("00000", f"the query does not use columns: {reason}", severity="DEBUG")
    return None


def may_use_columns(bound: logical.BoundStatement) -> bool:
    """Check whether a statement only reads, and has no effects that would show how it was executed."""
    return bound.command == "SELECT" and not (bound.writes or bound.volatile or bound.calls_routines)
