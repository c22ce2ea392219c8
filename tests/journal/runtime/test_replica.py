"""End-to-end tests of the replica: proposing, adjudicating, publishing and recovering.

Goal: verdicts and events are correct and in order. No acknowledged commit is lost to a process crash, a power loss or a
full disk. Large transactions are atomic. Three replicas agree.

Method: real event loops with a simulated disk that crashes and fails, a real directory with a process that is killed,
and three voters over loopback.
"""

from __future__ import annotations

import asyncio
import errno
import os
import random
import signal
import subprocess
import sys
from pathlib import Path
from random import Random
from unittest.mock import Mock, patch

import pytest

from journal.adjudication.adjudicator import Adjudicator
from journal.environment import Environment
from journal.errors import BorealError, CorruptData
from journal.event import FIRST_TABLE, Event, LockStrength, Outcome, Proposal, Verdict, Write, WriteKind
from journal.log.event_log import EventLog
from journal.proposals.large_transaction import pack
from journal.runtime.host import real_environment
from journal.runtime.replica import Replica, ReplicaSettings, TransactionStatus
from storage.catalog.objects import CATALOG_STORAGE_ID, FIRST_USER_STORAGE_ID
from storage.encoding import keys
from storage.encoding.messages import NOTIFICATIONS_PREFIX
from tests.journal.cluster import PREFIX, SMALL, Cluster, View, put, reached, run, simulated, three
from tests.journal.remote.test_client import Recorder, until
from tests.journal.simulated import Loss, SimulatedDisk
from tests.tiers import FUZZ


async def started(environment: Environment, settings: ReplicaSettings = SMALL) -> tuple[Replica, View]:
    replica = Replica(environment, settings)
    view = View()
    await replica.start()
    view.position = replica.frontier.position
    replica.subscribe(view)
    return replica, view


def test_commit_conflict_and_order_of_callbacks() -> None:
    async def work() -> None:
        replica, view = await started(simulated(SimulatedDisk()))
        assert replica.is_leader
        assert replica.reads.has_lease
        assert replica.frontier == (0, 0)
        verdict = await replica.submit(put(1, 0, b"a"))
        assert (verdict.outcome, verdict.position) == (Outcome.COMMITTED, 1)
        assert replica.frontier == (1, verdict.commit_ts)
        seen: list[tuple[int, int]] = []
        for txid in (2, 3, 4):
            replica.propose(
                put(txid, verdict.commit_ts, b"a", kind=1),
                lambda v, txid=txid: seen.append((txid, view.position if v.committed else -v.winner)),
            )
        await asyncio.sleep(0.1)
        # The verdict arrives after the storage view has the event. The first proposal of the batch wins.
        assert seen == [(2, 2), (3, -2), (4, -2)]
        lock = Proposal(5, verdict.commit_ts, locks=[(PREFIX + b"a", int(LockStrength.KEY_SHARE))])
        assert (await replica.submit(lock)).committed
        assert await replica.resolve(2) is TransactionStatus.COMMITTED
        await replica.stop()
        assert not replica.lifetime.failed.done()
        assert (await replica.submit(put(9, 0, b"z"))).outcome is Outcome.NOT_LEADER

    run(work())


def test_the_only_member_answers_a_barrier_while_it_delivers_verdicts() -> None:
    async def work() -> None:
        replica, _ = await started(simulated(SimulatedDisk()))
        answers: list[Verdict | None] = []
        replica.propose(put(1, 0, b"a"), lambda _: replica.reads.barrier(answers.append))
        await asyncio.sleep(0.1)
        assert answers == [None]
        await replica.stop()

    run(work())


