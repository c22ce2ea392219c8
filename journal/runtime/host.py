"""The production `Environment`: the host's real clocks, file system and network."""

from __future__ import annotations

import asyncio
import ctypes
import os
import random
import socket
import ssl
import time
from contextlib import closing
from pathlib import Path

from journal import system
from journal.configuration import split_host
from journal.durable_files import fsync_directory
from journal.environment import CONNECT_SECONDS_MAX, ConnectionHandler, Environment
from journal.frames import PeerReader
from journal.raft import listener


class SystemClock:
    """The host's clocks."""

    monotonic = staticmethod(system.uptime_seconds)
    """Leases depend on this clock. Hot path: called ten times per transaction, so it has no wrapper."""

    def wall_us(self) -> int:
        """Return the time in microseconds since the Unix epoch."""
        return time.time_ns() // 1000


_CLOSED = 1 << 30  # an invalid file descriptor; with -1, some calls raise ValueError


class SystemFile:
    """An open file on the host. It is closed by `close` or when it is garbage-collected."""

    __slots__ = ("_descriptor",)

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def write(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        """Write all of `data` at `offset`, repeating pwrite after short writes."""
        written = os.pwrite(self._descriptor, data, offset)
        if written == len(data):
            return

        # A write may be short, for example when the disk is nearly full. The next one continues it, or raises the
        # error.
        rest = memoryview(data)[written:]
        while rest:
            offset += written
            written = os.pwrite(self._descriptor, rest, offset)
            rest = rest[written:]

    def read(self, length: int, offset: int) -> bytes:
        """Read `length` bytes at `offset` with pread. The result is shorter only at the end of the file."""
        data = os.pread(self._descriptor, length, offset)
        if len(data) == length or not data:
            return data

        # A short read does not prove that the file has ended. Only an empty one does.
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
        """Return the (start, end) byte ranges that may hold written data."""
        return system.written_ranges(self._descriptor, start, end)

    def fsync(self) -> None:
        """Make the file's data durable with fdatasync, which releases the GIL."""
        system.fdatasync(self._descriptor)

    def truncate(self, size: int) -> None:
        """Set the file size with ftruncate."""
        os.ftruncate(self._descriptor, size)

    def allocate(self, size: int) -> None:
        """Preallocate the file up to `size` bytes with fallocate.

        The first write to preallocated space is slower to fsync than overwriting explicit zeros (280 versus 220 µs on
        one machine; 125 µs for both on another), but faster than an append.
        """
        if size > self.size():
            system.allocate(self._descriptor, size)

    def size(self) -> int:
        """Return the file size in bytes."""
        return os.fstat(self._descriptor).st_size

    def close(self) -> None:
        """Close the file. Later reads fail with EBADF instead of reading a file that reuses the descriptor."""
        # The descriptor is replaced first, so that it is never closed twice, even if closing fails.
        descriptor, self._descriptor = self._descriptor, _CLOSED
        if descriptor != _CLOSED:
            os.close(descriptor)

    def __del__(self) -> None:
        self.close()

    def fileno(self) -> int:
        """Return the file descriptor."""
        return self._descriptor


def open_descriptor(path: str, *, create: bool) -> int:
    """Open a file for reading and writing, and return its descriptor."""
    return os.open(path, os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT if create else 0), 0o600)


class SystemDisk:
    """The host's file system."""

    def open(self, path: str, *, create: bool = False) -> SystemFile:
        """Open a file for reading and writing."""
        return SystemFile(open_descriptor(path, create=create))

    def names(self, directory: str) -> list[str]:
        """Return the sorted names in `directory`, or an empty list if it does not exist."""
        try:
            return sorted(os.listdir(directory))
        except FileNotFoundError:
            return []

    def make_directory(self, directory: str) -> None:
        """Create the directory and its parents if they do not exist."""
        Path(directory).mkdir(parents=True, exist_ok=True)

    def rename(self, source: str, target: str) -> None:
        """Rename a file atomically, replacing `target` if it exists."""
        os.replace(source, target)

    def remove(self, path: str) -> None:
        """Delete a file."""
        os.remove(path)

    def fsync_directory(self, directory: str) -> None:
        """Fsync the directory, which makes its entries durable."""
        fsync_directory(directory)


