"""The API's view of a fleet. Each call is one transaction, which also peers, places or deletes the clusters."""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Callable
from pathlib import Path

from msgspec.structs import replace

from deploy.control.fleet.context import HostContext
from deploy.control.fleet.control import DiskFull
from deploy.control.fleet.fencing import RECOVERIES
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.placement import Capacity, choose, new_placement, source_hosts, with_node, zone_count
from deploy.control.fleet.state import MEMBERS, Changes, Placement, Slot
from deploy.control.service import model
from deploy.control.service.api import AwsService
from deploy.control.service.clusters import Cluster, new_identifier
from deploy.control.service.model import ApiError, invalid, over_quota
from deploy.control.service.monitor import Monitor
from deploy.control.service.named_clusters import Condition, NamedClusters
from deploy.control.service.operations import Caller, Operations, Response, RestoreCluster
from frontend.wire.auth.access_keys import AccessKey
from journal.channel import Kind

_ASLEEP = Kind[str, float]("asleep")


def with_peers(record: Cluster, member_count: int) -> tuple[list[Cluster], list[Slot]]:
    """Return a new cluster and a peer for each of its `peer_regions`, and the slots of their journal.

    A single-region cluster gets `member_count` slots.
    """
    regions = {record.identifier: record.region} | {new_identifier(): region for region in record.peer_regions}
    slots = [Slot(region, "full", name) for name, region in regions.items()]
    if record.witness_region:
        slots.append(Slot(record.witness_region, "witness", record.identifier))
    group = [
        replace(record, identifier=name, region=region, peers=tuple(sorted(regions.keys() - {name})), peer_regions=())
        for name, region in regions.items()
    ]
    return group, slots * member_count if len(slots) == 1 else slots


