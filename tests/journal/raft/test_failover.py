"""Tests of leader crashes, partitions, leadership transfer, and slow peers.

Goal: commits resume quickly after a failure, a returning member does not disrupt the cluster, and planned transfers do
not fail proposals.

Method: replicas over a loopback network that can be partitioned. Tests that measure time use the default timing.
"""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from journal.event import Outcome, Proposal, Verdict
from journal.raft.transport import Message
from journal.runtime.replica import Replica
from tests.journal.cluster import PREFIX, Cluster, put, reached, three
from tests.journal.simulated import Loss
from tests.stopwatch import stopwatch

DEFAULT_TIMING = {"heartbeat_seconds": 0.1, "election_seconds_min": 0.6, "election_seconds_max": 1.2}


async def transfer(leader: Replica, name: str | None) -> Verdict | None:
    future: asyncio.Future[Verdict | None] = asyncio.get_running_loop().create_future()
    leader.members.transfer(name, future.set_result)
    return await asyncio.wait_for(future, 5)


@pytest.mark.parametrize("round_number", range(3))
def test_commits_resume_within_a_second_and_a_half_of_a_leader_crash(round_number: int) -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.followers()
        await cluster.commit(1)
        leader = await cluster.leader()
        await asyncio.sleep(Random(round_number).random() * 0.1)
        elapsed = stopwatch()
        await cluster.crash(cluster.number_of(leader), Loss.EVERYTHING)
        await cluster.commit(2)
        assert elapsed() < 1.5

    three(work, **DEFAULT_TIMING)


def test_follower_crash_does_not_delay_commits() -> None:
    async def work(cluster: Cluster) -> None:
        followers = await cluster.followers()
        leader = await cluster.leader()
        for txid in range(1, 300):
            if txid == 50:
                await cluster.crash(cluster.number_of(followers[0]), Loss.EVERYTHING)
            verdict = asyncio.ensure_future(leader.submit(put(txid, 0, b"%d" % txid)))
            # No commit waits for a heartbeat or an election. Count short waits instead of measuring time, so that a
            # pause of the host uses up only one.
            for _ in range(50):
                await asyncio.wait([verdict], timeout=0.01)
                if verdict.done():
                    break
            assert verdict.done()
            assert verdict.result().committed

    three(work, heartbeat_seconds=0.5, election_seconds_min=2.0, election_seconds_max=2.5)


def test_a_member_that_was_cut_off_returns_without_an_election() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.commit(1)
        follower = (await cluster.followers())[0]
        leader = await cluster.leader()
        term = leader.consensus.raftCurrentTerm
        number = cluster.number_of(follower)
        await reached(follower, 1)
        cluster.partition(number)
        await asyncio.sleep(1.5)
        # Because of pre-vote, a member that cannot get votes does not raise its term.
        assert follower.consensus.raftCurrentTerm == term
        last = await cluster.commit(2)
        assert follower.frontier.position == 1
        cluster.heal()
        await reached(follower, last.position)
        assert await cluster.leader() is leader
        assert leader.consensus.raftCurrentTerm == term

    three(work)


def test_a_member_with_a_higher_term_is_taken_back() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.commit(1)
        follower = (await cluster.followers())[0]
        leader = await cluster.leader()
        # Simulate a candidacy whose vote requests reached no other member.
        follower.consensus._SyncObj__setCurrentTerm(leader.consensus.raftCurrentTerm + 7, None)
        last = await cluster.commit(2)
        await asyncio.wait_for(reached(follower, last.position), 5)
        terms = {replica.consensus.raftCurrentTerm for replica in cluster.replicas.values()}
        assert len(terms) == 1

    three(work)


