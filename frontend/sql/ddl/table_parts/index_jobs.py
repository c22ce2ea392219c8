"""Submits the background jobs that build an index or validate a constraint concurrently with writers.

    CREATE INDEX CONCURRENTLY | ASYNC ──▶ index (not valid), job      one transaction; later writers maintain the index
                                                  │
          batch of rows ──▶ index entries and job progress            one transaction per batch
                                                  │                   (`frontend.services.jobs.index_builds`)
                                                  └──▶ valid          set with the last batch

Correctness rests on the first transaction. A writer that was planned against the older table definition cannot commit
after it (OC001). Any row without an index entry therefore predates that transaction, and the batches find all such
rows.

ASYNC must not wait for open writers, so if there are any, the first transaction is split in two (`defer`). The first
part adds an index that is neither maintained nor read, which conflicts with no writer. The node commits the second part
when those writers have ended.

ALTER TABLE ASYNC … VALIDATE CONSTRAINT writes only a job. Writers already enforce a constraint that is NOT VALID.

`frontend.session.commands.rewrite_jobs` describes the jobs that rewrite a table.
"""

from __future__ import annotations

from base64 import b32encode
from collections.abc import Iterable
from hashlib import blake2b
from typing import TYPE_CHECKING

import msgspec

from frontend.sql.ddl import names
from frontend.transaction.write_buffer import DELETE, INSERT, KEY_UPDATE
from storage.catalog.objects import DATABASE_OID, Database
from storage.catalog.partitions import with_descendants
from storage.mvcc.index_jobs import CopiedRows, Job, Rewrite, encode_job, job_key

if TYPE_CHECKING:
    from frontend.sql.ddl.draft import CatalogDraft
    from frontend.sql.ddl.environment import DdlEnvironment
    from frontend.transaction.transaction import Transaction
    from storage.catalog.objects import Constraint, Index, Table


def submit(environment: DdlEnvironment, table: Table, index: Index, command: str) -> None:
    """Write a job that builds the index after this transaction commits."""
    transaction = environment.transaction
    job = _new_job(environment, table, command, index.oid, index.name, index_id=index.index_id)
    key = job_key(index.oid)
    transaction.put(key, encode_job(job), KEY_UPDATE if transaction.get(key) else INSERT)
    if transaction.get(pending := job_key(index.oid, is_pending=True)):  # REINDEX supersedes the pending job.
        transaction.put(pending, b"", DELETE)
    environment.submitted.append(job)


def submit_validation(environment: DdlEnvironment, table: Table, constraint: Constraint) -> None:
    """Write a job that validates the constraint after this transaction commits."""
    oid = environment.draft.new_oid()
    job = _new_job(environment, table, "ALTER TABLE ASYNC", oid, table.name, constraint=constraint.oid)
    environment.transaction.put(job.key, encode_job(job), INSERT)
    environment.submitted.append(job)


def submit_rewrite(environment: DdlEnvironment, table: Table, command: str, rewrite: Rewrite) -> Job:
    """Write and return a job that runs a statement on the table after this transaction commits."""
    transaction, tables = environment.transaction, with_descendants(environment.draft.catalog, table)
    rows = sum([transaction.store.count_rows(each.storage, transaction.snapshot) or 0 for each in tables])
    job = _new_job(environment, table, command, environment.draft.new_oid(), table.name)
    job = msgspec.structs.replace(job, is_rewrite=True, rows_total=rows)
    transaction.put(job.key, encode_job(job), INSERT)
    transaction.put(job.rewrite_key, encode_job(rewrite), INSERT)
    return job


def reserve_storage(draft: CatalogDraft, added: set[int], *, released: Iterable[CopiedRows]) -> None:
    """Change the reserved storage ids. The rows under a released one are garbage, unless a table has it by then."""
    database = draft.catalog.objects[DATABASE_OID]
    assert isinstance(database, Database)
    reserved = added.union(database.reserved_storage) - {each.storage for each in released}
    draft.put(msgspec.structs.replace(database, reserved_storage=tuple(sorted(reserved))))


def end_rewrite(transaction: Transaction, draft: CatalogDraft, job: Job, rewrite: Rewrite) -> None:
    """Delete the statement of a job, and release its storage ids."""
    transaction.put(job.rewrite_key, b"", DELETE)
    reserve_storage(draft, set(), released=rewrite.copies)


def _new_job(
    environment: DdlEnvironment,
    table: Table,
    command: str,
    oid: int,
    name: str,
    *,
    index_id: int = 0,
    constraint: int = 0,
) -> Job:
    context, transaction = environment.context, environment.transaction
    return Job(
        job_id=dsql_identifier(transaction.txid, oid),
        command=command,
        process_id=context.backend_pid,
        role=context.session_role_oid,
        database=environment.draft.catalog.database_oid,
        table=table.oid,
        index=oid,
        name=f"{names.schema_of(environment, table).name}.{name}",
        storage=table.storage,
        index_id=index_id,
        started_us=context.clock_timestamp(),
        rows_total=transaction.store.count_rows(table.storage, transaction.snapshot) or 0,
        constraint=constraint,
    )


def defer(environment: DdlEnvironment, job: Job, node: int) -> None:
    """Postpone a new index build until the transactions that are writing its table have ended.

    Until the node with ID `node` starts the job, the index is neither maintained nor read, so it conflicts with no
    writer. The calling transaction must commit without further work.
    """
    draft, transaction = environment.draft, environment.transaction
    draft.put(msgspec.structs.replace(draft.catalog.index(job.index), immediate=False))
    # Plans for the table stay valid. Other DDL on it still conflicts, on the table's catalog record.
    transaction.catalog_changes.discard(job.table)
    transaction.put(job_key(job.index), b"", DELETE)
    pending = msgspec.structs.replace(job, is_pending=True, node=node)
    transaction.put(job_key(job.index, is_pending=True), encode_job(pending), INSERT)


def dsql_identifier(*numbers: int) -> str:
    """Hash integers to 26 letters and digits, the format of Aurora DSQL's job and session ids."""
    return b32encode(blake2b(repr(numbers).encode(), digest_size=16).digest()).decode().rstrip("=").lower()
