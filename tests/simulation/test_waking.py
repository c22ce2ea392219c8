"""Members that have slept elect a leader without waiting for a timeout, and no read is stale because of that.

Method: measure the election in virtual time, and run seeds with the fault `sleep`. The mutant `overstate_sleep` shows
that these seeds detect an unsound lease.
"""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from tests.simulation.loop import SimulatedLoop
from tests.simulation.mutants import SLEEPS
from tests.simulation.run import Plan, deterministic_world, run_seed
from tests.simulation.stage import Stage


@pytest.mark.parametrize("case", ["all", "one down", "stale"])
@pytest.mark.parametrize("seed", range(4))
def test_waking_members_do_not_wait_for_an_election_timeout(seed: int, case: str) -> None:
    async def main() -> None:
        stage = Stage(seed, loop, "")
        leader = await stage.started()
        first, second = stage.others(leader)
        first.sleep(wakes_with_demand=True)
        if case == "stale":
            await stage.commit(leader, "alice", 1)
        for node in (leader, second):
            node.sleep(wakes_with_demand=False)
        await asyncio.sleep(5)
        began = loop.time()
        for node in (leader, second, first) if case == "all" else (second, first):
            node.start()
        await stage.leader()
        assert loop.time() - began < stage.cluster.settings.election_seconds_min
        assert not stage.problems

    with deterministic_world(), contextlib.closing(SimulatedLoop(lambda: 0.0005)) as loop:
        loop.run_until_complete(main(), seconds_max=60)


@pytest.mark.release
@pytest.mark.parametrize("seed", range(1, 17))
def test_sleep_among_other_faults(seed: int) -> None:
    mixed = Plan(faults=("sleep", "crash", "pause", "isolate", "transfer"))
    assert not run_seed(seed, mixed if seed % 2 else SLEEPS).problems
