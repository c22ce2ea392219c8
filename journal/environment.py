"""Time, randomness, disk and network as things that can be replaced.

Journal code never calls `time`, `random` or `os` itself: it is handed an `Environment`. A real node uses
`real_environment()`. Tests and the simulation put a `SimulatedDisk` and a manual clock in its place
(`journal/runtime/simulated.py`), so that a whole cluster can run in one process under a seed and lose its un-synced writes at
any moment.

The disk's contract is the weakest one that real disks keep: a write is in the cache until `synchronize` returns, in any
order and possibly in part; a name (create, rename, remove) is in the cache until `synchronize_directory` returns.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol

from journal.frames import PeerReader

ConnectionHandler = Callable[[PeerReader, asyncio.StreamWriter], Awaitable[None]]


class WallClock(Protocol):
    """Where time comes from."""

    def wall_us(self) -> int:
        """Microseconds since the Unix epoch; may jump either way."""
        ...

    def monotonic(self) -> float:
        """Seconds since some moment; never goes back."""
        ...


class RandomSource(Protocol):
    """Where chance comes from; `random.Random` is one."""

    def random(self) -> float:
        """A float in [0, 1)."""
        ...

    def getrandbits(self, count: int, /) -> int:
        """An int of `count` random bits."""
        ...


class DiskFile(Protocol):
    """One open file. All calls may raise OSError."""

    def write(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        """Write all of `data` at `offset`, or raise."""
        ...

    def read(self, length: int, offset: int) -> bytes:
        """Read up to `length` bytes; shorter only at the end of the file."""
        ...

    def written(self, start: int, end: int) -> list[tuple[int, int]]:
        """The parts between `start` and `end` that may have been written to, in order. All others read as zeros."""
        ...

    def synchronize(self) -> None:
        """Return when everything written before is durable."""
        ...

    def truncate(self, size: int) -> None:
        """Set the file's size; growth reads as zeros."""
        ...

    def allocate(self, size: int) -> None:
        """Make the file at least `size` bytes long, reading as zeros, with blocks reserved: later writes within that
        size cannot meet a full disk, and synchronizing them need not change the file's length."""
        ...

    def size(self) -> int:
        """Current size in bytes."""
        ...

    def close(self) -> None:
        """Close; does not synchronize."""
        ...

    def fileno(self) -> int:
        """The operating system's descriptor, or -1 if there is none."""
        ...


Done = Callable[[OSError | None], None]
"""Called in the loop's thread when the synchronization has ended."""


class Synchronizer(Protocol):
    """Runs one synchronization at a time."""

    def start(self, file: DiskFile, done: Done, *, may_block: bool = False) -> bool:
        """Begin to synchronize `file`. True: that has succeeded already. Otherwise `done` is called later, never from within this call.
        `may_block`: no client would notice that the loop waits."""
        ...

    def close(self) -> None:
        """Release what it holds; nothing may be in flight."""
        ...


class Disk(Protocol):
    """A directory tree."""

    def open(self, path: str, *, create: bool = False) -> DiskFile:
        """Open for reading and writing. FileNotFoundError unless `create`."""
        ...

    def names(self, directory: str) -> list[str]:
        """Names in a directory, sorted; empty if there is no such directory."""
        ...

    def make_directory(self, directory: str) -> None:
        """Create it, and its parents, unless it exists."""
        ...

    def rename(self, source: str, target: str) -> None:
        """Atomically replace `target` by `source`."""
        ...

    def remove(self, path: str) -> None:
        """Remove a file."""
        ...

    def synchronize_directory(self, directory: str) -> None:
        """Return when names created, renamed and removed in it are durable."""
        ...


class Listening(Protocol):
    """A port on which connections are accepted."""

    def close(self) -> None:
        """Accept no more."""
        ...


class Network(Protocol):
    """Byte streams between nodes."""

    async def listen(self, handler: ConnectionHandler, host: str, port: int, tls: ssl.SSLContext | None) -> Listening:
        """Accept connections."""
        ...

    async def connect(
        self, host: str, port: int, tls: ssl.SSLContext | None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a connection or raise OSError."""
        ...


class ClockErrorSource(Protocol):
    """Who knows how good the host's clock is."""

    def error_us(self) -> int | None:
        """The largest difference, in µs, that the clock may have from true time; None while that is not known."""
        ...


class UnknownClockError:
    """The error is not known."""

    def error_us(self) -> int | None:
        """None."""
        return None


@dataclass(frozen=True)
class FixedClockError:
    """The operator has configured it."""

    bound_us: int

    def error_us(self) -> int | None:
        """What was configured."""
        return self.bound_us


@dataclass(frozen=True)
class Environment:
    """Everything that journal code takes from outside.

    Attributes:
        synchronizer: how to wait for the disk; None: the best that the host has (`journal.log.fsync`).
    """

    clock: WallClock
    random: RandomSource
    disk: Disk
    network: Network
    clock_error: ClockErrorSource = UnknownClockError()
    synchronizer: Callable[[asyncio.AbstractEventLoop, DiskFile], Synchronizer] | None = None
