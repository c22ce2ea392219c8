"""A fleet keeps its promises under random, overlapping faults and operations, and a seed repeats its run.

Method: `random_run`, whose checks are listed in DESIGN.md.
"""

from __future__ import annotations

import pytest

from tests.simulation.fleet.launcher import Order, simulate
from tests.tiers import seeds

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]


@pytest.mark.fuzz(8)
@pytest.mark.parametrize("seed", seeds(range(1, 9)))
def test_a_random_run(seed: int) -> None:
    result = simulate(Order(seed=seed))
    assert not result.problems, result.report()


def test_a_seed_repeats_its_trace() -> None:
    first, second, other = (simulate(Order(seed=seed)) for seed in (2, 2, 3))
    assert first.digest == second.digest != other.digest
