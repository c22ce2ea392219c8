"""Relays: receivers that pass each batch on to others, so that the member sends it only a bounded number of times.

    member ──▶ g1 ──▶ g3 ──▶ g7          one tree for each region and each kind of interest
        │       └───▶ g4                 at most `FANOUT` receivers below the member, and below each relay
        └────▶ s1 ──▶ s3

The member alone knows the trees (`RelayTrees`), and divides the events (`journal.remote.shares`). A `Delivery` carries
the route and the shares of a whole subtree. A relay (`RelayLinks`) therefore decodes no event and keeps nothing but its
connections, and it can lose or delay a batch, but not change one.

A receiver starts directly below the member, and is moved only after it has connected to its relay. Its proposals, and
the messages about large transactions, still use its own channel to the member. The member's replies name its frontier,
so the receiver notices a relay that is late, and returns to the member (`journal.remote.receiver`). So does everything
below that relay.

The status that the top of a subtree asks for is passed down along the same routes. While a receiver receives it, it
rarely asks the members for theirs (`journal.remote.links`), and sends its barriers to its relay, which combines them
with its own (`journal.remote.client`).

Hot path: `deliver` runs once per batch for each receiver. Measured by tests/journal/remote/bench_feed.py.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from itertools import chain, islice

import msgspec
from msgspec import Raw

from journal.channel import Channel, Endpoint, Reply, encode
from journal.configuration import Peer
from journal.invariants import Check, checked_by
from journal.remote.messages import (
    ADOPT,
    ATTACH,
    BARRIER,
    DELIVERY,
    RELAYED_STATUS,
    Confirmed,
    Delivery,
    RelayedStatus,
    Route,
    Status,
)
from journal.remote.shares import COMMON, Divider, HotKeys, Interest
from journal.runtime.lifecycle import Lifetime

FANOUT = 8
"""How many receivers of one tree the member feeds itself, and how many each relay does."""

UNSENT_BYTES_MAX = 8 << 20
"""A receiver with this much unsent data receives no more events until it asks for them."""

DIRECT_SECONDS = 10.0
"""For this long after a relay was late or unreachable, it and the receiver that said so get no new place."""

RESPONSIVE_SECONDS = 0.75
"""A receiver asks for the member's status several times within this period, unless it is stalled or has a relay."""

BARRIER_SECONDS_MAX = 0.25
"""How long a relay may take to confirm a barrier. This includes the member's round trip to the leader's region."""

_ATTACH_SECONDS_MAX = 1.0

_decode_routes = msgspec.msgpack.Decoder(list[Route]).decode

logger = logging.getLogger(__name__)


def deliver(channel: Channel, route: Route, after: int, shares: dict[int, Raw]) -> bool:
    """Send a receiver the shares of its subtree. Return False instead if it does not read its messages."""
    if channel.unsent_bytes > UNSENT_BYTES_MAX:
        return False
    wanted = {share: shares[share] for share in shares.keys() & route.shares}
    channel.send(DELIVERY, Delivery(after, route.share, wanted, route.below))
    return True


class _Place:
    """A receiver in its tree.

    Attributes:
        address: Where others reach it, or None if it neither is nor uses a relay.
        relay: The receiver below which it is, or to which it is still connecting.
        direct_until: The event loop time until which it is not moved, and no receiver is moved below it.
    """

    def __init__(self, channel: Channel, interest: Interest, address: Peer | None) -> None:
        self.channel = channel
        self.interest = interest
        self.address = address
        # Receivers with similar shares relay for each other.
        self.tree = channel.region, interest.ranges is None, interest.has_values
        self.relay: _Place | None = None
        self.below: list[_Place] = []
        self.heard_at = self.direct_until = 0.0


