"""Measures the file system of a node's data directory, and keeps the node from filling it.

    │◀──────────── used ────────────▶│◀── room ──▶│◀────── reserve ──────▶│
                                                            │◀─ ballast ─▶│

Writes stop when the *room* is used up (`journal.raft.free_space`). The *reserve* is left for the work that frees space,
and for a clean stop. Other programs ignore the reserve, so the node holds a part of it in the file `ballast`, which it
deletes when the disk is really full. That file is no larger than the node's data, so a new node has none.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path

from deploy.server.host_faults import disk_bytes
from journal import system
from journal.raft.free_space import UNLIMITED

logger = logging.getLogger(__name__)

BALLAST_NAME = "ballast"
BALLAST_BYTES_MIN = 2 << 20
BALLAST_BYTES_MAX = 256 << 20
RESERVE_BYTES_MAX = 1 << 30
"""The default reserve, on a file system of at least four times that size."""
FILE_BYTES_MIN = 256 << 10
CHECK_SECONDS = 1.0
SAMPLE_SECONDS = 5.0
TREND_SECONDS = 3600.0
"""The time until the disk is full is extrapolated from this period."""
TREND_SECONDS_MIN = 300.0
"""A shorter period shows mostly the files that a starting node allocates."""
SHORTAGE_SHARE = 0.01
SHORTAGE_SECONDS_MAX = 600.0
"""History is given up only for a lack of room that has lasted this share of the history's age, or this long."""
DISK_FREE_MIN = 0.15
DISK_ROOM_BYTES_MIN = 10 << 30
"""With this much room, a small share of a large disk is no reason for a warning."""


