"""Tests of catch-up through a feed, and of membership changes.

Goal: a member that lacks entries the others have compacted, or that starts with an empty disk, ends up with the same
event log, even if it crashes on the way. A feed with tampered records is rejected. Membership changes are safe and
happen one at a time.

Method: replicas over loopback with simulated disk crashes and forced log compaction.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import AsyncIterator, Callable, Sequence
from itertools import product
from random import Random
from typing import Any, cast

import pytest

from journal.adjudication.staging import Staging
from journal.channel import Endpoint
from journal.configuration import (
    REMOVED_MAX,
    Change,
    Configuration,
    Member,
    Peer,
    changed,
    configuration_of,
    decode_configuration,
    encode_configuration,
)
from journal.errors import CorruptData, MemberRemoved, NodeFatal
from journal.event import Event, Outcome, Proposal, Verdict
from journal.feeds import catch_up
from journal.feeds.base_transfer import BaseWanted
from journal.feeds.catch_up import CatchUp, CatchUpMarker, StillVoter, read_mark
from journal.feeds.remote_feed import FeedClient, FeedCut, FeedHeader, FeedRecords, FeedRefused
from journal.log.event_log import EventLog
from journal.log.event_segments import SegmentHeader
from journal.log.raft_log import RaftLog
from journal.log.snapshot import save_snapshot
from journal.log.timelines import Timelines
from journal.runtime.replica import Replica
from tests.journal.cluster import PREFIX, Cluster, put, reached, run, simulated, three
from tests.journal.remote.test_client import until
from tests.journal.simulated import Loss, SimulatedDisk
from tests.stopwatch import stopwatch

BIG = b"x" * 60_000


async def fill(cluster: Cluster, first: int, count: int) -> Verdict:
    """Commit `count` events of 60 kB at the leader and return the last verdict."""
    leader = await cluster.leader()
    for txid in range(first, first + count):
        verdict = await leader.submit(put(txid, 0, b"%d" % txid, value=BIG))
        assert verdict.committed, verdict
    return verdict


async def compact(cluster: Cluster) -> None:
    leader = await cluster.leader()
    for replica in cluster.replicas.values():
        await asyncio.wait_for(reached(replica, leader.frontier.position), 10)
        replica.events.write_behind()
        replica.events.fsync()
        save_snapshot(replica.environment.disk, "/j", replica.keeper.snapshot())
        replica.log.compact(replica.applier.index)
        assert replica.log.first_index > 5


async def change(leader: Replica, what: Change, member: Member) -> Verdict:
    future: asyncio.Future[Verdict] = asyncio.get_running_loop().create_future()
    leader.members.change(what, member, future.set_result)
    return await asyncio.wait_for(future, 10)


async def promote(leader: Replica, member: Member) -> None:
    """Promote a learner. The leader may hear that it has caught up only after the test has seen that."""
    verdict = await change(leader, Change.PROMOTE, member)
    while "has not caught up" in verdict.reason:  # pytest-timeout is the bound
        await asyncio.sleep(0.01)
        verdict = await change(leader, Change.PROMOTE, member)
    assert verdict.committed, verdict


def member_of(cluster: Cluster, number: int, **more: bool) -> Member:
    return Member(f"node-{number}", "127.0.0.1", cluster.ports[number], **more)


@pytest.mark.parametrize("loss", list(Loss))
def test_a_member_behind_the_compacted_log_catches_up_from_a_feed(loss: Loss) -> None:
    async def work(cluster: Cluster) -> None:
        follower = (await cluster.followers())[0]
        number = cluster.number_of(follower)
        await fill(cluster, 1, 5)
        await cluster.crash(number, loss)
        await fill(cluster, 6, 60)
        leader = await cluster.leader()
        large = await leader.propose_large(
            Proposal(900, 0), [[(PREFIX + b"L%05d" % each, b"y" * 100, 0) for each in range(20_000)]]
        )
        assert large.committed
        await compact(cluster)
        again = await cluster.start(number)
        await asyncio.wait_for(reached(again, 66), 20)
        last = await cluster.commit(1000)
        await cluster.agree(last.position)
        assert list(again.events.verify())[-1] == last.position
        view = cluster.views[number]
        assert view.position == last.position
        # The feed may have delivered the last event too, before the catch-up has ended.
        while read_mark(cluster.disks[number], "/j") is not CatchUpMarker.NONE:  # noqa: ASYNC110 - it has no event
            await asyncio.sleep(0.01)
        # The member adjudicates like the others: an old snapshot conflicts with a newer event.
        while not again.consensus.has_committed_in_term:
            if await transfer_to(cluster, again):
                break
        loser = await again.submit(put(1001, last.commit_ts - 1, b"1000", kind=1))
        assert (loser.outcome, loser.winner) == (Outcome.CONFLICT, 1000)
        # The member can also restart from its new on-disk state.
        await cluster.crash(number, Loss.EVERYTHING)
        await cluster.start(number)
        last = await cluster.commit(1002)
        await cluster.agree(last.position)

    three(work, entry_bytes_max=128 << 10)


async def transfer_to(cluster: Cluster, replica: Replica) -> bool:
    leader = await cluster.leader()
    future: asyncio.Future[Verdict | None] = asyncio.get_running_loop().create_future()
    leader.members.transfer(replica.name, future.set_result)
    await future
    await asyncio.sleep(0.2)
    return replica.is_leader


def test_catching_up_survives_crashes_anywhere() -> None:
    async def work(cluster: Cluster) -> None:
        follower = (await cluster.followers())[0]
        number = cluster.number_of(follower)
        await fill(cluster, 1, 5)
        await cluster.crash(number, Loss.EVERYTHING)
        await fill(cluster, 6, 80)
        await compact(cluster)
        chance = Random(5)
        for round_number in range(12):
            # A disk operation fails at a random point and unsynced writes may be lost; then the node restarts.
            operation = ("synchronize", "write", "create", "rename", "synchronize_directory", "remove")[
                round_number % 6
            ]
            cluster.disks[number].fail(operation, errno.EIO, after=chance.randrange(0, 1 + round_number * 3))
            try:
                replica = await cluster.start(number)
                await asyncio.wait([replica.lifetime.failed], timeout=chance.random() * 0.5)
                await cluster.crash(number, chance.choice(list(Loss)))
            except (OSError, NodeFatal) as error:
                assert not isinstance(error, CorruptData), error
                cluster.disks[number].crash(chance, Loss.SOME)
            cluster.disks[number]._failures.clear()
        again = await cluster.start(number)
        await asyncio.wait_for(reached(again, 85), 20)
        last = await cluster.commit(1000)
        await cluster.agree(last.position)
        assert list(again.events.verify())[-1] == last.position

    three(work)


def test_joining_member_survives_a_crash_of_its_source_and_of_itself() -> None:
    """Check crashes in mid-feed, and that the leader is avoided as a source although its name sorts first."""

    async def work() -> None:
        cluster = Cluster(3, 4)
        for number in range(3):
            await cluster.start(number)
        await cluster.followers()
        assert (await cluster.leader()) is cluster.replicas[0] or await transfer_to(cluster, cluster.replicas[0])
        await fill(cluster, 1, 80)
        await compact(cluster)
        served: list[str] = []
        for replica in cluster.replicas.values():
            records = replica.events.records

            def noted(*given: Any, name: str = replica.name, walk: Any = records, **more: Any) -> Any:
                served.append(name)
                return walk(*given, **more)

            replica.events.records = noted  # type: ignore[method-assign]
        joining = await cluster.start(3, joining=True)
        await asyncio.wait_for(reached(joining, 10), 20)
        assert served.count("node-0") < 4 < served.count("node-1")
        assert "node-2" not in served
        await cluster.crash(1, Loss.SOME)
        assert joining.frontier.position < 50
        await asyncio.wait_for(reached(joining, joining.frontier.position + 10), 20)
        assert served.count("node-0") < 4 < served.count("node-2")
        assert joining.frontier.position < 80
        await cluster.crash(3, Loss.SOME)
        assert read_mark(cluster.disks[3], "/j") is CatchUpMarker.JOINING
        joining = await cluster.start(3, joining=True)
        await asyncio.wait_for(reached(joining, 80), 20)
        await cluster.start(1)
        leader = await cluster.leader()
        assert (await change(leader, Change.ADD, member_of(cluster, 3))).committed
        last = await cluster.commit(1000)
        await asyncio.wait_for(reached(joining, last.position), 10)
        await promote(leader, member_of(cluster, 3))
        last = await cluster.commit(1001)
        await cluster.agree(last.position)
        assert list(joining.events.verify())[-1] == last.position
        await cluster.stop()

    run(work())


def test_staged_fragments_are_not_lost_at_the_feed_cut() -> None:
    async def work(cluster: Cluster) -> None:
        follower = (await cluster.followers())[0]
        number = cluster.number_of(follower)
        await cluster.crash(number, Loss.NOTHING)
        await fill(cluster, 1, 40)
        leader = await cluster.leader()
        large = leader.begin_large(500, 0)
        await large.add([(PREFIX + b"L%05d" % each, b"y" * 100, 0) for each in range(5000)])
        await fill(cluster, 50, 40)
        for replica in cluster.replicas.values():
            staged = replica.machine.staging.oldest_index()
            assert staged is not None
            replica.log.compact(staged - 1)
        assert leader.log.first_index > 5
        again = await cluster.start(number)
        await asyncio.wait_for(reached(again, 80), 20)
        assert (await large.commit(Proposal(500, leader.frontier.commit_ts))).committed
        last = await cluster.commit(1000)
        await cluster.agree(last.position)
        assert sum(len(event.writes) for event in again.events.read(81)) == 5001

    three(work, entry_bytes_max=64 << 10, election_seconds_min=3.0, election_seconds_max=4.0)


@pytest.mark.parametrize("restarts", [False, True])
def test_the_feed_cut_does_not_divide_a_large_transaction_that_has_committed(restarts: bool) -> None:
    """Two large transactions overlap, and only the first has committed when a member catches up."""

    async def work(cluster: Cluster) -> None:
        number, other = map(cluster.number_of, await cluster.followers())
        await cluster.crash(number, Loss.NOTHING)
        await fill(cluster, 1, 40)
        leader = await cluster.leader()
        first, second = leader.begin_large(500, 0), leader.begin_large(501, 0)
        for large, letter in ((first, b"A"), (second, b"B")):
            await large.add([(PREFIX + letter + b"%05d" % each, b"y" * 100, 0) for each in range(2000)])
        assert (await first.commit(Proposal(500, leader.frontier.commit_ts))).committed
        await fill(cluster, 50, 5)
        await reached(cluster.replicas[other], 46)
        for replica in cluster.replicas.values():
            replica.events.write_behind()
            await replica.keeper.make_durable(replica.applier.index, replica.membership.configuration)
            replica.log.compact((replica.keeper._staged_from() or 0) - 1)
        assert leader.log.first_index > 5
        if restarts:  # the member that will serve the feed has to find the overlap in its Raft log
            await cluster.crash(other, Loss.NOTHING)
            await reached((await cluster.start(other)), (await cluster.commit(900)).position)
        again = await cluster.start(number)
        await cluster.agree((await cluster.commit(1000)).position)
        assert [event.txid for event in again.events.read(41) if not event.more][0] == 500

    # An election on a slow machine would end both transactions.
    three(work, entry_bytes_max=64 << 10, election_seconds_min=3.0, election_seconds_max=4.0)


# ---- membership ----


@pytest.mark.parametrize("compacted", [False, True])
def test_a_new_member_joins_is_promoted_and_the_old_one_removed(compacted: bool) -> None:
    async def work() -> None:
        cluster = Cluster(3, 4)
        for number in range(3):
            await cluster.start(number)
        await cluster.followers()
        await fill(cluster, 1, 40)
        await cluster.agree(40)
        if compacted:
            await compact(cluster)
        leader = await cluster.leader()
        joining = await cluster.start(3, joining=True)
        await asyncio.wait_for(reached(joining, 40), 20)
        assert not joining.is_leader
        early = await change(leader, Change.PROMOTE, member_of(cluster, 3))
        assert "has not caught up" in early.reason
        assert (await change(leader, Change.ADD, member_of(cluster, 3))).committed
        assert not leader.membership.configuration.member("node-3").voter  # type: ignore[union-attr]
        await cluster.commit(100)
        await asyncio.wait_for(reached(joining, 41), 5)
        await promote(leader, member_of(cluster, 3))
        assert leader.membership.configuration.voters == ["node-0", "node-1", "node-2", "node-3"]
        refused = await change(leader, Change.REMOVE, member_of(cluster, cluster.number_of(leader)))
        assert "transfer the leadership" in refused.reason
        leaving = next(number for number in range(3) if cluster.replicas[number] is not leader)
        removed = cluster.replicas.pop(leaving)
        assert (await change(leader, Change.REMOVE, member_of(cluster, leaving))).committed
        assert isinstance(await asyncio.wait_for(asyncio.shield(removed.lifetime.failed), 5), MemberRemoved)
        last = await cluster.commit(101)
        await cluster.agree(last.position)
        # The new member counts toward the quorum: with an old member down, it completes the majority.
        down = next(number for number in cluster.replicas if number < 3 and cluster.replicas[number] is not leader)
        await cluster.crash(down, Loss.EVERYTHING)
        last = await cluster.commit(102)
        await cluster.start(down)
        await cluster.agree(last.position)
        # Every member keeps the configuration across a restart, regardless of the peers it is started with.
        for number in list(cluster.replicas):
            await cluster.crash(number, Loss.SOME)
            await cluster.start(number)
        last = await cluster.commit(103)
        await cluster.agree(last.position)
        names = [sorted(replica.membership.configuration.voters) for replica in cluster.replicas.values()]
        assert names == [sorted({f"node-{number}" for number in range(4)} - {f"node-{leaving}"})] * 3
        await cluster.stop()

    run(work())


def test_from_one_voter_to_three() -> None:
    async def work() -> None:
        cluster = Cluster(1, 3)
        first = await cluster.start(0)
        await fill(cluster, 1, 10)
        for number in (1, 2):
            joining = await cluster.start(number, joining=True)
            await asyncio.wait_for(reached(joining, 10), 10)
            assert (await change(first, Change.ADD, member_of(cluster, number))).committed
            await cluster.commit(100 + number)
            await asyncio.wait_for(reached(joining, first.frontier.position), 5)
            await promote(first, member_of(cluster, number))
        await cluster.crash(0, Loss.EVERYTHING)
        last = await cluster.commit(200)
        await cluster.start(0)
        await cluster.agree(last.position)
        await cluster.stop()

    run(work())


@pytest.mark.parametrize("loss", list(Loss))
def test_a_joining_member_that_stops_before_it_has_written_its_marker_still_joins(loss: Loss) -> None:
    async def work() -> None:
        cluster = Cluster(1, 2)
        await cluster.start(0)
        await fill(cluster, 1, 10)
        cluster.disks[1].fail("create", errno.ENOSPC, path="catching-up")
        with pytest.raises(NodeFatal, match="catching-up"):
            raise await (await cluster.start(1, joining=True)).lifetime.failed
        await cluster.crash(1, loss)

        joining = await cluster.start(1, joining=True)
        assert "node-1" not in joining.membership.configuration.voters  # It must not take itself for a founder.
        await reached(joining, 10)
        await cluster.stop()

    run(work())


def test_single_voter_with_a_learner_commits_right_after_its_fsync() -> None:
    async def work() -> None:
        # Timer ticks are 125 ms apart.
        cluster = Cluster(1, 2, heartbeat_seconds=0.5, election_seconds_min=2.0, election_seconds_max=2.5)
        first = await cluster.start(0)
        await fill(cluster, 1, 10)
        joining = await cluster.start(1, joining=True)
        await asyncio.wait_for(reached(joining, 10), 10)
        assert (await change(first, Change.ADD, member_of(cluster, 1))).committed
        await cluster.commit(100)
        took = []
        for txid in range(200, 208):
            elapsed = stopwatch()
            await cluster.commit(txid)
            took.append(elapsed())
        assert sorted(took)[4] < 0.05, took
        await cluster.stop()

    run(work())


def test_membership_changes_are_serialized_and_need_a_commit_in_the_term() -> None:
    async def work(cluster: Cluster) -> None:
        followers = await cluster.followers()
        leader = await cluster.leader()
        outsider = Member("node-9", "127.0.0.1", 1)
        assert "not the leader" in (await change(followers[0], Change.ADD, outsider)).reason
        first = leader.consensus._first_of_term
        leader.consensus._first_of_term = 1 << 40
        assert "has not committed" in (await change(leader, Change.ADD, outsider)).reason
        leader.consensus._first_of_term = first
        both = await asyncio.gather(
            change(leader, Change.ADD, outsider), change(leader, Change.ADD, Member("node-8", "127.0.0.1", 1))
        )
        assert sorted(verdict.committed for verdict in both) == [False, True]
        # An unreachable learner does not block commits.
        for txid in range(1, 50):
            assert (await leader.submit(put(txid, 0, b"%d" % txid))).committed
        assert (await change(leader, Change.REMOVE, outsider)).committed

    three(work)


def test_uncommitted_membership_change_is_reverted_with_its_entry() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.commit(1)
        leader = await cluster.leader()
        number = cluster.number_of(leader)
        cluster.partition(number)
        pending = asyncio.ensure_future(change(leader, Change.ADD, Member("node-9", "127.0.0.1", 1)))
        await asyncio.sleep(0.05)
        assert leader.membership.configuration.member("node-9") is not None
        del cluster.replicas[number]
        await asyncio.sleep(0.5)
        await cluster.commit(2)
        cluster.heal()
        cluster.replicas[number] = leader
        last = await cluster.commit(3)
        await cluster.agree(last.position)
        assert not (await pending).committed
        assert leader.membership.configuration.member("node-9") is None

    three(work)


def test_voter_that_lost_its_disk_cannot_rejoin_directly() -> None:
    async def work(cluster: Cluster) -> None:
        follower = (await cluster.followers())[0]
        number = cluster.number_of(follower)
        await cluster.commit(1)
        await cluster.crash(number, Loss.NOTHING)
        cluster.disks[number] = SimulatedDisk()
        again = await cluster.start(number, joining=True)
        error = await asyncio.wait_for(asyncio.shield(again.lifetime.failed), 10)
        assert "Its fleet replaces it" in str(error)
        # Following the advice in the error message works.
        del cluster.replicas[number]
        leader = await cluster.leader()
        assert (await change(leader, Change.REMOVE, member_of(cluster, number))).committed
        successor = await cluster.start(3, joining=True)
        await asyncio.wait_for(reached(successor, 1), 10)
        assert (await change(leader, Change.ADD, member_of(cluster, 3))).committed
        await cluster.commit(2)
        await asyncio.wait_for(reached(successor, 2), 10)
        await promote(leader, member_of(cluster, 3))
        await cluster.agree(2)

    three(work, total=4)


def test_fragments_of_a_lost_member_do_not_block_its_replacement(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.runtime.feeds.STALLED_SECONDS_MAX", 0.05)
    monkeypatch.setattr("journal.configuration.REMOVED_MAX", 0)  # only a successor of the same name has to wait

    async def work(cluster: Cluster) -> None:
        follower = (await cluster.followers())[0]
        number = cluster.number_of(follower)
        await cluster.commit(1)
        leader = await cluster.leader()
        assert await follower.begin_large(2, 0).add([(PREFIX + b"lost", b"x", 0)])
        await until(lambda: len(leader.machine.staging))
        await cluster.crash(number, Loss.NOTHING)
        assert (await change(await cluster.leader(), Change.REMOVE, member_of(cluster, number))).committed
        cluster.disks[number] = SimulatedDisk()
        again = await cluster.start(number, joining=True)
        await until(lambda: again.applier.index)
        assert (await change(await cluster.leader(), Change.ADD, member_of(cluster, number))).committed
        await cluster.agree((await cluster.commit(3)).position)
        assert not len(leader.machine.staging)

    three(work)


def test_configuration_keeps_the_newest_removed_names() -> None:
    def after(configuration: Configuration, change: Change, number: int) -> Configuration | str:
        return changed(configuration, change, Member(f"node-{number}", "h", 1), "a", (1, number))

    configuration = configuration_of([Member("a", "h", 1)])
    for number, change in product(range(REMOVED_MAX + 1), (Change.ADD, Change.PROMOTE, Change.REMOVE)):
        result = after(configuration, change, number)
        assert isinstance(result, Configuration)
        configuration = decode_configuration(encode_configuration(result))

    assert configuration.removed == tuple(f"node-{number}" for number in range(REMOVED_MAX, 0, -1))
    for change in Change:
        assert "node-1 has been removed" in str(after(configuration, change, 1))
    assert isinstance(after(configuration, Change.ADD, 0), Configuration)


def test_configuration_changes_and_encoding() -> None:
    one, two = Member("a", "h", 1), Member("b", "h", 2, False, True)
    configuration = configuration_of([two, one])
    assert (configuration.voters, [each.name for each in configuration.members if not each.voter]) == (["a"], ["b"])
    assert decode_configuration(encode_configuration(configuration)) == configuration
    promoted = changed(configuration, Change.PROMOTE, two, "a", (3, 4), 77)
    assert isinstance(promoted, Configuration)
    assert promoted.voters == ["a", "b"]
    assert promoted.member("b") == Member("b", "h", 2, True, True, directory=77)
    assert changed(configuration, Change.ADD, one, "a", (3, 4)) == "a is already a member"
    assert changed(configuration, Change.PROMOTE, one, "a", (3, 4)) == "a is already a voter"
    assert changed(configuration, Change.PROMOTE, Member("z", "h", 3), "a", (3, 4)) == "z is not a member"
    added = changed(promoted, Change.ADD, Member("c", "h", 3), "a", (3, 4))
    assert isinstance(added, Configuration)
    assert added.member("c") == Member("c", "h", 3, False, False, (3, 4))
    assert decode_configuration(encode_configuration(added)) == added
    before_additions_were_noted = b"\x13\x01\x91\x91\x95\xa1a\xa1h\x01\xc3\xc2"
    assert decode_configuration(before_additions_were_noted) == configuration_of([one])
    full = configuration_of(Member(f"n{n}", "h", n) for n in range(32))
    assert "already" in str(changed(full, Change.ADD, two, "a", (3, 4)))
    for damaged in (b"\x13\x09\x91\x90", b"\x13\x01\xff"):
        with pytest.raises(CorruptData):
            decode_configuration(damaged)


# ---- feeds ----


async def fetch(client: FeedClient, peer: Peer, position: int, log: EventLog) -> list[Event]:
    """Append a peer's feed from `position` on to `log`, which verifies it, and return the events."""
    events: list[Event] = []
    for message in [each async for each in client.open(peer, position)]:
        if isinstance(message, FeedRecords):
            for record in message.records:
                events += log.append_record(peer.name, *record)
    return events


