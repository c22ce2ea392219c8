"""What happens between two attempts of a statement: undo it, wait for locks, and advance the snapshot.

The loop itself is `frontend.session.state.runner.Runner.execute`. COMMIT also uses `wait`, for deferred constraints.
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from itertools import islice
from operator import countOf
from time import perf_counter
from typing import TYPE_CHECKING, Literal

from frontend.errors import SqlError
from frontend.locks.modes import ROW_EXCLUSIVE, SHARE_ROW_EXCLUSIVE
from frontend.locks.table import (
    LOCKS_MAX,
    UPDATE,
    LockConflict,
    LockKey,
    MustRetry,
    WritesTooMuch,
    concurrent_update,
)
from frontend.offload.tasks import TICK, Signal
from frontend.session.state.lock_release import LOCKS_PER_ITERATION
from frontend.session.state.table_locks import has_missed_lock_holder
from frontend.transaction.commit_errors import LateDuplicate
from frontend.transaction.lock_requests import (
    blocking_lock_for,
    check_relied_on,
    confirm_locks,
    has_locked_outdated_row,
    reject_outdated_violation,
    release_entries_of,
    release_unneeded,
)
from journal.event import RELATION_BYTES
from storage.catalog.objects import Table, is_temporary
from storage.waiting import WouldBlock

if TYPE_CHECKING:
    from frontend.locks.table import LockOwner, LockTable
    from frontend.offload.tasks import TaskRunner
    from frontend.session.state.lock_wait import LockWait
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.transaction.transaction import Transaction
    from frontend.wire.session_contract import Connection

_RECENT_WAITS = 8
"""How many of a statement's last waits may have been for the index entries of one row."""

LOCKS_PER_YIELD = 500
_SAMPLE_STEP = 101

LATE_RETRIES = 4
"""How often a statement is retried after its deadline, which one long attempt or lock wait can use up."""

LARGE_RETRIES = 3
"""The retry for which a statement with `LOCKS_MAX` row locks closes its tables to other writers.

Row locks alone may never let it finish: they cover no new rows.
"""

_FINAL_ERRORS = ("40", "5", "X")
"""The SQLSTATE classes of errors that a lock wait cannot change: conflicts, limits, interruptions, internal errors."""


def is_region_conflict(block: TransactionBlock, error: BaseException) -> bool:
    """Check whether `error` says that another node has committed rows that a READ COMMITTED transaction has written.

    PostgreSQL never raises such an error after the write, so exception handlers in PL/pgSQL must not catch it.
    """
    is_conflict = isinstance(error, LateDuplicate) or (isinstance(error, SqlError) and error.sqlstate == "40001")
    return is_conflict and block.current().is_read_committed


