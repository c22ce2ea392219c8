"""Decides whether the fleet can bear the absence of a host. A restart, an upgrade and a removal all ask this first.

The decision is a function of the status alone, so that `boreal fleet upgrade` can also make it for hosts of an earlier
release. A drain adds each new member before it removes the old one, so it only needs room (`drain_obstacle`).
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from deploy.control.fleet.commands import FleetStatus
from deploy.control.fleet.state import Node, Placement

WORKING = ("up", "full", "slow")
DOWN = ("silent", "lost")


def absence_obstacle(status: FleetStatus, host_id: str, *, is_final: bool = False) -> str:
    """Return why some cluster needs a host, or "".

    Args:
        is_final: The host will not return. It then also counts as needed if a cluster is waiting for its return.
    """
    hosts = {each.host.name: each for each in status.hosts}
    if host_id not in hosts or (hosts[host_id].state in DOWN and not is_final):
        return ""
    if not status.problems:  # That promises that any one host may stop, also in release 0.2.0, which excuses nothing.
        return ""

    for placement in status.placements:
        if placement.key in status.excused or all(node.host != host_id for node in placement.all_nodes):
            continue

        # A cluster that has never been replicated promises nothing, and one without a quorum has nothing to lose.
        down = [node for node in placement.all_nodes if node.host in hosts and hosts[node.host].state in DOWN]
        if not is_final and (len(placement.slots) == 1 or not _has_majority(placement.voters, down)):
            continue

        troubles = {name: f"is {each.state}" for name, each in hosts.items() if each.state not in WORKING}
        troubles |= {name: "has a failing member" for name, each in hosts.items() if placement.key in each.failing}
        if loss := _loss(placement, {host_id, *troubles}, placement.key in status.exposed, host_id):
            others = sorted({node.host for node in placement.all_nodes} & troubles.keys() - {host_id})
            causes = " and ".join(f"{hosts[name].shown_name} {troubles[name]}" for name in others)
            cluster = status.cluster_names.get(placement.key, placement.key)
            because = f", because {causes}" if causes else ""
            return f"without {hosts[host_id].shown_name}, cluster {cluster} would {loss}{because}"
    return ""


def lasting_obstacle(status: FleetStatus, host_id: str) -> str:
    """Return the `absence_obstacle` that hosts which are down cause by themselves, or "". Any other may soon pass."""
    down = {each.host.name for each in status.hosts if each.state in DOWN}
    hosts = [each if each.state in DOWN else replace(each, state="up", failing=[]) for each in status.hosts]
    placements = [each for each in status.placements if any(node.host in down for node in each.all_nodes)]
    return absence_obstacle(replace(status, hosts=hosts, placements=placements, exposed=set()), host_id)


def with_stopping(status: FleetStatus, host_ids: Collection[str]) -> FleetStatus:
    """Return a status as it is once these hosts have begun to stop."""
    hosts = [replace(each, state="stopping") if each.host.name in host_ids else each for each in status.hosts]
    return replace(status, hosts=hosts, problems=status.problems + [f"host {name} is stopping" for name in host_ids])


def _loss(placement: Placement, absent_hosts: set[str], is_exposed: bool, host_id: str) -> str:
    """Return what a cluster would suffer without these hosts, or ""."""
    absent = [node for node in placement.all_nodes if node.host in absent_hosts]

    # A standby does not count, because it takes the vote only while the cluster is awake. Raft may already count a
    # node that joins, and may still count one that leaves, so the majority must hold with each of those too.
    for state in ("member", "joining", "leaving"):
        voters = [node for node in placement.nodes if node.state in ("member", state) and not node.is_standby]
        if any(node.host == host_id for node in voters) and not _has_majority(voters, absent):
            return "have no quorum"
    if placement.layout == "full":
        return ""

    # The status does not say where each range is, so any two storage nodes may have the only copies of one.
    storage = [node.host for node in absent if node.slot.role == "storage"]
    if host_id in storage and (is_exposed or len(set(storage)) > 1):
        return "risk the last copy of some rows"
    serving = [node for node in placement.all_nodes if node.runs_sql and node.state == "member"]
    if any(node.host == host_id for node in serving) and set(serving).issubset(absent):
        return "have no node for its clients"
    return ""


def _has_majority(voters: Collection[Node], absent: Collection[Node]) -> bool:
    return 2 * sum(node not in absent for node in voters) > len(voters)
