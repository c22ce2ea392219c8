"""Decides which gateways and storage nodes a cluster has in one region. This module does no I/O.

| layout | a gateway reads from | storage nodes |
| --- | --- | --- |
| `full` | the files of the member on its host: it is a *secondary gateway* | only shortly before the conversion |
| any other | storage nodes | by size; one goes only when it has no replica |

A busy region gets one more gateway per `grow_seconds`, and a calm one loses one per `shrink_seconds`. Once the layout
is not `full`, it always has some.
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
SHORT_TRANSACTION_SECONDS = 0.002
"""The CPU time per commit below which gateways do harm: the member spends more on their commits than it saves."""


@dataclass(frozen=True)
class Conditions:
    """The fleet at the monotonic time `now`.

    Attributes:
        busy, build_counts: By host, the sum of `NodeLoad.cores`, and the number of joining storage nodes.
        cores, storage_counts: By host, `Presence.cores`, and the number of storage nodes.
    """

    now: float
    capacity: Capacity
    busy: Mapping[str, float]
    build_counts: Mapping[str, int]
    load_of: Callable[[Node], NodeLoad]
    cores: Mapping[str, float] = field(default_factory=dict)
    storage_counts: Mapping[str, int] = field(default_factory=dict)

    def has_free_core(self, host: str, cores_max: float = 1.0) -> bool:
        """Check whether one more process with this CPU quota could be busy. A storage node counts as a whole core."""
        free_cores = self.cores.get(host, 0) - self.busy.get(host, 0) - self.storage_counts.get(host, 0)
        return free_cores >= BUSY_SHARES[1] * cores_max


def storage_count(settings: ServiceSettings, size_bytes: float, full_bytes_max: float) -> int:
    """Return how many storage nodes a region needs for a cluster's size."""
    count = int(REPLICAS * size_bytes / min(settings.storage_node_bytes, full_bytes_max / 2))
    return min(count, settings.storage_nodes_max) if count >= REPLICAS else 0


def early_count(settings: ServiceSettings, size_bytes: float, full_bytes_max: float) -> int:
    """Return the same while the members have the tables. Nothing reads those nodes, so only a conversion needs them."""
    return storage_count(settings, size_bytes, full_bytes_max) if size_bytes >= full_bytes_max / 2 else 0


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

    # `near` are the nodes that could take over its clients. Once the layout is not `full`, only gateways that read
    # ranges can, and a member gives up all its sessions as soon as one of them is ready.
    near = [each for each in placement.all_nodes if each.slot.cluster == node.slot.cluster and each.state == "member"]
    near = [each for each in near if placement.layout == "full" or _reads_ranges(each)]
    if placement.layout != "full" and node.slot.role == "full":
        return Shed(own.client_count) if own.client_count and any(load_of(each).is_ready for each in near) else None

    # A busy node sheds only to a gateway that is not busy. One that has columns keeps its sessions, whose
    # analytic queries would wait for the gateway to load them again.
    counts = {each: load_of(each).active_count for each in near if load_of(each).is_ready and not each.is_standby}
    calm = [each for each in counts if each.slot.role == "gateway" and load_of(each).busy < BUSY_SHARES[1]]
    if not calm or own.busy <= BUSY_SHARES[1] or own.uses_columns:
        return None

    # The move takes neither node past the mean, so that the sessions are not sent back.
    target, mean = min(calm, key=counts.__getitem__), fmean(counts.values())
    count = int(min(own.active_count - mean, mean - counts[target]))
    return Shed(count, target.number) if count > 0 else None


def _are_mostly_commits(loads: Collection[NodeLoad]) -> bool:
    """Check whether nodes run such short write transactions that the member is quicker on its own."""
    commits_per_second = sum(load.commits_per_second for load in loads)
    return sum(load.cores for load in loads) < SHORT_TRANSACTION_SECONDS * commits_per_second