def test_a_feed_resumes_at_any_member_across_failures() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.followers()
        seen: list[Event] = []
        copy = EventLog(SimulatedDisk(), "/copy", segment_bytes=64 << 10)
        client = FeedClient(Endpoint(simulated(SimulatedDisk()), "boreal", "storage-1", ""))
        peers = [cluster.peer(number) for number in range(3)]

        async def resume(number: int) -> None:
            await reached(cluster.replicas[number], leader.frontier.position)
            seen.extend(await fetch(client, peers[number], copy.position + 1, copy))

        leader = await cluster.leader()
        for txid in range(1, 30):
            await leader.submit(put(txid, 0, b"%d" % txid))
        large = await leader.propose_large(
            Proposal(900, 0), [[(PREFIX + b"L%05d" % each, b"y" * 100, 0) for each in range(20_000)]]
        )
        assert large.committed
        for number in range(3):
            if cluster.replicas[number] is not leader:
                await cluster.crash(number, Loss.EVERYTHING)
                await cluster.commit(1000 + number)
                await cluster.start(number)
                await resume(number)
        last = await cluster.commit(2000)
        await resume(0)
        original = [(event.position, event.part, event.hash) for event in leader.events.read(1)]
        assert [(event.position, event.part, event.hash) for event in seen] == original
        assert seen[-1].previous_hash == original[-2][2]

        # Start at a position that does not continue the log, then at positions that the member does not have.
        with pytest.raises(CorruptData):
            await fetch(client, peers[0], 12, EventLog(SimulatedDisk(), "/empty", segment_bytes=64 << 10))
        with pytest.raises(FeedRefused, match="not retained"):
            await fetch(client, peers[0], 0, copy)
        with pytest.raises(FeedRefused, match="is ahead"):
            await fetch(client, peers[0], last.position + 2, copy)

    three(work, entry_bytes_max=64 << 10)


