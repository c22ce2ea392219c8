"""A removed member stops by itself, however it has missed its removal, and no other node takes itself for removed.

Method: enumerate the ways in which a node can learn of a change late or in part, and run seeds in which members are
replaced all the time. A node that stops although the operator has not removed it is a problem of the stage.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import replace

import pytest

from journal.configuration import Change, Member
from journal.event import Verdict
from journal.runtime.replica import Replica
from tests.journal.simulated import Loss
from tests.simulation.cluster import SimulatedNode
from tests.simulation.loop import SimulatedLoop
from tests.simulation.members import STOP_SECONDS, Operator
from tests.simulation.run import MEMBERSHIP, REUSED_NAMES, deterministic_world, run_seed
from tests.simulation.stage import Stage
from tests.tiers import FUZZ, seeds

Scene = Callable[[Stage, Operator, SimulatedNode, SimulatedNode, SimulatedNode], Awaitable[None]]
SLICE = 3


def play(scene: Scene) -> None:
    """Run a scene with (leader, follower, follower). The leader sends a backlog one entry at a time."""

    async def main() -> None:
        stage = Stage(1, loop, "")
        stage.cluster.settings = replace(stage.cluster.settings, peer_bytes_in_flight_max=1)
        leader = await stage.started()
        await scene(stage, Operator(stage.cluster), leader, *stage.others(leader))
        await stage.end()
        assert not stage.problems

    with deterministic_world(), contextlib.closing(SimulatedLoop(lambda: 0.0005)) as loop:
        loop.run_until_complete(main(), seconds_max=600)


def replica_of(node: SimulatedNode) -> Replica:
    assert node.replica is not None, f"{node.name} has stopped"
    return node.replica


def lists(node: SimulatedNode, member: SimulatedNode) -> bool:
    """Check whether the newest configuration in the log of `node` has `member`."""
    return replica_of(node).membership.configuration.member(member.name) is not None


def ask(leader: SimulatedNode, change: Change, node: SimulatedNode) -> asyncio.Future[Verdict]:
    """Request a change once."""
    answer: asyncio.Future[Verdict] = asyncio.Future()
    leader.call(replica_of(leader).members.change, change, Member(node.name, node.name, 1), answer.set_result)
    return answer


def block(one: SimulatedNode, *others: SimulatedNode) -> None:
    """Block the links between `one` and the others, and discard what is in flight."""
    network = one.cluster.network
    for other in others:
        network.block(one.name, other.name)
        network.block(other.name, one.name)
        network.cut_between(one.name, other.name, "blocked")
        network.cut_between(other.name, one.name, "blocked")


def unblock(one: SimulatedNode, *others: SimulatedNode) -> None:
    for other in others:
        one.cluster.network.unblock(one.name, other.name)
        one.cluster.network.unblock(other.name, one.name)


def start(node: SimulatedNode) -> SimulatedNode:
    node.absent = False
    node.start()
    return node


def conceal_removals(*nodes: SimulatedNode) -> None:
    """Keep these members from telling a node of its removal when it connects."""
    for node in nodes:
        replica_of(node).transport.is_removed = lambda name: False


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(20):
        while not condition():  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(0.0002)


async def commit(stage: Stage, leader: SimulatedNode, count: int) -> None:
    for number in range(count):
        await stage.commit(leader, "bob", number)


async def compact(stage: Stage, leader: SimulatedNode, *others: SimulatedNode) -> None:
    """Commit until no Raft log has the present entries."""
    index = replica_of(leader).log.last_index
    while any(replica_of(node).log.first_index <= index for node in (leader, *others)):
        await stage.commit(leader, "bob" * 300, 0)


async def require_stop(node: SimulatedNode) -> None:
    await node.cluster.wait_for(lambda: node.absent, STOP_SECONDS, f"{node.name} keeps running")


# ---- removed members ------------------------------------------------------------------------------------------------


def test_member_stops_when_it_applies_its_removal_and_at_every_later_start() -> None:
    async def scene(stage: Stage, operator: Operator, a: SimulatedNode, b: SimulatedNode, c: SimulatedNode) -> None:
        conceal_removals(a, b)
        await operator.remove(c)
        await require_stop(c)
        conceal_removals(a, b)
        a.crash(Loss.NOTHING)
        start(a)
        await asyncio.sleep(5)
        await require_stop(start(c))

    play(scene)


def test_member_stops_if_its_catch_up_skips_its_removal() -> None:
    async def scene(stage: Stage, operator: Operator, a: SimulatedNode, b: SimulatedNode, c: SimulatedNode) -> None:
        conceal_removals(a, b)
        block(c, a, b)
        await operator.remove(c)
        await commit(stage, a, 3)
        await asyncio.sleep(3)
        c.call(replica_of(c).feeds.catch_up, False)
        unblock(c, a, b)
        await require_stop(c)

        # Its own snapshot has the removal now, so it needs no peer.
        block(c, a, b)
        await require_stop(start(c))

    play(scene)


@pytest.mark.parametrize("has_later_change", [False, True])
def test_member_stops_if_it_is_cut_off_within_a_backlog(has_later_change: bool) -> None:
    """The member has its removal in its log. Afterward, it reaches only a follower."""

    async def scene(stage: Stage, operator: Operator, a: SimulatedNode, b: SimulatedNode, c: SimulatedNode) -> None:
        block(c, a, b)
        await commit(stage, a, 3)
        await operator.remove(c)
        unblock(c, a)
        c.crash(Loss.NOTHING)
        await commit(stage, a, 3)
        start(c)
        await until(lambda: c.absent or (c.up and not lists(c, c)))
        block(c, a)
        if has_later_change:
            await operator.join(stage.cluster.add_successor(c))
        await asyncio.sleep(3)
        unblock(c, b)
        await require_stop(c)

    play(scene)


def test_stopped_member_stops_after_its_removal_has_been_compacted() -> None:
    async def scene(stage: Stage, operator: Operator, a: SimulatedNode, b: SimulatedNode, c: SimulatedNode) -> None:
        c.crash(Loss.NOTHING)
        await compact(stage, a, b)
        await operator.remove(c)
        await require_stop(start(c))

        # The record outlasts the entry, and a restart of the members.
        await compact(stage, a, b)
        for node in (a, b):
            node.crash(Loss.NOTHING)
            start(node)
        await require_stop(start(c))

    play(scene)


@pytest.mark.parametrize("is_joining", [False, True])
def test_removed_founder_on_an_empty_disk_gets_nothing(is_joining: bool) -> None:
    async def scene(stage: Stage, operator: Operator, a: SimulatedNode, b: SimulatedNode, c: SimulatedNode) -> None:
        c.crash(Loss.NOTHING)
        await operator.remove(c)
        await commit(stage, a, 30)
        await asyncio.sleep(1)
        for node in (a, b):
            node.crash(Loss.NOTHING)
            start(node)
        await stage.leader()
        assert all(c.name not in replica_of(node).transport.nodes for node in (a, b))

        c.lose_disk()
        c.joining = is_joining
        start(c)
        await until(lambda: c.replica is not None)
        empty = replica_of(c)
        await require_stop(c)
        assert (empty.log.last_index, empty.events.position) == (1, 0)

    play(scene)


def test_node_that_is_removed_before_its_addition_stops_and_is_never_added() -> None:
    async def scene(stage: Stage, operator: Operator, a: SimulatedNode, b: SimulatedNode, c: SimulatedNode) -> None:
        new = start(stage.cluster.add_successor(c))
        await asyncio.sleep(1)
        await operator.remove(new)
        await require_stop(new)
        refusal = await ask(a, Change.ADD, new)
        assert refusal.reason == "n4 has been removed from the cluster; a new member needs a new name"

    play(scene)


# ---- nodes that must not stop ---------------------------------------------------------------------------------------


def test_new_member_survives_an_addition_that_is_not_committed() -> None:
    async def scene(stage: Stage, operator: Operator, a: SimulatedNode, b: SimulatedNode, c: SimulatedNode) -> None:
        new = start(stage.cluster.add_successor(c))
        block(new, a)  # so that the leader's rejection does not delay the next connection
        await until(lambda: new.up and not replica_of(new).consensus.abstains)
        new.crash(Loss.NOTHING)
        unblock(new, a)
        block(a, b, c)
        ask(a, Change.ADD, new)
        start(new)
        await until(lambda: new.up and lists(new, new))

        # The other voters elect a leader, which commits other entries in that place.
        leader = await stage.leader(other_than=a)
        await commit(stage, leader, 3)
        unblock(a, b, c)
        await asyncio.sleep(10)
        assert len(replica_of(new).members.turned_away_by) == 3
        await operator.join(new)

    play(scene)


def test_new_member_survives_a_snapshot_with_a_predecessor_of_its_name(monkeypatch: pytest.MonkeyPatch) -> None:
    """A leader of release 0.2.0 records no removal, and adds the name again."""
    monkeypatch.setattr("journal.configuration.REMOVED_MAX", 0)

    async def scene(stage: Stage, operator: Operator, a: SimulatedNode, b: SimulatedNode, c: SimulatedNode) -> None:
        new = stage.cluster.add_successor(c)
        await operator.change(Change.ADD, new)
        await stage.quiet()
        block(c, a, b)
        await operator.change(Change.REMOVE, new)
        await asyncio.sleep(3)

        # The new member gets its snapshot from the member that has missed the removal.
        block(new, a, b)
        start(new)
        await until(lambda: new.up and not replica_of(new).consensus.abstains)
        assert lists(new, new)
        unblock(new, a, b)
        unblock(c, a, b)
        await asyncio.sleep(10)
        await operator.join(new)

    play(scene)


def test_member_whose_removal_is_not_committed_can_lead_the_member_that_proposed_it() -> None:
    async def scene(stage: Stage, operator: Operator, a: SimulatedNode, b: SimulatedNode, c: SimulatedNode) -> None:
        new = stage.cluster.add_successor(c)
        await operator.join(new)
        await commit(stage, a, 1)
        await asyncio.sleep(1)
        block(a, b, c, new)
        ask(a, Change.REMOVE, new)
        await asyncio.sleep(0.1)
        a.crash(Loss.NOTHING)
        while (leader := await stage.leader(other_than=a)) is not new:
            leader.call(replica_of(leader).members.transfer, new.name)
            await asyncio.sleep(1)

        start(a)
        await until(lambda: a.up)
        assert not lists(a, new)
        unblock(a, b, c, new)
        await until(lambda: lists(a, new))

    play(scene)


# ---- seeds ----------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.fuzz(5)
@pytest.mark.timeout(120 + SLICE * 30)
@pytest.mark.parametrize("first", seeds([1], SLICE))
def test_replacements_among_other_faults(first: int) -> None:
    counts = Counter[str]()
    for seed in range(first, first + SLICE):
        result = run_seed(seed, MEMBERSHIP)
        replay = f"python -m tests.simulation --membership --seed {seed}"
        assert not result.problems, f"{result.problems[0]}\nreplay: {replay}"
        counts.update(result.counts)
        gc.collect()
    assert FUZZ or counts["removed member stopped"] >= SLICE


@pytest.mark.slow
@pytest.mark.fuzz
@pytest.mark.timeout(120 + SLICE * 30)
@pytest.mark.parametrize("first", seeds([4], SLICE))
def test_names_that_return_without_a_record(first: int) -> None:
    for seed in range(first, first + SLICE):
        result = run_seed(seed, REUSED_NAMES)
        assert not result.problems, f"seed {seed}: {result.problems[0]}"
        assert FUZZ or result.counts["learner promoted"]
        gc.collect()
