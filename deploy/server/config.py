"""Node settings, read from a TOML file, then `BOREAL_*` environment variables, then flags, and validated by one model.

An unknown key or invalid value raises a ConfigError that names the setting and its source. Setting names end with their
unit. Within the program, the settings are grouped into sections, and code that needs only one section receives that.
"""

from __future__ import annotations

import base64
import difflib
import hashlib
import ipaddress
import re
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta
from msgspec.structs import asdict, astuple, fields

from deploy.server.logs import LogFormat
from frontend.stream.destinations import ANYWHERE, Destinations
from journal import system
from journal.configuration import MEMBERS_MAX, Peer, split_host
from journal.errors import BorealError
from storage import optimizations

Role = Literal["journal", "storage", "frontend"]
NodeKind = Literal["full node", "follower", "witness", "member without tables", "storage node", "gateway"]
"""What a node is, as `boreal status --json` reports it. A "follower" is a non-voting replica."""
KINDS: dict[frozenset[str], NodeKind] = {
    frozenset({"journal", "storage", "frontend"}): "full node",
    frozenset({"storage", "frontend"}): "follower",
    frozenset({"journal"}): "member without tables",
    frozenset({"storage"}): "storage node",
    frozenset({"frontend"}): "gateway",
}
"""The valid combinations of roles. A witness has the same role as a member without tables."""
OWNER_VERIFIER_NAME = "owner-verifier"
"""The file in a cluster's directory in which `boreal serve` keeps the verifier of the owner's password."""

Port = Annotated[int, Meta(ge=0, le=65535)]
Positive = Annotated[int, Meta(ge=1)]
Duration = Annotated[float, Meta(ge=0, le=1_000_000)]
NodeName = Annotated[str, Meta(pattern=r"^[A-Za-z0-9]([A-Za-z0-9.-]{0,61}[A-Za-z0-9])?$")]
"""A node name must be usable as a DNS name in a certificate."""
HostName = Annotated[str, Meta(pattern=r"^[a-z0-9-]{1,63}(\.[a-z0-9-]{1,63})*$", max_length=253)]
ClusterArn = Annotated[str, Meta(pattern=r"^arn:aws:dsql:[a-z0-9-]{1,63}:[0-9]{12}:cluster/[a-z0-9]{1,63}$")]
JOIN_TOKEN_VARIABLE = "BOREAL_JOIN_TOKEN"
"""It is a secret and no setting, so that nothing which shows or stores settings has it."""
_COMMAND_LINE = "command line"


class ConfigError(BorealError):
    """A setting is unknown or has an invalid value. The message names the setting."""

    sqlstate = "F0000"
    next_step = "Correct the setting. docs/reference/settings.md describes the settings of a node."


