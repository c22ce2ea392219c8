"""Puts the simulated system behind Python's standard library, for good and for the whole interpreter.

`install` must run before Boreal is imported, because many modules bind `time.monotonic` and the like at import. Files
are real, except for their fsync, their locks and the room on their disk.
"""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
import queue
import random
import resource
import select
import selectors
import shutil
import socket
import ssl  # noqa: F401 - it derives a class from the real socket
import stat
import sys
import threading
import time
from collections.abc import Callable
from itertools import count
from typing import Any

from tests.simulation.fleet.system import sockets
from tests.simulation.fleet.system.kernel import EPOCH_SECONDS, Process, Thread, WaitQueue, kernel

real_cpu_seconds, real_poll, real_fork, real_exit = time.process_time, select.poll, os.fork, os._exit
entropy = random.Random(0)
"""The source of `os.urandom`. It is separate, so that the lengths of keys do not shift the kernel's choices."""

_BLOCK_BYTES = 4096
_real_fdopen, _real_flock, _real_seed = os.fdopen, fcntl.flock, random.Random.seed
_lock_owners: dict[int, Process] = {}
_hashes = count()
_remains: list[object] = []  # the loops and tasks of dead processes, which must never be finalized


# ---- clocks ---------------------------------------------------------------------------------------------------------


def _monotonic(*_: int) -> float:
    thread = kernel.thread
    return kernel.now if thread is None else kernel.now - thread.process.computer.booted_at


def _wall_seconds() -> float:
    thread = kernel.thread
    return EPOCH_SECONDS + kernel.now + (0.0 if thread is None else thread.process.computer.clock_ahead_seconds)


def _cpu_seconds() -> float:
    return 0.0 if kernel.thread is None else kernel.thread.process.cpu_seconds


def _seed(generator: random.Random, seed: Any = None, version: int = 2) -> None:
    _real_seed(generator, entropy.getrandbits(64) if seed is None else seed, version)


# ---- threads --------------------------------------------------------------------------------------------------------


class Lock:
    """Takes the place of `threading.Lock`, on which the standard library builds its other means of waiting."""

    def __init__(self) -> None:
        self._is_locked = False
        self._released = WaitQueue()

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if self._is_locked:
            seconds_max = None if timeout < 0 else timeout
            if not (blocking and self._released.wait_until(lambda: not self._is_locked, seconds_max)):
                return False
        self._is_locked = True
        return True

    def release(self, *_: object) -> None:
        self._is_locked = False
        self._released.wake_all()

    def locked(self) -> bool:
        return self._is_locked

    __enter__, __exit__, _at_fork_reinit = acquire, release, release


def _start(handle: threading.Thread) -> None:
    vars(handle)["simulated"] = Thread(kernel.current.process, handle.run, handle)


def _is_alive(handle: threading.Thread) -> bool:
    return "simulated" in vars(handle) and not vars(handle)["simulated"].is_done


def _join(handle: threading.Thread, timeout: float | None = None) -> None:
    vars(handle)["simulated"].ended.wait_until(lambda: not _is_alive(handle), timeout)


def _current_thread() -> threading.Thread:
    return threading.main_thread() if kernel.thread is None else kernel.thread.handle


# ---- asyncio --------------------------------------------------------------------------------------------------------


def hash_by_age(kind: type) -> None:
    """Give the instances of a class hashes that do not depend on their addresses, so that sets keep their order."""

    def age(instance: object) -> int:
        try:
            number: int = object.__getattribute__(instance, "_age")
        except AttributeError:
            object.__setattr__(instance, "_age", number := next(_hashes))
        return number

    type.__setattr__(kind, "__hash__", age)


class Task(asyncio.Task[Any]):
    """A task that can take `hash_by_age`."""


class Future(asyncio.Future[Any]):
    """A future that can take `hash_by_age`."""


class Loop(asyncio.SelectorEventLoop):
    """The standard event loop, with the signals of a simulated process."""

    def __init__(self) -> None:
        super().__init__()
        self.set_task_factory(lambda loop, work, **options: Task(work, loop=loop, **options))
        kernel.current.process.on_exit[self] = lambda: _remains.append((self, asyncio.all_tasks(self)))

    def create_future(self) -> asyncio.Future[Any]:
        return Future(loop=self)

    def add_signal_handler(self, sig: int, callback: Callable[..., Any], *args: Any) -> None:
        kernel.current.process.on_signal[sig] = lambda: self.call_soon_threadsafe(callback, *args)

    def remove_signal_handler(self, sig: int) -> bool:
        return kernel.current.process.on_signal.pop(sig, None) is not None


def _finalize_generator(generator: Any) -> None:
    """Close an abandoned asynchronous generator in the loop that has dropped it. Python has one hook per thread."""
    if (loop := asyncio._get_running_loop()) is not None:
        loop.create_task(generator.aclose())


# ---- files ----------------------------------------------------------------------------------------------------------


def fsync_seconds() -> float:
    """Draw the duration of an fsync on the caller's disk."""
    return kernel.current.process.computer.fsync_seconds * (0.5 + kernel.chance.expovariate(2.0))


