"""`/metrics`, `/health` and `/ready` on the API port. None of them reaches a cluster or another host.

A tenant gets the metrics of its clusters. The operator gets those of the host and of all running nodes, so sleeping
clusters add no series to that scrape.

Prometheus cannot sign a scrape, so the caller sends an access key with HTTP Basic.
"""

from __future__ import annotations

import asyncio
import hmac
import math
from collections.abc import Callable, Iterable, Iterator

from aiohttp import web
from prometheus_client import generate_latest
from prometheus_client.core import Metric

from deploy.control.service.api import CALLS_MAX
from deploy.control.service.channel import GAUGES, OPERATOR_GAUGES
from deploy.control.service.clusters import SYSTEM, Cluster, ClusterStore, cluster_of
from deploy.control.service.metering import Metering
from deploy.control.service.model import ApiError
from deploy.control.service.monitor import Monitor, Sample
from deploy.control.service.operations import Caller
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.supervisor import Supervisor
from deploy.server.data.disk_space import DiskSpace
from deploy.server.monitoring.metrics import METRICS
from frontend.http.auth import basic_credentials
from frontend.http.errors import HttpError
from frontend.wire.auth.access_keys import DEFAULT_ACCOUNT, AccessKeys

SERVICE_GAUGES = {
    "boreal_cluster_awake": "1 while the `cluster` has a process on this host.",
    "boreal_host_nodes": "Nodes on this host, by `state`: `running`, `asleep`, `failing` (crashes or is damaged) or "
    "`locked` (lacks its KMS key).",
    "boreal_host_up": "1 if this host is connected to the fleet's `host` in `region`, and that one is not stopping.",
    "boreal_host_clock_ahead_seconds": "How far the clock of the fleet's `host` is ahead of the fleet's time, or "
    "behind if negative. 0 if they agree.",
    "boreal_clusters": "The fleet's clusters, awake or not, by `kind` (`tenant` or `system`) and `health`: `healthy`, "
    "`degraded` (lacks a voter), `unavailable` (lacks a quorum) or `locked`.",
    "boreal_history_differences": "Findings that this host's files have another history than the fleet's.",
    "boreal_backups_failed": "Clusters whose latest backup by this host has failed, and the fleet's state.",
    "boreal_account_quota_ratio": "The used share of each `quota` above 0 that the operator has set for an `account`.",
    "boreal_accounts_over_disk_share": "Accounts that have used up their share of this host's disk.",
}
"""The gauges that no node has, with their descriptions."""


