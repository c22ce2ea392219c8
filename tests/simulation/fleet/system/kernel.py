"""Computers, processes and threads that share one real thread and a virtual clock.

    scheduler ──switch──▶ a thread runs until it waits ──switch──▶ scheduler: time jumps to the next timer ─▶ …

A thread is a greenlet, so ordinary blocking code and ordinary asyncio loops run unchanged. Code takes no virtual time,
but each wake-up does (`Computer.step_seconds`), and its random length varies the order of events between processes.

A process that exits or is killed is never unwound, as with SIGKILL. The kernel keeps its stacks until the run ends, or
the garbage collector would run their `finally` blocks in the middle of another process.
"""

from __future__ import annotations

import asyncio
import math
import sys
import threading
from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count
from random import Random
from typing import Any, NoReturn

from greenlet import getcurrent, greenlet

EPOCH_SECONDS = 1_800_000_000.0
STEP_SECONDS = 0.00005


class Deadlock(AssertionError):
    """The run has not ended, but no thread can ever continue."""


class Computer:
    """A host or a client's machine. Faults change its attributes.

    Attributes:
        step_seconds: The mean CPU time of one wake-up or event loop iteration.
        fsync_seconds: The mean duration of an fsync.
        clock_ahead_seconds: The error of its wall clock.
        booted_at: The virtual time at which its monotonic clock was 0.
        used_bytes: What its disk holds besides the files of the run, which count as nothing.
    """

    def __init__(self, name: str, address: str, region: str) -> None:
        self.name, self.address, self.region = name, address, region
        self.is_powered = True
        self.step_seconds, self.fsync_seconds = STEP_SECONDS, 0.001
        self.clock_ahead_seconds, self.booted_at = 0.0, -100.0 - 1000 * kernel.chance.random()
        self.disk_bytes, self.used_bytes = 1 << 40, 0
        self.processes: list[Process] = []

    def power_off(self) -> None:
        """End all processes without a word to their peers. What they have written stays on the disk."""
        self.is_powered = False
        for process in list(self.processes):
            process.kill()

    def power_on(self) -> None:
        """Boot, with a new monotonic clock."""
        self.is_powered, self.booted_at = True, kernel.now - 20.0


class Process:
    """Runs `main` in a new process, whose exit status is its result. The process dies with its `parent`.

    Attributes:
        status: None while it lives. Then its exit status, or -9 if it was killed.
        on_exit: Callbacks that release what the kernel would, in order of registration.
        on_signal: Its handlers, by signal number.
        variables: Its values of `Kernel.process_variables`.
        busy_seconds: What it takes for each step beyond `Computer.step_seconds`.
    """

    def __init__(
        self, computer: Computer, name: str, main: Callable[[], int | None], parent: Process | None = None
    ) -> None:
        assert computer.is_powered
        self.computer, self.name, self.pid = computer, name, next(kernel.pids)
        self.status: int | None = None
        self.cpu_seconds = self.busy_seconds = 0.0
        self.on_exit: dict[object, Callable[[], object]] = {}
        self.on_signal: dict[int, Callable[[], object]] = {}
        self.before_wait: list[Callable[[], None]] = []
        self.variables = [initial() for _, _, initial in kernel.process_variables]
        self.threads: list[Thread] = []
        self.stop_count = 0
        self.exited = WaitQueue()

        kernel.processes[self.pid] = self
        computer.processes.append(self)
        if parent is not None:
            parent.on_exit[self] = self.kill
        Thread(self, lambda: self.exit(main() or 0))

    def exit(self, status: int) -> NoReturn:
        """End the calling process."""
        self.kill(status)
        raise AssertionError("a dead thread has continued")

    def kill(self, status: int = -9) -> None:
        """End the process now. If that includes the caller, this does not return."""
        if self.status is not None:
            return
        self.status = status
        self.computer.processes.remove(self)
        while self.on_exit:
            self.on_exit.pop(next(iter(self.on_exit)))()
        self.exited.wake_all()
        if kernel.thread is not None and kernel.thread.process is self:
            kernel.wait(math.inf)

    def signal(self, number: int) -> None:
        """Deliver a signal, which ends a process without a handler."""
        if self.status is None:
            self.on_signal.get(number, lambda: self.kill(-number))()

    def stop(self) -> None:
        """Keep its threads from running, like SIGSTOP. Calls nest."""
        self.stop_count += 1

    def resume(self) -> None:
        """Undo one `stop`."""
        self.stop_count -= 1
        for thread in self.threads:
            if thread.is_overdue and not self.stop_count:
                thread.is_overdue, thread.due_at = False, math.inf
                thread.wake()

    def wait(self, seconds_max: float = math.inf) -> int | None:
        """Wait for its exit, and return `status`."""
        self.exited.wait_until(lambda: self.status is not None, seconds_max)
        return self.status