class RelayTrees:
    """The receivers of one member that accept deliveries, and the way on which each receives them.

    Attributes:
        places: The receivers. One that reads pages again keeps its place, so that those below it notice nothing.
        direct: Those of them that the member feeds itself.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._hot = HotKeys()
        self._plan: tuple[Divider, list[tuple[Channel, Route]]] | None = None  # None after any change of the trees
        self._divider = Divider({}, self._hot)
        self.places: dict[Channel, _Place] = {}
        self.direct: dict[_Place, None] = {}  # a set that keeps its order

    def _check_trees(self, *arguments: object) -> Check:
        yield
        assert all(self.places.get(place.channel) is place for place in self.direct), "a removed receiver is not fed"
        for place in self.places.values():
            assert len(place.below) <= FANOUT
            assert all(each.relay is place for each in place.below), "a receiver is below one relay"
            if place.relay is None:
                assert place in self.direct, "the member feeds a receiver that has no relay"
            else:
                assert self.places.get(place.relay.channel) is place.relay, "a relay is still a receiver"
                assert place in place.relay.below, "a relay's route has all its receivers"

    @checked_by(_check_trees)
    def add(self, channel: Channel, interest: Interest, address: Peer | None) -> None:
        """Include a receiver in the deliveries from the next batch on, or change its interest."""
        # Within its tree, a receiver keeps its place. Otherwise it starts directly below the member.
        new, known = _Place(channel, interest, address), self.places.get(channel)
        if known is not None and known.tree == new.tree:
            known.interest = interest
        else:
            self.remove(channel)
            self.places[channel], self.direct[new] = new, None
        self._plan = None

    @checked_by(_check_trees)
    def remove(self, channel: Channel) -> None:
        """Stop the deliveries to a receiver. The member feeds those below it until they have new places."""
        place = self.places.pop(channel, None)
        if place is not None:
            self._dissolve(place)
            del self.direct[place]

    @checked_by(_check_trees)
    def check_relay(self, channel: Channel, name: str) -> None:
        """Take a receiver back unless it still listens to its relay. `name` is that of the one that it uses, or ""."""
        place = self.places.get(channel)
        if place is None or place in self.direct:
            return

        # The member cannot tell which of the two is at fault, or who else is affected. So it takes back the relay's
        # whole subtree, and leaves both where they are for a while.
        relay = place.relay
        if relay is not None and relay.channel.name != name:
            logger.info("%s does not get the feed from %s in time", channel.name, relay.channel.name)
            place.direct_until = relay.direct_until = self._loop.time() + DIRECT_SECONDS
            self._dissolve(relay)

    def _dissolve(self, place: _Place) -> None:
        """Make the member feed a receiver and all that are below it."""
        for each in [*place.below]:  # Each removes itself from the list.
            self._dissolve(each)
        if place.relay is not None:
            place.relay.below.remove(place)
        place.relay, self.direct[place], self._plan = None, None, None

    def heard(self, channel: Channel) -> None:
        """Record that a receiver is responsive, and name a relay to it if the member feeds too many."""
        place = self.places.get(channel)
        if place is None:
            return
        place.heard_at = self._loop.time()

        # Only a receiver that feeds no other is moved, so no cycle can form.
        if place.relay is not None or place.below or not self._is_fit(place):
            return
        relay = self._vacancy(place)
        if relay is None:
            return

        # The place is reserved now, but the member feeds the receiver until it has connected (`_on_attached`).
        assert relay.address is not None
        assert relay is not place, "a receiver cannot feed itself"
        place.relay = relay
        relay.below.append(place)
        channel.request(ATTACH, relay.address, partial(self._on_attached, place, relay))

    def announce(self, channel: Channel, member: str, status: Status) -> None:
        """Send a status down a receiver's subtree, if it has one and the member feeds it."""
        place = self.places.get(channel)
        if place is not None and place.below and place in self.direct:
            _, routes = self.plan()
            route = dict(routes)[channel]
            channel.send(RELAYED_STATUS, RelayedStatus(member, status, route.below))

    def _is_fit(self, place: _Place) -> bool:
        """Check whether a receiver may be moved below a relay, or become one."""
        now = self._loop.time()

        # One that is below a relay rarely asks the member for anything, so its silence means nothing.
        is_stalled = place in self.direct and now > place.heard_at + RESPONSIVE_SECONDS
        return place.address is not None and place.direct_until <= now and not is_stalled

    def _vacancy(self, place: _Place) -> _Place | None:
        """Return the highest relay with room for a receiver, or None if the member is to feed it."""
        # The top level has `FANOUT` places. Existing relays have them first, and other responsive receivers the rest.
        roots = [each for each in self.direct if each.tree == place.tree and not each.relay]
        relays = [each for each in roots if each.below]
        others = (each for each in roots if not each.below and self._is_fit(each))
        level = [*islice(chain(relays, others), FANOUT)]

        # A receiver that has one of those places stays. For any other, the levels are searched from the top, which
        # keeps the tree shallow. A receiver that is still connecting cannot be a relay yet.
        while place not in level:
            level = [each for each in level if self._is_fit(each)]
            if not level:
                break
            emptiest = min(level, key=lambda each: len(each.below))
            if len(emptiest.below) < FANOUT:
                return emptiest
            level = [each for relay in level for each in relay.below if each not in self.direct]
        return None

    @checked_by(_check_trees)
    def _on_attached(self, place: _Place, relay: _Place, is_attached: bool | None) -> None:
        """Handle a receiver's reply to ATTACH: leave it to its relay, or cancel the move."""
        if place.relay is not relay or place not in self.direct:  # The trees have changed since the request.
            return
        if is_attached:
            del self.direct[place]
            self._plan = None
        elif not place.channel.is_closed:
            place.direct_until = relay.direct_until = self._loop.time() + DIRECT_SECONDS
            self._dissolve(place)

    def plan(self) -> tuple[Divider, list[tuple[Channel, Route]]]:
        """Return a divider for the interests of all receivers, and the routes of those that the member feeds.

        A receiver takes the absence of its share for the absence of writes, so the two must be used together.
        """
        if self._plan is None:
            interests = {each.interest.share: each.interest for each in self.places.values()}
            if interests.keys() != self._divider.interests.keys():  # Otherwise the divider keeps its cached fragments.
                self._divider = Divider(interests, self._hot)
            self._plan = self._divider, [(each.channel, self._route(each)) for each in self.direct]
        return self._plan

    def _route(self, place: _Place) -> Route:
        """Return the route of a receiver's subtree, without those that the member still feeds itself."""
        below, interest = [self._route(each) for each in place.below if each not in self.direct], place.interest
        own = {interest.share} if interest.ranges is None else {interest.share, COMMON}
        shares = own.union(*[each.shares for each in below])
        port = place.address.port if place.address else 0
        return Route(place.channel.name, port, interest.share, shares, Raw(encode(below)))


