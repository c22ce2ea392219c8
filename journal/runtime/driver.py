"""The driver takes a replica's turns. HOT PATH: two or three turns a block on every member.

    wake ─▶ turn: deliver inbound ─▶ tick: entries into the log ─▶ flush ─▶ synchronize ┄┄┄┄ (the disk works; meanwhile: apply the block before)
                      ▲                                                          │
                      └─────────────────── release outbound ◀────────────────────┘  then the next turn, if anything came meanwhile

There is one logical task, the chain of turns, and one invariant: **never tick while a synchronization is in flight**. So a tick sees
only durable entries of its own, everything that it wants sent waits for the next synchronization (but for new entries to order, see
`journal.raft.consensus`), and while the disk works whatever is proposed collects into the next block: group commit, without any timer.
The chain is written as callbacks, not as a coroutine, because it is on the path of every commit; when nothing is to do it rests and
costs nothing. A synchronization that was waited for in place (`journal.log.fsync`) is over within its turn.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from journal.environment import Synchronizer
from journal.errors import NodeFatal
from journal.histogram import Histogram
from journal.log.raft_log import RaftLog
from journal.proposals.group_commit import GroupCommit, Wait
from journal.proposals.queue import ProposalQueue
from journal.raft.commit_notification import CommitNotification
from journal.raft.consensus import Consensus
from journal.raft.forwarding import Forwarder
from journal.raft.leadership_transfer import Transfer
from journal.raft.membership import Membership
from journal.raft.transport import PeerTransport
from journal.runtime.applier import Applier
from journal.runtime.compaction import Housekeeper
from journal.runtime.lifecycle import Lifetime
from journal.runtime.members import Members
from journal.runtime.proposer import Proposer
from journal.runtime.reads import Reads
from journal.settings import ReplicaSettings

_AVERAGED_COUNT = 8
"""Synchronizations."""
_RECENT_SECONDS = 2.0
_REST_SECONDS = 0.001
_ALONE_SECONDS = 0.25
"""Between looks at the time where a single voter leads: there is nothing to miss."""


class Driver:
    """Of one replica. It is made first, because all others may wake it, and is told later what it drives.

    Args:
        monotonic: the clock, in seconds; the loop's may be no finer than a millisecond.

    Attributes:
        synchronizer: has the disk take what the log has written.
        is_synchronizing: the disk works, and there must be no tick.
        synchronizations: how long each took.
    """

    _log: RaftLog
    synchronizer: Synchronizer
    _transport: PeerTransport
    _consensus: Consensus
    _membership: Membership
    _notification: CommitNotification
    _transfer: Transfer
    _forwarder: Forwarder
    _queue: ProposalQueue
    _applier: Applier
    _reads: Reads
    _members: Members
    _proposer: Proposer
    _keeper: Housekeeper

    def __init__(self, lifetime: Lifetime, settings: ReplicaSettings, monotonic: Callable[[], float]) -> None:
        self._lifetime = lifetime
        self._loop = lifetime.loop
        self._settings = settings
        self._monotonic = monotonic
        self._is_scheduled = False
        self._woken = False
        """While a synchronization was in flight."""
        self._tick_is_due = False
        """No other writing before it."""
        self._resting: asyncio.TimerHandle | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._synchronization_ended: asyncio.Future[None] | None = None
        self.is_synchronizing = False
        self._synchronizing_since = self._usual_seconds = 0.0
        self.synchronizations = Histogram()

    def drive(
        self,
        *,
        log: RaftLog,
        synchronizer: Synchronizer,
        transport: PeerTransport,
        consensus: Consensus,
        membership: Membership,
        notification: CommitNotification,
        transfer: Transfer,
        forwarder: Forwarder,
        queue: ProposalQueue,
        applier: Applier,
        reads: Reads,
        members: Members,
        proposer: Proposer,
        keeper: Housekeeper,
    ) -> None:
        """These. `on_timer` begins."""
        self._log = log
        self.synchronizer = synchronizer
        self._transport = transport
        self._consensus = consensus
        self._membership = membership
        self._notification = notification
        self._transfer = transfer
        self._forwarder = forwarder
        self._queue = queue
        self._applier = applier
        self._reads = reads
        self._members = members
        self._proposer = proposer
        self._keeper = keeper

    def stop(self) -> None:
        """No more timers; nothing wakes a replica that does not run."""
        if self._timer is not None:
            self._timer.cancel()

    async def close(self) -> None:
        """Wait for the disk, then let go of it."""
        if self.is_synchronizing:
            self._synchronization_ended = self._loop.create_future()
            await self._synchronization_ended
        self.synchronizer.close()

    # ---- when -------------------------------------------------------------------------------------------------------

    def wake(self) -> None:
        """Have a turn taken: in the loop's next one, or when the disk has ended."""
        if self.is_synchronizing:
            self._woken = True
        elif not self._is_scheduled and self._lifetime.running:
            self._is_scheduled = True
            self._loop.call_soon(self.turn)

    def arrived(self) -> None:
        """Messages have arrived. If no proposal waits, take a turn now; otherwise wait for the next one, so that local and forwarded
        proposals share a block. Only from a callback of the loop's that does nothing else after it."""
        if self._is_scheduled or self.is_synchronizing or self._queue.waiting or not self._lifetime.running:
            self.wake()
        else:
            self.turn()

    def on_timer(self) -> None:
        """Elections and heartbeats need time to pass, waits end, and the logs are looked after."""
        if not self._lifetime.running:
            return
        self.wake()
        if self._applier.rests():
            self._apply_in_time()
            if not self._lifetime.running:
                return
        horizon = self._proposer.horizon(self._members.tick_seconds)
        self._members.on_timer()
        self._queue.on_timer(horizon)
        self._reads.clock_watch.on_timer()
        is_alone = self._membership.is_alone
        if not is_alone:
            self._forwarder.expire(horizon)
            self._reads.on_timer()
            self._transfer.on_timer()
        if self._keeper.due:
            self._keeper.begin()
        rarely = is_alone and self._lifetime.ready.done()
        self._timer = self._loop.call_later(_ALONE_SECONDS if rarely else self._members.tick_seconds, self.on_timer)

    def _apply_in_time(self) -> None:
        try:
            self._applier.apply()
        except BaseException as error:
            self._lifetime.fail(error)

    # ---- a turn -----------------------------------------------------------------------------------------------------

    def turn(self) -> None:
        """Deliver, tick, flush, synchronize, apply."""
        self._is_scheduled = False
        if self.is_synchronizing:
            self._woken = True
            return
        if not self._lifetime.running:
            return
        self._woken = False
        queue, applier = self._queue, self._applier
        queue.waits_for = Wait.NO
        if queue.group_commit is not None and queue.waiting and self._only_gathers(queue.group_commit):
            self._rest_or_wake()
            return
        try:
            transport, log = self._transport, self._log
            if transport.waiting:
                transport.deliver(self._members.settle)
            queue.turn_bytes = 0
            if log.dirty and not self._tick_is_due and applier.rests():
                # The leader waits for this disk, and no client here for a tick.
                self._write(may_block=True)
                if self.is_synchronizing:
                    self._tick_is_due = self._woken = True  # this turn goes on when the disk has ended
                    return
            self._tick_is_due = False
            self._consensus.tick()
            if not self._membership.is_alone:
                self._notification.told()
                self._reads.barriers.check()
                if self._transfer.holding:
                    self._transfer.step()
            rests = applier.rests()
            if log.dirty:
                self._write(may_block=rests)
            else:
                transport.release()
            if not rests:
                applier.apply()
        except BaseException as error:
            self._lifetime.fail(error)
            return
        if queue.room_waiters and not queue.fragments_wait:
            queue.let_in()
        may_order = queue.waiting and not self._transfer.holding
        if not self.is_synchronizing and (may_order or transport.waiting) and self._leads():
            if queue.waits_for and not transport.waiting:
                self._rest_or_wake()
            else:
                self.wake()

    def _leads(self) -> bool:
        return self._lifetime.running and self._consensus.is_leader

    def _only_gathers(self, group_commit: GroupCommit) -> bool:
        """Decide whether the next block waits for more proposals; whether the turn has nothing else to do then."""
        queue, applied = self._queue, self._applier.index
        durable = self._log.durable_index
        # What a single voter has on its disk is as good as committed: the next tick says so.
        committed = durable if len(self._consensus.voters) < 2 else min(self._consensus.committed_index, durable)
        # Decided anew every turn: nothing may be held back for good.
        queue.waits_for = group_commit.waits(len(queue.waiting), committed < self._log.last_index)
        return bool(queue.waits_for) and applied >= committed and not self._transport.waiting

    def _rest_or_wake(self) -> None:
        """A block waits: for the next turn, or for whatever comes next, which a millisecond bounds."""
        if self._queue.waits_for == Wait.TURN:
            self.wake()
        elif self._resting is None:
            self._resting = self._loop.call_later(_REST_SECONDS, self._rested)

    def _rested(self) -> None:
        self._resting = None
        self.wake()

    # ---- the disk ---------------------------------------------------------------------------------------------------

    @property
    def disk_seconds(self) -> float:
        """How long the last few synchronizations took on average, or the one under way, if that is longer. Those that were waited for in place are
        quick, and do not count."""
        running = self._monotonic() - self._synchronizing_since if self.is_synchronizing else 0.0
        return max(self._usual_seconds, running)

    @property
    def disk_rests(self) -> bool:
        """Whether nothing was written lately: `disk_seconds` is of before."""
        return not self.is_synchronizing and self._monotonic() - self._synchronizing_since > _RECENT_SECONDS

    def _write(self, *, may_block: bool) -> None:
        """Have the disk take what the log has; what waits for that goes when it is there, at once if the disk was waited for."""
        self._log.flush()
        began = self._monotonic()
        if self.synchronizer.start(self._log.file, self._synchronized, may_block=may_block):
            self.synchronizations.observe(self._monotonic() - began)
            # Before what can be applied: others wait for what this disk has.
            self._release()
            if len(self._consensus.voters) < 2:
                self.wake()  # no peer's answer will cause the next turn
        else:
            self.is_synchronizing = True
            self._synchronizing_since = began

    def _synchronized(self, error: OSError | None) -> None:
        self.is_synchronizing = False
        took = self._monotonic() - self._synchronizing_since
        self.synchronizations.observe(took)
        self._usual_seconds += (took - self._usual_seconds) / _AVERAGED_COUNT
        if not self._lifetime.running:
            if self._synchronization_ended is not None:
                self._synchronization_ended.set_result(None)
            return
        if error is not None:
            reason = f"Raft log: cannot synchronize {self._log.path}, what it holds is unknown: {error}"
            self._lifetime.fail(NodeFatal(reason))
            return
        try:
            self._release()
            others_answer = len(self._consensus.voters) > 1 and not self._settings.fast_commit
            if others_answer and not (self._woken or self._queue.waiting or self._queue.room_waiters):
                # Nothing has come meanwhile that a tick would see; only what others had sooner can be applied now.
                if not self._applier.rests():
                    self._applier.apply()
                return
        except BaseException as failure:
            self._lifetime.fail(failure)
            return
        self.turn()

    def _release(self) -> None:
        """What was written is durable: whatever is to be sent may rely on it."""
        queue = self._queue
        self._log.synchronized()
        if queue.group_commit is not None:
            committing = len(queue.waiting)
            for each in queue.ordered.values():
                committing += len(each.proposals)
            queue.group_commit.synchronized(committing)
        self._transport.release()
