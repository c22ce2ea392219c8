"""The control plane's interface to the operating system: time, randomness, sockets, sizes, threads and processes.

    control plane ──machine.monotonic(), …──▶ `current`: a `Machine` ──▶ the operating system, or a simulation of it

A host and each of its nodes install a machine when their process starts. Any other process, such as a command, has
the default one. `make lint` rejects direct calls in this package, so a simulation that replaces `current` whenever it
switches processes can run a whole fleet in one thread. Ordinary file operations, and the event loop's own timers,
sockets and default threads, need no machine.

`Machine` looks up the standard library's functions at each call, so that it follows a simulation that replaces those.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import secrets
import select
import socket
import stat
import time
import uuid
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Executor, ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Protocol, TypeVarTuple

from journal import system

if TYPE_CHECKING:
    from deploy.control.service.channel import Start
    from frontend.offload.channel import Channel
    from journal.environment import Environment

    Socket = socket.socket
    """For annotations only. The lint rejects `socket.socket`, because it cannot tell an annotation from a call."""

OUTPUT_BYTES_MAX = 64 << 10

Arguments = TypeVarTuple("Arguments")


class DiskUsage(NamedTuple):
    """The size of a file system, and the space on it that this user can still fill."""

    total_bytes: int
    free_bytes: int


class Program(NamedTuple):
    """A helper program, which does work that would stall the host's event loop or needs a tenant's user.

    Attributes:
        module: Has `main(arguments: Sequence[str], input: TextIO, output: TextIO) -> int`, which returns the exit
            status. Whatever affects a whole process is outside that function, so a simulation can call it.
        environment: Its environment variables, which also carry its confinement.
        input: Its standard input. If there is any, it stays open for as long as the host waits for the program.
        merges_errors: Its standard error is part of its output. Otherwise that goes to the host's log.
        stop_seconds: How long it may clean up after SIGTERM if its caller is canceled. With 0 it is killed immediately.
    """

    module: str
    arguments: tuple[str, ...]
    environment: Mapping[str, str]
    input: str = ""
    merges_errors: bool = False
    stop_seconds: float = 0.0


class Exit(NamedTuple):
    """How a `Program` has ended: its status, which is negative after a signal, and its last `OUTPUT_BYTES_MAX`."""

    status: int
    output: bytes


class Processes(Protocol):
    """The child processes of a host. None of them outlives it. `service.processes` has the real ones."""

    async def ready(self) -> None:
        """Wait until nodes can be started. Raise BorealError if they never can."""

    def start_node(self, start: Start) -> Channel:
        """Start a process that sends `Forked` and then runs `cluster_process.run_node`. Raise OSError.

        Return the channel to it, which reaches its end of file when the process has exited or could not be created.
        """

    def kill_node(self, pid: int) -> None:
        """Kill the process with the ID from a `Forked` message, unless it has already exited."""

    def kill_all_nodes(self) -> None:
        """Kill all nodes, including those that have not sent `Forked` yet. Further nodes can be started afterward."""

    async def run(self, program: Program) -> Exit:
        """Run a program until it exits, and stop it if the caller is canceled. Raise OSError if it cannot start."""


class Machine:
    """The real machine, as one process sees it. This module's functions with the same names describe the methods.

    Args:
        processes: None for any process but a host's.
    """

    def __init__(self, processes: Processes | None = None) -> None:
        self.processes = processes

    def environment(self) -> Environment:
        from journal.runtime.host import real_environment  # Most commands never need it, and start sooner.

        return real_environment()

    def monotonic(self) -> float:
        return time.monotonic()

    def uptime_seconds(self) -> float:
        return system.uptime_seconds()

    def wall_seconds(self) -> float:
        return time.time()

    def wall_us(self) -> int:
        return time.time_ns() // 1000

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def random_fraction(self) -> float:
        return random.random()

    def secret_bytes(self, count: int) -> bytes:
        return secrets.token_bytes(count)

    def new_socket(self, family: int, kind: int, protocol: int) -> Socket:
        return socket.socket(family, kind, protocol)

    def socket_pair(self) -> tuple[Socket, Socket]:
        return socket.socketpair()

    def connect(self, host: str, port: int, seconds_max: float) -> Socket:
        return socket.create_connection((host, port), seconds_max)

    async def listen(self, host: str, port: int) -> list[Socket]:
        from frontend.http.lazy_listener import listen

        return await listen(host, port)

    def disk_usage(self, path: Path) -> DiskUsage:
        from deploy.server.host_faults import disk_bytes  # Most commands never need it.

        return DiskUsage(*disk_bytes(path))

    def memory_bytes(self) -> int:
        return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")

    def cores(self) -> float:
        from journal.system.linux import usable_cores  # Hosts need Linux, but commands import this module anywhere.

        return usable_cores()

    def descriptor_limit(self) -> int:
        from deploy.server.node.file_limits import descriptor_limit

        return descriptor_limit()

    def cpu_seconds(self) -> float:
        return time.thread_time()

    def runnable_seconds(self) -> float:
        waited_ns = 0
        with contextlib.suppress(OSError):  # The kernel may be built without scheduler statistics.
            waited_ns = int(Path("/proc/thread-self/schedstat").read_bytes().split()[1])
        return self.cpu_seconds() + waited_ns / 1e9

    def private_bytes(self, pid: int | None) -> int:
        return system.private_bytes(os.getpid() if pid is None else pid)

    def temporary_bytes(self, workers: Iterable[int]) -> int:
        sizes, device = {}, os.stat(".").st_dev
        for pid in (os.getpid(), *workers):
            with contextlib.suppress(OSError), os.scandir(f"/proc/{pid}/fd") as entries:  # A worker may have exited.
                for entry in entries:
                    with contextlib.suppress(FileNotFoundError):  # The file has just been closed.
                        found = entry.stat()
                        if not found.st_nlink and found.st_dev == device and stat.S_ISREG(found.st_mode):
                            sizes[found.st_ino] = found.st_size
        return sum(sizes.values())

    def thread_pool(self, count_max: int) -> Executor:
        return ThreadPoolExecutor(count_max)

    def enter_directory(self, directory: Path) -> str:
        os.chdir(directory)
        return f"/proc/{os.getpid()}/cwd"

    def leave_directory(self) -> None:
        os.chdir("/")

    def finish_startup(self) -> None:
        from deploy.server.node.process import tune_garbage_collection

        tune_garbage_collection()

    async def pause(self, descriptors: Iterable[int], seconds_max: float) -> bool:
        poll = select.poll()
        for each in descriptors:
            poll.register(each, select.POLLIN)
        return bool(poll.poll(seconds_max * 1000))


current = Machine()
"""The machine of the process that is running. No other variable may keep it."""


def install(machine: Machine) -> None:
    """Make a machine that of this process."""
    global current
    current = machine


def environment() -> Environment:
    """Return a new set of the clock, random source, disk and network that the journal's code takes."""
    return current.environment()


