"""Frees disk space on a member that has too little room for the usual ways, which take space first.

Retention applies old events to the base snapshot, which grows to a second copy of the tables. Here the base snapshot
becomes a set of hard links to the storage view's files instead. It is then ahead of the start of the journal, and
damage to a shared file affects both. It is copied as soon as there is room.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from deploy.server.data.branches import ORIGIN_NAME
from deploy.server.data.disk_space import DiskSpace
from journal.errors import BorealError, CorruptData
from storage.base_snapshot import rebuild, remove_unfinished, share
from storage.file_check import check_files
from storage.view import StorageView

logger = logging.getLogger(__name__)

CHECK_SECONDS = 1.0
RETRY_SECONDS = 10.0
_EXPANSION = 5
"""How many times larger than in the event log, where they are compressed, rows may be in the base snapshot."""


class SpaceRecovery:
    """Frees space on one member's disk.

    Args:
        base: Directory of the base snapshot.
    """

    def __init__(self, disk: DiskSpace, view: StorageView, base: Path) -> None:
        self._disk = disk
        self._view = view
        self._base = base
        remove_unfinished(base)
        self._shared_position = 0
        is_branch = base.with_name(ORIGIN_NAME).exists()  # it shares files on purpose, so they are not to be copied
        self._is_shared = not is_branch and any(each.st_nlink > 1 for each in _files(base))

    @property
    def _table_bytes(self) -> int:
        return self._view.files.rocksdb_property("rocksdb.live-sst-files-size") + self._view.files.memtable_bytes

    @property
    def _has_room_for_copy(self) -> bool:
        return self._disk.has_room_for(2 * self._table_bytes, reserves=1)

    @property
    def _can_flush(self) -> bool:
        """Check whether a flush would succeed. RocksDB accepts no further write after one has failed."""
        self._disk.measure()
        return self._disk.free_bytes > 2 * self._view.files.memtable_bytes

    async def covers(self, position: int, event_bytes: int) -> bool:
        """Share the base snapshot if there is no room to apply events to it. Return True if it now has `position`.

        The caller must hold the base snapshot's lock.

        Args:
            event_bytes: The size of the events up to `position`.

        Raises:
            BorealError, OSError: The storage view is damaged, or the links cannot be created.
        """
        if position <= self._shared_position:
            return self._base.exists()
        self._disk.measure()
        growth_bytes = min(_EXPANSION * event_bytes, 2 * self._table_bytes)  # a compaction needs room for its output
        if not self._base.exists():
            growth_bytes = max(growth_bytes, self._table_bytes)
        if not self._disk.has_room_for(growth_bytes):
            await self._share()
        return position <= self._shared_position

    def forget_base(self) -> None:
        """Note that the base snapshot has been deleted."""
        self._is_shared, self._shared_position = False, 0

    async def renew_shared(self) -> bool:
        """Share the base snapshot anew if it is shared, or if the disk is tight.

        Return whether that was done. The lock and the errors are those of `covers`.
        """
        self._disk.measure()
        if self._is_shared or self._disk.is_tight:
            await self._share()
        return self._is_shared

    async def _share(self) -> None:
        if not self._is_shared:
            logger.warning("disk space is short, so the base snapshot will share the files of the storage view")
            for _ in check_files(self._view.path):  # this is the last chance to rebuild it from elsewhere
                await asyncio.sleep(0)
        position = self._view.frontier.position
        await share(self._base, self._view)
        self._shared_position, self._is_shared = position, True

    async def tend_base(self, lock: Callable[[], AbstractAsyncContextManager[object]]) -> None:
        """Share the base snapshot whenever the disk is tight, and copy it when there is room again, until canceled.

        Raises:
            CorruptData: The storage view is damaged.
        """
        disk = self._disk
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            try:
                if self._is_shared and self._has_room_for_copy:
                    async with lock():
                        await rebuild(self._base, self._view)
                    self._is_shared, self._shared_position = False, 0
                    logger.info("the base snapshot has files of its own again")
                elif (self._is_shared or disk.is_tight) and self._can_flush:
                    # A shared base snapshot holds on to the files that the storage view has replaced.
                    own_bytes = sum(each.st_size for each in _files(self._base) if each.st_nlink == 1)
                    if own_bytes > min(disk.reserve_bytes, disk.share_reserve_bytes or disk.reserve_bytes) // 8:
                        async with lock():
                            await self._share()
            except CorruptData:
                raise
            except (BorealError, OSError) as error:
                logger.error("could not replace the base snapshot: %s", error)
                async with lock():
                    remove_unfinished(self._base)
                await asyncio.sleep(RETRY_SECONDS)


def _files(directory: Path) -> list[os.stat_result]:
    """Return the status of a RocksDB database's table files, or nothing if it is missing or has just changed."""
    try:
        return [path.stat() for path in directory.glob("*.sst")]
    except FileNotFoundError:
        return []
