"""Measure the longest time without a commit that each injected fault causes.

A gap is the time between two consecutive acknowledged commits anywhere in the cluster. It is attributed to a fault if
it ends after the fault began, and starts no earlier than `BEFORE_US` before the fault began. A gap counts as `during`
if it starts before the fault is healed, and as `after` otherwise.

If a fault takes its victim out of service (`Fault.silences`), commits that the victim's gateway acknowledges before the
fault is healed are ignored, so that the gap measures the surviving nodes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from dataclasses import dataclass

from tests.cluster.chaos.nemesis import Strike

BEFORE_US = 100_000
_MARGIN_US = 2_000_000


@dataclass(frozen=True)
class Gap:
    """The longest gaps during and after one injected fault, in milliseconds."""

    strike: Strike
    during_ms: float
    after_ms: float


def measure(commits: Sequence[tuple[int, str]], strikes: Sequence[Strike], end_us: int) -> list[Gap]:
    """Return the longest gaps for each injected fault.

    Args:
        commits: (time in microseconds, node name) of each acknowledged commit, in time order.
        strikes: The injected faults, in time order.
        end_us: The time at which the clients were told to stop.
    """
    times = [time_us for time_us, _ in commits]
    found = []
    for place, strike in enumerate(strikes):
        next_us = strikes[place + 1].began_us if place + 1 < len(strikes) else end_us
        first = bisect_left(times, strike.began_us - _MARGIN_US)
        last = bisect_right(times, next_us + 30_000_000)
        counted = [
            time_us
            for time_us, node in commits[first:last]
            if not (strike.fault.silences and node == strike.victim and strike.began_us <= time_us < strike.healed_us)
        ]
        during = after = 0
        for one, other in zip(counted, counted[1:], strict=False):
            if other <= strike.began_us or one < strike.began_us - BEFORE_US:
                continue
            if one >= next_us or (other > next_us and next_us - one <= BEFORE_US):
                break
            if one < strike.healed_us:
                during = max(during, other - one)
            else:
                after = max(after, other - one)
        found.append(Gap(strike, during / 1000, after / 1000))
    return found


def table(gaps: Sequence[Gap]) -> list[str]:
    """Format the gaps as a text table with one line per kind of fault."""
    lines = [
        f"{'fault':<20} {'strikes':>7}  {'during: worst':>13} {'median':>7}  {'after: worst':>12} {'median':>7}   ms"
    ]
    kinds: dict[str, list[Gap]] = {}
    for gap in gaps:
        kinds.setdefault(gap.strike.fault.name, []).append(gap)
    for name, of_kind in sorted(kinds.items()):
        during = sorted(gap.during_ms for gap in of_kind)
        after = sorted(gap.after_ms for gap in of_kind)
        middle = len(of_kind) // 2
        lines.append(
            f"{name:<20} {len(of_kind):>7}  {during[-1]:>13.0f} {during[middle]:>7.0f}  {after[-1]:>12.0f} "
            f"{after[middle]:>7.0f}"
        )
    return lines
