"""Decides whether the link to one peer is slow, from the round trips of the clock probes.

    probe ─▶ answer ─▶ round trip, less what load explains ─▶ above the limit? ─▶ penalty ─▶ slow, until calm for 30 s

**A round trip** lasts until a probe or a later one is answered. The answers that an outage has held back arrive
together, and count as one. A lasting delay therefore gives a late round trip every time, packet loss or a queue gives
some, and an outage gives one, however long it is.

**The limit** is twice the link's usual round trip plus `MARGIN_SECONDS`, but at most `LIMIT_SECONDS_MAX`, which no
supported distance reaches. That bound decides for a link that has been slow since this member started. A link that is
not much slower than the fastest majority is never late, because no other choice of members would be faster.

**Load is not a fault.** A probe also waits for the event loops of both members, and behind the entries on its
connection. A round trip that these can explain counts as neither late nor normal.

**The penalty** works like route flap damping (RFC 2439). Four late round trips in a row make a link slow, and so do two
outages within half a minute, or a lasting share of late round trips above a tenth.
"""

from __future__ import annotations

import math
import statistics
from collections import deque

from journal.raft.messages import LinkReport, LinkState

MARGIN_SECONDS = 0.15
"""Leaves room for jitter, but not for a lost packet, which TCP repeats after a round trip and at least 0.2 s."""
LIMIT_SECONDS_MAX = 0.8
"""The longest supported round trip of 0.5 s, with room for jitter."""
MAJORITY_TIMES = 1.5
"""Factor by which a late round trip must exceed the usual one of the fastest majority."""
OUTAGE_SECONDS = 0.5
"""A round trip that exceeds the limit by this much counts as an outage."""
SILENT_SECONDS = 2.0
"""A link is silent while a probe has waited this much longer than the limit."""
STALL_TIMES = 3
"""How many of its event loop's longest recent stalls a member may add to a round trip."""
BYTES_PER_SECOND_MIN = 2 << 20
"""A link that carries this much is busy and not slow, however long its queue is."""
USUAL_RISE = 0.01 / 3600
"""How fast the usual round trip may rise: 10 ms per hour. A longer route thus becomes normal, but a fault does not."""
TROUBLE_SECONDS = 12.0
"""For this long after a late round trip, a slow link is reported to operators. It bridges the pauses of flapping."""
RECOVERY_SECONDS = 30.0
RECOVERY_SECONDS_MAX = 480.0
RELAPSE_SECONDS = 600.0

_LATE_PENALTY, _OUTAGE_PENALTY = 1.0, 2.5
_DOUBTFUL_PENALTY, _SLOW_PENALTY, _PENALTY_MAX = 1.2, 3.5, 5.0
_PENALTY_KEPT = 0.97
"""The share of the penalty that remains after a normal round trip."""
_RECENT_COUNT = 4
_UNANSWERED_MAX = 64
_ASKED_APART_SECONDS = 0.5
"""A probe that cannot be sent is tried again at every tick. Attempts that are closer than this are not timed."""
_TOGETHER_SECONDS = 2.0
"""Answers to probes that were under way at the same time count as one, unless they arrive this far apart."""


class Hysteresis:
    """Keeps a link or a disk slow until it has been normal for `RECOVERY_SECONDS`. All times are monotonic seconds.

    That period doubles if it becomes slow again within `RELAPSE_SECONDS`, so that a recurring fault is soon left out
    for as long as it recurs.
    """

    def __init__(self) -> None:
        self.is_slow = False
        self._recovery_seconds = RECOVERY_SECONDS
        self.late_at = self._recovered_at = -math.inf

    def on_late(self, now: float, *, is_conclusive: bool) -> None:
        """Record a slow measurement. Any postpones the recovery, but only a conclusive one begins a slow period."""
        self.late_at = now
        if is_conclusive and not self.is_slow:
            is_relapse = now - self._recovered_at < RELAPSE_SECONDS
            doubled_seconds = min(2 * self._recovery_seconds, RECOVERY_SECONDS_MAX)
            self._recovery_seconds = doubled_seconds if is_relapse else RECOVERY_SECONDS
            self.is_slow = True

    def on_normal(self, now: float) -> None:
        """Record a normal measurement, which ends a slow period if the last slow one is old enough."""
        if self.is_slow and now - self.late_at >= self._recovery_seconds:
            self.is_slow, self._recovered_at = False, now


