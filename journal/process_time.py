"""The trusted time of this process, for code outside the journal that would otherwise call `time.time`.

A node or a service adopts its `TrustedClock` while it runs. Any other process, such as a command, has only the host's
clock. The journal itself never uses this module, because its clocks are injected.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager

from journal.trusted_time import TrustedClock

_adopted: list[TrustedClock] = []


@contextmanager
def adopt(clock: TrustedClock) -> Iterator[None]:
    """Make a clock the process's until the block ends."""
    _adopted.append(clock)
    try:
        yield
    finally:
        _adopted.remove(clock)


def trusted_time() -> float:
    """Return the time with which to date a record or check a validity period, in seconds since the Unix epoch."""
    # The slice is the newest clock, or nothing. Unlike a test and an index, it is safe if another thread ends its
    # block.
    for clock in _adopted[-1:]:
        if clock.is_set:
            return clock.trusted_us() / 1e6
    return time.time()


def expiry_time() -> float:
    """Return the time by which to delete something for its age, in seconds since the Unix epoch."""
    for clock in _adopted[-1:]:
        return clock.expiry_us() / 1e6
    return time.time_ns() / 1e9
