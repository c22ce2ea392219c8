"""A client's channels to the journal's members, and its choice of the one that it uses.

The client keeps a channel open to every member but the witnesses, and asks each for its status. A change of members
therefore needs no connection setup, and requests that are open at the former member can still be answered there. A
client whose relay passes the current member's status on (`journal.remote.relays`) asks only every five seconds.

Among the members that are ready and have the events that the client needs, it prefers those of its own region, then
voters if there are several regions, then those that do not lead, then the first by name. The clients of a region thus
use the same member, and a storage node receives an event at the same time as the gateway that will ask for its rows. A
member's secondary process has the member's name, and prefers that member to all others.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from typing import NamedTuple

from journal.channel import Channel, Endpoint
from journal.configuration import Peer
from journal.remote.messages import STATUS, Status
from journal.runtime.lifecycle import Lifetime
from journal.trusted_time import Reading, timed_reading

TICK_SECONDS = 0.2
"""Interval at which the current member is asked for its status."""

SILENT_TICKS = 6
"""A member that has not answered for this many ticks is not ready. A pause of this process counts as one tick."""

RELAYED_TICKS = 2
"""For how many ticks a status from the relay replaces a request."""

_STANDBY_TICKS = 5
"""Interval at which all members are asked for their status, so that a successor is known in advance."""
_RELAYED_STANDBY_TICKS = 25
_RECONNECT_STEP_SECONDS = 0.05
_RECONNECT_SECONDS_MAX = 0.5


class _Rank(NamedTuple):
    """How little a member is preferred. The fields are compared in this order, and the lowest rank wins."""

    is_other_host: bool
    is_other_region: bool
    is_standby: bool
    is_leader: bool
    name: str


class Link:
    """The connection to one member.

    Attributes:
        channel, status: The open channel and the last status received on it, if any.
        problem: Why the member is not ready; empty before the first attempt has ended.
    """

    task: asyncio.Task[None]

    def __init__(self, peer: Peer) -> None:
        self.name = peer.name
        self.peer = peer
        self.channel: Channel | None = None
        self.status: Status | None = None
        self.problem = ""
        self.unanswered_ticks: int | None = None  # None while no request for the status is open.

    @property
    def is_ready(self) -> bool:
        """Check whether the member answers and is in contact with a quorum."""
        return (
            self.channel is not None
            and not self.channel.is_closed
            and self.status is not None
            and self.status.is_ready
            and (self.unanswered_ticks or 0) < SILENT_TICKS
        )


class Links:
    """The connections of one client to all members.

    Args:
        nearest: The name of a member on the client's host, which is preferred while it is ready.

    Attributes:
        channel: The channel to the current member. It may have been closed since.
        status: The last status of the current member.
        wanted: Returns the next position that the client needs, or None if it does not follow the journal.
        on_change: Called with the former channel and the new one.
        on_status: Called with each status of the current member.
        on_time: Called with the current member's trusted time whenever it has answered a request for its status.
        on_tick: Called every `TICK_SECONDS`.
        lost_ticks: For how many ticks no member has been ready.
    """

    def __init__(self, endpoint: Endpoint, lifetime: Lifetime, members: Sequence[Peer], nearest: str = "") -> None:
        self._endpoint = endpoint
        self._nearest = nearest
        self._lifetime = lifetime
        self._seeds = {peer.name: peer for peer in members}  # their addresses override the configuration's
        self._current: Link | None = None
        self._relay: Channel | None = None
        self._ticks = self._refreshed_tick = self._relayed_tick = 0
        self.all: dict[str, Link] = {}
        self.channel: Channel | None = None
        self.status: Status | None = None
        self.lost_ticks = 0
        self.wanted: Callable[[], int | None] = lambda: None
        self.on_change: Callable[[Channel | None, Channel], None] = lambda former, channel: None
        self.on_status: Callable[[Status], None] = lambda status: None
        self.on_time: Callable[[Reading], None] = lambda reading: None
        self.on_tick: Callable[[], None] = lambda: None

    def start(self) -> None:
        """Begin to connect to the members."""
        for peer in self._seeds.values():
            if not peer.witness:
                self._add(peer)
        self._lifetime.later(TICK_SECONDS, self._tick)

    def stop(self) -> None:
        """Close all channels."""
        for link in self.all.values():
            link.task.cancel()
            if link.channel is not None:
                link.channel.flush()
                link.channel.close()

    @property
    def is_ready(self) -> bool:
        """Check whether the current member answers and is in contact with a quorum."""
        return self._current is not None and self._current.channel is self.channel and self._current.is_ready

    @property
    def relay(self) -> Channel | None:
        """Return the channel to the relay if that keeps passing on the current member's status, otherwise None."""
        relay = self._relay
        return None if relay is None or relay.is_closed or self._ticks - self._relayed_tick > RELAYED_TICKS else relay

    @property
    def problems(self) -> str:
        """Return a description of why no member can be used, for error messages."""
        details = "; ".join(f"{name}: {link.problem or 'no answer'}" for name, link in self.all.items())
        return f"no journal member with a quorum can be reached ({details})"

    def best(self, position: int | None) -> Channel | None:
        """Return the channel to the preferred ready member whose event log begins at or before `position`."""
        own = self._endpoint
        ranked: list[tuple[_Rank, Channel]] = []
        for link in self.all.values():
            channel, status = link.channel, link.status
            if link.is_ready and channel and status and (position is None or status.first_position <= position):
                is_leader = status.leader == link.name
                rank = _Rank(
                    link.name != self._nearest, channel.region != own.region, status.is_standby, is_leader, link.name
                )
                ranked.append((rank, channel))
        if not ranked:
            return None
        _, preferred = min(ranked)  # Names differ, so channels are never compared.
        return preferred

    def is_removed(self, position: int) -> bool:
        """Check whether members are ready, and none that can be reached has `position` any more."""
        # A member without a status counts only once an attempt has failed. Until then it may have the position.
        return self.is_ready and all(
            link.status.first_position > position if link.status else link.problem for link in self.all.values()
        )

    def refresh(self) -> None:
        """Ask all members for their status now, because a request is waiting for one that is ready."""
        for link in self.all.values():
            self._ask(link)

    def take_relayed(self, relay: Channel, status: Status) -> None:
        """Adopt a status of the current member that came from a relay, unless a later one has arrived first."""
        link = self._current
        if link is None or link.status is None:
            return
        if (link.status.position, link.status.closed_us) <= (status.position, status.closed_us):
            self._relay, self._relayed_tick = relay, self._ticks
            self._take(link, status)

    def _add(self, peer: Peer) -> None:
        link = self.all[peer.name] = Link(peer)
        link.task = self._lifetime.spawn(self._keep_connected(link))

    async def _keep_connected(self, link: Link) -> None:
        """Connect to a member again and again, until the link is canceled."""
        for attempt in count():
            try:
                channel = await self._endpoint.connect(link.peer, is_standing=True)
            except OSError as error:
                link.problem = str(error) or type(error).__name__
            else:
                await self._use(link, channel)

                # Another member takes over immediately. The last statuses may be a second old, so all are asked again.
                link.channel, link.status, link.problem = None, None, "the connection was lost"
                self._choose()
                self.refresh()
            await asyncio.sleep(min(_RECONNECT_STEP_SECONDS * (attempt + 1), _RECONNECT_SECONDS_MAX))

    async def _use(self, link: Link, channel: Channel) -> None:
        """Make `channel` the link's channel until it closes. Cancellation closes it."""
        closed = asyncio.Event()
        channel.on_closed.append(lambda _: closed.set())
        link.channel, link.unanswered_ticks = channel, None
        try:
            self._ask(link)
            await closed.wait()
        finally:
            channel.close()

    def _ask(self, link: Link) -> None:
        """Ask a member for its status, unless a request is open. `_tick` counts how long that takes."""
        if link.channel is not None and link.unanswered_ticks is None:
            link.unanswered_ticks = 0
            asked_at = self._endpoint.environment.clock.monotonic()
            link.channel.request(STATUS, 0, partial(self._on_status, link, asked_at))

    def _on_status(self, link: Link, asked_at: float, status: Status | None) -> None:
        """Handle the reply to `_ask`, which is None if the request was lost."""
        link.unanswered_ticks = None
        self._take(link, status)

        # Only a direct reply gives a clock reading, because its round trip bounds the error.
        if status is not None and status.trusted_us and link.channel is self.channel:
            now = self._endpoint.environment.clock.monotonic()
            self.on_time(timed_reading(status.trusted_us, status.trusted_us, asked_at, now))

    def _take(self, link: Link, status: Status | None) -> None:
        """Record a member's status, and choose the current member again."""
        link.status = status
        if status is None or not self._lifetime.running:
            link.problem = "it does not answer"
            return
        if status.is_stopping:
            link.problem = "it is stopping"
        elif not status.is_ready:
            link.problem = "it has no quorum"
        else:
            link.problem = ""

        self._choose()
        if link.channel is self.channel:
            self.status = status
            self.on_status(status)

        # Members may disagree about the membership, so the others are believed only while the current one is not ready.
        if link.channel is self.channel or not self.is_ready:
            self._learn(link, status)

    def _learn(self, source: Link, status: Status) -> None:
        """Adopt a member's list of members. Only a member with a quorum can tell that one has been removed."""
        peers = {peer.name: self._seeds.get(peer.name, peer) for peer, _ in status.members if not peer.witness}
        for name, peer in peers.items():
            if name not in self.all:
                self._add(peer)
            self.all[name].peer = peer

        # The source stays even if it does not list itself, because its channel is in use.
        if status.is_ready:
            removed = [name for name in self.all if name not in peers and name != source.name]
            for name in removed:
                self.all.pop(name).task.cancel()

    def _choose(self) -> None:
        """Make the preferred ready member the current one. If none is ready, the current one stays."""
        # If no member has the wanted position, any will do, so that the receiver can find that out and stop.
        channel = self.best(self.wanted()) or self.best(None)
        if channel is None or channel is self.channel:
            return

        # A member that is stopping, or merely less preferred, still answers the requests that it has.
        former, left = self.channel, self._current
        has_failed = not self.is_ready and not (left and left.status and left.status.is_stopping)
        self.channel, self._current, self.lost_ticks = channel, self.all[channel.name], 0
        self.status = self._current.status
        if former is not None and has_failed:
            former.close()  # its open requests are repeated at the new member
        self.on_change(former, channel)

    def _tick(self) -> None:
        """Count the silence of the members, and ask for the statuses that are due."""
        self._lifetime.later(TICK_SECONDS, self._tick)
        self._ticks += 1

        # Silence is counted in ticks, not in seconds, so that a pause of this process is not blamed on the members.
        for link in self.all.values():
            if link.unanswered_ticks is not None:
                link.unanswered_ticks += 1
                if link.unanswered_ticks >= SILENT_TICKS:
                    link.problem = "it does not answer"
        self._choose()
        self.lost_ticks = 0 if self.is_ready else self.lost_ticks + 1

        # All members are asked now and then, or in every tick while none is ready. The current one is asked in every
        # tick, unless a relay passes its status on.
        standby_ticks = _STANDBY_TICKS if self.relay is None else _RELAYED_STANDBY_TICKS
        if self.lost_ticks or self._ticks - self._refreshed_tick >= standby_ticks:
            self._refreshed_tick = self._ticks
            self.refresh()
        elif self._current is not None and self.relay is None:
            self._ask(self._current)
        self.on_tick()
