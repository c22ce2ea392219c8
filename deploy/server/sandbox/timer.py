"""A timer that is accurate to a few tens of microseconds.

The event loop's timers count whole milliseconds from a time read at the start of the iteration. That is fine for
timeouts, but a simulated network delay of 6 ms must not become 7. On Linux this module uses a timerfd, which the loop
watches like any other descriptor; elsewhere it falls back to the loop's timers.

Waking a sleeping CPU takes 0.1 ms or more. The timer is therefore set early by the recent wake-up latency, and the
remainder, about 50 µs, is spent busy-waiting.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable

from journal import system

_EARLY_SECONDS_MAX = 0.0003


class ExactTimer:
    """Calls `callback` in the event loop's thread at a deadline. Only one deadline is pending at a time.

    Deadlines are `time.monotonic` values, in seconds.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> None:
        self._loop = loop
        self._callback = callback
        self._handle: asyncio.TimerHandle | None = None
        self._descriptor = -1
        self._deadline = self._set_for = self._early = 0.0
        if system.IS_LINUX:
            self._descriptor = system.open_timer()
            loop.add_reader(self._descriptor, self._due)

    def set(self, deadline: float) -> None:
        """Schedule the callback for `deadline`, replacing any previous deadline."""
        if self._descriptor >= 0:
            self._deadline, self._set_for = deadline, deadline - self._early
            system.set_timer(self._descriptor, max(1, round(self._set_for * 1e9)))
            return
        self.clear()
        # Add a millisecond, so that the loop's rounding never makes the callback early.
        self._handle = self._loop.call_later(max(0.0, deadline - time.monotonic()) + 0.001, self._callback)

    def clear(self) -> None:
        """Cancel the pending callback."""
        if self._descriptor >= 0:
            system.set_timer(self._descriptor, 0)
        elif self._handle is not None:
            self._handle.cancel()

    def close(self) -> None:
        """Cancel the pending callback and release the timer."""
        if self._descriptor >= 0:
            self._loop.remove_reader(self._descriptor)
            os.close(self._descriptor)
            self._descriptor = -1
        elif self._handle is not None:
            self._handle.cancel()

    def _due(self) -> None:
        try:
            os.read(self._descriptor, 8)
        except BlockingIOError:
            return  # the timer was reset after the kernel reported its expiry
        now = time.monotonic()
        late = min(max(now - self._set_for, 0.0), _EARLY_SECONDS_MAX)
        self._early += (late - self._early) / 16
        while now < self._deadline:
            now = time.monotonic()
        self._callback()
