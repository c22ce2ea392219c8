"""A client's side of the feed: receives the committed events in order, from whichever member is current.

    new member ─▶ same history? ─▶ read pages ─▶ last page ─▶ live: the member pushes ──a gap──▶ read pages

The place in the journal is (position, part), so the feed resumes exactly, also inside a large event. Every reply of a
member names its frontier. Messages arrive in order, so a live receiver that is behind that frontier has missed events.
`journal.remote.feed_server` is the other side.

**With a relay** (`journal.remote.relays`), small events and the member's own messages can overtake each other. A
message that comes too early waits for its turn. If a position that the member has named does not arrive within
`RELAY_SECONDS`, the receiver leaves the relay and reads pages.

**The interest** (`journal.remote.shares`) includes what the subscriber, the observer and each running `events` need.
When it widens, the receiver drops everything that is under way and reads again from its frontier, so no later event is
delivered with the former interest. It is narrowed only after a while.

Hot path: `_on_delivery` runs once per batch. Measured by tests/journal/remote/bench_feed.py.
"""

from __future__ import annotations

import asyncio
import contextlib
from bisect import insort
from collections import deque
from collections.abc import AsyncIterator, Callable
from functools import partial, reduce
from itertools import groupby
from operator import itemgetter
from typing import NamedTuple

from journal.adjudication.early_apply import PAUSE_SECONDS, EarlyApplyQueue, EarlyView
from journal.adjudication.state_machine import Frontier, Subscriber
from journal.channel import Body, Channel, Endpoint, Kind, Reply, Result
from journal.configuration import Peer
from journal.errors import NodeFatal
from journal.event import NO_PROVENANCE, Event, Write, decode_writes
from journal.invariants import Check, checked_by
from journal.remote import messages
from journal.remote.links import TICK_SECONDS, Links
from journal.remote.messages import Delivery, Page, Publish, Read, RelayedStatus, Staged, Status
from journal.remote.relays import RelayLinks
from journal.remote.shares import EVERYTHING, Interest, decode_events, events_in
from journal.runtime.lifecycle import Lifetime

STALLED_SECONDS_MAX = 10.0
"""Callers stop waiting for a position when the feed has made no progress for this long."""

RELAY_SECONDS = 0.1
"""How long a receiver waits for events from its relay once it knows that the member has them."""

NARROW_TICKS = 25
"""For how many ticks the interest stays wider than necessary. A change of it stalls the feed for two round trips."""

EARLY_MAX = 512
"""Limit on the messages that wait for their turn. At the limit, the receiver reads pages instead."""

_RETRY_SECONDS = 0.05
_RECENT_BATCHES_MAX = 256

Reached = Callable[[bool], None]
"""Receives True once the subscriber has a position, or False if the wait has ended without it."""


class _Batch(NamedTuple):
    """Small events that the subscriber has been given, and the position before them."""

    after: int
    events: list[Event]


class EventsUnavailable(NodeFatal):
    """The journal cannot continue this node's data: it has removed the next events, or has another history."""


def _removed(position: int) -> EventsUnavailable:
    return EventsUnavailable(f"no journal member has position {position} any more; this node needs a newer copy")


def _batches(events: list[Event]) -> list[list[Event]]:
    """Divide events as a subscriber expects them: small events together, and each part of a large one alone."""

    def part_of(event: Event) -> tuple[int, int] | None:
        return (event.position, event.part) if event.part or event.more else None

    return [list(run) for _, run in groupby(events, part_of)]


def _up_to(frontier: Frontier, events: list[Event]) -> list[Event]:
    """Return the small events up to a frontier, with an empty one there if the share has left it out."""
    events = [each for each in events if each.position <= frontier.position]
    if not events or events[-1].position < frontier.position:
        events.append(Event(*frontier, 0, NO_PROVENANCE, [], [], 0, False, [], False, []))
    return events


