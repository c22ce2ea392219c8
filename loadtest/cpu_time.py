"""Measures the cost of work on a server: the CPU time of its processes and the client's elapsed time."""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass
from pathlib import Path


def cpu_time_seconds(process: int) -> float:
    """Return the CPU time used so far by a process, its threads and its children, including exited children."""
    total = 0.0
    waiting = [process]
    while waiting:
        place = Path(f"/proc/{waiting.pop()}")
        tasks = place / "task"
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the process has just exited
            ended = (place / "stat").read_text().rpartition(")")[2].split()[13:15]
            total += sum(map(int, ended)) / os.sysconf("SC_CLK_TCK")
            for task in tasks.iterdir():
                total += int((task / "schedstat").read_text().split()[0]) / 1e9
                waiting += map(int, (task / "children").read_text().split())
    return total


@dataclass
class Times:
    """The CPU time (`processor`) and elapsed time (`wall`) of one operation on one server, in the caller's unit."""

    processor: float
    wall: float
