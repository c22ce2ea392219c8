"""Trusted time: the time of day that no single clock can change. Commit timestamps and every expiry use it.

    trusted time = monotonic clock + offset         expiry time = trusted time − lag

`TrustedClock.judge` adjusts the offset. It looks for a time on which a majority of the voters' clocks agree, and
prefers this host's own clock, so that commit timestamps match what its clients see. A single node is its own majority.

| the majority's time is              | trusted time                                                                |
| ----------------------------------- | --------------------------------------------------------------------------- |
| within `TOLERANCE_US`               | follows it                                                                  |
| further away, which is a *step*     | continues on the monotonic clock, and *jumps* if the step lasts (`wait_us`) |
| unknown, because no majority agrees | continues on the monotonic clock                                            |

A step may be a fault or a correction, and only its duration tells which. Timestamps cannot go back, so a wrong jump
costs much more than a late one. The monotonic clock counts while the machine is suspended, so waking is not a step.

**Starts.** The state is saved with the identity of the boot, so a restart neither hides a step nor ends a wait. After a
reboot, nothing tells a wrong clock from a long downtime. The majority's time is then accepted, unless it is
earlier than what the node has already seen.

**Expiry** lags behind every jump forward, including that of a reboot, until the new time has lasted too.

**Doubts.** A jump shows that recent timestamps were wrong, or that some times of day have occurred twice. The clock
keeps those periods until the node has stored them in the journal (`storage.wrong_times`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import NamedTuple

import msgspec

from journal.disk_files import decode_checked, encode_checked, read_file, write_file
from journal.environment import Disk, WallClock
from journal.errors import CorruptData

logger = logging.getLogger(__name__)

TOLERANCE_US = 500_000
"""Clocks agree if they differ by at most this much, plus the error of the measurement."""
STEP_WAIT_US = (10_000_000, 300_000_000)
"""A step must last as long as it is large, within these (minimum, maximum) bounds, before trusted time jumps."""
EXPIRY_WAIT_US_MAX = 3_600_000_000
"""After a jump forward, expiry waits as long as the jump is large, up to this bound."""
PERIODS_MAX = 64
FILE_NAME = "clock"
FOREVER_US = 1 << 62
_SAVE_RETRY_US = 10_000_000
_READINGS_MAX = 4
_READING_SECONDS_MAX = 50e-6

Period = tuple[int, int]
"""The times t with first < t <= second, in µs since the Unix epoch."""


class Reading(NamedTuple):
    """Another host's clocks, each minus this host's monotonic clock, in µs.

    Attributes:
        offset_us, error_us: Its wall clock, and the error of the measurement.
        trusted_us: Its trusted time. None if that is not confirmed, or if its release has none.
    """

    offset_us: int
    error_us: int = 0
    trusted_us: int | None = None

    def agrees_with(self, offset_us: int, error_us: int = 0) -> bool:
        """Check whether the wall clock is within the tolerance of another one."""
        return abs(self.offset_us - offset_us) <= TOLERANCE_US + self.error_us + error_us


class ClockReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """What is wrong with the time on one host. The defaults mean that nothing is.

    Attributes:
        host_ahead_us: How far the host's clock is ahead of trusted time, or behind if negative. 0 if they agree.
        step_us, step_wait_us: A step of the majority's clocks, and how much longer it must last to be accepted.
        expiry_lag_us: How far the time by which things expire is behind trusted time.
        journal_ahead_us: How far the newest commit timestamp is ahead of trusted time.
        is_guess: Whether the node has had to choose a time, because no majority of the clocks agrees.
    """

    host_ahead_us: int = 0
    step_us: int = 0
    step_wait_us: int = 0
    expiry_lag_us: int = 0
    journal_ahead_us: int = 0
    is_guess: bool = False


class _Step(msgspec.Struct, array_like=True, frozen=True):
    """The offset to which the majority's clocks have stepped, and the monotonic time (µs) at which that was seen."""

    offset_us: int
    since_us: int


class _Jump(msgspec.Struct, array_like=True, frozen=True):
    """A jump of the trusted time, and the time after which timestamps are wrong if it turns out to be a mistake."""

    size_us: int = 0
    after_us: int = 0


