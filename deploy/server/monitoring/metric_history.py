"""The last hour of throughput, commit latency and conflicts, which `GET /metrics?history` returns for the console.

A timer reads counters that the node keeps anyway. It does not use `deploy.server.monitoring.metrics`, whose libraries a
node loads only for its first HTTP client.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from deploy.server.monitoring.samples import Samples, total

if TYPE_CHECKING:
    from frontend.services.node_state import Services

INTERVAL_SECONDS = 5
POINTS_MAX = 3600 // INTERVAL_SECONDS


class Point(msgspec.Struct):
    """Rates per second and commit latencies in the interval that ends `at_ms` after the Unix epoch.

    `writes` counts the write transactions of all nodes. The latencies are None if this node committed none.
    `lock_waiting` is the number of sessions that wait for a lock at the end of the interval.
    """

    at_ms: int
    writes: float
    transactions: float
    conflicts: float
    lock_waits: float
    median_ms: float | None
    p99_ms: float | None
    lock_waiting: int = 0


class Counters(NamedTuple):
    """The totals behind the four rates of a `Point`, the `Histogram.buckets` of commit latency, and `lock_waiting`."""

    monotonic_seconds: float
    totals: tuple[int, int, int, int]
    buckets: list[tuple[str, float]]
    lock_waiting: int = 0


def read_counters(position: int, services: Services | None, secondaries: Sequence[Samples] = ()) -> Counters:
    """Return the counters of all of a node's processes at a journal position. `services` is None without SQL."""
    if services is None:
        return Counters(time.monotonic(), (position, 0, 0, 0), [])
    from frontend.wire.codec.messages import errors_sent  # only SQL nodes load the protocol

    committed = sum(each.committed for each in services.sessions.counts.values())
    totals = (
        position,
        committed + round(total(secondaries, "boreal_transactions", "committed")),
        errors_sent["40001"] + round(total(secondaries, "boreal_errors", "40001")),
        services.row_locks.waits_count + round(total(secondaries, "boreal_lock_waits")),
    )
    own = services.committer.commits.buckets
    buckets = [(bound, count + total(secondaries, "boreal_commit_seconds", bound)) for bound, count in own]
    waiting = count_lock_waiting(services) + round(total(secondaries, "boreal_lock_waiting"))
    return Counters(time.monotonic(), totals, buckets, waiting)


def count_lock_waiting(services: Services) -> int:
    """Count the sessions of this process that are waiting for a lock."""
    from frontend.session.state.client import clients_of

    return sum(bool(client.lock_wait.kind) for client in clients_of(services))


class MetricHistory:
    """The latest `points` of a node, oldest first."""

    def __init__(self) -> None:
        self.points: deque[Point] = deque(maxlen=POINTS_MAX)

    async def run(self, read: Callable[[], Counters]) -> None:
        """Add a point every `INTERVAL_SECONDS` until canceled."""
        after = read()
        while True:
            await asyncio.sleep(INTERVAL_SECONDS)
            before, after = after, read()
            self.add(before, after)

    def add(self, before: Counters, after: Counters) -> None:
        """Add the point for the interval between two readings."""
        seconds = after.monotonic_seconds - before.monotonic_seconds
        writes, transactions, conflicts, lock_waits = (
            round((new - old) / seconds, 1) for old, new in zip(before.totals, after.totals, strict=True)
        )
        buckets = [(bound, new - old) for (bound, old), (_, new) in zip(before.buckets, after.buckets, strict=True)]
        latencies = _quantile_ms(buckets, 0.5), _quantile_ms(buckets, 0.99)
        at_ms = round(time.time() * 1000)
        self.points.append(Point(at_ms, writes, transactions, conflicts, lock_waits, *latencies, after.lock_waiting))


def _quantile_ms(buckets: list[tuple[str, float]], quantile: float) -> float | None:
    """Estimate a quantile as Prometheus's histogram_quantile does. Return None if the buckets are empty."""
    low = below = 0.0
    for bound, count in buckets:
        high, rank = low if bound == "+Inf" else float(bound), quantile * buckets[-1][1]
        if count >= rank > 0:
            return round(1000 * (low + (high - low) * (rank - below) / (count - below)), 2)
        low, below = high, count
    return None
