"""The one way to run a plan.

    at_once(planned, values)   a bounded statement, inside of the message handler ──▶ its rows
                                                                                  └─▶ None: it has to wait, and has done nothing
    briefly(planned, state)    a statement that reads ranges, in the same place   ──▶ its rows
                                                                                  └─▶ Overlong: it is for `start`, from the beginning
    in_turn(planned, again)    the same statement as part of a task, which may wait: for another transaction, or for a sequence's values
    start(planned, values)     an execution for everything else, a batch after the other: `planned.steps(state)`

A statement of READ COMMITTED that meets what another transaction has claimed waits, and runs again (`frontend.session.state.retry`).

HOT PATH: `at_once`. The message handler of segments (`Session.run_segment`) does the same without its calls.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from time import perf_counter, thread_time
from typing import TYPE_CHECKING, Any

from frontend.errors import SqlError
from frontend.evaluation.safepoints import ANSWERING, BOUNDED
from frontend.sql.executor.state import ExecutionState
from frontend.sql.plan.logical import LockRows
from frontend.sql.plan.walk import walk
from frontend.transaction.locks import KeyIsBusy

if TYPE_CHECKING:
    from frontend.gateway.plan_cache import PlannedStatement
    from frontend.offload.interfaces import PortableSession
    from frontend.offload.tasks import Signal
    from frontend.session.state.context import SessionContext
    from frontend.session.state.limits import Limits
    from frontend.session.state.retry import Turns
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.sql.plan.logical import Plan
    from frontend.transaction.transaction import Transaction

    Replan = Callable[[], tuple[PlannedStatement, Sequence[Any]]]

UNMEASURED_SECONDS = 0.001
"""Wall time before the CPU clock is first read. Reading it is a system call, which short statements must not pay for."""

BRIEF_SECONDS = 0.002
"""CPU time that a brief statement may take after that. Together they are as long as a task's slice."""


class Overlong(Exception):
    """A statement has taken longer than a short one may. Its rows are of no use."""


