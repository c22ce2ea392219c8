"""The operating system layer on Linux.

Hot path: every commit calls `fdatasync` or `KernelSynchronizer`, so they have no wrappers (tests.journal.bench_commit).
"""

from __future__ import annotations

import ctypes
import errno
import mmap
import os
import platform
import re
import resource
import select
import signal
import socket
import struct
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import asyncio

    from _typeshed import HasFileno

_libc = ctypes.CDLL(None, use_errno=True)

# ── files ─────────────────────────────────────────────────────────────────────────────────────────────────────────────

NO_KEY: tuple[int, ...] = (errno.ENOKEY,)
"""The error numbers of an encrypted directory that is locked."""

fsync: Callable[[int], None] = os.fsync
fdatasync: Callable[[int], None] = os.fdatasync


def allocate(descriptor: int, size_bytes: int) -> None:
    """Extend a file to at least this size, with disk space reserved. The new part reads as zeros."""
    os.posix_fallocate(descriptor, 0, size_bytes)


def written_ranges(descriptor: int, start: int, end: int) -> list[tuple[int, int]]:
    """Return the (start, end) byte ranges that hold written data, using SEEK_DATA and SEEK_HOLE.

    These calls skip blocks that are only preallocated, unless the blocks have been read into the page cache. The
    range is therefore evicted from the cache first.
    """
    os.posix_fadvise(descriptor, start, end - start, os.POSIX_FADV_DONTNEED)
    parts = []
    try:
        while start < end:
            begin = os.lseek(descriptor, start, os.SEEK_DATA)
            start = os.lseek(descriptor, begin, os.SEEK_HOLE)
            if begin < end:
                parts.append((begin, min(start, end)))
    except OSError as error:
        if error.errno == errno.EINVAL:  # the file system does not support SEEK_DATA
            return [(start, end)]
        if error.errno != errno.ENXIO:  # ENXIO means that no more data follows
            raise
    return parts


@contextmanager
def anonymous_file(folder: Path | None = None) -> Iterator[Path]:
    """Create a temporary file without a directory entry, so that a killed process leaves nothing behind."""
    with tempfile.TemporaryFile(dir=folder) as file:
        yield Path(f"/proc/self/fd/{file.fileno()}")


@contextmanager
def memory_file() -> Iterator[Path]:
    """Create a temporary file that needs no file system."""
    with os.fdopen(open_memory("boreal"), "rb") as file:
        yield Path(f"/proc/self/fd/{file.fileno()}")


