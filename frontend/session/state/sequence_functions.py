"""The checks of nextval, currval, lastval and setval. `frontend.sql.ddl.sequence_allocator` has the values."""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.access.privileges import denied
from frontend.errors import SqlError
from frontend.locks.table import KEY_SHARE, UPDATE, LockConflict, MustRetry
from frontend.transaction.region_waits import SEQUENCE, RegionWaits, timed_as
from journal.event import LockStrength
from storage.catalog.objects import Sequence as SequenceRecord
from storage.catalog.objects import is_temporary
from storage.encoding.keys import successor
from storage.encoding.sequence_marks import MARKS_KEY, decode_mark

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from frontend.offload.interfaces import OffloadContextState
    from frontend.offload.tasks import Task, TaskRunner
    from frontend.offload.worker_pool import WorkerPool
    from frontend.session.state.transaction_block import TransactionBlock
    from storage.catalog.catalog import Catalog


class TimedReservations:
    """A `frontend.sql.ddl.sequence_allocator.SuspendableTask` that counts its waits as waits for other regions."""

    __slots__ = ("_tasks", "_waits")

    def __init__(self, tasks: TaskRunner, waits: RegionWaits) -> None:
        self._tasks, self._waits = tasks, waits

    def wait_for_wake(self, seconds: float) -> None:
        with timed_as(SEQUENCE, self._waits):
            self._tasks.wait_for_wake(seconds)

    def wake(self) -> None:
        self._tasks.wake()

    def abandon_attempt(self) -> None:
        self._tasks.abandon_attempt()


