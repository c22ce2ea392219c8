"""Clock skew detection. Members compare their clocks, because a clock's self-reported error bound may be wrong.

    probe ─▶ peer ─▶ reply (the peer's wall clock time and its error bound)
      └── round trip ──┘   offset = peer's time − midpoint of ours, ± half the round trip (NTP, RFC 5905 §8)

Each peer is probed once a second. Samples are stored relative to this node's *monotonic* clock, so a step of the local
wall clock changes all offsets immediately, without waiting for another reply. For each peer, the sample with the
smallest error is used, and that error grows with the sample's age. A new sample that contradicts it replaces it,
because the peer's clock must have been stepped.

Two clocks *agree* if their offset is within the sum of both error bounds, the sample's error and `ALLOWANCE_US`.
Otherwise one of them is wrong, and the majority decides which: a node trusts its clock while more of the compared
clocks, including its own, agree with it than disagree. If only two nodes are compared and they disagree, both distrust
their clocks. A clock that has not been compared with any other is not trusted, unless there is no other node. A clock
without an error bound is neither trusted nor used as evidence.

**Purpose.** Strong reads do not depend on the time of day, but commit timestamps do, and with them AS OF reads and
retention. The samples therefore decide the trusted time (`reading`, `journal.trusted_time`), which needs no error
bounds but has a coarse tolerance. Within it, a leader that distrusts its clock publishes no closed timestamps
(`may_close_timestamps`), and the operator is warned. The probes also measure the round trips (`journal.raft.timeouts`,
`journal.raft.links`).

**Limitations.** The resolution is half a round trip: between regions 60 ms apart, an error below 30 ms may go
undetected unless a closer member sees it. The error bounds come from the operator or the kernel. Skew within them is
not detected and is harmless.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Collection
from typing import NamedTuple

from journal.environment import ClockErrorSource, WallClock
from journal.raft.free_space import UNLIMITED
from journal.raft.messages import ClockAnswer, ClockQuestion, Health, SideMessage
from journal.trusted_time import Reading, read_offset

logger = logging.getLogger(__name__)

ALLOWANCE_US = 250
"""Extra tolerance for the time spent reading clocks and for event loop delays."""
PROBE_SECONDS = 1.0
"""Interval between clock probes to a peer. A reply that takes longer is ignored."""
FRESH_SECONDS = 5.0
"""Samples older than this are ignored."""
RECOVERY_SECONDS = 2.0
"""How long a distrusted clock must agree with its peers before it is trusted again."""
DRIFT = 500e-6
"""Maximum drift rate between two clocks (500 ppm), which the kernel assumes for an uncorrected clock."""
_ROUND_TRIPS_COUNT = 5
_UNKNOWN = -1


class _Asked(NamedTuple):
    number: int
    monotonic: float


class _Sample(NamedTuple):
    """A peer's wall clock minus this node's monotonic clock, in µs, measured at the monotonic time `taken`.

    `trusted_lead_us` is how far the peer's trusted time was ahead of its wall clock, or None if it has not said.
    """

    difference_us: float
    half_round_trip_us: float
    taken: float
    bound_us: int | None
    trusted_lead_us: int | None

    def error_us(self, now: float) -> float:
        """Return the error bound of `difference_us` at the monotonic time `now`, including drift."""
        return self.half_round_trip_us + (now - self.taken) * DRIFT * 1e6


class ClockOffset(NamedTuple):
    """The measured offset of a peer's clock, in µs.

    Attributes:
        offset_us: How far the peer's clock is ahead of this node's.
        error_us: The measurement error of `offset_us`.
        bound_us: The peer's self-reported error bound; None if it has none.
        agrees: Whether the offset is within the error bounds; None if either clock has no bound.
    """

    offset_us: int
    error_us: int
    bound_us: int | None
    agrees: bool | None


class ClockSkewMonitor:
    """Decides whether this node's clock can be trusted, by comparing it with the peers' clocks.

    Args:
        clock: The host's clock.
        error: Provides that clock's self-reported error bound.
        post: Sends a message to a peer; returns False if that is not possible now.
        peers: Returns the names of the other members.

    Attributes:
        on_asked: Called with the peer's name and the number of each probe that is due, even if it cannot be sent.
    """

    def __init__(
        self,
        clock: WallClock,
        error: ClockErrorSource,
        post: Callable[[str, SideMessage], bool],
        peers: Callable[[], Collection[str]],
    ) -> None:
        self._clock = clock
        self._error = error
        self._post = post
        self._peers = peers
        self.on_asked: Callable[[str, int], None] = lambda name, number: None
        self._round_trips: dict[str, deque[float]] = {}
        self._number = 0
        self._asked: dict[str, _Asked] = {}
        self._samples: dict[str, _Sample] = {}
        self._offsets: dict[str, ClockOffset] = {}
        self._basis_us = read_offset(clock)[0]  # The wall clock minus the monotonic clock, at the last `judge`.
        self._trusted = False
        self._distrusted = False
        self._agrees_since: float | None = None

    # ---- state queries ----------------------------------------------------------------------------------------------

    @property
    def trusted(self) -> bool:
        """Return whether this node's clock is within its error bound, judging by the other members' clocks."""
        if abs(read_offset(self._clock)[0] - self._basis_us) > ALLOWANCE_US:
            self.judge()  # the wall clock has just been stepped
        return self._trusted

    @property
    def distrusted(self) -> bool:
        """Return whether this node's clock was compared with others and found to be wrong.

        A clock is neither trusted nor distrusted if it has no error bound or has not been compared yet.
        """
        return not self.trusted and self._distrusted

    @property
    def may_close_timestamps(self) -> bool:
        """Return whether a leader may use this clock to promise that no later commit will have an earlier timestamp.

        Other nodes' reads rely on these promises (closed timestamps), so the peers' clocks must confirm this one. The
        result is also True if this clock has no error bound, or only this one has. The closed timestamp then keeps
        advancing for historical (AS OF) reads.
        """
        if self.trusted or self._error.error_us() is None:
            return True
        return bool(self._offsets) and all(each.bound_us is None for each in self._offsets.values())

    def round_trip_seconds(self, name: str) -> float:
        """Return the shortest of the last few round trips to a peer, or 0 if none has been measured."""
        return min(self._round_trips.get(name, [0.0]))

    def offset(self, name: str) -> ClockOffset | None:
        """Return the measured offset of a peer's clock, or None if there is no recent sample."""
        return self._offsets.get(name)

    def reading(self, name: str) -> Reading | None:
        """Return a peer's clocks relative to this node's monotonic clock, or None if there is no recent sample."""
        sample, now = self._samples.get(name), self._clock.monotonic()
        if sample is None or now - sample.taken > FRESH_SECONDS:
            return None
        offset_us, lead_us = round(sample.difference_us), sample.trusted_lead_us
        return Reading(offset_us, round(sample.error_us(now)), None if lead_us is None else offset_us + lead_us)

    # ---- messages ---------------------------------------------------------------------------------------------------

    def on_timer(self) -> None:
        """Ask each peer for its time, at most once a second, and reevaluate whether this node's clock is trusted."""
        now = self._clock.monotonic()
        peers = self._peers()

        # The clock of a removed member is no longer evidence.
        for name in [*self._samples, *self._asked]:
            if name not in peers:
                self._samples.pop(name, None)
                self._asked.pop(name, None)
                self._round_trips.pop(name, None)

        # A probe stays recorded after its reply, so that it also limits the rate. One that cannot be sent is tried
        # again at the next tick.
        for name in peers:
            asked = self._asked.get(name)
            if asked is None or now - asked.monotonic >= PROBE_SECONDS:
                self._number += 1
                self.on_asked(name, self._number)
                if self._post(name, ClockQuestion(self._number)):
                    self._asked[name] = _Asked(self._number, self._clock.monotonic())
        self.judge()

    def forget_probes(self) -> None:
        """Ignore the replies to the probes so far, which have waited during a pause, and probe at the next tick."""
        self._asked.clear()

    def on_probe(
        self,
        name: str,
        question: ClockQuestion,
        disk_us: int = _UNKNOWN,
        room_bytes: int = UNLIMITED,
        trusted_us: int = 0,
        health: Health | None = None,
    ) -> None:
        """Reply to a peer's clock probe. The reply also carries this member's health (see `ClockAnswer`)."""
        wall_us = self._clock.wall_us()
        bound_us = self._error.error_us()
        error_us = _UNKNOWN if bound_us is None else bound_us
        self._post(name, ClockAnswer(question.number, wall_us, error_us, disk_us, room_bytes, trusted_us, health))

    def on_reply(self, name: str, answer: ClockAnswer) -> None:
        """Record the clock sample from a peer's reply, unless the stored sample is still more accurate."""
        now = self._clock.monotonic()
        asked = self._asked.get(name)
        if asked is None or asked.number != answer.number:
            return  # a newer probe has already been sent
        self._round_trips.setdefault(name, deque(maxlen=_ROUND_TRIPS_COUNT)).append(now - asked.monotonic)

        # The peer has read its clock at some time during the round trip. Assuming the middle errs by at most half of
        # it.
        middle_us = (asked.monotonic + now) / 2 * 1e6
        bound_us = None if answer.error_us == _UNKNOWN else answer.error_us
        lead_us = answer.trusted_us - answer.wall_us if answer.trusted_us else None
        sample = _Sample(answer.wall_us - middle_us, (now - asked.monotonic) / 2 * 1e6, now, bound_us, lead_us)

        # A slow reply is less accurate than an older, faster one. That one stays, unless the peer's clock has been
        # stepped since, or it would expire before it is replaced.
        kept = self._samples.get(name)
        if kept is not None and kept.bound_us == bound_us:
            apart_us = abs(sample.difference_us - kept.difference_us)
            is_consistent = apart_us <= sample.half_round_trip_us + kept.error_us(now) + ALLOWANCE_US
            is_more_accurate = kept.error_us(now) < sample.half_round_trip_us
            if is_consistent and is_more_accurate and now - kept.taken < FRESH_SECONDS / 2:
                self._samples[name] = kept._replace(trusted_lead_us=lead_us)
                return
        self._samples[name] = sample
        self.judge()

    # ---- evaluation -------------------------------------------------------------------------------------------------

    def judge(self) -> None:
        """Recompute the peers' offsets from the current samples, and decide whether this node's clock is trusted."""
        self._basis_us, now = read_offset(self._clock)
        own_us = self._error.error_us()
        self._offsets = {
            name: self._compare(sample, now, own_us)
            for name, sample in self._samples.items()
            if now - sample.taken <= FRESH_SECONDS
        }

        # A comparison gives None if either clock has no error bound, and then counts for neither side.
        agree = [name for name, each in self._offsets.items() if each.agrees]
        others = [name for name, each in self._offsets.items() if each.agrees is False]
        if own_us is None:  # This clock makes no claim that could be right or wrong.
            self._trusted = self._distrusted = False
            self._agrees_since = None
        elif not self._peers() or (agree and len(agree) + 1 > len(others)):
            # The majority, with this clock, agrees. One that was wrong must agree for a while, so that trust does not
            # flap.
            if self._agrees_since is None:
                self._agrees_since = now
            if not self._distrusted or now - self._agrees_since >= RECOVERY_SECONDS:
                if self._distrusted:
                    logger.warning(
                        "this host's clock agrees with %s again, and is trusted", ", ".join(agree) or "itself"
                    )
                self._trusted, self._distrusted = True, False
        else:
            # Having no evidence ends the trust too. Only a clock that disagrees is a reason to alarm the operator.
            self._trusted = False
            self._agrees_since = None
            if others and not self._distrusted:
                self._distrusted = True
                logger.error(
                    "this host's clock is no longer trusted: %s; the reported error bound is %.1f ms",
                    ", ".join(f"offset of {name} is {self._offsets[name].offset_us / 1000:+.1f} ms" for name in others),
                    own_us / 1000,
                )

    def _compare(self, sample: _Sample, now: float, own_us: int | None) -> ClockOffset:
        """Return a peer's offset from this node's wall clock as it is now, given this clock's error bound `own_us`."""
        offset_us = sample.difference_us - self._basis_us
        error_us = sample.error_us(now)
        agrees = None
        if own_us is not None and sample.bound_us is not None:
            agrees = abs(offset_us) <= own_us + sample.bound_us + error_us + ALLOWANCE_US
        return ClockOffset(round(offset_us), round(error_us), sample.bound_us, agrees)
