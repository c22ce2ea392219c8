"""Tests of proposal forwarding.

Any member can propose. The leader orders the proposal, every member adjudicates it, and the proposer answers from its
own log.

Goal: verdicts at a follower are correct, arrive after its own subscribers have the event, and are never guessed. A
proposal that may have been ordered is resolved from the log or reported as UNKNOWN. A rejected proposal is NOT_LEADER
or OVERLOADED.

Method: replicas over loopback, with leaders that crash, are stopped midway, or reject proposals.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from random import Random

import pytest

from journal.event import Fragment, Outcome, Proposal, Verdict, Write, encode_proposal
from journal.proposals.pending import Waiting
from journal.raft.forwarding import Arrivals, Forwarder, unpack
from journal.raft.messages import Forward, Refusal, SideMessage
from journal.runtime.replica import Replica
from journal.settings import ReplicaSettings
from tests.journal.cluster import PREFIX, Cluster, put, run, three
from tests.journal.simulated import Loss


def test_follower_delivers_events_to_subscribers_before_verdicts() -> None:
    async def work(cluster: Cluster) -> None:
        follower = (await cluster.followers())[0]
        view = cluster.views[cluster.number_of(follower)]
        seen: list[tuple[int, int, int]] = []
        done = asyncio.Event()

        def answer(verdict: Verdict) -> None:
            seen.append((verdict.position, view.position, follower.frontier.position))
            if len(seen) == 200:
                done.set()

        for txid in range(1, 201):
            follower.propose(put(txid, 0, b"%d" % txid), answer)
        await asyncio.wait_for(done.wait(), 10)
        assert sorted(position for position, _, _ in seen) == list(range(1, 201))
        assert all(position <= viewed for position, viewed, _ in seen)
        # Conflicts are reported the same way, with their details.
        loser = await follower.submit(put(300, 0, b"7", kind=1))
        assert (loser.outcome, loser.winner) == (Outcome.CONFLICT, 7)
        assert not follower.forwarder.undecided
        await cluster.agree(200)

    three(work)


def test_both_followers_and_the_leader_write_the_same_keys() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.followers()
        committed = 0

        async def client(number: int) -> None:
            nonlocal committed
            chance = Random(number)
            replica = cluster.replicas[number]
            for each in range(100):
                key = b"hot%d" % chance.randrange(5)
                verdict = await replica.submit(put((number + 1) * 1000 + each, replica.frontier.commit_ts, key, kind=1))
                assert verdict.outcome in (Outcome.COMMITTED, Outcome.CONFLICT), verdict
                committed += verdict.committed
                if verdict.committed:
                    assert replica.frontier.position >= verdict.position

        await asyncio.gather(*(client(number) for number in range(3)))
        assert committed >= 100
        await cluster.agree(committed)

    three(work)


def test_a_large_transaction_from_a_follower() -> None:
    async def work(cluster: Cluster) -> None:
        follower = (await cluster.followers())[0]
        writes: list[Write] = [(PREFIX + b"%06d" % each, b"x" * 100, 0) for each in range(30_000)]
        verdict = await follower.propose_large(Proposal(1, 0), [writes[:10_000], writes[10_000:]])
        assert verdict.committed
        assert len(cluster.views[cluster.number_of(follower)].rows) == 30_000
        assert follower.forwarder.fragment_bytes == 0
        # A single proposal larger than an entry, then an abandoned transaction.
        verdict = await follower.submit(Proposal(2, verdict.commit_ts, [(k, b"y" * 100, 1) for k, _, _ in writes]))
        assert verdict.committed
        large = follower.begin_large(3, verdict.commit_ts)
        assert await large.add(writes[:10_000])
        large.abandon()
        last = await follower.submit(put(4, verdict.commit_ts, b"other"))
        await cluster.agree(last.position)
        assert all(len(replica.machine.staging) == 0 for replica in cluster.replicas.values())

    # All three replicas share one event loop, which can be busy for longer than the usual election timeout.
    three(work, waiting_bytes_max=1 << 20, entry_bytes_max=64 << 10, election_seconds_min=2.0, election_seconds_max=2.5)


@pytest.mark.parametrize("loss", [Loss.NOTHING, Loss.EVERYTHING])
def test_verdicts_across_the_loss_of_the_leader_are_never_wrong(loss: Loss) -> None:
    async def lose_the_leader(cluster: Cluster, first: int) -> tuple[int, int]:
        """Crash the leader while two followers propose, and return (committed count, proposed count)."""
        verdicts: dict[int, Verdict] = {}
        followers = await cluster.followers()
        number = cluster.number_of(await cluster.leader())

        async def client(replica: Replica, begin: int) -> None:
            for txid in range(begin, begin + 60):
                verdicts[txid] = await replica.submit(put(txid, 0, b"%d" % txid))
                await asyncio.sleep(0.01)

        begins = (first, first + 1000)
        clients = [
            asyncio.ensure_future(client(follower, begin)) for follower, begin in zip(followers, begins, strict=True)
        ]
        await asyncio.sleep(0.2)
        await cluster.crash(number, loss)
        await asyncio.gather(*clients)
        await cluster.start(number)
        last = await cluster.commit(first + 900)
        await cluster.agree(last.position)
        found = {event.txid: event.position for event in cluster.replicas[number].events.read(1)}
        for txid, verdict in verdicts.items():
            if verdict.committed:
                assert found[txid] == verdict.position
            elif verdict.outcome is Outcome.NOT_LEADER:
                assert txid not in found
            else:
                assert verdict.outcome is Outcome.UNKNOWN
        # Commits continued at the followers after the crash.
        assert all(verdicts[begin + 59].committed for begin in begins)
        return sum(verdict.committed for verdict in verdicts.values()), len(verdicts)

    async def work(cluster: Cluster) -> None:
        # Sometimes no proposal is in flight during the crash, which proves nothing, so retry.
        for attempt in range(6):
            committed, proposed = await lose_the_leader(cluster, 10_000 * (attempt + 1))
            assert committed > 20
            if committed < proposed:
                return
        pytest.fail("no crash met a proposal that was under way")

    three(work, unknown_after_seconds=2.0)


def test_follower_without_a_leader_rejects_immediately() -> None:
    async def work() -> None:
        cluster = Cluster()
        alone = await cluster.start(0)
        verdict = await asyncio.wait_for(alone.submit(put(1, 0, b"a")), 0.5)
        assert verdict.outcome is Outcome.NOT_LEADER
        await cluster.stop()

    run(work())


def test_leader_overload_is_reported_to_the_proposer() -> None:
    async def work(cluster: Cluster) -> None:
        follower = (await cluster.followers())[0]
        verdicts = await asyncio.gather(*(follower.submit(put(n, 0, b"%d" % n)) for n in range(1, 101)))
        outcomes = [verdict.outcome for verdict in verdicts]
        assert set(outcomes) == {Outcome.COMMITTED, Outcome.OVERLOADED}
        assert outcomes.count(Outcome.COMMITTED) >= 10
        found = {event.txid for event in (await cluster.leader()).events.read(1)}
        assert found == {n for n in range(1, 101) if outcomes[n - 1] is Outcome.COMMITTED}

    async def main() -> None:
        cluster = Cluster()
        for number in range(3):
            await cluster.start(number)
        leader = await cluster.leader()
        # Shorten only the leader's queue, so that the rejections do not come from the proposer's own limit.
        object.__setattr__(leader.settings, "waiting_proposals_max", 10)
        await work(cluster)
        await cluster.stop()

    run(main())


def hold(replica: Replica, kind: type) -> asyncio.Queue[Callable[[], None]]:
    """Delay the messages of a kind that reach a replica, and return the functions that deliver them."""
    deliver, held = replica.transport.on_side_message, asyncio.Queue[Callable[[], None]]()
    replica.transport.on_side_message = lambda name, message: (
        held.put_nowait(partial(deliver, name, message)) if isinstance(message, kind) else deliver(name, message)
    )
    return held


def test_a_proposal_that_is_lost_on_its_way_is_rejected_while_the_leader_stays() -> None:
    async def work(cluster: Cluster) -> None:
        follower, leader = (await cluster.followers())[0], await cluster.leader()
        deliver, frames = leader.transport.on_side_message, hold(leader, Forward)
        lost = asyncio.ensure_future(follower.submit(put(1, 0, b"lost")))
        await frames.get()
        leader.transport.on_side_message = deliver

        assert "lost with a connection" in (await lost).reason
        assert (await lost).outcome is Outcome.NOT_LEADER
        assert (await follower.submit(put(1, 0, b"lost"))).position == 1

    three(work)


def test_only_a_skipped_frame_of_the_present_process_is_lost() -> None:
    arrivals = Arrivals(term=1)
    for number in (1, 2, 5, 7):
        arrivals.note(number)
    assert [number for number in range(1, 10) if arrivals.is_lost(number)] == [3, 4, 6]

    arrivals.note(2)  # The follower has restarted, and its first frame is lost.
    assert [number for number in range(1, 10) if arrivals.is_lost(number)] == [1]


@pytest.mark.parametrize("item", ["proposal", "fragment"])
def test_a_former_leaders_refusal_does_not_answer_the_retry(item: str) -> None:
    async def work(cluster: Cluster) -> None:
        follower, successor = await cluster.followers()
        former = await cluster.leader()
        attempts, retries, refusals = hold(former, Forward), hold(successor, Forward), hold(follower, Refusal)
        verdicts, proposal = asyncio.Queue[Verdict](), put(1, 0, b"key")
        if item == "proposal":
            follower.propose(proposal, verdicts.put_nowait)
        else:
            await follower.proposer.enqueue_fragment(Fragment(1, 0, 0, 0, 1, 1, [], b"x", []), verdicts.put_nowait)
        deliver_attempt = await attempts.get()
        former.members.transfer(successor.settings.name)
        assert (await verdicts.get()).outcome is Outcome.NOT_LEADER
        follower.propose(proposal, verdicts.put_nowait)
        deliver_retry = await retries.get()
        deliver_attempt()
        (await refusals.get())()
        deliver_retry()
        await cluster.agree(1)
        assert (await verdicts.get()).committed

    three(work, election_seconds_min=2.0, election_seconds_max=2.5)


def test_a_fragment_that_is_refused_during_commit_gives_its_reason() -> None:
    async def work(cluster: Cluster) -> None:
        follower, leader = (await cluster.followers())[0], await cluster.leader()
        frames, large = hold(leader, Forward), follower.begin_large(1, 0)
        assert await large.add([(PREFIX + b"key", b"x", 0)])
        deliver_fragment = await frames.get()
        verdict = asyncio.ensure_future(large.commit(Proposal(1, 0)))
        await asyncio.sleep(0)
        deliver_fragment()
        leader.queue.refuse(Verdict(Outcome.DISK_FULL))
        assert (await verdict).outcome is Outcome.DISK_FULL
        assert follower.forwarder.fragment_bytes == 0

    three(work, election_seconds_min=2.0, election_seconds_max=2.5)


@pytest.mark.parametrize("lost", ["first fragment", "later fragment", "proposal"])
def test_a_large_transaction_repeats_what_is_lost_with_its_leader(lost: str) -> None:
    async def work(cluster: Cluster) -> None:
        follower, successor = await cluster.followers()
        former, large = await cluster.leader(), follower.begin_large(1, 0)
        chunks: list[list[Write]] = [[(PREFIX + b"%d" % number, b"x", 0)] for number in range(3)]
        arrived_count = {"first fragment": 0, "later fragment": 1, "proposal": 3}[lost]
        for chunk in chunks[:arrived_count]:
            assert await large.add(chunk)
        assert (await follower.submit(put(2, 0, b"after the fragments"))).committed

        frames = hold(former, Forward)
        verdict = asyncio.ensure_future(large.run(Proposal(1, 0), chunks[arrived_count:]))
        await frames.get()
        former.members.transfer(successor.settings.name)

        assert (await verdict).committed
        await cluster.agree(2)
        assert all(len(view.rows) == 4 for view in cluster.views.values())
        assert not follower.forwarder.fragment_bytes
        assert not len(follower.machine.staging)

    three(work, election_seconds_min=2.0, election_seconds_max=2.5)


@pytest.mark.parametrize("is_heard", [True, False])
def test_a_large_transaction_fails_only_if_its_fragments_keep_getting_lost(is_heard: bool) -> None:
    async def work(cluster: Cluster) -> None:
        follower, leader = (await cluster.followers())[0], await cluster.leader()
        if not is_heard:
            hold(leader, Forward)
        large = follower.begin_large(1, 0)
        assert await large.add([(PREFIX + b"key", b"x", 0)])
        follower.forwarder.expire(asyncio.get_running_loop().time() + 1)
        assert (await large.commit(Proposal(1, 0))).outcome is (Outcome.COMMITTED if is_heard else Outcome.NOT_LEADER)

    three(work, election_seconds_min=2.0, election_seconds_max=2.5, unknown_after_seconds=10.0 if is_heard else 0.3)


# ---- the forwarder in isolation ----


class Sent:
    """A forwarder whose outgoing messages are collected in a list."""

    def __init__(self, **options: object) -> None:
        self.frames: list[tuple[str, SideMessage]] = []
        self.works = True
        self.leader: str | None = "node-1"
        settings = ReplicaSettings(**options)  # type: ignore[arg-type]
        self.term = 4
        self.forwarder = Forwarder(
            asyncio.get_running_loop(), settings, self.post, leader=lambda: self.leader, term=lambda: self.term
        )

    def post(self, name: str, message: SideMessage) -> bool:
        if self.works:
            self.frames.append((name, message))
        return self.works


def collect(into: list[Verdict]) -> Callable[[Verdict], None]:
    return into.append


def test_proposals_of_one_loop_iteration_share_frames_of_bounded_size() -> None:
    async def work() -> None:
        sent = Sent()
        answers: list[Verdict] = []
        for txid in range(3000):
            sent.forwarder.propose(txid, b"x" * 100, collect(answers))
        assert sent.frames == []
        await asyncio.sleep(0)
        counts = [len(message.parcels) for _, message in sent.frames if isinstance(message, Forward)]
        assert sum(counts) == 3000
        assert max(counts) <= 1024
        sent.forwarder.propose(9000, b"x" * 700_000, collect(answers))
        sent.forwarder.propose(9001, b"x" * 700_000, collect(answers))
        await asyncio.sleep(0)
        assert [len(message.parcels) for _, message in sent.frames[-2:] if isinstance(message, Forward)] == [1, 1]
        assert answers == []

    run(work())


def test_an_entry_that_cannot_be_sent_does_not_refuse_the_proposal_before_it() -> None:
    async def work() -> None:
        sent = Sent()
        sent.forwarder.propose(1, b"x", collect([]))
        await asyncio.sleep(0)
        sent.works = False
        sent.forwarder.send_entry(1, b"x")
        await asyncio.sleep(0)
        assert list(sent.forwarder.undecided) == [1]

    run(work())


def test_queue_limit_rejections_and_timeouts() -> None:
    async def work() -> None:
        began = asyncio.get_running_loop().time()
        sent = Sent(waiting_proposals_max=3)
        answers: list[Verdict] = []
        for txid in range(5):
            sent.forwarder.propose(txid, b"x", collect(answers))
        await asyncio.sleep(0)
        assert [verdict.outcome for verdict in answers] == [Outcome.OVERLOADED] * 2
        sent.forwarder.refuse([0, 77], Verdict(Outcome.NOT_LEADER))
        await asyncio.sleep(0)
        assert answers[2].outcome is Outcome.NOT_LEADER
        assert sent.forwarder.take(1) == [answers.append]
        sent.forwarder.expire(began)
        await asyncio.sleep(0)
        assert len(answers) == 3
        sent.forwarder.expire(asyncio.get_running_loop().time() + 1)
        await asyncio.sleep(0)
        assert answers[3].outcome is Outcome.UNKNOWN
        assert sent.forwarder.undecided == {}
        # A proposal that could not be sent was certainly not ordered.
        sent.works = False
        sent.forwarder.propose(8, b"x", collect(answers))
        await asyncio.sleep(0.01)
        assert answers[4].outcome is Outcome.NOT_LEADER
        # A transaction proposed twice is sent once, and both callbacks are answered.
        sent.works = True
        for _ in range(2):
            sent.forwarder.propose(9, b"x", collect(answers))
        assert len(sent.forwarder.take(9)) == 2

    run(work())


def test_entry_of_a_later_term_resolves_proposals_sent_earlier() -> None:
    async def work() -> None:
        sent = Sent()
        answers: list[Verdict] = []
        sent.forwarder.propose(1, b"x", collect(answers))
        await asyncio.sleep(0)
        assert sent.frames[0][1].term == 4  # type: ignore[union-attr]
        sent.forwarder.propose(2, b"x", collect(answers))  # not sent yet
        sent.forwarder.term_began(4)
        sent.forwarder.term_began(5)
        sent.term = 5
        await asyncio.sleep(0.01)
        assert [verdict.outcome for verdict in answers] == [Outcome.NOT_LEADER]
        assert list(sent.forwarder.undecided) == [2]
        assert sent.frames[1][1].term == 5  # type: ignore[union-attr]

    run(work())


@pytest.mark.parametrize("has_come", [True, False])
def test_new_term_does_not_resolve_a_proposal_sent_in_that_term(has_come: bool) -> None:
    """Check a proposal whose fragments were sent in an earlier term; a reelected leader may still order it."""

    async def work() -> None:
        sent = Sent()
        answers: list[Verdict] = []
        refusals: list[Verdict] = []
        fragment = Fragment(1, 0, 0, 0, 1, 1, [], b"x", [])
        sent.forwarder.send_fragment(fragment, b"x", collect(refusals))
        await asyncio.sleep(0)
        if has_come:
            sent.forwarder.fragment_applied(fragment)
        sent.term = 5
        sent.forwarder.propose(1, b"x", collect(answers))
        await asyncio.sleep(0)
        sent.forwarder.term_began(5)
        await asyncio.sleep(0.01)
        assert answers == refusals == []
        assert sent.forwarder.take(1) == [answers.append]

    run(work())


def test_fragments_lost_by_an_earlier_leader_are_abandoned() -> None:
    async def work() -> None:
        sent = Sent()
        refusals: list[Verdict] = []
        for txid in (1, 2):
            sent.forwarder.send_fragment(Fragment(txid, 0, 0, 0, 1, 1, [], b"x", []), b"x", collect(refusals))
        await asyncio.sleep(0)
        sent.forwarder.fragment_applied(Fragment(2, 0, 0, 0, 1, 1, [], b"x", []))
        sent.forwarder.term_began(5)
        await asyncio.sleep(0.01)
        assert [verdict.outcome for verdict in refusals] == [Outcome.NOT_LEADER]
        assert sent.forwarder.fragment_bytes == 0

    run(work())


def test_leader_rejects_malformed_forwarded_data() -> None:
    proposal = put(5, 0, b"a")
    assert unpack(5, True, encode_proposal(proposal)) == proposal
    for txid, is_proposal, data in [
        (6, True, encode_proposal(proposal)),
        (5, True, b"\xff"),
        (5, False, b""),
        (5, False, b"\x01"),
        (5, False, b"\x13\x01\x91"),
        (5, False, b"\x10\x01\xff"),
        (5, False, encode_proposal(proposal)),
    ]:
        with pytest.raises(ValueError, match="."):
            unpack(txid, is_proposal, data)


def test_proposal_forwarded_for_an_earlier_term_is_not_ordered_in_a_later_one() -> None:
    """Check a deposed and reelected leader that still has the proposal queued (simulation seed 161)."""

    async def work(cluster: Cluster) -> None:
        await cluster.followers()
        leader = await cluster.leader()
        await cluster.commit(1)
        verdicts: list[Verdict] = []
        proposal = put(2, 0, b"late")
        waiting = Waiting(encode_proposal(proposal), proposal, verdicts.append, "node-9")
        leader.queue.add(waiting)
        leader.queue.term -= 1  # as if the queue were from the previous term
        await cluster.commit(3)
        assert [verdict.outcome for verdict in verdicts] == [Outcome.NOT_LEADER]
        assert leader.queue.bytes_count == 0
        assert 2 not in {event.txid for event in leader.events.read(1)}

    three(work)
