"""The inventory: the list of hosts, from which each node's configuration is generated.

    cluster = "shop"

    [settings]                   # for every node; see docs/reference/settings.md
    retention_hours = 48
    journal_retention_hours = 168

    [backup]
    target = "s3://backups/shop"
    encrypt_to = ["age1…"]

    [hosts.n1]
    address = "10.0.1.1"
    region = "north"

    [hosts.n3]
    address = "10.0.3.1"
    region = "east"
    witness = true

    [hosts.g1]
    address = "10.0.1.9"
    region = "north"
    roles = ["frontend"]

    [hosts.s1]
    address = "10.0.1.5"
    region = "north"
    roles = ["storage"]

Everything that must agree between nodes (names, IDs, addresses, certificates) is derived from this file and written
only once. The order of the hosts determines the node IDs, so a new host must be added last. Members are numbered upward
from 1 and followers downward from the highest ID, so adding one kind never renumbers the other. Storage nodes and
stateless gateways have no ID.

The operator's state (the keys of both CAs, packages and the initial password) is in a directory next to the inventory,
named like it without `.toml`. Relative paths in authentication settings (`ACCESS_FILES`) also refer to the operator's
files next to the inventory, and each host gets a copy.
"""

from __future__ import annotations

import ipaddress
import re
import shlex
import ssl
import tempfile
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from deploy.backup.encryption import is_public_key
from deploy.config import KINDS, Config, ConfigError, NodeKind, NodeName, PortSettings, Role, load
from deploy.keys.kms import provider_of
from deploy.node.auth_config import load_access
from frontend.wire.auth.hba import Caller

SETTINGS_DIRECTORY = "/etc/boreal"
CONFIGURATION = f"{SETTINGS_DIRECTORY}/boreal.toml"
BACKUP_FILE = f"{SETTINGS_DIRECTORY}/backup.env"
"""Environment file of the backup units."""
DATA_DIRECTORY = "/var/lib/boreal"
SOCKET_DIRECTORY = "/run/boreal"
PEER_PORT = 7433
GATEWAY_NUMBER_MAX = 1023
HOSTS_MAX = 1000
IDLE_EXIT_SECONDS = 300
"""Default idle time after which a gateway stops, unless its settings override it."""
SOCKET_UNIT = "/etc/systemd/system/boreal.socket.d/address.conf"
KMS_FILE = f"{SETTINGS_DIRECTORY}/kms.env"
"""The operator's own file with the variables for the KMS client. A host that has an instance role needs none."""
KMS_UNITS = tuple(f"/etc/systemd/system/{unit}.service.d/kms.conf" for unit in ("boreal", "boreal-backup"))
_KMS_UNIT = f"# Written by `boreal hosts`.\n[Service]\nEnvironmentFile=-{KMS_FILE}\nMemorySwapMax=0\nLimitCORE=0\n"
ACCESS_DIRECTORY = f"{SETTINGS_DIRECTORY}/access"
ACCESS_FILES = {
    "hba_file": f"{ACCESS_DIRECTORY}/pg_hba.conf",
    "ident_file": f"{ACCESS_DIRECTORY}/pg_ident.conf",
    "token_keys_file": f"{ACCESS_DIRECTORY}/tokens.pem",
    "tls_client_ca_file": f"{ACCESS_DIRECTORY}/clients.pem",
}
"""Paths of the copies on a host. An absolute path in a setting names a file on the host, which is not managed here."""

_ALL_ROLES: tuple[Role, ...] = ("journal", "storage", "frontend")
_DERIVED_SETTINGS = frozenset(
    (
        *("cluster", "data_directory", "faults_file", "joining", "members", "node_id", "node_name", "region", "roles"),
        *("peer_ca_file", "peer_certificate_file", "peer_host", "peer_key_file", "peer_tls", "pg_socket_directory"),
        *("generation", "without_tables"),
    )
)
"""Settings that are derived from the inventory and cannot be overridden."""