class Link:
    """This member's measurements of the link to one peer. All times are monotonic seconds."""

    def __init__(self) -> None:
        self._unanswered: deque[tuple[int, float]] = deque()  # (number, time) of probes
        self._answered_at = -math.inf  # of the last answer that has counted
        self._carried_bytes = 0  # as of that answer
        self._recent: deque[float] = deque(maxlen=_RECENT_COUNT)
        self._usual_seconds = math.inf
        self._limit_seconds = LIMIT_SECONDS_MAX
        self._was_late = False
        self._penalty = 0.0
        self._hysteresis = Hysteresis()

    def on_asked(self, number: int, now: float) -> None:
        """Start timing a probe. It counts even if it cannot be sent."""
        unanswered = self._unanswered
        is_repeated = bool(unanswered) and now - unanswered[-1][1] < _ASKED_APART_SECONDS
        if not is_repeated and len(unanswered) < _UNANSWERED_MAX:
            unanswered.append((number, now))

    def forget_probes(self) -> None:
        """Stop timing the probes that are unanswered."""
        self._unanswered.clear()

    def on_answered(
        self,
        number: int,
        now: float,
        *,
        peer_started_at: float,
        stall_seconds: float,
        carried_bytes: int,
        majority_seconds: float,
    ) -> None:
        """End the round trip of the probes up to `number`, and judge it.

        Args:
            peer_started_at: When the peer's process started, by this member's clock.
            stall_seconds: The sum of the longest recent stalls of the two members' event loops.
            carried_bytes: The total that the two processes have received from each other.
            majority_seconds: The usual round trip within the fastest majority, or 0 if that is unknown.
        """
        unanswered, previous_at = self._unanswered, self._answered_at
        if not unanswered or unanswered[0][0] > number:
            return
        _, asked_at = unanswered[0]
        while unanswered and unanswered[0][0] <= number:
            unanswered.popleft()
        if asked_at < previous_at and now - previous_at < _TOGETHER_SECONDS:
            return

        # The probe may have waited behind everything that the connections have delivered since the previous answer.
        load_seconds = STALL_TIMES * stall_seconds + (carried_bytes - self._carried_bytes) / BYTES_PER_SECOND_MIN
        self._answered_at, self._carried_bytes = now, carried_bytes

        # The first answer to or from a process has also waited for that process and for the connections.
        if previous_at > peer_started_at:
            self._learn(now - asked_at, now - previous_at, majority_seconds)
            self._judge(now - asked_at, load_seconds, now)

    def _learn(self, seconds: float, elapsed_seconds: float, majority_seconds: float) -> None:
        """Update the usual round trip and the limit with a round trip, `elapsed_seconds` after the previous one."""
        self._recent.append(seconds)
        risen_seconds = self._usual_seconds + USUAL_RISE * elapsed_seconds
        self._usual_seconds = min(statistics.median(self._recent), risen_seconds)
        by_past_seconds = min(2 * self._usual_seconds + MARGIN_SECONDS, LIMIT_SECONDS_MAX)
        self._limit_seconds = max(by_past_seconds, MAJORITY_TIMES * majority_seconds)

    def _judge(self, seconds: float, load_seconds: float, now: float) -> None:
        """Count a round trip as late, as normal, or as neither if `load_seconds` explain why it is above the limit."""
        excess_seconds = seconds - load_seconds - self._limit_seconds
        self._was_late = excess_seconds > 0
        if self._was_late:
            added = _OUTAGE_PENALTY if excess_seconds > OUTAGE_SECONDS else _LATE_PENALTY
            self._penalty = min(self._penalty + added, _PENALTY_MAX)
            self._hysteresis.on_late(now, is_conclusive=self._penalty > _SLOW_PENALTY)
        elif seconds <= self._limit_seconds:
            self._penalty *= _PENALTY_KEPT
            self._hysteresis.on_normal(now)

    def is_troubled(self, now: float) -> bool:
        """Check whether the link is slow for a present reason, and is not just waiting for its recovery period."""
        return self._hysteresis.is_slow and now - self._hysteresis.late_at < TROUBLE_SECONDS

    def waited_seconds(self, now: float) -> float:
        """Return the age of the oldest probe that has not been answered, or 0."""
        return now - self._unanswered[0][1] if self._unanswered else 0.0

    def report(self, now: float) -> LinkReport | None:
        """Return the state of the link, or None if no round trip has been measured yet."""
        if not self._recent:
            return None

        overdue_seconds = self.waited_seconds(now) - self._limit_seconds
        if self._hysteresis.is_slow:
            state = LinkState.SLOW
        elif overdue_seconds > SILENT_SECONDS:
            state = LinkState.SILENT
        elif self._was_late or overdue_seconds > 0 or self._penalty > _DOUBTFUL_PENALTY:
            state = LinkState.DOUBTFUL
        else:
            state = LinkState.NORMAL

        # Behind a growing queue, the round trips that have ended are much shorter than the present one.
        present_seconds = self.waited_seconds(now) if state is LinkState.SLOW else 0.0
        return LinkReport(state, max(statistics.fmean(self._recent), present_seconds), self._usual_seconds)
