"""Decides when the members of a cluster give up their tables. This module does no I/O.

    full ──large, and safe──▶ converting ──safe, and gateways ready: one member at a time──▶ ranged

A cluster is *safe* while the archive has all its keys, and each of its regions has every range in two zones. There is
no way back. From `converting` on, `scaling` treats the storage nodes as the only copies.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection

from msgspec.structs import replace

from deploy.control.fleet.placement import Capacity
from deploy.control.fleet.state import Node, Placement
from deploy.control.service.channel import NodeLoad

DISK_PARTS = 4
"""A cluster is converted when its tables are this part of the smallest disk of its members."""


def full_bytes_max(placement: Placement, capacity: Capacity) -> float:
    """Return the size from which a cluster is converted, or infinity if it lacks an archive or a second zone."""
    hosts = [node.host for node in placement.nodes if node.slot.role == "full"]
    if not all(capacity.hosts[name].backup_target for name in hosts):
        return math.inf
    for slot in placement.slots_of("storage"):
        if len({host.zone for host in capacity.hosts.values() if host.region == slot.region}) < 2:
            return math.inf
    sizes = [capacity.disks[name].total_bytes for name in hosts if name in capacity.disks]
    return min(filter(None, sizes), default=math.inf) / DISK_PARTS


def is_due(placement: Placement, size_bytes: int, size_max: float, capacity: Capacity) -> bool:
    """Check whether a cluster should be converting. Half the size will do if a load or others are filling the disks."""
    is_tight = any(capacity.is_filling(node.host, size_bytes) for node in placement.nodes if node.slot.role == "full")
    return placement.layout == "converting" or (placement.layout == "full" and size_bytes >= size_max / (1 + is_tight))


def obstacle(placement: Placement, member: NodeLoad, capacity: Capacity) -> str:
    """Return why a member must keep its tables according to its report, or ""."""
    if not member.is_current:
        return "a member lacks a quorum"
    # A host of an earlier release would write the placement back without its layout.
    if len({host.release for host in capacity.hosts.values()}) > 1:
        return "the hosts have different releases"
    if not member.is_archived:
        return "its archive is incomplete, or encrypted to keys that the hosts lack"

    # A node that is in the range map but not in the placement may still count as a replica.
    if not member.storage.keys() <= {node.name for node in placement.extras}:
        return "a storage node is being removed"
    safe = {node.slot for node in placement.extras if node.name in member.storage and member.storage[node.name].is_safe}
    for slot in placement.slots_of("storage"):
        if slot not in safe:
            return f"some range is not in two zones of {slot.region}"
    return ""


def next_placement(
    placement: Placement, capacity: Capacity, load_of: Callable[[Node], NodeLoad], idle: Collection[Node]
) -> Placement:
    """Take the next step for a cluster that is converting, if one is due.

    Args:
        idle: The nodes whose remaining sessions have long been idle. A restart ends those that cannot move.
    """
    assert placement.layout == "converting"
    members = [node for node in placement.nodes if node.slot.role == "full"]

    # A member restarts to give up its tables. So all must work, and the previous one must have returned without them.
    if any(node.state != "member" or not capacity.is_up(node.host) for node in placement.nodes):
        return placement  # a restart could cost the quorum
    if any(not load_of(node).is_current or (load_of(node).has_tables and not node.has_tables) for node in members):
        return placement
    if not any(node.has_tables for node in members):
        return replace(placement, layout="ranged")

    # The clients of the member and its secondary gateways need another gateway in every region. It waits for them to
    # move, unless its disk is filling. The newest member goes first, and the steward last.
    staying = [node for node in placement.extras if node.state == "member" and not node.is_secondary]
    ready = {node.slot for node in staying if load_of(node).is_ready}
    is_archived = any(load_of(node).is_archived for node in members)  # other regions may have other targets
    for node in reversed(members) if ready.issuperset(placement.slots_of("gateway")) else ():
        readers = [each for each in placement.extras if placement.local_member(each) == node]
        is_unused = all(not load_of(each).client_count or each in idle for each in (node, *readers))
        is_free = is_unused or capacity.is_filling(node.host)
        report = replace(load_of(node), is_archived=is_archived)
        if node.has_tables and is_free and not obstacle(placement, report, capacity):
            nodes = [replace(each, has_tables=False) if each == node else each for each in placement.nodes]
            extras = [each for each in placement.extras if each not in readers]
            return replace(placement, nodes=tuple(nodes), extras=tuple(extras))
    return placement
