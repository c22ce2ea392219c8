"""Tests of strong reads: which read path is chosen, whether a read must wait, and what it waits for.

Method: run `ReplicaReads` over a fake replica whose state each test sets. tests/journal/reads/test_strong_reads.py
checks the journal's side of each path; this module checks the choice between them.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

import pytest

from deploy.server.node.strong_reads import ReplicaReads, affects_all
from frontend.errors import SqlError
from journal.event import Outcome, Proposal, Verdict
from journal.reads.barriers import ReadCallback
from storage.encoding.keys import prefix

REFUSED = Verdict(Outcome.NOT_LEADER, reason="the leader is not known")


@dataclass
class FakeReads:
    has_lease: bool = False
    is_current: bool = False
    asked: list[ReadCallback] = field(default_factory=list)

    def leased_index(self) -> int:
        return int(self.has_lease)

    def barrier(self, callback: ReadCallback, accept: object) -> None:
        if self.is_current:
            callback(None)
        else:
            self.asked.append(callback)


def reads(replica: FakeReads) -> ReplicaReads:
    return ReplicaReads(replica)  # type: ignore[arg-type]


LEADER = {"has_lease": True, "is_current": True}


def test_path() -> None:
    assert [reads(FakeReads(has_lease=each)).path for each in (True, False)] == ["local", "index"]


def test_up_to_date_node_does_not_wait() -> None:
    assert not reads(FakeReads(**LEADER)).waits
    assert reads(FakeReads(has_lease=True)).waits  # some committed entries are not applied yet
    assert reads(FakeReads()).waits


class Barrier:
    """One call of `barrier` and the results passed to its callback."""

    def __init__(self, subject: ReplicaReads) -> None:
        self.answers: list[SqlError | None] = []
        subject.barrier(self.answers.append)
        assert not self.answers, "never from within the call"

    async def settled(self) -> list[SqlError | None]:
        await asyncio.sleep(0)
        return self.answers


def test_barrier_by_index() -> None:
    async def test() -> None:
        replica = FakeReads()
        barrier = Barrier(reads(replica))
        assert await barrier.settled() == []
        replica.asked[0](None)
        assert await barrier.settled() == [None]
        refused = Barrier(reads(replica))
        replica.asked[1](REFUSED)
        (error,) = await refused.settled()
        assert isinstance(error, SqlError)
        assert (error.sqlstate, error.detail) == ("57P03", REFUSED.reason)
        assert await Barrier(reads(FakeReads(**LEADER))).settled() == [None]

    asyncio.run(test())


@pytest.mark.parametrize("storage", [*range(1, 12), 999, 1000])
def test_all_reads_wait_for_system_keys_that_are_not_known_to_be_harmless(storage: int) -> None:
    proposal = Proposal(1, 0, [(prefix(storage, 0) + b"key", b"value", 0)])
    assert affects_all(proposal) == (storage in (1, 2, 3, 5, 7, 11, 999))
