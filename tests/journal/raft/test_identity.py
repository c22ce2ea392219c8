"""Tests of rejecting a member that was removed while it was down, or that returns with a different data directory.

Goal: in both cases the member stops with an error that says what to do, and does not disrupt the cluster. A peer with
an outdated configuration cannot make a member stop.

Method: the identity file on a simulated disk; and replicas over loopback, one of which is down while the membership
changes. `tests/simulation/test_removal.py` has more ways to miss a removal.
"""

from __future__ import annotations

import asyncio
import zlib
from random import Random
from typing import Any

import msgspec
import pytest

from journal.configuration import FOUNDER, Change, Member, Peer
from journal.errors import CorruptData, DirectoryLost, MemberRemoved
from journal.raft.identity import Identities
from journal.raft.transport import TurnedAway
from journal.runtime.replica import Replica
from tests.journal.cluster import Cluster, put, reached, run, three
from tests.journal.feeds.test_catch_up import change, member_of
from tests.journal.simulated import Loss, SimulatedDisk

SMALL_WINDOW: dict[str, Any] = {"peer_bytes_in_flight_max": 200_000}


@pytest.fixture
def unrecorded_removals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a name return, as it can under a leader of release 0.2.0, or once it has left the list of removed names."""
    monkeypatch.setattr("journal.configuration.REMOVED_MAX", 0)


def test_identities_are_remembered_until_they_are_forgotten() -> None:
    disk = SimulatedDisk()
    disk.make_directory("/j")
    first = Identities(disk, "/j", 10)
    assert first.refusal("a", 1, FOUNDER) == first.refusal("b", 2, FOUNDER) == ""
    disk.crash(Random(1), Loss.EVERYTHING)
    again = Identities(disk, "/j", 99)
    assert again.own == 10
    assert again.refusal("a", 1, FOUNDER) == ""
    for word in ("another data directory", "a has", "fleet replaces it"):
        assert word in again.refusal("a", 3, FOUNDER)
    again.forget_others(but=["b"])
    disk.crash(Random(1), Loss.EVERYTHING)
    third = Identities(disk, "/j", 99)
    assert third.refusal("a", 3, FOUNDER) == ""
    assert third.refusal("b", 3, FOUNDER) != ""


def test_later_added_member_supersedes_the_earlier_one() -> None:
    disk = SimulatedDisk()
    disk.make_directory("/j")
    known = Identities(disk, "/j", 10)
    assert known.refusal("a", 1, FOUNDER) == ""
    assert known.refusal("a", 2, FOUNDER) != ""
    assert known.refusal("a", 2, (1, 7)) == ""
    assert known.refusal("a", 2, FOUNDER) == ""  # it connected before learning of its addition
    disk.crash(Random(1), Loss.EVERYTHING)
    known = Identities(disk, "/j", 10)
    assert known.refusal("a", 1, FOUNDER) != ""
    assert known.refusal("a", 3, (1, 7)) != ""
    assert known.refusal("a", 3, (2, 5)) == ""
    assert known.refusal("a", 2, (1, 7)) != ""
    known.forget_others()
    assert known.refusal("a", 2, (1, 7)) == ""


def test_identity_file_without_addition_records_is_readable() -> None:
    disk = SimulatedDisk()
    disk.make_directory("/j")
    data = msgspec.msgpack.encode([10, {"a": 1}])
    file = disk.open("/j/identity", create=True)
    file.write(zlib.crc32(data).to_bytes(4, "little") + data, 0)
    file.close()
    known = Identities(disk, "/j", 99)
    assert known.own == 10
    assert known.refusal("a", 2, FOUNDER) != ""
    assert known.refusal("a", 2, (1, 7)) == ""


def test_corrupt_identity_file_is_detected() -> None:
    disk = SimulatedDisk()
    disk.make_directory("/j")
    Identities(disk, "/j", 10)
    file = disk.open("/j/identity")
    file.write(b"\xff", file.size() - 1)
    with pytest.raises(CorruptData, match="/j/identity"):
        Identities(disk, "/j", 11)


def test_member_removed_while_down_stops_on_return() -> None:
    async def work(cluster: Cluster) -> None:
        follower = (await cluster.followers())[0]
        number = cluster.number_of(follower)
        await cluster.commit(1)
        await cluster.crash(number, Loss.NOTHING)
        leader = await cluster.leader()
        assert (await change(leader, Change.REMOVE, member_of(cluster, number))).committed
        await cluster.commit(2)
        while number in {cluster.ports.index(peer.port) for peer in leader.transport.peers}:  # noqa: ASYNC110
            await asyncio.sleep(0.05)  # the leader keeps replicating to it for a while
        term = leader.report().term
        back = await cluster.start(number)
        error = await asyncio.wait_for(asyncio.shield(back.lifetime.failed), 5)
        assert isinstance(error, MemberRemoved)
        assert f"node-{number} was removed from the cluster, as node-" in str(error)
        del cluster.replicas[number]
        await cluster.commit(3)
        assert (leader.is_leader, leader.report().term) == (True, term)
        assert "needs a new name" in (await change(leader, Change.ADD, member_of(cluster, number))).reason

    three(work)


def known(replica: Replica, name: str) -> Member:
    member = replica.membership.configuration.member(name)
    assert member is not None
    return member


@pytest.mark.usefixtures("unrecorded_removals")
def test_configuration_in_the_log_identifies_a_voters_directory() -> None:
    """Check that a voter with an empty disk is rejected even by members that forgot its directory.

    A member that replays a removal forgets the removed member's directory. It must not then accept the next directory
    it sees as that of the voter, which may have lost its disk and the entries it acknowledged (simulation seed 11915).
    """

    async def work(cluster: Cluster) -> None:
        await cluster.commit(1)
        follower = (await cluster.followers())[0]
        number, leader = cluster.number_of(follower), await cluster.leader()
        await cluster.crash(number, Loss.NOTHING)
        cluster.disks[number] = SimulatedDisk()
        assert (await change(leader, Change.REMOVE, member_of(cluster, number))).committed
        assert (await change(leader, Change.ADD, member_of(cluster, number))).committed
        assert known(leader, follower.name).directory == 0
        voter = await cluster.start(number, joining=True)
        while not leader.consensus.is_caught_up(follower.name):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        del leader.transport._inbound_of[follower.name]
        refused = await change(leader, Change.PROMOTE, member_of(cluster, number))
        assert refused.reason == f"{follower.name} is not connected"
        await promote(cluster, leader, number)
        assert known(leader, follower.name).directory == voter.members.identities.own
        await cluster.agree((await cluster.commit(2)).position)
        await cluster.crash(number, Loss.NOTHING)
        cluster.disks[number] = SimulatedDisk()
        for other in cluster.replicas.values():
            other.members.identities.forget_others()
        empty = await cluster.start(number)
        error = await asyncio.wait_for(asyncio.shield(empty.lifetime.failed), 5)
        assert "another data directory" in str(error)
        assert all(
            follower.name not in other.members.identities._known.others
            for other in cluster.replicas.values()
            if other is not empty
        )
        del cluster.replicas[number]

    three(work)


async def promote(cluster: Cluster, leader: Replica, number: int) -> None:
    """Promote member `number`, retrying until it has caught up."""
    while not (await change(leader, Change.PROMOTE, member_of(cluster, number))).committed:  # noqa: ASYNC110
        await asyncio.sleep(0.05)


async def hand_over(cluster: Cluster, number: int) -> None:
    while (leader := await cluster.leader()).name != f"node-{number}":
        leader.members.transfer(f"node-{number}")
        await asyncio.sleep(0.05)


@pytest.mark.usefixtures("unrecorded_removals")
def test_returning_member_accepts_a_leader_that_was_replaced_meanwhile() -> None:
    """Check a member that knows the leader's old directory and can learn of the new one only from the leader."""

    async def work() -> None:
        cluster = Cluster(5)
        for number in range(5):
            await cluster.start(number)
        for number in range(5):  # every leader connects to all members
            await hand_over(cluster, number)
            await cluster.agree((await cluster.commit(number)).position)
        away = 0
        assert "node-1" in cluster.replicas[away].members.identities._known.others
        await cluster.crash(away, Loss.NOTHING)
        await cluster.crash(1, Loss.NOTHING)
        cluster.disks[1] = SimulatedDisk()
        leader = await cluster.leader()
        assert (await change(leader, Change.REMOVE, member_of(cluster, 1))).committed
        assert (await change(leader, Change.ADD, member_of(cluster, 1))).committed
        replaced = await cluster.start(1, joining=True)
        last = await cluster.commit(10)
        await asyncio.wait_for(reached(replaced, last.position), 10)
        await promote(cluster, leader, 1)
        await hand_over(cluster, 1)
        last = await cluster.commit(11)
        back = await cluster.start(away)
        await asyncio.wait_for(reached(back, last.position), 10)
        assert (await cluster.leader()).name == "node-1"
        await cluster.stop()

    run(work())