class RelayLinks:
    """A receiver's channels to its relay and to the receivers that it feeds.

    Args:
        on_lost: Called when the channel to the relay has ended.

    Attributes:
        relay: The channel to the last relay that the member has named. The member may feed this node itself again.
        address: Where other receivers reach this one, or None if it neither is nor uses a relay.
    """

    def __init__(self, endpoint: Endpoint, lifetime: Lifetime, on_lost: Callable[[], None]) -> None:
        self._endpoint = endpoint
        self._lifetime = lifetime
        self._on_lost = on_lost
        self._below: dict[tuple[str, int], Channel] = {}  # by name and port
        self._attaching: asyncio.Task[None] | None = None
        self._direct_until = 0.0  # the event loop time until which barriers go to the member
        self.relay: Channel | None = None
        self.address: Peer | None = None
        endpoint.serve(ATTACH, self._on_attach)
        endpoint.serve(ADOPT, self._on_adopt)

    def forward(self, delivery: Delivery) -> None:
        """Pass a delivery on immediately. A receiver that is gone or does not read must ask the member for it."""
        for route in _decode_routes(delivery.below):
            channel = self._below.get((route.name, route.port))
            if channel is not None and deliver(channel, route, delivery.after, delivery.shares):
                channel.flush()

    def forward_status(self, message: RelayedStatus) -> None:
        """Pass a status on."""
        for route in _decode_routes(message.below):
            channel = self._below.get((route.name, route.port))
            if channel is not None:
                channel.send(RELAYED_STATUS, RelayedStatus(message.member, message.status, route.below))

    def detach(self) -> None:
        """Stop listening to the relay."""
        # Clearing it first keeps `_on_closed` from reporting the relay as lost.
        channel, self.relay = self.relay, None
        if channel is not None:
            channel.close()

    def close(self) -> None:
        """Close all channels, so that the receivers below do not wait for this node."""
        if self._attaching is not None:
            self._attaching.cancel()
        self.detach()
        for channel in self._below.values():
            channel.close()

    def ask_barrier(self, relay: Channel, done: Callable[[Confirmed], None], ask_member: Callable[[], None]) -> None:
        """Pass the relay's confirmation of a barrier to `done`, or call `ask_member` if there is none in time."""
        loop = self._lifetime.loop

        # A relay that has just failed would probably delay this barrier too.
        if loop.time() < self._direct_until:
            ask_member()
            return

        def replied(reply: Confirmed | None) -> None:
            # Both the reply and the timer lead here, and the first cancels the other. A refusal may be the relay's own
            # problem, so only the member's counts.
            timer.cancel()
            relay.forget(number)
            if reply is not None and reply.refusal is None:
                done(reply)
            else:
                self._direct_until = loop.time() + DIRECT_SECONDS
                ask_member()

        number = relay.request(BARRIER, 0, replied)
        timer = loop.call_later(BARRIER_SECONDS_MAX, replied, None)
        relay.flush()

    def _on_adopt(self, channel: Channel, port: int, reply: Reply) -> None:
        """Accept a receiver below this relay. Its name and port are how routes refer to it."""
        if self._lifetime.running:
            self._below[channel.name, port] = channel
            channel.on_closed.append(self._on_closed)
        reply(self._lifetime.running)

    def _on_attach(self, member: Channel, relay: Peer, reply: Reply) -> None:
        """Connect to the relay that the member has named, unless another attempt is under way."""
        if self._lifetime.running and (self._attaching is None or self._attaching.done()):
            self._attaching = self._lifetime.spawn(self._attach(relay, reply))
        else:
            reply(False)

    async def _attach(self, relay: Peer, reply: Reply) -> None:
        """Connect to a relay, and tell the member whether it may stop feeding this node."""
        channel, is_adopted, port = None, False, self.address.port if self.address else 0
        try:
            async with asyncio.timeout(_ATTACH_SECONDS_MAX):
                channel = await self._endpoint.connect(relay)
                is_adopted = await channel.call(ADOPT, port) and not channel.is_closed
        except OSError as error:
            logger.info("could not connect to the relay %s: %r", relay.name, error)
        finally:
            # This also runs on cancellation, so that no channel stays open, and the member always gets its reply.
            if channel is not None and is_adopted:
                self.detach()
                self.relay = channel
                channel.on_closed.append(self._on_closed)
            elif channel is not None:
                channel.close()
            reply(is_adopted)

    def _on_closed(self, channel: Channel) -> None:
        """Handle the end of a channel to the relay, or to a receiver below this one."""
        if channel is self.relay:
            self._on_lost()
        else:
            self._below = {address: each for address, each in self._below.items() if each is not channel}
