"""Trimming: the removal of the keys outside new, narrower bounds from a storage view.

    count what remains of the two tables or indexes that the bounds cut     in steps; nothing is written
    delete the other keys, and store the new counts, sizes and bounds       one write batch
    remove the other keys from the garbage queue                            in steps

A crash therefore leaves either the old bounds or the new ones. The last step only saves space and time: the garbage
collector finds nothing to do for a key that is absent.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Any

import msgspec
from rocksdict import WriteBatch

from storage import steps
from storage.catalog.objects import CATALOG_STORAGE_ID, FIRST_USER_STORAGE_ID
from storage.encoding import keys
from storage.encoding.bounds import Bounds
from storage.encoding.large_values import logical_bytes
from storage.encoding.versions import (
    VERSION_LENGTH,
    delete_keys,
    inverted,
    stored_between,
    stored_under,
    write_batch,
)
from storage.mvcc.logical_sizes import VersionBytes, total_of
from storage.mvcc.row_counts import RowCounts
from storage.mvcc.staged_writes import QUEUE_PREFIX, decode_keys

KEYS_PER_STEP = 2000
"""Versions or queued keys that are read before a step ends, which takes one to two milliseconds."""

_CATALOG_PREFIX = keys.prefix(CATALOG_STORAGE_ID, 0)
_CATALOG_END = keys.successor(_CATALOG_PREFIX)


def trim_keys(
    database: Any, old: Bounds, new: Bounds, commit_ts: int, row_counts: RowCounts, sizes: VersionBytes
) -> Generator[None, None, WriteBatch]:
    """Count what remains, yielding between steps, and return the write batch that deletes the rest.

    The row counts and sizes are updated in memory at the very end, and the caller must save them in the batch.

    Args:
        commit_ts: Commit timestamp (µs) of the frontier. Later versions belong to an incomplete event.
    """
    counted: dict[bytes, tuple[int, int]] = {}  # (rows, total) by the key prefix of a table or index
    tables = [keys.prefix(storage, 0) for storage in row_counts if storage >= FIRST_USER_STORAGE_ID]
    for prefix in sorted({*sizes.by_prefix, *tables}):
        had = Bounds(max(prefix, old.low), min(keys.successor(prefix), old.high))
        if not new.overlaps(had):
            counted[prefix] = 0, 0
        elif not new.covers(had):
            counted[prefix] = yield from _count(database, max(had.low, new.low), min(had.high, new.high), commit_ts)
    for prefix, (rows, total) in counted.items():
        sizes.set(prefix, total)
        storage = int.from_bytes(prefix[:4])
        if prefix == keys.prefix(storage, 0):
            row_counts.reduce(storage, rows)
    batch = WriteBatch(raw_mode=True)
    for low, high in ((old.low, new.low), (new.high, old.high)):
        if (low := max(low, _CATALOG_END)) < high:
            delete_keys(batch, low, high)
    return batch


def _count(database: Any, low: bytes, high: bytes, commit_ts: int) -> Generator[None, None, tuple[int, int]]:
    """Return the number of live keys with low <= key < high, and the total of their versions."""
    suffix, last = inverted(commit_ts), b""
    rows = versions = size = 0
    for pairs in steps.split(stored_between(database, low, high), KEYS_PER_STEP):
        for stored, value in pairs:
            if stored[-VERSION_LENGTH:] >= suffix:
                key = stored[:-VERSION_LENGTH]
                if value:
                    rows += key != last
                    versions += 1
                    size += len(key) + logical_bytes(key, value)
                last = key
        yield
    return rows, total_of(versions, size)


def trim_queue(database: Any, bounds: Bounds) -> Iterator[None]:
    """Remove the keys outside `bounds` from the garbage queue, yielding between steps.

    Otherwise a range that is split again and again would carry the queues of all its ancestors.
    """
    low, high = bounds
    batch, done = WriteBatch(raw_mode=True), 0
    for stored, value in stored_under(database, QUEUE_PREFIX):
        queued = decode_keys(value)
        kept = [key for key in queued if low <= key < high or key.startswith(_CATALOG_PREFIX)]
        if not kept:
            batch.delete(stored)
        elif len(kept) < len(queued):
            batch.put(stored, msgspec.msgpack.encode(kept))
        done += len(queued) + 3
        if done >= KEYS_PER_STEP:
            write_batch(database, batch)
            batch, done = WriteBatch(raw_mode=True), 0
            yield
    write_batch(database, batch)
