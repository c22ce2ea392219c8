"""The background work of a host. A failure is logged and never stops the service, whose clusters keep running."""

from __future__ import annotations

import asyncio
import logging
import math
import sqlite3
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from deploy.control import machine
from journal.errors import BorealError

logger = logging.getLogger(__name__)

EXPECTED = (BorealError, OSError, sqlite3.Error)
"""The errors that lost hosts and full disks cause. Any other is a bug."""
RETRY_SECONDS = 1.0
ACTIVE_SECONDS = 8.0
"""How long periodic steps keep their intervals after `stay_active`. It exceeds the pauses in any sequence of steps."""
RESTING_SECONDS = 60.0
"""The interval of all periodic steps after that, on a host that is alone."""
QUIET_SECONDS = 2.0
"""The same on a host of a larger fleet, which has to keep comparing its clock, for example."""
GRID_SECONDS = 0.25
"""Periodic steps run at multiples of this time. Waking the process costs more CPU time than most steps do."""


class Tasks:
    """Tasks that end together. The steps that `repeat` has registered also begin together, at `start`.

    Attributes:
        resting_seconds: The least interval of periodic steps while there is no work (`stay_active`).
    """

    def __init__(self) -> None:
        self.resting_seconds = RESTING_SECONDS
        self._running: set[asyncio.Task[None]] = set()
        self._steps: list[Callable[[], Coroutine[Any, Any, None]]] = []
        self._has_started = False
        self._active_until = math.inf
        self._resting: set[asyncio.Event] = set()  # each wakes a periodic step that is resting

    def start(self) -> None:
        """Start the repeated steps, in the order of their registration."""
        assert not self._has_started
        self._has_started = True
        for run in self._steps:
            self.spawn(run())

    def stay_active(self) -> None:
        """Note that there may be work. After the first call, periodic steps slow down unless further calls follow."""
        self._active_until = machine.monotonic() + ACTIVE_SECONDS
        while self._resting:
            self._resting.pop().set()

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task."""
        task = asyncio.create_task(work)
        self._running.add(task)
        task.add_done_callback(self._ended)
        return task

    def repeat(
        self,
        what: str,
        step: Callable[[], Awaitable[object]],
        seconds: float | None = None,
        *,
        rests_if: Callable[[], bool] = lambda: False,
        watches_hosts: bool = False,
    ) -> Callable[[], None]:
        """Have `step` run at `start`, after each call of the returned function, after a failure, and every `seconds`.

        Args:
            what: Completes "could not …" in the log, which does not repeat an error.
            rests_if: While this holds, the step runs only every `RESTING_SECONDS` and after each `stay_active`.
            watches_hosts: The step finds failures that no other host reports, so it rests only for `rests_if`.
        """
        assert not self._has_started, "the step would never run"
        wanted = asyncio.Event()

        async def run() -> None:
            logged = ""
            while True:
                wanted.clear()
                try:
                    await step()
                except Exception as error:
                    if repr(error) != logged:  # A step can fail for hours, so each cause is logged once.
                        log_failure(what, error)
                    logged = repr(error)
                    await asyncio.sleep(RETRY_SECONDS)
                    continue
                logged = ""
                is_quiet = not watches_hosts and machine.monotonic() > self._active_until
                await self._wait(wanted, seconds, RESTING_SECONDS if rests_if() else self.resting_seconds * is_quiet)

        self._steps.append(run)
        return wanted.set

    async def _wait(self, wanted: asyncio.Event, seconds: float | None, resting_seconds: float) -> None:
        """Wait until a step is wanted, or its interval has passed if it has one. `resting_seconds` may be 0."""
        if not seconds:
            await wanted.wait()
            return
        if resting_seconds:
            self._resting.add(wanted)
            seconds = max(seconds, resting_seconds)

        # Rounding to the nearest multiple never makes a step follow its predecessor in less than half of its interval.
        loop = asyncio.get_running_loop()
        grid_seconds = min(GRID_SECONDS, seconds)
        timer = loop.call_at(round((loop.time() + seconds) / grid_seconds) * grid_seconds, wanted.set)
        try:
            await wanted.wait()
        finally:
            timer.cancel()

    async def close(self) -> None:
        """Cancel all tasks and wait for them."""
        while self._running:
            for task in self._running:
                task.cancel()
            await asyncio.wait(self._running, timeout=RETRY_SECONDS)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._running.remove(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            log_failure("finish a task of the fleet", error)


def log_failure(what: str, error: BaseException) -> None:
    """Log an expected error as a warning, and a bug as an error with its traceback."""
    if isinstance(error, EXPECTED):
        logger.warning("could not %s: %s", what, str(error) or repr(error))
    else:
        logger.error("could not %s", what, exc_info=error)
