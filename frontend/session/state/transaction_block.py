"""The session's transaction, from BEGIN, or its first statement, to its end: the only place where one begins, commits and rolls back.

    begin ──▶ current ──▶ … savepoint, rollback_to, release … ──▶ commit(proposing, done) ──▶ verdict ──▶ end
                                                                  rollback ─────────────────────────────▶ end
                                                                  fail ──▶ status "E" ──▶ rollback ─────▶ end

A block's snapshot is fixed by its first statement, not by BEGIN. SERIALIZABLE records reads and has them checked; REPEATABLE READ is
snapshot isolation. Under READ COMMITTED each statement moves the snapshot to what has been committed by then (`next_statement`). COMMIT submits one
snapshot, the last; so before it moves, this node's adjudicator is asked for all that COMMIT would submit at the old one (`look_again`). To look
into the view for changed keys would not do: it knows nothing of foreign-key locks, of indexes made meanwhile, or of ids that were given up.

A COMMIT of a transaction that wrote submits its proposal. The verdict comes when the event is durable, and applied to the view that this
session reads: a session sees its own commits.

HOT PATH. `current`, `commit`, `_decided`, `_end`: nothing but a callback waits for the verdict.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Hashable, Iterator
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.session.state.clock import postgres_now
from frontend.session.state.lock_release import LARGE_BYTES, Release, let_go, release_claims
from frontend.sql.compiler.foreign_keys import check_deferred, check_no_longer_deferred
from frontend.sql.ddl.draft import CatalogDraft
from frontend.transaction.commit_errors import lost_key, verdict_error
from frontend.transaction.conflict_log import Conflict
from frontend.transaction.locks import KeyIsBusy
from frontend.transaction.temporary import TemporaryObjects
from frontend.transaction.transaction import UNDONE_AT_ONCE, Transaction
from journal.event import NO_PROVENANCE, Outcome, Verdict

if TYPE_CHECKING:
    from frontend.gateway.node_state import Gateway
    from frontend.settings.settings import Settings
    from frontend.sql.ddl.draft import DraftMark
    from frontend.wire.session_contract import TransactionStatus
    from journal.event import Provenance
    from storage.catalog.objects import Catalog
    from storage.local.temporary_tables import AnyStore

MODES = ("transaction_isolation", "transaction_read_only", "transaction_deferrable")
"""Settings that are modes of the running transaction: they end with it, however they were set."""

_TRANSIENT = (Outcome.CONFLICT, Outcome.SCHEMA_CONFLICT, Outcome.TOO_OLD)

Done = Callable[[SqlError | None], None]
"""Called when a COMMIT is decided: with None when the transaction is durable and visible, else with the reason why it is not."""


class Savepoint(NamedTuple):
    """What ROLLBACK TO goes back to. READ ONLY ends with RELEASE, too.

    Attributes:
        writes, settings: marks in the transaction's and the settings' lists of what to undo.
        draft: of the catalog; None where the schema had not been changed.
        deferred_count: how many checks had been put off.
        claimed_count: how much had been claimed.
        participants: a mark of each.
        ranges: what definitions had read; None under SERIALIZABLE, where all reads count to the end.
    """

    name: str
    writes: int
    settings: int
    draft: DraftMark | None
    read_only: bool
    constraints_deferred: dict[int | None, bool]
    deferred_count: int
    claimed_count: int
    participants: tuple[int, ...]
    ranges: tuple[tuple[bytes, bytes], ...] | None


class Participant(Protocol):
    """A part of the session that has something to do at the end of a transaction, beside what that writes: LISTEN, for example."""

    def mark(self) -> int:
        """The present moment, for `rollback_to`."""

    def rollback_to(self, mark: int) -> None:
        """Nothing of what it was asked for since is to be done."""

    def undo(self, mark: int) -> None:
        """The same for a statement that is going to run again, and will probably ask for the same."""

    def end_statement(self) -> None:
        """The last try of a statement has ended."""

    def proposing(self) -> None:
        """The journal is about to decide the transaction."""

    def ended(self, *, committed: bool) -> None:
        """The transaction has ended."""


class TransactionContext(Context, Protocol):
    """What the block asks of the session's context."""

    def begin_transaction(self) -> None:
        """now() stands still from here."""

    def provenance(self) -> Provenance:
        """Who proposes."""


