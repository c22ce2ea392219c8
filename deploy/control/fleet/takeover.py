"""Gives a region's vote to its standby when the voter fails, has a slow disk, or its host stops.

    voter + standby ──promote the standby──▶ two voters ──demote the other──▶ standby + voter

The standby's host decides, from the voters that its own node reports. A takeover therefore needs no system cluster,
and one that was interrupted is finished. `Node.is_standby` follows afterward. A cluster that sleeps is left alone.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator

from deploy.control import machine
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.member_orders import MemberOrders
from deploy.control.fleet.placement import with_voter
from deploy.control.fleet.state import Changes, Node, Placement
from deploy.control.fleet.tasks import RETRY_SECONDS, log_failure
from deploy.control.service.clusters import cluster_of

logger = logging.getLogger(__name__)

CHECK_SECONDS = 0.25
TAKEOVER_SECONDS = 10.0
"""How long a voter keeps its vote while it is of no use. The standby serves the clients in the meantime."""
TAKEOVERS_MAX = 16
"""How many votes a host takes at a time."""
STOP_SECONDS_MAX = 10.0
"""How long a host that stops waits for the standbys to take its votes."""


class Takeover:
    """The part of one host in the takeovers of its region."""

    def __init__(self, context: HostContext, orders: MemberOrders) -> None:
        self._state = context.state
        self._links = context.links
        self._routes = context.routes
        self._tasks = context.tasks
        self._supervisor = context.supervisor
        self._loads = context.loads
        self._orders = orders
        self._heard_at: dict[str, float] = {}  # by host
        self._useless_since: dict[Node, float] = {}
        self._running: set[str] = set()
        context.tasks.repeat(
            "check the voters of this region", self._check, CHECK_SECONDS, rests_if=lambda: context.state.is_alone
        )

    def changes(self) -> Changes:
        """Return the placements that do not show yet that a node on this host is its region's voter."""
        return {
            ("placement", placement.key): changed
            for placement, node, voters in self._ready_nodes()
            if voters == [node] and (changed := with_voter(placement, node)) != placement
        }

    async def wait_for_standbys(self) -> None:
        """Wait until this host, which has announced that it stops, has no vote that a standby could take."""
        assert not self._links.is_up(self._links.name)

        def has_successor() -> bool:
            return any(
                each.state == "member" and self._links.is_up(each.host) and self._loads.of(each).is_ready
                for placement, node, voters in self._ready_nodes()
                if node in voters
                for each in placement.siblings(node)
            )

        deadline = machine.monotonic() + STOP_SECONDS_MAX
        while machine.monotonic() < deadline and has_successor():  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(CHECK_SECONDS)

    def _ready_nodes(self) -> Iterator[tuple[Placement, Node, list[Node]]]:
        """Yield each ready member on this host whose slot may have a standby, with the voters of that slot."""
        for identifier, load in self._loads.by_host[self._links.name].items():
            cluster = self._state.clusters.get(cluster_of(identifier))
            if cluster is None or not load.is_ready or not (placement := self._state.placements.get(cluster.placement)):
                continue

            # The voters come from the node's own log, because the placement learns of a takeover only afterward.
            for node in placement.nodes:
                is_own = (node.host, node.identifier, node.state) == (self._links.name, identifier, "member")
                if is_own and node.slot in placement.standby_slots:
                    nodes = (node, *placement.siblings(node))
                    yield placement, node, [each for each in nodes if each.name in load.voters]

    async def _check(self) -> None:
        """Start a takeover for each standby on this host whose voter has failed, is stopping or is unused."""
        now, links, hosts = machine.monotonic(), self._links, self._state.hosts
        if links.name not in hosts or not links.is_up(links.name):
            return  # A host that is stopping, or not in the fleet, must not take a vote.

        # A failed voter's time counts from when its host was last heard, and not from when the failure was noticed.
        heard = links.present.keys() - self._routes.late
        self._heard_at = {name: now if name in heard else self._heard_at.get(name, now) for name in hosts}

        # A voter that is useful again is left out of the new table, so its time starts over.
        earlier, self._useless_since = self._useless_since, {}
        for placement, node, voters in self._ready_nodes():
            others = [each for each in voters if each != node]
            for each in others:
                if self._is_useless(placement, each, node):
                    self._useless_since[each] = earlier.get(each, self._heard_at[each.host])

            # Nothing is due if this node is already its slot's only voter. A standby that votes is in the middle of a
            # takeover, which is finished without further conditions.
            is_interrupted = node.is_standby and node in voters
            is_due = voters != [node] and (is_interrupted or all(self._must_yield(each, node, now) for each in others))
            if is_due and placement.key not in self._running and len(self._running) < TAKEOVERS_MAX:
                self._running.add(placement.key)
                self._tasks.spawn(self._take(placement, node))

    def _is_useless(self, placement: Placement, voter: Node, own: Node) -> bool:
        """Check whether a voter is down, or has no clients while this host's node, which commits more slowly, has."""
        present, load = self._links.present, self._loads.of(voter)
        if self._loads.of(own).has_been_slow and load.is_ready:
            return False
        if voter.host not in present:
            # If only the link between the two hosts has failed, they would take the vote from each other forever.
            far = [present[each.host] for each in placement.nodes if each.slot != own.slot and each.host in present]
            return not any(voter.host in each.hears for each in far)
        return not load.is_ready or (self._loads.of(own).active_count > 0 and not load.active_count)

    def _must_yield(self, voter: Node, own: Node, now: float) -> bool:
        """Check whether a voter loses its vote to this host's node."""
        # No time has to pass for a host that stops, which has asked for that, or for a disk that has been judged slow.
        is_stopping = voter.host in self._links.present and not self._links.is_up(voter.host)
        is_slower = self._loads.of(voter).has_slow_disk and not self._loads.of(own).has_been_slow
        return is_stopping or is_slower or now - self._useless_since.get(voter, now) >= TAKEOVER_SECONDS

    async def _take(self, placement: Placement, node: Node) -> None:
        """Make a node on this host the only voter of its slot."""
        assert node.host == self._links.name
        assert placement.key in self._running
        try:
            async with self._supervisor.awake(node.identifier):  # the cluster must not fall asleep with four voters
                await self._orders.give_vote(placement, node)
                logger.info("cluster %s: the standby on this host has become the voter", node.identifier)
                await asyncio.sleep(2 * RETRY_SECONDS)  # until the node's report and `changes` show it
        except Exception as error:
            log_failure(f"take over the vote in cluster {node.identifier}", error)
            await asyncio.sleep(RETRY_SECONDS)
        finally:
            self._running.remove(placement.key)
