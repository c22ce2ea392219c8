"""The settings of `boreal serve`, and the names and paths that follow from them."""

from __future__ import annotations

import os
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

from deploy.control import machine
from deploy.control.service.fleet_keys import FleetKeys
from deploy.server.backup.status_file import recorded_address
from deploy.server.certificates import LocalTls, host_names
from deploy.server.config import Config, ConfigError, Duration, FlatConfig, Port, Positive, is_loopback, load
from deploy.server.logs import LogFormat
from frontend.wire.auth.policies import Memberships, parse_memberships

ACCESS_KEYS_NAME = "access-keys.json"
ADDRESSES_NAME = "addresses.json"
HOST_NAME_FILE_NAME = "host-name"
HOST_NAME_PATTERN = r"^([A-Za-z0-9][A-Za-z0-9.-]{0,62})?\Z"
FLEET_KEY_NAME = "fleet.key"
CLUSTER_MEMORY_BYTES_MIN = 256 << 20

CLUSTER_DEFAULTS: dict[str, Any] = {
    "cache_bytes": 32 << 20,
    "transaction_memory_bytes": 16 << 20,
    "temporary_bytes_max": 64 << 20,
    "analytics_bytes_max": 256 << 20,
    "forked_workers_max": 2,
    "forked_worker_bytes_max": 512 << 20,
    "journal_segment_bytes": 4 << 20,
    "busy_poll_us": 0,
    "authentication_seconds": 10,
}
"""The node settings that differ for clusters, because they share a host."""

CLUSTER_TUNABLE = (
    *CLUSTER_DEFAULTS,
    "audit_log",
    "check_plans",
    "commit_failure_share",
    "conflict_window_seconds",
    "connections_max",
    "extension_directory",
    "http_allowed_origins",
    "http_sql_request_bytes_max",
    "http_sql_result_bytes_max",
    "http_sql_rows_max",
    "http_sql_seconds_max",
    "kms_check_seconds",
    "kms_grace_seconds",
    "log_lock_waits",
    "memory_bytes",
    "optimizations_off",
    "range_bytes_max",
    "replica_lost_seconds",
    "slice_ms_max",
    "slot_bytes_max",
    "superuser_reserved_connections",
    "transaction_bytes_max",
)
"""The node settings that `cluster_settings` may contain. The service decides the others."""


class Addresses(msgspec.Struct, frozen=True, kw_only=True):
    """Where clients reach a service. A running service keeps this in the file `ADDRESSES_NAME`, for `boreal service`.

    Attributes:
        pg_address: The IP address to connect to, or "" if the endpoints of clusters can be looked up in DNS.
        ca_file: PEM file with the CA of the server certificate, or "" for the system's CAs.
        zone: The DNS zone that contains the endpoints of all clusters, or "" if it is not known.
    """

    api_url: str
    region: str
    pg_address: str
    pg_port: int
    ca_file: str
    zone: str = ""


