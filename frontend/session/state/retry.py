"""Lock waits and retries for READ COMMITTED statements.

A statement waits for conflicting transactions on this node, and is then retried on the data that they committed.

    run_statement(work)      begin ──▶ work ──▶ no conflict ──▶ result
                               ▲         │ another transaction has locked a key, or changed one since the snapshot
                               └─ undo, wait for the lock, advance the snapshot

    until_committed(run)     autocommit statement: run and COMMIT; retry after a conflict with another region

No part of a statement's reply may be sent before `run_statement` returns. A statement keeps its locks across attempts,
so that each attempt gets further. Each attempt draws new sequence values, but notices are not repeated
(`frontend.session.state.notices`). Changes to session state are undone between attempts (`TransactionBlock.restorers`).

No other transaction can run between the snapshot and the writes of an inline plan. `Runner` therefore runs such a plan
directly, and uses this module only after a lock conflict.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from time import perf_counter
from typing import TYPE_CHECKING, Any

from frontend.errors import SqlError
from frontend.offload.tasks import PARK, TICK, Signal
from frontend.sql.executor.state import Sleep
from frontend.transaction.locks import UPDATE, LockConflict, LockKey, WritesTooMuch
from storage.catalog.objects import is_temporary

if TYPE_CHECKING:
    from frontend.offload.tasks import TaskRunner
    from frontend.session.state.lock_wait import LockWait
    from frontend.session.state.notices import Notices
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.transaction.locks import LockTable
    from frontend.transaction.transaction import Transaction
    from frontend.wire.session_contract import Connection

RETRY_SECONDS_MAX = 30.0
"""How long a statement that keeps conflicting is retried. `statement_timeout` may end it earlier."""

LOCKS_PER_YIELD = 500

Work = Generator[Signal, None, Any]


class StatementRetry:
    """The lock wait and retry logic of one session."""

    __slots__ = ("_block", "_locks", "_connection", "_lock_wait", "_notices", "_tasks", "_waited_for")

    def __init__(
        self,
        claims: LockTable,
        lock_wait: LockWait,
        block: TransactionBlock,
        tasks: TaskRunner,
        connection: Connection,
        notices: Notices,
    ) -> None:
        self._locks = claims
        self._lock_wait = lock_wait
        self._block = block
        self._tasks = tasks
        self._connection = connection
        self._notices = notices
        self._waited_for: list[LockKey] = []  # locks that the current statement has waited for

    def run_statement(self, work: Callable[[], Work]) -> Work:
        """Run a statement to completion, retrying it after conflicts, and return the result of `work`.

        Under READ COMMITTED, each attempt sees all data committed before it starts.

        Args:
            work: Plans and runs the statement. It is called once per attempt.

        Raises:
            SqlError: Any error of `work`; 40P01 on deadlock; 55P03 after lock_timeout; 40001 on a conflict with another
                region.
        """
        self._block.advance_snapshot()
        self._block.begin_statement()
        if self._block.transaction is not None:
            self._block.transaction.stays_in_node = False
        began = perf_counter()
        notices_mark = self._notices.mark()
        try:
            while True:
                try:
                    result = yield from work()
                except (LockConflict, SqlError) as end:
                    busy = self.blocking_lock(end)
                    if busy is None:
                        raise
                    yield from self.undo_and_wait(busy)
                else:
                    if not (yield from self.undo_if_conflicting(began)):
                        self.release_unneeded()
                        return result
                self._notices.begin_retry(notices_mark)
        finally:
            self.end_statement()

    def end_statement(self) -> None:
        """Clean up after a statement's last attempt. Inside DO this is deferred, as the whole body may rerun."""
        if not self._block.in_do:
            self._notices.end_statement()
            for participant in self._block.participants:
                participant.end_statement()

    def blocking_lock(self, end: BaseException) -> LockConflict | None:
        """Return the lock to wait for before retrying a statement that raised `end`, or None if it is final."""
        if isinstance(end, LockConflict):
            return end
        transaction = self._block.transaction
        if (
            not isinstance(end, SqlError)
            or end.violating_key is None
            or transaction is None
            or transaction.results_sent
        ):
            return None
        return transaction.blocking_lock_for(end.violating_key, is_duplicate=end.sqlstate == "23505")

    def release_unneeded(self) -> None:
        """Release the locks that the finished statement waited for but turned out not to need."""
        if self._waited_for:
            waited_for, self._waited_for = self._waited_for, []
            if self._block.transaction is not None:
                self._block.transaction.release_unneeded(waited_for)

    def undo_if_conflicting(self, began: float) -> Generator[Signal, None, bool]:
        """Check whether the statement's writes conflict with another transaction, so that it must be retried.

        If so, the statement has been undone, any lock wait has ended, and the next attempt can start.

        Args:
            began: `perf_counter` value at the first attempt. After `RETRY_SECONDS_MAX`, the conflict is left to COMMIT.
        """
        block = self._block
        transaction = block.transaction
        if transaction is None or not transaction.takes_locks or not transaction.has_written:
            return False
        try:
            if not self._has_conflict(transaction) or perf_counter() - began > RETRY_SECONDS_MAX:
                return False
        except LockConflict as busy:
            yield from self.undo_and_wait(busy)
            return True
        yield TICK
        block.undo_statement()
        block.advance_snapshot()
        block.begin_statement()
        return True

    def _has_conflict(self, transaction: Transaction) -> bool:
        """Check whether COMMIT would reject the writes. Raise `LockConflict` if changed objects are locked."""
        block = self._block
        if transaction.results_sent:
            return False  # the statement cannot be retried, so COMMIT decides
        for oid in sorted(transaction.catalog_changes):
            if oid in block.snapshot_catalog.objects and not is_temporary(oid):
                self._locks.require(oid, transaction, UPDATE)
        return transaction.snapshot != block.newest_snapshot and block.predict_conflict() is not None

    def undo_and_wait(self, busy: LockConflict) -> Generator[Signal, None, None]:
        """Undo the current statement, wait for the locks that `busy` names, and start the next attempt.

        Raises:
            SqlError: 40001 if part of the result has already been sent; any error of `wait`.
        """
        block = self._block
        transaction = block.transaction
        assert transaction is not None
        if transaction.results_sent:
            raise SqlError(
                "40001",
                "could not serialize access due to concurrent update",
                detail=(
                    "Another transaction has a row that this statement needs, and part of its result has been sent "
                    "already."
                ),
            )
        block.undo_statement()
        if isinstance(busy, WritesTooMuch):
            transaction.stays_in_node = True
        else:
            self._waited_for.append(busy.key)
            yield from self.wait(busy)
        for place, (key, strength) in enumerate(busy.then):
            if not place % LOCKS_PER_YIELD:
                yield TICK
            if not self._locks.take(key, transaction, strength):
                self._waited_for.append(key)
                yield from self.wait(LockConflict(key, strength))
        block.advance_snapshot()
        block.begin_statement()

    def wait(self, busy: LockConflict) -> Generator[Signal, None, None]:
        """Queue for a lock and wait until it is granted to the transaction.

        Raises:
            SqlError: 40P01 on deadlock; 55P03 after lock_timeout; any error that interrupts the statement.
        """
        transaction, lock_wait = self._block.transaction, self._lock_wait
        assert transaction is not None
        # Defer the wake-up: the lock holder is still ending its transaction, and direct calls would recurse through the
        # wait queue.
        wake = partial(self._connection.loop.call_soon, self._tasks.wake)
        try:
            waiter = self._locks.wait(busy, transaction, wake)
        except SqlError:
            self._locks.deadlocks[self._block.newest.catalog.database_oid] += 1
            raise
        lock_wait.begin("relation" if isinstance(busy.key, int) else "transactionid")
        try:
            while not waiter.is_granted:
                yield Sleep(lock_wait.pause())
        finally:
            lock_wait.end(is_granted=waiter.is_granted)
            if not waiter.is_granted:
                self._locks.cancel_wait(waiter)

    # ── committing ─────────────────────────────────────────────────────────────────────────────────────────────────

    def commit(self) -> Generator[Signal, None, None]:
        """Run deferred constraint checks, commit, and wait for the verdict, as part of a task.

        Raises:
            SqlError: A deferred check failed, or the commit was rejected.
        """
        block, tasks = self._block, self._tasks
        while block.deferred:
            try:
                for _ in block.check_deferred():
                    yield TICK
            except LockConflict as busy:
                yield from self.wait(busy)
        decided: list[SqlError | None] = []

        def proposing() -> None:
            tasks.uninterruptible = True

        def done(error: SqlError | None) -> None:
            decided.append(error)
            tasks.wake()

        if block.commit(proposing, done):
            return
        while not decided:
            yield PARK
        tasks.uninterruptible = False
        if decided[0] is not None:
            raise decided[0]

    def until_committed(self, run: Callable[[], Work], *, is_retry: bool = False) -> Work:
        """Run and commit an autocommit statement, retrying transient conflicts; return the result of `run`.

        Args:
            run: Runs the statement. It must not send the client anything that a retry could change.
            is_retry: The first attempt has already been made, and its COMMIT was rejected.
        """
        block = self._block
        give_up = perf_counter() + RETRY_SECONDS_MAX
        notices_mark = self._notices.mark()
        try:
            while True:
                if is_retry:
                    block.restart()
                block.is_alone = True
                try:
                    result = yield from run()
                finally:
                    block.is_alone = False
                may_repeat = block.transaction is not None and not block.transaction.results_sent
                block.may_retry = False
                try:
                    yield from self.commit()
                except SqlError:
                    if not (may_repeat and block.may_retry) or perf_counter() > give_up:
                        raise
                    is_retry = True
                else:
                    return result
                self._notices.begin_retry(notices_mark)
        finally:
            self.end_statement()
