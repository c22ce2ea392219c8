"""Keeps the node's storage view in step with its journal: opens it, catches it up, and rebuilds it if necessary.

    event log ──▶ storage view                      missing events are replayed
    base snapshot ──▶ storage view ◀── event log    rebuild, if it is damaged or needs removed events

A storage view is never repaired. A node that meets damage leaves a marker file and stops, and the next start builds a
new storage view next to the old one (`deploy.server.data.view_rebuild`). After a mere read error, it first reads all
files again. A storage view that has transactions which the journal lacks is never replaced: the node refuses to start.

**A change of roles.** A member without tables has only the system keys in its storage view and its base snapshot. A
full member gives up its tables when it starts as one, first in the storage view and then in the base snapshot. So after
a crash in between, either role finds what it needs, and a member with a whole storage view has a whole base snapshot.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path

from deploy.server.data.erasure import ERASED_NAME, load_finished
from deploy.server.data.view_rebuild import (
    ARCHIVED_NAME,
    MARK_NAME,
    NEW_NAME,
    REPLACED_NAME,
    Source,
    ViewRebuilder,
    declare_complete,
    install_rebuilt,
    is_disk_full,
    remove_columns,
    require_match,
)
from deploy.server.data.view_rebuild import BASE_NAME as BASE_NAME
from deploy.server.data.view_rebuild import COLUMNS_NAME as COLUMNS_NAME
from deploy.server.data.view_rebuild import VIEW_NAME as VIEW_NAME
from journal.durable_files import fsync_directory
from journal.environment import Disk
from journal.errors import BorealError, CorruptData, HistoryDiffers, NodeFatal
from journal.event import Event
from journal.feeds.base_transfer import RECEIVED_FILES_NAME, RECEIVED_NAME, read_received
from journal.log.event_log import EventLog
from journal.log.event_segments import begin_log
from journal.runtime.replica import Replica
from storage.base_snapshot import COLLECT_KEYS, copy_durably, discard, open_base, remove_unfinished
from storage.encoding.bounds import ALL_KEYS, NO_KEYS, SYSTEM_KEYS, Bounds
from storage.encoding.versions import DamagedView, ViewUnavailable, is_read_error
from storage.file_check import check_files, stored_frontier
from storage.ranges.range_map import RangeMap
from storage.view import WRITE_BUFFER_BYTES, Frontier, StorageView

logger = logging.getLogger(__name__)

WRITE_BEHIND_SECONDS = 0.001  # with one client, the next COMMIT has been sent to the other nodes by then
SUBSCRIBE_SECONDS_MAX = 60.0
_UNCONFIRMED = b"read error"

FetchBase = Callable[[str, Bounds, Path, int, int], Frontier]
"""Creates a storage view from the archive at an address, at a position between two given ones."""


class RolesRefused(BorealError):
    """The data directory cannot be changed to fit the node's roles. Nothing was deleted."""

    sqlstate = "55000"

    def __init__(self, message: str, next_step: str) -> None:
        super().__init__(message)
        self.next_step = next_step


def mark_damaged(directory: Path, *, may_be_transient: bool = False) -> None:
    """Leave a marker file that makes the next start rebuild the storage view, or first check it if that is in doubt."""
    mark = directory / MARK_NAME
    if may_be_transient and not mark.exists():
        mark.write_bytes(_UNCONFIRMED)
    elif not may_be_transient:
        mark.write_bytes(b"")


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
    """Install the base snapshot received from another member, if there is one and it is sound.

    The event log is restarted at the snapshot's position and the storage view is replaced with a copy. This is
    crash-safe: every start repeats these steps until the marker file has been removed.

    Raises:
        NodeFatal, OSError: The snapshot cannot be read or installed.
    """
    beginning = read_received(disk, str(directory))
    if beginning is None:
        return
    received, base, position = directory / RECEIVED_FILES_NAME, directory / BASE_NAME, beginning.next_position - 1
    if received.exists():
        try:
            _require_sound(received, ALL_KEYS if has_tables else SYSTEM_KEYS, position)
        except CorruptData as error:  # the hashes of the transfer say nothing about the sender's disk
            logger.error("%s; keeping this member's files, and asking for another base snapshot", error)
            _remove_received_marker(disk, directory)
            shutil.rmtree(received)
            return

    logger.info("restarting the journal after position %d, using a base snapshot from another member", position)
    (directory / ERASED_NAME).unlink(missing_ok=True)  # the other member may not have finished
    begin_log(disk, str(directory / "journal" / "events"), beginning)
    if received.exists():
        discard(base)
        received.rename(base)
        fsync_directory(directory)
    if base.exists():
        if not has_tables:
            _remove_tables_from(base)
        if not install_rebuilt(directory):
            shutil.rmtree(directory / NEW_NAME, ignore_errors=True)
            copy_durably(base, directory / NEW_NAME)
            declare_complete(directory / NEW_NAME)
            install_rebuilt(directory)
    _remove_received_marker(disk, directory)


