"""Keeps one replica's trusted time (`journal.trusted_time`) in step with the voters' clocks."""

from __future__ import annotations

import logging

from journal.errors import BorealError
from journal.log.lookup import place_of, position_after
from journal.runtime.core import Core
from journal.trusted_time import Period, merged

logger = logging.getLogger(__name__)

GUESS_SECONDS = 2.0
"""How long a leader whose clock is not set orders nothing, while it waits for a majority of the clocks to agree."""
WRONG_SECONDS = 2.0
"""How long a leader's clock must be wrong before it hands over. By then it knows whether the others have stepped."""
MARGIN_US_MAX = 60_000_000
"""How far beyond a timestamp in the future its period extends, so that not every later commit needs a new one."""


class Timekeeper:
    """Passes the peers' clock readings to the replica's clock, and tells which members have a wrong clock."""

    def __init__(self, core: Core) -> None:
        self._name = core.settings.name
        self._clock = core.clock
        self._events = core.events
        self._watch = core.clock_watch
        self._consensus = core.consensus
        self._membership = core.membership
        self._monotonic = core.environment.clock.monotonic
        self._not_leader_at = self._right_at = self._monotonic()
        self._clock.commit_before = self._commit_before

    def judge(self) -> None:
        """Adjust the trusted time. The driver's timer calls this, and so does a reading that may set it."""
        clock, now, voters = self._clock, self._monotonic(), self._membership.configuration.voters

        # Only voters count, so that added learners cannot outvote them.
        readings = [reading for reading in map(self._watch.reading, voters) if reading is not None]
        clock.is_leader = self._consensus.is_leader
        clock.judge(readings, len(voters), is_voter=self._name in voters)

        # A leader orders nothing until its clock is set, so it must not wait forever for a majority of the clocks.
        if not clock.is_leader:
            self._not_leader_at = now
        elif not clock.is_set and now - self._not_leader_at > GUESS_SECONDS:
            clock.guess(readings)

        # `should_not_lead` measures from here how long the host's clock has been wrong.
        if not clock.ahead_us():
            self._right_at = now

    def ahead_us(self, name: str) -> int:
        """Return how far a member's clock is ahead of trusted time (µs). 0 if it agrees, or if that is unknown."""
        if name == self._name:
            return self._clock.ahead_us()
        reading = self._watch.reading(name)
        return 0 if reading is None else self._clock.ahead_us(reading)

    def should_not_lead(self, name: str) -> bool:
        """Check whether a member's clock is a reason to let another one lead."""
        if name == self._name:
            return self._monotonic() - self._right_at > WRONG_SECONDS

        # A successor gets no grace period, because another member can be chosen instead.
        return self.ahead_us(name) != 0

    def wrong_times(self, stored: list[Period]) -> list[Period]:
        """Return the periods with wrong timestamps, given those that the journal has. The caller commits a change."""
        clock, newest_us = self._clock, self._events.commit_ts

        # A doubt is a period that this node has found and the journal may lack. It ends once the journal covers it.
        clock.doubts = [each for each in clock.doubts if merged([*stored, each]) != stored]

        # After a reboot, the clock starts from the newest commit timestamp. If that is known to be wrong, it starts
        # again from the beginning of that period.
        known = [first_us for first_us, last_us in [*stored, *clock.doubts] if first_us < newest_us <= last_us]
        if known and not clock.is_confirmed:
            clock.disbelieve(min(known))
            self.judge()

        # Timestamps in the future may also come from a backup, or from a leader of a release without trusted time.
        ahead_us = 0 if known else clock.journal_ahead_us(newest_us)
        if ahead_us:
            present_us = newest_us - ahead_us
            period = self._commit_before(present_us), newest_us + min(ahead_us, MARGIN_US_MAX)
            clock.doubts = merged([*clock.doubts, period])
        return merged([*stored, *clock.doubts])

    def _commit_before(self, time_us: int) -> int:
        """Return where a period of wrong timestamps must begin (µs), if commits after `time_us` are in the future.

        Such a commit may really have happened at any time since the one before it. The result is therefore the last
        commit timestamp at or before `time_us`, or `time_us` itself if no commit is later.
        """
        events = self._events
        if time_us >= events.commit_ts:
            return time_us

        # The events there may be removed or damaged. An earlier time only makes the period longer, which is safe.
        try:
            return place_of(events, position_after(events, time_us) - 1).commit_ts
        except (IndexError, BorealError) as error:
            logger.debug("the last commit before %d is unknown: %s", time_us, error)
            return min(time_us, events.retained_after)
