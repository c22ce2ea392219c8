"""Boreal's own operations, which `boreal cluster` and the console call. They treat a cluster and its peers as one.

A cluster's name is its tag `Name`, and is looked up only in the caller's account. An operation needs DSQL's actions
on every peer, so that a Deny in one region holds. It saves one record, from which a fleet derives the changes to the
peers in the same commit.

The owner's password is not stored. It is derived from the service's secret and the salt of its verifier. During a
fleet's rotation a cluster has a password for each secret, and a caller gets none that outlasts its own access key.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple, Protocol
from urllib.parse import quote

from msgspec.structs import asdict, replace

from deploy.control import machine
from deploy.control.service import model
from deploy.control.service.clusters import Cluster, default_recovery_days
from deploy.control.service.model import ApiError, invalid
from deploy.control.service.monitor import Monitor
from deploy.control.service.operations import Caller, Operations, Records, Response, is_retry, receipt_of
from deploy.control.service.settings import ServiceSettings
from deploy.server.certificates import derive_secret
from deploy.server.config import is_loopback
from frontend.wire.auth.access_keys import DEFAULT_ACCOUNT, AccessKey
from frontend.wire.auth.admission import OWNER_ROLE
from frontend.wire.auth.iam import ADMIN_ROLE, action_for
from frontend.wire.auth.scram import ScramVerifier, make_verifier, parse_verifiers, password_matches
from frontend.wire.auth.sigv4 import create_token

NAME_TAG = "Name"
PAGE_LENGTH = 100
MATCHES_MAX = 2
"""How many clusters with the same name are examined. Checking thousands of policies would stall the router."""
TOKEN_SECONDS = 900
URL_HOSTS_MAX = 3
"""How many hosts of each region a URL lists."""
CONNECT_TIMEOUT = "&connect_timeout=10"
LIBPQ_TIMEOUTS = f"{CONNECT_TIMEOUT}&tcp_user_timeout=4000&keepalives_idle=2&keepalives_interval=1"
"""Makes a client leave a silent host after 4 s, and pass it again in as many when it reconnects.

asyncpg sends these to `frontend.wire.startup`, which drops them.
"""
JDBC_TIMEOUTS = "&connectTimeout=10&tcpKeepAlive=true"

Group = list[Cluster]
"""The clusters that share a journal."""


def owner_verifier(secret: bytes, salt: bytes) -> str:
    """Return the verifier of the password that the service's secret gives for a salt."""
    return str(make_verifier(_owner_password(secret, salt), salt=salt))


def _owner_password(secret: bytes, salt: bytes) -> str:
    return derive_secret(secret, f"owner password {salt.hex()}")[:16].hex()


class Condition(NamedTuple):
    """Whether a cluster can commit and has a process in its own region, and its size if a node reports that."""

    is_available: bool
    is_awake: bool
    size_bytes: int | None = None


class Hosts(Protocol):
    """The hosts on which clusters run (`deploy.control.fleet.registry`)."""

    @property
    def regions(self) -> Collection[str]:
        """Return the regions that have a host."""

    def client_addresses(self, region: str) -> list[tuple[str, int]]:
        """Return the `client_host` and the PostgreSQL port of each host in a region."""

    def condition(self, cluster: Cluster) -> Condition:
        """Return a cluster's condition without waking it."""

    def password_secrets(self) -> list[bytes]:
        """Return the secrets whose passwords are valid: the current one, and then those that a rotation will end."""

    def is_exposed(self, key: AccessKey) -> bool:
        """Check whether the end of a rotation will revoke an access key."""


