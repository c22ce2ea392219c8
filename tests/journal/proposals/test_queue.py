"""Tests of the proposal queue in isolation from the Raft driver.

Goal: the byte count that bounds the queue always equals the size of the waiting proposals. Each proposal is either
ordered once or rejected once.

Method: random operations on the queue of a replica whose driver believes that an fsync is in progress, compared with a
list of the added proposals.
"""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from journal.event import Outcome, Verdict, encode_proposal
from journal.proposals.pending import Waiting
from journal.runtime.replica import Replica
from tests.journal.cluster import SMALL, put, run, simulated
from tests.journal.simulated import SimulatedDisk


@pytest.mark.parametrize("seed", range(20))
def test_bytes_and_verdicts(seed: int) -> None:
    async def work() -> None:
        chance = Random(seed)
        replica = Replica(simulated(SimulatedDisk()), SMALL)
        await replica.start()
        replica.driver.is_synchronizing = True
        queue, refused, added = replica.queue, list[int](), 0
        ordered: list[int] = []

        def add() -> None:
            nonlocal added
            added += 1
            proposal = put(added, 0, b"%d" % added, value=bytes(chance.randrange(2000)))
            txid, origin = added, chance.choice(("", "peer"))
            queue.add(Waiting(encode_proposal(proposal), proposal, lambda verdict: refused.append(txid), origin))

        def order() -> None:
            queue.iteration_bytes = 0
            if queue.next_entry() is not None:
                index = replica.log.last_index + len(ordered) + 1
                queue.on_ordered(index, 1)
                ordered.extend(each.txid for each in queue.ordered.pop(index).proposals)

        def refuse() -> None:
            queue.refuse(Verdict(Outcome.DISK_FULL))

        for _ in range(200):
            chance.choices((add, order, refuse), (10, 5, 1))[0]()
            assert queue.bytes_count == sum(len(each.data) for each in queue.waiting)
        refuse()
        assert queue.bytes_count == 0
        await asyncio.sleep(0)
        assert sorted(ordered + refused) == list(range(1, added + 1))
        assert ordered == sorted(ordered)
        assert ordered
        assert refused
        replica.driver.is_synchronizing = False
        await replica.stop()

    run(work())
