"""Tests of which clients a member's slow disk affects, and for how long.

Goal: a follower's slow disk affects only that follower's clients. A leader's slow disk affects other clients for a few
seconds, until another member takes over. If all disks are slow, the leader does not change. The preferred member
becomes leader again once its disk recovers, and not before.

Method: three production replicas run in virtual time (`tests.simulation.stage`), so commit latencies are exact.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from random import Random

import pytest

from journal.event import Proposal, Write, WriteKind
from tests.simulation.cluster import SimulatedNode
from tests.simulation.loop import SimulatedLoop
from tests.simulation.run import deterministic_world
from tests.simulation.stage import Stage

GOOD_SECONDS, SLOW_SECONDS = 0.0005, 0.15


def play(story: Callable[[Stage], Awaitable[None]], seed: int, preferred: str = "") -> None:
    chance = Random(f"{seed}/story")
    loop = SimulatedLoop(lambda: 0.0005 + chance.random() * 0.002)
    with deterministic_world():
        stage = Stage(seed, loop, "a slow disk", preferred)
        for node in stage.cluster.nodes:
            node.pace.seconds, node.pace.jitter = GOOD_SECONDS, 0.0
        try:
            loop.run_until_complete(story(stage), seconds_max=300)
        finally:
            stage.cluster.finished = True
            loop.close()
    assert not stage.problems, f"{stage.problems[0]}\n{stage.text()}"


async def commits(stage: Stage, node: SimulatedNode, seconds: float, pause: float = 0.1) -> list[float]:
    """Commit repeatedly on `node` for `seconds`, and return each commit's latency in seconds."""
    time, taken = stage.cluster.loop.time, []
    end = time() + seconds
    while time() < end:
        began = time()
        await stage.commit(node, "alice", len(taken))
        taken.append(time() - began)
        await asyncio.sleep(pause)
    return taken


@pytest.mark.parametrize("seed", range(3))
def test_slow_follower_does_not_delay_other_clients(seed: int) -> None:
    async def story(stage: Stage) -> None:
        leader = await stage.started()
        slow = stage.others(leader)[0]
        slow.pace.seconds = SLOW_SECONDS
        assert max(await commits(stage, leader, 10)) < SLOW_SECONDS
        assert await stage.leader() is leader
        assert leader.replica is not None
        (told,) = [each for each in leader.replica.report().members if each.name == slow.name]
        assert told.disk_ms is not None
        assert told.disk_ms > 50
        await stage.end()

    play(story, seed)


@pytest.mark.parametrize("seed", range(3))
def test_slow_leader_transfers_leadership(seed: int) -> None:
    async def story(stage: Stage) -> None:
        old = await stage.started()
        client = stage.others(old)[0]
        old.pace.seconds = SLOW_SECONDS
        suffering = await commits(stage, client, 8)
        assert suffering[1] > SLOW_SECONDS
        assert suffering[-1] < SLOW_SECONDS
        assert sum(each for each in suffering if each > SLOW_SECONDS) < 5
        assert max(suffering) < 1
        assert await stage.leader() is not old
        await stage.end()

    play(story, seed)


async def load(node: SimulatedNode, seconds: float) -> bool:
    """Send the fragments of one transaction for `seconds`, and return whether it has committed."""

    async def slowly() -> AsyncIterator[list[Write]]:
        for number in range(round(seconds / 0.3)):
            yield [(b"load %d" % number, b"x", int(WriteKind.INSERT))]
            await asyncio.sleep(0.3)

    assert node.replica is not None
    header = Proposal(node.replica.transaction_ids.next(), node.replica.frontier.commit_ts)
    return (await node.replica.propose_large(header, slowly())).committed


@pytest.mark.parametrize("is_at_leader", [False, True])
def test_a_large_transaction_survives_the_transfer_from_a_slow_leader(is_at_leader: bool) -> None:
    async def story(stage: Stage) -> None:
        old = await stage.started()
        old.pace.seconds = SLOW_SECONDS
        loading = asyncio.ensure_future(load(old if is_at_leader else stage.others(old)[0], 30))
        await asyncio.sleep(20)
        assert await stage.leader() is not old
        assert await loading

    play(story, 1)


def test_leader_is_kept_if_all_disks_are_slow() -> None:
    async def story(stage: Stage) -> None:
        leader = await stage.started()
        for node in stage.cluster.nodes:
            node.pace.seconds, node.pace.jitter = SLOW_SECONDS, SLOW_SECONDS / 4
        await commits(stage, leader, 30)
        assert await stage.leader() is leader

    play(story, 1)


def test_idle_leader_is_kept() -> None:
    """The leader's disk was briefly slow, but no commit is waiting for it now."""

    async def story(stage: Stage) -> None:
        leader = await stage.started()
        leader.pace.seconds = SLOW_SECONDS
        await commits(stage, leader, 1.5)
        leader.pace.seconds = GOOD_SECONDS
        await asyncio.sleep(20)
        assert leader.replica is not None
        assert leader.replica.disks.is_slow(leader.name)
        assert await stage.leader() is leader

    play(story, 1)


def test_preferred_member_leads_again_after_its_disk_recovers() -> None:
    async def story(stage: Stage) -> None:
        await stage.started()
        preferred, client = stage.cluster.nodes[:2]
        await commits(stage, client, 5)
        assert await stage.leader() is preferred
        preferred.pace.seconds = SLOW_SECONDS
        await commits(stage, client, 40, pause=1)
        assert await stage.leader() is not preferred
        preferred.pace.seconds = GOOD_SECONDS
        await commits(stage, client, 20, pause=1)
        assert await stage.leader() is not preferred
        await commits(stage, client, 30, pause=1)
        assert await stage.leader() is preferred

    play(story, 1, "n1")


def test_preferred_member_leads_again_if_nothing_is_written_after_its_disk_was_slow() -> None:
    async def story(stage: Stage) -> None:
        await stage.started()
        preferred, client = stage.cluster.nodes[:2]
        preferred.pace.seconds = SLOW_SECONDS
        await commits(stage, client, 25, pause=1)
        assert await stage.leader() is not preferred
        preferred.pace.seconds = GOOD_SECONDS
        await asyncio.sleep(45)
        assert await stage.leader() is preferred

    play(story, 1, "n1")
