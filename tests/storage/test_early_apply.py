"""Tests of early apply: the rows of a large transaction are staged in the storage view before its event arrives.

Goal: other commits wait neither for those rows nor for the event log. The storage view always equals a replay of the
log, including when the transaction was abandoned, conflicted, held only locks, started before the storage view was
opened, or was interrupted by a node restart.
"""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

import pytest

from journal.adjudication import early_apply
from journal.event import LockStrength, Outcome, Proposal, Write
from journal.runtime.replica import Replica, ReplicaSettings
from storage.comparison import compare
from storage.encoding import keys
from storage.maintenance import maintain
from storage.mvcc import staged_writes
from storage.store import all_pairs
from storage.view import StorageView
from tests.journal.cluster import run, simulated
from tests.journal.remote.test_client import until
from tests.journal.simulated import SimulatedDisk
from tests.storage.replaying import replay

PREFIX = keys.prefix(1000, 0)
ROWS = 400
SETTINGS = ReplicaSettings(directory="/j", entry_bytes_max=4 << 10, event_segment_bytes=32 << 10)


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(early_apply, "ROWS_PER_STEP", 7)
    monkeypatch.setattr(staged_writes, "ROWS_PER_STEP", 7)
    monkeypatch.setattr(StorageView, "is_known", lambda view, prefix: True)  # treat the table as already existing


def rows(value: bytes, kind: int = 0, count: int = ROWS) -> list[Write]:
    """Return `count` writes; every hundredth value is large enough to be sent in five chunks."""
    sizes = [9999 if number % 100 == 50 else 20 for number in range(count)]
    return [(PREFIX + b"%05d" % number, value * size, kind) for number, size in enumerate(sizes)]


async def started(disk: SimulatedDisk, path: Path) -> tuple[Replica, StorageView]:
    replica = Replica(simulated(disk), SETTINGS)
    await replica.start()
    view = StorageView(path)
    replica.subscribe(view.apply, view.frontier.position, view)
    return replica, view


def check(replica: Replica, view: StorageView, path: Path) -> None:
    assert view.frontier.position == replica.frontier.position
    replayed = replay(replica.events.read(1), path)
    for snapshot in (view.snapshot, view.snapshot - 1):
        found = [view.store.get(PREFIX + b"%05d" % number, snapshot) for number in range(ROWS)]
        assert found == [replayed.store.get(PREFIX + b"%05d" % number, snapshot) for number in range(ROWS)]
    while view.move():
        pass
    assert compare(view, replayed) == []
    replayed.close()
    for _ in replica.events.verify():
        pass


