"""Keeps the node's storage view in step with its journal: opens it, catches it up, and rebuilds it if necessary.

    event log ──▶ storage view                      missing events are replayed
    base snapshot ──▶ storage view ◀── event log    rebuild, if it is damaged or needs removed events

A storage view is never repaired, and is never trusted again once damage has been detected. The node then leaves a
marker file in the data directory, and the next start rebuilds the storage view.

**A change of roles.** A member without tables has only the system keys in its storage view and its base snapshot. A
full member gives up its tables when it starts as one, first in the storage view and then in the base snapshot. So after
a crash in between, either role finds what it needs, and a member with a whole storage view has a whole base snapshot.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import shutil
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path

from deploy.server.data.erasure import ERASED_NAME, load_finished
from journal.durable_files import fsync_directory
from journal.environment import Disk
from journal.errors import BorealError, CorruptData, NodeFatal
from journal.event import Event
from journal.feeds.base_transfer import RECEIVED_FILES_NAME, RECEIVED_NAME, read_received
from journal.log.event_log import EventLog
from journal.log.event_segments import begin_log
from journal.runtime.replica import Replica
from storage.base_snapshot import COLLECT_KEYS, open_base, restore
from storage.encoding.bounds import ALL_KEYS, NO_KEYS, SYSTEM_KEYS, Bounds
from storage.encoding.versions import DamagedView
from storage.ranges.range_map import RangeMap
from storage.view import WRITE_BUFFER_BYTES, Frontier, StorageView

logger = logging.getLogger(__name__)

WRITE_BEHIND_SECONDS = 0.001  # with one client, the next COMMIT has been sent to the other nodes by then
SUBSCRIBE_SECONDS_MAX = 60.0
VIEW_NAME = "view"
BASE_NAME = "base"
ARCHIVED_NAME = "base.archived"
"""The file that has the address of the archive whose manifests replace the base snapshot."""
COLUMNS_NAME = "columns"
"""The directory of `frontend.columnar.files`."""
_MARK = "view.damaged"
_REPLACED_NAME = "view.replaced"

FetchBase = Callable[[str, Bounds, Path, int, int], Frontier]
"""Creates a storage view from the archive at an address, at a position between two given ones."""


class RolesRefused(BorealError):
    """The data directory cannot be changed to fit the node's roles. Nothing was deleted."""

    sqlstate = "55000"

    def __init__(self, message: str, next_step: str) -> None:
        super().__init__(message)
        self.next_step = next_step


def mark_damaged(directory: Path) -> None:
    """Leave a marker file that makes the next start rebuild the storage view."""
    (directory / _MARK).touch()


def archive_of(directory: Path) -> str:
    """Return the address of the archive that replaces a data directory's base snapshot, or ""."""
    is_replaced = (directory / ARCHIVED_NAME).exists() and not (directory / BASE_NAME).exists()
    return (directory / ARCHIVED_NAME).read_text() if is_replaced else ""


def require_history(log: EventLog, fetched: Frontier) -> None:
    """Raise BorealError unless the last event of a storage view from the archive is this journal's."""
    position, commit_ts, _ = fetched
    if commit_ts != (log.retained_after if position < log.first_position else log.find("position", position).commit_ts):
        raise BorealError(f"the archive has another event at position {position}, so it belongs to another database")


def install_received_base(disk: Disk, directory: Path, *, has_tables: bool = True) -> None:
    """Install the base snapshot received from another member, if there is one.

    The event log is restarted at the snapshot's position and the storage view is rebuilt from the snapshot. This is
    crash-safe: every start repeats these steps until the marker file has been removed.

    Raises:
        CorruptData, OSError: The snapshot cannot be read or installed.
    """
    beginning = read_received(disk, str(directory))
    if beginning is None:
        return
    logger.info(
        "restarting the journal after position %d, using a base snapshot from another member",
        beginning.next_position - 1,
    )
    (directory / ERASED_NAME).unlink(missing_ok=True)  # the other member may not have finished
    begin_log(disk, str(directory / "journal" / "events"), beginning)
    received, base = directory / RECEIVED_FILES_NAME, directory / BASE_NAME
    if received.exists():
        shutil.rmtree(base, ignore_errors=True)
        received.rename(base)
        fsync_directory(directory)
    if base.exists():
        if not has_tables:
            _remove_tables_from(base)
        _replace_view(directory)
    disk.remove(str(directory / RECEIVED_NAME))
    disk.fsync_directory(str(directory))