def _require_sound(path: Path, bounds: Bounds, position: int) -> None:
    """Raise CorruptData unless a base snapshot can be read in full, has these keys, and has reached a position."""
    for _ in check_files(path):
        pass
    with closing(open_base(path, bounds)) as base:
        if base.frontier.position < position:
            raise CorruptData(f"{path} is at position {base.frontier.position} instead of {position}")


def _remove_received_marker(disk: Disk, directory: Path) -> None:
    disk.remove(str(directory / RECEIVED_NAME))
    disk.fsync_directory(str(directory))


def archive_source(directory: Path, address: str, bounds: Bounds, log: EventLog, fetch_base: FetchBase) -> Source:
    """Return the archive at an address as a source of storage views to which the log's events can be applied."""

    async def fetch(path: Path) -> None:
        first, last = log.first_position - 1, log.position
        require_history(log, await asyncio.to_thread(fetch_base, address, bounds, path, first, last))
        await asyncio.to_thread(_hide_erased, path, load_finished(directory).erased_us)

    return Source("the archive", fetch)


def _hide_erased(path: Path, erased_us: int) -> None:
    """Collect the versions that only the archive still had, before a client can read them. The eraser does the rest."""
    with closing(StorageView(path, bounds=NO_KEYS)) as view:
        while erased_us and (view.move() or view.collect(min(erased_us, view.snapshot + 1), COLLECT_KEYS)):
            pass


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
            f"this member is to give up its tables, but when it stopped, {why}",
            "Keep its files. `boreal status` shows which storage nodes of the cluster are missing.",
        )


