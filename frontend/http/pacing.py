"""Shares a time budget per event loop iteration among the connections that have input for aiohttp.

aiohttp and the handlers process all input that they are given without yielding, and two bytes can be a WebSocket frame.
The budget counts parsing time, which grows with the number of frames, chunks and headers, as the handlers' work does. A
budget in bytes would be either too large for tiny frames or too small for COPY.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from time import perf_counter

PARSE_SECONDS_MAX = 0.0005

Step = Callable[[], bool]
"""Parses one slice of a connection's input, and returns whether another one is ready."""


class InputPacer:
    """A listener's round-robin queue of steps, with at most one per connection."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[Step, None] = {}
        self._spent_seconds = 0.0
        self._renewal: asyncio.Handle | None = None

    def add(self, step: Step) -> None:
        """Queue `step` for the next `run`, which is in the next iteration at the latest."""
        self._waiting[step] = None
        self._renewal = self._renewal or self._loop.call_soon(self._renew)

    def run(self) -> None:
        """Run queued steps until this iteration's budget is spent."""
        while self._waiting and self._spent_seconds < PARSE_SECONDS_MAX:
            step, began = next(iter(self._waiting)), perf_counter()
            del self._waiting[step]
            if step():
                self._waiting[step] = None
            self._spent_seconds += perf_counter() - began

    def _renew(self) -> None:
        self._spent_seconds = 0.0
        self._renewal = self._loop.call_soon(self._renew) if self._waiting else None
        self.run()
