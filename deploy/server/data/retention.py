"""Journal retention: decides which events to keep and removes the rest.

    events over the age or size limit ──▶ verified and applied to the base snapshot, a few milliseconds at a time
                                      ──▶ base snapshot flushed ──▶ their segments removed

The oldest segment is removed first. It is kept while any of its events is still needed, by the journal for transactions
of the last few minutes, by a replication slot, or by a storage node that does not have it on disk yet.
`RetainedEvents.held_by` names the holder. A member without tables has no rows in its base snapshot, so it removes only
what the storage nodes have, and nothing while there are none or some range has no serving replica.

Where whole segments are too coarse, on a quiet node and for an erasure (`deploy.server.data.erasure`), the log is *cut*
at a time, and the Raft log is emptied too. The journal needs events by its own time, which stands still without
commits, so this may commit an empty transaction.

**The disk is a limit too.** The journal may take half of the room that there would be without it. On a disk that many
clusters share, the largest journal therefore shrinks first. To meet that limit, the member shortens the conflict window
(`Replica.commit_floor`), and as a last resort invalidates lagging slots.

**With an archive,** events stay until it has them, and its copy is read back just before they are removed. If the nodes
can read it, its manifests replace the base snapshot, the default age limit is a day, and slots and storage nodes that
hold too much of the disk are left to fetch their events from it.

If updating the base snapshot fails, no events are removed. The update is retried later, and `boreal status` shows the
error.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import NamedTuple, Protocol

from deploy.server.data.disk_space import DiskSpace
from deploy.server.data.space_recovery import SpaceRecovery
from deploy.server.data.view_consumer import archive_of
from deploy.server.data.view_rebuild import ARCHIVED_NAME
from journal.durable_files import replace_file
from journal.errors import BorealError, CorruptData, DamagedHistory
from journal.feeds.catch_up import NotReady
from journal.log.event_segments import RetentionPoint
from journal.runtime.replica import Replica
from storage.base_snapshot import advance, discard, link_files, open_base, rebuild, remove_unfinished
from storage.encoding.bounds import ALL_KEYS
from storage.erasure import erase_view, erased_us
from storage.file_check import stored_frontier
from storage.ranges.range_map import DURABLE_EVENTS_MIN, RangeMap, RangeMapCache
from storage.store import NEWEST
from storage.view import StorageView

logger = logging.getLogger(__name__)

CHECK_SECONDS = 5.0
LENT_SECONDS = 120.0
"""How long events are kept at most for a member that has received the base snapshot, and has yet to fetch them."""
RETRY_SECONDS = 60.0
OVERDUE_SHARE = 0.1
OVERDUE_US_MIN = 60_000_000
"""The log is cut when its oldest event exceeds the age limit by this share, and by at least this time."""
DISK_SHARE = 0.5
SLOTS_FILL_MAX = 1.5
"""Slots, and with an archive also storage nodes, may hold the journal up to this multiple of the disk's limit."""
WINDOW_US_MIN = 40_000_000
"""The shortest conflict window. Gateways renew snapshots of half this age before they commit."""
ARCHIVED_AGE_US = 86_400_000_000
ARCHIVE_LOST_SECONDS = 600.0
"""A member whose archive has been unusable for this long creates a base snapshot again."""
ARCHIVE = "the archive, which does not have these events yet"
DAMAGED_ARCHIVE = "the archive, whose copy of these events could not be read back"
DAMAGED_EVENTS = "the repair of damaged events"
SLOT = "a replication slot"
RECENT = "recent transactions (conflict_window_seconds)"
BASE_IN_USE = "a backup, `boreal data verify` or another member, which is reading the base snapshot"
LOOP_SHARE = 0.15
"""Fraction of the event loop's time that may be spent applying events to the base snapshot."""
PAUSE_SECONDS_MAX = 0.05
"""Upper bound on the pause after a step, in case the step itself was stalled, for example by the host."""


class Limits(NamedTuple):
    """The configured retention limits. 0 means no limit.

    Attributes:
        age_us: Events older than this are removed.
        bytes_max: The oldest events are removed until the rest fit in this size.
        is_for_recovery: Whether `age_us` is a recovery period, which an archive can provide instead.
    """

    age_us: int = 0
    bytes_max: int = 0
    is_for_recovery: bool = False


