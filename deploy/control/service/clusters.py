"""The durable record of each cluster of the service.

    DIR/clusters/ID/cluster.json   the record, which follows the fleet's control state
                    policy.json    the record's policy alone, for the cluster's process; empty if there is none
                    policy-ID.json the same for each peer of a multi-region cluster
                    owner-verifier the same for the owner's password, if there is one
                    wake-at        when the cluster must run again (`wake_file.py`)
                    data/          the node's data directory; a cluster that has never been awake has none
    DIR/clusters/set-aside/        the directories of removed members (`deploy.control.fleet.set_aside`)
    DIR/reserve                    disk space that is given up so that a cluster can be deleted when the disk is full

Every change takes effect with one rename, and is durable before it is visible. Directories are built and removed under
a name that ends in `.tmp`, so a crash leaves either a whole cluster or something that the next start can delete.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import errno
import logging
import math
import os
import shutil
import weakref
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec

from deploy.control import machine
from deploy.control.service.accounts import Accounts
from deploy.control.service.backup_keys import write_account_key
from deploy.control.service.isolation import DATA_NAME as DATA_NAME
from deploy.control.service.isolation import Isolation
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.streams import Stream, StreamOrders
from deploy.control.service.wake_file import read_wake_time
from deploy.server.config import OWNER_VERIFIER_NAME, Config, ConfigError, MemberSetting
from deploy.server.confinement import user_of_cluster
from deploy.server.data.disk_space import default_reserve_bytes
from deploy.server.data.view_rebuild import VIEW_NAME
from deploy.server.node.secondary_messages import LocalTables
from frontend.wire.handover import PeerEndpoint
from journal.configuration import Peer
from journal.durable_files import fsync_directory

logger = logging.getLogger(__name__)

RECORD_NAME = "cluster.json"
POLICY_NAME = "policy.json"
CREDENTIAL_NAMES = ("peer-ca.pem", "peer.key")
SET_ASIDE_NAME = "set-aside"
SYSTEM = "system"
"""The identifier of the cluster that stores a fleet's control state."""
DAY_SECONDS = 86_400
RANGES_PER_DISK_MIN = 32
RESERVE_BYTES = 2 << 20
_RESERVE_STEP_BYTES = 64 << 10
_TEMPORARY = ".tmp"
_NODE_FILE_MODE = 0o644
"""The node may run as another user. The mode of the cluster's directory keeps everyone else out."""

Status = Literal["PENDING_SETUP", "CREATING", "ACTIVE", "FAILED", "PENDING_DELETE", "DELETING"]
"""A cluster that sleeps is also ACTIVE, because AWS's waiters accept nothing else."""
Role = Literal["full", "witness", "gateway", "storage"]
_NODE_ROLES = {
    "full": ("journal", "storage", "frontend"),
    "witness": ("journal",),
    "gateway": ("frontend",),
    "storage": ("storage",),
}


class PeerCluster(msgspec.Struct, frozen=True):
    """Another cluster with the same journal. Its clients come to this node while their region has none that works."""

    identifier: str
    region: str
    policy: str


