"""Tests of slow members and links: who is found slow, what the others' commits cost, and that nothing flaps.

Goal: commits in a healthy region have their normal latency again within 15 s of a slowdown, at the price of at most one
election. No healthy member is blamed. Distance, jitter and load alone change nothing.

Method: production replicas run in three regions in virtual time (`slow_members.py`), so all figures are exact. Each
mutant removes one part of the mechanism, and must fail one of these scenarios. Random seeds add the other faults.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any
from unittest.mock import patch

import pytest

from journal.raft import links
from journal.raft.consensus import Consensus
from journal.raft.links import Hysteresis
from journal.raft.slowness import Slowness
from tests.journal.simulated import Loss
from tests.simulation.cluster import SimulatedNode
from tests.simulation.link_faults import LinkFault, Ways, bandwidth, delay, flapping, loss, silence, stages
from tests.simulation.mutants import Mutant
from tests.simulation.run import Plan, run_seed
from tests.simulation.slow_members import WITH_WITNESS, Regions, play, replica
from tests.tiers import FUZZ, seeds

NORMAL_SECONDS = 0.15
"""A round trip of at most 0.1 s, the time for which entries wait for a witness, and the disks."""
AIM_SECONDS = 15.0

FAULTS: dict[str, LinkFault] = {
    "sudden delay": delay(0.46),
    "long delay": delay(1.5),
    "delay in steps": stages((delay(0.16), 5), (delay(0.36), 5), (delay(0.71), 5)),
    "growing delay": stages(*[(delay(0.04 * step), 1) for step in range(1, 30)]),
    "loss": loss(0.15),
    "fast flapping": flapping(0.5, 0.7),
    "flapping": flapping(2, 2),
    "flapping with resets": flapping(4, 6, resets=True),
}
QUICK = {("sudden delay", "holder", "both"), ("delay in steps", "leader", "both"), ("flapping", "leader", "in")}


async def settled(regions: Regions) -> list[SimulatedNode]:
    """Start the cluster, let it measure its links, and return the full members, the leader first."""
    await regions.start()
    await asyncio.sleep(7)
    return regions.full


def ways_of(regions: Regions, node: SimulatedNode, direction: str = "both") -> Ways:
    return regions.around(node, inward=direction != "out", outward=direction != "in")


def between(one: SimulatedNode, other: SimulatedNode) -> Ways:
    return [(one.name, other.name), (other.name, one.name)]


def blamed(regions: Regions) -> set[str]:
    """Return every member that any member has ever called slow."""
    return {name for each in regions.changed(0, "members") for name in each.value}  # type: ignore[attr-defined]


def elections_count(regions: Regions, since: float) -> int:
    return len({each.value for each in regions.changed(since, "term")})


# ---- faults ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("fault", "victim", "direction"),
    [
        pytest.param(*case, marks=pytest.mark.long if case in QUICK else pytest.mark.slow)
        for case in [(f, v, d) for f in FAULTS for v in ("holder", "leader") for d in ("both", "in", "out")]
    ],
)
def test_the_healthy_region_returns_to_normal(fault: str, victim: str, direction: str) -> None:
    async def scenario(regions: Regions) -> None:
        leader, holder = await settled(regions)
        bad, good = (leader, holder) if victim == "leader" else (holder, leader)
        regions.add_clients(good, per_second=5)
        began = regions.now()
        FAULTS[fault](regions.cluster, ways_of(regions, bad, direction))
        await asyncio.sleep(40)

        normal_after = regions.seconds_until_normal(good, began, NORMAL_SECONDS)
        print(f"normal after {normal_after:.1f} s, longest gap {regions.longest_gap_seconds(good, began):.1f} s")
        assert normal_after < AIM_SECONDS
        assert regions.longest_gap_seconds(good, began) < 3
        assert elections_count(regions, began) == (victim == "leader")
        assert not regions.changed(began + AIM_SECONDS + 5), "something flaps"
        assert blamed(regions) == {bad.name}
        assert all(replica(node).slowness.members == {bad.name} for node in regions.cluster.nodes)

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["holder", "leader"])
@pytest.mark.parametrize("bytes_per_second", [8_000, 3_000])
def test_low_bandwidth(victim: str, bytes_per_second: int) -> None:
    """The clients write 11 kB a second, so the queue on a slow link grows without end."""

    async def scenario(regions: Regions) -> None:
        leader, holder = await settled(regions)
        bad, good = (leader, holder) if victim == "leader" else (holder, leader)
        regions.add_clients(good, value_bytes=1000)
        began = regions.now()
        bandwidth(bytes_per_second)(regions.cluster, ways_of(regions, bad))
        await asyncio.sleep(30)

        normal_after = regions.seconds_until_normal(good, began, NORMAL_SECONDS)
        print(f"normal after {normal_after:.1f} s, longest gap {regions.longest_gap_seconds(good, began):.1f} s")
        assert normal_after < AIM_SECONDS
        assert blamed(regions) <= {bad.name}
        assert replica(good).slowness.delayed == {bad.name}

    play(scenario)


@pytest.mark.slow
def test_the_old_heartbeats_of_a_saturated_leader_do_not_put_off_an_election() -> None:
    async def scenario(regions: Regions) -> None:
        leader, holder = await settled(regions)
        regions.add_clients(holder, per_second=2)
        began = regions.now()
        bandwidth(500)(regions.cluster, ways_of(regions, leader))
        await asyncio.sleep(25)
        assert regions.seconds_until_normal(holder, began, NORMAL_SECONDS) < AIM_SECONDS

    play(scenario)


@pytest.mark.slow
def test_a_witness_waits_briefly_for_a_successor_that_is_not_slow() -> None:
    async def scenario(regions: Regions) -> None:
        cluster, (slow, quick) = regions.cluster, await settled(regions)
        [witness] = [each for each in cluster.nodes if each not in (slow, quick)]
        regions.add_clients(quick, per_second=2)
        delay(0.3)(cluster, ways_of(regions, slow))
        await cluster.wait_for(lambda: cluster.leader is quick, 20, "the slow member still leads")
        await asyncio.sleep(3)

        quick.call(lambda: replica(quick).transfer.begin(witness.name, None))
        await cluster.wait_for(lambda: replica(witness).consensus.is_leader, 5, "the witness does not lead")
        stages((silence(), 1.0), (delay(0.0), 0))(cluster, between(quick, witness))
        await asyncio.sleep(3)
        assert cluster.leader is quick

    play(scenario)


@pytest.mark.slow
def test_a_leader_resigns_if_its_successor_cannot_get_the_whole_log_in_time() -> None:
    async def scenario(regions: Regions) -> None:
        leader, holder = await settled(regions)
        regions.add_clients(holder, per_second=5)
        began = regions.now()
        stages(*[(delay(0.15 * step), 0.25) for step in range(1, 60)])(regions.cluster, ways_of(regions, leader, "in"))
        await asyncio.sleep(30)
        assert regions.seconds_until_normal(holder, began, NORMAL_SECONDS) < AIM_SECONDS
        assert elections_count(regions, began) == 1

    play(scenario)


@pytest.mark.long
def test_a_slow_disk_costs_its_member_the_lease() -> None:
    async def scenario(regions: Regions) -> None:
        leader, holder = await settled(regions)
        regions.add_clients(leader, per_second=5)
        began, normal_seconds = regions.now(), holder.pace.seconds

        # The disk is slow for 5 s in every 10 s.
        for _ in range(3):
            for holder.pace.seconds in (0.2, normal_seconds):
                await asyncio.sleep(5)

        print(f"normal after {regions.seconds_until_normal(leader, began, NORMAL_SECONDS):.1f} s")
        assert regions.seconds_until_normal(leader, began, NORMAL_SECONDS) < 5
        assert [each.value for each in regions.changed(began, "lease")] == [False]
        assert all(replica(node).slowness.members == {holder.name} for node in regions.cluster.nodes)

    play(scenario)


@pytest.mark.long
def test_one_slow_link_is_reported_as_a_link() -> None:
    async def scenario(regions: Regions) -> None:
        leader, holder = await settled(regions)
        regions.add_clients(leader, per_second=5)
        began = regions.now()
        delay(0.2)(regions.cluster, between(leader, holder))
        await asyncio.sleep(15)

        assert regions.seconds_until_normal(leader, began, NORMAL_SECONDS) < 6
        assert not blamed(regions)
        assert not elections_count(regions, began)
        for node in regions.cluster.nodes:
            report = replica(node).report()
            assert [each.name for each in report.members if each.is_delayed] == [holder.name]
            [link] = report.slow_links
            assert link.ends == ("n1", "n2")
            assert (link.round_trip_ms, link.usual_round_trip_ms) == pytest.approx((480, 80), abs=10)

    play(scenario)


@pytest.mark.slow
def test_if_all_links_are_slow_no_member_is_blamed_and_the_lease_stays() -> None:
    async def scenario(regions: Regions) -> None:
        leader, holder = await settled(regions)
        began = regions.now()
        everywhere = [way for node in regions.cluster.nodes for way in ways_of(regions, node, "out")]
        end = stages((delay(0.08), 6), (delay(0.16), 0))(regions.cluster, everywhere)
        await asyncio.sleep(20)
        assert replica(holder).reads.leased_index()
        assert len(replica(leader).report().slow_links) == 3

        end()
        await asyncio.sleep(35)
        assert not replica(leader).report().slow_links
        assert not regions.changed(began, "term", "members", "delayed")

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("slow_name", ["n1", "n2"])
def test_a_cluster_that_starts_with_a_slow_member(slow_name: str) -> None:
    """No member has a past. The slow one is also the preferred leader."""

    async def scenario(regions: Regions) -> None:
        bad = regions.cluster.node(slow_name)
        [good] = [node for node in regions.cluster.sql_nodes if node is not bad]
        delay(0.42)(regions.cluster, ways_of(regions, bad))
        await regions.start()
        regions.add_clients(good, per_second=5)
        await asyncio.sleep(40)

        print(f"normal after {regions.seconds_until_normal(good, 0, NORMAL_SECONDS):.1f} s")
        assert regions.seconds_until_normal(good, 0, NORMAL_SECONDS) < AIM_SECONDS + 5
        assert blamed(regions) == {slow_name}
        assert regions.cluster.leader is good

    play(scenario, shape=replace(WITH_WITNESS, preferred=slow_name))


@pytest.mark.slow
def test_a_cluster_that_wakes_with_a_slow_follower() -> None:
    async def scenario(regions: Regions) -> None:
        good, bad = await settled(regions)
        for node in regions.cluster.nodes:
            node.sleep(wakes_with_demand=node is good)
        delay(0.42)(regions.cluster, ways_of(regions, bad))
        await asyncio.sleep(5)
        began = regions.now()
        regions.cluster.start()
        regions.add_clients(good, per_second=5)
        await asyncio.sleep(20)

        print(f"normal after {regions.seconds_until_normal(good, began, NORMAL_SECONDS):.1f} s")
        assert regions.seconds_until_normal(good, began, NORMAL_SECONDS) < AIM_SECONDS
        assert blamed(regions) == {bad.name}

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("voters", [3, 5])
def test_a_slow_leader_among_full_members(voters: int) -> None:
    async def scenario(regions: Regions) -> None:
        bad, good, *_ = await settled(regions)
        regions.add_clients(good, per_second=5)
        began = regions.now()
        FAULTS["delay in steps"](regions.cluster, ways_of(regions, bad))
        await asyncio.sleep(20)

        assert regions.seconds_until_normal(good, began, 1.5 * NORMAL_SECONDS) < AIM_SECONDS
        assert elections_count(regions, began) == 1
        assert blamed(regions) == {bad.name}

    play(scenario, shape=replace(WITH_WITNESS, witness="", voters=voters))


@pytest.mark.slow
def test_a_follower_of_the_previous_release_is_judged_by_its_peers() -> None:
    async def scenario(regions: Regions) -> None:
        leader, holder = await settled(regions)
        old = replica(holder).slowness
        with patch.object(old, "health", return_value=None), patch.object(old, "on_timer"):
            regions.add_clients(leader, per_second=5)
            began = regions.now()
            delay(0.2)(regions.cluster, ways_of(regions, holder))
            await asyncio.sleep(12)

        assert regions.seconds_until_normal(leader, began, NORMAL_SECONDS) < 8
        assert blamed(regions) == {holder.name}

    play(scenario)


@pytest.mark.parametrize("direction", ["both", "in", "out"])
@pytest.mark.parametrize("victim", ["holder", "leader"])
@pytest.mark.slow
def test_a_silent_member_costs_one_short_pause(victim: str, direction: str) -> None:
    async def scenario(regions: Regions) -> None:
        leader, holder = await settled(regions)
        bad, good = (leader, holder) if victim == "leader" else (holder, leader)
        regions.add_clients(good, per_second=5)
        began = regions.now()
        end = silence()(regions.cluster, ways_of(regions, bad, direction))
        await asyncio.sleep(10)
        print(f"longest gap {regions.longest_gap_seconds(good, began):.1f} s")
        assert regions.seconds_until_normal(good, began, NORMAL_SECONDS) < 3
        assert regions.longest_gap_seconds(good, began) < 3

        # One outage does not make a member slow, so it has its lease again as soon as it has caught up.
        end()
        await asyncio.sleep(4)
        assert replica(bad).reads.leased_index()
        assert elections_count(regions, began) == (victim == "leader")
        assert not regions.changed(0, "members", "delayed", "links")

    play(scenario)


# ---- recovery -------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_recovery_takes_longer_after_a_relapse() -> None:
    async def scenario(regions: Regions) -> None:
        preferred, other = await settled(regions)
        assert preferred.name == "n1"
        for recovery_seconds in (30, 60):
            end = delay(0.2)(regions.cluster, ways_of(regions, preferred))
            await asyncio.sleep(10)
            end()
            ended = regions.now()

            await asyncio.sleep(recovery_seconds - 2)
            assert regions.cluster.leader is other
            assert not regions.changed(ended)
            await asyncio.sleep(7)
            assert regions.cluster.leader is preferred
            assert replica(other).reads.leased_index()
            assert not any(replica(node).report().slow_links for node in regions.cluster.nodes)

    play(scenario, shape=replace(WITH_WITNESS, preferred="n1"))


@pytest.mark.slow
@pytest.mark.parametrize("up_seconds", [10, 20, 35])
def test_a_link_that_flaps_slowly_stops_disturbing(up_seconds: int) -> None:
    async def scenario(regions: Regions) -> None:
        leader, holder = await settled(regions)
        regions.add_clients(leader, per_second=2)
        began = regions.now()
        flapping(3, up_seconds)(regions.cluster, ways_of(regions, holder))
        await asyncio.sleep(400)
        print(f"normal after {regions.seconds_until_normal(leader, began, NORMAL_SECONDS):.1f} s")
        assert regions.seconds_until_normal(leader, began, NORMAL_SECONDS) < 4 * (3 + up_seconds)

    play(scenario)


@pytest.mark.slow
def test_restarts_do_not_make_a_member_slow() -> None:
    async def scenario(regions: Regions) -> None:
        _, holder = await settled(regions)
        for _ in range(3):
            holder.crash(Loss.NOTHING)
            await asyncio.sleep(3)
            holder.start()
            await asyncio.sleep(3)
        assert not regions.changed(0, "members", "delayed", "links")

    play(scenario)


# ---- healthy clusters -----------------------------------------------------------------------------------------------


async def keep_busy(node: SimulatedNode, chance: Random, stall_seconds_max: float) -> None:
    """Keep a member's event loop busy nine tenths of the time, with callbacks that take up to this long."""
    assert node.process is not None
    while True:
        seconds = stall_seconds_max * chance.random()
        node.cluster.loop.pause(node.process)
        await asyncio.sleep(seconds)
        node.cluster.loop.resume(node.process)
        await asyncio.sleep(seconds / 9)