def raise_file_limit() -> None:
    """Raise the soft limit on open files to the hard limit (`ulimit -Hn`, LimitNOFILE=)."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


# ── sockets ───────────────────────────────────────────────────────────────────────────────────────────────────────────

SOCKET_PATH_BYTES_MAX = 107  # sockaddr_un, unix(7)
POLL_HUNG_UP = select.POLLRDHUP
"""The poll event for a peer that has closed its end, even if unread data remains."""
TCP_KEEPIDLE: int | None = socket.TCP_KEEPIDLE
TCP_KEEPINTVL: int | None = socket.TCP_KEEPINTVL
TCP_KEEPCNT: int | None = socket.TCP_KEEPCNT
TCP_USER_TIMEOUT: int | None = socket.TCP_USER_TIMEOUT
_CREDENTIALS = struct.Struct("3i")  # struct ucred in unix(7): pid, uid, gid


def user_of(connected: socket.socket) -> int | None:
    """Return the uid of the process at the other end of a Unix socket."""
    _, user_id, _ = _CREDENTIALS.unpack(connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return int(user_id)


# ── processes and clocks ──────────────────────────────────────────────────────────────────────────────────────────────

uptime_seconds: Callable[[], float] = partial(time.clock_gettime, time.CLOCK_BOOTTIME)
"""A monotonic clock that, unlike `time.monotonic`, keeps counting while the machine is suspended."""

_PR_SET_PDEATHSIG, _PR_SET_DUMPABLE, _PR_SET_NO_NEW_PRIVS = 1, 4, 38
_CAPABILITY_VERSION = 0x20080522
_prctl = _libc.prctl
adjtimex: Callable[[Any], int] | None = getattr(ctypes.CDLL(None), "adjtimex", None)


def boot_id() -> str:
    """Return a text that changes whenever `uptime_seconds` starts again, or "" if the system does not tell."""
    try:
        with open("/proc/sys/kernel/random/boot_id") as file:
            return file.read().strip()
    except OSError:
        return ""


def prepare_child() -> Callable[[], None]:
    """Return a function that a forked child calls in order to be killed when this process exits."""
    return partial(exit_with_parent, os.getpid())


def close_inherited_files(kept: int) -> None:
    """Close the inherited sockets (except `kept`), lock files, and epoll descriptors.

    Clients and other nodes must notice when the node closes a socket. Closing the epoll descriptors keeps the event
    loop from running, should control ever return to it.
    """
    for entry in os.listdir("/proc/self/fd"):
        number = int(entry)
        try:
            target = os.readlink(f"/proc/self/fd/{entry}")
        except OSError:
            continue  # The descriptor of the directory listing itself
        if number != kept and (target.startswith("socket:") or target.endswith(("/lock", "[eventpoll]"))):
            os.close(number)


def activity(pid: int) -> tuple[bool | None, float]:
    """Return whether a child process is asleep, and its CPU time in seconds."""
    # The fields of proc(5) after the command's name, which may itself contain spaces and parentheses.
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    state, user_ticks, system_ticks = fields[0], int(fields[11]), int(fields[12])
    return state == "S", (user_ticks + system_ticks) / os.sysconf("SC_CLK_TCK")


def thread_clock() -> Callable[[], float]:
    """Return a function with which any thread can read the CPU time of the calling thread, in seconds."""
    return partial(time.clock_gettime, time.pthread_getcpuclockid(threading.get_ident()))


# ── memory ────────────────────────────────────────────────────────────────────────────────────────────────────────────

_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
malloc_trim: Callable[[int], int] | None = getattr(_libc, "malloc_trim", None)  # only glibc has it
_M_ARENA_MAX = -8


def limit_malloc_arenas() -> None:
    """Make threads share two heaps. Otherwise each keeps its largest size, which `malloc_trim` does not reduce."""
    if malloc_trim is not None:
        _libc.mallopt(_M_ARENA_MAX, 2)


def resident_bytes() -> int:
    """Return the resident memory of this process, or its peak value if /proc is unavailable."""
    try:
        # The second field is the resident pages.
        return int(Path("/proc/self/statm").read_text().split()[1]) * _PAGE_BYTES
    except OSError:
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024  # Linux reports KiB


def own_memory_gauge() -> Callable[[], int]:
    """Return a function that measures the `anonymous_bytes` of this process in a few microseconds."""
    statm = _own_statm(os.getpid())
    return lambda: _anonymous_bytes_in(os.pread(statm, 256, 0).decode())


def host_memory_bytes(root: Path = Path("/")) -> int:
    """Return the host's memory, or the limit of this process's control group if that is lower."""
    limits = [_PAGE_BYTES * os.sysconf("SC_PHYS_PAGES")]

    # A line names the group for the memory controller (version 1), or for all controllers (version 2). The limit of
    # each enclosing group applies too.
    for controller, path in re.findall(r"^\d+:(memory|):/(.*)$", _read(root / "proc/self/cgroup"), re.MULTILINE):
        name = "memory.limit_in_bytes" if controller else "memory.max"  # version 1 or 2
        for group in (Path(path), *Path(path).parents):
            text = _read(root / "sys/fs/cgroup" / controller / group / name).strip()
            if text.isdigit():  # not "max", and not a missing file
                limits.append(int(text))
    return min(limits)


def anonymous_bytes(pid: int) -> int:
    """Return a process's resident memory without mapped files, which the kernel can drop. 0 if it has exited."""
    return _anonymous_bytes_in(_read(Path(f"/proc/{pid}/statm")))


def _anonymous_bytes_in(statm: str) -> int:
    """Return the anonymous memory according to the content of /proc/PID/statm, or 0 if that is empty."""
    fields = statm.split()
    if not fields:
        return 0
    resident_pages, file_pages = int(fields[1]), int(fields[2])
    return (resident_pages - file_pages) * _PAGE_BYTES


@cache
def _own_statm(pid: int) -> int:
    """Return a descriptor that stays open, so that the process can measure itself when none is free."""
    return os.open(f"/proc/{pid}/statm", os.O_RDONLY)


