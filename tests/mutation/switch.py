"""Selects the active mutant and records which ones are reached, in memory that the tests share with their nodes."""

from __future__ import annotations

import mmap
from pathlib import Path

# Only the mutated copy of the checkout has this file. It has two bytes for each mutant.
with Path(__file__).with_name("switches").open("r+b") as _file:
    _shared = memoryview(mmap.mmap(_file.fileno(), 0))
active, reached = _shared[0::2], _shared[1::2]


def is_active(number: int) -> int:
    """Record that the mutant's place has been reached, and check whether the mutant is to run."""
    reached[number] = 1
    return active[number]
