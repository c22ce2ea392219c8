"""Hybrid clock: timestamps that follow the host's clock but never repeat or decrease.

A timestamp is an int in microseconds since the Unix epoch. `now_us` returns the larger of the host's time and the last
timestamp issued or observed plus one. `observe` records timestamps that other nodes issued. A host clock that jumps
back therefore affects only recency. Isolation never depends on the clock, because conflict checks compare commit
timestamps, which follow log order (architecture §3).

The error bound is the maximum difference between the host's clock and true time, as reported by a time synchronization
daemon. It is None while unknown. In that case the node must not rely on its clock, and the `clock` read path falls back
to `index`.
"""

from __future__ import annotations

from journal.environment import WallClock
from journal.errors import BorealError


class ClockAhead(BorealError):
    """Another node's timestamp is so far ahead that adopting it would make this node's clock unusable."""

    sqlstate = "58000"


class HybridClock:
    """Issues strictly increasing timestamps for batches of proposals.

    Args:
        source: The host's clock.
        error_bound_us: Maximum error of the host's clock, or None while unknown.
        ahead_us_max: `check` rejects timestamps that are more than this ahead of the host's clock.
        lead_us: How far timestamps run ahead of the host's clock (architecture §4, `commit_lead_ms`).
    """

    __slots__ = ("_last_us", "_lead_us", "_source", "ahead_us_max", "error_bound_us")

    def __init__(
        self,
        source: WallClock,
        *,
        error_bound_us: int | None = None,
        ahead_us_max: int = 3600 * 1_000_000,
        lead_us: int = 0,
    ) -> None:
        self._source = source
        self._lead_us = lead_us
        self._last_us = 0
        self.error_bound_us = error_bound_us
        self.ahead_us_max = ahead_us_max

    @property
    def last_us(self) -> int:
        """Return the largest timestamp issued or observed."""
        return self._last_us

    @property
    def present_us(self) -> int:
        """Return the later of `last_us` and the host's time plus the lead, without issuing a timestamp."""
        return max(self._source.wall_us() + self._lead_us, self._last_us)

    def now_us(self) -> int:
        """Issue a timestamp that is larger than every timestamp issued or observed before."""
        now = self._source.wall_us() + self._lead_us
        if now <= self._last_us:
            now = self._last_us + 1
        self._last_us = now
        return now

    def observe(self, timestamp_us: int) -> None:
        """Ensure that all future timestamps are greater than `timestamp_us`.

        Use this for timestamps in the committed log, which are binding regardless of their value. Call `check` before
        accepting an uncommitted timestamp from a peer.
        """
        if timestamp_us > self._last_us:
            self._last_us = timestamp_us

    def check(self, timestamp_us: int) -> None:
        """Raise ClockAhead if a timestamp that is not committed yet is too far ahead of the host's clock."""
        ahead_us = timestamp_us - self._source.wall_us()
        if ahead_us > self.ahead_us_max:
            raise ClockAhead(f"timestamp {timestamp_us} is {ahead_us} µs ahead of this host's clock")

    def uncertainty(self) -> tuple[int, int] | None:
        """Return (earliest, latest) possible true time in µs since the epoch, or None if the error is unknown."""
        if self.error_bound_us is None:
            return None
        now = self._source.wall_us()
        return now - self.error_bound_us, now + self.error_bound_us
