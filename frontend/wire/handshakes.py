"""Runs TLS handshakes at a rate of one step per event loop iteration.

A handshake takes up to a few milliseconds of CPU time, and any client that connects can request one. Running hundreds
back to back would stall every session, so the queue yields to the event loop after each step.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable


class Handshakes:
    """A listener's queue of handshake steps, with at most one step per unauthenticated connection."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[Callable[[], None]] = deque()

    def add(self, step: Callable[[], None]) -> None:
        """Queue a handshake step to run in a later event loop iteration."""
        self._waiting.append(step)
        if len(self._waiting) == 1:
            self._loop.call_soon(self._do_one)

    def _do_one(self) -> None:
        try:
            self._waiting[0]()
        finally:
            self._waiting.popleft()
            if self._waiting:
                self._loop.call_soon(self._do_one)
