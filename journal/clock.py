"""Hybrid clock: timestamps that follow trusted time but never repeat or decrease.

A timestamp is an int in microseconds since the Unix epoch. `now_us` returns the larger of the trusted time
(`journal.trusted_time`) and the last timestamp issued or observed plus one. `observe` records timestamps that other
nodes issued. Isolation never depends on the clock, because conflict checks compare commit timestamps, which follow log
order (architecture §3).
"""

from __future__ import annotations

from journal.environment import WallClock
from journal.trusted_time import TrustedClock


class HybridClock(TrustedClock):
    """Issues strictly increasing timestamps for batches of proposals. `host` is the host's clock."""

    def __init__(self, host: WallClock) -> None:
        super().__init__(host)
        self._last_us = 0

    @property
    def present_us(self) -> int:
        """Return the later of the last timestamp and the trusted time, without issuing one."""
        return max(self.trusted_us(), self._last_us)

    def now_us(self) -> int:
        """Issue a timestamp that is larger than every timestamp issued or observed before."""
        now = int(self._monotonic() * 1e6) + self._offset_us  # Hot path: `trusted_us`, inlined
        # The trusted time may have gone back, or another node's clock may have been ahead.
        if now <= self._last_us:
            now = self._last_us + 1
        self._last_us = now
        return now

    def observe(self, timestamp_us: int) -> None:
        """Ensure that all future timestamps are greater than `timestamp_us`.

        Use this for timestamps in the committed log, which are binding regardless of their value.
        """
        if timestamp_us > self._last_us:
            self._last_us = timestamp_us
