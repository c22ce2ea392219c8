"""Indexes that are built beside writers: a node enters the rows that were there before, some hundred at a time.

    job ──▶ rows behind the last batch, at the newest snapshot ──▶ their entries ──▶ COMMIT ──▶ the next batch, at once or after a pause
                                                                                       └─ a row has been changed meanwhile: again, with fewer rows

Writers have kept the index's entries since the job was submitted (`frontend.sql.ddl.index_jobs`). So a batch relies on nothing but that nobody changes its rows between its
snapshot and its COMMIT: the keys of these rows are among what it has read (`Transaction.reads`). That costs others nothing: if they are faster, the batch loses, and they never do because of it.
Only the keys of a unique index are checked both ways, as they have to be. No batch is older than a moment, however long the whole takes.

**A row that is changed all the time** would never be entered. When a batch of one row has lost, the next one claims the row, stands in line for it as a client's UPDATE does, and has its turn.

**Who builds.** The leader: it orders the transactions of all nodes, so that nobody else's batch is as short a way from its snapshot to its COMMIT. Where the leader does not (a witness has no
tables, an older release knows no jobs), a job stands still, and after `GONE_SECONDS` any node takes it up. Should two do so, each batch of theirs writes the same row, and one of them is refused:
nothing happens twice, and who was refused leaves the job to the other.

**Manners.** A batch is bounded in rows and bytes, its steps are work at leisure (`journal.pacing`), and so is its COMMIT small enough to hold up nobody's.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, cast

import msgspec

from frontend.errors import SqlError
from frontend.evaluation.context import plain_context
from frontend.sql.ddl import table_rewrite
from frontend.sql.ddl.draft import CatalogDraft, IdentifierAllocator
from frontend.transaction.locks import SHARE, KeyIsBusy
from frontend.transaction.locks import UPDATE as EXCLUSIVE
from frontend.transaction.transaction import DELETE, ENTRY_PUT, INSERT, UNIQUE_PUT, UPDATE, Transaction
from journal.errors import NodeFatal
from journal.event import Outcome, Provenance, Verdict
from storage.catalog.objects import Index, Role, Table
from storage.encoding import keys
from storage.encoding.rows import table_decoder
from storage.mvcc.index_jobs import Job, StoredJob, all_jobs, encode_job, find_job, job_key

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment
    from frontend.transaction.locks import Claims
    from storage.view import View

ROWS_MAX = 1024
"""Of a batch. Judging and applying it takes a millisecond or two, in which nobody else commits."""

BYTES_MAX = 256 << 10
CHUNK_ROWS = 128
"""Entered in one step."""

RUNNING_MAX = 8
GONE_SECONDS = 10.0
PENDING_SECONDS_MAX = 600.0
"""After that any node starts a pending job, since its own node may be gone. Writers that are still open there get 40001."""

QUEUED_SECONDS = 0.05
"""How long a pending job queues for its table at a time. New writers wait behind it meanwhile."""

UNAVAILABLE_SECONDS = 0.5
"""Before the next try, where the journal takes nothing."""

KEPT_US = 30 * 60 * 1_000_000
"""For so long it is told what has become of a job."""

_LOST = (Outcome.CONFLICT, Outcome.SCHEMA_CONFLICT, Outcome.TOO_OLD)

Steps = Generator[float | None, None, Any]
"""Yields how many seconds it waits, 0: until there is time; None: until it is woken."""

Entries = Callable[[list[Any], bytes], list[tuple[bytes, bytes, bool]]]
"""(row, its key) → key, value, and whether it must be unique, of each entry."""

logger = logging.getLogger(__name__)


class Node(Protocol):
    """What the work needs of the gateway."""

    view: View
    claims: Claims
    identifiers: IdentifierAllocator
    node_id: int
    next_transaction_id: Callable[[], int]

    def propose(
        self, transaction: Transaction, provenance: Provenance, metadata: bytes, callback: Callable[[Verdict], None]
    ) -> None:
        """Submit a transaction."""


class _Environment(NamedTuple):
    """A `DdlEnvironment` where there is no session."""

    transaction: Transaction
    draft: CatalogDraft
    context: Any


class _Work:
    """A job that this node works on."""

    __slots__ = ("batch_rows_max", "entries", "index", "is_cancelled", "is_parked", "made_for", "steps", "transaction")

    def __init__(self, index: int) -> None:
        self.index = index
        self.steps: Steps
        self.is_parked = False
        self.is_cancelled = False
        self.transaction: Transaction | None = None
        self.batch_rows_max = ROWS_MAX
        self.made_for: tuple[Table, Index] | None = None  # what `entries` was made for
        self.entries: Entries | None = None


class IndexBuilds:
    """Of one node.

    Args:
        monotonic: seconds.

    Attributes:
        leads: whether this node is the leader.
        at_leisure: calls a function when there is time; later: after some seconds.
    """

    def __init__(self, node: Node, monotonic: Callable[[], float]) -> None:
        self._node = node
        self._monotonic = monotonic
        self._works: dict[int, _Work] = {}  # by the index's OID
        self._seen: dict[int, tuple[int, float]] = {}  # when a job was written last, and when that was noticed
        self.leads: Callable[[], bool] = lambda: True
        self.at_leisure: Callable[[Callable[[], None]], object] = _soon
        self.later: Callable[[float, Callable[[], None]], object] = _later

    @property
    def oldest_snapshot(self) -> int | None:
        """What a batch still reads at. One that waits has nothing more to read."""
        reading = [work.transaction for work in self._works.values() if not work.is_parked]
        return min([transaction.snapshot for transaction in reading if transaction is not None], default=None)

    def find(self, index: int) -> StoredJob | None:
        """The latest job of an index."""
        view = self._node.view
        return find_job(view.store, view.snapshot, index)

    def jobs(self) -> Iterator[StoredJob]:
        """All that are known."""
        view = self._node.view
        return all_jobs(view.store, view.snapshot)

    def look(self) -> None:
        """Begin with what there is to do. Called about once a second, and by who waits for a job."""
        for job, commit_ts in list(self.jobs()):
            seen = self._seen.get(job.index)
            if seen is None or seen[0] != commit_ts:
                self._seen[job.index] = commit_ts, self._monotonic()
            if job.index in self._works:
                continue
            if job.is_over:
                self._forget(job, commit_ts)
            elif len(self._works) < RUNNING_MAX and self._is_mine(job):
                self._begin(job.index)

    def cancel(self, index: int) -> None:
        """End the job of an index, whoever works on it."""
        work = self._works.get(index) or self._begin(index)
        work.is_cancelled = True
        self._wake(work)

    def _is_mine(self, job: Job) -> bool:
        if job.node == self._node.node_id or (self.leads() and not job.is_pending):
            return True
        seen = self._seen.get(job.index)
        return seen is not None and self._monotonic() - seen[1] > (
            PENDING_SECONDS_MAX if job.is_pending else GONE_SECONDS
        )

    def _forget(self, job: Job, commit_ts: int) -> None:
        view = self._node.view
        if not self.leads() or view.snapshot - commit_ts < KEPT_US:
            return
        transaction = self._transaction()
        transaction.patient = False
        transaction.put(job_key(job.index), b"", DELETE)
        self._seen.pop(job.index, None)
        self._node.propose(transaction, self._provenance(job), b"", lambda _: None)  # refused: there is a newer job

    # ── steps ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _begin(self, index: int) -> _Work:
        work = self._works[index] = _Work(index)
        work.steps = self._build(work)
        self.at_leisure(partial(self._step, work))
        return work

    def _step(self, work: _Work) -> None:
        work.is_parked = False
        try:
            seconds = next(work.steps)
        except StopIteration:
            del self._works[work.index]
            return
        if seconds is None:
            work.is_parked = True
        elif seconds:
            self.later(seconds, partial(self._step, work))
        else:
            self.at_leisure(partial(self._step, work))

    def _wake(self, work: _Work) -> None:
        if work.is_parked:
            work.is_parked = False
            self.at_leisure(partial(self._step, work))

    # ── the work ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _build(self, work: _Work) -> Steps:
        """One batch after the other, as long as the job is this node's."""
        while True:
            found = self.find(work.index)
            if found is None or found.job.is_over or not (work.is_cancelled or self._is_mine(found.job)):
                break
            job = found.job
            if work.transaction is None:
                work.transaction = self._transaction()
            else:
                work.transaction.begin_again(self._node.view.snapshot)
            transaction = work.transaction
            try:
                job = yield from self._advance(job, transaction, work)
                if job.is_pending:
                    transaction.put(job_key(work.index, is_pending=True), b"", DELETE)
                stored = encode_job(msgspec.structs.replace(job, is_pending=False))
                transaction.put(job_key(work.index), stored, INSERT if job.is_pending else UPDATE)
            except KeyIsBusy as busy:
                yield from (self._wait_briefly if job.is_pending else self._wait)(busy, work)
                continue
            verdict = yield from self._commit(transaction, job, work)
            if verdict.committed:
                work.batch_rows_max = min(2 * work.batch_rows_max, ROWS_MAX)
            elif verdict.outcome in _LOST:
                work.batch_rows_max = max(work.batch_rows_max // 4, 1)
                continue  # with what has been claimed
            else:
                logger.info("the index %s is built later: %s", job.name, verdict.reason or verdict.outcome.name)
            self._let_go(work)
            if not verdict.committed:
                yield UNAVAILABLE_SECONDS
        self._let_go(work)

    def _transaction(self) -> Transaction:
        node = self._node
        view = node.view
        return Transaction(view.store, view.snapshot, node.next_transaction_id, movable=True, claims=node.claims)

    def _let_go(self, work: _Work) -> None:
        if work.transaction is not None:
            self._node.claims.release(work.transaction)
            work.transaction = None

    def _wait(self, busy: KeyIsBusy, work: _Work) -> Steps:
        """Stand in line for what another transaction of this node has. Nobody waits for this one meanwhile."""
        claims, transaction = self._node.claims, work.transaction
        assert transaction is not None
        claims.release(transaction)
        waiter = claims.wait(busy, transaction, partial(self._wake, work))
        while not (waiter.is_granted or work.is_cancelled):
            yield None
        if not waiter.is_granted:
            claims.leave(waiter)

    def _wait_briefly(self, busy: KeyIsBusy, work: _Work) -> Steps:
        """Queue for a moment only, so that new writers do not wait for as long as an open transaction lasts."""
        claims, transaction = self._node.claims, work.transaction
        assert transaction is not None
        claims.release(transaction)
        waiter = claims.wait(busy, transaction, lambda: None)
        yield QUEUED_SECONDS
        if not waiter.is_granted:
            claims.leave(waiter)
            self._let_go(work)
            yield UNAVAILABLE_SECONDS

    def _commit(self, transaction: Transaction, job: Job, work: _Work) -> Generator[float | None, None, Verdict]:
        decided: list[Verdict] = []

        def done(verdict: Verdict) -> None:
            decided.append(verdict)
            self._wake(work)

        self._node.propose(transaction, self._provenance(job), b"", done)
        while not decided:
            yield None
        return decided[0]

    def _provenance(self, job: Job) -> Provenance:
        role = self._node.view.catalogs.find(job.role)
        return self._node.node_id, role.name if isinstance(role, Role) else "", job.command

    def _advance(self, job: Job, transaction: Transaction, work: _Work) -> Generator[float, None, Job]:
        """Write the next batch into the transaction, and with the last one that the index is valid. Returns what is to be known of the job.

        Raises:
            KeyIsBusy: another transaction of this node decides first, and there is nothing to commit before.
        """
        node = self._node
        catalog = node.view.catalogs.of(job.database)
        index = catalog.objects.get(job.index) if catalog is not None else None
        if catalog is None or not isinstance(index, Index):
            return _failed(job, SqlError("42704", f'index "{job.name}" was dropped before it was complete'))
        if index.valid:  # it was written anew, with its table
            return msgspec.structs.replace(job, status="completed", rows_done=job.rows_total)
        table = catalog.table(index.table)
        transaction.depend(((table.oid, table.version), (index.oid, index.version)))
        draft = CatalogDraft(catalog, transaction, node.identifiers)
        if work.is_cancelled:
            return _given_up(draft, index, msgspec.structs.replace(job, status="cancelled"))
        if job.is_pending:  # from this commit on every writer maintains the index
            node.claims.require(table.oid, transaction, EXCLUSIVE)
            draft.hold(table)
            draft.put(msgspec.structs.replace(index, immediate=True))
            return msgspec.structs.replace(job, storage=table.storage, index_id=index.index_id, node=0)
        environment = cast("DdlEnvironment", _Environment(transaction, draft, plain_context(catalog)))
        is_done = table.storage != job.storage
        if not is_done:
            try:
                job, is_done = yield from self._enter(environment, table, index, job, work)
            except SqlError as error:
                return _given_up(draft, index, _failed(job, error))
            except (KeyIsBusy, NodeFatal):
                raise
            except (
                Exception
            ) as error:  # values that nobody has thought of: the index is not built, and all else goes on
                logger.exception("the index %s cannot be built", job.name)
                return _given_up(draft, index, _failed(job, SqlError("XX000", f"{type(error).__name__}: {error}")))
        if is_done:
            draft.put(msgspec.structs.replace(index, valid=True))
        return msgspec.structs.replace(job, status="completed" if is_done else "processing", node=node.node_id)

    def _enter(
        self, environment: DdlEnvironment, table: Table, index: Index, job: Job, work: _Work
    ) -> Generator[float, None, tuple[Job, bool]]:
        """The entries of the rows that follow. Returns how far the job is then, and whether that was all."""
        transaction, claims = environment.transaction, self._node.claims
        entries_of = _entries_of(environment, table, index, work)
        decode = table_decoder(table.columns)
        low = keys.prefix(table.storage, 0)
        scan = transaction.store.scan(job.after or low, keys.successor(low), transaction.snapshot)
        last, count, rows_max = job.after, 0, work.batch_rows_max
        while not scan.done and count < rows_max and transaction.bytes < BYTES_MAX:
            for key, value in scan.fetch(min(CHUNK_ROWS, rows_max - count)):
                if key == job.after:
                    continue
                row = decode(value)
                try:
                    if rows_max == 1:  # it has lost before
                        claims.require(key, transaction, SHARE)
                    for entry, suffix, is_unique in entries_of(row, key):
                        there = transaction.get(entry)  # since a writer may have changed the row
                        if there is None:
                            transaction.put(entry, suffix, UNIQUE_PUT if is_unique else ENTRY_PUT)
                        elif there != suffix:
                            raise table_rewrite.not_unique(environment, table, index, row)
                except KeyIsBusy:
                    if not count:
                        raise
                    return _entered(job, last, count), False
                transaction.reads.append(key)
                last = key
                count += 1
            yield 0
        return _entered(job, last, count), scan.done


def _entered(job: Job, last: bytes, count: int) -> Job:
    return msgspec.structs.replace(job, after=last, rows_done=job.rows_done + count)


def _failed(job: Job, error: SqlError) -> Job:
    return msgspec.structs.replace(
        job, status="failed", sqlstate=error.sqlstate, message=error.message, detail=error.detail
    )


def _given_up(draft: CatalogDraft, index: Index, job: Job) -> Job:
    """Writers keep the index no more. It is there, and not valid, until somebody drops it or has it built again."""
    draft.put(msgspec.structs.replace(index, immediate=False))
    return job


def _entries_of(environment: DdlEnvironment, table: Table, index: Index, work: _Work) -> Entries:
    """Made once for a version of the table."""
    made_for = work.made_for
    if work.entries is None or made_for is None or made_for[0] is not table or made_for[1] is not index:
        work.entries = table_rewrite.entries_maker(environment, table, index)
        work.made_for = table, index
    return work.entries


def _soon(step: Callable[[], None]) -> None:
    asyncio.get_running_loop().call_soon(step)


def _later(seconds: float, step: Callable[[], None]) -> None:
    asyncio.get_running_loop().call_later(seconds, step)
