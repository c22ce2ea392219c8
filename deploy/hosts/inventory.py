"""The inventory: which hosts there are, and what each node's configuration follows from.

    cluster = "shop"

    [settings]                   # of every node: docs/reference/settings.md
    retention_hours = 48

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
    gateway = true

Everything that has to agree between the nodes (names, numbers, addresses, certificates) is made here and not written twice. The
order of the hosts gives the nodes their numbers, so a further host comes last. Members are numbered from 1 up, gateways from the last number down:
neither has to make room for the other.

Beside the inventory, in a directory of its name without `.toml`, is what the operator keeps: the keys of both authorities, packages, the
first password. Settings that name files of who may come in (`ACCESS_FILES`) name the operator's own, beside the inventory, too: each host gets a copy.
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
from deploy.config import Config, ConfigError, NodeName, load
from deploy.node.auth_config import load_access
from frontend.wire.auth.hba import Caller
from journal.configuration import MEMBERS_MAX

SETTINGS_DIRECTORY = "/etc/boreal"
CONFIGURATION = f"{SETTINGS_DIRECTORY}/boreal.toml"
BACKUP_FILE = f"{SETTINGS_DIRECTORY}/backup.env"
"""The environment of the backup units."""
DATA_DIRECTORY = "/var/lib/boreal"
SOCKET_DIRECTORY = "/run/boreal"
PEER_PORT = 7433
GATEWAY_NUMBER_MAX = 1023
IDLE_EXIT_SECONDS = 300
"""After which a gateway ends that nobody uses, unless its settings say otherwise."""
SOCKET_UNIT = "/etc/systemd/system/boreal.socket.d/address.conf"
ACCESS_DIRECTORY = f"{SETTINGS_DIRECTORY}/access"
ACCESS_FILES = {
    "hba_file": f"{ACCESS_DIRECTORY}/pg_hba.conf",
    "ident_file": f"{ACCESS_DIRECTORY}/pg_ident.conf",
    "token_keys_file": f"{ACCESS_DIRECTORY}/tokens.pem",
    "tls_client_ca_file": f"{ACCESS_DIRECTORY}/clients.pem",
}
"""Where a host has its copies. An absolute path in a setting is the host's own file, which is left to whoever has put it there."""

_DECIDED = frozenset(
    (
        *("cluster", "data_directory", "faults_file", "joining", "members", "node_id", "node_name", "region", "roles"),
        *("peer_ca_file", "peer_certificate_file", "peer_host", "peer_key_file", "peer_tls", "pg_socket_directory"),
    )
)
"""Settings that follow from the inventory, so nobody may say otherwise."""


