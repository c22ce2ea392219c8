"""Readiness of a member: a quorum has confirmed that it has applied everything that is committed.

A strong read's barrier establishes exactly this, so it also serves as the readiness probe. The probe is repeated at
startup until it succeeds (*joining*), and then twice a second, at the cost of one small message to the leader. A node
without a recent confirmation is not ready: load balancers send clients elsewhere, and `boreal status` reports that it
is waiting for a majority.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from journal.event import Verdict
from journal.reads.barriers import ReadCallback

INTERVAL_SECONDS = 0.5
FRESH_SECONDS = 2.0
"""A confirmation older than this no longer counts."""


class Readiness:
    """Periodically asks a quorum to confirm that this node is up to date, and records the last success.

    Args:
        barrier: Starts one such probe. It is the check that precedes a strongly consistent read, run without a client.

    Attributes:
        reason: Why the last probe failed, or "" if it succeeded.
        is_refused: Whether the last probe has failed, and `forget_refusal` has not been called since it began.
    """

    def __init__(self, barrier: Callable[[ReadCallback], None]) -> None:
        self._barrier = barrier
        self._confirmed = -1e9
        self._asking = False
        self._answered = asyncio.Event()
        self.reason = "no response yet"
        self.is_refused = self._is_probe_outdated = False

    @property
    def has_majority(self) -> bool:
        """Check whether a quorum confirmed within `FRESH_SECONDS` that this node is up to date."""
        return time.monotonic() - self._confirmed < FRESH_SECONDS

    def forget_refusal(self) -> None:
        """Disregard the probes so far, because the node and its peers have been asleep."""
        self.is_refused, self._is_probe_outdated = False, True

    async def joined(self, seconds_max: float) -> bool:
        """Wait for the first successful probe. Return False on timeout."""
        try:
            await asyncio.wait_for(self._answered.wait(), seconds_max)
        except TimeoutError:
            return False
        return True

    async def run(self) -> None:
        """Probe repeatedly until canceled."""
        while True:
            if not self._asking:
                self._asking, self._is_probe_outdated = True, False
                self._barrier(self._on_answer)
            await asyncio.sleep(INTERVAL_SECONDS if self._answered.is_set() else 0.05)

    def _on_answer(self, verdict: Verdict | None) -> None:
        self._asking = False
        self.is_refused = verdict is not None and not self._is_probe_outdated
        if verdict is None:
            self._confirmed = time.monotonic()
            self._answered.set()
        self.reason = "" if verdict is None else verdict.reason