class _Saved(msgspec.Struct, array_like=True, frozen=True):
    boot_id: str
    monotonic_us: int
    offset_us: int
    lag_us: int
    lag_until_us: int
    step: _Step | None
    doubts: list[Period]
    jump: _Jump


def read_offset(clock: WallClock) -> tuple[float, float]:
    """Return (wall clock minus monotonic clock in µs, monotonic seconds), read nearly simultaneously."""
    # Try again if the process was interrupted between the readings, which would distort the difference.
    for _ in range(_READINGS_MAX):
        before = clock.monotonic()
        wall_us = clock.wall_us()
        after = clock.monotonic()
        if after - before <= _READING_SECONDS_MAX:
            break
    return wall_us - (before + after) / 2 * 1e6, after


def timed_reading(wall_us: int, trusted_us: int, asked_at: float, answered_at: float) -> Reading:
    """Return the reading from a reply with these times (µs; 0 for no trusted time), given local monotonic seconds."""
    # The peer read its clocks at some time during the round trip, so the middle is off by at most half of it.
    middle_us = round((asked_at + answered_at) / 2 * 1e6)
    error_us = round((answered_at - asked_at) / 2 * 1e6)
    return Reading(wall_us - middle_us, error_us, trusted_us - middle_us if trusted_us else None)


def wait_us(step_us: int) -> int:
    """Return how long a step of this size (µs) must last before trusted time follows it."""
    shortest_us, longest_us = STEP_WAIT_US
    return min(max(abs(step_us), shortest_us), longest_us)


