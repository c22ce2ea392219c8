"""The node's view follows its journal: opened, brought up to the event log's end, kept there, and made anew if need be.

    event log ──▶ view                 what the view lacks is replayed
    base ──▶ view ◀── event log        a view that is damaged, or lacks events that are removed, is made of the base and what follows

A view is never repaired, and one that was found damaged is never trusted again. Whoever finds it so leaves a mark in the data directory, and the
next start makes the view anew.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from journal.environment import Disk
from journal.errors import BorealError, CorruptData
from journal.event import Event
from journal.feeds.base_transfer import RECEIVED_FILES_NAME, RECEIVED_NAME, read_received
from journal.log.event_segments import begin_log
from journal.runtime.replica import Replica
from storage.base_snapshot import restore, synchronize_directory
from storage.encoding.versions import DamagedView
from storage.view import View

logger = logging.getLogger(__name__)

WRITE_BEHIND_SECONDS = 0.001  # with one client the next COMMIT is on its way to the other nodes by then
SUBSCRIBE_SECONDS_MAX = 60.0
VIEW_NAME = "view"
BASE_NAME = "base"
_MARK = "view.damaged"


def mark_damaged(directory: Path) -> None:
    """Have the next start make the view anew."""
    (directory / _MARK).touch()


def begin_with_received(disk: Disk, directory: Path) -> None:
    """Put a base that another member has sent in its place, the event log's beginning with it, and the view made of it. Whatever the moment of a
    crash, the next start does all that again, until the mark is gone.

    Raises:
        CorruptData, OSError: it cannot be read, or written.
    """
    beginning = read_received(disk, str(directory))
    if beginning is None:
        return
    logger.info(
        "the journal begins anew after position %d, with the base of another member", beginning.next_position - 1
    )
    begin_log(disk, str(directory / "journal" / "events"), beginning)
    received, base = directory / RECEIVED_FILES_NAME, directory / BASE_NAME
    if received.exists():
        shutil.rmtree(base, ignore_errors=True)
        received.rename(base)
        synchronize_directory(directory)
    if base.exists():
        restore(base, directory / VIEW_NAME)
    disk.remove(str(directory / RECEIVED_NAME))
    disk.synchronize_directory(str(directory))


class FollowingView:
    """The view in a data directory, open.

    Attributes:
        view: another one after `follow`, perhaps.
    """

    def __init__(self, directory: Path, cache_bytes: int) -> None:
        self._directory = directory
        self._cache_bytes = cache_bytes
        path = directory / VIEW_NAME
        mark = directory / _MARK
        if mark.exists():
            logger.warning("view %s was found damaged; it is deleted and made anew from the journal", path)
            restore(directory / BASE_NAME, path)
            mark.unlink()
        try:
            self.view = self._open()
        except CorruptData as error:
            logger.error("%s; it is deleted and made anew from the journal", error)
            restore(directory / BASE_NAME, path)
            self.view = self._open()

    def _open(self) -> View:
        loop = asyncio.get_running_loop()

        def later(work: Callable[[], None]) -> None:
            loop.call_later(WRITE_BEHIND_SECONDS, work)

        return View(self._directory / VIEW_NAME, cache_bytes=self._cache_bytes, later=later)

    def close(self) -> None:
        """Flush and close."""
        self.view.close()

    async def follow(self, replica: Replica, *, is_member: bool) -> int:
        """Bring the view up to the event log's end and keep it there; how many events that took.

        A view may be ahead of the log after a crash: it writes itself to disk when it likes, the log is behind the verdicts.
        A single node replays its Raft log before it gets here, so there it means that the log has lost something, and the view is
        made anew. A member learns from the others what is committed, and the log catches up with the view.

        Raises:
            CorruptData: events are missing that neither base nor journal has.
        """
        position, log_position = self.view.frontier.position, replica.frontier.position
        if position > log_position and is_member:
            logger.warning("the view is at position %d, ahead of the journal's %d", position, log_position)
            await _subscribe(replica, Overtaken(self.view), log_position)
            return 0
        if not replica.events.first_position - 1 <= position <= log_position:
            self._renew(replica.events.first_position, log_position)
        before = self.view.frontier.position
        await _subscribe(replica, self.view, before)
        return self.view.frontier.position - before

    def _renew(self, first: int, last: int) -> None:
        """Make a view to which the journal's events from `first` to `last` can be added."""
        logger.error(
            "the view is at position %d, and the journal has %d to %d; it is deleted and made anew",
            self.view.frontier.position,
            first,
            last,
        )
        self.view.close()
        base = self._directory / BASE_NAME
        restore(base, self.view.path)
        self.view = self._open()
        position = self.view.frontier.position
        if not first - 1 <= position <= last:
            raise CorruptData(
                f"{base} is at position {position}, and the journal has {first} to {last}: some events are lost"
            )


async def _subscribe(replica: Replica, view: View | Overtaken, after: int) -> None:
    """Not in the middle of a large event, which a member that catches up may be publishing."""
    deadline = time.monotonic() + SUBSCRIBE_SECONDS_MAX
    while replica.machine.is_publishing:
        if time.monotonic() > deadline:
            raise BorealError(f"the journal publishes one event for more than {SUBSCRIBE_SECONDS_MAX:g} s")
        await asyncio.sleep(0.005)
    replica.subscribe(view.apply, after, view)


class Overtaken:
    """A view that is ahead of the event log: it waits for the log to arrive where it is, and looks whether that is the same
    place. If the event there is another one, the view belongs to another history, and is made anew by the next start."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._position, self._commit_ts, _ = view.frontier
        self.stage, self.unstage, self.move = view.stage, view.unstage, view.move

    @property
    def is_behind(self) -> bool:
        """See `View.is_behind`."""
        return self._view.is_behind

    def apply(self, events: Sequence[Event]) -> None:
        """See `View.apply`."""
        if events[0].position <= self._position:
            for event in events:
                if event.position == self._position and event.commit_ts != self._commit_ts:
                    raise DamagedView(
                        f"view {self._view.path} has applied position {self._position} at {self._commit_ts}, but the journal "
                        f"has it at {event.commit_ts}"
                    )
            if events[-1].position <= self._position:
                return
        self._view.apply(events)

    def publish(self, event: Event) -> None:
        """See `View.publish`."""
        if event.position <= self._position:
            self.apply([event])
        self._view.publish(event)