class ViewConsumer:
    """Opens the storage view of a data directory and keeps it up to date with the journal.

    Args:
        has_tables: False on a member without tables.
        write_buffer_bytes: Size of a memtable.

    Attributes:
        rebuilder: Builds a replacement of the storage view. `follow` creates it.
        was_rebuilt: Whether this start has replaced a storage view.

    Raises:
        RolesRefused: The directory has tables that the member must not give up yet.
        ViewUnavailable: The storage view cannot be opened, for a reason other than damage.
    """

    rebuilder: ViewRebuilder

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
        self._path = directory / VIEW_NAME
        self._cache_bytes = cache_bytes
        self._view: StorageView | None = None
        self._frontier = Frontier(0, 0)  # of the storage view that was found, even if it is damaged

        shutil.rmtree(directory / NEW_NAME, ignore_errors=True)
        remove_unfinished(directory / BASE_NAME)
        self.was_rebuilt = install_rebuilt(directory)
        try:
            if self._path.exists():
                self._open_if_sound()
            if self._view is None:
                remove_columns(directory)
            if not has_tables:
                self._give_up_tables()
        except BaseException:
            self._abandon_view()
            raise

    @property
    def view(self) -> StorageView:
        """Return the storage view. Call `follow` first, which may have to create it."""
        assert self._view is not None
        return self._view

    def _open_if_sound(self) -> None:
        mark = self._directory / MARK_NAME
        try:
            try:
                self._view = self._open()
            except ViewUnavailable as error:
                if not is_read_error(error):
                    raise
                self._check_files()
                self._view = self._open()
            self._frontier = self._view.frontier
            if mark.exists():
                if mark.read_bytes() != _UNCONFIRMED:
                    raise CorruptData(f"storage view {self._path} is marked as damaged")
                self._check_files()
                mark.unlink()
        except CorruptData as error:
            logger.error("%s", error)
            self._abandon_view()
            if not self._frontier.position:  # an outdated journal must not replace the sound part of newer tables
                with suppress(NodeFatal):  # the position is lost too
                    self._frontier = stored_frontier(self._path)

    def _check_files(self) -> None:
        logger.warning("a read of the storage view has failed; checking all its files")
        for _ in check_files(self._path):
            pass

    def _abandon_view(self) -> None:
        """Close a storage view that will not be used."""
        view, self._view = self._view, None
        if view is not None:
            with suppress(NodeFatal):  # it would only report the same damage
                view.close()

    def _give_up_tables(self) -> None:
        base, view = self._directory / BASE_NAME, self._view
        is_decided = view is not None and view.frontier.position > 0
        if view is not None:
            if is_decided and view.bounds == ALL_KEYS:
                _require_replicas(view)
                logger.warning("deleting this member's tables, which the storage nodes have")
            if is_decided or not base.exists():
                _remove_tables(view)
            else:
                self._abandon_view()
        remove_columns(self._directory)
        if base.exists():
            try:
                with closing(open_base(base, SYSTEM_KEYS)) as opened:
                    if not is_decided and opened.bounds == ALL_KEYS:  # it may have the only copy of the tables
                        _require_replicas(opened)
                    _remove_tables(opened)
            except CorruptData as error:  # `deploy.server.data.retention` rebuilds it before it removes any event
                logger.error("%s", error)

    def _open(self, bounds: Bounds = NO_KEYS) -> StorageView:
        loop = asyncio.get_running_loop()

        def later(work: Callable[[], None]) -> None:
            loop.call_later(WRITE_BEHIND_SECONDS, work)

        return StorageView(
            self._path,
            bounds=bounds,
            cache_bytes=self._cache_bytes,
            write_buffer_bytes=self._write_buffer_bytes,
            later=later,
            defers_moves=self._bounds == ALL_KEYS,
        )

    def close(self) -> None:
        """Flush and close the storage view. On a full disk it is closed without the flush, as in a crash."""
        try:
            if self._view is not None:
                self._view.close()
        except NodeFatal as error:
            if not is_disk_full(error):
                raise
            logger.warning("%s; the next start replays the unwritten events from the journal", error)

    async def follow(self, replica: Replica, *, is_member: bool, remote: Callable[[], Sequence[Source]] = tuple) -> int:
        """Replay missing events into the storage view, subscribe it to new ones, and return the number replayed.

        After a crash the storage view may be ahead of the event log, because it flushes on its own schedule and the log
        is written after the verdicts. The only voter has already replayed its Raft log at this point, so there this
        means that the journal has lost transactions. Any other member learns from its peers what is committed, and its
        log catches up with the storage view.

        Args:
            remote: See `ViewRebuilder`.

        Raises:
            JournalMismatch: The tables have transactions that the journal lacks.
            RolesRefused: The member has given up its tables, and cannot rebuild them.
            BorealError, OSError: The storage view is unusable, and `ViewRebuilder.build` has failed.
        """
        directory, first = self._directory, replica.events.first_position
        may_be_ahead = is_member and not replica.membership.is_alone
        self.rebuilder = ViewRebuilder(directory, replica, self._bounds, remote, may_be_ahead=may_be_ahead)
        require_match(replica, self._path, self._frontier, may_be_ahead=may_be_ahead)

        if first == 1 and not (self._path.exists() or (directory / BASE_NAME).exists()):
            (directory / MARK_NAME).unlink(missing_ok=True)
            self._view = self._open(self._bounds)
        elif self._view is None or self._frontier.position < first - 1:
            await self._rebuild()
        elif not self._view.bounds.covers(self._bounds):
            await self._regain_tables(first)

        try:
            await replica.repair.require_events(self.view.frontier.position)
        except CorruptData as error:  # the archive or a peer may have newer tables, although it lacks these events
            logger.error("%s", error)
            await self._rebuild()

        try:
            await self._subscribe_view(replica)
        except DamagedView as error:  # an event may read the rows that it changes
            if error.may_be_transient:
                raise
            logger.error("%s", error)
            mark_damaged(directory)
            await self._rebuild()
            await self._subscribe_view(replica)
        shutil.rmtree(directory / REPLACED_NAME, ignore_errors=True)
        return self.view.frontier.position - (0 if self.was_rebuilt else self._frontier.position)

    async def _subscribe_view(self, replica: Replica) -> None:
        position, log_position = self.view.frontier.position, replica.frontier.position
        if position > log_position:
            logger.warning("the storage view is at position %d, ahead of the journal's %d", position, log_position)
            await _subscribe(replica, ViewAheadOfLog(self.view), log_position)
            replica.machine.held_position = position
        else:
            await _subscribe(replica, self.view, position)

    async def _regain_tables(self, first: int) -> None:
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
        await self._rebuild()
        if not is_whole:
            discard(base)

    async def _rebuild(self) -> None:
        """Replace the storage view with one that has all events of the journal. Raises like `ViewRebuilder.build`."""
        self._abandon_view()
        try:
            await self.rebuilder.build(_run_steps)
        except (BorealError, OSError) as error:
            if not (is_disk_full(error) and self._path.exists()):
                raise
            if not await self.rebuilder.has_sound_copy(_run_steps):
                raise ViewUnavailable(
                    f"the disk cannot hold a rebuilt storage view next to {self._path}, so free some space or move "
                    f"that directory to another disk: {error}"
                ) from None
            logger.warning("the disk cannot hold two storage views; deleting the old one, of which a copy is sound")
            self._path.rename(self._directory / NEW_NAME)  # a crash must not leave half of it
            fsync_directory(self._directory)
            await self.rebuilder.build(_run_steps)
        install_rebuilt(self._directory)
        self._view, self.was_rebuilt = self._open(self._bounds), True


async def _run_steps(steps: Iterator[None]) -> None:
    for _ in steps:
        await asyncio.sleep(0)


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

    Commit timestamps increase, so each skipped event must be older than the storage view's last one. Otherwise the
    cluster has lost transactions of which this may be the last copy, and HistoryDiffers stops the node.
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
            HistoryDiffers: The storage view has other events.
        """
        if events[0].position <= self._position:
            for event in events:
                is_older, is_same = event.commit_ts < self._commit_ts, event.commit_ts == self._commit_ts
                if event.position <= self._position and not (is_same if event.position == self._position else is_older):
                    raise HistoryDiffers(
                        f"view {self._view.path} has applied position {self._position} at {self._commit_ts}, but the "
                        f"journal has position {event.position} at {event.commit_ts}"
                    )
            if events[-1].position <= self._position:
                return
        self._view.apply(events)

    def publish(self, event: Event) -> None:
        """Apply a large event whose earlier writes were passed to `stage`, unless the storage view contains it.

        Raises:
            HistoryDiffers: The storage view has other events.
        """
        if event.position <= self._position:
            self.apply([event])
        self._view.publish(event)