# ── time ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def monotonic() -> float:
    """Return seconds on a clock that never goes back, and that all processes of the machine share."""
    return current.monotonic()


def uptime_seconds() -> float:
    """Return the time on the journal's monotonic clock, which also runs while the machine is suspended."""
    return current.uptime_seconds()


def wall_seconds() -> float:
    """Return the Unix time on the machine's clock, which may be wrong. `journal.process_time` has the fleet's time."""
    return current.wall_seconds()


def wall_us() -> int:
    """Return `wall_seconds` in microseconds."""
    return current.wall_us()


def sleep(seconds: float) -> None:
    """Block this thread. Only helper programs, which have no event loop, may do that."""
    current.sleep(seconds)


# ── randomness ─────────────────────────────────────────────────────────────────────────────────────────────────────


def random_fraction() -> float:
    """Return a random number in [0, 1), which need not be unpredictable."""
    return current.random_fraction()


def secret_bytes(count: int) -> bytes:
    """Return unpredictable bytes, for a key or a name that must be unique."""
    return current.secret_bytes(count)


def secret_hex(byte_count: int) -> str:
    """Return `secret_bytes` as hexadecimal digits."""
    return secret_bytes(byte_count).hex()


def new_uuid() -> str:
    """Return a random UUID (version 4)."""
    return str(uuid.UUID(bytes=secret_bytes(16), version=4))