def test_nothing_commits_at_or_below_a_closed_timestamp() -> None:
    """Sample the closed timestamp in every event loop iteration while small and large proposals commit."""

    async def work() -> None:
        replica, _ = await started(simulated(SimulatedDisk()))
        events: list[Event] = []
        replica.subscribe(events.extend)
        answers: list[tuple[int, int]] = []
        verdicts: list[Verdict] = []
        decided = asyncio.Event()

        def decide(verdict: Verdict) -> None:
            verdicts.append(verdict)
            if len(verdicts) == 199:
                decided.set()

        for txid in range(1, 200):
            value = b"v" * (20_000 if txid % 40 == 0 else 10)
            replica.propose(put(txid, 0, b"%d" % txid, value=value), decide)
            for _ in range(txid % 4):
                await asyncio.sleep(0)
                closed_us = replica.reads.closed_now_us()
                assert closed_us is not None
                answers.append((closed_us, len(events)))
        await decided.wait()
        assert all(verdict.committed for verdict in verdicts)
        for closed_us, count in answers:
            assert all(event.commit_ts > closed_us for event in events[count:] if not event.part)
        idle = replica.reads.closed_now_us()
        assert idle is not None
        assert idle > events[-1].commit_ts
        later = replica.reads.closed_now_us()
        assert later is not None
        assert later > idle
        await replica.stop()
        assert replica.reads.closed_now_us() is None

    run(work())


@pytest.mark.parametrize("loss", list(Loss))
def test_acknowledged_commits_survive_crashes(loss: Loss) -> None:
    disk = SimulatedDisk()
    acknowledged: dict[int, int] = {}

    async def life(seed: int) -> None:
        nonlocal disk
        replica, _ = await started(simulated(disk, seed))
        assert list(replica.events.verify()) == list(range(1, replica.events.position + 1))
        found = {event.txid: event.position for event in replica.events.read(1)}
        for txid, position in acknowledged.items():
            assert found[txid] == position
        chance = Random(seed)
        for number in range(chance.randrange(5, 120)):
            txid = seed * 1000 + number

            def answer(verdict: Verdict, txid: int = txid) -> None:
                if verdict.committed:
                    acknowledged[txid] = verdict.position

            name = b"%d" % chance.randrange(50)
            replica.propose(put(txid, replica.frontier.commit_ts, name, value=b"x" * chance.randrange(800)), answer)
            if chance.random() < 0.3:
                await asyncio.sleep(0.001)
        replica.lifetime.running = False
        disk = disk.after_crash(chance, loss)  # A compaction that is due still runs, but on the old disk.

    for seed in range(1, 13):
        run(life(seed))
    assert len(acknowledged) > 100


def test_large_transaction_is_atomic_and_in_parts() -> None:
    disk = SimulatedDisk()

    async def work() -> None:
        replica, view = await started(simulated(disk))
        writes: list[Write] = [(PREFIX + b"%05d" % number, b"x" * 50, 0) for number in range(2000)]
        visible: list[int] = []
        replica.subscribe(lambda events: visible.append(replica.frontier.position))
        chunks = [writes[:1000], pack(writes[1000:1020]), pack(writes[1020:])]  # the last is too large for an entry
        verdict = await replica.propose_large(Proposal(1, 0), chunks)
        assert verdict.committed
        assert view.parts > 20
        assert set(visible) == {0}
        assert len(view.rows) == 2000
        # A proposal that is larger than an entry is split into fragments automatically.
        verdict = await replica.submit(Proposal(2, verdict.commit_ts, [(k, b"y" * 60, 1) for k, _, _ in writes]))
        assert verdict.committed
        assert view.rows[PREFIX + b"01999"] == b"y" * 60
        loser = await replica.submit(put(3, verdict.commit_ts - 1, b"01234", kind=1))
        assert (loser.outcome, loser.winner) == (Outcome.CONFLICT, 2)
        again = await replica.propose_large(Proposal(4, verdict.commit_ts - 1), [writes])
        assert (again.outcome, again.winner) == (Outcome.CONFLICT, 2)
        assert len(replica.machine.staging) == 0
        assert list(replica.events.verify())[-1] == 2
        await replica.stop()
        replica, _ = await started(simulated(disk))
        assert replica.frontier.position == 2
        assert sum(len(event.writes) for event in replica.events.read(1)) == 4000
        await replica.stop()

    run(work())