class ServiceSettings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """All settings of the service, with their defaults.

    Attributes:
        data_directory: Directory for all clusters, the access keys, the certificates and the audit log.
        pg_host, pg_port: Address and port at which clients reach all clusters. Port 0 picks a free port.
        api_host, api_port: Address and port of the API. On a non-loopback address the API uses TLS.
        region: The region in ARNs and endpoints, for which requests and tokens must be signed.
        domain: The endpoint of a cluster is `ID.dsql.REGION.DOMAIN`.
        profile: The profile of the clusters that DSQL's API or a restore creates. Only `postgres` accepts passwords.
        tls_certificate_file, tls_key_file: PEM files with your own certificate chain and its key, which SIGHUP reloads.
            Both ports serve it for its names, except for the endpoints of clusters. URLs use its first host name,
            unless it covers the name in `pg_host` or, with a wildcard address there, in `fleet_host`.
        source_vpcs, organizations: As for a node. They apply to API calls and to logins.
        idle_seconds: A cluster goes to sleep when its sessions have been closed or idle for this long. A replicated
            one pauses after a thirtieth of that time, but not before 10 seconds.
        awake_max: Maximum number of clusters that are awake. At the limit, the cluster that has been idle longest goes
            to sleep early. If none is idle, the clients of other clusters wait.
        awake_bytes_max: Limit on the private memory of the clusters that are awake, with the same effects as
            `awake_max`. If that frees too little, the sessions of sleeping clusters are ended.
            0 means half of this host's memory.
        wakes_per_second_max: Maximum rate at which clusters are woken. The others wait in order of arrival.
        wake_seconds_max: How long a client waits for its cluster to wake before it gets an error.
        cluster_settings: Node settings for all clusters, such as `cache_bytes`. Only the TOML file can set them.
        isolate_accounts: Run the clusters of each account as a Unix user of its own, and each cluster in a control
            group (see docs/guides/isolation.md). The systemd unit turns this on. The next three settings require it.
        cluster_memory_bytes_max: Limit on the memory of a cluster's processes. 0 means a quarter of this host's.
        cluster_cpu_percent_max: Limit on a cluster's CPU time, in percent of one core. With 0, a cluster may use idle
            cores, and busy clusters get equal shares.
        cluster_tasks_max: Limit on a cluster's processes and threads.
        log_level, log_format: As for a node. They also apply to the clusters, whose records name the cluster.
        clusters_max: Maximum number of clusters, of all accounts together.
        kms_key: The key that encrypts new clusters which name none (see docs/guides/encryption.md). Empty means that
            they are not encrypted.
        kms_keys_allowed: The keys that CreateCluster may name, as patterns in which `*` matches anything and
            `{account}` stands for the caller's account. The service uses them with its own credentials.
        stream_targets_allowed, stream_roles_allowed: The ARNs of the Kinesis streams and of the IAM roles that streams
            may use, as patterns like those of `kms_keys_allowed`. The service assumes the roles with its own
            credentials.
        webhook_destinations_allowed: As for a node, but empty by default. `{account}` and `{region}` stand for those of
            the cluster.
        audit_bytes_max: Maximum size of the audit log of API calls, and of that of logins. The oldest entries are
            removed first.
        backup_target: Bucket URL or directory in which every cluster gets a backup. Empty means no backups.
        backup_seconds: Interval at which each backup is checked for lost objects, completed and expired. Commits are
            uploaded within seconds regardless.
        backup_keep_days: How far back the backups stay restorable, and how long that of a deleted cluster is kept.
            0 keeps everything.
        backup_encrypt_to: The age or SSH public keys to which backups are encrypted.
        backup_region: The region in which `backup_target` stores its objects, for `region_sets`. Empty means
            `AWS_REGION` for a bucket on AWS, and otherwise that it may be that of any host with the same target.
        restore_public_key: A public key from `boreal data backup key`. Its secret key can restore the whole fleet, also
            after `boreal fleet rotate`. It also turns on the encryption of the clusters' backups. Without it, a restore
            needs the latest `fleet.key`.
        verify_seconds: Interval at which the files of sleeping clusters are verified. 0 turns it off.
        idle_status_seconds: GetCluster reports a cluster as IDLE after it has slept for this long without a change.
        fleet_host, fleet_port: Address or host name, and port, at which the other hosts of a fleet reach this one.
            A host keeps its identity and data when they change. Without `fleet_host`, no other host can join.
        host_name: What commands, logs, metrics and the console call this host. Empty means the name in the inventory
            of `boreal fleet deploy`, or else the host's random ID.
        fleet_seeds: ADDRESS:PORT of some hosts of the fleet, through which this one finds it. A host with seeds never
            starts a new fleet by itself, even after it has lost its disk.
        availability_zone: Hosts of one zone may fail together, so a cluster's members are put in different zones.
            Empty means that this host is a zone of its own.
        region_sets: The lists of regions that a multi-region cluster may combine, including its witness. Empty allows
            any. Only the TOML file can set them.
        host_lost_seconds: The members on a host that has been silent for this long are replaced on other hosts.
        gateways_max, storage_nodes_max: How many gateways and storage nodes a fleet may give a cluster in each of its
            regions. 0 means none. A cluster needs both to outgrow a host.
        grow_seconds, shrink_seconds: How long a cluster must be busy before it gets another gateway, and how long its
            load must be low before it loses one.
        storage_node_bytes: A cluster that outgrows a host gets a storage node per region for each half of this size,
            and at least two. At most an eighth of its smallest member's disk counts.
        faults_file: For testing. JSON file with the faults that `boreal sandbox` injects into a host and all its nodes.
            `--regions` sets it.
    """

    data_directory: str = "./boreal-service"
    pg_host: str = "127.0.0.1"
    pg_port: Port = 5432
    api_host: str = "127.0.0.1"
    api_port: Port = 8400
    region: Annotated[str, Meta(pattern=r"^[a-z0-9-]{1,20}\Z")] = "us-east-1"
    domain: Annotated[str, Meta(pattern=r"^[a-z0-9-]+(\.[a-z0-9-]+)*\Z", max_length=150)] = "on.aws"
    profile: Literal["postgres", "dsql", "dsql-strict"] = "dsql"
    tls_certificate_file: str = ""
    tls_key_file: str = ""
    source_vpcs: tuple[str, ...] = ()
    organizations: tuple[str, ...] = ()
    idle_seconds: Duration = 300.0
    awake_max: Annotated[int, Meta(ge=1, le=2000)] = 100
    awake_bytes_max: Annotated[int, Meta(ge=0)] = 0
    wakes_per_second_max: Annotated[float, Meta(ge=0.1, le=1000)] = 20.0
    wake_seconds_max: Annotated[float, Meta(ge=0.1, le=600)] = 30.0
    cluster_settings: dict[str, Any] = {}
    isolate_accounts: bool = False
    cluster_memory_bytes_max: Annotated[int, Meta(ge=0)] = 0
    cluster_cpu_percent_max: Annotated[int, Meta(ge=0, le=100_000)] = 0
    cluster_tasks_max: Annotated[int, Meta(ge=32, le=32_768)] = 512
    log_level: Literal["debug", "info", "warning", "error"] = "info"
    log_format: LogFormat = "text"
    clusters_max: Positive = 10_000
    kms_key: str = ""
    kms_keys_allowed: tuple[str, ...] = ()
    stream_targets_allowed: tuple[str, ...] = ()
    stream_roles_allowed: tuple[str, ...] = ()
    webhook_destinations_allowed: tuple[str, ...] = ()
    audit_bytes_max: Annotated[int, Meta(ge=1 << 20)] = 256 << 20
    backup_target: str = ""
    backup_seconds: Annotated[float, Meta(ge=1, le=43_200)] = 3600.0
    backup_keep_days: Annotated[float, Meta(ge=0, le=36_500)] = 35.0
    backup_encrypt_to: tuple[str, ...] = ()
    backup_region: str = ""
    restore_public_key: Annotated[str, Meta(pattern=r"^(age1[a-z0-9]{58})?\Z")] = ""
    verify_seconds: Annotated[int, Meta(ge=0)] = 604_800
    idle_status_seconds: Duration = 86_400.0
    fleet_host: Annotated[str, Meta(pattern=r"^(?!0\.0\.0\.0\Z|::\Z)[A-Za-z0-9.:-]*\Z", max_length=253)] = ""
    fleet_port: Annotated[int, Meta(ge=1, le=65535)] = 7400
    fleet_seeds: tuple[Annotated[str, Meta(pattern=r"^[][A-Za-z0-9.:-]+:[0-9]{1,5}\Z")], ...] = ()
    host_name: Annotated[str, Meta(pattern=HOST_NAME_PATTERN)] = ""
    availability_zone: Annotated[str, Meta(max_length=64)] = ""
    region_sets: tuple[tuple[str, ...], ...] = ()
    host_lost_seconds: Annotated[float, Meta(ge=1)] = 600.0
    gateways_max: Annotated[int, Meta(ge=0, le=64)] = 4
    storage_nodes_max: Annotated[int, Meta(ge=0, le=1024)] = 1024
    grow_seconds: Annotated[float, Meta(ge=1)] = 30.0
    shrink_seconds: Annotated[float, Meta(ge=1)] = 120.0
    storage_node_bytes: Annotated[int, Meta(ge=1 << 20)] = 16 << 30
    faults_file: str = ""

    @property
    def directory(self) -> Path:
        """Return the absolute path of the data directory."""
        return Path(self.data_directory).absolute()

    @property
    def access_keys_file(self) -> Path:
        """Return the path of the file with the access keys of all accounts."""
        return self.directory / ACCESS_KEYS_NAME

    @property
    def fleet_key_file(self) -> Path:
        """Return the path of the secrets that all hosts of a fleet share."""
        return self.directory / FLEET_KEY_NAME

    @property
    def restore_key_file(self) -> Path:
        """Return the path of the secret key for `backup_encrypt_to`, which exists only during a fleet's restore."""
        return self.directory / "restore.key"

    @property
    def backup_address(self) -> str:
        """Return `backup_target` as records name it, or ""."""
        return self.backup_target and recorded_address(self.backup_target).rstrip("/")

    def archive_of(self, folder: str) -> str:
        """Return the address of a folder in `backup_target`, or "" if there is no target."""
        target = self.backup_target.rstrip("/") if "://" in self.backup_target else self.backup_address
        return target and f"{target}/{folder}"

    def read_fleet_key(self) -> FleetKeys:
        """Return the fleet's keys. Raise ConfigError if their file is missing or damaged."""
        try:
            return FleetKeys.parse(self.fleet_key_file.read_text())
        except (OSError, ValueError) as error:
            refusal = ConfigError(f"could not read {self.fleet_key_file}: {error}")
            refusal.next_step = "Join a fleet with `boreal fleet join`, or create one with `boreal fleet init`."
            raise refusal from error

    def client_host(self) -> str:
        """Return this host's name or address for URLs. Raise CertificateError if `tls_certificate_file` is invalid."""
        names = host_names(Path(self.tls_certificate_file)) if self.tls_certificate_file else []
        address = self.fleet_address if self.pg_host in ("", "0.0.0.0", "::") else self.pg_host
        if {address, f"*.{address.partition('.')[2]}"}.intersection(names):  # several hosts may share the certificate
            return address
        return next((name for name in names if "*" not in name), address)

    @property
    def tls_directory(self) -> Path:
        """Return the directory of the local CA and the server certificate."""
        return self.directory / "tls"

    @property
    def zone(self) -> str:
        """Return the DNS zone that contains the endpoints of all clusters."""
        return f"dsql.{self.region}.{self.domain}"

    @property
    def api_uses_tls(self) -> bool:
        """Check whether the API is reachable from other machines, and so must use TLS."""
        return not is_loopback(self.api_host)

    @property
    def api_name(self) -> str:
        """Return the host in the API's URL. A wildcard address has no name of its own, so it gets one in the zone."""
        is_unnamed = self.api_host in ("", "0.0.0.0", "::") or (self.fleet_host and self.api_uses_tls)
        return f"api.{self.zone}" if is_unnamed else self.api_host

    @property
    def api_address(self) -> str:
        """Return the name or address at which other machines reach the API of this very host."""
        return self.fleet_address if self.api_host in ("", "0.0.0.0", "::") else self.api_host

    @property
    def api_url(self) -> str:
        """Return the URL of the API and the console."""
        scheme = "https" if self.api_uses_tls else "http"
        host = f"[{self.api_name}]" if ":" in self.api_name else self.api_name
        return f"{scheme}://{host}:{self.api_port}"

    @property
    def fleet_address(self) -> str:
        """Return the address of the fleet port. Without `fleet_host`, only the commands on this machine use it."""
        return self.fleet_host or "127.0.0.1"

    @property
    def memberships(self) -> Memberships:
        """Return the VPCs and organizations that policies refer to."""
        return parse_memberships(self.source_vpcs, self.organizations)

    @property
    def cluster_memory_limit_bytes(self) -> int:
        """Return the memory limit of an isolated cluster."""
        return self.cluster_memory_bytes_max or machine.memory_bytes() // 4

    def cluster_config(self, profile: str = "") -> Config:
        """Return the node settings of a profile's clusters. Raise ConfigError if `cluster_settings` is invalid."""
        for name in self.cluster_settings.keys() - CLUSTER_TUNABLE:
            raise ConfigError(f"cluster_settings: {name} is not one of {', '.join(sorted(CLUSTER_TUNABLE))}")
        for name in ("cluster_memory_bytes_max", "cluster_cpu_percent_max", "cluster_tasks_max"):
            if not self.isolate_accounts and getattr(self, name) != getattr(ServiceSettings(), name):
                raise ConfigError(f"{name} requires isolate_accounts")
        if 0 < self.cluster_memory_bytes_max < CLUSTER_MEMORY_BYTES_MIN:
            raise ConfigError(f"cluster_memory_bytes_max must be 0 or at least {CLUSTER_MEMORY_BYTES_MIN}")
        tls, profile = LocalTls.of(self.tls_directory), profile or self.profile
        shared = {
            **CLUSTER_DEFAULTS,
            **self.cluster_settings,
            **{name: getattr(self, name) for name in ("region", "pg_port", "log_level", "log_format")},
            "profile": profile,
            "authentication": "iam-or-password" if profile == "postgres" else "scram",
            "source_vpcs": self.source_vpcs,
            "organizations": self.organizations,
            "faults_file": self.faults_file and os.path.abspath(self.faults_file),
            "kms_key": self.kms_key,
            "access_keys_file": str(self.access_keys_file),
            "tls_certificate_file": str(tls.certificate_file),
            "tls_key_file": str(tls.key_file),
        }
        return load(None, {}, shared, source="cluster_settings", model=FlatConfig)

    def refusal(self, setting: str, account: str, member: str, name: str) -> str:
        """Return "" if the patterns of a setting allow an account this value of a request's member, or else why not."""
        if any(fnmatchcase(name, each.replace("{account}", account)) for each in getattr(self, setting)):
            return ""
        return f"{member} {name} is not in the service's setting {setting}"

    def stream_refusal(self, account: str, target_arn: str, role_arn: str) -> str:
        """Return why an account may not have a stream with this target and role, or ""."""
        for_target = self.refusal("stream_targets_allowed", account, "streamArn", target_arn)
        return for_target or self.refusal("stream_roles_allowed", account, "roleArn", role_arn)

    def endpoint(self, identifier: str, region: str = "") -> str:
        """Return the host name of a cluster, by default in this service's region."""
        return f"{identifier}.dsql.{region or self.region}.{self.domain}"

    def cluster_arn(self, account: str, identifier: str, region: str = "") -> str:
        """Return the ARN of an account's cluster, by default in this service's region."""
        return f"arn:aws:dsql:{region or self.region}:{account}:cluster/{identifier}"
