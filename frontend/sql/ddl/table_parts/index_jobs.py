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
"""

from __future__ import annotations

from base64 import b32encode
from hashlib import blake2b
from typing import TYPE_CHECKING

import msgspec

from frontend.sql.ddl import names
from frontend.transaction.write_buffer import DELETE, INSERT, KEY_UPDATE
from storage.mvcc.index_jobs import Job, encode_job, job_key

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment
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
