"""Members that have slept elect a leader without waiting for a timeout, and no read is stale because of that.

Method: measure the election in virtual time, and run seeds with the fault `sleep`. The mutant `overstate_sleep` shows
that these seeds detect an unsound lease. The shortcuts of waking and resuming have scenarios with mutants too.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable

import pytest

from tests.simulation.cluster import Cluster, Geography, SimulatedNode
from tests.simulation.fleet.mutants import install
from tests.simulation.loop import SimulatedLoop
from tests.simulation.mutants import SLEEPS
from tests.simulation.run import Plan, deterministic_world, run_seed
from tests.simulation.shape import Shape
from tests.simulation.stage import Stage
from tests.simulation.test_regions import SETTINGS, commit_seconds, has_lease, replica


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


def run_far_apart(work: Callable[[Cluster], Awaitable[None]], voters: int) -> None:
    """Call `work` with a cluster in three regions, 20 ms apart, in which every member that may have a lease has one."""
    loop, problems = SimulatedLoop(lambda: 0.001), list[str]()
    with deterministic_world(), contextlib.closing(loop):
        shape = Shape(voters=voters, has_regions=True, good_clocks=True)
        geography = Geography("far", (0.01,) * 3, 0.00001)
        cluster = Cluster(1, loop, lambda node, what: None, problems.append, shape, SETTINGS, (geography,))

        async def main() -> None:
            cluster.start()
            await cluster.wait_for(lambda: sum(map(has_lease, cluster.nodes)) >= 3, 30.0, "too few have a lease")
            await work(cluster)
            cluster.finished = True

        loop.run_until_complete(main(), seconds_max=200)
    assert not problems


def cut_off(cluster: Cluster, nodes: list[SimulatedNode]) -> None:
    for one, other in itertools.product(nodes, [each for each in cluster.nodes if each not in nodes]):
        cluster.network.block(one.name, other.name)
        cluster.network.block(other.name, one.name)


async def require_no_outdated_lease(cluster: Cluster) -> None:
    """Watch for two seconds that no member has a lease while another leads a later term."""
    for _ in range(1000):
        terms = {node: replica(node).consensus.raftCurrentTerm for node in cluster.nodes if node.started}
        led_term = max((term for node, term in terms.items() if replica(node).is_leader), default=0)
        assert all(term >= led_term for node, term in terms.items() if has_lease(node)), "a lease is outdated"
        await asyncio.sleep(0.002)


async def lose_a_leader_at_its_election(cluster: Cluster) -> None:
    """Cut off a leader whose only lease rests on one vote, while a member that has missed the election campaigns."""
    first, second, third = cluster.nodes
    await commit_seconds(first)
    await asyncio.sleep(5)  # All members learn that the whole log is committed.
    term = replica(first).consensus.raftCurrentTerm
    for node in cluster.nodes:
        node.sleep(wakes_with_demand=node is first)
    await asyncio.sleep(5)
    for names in itertools.permutations((first.name, second.name)):
        cluster.network.block(*names)
    for node in cluster.nodes:
        node.start()
    while not (third.started and replica(third).consensus.raftCurrentTerm > term):  # noqa: ASYNC110 - it has no event
        await asyncio.sleep(0.001)

    # The vote arrives, but no heartbeat follows it.
    cluster.network.block(first.name, third.name)
    await asyncio.sleep(0.03)
    assert has_lease(first)
    second.call(replica(second).consensus.hasten_election)
    await require_no_outdated_lease(cluster)


async def resume_a_minority(cluster: Cluster) -> None:
    """Pause the leader and one holder of five voters. They resume on their own, when the others have a new leader."""
    assert (leader := cluster.leader) is not None
    pair = [leader, next(node for node in cluster.nodes if node is not leader and has_lease(node))]
    processes = [node.process for node in pair if node.process is not None]
    cut_off(cluster, pair)
    for process in processes:
        cluster.loop.pause(process)
    await asyncio.sleep(5)

    for node, process in zip(pair, processes, strict=True):
        replica(node).resume()
        cluster.loop.resume(process)
    await require_no_outdated_lease(cluster)


async def wake_one_follower(cluster: Cluster) -> None:
    """Wake a follower that reaches only the other follower. A higher term would later depose the leader."""
    assert (leader := cluster.leader) is not None
    follower = next(node for node in cluster.nodes if node is not leader)
    term = replica(leader).consensus.raftCurrentTerm
    follower.sleep(wakes_with_demand=True)
    await asyncio.sleep(5)

    cluster.network.block(leader.name, follower.name)
    follower.start()
    await asyncio.sleep(1)
    assert replica(follower).consensus.raftCurrentTerm == term, "a term is outdated"


@pytest.mark.parametrize(
    ("scenario", "voters", "mutants"),
    [
        (lose_a_leader_at_its_election, 3, ["vote_promises_nothing"]),
        (resume_a_minority, 5, ["any_pair_is_majority", "grant_outlasts_leader_lease"]),
        (wake_one_follower, 3, ["hello_grants_pre_vote"]),
    ],
)
def test_a_shortcut_is_sound_and_its_mutant_is_not(
    scenario: Callable[[Cluster], Awaitable[None]], voters: int, mutants: list[str]
) -> None:
    run_far_apart(scenario, voters)
    with contextlib.ExitStack() as undoing:
        for name in mutants:
            install(name, undoing)
        with pytest.raises(AssertionError, match="is outdated"):
            run_far_apart(scenario, voters)
