"""The settings of a node: a TOML file, then `BOREAL_*` environment variables, then flags, validated by one model.

A wrong key or value is a ConfigError that names it and where it came from. Units are last in the names.
"""

from __future__ import annotations

import ipaddress
import re
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

from deploy.logs import LogFormat
from journal.configuration import MEMBERS_MAX, Peer
from journal.errors import BorealError
from storage import optimizations

Role = Literal["journal", "storage", "frontend"]
Port = Annotated[int, Meta(ge=0, le=65535)]
Positive = Annotated[int, Meta(ge=1)]
Duration = Annotated[float, Meta(ge=0, le=1_000_000)]
NodeName = Annotated[str, Meta(pattern=r"^[A-Za-z0-9]([A-Za-z0-9.-]{0,61}[A-Za-z0-9])?$")]
"""What a certificate can carry as a name."""


class ConfigError(BorealError):
    """A setting is unknown or has a value that does not fit; the message names it."""

    sqlstate = "F0000"


class MemberSetting(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A founding member: its `node_name`, where it listens for the others, and whether it is a witness."""

    name: NodeName
    host: str
    port: Annotated[int, Meta(ge=1, le=65535)]
    witness: bool = False


class Config(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Everything that can be set, with its default.

    Attributes:
        data_directory: where journal and view live; made if missing, used by one node at a time.
        node_id: number of this node, unique in the cluster; part of transaction ids. Its place in `members`, or a larger one.
        node_name: name of the node among the members, in its certificate and its log; empty: `node-` and the number. It
            cannot be changed later.
        cluster: name that all members share; nodes of another cluster are turned away.
        region: label of the node.
        roles: what the node does. All three: a full node. `journal` alone: a witness, which votes and holds no data.
            `storage` and `frontend`: a follower without a vote.
        members: the founding members, the same list on every node, this one included. Empty: a single node. A node that the
            list does not name gets its data from the others, and has to be added to them.
        joining: this node is named in `members`, but its directory was lost: it is filled from the others, after the node was
            removed from them and added again.
        peer_host, peer_port: where this node listens for other members; empty and 0: as `members` says.
        peer_tls: `mutual`: members prove who they are by certificates; `off`: no encryption, on loopback only.
        peer_ca_file, peer_certificate_file, peer_key_file: PEM files that `boreal cert` makes.
        heartbeat_ms: how often a leader is heard of.
        election_ms: a leader not heard of for so long, or up to twice that, is replaced; the shorter lease counts from this.
        leader_preferred: name of the member that should lead when it can; the same on every node.
        fast_commit: with three voters, a COMMIT in the other full region is acknowledged after one round trip.
        commit_lead_ms: how far commit timestamps lead the clock, so that strong reads by the clock need not wait.
        read_path: how a transaction learns how far it must read. `auto`: `local` where this node leads with a lease, else
            `clock` if the clock's error is known and small, else `index`. `local`: the same without `clock`. `index`: always
            asks the leader. `clock`: by the clock wherever its error is known, also on the leader.
        clock_error_us: the largest error of any member's clock; -1: what this host's kernel says of its own.
        closed_ms: how often the leader tells up to when time is closed; 0: with its heartbeats.
        join_seconds: how long a member waits, when it starts, for a leader and for what was committed meanwhile.
        faults_file: JSON file with delays, cuts and a clock skew for this node, and what is wrong with its disk, as
            `boreal cluster` writes it; for tests.
        pg_host, pg_port: the PostgreSQL listener; port 0 takes a free one.
        pg_port_shared: other nodes on this host, run by the same user, listen on the same port, and the kernel spreads clients over them.
        pg_socket_directory: where the Unix socket `.s.PGSQL.PORT` is; empty: in the data directory.
        http_host, http_port: health, metrics and the change stream.
        tls_certificate_file, tls_key_file: PEM files for both ports; both or neither. Empty: a node that others can reach makes its own, which nobody
            can verify.
        tls_required: clients on other machines come in over TLS only.
        tls_client_ca_file: PEM file with the authorities of clients' certificates, for `hba_file`. Not the members' own authority.
        authentication: `trust-loopback`: whoever is on this machine is let in, others need a password. `scram`: everybody needs one, but
            on the Unix socket root and the user who runs the node come in as any role, others as the role of their name.
        hba_file: who may come in from where and how, in place of `authentication`: PostgreSQL's pg_hba.conf (operating.md). Empty: there is none.
        ident_file: the maps that its rules name: PostgreSQL's pg_ident.conf.
        token_keys_file: PEM file with the public keys of who may sign tokens, for `hba_file`.
        retention_hours: how long superseded row versions stay readable; 0 keeps all.
        journal_retention_hours: how long the journal keeps events; at least `retention_hours`. 0: for ever. Older ones are removed file by
            file, but none that a replication slot or a transaction under way needs.
        journal_bytes_max: how many bytes of events the journal keeps; the oldest go first, whatever their age. 0: without a limit.
        slot_bytes_max: how far a replication slot may be behind, in bytes of events, before it is given up; what it needs from the last
            `retention_hours` is kept in any case. PostgreSQL's max_slot_wal_keep_size.
        conflict_window_seconds: longest time between a SERIALIZABLE transaction's snapshot and its COMMIT, if others write meanwhile.
        transaction_bytes_max: rows and index entries that one transaction may write. Of a large one most is on disk before it commits: here, and in the journals of all
            members.
        transaction_memory_bytes: those of them that are in memory.
        temporary_bytes_max: memory that the temporary tables of all sessions may take together.
        connections_max: client connections at once, as far as the host allows descriptors (operating.md); PostgreSQL's max_connections.
        superuser_reserved_connections: how many of them are kept for superusers.
        authentication_seconds: how long a client may take to log in; PostgreSQL's authentication_timeout.
        cache_bytes: what was read lately may take so much memory: blocks of files, rows, columns.
        copies_max: long and heavy statements that go on at once in copies of the node, each on a core of its own; more wait or run in
            slices in the node. 0: all run there, and one that does not give way stops the others.
        copy_bytes_max: memory that such a statement may take beyond what its copy shares with the node.
        slice_ms_max: processor time after which a statement that has not given way goes on in a copy. 0: every statement that can does so
            at once, for tests.
        optimizations_off: names of optimizations that this node does not use, or `all` (optimizations.md). For diagnosis
            and tests: results stay the same, and statements may become far slower.
        check_plans: debug mode in which a plan that has lost an outer reference, copied a volatile call or moved a condition
            past a security barrier is an internal error. It makes planning slower.
        busy_poll_us: how long the node looks for a client's next message before it sleeps; 0 sleeps at once.
        journal_segment_bytes: size of a file of the Raft log, which is compacted beyond two of them; files of the event log are
            twice as large. Space is taken file by file, so small ones suit small disks.
        journal_compressed: what large transactions write takes a fifth of the space in the event log. Builds from before 20 December 2026 cannot read it: there
            is no way back to them for a node that has had this on.
        drain_seconds: how long SIGTERM lets transactions finish.
        idle_exit_seconds: the node ends when it has had no client for so long; for gateways, which systemd starts again with the next one.
            0: never.
        log_level: of the node's log on standard error.
        log_format: `text`, or `json`: one object a line. Where journald reads the log, each line also has its level.
        audit_log: the log tells of logins, refused logins, changes of definitions, roles and rights, and refused statements, whatever its level.
        log_lock_waits: the log tells who has waited for a lock for longer than `deadlock_timeout`, a parameter of each session, and behind whom.
    """

    data_directory: str = "./boreal-data"
    node_id: Annotated[int, Meta(ge=0, le=1023)] = 1
    node_name: NodeName | Literal[""] = ""
    cluster: Annotated[str, Meta(min_length=1)] = "boreal"
    region: str = "local"
    roles: tuple[Role, ...] = ("journal", "storage", "frontend")
    members: Annotated[tuple[MemberSetting, ...], Meta(max_length=MEMBERS_MAX)] = ()
    joining: bool = False
    peer_host: str = ""
    peer_port: Port = 0
    peer_tls: Literal["mutual", "off"] = "mutual"
    peer_ca_file: str = ""
    peer_certificate_file: str = ""
    peer_key_file: str = ""
    heartbeat_ms: Annotated[int, Meta(ge=5, le=10_000)] = 100
    election_ms: Annotated[int, Meta(ge=50, le=60_000)] = 600
    leader_preferred: str = ""
    fast_commit: bool = False
    commit_lead_ms: Annotated[float, Meta(ge=0, le=1000)] = 0.0
    read_path: Literal["auto", "local", "index", "clock"] = "auto"
    clock_error_us: Annotated[int, Meta(ge=-1)] = -1
    closed_ms: Duration = 0.0
    join_seconds: Duration = 10.0
    faults_file: str = ""
    pg_host: str = "127.0.0.1"
    pg_port: Port = 5433
    pg_port_shared: bool = False
    pg_socket_directory: str = ""
    http_host: str = "127.0.0.1"
    http_port: Port = 8433
    tls_certificate_file: str = ""
    tls_key_file: str = ""
    tls_required: bool = True
    tls_client_ca_file: str = ""
    authentication: Literal["trust-loopback", "scram"] = "trust-loopback"
    hba_file: str = ""
    ident_file: str = ""
    token_keys_file: str = ""
    retention_hours: Duration = 24.0
    journal_retention_hours: Duration = 0.0
    journal_bytes_max: Annotated[int, Meta(ge=0)] = 0
    slot_bytes_max: Annotated[int, Meta(ge=0)] = 10 << 30
    conflict_window_seconds: Positive = 300
    transaction_bytes_max: Positive = 16 << 30
    transaction_memory_bytes: Positive = 64 << 20
    temporary_bytes_max: Positive = 512 << 20
    connections_max: Positive = 1000
    superuser_reserved_connections: Annotated[int, Meta(ge=0)] = 3
    authentication_seconds: Annotated[int, Meta(ge=1, le=600)] = 60
    cache_bytes: Annotated[int, Meta(ge=1 << 20, le=1 << 40)] = 256 << 20
    copies_max: Annotated[int, Meta(ge=0, le=1000)] = 8
    copy_bytes_max: Annotated[int, Meta(ge=16 << 20)] = 1 << 30
    slice_ms_max: Annotated[float, Meta(ge=0, le=1000)] = 12.0
    optimizations_off: tuple[str, ...] = ()
    check_plans: bool = False
    busy_poll_us: Annotated[int, Meta(ge=0, le=10_000)] = 50
    journal_segment_bytes: Annotated[int, Meta(ge=64 << 10, le=1 << 30)] = 32 << 20
    journal_compressed: bool = True
    drain_seconds: Duration = 10.0
    idle_exit_seconds: Duration = 0.0
    log_level: Literal["debug", "info", "warning", "error"] = "info"
    log_format: LogFormat = "text"
    audit_log: bool = False
    log_lock_waits: bool = False

    @property
    def name(self) -> str:
        """This node's name."""
        return self.node_name or f"node-{self.node_id}"

    @property
    def own_member(self) -> MemberSetting | None:
        """This node among the founding members."""
        return next((member for member in self.members if member.name == self.name), None)

    @property
    def is_reachable(self) -> bool:
        """Whether clients on other machines can be meant."""
        hosts = [self.http_host] if self.is_witness else [self.http_host, self.pg_host]
        return not all(map(_is_loopback, hosts))

    @property
    def is_witness(self) -> bool:
        """Whether the journal is all there is."""
        return set(self.roles) == {"journal"}

    @property
    def joins(self) -> bool:
        """Whether an empty directory is to be filled from the others."""
        return bool(self.members) and (self.joining or self.own_member is None)

    @property
    def peer_address(self) -> tuple[str, int]:
        """Where to listen for other members."""
        own = self.own_member
        host = self.peer_host or (own.host if own is not None else "127.0.0.1")
        return host, self.peer_port or (own.port if own is not None else 0)

    @property
    def peers(self) -> list[Peer]:
        """The other founding members."""
        return [Peer(each.name, each.host, each.port, each.witness) for each in self.members if each.name != self.name]


def load(file: Path | None, environment: Mapping[str, str], flags: Mapping[str, object]) -> Config:
    """The effective configuration.

    Args:
        file: TOML file, or None.
        environment: the process environment; `BOREAL_PG_PORT` sets pg_port, lists are comma-separated, and members
            written as `name=host:port` or, a witness, `name=host:port/witness`.
        flags: command line values by setting name; None means not given.

    Raises:
        ConfigError: unreadable file, unknown key, value of the wrong type or out of range.
    """
    values: dict[str, Any] = {}
    if file is not None:
        try:
            values.update(tomllib.loads(file.read_text("utf-8")))
        except (OSError, ValueError) as error:  # not readable, not UTF-8, not TOML
            raise ConfigError(f"configuration file {file}: {error}") from error
        _check(values, f"configuration file {file}")
    known = set(Config.__struct_fields__)
    for name, text in environment.items():
        if not name.startswith("BOREAL_"):
            continue
        key = name.removeprefix("BOREAL_").lower()
        if key not in known:
            raise ConfigError(f"environment variable {name}: there is no setting {key}")
        source = f"environment variable {name}"
        values[key] = _check({key: _from_text(key, text, source)}, source, strict=False)[key]
    values.update({key: value for key, value in flags.items() if value is not None})
    config = msgspec.convert(_check(values, "command line"), Config)
    _check_together(config)
    return config


def _check(values: dict[str, Any], source: str, *, strict: bool = True) -> dict[str, Any]:
    """Validate a part of the configuration, naming its source in the error; returns the converted values."""
    try:
        converted = msgspec.convert(values, Config, strict=strict)
    except msgspec.ValidationError as error:
        raise ConfigError(f"{source}: {error}") from error
    for name in converted.optimizations_off:
        if name != "all" and name not in optimizations.NAMES:
            known = ", ".join(optimizations.NAMES)
            raise ConfigError(f"{source}: optimizations_off: unknown optimization {name!r}; use all, or any of {known}")
    return {key: getattr(converted, key) for key in values}


def _from_text(key: str, text: str, source: str) -> object:
    """A list is written with commas."""
    parts = [part.strip() for part in text.split(",") if part.strip()]
    if key in ("roles", "optimizations_off"):
        return parts
    if key != "members":
        return text
    members = []
    for part in parts:
        found = _MEMBER.fullmatch(part)
        if found is None:
            raise ConfigError(f"{source}: members: {part!r} is not name=host:port or name=host:port/witness")
        name, host, port, witness = found.groups()
        members.append(MemberSetting(name, host.strip("[]"), int(port), witness is not None))
    return tuple(members)


_MEMBER = re.compile(r"([^=]+)=(\[[^]]+\]|[^:]+):(\d+)(/witness)?")
_ROLES = (
    {"journal", "storage", "frontend"},
    {"journal"},
    {"storage", "frontend"},
)


def _check_together(config: Config) -> None:
    """Settings that need one another."""
    if bool(config.tls_certificate_file) != bool(config.tls_key_file):
        raise ConfigError("tls_certificate_file and tls_key_file go together")
    if config.hba_file and config.authentication != "trust-loopback":
        raise ConfigError("authentication is of no use with hba_file, which says who may come in")
    for key in ("ident_file", "token_keys_file", "tls_client_ca_file"):
        if getattr(config, key) and not config.hba_file:
            raise ConfigError(f"{key} is of no use without hba_file, whose rules need it")
    if config.tls_client_ca_file and not config.tls_certificate_file:
        raise ConfigError("tls_client_ca_file is of no use without tls_certificate_file")
    if config.superuser_reserved_connections >= config.connections_max:
        raise ConfigError(
            f"superuser_reserved_connections {config.superuser_reserved_connections} must be less than connections_max "
            f"{config.connections_max}"
        )
    if config.journal_retention_hours and not 0 < config.retention_hours <= config.journal_retention_hours:
        raise ConfigError(
            f"journal_retention_hours {config.journal_retention_hours:g} is less than retention_hours {config.retention_hours:g}"
            f"{'' if config.retention_hours else ' (for ever)'}: the past of the tables is made of the journal"
        )
    hosts = [(key, getattr(config, key)) for key in ("pg_host", "http_host", "peer_host")]
    for key, host in hosts + [("members", member.host) for member in config.members]:
        try:
            host.encode("idna")
        except UnicodeError:
            raise ConfigError(f"{key}: {host!r} is neither an address nor a host name") from None
    if config.election_ms <= 3 * config.heartbeat_ms:
        raise ConfigError(
            f"election_ms {config.election_ms} must be more than three times heartbeat_ms {config.heartbeat_ms}"
        )
    if set(config.roles) not in _ROLES:
        raise ConfigError(
            "roles: all of journal, storage and frontend; or journal alone (a witness); or storage and frontend (a "
            "follower without a vote)"
        )
    if not config.members:
        _check_alone(config)
        return
    _check_members(config)
    _check_peer_tls(config)
    if config.leader_preferred and config.leader_preferred not in {member.name for member in config.members}:
        raise ConfigError(f"leader_preferred: members has no {config.leader_preferred}")


def _check_alone(config: Config) -> None:
    if len(set(config.roles)) != 3:
        raise ConfigError("roles: a single node needs all of journal, storage and frontend; others need members")
    for key in ("joining", "peer_host", "peer_port", "peer_ca_file", "peer_certificate_file", "peer_key_file"):
        if getattr(config, key):
            raise ConfigError(f"{key} is of no use without members")


def _check_members(config: Config) -> None:
    names = [member.name for member in config.members]
    for name in names:
        if names.count(name) > 1:
            raise ConfigError(f"members: {name} is there twice")
    addresses = [(member.host, member.port) for member in config.members]
    for host, port in addresses:
        if addresses.count((host, port)) > 1:
            raise ConfigError(f"members: {host}:{port} is there twice")
    if all(member.witness for member in config.members):
        raise ConfigError("members: there are only witnesses, nobody has data")
    own = config.own_member
    if own is None:
        if config.node_id <= len(names):
            raise ConfigError(
                f"node_id {config.node_id}: numbers up to {len(names)} belong to the nodes that members names"
            )
        if not config.peer_port:
            raise ConfigError(f"peer_port: members does not name {config.name}, so it must say where this node listens")
        return
    if config.node_id != names.index(own.name) + 1:
        raise ConfigError(f"node_id {config.node_id}: {own.name} is number {names.index(own.name) + 1} in members")
    if own.witness != config.is_witness:
        raise ConfigError(f"members says that {own.name} is {'' if own.witness else 'not '}a witness; roles differ")
    if "journal" not in config.roles and not config.joining:
        raise ConfigError(f"members names {own.name} as a voter, but its roles are without journal")


def _check_peer_tls(config: Config) -> None:
    if config.peer_tls == "off":
        for host in (config.peer_address[0], *(member.host for member in config.members)):
            if not _is_loopback(host):
                raise ConfigError(f'peer_tls = "off" is for loopback addresses only, not {host}')
        return
    for key in ("peer_ca_file", "peer_certificate_file", "peer_key_file"):
        if not getattr(config, key):
            raise ConfigError(f"{key} is needed with members (see `boreal cert`)")


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