def private_bytes(pid: int) -> int:
    """Return the memory that a process shares with no other, or 0 if it has exited. This takes 1 ms per 100 MB."""
    found = re.search(r"Private_Dirty: +(\d+) kB", _read(Path(f"/proc/{pid}/smaps_rollup")))
    return int(found[1]) << 10 if found else 0


def _read(path: Path) -> str:
    try:
        return path.read_text()
    except OSError:  # The process has exited, the kernel has no such file, or no descriptor is free just now.
        return ""


# ── without a portable counterpart: callers check IS_LINUX ────────────────────────────────────────────────────────────


def exit_with_parent(parent: int) -> None:
    """Ask the kernel to kill this process when the node process `parent` exits, even if this process is hung."""
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        os._exit(1)  # The parent exited before the prctl call took effect.


def user_of_loopback_client(client_port: int, server_port: int) -> int | None:
    """Return the uid of the client of a TCP connection on 127.0.0.1, or None if the kernel does not list it."""
    address = f"{socket.htonl(socket.INADDR_LOOPBACK):08X}"
    ends = [f"{address}:{client_port:04X}", f"{address}:{server_port:04X}"]
    sockets = map(str.split, _read(Path("/proc/net/tcp")).splitlines())  # see proc_net(5)
    return next((int(fields[7]) for fields in sockets if fields[1:3] == ends), None)


def become_user(user_id: int) -> None:
    """Take this user and group ID for good, without capabilities or other groups. Raise OSError on failure.

    This cancels `exit_with_parent`. The user's other processes cannot inspect this one until `allow_inspection`.
    """
    # The capabilities below are those of one thread.
    if len(os.listdir("/proc/self/task")) > 1 and os.geteuid():
        raise OSError("other threads would keep their capabilities")

    # The user ID changes last, because changing the groups needs the present privileges.
    os.setgroups([])
    os.setresgid(user_id, user_id, user_id)
    os.setresuid(user_id, user_id, user_id)

    # The kernel clears the capabilities only of a process that was root.
    header, zero = ctypes.create_string_buffer(struct.pack("Ii", _CAPABILITY_VERSION, 0)), ctypes.c_ulong(0)
    if (
        _prctl(_PR_SET_DUMPABLE, zero)
        or _libc.capset(header, bytes(24))  # three empty sets of 64 bits each
        or _prctl(_PR_SET_NO_NEW_PRIVS, ctypes.c_ulong(1), zero, zero, zero)
    ):
        raise OSError(ctypes.get_errno(), "could not give up the capabilities")


def allow_inspection() -> None:
    """Give this process's files in /proc to its user again, after `become_user`."""
    _prctl(_PR_SET_DUMPABLE, ctypes.c_ulong(1))


def limit_memory(bytes_max: int) -> None:
    """Let this process allocate at most `bytes_max` more than it has now."""
    # The size of the address space, which RLIMIT_AS limits.
    pages = int(Path("/proc/self/statm").read_text().split()[0])
    limit = pages * _PAGE_BYTES + bytes_max
    _, hard = resource.getrlimit(resource.RLIMIT_AS)
    if hard == resource.RLIM_INFINITY or limit < hard:
        resource.setrlimit(resource.RLIMIT_AS, (limit, hard))


_READ_AHEAD_BYTES = 128 << 10  # Linux may ignore the rest of a larger request


def read_ahead(path: Path) -> None:
    """Ask the kernel to read a file into its cache, so that later reads do not block."""
    with path.open("rb") as file:
        for offset in range(0, path.stat().st_size, _READ_AHEAD_BYTES):
            os.posix_fadvise(file.fileno(), offset, _READ_AHEAD_BYTES, os.POSIX_FADV_WILLNEED)


def raise_oom_score() -> None:
    """Make the kernel kill this process first if memory runs out, where that is permitted."""
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")


@contextmanager
def short_path(path: Path) -> Iterator[str]:
    """Yield another path of a file that fits in a socket address, however long that of its directory is."""
    descriptor = os.open(path.parent, os.O_PATH)
    try:
        yield f"/proc/self/fd/{descriptor}/{path.name}"
    finally:
        os.close(descriptor)


