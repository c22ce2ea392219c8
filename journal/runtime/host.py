"""The host's clocks, file system and network: what an `Environment` is made of outside of tests."""

from __future__ import annotations

import asyncio
import ctypes
import errno
import os
import random
import socket
import ssl
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from journal.environment import ClockErrorSource, ConnectionHandler, Environment
from journal.frames import PeerReader
from journal.raft import listener


class SystemClock:
    """The host's clocks."""

    monotonic = staticmethod(time.monotonic)
    """Seconds, CLOCK_MONOTONIC. HOT: asked ten times a transaction, so it is the function itself."""

    def wall_us(self) -> int:
        """Microseconds since the Unix epoch."""
        return time.time_ns() // 1000


_CLOSED = 1 << 30  # a descriptor that no file has; with -1 some calls raise ValueError


class SystemFile:
    """A file of the host, closed with `close`, or when nobody has it any more."""

    __slots__ = ("_descriptor",)

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def write(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        """pwrite until all is written."""
        written = os.pwrite(self._descriptor, data, offset)
        if written == len(data):
            return
        rest = memoryview(data)[written:]
        while rest:
            offset += written
            written = os.pwrite(self._descriptor, rest, offset)
            rest = rest[written:]

    def read(self, length: int, offset: int) -> bytes:
        """pread until `length` or the end of the file."""
        data = os.pread(self._descriptor, length, offset)
        if len(data) == length or not data:
            return data
        pieces = [data]
        have = len(data)
        while have < length:
            data = os.pread(self._descriptor, length - have, offset + have)
            if not data:
                break
            pieces.append(data)
            have += len(data)
        return b"".join(pieces)

    def written(self, start: int, end: int) -> list[tuple[int, int]]:
        """SEEK_DATA and SEEK_HOLE, which tell blocks that are only allocated from others; unless somebody has read them, so the cache forgets that."""
        os.posix_fadvise(self._descriptor, start, end - start, os.POSIX_FADV_DONTNEED)
        parts = []
        try:
            while start < end:
                begin = os.lseek(self._descriptor, start, os.SEEK_DATA)
                start = os.lseek(self._descriptor, begin, os.SEEK_HOLE)
                if begin < end:
                    parts.append((begin, min(start, end)))
        except OSError as error:
            if error.errno == errno.EINVAL:  # a file system that cannot tell
                return [(start, end)]
            if error.errno != errno.ENXIO:  # there is nothing more
                raise
        return parts

    def synchronize(self) -> None:
        """fdatasync; releases the GIL."""
        os.fdatasync(self._descriptor)

    def truncate(self, size: int) -> None:
        """ftruncate."""
        os.ftruncate(self._descriptor, size)

    def allocate(self, size: int) -> None:
        """fallocate. What is written there for the first time is slower to synchronize than what replaces zeros that were written
        (280 against 220 µs; 125 µs each on the machine before), and faster than an append."""
        if size > self.size():
            os.posix_fallocate(self._descriptor, 0, size)

    def size(self) -> int:
        """st_size."""
        return os.fstat(self._descriptor).st_size

    def close(self) -> None:
        """close. Who still reads gets EBADF, and not what another file has under the same number."""
        descriptor, self._descriptor = self._descriptor, _CLOSED
        if descriptor != _CLOSED:
            os.close(descriptor)

    def __del__(self) -> None:
        self.close()

    def fileno(self) -> int:
        """The descriptor."""
        return self._descriptor


def open_descriptor(path: str, *, create: bool) -> int:
    """Open a file for reading and writing."""
    return os.open(path, os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT if create else 0), 0o600)


