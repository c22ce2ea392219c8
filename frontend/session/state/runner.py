"""Statement execution: the one loop that retries a statement, and the one that retries a commit.

    until_committed(run)    an autocommit statement: run it and COMMIT; start over if the commit conflicts
      execute(attempt)      a statement: take a snapshot and call `attempt`; after a conflict undo, wait, call it again
        run_plan(…, sink)   one attempt of a query or DML statement: pass its rows to `sink`
        execute(…)          the statements inside a compound statement such as DO, to any depth

A message handler may make the first attempt itself, without a task (`run_inline`, `run_short`). If that attempt raises,
`execute(attempt, after=error)` takes over from there, unless the handler can simply wait for a lock and try again.
docs/internals/statement-execution.md describes the whole path.

A statement keeps its row locks across attempts, so that each attempt gets further. Each attempt draws new sequence
values, but notices are not repeated (`frontend.session.state.notices`), and changes to session state are undone
(`CurrentStatement.restorers`). An attempt that sends rows to the client sets `Transaction.results_sent`, and is final.

Hot path: `run_inline` and `write_inline`. `Session.run_extended_batch` duplicates the first to avoid its calls.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Sequence
from dataclasses import dataclass, field
from time import perf_counter, thread_time
from types import GeneratorType
from typing import TYPE_CHECKING, Any, Literal

from frontend.errors import Interrupted, SqlError, unsupported
from frontend.evaluation.safepoints import INLINE_ENTRY_POINTS, INLINE_EXECUTORS
from frontend.locks.table import LockConflict, MustRetry, WritesTooMuch
from frontend.offload.interruptible import Work, offloaded_to
from frontend.offload.offloadable import run_offloadable
from frontend.offload.tasks import PARK, TICK
from frontend.session.state.retry import is_region_conflict
from frontend.session.state.table_locks import note_plan, release_query_locks
from frontend.sql.compiler.triggers import NO_ACTION, Event
from frontend.sql.executor.state import ExecutionState
from frontend.sql.plan.logical import LockRows
from frontend.sql.plan.walk import walk
from journal.event import FIRST_ORDERED_ID
from storage import optimizations
from storage.catalog.objects import Table
from storage.catalog.partitions import ancestors, has_columns_of, subtree, with_descendants
from storage.waiting import Pending, WouldBlock

if TYPE_CHECKING:
    from frontend.offload.offloadable import OffloadableSession
    from frontend.offload.tasks import Signal
    from frontend.services.plans.plan_cache import PlannedStatement
    from frontend.session.state.context import SessionContext
    from frontend.session.state.limits import Limits
    from frontend.session.state.retry import StatementRetry
    from frontend.session.state.throttle import Throttle
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.sql.ddl.draft import CatalogDraft
    from frontend.sql.plan.logical import Plan
    from frontend.transaction.transaction import Transaction
    from storage.catalog.catalog import Catalog

Attempt = Callable[[], Work]
"""A generator function that plans and runs a statement once, and returns its result."""

Sink = Callable[[list[Any]], "Iterable[Signal] | None"]
"""A consumer of one non-empty batch of rows. The plan may reuse the list. A sink that can wait is a generator."""

Placement = Literal["node", "anywhere", "worker"]
"""Where an attempt runs: in the node; in the node until it proves expensive; or in a forked worker from the start."""

RETRY_SECONDS_MAX = 30.0
"""How long a statement that keeps conflicting is retried, apart from `frontend.session.state.retry.LATE_RETRIES`."""

UNMEASURED_SECONDS = 0.001
"""Wall time before the CPU clock is first read. Reading it is a system call, which short statements must avoid."""

SHORT_SECONDS = 0.002
"""CPU time that a short statement may use after `UNMEASURED_SECONDS`. The two add up to a task's time slice."""


class TimeSliceExceeded(Exception):
    """Raised when a statement that was expected to be short runs too long or must wait. Its rows are discarded."""


class MustWait(Exception):
    """Raised when a statement may have to wait for sequence values or a transaction ID.

    It therefore cannot run in one call. Nothing was done.
    """


