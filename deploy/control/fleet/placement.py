"""Chooses the hosts of a journal's members. These functions do no I/O."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec.structs import replace

from deploy.control.fleet.links import Links
from deploy.control.fleet.state import MEMBERS, Host, Node, Placement, Slot, State
from deploy.control.service.clusters import SYSTEM, new_identifier
from deploy.control.service.settings import ServiceSettings
from deploy.server.data.disk_space import is_low
from journal.proposals.transaction_ids import LEASED_NODES

EVICTION_TRIES_MAX = 32
_NUMBER_MAX = min(LEASED_NODES) - 1


class Disk(NamedTuple):
    """A host's free space beyond its reserve, and the fields of its `Presence` with the other names."""

    room_bytes: int
    total_bytes: int
    evicted: str = ""


@dataclass(frozen=True)
class Capacity:
    """The hosts at one time.

    Attributes:
        open: Those that can take another node.
        unwanted: Those whose nodes are to be replaced.
        disks: Those of the hosts that are up.
    """

    hosts: Mapping[str, Host]
    node_counts: Mapping[str, int]
    open: Collection[str]
    unwanted: Collection[str]
    disks: Mapping[str, Disk] = field(default_factory=dict)

    @classmethod
    def of(cls, state: State, links: Links, lost: Collection[str] = ()) -> Capacity:
        """Return the capacity as this host sees it."""
        unwanted = {*lost, *(name for name, host in state.hosts.items() if host.is_draining)}
        up = {name: links.present[name] for name in state.hosts if links.is_up(name)}
        roomy = {name for name in up if up[name].has_space and state.node_counts[name] < state.hosts[name].nodes_max}
        disks = {name: Disk(it.free_bytes - it.reserve_bytes, it.total_bytes, it.evicted) for name, it in up.items()}
        return cls(state.hosts, state.node_counts, roomy - unwanted, unwanted, disks)

    def is_up(self, name: str) -> bool:
        """Check whether a host is connected and not stopping."""
        return name in self.disks

    def has_room(self, name: str, size_bytes: float) -> bool:
        """Check whether a host is up and can store this much more. Any host can store nothing."""
        return not size_bytes or (name in self.disks and self.disks[name].room_bytes >= size_bytes)

    def is_filling(self, name: str, size_bytes: float = 0) -> bool:
        """Check whether a host is known to be low on disk space once it stores this much more."""
        disk = self.disks.get(name)
        return disk is not None and is_low(int(disk.room_bytes - size_bytes), disk.total_bytes)


def new_placement(slots: list[Slot], settings: ServiceSettings) -> Placement:
    """Return the placement of a new journal, without nodes."""
    window_seconds = settings.cluster_config().limits.conflict_window_seconds
    return Placement(slots[0].cluster, tuple(slots), conflict_window_seconds=window_seconds)


def system_placement(generation: int, host: str, member_count: int) -> Placement:
    """Return the placement of a new system cluster with `member_count` slots, which one host founds."""
    placement = Placement(f"{SYSTEM}{generation}", (Slot("", "full", SYSTEM),) * member_count)
    return with_node(placement, host, placement.slots[0], is_founder=True)


def emptied(placement: Placement) -> Placement:
    """Return a placement without nodes, whose new journal refuses the old members. Certificates limit its name."""
    journal = f"{placement.key}-{new_identifier()[:4]}"
    return Placement(journal, placement.slots, conflict_window_seconds=placement.conflict_window_seconds)


def source_hosts(state: State, links: Links, identifier: str) -> list[str]:
    """Return the hosts with a working member of a cluster. A clone is made from such a member's files, on its host."""
    origin = state.placements[state.clusters[identifier].placement]
    members = [node for node in origin.nodes if node.identifier == identifier and node.state == "member"]
    return [node.host for node in members if links.can_run(node.host, origin)]


def drain_obstacle(state: State, name: str) -> str:
    """Return why a host's members could not move even if all other hosts were up, or ""."""
    unwanted = {name, *(each.name for each in state.hosts.values() if each.is_draining)}
    capacity = Capacity(state.hosts, state.node_counts, state.hosts.keys() - unwanted, unwanted)

    for placement in state.placements.values():
        # A draining host ranks last, so `choose` keeps it only if no other host fits its slot.
        is_here = any(node.host == name for node in placement.nodes)
        if is_here and (slot := choose(placement, capacity).get(state.hosts[name])):
            place = slot.region or "the fleet"
            return f"{place} has no other host for the members of host {name}: add one with `boreal fleet token`"

        # Storage nodes with the only copies leave only while two zones remain (`scaling`).
        if placement.layout != "full" and any(node.host == name for node in placement.extras):
            region = state.hosts[name].region
            if len({state.hosts[each].zone for each in capacity.open if state.hosts[each].region == region}) < 2:
                return f"{region} needs two zones for the ranges of host {name}: add a host with `boreal fleet token`"
    return ""


