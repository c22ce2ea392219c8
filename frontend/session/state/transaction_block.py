"""The session's transaction: its state, snapshot and catalog. This is the only place where transactions begin and end.

    begin ──▶ current ──▶ … statements, savepoints … ──▶ commit.start ──▶ verdict ──▶ end
                                                         rollback ──────────────────▶ end
                                                         fail ──▶ rollback ─────────▶ end

The snapshot of a transaction block is taken by its first statement, not by BEGIN. REPEATABLE READ is snapshot
isolation; SERIALIZABLE also records reads and validates them at commit. Under READ COMMITTED, each statement advances
the snapshot to the latest commit (`next_statement`). COMMIT submits only the last snapshot, so before the snapshot
advances, this node's adjudicator validates everything that COMMIT would submit at the old one (`advance_snapshot`).
Checking the storage view for changed keys would not be enough: it has no record of foreign key locks, indexes created
in the meantime, or abandoned transaction IDs. The statements of a routine advance it without that validation, because
it is restored when the routine returns (`advance_nested`).

Hot path: `current` and `end`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from msgspec.structs import replace

from frontend.errors import SqlError
from frontend.evaluation.strong_reads import BarrierDone
from frontend.locks.table import MustRetry
from frontend.session.state.block_state import ENDED, FAILED, IDLE, IMPLICIT, TRANSITIONS, Event
from frontend.session.state.clock import postgres_now
from frontend.session.state.commit import RegionCommit, SessionCommit
from frontend.session.state.current_statement import CurrentStatement
from frontend.session.state.deferred_constraints import DeferredConstraints
from frontend.session.state.lock_release import LARGE_BYTES, IncrementalRelease, free_temporary_rows, release_locks
from frontend.session.state.participants import Participants
from frontend.session.state.savepoints import Savepoints
from frontend.session.state.transaction_modes import PastTransaction, TransactionModes
from frontend.sql.ddl.draft import CatalogDraft
from frontend.sql.dsql.transaction import StrictTransaction
from frontend.transaction.guarded_store import GuardedStore
from frontend.transaction.lock_requests import checks_for_locks
from frontend.transaction.meter import Meter
from frontend.transaction.region_waits import COMMIT_IN_FLIGHT, READ_BARRIER
from frontend.transaction.temporary import TemporaryObjects, own_versions
from frontend.transaction.transaction import Transaction
from journal.event import Verdict
from journal.reads.in_flight import Accept, Entry
from storage import waiting
from storage.catalog.objects import Index
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.services.node_state import Services
    from frontend.session.state.block_interfaces import Owner, Restorers
    from frontend.settings.settings import Settings
    from frontend.sql.ddl.draft import DraftMark
    from storage.catalog.catalog import Catalog
    from storage.store import Store


class TransactionBlock:
    """The transaction state of one session, reused for each of its transactions.

    Attributes:
        state: See `frontend.session.state.block_state`. Only `move` changes it.
        newest: The latest committed catalog of the session's database.
        transaction: The transaction's reads and writes; None until the snapshot is taken.
        snapshot_catalog: The catalog at that snapshot.
        snapshot_statement_us: The timestamp of the statement that took the snapshot, unless it is READ COMMITTED.
        draft: The transaction's private catalog, once it has run DDL.
        temporary: The session's temporary objects; None until it creates one.
        is_reader_waiting: A statement without a transaction (`reader`) may be waiting for a storage node.
        is_used: Some state was set that the next transaction must not inherit, so `end` resets it.
        suspended: (depth, snapshot, catalog) to restore for each running routine that has called `advance_nested`.
        is_historical: The client chose the snapshot freely, so the HISTORY privilege applies.
        exported: (database OID, journal position) of each snapshot that this transaction has exported.
        counts: Activity counters of all sessions in this database.
        guard: The store of the session's transactions, once a read barrier has left commits in flight.
        meter: The session's CPU time and bytes read and written.
    """

    __slots__ = (
        "_services", "_reader", "_settings", "_view", "commit", "constraints", "counts", "draft",
        "exported", "guard", "is_historical", "is_reader_waiting", "is_used", "meter", "modes", "newest",
        "participants", "savepoints", "session", "snapshot_catalog", "state", "statement", "suspended", "temporary",
        "transaction", "snapshot_statement_us", "_transaction_class",
    )  # fmt: skip

    def __init__(self, session: Owner, services: Services, settings: Settings, meter: Meter, database: int) -> None:
        self.session = session
        self._services = services
        self._view = services.view
        self._settings = settings
        self.meter = meter
        self.newest = services.view.history.current_catalog(database)
        self.counts = services.sessions.counts_of(database)
        self.state = IDLE
        self.transaction: Transaction | None = None
        self._transaction_class = StrictTransaction if services.options.profile.is_strict else Transaction
        self.snapshot_catalog = self.newest.catalog
        self.snapshot_statement_us = 0
        self.draft: CatalogDraft | None = None
        self.temporary: TemporaryObjects | None = None
        self.suspended: list[tuple[int, int, Catalog]] = []
        self.exported: tuple[tuple[int, int], ...] = ()
        self.is_used = self.is_historical = self.is_reader_waiting = False
        self.guard: GuardedStore | None = None
        restorers: Restorers = {}
        modes = self.modes = TransactionModes(self, settings)
        participants = self.participants = Participants()
        constraints = self.constraints = DeferredConstraints(self, restorers)
        self.savepoints: Savepoints = Savepoints(self, settings, modes, constraints, participants)
        self.statement = CurrentStatement(
            self, services, settings, modes, constraints, participants, self.savepoints, restorers
        )
        commit_class = SessionCommit if meter.region_waits is None else RegionCommit
        self.commit = commit_class(self, services, settings, modes, participants)
        self.read_from(services.view.store)

    # ── snapshot and schema ──────────────────────────────────────────────────────────────────────────────────────────

    def read_from(self, store: Store) -> None:
        """Set the store that future transactions read from."""
        if self.guard is not None:
            self.guard.inner, store = store, self.guard
        self._reader = Transaction(
            store, self._view.snapshot, self._services.backend.next_transaction_id, read_only=True, meter=self.meter
        )

    @property
    def has_several(self) -> bool:
        """Return whether more statements may follow in this transaction.

        This is true inside BEGIN … COMMIT, in a multi-statement Query message, and in a compound statement.
        """
        return (
            self.state.in_block or self.state is IMPLICIT or bool(self.statement.compounds) or self.statement.is_nested
        )

    @property
    def newest_catalog(self) -> Catalog:
        """Return the latest committed catalog, including the session's temporary objects."""
        newest = self.newest.catalog
        return newest if self.temporary is None else self.temporary.overlay_cached(newest)

    @property
    def catalog(self) -> Catalog:
        """Return the catalog that the current statement sees: its snapshot's, plus uncommitted DDL."""
        if self.draft is not None:
            return self.draft.catalog
        return self.snapshot_catalog if self.transaction is not None else self.newest_catalog

    @contextmanager
    def hiding(self, indexes: Iterable[Index]) -> Iterator[None]:
        """Keep the plans that are made in the `with` block from using these indexes."""
        shown = self.catalog.replace({each.oid: replace(each, valid=False) for each in indexes}, next(own_versions))
        if self.draft is not None:
            with self.draft.showing(shown):
                yield
            return
        current, self.snapshot_catalog = self.snapshot_catalog, shown
        try:
            yield
        finally:
            self.snapshot_catalog = current

    @property
    def authority(self) -> Catalog:
        """Return the catalog for privilege checks: the latest one, plus this transaction's uncommitted DDL.

        A revoked privilege thus takes effect even if the transaction's snapshot is old or historical.
        """
        newest = self.newest_catalog
        return newest if self.draft is None else self.draft.over(newest)

    def reader(self) -> Transaction:
        """Return the reusable transaction for read-only autocommit statements, set to the latest snapshot.

        Reading single rows changes no other state of a `Transaction`, so it never has to be ended.
        """
        reader = self._reader
        reader.snapshot = self._view.snapshot
        return reader

    @property
    def oldest_snapshot(self) -> int:
        """Return the oldest snapshot that the transaction or one of its cursors still reads at."""
        reader = self._reader if self.is_reader_waiting else self.transaction
        oldest = self._view.snapshot if reader is None else reader.snapshot
        if self.suspended:
            oldest = min(oldest, self.suspended[0][1])
        cursor = self.session.portals.oldest_snapshot
        return oldest if cursor is None else min(oldest, cursor)

    def current(self) -> Transaction:
        """Return the current transaction. The first call starts it and takes its snapshot."""
        transaction = self.transaction
        if transaction is None:
            modes, services = self.modes, self._services
            transaction = self._transaction_class(
                self._reader.store,
                self._view.snapshot,  # recent enough: any read barrier that was needed has already run
                services.backend.next_transaction_id,
                serializable=modes.serializable,
                read_only=modes.read_only,
                is_read_committed=modes.read_committed,
                lock_manager=services.row_locks,
                bytes_max=services.options.transaction_bytes_max,
                overflow=services.options.overflow,
                several_ids=services.backend.several_ids,
                database=self.newest,
                meter=self.meter,
            )
            self.snapshot_catalog = self.newest.catalog if self.temporary is None else self.newest_catalog
            if not modes.read_committed:
                self.snapshot_statement_us = self.session.context.statement_timestamp
            if modes.is_rollback_only:  # NOWAIT locks rows at any isolation level
                transaction.lock_manager = transaction.buffer.overflow = None
            if transaction.is_strict:
                assert isinstance(transaction, StrictTransaction)
                age_us = postgres_now() - self.session.context.transaction_timestamp if self.state.in_block else 0
                transaction.start(self.snapshot_catalog, age_us / 1e6)
            self.transaction = transaction
            if self.savepoints.stack:
                transaction.buffer.mark()
        return transaction

    @property
    def takes_snapshot(self) -> bool:
        """Return whether the next statement that reads data takes a new snapshot."""
        return self.state is not FAILED and (self.transaction is None or self.transaction.is_read_committed)

    @property
    def must_plan_again(self) -> bool:
        """Return whether the schema has changed since the snapshot of a READ COMMITTED transaction.

        If so, the caller must call `advance_snapshot` before it looks up a plan. Hot path.
        """
        transaction = self.transaction
        return (
            transaction is not None
            and transaction.is_read_committed
            and self.snapshot_catalog is not (self.newest.catalog if self.temporary is None else self.newest_catalog)
        )

    @property
    def newest_snapshot(self) -> int:
        """Return the snapshot that a transaction starting now would get."""
        return self._view.snapshot

    # ── commits in flight ────────────────────────────────────────────────────────────────────────────────────────────

    def read_barrier(self, done: BarrierDone, *, by_key: bool = True, deferred: list[Entry] | None = None) -> None:
        """Start a read barrier. With `by_key`, it may leave commits in flight, unless a snapshot is still in use.

        Args:
            deferred: Collects the argument for `include`, for a caller that may give up before the barrier completes.
        """
        accept: Accept | None = None
        if (waits := self.meter.region_waits) is not None:
            done = waits.timed(READ_BARRIER, done)
            is_inside = self.statement.is_nested or self.statement.compounds or self.session.portals.oldest_snapshot
            if by_key and ENABLED.waits_by_key and self.takes_snapshot and not is_inside:
                accept = self.include if deferred is None else deferred.append
                if self.guard is not None:
                    self.guard.last = None
        self._services.backend.reads.barrier(done, accept)

    def include(self, last: Entry) -> None:
        """Make the following snapshots include the commits in flight up to `last`."""
        if self.guard is None:
            self.guard = GuardedStore(self._reader.store, self)
            self.read_from(self.guard.inner)
        self.guard.last = last
        if self.transaction is not None:
            self.transaction.read_from(self.guard)

    def settle(self, snapshot: int = 0) -> int:
        """Wait for all commits in flight. Return what the transaction's `snapshot` stands for in the storage view.

        Raises:
            ReadFailed, WouldBlock, MustRetry: The wait has timed out, or the caller is not running as a task.
        """
        if self.guard is None or (self.transaction is not None and self.transaction.store is not self.guard):
            return snapshot
        return self.guard.settled(snapshot or (self.transaction or self._view).snapshot)

    @property
    def checks_ranges(self) -> bool:
        """Check whether COMMIT validates the whole range of each scan, however little of it was read."""
        return self.modes.serializable

    def wait_for_commit(self, pending: waiting.Pending) -> None:
        """Wait for a commit in flight, on behalf of `guard`."""
        self.session.context.routines.abandon_attempt()
        assert self.meter.region_waits is not None
        pending.callbacks.append(self.meter.region_waits.timed(COMMIT_IN_FLIGHT, lambda: None))
        waiting.wait(pending)

    def note_read_at(self, snapshot: int) -> None:
        """Keep a transaction with a fixed snapshot from conflicting with the commits that `guard` has included.

        Under READ COMMITTED, the writes of earlier statements may really conflict with them, so `advance_snapshot` must
        make this step.
        """
        transaction = self.transaction
        if transaction is not None and transaction.store is self.guard and not transaction.is_read_committed:
            transaction.snapshot = max(transaction.snapshot, snapshot)

    # ── changing the snapshot ────────────────────────────────────────────────────────────────────────────────────────

    def next_statement(self) -> Transaction:
        """Return the current transaction for a statement that is already planned.

        Under READ COMMITTED the snapshot advances to the latest commit, unless the schema has changed since the plan
        was made. Hot path.

        Raises:
            SqlError: 40001 if the transaction conflicts with one that has committed.
        """
        transaction = self.transaction
        if transaction is None:
            return self.current()
        view = self._view
        if (
            transaction.is_read_committed
            and transaction.snapshot != view.snapshot
            and self.snapshot_catalog is self.newest_catalog
        ):
            self.advance_snapshot()
        return transaction

    def advance_snapshot(self) -> None:
        """Advance a READ COMMITTED transaction to the latest snapshot. Call this before planning.

        This does nothing at other isolation levels, or for a nested statement.

        Raises:
            SqlError: 40001 if the transaction conflicts with one that has committed.
        """
        transaction, view = self.transaction, self._view
        if transaction is None or not transaction.is_read_committed or self.statement.is_nested:
            return
        lost = self.predict_conflict()
        if lost is not None:
            raise self.commit.error_for(lost)
        transaction.snapshot = view.snapshot
        newest = self.newest.catalog if self.temporary is None else self.newest_catalog
        if newest is not self.snapshot_catalog:
            self.snapshot_catalog = newest
            if self.draft is not None:
                self.draft.move(newest)

    def advance_nested(self, depth: int) -> None:
        """Let the routine at this call depth read the latest data and schema under READ COMMITTED. Hot path.

        The routine must call `restore_snapshot` when it returns. Conflicts are still counted from the snapshot of the
        outermost statement, so writing a row that has changed since then makes that statement run again.

        Raises:
            MustRetry: The transaction has uncommitted DDL, and conflicts with one that has committed. Or the routine
                runs inside DDL, and the schema has changed.
        """
        transaction, suspended = self.transaction, self.suspended
        if transaction is None or transaction.snapshot == self._view.snapshot or not transaction.is_read_committed:
            return
        if not suspended or suspended[-1][0] < depth:
            suspended.append((depth, transaction.snapshot, self.snapshot_catalog))
        transaction.snapshot = self._view.snapshot
        if (newest := self.newest_catalog) is not self.snapshot_catalog:
            if self.statement.refuses_ddl:  # Its catalog cannot move, and must still describe the newer rows.
                if self.snapshot_catalog.objects.items() <= newest.objects.items():
                    return
                raise MustRetry
            self.snapshot_catalog = newest
            if self.draft is not None:  # It cannot move back, because the routine's DDL may refer to new objects.
                if self.predict_conflict() is not None:
                    raise MustRetry
                self.draft.move(newest)

    def restore_snapshot(self, depth: int) -> None:
        """Undo `advance_nested` for the routine at this call depth, if it has called that. `suspended` is not empty."""
        if self.suspended[-1][0] == depth:
            _, snapshot, catalog = self.suspended.pop()
            if self.transaction is not None:  # a terminated session has none
                self.transaction.snapshot, self.snapshot_catalog = snapshot, catalog

    def restart(self) -> None:
        """Discard the transaction's writes and its ID, and move it to the latest snapshot."""
        self.commit.unregister()
        self.current().restart(self._view.snapshot)
        self.reset_snapshot()

    def reset_snapshot(self) -> None:
        """Move a transaction that has read nothing yet to the latest snapshot, at any isolation level."""
        transaction = self.current()
        transaction.snapshot = self._view.snapshot
        self.snapshot_catalog = self.newest_catalog

    def predict_conflict(self) -> Verdict | None:
        """Return the verdict that would reject a COMMIT now, or None if this node knows of no conflict."""
        transaction = self.transaction
        assert transaction is not None
        buffer = transaction.buffer
        if not (
            buffer.writes or buffer.locks or buffer.write_only or transaction.assigned_id or transaction.schema_checks
        ):
            return None
        return self._services.backend.journal.predict_conflict(
            transaction.assigned_id,
            self.suspended[0][1] if self.suspended else transaction.snapshot,
            buffer.writes,
            buffer.locks,
            transaction.reads.ranges,
            transaction.dependencies,
        )

    def has_missed(
        self, locks: dict[bytes, int], ranges: list[tuple[bytes, bytes]], dependencies: dict[int, int]
    ) -> bool:
        """Check whether a commit after the outermost statement's snapshot fails one of these conflict checks."""
        snapshot = self.suspended[0][1] if self.suspended else self.current().snapshot
        return self._services.backend.journal.predict_conflict(0, snapshot, {}, locks, ranges, dependencies) is not None

    def confirm_new_locks(self, start: int) -> None:
        """Confirm the locks after the first `start`, for work that cannot be retried later. Call this in a task.

        The retry keeps these locks, so each causes at most one.

        Raises:
            LockConflict: A lock was refused, or its previous holder has committed since the snapshot.
        """
        transaction = self.current()
        if (table := transaction.lock_manager) is None or table.ask_node is not None:
            return  # A forked worker knows of no later commit, and leaves this to the node.
        table.confirm(transaction)
        snapshot = transaction.snapshot
        if transaction.takes_locks and self.settle(snapshot) > snapshot:
            raise MustRetry  # The rows that it has yet to lock would conflict with the commits in flight.
        if transaction.takes_locks and snapshot != self._view.snapshot:
            checks = checks_for_locks(transaction, start)
            if checks and self._services.backend.journal.predict_conflict(0, snapshot, {}, checks, (), {}) is not None:
                raise MustRetry
            if transaction in table.spilled and self.predict_conflict() is not None:
                raise MustRetry  # The checks of the writes stand for those of the spilled locks.

    def forget_unused_transaction(self) -> bool:
        """Forget a transaction that was begun only to parse or plan, so that the next can choose its own snapshot.

        Return False, and keep the transaction, if it must be ended properly: the check of a literal's domain can write,
        or open a cursor.
        """
        transaction = self.transaction
        if transaction is not None and (
            transaction.must_propose
            or transaction.locked_keys
            or self.draft is not None
            or self.commit.registration is not None
            or self.commit.sequence_marks
            or self.session.portals.oldest_snapshot
        ):
            return False
        self.transaction, self.is_historical = None, False
        return True

    def begin_at_snapshot(self, snapshot: int, *, is_historical: bool = True) -> None:
        """Start a transaction at `snapshot`, which is read-only if it `is_historical`.

        Args:
            snapshot: Commit timestamp in microseconds, at or after the storage view's horizon.
            is_historical: False for the snapshot of an open transaction or a new slot. The transaction is then like one
                that began at that time: it needs no HISTORY privilege, and its writes conflict with all later commits.

        Raises:
            SqlError: 3D000 if the database did not exist at that snapshot.
        """
        assert self.transaction is None
        past = self._view.history.catalogs_at(snapshot).of(self.newest.catalog.database_oid)
        if past is None:
            raise SqlError("3D000", f'database "{self.newest.catalog.database.name}" did not exist at that time')
        self.is_historical, self.is_used = is_historical, True
        if is_historical:
            self.transaction = PastTransaction(
                self._reader.store,
                snapshot,
                self._services.backend.next_transaction_id,
                read_only=True,  # temporary tables remain writable
                bytes_max=self._services.options.transaction_bytes_max,
                overflow=self._services.options.overflow,
                meter=self.meter,
            )
        else:
            self.current().snapshot = snapshot
        if self.guard is not None:
            self.current().read_from(self.guard.inner)
        self.snapshot_catalog = past if self.temporary is None else self.temporary.overlay(past)

    def current_draft(self) -> CatalogDraft:
        """Return the transaction's catalog draft, which DDL modifies. Create it on first use."""
        if self.draft is None:
            transaction, services = self.current(), self._services
            self.draft = CatalogDraft(
                self.snapshot_catalog, transaction, services.identifiers, services.backend.node_formats
            )
        return self.draft

    def restore_draft(self, mark: DraftMark | None) -> None:
        """Undo the schema changes since `mark`, or all of them if it is None."""
        if mark is None:
            self.draft = None
            if self.transaction is not None:
                self.transaction.catalog_changes.clear()
        elif self.draft is not None:
            self.draft.restore(mark)

    # ── beginning and ending ─────────────────────────────────────────────────────────────────────────────────────────

    def move(self, event: Event) -> None:
        """Make the state transition for `event`."""
        self.state = TRANSITIONS[event].get(self.state, self.state)

    def begin(self, modes: list[tuple[str, str]]) -> None:
        """Open a transaction block. `modes` are (parameter, value) pairs that override the session defaults."""
        self.move("begin")
        if modes:
            try:
                self.modes.set_all(modes)
            except SqlError:
                self.move("end")  # the block has not begun
                raise
        self.session.context.begin_transaction()

    def enlist_participants(self) -> None:
        """Arrange for LISTEN state and advisory locks (`participants`) to be notified when the transaction ends.

        Outside a transaction block, this starts a transaction.
        """
        self.participants.are_enlisted = True
        if not self.state.in_block:
            self.current()  # start a transaction, so that there is one to end

    def rollback(self) -> None:
        """Roll back the transaction."""
        self.end(False)

    def fail(self) -> bool:
        """Mark the transaction as failed after a statement error.

        Return True if the block now waits for ROLLBACK. Return False if the transaction has ended, because it was
        implicit or its COMMIT failed.
        """
        self.move("error")
        if self.state is not FAILED:
            self.end(False)
            return False
        self.savepoints.abort_innermost()
        if self.commit.registration is not None and not self.savepoints:
            self._services.transactions.remove(self.commit.registration)  # An idle client must not hold back xmin.
        return True

    def end(self, committed: bool) -> None:
        """Release everything that the transaction holds, once its outcome is known."""
        if self.state is not ENDED:
            if committed:
                self.counts.committed += 1
            else:
                self.counts.rolled_back += 1
            self.meter.end_transaction()

        # Temporary tables are not in the journal, so their changes take effect or are dropped only now.
        if self.temporary is not None:
            free_temporary_rows(self.temporary.finish_commit(self.catalog) if committed else self.temporary.discard())

        # There is no `Transaction` if no statement has needed one. A large one is freed in steps, so that other
        # sessions can run meanwhile. After a rollback, the parts that it has already sent to the journal must be
        # aborted.
        transaction, self.transaction = self.transaction, None
        if transaction is not None:
            if transaction.locked_keys:
                release_locks(transaction)
            if transaction.buffer.bytes > LARGE_BYTES:
                IncrementalRelease(transaction)
            if not committed:
                transaction.abandon_fragments()

        # Settings and the other participants follow the outcome: SET is undone by a rollback, and SET LOCAL in any
        # case.
        self.draft = None
        self._settings.end_transaction(committed=committed)
        if self.participants.are_enlisted:
            self.participants.end(committed)
        if self.state is not IDLE:
            self.move("end")

        # Most transactions use none of the following, and one flag spares them the resets.
        if self.is_used or self.constraints.pending:
            self.commit.unregister(commits=committed)
            self.commit.sequence_marks = b""
            self.modes.reset()
            self.constraints.reset()
            self.savepoints.stack.clear()
            self.session.portals.descriptors.clear()
            self.is_used = self.is_historical = False
            self.exported = ()
        self.session.transaction_ended(committed)

    def abandon(self) -> None:
        """Clean up after a disconnect. A pending proposal is still decided, and keeps its locks until then."""
        self.commit.abandon()
        transaction = self.transaction
        if transaction is None or not transaction.proposed:
            if transaction is not None:
                transaction.abandon_fragments()
                if transaction.locked_keys:
                    release_locks(transaction)
            self.commit.unregister()
            self.transaction = None
            self.draft = None
        if self.temporary is not None:
            free_temporary_rows(self.temporary.close())
            self.temporary = None