class RetentionHold(NamedTuple):
    """A reason to keep old journal events, such as a replication slot.

    Attributes:
        who: Name of what needs the events, for status reports.
        lsn, commit_ts, position: The events from this LSN onward, or after this commit timestamp (µs) or position, must
            be kept. The defaults keep nothing.
    """

    who: str
    lsn: int = 1 << 63
    commit_ts: int = 1 << 63
    position: int = 1 << 63

    def forbids(self, place: RetentionPoint) -> bool:
        """Check whether the log must not start at this point."""
        return place.lsn > self.lsn or place.commit_ts > self.commit_ts or place.position > self.position


class Archive(Protocol):
    """What retention needs of `deploy.server.backup.archiver.Archiver`, which documents the members."""

    @property
    def held_after(self) -> int | None: ...

    @property
    def lag_seconds(self) -> float: ...

    def address_for(self, position: int) -> str: ...

    def hurry(self) -> None: ...

    async def confirm_events(self, first: int, last: int) -> bool: ...

    async def confirm_tables(self) -> bool: ...


class RetainedEvents(NamedTuple):
    """Summary of the events that a node's journal retains.

    Attributes:
        position, commit_ts: Position and commit timestamp (µs) of the oldest event, or 0 if there is none.
        byte_count: Total encoded size of the events.
        held_by: The holder or error that prevents removing events beyond the limits, or "".
    """

    position: int
    commit_ts: int
    byte_count: int
    held_by: str


def choose(
    limits: Limits,
    now_us: int,
    begin: int,
    end: int,
    beginnings: Iterable[RetentionPoint],
    needs: Iterable[RetentionHold],
) -> tuple[RetentionPoint | None, str]:
    """Choose the new start of the event log, so that it meets `limits` but keeps the events in `needs`.

    Args:
        begin, end: The log's first and last LSN.
        beginnings: The points at which the log can start, oldest first.

    Returns:
        (new start, holder). The start is None if nothing can be removed. The holder names what prevents removing more,
            or is "" if nothing does.
    """
    chosen = None
    needs = list(needs)
    for place in beginnings:
        is_old = limits.age_us and place.commit_ts < now_us - limits.age_us
        if not is_old and not (limits.bytes_max and end - begin > limits.bytes_max):
            break
        for need in needs:
            if need.forbids(place):
                return chosen, need.who
        chosen, begin = place, place.lsn
    return chosen, ""


def storage_holds(view: StorageView, ranges: RangeMap) -> list[RetentionHold]:
    """Return what the storage nodes need of the journal, according to a member's storage view and its map."""
    # A copy that is being built may be abandoned, and the next may have to start earlier.
    if (each := ranges.first_unserved()) is not None:
        return [RetentionHold(f"the range {each.name}, which no storage node serves (see sys.ranges)", position=0)]
    if ranges.ranges:
        who = f"the storage nodes, of which one has only position {ranges.durable_position} on disk (see sys.ranges)"
        return [RetentionHold(who, position=ranges.durable_position)]
    if view.bounds != ALL_KEYS:
        return [RetentionHold("the lack of storage nodes: this member has no tables", position=0)]
    return []