@pytest.mark.long
def test_a_busy_leader_is_not_slow() -> None:
    async def scenario(regions: Regions) -> None:
        leader, _ = await settled(regions)
        began = regions.now()
        regions.cluster.loop.create_task(keep_busy(leader, Random(1), 0.55))
        await asyncio.sleep(60)
        assert not regions.changed(began, "term", "members", "delayed", "links")

    play(scenario, round_trips=(0.002,))


@pytest.mark.slow
def test_the_queue_of_a_bulk_load_is_not_slow() -> None:
    """The load keeps 1.2 MB under way on links that carry 3 MB a second, which adds 0.4 s to each round trip."""

    async def scenario(regions: Regions) -> None:
        leader, _ = await settled(regions)
        began = regions.now()
        bandwidth(3e6)(regions.cluster, ways_of(regions, leader))
        for _ in range(4):
            regions.cluster.loop.call_later(0.001, regions.add_clients, leader, 0.01, 300_000)
        regions.add_clients(leader, per_second=10, value_bytes=300_000)
        await asyncio.sleep(7)
        [own] = [each for each in replica(leader).report().members if each.name == leader.name]
        assert (own.round_trip_ms or 0) > 400
        assert not regions.changed(began, "term", "members", "delayed", "links")

    play(scenario)


