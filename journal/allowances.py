"""Limits on the rate at which each payer uses something that all share: calls, CPU time, or bytes of the log.

A payer is an account, a cluster, or the address of a client that has not logged in. Use is charged afterward, because
most costs are known only then. A payer that has exhausted its allowance is refused, or waits, until time has paid off
the excess.
"""

from __future__ import annotations

import time
from collections.abc import Hashable

PAYERS_MAX = 10_000


class Allowances:
    """A token bucket for each payer, kept as the monotonic time at which it is full again.

    Args:
        burst_seconds: How much of its allowance a payer may save up.
    """

    def __init__(self, burst_seconds: float) -> None:
        self._burst_seconds = burst_seconds
        self._full_at: dict[Hashable, float] = {}  # the most recently charged is last

    def is_exhausted(self, payer: Hashable) -> bool:
        """Check whether a payer has used more than it had saved up."""
        return self._full_at.get(payer, 0.0) > time.monotonic() + self._burst_seconds

    def delay_seconds(self, payer: Hashable) -> float:
        """Return the time until a payer is no longer exhausted, or 0."""
        return max(self._full_at.get(payer, 0.0) - time.monotonic() - self._burst_seconds, 0.0)

    def charge(self, payer: Hashable, amount: float, per_second: float) -> None:
        """Count an amount against a payer that is allowed `per_second`."""
        self._full_at[payer] = max(self._full_at.pop(payer, 0.0), time.monotonic()) + amount / per_second
        if len(self._full_at) > PAYERS_MAX:
            del self._full_at[next(iter(self._full_at))]
