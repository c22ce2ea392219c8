"""Injectable interfaces for time, randomness, disk and network.

Journal code never calls `time`, `random` or `os` directly. It receives an `Environment` instead. A real node uses
`real_environment()`. Tests and the simulation substitute a `SimulatedDisk` and a manual clock
(`tests/journal/simulated.py`), so that a whole cluster can run in one process from a seed and lose its unsynced
writes at any time.

The disk interface makes only the weakest guarantees of real disks. Until `fsync` returns, writes may reach the disk in
any order, partially, or not at all. A directory change (create, rename, remove) is not durable until `fsync_directory`
returns.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol

from journal.frames import PeerReader

CONNECT_SECONDS_MAX = 2.0
"""How long a node waits for a TCP connection. A new attempt notices a healed network sooner than a retransmission."""

ConnectionHandler = Callable[[PeerReader, asyncio.StreamWriter], Awaitable[None]]


class WallClock(Protocol):
    """A source of wall-clock and monotonic time."""

    def wall_us(self) -> int:
        """Return microseconds since the Unix epoch. The value may jump forward or backward."""
        ...

    def monotonic(self) -> float:
        """Return seconds since an arbitrary starting point. The value never decreases."""
        ...


class RandomSource(Protocol):
    """A source of random numbers, such as `random.Random`."""

    def random(self) -> float:
        """Return a random float in [0, 1)."""
        ...


class DiskFile(Protocol):
    """One open file. All calls may raise OSError."""

    def write(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        """Write all of `data` at `offset`, or raise."""
        ...

    def read(self, length: int, offset: int) -> bytes:
        """Read `length` bytes at `offset`. The result is shorter only at the end of the file."""
        ...

    def written(self, start: int, end: int) -> list[tuple[int, int]]:
        """Return the (start, end) byte ranges within the given range that may hold data, in order.

        All other bytes in the range read as zeros. Where the system allows it, the range leaves the page cache.
        """
        ...

    def fsync(self) -> None:
        """Block until all earlier writes are durable."""
        ...

    def truncate(self, size: int) -> None:
        """Set the file's size. Any added bytes read as zeros."""
        ...

    def allocate(self, size: int) -> None:
        """Extend the file with zeros to at least `size` bytes and reserve its disk blocks.

        Later writes within that size cannot fail because the disk is full, and their fsync does not have to update the
        file's length.
        """
        ...

    def size(self) -> int:
        """Return the current size in bytes."""
        ...

    def close(self) -> None:
        """Close the file without an fsync."""
        ...

    def fileno(self) -> int:
        """Return the operating system's file descriptor, or -1 if there is none."""
        ...


Done = Callable[[OSError | None], None]
"""Callback that runs in the event loop's thread when an fsync completes. It receives the error, or None on success."""


class Synchronizer(Protocol):
    """Runs one fsync at a time on behalf of the event loop."""

    def start(self, file: DiskFile, done: Done, *, may_block: bool = False) -> bool:
        """Start an fsync of `file`, and return True if it has already completed successfully.

        If the result is False, `done` is called later, never from within this call.

        Args:
            may_block: True if blocking the event loop would not delay any client.
        """
        ...

    def close(self) -> None:
        """Release all resources. No fsync may be in flight."""
        ...


class Disk(Protocol):
    """File system operations on a directory tree."""

    def open(self, path: str, *, create: bool = False) -> DiskFile:
        """Open a file for reading and writing. Raises FileNotFoundError if it is missing and `create` is False."""
        ...

    def names(self, directory: str) -> list[str]:
        """Return the sorted names in a directory, or an empty list if the directory does not exist."""
        ...

    def make_directory(self, directory: str) -> None:
        """Create the directory and its parents if they do not exist."""
        ...

    def rename(self, source: str, target: str) -> None:
        """Atomically replace `target` by `source`."""
        ...

    def remove(self, path: str) -> None:
        """Remove a file."""
        ...

    def fsync_directory(self, directory: str) -> None:
        """Block until all file creations, renames and removals in the directory are durable."""
        ...


class Listening(Protocol):
    """A listening socket."""

    def close(self) -> None:
        """Stop accepting connections."""
        ...


class Network(Protocol):
    """Byte streams between nodes."""

    async def listen(self, handler: ConnectionHandler, host: str, port: int, tls: ssl.SSLContext | None) -> Listening:
        """Start listening, and call `handler` for each accepted connection."""
        ...

    async def connect(
        self, host: str, port: int, tls: ssl.SSLContext | None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a connection or raise OSError."""
        ...


class ClockErrorSource(Protocol):
    """A source of the error bound of the host's clock."""

    def error_us(self) -> int | None:
        """Return the maximum difference between the clock and true time in µs, or None while it is unknown."""
        ...


class UnknownClockError:
    """A clock error source for hosts whose clock error is unknown."""

    def error_us(self) -> int | None:
        """Return None, because the error is unknown."""
        return None


@dataclass(frozen=True)
class Environment:
    """All external dependencies of the journal code.

    Attributes:
        synchronizer: Factory for the object that runs fsyncs. None selects the best implementation that the host
            supports (`journal.log.fsync`).
        boot_id: Stays the same for as long as the monotonic clock keeps its starting point. Empty if unknown.
    """

    clock: WallClock
    random: RandomSource
    disk: Disk
    network: Network
    clock_error: ClockErrorSource = UnknownClockError()
    synchronizer: Callable[[asyncio.AbstractEventLoop, DiskFile], Synchronizer] | None = None
    boot_id: str = ""