class HostSetting(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One host.

    Attributes:
        address: where the other members and the clients reach it: an IP address, or a name that resolves everywhere.
        region: label of its node.
        witness: it votes and keeps the journal, and has no data and no clients.
        gateway: it has data and clients, and no vote. It starts with its first client, and ends when nobody is left (`idle_exit_seconds`).
        ssh: by what name `ssh` reaches it, as in ~/.ssh/config; "": by its address.
        settings: of its node alone.
    """

    address: Annotated[str, Meta(min_length=1)]
    region: Annotated[str, Meta(min_length=1)]
    witness: bool = False
    gateway: bool = False
    ssh: str = ""
    settings: dict[str, Any] = {}


class BackupSetting(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The continuous backup, which every voting member with data writes (docs/backups.md).

    Attributes:
        target: a bucket, such as s3://backups/shop.
        encrypt_to: public keys of age or SSH. Required, so that no backup is unencrypted by omission; []: unencrypted.
        credentials_file: file beside the inventory with lines such as AWS_ACCESS_KEY_ID=…; "": the hosts' own roles.
        every_seconds: how often new events are written.
        keep_days: how far back a restore must be able to go; older objects are removed daily. 0: nothing is removed.
    """

    target: Annotated[str, Meta(pattern=r"^[a-z0-9]+://\S+\Z")]
    encrypt_to: tuple[str, ...]
    credentials_file: str = ""
    every_seconds: Annotated[float, Meta(ge=0.1, le=3600)] = 5.0
    keep_days: Annotated[int, Meta(ge=0, le=36_500)] = 0

    def environment(self, directory: Path) -> str:
        """Build the text of `BACKUP_FILE`, which systemd and a shell can both read.

        Args:
            directory: the inventory's.

        Raises:
            ConfigError: a key or the credentials file is malformed, or the file cannot be read.
        """
        options = ["--every", f"{self.every_seconds:g}"]
        for number, key in enumerate(self.encrypt_to, 1):
            if not is_public_key(key):  # not shown: it may be the secret key
                raise ConfigError(f"backup.encrypt_to: entry {number} is no public key of age (age1…) or SSH")
            options += ["--encrypt-to", " ".join(key.split()[:2])]
        values = self._credentials(directory) | {
            "BACKUP_TARGET": self.target,
            "BACKUP_OPTIONS": shlex.join(options),
            "BACKUP_KEEP_DAYS": str(self.keep_days or ""),
        }
        escaped = {name: re.sub(r'([\\"$`])', r"\\\1", value) for name, value in values.items()}
        return "# Written by `boreal hosts`.\n" + "".join(f'{name}="{value}"\n' for name, value in escaped.items())

    def _credentials(self, directory: Path) -> dict[str, str]:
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
        cluster: the name that its members share.
        hosts: by the names of their nodes, in the order of their numbers.
        settings: of every node.
        backup: None: there is none.
    """

    cluster: Annotated[str, Meta(min_length=1)]
    hosts: Annotated[dict[NodeName, HostSetting], Meta(min_length=1, max_length=MEMBERS_MAX)]
    settings: dict[str, Any] = {}
    backup: BackupSetting | None = None

    @property
    def backup_hosts(self) -> list[str]:
        """Those that write the backup. Several do, so that it continues when one of them fails."""
        return [name for name in self.members if self.backup is not None and not self.hosts[name].witness]

    @property
    def members(self) -> list[str]:
        """Those with a vote."""
        return [name for name, host in self.hosts.items() if not host.gateway]

    def configuration(self, name: str) -> str:
        """The text of a node's configuration file."""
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
        if host.witness:
            values["roles"] = ["journal"]
        else:
            values["pg_host"] = host.address
            values["pg_socket_directory"] = SOCKET_DIRECTORY
            values["tls_certificate_file"] = f"{SETTINGS_DIRECTORY}/clients/node.pem"
            values["tls_key_file"] = f"{SETTINGS_DIRECTORY}/clients/node.key"
        if host.gateway:
            values["roles"] = ["storage", "frontend"]
            values["peer_host"], values["peer_port"] = host.address, self.peer_port(name)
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
        if not self.hosts[name].gateway:
            return self.members.index(name) + 1
        return GATEWAY_NUMBER_MAX - [each for each, host in self.hosts.items() if host.gateway].index(name)

    def _settings(self, name: str) -> dict[str, Any]:
        """What the inventory says of a node. A witness lets nobody in, so what all nodes have for that is not for it."""
        host = self.hosts[name]
        common = {key: value for key, value in self.settings.items() if not (host.witness and key in ACCESS_FILES)}
        return common | host.settings

    def own_files(self, name: str) -> dict[str, str]:
        """Files beside the inventory of which a node gets copies, by the setting that names them."""
        named = {key: value for key, value in self._settings(name).items() if key in ACCESS_FILES and value}
        return {key: str(value) for key, value in named.items() if not Path(str(value)).is_absolute()}

    def files(self, name: str, directory: Path) -> dict[str, str]:
        """What a host has besides certificates, by path.

        Args:
            directory: the inventory's.

        Raises:
            ConfigError: a file cannot be read.
        """
        files = {CONFIGURATION: self.configuration(name)}
        for key, own in self.own_files(name).items():
            try:
                files[ACCESS_FILES[key]] = (directory / own).read_text("utf-8")
            except (OSError, ValueError) as error:
                raise ConfigError(f"{key}: {error}") from error
        if self.backup is not None and name in self.backup_hosts:
            files[BACKUP_FILE] = self.backup.environment(directory)
        if self.hosts[name].gateway:
            files[SOCKET_UNIT] = _socket(self.node(name))
        return files

    def node(self, name: str) -> Config:
        """A node's configuration, as the node will read it. Raises ConfigError."""
        with tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
            file.write(self.configuration(name))
            file.flush()
            try:
                return load(Path(file.name), {}, {})
            except ConfigError as error:
                raise ConfigError(f"{name}: {str(error).removeprefix(f'configuration file {file.name}: ')}") from error

    def peer_port(self, name: str) -> int:
        """Where a node listens for the others."""
        return int(self._settings(name).get("peer_port", PEER_PORT))


def read(file: Path) -> Inventory:
    """An inventory that holds together: every node's configuration can be made of it.

    Raises:
        ConfigError: it cannot be read, or something in it does not fit; the message names it.
    """
    try:
        inventory = msgspec.convert(tomllib.loads(file.read_text("utf-8")), Inventory)
    except (OSError, ValueError) as error:  # not readable, not UTF-8, not TOML, not an inventory
        raise ConfigError(f"inventory {file}: {error}") from error
    for where, settings in [("settings", inventory.settings)] + [
        (f"hosts.{name}.settings", host.settings) for name, host in inventory.hosts.items()
    ]:
        for key in settings:
            if key in _DECIDED:
                raise ConfigError(f"inventory {file}: {where}: {key} follows from the inventory")
    try:
        if not inventory.members:
            raise ConfigError("hosts: there are only gateways, nobody has a vote")
        if inventory.backup is not None:
            inventory.backup.environment(file.parent)
        for name, host in inventory.hosts.items():
            if host.witness and host.gateway:
                raise ConfigError(f"{name}: a witness has no clients, so it is no gateway")
            _check_access(name, inventory.node(name), inventory.own_files(name), file.parent)
    except ConfigError as error:
        raise ConfigError(f"inventory {file}: {error}") from error
    return inventory


def _check_access(name: str, node: Config, own_files: Mapping[str, str], directory: Path) -> None:
    """The operator's own files, read as the node will read its copies; and `boreal hosts` itself must not be shut out. Raises ConfigError."""
    if "hba_file" not in own_files:
        return
    own = {key: str(directory / value) for key, value in own_files.items()}
    theirs = {key: "" for key in ACCESS_FILES if key not in own and getattr(node, key)}
    if theirs:
        raise ConfigError(f"{name}: hba_file is beside the inventory, so {' and '.join(theirs)} must be, too")
    access = load_access(msgspec.structs.replace(node, **own))
    if "tls_client_ca_file" in own:
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_verify_locations(own["tls_client_ca_file"])
        except OSError as error:
            raise ConfigError(f"tls_client_ca_file {own['tls_client_ca_file']}: {error}") from error
    caller = Caller("postgres", "postgres", None, is_encrypted=False)
    rule = next((rule for rule in access.rules if rule.matches(caller, lambda role, other: role == other)), None)
    if rule is None or rule.method not in ("peer", "trust") or rule.options:
        raise ConfigError(
            f"hba_file {own['hba_file']}: `boreal hosts` comes in as postgres by the Unix socket; begin with: local all postgres peer"
        )


def _socket(node: Config) -> str:
    """Where systemd listens for a gateway. It cannot resolve names: there it listens on all addresses."""
    try:
        address = ipaddress.ip_address(node.pg_host)
    except ValueError:
        stream = str(node.pg_port)
    else:
        stream = f"[{address}]:{node.pg_port}" if address.version == 6 else f"{address}:{node.pg_port}"
    return f"# Written by `boreal hosts`.\n[Socket]\nListenStream=\nListenStream={stream}\n"


def kept_beside(file: Path) -> Path:
    """Where the operator's keys and packages are."""
    return file.with_suffix("") if file.suffix else file.with_name(f"{file.name}.d")


def _toml(value: object) -> str:
    """JSON's strings, numbers, truth values and lists of them are TOML's, too."""
    return msgspec.json.encode(value).decode()
