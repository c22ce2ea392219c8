"""An enumeration of clock steps: each size, on each host, for seconds and for good, with and without a restart.

Goal: history is kept, every lookup by time is right or refused, the status names the host, and a leader hands over.

Method: a client commits twice a second while one clock is stepped in a simulated cluster of three members, or of one.
The simulation knows the true time of each commit. Each member stores its doubts as `deploy.server.data.wrong_times`
does. Lookups are checked on every member, at the true time between each two commits, during the step and after it.
Expiry is checked directly: no member's expiry time may ever be ahead of the true time.
"""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable
from itertools import pairwise, product
from random import Random
from typing import NamedTuple

import msgspec
import pytest

from journal.event import Proposal, Verdict, Write
from journal.raft.messages import ClockAnswer
from journal.reads import clock_skew
from journal.runtime.replica import Replica
from journal.trusted_time import EXPIRY_WAIT_US_MAX, STEP_WAIT_US, Period
from storage.encoding.messages import WRONG_TIMES_KEY
from storage.wrong_times import objection_to, wrong_times_write
from tests.journal.simulated import Loss
from tests.simulation.cluster import EPOCH_US, REPLICA_SETTINGS, Cluster, SimulatedNode
from tests.simulation.loop import SimulatedLoop
from tests.simulation.run import deterministic_world
from tests.simulation.shape import Shape

SECOND_US, HOUR_US, DAY_US = 1_000_000, 3_600_000_000, 86_400_000_000
STEPS_US = [
    sign * size for size in (3 * SECOND_US, 90 * SECOND_US, HOUR_US, 3 * DAY_US, 40 * DAY_US) for sign in (1, -1)
]
RESTARTS = ("none", "restart", "reboot", "reboot of all")
ERROR_US = 100_000
"""More than the error of the simulated clocks that are right, and less than half the pause between two commits."""
NAMED_SECONDS_MAX = 10
STEP_WAIT_SECONDS = STEP_WAIT_US[1] / 1e6


class Commit(NamedTuple):
    commit_ts: int
    sent_us: int
    answered_us: int


class World:
    """A cluster with one client. `commits` has the true times."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.commits: list[Commit] = []
        self.expires_early = False
        for node in cluster.nodes:
            node.boot_id = "first"
            node.clock.set_rate(1.0)
            node.clock_error._known = False  # as in containers, and on hosts without NTP

    def true_us(self) -> int:
        return EPOCH_US + round(self.cluster.loop.time() * 1e6)

    def replicas(self) -> list[tuple[SimulatedNode, Replica]]:
        return [(node, node.replica) for node in self.cluster.nodes if node.up and node.replica is not None]

    def stored(self, node: SimulatedNode) -> list[Period]:
        value = node.rows.get(WRONG_TIMES_KEY, node.rows.snapshot)
        return msgspec.msgpack.decode(value, type=list[Period]) if value else []

    def propose(self, node: SimulatedNode, replica: Replica, writes: list[Write]) -> None:
        sent_us = self.true_us()

        def decided(verdict: Verdict) -> None:
            if verdict.committed and not writes:
                self.commits.append(Commit(verdict.commit_ts, sent_us, self.true_us()))

        txid = node.call(replica.transaction_ids.next)
        node.call(replica.propose, Proposal(txid, node.rows.snapshot, writes), decided)

    async def work(self, seconds: float, pause_seconds: float = 0.5) -> None:
        """Commit for a while, and do the members' background work."""
        for _ in range(round(seconds / pause_seconds)):
            for node, replica in self.replicas():
                self.expires_early |= replica.clock.expiry_us() > self.true_us() + ERROR_US
                if replica.is_leader:
                    self.propose(node, replica, [])
                if (periods := replica.timekeeper.wrong_times(self.stored(node))) != self.stored(node):
                    self.propose(node, replica, [wrong_times_write(periods)])
            await asyncio.sleep(pause_seconds)

    def restart(self, node: SimulatedNode, *, reboots: bool) -> None:
        node.crash(Loss.NOTHING)
        node.boot_id += " and another" * reboots
        node.start()

    def check_lookups(self) -> int:
        """Look up the true time between each two commits on each member. Return the number of refusals."""
        refused_count = 0
        for node, replica in self.replicas():
            periods = self.stored(node) + replica.clock.doubtful_periods()
            for before, after in pairwise(self.commits):
                time_us = (before.answered_us + after.sent_us) // 2
                if objection_to(time_us, periods):
                    refused_count += 1
                elif after.sent_us - before.answered_us > 2 * ERROR_US:
                    assert before.commit_ts <= time_us < after.commit_ts, f"a wrong lookup on {node.name}"
        return refused_count

    def is_on_time(self) -> bool:
        last = self.commits[-1]
        return self.true_us() - 6 * SECOND_US < last.sent_us - ERROR_US < last.commit_ts < last.answered_us + ERROR_US

    def named(self) -> list[set[str]]:
        """Return the members that each member's status calls wrong."""
        reports = [node.call(replica.report) for node, replica in self.replicas()]
        return [{each.name for each in report.members if each.clock_ahead_us} for report in reports]


