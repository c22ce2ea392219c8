"""Jobs: indexes that are built beside writers, as the journal knows them.

A job is a row of a reserved storage. Each batch of entries writes it anew, together with them: so whoever takes the work up again, after a crash or on another
node, begins where the last batch has ended, and of two who do the same one loses, and has done nothing (`frontend.gateway.index_builds`).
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
"""Earlier releases do not look here. They would build the index of a pending job although writers do not maintain it."""


class Job(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """An index that is being built, or was lately.

    Attributes:
        job_id: what clients know it by: 26 letters and digits.
        command: the statement that asked for it; process_id, role: of the session.
        name: the index with its schema, as it was then.
        storage, index_id: where its entries belong. What is in another storage was written with all entries.
        after: key of the last row whose entries are there; b"" for none.
        rows_done, rows_total: of the table, as far as it was known when the job began.
        node: where the last batch was written; 0: there was none.
        started_us: µs since 2000.
        sqlstate, message, detail: why it has failed.
        is_pending: writers do not maintain the index yet. `node` waits for its open transactions before they have to.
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

    @property
    def is_over(self) -> bool:
        """Whether nobody works on it any more."""
        return self.status not in ("submitted", "processing")


class StoredJob(NamedTuple):
    """A job, and when it was written (commit timestamp, µs since the Unix epoch)."""

    job: Job
    commit_ts: int


encode_job = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Job).decode


def job_key(index: int, *, is_pending: bool = False) -> bytes:
    """The view key of the job of an index, by its OID. The latest one is kept."""
    return (_PENDING_PREFIX if is_pending else _PREFIX) + index.to_bytes(4, "big")


def find_job(store: VersionedStore, snapshot: int, index: int) -> StoredJob | None:
    """The latest job of an index."""
    version = store.get_version(job_key(index), snapshot) or store.get_version(
        job_key(index, is_pending=True), snapshot
    )
    return StoredJob(_decode(version[1]), version[0]) if version is not None and version[1] else None


def all_jobs(store: VersionedStore, snapshot: int) -> Iterator[StoredJob]:
    """Those that are under way, and those that ended lately."""
    scan = store.scan(_PREFIX, keys.successor(_PENDING_PREFIX), snapshot)
    while not scan.done:
        for key, _ in scan.fetch(100):
            found = find_job(store, snapshot, int.from_bytes(key[keys.PREFIX_LENGTH :], "big"))
            if found is not None:
                yield found
