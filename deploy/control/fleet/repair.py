"""Replaces the members on lost, draining and filling hosts, and wakes the clusters that need it.

    plan ─▶ joining ──add, catch up, promote──▶ member          plan ─▶ leaving ──remove──▶ gone (`set_aside`)

In a slot that may have a standby, a node joins as that, and gets the vote if no other member of the slot has it.

Each placement is the task of its *steward*: the first host that has a working member of a full slot, with or without
tables. Two hosts may both believe that they are. That is safe: plans are transactions, and each step can be repeated.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.member_orders import MemberOrders
from deploy.control.fleet.nodes import RETIRE
from deploy.control.fleet.placement import Capacity, emptied, plan, source_hosts, to_evict, with_node, with_voter
from deploy.control.fleet.state import Changes, Node, Placement
from deploy.control.fleet.tasks import log_failure
from deploy.control.service.clusters import SYSTEM, Cluster, Failure
from deploy.control.service.node_condition import NodeCondition

logger = logging.getLogger(__name__)

REPAIRS_MAX = 2
"""How many placements a host works on at a time. The system cluster does not wait for them."""
CHECK_SECONDS = 0.5
PAUSE_SECONDS = 5.0
WAKE_PERIOD_SECONDS = 600.0
CATCH_UPS_MAX = 3
"""How often in each such period a cluster is woken for a member that lags."""


class Repair:
    """The repair loop of one host.

    Args:
        file_bytes: Returns the disk space that the node with this identifier takes on this host.

    Attributes:
        lost: The hosts that no host has heard for `host_lost_seconds`.
        is_paused: A third of the hosts are silent, which suggests a fault of the network or of a whole region.
            No member is replaced then, except at an operator's request.
    """

    def __init__(self, context: HostContext, orders: MemberOrders, file_bytes: Callable[[str], int]) -> None:
        self._file_bytes = file_bytes
        self.lost: frozenset[str] = frozenset()
        self.is_paused = False
        self._lost_seconds = context.settings.host_lost_seconds
        self._control = context.control
        self._state = context.state
        self._links = context.links
        self._tasks = context.tasks
        self._store = context.store
        self._supervisor = context.supervisor
        self._orders = orders
        self._silent_since: dict[str, float] = {}
        self._running: set[str] = set()
        self._tried_at: dict[str, float] = {}
        self._settled: object = None
        self._period: object = None
        self._wake_counts: Counter[str] = Counter()
        self._failing_since: dict[tuple[str, str], float] = {}  # by host and placement
        self._broken: set[tuple[str, str]] = set()  # those that are damaged, or have failed for `host_lost_seconds`
        context.tasks.repeat("check the fleet's clusters", self._check, CHECK_SECONDS)
        context.tasks.repeat("choose a member to move off this host", self._evict, PAUSE_SECONDS)

    def steward(self, placement: Placement) -> Node | None:
        """Return this host's member of a placement if this host is its steward."""
        nodes = [node for node in placement.nodes if node.slot.role == "full" and node.state == "member"]

        # A failing member is the steward only if there is no other, so that some host still plans the repair.
        up = [node for node in nodes if self._links.is_up(node.host)]
        first = min(up, key=lambda node: not self._links.can_run(node.host, placement), default=None)
        return first if first is not None and first.host == self._links.name else None

    def forgotten(self) -> Changes:
        """Return the changes for hosts that are gone: their unreplicated clones fail, and empty hosts are deleted."""
        state = self._state
        self._observe(machine.monotonic())  # a host that has just started had heard no other at its last check

        # A host is gone if it is silent, and is either lost or being drained.
        gone = Capacity.of(state, self._links, self.lost).unwanted & self._silent_since.keys() & state.hosts.keys()
        changes: Changes = {("host", name): None for name in gone if not state.node_counts[name]}

        for cluster in state.clusters.values() if gone else ():
            # Without a steward, no host would take the last backup and finish the deletion.
            if cluster.awaits_backup:
                nodes = state.placements[cluster.placement].nodes
                if gone.issuperset(node.host for node in nodes if node.slot.role == "full" and node.state == "member"):
                    changes["cluster", cluster.identifier] = changes["placement", cluster.placement] = None

            # A clone may have fewer than three members, so any host may be needed for its quorum. No client has used
            # its files. A cluster that returns from a backup starts over elsewhere, and any other clone fails.
            if cluster.status not in ("CREATING", "FAILED"):
                continue
            placement = state.placements[cluster.placement]
            if not any(node.host in gone for node in placement.all_nodes):
                continue
            if cluster.is_returning:
                changes["placement", placement.key] = emptied(placement)
            else:
                failure = cluster.failure or Failure("INTERNAL_ERROR", "a host that was making the clone has been lost")
                changes["cluster", cluster.identifier] = replace(cluster, status="FAILED", failure=failure)
                changes["placement", placement.key] = replace(placement, nodes=(), extras=())
        return changes

    def _own_member(self, placement: Placement) -> Node | None:
        return next((node for node in placement.nodes if (node.host, node.state) == (self._links.name, "member")), None)

    def _member_bytes(self, placement: Placement) -> int:
        """Return the size of this host's member, which a new one will have too, or 0 if there is none like it."""
        own = self._own_member(placement)
        return self._file_bytes(own.identifier) if own is not None and placement.layout != "converting" else 0

    async def _evict(self) -> None:
        """Name the member that should leave this host's disk, or none. Its steward then moves it."""
        name, capacity = self._links.name, Capacity.of(self._state, self._links, self.lost)

        # An eviction that has been announced is reconsidered even when the disk has room again, to withdraw it.
        evicted = self._links.present[name].evicted
        is_needed = capacity.is_filling(name) or evicted
        placements = self._state.placements.values() if is_needed and not self.is_paused else ()
        sizes = {each: self._member_bytes(each) for each in placements if self._own_member(each) is not None}

        # A member that is about to give up its tables is not worth moving, but a move that has begun is finished.
        sizes = {each: size for each, size in sizes.items() if size or each.key == evicted}
        self._links.announce(evicted=to_evict(name, sizes, capacity))

    def _observe(self, now: float) -> None:
        """Update which hosts are lost and which members are broken, given the monotonic time."""
        hosts, present = self._state.hosts, self._links.present

        # A host that any other hears is not silent, or one failed link would have it replaced. An operator who drains a
        # host has explained its silence, so it does not count toward a pause.
        heard = set(present).union(*(each.hears for each in present.values()))
        counted = {name for name, host in hosts.items() if not host.is_draining}
        self.is_paused = 3 * len(counted - heard) >= len(counted)

        # During a pause the time does not run, so that the last hosts of a region that returns are not replaced.
        earlier = {} if self.is_paused else self._silent_since
        self._silent_since = {name: earlier.get(name, now) for name in hosts.keys() - heard}
        self.lost = frozenset(name for name, since in self._silent_since.items() if now - since > self._lost_seconds)

        # A member that fails gets as long to recover as a silent host, unless its files are known to be damaged.
        failing = [(name, key) for name, each in present.items() for key in each.placements_where(_is_repairable)]
        self._failing_since = {each: now if self.is_paused else self._failing_since.get(each, now) for each in failing}
        self._broken = {each for each, since in self._failing_since.items() if now - since > self._lost_seconds}
        self._broken.update(
            (name, key) for name, key in failing if present[name].condition(key) is NodeCondition.DAMAGED
        )

    async def _check(self) -> None:
        """Start work on the placements that are due, as far as this host has turns for them."""
        now, links = machine.monotonic(), self._links
        self._observe(now)
        capacity, own = Capacity.of(self._state, links, self.lost), links.present[links.name]

        # The attempts to wake a cluster are limited, but start over when a host or a member comes or goes.
        period = (now // WAKE_PERIOD_SECONDS, set(filter(links.is_up, links.present)), set(self._failing_since))
        if period != self._period:
            self._period, self._wake_counts = period, Counter()

        # Planning thousands of placements twice a second is expensive. It is skipped if nothing was due the last time,
        # and nothing that it depends on has changed. The host's own presence stands for the version of the state.
        unfit = [each.unfit for each in links.present.values()]
        inputs = (own, capacity.open, capacity.unwanted, capacity.disks, period, self._broken, unfit)
        if inputs == self._settled or own.is_stopping:
            return
        due = [key for key, each in self._state.placements.items() if self._is_due(each, capacity)]
        self._settled = None if due else inputs

        # The placement that was tried longest ago goes first, so that one whose repair fails cannot starve the others.
        # Every repair needs the system cluster, which therefore never waits for a turn.
        self._tried_at = {key: self._tried_at[key] for key in due if key in self._tried_at}
        for key in sorted(set(due) - self._running, key=lambda each: self._tried_at.get(each, 0.0)):
            has_turn = key == SYSTEM or len(self._running) < REPAIRS_MAX
            if not has_turn or now <= self._tried_at.get(key, -PAUSE_SECONDS) + PAUSE_SECONDS:
                continue
            placement = self._state.placements[key]
            node = self._to_wake(placement) or self.steward(placement)
            record = self._store.get(node.identifier) if node else None

            # A clone can take hours, and must not use up a turn in the meantime. One that has been restored by range
            # must first get its storage nodes (`ranged_clones`).
            if record and record.status != "CREATING" and not (record.ranges and placement.layout == "full"):
                self._running.add(key)
                self._tasks.spawn(self._work(key, record))
        assert len(self._running - {SYSTEM}) <= REPAIRS_MAX

    def _is_due(self, placement: Placement, capacity: Capacity) -> bool:
        """Check whether this host has a step to take as a placement's steward, or a node of it to wake."""
        if self.steward(placement) is not None:
            if (status := self._status(placement)) == "FAILED":
                return False
            if status == "CREATING" or self._next(self._planned(placement, capacity)) or self._new_release(placement):
                return True
        return self._to_wake(placement) is not None

    def _status(self, placement: Placement) -> str:
        return "ACTIVE" if placement.key == SYSTEM else self._state.clusters[placement.key].status

    def _next(self, placement: Placement) -> Node | None:
        """Return a node whose joining or leaving can proceed, or a standby whose slot has no voter."""
        filled = [node.slot for node in placement.voters]
        successors = [node for node in self._working(placement) if node.slot not in filled]
        leaving = [node for node in placement.nodes if node.state == "leaving"]
        joining = [node for node in placement.nodes if node.state == "joining" and self._links.is_up(node.host)]

        # Votes come before spare copies, so a standby whose slot has a voter joins last.
        joining.sort(key=lambda node: node.is_standby and node.slot in filled)
        return next(iter(successors + leaving + joining), None)

    def _working(self, placement: Placement) -> list[Node]:
        return [
            each for each in placement.nodes if each.state == "member" and self._links.can_run(each.host, placement)
        ]

    def _is_reachable(self, placement: Placement) -> bool:
        return all(self._links.can_run(node.host, placement) for node in placement.nodes)

    def _new_release(self, placement: Placement) -> str:
        """Return the release that all its hosts have, if its members have not run it. Formats last for two releases."""
        release, *others = {self._state.hosts[node.host].release for node in placement.all_nodes}
        return release if release != placement.release and not others and self._is_reachable(placement) else ""

    def _to_wake(self, placement: Placement) -> Node | None:
        """Return this host's member or gateway if it should run although it has no client.

        It may have commits that another member lacks and can now get, or have to take over the jobs of one that is
        down, or have to show whether it still fails. None of that need succeed, so the attempts are limited.
        """
        supervisor, count = self._supervisor, self._wake_counts[placement.key]

        # A gateway with jobs runs once when another gateway is down, because that one may have been in charge.
        gateways = [each for each in placement.extras if each.slot.role == "gateway"]
        if not count and not all(self._links.is_up(each.host) for each in gateways):
            for each in gateways:
                if each.host == self._links.name and supervisor.has_jobs(each.identifier):
                    return each

        # A member with demand runs anyway, and an unfit one cannot.
        node = next((each for each in placement.nodes if each.host == self._links.name), None)
        if (
            node is None
            or node.identifier in supervisor.demanded
            or supervisor.condition(node.identifier) is NodeCondition.UNFIT
        ):
            return None

        # Waking a cluster for a lagging peer helps only if all members can run. Otherwise it runs once, for its jobs or
        # to show whether its member has recovered.
        if self._is_reachable(placement):
            return node if count < CATCH_UPS_MAX and supervisor.has_lagging_peers(node.identifier) else None
        takes_over = self.steward(placement) is not None and supervisor.has_jobs(node.identifier)
        return node if not count and (takes_over or supervisor.condition(node.identifier).is_failing) else None

    def _planned(self, placement: Placement, capacity: Capacity) -> Placement:
        """Return a placement with the nodes that should join or leave, given the hosts and the failing members."""
        links, key, voters = self._links, placement.key, placement.voters
        up = [node for node in placement.nodes if links.is_up(node.host)]
        useless = [node for node in up if links.present[node.host].condition(key, node.number) is NodeCondition.UNFIT]
        broken = [node for node in placement.nodes if (node.host, key) in self._broken]

        # A broken member is replaced like one on a lost host. If that plan changes nothing although its host has room,
        # no other host can take it.
        size_bytes = self._member_bytes(placement)
        if len(broken) == 1:  # if several members fail, the cause is probably not in their files
            planned = plan(placement, Capacity.of(self._state, links, [*self.lost, broken[0].host]), size_bytes)
            if all(node.state == "member" for node in planned.nodes) and broken[0].host in capacity.open:
                useless += broken  # no other host can take it
        else:
            planned = plan(placement, capacity, size_bytes)

        # A node may have recovered since it was found broken, and must not count toward the quorum that removes it.
        others = [each for each in voters if each not in useless[:1] and links.can_run(each.host, placement)]
        if useless and 2 * len(others) > len(voters):
            # It counts for nothing, so it can leave first. Its own host can then take its successor.
            nodes = [replace(node, state="leaving") if node == useless[0] else node for node in placement.nodes]
            return replace(placement, nodes=tuple(nodes))
        return planned

    async def _work(self, key: str, record: Cluster) -> None:
        """Wake a node, and take all steps of its placement that are possible now."""
        assert key in self._running
        try:
            self._tried_at[key] = machine.monotonic()
            self._wake_counts[key] += 1

            # The node's demand has the other hosts run theirs, which gives the journal its quorum.
            # A clone that is a single node is complete without running, and there may be no room to wake it.
            cluster = self._state.clusters.get(key)
            is_single_clone = record.membership is None and cluster is not None and cluster.status == "CREATING"
            if record.status == "ACTIVE" and not is_single_clone:
                async with self._supervisor.awake(record.identifier):
                    while await self._step(key):
                        pass
            await self._control.change(partial(self._conclude_clone, key))
        except Exception as error:
            self._tried_at[key] = machine.monotonic()
            log_failure(f"repair cluster {key}", error)
        finally:
            self._running.remove(key)

    def _forget_failures(self, host: str, key: str) -> None:
        """Give the successor of a member its own time, although its host may still announce the failure."""
        self._failing_since.pop((host, key), None)
        self._broken = self._broken - {(host, key)}

    async def _step(self, key: str) -> bool:
        """Take one step if this host is the steward, and return whether it did."""
        # The plan is committed before Raft changes, so that a successor of this steward finishes the same change.
        await self._control.change(partial(self._plan, key))
        placement = self._state.placements.get(key)
        if placement is None or self.steward(placement) is None:
            return False

        if (node := self._next(placement)) is None:
            if not (release := self._new_release(placement)):
                return False
            for each in () if placement.is_single else placement.nodes:  # a single node only had to start
                await self._orders.send(placement, "confirm", each)
            done = replace(placement, release=release)
        elif node.state == "member":  # a standby whose slot has no voter
            await self._orders.give_vote(placement, node)
            done = with_voter(placement, node)
        elif node.state == "joining":
            done = await self._add(placement, node)
        else:
            done = await self._remove(placement, node)
            self._forget_failures(node.host, key)

        # If the placement has changed meanwhile, the result is dropped. The next step repeats whatever is still needed.
        await self._control.change(lambda: {("placement", key): done} if self._is_current(placement) else {})
        return True

    async def _add(self, placement: Placement, node: Node) -> Placement:
        """Add a node to Raft and wait until it has caught up. Return the placement in which it is a member."""
        assert node.state == "joining"
        for each in placement.nodes:  # a node that runs but has not been added would fill the log with refusals
            if each.state == "joining":
                await self._orders.send(placement, "add", each)
        await self._orders.send(placement, "confirm" if node.is_standby else "promote", node)

        logger.info("cluster %s: added a member on host %s", placement.key, node.host)
        nodes = [replace(each, state="member") if each == node else each for each in placement.nodes]
        return replace(placement, nodes=tuple(nodes))

    async def _remove(self, placement: Placement, node: Node) -> Placement:
        """Remove a node from Raft. Return the placement without it, which lets its host set its files aside."""
        assert node.state == "leaving"

        # The node may have taken its slot's vote in a takeover that is not recorded yet.
        for each in self._working(placement):
            if each in placement.siblings(node) and not each.is_standby:
                await self._orders.give_vote(placement, each)

        # Stopping it first spares its clients an error, but the removal may need its vote if another member is down.
        if self._is_reachable(placement):
            await self._links.call(node.host, RETIRE, (node.identifier, node.number))
        await self._orders.send(placement, "remove", node)

        logger.info("cluster %s: removed the member on host %s", placement.key, node.host)
        return replace(placement, nodes=tuple([each for each in placement.nodes if each != node]))

    def _is_current(self, placement: Placement) -> bool:
        return self._state.placements.get(placement.key) == placement

    def _plan(self, key: str) -> Changes:
        placement = self._state.placements.get(key)
        if placement is None or self.steward(placement) is None:
            return {}
        planned = self._planned(placement, Capacity.of(self._state, self._links, self.lost))
        return {("placement", key): planned} if planned != placement else {}

    def _conclude_clone(self, key: str) -> Changes:
        """End the status CREATING once a clone has failed or has all its members, so no commit is on one disk only."""
        placement = self._state.placements.get(key)
        node = self.steward(placement) if placement is not None else None
        if placement is None or node is None or (local := self._store.get(node.identifier)) is None:
            return {}
        if local.status == "FAILED" and (moved := self._following_source(placement)) is not None:
            return {("placement", key): moved}

        # If its members have no tables, it also needs its storage nodes, and a gateway in each region.
        # After a recovery, the clients do not wait for the regions that have no host.
        is_complete = placement.is_recovered or len(placement.voters) >= len(placement.slots)
        if placement.layout != "full":
            regions = {each.slot.region for each in placement.voters if each.slot.role == "full"}
            gateways = {each.slot.region for each in placement.extras if each.slot.role == "gateway"}
            is_complete &= all(each.state == "member" for each in placement.extras) and regions <= gateways

        # Only the steward's own record says how the clone has ended. All peers get that result.
        return {
            ("cluster", each.identifier): replace(
                each,
                status="PENDING_DELETE" if each.backup and each.backup.is_pending else local.status,
                failure=local.failure,
                recoverable_since=local.recoverable_since,
            )
            for each in filter(None, [self._state.clusters.get(slot.cluster) for slot in placement.slots])
            if each.status == "CREATING" and (is_complete or local.status == "FAILED")
        }

    def _following_source(self, placement: Placement) -> Placement | None:
        """Return a placement that makes a clone again on another host, if its source's member has left this one."""
        state, cluster = self._state, self._state.clusters[placement.key]
        if cluster.status != "CREATING" or cluster.source is None or cluster.source.identifier not in state.clusters:
            return None
        hosts, capacity = source_hosts(state, self._links, cluster.source.identifier), Capacity.of(state, self._links)
        successor = next((host for host in hosts if host in capacity.open), None)
        if successor is None or self._links.name in hosts:
            return None

        # Other nodes join only after the founder has its data, so there is nothing to lose.
        return with_node(replace(placement, nodes=()), successor, placement.slots[0], is_founder=True)


def _is_repairable(condition: NodeCondition) -> bool:
    """Check whether a new member could help. It would lack a revoked KMS key just like the old one."""
    return condition.is_failing and not condition.is_locked
