"""Applies committed Raft entries: turns them into events and delivers verdicts to the proposers.

    committed and locally durable ─▶ adjudicate ─▶ subscribers (storage views) ─▶ verdicts ─▶ event log

The event log can be written last because the entry is already durable in the Raft log. Applying overlaps with the fsync
of the next batch, so the CPU and the disk work concurrently. A proposal never causes an exception, only a verdict. Any
other failure is NodeFatal and stops the replica.

**Idle members.** Most of the cost of applying is per iteration: the third consecutive event costs a quarter of the
first. A member on which no client reads, commits or follows the change stream therefore applies entries only once per
timer tick (a quarter of a heartbeat interval), or when `ENTRIES_PER_ITERATION` are pending. A client that arrives is
served immediately (`mark_active`), and a leader is never idle. Measured together with sending the witness one message
per 25 ms (simple-update, eight clients on the leader, three nodes on two cores, six pairs of 3 s runs): 1.11 times the
throughput, with 20% less CPU time on the follower and 42% less on the witness.

**Large transactions.** Writes that exceed one Raft entry are sent as fragments, which are ordered like any other entry
and kept in the Raft log (`journal.adjudication.staging`). When the proposal commits, its event is published in parts,
one per event loop iteration, so that other work can run in between. No later entry is applied until the event is
complete. A storage view that accepts rows early receives them as the fragments arrive
(`journal.adjudication.early_apply`),
which leaves little work for the commit.

Hot path: runs once per entry on every member. DESIGN.md has measurements from tests/journal/bench_commit.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from journal.errors import DamagedHistory
from journal.event import Block, EntryKind, Fragment, Outcome, Verdict, decode_entry
from journal.invariants import Check, checked_by
from journal.proposals.pending import Callback, Ordered
from journal.reads.in_flight import InFlight
from journal.runtime.core import Core

ENTRIES_PER_ITERATION = 64
"""How many entries one call of `apply` handles before clients and peers get the event loop again."""
_PARTS_PER_FSYNC = 16
"""How many parts of a large event are written between background fsyncs, which keeps each fsync short."""
_USED_SECONDS = 1.0
"""How long a member stays active after a client has waited for it."""
_BEHIND_SECONDS = 0.001
"""Delay before the event log is written. With one client, the write then overlaps the next COMMIT's replication."""


class _LargeEvent(NamedTuple):
    """A committed large transaction whose event is being published. `steps` is from `StateMachine.conclude`."""

    steps: Iterator[bool]
    callbacks: list[Callback | None]
    verdict: Verdict
    txid: int


