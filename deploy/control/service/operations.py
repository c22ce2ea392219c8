"""What each operation of the API does, and who may call it.

A call is one transaction on the control state, from the permission check to its change, so concurrent calls behave as
if they ran one at a time. The functions for single operations do no I/O: they return the new record and the response,
and `Operations.call` saves the record.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import importlib.util
import math
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from deploy.control import machine
from deploy.control.service import model
from deploy.control.service.accounts import Accounts
from deploy.control.service.clusters import (
    DATA_NAME,
    BackupSource,
    Cluster,
    Receipt,
    Source,
    new_cluster,
    new_identifier,
)
from deploy.control.service.model import ApiError, invalid, over_quota
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.streams import STREAMS_MAX, Stream, StreamState
from deploy.server.keys.directory import check_access
from deploy.server.keys.kms import EncryptionError
from frontend.wire.auth.access_keys import AccessKey, account_of
from frontend.wire.auth.policies import NO_MEMBERSHIPS, InvalidPolicy, Memberships, is_allowed, parse_policy
from journal.errors import EXTRAS_HINT
from journal.process_time import trusted_time

RECEIPTS_MAX = 16
"""How many of a cluster's latest changes can be retried with their client token."""
KMS_CALLS_MAX = 4
KMS_SECONDS_MAX = 15.0
_RECOVERY_ACTION = "UpdateClusterRecoveryConfiguration"
_STREAM = "/stream/"
_STREAM_OPTIONS = {"ordering": "UNORDERED", "format": "JSON"}

Response = dict[str, Any]
Result = tuple[Cluster, Response]


class Caller(NamedTuple):
    """The key that signed a call, the IP address that the call came from, and the region that it was signed for.

    Attributes:
        precondition: Runs with each permission check, and so within the call's transaction. It raises to end the call.
        owners: Collects the accounts of the resources in those checks, for the audit log.
    """

    key: AccessKey
    address: str
    region: str = ""
    memberships: Memberships = NO_MEMBERSHIPS
    precondition: Callable[[], None] | None = None
    owners: set[str] | None = None

    def may(self, action: str, arn: str, policy: str = "") -> bool:
        """Check whether the caller may perform `dsql:ACTION` on a resource that has this policy document."""
        parsed = parse_policy(policy) if policy else None
        return is_allowed(self.key, f"dsql:{action}", arn, self.address, parsed, self.memberships)

    def require(self, action: str, arn: str, policy: str = "") -> None:
        """Raise AccessDeniedException unless the caller may perform the action."""
        if self.precondition is not None:
            self.precondition()
        if self.owners is not None:
            self.owners.add(account_of(arn))
        if not self.may(action, arn, policy):
            raise ApiError(
                "AccessDeniedException",
                f"User: {self.key.principal} is not authorized to perform: dsql:{action} on resource: {arn}",
            )


class RestoreCluster(model.CreateCluster, frozen=True, kw_only=True):
    """Creates a cluster from a backup that the caller may read. It has no route; `backup_api` sends it."""

    backup: BackupSource
    peer_regions: tuple[str, ...]
    witness_region: str


class Records(Protocol):
    """The records in the fleet's control state (`deploy.control.fleet.registry`)."""

    accounts: Accounts

    def get(self, identifier: str) -> Cluster | None:
        """Return a cluster."""

    def all(self) -> list[Cluster]:
        """Return all clusters."""

    def directory(self, identifier: str) -> Path:
        """Return a cluster's directory."""

    async def save(self, cluster: Cluster) -> None:
        """Save a record."""

    async def asleep_seconds(self, identifier: str) -> float:
        """Return for how long a cluster has been asleep."""


