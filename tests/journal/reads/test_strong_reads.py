"""Tests of strong reads and closed timestamps.

Goal: after `read_barrier`, a node has applied every commit that was acknowledged anywhere before the call. In a
minority, the barrier fails within its timeout. No event ever appears at or below a closed timestamp.

Method: replicas over loopback, with reads racing against commits.
"""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from journal.environment import UnknownClockError
from journal.event import Event, Outcome, Verdict
from journal.raft.messages import ReadRequest
from journal.reads import barriers
from journal.reads.closed_timestamp import ClosedTimestamp
from journal.runtime.host import KernelClockError, _Timex
from journal.runtime.replica import Replica
from tests.journal.cluster import SMALL, Cluster, put, run, simulated, three
from tests.journal.simulated import Loss, SimulatedDisk
from tests.stopwatch import stopwatch


async def barrier(replica: Replica) -> Verdict | None:
    future: asyncio.Future[Verdict | None] = asyncio.get_running_loop().create_future()
    replica.reads.barrier(future.set_result)
    return await future


async def until_now_is_closed(replica: Replica) -> None:
    now_us = replica.environment.clock.wall_us()
    while (replica.reads.closed_now_us() or 0) < now_us:  # noqa: ASYNC110
        await asyncio.sleep(0.005)


def test_leader_with_a_lease_answers_immediately() -> None:
    async def work() -> None:
        replica = Replica(simulated(SimulatedDisk()), SMALL)
        await replica.start()
        answers: list[Verdict | None] = []
        replica.reads.barrier(answers.append)
        assert answers == [None]
        await replica.stop()
        replica.reads.barrier(answers.append)
        assert answers[1] is not None
        assert answers[1].outcome is Outcome.NOT_LEADER

    run(work())


def test_reads_on_every_member_are_never_stale() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.followers()
        acknowledged = 0
        stopping = False

        async def write(number: int) -> None:
            nonlocal acknowledged
            txid = number * 10_000
            while not stopping:
                txid += 1
                verdict = await cluster.replicas[number].submit(put(txid, 0, b"%d" % txid))
                if verdict.committed:
                    acknowledged = max(acknowledged, verdict.position)

        async def read(number: int) -> None:
            replica, count = cluster.replicas[number], 0
            while count <= 50 or acknowledged <= 100 or not period.done():
                before = acknowledged
                assert await barrier(replica) is None
                assert replica.frontier.position >= before
                count += 1
                await asyncio.sleep(0)

        period = asyncio.ensure_future(asyncio.sleep(1.5))
        writers = [asyncio.ensure_future(write(number)) for number in range(3)]
        await asyncio.gather(*map(read, range(3)))
        stopping = True
        await asyncio.gather(*writers)

    three(work)


def test_concurrent_reads_share_a_request_to_the_leader() -> None:
    async def work(cluster: Cluster) -> None:
        follower = (await cluster.followers())[0]
        leader = await cluster.leader()
        asked: list[ReadRequest] = []
        original = leader.reads.barriers.on_request
        leader.reads.barriers.on_request = lambda name, request: (asked.append(request), original(name, request))  # type: ignore[method-assign, func-returns-value]
        answers = await asyncio.gather(*(barrier(follower) for _ in range(500)))
        assert answers == [None] * 500
        assert 1 <= len(asked) <= 3

    three(work)


def test_leader_without_a_lease_confirms_with_a_quorum() -> None:
    async def work(cluster: Cluster) -> None:
        follower = (await cluster.followers())[0]
        leader = await cluster.leader()
        await cluster.commit(1)
        leader.consensus._lease_given_up_in = leader.consensus.raftCurrentTerm
        assert not leader.reads.has_lease
        elapsed = stopwatch()
        assert await barrier(leader) is None
        assert await barrier(follower) is None
        # The read triggers its own heartbeat instead of waiting for the next scheduled one.
        assert elapsed() < 0.3

    three(work, heartbeat_seconds=0.25, election_seconds_min=0.9, election_seconds_max=1.5)


def test_a_minority_refuses_within_the_bound() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.commit(1)
        followers = await cluster.followers()
        leader = await cluster.leader()
        for follower in followers:
            await cluster.crash(cluster.number_of(follower), Loss.EVERYTHING)
        elapsed = stopwatch()
        for _ in range(30):
            await asyncio.sleep(0.01)
        assert not leader.reads.has_lease
        refused = await barrier(leader)
        assert refused is not None
        assert refused.outcome is Outcome.NOT_LEADER
        assert elapsed() < 1.0
        # Applied data remains readable. Writes are rejected immediately once the leader has stepped down.
        assert leader.frontier.position == 1
        verdict = await leader.submit(put(2, 0, b"x"))
        assert verdict.outcome is Outcome.NOT_LEADER
        for number in range(3):
            if number not in cluster.replicas:
                await cluster.start(number)
        await cluster.leader()
        assert await barrier(leader) is None or await barrier(leader) is None

    three(work, read_timeout_seconds=0.5)


