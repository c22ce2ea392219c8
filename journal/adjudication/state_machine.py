"""The state machine: committed Raft entries in, events and verdicts out.

    entry ─▶ adjudicate ─▶ subscribers (views, streams) ─▶ verdicts to the replica, which answers ┄▶ event log, behind

Everything here is a function of the log: what is applied, in which order, is all that decides, on every replica alike.
Nothing here raises for anything that a proposal may say; what does raise stops the node.

A large transaction is concluded by its proposal and then published in parts: `conclude` returns an iterator that appends
and publishes one part a step, so that the replica can let other work go on in between. The frontier moves with the last. A view that
has the rows already (`journal.adjudication.early_apply`) is given the last part only.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from journal.adjudication.adjudicator import Adjudicator
from journal.adjudication.early_apply import Ahead
from journal.adjudication.staging import FragmentLoader, StagedTransaction, Staging
from journal.errors import BorealError
from journal.event import Event, Fragment, Proposal, Verdict, decode_writes, encode_writes
from journal.log.event_log import EventLog, Part

Subscriber = Callable[[list[Event]], None]


class Frontier(NamedTuple):
    """The last event that the subscribers have been given."""

    position: int
    commit_ts: int


class StateMachine:
    """Applies entries in order.

    Args:
        events: where committed events go.
        adjudicator: at the event log's position.
        load: reads a fragment from the Raft log.

    Attributes:
        is_publishing: a large event has begun and not ended.
    """

    def __init__(self, events: EventLog, adjudicator: Adjudicator, load: FragmentLoader) -> None:
        self.adjudicator = adjudicator
        self.staging = Staging(load, adjudicator.bulk_keys_max)
        self._load = load
        self.frontier = Frontier(events.position, events.commit_ts)
        self._events = events
        self._subscribers: list[Subscriber] = []
        self._early: Subscriber | None = None  # the one that `staging.ahead` leads to
        self._waiters: list[tuple[int, asyncio.Future[None]]] = []
        self.is_publishing = False

    def apply(self, index: int, timestamp: int, proposals: list[Proposal]) -> list[Verdict]:
        """Judge a block's proposals and publish the events of those that commit."""
        adjudicator = self.adjudicator
        judge, bulk_keys_max = adjudicator.judge, adjudicator.bulk_keys_max
        events: list[Event] = []
        verdicts: list[Verdict] = []
        for proposal in proposals:
            before = adjudicator.position
            # A fragmented proposal is alone in its block; one that is not finds no fragments and is refused.
            verdict = judge(proposal, timestamp)
            verdicts.append(verdict)
            if adjudicator.position != before:
                bulk = len(proposal.writes) + len(proposal.locks) > bulk_keys_max  # HOT: `is_bulk` without its call
                events.append(
                    Event(
                        verdict.position,
                        verdict.commit_ts,
                        proposal.txid,
                        proposal.provenance,
                        proposal.catalog_changes,
                        proposal.locks,
                        0,
                        False,
                        adjudicator.bulk_relations(proposal, None) if bulk else [],
                        bulk,
                        proposal.writes,
                    )
                )
        if events:
            self._events.append_later(index, events)
            self._publish(events)
        if len(self.staging):
            self.expire()
        return verdicts

    def stage(self, index: int, fragment: Fragment) -> None:
        """Take a fragment."""
        self.staging.add(index, fragment)

    def abandon(self, txids: Iterable[int]) -> None:
        """Drop the fragments of these transactions."""
        for txid in txids:
            self.staging.drop(txid)

    def expire(self) -> None:
        """Drop the fragments of transactions that nothing was heard of for the length of the window."""
        self.staging.expire(self.adjudicator.commit_ts - self.adjudicator.window_us)

    def conclude(self, index: int, timestamp: int, proposal: Proposal) -> tuple[Verdict, Iterator[bool] | None]:
        """Judge a large transaction. If it commits, the iterator publishes some milliseconds' work a step, and must be exhausted before
        anything else is applied. It gives False while it waits for the view."""
        staged = self.staging.get(proposal.txid)
        before = self.adjudicator.position
        verdict = self.adjudicator.judge(proposal, timestamp, staged)
        if self.adjudicator.position == before or staged is None:
            self.staging.drop(proposal.txid)
            return verdict, None
        self.is_publishing = True
        return verdict, self._parts(index, proposal, staged, verdict)

    def _parts(self, index: int, proposal: Proposal, staged: StagedTransaction, verdict: Verdict) -> Iterator[bool]:
        parts = self._parts_of(proposal, staged, verdict)
        ahead = self._ahead_of(proposal)
        if ahead is not None:
            while not ahead.is_staged(proposal.txid, proposal.fragments):
                yield False
            others = [each for each in self._subscribers if each is not self._early]
            for event, packed in self._parts_of(proposal, staged, verdict) if others else ():
                event.writes = decode_writes(packed)
                for subscriber in others:
                    subscriber([event])
                yield True
            # The log is written behind, like that of small events.
            self._events.append_parts_later(index, parts)
            last = self._end_of(proposal, staged, verdict)
            last.catalog_changes = proposal.catalog_changes  # which the log has with the first part
            self.is_publishing = False
            ahead.publish(last)
            self._advance(last)
        else:
            for event, packed in parts:
                self._events.append_part(index, event, packed)
                event.writes = decode_writes(packed)
                self.is_publishing = event.more
                self._publish([event])
                if event.more:
                    yield True
        self.staging.drop(proposal.txid)

    def _parts_of(self, proposal: Proposal, staged: StagedTransaction, verdict: Verdict) -> Iterator[Part]:
        """The event's parts as the log has them."""
        adjudicator = self.adjudicator
        bulk = adjudicator.is_bulk(proposal, staged)
        relations = adjudicator.bulk_relations(proposal, staged) if bulk else []
        for part, fragment in enumerate(staged.fragments()):
            event = Event(
                verdict.position,
                verdict.commit_ts,
                proposal.txid,
                proposal.provenance,
                [] if part else proposal.catalog_changes,
                [] if bulk else fragment.locks,
                part,
                True,
                [] if part else relations,
                bulk,
                [],
            )
            yield event, fragment.packed
        yield self._end_of(proposal, staged, verdict), encode_writes(proposal.writes)

    def _end_of(self, proposal: Proposal, staged: StagedTransaction, verdict: Verdict) -> Event:
        return Event(
            verdict.position,
            verdict.commit_ts,
            proposal.txid,
            proposal.provenance,
            [],
            proposal.locks,
            staged.fragments_count,
            False,
            [],
            self.adjudicator.is_bulk(proposal, staged),
            proposal.writes,
        )

    def _ahead_of(self, proposal: Proposal) -> Ahead | None:
        """The way to the view that gets this transaction's rows before, if there is one."""
        ahead = self.staging.ahead
        return ahead if ahead is not None and ahead.has(proposal.txid, proposal.fragments) else None

    def take_over(self, events: list[Event]) -> None:
        """Publish events that a peer's feed has brought and the event log holds. Nothing is applied meanwhile."""
        self.is_publishing = events[-1].more
        self._publish(events)

    def continue_with(self, adjudicator: Adjudicator) -> None:
        """From the event log's end on, where a feed has led: nothing is staged there."""
        self.adjudicator = adjudicator
        ahead = self.staging.ahead
        if ahead is not None:
            ahead.clear()
        self.staging = Staging(self._load, adjudicator.bulk_keys_max, ahead)

    # ---- followers --------------------------------------------------------------------------------------------------

    def subscribe(self, subscriber: Subscriber, after: int | None, ahead: Ahead | None = None) -> None:
        """See `journal.runtime.applier.Applier.subscribe`. `ahead` leads to the same view."""
        if self.is_publishing:
            raise BorealError("a large event is being published; subscribe before or after it")
        if after is not None:
            for event in self._events.read(after + 1):
                subscriber([event])
        self._subscribers.append(subscriber)
        if ahead is not None:
            self.staging.ahead, self._early = ahead, subscriber

    @property
    def is_awaited(self) -> bool:
        """Whether a caller waits for a position."""
        return bool(self._waiters)

    async def reached(self, position: int) -> None:
        """Wait until the frontier is at `position` or beyond."""
        if self.frontier.position < position:
            future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiters.append((position, future))
            await future

    def stop(self, error: BorealError) -> None:
        """Nothing will be published any more: those who wait get `error`."""
        waiters, self._waiters = self._waiters, []
        for _, future in waiters:
            if not future.done():
                future.set_exception(error)

    def _publish(self, events: list[Event]) -> None:
        for subscriber in self._subscribers:
            subscriber(events)
        if not events[-1].more:
            self._advance(events[-1])

    def _advance(self, last: Event) -> None:
        """The frontier moves to the end of this event."""
        self.frontier = Frontier(last.position, last.commit_ts)
        if self._waiters:
            waiting = []
            for position, future in self._waiters:
                if position > last.position:
                    waiting.append((position, future))
                elif not future.done():
                    future.set_result(None)
            self._waiters = waiting
