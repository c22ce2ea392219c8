"""Tests of when the leader notifies a follower of a commit: immediately, after a short delay, or with a heartbeat.

Method: first the decision logic alone; then three replicas over loopback, where a follower's clients must not wait for
a heartbeat.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable

import pytest
import uvloop
from pysyncobj.node import Node

from journal.event import Verdict
from journal.raft.commit_notification import CommitNotification
from journal.raft.replication import WITNESS_SECONDS
from journal.raft.transport import Message
from journal.runtime.replica import Replica
from tests.journal.cluster import Cluster, put, reached, run, three
from tests.journal.reads.test_strong_reads import barrier
from tests.simulation.loop import SimulatedLoop
from tests.stopwatch import stopwatch


class FakeConsensus:
    """A fake of the leader's consensus that records the commit index last sent to each peer."""

    def __init__(self) -> None:
        self.committed_index = 1
        self.witnesses = {"witness"}
        self.told = {"idle": 0, "busy": 0}

    def has_unsent_updates(self, index: int) -> bool:
        return min(self.told.values()) < index


def test_notification_is_sent_at_the_earliest_deadline() -> None:
    """Check that a witness's longer delay does not postpone a follower's, and that no timer fires early."""
    loop = SimulatedLoop(lambda: 0.0)

    async def work() -> None:
        announced: list[float] = []
        news = CommitNotification(loop, FakeConsensus(), lambda: announced.append(loop.time()))
        began = loop.time()
        news.schedule(0.05)
        news.schedule(0.04)
        news.schedule(0.08)
        await asyncio.sleep(0.02)
        assert not announced
        while not announced:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        assert announced[0] - began >= 0.039
        news.end_round()
        news.schedule(1.0)
        assert not news.is_awaited_by("idle", 0)
        while len(announced) < 2:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        assert announced[1] - announced[0] < 0.5

    loop.run_until_complete(work(), seconds_max=10)


def test_very_short_delay_notifies_once() -> None:
    """Check a delay so short that uvloop schedules a callback for its next iteration instead of a timer."""

    async def work() -> None:
        announced: list[int] = []
        news = CommitNotification(asyncio.get_running_loop(), FakeConsensus(), lambda: announced.append(1))
        news.schedule(0.0001)
        news.schedule(0.05)
        news.schedule(0.00005)
        for _ in range(3):
            await asyncio.sleep(0.001)
        assert announced == [1]

    uvloop.run(work())


def test_notification_is_immediate_delayed_or_left_to_the_heartbeat() -> None:
    async def work() -> None:
        announced: list[float] = []
        consensus = FakeConsensus()
        news = CommitNotification(asyncio.get_running_loop(), consensus, lambda: announced.append(time.monotonic()))
        began = time.monotonic()
        assert not news.is_awaited_by("witness", 0)
        assert not news.is_awaited_by("idle", 0)
        assert not news.is_awaited_by("idle", 0)
        news.mark_active("busy")
        news.mark_active("busy")
        assert len(announced) == 1
        assert news.is_awaited_by("busy", 0)
        while len(announced) < 2:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        assert 0.004 < announced[1] - began < 0.1
        assert news.is_awaited_by("idle", 0)
        assert not news.is_awaited_by("idle", 1)
        assert not news.is_awaited_by("witness", 0)
        news.end_round()
        assert not news.is_awaited_by("idle", 0)
        news.stop()
        await asyncio.sleep(0.02)
        assert len(announced) == 2

    run(work())


def test_peer_that_already_has_the_commit_index_is_not_notified_again() -> None:
    """Check that a commit index sent with entries needs no extra message and restarts the delay."""

    async def work() -> None:
        announced: list[float] = []
        consensus = FakeConsensus()
        consensus.told = {"idle": 0}
        news = CommitNotification(loop, consensus, lambda: announced.append(loop.time()))
        assert not news.is_awaited_by("idle", 0)
        await asyncio.sleep(0.002)
        consensus.told = {"idle": 1}
        consensus.committed_index = 2
        assert not news.is_awaited_by("idle", 1)
        await asyncio.sleep(0.1)
        assert announced == [pytest.approx(0.010)]
        assert news.is_awaited_by("idle", 1)
        consensus.told = {"idle": 2}
        news.end_round()
        await asyncio.sleep(0.02)
        assert len(announced) == 1

    loop = SimulatedLoop()
    loop.run_until_complete(work())
    loop.close()


