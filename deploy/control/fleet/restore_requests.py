"""Restores any backup as a new cluster (`boreal service restore-cluster`).

    request ─▶ CREATING, with the founder on this host ─▶ `lifecycle` restores it ─▶ `repair` replicates it

The founder is on the host that carries out the request, because only that host may have the directory, and because
the backup's secret keys stay in its memory. In the state they would reach every disk, and the state's own backup.
"""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet.commands import RESTORE_CLUSTER, RESTORE_PROGRESS, RestoreOrder
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.registry import Registry
from deploy.control.service.backup_keys import secret_keys_for
from deploy.control.service.clusters import BackupSource, Cluster, Status, new_cluster
from deploy.control.service.lifecycle import Lifecycle
from deploy.server.backup.create import require_mark
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.planning import RestorePoint, parse_restore_point
from deploy.server.backup.target import open_target
from journal.process_time import trusted_time

THREADS_MAX = 2
READ_SECONDS_MAX = 20.0
"""How long the target may take to say which keys it needs. A forwarded request ends after `CALL_SECONDS_MAX`."""
PROGRESS_SECONDS_MAX = 10.0
"""How long a request waits for the end of a restore. That may take hours, and each request has an audit entry."""


class RestoreRequests:
    """Registers the handlers."""

    def __init__(self, context: HostContext, registry: Registry, lifecycle: Lifecycle) -> None:
        self._settings = context.settings
        self._state = context.state
        self._control = context.control
        self._links = context.links
        self._registry = registry
        self._lifecycle = lifecycle
        self._threads = machine.thread_pool(THREADS_MAX)  # A silent bucket must not block the threads that save.
        context.links.serve(RESTORE_CLUSTER, self._restore)
        context.links.serve(RESTORE_PROGRESS, self._progress)

    async def _restore(self, order: RestoreOrder) -> str:
        # Release 0.2.0 would drop the restore point from the record, and take the cluster for one of a lost fleet.
        if not all(each.has_backup_keys for each in self._state.hosts.values()):
            raise Unavailable("a restore needs the present release on all hosts; finish the upgrade first")
        try:
            async with asyncio.timeout(READ_SECONDS_MAX):
                kms_keys, account_keys = await machine.in_thread(self._threads, self._read_keys, order.address)
        except TimeoutError:
            raise Unavailable(f"{order.address} has not answered host {self._links.name}") from None
        cluster = self._record(order, kms_keys)

        async def work() -> None:
            if cluster.identifier not in self._state.clusters:
                self._registry.accounts.require_clusters(cluster.account, 1 + len(cluster.peer_regions))
                await self._registry.save(cluster)

        # The restore begins as soon as this host has the commit, so the keys come first.
        self._lifecycle.secret_keys[cluster.identifier] = [order.secret] if order.secret else account_keys
        try:
            await self._control.transact(work)
        except BaseException:
            self._lifecycle.secret_keys.pop(cluster.identifier, None)
            raise
        await self._control.spread()
        return cluster.identifier

    def _read_keys(self, address: str) -> tuple[tuple[str, ...], list[str]]:
        """Return the KMS keys of a backup, and the secret keys that the fleet has for it. Raise BackupError."""
        target = EncryptingTarget(open_target(address))
        return target.kms_keys(), secret_keys_for(self._settings, require_mark(target).recipients)

    def _record(self, order: RestoreOrder, kms_keys: tuple[str, ...]) -> Cluster:
        cluster = new_cluster(self._settings, order.account, trusted_time())
        if (kms_key := order.kms_key or min(kms_keys, default="")) not in ("", cluster.kms_key):
            cluster = replace(cluster, kms_key=kms_key, is_customer_key=True)

        # The backed-up cluster has no record here. Its stand-ins name the KMS keys that the restore may use.
        sources = tuple([replace(cluster, kms_key=each) for each in kms_keys or ("",)])
        point = parse_restore_point(order.at) if order.at else RestorePoint()
        return replace(
            cluster,
            status="CREATING",
            backup=BackupSource(order.address, sources, restore_point=(point.position, point.commit_ts)),
            peer_regions=order.peer_regions,
            witness_region=order.witness_region,
            profile=order.profile,
        )

    async def _progress(self, identifier: str) -> tuple[Status, str]:
        def has_ended() -> bool:
            cluster = self._state.clusters.get(identifier)
            return cluster is None or cluster.status != "CREATING"

        if identifier not in self._state.clusters:
            await self._control.refresh()  # This host may have missed the commit.
        await self._links.wait_until(has_ended, PROGRESS_SECONDS_MAX)
        if (cluster := self._state.clusters.get(identifier)) is None:
            raise Unavailable(f"cluster {identifier} has been deleted")
        return cluster.status, cluster.failure.message if cluster.failure is not None else ""
