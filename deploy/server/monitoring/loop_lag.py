"""Measures event loop lag with a timer that fires four times a second and is delayed like any client request.

A loop that is blocked for a second would yield one sample instead of four, so the worst stalls would be
underrepresented (coordinated omission). The missed samples are therefore also recorded, each with the part of the stall
that remained when it was due.
"""

from __future__ import annotations

import asyncio
import time

from journal.histogram import Histogram

INTERVAL_SECONDS = 0.25


class LoopLagMonitor:
    """Samples the lag of the running event loop between `start` and `stop`.

    Attributes:
        waits: Histogram of the lag in seconds, accurate to about a millisecond (the resolution of the loop's timers).
    """

    def __init__(self) -> None:
        self.waits = Histogram()
        self._due = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Schedule the next sample."""
        self._due = time.monotonic() + INTERVAL_SECONDS
        self._timer = asyncio.get_running_loop().call_later(INTERVAL_SECONDS, self._sample)

    def stop(self) -> None:
        """Stop sampling."""
        if self._timer is not None:
            self._timer.cancel()

    def _sample(self) -> None:
        late = max(0.0, time.monotonic() - self._due)
        while late >= 0:
            self.waits.observe(late)
            late -= INTERVAL_SECONDS
        self.start()
