"""Moving a region's vote to its standby loses no commit and makes no read stale, although voters hold read leases.

Method: run the seeds that have a spare with the fault `move_vote`, among crashes, pauses and partitions.
"""

from __future__ import annotations

import gc

import pytest

from tests.simulation.run import Plan, run_seed
from tests.simulation.shape import draw

FAULTS = ("move_vote", "crash", "pause", "isolate", "cut", "slow_link", "transfer")


@pytest.mark.release
@pytest.mark.timeout(900)
def test_takeovers_among_other_faults() -> None:
    seeds, demoted_count = [seed for seed in range(150) if draw(seed, 3).spares], 0
    for seed in seeds:
        result = run_seed(seed, Plan(seconds=8.0, nodes_count=3, clients=1, has_regions=True, faults=FAULTS))
        assert not result.problems, f"seed {seed}: {result.problems[0]}"
        demoted_count += result.counts.get("voter demoted", 0)
        gc.collect()
    assert demoted_count > len(seeds)