def copy_of(records: list[tuple[int, int, bytes]], tamper: Callable[[list[tuple[int, int, bytes]]], None]) -> EventLog:
    changed_records = list(records)
    tamper(changed_records)
    log = EventLog(SimulatedDisk(), "/copy", segment_bytes=64 << 10)
    for kind, index, payload in changed_records:
        log.append_record("the feed of x", kind, index, payload)
    return log


def test_records_are_accepted_only_if_they_continue_the_hash_chain() -> None:
    async def work() -> None:
        replica = await Cluster(1).start(0, event_segment_bytes=64 << 10, entry_bytes_max=4 << 10)
        for txid in range(1, 8):
            await replica.submit(put(txid, 0, b"%d" % txid))
        await replica.propose_large(Proposal(8, 0), [[(PREFIX + b"L%d" % each, b"y" * 90, 0) for each in range(900)]])
        await replica.submit(put(9, 0, b"9"))
        records = [(record.kind, record.index, record.payload) for record, *_ in replica.events.records(1)]
        assert len(records) > 15
        same = copy_of(records, lambda each: None)
        assert (same.position, same.hash, same.commit_ts) == (9, replica.events.hash, replica.events.commit_ts)
        assert same.raft_index == replica.events.raft_index
        assert list(same.verify())[-1] == 9
        half = copy_of(records, lambda each: each.__delitem__(slice(10, None)))
        assert (half.position, half.open_part) == (7, 3)
        reopened = EventLog(half._disk, "/copy", segment_bytes=64 << 10)
        assert (reopened.position, reopened.open_part) == (7, 0)

        def flip(each: list[tuple[int, int, bytes]]) -> None:
            kind, index, payload = each[3]
            each[3] = (kind, index, payload[:-1] + bytes([payload[-1] ^ 1]))

        for tamper in (
            flip,
            lambda each: each.pop(3),
            lambda each: each.insert(3, each[2]),
            lambda each: each.pop(9),
            lambda each: each.__setitem__(3, (each[8][0], each[3][1], each[3][2])),
            lambda each: each.__setitem__(3, (2, each[3][1], b"")),
        ):
            with pytest.raises(CorruptData):
                copy_of(records, tamper)
        await replica.stop()

    run(work())