def test_commits_and_reads_do_not_wait_for_a_heartbeat() -> None:
    """Check that commits and reads finish well within the heartbeat interval of half a second."""

    async def work(cluster: Cluster) -> None:
        leader = await cluster.leader()
        followers = await cluster.followers()
        last = await cluster.commit(1)
        await asyncio.sleep(1.2)
        elapsed = stopwatch()
        for txid in range(2, 12):
            # A follower learns of commits by the leader's clients without asking.
            last = await leader.submit(put(txid, leader.frontier.commit_ts, b"%d" % txid))
            await reached(followers[0], last.position)
            # A follower's own clients receive their verdicts and read the newest data.
            last = await followers[1].submit(put(txid + 100, followers[1].frontier.commit_ts, b"a%d" % txid))
            assert last.committed
            assert await barrier(followers[0]) is None
            assert followers[0].frontier.position >= last.position
        assert elapsed() < 1.5
        await cluster.agree(last.position)

    three(work, heartbeat_seconds=0.5, election_seconds_min=1.6, election_seconds_max=2.0)


def test_quorum_probes_do_not_cause_a_notification_per_commit() -> None:
    """Check that a node's own quorum probes (two per second) leave it classified as an idle follower."""

    async def work(cluster: Cluster) -> None:
        await cluster.commit(1)
        leader = await cluster.leader()
        follower = (await cluster.followers())[0]
        await asyncio.sleep(1.1)  # let the followers count as idle again
        counts, answers = news_sent(leader), list[Verdict | None]()
        began = time.monotonic()
        for txid in range(2, 102):
            follower.reads.barrier(answers.append, for_client=False)
            assert (await leader.submit(put(txid, 0, b"%d" % txid))).committed
        assert counts[follower.name] <= 2 + (time.monotonic() - began) / 0.005
        while len(answers) < 100:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        assert answers == [None] * 100
        counts.clear()
        for txid in range(102, 152):
            follower.reads.barrier(answers.append)
            assert (await leader.submit(put(txid, 0, b"%d" % txid))).committed
        assert counts[follower.name] >= 45

    three(work, heartbeat_seconds=0.5, election_seconds_min=1.6, election_seconds_max=2.0)


def news_sent(replica: Replica) -> Counter[str]:
    """Return a live count, per peer, of the messages sent from now on that carry no entries."""
    return sent(replica, lambda message: message["type"] == "append_entries" and not message["entries"])


def entries_sent(replica: Replica) -> Counter[str]:
    """Return a live count, per peer, of the messages sent from now on that carry entries."""
    return sent(replica, lambda message: bool(message.get("entries")))


def sent(replica: Replica, counts_it: Callable[[Message], bool]) -> Counter[str]:
    counts: Counter[str] = Counter()
    transport = replica.transport
    send = transport.send

    def counting(node: Node, message: Message) -> bool:
        counts[node.id] += counts_it(message)
        return send(node, message)

    transport.send = counting  # type: ignore[method-assign]
    return counts


def test_witness_gets_entries_in_bulk_unless_it_is_needed_for_quorum() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.commit(1)
        leader = await cluster.leader()
        other = next(each for each in await cluster.followers() if each.name != "node-2")
        counts = entries_sent(leader)
        last, began = 1, time.monotonic()
        for txid in range(2, 102):
            last = (await cluster.commit(txid)).position
        assert counts[other.name] == 100
        assert counts["node-2"] <= 10 + (time.monotonic() - began) / WITNESS_SECONDS
        await cluster.agree(last)
        # With the other follower partitioned, every batch needs the witness.
        cluster.partition(cluster.number_of(other))
        counts.clear()
        for txid in range(102, 152):
            last = (await cluster.commit(txid)).position
        assert counts["node-2"] >= 49
        cluster.heal()
        await cluster.agree(last)

    three(work, witness=2)
