"""A stopwatch that is insensitive to other load on the machine.

    elapsed = stopwatch(server.process.pid)
    …
    assert elapsed() < 1.0

A limit on wall-clock time fails when other programs use the CPUs. This stopwatch therefore subtracts the time that
threads were runnable but waiting for a CPU (the kernel's run delay, proc(5)). That covers the threads of this process,
of the given processes and of their children. All other waiting still counts.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path


def stopwatch(*processes: int) -> Callable[[], float]:
    """Start a stopwatch and return a function that gives the elapsed seconds, excluding run delay."""
    began, before = time.monotonic(), _delays(processes)

    def elapsed() -> float:
        now = _delays(processes)
        waited = sum([delay - before.get(thread, 0.0) for thread, delay in now.items()])
        return time.monotonic() - began - waited

    return elapsed


def _delays(processes: tuple[int, ...]) -> dict[str, float]:
    """Return the seconds that each thread has waited for a CPU since it started, by thread id."""
    found = {}
    for process in (os.getpid(), *processes, *[child for each in processes for child in _children(each)]):
        with suppress(OSError):  # the process has exited
            for thread in Path(f"/proc/{process}/task").iterdir():
                with suppress(OSError):  # the thread has exited
                    found[thread.name] = int((thread / "schedstat").read_text().split()[1]) / 1e9
    return found


def _children(process: int) -> Iterator[int]:
    with suppress(OSError):
        for child in Path(f"/proc/{process}/task/{process}/children").read_text().split():
            yield int(child)
            yield from _children(int(child))