def _require_room() -> None:
    computer = kernel.current.process.computer
    if computer.used_bytes >= computer.disk_bytes:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _fsync(descriptor: int) -> None:
    """Take a disk's time. A small file gets its blocks only now, so this is where a full disk shows."""
    if stat.S_ISREG(os.fstat(descriptor).st_mode):
        _require_room()
    kernel.sleep(fsync_seconds())


def _allocate(descriptor: int, offset: int, length: int) -> None:
    """Extend a file without taking real memory."""
    if os.fstat(descriptor).st_size < offset + length:
        _require_room()
        os.ftruncate(descriptor, offset + length)


def _statvfs(_: object) -> os.statvfs_result:
    computer = kernel.current.process.computer
    total, free = computer.disk_bytes // _BLOCK_BYTES, max(computer.disk_bytes - computer.used_bytes, 0) // _BLOCK_BYTES
    return os.statvfs_result((_BLOCK_BYTES, _BLOCK_BYTES, total, free, free, 1 << 20, 1 << 20, 1 << 20, 0, 255))


def _flock(file: Any, operation: int) -> None:
    """Lock a real file without blocking the real thread, and unlock it when the simulated process ends."""
    descriptor, process = file if isinstance(file, int) else file.fileno(), kernel.current.process
    while True:
        try:
            _real_flock(descriptor, operation | fcntl.LOCK_NB)
            break
        except BlockingIOError:
            if operation & fcntl.LOCK_NB:
                raise
            kernel.sleep(0.01)

    def unlock() -> None:
        # The process may have closed the file, and another may have got its number.
        if _lock_owners[descriptor] is process and os.path.exists(f"/proc/self/fd/{descriptor}"):
            try:
                _real_flock(descriptor, fcntl.LOCK_UN)
            except OSError as error:
                assert error.errno == errno.EBADF  # it is now a descriptor of a path

    _lock_owners[descriptor] = process
    process.on_exit["lock", descriptor] = unlock


def _fdopen(descriptor: int, mode: str = "r", *arguments: Any, **options: Any) -> Any:
    if descriptor < sockets.FIRST_DESCRIPTOR:
        return _real_fdopen(descriptor, mode, *arguments, **options)
    with sockets.Socket(fileno=descriptor) as own:  # It stays open until the file is closed.
        return own.makefile(mode)


def _forbidden(*_: object, **__: object) -> None:
    raise AssertionError("a simulated process has left the simulation")


def _nothing(*_: object, **__: object) -> None:
    """Ignore a request that concerns the real process."""


def install() -> None:
    """Replace the standard library's access to clocks, randomness, threads, sockets and disks."""
    sys.set_asyncgen_hooks(None, _finalize_generator)
    replacements: dict[object, dict[str, object]] = {
        time: {
            **dict.fromkeys(("monotonic", "perf_counter", "clock_gettime"), _monotonic),
            **dict.fromkeys(("monotonic_ns", "perf_counter_ns"), lambda: round(_monotonic() * 1e9)),
            **dict.fromkeys(("thread_time", "process_time"), _cpu_seconds),
            "time": _wall_seconds,
            "time_ns": lambda: round(_wall_seconds() * 1e6) * 1000,
            "sleep": kernel.sleep,
        },
        os: {
            "urandom": entropy.randbytes,
            "fdopen": _fdopen,
            "fsync": _fsync,
            "fdatasync": lambda _: kernel.sleep(fsync_seconds()),
            "posix_fallocate": _allocate,
            "statvfs": _statvfs,
            "_exit": lambda status: kernel.current.process.exit(status),
            **dict.fromkeys(("nice", "setpriority", "chdir"), _nothing),
            **dict.fromkeys(("fork", "kill", "posix_spawn"), _forbidden),
        },
        random: {"_urandom": entropy.randbytes},
        random.Random: {"seed": _seed},
        resource: {"getrusage": lambda _: resource.struct_rusage((_cpu_seconds(), 0.0, *[0] * 14))},
        fcntl: {"flock": _flock},
        shutil: {"_USE_CP_SENDFILE": False},
        threading: {"Lock": Lock, "_allocate_lock": Lock, "_time": _monotonic, "current_thread": _current_thread},
        threading.Thread: {"start": _start, "is_alive": _is_alive, "join": _join},
        queue: {"SimpleQueue": vars(queue)["_PySimpleQueue"], "time": _monotonic},
        socket: {
            "socket": sockets.Socket,
            "socketpair": sockets.socket_pair,
            "send_fds": sockets.send_fds,
            "recv_fds": sockets.recv_fds,
            "getaddrinfo": sockets.address_info,
            "gethostname": lambda: "simulated",
        },
        select: {"poll": sockets.Poll},
        selectors: {"DefaultSelector": sockets.Selector},
        asyncio: {"new_event_loop": Loop},
        asyncio.events: {"new_event_loop": Loop, "set_event_loop": _nothing},
        sys: {"set_asyncgen_hooks": _nothing},
    }
    for owner, values in replacements.items():
        for name, value in values.items():
            setattr(owner, name, value)
    for kind in (Task, Future, asyncio.StreamWriter, asyncio.Event, threading.Thread):
        hash_by_age(kind)
