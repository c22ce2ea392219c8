"""The fleet as this host sees it, for monitoring. It needs no quorum, and sends nothing unless a console is open."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections import Counter
from collections.abc import Awaitable, Callable
from itertools import product

import msgspec

from deploy.control import machine
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.links import Body, Result, Unavailable
from deploy.control.fleet.scaling import lacks_replicas
from deploy.control.fleet.state import Host, Node, Placement
from deploy.control.service.backups import Backup
from deploy.control.service.clusters import SYSTEM, Cluster
from deploy.control.service.maintenance import Maintenance
from deploy.control.service.monitor import NODE_SECONDS_MAX, Monitor, NodeReport, Sample
from deploy.control.service.node_condition import NodeCondition
from deploy.control.service.operations import Response
from deploy.control.service.wake_file import ScrubNote
from journal.channel import Kind

SURVEY_SECONDS = 1.5
"""How long all consoles share the hosts' reports."""
PING_SECONDS_MAX = 1.0


class HostReport(msgspec.Struct):
    """A host's round trips to the regions that answer, and the backups that it is in charge of."""

    console_url: str
    round_trips_ms: dict[str, float]
    backups: dict[str, Backup]
    problems: list[str]


SCRUB = Kind[bool, dict[str, ScrubNote]]("scrub")
_ECHO = Kind[bool, bool]("echo")
_HOST_REPORT = Kind[bool, HostReport]("host report")
_NODE_REPORT = Kind[str, NodeReport]("node report")


