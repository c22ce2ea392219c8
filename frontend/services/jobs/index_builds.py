"""Online index builds: a node backfills the entries of existing rows in small batches, concurrently with writers.

    job ──▶ next rows, at the newest snapshot ──▶ index entries ──▶ COMMIT ──▶ next batch, possibly after a pause
                                                                      └─ a row has changed: retry with fewer rows

Writers maintain the index from the time the job is submitted (`frontend.sql.ddl.table_parts.index_jobs`). A batch
therefore only requires that its rows do not change between its snapshot and its COMMIT, and it adds their keys to its
read set (`ReadSet.keys`). This costs writers nothing: a writer that commits first aborts the batch, and the read set
never aborts a writer. Only the keys of a unique index can conflict in both directions, as they must. Every batch is a
short transaction, however long the whole build takes.

**Hot rows.** A row that is updated constantly would never be indexed. After a conflict, a batch of one row therefore
takes a row lock, and queues for it like a client's UPDATE.

**Which node builds.** A leader that serves SQL builds, because it has the shortest interval between snapshot and
COMMIT. Otherwise the holder of the job lease does (`journal.remote.sql_node_services`). If there is neither (the leader
is a witness), the job stalls, and any node takes it over after `GONE_SECONDS`. If two nodes do so,
their batches write the same job row and one of them is aborted. No batch is applied twice, and the aborted node leaves
the job to the other.

**Constraint validation** (ALTER TABLE ASYNC) is a job too. Writers enforce the constraint already, so it holds for good
if it holds at one snapshot. The node scans the whole table at that snapshot, and its batches only record progress.
Reading each batch at a new snapshot would be wrong: an UPDATE of the primary key can move a row behind the scan without
checking its foreign keys. The scan starts over after a restart, on another node, and after DDL on the tables.

**A table rewrite** runs in a session of its own (`frontend.session.commands.rewrite_jobs`). The batches here only
record its progress and its outcome.

**Failures.** Any error discards the batch, and a new transaction records it in the job. If that fails too, the job
releases its locks and its slot, and a later poll starts it again.

**Interruption.** A cancel request discards the running batch, even within a row. So does a poll which finds that the
job is obsolete, or that DDL is queued for the batch's locks on this node.

**Privileges.** Expressions are evaluated as the table's owner.

**Pacing.** A batch is limited in rows and bytes, its steps run with background pacing (`journal.pacing`), and its
COMMIT is small enough not to delay other commits.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator, Iterator
from functools import partial
from time import thread_time
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, cast

import msgspec

from frontend.errors import SqlError, truncated
from frontend.evaluation.context import plain_context
from frontend.locks.modes import DDL_SHARE
from frontend.locks.table import QUEUED_ROUND_TRIPS, SHARE, LockConflict, RemoteRequests
from frontend.services.node_leases import has_left, holder_in
from frontend.services.usage import Account, Usage
from frontend.sql.ddl.draft import CatalogDraft, IdentifierAllocator
from frontend.sql.ddl.table_parts import constraints, index_jobs, table_rewrite
from frontend.sql.executor.prefetching import prefetch_keys
from frontend.transaction.meter import Meter, MeteredScan
from frontend.transaction.transaction import Transaction
from frontend.transaction.write_buffer import DELETE, ENTRY_PUT, INSERT, UNIQUE_PUT, UPDATE
from journal.errors import NodeFatal, StatementFailed
from journal.event import Outcome, Provenance, Verdict
from storage import waiting
from storage.catalog.objects import Index, Role, Table
from storage.encoding import keys
from storage.encoding.rows import table_decoder
from storage.mvcc.index_jobs import (
    Job,
    Rewrite,
    StoredJob,
    all_jobs,
    decode_rewrite,
    encode_job,
    find_job,
    job_key,
    jobs_from,
)

if TYPE_CHECKING:
    from frontend.locks.table import LockTable
    from frontend.services.backend import Backend
    from frontend.services.committer import Committer
    from frontend.sql.ddl.environment import DdlEnvironment
    from storage.catalog.catalog import Catalog

ROWS_MAX = 1024
"""Maximum rows per batch. Adjudicating and applying a batch delays other commits by one or two milliseconds."""

BYTES_MAX = 256 << 10
CHUNK_ROWS = 128
"""Rows indexed in one step, between two yields."""

POLLED_MAX = 500
"""Maximum job records that one poll reads. The next poll continues after them."""

RUNNING_MAX = 8
GONE_SECONDS = 10.0
PENDING_SECONDS_MAX = 600.0
"""Time after which any node starts a pending job, because the node that submitted it may be down.