class Membership(msgspec.Struct, frozen=True):
    """The place of a host's node in a replicated cluster (`deploy.control.fleet`).

    Attributes:
        is_founder: Whether it starts the journal. Any other member gets its data from those in `members`.
        credentials: The contents of `CREDENTIAL_NAMES`, which are valid only among the nodes of this journal.
        issuers: The hosts whose nodes the credentials accept, each with the fingerprint of its certificate.
        is_ranged: The cluster's tables are on storage nodes, and this node is not a member that still has them.
        survivor_position: Set while it is the only member, and continues the files of a member of an earlier journal.
        local_member: For a secondary gateway, the member on this host, whose files it reads.
    """

    journal: str
    number: int
    role: Role
    is_founder: bool
    own: MemberSetting
    members: tuple[MemberSetting, ...]
    credentials: tuple[str, str] = ("", "")
    conflict_window_seconds: int = 300
    peers: tuple[PeerCluster, ...] = ()
    issuers: dict[str, str] = {}
    is_ranged: bool = False
    survivor_position: int | None = None
    local_member: MemberSetting | None = None

    @property
    def roles(self) -> tuple[str, ...]:
        """Return the node setting of that name."""
        return ("journal",) if self.role == "full" and self.is_ranged else _NODE_ROLES[self.role]

    @property
    def is_member(self) -> bool:
        """Check whether the node stores the journal."""
        return "journal" in _NODE_ROLES[self.role]

    def settings(self, directory: Path) -> dict[str, Any]:
        """Return the node settings, given the directory of the node's record."""
        authority, identity = (str(directory / name) for name in CREDENTIAL_NAMES)
        return {
            "cluster": self.journal,
            **({"node_id": self.number} if self.is_member else {"node_name": self.own.name}),
            "roles": self.roles,
            "without_tables": self.role == "full" and self.is_ranged,
            "members": self.members,
            "joining": self.is_member and not self.is_founder,
            "peer_host": self.own.host,
            "peer_port": self.own.port,
            "peer_ca_file": authority,
            "peer_certificate_file": identity,
            "peer_key_file": identity,
            "conflict_window_seconds": self.conflict_window_seconds,
        }


class Source(msgspec.Struct, frozen=True):
    """The cluster that another one is a clone of, and the last commit timestamp that the clone includes.

    Without a timestamp the clone is a branch, which has all commits up to the time when it is made.

    Attributes:
        kms_keys: In a fleet's record of a node, those of the source and its peers. Any may protect their archive.
    """

    identifier: str
    timestamp_us: int | None
    kms_keys: tuple[str, ...] = ()


class RangeSource(msgspec.Struct, frozen=True):
    """The backup from which storage nodes restore the tables of a clone (`deploy.server.backup.shares`).

    Attributes:
        size_bytes: The size of its base snapshot and the later events, which may be twice that of the tables.
        count: The number of shares. Until the fleet has chosen that, it is the number of ranges.
    """

    position: Annotated[int, msgspec.Meta(ge=1, le=1 << 62)]
    size_bytes: Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]
    count: Annotated[int, msgspec.Meta(ge=1, le=1 << 31)]
    address: str = ""


class BackupSource(msgspec.Struct, frozen=True):
    """The backup that a cluster is restored from. An empty address means that it starts without data.

    Attributes:
        sources: The clusters that were backed up. The KMS key of any of them may protect the backup.
        point_arn: The recovery point of a restore job, or "".
        restore_point: The fields of a `RestorePoint`, if the operator has named the address. Without this and
            `point_arn`, the cluster returns with its fleet.
        size_bytes: The logical size of its tables, or 0 for the present size of the source.
        is_pending: It was PENDING_DELETE when its fleet was lost.
    """

    address: str
    sources: tuple[Cluster, ...]
    point_arn: str = ""
    size_bytes: int = 0
    is_pending: bool = False
    restore_point: tuple[int, int] | None = None

    @property
    def is_operators(self) -> bool:
        """Check whether `boreal service restore-cluster` has asked for it."""
        return self.restore_point is not None


class Failure(msgspec.Struct, frozen=True):
    """Why a clone is FAILED: one of DSQL's reason codes, and a sentence."""

    error: Literal["SOURCE_TIME_OUT_OF_RANGE", "INTERNAL_ERROR"]
    message: str


