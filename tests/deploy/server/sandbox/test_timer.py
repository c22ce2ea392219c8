"""`ExactTimer` never fires early, fires only slightly late, and has one deadline at a time.

The same holds for its fallback to the event loop's timer on other platforms.

Method: take the median of several waits, because any single wait may be delayed by a busy machine.
"""

from __future__ import annotations

import asyncio
import statistics
import time

import pytest

from deploy.server.sandbox import timer as module
from deploy.server.sandbox.timer import ExactTimer


async def _lateness(seconds: float) -> float:
    """Return how many seconds late the timer fired, and assert that it was not early."""
    loop = asyncio.get_running_loop()
    rang: asyncio.Future[float] = loop.create_future()
    timer = ExactTimer(loop, lambda: rang.set_result(time.monotonic()))
    try:
        deadline = time.monotonic() + seconds
        timer.set(deadline + 60)
        timer.set(deadline)
        late = await asyncio.wait_for(rang, 5) - deadline
    finally:
        timer.close()
    assert late >= 0
    return late


@pytest.mark.parametrize("is_linux", [True, False])
def test_never_early_and_hardly_late(is_linux: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module.system, "IS_LINUX", is_linux)

    async def test() -> None:
        late = [await _lateness(0.0033) for _ in range(21)]
        assert statistics.median(late) < 0.02

    asyncio.run(test())


@pytest.mark.parametrize("is_linux", [True, False])
def test_cleared_timer_and_elapsed_deadline(is_linux: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module.system, "IS_LINUX", is_linux)

    async def test() -> None:
        rang: list[float] = []
        timer = ExactTimer(asyncio.get_running_loop(), lambda: rang.append(time.monotonic()))
        timer.set(time.monotonic() + 0.01)
        timer.clear()
        await asyncio.sleep(0.05)
        assert not rang
        timer.set(time.monotonic() - 1)  # fires immediately
        await asyncio.sleep(0.05)
        assert len(rang) == 1
        timer.set(time.monotonic() + 0.01)
        timer.close()
        await asyncio.sleep(0.05)
        assert len(rang) == 1

    asyncio.run(test())
