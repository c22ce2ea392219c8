"""Markers for tests that only `make soak` runs, because they are slow, and for those that `SCALE_OUT=1` skips."""

from __future__ import annotations

import os

import pytest

SOAK = os.environ.get("TEST_SOAK") == "1"

soak = pytest.mark.skipif(not SOAK, reason="TEST_SOAK=1 runs it")

SCALE_OUT = bool(os.environ.get("SCALE_OUT"))


def needs_full_node(reason: str) -> pytest.MarkDecorator:
    """Return a marker that skips a test when its node is a stateless gateway (`tests.server`), for this reason."""
    return pytest.mark.skipif(SCALE_OUT, reason=f"not through a stateless gateway: {reason}")
