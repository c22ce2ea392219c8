"""What the console and Prometheus poll on the API port. Nothing here wakes a cluster, or keeps one awake.

The caller has checked the privileges (`named_clusters`). `deploy.control.fleet.monitor` adds the other hosts.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from pathlib import Path

import msgspec

from deploy.control import machine
from deploy.control.service.clusters import DATA_NAME, Cluster, ClusterStore
from deploy.control.service.maintenance import Maintenance
from deploy.control.service.operations import Response
from deploy.control.service.supervisor import Supervisor
from deploy.server.admin.api import ControlError, fetch_node_state
from deploy.server.monitoring.metric_history import Point
from deploy.server.monitoring.status import NodeStatus
from journal.process_time import trusted_time

NODE_SECONDS_MAX = 3.0
NODE_BYTES_MAX = 2 << 20
THREADS_MAX = 4
Sample = tuple[str, dict[str, str], float]
"""The name, the labels and the value of a time series."""


class NodeReport(msgspec.Struct):
    """A node's status and the points of its charts. Without a status or a `problem`, the node is asleep."""

    status: NodeStatus | None = None
    history: list[Point] = []
    problem: str = ""


class Monitor(ABC):
    """Observes the clusters on this host."""

    def __init__(self, store: ClusterStore, supervisor: Supervisor, maintenance: Maintenance) -> None:
        self._maintenance = maintenance
        self._store = store
        self._supervisor = supervisor
        self._threads = machine.thread_pool(THREADS_MAX)  # a silent node must not block the threads that save
        self._fetches: dict[str, asyncio.Future[NodeReport]] = {}

    @abstractmethod
    async def overview(self, listing: Response, *, is_operator: bool) -> Response:
        """Add to a response of ListNamedClusters what the console shows besides."""

    @abstractmethod
    def refusal(self) -> str:
        """Return why a load balancer should avoid this host, or "". Its API port is closed while it starts or stops."""

    async def gauges(self, backup_seconds: float) -> list[Sample]:
        """Return the operator's samples about nodes and backups. Their number does not depend on the clusters."""
        supervisor, counts = self._supervisor, dict.fromkeys(("running", "asleep", "failing", "locked"), 0)
        states = dict.fromkeys(supervisor.nodes_where(lambda it: it.is_failing) | self._maintenance.damaged, "failing")
        states |= dict.fromkeys(supervisor.nodes_where(lambda it: it.is_locked), "locked")
        for each in self._store.all():
            is_running = supervisor.is_running(each.identifier) or supervisor.is_kept(each.identifier)
            counts[states.get(each.identifier, "running" if is_running else "asleep")] += 1
        found: list[Sample] = [("boreal_host_nodes", {"state": state}, count) for state, count in counts.items()]
        if backups := self._maintenance.backups.values():
            oldest = min(each.current_at for each in backups)
            found.append(("boreal_backup_timestamp_seconds", {}, oldest))
            found.append(("boreal_backup_overdue", {}, trusted_time() - oldest > 2 * backup_seconds))
        if (failed_count := self._maintenance.failed_backup_count) or backups:
            found.append(("boreal_backups_failed", {}, failed_count))
        return found

    @abstractmethod
    async def cluster_report(self, peers: list[Cluster]) -> NodeReport:
        """Return the report of the first of these peer clusters that has a working node."""

    async def node_report(self, identifier: str) -> NodeReport:
        """Return the report of a node on this host. Concurrent calls share one request."""
        if self._supervisor.condition(identifier).is_failing:
            return NodeReport(problem="its node keeps failing")
        await self._supervisor.resume([identifier])
        if not self._supervisor.is_running(identifier):
            return NodeReport()
        if identifier not in self._fetches:
            data = self._store.directory(identifier) / DATA_NAME
            fetch = self._fetches[identifier] = machine.in_thread(self._threads, _fetch, data)
            fetch.add_done_callback(lambda _: self._fetches.pop(identifier))
        done, _ = await asyncio.wait([self._fetches[identifier]], timeout=NODE_SECONDS_MAX)
        return done.pop().result() if done else NodeReport(problem="its node does not respond")


def _fetch(data: Path) -> NodeReport:
    try:
        return msgspec.json.decode(fetch_node_state(data)[:NODE_BYTES_MAX], type=NodeReport)
    except ControlError, OSError:  # their messages name the host's directories
        return NodeReport(problem="its node is starting or stopping")
    except ValueError, RecursionError:  # a tenant may have taken over the process
        return NodeReport(problem="its node's status is invalid or too large")
