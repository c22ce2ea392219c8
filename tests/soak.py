"""Markers for tests that only `make soak` runs, because they are slow, and for those that `SCALE_OUT=1` skips."""

from __future__ import annotations

import os
import zlib

import pytest

SOAK = os.environ.get("TEST_SOAK") == "1"

soak = pytest.mark.skipif(not SOAK, reason="TEST_SOAK=1 runs it")

SCALE_OUT = bool(os.environ.get("SCALE_OUT"))
WORKERS = bool(os.environ.get("WITH_WORKERS"))

IS_MAKE_TEST = not (SOAK or SCALE_OUT or WORKERS or os.environ.get("PORTABLE"))
"""False in every part of the soak, including those that run the regular tests on another kind of node."""


def needs_full_node(reason: str) -> pytest.MarkDecorator:
    """Return a marker that skips a test when its node is a stateless gateway or a worker (`tests.server`)."""
    return pytest.mark.skipif(SCALE_OUT or WORKERS, reason=f"needs a full node with one process: {reason}")


def sample(name: str, one_in: int) -> list[pytest.MarkDecorator]:
    """Return the markers that leave all but about one in `one_in` repetitions to the soak. The name decides which."""
    return [soak] if IS_MAKE_TEST and zlib.crc32(name.encode()) % one_in else []


def examples(count: int) -> int:
    """Return the number of Hypothesis examples: `count` in the soak, and a third of it otherwise."""
    return count // 3 if IS_MAKE_TEST else count