def default_reserve_bytes(total_bytes: int) -> int:
    """Return the size of the reserve on a file system of this size."""
    return min(total_bytes // 4, RESERVE_BYTES_MAX)


def is_low(room_bytes: int, total_bytes: int) -> bool:
    """Check whether so little is left beyond a disk's reserve that the operator is warned."""
    return room_bytes < min(DISK_FREE_MIN * total_bytes, DISK_ROOM_BYTES_MIN)


class DiskSpace:
    """The space on the file system of one data directory.

    Args:
        reserve_bytes: The size of the reserve, or None for the default.
        is_shared: Whether any number of clusters use the disk.

    Attributes:
        total_bytes, free_bytes: As of the last `measure`. The ballast file counts as free.
        room_bytes: The free space beyond the reserve. It is not positive while the disk counts as full.
        share_room_bytes, share_reserve_bytes: The room and the reserve within the account's share of the disk.
        history_bytes_min: The journal and the old row versions may each take this much, whatever has filled the disk.
        unwritten_bytes: Returns the size of the data that the node holds in memory and has yet to write.
        data_bytes: Returns the size of the node's data, which limits the ballast file.
        is_rewriting: Checks whether a flush or compaction is running, which may need the whole reserve.

    Raises:
        OSError: The file system cannot be examined.
    """

    def __init__(self, directory: Path, reserve_bytes: int | None, *, is_shared: bool = False) -> None:
        self._directory = directory
        self._is_shared = is_shared
        self._ballast = directory / BALLAST_NAME
        self._ballast_bytes = 0
        self._is_ballast_growing = False
        self._samples: deque[tuple[float, int]] = deque(maxlen=round(TREND_SECONDS / SAMPLE_SECONDS))
        self.total_bytes, self.free_bytes = disk_bytes(directory)
        self.reserve_bytes = default_reserve_bytes(self.total_bytes) if reserve_bytes is None else reserve_bytes
        self.room_bytes = self.total_bytes
        self.share_room_bytes, self.share_reserve_bytes = UNLIMITED, 0
        self.history_bytes_min = FILE_BYTES_MIN if is_shared else default_reserve_bytes(self.total_bytes) // 4
        self.unwritten_bytes: Callable[[], int] = int
        self.data_bytes: Callable[[], int] = int
        self.is_rewriting: Callable[[], bool] = bool
        self.measure(is_starting=True)

    def fitted(self, size_bytes: int) -> int:
        """Limit the size of a file that is written or allocated as a whole to 1/64 of the file system."""
        return min(size_bytes, max(self.total_bytes // 64, FILE_BYTES_MIN)) if self.total_bytes else size_bytes

    @property
    def is_full(self) -> bool:
        """Check whether the room is used up."""
        return self.room_bytes <= 0 < self.reserve_bytes

    @property
    def is_tight(self) -> bool:
        """Check whether the room is so small that freeing space must not take any."""
        return not self.has_room_for(0)

    def has_room_for(self, size_bytes: int, reserves: float = 0.5) -> bool:
        """Check whether this much can be written, and leaves room of so many times the reserve."""
        return size_bytes <= min(
            self.room_bytes - reserves * self.reserve_bytes, self.share_room_bytes - reserves * self.share_reserve_bytes
        )

    @property
    def usable_bytes(self) -> int:
        """Return the room within both the disk and the account's share."""
        return max(min(self.room_bytes if self.total_bytes else UNLIMITED, self.share_room_bytes), 0)

    def history_bytes_max(self, size_bytes: int, share: float, age_us: int = 0) -> int:
        """Return the limit for history of this size, which may take a share of the room that it would leave.

        With the history's age, a brief lack of room does not count: another program or a query may free it again.
        """
        rooms, seconds = [self.usable_bytes], min(SHORTAGE_SHARE * age_us / 1e6, SHORTAGE_SECONDS_MAX)
        if seconds > SAMPLE_SECONDS:
            since = time.monotonic() - seconds
            rooms += [room for at, room in self._samples if at > since]
            # The shortage may have caused a restart. A cluster that shares the disk is woken only briefly, however.
            if not self._is_shared and not (self._samples and self._samples[0][0] <= since):
                rooms.append(self.total_bytes)
        room_bytes = min(max(rooms), max(self.share_room_bytes, 0))
        return max(round(share * (size_bytes + room_bytes)), self.history_bytes_min)

    def measure(self, *, is_starting: bool = False) -> int:
        """Update and return `room_bytes`. Delete the ballast file if little else is free."""
        if self._is_ballast_growing:  # the file takes the space before its size shows that
            return self.room_bytes
        try:
            self.total_bytes, free = disk_bytes(self._directory)
            self._ballast_bytes = self._ballast.stat().st_size if self._ballast.exists() else 0
        except OSError:  # the next write finds out what is wrong with the disk
            return self.room_bytes
        self.free_bytes = free + self._ballast_bytes
        is_too_large = self._ballast_bytes > self.reserve_bytes // 2  # the setting or the node's roles have changed
        is_needed = free < self.reserve_bytes // 4 or (free < self.reserve_bytes and self.is_rewriting())
        if is_too_large or (self._ballast_bytes and is_needed):
            logger.warning("%d MB of disk space are free; deleting %s", free >> 20, self._ballast)
            self._ballast.unlink(missing_ok=True)
            self._ballast_bytes = 0
        room = self.free_bytes - self.unwritten_bytes() - self.reserve_bytes
        was_full = self.is_full
        # A node that was full needs some room to be ready again, or it would alternate with every file that it deletes.
        # One that is starting may have been full when it stopped.
        self.room_bytes = min(room, 0) if (was_full or is_starting) and room < self.reserve_bytes // 8 else room
        if self.is_full and not was_full:
            logger.error(
                "the disk is full: %d MB are free, and %d MB are reserved; see docs/guides/disk-space.md",
                self.free_bytes >> 20,
                self.reserve_bytes >> 20,
            )
        elif was_full and not self.is_full:
            logger.warning("the disk has room again: %d MB are free", self.free_bytes >> 20)
        return self.room_bytes

    @property
    def trend_seconds(self) -> float:
        """Return the length of the period from which `seconds_until_full` is extrapolated."""
        return self._samples[-1][0] - self._samples[0][0] if self._samples else 0.0

    @property
    def seconds_until_full(self) -> float | None:
        """Return when the room will be used up at the recent rate, or None if it is not shrinking.

        Unless the room is low, it is also None until the trend covers `TREND_SECONDS_MIN`.
        """
        if self.is_full:
            return 0.0
        if self.trend_seconds < TREND_SECONDS_MIN and not is_low(self.room_bytes, self.total_bytes):
            return None
        used_bytes = self._samples[0][1] - self._samples[-1][1] if self._samples else 0
        return max(self.room_bytes, 0) * self.trend_seconds / used_bytes if used_bytes > 0 else None

    def record_trend(self) -> None:
        """Add the result of the last `measure` to the trend, unless that has a recent one."""
        now, samples = time.monotonic(), self._samples
        if not samples or now - samples[-1][0] >= SAMPLE_SECONDS:
            samples.append((now, self.room_bytes))
        while now - samples[0][0] > TREND_SECONDS:
            samples.popleft()

    async def run(self) -> None:
        """Record the trend and maintain the ballast file until canceled."""
        data_bytes = self.data_bytes()
        while True:
            self.measure()
            # A compaction follows the writes that fill the disk, and RocksDB does not survive a failed one.
            was_bytes, data_bytes = data_bytes, self.data_bytes()
            is_quiet = data_bytes - was_bytes < FILE_BYTES_MIN and not self.is_rewriting()
            self.record_trend()
            most_bytes = min(self.reserve_bytes // 2, BALLAST_BYTES_MAX)
            # A full disk may have room for only a part. The space that deleting the file has freed must stay free.
            spare_bytes = self.free_bytes - (self.reserve_bytes // 2 if is_quiet else 2 * self.reserve_bytes)
            size = min(min(data_bytes, spare_bytes) // BALLAST_BYTES_MIN * BALLAST_BYTES_MIN, most_bytes)
            if size > self._ballast_bytes:
                self._is_ballast_growing = True
                try:
                    await asyncio.to_thread(self._grow_ballast, size)
                finally:
                    self._is_ballast_growing = False
            await asyncio.sleep(CHECK_SECONDS)

    def _grow_ballast(self, size: int) -> None:
        # Without the file the node only lacks a safeguard, and the next check tries again.
        with contextlib.suppress(OSError), self._ballast.open("ab") as file:
            system.allocate(file.fileno(), size)