def test_a_leader_that_is_cut_off_steps_down_in_time_and_follows_again() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.commit(1)
        leader = await cluster.leader()
        number = cluster.number_of(leader)
        cluster.partition(number)
        lost = [asyncio.ensure_future(leader.submit(put(1000 + n, 0, b"lost%d" % n))) for n in range(200)]
        for _ in range(60):
            if not leader.is_leader:
                break
            await asyncio.sleep(0.01)
        assert not leader.is_leader
        assert (await leader.submit(put(5, 0, b"x"))).outcome is Outcome.NOT_LEADER
        del cluster.replicas[number]
        for txid in range(10, 60):
            await cluster.commit(txid)
        cluster.replicas[number] = leader
        cluster.heal()
        last = await cluster.commit(60)
        await cluster.agree(last.position)
        outcomes = {(await each).outcome for each in lost}
        assert outcomes <= {Outcome.NOT_LEADER, Outcome.UNKNOWN}
        found = {event.txid for event in leader.events.read(1)}
        assert not any(1000 + n in found for n in range(200))

    three(work)


# ---- transfer ----


def test_leadership_transfer_under_load_leaves_no_outcome_unknown() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.followers()
        verdicts: list[Verdict] = []
        stopping = False

        async def client(number: int) -> None:
            txid = number * 100_000
            while not stopping:
                txid += 1
                verdicts.append(await cluster.replicas[number].submit(put(txid, 0, b"%d" % txid)))
                if not verdicts[-1].committed:
                    await asyncio.sleep(0.05)  # as a client would

        clients = [asyncio.ensure_future(client(number)) for number in (0, 1, 2)]
        for _ in range(4):
            leader = await cluster.leader()
            target = (cluster.number_of(leader) + 1) % 3
            assert await transfer(leader, f"node-{target}") is None
            assert not leader.is_leader
            async with asyncio.timeout(10):
                while not cluster.replicas[target].is_leader:  # noqa: ASYNC110 - no event to wait for
                    await asyncio.sleep(0.02)
            wanted = sum(verdict.committed for verdict in verdicts) + 50
            async with asyncio.timeout(60):  # commits continue under each leader
                while sum(verdict.committed for verdict in verdicts) < wanted:  # noqa: ASYNC110 - no event to wait for
                    await asyncio.sleep(0.02)
        stopping = True
        await asyncio.gather(*clients)
        refused = [verdict for verdict in verdicts if not verdict.committed]
        # A proposal sent to a leader that has just been deposed may be rejected, but no outcome is UNKNOWN.
        assert all(verdict.outcome is Outcome.NOT_LEADER for verdict in refused)
        assert len(refused) <= 12

    three(work)


def test_impossible_transfer_is_rejected_or_times_out() -> None:
    async def work(cluster: Cluster) -> None:
        follower = (await cluster.followers())[0]
        leader = await cluster.leader()
        for name, reason in ((leader.name, "already the leader"), ("outsider", "no vote")):
            refused = await transfer(leader, name)
            assert refused is not None
            assert reason in refused.reason
        refused = await transfer(follower, leader.name)
        assert refused is not None
        assert "not the leader" in refused.reason
        await cluster.crash(cluster.number_of(follower), Loss.NOTHING)
        await cluster.commit(1)
        given_up = asyncio.ensure_future(transfer(leader, follower.name))
        await asyncio.sleep(0)
        turns = leader.consensus.tick
        count = 0

        def counted() -> None:
            nonlocal count
            count += 1
            turns()

        leader.consensus.tick = counted  # type: ignore[method-assign]
        pending = asyncio.ensure_future(leader.submit(put(2, 0, b"held")))
        assert (await given_up) is not None
        assert count < 400, "what is held keeps the driver spinning"
        # The proposal that was held during the transfer now commits.
        assert (await pending).committed
        assert leader.reads.has_lease

    three(work, transfer_seconds=0.4)


def test_the_preferred_member_leads_when_it_can() -> None:
    async def work(cluster: Cluster) -> None:
        for _ in range(100):
            if (await cluster.leader()).name == "node-2":
                break
            await asyncio.sleep(0.1)
        assert (await cluster.leader()).name == "node-2"

    three(work, leader_preferred="node-2")


def test_draining_transfers_leadership() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.commit(1)
        leader = await cluster.leader()
        number = cluster.number_of(leader)
        elapsed = stopwatch()
        await leader.stop()
        del cluster.replicas[number]
        await cluster.commit(2)
        # Commits resumed without waiting for an election timeout.
        assert elapsed() < 0.6

    three(work, **DEFAULT_TIMING)


# ---- slow peers ----