class CloneOrder(msgspec.Struct, frozen=True):
    """The input of `deploy.control.service.clone_process`.

    Attributes:
        data_directory, journal_segment_bytes, kms_key: Settings of the new cluster.
        backup, secret_keys: The address of a backup to restore in place of the source, and the texts of keys for it.
            With a source, it is the archive of one that has no tables.
        restore_point: As in `BackupSource`.
        allows_ranges: The clone may be a member without tables.
        refusal: Why it may not have all tables, or "".
        share: For a storage node, the last three arguments of `restore_share`.
        archive: The address of the source's archive, which becomes `backup` if it replaces the source's base snapshot.
        began_at: The Unix time of the first attempt since the service has started.
    """

    source_directory: str
    timestamp_us: int | None
    scratch_directory: str
    data_directory: str
    journal_segment_bytes: int
    kms_key: str = ""
    backup: str = ""
    secret_keys: tuple[str, ...] = ()
    allows_ranges: bool = False
    refusal: str = ""
    share: tuple[int, int, int] | None = None
    archive: str = ""
    began_at: float = 0.0
    restore_point: tuple[int, int] | None = None


class CloneResult(msgspec.Struct, frozen=True):
    """The output of `deploy.control.service.clone_process`."""

    failure: Failure | None = None
    ranges: RangeSource | None = None


class SurveyOrder(msgspec.Struct, frozen=True):
    """The input of `deploy.control.service.survivor_process`: settings of a member, and a backup to complete or ""."""

    data_directory: str
    conflict_window_seconds: int
    transaction_bytes_max: int
    backup: str = ""


class Survey(msgspec.Struct, frozen=True):
    """The position and the timestamp (µs) of the last commit of a member or a backup, or why they are unknown.

    Attributes:
        obstacle: Why a member's files cannot be read at present, although they may be sound. The position is then that
            of its last clean stop, or 0.
    """

    position: Annotated[int, msgspec.Meta(ge=0, le=1 << 62)] = 0
    commit_ts: Annotated[int, msgspec.Meta(ge=0, le=1 << 57)] = 0
    error: str = ""
    obstacle: str = ""


class Receipt(msgspec.Struct, frozen=True):
    """A completed API call: its client token, a hash of its other parameters, and its response."""

    token: str
    digest: str
    response: dict[str, Any] = {}