class Operations:
    """Carries out validated requests for one region. The hosts then follow the saved records."""

    def __init__(self, settings: ServiceSettings, store: Records) -> None:
        self.regions = {settings.region}
        self._settings = settings
        self._store = store
        self._kms_threads = machine.thread_pool(KMS_CALLS_MAX)  # a silent KMS must not block the threads that save
        self._on_cluster: dict[type[model.Shape], Callable[[Any, Cluster, Caller], Result]] = {
            model.UpdateCluster: self._update,
            model.DeleteCluster: self._delete,
            model.GetVpcEndpointServiceName: self._vpc_endpoint,
            model.GetClusterPolicy: self._get_policy,
            model.PutClusterPolicy: self._put_policy,
            model.DeleteClusterPolicy: self._delete_policy,
            model.ListTagsForResource: lambda request, cluster, _: (cluster, {"tags": _tagged(request, cluster).tags}),
            model.TagResource: self._tag,
            model.UntagResource: self._untag,
            model.CreateStream: self._create_stream,
            model.ListStreams: self._list_streams,
            model.DeleteStream: self._delete_stream,
        }

    async def call(self, request: model.Shape, caller: Caller) -> Response:
        """Authorize and carry out a request, and return the response once the change is durable.

        Raises:
            ApiError: The request was refused.
            BorealError: The change could not be saved.
        """
        if isinstance(request, model.ListClusters):
            return self._list(request, caller)
        if isinstance(request, model.CreateCluster):
            peer_count = len(request.peer_regions) if isinstance(request, RestoreCluster) else 0
            cluster = await self.prepare(request, caller, 1 + peer_count)
            if self._store.get(cluster.identifier) is None:
                await self._store.save(cluster)
                cluster = self._store.get(cluster.identifier) or cluster  # saving has added its placement
            return await self._describe(cluster)
        if isinstance(request, model.GetCluster):
            return await self._describe(self._find(request.identifier, "GetCluster", caller))
        if isinstance(request, model.GetStream):
            return await self._get_stream(request, caller)
        assert isinstance(request, model.ById | model.ByArn)
        name, stream = _resource(request)
        old = self._find(name, type(request).__name__, caller, stream)
        receipt = receipt_of(request, caller)
        for earlier in old.receipts:
            if is_retry(receipt, earlier):
                return earlier.response
        new, response = self._on_cluster[type(request)](request, old, caller)
        if new is not old and old.status == "DELETING":
            raise _conflict(old, "is being deleted")
        if new is not old and receipt is not None:  # also for equal values, or a retry could undo a later change
            new = replace(new, receipts=(*old.receipts, replace(receipt, response=response))[-RECEIPTS_MAX:])
        if new != old:
            await self._store.save(new)
        return response

    def precheck(self, request: model.Shape, caller: Caller) -> None:
        """Raise AccessDeniedException for a change that neither the key's actions nor a known policy could allow."""
        anywhere = self._settings.cluster_arn(caller.key.account, "*")
        if isinstance(request, model.CreateCluster | model.CreateNamedCluster):
            caller.require("CreateCluster", anywhere)
        elif isinstance(request, model.ById | model.ByArn) and not caller.may(type(request).__name__, anywhere):
            name, stream = _resource(request)
            self._find(name, type(request).__name__, caller, stream)

    async def override(self, identifier: str, change: Callable[[Cluster], Cluster]) -> Cluster:
        """Change any cluster for the operator, and return its new record. The errors are those of `call`."""
        if (old := self._store.get(identifier)) is None or old.status == "DELETING":
            raise _not_found(identifier, f"cluster {identifier} does not exist")
        if (new := change(old)).status == "DELETING":
            for each in (new, *self._peers(new)):
                self.require_deletable(replace(each, deletion_protection=False))
        await self._store.save(new)
        return new

    def _is_here(self, cluster: Cluster) -> bool:
        return cluster.region in ("", self._settings.region)

    def _arn(self, cluster: Cluster) -> str:
        return self._settings.cluster_arn(cluster.account, cluster.identifier, cluster.region)

    def _find(self, name: str, action: str, caller: Caller, stream: str | None = None) -> Cluster:
        """Return the cluster with this ID or ARN, if the caller may perform the action on it or on its stream."""
        cluster = self._store.get(_identifier(name))
        if cluster is None or not self._is_here(cluster) or name not in (cluster.identifier, self._arn(cluster)):
            caller.require(action, self._settings.cluster_arn(caller.key.account, _identifier(name)))
            raise _not_found(name, f"cluster {name} does not exist")
        caller.require(action, self._arn(cluster) + (_STREAM + stream if stream else ""), cluster.policy)
        return cluster

    # ── clusters ─────────────────────────────────────────────────────────────────────────────────────────────────────

    async def prepare(self, request: model.CreateCluster, caller: Caller, count: int = 1) -> Cluster:
        """Return the unsaved record of the first of `count` new peers, or a retry's earlier one. Raise ApiError."""
        settings, now = self._settings, trusted_time()
        actions = {
            "CreateCluster": True,
            "TagResource": bool(request.tags),
            "PutClusterPolicy": request.policy is not None,
            _RECOVERY_ACTION: request.recovery_period_in_days is not None,
        }
        for action in filter(actions.get, actions):
            caller.require(action, settings.cluster_arn(caller.key.account, "*"))
        receipt, clusters = receipt_of(request, caller), self._store.all()
        for earlier in filter(self._is_here, clusters):
            if is_retry(receipt, earlier.creation):
                return replace(earlier, tags=request.tags)  # the caller may not be allowed to read the present ones
        self._store.accounts.require_clusters(caller.key.account, count)
        cluster = replace(
            new_cluster(settings, caller.key.account, now),
            deletion_protection=request.deletion_protection_enabled,
            tags=_without_reserved_keys(request.tags),
            creation=receipt,
        )
        if request.source is not None:
            cluster = self._with_source(cluster, request.source.point_in_time, caller, now)
        if isinstance(request, RestoreCluster):
            cluster = self._with_backup(cluster, request, caller)
        if cluster.status == "CREATING":
            self._store.accounts.require_bytes(cluster.account, self._store.accounts.source_bytes(cluster))
        if (wanted := request.multi_region_properties) and wanted.multi_region_enabled is not False:
            cluster = self._with_peers(replace(cluster, status="PENDING_SETUP"), wanted, caller)
        if request.recovery_period_in_days is not None:
            cluster = replace(cluster, recovery_days=request.recovery_period_in_days)
        if request.policy is not None:
            cluster = self._with_policy(cluster, request.policy, caller, request.bypass_policy_lockout_safety_check)
        if (key := request.kms_encryption_key) != model.DEFAULT_KEY:
            if refusal := settings.refusal("kms_keys_allowed", cluster.account, "kmsEncryptionKey", key):
                raise invalid(refusal)
            cluster = replace(cluster, kms_key=key, is_customer_key=True)
        if cluster.kms_key and (problem := await self._key_problem(cluster)):
            raise invalid(problem)
        return cluster

    def _with_peers(self, cluster: Cluster, wanted: model.MultiRegionProperties, caller: Caller) -> Cluster:
        if not self._settings.fleet_host:
            raise invalid("multiRegionProperties is not supported without a fleet: see `boreal serve --regions`")
        arn, peers = self._arn(cluster), set(cluster.peers if wanted.clusters is None else ())
        caller.require("PutMultiRegionProperties", arn, cluster.policy)
        if wanted.witness_region:
            caller.require("PutWitnessRegion", arn, cluster.policy)
        for name in set(wanted.clusters or ()) - {arn}:
            caller.require("AddPeerCluster", arn, cluster.policy)
            peer = self._store.get(_identifier(name))
            if peer is None or peer.account != cluster.account or self._arn(peer) != name:
                raise invalid(f"the peer {name} is not a cluster of account {cluster.account}")
            caller.require("AddPeerCluster", name, peer.policy)
            peers.add(peer.identifier)
        if not peers.issuperset(cluster.peers):
            caller.require("RemovePeerCluster", arn, cluster.policy)
        new = replace(
            cluster, peers=tuple(sorted(peers)), witness_region=wanted.witness_region or cluster.witness_region
        )
        is_settled = cluster.status != "PENDING_SETUP"
        if wanted.multi_region_enabled is False or (is_settled and (new != cluster or not peers)):
            raise invalid(
                "the regions of a cluster can be changed only while it is PENDING_SETUP: create a new cluster"
            )
        for each in (new, *self._peers(new)):  # the cloning starts with the last peering, which may be months later
            if each.status == "PENDING_SETUP" and each.source and (source := self._store.get(each.source.identifier)):
                self.require_cloning(source, caller)
        return new

    def _peers(self, cluster: Cluster) -> list[Cluster]:
        return list(filter(None, map(self._store.get, cluster.peers)))

    def require_cloning(self, source: Cluster, caller: Caller) -> None:
        """Raise ApiError unless the caller may clone a cluster."""
        caller.require("CreateClusterFromSource", self._arn(source), source.policy)
        if source.policy:  # the clone has the data without the policy, which would be a way around a Deny
            caller.require("DeleteClusterPolicy", self._arn(source), source.policy)
        if source.is_suspended:
            raise _conflict(source, "is suspended and cannot be a source")

    def _with_source(self, cluster: Cluster, point: model.PointInTimeSource, caller: Caller, now: float) -> Cluster:
        source = self._find(point.source_cluster_identifier, "CreateClusterFromSource", caller)
        if source.account != cluster.account:
            raise invalid("the source cluster must be in the same account as the new cluster")
        self.require_cloning(source, caller)
        if source.status != "ACTIVE":
            raise _conflict(source, f"is {source.status} and cannot be a source")
        if point.target is not None:
            _require_recoverable(source, point.target.timestamp_us / 1e6, now)
        origin = Source(source.identifier, point.target.timestamp_us if point.target else None)
        if source.kms_key:
            cluster = replace(cluster, kms_key=source.kms_key, is_customer_key=source.is_customer_key)
        return replace(
            cluster, status="CREATING", source=origin, recovery_days=source.recovery_days, profile=source.profile
        )

    def _with_backup(self, cluster: Cluster, request: RestoreCluster, caller: Caller) -> Cluster:
        if request.peer_regions or request.witness_region:
            cluster = self._with_peers(
                replace(cluster, status="PENDING_SETUP"),
                model.MultiRegionProperties(request.witness_region, multi_region_enabled=True),
                caller,
            )
            caller.require("AddPeerCluster", self._arn(cluster))
        sources = sorted(request.backup.sources, key=lambda each: (not each.kms_key, not self._is_here(each)))
        if sources[0].kms_key:
            cluster = replace(cluster, kms_key=sources[0].kms_key, is_customer_key=sources[0].is_customer_key)
        return replace(
            cluster,
            status="CREATING",
            backup=request.backup,
            profile=sources[0].profile,
            peer_regions=request.peer_regions,
        )

    def _list(self, request: model.ListClusters, caller: Caller) -> Response:
        """List in the order of IDs. The token is the last ID of a page, so changes between pages skip nothing."""
        account, after = caller.key.account, request.next_token or ""
        caller.require("ListClusters", self._settings.cluster_arn(account, "*"))
        found = sorted(each.identifier for each in filter(self._is_here, self._store.all()) if each.account == account)
        found = [identifier for identifier in found if identifier > after]
        page = found[: request.max_results]
        clusters = [{"identifier": each, "arn": self._settings.cluster_arn(account, each)} for each in page]
        return {"clusters": clusters} | ({"nextToken": page[-1]} if len(found) > len(page) else {})

    def _update(self, request: model.UpdateCluster, cluster: Cluster, caller: Caller) -> Result:
        if request.kms_encryption_key not in (None, cluster.kms_key if cluster.is_customer_key else model.DEFAULT_KEY):
            raise invalid("kmsEncryptionKey cannot be changed: create a clone of the cluster with the new key")
        if request.multi_region_properties:
            cluster = self._with_peers(cluster, request.multi_region_properties, caller)
        if request.deletion_protection_enabled and cluster.status == "PENDING_DELETE":
            cluster = replace(cluster, status="ACTIVE")  # otherwise deleting its peers would defeat the protection
        if request.deletion_protection_enabled is not None:
            cluster = replace(cluster, deletion_protection=request.deletion_protection_enabled)
        if request.recovery_period_in_days is not None:
            caller.require(_RECOVERY_ACTION, self._arn(cluster), cluster.policy)
            cluster = replace(cluster)  # so that the call gets a receipt
        if request.recovery_period_in_days is not None and request.recovery_period_in_days != cluster.recovery_days:
            # A longer period does not bring back the events that the shorter one has let go.
            earliest = cluster.earliest_recoverable(trusted_time())
            since = math.ceil(earliest) if cluster.recovery_days else math.floor(earliest)
            cluster = replace(cluster, recovery_days=request.recovery_period_in_days, recoverable_since=since)
        return cluster, self._summary(cluster)

    def require_deletable(self, cluster: Cluster) -> None:
        """Raise ApiError if a cluster is protected, or is being copied."""
        if cluster.deletion_protection:
            raise invalid(
                f"cluster {cluster.identifier} has deletion protection enabled: turn it off first",
                "deletionProtectionEnabled",
            )
        for other in self._store.all():
            if (
                other.status in ("CREATING", "PENDING_SETUP")
                and other.source
                and other.source.identifier == cluster.identifier
            ):
                raise _conflict(cluster, f"is the source of cluster {other.identifier}, which is still {other.status}")

    def _delete(self, request: model.DeleteCluster, cluster: Cluster, caller: Caller) -> Result:
        self.require_deletable(cluster)
        if cluster.status == "ACTIVE" and any(peer.status == "ACTIVE" for peer in self._peers(cluster)):
            cluster = replace(cluster, status="PENDING_DELETE")
        elif cluster.status not in ("DELETING", "PENDING_DELETE"):
            for peer in self._peers(cluster) if cluster.status in ("CREATING", "FAILED") else ():  # they go with it
                caller.require("DeleteCluster", self._arn(peer), peer.policy)
                if peer.deletion_protection:
                    message = f"the peer {self._arn(peer)} has deletion protection enabled: turn it off first"
                    raise invalid(message, "deletionProtectionEnabled")
            cluster = replace(cluster, status="DELETING", failure=None)
        return cluster, self._summary(cluster)

    def _vpc_endpoint(self, request: model.ById, cluster: Cluster, caller: Caller) -> Result:
        """Return the cluster's endpoint, which is private for the clients in `source_vpcs`."""
        return cluster, {
            "serviceName": vpc_service_name(self._settings.region),
            "clusterVpcEndpoint": self._settings.endpoint(cluster.identifier),
        }

    def _summary(self, cluster: Cluster) -> Response:
        return {
            "identifier": cluster.identifier,
            "arn": self._arn(cluster),
            "status": cluster.status,
            "creationTime": cluster.created_at,
        }

    async def _key_problem(self, cluster: Cluster) -> str:
        """Ask the KMS, and return why the cluster's key cannot be used, or ""."""
        data = self._store.directory(cluster.identifier) / DATA_NAME
        checked = machine.in_thread(
            self._kms_threads, check_access, data, cluster.kms_key, not self._settings.isolate_accounts
        )
        try:
            await asyncio.wait_for(checked, KMS_SECONDS_MAX)
        except EncryptionError as error:
            return f"{error}. {error.next_step}"
        except TimeoutError:
            return f"the KMS of {cluster.kms_key} did not answer within {KMS_SECONDS_MAX:g} s"
        return ""

    async def _encryption(self, cluster: Cluster) -> Response:
        # The model has no value for "not encrypted". Terraform's provider fails without a type, so only the status
        # is left out.
        details = {"encryptionType": model.DEFAULT_KEY}
        if cluster.is_customer_key:
            details = {"encryptionType": "CUSTOMER_MANAGED_KMS_KEY", "kmsKeyArn": cluster.kms_key}
        if cluster.kms_key:
            details["encryptionStatus"] = "KMS_KEY_INACCESSIBLE" if await self._key_problem(cluster) else "ENABLED"
        return details

    async def _describe(self, cluster: Cluster) -> Response:
        recovery: Response = {"recoveryPeriodInDays": cluster.recovery_days}
        if cluster.recovery_days and cluster.status == "ACTIVE":
            recovery["earliestRecoverableTime"] = cluster.earliest_recoverable(trusted_time())
        response = self._summary(cluster) | {
            "deletionProtectionEnabled": cluster.deletion_protection,
            "endpoint": self._settings.endpoint(cluster.identifier),
            "tags": cluster.tags,
            "recoveryDetails": recovery,
            "encryptionDetails": await self._encryption(cluster),
        }
        if cluster.source is not None:
            source = self._store.get(cluster.source.identifier) or cluster
            arn = self._settings.cluster_arn(cluster.account, cluster.source.identifier, source.region)
            response["source"] = {"pointInTime": {"sourceClusterArn": arn}}
        if cluster.peers or cluster.status == "PENDING_SETUP":
            witness = {"witnessRegion": cluster.witness_region} if cluster.witness_region else {}
            response["multiRegionProperties"] = {
                "clusters": [*map(self._arn, [cluster, *self._peers(cluster)])],
                **witness,
            }
        if cluster.status == "ACTIVE" and trusted_time() - cluster.created_at > (
            idle := self._settings.idle_status_seconds
        ):
            with contextlib.suppress(FileNotFoundError):  # it has just been deleted
                if await self._store.asleep_seconds(cluster.identifier) > idle:
                    response["status"] = "IDLE"
        if cluster.is_suspended and cluster.status == "ACTIVE":
            response["status"] = "INACTIVE"
        if cluster.failure is not None:
            response["statusReason"] = msgspec.to_builtins(cluster.failure)
        return response

    # ── policies ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _get_policy(self, request: model.ById, cluster: Cluster, caller: Caller) -> Result:
        if not cluster.policy:
            raise _not_found(cluster.identifier, f"cluster {cluster.identifier} has no policy", "policy")
        return cluster, {"policy": cluster.policy, "policyVersion": str(cluster.policy_version)}

    def _put_policy(self, request: model.PutClusterPolicy, cluster: Cluster, caller: Caller) -> Result:
        _require_version(cluster, request.expected_policy_version)
        cluster = self._with_policy(cluster, request.policy, caller, request.bypass_policy_lockout_safety_check)
        return cluster, {"policyVersion": str(cluster.policy_version)}

    def _delete_policy(self, request: model.DeleteClusterPolicy, cluster: Cluster, caller: Caller) -> Result:
        _, current = self._get_policy(request, cluster, caller)
        _require_version(cluster, request.expected_policy_version)
        return replace(cluster, policy=""), {"policyVersion": current["policyVersion"]}

    def _with_policy(self, cluster: Cluster, policy: str, caller: Caller, may_lock_out: bool) -> Cluster:
        try:
            parse_policy(policy)
        except InvalidPolicy as error:
            raise invalid(str(error)) from error
        if not may_lock_out and not caller.may("PutClusterPolicy", self._arn(cluster), policy):
            raise invalid(
                f"the policy would prevent {caller.key.principal} from changing it again: allow dsql:PutClusterPolicy, "
                "or set bypassPolicyLockoutSafetyCheck"
            )
        return replace(cluster, policy=policy, policy_version=cluster.policy_version + 1)

    # ── tags ─────────────────────────────────────────────────────────────────────────────────────────────────────────

    def _tag(self, request: model.TagResource, cluster: Cluster, caller: Caller) -> Result:
        tags = _tagged(request, cluster).tags | _without_reserved_keys(request.tags)
        if len(tags) > model.TAGS_MAX:
            raise over_quota(cluster.identifier, "tags_max", f"a resource can have at most {model.TAGS_MAX} tags")
        return _with_tags(request, cluster, tags), {}

    def _untag(self, request: model.UntagResource, cluster: Cluster, caller: Caller) -> Result:
        tags = {key: text for key, text in _tagged(request, cluster).tags.items() if key not in request.tag_keys}
        return _with_tags(request, cluster, tags), {}

    # ── streams ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def _create_stream(self, request: model.CreateStream, cluster: Cluster, caller: Caller) -> Result:
        target, settings = request.target_definition.kinesis, self._settings
        if caller.key.account != cluster.account:  # it would use the roles of the cluster's account
            raise ApiError("AccessDeniedException", "only the cluster's own account can create a stream")
        if cluster.policy:  # the target gets the data without the policy, which would be a way around a Deny
            caller.require("DeleteClusterPolicy", self._arn(cluster), cluster.policy)
        stream = Stream(
            identifier=new_identifier(),
            cluster=cluster.identifier,
            number=max(each.last_stream_number for each in (cluster, *self._peers(cluster))) + 1,
            target_arn=target.stream_arn,
            role_arn=target.role_arn,
            created_at=round(trusted_time(), 3),
            tags=_without_reserved_keys(request.tags),
        )
        response = self._stream_summary(cluster, stream) | _STREAM_OPTIONS
        if request.tags:
            caller.require("TagResource", response["arn"], cluster.policy)
        if cluster.status != "ACTIVE":
            raise invalid(f"cluster {cluster.identifier} is {cluster.status}, but a new stream needs it to be ACTIVE")
        if refusal := settings.stream_refusal(cluster.account, stream.target_arn, stream.role_arn):
            raise invalid(refusal)
        if stream.region != settings.region:
            raise invalid(f"streamArn must be in the cluster's region, {settings.region}")
        if importlib.util.find_spec("boto3") is None:
            raise invalid(f"streams need the extra `kinesis`, which the service lacks. {EXTRAS_HINT}", "other")
        if len(cluster.streams) >= STREAMS_MAX:
            raise over_quota(cluster.identifier, "streams_max", f"a cluster can have at most {STREAMS_MAX} streams")
        return replace(cluster, streams=(*cluster.streams, stream), last_stream_number=stream.number), response

    def _list_streams(self, request: model.ListStreams, cluster: Cluster, caller: Caller) -> Result:
        found = sorted(each.identifier for each in cluster.streams if each.identifier > (request.next_token or ""))
        page = found[: request.max_results]
        streams = [self._stream_summary(cluster, _stream(cluster, each)) for each in page]
        return cluster, {"streams": streams} | ({"nextToken": page[-1]} if len(found) > len(page) else {})

    async def _get_stream(self, request: model.GetStream, caller: Caller) -> Response:
        cluster = self._find(request.identifier, "GetStream", caller, request.stream_identifier)
        stream = _stream(cluster, request.stream_identifier)
        if stream.is_live and cluster.kms_key and await self._key_problem(cluster):  # no node can run to report it
            stream = replace(
                stream, state=StreamState("IMPAIRED", "CLUSTER_CMK_INACCESSIBLE"), updated_at=trusted_time()
            )
        response = self._stream_summary(cluster, stream) | _STREAM_OPTIONS | {"tags": stream.tags}
        response["targetDefinition"] = {"kinesis": {"streamArn": stream.target_arn, "roleArn": stream.role_arn}}
        if stream.state.error is not None:
            response["statusReason"] = {"error": stream.state.error, "updatedAt": stream.updated_at}
        return response

    def _delete_stream(self, request: model.DeleteStream, cluster: Cluster, caller: Caller) -> Result:
        stream = replace(_stream(cluster, request.stream_identifier), state=StreamState("DELETING"))
        return _with_stream(cluster, stream), self._stream_summary(cluster, stream)

    def _stream_summary(self, cluster: Cluster, stream: Stream) -> Response:
        return {
            "clusterIdentifier": cluster.identifier,
            "streamIdentifier": stream.identifier,
            "arn": self._arn(cluster) + _STREAM + stream.identifier,
            "status": stream.state.status,
            "creationTime": stream.created_at,
        }


