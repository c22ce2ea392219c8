"""COMMIT: from the last checks, through the proposal, to the verdict.

COMMIT of a transaction that has written submits a proposal. The verdict arrives once the event is durable and has been
applied to the storage view that this session reads, so a session always sees its own commits.

Hot path: `start` and `_decided`. Only a callback waits for the verdict.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from functools import partial
from random import random
from time import monotonic
from typing import TYPE_CHECKING

from msgspec.structs import replace

from frontend.errors import SqlError
from frontend.locks.table import NEW_KINDS, LockConflict
from frontend.services.transaction_registry import Registration
from frontend.session.state.clock import postgres_now
from frontend.settings.read_only import refused
from frontend.settings.settings import COMMIT_FAILURE_SHARE
from frontend.sql.ddl.stored.attributes import with_current_fields
from frontend.transaction.commit_errors import OC000, late_duplicate, refusal, resolve_conflict_key, verdict_error
from frontend.transaction.conflict_log import Conflict
from frontend.transaction.lock_requests import lock_for_commit
from frontend.transaction.messages import put_sequence_marks
from frontend.transaction.region_waits import COMMIT, TRANSACTION_ID, timed_as
from frontend.transaction.temporary import TemporaryObjects
from frontend.transaction.transaction import Transaction
from frontend.wire.internal_errors import as_sql_error
from journal.event import NO_PROVENANCE, Outcome, Proposal, Verdict, WriteKind
from storage import waiting
from storage.catalog.objects import Index, Table
from storage.encoding.sequence_marks import MARKS_KEY, with_mark

if TYPE_CHECKING:
    from frontend.services.node_state import Services
    from frontend.session.state.block_interfaces import Block
    from frontend.session.state.participants import Participants
    from frontend.session.state.transaction_modes import TransactionModes
    from frontend.settings.settings import Settings
    from journal.event import Provenance
    from storage.catalog.catalog import Catalog

_TRANSIENT = (Outcome.CONFLICT, Outcome.SCHEMA_CONFLICT, Outcome.TOO_OLD)

Done = Callable[[SqlError | None], None]
"""Callback for a decided COMMIT. It receives None if the transaction is durable and visible, or else the error."""


class SessionCommit:
    """Commits the transactions of one session, one at a time.

    Attributes:
        may_retry: The last COMMIT failed for a transient reason, so a retry may succeed.
        blocked_by: The lock that such a retry must wait for, or None.
        registration: The transaction's entry in the `TransactionRegistry`, once SQL has asked for its ID.
        sequence_marks: What the transaction has drawn from shared sequences (`storage.encoding.sequence_marks`). Like
            the values, they outlast ROLLBACK TO and retries. They are not in the write buffer, so that drawing a value
            does not make a transaction a writer.
    """

    __slots__ = (
        "_block", "_done", "_failure_share", "_services", "_metadata", "_metadata_catalog", "_metadata_version",
        "_modes", "_participants", "_proposed_at", "_provenance", "_settings", "blocked_by", "may_retry",
        "registration", "sequence_marks",
    )  # fmt: skip

    _done: Done  # set when a commit begins to wait

    def __init__(
        self, block: Block, services: Services, settings: Settings, modes: TransactionModes, participants: Participants
    ) -> None:
        self._block = block
        self._services = services
        self._settings = settings
        self._modes = modes
        self._participants = participants
        self.may_retry = False
        self.blocked_by: LockConflict | None = None
        self.registration: Registration | None = None
        self.sequence_marks = b""
        self._proposed_at = 0.0
        self._provenance: Provenance = NO_PROVENANCE
        self._metadata = b""
        self._failure_share = 0.0
        self._metadata_version = -1  # settings version that the three values above were read at
        self._metadata_catalog: Catalog | None = None  # catalog that the role name was read from

    def start(self, proposing: Callable[[], None], done: Done) -> bool:
        """Commit the transaction. Deferred constraints must already have been checked.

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
        block = self._block
        transaction = block.transaction
        if transaction is not None:
            if self._modes.is_rollback_only and (transaction.must_propose or block.draft is not None):
                raise refused("commit a change")
            if transaction.is_strict:
                transaction.check_commit()
            if block.temporary is not None or block.draft is not None:
                self._take_temporary(transaction)
            if block.is_used and self._commits_without_writes(transaction):
                proposing()
                self._done = done
                return False
        if transaction is None or not transaction.must_propose:
            if block.temporary is None or block.temporary.store_batch():
                block.end(True)
                return True
            proposing()
            self._done = done
            asyncio.get_running_loop().call_soon(self._apply_temporary_rows)
            return False
        if self._metadata_version != self._settings.version or self._metadata_catalog is not block.newest.catalog:
            self.metadata()
        if self._failure_share and block.draft is None and random() < self._failure_share:
            self.may_retry = False  # the client's retry code is under test, not the node's
            raise SqlError(
                "40001", OC000, detail=f"The commit failed on purpose, because {COMMIT_FAILURE_SHARE} is set."
            )
        must_confirm = not transaction.is_read_committed and self._lock_for_commit(transaction)
        proposing()
        if self._participants.are_enlisted:
            for participant in self._participants.members:
                participant.proposing()
        self._done = done
        self._proposed_at = monotonic()
        if must_confirm:
            self._propose_when_confirmed(transaction)
        else:
            self._services.committer.propose(transaction, self._provenance, self._metadata, self._decided)
        return False

    def register(self) -> int:
        """Return the transaction's ID for SQL. The first call waits for a commit, and must be made in a task.

        Raises:
            SqlError: The journal accepts no commits.
        """
        transaction = self._block.current()
        is_tracked = self._block.newest.catalog.database_oid in self._services.transactions.tracking_polls
        entry = self.start_registration(is_late=transaction.must_propose and not is_tracked)
        with timed_as(TRANSACTION_ID, self._block.meter.region_waits):
            waiting.wait(entry.decided)
        if entry.refusal is not None:
            self.registration = None
            if entry.refusal.outcome in (*_TRANSIENT, Outcome.UNKNOWN):
                raise SqlError("40001", "could not assign a transaction ID", hint="Retry the transaction.")
            raise refusal(entry.refusal)
        transaction.assigned_id = entry.txid
        return entry.txid

    def start_registration(self, *, is_late: bool) -> Registration:
        """Return the transaction's registration, which may not be decided yet. Start one if it has none."""
        if self.registration is None:
            self.registration = Registration(self._block.newest.catalog.database_oid if is_late else 0)
            self._block.is_used = True
            self._services.transactions.register(self.registration)
        return self.registration

    def unregister(self, done: Callable[[], object] | None = None, *, commits: bool = False) -> None:
        """End the transaction's registration, if it has one. The arguments are for `TransactionRegistry.remove`."""
        entry, self.registration = self.registration, None
        if entry is not None:
            self._services.transactions.remove(entry, done, commits=commits)

    def add_sequence_mark(self, mark: bytes) -> None:
        """Have the commit tell other nodes of a value that the transaction has drawn."""
        self.sequence_marks, self._block.is_used = with_mark(self.sequence_marks, mark), True

    def _commits_without_writes(self, transaction: Transaction) -> bool:
        """Add the marks and the registration to the commit. Return True if that is all, and it is now under way."""
        entry = self.registration
        has_id = entry is not None and entry.txid != 0 and entry.txid == transaction.assigned_id
        if self.sequence_marks and (transaction.must_propose or has_id):
            put_sequence_marks(transaction, self.sequence_marks)
        if entry is not None and self._commits_only_registration(entry, transaction):
            return True
        if not self.sequence_marks or transaction.must_propose:
            return False

        # A transaction without writes cannot conflict, so its reads and its snapshot stay out of the proposal.
        backend, write = self._services.backend, (MARKS_KEY, self.sequence_marks, int(WriteKind.UNCHECKED))
        transaction.proposed, self._proposed_at = True, monotonic()
        backend.journal.propose(Proposal(backend.next_transaction_id(), backend.view.snapshot, [write]), self._decided)
        return True

    def _commits_only_registration(self, entry: Registration, transaction: Transaction) -> bool:
        """Make the commit end the registration. Return True if it has no other writes, and is now under way."""
        if entry.late_in and entry.txid and transaction.buffer.write_only is None:
            transaction.assigned_id = entry.txid  # A reader has registered it, and it has not asked for its ID.
        if entry.txid != transaction.assigned_id or not entry.txid:
            if not entry.late_in:  # The wait for the ID was canceled. A late writer stays listed until it has ended.
                self.unregister()
        elif not transaction.must_propose:
            self.unregister(self._apply_temporary_rows, commits=True)
            return True
        elif not self._services.transactions.add_to_commit(entry, transaction):
            self.may_retry = False
            raise self.error_for(Verdict(Outcome.GIVEN_UP))
        return False

    def _take_temporary(self, transaction: Transaction) -> None:
        """Move changes to temporary objects out of the transaction, because they are not journaled."""
        block = self._block
        catalog = block.catalog
        if block.temporary is None:
            if catalog.temporary_schema is None:
                return
            block.temporary = TemporaryObjects(self._services.temporary, with_current_fields)
            block.read_from(self._services.temporary)
        block.temporary.take(transaction, catalog)

    def _apply_temporary_rows(self) -> None:
        """Apply committed temporary-table rows, one batch per event loop iteration, then end the transaction."""
        block = self._block
        if block.temporary is not None and not block.temporary.store_batch():
            asyncio.get_running_loop().call_soon(self._apply_temporary_rows)
            return
        block.end(True)
        self._done(None)

    def _lock_for_commit(self, transaction: Transaction) -> bool:
        """Lock the rows of an optimistic transaction, and return whether that needs an answer of another node."""
        self.blocked_by = None
        try:
            lock_for_commit(transaction)
        except LockConflict as busy:
            if self._may_have_lost_to_job(transaction, _verdict_of(busy)):
                self.blocked_by = LockConflict(busy.key, busy.strength)
                return True  # Only a verdict leads to a retry.
            raise self.error_for(_verdict_of(busy)) from None
        return transaction.remote_requests is not None

    def _propose_when_confirmed(self, transaction: Transaction) -> None:
        busy, self.blocked_by = self.blocked_by, None

        def resume() -> None:
            try:
                for _ in steps:
                    return  # until the other nodes answer
                self._services.committer.propose(transaction, self._provenance, self._metadata, self._decided)
            except LockConflict as refused:
                asyncio.get_running_loop().call_soon(self._decided, _verdict_of(refused), refused)  # not within `start`
            except Exception as error:
                self._rejected(None, error)

        def confirming() -> Iterator[None]:
            assert transaction.lock_manager is not None
            if busy is not None:
                raise busy
            yield from transaction.lock_manager.confirming(transaction, resume)

        transaction.proposed = True  # the COMMIT goes on even if the client disconnects
        steps = confirming()
        resume()

    def metadata(self) -> tuple[Provenance, bytes]:
        """Return the provenance and client metadata (`boreal.metadata`) for this session's proposals."""
        self._metadata_version, self._metadata_catalog = self._settings.version, self._block.newest.catalog
        self._provenance = self._block.session.context.provenance()
        self._metadata = (self._settings.get("boreal.metadata") or "").encode()
        self._failure_share = float(self._settings.get(COMMIT_FAILURE_SHARE) or 0)
        return self._provenance, self._metadata

    def _decided(self, verdict: Verdict, busy: LockConflict | None = None) -> None:
        block = self._block
        if verdict.outcome == 0:
            self._services.committer.commits.observe(monotonic() - self._proposed_at)
            if block.temporary is not None:
                self._apply_temporary_rows()
                return
            block.end(True)
            self._done(None)
        else:
            transaction = block.transaction
            if self.registration is not None:
                self.registration.may_commit = verdict.outcome == Outcome.UNKNOWN
                if verdict.relation == self.registration.ticket:
                    verdict = Verdict(Outcome.GIVEN_UP)
            self.may_retry = (
                transaction is not None
                and verdict.outcome in _TRANSIENT
                and (transaction.is_read_committed or self._may_have_lost_to_job(transaction, verdict))
            )
            self.blocked_by = busy and LockConflict(busy.key, busy.strength)  # The traceback would keep the writes.
            waiting.start(partial(self.error_for, verdict), self._rejected)  # it may read the conflicting row

    def _may_have_lost_to_job(self, transaction: Transaction, verdict: Verdict) -> bool:
        """Check whether a statement outside BEGIN has used a table that an index build or a validation may work on.

        Its client expects no conflict, because it has no concurrent transaction. A needless retry is still correct.
        """
        if transaction.is_strict or self._block.state.in_block:
            return False
        catalog = self._block.snapshot_catalog
        is_about_schema = verdict.outcome == Outcome.SCHEMA_CONFLICT or bool(transaction.catalog_changes)
        for each in map(catalog.objects.get, {*transaction.dependencies, *transaction.catalog_changes}):
            table = catalog.table(each.table) if isinstance(each, Index) else each
            if isinstance(table, Table) and (
                not all(index.valid for index in catalog.indexes_of(table))
                or (is_about_schema and not all(constraint.validated for constraint in table.constraints))
            ):
                return True
        return False

    def _rejected(self, error: SqlError | None, failure: BaseException | None) -> None:
        """Report a failed COMMIT, even if building its error has failed too. Only that releases its locks."""
        if self._block.transaction is not None:
            self._block.transaction.proposed = False  # A connection that is closing must not wait for the verdict.
        if failure is not None:
            error = as_sql_error(failure, self._block.session.context.backend_pid)
        self._done(error)

    def error_for(self, verdict: Verdict) -> SqlError:
        """Return the client's error for a rejection, and record a conflict in the conflict log."""
        block = self._block
        view, services, catalog = self._services.view, self._services, block.newest.catalog
        transaction = block.transaction
        txid = transaction.assigned_id if transaction is not None else 0
        writes, began = (transaction.writes, transaction.snapshot) if transaction is not None else ({}, 0)
        for lock in transaction.schema_checks.locks if transaction is not None and transaction.schema_checks else ():
            if lock.dependency == verdict.relation:
                verdict = replace(verdict, relation=lock.oid)
        lost = None
        if verdict.outcome == Outcome.CONFLICT:
            lost = resolve_conflict_key(verdict.key, catalog, view.store, view.snapshot, writes, began)
        if verdict.outcome in (Outcome.CONFLICT, Outcome.SCHEMA_CONFLICT):
            relation = lost.table.oid if lost is not None and lost.table is not None else max(verdict.relation, 0)
            isolation = self._settings.get("transaction_isolation") or ""
            seen = postgres_now(), view.snapshot
            conflict = Conflict(
                *seen, catalog.database_oid, relation, lost, isolation, txid, self._provenance, verdict.winner
            )
            services.committer.conflicts.note(conflict)
        duplicate = None
        if lost is not None and transaction is not None and self._is_duplicate(transaction, verdict.key):
            duplicate = late_duplicate(lost, verdict.key, block.session.context)
        return duplicate or verdict_error(verdict, catalog, lost, block.session.context, txid)

    def _is_duplicate(self, transaction: Transaction, key: bytes) -> bool:
        """Check whether a conflict on a key shows that the transaction's INSERT would have failed on one server.

        While a link is missing, the other transaction may as well have been one that this one should have waited for.
        """
        locks = self._services.cluster_locks
        age_seconds = (postgres_now() - self._block.session.context.transaction_timestamp) / 1e6
        return locks is not None and _is_unguarded_insert(transaction, key) and locks.has_reached_all_nodes(age_seconds)

    def abandon(self) -> None:
        """Make a pending commit end its transaction without a reply, because the client has disconnected."""
        self._done = self._end_abandoned

    def _end_abandoned(self, error: SqlError | None) -> None:
        if error is not None:
            self._block.end(False)


class RegionCommit(SessionCommit):
    """The commits of a session in a cluster with several regions, which count as waits for those."""

    __slots__ = ()

    def start(self, proposing: Callable[[], None], done: Done) -> bool:
        """Commit the transaction as `SessionCommit.start` does, and time the wait for `done`."""
        waits = self._block.meter.region_waits
        assert waits is not None
        return super().start(proposing, waits.timed(COMMIT, done))


def _is_unguarded_insert(transaction: Transaction, key: bytes) -> bool:
    """Check whether a READ COMMITTED transaction has inserted a key, and would have failed if it had existed."""
    requests, written = transaction.remote_requests, transaction.writes.get(key)
    is_guarded = requests is not None and key in requests.guarded
    return transaction.is_read_committed and written is not None and written[1] in NEW_KINDS and not is_guarded


def _verdict_of(busy: LockConflict) -> Verdict:
    """Return the verdict that an optimistic transaction gets if it needs a lock that another transaction holds."""
    if isinstance(busy.key, int):
        return Verdict(Outcome.SCHEMA_CONFLICT, relation=busy.key)
    return Verdict(Outcome.CONFLICT, key=busy.key)