class Cluster(msgspec.Struct, frozen=True, kw_only=True):
    """The record of one cluster. Times are Unix times in seconds.

    Attributes:
        recovery_days: How far back the cluster can be copied. 0 allows only branches.
        recoverable_since: No earlier time can be copied, however long the recovery period is now.
        policy, policy_version: The policy document or "", and the number of documents that the cluster has had.
        kms_key, is_customer_key: The key that encrypts the cluster or "", and whether a caller has named it.
        awaits_backup: It is DELETING, and runs without clients until its last backup has been taken.
        creation, receipts: The call that created the cluster and the latest calls that changed it, to detect retries.
        region, placement: The cluster's region, and the name of its placement once it has one.
        peers, witness_region: The IDs of the other clusters of a multi-region cluster, and the region of its witness.
        peer_regions: The regions in which the fleet is to create the peers of a new or restored cluster.
        profile: The cluster's profile, or "" for that of the service.
        owner_verifier: The SCRAM verifier of the password in the cluster's URL, or "". Peers have the same one.
            During a rotation of the fleet's key, the earlier ones follow after spaces.
        streams, last_stream_number: The change streams, and the highest `Stream.number` that has been used.
        is_suspended: The operator has shut out its clients. Backups and repairs continue.
        membership: Set in the record that a host keeps for each of its nodes, unless that runs as a single node.
        ranges: Set in such a record while the node founds a clone whose members have no tables.
    """

    identifier: str
    account: str
    status: Status = "ACTIVE"
    created_at: float = 0.0
    deletion_protection: bool = True
    tags: dict[str, str] = {}
    recovery_days: int = 0
    recoverable_since: float = 0.0
    policy: str = ""
    policy_version: int = 0
    kms_key: str = ""
    is_customer_key: bool = False
    source: Source | None = None
    backup: BackupSource | None = None
    awaits_backup: bool = False
    failure: Failure | None = None
    creation: Receipt | None = None
    receipts: tuple[Receipt, ...] = ()
    region: str = ""
    placement: str = ""
    peers: tuple[str, ...] = ()
    witness_region: str = ""
    peer_regions: tuple[str, ...] = ()
    streams: tuple[Stream, ...] = ()
    last_stream_number: int = 0
    membership: Membership | None = None
    profile: str = ""
    owner_verifier: str = ""
    is_suspended: bool = False
    ranges: RangeSource | None = None

    @property
    def journal_key(self) -> str:
        """Return a name that all peers and nodes of the cluster have in common: the ID of the first peer."""
        return self.placement or self.identifier

    @property
    def is_storage_node(self) -> bool:
        """Check whether this is a fleet's record of a storage node."""
        return self.membership is not None and self.membership.role == "storage"

    @property
    def backup_folder(self) -> str:
        """Return its folder in `backup_target`. Replication, or a restore of its fleet, makes it another database."""
        return f"fleet/{self.membership.journal}" if self.membership is not None else self.identifier

    @property
    def origin(self) -> tuple[str, int]:
        """Return the ID of the cluster that this one is a clone of, or "", and its size if recorded, or 0."""
        if self.backup is not None:
            return self.backup.sources[0].identifier, self.backup.size_bytes
        return self.source.identifier if self.source else "", 0

    @property
    def owner(self) -> str:
        """Return a name that the clusters have in common which may share a Unix user."""
        return SYSTEM if self.identifier == SYSTEM else self.account

    @property
    def peer_clusters(self) -> tuple[PeerCluster, ...]:
        """Return the other clusters whose clients the node of this record may serve."""
        return self.membership.peers if self.membership is not None else ()

    @property
    def policy_files(self) -> dict[str, bytes]:
        """Return the contents of the files from which the cluster's process reads who may log in, by name."""
        peers = {peer_policy_name(each.identifier): each.policy.encode() for each in self.peer_clusters}
        owner = {OWNER_VERIFIER_NAME: self.owner_verifier.encode()} if self.owner_verifier else {}
        return {POLICY_NAME: self.policy.encode(), **peers, **owner}

    @property
    def takes_clients(self) -> bool:
        """Check whether the cluster may be woken."""
        return self.status in ("ACTIVE", "PENDING_DELETE")

    @property
    def refuses_clients(self) -> bool:
        """Check whether it may run only for backups and repairs."""
        return self.is_suspended or self.awaits_backup

    @property
    def is_returning(self) -> bool:
        """Check whether it is being restored with its fleet. That is tried again after any failure."""
        backup = self.backup
        return self.status == "CREATING" and backup is not None and not (backup.point_arn or backup.is_operators)

    @property
    def journal_retention_hours(self) -> float:
        """Return how long the journal keeps events: the recovery period, and at least the day that AS OF can read."""
        return 24.0 * max(self.recovery_days, 1)

    @property
    def stream_orders(self) -> StreamOrders:
        """Return what the cluster's process must know about its streams."""
        streams = tuple([msgspec.structs.replace(each, tags={}) for each in self.streams])
        return StreamOrders(self.journal_key, self.last_stream_number, streams)

    def stream(self, identifier: str) -> Stream | None:
        """Return the stream with this ID, or None."""
        return next((each for each in self.streams if each.identifier == identifier), None)

    def earliest_recoverable(self, now: float) -> float:
        """Return the earliest time that a clone can be made from."""
        return max(self.recoverable_since, now - self.recovery_days * DAY_SECONDS)


def cluster_of(identifier: str) -> str:
    """Return the cluster that a record belongs to. In a fleet, all nodes but full members have records ID-NUMBER."""
    return identifier.partition("-")[0]


def peer_policy_name(identifier: str) -> str:
    """Return the name of the file with the policy of a `PeerCluster`."""
    return f"policy-{identifier}.json"


def peer_endpoint(settings: ServiceSettings, account: str, identifier: str, region: str) -> PeerEndpoint:
    """Describe a cluster's endpoint for the nodes of its peers."""
    arn, host_name = settings.cluster_arn(account, identifier, region), settings.endpoint(identifier, region)
    return PeerEndpoint(identifier, arn, region, host_name, peer_policy_name(identifier))


