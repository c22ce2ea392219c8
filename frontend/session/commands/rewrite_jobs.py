"""Table rewrites that do not fit into one transaction: a job repeats the statement, and commits its rows in batches.

    client's session   statement ──too large──▶ ROLLBACK, submit a job ──▶ wait
    job's session      statement: lock ──▶ reserve storage ──▶ copy ──▶ check constraints ──▶ COMMIT
                                                 └────────────┴─ small transactions of their own

The statement is still one READ COMMITTED transaction, with the usual locks and conflict checks, so it cannot lose a
write. Only the new rows bypass it. They go to a storage id that no table has until that transaction commits.

A crash releases the locks. The next session therefore reads the copied rows again, and continues after them only if
they have the recorded digest. Every transaction here writes the job's `Rewrite` record, so none can commit after the
job has been canceled, or concurrently with that of another node.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from hashlib import blake2b
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from frontend.errors import SqlError, unsupported
from frontend.evaluation.ddl_report import DdlReport
from frontend.offload.tasks import Signal
from frontend.services.plans.plan_cache import NO_ARGUMENTS
from frontend.session.commands.audit import note_ddl
from frontend.session.commands.concurrent_index import until_over
from frontend.session.commands.ddl import SessionEnvironment, execute_ddl
from frontend.session.commands.event_triggers import EventTriggers
from frontend.sql.ddl.draft import CatalogDraft
from frontend.sql.ddl.table_parts import index_jobs
from frontend.sql.ddl.table_parts.table_rewrite import CHUNK_ROWS
from frontend.sql.parser import ast
from frontend.transaction.commit_errors import verdict_error
from frontend.transaction.meter import MeteredScan
from frontend.transaction.schema_checks import row_range
from frontend.transaction.transaction import Transaction
from frontend.transaction.write_buffer import UPDATE
from journal.event import Outcome, Verdict
from storage import waiting
from storage.catalog.objects import Database, Index, Relation, Role, Sequence, Table
from storage.encoding import keys
from storage.mvcc.index_jobs import CopiedRows, Job, Rewrite, decode_rewrite, encode_job

if TYPE_CHECKING:
    from frontend.session.state.client import Client
    from frontend.sql.ddl.environment import Batch

BATCH_BYTES = 192 << 10
CHUNK_BYTES = 64 << 10


def target_of(client: Client, node: ast.Statement) -> ast.RelationName | None:
    """Return the table or index of a statement that is about to run, or None if a job could not repeat it."""
    block, services = client.block, client.services
    if services.backend.remote is None or services.options.profile.is_strict or client.context.is_rollback_only:
        return None
    if not block.statement.is_alone or block.temporary is not None:  # Temporary objects can hide other names.
        return None
    match node:
        case (
            ast.AlterTable(asynchronous=False)
            | ast.CreateIndex(concurrently=False, asynchronous=False)
            | ast.Reindex(concurrently=False)
            | ast.Cluster()
        ):
            return node.relation
        case ast.Vacuum(targets=[target], analyze_only=False):
            return target.relation
    return None


def submit_and_wait(client: Client, target: ast.RelationName, sql: str, command: str) -> Generator[Signal]:
    """Roll back a statement that has proved too large, and have a job run it. Raise the job's error, if any."""
    block, environment = client.block, SessionEnvironment(client, NO_ARGUMENTS)
    block.rollback()
    block.modes.serializable, block.modes.read_committed, block.is_used = False, True, True

    def submit() -> Generator[Signal, None, Job]:
        yield from ()
        catalog = environment.draft.catalog
        found = catalog.objects.get(client.services.planner.resolve_relation(client.context, target).oid)
        table = catalog.table(found.table) if isinstance(found, Index) else found
        if not isinstance(table, Table):
            raise SqlError("42809", f'"{target.name}" is not a table')
        rewrite = Rewrite(sql, client.login.role, client.settings.save())
        return index_jobs.submit_rewrite(environment, table, command, rewrite)

    job = yield from client.runner.until_committed(lambda: client.runner.execute(submit))
    yield from until_over(client, job)


def run(client: Client, job: Job, sql: str) -> Generator[Signal]:
    """Run and commit the statement of a job, in the job's own session."""
    block, environment = client.block, SessionEnvironment(client, NO_ARGUMENTS)
    block.modes.serializable, block.modes.read_committed, block.is_used = False, True, True
    (parsed,) = client.services.planner.parse(sql)

    def attempt(report: DdlReport | None) -> Generator[Signal]:
        client.context.transaction_us = job.started_us  # now() must not change when the job resumes.
        environment.copier = copier = BatchCopier(client, job)
        yield from execute_ddl(client, parsed.statement, environment, report)
        block.advance_snapshot()
        copier.require_current(environment.transaction)
        index_jobs.end_rewrite(environment.transaction, environment.draft, job, copier.rewrite)

    yield from EventTriggers(client, parsed.statement).execute(attempt)
    note_ddl(client, parsed.statement, sql)  # The session that has submitted the job may be gone.
    yield from client.runner.commit()


def _superseded() -> SqlError:
    return SqlError("40001", "the job has ended, or another node has continued it")


