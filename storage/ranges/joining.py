"""Joining: extends a partial storage view by the keys of its neighbor, when two ranges are merged.

Both views are private copies at the same frontier, so nothing reads them, and a crash leaves only directories to
delete. They have the same events, but may have got to different points in removing old versions:

| state                      | in the result                                                                    |
| -------------------------- | -------------------------------------------------------------------------------- |
| staged rows                | none: each copy has deleted the uncommitted ones and moved the others (`trim`)   |
| the history store        | both are first filled up to the later of their two points                        |
| directly loaded rows       | the neighbor's get their commit timestamp, as in a replay                        |
| the garbage queues         | the records of both                                                              |
| row counts and sizes       | the sums                                                                         |
| the horizon                | the later one                                                                    |
| the time of the erasure    | the earlier one, so the node erases the result again if either copy needs it     |
| the catalog                | the extended view's, which reaches back at least to the later horizon            |
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
from rocksdict import WriteBatch

from storage import steps
from storage.catalog.objects import FIRST_USER_STORAGE_ID
from storage.comparison import as_committed
from storage.encoding.bounds import Bounds
from storage.encoding.versions import (
    HISTORY_PREFIX,
    VALUES_PREFIX,
    stored_between,
    stored_under,
    timestamp_of,
    write_batch,
)
from storage.erasure import ERASED_KEY, erased_us
from storage.mvcc.garbage import DROPPED_INDEXES_PREFIX, DROPPED_PREFIX, HORIZON_KEY
from storage.mvcc.history_store import RECORD_KEY
from storage.mvcc.logical_sizes import VersionBytes
from storage.mvcc.row_counts import COUNTS_PREFIX, RowCounts
from storage.mvcc.staged_writes import QUEUE_PREFIX, decode_keys
from storage.mvcc.trimming import trim_queue
from storage.mvcc.value_store import PLACE_LENGTH
from storage.view import BOUNDS_KEY, StorageView

RECORDS_PER_STEP = 500


def join_views(view: StorageView, other: StorageView) -> Iterator[None]:
    """Add the keys of `other` to `view`, yielding every few milliseconds. It reads all of `other`, but not of `view`.

    Afterward, and after an error, both views may only be closed. `view` has the wider bounds when it is opened again.

    Raises:
        ValueError: The views are not adjacent, are at different positions, or have staged rows.
        NodeFatal: A view is damaged or cannot be written.
    """
    both = view, other
    is_adjacent = view.bounds.high == other.bounds.low or other.bounds.high == view.bounds.low
    has_staged = any(each.store.layers or each.layers.has_uncommitted for each in both)
    if not is_adjacent or has_staged or view.frontier != other.frontier:
        raise ValueError(f"view {other.path} cannot be joined to view {view.path}")
    history_us = max(each.garbage.history_us for each in both)
    for each in both:
        while each.move_to_history(history_us + 1):
            yield
    database = view.written_database()
    yield from trim_queue(database, view.bounds)  # a key of the neighbor would be queued twice
    for records in (_versions(other), _queued(database, other)):
        for some in steps.split(records, RECORDS_PER_STEP):
            batch = WriteBatch(raw_mode=True)
            for key, value in some:
                if key:
                    batch.put(key, value)
            write_batch(database, batch)
            yield
    write_batch(database, _bookkeeping(view, other, history_us))


def _versions(view: StorageView) -> Iterator[tuple[bytes, bytes]]:
    """Yield the versions and large values. Those of an incomplete event, which comes again, have the key b""."""
    low, high = view.bounds
    for prefix in (b"", HISTORY_PREFIX):
        for stored, value in stored_between(view.written_database(), prefix + low, prefix + high):
            committed = as_committed(view, stored[len(prefix) :])
            yield prefix + committed if timestamp_of(committed) <= view.snapshot else b"", value
    for stored, value in stored_between(view.written_database(), VALUES_PREFIX + low, VALUES_PREFIX + high):
        yield stored if timestamp_of(stored[:-PLACE_LENGTH]) <= view.snapshot else b"", value


def _queued(database: Any, other: StorageView) -> Iterator[tuple[bytes, bytes]]:
    """Yield the records of the other view's garbage queues, each with the keys that `database` has under its name."""
    source, (low, high) = other.written_database(), other.bounds
    for record, value in stored_between(source, QUEUE_PREFIX, QUEUE_PREFIX + (other.snapshot + 1).to_bytes(8)):
        queued = [key for key in decode_keys(value) if low <= key < high]
        own = [key for _, found in stored_between(database, record, record + b"\0") for key in decode_keys(found)]
        yield record if queued else b"", msgspec.msgpack.encode(own + queued)
    for queue in (DROPPED_PREFIX, DROPPED_INDEXES_PREFIX):
        yield from stored_under(source, queue)


def _bookkeeping(view: StorageView, other: StorageView, history_us: int) -> WriteBatch:
    """Return the write batch that makes the counts, sizes, bounds and times of `view` describe the keys of both."""
    batch, databases = WriteBatch(raw_mode=True), (view.written_database(), other.written_database())
    counts, other_counts = (RowCounts(stored_under(each, COUNTS_PREFIX)) for each in databases)
    for storage in other_counts:
        if storage >= FIRST_USER_STORAGE_ID:
            counts.extend(storage, other_counts[storage])
    for key, value in counts.take_records():
        batch.put(key, value)
    sizes, other_sizes = (VersionBytes(each, (HORIZON_KEY, RECORD_KEY)) for each in databases)
    for prefix, total in other_sizes.by_prefix.items():
        sizes.set(prefix, sizes.by_prefix.get(prefix, 0) + total)
    sizes.save(batch, HORIZON_KEY, max(view.horizon, other.horizon).to_bytes(8))
    sizes.save(batch, RECORD_KEY, QUEUE_PREFIX + history_us.to_bytes(8) + b"\xff" * 8)
    batch.put(ERASED_KEY, min(erased_us(view), erased_us(other)).to_bytes(8))
    bounds = Bounds(min(view.bounds.low, other.bounds.low), max(view.bounds.high, other.bounds.high))
    batch.put(BOUNDS_KEY, msgspec.msgpack.encode(bounds))
    return batch