# ---- resetting the Raft log ----


@pytest.mark.parametrize("loss", list(Loss))
def test_raft_log_reset_is_atomic(loss: Loss) -> None:
    for after in range(12):
        for operation in ("create", "write", "synchronize", "synchronize_directory", "remove"):
            disk = SimulatedDisk()
            log = RaftLog(disk, "/r", segment_bytes=4 << 10)
            for index in range(1, 60):
                log.add(b"\x10" + b"x" * 200, index, 3)
            log.setCurrentTerm(7, "node-2")
            log.fsync()
            disk.fail(operation, errno.EIO, after=after)
            try:
                log.begin_after(1000, 6)
                disk._failures.clear()
                log.add(b"\x10next", 1001, 7)
                log.fsync()
                finished = True
            except NodeFatal, OSError:
                finished = False
            disk._failures.clear()
            disk.crash(Random(after), loss)
            again = RaftLog(disk, "/r", segment_bytes=4 << 10)
            assert (again.getCurrentTerm(), again.getVotedForNodeId()) == (7, "node-2")
            if finished:
                assert [again[n][1:] for n in range(len(again))] == [(1000, 6), (1001, 7)]
                again.add(b"\x10more", 1002, 7)
            elif again.last_index == 59:
                assert again.first_index == 1
            else:
                assert (again.first_index, again.last_index) == (1000, 1000)
                assert again.entry(1000)[2] == 6
            again.fsync()
            again.close()


