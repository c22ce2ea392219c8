"""Measure the adjudicator's memory, CPU time and longest pause: `python -m tests.journal.bench_adjudicator`.

Each proposal has three writes, two of them checked, as in pgbench's simple-update with an index. Proposals are made
just before they are judged, so that the adjudicator holds the only reference to their keys.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable

from journal.adjudication.adjudicator import Adjudicator
from journal.event import Proposal

EVENTS = 200_000
INTERVAL_US = 1000
START_US = 1_800_000_000_000_000


def proposal_of(number: int, snapshot: int) -> Proposal:
    key = (number * 0x9E3779B97F4A7C15 % (1 << 64)).to_bytes(8)
    writes = [(b"\0\0@\1\0\0" + key, b"r", 1), (b"\0\0@\2\0\0" + key, b"h", 0), (b"\0\0@\2\0\1" + key, b"x", 4)]
    return Proposal((START_US + number * INTERVAL_US) << 10, snapshot, writes, dependencies=[(16385, 0), (16386, 0)])


def resident_bytes() -> int:
    with open("/proc/self/statm") as file:
        return int(file.read().split()[1]) * 4096


def measure(make: Callable[..., Adjudicator], events: int, snapshot_age: int) -> None:
    """Fill a window of `events` events, then judge as many again. Snapshots are `snapshot_age` events old."""
    adjudicator = make(window_us=events * INTERVAL_US)
    before, clock = resident_bytes(), time.thread_time
    for phase, first in (("filling", 1), ("pruning", events + 1)):
        total = longest = 0.0
        for start in range(first, first + events, 50):
            numbers = range(start, start + 50)
            batch = [(proposal_of(n, START_US + (n - snapshot_age) * INTERVAL_US), n * INTERVAL_US) for n in numbers]
            began = clock()
            for proposal, timestamp in batch:
                adjudicator.judge(proposal, START_US + timestamp)
            seconds = clock() - began
            total, longest = total + seconds, max(longest, seconds)
        assert adjudicator.position == first + events - 1
        print(
            f"{phase}: {total / events * 1e6:.2f} µs of CPU time and {(resident_bytes() - before) / events:.0f} bytes "
            f"per event, longest batch of 50: {longest * 1e3:.1f} ms"
        )


if __name__ == "__main__":
    measure(Adjudicator, int(sys.argv[1]) if sys.argv[1:] else EVENTS, 32)
