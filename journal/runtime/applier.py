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

from journal.errors import DamagedHistory
from journal.event import Block, EntryKind, Fragment, Outcome, Verdict, decode_entry
from journal.proposals.pending import Callback, Ordered
from journal.reads.in_flight import InFlight
from journal.runtime.core import Core

ENTRIES_PER_ITERATION = 64
_PARTS_PER_FSYNC = 16
_USED_SECONDS = 1.0
"""How long a member stays active after a client has waited for it."""
_BEHIND_SECONDS = 0.001
"""Delay before the event log is written. With one client, the write then overlaps the next COMMIT's replication."""


class Postponed(Exception):
    """Raised by `Applier.on_membership` to leave its entry unapplied. The next call of `apply` tries it again."""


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
        self._large: tuple[Iterator[bool], list[Callback | None], Verdict, int] | None = None
        """The large event being published: (remaining parts, callbacks, verdict, transaction id)."""
        self._parts = 0
        self._writing_behind = False
        self.in_flight = InFlight(self._loop, lambda: 3 * core.consensus.timing.election_max)
        self._tracked = self.in_flight.entries
        self.used_at = -_USED_SECONDS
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
        if now - self.used_at >= _USED_SECONDS:
            self._lifetime.soon(self.apply)
        self.used_at = now

    def is_idle(self) -> bool:
        """Check whether nothing on this node waits for entries, so that applying can wait for the next timer tick."""
        return not (
            self._consensus.is_leader
            or self._loop.time() - self.used_at < _USED_SECONDS
            or self._queue.ordered
            or self._forwarder.undecided
            or self._forwarder.fragment_bytes
            or not self._lifetime.ready.done()
            or self._consensus.committed_index - self.index >= ENTRIES_PER_ITERATION
        )

    # ---- applying ---------------------------------------------------------------------------------------------------

    def apply(self) -> None:
        """Apply the entries that are committed and locally durable, a bounded number per event loop iteration."""
        ready = self._lifetime.ready
        if self.is_suspended:
            if not ready.done() and not self._membership.is_alone:
                ready.set_result(None)
            return
        limit = min(self._consensus.committed_index, self._log.durable_index)
        if self._consensus.announced:
            limit = max(limit, self._consensus.fast_commit_index())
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
            except Postponed:
                limit = self.index
                break
            except DamagedHistory as error:  # no verdict has been given, so the entry can be applied again
                self.on_damaged_history(error)
                return
            if self._large is not None:
                break
            self.index = index
            if self._tracked:
                self.in_flight.finish(self._machine.frontier.commit_ts)
            ordered = queue.ordered.pop(index, None)
            if ordered is not None and queue.group_commit is not None:
                queue.group_commit.applied(self._loop.time() - ordered.since)
            if is_fragment:
                break  # a fragment takes several milliseconds, so yield
        try:
            self.on_answered()
        except Exception as error:
            self._loop.call_exception_handler({"message": "replies failed", "exception": error})
        if not self._membership.is_alone:
            self.on_progress()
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

    def _apply_entry(self, index: int, ordered: Ordered | None) -> bool:
        """Apply one entry and return whether it was a fragment."""
        machine = self._machine
        entry, _, term = self._log.entry(index)
        if term != self.term:
            self.begin_term(term)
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
        if isinstance(content, Fragment):
            machine.stage(index, content)
            if self._forwarder.fragment_bytes:
                self._forwarder.fragment_applied(content)
        elif isinstance(content, Block):
            if content.abandoned:
                machine.abandon(content.abandoned)
            if len(content.proposals) == 1 and content.proposals[0].fragments:
                verdict, parts = machine.conclude(index, content.timestamp, content.proposals[0])
                txid = content.proposals[0].txid
                if parts is None:
                    self.answer([*callbacks, *self._forwarder.take(txid)], verdict)
                else:
                    self._large = (parts, callbacks, verdict, txid)
                    # Its first step may be its last, which applies the next entries. `apply` is not reentrant.
                    self._lifetime.soon(self._continue_large)
            elif content.proposals:
                verdicts = machine.apply(index, content.timestamp, content.proposals)
                self._clock.observe(machine.frontier.commit_ts)
                self._queue.deliver_verdicts(zip(callbacks, verdicts, strict=False))
                self._will_write_behind()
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
        ordered = self._queue.ordered
        lost = [index for index, each in ordered.items() if each.term < term and index > self.index + 1]
        verdict = Verdict(Outcome.NOT_LEADER, reason="the log entry was replaced by a new leader")
        for index in lost:
            self.answer(ordered.pop(index).callbacks, verdict)
        self._forwarder.term_began(term)

    def continue_after(self, index: int, term: int) -> None:
        """Resume after entry `index`, up to which a feed has supplied all events."""
        self.index = index
        self.in_flight.finish_all(self._machine.frontier.commit_ts, is_exact=False)
        ordered = self._queue.ordered
        unknown = Verdict(Outcome.UNKNOWN, reason="the leader changed")
        for each in [each for each in ordered if each <= index]:
            self.answer(ordered.pop(each).callbacks, unknown)
        self.begin_term(term)

    def _continue_large(self) -> None:
        """Publish the next part of a large event, then yield to the event loop."""
        if self._large is None:
            return
        parts, callbacks, verdict, txid = self._large
        step = next(parts, None)
        if step is not None:
            self._parts += step
            if step and self._parts % _PARTS_PER_FSYNC == 0:
                self.start_compaction()
            self._lifetime.soon(self._continue_large)
            return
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
        self.apply()
        self._wake()

    # ---- verdicts ---------------------------------------------------------------------------------------------------

    def answer(self, callbacks: Iterable[Callback | None], verdict: Verdict) -> None:
        """Deliver a verdict to the callbacks."""
        self._queue.deliver_verdicts((callback, verdict) for callback in callbacks)

    # ---- the event log ----------------------------------------------------------------------------------------------

    def _will_write_behind(self) -> None:
        if not self._writing_behind:
            self._writing_behind = True
            self._lifetime.later(_BEHIND_SECONDS, self._write_behind)

    def _write_behind(self) -> None:
        """Write buffered events to the event log, after the verdicts are out and their clients have been served."""
        self._writing_behind = self._events.write_some()
        if self._writing_behind:
            self._parts += 1
            if self._parts % _PARTS_PER_FSYNC == 0:
                self.start_fsync()
            self._lifetime.in_background(self._write_behind)
