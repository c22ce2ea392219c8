"""Sessions that record when each statement ran and what it waited for. Only a node that exports traces has them.

    read barrier, Parse, Bind, Query or Execute ──▶ waits ──▶ ReadyForQuery, Flush, an error, or the next statement

A session only notes times, because the watchdog may preempt or fork it while a library holds a lock. The event loop
passes the finished record to `Services.export_trace`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from time import time_ns
from typing import TYPE_CHECKING, Literal, cast

from frontend.errors import SqlError
from frontend.offload.tasks import TaskRunner
from frontend.services.statement_traces import StatementTrace
from frontend.session.protocol.handlers import Session
from frontend.session.state.commit import Done, SessionCommit
from frontend.session.state.lock_wait import LockWait
from frontend.sql.parser.redaction import TEXT_CHARACTERS_MAX

if TYPE_CHECKING:
    from frontend.access.memberships import LoggedIn
    from frontend.services.node_state import Services
    from frontend.wire.codec.messages import FunctionCall
    from frontend.wire.session_contract import Connection
    from storage.waiting import Pending

_find_parent = re.compile(r"traceparent='([0-9a-f-]{55})'").search


class _TracedTasks(TaskRunner):
    __slots__ = ()

    def _wait_for_read(self, pending: Pending) -> None:
        trace, began_ns = self.session.trace, time_ns()
        try:
            super()._wait_for_read(pending)
        finally:
            trace.add_wait("storage read", began_ns)


class _TracedLockWait(LockWait):
    def begin(self, kind: Literal["transactionid", "relation", "advisory"]) -> float:
        self._trace = cast("TracedSession", self._context.connection.session).trace
        return super().begin(kind)

    def end(self, *, is_granted: bool) -> None:
        self._trace.add_wait(f"lock wait {self.kind}", self.since_us * 1000)
        super().end(is_granted=is_granted)


class _TracedCommit(SessionCommit):
    __slots__ = ()

    def start(self, proposing: Callable[[], None], done: Done) -> bool:
        return super().start(proposing, cast("TracedSession", self._block.session).trace.timed("journal commit", done))


class TracedSession(Session):
    """A session that keeps the `trace` of its current statement. Each handler otherwise does what `Session`'s does."""

    tasks_class = _TracedTasks
    lock_wait_class = _TracedLockWait

    def __init__(
        self,
        connection: Connection,
        services: Services,
        login: LoggedIn,
        restore: Callable[[Session], None] | None = None,
    ) -> None:
        self.trace = StatementTrace()
        self._has_run = False
        self._reading = (0.0, 0, 0)
        super().__init__(connection, services, login, restore)
        self.block.commit = _TracedCommit(
            self.block, services, self.settings, self.block.modes, self.block.participants
        )
        barrier = self.read_barrier or self.reads.barrier
        self.read_barrier = lambda done, *_: barrier(self._trace_of("").timed("read barrier", done))

    def _trace_of(self, sql: str, *, runs: bool = False) -> StatementTrace:
        """Return the trace that a message belongs to, after ending that of the statement before."""
        if self._has_run:
            self._end_trace()
        trace, self._has_run = self.trace, runs
        if not trace.began_ns:
            trace.began_ns, self._reading = time_ns(), self.meter.reading()
            self.connection.report()
        if sql:
            trace.sql = sql[:TEXT_CHARACTERS_MAX]
            if found := _find_parent(sql[-TEXT_CHARACTERS_MAX:]) or _find_parent(trace.sql):
                trace.parent = found[1]
        return trace

    def _end_trace(self, sqlstate: str = "") -> None:
        trace, export = self.trace, self.services.export_trace
        assert export is not None
        if trace.began_ns and (self._has_run or sqlstate):
            trace.ended_ns, trace.sqlstate, trace.usage = time_ns(), sqlstate, self.meter.since(self._reading)
            self.connection.loop.call_soon(export, self.connection.startup, trace)
        # Drivers put no comment on their COMMIT.
        is_open = self.block.state.in_block or self.block.transaction is not None
        self.trace, self._has_run = StatementTrace(parent=trace.parent if is_open else ""), False

    def _text_of(self, name: str) -> str:
        return self._prepared[name].sql if name in self._prepared else ""

    def query(self, sql: str) -> None:
        """Trace a Query message as one statement."""
        self._trace_of(sql, runs=True)
        super().query(sql)

    def function_call(self, call: FunctionCall) -> None:
        """Trace a FunctionCall message as one statement without text."""
        self._trace_of("", runs=True)
        super().function_call(call)

    def parse(self, name: str, sql: str, parameter_types: Sequence[int]) -> None:
        """Begin a trace, which is dropped unless the statement runs or fails in the same batch."""
        self._trace_of(sql)
        super().parse(name, sql, parameter_types)

    def bind(
        self,
        portal: str,
        statement: str,
        parameter_formats: Sequence[int],
        parameters: list[bytes | None],
        result_formats: Sequence[int],
    ) -> None:
        """Trace a Bind message, without its values."""
        self._trace_of(self._text_of(statement))
        super().bind(portal, statement, parameter_formats, parameters, result_formats)

    def execute(self, portal: str, row_count_max: int, sync_follows: bool = False) -> None:
        """Trace an Execute message."""
        found = self.portals.by_name.get(portal)
        self._trace_of("" if found is None else (found.prepared or found).sql, runs=True)
        super().execute(portal, row_count_max, sync_follows)

    def run_extended_batch(self, body: bytes, described: bool, *, permitted: bool) -> bytes | None:
        """Trace a whole batch."""
        self._trace_of(self._text_of(body[1 : body.find(0, 1)].decode(errors="replace")), runs=True)
        if (reply := super().run_extended_batch(body, described, permitted=permitted)) is None:
            self._has_run = False
        return reply

    def sync(self) -> None:
        """Trace the commit as part of the last statement, or separately if a Flush has ended that one's trace."""
        if not (self._has_run or self.block.state.in_block or self.block.transaction is None):
            self._trace_of("COMMIT", runs=True)
        super().sync()

    def flush(self) -> None:
        """End the trace, because the client may wait before it continues."""
        self._end_trace()
        super().flush()

    def report(self) -> None:
        """End the trace before ReadyForQuery."""
        self._end_trace()
        super().report()

    def failed(self, error: SqlError) -> None:
        """End the trace with the error's SQLSTATE. Its message may quote values."""
        super().failed(error)
        self._end_trace(error.sqlstate)

    def connection_lost(self) -> None:
        """End the trace of a statement that was still running."""
        super().connection_lost()
        self._end_trace("08006")
