"""Verification of a storage view: replaying the journal into a second one, and comparing their contents."""

from __future__ import annotations

import heapq
import struct
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from journal.event import Event
from storage import steps
from storage.catalog.objects import FIRST_USER_STORAGE_ID
from storage.encoding import keys
from storage.encoding.bounds import ALL_KEYS, Bounds
from storage.encoding.messages import ERASED_PREFIXES, ERASURE_KEY
from storage.encoding.versions import DIRECT_LOAD_SUFFIX, SENTINEL, inverted, stored_between, timestamp_of, versions_of
from storage.mvcc import history_store
from storage.mvcc.catalog_history import owned_prefixes
from storage.mvcc.logical_sizes import SIZES_PREFIX, finish
from storage.mvcc.row_counts import record_key
from storage.store import all_pairs
from storage.view import StorageView

_FIRST_USER_STORAGE = struct.pack(">I", FIRST_USER_STORAGE_ID)
_MAXIMUM = 0xFFFFFFFFFFFFFFFF


def contents(
    view: StorageView, snapshot: int | None = None, bounds: Bounds = ALL_KEYS
) -> Iterator[tuple[bytes, bytes]]:
    """Yield (key with version suffix, value) for every version within `bounds` up to `snapshot`, in key order.

    Used for verification. `snapshot` defaults to the frontier, and bookkeeping records are omitted. Rows are whole,
    because two correct storage views may differ in which large values they store separately.
    """
    for stored, value in stored_contents(view, snapshot, bounds):
        yield stored, view.store.whole(stored[:-8], value, view.snapshot)


def stored_contents(view: StorageView, snapshot: int | None, bounds: Bounds) -> Iterator[tuple[bytes, bytes]]:
    """Yield the same as `contents`, but with stubs as they are stored (`storage.mvcc.value_store`)."""
    suffix = inverted(view.frontier.commit_ts if snapshot is None else snapshot)
    database = view.written_database()
    present = stored_between(database, max(bounds.low, keys.prefix(1, 0)), SENTINEL)
    for stored, value in heapq.merge(present, history_store.versions(database, bounds.low)):
        if stored >= bounds.high:
            return
        committed = as_committed(view, stored)
        if committed[-8:] >= suffix:
            yield committed, value


def as_committed(view: StorageView, stored: bytes) -> bytes:
    """Return a stored key with its true commit timestamp if it was directly loaded (`storage.mvcc.staged_writes`).

    Other keys are returned unchanged.
    """
    if not stored.endswith(DIRECT_LOAD_SUFFIX):
        return stored
    commit_ts = view.store.direct_loads.get(stored[: keys.PREFIX_LENGTH])
    return stored[:-8] + inverted(_MAXIMUM if commit_ts is None else commit_ts)  # None: not committed


class Difference(NamedTuple):
    """A key at which a storage view differs from a replay of the journal."""

    key: bytes
    in_view: bytes | None
    in_replay: bytes | None


def compare(view: StorageView, replayed: StorageView, *, limit: int = 10) -> list[Difference]:
    """Return up to `limit` differences in the versions, row counts and sizes of two storage views with equal bounds."""
    differences = differing_versions(view, replayed, limit=limit)
    if len(differences) < limit and view.frontier.position == replayed.frontier.position:
        differences += miscounts(view, replayed)
    return differences[:limit]


