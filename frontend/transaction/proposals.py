"""The conversion of a transaction to the proposal that COMMIT submits, in one piece or in chunks."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING

from frontend.transaction import read_set
from frontend.transaction.messages import observed_keys
from frontend.transaction.write_buffer import UNCHECKED
from journal.event import Proposal, Provenance
from journal.proposals.large_transaction import Chunk
from storage.encoding.messages import METADATA_KEY

if TYPE_CHECKING:
    from frontend.transaction.transaction import Transaction

_CHUNK_STEP = 16
"""The number of writes per step of `build_chunks` regardless of size; up to `_CHUNK_STEP_MAX` if they are small."""

_CHUNK_STEP_MAX = 256
_STEPS_PER_CHUNK = 8


def build_proposal(transaction: Transaction, provenance: Provenance, metadata: bytes = b"") -> Proposal:
    """Build the proposal that COMMIT submits to the journal.

    Args:
        metadata: Client-supplied metadata, which is placed before all other writes.
    """
    writes = [(key, value, kind) for key, (value, kind) in transaction.buffer.writes.items()]
    if metadata and writes:
        writes.insert(0, (METADATA_KEY, metadata, UNCHECKED))
    return _proposal(transaction, writes, provenance)


def build_header(transaction: Transaction, provenance: Provenance) -> Proposal:
    """Build the proposal of a large transaction, whose writes are sent ahead of it (see `build_chunks`).

    Its only writes are notifications and the marks of sequences, so that no node has to search the chunks for them.
    """
    observed = [(key, *transaction.buffer.writes[key]) for key in observed_keys(transaction)]
    return _proposal(transaction, observed, provenance)


def build_chunks(
    transaction: Transaction, chunk_bytes: int, chunk_writes: int, metadata: bytes = b""
) -> Iterator[Chunk]:
    """Yield the writes in chunks of about `chunk_bytes`, with at most `chunk_writes` writes each.

    `metadata` is placed first, as in `build_proposal`. The write-only buffer's chunks come last, as already encoded.
    """
    chunk: list[tuple[bytes, bytes, int]] = [(METADATA_KEY, metadata, UNCHECKED)] if metadata else []
    size = 0
    observed = frozenset(observed_keys(transaction))
    waiting = iter(transaction.buffer.writes.items())
    step = _CHUNK_STEP
    while some := list(islice(waiting, min(step, chunk_writes - len(chunk)))):
        if observed:
            some = [item for item in some if item[0] not in observed]
        chunk += [(key, value, kind) for key, (value, kind) in some]
        added = sum([len(key) + len(value) for key, (value, _) in some])
        size += added
        # Assumes that the next writes are of similar size.
        fitting = len(some) * chunk_bytes // _STEPS_PER_CHUNK // max(added, 1)
        step = min(max(fitting, _CHUNK_STEP), _CHUNK_STEP_MAX)
        if size >= chunk_bytes or len(chunk) >= chunk_writes:
            yield chunk
            chunk, size = [], 0
    if chunk:
        yield chunk
    if transaction.buffer.write_only is not None:
        yield from transaction.buffer.write_only.all_chunks()


def _catalog_changes(transaction: Transaction) -> list[int]:
    checks = transaction.schema_checks
    return [*transaction.catalog_changes] if checks is None else checks.published(transaction.catalog_changes)


def _proposal(transaction: Transaction, writes: list[tuple[bytes, bytes, int]], provenance: Provenance) -> Proposal:
    if transaction.serializable and read_set.is_large(transaction.reads.keys, transaction.reads.ranges):
        transaction.reads.coarsen()
    return Proposal(
        transaction.txid,
        transaction.snapshot,
        writes,
        [*transaction.buffer.locks.items()],
        transaction.reads.keys,
        transaction.reads.ranges,
        [*transaction.dependencies.items()],
        _catalog_changes(transaction) if transaction.catalog_changes else [],
        provenance,
    )