def choose(placement: Placement, capacity: Capacity, member_bytes: int = 0) -> dict[Host, Slot]:
    """Return a different host for each slot in order, and then for each standby that a host is available for.

    The result ends at the first slot that no host can fill.
    Spreading over regions and zones matters most, then leaving a node where it is, then disk space, and then an even
    load. An evicted member moves only to a host that it does not fill in turn.

    Args:
        member_bytes: The disk space that a new full member needs.
    """
    nodes = {node.host: node for node in placement.nodes}
    chosen: dict[Host, Slot] = {}

    def rank(host: Host) -> tuple[object, ...]:
        zones = [each.zone for each in chosen if each.region == host.region]

        # The order is: a member that is there, a node that is joining, a new host with room, a member that has been
        # evicted, and a new host that would be filling.
        age: tuple[int, ...]
        if (node := nodes.get(host.name)) is None:
            age = 4 if capacity.is_filling(host.name, member_bytes) else 2, capacity.node_counts[host.name]
        elif capacity.is_up(host.name) and capacity.disks[host.name].evicted == placement.key:
            age = (3,)
        else:
            age = node.state != "member", node.is_standby, node.number
        return host.name in capacity.unwanted, len(zones), zones.count(host.zone), age, host.name

    def fits(host: Host, slot: Slot) -> bool:
        if (node := nodes.get(host.name)) is not None:
            return node.slot == slot and node.state != "leaving"
        has_room = slot.role != "full" or capacity.has_room(host.name, member_bytes)
        return has_room and host.name in capacity.open and slot.region in ("", host.region)

    def best(slot: Slot) -> Host | None:
        candidates = [host for host in capacity.hosts.values() if host not in chosen and fits(host, slot)]
        return min(candidates, key=rank, default=None)

    for slot in placement.slots:
        if (host := best(slot)) is None:
            return chosen
        chosen[host] = slot

    # A standby is optional, so unlike a voter it never stays on an unwanted host.
    for slot in placement.standby_slots:
        if (host := best(slot)) is not None and host.name not in capacity.unwanted:
            chosen[host] = slot
    return chosen


def zone_count(hosts: Iterable[Host]) -> int:
    """Return the number of different zones among hosts of any regions."""
    return len({(host.region, host.zone) for host in hosts})


def to_evict(name: str, sizes: Mapping[Placement, int], capacity: Capacity) -> str:
    """Return `Presence.evicted` given the sizes of a host's members: the last one, or the largest that can move."""
    if not capacity.is_up(name):
        return ""
    disk = capacity.disks[name]
    if not capacity.is_filling(name):  # free space fluctuates, so a move that has begun is finished
        sizes = {it: sizes[it] for it in sizes if it.key == disk.evicted and len(it.nodes) > len(it.slots)}

    # A member is named only if its steward would then find another host, or it would block all other evictions.
    for placement in sorted(sizes, key=lambda each: (each.key != disk.evicted, -sizes[each]))[:EVICTION_TRIES_MAX]:
        trial = dataclasses.replace(capacity, disks={**capacity.disks, name: disk._replace(evicted=placement.key)})
        chosen = choose(placement, trial, sizes[placement])
        if len(chosen) >= len(placement.slots) and capacity.hosts[name] not in chosen:
            return placement.key
    return ""


def with_node(placement: Placement, host: str, slot: Slot, *, is_founder: bool = False) -> Placement:
    """Add a founding member or a joining node."""
    assert all(node.host != host for node in placement.nodes), "a host has at most one member of a journal"

    # Numbers wrap around below those that gateways lease, and skip the ones in use.
    count = placement.last_number
    while any(node.number == count % _NUMBER_MAX + 1 for node in placement.nodes):
        count += 1

    is_standby = not is_founder and slot in placement.standby_slots
    node = Node(count % _NUMBER_MAX + 1, host, slot, "member" if is_founder else "joining", is_founder, is_standby)
    node = replace(node, has_tables=placement.layout == "full")
    return replace(placement, nodes=(*placement.nodes, node), last_number=count + 1)


def with_voter(placement: Placement, voter: Node) -> Placement:
    """Record that a node has the vote of its slot, and that its siblings have none."""
    assert voter in placement.nodes
    changed = {each: replace(each, is_standby=each != voter) for each in (voter, *placement.siblings(voter))}
    return replace(placement, nodes=tuple([changed.get(each, each) for each in placement.nodes]))


def plan(placement: Placement, capacity: Capacity, member_bytes: int = 0) -> Placement:
    """Add the nodes that should join, and mark those that should leave.

    A member leaves only when all chosen hosts have members, so every slot keeps a copy throughout a repair.
    """
    # A journal from the time when the fleet was small is replicated as soon as three zones can take it.
    if len(placement.slots) == 1:
        replicated = replace(placement, slots=placement.slots * MEMBERS)
        if zone_count(choose(replicated, capacity, member_bytes)) == MEMBERS:
            placement = replicated

    chosen = {host.name: slot for host, slot in choose(placement, capacity, member_bytes).items()}
    if len(chosen) < len(placement.slots):
        return placement

    # A joining node has nothing to lose, so it leaves as soon as it is no longer chosen.
    members = {node.host for node in placement.nodes if node.state == "member"}
    nodes = [
        replace(node, state="leaving")
        if node.host not in chosen and (node.state == "joining" or members.issuperset(chosen))
        else node
        for node in placement.nodes
    ]
    placement = replace(placement, nodes=tuple(nodes))

    if all(node.state != "leaving" for node in nodes):  # otherwise failing hosts could add nodes without end
        for host, slot in chosen.items():
            if all(node.host != host for node in nodes):
                placement = with_node(placement, host, slot)
    return placement
