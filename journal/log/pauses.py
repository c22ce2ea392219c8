"""The longest pauses between consecutive events that an event log has removed.

Members that return from old disk images commit nothing between the time of the image and their return. The commits
that they have forgotten therefore lie within a pause of their history, and no event of that history does. This exposes
another history after the hashes are gone (`journal.runtime.histories`). A pause says nothing about erased rows.
"""

from __future__ import annotations

import asyncio
import heapq
import logging

from journal.disk_files import encode_checked, read_checked, remove_durably, write_file
from journal.environment import Disk
from journal.errors import CorruptData
from journal.log.event_log import EventLog
from journal.pacing import OTHERS_SHARE

logger = logging.getLogger(__name__)

PAUSES_MAX = 4096
_NAME = "pauses"
_STEP_SECONDS = 0.002

_Pause = tuple[int, int]
"""(length in µs, commit timestamp of the event that ends the pause)"""


class Pauses:
    """The pauses of `events`, kept in its `directory` so that they are replaced with it."""

    def __init__(self, disk: Disk, directory: str, events: EventLog) -> None:
        self._disk = disk
        self._events = events
        self._path = path = f"{directory}/{_NAME}"
        try:
            self._pauses = read_checked(disk, path, list[_Pause]) if _NAME in disk.names(directory) else []
        except CorruptData as error:
            # The pauses are only additional evidence, so the member can start without them.
            logger.warning(
                "%s; the commit times of removed events can no longer be compared with those of peers", error
            )
            self._pauses = []
            remove_durably(disk, path)

    def excludes(self, commit_ts: int) -> bool:
        """Check whether the log has certainly never had an event with this commit timestamp (µs)."""
        return any(end_ts - length_us < commit_ts < end_ts for length_us, end_ts in self._pauses)

    async def remember(self, after_ts: int, through_ts: int) -> None:
        """Durably add the pauses up to the commit timestamp `through_ts` (µs), and forget those up to `after_ts`.

        No events may be removed meanwhile. Raises OSError or DamagedHistory.
        """
        longest = sorted((length_us, end_ts) for length_us, end_ts in self._pauses if end_ts > after_ts)
        # A crash may have prevented the removal of events whose pauses are already known.
        previous_ts = max(after_ts, self._events.retained_after, *(end_ts for _, end_ts in longest))

        # A sorted list is a heap, from which the shortest pause is dropped first. Reading may take long, so it is done
        # in steps.
        now = asyncio.get_running_loop().time
        step_began = now()
        for head in self._events.heads(previous_ts) if previous_ts < through_ts else ():
            if head.commit_ts > through_ts:
                break
            # The scan begins a little earlier, and the parts of a large event repeat their timestamp.
            if head.commit_ts > previous_ts:
                heapq.heappush(longest, (head.commit_ts - previous_ts, head.commit_ts))
                previous_ts = head.commit_ts
                if len(longest) > PAUSES_MAX:
                    heapq.heappop(longest)
            if now() - step_began > _STEP_SECONDS:
                await asyncio.sleep(OTHERS_SHARE * _STEP_SECONDS)
                step_began = now()

        if longest or self._pauses:
            self._pauses = longest
            write_file(self._disk, self._path, encode_checked(longest))