class StaleFeed:
    """A fake feed client whose feeds end immediately.

    The feeds report the joining member as a voter until `current_after` feeds have been opened. `is_newest` says
    whether the peers have a leader that confirms their configuration.
    """

    def __init__(self, current_after: int, is_newest: bool = True) -> None:
        self.current_after = current_after
        self.is_newest = is_newest
        self.asked: list[str] = []
        self.position = self.open_part = self.raft_index = 0
        self.timelines = Timelines()
        self.beginning = SegmentHeader(1, 1, 1, 0, b"", 0, 0)

    @property
    def events(self) -> Any:
        return self

    def sources(self) -> list[Peer]:
        return [Peer("a", "", 1), Peer("b", "", 2)]

    def take_records(self, events: list[Event]) -> None:
        raise AssertionError(events)

    def end_if_restored(self) -> None:
        pass

    def require_room(self) -> None:
        raise AssertionError

    async def open(self, peer: Peer, *_: object, **options: object) -> AsyncIterator[object]:
        self.asked.append(peer.name)
        yield FeedHeader("", configuration_of([]))
        yield FeedCut(1, 1, 0, configuration_of([]), self.is_newest)

    async def continue_after(self, cut: object) -> None:
        if len(self.asked) < self.current_after:
            raise StillVoter("it has a vote")


