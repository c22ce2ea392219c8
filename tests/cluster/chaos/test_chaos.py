"""Under injected faults, no acknowledged transaction is lost, no anomaly occurs, and all event logs are equal.

Time limits are generous because the machine may be busy. Targets and measurements are in docs/internals/experiments.md.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.cluster.chaos.run import Plan, Result, run
from tests.tiers import FUZZ, SEED, seeds

pytestmark = pytest.mark.slow

WITHOUT_LEADER_MS_MAX = 5000


def passes(plan: Plan) -> Result:
    result = run(plan)
    print(result.text)
    assert not result.problems, f"files are in {result.directory}\n{result.text}"
    return result


@pytest.mark.timeout(180)
def test_a_few_faults() -> None:
    """Kill the leader, pause it, and fill its disk. Takes about 20 s."""
    kinds = ("kill leader", "pause leader", "full disk leader")
    result = passes(Plan(seed=1, seconds=4.5 * len(kinds), kinds=kinds, drawn_count_min=101))
    assert result.gaps  # each fault waits for all members to recover, so a slow machine injects fewer
    for gap in result.gaps:
        if gap.strike.whole and gap.strike.fault.name.startswith("kill"):
            assert gap.during_ms < WITHOUT_LEADER_MS_MAX


@pytest.mark.release
@pytest.mark.fuzz(5)
@pytest.mark.timeout(660)
@pytest.mark.parametrize("seed", seeds([1]))
def test_random_faults(seed: int) -> None:
    passes(Plan(seed=seed, seconds=60))


@pytest.mark.release
@pytest.mark.fuzz
@pytest.mark.timeout(1800)
def test_many_values_from_three_nodes() -> None:
    """No sequence value is returned twice, and allocating a value never conflicts with another transaction."""
    plan = Plan(seed=6 + SEED, seconds=30, witness=False, drawing_clients=12, pause_seconds=0.02)
    passes(replace(plan, drawn_count_min=100_000 if FUZZ else 10_000))


@pytest.mark.release
@pytest.mark.timeout(900)
def test_separate_roles() -> None:
    """Faults hit members, gateways and storage nodes while ranges are split and moved."""
    result = passes(Plan(seed=7, seconds=240, gateways=2, storage_nodes=2))
    assert result.placement.splits_count
    assert result.placement.moves_count
    assert result.shortcuts["asked for lock tokens"]
    assert result.shortcuts["relayed a barrier of a gateway"]
    assert any(gap.strike.is_during_build for gap in result.gaps)


@pytest.mark.fuzz
@pytest.mark.release
@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    "plan",
    [
        Plan(seed=2, seconds=120, wan="12ms,62ms,60ms"),
        Plan(seed=3, seconds=120, wan="80ms,20ms,90ms"),
        Plan(seed=4, seconds=120, witness=False),
        Plan(seed=5, seconds=120, regions=5),
    ],
    ids=["wide area", "nearby witness", "three full", "five"],
)
def test_other_clusters(plan: Plan) -> None:
    passes(replace(plan, seed=plan.seed + SEED, seconds=plan.seconds if FUZZ else plan.seconds / 3))