# ── sockets ────────────────────────────────────────────────────────────────────────────────────────────────────────


def new_socket(family: int, kind: int = socket.SOCK_STREAM, protocol: int = 0) -> Socket:
    """Return a blocking socket that is not connected. Raise OSError."""
    return current.new_socket(family, kind, protocol)


def socket_pair() -> tuple[Socket, Socket]:
    """Return two blocking Unix stream sockets that are connected to each other. Raise OSError."""
    return current.socket_pair()


def connect(host: str, port: int, seconds_max: float) -> Socket:
    """Open a TCP connection, whose opening and later calls each block for at most `seconds_max`. Raise OSError."""
    return current.connect(host, port, seconds_max)


async def listen(host: str, port: int) -> list[Socket]:
    """Return a non-blocking listening socket for each address of `host`. Raise OSError or UnicodeError."""
    return await current.listen(host, port)


# ── sizes ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def disk_usage(path: Path) -> DiskUsage:
    """Return the usage of the file system that has `path`. Raise OSError."""
    return current.disk_usage(path)


def memory_bytes() -> int:
    """Return the size of the machine's memory."""
    return current.memory_bytes()


def cores() -> float:
    """Return how many CPU cores this process may use."""
    return current.cores()


def descriptor_limit() -> int:
    """Return how many file descriptors this process may open."""
    return current.descriptor_limit()


def cpu_seconds() -> float:
    """Return the CPU time of this thread."""
    return current.cpu_seconds()


def runnable_seconds() -> float:
    """Return the time for which this thread has run or waited for a core. Unlike CPU time, it shows an overload."""
    return current.runnable_seconds()


def private_bytes(pid: int | None = None) -> int:
    """Return the memory that this process, or its forked worker `pid`, shares with no other process."""
    return current.private_bytes(pid)


def temporary_bytes(workers: Iterable[int]) -> int:
    """Return the size of the unnamed files that this process and its forked workers have open, given their IDs.

    Only the file system of `enter_directory` counts.
    """
    return current.temporary_bytes(workers)


# ── threads and processes ──────────────────────────────────────────────────────────────────────────────────────────


def thread_pool(count_max: int) -> Executor:
    """Return threads for `in_thread`, for work that must neither wait for the event loop's own nor occupy them."""
    return current.thread_pool(count_max)


def in_thread[*Arguments, Result](
    pool: Executor, work: Callable[[*Arguments], Result], *arguments: *Arguments
) -> asyncio.Future[Result]:
    """Start a call in a pool. It goes through the event loop, which a simulation replaces."""
    return asyncio.get_running_loop().run_in_executor(pool, work, *arguments)


def processes() -> Processes:
    """Return the child processes of this host."""
    assert current.processes is not None, "only a host starts processes"
    return current.processes


def enter_directory(directory: Path) -> str:
    """Change this process's working directory, and return a path of it that is short enough for socket addresses."""
    return current.enter_directory(directory)


def leave_directory() -> None:
    """Undo `enter_directory`, so that the directory can be locked or removed."""
    current.leave_directory()


def finish_startup() -> None:
    """Note that this node has started, so that the objects which it has loaded are never scanned for garbage."""
    current.finish_startup()


async def pause(descriptors: Iterable[int], seconds_max: float) -> bool:
    """Stop this process's whole event loop until a descriptor has input, and return whether one had in time.

    The real machine blocks. This is a coroutine only so that a simulation can run other processes in the meantime.
    """
    return await current.pause(descriptors, seconds_max)
