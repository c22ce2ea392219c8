"""Merging: builds one storage view of all keys from copies of ranges that were taken at different positions.

    system keys at the oldest position ──┐
    each range's versions up to there ───┴─▶ one view ◀── replay up to the newest position ──▶ rows counted anew

A range may already have collected versions that a snapshot at the oldest position would see. The events that superseded
them are replayed, so every snapshot from the newest horizon on is right. Only one range is needed at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from itertools import chain, count
from pathlib import Path
from typing import NamedTuple

import msgspec
from rocksdict import WriteBatch

from journal.errors import CorruptData
from journal.event import Event
from storage import steps
from storage.comparison import apply_all, stored_contents
from storage.encoding.bounds import Bounds
from storage.encoding.large_values import is_row_key
from storage.encoding.versions import VERSION_LENGTH, stored_under, timestamp_of, write_batch
from storage.mvcc.garbage import DROPPED_INDEXES_PREFIX, DROPPED_PREFIX, HORIZON_KEY, with_queue
from storage.mvcc.value_store import references
from storage.ranges.range_map import END_KEY, range_name
from storage.view import META_KEY, Frontier, StorageView

BATCH_RECORDS = 1000


class Source(NamedTuple):
    """A storage view, and the keys to take from it."""

    view: StorageView
    bounds: Bounds


def merge_ranges(path: Path, sources: Iterable[Source], events: Callable[[int, int], Iterable[Event]]) -> None:
    """Create a closed storage view of all keys in the new directory `path`, at the position of the newest source.

    Args:
        sources: The system keys, and then all other keys in order. No source is older than the first. Each is used only
            until the next one is requested.
        events: Called with (after, last), and returns the events with after < position <= last.

    Raises:
        CorruptData: A source is damaged, or the sources or the events are not as described.
    """
    oldest, newest, horizon, covered = None, 0, 0, b""
    numbers = count()
    with closing(StorageView(path)) as merged:
        for view, bounds in sources:
            oldest = oldest or Frontier(*view.frontier[:2])
            if bounds.low != covered or not view.bounds.covers(bounds) or view.frontier.position < oldest.position:
                raise CorruptData(f"the copy of range {range_name(bounds.low)} does not fit the others")
            newest, horizon, covered = max(newest, view.frontier.position), max(horizon, view.horizon), bounds.high
            versions = with_queue(stored_contents(view, oldest.commit_ts, bounds), numbers)
            newer = _rows_at_horizon(view, oldest.commit_ts, bounds)
            _write(merged, chain(_with_values(view, versions), newer, _dropped(view)))
        if oldest is None or covered < END_KEY:
            raise CorruptData(f"the range {range_name(covered)} is missing")
        _write(merged, iter([(META_KEY, msgspec.msgpack.encode(oldest)), (HORIZON_KEY, horizon.to_bytes(8))]))
    with closing(StorageView(path, needs_sizes=False)) as merged:
        apply_all(merged, events(oldest.position, newest))
        if merged.frontier.position != newest:
            raise CorruptData(f"the events end at position {merged.frontier.position}, before position {newest}")
        merged.sizes.recount(merged.catalogs)


def _with_values(view: StorageView, records: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the records, and once each the large values that they refer to."""
    copied: set[bytes] = set()
    for stored, value in records:
        yield stored, value
        if needed := references(stored[:-VERSION_LENGTH], value):
            for each in needed - copied:
                yield each, view.store.large_value(each, view.snapshot)
            copied = needed


def _rows_at_horizon(view: StorageView, after_us: int, bounds: Bounds) -> Iterator[tuple[bytes, bytes]]:
    """Yield the whole rows that a replay may be unable to build from patches, because earlier ones were collected."""
    for stored, value in stored_contents(view, view.horizon, bounds) if view.horizon > after_us else ():
        if timestamp_of(stored) > after_us and is_row_key(stored):
            yield stored, view.store.whole(stored[:-VERSION_LENGTH], value, view.snapshot)


def _write(view: StorageView, records: Iterator[tuple[bytes, bytes]]) -> None:
    for some in steps.split(records, BATCH_RECORDS):
        batch = WriteBatch(raw_mode=True)
        for key, value in some:
            batch.put(key, value)
        write_batch(view.written_database(), batch)


def _dropped(view: StorageView) -> Iterator[tuple[bytes, bytes]]:
    """Yield the records that queue dropped tables and indexes for deletion."""
    for queue in (DROPPED_PREFIX, DROPPED_INDEXES_PREFIX):
        yield from stored_under(view.written_database(), queue)
