"""The portable operating system layer, written for macOS. docs/reference/install.md lists its gaps."""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import resource
import select
import socket
import stat
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from typing import Any

import psutil

# ── files ─────────────────────────────────────────────────────────────────────────────────────────────────────────────

NO_KEY: tuple[int, ...] = ()
_ZEROS_BYTES = 1 << 20
_OPEN_MAX = 10240  # <sys/syslimits.h> on macOS


def fsync(descriptor: int) -> None:
    """Make a file durable. On macOS, a plain fsync would leave the data in the drive's cache."""
    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            # Some file systems lack the request. After any other error, a second attempt could hide lost writes.
            if error.errno not in (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL):
                raise
    os.fsync(descriptor)


fdatasync = fsync


def allocate(descriptor: int, size_bytes: int) -> None:
    """Extend a file to at least this size by writing zeros, because ftruncate would reserve no disk space."""
    offset = os.fstat(descriptor).st_size
    while offset < size_bytes:
        offset += os.pwrite(descriptor, bytes(min(_ZEROS_BYTES, size_bytes - offset)), offset)


def written_ranges(descriptor: int, start: int, end: int) -> list[tuple[int, int]]:
    """Return the whole range, because `allocate` leaves no holes."""
    return [(start, end)]


@contextmanager
def anonymous_file(folder: Path | None = None) -> Iterator[Path]:
    """Create a temporary file. It needs a name, because all who open /dev/fd/N on macOS share one file offset."""
    with tempfile.NamedTemporaryFile(dir=folder) as file:
        yield Path(file.name)


@contextmanager
def memory_file() -> Iterator[Path]:
    """Create a file in the system's temporary directory, because macOS has no files in memory."""
    with anonymous_file() as file:
        yield file


def raise_file_limit() -> None:
    """Raise the soft limit on open files. macOS reports an infinite hard limit, but may refuse more than OPEN_MAX."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _OPEN_MAX if hard == resource.RLIM_INFINITY else min(hard, _OPEN_MAX)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


# ── sockets ───────────────────────────────────────────────────────────────────────────────────────────────────────────

SOCKET_PATH_BYTES_MAX = 103
POLL_HUNG_UP = select.POLLHUP
TCP_KEEPIDLE: int | None = getattr(socket, "TCP_KEEPIDLE", getattr(socket, "TCP_KEEPALIVE", None))
TCP_KEEPINTVL: int | None = getattr(socket, "TCP_KEEPINTVL", None)
TCP_KEEPCNT: int | None = getattr(socket, "TCP_KEEPCNT", None)
TCP_USER_TIMEOUT: int | None = None
_getpeereid = getattr(ctypes.CDLL(None), "getpeereid", None)


def user_of(connected: socket.socket) -> int | None:
    """Return the uid of the process at the other end of a Unix socket, or None if the system does not report it."""
    user, group = ctypes.c_uint32(), ctypes.c_uint32()
    if _getpeereid is None or _getpeereid(connected.fileno(), ctypes.byref(user), ctypes.byref(group)) != 0:
        return None
    return user.value


# ── processes and clocks ──────────────────────────────────────────────────────────────────────────────────────────────

uptime_seconds: Callable[[], float] = partial(time.clock_gettime, time.CLOCK_MONOTONIC)
"""On macOS this clock, unlike `time.monotonic`, keeps counting while the machine sleeps."""

adjtimex: Callable[[Any], int] | None = None


def boot_id() -> str:
    """Return a text that changes whenever `uptime_seconds` starts again, or "" if the system does not tell."""
    sysctl = getattr(ctypes.CDLL(None), "sysctlbyname", None)
    text, size = ctypes.create_string_buffer(64), ctypes.c_size_t(63)
    if sysctl is None or sysctl(b"kern.bootsessionuuid", text, ctypes.byref(size), None, ctypes.c_size_t(0)):
        return ""
    return text.value.decode()


@cache
def _guard() -> subprocess.Popen[bytes]:
    """Start a shell that kills its own process group when this process exits, and so closes the shell's input."""
    script = "trap '' HUP; read line; kill -s KILL 0"  # an orphaned group with a stopped member gets SIGHUP
    return subprocess.Popen(["/bin/sh", "-c", script], bufsize=0, stdin=subprocess.PIPE, process_group=0)


def prepare_child() -> Callable[[], None]:
    """Return a function that a forked child calls in order to be killed when this process exits.

    The child cannot watch for that itself, because it may be stopped, or hold the GIL in an endless call.
    """
    if _guard().poll() is not None:  # the shell has died, so another one is started
        _guard.cache_clear()
    guard = _guard()

    def join_group() -> None:
        assert guard.stdin is not None
        os.setpgid(0, guard.pid)
        guard.stdin.close()  # until now, the inherited pipe has kept the shell waiting

    return join_group


def close_inherited_files(kept: int) -> None:
    """Close the inherited sockets (except `kept`) and lock files. A kqueue is not inherited."""
    locks = {file.fd for file in psutil.Process().open_files() if file.path.endswith("/lock")}
    for number in map(int, os.listdir("/dev/fd")):
        try:
            is_socket = stat.S_ISSOCK(os.fstat(number).st_mode)
        except OSError:
            continue  # The descriptor of the directory listing itself
        if number != kept and (is_socket or number in locks):
            os.close(number)


def activity(pid: int) -> tuple[bool | None, float]:
    """Return whether a child process is asleep (None if that is unknown), and its CPU time in seconds."""
    try:
        process = psutil.Process(pid)
        times = process.cpu_times()
        is_asleep = None if psutil.MACOS else process.status() == psutil.STATUS_SLEEPING  # macOS always says "running"
        return is_asleep, times.user + times.system
    except psutil.Error:  # The process is exiting.
        return False, 0.0


def thread_clock() -> Callable[[], float]:
    """Return a clock of elapsed seconds, which is an upper bound on the CPU time of the calling thread."""
    return time.monotonic


# ── memory ────────────────────────────────────────────────────────────────────────────────────────────────────────────

malloc_trim: Callable[[int], int] | None = None


def limit_malloc_arenas() -> None:
    """Do nothing, because only glibc needs this."""


def resident_bytes() -> int:
    """Return the resident memory of this process."""
    return anonymous_bytes(os.getpid())


def own_memory_gauge() -> Callable[[], int]:
    """Return a function that measures the `anonymous_bytes` of this process."""
    return resident_bytes


def host_memory_bytes(root: Path = Path("/")) -> int:
    """Return the host's memory. There are no control groups to look for under `root`."""
    return int(psutil.virtual_memory().total)


def anonymous_bytes(pid: int) -> int:
    """Return all of a process's resident memory, because macOS shows its parts only to root. 0 if it has exited."""
    try:
        return int(psutil.Process(pid).memory_info().rss)
    except psutil.Error:
        return 0


private_bytes = anonymous_bytes
