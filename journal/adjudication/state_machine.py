"""The Raft state machine, which turns committed Raft entries into events and verdicts.

    entry ─▶ adjudicate ─▶ subscribers (storage views, streams) ─▶ verdicts to the replica ┄▶ event log (write-behind)

The result depends only on the entries and their order, so it is the same on every replica. No content of a proposal can
cause an exception. Any exception that does occur stops the node.

A large transaction is concluded by its proposal and then published in parts. `conclude` returns an iterator that
appends and publishes one part per step, so that the replica can run other work between steps. The frontier advances
with the last part. A storage view that has already staged the rows (`journal.adjudication.early_apply`) receives only
the last part.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import NamedTuple, Protocol

from journal.adjudication.adjudicator import Adjudicator
from journal.adjudication.early_apply import EarlyApplyQueue
from journal.adjudication.staging import FragmentLoader, StagedTransaction, Staging
from journal.errors import BorealError
from journal.event import Event, Fragment, Lock, Proposal, Verdict, decode_writes, encode_writes
from journal.invariants import Check, checked_by
from journal.log.event_log import EventLog, Part

Subscriber = Callable[[list[Event]], None]


class Frontier(NamedTuple):
    """Position and commit timestamp of the last event delivered to the subscribers."""

    position: int
    commit_ts: int


class FeedOutput(Protocol):
    """Passes applied entries on to other nodes, without the decoded rows that a subscriber of large events costs."""

    def published(self, events: list[Event]) -> None:
        """Pass on a batch of small events."""

    def staged(self, transaction: StagedTransaction, fragment: Fragment) -> None:
        """Pass on the next fragment of an undecided large transaction."""

    def concluded(self, transaction: StagedTransaction, last: Event, summarized: Iterator[Part] | None) -> None:
        """Pass on a large event, given its last part and, if all `StagedTransaction.summaries` exist, all parts."""


class StateMachine:
    """Applies committed Raft entries in order.

    Args:
        events: The event log that committed events are appended to.
        adjudicator: An adjudicator whose state is at the event log's last position.
        load: Reads a fragment from the Raft log.

    Attributes:
        is_publishing: True between the first and the last part of a large event.
        held_position: The subscribers already have the events up to this position, and get only the last part of a
            large one. It is infinite while the node waits for its first subscriber, which replays what it lacks.
        feed_output: Set while nodes outside the Raft cluster follow this one. It is not given events from a peer's
            feed.
    """

    def __init__(self, events: EventLog, adjudicator: Adjudicator, load: FragmentLoader) -> None:
        self.adjudicator = adjudicator
        self.staging = Staging(load, adjudicator.bulk_keys_max)
        self._load = load
        self.frontier = Frontier(events.position, events.commit_ts)
        self._events = events
        self._subscribers: list[Subscriber] = []
        self._early: Subscriber | None = None  # the subscriber whose storage view `staging.ahead` feeds
        self.is_publishing = False
        self.held_position: float = 0
        self.feed_output: FeedOutput | None = None

    def _check_apply(self, index: int, timestamp: int, proposals: list[Proposal]) -> Check:
        assert not self.is_publishing, "nothing is applied between the parts of a large event"
        position = self.adjudicator.position
        verdicts = yield
        assert len(verdicts) == len(proposals), "every proposal gets exactly one verdict"
        if self.adjudicator.position != position:
            end = self.adjudicator.position, self.adjudicator.commit_ts
            assert self.frontier == end, "the subscribers have each event before its verdict is returned"

    @checked_by(_check_apply)
    def apply(self, index: int, timestamp: int, proposals: list[Proposal]) -> list[Verdict]:
        """Adjudicate a batch of proposals, publish the resulting events, and return one verdict per proposal."""
        adjudicator = self.adjudicator
        judge, bulk_keys_max = adjudicator.judge, adjudicator.bulk_keys_max
        events: list[Event] = []
        verdicts: list[Verdict] = []
        for proposal in proposals:
            before = adjudicator.position
            # A fragmented proposal must be alone in its batch. One that arrives here gets no fragments and is rejected.
            verdict = judge(proposal, timestamp)
            verdicts.append(verdict)

            # A duplicate is COMMITTED too, so only the position shows whether there is a new event.
            if adjudicator.position != before:
                bulk = len(proposal.writes) + len(proposal.locks) > bulk_keys_max  # Hot path: `is_bulk`, inlined
                events.append(
                    Event(
                        verdict.position,
                        verdict.commit_ts,
                        proposal.txid,
                        proposal.provenance,
                        proposal.catalog_changes,
                        proposal.locks,
                        0,  # part
                        False,  # more
                        adjudicator.bulk_relations(proposal, None) if bulk else [],
                        bulk,
                        proposal.writes,
                    )
                )

        # The storage views get the events before any client gets its verdict, so that a client sees its own commit.
        if events:
            self._events.append_later(index, events)
            self._publish(events)
            if self.feed_output is not None:
                self.feed_output.published(events)

        # Log time may have advanced. Expiring by that time, and not by a timer, gives the same result on every member.
        if len(self.staging):
            self.expire()
        return verdicts

    def stage(self, index: int, fragment: Fragment) -> None:
        """Keep one batch of a large transaction's writes, from Raft entry `index`, until its proposal arrives."""
        transaction = self.staging.add(index, fragment)
        if transaction is not None and self.feed_output is not None:
            self.feed_output.staged(transaction, fragment)

    def abandon(self, txids: Iterable[int]) -> None:
        """Drop the fragments of these transactions."""
        for txid in txids:
            self.staging.drop(txid)

    def expire(self) -> None:
        """Drop the fragments of transactions that have sent no fragment for the length of the conflict window."""
        self.staging.expire(self.adjudicator.commit_ts - self.adjudicator.window_us)

    def _check_conclude(self, index: int, timestamp: int, proposal: Proposal) -> Check:
        assert not self.is_publishing, "nothing is applied between the parts of a large event"
        _, parts = yield
        is_staged = self.staging.get(proposal.txid) is not None
        assert is_staged == (parts is not None), "fragments are kept exactly as long as their event needs them"

    @checked_by(_check_conclude)
    def conclude(self, index: int, timestamp: int, proposal: Proposal) -> tuple[Verdict, Iterator[bool] | None]:
        """Adjudicate a large transaction and return (verdict, iterator that publishes its event).

        The iterator is None if there is no new event to publish. Otherwise, each step does a few milliseconds of work,
        and the caller must exhaust the iterator before applying anything else. It yields False while it is waiting for
        the storage view.
        """
        staged = self.staging.get(proposal.txid)
        before = self.adjudicator.position
        verdict = self.adjudicator.judge(proposal, timestamp, staged)

        # A rejected proposal and a duplicate have no new event.
        if self.adjudicator.position == before or staged is None:
            self.staging.drop(proposal.txid)
            return verdict, None

        self.staging.note_commit(proposal.txid, proposal.fragments)
        self.is_publishing = True
        return verdict, self._parts(index, proposal, staged, verdict)

    def _parts(self, index: int, proposal: Proposal, staged: StagedTransaction, verdict: Verdict) -> Iterator[bool]:
        """Publish a large event in steps, in the cheapest way that its subscribers allow. See `conclude`."""
        parts = partial(self._parts_of, proposal, staged, verdict)
        ahead = self._ahead_of(proposal)
        if verdict.position <= self.held_position:
            # The subscribers already have the rows, so only the event log needs them.
            self._events.append_parts_later(index, verdict.position, parts)
            self.is_publishing = False
            self._publish([self._end_of(proposal, staged, verdict)])
        elif ahead is not None:
            # The storage view gets the rows from the early-apply queue. Showing the event before it has all of them
            # would expose a part of the transaction.
            while not ahead.is_staged(proposal.txid, proposal.fragments):
                yield False

            # Any other subscriber needs every part. Without one, nothing is decoded.
            others = [each for each in self._subscribers if each is not self._early]
            for event, packed in parts() if others else ():
                event.writes = decode_writes(packed)
                for subscriber in others:
                    subscriber([event])
                yield True

            # The event log is written later, as for small events.
            self._events.append_parts_later(index, verdict.position, parts)
            last = self._whole_end_of(proposal, staged, verdict)
            self.is_publishing = False
            ahead.publish(last)
            self.frontier = Frontier(last.position, last.commit_ts)
        else:
            # The storage view has no rows yet. Each part is read once, for both the event log and the subscribers.
            for event, packed in parts():
                self._events.append_part(index, event, packed)
                event.writes = decode_writes(packed)
                self.is_publishing = event.more
                self._publish([event])
                if event.more:
                    yield True

        if self.feed_output is not None:
            is_summarized = len(staged.summaries) == staged.fragments_count
            summarized = self._parts_of(proposal, staged, verdict, staged.summaries) if is_summarized else None
            self.feed_output.concluded(staged, self._whole_end_of(proposal, staged, verdict), summarized)

        # Compaction may now remove the fragments, which is safe because it writes the event log's queue first.
        self.staging.drop(proposal.txid)

    def _parts_of(
        self,
        proposal: Proposal,
        staged: StagedTransaction,
        verdict: Verdict,
        contents: Iterable[tuple[bytes, list[Lock]]] | None = None,
    ) -> Iterator[Part]:
        """Yield the parts of the event as the event log stores them, or with these (encoded writes, locks)."""
        contents = contents or ((fragment.packed, fragment.locks) for fragment in staged.fragments())
        adjudicator = self.adjudicator
        bulk = adjudicator.is_bulk(proposal, staged)
        relations = adjudicator.bulk_relations(proposal, staged) if bulk else []

        # Each fragment becomes one part, and the proposal the last. What concerns the whole event goes into the first.
        # The locks of a bulk transaction are covered by its relations and hashes.
        for part, (packed, locks) in enumerate(contents):
            is_first = part == 0
            event = Event(
                verdict.position,
                verdict.commit_ts,
                proposal.txid,
                proposal.provenance,
                catalog_changes=proposal.catalog_changes if is_first else [],
                locks=[] if bulk else locks,
                part=part,
                more=True,
                relations=(relations if is_first else []) + staged.hash_blocks.get(part, []),
                bulk=bulk,
                writes=[],
            )
            yield event, packed
        yield self._end_of(proposal, staged, verdict), encode_writes(proposal.writes)

    def _end_of(self, proposal: Proposal, staged: StagedTransaction, verdict: Verdict) -> Event:
        """Return the last part of a large event, which has the writes and locks of the proposal itself."""
        return Event(
            verdict.position,
            verdict.commit_ts,
            proposal.txid,
            proposal.provenance,
            catalog_changes=[],
            locks=proposal.locks,
            part=staged.fragments_count,
            more=False,
            relations=[],
            bulk=self.adjudicator.is_bulk(proposal, staged),
            writes=proposal.writes,
        )

    def _whole_end_of(self, proposal: Proposal, staged: StagedTransaction, verdict: Verdict) -> Event:
        """Return the last part for a storage view that has staged the others."""
        last = self._end_of(proposal, staged, verdict)
        last.catalog_changes = proposal.catalog_changes  # the event log stores them in the first part
        return last

    def _ahead_of(self, proposal: Proposal) -> EarlyApplyQueue | None:
        """Return the early-apply queue if it received all fragments of this transaction, otherwise None."""
        ahead = self.staging.ahead
        return ahead if ahead is not None and ahead.has(proposal.txid, proposal.fragments) else None

    def publish_from_feed(self, events: list[Event]) -> None:
        """Publish events that were received from a peer's feed and are already in the event log.

        No Raft entries may be applied concurrently.
        """
        self.is_publishing = events[-1].more
        self._publish(events)

    def continue_with(self, adjudicator: Adjudicator) -> None:
        """Resume at the end of the event log after catching up from a peer.

        Switches to `adjudicator` and discards the fragments held for undecided large transactions.
        """
        self.adjudicator = adjudicator

        # A feed ends before the first fragment of any undecided transaction, so these are applied again.
        ahead = self.staging.ahead
        if ahead is not None:
            ahead.clear()
        self.staging = Staging(self._load, adjudicator.bulk_keys_max, ahead)

    # ---- subscribers ------------------------------------------------------------------------------------------------

    def subscribe(self, subscriber: Subscriber, after: int | None, ahead: EarlyApplyQueue | None = None) -> None:
        """Call `subscriber(events)` for every batch of events that is published, in order.

        Args:
            after: The position that the subscriber already has. Later events in the event log are replayed within this
                call. If None, only events published from now on are delivered.
            ahead: Writes the rows of large transactions before they commit. It must feed the same storage view as
                `subscriber`.
        """
        if self.is_publishing:
            raise BorealError("a large event is being published; subscribe before or after it")

        # Nothing is published during this call, so the replay and the later events join without a gap.
        if after is not None:
            for event in self._events.replay(after + 1):
                subscriber([event])
        self._subscribers.append(subscriber)
        self.held_position = 0  # the new subscriber needs every row from here on
        if ahead is not None:
            self.staging.ahead, self._early = ahead, subscriber

    def _check_publish(self, events: list[Event]) -> Check:
        assert events[0].position == self.frontier.position + 1, "subscribers get every event exactly once"
        assert events[0].commit_ts > self.frontier.commit_ts, "commit timestamps increase"
        yield

    @checked_by(_check_publish)
    def _publish(self, events: list[Event]) -> None:
        """Give events to all subscribers, and advance the frontier unless the last is incomplete. Hot path."""
        for subscriber in self._subscribers:
            subscriber(events)
        last = events[-1]
        if not last.more:
            self.frontier = Frontier(last.position, last.commit_ts)
