"""Preflight checks: the requirements that a host must meet before installation, and warnings for the operator.

`deploy.hosts.probe` gathers the facts. Only `fetch_facts` contacts a host.
"""

from __future__ import annotations

import math
import statistics
import time
from collections.abc import Collection, Sequence

import msgspec

from deploy.control.service.settings import FLEET_KEY_NAME, ServiceSettings
from deploy.hosts.disks import DROP_IN_FILE, MOUNT_FILE, Disk, disk_problems
from deploy.hosts.inventory import DIRECTORY
from deploy.hosts.package import CURRENT, RELEASES, Package
from deploy.hosts.remote import UNIT, Remote
from deploy.hosts.trial import Finding
from deploy.server.keys.directory import ENABLE_HINT
from journal.trusted_time import TOLERANCE_US

MEMORY_BYTES_MIN = 1 << 30
DISK_BYTES_MIN = 2 << 30
SYNCHRONIZATION_MS_MAX = 20.0
CLOCK_SECONDS_MAX = 60.0
"""Members whose clocks differ by minutes cannot determine the outcome of each other's transactions."""
CLOCK_SECONDS_GOOD = 0.5
CLOCK_READINGS = 2


class Facts(msgspec.Struct, frozen=True):
    """Facts about a host, gathered by `deploy.hosts.probe.gather_facts`.

    Attributes:
        interpreters: Python versions in /usr/bin, such as 3.14.
        synchronization_ms: Median fsync latency for a small write.
        is_active: Whether the service is running.
        release: Name of the active package, or "" if there is none.
        releases: Names of all installed packages.
        files: File contents by path, with "" for a missing file.
        taken: For each listen address, the error from binding it, or "" if it is free.
        can_encrypt: Whether the file system of the data directory supports fscrypt.
        releases_error: Why no release can be installed or run in `RELEASES`, or "".
        clock_ahead_seconds: The least and the most by which the host's clock is ahead of the operator's.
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
    clock_is_synchronized: bool
    is_active: bool
    has_data: bool
    release: str
    releases: list[str]
    files: dict[str, str]
    taken: dict[str, str]
    has_ca_certificates: bool
    can_encrypt: bool
    disk: Disk
    releases_free_bytes: int
    releases_error: str
    clock_ahead_seconds: tuple[float, float] = (0.0, 0.0)


def fetch_facts(
    remote: Remote, directory: str, files: Sequence[str], listens: Sequence[tuple[str, int]]
) -> tuple[Facts, float]:
    """Return a host's facts, and by how many seconds its clock is at least ahead or behind. Raise RemoteError.

    Args:
        directory: The host's `data_directory`, where those of the `files` that are in `DIRECTORY` are read.
    """
    order = {"unit": UNIT, "data_directory": directory, "files": files, "listens": listens}
    order |= {"current": CURRENT, "releases": RELEASES, "service_directory": DIRECTORY}
    order |= {"mount_file": MOUNT_FILE, "key_name": FLEET_KEY_NAME}
    facts = msgspec.json.decode(remote.probe(order), type=Facts)

    # The host reads its clock at some point between the request and the reply.
    least, most = -math.inf, math.inf
    for _ in range(CLOCK_READINGS):
        began, reading = time.time(), float(remote.run("date +%s.%N"))
        least, most = max(least, reading - time.time()), min(most, reading - began)
    return msgspec.structs.replace(facts, clock_ahead_seconds=(least, most)), min(0.0, most) or max(0.0, least)


def check_clock(own: Facts, hosts: Collection[Facts]) -> list[Finding]:
    """Return an error if a clock certainly disagrees with half of all `hosts`. No rollout finishes with such a one."""
    least, most = own.clock_ahead_seconds
    gaps = [max(least - each.clock_ahead_seconds[1], each.clock_ahead_seconds[0] - most) for each in hosts]
    if (gap := statistics.median_high(gaps)) <= TOLERANCE_US / 1e6:
        return []
    return [Finding(f"the clock is {gap:.1f} s off those of the other hosts; run chrony on all")]


def check_host(
    settings: ServiceSettings,
    facts: Facts,
    package: Package | None,
    clock_ahead_seconds: float,
    directory: str = DIRECTORY,
) -> list[Finding]:
    """Return the errors and warnings about a host's software, ports, memory, disk and clock.

    Args:
        package: The package to install, or None if the host keeps its release.
        clock_ahead_seconds: How far the host's clock is ahead of the operator's.
        directory: The host's `data_directory`.
    """
    found = _programs(facts, package) if package else []
    found += map(Finding, disk_problems(directory, facts.disk, facts.files.get(DROP_IN_FILE, "")))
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

    if package.name not in facts.releases:
        if facts.releases_error:
            found.append(Finding(f"cannot install the package in {RELEASES}: {facts.releases_error}"))
        elif facts.releases_free_bytes < package.unpacked_bytes:
            sizes = f"{package.unpacked_bytes >> 20} MB, but only {facts.releases_free_bytes >> 20} MB are free"
            found.append(Finding(f"the package needs {sizes} in {RELEASES}"))
    return found


def _version(text: str) -> tuple[int, ...]:
    return tuple(int(part) for part in text.split(".") if part.isdecimal())
