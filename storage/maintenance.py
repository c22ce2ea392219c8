"""The background work of every storage view: moving old versions to the history store, and freeing their space."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Awaitable, Callable, Iterator

from journal.errors import NodeFatal
from journal.runtime.lifecycle import Lifetime
from storage.optimizations import ENABLED
from storage.view import StorageView
from storage.view_files import ROOM_BYTES

COLLECT_SECONDS = 5.0
COLLECT_KEYS = 500
COLLECT_PAUSE_SECONDS = 0.01
HISTORY_INTERVAL_SECONDS = 0.5
HISTORY_AFTER_US = 1_000_000
"""How long a superseded version stays out of the history store, because change streams that keep up read it."""

POSTPONED_FILES_MAX = 8
"""Number of new files at which postponed compactions resume. Large transactions wait only at `LEVEL0_FILES_MAX`."""

POSTPONED_ROUNDS_MAX = 12
"""Number of consecutive rounds of collection that leave freeing space to the end of a large transaction."""


async def maintain(
    view: StorageView,
    lifetime: Lifetime,
    wall_us: Callable[[], int],
    oldest_snapshot: Callable[[], int],
    horizon: Callable[[], Awaitable[int]],
) -> None:
    """Move a storage view's old versions to the history store and collect them, in small batches, until canceled.

    Args:
        oldest_snapshot: Returns the oldest snapshot that is being read.
        horizon: Returns the commit timestamp (µs) from which history must be kept regardless of open snapshots, because
            of the retention period or a replication slot. 0 keeps everything.

    Raises:
        NodeFatal: The storage view is damaged or cannot be written.
    """
    failed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    opened_us = view.snapshot

    def oldest() -> int:
        return min(oldest_snapshot(), view.snapshot)

    def is_bulk() -> bool:
        commit_ts = view.layers.large_commit_ts
        is_recent = commit_ts > 0 and abs(wall_us() - commit_ts) <= HISTORY_AFTER_US
        return is_recent or view.layers.has_large_layer or (has_more and 0 < view.garbage.history_us <= commit_ts)

    has_more, compactions = False, schedule_compactions(view, is_bulk)

    def move_to_history() -> None:
        nonlocal has_more
        if failed.done() or view.is_closed:  # the view may be closed before the task has seen its cancellation
            return
        try:
            # The journal moves only the rows of the large events that it has published since the start.
            has_more = view.layers.bound(opened_us + 1) <= opened_us and view.move() > 0
            # A snapshot does not read what its own commit has superseded, so an idle node handles its last commit too.
            if not (has_more or view.layers.is_moving_to_file):
                has_more = view.move_to_history(min(wall_us() - HISTORY_AFTER_US, oldest() + 1))
            next(compactions)
        except NodeFatal as error:
            failed.set_exception(error)
            return
        if has_more and not view.is_behind:  # large rows can be moved faster than RocksDB flushes them
            lifetime.in_background(move_to_history)
        else:
            lifetime.later(HISTORY_INTERVAL_SECONDS, move_to_history)

    lifetime.later(HISTORY_INTERVAL_SECONDS, move_to_history)
    postponed_rounds = 0
    try:
        while True:
            await asyncio.wait([failed], timeout=COLLECT_SECONDS)
            if failed.done():
                failed.result()
            limit = await horizon()
            # Recheck the oldest snapshot before each batch: an AS OF read may have started since the previous one.
            while limit > 0 and view.collect(min(limit, oldest() + 1), COLLECT_KEYS):  # noqa: ASYNC110 - a pause between slices
                await asyncio.sleep(COLLECT_PAUSE_SECONDS)
            postponed_rounds = postponed_rounds + 1 if view.files.is_postponing else 0
            if 0 < postponed_rounds <= POSTPONED_ROUNDS_MAX:
                view.release_iterators()
            else:
                free_space(view)
    finally:
        if failed.cancel() and not view.is_closed:
            view.files.postpone_compactions(False)


def schedule_compactions(view: StorageView, is_bulk: Callable[[], bool]) -> Iterator[None]:
    """Postpone compactions while a large transaction is written or moved (`is_bulk`). Each `next` checks once.

    Each of those phases deletes what the one before it has written or superseded, so a compaction in between would
    rewrite keys that are about to go, together with all tables whose keys lie between them.
    """
    files = view.files

    def is_busy(*properties: str) -> bool:
        return files.is_compacting or any(files.rocksdb_property(f"rocksdb.{name}") for name in properties)

    while True:
        # Earlier work ends first, or a sustained load would keep the lower levels from ever being compacted.
        if ENABLED.sorted_loads and is_bulk() and not is_busy("compaction-pending", "num-running-compactions"):
            files.postpone_compactions(True)
            while is_bulk() and files.level0_files < POSTPONED_FILES_MAX:
                yield
            if not is_bulk():
                view.layers.deleted.end_round()  # The deletions are known to have subsided.
                free_space(view)
            while is_busy("num-immutable-mem-table") and files.level0_files < POSTPONED_FILES_MAX:
                yield
        files.postpone_compactions(False)  # It is repeated until the disk has room.
        yield


def free_space(view: StorageView) -> None:
    """Start the flush and the compactions that recent deletions call for, as far as the disk has room for them."""
    files, deleted = view.files, view.layers.deleted
    view.release_iterators()
    if view.is_closed or not deleted.end_round() or files.is_compacting or view.is_behind:
        return
    room_bytes = shutil.disk_usage(view.path).free - 2 * files.memtable_bytes
    if room_bytes > 0:
        live = view.written_database().live_files()
        files.flush(wait=False)
        if ranges := [each for each in deleted.take(live) if min(2 * each.file_bytes(live), ROOM_BYTES) < room_bytes]:
            files.start_compaction([(each.low, each.high) for each in ranges])
