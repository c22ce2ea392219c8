"""What work costs a server: processor time of its processes beside the time that a client waits."""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass
from pathlib import Path


def processor_seconds(process: int) -> float:
    """Processor time of a process so far, with all of its threads and of its children, those that have ended included."""
    total = 0.0
    waiting = [process]
    while waiting:
        place = Path(f"/proc/{waiting.pop()}")
        tasks = place / "task"
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # one that has just ended
            ended = (place / "stat").read_text().rpartition(")")[2].split()[13:15]
            total += sum(map(int, ended)) / os.sysconf("SC_CLK_TCK")
            for task in tasks.iterdir():
                total += int((task / "schedstat").read_text().split()[0]) / 1e9
                waiting += map(int, (task / "children").read_text().split())
    return total


@dataclass
class Times:
    """Of one piece of work on one server; whoever measures says in which unit."""

    processor: float
    wall: float
