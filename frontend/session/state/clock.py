"""The system clock in PostgreSQL's representation: microseconds since 2000-01-01 UTC."""

from __future__ import annotations

import time

POSTGRES_EPOCH_US = 946_684_800_000_000
"""2000-01-01 in microseconds since the Unix epoch."""


def postgres_now() -> int:
    """Return the current time in microseconds since 2000-01-01 UTC."""
    return time.time_ns() // 1000 - POSTGRES_EPOCH_US