@dataclass(slots=True, eq=False, repr=False)
class Runner:
    """Executes the statements of one session.

    Attributes:
        session: The session that owns the statements, needed to offload them to a forked worker.
        retry: Undoes attempts and waits for locks.
        state: The execution state that is reused by all statements that run in a single call.
        tracks_writers: Whether a transaction takes an ID before it writes (`frontend.session.state.tracked_writers`).
        checks_writes: Whether that is so, or the profile is strict. The hot path tests only this.
    """

    session: OffloadableSession
    _block: TransactionBlock
    _context: SessionContext
    _limits: Limits
    retry: StatementRetry
    _throttle: Throttle
    state: ExecutionState = field(init=False)
    tracks_writers: bool = False
    checks_writes: bool = False
    # While the statement in `execute` is a query that calls routines, and none of them has run a plan that writes: the
    # number of locks that the transaction had before
    _query_lock_count: int | None = None

    def __post_init__(self) -> None:
        self.state = ExecutionState(self._block.reader(), (), self._context)

    def set_tracking(self, tracks_writers: bool) -> None:
        """Set whether a transaction must take an ID before it writes."""
        self.tracks_writers = tracks_writers
        self.checks_writes = tracks_writers or self._context.services.options.profile.is_strict

    def identify_writer(self) -> None:
        """Give the transaction an ID if its database tracks writers. This may wait, so it must run in a task."""
        if self._lacks_id(transaction := self._block.current()):
            transaction.assigned_id = self._context.transaction_id

    def _lacks_id(self, transaction: Transaction) -> bool:
        return self.tracks_writers and transaction.assigned_id < FIRST_ORDERED_ID

    # ── statements ────────────────────────────────────────────────────────────────────────────────────────────────────

    def execute(
        self,
        attempt: Attempt,
        where: Placement = "node",
        *,
        is_compound: bool = False,
        after: BaseException | None = None,
    ) -> Work:
        """Run a statement to completion, retrying it after conflicts, and return the result of its last attempt.

        Under READ COMMITTED, each attempt sees all data committed before it starts. A nested statement has one
        attempt, because it is retried with the statement that has called its routine.

        Args:
            is_compound: The attempt calls `execute` for statements of its own. Each of those waits for locks and is
                retried by itself. The whole is retried only if another region has changed rows that it has written.
            after: The exception that ended a first attempt, which the caller made after `statement.begin`. If that
                attempt was offloaded, its forked worker is followed to the end.

        Raises:
            SqlError: Any error of the attempt; 40P01 on deadlock; 55P03 after lock_timeout; 40001 on a conflict with
                another region that a retry cannot resolve.
        """
        block, retry, notices = self._block, self.retry, self._context.notices
        if block.statement.is_nested:
            return (yield from attempt())
        meter = block.meter
        if after is None:
            if meter.has_budget:
                yield from self._throttle.wait()
            if block.transaction is not None and block.transaction.is_read_committed:
                self._context.catch_up()
                block.advance_snapshot()
            elif is_compound or where != "node":  # a savepoint and a forked worker both need the snapshot
                block.current()
            block.statement.begin()
        if block.transaction is not None:
            block.transaction.stays_in_node = False
        if is_compound:
            block.statement.begin_compound()
        deadline, notices_mark = perf_counter() + RETRY_SECONDS_MAX, notices.mark()
        lock_count = 0
        self._query_lock_count = None
        try:
            worker = None if after is None else offloaded_to(after)
            if after is not None and worker is None:
                if not (yield from retry.wait_if_blocked(after, 0)):
                    raise after
                lock_count = len(block.current().locked_keys)
            while True:
                counted = meter.read, meter.written
                if worker is not None:
                    work, worker = worker.follow(), None
                elif where == "node":
                    work = attempt()
                else:
                    work = run_offloadable(self.session, attempt(), immediately=where == "worker")
                try:
                    result = yield from work
                except (LockConflict, SqlError, Interrupted) as error:
                    if isinstance(error, Interrupted):
                        error = error.error
                    if isinstance(error, WritesTooMuch):  # the bytes must not depend on where a statement runs
                        meter.read, meter.written = counted
                    if is_compound and is_region_conflict(block, error) and perf_counter() < deadline:
                        yield from retry.undo_compound()
                    elif is_compound or not (yield from retry.wait_if_blocked(error, lock_count)):
                        raise
                else:
                    if is_compound or not (yield from retry.undo_if_conflicting(deadline)):
                        retry.release_unneeded()
                        if self._query_lock_count is not None and not block.statement.compounds:
                            release_query_locks(block, self._query_lock_count)
                        return result
                lock_count = len(block.current().locked_keys)
                notices.begin_retry(notices_mark)
        finally:
            after = None  # a reference cycle through its traceback would keep the attempt's memory
            if is_compound:
                block.statement.end_compound()
            self._end_statement()

    def wait_for(self, conflict: LockConflict) -> Generator[Signal]:
        """Wait for a lock without undoing the statement. Raise 40P01 on deadlock, and 55P03 after lock_timeout."""
        return self.retry.wait(conflict)

    def _end_statement(self) -> None:
        """Clean up after a statement's last attempt, unless an enclosing statement may still be retried."""
        if not self._block.statement.compounds:
            self._context.notices.end_statement()
            for participant in self._block.participants.members:
                participant.end_statement()

    # ── commits ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def until_committed(self, run: Attempt, *, is_retry: bool = False) -> Work:
        """Run and commit an autocommit statement, retrying transient conflicts; return the result of `run`.

        Args:
            run: Runs the statement through `execute`. It must not send anything that a retry could change.
            is_retry: The first attempt has already been made, and its COMMIT was rejected.
        """
        block, notices = self._block, self._context.notices
        deadline, notices_mark = perf_counter() + RETRY_SECONDS_MAX, notices.mark()
        try:
            while True:
                if is_retry:
                    if block.commit.blocked_by is not None:
                        yield from self.retry.wait(block.commit.blocked_by)
                    tables = self.retry.starving_tables()
                    block.statement.restart_transaction()
                    yield from self.retry.lock_tables(tables)
                block.statement.is_alone = True
                try:
                    result = yield from run()
                finally:
                    block.statement.is_alone = False
                may_repeat = block.transaction is not None and not block.transaction.results_sent
                try:
                    yield from self.commit()
                except SqlError:
                    if not (may_repeat and block.commit.may_retry) or self.retry.gives_up("commit", deadline):
                        raise
                    is_retry = True
                else:
                    return result
                notices.begin_retry(notices_mark)
        finally:
            self._end_statement()

    def commit(self) -> Generator[Signal]:
        """Run deferred constraint checks, commit, and wait for the verdict, as part of a task.

        Raises:
            SqlError: A deferred check failed, or the commit was rejected. `SessionCommit.may_retry` then tells
                whether the cause is transient.
        """
        block, tasks = self._block, self.session.tasks
        block.commit.may_retry = False
        while block.constraints.pending:
            if any(isinstance(check, Event) for check in block.constraints.pending):
                # Triggers write, so they are retried like a statement. `until_committed` may still undo the one before.
                earlier = dict(block.statement.restorers)
                yield from self.execute(self._check_deferred)
                block.statement.restorers.update(earlier)
                continue
            try:
                yield from self._check_deferred()
            except LockConflict as conflict:
                yield from self.retry.wait(conflict)
        decided: list[SqlError | None] = []

        def proposing() -> None:
            tasks.uninterruptible = True

        def done(error: SqlError | None) -> None:
            decided.append(error)
            tasks.wake()

        if block.commit.start(proposing, done):
            return
        while not decided:
            yield PARK
        tasks.uninterruptible = False
        if decided[0] is not None:
            raise decided[0]

    def rollback(self) -> Generator[Signal]:
        """Roll back the transaction. If it has an ID, also wait until `pg_current_snapshot()` no longer lists that."""
        block, tasks, removed = self._block, self.session.tasks, Pending()
        if is_registered := block.commit.registration is not None:
            removed.callbacks.append(tasks.wake)
            block.commit.unregister(removed.finish)
        block.rollback()
        tasks.uninterruptible = is_registered
        while is_registered and not removed.is_done:
            yield PARK
        tasks.uninterruptible = False

    def _check_deferred(self) -> Generator[Signal]:
        if self._block.takes_snapshot:
            self._context.catch_up()
        for _ in self._block.constraints.check():
            yield TICK

    # ── plans in a task ───────────────────────────────────────────────────────────────────────────────────────────────

    def run_plan(
        self, planned: PlannedStatement, parameters: Sequence[Any], sink: Sink
    ) -> Generator[Signal, None, int]:
        """Run a plan to completion and pass its rows to `sink`. Return the row count of its command tag."""
        if planned.bound.calls_routines and self._query_lock_count is None and not self._context.routines.depth:
            self._query_lock_count = len(self._block.current().locked_keys)
        self.transaction_for(planned)
        state = self.execution(parameters)
        count = yield from drain(planned.steps(state), sink)
        return count if planned.tag == "SELECT" else state.processed

    def start(self, planned: PlannedStatement, parameters: Sequence[Any]) -> ExecutionState:
        """Return a new execution state for `planned.steps`. Raise the errors of `transaction_for`."""
        self.transaction_for(planned)
        return self.execution(parameters)

    def transaction_for(self, planned: PlannedStatement) -> Transaction:
        """Admit a plan that starts in a task or a routine, and return the transaction, which now depends on it.

        Raises:
            MustRetry: The plan's relations are newer than the snapshot.
            SqlError: 25006 if the plan writes or locks rows and the transaction is read-only; 0A000 or 55006 if the
                statement that has called the routine does not allow the plan.
        """
        transaction = self._block.transaction or self._block.current()
        if self._block.draft is not None or transaction.buffer.write_only is not None:
            self._require_compatible(planned, transaction)
        if planned.changes_shared and (transaction.read_only or self.checks_writes):
            _require_writable(planned, transaction)
            self.identify_writer()
        if transaction.schema_checks is not None:
            note_plan(self._context, transaction, planned)
        if planned.writes:  # Under READ COMMITTED, a relation that was only read may change.
            transaction.depend(planned.relations)
            if self._query_lock_count is not None and planned.bound.writes:
                self._query_lock_count = None
            if optimizations.check_plans:
                _check_current(planned, self._block.catalog)
        return transaction

    def _require_compatible(self, planned: PlannedStatement, transaction: Transaction) -> None:
        """Check a plan against the transaction's DDL or bulk load. Raise as `transaction_for` does."""
        refuses_writes = transaction.buffer.write_only is not None
        if (draft := self._block.draft) is not None:
            draft.require_tables_of(transaction.snapshot, planned.relations)
            refuses_writes |= draft.is_indexing
            if self._block.statement.refuses_ddl:
                _require_whole_partitions(planned, draft)
                _require_unscanned(planned, draft)
        if refuses_writes and planned.bound.writes and self._context.routines.depth:
            raise unsupported("a write by a function that an index or a constraint calls")

    def execution(self, parameters: Sequence[Any]) -> ExecutionState:
        """Return a new execution state in the current transaction."""
        limits = self._limits
        limits.refresh()
        block = self._block
        modes = block.constraints.modes
        if NO_ACTION in modes and self._context.is_acting:  # The client may not switch off what a definer relies on.
            modes = {oid: is_deferred for oid, is_deferred in modes.items() if oid != NO_ACTION}
        return ExecutionState(
            block.transaction or block.current(),
            parameters,
            self._context,
            work_bytes_max=limits.work_bytes_max,
            hash_bytes_max=limits.hash_bytes_max,
            files=limits.files,
            deferred=block.constraints.pending,
            constraints_deferred=modes,
        )

    # ── first attempts in a message handler ───────────────────────────────────────────────────────────────────────────

    def prepare(self, transaction: Transaction, parameters: Sequence[Any]) -> ExecutionState:
        """Reset and return the reusable execution state for a statement that runs in a single call."""
        state = self.state
        constraints = self._block.constraints
        state.transaction = transaction
        state.reader = None  # it would keep an earlier transaction's writes alive
        state.parameters = parameters
        state.processed = 0
        state.deferred = constraints.pending
        state.constraints_deferred = constraints.modes
        return state

    def run_inline(self, planned: PlannedStatement, parameters: Sequence[Any]) -> Any:
        """Run a plan that does a small, fixed amount of work (an inline plan) in one call, and return its rows.

        Afterward, `state.processed` is the number of rows changed. No other session runs between the snapshot and the
        writes, so no conflict check is needed afterward.

        Raises:
            MustWait, WouldBlock, LockConflict, Offloaded: The statement must continue in a task.
        """
        block = self._block
        if not planned.has_side_effects and block.transaction is None and not block.state.in_block:
            return planned.compiled.run_inline(self.prepare(block.reader(), parameters))
        transaction = block.next_statement()
        state = self.prepare(transaction, parameters)
        if planned.has_side_effects:
            block.statement.begin()
            return self.write_inline(planned, state)
        if transaction.schema_checks is not None:
            note_plan(self._context, transaction, planned)
        return planned.compiled.run_inline(state)

    def write_inline(self, planned: PlannedStatement, state: ExecutionState) -> Any:
        """Run a plan of small, fixed cost that writes, locks rows or uses sequences in one call; return its rows.

        The caller must have called `statement.begin`. This method can be offloaded from its first instruction, and a
        mark that only the worker has would make a retry in the node undo the previous statement too.

        Raises:
            MustWait, WouldBlock, LockConflict, Offloaded: The statement must continue in a task.
            SqlError: 25006 if it writes or locks rows in a read-only transaction.
        """
        if planned.uses_sequences and not self._context.sequence_functions.has_sequence_values(
            planned.nextval_sequences
        ):
            raise MustWait
        transaction = state.transaction
        if planned.changes_shared and (transaction.read_only or self.checks_writes):
            _require_writable(planned, transaction)
            if self._lacks_id(transaction):
                raise MustWait
        if transaction.schema_checks is not None:
            note_plan(self._context, transaction, planned)
        transaction.depend(planned.relations)
        return planned.compiled.run_inline(state)

    def run_short(self, planned: PlannedStatement, state: ExecutionState) -> Any:
        """Run a statement that is expected to read few rows in one call, with a CPU time limit; return its rows.

        Most such statements cost a fraction of the overhead of time-sliced execution, a portal and their messages.

        Raises:
            TimeSliceExceeded: The statement ran too long or must wait for a storage node or a vector index. No results
                have been sent, but it may have written rows.
        """
        state.forget_memory()
        measure_at = perf_counter() + UNMEASURED_SECONDS
        cpu_end = 0.0
        meter = self._block.meter
        read, written = meter.read, meter.written
        rows: list[Any] = []
        try:
            for batch in planned.compiled.run(state):
                if type(batch) is float:  # Seconds to wait for a vector index. A forked worker blocks instead.
                    raise TimeSliceExceeded
                rows += batch
                if perf_counter() > measure_at:
                    cpu_now = thread_time()
                    cpu_end = cpu_end or cpu_now + SHORT_SECONDS
                    # A forked worker has no time limit and must not start over. The statement can be forked after any
                    # call, so there must be no call between this test and the raise.
                    if cpu_now > cpu_end and self.session.replies.worker_side is None:
                        raise TimeSliceExceeded
        except TimeSliceExceeded, WouldBlock:
            planned.tries -= 1
            meter.read, meter.written = read, written  # the bytes must not depend on the machine's speed
            raise TimeSliceExceeded from None
        return rows

    def write_short(self, planned: PlannedStatement, state: ExecutionState) -> Any:
        """Run a statement that writes or locks few rows in one call, with a CPU time limit; return its rows.

        As for `write_inline`, the caller must have called `statement.begin`.

        Raises:
            TimeSliceExceeded: The statement ran too long or must wait for a lock. It has been undone, except for its
                locks.
        """
        transaction = state.transaction
        if planned.changes_shared and (transaction.read_only or self.checks_writes):
            _require_writable(planned, transaction)
            if self._lacks_id(transaction):  # A forked worker must not return to the message handlers.
                raise TimeSliceExceeded if self.session.replies.worker_side is None else MustRetry
        meter = transaction.meter
        read, written = meter.read, meter.written
        try:
            if transaction.schema_checks is not None:
                note_plan(self._context, transaction, planned)
            transaction.depend(planned.relations)
            return self.run_short(planned, state)
        except LockConflict, TimeSliceExceeded:
            if self.session.replies.worker_side is not None:
                raise
            self._block.statement.undo()
        meter.read, meter.written = read, written  # the general path repeats this attempt before it waits
        raise TimeSliceExceeded


