"""Measures what a node reports, so that the fleet can show and scale its cluster."""

from __future__ import annotations

from deploy.control import machine
from deploy.control.service.channel import BUSY_SHARES, NodeLoad, StorageState
from deploy.server.node.gateway_sql import GatewayClient
from deploy.server.node.server import Node
from storage.mvcc.logical_sizes import database_bytes
from storage.ranges.reports import Overview

COLUMNS_SECONDS = 600.0
CORES_MAX = 1.0
"""What a node can use without a quota, because its statements run on one thread."""


class LoadMeter:
    """The load of a node that has started. `earlier_bytes` stands for its size until all ranges have reported."""

    def __init__(self, node: Node, earlier_bytes: int) -> None:
        self._node = node
        self._earlier_bytes = earlier_bytes
        self._batches: dict[int, int] = {}  # by the id() of each connection
        self._measured = _times()
        self._cores_max = CORES_MAX
        self._commits_count = 0

    def is_outdated(self, load: NodeLoad | None) -> bool:
        """Check whether the node's health or its voters have changed since a report. A failover waits for those."""
        node = self._node
        if load is None:
            return False
        if load.is_stranded != node.is_stranded:
            return True
        return node.member is not None and (load.is_ready, load.voters) != (
            node.is_ready,
            node.replica.consensus.voters,
        )

    def measure(self) -> NodeLoad | None:
        """Return the load since the last call, or None for a witness and a storage node."""
        node, journal, services = self._node, self._node.journal, self._node.services
        if node.listener is None and journal.placer is None:
            return None

        # The first interval is too short to mean anything. A quota can change, but matters only to a node that works.
        before, self._measured = self._measured, _times()
        elapsed, runnable, used = (now - then for then, now in zip(before, self._measured, strict=True))
        busy, cores = (min(seconds / max(elapsed, 1.0), 1.0) for seconds in (runnable, used))
        if busy > BUSY_SHARES[0]:
            self._cores_max = min(machine.cores(), CORES_MAX)
        load = NodeLoad(busy, is_ready=node.is_ready, cores=cores, cores_max=self._cores_max)
        load.is_stranded = node.is_stranded
        if services is not None:
            load.uses_columns = services.columns.was_used_within(COLUMNS_SECONDS)
            earlier_count, self._commits_count = self._commits_count, services.committer.commits.count
            load.commits_per_second = (self._commits_count - earlier_count) / max(elapsed, 1.0)
        if node.listener is not None:
            connections, earlier = node.listener.connections, self._batches
            self._batches = {id(each): each.batches for each in connections}
            idle_count = sum(each.idle and earlier.get(id(each)) == each.batches for each in connections)
            load.client_count = _client_count(node)
            load.active_count = load.client_count - idle_count
        if not node.config.node.members:
            load.size_bytes = table_bytes(node) or 0
        elif isinstance(journal, GatewayClient):
            load.is_ready &= not journal.remote.router.unreadable_count
        elif journal.placer is not None:
            load.size_bytes = self._earlier_bytes if (size_bytes := table_bytes(node)) is None else size_bytes
            load.storage = storage_states(journal.placer.overview())
            load.voters, slowness = node.replica.consensus.voters, node.replica.slowness
            load.has_slow_disk, load.has_slow_network = slowness.has_slow_disk, slowness.has_troubled_network
            load.has_been_slow = node.config.node.name in slowness.members
            load.is_current, load.has_tables = node.has_joined, node.config.node.has_all_tables
            if node.archiver is not None:
                state = node.archiver.state
                load.is_archived = state.position > 0 and state.is_readable and not state.error
                load.has_archive_error = bool(state.error)
                load.awaits_base = bool(state.progress) or not any(base.is_by_range for base in state.bases)
        return load


def _times() -> tuple[float, float, float]:
    return machine.monotonic(), machine.runnable_seconds(), machine.cpu_seconds()


def table_bytes(node: Node) -> int | None:
    """Return the logical size of a member's cluster without reading any row, or None if the node does not know it.

    It includes the old row versions that an open transaction may need.
    """
    if (view := node.view) is not None and node.config.node.has_all_tables:
        sizes = view.sizes.version_bytes()
        return sum(database_bytes(catalog, sizes) for catalog in view.catalogs.by_database.values())
    return node.journal.placer.table_bytes if node.journal.placer is not None else None


def storage_states(overview: Overview) -> dict[str, StorageState]:
    """Return `NodeLoad.storage`."""
    states = {}
    for region in {each.region for each in overview.nodes}:
        nodes = [each for each in overview.nodes if each.region == region]
        near = {each.name: each.zone for each in nodes if each.is_reachable}
        zones = [
            [near[one.node] for one in each.replicas if one.node in near and one.serves] for each in overview.ranges
        ]
        is_complete = min(map(len, zones), default=0) >= min(overview.range_replicas, len(near))
        is_safe = min((len(set(each)) for each in zones), default=0) > 1
        for each in nodes:
            is_up = each.is_reachable
            states[each.name] = StorageState(each.replicas, is_up, each.is_draining, is_up and is_complete, is_safe)
    return states


def _client_count(node: Node) -> int:
    """Count a SQL node's connections in both protocols, whether or not they have logged in."""
    assert node.listener is not None
    count = len(node.listener.connections) + len(node.listener.pending_connections)
    return count + (node.http.connection_count if node.http is not None else 0)
