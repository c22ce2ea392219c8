"""Stress test: writers and readers run on every member during crashes, partitions, transfers and membership changes.

Goal: no acknowledged transaction is lost or applied twice, no rejected one is applied, no strong read is stale, and all
event logs are equal at the end.

Method: loopback replicas with simulated disks under a seeded sequence of faults. `make fuzz` runs more seeds.
"""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from journal.configuration import Change
from journal.errors import NodeFatal
from journal.event import Outcome, Proposal, Verdict
from journal.runtime.replica import Replica
from tests.journal.cluster import PREFIX, Cluster, put, run
from tests.journal.feeds.test_catch_up import member_of
from tests.journal.reads.test_strong_reads import barrier
from tests.journal.simulated import Loss
from tests.tiers import seeds

SEEDS = seeds([0])


class Storm:
    """One seeded run."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster = cluster
        self.chance = Random(seed)
        self.verdicts: dict[int, Verdict] = {}
        self.acknowledged = 0
        self.reads = 0
        self.stopping = False
        self.next_txid = 0

    async def write(self, number: int) -> None:
        chance = Random(self.chance.getrandbits(32))
        while not self.stopping:
            replica = self.cluster.replicas.get(number)
            if replica is None or not replica.lifetime.running:
                await asyncio.sleep(0.02)
                continue
            self.next_txid += 1
            txid = self.next_txid
            snapshot = replica.frontier.commit_ts
            if chance.random() < 0.02:
                rows = [(PREFIX + b"L%d-%d" % (txid, each), b"x" * 200, 0) for each in range(800)]
                verdict = await replica.propose_large(Proposal(txid, snapshot), [rows[:400], rows[400:]])
            else:
                key = b"%d" % chance.randrange(30)
                verdict = await replica.submit(put(txid, snapshot, key, kind=1, value=b"v" * chance.randrange(3000)))
            self.verdicts[txid] = verdict
            if verdict.committed:
                self.acknowledged = max(self.acknowledged, verdict.position)
            await asyncio.sleep(chance.random() * 0.005)

    async def read(self, number: int) -> None:
        while not self.stopping:
            replica = self.cluster.replicas.get(number)
            if replica is not None and replica.lifetime.running:
                before = self.acknowledged
                if await barrier(replica) is None:
                    assert replica.frontier.position >= before, "a stale strong read"
                    self.reads += 1
            await asyncio.sleep(0.005)

    async def fault(self) -> None:
        cluster, chance = self.cluster, self.chance
        kind = chance.randrange(5)
        number = chance.choice(sorted(cluster.replicas))
        if kind == 0:
            await cluster.crash(number, chance.choice(list(Loss)))
            await asyncio.sleep(chance.random() * 0.6)
            await cluster.start(number)
        elif kind == 1:
            cluster.partition(number)
            await asyncio.sleep(chance.random() * 1.2)
            cluster.heal()
        elif kind == 2:
            leader = self.leader()
            if leader is not None:
                leader.members.transfer()
                await asyncio.sleep(0.1)
        elif kind == 3:
            leader = self.leader()
            if leader is not None:
                staged_from = leader.machine.staging.oldest_index()
                leader.log.compact(min(leader.applier.index, (staged_from or leader.applier.index + 1) - 1))
                await self.make_compaction_sound(leader)
        else:
            for each in sorted(cluster.replicas):
                await cluster.crash(each, chance.choice(list(Loss)))
            for each in range(3):
                await cluster.start(each)

    async def make_compaction_sound(self, replica: Replica) -> None:
        """Make the applied state durable, as regular compaction does before it trims the Raft log."""
        replica.events.write_behind()
        applied = replica.applier.index
        await replica.keeper.make_durable(applied, replica.membership.at(applied))

    def leader(self) -> Replica | None:
        return next((each for each in self.cluster.replicas.values() if each.is_leader and each.reads.has_lease), None)

    async def check(self) -> None:
        last = await self.cluster.commit(1 << 40)
        await asyncio.wait_for(self.cluster.agree(last.position), 20)
        for number, replica in self.cluster.replicas.items():
            assert not replica.lifetime.failed.done()
            assert list(replica.events.verify())[-1] == last.position
            assert self.cluster.views[number].position == last.position
        replica = self.cluster.replicas[0]
        found: dict[int, int] = {}
        for event in replica.events.read(1):
            assert event.more or event.txid not in found, "applied twice"
            if not event.more:
                found[event.txid] = event.position
        for txid, verdict in self.verdicts.items():
            if verdict.committed:
                assert found[txid] == verdict.position
            elif verdict.outcome is not Outcome.UNKNOWN:
                assert txid not in found, verdict


@pytest.mark.fuzz
@pytest.mark.timeout(180)
@pytest.mark.parametrize("has_regions", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_storm(seed: int, has_regions: bool) -> None:
    async def work() -> None:
        cluster = Cluster(
            has_regions=has_regions,
            entry_bytes_max=64 << 10,
            raft_segment_bytes=128 << 10,
            event_segment_bytes=256 << 10,
            compact_bytes=256 << 10,
            event_log_sync_seconds=0.05,
            unknown_after_seconds=1.5,
            lagging_bytes_max=512 << 10,
        )
        for number in range(3):
            await cluster.start(number)
        storm = Storm(cluster, seed)
        workers = [asyncio.ensure_future(work(number)) for work in (storm.write, storm.read) for number in range(3)]
        for _ in range(10):
            await asyncio.sleep(storm.chance.random() * 0.4)
            await storm.fault()
            for worker in workers:
                assert not worker.done() or worker.exception() is None
        await cluster.leader()
        await asyncio.sleep(0.5)

        # A slow machine needs longer for the commits and reads that make the checks meaningful.
        while min(sum(verdict.committed for verdict in storm.verdicts.values()), storm.reads) <= 50:
            assert not any(worker.done() for worker in workers)
            await asyncio.sleep(0.1)
        storm.stopping = True
        await asyncio.wait_for(asyncio.gather(*workers), 20)
        await storm.check()
        await cluster.stop()

    run(work())


def test_a_rolling_replacement_under_load() -> None:
    """Replace each founding member with a new one, one at a time, while clients write and read."""

    async def work() -> None:
        cluster = Cluster(3, 6, raft_segment_bytes=128 << 10, compact_bytes=256 << 10, unknown_after_seconds=1.5)
        for number in range(3):
            await cluster.start(number)
        storm = Storm(cluster, 99)
        workers = [asyncio.ensure_future(work(number)) for work in (storm.write, storm.read) for number in range(6)]
        await asyncio.sleep(0.3)
        for old in range(3):
            new = old + 3
            await cluster.start(new, joining=True)

            async def ask(what: Change, number: int, new: int = new) -> None:
                while True:
                    leader = await cluster.leader()
                    if what is Change.REMOVE and cluster.number_of(leader) == number:
                        leader.members.transfer(f"node-{new}")
                        await asyncio.sleep(0.2)
                        continue
                    future: asyncio.Future[Verdict] = asyncio.get_running_loop().create_future()
                    leader.members.change(what, member_of(cluster, number), future.set_result)
                    verdict = await future
                    if verdict.committed or "already" in verdict.reason or "has been removed" in verdict.reason:
                        return
                    await asyncio.sleep(0.05)

            await ask(Change.ADD, new)
            await ask(Change.PROMOTE, new)
            await ask(Change.REMOVE, old)
            removed = cluster.replicas.pop(old)
            assert isinstance(await asyncio.wait_for(asyncio.shield(removed.lifetime.failed), 10), NodeFatal)
        storm.stopping = True
        await asyncio.wait_for(asyncio.gather(*workers), 20)
        cluster.replicas[0] = cluster.replicas.pop(3)
        cluster.views[0] = cluster.views[3]
        await storm.check()
        assert cluster.replicas[0].membership.configuration.voters == ["node-3", "node-4", "node-5"]
        await cluster.stop()

    run(work())
