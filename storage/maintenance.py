"""The background work that every storage view needs: archiving superseded versions, deleting expired ones, and
compacting the files that slow down reads.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Awaitable, Callable

from journal.errors import CorruptData
from journal.runtime.lifecycle import Lifetime
from storage.encoding.versions import failure
from storage.view import StorageView

COLLECT_SECONDS = 5.0
COLLECT_KEYS = 500
COLLECT_PAUSE_SECONDS = 0.01
ARCHIVE_INTERVAL_SECONDS = 0.5
ARCHIVE_AFTER_US = 1_000_000
"""Minimum age before a superseded version is archived. Change streams that keep up read recently superseded ones."""

SEEKS_MIN = 10_000
SEEKS_PER_EVENT_MIN = 10
"""A storage view is mostly read if it has at least these numbers of point reads from RocksDB in `COLLECT_SECONDS`."""

_LEVEL0_TRIGGER = 4  # RocksDB's default
_FREE_BYTES_MIN = 256 << 20  # several times the size of the two levels that are rewritten


async def maintain(
    view: StorageView,
    lifetime: Lifetime,
    wall_us: Callable[[], int],
    oldest_snapshot: Callable[[], int],
    horizon: Callable[[], Awaitable[int]],
) -> None:
    """Archive and collect a storage view's old versions in small batches, until canceled.

    Args:
        oldest_snapshot: Returns the oldest snapshot that is being read.
        horizon: Returns the commit timestamp (µs) from which history must be kept regardless of open snapshots, because
            of the retention period or a replication slot. 0 keeps everything.

    Raises:
        NodeFatal: The storage view is damaged or cannot be written.
    """
    failed: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def oldest() -> int:
        return min(oldest_snapshot(), view.snapshot)

    def archive() -> None:
        if failed.done() or view.is_closed:  # the view may be closed before the task has seen its cancellation
            return
        try:
            # A snapshot does not read what its own commit has superseded, so an idle node archives its last commit too.
            has_more = view.archive(min(wall_us() - ARCHIVE_AFTER_US, oldest() + 1))
        except CorruptData as error:
            failed.set_exception(error)
            return
        if has_more:
            lifetime.in_background(archive)
        else:
            lifetime.later(ARCHIVE_INTERVAL_SECONDS, archive)

    lifetime.later(ARCHIVE_INTERVAL_SECONDS, archive)
    level0 = Level0Compaction(view)
    try:
        while True:
            await asyncio.wait([failed], timeout=COLLECT_SECONDS)
            if failed.done():
                failed.result()
            level0.adjust()
            limit = await horizon()
            # Recheck the oldest snapshot before each batch: an AS OF read may have started since the previous one.
            while limit > 0 and view.collect(min(limit, oldest() + 1), COLLECT_KEYS):  # noqa: ASYNC110 - a pause between slices
                await asyncio.sleep(COLLECT_PAUSE_SECONDS)
    finally:
        failed.cancel()


class Level0Compaction:
    """Makes RocksDB compact all level-0 files while a storage view is mostly read.

    Each of them spans nearly all keys, and so adds a microsecond to every seek. By default, up to three remain for as
    long as little is written. A manual compaction would rewrite the deeper levels too.
    """

    def __init__(self, view: StorageView) -> None:
        self._view = view
        self._position = view.frontier.position
        self._is_eager = False

    def adjust(self) -> None:
        """Start or end compacting, according to the work since the last call. Either blocks for a few fsyncs.

        Raises:
            NodeFatal: The storage view cannot be written.
        """
        view = self._view
        seeks, view.store.seeks_count = view.store.seeks_count, 0
        events, self._position = view.frontier.position - self._position, view.frontier.position
        is_eager = seeks >= max(SEEKS_MIN, SEEKS_PER_EVENT_MIN * events) and view.level0_files_count > 0
        if is_eager == self._is_eager or shutil.disk_usage(view.path).free < _FREE_BYTES_MIN:
            return
        self._is_eager = is_eager
        view.store.release()  # the shared iterator would go on reading the files that have been compacted
        database, trigger = view.written_database(), 1 if is_eager else _LEVEL0_TRIGGER
        try:
            database.set_options({"level0_file_num_compaction_trigger": str(trigger)})
        except Exception as error:
            raise failure(view.path, error) from error
