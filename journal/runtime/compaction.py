"""Log maintenance: periodically fsyncs the event log, writes a checkpoint, and compacts the Raft log.

When the Raft log has grown too large, the event log is fsynced, a snapshot is written, and whole Raft segments below
the applied index are deleted. Segments that a staged transaction or a moderately lagging peer still needs are kept.

Old events are removed only on request (`remove_events`), by a caller that retains their effects. On a real disk, the
I/O runs in a thread. On a simulated disk it runs inline, so that the execution order depends only on the simulation's
seed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from journal.configuration import Configuration
from journal.errors import NodeFatal
from journal.log.checkpoint import Checkpoint
from journal.log.event_segments import EventCut, RetentionPoint
from journal.log.snapshot import Snapshot, save_snapshot
from journal.pacing import OTHERS_SHARE
from journal.runtime.applier import Applier
from journal.runtime.core import Core
from journal.runtime.recovery import save_checkpoint
from journal.settings import WINDOWS_KEPT

_OVERSIZE_FACTOR = 4
"""Factor by which the Raft log may exceed `compact_bytes` while large events are still being written."""


class LogCompactor:
    """Fsyncs the event log, compacts the Raft log and removes old events for one replica.

    Args:
        on_log_changed: Called when entries may have been dropped, which changes the log's membership entries.
        prepare_removal: Awaited before the events up to a commit timestamp (µs) are removed.
    """

    def __init__(
        self,
        core: Core,
        applier: Applier,
        on_log_changed: Callable[[], None],
        prepare_removal: Callable[[int], Awaitable[None]],
    ) -> None:
        self._lifetime = core.lifetime
        self._loop = core.lifetime.loop
        self._settings = core.settings
        self._disk = core.environment.disk
        self._log = core.log
        self._events = core.events
        self._machine = core.machine
        self._consensus = core.consensus
        self._membership = core.membership
        self._applier = applier
        self._on_log_changed = on_log_changed
        self._prepare_removal = prepare_removal

        self._synced_at = self._loop.time()
        self._in_thread = core.log.file.fileno() >= 0  # A simulated file has no descriptor.
        self._busy = False  # Whether a task of `begin` or `start_fsync` is under way.
        self._checkpoint_index = 0  # The applied index at the last checkpoint, or 0 if a new one is needed.
        self.lock = asyncio.Lock()
        """Held while the files of either log are removed or replaced."""

    @property
    def due(self) -> bool:
        """Return whether it is time to compact the Raft log or fsync the event log.

        That is when the Raft log exceeds `compact_bytes`, or more entries have been applied and the last fsync is older
        than `event_log_sync_seconds`. While a large event is being written, only a far larger Raft log counts.
        """
        if self._events.large_behind and self._log.bytes_kept < _OVERSIZE_FACTOR * self._settings.compact_bytes:
            return False  # a large event that is being written incrementally would have to be written in one go
        if self._log.bytes_kept > self._settings.compact_bytes:
            return True

        # Entries without events count too: the checkpoint should cover them, so that damage to them is harmless.
        has_changed = self._events.dirty or self._applier.index != self._checkpoint_index
        return has_changed and self._loop.time() - self._synced_at > self._settings.event_log_sync_seconds

    def begin(self) -> None:
        """Start a background task that fsyncs the event log and compacts the Raft log, unless one is running."""
        if not self._busy:
            self._busy = True
            self._lifetime.spawn(self._run())

    def start_fsync(self) -> None:
        """Start a background fsync of the event log while large events are being written.

        This leaves little data for the fsync at the end of a segment, which blocks all clients.
        """
        if not self._busy and self._in_thread:
            self._busy = True
            self._lifetime.spawn(self._synchronize())

    async def _synchronize(self) -> None:
        """Fsync the event log in a thread. The lock keeps its files from being closed meanwhile."""
        try:
            async with self.lock:
                await self._loop.run_in_executor(None, self._events.fsync)
        except NodeFatal as error:
            self._lifetime.fail(error)  # Nothing awaits this task, and a failed fsync must not go unnoticed.
        finally:
            self._busy = False

    async def _run(self) -> None:
        """Do the work of `begin`. Nothing awaits this task, so it must stop the node itself if it fails."""
        try:
            async with self.lock:
                await self._fsync_and_compact()
            self._on_log_changed()
        except asyncio.CancelledError, GeneratorExit:
            raise  # The task is being ended, which is no failure of the node.
        except BaseException as error:
            self._lifetime.fail(error)

    async def compact_now(self) -> None:
        """Delete all Raft segments that this member does not need, even if a lagging peer does. Raises NodeFatal."""
        async with self.lock:
            await self._fsync_and_compact(is_forced=True)
        self._on_log_changed()

    async def _fsync_and_compact(self, *, is_forced: bool = False) -> None:
        """Make the event log durable, write a checkpoint, and compact the Raft log if it is too large or `is_forced`.

        The caller holds `lock`.
        """
        assert self.lock.locked()
        try:
            # Everything that the snapshot records as applied must be in the event log. A large event is written in
            # steps, with pauses in proportion to the work, so that clients are served meanwhile.
            while self._events.large_behind:
                began = self._loop.time()
                self._events.write_some()
                await asyncio.sleep(OTHERS_SHARE * (self._loop.time() - began))
            self._events.write_behind()

            # These values are taken before the fsync, which does not cover the entries that are applied during it.
            staged_from = self._staged_from()
            state = self.snapshot()
            is_wanted = is_forced or self._log.bytes_kept > self._settings.compact_bytes
            compacts = is_wanted and self._is_between_entries
            await self._make_durable_in_thread(state if compacts else None, self.checkpoint())
            self._synced_at, self._checkpoint_index = self._loop.time(), state.raft_index

            # Entries may go only now that a durable snapshot says that a restart does not need them.
            if compacts and self._lifetime.running:
                kept_from = self._compaction_index(state.raft_index, staged_from, for_peers=not is_forced)
                assert kept_from <= state.raft_index, "compaction never passes the snapshot"
                assert not state.staged_from or kept_from < state.staged_from, "compaction keeps undecided fragments"
                self._log.compact(kept_from)
        finally:
            self._busy = False

    @property
    def _is_between_entries(self) -> bool:
        """Check whether the event log, with its queue, has exactly the events of the applied entries."""
        return not self._applier.is_publishing_large and not self._applier.is_suspended

    def checkpoint(self) -> Checkpoint | None:
        """Return what the next fsync of the event log makes durable, or None. No events may be queued."""
        if not self._is_between_entries:
            return None
        point = self._log.point_after(self._applier.index)
        if point is None:  # Nothing has been applied yet, or the Raft log begins after the applied entry.
            return None
        return Checkpoint(self.snapshot(), point, self._events.beginning)

    @property
    def removable_through(self) -> int:
        """Return the commit timestamp (µs) up to which the journal no longer needs events."""
        # Verdicts depend on the events of the conflict window, except those up to a floor (see PROOFS.md).
        return max(self._events.commit_ts - self.kept_us, self._machine.adjudicator.floor)

    @property
    def kept_us(self) -> int:
        """Return how far before its newest event the journal needs events."""
        return WINDOWS_KEPT * self._settings.window_us

    async def remove_events(self, beginning: RetentionPoint) -> None:
        """Remove the events before `beginning`, which must be one of the event log's `beginnings`.

        The event log is fsynced first. Otherwise a crash could roll it back to a point where the adjudicator's window
        includes removed events.

        Raises:
            ValueError: The journal still needs some of the events (`removable_through`).
            NodeFatal: A disk operation failed.
        """
        self._require_removable(beginning)
        await self._prepare_removal(beginning.commit_ts)

        async with self.lock:
            self._events.write_behind()
            await self._make_durable_in_thread(None, self.checkpoint())
            self._events.remove_before(beginning)
            self._checkpoint_index = 0  # the checkpoint names the former beginning

    async def cut_events(self, cut: EventCut) -> None:
        """Like `remove_events`, for a point within a segment. Also raises OSError if that cannot be copied."""
        self._require_removable(cut.point)
        await self._prepare_removal(cut.point.commit_ts)

        async with self.lock:
            self._events.write_behind()  # the floor that allows the cut must be durable
            copy = self._events.begin_cut(cut)
            await self._make_durable_in_thread(None, self.checkpoint())

            # The rest of the segment is copied to a new file, which replaces the old one only when it is complete.
            if self._in_thread:
                await self._loop.run_in_executor(None, copy)
            else:
                copy()
            self._events.end_cut(cut)
            self._checkpoint_index = 0  # the checkpoint names the former beginning

    def _require_removable(self, beginning: RetentionPoint) -> None:
        """Raise ValueError if a verdict may still depend on an event before `beginning`."""
        if beginning.commit_ts > self.removable_through:
            raise ValueError(
                f"events up to {beginning.commit_ts} are needed; only those up to {self.removable_through} can be "
                "removed"
            )

    def snapshot(self) -> Snapshot:
        """Return a Raft snapshot of the currently applied state."""
        index = self._applier.index
        staged_from = self._machine.staging.oldest_index() or 0
        return self._events.snapshot(index, self._membership.at(index), staged_from)

    async def make_durable(self, index: int, configuration: Configuration) -> None:
        """Fsync the event log, then write a snapshot recording that it covers all Raft entries up to `index`."""
        await self._make_durable_in_thread(self._events.snapshot(index, configuration))

    async def _make_durable_in_thread(self, state: Snapshot | None, checkpoint: Checkpoint | None = None) -> None:
        """Call `_make_durable` without blocking the event loop, or inline on a simulated disk."""
        if self._in_thread:
            await self._loop.run_in_executor(None, self._make_durable, state, checkpoint)
        else:
            self._make_durable(state, checkpoint)

    def _make_durable(self, state: Snapshot | None, checkpoint: Checkpoint | None) -> None:
        """Fsync the event log, and only then write the snapshot and the checkpoint, which say that it is durable."""
        self._events.fsync()
        self._log.prepare()  # Preallocating the next Raft segment here spares a commit that wait.
        if state is not None:
            save_snapshot(self._disk, self._settings.directory, state)
        if checkpoint is not None:
            save_checkpoint(self._disk, self._settings.directory, checkpoint)

    def _staged_from(self) -> int | None:
        """Return the first Raft index that is kept for large transactions, or None if none is undecided.

        Large transactions may overlap without end, so what only a member that catches up needs is kept within a limit.
        """
        staging = self._machine.staging
        replay_from = staging.replay_index() or 0

        # A member that catches up must resume before `replay_from`. That is impossible anyway if the log no longer has
        # the entry before it, and then only this node's own undecided fragments count.
        if replay_from > self._log.first_index and self._log.bytes_kept < self._settings.staged_bytes_max:
            return replay_from
        return staging.oldest_index()

    def _compaction_index(self, applied: int, staged_from: int | None, *, for_peers: bool) -> int:
        """Return the index below which Raft entries may be deleted.

        The entry before the first staged fragment is kept, because a member that catches up from a feed resumes after
        it.
        """
        needed = [applied]
        if staged_from is not None:
            needed.append(staged_from - 1)

        # A lagging follower would otherwise need a feed. The limit keeps one that is gone from filling the disk.
        if for_peers and self._consensus.is_leader and self._log.bytes_kept < self._settings.lagging_bytes_max:
            matched = self._consensus.lowest_match()
            if matched is not None:
                needed.append(matched)
        return min(needed)
