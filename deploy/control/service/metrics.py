"""`GET /metrics` on the API port: the metrics of this host's clusters, as far as the caller may see them.

Prometheus cannot sign a scrape, so the caller sends an access key with HTTP Basic.
"""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import Iterable

from aiohttp import web
from prometheus_client import generate_latest
from prometheus_client.core import Metric

from deploy.control.service.channel import COUNTERS, GAUGES
from deploy.control.service.clusters import SYSTEM, Cluster, ClusterStore, cluster_of
from deploy.control.service.operations import Caller
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.supervisor import Supervisor
from frontend.http.auth import basic_credentials
from frontend.http.errors import HttpError
from frontend.wire.auth.access_keys import AccessKeys

_AWAKE = "boreal_cluster_awake"


class ServiceMetrics:
    """The handler of `/metrics`."""

    def __init__(self, settings: ServiceSettings, store: ClusterStore, supervisor: Supervisor) -> None:
        self._settings = settings
        self._store = store
        self._supervisor = supervisor
        self._keys = AccessKeys(settings.access_keys_file)
        self._one_at_a_time = asyncio.Lock()
        self.routes = [web.get("/metrics", self._handle)]

    async def _handle(self, request: web.Request) -> web.Response:
        """Respond with the metrics of the clusters on which the caller may perform `dsql:GetCluster`."""
        try:
            caller = self._authenticate(request)
        except HttpError as refusal:
            return refusal.response()
        async with self._one_at_a_time:
            if request.transport is None:  # the client gave up while it waited
                return web.Response(status=408)
            scrape = _Scrape()
            for cluster in self._store.all():
                identifier = cluster.identifier
                if self._is_visible(cluster, caller):
                    is_awake = self._supervisor.is_awake(identifier)
                    values = self._supervisor.activity.values(identifier, is_awake=is_awake)
                    origin = {"cluster": cluster_of(identifier)}
                    if cluster.membership is not None and cluster.membership.role == "gateway":
                        origin["gateway"] = cluster.membership.own.name
                    for (name, labels), value in (values | {(_AWAKE, ()): int(is_awake)}).items():
                        scrape.add(name, dict(labels, **origin), value)
                await asyncio.sleep(0)  # thousands of clusters must not stall the router
            return web.Response(body=await asyncio.to_thread(generate_latest, scrape), content_type="text/plain")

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


class _Scrape:
    """The samples of one response, as a collector of prometheus_client."""

    def __init__(self) -> None:
        kinds = {_AWAKE: "gauge", **dict.fromkeys(GAUGES, "gauge"), **COUNTERS}
        self._families = {name: Metric(name, "See docs/guides/monitor.md.", kind) for name, kind in kinds.items()}

    def add(self, name: str, labels: dict[str, str], value: float) -> None:
        if family := self._families.get(name) or self._families.get(name.rpartition("_")[0]):
            family.add_sample(name, labels, value)

    def collect(self) -> Iterable[Metric]:
        return self._families.values()
