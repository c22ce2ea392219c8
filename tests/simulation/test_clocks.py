"""Tests of a clock that exceeds its error bound in a whole cluster.

Goal: a wrong clock is detected, and is not used to advance the closed timestamp.

Method: in a simulated cluster whose hosts all report good clocks, a follower's clock is set back or the leader's is set
forward, and later corrected. tests/journal/reads/test_clock_skew.py tests the skew detector in isolation; this module
tests it together with messages, leases and closed timestamps.
"""

from __future__ import annotations

import asyncio
from random import Random
from types import SimpleNamespace

import pytest

from tests.simulation.cluster import Cluster, SimulatedNode
from tests.simulation.loop import SimulatedLoop
from tests.simulation.run import deterministic_world
from tests.simulation.shape import Shape

BOUND_US = 4_000
SKEW_US = 500_000
FOUND_SECONDS = 1.5


def is_trusted(node: SimulatedNode) -> bool:
    return node.replica is not None and bool(node.call(lambda: node.replica and node.replica.reads.clock_trusted))


def closed_us(node: SimulatedNode) -> int:
    assert node.replica is not None
    return node.replica.reads.closed_us


@pytest.mark.parametrize("of_leader", [False, True])
@pytest.mark.parametrize("seed", range(3))
def test_skewed_clock_is_distrusted_and_does_not_advance_closed_timestamp(seed: int, of_leader: bool) -> None:
    chance = Random(seed)
    loop = SimulatedLoop(lambda: 0.0005 + chance.random() * 0.002)
    problems: list[str] = []
    with deterministic_world():
        shape = Shape(good_clocks=True)
        cluster = Cluster(seed, loop, lambda node, what: None, problems.append, shape)
        for node in cluster.nodes:
            node.clock_error = SimpleNamespace(error_us=lambda: BOUND_US)  # type: ignore[assignment]

        async def main() -> None:
            cluster.start()
            await cluster.wait_for(
                lambda: all(is_trusted(node) for node in cluster.nodes), 10.0, "not all trust their clocks"
            )
            await cluster.wait_for(lambda: all(map(closed_us, cluster.nodes)), 10.0, "no closed timestamp")
            leader = cluster.leader
            assert leader is not None
            followers = [node for node in cluster.nodes if node is not leader]
            wrong = leader if of_leader else followers[0]
            wrong.clock.offset_us += SKEW_US if of_leader else -SKEW_US
            assert not is_trusted(wrong)
            await asyncio.sleep(FOUND_SECONDS)
            assert [is_trusted(node) for node in cluster.nodes] == [node is not wrong for node in cluster.nodes]
            if of_leader:
                before = [closed_us(node) for node in followers]
                await asyncio.sleep(0.5)
                assert [closed_us(node) for node in followers] == before
                assert max(before) < followers[0].clock.wall_us()
            wrong.clock.offset_us += -SKEW_US if of_leader else SKEW_US
            await cluster.wait_for(
                lambda: all(is_trusted(node) for node in cluster.nodes), 10.0, "not all trust them again"
            )
            cluster.finished = True

        try:
            loop.run_until_complete(main(), seconds_max=60)
        finally:
            loop.close()
    assert not problems
