"""Simulates a slow or full disk according to the node's faults file (`deploy.server.sandbox.faults`).

    {"disk_delay_ms": 80, "disk_full": true}

**Slow**: every fsync takes that much longer, for every caller. An asynchronous fsync in the kernel (io_uring) cannot be
delayed, so a thread performs the fsync while a delay is active.

**Full**: files cannot be created or grown. Space that a file has already reserved can still be written, as on a real
disk.

Both faults affect only the journal's files. RocksDB writes the storage view's files itself.
"""

from __future__ import annotations

import asyncio
import errno
import os
import time

from deploy.server.sandbox.faults import Faults
from journal.environment import DiskFile, Done, Synchronizer
from journal.log.fsync import ThreadSynchronizer, synchronizer_for
from journal.runtime.host import SystemDisk, SystemFile, open_descriptor


class FaultyFile(SystemFile):
    """A file on a `FaultyDisk`."""

    __slots__ = ("_faults", "_path")

    def __init__(self, descriptor: int, path: str, faults: Faults) -> None:
        super().__init__(descriptor)
        self._path = path
        self._faults = faults

    def fsync(self) -> None:
        """Sleep for the configured delay, then call fdatasync."""
        delay_ms = self._faults.settings.disk_delay_ms
        if delay_ms:
            time.sleep(delay_ms / 1000)
        super().fsync()

    def allocate(self, size: int) -> None:
        """Preallocate the file to `size` bytes. Raise ENOSPC if a full disk is simulated and the file would grow."""
        if self._faults.settings.disk_full and size > self.size():
            raise _no_space(self._path)
        super().allocate(size)


class FaultyDisk(SystemDisk):
    """The host's file system with injected faults."""

    def __init__(self, faults: Faults) -> None:
        self._faults = faults

    def open(self, path: str, *, create: bool = False) -> FaultyFile:
        """Open a file. Raise ENOSPC if a full disk is simulated and the file would have to be created."""
        if create and self._faults.settings.disk_full and not os.path.exists(path):
            raise _no_space(path)
        return FaultyFile(open_descriptor(path, create=create), path, self._faults)


class FaultySynchronizer:
    """Uses the host's fastest fsync method, or a thread that applies the delay while the disk is slow."""

    def __init__(self, loop: asyncio.AbstractEventLoop, file: DiskFile, faults: Faults) -> None:
        self._loop = loop
        self._faults = faults
        self._quick = synchronizer_for(loop, file)
        self._slow: Synchronizer | None = None

    def start(self, file: DiskFile, done: Done, *, may_block: bool = False) -> bool:
        """Start an fsync of `file`, with the injected delay if any. Return True if it has already succeeded.

        If the result is False, `done` is called later with None or the error.

        Args:
            may_block: True if blocking the event loop would not delay any client.
        """
        if not self._faults.settings.disk_delay_ms:
            return self._quick.start(file, done, may_block=may_block)
        if self._slow is None:
            self._slow = ThreadSynchronizer(self._loop)
        return self._slow.start(file, done, may_block=may_block)

    def close(self) -> None:
        """Close both underlying synchronizers."""
        self._quick.close()
        if self._slow is not None:
            self._slow.close()


def _no_space(path: str) -> OSError:
    return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