def new_identifier() -> str:
    """Return a random cluster ID."""
    return base64.b32encode(machine.secret_bytes(20)).decode().lower()[:26]


def default_recovery_days(profile: str) -> int:
    """Return a new cluster's recovery period. DSQL's default is 0, but the journal keeps one day in any case."""
    return 0 if profile == "dsql-strict" else 1


def new_cluster(settings: ServiceSettings, account: str, now: float) -> Cluster:
    """Return the record of a new cluster with the service's defaults."""
    return Cluster(
        identifier=new_identifier(),
        account=account,
        created_at=round(now, 3),
        recovery_days=default_recovery_days(settings.profile),
        recoverable_since=math.floor(now),
        kms_key=settings.kms_key,
        region=settings.region,
    )


class ClusterStore:
    """All cluster records, in memory and on disk. The caller must hold the lock on the service's directory.

    The constructor reads the records and finishes interrupted writes. It logs and skips a damaged record, so that the
    other clusters stay available. All methods that write raise OSError, and do their work in a thread.

    Attributes:
        isolation: None unless the setting `isolate_accounts` is on.
        may_encrypt_backups: Checks whether all hosts can read a backup that is encrypted to an account's key.
    """

    def __init__(self, settings: ServiceSettings) -> None:
        self.may_encrypt_backups: Callable[[], bool] = lambda: True
        self._settings = settings
        self._root = settings.directory / "clusters"
        self._reserve = settings.directory / "reserve"
        self._clusters: dict[str, Cluster] = {}
        self.accounts = Accounts(settings, self._clusters)
        self._locks: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()
        self._root.mkdir(0o700, parents=True, exist_ok=True)
        fsync_directory(settings.directory)
        fsync_directory(settings.directory.parent)
        for directory in list(self._root.iterdir()):
            try:
                self._load(directory)
            except (OSError, ValueError, RecursionError) as error:  # a tenant can nest directories without limit
                logger.error("the cluster in %s is unavailable: %s", directory, error)
        owners = {self.directory(each.identifier): each.owner for each in self.all()}
        self.isolation = Isolation(settings, owners) if settings.isolate_accounts else None
        if self.isolation is None and any(map(user_of_cluster, owners)):
            refusal = ConfigError(f"the clusters in {settings.directory} belong to the users of isolated accounts")
            refusal.next_step = (
                f"Set isolate_accounts, or run as root: chown -R {os.geteuid()}:{os.getegid()} {self._root}"
            )
            raise refusal
        self._fill_reserve()

    def get(self, identifier: str) -> Cluster | None:
        """Return a cluster in any status, or None if it does not exist."""
        return self._clusters.get(identifier)

    def all(self) -> list[Cluster]:
        """Return all clusters, in no particular order."""
        return list(self._clusters.values())

    def directory(self, identifier: str) -> Path:
        """Return the directory that holds everything of a cluster."""
        return self._root / identifier

    def node_config(self, cluster: Cluster) -> Config:
        """Return the settings of the cluster's process."""
        settings, directory = self._settings, self.directory(cluster.identifier)
        own = cluster.membership.settings(directory) if cluster.membership is not None else {}
        if cluster.identifier == SYSTEM:
            own |= {"profile": "dsql", "authentication": "scram", "commit_failure_share": 0.0}
            # Tenants stop at half of their reserve, so deletions and revocations work on a disk that they have filled.
            own["disk_reserve_bytes"] = default_reserve_bytes(machine.disk_usage(self._root).total_bytes) // 16
        config = settings.cluster_config(cluster.profile)
        if cluster.membership is not None:
            fitted_bytes = (
                machine.disk_usage(self._root).total_bytes // RANGES_PER_DISK_MIN or config.ranges.range_bytes_max
            )
            own["range_bytes_max"] = min(config.ranges.range_bytes_max, fitted_bytes)
            own["zone"] = settings.availability_zone
        return config.replace(
            **own,
            data_directory=str(directory / DATA_NAME),
            cluster_policy_file=str(directory / POLICY_NAME),
            cluster_arn=settings.cluster_arn(cluster.account, cluster_of(cluster.identifier)),
            kms_key=cluster.kms_key,
            archive=settings.archive_of(cluster.backup_folder),
            archive_encrypt_to=settings.backup_encrypt_to,
            archive_keep_days=settings.backup_keep_days,
            endpoint=settings.endpoint(cluster_of(cluster.identifier)),
            journal_retention_hours=cluster.journal_retention_hours,
            webhook_destinations_allowed=tuple(
                each.format(account=cluster.account, region=settings.region)
                for each in settings.webhook_destinations_allowed
            ),
        )

    def local_tables(self, cluster: Cluster) -> LocalTables | None:
        """Return what a secondary gateway reads, or None for any other node. Both run as the same Unix user."""
        if cluster.membership is None or (member := cluster.membership.local_member) is None:
            return None
        view_path = self.directory(cluster_of(cluster.identifier)) / DATA_NAME / VIEW_NAME
        return LocalTables(Peer(member.name, member.host, member.port), view_path)

    def provide_backup_key(self, cluster: Cluster) -> None:
        """Give a cluster's processes the present keys for the account's backups. This rarely writes."""
        if self._settings.backup_target or cluster.backup or cluster.ranges:
            directory, may_encrypt = self.directory(cluster.identifier), self.may_encrypt_backups()
            write_account_key(self._settings, directory, cluster.owner, may_encrypt=may_encrypt)

    async def asleep_seconds(self, identifier: str) -> float:
        """Return for how long a cluster has neither run nor been changed. Both replace files in its directory."""
        directory = self.directory(identifier)
        return 0.0 if read_wake_time(directory) == 0 else max(machine.wall_seconds() - directory.stat().st_mtime, 0.0)

    def lock(self, name: str) -> asyncio.Lock:
        """Return the lock to hold from reading the record of the cluster `name` until its change has been saved."""
        return self._locks.setdefault(name, asyncio.Lock())

    async def save(self, cluster: Cluster) -> None:
        """Create or replace a record durably."""
        directory, old = self.directory(cluster.identifier), self.get(cluster.identifier)
        if old is None:
            # No other member can replace a single node whose record is damaged, so it keeps its files.
            if cluster.membership is None and directory.is_dir():
                await asyncio.to_thread(self._replace, directory, cluster, with_policy=True)
            else:
                await asyncio.to_thread(_create, directory, cluster)
            if self.isolation is not None:
                self.isolation.admit(directory, cluster.owner)
        else:
            await asyncio.to_thread(
                self._replace, directory, cluster, with_policy=cluster.policy_files != old.policy_files
            )
        self._clusters[cluster.identifier] = cluster

    async def erase(self, identifier: str) -> None:
        """Remove a cluster's record and files. Its process must have ended."""
        await asyncio.to_thread(_erase, self.directory(identifier))
        del self._clusters[identifier]
        await asyncio.to_thread(self._fill_reserve)

    async def set_aside(self, identifier: str) -> None:
        """Remove a member's record like `erase`, but keep its directory under another name."""
        await self.set_directory_aside(identifier, self._clusters[identifier].placement)
        del self._clusters[identifier]

    async def set_directory_aside(self, identifier: str, placement: str) -> None:
        """Move a member's directory to `all_set_aside`. Its record need not be readable."""
        target = self._root / SET_ASIDE_NAME / f"{placement}-{machine.secret_hex(4)}"
        await asyncio.to_thread(_move, self.directory(identifier), target)

    def all_set_aside(self) -> dict[Path, str]:
        """Return the directories that have been set aside, each with the name of its placement."""
        return {each: cluster_of(each.name) for each in self._root.glob(f"{SET_ASIDE_NAME}/*")}

    async def erase_set_aside(self, directory: Path) -> None:
        """Remove one of `all_set_aside`."""
        await asyncio.to_thread(_move, directory, temporary := self.directory(directory.name).with_suffix(_TEMPORARY))
        await asyncio.to_thread(shutil.rmtree, temporary)
        with contextlib.suppress(OSError):  # it has further directories
            directory.parent.rmdir()

    def shrink_reserve(self) -> bool:
        """Give up some of the reserved disk space, and return False if there is none left."""
        size_bytes = self._reserve.stat().st_size
        os.truncate(self._reserve, max(size_bytes - _RESERVE_STEP_BYTES, 0))
        return size_bytes > 0

    def _fill_reserve(self) -> None:
        # If there is no space yet, the next deletion or start tries again.
        with contextlib.suppress(OSError), self._reserve.open("ab") as file:
            os.posix_fallocate(file.fileno(), 0, RESERVE_BYTES)

    def _replace(self, directory: Path, cluster: Cluster, *, with_policy: bool) -> None:
        """Write a record. On a full disk, use the reserve if the record permits the cluster's deletion."""
        while True:
            try:
                return _write(directory, cluster, with_policy=with_policy)
            except OSError as error:
                is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
                if not is_full or cluster.deletion_protection or not self.shrink_reserve():
                    raise

    def _load(self, directory: Path) -> None:
        if directory.name == SET_ASIDE_NAME:
            return
        if directory.suffix == _TEMPORARY:
            shutil.rmtree(directory)
            return
        cluster = msgspec.json.decode((directory / RECORD_NAME).read_bytes(), type=Cluster)
        if cluster.identifier != directory.name:
            raise ValueError(f"{RECORD_NAME} describes cluster {cluster.identifier}")
        policies = {directory / name: content for name, content in cluster.policy_files.items()}
        if any(not file.exists() or file.read_bytes() != content for file, content in policies.items()):
            _write(directory, cluster, with_policy=True)
        if self._settings.isolate_accounts:  # earlier releases wrote these with mode 0600
            for name in (POLICY_NAME, *(CREDENTIAL_NAMES if cluster.membership is not None else ())):
                (directory / name).chmod(_NODE_FILE_MODE)
        self._clusters[cluster.identifier] = cluster


