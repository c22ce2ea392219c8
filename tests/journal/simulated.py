"""An in-memory disk and clock for tests and whole-cluster simulation.

For every file, `SimulatedDisk` tracks the durable contents and the writes since the last fsync. `crash` uses a given
random source to decide which of those writes survive: none, all, or any subset of their 512-byte sectors, which
produces torn writes. Directory entries are treated the same way. The disk also injects faults: `fail` makes the n-th
future operation of a kind raise an errno, `capacity_bytes` simulates a full disk, and `flip` corrupts a durable bit.

A machine can also crash in the middle of an operation sequence. `stop_after` sets the number of operations before the
crash, and `after_crash` returns the disk that the next start will find. Code that is still running keeps writing to the
old disk, without effect. `SimulatedSynchronizer` gives an fsync a duration, during which the machine may crash too.
"""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import Callable
from enum import Enum
from random import Random

from journal.environment import DiskFile, Done

SECTOR_BYTES = 512


class Loss(Enum):
    """The effect of a crash on writes that have not been fsynced."""

    NOTHING = "nothing"
    """A process crash: the operating system survives and writes everything."""
    EVERYTHING = "everything"
    """A power failure before any of the writes has reached the disk."""
    SOME = "some"
    """A power failure during writeback: any subset of the sectors survives."""


class _Inode:
    __slots__ = ("bad_sector", "content", "durable", "pending", "writes_count")

    def __init__(self) -> None:
        self.content = bytearray()
        self.durable = bytearray()
        self.pending: list[tuple[int, bytes]] = []
        self.writes_count = 0
        """Total number of writes so far. `pending` holds the most recent of them."""
        self.bad_sector: int | None = None
        """The offset of a sector that cannot be read until it is written or cut off."""

    def has_bad_sector(self, start: int, end: int) -> bool:
        return self.bad_sector is not None and start < self.bad_sector + SECTOR_BYTES and self.bad_sector < end