def _replace_view(directory: Path) -> None:
    """Replace the storage view with a copy of the base snapshot, if there is one."""
    _remove_columns(directory)
    view, aside = directory / VIEW_NAME, directory / _REPLACED_NAME
    if archive_of(directory) and view.exists() and not aside.exists():  # if the archive is gone, it is the last copy
        logger.warning("keeping %s until the archive has replaced it; delete it if the disk cannot hold both", aside)
        view.rename(aside)
    restore(directory / BASE_NAME, view)


def _hide_erased(path: Path, erased_us: int) -> None:
    """Collect the versions that only the archive still had, before a client can read them. The eraser does the rest."""
    with closing(StorageView(path, bounds=NO_KEYS)) as view:
        while erased_us and (view.move() or view.collect(min(erased_us, view.snapshot + 1), COLLECT_KEYS)):
            pass


def _remove_columns(directory: Path) -> None:
    """Delete the saved columns. They were read from the storage view, and have any wrong rows that it had."""
    shutil.rmtree(directory / COLUMNS_NAME, ignore_errors=True)


def _remove_tables(view: StorageView) -> None:
    """Durably reduce a storage view to the system keys, and free the disk space."""
    if view.bounds != SYSTEM_KEYS:
        for _ in view.trim(*SYSTEM_KEYS):
            pass
        view.flush()
        view.written_database().compact_range(None, None)


def _remove_tables_from(base: Path) -> None:
    with closing(open_base(base, SYSTEM_KEYS)) as opened:
        _remove_tables(opened)


def _require_replicas(view: StorageView) -> None:
    """Raise RolesRefused unless, according to this storage view, storage nodes serve all its tables."""
    ranges = RangeMap.read(view.store, view.snapshot).ranges
    lacking = [each for each in ranges if not each.is_served]
    if lacking or not ranges:
        why = f"no storage node served the range {lacking[0].name}" if lacking else "it had no ranges"
        raise RolesRefused(
            f'roles = ["journal"] would delete this member\'s tables, but when it stopped, {why}',
            "Start it with its former roles, add storage nodes, and wait until `boreal status` shows a serving replica "
            "of every range. Then change the roles.",
        )


