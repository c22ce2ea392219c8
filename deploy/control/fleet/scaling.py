"""Decides which gateways and storage nodes a cluster has in one region. This module does no I/O.

busy ─▶ storage nodes, because a gateway cannot read from a member ─▶ one more gateway per `grow_seconds`
calm ─▶ one gateway fewer per `shrink_seconds` ─▶ only the storage nodes that the cluster's size calls for

Once the layout is not `full`, a region always has gateways, and a storage node goes only when it has no replica.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from statistics import fmean

from msgspec.structs import replace

from deploy.control.fleet.placement import Capacity
from deploy.control.fleet.state import Node, Placement, Slot
from deploy.control.service.channel import BUSY_SHARES, NodeLoad, Shed, StorageState
from deploy.control.service.clusters import Role
from deploy.control.service.settings import ServiceSettings

REPLICAS = 2
"""The node setting `range_replicas`."""
GATEWAYS_MIN = 2
"""How many gateways a region keeps if its members run no SQL, so that the loss of a host leaves one."""
SIZE_MARGIN = 1.5
"""A storage node is given up only if a cluster this much larger would not need it."""
BUILDS_MAX = 2
"""How many storage nodes, of all clusters, may be joining on one host."""
UNUSED_SECONDS = 6.0
"""How long a leaving gateway must have no client. Its reports are up to half as old."""


@dataclass(frozen=True)
class Conditions:
    """The fleet at the monotonic time `now`.

    Attributes:
        busy, build_counts: By host, the sum of `NodeLoad.busy`, and the number of joining storage nodes.
        cores, storage_counts: By host, `Presence.cores`, and the number of storage nodes.
    """

    now: float
    capacity: Capacity
    busy: Mapping[str, float]
    build_counts: Mapping[str, int]
    load_of: Callable[[Node], NodeLoad]
    cores: Mapping[str, float] = field(default_factory=dict)
    storage_counts: Mapping[str, int] = field(default_factory=dict)

    def has_free_core(self, host: str) -> bool:
        """Check whether a core is idle. The host's own process and storage nodes report no load, and count as busy."""
        return self.cores.get(host, 0) - self.busy.get(host, 0) - self.storage_counts.get(host, 0) - 1 >= 1


def storage_count(settings: ServiceSettings, size_bytes: float, full_bytes_max: float) -> int:
    """Return how many storage nodes a region needs for a cluster's size alone. They come well before its conversion."""
    count = int(REPLICAS * size_bytes / min(settings.storage_node_bytes, full_bytes_max / 2))
    return min(count, settings.storage_nodes_max) if count >= REPLICAS else 0


def lacks_replicas(placement: Placement, is_up: Callable[[str], bool], load_of: Callable[[Node], NodeLoad]) -> bool:
    """Check whether a cluster depends on its storage nodes, and one is down or some range is not in two zones."""
    if placement.layout == "full":
        return False
    reports = [load.storage.values() for load in map(load_of, placement.nodes) if load.is_current]
    is_safe = not reports or any(all(each.is_safe for each in states) for states in reports)
    return not (is_safe and all(is_up(node.host) for node in placement.extras if node.slot.role == "storage"))


def sessions_to_shed(node: Node, placement: Placement, load_of: Callable[[Node], NodeLoad]) -> Shed | None:
    """Return which sessions a node should give up: all if it is to stop running SQL, and its surplus if it is busy."""
    own = load_of(node)
    if (node.slot.role, node.state) == ("gateway", "leaving"):
        return Shed(own.client_count) if own.client_count else None

    # `near` are the nodes that could take over its clients. Once the layout is not `full`, only gateways can, and a
    # member gives up all its sessions as soon as one of them is ready.
    near = [each for each in placement.all_nodes if each.slot.cluster == node.slot.cluster and each.state == "member"]
    near = [each for each in near if placement.layout == "full" or each.slot.role == "gateway"]
    if placement.layout != "full" and node.slot.role == "full":
        return Shed(own.client_count) if own.client_count and any(load_of(each).is_ready for each in near) else None

    # A busy node sheds only to a gateway that is not busy. One that answers from column files keeps its sessions.
    counts = {each: load_of(each).active_count for each in near if load_of(each).is_ready and not each.is_standby}
    calm = [each for each in counts if each.slot.role == "gateway" and load_of(each).busy < BUSY_SHARES[1]]
    if not calm or own.busy <= BUSY_SHARES[1] or own.uses_columns:
        return None

    # The move takes neither node past the mean, so that the sessions are not sent back.
    target, mean = min(calm, key=counts.__getitem__), fmean(counts.values())
    count = int(min(own.active_count - mean, mean - counts[target]))
    return Shed(count, target.number) if count > 0 else None


