"""AWS Backup's API for clusters (botocore's model `backup/2018-11-15`).

A backup job is a `RecoveryPoint`, and a restore job is the cluster that it creates. A vault is only a name. Privileges
are DSQL's actions on the cluster and all its peers, under their last policies if they have been deleted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta, field
from msgspec.structs import replace

from deploy.control.service import model
from deploy.control.service.accounts import Accounts
from deploy.control.service.api import AwsService, Calls
from deploy.control.service.backup_shares import BackupShares
from deploy.control.service.backups import BackupScope
from deploy.control.service.clusters import DAY_SECONDS, BackupSource, Cluster, new_identifier
from deploy.control.service.model import ApiError, Arn, ClientToken, Name, Operation, Shape
from deploy.control.service.operations import Caller, Response, RestoreCluster, is_retry, receipt_of
from deploy.control.service.recovery_points import POINTS, RecoveryPoint, sources_of
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.tables import Changes
from journal.process_time import trusted_time

POINTS_MAX = 200
"""How many requested backups an account can have."""
_Vault = Annotated[str, Meta(pattern=r"^[a-zA-Z0-9_-]{2,50}\Z")]
_JOB_STATES = {"CREATING": "RUNNING", "FAILED": "FAILED"}
_ERRORS = {
    "ValidationException": "InvalidParameterValueException",
    "ConflictException": "InvalidRequestException",
    "ServiceQuotaExceededException": "LimitExceededException",
}


class _Lifecycle(Shape, frozen=True, rename="pascal"):
    delete_after_days: Annotated[int, Meta(ge=1, le=36_500)] | None = None


class _CreateVault(Shape, frozen=True):
    backup_vault_name: _Vault
    creator_request_id: ClientToken | None = field(default=None, name="CreatorRequestId")


class _StartBackup(Shape, frozen=True, rename="pascal"):
    backup_vault_name: _Vault
    resource_arn: Arn
    iam_role_arn: Arn
    client_token: ClientToken | None = field(default=None, name="IdempotencyToken")
    lifecycle: _Lifecycle = _Lifecycle()


class _RegionalConfig(Shape, frozen=True):
    region: Name
    is_deletion_protection_enabled: bool = True
    kms_key_id: model.KmsKey = model.DEFAULT_KEY


class _Metadata(Shape, frozen=True):
    regional_config: Annotated[str, Meta(max_length=8192)] = "[]"
    peer_region: Name = "[]"
    witness_region: Annotated[str, Meta(max_length=64)] = ""
    use_multi_region_orchestration: Literal["true", "false"] = "true"


class _StartRestore(Shape, frozen=True, rename="pascal"):
    recovery_point_arn: Arn
    metadata: _Metadata
    iam_role_arn: Arn | None = None
    idempotency_token: ClientToken | None = None
    resource_type: Literal["DSQL"] = "DSQL"


class _ByJob(Shape, frozen=True):
    job_id: Name


class _ByPoint(Shape, frozen=True):
    backup_vault_name: _Vault
    recovery_point_arn: Arn


class _Page(Shape, frozen=True):
    next_token: Name | None = None
    max_results: Annotated[int, Meta(ge=1, le=1000)] = 100
    resource_type: Literal["DSQL"] = "DSQL"


class _Filter(_Page, frozen=True):
    backup_vault_name: _Vault | None = None
    resource_arn: Arn | None = None


class _JobFilter(_Filter, frozen=True):
    state: Name | None = None


def backup_service(
    settings: ServiceSettings, calls: Calls, scope: BackupScope, shares: BackupShares, accounts: Accounts
) -> AwsService:
    """Return the service for the API port."""
    api = _BackupApi(settings, calls, scope, shares, accounts)
    points = "/backup-vaults/{backupVaultName}/recovery-points/"
    routes: dict[str, tuple[str, str, type[Shape], Callable[[Any, Caller], Awaitable[Response]]]] = {
        "CreateBackupVault": ("PUT", "/backup-vaults/{backupVaultName}", _CreateVault, api.create_vault),
        "StartBackupJob": ("PUT", "/backup-jobs", _StartBackup, api.start_backup),
        "DescribeBackupJob": ("GET", "/backup-jobs/{jobId}", _ByJob, api.describe_backup),
        "ListBackupJobs": ("GET", "/backup-jobs/", _JobFilter, api.list_points),
        "ListRecoveryPointsByBackupVault": ("GET", points, _Filter, api.list_points),
        "ListRecoveryPointsByResource": ("GET", "/resources/{resourceArn}/recovery-points/", _Filter, api.list_points),
        "DescribeRecoveryPoint": ("GET", points + "{recoveryPointArn}", _ByPoint, api.describe_point),
        "DeleteRecoveryPoint": ("DELETE", points + "{recoveryPointArn}", _ByPoint, api.delete_point),
        "StartRestoreJob": ("PUT", "/restore-jobs", _StartRestore, api.start_restore),
        "DescribeRestoreJob": ("GET", "/restore-jobs/{jobId}", _ByJob, api.describe_restore),
        "ListRestoreJobs": ("GET", "/restore-jobs/", _Page, api.list_restores),
    }

    async def call(request: Shape, caller: Caller) -> Response:
        await scope.tables.refresh()
        try:
            return await routes[type(request).__name__][-1](request, caller)
        except ApiError as error:
            raise ApiError(_ERRORS.get(error.name, error.name), str(error)) from error

    # Several operations have the same members, so each gets a subclass with its name.
    operations = {
        name: Operation(verb, path, type(name, (shape,), {})) for name, (verb, path, shape, _) in routes.items()
    }
    return AwsService("backup", operations, call)


class _BackupApi:
    def __init__(
        self, settings: ServiceSettings, calls: Calls, scope: BackupScope, shares: BackupShares, accounts: Accounts
    ) -> None:
        self._shares = shares
        self._accounts = accounts
        self._settings = settings
        self._calls = calls
        self._scope = scope

    def _arn(self, cluster: Cluster) -> str:
        return self._settings.cluster_arn(cluster.account, cluster.identifier, cluster.region)

    def _is_own(self, cluster: Cluster, caller: Caller) -> bool:
        return cluster.account == caller.key.account and cluster.region in ("", caller.region)

    def _require_on_account(self, action: str, caller: Caller) -> None:
        caller.require(action, self._settings.cluster_arn(caller.key.account, "*", caller.region))

    def _group(self, point: RecoveryPoint) -> list[Cluster]:
        return self._scope.group(point.key) or list(point.sources)

    def _source(self, point: RecoveryPoint, caller: Caller) -> Cluster:
        return next(each for each in point.sources if self._is_own(each, caller))

    def _points(self, caller: Caller) -> dict[str, RecoveryPoint]:
        now, points = trusted_time(), self._scope.tables.read(POINTS).values()
        own = [point for point in points if any(self._is_own(each, caller) for each in point.sources)]
        return {_backup_arn(caller, each.identifier): each for each in own if not each.is_deleted(now)}

    def _find(self, arn: str, action: str, caller: Caller, vault: str = "") -> RecoveryPoint:
        if (point := self._points(caller).get(arn)) is None or vault not in ("", point.vault):
            self._require_on_account(action, caller)
            raise ApiError("ResourceNotFoundException", f"{arn} does not exist: see ListRecoveryPointsByResource")
        for each in self._group(point):
            caller.require(action, self._arn(each), each.policy)
        return point

    def _describe(self, point: RecoveryPoint, caller: Caller) -> Response:
        """Return the members of both a backup job and a recovery point. A client reads those that it knows."""
        source = self._source(point, caller)
        return {
            "AccountId": source.account,
            "BackupJobId": point.identifier,
            "RecoveryPointArn": _backup_arn(caller, point.identifier),
            "BackupVaultName": point.vault,
            "BackupVaultArn": _backup_arn(caller, point.vault, "backup-vault"),
            "ResourceArn": self._arn(source),
            "ResourceType": "DSQL",
            "IamRoleArn": point.role_arn or None,
            "State": _JOB_STATES.get(point.status, "COMPLETED"),
            "Status": "PARTIAL" if point.status == "FAILED" else point.status,
            "StatusMessage": point.message or None,
            "CreationDate": point.created_at,
            "CompletionDate": point.completed_at,
            "CalculatedLifecycle": {"DeleteAt": point.expires_at},
            "BackupSizeInBytes": point.byte_count,
            "BackupSizeBytes": point.byte_count,
            "IsEncrypted": bool(source.kms_key) or point.needs_secret_key,
            "EncryptionKeyArn": source.kms_key if source.is_customer_key else None,
        }

    async def create_vault(self, request: _CreateVault, caller: Caller) -> Response:
        self._require_on_account("StartBackupJob", caller)
        name = request.backup_vault_name
        return {"BackupVaultName": name, "BackupVaultArn": _backup_arn(caller, name, "backup-vault")}

    async def start_backup(self, request: _StartBackup, caller: Caller) -> Response:
        identifier, now, receipt = new_identifier(), trusted_time(), receipt_of(request, caller)
        days, response = request.lifecycle.delete_after_days, Response()

        def decide() -> Changes:
            group = self._scope.group(request.resource_arn.rpartition("/")[2])
            if not any(self._is_own(each, caller) and self._arn(each) == request.resource_arn for each in group):
                self._require_on_account("StartBackupJob", caller)
                raise ApiError("ResourceNotFoundException", f"this account and region have no {request.resource_arn}")
            for each in group:
                caller.require("StartBackupJob", self._arn(each), each.policy)
            requested = [each for each in self._points(caller).values() if each.role_arn]
            for earlier in requested:
                if is_retry(receipt, earlier.creation):
                    response.update(self._describe(earlier, caller))
                    return {}
            if not self._settings.backup_target:
                raise ApiError("InvalidRequestException", "the service takes no backups: set backup_target")
            if not group[0].takes_clients:
                raise ApiError("InvalidRequestException", f"the cluster is {group[0].status}, and must be ACTIVE")
            if len(requested) >= POINTS_MAX:
                raise ApiError("LimitExceededException", f"the account has {POINTS_MAX} recovery points: delete one")
            point = RecoveryPoint(
                identifier=identifier,
                key=group[0].identifier,
                sources=sources_of(group),
                folder=f"points/{identifier}",
                created_at=now,
                vault=request.backup_vault_name,
                role_arn=request.iam_role_arn,
                creation=receipt,
                expires_at=now + days * DAY_SECONDS if days else None,
                size_bytes=self._accounts.size(group[0].identifier).size_bytes,  # what it counts as until it is taken
            )
            if refusal := self._shares.refusal(point, self._scope.tables.read(POINTS).values()):
                raise ApiError("LimitExceededException", refusal)
            response.update(self._describe(point, caller))
            return {(POINTS.name, identifier): point}

        await self._scope.tables.change(decide)
        return response

    async def describe_backup(self, request: _ByJob, caller: Caller) -> Response:
        return self._describe(self._find(_backup_arn(caller, request.job_id), "GetBackupJob", caller), caller)

    async def describe_point(self, request: _ByPoint, caller: Caller) -> Response:
        point = self._find(request.recovery_point_arn, "GetBackupJob", caller, request.backup_vault_name)
        return self._describe(point, caller)

    async def list_points(self, request: _Filter, caller: Caller) -> Response:
        wanted = {"BackupVaultName": request.backup_vault_name, "ResourceArn": request.resource_arn}
        member, points = "RecoveryPoints", list(self._points(caller).values())
        if isinstance(request, _JobFilter):
            member, points, wanted["State"] = "BackupJobs", [each for each in points if each.role_arn], request.state
        found = {}
        for point in points:
            described = self._describe(point, caller)
            if all(value in (None, described[name]) for name, value in wanted.items()):
                found[point.identifier] = self._group(point), described
        return await self._page(request, member, "GetBackupJob", caller, found)

    async def _page(
        self, request: _Page, member: str, action: str, caller: Caller, found: dict[str, tuple[list[Cluster], Response]]
    ) -> Response:
        self._require_on_account(action, caller)
        names, page = sorted(name for name in found if name > (request.next_token or "")), []
        for group, described in map(found.__getitem__, names[: request.max_results]):
            await asyncio.sleep(0)  # a page of large policies must not stall the router
            if all(caller.may(action, self._arn(each), each.policy) for each in group):
                page.append(described)
        return {member: page, "NextToken": names[request.max_results - 1] if len(names) > request.max_results else None}

    async def delete_point(self, request: _ByPoint, caller: Caller) -> Response:
        def decide() -> Changes:
            point = self._find(request.recovery_point_arn, "DeleteCluster", caller, request.backup_vault_name)
            if point.is_growing or point.status == "CREATING":
                advice = "delete its cluster first" if point.is_growing else "wait for its job"
                raise ApiError("InvalidResourceStateException", f"the recovery point is still being written: {advice}")
            return {(POINTS.name, point.identifier): replace(point, expires_at=0.0)}

        await self._scope.tables.change(decide)
        return {}

    async def start_restore(self, request: _StartRestore, caller: Caller) -> Response:
        point, metadata = self._find(request.recovery_point_arn, "StartRestoreJob", caller), request.metadata
        for each in self._group(point):
            if each.policy:  # the new cluster has the data without the policy, which would be a way around a Deny
                caller.require("DeleteClusterPolicy", self._arn(each), each.policy)
            if each.is_suspended:
                raise ApiError("InvalidRequestException", f"the operator has suspended cluster {each.identifier}")
        if point.status != "COMPLETED":
            raise ApiError(
                "InvalidRequestException", f"the recovery point is {point.status}: {point.message or 'wait'}"
            )
        if point.needs_secret_key:
            message = (
                "only the operator has the key for backup_encrypt_to, and can run `boreal service restore-cluster`"
            )
            raise ApiError("InvalidRequestException", message)
        try:
            configs = msgspec.json.decode(metadata.regional_config, type=list[_RegionalConfig])
            peers = msgspec.json.decode(metadata.peer_region, type=tuple[str, ...])
        except ValueError as error:
            raise model.invalid(f"regionalConfig and peerRegion must be JSON arrays: {error}") from error
        own = next((each for each in configs if each.region == caller.region), _RegionalConfig(caller.region))
        if any(
            each != own and each != _RegionalConfig(each.region, own.is_deletion_protection_enabled) for each in configs
        ):
            raise model.invalid(f"regionalConfig can choose a key and deletion protection only for {caller.region}")
        if peers and metadata.use_multi_region_orchestration == "false":
            raise model.invalid("peers can only be restored together: omit useMultiRegionOrchestration")
        sources = [replace(each, policy="") for each in point.sources]
        creation = RestoreCluster(
            client_token=request.idempotency_token,
            deletion_protection_enabled=own.is_deletion_protection_enabled,
            kms_encryption_key=own.kms_key_id,
            backup=BackupSource(point.address, tuple(sources), request.recovery_point_arn, point.size_bytes),
            peer_regions=peers,
            witness_region=metadata.witness_region,
        )
        return {"RestoreJobId": (await self._calls.call(creation, caller))["identifier"]}

    def _restores(self, caller: Caller) -> dict[str, tuple[list[Cluster], Response]]:
        found = {}
        for each in self._scope.clusters():
            if each.backup is not None and each.backup.point_arn and self._is_own(each, caller):
                described: Response = {
                    "AccountId": each.account,
                    "RestoreJobId": each.identifier,
                    "RecoveryPointArn": each.backup.point_arn,
                    "CreatedResourceArn": self._arn(each),
                    "ResourceType": "DSQL",
                    "CreationDate": each.created_at,
                    "Status": _JOB_STATES.get(each.status, "COMPLETED"),
                    "StatusMessage": each.failure.message if each.failure else None,
                }
                found[each.identifier] = [each], described
        return found

    async def describe_restore(self, request: _ByJob, caller: Caller) -> Response:
        if (found := self._restores(caller).get(request.job_id)) is None:
            self._require_on_account("GetRestoreJob", caller)
            raise ApiError("ResourceNotFoundException", f"restore job {request.job_id} does not exist")
        [cluster], described = found
        caller.require("GetRestoreJob", self._arn(cluster), cluster.policy)
        return described

    async def list_restores(self, request: _Page, caller: Caller) -> Response:
        return await self._page(request, "RestoreJobs", "GetRestoreJob", caller, self._restores(caller))


def _backup_arn(caller: Caller, name: str, kind: str = "recovery-point") -> str:
    return f"arn:aws:backup:{caller.region}:{caller.key.account}:{kind}:{name}"
