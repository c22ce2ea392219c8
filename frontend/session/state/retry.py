"""How a READ COMMITTED statement gets its turn: it waits for others of this node, and runs again on what they have committed.

    settle(work)             begin ──▶ work ──▶ done, and nobody has interfered ──▶ its result
                               ▲         │ another transaction has a key (KeyIsBusy), or has changed one since the snapshot
                               └─ undo, wait in line, look again ◀─┘

    until_committed(run)     a statement that is a transaction of its own: run, COMMIT; again, if another region was faster

Nothing of a statement's answer may be told before `settle` returns. What it has claimed stays with it from one try to the next, so that each try
gets further. Values drawn from sequences come anew with each try; notices do not (`notices.py`). What a try has changed of the session is put
back (`TransactionBlock.restorers`).

A plan whose work is bounded cannot be overtaken between its snapshot and its writes, since nobody else runs in between; `Runner` therefore runs
it without any of this, and comes here only where it has met a claim.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from time import perf_counter
from typing import TYPE_CHECKING, Any

from frontend.errors import SqlError
from frontend.offload.tasks import PARK, TICK, Signal
from frontend.sql.executor.state import Sleep
from frontend.transaction.locks import UPDATE, Claimed, KeyIsBusy, WritesTooMuch
from storage.catalog.objects import is_temporary

if TYPE_CHECKING:
    from frontend.offload.tasks import TaskRunner
    from frontend.session.state.lock_wait import LockWait
    from frontend.session.state.notices import Notices
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.transaction.locks import Claims
    from frontend.transaction.transaction import Transaction
    from frontend.wire.session_contract import Connection

AGAIN_SECONDS_MAX = 30.0
"""A statement that always loses is tried for so long; `statement_timeout` may end it before."""

CLAIMED_AT_ONCE = 500

Work = Generator[Signal, None, Any]


class Turns:
    """Of one session."""

    __slots__ = ("_block", "_claims", "_connection", "_lock_wait", "_notices", "_tasks", "_waited_for")

    def __init__(
        self,
        claims: Claims,
        lock_wait: LockWait,
        block: TransactionBlock,
        tasks: TaskRunner,
        connection: Connection,
        notices: Notices,
    ) -> None:
        self._claims = claims
        self._lock_wait = lock_wait
        self._block = block
        self._tasks = tasks
        self._connection = connection
        self._notices = notices
        self._waited_for: list[Claimed] = []  # by the running statement

    def settle(self, work: Callable[[], Work]) -> Work:
        """Run a statement to its end, which sees what is committed when it begins; returns what `work` does.

        Args:
            work: plans and runs it; called again for each try.

        Raises:
            SqlError: what `work` raises; 40P01, 55P03; 40001, the transaction has lost to another region.
        """
        self._block.look_again()
        self._block.begin_statement()
        if self._block.transaction is not None:
            self._block.transaction.stays_in_node = False
        began = perf_counter()
        notices_mark = self._notices.mark()
        try:
            while True:
                try:
                    result = yield from work()
                except (KeyIsBusy, SqlError) as end:
                    busy = self.in_the_way(end)
                    if busy is None:
                        raise
                    yield from self.after(busy)
                else:
                    if not (yield from self.is_overtaken(began)):
                        self.release_unneeded()
                        return result
                self._notices.begin_again(notices_mark)
        finally:
            self.end_statement()

    def end_statement(self) -> None:
        """The last try has ended. The statements of a DO end with it, since it may run again as a whole."""
        if not self._block.in_do:
            self._notices.end_statement()
            for participant in self._block.participants:
                participant.end_statement()

    def in_the_way(self, end: BaseException) -> KeyIsBusy | None:
        """What a statement that has ended so has to wait for before it runs again; None: that is its end."""
        if isinstance(end, KeyIsBusy):
            return end
        transaction = self._block.transaction
        if not isinstance(end, SqlError) or end.rests_on is None or transaction is None or transaction.told:
            return None
        return transaction.doubt(end.rests_on, is_duplicate=end.sqlstate == "23505")

    def release_unneeded(self) -> None:
        """A statement has ended, and keeps of what it has waited for only what it has found."""
        if self._waited_for:
            waited_for, self._waited_for = self._waited_for, []
            if self._block.transaction is not None:
                self._block.transaction.release_unneeded(waited_for)

    def is_overtaken(self, began: float) -> Generator[Signal, None, bool]:
        """Whether the statement has to run again, because others have changed what it has written, or are about to. Then it is undone, and may begin.

        Args:
            began: when it ran first. One that always loses is left to COMMIT in the end.
        """
        block = self._block
        transaction = block.transaction
        if transaction is None or not transaction.patient or not transaction.has_written:
            return False
        try:
            if not self._has_lost(transaction) or perf_counter() - began > AGAIN_SECONDS_MAX:
                return False
        except KeyIsBusy as busy:
            yield from self.after(busy)
            return True
        yield TICK
        block.undo_statement()
        block.look_again()
        block.begin_statement()
        return True

    def _has_lost(self, transaction: Transaction) -> bool:
        """Whether COMMIT would refuse what was written; KeyIsBusy where others have some of it."""
        block = self._block
        if transaction.told:
            return False  # COMMIT decides
        for oid in sorted(transaction.catalog_changes):
            if oid in block.snapshot_catalog.objects and not is_temporary(oid):
                self._claims.require(oid, transaction, UPDATE)
        return transaction.snapshot != block.newest_snapshot and block.foresee() is not None

    def after(self, busy: KeyIsBusy) -> Generator[Signal, None, None]:
        """Undo the running statement, and go on when it may begin again."""
        block = self._block
        transaction = block.transaction
        assert transaction is not None
        if transaction.told:
            raise SqlError(
                "40001",
                "could not serialize access due to concurrent update",
                detail="Another transaction has a row that this statement needs, and part of its result has been sent already.",
            )
        block.undo_statement()
        if isinstance(busy, WritesTooMuch):
            transaction.stays_in_node = True
        else:
            self._waited_for.append(busy.key)
            yield from self.wait(busy)
        for place, (key, strength) in enumerate(busy.then):
            if not place % CLAIMED_AT_ONCE:
                yield TICK
            if not self._claims.take(key, transaction, strength):
                self._waited_for.append(key)
                yield from self.wait(KeyIsBusy(key, strength))
        block.look_again()
        block.begin_statement()

    def wait(self, busy: KeyIsBusy) -> Generator[Signal, None, None]:
        """Wait in line until the transaction has what it needs.

        Raises:
            SqlError: 40P01; 55P03 after lock_timeout; what ends the statement.
        """
        transaction, lock_wait = self._block.transaction, self._lock_wait
        assert transaction is not None
        # Not at once: who wakes is in the middle of ending, and each who is woken may end and wake the next.
        wake = partial(self._connection.loop.call_soon, self._tasks.wake)
        try:
            waiter = self._claims.wait(busy, transaction, wake)
        except SqlError:
            self._claims.deadlocks[self._block.newest.catalog.database_oid] += 1
            raise
        lock_wait.begin("relation" if isinstance(busy.key, int) else "transactionid")
        try:
            while not waiter.is_granted:
                yield Sleep(lock_wait.pause())
        finally:
            lock_wait.end(is_granted=waiter.is_granted)
            if not waiter.is_granted:
                self._claims.leave(waiter)

    # ── committing ─────────────────────────────────────────────────────────────────────────────────────────────────

    def commit(self) -> Generator[Signal, None, None]:
        """COMMIT as part of a task, which waits. Raises what the verdict says, or a check that was put off."""
        block, tasks = self._block, self._tasks
        while block.deferred:
            try:
                for _ in block.check_deferred():
                    yield TICK
            except KeyIsBusy as busy:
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

    def until_committed(self, run: Callable[[], Work], *, has_lost: bool = False) -> Work:
        """Run a statement that is a transaction of its own, and commit it; returns what `run` does.

        Args:
            run: runs it, and tells the client nothing that another try could change.
            has_lost: the first try has been made already, and was refused.
        """
        block = self._block
        give_up = perf_counter() + AGAIN_SECONDS_MAX
        notices_mark = self._notices.mark()
        try:
            while True:
                if has_lost:
                    block.begin_again()
                block.is_alone = True
                try:
                    result = yield from run()
                finally:
                    block.is_alone = False
                may_repeat = block.transaction is not None and not block.transaction.told
                block.may_begin_again = False
                try:
                    yield from self.commit()
                except SqlError:
                    if not (may_repeat and block.may_begin_again) or perf_counter() > give_up:
                        raise
                    has_lost = True
                else:
                    return result
                self._notices.begin_again(notices_mark)
        finally:
            self.end_statement()
