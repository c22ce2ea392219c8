"""Measures what a node of a replicated cluster reports, so that the fleet can scale the cluster."""

from __future__ import annotations

import contextlib
import time
from pathlib import Path

from deploy.control.service.channel import NodeLoad, StorageState
from deploy.server.node.gateway_sql import GatewayClient
from deploy.server.node.server import Node
from storage.mvcc.logical_sizes import database_bytes
from storage.ranges.reports import NodeOverview, Overview

COLUMNS_SECONDS = 600.0


class LoadMeter:
    """The load of a node that has started."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._batches: dict[int, int] = {}  # by the id() of each connection
        self._measured = time.monotonic(), _runnable_seconds()

    def is_outdated(self, load: NodeLoad | None) -> bool:
        """Check whether a member's readiness or voters have changed since a report. A failover waits for those."""
        node = self._node
        if load is None or node.member is None:
            return False
        return (load.is_ready, load.voters) != (node.is_ready, node.replica.consensus.voters)

    def measure(self) -> NodeLoad | None:
        """Return the load since the last call, or None if the node has no peers or runs no SQL."""
        node, journal, services = self._node, self._node.journal, self._node.services
        if services is None or node.listener is None or not node.config.node.members:
            return None
        (then, before), (now, after) = self._measured, (time.monotonic(), _runnable_seconds())
        self._measured = now, after
        # The first interval is too short to mean anything.
        load = NodeLoad(min((after - before) / max(now - then, 1.0), 1.0), _client_count(node), node.is_ready)
        connections, earlier = node.listener.connections, self._batches
        self._batches = {id(each): each.batches for each in connections}
        idle_count = sum(each.idle and earlier.get(id(each)) == each.batches for each in connections)
        load.active_count = load.client_count - idle_count
        if isinstance(journal, GatewayClient):
            load.is_ready &= not journal.remote.router.unreadable_count
        elif journal.placer is not None:
            view, overview = services.view, journal.placer.overview()
            sizes = view.sizes.version_bytes()
            load.size_bytes = sum(database_bytes(catalog, sizes) for catalog in view.catalogs.by_database.values())
            load.uses_columns = services.columns.was_used_within(COLUMNS_SECONDS)
            load.storage = {each.name: _storage_state(each, overview) for each in overview.nodes}
            load.voters = node.replica.consensus.voters
        return load


def _storage_state(node: NodeOverview, overview: Overview) -> StorageState:
    near = {each.name for each in overview.nodes if each.region == node.region and each.is_reachable}
    counts = [sum(one.node in near and one.state != "building" for one in each.replicas) for each in overview.ranges]
    is_complete = node.is_reachable and min(counts, default=0) >= min(overview.range_replicas, len(near))
    return StorageState(node.replicas, node.is_reachable, node.is_draining, is_complete)


def _client_count(node: Node) -> int:
    """Count a SQL node's connections in both protocols, whether or not they have logged in."""
    assert node.listener is not None
    count = len(node.listener.connections) + len(node.listener.pending_connections)
    return count + (node.http.connection_count if node.http is not None else 0)


def _runnable_seconds() -> float:
    """Return the time for which this thread has run or waited for a core, which a host with too few cores needs."""
    waited_ns = 0
    with contextlib.suppress(OSError):  # the kernel may be built without scheduler statistics
        waited_ns = int(Path("/proc/thread-self/schedstat").read_bytes().split()[1])
    return time.thread_time() + waited_ns / 1e9
