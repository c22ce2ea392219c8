"""Tests of two-of-three fast commit, which lets a follower acknowledge a commit before the leader does.

Goal: a commit that a follower acknowledged survives the failure of any minority. A strong read that starts after the
acknowledgment sees the commit on any member, even before the leader knows that it is committed.

Method: three replicas over loopback, with the followers' acknowledgments to the leader held back.
"""

from __future__ import annotations

import asyncio
from unittest.mock import patch

from journal.event import Outcome, Verdict
from journal.runtime.replica import Replica
from tests.journal.cluster import Cluster, put, three
from tests.journal.reads.test_strong_reads import barrier
from tests.journal.simulated import Loss


def hold_acknowledgements(replica: Replica) -> list[bool]:
    """Hold the replica's acknowledgments in its outbox until the caller clears the returned list."""
    held = [True]
    transport = replica.transport
    release = transport.release

    def selective() -> None:
        if held:
            kept = [each for each in transport._outbox if each[-1]["type"] == "next_node_idx"]
            transport._outbox = [each for each in transport._outbox if each[-1]["type"] != "next_node_idx"]
            release()
            transport._outbox = kept
        else:
            release()

    transport.release = selective  # type: ignore[method-assign]
    return held


def test_a_read_at_the_leader_waits_for_what_a_follower_has_acknowledged() -> None:
    async def work(cluster: Cluster) -> None:
        followers = await cluster.followers()
        leader = await cluster.leader()
        await cluster.commit(1)
        holds = [hold_acknowledgements(follower) for follower in followers]
        verdict = await asyncio.wait_for(followers[0].submit(put(2, 0, b"early")), 1)
        assert verdict.committed
        # The leader does not know of the commit yet, so a read based only on its lease would be stale.
        assert leader.frontier.position == 1
        assert leader.reads.has_lease
        answers: list[Verdict | None] = []
        leader.reads.barrier(answers.append)
        followers[1].reads.barrier(answers.append)
        await asyncio.sleep(0.03)
        assert len(answers) <= 1
        assert leader.frontier.position == 1
        for held in holds:
            held.clear()
        assert await barrier(leader) is None
        assert leader.frontier.position == 2
        await asyncio.sleep(0.05)
        assert answers == [None, None]
        await cluster.agree(2)

    three(work, has_regions=True, read_timeout_seconds=2.0)


def test_commit_acknowledged_by_a_follower_survives_a_leader_crash() -> None:
    async def work(cluster: Cluster) -> None:
        followers = await cluster.followers()
        leader = await cluster.leader()
        await cluster.commit(1)
        # The third member does not receive the entry.
        cluster.partition(cluster.number_of(followers[1]))
        while list(leader.consensus.holders) != [followers[0].name]:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        hold_acknowledgements(followers[0])
        verdict = await asyncio.wait_for(followers[0].submit(put(2, 0, b"early")), 1)
        assert verdict.committed
        assert leader.frontier.position == 1
        await cluster.crash(cluster.number_of(leader), Loss.EVERYTHING)
        number = cluster.number_of(followers[0])
        await cluster.crash(number, Loss.EVERYTHING)
        cluster.heal()
        again = await cluster.start(number)
        assert (await cluster.leader()) is again
        await cluster.agree(2)
        assert [event.txid for event in again.events.read(1)] == [1, 2]
        for missing in range(3):
            if missing not in cluster.replicas:
                await cluster.start(missing)
        await cluster.commit(3)
        await cluster.agree(3)

    three(work, has_regions=True)


def test_reads_race_commits_everywhere() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.followers()
        acknowledged = 0
        stopping = False

        async def write(number: int) -> None:
            nonlocal acknowledged
            txid = number * 10_000
            while not stopping or acknowledged <= 100:
                txid += 1
                verdict = await cluster.replicas[number].submit(put(txid, 0, b"%d" % txid))
                assert verdict.outcome is Outcome.COMMITTED
                acknowledged = max(acknowledged, verdict.position)

        async def read(number: int) -> int:
            replica, count = cluster.replicas[number], 0
            while not stopping or acknowledged <= 100:
                before = acknowledged
                assert await barrier(replica) is None
                assert replica.frontier.position >= before
                count += 1
                await asyncio.sleep(0)
            return count

        workers = [asyncio.ensure_future(work(number)) for work in (write, read) for number in range(3)]
        await asyncio.sleep(1.5)
        stopping = True
        await asyncio.gather(*workers)
        last = await cluster.commit(99_999)
        await cluster.agree(last.position)

    three(work, has_regions=True)


def test_entry_of_an_older_term_is_not_fast_committed() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.commit(1)
        follower = (await cluster.followers())[0]
        consensus, log = follower.consensus, follower.log
        await cluster.agree(1)
        term = consensus.raftCurrentTerm
        for its_term, expected in ((term, log.last_index), (term + 1, 0)):
            announced = its_term, log.last_index, [follower.name]
            with patch.multiple(consensus, _SyncObj__raftCurrentTerm=its_term, announced=announced, committed_index=1):
                assert consensus.fast_commit_index() == expected

    three(work, has_regions=True)