class ViewConsumer:
    """Opens the storage view of a data directory and keeps it up to date with the journal.

    Args:
        has_tables: False on a member without tables.
        write_buffer_bytes: Size of a memtable.

    Attributes:
        view: The storage view. `follow` may replace it with a rebuilt one.

    Raises:
        RolesRefused: The directory has tables that the member must not give up yet.
    """

    def __init__(
        self,
        directory: Path,
        cache_bytes: int,
        *,
        has_tables: bool = True,
        write_buffer_bytes: int = WRITE_BUFFER_BYTES,
    ) -> None:
        self._write_buffer_bytes = write_buffer_bytes
        self._bounds = ALL_KEYS if has_tables else SYSTEM_KEYS
        self._directory = directory
        self._cache_bytes = cache_bytes
        path = directory / VIEW_NAME
        mark = directory / _MARK
        if mark.exists():
            logger.warning("storage view %s is marked as damaged; rebuilding it from the journal", path)
            _replace_view(directory)
            mark.unlink()
        elif not path.exists():
            _remove_columns(directory)
        try:
            self.view = self._open()
        except CorruptData as error:
            logger.error("%s; rebuilding the storage view from the journal", error)
            _replace_view(directory)
            self.view = self._open()
        if not has_tables:
            try:
                self._give_up_tables()
            except RolesRefused:
                self.close()
                raise

    def _give_up_tables(self) -> None:
        base = self._directory / BASE_NAME
        if not self.view.frontier.position and base.exists():  # the base snapshot may have the only copy of the tables
            self._restore(NO_KEYS)
        if self.view.frontier.position and self.view.bounds == ALL_KEYS:
            _require_replicas(self.view)
            logger.warning("deleting this member's tables, which the storage nodes have")
        _remove_tables(self.view)
        _remove_columns(self._directory)
        if base.exists():
            try:
                _remove_tables_from(base)
            except CorruptData as error:  # `deploy.server.data.retention` rebuilds it before it removes any event
                logger.error("%s", error)

    def _restore(self, bounds: Bounds) -> None:
        """Replace the storage view with a copy of the base snapshot, or with an empty one if there is none."""
        self.view.close()
        _replace_view(self._directory)
        self.view = self._open(bounds)

    def _open(self, bounds: Bounds = NO_KEYS) -> StorageView:
        loop = asyncio.get_running_loop()

        def later(work: Callable[[], None]) -> None:
            loop.call_later(WRITE_BEHIND_SECONDS, work)

        return StorageView(
            self._directory / VIEW_NAME,
            bounds=bounds,
            cache_bytes=self._cache_bytes,
            write_buffer_bytes=self._write_buffer_bytes,
            later=later,
            defers_moves=self._bounds == ALL_KEYS,
        )

    def close(self) -> None:
        """Flush and close the storage view. On a full disk it is closed without the flush, as in a crash."""
        try:
            self.view.close()
        except NodeFatal as error:
            if os.strerror(errno.ENOSPC) not in str(error):  # rocksdict has no error codes
                raise
            logger.warning("%s; the next start replays the unwritten events from the journal", error)

    async def follow(self, replica: Replica, *, is_member: bool, fetch_base: FetchBase | None = None) -> int:
        """Replay missing events into the storage view, subscribe it to new ones, and return the number replayed.

        After a crash the storage view may be ahead of the event log, because it flushes on its own schedule and the log
        is written after the verdicts. A single node has already replayed its Raft log at this point, so there this
        means that the log has lost events, and the storage view is rebuilt. A cluster member learns from the others
        what is committed, and its log catches up with the storage view.

        Raises:
            CorruptData: Some events are in neither the base snapshot nor the journal.
            BorealError: The archive replaces the base snapshot, and is needed but cannot be read.
            RolesRefused: The member has given up its tables, and cannot rebuild them.
        """
        if not self.view.bounds.covers(self._bounds):
            self._regain_tables(replica.events.first_position)
        position, log_position = self.view.frontier.position, replica.frontier.position
        if position > log_position and is_member:
            logger.warning("the storage view is at position %d, ahead of the journal's %d", position, log_position)
            await _subscribe(replica, ViewAheadOfLog(self.view), log_position)
            replica.machine.held_position = position
            return 0
        if not replica.events.first_position - 1 <= position <= log_position:
            if fetch_base is not None and archive_of(self._directory):
                await self._fetch(fetch_base, replica.events)
            else:
                self._renew(replica.events.first_position, log_position)
        shutil.rmtree(self._directory / _REPLACED_NAME, ignore_errors=True)
        before = self.view.frontier.position
        await _subscribe(replica, self.view, before)
        return self.view.frontier.position - before

    def _regain_tables(self, first: int) -> None:
        """Replace a system view with a whole one, to which the events from `first` on can be applied."""
        base, is_whole = self._directory / BASE_NAME, False
        if base.exists():
            with closing(open_base(base, NO_KEYS)) as opened:
                is_whole = opened.bounds == ALL_KEYS
        if not is_whole and first > 1:
            raise RolesRefused(
                f"this member has no tables, and cannot rebuild them, because its journal begins at position {first}",
                'Start it with roles = ["journal"]. To get a full node, add a new member while another full node is '
                "running, or restore a backup.",
            )
        logger.warning("rebuilding this member's tables from the journal")
        if not is_whole:
            shutil.rmtree(base, ignore_errors=True)
        self._restore(ALL_KEYS)

    async def _fetch(self, fetch_base: FetchBase, log: EventLog) -> None:
        """Replace the storage view with one from the archive, to which the log's events can be applied."""
        logger.warning("rebuilding the storage view from the archive")
        self._restore(self._bounds)
        address, path = archive_of(self._directory), self._directory / f"{VIEW_NAME}.new"
        first, last = log.first_position - 1, log.position
        require_history(log, await asyncio.to_thread(fetch_base, address, self._bounds, path, first, last))
        await asyncio.to_thread(_hide_erased, path, load_finished(self._directory).erased_us)
        self.view.close()
        shutil.rmtree(self.view.path)
        path.rename(self.view.path)
        fsync_directory(self._directory)
        self.view = self._open(self._bounds)

    def _renew(self, first: int, last: int) -> None:
        """Rebuild the storage view from the base snapshot, so that events `first` to `last` can be applied to it."""
        logger.error(
            "the storage view is at position %d, but the journal has positions %d to %d; rebuilding the storage view",
            self.view.frontier.position,
            first,
            last,
        )
        self._restore(self._bounds)
        base = self._directory / BASE_NAME
        position = self.view.frontier.position
        if not first - 1 <= position <= last:
            raise CorruptData(
                f"{base} is at position {position}, and the journal has {first} to {last}: some events are lost"
            )


