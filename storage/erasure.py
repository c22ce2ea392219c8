"""Erasure of a storage view's history: afterward, none of its files has a value that was superseded before a time.

    collect the versions ──▶ flush ──▶ rewrite every file ──▶ old files unlinked ──▶ record the time, in a new MANIFEST

Garbage collection only adds tombstones, which quote the keys and leave the values in place until RocksDB happens to
compact their files. The time is recorded in the storage view itself, so it also tells the truth about a copy: one that
was made earlier is erased again wherever it is opened. Every step can be repeated after a crash.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncGenerator, Callable, Iterator
from pathlib import Path

from rocksdict import WriteBatch

from storage.catalog.objects import FIRST_USER_STORAGE_ID
from storage.encoding import keys
from storage.encoding.messages import ERASED_PREFIXES
from storage.encoding.versions import SENTINEL, key_of, timestamp_of, write_batch
from storage.mvcc.catalog_history import owned_prefixes
from storage.mvcc.garbage import dropped_record
from storage.view import StorageView
from storage.view_files import ROOM_BYTES

ERASED_KEY = keys.prefix(0, 14)
COLLECT_KEYS = 500
PAUSE_SECONDS = 0.005
RETRY_SECONDS = 60.0


def erased_us(view: StorageView) -> int:
    """Return the timestamp (µs) before which the view's history has been erased, or 0."""
    return int.from_bytes(view.written_database().get(ERASED_KEY) or b"")


async def erase_view(view: StorageView, before_us: int, oldest_snapshot: Callable[[], int]) -> AsyncGenerator[str]:
    """Erase the history before a timestamp (µs). The view must have all earlier events.

    The generator yields what it is waiting for, and the caller should then pause. It ends early if the view is closed.

    Raises:
        NodeFatal: The storage view is damaged or cannot be written.
    """
    undecided, has_searched = _undecided(view), False
    while not view.is_closed:
        if undecided & _undecided(view):  # it may have copied old rows, and lost its SQL node
            yield "a large transaction to end"
        elif oldest_snapshot() + 1 < before_us:
            yield "a transaction or cursor that reads an older snapshot (see pg_stat_activity)"
        elif view.layers.bound(before_us) < before_us:
            yield "the rows of a large transaction to be stored"
        elif view.collect(before_us, COLLECT_KEYS):
            await asyncio.sleep(PAUSE_SECONDS)
        elif has_searched:
            break
        else:
            drop_unowned(view, before_us)
            has_searched = True
    steps = _delete_quotations(view, before_us)
    while not view.is_closed and next(steps, steps) is None:  # noqa: ASYNC110 - a pause between slices
        await asyncio.sleep(PAUSE_SECONDS)
    while not view.is_closed and (lack := await _rewrite_files(view)):
        yield lack
        await asyncio.sleep(RETRY_SECONDS)
    replaced = {path.name for path in view.path.glob("*.sst")}
    while not view.is_closed and (replaced := _still_open(view, replaced)):
        yield "scans of the replaced files to end (an open cursor keeps them)"
    if await flush_if_open(view):
        batch = WriteBatch(raw_mode=True)
        batch.put(ERASED_KEY, before_us.to_bytes(8))
        write_batch(view.written_database(), batch)
        view.flush()  # in one step with the write, so that `erased_us` is true only with the new MANIFEST


def drop_unowned(view: StorageView, before_us: int) -> None:
    """Queue for `collect` the rows and index entries from before a timestamp (µs) that belong to no relation.

    Builds up to 4c2a684d left them behind if one transaction both filled and dropped the relation. All large
    transactions from before the timestamp must have been moved.
    """
    snapshot = min(max(before_us - 1, view.horizon), view.snapshot)
    owned = owned_prefixes(view.history.load_catalogs(snapshot))
    batch, iterator = WriteBatch(raw_mode=True), view.written_database().iter()
    iterator.seek(keys.prefix(FIRST_USER_STORAGE_ID, 0))
    while (stored := key_of(iterator, view.files.database)) != SENTINEL:
        place = stored[: keys.PREFIX_LENGTH]
        commit_ts = timestamp_of(stored) or view.store.direct_loads.get(place, before_us)  # or it is uncommitted
        if place not in owned and commit_ts < before_us and not view.is_known(place):
            batch.put(*dropped_record(place, commit_ts))
        iterator.seek(keys.successor(place))
    write_batch(view.files.database, batch)


def _delete_quotations(view: StorageView, before_us: int, keys_max: int = 1000) -> Iterator[None]:
    """Delete the statistics, messages and notifications from before a timestamp, yielding between batches."""
    for prefix in ERASED_PREFIXES:
        view.written_database()
        yield from view.garbage.delete_older(prefix, before_us, keys_max)
    view.store.drop_caches()


def _undecided(view: StorageView) -> set[int]:
    """Return the ids of the uncommitted transactions that have staged rows, or have read rows to derive an index."""
    return view.layers.uncommitted() | view.derivations.keys()


async def flush_if_open(view: StorageView) -> bool:
    """Flush the view without blocking, and return whether it is still open."""
    try:
        await view.flush_applied()
    except Exception:  # rocksdict raises plain Exception for a closed database
        if not view.is_closed:
            raise
    return not view.is_closed


async def _rewrite_files(view: StorageView) -> str:
    """Flush the view and replace all its files. Return what is lacking for that, or ""."""
    if not await flush_if_open(view):
        return ""
    if shutil.disk_usage(view.path).free < min(view.files.rocksdb_property("rocksdb.live-sst-files-size"), ROOM_BYTES):
        return "free disk space to rewrite the tables' files: as much as they take, or 1 GiB"
    old = _live_files(view)
    await view.files.compact()
    if not view.is_closed and old & _live_files(view):
        return f"RocksDB, which could not rewrite all files (see {view.path / 'LOG'})"
    return ""


def _live_files(view: StorageView) -> set[str]:
    return {Path(file["name"]).name for file in view.written_database().live_files()}


def _still_open(view: StorageView, names: set[str]) -> set[str]:
    """Return those of the files that RocksDB keeps only for an iterator, or is still writing."""
    view.store.release()
    return {name for name in names - _live_files(view) if (view.path / name).exists()}
