"""The marker for tests that only `make soak` runs, because they are slow for the coverage they add."""

from __future__ import annotations

import os

import pytest

SOAK = os.environ.get("BOREAL_SOAK") == "1"

soak = pytest.mark.skipif(not SOAK, reason="BOREAL_SOAK=1 runs it")
