"""Commits what `scaling` and `conversion` decide for the clusters of which this host is the steward.

The placement is the only memory of this work. A storage node registers itself in the range map. The steward drains it
there when the placement says that it leaves, and removes it when the placement no longer has it.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet import conversion
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.placement import Capacity
from deploy.control.fleet.repair import Repair
from deploy.control.fleet.scaling import GATEWAYS_MIN, SIZE_MARGIN, Conditions, Scaler, early_count, sessions_to_shed
from deploy.control.fleet.state import MEMBERS, Node, Placement, Row, Slot
from deploy.control.fleet.tasks import log_failure
from deploy.control.service.channel import NodeLoad, StorageState
from deploy.control.service.clusters import DATA_NAME
from deploy.server.admin.api import DrainOrder, send_admin_request

logger = logging.getLogger(__name__)

CHECK_SECONDS = 1.0
SHED_SECONDS = 6.0
"""The interval at which sessions are moved. The reported loads must reflect the previous moves by then."""


class Growth:
    """The scaling loop of one host. It makes one change at a time.

    Attributes:
        obstacles: Why running clusters that are large enough are not converted, by placement.
    """

    def __init__(self, context: HostContext, repair: Repair) -> None:
        self.obstacles: dict[str, str] = {}
        self._active_at: dict[Node, float] = {}  # of the nodes of clusters that are converting
        self._settings = context.settings
        self._control = context.control
        self._state = context.state
        self._links = context.links
        self._tasks = context.tasks
        self._store = context.store
        self._supervisor = context.supervisor
        self._repair = repair
        self._loads = context.loads
        self._grown: list[Placement] = []
        self._scalers: dict[str, list[Scaler]] = {}
        self._holds: dict[str, asyncio.Task[None]] = {}
        self._find_grown(())
        context.control.on_rows.append(self._find_grown)
        context.tasks.repeat("scale the fleet's clusters", self._check, CHECK_SECONDS)
        context.tasks.repeat("move sessions between nodes", self._shed, SHED_SECONDS)

    async def _shed(self) -> None:
        """Tell this host's nodes which sessions to give up. Each host does so itself, whichever is the steward."""
        for placement in self._grown:
            for node in placement.all_nodes:
                if node.host == self._links.name and (order := sessions_to_shed(node, placement, self._loads.of)):
                    self._supervisor.send(node.identifier, order)

    def _find_grown(self, _: Sequence[Row]) -> None:
        self._grown = [each for each in self._state.placements.values() if each.extras or each.layout != "full"]

    async def _check(self) -> None:
        """Take one step for each cluster that runs here or has grown, and keep the unsettled ones awake."""
        # A member that is to give up its tables waits until its sessions have long been idle.
        now, converting = machine.monotonic(), [each for each in self._grown if each.layout == "converting"]
        self._active_at = {
            node: now if self._loads.of(node).active_count else self._active_at.get(node, now)
            for each in converting
            for node in each.all_nodes
        }

        # A scaler is kept only while its cluster is scaled in every round, so its timers never span a gap.
        running = filter(None, map(self._store.get, self._loads.by_host[self._links.name]))
        earlier, self._scalers, unsettled = self._scalers, {}, set()
        for key in {record.placement for record in running} | {each.key for each in self._grown}:
            placement = self._state.placements.get(key)
            if placement is None or self._repair.is_paused or (member := self._repair.steward(placement)) is None:
                continue
            if len(placement.slots) < MEMBERS:
                continue  # Replication comes first.
            if placement.layout == "full" and self._state.clusters[key].status == "CREATING":
                continue  # `ranged_clones` may have yet to place it

            # Only a member that a quorum has just confirmed knows the current size and range map.
            load = self._loads.of(member)
            if not self._is_settled(placement, load) and self._supervisor.refusal(member.identifier) is None:
                unsettled.add(member.identifier)
            if load.is_current:
                slots = placement.slots_of("full")
                self._scalers[key] = earlier.get(key) or [Scaler(self._settings, slot) for slot in slots]
                try:
                    await self._scale(placement, load)
                    await self._update_map(key, member, load)
                except Exception as error:  # the other clusters go on
                    log_failure(f"scale cluster {key}", error)
        self.obstacles = {key: why for key, why in self.obstacles.items() if why and key in self._scalers}

        # A task that has ended could not wake its cluster, and is replaced.
        for identifier, task in list(self._holds.items()):
            if identifier not in unsettled or task.done():
                self._holds.pop(identifier).cancel()
        for identifier in unsettled - self._holds.keys():
            self._holds[identifier] = self._tasks.spawn(self._keep_awake(identifier))

    def _is_settled(self, placement: Placement, load: NodeLoad) -> bool:
        """Check whether a cluster may sleep. It first gives up the nodes that it would not need on waking."""
        # Nodes that are joining or leaving, or have yet to be moved off their host, need a running cluster. So do a
        # conversion, and a range map that still lists a node which the placement has given up.
        for node in placement.extras:
            is_unwanted = node.host in self._repair.lost or self._state.hosts[node.host].is_draining
            if is_unwanted or node.state != "member":
                return False
        if placement.layout == "converting" or not load.storage.keys() <= {node.name for node in placement.extras}:
            return False

        counts = [sum(node.slot == slot for node in placement.extras) for slot in placement.slots_of("gateway")]
        if placement.layout == "ranged":
            # Only storage nodes have the tables. Each slot keeps its few gateways, and the storage nodes that can run
            # must have all their replicas. Without a quorum that cannot progress, so it is not awaited.
            up = [node for node in placement.extras if node.slot.role == "storage" and self._links.is_up(node.host)]
            up = [node for node in up if not self._is_locked(placement, node.slot)]
            is_complete = all(load.storage.get(node.name, StorageState()).is_complete for node in up)
            is_complete &= not load.awaits_base
            return all(0 < count <= GATEWAYS_MIN for count in counts) and (is_complete or not load.is_current)

        # The members have all tables, so no gateway is needed. Storage nodes may stay only if the size calls for them,
        # and is still below that at which the cluster is converted.
        if any(counts) or not (placement.extras and load.is_current):
            return not any(counts)
        size_max = self._full_bytes_max(placement, Capacity.of(self._state, self._links))
        return load.size_bytes < size_max and early_count(self._settings, SIZE_MARGIN * load.size_bytes, size_max) > 0

    def _is_locked(self, placement: Placement, slot: Slot) -> bool:
        """Check whether no member in a slot's region can use its KMS key, so that no other node would start there."""
        hosts = [self._links.present.get(it.host) for it in placement.nodes if it.slot == replace(slot, role="full")]
        return {each.condition(placement.key).is_locked for each in hosts if each is not None} == {True}

    def _full_bytes_max(self, placement: Placement, capacity: Capacity) -> float:
        """Return the size from which a cluster is converted, or infinity if the fleet's settings rule that out."""
        size_max, accounts = conversion.full_bytes_max(placement, capacity), self._store.accounts

        # Lost ranges and branches need an archive that the hosts can read.
        settings = self._settings
        may_have_ranges = settings.gateways_max and settings.storage_nodes_max and not settings.backup_encrypt_to
        if size_max == math.inf or not may_have_ranges:
            return math.inf

        account = self._state.clusters[placement.key].account
        # An account that shares the hosts would reach its limit on a member's size first (`metering`).
        return max(accounts.share(account, int(size_max)) / 2, 1) if accounts.is_limited(account) else size_max

    async def _keep_awake(self, identifier: str) -> None:
        async with self._supervisor.awake(identifier):
            await asyncio.Event().wait()

    def _conditions(self) -> Conditions:
        links, extras = self._links, [node for each in self._grown for node in each.extras]
        reports = self._loads.by_host.items()
        return Conditions(
            machine.monotonic(),
            Capacity.of(self._state, links, self._repair.lost),
            {name: sum(load.used * (load.cores_max or 1) for load in loads.values()) for name, loads in reports},
            Counter(node.host for node in extras if (node.slot.role, node.state) == ("storage", "joining")),
            self._loads.of,
            {name: presence.cores for name, presence in links.present.items()},
            Counter(node.host for node in extras if node.slot.role == "storage"),
        )

    async def _scale(self, old: Placement, load: NodeLoad) -> None:
        """Decide on the next placement of a cluster, given its steward's report, and commit it."""
        key, new, state, conditions = old.key, old, self._state, self._conditions()
        size_max = self._full_bytes_max(old, capacity := conditions.capacity)
        if new.layout == "full" and not load.has_tables:  # a recovered state may be from before the conversion
            new = replace(new, layout="converting")

        # Each region scales by itself. One without its KMS key could start no new node.
        for slot, scaler in zip(old.slots_of("full"), self._scalers[key], strict=True):
            if not self._is_locked(old, slot):
                new = scaler.step(new, load, conditions, size_max)

        # The conversion begins, or continues, only while the archive could replace a lost range.
        is_due = conversion.is_due(new, load.size_bytes, size_max, capacity)
        self.obstacles[key] = conversion.obstacle(new, load, capacity) if is_due else ""
        if new.layout == "converting" and load.is_archived:
            idle = [node for node, at in self._active_at.items() if conditions.now - at > self._settings.shrink_seconds]
            new = conversion.next_placement(new, capacity, self._loads.of, idle)
        elif is_due and not self.obstacles[key]:
            new = replace(new, layout="converting")
        if new == old:
            return
        assert old.layout == "full" or new.layout != "full", "members never get their tables back"
        assert [node.number for node in new.nodes] == [node.number for node in old.nodes], "only `repair` moves members"

        # The decision rests on loads, so it cannot be repeated in the transaction. It is dropped if its basis is gone.
        def is_valid() -> bool:
            return state.placements.get(key) == old and all(node.host in state.hosts for node in new.extras)

        await self._control.change(lambda: {("placement", key): new} if is_valid() else {})
        if state.placements.get(key) == new:
            nodes = ", ".join(f"{node.slot.role} on {node.host} ({node.state})" for node in new.extras)
            logger.info("cluster %s: scaled to %s; its layout is %s", key, nodes or "its members alone", new.layout)
            await self._control.spread()  # a leaving gateway counts as unused only when no host sends it clients

    async def _update_map(self, key: str, member: Node, load: NodeLoad) -> None:
        """Drain the storage nodes that are leaving, and remove from the range map those that have left."""

        def orders() -> list[DrainOrder]:
            if (placement := self._state.placements.get(key)) is None:
                return []
            states = {node.name: node.state for node in placement.extras}
            has_target = any(states.get(name) == "member" for name in load.storage)

            found = []
            for name, stored in load.storage.items():
                if name not in states:
                    # One that still runs would register again. Without tables, its replicas must be replaced first.
                    if not stored.is_reachable and (placement.layout == "full" or not stored.replica_count):
                        found.append(DrainOrder(name, is_gone=True))
                elif states[name] == "leaving" and has_target and not stored.is_draining:
                    found.append(DrainOrder(name, is_gone=False))
            return found

        if orders():
            await self._control.refresh()  # an outdated copy could lack a node that has just been added
            for order in orders():
                await asyncio.to_thread(send_admin_request, self._store.directory(member.identifier) / DATA_NAME, order)