def test_returning_member_accepts_a_leader_that_was_added_meanwhile() -> None:
    """Check a member that receives messages only from the leader, which is not in its configuration."""

    async def work() -> None:
        cluster = Cluster(3, 4)
        for number in range(3):
            await cluster.start(number)
        await hand_over(cluster, 1)
        last = await cluster.commit(1)
        await cluster.agree(last.position)
        away = 0
        await cluster.crash(away, Loss.NOTHING)
        added = await cluster.start(3, joining=True)
        leader = await cluster.leader()
        assert (await change(leader, Change.ADD, member_of(cluster, 3))).committed
        last = await cluster.commit(2)
        await asyncio.wait_for(reached(added, last.position), 10)
        await promote(cluster, leader, 3)
        await hand_over(cluster, 3)
        assert known(added, "node-3").added[1] > cluster.founders
        back = await cluster.start(away)
        assert back.membership.configuration.member("node-3") is None
        last = await cluster.commit(3)
        await asyncio.wait_for(reached(back, last.position), 10)
        assert (await cluster.leader()).name == "node-3"
        async with asyncio.timeout(10):  # a feed may deliver events before the configuration entry
            while back.membership.configuration != added.membership.configuration:  # noqa: ASYNC110 - no event to wait for
                await asyncio.sleep(0.01)
        # Once its configuration is current, it rejects non-members.
        assert not back.transport.may_be_added(known(added, "node-3").added)
        await cluster.stop()

    run(work())