class HostSetting(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One host of the inventory.

    Attributes:
        address: Address used by clients and other members: an IP address, or a name that resolves everywhere.
        region: Region label of the node.
        roles: The node's `roles` setting. Empty means all three, unless `witness` or `gateway` is set. A node
            that serves clients without voting starts on the first connection and stops when idle (`idle_exit_seconds`).
        witness: Whether the node only votes and stores the journal, with no tables and no clients.
        gateway: Short for the roles `storage` and `frontend`: a follower, which has all tables.
        aliases: Further names and addresses by which clients reach the host, for its certificate.
        ssh: Destination for `ssh`, such as a name in ~/.ssh/config. Empty means `address`.
        settings: Settings for this node only.
    """

    address: Annotated[str, Meta(min_length=1)]
    region: Annotated[str, Meta(min_length=1)]
    roles: tuple[Role, ...] = ()
    witness: bool = False
    gateway: bool = False
    aliases: tuple[Annotated[str, Meta(pattern=r"^[A-Za-z0-9.:-]+\Z")], ...] = ()
    ssh: str = ""
    settings: dict[str, Any] = {}

    @property
    def node_roles(self) -> list[Role]:
        """Return the node's roles, in a fixed order."""
        implied = ("journal",) if self.witness else ("storage", "frontend") if self.gateway else _ALL_ROLES
        return [role for role in _ALL_ROLES if role in (self.roles or implied)]

    @property
    def kind(self) -> NodeKind:
        """Return what the roles make the node. Raise KeyError if they are not a valid combination."""
        return "witness" if self.witness else KINDS[frozenset(self.node_roles)]

    @property
    def starts_on_demand(self) -> bool:
        """Check whether systemd starts the node for its first client."""
        return self.kind in ("follower", "gateway")


class BackupSetting(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The continuous backup, which every voting member but a witness writes (docs/guides/backups.md).

    Attributes:
        target: A bucket URL, such as s3://backups/shop.
        encrypt_to: age or SSH public keys. Required, so that no backup is unencrypted by accident; [] leaves
            encryption to `kms_key`, and without one disables it.
        credentials_file: File next to the inventory with lines such as AWS_ACCESS_KEY_ID=…. Empty means that the hosts
            use their own instance roles.
        every_seconds: Interval at which new events are written.
        keep_days: Number of days that must remain restorable. Older objects are deleted daily. 0 keeps everything.
    """

    target: Annotated[str, Meta(pattern=r"^[a-z0-9]+://\S+\Z")]
    encrypt_to: tuple[str, ...]
    credentials_file: str = ""
    every_seconds: Annotated[float, Meta(ge=0.1, le=3600)] = 5.0
    keep_days: Annotated[int, Meta(ge=0, le=36_500)] = 0

    def environment(self, directory: Path) -> str:
        """Build the contents of `BACKUP_FILE`, in a syntax that both systemd and a shell can read.

        Args:
            directory: Directory of the inventory file.

        Raises:
            ConfigError: A key is malformed, or the credentials file is malformed or unreadable.
        """
        options = ["--every", f"{self.every_seconds:g}"]
        for number, key in enumerate(self.encrypt_to, 1):
            if not is_public_key(key):  # do not print the value: it may be the secret key
                raise ConfigError(f"backup.encrypt_to: entry {number} is not an age (age1…) or SSH public key")
            options += ["--encrypt-to", " ".join(key.split()[:2])]
        values = self.credentials(directory) | {
            "BACKUP_TARGET": self.target,
            "BACKUP_OPTIONS": shlex.join(options),
            "BACKUP_KEEP_DAYS": str(self.keep_days or ""),
        }
        escaped = {name: re.sub(r'([\\"$`])', r"\\\1", value) for name, value in values.items()}
        return "# Written by `boreal hosts`.\n" + "".join(f'{name}="{value}"\n' for name, value in escaped.items())

    def credentials(self, directory: Path) -> dict[str, str]:
        """Return the variables in `credentials_file`. Raise ConfigError if it is malformed or unreadable."""
        try:
            text = (directory / self.credentials_file).read_text("utf-8") if self.credentials_file else ""
        except (OSError, ValueError) as error:
            raise ConfigError(f"backup.credentials_file: {error}") from error
        values = {}
        for number, line in enumerate(map(str.strip, text.splitlines()), 1):
            if found := re.fullmatch(r"""(?:export )?([A-Z][A-Z0-9_]*)=(["']?)(.*)\2""", line):
                values[found[1]] = found[3]
            elif line and not line.startswith("#"):
                raise ConfigError(f"backup.credentials_file: line {number} is not NAME=value")
        return values


class Inventory(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """All hosts of a cluster.

    Attributes:
        cluster: The cluster name.
        hosts: The hosts by node name, in the order that determines their node IDs.
        settings: Settings for every node.
        backup: The backup configuration, or None for no backup.
        generation: The setting of that name, which `boreal hosts restore` and `boreal hosts recover` write.
    """

    cluster: Annotated[str, Meta(min_length=1)]
    hosts: Annotated[dict[NodeName, HostSetting], Meta(min_length=1, max_length=HOSTS_MAX)]
    settings: dict[str, Any] = {}
    backup: BackupSetting | None = None
    generation: Annotated[int, Meta(ge=1)] = 1

    @property
    def backup_hosts(self) -> list[str]:
        """Return the hosts that write the backup. Several do, so that it continues if one fails."""
        return [name for name in self.members if self.backup is not None and not self.hosts[name].witness]

    @property
    def members(self) -> list[str]:
        """Return the names of the voting members."""
        return [name for name, host in self.hosts.items() if "journal" in host.node_roles]

    @property
    def kms_packages(self) -> set[str]:
        """Return the Python packages that the hosts need for their KMS keys."""
        keys = [self._settings(name).get("kms_key") for name in self.hosts]
        return {provider_of(key).package for key in keys if key} - {""}

    def of_kind(self, *kinds: NodeKind) -> list[str]:
        """Return the names of the hosts whose nodes are of these kinds."""
        return [name for name, host in self.hosts.items() if host.kind in kinds]

    def configuration(self, name: str) -> str:
        """Return the contents of a node's configuration file."""
        host = self.hosts[name]
        values: dict[str, object] = {
            "cluster": self.cluster,
            "node_id": self._number(name),
            "node_name": name,
            "region": host.region,
            "data_directory": DATA_DIRECTORY,
            "authentication": "scram",
            "peer_ca_file": f"{SETTINGS_DIRECTORY}/members/ca.pem",
            "peer_certificate_file": f"{SETTINGS_DIRECTORY}/members/node.pem",
            "peer_key_file": f"{SETTINGS_DIRECTORY}/members/node.key",
        }
        if self.generation > 1:  # earlier releases do not know the setting
            values["generation"] = self.generation
        if host.kind in ("gateway", "storage node"):
            del values["node_id"]
        if host.kind != "full node":
            values["roles"] = host.node_roles
        if "frontend" in host.node_roles:
            values["pg_host"] = host.address
            values["pg_socket_directory"] = SOCKET_DIRECTORY
        if not host.witness:
            values["tls_certificate_file"] = f"{SETTINGS_DIRECTORY}/clients/node.pem"
            values["tls_key_file"] = f"{SETTINGS_DIRECTORY}/clients/node.key"
        if name not in self.members:
            values["peer_host"], values["peer_port"] = host.address, self.peer_port(name)
        if host.kind == "gateway":
            values["fork_gateways"] = True
        if host.starts_on_demand:
            values["idle_exit_seconds"] = IDLE_EXIT_SECONDS
        values |= {key: value for key, value in self._settings(name).items() if key != "peer_port"}
        values |= {key: ACCESS_FILES[key] for key in self.own_files(name)}
        if "hba_file" in values:
            del values["authentication"]
        lines = ["# Written by `boreal hosts`: change the inventory, not this file."]
        lines += [f"{key} = {_toml(value)}" for key, value in values.items()]
        for member in self.members:
            each = self.hosts[member]
            lines += ["", "[[members]]", f"name = {_toml(member)}", f"host = {_toml(each.address)}"]
            lines += [f"port = {self.peer_port(member)}", f"witness = {_toml(each.witness)}"]
        return "\n".join(lines) + "\n"

    def _number(self, name: str) -> int:
        if name in self.members:
            return self.members.index(name) + 1
        # Stateless gateways count, so that a follower can become one without renumbering the others.
        on_demand = self.of_kind("follower", "gateway")
        return GATEWAY_NUMBER_MAX - on_demand.index(name) if name in on_demand else 0

    def _settings(self, name: str) -> dict[str, Any]:
        """Return the common settings merged with the node's own.

        A witness accepts no clients, so it does not inherit the common authentication files.
        """
        host = self.hosts[name]
        common = {key: value for key, value in self.settings.items() if not (host.witness and key in ACCESS_FILES)}
        return common | host.settings

    def own_files(self, name: str) -> dict[str, str]:
        """Return the files next to the inventory that are copied to a node, keyed by setting name."""
        named = {key: value for key, value in self._settings(name).items() if key in ACCESS_FILES and value}
        return {key: str(value) for key, value in named.items() if not Path(str(value)).is_absolute()}

    def files(self, name: str, directory: Path) -> dict[str, str]:
        """Return the contents, by path, of all files that a host needs other than certificates.

        Args:
            directory: Directory of the inventory file.

        Raises:
            ConfigError: A file cannot be read.
        """
        files = {CONFIGURATION: self.configuration(name)}
        for key, own in self.own_files(name).items():
            try:
                files[ACCESS_FILES[key]] = (directory / own).read_text("utf-8")
            except (OSError, ValueError) as error:
                raise ConfigError(f"{key}: {error}") from error
        if self.backup is not None and name in self.backup_hosts:
            files[BACKUP_FILE] = self.backup.environment(directory)
        if self.hosts[name].starts_on_demand:
            files[SOCKET_UNIT] = _socket(self.node(name).ports)
        if self._settings(name).get("kms_key"):
            files |= dict.fromkeys(KMS_UNITS, _KMS_UNIT)
        return files

    def node(self, name: str) -> Config:
        """Return a node's configuration as the node will parse it. Raise ConfigError if it is invalid."""
        with tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
            file.write(self.configuration(name))
            file.flush()
            try:
                return load(Path(file.name), {}, {})
            except ConfigError as error:
                raise ConfigError(f"{name}: {str(error).removeprefix(f'configuration file {file.name}: ')}") from error

    def peer_port(self, name: str) -> int:
        """Return the port at which a node listens for other nodes."""
        return int(self._settings(name).get("peer_port", PEER_PORT))


def read(file: Path) -> Inventory:
    """Read an inventory and check that it yields a valid configuration for every node.

    Raises:
        ConfigError: The inventory is unreadable or invalid. The message names the problem.
    """
    try:
        inventory = msgspec.convert(tomllib.loads(file.read_text("utf-8")), Inventory)
    except (OSError, ValueError) as error:  # unreadable, not UTF-8, not TOML, or not an inventory
        raise ConfigError(f"inventory {file}: {error}") from error
    for where, settings in [("settings", inventory.settings)] + [
        (f"hosts.{name}.settings", host.settings) for name, host in inventory.hosts.items()
    ]:
        for key in settings:
            if key in _DERIVED_SETTINGS:
                raise ConfigError(f"inventory {file}: {where}: {key} is derived from the inventory and cannot be set")
    try:
        check_roles(inventory)
        if inventory.backup is not None:
            inventory.backup.environment(file.parent)
        for name in inventory.hosts:
            _check_access(name, inventory.node(name), inventory.own_files(name), file.parent)
    except ConfigError as error:
        raise ConfigError(f"inventory {file}: {error}") from error
    return inventory


def with_generation(file: Path, generation: int) -> tuple[str, Inventory]:
    """Return the text and the contents that an inventory has in a later generation, which needs a new backup target.

    Raises:
        ConfigError: The inventory is invalid, or it is written in a way that this function cannot edit.
    """
    old, text = read(file), file.read_text("utf-8")
    if old.generation == generation:
        return text, old
    new = msgspec.structs.replace(old, generation=generation)
    text = re.sub(r"(?m)^generation *=.*\n", "", text)
    text = re.sub(r"(?m)^cluster *=.*\n", rf"\g<0>generation = {generation}\n", text)
    if old.backup is not None:
        stem = old.backup.target.rstrip("/").removesuffix(f"generation-{old.generation}")
        # The new target is next to the old one, unless that is a whole bucket, so that it can outlive it.
        separator = "" if stem != old.backup.target.rstrip("/") else "-" if stem.count("/") > 2 else "/"
        backup = msgspec.structs.replace(old.backup, target=f"{stem}{separator}generation-{generation}")
        new = msgspec.structs.replace(new, backup=backup)
        text = re.sub(rf"""(["']){re.escape(old.backup.target)}\1""", lambda _: _toml(backup.target), text)
    if msgspec.convert(tomllib.loads(text), Inventory) != new:
        raise ConfigError(f"inventory {file}: cannot be edited; write cluster and target as in docs/guides/backups.md")
    return text, new


def check_roles(inventory: Inventory) -> None:
    """Raise ConfigError unless each host's roles are valid, and the journal, the tables and SQL all have a host."""
    for name, host in inventory.hosts.items():
        if host.witness and host.gateway:
            raise ConfigError(f"{name}: a host cannot be both a witness and a gateway")
        if frozenset(host.node_roles) not in KINDS:
            raise ConfigError(f"{name}: roles must be one role, or all three, or storage and frontend")
        if (host.witness and host.node_roles != ["journal"]) or (host.gateway and host.kind != "follower"):
            raise ConfigError(f"{name}: roles contradicts {'witness' if host.witness else 'gateway'} = true; omit one")
    if not inventory.members:
        raise ConfigError("hosts: all hosts are gateways or storage nodes; at least one must be a voting member")
    lacking = inventory.of_kind("member without tables", "gateway")
    if lacking and not inventory.of_kind("storage node"):
        raise ConfigError(f'{lacking[0]} has no tables, so they need a place; add hosts with roles = ["storage"]')
    if lacking and not inventory.of_kind("full node", "follower", "gateway"):
        raise ConfigError('no host serves SQL; add one with roles = ["frontend"]')


def _check_access(name: str, node: Config, own_files: Mapping[str, str], directory: Path) -> None:
    """Validate the operator's authentication files the way the node will load its copies.

    Raise ConfigError if they are invalid or would lock out `boreal hosts` itself.
    """
    if "hba_file" not in own_files:
        return
    own = {key: str(directory / value) for key, value in own_files.items()}
    theirs = {key: "" for key in ACCESS_FILES if key not in own and getattr(node.access, key)}
    if theirs:
        raise ConfigError(
            f"{name}: hba_file is relative to the inventory, so {' and '.join(theirs)} must be relative too"
        )
    access = load_access(node.replace(**own))
    if "tls_client_ca_file" in own:
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_verify_locations(own["tls_client_ca_file"])
        except OSError as error:
            raise ConfigError(f"tls_client_ca_file {own['tls_client_ca_file']}: {error}") from error
    caller = Caller("postgres", "postgres", None, is_encrypted=False)
    rule = next((rule for rule in access.rules if rule.matches(caller, lambda role, other: role == other)), None)
    if rule is None or rule.method not in ("peer", "trust") or rule.options:
        raise ConfigError(
            f"hba_file {own['hba_file']}: `boreal hosts` must be able to log in as postgres over the Unix socket; "
            "make this the first rule: local all postgres peer"
        )


def _socket(ports: PortSettings) -> str:
    """Return the systemd drop-in that sets a gateway's listen address.

    systemd cannot resolve host names, so for a name it listens on all addresses.
    """
    try:
        address = ipaddress.ip_address(ports.pg_host)
    except ValueError:
        stream = str(ports.pg_port)
    else:
        stream = f"[{address}]:{ports.pg_port}" if address.version == 6 else f"{address}:{ports.pg_port}"
    return f"# Written by `boreal hosts`.\n[Socket]\nListenStream=\nListenStream={stream}\n"


def state_directory(file: Path) -> Path:
    """Return the directory next to the inventory file that holds the operator's keys and packages."""
    return file.with_suffix("") if file.suffix else file.with_name(f"{file.name}.d")


def _toml(value: object) -> str:
    """Encode a value as TOML. JSON strings, numbers, booleans and lists of them are also valid TOML."""
    return msgspec.json.encode(value).decode()