Write transactions that are still open in its region then fail with 40001.
"""

PROGRESS_SECONDS = 0.5
"""How often a validation or rewrite records its progress, which keeps other nodes from taking it over."""

QUEUED_SECONDS = 0.05
"""How long a pending job waits for its table lock per attempt. New writers queue behind it during that time."""

UNAVAILABLE_SECONDS = 0.5
"""Delay before the next attempt when the journal does not accept proposals."""

KEPT_US = 30 * 60 * 1_000_000
"""How long the outcome of a finished job is retained."""

SESSIONS_MAX = 20
"""How often a node starts the statement of a rewrite that keeps ending with one of `_TRANSIENT_ERRORS`."""

_TRANSIENT_ERRORS = ("08", "40001", "40003", "57P03", "72000")
_ERROR_FIELDS = ("hint", "schema", "table", "column", "datatype", "constraint")
_RETRYABLE_OUTCOMES = (Outcome.CONFLICT, Outcome.SCHEMA_CONFLICT, Outcome.TOO_OLD, Outcome.TOO_LARGE)

Steps = Generator[float | None, None, Any]
"""A generator that yields how long to wait: seconds, 0 for the next background slot, or None until it is woken."""

Entries = Callable[[list[Any], bytes], list[tuple[bytes, bytes, bool]]]
"""A function from (row, row key) to the row's index entries, each as (key, value, must be unique)."""

logger = logging.getLogger(__name__)


class _Environment(NamedTuple):
    """A minimal `DdlEnvironment` for use without a session."""

    transaction: Transaction
    draft: CatalogDraft
    context: Any


class _Validation(NamedTuple):
    """A running scan that validates a constraint.

    Attributes:
        versions: (OID, version) of the table, and of the referenced table for a foreign key.
        chunks: Yields the number of chunks of rows checked so far, with an empty batch.
    """

    versions: tuple[tuple[int, int], ...]
    reader: Transaction
    chunks: Iterator[tuple[int, object]]


class JobSession(Protocol):
    """A session that is running the statement of a rewrite job, or has failed with `error`."""

    error: SqlError | None

    def close(self) -> None:
        """End the session, if it is still open."""


class _Work:
    """The state of a job that this node is running."""

    def __init__(self, index: int) -> None:
        self.index = index
        self.steps: Steps
        self.step: _MeteredStep
        self.is_computing = False  # in `_advance`, so there is no proposal or lock request to withdraw
        self.meter = Meter()
        self.is_parked = False
        self.is_cancelled = False
        self.transaction: Transaction | None = None
        self.batch_rows_max = ROWS_MAX
        self.made_for: tuple[Table, Index] | None = None  # the table and index versions that `entries` was compiled for
        self.entries: Entries | None = None
        self.validation: _Validation | None = None
        self.session: JobSession | None = None
        self.session_count = 0

    def close_session(self) -> None:
        """End the session of a rewrite, if there is one."""
        session, self.session = self.session, None
        if session is not None:
            session.close()


class _MeteredStep(waiting.Job):
    """A step of a build, whose meter stops while it waits for a storage node."""

    __slots__ = ("_meter",)

    def __init__(
        self, meter: Meter, step: Callable[[], Any], done: Callable[[Any, BaseException | None], None]
    ) -> None:
        super().__init__(step, done)
        self._meter = meter

    def wait(self, pending: waiting.Pending) -> None:
        self._meter.stop()
        try:
            super().wait(pending)
        finally:
            self._meter.start(thread_time)