class Retention:
    """Enforces journal retention on one node.

    Args:
        path: Directory of the base snapshot. A witness has neither a base snapshot nor a storage view.
        view: The node's storage view, or None on a witness.
        view_retention_us: How long superseded row versions are kept. 0 means forever.
        slots_lsn: Callback that returns the oldest LSN needed by a replication slot, or None if none is needed.

    Attributes:
        recovery: Provides the base snapshot when the disk has no room to advance it.
        disk: Limits the journal's size, unless it is None.
        give_up_slots: Starts invalidating the slots that need events from before a timestamp (µs).
        suspect_base: Starts a check of the base snapshot.
    """

    recovery: SpaceRecovery | None = None
    disk: DiskSpace | None = None
    archive: Archive | None = None

    def __init__(
        self,
        limits: Limits,
        path: Path,
        replica: Replica,
        view: StorageView | None,
        view_retention_us: int,
        slots_lsn: Callable[[], int | None],
    ) -> None:
        self._limits = limits
        self._path = path
        self._replica = replica
        self._log = replica.events
        self._keeper = replica.keeper
        self._view = view
        self._map = None if view is None else RangeMapCache(view)
        self._view_retention_us = view_retention_us
        self._slots_lsn = slots_lsn
        self.give_up_slots: Callable[[int], None] = lambda _: None
        self.suspect_base: Callable[[], None] = lambda: None
        self._held_by = ""
        self._base_lock = asyncio.Lock()
        self._lent_until: dict[str, float] = {}  # by borrower
        self._oldest = (0, 0)
        self._retry_at = 0.0
        self._sealed = (0, 0)  # the Raft segment before which all are to be deleted, and the position at that time

    def now_us(self) -> int:
        """Return the time by which history is given up when the disk is short, and the conflict window ends."""
        return self._replica.clock.trusted_us()

    def expiry_us(self) -> int:
        """Return the time by which history expires for its age (`journal.trusted_time`)."""
        return self._replica.clock.expiry_us()

    @property
    def kept(self) -> RetainedEvents:
        """Return a summary of the retained events, for status and metrics."""
        log = self._log
        position = log.first_position
        if position > log.position:
            return RetainedEvents(0, 0, 0, self._held_by)
        # reading would force a pending large event to be written in one step
        if self._oldest[0] != position and not log.large_behind:
            try:
                self._oldest = position, next(log.read(position)).commit_ts
            except DamagedHistory:  # the event's time is unknown until it has been repaired
                return RetainedEvents(position, log.retained_after, log.written_lsn - log.first_lsn, self._held_by)
        return RetainedEvents(*self._oldest, log.written_lsn - log.first_lsn, self._held_by)

    @property
    def has_tables(self) -> bool:
        """Check whether the base snapshot includes the tables, or only the system keys."""
        return self._view is not None and self._view.bounds == ALL_KEYS

    @property
    def fill(self) -> float:
        """Return the journal's size as a share of what the disk allows."""
        size_bytes = self._log.file_bytes
        return 0.0 if self.disk is None else size_bytes / self.disk.history_bytes_max(size_bytes, DISK_SHARE)

    @property
    def _lasting_fill(self) -> float:
        """Return `fill` without a shortage that has only just begun. The status warns in the meantime."""
        if (fill := self.fill) <= 1 or self.disk is None:
            return fill
        size_bytes, age_us = self._log.file_bytes, self.now_us() - (self.kept.commit_ts or self._log.retained_after)
        return size_bytes / self.disk.history_bytes_max(size_bytes, DISK_SHARE, age_us)

    async def run(self) -> None:
        """Remove old events periodically until canceled."""
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            try:
                await self._tend_base()
                await self._enforce_limits()
                if self.fill > 1:
                    await self._free_disk()
            except OSError as error:
                self._held_by = f"a file that could not be written: {error}"
            except DamagedHistory as error:
                self._held_by = f"{DAMAGED_EVENTS}: {error}"

    def _archive_for(self, position: int) -> str:
        return "" if self.archive is None else self.archive.address_for(position)

    @property
    def _age_us(self) -> int:
        """Return the age limit in force. An archive leaves the events that `sys.undo` has row versions for."""
        is_chosen = self._limits.age_us and not self._limits.is_for_recovery
        if is_chosen or not self._view_retention_us or not self._archive_for(self._log.first_position - 1):
            return self._limits.age_us
        return min(max(ARCHIVED_AGE_US, self._view_retention_us), self._limits.age_us or 1 << 63)

    async def _tend_base(self) -> None:
        """Delete the base snapshot once the archive replaces it, and create it again if that is unused or lost."""
        log, current = self._log, archive_of(self._path.parent)
        if self._view is None or log.first_position == 1 or self._base_lock.locked():
            return
        start = RetentionPoint(log.first_position - 1, log.retained_after, log.first_lsn)
        archived = None if self.archive is None else self.archive.held_after
        is_known = archived is None or archived >= start.position
        is_known |= self.archive is not None and self.archive.lag_seconds > ARCHIVE_LOST_SECONDS
        if is_known and self._archive_for(start.position) != current and time.monotonic() > self._retry_at:
            async with self._base_lock:
                if not await self._prepare(start):
                    self._retry_at = time.monotonic() + RETRY_SECONDS

    async def _enforce_limits(self) -> None:
        beginning, self._held_by = self._choose()
        if self.archive is not None and self._held_by == ARCHIVE:
            self.archive.hurry()
        if beginning is None:
            if self._held_by == RECENT and self._log.commit_ts < self.now_us() - self._keeper.kept_us:
                await self._replica.commit_nothing()  # on a full disk, no other commit moves the journal's time
            await self._cut_overdue()
        elif not await self._remove(beginning):
            await asyncio.sleep(RETRY_SECONDS)

    async def _remove(self, beginning: RetentionPoint) -> bool:
        """Remove whole segments. Return False if the base snapshot could not be updated."""
        async with self._base_lock:
            if not await self._prepare(beginning):
                return False
            if beginning.commit_ts <= self._keeper.removable_through:  # a catch-up makes the member forget the floor
                await self._keeper.remove_events(beginning)
                logger.info("the journal now begins at position %d", beginning.position + 1)
            return True

    async def _free_disk(self) -> None:
        """Remove the oldest events, as far as their holders allow, until the journal fits the disk."""
        log = self._log
        if not await self._is_written() or (fill := self._lasting_fill) <= 1:
            return
        wanted_lsn = log.written_lsn - round((log.written_lsn - log.first_lsn) / fill)
        latest_us = self.now_us() - min(WINDOW_US_MIN, self._keeper.kept_us)
        points = [point for point in log.segment_ends(wanted_lsn) if point.commit_ts <= latest_us]
        if not points:
            return
        wanted = points[-1]
        if self._keeper.removable_through < wanted.commit_ts:
            await self._replica.commit_floor(wanted.commit_ts)

        # The shortage may have ended during that commit. With an archive, a slot fetches its events from there.
        has_archive = bool(self._archive_for(log.first_position - 1))
        if self._lasting_fill > SLOTS_FILL_MAX and not has_archive and self._holder(points[0]) == SLOT:
            self.give_up_slots(points[0].commit_ts + 1)
        await self._record_storage_progress(wanted)
        await self._is_written()
        self._held_by = self._holder(wanted)
        if point := next((each for each in reversed(points) if not self._holder(each)), None):
            logger.warning("disk space is short: removing the events up to position %d", point.position)
            if point not in log.beginnings():
                self._held_by = await self._cut(point.commit_ts + 1) or self._held_by
            elif not await self._remove(point):
                await asyncio.sleep(RETRY_SECONDS)

    async def _is_written(self) -> bool:
        """Wait briefly until no large event is queued, which a read would write out in one step."""
        for _ in range(100):
            if self._log.large_behind:
                await asyncio.sleep(PAUSE_SECONDS_MAX)
        return not self._log.large_behind

    async def _record_storage_progress(self, point: RetentionPoint) -> None:
        """Commit enough events for the placer to record that the storage nodes have passed a point."""
        if any(hold.position for hold in self._storage_holds()):
            for _ in range(point.position + DURABLE_EVENTS_MIN - self._replica.frontier.position):
                await self._replica.commit_nothing()

    def _holder(self, point: RetentionPoint) -> str:
        holders = [hold.who for hold in self._holds() if hold.forbids(point)]
        if self.archive is not None and ARCHIVE in holders:
            self.archive.hurry()
        return holders[0] if holders else ""

    async def _cut_overdue(self) -> None:
        """Enforce the age limit on events whose segment fills too slowly."""
        age_us = max(self._age_us, self._keeper.kept_us)
        before_us = self.expiry_us() - age_us
        if self._age_us and self._has_before(before_us - max(OVERDUE_SHARE * age_us, OVERDUE_US_MIN)):
            self._held_by = await self._cut(before_us)
            if not self._held_by:
                await self._seal_raft_log()
        await self._compact_sealed()

    def _has_before(self, commit_ts: float) -> bool:
        """Check whether the log may have an event from before a timestamp (µs)."""
        return self._log.first_position <= self._log.position and self.kept.commit_ts < commit_ts

    async def _cut(self, before_us: int) -> str:
        """Remove the events from before a timestamp (µs). Return what prevents that, or "". Raises OSError."""
        log, replica = self._log, self._replica
        if self._base_lock.locked():
            return BASE_IN_USE
        if time.monotonic() < self._retry_at:
            return self._held_by or "the base snapshot, which could not be updated"
        async with self._base_lock:
            if log.large_behind or replica.applier.is_suspended:
                return "events that are still being written"
            try:
                cut = log.cut_before(before_us)
            except DamagedHistory as error:
                return f"{DAMAGED_EVENTS}: {error}"
            if cut is None:
                return ""
            point = cut.point
            if self._keeper.removable_through < point.commit_ts < self.now_us() - self._keeper.kept_us:
                await replica.commit_nothing()
            await self._record_storage_progress(point)
            if holder := self._holder(point):
                return holder
            if not await self._prepare(point):
                self._retry_at = time.monotonic() + RETRY_SECONDS
                return self._held_by
            if point.commit_ts > self._keeper.removable_through:  # a catch-up has made the member forget the floor
                return RECENT
            await self._keeper.cut_events(cut)
        logger.info("the journal now begins at position %d", point.position + 1)
        return ""

    async def _seal_raft_log(self) -> None:
        self._sealed = await self._replica.seal_log(), self._replica.frontier.position

    async def _compact_sealed(self) -> bool:
        """Try to delete the Raft segments before the last seal, and return whether they are gone."""
        replica, (sequence, position) = self._replica, self._sealed
        if replica.log.first_sequence < sequence:
            # The log always keeps an entry, and the fragments of abandoned transactions expire by the journal's time.
            is_stale = replica.frontier.commit_ts < self.now_us() - self._keeper.kept_us
            if is_stale or replica.frontier.position == position:
                await replica.commit_nothing()
            await self._keeper.compact_now()
        return replica.log.first_sequence >= sequence

    async def erase_events(self, before_us: int) -> AsyncGenerator[str]:
        """Remove the events from before a timestamp (µs), and all present Raft entries. Raises OSError.

        The generator yields what it is waiting for, and the caller should then pause.
        """
        while holder := await self._cut(before_us):
            yield holder
        await self._seal_raft_log()
        while not await self._compact_sealed():
            yield "a large transaction to end, or a quorum"

    async def erase_base(self, before_us: int) -> AsyncGenerator[str]:
        """Erase the base snapshot like `erase_view`, after `erase_events` and after the node's own storage view."""
        while self._view is not None and self._path.exists():
            if self._base_lock.locked():
                yield BASE_IN_USE
                continue
            try:
                async with self._base_lock:
                    # Rewriting shared files would make a second copy of the tables, for which there is no room.
                    if self.recovery is not None and await self.recovery.renew_shared():
                        return
                    try:
                        with closing(open_base(self._path, self._view.bounds)) as base:
                            if erased_us(base) < before_us:
                                async for holder in erase_view(base, before_us, lambda: NEWEST):
                                    yield holder
                    except CorruptData as error:
                        logger.error("%s; rebuilding the base snapshot from the storage view", error)
                        await rebuild(self._path, self._view)
                return
            except BorealError as error:
                yield f"the base snapshot, which could not be updated: {error}"
                await asyncio.sleep(RETRY_SECONDS)

    @property
    def is_base_in_use(self) -> bool:
        """Check whether the base snapshot is being updated, or read by another process or member."""
        return self._base_lock.locked()

    async def repair_base(self, damage: str, require_room: Callable[[], None]) -> None:
        """Replace the base snapshot with a copy of the storage view if it has `damage`, or is missing or outdated.

        Raises:
            BorealError, OSError: That has failed, or `require_room` has raised. The base snapshot is unchanged.
        """
        async with self._base_lock:
            # Without a base snapshot after lost events, the storage view would be the only copy of the tables.
            needed = max(self._log.first_position - 1, self._replica.repair.lost_through)
            if self._view is None or archive_of(self._path.parent) or not (needed or self._path.exists()):
                return
            if not damage and (not self._path.exists() or stored_frontier(self._path).position < needed):
                damage = f"{self._path} is missing, or ends before the journal's readable events begin"
            if damage:
                logger.error("%s; rebuilding the base snapshot from the storage view", damage)
                require_room()
                await rebuild(self._path, self._view)

    def set_age(self, age_us: int) -> None:
        """Change the age limit of a node that was started with one."""
        self._limits = self._limits._replace(age_us=age_us)

    @asynccontextmanager
    async def pause(self) -> AsyncIterator[Path]:
        """Keep all events and leave the base snapshot closed. Yield its directory, which may not exist."""
        async with self._base_lock:
            yield self._path.absolute()

    @asynccontextmanager
    async def lend(self, borrower: str) -> AsyncIterator[str]:
        """Lock the base snapshot and yield its directory, for transfer to another member.

        The base snapshot is the copy of the tables that stands in for the events removed from the journal. If the
        archive replaces it, a checkpoint of the storage view is lent instead.

        Raises:
            NotReady: The snapshot is already locked or does not exist.
        """
        if self._base_lock.locked() or not (self._path.exists() or archive_of(self._path.parent)):
            raise NotReady("the base snapshot is busy or does not exist")
        if borrower in self._lent_until:  # it may have rejected the previous copy as damaged
            self.suspect_base()
        async with self._base_lock:
            try:
                path = self._path
                if self._view is not None and not path.exists():
                    await link_files(self._view, path := path.with_name("base.links"))
                yield str(path)
            finally:
                remove_unfinished(self._path)
                self._lent_until[borrower] = time.monotonic() + LENT_SECONDS

    def end_loan(self, borrower: str) -> None:
        """Stop keeping events for a member that has fetched them. Overlapping loans would otherwise fill the disk."""
        self._lent_until.pop(borrower, None)

    async def _prepare(self, beginning: RetentionPoint) -> bool:
        """Advance the base snapshot to `beginning`. Return True if the events before it can now be removed."""
        if self._view is None:
            return True
        archive = self.archive
        if archive is not None and not await archive.confirm_events(self._log.first_position, beginning.position):
            self._held_by = DAMAGED_ARCHIVE
            return False
        try:
            address = self._archive_for(beginning.position)
            if archive and address and (address == archive_of(self._path.parent) or await archive.confirm_tables()):
                await self._rely_on(address, self._view)
                return True
            if self.recovery and await self.recovery.covers(beginning.position, beginning.lsn - self._log.first_lsn):
                return True
            if archive_of(self._path.parent):
                await rebuild(self._path, self._view)
            try:
                await self._advance_base(beginning, self._view)
            except (CorruptData, DamagedHistory) as error:
                if isinstance(error, DamagedHistory) and not self._replica.repair.lost_through:
                    raise  # the next attempt follows the repair
                logger.error("%s; rebuilding the base snapshot from the storage view", error)
                await rebuild(self._path, self._view)
                await self._advance_base(beginning, self._view)
        except (BorealError, OSError) as error:
            self._held_by = f"the base snapshot, which could not be updated: {error}"
            logger.error("could not remove old events from the journal: %s", error)
            return False
        return True

    async def _rely_on(self, address: str, view: StorageView) -> None:
        """Let an archive replace the base snapshot. The flush keeps a restart from needing either."""
        await view.flush_async()
        if address != archive_of(self._path.parent):
            logger.info("the archive %s replaces the base snapshot", address)
            replace_file(self._path.with_name(ARCHIVED_NAME), address.encode())
            if self.recovery is not None:
                self.recovery.forget_base()
            await asyncio.to_thread(discard, self._path)

    def _choose(self) -> tuple[RetentionPoint | None, str]:
        log, limits = self._log, self._limits._replace(age_us=self._age_us)
        return choose(limits, self.expiry_us(), log.first_lsn, log.written_lsn, log.beginnings(), self._holds())

    def _storage_holds(self) -> list[RetentionHold]:
        return [] if self._view is None or self._map is None else storage_holds(self._view, self._map.current())

    def _holds(self) -> list[RetentionHold]:
        log = self._log
        needs = [RetentionHold(RECENT, commit_ts=self._keeper.removable_through)]
        if self.archive is not None and (position := self.archive.held_after) is not None:
            needs.append(RetentionHold(ARCHIVE, position=position))
        if not (self._archive_for(log.first_position - 1) and self._lasting_fill > SLOTS_FILL_MAX):
            needs += self._storage_holds()
            if (lsn := self._slots_lsn()) is not None:
                needs.append(RetentionHold(SLOT, lsn=lsn))
        self._lent_until = {name: until for name, until in self._lent_until.items() if time.monotonic() < until}
        if self._lent_until:
            needs.append(RetentionHold("a member that is catching up from the base snapshot", lsn=log.first_lsn))
        return needs

    async def _advance_base(self, beginning: RetentionPoint, view: StorageView) -> None:
        """Durably apply all events before `beginning` to the base snapshot.

        The node's storage view is flushed first, so that its durable state is never behind the base snapshot.
        """
        await view.flush_async()
        base = open_base(self._path, view.bounds)
        try:
            horizon = 0
            if self._view_retention_us:
                horizon = min(beginning.commit_ts + 1, max(self.expiry_us() - self._view_retention_us, view.horizon))
            if base.frontier.position < self._log.first_position - 1:
                raise CorruptData(
                    f"{self._path} is at position {base.frontier.position}; the journal begins at "
                    f"{self._log.first_position}"
                )
            events = self._log.verified_events() if base.frontier.position < beginning.position else iter(())
            await run_paced(advance(base, events, beginning.position, horizon))
            await base.flush_async()
        finally:
            base.close()


async def run_paced(work: Iterator[None]) -> None:
    """Run `work` step by step, pausing so that it uses about `LOOP_SHARE` of the event loop's time."""
    began = time.monotonic()
    for _ in work:
        worked = time.monotonic() - began
        await asyncio.sleep(min(worked * (1 / LOOP_SHARE - 1), PAUSE_SECONDS_MAX))
        began = time.monotonic()