class Thread:
    """Runs `work` in a process. `handle` is what `threading.current_thread` returns there."""

    def __init__(self, process: Process, work: Callable[[], object], handle: threading.Thread | None = None) -> None:
        self.process = process
        self.handle = handle or threading.Thread(name=process.name, daemon=True)
        self.is_done = self.is_overdue = False
        self.ended = WaitQueue()
        self.due_at = math.inf

        def run() -> None:
            try:
                work()
            except BaseException as error:
                kernel.on_crash(process, error)
                process.exit(1)
            self.is_done = True
            process.threads.remove(self)
            self.ended.wake_all()

        # The product has greenlets of its own, so the one that waits need not be the one that began.
        self.waiting = greenlet(run, kernel.scheduler)
        process.threads.append(self)
        self.wake()

    def wake(self) -> None:
        """Let the thread run after one step, unless it is due sooner. It must check what it was waiting for."""
        seconds = self.process.computer.step_seconds + self.process.busy_seconds
        at = kernel.now + seconds * (0.2 + 1.6 * kernel.chance.random())
        if at < self.due_at:
            self.due_at = at
            heappush(kernel.timers, (at, next(kernel.order), self))


class WaitQueue:
    """The threads that wait for a change of something."""

    def __init__(self) -> None:
        self._threads: list[Thread] = []

    def wait_until(self, condition: Callable[[], object], seconds_max: float | None = None) -> bool:
        """Wait until a condition holds, and return False if the time runs out first."""
        deadline = math.inf if seconds_max is None else kernel.now + seconds_max
        while not condition():
            if kernel.now >= deadline:
                return False
            thread = kernel.current
            self._threads.append(thread)
            try:
                kernel.wait(deadline)
            finally:
                self._threads.remove(thread)
        return True

    def wake_all(self) -> None:
        """Have all waiting threads check their conditions."""
        for thread in self._threads:
            thread.wake()


class Kernel:
    """The scheduler. There is one in each real process, and it runs one simulation.

    Attributes:
        thread: The thread that is running, or None while the scheduler runs a callback.
        process_variables: (module, name, initial value) of the global variables that each process has for itself.
        on_crash: Gets each exception that ends a thread.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self.chance = Random(0)
        self.thread: Thread | None = None
        self.processes: dict[int, Process] = {}
        self.process_variables: list[tuple[object, str, Callable[[], object]]] = []
        self.on_crash: Callable[[Process, BaseException], None] = lambda _, error: sys.excepthook(
            type(error), error, error.__traceback__
        )
        self.scheduler = getcurrent()
        self.timers: list[tuple[float, int, Thread | Callable[[], object]]] = []
        self.order, self.pids = count(), count(1000)
        self._loaded: Process | None = None

    @property
    def current(self) -> Thread:
        """Return the thread that is running."""
        assert self.thread is not None, "only a simulated thread can do this"
        return self.thread

    def call_at(self, at: float, callback: Callable[[], object]) -> None:
        """Have the scheduler run a callback that does not wait."""
        heappush(self.timers, (at, next(self.order), callback))

    def sleep(self, seconds: float) -> None:
        """Block the calling thread."""
        deadline = self.now + max(seconds, 1e-6)
        while self.now < deadline:
            self.wait(deadline)

    def wait(self, deadline: float) -> None:
        """Let other threads run until this one is woken, or until a virtual time."""
        thread = self.current
        process = thread.process
        for callback in process.before_wait:
            callback()
        process.cpu_seconds += process.computer.step_seconds
        if deadline < thread.due_at:
            thread.due_at = deadline
            heappush(self.timers, (deadline, next(self.order), thread))

        # asyncio keeps its running loop and its running task for each real thread.
        loop = asyncio._get_running_loop()
        task = _swap_task(loop, None)
        asyncio._set_running_loop(None)
        thread.waiting = getcurrent()
        self.scheduler.switch()
        asyncio._set_running_loop(loop)
        _swap_task(loop, task)

    def run(self, main: Process) -> None:
        """Run until a process has ended. Raise Deadlock if it never can."""
        timers = self.timers
        while main.status is None:
            if not timers:
                raise Deadlock(f"nothing is scheduled at {self.now:.3f} s")
            at, _, entry = heappop(timers)
            self.now = at
            if not isinstance(entry, Thread):
                entry()
            elif at == entry.due_at and entry.process.status is None:  # otherwise it has been woken sooner
                self._switch_to(entry)

    def _switch_to(self, thread: Thread) -> None:
        process = thread.process
        if process.stop_count:
            thread.is_overdue = True
            return
        if process is not self._loaded:
            for place, (module, name, _) in enumerate(self.process_variables):
                if self._loaded is not None:
                    self._loaded.variables[place] = getattr(module, name)
                setattr(module, name, process.variables[place])
            self._loaded = process
        self.thread, thread.due_at = thread, math.inf
        if not thread.is_done:
            thread.waiting.switch()
        self.thread = None


def _swap_task(loop: asyncio.AbstractEventLoop | None, task: Any) -> Any:
    if loop is None:
        return None
    return vars(asyncio.tasks)["_swap_current_task"](loop, task)


kernel = Kernel()
