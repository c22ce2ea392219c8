"""Preflight checks: the requirements that a host must meet before installation, and warnings for the operator.

`deploy.hosts.probe` gathers the facts. Only `fetch_facts` contacts a host.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

import msgspec

from deploy.control.service.settings import ServiceSettings
from deploy.hosts.package import CURRENT, RELEASES, Package
from deploy.hosts.remote import UNIT, Remote
from deploy.server.keys.directory import ENABLE_HINT

MEMORY_BYTES_MIN = 1 << 30
DISK_BYTES_MIN = 2 << 30
SYNCHRONIZATION_MS_MAX = 20.0
CLOCK_SECONDS_MAX = 60.0
"""Members whose clocks differ by minutes cannot determine the outcome of each other's transactions."""
CLOCK_SECONDS_GOOD = 0.5


class Facts(msgspec.Struct, frozen=True):
    """Facts about a host, gathered by `deploy.hosts.probe.gather_facts`.

    Attributes:
        interpreters: Python versions in /usr/bin, such as 3.14.
        synchronization_ms: Median fsync latency for a small write.
        time: The host's clock, in seconds since the Unix epoch.
        is_active: Whether the service is running.
        release: Name of the active package, or "" if there is none.
        releases: Names of all installed packages.
        files: File contents by path, with "" for a missing file.
        taken: For each listen address, the error from binding it, or "" if it is free.
        can_encrypt: Whether the file system of the data directory supports fscrypt.
    """

    python: str
    interpreters: list[str]
    machine: str
    libc: str
    has_systemd: bool
    has_cpp_library: bool
    memory_bytes: int
    disk_free_bytes: int
    synchronization_ms: float
    time: float
    clock_is_synchronized: bool
    is_active: bool
    has_data: bool
    release: str
    releases: list[str]
    files: dict[str, str]
    taken: dict[str, str]
    has_ca_certificates: bool
    can_encrypt: bool


class Finding(msgspec.Struct, frozen=True):
    """A problem found on a host. If `stops` is set, it must be fixed before deploying; otherwise it is a warning."""

    text: str
    stops: bool = True


def fetch_facts(
    remote: Remote, directory: str, files: Sequence[str], listens: Sequence[tuple[str, int]]
) -> tuple[Facts, float]:
    """Return a host's facts, and by how many seconds its clock is ahead. Raise RemoteError."""
    order = {"unit": UNIT, "data_directory": directory, "files": files, "listens": listens}
    began = time.time()
    facts = msgspec.json.decode(remote.probe(order | {"current": CURRENT, "releases": RELEASES}), type=Facts)
    # The host read its clock at some point between `began` and now.
    return facts, min(0.0, facts.time - began) or max(0.0, facts.time - time.time())


def check_host(
    settings: ServiceSettings, facts: Facts, package: Package | None, clock_ahead_seconds: float
) -> list[Finding]:
    """Return the errors and warnings about a host's software, ports, memory, disk and clock.

    Args:
        package: The package to install, or None if the host keeps its release.
        clock_ahead_seconds: How far the host's clock is ahead of the operator's.
    """
    found, directory = _programs(facts, package) if package else [], settings.data_directory
    if (settings.kms_key or settings.kms_keys_allowed) and not facts.can_encrypt:
        found.append(Finding(f"the file system of {directory} cannot encrypt. {ENABLE_HINT}"))
    if "://" in settings.backup_target and not facts.has_ca_certificates:
        found.append(Finding("backups need CA certificates; on Debian and Ubuntu: apt-get install ca-certificates"))
    if facts.memory_bytes < MEMORY_BYTES_MIN:
        found.append(Finding(f"only {facts.memory_bytes >> 20} MB of memory, which is low", stops=False))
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
    if not package.has_python and package.python not in facts.interpreters:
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


def _version(text: str) -> tuple[int, ...]:
    return tuple(int(part) for part in text.split(".") if part.isdecimal())