def _reads_ranges(node: Node) -> bool:
    return node.slot.role == "gateway" and not node.is_secondary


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
        is_full = self._is_full

        # Earlier decisions are carried out first, so that the counts below reflect them.
        for node in self._nodes("gateway") + (self._nodes("storage") if is_full else []):
            self._advance(node, member.storage.get(node.name, StorageState()))

        # The load is that of the nodes which run SQL now. Sessions never move to a member, so an unused one is no help.
        # A gateway on an unwanted host still serves, but does not count as one that the region has.
        settings, gateways = self._settings, self._gateways(("joining", "member"))
        gateways = [node for node in gateways if node.host not in fleet.capacity.unwanted]
        members = [node for node in self._nodes("full", ("member",)) if is_full and fleet.load_of(node).active_count]
        loads = [load for load in map(fleet.load_of, members + self._gateways(("member",))) if load.is_ready]
        used = fmean([load.used for load in loads] or [0.0])
        clients = sum(load.active_count for load in loads)

        # Only CPU time counts, and not the wait for a core, which further processes would prolong. A node without
        # active clients can use much of it too, with the commits of others.
        is_futile = is_full and _are_mostly_commits(loads)
        is_busy = used > BUSY_SHARES[1] and clients > len(loads) and not is_futile
        is_calm = used < BUSY_SHARES[0] or clients <= len(self._nodes("full")) or is_futile

        # The conditions are named after the gateways, so each change of those starts their time over.
        must_grow = self._has_lasted(("busy", *gateways), settings.grow_seconds, holds=is_busy)
        may_shrink = self._has_lasted(("calm", *gateways), settings.shrink_seconds, holds=is_calm)

        if is_full:
            self._scale_storage(member.size_bytes, full_bytes_max)
        else:
            self._scale_only_copies(member, full_bytes_max)

        # Members without tables run no SQL, so their region needs gateways whatever the settings say.
        count_min = 0 if is_full else GATEWAYS_MIN
        count_max = max(settings.gateways_max, count_min)

        # At most one gateway comes or goes in a step. One that is not ready goes first.
        if len(gateways) < count_min:  # also on a full host, because reads and deletions need one
            hosts = set(self._hosts(fleet.capacity.disks)) - {node.host for node in gateways}
            self._add("gateway", sorted(hosts.intersection(fleet.capacity.open) or hosts))
        elif len(gateways) > count_max or (len(gateways) > count_min and may_shrink):
            taken = [node.host for node in gateways]  # those that remain should be on different hosts
            node = min(reversed(gateways), key=lambda each: (fleet.load_of(each).is_ready, -taken.count(each.host)))
            self._change(node, replace(node, state="leaving"))
        elif must_grow and len(gateways) < count_max:
            self._add_gateway(member.storage)
        return self._placement

    def _gateways(self, states: Collection[str] = ("joining", "member", "leaving")) -> list[Node]:
        """Return the region's gateways of the kind that its layout calls for."""
        return [node for node in self._nodes("gateway", states) if node.is_secondary == self._is_full]

    @property
    def _is_full(self) -> bool:
        return self._placement.layout == "full"

    def _is_outdated(self, gateway: Node) -> bool:
        """Check whether a gateway should leave because of what it reads from."""
        if not gateway.is_secondary:
            return self._is_full  # release 0.2.0 has added it
        member = self._placement.local_member(gateway)
        has_successor = any(self._fleet.load_of(each).is_ready for each in self._gateways(("member",)))
        return member is None or member.state != "member" or (has_successor and not self._is_full)

    def _advance(self, node: Node, stored: StorageState) -> None:
        """Finish the joining or leaving of a node that has no only copy, and give it up with its host."""
        load, is_gateway = self._fleet.load_of(node), node.slot.role == "gateway"
        is_up, is_unwanted = self._fleet.capacity.is_up(node.host), node.host in self._fleet.capacity.unwanted
        is_in_the_way = is_up and not is_gateway and not self._fleet.capacity.has_room(node.host, 1)
        is_orphan = node.is_secondary and self._placement.local_member(node) is None

        # A node goes immediately if its host or its member is gone, or if it is a storage node on a disk without room.
        if (is_unwanted and not is_up) or is_orphan or is_in_the_way:
            self._change(node, None)
        elif node.state == "leaving" and is_gateway:
            # A gateway waits for its clients to move, but does not hold up the drain of its host for good.
            is_overdue = self._has_lasted(("drained", node), self._settings.shrink_seconds, holds=is_unwanted)
            if is_overdue or self._has_lasted(node, UNUSED_SECONDS, holds=is_up and not load.client_count):
                self._change(node, None)
        elif node.state == "leaving":
            if not (stored.replica_count and self._has_range_readers):  # the members have every row
                self._change(node, None)
        elif is_gateway and self._is_outdated(node):
            self._change(node, replace(node, state="leaving"))
        elif is_unwanted and is_gateway:
            # If only gateways run SQL, a successor on a host that stays must be ready first.
            hosts = {each.host for each in self._gateways(("member",)) if self._fleet.load_of(each).is_ready}
            if self._is_full or hosts.difference(self._fleet.capacity.unwanted):
                self._change(node, replace(node, state="leaving"))
        elif node.state == "joining" and (load.is_ready if is_gateway else stored.is_complete):
            self._change(node, replace(node, state="member"))

    @property
    def _has_range_readers(self) -> bool:
        return any(map(_reads_ranges, self._nodes("gateway")))

    def _scale_storage(self, size_bytes: int, full_bytes_max: float) -> None:
        """Add or remove the storage nodes of a cluster whose members have every row."""
        settings, fleet, nodes = self._settings, self._fleet, self._nodes("storage", ("joining", "member"))

        # The count stays as it is while it lies between `least` and `most`, so a size near a limit changes nothing.
        least = max(early_count(settings, size_bytes, full_bytes_max), REPLICAS * self._has_range_readers)
        most = early_count(settings, SIZE_MARGIN * size_bytes, full_bytes_max)
        wanted = max(least, min(len(nodes), most))
        staying = [node for node in nodes if node.host not in fleet.capacity.unwanted]

        # Members keep the journal while some range has no replica, so all ranges must fit.
        room_bytes = sum(fleet.capacity.disks[name].room_bytes for name in self._hosts(fleet.capacity.open))
        if len(staying) < wanted and (nodes or room_bytes > REPLICAS * size_bytes) and self._add_storage():
            return

        # The nodes that work are kept. While gateways read from them, the others leave only when those are complete.
        staying = sorted(staying, key=lambda node: (not fleet.capacity.is_up(node.host), node.state != "member"))
        del staying[wanted:]
        if not self._has_range_readers or (staying and all(node.state == "member" for node in staying)):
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
        fleet, gateways = self._fleet, self._gateways()
        awaited = gateways + ([] if self._is_full else self._nodes("storage"))
        if any(node.state == "joining" and fleet.capacity.is_up(node.host) for node in awaited):
            return

        # A gateway that is leaving still runs, so keeping it is quicker than starting another.
        hosts = self._hosts(fleet.capacity.open)
        leaving = [node for node in self._gateways(("leaving",)) if node.host in hosts and not self._is_outdated(node)]
        if leaving:
            self._change(leaving[0], replace(leaving[0], state="member"))
        elif len(gateways) < self._settings.gateways_max:
            self._add("gateway", self._secondary_hosts(hosts) if self._is_full else self._range_hosts(hosts, storage))

    def _secondary_hosts(self, hosts: list[str]) -> list[str]:
        """Return the best of these hosts for a secondary gateway, if any has both a member and a free core."""
        fleet, slot = self._fleet, self._slot
        members = [node for node in self._placement.nodes if (node.slot, node.state) == (slot, "member")]
        loads = {node.host: fleet.load_of(node) for node in members if node.host in hosts and node.has_tables}

        # A member of release 0.2.0 reports no quota, and would not answer the gateway. Clients that arrive at another
        # host must be proxied, so the member with the most of them goes first.
        able = [name for name, load in loads.items() if load.is_ready and load.cores_max]
        free = [name for name in able if fleet.has_free_core(name, loads[name].cores_max)]
        return sorted(free, key=lambda name: -loads[name].active_count)[:1]

    def _range_hosts(self, hosts: list[str], storage: Mapping[str, StorageState]) -> list[str]:
        """Return those of these hosts that may get a gateway which reads ranges, or none while a range is missing."""
        if not any(storage.get(node.name, StorageState()).is_complete for node in self._nodes("storage", ("member",))):
            return []

        # Surviving the loss of a zone comes first, and then a host that already serves the cluster and has a free core.
        serving = self._gateways()
        if len(self._zones(serving)) < GATEWAYS_MIN:
            return hosts
        return sorted({node.host for node in serving if self._fleet.has_free_core(node.host)} & {*hosts}) or hosts

    def _add(self, role: Role, hosts: Collection[str]) -> None:
        """Add a node on the best of these hosts, if there is any."""
        assert role in ("gateway", "storage")

        # The nodes are spread over zones. Then disk space or idle time decides.
        placement, capacity = self._placement, self._fleet.capacity
        zones = [capacity.hosts[node.host].zone for node in self._nodes(role) if not node.is_secondary]

        def rank(name: str) -> tuple[float, ...]:
            cost = -capacity.disks[name].room_bytes if role == "storage" else self._fleet.busy.get(name, 0.0)
            return zones.count(capacity.hosts[name].zone), cost, capacity.node_counts[name]

        if hosts:
            node = Node(placement.last_extra + 1, min(hosts, key=rank), replace(self._slot, role=role), "joining")
            node = replace(node, is_secondary=role == "gateway" and self._is_full)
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