def _write(directory: Path, cluster: Cluster, *, with_policy: bool) -> None:
    contents = {}
    if cluster.membership is not None:  # these come first, because a record is of no use without them
        contents = dict(zip(CREDENTIAL_NAMES, map(str.encode, cluster.membership.credentials), strict=True))
    contents[RECORD_NAME] = msgspec.json.format(msgspec.json.encode(cluster))
    if with_policy:
        contents |= cluster.policy_files
    # All files are written before any is renamed, so that a full disk changes none.
    for name, content in contents.items():
        with (directory / (name + _TEMPORARY)).open("wb") as file:
            if name != RECORD_NAME:
                os.fchmod(file.fileno(), _NODE_FILE_MODE)
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
    for name in contents:
        (directory / (name + _TEMPORARY)).replace(directory / name)
    fsync_directory(directory)


def _create(directory: Path, cluster: Cluster) -> None:
    temporary = directory.with_suffix(_TEMPORARY)
    temporary.mkdir(0o700, exist_ok=True)
    _write(temporary, cluster, with_policy=True)
    temporary.rename(directory)
    fsync_directory(directory.parent)


def _move(directory: Path, target: Path) -> None:
    target.parent.mkdir(0o700, exist_ok=True)
    if directory.exists():  # an earlier attempt may have failed after the rename
        directory.rename(target)
    fsync_directory(target.parent)
    fsync_directory(directory.parent)


def _erase(directory: Path) -> None:
    temporary = directory.with_suffix(_TEMPORARY)
    _move(directory, temporary)
    shutil.rmtree(temporary)