INLINE_ENTRY_POINTS.add(Runner.run_inline)
INLINE_EXECUTORS.add(Runner.write_inline, Runner.run_short, Runner.write_short)


def drain(batches: Iterable[Any], sink: Sink) -> Generator[Signal, None, int]:
    """Pass a plan's row batches to `sink`, yield its requests to the scheduler, and return the number of rows."""
    count = 0
    try:
        for batch in batches:
            if not isinstance(batch, list):
                yield batch
                continue
            count += len(batch)
            yield from (sink(batch) if batch else None) or (TICK,)
    finally:
        if isinstance(batches, GeneratorType):
            batches.close()  # a canceled plan must leave any lock queue now, not when the traceback is freed
    return count


def _check_current(planned: PlannedStatement, catalog: Catalog) -> None:
    """Assert that a plan was made for this schema. COMMIT would not notice one that is older than the snapshot."""
    for oid, version in planned.relations:
        assert getattr(catalog.objects.get(oid), "version", None) == version, f"the plan for relation {oid} is stale"


def _require_whole_partitions(planned: PlannedStatement, draft: CatalogDraft) -> None:
    """Raise 55006 if a statement inside DDL could meet a tree of tables of which only some have been changed yet."""
    catalog = draft.catalog
    used = [each.relation for each in planned.bound.required_privileges if isinstance(each.relation, Table)]

    # A statement reaches the whole partition tree of a table. A write can also reach other trees, through foreign keys.
    changing = _changing_partitions(draft)
    for table in used if changing else ():
        tree = *ancestors(catalog, table), *subtree(catalog, table)
        has_keys = any(each.referenced_by or any(one.kind == "f" for one in each.constraints) for each in tree)
        if (planned.bound.writes and has_keys) or any(each.oid in changing for each in tree):
            raise SqlError("55006", f'a function cannot use "{table.name}" while DDL is changing partitions')

    # With inheritance, a scan of the parent needs its columns in every child.
    for table in used:
        below = with_descendants(catalog, table) if table.children else []
        if not all(has_columns_of(child, below[0]) for child in below):
            raise SqlError("55006", f'a function cannot use "{table.name}" while DDL is changing its child tables')


