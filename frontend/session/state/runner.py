"""The single entry point for executing plans in a session.

    run_inline(planned, values)     an inline statement, in the message handler
                                        ──▶ its rows, or None if it has to wait (it has had no effect)
    run_short(planned, state)       a statement that scans ranges, optimistically, in the message handler
                                        ──▶ its rows, or TimeSliceExceeded (start over with `start`)
    run_with_waits(planned, again)  an inline statement in a task, which can wait for locks or sequence values
    start(planned, values)          the state for any other statement, run batch by batch: `planned.steps(state)`

A READ COMMITTED statement that hits another transaction's lock waits and is retried (`frontend.session.state.retry`).

Hot path: `run_inline`. `Session.run_extended_batch` duplicates it to avoid the calls.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from time import perf_counter, thread_time
from typing import TYPE_CHECKING, Any

from frontend.errors import SqlError
from frontend.evaluation.safepoints import INLINE_ENTRY_POINTS, INLINE_EXECUTORS
from frontend.sql.executor.state import ExecutionState
from frontend.sql.plan.logical import LockRows
from frontend.sql.plan.walk import walk
from frontend.transaction.locks import LockConflict

if TYPE_CHECKING:
    from frontend.gateway.plan_cache import PlannedStatement
    from frontend.offload.interfaces import PortableSession
    from frontend.offload.tasks import Signal
    from frontend.session.state.context import SessionContext
    from frontend.session.state.limits import Limits
    from frontend.session.state.retry import StatementRetry
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.sql.plan.logical import Plan
    from frontend.transaction.transaction import Transaction

    Replan = Callable[[], tuple[PlannedStatement, Sequence[Any]]]

UNMEASURED_SECONDS = 0.001
"""Wall time before the CPU clock is first read. Reading it is a system call, which short statements must avoid."""

BRIEF_SECONDS = 0.002
"""CPU time that a short statement may use after `UNMEASURED_SECONDS`. The two add up to a task's time slice."""


class TimeSliceExceeded(Exception):
    """Raised when a statement run optimistically exceeds its time slice. Its rows are discarded."""