class StatementRetry:
    """Prepares the next attempt of one session's statements."""

    __slots__ = (
        "_block", "_connection", "_granted_relation", "_lock_wait", "_locks", "_tasks",
        "_retries", "_waited_for",
    )  # fmt: skip

    def __init__(
        self, locks: LockTable, lock_wait: LockWait, block: TransactionBlock, tasks: TaskRunner, connection: Connection
    ) -> None:
        self._locks = locks
        self._lock_wait = lock_wait
        self._block = block
        self._tasks = tasks
        self._connection = connection
        self._waited_for: list[LockKey] = []  # locks that the current statement has waited for
        self._granted_relation = 0  # the relation whose ROW EXCLUSIVE lock the statement's last wait granted, or 0
        self._retries: dict[str, tuple[float, int]] = {}  # by kind: what identifies the statement, and its count

    def _count_retry(self, kind: str, statement: float) -> int:
        previous, count = self._retries.get(kind, (statement, 0))
        self._retries[kind] = statement, (count := count + 1 if previous == statement else 1)
        return count

    def gives_up(self, kind: Literal["statement", "commit"], deadline: float) -> bool:
        """Count a conflict, and check whether it is final. `deadline` is a value of `perf_counter`."""
        return perf_counter() > deadline and self._count_retry(kind, deadline) > LATE_RETRIES

    def starving_tables(self) -> list[int]:
        """Count a retry, and return the OIDs for `lock_tables` if it is that of `LARGE_RETRIES`."""
        block = self._block
        transaction = block.current()
        keys = transaction.locked_keys
        if len(keys) < LOCKS_MAX or not transaction.takes_locks or transaction.schema_checks is not None:
            return []
        if self._count_retry("large", block.session.context.statement_timestamp) != LARGE_RETRIES:
            return []
        sample = [*islice(keys, 0, None, _SAMPLE_STEP), *(() if isinstance(keys, list) else keys.prefixes)]
        storages = {int.from_bytes(key[:RELATION_BYTES]) for key in sample if isinstance(key, bytes)}
        used = map(block.snapshot_catalog.objects.get, sorted({key for key in keys if type(key) is int}))
        tables = [each for each in used if isinstance(each, Table) and each.storage in storages]
        privileges = block.session.context.principal.relation_privileges
        return [each.oid for each in tables if not privileges(each).isdisjoint("wdD")]  # as for LOCK TABLE

    def lock_tables(self, oids: list[int]) -> Generator[Signal, None, bool]:
        """Exchange the locks of an undone statement for locks that block all other writers of these tables.

        The row locks go first, because their waiters have locked the tables too. Return False, and do nothing, if
        earlier statements need theirs.
        """
        transaction = self._block.current()
        if not oids or transaction.must_propose:
            return False
        while transaction.locked_keys:
            transaction.release_locks(max(len(transaction.locked_keys) - LOCKS_PER_ITERATION, 0))
            yield TICK
        for oid in oids:
            yield from self.wait(LockConflict(oid, SHARE_ROW_EXCLUSIVE))
        return True

    def wait_if_blocked(self, error: BaseException, lock_count: int) -> Generator[Signal, None, bool]:
        """Undo an attempt that ended with `error` and wait until it can be retried. Return False if `error` is final.

        A unique or foreign key violation is not final while another transaction is changing the row concerned.

        Args:
            lock_count: The number of locks that the transaction is known to have held before the attempt. 0 for the
                first attempt.
        """
        if not lock_count:
            self._granted_relation = 0
        conflict = error if isinstance(error, LockConflict) else None
        transaction = self._block.transaction
        if isinstance(error, SqlError):
            reject_outdated_violation(transaction, error, self._block.session.context.catch_up)
        if isinstance(error, SqlError) and transaction is not None and not transaction.results_sent:
            if transaction.snapshot == self._block.newest_snapshot:  # None of the rows that it has locked is outdated.
                lock_count = len(transaction.locked_keys)
            conflict = conflict_behind(error, transaction, lock_count, transaction.snapshot)
        if conflict is None:
            return False
        yield from self._undo_and_wait(conflict)
        return True

    def undo_compound(self) -> Generator[Signal]:
        """Undo all statements run by the innermost enclosing statement, such as DO, and advance the snapshot.

        Raises:
            SqlError: 40001 if the conflict is with writes made before the enclosing statement.
        """
        yield TICK
        for _ in self._block.statement.undo_compound():
            yield TICK
        self._block.advance_snapshot()

    def release_unneeded(self) -> None:
        """Pass on the locks that the finished statement waited for but did not need, or not at their full strength."""
        if self._waited_for:
            waited_for, self._waited_for = self._waited_for, []
            # A failed statement leaves its keys to the next one, which takes no locks if it has AS OF.
            if (transaction := self._block.transaction) is not None and transaction.lock_manager is not None:
                try:
                    release_unneeded(transaction, waited_for)
                except WouldBlock:
                    self._waited_for = waited_for  # The statement runs again in a task.
                    raise
                self._locks.grant_after_downgrade(transaction)

    def undo_if_conflicting(self, deadline: float) -> Generator[Signal, None, bool]:
        """Check whether the statement's writes conflict with another transaction, so that it must be retried.

        If so, the statement has been undone, any lock wait has ended, and the next attempt can start.

        Args:
            deadline: For `gives_up`. A final conflict is left to COMMIT.
        """
        block = self._block
        transaction = block.transaction
        if transaction is None or (row_locks := transaction.lock_manager) is None:
            return False
        if not (
            transaction.remote_requests
            or (transaction.takes_locks and transaction.buffer.has_written)
            or transaction.relied_on
        ):
            return False
        try:
            if transaction.relied_on:
                row_locks.confirm(transaction)
                for _ in check_relied_on(transaction) if transaction.snapshot != block.newest_snapshot else ():
                    yield TICK
            if not self._has_conflict(transaction, row_locks) or self.gives_up("statement", deadline):
                return False
        except LockConflict as conflict:
            self._granted_relation = 0
            yield from self._undo_and_wait(conflict)
            return True
        self._granted_relation = 0
        yield TICK
        block.statement.undo()
        yield from self.lock_tables(self.starving_tables())
        block.advance_snapshot()
        block.statement.begin()
        return True

    def _has_conflict(self, transaction: Transaction, row_locks: LockTable) -> bool:
        """Check whether COMMIT would reject the writes. Raise `LockConflict` if rows or changed objects are locked."""
        block = self._block
        may_retry = transaction.takes_locks and not transaction.results_sent  # otherwise COMMIT decides
        has_written = may_retry and transaction.buffer.has_written
        checks = transaction.schema_checks
        for oid in checks.without_ddl_lock(transaction.catalog_changes) if has_written and checks is not None else ():
            if oid in block.snapshot_catalog.objects and not is_temporary(oid):
                row_locks.require(oid, transaction, UPDATE)
        if (requests := transaction.remote_requests) is not None:
            row_locks.confirm(transaction)
            may_retry, requests.has_asked = may_retry and requests.has_asked, False
            if may_retry and block.must_plan_again and self._has_changed_relations(transaction):
                return True
            if may_retry and transaction.snapshot != block.newest_snapshot and has_missed_lock_holder(block):
                return True
        if not has_written or transaction.snapshot == block.newest_snapshot:
            return False
        return block.predict_conflict() is not None

    def _has_changed_relations(self, transaction: Transaction) -> bool:
        """Check whether DDL committed on a relation between the statement's snapshot and the grant of its lock."""
        before, now = self._block.snapshot_catalog.objects, self._block.newest_catalog.objects
        return any(before.get(oid) != now.get(oid) for oid in transaction.dependencies)

    def _undo_and_wait(self, conflict: LockConflict) -> Generator[Signal]:
        """Undo the current statement, wait for the locks that `conflict` names, and start the next attempt.

        Raises:
            SqlError: 40001 if part of the result has already been sent; any error of `wait`.
        """
        block = self._block
        transaction = block.transaction
        assert transaction is not None
        if transaction.results_sent:
            raise concurrent_update(
                "Another transaction has locked a row that this statement needs, and part of its result has been sent "
                "already."
            )
        block.statement.undo()
        if isinstance(conflict, WritesTooMuch):
            transaction.stays_in_node = True
        elif not isinstance(conflict, MustRetry):
            relation = conflict.key if isinstance(conflict.key, int) and conflict.strength == ROW_EXCLUSIVE else 0
            granted, keys = self._granted_relation, transaction.locked_keys
            if relation and keys[-1:] == [granted] and countOf(keys, granted) == 1:
                # As in `Transaction.depend`: the DDL that blocks this relation may need the previous one too.
                transaction.release_locks(len(transaction.locked_keys) - 1)
            self._granted_relation = relation
            if not (yield from self.lock_tables(self.starving_tables())):
                yield from self._acquire(conflict, transaction)
        block.advance_snapshot()
        block.statement.begin()

    def _acquire(self, conflict: LockConflict, transaction: Transaction) -> Generator[Signal]:
        """Wait for the lock that `conflict` names, and then for the further ones that it lists, in order."""
        assert transaction.lock_manager is not None
        while True:
            release_entries_of(transaction, conflict.key, self._waited_for[-_RECENT_WAITS:])
            yield from self.wait_in_statement(conflict)
            for place, (key, strength) in enumerate(conflict.then):
                if not place % LOCKS_PER_YIELD:
                    yield TICK
                if not transaction.lock_manager.take(key, transaction, strength):
                    yield from self.wait_in_statement(LockConflict(key, strength))
            try:
                confirm_locks(transaction)
                return
            except LockConflict as following:
                conflict = following

    def wait_in_statement(self, conflict: LockConflict) -> Generator[Signal]:
        """Call `wait` for a statement that has been undone, and will call `release_unneeded` when it has finished."""
        self._waited_for.append(conflict.key)
        return self.wait(conflict)

    def wait(self, conflict: LockConflict, owner: LockOwner | None = None) -> Generator[Signal]:
        """Queue for a lock and wait until it is granted to the transaction, or to the `owner` of advisory locks.

        Raises:
            SqlError: 40P01 on deadlock; 55P03 after lock_timeout; any error that interrupts the statement.
        """
        if isinstance(conflict, MustRetry):
            return
        row_locks, lock_wait, taker = self._locks, self._lock_wait, owner or self._block.transaction
        assert taker is not None

        # Defer the wake-up: the lock holder is still ending its transaction, and direct calls would recurse through the
        # wait queue.
        wake = partial(self._connection.loop.call_soon, self._tasks.end_wait)
        try:
            waiter = row_locks.wait(conflict, taker, wake)
        except SqlError:
            row_locks.deadlocks[self._block.newest.catalog.database_oid] += 1
            raise

        integer_kind: Literal["advisory", "relation"] = "advisory" if owner else "relation"
        seconds = lock_wait.begin("transactionid" if isinstance(conflict.key, bytes) else integer_kind)
        try:
            if not waiter.is_granted:
                yield seconds
            while not waiter.is_granted:
                yield lock_wait.pause()
        finally:
            lock_wait.end(is_granted=waiter.is_granted)
            if not waiter.is_granted:
                row_locks.cancel_wait(waiter)


def conflict_behind(error: SqlError, transaction: Transaction, lock_count: int, snapshot: int) -> LockConflict | None:
    """Return the lock that the statement must wait for before `error` can be final, or None.

    In a cluster, the statement may have run past requests that may still be refused. Any error may also come from
    an outdated version of a row that the statement has locked. The retry keeps that lock, so it happens once per row.

    Args:
        lock_count, snapshot: The transaction's number of locks and its snapshot when the failed work began.
    """
    key = error.violating_key
    conflict = None if key is None else blocking_lock_for(transaction, key, error.sqlstate)
    if not transaction.takes_locks or (error.sqlstate.startswith(_FINAL_ERRORS) and not error.is_from_raise):
        return conflict
    try:
        confirm_locks(transaction)
    except LockConflict as refused:
        return refused
    if key is not None and transaction.has_remote_locks:
        conflict = blocking_lock_for(transaction, key, error.sqlstate)  # with newer commits
    start = max(lock_count, len(transaction.locked_keys) - LOCKS_MAX)  # Other sessions cannot run during the check.
    return conflict or (MustRetry() if has_locked_outdated_row(transaction, start, snapshot) else None)