def vpc_service_name(region: str) -> str:
    """Return the name of a region's VPC endpoint service, which is only a label."""
    return f"com.amazonaws.{region}.dsql-boreal"


def _resource(request: model.ById | model.ByArn) -> tuple[str, str | None]:
    """Return the ID or ARN of a request's cluster, and the ID of its stream if it names one."""
    if isinstance(request, model.ById):
        return request.identifier, request.stream_identifier if isinstance(request, model.DeleteStream) else None
    cluster, separator, stream = request.resource_arn.partition(_STREAM)
    return cluster, stream if separator else None


def _stream(cluster: Cluster, identifier: str) -> Stream:
    if (stream := cluster.stream(identifier)) is None:
        raise _not_found(identifier, f"cluster {cluster.identifier} has no stream {identifier}", "stream")
    return stream


def _with_stream(cluster: Cluster, new: Stream) -> Cluster:
    return replace(cluster, streams=tuple([new if each.number == new.number else each for each in cluster.streams]))


def _tagged(request: model.ByArn, cluster: Cluster) -> Cluster | Stream:
    return cluster if (stream := _resource(request)[1]) is None else _stream(cluster, stream)


def _with_tags(request: model.ByArn, cluster: Cluster, tags: dict[str, str]) -> Cluster:
    new = replace(_tagged(request, cluster), tags=tags)
    return _with_stream(cluster, new) if isinstance(new, Stream) else new