class IndexBuilds:
    """The runner of index builds, constraint validations and table rewrites on one node.

    Jobs are replicated rows, and every node with tables polls them. A new job is *pending*: the node that submitted it
    waits for its own open writers to end, and then starts it. From then on the leader runs the batches, as does the
    node that wrote the last one. Any node takes over a job that has not advanced for `GONE_SECONDS`
    (`PENDING_SECONDS_MAX` if it is pending, unless the submitter is a lost gateway of the node's region). The leader
    also deletes the rows of finished jobs after `KEPT_US`.
    """

    open_session: Callable[[Job, Rewrite], JobSession]
    """Set by the node, because sessions belong to a higher layer."""

    def __init__(
        self, node: Backend, committer: Committer, locks: LockTable, identifiers: IdentifierAllocator, usage: Usage
    ) -> None:
        self._node = node
        self._committer = committer
        self._locks = locks
        self._identifiers = identifiers
        self._usage = usage
        self.awaited: dict[int, int] = {}  # process ID of a session → OID of the index that it builds CONCURRENTLY
        self._works: dict[int, _Work] = {}  # by index OID
        # by index OID: (commit timestamp of the job row, monotonic time when first seen)
        self._seen: dict[int, tuple[int, float]] = {}
        self._poll_from = b""
        self._is_stopped = False

    @property
    def oldest_snapshot(self) -> int | None:
        """Return the oldest snapshot at which a job is still reading rows, or None if none is reading."""
        reading = [work.transaction for work in self._works.values() if not work.is_parked]
        reading += [work.validation.reader for work in self._works.values() if work.validation is not None]
        return min([transaction.snapshot for transaction in reading if transaction is not None], default=None)

    def find(self, index: int) -> StoredJob | None:
        """Return the latest job for the index with this OID, or None if there is none."""
        view = self._node.view
        return find_job(view.store, view.snapshot, index)

    def jobs(self) -> Iterator[StoredJob]:
        """Iterate over all stored jobs, including finished ones that are still retained."""
        view = self._node.view
        return all_jobs(view.store, view.snapshot)

    def poll(self) -> None:
        """Call `poll_job` for the next `POLLED_MAX` jobs. The node does this about once a second."""
        view = self._node.view
        jobs, self._poll_from = jobs_from(view.store, view.snapshot, self._poll_from, POLLED_MAX)
        for stored in jobs:
            self.poll_job(stored)

    def poll_job(self, stored: StoredJob) -> None:
        """Start the job if this node should run it, or delete its record if that has expired."""
        job, commit_ts = stored
        if job.is_over or self._is_dropped(job) or self._blocks_ddl(job):
            self._interrupt(job.index)
        if job.is_over:
            self._seen.pop(job.index, None)
            self._forget(job, commit_ts)
            return
        seen = self._seen.get(job.index)
        if seen is None or seen[0] != commit_ts:
            self._seen[job.index] = commit_ts, self._node.monotonic()
        if job.index not in self._works and len(self._works) < RUNNING_MAX and self._is_mine(job):
            self._begin(job.index)

    def cancel(self, index: int) -> None:
        """Cancel the job for the index with this OID, regardless of which node is running it."""
        self._interrupt(index)
        work = self._works.get(index) or self._begin(index)
        work.is_cancelled = True
        work.close_session()
        self._wake(work)

    def stop(self) -> None:
        """Discard the running batches and start no others. The jobs continue after a restart, or on another node."""
        self._is_stopped = True
        for index, work in list(self._works.items()):
            work.close_session()
            self._interrupt(index)

    def _interrupt(self, index: int) -> None:
        """Discard the batch that this node is computing for a job, if any. A single row can take arbitrarily long."""
        work = self._works.get(index)
        if work is not None and work.is_computing and not work.is_cancelled:
            work.step.cancel()
            work.steps.close()
            self._stepped(work, None, StopIteration())

    def _blocks_ddl(self, job: Job) -> bool:
        work = self._works.get(job.index)
        transaction = None if work is None else work.transaction
        return transaction is not None and any(oid in _locks_of(transaction).queues for oid in transaction.dependencies)

    def _is_dropped(self, job: Job) -> bool:
        if job.is_rewrite:  # Its statement reports that.
            return False
        catalog = self._node.view.catalogs.of(job.database)
        if catalog is None:
            return True
        found = catalog.objects.get(job.table if job.constraint else job.index)
        if isinstance(found, Table):
            return all(each.oid != job.constraint for each in found.constraints)
        return found is None

    def _is_mine(self, job: Job) -> bool:
        if job.node == self._node.node_id or (
            self._node.leads() and (not job.is_pending or has_left(self._node.view, job.node))
        ):
            return True
        seen = self._seen.get(job.index)
        seconds = 0 if seen is None else self._node.monotonic() - seen[1]
        if job.is_pending and seconds > GONE_SECONDS:
            # A node of the submitter's region waits for the same writers, so it need not wait for a dead one's lease.
            region = self._node.region
            name = holder_in(self._node.view, region.label, job.node)
            return seconds > PENDING_SECONDS_MAX or (name != "" and name not in region.links)
        return seconds > GONE_SECONDS

    def _forget(self, job: Job, commit_ts: int) -> None:
        view = self._node.view
        if not self._node.leads() or view.snapshot - commit_ts < KEPT_US:
            return
        transaction = self._transaction()
        transaction.takes_locks = False
        transaction.put(job.key, b"", DELETE)
        # a conflict means that there is a newer job
        self._committer.propose(transaction, self._provenance(job), b"", lambda _: None)

    # ── scheduling ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _begin(self, index: int) -> _Work:
        work = self._works[index] = _Work(index)
        work.steps = self._build(work)
        self._node.in_background(partial(self._step, work))
        return work

    def _step(self, work: _Work) -> None:
        if self._is_stopped or self._works.get(work.index) is not work:  # interrupted between two steps
            return
        work.is_parked = False
        work.meter.start(thread_time)
        work.step = _MeteredStep(work.meter, partial(next, work.steps), partial(self._stepped, work))
        work.step.resume()

    def _stepped(self, work: _Work, seconds: float | None, error: BaseException | None) -> None:
        work.meter.stop()
        if error is not None:
            del self._works[work.index]
            work.close_session()
            self._release_transaction(work)
            self._usage.close(work.meter)
            if isinstance(error, NodeFatal) or not isinstance(error, Exception):
                raise error
            if not isinstance(error, StopIteration):
                logger.error("the job with OID %d has stopped, and will be started again", work.index, exc_info=error)
        elif seconds is None:
            work.is_parked = True
        elif seconds:
            self._node.later(seconds, partial(self._step, work))
        else:
            self._node.in_background(partial(self._step, work))

    def _wake(self, work: _Work) -> None:
        if work.is_parked:
            work.is_parked = False
            self._node.in_background(partial(self._step, work))

    # ── building ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _build(self, work: _Work) -> Steps:
        """Run batches until the job ends or is no longer this node's responsibility."""
        failures: dict[StoredJob, Job] = {}  # A failure is void once REINDEX or another node has changed the record.
        while True:
            found = self.find(work.index)
            if found is None or found.job.is_over or not (work.is_cancelled or self._is_mine(found.job)):
                break
            job = found.job
            if work.transaction is None:
                work.transaction = self._transaction()
                work.transaction.meter = work.meter
                self._usage.open(work.meter, self._account(job))
            else:
                work.transaction.restart(self._node.view.snapshot)
            transaction = work.transaction
            try:
                work.is_computing = True
                try:
                    job = yield from self._advance(failures.get(found, job), transaction, work)
                finally:
                    work.is_computing = False
                if job.is_pending:
                    transaction.put(job_key(work.index, is_pending=True), b"", DELETE)
                after = b"" if job.is_over else job.after  # a key can be very long, and each poll reads the record
                stored = encode_job(msgspec.structs.replace(job, is_pending=False, after=after))
                transaction.put(job.key, stored, INSERT if job.is_pending else UPDATE)
                yield from _locks_of(transaction).confirming(transaction, partial(self._wake, work))
                verdict = yield from self._commit(transaction, job, work)
                if verdict.outcome == Outcome.TOO_LARGE and work.batch_rows_max == 1:
                    raise SqlError("54000", "transaction size limit exceeded", detail=verdict.reason or None)
            except LockConflict as busy:
                yield from (self._wait_briefly if job.is_pending else self._wait)(busy, work)
                continue
            except waiting.ReadFailed as error:
                logger.info("the job for %s is postponed: %s", job.name, error)
                work.validation = None
                self._release_transaction(work)
                yield UNAVAILABLE_SECONDS
                continue
            except Exception as error:  # unforeseen values fail the job, but must not stop the node
                if isinstance(error, NodeFatal) or found in failures:
                    raise
                failures = {found: _failed(found.job, error)}
                work.validation = None  # the ended scan must not pass for a successful one
                self._release_transaction(work)
                continue
            work.meter.end_transaction()
            if verdict.committed:
                work.batch_rows_max = min(2 * work.batch_rows_max, ROWS_MAX)
            elif verdict.outcome in _RETRYABLE_OUTCOMES:
                work.batch_rows_max = max(work.batch_rows_max // 4, 1)
                continue  # keep the locks for the retry
            else:
                logger.info("the job for %s is postponed: %s", job.name, verdict.reason or verdict.outcome.name)
            self._release_transaction(work)
            if not verdict.committed:
                yield UNAVAILABLE_SECONDS

    def _transaction(self) -> Transaction:
        view, next_id = self._node.view, self._node.next_transaction_id
        transaction = Transaction(view.store, view.snapshot, next_id, is_read_committed=True, lock_manager=self._locks)
        transaction.remote_requests = RemoteRequests(guards_all=True)  # Its index entries must fail no writer.
        return transaction

    def _release_transaction(self, work: _Work) -> None:
        if work.transaction is not None:
            _locks_of(work.transaction).release(work.transaction)
            work.transaction = None

    def _wait(self, busy: LockConflict, work: _Work) -> Steps:
        """Wait for a lock that another transaction holds.

        The batch releases its own locks first, so that it blocks no other transaction while it waits.
        """
        transaction = work.transaction
        assert transaction is not None
        row_locks = _locks_of(transaction)
        row_locks.release(transaction)
        waiter = row_locks.wait(busy, transaction, partial(self._wake, work))
        was_cancelled = work.is_cancelled  # Recording the cancellation needs locks too.
        while not waiter.is_granted and work.is_cancelled == was_cancelled:
            yield None
        if not waiter.is_granted:
            row_locks.cancel_wait(waiter)

    def _wait_briefly(self, busy: LockConflict, work: _Work) -> Steps:
        """Wait for a lock for at most `QUEUED_SECONDS`, and back off if it is not granted.

        Otherwise new writers would queue behind the job for as long as an open transaction lasts.
        """
        transaction = work.transaction
        assert transaction is not None
        row_locks = _locks_of(transaction)
        row_locks.release(transaction)
        waiter = row_locks.wait(busy, transaction, lambda: None)
        yield QUEUED_SECONDS + QUEUED_ROUND_TRIPS * row_locks.round_trip_seconds
        if not waiter.is_granted:
            row_locks.cancel_wait(waiter)
            self._release_transaction(work)
            yield UNAVAILABLE_SECONDS

    def _commit(self, transaction: Transaction, job: Job, work: _Work) -> Generator[float | None, None, Verdict]:
        decided: list[Verdict] = []

        def done(verdict: Verdict) -> None:
            decided.append(verdict)
            if verdict.committed:  # Sessions can see the batch before the next step runs, and must not meet its locks.
                _locks_of(transaction).release(transaction)
            self._wake(work)

        self._committer.propose(transaction, self._provenance(job), b"", done)
        while not decided:
            yield None
        return decided[0]

    def _account(self, job: Job) -> Account:
        _, role, command = self._provenance(job)
        catalog = self._node.view.catalogs.of(job.database)
        return Account(job.role, role, "" if catalog is None else catalog.database.name, command)

    def _provenance(self, job: Job) -> Provenance:
        role = self._node.view.catalogs.find(job.role)
        return self._node.node_id, role.name if isinstance(role, Role) else "", job.command

    def _advance(self, job: Job, transaction: Transaction, work: _Work) -> Generator[float, None, Job]:
        """Write the next batch into the transaction and return the updated job.

        The last batch also marks the index as valid. If `job` has failed, the batch only abandons the index.

        Raises:
            LockConflict: Another transaction holds a required lock, and the batch has nothing to commit yet.
        """
        node = self._node
        catalog = node.view.catalogs.of(job.database)
        if job.is_rewrite:
            return (yield from self._supervise(job, transaction, work))
        if job.constraint:
            return job if job.is_over else (yield from self._validate(job, catalog, transaction, work))
        index = catalog.objects.get(job.index) if catalog is not None else None
        if catalog is None or not isinstance(index, Index):
            return _failed(job, SqlError("42704", f'index "{job.name}" was dropped before it was complete'))
        if index.valid:  # a table rewrite has rebuilt the index
            return msgspec.structs.replace(job, status="completed", rows_done=job.rows_total)
        table = catalog.table(index.table)
        transaction.depend(((table.oid, table.version), (index.oid, index.version)))
        draft = CatalogDraft(catalog, transaction, self._identifiers)
        if work.is_cancelled:
            return _abandon_index(transaction, draft, index, msgspec.structs.replace(job, status="cancelled"))
        if job.is_over:
            return _abandon_index(transaction, draft, index, job)
        if job.is_pending:  # from this commit on every writer maintains the index
            _locks_of(transaction).require(table.oid, transaction, DDL_SHARE)
            draft.hold(table)
            draft.put(msgspec.structs.replace(index, immediate=True))
            return msgspec.structs.replace(job, storage=table.storage, index_id=index.index_id, node=0)
        environment = cast("DdlEnvironment", _Environment(transaction, draft, plain_context(catalog, table.owner)))
        is_done = table.storage != job.storage
        if not is_done:
            job, is_done = yield from self._backfill(environment, table, index, job, work)
        if is_done:
            draft.put(msgspec.structs.replace(index, valid=True))
        return msgspec.structs.replace(job, status="completed" if is_done else "processing", node=node.node_id)

    def _backfill(
        self, environment: DdlEnvironment, table: Table, index: Index, job: Job, work: _Work
    ) -> Generator[float, None, tuple[Job, bool]]:
        """Write the index entries of the next rows and return (updated job, whether the scan is complete)."""
        transaction, row_locks = environment.transaction, _locks_of(environment.transaction)
        entries_of = _entries_of(environment, table, index, work)
        decode = table_decoder(table.columns)
        low = keys.prefix(table.storage, 0)
        stored = transaction.store.scan(job.after or low, keys.successor(low), transaction.snapshot)
        scan = MeteredScan(stored, work.meter)
        last, count, rows_max = job.after, 0, work.batch_rows_max
        while not scan.done and count < rows_max and transaction.buffer.bytes < BYTES_MAX:
            pairs = scan.fetch(min(CHUNK_ROWS, rows_max - count))
            if transaction.store.is_remote:
                entries = (entry for key, value in pairs for entry, _, _ in entries_of(decode(value), key))
                prefetch_keys(transaction, list(_within_batch(entries)))
            for key, value in pairs:
                if key == job.after:
                    continue
                if transaction.buffer.bytes >= BYTES_MAX:
                    work.batch_rows_max = count  # the next batch should not fetch many more rows than fit
                    return _with_progress(job, last, count), False
                row = decode(value)
                try:
                    if rows_max == 1:  # earlier batches have conflicted
                        row_locks.require(key, transaction, SHARE)
                    for number, (entry, suffix, is_unique) in enumerate(entries_of(row, key), 1):
                        if not number % CHUNK_ROWS:  # A row can have any number of entries in an inverted index.
                            yield 0
                        there = transaction.get(entry)  # a writer that changed the row may have added the entry
                        if there is None:
                            transaction.put(entry, suffix, UNIQUE_PUT if is_unique else ENTRY_PUT)
                        elif there != suffix:
                            raise table_rewrite.not_unique(environment, table, index, row)
                except LockConflict:
                    if not count:
                        raise
                    return _with_progress(job, last, count), False
                transaction.reads.keys.append(key)
                last = key
                count += 1
            yield 0
        return _with_progress(job, last, count), scan.done

    def _supervise(self, job: Job, transaction: Transaction, work: _Work) -> Generator[float, None, Job]:
        """Let the statement of a rewrite run for `PROGRESS_SECONDS`, and return the updated job."""
        node, replace = self._node, msgspec.structs.replace
        if (stored := transaction.get(job.rewrite_key)) is None:  # It has committed, whatever its session was told.
            return replace(job, status="completed", rows_done=job.rows_total, message="", detail=None)
        rewrite, error = decode_rewrite(stored), work.session.error if work.session else None
        work.is_cancelled |= error is not None and error.sqlstate in ("57014", "57P01")
        if work.is_cancelled or job.is_over:
            draft = CatalogDraft(node.view.catalogs.first, transaction, self._identifiers)
            work.close_session()
            index_jobs.end_rewrite(transaction, draft, job, rewrite)
            return job if job.is_over else replace(job, status="cancelled")
        if job.status == "submitted" or job.node != node.node_id:  # Only the node that commits this starts a session.
            work.close_session()
            return replace(job, status="processing", node=node.node_id)
        if error is not None:
            if not error.sqlstate.startswith(_TRANSIENT_ERRORS) or work.session_count >= SESSIONS_MAX:
                raise error
            logger.info("the job for %s is postponed: %s", job.name, error)
            return replace(job, status="submitted")
        if work.session is None:
            work.session = self.open_session(job, rewrite)
            work.session_count += 1
        yield PROGRESS_SECONDS
        return replace(job, rows_done=sum([each.rows for each in rewrite.copies]))

    def _validate(
        self, job: Job, catalog: Catalog | None, transaction: Transaction, work: _Work
    ) -> Generator[float, None, Job]:
        """Check rows for `PROGRESS_SECONDS` and return the updated job. The last batch marks the constraint valid."""
        node = self._node
        table = catalog.objects.get(job.table) if catalog is not None else None
        found = [item for item in table.constraints if item.oid == job.constraint] if isinstance(table, Table) else []
        if catalog is None or not isinstance(table, Table) or not found:
            return _failed(job, SqlError("42704", f'a constraint of "{job.name}" was dropped before it was validated'))
        constraint = found[0]
        completed = msgspec.structs.replace(job, status="completed", rows_done=job.rows_total)
        if constraint.validated:
            return completed
        tables = [table, catalog.table(constraint.foreign_table)] if constraint.kind == "f" else [table]
        versions = tuple([(item.oid, item.version) for item in tables])
        if work.validation is None or work.validation.versions != versions:
            reader = Transaction(node.view.store, transaction.snapshot, node.next_transaction_id, meter=work.meter)
            environment = _Environment(
                reader, CatalogDraft(catalog, reader, self._identifiers), plain_context(catalog, table.owner)
            )
            chunks = table_rewrite.validate_constraint(
                cast("DdlEnvironment", environment), table, constraint, is_enforced=True
            )
            work.validation = _Validation(versions, reader, enumerate(chunks, 1))
        deadline = self._node.monotonic() + PROGRESS_SECONDS
        for count, _ in work.validation.chunks:
            if self._node.monotonic() > deadline:
                rows_done = min(count * table_rewrite.CHUNK_ROWS, job.rows_total)
                return msgspec.structs.replace(job, status="processing", rows_done=rows_done, node=node.node_id)
            yield 0
        transaction.depend(versions)
        draft = CatalogDraft(catalog, transaction, self._identifiers)
        draft.put(constraints.with_validated(table, constraint))
        draft.rely_on(tables[-1].oid)
        # Plans for the table stay correct, so its open writers need not fail. Other DDL conflicts on its record.
        transaction.catalog_changes = {constraint.oid}
        return completed


def _within_batch(entries: Iterator[bytes]) -> Iterator[bytes]:
    """Yield index keys until they fill a batch."""
    size = 0
    for entry in entries:
        yield entry
        if (size := size + len(entry)) >= BYTES_MAX:
            return


def _with_progress(job: Job, last: bytes, count: int) -> Job:
    return msgspec.structs.replace(job, after=last, rows_done=job.rows_done + count)


def _failed(job: Job, error: Exception) -> Job:
    if isinstance(error, StatementFailed):
        error = SqlError(error.sqlstate, str(error))
    elif not isinstance(error, SqlError):
        logger.error("the job for %s failed", job.name, exc_info=error)
        error = SqlError("XX000", f"{type(error).__name__}: {error}")
    message, detail = truncated(error.message), error.detail and truncated(error.detail)
    fields = tuple([(name, truncated(value)) for name in _ERROR_FIELDS if (value := getattr(error, name))])
    return msgspec.structs.replace(
        job, status="failed", sqlstate=error.sqlstate, message=message, detail=detail, error_fields=fields
    )


def _abandon_index(transaction: Transaction, draft: CatalogDraft, index: Index, job: Job) -> Job:
    """Drop the index of a plain CREATE INDEX. Any other remains invalid, and writers stop maintaining it."""
    if job.command == "CREATE INDEX" and not (index.parent or index.constraint):
        table = draft.catalog.table(index.table)
        _locks_of(transaction).require(table.oid, transaction, DDL_SHARE)
        others = tuple([oid for oid in table.indexes if oid != index.oid])
        draft.apply({table.oid: msgspec.structs.replace(table, indexes=others), index.oid: None})
    else:
        draft.put(msgspec.structs.replace(index, immediate=False))
    return job


def _entries_of(environment: DdlEnvironment, table: Table, index: Index, work: _Work) -> Entries:
    """Return the function that computes index entries, cached per version of the table and the index."""
    made_for = work.made_for
    if work.entries is None or made_for is None or made_for[0] is not table or made_for[1] is not index:
        work.entries = table_rewrite.writes_maker(environment, table, index)
        work.made_for = table, index
    return work.entries


def _locks_of(transaction: Transaction) -> LockTable:
    assert transaction.lock_manager is not None
    return transaction.lock_manager