async def _subscribe(replica: Replica, view: StorageView | ViewAheadOfLog, after: int) -> None:
    """Subscribe the storage view to the events after position `after`.

    A member that is catching up may be partway through publishing a large event, so wait for that to finish first.
    """
    deadline = time.monotonic() + SUBSCRIBE_SECONDS_MAX
    while replica.machine.is_publishing:
        if time.monotonic() > deadline:
            raise BorealError(
                f"the journal has been publishing a single event for more than {SUBSCRIBE_SECONDS_MAX:g} s"
            )
        await asyncio.sleep(0.005)
    replica.subscribe(view.apply, after, view)


class ViewAheadOfLog:
    """Wraps a storage view that is ahead of the event log, and skips events until the log has caught up.

    If the log's event at the storage view's position has a different commit timestamp, the storage view belongs to
    another history. DamagedView is then raised, and the next start rebuilds it.
    """

    def __init__(self, view: StorageView) -> None:
        self._view = view
        self._position, self._commit_ts, _ = view.frontier
        self.stage, self.unstage, self.move = view.stage, view.unstage, view.move

    @property
    def is_behind(self) -> bool:
        """Check whether RocksDB has a flush or compaction backlog, so that bulk writers should wait."""
        return self._view.is_behind

    def apply(self, events: Sequence[Event]) -> None:
        """Apply the next events to the storage view in order, skipping those that it already contains.

        Raises:
            DamagedView: The event at the storage view's position has a different commit timestamp than it recorded.
        """
        if events[0].position <= self._position:
            for event in events:
                if event.position == self._position and event.commit_ts != self._commit_ts:
                    raise DamagedView(
                        f"view {self._view.path} has applied position {self._position} at {self._commit_ts}, but the "
                        "journal "
                        f"has it at {event.commit_ts}"
                    )
            if events[-1].position <= self._position:
                return
        self._view.apply(events)

    def publish(self, event: Event) -> None:
        """Apply a large event whose earlier writes were passed to `stage`, unless the storage view contains it.

        Raises:
            DamagedView: The event is at the storage view's position but has a different commit timestamp.
        """
        if event.position <= self._position:
            self.apply([event])
        self._view.publish(event)