class Scaler:
    """The policy for the region of one full slot. It remembers only for how long conditions have held."""

    _placement: Placement
    _fleet: Conditions

    def __init__(self, settings: ServiceSettings, slot: Slot) -> None:
        self._settings = settings
        self._slot = slot
        self._since: dict[object, float] = {}
        self._earlier: dict[object, float] = {}

    def step(
        self, placement: Placement, member: NodeLoad, fleet: Conditions, full_bytes_max: float = math.inf
    ) -> Placement:
        """Return the placement that should follow.

        Args:
            member: The report of a member that `is_current`.
            full_bytes_max: See `conversion.full_bytes_max`.
        """
        self._placement, self._fleet = placement, fleet
        self._earlier, self._since = self._since, {}
        is_full = placement.layout == "full"

        # Earlier decisions are carried out first, so that the counts below reflect them.
        for node in self._nodes("gateway") + (self._nodes("storage") if is_full else []):
            self._advance(node, member.storage.get(node.name, StorageState()))

        # The load is that of the nodes which run SQL now. A gateway on an unwanted host still serves, but does not
        # count as one that the region has.
        settings, gateways = self._settings, self._nodes("gateway", ("joining", "member"))
        gateways = [node for node in gateways if node.host not in fleet.capacity.unwanted]
        serving = (self._nodes("full", ("member",)) if is_full else []) + self._nodes("gateway", ("member",))
        loads = [load for load in map(fleet.load_of, serving) if load.is_ready]
        busy = fmean([load.busy for load in loads] or [0.0])
        clients = sum(load.active_count for load in loads)

        # Members without tables run no SQL, so their region needs gateways whatever the settings say.
        count_min = 0 if is_full else GATEWAYS_MIN
        count_max = max(settings.gateways_max if settings.storage_nodes_max else 0, count_min)
        # Analytic queries would be many times slower at a gateway, which has no columns.
        may_grow = count_max > 0 and not any(load.uses_columns for load in loads)
        # A node without active clients can look busy too: with the commits of others, or on an overloaded host.
        is_busy = may_grow and busy > BUSY_SHARES[1] and clients > len(loads)
        is_calm = busy < BUSY_SHARES[0] or clients <= len(self._nodes("full"))

        # The conditions are named after the gateways, so each change of those starts their time over.
        must_grow = self._has_lasted(("busy", *gateways), settings.grow_seconds, holds=is_busy)
        may_shrink = self._has_lasted(("calm", *gateways), settings.shrink_seconds, holds=is_calm)

        # A gateway reads from storage nodes, so those come before the first gateway and go after the last.
        is_read = must_grow or bool(self._nodes("gateway"))
        is_unread = self._has_lasted("unread", settings.shrink_seconds, holds=not is_read and (is_calm or not may_grow))
        if is_full:
            self._scale_storage(member.size_bytes, full_bytes_max, is_read=is_read, may_shrink=is_unread)
        else:
            self._scale_only_copies(member, full_bytes_max)

        # At most one gateway comes or goes in a step. One that is not ready goes first.
        if len(gateways) < count_min:  # also on a full host, because reads and deletions need one
            hosts = set(self._hosts(fleet.capacity.disks)) - {node.host for node in gateways}
            self._add("gateway", sorted(hosts.intersection(fleet.capacity.open) or hosts))
        elif len(gateways) > count_max or (len(gateways) > count_min and may_shrink):
            used = [node.host for node in gateways]  # those that remain should be on different hosts
            node = min(reversed(gateways), key=lambda each: (fleet.load_of(each).is_ready, -used.count(each.host)))
            self._change(node, replace(node, state="leaving"))
        elif must_grow and len(gateways) < count_max:
            self._add_gateway(member.storage)
        return self._placement

    def _advance(self, node: Node, stored: StorageState) -> None:
        """Finish the joining or leaving of a node that has no only copy, and give it up with its host."""
        load, is_gateway = self._fleet.load_of(node), node.slot.role == "gateway"
        is_up, is_unwanted = self._fleet.capacity.is_up(node.host), node.host in self._fleet.capacity.unwanted
        is_in_the_way = is_up and not is_gateway and not self._fleet.capacity.has_room(node.host, 1)

        # A node goes immediately if its host is gone, or if it is a storage node on a disk without room.
        if (is_unwanted and not is_up) or is_in_the_way:
            self._change(node, None)
        elif node.state == "leaving" and is_gateway:
            # A gateway waits for its clients to move, but does not hold up the drain of its host for good.
            is_overdue = self._has_lasted(("drained", node), self._settings.shrink_seconds, holds=is_unwanted)
            if is_overdue or self._has_lasted(node, UNUSED_SECONDS, holds=is_up and not load.client_count):
                self._change(node, None)
        elif node.state == "leaving":
            if not (stored.replica_count and self._nodes("gateway")):  # the members have every row
                self._change(node, None)
        elif is_unwanted and is_gateway:
            # If only gateways run SQL, a successor on a host that stays must be ready first.
            hosts = {each.host for each in self._nodes("gateway", ("member",)) if self._fleet.load_of(each).is_ready}
            if self._placement.layout == "full" or hosts.difference(self._fleet.capacity.unwanted):
                self._change(node, replace(node, state="leaving"))
        elif node.state == "joining" and (load.is_ready if is_gateway else stored.is_complete):
            self._change(node, replace(node, state="member"))

    def _scale_storage(self, size_bytes: int, full_bytes_max: float, *, is_read: bool, may_shrink: bool) -> None:
        """Add or remove the storage nodes of a cluster whose members have every row."""
        settings, fleet, nodes = self._settings, self._fleet, self._nodes("storage", ("joining", "member"))

        # The count stays as it is while it lies between `least` and `most`, so a size near a limit changes nothing.
        kept = storage_count(settings, SIZE_MARGIN * size_bytes, full_bytes_max)
        least = max(storage_count(settings, size_bytes, full_bytes_max), REPLICAS * is_read)
        most = max(kept, 0 if may_shrink else REPLICAS)
        wanted = min(max(least, min(len(nodes), most)), max(settings.storage_nodes_max, is_read))
        staying = [node for node in nodes if node.host not in fleet.capacity.unwanted]

        # Members keep the journal while some range has no replica, so all ranges must fit.
        room_bytes = sum(fleet.capacity.disks[name].room_bytes for name in self._hosts(fleet.capacity.open))
        if len(staying) < wanted and (nodes or room_bytes > REPLICAS * size_bytes) and self._add_storage():
            return

        # The nodes that work are kept. While gateways read from them, the others leave only when those are complete.
        staying = sorted(staying, key=lambda node: (not fleet.capacity.is_up(node.host), node.state != "member"))
        del staying[wanted:]
        if not self._nodes("gateway") or (staying and all(node.state == "member" for node in staying)):
            for node in set(nodes).difference(staying):
                self._change(node, replace(node, state="leaving"))

    def _scale_only_copies(self, member: NodeLoad, full_bytes_max: float) -> None:
        """Add, drain or remove storage nodes that may have the only copies. The placer replaces those that are down."""
        settings, capacity, staying, draining = self._settings, self._fleet.capacity, [], []
        states = {node: member.storage.get(node.name, StorageState()) for node in self._nodes("storage")}
        is_served = any(each.is_complete for each in states.values())

        # Each node is on its way out, on an unwanted host, or staying. One goes only when it has no replica left.
        for node, stored in states.items():
            is_down = self._has_lasted(("down", node), settings.host_lost_seconds, holds=not stored.is_reachable)
            is_down |= node.host in capacity.unwanted and not (capacity.is_up(node.host) or stored.is_reachable)
            if is_down or node.state == "leaving":
                # The placer could give a replica to any other node after this report.
                if is_served and not stored.replica_count and (is_down or stored.is_draining):
                    self._change(node, None)
            elif node.host in capacity.unwanted:
                draining.append(node)
            else:
                staying.append(node)
                if stored.is_complete:
                    self._change(node, replace(node, state="member"))

        # A node is added for the size, in place of one whose disk is filling, or for a second zone.
        size_bytes, zones = member.size_bytes, self._zones(staying)
        roomy = [node for node in staying if not capacity.is_filling(node.host)]
        wanted = max(storage_count(settings, size_bytes, full_bytes_max), REPLICAS)
        if len(staying) < max(settings.storage_nodes_max, REPLICAS) and len(roomy) < wanted:
            self._add_storage()
        elif len(zones) < REPLICAS:
            self._add_storage(outside=zones)

        # A node is surplus only if all are staying and safe, and each has room for a further share.
        is_surplus = len(staying) == len(states) > storage_count(settings, SIZE_MARGIN * size_bytes, full_bytes_max)
        is_surplus = is_surplus and all(
            states[node].is_safe and not capacity.is_filling(node.host, REPLICAS * size_bytes / len(staying))
            for node in staying
        )
        if self._has_lasted("surplus", settings.shrink_seconds, holds=is_surplus):
            draining += reversed(staying)

        # One node starts leaving in a step, and only if reachable nodes in two zones remain.
        for node in draining:
            if len(self._zones([each for each in staying if each != node and states[each].is_reachable])) >= REPLICAS:
                self._change(node, replace(node, state="leaving"))
                break

    def _zones(self, nodes: list[Node]) -> set[str]:
        return {self._fleet.capacity.hosts[node.host].zone for node in nodes}

    def _add_storage(self, outside: Collection[str] = ()) -> bool:
        """Add a storage node outside these zones, unless its host is busy. Return whether there is a host for one."""
        fleet, taken = self._fleet, {node.host for node in self._nodes("storage")}
        hosts = [name for name in self._hosts(fleet.capacity.open) if name not in taken]
        hosts = [name for name in hosts if not fleet.capacity.is_filling(name)]
        hosts = [name for name in hosts if fleet.capacity.hosts[name].zone not in outside]
        self._add("storage", [name for name in hosts if fleet.build_counts.get(name, 0) < BUILDS_MAX])
        return bool(hosts)

    def _add_gateway(self, storage: Mapping[str, StorageState]) -> None:
        """Add a gateway to a busy region, unless an earlier addition has yet to show its effect."""
        nodes, hosts = self._nodes("gateway") + self._nodes("storage"), self._hosts(self._fleet.capacity.open)
        is_joining = any(node.state == "joining" and self._fleet.capacity.is_up(node.host) for node in nodes)
        states = [storage.get(node.name, StorageState()) for node in self._nodes("storage", ("member",))]
        if is_joining or not any(each.is_complete for each in states):
            return

        # A gateway that is leaving still runs, so keeping it is quicker than starting another. A new one prefers a host
        # that already serves the cluster and has a free core.
        if leaving := [node for node in self._nodes("gateway", ("leaving",)) if node.host in hosts]:
            self._change(leaving[0], replace(leaving[0], state="member"))
        elif len(self._nodes("gateway")) < self._settings.gateways_max:
            serving = self._nodes("gateway") + (self._nodes("full") if self._placement.layout == "full" else [])
            used = {node.host for node in serving if self._fleet.has_free_core(node.host)}
            if self._placement.layout != "full" and len(self._zones(serving)) < GATEWAYS_MIN:
                used = set()  # surviving the loss of a zone comes first
            self._add("gateway", sorted(used.intersection(hosts)) or hosts)

    def _add(self, role: Role, hosts: Collection[str]) -> None:
        """Add a node on the best of these hosts, if there is any."""
        assert role in ("gateway", "storage")

        # Nodes that the cluster cannot do without are spread over zones. Then disk space or idle time decides.
        placement, capacity = self._placement, self._fleet.capacity
        is_spread = role == "storage" or placement.layout != "full"
        zones = [capacity.hosts[node.host].zone for node in self._nodes(role) if is_spread]

        def rank(name: str) -> tuple[float, ...]:
            cost = -capacity.disks[name].room_bytes if role == "storage" else self._fleet.busy.get(name, 0.0)
            return zones.count(capacity.hosts[name].zone), cost, capacity.node_counts[name]

        if hosts:
            node = Node(placement.last_extra + 1, min(hosts, key=rank), replace(self._slot, role=role), "joining")
            self._placement = replace(placement, extras=(*placement.extras, node), last_extra=node.number)

    def _change(self, old: Node, new: Node | None) -> None:
        """Replace a gateway or a storage node, or remove it if `new` is None."""
        assert new is None or (new.number, new.host, new.slot) == (old.number, old.host, old.slot)
        extras = [new if node == old else node for node in self._placement.extras]
        self._placement = replace(self._placement, extras=tuple(filter(None, extras)))

    def _hosts(self, among: Collection[str]) -> list[str]:
        capacity = self._fleet.capacity
        wanted = [name for name in among if name not in capacity.unwanted]
        return sorted(name for name in wanted if capacity.hosts[name].region == self._slot.region)

    def _nodes(self, role: Role, states: Collection[str] = ("joining", "member", "leaving")) -> list[Node]:
        slot = replace(self._slot, role=role)
        nodes = self._placement.all_nodes
        return [node for node in nodes if node.slot == slot and node.state in states and not node.is_standby]

    def _has_lasted(self, name: object, seconds: float, *, holds: bool) -> bool:
        """Check whether the condition with this name has held in every step for so long."""
        if holds:
            self._since[name] = self._earlier.get(name, self._fleet.now)
        return holds and self._fleet.now - self._since[name] >= seconds
