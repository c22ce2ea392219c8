"""Tests of deferred apply: an idle member applies several batches together, and catches up as soon as it is used.

Goal: deferring never makes a read, a commit, a feed consumer or a new leader wait for a timer.

Method: three replicas over loopback. The follower's timer, which would otherwise end the deferral, is set to 30 s, so
anything applied sooner was applied on demand.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from journal.event import Verdict
from journal.runtime.applier import ENTRIES_PER_ITERATION
from journal.runtime.replica import Replica
from tests.journal.cluster import Cluster, put, reached, three
from tests.journal.reads.test_strong_reads import barrier, until_now_is_closed

_SECONDS_MAX = 10.0


async def _resting(cluster: Cluster) -> Replica:
    """Return an idle follower that has applied everything and whose timer will not fire during the test."""
    leader = await cluster.leader()
    follower = (await cluster.followers())[0]
    await reached(follower, leader.frontier.position)
    follower.members.tick_seconds = 30.0
    await asyncio.sleep(0.05)
    _let_rest(follower)
    return follower


def _let_rest(follower: Replica) -> None:
    follower.applier.used_at = -1e9


async def _commit(cluster: Cluster, follower: Replica, txid: int) -> Verdict:
    """Commit a transaction, and wait until the follower knows of the commit but has not applied it."""
    verdict = await cluster.commit(txid)
    leader = await cluster.leader()
    await _until(lambda: follower.consensus.committed_index >= leader.applier.index)
    await asyncio.sleep(0.05)
    assert follower.frontier.position < verdict.position, "it does not rest"
    return verdict


async def _until(condition: Callable[[], bool]) -> None:
    for _ in range(int(_SECONDS_MAX / 0.005)):
        if condition():
            return
        await asyncio.sleep(0.005)
    raise AssertionError("not within so long")


def _wakes(work: Callable[[Cluster, Replica, Verdict], Awaitable[None]]) -> None:
    async def main(cluster: Cluster) -> None:
        follower = await _resting(cluster)
        verdict = await _commit(cluster, follower, 1)
        async with asyncio.timeout(_SECONDS_MAX):
            await work(cluster, follower, verdict)
        await _until(lambda: follower.frontier.position >= verdict.position)
        # The follower is now in use, so it applies later events as they arrive.
        later = await cluster.commit(2)
        await _until(lambda: follower.frontier.position >= later.position)
        # The lag of each event is recorded when it is applied.
        assert follower.reads.lag.buckets[-1][1] >= 2
        assert follower.reads.lag.total > 0

    three(main)


def test_strong_read_applies_deferred_events() -> None:
    async def read(cluster: Cluster, follower: Replica, verdict: Verdict) -> None:
        assert await barrier(follower) is None
        assert follower.frontier.position >= verdict.position

    _wakes(read)


def test_as_of_read_applies_deferred_events() -> None:
    async def read(cluster: Cluster, follower: Replica, verdict: Verdict) -> None:
        await until_now_is_closed(follower)
        assert follower.frontier.position >= verdict.position

    _wakes(read)


def test_historical_read_does_not_wait_for_the_timer() -> None:
    async def read(cluster: Cluster, follower: Replica, verdict: Verdict) -> None:
        await _until(lambda: (follower.reads.closed_now_us() or 0) >= verdict.commit_ts)

    _wakes(read)


def test_waiting_for_a_position_applies_deferred_events() -> None:
    async def follow(cluster: Cluster, follower: Replica, verdict: Verdict) -> None:
        await reached(follower, verdict.position)

    _wakes(follow)


def test_commit_at_an_idle_follower_gets_its_verdict() -> None:
    async def commit(cluster: Cluster, follower: Replica, verdict: Verdict) -> None:
        own = await follower.submit(put(77, verdict.commit_ts, b"77"))
        assert own.committed
        assert follower.frontier.position >= own.position

    _wakes(commit)


def test_deferred_entries_are_limited_to_one_apply_pass() -> None:
    async def work(cluster: Cluster) -> None:
        follower = await _resting(cluster)
        for txid in range(1, 2 * ENTRIES_PER_ITERATION):
            verdict = await cluster.commit(txid)
        await _until(lambda: follower.frontier.position >= verdict.position - ENTRIES_PER_ITERATION)
        assert follower.applier.used_at < 0

    three(work)


def test_timer_applies_deferred_events() -> None:
    async def work(cluster: Cluster) -> None:
        follower = await _resting(cluster)
        verdict = await _commit(cluster, follower, 1)
        follower.driver.on_timer()
        assert follower.frontier.position == verdict.position

    three(work)


def test_new_leader_applies_deferred_events() -> None:
    async def work(cluster: Cluster) -> None:
        follower = await _resting(cluster)
        verdict = await _commit(cluster, follower, 1)
        (await cluster.leader()).members.transfer(follower.name)
        await _until(lambda: follower.is_leader and follower.reads.has_lease)
        assert follower.frontier.position >= verdict.position

    three(work)