_MFD_CLOEXEC = 1


def open_timer() -> int:
    """Return a nonblocking timerfd."""
    return os.timerfd_create(time.CLOCK_MONOTONIC, flags=os.TFD_CLOEXEC | os.TFD_NONBLOCK)


def set_timer(descriptor: int, deadline_ns: int) -> None:
    """Make a timerfd readable when `time.monotonic_ns` reaches the deadline. 0 cancels the timer."""
    os.timerfd_settime_ns(descriptor, flags=os.TFD_TIMER_ABSTIME, initial=deadline_ns)


def open_memory(name: str) -> int:
    """Return a new memfd, or raise OSError. Builds of Python for an old glibc, such as conda's, lack the function."""
    descriptor: int = _libc.memfd_create(name.encode(), _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "memfd_create")
    return descriptor


_Done = Callable[[OSError | None], None]

# Constants from linux/io_uring.h, for little-endian machines with the generic system call numbers (all architectures
# except alpha use these numbers).
_SETUP, _ENTER, _REGISTER = 425, 426, 427
_MACHINES = frozenset({"x86_64", "aarch64"})
_REGISTER_EVENTFD = 4
_OFFSET_SQ_RING, _OFFSET_SQES = 0, 0x10000000
_FEATURE_SINGLE_MMAP = 1
_OP_FSYNC = 3
_FSYNC_DATASYNC = 1
_PARAMETERS = struct.Struct("<10I 8I Q 8I Q")
"""struct io_uring_params: ten words, then the offsets of the submission ring and of the completion ring."""
_SUBMISSION = struct.Struct("<BBHiQQIIQQQQ")
"""struct io_uring_sqe: opcode, flags, ioprio, fd, off, addr, len, fsync_flags, user_data, then unused fields."""
_COMPLETION = struct.Struct("<QiI")
_WORD = struct.Struct("<I")


