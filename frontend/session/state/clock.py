"""The system clock in PostgreSQL's representation: microseconds since 2000-01-01 UTC."""

from __future__ import annotations

import time
from functools import lru_cache

POSTGRES_EPOCH_US = 946_684_800_000_000
"""2000-01-01 in microseconds since the Unix epoch."""


def postgres_now() -> int:
    """Return the current time in microseconds since 2000-01-01 UTC."""
    return time.time_ns() // 1000 - POSTGRES_EPOCH_US


@lru_cache(maxsize=1 << 14)
def postgres_time(counter_seconds: float) -> int:
    """Convert a past perf_counter() time as `postgres_now` would. The cache keeps the result from varying."""
    # An interruption between the two readings makes a sample too early.
    return max(postgres_now() - round((time.perf_counter() - counter_seconds) * 1e6) for _ in range(3))
