"""The proposal queue, through which everything enters the Raft log.

    add ─▶ waiting ─▶ next_entry ─▶ on_ordered ─▶ ordered, by Raft index ─▶ applied: proposers receive verdicts
              └─ leadership lost: forwarded to the new leader (`redirect`), or rejected

A *batch* holds as many queued proposals as fit into one Raft entry. Before each iteration, the driver decides whether
the batch waits for more (`waits_for`). The queue and the batch are bounded (`ReplicaSettings`). Fragments of large
transactions wait for capacity before they are added, because they would delay the proposals queued after them.

When only the reserve of disk space is left (`journal.raft.free_space`), items that add rows are refused. Those that
write only system keys, such as DROP TABLE, are still ordered, and so are deletes while half of the reserve remains.

Hot path: `add` runs once per proposal, `next_entry` and `on_ordered` once per batch.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterable
from itertools import chain

from journal.adjudication.state_machine import StateMachine
from journal.clock import HybridClock
from journal.event import (
    FIRST_TABLE,
    OVER_QUOTA,
    Fragment,
    Outcome,
    Proposal,
    Verdict,
    WriteKind,
    decode_entry,
    decode_writes,
    encode_block,
)
from journal.invariants import Check, checked_by
from journal.log.event_log import EventLog
from journal.log.raft_log import RaftLog
from journal.proposals.fairness import Fairness
from journal.proposals.group_commit import Wait, group_commit_for
from journal.proposals.pending import Callback, LateEntry, Ordered, Waiting
from journal.raft.consensus import Consensus
from journal.raft.forwarding import Forwarder
from journal.raft.free_space import COPIES, GRACE_BYTES, FreeSpace
from journal.raft.leadership_transfer import Transfer
from journal.raft.membership import Membership
from journal.settings import ReplicaSettings

logger = logging.getLogger(__name__)

_NO_ROOM = Verdict(Outcome.DISK_FULL, reason="only the reserve of disk space is left")
_OVER_QUOTA = Verdict(Outcome.DISK_FULL, reason=OVER_QUOTA)
_HEADERS_BYTES = 8192
"""The disk space that is reserved for an entry beyond its proposals."""


class ProposalQueue:
    """Queues the proposals of one replica, groups them into Raft entries and tracks them until they are applied.

    Args:
        wake: Schedules a driver iteration.

    Attributes:
        waiting: Items that are not ordered yet, oldest first.
        bytes_count: Total size of `waiting`.
        ordered: Maps a Raft index to the batch that this node appended there and has not applied yet.
        term: The term in which `next_entry` last ordered entries.
        capacity_waiters: Futures of the senders that are waiting to add a fragment.
        iteration_bytes: Bytes ordered in the current driver iteration; the driver resets it to 0.
        waits_for: The condition that the next batch waits for. Nothing is ordered until then.
        group_commit: The policy that decides `waits_for`; None on a simulated disk, which runs in virtual time.
        fairness: Delays local proposals that write contended rows.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        settings: ReplicaSettings,
        clock: HybridClock,
        log: RaftLog,
        events: EventLog,
        machine: StateMachine,
        consensus: Consensus,
        membership: Membership,
        transfer: Transfer,
        forwarder: Forwarder,
        space: FreeSpace,
        wake: Callable[[], None],
    ) -> None:
        self._loop = loop
        self._settings = settings
        self._clock = clock
        self._log = log
        self._events = events
        self._machine = machine
        self._consensus = consensus
        self._membership = membership
        self._transfer = transfer
        self._forwarder = forwarder
        self._space = space
        self._wake = wake
        self._batch: tuple[list[Proposal] | None, list[Callback | None], int] = (None, [], 0)
        """Proposals, callbacks and timestamp of the entry that `next_entry` returned last."""
        self._late: LateEntry | None = None
        self.term = -1
        self._leaderless_since: float | None = None
        """Event loop time since which the queued items have had no leader to be forwarded to."""
        self.waiting: deque[Waiting] = deque()
        self.bytes_count = 0
        self.ordered: dict[int, Ordered] = {}
        self.capacity_waiters: deque[asyncio.Future[None]] = deque()
        self.iteration_bytes = 0
        self.waits_for = Wait.NO
        self.group_commit = group_commit_for(log.file)
        self.fairness = Fairness(loop, lambda: clock.present_us, self._add_delayed)

    def add(self, waiting: Waiting) -> None:
        """Append an item to the queue. The caller must wake the driver, once for all the items that it adds."""
        self.waiting.append(waiting)
        self.bytes_count += len(waiting.data)

    def _add_delayed(self, waiting: Waiting) -> None:
        """Queue a proposal whose delay for fairness has ended. Its proposer no longer wakes the driver."""
        self.add(waiting)
        self._wake()

    def is_pending(self, txid: int) -> bool:
        """Check whether this node has proposed the transaction and does not know its outcome yet."""
        # The proposal may be forwarded, queued, delayed or ordered.
        return (
            txid in self._forwarder.undecided
            or any(
                waiting.proposal is not None and waiting.proposal.txid == txid
                for waiting in chain(self.waiting, self.fairness.held.values())
            )
            or any(each.txid == txid for ordered in self.ordered.values() for each in ordered.proposals or ())
        )

    # ---- backpressure for fragments ---------------------------------------------------------------------------------

    @property
    def fragments_wait(self) -> bool:
        """Return whether large transactions must wait before queuing more writes (backpressure).

        This is the case if the queue holds `entry_bytes_max` bytes, four times that has been forwarded to the leader
        and not yet applied, or the local storage view has a backlog.
        """
        bound, ahead = self._settings.entry_bytes_max, self._machine.staging.ahead
        is_behind = ahead is not None and ahead.is_full
        return is_behind or self.bytes_count >= bound or self._forwarder.fragment_bytes >= 4 * bound

    def wait_for_capacity(self) -> asyncio.Future[None]:
        """Return a future that completes when a fragment may fit. The caller must then recheck `fragments_wait`."""
        future: asyncio.Future[None] = self._loop.create_future()
        self.capacity_waiters.append(future)
        return future

    def wake_capacity_waiter(self) -> None:
        """Wake the sender that has waited longest to add a fragment."""
        while self.capacity_waiters:
            future = self.capacity_waiters.popleft()
            if not future.done():  # A canceled sender must not use up the turn.
                future.set_result(None)
                return

    # ---- ordering ---------------------------------------------------------------------------------------------------

    def _check_next_entry(self) -> Check:
        assert self._consensus.is_leader, "only the leader orders entries"
        entry = yield
        assert self.bytes_count == sum(len(each.data) for each in self.waiting), "the count is the queue's size"
        if entry is not None:
            assert not self._transfer.holding, "nothing is ordered during a transfer"
            proposals, callbacks, _ = self._batch
            assert len(callbacks) == len(proposals or ()), "each proposal has its own callback"
            assert len(callbacks) == 1 or not any(each.fragments for each in proposals or ()), "a large one is alone"

    @checked_by(_check_next_entry)
    def next_entry(self) -> bytes | None:
        """Dequeue and return the next Raft entry, or None if nothing can be ordered in this driver iteration."""
        # The first batch of a term needs a trusted time, and must contain nothing that was forwarded for another term.
        if not self._membership.is_alone and self.term != self._consensus.raftCurrentTerm:
            if not self._clock.is_set:  # The peers' clocks have yet to be read. The driver asks again shortly.
                self.waits_for = Wait.REST
                return None
            self._begin_term(self._consensus.raftCurrentTerm)

        # The byte limit keeps an iteration short. During a transfer the log must stand still, so that the successor can
        # reach its end.
        waiting = self.waiting
        if (
            not waiting
            or self.waits_for
            or self.iteration_bytes >= self._settings.turn_bytes_max
            or self._transfer.holding
        ):
            return None

        # Undecided large transactions will need their space when they commit. The disk is measured only when the
        # estimate has run that low.
        space = self._space
        if space.left_bytes <= COPIES * self._machine.staging.bytes_count:
            self._refuse_what_does_not_fit()
            if not waiting:
                return None

        # A write that fails after ordering would stop the node, whereas now the proposals can still be refused.
        timestamp = self._clock.now_us()
        if not self._has_space():
            logger.error("no space left for the journal: %d proposals refused", len(waiting))
            self.refuse(Verdict(Outcome.DISK_FULL, reason="no space left for the journal"))
            return None

        # A fragment, an abandonment or a membership change is a whole entry already.
        first = waiting[0]
        if first.proposal is None:
            waiting.popleft()
            entry = first.data
            self.bytes_count -= len(entry)
            if first.late is not None:
                made = first.late.entry_at(self._log.last_index + 1)
                if made is None:
                    return None
                entry, self._late = made, first.late
            self.iteration_bytes += len(entry)
            space.left_bytes -= COPIES * len(entry)
            self._batch = (None, [], timestamp)
            return entry

        # Proposals are batched in arrival order, up to the next whole entry or a limit. The first is always taken. The
        # proposal of a large transaction stays alone, because its event is published in parts.
        data: list[bytes] = []
        proposals: list[Proposal] = []
        callbacks: list[Callback | None] = []
        size = 0
        size_max, count_max = self._settings.entry_bytes_max, self._settings.block_proposals_max
        conclusion = bool(first.proposal.fragments)
        while waiting and len(data) < count_max:
            following = waiting[0]
            encoded, proposal = following.data, following.proposal
            if proposal is None or (data and (proposal.fragments or conclusion or size + len(encoded) > size_max)):
                break
            waiting.popleft()
            size += len(encoded)
            data.append(encoded)
            proposals.append(proposal)
            callbacks.append(following.callback)

        # Raft appends the entry next, and then calls `on_ordered`, which takes over `_batch`.
        self.bytes_count -= size
        self.iteration_bytes += size
        space.left_bytes -= COPIES * size
        if self.group_commit is not None:
            self.group_commit.ordered()
        self._batch = (proposals, callbacks, timestamp)
        return encode_block(self._settings.node, timestamp, data, [], conclusion=conclusion)

    def _check_on_ordered(self, index: int, term: int) -> Check:
        assert index > self._consensus.committed_index, "the callbacks are known before the entry can be applied"
        _, _, timestamp = self._batch
        assert all(each.timestamp < timestamp for each in self.ordered.values()), "batch timestamps only grow"
        yield
        assert self._late is None, "a configuration in the log is in effect"

    @checked_by(_check_on_ordered)
    def on_ordered(self, index: int, term: int) -> None:
        """Record that the entry returned by `next_entry` has been appended to this node's log."""
        proposals, callbacks, timestamp = self._batch

        # A configuration takes effect as soon as it is in the log.
        if self._late is not None:
            late, self._late = self._late, None
            late.ordered()

        if index in self.ordered:
            # The batch that this node put at this index in an earlier term was truncated from its own log, but other
            # members may still have it.
            unknown = Verdict(Outcome.UNKNOWN, reason="the leader changed")
            self.deliver_verdicts((callback, unknown) for callback in self.ordered.pop(index).callbacks)

        # The applier finds the callbacks here, and need not decode the entry.
        if proposals is not None:
            self.ordered[index] = Ordered(term, self._loop.time(), timestamp, proposals, callbacks)

    def _begin_term(self, term: int) -> None:
        """Start ordering in a new term, and reject the queued items that peers forwarded for an earlier term.

        This node may have led the earlier term too. The items must not be ordered now, because a peer that applies the
        new term's first entry without having seen its proposal concludes that the proposal will never be ordered.
        """
        assert term > self.term, "terms only grow"
        self.term = term
        forwarded = [each for each in self.waiting if each.origin]
        if not forwarded:
            return

        self.waiting = deque(each for each in self.waiting if not each.origin)
        refused = Verdict(Outcome.NOT_LEADER, reason="the proposal was forwarded for a different Raft term")
        for each in forwarded:
            self.bytes_count -= len(each.data)
            self._reject(each, refused)

    def _refuse_what_does_not_fit(self) -> None:
        """Measure the free disk space, and refuse the queued items for which there is too little."""
        space = self._space
        space.refresh(leads=True)

        # One rotation of the queue keeps the order of the items that stay.
        spare_bytes = space.spare_bytes
        for _ in range(len(self.waiting)):
            each = self.waiting.popleft()
            if self._fits(each, spare_bytes):
                self.waiting.append(each)
                spare_bytes -= len(each.data)
                continue
            self.bytes_count -= len(each.data)
            self._reject(each, _OVER_QUOTA if space.quota_bytes <= 0 else _NO_ROOM)

    def _fits(self, item: Waiting, spare_bytes: int) -> bool:
        """Check whether an item may be ordered although disk space is short.

        `spare_bytes` is what the quota still allows for items that add no rows.
        """
        space = self._space
        if item.proposal is not None:
            if space.left_bytes > 0:
                return True
            writes = item.proposal.writes
        else:
            # Large transactions take as much space again when they commit, and stop early enough for others to go on.
            has_room = space.left_bytes > 0 and space.disk_bytes > 2 * self._machine.staging.bytes_count

            # Membership changes and abandonments are tiny, and may be what ends the shortage.
            if item.late is not None or has_room:
                return True
            content = decode_entry(item.data)
            if not isinstance(content, Fragment):
                return True
            writes = decode_writes(content.packed)

        # There is no room for new rows. Writes to system keys alone, as by DROP TABLE, are how space is freed.
        table_writes = [(value, kind) for key, value, kind in writes if key >= FIRST_TABLE]
        if not table_writes:
            return sum([len(value) for _, value, _ in writes]) <= spare_bytes

        # Deletes free space too, and have no values. Their triggers and foreign keys may write rows, which is allowed a
        # little beyond a quota, but not on a disk that is really full.
        only_deletes = not any(value for value, _ in table_writes)
        has_grace = (
            item.proposal is not None
            and min(space.disk_bytes, space.quota_bytes + GRACE_BYTES) > 0
            and any(kind == WriteKind.DELETE for _, kind in table_writes)
        )
        return space.allows_deletes and (has_grace or only_deletes) and len(item.data) <= spare_bytes

    def _has_space(self) -> bool:
        """Reserve disk space for the next entry in the Raft log and the event log; return False if that fails.

        An event can be larger than its proposal because of its header and hash.
        """
        # The next entry has at most `entry_bytes_max` of the queue, unless its first item alone is larger.
        size = max(min(self.bytes_count, self._settings.entry_bytes_max), len(self.waiting[0].data)) + _HEADERS_BYTES
        return self._log.reserve(size) and self._events.reserve(2 * size)

    # ---- proposals that this node cannot order ----------------------------------------------------------------------

    def on_timer(self, horizon: float) -> None:
        """Redirect queued items and expire ordered ones if this node is not the leader.

        Args:
            horizon: Event loop time. Unapplied proposals that were ordered before it receive UNKNOWN.
        """
        leads = self._consensus.is_leader
        if leads or not self.waiting:
            self._leaderless_since = None

        # A delay makes sense only on a leader that goes on ordering.
        if not leads or self._transfer.holding:
            self.fairness.release()
        if leads:
            return

        # Queued items are in no log, so they can go elsewhere. Ordered ones may still commit under the new leader.
        if self.waiting:
            self.redirect()
        if self.ordered:
            unknown = Verdict(Outcome.UNKNOWN, reason="the leader changed before this node learned the outcome")
            self.give_up(horizon, unknown)

    def redirect(self) -> None:
        """Forward the queued proposals to the new leader.

        Complete entries and proposals forwarded by peers are rejected with NOT_LEADER. So is everything else if no
        leader is known for `election_seconds_max`.
        """
        # The items wait for one election, so that a change of leader fails no transaction.
        if self._consensus.leader_name is None:
            now = self._loop.time()
            if self._leaderless_since is None:
                self._leaderless_since = now
            election_seconds = self._settings.election_seconds_max + 2 * self._consensus.timing.extension
            if now - self._leaderless_since > election_seconds:
                self.refuse(Verdict(Outcome.NOT_LEADER, reason="this node is no longer the leader"))
            return

        # A peer's proposal was meant for this node's term only. The sender of a fragment repeats it.
        self._leaderless_since = None
        refused = Verdict(Outcome.NOT_LEADER, reason="this node is no longer the leader")
        for each in self._empty():
            proposal, callback = each.proposal, each.callback
            if callback is None or proposal is None or each.origin:
                self._reject(each, refused)
            else:
                self._forwarder.propose(proposal.txid, each.data, callback)
        self.wake_capacity_waiter()

    def refuse(self, verdict: Verdict) -> None:
        """Empty the queue and send `verdict` to each item's callback. The items will never be ordered."""
        for each in self._empty():
            self._reject(each, verdict)
        self.wake_capacity_waiter()

    def _reject(self, item: Waiting, verdict: Verdict) -> None:
        """Report that an item, which has left the queue, will never be ordered. A local callback runs later."""
        if item.refuse is not None and item.proposal is not None:
            item.refuse(item.proposal.txid, verdict)
        elif item.callback is not None:
            self._loop.call_soon(item.callback, verdict)

    def _empty(self) -> deque[Waiting]:
        """Remove and return all queued items. The caller must forward or reject each of them."""
        waiting, self.waiting, self.bytes_count = self.waiting, deque(), 0
        return waiting

    def give_up(self, before: float, verdict: Verdict) -> None:
        """Send `verdict` to all unapplied proposals that this node ordered before `before` (event loop time)."""
        for index, ordered in list(self.ordered.items()):
            if ordered.since < before:
                del self.ordered[index]  # If the entry is applied after all, its proposers get no second verdict.
                for callback in ordered.callbacks:
                    if callback is not None:
                        self._loop.call_soon(callback, verdict)

    def deliver_verdicts(self, answers: Iterable[tuple[Callback | None, Verdict]]) -> None:
        """Call each callback synchronously with its verdict.

        An exception from a callback goes to the event loop's exception handler and does not affect the journal.
        """
        for callback, verdict in answers:
            if callback is not None:
                try:
                    callback(verdict)
                except Exception as error:
                    self._loop.call_exception_handler({"message": "verdict callback failed", "exception": error})