class BatchCopier:
    """The implementation of `Copier`, for one attempt of a statement."""

    def __init__(self, client: Client, job: Job) -> None:
        self._client, self._job = client, job
        if (stored := client.block.current().get(job.rewrite_key)) is None:
            raise _superseded()
        self.rewrite = decode_rewrite(stored)
        self._place = -1  # in `Rewrite.copies`

    def require_current(self, transaction: Transaction) -> None:
        """Raise 40001 if another session or node has changed the job's record."""
        stored = transaction.get(self._job.rewrite_key)
        if stored is None or decode_rewrite(stored) != self.rewrite:
            raise _superseded()

    def prepare(self, before: Table, after: Table) -> Generator[Batch, None, int]:
        """Find the position at which the statement's next copy continues, and return its storage id."""
        self._place += 1
        self._rewind(before, after)
        earlier = self.rewrite.copies[self._place : self._place + 1]
        if earlier and (copied := earlier[0]).digest:
            while self._rows < copied.rows and self._low:
                self._read(copied.rows - self._rows)
                yield []
            if self._hash.digest() == copied.digest:
                return copied.storage
            self._rewind(before, after)
        client, batch = self._client, self._begin()
        draft = CatalogDraft(client.block.newest.catalog, batch, client.services.identifiers)
        draft.share = client.block.current_draft().share
        storage = draft.new_storage_id(after.oid)
        index_jobs.reserve_storage(draft, {storage}, released=earlier)
        self._commit(batch, CopiedRows(storage, 0, self._hash.digest()))
        return storage

    def chunks(self, before: Table, after: Table) -> Iterator[tuple[Transaction, list[tuple[bytes, bytes]]]]:
        """Yield the remaining rows in chunks, each with the transaction to which the caller writes their copies."""
        transaction = self._client.block.current()
        size_bytes = transaction.buffer.bytes
        while self._low:
            batch = self._begin()
            while self._low and batch.buffer.bytes < BATCH_BYTES:
                written_bytes, pairs = batch.buffer.bytes, self._read(CHUNK_ROWS)
                yield batch, pairs
                self._limit_chunk(len(pairs), batch.buffer.bytes - written_bytes)
            # A crash loses the side effects of the expressions, so all rows must then be computed again.
            has_effects = transaction.buffer.bytes != size_bytes or self._uses_uncommitted_sequence()
            has_effects |= self._client.block.commit.registration is not None  # The rows may contain its ID.
            self._commit(batch, CopiedRows(after.storage, self._rows, b"" if has_effects else self._hash.digest()))
        if any(key.startswith(row_range(before.storage)[0]) for key in transaction.writes):
            raise unsupported(f'changing the rows of "{before.name}" in the statement that rewrites it as a job')

    def _uses_uncommitted_sequence(self) -> bool:
        block, (used, _) = self._client.block, self._client.context.sequences.save()
        created = map(block.catalog.objects.get, block.current_draft().new_oids)
        return any(isinstance(each, Sequence) for each in created) or bool(block.current().catalog_changes & {*used})

    def _rewind(self, before: Table, after: Table) -> None:
        """Go to the first row, and begin the digest with the definitions that the new rows may depend on."""
        own = {after.oid, *after.indexes}
        versions = [
            (oid, item.version)
            for oid, item in self._client.block.snapshot_catalog.objects.items()
            if oid in own or not isinstance(item, Relation | Database | Role)
        ]
        self._hash = blake2b(msgspec.msgpack.encode((before.storage, after.columns, sorted(versions))), digest_size=16)
        self._low, self._high = row_range(before.storage)  # `_low` becomes b"" after the last row
        self._rows, self._chunk_rows = 0, 1

    def _read(self, rows_max: int) -> list[tuple[bytes, bytes]]:
        """Return the next rows, and add them to the digest. Raise 40001 if a writer has got past the locks."""
        self._client.block.advance_snapshot()  # No snapshot needs to be retained for as long as the copy takes.
        transaction = self._client.block.current()
        stored = transaction.store.scan(self._low, self._high, transaction.snapshot)
        scan, pairs = MeteredScan(stored, transaction.meter), list[tuple[bytes, bytes]]()
        while not (pairs or scan.done):
            pairs = scan.fetch(min(rows_max, self._chunk_rows))
        encoded = b"".join(map(msgspec.msgpack.encode, pairs))
        self._hash.update(encoded)
        self._low = keys.successor(pairs[-1][0]) if pairs else b""
        self._rows += len(pairs)
        self._chunk_rows = min(2 * self._chunk_rows, CHUNK_ROWS)
        self._limit_chunk(len(pairs), len(encoded))
        return pairs

    def _limit_chunk(self, rows: int, size_bytes: int) -> None:
        self._chunk_rows = min(self._chunk_rows, rows * CHUNK_BYTES // (size_bytes + 1) + 1)

    def _begin(self) -> Transaction:
        client, backend = self._client, self._client.services.backend
        batch = Transaction(
            client.view.store,
            client.view.snapshot,
            backend.next_transaction_id,
            is_read_committed=True,
            several_ids=backend.several_ids,
            meter=client.meter,
        )
        self.require_current(batch)
        return batch

    def _commit(self, batch: Transaction, copied: CopiedRows) -> None:
        """Commit a batch with its progress, and make it visible to the statement."""
        client, copies, loop = self._client, self.rewrite.copies, self._client.connection.loop
        self.rewrite = replace(self.rewrite, copies=(*copies[: self._place], copied, *copies[self._place + 1 :]))
        batch.put(self._job.rewrite_key, encode_job(self.rewrite), UPDATE)
        verdicts: list[Verdict] = []
        pending = waiting.Pending()

        def decided(verdict: Verdict) -> None:
            verdicts.append(verdict)
            loop.call_soon(pending.finish)

        # DDL can be preempted at any point, which the journal's client must not be.
        loop.call_soon(client.services.committer.propose, batch, client.context.provenance(), b"", decided)
        waiting.wait(pending)
        if verdicts[0].outcome in (Outcome.CONFLICT, Outcome.OVERLOADED):  # Another session continues the job.
            raise SqlError("40001", "a batch of the job could not commit because of other transactions")
        if not verdicts[0].committed:
            raise verdict_error(verdicts[0], client.block.newest.catalog, None, client.context, batch.assigned_id)
        client.block.advance_snapshot()