@pytest.mark.parametrize("heard", [1, 2, 6, 7])
def test_joining_member_asks_several_peers_before_concluding_it_is_a_voter(
    heard: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(catch_up, "RETRY_SECONDS", 0.0)
    feed = StaleFeed(heard)
    catching = CatchUp(cast(FeedClient, feed), feed, lambda: True)
    if heard <= 6:
        asyncio.run(catching.run())
        assert feed.asked == ["a", "b", "a", "b", "a", "b"][:heard]
    else:
        with pytest.raises(NodeFatal, match="it has a vote"):
            asyncio.run(catching.run())
        assert len(feed.asked) == 6


def test_configuration_from_peers_without_a_leader_is_not_conclusive(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catch_up, "RETRY_SECONDS", 0.0)
    feed = StaleFeed(current_after=50, is_newest=False)
    asyncio.run(CatchUp(cast(FeedClient, feed), feed, lambda: True).run())
    assert len(feed.asked) == 50


def test_a_member_does_not_resume_before_the_floor_of_its_base_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catch_up, "RETRY_SECONDS", 0.0)
    feed = StaleFeed(current_after=0)
    feed.beginning.judged_through = 1
    asyncio.run(CatchUp(cast(FeedClient, feed), feed, lambda: len(feed.asked) < 5).run())
    assert len(feed.asked) == 5