def test_non_member_peer_does_not_hold_back_log_compaction() -> None:
    """Check that the leader does not retain entries for a connected peer that is not a member."""

    async def work(cluster: Cluster) -> None:
        await cluster.agree((await cluster.commit(1)).position)
        leader = await cluster.leader()
        while leader.consensus.lowest_match() != leader.log.last_index:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        leader.transport._add(Peer("node-9", "127.0.0.1", 1))
        assert leader.consensus.lowest_match() == leader.log.last_index

    three(work)


def test_outdated_rejections_do_not_stop_a_member() -> None:
    """Check that only rejections by peers that are not behind count, and that only a recorded removal is final."""

    async def work(cluster: Cluster) -> None:
        last = await cluster.commit(1)
        await cluster.agree(last.position)
        replica = (await cluster.followers())[0]
        one, other = (each for each in ("node-0", "node-1", "node-2") if each != replica.name)
        for name in (one, other):
            replica.members.on_turned_away(name, TurnedAway(1, "old"))
            replica.members.on_turned_away(name, TurnedAway(1, "from before a restore", is_removed=True))
        assert replica.members.turned_away_by == []
        for name in (one, other):
            replica.members.on_turned_away(name, TurnedAway(1000, "new"))
        assert replica.members.turned_away_by == [one, other]
        await asyncio.sleep(0.1)
        assert not replica.lifetime.failed.done()

    three(work)


@pytest.mark.usefixtures("unrecorded_removals")
def test_founder_with_an_empty_directory_is_rejected() -> None:
    async def work(cluster: Cluster) -> None:
        follower = (await cluster.followers())[0]
        number = cluster.number_of(follower)
        await cluster.commit(1)
        await cluster.crash(number, Loss.NOTHING)
        cluster.disks[number] = SimulatedDisk()
        empty = await cluster.start(number)
        error = await asyncio.wait_for(asyncio.shield(empty.lifetime.failed), 5)
        assert type(error) is DirectoryLost
        assert f"node-{number} has another data directory" in str(error)
        del cluster.replicas[number]
        leader = await cluster.leader()
        assert leader.consensus.matched_index(f"node-{number}") is not None
        assert (await change(leader, Change.REMOVE, member_of(cluster, number))).committed
        assert (await change(leader, Change.ADD, member_of(cluster, number))).committed
        cluster.disks[number] = SimulatedDisk()
        joined = await cluster.start(number, joining=True)
        await asyncio.wait_for(reached(joined, 1), 10)
        await cluster.commit(2)
        await asyncio.wait_for(reached(joined, 2), 10)
        # From now on, all members accept the new directory.
        await cluster.crash(number, Loss.EVERYTHING)
        await cluster.start(number)
        await cluster.commit(3)
        await cluster.agree(3)

    three(work)


@pytest.mark.usefixtures("unrecorded_removals")
def test_immediately_readded_member_has_its_match_index_reset() -> None:
    """Check that the earlier acknowledgments of a removed and re-added member are discarded.

    The leader keeps replicating to a removed member for a while. If the member is added again in that time with an
    empty disk, its old acknowledgments must not count, or entries that are on only one disk would be committed.
    """

    async def work(cluster: Cluster) -> None:
        await cluster.commit(1)
        follower = (await cluster.followers())[0]
        number, leader = cluster.number_of(follower), await cluster.leader()
        for _ in range(100):
            if leader.consensus.matched_index(follower.name) == leader.log.last_index:
                break
            await asyncio.sleep(0.01)
        await cluster.crash(number, Loss.NOTHING)
        assert leader.consensus.matched_index(follower.name) == leader.log.last_index
        assert (await change(leader, Change.REMOVE, member_of(cluster, number))).committed
        assert follower.name in leader.membership._leaving
        added = asyncio.ensure_future(change(leader, Change.ADD, member_of(cluster, number)))
        while leader.membership.configuration.member(follower.name) is None:  # noqa: ASYNC110
            await asyncio.sleep(0)
        assert leader.consensus.matched_index(follower.name) == 0
        assert follower.name not in leader.transport.acknowledged
        assert (await added).committed
        refused = await change(leader, Change.PROMOTE, member_of(cluster, number))
        assert "has not caught up" in refused.reason

    three(work)


