"""Watches the direct link to each other host, and routes around a bad one through a third host.

    A ──────✗──────▶ B      A's pings get no answer, or slow ones
    A ──▶ C ──▶ B           C pings B on A's behalf. If that is much faster, A and its nodes connect through C.

C only copies bytes, and TLS still runs from A to B. Raft, the feeds and the locks therefore need to know nothing about
it. Asking others to ping is SWIM's way to tell a bad link from a bad host (Das et al., DSN 2002). Each host decides for
the connections that it opens.

Waits are counted in ticks and not in time, so that a pause of this host is not taken for a fault of the others.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections import deque
from dataclasses import dataclass, field
from functools import partial
from statistics import median

from deploy.control import machine
from deploy.control.fleet.dns_cache import DnsCache
from deploy.control.fleet.links import PING, REDIAL_SECONDS, Address, Links, Unavailable, peer_at
from deploy.control.fleet.state import Host, State
from deploy.control.fleet.tasks import Tasks
from deploy.control.service.clusters import SYSTEM, Cluster, cluster_of
from deploy.control.service.supervisor import Supervisor
from journal.channel import Channel, Kind

logger = logging.getLogger(__name__)

TICK_SECONDS = 0.25
PING_TICKS = 2
OVERDUE_TICKS = 3
"""A ping is overdue when it has taken longer than any healthy link between two regions does."""
LATE_TICKS = 5
RECENT_PINGS, POOR_COUNT = 8, 5
"""A link becomes poor when this many of its recent pings were overdue, and stays so until none is."""
RETURN_TICKS = 40
"""For how long a direct link must be good before it is used again. One that flaps is thus avoided."""
DETOUR_FACTOR = 2.0
"""A detour must be this many times as fast as the direct link."""
HELPERS_MAX = 3
"""How many hosts are asked to ping one that does not answer."""
DETOUR_TICKS_MAX = 12
"""A detour is given up when no ping has come back through it for this long."""
FORWARD_SECONDS = 10.0
"""For this long after another host has had it pinged, a host gets the connections that are forwarded to it."""

_PING_FOR_ME = Kind[str, bool]("ping for me")


@dataclass(eq=False)
class _Path:
    """The way to one host. Attributes that end in `tick` are values of `Routes._tick`, or infinite.

    Attributes:
        channel: This host's own direct connection, which carries only pings.
        pinged_tick: When the unanswered ping was sent.
        failed_tick: When the latest attempt to connect began, if it has failed.
        bad_tick: When the direct link was last found wanting.
        relayed_tick: When a ping last came back through another host, soon enough to be worth a detour.
        first_relayed_tick: When the first ping came back through another host, since the direct link became bad.
        faster_tick: Since when all such pings have been much faster than the direct link.
        late_tick: When the latest ping that has come back overdue was sent.
        helper: The host through which the detour runs, or "".
    """

    host: Host
    channel: Channel | None = None
    dialing: asyncio.Task[None] | None = None
    asking: asyncio.Task[None] | None = None
    pinged_tick: float = math.inf
    failed_tick: float = math.inf
    bad_tick: float = -math.inf
    relayed_tick: float = -math.inf
    first_relayed_tick: float = math.inf
    faster_tick: float = math.inf
    late_tick: float = -math.inf
    recent_ticks: deque[int] = field(default_factory=lambda: deque(maxlen=RECENT_PINGS))
    is_poor: bool = False
    helper: str = ""


def may_pass(source: Host, helper: Host, target: Host) -> bool:
    """Check whether the `region_sets` of both ends let their traffic pass through a third host."""
    regions = {source.region, helper.region, target.region}
    is_inside = helper.region in (source.region, target.region)
    return is_inside or all(any(map(regions.issubset, it.region_sets)) for it in (source, target) if it.region_sets)


class Routes:
    """The state of this host's links.

    Attributes:
        late: The hosts that have not answered for `LATE_TICKS`, directly or through another.
    """

    def __init__(self, state: State, links: Links, dns: DnsCache, tasks: Tasks, supervisor: Supervisor) -> None:
        self.late: set[str] = set()
        self._state = state
        self._links = links
        self._dns = dns
        self._tasks = tasks
        self._supervisor = supervisor
        self._paths: dict[str, _Path] = {}
        self._tick = 0
        self._published: object = None
        self._pinged_for_others_at: dict[str, float] = {}  # by host, on the monotonic clock
        links.serve(_PING_FOR_ME, self._ping_for_other)
        what = "check the links to the other hosts"
        tasks.repeat(what, self._check, TICK_SECONDS, rests_if=lambda: state.is_alone, watches_hosts=True)

    def is_impaired(self, name: str) -> bool:
        """Check whether a direct connection to a host would get no timely answer."""
        return name in self.late or (name in self._paths and bool(self._paths[name].helper))

    def forwarding_target(self, server_name: str) -> Host | None:
        """Return the other host to which a connection with this TLS server name must be forwarded, if any."""
        state, name = self._state, server_name
        if name not in state.hosts:
            placement = state.placements.get(cluster_of(server_name)) or state.placements.get(SYSTEM)
            nodes = placement.all_nodes if placement is not None else ()
            name = next((it.host for it in nodes if placement and f"{placement.journal}-{it.number}" == name), "")

        # The connection is not authenticated, so a host forwards nothing unless one of the fleet has needed it.
        is_wanted = machine.monotonic() < self._pinged_for_others_at.get(name, -math.inf) + FORWARD_SECONDS
        return self._links.locate(state.hosts[name]) if is_wanted and name in state.hosts else None

    def node_addresses(self, record: Cluster) -> dict[str, Address]:
        """Return where the nodes of a local node's journal are now, by their TLS server names."""
        hosts, placement = self._state.hosts, self._state.placements.get(record.placement)
        if placement is None or record.membership is None:
            return {}
        nodes = [node for node in placement.all_nodes if node.host in hosts]
        return {f"{placement.journal}-{node.number}": self._address_of(hosts[node.host]) for node in nodes}

    def _address_of(self, host: Host) -> Address:
        """Return a host's present IP address and port, or its name while DNS has never answered."""
        host = self._links.locate(host)
        return next(iter(self._dns.addresses_of(host.address)), host.address), host.port

    # ── the direct link ────────────────────────────────────────────────────────────────────────────────────────────

    async def _check(self) -> None:
        self._tick += 1
        self._follow_hosts()
        for path in self._paths.values():
            self._ping(path)
            self._judge(path)
        self._publish()

    def _follow_hosts(self) -> None:
        links = self._links
        hosts = {name: links.locate(host) for name, host in self._state.hosts.items() if name != links.name}

        # What is known of the way to a host does not apply to its next address.
        addresses = {(name, host.address, host.port) for name, host in hosts.items()}
        for name in [
            name for name, it in self._paths.items() if (name, it.host.address, it.host.port) not in addresses
        ]:
            path = self._paths.pop(name)
            self._pinged_for_others_at.pop(name, None)
            for each in (path.dialing, path.asking):
                if each is not None:
                    each.cancel()
            if path.channel is not None:
                path.channel.close()
        self._paths |= {name: _Path(host) for name, host in hosts.items() if name not in self._paths}

    def _ping(self, path: _Path) -> None:
        """Keep a direct connection, with at most one ping in flight."""
        if path.channel is None or path.channel.is_closed:
            # The dialer of `links` looks for a host that is down. A second one would only add to its log.
            is_heard = any(path.host.name in each.hears for each in self._links.present.values())
            if is_heard and (path.dialing is None or path.dialing.done()):
                path.dialing = self._tasks.spawn(self._dial(path))
        elif path.pinged_tick == math.inf and self._tick % PING_TICKS == 0:
            path.pinged_tick = self._tick
            path.channel.request(PING, True, partial(self._on_answer, path))

    async def _dial(self, path: _Path) -> None:
        began_tick = self._tick
        try:
            path.channel = await self._links.endpoint.connect(peer_at((path.host.address, path.host.port)))
        except OSError:
            path.failed_tick = began_tick
            await asyncio.sleep(REDIAL_SECONDS)
        else:
            path.pinged_tick = path.failed_tick = math.inf
            self._links.close_refused()  # The host may have been removed since the handshake.

    def _on_answer(self, path: _Path, answer: bool | None) -> None:
        """Note how long a ping has taken. An overdue one whose connection ends stays unanswered."""
        if answer is None:
            if self._waited_ticks(path) < OVERDUE_TICKS:  # The other host has closed it, so the link works.
                path.pinged_tick = math.inf
            return
        path.recent_ticks.append(self._waited_ticks(path))
        if path.recent_ticks[-1] >= OVERDUE_TICKS:
            path.late_tick = path.pinged_tick
        path.pinged_tick = math.inf

        overdue_count = sum(each >= OVERDUE_TICKS for each in path.recent_ticks)
        path.is_poor = overdue_count >= (1 if path.is_poor else POOR_COUNT)

    def _waited_ticks(self, path: _Path) -> int:
        return int(max(self._tick - path.pinged_tick, 0))

    def _direct_ticks(self, path: _Path) -> float:
        """Return the least that a round trip on the direct link takes at present, or 0 while that is no concern."""
        # A host that has just started answers others first, so only a later attempt shows that the link is at fault.
        if path.first_relayed_tick < path.failed_tick < math.inf:
            return math.inf
        waited_ticks = self._waited_ticks(path)
        return max(waited_ticks * (waited_ticks >= LATE_TICKS), median(path.recent_ticks) if path.is_poor else 0)

    # ── detours ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _judge(self, path: _Path) -> None:
        """Look for a detour while the direct link is bad, and end one that is of no more use."""
        is_bad = path.is_poor or path.failed_tick < math.inf or self._waited_ticks(path) >= OVERDUE_TICKS
        if is_bad:
            path.bad_tick = self._tick
        else:
            path.first_relayed_tick = path.faster_tick = math.inf

        is_healed = self._tick - path.bad_tick > RETURN_TICKS
        if path.helper and (is_healed or self._tick - path.relayed_tick > DETOUR_TICKS_MAX):
            logger.info("connections to host %s no longer pass through host %s", path.host.name, path.helper)
            path.helper = ""

        is_due = self._tick - path.relayed_tick >= 2 * PING_TICKS if path.helper else is_bad
        if is_due and (path.asking is None or path.asking.done()) and (helpers := self._helpers(path)):
            path.asking = self._tasks.spawn(self._ask(path, helpers))

    def _helpers(self, path: _Path) -> list[str]:
        """Return the hosts that may be able to forward connections, the most promising first."""
        links, hosts = self._links, self._state.hosts
        if links.name not in hosts:
            return []
        if path.helper and links.is_up(path.helper) and not self.is_impaired(path.helper):
            return [path.helper]

        # Rows are encrypted on their way, but an operator's `region_sets` still say where they may go.
        own = hosts[links.name]
        ends = {own.region, path.host.region}
        able = [
            other.host
            for name, other in self._paths.items()
            if other is not path and links.is_up(name) and not self.is_impaired(name)
            if path.host.name in links.present[name].hears and may_pass(own, other.host, path.host)
        ]

        # A fault between two regions needs a third one, and a fault within a region is best avoided within it.
        able.sort(key=lambda host: (host.region in ends) == (len(ends) > 1))
        return [host.name for host in able[:HELPERS_MAX]]

    async def _ask(self, path: _Path, helpers: list[str]) -> None:
        """Have other hosts ping one, and take the detour through the first that succeeds if that is better."""

        async def ask(helper: str) -> str:
            with contextlib.suppress(Unavailable, TimeoutError):
                async with asyncio.timeout(DETOUR_TICKS_MAX * TICK_SECONDS):
                    await self._links.call(helper, _PING_FOR_ME, path.host.name)
                    return helper
            return ""

        began_at, calls = machine.monotonic(), [asyncio.create_task(ask(each)) for each in helpers]
        try:
            for call in asyncio.as_completed(calls):
                if helper := await call:
                    self._on_relayed(path, helper, (machine.monotonic() - began_at) / TICK_SECONDS)
                    return
        finally:
            for each in calls:
                each.cancel()

    def _on_relayed(self, path: _Path, helper: str, detour_ticks: float) -> None:
        # A host that has only stalled answers both pings late, and then the detour is no faster.
        direct_ticks = self._direct_ticks(path)
        is_faster = DETOUR_FACTOR * detour_ticks < direct_ticks
        path.first_relayed_tick = min(path.first_relayed_tick, self._tick)
        path.faster_tick = min(path.faster_tick, self._tick) if is_faster else math.inf

        # When a whole region recovers, the detour looks faster than the direct link's past. Each change of route ends
        # connections, so a link that still answers is given up only if a later ping is slow too.
        is_answering = path.failed_tick == math.inf and self._waited_ticks(path) < LATE_TICKS
        if is_answering and not path.helper and path.late_tick < path.faster_tick:
            return

        # An existing detour also stays while the direct link is proving itself.
        if is_faster or (path.helper and not direct_ticks):
            if helper != path.helper:
                logger.warning("the link to host %s is bad: connections pass through host %s", path.host.name, helper)
            path.helper, path.relayed_tick = helper, self._tick
            self._publish()

    async def _ping_for_other(self, name: str) -> bool:
        """Ping a host on the direct link, which forwarded connections take too. Raise Unavailable."""
        path = self._paths.get(name)
        if path is None or path.channel is None or self.is_impaired(name):
            raise Unavailable(f"host {name} does not answer this host either")
        self._pinged_for_others_at[name] = machine.monotonic()
        return await path.channel.call(PING, True)

    def _publish(self) -> None:
        """Pass the routes on to this host's links and nodes, and the state of the links to the other hosts."""
        paths, links = self._paths, self._links
        for path in paths.values():
            if path.helper not in paths:  # The helper has left the fleet.
                path.helper = ""
        self.late = {name for name, it in paths.items() if self._waited_ticks(it) >= LATE_TICKS and not it.helper}

        detours = {it.host: paths[it.helper].host for it in paths.values() if it.helper}
        links.use_detours(detours)

        # A node's routes follow from these three, and most ticks change none of them.
        addresses = {name: self._address_of(host) for name, host in self._state.hosts.items()}
        if self._published != (published := (detours, addresses, self._state.version)):
            self._published = published
            self._supervisor.reroute({self._address_of(to): self._address_of(by) for to, by in detours.items()})

        links.announce(
            detours=frozenset(host.name for host in detours),
            poor_links=frozenset(name for name, it in paths.items() if it.is_poor and name in links.present),
        )
