"""The seeds and sizes of tests in each tier (docs/internals/testing.md). Markers decide which tests a tier has.

`make fuzz` sets `TEST_SEED`. Tests that are marked `fuzz` then have new seeds, all their cases and their full sizes.
"""

from __future__ import annotations

import os
import zlib
from collections.abc import Sequence

import pytest

SEED = int(os.environ.get("TEST_SEED") or 0)
FUZZ = bool(SEED)
SEEDS_MAX = 200
"""How many seeds a test gets from one `TEST_SEED`. Most use up their time first."""

SCALE_OUT = bool(os.environ.get("SCALE_OUT"))
SECONDARY_PROCESS = bool(os.environ.get("SECONDARY_PROCESS"))

needs_full_node = pytest.mark.needs_full_node
"""Takes a reason, and leaves a test out if `SCALE_OUT` or `SECONDARY_PROCESS` is set (`tests.server`)."""


def seeds(fixed: Sequence[int], step: int = 1) -> Sequence[int]:
    """Return new seeds that are `step` apart when fuzzing, and otherwise the `fixed` ones."""
    return range(SEED, SEED + SEEDS_MAX * step, step) if FUZZ else fixed


def salted(seed: str) -> str:
    """Return a text seed, which is another one in each run of `make fuzz`."""
    return f"{seed} {SEED}" if FUZZ else seed


def share[Case](cases: Sequence[Case], one_in: int) -> Sequence[Case]:
    """Return all cases when fuzzing, and otherwise one in `one_in`."""
    return cases if FUZZ else cases[::one_in]


def sample(name: str, one_in: int) -> list[pytest.MarkDecorator]:
    """Return markers that leave all but about one in `one_in` cases to `make release-check`. The name decides which."""
    return [pytest.mark.release] if zlib.crc32(name.encode()) % one_in else []


def examples(count: int) -> int:
    """Return the number of Hypothesis examples: `count` when fuzzing, and a third of it otherwise."""
    return count if FUZZ else count // 3
