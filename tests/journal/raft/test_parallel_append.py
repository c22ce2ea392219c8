"""Tests of overlapping the leader's fsync with replication.

With plain Raft, followers write the leader's entries while the leader's own fsync is running. With fast commit, they
receive the entries only after it.

Goal: the overlap happens, no entry commits before it is also on the leader's disk, and entries that the leader loses in
a crash do no harm.

Method: three replicas over loopback, with the leader's fsyncs held back.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from journal.environment import DiskFile
from journal.event import Verdict
from journal.runtime.replica import Replica
from tests.journal.cluster import Cluster, put, reached, three
from tests.journal.simulated import Loss


class HeldSynchronizer:
    """A synchronizer that delays every fsync until `go` is called."""

    def __init__(self, replica: Replica) -> None:
        self._real = replica.driver.synchronizer
        self._waiting: list[tuple[DiskFile, Callable[[OSError | None], None]]] = []
        replica.driver.synchronizer = self

    def start(self, file: DiskFile, done: Callable[[OSError | None], None], *, may_block: bool = False) -> bool:
        self._waiting.append((file, done))
        return False

    def go(self) -> None:
        """Start the held fsyncs and stop delaying new ones."""
        self.start = self._real.start  # type: ignore[method-assign]
        for file, done in self._waiting:
            if self._real.start(file, done):
                done(None)

    def abandon(self) -> None:
        """Complete the held requests without an fsync, to simulate a stopped machine."""
        for _, done in self._waiting:
            done(None)

    def close(self) -> None:
        self._real.close()


@pytest.mark.parametrize("has_regions", [False, True])
def test_followers_write_while_the_leader_does(has_regions: bool) -> None:
    async def work(cluster: Cluster) -> None:
        leader = await cluster.leader()
        followers = await cluster.followers()
        await cluster.commit(1)
        await cluster.agree(1)
        held = HeldSynchronizer(leader)
        verdicts: list[Verdict] = []
        leader.propose(put(2, 0, b"new"), verdicts.append)
        await asyncio.sleep(0.1)
        last = leader.log.last_index
        assert last > leader.log.durable_index
        assert [each.log.durable_index == last for each in followers] == [not has_regions] * 2
        # Two of three members may have the entry, but the leader does not commit before its own fsync.
        assert not verdicts
        assert {each.frontier.position for each in (leader, *followers)} == {1}
        held.go()
        await cluster.agree(2)
        assert [each.committed for each in verdicts] == [True]

    three(work, has_regions=has_regions)


def test_entry_lost_by_the_leader_survives_on_the_followers() -> None:
    async def work(cluster: Cluster) -> None:
        leader = await cluster.leader()
        number = cluster.number_of(leader)
        await cluster.commit(1)
        await cluster.agree(1)
        held = HeldSynchronizer(leader)
        leader.propose(put(2, 0, b"new"), lambda verdict: None)
        await asyncio.sleep(0.1)
        term = leader.report().term
        crash = asyncio.ensure_future(cluster.crash(number, Loss.EVERYTHING))
        await asyncio.sleep(0)
        held.abandon()
        await crash
        other = await cluster.leader()
        back = await cluster.start(number)
        await asyncio.wait_for(reached(back, 2), 10)
        assert other.report().term > term
        await cluster.agree(2)

    three(work)
