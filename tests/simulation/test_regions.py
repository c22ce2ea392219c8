"""What reads and commits cost in each region, with default settings and up to 500 ms apart, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from journal.callbacks import result_of
from journal.event import Proposal
from journal.raft.messages import LeaseGrant
from journal.runtime import leases
from journal.runtime.replica import Replica
from journal.settings import ReplicaSettings
from tests.journal.simulated import Loss
from tests.simulation.cluster import Cluster, Geography, SimulatedNode
from tests.simulation.keys import REGISTER_KEYS
from tests.simulation.loop import SimulatedLoop
from tests.simulation.run import deterministic_world
from tests.simulation.shape import Shape

SETTINGS = ReplicaSettings(directory="/journal", raft_segment_bytes=1 << 20, event_segment_bytes=1 << 20)
LOCAL_SECONDS = 0.005
Work = Callable[[Cluster, SimulatedNode, SimulatedNode], Awaitable[None]]


def run(work: Work, round_trip_seconds: float = 0.1, witness: str = "n3") -> None:
    """Call `work` with the cluster, its leader and a holder."""
    loop, problems = SimulatedLoop(lambda: 0.001), list[str]()
    geography = Geography("far", (round_trip_seconds / 2,) * 3, 0.00001)
    with deterministic_world():
        shape = Shape(witness=witness, has_regions=True, good_clocks=True)
        cluster = Cluster(1, loop, lambda node, what: None, problems.append, shape, SETTINGS, (geography,))
        full = [node for node in cluster.nodes if not node.witness]

        async def main() -> None:
            cluster.start()
            await cluster.wait_for(lambda: all(map(has_lease, full)), 30.0, "not all have a lease")
            await asyncio.sleep(2)
            await work(cluster, *sorted(full, key=lambda node: node is not cluster.leader)[:2])
            cluster.finished = True

        try:
            loop.run_until_complete(main(), seconds_max=200)
        finally:
            loop.close()
    assert not problems


def replica(node: SimulatedNode) -> Replica:
    assert node.replica is not None
    return node.replica


def has_lease(node: SimulatedNode) -> bool:
    return node.up and replica(node).reads.leased_index() > 0


def start(node: SimulatedNode, work: Any) -> Any:
    return node.call(node.cluster.loop.create_task, work)


async def commit_seconds(node: SimulatedNode) -> float:
    """Commit on a node, with retries, and return how long that took."""
    began, its = node.cluster.loop.time(), replica(node)
    while True:
        proposal = Proposal(its.transaction_ids.next(), its.frontier.commit_ts, [(REGISTER_KEYS[0], b"1", 8)])
        if (await start(node, its.submit(proposal))).committed:
            return node.cluster.loop.time() - began
        await asyncio.sleep(0.01)


async def read_seconds(node: SimulatedNode, accept: Any = lambda last: None) -> float:
    began = node.cluster.loop.time()
    assert await node.call(result_of, partial(replica(node).reads.barrier, accept=accept)) is None
    return node.cluster.loop.time() - began


@pytest.mark.parametrize("witness", ["n3", ""])
@pytest.mark.parametrize("round_trip_seconds", [0.0002, 0.024, 0.1, 0.25, 0.5])
def test_reads_are_local_and_a_commit_takes_one_round_trip(round_trip_seconds: float, witness: str) -> None:
    async def work(cluster: Cluster, leader: SimulatedNode, holder: SimulatedNode) -> None:
        for writer in (leader, holder) * 5:
            committing = cluster.loop.create_task(commit_seconds(writer))
            while not committing.done():
                assert max(await read_seconds(leader), await read_seconds(holder)) < LOCAL_SECONDS
                await asyncio.sleep(0.02)
            round_trips = 1 if witness or writer is leader else 1.5
            assert committing.result() < (round_trips + 0.05) * round_trip_seconds + 2 * LOCAL_SECONDS
        assert cluster.leader is leader

    run(work, round_trip_seconds, witness)


@pytest.mark.parametrize("fault", ["crash", "suspension", "deaf", "mute"])
@pytest.mark.parametrize("victim", ["leader", "holder"])
@pytest.mark.parametrize(("round_trip_seconds", "seconds_max"), [(0.1, 3.0), (0.5, 9.0)])
def test_the_other_region_continues(round_trip_seconds: float, seconds_max: float, victim: str, fault: str) -> None:
    async def work(cluster: Cluster, leader: SimulatedNode, holder: SimulatedNode) -> None:
        lost, other = (leader, holder) if victim == "leader" else (holder, leader)
        assert lost.process is not None
        if fault == "crash":
            lost.crash(Loss.EVERYTHING)
        elif fault == "suspension":
            cluster.loop.pause(lost.process)
        else:
            for node in cluster.nodes:
                cluster.network.block(*(node.name, lost.name)[:: 1 if fault == "deaf" else -1])
        assert await commit_seconds(other) < seconds_max
        assert not has_lease(lost) or replica(lost).log.durable_index >= replica(other).applier.index
        if fault == "suspension":
            assert not replica(lost).reads.is_current

    run(work, round_trip_seconds)


@pytest.mark.parametrize("case", ["in time", "late", "returned", "of another term", "for another process"])
def test_which_grants_count(case: str) -> None:
    async def work(cluster: Cluster, leader: SimulatedNode, holder: SimulatedNode) -> None:
        cluster.network.block(leader.name, holder.name)
        await cluster.wait_for(lambda: not has_lease(holder), 2.0, "the lease does not end")
        its, term = replica(holder).reads.leases, replica(holder).consensus.raftCurrentTerm
        number = its._number - 10**6 * (case == "for another process")
        await asyncio.sleep(0.5 * (case == "late"))
        if case == "returned":
            holder.call(its.give_back)
        its.on_grant(LeaseGrant(term - (case == "of another term"), number, 1000, 0.5))
        assert its.read_index() == (1000 if case == "in time" else 0)

    run(work)


def test_a_planned_stop_does_not_wait_for_a_lease() -> None:
    async def work(cluster: Cluster, leader: SimulatedNode, holder: SimulatedNode) -> None:
        leader.call(replica(leader).members.transfer, holder.name)
        assert await commit_seconds(holder) < 0.5
        await cluster.wait_for(lambda: has_lease(leader), 1.0, "the former leader has no read lease")
        stopping = start(leader, replica(leader).stop())
        assert await commit_seconds(holder) < 0.2
        await stopping

    run(work)


def test_the_extension_survives_a_crash_and_follows_the_round_trip_down() -> None:
    async def work(cluster: Cluster, leader: SimulatedNode, holder: SimulatedNode) -> None:
        holder.crash(Loss.EVERYTHING)
        cluster.geography = replace(cluster.geography, seconds=(0.001,) * 3)
        cluster.lay_links()
        holder.start()
        await asyncio.sleep(2)
        timing = replica(holder).consensus.timing
        assert (timing.extension, timing.promised) == (pytest.approx(1.5), 0)
        await asyncio.sleep(6)
        assert {replica(node).consensus.timing.election_min for node in cluster.nodes} == {0.6}

    run(work, 0.5)


@pytest.mark.parametrize("both_read", [False, True])
def test_the_quieter_region_leads(both_read: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leases, "COMPARED_SECONDS", 3.0)

    async def work(cluster: Cluster, leader: SimulatedNode, holder: SimulatedNode) -> None:
        term = replica(leader).consensus.raftCurrentTerm
        for _ in range(100):
            committing = cluster.loop.create_task(commit_seconds(leader))
            while not committing.done():
                for node in (leader, holder)[: 1 + both_read]:
                    await read_seconds(node, lambda last: last.owner.wait(last, lambda _: None))
                await asyncio.sleep(0.01)
        assert cluster.leader is (leader if both_read else holder)
        assert replica(leader).consensus.raftCurrentTerm == term + (not both_read)

    run(work)
