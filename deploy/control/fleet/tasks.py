"""The background work of a host. A failure is logged and never stops the service, whose clusters keep running."""

from __future__ import annotations

import asyncio
import logging
import sqlite3
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from journal.errors import BorealError

logger = logging.getLogger(__name__)

EXPECTED = (BorealError, OSError, sqlite3.Error)
"""The errors that lost hosts and full disks cause. Any other is a bug."""
RETRY_SECONDS = 1.0


class Tasks:
    """Tasks that end together."""

    def __init__(self) -> None:
        self._running: set[asyncio.Task[None]] = set()

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task."""
        task = asyncio.create_task(work)
        self._running.add(task)
        task.add_done_callback(self._ended)
        return task

    def repeat(
        self, what: str, step: Callable[[], Awaitable[object]], seconds: float | None = None
    ) -> Callable[[], None]:
        """Run `step` now, after each call of the returned function, after a failure, and every `seconds` if given.

        Args:
            what: Completes "could not …" in the log, which does not repeat an error.
        """
        wanted = asyncio.Event()

        async def run() -> None:
            logged = ""
            while True:
                wanted.clear()
                try:
                    await step()
                except Exception as error:
                    if logged != (logged := repr(error)):
                        log_failure(what, error)
                    await asyncio.sleep(RETRY_SECONDS)
                    continue
                logged, timer = "", asyncio.get_running_loop().call_later(seconds, wanted.set) if seconds else None
                await wanted.wait()
                if timer is not None:
                    timer.cancel()

        self.spawn(run())
        return wanted.set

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
