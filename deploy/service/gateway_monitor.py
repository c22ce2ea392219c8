"""Health, status and metrics of a gateway host. The parent answers, so that monitoring keeps no gateway awake.

The parent has no catalog, so it authenticates remote requests for /status and /metrics as a witness does. /load needs
no authentication, like /ready. Imported on the first such request.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

from aiohttp import web
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from deploy import VERSION
from deploy.admin.api import Control
from deploy.admin.handlers import AdminHandlers
from deploy.config import Config
from deploy.monitoring.host_metrics import HOST_METRICS
from deploy.monitoring.status import NodeStatus
from deploy.node.file_limits import descriptor_limit, http_connections_max
from deploy.node.process import encryption_problems, kms_key_in_use
from deploy.service.channel import BUSY_SHARES
from deploy.service.gateway_pool import GatewayPool
from frontend.http.app import HttpServer
from frontend.http.auth import Login
from frontend.http.browsers import BrowserPolicy
from frontend.wire.auth.admission import AuthConfig, Authenticator
from frontend.wire.tls import ServerTls


class GatewayMonitor(Collector):
    """The parent's HTTP server, and what it reports.

    Args:
        began: When the parent started, on the monotonic clock.
    """

    def __init__(self, config: Config, pool: GatewayPool, access: AuthConfig, began: float, control: Control) -> None:
        self._config = config
        self._pool = pool
        self._began = began
        self._admission = Authenticator(
            access, None, tls_required=config.access.tls_required, cluster=config.node.cluster
        )
        browsers = BrowserPolicy(
            [config.ports.http_host, *config.ports.http_allowed_hosts], config.ports.http_allowed_origins
        )
        login, routes = (
            Login(self._admission, None, list),
            [web.get("/load", self._load), *AdminHandlers(control).routes],
        )
        # The next request of a client may be one for a gateway.
        self.server = HttpServer(self, login, self, browsers, routes, keeps_alive=False)

    async def start(self, tls: ServerTls | None) -> None:
        """Prepare to serve connections."""
        await self.server.start([], tls, http_connections_max(descriptor_limit()))

    async def stop(self) -> None:
        """Close all connections."""
        await self.server.stop()
        self._admission.close()

    def reload(self, access: AuthConfig, tls: ServerTls | None) -> None:
        """Use these access rules and certificates for new connections."""
        self._admission.access = access
        self.server.set_tls(tls)

    @property
    def is_ready(self) -> bool:
        """Check whether a gateway is ready. A host without one is, unless the last one or the probe has failed."""
        pool = self._pool
        serving = pool.in_phase("serving")
        if serving and not pool.is_closed:
            return any(each.load.is_ready for each in serving)
        is_late = any(each.is_late for each in pool.in_phase("starting"))
        return not (pool.is_closed or pool.failures or pool.probe.problem or is_late)

    async def check_ready(self) -> bool:
        """Return `is_ready`, after asking the members if no gateway is in contact with them."""
        if not (self._pool.is_closed or self._pool.in_phase("serving")):
            await self._pool.probe.check()
        return self.is_ready

    async def full_status(self) -> NodeStatus:
        """Return `status` with the current readiness. The parent does not know the ranges."""
        await self.check_ready()
        return self.status()

    def status(self) -> NodeStatus:
        """Return the sums of the gateways' last reports, with the oldest one's connection to the journal."""
        config, pool = self._config, self._pool
        reports = [each.report.status for each in pool.gateways if each.report is not None]
        status = NodeStatus(
            ready=self.is_ready,
            draining=pool.is_closed,
            leader=False,
            name=config.node.name,
            node_id=reports[0].node_id if reports else 0,
            region=config.node.region,
            roles=config.node.roles,
            kind=config.node.kind,
            version=VERSION,
            position=min([each.position for each in reports], default=0),
            journal_position=max([each.journal_position for each in reports], default=0),
            sessions=sum(each.sessions for each in reports),
            transactions_open=sum(each.transactions_open for each in reports),
            uptime_seconds=round(time.monotonic() - self._began, 3),
            resident_bytes=sum(each.resident_bytes for each in reports),
            kms_key=kms_key_in_use(self._config),
            gateways=len(pool.gateways),
            gateway_load=round(pool.load, 2),
            problems=list(dict.fromkeys(problem for each in reports for problem in each.problems)),
        )
        status.problems += encryption_problems(self._config.encryption)
        if reports:
            status.member, status.leader_name = reports[0].member, reports[0].leader_name
            status.waiting_for = reports[0].waiting_for
        elif not status.ready and not pool.is_closed:
            problem = pool.probe.problem
            status.waiting_for = f"the members: {problem}" if problem else "a gateway to start; the log has the reason"
        if pool.load > BUSY_SHARES[1]:
            status.problems.append(f"The gateways of this host are {pool.load:.0%} busy. Add a gateway host.")
        return status

    def collect(self) -> Iterator[Metric]:
        """Yield the host's metrics, and those of each gateway with the label `gateway`."""
        for name, (text, value) in HOST_METRICS.items():
            yield GaugeMetricFamily(name, text, value(self._pool))
        families: dict[str, Metric] = {}
        for gateway in self._pool.gateways:
            label = {"gateway": str(gateway.number)}
            for each in gateway.report.metrics if gateway.report is not None else ():
                family = families.setdefault(each.name, Metric(each.name, each.documentation, each.type))
                family.samples += [sample._replace(labels=sample.labels | label) for sample in each.samples]
        yield from families.values()

    async def _load(self, request: web.Request) -> web.Response:
        pool = self._pool
        return web.json_response(
            {"gateways": len(pool.gateways), "gateways_max": pool.count_max, "load": round(pool.load, 3)}
        )