class TrustedClock:
    """The trusted time of one process. Its owner calls `judge` a few times a second. Any thread may read the time.

    Attributes:
        is_set: Whether timestamps may be issued. Until then, the time is only a lower bound.
        is_confirmed: Whether a majority has agreed with the time since the host was booted.
        is_leader: Whether this node's time goes into commit timestamps. Its owner keeps this up to date.
        doubts: The periods with wrong timestamps that are not known to be stored in the journal.
        commit_before: Moves a time back to the last commit timestamp at or before it, unless no commit is later. Set by
            an owner that has a journal.
    """

    def __init__(self, host: WallClock) -> None:
        self._host = host
        self._monotonic = host.monotonic
        self._offset_us = self._read_host().offset_us
        self._error_us = 0  # of the measurement from which the offset was taken
        self._seen_us = 0
        """The latest time that had certainly passed when this process started, or 0 if none is known."""
        self._lag_us = self._lag_until_us = 0  # how far expiry is behind, and until which monotonic time
        self._step: _Step | None = None
        self._jump = _Jump()
        self._file: tuple[Disk, str, str] | None = None  # (disk, path, boot id)
        self._saved: _Saved | None = None
        self._save_at_us = 0  # after a failure, the monotonic time of the next attempt
        self.is_set = self.is_confirmed = self.is_leader = False
        self.doubts: list[Period] = []
        self.commit_before: Callable[[int], int] = lambda time_us: time_us

    # ---- reading the time -------------------------------------------------------------------------------------------

    def trusted_us(self) -> int:
        """Return the trusted time in µs since the Unix epoch. It goes back when a step backward has lasted."""
        return self._monotonic_us() + self._offset_us

    def confirmed_us(self) -> int:
        """Return the trusted time for other nodes to rely on, or 0 if it is not confirmed."""
        return self.trusted_us() if self.is_confirmed else 0

    def expiry_us(self) -> int:
        """Return the time (µs since the Unix epoch) by which something is deleted for its age, or 0 if unknown."""
        if not (self.is_set or self._seen_us):
            return 0

        # Deleting too late is harmless and deleting too early is not, so the earliest plausible time counts: that
        # before a jump forward, that after a pending step backward, or that of the host while none is confirmed.
        offset_us = self._offset_us - self._lag_us
        step = self._step  # read once, because another thread may reset it
        if step is not None:
            offset_us = min(offset_us, step.offset_us)
        expiry_us = self._monotonic_us() + offset_us
        return expiry_us if self.is_confirmed else min(expiry_us, self._host.wall_us())

    def ahead_us(self, reading: Reading | None = None) -> int:
        """Return how far a clock, by default this host's, is ahead of trusted time. 0 if it agrees or nothing tells."""
        reading = reading or self._read_host()
        if not self.is_confirmed or reading.agrees_with(self._offset_us, self._error_us):
            return 0
        return reading.offset_us - self._offset_us

    def doubtful_periods(self) -> list[Period]:
        """Return `doubts`, and the periods that will join them if the present step lasts."""
        periods, step = list(self.doubts), self._step
        if not self.is_confirmed:
            # Nothing since the start is certain. If the majority's time is even before what the node has seen, the
            # journal's own timestamps may be wrong too.
            is_behind_journal = step is not None
            periods.append((0 if is_behind_journal else self._seen_us, FOREVER_US))
        elif step is not None:
            # The times since the step began, by the trusted time and by the stepped clocks.
            periods.append((step.since_us + self._offset_us, FOREVER_US))
            periods.append((step.since_us + step.offset_us, self._monotonic_us() + step.offset_us))
        return periods

    def report(self, commit_ts: int = 0) -> ClockReport:
        """Return the state for operators, given the journal's newest commit timestamp (µs)."""
        step_us = left_us = 0
        step = self._step
        if step is not None:
            step_us = step.offset_us - self._offset_us
            left_us = max(step.since_us + wait_us(step_us) - self._monotonic_us(), 0)
        is_guess = self.is_set and not self.is_confirmed and step is None
        return ClockReport(self.ahead_us(), step_us, left_us, self._lag_us, self.journal_ahead_us(commit_ts), is_guess)

    def journal_ahead_us(self, commit_ts: int) -> int:
        """Return how far a commit timestamp is in the future, or 0 unless that is certain."""
        # A leader's time and this node's may each be off by the tolerance.
        ahead_us = commit_ts - self.trusted_us()
        is_certain = self.is_confirmed and self._step is None and ahead_us > 2 * (TOLERANCE_US + self._error_us)
        return ahead_us if is_certain else 0

    def _monotonic_us(self) -> int:
        return int(self._monotonic() * 1e6)

    def _read_host(self) -> Reading:
        return Reading(round(read_offset(self._host)[0]))

    # ---- starting ---------------------------------------------------------------------------------------------------

    def resume(self, disk: Disk, directory: str, boot_id: str, commit_ts: int = 0) -> None:
        """Continue from the state that the previous process has saved in a directory, and save it there from now on.

        Args:
            boot_id: As in `Environment`. Without one, nothing is read or saved.
            commit_ts: The journal's newest commit timestamp (µs), or 0.
        """
        now_us, saved = self._monotonic_us(), None
        if boot_id:
            self._file = disk, f"{directory}/{FILE_NAME}", boot_id
            saved = self._saved = _load(disk, directory)
        if saved is not None:
            self.doubts, self._jump = list(saved.doubts), saved.jump

        # Within one boot, the monotonic clock has kept running, so the saved offset still gives the right time.
        if saved is not None and saved.boot_id == boot_id and saved.monotonic_us <= now_us:
            self._offset_us, self._step = saved.offset_us, saved.step
            self._lag_us, self._lag_until_us = saved.lag_us, saved.lag_until_us
            self.is_set = self.is_confirmed = True
            return

        # After a reboot, the time is only known to be later than the last commit and the last save. It starts from
        # there, and stays unset until `judge` or `guess` finds a better one.
        saved_us = 0 if saved is None else saved.monotonic_us + saved.offset_us
        self._seen_us = max(commit_ts, saved_us)
        if self._seen_us:
            self._offset_us = self._seen_us - now_us
        if saved is not None and saved.lag_us:  # A reboot does not confirm the jump before it.
            self._lag_us = self._seen_us - (saved_us - saved.lag_us)

    def disbelieve(self, after_us: int) -> None:
        """Stop taking the journal's timestamps after a time (µs) for evidence, because they are known to be wrong."""
        if not self.is_confirmed and self._seen_us > after_us:
            self._seen_us, self._offset_us = after_us, after_us - self._monotonic_us()
            self._step, self.is_set = None, False

    def guess(self, readings: Sequence[Reading]) -> None:
        """Set the time without a majority, for a leader that cannot wait longer. `readings` are the other voters'."""
        # The median resists a minority of wrong clocks. A clock that is before what this node has seen is certainly
        # wrong.
        offsets = sorted(each.offset_us for each in [self._read_host(), *readings])
        if self._seen_us:
            offsets = [each for each in offsets if each >= self._offset_us] or [self._offset_us]
        logger.warning("no majority of the voters' clocks agrees, so commit timestamps may be wrong")
        self._move(Reading(offsets[(len(offsets) - 1) // 2]))
        self.is_set = True

    # ---- judging ----------------------------------------------------------------------------------------------------

    def judge(self, readings: Sequence[Reading] = (), voters_count: int = 1, *, is_voter: bool = True) -> None:
        """Adjust the time to the voters' clocks. The defaults are those of a single node.

        Args:
            readings: The recent readings of the other voters.
            voters_count: The number of voters, including those without a reading.
        """
        # Take the first clock with which a majority agrees: this host's, or else the one that is measured best.
        own = self._read_host()
        votes = [own, *readings] if is_voter else readings
        candidates = [own, *sorted(readings, key=lambda each: each.error_us)]
        supported = (each for each in candidates if 2 * _supporters_count(each, votes) > voters_count)
        agreed = next(supported, None)

        # A peer whose time is confirmed has done the waiting, or has seen clocks that this node cannot see now.
        settled = [Reading(each.trusted_us, each.error_us) for each in readings if each.trusted_us is not None]
        if agreed is None and not self.is_confirmed and settled:
            agreed = settled[0]

        if agreed is not None:
            self._follow(agreed, is_settled=_supporters_count(agreed, settled) > 0)
        elif own.agrees_with(self._offset_us) or not (self.is_set or self._seen_us):
            # Without a majority, follow the host's clock as long as it only drifts, or if nothing else is known.
            self._offset_us = own.offset_us

        # Expiry catches up once a jump has lasted. Only a confirmed time is saved, because a restart trusts it.
        if self.is_confirmed:
            if self._lag_us and self._step is None and self._monotonic_us() >= self._lag_until_us:
                self._lag_us = 0
            self._save()

    def _follow(self, agreed: Reading, *, is_settled: bool) -> None:
        """Follow the majority's time, or begin or continue to wait for it."""
        now_us, step_us = self._monotonic_us(), agreed.offset_us - self._offset_us
        is_near = agreed.agrees_with(self._offset_us, self._error_us)

        # The first time after a reboot needs no wait, unless it is before what the node has seen. While the node is
        # already waiting for such a time, one that is later than its own ends the wait.
        is_plausible = now_us + agreed.offset_us >= self._seen_us if self._step is None else step_us > 0
        is_first = is_plausible and not self.is_confirmed
        # Neither does a return from a jump forward that expiry has not followed yet.
        takes_back_jump = -self._lag_us - TOLERANCE_US <= step_us < 0

        if is_near and self.is_confirmed:
            self._offset_us, self._error_us = agreed.offset_us, agreed.error_us  # ordinary drift
        elif is_near or is_first or takes_back_jump or is_settled:
            # The time of a follower that merely joins its peers has not been in any commit timestamp.
            was_wrong = not is_near or self._step is not None
            if self.is_set and was_wrong and (self.is_leader or not is_settled):
                self._doubt(agreed)
            self._move(agreed)
        elif self._step is None or not agreed.agrees_with(self._step.offset_us, agreed.error_us):
            # A new step, or one to yet another time. The wait begins.
            logger.warning(
                "the time of day has stepped by %+.1f s; that is ignored unless it lasts for %.0f s",
                step_us / 1e6,
                wait_us(step_us) / 1e6,
            )
            self._step, self.is_set = _Step(agreed.offset_us, now_us), True
            return
        elif now_us - self._step.since_us < wait_us(step_us):
            return  # the step has not lasted long enough
        else:
            logger.warning("the step of the time of day by %+.1f s has lasted, and is accepted", step_us / 1e6)
            self._doubt(agreed)
            self._move(agreed)

        self._step = None
        self.is_set = self.is_confirmed = True

    def _doubt(self, agreed: Reading) -> None:
        """Note the period that a jump to `agreed` makes doubtful: from the step until now, by both clocks."""
        now_us = self._monotonic_us()
        earlier_us, later_us = sorted((self._offset_us, agreed.offset_us))
        first_us = (now_us if self._step is None else self._step.since_us) + earlier_us - TOLERANCE_US

        # The period begins earlier if timestamps before the step are in doubt too: those since a start with a guessed
        # time, or since the previous jump.
        if not self.is_confirmed:
            first_us = min(first_us, self._seen_us)

        # A correction need not be exact, so 1% of the jump is allowed. A false match only makes the period longer.
        step_us, previous = agreed.offset_us - self._offset_us, self._jump
        undoes_previous = abs(step_us + previous.size_us) <= TOLERANCE_US + abs(previous.size_us) // 100
        if previous.size_us and (undoes_previous or self._lag_us):  # That jump was wrong too, or has not lasted.
            first_us = min(first_us, previous.after_us)

        # A jump backward shows that timestamps were in the future. The first such commit may really have happened at
        # any time since the commit before it.
        if step_us < 0:
            first_us = self.commit_before(first_us)
        self.doubts = merged([*self.doubts, (max(first_us, 0), now_us + later_us + TOLERANCE_US)])

    def _move(self, target: Reading) -> None:
        """Jump to a time, and keep expiry from moving forward with it."""
        if self.is_set or self._seen_us:
            # The lag grows by a jump forward, so that the expiry time stays where it is. A jump backward uses it up.
            step_us = target.offset_us - self._offset_us
            self._jump = _Jump(step_us, self._monotonic_us() + min(self._offset_us, target.offset_us))
            self._lag_us = max(self._lag_us + step_us, 0)
            self._lag_until_us = self._monotonic_us() + min(self._lag_us, EXPIRY_WAIT_US_MAX)
        self._offset_us, self._error_us = target.offset_us, target.error_us

    def _save(self) -> None:
        """Write the state if it has changed. A failure is logged, and the write is repeated later."""
        if self._file is None:
            return
        now_us = self._monotonic_us()
        if now_us < self._save_at_us:
            return

        disk, path, boot_id = self._file
        old = self._saved
        new = _Saved(
            boot_id, now_us, self._offset_us, self._lag_us, self._lag_until_us, self._step, self.doubts[:], self._jump
        )

        # The offset drifts a little on every call, which is not worth an fsync.
        if old is not None and abs(new.offset_us - old.offset_us) < TOLERANCE_US // 2:
            unchanged = msgspec.structs.replace(old, monotonic_us=now_us, offset_us=new.offset_us)
            if new == unchanged:
                return

        try:
            write_file(disk, path, encode_checked(new))
            self._saved = new
        except OSError as error:
            logger.warning("could not write %s: %s", path, error)
            self._save_at_us = now_us + _SAVE_RETRY_US


def _supporters_count(candidate: Reading, votes: Sequence[Reading]) -> int:
    """Return how many of the `votes` agree with a clock."""
    return sum([each.agrees_with(candidate.offset_us, candidate.error_us) for each in votes])


def _load(disk: Disk, directory: str) -> _Saved | None:
    """Return the saved state, or None if it is missing or damaged. The node then starts as after a reboot."""
    path = f"{directory}/{FILE_NAME}"
    try:
        return decode_checked(path, read_file(disk, path), _Saved) if FILE_NAME in disk.names(directory) else None
    except (CorruptData, OSError) as error:
        logger.warning("ignoring the saved time: %s", error)
        return None


def merged(periods: Sequence[Period]) -> list[Period]:
    """Return at most `PERIODS_MAX` sorted, disjoint periods that cover these. The smallest gaps are filled first."""
    result: list[Period] = []
    for first_us, last_us in sorted(periods):
        if result and first_us <= result[-1][1]:  # it overlaps the previous period, or adjoins it
            previous_first_us, previous_last_us = result.pop()
            result.append((previous_first_us, max(previous_last_us, last_us)))
        else:
            result.append((first_us, last_us))

    # Doubting too much only refuses some lookups by time, whereas dropping a period would give wrong answers.
    while len(result) > PERIODS_MAX:
        gaps_us = [next_first_us - last_us for (_, last_us), (next_first_us, _) in pairwise(result)]
        place = gaps_us.index(min(gaps_us))
        result[place : place + 2] = [(result[place][0], result[place + 1][1])]
    return result