def simulate(story: Callable[[World], Awaitable[None]], voters: int = 3, seed: int = 0) -> None:
    chance = Random(seed)
    loop = SimulatedLoop(lambda: 0.0001 + chance.random() * 0.0005)
    problems: list[str] = []
    with deterministic_world():
        shape = Shape(voters=voters, good_clocks=True, preferred="n1" if voters > 1 else "")
        settings = dataclasses.replace(REPLICA_SETTINGS, heartbeat_seconds=0.1, election_seconds_min=0.5)
        settings = dataclasses.replace(settings, election_seconds_max=1.0, window_us=300 * SECOND_US)
        cluster = Cluster(seed, loop, lambda node, what: None, problems.append, shape, settings)
        world = World(cluster)

        async def main() -> None:
            cluster.start()
            await cluster.wait_for(lambda: cluster.leader is cluster.nodes[0], 30.0, "n1 does not lead")
            await world.work(2)
            await story(world)
            cluster.finished = True

        try:
            loop.run_until_complete(main(), seconds_max=10_000)
        finally:
            loop.close()
    assert not problems


def one_of_three(step_us: int, host: int, lasts: bool, restart: str) -> float:
    """Run one case in a cluster whose preferred leader is host 0. Return the seconds until all named the host."""
    named_seconds: list[float] = []

    async def story(world: World) -> None:
        cluster, began = world.cluster, world.cluster.loop.time()
        wrong = cluster.nodes[host]
        wrong.clock.offset_us += step_us
        for node in cluster.nodes if restart == "reboot of all" else [wrong] * (restart != "none"):
            world.restart(node, reboots=restart != "restart")
        while world.named() != [{wrong.name}] * 3:
            assert cluster.loop.time() - began < NAMED_SECONDS_MAX, world.named()
            await world.work(0.5)
        named_seconds.append(cluster.loop.time() - began)
        await world.work(3)
        if lasts:
            await world.work(12)
            for _ in range(24):  # longer than the preferred leader waits before it is tried again
                assert cluster.leader not in (None, wrong)
                await world.work(0.5)
        else:
            wrong.clock.offset_us -= step_us
            await world.work(3)
            assert world.named() == [set()] * 3
        assert world.check_lookups() == 0
        assert world.is_on_time()
        assert not world.expires_early

    simulate(story, seed=abs(step_us) % 97 + host)
    return named_seconds[0]


def alone(step_us: int, lasts: bool, restart: str) -> None:
    """Run one case on a single node. A step that lasts is accepted, and is corrected after ten minutes."""

    async def story(world: World) -> None:
        (node,) = world.cluster.nodes
        node.clock.offset_us += step_us
        if restart != "none":
            world.restart(node, reboots=restart == "reboot")
        await world.work(5)
        assert node.replica is not None
        report = node.replica.clock.report()
        is_like_downtime = restart == "reboot" and step_us > 0
        assert report.step_us or is_like_downtime
        if not is_like_downtime:
            world.check_lookups()
        if lasts:
            await world.work(2 * STEP_WAIT_SECONDS, pause_seconds=5)
        node.clock.offset_us -= step_us
        await world.work(STEP_WAIT_SECONDS + 120 if lasts else 15, pause_seconds=5 if lasts else 0.5)

        refused_count = world.check_lookups()
        if not lasts and restart != "reboot":
            assert refused_count == 0
        has_committed_ahead = step_us > 0 and (lasts or is_like_downtime)
        if not has_committed_ahead or step_us < (HOUR_US if lasts else 10 * SECOND_US):
            assert world.is_on_time()
        if step_us >= HOUR_US:  # A smaller jump is believed sooner, because it can delete so little.
            assert not world.expires_early

    simulate(story, voters=1)


CLUSTER_CASES = list(product(STEPS_US, range(3), (False, True), RESTARTS))
SINGLE_CASES = list(product(STEPS_US, (False, True), RESTARTS[:3]))


def in_tiers(cases: list[tuple[object, ...]], stride: int) -> list[object]:
    """Leave every `stride`th case in the regular tests."""
    return [pytest.param(*case, marks=[pytest.mark.release] * bool(place % stride)) for place, case in enumerate(cases)]


@pytest.mark.parametrize(("step_us", "host", "lasts", "restart"), in_tiers([*CLUSTER_CASES], 23))
def test_one_wrong_clock_of_three_changes_nothing(step_us: int, host: int, lasts: bool, restart: str) -> None:
    print(f"named after {one_of_three(step_us, host, lasts, restart):.1f} s")


