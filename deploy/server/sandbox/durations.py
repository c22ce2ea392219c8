"""Parses the durations that `boreal serve --wan` and the `boreal sandbox` commands take."""

from __future__ import annotations

import itertools
import re

from deploy.server.sandbox.faults import ClusterError, Delay

_DURATION = re.compile(r"([+-]?\d+(?:\.\d+)?)(us|ms|s)?")
_UNIT_US = {"us": 1, "ms": 1000, "s": 1_000_000, None: 1000}


def parse_duration_us(text: str) -> int:
    """Parse a duration such as `12ms`, `250us` or `-1.5s` into microseconds.

    A number without a unit means milliseconds. Raise ClusterError for invalid input.
    """
    found = _DURATION.fullmatch(text.strip())
    if found is None:
        raise ClusterError(f"{text!r} is not a valid duration; write 12ms, 250us or 1.5s")
    return round(float(found[1]) * _UNIT_US[found[2]])


def parse_wan(text: str, count: int) -> dict[tuple[int, int], Delay]:
    """Parse `--wan` into delays, keyed by pairs of zero-based indexes of `count` regions.

    The text lists the links in the order 1-2, 1-3, …, 2-3, …. Each is a round-trip time (`80ms`) or its two directions
    (`30ms+50ms`), optionally with jitter (`80ms~2ms`). Raise ClusterError for invalid input.
    """
    pairs = list(itertools.combinations(range(count), 2))
    delays = [_parse_delay(part) for part in text.split(",")]
    if min(map(min, delays)) < 0:
        raise ClusterError(f"--wan {text}: a delay cannot be negative")
    if len(delays) != len(pairs):
        shown = ", ".join(f"{first + 1}-{second + 1}" for first, second in pairs)
        raise ClusterError(f"--wan {text}: {len(pairs)} round-trip times are needed, for the pairs {shown}")
    return dict(zip(pairs, delays, strict=True))


def _parse_delay(text: str) -> Delay:
    times, has_jitter, jitter = text.partition("~")
    out, has_directions, back = times.partition("+")
    out_us, jitter_us = parse_duration_us(out), parse_duration_us(jitter) if has_jitter else 0
    if has_directions:
        return Delay(out_us, parse_duration_us(back), jitter_us)
    return Delay(out_us / 2, out_us / 2, jitter_us)
