"""Members that return from old disk images lose no commit that could be saved, and never differ unnoticed.

Method: enumerate which members go back and what each side commits, and run seeds with the fault `old_image`.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable
from functools import partial

import pytest

from journal.log import pauses
from tests.journal.simulated import Loss
from tests.simulation.cluster import SimulatedNode
from tests.simulation.loop import SimulatedLoop
from tests.simulation.run import Plan, deterministic_world, run_seed
from tests.simulation.stage import Stage
from tests.tiers import seeds

Scene = Callable[[Stage, SimulatedNode, SimulatedNode, SimulatedNode], Awaitable[None]]
COMPACTED = 600
"""After this many commits, the Raft log no longer has the entry at which two histories part."""


def play(scene: Scene, seed: int = 1) -> None:
    async def main() -> None:
        stage = Stage(seed, loop, "")
        leader = await stage.started()
        await scene(stage, leader, *stage.others(leader))

    with deterministic_world(), contextlib.closing(SimulatedLoop(lambda: 0.0005)) as loop:
        loop.run_until_complete(main(), seconds_max=600)


async def commit(stage: Stage, name: str, count: int) -> int:
    leader = await stage.leader()
    await stage.quiet()
    for number in range(count):
        await stage.commit(leader, name, number)
    await stage.quiet()
    return leader.rows.position


def stop(*nodes: SimulatedNode) -> None:
    for node in nodes:
        node.crash(Loss.NOTHING)


def start(*nodes: SimulatedNode) -> None:
    for node in nodes:
        node.start()


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("seed", range(4))
def test_two_old_images_do_not_outvote_the_member_that_has_the_commits(seed: int, restarts: bool) -> None:
    async def scene(stage: Stage, a: SimulatedNode, b: SimulatedNode, c: SimulatedNode) -> None:
        for node in (b, c):
            node.take_image()
            if restarts:
                stop(node)
                start(node)
                await stage.end()
        position = await commit(stage, "bob", 5)
        stop(a, b, c)
        b.put_back_image()
        c.put_back_image()
        start(b, c)
        await asyncio.sleep(0.3)
        start(a)
        await stage.end()
        assert (b.rows.position, stage.problems) == (position, [])
        await asyncio.sleep(2)
        stop(a)
        assert await commit(stage, "carol", 1) == position + 1  # both vote again

    play(scene, seed)


@pytest.mark.parametrize("unseen_start_count", [0, 3])
def test_a_member_that_has_gone_back_does_not_vote(unseen_start_count: int) -> None:
    async def scene(stage: Stage, a: SimulatedNode, b: SimulatedNode, c: SimulatedNode) -> None:
        stop(b)
        b.take_image()
        start(b)
        await asyncio.sleep(1)
        stop(c)
        position = await commit(stage, "bob", 5)
        stop(a, b)
        b.put_back_image()
        for nodes in [(b,)] * unseen_start_count + [(b, c)] * 2:
            start(*nodes)
            await asyncio.sleep(5)
            assert stage.cluster.leader is None
            stop(*nodes)
        start(a, b, c)
        await stage.end()
        assert (b.rows.position, stage.problems) == (position, [])

    play(scene)


async def differ(
    lost: int,
    other: int,
    elections: tuple[int, int],
    stage: Stage,
    a: SimulatedNode,
    b: SimulatedNode,
    c: SimulatedNode,
) -> None:
    async def continue_with(node: SimulatedNode, election_count: int, commit_count: int) -> int:
        for _ in range(election_count):
            stop(node, b)
            start(node, b)
            await commit(stage, "", 0)
        return await commit(stage, node.name, commit_count)

    stop(c)
    b.take_image()
    lost_position = await continue_with(a, elections[0], lost)
    stop(a, b)
    b.put_back_image()
    position = await continue_with(c, elections[1], other)
    for _ in range(2):  # the second start shows that the first has changed nothing
        start(a)
        a.absent = True
        await asyncio.sleep(0)
        assert (replica := a.replica) is not None
        await stage.cluster.wait_for(lambda: a.process is None, 10, "the member that differs goes on")
        assert "different transactions" in str(stage.cluster.stopped_by[-1])
        assert replica.events.position == lost_position
    await asyncio.sleep(3)
    assert await commit(stage, "carol", 1) == position + 1
    for node in (b, c):
        assert node.replica is not None
        assert [each.name for each in node.replica.report().members if each.differs] == [a.name]


@pytest.mark.parametrize("elections", [(0, 1), (1, 1), (2, 1), (1, 2)], ids=str)
@pytest.mark.parametrize(
    ("lost", "other"),
    [
        *itertools.product((1, 3), (1, 3)),
        *[pytest.param(*each, marks=pytest.mark.release) for each in [(COMPACTED, 1), (1, COMPACTED)]],
    ],
)
def test_a_member_that_differs_stops_and_keeps_its_commits(lost: int, other: int, elections: tuple[int, int]) -> None:
    play(partial(differ, lost, other, elections))


@pytest.mark.parametrize("lost", [1, 3, pytest.param(COMPACTED, marks=pytest.mark.release)])
def test_an_election_alone_replaces_no_applied_entry(lost: int) -> None:
    play(partial(differ, lost, 0, (0, 1)))


def test_no_base_snapshot_replaces_commits_that_cannot_be_compared() -> None:
    async def scene(stage: Stage, a: SimulatedNode, b: SimulatedNode, c: SimulatedNode) -> None:
        stop(a, b, c)
        b.take_image()
        start(a, b)
        await commit(stage, "lost", 1)
        stop(a, b)
        b.put_back_image()
        start(b, c)
        await commit(stage, "other", COMPACTED)
        await asyncio.sleep(5)
        await commit(stage, "other", 1)
        for node in (b, c):
            assert (replica := node.replica) is not None
            await node.call(asyncio.ensure_future, replica.keeper.remove_events(replica.events.beginnings()[-2]))
            assert min(replica.events.first_position, replica.log.first_index) > 10
        start(a)
        await stage.cluster.wait_for(lambda: bool(stage.cluster.stopped_by), 10, "the member goes on")
        assert "old disk image" in str(stage.cluster.stopped_by[0])

    play(scene)


async def remove_history(stage: Stage, *nodes: SimulatedNode, erases: bool = True) -> None:
    await asyncio.sleep(5)
    await commit(stage, "retained", 1)
    for node in nodes:
        assert (replica := node.replica) is not None
        keeper, events = replica.keeper, replica.events
        assert (cut := events.cut_before(events.commit_ts)) is not None
        removal = keeper.cut_events(cut) if erases else keeper.remove_events(events.beginnings()[-1])
        await node.call(asyncio.ensure_future, removal)
        await node.call(asyncio.ensure_future, keeper.compact_now())
        assert min(events.first_position, replica.log.first_index) > 10


@pytest.mark.parametrize("erases", [False, True])
@pytest.mark.parametrize("goes_back", [False, True])
def test_removed_history_tells_lost_commits_from_a_long_absence(
    goes_back: bool, erases: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(stage: Stage, a: SimulatedNode, b: SimulatedNode, c: SimulatedNode) -> None:
        stop(c)
        b.take_image()  # it has every start that the others have seen
        await commit(stage, "bob", 2)
        stop(a, b)
        if goes_back:
            b.put_back_image()
        start(b, c)
        await commit(stage, "other", COMPACTED)
        await remove_history(stage, b, c, erases=erases)
        await remove_history(stage, b, c)
        for node in (b, c):
            node.crash(Loss.EVERYTHING)
        start(a, b, c)
        await stage.cluster.wait_for(lambda: bool(stage.cluster.stopped_by), 20, "the member goes on")
        # A simulated member cannot install a base snapshot, so it stops when it is about to fetch one.
        assert ("old disk image" if goes_back else "for a base snapshot") in str(stage.cluster.stopped_by[0])
        assert (a.up, b.up, c.up) == (False, True, True)

    monkeypatch.setattr(pauses, "PAUSES_MAX", 8)
    play(scene)


def test_a_member_that_differs_stops_if_it_has_removed_the_position_of_the_others() -> None:
    async def scene(stage: Stage, a: SimulatedNode, b: SimulatedNode, c: SimulatedNode) -> None:
        stop(c)
        b.take_image()
        stop(a, b)  # both histories get the same term
        start(a, b)
        await commit(stage, "lost", COMPACTED)
        await remove_history(stage, a)
        stop(a, b)
        b.put_back_image()
        start(b, c)
        await commit(stage, "other", 1)
        start(a)
        await stage.cluster.wait_for(lambda: bool(stage.cluster.stopped_by), 10, "the member goes on")
        assert "commit timestamps differ" in str(stage.cluster.stopped_by[0])
        assert (a.up, b.up, c.up) == (False, True, True)

    play(scene)


@pytest.mark.fuzz
@pytest.mark.parametrize("seed", seeds([1]))
def test_old_images_among_other_faults(seed: int) -> None:
    result = run_seed(seed, Plan(seconds=6, pause_seconds=0.1, faults=("old_image", "crash", "isolate", "transfer")))
    assert not result.problems
    assert result.counts["image put back"] or seed > 1