class TransactionBlock:
    """One for each session; it is used again for every transaction.

    Attributes:
        newest: the schema of the session's database, as committed last.
        status: "I" outside of BEGIN … COMMIT, "T" inside, "E" inside of a transaction that has failed.
        transaction: reads and writes, once the snapshot is fixed.
        snapshot_catalog: the schema of that snapshot.
        draft: the transaction's own catalog, once it has changed the schema.
        temporary: the session's temporary objects; None as long as it has made none.
        serializable, read_only, movable: modes; `movable` is READ COMMITTED.
        default_modes: the same three of transactions that say nothing.
        is_used: something was set that the next transaction must not inherit (`forget`).
        deferred: checks of constraints for COMMIT; constraints_deferred: what SET CONSTRAINTS said, replaced when it says more.
        savepoints: the one stack of them.
        implicit_several: the transaction is several statements of one Query message, outside of BEGIN.
        in_do: the running statement is a DO, and runs statements of its own.
        is_alone: the running statement ends the transaction, whatever it does.
        restorers: what the running statement has changed of the session, and how to put it back before the statement runs again.
            Whoever changes something adds one first, unless one of that name is there.
        has_ended: COMMIT or ROLLBACK has just ended it.
        is_committing: a COMMIT is under way; if it fails the block is over.
        as_of: the snapshot that AS OF has fixed, None where it has not.
        is_past: the client chose that snapshot freely, so the HISTORY privilege applies.
        exported: (database OID, journal position) of each snapshot that this transaction has exported.
        may_begin_again: the last COMMIT was refused for a reason that another try may not meet.
        counts: what sessions have done in this database.
        has_participants: whether one of `participants` has something to do at the end (`join`).
        context: set once, when the session is put together; `participants`, `ended(committed)`, called at every end, and `oldest_cursor`, the oldest
            snapshot that a cursor reads at, likewise, and `has_unstarted_plan` of the portals.
    """

    __slots__ = (
        "_deferred_before", "_done", "_draft_before", "_gateway", "_metadata", "_participants_before", "_proposed_at", "_provenance", "_reader", "_settings", "_store", "_told_catalog",
        "_told_version", "_view", "as_of", "constraints_deferred", "context", "counts", "default_modes", "deferred", "draft", "ended", "exported", "has_ended", "has_unstarted_plan", "is_past",
        "has_participants", "implicit_several", "in_do", "is_alone", "is_committing", "is_used", "may_begin_again", "movable", "newest", "oldest_cursor", "participants", "read_only",
        "restorers", "savepoints", "serializable", "snapshot_catalog", "status", "temporary", "transaction",
    )  # fmt: skip

    context: TransactionContext
    participants: tuple[Participant, ...]
    ended: Callable[[bool], None]
    oldest_cursor: Callable[[], int | None]
    has_unstarted_plan: Callable[[], bool]

    def __init__(self, gateway: Gateway, settings: Settings, database: int) -> None:
        self._gateway = gateway
        self._view = gateway.view
        self._settings = settings
        self.newest = gateway.view.current_catalog(database)
        self.counts = gateway.counts_of(database)
        self.snapshot_catalog = self.newest.catalog
        self.temporary: TemporaryObjects | None = None
        self._read_from(gateway.view.store)
        self._done: Done | None = None
        self._proposed_at = 0.0
        self._provenance: Provenance = NO_PROVENANCE
        self._metadata = b""
        self._told_version = -1  # of the settings that these two come from
        self._told_catalog: Catalog | None = None  # which knows the role's name
        self.status: TransactionStatus = "I"
        self.transaction: Transaction | None = None
        self.draft: CatalogDraft | None = None
        self.default_modes = (False, False, False)
        self.may_begin_again = False
        self.has_participants = False
        self.is_alone = False
        self._draft_before: DraftMark | None = None
        self._deferred_before = 0
        self._participants_before: tuple[int, ...] | None = None
        self.restorers: dict[Hashable, Callable[[], None]] = {}
        self.in_do = False
        self.forget()

    def forget(self) -> None:
        """The next transaction begins with nothing of this one, and with the default modes."""
        self.serializable, self.movable, self.read_only = self.default_modes
        self.is_used = False
        self.deferred: list[Any] = []
        self.constraints_deferred: dict[int | None, bool] = {}
        self.savepoints: list[Savepoint] = []
        self.implicit_several = False
        self.has_ended = False
        self.is_committing = False
        self.as_of: int | None = None
        self.is_past = False
        self.exported: tuple[tuple[int, int], ...] = ()

    # ── snapshot and schema ────────────────────────────────────────────────────────────────────────────────────────

    def _read_from(self, store: AnyStore) -> None:
        """What transactions read that begin from now on."""
        self._store = store
        self._reader = Transaction(store, self._view.snapshot, self._gateway.next_transaction_id, read_only=True)

    @property
    def in_block(self) -> bool:
        """Inside BEGIN … COMMIT."""
        return self.status != "I"

    @property
    def has_several(self) -> bool:
        """Whether other statements may follow in this transaction: inside BEGIN … COMMIT, in one Query message, or in a DO."""
        return self.status != "I" or self.implicit_several or self.in_do

    @property
    def newest_catalog(self) -> Catalog:
        """The newest schema that is committed, with the session's temporary objects."""
        newest = self.newest.catalog
        return newest if self.temporary is None else self.temporary.over(newest)

    @property
    def catalog(self) -> Catalog:
        """The schema that the current statement sees: that of the transaction's snapshot, with its own changes."""
        if self.draft is not None:
            return self.draft.catalog
        return self.snapshot_catalog if self.transaction is not None else self.newest_catalog

    @property
    def authority(self) -> Catalog:
        """What decides who may do what: the newest schema, with what this transaction has changed. Its own snapshot may be old, or
        in the past, but a right that was taken away is gone."""
        newest = self.newest_catalog
        return newest if self.draft is None else self.draft.over(newest)

    def reader(self) -> Transaction:
        """The transaction of a statement that only reads, outside of a block: one object, moved to the newest snapshot.

        Nothing else of a Transaction changes by reading single rows, and there is nothing to end.
        """
        reader = self._reader
        reader.snapshot = self._view.snapshot
        return reader

    @property
    def oldest_snapshot(self) -> int:
        """The oldest that the transaction, or a cursor in it, still reads at."""
        oldest = self._view.snapshot if self.transaction is None else self.transaction.snapshot
        cursor = self.oldest_cursor()
        return oldest if cursor is None else min(oldest, cursor)

    def current(self) -> Transaction:
        """The running transaction, begun now if this is its first statement: this fixes the snapshot."""
        transaction = self.transaction
        if transaction is None:
            view = self._view
            transaction = self.transaction = Transaction(
                self._store,
                view.snapshot,  # it is recent enough, or `reads` was asked before
                self._gateway.next_transaction_id,
                serializable=self.serializable,
                read_only=self.read_only,
                movable=self.movable,
                claims=self._gateway.claims,
                bytes_max=self._gateway.transaction_bytes_max,
                overflow=self._gateway.overflow,
                several_ids=self._gateway.several_ids,
            )
            self.snapshot_catalog = self.newest.catalog if self.temporary is None else self.newest_catalog
            if self.savepoints:
                transaction.mark()
        return transaction

    @property
    def must_plan_again(self) -> bool:
        """Whether the schema has changed since the snapshot of a transaction that sees such changes: plans are looked up after `look_again`. HOT."""
        transaction = self.transaction
        return transaction is not None and transaction.movable and self.snapshot_catalog is not self.newest_catalog

    @property
    def newest_snapshot(self) -> int:
        """What a transaction that began now would see."""
        return self._view.snapshot

    # ── statements of READ COMMITTED ───────────────────────────────────────────────────────────────────────────────

    def next_statement(self) -> Transaction:
        """A statement begins whose plan is at hand: the running transaction, which sees what has been committed by now. Where the schema has changed
        since the plan was made, it stays where it is. HOT.

        Raises:
            SqlError: 40001, the transaction has lost.
        """
        transaction = self.transaction
        if transaction is None:
            return self.current()
        view = self._view
        if (
            transaction.movable
            and transaction.snapshot != view.snapshot
            and self.snapshot_catalog is self.newest_catalog
        ):
            self.look_again()
        return transaction

    def look_again(self) -> None:
        """The transaction sees what has been committed by now, if its isolation level lets it. To be called before a statement is planned.

        Raises:
            SqlError: 40001, it has lost.
        """
        transaction, view = self.transaction, self._view
        if transaction is None or not transaction.movable:
            return
        lost = self.foresee()
        if lost is not None:
            raise self._error(lost)
        transaction.snapshot = view.snapshot
        newest = self.newest_catalog
        if newest is not self.snapshot_catalog:
            self.snapshot_catalog = newest
            if self.draft is not None:
                self.draft.move(newest)

    def look_anew(self) -> None:
        """The transaction has read nothing yet: whatever its isolation level, it begins with what has been committed by now."""
        transaction = self.current()
        transaction.snapshot = self._view.snapshot
        self.snapshot_catalog = self.newest_catalog

    def foresee(self) -> Verdict | None:
        """Why COMMIT would be refused now, as far as this node knows; None: it would not."""
        transaction = self.transaction
        assert transaction is not None
        if not (transaction.writes or transaction.locks or transaction.assigned_id or transaction.table_locks):
            return None
        return self._gateway.journal.foresee(
            transaction.assigned_id,
            transaction.snapshot,
            transaction.writes,
            transaction.locks,
            transaction.ranges,
            transaction.dependencies,
        )

    def begin_statement(self) -> None:
        """What the transaction does from now on can be taken back by `undo_statement`. HOT."""
        self._draft_before = self.draft.mark() if self.draft is not None else None
        self._deferred_before = len(self.deferred)
        self._participants_before = self._mark_participants() if self.has_participants else None
        if self.restorers:
            self.restorers.clear()
        if self.transaction is not None:  # one that begins now has nothing before it
            self.transaction.begin_statement()

    def undo_statement(self) -> None:
        """The statement has done nothing but claim."""
        transaction = self.transaction
        assert transaction is not None
        transaction.undo_statement()
        if self._gateway.claims.queues:
            self._gateway.claims.weakened(transaction)
        del self.deferred[self._deferred_before :]
        self.restore_session()
        self._undo_participants(self._participants_before, runs_again=True)
        if self._draft_before is None:
            self.draft = None
            transaction.catalog_changes.clear()
        elif self.draft is not None:
            self.draft.restore(self._draft_before)

    def begin_again(self) -> None:
        """The transaction, which was one statement, has lost, and nobody has heard of it: it begins anew with the same claims."""
        transaction = self.transaction
        assert transaction is not None
        self.draft = None
        self.deferred.clear()
        self.restore_session()
        self._undo_participants(None, runs_again=True)
        transaction.begin_again(self._view.snapshot)
        self.snapshot_catalog = self.newest_catalog

    def remember_settings(self) -> None:
        """The running statement is about to change settings: if it runs again, it begins with those of now."""
        if "settings" not in self.restorers:
            self.restorers["settings"] = partial(self._restore_settings, self._settings.mark(), self.read_only)

    def _restore_settings(self, mark: int, read_only: bool) -> None:
        self._settings.rollback_to(mark)
        if self.read_only != read_only:
            self._allow_writes()

    def _allow_writes(self) -> None:
        self.read_only = False
        if self.transaction is not None:
            self.transaction.read_only = False

    def restore_session(self) -> None:
        """Put back what the running statement has changed of the session."""
        while self.restorers:
            self.restorers.popitem()[1]()

    def enter_past(self, snapshot: int, *, is_past: bool = True) -> None:
        """Begin a transaction that reads at `snapshot` (commit timestamp, µs), at or after the view's horizon.

        Args:
            is_past: False for the snapshot of an open transaction or of a new slot, which takes no HISTORY privilege.
        """
        past = self._view.catalogs_at(snapshot).of(self.newest.catalog.database_oid)
        if past is None:
            raise SqlError("3D000", f'database "{self.newest.catalog.database.name}" did not exist at that time')
        self.is_past = is_past
        self.snapshot_catalog = past if self.temporary is None else self.temporary.put_into(past)
        self.transaction = Transaction(
            self._store,
            snapshot,
            self._gateway.next_transaction_id,
            read_only=True,  # but for temporary tables
            bytes_max=self._gateway.transaction_bytes_max,
            overflow=self._gateway.overflow,
        )

    def current_draft(self) -> CatalogDraft:
        """The transaction's draft of the catalog, made now if there is none; DDL works on it."""
        if self.draft is None:
            transaction = self.current()
            self.draft = CatalogDraft(self.snapshot_catalog, transaction, self._gateway.identifiers)
        return self.draft

    # ── BEGIN and modes ────────────────────────────────────────────────────────────────────────────────────────────

    def begin(self, modes: list[tuple[str, str]]) -> None:
        """Open a block with the session's default modes and those that BEGIN names: (parameter, value)."""
        self.is_used = True
        self.has_ended = False
        self.status = "T"
        settings = self._settings
        try:
            for name, value in modes:
                if settings.get(name) != value:
                    settings.set(name, self.set_mode(name, value), local=True, in_transaction=True)
        except SqlError:
            self.status = "I"  # the block has not begun
            raise
        self.context.begin_transaction()

    def set_default_modes(self) -> None:
        """A default_transaction_… setting has changed."""
        settings = self._settings
        isolation = settings.get("default_transaction_isolation")
        self.default_modes = (
            isolation == "serializable",
            isolation in ("read committed", "read uncommitted"),
            settings.get("default_transaction_read_only") == "on",
        )
        self.is_used = True

    def pin_modes(self) -> None:
        """Before a default mode changes: the running transaction keeps the modes it began with."""
        for name in MODES:
            self._settings.pin(name)

    def set_mode(self, name: str, value: str | None) -> str:
        """SET transaction_isolation and its like, and what SET TRANSACTION and BEGIN come to. Returns the value to keep."""
        if value is None:
            raise SqlError("0A000", f'parameter "{name}" cannot be reset')
        wanted = self._settings.normalise(name, value)
        if wanted == self._settings.get(name):
            return wanted
        transaction = self.transaction
        nested = bool(self.savepoints)
        if name == "transaction_isolation":
            if nested:
                raise SqlError("25001", "SET TRANSACTION ISOLATION LEVEL must not be called in a subtransaction")
            if transaction is not None:
                raise SqlError("25001", "SET TRANSACTION ISOLATION LEVEL must be called before any query")
            self.serializable = wanted == "serializable"
            self.movable = wanted in ("read committed", "read uncommitted")
        elif name == "transaction_read_only":
            if wanted == "off":
                if nested:
                    raise SqlError("25001", "cannot set transaction read-write mode inside a read-only transaction")
                if transaction is not None:
                    raise SqlError("25001", "transaction read-write mode must be set before any query")
            self.read_only = wanted == "on"
            if transaction is not None:
                transaction.read_only = self.read_only
        elif nested:
            raise SqlError("25001", "SET TRANSACTION [NOT] DEFERRABLE cannot be called within a subtransaction")
        elif transaction is not None:
            raise SqlError("25001", "SET TRANSACTION [NOT] DEFERRABLE must be called before any query")
        self.is_used = True
        return wanted

    def defer_constraints(self, deferred: dict[int | None, bool]) -> Generator[object, None, None]:
        """SET CONSTRAINTS: from now on in this transaction; what is immediate now is checked now, some of it between two yields.

        Args:
            deferred: by the constraint's OID; None: all of them.
        """
        said = deferred if None in deferred else self.constraints_deferred | deferred
        if self.deferred and not all(deferred.values()):
            pending = self.deferred[:]
            try:
                yield from check_no_longer_deferred(
                    self.current(), self.context, self.deferred, said, keep=bool(self.savepoints)
                )
            except KeyIsBusy:
                self.deferred[:] = pending
                raise
        self.restorers.setdefault(
            "constraints", partial(setattr, self, "constraints_deferred", self.constraints_deferred)
        )
        self.constraints_deferred = said
        self.is_used = True

    def join(self) -> None:
        """A participant will have something to do at the end."""
        self.has_participants = True
        if not self.in_block:
            self.current()  # so that there is an end

    # ── savepoints ─────────────────────────────────────────────────────────────────────────────────────────────────

    def savepoint(self, name: str) -> None:
        """SAVEPOINT name; names may repeat, the newest counts. It does not fix the snapshot: the first query does."""
        transaction = self.transaction
        writes = claimed = 0
        if transaction is not None:
            writes, claimed = transaction.mark(), len(transaction.claimed)
        draft = self.draft.mark() if self.draft is not None else None
        deferred = self.constraints_deferred, len(self.deferred)
        ranges = tuple(transaction.ranges) if transaction is not None and not self.serializable else ()
        others = self._mark_participants(), None if self.serializable else ranges
        self.is_used = True
        self.savepoints.append(
            Savepoint(name, writes, self._settings.mark(), draft, self.read_only, *deferred, claimed, *others)
        )

    def release(self, name: str, *, ends_read_only: bool = True) -> int:
        """RELEASE SAVEPOINT name and all after it; returns how many are left. 3B001 where there is none."""
        place = self._find(name)
        savepoint = self.savepoints[place]
        del self.savepoints[place:]
        if not self.savepoints and self.transaction is not None:
            self.transaction.keep_no_undo()
        if ends_read_only:
            self._end_read_only(savepoint)
        return place

    def prepare_rollback_to(self, name: str) -> Iterator[None]:
        """What takes long of `rollback_to`, a part at a time. 3B001 where there is none."""
        writes = self.savepoints[self._find(name)].writes
        transaction = self.transaction
        if transaction is None:
            return
        while transaction.wrote_much_since(writes) and not transaction.rollback_to(writes, UNDONE_AT_ONCE):
            yield

    def rollback_to(self, name: str) -> int:
        """ROLLBACK TO SAVEPOINT name, which stays; returns how many there were before it. 3B001 where there is none."""
        place = self._find(name)
        savepoint = self.savepoints[place]
        transaction = self.transaction
        if transaction is not None:
            transaction.rollback_to(savepoint.writes)
            self._release_claims(savepoint.claimed_count)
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

    def _release_claims(self, count: int) -> None:
        """What was done since the first `count` claims has been undone."""
        transaction, claims = self.transaction, self._gateway.claims
        assert transaction is not None
        transaction.release_claims(count)
        if claims.queues:
            claims.weakened(transaction)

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
        """The transaction may write again, as before the savepoint behind which it was made READ ONLY."""
        if self.read_only != savepoint.read_only:
            self._allow_writes()
            self._settings.set("transaction_read_only", "off", local=True, in_transaction=True)

    # ── the end ────────────────────────────────────────────────────────────────────────────────────────────────────

    def commit(self, proposing: Callable[[], None], done: Done) -> bool:
        """End the transaction. True: it had nothing to order, and has ended. Otherwise `done` is called when the journal has decided.

        Args:
            proposing: called before the proposal goes out: from then on the transaction's fate is the journal's.

        Checks that were put off have been made (`check_deferred`).

        Raises:
            SqlError: 40001, a READ COMMITTED transaction is about to change the same, and this one is not one that waits.
        """
        transaction = self.transaction
        if transaction is not None and (self.temporary is not None or self.draft is not None):
            self._take_temporary(transaction)
        if transaction is None or not transaction.must_propose:
            if self.temporary is None or self.temporary.pour():
                self._end(True)
                return True
            proposing()
            self._done = done
            asyncio.get_running_loop().call_soon(self._pour_on)
            return False
        if not transaction.movable:
            self._give_way(transaction)
        proposing()
        if self.has_participants:
            for participant in self.participants:
                participant.proposing()
        if self._told_version != self._settings.version or self._told_catalog is not self.newest.catalog:
            self.testimony()
        self._done = done
        self._proposed_at = monotonic()
        self._gateway.propose(transaction, self._provenance, self._metadata, self._decided)
        return False

    def _take_temporary(self, transaction: Transaction) -> None:
        """What the transaction has done with temporary objects is no matter of the journal."""
        catalog = self.catalog
        if self.temporary is None:
            if catalog.temporary_schema is None:
                return
            self.temporary = TemporaryObjects(self._gateway.temporary)
            self._read_from(self._gateway.temporary)
        self.temporary.take(transaction, catalog)

    def _pour_on(self) -> None:
        """The transaction has committed, with many rows in temporary tables: others have their turn between them."""
        done = self._done
        assert done is not None
        if self.temporary is not None and not self.temporary.pour():
            asyncio.get_running_loop().call_soon(self._pour_on)
            return
        self._end(True)
        done(None)

    def _give_way(self, transaction: Transaction) -> None:
        try:
            transaction.claim_for_commit()
        except KeyIsBusy as busy:
            key = busy.key if isinstance(busy.key, bytes) else b""
            relation = busy.key if isinstance(busy.key, int) else 0
            outcome = Outcome.SCHEMA_CONFLICT if relation else Outcome.CONFLICT
            raise self._error(Verdict(outcome, key=key, relation=relation)) from None

    def check_deferred(self) -> Generator[object, None, None]:
        """Make the checks that were put off until COMMIT, against what has been committed by now; some between two yields.

        Raises:
            SqlError: 23503, 23505; 40001, the transaction has lost.
            KeyIsBusy: another transaction decides first. The checks are still to be made.
        """
        self.look_again()
        pending = self.deferred[:]
        try:
            yield from check_deferred(self.current(), self.context, self.deferred)
        except KeyIsBusy:
            self.deferred[:] = pending
            raise

    def testimony(self) -> tuple[Provenance, bytes]:
        """What the journal is told of this session with what it commits: who, and the client's metadata."""
        self._told_version, self._told_catalog = self._settings.version, self.newest.catalog
        self._provenance = self.context.provenance()
        self._metadata = (self._settings.get("boreal.metadata") or "").encode()
        return self._provenance, self._metadata

    def _decided(self, verdict: Verdict) -> None:
        done = self._done
        assert done is not None
        if verdict.outcome == 0:
            self._gateway.commits.observe(monotonic() - self._proposed_at)
            if self.temporary is not None:
                self._pour_on()
                return
            self._end(True)
            done(None)
        else:
            transaction = self.transaction
            self.may_begin_again = transaction is not None and transaction.movable and verdict.outcome in _TRANSIENT
            done(self._error(verdict))

    def _error(self, verdict: Verdict) -> SqlError:
        view, gateway, catalog = self._view, self._gateway, self.newest.catalog
        transaction = self.transaction
        txid = transaction.assigned_id if transaction is not None else 0
        lost = None
        if verdict.outcome == Outcome.CONFLICT:
            lost = lost_key(verdict.key, catalog, view.store, view.snapshot)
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
        """Forget the transaction."""
        self._end(False)

    def fail(self) -> bool:
        """A statement has failed, and the transaction with it: it waits for ROLLBACK. False: it was no block, or COMMIT has failed, so that
        it is over."""
        if self.status == "I" or self.is_committing:
            self._end(False)
            return False
        self.status = "E"
        if self.transaction is not None:
            # As in PostgreSQL, others go on at once with what this one cannot change any more. Behind a savepoint it still may.
            if not self.savepoints:
                self._release_claims(0)
            elif not self.transaction.wrote_much_since(
                self.savepoints[-1].writes
            ):  # else ROLLBACK TO does it, which gives way
                self.transaction.rollback_to(self.savepoints[-1].writes)
                self._release_claims(self.savepoints[-1].claimed_count)
        self._settings.rollback_to(self.savepoints[-1].settings if self.savepoints else 0)
        if self.has_participants:
            self._undo_participants(self.savepoints[-1].participants if self.savepoints else None)
        return True

    def _end(self, committed: bool) -> None:
        if self.has_ended:
            self.has_ended = (
                False  # COMMIT and ROLLBACK are counted; this ends what came after them in the same message: nothing
            )
        elif committed:
            self.counts.committed += 1
        else:
            self.counts.rolled_back += 1
        if self.temporary is not None and committed:
            let_go(self.temporary.keep(self.catalog))
        transaction, self.transaction = self.transaction, None
        if transaction is not None:
            if transaction.claimed:
                release_claims(self._gateway.claims, transaction)
            if transaction.bytes > LARGE_BYTES:
                Release(transaction)
        self.draft = None
        self._settings.end_transaction(committed=committed)
        if self.has_participants:
            self.has_participants = False
            for participant in self.participants:
                participant.ended(committed=committed)
        if self.status != "I" or self.is_used or self.implicit_several or self.deferred:
            self.status = "I"
            self.forget()
        self.ended(committed)

    def _end_alone(self, error: SqlError | None) -> None:
        if error is not None:
            self._end(False)

    def abandon(self) -> None:
        """The client has gone. A proposal that is under way is decided without it, and others wait for that."""
        self._done = self._end_alone
        transaction = self.transaction
        if transaction is None or not transaction.proposed:
            if transaction is not None:
                release_claims(self._gateway.claims, transaction)
            self.transaction = None
            self.draft = None
        if self.temporary is not None:
            let_go(self.temporary.close())
            self.temporary = None
