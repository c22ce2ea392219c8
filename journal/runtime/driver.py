"""The driver: a replica's main loop, which delivers messages, ticks Raft, fsyncs the log and applies entries.

    wake ─▶ deliver inbound ─▶ tick: append entries ─▶ flush ─▶ fsync ┄┄┄ (meanwhile: apply the previous batch)
                  ▲                                               │
                  └─────────────── release outbound ◀─────────────┘  iterate again if more work has arrived

The chain of iterations is one logical task with one invariant: **never tick while an fsync is in flight**. A tick
therefore sees only durable entries of its own, and the messages that it sends wait for the next fsync (except a
leader's new entries, see `journal.raft.consensus`). Proposals that arrive during an fsync collect into the next batch,
which gives group commit without a timer. The chain uses callbacks instead of a coroutine because it is on the path of
every commit, and it costs nothing while idle. An inline fsync (`journal.log.fsync`) completes within its
iteration.

Hot path: two or three iterations per batch on every member.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from journal.environment import Synchronizer
from journal.errors import NodeFatal
from journal.histogram import Histogram
from journal.invariants import Check, checked_by
from journal.proposals.group_commit import GroupCommit, Wait
from journal.raft.commit_notification import CommitNotification
from journal.runtime.applier import Applier
from journal.runtime.compaction import LogCompactor
from journal.runtime.core import Core
from journal.runtime.lifecycle import Lifetime
from journal.runtime.members import Members
from journal.runtime.proposer import Proposer
from journal.runtime.reads import Reads
from journal.runtime.repair import Repair
from journal.runtime.timekeeper import Timekeeper
from journal.settings import ReplicaSettings

_AVERAGED_COUNT = 8
"""Smoothing window of the average fsync latency, in fsyncs."""
_RECENT_SECONDS = 2.0
"""How long the latency of the last fsync says something about the disk."""
_RECHECK_SECONDS = 0.001
"""How soon a batch that waits is looked at again if nothing else happens."""
_ALONE_SECONDS = 0.25
"""Timer interval on a single-member cluster, which has no heartbeats or elections to miss."""


class Driver:
    """Runs the main loop of one replica.

    It is created first, because all other components may wake it. `drive` supplies those components later.

    Args:
        monotonic: A clock in seconds. The event loop's clock may have only millisecond resolution.

    Attributes:
        synchronizer: Runs the fsyncs of the Raft log.
        is_synchronizing: True while an fsync is in flight, when no tick may run.
        synchronizations: Histogram of fsync latencies.
    """

    def __init__(self, lifetime: Lifetime, settings: ReplicaSettings, monotonic: Callable[[], float]) -> None:
        self._lifetime = lifetime
        self._loop = lifetime.loop
        self._settings = settings
        self._monotonic = monotonic

        self._is_scheduled = False
        self._woken = False
        """Whether `wake` was called while an fsync was in flight."""
        self._tick_is_due = False
        """Whether a tick must run before the log is written again."""
        self._recheck_timer: asyncio.TimerHandle | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._synchronization_ended: asyncio.Future[None] | None = None
        self.is_synchronizing = False
        self._synchronizing_since = self._usual_seconds = 0.0
        self.synchronizations = Histogram()

    def drive(
        self,
        core: Core,
        synchronizer: Synchronizer,
        notification: CommitNotification,
        applier: Applier,
        reads: Reads,
        members: Members,
        proposer: Proposer,
        keeper: LogCompactor,
        repair: Repair,
        timekeeper: Timekeeper,
    ) -> None:
        """Attach the components to drive. The first call of `on_timer` starts the loop."""
        self._log = core.log
        self.synchronizer = synchronizer
        self._transport = core.transport
        self._consensus = core.consensus
        self._membership = core.membership
        self._notification = notification
        self._slowness = core.slowness
        self._transfer = core.transfer
        self._forwarder = core.forwarder
        self._queue = core.queue
        self._applier = applier
        self._reads = reads
        self._members = members
        self._proposer = proposer
        self._keeper = keeper
        self._repair = repair
        self._timekeeper = timekeeper

    def stop(self) -> None:
        """Cancel the periodic timer. A replica that is not running also ignores `wake`."""
        if self._timer is not None:
            self._timer.cancel()

    async def close(self) -> None:
        """Wait for any fsync in flight, then close the synchronizer."""
        # The caller will close the log's file next, which an fsync in flight is still using.
        if self.is_synchronizing:
            self._synchronization_ended = self._loop.create_future()
            await self._synchronization_ended
        self.synchronizer.close()

    # ---- scheduling -------------------------------------------------------------------------------------------------

    def wake(self) -> None:
        """Schedule a driver iteration: in the next event loop iteration, or after the fsync in flight."""
        if self.is_synchronizing:
            self._woken = True
        elif not self._is_scheduled and self._lifetime.running:
            self._is_scheduled = True
            self._loop.call_soon(self.run_iteration)

    def arrived(self) -> None:
        """Run or schedule an iteration after messages have arrived.

        The iteration runs immediately if no proposal is queued. Otherwise it is scheduled, so that local and forwarded
        proposals share a batch. Call this only as the last action of an event loop callback.
        """
        if self._is_scheduled or self.is_synchronizing or self._queue.waiting or not self._lifetime.running:
            self.wake()
        else:
            self.run_iteration()

    def on_timer(self) -> None:
        """Run the periodic work (elections, heartbeats, timeouts, log compaction) and reschedule the timer."""
        if not self._lifetime.running:
            return

        # Raft notices its timeouts only in a tick. An idle member applies entries only here, and may fail doing so.
        self.wake()
        if self._applier.is_idle():
            self._apply_in_time()
            if not self._lifetime.running:
                return

        # Nothing may wait forever for a leader that is gone: membership changes, proposals and reads all expire.
        horizon = self._proposer.horizon(self._members.tick_seconds)
        self._members.on_timer()
        self._queue.on_timer(horizon)
        self._reads.clock_watch.on_timer()
        self._timekeeper.judge()
        self._slowness.on_timer()
        self._reads.barriers.on_timer()

        # Forwarding, read leases and leadership transfers all need a peer.
        is_alone = self._membership.is_alone
        if not is_alone:
            self._forwarder.expire(horizon)
            self._forwarder.ask_about_overdue()
            self._reads.leases.renew()
            self._reads.leases.compare_regions(self._applier.in_flight.waits_count)
            self._transfer.on_timer(self._reads.leases.quieter)

        if self._keeper.due:
            self._keeper.begin()
        self._repair.on_timer()

        # A single member needs fast ticks only to elect itself during its start.
        ticks_rarely = is_alone and self._lifetime.ready.done()
        interval_seconds = _ALONE_SECONDS if ticks_rarely else self._members.tick_seconds
        self._timer = self._loop.call_later(interval_seconds, self.on_timer)

    def _apply_in_time(self) -> None:
        """Apply the entries that an idle member has deferred until this timer tick. A failure stops the node."""
        try:
            self._applier.apply()
        except BaseException as error:
            self._lifetime.fail(error)

    # ---- one iteration ----------------------------------------------------------------------------------------------

    def run_iteration(self) -> None:
        """Run one iteration: deliver messages, tick Raft, flush and fsync the log, and apply entries."""
        # No tick may run during an fsync. `_synchronized` starts the next iteration instead.
        self._is_scheduled = False
        if self.is_synchronizing:
            self._woken = True
            return
        if not self._lifetime.running:
            return
        self._woken = False

        # Group commit may hold the next batch back. If that batch is the only work, the whole iteration is saved.
        queue, applier = self._queue, self._applier
        queue.waits_for = Wait.NO
        if queue.group_commit is not None and queue.waiting and self._only_gathers(queue.group_commit):
            self._schedule_batch_recheck()
            return
        try:
            # Messages come before the tick, so that it counts the newest acknowledgments. Each may change the
            # configuration.
            transport, log = self._transport, self._log
            if transport.waiting:
                transport.deliver(self._members.on_log_changed)
            queue.iteration_bytes = 0
            if log.dirty and not self._tick_is_due and applier.is_idle():
                # Fsync first: the leader is waiting for this disk, and no local client is waiting for a tick.
                self._write(may_block=True)
                if self.is_synchronizing:
                    self._tick_is_due = self._woken = True  # the iteration resumes after the fsync
                    return

            # The tick advances the commit index and, on a leader, takes batches from the queue. Commit notifications,
            # strong reads and a leadership transfer all depend on what it has found.
            self._tick_is_due = False
            self._consensus.tick()
            if not self._membership.is_alone:
                self._notification.end_round()
                self._reads.barriers.check()
                if self._transfer.holding:
                    self._reads.leases.recall()
                    self._transfer.step()

            # The messages of this tick wait for the fsync of what they report. With nothing to write, they can go now.
            # Applying comes last, so that it overlaps with the fsync.
            is_idle = applier.is_idle()
            if log.dirty:
                self._write(may_block=is_idle)
            else:
                transport.release()
            if not is_idle:
                applier.apply()
        except BaseException as error:
            self._lifetime.fail(error)
            return

        # Ordering or applying may have made room for the next fragment of a large transaction.
        if queue.capacity_waiters and not queue.fragments_wait:
            queue.wake_capacity_waiter()

        # A leader may have work left, because an iteration orders a limited number of bytes. If an fsync is in flight,
        # its end starts the next iteration. Otherwise nothing would.
        may_order = queue.waiting and not self._transfer.holding
        if not self.is_synchronizing and (may_order or transport.waiting) and self._leads():
            if queue.waits_for and not transport.waiting:
                self._schedule_batch_recheck()
            else:
                self.wake()

    def _leads(self) -> bool:
        return self._lifetime.running and self._consensus.is_leader

    def _only_gathers(self, group_commit: GroupCommit) -> bool:
        """Decide whether the next batch waits for more proposals; return True if so and there is no other work."""
        queue, applied = self._queue, self._applier.index
        durable = self._log.durable_index
        # On a single voter, durable entries are effectively committed: the next tick will commit them.
        committed = durable if len(self._consensus.voters) < 2 else min(self._consensus.committed_index, durable)
        # Decided again in every iteration, so that no batch is held back indefinitely.
        queue.waits_for = group_commit.waits(len(queue.waiting), committed < self._log.last_index)

        # Entries to apply and messages to deliver must not wait along with the batch.
        return bool(queue.waits_for) and applied >= committed and not self._transport.waiting

    def _schedule_batch_recheck(self) -> None:
        """Schedule the next iteration for a waiting batch: right away, or within a millisecond if the loop is idle."""
        if self._queue.waits_for == Wait.TURN:
            self.wake()
        elif self._recheck_timer is None:
            self._recheck_timer = self._loop.call_later(_RECHECK_SECONDS, self._on_recheck_timer)

    def _on_recheck_timer(self) -> None:
        self._recheck_timer = None
        self.wake()

    # ---- fsync ------------------------------------------------------------------------------------------------------

    @property
    def disk_seconds(self) -> float:
        """Return the recent average fsync latency, or the elapsed time of the fsync in flight if that is longer.

        Inline fsyncs are fast and are not counted.
        """
        running = self._monotonic() - self._synchronizing_since if self.is_synchronizing else 0.0
        return max(self._usual_seconds, running)

    @property
    def disk_is_idle(self) -> bool:
        """Return whether nothing has been written recently, so that `disk_seconds` is stale."""
        return not self.is_synchronizing and self._monotonic() - self._synchronizing_since > _RECENT_SECONDS

    def _check_write(self, *, may_block: bool) -> Check:
        assert not self.is_synchronizing, "at most one fsync is in flight"
        assert self._log.dirty, "an fsync has something to store"
        yield
        assert self.is_synchronizing == self._log.dirty, "the log is dirty exactly until its fsync has ended"

    @checked_by(_check_write)
    def _write(self, *, may_block: bool) -> None:
        """Flush the log and start an fsync. Queued messages are released when it completes, which may be inline.

        `may_block` says that no client is waiting for the event loop, so the synchronizer may fsync inline.
        """
        self._log.flush()
        began = self._monotonic()
        if self.synchronizer.start(self._log.file, self._synchronized, may_block=may_block):
            self.synchronizations.observe(self._monotonic() - began)
            # Release before applying, because peers are waiting for this node's messages.
            self._release()
            if len(self._consensus.voters) < 2:
                self.wake()  # no peer reply will trigger the next iteration
        else:
            self.is_synchronizing = True
            self._synchronizing_since = began

    def _check_synchronized(self, error: OSError | None) -> Check:
        assert self.is_synchronizing, "an fsync ends once"
        yield
        assert error is None or not self._lifetime.running, "a failed fsync stops the node"

    @checked_by(_check_synchronized)
    def _synchronized(self, error: OSError | None) -> None:
        """Handle the end of a background fsync: release the messages that waited for it, and continue the loop."""
        self.is_synchronizing = False
        took = self._monotonic() - self._synchronizing_since
        self.synchronizations.observe(took)
        self._usual_seconds += (took - self._usual_seconds) / _AVERAGED_COUNT

        # If the replica has stopped meanwhile, `close` may be waiting for the file.
        if not self._lifetime.running:
            if self._synchronization_ended is not None:
                self._synchronization_ended.set_result(None)
            return

        # A failed fsync is not repeated: the kernel may have dropped the pages, and would then report success.
        if error is not None:
            reason = f"Raft log: cannot fsync {self._log.path}, so its contents are unknown: {error}"
            self._lifetime.fail(NodeFatal(reason))
            return

        try:
            self._release()

            # A single voter always needs a tick, which commits what has just become durable. With several voters, the
            # tick can wait until a message or a proposal arrives.
            queue = self._queue
            if len(self._consensus.voters) > 1 and not (self._woken or queue.waiting or queue.capacity_waiters):
                # Committed entries may have waited only for this node's own disk.
                if not self._applier.is_idle():
                    self._applier.apply()
                return
        except BaseException as failure:
            self._lifetime.fail(failure)
            return
        self.run_iteration()

    def _check_release(self) -> Check:
        assert not self.is_synchronizing, "messages leave only after the fsync"
        yield
        assert self._log.durable_index == self._log.last_index, "a tick sees only durable entries"

    @checked_by(_check_release)
    def _release(self) -> None:
        """Mark the written entries as durable and send the messages that depend on them."""
        queue = self._queue
        self._log.mark_durable()

        # A transaction is committing from when it is queued until it is applied. Their number sets the batch size.
        if queue.group_commit is not None:
            committing = len(queue.waiting)
            for each in queue.ordered.values():
                committing += len(each.proposals)
            queue.group_commit.synchronized(committing)
        self._transport.release()
