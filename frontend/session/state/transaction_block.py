"""The session's transaction state. This is the only place where its transactions begin, commit and roll back.

    begin ──▶ current ──▶ … savepoint, rollback_to, release … ──▶ commit(proposing, done) ──▶ verdict ──▶ end
                                                                  rollback ─────────────────────────────▶ end
                                                                  fail ──▶ status "E" ──▶ rollback ─────▶ end

The snapshot of a transaction block is taken by its first statement, not by BEGIN. REPEATABLE READ is snapshot
isolation; SERIALIZABLE also records reads and validates them at commit. Under READ COMMITTED, each statement advances
the snapshot to the latest commit (`next_statement`). COMMIT submits only the last snapshot, so before the snapshot
advances, this node's adjudicator validates everything that COMMIT would submit at the old one (`advance_snapshot`).
Checking the storage view for changed keys would not be enough: it has no record of foreign key locks, indexes created
in the meantime, or abandoned transaction IDs. The statements of a routine advance it without that validation, because
it is restored when the routine returns (`advance_nested`).

COMMIT of a transaction that has written submits a proposal. The verdict arrives once the event is durable and has been
applied to the storage view that this session reads, so a session always sees its own commits.

Hot path: `current`, `commit`, `_decided` and `_end`. Only a callback waits for the verdict.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Hashable, Iterable, Iterator
from functools import partial
from random import random
from time import monotonic
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.safepoints import SUSPENDABLE
from frontend.offload.tasks import Interrupted
from frontend.session.state.clock import postgres_now
from frontend.session.state.lock_release import LARGE_BYTES, IncrementalRelease, free_temporary_rows, release_locks
from frontend.settings.read_only import refused, require_harmless
from frontend.settings.settings import COMMIT_FAILURE_SHARE, READ_ONLY_SESSION
from frontend.sql.compiler.foreign_keys import check_deferred, check_no_longer_deferred
from frontend.sql.ddl.draft import CatalogDraft
from frontend.sql.dsql.transaction import StrictTransaction
from frontend.transaction.commit_errors import OC000, resolve_conflict_key, verdict_error
from frontend.transaction.conflict_log import Conflict
from frontend.transaction.locks import LockConflict, MustRetry
from frontend.transaction.meter import Meter
from frontend.transaction.remote_locks import Requester
from frontend.transaction.temporary import TemporaryObjects
from frontend.transaction.transaction import UNDO_BATCH_SIZE, Transaction
from journal.event import NO_PROVENANCE, Outcome, Verdict
from storage import waiting

if TYPE_CHECKING:
    from frontend.gateway.node_state import Gateway
    from frontend.settings.settings import Settings
    from frontend.sql.ddl.draft import DraftMark
    from frontend.wire.session_contract import TransactionStatus
    from journal.event import Provenance
    from storage.catalog.catalog import Catalog
    from storage.store import Store

MODES = ("transaction_isolation", "transaction_read_only", "transaction_deferrable")
"""Settings that are modes of the current transaction. They are reset at its end, however they were set."""

INTERNAL_SAVEPOINT = " internal"
"""The name of the savepoints of compound statements and their exception handlers, which are released in order."""

NESTING_MAX = 100
"""The maximum depth of prepared statements that execute one another."""

_TRANSIENT = (Outcome.CONFLICT, Outcome.SCHEMA_CONFLICT, Outcome.TOO_OLD)

Done = Callable[[SqlError | None], None]
"""Callback for a decided COMMIT. It receives None if the transaction is durable and visible, or else the error."""


class _PastTransaction(Transaction):
    """A transaction at a snapshot that the client chose. It stays read-only whatever happens to the session's modes.

    Otherwise a role could write under the policies' former data, and see old values in the errors of its writes.
    """

    __slots__ = ()


class Savepoint(NamedTuple):
    """The state that ROLLBACK TO restores. RELEASE also restores `read_only`.

    Attributes:
        writes, settings: Positions in the undo logs of the transaction and of the settings.
        draft: Mark in the catalog draft, or None if the transaction had not changed the schema.
        deferred_count: Number of deferred constraint checks.
        lock_count: Number of locks that the transaction held.
        participants: One mark per `Participant`.
        ranges: Key ranges that DDL had read. None under SERIALIZABLE, where all reads count until the transaction ends.
    """

    name: str
    writes: int
    settings: int
    draft: DraftMark | None
    read_only: bool
    constraints_deferred: dict[int | None, bool]
    deferred_count: int
    lock_count: int
    participants: tuple[int, ...]
    ranges: tuple[tuple[bytes, bytes], ...] | None


class CompoundStatement(NamedTuple):
    """A running statement, such as DO, that executes other statements. Its savepoint is `INTERNAL_SAVEPOINT`.

    Attributes:
        restorers: Callbacks, by name, that undo its finished statements' changes to session state. The first of each
            name is kept.
        was_alone: Whether, when it began, the transaction was going to end with it.
    """

    restorers: dict[Hashable, Callable[[], None]]
    was_alone: bool


class Participant(Protocol):
    """A session component with transactional state outside the write buffer, such as LISTEN or advisory locks."""

    def mark(self) -> int:
        """Return a number that identifies the current state, so that `rollback_to` and `undo` can return to it."""

    def rollback_to(self, mark: int) -> None:
        """Discard all changes requested since `mark`."""

    def undo(self, mark: int) -> None:
        """Discard the changes since `mark` for a statement that will be retried and probably repeat them."""

    def end_statement(self) -> None:
        """Clean up after the last attempt of a statement."""

    def proposing(self) -> None:
        """Prepare for the commit, just before the proposal is sent to the journal."""

    def ended(self, *, committed: bool) -> None:
        """Apply or discard the pending changes now that the transaction has ended."""


class TransactionContext(Context, Protocol):
    """The part of the session context that `TransactionBlock` uses."""

    def begin_transaction(self) -> None:
        """Fix the value of now() for the transaction."""

    def provenance(self) -> Provenance:
        """Return the node ID, role name and application name to record with the proposal."""


class TransactionBlock:
    """The transaction state of one session, reused for each of its transactions.

    Attributes:
        newest: The latest committed catalog of the session's database.
        status: "I" outside BEGIN … COMMIT, "T" inside, "E" inside a failed transaction.
        transaction: The transaction's reads and writes; None until the snapshot is taken.
        snapshot_catalog: The catalog at that snapshot.
        draft: The transaction's private catalog, once it has run DDL.
        temporary: The session's temporary objects; None until it creates one.
        serializable, read_only, read_committed: The transaction's modes.
        default_modes: Default values of (`serializable`, `read_committed`, `read_only`).
        is_rollback_only: The session's transactions can write, but never commit or take locks, and stay in memory.
        is_reader_waiting: A statement without a transaction (`reader`) may be waiting for a storage node.
        is_used: Some state was set that the next transaction must not inherit (see `reset_state`).
        deferred: Constraint checks deferred until COMMIT.
        constraints_deferred: The modes from SET CONSTRAINTS. The dict is replaced, not modified, on each change.
        savepoints: The session's only savepoint stack.
        implicit_several: The transaction consists of several statements of one Query message, without BEGIN.
        compounds: The running compound statements, such as DO, from the outermost to the innermost.
        is_nested: A routine is running a utility statement as part of the statement that has called it.
        suspended: (depth, snapshot, catalog) to restore for each running routine that has called `advance_nested`.
        refuses_ddl: A DDL statement is running that cannot have others nested in it.
        is_alone: The transaction ends with the current statement, whatever that statement does.
        restorers: Callbacks, by name, that undo the current statement's changes to session state before a retry. Code
            that changes such state first adds a callback, unless one with that name exists.
        has_ended: COMMIT or ROLLBACK has just ended the transaction.
        is_committing: A COMMIT is in progress; if it fails, the transaction block ends.
        as_of: The snapshot set by AS OF, or None.
        is_historical: The client chose that snapshot freely, so the HISTORY privilege applies.
        exported: (database OID, journal position) of each snapshot that this transaction has exported.
        may_retry: The last COMMIT failed for a transient reason, so a retry may succeed.
        counts: Activity counters of all sessions in this database.
        meter: The session's CPU time and bytes read and written.
        has_participants: At least one of `participants` must be notified when the transaction ends
            (`enlist_participants`).
        context, participants, requester: Set once, when the session is constructed, as are the following callbacks.
        ended: Called at the end of every transaction, with whether it committed.
        oldest_cursor: Returns the oldest snapshot that a cursor reads at, or None.
        has_unstarted_plan: Returns whether a portal has been bound but not started.
    """

    __slots__ = (
        "_deferred_before", "_done", "_draft_before", "_failure_share", "_gateway", "_is_strict", "_metadata",
        "_metadata_catalog", "_metadata_version",
        "_participants_before", "_proposed_at", "_provenance", "_reader", "_settings", "_store", "_view", "as_of",
        "compounds", "constraints_deferred", "context", "counts", "default_modes", "deferred", "draft", "ended",
        "exported", "has_ended", "has_participants", "has_unstarted_plan", "implicit_several", "is_alone",
        "is_committing", "is_historical", "is_used", "may_retry", "meter", "newest", "oldest_cursor",
        "participants", "read_committed", "read_only", "requester", "restorers", "savepoints", "serializable",
        "snapshot_catalog", "status", "temporary", "transaction", "is_reader_waiting", "is_rollback_only",
        "is_nested", "refuses_ddl", "suspended",
    )  # fmt: skip

    context: TransactionContext
    participants: tuple[Participant, ...]
    requester: Requester
    ended: Callable[[bool], None]
    oldest_cursor: Callable[[], int | None]
    has_unstarted_plan: Callable[[], bool]

    def __init__(self, gateway: Gateway, settings: Settings, database: int) -> None:
        self._gateway = gateway
        self._view = gateway.view
        self._settings = settings
        self.newest = gateway.view.current_catalog(database)
        self.counts = gateway.counts_of(database)
        self.meter = Meter()
        self.snapshot_catalog = self.newest.catalog
        self.temporary: TemporaryObjects | None = None
        self._read_from(gateway.view.store)
        self._done: Done | None = None
        self._proposed_at = 0.0
        self._provenance: Provenance = NO_PROVENANCE
        self._metadata = b""
        self._failure_share = 0.0
        self._is_strict = gateway.profile.is_strict
        self._metadata_version = -1  # settings version that the three values above were read at
        self._metadata_catalog: Catalog | None = None  # catalog that the role name was read from
        self.status: TransactionStatus = "I"
        self.transaction: Transaction | None = None
        self.draft: CatalogDraft | None = None
        self.default_modes = (False, False, False)
        self.may_retry = False
        self.has_participants = False
        self.is_alone = self.is_rollback_only = self.is_reader_waiting = self.is_nested = self.refuses_ddl = False
        self._draft_before: DraftMark | None = None
        self._deferred_before = 0
        self._participants_before: tuple[int, ...] | None = None
        self.restorers: dict[Hashable, Callable[[], None]] = {}
        self.compounds: list[CompoundStatement] = []
        self.suspended: list[tuple[int, int, Catalog]] = []
        self.reset_state()

    def reset_state(self) -> None:
        """Reset the per-transaction state, so that the next transaction starts with the default modes."""
        self.serializable, self.read_committed, self.read_only = self.default_modes
        self.is_used = False
        self.deferred: list[Any] = []
        self.constraints_deferred: dict[int | None, bool] = {}
        self.savepoints: list[Savepoint] = []
        self.implicit_several = False
        self.has_ended = False
        self.is_committing = False
        self.as_of: int | None = None
        self.is_historical = False
        self.exported: tuple[tuple[int, int], ...] = ()

    # ── snapshot and schema ────────────────────────────────────────────────────────────────────────────────────────

    def _read_from(self, store: Store) -> None:
        """Set the store that future transactions read from."""
        self._store = store
        self._reader = Transaction(
            store, self._view.snapshot, self._gateway.next_transaction_id, read_only=True, meter=self.meter
        )

    @property
    def in_block(self) -> bool:
        """Return whether the session is inside BEGIN … COMMIT."""
        return self.status != "I"

    @property
    def has_several(self) -> bool:
        """Return whether more statements may follow in this transaction.

        This is true inside BEGIN … COMMIT, in a multi-statement Query message, and in a compound statement.
        """
        return self.status != "I" or self.implicit_several or bool(self.compounds) or self.is_nested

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
        cursor = self.oldest_cursor()
        return oldest if cursor is None else min(oldest, cursor)

    def current(self) -> Transaction:
        """Return the current transaction. The first call starts it and takes its snapshot."""
        transaction = self.transaction
        if transaction is None:
            view, gateway = self._view, self._gateway
            is_manager = gateway.region.coordinator is None
            transaction = (StrictTransaction if self._is_strict else Transaction)(
                self._store,
                view.snapshot,  # recent enough: any read barrier that was needed has already run
                gateway.next_transaction_id,
                serializable=self.serializable,
                read_only=self.read_only,
                is_read_committed=self.read_committed,
                lock_manager=gateway.row_locks if is_manager else gateway.region_locks.table_for(self.requester),
                bytes_max=gateway.transaction_bytes_max,
                overflow=gateway.overflow,
                several_ids=gateway.several_ids,
                meter=self.meter,
            )
            self.snapshot_catalog = self.newest.catalog if self.temporary is None else self.newest_catalog
            if self.is_rollback_only:
                transaction.lock_manager = transaction.overflow = None  # NOWAIT locks rows at any isolation level
            if self._is_strict:
                assert isinstance(transaction, StrictTransaction)
                age_us = postgres_now() - self.context.transaction_timestamp if self.in_block else 0
                transaction.start(self.snapshot_catalog, age_us / 1e6)
            self.transaction = transaction
            if self.savepoints:
                transaction.mark()
        return transaction

    @property
    def takes_snapshot(self) -> bool:
        """Return whether the next statement that reads data takes a new snapshot."""
        return self.status != "E" and (self.transaction is None or self.transaction.is_read_committed)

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

    # ── READ COMMITTED statements ─────────────────────────────────────────────────────────────────────────────────────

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
        if transaction is None or not transaction.is_read_committed or self.is_nested:
            return
        lost = self.predict_conflict()
        if lost is not None:
            raise self._error(lost)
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
            MustRetry: The transaction has uncommitted DDL, and conflicts with one that has committed.
        """
        transaction, suspended = self.transaction, self.suspended
        if transaction is None or transaction.snapshot == self._view.snapshot or not transaction.is_read_committed:
            return
        if not suspended or suspended[-1][0] < depth:
            suspended.append((depth, transaction.snapshot, self.snapshot_catalog))
        transaction.snapshot = self._view.snapshot
        if (newest := self.newest_catalog) is not self.snapshot_catalog and not self.refuses_ddl:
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

    def reset_snapshot(self) -> None:
        """Move a transaction that has read nothing yet to the latest snapshot, at any isolation level."""
        transaction = self.current()
        transaction.snapshot = self._view.snapshot
        self.snapshot_catalog = self.newest_catalog

    def predict_conflict(self) -> Verdict | None:
        """Return the verdict that would reject a COMMIT now, or None if this node knows of no conflict."""
        transaction = self.transaction
        assert transaction is not None
        if not (transaction.writes or transaction.locks or transaction.assigned_id or transaction.table_locks):
            return None
        return self._gateway.journal.predict_conflict(
            transaction.assigned_id,
            self.suspended[0][1] if self.suspended else transaction.snapshot,
            transaction.writes,
            transaction.locks,
            transaction.ranges,
            transaction.dependencies,
        )

    def begin_statement(self) -> None:
        """Mark the start of a statement, so that `undo_statement` can roll it back. Hot path."""
        self._draft_before = self.draft.mark() if self.draft is not None else None
        self._deferred_before = len(self.deferred)
        self._participants_before = self._mark_participants() if self.has_participants else None
        if self.restorers:
            self._retire_restorers()
        if self.transaction is not None:  # a transaction that starts later has no earlier writes to preserve
            self.transaction.begin_statement()

    def undo_statement(self) -> None:
        """Roll back the current statement's effects, but keep its locks."""
        transaction = self.transaction
        assert transaction is not None
        transaction.undo_statement()
        if self._gateway.row_locks.queues:
            self._gateway.row_locks.grant_after_downgrade(transaction)
        del self.deferred[self._deferred_before :]
        self.restore_session()
        if self.has_participants:
            self._undo_participants(self._participants_before, runs_again=True)
        if self._draft_before is None:
            self.draft = None
            transaction.catalog_changes.clear()
        elif self.draft is not None:
            self.draft.restore(self._draft_before)

    def begin_compound(self) -> None:
        """Let the current statement execute others, each with its own `begin_statement`."""
        self.savepoint(INTERNAL_SAVEPOINT)
        self.compounds.append(CompoundStatement({}, self.is_alone))
        self.is_alone = False  # a later statement may read an earlier one's writes

    def undo_compound(self) -> Iterator[None]:
        """Roll back everything that the innermost enclosing statement, such as DO, has done. Yield between batches."""
        self._collect_restorers()
        self.restore_session()
        yield from self.prepare_rollback_to(INTERNAL_SAVEPOINT)
        self.rollback_to(INTERNAL_SAVEPOINT)

    def end_compound(self) -> None:
        """End the innermost statement that executes others, such as DO. A retry then undoes it as a single
        statement.
        """
        self._collect_restorers()
        self.is_alone = self.compounds.pop().was_alone
        if self.savepoints:  # a terminated session has no savepoints left
            self.release(INTERNAL_SAVEPOINT, ends_read_only=False)

    def _retire_restorers(self) -> None:
        """Drop a finished statement's restorers, or pass them to the compound statement that encloses it."""
        if self.compounds:
            kept = self.compounds[-1].restorers
            for name, restore in self.restorers.items():
                kept.setdefault(name, restore)
        self.restorers.clear()

    def _collect_restorers(self) -> None:
        self._retire_restorers()
        kept = self.compounds[-1].restorers
        self.restorers.update(kept)
        kept.clear()

    def restart(self) -> None:
        """Restart a single-statement transaction after a conflict, keeping its locks.

        The client must not have received any of the statement's results.
        """
        transaction = self.transaction
        assert transaction is not None
        self.draft = None
        self.restore_session()
        self.deferred.clear()
        self._undo_participants(None, runs_again=True)
        transaction.restart(self._view.snapshot)
        self.snapshot_catalog = self.newest_catalog

    def remember_settings(self) -> None:
        """Register a callback that restores the settings if the current statement is retried. Call before changing
        them.
        """
        if "settings" not in self.restorers:
            self.restorers["settings"] = partial(self._restore_settings, self._settings.mark(), self.read_only)

    def _restore_settings(self, mark: int, read_only: bool) -> None:
        self._settings.rollback_to(mark)
        self._set_read_only(read_only)

    def _set_read_only(self, read_only: bool) -> None:
        self.read_only = read_only
        if self.transaction is not None and not isinstance(self.transaction, _PastTransaction):
            self.transaction.read_only = read_only

    def restore_session(self) -> None:
        """Undo the current statement's changes to session state by running the callbacks that it registered."""
        while self.restorers:
            self.restorers.popitem()[1]()

    def forget_unused_transaction(self) -> bool:
        """Forget a transaction that was begun only to parse or plan, so that the next can choose its own snapshot.

        Return False, and keep the transaction, if it must be ended properly: the check of a literal's domain can write,
        or open a cursor.
        """
        transaction = self.transaction
        if transaction is not None and (
            transaction.must_propose or transaction.locked_keys or self.draft is not None or self.oldest_cursor()
        ):
            return False
        self.transaction, self.is_historical = None, False
        return True

    def begin_at_snapshot(self, snapshot: int, *, is_historical: bool = True) -> None:
        """Start a read-only transaction at `snapshot`.

        Args:
            snapshot: Commit timestamp in microseconds, at or after the storage view's horizon.
            is_historical: False for the snapshot of an open transaction or a new slot, which needs no HISTORY
                privilege.

        Raises:
            SqlError: 3D000 if the database did not exist at that snapshot.
        """
        assert self.transaction is None
        past = self._view.catalogs_at(snapshot).of(self.newest.catalog.database_oid)
        if past is None:
            raise SqlError("3D000", f'database "{self.newest.catalog.database.name}" did not exist at that time')
        self.is_historical, self.is_used = is_historical, True
        self.snapshot_catalog = past if self.temporary is None else self.temporary.overlay(past)
        self.transaction = _PastTransaction(
            self._store,
            snapshot,
            self._gateway.next_transaction_id,
            read_only=True,  # temporary tables remain writable
            bytes_max=self._gateway.transaction_bytes_max,
            overflow=self._gateway.overflow,
            meter=self.meter,
        )

    def current_draft(self) -> CatalogDraft:
        """Return the transaction's catalog draft, which DDL modifies. Create it on first use."""
        if self.draft is None:
            transaction, gateway = self.current(), self._gateway
            self.draft = CatalogDraft(self.snapshot_catalog, transaction, gateway.identifiers, gateway.node_formats)
        return self.draft

    # ── BEGIN and modes ────────────────────────────────────────────────────────────────────────────────────────────

    def begin(self, modes: list[tuple[str, str]]) -> None:
        """Open a transaction block. `modes` are (parameter, value) pairs that override the session defaults."""
        self.is_used = True
        self.has_ended = False
        self.status = "T"
        try:
            if modes:
                self.set_modes(modes)
        except SqlError:
            self.status = "I"  # the block has not begun
            raise
        self.context.begin_transaction()

    def set_modes(self, modes: list[tuple[str, str]]) -> None:
        """Apply (parameter, value) pairs to the transaction that is about to begin. Raises like `set_mode`."""
        settings = self._settings
        for name, value in modes:
            if settings.get(name) != value:
                settings.set(name, self.set_mode(name, value), local=True, in_transaction=True)

    def set_default_modes(self) -> None:
        """Recompute `default_modes` after a default_transaction_* setting has changed."""
        settings = self._settings
        isolation = settings.get("default_transaction_isolation")
        self.default_modes = (
            isolation == "serializable",
            isolation in ("read committed", "read uncommitted"),
            settings.get("default_transaction_read_only") == "on",
        )
        self.is_used = True

    def pin_modes(self) -> None:
        """Pin the current transaction's modes, so that a change of the defaults does not affect them."""
        for name in MODES:
            self._settings.pin(name)

    def set_mode(self, name: str, value: str | None) -> str:
        """Validate and apply a transaction mode from SET, SET TRANSACTION or BEGIN; return the value to store.

        Raises:
            SqlError: 0A000 for RESET (`value` is None); 25001 if it is too late in the transaction to change the mode.
        """
        if value is None:
            raise SqlError("0A000", f'parameter "{name}" cannot be reset')
        wanted = self._settings.normalize(name, value)
        if wanted == self._settings.get(name):
            return wanted
        transaction = self.transaction
        nested = bool(self.savepoints)
        if name == "transaction_isolation":
            if nested:
                raise SqlError("25001", "SET TRANSACTION ISOLATION LEVEL must not be called in a subtransaction")
            if transaction is not None:
                raise SqlError("25001", "SET TRANSACTION ISOLATION LEVEL must be called before any query")
            if self.is_rollback_only:
                require_harmless(name, wanted, is_rollback_only=True)
            self.serializable = wanted == "serializable"
            self.read_committed = wanted in ("read committed", "read uncommitted")
        elif name == "transaction_read_only":
            if wanted == "off":
                if self._settings.get(READ_ONLY_SESSION) == "on":
                    raise refused("set transaction read-write mode")
                if nested:
                    raise SqlError("25001", "cannot set transaction read-write mode inside a read-only transaction")
                if transaction is not None:
                    raise SqlError("25001", "transaction read-write mode must be set before any query")
            self._set_read_only(wanted == "on")
        elif nested:
            raise SqlError("25001", "SET TRANSACTION [NOT] DEFERRABLE cannot be called within a subtransaction")
        elif transaction is not None:
            raise SqlError("25001", "SET TRANSACTION [NOT] DEFERRABLE must be called before any query")
        self.is_used = True
        return wanted

    def defer_constraints(self, deferred: dict[int | None, bool]) -> Generator[object, None, None]:
        """Apply SET CONSTRAINTS for the rest of the transaction.

        Pending checks of constraints that become immediate run now, yielding periodically.

        Args:
            deferred: Whether each constraint is deferred, by OID. The key None stands for all constraints.
        """
        modes = deferred if None in deferred else self.constraints_deferred | deferred
        self.restorers.setdefault(
            "constraints", partial(setattr, self, "constraints_deferred", self.constraints_deferred)
        )
        self.constraints_deferred = modes
        self.is_used = True
        if self.deferred and not all(deferred.values()):
            yield from self._run_checks(
                check_no_longer_deferred(self.current(), self.context, self.deferred, modes, keep=bool(self.savepoints))
            )

    def enlist_participants(self) -> None:
        """Arrange for LISTEN state and advisory locks (`participants`) to be notified when the transaction ends.

        Outside a transaction block, this starts a transaction.
        """
        self.has_participants = True
        if not self.in_block:
            self.current()  # start a transaction, so that there is one to end

    # ── savepoints ─────────────────────────────────────────────────────────────────────────────────────────────────

    def savepoint(self, name: str) -> None:
        """Create a savepoint. Names may repeat; the newest is used. This does not take the snapshot."""
        transaction = self.transaction
        writes = lock_count = 0
        if transaction is not None:
            writes, lock_count = transaction.mark(), len(transaction.locked_keys)
        draft = self.draft.mark() if self.draft is not None else None
        deferred = self.constraints_deferred, len(self.deferred)
        ranges = tuple(transaction.ranges) if transaction is not None and not self.serializable else ()
        others = self._mark_participants(), None if self.serializable else ranges
        self.is_used = True
        self.savepoints.append(
            Savepoint(name, writes, self._settings.mark(), draft, self.read_only, *deferred, lock_count, *others)
        )

    def release(self, name: str, *, ends_read_only: bool = True) -> int:
        """Release a savepoint and all later ones; return the number left. Raise 3B001 if it does not exist."""
        place = self._find(name)
        savepoint = self.savepoints[place]
        del self.savepoints[place:]
        if not self.savepoints and self.transaction is not None:
            self.transaction.keep_no_undo()
        if ends_read_only:
            self._end_read_only(savepoint)
        return place

    def prepare_rollback_to(self, name: str) -> Iterator[None]:
        """Undo a large number of writes incrementally, ahead of `rollback_to`, yielding between batches.

        Raises:
            SqlError: 3B001 if the savepoint does not exist.
        """
        writes = self.savepoints[self._find(name)].writes
        transaction = self.transaction
        if transaction is None:
            return
        while transaction.wrote_much_since(writes) and not transaction.rollback_to(writes, UNDO_BATCH_SIZE):
            yield

    def rollback_to(self, name: str) -> int:
        """Roll back to a savepoint, which remains defined, and return the number of savepoints before it.

        Raises:
            SqlError: 3B001 if the savepoint does not exist.
        """
        place = self._find(name)
        savepoint = self.savepoints[place]
        transaction = self.transaction
        if transaction is not None:
            transaction.rollback_to(savepoint.writes)
            self._release_locks(savepoint.lock_count)
            if savepoint.ranges is not None:
                locked = [lock.rows for lock in (transaction.table_locks or {}).values()]
                transaction.ranges[:] = [*savepoint.ranges, *[rows for rows in locked if rows not in savepoint.ranges]]
        self.constraints_deferred = savepoint.constraints_deferred
        del self.deferred[savepoint.deferred_count :]
        self._undo_participants(savepoint.participants)
        if self.draft is not None and transaction is not None:
            if savepoint.draft is None:
                self.draft = None
                transaction.catalog_changes.clear()
            else:
                self.draft.restore(savepoint.draft)
        del self.savepoints[place + 1 :]
        self._restore_settings(savepoint.settings, savepoint.read_only)
        if self.status == "E":
            self.status = "T"
        return place

    def _release_locks(self, count: int) -> None:
        """Release all but the first `count` locks, after the work that took them has been rolled back."""
        transaction = self.transaction
        assert transaction is not None
        transaction.release_locks(count)
        if transaction.lock_manager is not None:
            transaction.lock_manager.grant_after_downgrade(transaction)

    def _mark_participants(self) -> tuple[int, ...]:
        return tuple([each.mark() for each in self.participants])

    def _undo_participants(self, marks: tuple[int, ...] | None, *, runs_again: bool = False) -> None:
        for participant, mark in zip(self.participants, marks or (0,) * len(self.participants), strict=True):
            (participant.undo if runs_again else participant.rollback_to)(mark)

    def _find(self, name: str) -> int:
        for place in range(len(self.savepoints) - 1, -1, -1):
            if self.savepoints[place].name == name:
                return place
        raise SqlError("3B001", f'savepoint "{name}" does not exist')

    def _end_read_only(self, savepoint: Savepoint) -> None:
        """Make the transaction writable again if READ ONLY was set after `savepoint`."""
        if self.read_only != savepoint.read_only:
            self._set_read_only(False)
            self._settings.set("transaction_read_only", "off", local=True, in_transaction=True)

    # ── commit and rollback ───────────────────────────────────────────────────────────────────────────────────────────

    def commit(self, proposing: Callable[[], None], done: Done) -> bool:
        """Commit the transaction. Deferred constraints must already have been checked (`check_deferred`).

        Args:
            proposing: Called before the proposal is sent. From then on, the journal decides the outcome.
            done: Called with the outcome, unless this method returns True.

        Returns:
            True if there was nothing to propose and the transaction has ended; False if `done` will be called.

        Raises:
            SqlError: 40001 if this transaction is optimistic (not READ COMMITTED) and a READ COMMITTED transaction in
                this region holds a conflicting lock, or by chance under `boreal.commit_failure_share`; 54000 at a
                limit of the strict profile; 25006 in a rollback-only session.
        """
        transaction = self.transaction
        if self.is_rollback_only and transaction is not None and (transaction.must_propose or self.draft is not None):
            raise refused("commit a change")
        if self._is_strict and transaction is not None:
            transaction.check_commit()
        if transaction is not None and (self.temporary is not None or self.draft is not None):
            self._take_temporary(transaction)
        if transaction is None or not transaction.must_propose:
            if self.temporary is None or self.temporary.store_batch():
                self._end(True)
                return True
            proposing()
            self._done = done
            asyncio.get_running_loop().call_soon(self._apply_temporary_rows)
            return False
        if self._metadata_version != self._settings.version or self._metadata_catalog is not self.newest.catalog:
            self.commit_metadata()
        if self._failure_share and self.draft is None and random() < self._failure_share:
            self.may_retry = False  # the client's retry code is under test, not the node's
            raise SqlError(
                "40001", OC000, detail=f"The commit failed on purpose, because {COMMIT_FAILURE_SHARE} is set."
            )
        must_confirm = not transaction.is_read_committed and self._lock_for_commit(transaction)
        proposing()
        if self.has_participants:
            for participant in self.participants:
                participant.proposing()
        self._done = done
        self._proposed_at = monotonic()
        if must_confirm:
            self._propose_when_confirmed(transaction)
        else:
            self._gateway.propose(transaction, self._provenance, self._metadata, self._decided)
        return False

    def _take_temporary(self, transaction: Transaction) -> None:
        """Move changes to temporary objects out of the transaction, because they are not journaled."""
        catalog = self.catalog
        if self.temporary is None:
            if catalog.temporary_schema is None:
                return
            self.temporary = TemporaryObjects(self._gateway.temporary)
            self._read_from(self._gateway.temporary)
        self.temporary.take(transaction, catalog)

    def _apply_temporary_rows(self) -> None:
        """Apply committed temporary-table rows, one batch per event loop iteration, then end the transaction."""
        done = self._done
        assert done is not None
        if self.temporary is not None and not self.temporary.store_batch():
            asyncio.get_running_loop().call_soon(self._apply_temporary_rows)
            return
        self._end(True)
        done(None)

    def _lock_for_commit(self, transaction: Transaction) -> bool:
        """Lock the rows of an optimistic transaction, and return whether another node must confirm the locks."""
        try:
            transaction.lock_for_commit()
        except LockConflict as busy:
            raise self._error(_verdict_of(busy)) from None
        return transaction.lock_manager is not None and transaction.lock_manager.is_remote

    def _propose_when_confirmed(self, transaction: Transaction) -> None:
        def resume() -> None:
            try:
                for _ in steps:
                    return  # until the lock manager answers
                self._gateway.propose(transaction, self._provenance, self._metadata, self._decided)
            except LockConflict as busy:
                self._decided(_verdict_of(busy))
            except SqlError as error:
                assert self._done is not None
                self._done(error)

        assert transaction.lock_manager is not None
        transaction.proposed = True  # the COMMIT goes on even if the client disconnects
        steps = transaction.lock_manager.confirming(transaction, resume)
        resume()

    def check_deferred(self) -> Generator[object, None, None]:
        """Run the deferred constraint checks against the latest visible data, yielding periodically.

        Raises:
            SqlError: 23503 or 23505 for a violation; 40001 if the transaction conflicts with one that has committed.
            LockConflict: Another transaction must end first. The checks remain pending.
        """
        self.advance_snapshot()
        yield from self._run_checks(check_deferred(self.current(), self.context, self.deferred))

    def _run_checks(self, checks: Iterable[object]) -> Generator[object, None, None]:
        """Run a generator of deferred checks. If it raises LockConflict, they all remain pending."""
        transaction, pending = self.current(), self.deferred[:]
        restore = partial(self.deferred.__setitem__, slice(None), pending[: self._deferred_before])
        self.restorers.setdefault("deferred", restore)
        lock_count = len(transaction.locks)
        # Others may commit while a check waits for a row or for its lock.
        may_be_stale = transaction.has_remote_locks or (transaction.takes_locks and transaction.store.is_remote)
        try:
            try:
                yield from checks
            except (SqlError, Interrupted) as error:
                if (error if isinstance(error, SqlError) else error.error).sqlstate.startswith("23"):
                    transaction.confirm_locks()
                raise
            if may_be_stale:
                transaction.confirm_locks()
                if self.predict_conflict() is not None:
                    raise MustRetry
        except LockConflict:
            self.deferred[:] = pending
            while may_be_stale and len(transaction.locks) > lock_count:
                transaction.locks.popitem()  # the row may have been deleted before its lock was granted
            raise

    def commit_metadata(self) -> tuple[Provenance, bytes]:
        """Return the provenance and client metadata (`boreal.metadata`) for this session's proposals."""
        self._metadata_version, self._metadata_catalog = self._settings.version, self.newest.catalog
        self._provenance = self.context.provenance()
        self._metadata = (self._settings.get("boreal.metadata") or "").encode()
        self._failure_share = float(self._settings.get(COMMIT_FAILURE_SHARE) or 0)
        return self._provenance, self._metadata

    def _decided(self, verdict: Verdict) -> None:
        done = self._done
        assert done is not None
        if verdict.outcome == 0:
            self._gateway.commits.observe(monotonic() - self._proposed_at)
            if self.temporary is not None:
                self._apply_temporary_rows()
                return
            self._end(True)
            done(None)
        else:
            transaction = self.transaction
            self.may_retry = transaction is not None and transaction.is_read_committed and verdict.outcome in _TRANSIENT
            waiting.start(partial(self._error, verdict), self._rejected)  # it may read the conflicting row

    def _rejected(self, error: SqlError | None, failure: BaseException | None) -> None:
        if failure is not None:
            raise failure
        assert self._done is not None
        self._done(error)

    def _error(self, verdict: Verdict) -> SqlError:
        view, gateway, catalog = self._view, self._gateway, self.newest.catalog
        transaction = self.transaction
        txid = transaction.assigned_id if transaction is not None else 0
        writes = transaction.writes if transaction is not None else {}
        lost = None
        if verdict.outcome == Outcome.CONFLICT:
            lost = resolve_conflict_key(verdict.key, catalog, view.store, view.snapshot, writes)
        if verdict.outcome in (Outcome.CONFLICT, Outcome.SCHEMA_CONFLICT):
            relation = lost.table.oid if lost is not None and lost.table is not None else verdict.relation
            isolation = self._settings.get("transaction_isolation") or ""
            seen = postgres_now(), view.snapshot
            conflict = Conflict(
                *seen, catalog.database_oid, relation, lost, isolation, txid, self._provenance, verdict.winner
            )
            gateway.conflicts.note(conflict, verdict.key)
        return verdict_error(verdict, catalog, lost, self.context, txid)

    def rollback(self) -> None:
        """Roll back the transaction."""
        self._end(False)

    def fail(self) -> bool:
        """Mark the transaction as failed after a statement error.

        Return True if the block now waits for ROLLBACK. Return False if the transaction has ended, because it was
        implicit or its COMMIT failed.
        """
        if self.status == "I" or self.is_committing:
            self._end(False)
            return False
        self.status = "E"
        if self.transaction is not None:
            # As in PostgreSQL, release locks immediately so that waiters can proceed. Locks taken before the last
            # savepoint are kept, because the transaction can still continue from there.
            if not self.savepoints:
                self._release_locks(0)
            elif not self.transaction.wrote_much_since(
                self.savepoints[-1].writes
            ):  # otherwise ROLLBACK TO does this incrementally
                self.transaction.rollback_to(self.savepoints[-1].writes)
                self._release_locks(self.savepoints[-1].lock_count)
        self._settings.rollback_to(self.savepoints[-1].settings if self.savepoints else 0)
        if self.has_participants:
            self._undo_participants(self.savepoints[-1].participants if self.savepoints else None)
        return True

    def _end(self, committed: bool) -> None:
        if self.has_ended:
            self.has_ended = False  # COMMIT or ROLLBACK was already counted; nothing followed it in the message
        elif committed:
            self.counts.committed += 1
            self.meter.end_transaction()
        else:
            self.counts.rolled_back += 1
            self.meter.end_transaction()
        if self.temporary is not None and committed:
            free_temporary_rows(self.temporary.finish_commit(self.catalog))
        transaction, self.transaction = self.transaction, None
        if transaction is not None:
            if transaction.locked_keys:
                release_locks(transaction)
            if transaction.bytes > LARGE_BYTES:
                IncrementalRelease(transaction)
            if not committed:
                transaction.abandon_fragments()
        self.draft = None
        self._settings.end_transaction(committed=committed)
        if self.has_participants:
            self.has_participants = False
            for participant in self.participants:
                participant.ended(committed=committed)
        if self.status != "I" or self.is_used or self.implicit_several or self.deferred:
            self.status = "I"
            self.reset_state()
        self.ended(committed)

    def _end_abandoned(self, error: SqlError | None) -> None:
        if error is not None:
            self._end(False)

    def abandon(self) -> None:
        """Clean up after a disconnect. A pending proposal is still decided, and keeps its locks until then."""
        self._done = self._end_abandoned
        transaction = self.transaction
        if transaction is None or not transaction.proposed:
            if transaction is not None:
                transaction.abandon_fragments()
                if transaction.locked_keys:
                    release_locks(transaction)
            self.transaction = None
            self.draft = None
        if self.temporary is not None:
            free_temporary_rows(self.temporary.close())
            self.temporary = None


def _verdict_of(busy: LockConflict) -> Verdict:
    """Return the verdict that an optimistic transaction gets if it needs a lock that another transaction holds."""
    if isinstance(busy.key, int):
        return Verdict(Outcome.SCHEMA_CONFLICT, relation=busy.key)
    return Verdict(Outcome.CONFLICT, key=busy.key)


SUSPENDABLE.add(TransactionBlock.check_deferred, TransactionBlock.defer_constraints, TransactionBlock._run_checks)
