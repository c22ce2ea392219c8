"""Tests of `journal.proposals.group_commit`, which decides when a batch waits for more proposals."""

from __future__ import annotations

import asyncio

from journal.event import Verdict
from journal.proposals.group_commit import GroupCommit, Wait, group_commit_for
from journal.runtime.replica import Replica
from tests.journal.cluster import SMALL, put, run, simulated
from tests.journal.simulated import SimulatedDisk


class Seconds:
    """A manually advanced clock."""

    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now

    def work(self, seconds: float) -> None:
        """Simulate the event loop doing other work for `seconds`."""
        self.now += seconds


def seen(gathering: GroupCommit, committing: int) -> None:
    """Record that a batch was written and is durable."""
    gathering.ordered()
    gathering.synchronized(committing)


def waits(gathering: GroupCommit, count: int) -> bool:
    """Check whether a batch waits on a single node, where nothing is in flight between two fsyncs."""
    return bool(gathering.waits(count, False))


def test_a_single_client_never_waits() -> None:
    gathering = GroupCommit(Seconds())
    for _ in range(10):
        assert not waits(gathering, 1)
        seen(gathering, 1)
    assert gathering.concurrent == 1


def test_batch_waits_for_most_concurrent_committers() -> None:
    seconds = Seconds()
    gathering = GroupCommit(seconds)
    seen(gathering, 8)
    for count in range(1, 6):
        assert waits(gathering, count), count
        seconds.work(100e-6)
    assert not waits(gathering, 6)


def test_batch_is_sent_when_the_loop_is_idle() -> None:
    seconds = Seconds()
    gathering = GroupCommit(seconds)
    seen(gathering, 8)
    assert waits(gathering, 2)
    seconds.work(5e-6)
    assert not waits(gathering, 2)


def test_batch_is_sent_after_a_bounded_time() -> None:
    seconds = Seconds()
    gathering = GroupCommit(seconds)
    seen(gathering, 8)
    turns = 0
    while waits(gathering, 2):
        seconds.work(100e-6)
        turns += 1
        assert turns < 30
    assert turns == 20


def test_wait_restarts_for_each_batch() -> None:
    seconds = Seconds()
    gathering = GroupCommit(seconds)
    seen(gathering, 8)
    while waits(gathering, 2):
        seconds.work(100e-6)
    seen(gathering, 6)
    assert waits(gathering, 2)


def test_concurrency_estimate_decays_after_clients_leave() -> None:
    gathering = GroupCommit(Seconds())
    seen(gathering, 32)
    for _ in range(100):
        seen(gathering, 1)
    assert not waits(gathering, 1)


def test_batch_waits_for_the_one_in_flight_when_peer_latency_is_low() -> None:
    seconds = Seconds()
    gathering = GroupCommit(seconds)
    for _ in range(50):
        gathering.applied(0.001)
    seen(gathering, 8)
    assert gathering.waits(2, True) == Wait.TURN
    seconds.work(5e-6)
    assert gathering.waits(2, True) == Wait.REST
    seconds.work(0.001)
    assert gathering.waits(3, True) == Wait.TURN
    assert gathering.waits(6, True) == Wait.NO
    seconds.work(5e-6)
    assert gathering.waits(3, False) == Wait.NO
    seconds.work(0.001)
    assert gathering.waits(3, True) == Wait.NO


def test_batch_does_not_wait_for_the_one_in_flight_when_peer_latency_is_high() -> None:
    seconds = Seconds()
    gathering = GroupCommit(seconds)
    for _ in range(50):
        gathering.applied(0.012)
    seen(gathering, 8)
    assert gathering.waits(2, True) == Wait.TURN
    seconds.work(5e-6)
    assert gathering.waits(2, True) == Wait.NO


class StallingGroupCommit(GroupCommit):
    """A policy that sends the first batch immediately and delays the next one forever."""

    def waits(self, count: int, in_flight: bool) -> Wait:
        return Wait.REST if self.blocks else Wait.NO

    def ordered(self) -> None:
        self.blocks += 1

    blocks = 0


def test_waiting_batch_does_not_delay_verdicts_of_a_durable_batch() -> None:
    async def work() -> None:
        replica = Replica(simulated(SimulatedDisk()), SMALL)
        await replica.start()
        replica.queue.group_commit = StallingGroupCommit()
        loop = asyncio.get_running_loop()
        first: asyncio.Future[Verdict] = loop.create_future()
        second: asyncio.Future[Verdict] = loop.create_future()
        replica.propose(put(1, 0, b"a"), first.set_result)
        loop.call_soon(replica.propose, put(2, 0, b"b"), second.set_result)  # while the first is being fsynced
        assert (await asyncio.wait_for(first, 5)).committed
        assert not second.done()
        replica.queue.group_commit = None
        assert (await asyncio.wait_for(second, 5)).committed
        await replica.stop()

    run(work())


def test_simulated_disk_has_no_group_commit_policy() -> None:
    disk = SimulatedDisk()
    disk.make_directory("d")
    assert group_commit_for(disk.open("d/f", create=True)) is None