@pytest.mark.long
def test_each_entry_crosses_a_long_link_once() -> None:
    """Ten entries are in flight at any time. Repeating them would turn a modest load into a queue."""

    async def scenario(regions: Regions) -> None:
        leader, _ = await settled(regions)
        network = regions.cluster.network
        before_bytes = network.bytes_sent
        regions.add_clients(leader, per_second=20, value_bytes=10_000)
        await asyncio.sleep(5)
        assert network.bytes_sent - before_bytes < 1.2 * (2 * 5 * 20 * 10_000)

    play(scenario, round_trips=(0.5,))


GEOGRAPHIES = {
    "near": ((0.08, 0.06, 0.1), 0.005),
    "far": ((0.5, 0.5, 0.5), 0.02),
    "far leader or holder": ((0.5, 0.02, 0.5), 0.01),
    "far witness": ((0.03, 0.5, 0.48), 0.005),
}
"""The round trips, and the mean of the exponentially distributed jitter in each direction, in seconds."""


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("geography", GEOGRAPHIES)
@pytest.mark.parametrize(
    "seconds", [pytest.param(60, marks=pytest.mark.slow), pytest.param(3600, marks=pytest.mark.release)]
)
def test_a_healthy_cluster_under_load_changes_nothing(geography: str, seconds: int) -> None:
    async def scenario(regions: Regions) -> None:
        await regions.start()
        await asyncio.sleep(15)  # The election timeouts adapt to the distance, and a witness may have led first.
        began = regions.now()
        for number, node in enumerate(regions.full):
            regions.add_clients(node, per_second=25)
            regions.cluster.loop.create_task(keep_busy(node, Random(number), 0.08))
        await asyncio.sleep(seconds)

        print(f"{len(regions.commits)} commits, the slowest in {max(each.seconds for each in regions.commits):.2f} s")
        assert len(regions.commits) > 0.95 * 50 * seconds
        assert not regions.changed(began)
        assert not regions.changed(0, "members", "delayed", "links")

    round_trips, jitter_seconds = GEOGRAPHIES[geography]
    play(scenario, round_trips=round_trips, jitter_seconds=jitter_seconds)


