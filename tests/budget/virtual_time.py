"""An event loop for a real node in which time passes only while the node has nothing to do.

No statement then uses up a time slice, and timers fire at the same points in every run.
"""

from __future__ import annotations

import asyncio
import selectors
import time
from collections.abc import Callable
from typing import Any

_START_NS = 1_800_000_000 * 10**9


class _Selector(selectors.DefaultSelector):
    """Advances the clock instead of waiting."""

    elapsed_ns = 10**12

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        assert timeout is not None, "the node waits for an event that cannot happen"
        self.elapsed_ns += round(timeout * 1e9) + 1000
        return super().select(0)


class VirtualLoop(asyncio.SelectorEventLoop):
    """Replaces the clocks of `time` for the whole process. Create it before the server's modules are imported."""

    def __init__(self) -> None:
        selector = _Selector()
        super().__init__(selector)
        time.monotonic = time.perf_counter = time.thread_time = lambda: selector.elapsed_ns / 1e9
        time.clock_gettime = lambda _, /: selector.elapsed_ns / 1e9  # Commit timestamps count on the host's uptime.
        time.time_ns = lambda: _START_NS + selector.elapsed_ns
        time.time = lambda: time.time_ns() / 1e9

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        """Run the function in the loop's own thread, so that it always ends in the same iteration."""

        async def call() -> Any:
            return func(*args)

        return self.create_task(call())
