"""Which events the journal keeps, and how the others go.

    too old, or too many ──▶ the base takes them in, proven, a few milliseconds at a time ──▶ it is durable ──▶ their segments are removed

What goes first is the oldest segment. It stays while somebody needs one of its events: the journal, for the transactions of the last minutes, or a
replication slot. `Retention.held_by` names who it is.

Whatever goes wrong with the base leaves all events where they are; it is tried again later, and `boreal status` says what it was.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple

from journal.errors import BorealError, CorruptData
from journal.feeds.catch_up import NotReady
from journal.log.event_log import EventLog
from journal.log.event_segments import Beginning
from journal.runtime.compaction import Housekeeper
from storage.base_snapshot import advance, open_base, renew
from storage.view import View

logger = logging.getLogger(__name__)

CHECK_SECONDS = 5.0
LENT_SECONDS = 120.0
"""After a member has got the base, it has so long to come for the events behind it."""
RETRY_SECONDS = 60.0
LOOP_SHARE = 0.15
"""Of the event loop's time, while the base takes in events."""
PAUSE_SECONDS_MAX = 0.05
"""A step that was itself held up, perhaps by the machine, does not make the base rest for longer than this."""


class Limits(NamedTuple):
    """What the settings ask for; 0: without a limit.

    Attributes:
        age_us: older events go.
        bytes_max: the oldest events go until the others have no more bytes.
    """

    age_us: int = 0
    bytes_max: int = 0


class Need(NamedTuple):
    """Somebody for whom events are kept, from an LSN or behind a commit timestamp (µs) on."""

    who: str
    lsn: int = 1 << 63
    commit_ts: int = 1 << 63


class Kept(NamedTuple):
    """What a node's journal holds.

    Attributes:
        position, commit_ts: of the oldest event (µs); 0 where there is none.
        byte_count: of all events, as they are encoded.
        held_by: who needs events that would go otherwise, or what keeps them from being removed.
    """

    position: int
    commit_ts: int
    byte_count: int
    held_by: str


def choose(
    limits: Limits, now_us: int, begin: int, end: int, beginnings: Iterable[Beginning], needs: Iterable[Need]
) -> tuple[Beginning | None, str]:
    """Where the log is to begin, None: where it does; and who needs what lies before the next place.

    Args:
        begin, end: the log's LSNs.
        beginnings: where it can, the oldest place first.
    """
    chosen = None
    needs = list(needs)
    for place in beginnings:
        is_old = limits.age_us and place.commit_ts < now_us - limits.age_us
        if not is_old and not (limits.bytes_max and end - begin > limits.bytes_max):
            break
        for need in needs:
            if place.lsn > need.lsn or place.commit_ts > need.commit_ts:
                return chosen, need.who
        chosen, begin = place, place.lsn
    return chosen, ""


class Retention:
    """Of one node.

    Args:
        path: of the base; there is none on a witness, which has no view either.
        keeper: removes events from the journal.
        now_us: the journal's clock.
        view: the node's.
        view_retention_us: for how long superseded versions of rows are kept; 0: for ever.
        slots_lsn: from where on replication slots need events; None: nowhere.
    """

    def __init__(
        self,
        limits: Limits,
        path: Path,
        log: EventLog,
        keeper: Housekeeper,
        now_us: Callable[[], int],
        view: View | None,
        view_retention_us: int,
        slots_lsn: Callable[[], int | None],
    ) -> None:
        self._limits = limits
        self._path = path
        self._log = log
        self._keeper = keeper
        self._now_us = now_us
        self._view = view
        self._view_retention_us = view_retention_us
        self._slots_lsn = slots_lsn
        self._held_by = ""
        self._alone = asyncio.Lock()
        self._lent_until = 0.0
        self._oldest = (0, 0)

    @property
    def kept(self) -> Kept:
        """For operators."""
        log = self._log
        position = log.first_position
        if position > log.position:
            return Kept(0, 0, 0, self._held_by)
        if self._oldest[0] != position and not log.large_behind:  # reading would write all of it at once
            self._oldest = position, next(log.read(position)).commit_ts
        return Kept(*self._oldest, log.written_lsn - log.first_lsn, self._held_by)

    async def run(self) -> None:
        """As long as the node lives."""
        while self._limits != Limits():
            await asyncio.sleep(CHECK_SECONDS)
            beginning, self._held_by = self._choose()
            if beginning is None:
                continue
            async with self._alone:
                if await self._prepare(beginning):
                    await self._keeper.remove_events(beginning)
                    logger.info("the journal begins at position %d now", beginning.position + 1)
                    continue
            await asyncio.sleep(RETRY_SECONDS)

    @asynccontextmanager
    async def lend(self) -> AsyncIterator[str]:
        """See `journal.feeds.base_transfer.BaseKeeper`."""
        if self._alone.locked() or not self._path.exists():
            raise NotReady("the base takes in events, or is not there")
        async with self._alone:
            try:
                yield str(self._path)
            finally:
                self._lent_until = time.monotonic() + LENT_SECONDS

    async def _prepare(self, beginning: Beginning) -> bool:
        """Whether the events before the place can go."""
        if self._view is None:
            return True
        try:
            try:
                await self._take_in(beginning, self._view)
            except CorruptData as error:
                logger.error("%s; the base is made anew from the view", error)
                await renew(self._path, self._view)
                await self._take_in(beginning, self._view)
        except (BorealError, OSError) as error:
            self._held_by = f"the base, which cannot take them in: {error}"
            logger.error("no events are removed from the journal: %s", error)
            return False
        return True

    def _choose(self) -> tuple[Beginning | None, str]:
        log = self._log
        needs = [
            Need("transactions of the last minutes (conflict_window_seconds)", commit_ts=self._keeper.removable_through)
        ]
        lsn = self._slots_lsn()
        if lsn is not None:
            needs.append(Need("a replication slot", lsn=lsn))
        if time.monotonic() < self._lent_until:
            needs.append(Need("a member that has got the base", lsn=log.first_lsn))
        return choose(self._limits, self._now_us(), log.first_lsn, log.written_lsn, log.beginnings(), needs)

    async def _take_in(self, beginning: Beginning, view: View) -> None:
        """Have the base take in all events before the place, durably. The node's own view is durable up to there first, so that it is never
        behind the base."""
        await view.flush_behind()
        base = open_base(self._path)
        try:
            horizon = 0
            if self._view_retention_us:
                horizon = min(beginning.commit_ts, self._now_us() - self._view_retention_us)
            if base.frontier.position < self._log.first_position - 1:
                raise CorruptData(
                    f"{self._path} is at position {base.frontier.position}; the journal begins at {self._log.first_position}"
                )
            await _leisurely(advance(base, self._log.proven(), beginning.position, horizon))
            await base.flush_behind()
        finally:
            base.close()


async def _leisurely(work: Iterator[None]) -> None:
    """Do it step by step, within a share of the loop's time."""
    began = time.monotonic()
    for _ in work:
        worked = time.monotonic() - began
        await asyncio.sleep(min(worked * (1 / LOOP_SHARE - 1), PAUSE_SECONDS_MAX))
        began = time.monotonic()
