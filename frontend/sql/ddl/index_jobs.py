"""Indexes that are built beside writers: the statement that asks for one.

    CREATE INDEX CONCURRENTLY | ASYNC ──▶ index (not valid), job      one transaction: from then on every writer keeps the index's entries
                                                  │
          batch of rows ──▶ their entries, and how far the job is     a transaction each (`frontend.gateway.index_builds`)
                                                  │
                                                  └──▶ valid          with the last batch

The first transaction is what makes this right. Whoever has planned to write by the older definition of the table cannot commit after it (OC001); so a row that is there
without its entry was there before, and one batch after the other finds them all.

ASYNC must not wait for open writers, so with such writers that transaction is split in two (`defer`). The first adds an
index that nobody maintains or reads, which conflicts with no writer. The node commits the second when they have ended.
"""

from __future__ import annotations

from base64 import b32encode
from hashlib import blake2b
from typing import TYPE_CHECKING

import msgspec

from frontend.sql.ddl import names
from frontend.transaction.transaction import DELETE, INSERT, KEY_UPDATE
from storage.mvcc.index_jobs import Job, encode_job, job_key

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment
    from storage.catalog.objects import Index, Table


def submit(environment: DdlEnvironment, table: Table, index: Index, command: str) -> None:
    """Have the index built once this transaction has committed."""
    context, transaction = environment.context, environment.transaction
    job = Job(
        job_id=_job_id(transaction.txid, index.oid),
        command=command,
        process_id=context.backend_pid,
        role=context.session_role_oid,
        database=environment.draft.catalog.database_oid,
        table=table.oid,
        index=index.oid,
        name=f"{names.schema_of(environment, table).name}.{index.name}",
        storage=table.storage,
        index_id=index.index_id,
        started_us=context.clock_timestamp(),
        rows_total=transaction.store.count_rows(table.storage, transaction.snapshot) or 0,
    )
    key = job_key(index.oid)
    transaction.put(key, encode_job(job), KEY_UPDATE if transaction.get(key) else INSERT)
    if transaction.get(pending := job_key(index.oid, is_pending=True)):  # REINDEX has replaced it
        transaction.put(pending, b"", DELETE)
    environment.submitted.append(job)


def defer(environment: DdlEnvironment, job: Job, node: int) -> None:
    """Make a job that was just submitted pending at a node. The transaction must do nothing else before it commits."""
    draft, transaction = environment.draft, environment.transaction
    draft.put(msgspec.structs.replace(draft.catalog.index(job.index), immediate=False))
    # Plans for the table stay valid. Other DDL on it still conflicts, on the table's catalog record.
    transaction.catalog_changes.discard(job.table)
    transaction.put(job_key(job.index), b"", DELETE)
    pending = msgspec.structs.replace(job, is_pending=True, node=node)
    transaction.put(job_key(job.index, is_pending=True), encode_job(pending), INSERT)


def _job_id(txid: int, index: int) -> str:
    """26 letters and digits, as in Aurora DSQL. No two jobs have the same, whichever node they come from."""
    number = blake2b(txid.to_bytes(8, "big") + index.to_bytes(4, "big"), digest_size=16).digest()
    return b32encode(number).decode().rstrip("=").lower()
