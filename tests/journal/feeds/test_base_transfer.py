"""Tests of base snapshot transfer to a member that needs events which all other members have removed.

Goal: the member's event log starts where its source's does, with the same hash chain and LSNs, and its base snapshot
files equal the source's. A crash, a full or failing disk, the loss of the source and corrupted bytes only delay the
transfer.

Method: replicas over loopback with simulated disks. The test acts as the composition root: it provides the base
snapshot files and reinitializes the event log before a start.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import pytest

from journal.errors import BorealError, CorruptData, NodeFatal
from journal.feeds.base_transfer import (
    RECEIVED_FILES_NAME,
    RECEIVED_NAME,
    BasePiece,
    BaseReceived,
    BaseWanted,
    BaseWriter,
    read_base,
    read_received,
)
from journal.feeds.remote_feed import FeedClient, FeedRefused
from journal.log.event_log import EventLog
from journal.log.event_segments import begin_log
from journal.log.lookup import lsn_of
from journal.runtime.replica import Replica
from tests.journal.cluster import Cluster, put, reached, run
from tests.journal.feeds.test_catch_up import BIG, Change, change, compact, member_of, promote
from tests.journal.log.test_event_log import DIRECTORY, append, filled
from tests.journal.simulated import Loss, SimulatedDisk

FILES = {"000001.sst": Random(1).randbytes(900_000), "CURRENT": b"MANIFEST", "LOCK": b""}
OPTIONS: dict[str, Any] = {"window_us": 1000, "event_segment_bytes": 256 << 10, "base_directory": "/d"}


class Keeper:
    """A base snapshot provider that serves `FILES`."""

    has_tables = True

    def __init__(self, disk: SimulatedDisk) -> None:
        self.borrowers: set[str] = set()
        for name, content in FILES.items():
            disk.open(f"/base/{name}", create=True).write(content, 0)

    @asynccontextmanager
    async def lend(self, borrower: str) -> AsyncIterator[str]:
        self.borrowers.add(borrower)
        yield "/base"

    def end_loan(self, borrower: str) -> None:
        self.borrowers.discard(borrower)


def contents(disk: SimulatedDisk, directory: str) -> dict[str, bytes]:
    return {name: disk.open(f"{directory}/{name}").read(1 << 30, 0) for name in disk.names(directory)}


async def forgetful(cluster: Cluster) -> int:
    """Start three members, trim their event logs, and return the first position that all still retain."""
    for number in range(3):
        await cluster.start(number)
    leader = await cluster.leader()
    for txid in range(1, 61):
        assert (await leader.submit(put(txid, leader.frontier.commit_ts, b"%d" % txid, value=BIG))).committed
    await compact(cluster)
    for number, replica in cluster.replicas.items():
        removable = [
            place for place in replica.events.beginnings() if place.commit_ts <= replica.keeper.removable_through
        ]
        await replica.keeper.remove_events(removable[-1 - number % 2])
        if number not in cluster.witnesses:
            replica.feeds.server.base = Keeper(cluster.disks[number])
    return max(replica.events.first_position for replica in cluster.replicas.values())


def begin_with_received(disk: SimulatedDisk) -> bool:
    """Reinitialize the event log from a received base snapshot, as `deploy.server.data.view_consumer` does.

    Return False if no base snapshot has been received.
    """
    beginning = read_received(disk, "/d")
    if beginning is None:
        return False
    begin_log(disk, "/j/events", beginning)
    disk.remove(f"/d/{RECEIVED_NAME}")
    disk.fsync_directory("/d")
    return True


async def is_like_the_others(cluster: Cluster, replica: Replica) -> None:
    last = await cluster.commit(5000)
    leader = await cluster.leader()
    assert (await change(leader, Change.ADD, member_of(cluster, 3))).committed
    last = await cluster.commit(5001)
    await asyncio.wait_for(reached(replica, last.position), 30)
    assert list(replica.events.verify())[-1] == last.position
    await promote(leader, member_of(cluster, 3))
    first = max(replica.events.first_position, leader.events.first_position)
    for events in zip(replica.events.read(first), leader.events.read(first), strict=False):
        assert events[0].hash == events[1].hash
    assert lsn_of(replica.events, last.position) == lsn_of(leader.events, last.position)


@pytest.mark.parametrize("is_witness", [False, True])
def test_joining_member_receives_the_base_snapshot(is_witness: bool) -> None:
    async def work() -> None:
        cluster = Cluster(3, 4, **OPTIONS)
        cluster.witnesses |= {2, 3} if is_witness else {2}
        assert await forgetful(cluster) > 10
        joining = await cluster.start(3, joining=True)
        with pytest.raises(BaseReceived, match="from the base snapshot of"):
            raise await asyncio.wait_for(joining.lifetime.failed, 30)
        await cluster.crash(3, Loss.EVERYTHING)
        assert contents(cluster.disks[3], f"/d/{RECEIVED_FILES_NAME}") == ({} if is_witness else FILES)
        assert begin_with_received(cluster.disks[3])
        joining = await cluster.start(3, joining=True)
        await is_like_the_others(cluster, joining)
        await cluster.stop()

    run(work())


def test_a_member_joins_although_all_others_have_lost_an_old_event() -> None:
    async def work() -> None:
        cluster = Cluster(3, 4, **OPTIONS)
        for number in range(3):
            await cluster.start(number)
        leader = await cluster.leader()
        for txid in range(1, 61):
            assert (await leader.submit(put(txid, leader.frontier.commit_ts, b"%d" % txid, value=BIG))).committed
        await compact(cluster)
        for number, replica in cluster.replicas.items():
            cluster.disks[number].flip(replica.events.files.all[0].path, 1000)
            replica.feeds.server.base = Keeper(cluster.disks[number])

        joining = await cluster.start(3, joining=True)
        assert isinstance(await asyncio.wait_for(joining.lifetime.failed, 60), BaseReceived)
        await cluster.crash(3, Loss.EVERYTHING)
        assert begin_with_received(cluster.disks[3])
        await is_like_the_others(cluster, await cluster.start(3, joining=True))
        await cluster.stop()

    run(work())


def test_a_loan_ends_when_its_borrower_has_fetched_the_events() -> None:
    async def work() -> None:
        cluster = Cluster(3, **OPTIONS)
        await forgetful(cluster)
        source, borrower, other = cluster.replicas.values()
        assert isinstance(keeper := source.feeds.server.base, Keeper)
        (peer,) = [each for each in other.transport.peers if each.name == source.name]
        for reader, wanted, borrowers in (
            (borrower, BaseWanted.FILES, {borrower.name}),
            (other, BaseWanted.NOTHING, {borrower.name}),
            (borrower, BaseWanted.NOTHING, set()),
        ):
            stream = FeedClient(reader.feeds.endpoint).open(peer, source.events.first_position, base=wanted)
            assert [message async for message in stream]
            await asyncio.sleep(1)
            assert keeper.borrowers == borrowers
        await cluster.stop()

    run(work())


def test_only_a_member_without_tables_gets_a_base_snapshot_without_tables() -> None:
    async def work() -> None:
        cluster = Cluster(3, **OPTIONS)
        await forgetful(cluster)
        source = cluster.replicas[0]
        assert isinstance(source.feeds.server.base, Keeper)
        source.feeds.server.base.has_tables = False
        client = FeedClient(cluster.replicas[1].feeds.endpoint)
        (peer,) = [each for each in cluster.replicas[1].transport.peers if each.name == source.settings.name]

        async def names(wanted: BaseWanted) -> set[str]:
            stream = client.open(peer, 1, base=wanted)
            return {message.name async for message in stream if isinstance(message, BasePiece)}

        with pytest.raises(FeedRefused, match="has no tables"):
            await names(BaseWanted.FILES)
        assert await names(BaseWanted.SYSTEM_FILES) == set(FILES)
        await cluster.stop()

    run(work())


@pytest.mark.release
@pytest.mark.long
def test_base_transfer_survives_disk_failures_and_crashes() -> None:
    async def work() -> None:
        cluster = Cluster(3, 4, **OPTIONS)
        await forgetful(cluster)
        chance, disk = Random(11), cluster.disks[3]
        operations = ("write", "synchronize", "create", "rename", "synchronize_directory", "remove")
        for number in range(12):
            code = chance.choice((errno.EIO, errno.ENOSPC))
            disk.fail(operations[number % 6], code, after=chance.randrange(1 + number * 2))
            try:
                begin_with_received(disk)
                replica = await cluster.start(3, joining=True)
                await asyncio.wait([replica.lifetime.failed], timeout=chance.random())
                await cluster.crash(3, chance.choice(list(Loss)))
            except (OSError, BorealError) as error:
                assert not isinstance(error, CorruptData), error
                disk.crash(chance, Loss.SOME)
            disk._failures.clear()
        while True:
            begin_with_received(disk)
            joining = await cluster.start(3, joining=True)
            await asyncio.wait([joining.lifetime.failed], timeout=3)
            if not joining.lifetime.failed.done():
                break
            error = joining.lifetime.failed.result()
            assert isinstance(error, BaseReceived), error
            assert contents(disk, f"/d/{RECEIVED_FILES_NAME}") == FILES
            await cluster.crash(3, Loss.EVERYTHING)
        await is_like_the_others(cluster, joining)
        await cluster.stop()

    run(work())


def test_log_reinitialization_survives_a_crash_at_any_point() -> None:
    source = SimulatedDisk()
    log = filled(source)
    log.remove_before(log.beginnings()[2])
    for loss in Loss:
        for operations in range(60):
            disk, chance = SimulatedDisk(), Random(operations)
            filled(disk).fsync()
            found: list[SimulatedDisk] = []
            disk.stop_after(operations, lambda: found.append(disk.after_crash(chance, loss)))  # noqa: B023 - called in this round
            begin_log(disk, DIRECTORY, log.beginning)
            survivor = found[0] if found else disk.after_crash(chance, loss)
            if found:
                begin_log(survivor, DIRECTORY, log.beginning)
            again = EventLog(survivor, DIRECTORY, segment_bytes=4096)
            assert (again.position, again.hash) == (log.first_position - 1, log.beginning.previous_hash)
            assert (again.first_lsn, again.retained_after) == (log.first_lsn, log.retained_after)
            append(again, 900, again.position + 1)
            list(again.verify())
            if not found:
                break
        assert operations > 5


def test_corrupt_or_incomplete_chunks_are_rejected() -> None:
    source, target = SimulatedDisk(), SimulatedDisk()
    Keeper(source)
    pieces = list(read_base(source, "/base"))
    assert len(pieces) > 8
    first = pieces[0]
    wrong = [
        [BasePiece("../lock", b"x", b"y")],
        [BasePiece("", b"x")],
        [first, BasePiece("CURRENT", b"")],
        [BasePiece(first.name, bytes(len(first.data))), *pieces[1:]],
        [first, *pieces[2:]],
        pieces[:3],
    ]
    for each in wrong:
        writer = BaseWriter(target, "/d/base.received")
        with pytest.raises(CorruptData):
            for piece in each:
                writer.write(piece)
            writer.finish()
        writer.close()
    writer = BaseWriter(target, "/d/base.received")
    for piece in pieces:
        writer.write(piece)
    writer.finish()
    target.crash(Random(1), Loss.EVERYTHING)
    assert contents(target, "/d/base.received") == FILES


def test_node_stops_without_a_base_directory() -> None:
    async def work() -> None:
        cluster = Cluster(3, 4, **{**OPTIONS, "base_directory": ""})
        await forgetful(cluster)
        joining = await cluster.start(3, joining=True)
        error = await asyncio.wait_for(joining.lifetime.failed, 30)
        assert isinstance(error, NodeFatal)
        assert "no directory is configured for a base snapshot" in str(error)
        await cluster.crash(3, Loss.EVERYTHING)
        await cluster.stop()

    run(work())