@pytest.mark.long
@pytest.mark.parametrize("ending", ["applied", "quorum lost", "timeout"])
def test_a_read_waits_for_a_follower_that_applies_slowly(ending: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(barriers, "BUSY_APPLY_SECONDS", 3600)

    async def work(cluster: Cluster) -> None:
        slow, other = await cluster.followers()
        with monkeypatch.context() as patch:
            patch.setattr(slow.applier, "_large", iter(()))  # it applies no entry during a large event
            await cluster.commit(1)
            for _ in range(10):  # a stall of this process looks like the loss of the leader
                await asyncio.wait([read := asyncio.ensure_future(barrier(slow))], timeout=1.5)
                if not read.done():
                    break
            assert not read.done()
            if ending == "quorum lost":
                for replica in (await cluster.leader(), other):
                    await cluster.crash(cluster.number_of(replica), Loss.EVERYTHING)
            elif ending == "timeout":
                patch.setattr(barriers, "BUSY_APPLY_SECONDS", 1)
            assert ending == "applied" or await read is not None
        if ending == "applied":
            slow.applier.apply()
            slow.reads.barriers.progressed()
            assert (await read, slow.frontier.position) == (None, 1)

    three(work, read_timeout_seconds=0.5)


def test_a_follower_keeps_asking_while_leaders_change() -> None:
    async def work(cluster: Cluster) -> None:
        followers = await cluster.followers()
        leader = await cluster.leader()
        await cluster.crash(cluster.number_of(leader), Loss.EVERYTHING)
        answers = await asyncio.gather(*(barrier(follower) for follower in followers))
        assert answers == [None, None]

    three(work, read_timeout_seconds=5.0)


# ---- closed timestamps ----


def test_no_event_appears_at_or_below_the_closed_timestamp() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.followers()
        violations: list[Event] = []
        for replica in cluster.replicas.values():

            def watch(events: list[Event], replica: Replica = replica) -> None:
                violations.extend(event for event in events if event.commit_ts <= replica.reads.closed_us)

            replica.subscribe(watch)
        stopping = False

        async def write(number: int) -> None:
            txid = number * 100_000
            while not stopping:
                txid += 1
                if number in cluster.replicas:
                    await cluster.replicas[number].submit(put(txid, 0, b"%d" % txid))
                await asyncio.sleep(0.001)

        writers = [asyncio.ensure_future(write(number)) for number in range(3)]
        await asyncio.sleep(0.5)
        for replica in cluster.replicas.values():
            await until_now_is_closed(replica)
        await cluster.crash(cluster.number_of(await cluster.leader()), Loss.EVERYTHING)
        await asyncio.sleep(1.5)
        stopping = True
        await asyncio.gather(*writers)
        assert violations == []
        replica = next(iter(cluster.replicas.values()))
        await until_now_is_closed(replica)

    three(work, unknown_after_seconds=1.0)


def test_closed_timestamp_takes_effect_only_once_its_entry_is_applied() -> None:
    async def work() -> None:
        applied = 5
        times = ClosedTimestamp(lambda: applied)
        times.promised(7, 100)
        times.promised(6, 90)  # older than the known promise
        times.promised(9, 200)
        assert times.closed_us == 0
        applied = 7
        times.progressed()
        assert times.closed_us == 100
        times.promised(7, 150)
        assert times.closed_us == 150
        for number in range(5000):
            times.promised(100 + number, 1000 + number)
        assert len(times._promises) <= 1024
        applied = 10_000
        times.progressed()
        assert times.closed_us == 5999

    run(work())


def test_clock_error_bound_sources() -> None:
    assert UnknownClockError().error_us() is None
    kernel = KernelClockError()
    kernel._read = None
    assert kernel.error_us() is None
    asked = 0

    def answer(state: int, status: int) -> int | None:
        def read(pointer: object) -> int:
            nonlocal asked
            asked += 1
            timex: _Timex = pointer._obj  # type: ignore[attr-defined]
            assert timex.modes == 0
            timex.maxerror, timex.status = 1234, status
            return state

        kernel._read = read
        kernel._known_until = 0.0
        assert kernel.error_us() == kernel.error_us()
        return kernel.error_us()

    assert answer(0, 0x2001) == 1234
    assert asked == 1  # the result is cached for a while
    assert answer(0, 0x2041) is None
    assert answer(5, 0x2001) is None
    assert answer(-1, 0x2001) is None
    real = KernelClockError().error_us()
    assert real is None or 0 <= real < 1 << 62


def test_a_leaders_lease_is_not_trusted_before_its_first_commit() -> None:
    async def work(cluster: Cluster) -> None:
        leader = await cluster.leader()
        await cluster.commit(1)
        consensus = leader.consensus
        consensus._known_from = consensus._first_of_term = consensus.committed_index + 1
        answers: list[Verdict | None] = []
        leader.reads.barrier(answers.append)
        assert answers == []
        await asyncio.sleep(0.1)
        assert answers == []
        chance = Random(1)
        await leader.submit(put(chance.getrandbits(40), 0, b"next"))
        await asyncio.sleep(0.1)
        assert answers == [None]

    three(work)