def test_directory_of_a_non_member_is_not_remembered() -> None:
    async def work(cluster: Cluster) -> None:
        leader = await cluster.leader()
        known = leader.members.identities._known.others.copy()
        assert leader.members.identity_refusal("node-9", 5, FOUNDER) == ""
        assert leader.members.identities._known.others == known
        assert leader.members.identity_refusal("node-9", 6, FOUNDER) == ""
        follower = (await cluster.followers())[0]
        assert "another data directory" in leader.members.identity_refusal(follower.name, 5, FOUNDER)

    three(work)


def test_caught_up_member_waiting_to_be_added_does_not_consider_itself_removed() -> None:
    async def work() -> None:
        cluster = Cluster(3, 4)
        for number in range(3):
            await cluster.start(number)
        last = await cluster.commit(1)
        await cluster.agree(last.position)  # else the feed may end early; a non-member gets nothing more
        waiting = await cluster.start(3, joining=True)
        await asyncio.wait_for(reached(waiting, last.position), 10)
        while waiting.consensus.abstains:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        newer = TurnedAway(waiting.applier.index + 10, "node-3 is not a member of the cluster")
        for number in range(3):
            waiting.members.on_turned_away(f"node-{number}", newer)
        await asyncio.sleep(0.05)
        assert not waiting.lifetime.failed.done()
        assert (await change(await cluster.leader(), Change.ADD, member_of(cluster, 3))).committed
        last = await cluster.commit(2)
        await asyncio.wait_for(reached(waiting, last.position), 10)
        await cluster.stop()

    run(work())


def test_rejections_from_before_its_addition_do_not_stop_a_new_member(monkeypatch: pytest.MonkeyPatch) -> None:
    """Deliver the rejections after the member has received the entry that adds it, and before it has applied it."""

    async def work() -> None:
        cluster = Cluster(3, 4)
        for number in range(3):
            await cluster.start(number)
        last = await cluster.commit(1)
        await cluster.agree(last.position)
        waiting = await cluster.start(3, joining=True)
        await asyncio.wait_for(reached(waiting, last.position), 10)
        while waiting.consensus.abstains:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        await cluster.commit(2)
        leader, refresh = await cluster.leader(), waiting.membership.refresh
        late, rejected_by = TurnedAway(leader.applier.index, "node-3 is not a member of the cluster"), set[str]()

        def refresh_and_reject() -> None:
            refresh()
            if waiting.membership.configuration.member("node-3"):
                for number in range(3):
                    waiting.members.on_turned_away(f"node-{number}", late)
                rejected_by.update(waiting.members.turned_away_by)

        monkeypatch.setattr(waiting.membership, "refresh", refresh_and_reject)
        assert (await change(leader, Change.ADD, member_of(cluster, 3))).committed
        while not rejected_by:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        assert waiting.lifetime.running
        last = await cluster.commit(3)
        await asyncio.wait_for(reached(waiting, last.position), 10)
        await cluster.stop()

    run(work())


async def write_backlog(leader: Replica) -> None:
    """Commit many times `SMALL_WINDOW`, so that a member applies earlier entries before it receives later ones."""
    for txid in range(100, 140):
        proposal = put(txid, leader.frontier.commit_ts, b"%d" % txid, value=Random(txid).randbytes(50_000))
        assert (await leader.submit(proposal)).committed


@pytest.mark.long
def test_new_member_replays_a_configuration_from_before_its_addition() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.agree((await cluster.commit(1)).position)
        waiting = await cluster.start(3, joining=True)
        await reached(waiting, 1)
        while waiting.consensus.abstains:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        leader = await cluster.leader()
        assert (await change(leader, Change.ADD, member_of(cluster, 4))).committed
        await write_backlog(leader)
        assert (await change(leader, Change.ADD, member_of(cluster, 3))).committed
        await reached(waiting, (await cluster.commit(2)).position)

    three(work, total=5, **SMALL_WINDOW)


@pytest.mark.long
@pytest.mark.usefixtures("unrecorded_removals")
def test_member_that_was_added_again_replays_its_removal() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.agree((await cluster.commit(1)).position)
        number = cluster.number_of((await cluster.followers())[0])
        await cluster.crash(number, Loss.NOTHING)
        leader = await cluster.leader()
        assert (await change(leader, Change.REMOVE, member_of(cluster, number))).committed
        await write_backlog(leader)
        assert (await change(leader, Change.ADD, member_of(cluster, number))).committed
        await reached(await cluster.start(number), (await cluster.commit(2)).position)

    three(work, **SMALL_WINDOW)