class NamedClusters:
    """Carries out Boreal's own operations, and passes all other requests to the `Operations` of their region."""

    def __init__(
        self,
        settings: ServiceSettings,
        store: Records,
        hosts: Hosts,
        operations_in: Callable[[str], Operations],
        monitor: Monitor,
    ) -> None:
        self._settings = settings
        self._store = store
        self._hosts = hosts
        self._monitor = monitor
        self._operations_in = operations_in

    async def call(self, request: model.Shape, caller: Caller) -> Response:
        """Authorize and carry out a request, with the errors of `Operations.call`."""
        match request:
            case model.GetOverview():
                is_operator = caller.may("GetFleet", self._settings.cluster_arn(DEFAULT_ACCOUNT, "*"))
                listing = await self._list(request, caller) | {"hasBackups": bool(self._settings.backup_target)}
                return await self._monitor.overview(listing, is_operator=is_operator)
            case model.GetClusterStatus(identifier):  # the status names tables, so GetCluster is not enough
                group = self._find(identifier, "DbConnectAdmin", caller)
                group.sort(key=lambda each: each.identifier != identifier)
                return asdict(await self._monitor.cluster_report(group))
            case model.ListNamedClusters():
                return await self._list(request, caller)
            case model.GetNamedCluster():
                return self._describe(self._find(request.name, "GetCluster", caller))
            case model.GetClusterUrl():
                return self._urls(self._find(request.name, "DbConnectAdmin", caller), request.region, caller)
            case model.CreateNamedCluster():
                return self._describe(self._group(await self._create(request, caller)))
            case model.DeleteNamedCluster() | model.ResetClusterPassword():
                action = "DeleteCluster" if isinstance(request, model.DeleteNamedCluster) else "DbConnectAdmin"
                group = self._find(request.name, action, caller)
                if isinstance(request, model.DeleteNamedCluster):
                    new = self._deleted(group, request.force, caller)
                else:
                    self._require(group, "UpdateCluster", caller)
                    new = self._with_new_password(group[0])
                await self._store.save(new)
                return {"identifier": new.identifier, "status": new.status}
        return await self._operations_in(caller.region).call(request, caller)

    def _region(self, cluster: Cluster) -> str:
        return cluster.region or self._settings.region

    def _arn(self, cluster: Cluster) -> str:
        return self._settings.cluster_arn(cluster.account, cluster.identifier, cluster.region)

    def _group(self, cluster: Cluster) -> Group:
        """Return the cluster and its peers, starting with the first that was created."""
        peers = filter(None, map(self._store.get, cluster.peers if cluster.placement else ()))
        return sorted([cluster, *peers], key=lambda each: (each.identifier != each.placement, each.region))

    def _own(self, caller: Caller) -> list[Cluster]:
        return [each for each in self._store.all() if each.account == caller.key.account and each.status != "DELETING"]

    def _require(self, group: Group, action: str, caller: Caller) -> None:
        for each in group:
            caller.require(action, self._arn(each), each.policy)

    def _named(self, name: str, caller: Caller) -> list[Group]:
        """Return the groups with this ID or name. No tag can stand for an ID."""
        is_id = re.fullmatch("[a-z0-9]{26}", name)
        found = [each for each in self._own(caller) if name == (each.identifier if is_id else each.tags.get(NAME_TAG))]
        groups = map(self._group, found)
        return list({group[0].identifier: group for group in groups}.values())

    def _find(self, name: str, action: str, caller: Caller) -> Group:
        if not (groups := self._named(name, caller)):
            caller.require(action, self._settings.cluster_arn(caller.key.account, "*"))
            message = f"cluster {name} does not exist"
            raise ApiError("ResourceNotFoundException", message, resourceId=name, resourceType="cluster")
        for group in groups[:MATCHES_MAX]:
            self._require(group, action, caller)
        if len(groups) > 1:
            identifiers = " or ".join(group[0].identifier for group in groups[:MATCHES_MAX])
            message = f"{len(groups)} clusters are named {name}: use an ID, such as {identifiers}"
            raise ApiError("ConflictException", message)
        return groups[0]

    async def _list(self, request: model.ListNamedClusters, caller: Caller) -> Response:
        caller.require("ListClusters", self._settings.cluster_arn(caller.key.account, "*"))
        firsts = {each.identifier: each for each in self._own(caller) if each.placement in ("", each.identifier)}
        found = sorted(identifier for identifier in firsts if identifier > (request.next_token or ""))
        clusters = []
        for identifier in found[:PAGE_LENGTH]:
            await asyncio.sleep(0)  # a page of large policies takes seconds, which must not stall the router
            group = self._group(firsts[identifier])
            if all(caller.may("GetCluster", self._arn(each), each.policy) for each in group):
                clusters.append(self._describe(group))
        response: Response = {"clusters": clusters, "regions": sorted(self._hosts.regions)}
        return response | ({"nextToken": found[PAGE_LENGTH - 1]} if len(found) > PAGE_LENGTH else {})

    def _describe(self, group: Group) -> Response:
        first, conditions = group[0], list(map(self._hosts.condition, group))
        return {
            "name": next((each.tags[NAME_TAG] for each in group if NAME_TAG in each.tags), ""),
            "identifier": first.identifier,
            "status": "SUSPENDED" if first.is_suspended else first.status,
            "statusReason": first.failure.message if first.failure else "",
            "profile": first.profile or self._settings.profile,
            "creationTime": first.created_at,
            "deletionProtectionEnabled": any(each.deletion_protection for each in group),
            "source": first.source.identifier if first.source else "",
            "witnessRegion": first.witness_region,
            "isAwake": any(each.is_awake for each in conditions),
            "sizeBytes": max((each.size_bytes for each in conditions if each.size_bytes is not None), default=None),
            "regions": [
                {
                    "region": self._region(each),
                    "identifier": each.identifier,
                    "arn": self._arn(each),
                    "endpoint": self._settings.endpoint(each.identifier, each.region),
                    "isAvailable": condition.is_available,
                }
                for each, condition in zip(group, conditions, strict=True)
            ],
        }

    async def _create(self, request: model.CreateNamedCluster, caller: Caller) -> Cluster:
        caller.require("CreateCluster", self._settings.cluster_arn(caller.key.account, "*"))

        # A retry of the request that created a cluster of this name returns that cluster.
        receipt = receipt_of(request, caller)
        for earlier, *_ in self._named(request.name, caller):
            if not is_retry(receipt, earlier.creation):
                raise ApiError("ConflictException", f"cluster {request.name} already exists")
            return earlier

        # A branch is cloned from the source's cluster in its first region. The caller must be allowed to clone every
        # peer of the source.
        sources = self._find(request.source, "CreateClusterFromSource", caller) if request.source else []
        (region, *peer_regions), witness = self._layout(request, sources, caller)
        operations = self._operations_in(region)
        for each in sources:
            operations.require_cloning(each, caller)
        source = next((each.identifier for each in sources if self._region(each) == region), "")
        if sources and not source:
            raise invalid(f"the first region of a branch must be one of {', '.join(map(self._region, sources))}")

        # The request becomes an ordinary CreateCluster. It needs the permissions of each API call that it stands for.
        creation = model.CreateCluster(
            tags={NAME_TAG: request.name},
            deletion_protection_enabled=request.deletion_protection_enabled,
            source=model.ClusterSource(model.PointInTimeSource(source, request.target)) if source else None,
        )
        new = await operations.prepare(creation, caller, 1 + len(peer_regions))
        for action in ("PutMultiRegionProperties", "AddPeerCluster") if peer_regions else ():
            self._require([new], action, caller)
        if witness:
            self._require([new], "PutWitnessRegion", caller)

        # Without a profile in the request, a branch has its source's, and a new cluster is PostgreSQL-compatible.
        profile = request.profile or (new.profile or self._settings.profile if source else "postgres")
        new = replace(new, creation=receipt, profile=profile, peer_regions=tuple(peer_regions), witness_region=witness)
        if not source:
            new = replace(new, recovery_days=default_recovery_days(profile))
        if profile == "postgres":
            new = self._with_new_password(new)
        await self._store.save(new)
        return self._store.get(new.identifier) or new

    def _layout(self, request: model.CreateNamedCluster, sources: Group, caller: Caller) -> tuple[list[str], str]:
        """Return a new cluster's regions, and that of its witness or "". Choose those that the request leaves open."""
        known, regions, witness = sorted(self._hosts.regions), list(request.regions), request.witness_region
        for region in {*regions, witness} - {"", *known}:
            raise invalid(f"there is no host in {region}: choose from {', '.join(known)}")
        if sources and not regions:
            regions, witness = list(map(self._region, sources)), witness or sources[0].witness_region
        if not (request.multi_region or witness or len(regions) > 1):
            return regions or [caller.region], ""
        named = {*regions, witness} - {""}
        for allowed in self._settings.region_sets:
            if (named or {caller.region}).issubset(allowed) and len(set(allowed).intersection(known)) >= 3:
                known = [region for region in known if region in allowed]
                break
        if len(known) < 3:
            raise invalid(f"a multi-region cluster needs hosts in three regions, but all are in {', '.join(known)}")
        others = iter(sorted(set(known) - named, key=lambda region: (region != caller.region, region)))
        while len(regions) < 2:
            regions.append(next(others))
        return regions, witness or (next(others) if len(regions) == 2 else "")

    def _deleted(self, group: Group, force: bool, caller: Caller) -> Cluster:
        for each in group:
            if force and each.deletion_protection:
                self._require([each], "UpdateCluster", caller)
            self._operations_in(caller.region).require_deletable(
                replace(each, deletion_protection=False) if force else each
            )
        return replace(group[0], status="DELETING", deletion_protection=False, failure=None)

    def _password(self, verifiers: Sequence[ScramVerifier], caller: Caller) -> str:
        """Return the newest password that the caller may have. A rotation reaches one cluster after the other."""
        current, *ending = self._hosts.password_secrets()
        is_exposed = self._hosts.is_exposed(caller.key)
        for secret in ending if is_exposed else [current, *ending]:
            password = _owner_password(secret, verifiers[0].salt)
            if any(password_matches(each, password) for each in verifiers):
                return password
        if is_exposed:
            raise ApiError("AccessDeniedException", "the password is newer than this access key: use a new access key")
        raise ApiError("ConflictException", "the password cannot be shown: the service's secret has changed")

    def _with_new_password(self, cluster: Cluster) -> Cluster:
        if (profile := cluster.profile or self._settings.profile) != "postgres":
            raise invalid(f"a cluster with the profile {profile} accepts only tokens")
        if cluster.status == "PENDING_SETUP":
            raise invalid("the cluster is PENDING_SETUP: connect its peers first")
        salt = machine.secret_bytes(16)
        verifiers = [owner_verifier(secret, salt) for secret in self._hosts.password_secrets()]
        return replace(cluster, owner_verifier=" ".join(verifiers))

    def _urls(self, group: Group, region: str, caller: Caller) -> Response:
        """Return the forms of the URL, with the hosts of `region` first, or else those of the caller's region."""
        settings = self._settings
        if region not in ("", *map(self._region, group)):
            raise invalid(f"the cluster is not in {region}: choose from {', '.join(map(self._region, group))}")
        first, *_ = group = sorted(group, key=lambda each: self._region(each) != (region or caller.region))
        if not (verifiers := parse_verifiers(first.owner_verifier)):
            endpoint, key, user = settings.endpoint(first.identifier, first.region), caller.key, ADMIN_ROLE
            password = create_token(key.id, key.secret, self._region(first), endpoint, action_for(user), TOKEN_SECONDS)
        else:
            user, password = OWNER_ROLE, self._password(verifiers, caller)
        hosts = [
            (each, *address)
            for each in group
            for address in self._hosts.client_addresses(self._region(each))[:URL_HOSTS_MAX]
        ]
        if not hosts:
            raise ApiError("ConflictException", "no host in the cluster's regions takes clients")
        is_local = is_loopback(settings.pg_host) and all(is_loopback(host) for _, host, _ in hosts)
        # The default domain belongs to AWS, so only another one can have DNS entries for the endpoints.
        has_dns = settings.domain != ServiceSettings().domain
        peers_refuse_token = len(group) > 1 and (first.profile or settings.profile) == "dsql-strict"
        if has_dns and not (is_local or settings.tls_certificate_file or peers_refuse_token):
            hosts = [(each, settings.endpoint(each.identifier, each.region), port) for each, _, port in hosts]
        else:
            user = f"{user}.{first.identifier}"
        places = list(dict.fromkeys(f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for _, host, port in hosts))
        secret, tail = quote(password, safe=""), f"/postgres?sslmode={'disable' if is_local else 'require'}"
        timeouts, jdbc_timeouts = ("", "") if is_local else (LIBPQ_TIMEOUTS, JDBC_TIMEOUTS)

        # Loopback loses no packets, but a client must still pass a host that hangs.
        failover = CONNECT_TIMEOUT if is_local and len(places) > 1 else timeouts
        return {
            "url": f"postgresql://{user}:{secret}@{','.join(places)}{tail}{failover}",
            "singleHostUrl": f"postgresql://{user}:{secret}@{places[0]}{tail}{timeouts}",
            "jdbcUrl": f"jdbc:postgresql://{','.join(places)}{tail}{jdbc_timeouts}&user={user}&password={secret}",
            "expiresInSeconds": None if verifiers else TOKEN_SECONDS,
            "endsWithRotation": self._hosts.is_exposed(caller.key),
        }
