"""Job records: the state of index builds, constraint validations and table rewrites, stored in the journal.

A job is a row under a reserved storage id. Each batch of index entries rewrites that row in the same transaction. A
build that resumes after a crash or on another node therefore starts where the last batch ended, and if two nodes write
the same batch, one gets a conflict and has no effect (`frontend.services.jobs.index_builds`).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal, NamedTuple

import msgspec

from storage.encoding import keys
from storage.encoding.messages import JOBS_STORAGE_ID
from storage.mvcc.store import VersionedStore

Status = Literal["submitted", "processing", "completed", "failed", "cancelled"]

_PREFIX = keys.prefix(JOBS_STORAGE_ID, 0)
_PENDING_PREFIX = keys.prefix(JOBS_STORAGE_ID, 1)
"""Key prefix of pending jobs."""
_VALIDATION_PREFIX = keys.prefix(JOBS_STORAGE_ID, 2)
"""Key prefix of constraint validations."""
_REWRITE_PREFIX = keys.prefix(JOBS_STORAGE_ID, 3)


class Job(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """A running or recently finished index build, constraint validation or table rewrite.

    Attributes:
        job_id: The identifier shown to clients: 26 letters and digits.
        command: The statement that started the job.
        process_id, role: Process id and role of the session that ran the statement.
        index: OID of the index, which identifies the job. Other jobs have an OID of their own.
        name: Schema-qualified name of the index, or of the table, at that time.
        storage, index_id: Where the entries are written. If the table has a different storage id by now, that was
            written with all its entries.
        after: Key of the last indexed row, or b"" if there is none or the job is over.
        rows_done, rows_total: Rows indexed so far, and rows in the table as known when the job started.
        node: The node that wrote the last batch, or 0 if no batch has been written.
        started_us: Start time in µs since 2000-01-01.
        sqlstate, message, detail: The error, if the job failed.
        is_pending: Writers do not maintain the index yet. `node` waits for its open transactions to end before they are
            required to.
        constraint: OID of the constraint to validate, or 0 for another job.
        is_rewrite: The job runs the statement of a `Rewrite`.
        error_fields: (name, value) of further attributes of the error, such as its hint.
    """

    job_id: str
    command: str
    process_id: int
    role: int
    database: int
    table: int
    index: int
    name: str
    storage: int
    index_id: int
    started_us: int
    rows_total: int = 0
    rows_done: int = 0
    after: bytes = b""
    node: int = 0
    status: Status = "submitted"
    sqlstate: str = ""
    message: str = ""
    detail: str | None = None
    is_pending: bool = False
    constraint: int = 0
    is_rewrite: bool = False
    error_fields: tuple[tuple[str, str], ...] = ()

    @property
    def kind(self) -> str:
        """Return the `job_type` of sys.jobs."""
        if self.is_rewrite:
            return "TABLE_REWRITE"
        return "VALIDATE_CONSTRAINT" if self.constraint else "INDEX_BUILD"

    @property
    def rewrite_key(self) -> bytes:
        """Return the storage key of the job's `Rewrite`."""
        return _REWRITE_PREFIX + self.index.to_bytes(4, "big")

    @property
    def key(self) -> bytes:
        """Return the storage key of the job, once it is no longer pending."""
        return (_VALIDATION_PREFIX if self.constraint else _PREFIX) + self.index.to_bytes(4, "big")

    @property
    def is_over(self) -> bool:
        """Check whether the job has completed, failed or been canceled."""
        return self.status not in ("submitted", "processing")


class CopiedRows(NamedTuple):
    """The progress of one pass over a table.

    Attributes:
        storage: The reserved storage id that has the copies of the first `rows` rows.
        digest: A hash of those rows and of the definitions, or b"" if no other session can continue the pass.
    """

    storage: int
    rows: int
    digest: bytes


class Rewrite(msgspec.Struct, array_like=True, frozen=True):
    """The statement of a rewrite job. The record exists until the statement commits, or the job ends otherwise."""

    sql: str
    login_role: int
    settings: tuple[dict[str, str], dict[str, str]]
    copies: tuple[CopiedRows, ...] = ()


class StoredJob(NamedTuple):
    """A job with the commit timestamp of its record (µs since the Unix epoch)."""

    job: Job
    commit_ts: int


encode_job = msgspec.msgpack.Encoder().encode
decode_rewrite = msgspec.msgpack.Decoder(Rewrite).decode
_decode = msgspec.msgpack.Decoder(Job).decode


def job_key(index: int, *, is_pending: bool = False) -> bytes:
    """Return the storage key of the job for the index with OID `index`. Only the latest job is kept."""
    return (_PENDING_PREFIX if is_pending else _PREFIX) + index.to_bytes(4, "big")


def find_job(store: VersionedStore, snapshot: int, index: int) -> StoredJob | None:
    """Return the latest job whose `Job.index` is `index`, or None."""
    for prefix in (_PREFIX, _PENDING_PREFIX, _VALIDATION_PREFIX):
        version = store.get_version(prefix + index.to_bytes(4, "big"), snapshot)
        if version is not None:
            return StoredJob(_decode(version[1]), version[0]) if version[1] else None
    return None


def jobs_from(store: VersionedStore, snapshot: int, start: bytes, count: int) -> tuple[list[StoredJob], bytes]:
    """Return at most `count` jobs from the key `start` on, and the next start. b"" is both the first and the last."""
    scan = store.scan(start or _PREFIX, keys.successor(_VALIDATION_PREFIX), snapshot)
    found: list[bytes] = []
    while not scan.done and len(found) <= count:
        found += [key for key, _ in scan.fetch(count + 1 - len(found))]
    jobs = [find_job(store, snapshot, int.from_bytes(key[keys.PREFIX_LENGTH :], "big")) for key in found[:count]]
    return [job for job in jobs if job is not None], found[count] if len(found) > count else b""


def all_jobs(store: VersionedStore, snapshot: int) -> Iterator[StoredJob]:
    """Yield all running and recently finished jobs."""
    start = b""
    while True:
        jobs, start = jobs_from(store, snapshot, start, 100)
        yield from jobs
        if not start:
            return
