"""Applying: what is committed becomes events, and proposers hear their verdicts. HOT PATH: once per entry on every member.

    committed and durable here ─▶ adjudicate ─▶ subscribers (views) ─▶ verdicts ─▶ event log (the Raft log has it durably already)

It overlaps with the synchronization of the next block, so that the core and the disk work at the same time. Apply never raises: what a
proposal may cause is a verdict; anything else is NodeFatal and stops the replica.

**Resting.** What applying costs is mostly by the turn: a third event in a row costs a quarter of the first. So a member at which no client
reads, commits or follows applies what has come once per tick (a quarter of a heartbeat), or when `ENTRIES_PER_TURN` wait; a client that comes
is served at once (`stay_awake`), and a member that leads never rests. Measured (simple-update, eight clients at the leader, three nodes on two cores, six
pairs of 3 s): 1.11 times as many transactions together with a witness that gets its blocks in one message per 25 ms; 20 % less processor time
at the follower, 42 % at the witness.

**Large transactions.** Writes beyond one entry travel as fragments, ordered like everything else and kept in the Raft
log (`journal.adjudication.staging`). When their proposal commits, the event is published part by part, one turn of the loop each, so
that other work goes on between; nothing after it is applied before its end. A view that can have the rows before takes them as they come
(`journal.adjudication.early_apply`), which leaves little to wait for.

Measured (tests/journal/bench_commit.py): see DESIGN.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from journal.adjudication.early_apply import Ahead, EarlyView
from journal.adjudication.state_machine import StateMachine, Subscriber
from journal.clock import HybridClock
from journal.environment import WallClock
from journal.errors import BorealError
from journal.event import Block, EntryKind, Fragment, Outcome, Verdict, decode_entry
from journal.log.event_log import EventLog
from journal.log.raft_log import RaftLog
from journal.proposals.pending import Callback, Ordered
from journal.proposals.queue import ProposalQueue
from journal.raft.consensus import Consensus
from journal.raft.forwarding import Forwarder
from journal.raft.membership import Membership
from journal.reads.clock_skew import ClockWatch
from journal.runtime.lifecycle import Lifetime
from journal.runtime.recovery import load_fragment
from journal.settings import ReplicaSettings

ENTRIES_PER_TURN = 64
_PARTS_PER_SYNCHRONIZATION = 16
_USED_SECONDS = 1.0
"""How long a member stays awake after a client has waited for it."""
_BEHIND_SECONDS = 0.001
"""How long the event log may wait. With one client that is the time in which the next COMMIT waits for other nodes."""
_TIMER_US = 2000
"""How much too early a timer may be, generously."""


class Applier:
    """Of one replica.

    Args:
        wake: has the driver take a turn.
        index: the last entry that was applied before this start.

    Attributes:
        index, term: of the last entry applied.
        used_at: when a client last waited for this member (loop time).
        is_suspended: a feed brings the events instead, and nothing is applied.
        on_answered: called when proposers here may have heard verdicts, before anything else is done.
        on_membership: called with the index of an applied configuration.
        on_progress: called when more is applied, unless this node is alone.
        keep_house: called now and then during a large event: the logs grow.
        relieve: called now and then while one is written into the event log.
    """

    def __init__(
        self,
        lifetime: Lifetime,
        settings: ReplicaSettings,
        clock: HybridClock,
        wall_clock: WallClock,
        clock_watch: ClockWatch,
        log: RaftLog,
        events: EventLog,
        machine: StateMachine,
        consensus: Consensus,
        membership: Membership,
        forwarder: Forwarder,
        queue: ProposalQueue,
        wake: Callable[[], None],
        index: int,
    ) -> None:
        self._lifetime = lifetime
        self._loop = lifetime.loop
        self._settings = settings
        self._clock = clock
        self._wall_clock = wall_clock
        self._clock_watch = clock_watch
        self._log = log
        self._events = events
        self._machine = machine
        self._consensus = consensus
        self._membership = membership
        self._forwarder = forwarder
        self._queue = queue
        self._wake = wake
        self._large: tuple[Iterator[bool], list[Callback | None], Verdict, int] | None = None
        """A large event under way: what is left of it, whom to answer what, and its transaction."""
        self._parts = 0
        self._writing_behind = False
        self._lead_us = int(settings.commit_lead_ms * 1000)
        self.used_at = -_USED_SECONDS
        self.index = index
        self.term = 0
        self.is_suspended = False
        self.on_answered: Callable[[], None] = lambda: None
        self.on_membership: Callable[[int], None] = lambda index: None
        self.on_progress: Callable[[], None] = lambda: None
        self.keep_house: Callable[[], None] = lambda: None
        self.relieve: Callable[[], None] = lambda: None

    def subscribe(self, subscriber: Subscriber, after: int | None = None, early: EarlyView | None = None) -> None:
        """Call `subscriber(events)` for every batch of events, in order, before the verdicts of its proposals.

        A large event comes as several Events of one position, all but the last with `more` set, in several calls. Its largest values are
        in pieces (`journal.value_chunks`).

        Args:
            subscriber: must not raise: an exception stops the node.
            after: the position that the subscriber has already; what the event log holds beyond it is handed over
                within this call. None: only what is published from now on.
            early: what `subscriber` feeds, if it can take rows of large transactions before they commit.
        """
        ahead = None
        if early is not None:
            lifetime = self._lifetime
            at_leisure = partial(
                lifetime.at_leisure, is_first=True
            )  # reads are slower until the rows are in their place
            ahead = Ahead(early, self._packed_writes, lifetime.soon, at_leisure, lifetime.later, self._wake)
        self._machine.subscribe(subscriber, after, ahead)

    async def reached(self, position: int) -> None:
        """Wait until subscribers have been given this position."""
        if not self._lifetime.running:
            raise BorealError("the journal stopped")
        self.stay_awake()
        await self._machine.reached(position)

    def _packed_writes(self, index: int) -> bytes:
        return load_fragment(self._log, index).packed

    @property
    def is_publishing_large(self) -> bool:
        """Whether a large event has begun and not ended; nothing after it is applied until then."""
        return self._large is not None

    # ---- when -------------------------------------------------------------------------------------------------------

    def stay_awake(self) -> None:
        """A client of this member reads, commits or follows: apply at once what has come, and for a second whatever comes."""
        now = self._loop.time()
        if now - self.used_at >= _USED_SECONDS:
            self._lifetime.soon(self.apply)
        self.used_at = now

    def rests(self) -> bool:
        """Whether nothing here waits for what is applied, so that several blocks may be applied together, with the next tick of time."""
        return not (
            self._consensus.is_leader
            or self._loop.time() - self.used_at < _USED_SECONDS
            or self._queue.ordered
            or self._forwarder.undecided
            or self._forwarder.fragment_bytes
            or self._machine.is_awaited
            or not self._lifetime.ready.done()
            or self._consensus.committed_index - self.index >= ENTRIES_PER_TURN
        )

    # ---- what -------------------------------------------------------------------------------------------------------

    def apply(self) -> None:
        """Apply what is committed and durable here, a bounded number of entries at a time."""
        ready = self._lifetime.ready
        if self.is_suspended:
            if not ready.done():
                ready.set_result(None)
            return
        limit = min(self._consensus.committed_index, self._log.durable_index)
        if self._settings.fast_commit:
            limit = self._fast_limit(limit)
        if self.index >= limit or self._large is not None:
            if not ready.done() and self._large is None:
                self._become_ready(limit)
            return
        queue = self._queue
        for _ in range(ENTRIES_PER_TURN):
            index = self.index + 1
            if index > limit or self._large is not None:
                break
            is_fragment = self._apply_entry(index, queue.ordered.get(index))
            if self._large is None:
                self.index = index
                ordered = queue.ordered.pop(index, None)
                if ordered is not None and queue.group_commit is not None:
                    queue.group_commit.applied(self._loop.time() - ordered.since)
            if is_fragment:
                break  # some milliseconds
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

    def _fast_limit(self, limit: int) -> int:
        """With three voters, what a follower has durably of the leader's term is on two disks, because the leader's
        entries are durable there before they are sent: it is committed (DESIGN.md)."""
        consensus = self._consensus
        if len(consensus.voters) != 3 or not consensus.is_voter or consensus.is_leader:
            return limit
        return max(limit, min(consensus.matched_in_term, self._log.durable_index))

    def _become_ready(self, limit: int) -> None:
        """Alone: ready when leading, with the no-op of this term applied, and so all that any term had committed."""
        if not self._membership.is_alone or (self._consensus.is_leader and self.index == limit == self._log.last_index):
            self._lifetime.ready.set_result(None)

    def _apply_entry(self, index: int, ordered: Ordered | None) -> bool:
        """Whether it was a fragment."""
        machine = self._machine
        entry, _, term = self._log.entry(index)
        if term != self.term:
            self.begin_term(term)
        callbacks: list[Callback | None] = []
        if ordered is not None and ordered.term == term:
            # This node wrote the entry: what it says need not be decoded.
            content: Block | Fragment | None = Block(self._settings.node, ordered.timestamp, ordered.proposals)
            callbacks = ordered.callbacks
        else:
            content = decode_entry(entry)
            if ordered is not None:
                self.answer(
                    ordered.callbacks, Verdict(Outcome.NOT_LEADER, reason="another leader's entry took its place")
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
                    self._continue_large()
            elif content.proposals:
                verdicts = machine.apply(index, content.timestamp, content.proposals)
                self._clock.observe(machine.frontier.commit_ts)
                if self._lead_us:
                    for callback, verdict in zip(callbacks, verdicts, strict=False):
                        self.answer((callback,), verdict)
                else:
                    self._queue.tell(zip(callbacks, verdicts, strict=False))
                self._will_write_behind()
                if self._forwarder.undecided:
                    for proposal, verdict in zip(content.proposals, verdicts, strict=True):
                        self.answer(self._forwarder.take(proposal.txid), verdict)
        elif entry[0] == EntryKind.MEMBERSHIP:
            self.on_membership(index)
        return isinstance(content, Fragment)

    def begin_term(self, term: int) -> None:
        """The first entry of a term is being applied: what was ordered in an earlier one, and is not applied by now, was
        replaced; what was forwarded for an earlier one was never ordered."""
        self.term = term
        ordered = self._queue.ordered
        lost = [index for index, each in ordered.items() if each.term < term and index > self.index + 1]
        verdict = Verdict(Outcome.NOT_LEADER, reason="another leader's entries took its place")
        for index in lost:
            self.answer(ordered.pop(index).callbacks, verdict)
        self._forwarder.term_began(term)

    def continue_after(self, index: int, term: int) -> None:
        """A feed has brought everything up to this entry."""
        self.index = index
        ordered = self._queue.ordered
        unknown = Verdict(Outcome.UNKNOWN, reason="the leader changed")
        for each in [each for each in ordered if each <= index]:
            self.answer(ordered.pop(each).callbacks, unknown)
        self.begin_term(term)

    def _continue_large(self) -> None:
        """Publish a piece of a large event, then let others have the loop."""
        if self._large is None:
            return
        parts, callbacks, verdict, txid = self._large
        step = next(parts, None)
        if step is not None:
            self._parts += step
            if step and self._parts % _PARTS_PER_SYNCHRONIZATION == 0:
                self.keep_house()
            self._lifetime.soon(self._continue_large)
            return
        self._large = None
        self._will_write_behind()
        self.index += 1
        self._queue.ordered.pop(self.index, None)
        self._clock.observe(verdict.commit_ts)
        self.answer([*callbacks, *self._forwarder.take(txid)], verdict)
        if not self._membership.is_alone:
            self.on_progress()
        self.apply()
        self._wake()

    # ---- verdicts ---------------------------------------------------------------------------------------------------

    def answer(self, callbacks: Iterable[Callback | None], verdict: Verdict) -> None:
        """Give proposers a verdict, but that of a commit not before its timestamp has passed."""
        if self._lead_us and verdict.commit_ts:
            late_us = self._late_us(verdict.commit_ts)
            if late_us > 0:
                self._loop.call_later(late_us / 1e6, self._answer_late, list(callbacks), verdict)
                return
        self._queue.tell((callback, verdict) for callback in callbacks)

    def _late_us(self, commit_ts: int) -> int:
        """Commit timestamps lead the clock: an acknowledgement before its timestamp has passed could be missed by a reader who trusts
        closed time. A node that does not trust its own clock waits for the whole lead, by a timer."""
        return commit_ts - self._wall_clock.wall_us() if self._clock_watch.trusted else self._lead_us + _TIMER_US

    def _answer_late(self, callbacks: list[Callback | None], verdict: Verdict) -> None:
        """It has waited; perhaps a little too short, which a clock that is trusted tells."""
        if self._clock_watch.trusted:
            self.answer(callbacks, verdict)
        else:
            self._queue.tell((callback, verdict) for callback in callbacks)

    # ---- the event log ----------------------------------------------------------------------------------------------

    def _will_write_behind(self) -> None:
        if not self._writing_behind:
            self._writing_behind = True
            self._lifetime.later(_BEHIND_SECONDS, self._write_behind)

    def _write_behind(self) -> None:
        """The event log is written when the verdicts are out, and the clients that heard them have been served again."""
        self._writing_behind = self._events.write_some()
        if self._writing_behind:
            self._parts += 1
            if self._parts % _PARTS_PER_SYNCHRONIZATION == 0:
                self.relieve()
            self._lifetime.at_leisure(self._write_behind)
