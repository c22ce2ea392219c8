"""The inventory of a fleet, which gives each host's `boreal serve` its settings (docs/reference/hosts.md)."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from deploy.control.service.settings import ServiceSettings
from deploy.hosts.variables import VARIABLES_NAME, parse_variables
from deploy.server.config import ConfigError, NodeName, load_settings

DIRECTORY = "/var/lib/boreal-service"
CONFIGURATION = "/etc/boreal/service.toml"


class HostEntry(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One host. Its first three fields are the settings `fleet_host`, `region` and `availability_zone`.

    Attributes:
        ssh: Destination for `ssh`. Empty means `address`.
        data_directory: Where the host keeps its data. Empty means the setting of that name, or else `DIRECTORY`.
    """

    address: Annotated[str, Meta(min_length=1)]
    region: str
    zone: str = ""
    ssh: str = ""
    data_directory: str = ""
    settings: dict[str, Any] = {}


class Inventory(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The hosts by the operator's names for them, and the settings of all."""

    domain: str
    hosts: Annotated[dict[NodeName, HostEntry], Meta(min_length=3, max_length=1000)]
    settings: dict[str, Any] = {}

    def service(self, name: str) -> ServiceSettings:
        """Return a host's settings, without its seeds. Raise ConfigError if they are invalid."""
        return load_settings(ServiceSettings, None, {}, self._values(name), f"hosts.{name}")

    def data_directory(self, name: str) -> str:
        """Return the directory that a host's service sees as `DIRECTORY`. Raise ConfigError if it is invalid."""
        host = self.hosts[name]
        given = host.data_directory or (self.settings | host.settings).get("data_directory", DIRECTORY)
        directory = str(given).rstrip("/")
        if not re.fullmatch(r"(/[\w+-][\w.+-]*)+", directory, re.ASCII) or directory.startswith(f"{DIRECTORY}/"):
            raise ConfigError(
                f"hosts.{name}: data_directory must be an absolute path of letters, digits and . _ + -, and not inside "
                f"{DIRECTORY}"
            )
        return directory

    def configurations(self) -> dict[str, str]:
        """Return the contents of each host's `CONFIGURATION`. All hosts are seeds, because any may be lost."""
        seeds = sorted(f"{each.fleet_host}:{each.fleet_port}" for each in map(self.service, self.hosts))
        heading = "# Written by `boreal fleet deploy`: change the inventory, not this file.\n"
        return {name: heading + _toml(self._values(name) | {"fleet_seeds": seeds}) for name in self.hosts}

    def _values(self, name: str) -> dict[str, Any]:
        host = self.hosts[name]
        derived = {
            "data_directory": DIRECTORY,
            "domain": self.domain,
            "region": host.region,
            "availability_zone": host.zone,
            "fleet_host": host.address,
            "fleet_seeds": [],
        }
        given = {key: value for key, value in (self.settings | host.settings).items() if key != "data_directory"}
        for key in derived.keys() & given:
            raise ConfigError(f"{key} is derived from the inventory and cannot be set")
        if "host_name" in given:
            raise ConfigError("host_name cannot be set, because each host has its name in the inventory")
        if "profile" in host.settings:
            raise ConfigError("profile must be the same on all hosts: move it to [settings]")
        return derived | dict.fromkeys(("pg_host", "api_host"), "::" if ":" in host.address else "0.0.0.0") | given


def read_inventory(file: Path) -> Inventory:
    """Read and check an inventory. Raise ConfigError."""
    try:
        if "cluster" in (content := tomllib.loads(file.read_text("utf-8"))):
            raise ConfigError("it describes a single cluster; move that into a fleet as in docs/reference/upgrades.md")
        inventory = msgspec.convert(content, Inventory)
        if len({host.address for host in inventory.hosts.values()}) < len(inventory.hosts):
            raise ConfigError("two hosts have the same address")
        for name in inventory.hosts:
            inventory.service(name).cluster_config()
            inventory.data_directory(name)
    except (OSError, ValueError, ConfigError) as error:
        raise ConfigError(f"inventory {file}: {error}") from error
    return inventory


def read_variables(file: Path) -> str | None:
    """Return the text of the service.env next to an inventory, or None if there is none. Raise ConfigError."""
    try:
        parse_variables(text := file.with_name(VARIABLES_NAME).read_text("utf-8"))
    except FileNotFoundError:
        return None
    except (OSError, ValueError) as error:
        raise ConfigError(f"{file.with_name(VARIABLES_NAME)}: {error}") from error
    return text


def state_directory(file: Path) -> Path:
    """Return the directory next to the inventory file that holds the operator's packages and the clients' files."""
    return file.with_suffix("") if file.suffix else file.with_name(f"{file.name}.d")


def _toml(values: dict[str, Any], prefix: str = "") -> str:
    """Encode settings with dotted keys. JSON's strings, numbers, booleans and lists are also valid TOML."""
    return "".join(
        _toml(value, f"{prefix}{key}.")
        if isinstance(value, dict)
        else f"{prefix}{key} = {msgspec.json.encode(value).decode()}\n"
        for key, value in values.items()
    )
