"""Keeps old row versions and dropped tables from filling the disk of a member or a storage node.

They are worth more than old events, so their share is larger than the journal's (`deploy.server.data.retention`).
Beyond it, the oldest are given up before `retention_hours` have passed, even if a replication slot needs them. Open
snapshots keep theirs.

`storage.maintenance.free_space` frees the space of collected versions only where that is cheap and the disk has room.
While space is short, this module has RocksDB rewrite all files instead, a few at a time.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence

from deploy.server.data.disk_space import DiskSpace
from journal.errors import NodeFatal
from storage import maintenance
from storage.erasure import flush_if_open
from storage.ranges.range_sizes import history_bytes
from storage.view import StorageView

logger = logging.getLogger(__name__)

DISK_SHARE = 0.75
KEPT_SHARE = 0.75
"""Each round, which rewrites many files, aims at this share of the limit."""
KEPT_US_MIN = 40_000_000
"""Change streams that keep up need the most recent versions."""


class VersionLimit:
    """Decides which old versions the storage views of one node give up.

    Attributes:
        forced_us: The versions that were superseded before this timestamp are to be collected.
        fill: Their size as a share of the limit, or 0 if even the whole views are far below it.
    """

    def __init__(self, disk: DiskSpace) -> None:
        self._disk = disk
        self.forced_us = 0
        self.fill = 0.0

    async def run(
        self,
        views: Callable[[], Sequence[StorageView]],
        now_us: Callable[[], int],
        on_error: Callable[[StorageView, NodeFatal], None],
    ) -> None:
        """Work until canceled. The views may be closed at any time."""
        disk, reclaimed = self._disk, dict[StorageView, tuple[int, int]]()
        while True:
            await asyncio.sleep(maintenance.COLLECT_SECONDS)
            disk.measure()
            file_bytes = sum(view.files.rocksdb_property("rocksdb.live-sst-files-size") for view in views())
            size_bytes, oldest_us = 0, 1 << 63
            for view in views() if file_bytes > disk.usable_bytes else ():
                try:
                    if (own_us := view.garbage.oldest_us()) <= view.snapshot:
                        size_bytes, oldest_us = size_bytes + history_bytes(view), min(oldest_us, own_us)
                except NodeFatal as error:
                    on_error(view, error)
            self.fill = size_bytes / disk.history_bytes_max(size_bytes, DISK_SHARE)
            fill = size_bytes / disk.history_bytes_max(size_bytes, DISK_SHARE, now_us() - oldest_us)
            reclaimed = {view: reclaimed.get(view, (0, 0)) for view in views()}
            due = [view for view, last in reclaimed.items() if self._is_due(view, *last)]
            is_collected = oldest_us >= self.forced_us and all(view.horizon > self.forced_us for view in due)
            if fill > 1 and is_collected and not any(map(_is_compacting, views())):
                # The sizes show the effect of the last round, so another is needed.
                kept_us = max(round((now_us() - oldest_us) * KEPT_SHARE / fill), KEPT_US_MIN)
                if now_us() - kept_us > oldest_us:
                    self.forced_us = now_us() - kept_us
                    logger.warning("disk space is short: giving up row versions older than %d s", kept_us // 10**6)
            reclaimed |= {view: (view.horizon, view.garbage.dropped_count) for view in due}
            await asyncio.gather(*[self._reclaim(view, on_error) for view in due])

    def _is_due(self, view: StorageView, horizon: int, dropped_count: int) -> bool:
        """Check whether to rewrite a view's files, given its horizon and `dropped_count` when that was last done."""
        disk, files = self._disk, view.files
        if disk.free_bytes <= 2 * files.memtable_bytes:
            return False  # RocksDB accepts no further write after a flush has failed.
        table_bytes = files.rocksdb_property("rocksdb.live-sst-files-size") + files.memtable_bytes
        if view.garbage.dropped_count > dropped_count and not disk.has_room_for(2 * table_bytes, reserves=1):
            return True
        return view.horizon > horizon and (view.horizon <= self.forced_us or disk.is_tight)

    async def _reclaim(self, view: StorageView, on_error: Callable[[StorageView, NodeFatal], None]) -> None:
        try:
            if not view.is_closed and await flush_if_open(view):
                await view.files.reclaim_space()
        except NodeFatal as error:
            if not view.is_closed:
                on_error(view, error)


def _is_compacting(view: StorageView) -> bool:
    return bool(view.files.rocksdb_property("rocksdb.num-running-compactions"))
