"""Tests of `Replica.resolve`, which returns the status of a transaction on any member.

Goal: COMMITTED and ABORTED are never wrong, whatever proposals are still in flight. A member that cannot determine the
status returns UNKNOWN.

Method: single replicas on a simulated disk, with restarts, short windows and removed events; and three replicas over
loopback, one of which is partitioned.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

from journal.environment import Environment
from journal.event import Outcome
from journal.proposals.transaction_ids import NODE_BITS
from journal.proposals.transaction_status import CLOCKS_APART_US_MAX
from journal.raft.messages import Forward
from journal.runtime.host import SystemClock, SystemNetwork
from journal.runtime.replica import Replica, ReplicaSettings, TransactionStatus
from tests.journal.cluster import Cluster, put, run, three
from tests.journal.simulated import Loss, SimulatedDisk

COMMITTED, ABORTED = TransactionStatus.COMMITTED, TransactionStatus.ABORTED
PENDING, UNKNOWN = TransactionStatus.PENDING, TransactionStatus.UNKNOWN
MINUTE_US = 60_000_000


class MovableClock(SystemClock):
    """The host's clock plus a manually set offset."""

    def __init__(self) -> None:
        self.ahead_us = 0

    def wall_us(self) -> int:
        return super().wall_us() + self.ahead_us


async def alone(disk: SimulatedDisk, clock: SystemClock | None = None, **options: Any) -> Replica:
    environment = Environment(clock or SystemClock(), Random(1), disk, SystemNetwork())
    replica = Replica(environment, ReplicaSettings(directory="/j", **options))
    await replica.start()
    return replica


async def commit(replica: Replica, txid: int, key: bytes = b"k") -> int:
    verdict = await replica.submit(put(txid, replica.frontier.commit_ts, key + b"%d" % txid))
    assert verdict.committed
    return verdict.commit_ts


def test_status_of_committed_unused_and_invalid_ids() -> None:
    async def work() -> None:
        replica = await alone(SimulatedDisk())
        committed, never = replica.transaction_ids.next(), replica.transaction_ids.next()
        await commit(replica, committed)
        position = replica.frontier.position
        assert await replica.resolve(committed) is COMMITTED
        assert replica.frontier.position == position  # resolving a known transaction writes no event
        assert await replica.resolve(never) is ABORTED
        assert await replica.resolve(0) is UNKNOWN
        assert await replica.resolve(-5) is UNKNOWN
        future = replica.clock.now_us() + 2 * CLOCKS_APART_US_MAX << NODE_BITS
        assert await replica.resolve(future) is UNKNOWN
        await replica.stop()

    run(work())


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
def test_transaction_reported_as_aborted_never_commits(restarts: bool) -> None:
    async def work() -> None:
        disk = SimulatedDisk()
        replica = await alone(disk)
        late = put(replica.transaction_ids.next(), replica.frontier.commit_ts, b"late")
        assert await replica.resolve(late.txid) is ABORTED
        if restarts:
            await replica.close("crash")
            disk.crash(Random(2), Loss.EVERYTHING)
            replica = await alone(disk)
        verdict = await replica.submit(late)
        assert verdict.outcome is Outcome.GIVEN_UP
        assert await replica.resolve(late.txid) is ABORTED
        await commit(replica, replica.transaction_ids.next())
        await replica.stop()

    run(work())


def test_large_transaction_reported_as_aborted_never_commits() -> None:
    async def work() -> None:
        replica = await alone(SimulatedDisk(), entry_bytes_max=4 << 10)
        late = put(replica.transaction_ids.next(), replica.frontier.commit_ts, *[b"%d" % each for each in range(900)])
        assert await replica.resolve(late.txid) is ABORTED
        assert (await replica.submit(late)).outcome is Outcome.GIVEN_UP
        await replica.stop()

    run(work())


def test_locally_queued_transaction_is_pending() -> None:
    async def work() -> None:
        replica = await alone(SimulatedDisk())
        txid = replica.transaction_ids.next()
        committing = asyncio.ensure_future(commit(replica, txid))
        await asyncio.sleep(0)
        assert await replica.resolve(txid) is PENDING
        await committing
        assert await replica.resolve(txid) is COMMITTED
        await replica.stop()

    run(work())


def test_status_beyond_the_window_comes_from_the_event_log() -> None:
    """Check the status long after the commit and after a restart.

    A transaction whose snapshot has advanced may commit arbitrarily late, unless it has already been reported as
    aborted.
    """

    async def work() -> None:
        disk, clock = SimulatedDisk(), MovableClock()
        replica = await alone(disk, clock, window_us=MINUTE_US)
        committed, late, never = [replica.transaction_ids.next() for _ in range(3)]
        for txid in (committed, *[replica.transaction_ids.next() for _ in range(6000)]):
            await commit(replica, txid)
        for _ in range(4):
            clock.ahead_us += 2 * MINUTE_US
            await commit(replica, replica.transaction_ids.next())
        await commit(replica, late)
        await replica.close("crash")
        disk.crash(Random(2), Loss.EVERYTHING)
        replica = await alone(disk, clock, window_us=MINUTE_US)
        position, snapshot = replica.frontier.position, replica.frontier.commit_ts
        assert await replica.resolve(committed) is COMMITTED
        assert await replica.resolve(late) is COMMITTED
        assert replica.frontier.position == position  # resolving a known transaction writes no event
        assert await replica.resolve(never) is ABORTED
        assert (await replica.submit(put(never, snapshot, b"x"))).outcome is Outcome.GIVEN_UP
        assert (await replica.submit(put(never, 0, b"x"))).outcome is Outcome.TOO_OLD
        await replica.stop()

    run(work())


