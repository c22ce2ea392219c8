"""The reserve, the time until a disk is full, and the shared base snapshot. Method: made-up disk sizes."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from deploy.server.data import disk_space, space_recovery
from deploy.server.data.disk_space import DiskSpace
from deploy.server.data.space_recovery import SpaceRecovery
from deploy.server.data.version_limit import VersionLimit
from journal.event import Event
from storage.base_snapshot import open_base
from storage.view import StorageView

MB, GB = 1 << 20, 1 << 30


@pytest.fixture
def usage(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    usage = SimpleNamespace(total=500 * GB, free=15 * GB)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: (usage.total, 0, usage.free))
    return usage


def test_default_reserve(usage: SimpleNamespace, tmp_path: Path) -> None:
    laptop = DiskSpace(tmp_path, None)
    assert (laptop.room_bytes, laptop.is_tight, laptop.fitted(32 * MB)) == (14 * GB, False, 32 * MB)
    usage.total = usage.free = 128 * MB
    small = DiskSpace(tmp_path, None)
    assert (small.room_bytes, small.fitted(32 * MB)) == (96 * MB, 2 * MB)
    states = []
    for usage.free in (33 * MB, 32 * MB, 35 * MB, 37 * MB):
        small.measure()
        states.append(small.is_full)
    assert states == [False, True, True, False]
    usage.free = 0
    assert not DiskSpace(tmp_path, 0).is_full


def test_time_until_full(usage: SimpleNamespace, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The disk loses 1 MB a second for two hours, of which the first is forgotten."""
    now = 0

    async def sleep(_: float) -> None:
        nonlocal now
        now += 5
        usage.free -= (5 if now > 3600 else 1) * MB
        if now > 7200:
            raise TimeoutError

    monkeypatch.setattr(disk_space, "time", SimpleNamespace(monotonic=lambda: now))
    monkeypatch.setattr(disk_space, "asyncio", SimpleNamespace(sleep=sleep))
    disk = DiskSpace(tmp_path, None)
    assert disk.seconds_until_full is None
    with pytest.raises(TimeoutError):
        asyncio.run(disk.run())
    assert disk.seconds_until_full == 14 * 1024 - 720 - 3600
    assert not list(tmp_path.iterdir())  # a node without data has no ballast


def test_a_shared_base_is_copied_when_there_is_room(
    usage: SimpleNamespace, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(space_recovery, "CHECK_SECONDS", 0.01)
    asyncio.run(share_and_copy(usage, tmp_path))


async def share_and_copy(usage: SimpleNamespace, tmp_path: Path) -> None:
    base, disk = tmp_path / "base", DiskSpace(tmp_path, None)
    with contextlib.closing(StorageView(tmp_path / "view")) as view:
        view.apply([Event(1, 10, 1, (1, "", ""), [], [], 0, False, [], False, [(b"\0\0\x04\0\0\0key", b"value", 1)])])
        assert not await SpaceRecovery(disk, view, base).covers(1, MB)
        assert not base.exists()
        usage.free = GB
        assert await SpaceRecovery(disk, view, base).covers(1, MB)
        assert {path.stat().st_nlink for path in base.glob("*.sst")} == {2}

        usage.free = 15 * GB
        disk.measure()
        restarted = SpaceRecovery(disk, view, base)
        tending = asyncio.create_task(restarted.tend_base(contextlib.nullcontext))
        while {path.stat().st_nlink for path in base.glob("*.sst")} != {1}:
            assert not tending.done()
            await asyncio.sleep(0.01)
        tending.cancel()
    with contextlib.closing(open_base(base)) as copied:
        assert copied.frontier.position == 1


def test_a_starting_node_needs_the_margin(usage: SimpleNamespace, tmp_path: Path) -> None:
    usage.total, usage.free = 128 * MB, 33 * MB
    disk = DiskSpace(tmp_path, None)
    assert disk.measure() == 0
    usage.free = 37 * MB
    assert disk.measure() == DiskSpace(tmp_path, None).room_bytes == 5 * MB


@pytest.mark.parametrize(("free_gb", "seconds", "is_shown"), [(15, 9, False), (15, 300, True), (5, 9, True)])
def test_short_trend(usage: SimpleNamespace, tmp_path: Path, free_gb: int, seconds: int, is_shown: bool) -> None:
    usage.free = free_gb * GB
    disk = DiskSpace(tmp_path, None)
    disk._samples.extend([(0, disk.room_bytes + MB), (seconds, disk.room_bytes)])
    assert (disk.seconds_until_full is not None) == is_shown


def test_a_full_disk_gets_the_part_of_the_ballast_that_fits(
    usage: SimpleNamespace, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def sleep(_: float) -> None:
        raise TimeoutError

    monkeypatch.setattr(disk_space, "asyncio", SimpleNamespace(sleep=sleep, to_thread=asyncio.to_thread))
    usage.total, usage.free = 96 * MB, 19 * MB
    disk = DiskSpace(tmp_path, None)
    disk.data_bytes = lambda: 70 * MB
    with pytest.raises(TimeoutError):
        asyncio.run(disk.run())
    assert (tmp_path / "ballast").stat().st_size == 6 * MB
    disk.is_rewriting = lambda: True
    for _ in ("deletes the file", "does not create it"):
        with pytest.raises(TimeoutError):
            asyncio.run(disk.run())
        assert not (tmp_path / "ballast").exists()


@pytest.mark.parametrize(
    ("free_bytes", "causes"), [(GB, "forced"), (200 * MB, "forced dropped"), (MB, "forced dropped expired"), (0, "")]
)
def test_when_all_files_are_rewritten(usage: SimpleNamespace, tmp_path: Path, free_bytes: int, causes: str) -> None:
    usage.free = free_bytes
    limit = VersionLimit(DiskSpace(tmp_path, 100 * MB))
    files = SimpleNamespace(memtable_bytes=1000, rocksdb_property=lambda _: 100 * MB)
    for cause in ("forced", "dropped", "expired"):
        view = Mock(files=files, horizon=5, garbage=SimpleNamespace(dropped_count=int(cause == "dropped")))
        limit.forced_us = 5 if cause == "forced" else 0
        assert limit._is_due(view, 0, 0) == (cause in causes)
        assert not limit._is_due(view, 5, 1)


def test_a_growing_ballast_does_not_fill_the_disk(
    usage: SimpleNamespace, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def allocate(_: int, size_bytes: int) -> None:
        usage.free -= size_bytes
        rooms.append(disk.measure())
        raise asyncio.CancelledError

    monkeypatch.setattr("journal.system.allocate", allocate)
    usage.total, usage.free = 160 * MB, 56 * MB
    disk, rooms = DiskSpace(tmp_path, None), list[int]()
    disk.data_bytes = lambda: 70 * MB
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(disk.run())
    assert [*rooms, disk.measure()] == [16 * MB, -4 * MB]
