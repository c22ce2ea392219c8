"""Work that nobody waits for, done between what others use the event loop for.

Such work comes in steps of a millisecond or two. One step in every turn of the loop would be too many: a client that sends its next statement
when it has the answer to the last one would have one answered between two steps, a hundred times fewer than alone. So a step is followed by a
pause, as soon as others turn out to use the loop.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

OTHERS_SHARE = 1
"""How many times as long as a step the pause after it is. With a longer one others would wait less, and for longer."""

PAUSE_SECONDS_MAX = 0.03

IDLE_SECONDS = 0.00005
"""A turn of a loop that has nothing else to do takes less."""


class Leisure:
    """What waits for leisure on one event loop, in the order in which it came.

    Args:
        monotonic: the clock, in seconds. One that stands still (a simulation's) means that there is never a pause.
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
        """Call `step` when there is time: in the loop's next turn if nobody else uses the loop, after some ten milliseconds at the latest if
        nothing else waits here.

        Args:
            is_first: before all that waits already.
        """
        if not self._waiting and not self._is_working:
            self._loop.call_soon(self._turn)
        (self._waiting.appendleft if is_first else self._waiting.append)(step)

    def _turn(self) -> None:
        began = self._monotonic()
        if not self._has_paused and began - self._step_ended > IDLE_SECONDS:
            self._has_paused = True
            self._loop.call_later(min(OTHERS_SHARE * self._step_seconds, PAUSE_SECONDS_MAX), self._turn)
            return
        self._has_paused = False
        step = self._waiting.popleft()
        self._is_working = True  # what the step adds does not begin a second chain of turns
        try:
            step()
        finally:
            self._is_working = False
            self._step_ended = self._monotonic()
            self._step_seconds = self._step_ended - began
            if self._waiting:
                self._loop.call_soon(self._turn)