class FeedReceiver:
    """Delivers the journal's events to one subscriber.

    Attributes:
        frontier: The last event that the subscriber has completely.
        closed_us: The subscriber has every event up to this timestamp.
        interest: What the receiver asks its member for.
    """

    def __init__(self, endpoint: Endpoint, lifetime: Lifetime, links: Links) -> None:
        self._lifetime = lifetime
        self._links = links
        self.frontier = Frontier(0, 0)
        self.closed_us = 0

        self._subscriber: Subscriber | None = None
        self._observer: Subscriber | None = None
        self._wanted = self.interest = EVERYTHING  # the first is the subscriber's
        self._wide_ticks = 0

        self.relays = RelayLinks(endpoint, lifetime, self._leave_relay)
        self._early: list[tuple[int, Callable[[], None]]] = []  # (position, what to do once the subscriber has it)
        self._awaited = 0  # the highest position that is expected from the relay, or 0 if no timer runs

        self._has_rows = True
        self._is_unchecked = False  # whether the commit timestamp of the frontier is unknown
        self._part = 0  # the next part of the event after the frontier
        self._first: Event | None = None  # the first part of that event, if `_part` is not 0
        self._checked: Channel | None = None  # the channel to a member that has the same history
        self._live: Channel | None = None
        self._round = 0  # replies to the requests of earlier rounds are ignored

        self._ahead: EarlyApplyQueue | None = None
        self._fragments: dict[int, int] = {}  # the number of fragments given to `_ahead`, by transaction id
        self._is_fetching = False

        self._waiters: list[tuple[int, float, Reached]] = []  # (position, deadline, callback)
        self._stalled_at: tuple[int, int] | None = None  # (position, part) at the last tick
        self._stalled_ticks = 0
        # For each running `events`: its interest, and the latest batches.
        self._recent: dict[object, tuple[Interest, deque[_Batch]]] = {}

        endpoint.serve(messages.DELIVERY, self._on_delivery)
        endpoint.serve(messages.EVENTS, self._on_events)
        endpoint.serve(messages.PUBLISH, self._on_publish)
        endpoint.serve(messages.RELAYED_STATUS, self._on_relayed_status)

    def subscribe(
        self,
        subscriber: Subscriber,
        after: int,
        commit_ts: int | None,
        early: EarlyView | None,
        address: Peer | None,
        *,
        has_rows: bool,
    ) -> None:
        """Start the feed. See `JournalClient.subscribe`."""
        if self._subscriber is not None:
            raise RuntimeError("a journal client has only one subscriber")

        # Without a commit timestamp, the first member's is adopted, and only later members are checked against it.
        self._subscriber, self._has_rows, self.relays.address = subscriber, has_rows, address
        self.interest = self._needed()
        self.frontier, self._is_unchecked = Frontier(after, commit_ts or 0), commit_ts is None
        self._links.wanted = lambda: self.frontier.position + 1

        if early is not None:
            lifetime = self._lifetime
            first = partial(lifetime.in_background, is_first=True)  # reads are slower until the rows have been moved
            self._ahead = EarlyApplyQueue(early, None, lifetime.soon, first, lifetime.later, self._fetch)
        self.resume()

    @property
    def channel(self) -> Channel | None:
        """Return the channel to the current member, if that is ready and known to have the subscriber's history.

        In another history, a snapshot of this node would pass the conflict check and a barrier without meaning.
        """
        channel = self._links.channel
        return channel if self._links.is_ready and (channel is self._checked or self._subscriber is None) else None

    def has(self, position: int) -> bool:
        """Check whether the subscriber, if there is one, has the event at `position`."""
        return position <= self.frontier.position or self._subscriber is None

    # ---- the interest -----------------------------------------------------------------------------------------------

    def want(self, interest: Interest) -> None:
        """Set what the subscriber needs of the events after the frontier. See `JournalClient.want`."""
        self._wanted = interest
        self._widen()

    def observe(self, observer: Subscriber | None) -> None:
        """Set the callback that receives the later batches with all their writes. See `JournalClient.observe`."""
        self._observer = observer
        self._widen()

    def _needed(self) -> Interest:
        """Return the narrowest interest that serves the subscriber, the observer and each running `events`."""
        if self._observer is not None:
            return EVERYTHING
        return reduce(Interest.__or__, [interest for interest, _ in self._recent.values()], self._wanted)

    def _widen(self) -> None:
        """Read again from the frontier if more is needed than the current interest includes."""
        needed = self._needed()
        if self._subscriber is not None and needed | self.interest != self.interest:
            self.interest, self._wide_ticks = needed, 0
            self._resume_later(0)  # not now, because the subscriber may be in the middle of a batch

    def _narrow(self) -> None:
        """Drop what is no longer needed from the interest, at most once in `NARROW_TICKS`. Called in every tick."""
        # A change restarts the feed, and what was dropped may soon be needed again, so narrowing is not hurried.
        self._wide_ticks += 1
        if self._wide_ticks >= NARROW_TICKS and self._live is not None:
            self._wide_ticks = 0
            needed = self._needed()
            if needed != self.interest:
                self.interest = needed
                self._read(self._live)

    # ---- catching up ------------------------------------------------------------------------------------------------

    def resume(self) -> None:
        """Continue at the current member, after checking that it has the same history."""
        self._next_round()
        channel = self._links.channel
        if self._subscriber is not None and channel is not None:
            # Within a large event, it is that event which the member must have too.
            position = self.frontier.position + bool(self._part)
            self._request(channel, messages.COMMIT_TS, position, self._on_commit_ts)

    def _next_round(self) -> None:
        """Void all requests, timers and waiting messages of the feed. It is not live until a last page arrives."""
        self._round += 1
        self._live, self._is_fetching, self._early, self._awaited = None, False, [], 0

    def _request(
        self, channel: Channel, kind: Kind[Body, Result], body: Body, done: Callable[[Channel, Result], None]
    ) -> None:
        """Send a request of the current round. `done` gets the reply, unless a new round has begun by then."""
        began = self._round

        def replied(reply: Result | None) -> None:
            if began == self._round and self._lifetime.running:
                if reply is None:
                    self._resume_later()
                else:
                    # `done` runs the subscriber. After a failure there, the client's state is unknown.
                    try:
                        done(channel, reply)
                    except Exception as error:
                        self._lifetime.fail(error)

        channel.request(kind, body, replied)

    def _resume_later(self, seconds: float = _RETRY_SECONDS) -> None:
        """Stop the feed now, and resume it after a pause, unless something else has begun a new round by then."""
        self._next_round()
        began = self._round
        self._lifetime.later(seconds, lambda: self.resume() if began == self._round else None)

    def _on_commit_ts(self, channel: Channel, commit_ts: int) -> None:
        """Compare the member's commit timestamp with this node's, and begin to read if they are equal."""
        # Another member may still have the events. If none has, `on_status` stops the client.
        if commit_ts == messages.REMOVED:
            self._links.refresh()
            self._resume_later()
            return
        if self._is_unchecked and commit_ts != messages.ABSENT:
            self.frontier, self._is_unchecked = Frontier(self.frontier.position, commit_ts), False

        # Two histories are told apart by the timestamp that they have at one position.
        own = self._first if self._part and self._first is not None else self.frontier
        if commit_ts != own.commit_ts:
            found = "has not reached it" if commit_ts == messages.ABSENT else f"has it at {commit_ts}"
            raise EventsUnavailable(
                f"this node has position {own.position} at {own.commit_ts}, but the journal of {channel.name} {found}. "
                "The cluster has been restored or replaced; this node needs a new copy"
            )
        self._checked = channel
        self._read(channel)

    def _read(self, channel: Channel) -> None:
        """Begin a new round by asking for the page after the frontier."""
        self._next_round()

        # Naming the relay tells the member whether this node has left it.
        relay = "" if self.relays.relay is None else self.relays.relay.name
        request = Read(
            self.frontier.position + 1, self._part, self._has_rows, True, self.interest, self.relays.address, relay
        )
        self._request(channel, messages.READ, request, self._on_page)

    def _on_page(self, channel: Channel, page: Page) -> None:
        """Deliver a page, and then ask for the next, or become live."""
        began = self._round
        if page.first_position > self.frontier.position + 1:
            self._on_commit_ts(channel, messages.REMOVED)
            return

        # The subscriber may widen the interest, which begins a new round. The rest of the page is then too narrow.
        for events in _batches(decode_events(page.events)):
            if began == self._round:
                self._take(events)
        if began != self._round:
            return

        # The member pushes from here on. Deliveries that arrived before the page are waiting for their turn.
        if page.is_last:
            self._live = channel
            self._fetch()
            self._take_turns()
        else:
            self._read(channel)

    def on_status(self, status: Status) -> None:
        """Take note of the current member's frontier and closed timestamp."""
        self.expect(self._links.channel, status.position, status.closed_us)

        # A live receiver gets its events pushed, whatever the member has removed.
        if self._subscriber is not None and self._live is None and self._links.is_removed(self.frontier.position + 1):
            self._lifetime.fail(_removed(self.frontier.position + 1))

    def _on_relayed_status(self, channel: Channel, message: RelayedStatus, reply: Reply) -> None:
        """Pass a status down the tree, and use it in place of a request if it came from the relay."""
        member = self._links.channel

        # A status of another member, or from a former relay, says nothing about the current member.
        if member is not None and member.name == message.member and channel in (member, self.relays.relay):
            self.relays.forward_status(message)
            # The member delays large transactions only for the receivers that it hears from, so these keep asking.
            is_busy = self._fragments or (self._ahead is not None and self._ahead.is_full)
            if channel is not member and not is_busy:
                self._links.take_relayed(channel, message.status)

    def expect(self, channel: Channel | None, position: int, closed_us: int = 0) -> bool:
        """Check whether the subscriber has the position that a reply on `channel` named, and otherwise catch up."""
        # A closed timestamp holds only together with the events up to its position.
        if position <= self.frontier.position or self._subscriber is None:
            if closed_us > self.closed_us:
                self.closed_us = closed_us
            return True

        # A receiver that is reading pages will get there anyway, and another member may simply be ahead.
        if channel is self._live and channel is not None:
            if closed_us > self.closed_us:
                self._in_turn(position, partial(self._close, closed_us))
            else:
                self._miss(position)
        return False

    def _close(self, closed_us: int) -> None:
        self.closed_us = max(self.closed_us, closed_us)

    # ---- messages that overtake each other --------------------------------------------------------------------------

    def _in_turn(self, position: int, action: Callable[[], None]) -> None:
        """Run `action` as soon as the receiver is live and has `position`, unless it reads another page first."""
        insort(self._early, (position, action), key=itemgetter(0))

        # Too many waiting messages mean that the relay is stuck, or that the pages are slow.
        if len(self._early) <= EARLY_MAX:
            self._take_turns()
        elif self._live is None:
            del self._early[0]  # a delivery, which the page will most probably include
        else:
            self._leave_relay()

    def _take_turns(self) -> None:
        """Run the waiting actions whose position has been reached, and get the events that the others wait for."""
        try:
            # An action may advance the frontier, or begin a new round, so the conditions are read again each time.
            while self._live is not None and self._early and self._early[0][0] <= self.frontier.position:
                _, action = self._early.pop(0)
                action()
        except Exception as error:
            self._lifetime.fail(error)

        if self._early:
            last_position, _ = self._early[-1]
            self._miss(last_position)

    def _miss(self, position: int) -> None:
        """Get the events up to a position that the member has reached: from the relay if there is one."""
        if self._live is None or not self._lifetime.running:
            return

        # The member's messages arrive in order, so without a relay the events are not going to come.
        if self.relays.relay is None:
            self._read(self._live)
            return

        # One timer serves all positions. When it has checked its own, it starts again for the highest.
        if not self._awaited:
            self._lifetime.later(RELAY_SECONDS, partial(self._on_relay_timer, self._round, position))
        self._awaited = max(self._awaited, position)

    def _on_relay_timer(self, began: int, position: int) -> None:
        """Leave the relay if it has not delivered `position` in time. `began` is the round that set the timer."""
        if began == self._round:
            awaited, self._awaited = self._awaited, 0
            if self.frontier.position < position:
                self._leave_relay()
            elif self.frontier.position < awaited:
                self._miss(awaited)

    def _leave_relay(self) -> None:
        """Stop listening to the relay, and read from the member, which thereby learns of it."""
        self.relays.detach()
        if self._live is not None and self._lifetime.running:
            self._read(self._live)

    # ---- delivering -------------------------------------------------------------------------------------------------

    def _on_delivery(self, channel: Channel, delivery: Delivery, reply: Reply) -> None:
        """Pass a batch on to the receivers below, and take this node's share of it in its turn."""
        # Those below must not wait for this node, which may be behind, or have no use for the batch.
        self.relays.forward(delivery)

        # The batch must come from the checked history, and have been divided for the current interest.
        is_trusted = channel is self._checked or channel is self.relays.relay
        if is_trusted and delivery.share == self.interest.share and self._lifetime.running:
            self._in_turn(delivery.after, partial(self._take_delivery, delivery))

    def _take_delivery(self, delivery: Delivery) -> None:
        if delivery.after == self.frontier.position:  # otherwise a page has included it
            self._deliver(events_in(delivery.shares, self.interest))

    def _on_events(self, channel: Channel, events: list[Event], reply: Reply) -> None:
        """Take events that the member has pushed whole, such as the summarized parts of a large one, in their turn."""
        if channel is self._live and events and self._lifetime.running:
            self._in_turn(events[0].position - 1, partial(self._take_events, channel, events))

    def _take_events(self, channel: Channel, events: list[Event]) -> None:
        # If a page has included some of these events, reading again finds out what is still missing.
        if events[0].position != self.frontier.position + 1:
            self._read(channel)
        elif events[0].more:
            for event in events:
                self._take([event])
        else:
            self._deliver(events)

    def _on_publish(self, channel: Channel, message: Publish, reply: Reply) -> None:
        """Take the commit of a large transaction in its turn."""
        if channel is self._live and self._lifetime.running:
            self._in_turn(message.last.position - 1, partial(self._take_publish, channel, message))

    def _take_publish(self, channel: Channel, message: Publish) -> None:
        """Publish a large event from its staged rows, or read it from the event log if fragments are missing."""
        last = message.last
        staged_count = self._fragments.get(last.txid, 0)
        first_sent = last.part - len(message.fragments)  # The message has the fragments from this number on.
        if last.position != self.frontier.position + 1 or self._ahead is None or staged_count < first_sent:
            self._read(channel)
            return

        # Some of those may have been fetched while the message was on its way.
        for packed in message.fragments[staged_count - first_sent :]:
            self._stage_now(last.txid, decode_writes(packed))
        self._publish(last)

    def _stage_now(self, txid: int, writes: list[Write]) -> None:
        """Stage the next fragment of a committed transaction. Nothing else can be applied before it."""
        assert self._ahead is not None
        number = self._fragments.get(txid, 0)
        if number:  # The fragments that are still queued go to the storage view first.
            self._ahead.finish(txid)
        self._fragments[txid] = number + 1
        self._ahead.add(txid, number, 0, writes)

    def _take(self, events: list[Event]) -> None:
        """Take the next small events, or the next part of a large one."""
        event = events[0]

        # The parts of a large event are its fragments. Those that have been staged are skipped, except the first, which
        # also has the event's catalog changes.
        staged = self._fragments.get(event.txid, 0) if event.part or event.more else 0
        if staged and 0 < event.part < staged:
            return

        # Anything but the next part or position would leave the subscriber's tables silently wrong.
        expected = self.frontier.position + 1
        if self.interest.ranges is not None and not (event.part or event.more):  # the share leaves events out
            expected = max(expected, event.position)
        if (event.position, event.part) != (expected, self._part):
            raise NodeFatal(f"received part {event.part} of position {event.position} after {self.frontier.position}")
        if event.more and not event.part:
            self._first = event

        # Without staged rows, the subscriber gets each part. With them, the remaining parts are staged too, and the
        # last one publishes them all.
        if not staged or self._first is None:
            self._part = event.part + 1 if event.more else 0
            self._deliver(events)
        elif not event.part:
            self._part = staged
        elif event.more:
            self._stage_now(event.txid, event.writes)
            self._part += 1
        else:
            event.catalog_changes = self._first.catalog_changes
            self._publish(event)

    def _deliver(self, events: list[Event]) -> None:
        """Give the subscriber and the observer small events, or one part of a large event."""
        assert self._subscriber is not None
        observer = self._observer  # one that the subscriber sets must not get a batch of the former interest
        self._subscriber(events)
        if observer is not None:
            observer(events)

        # Only a complete event moves the frontier. Running `events` can use small ones instead of a page.
        last = events[-1]
        if not last.more:
            if self._recent and not last.part:
                for _, recent in self._recent.values():
                    recent.append(_Batch(self.frontier.position, events))
            self._advance(last)

    def _publish(self, last: Event) -> None:
        """Make the staged rows of a large event visible, given its last part."""
        assert self._ahead is not None
        self._ahead.finish(last.txid)
        del self._fragments[last.txid]
        self._part = 0
        self._ahead.publish(last)
        self._advance(last)

    def _check_advance(self, last: Event) -> Check:
        assert not last.more, "the frontier moves only over complete events"
        assert not self._part, "no event passes the rest of a large one"
        assert last.position > self.frontier.position, "no event is delivered twice"
        assert last.commit_ts > self.frontier.commit_ts, "commit timestamps increase with the position"
        yield
        assert all(position > last.position for position, _, _ in self._waiters), (
            "those who waited for the event are woken"
        )

    @checked_by(_check_advance)
    def _advance(self, last: Event) -> None:
        """Move the frontier to an event that the subscriber now has, and wake those who wait for it."""
        self.frontier = Frontier(last.position, last.commit_ts)
        if self._waiters:
            self._end_waits(lambda position, _: position <= last.position, is_reached=True)

    # ---- fragments --------------------------------------------------------------------------------------------------

    def restage(self) -> None:
        """Discard the rows of all undecided large transactions, and fetch them again."""
        if self._ahead is not None and self._fragments:
            # A large event that was being completed from staged rows must be read from its first part again.
            if self._part and self._first is not None and self._first.txid in self._fragments:
                self._part = 0
            self._ahead.clear()
            self._fragments.clear()
            self.resume()

    def _fetch(self) -> None:
        """Ask the member for the next fragment, unless a request is open or the storage view has a backlog."""
        if self._ahead is None or self._live is None or self._is_fetching:
            return
        self._is_fetching, began = True, self._round

        def again() -> None:
            if began == self._round:
                self._is_fetching = False
                self._fetch()

        # Not asking is the backpressure: the member makes the transaction's sender wait for this node.
        if self._ahead.is_queue_full:
            self._is_fetching = False  # the queue calls again when it has room
        elif self._ahead.is_full:
            self._lifetime.later(PAUSE_SECONDS, again)
        else:
            self._request(self._live, messages.FRAGMENT, self._fragments, self._on_staged)

    def _on_staged(self, channel: Channel, news: Staged) -> None:
        self._in_turn(news.position, partial(self._take_staged, news))  # an earlier event may need the staged rows

    def _take_staged(self, news: Staged) -> None:
        """Drop the transactions that have ended, stage the next fragment, and ask for more."""
        assert self._ahead is not None
        for txid in news.ended:
            if self._fragments.pop(txid, None):
                self._ahead.drop(txid)
        if news.fragment is not None:
            txid, number, packed = news.fragment
            if number == self._fragments.get(txid, 0):  # A commit may have brought it in the meantime.
                self._fragments[txid] = number + 1
                self._ahead.add(txid, number, 0, decode_writes(packed))
        self._is_fetching = False
        self._fetch()

    # ---- waiting ----------------------------------------------------------------------------------------------------

    def wait(self, position: int, done: Reached, deadline: float = float("inf")) -> None:
        """Call `done` when the subscriber has `position`, which it lacks now, or at `deadline` (event loop time)."""
        if self._lifetime.running:
            self._waiters.append((position, deadline, done))
        else:
            self._lifetime.loop.call_soon(done, False)

    def on_tick(self) -> None:
        """End the waits that have timed out, and narrow the interest when that is due."""
        self._narrow()

        # Catching up may take any time, so waits without a deadline end only when the feed stops moving.
        place = self.frontier.position, self._part
        self._stalled_ticks = self._stalled_ticks + 1 if self._waiters and place == self._stalled_at else 0
        self._stalled_at = place
        is_stalled = self._stalled_ticks * TICK_SECONDS > STALLED_SECONDS_MAX
        now = self._lifetime.loop.time()
        self._end_waits(lambda _, deadline: is_stalled or deadline <= now, is_reached=False)

    def stop(self) -> None:
        """End all waits, and stop relaying."""
        self.relays.close()
        self._end_waits(lambda position, deadline: True, is_reached=False)

    def _end_waits(self, is_due: Callable[[int, float], bool], *, is_reached: bool) -> None:
        """End the waits for which `is_due(position, deadline)` holds. Their callbacks run later, outside the feed."""
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            position, deadline, done = waiter
            if is_due(position, deadline):
                self._lifetime.loop.call_soon(done, is_reached)
            else:
                self._waiters.append(waiter)

    # ---- past events ------------------------------------------------------------------------------------------------

    async def events(self, after: int, interest: Interest) -> AsyncIterator[list[Event]]:
        """Yield the events after a position. See `JournalClient.events`."""
        position, part, key = after + 1, 0, object()

        # The subscriber's batches are recorded from now on, so they must include this interest too.
        recent: deque[_Batch] = deque(maxlen=_RECENT_BATCHES_MAX)
        self._recent[key] = interest, recent
        self._widen()

        try:
            while self._subscriber is None or position <= self.frontier.position or self._part:
                if self._subscriber is not None and position > self.frontier.position:
                    await asyncio.sleep(_RETRY_SECONDS)  # until the subscriber has all of the large event
                    if not self._lifetime.running:
                        raise ConnectionError("this node is stopping")
                    continue

                # The next events come from a recorded batch if one continues here, and otherwise from a member.
                while recent and recent[0].events[-1].position < position:
                    recent.popleft()
                is_last = False
                if recent and recent[0].after < position:  # under load, pages alone might never catch up
                    found = [each for each in recent.popleft().events if each.position >= position]
                else:
                    page = await self._page(Read(position, part, has_rows=True, follows=False, interest=interest))
                    found, is_last = decode_events(page.events), page.is_last

                # A page may reach beyond the subscriber's frontier, which moves during each `yield`. What lies beyond
                # is cut off, because the caller will get it from the subscriber.
                for events in _batches(found):
                    is_cut = self._subscriber is not None and events[-1].position > self.frontier.position
                    if is_cut and position > self.frontier.position:
                        break
                    if is_cut:
                        events = _up_to(self.frontier, events)
                    last = events[-1]
                    position, part = (last.position, last.part + 1) if last.more else (last.position + 1, 0)
                    yield events
                    if is_cut:
                        break

                if is_last and self._subscriber is None:
                    return
                if is_last and not found:
                    await asyncio.sleep(_RETRY_SECONDS)  # this member is behind the one that feeds the subscriber
        finally:
            del self._recent[key]

    async def _page(self, request: Read) -> Page:
        """Return a page from any member that has its first position."""
        position = request.position
        return await self.ask(position, messages.READ, request, lambda page: page.first_position <= position)

    async def ask(
        self,
        position: int | None,
        kind: Kind[Body, Result],
        body: Body,
        is_retained: Callable[[Result], bool] = lambda reply: True,
    ) -> Result:
        """Send a request to the preferred member that has `position`, and repeat it until there is a reply.

        Args:
            is_retained: Returns False for a reply that says that the member has removed the position meanwhile.
        """
        deadline = self._lifetime.loop.time() + STALLED_SECONDS_MAX
        while self._lifetime.running and self._lifetime.loop.time() < deadline:
            if position is not None and self._links.is_removed(position):
                raise _removed(position)

            # Another member is used only while the current one confirms this node's history.
            channel = None if self.channel is None else self._links.best(position)
            if channel is not None:
                with contextlib.suppress(ConnectionError):  # the member was lost, and the next attempt uses another
                    reply = await channel.call(kind, body)
                    if is_retained(reply):
                        return reply
                self._links.refresh()
            await asyncio.sleep(_RETRY_SECONDS)
        raise ConnectionError(self._links.problems)
