"""What happens between two attempts of a statement: undo it, wait for locks, and advance the snapshot.

The loop itself is `frontend.session.state.runner.Runner.execute`. COMMIT also uses `wait`, for deferred constraints.
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from time import perf_counter
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.offload.tasks import TICK, Signal
from frontend.sql.executor.state import Sleep
from frontend.transaction.locks import UPDATE, LockConflict, LockKey, WritesTooMuch
from storage.catalog.objects import is_temporary

if TYPE_CHECKING:
    from frontend.offload.tasks import TaskRunner
    from frontend.session.state.lock_wait import LockWait
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.transaction.locks import LockTable
    from frontend.transaction.transaction import Transaction
    from frontend.wire.session_contract import Connection

LOCKS_PER_YIELD = 500


def is_region_conflict(block: TransactionBlock, error: BaseException) -> bool:
    """Check whether `error` says that another region has changed rows that a READ COMMITTED transaction has written.

    PostgreSQL never raises such an error, so exception handlers in PL/pgSQL must not catch it.
    """
    return isinstance(error, SqlError) and error.sqlstate == "40001" and block.current().is_read_committed


class StatementRetry:
    """Prepares the next attempt of one session's statements."""

    __slots__ = ("_block", "_connection", "_lock_wait", "_locks", "_tasks", "_waited_for")

    def __init__(
        self, locks: LockTable, lock_wait: LockWait, block: TransactionBlock, tasks: TaskRunner, connection: Connection
    ) -> None:
        self._locks = locks
        self._lock_wait = lock_wait
        self._block = block
        self._tasks = tasks
        self._connection = connection
        self._waited_for: list[LockKey] = []  # locks that the current statement has waited for

    def wait_if_blocked(self, error: BaseException) -> Generator[Signal, None, bool]:
        """Undo an attempt that ended with `error` and wait until it can be retried. Return False if `error` is final.

        A unique or foreign key violation is not final while another transaction is changing the row concerned.
        """
        conflict = error if isinstance(error, LockConflict) else None
        transaction = self._block.transaction
        if (
            isinstance(error, SqlError)
            and error.violating_key is not None
            and transaction is not None
            and not transaction.results_sent
        ):
            conflict = transaction.blocking_lock_for(error.violating_key, is_duplicate=error.sqlstate == "23505")
        if conflict is None:
            return False
        yield from self._undo_and_wait(conflict)
        return True

    def undo_compound(self) -> Generator[Signal, None, None]:
        """Undo all statements run by the innermost enclosing statement, such as DO, and advance the snapshot.

        Raises:
            SqlError: 40001 if the conflict is with writes made before the enclosing statement.
        """
        yield TICK
        for _ in self._block.undo_compound():
            yield TICK
        self._block.advance_snapshot()

    def release_unneeded(self) -> None:
        """Release the locks that the finished statement waited for but turned out not to need."""
        if self._waited_for:
            waited_for, self._waited_for = self._waited_for, []
            if self._block.transaction is not None:
                self._block.transaction.release_unneeded(waited_for)

    def undo_if_conflicting(self, deadline: float) -> Generator[Signal, None, bool]:
        """Check whether the statement's writes conflict with another transaction, so that it must be retried.

        If so, the statement has been undone, any lock wait has ended, and the next attempt can start.

        Args:
            deadline: The `perf_counter` value after which a conflict is left to COMMIT.
        """
        block = self._block
        transaction = block.transaction
        if transaction is None or not transaction.takes_locks or not transaction.has_written:
            return False
        try:
            if not self._has_conflict(transaction) or perf_counter() > deadline:
                return False
        except LockConflict as conflict:
            yield from self._undo_and_wait(conflict)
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

    def _undo_and_wait(self, conflict: LockConflict) -> Generator[Signal, None, None]:
        """Undo the current statement, wait for the locks that `conflict` names, and start the next attempt.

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
                    "Another transaction has locked a row that this statement needs, and part of its result has been "
                    "sent "
                    "already."
                ),
            )
        block.undo_statement()
        if isinstance(conflict, WritesTooMuch):
            transaction.stays_in_node = True
        else:
            self._waited_for.append(conflict.key)
            yield from self.wait(conflict)
        for place, (key, strength) in enumerate(conflict.then):
            if not place % LOCKS_PER_YIELD:
                yield TICK
            if not self._locks.take(key, transaction, strength):
                self._waited_for.append(key)
                yield from self.wait(LockConflict(key, strength))
        block.advance_snapshot()
        block.begin_statement()

    def wait(self, conflict: LockConflict) -> Generator[Signal, None, None]:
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
            waiter = self._locks.wait(conflict, transaction, wake)
        except SqlError:
            self._locks.deadlocks[self._block.newest.catalog.database_oid] += 1
            raise
        lock_wait.begin("relation" if isinstance(conflict.key, int) else "transactionid")
        try:
            while not waiter.is_granted:
                yield Sleep(lock_wait.pause())
        finally:
            lock_wait.end(is_granted=waiter.is_granted)
            if not waiter.is_granted:
                self._locks.cancel_wait(waiter)
