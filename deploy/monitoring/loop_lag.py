"""How long whoever comes has to wait until the event loop looks at him: the loop is asked four times a second, and comes as late to us as to anybody.

A loop that is kept for a second would be asked once, where it should have been four times; so the questions that it has missed are counted with what is left of the
second. Otherwise the worst moments would be the rarest.
"""

from __future__ import annotations

import asyncio
import time

from journal.histogram import Histogram

INTERVAL_SECONDS = 0.25


class LoopWaiting:
    """Of the running loop, from `start` to `stop`.

    Attributes:
        waits: a millisecond more or less, since the loop's timers are no finer.
    """

    def __init__(self) -> None:
        self.waits = Histogram()
        self._due = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Begin to ask."""
        self._due = time.monotonic() + INTERVAL_SECONDS
        self._timer = asyncio.get_running_loop().call_later(INTERVAL_SECONDS, self._asked)

    def stop(self) -> None:
        """Ask no more."""
        if self._timer is not None:
            self._timer.cancel()

    def _asked(self) -> None:
        late = max(0.0, time.monotonic() - self._due)
        while late >= 0:
            self.waits.observe(late)
            late -= INTERVAL_SECONDS
        self.start()
