"""Tests of the fsync strategies: each reports completion once, on the event loop, with the error if there was one.

Method: the real implementations on real files.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import uvloop

from journal.environment import Done, Synchronizer
from journal.log.fsync import (
    AdaptiveSynchronizer,
    InlineSynchronizer,
    ThreadSynchronizer,
    synchronizer_for,
)
from journal.runtime.host import SystemDisk
from journal.system import KernelSynchronizer
from tests.journal.simulated import SimulatedDisk


async def synchronize(synchronizer: Synchronizer, file: Any, *, may_block: bool = False) -> OSError | None:
    future: asyncio.Future[OSError | None] = asyncio.get_running_loop().create_future()
    is_over = synchronizer.start(file, future.set_result, may_block=may_block)
    assert not future.done()
    return None if is_over else await asyncio.wait_for(future, 5)


@pytest.mark.parametrize("runner", [asyncio.run, uvloop.run])
@pytest.mark.parametrize("make", [ThreadSynchronizer, KernelSynchronizer])
def test_on_a_real_file(tmp_path: Path, make: Callable[..., Synchronizer], runner: Callable[..., None]) -> None:
    async def work() -> None:
        file = SystemDisk().open(f"{tmp_path}/file", create=True)
        try:
            synchronizer = make(asyncio.get_running_loop())
        except OSError:
            pytest.skip("the kernel does not offer it")
        for number in range(20):
            file.write(b"x" * 100, number * 100)
            assert await synchronize(synchronizer, file) is None
        file.close()
        error = await synchronize(synchronizer, file)
        assert error is not None
        assert error.errno == errno.EBADF
        synchronizer.close()

    runner(work())


def test_on_a_simulated_file() -> None:
    async def work() -> None:
        disk = SimulatedDisk()
        file = disk.open("/file", create=True)
        synchronizer = synchronizer_for(asyncio.get_running_loop(), file)
        assert isinstance(synchronizer, InlineSynchronizer)
        assert await synchronize(synchronizer, file) is None
        disk.fail("synchronize", errno.EIO)
        error = await synchronize(synchronizer, file)
        assert error is not None
        assert error.errno == errno.EIO

    asyncio.run(work())


class Counted:
    """A fake background synchronizer that counts its calls, each of which takes 0.1 ms on the test's clock."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.count = 0

    def start(self, file: object, done: Done, *, may_block: bool = False) -> bool:
        self.count += 1
        self.clock.wall += 0.0001
        self.clock.processor += 0.0001 * self.clock.busy_share
        asyncio.get_running_loop().call_soon(done, None)
        return False

    def close(self) -> None:
        """Do nothing; there are no resources to release."""


class Clock:
    wall = 0.0
    processor = 0.0
    busy_share = 0.0
    synchronize_seconds = 0.0002


class TimedFile:
    """A fake file whose inline fsync advances the test's clock."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.count = 0

    def fsync(self) -> None:
        self.count += 1
        self.clock.wall += self.clock.synchronize_seconds


def test_idle_loop_fsyncs_inline_and_busy_loop_in_the_background() -> None:
    async def work() -> None:
        clock = Clock()
        background, file = Counted(clock), TimedFile(clock)
        adaptive = AdaptiveSynchronizer(
            asyncio.get_running_loop(), background, wall=lambda: clock.wall, cpu_time=lambda: clock.processor
        )
        for _ in range(4 + 64 + 4):
            assert await synchronize(adaptive, file) is None
        assert (background.count, file.count) == (8, 64)
        # The loop gets busy. The next probe detects this, and from then on fsync runs in the background.
        clock.busy_share = 0.9
        for _ in range(64 + 20):
            await synchronize(adaptive, file)
        assert (background.count, file.count) == (28, 128)

    asyncio.run(work())


def test_slow_disk_is_not_fsynced_inline() -> None:
    async def work() -> None:
        clock = Clock()
        clock.synchronize_seconds = 0.005
        background, file = Counted(clock), TimedFile(clock)
        adaptive = AdaptiveSynchronizer(
            asyncio.get_running_loop(), background, wall=lambda: clock.wall, cpu_time=lambda: clock.processor
        )
        for _ in range(10):
            await synchronize(adaptive, file)
        assert file.count == 2  # one inline attempt after every four idle background fsyncs

    asyncio.run(work())


def test_inline_fsync_failure_is_reported_like_any_other() -> None:
    async def work() -> None:
        clock = Clock()
        file = TimedFile(clock)
        adaptive = AdaptiveSynchronizer(
            asyncio.get_running_loop(), Counted(clock), wall=lambda: clock.wall, cpu_time=lambda: clock.processor
        )
        for _ in range(5):
            assert await synchronize(adaptive, file) is None
        failure = OSError(5, "broken")

        def fail() -> None:
            raise failure

        file.fsync = fail  # type: ignore[method-assign]
        assert await synchronize(adaptive, file) is failure

    asyncio.run(work())


def test_fsync_that_may_block_runs_inline_unless_the_disk_is_slow() -> None:
    async def work() -> None:
        clock = Clock()
        clock.busy_share = 0.9
        background, file = Counted(clock), TimedFile(clock)
        adaptive = AdaptiveSynchronizer(
            asyncio.get_running_loop(), background, wall=lambda: clock.wall, cpu_time=lambda: clock.processor
        )
        clock.synchronize_seconds = 0.005
        for _ in range(10):
            assert await synchronize(adaptive, file, may_block=True) is None
        assert (background.count, file.count) == (0, 10)
        assert await synchronize(adaptive, file) is None  # other work has arrived, so it must not block
        assert (background.count, file.count) == (1, 10)
        clock.synchronize_seconds = 0.05
        for _ in range(1 + 64):
            await synchronize(adaptive, file, may_block=True)
        assert (background.count, file.count) == (65, 11)
        await synchronize(adaptive, file, may_block=True)
        assert (background.count, file.count) == (65, 12)

    asyncio.run(work())