class SimulatedFile:
    """An open file of a SimulatedDisk."""

    __slots__ = ("_disk", "_inode", "_path")

    def __init__(self, disk: SimulatedDisk, path: str, inode: _Inode) -> None:
        self._disk = disk
        self._path = path
        self._inode = inode

    def write(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        """Write to the simulated page cache."""
        self._disk.check("write", self._path)
        content = self._inode.content
        end = offset + len(data)
        if end > len(content):
            self._disk.grow(end - len(content), self._path)
            content.extend(bytes(end - len(content)))
        content[offset:end] = data
        if self._inode.has_bad_sector(offset, end):
            self._inode.bad_sector = None
        self._inode.pending.append((offset, bytes(data)))
        self._inode.writes_count += 1

    def read(self, length: int, offset: int) -> bytes:
        """Read from the simulated page cache."""
        self._disk.check("read", self._path)
        if self._inode.has_bad_sector(offset, offset + length):
            raise OSError(errno.EIO, os.strerror(errno.EIO), self._path)
        return bytes(self._inode.content[offset : offset + length])

    def written(self, start: int, end: int) -> list[tuple[int, int]]:
        """Report the whole range as written."""
        return [(start, end)]

    def fsync(self) -> None:
        """Make all writes durable, or raise an injected error and leave their state uncertain, like a real fsync."""
        self._disk.check("synchronize", self._path)
        self._harden(self._inode.writes_count)

    def begin_synchronize(self) -> Callable[[], None]:
        """Start an fsync and return a function that completes it. Writes made in between are not covered."""
        self._disk.check("synchronize", self._path)
        writes_count = self._inode.writes_count
        return lambda: self._harden(writes_count)

    def _harden(self, writes_count: int) -> None:
        """Make the file's first `writes_count` writes durable."""
        inode = self._inode
        if len(inode.content) > len(inode.durable):
            inode.durable.extend(bytes(len(inode.content) - len(inode.durable)))
        done = max(0, len(inode.pending) - (inode.writes_count - writes_count))
        for offset, data in inode.pending[:done]:
            inode.durable[offset : offset + len(data)] = data
        del inode.pending[:done]

    def truncate(self, size: int) -> None:
        """Shrink or extend the file, durably at the time of the call.

        Journaling file systems order a size change before later fsyncs.
        """
        self._disk.check("write", self._path)
        if self._inode.has_bad_sector(size, len(self._inode.content)):
            self._inode.bad_sector = None
        for content in (self._inode.content, self._inode.durable):
            if len(content) > size:
                del content[size:]
            else:
                content.extend(bytes(size - len(content)))
        # Writes past the new end stay in the list as empty writes, so that counting from the list's end still works.
        self._inode.pending = [(offset, data[: max(0, size - offset)]) for offset, data in self._inode.pending]

    def allocate(self, size: int) -> None:
        """Extend the file with zeros up to `size`. Raises OSError (ENOSPC) if the disk is full."""
        self._disk.check("allocate", self._path)
        missing = size - len(self._inode.content)
        if missing > 0:
            self._disk.grow(missing, self._path)
            self._inode.content.extend(bytes(missing))

    def size(self) -> int:
        """Return the file size, including writes that are not durable yet."""
        return len(self._inode.content)

    def close(self) -> None:
        """Do nothing."""

    def fileno(self) -> int:
        """Return -1, because a simulated file has no descriptor."""
        return -1


class SimulatedDisk:
    """An in-memory file system with crash simulation and fault injection."""

    def __init__(self, capacity_bytes: int | None = None) -> None:
        self.capacity_bytes = capacity_bytes
        self._names: dict[str, _Inode] = {}
        self._durable_names: dict[str, _Inode] = {}
        self._failures: dict[str, tuple[int, int, str]] = {}
        self._stop: tuple[int, Callable[[], None]] | None = None

    # ---- the Disk protocol ----

    def open(self, path: str, *, create: bool = False) -> SimulatedFile:
        """Open a file, creating it if `create` is set. Raises FileNotFoundError otherwise."""
        inode = self._names.get(path)
        if inode is None:
            if not create:
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
            self.check("create", path)
            inode = self._names[path] = _Inode()
        return SimulatedFile(self, path, inode)

    def names(self, directory: str) -> list[str]:
        """Return the sorted names of the files directly in `directory`."""
        prefix = directory.rstrip("/") + "/"
        return sorted(
            path[len(prefix) :] for path in self._names if path.startswith(prefix) and "/" not in path[len(prefix) :]
        )

    def make_directory(self, directory: str) -> None:
        """Do nothing, because simulated directories exist implicitly."""

    def rename(self, source: str, target: str) -> None:
        """Rename a file atomically."""
        self.check("rename", source)
        if source not in self._names:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), source)
        self._names[target] = self._names.pop(source)

    def remove(self, path: str) -> None:
        """Remove a file's directory entry."""
        self.check("remove", path)
        if path not in self._names:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        del self._names[path]

    def fsync_directory(self, directory: str) -> None:
        """Make the directory entries under `directory` durable."""
        self.check("synchronize_directory", directory)
        prefix = directory.rstrip("/") + "/"
        kept = {path: inode for path, inode in self._durable_names.items() if not path.startswith(prefix)}
        kept.update((path, inode) for path, inode in self._names.items() if path.startswith(prefix))
        self._durable_names = kept

    # ---- faults ----

    def fail(self, operation: str, code: int, *, after: int = 0, path: str = "") -> None:
        """Make a future `operation` on a path that contains `path` fail once with the errno `code`.

        The first `after` matching operations still succeed.
        """
        self._failures[operation] = (after, code, path)

    def check(self, operation: str, path: str) -> None:
        """Count one disk operation, and trigger any crash or error that `stop_after` or `fail` scheduled for it."""
        if self._stop is not None and operation != "read":
            remaining, stop = self._stop
            self._stop = (remaining - 1, stop) if remaining else None
            if not remaining:
                stop()
        due = self._failures.get(operation)
        if due is None or due[2] not in path:
            return
        after, code, fragment = due
        if after > 0:
            self._failures[operation] = (after - 1, code, fragment)
            return
        del self._failures[operation]
        raise OSError(code, os.strerror(code), path)

    def stop_after(self, operations: int, stop: Callable[[], None]) -> None:
        """Call `stop` just before the operation that follows `operations` more operations. Reads are not counted.

        `stop` should capture the disk with `after_crash` and ensure that code that keeps running has no visible effect.
        """
        self._stop = (operations, stop)

    def grow(self, size: int, path: str) -> None:
        """Raise OSError (ENOSPC) if `size` more bytes would exceed the disk's capacity."""
        if self.capacity_bytes is None:
            return
        if self.used_bytes() + size > self.capacity_bytes:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)

    def used_bytes(self) -> int:
        """Return the total size of all files."""
        return sum(len(inode.content) for inode in self._names.values())

    def flip(self, path: str, offset: int, bit: int = 0) -> None:
        """Flip one bit in both the cached and the durable contents of a file."""
        inode = self._names[path]
        for content in (inode.content, inode.durable):
            if offset < len(content):
                content[offset] ^= 1 << bit

    def content(self, path: str) -> bytes:
        """Return what a file holds, even if it cannot be read."""
        return bytes(self._names[path].content)

    def paths(self) -> list[str]:
        """Return the sorted paths of all files."""
        return sorted(self._names)

    def overwrite(self, path: str, content: bytes | None) -> None:
        """Durably replace what a file holds, or remove the file if `content` is None. Open files see the change."""
        if content is None:
            del self._names[path]
            self._durable_names.pop(path, None)
        else:
            inode = self._names[path]
            inode.content[:], inode.durable[:], inode.pending = content, content, []

    def break_sector(self, path: str, offset: int) -> None:
        """Make every read of the sector with this offset fail with EIO."""
        self._names[path].bad_sector = offset - offset % SECTOR_BYTES

    def crash(self, chance: Random, loss: Loss) -> None:
        """Simulate a crash in place, leaving what a restart would find. Open files must not be used afterward."""
        survivor = self.after_crash(chance, loss)
        self._names, self._durable_names = survivor._names, survivor._durable_names

    def after_crash(self, chance: Random, loss: Loss) -> SimulatedDisk:
        """Return the disk that a restart would find if the machine crashed now.

        This disk is unchanged, and its open files keep writing to it.
        """
        names = dict(self._names if loss is Loss.NOTHING else self._durable_names)
        if loss is Loss.SOME:
            for path in sorted(set(self._names) | set(names)):
                if chance.random() < 0.5:
                    if path in self._names:
                        names[path] = self._names[path]
                    else:
                        del names[path]
        survivor = SimulatedDisk(self.capacity_bytes)
        # Two names of one file, from a rename that is only half durable, keep sharing one inode.
        inodes: dict[int, _Inode] = {}
        for path in sorted(names):
            inode = names[path]
            if id(inode) not in inodes:
                inodes[id(inode)] = self._surviving(inode, chance, loss)
            survivor._names[path] = inodes[id(inode)]
        survivor._durable_names = dict(survivor._names)
        return survivor

    @staticmethod
    def _surviving(inode: _Inode, chance: Random, loss: Loss) -> _Inode:
        survivor = bytearray(inode.content if loss is Loss.NOTHING else inode.durable)
        if len(inode.content) > len(survivor):
            survivor.extend(bytes(len(inode.content) - len(survivor)))
        if loss is Loss.SOME:
            # A sector is written atomically, in a state that the cache once had, so it holds a prefix of the writes.
            writes_kept: dict[int, int] = {}
            for number, (offset, data) in enumerate(inode.pending):
                position = 0
                while position < len(data):
                    start = offset + position
                    sector, within = divmod(start, SECTOR_BYTES)
                    length = min(len(data) - position, SECTOR_BYTES - within)
                    if sector not in writes_kept:
                        whole = chance.random() < 0.6
                        writes_kept[sector] = len(inode.pending) if whole else chance.randrange(len(inode.pending))
                    if number < writes_kept[sector]:
                        survivor[start : start + length] = data[position : position + length]
                    position += length
        found = _Inode()
        found.content = survivor
        found.durable = bytearray(survivor)
        found.bad_sector = inode.bad_sector
        return found