class ReturningPeer(StaleFeed):
    """Peer a has neither the events nor a base snapshot. Peer b has only the events, and is unreachable at first."""

    base_wanted = BaseWanted.FILES

    async def open(self, peer: Peer, *_: object, **options: object) -> AsyncIterator[object]:
        self.asked.append(peer.name)
        if peer.name == "b" and len(self.asked) < 10:
            raise ConnectionRefusedError
        if peer.name == "a" or "base" in options:
            raise FeedRefused("not available", begins_later=peer.name == "a")
        yield FeedCut(1, 1, 0, configuration_of([]), True)

    async def take_base(self, peer: Peer, stream: AsyncIterator[object]) -> None:
        await anext(stream)


def test_events_are_requested_again_if_no_peer_has_a_base_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catch_up, "RETRY_SECONDS", 0.0)
    feed = ReturningPeer(current_after=0)
    asyncio.run(CatchUp(cast(FeedClient, feed), feed, lambda: len(feed.asked) < 100).run())
    assert len(feed.asked) < 20
    assert feed.asked[-1] == "b"


def test_member_reports_its_configuration_as_newest_only_with_a_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.agree((await cluster.commit(1)).position)
        assert all(each.feeds.cut().is_newest for each in cluster.replicas.values())
        for number in list(cluster.replicas):
            await cluster.crash(number, Loss.NOTHING)
        alone = await cluster.start(1)
        assert not alone.feeds.cut().is_newest
        await cluster.start(2)
        await cluster.agree((await cluster.commit(2)).position)
        assert alone.feeds.cut().is_newest
        # An open large transaction holds the feed cut back, in this case to before the removal.
        opened = alone.applier.index
        assert (await change(await cluster.leader(), Change.REMOVE, member_of(cluster, 0))).committed
        await cluster.agree((await cluster.commit(3)).position)
        assert alone.feeds.cut().is_newest
        with monkeypatch.context() as patch:
            patch.setattr(Staging, "replay_index", lambda _: opened)
            cut = alone.feeds.cut()
        assert cut.configuration.member("node-0") is not None
        assert not cut.is_newest

    three(work)