def _changing_partitions(draft: CatalogDraft) -> set[int]:
    """Return the OIDs of the partitions and partitioned tables that DDL has touched, and of the tables above them."""
    catalog = draft.catalog
    touched = [each for each in map(catalog.objects.get, set(draft.touched)) if isinstance(each, Table)]
    changing = {each.oid for each in touched if each.parent or each.partitions}
    return changing | {above.oid for each in touched for above in ancestors(catalog, each)}


def _require_unscanned(planned: PlannedStatement, draft: CatalogDraft) -> None:
    """Raise 0A000 if DDL would miss or lose the writes of a statement inside it."""
    for oid in draft.scanned & (planned.footprint or planned.find_footprint(draft.catalog)).written:
        name = draft.catalog.table(oid).name
        raise unsupported(f'a write by a function to "{name}" while DDL validates or rewrites that table')


def _require_writable(planned: PlannedStatement, transaction: Transaction) -> None:
    """Admit a plan that writes or locks rows. Raise 25006 if the transaction is read-only, or as `begin_dml` does."""
    if transaction.read_only:
        command = _locking_command(planned.bound.plan) or planned.bound.command
        raise SqlError("25006", f"cannot execute {command} in a read-only transaction")
    transaction.begin_dml()


def _locking_command(plan: Plan) -> str | None:
    """Return PostgreSQL's name for a locking SELECT, such as "SELECT FOR UPDATE", or None."""
    for node in walk(plan):
        if isinstance(node, LockRows):
            return f"SELECT FOR {node.targets[0].strength.upper()}"
    return None