def test_peer_that_does_not_read_costs_bounded_memory_and_no_latency() -> None:
    async def work(cluster: Cluster) -> None:
        follower = (await cluster.followers())[0]
        leader = await cluster.leader()
        number = cluster.number_of(follower)
        inbound = next(writer for name, writer in follower.transport._inbound_of.items() if name == leader.name)
        inbound.transport.pause_reading()
        longest = 0.0
        for txid in range(1, 400):
            elapsed = stopwatch()
            proposal = Proposal(txid, 0, [(PREFIX + b"%d" % txid, b"x" * 50_000, 0)])
            assert (await leader.submit(proposal)).committed
            longest = max(longest, elapsed())
        assert longest < 0.5
        assert leader.consensus.replication._in_flight_bytes[follower.name] <= 2 << 20
        buffered = leader.transport._writers[follower.name].transport.get_write_buffer_size()
        assert buffered < 3 << 20
        inbound.transport.resume_reading()
        await asyncio.wait_for(reached(follower, 399), 10)
        assert cluster.views[number].position == 399

    three(work, peer_bytes_in_flight_max=1 << 20)


def test_witness_transfers_leadership_as_soon_as_it_can() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.followers()
        await cluster.commit(1)
        leader = await cluster.leader()
        assert leader.name != "node-2"
        assert await leader.begin_large(2, 0).add(put(2, 0, b"never decided").writes)
        await cluster.commit(3)
        assert leader.machine.staging
        assert await transfer(leader, "node-2") is None
        for _ in range(100):
            if (await cluster.leader()).name != "node-2":
                break
            await asyncio.sleep(0.02)
        assert (await cluster.leader()).name != "node-2"

    three(work, witness=2)


def test_a_leader_whose_successor_does_not_take_over_has_a_lease_again() -> None:
    """Check that the leader, having given up its lease for this term, is reelected and loses nothing."""

    async def work(cluster: Cluster) -> None:
        leader = await cluster.leader()
        successor = (await cluster.followers())[0]
        await cluster.commit(1)
        term = leader.consensus.raftCurrentTerm

        def deaf(name: str, message: Message) -> bool:
            return message["type"] != "timeout_now" and admit(name, message)

        admit, successor.transport._admit = successor.transport._admit, deaf
        refused = await transfer(leader, successor.name)
        assert refused is not None
        assert "did not take over within" in refused.reason
        waiting = asyncio.ensure_future(leader.submit(put(2, 0, b"a")))
        assert (await asyncio.wait_for(waiting, 5)).outcome in (Outcome.COMMITTED, Outcome.NOT_LEADER)
        assert await asyncio.wait_for(cluster.leader(), 5) is leader
        assert leader.reads.has_lease
        assert leader.consensus.raftCurrentTerm == term + 1
        last = await cluster.commit(3)
        await cluster.agree(last.position)

    three(work, transfer_seconds=0.3)


def test_member_without_a_leader_reports_unknown_outcome_early() -> None:
    """Check that UNKNOWN comes before `unknown_after_seconds`, which applies only while there is a leader."""

    async def work(cluster: Cluster) -> None:
        leader = await cluster.leader()
        follower, other = await cluster.followers()
        assert (await follower.submit(put(1, 0, b"a"))).committed
        # Simulate hung disks: both followers receive messages but send nothing more.
        follower.driver.is_synchronizing = other.driver.is_synchronizing = True
        began = asyncio.get_running_loop().time()
        found = await asyncio.wait_for(
            asyncio.gather(leader.submit(put(2, 0, b"b")), follower.submit(put(3, 0, b"c"))), 8
        )
        took = asyncio.get_running_loop().time() - began
        assert [verdict.outcome for verdict in found] == [Outcome.UNKNOWN] * 2
        assert found[0].outcome is Outcome.UNKNOWN
        assert took > 1.2  # allows one election, since a new leader could resolve the outcome
        later = await asyncio.wait_for(follower.submit(put(4, 0, b"d")), 1)
        assert later.outcome is Outcome.NOT_LEADER
        follower.driver.is_synchronizing = other.driver.is_synchronizing = False

    three(work)