class ServiceMetrics:
    """The handlers.

    Args:
        certificates: Returns `ServerCertificates.expiry_times`.
    """

    def __init__(
        self,
        settings: ServiceSettings,
        store: ClusterStore,
        supervisor: Supervisor,
        monitor: Monitor,
        metering: Metering,
        certificates: Callable[[], dict[str, float]],
    ) -> None:
        self.disk = DiskSpace(settings.directory, None)
        self._monitor = monitor
        self._metering = metering
        self._certificates = certificates
        self._settings = settings
        self._store = store
        self._supervisor = supervisor
        self._keys = AccessKeys(settings.access_keys_file)
        self._one_at_a_time = asyncio.Lock()
        self.routes = [web.get("/metrics", self._handle), web.get("/health", _health), web.get("/ready", self._ready)]

    async def _ready(self, _: web.Request) -> web.Response:
        refusal = self._monitor.refusal()
        return web.Response(status=503 if refusal else 200, text=f"{refusal or 'ready'}\n")

    async def _handle(self, request: web.Request) -> web.Response:
        try:
            caller = self._authenticate(request)
        except HttpError as refusal:
            return refusal.response()
        accounts, account = self._store.accounts, caller.key.account
        try:
            with accounts.calling(account, CALLS_MAX):
                async with accounts.queue("scrape", account):  # so that the accounts alternate
                    await accounts.take_turn(account)
                    return await accounts.metered(lambda: account, self._scrape(request, caller))
        except ApiError as error:
            return web.Response(status=error.status, text=f"{error}\n")

    async def _scrape(self, request: web.Request, caller: Caller) -> web.Response:
        async with self._one_at_a_time:
            if request.transport is None:  # the client gave up while it waited
                return web.Response(status=408)
            scrape = _Scrape()
            if is_operator := caller.may("GetFleet", self._settings.cluster_arn(DEFAULT_ACCOUNT, "*")):
                scrape.add([*self._of_host(), *await self._monitor.gauges(self._settings.backup_seconds)])
            for cluster in self._store.all():
                scrape.add(self._of_node(cluster, caller, is_operator))
                await asyncio.sleep(0)  # thousands of clusters must not stall the router
        body = await self._store.accounts.compute(caller.key.account, lambda: generate_latest(scrape))
        return web.Response(body=body, content_type="text/plain")

    def _of_host(self) -> Iterator[Sample]:
        disk = self.disk
        yield "boreal_ready", {}, not self._monitor.refusal()
        disk.measure()
        disk.record_trend()  # only here, so that a service at rest does nothing
        yield "boreal_disk_size_bytes", {}, disk.total_bytes
        yield "boreal_disk_free_bytes", {}, disk.free_bytes
        yield "boreal_disk_room_bytes", {}, max(disk.room_bytes, 0)
        yield "boreal_disk_until_full_seconds", {}, math.inf if (left := disk.seconds_until_full) is None else left
        yield "boreal_accounts_over_disk_share", {}, len(self._metering.warnings())
        for account, uses in self._metering.use_by_account().items():
            for quota, used in uses.items():
                if most := getattr(self._store.accounts.quotas(account), quota):
                    yield "boreal_account_quota_ratio", {"account": account, "quota": quota}, used / most
        for setting, expires_at in self._certificates().items():
            yield "boreal_certificate_expires_timestamp_seconds", {"setting": setting}, expires_at
        for (name, labels), value in self._supervisor.activity.totals.items():
            yield name, dict(labels), value

    def _of_node(self, cluster: Cluster, caller: Caller, is_operator: bool) -> Iterator[Sample]:
        identifier, membership = cluster.identifier, cluster.membership
        is_awake = self._supervisor.is_awake(identifier)
        gauges: tuple[str, ...] = GAUGES if is_awake else ()
        if is_operator and self._supervisor.is_running(identifier):
            gauges += OPERATOR_GAUGES
        elif not self._is_visible(cluster, caller):
            return
        origin = {"cluster": cluster_of(identifier)}
        if membership is not None and membership.role != "full":
            origin[membership.role] = membership.own.name
        yield "boreal_cluster_awake", origin, is_awake
        for (name, labels), value in self._supervisor.activity.values(identifier, gauges).items():
            yield name, dict(labels, **origin), value

    def _is_visible(self, cluster: Cluster, caller: Caller) -> bool:
        if cluster.identifier == SYSTEM or (cluster.membership and cluster.membership.role in ("witness", "storage")):
            return False
        arn = self._settings.cluster_arn(cluster.account, cluster_of(cluster.identifier))
        return caller.may("GetCluster", arn, cluster.policy)

    def _authenticate(self, request: web.Request) -> Caller:
        if self._settings.api_uses_tls and not request.secure:
            raise HttpError("28000", "TLS is required", "Use a URL that starts with https://")
        key_id, secret = basic_credentials(request)
        key = self._keys.find(key_id)
        if key is None or not key.can_sign or not hmac.compare_digest(key.secret.encode(), (secret or "").encode()):
            raise HttpError("28P01", "send the ID and the secret of an active access key with HTTP Basic")
        return Caller(key, request.remote or "", memberships=self._settings.memberships)


async def _health(_: web.Request) -> web.Response:
    return web.Response(text="ok\n")


class _Scrape:
    """The samples of one response, as a collector of prometheus_client."""

    def __init__(self) -> None:
        self._families = {each.name: Metric(each.name, each.help, each.kind) for each in METRICS}
        self._families |= {name: Metric(name, text, "gauge") for name, text in SERVICE_GAUGES.items()}

    def add(self, samples: Iterable[Sample]) -> None:
        for name, labels, value in samples:
            (self._families.get(name) or self._families[name.rpartition("_")[0]]).add_sample(name, labels, value)

    def collect(self) -> Iterable[Metric]:
        return [each for each in self._families.values() if each.samples]
