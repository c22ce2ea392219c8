"""Preflight checks: the requirements that a host must meet before installation, and warnings for the operator.

`deploy.hosts.probe` gathers the facts. Only `fetch_facts` contacts a host.
"""

from __future__ import annotations

import time
import tomllib
from collections.abc import Sequence
from typing import Literal

import msgspec

from deploy.config import KINDS, Config, NodeKind, NodeSettings
from deploy.hosts.inventory import CONFIGURATION
from deploy.hosts.package import CURRENT, RELEASES, Package
from deploy.hosts.remote import Remote
from deploy.keys.directory import ENABLE_HINT

MEMORY_BYTES_MIN = 1 << 30
DISK_BYTES_MIN = 2 << 30
SYNCHRONIZATION_MS_MAX = 20.0
CLOCK_SECONDS_MAX = 60.0
"""Members whose clocks differ by minutes cannot determine the outcome of each other's transactions."""
CLOCK_SECONDS_GOOD = 0.5
CONVERSIONS: tuple[tuple[NodeKind, NodeKind], ...] = (("full node", "member without tables"), ("follower", "gateway"))
"""The changes of roles that are possible on a host that keeps its data directory. Each drops the node's tables."""


class Facts(msgspec.Struct, frozen=True):
    """Facts about a host, gathered by `deploy.hosts.probe.gather_facts`.

    Attributes:
        interpreters: Python versions in /usr/bin, such as 3.11.
        synchronization_ms: Median fsync latency for a small write.
        time: The host's clock, in seconds since the Unix epoch.
        is_active: Whether Boreal is running or is waiting for socket activation.
        release: Name of the active package, or "" if there is none.
        releases: Names of all installed packages.
        files: File contents by path, with "" for a missing file.
        taken: For each listen address, the error from binding it, or "" if it is free.
        backup_is_active: Whether the backup unit is running and has caught up at least once.
        table_bytes: Size of the storage view of a member.
        encryption: Whether the data directory is `empty` or (partly) `plain`; is `encrypted` or also
            `locked`; or cannot be encrypted, because of its file system, as a mount point, or as it already is by
            `foreign` means.
        data_bytes: Disk space that the data directory uses.
    """

    python: str
    interpreters: list[str]
    machine: str
    libc: str
    is_root: bool
    has_systemd: bool
    has_cpp_library: bool
    memory_bytes: int
    disk_free_bytes: int
    synchronization_ms: float
    time: float
    clock_is_synchronized: bool
    is_active: bool
    has_data: bool
    home_of_user: str
    release: str
    releases: list[str]
    files: dict[str, str]
    taken: dict[str, str]
    backup_is_active: bool = False
    has_ca_certificates: bool = True
    table_bytes: int = 0
    encryption: Literal["empty", "plain", "encrypted", "locked", "unsupported", "mount point", "foreign"] = "empty"
    data_bytes: int = 0


class Finding(msgspec.Struct, frozen=True):
    """A problem found on a host. If `stops` is set, it must be fixed before deploying; otherwise it is a warning."""

    text: str
    stops: bool = True


def fetch_facts(
    remote: Remote, units: Sequence[str], directory: str, files: Sequence[str], listens: Sequence[tuple[str, int]]
) -> tuple[Facts, float]:
    """Return a host's facts, and by how many seconds its clock is ahead. Raise RemoteError."""
    order = {"units": units, "data_directory": directory, "files": files, "listens": listens}
    began = time.time()
    facts = msgspec.json.decode(remote.probe(order | {"current": CURRENT, "releases": RELEASES}), type=Facts)
    # The host read its clock at some point between `began` and now.
    return facts, min(0.0, facts.time - began) or max(0.0, facts.time - time.time())


def kind_in(configuration: str) -> NodeKind | None:
    """Return the kind of node that a configuration file of any release describes, or None if the text is empty."""
    settings = tomllib.loads(configuration)
    if any(each["name"] == settings.get("node_name") and each.get("witness") for each in settings.get("members", ())):
        return "witness"
    return KINDS.get(frozenset(settings.get("roles", Config().node.roles))) if settings else None


def generation_in(configuration: str) -> int:
    """Return the generation in a configuration file, or 0 if the text is empty or damaged."""
    try:
        return int(tomllib.loads(configuration).get("generation", 1)) if configuration else 0
    except tomllib.TOMLDecodeError:  # `check_host` reports it
        return 0


def other_generation(found: int, wanted: int) -> Finding:
    """Return the finding for a host whose node belongs to another generation than the inventory's."""
    if found < wanted:
        advice = "to add it, repeat the `boreal hosts restore` or `boreal hosts recover` that left it out"
    else:
        advice = "finish the `boreal hosts restore` or `boreal hosts recover`, or use the inventory that it wrote"
    return Finding(f"this host has a node of generation {found}, and the inventory has {wanted}; {advice}")


def check_host(config: Config, facts: Facts, package: Package | None, clock_ahead_seconds: float) -> list[Finding]:
    """Return the errors and warnings for a host.

    Args:
        node: Configuration of the node that is to run there.
        package: Package to install, or None if nothing is installed.
        clock_ahead_seconds: How far the host's clock is ahead of the operator's.
    """
    found = [*_names(config.node, facts), *_encryption(config, facts)]
    if facts.memory_bytes < MEMORY_BYTES_MIN and config.node.roles != ("journal",):
        found.append(
            Finding(f"only {facts.memory_bytes >> 20} MB of memory, which is low for a {config.node.kind}", stops=False)
        )
    return found + check_machine(facts, package, clock_ahead_seconds, config.node.data_directory)