@pytest.mark.parametrize("has_other_subscriber", [False, True])
@pytest.mark.parametrize("is_staged", [False, True])
def test_entries_behind_a_large_event_are_applied_once_and_stay_in_flight_until_then(
    is_staged: bool, has_other_subscriber: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Check each way to publish the event. If its only subscriber has staged its rows, that takes a single step."""

    async def work() -> None:
        replica, view = Replica(simulated(SimulatedDisk()), SMALL), Recorder()
        await replica.start()
        replica.subscribe(view, 0, view if is_staged else None)
        if has_other_subscriber:
            replica.subscribe(View())
        large = replica.begin_large(1, 0)
        assert await large.add([(PREFIX + b"%05d" % number, b"x" * 50, 0) for number in range(200)])
        assert (await replica.submit(put(2, 0, b"a"))).committed
        await until(lambda: not is_staged or len(view.staged.get(1, ())) == 200)
        applier, first = replica.applier, replica.applier.index + 1
        applier.is_suspended = True
        commits = [asyncio.ensure_future(large.commit(Proposal(1, 0)))]
        await until(lambda: replica.log.durable_index == first)
        commits.append(asyncio.ensure_future(replica.submit(put(3, 0, b"b"))))
        await until(lambda: replica.log.durable_index == first + 1)
        for index in range(first, first + 3):
            applier.in_flight.add(index, [])
        entries, apply = [*applier.in_flight.entries], Mock(wraps=applier._apply_entry)
        monkeypatch.setattr(applier, "_apply_entry", apply)
        applier.is_suspended = False
        applier.apply()
        timestamps = [verdict.commit_ts for verdict in await asyncio.gather(*commits)]
        assert [entry.snapshot for entry in entries] == [*timestamps, None]
        assert [call.args[0] for call in apply.call_args_list] == [first, first + 1]
        await replica.stop()

    run(work())


def test_bulk_transactions_are_judged_by_their_keys_in_the_catalog() -> None:
    """Check transactions that each create and fill a table, as pg_restore's workers do.

    A transaction that writes very many catalog keys is adjudicated against the whole catalog.
    """
    settings = ReplicaSettings(directory="/j", entry_bytes_max=4 << 10, bulk_keys_max=100)
    catalog = keys.prefix(CATALOG_STORAGE_ID, 0)
    assert keys.prefix(FIRST_USER_STORAGE_ID, 0).startswith(FIRST_TABLE)

    def load(table: int, *names: bytes) -> list[list[Write]]:
        rows = [keys.prefix(table, 0) + b"%05d" % number for number in range(500)]
        return [[(key, b"v", 0) for key in (*[catalog + name for name in names], *rows)]]

    def define(txid: int, snapshot: int, name: bytes) -> Proposal:
        return Proposal(txid, snapshot, [(catalog + name, b"v", 0)])

    async def work() -> None:
        replica, _ = await started(simulated(SimulatedDisk()), settings)
        assert (await replica.submit(define(1, 0, b"a"))).committed
        assert (await replica.submit(Proposal(2, 0, [], [(catalog + b"s", int(LockStrength.KEY_SHARE))]))).committed
        assert (await replica.propose_large(Proposal(3, 0), load(2000, b"a"))).winner == 1
        assert (await replica.propose_large(Proposal(4, 0), load(2000, b"s"))).winner == 2
        assert (await replica.propose_large(Proposal(5, 0), load(2000, b"b"))).committed
        assert (await replica.propose_large(Proposal(6, 0), load(2001, b"c"))).committed
        assert (await replica.propose_large(Proposal(7, 0), load(2002, b"c"))).winner == 6
        assert (await replica.submit(define(8, 0, b"b"))).winner == 5
        last = await replica.submit(define(9, 0, b"d"))
        assert last.committed
        many = [b"many%d" % number for number in range(300)]
        assert not (await replica.propose_large(Proposal(10, 0), load(2003, *many))).committed
        assert (await replica.propose_large(Proposal(11, last.commit_ts), load(2003, *many))).committed
        assert (await replica.propose_large(Proposal(12, last.commit_ts), load(2004, b"many7"))).winner == 11
        await replica.stop()

    run(work())


def test_large_transaction_above_the_key_bound_is_judged_by_relation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.proposals.large_transaction.HASHES_MAX", 499)
    settings = ReplicaSettings(directory="/j", entry_bytes_max=4 << 10, bulk_keys_max=100)

    async def work() -> None:
        replica, _ = await started(simulated(SimulatedDisk()), settings)
        writes: list[Write] = [(PREFIX + b"%05d" % number, b"", 0) for number in range(500)]
        first = await replica.submit(put(1, 0, b"zzz"))
        assert (await replica.propose_large(Proposal(2, 0), [writes])).winner == 1
        bulk = await replica.propose_large(Proposal(3, first.commit_ts), [writes])
        assert bulk.committed
        assert (await replica.submit(put(4, first.commit_ts, b"not among them"))).winner == 3
        assert (await replica.submit(put(5, bulk.commit_ts, b"not among them"))).committed
        relations = [event.relations for event in replica.events.read(2) if event.position == 2 and event.part == 0]
        assert relations == [[(PREFIX[:4], int(LockStrength.EXCLUSIVE))]]
        await replica.stop()

    run(work())


def test_bulk_transactions_conflict_exactly_as_small_ones_do_also_after_a_restart() -> None:
    settings, chance = ReplicaSettings(directory="/j", entry_bytes_max=1 << 10, bulk_keys_max=100), Random(1)
    kinds = [WriteKind.UPDATE, WriteKind.DELETE, WriteKind.ENTRY_PUT, *LockStrength]

    async def work() -> None:
        disk, by_key, seen = SimulatedDisk(), Adjudicator(), set()
        replica, _ = await started(simulated(disk), settings)
        snapshots, sizes = [0], {}
        for txid in range(1, 301):
            if txid % 20 == 0:
                await replica.stop()
                replica, _ = await started(simulated(disk), settings)
            size = sizes[txid] = chance.choice([1, 70, 150])
            writes: list[Write] = [(PREFIX + b"own %d %d" % (txid, number), b"v", 0) for number in range(size)]
            shared, read, kind = *[PREFIX + bytes([chance.randrange(3)]) for _ in "12"], chance.choice(kinds)
            locks = [(shared, int(kind))] if isinstance(kind, LockStrength) else []
            writes += [] if locks else [(shared, b"v", int(kind))]
            locks += [(PREFIX[:4], int(LockStrength.SHARE))] * (txid % 23 == 0)
            proposal = Proposal(txid, chance.choice(snapshots[-4:]), writes, locks, [read] * (txid % 5 == 0))
            verdict = await replica.submit(proposal)
            assert verdict.outcome is by_key.judge(proposal, verdict.commit_ts).outcome, txid
            if verdict.committed:
                snapshots.append(verdict.commit_ts)
            else:
                seen.add((size, sizes[verdict.winner]))
        assert len(seen) == 9
        await replica.stop()

    run(work())


@pytest.mark.parametrize("count", [50, 500])
@pytest.mark.parametrize("conflicts", [False, True])
def test_a_large_transaction_renews_a_snapshot_below_the_floor(count: int, conflicts: bool) -> None:
    settings = ReplicaSettings(directory="/j", entry_bytes_max=1 << 10, bulk_keys_max=100)
    writes: list[Write] = [(PREFIX + b"%d" % number, bytes(30), 0) for number in range(count)]

    async def work() -> None:
        replica, _ = await started(simulated(SimulatedDisk()), settings)
        other = await replica.submit(Proposal(1, 0, writes[-1:] if conflicts else [(PREFIX + b"other", b"v", 0)]))
        await replica.commit_floor(other.commit_ts)
        assert (await replica.submit(Proposal(2, 0, writes))).committed != conflicts
        await replica.stop()

    run(work())


def test_reads_that_do_not_fit_into_an_entry_are_refused() -> None:
    async def work() -> None:
        replica, _ = await started(simulated(SimulatedDisk()), ReplicaSettings(directory="/j", entry_bytes_max=4 << 10))
        reads = [PREFIX + b"%05d" % number for number in range(1000)]
        verdict = await replica.submit(Proposal(1, 0, [(PREFIX + b"a", b"x", 0)], reads=reads))
        assert verdict.outcome is Outcome.TOO_LARGE
        assert (await replica.submit(put(2, 0, b"a"))).committed
        await replica.stop()

    run(work())


def test_too_large_and_abandoned_leave_nothing_behind() -> None:
    settings = ReplicaSettings(directory="/j", entry_bytes_max=4 << 10, transaction_bytes_max=64 << 10)

    async def work() -> None:
        replica, view = await started(simulated(SimulatedDisk()), settings)
        writes: list[Write] = [(PREFIX + b"%05d" % number, b"x" * 100, 0) for number in range(1000)]
        verdict = await replica.propose_large(Proposal(1, 0), [writes])
        assert verdict.outcome is Outcome.TOO_LARGE
        large = replica.begin_large(2, 0)
        assert await large.add(writes[:100])
        large.abandon()
        assert (await replica.submit(put(3, 0, b"a"))).committed
        assert len(replica.machine.staging) == 0
        assert view.position == 1
        await replica.stop()

    run(work())


def test_a_proposal_that_exceeds_an_entry_keeps_its_observed_writes_out_of_the_fragments() -> None:
    async def work() -> None:
        replica, view = Replica(simulated(SimulatedDisk()), SMALL), Recorder()
        await replica.start()
        replica.subscribe(view, 0, view)
        rows: list[Write] = [(PREFIX + b"%05d" % number, b"x" * 50, 0) for number in range(200)]
        notification = (NOTIFICATIONS_PREFIX, b"x", int(WriteKind.UNCHECKED))
        with patch.object(view, "stage", wraps=view.stage) as stage:
            assert (await replica.submit(Proposal(1, 0, [notification, *rows]))).committed
        assert [write for call in stage.call_args_list for write in call.args[1]] == rows
        assert view.events[-1].writes[-1] == notification
        await replica.stop()

    run(work())


def test_fragments_survive_a_restart_until_concluded() -> None:
    disk = SimulatedDisk()

    async def work() -> None:
        replica, _ = await started(simulated(disk))
        large = replica.begin_large(1, 0)
        await large.add([(PREFIX + b"%05d" % number, b"x" * 100, 0) for number in range(200)])
        await replica.submit(put(2, 0, b"other"))
        count = replica.machine.staging.get(1).fragments_count  # type: ignore[union-attr]
        await replica.stop()
        replica, view = await started(simulated(disk))
        assert replica.machine.staging.get(1).fragments_count == count  # type: ignore[union-attr]
        verdict = await replica.submit(Proposal(1, 0, fragments=count))
        assert verdict.committed
        assert len(view.rows) == 200
        await replica.stop()

    run(work())


def test_compaction_keeps_the_raft_log_small_and_restarts_work() -> None:
    disk = SimulatedDisk()

    async def work() -> None:
        replica, _ = await started(simulated(disk))
        for number in range(1, 400):
            assert (await replica.submit(put(number, replica.frontier.commit_ts, b"k", value=b"x" * 900))).committed
            if number % 40 == 0:
                await asyncio.sleep(0.3)
                replica.driver.on_timer()
        await asyncio.sleep(0.1)
        assert replica.log.first_index > 100
        assert replica.log.bytes_kept < 200_000
        disk.crash(Random(3), Loss.EVERYTHING)
        replica.lifetime.running = False
        again, _ = await started(simulated(disk))
        assert again.frontier.position == 399
        # The adjudicator reloads the events from before the restart from the event log.
        old = next(again.events.read(300)).commit_ts
        assert (await again.submit(put(1000, old, b"k", kind=1))).outcome is Outcome.CONFLICT
        assert await again.resolve(350) is TransactionStatus.COMMITTED
        await again.stop()

    run(work())


def test_a_reader_follows_the_event_log_until_the_replica_stops() -> None:
    async def work() -> None:
        replica, _ = await started(simulated(SimulatedDisk()))
        for number in range(1, 11):
            await replica.submit(put(number, replica.frontier.commit_ts, b"k%d" % number))
        seen: list[int] = []

        async def consume() -> None:
            while True:
                await reached(replica, 4 + len(seen))
                seen.extend(event.position for event in replica.events.read(4 + len(seen)))

        task = asyncio.ensure_future(consume())
        await asyncio.sleep(0.01)
        assert seen == list(range(4, 11))
        for number in range(11, 16):
            await replica.submit(put(number, replica.frontier.commit_ts, b"k%d" % number))
        await asyncio.sleep(0.01)
        assert seen == list(range(4, 16))
        await replica.stop()
        with pytest.raises(BorealError, match="stopping"):
            await task

    run(work())


def test_a_subscriber_catches_up_from_the_event_log() -> None:
    async def work() -> None:
        replica, view = await started(simulated(SimulatedDisk()))
        await replica.propose_large(Proposal(1, 0), [[(PREFIX + b"%05d" % n, b"x" * 50, 0) for n in range(500)]])
        for number in range(2, 12):
            await replica.submit(put(number, replica.frontier.commit_ts, b"k%d" % number))
        late = View()
        late.position = 0
        replica.subscribe(late, after=0)
        assert (late.position, late.rows) == (11, view.rows)
        later = View()
        later.position = 5
        replica.subscribe(later, after=5)
        await replica.submit(put(12, replica.frontier.commit_ts, b"last"))
        assert late.position == later.position == view.position == 12
        await replica.stop()

    run(work())


def test_waiting_proposals_are_bounded() -> None:
    settings = ReplicaSettings(directory="/j", waiting_proposals_max=10)

    async def work() -> None:
        replica, _ = await started(simulated(SimulatedDisk()), settings)
        verdicts = await asyncio.gather(*(replica.submit(put(n, 0, b"%d" % n)) for n in range(1, 31)))
        outcomes = [verdict.outcome for verdict in verdicts]
        assert outcomes.count(Outcome.COMMITTED) == 10
        assert outcomes.count(Outcome.OVERLOADED) == 20
        await replica.stop()

    run(work())


# ---- faults ----


@pytest.mark.parametrize(
    ("operation", "code", "path"),
    [
        ("write", errno.EIO, "raft-"),
        ("synchronize", errno.EIO, "raft-"),
        ("write", errno.EIO, "events-"),
        ("synchronize", errno.EIO, "events-"),
    ],
)
def test_a_disk_error_stops_the_node_and_nothing_acknowledged_is_lost(operation: str, code: int, path: str) -> None:
    disk = SimulatedDisk()

    async def work() -> None:
        replica, _ = await started(simulated(disk))
        first = await replica.submit(put(1, 0, b"a"))
        await asyncio.sleep(0.01)  # the event log is written after the verdict
        disk.fail(operation, code, path=f"{path}0000000001.log")
        verdict = await replica.submit(put(2, first.commit_ts, b"b"))
        error = await asyncio.wait_for(asyncio.shield(replica.lifetime.failed), 5)
        assert path in str(error)
        # The Raft log alone decides what may be acknowledged.
        assert verdict.outcome is (Outcome.COMMITTED if path == "events-" else Outcome.UNKNOWN)
        assert (await replica.submit(put(3, 0, b"c"))).outcome is Outcome.NOT_LEADER
        await asyncio.sleep(0.01)
        disk.crash(Random(1), Loss.SOME)
        again, _ = await started(simulated(disk))
        found = {event.txid for event in again.events.read(1)}
        assert found >= ({1, 2} if verdict.committed else {1})
        await again.stop()

    run(work())


def test_a_full_disk_refuses_and_recovers() -> None:
    disk = SimulatedDisk(capacity_bytes=300_000)

    async def work() -> None:
        replica, _ = await started(simulated(disk))
        number = 0
        while True:
            number += 1
            verdict = await replica.submit(put(number, replica.frontier.commit_ts, b"k", value=b"x" * 900))
            if not verdict.committed:
                break
        assert verdict.outcome is Outcome.DISK_FULL
        assert number > 20
        assert not replica.lifetime.failed.done()
        disk.capacity_bytes = None
        assert (await replica.submit(put(number + 1, replica.frontier.commit_ts, b"k"))).committed
        await replica.stop()

    run(work())


def test_a_subscriber_that_fails_stops_the_node() -> None:
    async def work() -> None:
        replica, _ = await started(simulated(SimulatedDisk()))

        def broken(events: list[Event]) -> None:
            raise ValueError("the view is broken")

        replica.subscribe(broken)
        assert (await replica.submit(put(1, 0, b"a"))).outcome is Outcome.UNKNOWN
        assert "the view is broken" in str(replica.lifetime.failed.result())

    run(work())


def test_reply_callback_runs_after_verdicts_and_its_failure_is_not_fatal() -> None:
    async def work() -> None:
        replica, _ = await started(simulated(SimulatedDisk()))
        seen: list[str] = []

        def answered() -> None:
            if seen and seen[-1] == "verdict":
                seen.append("replies")
                raise ValueError("a socket is broken")

        replica.applier.on_answered = answered
        asyncio.get_running_loop().set_exception_handler(lambda _, context: seen.append(context["message"]))
        replica.propose(put(1, 0, b"a"), lambda verdict: seen.append("verdict"))
        await asyncio.sleep(0.05)
        assert seen == ["verdict", "replies", "replies failed"]
        assert (await replica.submit(put(2, 0, b"b"))).committed
        await replica.stop()

    run(work())


def test_lost_event_log_covered_by_the_snapshot_is_reported() -> None:
    disk = SimulatedDisk()

    async def work() -> None:
        replica, _ = await started(simulated(disk))
        for number in range(1, 200):
            await replica.submit(put(number, replica.frontier.commit_ts, b"k", value=b"x" * 900))
        await asyncio.sleep(0.3)
        replica.driver.on_timer()
        await asyncio.sleep(0.1)
        await replica.stop()
        for name in disk.names("/j/events"):
            disk.remove(f"/j/events/{name}")
        with pytest.raises(CorruptData, match="was durable"):
            await started(simulated(disk))

    run(work())


# ---- a real process, killed ----

CHILD = """
import asyncio, sys, uvloop
from journal.runtime.host import real_environment
from journal.event import Proposal
from journal.runtime.replica import Replica, ReplicaSettings

async def client(replica, number):
    count = 0
    while True:
        count += 1
        txid = (number << 32) + int(sys.argv[2]) * 1_000_000 + count
        key = bytes([0, 0, 0, 7, 0, 1]) + txid.to_bytes(8, "big")
        verdict = await replica.submit(Proposal(txid, replica.frontier.commit_ts, [(key, b"v" * 200, 0)]))
        assert verdict.committed, verdict
        sys.stdout.write(f"{txid} {verdict.position}\\n")

async def main():
    replica = Replica(real_environment(), ReplicaSettings(directory=sys.argv[1], compact_bytes=2 << 20,
        raft_segment_bytes=1 << 20, event_segment_bytes=1 << 20))
    await replica.start()
    sys.stdout.write("ready\\n"); sys.stdout.flush()
    await asyncio.gather(*(client(replica, number) for number in range(16)))

sys.stdout.reconfigure(line_buffering=True)
uvloop.run(main())
"""


def test_killed_processes_lose_nothing(tmp_path: Path) -> None:
    chance = random.Random(7)
    directory = str(tmp_path / "journal")
    acknowledged: dict[int, int] = {}
    for life in range(5):
        process = subprocess.Popen(
            [sys.executable, "-c", CHILD, directory, str(life)], stdout=subprocess.PIPE, cwd=Path(__file__).parents[3]
        )
        assert process.stdout is not None
        assert process.stdout.readline() == b"ready\n"
        lines: list[bytes] = []
        for _ in range(chance.randrange(200, 3000)):
            lines.append(process.stdout.readline())
        os.kill(process.pid, signal.SIGKILL)
        lines += process.stdout.read().splitlines()
        process.wait()
        process.stdout.close()
        for line in lines:
            pair = line.split()
            if len(pair) == 2 and line.endswith(b"\n"):
                acknowledged[int(pair[0])] = int(pair[1])
        log = EventLog(real_environment().disk, f"{directory}/events", segment_bytes=1 << 20)
        list(log.verify())
        log.close()

    async def check() -> None:
        replica = Replica(
            real_environment(),
            ReplicaSettings(directory=directory, raft_segment_bytes=1 << 20, event_segment_bytes=1 << 20),
        )
        await replica.start()
        found = {event.txid: event.position for event in replica.events.read(1)}
        assert acknowledged.items() <= found.items()
        assert list(replica.events.verify())[-1] == replica.frontier.position
        await replica.stop()

    run(check())
    assert len(acknowledged) > 1000


# ---- three voters ----


def test_three_voters_elect_replicate_and_survive() -> None:
    async def work(cluster: Cluster) -> None:
        for txid in range(1, 51):
            await cluster.commit(txid)
        await cluster.agree(50)
        first = await cluster.leader()
        number = next(key for key, replica in cluster.replicas.items() if replica is first)
        follower = next(replica for replica in cluster.replicas.values() if replica is not first)
        assert follower.leader_name == f"node-{number}"
        # The leader loses power and all its unsynced writes; the other members continue.
        await cluster.crash(number, Loss.EVERYTHING)
        for txid in range(51, 101):
            await cluster.commit(txid)
        await cluster.start(number)
        last = await cluster.commit(101)
        await cluster.agree(last.position)
        assert {event.txid for event in cluster.replicas[number].events.read(1)} == set(range(1, 102))
        # Commit a large transaction, then crash all members together.
        leader = await cluster.leader()
        writes: list[Write] = [(PREFIX + b"L%06d" % each, b"x" * 100, 0) for each in range(30_000)]
        large = await leader.propose_large(Proposal(500, leader.frontier.commit_ts), [writes])
        assert large.committed
        await cluster.agree(large.position)
        for each in range(3):
            await cluster.crash(each, Loss.SOME)
        for each in range(3):
            await cluster.start(each)
        last = await cluster.commit(600)
        await cluster.agree(last.position)
        assert last.position == large.position + 1

    three(work)


def test_a_minority_does_not_commit() -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.commit(1)
        leader = await cluster.leader()
        followers = [number for number, replica in cluster.replicas.items() if replica is not leader]
        await asyncio.gather(*(cluster.crash(number, Loss.EVERYTHING) for number in followers))
        pending = asyncio.ensure_future(leader.submit(put(2, leader.frontier.commit_ts, b"lonely")))
        await asyncio.sleep(0.8)
        assert not leader.reads.has_lease
        assert not leader.is_leader
        assert not pending.done()
        assert leader.frontier.position == 1
        for number in range(3):
            if number not in cluster.replicas:
                await cluster.start(number)
        await cluster.commit(3)
        verdict = await pending
        assert verdict.outcome in (Outcome.COMMITTED, Outcome.NOT_LEADER)

    three(work)


@pytest.mark.fuzz
def test_chaos_among_three_voters_loses_nothing() -> None:
    """Commit while replicas lose power and restart, one at a time. `make fuzz` runs more rounds."""
    rounds = 60 if FUZZ else 5

    async def work(cluster: Cluster) -> None:
        chance = Random(11)
        acknowledged: dict[int, int] = {}
        stopping = False

        async def client(number: int) -> None:
            txid = number * 1_000_000
            while not stopping:
                txid += 1
                for replica in list(cluster.replicas.values()):
                    if not replica.is_leader:
                        continue
                    key = b"%d" % (txid % 97)
                    verdict = await replica.submit(put(txid, replica.frontier.commit_ts, key, kind=1))
                    if verdict.committed:
                        acknowledged[txid] = verdict.position
                await asyncio.sleep(0.002)

        clients = [asyncio.ensure_future(client(number)) for number in range(1, 5)]
        for _ in range(rounds):
            await asyncio.sleep(chance.random() * 0.4)
            number = chance.randrange(3)
            await cluster.crash(number, chance.choice(list(Loss)))
            await asyncio.sleep(chance.random() * 0.4)
            await cluster.start(number)
            await cluster.leader()
        stopping = True
        await asyncio.gather(*clients)
        last = await cluster.commit(1)
        await cluster.agree(last.position)
        found = {event.txid: event.position for event in cluster.replicas[0].events.read(1)}
        assert acknowledged.items() <= found.items()
        assert len(acknowledged) > 50

    three(work)