@pytest.mark.parametrize(("step_us", "lasts", "restart"), in_tiers([*SINGLE_CASES], 7))
def test_single_node_keeps_history_and_answers_rightly_or_refuses(step_us: int, lasts: bool, restart: str) -> None:
    alone(step_us, lasts, restart)


@pytest.mark.parametrize("hosts", [(1, 2), (0, 1, 2)])
def test_a_short_step_of_a_majority_changes_nothing(hosts: tuple[int, ...]) -> None:
    async def story(world: World) -> None:
        for step_us in (3 * DAY_US, -3 * DAY_US):
            for host in hosts:
                world.cluster.nodes[host].clock.offset_us += step_us
            await world.work(5)
            assert world.cluster.leader is world.cluster.nodes[0]
        assert world.check_lookups() == 0
        assert world.is_on_time()
        assert not world.expires_early

    simulate(story)


@pytest.mark.parametrize("voters", [1, 3])
@pytest.mark.parametrize("step_us", [20 * SECOND_US, -20 * SECOND_US])
def test_all_clocks_are_corrected_for_good(voters: int, step_us: int) -> None:
    """The timestamps follow without an operator, even on a member that was down meanwhile."""

    async def story(world: World) -> None:
        nodes = world.cluster.nodes
        for node in nodes:
            node.clock.offset_us += step_us
        if voters > 1:
            nodes[0].crash(Loss.NOTHING)
        stepped_us = world.true_us() + step_us
        await world.work(45)
        nodes[0].start_unless_up()
        await world.work(14)
        assert world.cluster.leader is nodes[0]
        assert abs(world.commits[-1].commit_ts - step_us - world.commits[-1].sent_us) < ERROR_US
        for node, replica in world.replicas():
            assert objection_to(stepped_us + SECOND_US, world.stored(node))
            assert not objection_to(world.commits[-1].commit_ts, world.stored(node))
            assert (replica.clock.report().step_us, replica.clock.ahead_us()) == (0, 0)

    simulate(story, voters)


def test_a_node_that_was_off_for_a_month_has_the_right_time_and_deletes_an_hour_later() -> None:
    async def story(world: World) -> None:
        (node,) = world.cluster.nodes
        node.clock.offset_us += 30 * DAY_US
        for _ in range(2):  # The second reboot does not end the wait.
            world.restart(node, reboots=True)
            await world.work(2)
        assert abs(world.commits[-1].commit_ts - node.clock.wall_us()) < SECOND_US
        assert not world.stored(node)
        await world.work(EXPIRY_WAIT_US_MAX / 1e6 - 100, pause_seconds=100)
        assert not world.expires_early
        await world.work(200, pause_seconds=100)
        assert node.replica is not None
        assert abs(node.replica.clock.expiry_us() - node.clock.wall_us()) < ERROR_US

    simulate(story, voters=1)


def test_a_rebooted_member_takes_the_time_of_the_only_other_one() -> None:
    async def story(world: World) -> None:
        first, second, third = world.cluster.nodes
        third.crash(Loss.NOTHING)
        first.clock.offset_us += 40 * DAY_US
        world.restart(first, reboots=True)
        await world.work(8)
        assert world.named() == [{first.name}] * 2
        assert world.cluster.leader is second
        assert world.check_lookups() == 0
        assert world.is_on_time()

    simulate(story)


@pytest.mark.parametrize("step_us", [40 * DAY_US, -40 * DAY_US, -HOUR_US])
def test_two_rebooted_members_that_disagree_commit_and_refuse_lookups(step_us: int) -> None:
    async def story(world: World) -> None:
        first, second, third = world.cluster.nodes
        third.crash(Loss.NOTHING)
        first.clock.offset_us += step_us
        for node in (first, second):
            world.restart(node, reboots=True)
        await world.work(10)
        assert world.is_on_time()
        assert world.check_lookups() > 0
        third.start()
        await world.work(5)
        assert world.named() == [{first.name}] * 3
        assert world.check_lookups() == 0
        assert not world.expires_early

    simulate(story)


def test_peers_of_the_previous_release_still_outvote_a_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clock_skew, "ClockAnswer", lambda *fields: ClockAnswer(*fields[:5]))
    one_of_three(40 * DAY_US, 0, True, "reboot of all")


def test_timestamps_that_another_leader_has_put_in_the_future_are_refused() -> None:
    async def story(world: World) -> None:
        _, leader = world.replicas()[0]
        leader.clock.observe(world.true_us() + HOUR_US)  # as if a leader of 0.2.0 had committed with such a clock
        await world.work(5)
        assert 0 < world.check_lookups() < 3 * (len(world.commits) - 1)
        assert all(len(world.stored(node)) == 1 for node in world.cluster.nodes)
        assert not world.expires_early

    simulate(story)
