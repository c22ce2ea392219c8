"""Routines and triggers that read and write the calling statement's table give PostgreSQL's results.

Method: see tests/compat/random_routines. A few cases run on a node with tiny thresholds, which `boreal data verify`
then checks. `python -m tests.compat.random_routines --minutes 60` runs as many as time allows.
"""

from __future__ import annotations

from collections import Counter

import pytest

from tests.compat.random_routines.__main__ import run_round
from tests.oracle import Oracle
from tests.tiers import FUZZ, seeds


@pytest.mark.fuzz(10)
@pytest.mark.parametrize("first", seeds([1], 4))
def test_random_routines_and_triggers(oracle: Oracle, first: int) -> None:
    counts: Counter[str] = Counter()
    found = list(run_round(range(first, first + 4), oracle.dsn, counts, is_tiny=True))
    assert not found, "\n\n".join(found[:3])
    assert FUZZ or (counts["waits"] and counts["27000"])
