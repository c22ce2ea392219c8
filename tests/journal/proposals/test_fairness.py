"""Tests of `journal.proposals.fairness`, which delays the leader's own proposals for contended rows.

Such a proposal is held until its snapshot is as old as those of proposals forwarded by other members.

Goal: keys count as contended, and proposals are held, under the conditions and for the times that the module documents.
No proposal is lost or answered twice, whatever happens to the leader in the meantime.

Method: an event loop with a manual clock; and replicas over loopback, with the leader forced to hold a proposal.
"""

from __future__ import annotations

import asyncio

import pytest

from journal.event import Outcome, Proposal, Verdict, encode_proposal
from journal.proposals import fairness
from journal.proposals.fairness import CONTENDED_SECONDS, HELD_MAX, HOLD_SECONDS_MAX, Fairness
from journal.proposals.pending import Waiting
from tests.journal.cluster import PREFIX, Cluster, put, three

CONTENDED_KEY = PREFIX + b"hot"


class Loop(asyncio.SelectorEventLoop):
    """An event loop whose clock is advanced manually."""

    def __init__(self) -> None:
        self.seconds = 100.0
        super().__init__()

    def time(self) -> float:
        return self.seconds

    def pass_time(self, seconds: float) -> None:
        self.seconds += seconds
        self.call_soon(self.stop)
        self.run_forever()

    def now_us(self) -> int:
        return round(self.seconds * 1e6)


@pytest.fixture
def loop() -> Loop:
    return Loop()


def proposal(loop: Loop, age_ms: float, name: bytes = b"hot", txid: int = 1) -> Proposal:
    return put(txid, loop.now_us() - round(age_ms * 1000), name)


def holds(each: Fairness, asked: Proposal) -> bool:
    return bool(each.contended) and each.try_delay(Waiting(encode_proposal(asked), asked, None), asked)


def contended(loop: Loop, released: list[Waiting], *ages_ms: float) -> Fairness:
    each = Fairness(loop, loop.now_us, released.append)
    each.decided(Verdict(Outcome.CONFLICT, key=CONTENDED_KEY))
    for age_ms in ages_ms:
        each.forwarded(proposal(loop, age_ms))
    return each


def test_proposal_is_held_until_as_old_as_forwarded_ones(loop: Loop) -> None:
    released: list[Waiting] = []
    each = contended(loop, released, 20, 30, 40, 5000, 25)
    assert not holds(each, proposal(loop, 10, b"cold"))
    assert not holds(each, proposal(loop, 30))
    assert not holds(each, Proposal(9, loop.now_us(), [(CONTENDED_KEY, b"", 0)], fragments=2))
    assert holds(each, proposal(loop, 10))
    loop.pass_time(0.019)
    assert not released
    loop.pass_time(0.0011)
    assert [waiting.proposal.txid for waiting in released if waiting.proposal] == [1]
    assert not each.held
    loop.close()


def test_nothing_is_held_unless_forwarded_proposals_conflict(loop: Loop) -> None:
    each = Fairness(loop, loop.now_us, lambda waiting: None)
    for outcome in Outcome:
        if outcome is not Outcome.CONFLICT:
            each.decided(Verdict(outcome, key=CONTENDED_KEY))
    assert not each.contended
    each = contended(loop, [], 30, 30)
    assert not holds(each, proposal(loop, 0))  # too few samples
    each = contended(loop, [], 30, 30, 30)
    assert holds(each, proposal(loop, 0))
    loop.pass_time(CONTENDED_SECONDS)
    assert not holds(each, proposal(loop, 0))
    assert not each.contended
    each.decided(Verdict(Outcome.CONFLICT, key=CONTENDED_KEY))
    assert not holds(each, proposal(loop, 0))  # old samples do not count
    loop.close()


def test_bounds(loop: Loop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fairness, "CONTENDED_KEYS_MAX", 3)
    released: list[Waiting] = []
    each = contended(loop, released, *[1e5] * 3)
    for number in range(3):
        each.decided(Verdict(Outcome.CONFLICT, key=b"%d" % number))
    assert list(each.contended) == [b"0", b"1", b"2"]
    each.decided(Verdict(Outcome.CONFLICT, key=b"0"))
    each.decided(Verdict(Outcome.CONFLICT, key=CONTENDED_KEY))
    assert list(each.contended) == [b"2", b"0", CONTENDED_KEY]
    held = [holds(each, proposal(loop, 0, txid=number)) for number in range(HELD_MAX + 1)]
    assert held == [True] * HELD_MAX + [False]
    loop.pass_time(HOLD_SECONDS_MAX + 0.001)
    assert len(released) == HELD_MAX
    monkeypatch.setattr(fairness, "HELD_BYTES_MAX", 100)
    assert not holds(each, put(5, loop.now_us(), b"hot", value=bytes(200)))
    loop.close()


def test_release_keeps_the_order(loop: Loop) -> None:
    released: list[Waiting] = []
    each = contended(loop, released, 50, 50, 50)
    for number, age_ms in enumerate((10, 0, 20)):
        assert holds(each, proposal(loop, age_ms, txid=number))
    each.release()
    assert [waiting.proposal.txid for waiting in released if waiting.proposal] == [0, 1, 2]
    loop.pass_time(1)
    assert len(released) == 3
    loop.close()


def test_queued_proposal_survives_a_brief_leadership() -> None:
    async def work(cluster: Cluster) -> None:
        leader = await cluster.leader()
        answers: list[Verdict] = []
        leader.transfer.holding = True
        leader.propose(put(leader.transaction_ids.next(), leader.frontier.commit_ts, b"one"), answers.append)
        leader.consensus.step_down()
        assert leader.leader_name is None
        leader.queue.redirect()  # as its timer does, possibly without having seen it lead
        assert len(leader.queue.waiting) == 1
        for _ in range(400):
            if answers:
                break
            await asyncio.sleep(0.01)
        assert [verdict.outcome for verdict in answers] == [Outcome.COMMITTED]

    three(work)


@pytest.mark.parametrize("ending", ["stop", "deposed"])
def test_held_proposal_is_answered_once(ending: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fairness, "HOLD_SECONDS_MAX", 30.0)

    async def work(cluster: Cluster) -> None:
        leader = await cluster.leader()
        follower = (await cluster.followers())[0]
        number = cluster.number_of(leader)
        begun = leader.frontier.commit_ts
        assert (await leader.submit(put(leader.transaction_ids.next(), begun, b"hot"))).committed
        assert not leader.queue.fairness.contended
        lost = await follower.submit(put(follower.transaction_ids.next(), begun, b"hot"))
        assert lost.outcome is Outcome.CONFLICT
        assert list(leader.queue.fairness.contended) == [CONTENDED_KEY]
        answers: list[Verdict] = []
        proposed = put(leader.transaction_ids.next(), leader.frontier.commit_ts, b"hot")
        old = put(1, leader.clock.present_us - 100_000_000, b"hot")
        for _ in range(3):
            leader.queue.fairness.forwarded(old)
        leader.propose(proposed, answers.append)
        assert len(leader.queue.fairness.held) == 1
        assert leader.queue.is_pending(proposed.txid)
        if ending == "stop":
            del cluster.replicas[number]
            await leader.stop()
        else:
            cluster.partition(number)
        for _ in range(400):
            if answers:
                break
            await asyncio.sleep(0.01)
        assert not leader.queue.fairness.held
        await asyncio.sleep(0.05)
        expected = Outcome.NOT_LEADER if ending == "deposed" else Outcome.COMMITTED
        assert [verdict.outcome for verdict in answers] == [expected]
        cluster.heal()

    three(work, election_seconds_max=0.4)