# ---- random faults --------------------------------------------------------------------------------------------------

DEGRADED = Plan(
    seconds=20.0,
    clients=1,
    pause_seconds=0.1,
    fault_pause_seconds=1.5,
    faults=("degrade", "slow_disk", "pause", "cut", "transfer", "replace"),
)


@pytest.mark.slow
@pytest.mark.fuzz(5)
@pytest.mark.parametrize("first", seeds([1], 3))
def test_degraded_links_among_other_faults(first: int) -> None:
    """Leases that are withheld and leaders that hand over or resign break no guarantee."""
    with patch.object(Slowness, "_log_changes", autospec=True) as judgments:
        for seed in range(first, first + 3):
            problems = run_seed(seed, DEGRADED).problems
            assert not problems, f"seed {seed}: {problems[0]}"
    assert FUZZ or any(slow for (_, slow), _ in judgments.call_args_list)


# ---- mutants --------------------------------------------------------------------------------------------------------


def _always(value: object) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    return lambda original: lambda *arguments, **options: value


def _recovers_immediately(original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, now: original(self, now + links.RECOVERY_SECONDS_MAX)


def _answered_with(**changes: float) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    return lambda original: lambda *arguments, **options: original(*arguments, **options | changes)


def _forgets_the_past(original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, seconds, elapsed_seconds, majority_seconds: original(self, seconds, 1e6, majority_seconds)


def _blames_both_ends(original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, name: any(name in ends for ends in self.links)


_returns_to_normal = test_the_healthy_region_returns_to_normal
MUTANTS: list[tuple[Mutant, Callable[[], None]]] = [
    (
        Mutant("no hysteresis", Hysteresis, "on_normal", _recovers_immediately),
        partial(_returns_to_normal, "flapping", "holder", "both"),
    ),
    (
        Mutant("the lease is kept", Slowness, "_far_from_leader", _always(set())),
        test_one_slow_link_is_reported_as_a_link,
    ),
    (
        Mutant("the leadership is kept", Slowness, "should_hand_over", _always(False)),
        partial(_returns_to_normal, "delay in steps", "leader", "both"),
    ),
    (
        Mutant("a leader never resigns", Consensus, "resign", _always(None)),
        test_a_leader_resigns_if_its_successor_cannot_get_the_whole_log_in_time,
    ),
    (
        Mutant("old heartbeats count", Slowness, "is_stale", _always(False)),
        test_the_old_heartbeats_of_a_saturated_leader_do_not_put_off_an_election,
    ),
    (
        Mutant("the usual round trip follows a fault", links.Link, "_learn", _forgets_the_past),
        test_one_slow_link_is_reported_as_a_link,
    ),
    (
        Mutant("both ends of a link are blamed", Slowness, "_has_slow_network", _blames_both_ends),
        test_one_slow_link_is_reported_as_a_link,
    ),
    (
        Mutant("a busy CPU is a slow link", links.Link, "on_answered", _answered_with(stall_seconds=0)),
        test_a_busy_leader_is_not_slow,
    ),
    (
        Mutant("a busy link is a slow link", links.Link, "on_answered", _answered_with(carried_bytes=0)),
        test_the_queue_of_a_bulk_load_is_not_slow,
    ),
    (
        Mutant("a restart is an outage", links.Link, "on_answered", _answered_with(peer_started_at=-1)),
        test_restarts_do_not_make_a_member_slow,
    ),
]


@pytest.mark.slow
@pytest.mark.parametrize(("mutant", "scenario"), MUTANTS, ids=[mutant.what for mutant, _ in MUTANTS])
def test_mutant_is_caught(mutant: Mutant, scenario: Callable[[], None]) -> None:
    with mutant.active(), pytest.raises(AssertionError):
        scenario()