class Applier:
    """Applies the committed entries of one replica in order and delivers their verdicts.

    Args:
        index: The last entry that was applied before this start.

    Attributes:
        index, term: Raft index and term of the last applied entry.
        in_flight: The entries after `index` that strong reads wait for by key. They all have the term `term`.
        used_at: Event loop time at which a client last waited for this member.
        is_suspended: True while no entries are applied: during catch-up, and while needed events are being repaired.
        on_damaged_history: Called when a verdict depends on damaged events. It must suspend this applier.
        on_answered: Called right after local proposers may have received verdicts, before any other work.
        on_membership: Called with the index of each applied configuration entry.
        on_progress: Called when more entries have been applied, unless this node is the only member.
        start_compaction: Called periodically while a large event is published, because the logs are growing.
        start_fsync: Called periodically while a large event is written to the event log.
    """

    def __init__(self, core: Core, index: int) -> None:
        self._lifetime = core.lifetime
        self._loop = core.lifetime.loop
        self._settings = core.settings
        self._clock = core.clock
        self._log = core.log
        self._events = core.events
        self._machine = core.machine
        self._consensus = core.consensus
        self._membership = core.membership
        self._forwarder = core.forwarder
        self._queue = core.queue
        self._wake = core.wake

        self._large: _LargeEvent | None = None
        self._parts = 0  # Counts the parts of large events, for `_PARTS_PER_FSYNC`.
        self._writing_behind = False  # Whether a call of `_write_behind` is scheduled.

        # A read that waits for an entry must outlast the replacement of a failed leader.
        self.in_flight = InFlight(self._loop, lambda: 3 * core.consensus.timing.election_max)
        self._tracked = self.in_flight.entries  # Hot path: saves an attribute lookup per entry.
        self.used_at = -_USED_SECONDS  # The member starts idle.
        self.index = index
        self.term = 0
        self.is_suspended = False

        self.on_answered: Callable[[], None] = lambda: None
        self.on_membership: Callable[[int], None] = lambda index: None
        self.on_progress: Callable[[], None] = lambda: None
        self.on_damaged_history: Callable[[DamagedHistory], None] = core.lifetime.fail
        self.start_compaction: Callable[[], None] = lambda: None
        self.start_fsync: Callable[[], None] = lambda: None

    @property
    def is_publishing_large(self) -> bool:
        """Return whether a large event is partly published, which blocks applying later entries."""
        return self._large is not None

    # ---- scheduling -------------------------------------------------------------------------------------------------

    def mark_active(self) -> None:
        """Record client activity: apply pending entries now, and new ones without delay for the next second.

        Called when a client of this member reads, commits or follows the change stream.
        """
        now = self._loop.time()

        # The member may have been idle, and have entries that would otherwise wait for the next timer tick.
        if now - self.used_at >= _USED_SECONDS:
            self._lifetime.soon(self.apply)
        self.used_at = now

    def is_idle(self) -> bool:
        """Check whether nothing on this node waits for entries, so that applying can wait for the next timer tick."""
        return not (
            self._consensus.is_leader  # It answers the strong reads of all members.
            or self._loop.time() - self.used_at < _USED_SECONDS
            or self._queue.ordered  # Proposers wait for entries that this node ordered while it led.
            or self._forwarder.undecided
            or self._forwarder.fragment_bytes  # A large transaction sends more only as its fragments are applied.
            or not self._lifetime.ready.done()
            or self._consensus.committed_index - self.index >= ENTRIES_PER_ITERATION
        )

    # ---- applying ---------------------------------------------------------------------------------------------------

    def _check_apply(self) -> Check:
        index_before, before = self.index, self._machine.frontier
        yield
        after = self._machine.frontier
        assert self.index >= index_before, "no entry is applied twice"
        assert after.position >= before.position, "the frontier only advances"
        assert (after.position > before.position) == (after.commit_ts > before.commit_ts), "timestamps follow positions"
        assert all(index > self.index for index in self._queue.ordered), "an applied batch is not answered again"

    @checked_by(_check_apply)
    def apply(self) -> None:
        """Apply the entries that are committed and locally durable, a bounded number per event loop iteration."""
        # A catch-up or a repair can take hours. A member of a cluster completes its start meanwhile, and its strong
        # reads wait at their barriers. A single node is not ready until it has applied its whole log.
        ready = self._lifetime.ready
        if self.is_suspended:
            if not ready.done() and not self._membership.is_alone:
                ready.set_result(None)
            return

        # An entry must be on this node's own disk too, or the event log could get ahead of the Raft log. While there
        # are read leases, a follower can tell before the leader that an entry is committed (PROOFS.md, "Fast commit").
        limit = min(self._consensus.committed_index, self._log.durable_index)
        if self._consensus.announced:
            limit = max(limit, self._consensus.fast_commit_index())

        # Events are published in log order, so nothing may overtake a large one that is under way.
        if self.index >= limit or self._large is not None:
            if not ready.done() and self._large is None:
                self._become_ready(limit)
            return

        queue = self._queue
        for _ in range(ENTRIES_PER_ITERATION):
            index = self.index + 1
            if index > limit:
                break
            try:
                is_fragment = self._apply_entry(index, queue.ordered.get(index))
            except DamagedHistory as error:  # no verdict has been given, so the entry can be applied again
                self.on_damaged_history(error)
                return
            if self._large is not None:  # `_continue_large` advances `index` after the last part.
                break

            # The entry is complete. Reads that wait for its keys can go on, and group commit learns how long it took.
            self.index = index
            if self._tracked:
                self.in_flight.finish(self._machine.frontier.commit_ts)
            ordered = queue.ordered.pop(index, None)
            if ordered is not None and queue.group_commit is not None:
                queue.group_commit.applied(self._loop.time() - ordered.since)
            if is_fragment:
                break  # a fragment takes several milliseconds, so yield

        # Replies to clients go out first, because everything below only adds to their latency. A failure to send them
        # concerns a session, and must not stop the journal.
        try:
            self.on_answered()
        except Exception as error:
            self._loop.call_exception_handler({"message": "replies failed", "exception": error})

        # In a cluster, read barriers and closed timestamps wait for these entries.
        if not self._membership.is_alone:
            self.on_progress()

        # The remaining entries follow after other callbacks have run.
        if self.index < limit and self._large is None:
            self._lifetime.soon(self.apply)
        elif not ready.done():
            self._become_ready(limit)

    def _become_ready(self, limit: int) -> None:
        """Complete the `ready` future if this node can serve.

        A single member must first be the leader and have applied its term's no-op entry, and hence everything committed
        in earlier terms.
        """
        if not self._membership.is_alone or (self._consensus.is_leader and self.index == limit == self._log.last_index):
            self._lifetime.ready.set_result(None)

    def _check_apply_entry(self, index: int, ordered: Ordered | None) -> Check:
        consensus, machine = self._consensus, self._machine
        assert index == self.index + 1, "entries are applied in order"
        assert index <= max(consensus.committed_index, consensus.fast_commit_index()), (
            "only committed entries are applied"
        )
        assert index <= self._log.durable_index, "only entries on this node's disk are applied"
        assert self._log.term_of(index) >= self.term, "terms never decrease along the log"
        assert not self.is_suspended, "nothing is applied while a feed or a repair works on the events"
        assert self._large is None, "no entry passes a large event"
        yield
        is_published = machine.frontier.position == machine.adjudicator.position
        assert is_published or self._large is not None, "an event is published before its verdict"

    @checked_by(_check_apply_entry)
    def _apply_entry(self, index: int, ordered: Ordered | None) -> bool:
        """Apply one entry and return whether it was a fragment.

        `ordered` is the batch that this node appended at `index` as leader, if any. The entry of a large event is only
        begun here, and `_continue_large` finishes it.
        """
        machine = self._machine
        entry, _, term = self._log.entry(index)
        if term != self.term:
            self.begin_term(term)

        # An index and a term name one entry (Raft §5.3). With another term, the batch has lost its place for good.
        callbacks: list[Callback | None] = []
        if ordered is not None and ordered.term == term:
            # This node created the entry, so it need not be decoded.
            content: Block | Fragment | None = Block(self._settings.node, ordered.timestamp, ordered.proposals)
            callbacks = ordered.callbacks
        else:
            content = decode_entry(entry)
            if ordered is not None:
                self.answer(
                    ordered.callbacks, Verdict(Outcome.NOT_LEADER, reason="the log entry was replaced by a new leader")
                )

        # A fragment is only kept until its proposal arrives. If this node has forwarded it, the sender may send more.
        if isinstance(content, Fragment):
            machine.stage(index, content)
            if self._forwarder.fragment_bytes:
                self._forwarder.fragment_applied(content)
        elif isinstance(content, Block):
            if content.abandoned:
                machine.abandon(content.abandoned)

            # The proposal of a large transaction is always alone in its batch. Its proposer may be in `callbacks`, or
            # may have been forwarded. There are no parts to publish if it is rejected, or repeats a committed one.
            if len(content.proposals) == 1 and content.proposals[0].fragments:
                verdict, parts = machine.conclude(index, content.timestamp, content.proposals[0])
                txid = content.proposals[0].txid
                if parts is None:
                    self.answer([*callbacks, *self._forwarder.take(txid)], verdict)
                else:
                    self._large = _LargeEvent(parts, callbacks, verdict, txid)
                    # Its first step may be its last, which applies the next entries. `apply` is not reentrant.
                    self._lifetime.soon(self._continue_large)
            elif content.proposals:
                # The storage views get the events before any proposer gets a verdict, so a session sees its own commit.
                # The clock must pass their timestamps, in case this node leads later.
                verdicts = machine.apply(index, content.timestamp, content.proposals)
                self._clock.observe(machine.frontier.commit_ts)
                self._queue.deliver_verdicts(zip(callbacks, verdicts, strict=False))
                self._will_write_behind()

                # The leader sends no verdicts back, so this node recognizes the proposals that it forwarded by their
                # ids.
                if self._forwarder.undecided:
                    for proposal, verdict in zip(content.proposals, verdicts, strict=True):
                        self.answer(self._forwarder.take(proposal.txid), verdict)
        elif entry[0] == EntryKind.MEMBERSHIP:
            self.on_membership(index)
        return isinstance(content, Fragment)

    def begin_term(self, term: int) -> None:
        """Reject pending proposals from earlier terms when the first entry of `term` is applied.

        Entries that this node ordered in an earlier term and has not applied by now have been replaced. Proposals that
        it forwarded for an earlier term were never ordered.
        """
        self.term = term
        self.in_flight.finish_all(self._machine.frontier.commit_ts, is_exact=True)  # They have been replaced.

        # Terms never decrease along a log, so no later entry can have an earlier term. The batch at the next index is
        # left to `_apply_entry`.
        ordered = self._queue.ordered
        lost = [index for index, each in ordered.items() if each.term < term and index > self.index + 1]
        verdict = Verdict(Outcome.NOT_LEADER, reason="the log entry was replaced by a new leader")
        for index in lost:
            self.answer(ordered.pop(index).callbacks, verdict)
        self._forwarder.term_began(term)

    def continue_after(self, index: int, term: int) -> None:
        """Resume after entry `index`, up to which a feed has supplied all events."""
        assert self.is_suspended, "no entry is applied during a catch-up"
        assert self._large is None, "no catch-up begins in the middle of a large event"

        # The feed has delivered events without their entries, so the state just after each entry is not known.
        self.index = index
        self.in_flight.finish_all(self._machine.frontier.commit_ts, is_exact=False)

        # This node will never apply the skipped entries, so it cannot tell what became of its own batches among them.
        ordered = self._queue.ordered
        unknown = Verdict(Outcome.UNKNOWN, reason="the leader changed")
        skipped_indices = [each for each in ordered if each <= index]
        for skipped_index in skipped_indices:
            self.answer(ordered.pop(skipped_index).callbacks, unknown)
        self.begin_term(term)

    def _continue_large(self) -> None:
        """Publish the next part of a large event, then yield to the event loop."""
        if self._large is None:
            return
        steps, callbacks, verdict, txid = self._large

        # A step gives False while it waits for the storage view, and None comes after the last one.
        has_published = next(steps, None)
        if has_published is not None:
            self._parts += has_published
            if has_published and self._parts % _PARTS_PER_FSYNC == 0:
                self.start_compaction()
            self._lifetime.soon(self._continue_large)
            return

        # The event is complete, so its entry counts as applied, with the same bookkeeping as in `apply`.
        assert self._machine.frontier.position == verdict.position, "the event precedes COMMITTED"
        self._large = None
        self._will_write_behind()
        self.index += 1
        if self._tracked:
            self.in_flight.finish(self._machine.frontier.commit_ts)
        self._queue.ordered.pop(self.index, None)
        self._clock.observe(verdict.commit_ts)

        self.answer([*callbacks, *self._forwarder.take(txid)], verdict)
        if not self._membership.is_alone:
            self.on_progress()

        # Later entries have waited for this one, and so may senders of fragments, which the driver wakes.
        self.apply()
        self._wake()

    # ---- verdicts ---------------------------------------------------------------------------------------------------

    def answer(self, callbacks: Iterable[Callback | None], verdict: Verdict) -> None:
        """Deliver a verdict to the callbacks."""
        self._queue.deliver_verdicts((callback, verdict) for callback in callbacks)

    # ---- the event log ----------------------------------------------------------------------------------------------

    def _will_write_behind(self) -> None:
        """Schedule `_write_behind`, unless it is already scheduled. One call writes all events that have collected."""
        if not self._writing_behind:
            self._writing_behind = True
            self._lifetime.later(_BEHIND_SECONDS, self._write_behind)

    def _write_behind(self) -> None:
        """Write buffered events to the event log, after the verdicts are out and their clients have been served."""
        self._writing_behind = self._events.write_some()

        # Only a large event takes several steps. They run as background work, and are fsynced as they go.
        if self._writing_behind:
            self._parts += 1
            if self._parts % _PARTS_PER_FSYNC == 0:
                self.start_fsync()
            self._lifetime.in_background(self._write_behind)