def test_status_is_unknown_if_events_are_not_retained(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work() -> None:
        replica = await alone(SimulatedDisk())
        txid = replica.transaction_ids.next()
        await commit(replica, replica.transaction_ids.next())
        monkeypatch.setattr("journal.log.event_log.EventLog.retained_after", replica.frontier.commit_ts)
        assert await replica.resolve(txid) is UNKNOWN
        await replica.stop()

    run(work())


def test_any_member_resolves_and_a_minority_returns_unknown() -> None:
    async def work(cluster: Cluster) -> None:
        leader = await cluster.leader()
        follower, cut_off = await cluster.followers()
        committed = follower.transaction_ids.next()
        await commit(follower, committed)
        for replica in cluster.replicas.values():
            assert await replica.resolve(committed) is COMMITTED
            assert await replica.resolve(replica.transaction_ids.next()) is ABORTED
        undecided, late = (put(leader.transaction_ids.next(), leader.frontier.commit_ts, name) for name in (b"a", b"b"))
        cluster.partition(cluster.number_of(cut_off))
        assert await cut_off.resolve(undecided.txid) is UNKNOWN
        assert await cut_off.resolve(committed) is COMMITTED  # a locally applied commit is final
        assert (await leader.submit(undecided)).committed
        assert await follower.resolve(undecided.txid) is COMMITTED
        assert await follower.resolve(late.txid) is ABORTED
        cluster.heal()
        await cluster.followers()
        verdict = await cut_off.submit(late)
        for _ in range(200):
            if verdict.outcome not in (Outcome.NOT_LEADER, Outcome.UNKNOWN):
                break
            await asyncio.sleep(0.02)
            verdict = await cut_off.submit(late)
        assert verdict.outcome is Outcome.GIVEN_UP
        assert await cut_off.resolve(undecided.txid) is COMMITTED
        await cluster.agree(leader.frontier.position)

    three(work, read_timeout_seconds=0.5)


def test_proposal_held_by_a_partitioned_leader_is_aborted() -> None:
    """Check a proposal that the leader orders but cannot replicate because it is partitioned.

    The other members report it as aborted. That remains true when the old leader returns, because its entry is
    replaced.
    """

    async def work(cluster: Cluster) -> None:
        leader = await cluster.leader()
        await cluster.followers()
        lost = put(leader.transaction_ids.next(), leader.frontier.commit_ts, b"lost")
        number = cluster.number_of(leader)
        cluster.partition(number)
        answer = asyncio.ensure_future(leader.submit(lost))
        del cluster.replicas[number]
        successor = await cluster.leader()
        assert await successor.resolve(lost.txid) is ABORTED
        cluster.replicas[number] = leader
        cluster.heal()
        assert (await answer).outcome in (Outcome.NOT_LEADER, Outcome.UNKNOWN)
        await cluster.followers()
        assert await leader.resolve(lost.txid) is ABORTED

    three(work)


def test_transaction_aborted_elsewhere_is_not_pending_at_its_proposer() -> None:
    """Lose the proposal on its way to the leader, and resolve it there while the proposer still waits."""

    async def work(cluster: Cluster) -> None:
        leader = await cluster.leader()
        follower = (await cluster.followers())[0]
        deliver = leader.transport.on_side_message
        leader.transport.on_side_message = lambda name, message: (
            None if isinstance(message, Forward) else deliver(name, message)
        )
        lost = put(follower.transaction_ids.next(), follower.frontier.commit_ts, b"lost")
        answer = asyncio.ensure_future(follower.submit(lost))
        await asyncio.sleep(0.05)
        assert await follower.resolve(lost.txid) is PENDING
        assert await leader.resolve(lost.txid) is ABORTED
        assert follower.queue.is_pending(lost.txid)
        assert await follower.resolve(lost.txid) is ABORTED
        # A partitioned member still reports its own undecided proposals as pending.
        cluster.partition(cluster.number_of(follower))
        other = put(follower.transaction_ids.next(), follower.frontier.commit_ts, b"other")
        follower.forwarder.propose(other.txid, b"", lambda verdict: None)
        follower.forwarder._outbox.clear()
        assert await follower.resolve(other.txid) is PENDING
        cluster.heal()
        await follower.stop()
        assert (await answer).outcome is Outcome.UNKNOWN
        del cluster.replicas[cluster.number_of(follower)]

    three(work, drain_seconds=0.1, read_timeout_seconds=0.2)


def test_many_lookups_read_the_log_once() -> None:
    """Resolve transactions after a restart, when the adjudicator's state is empty."""

    async def work() -> None:
        disk = SimulatedDisk()
        replica = await alone(disk)
        committed = [replica.transaction_ids.next() for _ in range(1500)]
        for txid in committed:
            await commit(replica, txid)
        never = replica.transaction_ids.next()
        await replica.stop()
        replica = await alone(disk)
        ids = replica.events.committed_ids
        read, spans = ids._read, []

        def counted(after: int, through: int) -> Iterator[tuple[int, int]]:
            spans.append(after)
            return read(after, through)

        ids._read = counted
        assert await replica.resolve(never) is ABORTED
        assert len(spans) == 2  # read in slices
        answers = await asyncio.gather(*[replica.resolve(txid) for txid in reversed(committed)])
        assert set(answers) == {COMMITTED}
        assert len(spans) <= 3  # the abort decided above is an event of its own
        await replica.stop()

    run(work())
