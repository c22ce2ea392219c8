"""Pacing of background work, so that it shares the event loop with client requests.

Background work runs in steps of one or two milliseconds. One step per event loop iteration would be too much: a client
that waits for each response before sending its next statement would complete only one statement per step, a hundredth
of its normal throughput. So a step is followed by a pause whenever other work is using the loop.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

OTHERS_SHARE = 1
"""Length of a pause relative to the preceding step. A larger value slows clients less, but for a longer time."""

PAUSE_SECONDS_MAX = 0.03

IDLE_SECONDS = 0.00005
"""An iteration of an idle event loop takes less time than this."""


class BackgroundPacer:
    """A FIFO queue of paced background steps for one event loop.

    Args:
        monotonic: Clock in seconds. If it does not advance, as in a simulation, there are no pauses.
    """

    __slots__ = ("_has_paused", "_is_working", "_loop", "_monotonic", "_step_ended", "_step_seconds", "_waiting")

    def __init__(self, loop: asyncio.AbstractEventLoop, monotonic: Callable[[], float]) -> None:
        self._loop = loop
        self._monotonic = monotonic
        self._waiting: deque[Callable[[], None]] = deque()
        self._has_paused = self._is_working = False
        self._step_ended = 0.0
        self._step_seconds = 0.0

    def soon(self, step: Callable[[], None], *, is_first: bool = False) -> None:
        """Schedule `step` as background work.

        If no other steps are queued, it runs in the next iteration of an idle event loop, or within a few tens of
        milliseconds on a busy one.

        Args:
            is_first: Put the step at the front of the queue.
        """
        # Otherwise a call of `_run_next` is already due, and only one may be.
        if not self._waiting and not self._is_working:
            self._loop.call_soon(self._run_next)
        if is_first:
            self._waiting.appendleft(step)
        else:
            self._waiting.append(step)

    def _run_next(self) -> None:
        """Run the first step, or pause before it if other work is using the event loop."""
        # An idle loop comes back here immediately, so a longer gap shows other work. One pause per step is enough: the
        # gap after a pause says nothing.
        began = self._monotonic()
        if not self._has_paused and began - self._step_ended > IDLE_SECONDS:
            self._has_paused = True
            self._loop.call_later(min(OTHERS_SHARE * self._step_seconds, PAUSE_SECONDS_MAX), self._run_next)
            return

        self._has_paused = False
        step = self._waiting.popleft()
        self._is_working = True  # keeps steps queued by this step from starting a second callback chain
        try:
            step()
        finally:
            self._is_working = False
            self._step_ended = self._monotonic()
            self._step_seconds = self._step_ended - began
            if self._waiting:
                self._loop.call_soon(self._run_next)