class KernelSynchronizer:
    """Runs fsyncs through an io_uring with a single entry.

    No explicit memory barriers are needed. The kernel reads the submission during the system call that submits it, and
    this class reads the completion after the system call that reads the eventfd.

    Raises:
        OSError: io_uring is unavailable or not permitted.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        if platform.machine() not in _MACHINES:
            raise OSError("io_uring is not supported on this platform")
        self._loop = loop
        self._call = _libc.syscall
        self._call.restype = ctypes.c_long

        # Create the ring. The kernel fills `parameters` with its layout.
        parameters = ctypes.create_string_buffer(_PARAMETERS.size)
        self._ring = self._check(self._call(ctypes.c_long(_SETUP), ctypes.c_uint(1), parameters))
        self._signal = -1

        # The kernel signals each completion on an eventfd, for which the event loop can wait like for a socket.
        try:
            self._map(_PARAMETERS.unpack(parameters.raw))
            self._signal = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
            signal = ctypes.c_int(self._signal)
            ring = ctypes.c_int(self._ring)
            self._check(
                self._call(
                    ctypes.c_long(_REGISTER),
                    ring,
                    ctypes.c_uint(_REGISTER_EVENTFD),
                    ctypes.byref(signal),
                    ctypes.c_uint(1),
                )
            )
        except BaseException:
            os.close(self._ring)
            if self._signal >= 0:
                os.close(self._signal)
            raise

        # The arguments of io_uring_enter never change: submit one entry, and wait for none.
        one, none = ctypes.c_uint(1), ctypes.c_uint(0)
        self._enter_arguments = (ctypes.c_long(_ENTER), ring, one, none, none, None, ctypes.c_size_t(0))
        self._done: _Done | None = None
        loop.add_reader(self._signal, self._ended)

    def _map(self, parameters: tuple[int, ...]) -> None:
        """Map the rings into memory, given the fields of struct io_uring_params."""
        submission_entries, completion_entries, features = parameters[0], parameters[1], parameters[5]
        if not features & _FEATURE_SINGLE_MMAP:
            raise OSError("this kernel's io_uring is too old")

        # Each ring is described by the offsets of its fields: head, tail, mask, entries and so on.
        submission, completion = parameters[10:18], parameters[19:27]
        _, self._tail, mask, _, _, _, array, _ = submission
        self._completion_head, _, completion_mask, _, _, self._completions, _, _ = completion

        ring_bytes = max(array + 4 * submission_entries, self._completions + _COMPLETION.size * completion_entries)
        self._rings = mmap.mmap(self._ring, ring_bytes, flags=mmap.MAP_SHARED, offset=_OFFSET_SQ_RING)
        self._entries = mmap.mmap(
            self._ring, _SUBMISSION.size * submission_entries, flags=mmap.MAP_SHARED, offset=_OFFSET_SQES
        )
        self._mask = self._word(mask)
        self._completion_mask = self._word(completion_mask)

        # The submission ring holds indexes into the entries. Each slot is tied to its own entry once and for all.
        for place in range(submission_entries):
            _WORD.pack_into(self._rings, array + 4 * place, place)

    def _word(self, offset: int) -> int:
        """Read the 32-bit field at this offset of the rings."""
        return int(_WORD.unpack_from(self._rings, offset)[0])

    def start(self, file: HasFileno, done: _Done, *, may_block: bool = False) -> bool:
        """Submit the fsync to the kernel."""
        if self._done is not None:
            raise RuntimeError("an fsync is already in flight")

        # Fill the next entry, and then advance the tail, which hands it to the kernel. The counters wrap at 32 bits.
        tail = self._word(self._tail)
        place = (tail & self._mask) * _SUBMISSION.size
        _SUBMISSION.pack_into(
            self._entries, place, _OP_FSYNC, 0, 0, file.fileno(), 0, 0, 0, _FSYNC_DATASYNC, 0, 0, 0, 0
        )
        _WORD.pack_into(self._rings, self._tail, tail + 1 & 0xFFFFFFFF)

        try:
            self._check(self._call(*self._enter_arguments))
        except OSError as error:
            # The kernel has not taken the entry, so withdraw it, or the next call would submit this one.
            _WORD.pack_into(self._rings, self._tail, tail)
            self._loop.call_soon(done, error)
            return False
        self._done = done
        return False

    def close(self) -> None:
        """Unmap the rings and close the file descriptors."""
        self._loop.remove_reader(self._signal)
        self._entries.close()
        self._rings.close()
        os.close(self._ring)
        os.close(self._signal)

    def _ended(self) -> None:
        """Take the completion from the ring when the eventfd is readable, and report it."""
        try:
            os.eventfd_read(self._signal)
        except BlockingIOError:
            return  # a spurious wakeup

        # A completion is (user data, result, flags), and a negative result is an error number.
        head = self._word(self._completion_head)
        place = self._completions + (head & self._completion_mask) * _COMPLETION.size
        result = int(_COMPLETION.unpack_from(self._rings, place)[1])
        _WORD.pack_into(self._rings, self._completion_head, head + 1 & 0xFFFFFFFF)

        # The callback may start the next fsync.
        done, self._done = self._done, None
        if done is not None:
            done(OSError(-result, os.strerror(-result)) if result < 0 else None)

    @staticmethod
    def _check(result: int) -> int:
        """Return the result of a system call, or raise OSError if it has failed."""
        if result < 0:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))
        return result


def usable_cores(root: Path = Path("/")) -> float:
    """Return the cores that this process may use, within the quotas of its cgroups."""
    # A line is "NUMBER:CONTROLLERS:/PATH". That for version 2 of cgroups names no controller.
    groups, lines = root / "sys/fs/cgroup", _read(root / "proc/self/cgroup").splitlines()
    paths = {name: Path(path[1:]) for _, names, path in (it.split(":", 2) for it in lines) for name in names.split(",")}

    # The quota of each enclosing group applies too. The files have the CPU time, or "max" or -1 for no limit, and the
    # period that it is for. In version 2, the host's root group lacks the file, like one without the CPU controller.
    if "cpu" in paths:
        groups, own, names = groups / "cpu", paths["cpu"], ["cpu.cfs_quota_us", "cpu.cfs_period_us"]
    else:
        own, names = paths.get("", Path()), ["cpu.max"]
    limits = [" ".join(_read(groups / each / name) for name in names).split() for each in (own, *own.parents)]
    quota_cores = [int(each[0]) / int(each[1]) for each in limits if len(each) == 2 and each[0].isdecimal()]
    return min([len(os.sched_getaffinity(0)), *quota_cores])