def test_while_the_view_is_behind_only_large_transactions_wait(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def work() -> None:
        replica, view = await started(SimulatedDisk(), tmp_path / "view")
        monkeypatch.setattr(StorageView, "is_behind", True)
        large = asyncio.ensure_future(replica.propose_large(Proposal(1, 0), [rows(b"a")]))
        for number in range(2, 9):
            assert (await replica.submit(Proposal(number, 0, [(PREFIX + b"other%d" % number, b"", 0)]))).committed
        assert not large.done()
        monkeypatch.setattr(StorageView, "is_behind", False)
        assert (await large).committed
        check(replica, view, tmp_path / "replay")
        await replica.stop()
        view.close()

    run(work())


def test_other_transactions_commit_before_staged_rows_are_moved(tmp_path: Path) -> None:
    async def work() -> None:
        replica, view = await started(SimulatedDisk(), tmp_path / "view")
        first = await replica.propose_large(Proposal(1, 0), [rows(b"a")])
        assert first.committed
        assert view.snapshot == first.commit_ts
        assert [view.store.get(key, first.commit_ts) for key, _, _ in rows(b"")] == [
            value for _, value, _ in rows(b"a")
        ]
        assert view.store.get(PREFIX + b"00399", first.commit_ts - 1) is None
        assert view.store.layers  # the verdict did not wait for the staged rows to be moved
        assert replica.events.large_behind  # nor for the event log write
        others = [
            await replica.submit(Proposal(number, first.commit_ts, [(PREFIX + b"%05d" % number, b"other", 1)]))
            for number in range(2, 6)
        ]
        assert all(verdict.committed for verdict in others)
        # The keys of a large transaction are adjudicated like any others.
        assert (await replica.submit(Proposal(9, 0, [(PREFIX + b"00300", b"", 2)]))).winner == 1
        lost = await replica.propose_large(Proposal(10, first.commit_ts), [rows(b"b", 1)])
        assert (lost.outcome, lost.winner) == (Outcome.CONFLICT, 2)
        again = await replica.propose_large(
            Proposal(11, view.snapshot, [(PREFIX + b"00007", b"last", 1)]), [rows(b"c", 1)]
        )
        assert again.committed
        assert view.store.get(PREFIX + b"00007", view.snapshot) == b"last"
        check(replica, view, tmp_path / "replay")
        await replica.stop()
        view.close()

    run(work())


def test_abandoned_and_lock_only_transactions_leave_no_staged_writes(tmp_path: Path) -> None:
    async def work() -> None:
        replica, view = await started(SimulatedDisk(), tmp_path / "view")
        large = replica.begin_large(1, 0)
        assert await large.add(rows(b"a"))
        large.abandon()
        large = replica.begin_large(2, 0)
        assert await large.add([], [(key, int(LockStrength.EXCLUSIVE)) for key, _, _ in rows(b"")])
        assert (await large.commit(Proposal(2, 0))).committed
        assert view.store.get(PREFIX + b"00000", view.snapshot) is None
        for _ in range(1000):
            await asyncio.sleep(0)  # let background work finish
        assert not [key for key, _ in view.written_database().items() if key.startswith(staged_writes.LAYERS_PREFIX)]
        check(replica, view, tmp_path / "replay")
        await replica.stop()
        view.close()

    run(work())


@pytest.mark.parametrize("commits_before", [True, False])
def test_restart_during_a_large_transaction(tmp_path: Path, commits_before: bool) -> None:
    """Check a storage view that has received only some fragments, or has staged rows not yet moved."""
    disk = SimulatedDisk()

    async def work() -> None:
        replica, view = await started(disk, tmp_path / "view")
        large = replica.begin_large(1, 0)
        assert await large.add(rows(b"a")[:200])
        if commits_before:
            assert (await large.commit(Proposal(1, 0))).committed
        count = large._number
        await replica.stop()
        view.close()
        replica, view = await started(disk, tmp_path / "view")
        if not commits_before:
            assert view.frontier.position == 0
            assert (await replica.submit(Proposal(1, 0, fragments=count))).committed
        found = [view.store.get(key, view.snapshot) for key, _, _ in rows(b"", count=200)]
        assert found == [value for _, value, _ in rows(b"a", count=200)]
        check(replica, view, tmp_path / "replay")
        await replica.stop()
        view.close()

    run(work())


def test_a_start_waits_neither_for_the_event_log_nor_for_moves(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Crash after a large event that the storage view has flushed, and two later events that it has not."""
    disk = SimulatedDisk()
    monkeypatch.setattr("storage.view.FLUSH_STAGED_BYTES", 40_000)
    monkeypatch.setattr("storage.maintenance.HISTORY_INTERVAL_SECONDS", 0.01)
    monkeypatch.setattr("journal.log.event_log.EventLog.write_some", lambda log: False)
    monkeypatch.setattr("journal.log.event_log.EventLog.reserve", lambda log, size: True)
    monkeypatch.setattr("journal.runtime.compaction.LogCompactor.begin", lambda keeper: None)
    expected = {key: value for key, value, _ in rows(b"a") + rows(b"b", count=60) + rows(b"c", count=1)}

    async def work() -> None:
        replica, view = await started(disk, tmp_path / "view")
        monkeypatch.setattr(view, "move", lambda: 0)
        assert (await replica.propose_large(Proposal(1, 0), [rows(b"a")])).committed
        await until(lambda: not view.is_flushing_published())
        assert (await replica.propose_large(Proposal(2, view.snapshot), [rows(b"b", 1, 60)])).committed
        assert (await replica.submit(Proposal(3, view.snapshot, rows(b"c", 1, 1)))).committed
        await until(lambda: len([*view.path.glob("MANIFEST*")]) == 1)
        shutil.copytree(view.path, tmp_path / "crashed")
        await replica.close("killed")
        view.close()

        replica = Replica(simulated(disk), SETTINGS)
        await replica.start(awaits_subscriber=True)
        view = StorageView(tmp_path / "crashed", defers_moves=True)
        assert view.frontier.position == 1
        replica.subscribe(view.apply, 1, view)
        assert (view.frontier.position, replica.events.position, len(view.store.layers)) == (3, 0, 1)
        view.close()
        view = StorageView(tmp_path / "crashed", defers_moves=True)
        view.stage(9, rows(b"uncommitted", 1, 9))
        assert dict(all_pairs(view.store.scan(PREFIX, keys.successor(PREFIX), view.snapshot))) == expected
        view.unstage(9)
        moving = asyncio.ensure_future(maintain(view, replica.lifetime, int, int, lambda: asyncio.sleep(0, 0)))
        await until(lambda: not view.store.layers)
        moving.cancel()
        check(replica, view, tmp_path / "replay")
        await replica.stop()
        view.close()

    run(work())
