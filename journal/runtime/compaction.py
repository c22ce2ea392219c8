"""Housekeeping: the event log is made durable now and then, and the Raft log is kept small.

Compaction: when the Raft log has grown, the event log is synchronized, a snapshot is written, and whole Raft segments
below the applied index are dropped, but none that a staged transaction or a (reasonably near) peer still needs.

Old events are removed only when somebody asks for it (`remove_events`), who has what they have left. The disk's part runs in a thread, where there is a real disk; a simulated one is served at once, so that the order of events
depends on nothing but the simulation's seed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from journal.adjudication.state_machine import StateMachine
from journal.configuration import Configuration
from journal.environment import Disk
from journal.errors import NodeFatal
from journal.log.event_log import EventLog
from journal.log.event_segments import Beginning
from journal.log.raft_log import RaftLog
from journal.log.snapshot import FORMAT_VERSION, Snapshot, save_snapshot
from journal.pacing import OTHERS_SHARE
from journal.raft.consensus import Consensus
from journal.raft.membership import Membership
from journal.runtime.applier import Applier
from journal.runtime.lifecycle import Lifetime
from journal.settings import ReplicaSettings

WINDOWS_KEPT = 3
"""So many windows of events stay, by log time: the adjudicator may be asked for one (`Adjudicator.judge`), and a client for what became of its
transaction for as long as the others last."""
_PATIENCE = 4
"""So many times larger than it should be the Raft log may become while large events are written behind."""


class Housekeeper:
    """Of one replica.

    Args:
        settle: called when entries may have been dropped: the log's memberships are others then.
    """

    def __init__(
        self,
        lifetime: Lifetime,
        settings: ReplicaSettings,
        disk: Disk,
        log: RaftLog,
        events: EventLog,
        machine: StateMachine,
        consensus: Consensus,
        membership: Membership,
        applier: Applier,
        settle: Callable[[], None],
    ) -> None:
        self._lifetime = lifetime
        self._loop = lifetime.loop
        self._settings = settings
        self._disk = disk
        self._log = log
        self._events = events
        self._machine = machine
        self._consensus = consensus
        self._membership = membership
        self._applier = applier
        self._settle = settle
        self._synced_at = self._loop.time()
        self._in_thread = log.file.fileno() >= 0
        self._busy = False
        self._alone = asyncio.Lock()

    @property
    def due(self) -> bool:
        """Whether there is something to do."""
        if self._events.large_behind and self._log.bytes_kept < _PATIENCE * self._settings.compact_bytes:
            return False  # what is written in pieces now would have to be written at once
        if self._log.bytes_kept > self._settings.compact_bytes:
            return True
        return self._events.dirty and self._loop.time() - self._synced_at > self._settings.event_log_sync_seconds

    def begin(self) -> None:
        """Synchronize the event log, then drop what the Raft log need not keep, in the background; nothing if that is under way."""
        if not self._busy:
            self._busy = True
            self._lifetime.spawn(self._run())

    def relieve(self) -> None:
        """Large events are being written: have the disk take what there is, so that little is left when a segment ends, for which everybody waits."""
        if not self._busy and self._in_thread:
            self._busy = True
            self._lifetime.spawn(self._synchronize())

    async def _synchronize(self) -> None:
        try:
            async with self._alone:
                await self._loop.run_in_executor(None, self._events.synchronize)
        except NodeFatal as error:
            self._lifetime.fail(error)
        finally:
            self._busy = False

    async def _run(self) -> None:
        try:
            async with self._alone:
                await self._keep()
            self._settle()
        except (asyncio.CancelledError, GeneratorExit):
            raise
        except BaseException as error:
            self._lifetime.fail(error)

    async def _keep(self) -> None:
        try:
            # What the snapshot calls applied must be in the event log.
            while self._events.large_behind:
                began = self._loop.time()
                self._events.write_some()
                await asyncio.sleep(OTHERS_SHARE * (self._loop.time() - began))
            self._events.write_behind()
            staged_from = self._machine.staging.oldest_index()
            state = self.snapshot()
            applier = self._applier
            may_compact = not applier.is_publishing_large and not applier.is_suspended
            compact = self._log.bytes_kept > self._settings.compact_bytes and may_compact
            await self._make_durable_in_thread(state if compact else None)
            self._synced_at = self._loop.time()
            if compact and self._lifetime.running:
                self._log.compact(self._compaction_index(state.raft_index, staged_from))
        finally:
            self._busy = False

    @property
    def removable_through(self) -> int:
        """The journal needs no event up to this commit timestamp (µs)."""
        return self._events.commit_ts - WINDOWS_KEPT * self._settings.window_us

    async def remove_events(self, beginning: Beginning) -> None:
        """Let the event log begin there, one of its `beginnings`.

        The log is made durable first. Otherwise a crash might take it back to a time when the adjudicator's window held events that are
        removed here.

        Raises:
            ValueError: the journal itself needs some of them (`removable_through`).
            NodeFatal: the disk fails.
        """
        if beginning.commit_ts > self.removable_through:
            raise ValueError(
                f"events up to {beginning.commit_ts} are needed; the journal can do without those up to {self.removable_through}"
            )
        async with self._alone:
            self._events.write_behind()
            await self._make_durable_in_thread(None)
            self._events.remove_before(beginning)

    def snapshot(self) -> Snapshot:
        """What holds now."""
        index = self._applier.index
        return self._snapshot_at(index, self._membership.at(index))

    def _snapshot_at(self, index: int, configuration: Configuration) -> Snapshot:
        return Snapshot(
            FORMAT_VERSION,
            index,
            self._events.position,
            self._events.commit_ts,
            self._events.hash,
            [member.name for member in configuration.members],
            configuration,
        )

    async def make_durable(self, index: int, configuration: Configuration) -> None:
        """Synchronize the event log, then write the snapshot that says that it has everything up to this Raft entry."""
        await self._make_durable_in_thread(self._snapshot_at(index, configuration))

    async def _make_durable_in_thread(self, state: Snapshot | None) -> None:
        if self._in_thread:
            await self._loop.run_in_executor(None, self._make_durable, state)
        else:
            self._make_durable(state)

    def _make_durable(self, state: Snapshot | None) -> None:
        self._events.synchronize()
        self._log.prepare()
        if state is not None:
            save_snapshot(self._disk, self._settings.directory, state)

    def _compaction_index(self, applied: int, staged_from: int | None) -> int:
        """Entries below may go. The one before the first staged stays: a member that is given a feed continues after it."""
        needed = [applied]
        if staged_from is not None:
            needed.append(staged_from - 1)
        if self._consensus.is_leader and self._log.bytes_kept < self._settings.lagging_bytes_max:
            matched = self._consensus.lowest_match()
            if matched is not None:
                needed.append(matched)
        return min(needed)
