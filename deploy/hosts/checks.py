"""What has to be so on a host before anything is installed there, and what a person should know.

The facts come from `deploy.hosts.probe`; here they are judged, without asking anybody.
"""

from __future__ import annotations

import tomllib

import msgspec

from deploy.config import Config
from deploy.hosts.inventory import CONFIGURATION
from deploy.hosts.package import Package

MEMORY_BYTES_MIN = 1 << 30
DISK_BYTES_MIN = 2 << 30
SYNCHRONIZATION_MS_MAX = 20.0
CLOCK_SECONDS_MAX = 60.0
"""Members whose clocks differ by minutes cannot say what became of each other's transactions."""
CLOCK_SECONDS_GOOD = 0.5


class Facts(msgspec.Struct, frozen=True):
    """A host, as it describes itself; see `deploy.hosts.probe.look`.

    Attributes:
        interpreters: the versions of Python in /usr/bin, such as 3.11.
        synchronization_ms: how long its disk takes to keep a few bytes.
        time: of its clock.
        is_active: Boreal runs, or starts with its first client.
        release: the package that it runs, or would run; "": none.
        releases: all packages that are there.
        files: texts by path, "" for what is not there.
        taken: why the node could not listen, by address.
        backup_is_active: the backup unit runs, and has caught up once.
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


class Finding(msgspec.Struct, frozen=True):
    """One sentence about a host. What `stops` has to be mended first."""

    text: str
    stops: bool = True


def judge(node: Config, facts: Facts, package: Package | None, clock_ahead_seconds: float) -> list[Finding]:
    """What is wrong with a host.

    Args:
        node: what is to run there.
        package: what is to be installed; None: nothing is.
        clock_ahead_seconds: of the host's clock before the operator's.
    """
    found = [*(_programs(facts, package) if package else ()), *_names(node, facts)]
    found += [Finding(f"nobody can listen on {address}: {reason}") for address, reason in facts.taken.items() if reason]
    if facts.disk_free_bytes < DISK_BYTES_MIN:
        found.append(Finding(f"only {facts.disk_free_bytes >> 20} MB are free in {node.data_directory}"))
    if facts.memory_bytes < MEMORY_BYTES_MIN and not node.is_witness:
        found.append(Finding(f"{facts.memory_bytes >> 20} MB of memory are little for a node with data", stops=False))
    if facts.synchronization_ms > SYNCHRONIZATION_MS_MAX:
        found.append(
            Finding(
                f"the disk takes {facts.synchronization_ms:g} ms for a write, and every COMMIT waits for it",
                stops=False,
            )
        )
    if abs(clock_ahead_seconds) > CLOCK_SECONDS_MAX:
        found.append(Finding(f"the clock is {clock_ahead_seconds:+.0f} s off this machine's; run chrony on both"))
    elif abs(clock_ahead_seconds) > CLOCK_SECONDS_GOOD or not facts.clock_is_synchronized:
        off = f" (it is {clock_ahead_seconds:+.1f} s off this machine's)" if clock_ahead_seconds else ""
        found.append(Finding(f"nothing sets the clock{off}: run chrony", stops=False))
    return found


def _programs(facts: Facts, package: Package) -> list[Finding]:
    found = []
    if not facts.has_systemd:
        found.append(Finding("systemd does not run here"))
    if package.python not in facts.interpreters:
        has = ", ".join(facts.interpreters) or facts.python
        found.append(
            Finding(f"the package {package.name} is for Python {package.python} in /usr/bin, and here is {has}")
        )
    if package.machine != facts.machine:
        found.append(Finding(f"the package {package.name} is for {package.machine}, not for {facts.machine}"))
    if _version(facts.libc) < _version(package.libc):
        found.append(
            Finding(f"the package {package.name} needs glibc {package.libc}, and here is {facts.libc or 'another'}")
        )
    if not facts.has_cpp_library:
        found.append(Finding("the C++ library is missing; on Debian and Ubuntu: apt-get install libstdc++6"))
    return found


def _names(node: Config, facts: Facts) -> list[Finding]:
    """Whether somebody else has what this node is to be."""
    if facts.home_of_user and facts.home_of_user != node.data_directory:
        return [Finding(f"there is another user boreal, whose home is {facts.home_of_user}")]
    present = facts.files.get(CONFIGURATION, "")
    if not present:
        return [Finding(f"{node.data_directory} has data of a node without a configuration")] if facts.has_data else []
    try:
        settings = tomllib.loads(present)
    except tomllib.TOMLDecodeError as error:
        return [Finding(f"{CONFIGURATION} cannot be read: {error}")]
    found = []
    for key, wanted in (("cluster", node.cluster), ("node_name", node.name), ("node_id", node.node_id)):
        if key in settings and settings[key] != wanted:
            found.append(Finding(f"a node runs here whose {key} is {settings[key]}, not {wanted}"))
    return found


def _version(text: str) -> tuple[int, ...]:
    return tuple(int(part) for part in text.split(".") if part.isdecimal())