class SimulatedSynchronizer:
    """A `journal.log.fsync.Synchronizer` with simulated fsync latency.

    Args:
        loop: The event loop, which runs in virtual time.
        seconds: Returns the latency of the next fsync.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, seconds: Callable[[], float]) -> None:
        self._loop = loop
        self._seconds = seconds

    def start(self, file: DiskFile, done: Done, *, may_block: bool = False) -> bool:
        """Start an fsync. The writes made so far become durable when `done` is called, and not earlier."""
        assert isinstance(file, SimulatedFile)
        try:
            finish = file.begin_synchronize()
        except OSError as error:
            self._loop.call_soon(done, error)
            return False

        def end() -> None:
            finish()
            done(None)

        self._loop.call_later(self._seconds(), end)
        return False

    def close(self) -> None:
        """Do nothing."""


class ManualClock:
    """A clock that advances only when `advance` is called."""

    def __init__(self, wall_us: int = 1_700_000_000_000_000) -> None:
        self.now_us = wall_us

    def wall_us(self) -> int:
        """Return the time in microseconds since the Unix epoch."""
        return self.now_us

    def monotonic(self) -> float:
        """Return the time in seconds."""
        return self.now_us / 1_000_000

    def advance(self, microseconds: int) -> None:
        """Move the clock forward."""
        self.now_us += microseconds