def test_a_member_with_another_conflict_window_gets_no_entries(caplog: pytest.LogCaptureFixture) -> None:
    async def work(cluster: Cluster) -> None:
        number = cluster.number_of((await cluster.followers())[0])
        await cluster.crash(number, Loss.NOTHING)
        position = (await cluster.commit(1)).position
        other = await cluster.start(number, window_us=1_000_000)
        while "has conflict_window_seconds 300, this node 1;" not in caplog.text:  # noqa: ASYNC110 - it has no event
            await asyncio.sleep(0.01)
        await cluster.commit(2)
        assert other.frontier.position < position

    three(work)


def test_conflicts_are_predicted_with_every_event_that_a_feed_has_delivered() -> None:
    """Otherwise a READ COMMITTED transaction would advance its snapshot past a change of its rows, and overwrite it."""

    async def work(cluster: Cluster) -> None:
        number = cluster.number_of((await cluster.followers())[0])
        snapshot = (await fill(cluster, 1, 5)).commit_ts
        await cluster.crash(number, Loss.NOTHING)
        await fill(cluster, 6, 60)
        chunks = [[(PREFIX + b"L%05d" % each, b"y" * 100, 0) for each in range(20_000)]]
        assert (await (await cluster.leader()).propose_large(Proposal(900, 0), chunks)).committed
        await compact(cluster)
        again = await cluster.start(number)
        outcomes = set()

        def predict(events: Sequence[Event]) -> None:
            if events[-1].position >= 6:
                verdict = again.adjudicator.predict_conflict(0, snapshot, {PREFIX + b"6": (b"", 1)}, {}, (), {})
                outcomes.add(verdict and verdict.outcome)

        again.subscribe(predict, again.frontier.position)
        await reached(again, 66)
        assert outcomes == {Outcome.CONFLICT}

    three(work, entry_bytes_max=128 << 10)


def test_a_catch_up_that_pauses_for_disk_space_publishes_each_part_once(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(cluster: Cluster) -> None:
        number = cluster.number_of((await cluster.followers())[0])
        await fill(cluster, 1, 5)
        await cluster.crash(number, Loss.NOTHING)
        await fill(cluster, 6, 60)
        chunks = [[(PREFIX + b"L%05d" % each, b"y" * 100, 0) for each in range(20_000)]]
        assert (await (await cluster.leader()).propose_large(Proposal(900, 0), chunks)).committed
        await compact(cluster)
        again = await cluster.start(number)
        after = again.frontier.position
        published: list[tuple[int, int]] = []

        def pause(events: Sequence[Event]) -> None:
            published.extend((event.position, event.part) for event in events)
            again.transport.is_paused = True
            asyncio.get_running_loop().call_soon(setattr, again.transport, "is_paused", False)

        again.subscribe(pause, after)
        await reached(again, 66)
        assert published == [(event.position, event.part) for event in again.events.read(after + 1)]

    monkeypatch.setattr(catch_up, "RETRY_SECONDS", 0.0)
    three(work, entry_bytes_max=128 << 10)