def check_machine(facts: Facts, package: Package | None, clock_ahead_seconds: float, directory: str) -> list[Finding]:
    """Return the findings about a host's software, ports, clock and the disk of `directory`."""
    found = _programs(facts, package) if package else []
    found += [Finding(f"cannot listen on {address}: {reason}") for address, reason in facts.taken.items() if reason]
    if facts.disk_free_bytes < DISK_BYTES_MIN:
        text = f"only {facts.disk_free_bytes >> 20} MB are free in {directory}"
        found.append(Finding(text, stops=not facts.has_data))  # a node may need new settings to free space
    if facts.synchronization_ms > SYNCHRONIZATION_MS_MAX:
        found.append(
            Finding(
                f"fsync takes {facts.synchronization_ms:g} ms on this disk, and every COMMIT waits for it",
                stops=False,
            )
        )
    if abs(clock_ahead_seconds) > CLOCK_SECONDS_MAX:
        found.append(Finding(f"the clock is {clock_ahead_seconds:+.0f} s off this machine's; run chrony on both"))
    elif abs(clock_ahead_seconds) > CLOCK_SECONDS_GOOD or not facts.clock_is_synchronized:
        off = f" (it is {clock_ahead_seconds:+.1f} s off this machine's)" if clock_ahead_seconds else ""
        found.append(Finding(f"the clock is not synchronized{off}: run chrony", stops=False))
    return found


def _programs(facts: Facts, package: Package) -> list[Finding]:
    found = []
    if not facts.has_systemd:
        found.append(Finding("systemd is not running on this host"))
    if package.python not in facts.interpreters:
        has = ", ".join(facts.interpreters) or facts.python
        found.append(
            Finding(f"the package {package.name} is for Python {package.python} in /usr/bin, but this host has {has}")
        )
    if package.machine != facts.machine:
        found.append(Finding(f"the package {package.name} is for {package.machine}, not for {facts.machine}"))
    if _version(facts.libc) < _version(package.libc):
        found.append(
            Finding(
                f"the package {package.name} needs glibc {package.libc}, but this host has "
                f"{facts.libc or 'a different C library'}"
            )
        )
    if not facts.has_cpp_library:
        found.append(Finding("the C++ library is missing; on Debian and Ubuntu: apt-get install libstdc++6"))
    return found


def _encryption(config: Config, facts: Facts) -> list[Finding]:
    directory = config.node.data_directory
    # It would look like a host that has lost its data.
    if facts.encryption == "locked" and config.node.kind != "gateway":
        advice = f"enable its KMS key, and run `systemctl start boreal` or `boreal key unlock --data {directory}` there"
        return [Finding(f"{directory} is locked: {advice}")]
    if not config.encryption.kms_key:
        is_encrypted = facts.encryption in ("encrypted", "locked")
        return [Finding(f"{directory} is encrypted, so the node needs its kms_key")] if is_encrypted else []
    if facts.encryption == "plain" and facts.disk_free_bytes < facts.data_bytes + DISK_BYTES_MIN:
        return [Finding(f"encrypting {directory} needs room for a copy of its {facts.data_bytes >> 20} MB")]
    problem = {
        "unsupported": f"the file system of {directory} cannot encrypt. {ENABLE_HINT}",
        "mount point": f"{directory} is a mount point, which cannot be encrypted; mount the disk at its parent",
        "foreign": f"{directory} is already encrypted by other means; omit kms_key",
    }.get(facts.encryption)
    return [Finding(problem)] if problem else []


def _names(node: NodeSettings, facts: Facts) -> list[Finding]:
    """Check that the host's `boreal` user, data and configuration do not belong to something else."""
    if facts.home_of_user and facts.home_of_user != node.data_directory:
        return [Finding(f"a user named boreal already exists with a different home directory, {facts.home_of_user}")]
    present = facts.files.get(CONFIGURATION, "")
    if not present:
        return (
            [Finding(f"{node.data_directory} contains node data, but the host has no configuration file")]
            if facts.has_data
            else []
        )
    try:
        settings = tomllib.loads(present)
    except tomllib.TOMLDecodeError as error:
        return [Finding(f"{CONFIGURATION} cannot be read: {error}")]
    found = []
    for key, wanted in (("cluster", node.cluster), ("node_name", node.name), ("node_id", node.node_id)):
        if key in settings and settings[key] != wanted and (node.is_member or key != "node_id"):
            found.append(Finding(f"this host already has a node whose {key} is {settings[key]}, not {wanted}"))
    kind = kind_in(present)
    if not found and facts.has_data and kind != node.kind and (kind, node.kind) not in CONVERSIONS:
        found.append(Finding(f"a {kind} cannot become a {node.kind}; keep its roles, and add a new host instead"))
    return found


def _version(text: str) -> tuple[int, ...]:
    return tuple(int(part) for part in text.split(".") if part.isdecimal())
