"""Savepoints, both those of the client and those of compound statements and exception handlers."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from frontend.errors import SqlError
from frontend.transaction.write_buffer import UNDO_BATCH_SIZE

if TYPE_CHECKING:
    from frontend.session.state.block_interfaces import Block
    from frontend.session.state.deferred_constraints import DeferredConstraints
    from frontend.session.state.participants import Participants
    from frontend.session.state.transaction_modes import TransactionModes
    from frontend.settings.settings import Settings
    from frontend.sql.ddl.draft import DraftMark
from frontend.sql.dsql.transaction import Progress, StrictTransaction

INTERNAL_SAVEPOINT = " internal"
"""The name of the savepoints of compound statements and their exception handlers, which are released in order."""


class Savepoint(NamedTuple):
    """The state that ROLLBACK TO restores. RELEASE also restores `read_only`.

    Attributes:
        writes, settings: Positions in the undo logs of the transaction and of the settings.
        draft: Mark in the catalog draft, or None if the transaction had not changed the schema.
        deferred_count: Number of deferred constraint checks.
        lock_count: Number of locks that the transaction held.
        table_lock_count: Number of those of its `schema_checks`.
        snapshot: Its snapshot, which is not restored, or the newest one if it had none.
        participants: One mark per `Participant`.
        ranges: Key ranges that DDL had read. None under SERIALIZABLE, where all reads count until the transaction ends.
        progress: Its use of DSQL's limits, under the profile `dsql-strict`.
    """

    name: str
    writes: int
    settings: int
    draft: DraftMark | None
    read_only: bool
    constraints_deferred: dict[int | None, bool]
    deferred_count: int
    lock_count: int
    table_lock_count: int
    snapshot: int
    participants: tuple[int, ...]
    ranges: tuple[tuple[bytes, bytes], ...] | None
    progress: Progress | None


@dataclass(slots=True, eq=False, repr=False)
class Savepoints:
    """The session's only savepoint stack."""

    _block: Block
    _settings: Settings
    _modes: TransactionModes
    _constraints: DeferredConstraints
    _participants: Participants
    stack: list[Savepoint] = field(default_factory=list)

    def __len__(self) -> int:
        return len(self.stack)

    def create(self, name: str) -> None:
        """Create a savepoint. Names may repeat; the newest is used. This does not take the snapshot."""
        block = self._block
        transaction = block.transaction
        writes, lock_count, snapshot = 0, 0, block.newest_snapshot
        if transaction is not None:
            writes, lock_count, snapshot = transaction.buffer.mark(), len(transaction.locked_keys), transaction.snapshot
        draft = block.draft.mark() if block.draft is not None else None
        deferred = self._constraints.modes, len(self._constraints.pending)
        ranges = tuple(transaction.reads.ranges) if transaction is not None and not self._modes.serializable else ()
        others = self._participants.mark(), None if self._modes.serializable else ranges
        progress = transaction.progress() if type(transaction) is StrictTransaction else None
        block.is_used = True
        settings, read_only = self._settings.mark(), self._modes.read_only
        locks = lock_count, 0 if transaction is None else len(transaction.schema_checks or ())
        self.stack.append(
            Savepoint(name, writes, settings, draft, read_only, *deferred, *locks, snapshot, *others, progress)
        )

    def release(self, name: str, *, ends_read_only: bool = True) -> int:
        """Release a savepoint and all later ones; return the number left. Raise 3B001 if it does not exist."""
        block = self._block
        place = self._find(name)
        savepoint = self.stack[place]
        del self.stack[place:]
        if not self.stack and block.transaction is not None:
            block.transaction.buffer.keep_no_undo()
        if ends_read_only:
            self._modes.end_read_only(savepoint.read_only)
        return place

    def prepare_rollback_to(self, name: str) -> Iterator[None]:
        """Undo a large number of writes incrementally, ahead of `rollback_to`, yielding between batches.

        Raises:
            SqlError: 3B001 if the savepoint does not exist.
        """
        del self.stack[self._find(name) + 1 :]  # After an interruption, they would keep half of the undone work.
        writes = self.stack[-1].writes
        transaction = self._block.transaction
        if transaction is None:
            return
        while transaction.buffer.wrote_much_since(writes) and not transaction.buffer.rollback_to(
            writes, UNDO_BATCH_SIZE
        ):
            yield

    def rollback_to(self, name: str) -> int:
        """Roll back to a savepoint, which remains defined, and return the number of savepoints before it.

        Raises:
            SqlError: 3B001 if the savepoint does not exist.
        """
        block = self._block
        place = self._find(name)
        savepoint = self.stack[place]
        transaction = block.transaction
        if transaction is not None:
            transaction.buffer.rollback_to(savepoint.writes)
            self._release_locks(savepoint.lock_count)
            if savepoint.ranges is not None:
                transaction.reads.ranges[:] = savepoint.ranges
            if transaction.schema_checks:
                transaction.schema_checks.roll_back(transaction, savepoint.table_lock_count)
            if type(transaction) is StrictTransaction:
                transaction.restore(savepoint.progress)
        self._constraints.modes = savepoint.constraints_deferred
        del self._constraints.pending[savepoint.deferred_count :]
        self._participants.roll_back(savepoint.participants)
        block.restore_draft(savepoint.draft)
        del self.stack[place + 1 :]
        self._modes.restore(savepoint.settings, savepoint.read_only)
        return place

    def abort_innermost(self) -> None:
        """Give up the locks and settings since the last savepoint, or all if there is none, after an error.

        As in PostgreSQL, this does not wait for ROLLBACK, so that waiters can proceed.
        """
        transaction, participants = self._block.transaction, self._participants
        last = self.stack[-1] if self.stack else None
        if transaction is not None:
            if last is None:
                self._release_locks(0)
            elif not transaction.buffer.wrote_much_since(last.writes):  # otherwise ROLLBACK TO does this incrementally
                transaction.buffer.rollback_to(last.writes)
                self._release_locks(last.lock_count)
        self._settings.rollback_to(last.settings if last else 0)
        if participants.are_enlisted:
            participants.roll_back(last.participants if last else None)

    def _release_locks(self, count: int) -> None:
        """Release all but the first `count` locks, after the work that took them has been rolled back."""
        transaction = self._block.transaction
        assert transaction is not None
        transaction.release_locks(count)
        if transaction.lock_manager is not None:
            transaction.lock_manager.grant_after_downgrade(transaction)

    def _find(self, name: str) -> int:
        for place in range(len(self.stack) - 1, -1, -1):
            if self.stack[place].name == name:
                return place
        raise SqlError("3B001", f'savepoint "{name}" does not exist')
