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

from journal.adjudication.early_apply import PAUSE_SECONDS, EarlyApplyQueue, EarlyView
from journal.adjudication.state_machine import Frontier, Subscriber
from journal.channel import Body, Channel, Endpoint, Kind, Reply, Result
from journal.configuration import Peer
from journal.errors import NodeFatal
from journal.event import NO_PROVENANCE, Event, Write, decode_writes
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


class EventsUnavailable(NodeFatal):
    """The journal cannot continue this node's data: it has removed the next events, or has another history."""


def _removed(position: int) -> EventsUnavailable:
    return EventsUnavailable(f"no journal member has position {position} any more; this node needs a newer copy")


def _batches(events: list[Event]) -> list[list[Event]]:
    """Divide events as a subscriber expects them: small events together, and each part of a large one alone."""
    return [[*run] for _, run in groupby(events, lambda each: (each.part or each.more) and (each.position, each.part))]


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
        self._waiters: list[tuple[int, float, Reached]] = []
        self._stalled: tuple[object, int] = None, 0  # (a place in the journal, ticks spent there)
        # For each running `events`: its interest, and the latest batches, each with the position before it.
        self._recent: dict[object, tuple[Interest, deque[tuple[int, list[Event]]]]] = {}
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
        self._subscriber, self._has_rows, self.relays.address = subscriber, has_rows, address
        self.interest = self._needed()
        self.frontier, self._is_unchecked = Frontier(after, commit_ts or 0), commit_ts is None
        self._links.wanted = lambda: self.frontier.position + 1
        if early is not None:
            lifetime = self._lifetime
            first = partial(lifetime.in_background, is_first=True)
            self._ahead = EarlyApplyQueue(early, None, lifetime.soon, first, lifetime.later, self._fetch)
        self.resume()

    @property
    def channel(self) -> Channel | None:
        """Return the channel to the current member, if that is ready and known to have the subscriber's history.

        In another history, a snapshot of this node would pass the conflict check and a barrier without meaning.
        """
        channel = self._links.channel
        return channel if self._links.is_ready and (channel is self._checked or self._subscriber is None) else None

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
        if self._observer is not None:
            return EVERYTHING
        return reduce(Interest.__or__, [interest for interest, _ in self._recent.values()], self._wanted)

    def _widen(self) -> None:
        needed = self._needed()
        if self._subscriber is not None and needed | self.interest != self.interest:
            self.interest, self._wide_ticks = needed, 0
            self._resume_later(0)  # not now, because the subscriber may be in the middle of a batch

    def _narrow(self) -> None:
        self._wide_ticks += 1
        if self._wide_ticks >= NARROW_TICKS and self._live is not None:
            self._wide_ticks = 0
            if (needed := self._needed()) != self.interest:
                self.interest = needed
                self._read(self._live)

    # ---- catching up ------------------------------------------------------------------------------------------------

    def resume(self) -> None:
        """Continue at the current member, after checking that it has the same history."""
        self._next_round()
        channel = self._links.channel
        if self._subscriber is not None and channel is not None:
            position = self.frontier.position + bool(self._part)
            self._request(channel, messages.COMMIT_TS, position, self._on_commit_ts)

    def _next_round(self) -> None:
        self._round += 1
        self._live, self._is_fetching, self._early, self._awaited = None, False, [], 0

    def _request(
        self, channel: Channel, kind: Kind[Body, Result], body: Body, done: Callable[[Channel, Result], None]
    ) -> None:
        began = self._round

        def replied(reply: Result | None) -> None:
            if began == self._round and self._lifetime.running:
                if reply is None:
                    self._resume_later()
                else:
                    try:
                        done(channel, reply)
                    except Exception as error:
                        self._lifetime.fail(error)

        channel.request(kind, body, replied)

    def _resume_later(self, seconds: float = _RETRY_SECONDS) -> None:
        self._next_round()
        began = self._round
        self._lifetime.later(seconds, lambda: self.resume() if began == self._round else None)

    def _on_commit_ts(self, channel: Channel, commit_ts: int) -> None:
        if commit_ts == messages.REMOVED:
            self._links.refresh()
            self._resume_later()
            return
        if self._is_unchecked and commit_ts != messages.ABSENT:
            self.frontier, self._is_unchecked = Frontier(self.frontier.position, commit_ts), False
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
        self._next_round()
        relay = "" if self.relays.relay is None else self.relays.relay.name
        request = Read(
            self.frontier.position + 1, self._part, self._has_rows, True, self.interest, self.relays.address, relay
        )
        self._request(channel, messages.READ, request, self._on_page)

    def _on_page(self, channel: Channel, page: Page) -> None:
        began = self._round
        if page.first_position > self.frontier.position + 1:
            self._on_commit_ts(channel, messages.REMOVED)
            return
        for events in _batches(decode_events(page.events)):
            if began == self._round:
                self._take(events)
        if began != self._round:
            return
        if page.is_last:
            self._live = channel
            self._fetch()
            self._take_turns()
        else:
            self._read(channel)

    def on_status(self, status: Status) -> None:
        """Take note of the current member's frontier and closed timestamp."""
        self.expect(self._links.channel, status.position, status.closed_us)
        if self._subscriber is not None and self._live is None and self._links.is_removed(self.frontier.position + 1):
            self._lifetime.fail(_removed(self.frontier.position + 1))

    def _on_relayed_status(self, channel: Channel, message: RelayedStatus, reply: Reply) -> None:
        member = self._links.channel
        if member is not None and member.name == message.member and channel in (member, self.relays.relay):
            self.relays.forward_status(message)
            # The member delays large transactions only for the receivers that it hears from, so these keep asking.
            is_busy = self._fragments or (self._ahead is not None and self._ahead.is_full)
            if channel is not member and not is_busy:
                self._links.take_relayed(channel, message.status)

    def expect(self, channel: Channel | None, position: int, closed_us: int = 0) -> bool:
        """Check whether the subscriber has the position that a reply on `channel` named, and otherwise catch up."""
        if position <= self.frontier.position or self._subscriber is None:
            if closed_us > self.closed_us:
                self.closed_us = closed_us
            return True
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
        if len(self._early) <= EARLY_MAX:
            self._take_turns()
        elif self._live is None:
            del self._early[0]  # a delivery, which the page will most probably include
        else:
            self._leave_relay()

    def _take_turns(self) -> None:
        try:
            while self._live is not None and self._early and self._early[0][0] <= self.frontier.position:
                self._early.pop(0)[1]()
        except Exception as error:
            self._lifetime.fail(error)
        if self._early:
            self._miss(self._early[-1][0])

    def _miss(self, position: int) -> None:
        """Get the events up to a position that the member has reached: from the relay if there is one."""
        if self._live is None or not self._lifetime.running:
            return
        if self.relays.relay is None:
            self._read(self._live)
            return
        if not self._awaited:
            self._lifetime.later(RELAY_SECONDS, partial(self._check_relay, self._round, position))
        self._awaited = max(self._awaited, position)

    def _check_relay(self, began: int, position: int) -> None:
        if began == self._round:
            awaited, self._awaited = self._awaited, 0
            if self.frontier.position < position:
                self._leave_relay()
            elif self.frontier.position < awaited:
                self._miss(awaited)

    def _leave_relay(self) -> None:
        self.relays.detach()
        if self._live is not None and self._lifetime.running:
            self._read(self._live)

    # ---- delivering -------------------------------------------------------------------------------------------------

    def _on_delivery(self, channel: Channel, delivery: Delivery, reply: Reply) -> None:
        self.relays.forward(delivery)
        is_trusted = channel is self._checked or channel is self.relays.relay
        if is_trusted and delivery.share == self.interest.share and self._lifetime.running:
            self._in_turn(delivery.after, partial(self._take_delivery, delivery))

    def _take_delivery(self, delivery: Delivery) -> None:
        if delivery.after == self.frontier.position:  # otherwise a page has included it
            self._deliver(events_in(delivery.shares, self.interest))

    def _on_events(self, channel: Channel, events: list[Event], reply: Reply) -> None:
        if channel is self._live and events and self._lifetime.running:
            self._in_turn(events[0].position - 1, partial(self._take_events, channel, events))

    def _take_events(self, channel: Channel, events: list[Event]) -> None:
        if events[0].position != self.frontier.position + 1:
            self._read(channel)
        elif events[0].more:
            for event in events:
                self._take([event])
        else:
            self._deliver(events)

    def _on_publish(self, channel: Channel, message: Publish, reply: Reply) -> None:
        if channel is self._live and self._lifetime.running:
            self._in_turn(message.last.position - 1, partial(self._take_publish, channel, message))

    def _take_publish(self, channel: Channel, message: Publish) -> None:
        last = message.last
        staged, first = self._fragments.get(last.txid, 0), last.part - len(message.fragments)
        if last.position != self.frontier.position + 1 or self._ahead is None or staged < first:
            self._read(channel)
            return
        for packed in message.fragments[staged - first :]:
            self._stage_now(last.txid, decode_writes(packed))
        self._publish(last)

    def _stage_now(self, txid: int, writes: list[Write]) -> None:
        """Stage the next fragment of a committed transaction. Nothing else can be applied before it."""
        assert self._ahead is not None
        number = self._fragments.get(txid, 0)
        if number:
            self._ahead.finish(txid)
        self._fragments[txid] = number + 1
        self._ahead.add(txid, number, 0, writes)

    def _take(self, events: list[Event]) -> None:
        """Take the next small events, or the next part of a large one."""
        event = events[0]
        staged = self._fragments.get(event.txid, 0) if event.part or event.more else 0
        if staged and 0 < event.part < staged:
            return
        expected = self.frontier.position + 1
        if self.interest.ranges is not None and not (event.part or event.more):  # the share leaves events out
            expected = max(expected, event.position)
        if (event.position, event.part) != (expected, self._part):
            raise NodeFatal(f"received part {event.part} of position {event.position} after {self.frontier.position}")
        if event.more and not event.part:
            self._first = event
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
        assert self._subscriber is not None
        observer = self._observer  # one that the subscriber sets must not get a batch of the former interest
        self._subscriber(events)
        if observer is not None:
            observer(events)
        last = events[-1]
        if not last.more:
            if self._recent and not last.part:
                for _, recent in self._recent.values():
                    recent.append((self.frontier.position, events))
            self._advance(last)

    def _publish(self, last: Event) -> None:
        assert self._ahead is not None
        self._ahead.finish(last.txid)
        del self._fragments[last.txid]
        self._part = 0
        self._ahead.publish(last)
        self._advance(last)

    def _advance(self, last: Event) -> None:
        self.frontier = Frontier(last.position, last.commit_ts)
        if self._waiters:
            self._end_waits(lambda position, _: position <= last.position, is_reached=True)

    # ---- fragments --------------------------------------------------------------------------------------------------

    def restage(self) -> None:
        """Discard the rows of all undecided large transactions, and fetch them again."""
        if self._ahead is not None and self._fragments:
            if self._part and self._first is not None and self._first.txid in self._fragments:
                self._part = 0
            self._ahead.clear()
            self._fragments.clear()
            self.resume()

    def _fetch(self) -> None:
        if self._ahead is None or self._live is None or self._is_fetching:
            return
        self._is_fetching, began = True, self._round

        def again() -> None:
            if began == self._round:
                self._is_fetching = False
                self._fetch()

        if self._ahead.is_queue_full:
            self._is_fetching = False  # the queue calls again when it has room
        elif self._ahead.is_full:
            self._lifetime.later(PAUSE_SECONDS, again)
        else:
            self._request(self._live, messages.FRAGMENT, self._fragments, self._on_staged)

    def _on_staged(self, channel: Channel, news: Staged) -> None:
        self._in_turn(news.position, partial(self._take_staged, news))  # an earlier event may need the staged rows

    def _take_staged(self, news: Staged) -> None:
        assert self._ahead is not None
        for txid in news.ended:
            if self._fragments.pop(txid, None):
                self._ahead.drop(txid)
        if news.fragment is not None:
            txid, number, packed = news.fragment
            if number == self._fragments.get(txid, 0):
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
        place = self.frontier.position, self._part
        ticks = self._stalled[1] + 1 if self._waiters and place == self._stalled[0] else 0
        self._stalled = place, ticks
        now = float("inf") if ticks * TICK_SECONDS > STALLED_SECONDS_MAX else self._lifetime.loop.time()
        self._end_waits(lambda _, deadline: deadline <= now, is_reached=False)

    def stop(self) -> None:
        """End all waits, and stop relaying."""
        self.relays.close()
        self._end_waits(lambda position, deadline: True, is_reached=False)

    def _end_waits(self, is_due: Callable[[int, float], bool], *, is_reached: bool) -> None:
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if is_due(waiter[0], waiter[1]):
                self._lifetime.loop.call_soon(waiter[2], is_reached)
            else:
                self._waiters.append(waiter)

    # ---- past events ------------------------------------------------------------------------------------------------

    async def events(self, after: int, interest: Interest) -> AsyncIterator[list[Event]]:
        """Yield the events after a position. See `JournalClient.events`."""
        position, part, key = after + 1, 0, object()
        recent: deque[tuple[int, list[Event]]] = deque(maxlen=_RECENT_BATCHES_MAX)
        self._recent[key] = interest, recent
        self._widen()
        try:
            while self._subscriber is None or position <= self.frontier.position or self._part:
                if self._subscriber is not None and position > self.frontier.position:
                    await asyncio.sleep(_RETRY_SECONDS)  # until the subscriber has all of the large event
                    if not self._lifetime.running:
                        raise ConnectionError("this node is stopping")
                    continue
                while recent and recent[0][1][-1].position < position:
                    recent.popleft()
                is_last = False
                if recent and recent[0][0] < position:  # under load, pages alone might never catch up
                    found = [each for each in recent.popleft()[1] if each.position >= position]
                else:
                    page = await self._page(Read(position, part, has_rows=True, follows=False, interest=interest))
                    found, is_last = decode_events(page.events), page.is_last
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
            if (channel := self.channel and self._links.best(position)) is not None:
                with contextlib.suppress(ConnectionError):  # the member was lost, and the next attempt uses another
                    if is_retained(reply := await channel.call(kind, body)):
                        return reply
                self._links.refresh()
            await asyncio.sleep(_RETRY_SECONDS)
        raise ConnectionError(self._links.problems)