class SessionSequenceFunctions:
    """Implements `frontend.evaluation.context.SequenceFunctions`, in the node and in a forked worker."""

    __slots__ = ("_block", "_context", "_workers")

    def __init__(self, context: OffloadContextState, block: TransactionBlock, workers: WorkerPool) -> None:
        self._context, self._block, self._workers = context, block, workers

    def next_sequence_value(self, sequence_oid: int) -> int:
        # A forked worker's node may know a later sequence.
        if sequence_oid not in self._context.principal.catalog.objects:
            raise SqlError("42P01", f"could not open relation with OID {sequence_oid}")
        self._require_sequence(sequence_oid, "Uw")
        return self.next_identity_value(sequence_oid)

    def next_identity_value(self, sequence_oid: int) -> int:
        self._refuse_read_only("nextval()", sequence_oid)
        return self._context.sequences.next_value(sequence_oid, self.sequence_catalog(sequence_oid))

    def has_sequence_values(self, sequence_oids: Sequence[int]) -> bool:
        """Check whether each sequence can supply a value without waiting. Return False for an empty list."""
        sequences, count = self._context.sequences, len(sequence_oids)
        return count > 0 and all(sequences.has_values(oid, count, self.sequence_catalog(oid)) for oid in sequence_oids)

    def current_sequence_value(self, sequence_oid: int) -> int:
        self._require_sequence(sequence_oid, "rU")
        self._remember_sequences()
        return self._context.sequences.current_value(sequence_oid, self.sequence_catalog(sequence_oid))

    def last_sequence_value(self) -> int:
        self._remember_sequences()
        sequences = self._context.sequences
        value = sequences.last_value(self._context.catalog)
        self._require_sequence(sequences.last_sequence, "rU")
        return value

    def _remember_sequences(self) -> None:
        """Save currval and lastval, so that a retry of the statement sees the same values.

        Later nextval calls of this attempt are thus hidden from the retry. Calls made before this point are repeated by
        it.
        """
        if self._workers.worker_side is None and "sequences" not in self._block.statement.restorers:
            self._block.statement.restorers["sequences"] = self._context.sequences.restorer()

    def set_sequence_value(self, sequence_oid: int, value: int, is_called: bool) -> int:
        self._require_sequence(sequence_oid, "w")
        self._refuse_read_only("setval()", sequence_oid)
        sequences, transaction, catalog = (
            self._context.sequences,
            self._block.transaction,
            self.sequence_catalog(sequence_oid),
        )
        may_retry = self._workers.worker_side is None and transaction is not None and not transaction.results_sent
        if may_retry and sequences.should_draw_again(sequence_oid, value, catalog):
            raise MustRetry  # setval(s, nextval(s) + n) must reserve a range that no other node has
        return sequences.set_value(sequence_oid, value, is_called, catalog)

    def lock_for_use(
        self, tasks: TaskRunner, wait: Callable[[LockConflict], Task], sequence_oid: int, _: Catalog
    ) -> Catalog:
        """Implement `SessionSequences.lock`. The statement is not undone for the wait, which would waste values."""
        transaction = self._block.transaction
        if transaction is not None and transaction.takes_locks:
            assert transaction.lock_manager is not None
            if not transaction.lock_manager.take_nowait(sequence_oid, transaction, KEY_SHARE):
                tasks.run_here(wait(LockConflict(sequence_oid, KEY_SHARE)))
        return self.sequence_catalog(sequence_oid)

    def last_slot_in_flight(self, range_id: bytes, *, may_wait: bool) -> int | None:
        """Implement `frontend.sql.ddl.sequence_allocator.Marks`. The keys of commits in flight include their marks."""
        guard = self._block.guard
        if guard is None or guard.last is None or not guard.may_wait:
            return -1
        low = MARKS_KEY + range_id
        high = successor(low)
        found = guard.last.owner.writes(low, high, guard.last)
        if not found or found[0][0].startswith(low):
            return decode_mark(found[-1][0][len(MARKS_KEY) :])[1] if found else -1

        # An entry with very many keys lists only their relations.
        if not may_wait:
            return None
        guard.covering(low, high, self._block.newest_snapshot)
        return -1

    def add_mark(self, mark: bytes) -> None:
        """Implement `frontend.sql.ddl.sequence_allocator.Marks`. A query without a transaction commits no mark."""
        if self._block.transaction is not None:
            self._block.commit.add_sequence_mark(mark)

    def is_last_statement(self) -> bool:
        return self._block.statement.is_alone

    def prepare_sequence_change(self, before: SequenceRecord, after: SequenceRecord, *, restarts: bool) -> None:
        sequences, transaction = self._context.sequences, self._block.current()
        committed = self._block.snapshot_catalog.objects.get(before.oid)
        is_visible = isinstance(committed, SequenceRecord) and committed.generation == before.generation
        if not (is_visible and sequences.is_shared(before.oid)):
            return
        assert isinstance(committed, SequenceRecord)
        if transaction.takes_locks:
            assert transaction.lock_manager is not None
            transaction.lock_manager.require(before.oid, transaction, UPDATE)
            transaction.lock_manager.confirm(transaction)
        if (key := sequences.prepare_change(committed, after, restarts=restarts)) is not None:
            transaction.lock(key, LockStrength.KEY_SHARE)

    def sequence_catalog(self, sequence_oid: int) -> Catalog:
        """Return the catalog from which to read a sequence's definition.

        Sequences ignore snapshots, so this is the latest catalog, unless this transaction's own DDL has changed the
        sequence.
        """
        block = self._block
        transaction = block.transaction
        if block.draft is not None and transaction is not None and sequence_oid in transaction.catalog_changes:
            return block.draft.catalog
        return block.newest.catalog if block.temporary is None else block.newest_catalog

    def _require_sequence(self, oid: int, privilege_codes: str) -> None:
        """Raise 42501 unless the role has one of the privileges. Non-sequences are rejected later, on use."""
        if not self._context.principal.may_use_sequence(oid, privilege_codes):
            raise denied("sequence", self._context.principal.catalog.objects[oid].name)

    def _refuse_read_only(self, what: str, sequence_oid: int) -> None:
        transaction = self._block.transaction
        # A query without writes has no transaction yet, and the CHECK of a domain can still call nextval.
        is_read_only = self._block.modes.read_only if transaction is None else transaction.read_only
        if is_read_only and not is_temporary(sequence_oid):
            raise SqlError("25006", f"cannot execute {what} in a read-only transaction")
