"""What a run has done, and what it has found wrong."""

from __future__ import annotations

import sys
import traceback
from collections import Counter

from tests.simulation.fleet.system.kernel import kernel

PROBLEMS_MAX = 20


class Trace:
    """The lines, problems and counts of the run in this real process.

    Attributes:
        hidden: A text that differs between runs, and is left out of the lines.
        is_printed: Whether each line is also printed immediately.
    """

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.problems: list[str] = []
        self.counts: Counter[str] = Counter()
        self.hidden = "\0"
        self.is_printed = False

    def __call__(self, text: str) -> None:
        """Add a line, with the time and the process that is running."""
        process = kernel.thread.process if kernel.thread is not None else None
        place = f"{process.computer.name:7} {process.name:14}" if process is not None else f"{'-':22}"
        self.lines.append(line := f"{kernel.now:9.3f} {place} {text}".replace(self.hidden, ""))
        if self.is_printed:
            print(line, file=sys.__stdout__, flush=True)

    def count(self, what: str) -> None:
        """Count an event, and add it as a line."""
        self.counts[what] += 1
        self(what)

    def problem(self, text: str, error: BaseException | None = None) -> None:
        """Note a violated promise. The run ends soon afterward."""
        self(f"PROBLEM: {text}" + ("" if error is None else "\n" + "".join(traceback.format_exception(error))))
        if len(self.problems) < PROBLEMS_MAX:
            self.problems.append(self.lines[-1])


trace = Trace()