def _identifier(name: str) -> str:
    """Return the cluster ID in an ARN, or `name` if it is an ID."""
    return name.rpartition("/")[2]


def receipt_of(request: model.Shape, caller: Caller) -> Receipt | None:
    """Return the receipt of a request that has a client token. Each principal has its own tokens."""
    token = getattr(request, "client_token", None)
    return None if token is None else Receipt(f"{caller.key.principal} {token}", digest_of(request))


def digest_of(request: model.Shape) -> str:
    """Return a hash of a request's operation and parameters."""
    return hashlib.sha256(msgspec.json.encode((type(request).__name__, request), order="sorted")).hexdigest()


def is_retry(receipt: Receipt | None, earlier: Receipt | None) -> bool:
    """Check whether two calls are the same. Raise ConflictException if they only share their token."""
    if receipt is None or earlier is None or receipt.token != earlier.token:
        return False
    if receipt.digest != earlier.digest:
        raise ApiError("ConflictException", "the clientToken has already been used with other parameters")
    return True


def _require_version(cluster: Cluster, expected: str | None) -> None:
    current = str(cluster.policy_version) if cluster.policy else None
    if expected not in (None, current):
        raise _conflict(cluster, f"has policy version {current}, not {expected}" if current else "has no policy")


def _without_reserved_keys(tags: dict[str, str]) -> dict[str, str]:
    for key in tags:
        if key.lower().startswith("aws:"):
            raise invalid(f"the tag key {key} is reserved, because it starts with aws:")
    return tags


def _time(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat()


def _not_found(name: str, message: str, kind: str = "cluster") -> ApiError:
    return ApiError("ResourceNotFoundException", message, resourceId=name, resourceType=kind)


def _require_recoverable(source: Cluster, seconds: float, now: float) -> None:
    if not source.recovery_days:
        raise invalid(f"cluster {source.identifier} cannot be a source, because its recoveryPeriodInDays is 0")
    earliest = source.earliest_recoverable(now)
    if not earliest <= seconds <= now:
        raise invalid(
            f"cluster {source.identifier} can be recovered from {_time(earliest)} to {_time(now)}, but not to "
            f"{_time(seconds)}"
        )


def _conflict(cluster: Cluster, predicate: str) -> ApiError:
    message = f"cluster {cluster.identifier} {predicate}"
    return ApiError("ConflictException", message, resourceId=cluster.identifier, resourceType="cluster")