class SystemDisk:
    """The host's file system."""

    def open(self, path: str, *, create: bool = False) -> SystemFile:
        """Open for reading and writing."""
        return SystemFile(open_descriptor(path, create=create))

    def names(self, directory: str) -> list[str]:
        """Sorted names."""
        try:
            return sorted(os.listdir(directory))
        except FileNotFoundError:
            return []

    def make_directory(self, directory: str) -> None:
        """mkdir -p."""
        Path(directory).mkdir(parents=True, exist_ok=True)

    def rename(self, source: str, target: str) -> None:
        """rename(2)."""
        os.replace(source, target)

    def remove(self, path: str) -> None:
        """unlink(2)."""
        os.remove(path)

    def synchronize_directory(self, directory: str) -> None:
        """fsync of the directory."""
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


class _Timex(ctypes.Structure):
    """struct timex of <sys/timex.h>, as far as it is read; the rest is room for the kernel."""

    _fields_ = (
        ("modes", ctypes.c_uint),
        ("offset", ctypes.c_long),
        ("freq", ctypes.c_long),
        ("maxerror", ctypes.c_long),
        ("esterror", ctypes.c_long),
        ("status", ctypes.c_int),
        ("rest", ctypes.c_byte * 256),
    )


_CLOCK_ERROR_SECONDS = 0.05


class KernelClockError:
    """What the synchronization daemon (chronyd, ntpd) has told the kernel: adjtimex(2), asked once in `_CLOCK_ERROR_SECONDS`, in which
    the bound grows by 25 ns.

    The bound is `maxerror`, which includes the distance to the reference and grows by 500 ppm while nothing corrects the
    clock. A kernel that says "not synchronized" knows nothing."""

    _UNSYNCHRONIZED = 0x40
    _ERROR_STATE = 5

    def __init__(self) -> None:
        self._read: Callable[[Any], int] | None = getattr(ctypes.CDLL(None), "adjtimex", None)
        self._timex = _Timex()
        self._known_until = 0.0
        self._error_us: int | None = None

    def error_us(self) -> int | None:
        """maxerror, or None."""
        now = time.monotonic()
        if now >= self._known_until:
            self._known_until = now + _CLOCK_ERROR_SECONDS
            self._error_us = self._ask()
        return self._error_us

    def _ask(self) -> int | None:
        if self._read is None:
            return None
        timex = self._timex
        timex.modes = 0
        state = self._read(ctypes.byref(timex))
        if state < 0 or state == self._ERROR_STATE or timex.status & self._UNSYNCHRONIZED:
            return None
        return int(timex.maxerror)


_SILENCE_MS_MAX = 3000


def _watch(writer: asyncio.StreamWriter) -> None:
    """Let the kernel end connections whose other end is silent, instead of retrying ever more rarely: after a partition
    they must be made anew quickly."""
    connection = writer.get_extra_info("socket")
    if connection is None or connection.family not in (socket.AF_INET, socket.AF_INET6):
        return
    for level, option, value in (
        (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
        (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1),
        (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1),
        (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3),
        (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _SILENCE_MS_MAX),
    ):
        connection.setsockopt(level, option, value)


class SystemNetwork:
    """TCP, with TLS when a context is given."""

    async def listen(
        self, handler: ConnectionHandler, host: str, port: int, tls: ssl.SSLContext | None
    ) -> listener.PeerListener:
        """See journal.raft.listener."""

        async def watched(reader: PeerReader, writer: asyncio.StreamWriter) -> None:
            _watch(writer)
            await handler(reader, writer)

        return await listener.listen(watched, host, port, tls)

    async def connect(
        self, host: str, port: int, tls: ssl.SSLContext | None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """asyncio.open_connection."""
        reader, writer = await asyncio.open_connection(host, port, ssl=tls)
        _watch(writer)
        return reader, writer


def real_environment(clock_error: ClockErrorSource | None = None) -> Environment:
    """The host's clock, randomness, file system and TCP.

    Args:
        clock_error: replaces what the kernel knows of its clock.
    """
    # A follower draws an election timeout for each message of its leader's: SystemRandom would ask the kernel each time.
    return Environment(SystemClock(), random.Random(), SystemDisk(), SystemNetwork(), clock_error or KernelClockError())
