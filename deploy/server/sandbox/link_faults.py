"""The faults of a link short of a lasting cut: delay, loss, low bandwidth and flapping.

The faults apply above TCP, so they are what a program would notice. A lost packet is retransmitted, and holds up the
data behind it meanwhile. Each process has the bandwidth to itself, because the processes of a host share only a file.
Faults that change with time follow the machine's wall clock, so that all processes agree.
"""

from __future__ import annotations

import math
import random
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Annotated

import msgspec
from msgspec import Meta

PACKET_BYTES = 1400
RETRANSMIT_SECONDS = 0.2
"""Linux's shortest retransmission timeout, which doubles with each loss of the same packet."""
RETRANSMIT_SECONDS_MAX = 3.2
BURST_SECONDS = 0.02
"""A link that was idle may use this much of its bandwidth in a burst, so that a fast one needs no timer per packet."""
STEP_SECONDS = 5.0
"""How long each step of a growing delay lasts."""


class LinkFault(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """One fault of some of a node's links. Any number of them can overlap.

    Attributes:
        outward, inward: The peers for which it affects the data that this node sends, and that it receives.
        began_at: The Unix time from which the steps and the flapping count.
        delays_ms: The one-way delay that it adds in each step. The last step lasts.
        loss: The share of packets that it drops.
        bytes_per_second: The bandwidth, or 0 for no limit.
        flap_seconds: Unless 0, the connections to the `outward` peers are cut and restored for this long in turn.
    """

    outward: tuple[str, ...] = ()
    inward: tuple[str, ...] = ()
    began_at: float = 0.0
    delays_ms: tuple[float, ...] = ()
    loss: Annotated[float, Meta(ge=0, lt=1)] = 0.0
    bytes_per_second: Annotated[float, Meta(ge=0)] = 0.0
    flap_seconds: Annotated[float, Meta(ge=0)] = 0.0

    def is_down(self, now: float) -> bool:
        """Check whether the fault cuts its links at a Unix time."""
        return self.flap_seconds > 0 and (now - self.began_at) % (2 * self.flap_seconds) < self.flap_seconds

    def delay_seconds(self, now: float) -> float:
        """Return the one-way delay that the fault adds at a Unix time."""
        step = int(max(now - self.began_at, 0) / STEP_SECONDS)
        return self.delays_ms[min(step, len(self.delays_ms) - 1)] / 1000 if self.delays_ms else 0.0


@dataclass
class Impairment:
    """The sum of the faults in one direction of the link to a peer.

    Attributes:
        busy_until: The monotonic time until which earlier packets, of any connection, use up the bandwidth.
    """

    delay_seconds: float = 0.0
    loss: float = 0.0
    bytes_per_second: float = math.inf
    busy_until: float = 0.0

    def transmit(self, byte_count: int, now: float) -> float:
        """Take bandwidth for a packet, and return the monotonic time at which it has passed, after any losses."""
        self.busy_until = max(self.busy_until, now - BURST_SECONDS) + byte_count / self.bytes_per_second

        passed_at, timeout_seconds = self.busy_until, RETRANSMIT_SECONDS
        while random.random() < self.loss and timeout_seconds <= RETRANSMIT_SECONDS_MAX:
            passed_at = max(passed_at, now) + timeout_seconds
            timeout_seconds *= 2
        return passed_at


Impairments = dict[tuple[str, bool], Impairment]
"""By the name of the peer, and whether the direction is that from the peer."""


def combine(faults: Iterable[LinkFault], now: float, earlier: Impairments) -> Impairments:
    """Return the impaired directions at a Unix time. Delays add up, losses compound, and the lowest bandwidth holds."""
    found: Impairments = defaultdict(Impairment)
    for fault in faults:
        for direction in [(name, False) for name in fault.outward] + [(name, True) for name in fault.inward]:
            total = found[direction]
            total.delay_seconds += fault.delay_seconds(now)
            total.loss = 1 - (1 - total.loss) * (1 - fault.loss)
            total.bytes_per_second = min(total.bytes_per_second, fault.bytes_per_second or math.inf)
            total.busy_until = earlier.get(direction, total).busy_until
    return dict(found)