class Runner:
    """Of one session.

    Attributes:
        session: whose statements it runs; what runs here may go on in a copy of the node.
        state: the execution of bounded statements: one object, used again and again.
    """

    __slots__ = ("_block", "_busy", "_context", "_limits", "_turns", "session", "state")

    def __init__(
        self,
        session: PortableSession,
        block: TransactionBlock,
        context: SessionContext,
        limits: Limits,
        turns: Turns,
    ) -> None:
        self.session = session
        self._block = block
        self._context = context
        self._limits = limits
        self._turns = turns
        self._busy: KeyIsBusy | None = None  # what the statement waits for
        self.state = ExecutionState(block.reader(), (), context)

    # ── bounded statements ─────────────────────────────────────────────────────────────────────────────────────────

    def prepare(self, transaction: Transaction, parameters: Sequence[Any]) -> ExecutionState:
        """The execution of a bounded statement."""
        state = self.state
        block = self._block
        state.transaction = transaction
        state.reader = None  # it would keep an earlier transaction's writes
        state.parameters = parameters
        state.processed = 0
        state.deferred = block.deferred
        state.constraints_deferred = block.constraints_deferred
        return state

    def at_once(self, planned: PlannedStatement, parameters: Sequence[Any]) -> Any:
        """Rows of a bounded statement; None: it is for `in_turn`. `state.processed` says how many rows it has changed."""
        block = self._block
        if not planned.lasting and block.transaction is None and block.status == "I":
            return planned.compiled.run_inline(self.prepare(block.reader(), parameters))
        transaction = block.next_statement()
        state = self.prepare(transaction, parameters)
        if planned.lasting:
            return self.try_at_once(planned, state)
        if not transaction.movable:
            transaction.depend(planned.relations)
        return planned.compiled.run_inline(state)

    def try_at_once(self, planned: PlannedStatement, state: ExecutionState) -> Any:
        """Run a statement that may have to wait, if it need not. None: it is for `in_turn`, and has done nothing but claim."""
        if planned.draws and not self._context.has_sequence_values(planned.drawn):
            self._busy = None
            return None
        transaction = state.transaction
        if planned.changes_shared and transaction.read_only:
            raise read_only_violation(planned)
        try:  # HOT: `_try` without its call
            self._block.begin_statement()
            transaction.depend(planned.relations)
            return planned.compiled.run_inline(state)
        except KeyIsBusy as busy:
            self.wait_for(busy)
            return None

    def wait_for(self, busy: KeyIsBusy) -> None:
        """Another transaction has what the statement needs: `in_turn` waits before it runs it again. A copy of the node ends with that."""
        if self.session.replies.away is not None:
            raise busy
        self._busy = busy

    def _try(self, planned: PlannedStatement, state: ExecutionState) -> Any:
        transaction = state.transaction
        if planned.changes_shared and transaction.read_only:
            raise read_only_violation(planned)
        self._block.begin_statement()
        transaction.depend(planned.relations)
        return planned.compiled.run_inline(state)

    def briefly(self, planned: PlannedStatement, state: ExecutionState) -> Any:
        """Rows of a statement that usually reads few, as `planned.tries` says: most take a fraction of what a task, a portal and its messages do.

        Raises:
            Overlong: it reads many. Nobody has heard of it, but it may have written.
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
                # A forked worker has time, and must not start again. The statement can be forked after any call, so
                # there is none between this test and the raise.
                if cpu_now > cpu_end and self.session.replies.away is None:
                    planned.tries -= 1
                    raise Overlong
        return rows

    def try_briefly(self, planned: PlannedStatement, state: ExecutionState) -> Any:
        """The same for one that writes or locks. None: it is long, or has to wait, and has done nothing but claim."""
        transaction = state.transaction
        if planned.changes_shared and transaction.read_only:
            raise read_only_violation(planned)
        self._block.begin_statement()
        try:
            transaction.depend(planned.relations)
            return self.briefly(planned, state)
        except (KeyIsBusy, Overlong):
            if self.session.replies.away is not None:
                raise
            self._block.undo_statement()
            return None

    def in_turn(
        self, planned: PlannedStatement, again: Replan
    ) -> Generator[Signal, None, tuple[PlannedStatement, Any]]:
        """The statement that `at_once` gave up, as soon as it is its turn: its plan and its rows.

        Args:
            again: gives the plan and the parameters for the schema of now, which may have changed while the statement waited.
        """
        block, state = self._block, self.state
        while True:
            busy, self._busy = self._busy, None
            if busy is not None:
                catalog = block.snapshot_catalog
                yield from self._turns.after(busy)
                if block.snapshot_catalog is not catalog:
                    planned, state.parameters = again()
                self.prepare(block.current(), state.parameters)
            try:
                rows = self._try(planned, state)
            except KeyIsBusy as met:
                self.wait_for(met)
            else:
                self._turns.release_unneeded()
                return planned, rows

    # ── all others ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _transaction_of(self, planned: PlannedStatement) -> Transaction:
        """The running transaction, which depends on the plan's relations from now on; 25006 where it may not run the plan."""
        transaction = self._block.current()
        if planned.changes_shared and transaction.read_only:
            raise read_only_violation(planned)
        if planned.writes or not transaction.movable:  # what has only been read may change under READ COMMITTED
            transaction.depend(planned.relations)
        return transaction

    def start(self, planned: PlannedStatement, parameters: Sequence[Any]) -> ExecutionState:
        """An execution of its own, for `planned.steps`. 25006 in a read-only transaction that the plan would write in."""
        self._transaction_of(planned)
        return self.execution(parameters)

    def execution(self, parameters: Sequence[Any]) -> ExecutionState:
        """An execution of its own in the running transaction."""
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


BOUNDED.add(Runner.at_once, Runner.in_turn)
ANSWERING.add(Runner.try_at_once, Runner._try, Runner.briefly, Runner.try_briefly)


def read_only_violation(planned: PlannedStatement) -> SqlError:
    """25006 for a plan that writes, or locks rows."""
    command = _locking_command(planned.bound.plan) or planned.bound.command
    return SqlError("25006", f"cannot execute {command} in a read-only transaction")


def _locking_command(plan: Plan) -> str | None:
    """What PostgreSQL calls a SELECT that locks rows."""
    for node in walk(plan):
        if isinstance(node, LockRows):
            return f"SELECT FOR {node.targets[0].strength.upper()}"
    return None
