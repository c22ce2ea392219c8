"""Hybrid clock: timestamps that follow the host's clock but never repeat or decrease.

A timestamp is an int in microseconds since the Unix epoch. `now_us` returns the larger of the host's time and the last
timestamp issued or observed plus one. `observe` records timestamps that other nodes issued. A host clock that jumps
back therefore affects only recency. Isolation never depends on the clock, because conflict checks compare commit
timestamps, which follow log order (architecture §3).
"""

from __future__ import annotations

from journal.environment import WallClock


class HybridClock:
    """Issues strictly increasing timestamps for batches of proposals. `source` is the host's clock."""

    __slots__ = ("_last_us", "_source")

    def __init__(self, source: WallClock) -> None:
        self._source = source
        self._last_us = 0

    @property
    def present_us(self) -> int:
        """Return the later of the last timestamp and the host's time, without issuing one."""
        return max(self._source.wall_us(), self._last_us)

    def now_us(self) -> int:
        """Issue a timestamp that is larger than every timestamp issued or observed before."""
        now = self._source.wall_us()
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