class _Timex(ctypes.Structure):
    """The leading fields of struct timex from <sys/timex.h>, padded for the fields that the kernel also writes."""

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
    """The clock error bound that the time daemon (chronyd, ntpd) has reported to the kernel.

    The bound is `maxerror` from adjtimex(2). It includes the distance to the reference clock and grows by 500 ppm while
    the clock is not corrected. The value is cached for `_CLOCK_ERROR_SECONDS`, during which it grows by 25 µs. There is
    no bound if the kernel reports the clock as unsynchronized.
    """

    _UNSYNCHRONIZED = 0x40  # STA_UNSYNC in <sys/timex.h>
    _ERROR_STATE = 5  # TIME_ERROR

    def __init__(self) -> None:
        self._read = system.adjtimex
        self._timex = _Timex()
        self._known_until = 0.0
        self._error_us: int | None = None

    def error_us(self) -> int | None:
        """Return the kernel's `maxerror` in microseconds, or None if no bound is known."""
        now = time.monotonic()
        if now >= self._known_until:
            self._known_until = now + _CLOCK_ERROR_SECONDS
            self._error_us = self._ask()
        return self._error_us

    def _ask(self) -> int | None:
        """Call adjtimex(2), and return its `maxerror` (µs), or None if the kernel has no bound."""
        if self._read is None:  # The operating system has no such call.
            return None
        timex = self._timex
        timex.modes = 0  # Only read; any other mode would adjust the clock.
        state = self._read(ctypes.byref(timex))
        if state < 0 or state == self._ERROR_STATE or timex.status & self._UNSYNCHRONIZED:
            return None
        return int(timex.maxerror)


_SILENCE_MS_MAX = 3000


def keep_alive(connection: socket.socket | None, *, may_stall: bool = False) -> None:
    """Set TCP keepalive and a user timeout, so that the kernel closes connections to unresponsive peers.

    Otherwise TCP would retransmit with growing backoff, and connections would recover slowly after a partition.

    Args:
        may_stall: Set no user timeout, because that would also end a connection whose peer only stops reading.
    """
    if connection is None or connection.family not in (socket.AF_INET, socket.AF_INET6):
        return

    # An idle connection is probed after a second, and then every second, three times. The user timeout covers one with
    # unacknowledged data. An option that this operating system lacks is None.
    for level, option, value in (
        (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
        (socket.IPPROTO_TCP, system.TCP_KEEPIDLE, 1),
        (socket.IPPROTO_TCP, system.TCP_KEEPINTVL, 1),
        (socket.IPPROTO_TCP, system.TCP_KEEPCNT, 3),
        (socket.IPPROTO_TCP, system.TCP_USER_TIMEOUT, 0 if may_stall else _SILENCE_MS_MAX),
    ):
        if option is not None:
            connection.setsockopt(level, option, value)


def with_keepalive(handler: ConnectionHandler) -> ConnectionHandler:
    """Return a handler that enables TCP keepalive and then calls `handler`."""

    async def watched(reader: PeerReader, writer: asyncio.StreamWriter) -> None:
        keep_alive(writer.get_extra_info("socket"))
        await handler(reader, writer)

    return watched


class SystemNetwork:
    """TCP, with TLS when a context is given."""

    async def listen(
        self, handler: ConnectionHandler, host: str, port: int, tls: ssl.SSLContext | None
    ) -> listener.PeerListener:
        """Listen for peer connections, with TCP keepalive on each; see `journal.raft.listener`."""
        return await listener.listen(with_keepalive(handler), split_host(host)[1], port, tls)

    async def connect(
        self, host: str, port: int, tls: ssl.SSLContext | None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a connection with TCP keepalive enabled."""
        loop = asyncio.get_running_loop()
        reader = PeerReader(loop=loop)
        protocol = asyncio.StreamReaderProtocol(reader, loop=loop)
        name, address = split_host(host)

        # The TCP connection and the TLS handshake are separate steps, so that a host that is down is given up quickly,
        # while a busy one has time for the handshake.
        async with asyncio.timeout(CONNECT_SECONDS_MAX):  # The caller limits the TLS handshake.
            transport, _ = await loop.create_connection(lambda: asyncio.Protocol() if tls else protocol, address, port)

        # The socket passes to a TLS transport as a duplicate, because closing the plain transport closes the original.
        if tls:
            if transport.is_closing():
                raise ConnectionResetError(f"{address}:{port} has closed the connection")
            with closing(transport):
                connected = transport.get_extra_info("socket").dup()
            transport, _ = await loop.create_connection(lambda: protocol, sock=connected, ssl=tls, server_hostname=name)

        writer = asyncio.StreamWriter(transport, protocol, reader, loop)
        keep_alive(writer.get_extra_info("socket"))
        return reader, writer


def real_environment() -> Environment:
    """Return an `Environment` with the host's clock, random source, file system and TCP."""
    # A follower draws an election timeout for every leader message; SystemRandom would make a system call each time.
    return Environment(
        SystemClock(), random.Random(), SystemDisk(), SystemNetwork(), KernelClockError(), boot_id=system.boot_id()
    )