def differing_versions(view: StorageView, replayed: StorageView, *, limit: int = 10) -> list[Difference]:
    """Return up to `limit` differences between two storage views, up to the older of their frontiers.

    Data beyond a frontier is ignored. It can be the first parts of a large event during which the node was killed;
    these are invisible, and are rewritten identically when the event is delivered again.

    Data that garbage collection has removed from only one storage view is not a difference: superseded versions, and
    the key ranges of dropped tables and indexes. Neither are erased statistics and messages, or keys outside the bounds
    of one of them.
    """
    differences: list[Difference] = []
    snapshot = min(view.frontier.commit_ts, replayed.frontier.commit_ts)
    owned = owned_prefixes(replayed.history.load_catalogs(snapshot))
    shared = Bounds(max(view.bounds.low, replayed.bounds.low), min(view.bounds.high, replayed.bounds.high))
    erased_us = max(int.from_bytes(each.store.get(ERASURE_KEY, each.snapshot) or b"") for each in (view, replayed))
    for key, ours, theirs in _merged(contents(view, snapshot, shared), contents(replayed, snapshot, shared)):
        if ours == theirs:
            continue
        is_owned = key[: keys.PREFIX_LENGTH] in owned or key[:4] < _FIRST_USER_STORAGE
        is_erased = key.startswith(ERASED_PREFIXES) and timestamp_of(key) < erased_us
        if (ours is None or theirs is None) and (is_erased or not is_owned):
            continue
        newest = _newest(view, key, snapshot), _newest(replayed, key, snapshot)
        if newest[0] == newest[1] and (ours is None or theirs is None):
            continue
        differences.append(Difference(key, ours, theirs))
        if len(differences) >= limit:
            break
    return differences


def miscounts(view: StorageView, scanned: StorageView) -> list[Difference]:
    """Compare the row counts and sizes that a storage view maintains with a scan of it, or of an equal storage view.

    The other view's own counters are of no use, because a counting bug would affect both alike.
    """
    differences = []
    for table in scanned.catalogs.tables():
        noted, found = view.sizes.row_count(table.storage).rows, scanned.sizes.count_rows(table.storage)
        if noted != found:
            differences.append(Difference(record_key(table.storage), str(noted).encode(), str(found).encode()))
    sizes = finish(view.sizes.measure_sizes())
    for prefix in sorted(owned_prefixes(scanned.catalogs)):
        noted, found = sizes.get(prefix, 0), _count_bytes(scanned, prefix)
        if noted != found:
            differences.append(Difference(SIZES_PREFIX + prefix, str(noted).encode(), str(found).encode()))
    return differences


def _count_bytes(view: StorageView, prefix: bytes) -> int:
    """Add up the keys and values of the live rows or index entries with a key prefix, by scanning them."""
    scan = view.store.dedicated_scan(prefix, keys.successor(prefix), view.snapshot)
    return sum(len(key) + len(value) for key, value in all_pairs(scan))


def _newest(view: StorageView, stored: bytes, snapshot: int) -> tuple[bytes, bytes] | None:
    """Return (stored key, value) of the newest version at `snapshot` of the key in `stored`.

    Returns None if there is no such version or it is a tombstone.
    """
    key = stored[:-8]
    for found, value in versions_of(view.written_database(), key, snapshot):
        return (as_committed(view, found), view.store.whole(key, value, snapshot)) if value else None
    return None


def _merged(
    left: Iterable[tuple[bytes, bytes]], right: Iterable[tuple[bytes, bytes]]
) -> Iterator[tuple[bytes, bytes | None, bytes | None]]:
    """Merge two sorted streams into (key, left value or None, right value or None)."""
    left_iterator, right_iterator = iter(left), iter(right)
    ours, theirs = next(left_iterator, None), next(right_iterator, None)
    while ours is not None or theirs is not None:
        if theirs is None or (ours is not None and ours[0] < theirs[0]):
            assert ours is not None
            yield ours[0], ours[1], None
            ours = next(left_iterator, None)
        elif ours is None or theirs[0] < ours[0]:
            yield theirs[0], None, theirs[1]
            theirs = next(right_iterator, None)
        else:
            yield ours[0], ours[1], theirs[1]
            ours, theirs = next(left_iterator, None), next(right_iterator, None)


def apply_all(view: StorageView, events: Iterable[Event], *, chunk: int = 500) -> None:
    """Apply `events` to a storage view in batches of `chunk`."""
    for batch in batches(events, chunk):
        view.apply(batch)


def batches(events: Iterable[Event], chunk: int = 500) -> Iterator[list[Event]]:
    """Group events into lists of at most `chunk`. A list also ends at a part of a large event, or by its size."""
    waiting: list[Event] = []
    size = 0
    for event in events:
        waiting.append(event)
        size += sum([len(value) for _, value, _ in event.writes])
        if len(waiting) >= chunk or size >= steps.BYTES_MAX or event.more or event.part:
            yield waiting
            waiting, size = [], 0
    if waiting:
        yield waiting
