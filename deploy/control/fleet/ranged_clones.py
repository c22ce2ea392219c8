"""Places a branch or a restore whose tables are in the archive by range.

    the founder restores the system keys ─▶ storage nodes restore a share each ─▶ `growth` and `repair` replicate both

The cluster stays CREATING throughout, so a failure at any step loses no commit.
"""

from __future__ import annotations

from msgspec.structs import replace

from deploy.control.fleet.links import Links
from deploy.control.fleet.placement import Capacity
from deploy.control.fleet.scaling import REPLICAS
from deploy.control.fleet.state import Changes, Node, Placement, State
from deploy.control.service.clusters import ClusterStore, Failure, RangeSource


def progress(state: State, links: Links, store: ClusterStore) -> Changes:
    """Return what follows from the results of this host's founders."""
    changes: Changes = {}
    for record in store.all():
        cluster = state.clusters.get(record.placement)
        if record.ranges is None or record.membership is None or cluster is None or cluster.status != "CREATING":
            continue
        placement, failure = state.placements[record.placement], record.failure
        if placement.journal != record.membership.journal:
            continue
        if placement.layout == "full":
            replica_count = (
                1 if cluster.is_returning else REPLICAS
            )  # the size may be overstated, and it has fitted before
            if (new := with_storage(placement, record.ranges, Capacity.of(state, links), replica_count)) is not None:
                changes["placement", placement.key] = new
                continue
            failure = Failure("INTERNAL_ERROR", "the hosts have too little disk space for the clone")
        if failure is not None and not cluster.is_returning:  # which is tried again, and waits for further hosts
            for name in (cluster.identifier, *cluster.peers):
                changes["cluster", name] = replace(state.clusters[name], status="FAILED", failure=failure)
            changes["placement", placement.key] = replace(placement, nodes=(), extras=())
    return changes


def with_storage(placement: Placement, source: RangeSource, capacity: Capacity, replica_count: int) -> Placement | None:
    """Add the storage nodes on which equal shares have the most room. Return None if that is too little."""
    slot = replace(placement.nodes[0].slot, role="storage")
    rooms = {
        name: capacity.disks[name].room_bytes for name in capacity.open if capacity.hosts[name].region == slot.region
    }
    hosts = sorted(rooms, key=rooms.__getitem__, reverse=True)[: source.count]
    room_bytes, count = max(((count * rooms[name], count) for count, name in enumerate(hosts, 1)), default=(0, 0))
    if room_bytes <= source.size_bytes or sum(rooms.values()) < replica_count * source.size_bytes:
        return None
    numbered = enumerate(hosts[:count], placement.last_extra + 1)
    return replace(
        placement,
        layout="ranged",
        nodes=tuple([replace(node, has_tables=False) for node in placement.nodes]),
        extras=tuple([Node(number, name, slot, "joining", is_founder=True) for number, name in numbered]),
        last_extra=placement.last_extra + count,
        source=replace(source, count=count),
    )
