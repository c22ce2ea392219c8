"""Checks that concern the storage hosts together: whether the tables have a place, and whether they are served.

These are functions of the inventory, the hosts' facts and the leader's overview of the ranges. They contact no host.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping

from deploy.hosts.checks import Facts, Finding
from deploy.hosts.inventory import Inventory
from storage.ranges.reports import Overview


def _by_region(inventory: Inventory) -> dict[str, list[str]]:
    regions: dict[str, list[str]] = {}
    for name in inventory.of_kind("storage node"):
        regions.setdefault(inventory.hosts[name].region, []).append(name)
    return regions


def retired_nodes(inventory: Inventory, overview: Overview) -> list[str]:
    """Return the storage nodes that are not in the inventory and still have to be drained."""
    if not inventory.of_kind("storage node"):
        return []  # the members have all tables, and the last storage node cannot be drained
    return [
        node.name
        for node in overview.nodes
        if node.name not in inventory.hosts and (node.replicas or not node.is_draining)
    ]


def check_storage(
    inventory: Inventory, facts: Mapping[str, Facts], overview: Overview, replicas: int
) -> Iterator[tuple[str, Finding]]:
    """Yield (host name, finding) for what the storage hosts lack.

    Args:
        replicas: The setting `range_replicas`.
    """
    regions = _by_region(inventory)
    held = {node.name: node.size_bytes or 0 for node in overview.nodes}
    table_bytes = sum(each.size_bytes or 0 for each in overview.ranges) or max(f.table_bytes for f in facts.values())
    for region, names in regions.items():
        copies = min(replicas, len(names))
        # No host holds two replicas of a range, so space beyond one copy of all tables does not help.
        room_bytes = sum(min(facts[name].disk_free_bytes + held.get(name, 0), table_bytes) for name in names)
        if room_bytes < copies * table_bytes:
            text = (
                f"the storage hosts of {region} have room for {room_bytes >> 20} MB, but {copies} replicas of "
                f"the tables need {copies * table_bytes >> 20} MB; add a storage host there"
            )
            yield names[0], Finding(text)
        if copies == 1 == len(regions):
            text = "each range has one replica, so its tables cannot be read while a storage host restarts or is lost"
            yield names[0], Finding(text, stops=False)
    for name in inventory.of_kind("gateway"):
        if (region := inventory.hosts[name].region) not in regions:
            yield name, Finding(f"{region} has no storage host, so reads go to another region", stops=False)


def ranges_short(inventory: Inventory, overview: Overview, replicas: int) -> int:
    """Count the ranges that lack readable replicas in some region. Return 1 if there is no range yet."""
    region_of = {node.name: node.region for node in overview.nodes}
    wanted = Counter({region: min(replicas, len(names)) for region, names in _by_region(inventory).items()})
    readable = [
        Counter(region_of.get(replica.node, "") for replica in each.replicas if replica.state in ("serving", "leaving"))
        for each in overview.ranges
    ]
    return sum(bool(wanted - found) for found in readable or [Counter()])
