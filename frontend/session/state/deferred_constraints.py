"""The constraint checks and triggers that a transaction has deferred until COMMIT."""

from __future__ import annotations

from collections.abc import Generator, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

from frontend.errors import Interrupted, SqlError
from frontend.evaluation.safepoints import SUSPENDABLE
from frontend.locks.table import LockConflict, MustRetry
from frontend.sql.compiler.foreign_keys import check_deferred, check_no_longer_deferred
from frontend.transaction.lock_requests import confirm_locks, reject_outdated_violation

if TYPE_CHECKING:
    from frontend.session.state.block_interfaces import Block, Restorers


class DeferredConstraints:
    """The deferred checks of the current transaction.

    Attributes:
        pending: The checks that have not run yet. Plans append to this list.
        count_before: Their number when the running statement began.
        modes: The modes from SET CONSTRAINTS. The dict is replaced, not modified, on each change.
    """

    __slots__ = ("_block", "_restorers", "count_before", "modes", "pending")

    def __init__(self, block: Block, restorers: Restorers) -> None:
        self._block = block
        self._restorers = restorers
        self.count_before = 0
        self.reset()

    def reset(self) -> None:
        """Forget all checks and modes. The extended-query fast path detects a new `pending` by the new `modes`."""
        self.pending: list[Any] = []
        self.modes: dict[int | None, bool] = {}

    def set_modes(self, deferred: dict[int | None, bool]) -> Generator[object]:
        """Apply SET CONSTRAINTS for the rest of the transaction.

        Pending checks of constraints that become immediate run now, yielding periodically.

        Args:
            deferred: Whether each constraint is deferred, by OID. The key None stands for all constraints.
        """
        block = self._block
        modes = deferred if None in deferred else self.modes | deferred
        self._restorers.setdefault("constraints", partial(setattr, self, "modes", self.modes))
        self.modes = modes
        block.is_used = True
        if self.pending and not all(deferred.values()):
            yield from self._run_checks(
                check_no_longer_deferred(
                    block.current(), block.session.context, self.pending, modes, keep=bool(block.savepoints)
                )
            )

    def check(self) -> Generator[object]:
        """Run the deferred constraint checks against the latest visible data, yielding periodically.

        Raises:
            SqlError: 23503 or 23505 for a violation; 40001 if the transaction conflicts with one that has committed.
            LockConflict: Another transaction must end first. The checks remain pending.
        """
        block = self._block
        block.advance_snapshot()
        yield from self._run_checks(check_deferred(block.current(), block.session.context, self.pending))

    def _run_checks(self, checks: Iterable[object]) -> Generator[object]:
        """Run a generator of deferred checks. If it raises LockConflict, they all remain pending."""
        block = self._block
        transaction, pending = block.current(), self.pending[:]
        restore = partial(self.pending.__setitem__, slice(None), pending[: self.count_before])
        self._restorers.setdefault("deferred", restore)
        lock_count = len(transaction.buffer.locks)
        # Others may commit while a check waits for a row or for its lock.
        is_partial = transaction.lock_manager is not None and transaction.lock_manager.is_partial
        may_be_stale = transaction.takes_locks and (
            is_partial or transaction.store.is_remote or block.guard is not None
        )
        try:
            try:
                yield from checks
            except (SqlError, Interrupted) as error:
                violation = error if isinstance(error, SqlError) else error.error
                if violation.sqlstate.startswith("23"):
                    confirm_locks(transaction)
                    reject_outdated_violation(transaction, violation, block.session.context.catch_up)
                raise
            if may_be_stale:
                confirm_locks(transaction)
                if block.predict_conflict() is not None:
                    raise MustRetry
        except LockConflict:
            self.pending[:] = pending
            while may_be_stale and len(transaction.buffer.locks) > lock_count:
                transaction.buffer.locks.popitem()  # the row may have been deleted before its lock was granted
            raise


SUSPENDABLE.add(DeferredConstraints.check, DeferredConstraints.set_modes, DeferredConstraints._run_checks)
