"""Measures the cost of work on a server: the CPU time of its processes and the client's elapsed time."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path


def process_tree(process: int) -> Iterator[Path]:
    """Yield the /proc directories of a process and its descendants. Any of them may exit at any time."""
    waiting = [process]
    while waiting:
        place = Path(f"/proc/{waiting.pop()}")
        yield place
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the process has just exited
            for task in (place / "task").iterdir():
                waiting += map(int, (task / "children").read_text().split())


def cpu_time_seconds(process: int) -> float:
    """Return the CPU time used so far by a process, its threads and its children, including exited children."""
    total = 0.0
    for place in process_tree(process):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the process has just exited
            ended = (place / "stat").read_text().rpartition(")")[2].split()[13:15]
            total += sum(map(int, ended)) / os.sysconf("SC_CLK_TCK")
            for task in (place / "task").iterdir():
                total += int((task / "schedstat").read_text().split()[0]) / 1e9
    return total


@dataclass
class Times:
    """The CPU time (`processor`) and elapsed time (`wall`) of one operation on one server, in the caller's unit."""

    processor: float
    wall: float


def lowest(rounds: list[Times]) -> Times:
    """Return the lowest CPU time and the lowest elapsed time of one or more rounds."""
    return Times(min(each.processor for each in rounds), min(each.wall for each in rounds))