class FleetMonitor(Monitor):
    """Observes the clusters on all hosts.

    Args:
        own_problems, fleet_problems: Return the sentences of `boreal status` about this host's files, and the fleet.
        differences: Returns those of `own_problems` that are about differing histories.
    """

    def __init__(
        self,
        context: HostContext,
        maintenance: Maintenance,
        own_problems: Callable[[], Awaitable[list[str]]],
        fleet_problems: Callable[[], list[str]],
        differences: Callable[[bool], Awaitable[list[str]]],
    ) -> None:
        super().__init__(context.store, context.supervisor, maintenance)
        self._state = context.state
        self._links = context.links
        self._loads = context.loads
        self._names = context.names
        self._console_url = context.settings.api_url
        self._own_problems = own_problems
        self._fleet_problems = fleet_problems
        self._differences = differences
        self._reports: dict[str, HostReport] = {}
        self._surveying, self._surveyed_at = asyncio.Lock(), 0.0
        context.links.serve(_ECHO, lambda body: asyncio.sleep(0, body))
        context.links.serve(SCRUB, maintenance.scrub_notes)
        context.links.serve(_HOST_REPORT, self._host_report)
        context.links.serve(_NODE_REPORT, self.node_report)

    async def overview(self, listing: Response, *, is_operator: bool) -> Response:
        """Add the regions, and each cluster's members and backup. Only an operator gets hosts and their problems."""
        async with self._surveying:
            if machine.monotonic() > self._surveyed_at + SURVEY_SECONDS:
                hosts = list(self._links.present)
                reports = await asyncio.gather(*(self._ask(each, _HOST_REPORT, True) for each in hosts))
                self._reports = {host: report for host, report in zip(hosts, reports, strict=True) if report}
                self._surveyed_at = machine.monotonic()
        clusters = [each | self._cluster(each["identifier"], is_operator) for each in listing["clusters"]]
        system = self._state.placements.get(SYSTEM)
        fleet = {
            "regions": [self._region(each, is_operator) for each in listing["regions"]],
            "hasQuorum": system is None or self._health(system) != "unavailable",
            "problems": self._problems() if is_operator else [],
        }
        return listing | {"clusters": clusters, "fleet": fleet}

    def refusal(self) -> str:
        """Return why a load balancer should avoid this host, or "". Logins do not need the system cluster."""
        links = self._links
        if links.present[links.name].is_outdated:
            return "this host cannot store changes"
        has_quorum = self._state.is_alone or any(map(links.has_quorum, self._state.placements.values()))
        if links.is_removed or not has_quorum:
            return "this host reaches no cluster's quorum"
        return ""

    async def gauges(self, backup_seconds: float) -> list[Sample]:
        """Add the hosts, and the number of clusters by their health."""
        state, links, found = self._state, self._links, await super().gauges(backup_seconds)
        found.append(("boreal_history_differences", {}, len(await self._differences(True))))
        for name, host in state.hosts.items():
            found.append(("boreal_host_up", {"host": self._names.of(name), "region": host.region}, links.is_up(name)))
            if name in links.present and (ahead_us := links.present[name].clock_ahead_us) is not None:
                found.append(("boreal_host_clock_ahead_seconds", {"host": self._names.of(name)}, ahead_us / 1e6))
        locked = {key for each in links.present.values() for key in each.placements_where(lambda it: it.is_locked)}
        counts = Counter(
            ("system" if key == SYSTEM else "tenant", "locked" if key in locked else self._health(placement))
            for key, placement in state.placements.items()
            if key == SYSTEM or state.clusters[key].takes_clients
        )
        for kind, health in product(("tenant", "system"), ("healthy", "degraded", "unavailable", "locked")):
            found.append(("boreal_clusters", {"kind": kind, "health": health}, counts[kind, health]))
        return found

    async def cluster_report(self, peers: list[Cluster]) -> NodeReport:
        """Return the report of a SQL node of the first of these peer clusters that has a working one."""
        if placement := self._state.placements.get(peers[0].placement):
            able = [node for node in (*placement.voters, *placement.extras) if node.runs_sql]
            nodes = [node for each in peers for node in able if node.slot.cluster == each.identifier]
            if node := next((each for each in nodes if self._links.can_run(each.host, placement)), None):
                report = await self._ask(node.host, _NODE_REPORT, node.identifier, NODE_SECONDS_MAX + PING_SECONDS_MAX)
                return report or NodeReport(problem=f"its host in {node.slot.region} does not respond")
        return NodeReport(problem="no member that has its tables is available")

    async def _ask(
        self, host: str, kind: Kind[Body, Result], body: Body, seconds_max: float = 2 * PING_SECONDS_MAX
    ) -> Result | None:
        """Send a request, and return None if the host does not answer in time. The console shows that."""
        with contextlib.suppress(Unavailable, TimeoutError):
            async with asyncio.timeout(seconds_max):
                return await self._links.call(host, kind, body)
        return None

    async def _host_report(self, _: bool) -> HostReport:
        report = HostReport(self._console_url, {}, self._maintenance.backups, await self._own_problems())

        async def ping(region: str, host: str) -> None:
            began = machine.monotonic()
            if await self._ask(host, _ECHO, True, PING_SECONDS_MAX):
                report.round_trips_ms[region] = round(1000 * (machine.monotonic() - began), 1)

        hosts = {host.region: name for name, host in self._state.hosts.items() if self._links.is_up(name)}
        await asyncio.gather(*map(ping, hosts, hosts.values(), strict=False))
        return report

    def _problems(self) -> list[str]:
        """Return the fleet's problems without their examples, which may be the clusters and errors of any account."""
        problems = self._fleet_problems() + [each for report in self._reports.values() for each in report.problems]
        shown = map(self._names.in_text, problems)
        return [re.sub(r"(?s), such as .*", "; `boreal status` has the details", each) for each in shown]

    def _region(self, region: str, is_operator: bool) -> Response:
        hosts = sorted((each for each in self._state.hosts.values() if each.region == region), key=lambda it: it.zone)
        up = [each.name for each in hosts if self._links.is_up(each.name)]
        reports = [self._reports[each] for each in up if each in self._reports]
        if not up:
            state = "unreachable"
        else:
            state = "degraded" if len(reports) < len(hosts) else "up"
        return {
            "name": region,
            "state": state,
            "consoleUrl": reports[0].console_url if reports else "",
            "roundTripsMs": reports[0].round_trips_ms if reports else {},
            "hosts": list(map(self._host, hosts)) if is_operator else [],
        }

    def _host(self, host: Host) -> Response:
        presence, node_count = self._links.present.get(host.name), self._state.node_counts[host.name]
        conditions = {
            "unreachable": presence is None,
            "stopping": not self._links.is_up(host.name),
            "slow": host.name not in self._reports,
            "draining": host.is_draining,
            "full": node_count >= host.nodes_max or (presence is not None and not presence.has_space),
        }
        state = next(filter(conditions.get, conditions), "up")
        return {"name": self._names.of(host.name), "zone": host.zone, "state": state, "nodeCount": node_count}

    def _cluster(self, key: str, is_operator: bool) -> Response:
        if (placement := self._state.placements.get(key)) is None:  # it is waiting for its peers
            return {}
        members = [
            {
                "name": node.name,
                "region": node.slot.region,
                "host": self._names.of(node.host) if is_operator else "",
                "role": node.label,
                "state": self._node_state(node, placement),
                "connections": self._loads.of(node).client_count,
                "busy": self._loads.of(node).busy,
            }
            for node in placement.all_nodes
        ]
        backups = [report.backups[key] for report in self._reports.values() if key in report.backups]
        return {"members": members, "health": self._health(placement), "backup": max(backups, default=None)}

    def _node_state(self, node: Node, placement: Placement) -> str:
        if not self._links.is_up(node.host):
            return "unreachable"
        conditions = {
            "without its key": self._links.present[node.host].condition(placement.key).is_locked,
            "failing": not self._links.can_run(node.host, placement),
            node.state: node.state != "member",
            "asleep": not any(placement.key in each.awake for each in self._links.present.values()),
            "not ready": node.slot.role in ("full", "gateway") and not self._loads.of(node).is_ready,
        }
        return next(filter(conditions.get, conditions), "up")

    def _health(self, placement: Placement) -> str:
        voters = [node for node in placement.nodes if node.state != "joining" and not node.is_standby]
        count = sum(
            self._links.is_up(node.host)
            and self._links.present[node.host].condition(placement.key) is NodeCondition.WORKING
            for node in voters
        )
        is_degraded = count < len(placement.slots) or lacks_replicas(placement, self._links.is_up, self._loads.of)
        if 2 * count <= len(voters) or not self._loads.is_available(placement):
            return "unavailable"
        return "degraded" if is_degraded else "healthy"