class Runner:
    """Executes the plans of one session.

    Attributes:
        session: The session that owns the statements, needed to offload them to a forked worker.
        state: The execution state that all inline statements reuse.
    """

    __slots__ = ("_block", "_busy", "_context", "_limits", "_retry", "session", "state")

    def __init__(
        self,
        session: PortableSession,
        block: TransactionBlock,
        context: SessionContext,
        limits: Limits,
        retry: StatementRetry,
    ) -> None:
        self.session = session
        self._block = block
        self._context = context
        self._limits = limits
        self._retry = retry
        self._busy: LockConflict | None = None  # the lock that the statement must wait for
        self.state = ExecutionState(block.reader(), (), context)

    # ── inline statements ─────────────────────────────────────────────────────────────────────────────────────────────

    def prepare(self, transaction: Transaction, parameters: Sequence[Any]) -> ExecutionState:
        """Reset and return the reusable execution state for an inline statement."""
        state = self.state
        block = self._block
        state.transaction = transaction
        state.reader = None  # it would keep an earlier transaction's writes alive
        state.parameters = parameters
        state.processed = 0
        state.deferred = block.deferred
        state.constraints_deferred = block.constraints_deferred
        return state

    def run_inline(self, planned: PlannedStatement, parameters: Sequence[Any]) -> Any:
        """Run an inline statement and return its rows, or None if it must continue in `run_with_waits`.

        Afterward, `state.processed` is the number of rows changed.
        """
        block = self._block
        if not planned.has_side_effects and block.transaction is None and block.status == "I":
            return planned.compiled.run_inline(self.prepare(block.reader(), parameters))
        transaction = block.next_statement()
        state = self.prepare(transaction, parameters)
        if planned.has_side_effects:
            return self.try_inline(planned, state)
        if not transaction.is_read_committed:
            transaction.depend(planned.relations)
        return planned.compiled.run_inline(state)

    def try_inline(self, planned: PlannedStatement, state: ExecutionState) -> Any:
        """Run an inline statement that writes, locks or uses sequences, provided that it need not wait.

        Return its rows, or None if it must continue in `run_with_waits`, in which case only its locks will be kept.
        """
        if planned.uses_sequences and not self._context.has_sequence_values(planned.nextval_sequences):
            self._busy = None
            return None
        transaction = state.transaction
        if planned.changes_shared and transaction.read_only:
            raise read_only_violation(planned)
        try:  # Hot path: `_try`, inlined
            self._block.begin_statement()
            transaction.depend(planned.relations)
            return planned.compiled.run_inline(state)
        except LockConflict as busy:
            self.wait_for(busy)
            return None

    def wait_for(self, busy: LockConflict) -> None:
        """Record a lock conflict for `run_with_waits` to wait on. In a forked worker, raise it instead."""
        if self.session.replies.worker_side is not None:
            raise busy
        self._busy = busy

    def _try(self, planned: PlannedStatement, state: ExecutionState) -> Any:
        transaction = state.transaction
        if planned.changes_shared and transaction.read_only:
            raise read_only_violation(planned)
        self._block.begin_statement()
        transaction.depend(planned.relations)
        return planned.compiled.run_inline(state)

    def run_short(self, planned: PlannedStatement, state: ExecutionState) -> Any:
        """Run a statement that is expected to read few rows (`planned.tries`) without a task; return its rows.

        Most such statements cost a fraction of the overhead of a task, a portal and their messages.

        Raises:
            TimeSliceExceeded: The statement ran too long. No results have been sent, but it may have written rows.
        """
        state.forget_memory()
        measure_at = perf_counter() + UNMEASURED_SECONDS
        cpu_end = 0.0
        rows: list[Any] = []
        for batch in planned.compiled.run(state):
            rows += batch
            if perf_counter() > measure_at:
                cpu_now = thread_time()
                cpu_end = cpu_end or cpu_now + BRIEF_SECONDS
                # A forked worker has no time limit and must not start over. The statement can be forked after any call,
                # so there must be no call between this test and the raise.
                if cpu_now > cpu_end and self.session.replies.worker_side is None:
                    planned.tries -= 1
                    raise TimeSliceExceeded
        return rows

    def try_short(self, planned: PlannedStatement, state: ExecutionState) -> Any:
        """Run a statement that writes or locks rows with `run_short`.

        Return None if it runs too long or hits a lock conflict. It has then been undone, except for its locks.
        """
        transaction = state.transaction
        if planned.changes_shared and transaction.read_only:
            raise read_only_violation(planned)
        self._block.begin_statement()
        try:
            transaction.depend(planned.relations)
            return self.run_short(planned, state)
        except (LockConflict, TimeSliceExceeded):
            if self.session.replies.worker_side is not None:
                raise
            self._block.undo_statement()
            return None

    def run_with_waits(
        self, planned: PlannedStatement, again: Replan
    ) -> Generator[Signal, None, tuple[PlannedStatement, Any]]:
        """Finish a statement that could not complete inline, waiting for locks; return its plan and rows.

        Args:
            again: Returns the plan and parameters for the current schema, which may have changed during a wait.
        """
        block, state = self._block, self.state
        while True:
            busy, self._busy = self._busy, None
            if busy is not None:
                catalog = block.snapshot_catalog
                yield from self._retry.undo_and_wait(busy)
                if block.snapshot_catalog is not catalog:
                    planned, state.parameters = again()
                self.prepare(block.current(), state.parameters)
            try:
                rows = self._try(planned, state)
            except LockConflict as met:
                self.wait_for(met)
            else:
                self._retry.release_unneeded()
                return planned, rows

    # ── other statements ──────────────────────────────────────────────────────────────────────────────────────────────

    def _transaction_of(self, planned: PlannedStatement) -> Transaction:
        """Return the current transaction, and record its dependency on the plan's relations.

        Raises:
            SqlError: 25006 if the plan writes or locks rows and the transaction is read-only.
        """
        transaction = self._block.current()
        if planned.changes_shared and transaction.read_only:
            raise read_only_violation(planned)
        if (
            planned.writes or not transaction.is_read_committed
        ):  # under READ COMMITTED, a relation that was only read may change
            transaction.depend(planned.relations)
        return transaction

    def start(self, planned: PlannedStatement, parameters: Sequence[Any]) -> ExecutionState:
        """Return a new execution state for `planned.steps`. Raise 25006 for writes in a read-only transaction."""
        self._transaction_of(planned)
        return self.execution(parameters)

    def execution(self, parameters: Sequence[Any]) -> ExecutionState:
        """Return a new execution state in the current transaction."""
        limits = self._limits
        limits.refresh()
        block = self._block
        return ExecutionState(
            block.current(),
            parameters,
            self._context,
            work_bytes_max=limits.work_bytes_max,
            hash_bytes_max=limits.hash_bytes_max,
            files=limits.files,
            deferred=block.deferred,
            constraints_deferred=block.constraints_deferred,
        )


INLINE_ENTRY_POINTS.add(Runner.run_inline, Runner.run_with_waits)
INLINE_EXECUTORS.add(Runner.try_inline, Runner._try, Runner.run_short, Runner.try_short)


def read_only_violation(planned: PlannedStatement) -> SqlError:
    """Return the 25006 error for a plan that writes or locks rows in a read-only transaction."""
    command = _locking_command(planned.bound.plan) or planned.bound.command
    return SqlError("25006", f"cannot execute {command} in a read-only transaction")


def _locking_command(plan: Plan) -> str | None:
    """Return PostgreSQL's name for a locking SELECT, such as "SELECT FOR UPDATE", or None."""
    for node in walk(plan):
        if isinstance(node, LockRows):
            return f"SELECT FOR {node.targets[0].strength.upper()}"
    return None
