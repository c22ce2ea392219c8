"""A lightweight latency histogram for Prometheus.

Hot path: `observe` runs for every commit and every fsync. It takes 0.3 µs, compared with 1.7 µs in prometheus_client
(tests/journal/test_histogram.py).
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import accumulate

SECONDS = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""Default bucket bounds, from the fsync latency of a fast disk to longer than clients will wait."""


class Histogram:
    """A histogram of durations in seconds.

    Args:
        bounds: Inclusive upper bound of each bucket, in ascending order. One more bucket holds larger values.

    Attributes:
        total: Sum of all observed values.
    """

    __slots__ = ("_bounds", "_counts", "total")

    def __init__(self, bounds: tuple[float, ...] = SECONDS) -> None:
        self._bounds = bounds
        self._counts = [0] * (len(bounds) + 1)
        self.total = 0.0

    def observe(self, seconds: float) -> None:
        """Record one duration. Hot path."""
        self._counts[bisect_left(self._bounds, seconds)] += 1
        self.total += seconds

    @property
    def count(self) -> int:
        """Return the number of observed values."""
        return sum(self._counts)

    @property
    def buckets(self) -> list[tuple[str, float]]:
        """Return (upper bound, cumulative count) for each bucket, as Prometheus expects."""
        names = [*map(str, self._bounds), "+Inf"]
        return list(zip(names, accumulate(self._counts), strict=True))