class MemberSetting(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A founding member: its `node_name`, its peer address, and whether it is a witness."""

    name: NodeName
    host: str
    port: Annotated[int, Meta(ge=1, le=65535)]
    witness: bool = False


class NodeSettings(msgspec.Struct, frozen=True):
    """The identity of a node, its roles, and its cluster.

    Attributes:
        data_directory: Directory for the journal and the storage view. It is created if missing, and only one node can
            use it at a time.
        node_id: Number of this node, which is part of its transaction IDs.
        node_name: Name of the node in its log and status. Empty means `node-` followed by `node_id`. It cannot be
            changed later.
        cluster: Name of the database in its backups, its login tokens and its default `cluster_arn`.
        generation: Distinguishes clusters of the same name. Connections from nodes of another one are rejected.
        region: Region of the node, which appears in its status and in its default `cluster_arn`.
        zone: Availability zone of a storage node. A region keeps each range in two zones if it can. Empty means that
            its `peer_host` is a zone of its own.
        profile: Whose behavior clients see (see docs/reference/dsql.md). `postgres` is PostgreSQL's. `dsql` has Aurora
            DSQL's isolation level and login, with all of Boreal's SQL. `dsql-strict` also has DSQL's refusals and
            limits.
        locale: Locale of the databases of a new cluster, like that of initdb: `C`, `C.UTF-8` or a name such as
            `de_DE.UTF-8`. Empty means `en_US.UTF-8`, or `C` with a dsql profile. The cluster's first DDL stores it, and
            from then on it has no effect.
        extension_directory: Directory with the control files and scripts of extensions that consist only of SQL, for
            CREATE EXTENSION. Their scripts can run as a superuser.
        commit_failure_share: For testing retry code. The share, from 0 to 1, of writing transactions that fail at
            COMMIT with 40001. It is the default of the parameter `boreal.commit_failure_share`.
        roles: Roles of the node. All three make a full node, and `storage` with `frontend` a non-voting replica.
            `journal` alone makes a witness if `members` says so, and otherwise a member without tables. `storage` alone
            makes a storage node, and `frontend` alone a stateless gateway; these two are not members.
        processes: Number of processes that serve PostgreSQL clients, including the main one (see
            docs/reference/processes.md). More than 1 requires Linux.
        without_tables: Makes a node that has only the `journal` role and is not listed in `members` a member without
            tables, which may lead. Otherwise such a node is a witness.
        members: The founding members, including this node if it is one. Empty means a single node. A listed node's
            `node_id` is its position in the list, starting at 1.
        joining: The node gets its data from the other members, even if it is listed in `members`.
        peer_host, peer_port: Address and port at which this node listens for other nodes. Empty and 0 mean the values
            in `members`. A storage node or a gateway gives this address to the others, so they must reach it.
        peer_tls: `mutual` encrypts connections between members and authenticates both sides with certificates. `off`
            disables TLS and is allowed only on loopback addresses.
        peer_ca_file, peer_certificate_file, peer_key_file: PEM files for TLS between members.
    """

    data_directory: str = "./boreal-data"
    node_id: Annotated[int, Meta(ge=0, le=1023)] = 1
    node_name: NodeName | Literal[""] = ""
    cluster: Annotated[str, Meta(min_length=1)] = "boreal"
    generation: Annotated[int, Meta(ge=1)] = 1
    region: str = "local"
    zone: str = ""
    profile: Literal["postgres", "dsql", "dsql-strict"] = "postgres"
    locale: str = ""
    extension_directory: str = ""
    commit_failure_share: Annotated[float, Meta(ge=0, le=1)] = 0.0
    roles: tuple[Role, ...] = ("journal", "storage", "frontend")
    processes: Annotated[int, Meta(ge=1, le=64)] = 1
    without_tables: bool = False
    members: Annotated[tuple[MemberSetting, ...], Meta(max_length=MEMBERS_MAX)] = ()
    joining: bool = False
    peer_host: str = ""
    peer_port: Port = 0
    peer_tls: Literal["mutual", "off"] = "mutual"
    peer_ca_file: str = ""
    peer_certificate_file: str = ""
    peer_key_file: str = ""

    @property
    def name(self) -> str:
        """Return this node's name: `node_name`, or `node-ID` by default."""
        return self.node_name or f"node-{self.node_id}"

    @property
    def own_member(self) -> MemberSetting | None:
        """Return this node's entry in `members`, or None if it is not a founding member."""
        return next((member for member in self.members if member.name == self.name), None)

    @property
    def peer_cluster(self) -> str:
        """Return the cluster's name among its nodes and in its backup, which includes the generation."""
        return self.cluster if self.generation == 1 else f"{self.cluster} (generation {self.generation})"

    @property
    def kind(self) -> NodeKind:
        """Return what the node's roles make it."""
        kind, own = KINDS[frozenset(self.roles)], self.own_member
        is_witness = own.witness if own is not None else not self.without_tables
        return "witness" if kind == "member without tables" and is_witness else kind

    @property
    def is_witness(self) -> bool:
        """Check whether the node only votes: it has no view, and leads only until another member can."""
        return self.kind == "witness"

    @property
    def is_member(self) -> bool:
        """Check whether the node has a journal replica. Gateways and storage nodes are clients of a member instead."""
        return self.kind not in ("gateway", "storage node")

    @property
    def has_all_tables(self) -> bool:
        """Check whether the node's own storage view has every table."""
        return self.kind in ("full node", "follower")

    @property
    def runs_sql(self) -> bool:
        """Check whether the node serves SQL clients."""
        return "frontend" in self.roles

    @property
    def is_alone(self) -> bool:
        """Check whether no other process shares the journal: the node is a single node with one process."""
        return not self.members and self.processes == 1

    @property
    def joins(self) -> bool:
        """Check whether the node must fill an empty data directory from the other members."""
        return bool(self.members) and self.is_member and (self.joining or self.own_member is None)

    @property
    def peer_address(self) -> tuple[str, int]:
        """Return the (host, port) at which the node listens for other members."""
        own = self.own_member
        host = self.peer_host or (own.host if own is not None else "127.0.0.1")
        return host, self.peer_port or (own.port if own is not None else 0)

    @property
    def peers(self) -> list[Peer]:
        """Return the founding members other than this node."""
        return [Peer(each.name, each.host, each.port, each.witness) for each in self.members if each.name != self.name]

    @property
    def peer_files(self) -> tuple[str, str, str]:
        """Return the paths of the CA's certificate, the node's certificate and its key."""
        return self.peer_ca_file, self.peer_certificate_file, self.peer_key_file


class ConsensusSettings(msgspec.Struct, frozen=True):
    """The timing of elections.

    Attributes:
        heartbeat_ms: Interval between the leader's heartbeats.
        election_ms: Election timeout. A leader that is silent for between one and two times this long is replaced. The
            leader lease is derived from this value and is shorter. Three times the measured round trip to other regions
            is added.
        leader_preferred: Name of the member that should be the leader whenever possible. Must be the same on every
            node.
        join_seconds: How long a starting member waits to find a leader and catch up on the commits it missed.
        faults_file: For testing. JSON file with the network delays, partitions, clock skew and disk faults to inject on
            this node, as written by `boreal sandbox`.
    """

    heartbeat_ms: Annotated[int, Meta(ge=5, le=10_000)] = 100
    election_ms: Annotated[int, Meta(ge=50, le=60_000)] = 600
    leader_preferred: str = ""
    join_seconds: Duration = 10.0
    faults_file: str = ""


class PortSettings(msgspec.Struct, frozen=True):
    """The PostgreSQL and HTTP ports.

    Attributes:
        pg_host, pg_port: Address and port of the PostgreSQL listener. Port 0 picks a free port.
        pg_port_shared: Share the PostgreSQL port with other nodes that the same user runs on this host. The kernel
            distributes connections among them.
        pg_socket_directory: Directory of the Unix socket `.s.PGSQL.PORT`. Empty means the data directory.
        http_host, http_port: Address and port of the HTTP listener, which serves health checks, metrics, the change
            stream and SQL.
        http_allowed_hosts: Host names by which clients reach the HTTP port, besides `localhost`, IP addresses and
            `http_host`. To prevent DNS rebinding, `trust` does not apply to requests for other names, and they are
            refused on loopback unless they use TLS.
        http_allowed_origins: Origins, such as `https://app.example.com`, whose web pages may use the HTTP port.
        http_sql_request_bytes_max: Maximum size of the body of a `POST /sql` request, and of a WebSocket message that
            carries the PostgreSQL protocol.
        http_sql_result_bytes_max, http_sql_rows_max: Maximum size of all results of a `POST /sql` request, in bytes of
            JSON and in rows. A request that exceeds either fails and is rolled back.
        http_sql_seconds_max: Time limit of a `POST /sql` request.
    """

    pg_host: str = "127.0.0.1"
    pg_port: Port = 5433
    pg_port_shared: bool = False
    pg_socket_directory: str = ""
    http_host: str = "127.0.0.1"
    http_port: Port = 8433
    http_allowed_hosts: tuple[Annotated[str, Meta(pattern=r"^[\w.-]+$")], ...] = ()
    http_allowed_origins: tuple[Annotated[str, Meta(pattern=r"^[a-z-]+://[^/*\s]+$")], ...] = ()
    http_sql_request_bytes_max: Annotated[int, Meta(ge=1 << 10, le=1 << 29)] = 10 << 20
    http_sql_result_bytes_max: Positive = 10 << 20
    http_sql_rows_max: Positive = 100_000
    http_sql_seconds_max: Annotated[float, Meta(ge=0.1, le=86_400)] = 60.0


class AccessSettings(msgspec.Struct, frozen=True):
    """TLS and authentication for clients.

    Attributes:
        tls_certificate_file, tls_key_file: PEM files for TLS on the PostgreSQL and HTTP ports. Set both or neither. If
            they are empty, a node that listens on a non-loopback address creates a self-signed certificate, which
            clients cannot verify, and a node of a dsql profile creates a local CA.
        tls_required: Require TLS for clients on other machines.
        tls_client_ca_file: PEM file with the CAs that sign client certificates, for use with `hba_file`.
        authentication: `trust-loopback` trusts all connections from this machine and requires a password from others.
            `scram` requires a password from all clients, except on the Unix socket. There, root and the user that runs
            the node can log in as any role, and other users as the role with their user name. The dsql
            profiles are like `scram`, but require TLS and an IAM token in place of a password. `iam-or-password`
            accepts either, and needs the profile `postgres` and `tls_certificate_file`.
        hba_file: Client authentication rules in the format of PostgreSQL's pg_hba.conf, used instead of
            `authentication` (see docs/reference/authentication.md). Empty means no file.
        ident_file: User name maps for the rules in `hba_file`, in the format of PostgreSQL's pg_ident.conf.
        token_keys_file: PEM file with the public keys that verify login tokens, for use with `hba_file`.
        access_keys_file: File with the access keys that verify IAM tokens (see docs/reference/iam.md). Empty means
            `access-keys.json` in the data directory. Changes to the file take effect immediately.
        cluster_policy_file: JSON file with the cluster policy for IAM logins. An empty file means no policy. Changes to
            the file take effect immediately, and IAM logins are refused while it is missing or invalid.
        source_vpcs: The networks that give a client the condition key `aws:SourceVpc` in policies, each written as
            `vpc-ID=10.0.0.0/8`. The first that contains the client's address applies.
        organizations: The accounts that have the condition key `aws:PrincipalOrgID`, each written as `o-ID=ACCOUNT`.
        cluster_arn: ARN of the cluster, `arn:aws:dsql:REGION:ACCOUNT:cluster/ID`. Empty means an ID derived from
            `cluster`, the account 000000000000, and `region`, with us-east-1 in place of `local`.
        endpoint: Host name that IAM tokens must be signed for. Empty means `ID.dsql.REGION.` and `endpoint_domain`.
        endpoint_domain: Domain of the default `endpoint`. AWS's connectors find the region only in names below on.aws.
        webhook_destinations_allowed: The networks (`10.1.0.0/16`) and host names (`*.example.com`) that webhooks may
            reach. A name allows only public addresses.
        disposable: Let rollback-only sessions commit, but not use AS OF. Their other restrictions stay. Set this only
            on a branch that will be deleted, as `boreal mcp --branch-from` does.
    """

    tls_certificate_file: str = ""
    tls_key_file: str = ""
    tls_required: bool = True
    tls_client_ca_file: str = ""
    authentication: Literal["trust-loopback", "scram", "iam-or-password"] = "trust-loopback"
    hba_file: str = ""
    ident_file: str = ""
    token_keys_file: str = ""
    access_keys_file: str = ""
    cluster_policy_file: str = ""
    source_vpcs: tuple[str, ...] = ()
    organizations: tuple[str, ...] = ()
    cluster_arn: ClusterArn | Literal[""] = ""
    endpoint: HostName | Literal[""] = ""
    endpoint_domain: HostName = "on.aws"
    webhook_destinations_allowed: tuple[str, ...] = ANYWHERE
    disposable: bool = False


class EncryptionSettings(msgspec.Struct, frozen=True):
    """Encryption at rest.

    Attributes:
        kms_key: The key that protects the data directory and its backups (see docs/guides/encryption.md):
            `arn:aws:kms:REGION:ACCOUNT:key/ID`, `vault:MOUNT/NAME` or `file:/PATH`. Empty means no encryption.
        kms_check_seconds: Interval at which the node asks whether it may still use `kms_key`. It stops at a refusal.
        kms_grace_seconds: How long the node keeps running after the last answer of a KMS that cannot be reached.
    """

    kms_key: str = ""
    kms_check_seconds: Annotated[float, Meta(ge=0.1, le=86_400)] = 60.0
    kms_grace_seconds: Duration = 3600.0


class ArchiveSettings(msgspec.Struct, frozen=True):
    """The continuous backup.

    Attributes:
        archive: Bucket URL or shared directory to which the journal and the tables are uploaded (see
            docs/guides/backups.md). Empty means no archive.
        archive_encrypt_to: The age or SSH public keys to which it is encrypted. The nodes then cannot read it, as they
            can if `kms_key` protects it.
        archive_keep_days: How far back it stays restorable. 0 keeps everything.
    """

    archive: str = ""
    archive_encrypt_to: tuple[str, ...] = ()
    archive_keep_days: Annotated[float, Meta(ge=0, le=36_500)] = 35.0


class RetentionSettings(msgspec.Struct, frozen=True):
    """How much history a node keeps, and how much disk space it leaves free.

    Attributes:
        retention_hours: How long superseded row versions remain readable, if the disk has room for them. 0 keeps them
            forever, and the journal too, even if that fills the disk.
        journal_retention_hours: How long the journal keeps events. Must be at least `retention_hours`; 0 keeps as
            many as the disk has room for. Older events are removed, also on a node without writes, unless a replication
            slot or an open transaction needs them.
        journal_bytes_max: Maximum total size of the events in the journal. The oldest are removed first, regardless of
            age. 0 means no limit.
        disk_reserve_bytes: Free disk space at which a member refuses writes (see docs/guides/disk-space.md). -1 means 1
            GiB, or a quarter of a file system that is smaller than 4 GiB. With 0, writes go on until the disk is full.
        slot_bytes_max: How far a replication slot may fall behind, in bytes of events, before it is invalidated. Events
            that it needs from the last `retention_hours` are kept if the disk has room. Corresponds to PostgreSQL's
            max_slot_wal_keep_size.
    """

    retention_hours: Duration = 24.0
    journal_retention_hours: Duration = 0.0
    journal_bytes_max: Annotated[int, Meta(ge=0)] = 0
    disk_reserve_bytes: Annotated[int, Meta(ge=-1)] = -1
    slot_bytes_max: Annotated[int, Meta(ge=0)] = 10 << 30


class RangeSettings(msgspec.Struct, frozen=True):
    """Key ranges on storage nodes.

    Attributes:
        range_bytes_max: Size above which a key range of a cluster with storage nodes is split.
        range_replicas: Number of replicas of each range in each region that has storage nodes. Must be the same on
            every member.
        storage_timeout_seconds: How long a read in one of the further `processes` waits for the main one, or a gateway
            for the storage nodes, before its statement fails with 57P03.
        replica_lost_seconds: How long a storage node may be unreachable before its replicas are rebuilt on others.
        range_load_max: Load, in point reads per second or the equivalent, above which a range is split or gets more
            replicas, and a storage node that is busier than the others gives ranges away.
        range_cooldown_seconds: How long the load of ranges must be low before they are merged or lose extra replicas.
    """

    range_bytes_max: Annotated[int, Meta(ge=1 << 10)] = 1 << 30
    range_replicas: Annotated[int, Meta(ge=1, le=16)] = 2
    storage_timeout_seconds: Annotated[float, Meta(ge=0.1, le=3600)] = 10.0
    replica_lost_seconds: Annotated[float, Meta(ge=1, le=1_000_000)] = 60.0
    range_load_max: Annotated[float, Meta(ge=1)] = 500.0
    range_cooldown_seconds: Annotated[float, Meta(ge=1)] = 300.0


class LimitSettings(msgspec.Struct, frozen=True):
    """Limits on transactions, connections, memory and forked workers.

    Attributes:
        conflict_window_seconds: How long the members remember changed keys. An older transaction is checked for
            conflicts by its own node. If the value is 20 or less, a transaction that outlasts it can fail with 40001
            without a conflict. Stop a node cleanly before you change it. A fleet's cluster keeps its first value.
        transaction_bytes_max: Maximum size of the rows and index entries that one transaction may write. Most of a
            large transaction is written to disk before it commits, on this node and in the journals of all members.
        transaction_memory_bytes: How much of a transaction's writes is kept in memory. The rest spills to disk.
        temporary_bytes_max: Maximum total memory for the temporary tables of all sessions.
        connections_max: Maximum number of concurrent client connections, of all `processes` together. It is lowered if
            the file descriptor limit is too small (see docs/reference/connections.md). Corresponds to PostgreSQL's
            max_connections.
        superuser_reserved_connections: How many of `connections_max` are reserved for superusers.
        authentication_seconds: Time limit for a client to complete authentication. Corresponds to PostgreSQL's
            authentication_timeout.
        memory_bytes: Maximum memory of the node with its forked workers, at least 256 MiB. 0 means 80 % of the host's
            memory or of the control group's limit. Below 2 GiB, the defaults of `cache_bytes`,
            `forked_worker_bytes_max`, `temporary_bytes_max` and `transaction_memory_bytes` shrink in proportion. At the
            limit, the largest statements and sessions fail with 53200 (see docs/reference/memory.md). Each of the
            `processes` has an equal share.
        cache_bytes: Memory for caching recently read file blocks, rows and columns, in each of the `processes`.
        analytics_bytes_max: Maximum memory for the columns and queries of the DuckDB process, which is started for the
            first analytical query (see docs/guides/analytics.md). 0 means a quarter of `memory_bytes`.
        vector_index_bytes_max: Maximum memory for the `hnsw` and `ivfflat` indexes, in each of the `processes`. An
            index that does not fit is not used (see docs/guides/vectors.md). 0 means a quarter of `memory_bytes`.
        forked_workers_max: Maximum number of forked workers, each of which runs one long or expensive statement on its
            own core. Further statements wait, or run in time slices in the main process. With 0, all statements run in
            the main process, where one that does not yield blocks the others.
        forked_worker_bytes_max: Maximum memory for a statement in a forked worker, not counting memory shared with the
            main process.
    """

    conflict_window_seconds: Positive = 300
    transaction_bytes_max: Positive = 16 << 30
    transaction_memory_bytes: Positive = 64 << 20
    temporary_bytes_max: Positive = 512 << 20
    connections_max: Positive = 1000
    superuser_reserved_connections: Annotated[int, Meta(ge=0)] = 3
    authentication_seconds: Annotated[int, Meta(ge=1, le=600)] = 60
    memory_bytes: Annotated[int, Meta(ge=0)] = 0
    cache_bytes: Annotated[int, Meta(ge=1 << 20, le=1 << 40)] = 256 << 20
    analytics_bytes_max: Annotated[int, Meta(ge=0, le=1 << 50)] = 0
    vector_index_bytes_max: Annotated[int, Meta(ge=0, le=1 << 50)] = 0
    forked_workers_max: Annotated[int, Meta(ge=0, le=1000)] = 8
    forked_worker_bytes_max: Annotated[int, Meta(ge=16 << 20)] = 1 << 30


class ExecutionSettings(msgspec.Struct, frozen=True):
    """How statements are planned and scheduled.

    Attributes:
        slice_ms_max: CPU time after which a statement that has not yielded is offloaded to a forked worker. 0 offloads
            every eligible statement immediately, for testing.
        optimizations_off: Names of the optimizations to disable on this node, or `all` (see optimizations.md). For
            diagnosis and testing. Results do not change, but statements may become much slower.
        check_plans: Debug mode that raises an internal error if a plan has lost an outer reference, duplicated or lost
            a volatile call, moved a condition past a security barrier, or writes with an outdated schema. It is slower.
        busy_poll_us: How long the node polls for a client's next message before it sleeps. 0 disables busy polling.
    """

    slice_ms_max: Annotated[float, Meta(ge=0, le=1000)] = 12.0
    optimizations_off: tuple[str, ...] = ()
    check_plans: bool = False
    busy_poll_us: Annotated[int, Meta(ge=0, le=10_000)] = 50


class SegmentSettings(msgspec.Struct, frozen=True):
    """The files of a member's journal.

    Attributes:
        journal_segment_bytes: Size of a Raft log file. The Raft log is compacted when it exceeds two files, and event
            log files are twice this size. The first file of each log has 1 MiB, and each further one doubles until it
            reaches this size. It is limited to 1/64 of the file system, because a file is allocated as a whole.
        journal_compressed: Compress large transactions in the event log, to about a fifth of their size. Builds older
            than 20 December 2026 cannot read compressed events, so a node that has had this enabled cannot be
            downgraded to them.
    """

    journal_segment_bytes: Annotated[int, Meta(ge=64 << 10, le=1 << 30)] = 32 << 20
    journal_compressed: bool = True


class LifecycleSettings(msgspec.Struct, frozen=True):
    """How a node stops.

    Attributes:
        drain_seconds: How long open transactions may take to finish after SIGTERM.
    """

    drain_seconds: Duration = 10.0


class LogSettings(msgspec.Struct, frozen=True):
    """The node's log.

    Attributes:
        log_level: Minimum level of the messages that the node logs to standard error.
        log_format: `text`, or `json` for one object per line. When logging to journald, each line is also prefixed with
            its priority.
        audit_log: Log logins, failed logins, DDL, changes to roles and privileges, and denied statements, regardless of
            `log_level`.
        log_lock_waits: Log the waiting and the blocking session when a lock wait exceeds the session's
            `deadlock_timeout`.
    """

    log_level: Literal["debug", "info", "warning", "error"] = "info"
    log_format: LogFormat = "text"
    audit_log: bool = False
    log_lock_waits: bool = False


class Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """All settings of a node, in sections, and the values that follow from several sections."""

    node: NodeSettings = NodeSettings()
    consensus: ConsensusSettings = ConsensusSettings()
    ports: PortSettings = PortSettings()
    access: AccessSettings = AccessSettings()
    encryption: EncryptionSettings = EncryptionSettings()
    archive: ArchiveSettings = ArchiveSettings()
    retention: RetentionSettings = RetentionSettings()
    ranges: RangeSettings = RangeSettings()
    limits: LimitSettings = LimitSettings()
    execution: ExecutionSettings = ExecutionSettings()
    segments: SegmentSettings = SegmentSettings()
    lifecycle: LifecycleSettings = LifecycleSettings()
    logging: LogSettings = LogSettings()

    @classmethod
    def of(cls, **settings: Any) -> Config:
        """Sort settings into their sections, without validating the values. Raise TypeError for an unknown name."""
        flat = FlatConfig(**settings)
        return cls(*[section(*[getattr(flat, name) for name in section.__struct_fields__]) for section in SECTIONS])

    def by_name(self) -> dict[str, Any]:
        """Return the settings of all sections."""
        return {name: value for section in astuple(self) for name, value in asdict(section).items()}

    def replace(self, **settings: Any) -> Config:
        """Return a copy in which these settings are changed."""
        return Config.of(**self.by_name() | settings)

    @property
    def is_reachable(self) -> bool:
        """Check whether the node listens for clients on a non-loopback address."""
        hosts = [self.ports.http_host, self.ports.pg_host] if self.node.runs_sql else [self.ports.http_host]
        return not all(map(is_loopback, hosts))

    @property
    def arn(self) -> str:
        """Return the cluster's ARN. The default follows from the settings, so it survives a restore or a new CI job."""
        identifier = base64.b32encode(hashlib.sha256(self.node.cluster.encode()).digest()).decode().lower()[:26]
        region = "us-east-1" if self.node.region == "local" else self.node.region.lower()
        return self.access.cluster_arn or f"arn:aws:dsql:{region}:000000000000:cluster/{identifier}"

    @property
    def aws_region(self) -> str:
        """Return the region that IAM tokens must be signed for."""
        return self.arn.split(":")[3]

    @property
    def cluster_id(self) -> str:
        """Return the identifier in the cluster's ARN."""
        return self.arn.rpartition("/")[2]

    @property
    def endpoint_name(self) -> str:
        """Return the host name that IAM tokens must be signed for."""
        return self.access.endpoint or f"{self.cluster_id}.dsql.{self.aws_region}.{self.access.endpoint_domain}"

    @property
    def access_keys_path(self) -> Path:
        """Return the file of access keys."""
        return Path(self.access.access_keys_file or f"{self.node.data_directory}/access-keys.json")

    @property
    def local_ca_directory(self) -> Path | None:
        """Return the directory of the CA that the node creates for itself, or None if it has none."""
        has_local_ca = self.node.profile != "postgres" and not self.access.tls_certificate_file
        return Path(self.node.data_directory) / "tls" if has_local_ca else None


SECTIONS = [type(section) for section in astuple(Config())]
FlatConfig = msgspec.defstruct(
    "FlatConfig",
    [(field.name, field.type, field.default) for section in SECTIONS for field in fields(section)],
    forbid_unknown_fields=True,
)
"""The settings as files, environment variables and flags name them, which is without sections."""
FLEET_SETTINGS = frozenset({
    "members", "roles", "without_tables", "joining", "generation", "zone", "pg_port_shared", "faults_file",
    "peer_host", "peer_port", "peer_tls", "peer_ca_file", "peer_certificate_file", "peer_key_file",
    "heartbeat_ms", "election_ms", "leader_preferred", "join_seconds",
    "range_bytes_max", "range_replicas", "range_load_max", "range_cooldown_seconds", "replica_lost_seconds",
})  # fmt: skip
"""The settings that concern only clusters of several nodes. A fleet sets them, and `boreal start` refuses them."""
SingleNodeConfig = msgspec.defstruct(
    "SingleNodeConfig",
    [(field.name, field.type, field.default) for field in fields(FlatConfig) if field.name not in FLEET_SETTINGS],
    forbid_unknown_fields=True,
)
"""The settings that a user can give a node."""
MOVE_GUIDE = "docs/reference/upgrades.md#moving-a-hand-made-cluster-into-a-fleet"
_REMOVED_SETTINGS = {
    "workers": "it is now processes",
    "copies_max": "it is now forked_workers_max",
    "copy_bytes_max": "it is now forked_worker_bytes_max",
    **dict.fromkeys(("fast_commit", "commit_lead_ms", "read_path", "clock_error_us", "closed_ms"), "delete it"),
}
"""Advice for the node settings that 0.2.0 accepted. The most similar name would be that of an unrelated setting."""


def load(
    file: Path | None,
    environment: Mapping[str, str],
    flags: Mapping[str, object],
    *,
    source: str = _COMMAND_LINE,
    model: type[msgspec.Struct] = SingleNodeConfig,
) -> Config:
    """Merge the file, environment and flags into a validated configuration. Later sources take precedence.

    Args:
        file: TOML file, or None.
        environment: The process environment. For example, `BOREAL_PG_PORT` sets pg_port. Lists are comma-separated.
        flags: Command line values by setting name. None means not given.
        source: What errors call the origin of `flags`.
        model: The settings that are accepted. `FlatConfig` includes those of a fleet.

    Raises:
        ConfigError: The file is unreadable, a key is unknown, a value is invalid, or settings conflict.
    """
    config = Config.of(**asdict(load_settings(model, file, environment, flags, source)))
    _check_together(config)
    return config


def load_settings[Settings: msgspec.Struct](
    model: type[Settings],
    file: Path | None,
    environment: Mapping[str, str],
    flags: Mapping[str, object],
    flags_source: str = _COMMAND_LINE,
) -> Settings:
    """Merge the three sources, as `load` does, into an instance of `model`. Raise ConfigError for an invalid one."""
    values: dict[str, Any] = {}
    if file is not None:
        try:
            values.update(tomllib.loads(file.read_text("utf-8")))
        except (OSError, ValueError) as error:  # unreadable, not UTF-8, or not TOML
            raise ConfigError(f"configuration file {file}: {error}") from error
        _check(model, values, f"configuration file {file}")
    names = [name for name in environment if name.startswith("BOREAL_") and name != JOIN_TOKEN_VARIABLE]
    variables = {name.removeprefix("BOREAL_").lower(): name for name in names}
    for key, name in variables.items():
        source = f"environment variable {name}"
        values[key] = _check(model, {key: _from_text(key, environment[name])}, source, strict=False)[key]
    values.update({key: value for key, value in flags.items() if value is not None})
    return msgspec.convert(_check(model, values, flags_source), model)


def _check[Settings: msgspec.Struct](
    model: type[Settings], values: dict[str, Any], source: str, *, strict: bool = True
) -> dict[str, Any]:
    """Validate some of the settings and return their converted values. Errors name `source`."""
    for key in values:
        if key not in model.__struct_fields__:
            if key in FLEET_SETTINGS and model is SingleNodeConfig:
                refusal = ConfigError(f"{source}: {key} is for clusters of several nodes, which only a fleet runs")
                refusal.next_step = f"Remove it for a single node. To move a cluster into a fleet, see {MOVE_GUIDE}."
                raise refusal
            if key in _REMOVED_SETTINGS and model is SingleNodeConfig:
                raise ConfigError(f"{source}: the setting {key} has been removed; {_REMOVED_SETTINGS[key]}")
            close = difflib.get_close_matches(key, model.__struct_fields__, n=1)
            suggestion = f" (did you mean {close[0]}?)" if close else ""
            raise ConfigError(f"{source}: there is no setting {key}{suggestion}")
    try:
        converted = msgspec.convert(values, model, strict=strict)
        Destinations(
            re.sub("{account}|{region}", "x", each) for each in getattr(converted, "webhook_destinations_allowed", ())
        )
    except ValueError as error:
        raise ConfigError(f"{source}: {error}") from error
    for name in getattr(converted, "optimizations_off", ()):
        if name not in ("all", *optimizations.NAMES, *optimizations.REMOVED_NAMES):
            known = ", ".join(optimizations.NAMES)
            raise ConfigError(f"{source}: optimizations_off: unknown optimization {name!r}; use all, or any of {known}")
    if any(memberships := [getattr(converted, key, ()) for key in ("source_vpcs", "organizations")]):
        from frontend.wire.auth.policies import parse_memberships  # few nodes have policies

        try:
            parse_memberships(*memberships)
        except ValueError as error:
            raise ConfigError(f"{source}: {error}") from None
    return {key: getattr(converted, key) for key in values}


def _from_text(key: str, text: str) -> object:
    """Parse an environment variable's value. List settings are comma-separated; others are returned as text."""
    parts = [part.strip() for part in text.split(",") if part.strip()]
    if key in (
        "optimizations_off",
        "http_allowed_hosts",
        "http_allowed_origins",
        "kms_keys_allowed",
        "stream_targets_allowed",
        "stream_roles_allowed",
        "webhook_destinations_allowed",
        "source_vpcs",
        "organizations",
        "fleet_seeds",
        "backup_encrypt_to",
        "archive_encrypt_to",
    ):
        return parts
    return text


def _check_together(config: Config) -> None:
    """Raise ConfigError if settings conflict or a required companion setting is missing."""
    node, access, limits, retention = config.node, config.access, config.limits, config.retention
    if bool(access.tls_certificate_file) != bool(access.tls_key_file):
        raise ConfigError("tls_certificate_file and tls_key_file must be set together")
    if config.encryption.kms_key:
        check_kms_key(config.encryption.kms_key)
    _check_authentication(config)
    if node.profile != "postgres" and not re.fullmatch(r"[a-z0-9-]{1,63}", config.aws_region):
        raise ConfigError("region: a dsql profile makes it part of a host name; use letters, digits and hyphens")
    if limits.superuser_reserved_connections >= limits.connections_max:
        raise ConfigError(
            f"superuser_reserved_connections {limits.superuser_reserved_connections} must be less than "
            f"connections_max {limits.connections_max}"
        )

    # For both settings, 0 means no limit in time.
    if retention.journal_retention_hours and not 0 < retention.retention_hours <= retention.journal_retention_hours:
        raise ConfigError(
            f"journal_retention_hours {retention.journal_retention_hours:g} is less than retention_hours "
            f"{retention.retention_hours:g}"
            f"{'' if retention.retention_hours else ' (forever)'}: old row versions are rebuilt from the journal, so "
            "it must be kept at least as long"
        )

    # The socket module encodes a name with IDNA, and would fail on it later with an error that names no setting.
    for key, host in (("pg_host", config.ports.pg_host), ("http_host", config.ports.http_host)):
        try:
            for part in split_host(host):
                part.encode("idna")
        except UnicodeError:
            raise ConfigError(f"{key}: {host!r} is neither an address nor a host name") from None
    if node.processes > 1 and not system.IS_LINUX:
        raise ConfigError("processes: more than one process is available only on Linux")


def _check_authentication(config: Config) -> None:
    """Raise ConfigError if the settings for authentication do not fit together."""
    node, access = config.node, config.access
    if access.hba_file and access.authentication != "trust-loopback":
        raise ConfigError("authentication cannot be combined with hba_file, whose rules replace it")
    if access.authentication == "iam-or-password" and not (node.profile == "postgres" and access.tls_certificate_file):
        raise ConfigError("authentication iam-or-password requires the profile postgres and tls_certificate_file")

    # Only the rules of an hba_file use these files, so without one they would silently protect nothing.
    for key in ("ident_file", "token_keys_file", "tls_client_ca_file"):
        if getattr(access, key) and not access.hba_file:
            raise ConfigError(f"{key} requires hba_file")
    if access.tls_client_ca_file and not access.tls_certificate_file:
        raise ConfigError("tls_client_ca_file requires tls_certificate_file")


def check_kms_key(uri: str) -> None:
    """Raise ConfigError unless `uri` has the form of a KMS key."""
    from deploy.server.keys.kms import FORMS, EncryptionError, provider_of

    try:
        provider_of(uri)
    except EncryptionError:
        raise ConfigError(f"kms_key: {uri!r} is not one of {FORMS}") from None


def is_loopback(host: str) -> bool:
    """Check whether `host` is a loopback address or `localhost`."""
    _, host = split_host(host)
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
