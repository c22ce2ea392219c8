"""Sends a gateway's reads to the replicas of their ranges, and to others if those are slow, gone or refuse.

    own region, in turn ──overdue, refused or closed──▶ next replica ──▶ other regions ──timeout──▶ 57P03

A request stays open at every replica that it was sent to, and the first answer counts. A replica that is overdue counts
as *slow* for a second, and is asked last in its region. A request goes on to a slow replica only after ten times the
usual wait, so an overloaded cluster, in which all are slow, does not get each request twice.

A request's age is counted in ticks of one shared timer. That costs the hot path nothing, and a pause of this process is
not taken for silence of the others.

Hot path: `Router.send` and `Router._take`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from journal.channel import Channel, Endpoint, Kind
from journal.configuration import Peer
from storage import waiting
from storage.ranges.range_map import KeyRange, RangeMap, RangeReplica, StorageNodeRecord
from storage.ranges.read_requests import BEHIND, BUSY, GET, PIECE, TOO_OLD

TICK_SECONDS = 0.025

PATIENCE_SECONDS = 0.05
"""How long a request waits for one replica before it asks the next, in addition to two of its round trips."""

LONG_PATIENCE_SECONDS = 0.2
"""The same for anything but `GET`, because such a request may be queued behind others of a few milliseconds each."""

SLOW_PATIENCE_FACTOR = 10
SLOW_SECONDS = 1.0

RETRY_TICKS = 4
"""The ticks after which a replica that has refused is asked again, or one that was unreachable is dialed again."""

logger = logging.getLogger(__name__)


class Link:
    """The connection to one storage node.

    Attributes:
        round_trip_seconds: The smoothed time that the node takes to answer, including its queue and the network.
        slow_until: The event loop's time until which the node is asked last, or 0.
        failure: Why there is no channel.
    """

    def __init__(self, record: StorageNodeRecord, *, is_near: bool) -> None:
        self.peer = Peer(record.name, record.host, record.port)
        self.is_near = is_near
        self.channel: Channel | None = None
        self.connecting: asyncio.Task[None] | None = None
        self.round_trip_seconds = 0.0
        self.slow_until = 0.0
        self.failure = ""


class Request(waiting.Pending):
    """One read. When it is done without an error, `result` is the reply.

    Args:
        key: The key by which the request is routed.
        is_below: Whether it is for the keys just below `key`.
        turn: Selects one of several equally good replicas.
    """

    __slots__ = ("age", "asked", "asked_age", "body", "is_below", "key", "kind", "refusals", "result", "turn")

    result: Any

    def __init__(self, kind: Kind[Any, Any], body: object, key: bytes, turn: int, *, is_below: bool = False) -> None:
        super().__init__()
        self.kind = kind
        self.body = body
        self.key = key
        self.is_below = is_below
        self.turn = turn
        self.age = self.asked_age = 0  # ticks so far, and when it was last sent
        self.asked: dict[Link, tuple[Channel, int]] = {}  # where it is open, in the order of asking
        self.refusals: dict[Link, tuple[str, int]] = {}  # the last refusal of each replica, and the age at that time


class Router:
    """A gateway's connections to the storage nodes, and its open requests.

    Attributes:
        links: By the name of the storage node.
        requests_count, repeats_count, failures_count: How many reads were sent, sent again or to a further replica,
            and failed.
        load_range_map: Returns the newest range map in a forked worker, which has no feed.
    """

    def __init__(self, endpoint: Endpoint, timeout_seconds: float) -> None:
        self.range_map = RangeMap()
        self.links: dict[str, Link] = {}
        self.load_range_map: Callable[[], RangeMap] | None = None
        self.requests_count = self.repeats_count = self.failures_count = 0
        self.loop = asyncio.get_running_loop()
        self._endpoint = endpoint
        self._timeout_seconds = timeout_seconds
        self._near: dict[bytes, list[Link]] = {}  # by a range's lowest key: its serving replicas in this region
        self._open: dict[Request, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._is_closed = self.is_pinned = False

    def pin(self, range_map: RangeMap) -> None:
        """Route by this range map from now on, whatever the journal's says."""
        self.use(range_map)
        self.is_pinned = True

    def use(self, range_map: RangeMap) -> None:
        """Route by a new range map, unless one is pinned. Open requests notice it at the next tick."""
        if self.is_pinned:
            return
        self.range_map, self._near, before, self.links = range_map, {}, self.links, {}
        for name, record in range_map.nodes.items():
            link = Link(record, is_near=record.region == self._endpoint.region)
            if name in before and (before[name].peer, before[name].is_near) == (link.peer, link.is_near):
                link = before.pop(name)
            self.links[name] = link
        for link in before.values():
            _disconnect(link)

    def replicas(self, key_range: KeyRange) -> list[Link]:
        """Return the serving replicas of a range."""
        links = self.links
        return [links[each.node] for each in key_range.replicas if each.state == "serving" and each.node in links]

    @property
    def unreadable_count(self) -> int:
        """Count the ranges that have no serving replica to which a channel is open."""
        connected = {
            RangeReplica(name, "serving", leaves)
            for name, link in self.links.items()
            if link.channel
            for leaves in (False, True)
        }
        return sum(count for replicas, count in self.range_map.placements().items() if connected.isdisjoint(replicas))

    def close(self) -> None:
        """Close the connections, and fail the open requests and any later ones."""
        self._is_closed = True
        for link in self.links.values():
            _disconnect(link)
        for request in [*self._open]:
            self._advance(request)

    # ── requests ───────────────────────────────────────────────────────────────────────────────────────────────────

    def send(self, request: Request) -> Request:
        """Send a request and return it. It is finished from the event loop, within the timeout."""
        self._open[request] = None
        self.requests_count += 1
        if self._timer is None:
            self._timer = self.loop.call_later(TICK_SECONDS, self._tick)
        if self.range_map.ranges and not request.is_below:
            key_range = self.range_map.find(request.key)
            near = self._near.get(key_range.low)
            if near is None:
                near = self._near[key_range.low] = [link for link in self.replicas(key_range) if link.is_near]
            if near:
                link = near[request.turn % len(near)]
                if link.channel is not None and not link.slow_until:
                    self._ask(request, link, link.channel)
                    return request
        self._ask_next(request)
        return request

    def _ask(self, request: Request, link: Link, channel: Channel) -> None:
        number = channel.request(request.kind, request.body, partial(self._take, request, link))
        request.asked[link] = channel, number
        request.asked_age = request.age

    def _take(self, request: Request, link: Link, reply: Any) -> None:
        if type(reply) is int:
            self._ask_piece(request, link, reply, bytearray())
            return
        del request.asked[link]
        if reply is not None and type(reply) is not str:
            request.result = reply
            self._finish(request, None)
            return
        if reply in (BEHIND, BUSY):
            link.slow_until = self.loop.time() + SLOW_SECONDS
        request.refusals[link] = reply or "closed the connection", request.age
        self._advance(request)

    def _ask_piece(self, request: Request, link: Link, large: int, received: bytearray) -> None:
        def take(piece: bytes | None) -> None:
            if piece:
                received.extend(piece)
                request.age = request.asked_age = 0  # the timeout and the patience apply to each piece
                request.refusals.clear()
                self._ask_piece(request, link, large, received)
            else:
                reply = None if piece is None else request.kind.decode_reply(received)
                self._take(request, link, reply)

        channel = request.asked[link][0]
        request.asked[link] = channel, channel.request(PIECE, (large, len(received)), take)

    def _finish(self, request: Request, error: waiting.ReadFailed | None) -> None:
        del self._open[request]
        self.failures_count += error is not None
        for channel, number in request.asked.values():
            channel.forget(number)
        request.finish(error)

    def _range_of(self, request: Request) -> KeyRange | None:
        if not self.range_map.ranges:
            return None
        if request.is_below:
            return self.range_map.find_below(request.key)
        return self.range_map.find(request.key)

    def _tick(self) -> None:
        self._timer = None
        if self.load_range_map is not None and any(
            request.age % RETRY_TICKS == 1 and (request.refusals or request.age > RETRY_TICKS) for request in self._open
        ):
            self.use(self.load_range_map())
        for request in [*self._open]:
            if not request.is_done:
                request.age += 1
                if request.age > 1:  # the first tick may have come immediately
                    self._advance(request)
        if self._open and self._timer is None:
            self._timer = self.loop.call_later(TICK_SECONDS, self._tick)

    def _advance(self, request: Request) -> None:
        """Fail a request that has no answer yet, or send it to another replica if that is due."""
        if request.is_done:
            return
        key_range = self._range_of(request)
        replicas = [] if key_range is None else self.replicas(key_range)
        if self._is_closed:
            self._finish(request, waiting.ReadFailed("the gateway is shutting down", sqlstate="57P01"))
        elif replicas and all(request.refusals.get(link, ("", 0))[0] == TOO_OLD for link in replicas):
            self._finish(request, waiting.ReadFailed("snapshot too old", sqlstate="72000", hint=_TOO_OLD_HINT))
        elif request.age * TICK_SECONDS > self._timeout_seconds:
            self._finish(request, self._timeout_error(request, key_range))
        else:
            self._ask_next(request)

    def _ask_next(self, request: Request) -> None:
        key_range = self._range_of(request)
        if key_range is None or self._is_closed:
            return
        now, age = self.loop.time(), request.age
        waited_seconds, patience_seconds = (age - request.asked_age - 1) * TICK_SECONDS, 0.0
        if request.asked:
            last = next(reversed(request.asked))
            patience_seconds = PATIENCE_SECONDS if request.kind is GET else LONG_PATIENCE_SECONDS
            patience_seconds += 2 * last.round_trip_seconds
            if waited_seconds < patience_seconds:
                return
            last.slow_until = now + SLOW_SECONDS
        replicas = self.replicas(key_range)
        ready = []
        for link in replicas:
            if link.slow_until < now:
                link.slow_until = 0.0
            refusal = request.refusals.get(link)
            if link not in request.asked and (refusal is None or age - refusal[1] >= RETRY_TICKS):
                if link.channel is not None:
                    ready.append(link)
                elif link.is_near or age or not any(each.is_near for each in replicas):
                    self.connect(link)
        if not ready:
            return
        start = request.turn % len(ready)
        # Among slow replicas, only the first choice stays in the region: its nodes may merely be busy.
        link = min(
            ready[start:] + ready[:start],
            key=lambda each: (bool(request.asked and each.slow_until), not each.is_near, bool(each.slow_until)),
        )
        if not (request.asked and link.slow_until and waited_seconds < patience_seconds * SLOW_PATIENCE_FACTOR):
            assert link.channel is not None
            self.repeats_count += bool(request.asked or request.refusals)
            self._ask(request, link, link.channel)

    def _timeout_error(self, request: Request, key_range: KeyRange | None) -> waiting.ReadFailed:
        if key_range is None:
            return waiting.ReadFailed(
                "cannot read tables, because no storage node has joined the cluster",
                hint='Start a node with roles = ["storage"].',
            )
        reasons = []
        for replica in key_range.replicas:
            link = self.links.get(replica.node)
            if link is None or replica.state != "serving":
                reason = "is still building its replica"
            elif link.channel is None:
                reason = f"is unreachable ({link.failure or 'no reply'})"
            else:
                reason = request.refusals.get(link, ("has not replied", 0))[0]
            reasons.append(f"{replica.node} {reason}")
        return waiting.ReadFailed(
            f"no storage node has answered for the range {key_range.name} within "
            f"{self._timeout_seconds:g} s: {'; '.join(reasons) or 'the range has no replica'}",
            hint="Retry the transaction. sys.ranges and `boreal status` show the state of the replicas.",
        )

    # ── connections ────────────────────────────────────────────────────────────────────────────────────────────────

    def connect(self, link: Link) -> None:
        """Start connecting to a storage node, unless that is done or under way."""
        if link.channel is None and link.connecting is None:
            link.connecting = self.loop.create_task(self._connect(link))

    async def _connect(self, link: Link) -> None:
        try:
            link.channel = await self._endpoint.connect(link.peer)
        except OSError as error:
            failure = str(error) or "timed out"
            if failure != link.failure:
                logger.info("cannot connect to the storage node %s: %s", link.peer.name, failure)
            link.failure = failure
            await asyncio.sleep(RETRY_TICKS * TICK_SECONDS)
        else:
            link.failure = ""
            link.channel.on_closed.append(partial(_forget_channel, link))
            for request in [request for request in self._open if not request.asked]:
                self._ask_next(request)
        finally:
            link.connecting = None

    # ── forked workers ─────────────────────────────────────────────────────────────────────────────────────────────

    def for_worker(self) -> Router:
        """Create a router for this forked worker, with an event loop of its own that runs while the worker waits.

        A storage node closes the channel of a worker that does not read for some seconds. The worker then reconnects.
        """
        old = self._endpoint
        endpoint = Endpoint(old.environment, old.cluster, old.name, old.region, None, old.client_tls)

        async def create() -> Router:
            return Router(endpoint, self._timeout_seconds)

        router = asyncio.SelectorEventLoop().run_until_complete(create())
        (router.pin if self.is_pinned else router.use)(self.range_map)
        return router

    def block(self, pending: waiting.Pending) -> None:
        """Run a forked worker's event loop until `pending` is done."""
        if isinstance(pending, Request) and pending not in self._open:  # a scan has sent it before the fork
            pending.asked, pending.refusals = {}, {}
            self.send(pending)
        pending.callbacks.append(self.loop.stop)
        self.loop.run_forever()
        self.flush()

    def flush(self) -> None:
        """Send the queued requests now. In a forked worker they would stay queued until it next waits."""
        for link in self.links.values():
            if link.channel is not None:
                link.channel.flush()


_TOO_OLD_HINT = "The storage nodes have removed row versions that the snapshot needs. Read at a later time."


def _forget_channel(link: Link, channel: Channel) -> None:
    if link.channel is channel:
        link.channel = None


def _disconnect(link: Link) -> None:
    if link.connecting is not None:
        link.connecting.cancel()
    if link.channel is not None:
        link.channel.close()