class Registry:
    """Implements the service's `api.Calls`, `operations.Records` and `named_clusters.Hosts` on the control state."""

    def __init__(self, context: HostContext, monitor: Monitor) -> None:
        self.accounts = context.store.accounts
        self._settings = context.settings
        self._control = context.control
        self._state = context.state
        self._links = context.links
        self._store = context.store
        self._loads = context.loads
        operations_in = functools.cache(lambda region: Operations(replace(context.settings, region=region), self))
        self._operations = NamedClusters(context.settings, self, self, operations_in, monitor)
        self._operations_in = operations_in
        context.links.serve(_ASLEEP, context.store.asleep_seconds)

    @property
    def regions(self) -> set[str]:
        """Return the regions that have a host, or had one before a recovery. Their clients keep their endpoints."""
        lost = [each.regions for each in self._state.read(RECOVERIES).values()]
        return {host.region for host in self._state.hosts.values()}.union(*lost)

    async def call(self, request: model.Shape, caller: Caller) -> Response:
        """Carry out a request for the caller's region. Raise ApiError if it is refused or there is no quorum."""

        async def run() -> Response:
            self._require_valid(caller)
            return await self._operations.call(request, caller)

        # A console repeats some reads every few seconds, so those use the copy as it is. Other reads refresh it.
        if type(request).__name__ in model.POLLED_OPERATIONS:
            return await run()
        if not isinstance(request, RestoreCluster) and model.ALL_OPERATIONS[type(request).__name__].method == "GET":
            with contextlib.suppress(Unavailable):  # clients look up endpoints, and must work without a quorum
                await self._control.refresh()
            return await run()

        # A change that is certain to be refused takes no turn at the system cluster. One that has been committed is
        # acknowledged only when the connected hosts act on it.
        self._operations_in(caller.region).precheck(request, caller)
        try:
            with self.accounts.acting_for(caller.key.account):
                response = await self._control.transact(run)
        except Unavailable as error:
            raise ApiError("InternalServerException", f"{error}; try again with the same clientToken") from error
        await self._control.spread()
        return response

    def guard(self, service: AwsService) -> AwsService:
        """Return a service whose permission checks refuse a revoked key as early as `call` does."""

        async def call(request: model.Shape, caller: Caller) -> Response:
            return await service.call(request, caller._replace(precondition=lambda: self._require_valid(caller)))

        return service._replace(call=call)

    def _require_valid(self, caller: Caller) -> None:
        # The key was looked up in this host's file, which may not have the revocations of its copy yet.
        names = [caller.key.id, *([caller.key.session.role_key_id] if caller.key.session else [])]
        if any(self._state.keys.get(name, caller.key).revoked_at is not None for name in names):
            raise ApiError("UnrecognizedClientException", "The security token included in the request is invalid.")

    async def override(self, identifier: str, change: Callable[[Cluster], Cluster]) -> Cluster:
        """Carry out `Operations.override` in a transaction. Raise ApiError or Unavailable."""
        operations = self._operations_in(self._settings.region)
        new = await self._control.transact(lambda: operations.override(identifier, change))
        await self._control.spread()
        return new

    def client_addresses(self, region: str) -> list[tuple[str, int]]:
        """Return where clients reach the hosts of a region, starting with one in each zone. Draining ones come last."""
        hosts = [host for _, host in sorted(self._state.hosts.items()) if host.region == region and host.pg_port]
        firsts = {host.zone: host for host in hosts if not host.is_draining}
        hosts.sort(key=lambda host: (host.is_draining, firsts.get(host.zone) is not host, host.zone))
        return [(host.client_host, host.pg_port) for host in hosts]

    def condition(self, cluster: Cluster) -> Condition:
        """Return the condition of a cluster's full members in its own region."""
        if (placement := self._state.placements.get(cluster.placement)) is None:
            return Condition(is_available=False, is_awake=False)

        # Only a node that runs reports a load.
        hosts = [node.host for node in placement.nodes if node.identifier == cluster.identifier]
        loads = [self._loads.by_host.get(host, {}).get(cluster.identifier) for host in hosts]
        running = [load for load in loads if load is not None]
        is_awake = bool(running) or any(placement.key in each.suspended for each in self._links.present.values())

        # A node that is catching up may not have any table yet.
        sizes = [load.size_bytes for load in running if load.is_current or load.is_ready]
        metered_bytes = self._store.accounts.size(cluster.journal_key).size_bytes if is_awake else 0
        has_host = any(self._links.can_run(host, placement) for host in hosts)
        is_available = has_host and self._loads.is_available(placement)
        return Condition(is_available, is_awake, max(sizes, default=metered_bytes or None))

    def password_secrets(self) -> list[bytes]:
        """Return the fleet's key and, until a rotation is told to finish, the one that it replaces."""
        keys = self._state.fleet_keys
        return list(dict.fromkeys([keys.current, keys.signing]))

    def is_exposed(self, key: AccessKey) -> bool:
        """Check whether a key, or the role of a temporary key, was valid at the start of an unfinished rotation."""
        origin = key.session.role_key_id if key.session else key.id
        return self._state.rotation is not None and origin in self._state.rotation.access_keys

    def get(self, identifier: str) -> Cluster | None:
        """Return a cluster of any region, or None."""
        return self._state.clusters.get(identifier)

    def all(self) -> list[Cluster]:
        """Return the clusters of all regions."""
        return list(self._state.clusters.values())

    def directory(self, identifier: str) -> Path:
        """Return the directory that the cluster has, or would have, on this host."""
        return self._store.directory(identifier)

    async def asleep_seconds(self, identifier: str) -> float:
        """Return for how long a cluster has been asleep, or 0 if none of its hosts answers promptly."""
        cluster = self.get(identifier)
        for node in self._state.placements[cluster.placement].nodes if cluster is not None else ():
            with contextlib.suppress(Unavailable, TimeoutError):
                return await asyncio.wait_for(self._links.call(node.host, _ASLEEP, node.identifier), 1.0)
        return 0.0

    async def save(self, cluster: Cluster) -> None:
        """Commit a record and what follows from it. Raise ApiError if the fleet cannot run the cluster."""
        changes: Changes = {("cluster", cluster.identifier): cluster}
        if cluster.status == "DELETING":
            # Peers share one journal, so they are deleted together. If a last backup is due, their records stay until
            # it has been taken, and so does the placement.
            group = [cluster.identifier, *(cluster.peers if cluster.placement else ())]
            changes = {("cluster", each): None for each in group}
            if self._gets_last_backup(self._state.clusters[cluster.identifier]):
                for each in (cluster, *filter(None, map(self.get, cluster.peers))):
                    deleting = replace(each, status="DELETING", awaits_backup=True, deletion_protection=False)
                    changes["cluster", each.identifier] = deleting
            elif cluster.placement:
                changes["placement", cluster.placement] = None
        elif cluster.status == "PENDING_SETUP":
            # A multi-region cluster gets its nodes only when its last peer has named the others.
            changes |= self._peer(cluster)
        elif not cluster.placement:
            clusters, slots = with_peers(cluster, self._state.member_count)
            self._check_room(tuple(slots))
            if cluster.backup is not None:
                self._check_residency(
                    [each.region for each in (*cluster.backup.sources, *clusters)] + [cluster.witness_region]
                )
            changes = self._place([clusters[0], *map(self._with_key_of_source, clusters[1:])], slots)
        else:
            # The cluster is running. Its peers share its owner's password and its suspension, so they follow.
            for peer in filter(None, map(self.get, cluster.peers)):
                new = replace(peer, owner_verifier=cluster.owner_verifier, is_suspended=cluster.is_suspended)
                if new != peer:
                    changes["cluster", peer.identifier] = new
        await self._commit(changes, may_use_reserve=not cluster.deletion_protection)

    async def _commit(self, changes: Changes, *, may_use_reserve: bool) -> None:
        """Commit changes. Those that lead to a deletion may use the disk's reserve, to free a full disk."""
        while True:
            try:
                return await self._control.commit(changes)
            except DiskFull:
                if not (may_use_reserve and self._store.shrink_reserve()):
                    raise

    def _gets_last_backup(self, cluster: Cluster) -> bool:
        """Check whether a deletion waits for a backup. Without a quorum it would wait forever."""
        if not cluster.takes_clients or not self._links.has_quorum(self._state.placements[cluster.placement]):
            return False
        return any(
            self._state.hosts[node.host].backup_target for node in self._state.placements[cluster.placement].nodes
        )

    def _with_key_of_source(self, cluster: Cluster) -> Cluster:
        """Give a new peer of a clone the KMS key that the source has in the same region."""
        peers = self._state.clusters[cluster.source.identifier].peers if cluster.source else ()
        for peer in cluster.backup.sources if cluster.backup else filter(None, map(self.get, peers)):
            if peer.region == cluster.region and peer.kms_key:
                return replace(cluster, kms_key=peer.kms_key, is_customer_key=peer.is_customer_key)
        return cluster

    def _check_room(self, slots: tuple[Slot, ...]) -> None:
        """Raise ApiError unless a new journal could have these members now."""
        if len(slots) > 1 and self._state.is_alone:
            raise invalid("a multi-region cluster needs hosts in three regions")
        if 1 < len(slots) < MEMBERS:
            raise invalid("a multi-region cluster needs two peer regions, or one and a witness region")

        # The slots of a single-region cluster are all equal.
        if len(set(slots)) > 1:
            self._check_regions([slot.region for slot in slots])
        self._choose(Placement("", slots), Capacity.of(self._state, self._links))

    def _choose(self, placement: Placement, capacity: Capacity) -> list[str]:
        """Return a host for each slot, all in different zones. Raise ApiError if the fleet has too few."""
        count = len(placement.slots)
        hosts = list(choose(placement, capacity))[:count]
        if zone_count(hosts) < count:
            slot = placement.slots[min(len(hosts), count - 1)]
            raise self._shortage(slot.region, placement.slots.count(slot))
        return [host.name for host in hosts]

    def _peer(self, cluster: Cluster) -> Changes:
        """Place a multi-region cluster if all its clusters now name each other."""
        group = sorted([cluster, *filter(None, map(self.get, cluster.peers))], key=lambda each: each.created_at)
        slots = [Slot(each.region, "full", each.identifier) for each in group]
        if cluster.witness_region:
            slots.append(Slot(cluster.witness_region, "witness", group[0].identifier))

        # An update that leaves the peers and the witness as they are has nothing to check.
        old = self.get(cluster.identifier)
        if old is not None and (old.peers, old.witness_region) == (cluster.peers, cluster.witness_region):
            return {}

        # Settings that cannot fit together are refused now, even if the group is still incomplete.
        self._check_regions([slot.region for slot in slots])
        for each in group:
            if each.status != "PENDING_SETUP":
                raise invalid(
                    f"cluster {each.identifier} is {each.status}, but a peer must be PENDING_SETUP: create each peer "
                    "with multiRegionProperties"
                )
            if each.witness_region != cluster.witness_region:
                raise invalid(
                    f"cluster {each.identifier} has another witnessRegion ({each.witness_region or 'none'}) than this "
                    f"one ({cluster.witness_region or 'none'}): all peers must name the same one"
                )
            if each.is_customer_key != cluster.is_customer_key:
                raise invalid(
                    f"only one of the clusters {each.identifier} and {cluster.identifier} has a kmsEncryptionKey, but "
                    "both would store all rows: create the other again with a key"
                )

        # An incomplete group is no error: the caller names the peers with one request for each cluster.
        names = {each.identifier for each in group}
        if len(slots) < MEMBERS or any({each.identifier, *each.peers} != names for each in group):
            return {}
        if len({self._origin(each) for each in group}) > 1:
            raise invalid("all peers must be empty, or clones of the same multi-region cluster at the same time")
        return self._place(group, slots)

    def _origin(self, cluster: Cluster) -> tuple[str, int | None] | None:
        """Return the placement and the time that a cluster is a clone of."""
        source = cluster.source
        return None if source is None else (self._state.clusters[source.identifier].placement, source.timestamp_us)

    def _check_regions(self, regions: list[str]) -> None:
        if len(set(regions)) < len(regions) or len(regions) > MEMBERS:
            raise invalid(
                f"a multi-region cluster has {MEMBERS} different regions including its witnessRegion, but this one "
                f"would have {', '.join(regions)}"
            )
        for region in set(regions) - self.regions:
            raise invalid(f"the fleet has no host in {region}: choose from {', '.join(sorted(self.regions))}")
        self._check_residency(regions)

    def _check_residency(self, regions: list[str]) -> None:
        """Raise ApiError if a host in one of these regions forbids combining them (`region_sets`)."""
        regions = list(dict.fromkeys(filter(None, regions)))
        for host in self._state.hosts.values() if len(regions) > 1 else ():
            if host.region in regions and host.region_sets and not any(map(set(regions).issubset, host.region_sets)):
                allowed = "; ".join(map(", ".join, host.region_sets))
                raise invalid(f"the regions {', '.join(regions)} may not be combined: region_sets allows {allowed}")

    def _place(self, group: list[Cluster], slots: list[Slot]) -> Changes:
        """Return the records of a new journal and of its clusters. Raise ApiError if no hosts can take it."""
        first, capacity = group[0], Capacity.of(self._state, self._links)
        placement = replace(new_placement(slots, self._settings), release=self._state.hosts[self._links.name].release)
        assert placement.key == first.identifier

        # An empty cluster starts with all its members. One with data starts with one, and `repair` adds the others.
        founders = self._choose(placement, capacity)[: 1 if first.backup else None]
        if first.backup is not None and first.backup.is_operators:  # see `restore_requests`
            founders = [self._links.name]
            if self._links.name not in capacity.open:
                raise invalid(f"host {self._links.name} is full or draining: choose another with --host")
        if (source := first.source) is not None:
            hosts = source_hosts(self._state, self._links, source.identifier)
            founders = [host for host in hosts if host in capacity.open][:1]
            if not founders:
                raise over_quota(
                    source.identifier, "hosts", "no host of the source has a working member and room: try again later"
                )

        for host, slot in zip(founders, slots, strict=False):
            placement = with_node(placement, host, slot, is_founder=True)
        status = "ACTIVE" if first.source is None and first.backup is None else "CREATING"
        changes: Changes = {
            ("cluster", each.identifier): replace(each, status=status, placement=placement.key) for each in group
        }
        changes["placement", placement.key] = placement
        return changes

    def _shortage(self, region: str, needed_count: int) -> ApiError:
        zones = {host.zone for host in self._state.hosts.values() if host.region == region}
        if len(zones) < needed_count:
            return invalid(
                f"a single-region cluster needs hosts in {needed_count} zones, but {region} has {len(zones)}: add "
                "hosts, or create a multi-region cluster"
            )
        message = f"too many hosts in {region} are down, full or draining: see `boreal status`, or add hosts"
        return over_quota("*", "hosts", message)
