"""A whole fleet on one machine (`boreal serve --regions`), for development and tests.

The command's own process is the launcher. It imports all code and then forks each host, so that they share its memory
and any of them can be killed. The first host has the given directory and ports, so `dsql.env` works as for one
host. The others have their directories under `hosts/`. All hosts keep their ports, because URLs name them.
"""

from __future__ import annotations

import asyncio
import contextlib
import multiprocessing
import os
import random
import signal
import socket
import sys
import time
from collections.abc import Callable, Collection, Sequence
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from deploy.control.fleet.admission import join
from deploy.control.fleet.commands import TOKEN, OnBehalf, ask
from deploy.control.fleet.first_host import is_alone
from deploy.control.fleet.identity import HOST_FILE_NAME, found, read_host
from deploy.control.fleet.server import prepare_directory, run_service
from deploy.control.fleet.state import MEMBERS, Admission, Host
from deploy.control.fleet.trust import Admissions
from deploy.control.service.fork_server import preload
from deploy.control.service.local_hosts import FAULTS_NAME, is_serving
from deploy.control.service.settings import ADDRESSES_NAME, FLEET_KEY_NAME, ServiceSettings
from deploy.server import host_faults
from deploy.server.config import ConfigError
from deploy.server.data_directory import LAUNCHER_NAME, holder, lock, wait_until_free
from deploy.server.sandbox.durations import parse_wan
from deploy.server.sandbox.faults import (
    ClusterError,
    FaultSettings,
    Wan,
    change_faults,
    delay_between,
    read_faults,
    write_delays,
    write_faults,
)
from deploy.server.sandbox.link_faults import LinkFault
from journal.durable_files import replace_file
from journal.errors import BorealError
from journal.system.linux import exit_with_parent

ADDRESS = "127.0.0.1"
_PORTS = range(27_000, 32_000)
"""A host keeps its ports, so they must lie below those that the kernel gives to outgoing connections."""
POLL_SECONDS = 0.1
WAIT_SECONDS_MAX = 120.0
_LAYOUT = Path(LAUNCHER_NAME, "hosts.json")
_REVIVE_NAME = "revive"
"""A file with this name in a host's directory asks the launcher to start that host."""


class Ends(NamedTuple):
    """The hosts at the two ends of some links, by index. A fault affects the direction from `sources` to `targets`."""

    sources: Collection[int]
    targets: Collection[int]


class FleetFaults:
    """Writes the `faults_file` of each host on this machine. Hosts are given by index.

    A fault applies to the host's own connections, to the clients that it proxies, and to all its nodes.
    """

    def __init__(self, hosts: Sequence[ServiceSettings]) -> None:
        regions = list(dict.fromkeys(host.region for host in hosts))
        self._regions = [regions.index(host.region) for host in hosts]
        self._files = [Path(host.faults_file) for host in hosts]
        self._ports = {str(number): host.fleet_port for number, host in enumerate(hosts)}

    def reset(self) -> None:
        """Create the files, without faults or delays."""
        for file in self._files:
            write_faults(file, FaultSettings(added_ports=self._ports))

    def set_wan(self, wan: Wan) -> None:
        """Set the delays between the regions, which are numbered in the order of their first hosts."""
        for file, own in zip(self._files, self._regions, strict=True):
            write_delays(file, {str(host): delay_between(wan, own, each) for host, each in enumerate(self._regions)})

    def cut(self, sources: Collection[int], targets: Collection[int | str]) -> None:
        """Stall the connections that `sources` open to `targets`, which are hosts or `host_faults.SERVICES`.

        Between hosts, those connections carry Raft's messages in that direction.
        """
        for file in (self._files[each] for each in sources):
            change_faults(file, cut=tuple(sorted({*read_faults(file).cut, *map(str, targets)})))

    def partition(self, hosts: Collection[int], *, outbound: bool = True, inbound: bool = True) -> None:
        """Cut the connections from these hosts to all others, and those from all others to them."""
        others = set(range(len(self._files))).difference(hosts)
        if outbound:
            self.cut(hosts, others)
        if inbound:
            self.cut(others, hosts)

    def flap(self, sources: Collection[int], targets: Collection[int], fault: LinkFault) -> None:
        """Do what `cut` does, but only while a flapping fault is down."""
        self._add(sources, replace(fault, outward=tuple(map(str, targets))))

    def degrade(self, sources: Collection[int], targets: Collection[int], fault: LinkFault) -> None:
        """Apply a fault to the data from `sources` to `targets`, whichever of them has opened the connection."""
        self._add(sources, replace(fault, outward=tuple(map(str, targets))))
        self._add(targets, replace(fault, inward=tuple(map(str, sources))))

    def _add(self, hosts: Collection[int], fault: LinkFault) -> None:
        for file in (self._files[each] for each in hosts):
            change_faults(file, link_faults=(*read_faults(file).link_faults, fault))

    def set_frozen(self, host: int, *, is_frozen: bool) -> None:
        """Stop or resume a host's service and nodes."""
        if read_faults(self._files[host]).is_frozen != is_frozen:
            change_faults(self._files[host], is_frozen=is_frozen)

    def skew(self, host: int, skew_us: int) -> None:
        """Step the wall clock of a host's nodes to this far ahead of the machine's. The service keeps the true time."""
        change_faults(self._files[host], skew_us=skew_us)

    def slow_disk(self, host: int, delay_ms: float) -> None:
        """Add `delay_ms` to every fsync of the journals on a host."""
        change_faults(self._files[host], disk_delay_ms=delay_ms)

    def fill_disk(self, host: int) -> None:
        """Make a host's service and nodes find no free space, and keep its journals from growing."""
        change_faults(self._files[host], disk_full=True)

    def heal(self) -> None:
        """Clear all faults. The delays of `set_wan` remain."""
        for file in self._files:
            change_faults(file, cut=(), link_faults=(), is_frozen=False, skew_us=0, disk_delay_ms=0.0, disk_full=False)


class LocalFleet:
    """Injects faults into the local fleet that runs in a directory. A name is that of a region or a zone.

    The constructor and the methods raise ClusterError.
    """

    def __init__(self, directory: Path) -> None:
        if holder(directory / LAUNCHER_NAME) is None:
            raise ClusterError(f"no local fleet is running in {directory}; `boreal serve --regions` starts one")
        self._hosts = _read_layout(directory)
        self._faults = FleetFaults(self._hosts)

    def resolve(self, names: Sequence[str]) -> tuple[str, ...]:
        """Check the names, and return them."""
        self._named(names)
        return tuple(names)

    def stopped(self) -> tuple[str, ...]:
        """Return the zones whose hosts are not running."""
        return tuple(host.availability_zone for host in self._hosts if holder(host.directory) is None)

    def kill(self, name: str) -> None:
        """Kill hosts and their nodes with SIGKILL."""
        running = {host.directory: pid for host in self._named([name]).values() if (pid := holder(host.directory))}
        if not running:
            raise ClusterError(f"{name} is not running; `boreal sandbox revive {name}` starts it")
        for pid in running.values():
            os.kill(pid, signal.SIGKILL)
        if not all(wait_until_free(each, WAIT_SECONDS_MAX) for each in running):
            raise ClusterError(f"{name} has not exited; check the disk and the kernel log (dmesg)")

    def start(self, name: str) -> None:
        """Ask the launcher to start those of the hosts that are not running."""
        for number, host in self._named([name]).items():
            if holder(host.directory) is None:
                self._faults.set_frozen(number, is_frozen=False)
                (host.directory / _REVIVE_NAME).touch()

    def wait_until_ready(self, names: Sequence[str]) -> None:
        """Wait until the hosts take clients."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while not all(is_serving(host.directory) for host in self._named(names).values()):
            if time.monotonic() > deadline:
                raise ClusterError(f"{', '.join(names)} did not start; the output of `boreal serve` has the reason")
            time.sleep(POLL_SECONDS)

    def links(self, names: Sequence[str], others: Sequence[str], *, outward: bool, inward: bool) -> list[Ends]:
        """Return the chosen directions of the links between these hosts and `others`, or without those all the rest."""
        near = set(self._named(names))
        far = set(self._named(others) if others else range(len(self._hosts))) - near
        if not far:
            raise ClusterError(f"no host is left at the other end of the links of {', '.join(names)}; name fewer")
        return [Ends(near, far)] * outward + [Ends(far, near)] * inward

    def partition(self, links: Sequence[Ends], flap_seconds: float) -> None:
        """Cut links. Unless `flap_seconds` is 0, keep restoring and cutting them for that long."""
        flapping = LinkFault(began_at=time.time(), flap_seconds=flap_seconds)
        for each in links:
            if flap_seconds:
                self._faults.flap(*each, flapping)
            else:
                self._faults.cut(*each)

    def cut_off_services(self, names: Sequence[str], services: Sequence[str]) -> None:
        """Make some of `host_faults.SERVICES` unreachable from the hosts."""
        self._faults.cut(self._named(names), services)

    def degrade(
        self, links: Sequence[Ends], round_trips_ms: Sequence[float], loss: float, bytes_per_second: int
    ) -> None:
        """Add a `LinkFault` to the directions of `links`, which share the delay of each step."""
        delays_ms = tuple(each / len(links) for each in round_trips_ms)
        fault = LinkFault(began_at=time.time(), delays_ms=delays_ms, loss=loss, bytes_per_second=bytes_per_second)
        for each in links:
            self._faults.degrade(*each, fault)

    def freeze(self, name: str) -> None:
        """Stop the hosts' services and nodes, and leave their sockets open."""
        for number in self._named([name]):
            self._faults.set_frozen(number, is_frozen=True)

    def skew(self, name: str, skew_us: int) -> None:
        """Step the wall clocks of the hosts' nodes."""
        for number in self._named([name]):
            self._faults.skew(number, skew_us)

    def slow_disk(self, name: str, delay_ms: float) -> None:
        """Add `delay_ms` to every fsync of the hosts' journals."""
        for number in self._named([name]):
            self._faults.slow_disk(number, delay_ms)

    def fill_disk(self, name: str) -> None:
        """Leave the hosts no free disk space."""
        for number in self._named([name]):
            self._faults.fill_disk(number)

    def heal(self) -> None:
        """Clear all faults, except that killed hosts stay down."""
        self._faults.heal()

    def _named(self, names: Sequence[str]) -> dict[int, ServiceSettings]:
        known = [{host.region, host.availability_zone} for host in self._hosts]
        for name in set(names).difference(*known):
            regions, zone = dict.fromkeys(host.region for host in self._hosts), self._hosts[0].availability_zone
            choices = f"one of {', '.join(regions)}, or a zone such as {zone}"
            raise ClusterError(f"there is no region or zone {name}; name {choices}")
        return {number: host for number, host in enumerate(self._hosts) if known[number].intersection(names)}


def run_local_fleet(
    settings: ServiceSettings,
    regions: Sequence[str],
    zone_count: int,
    wan: str | None,
    announce: Callable[[str], None],
    report: Callable[[Exception], None],
    *,
    shows_secret: bool,
) -> None:
    """Run one host for each zone of each region, like `run_service`. A host that fails passes its error to `report`.

    Raise ConfigError for too few hosts, and ClusterError if `wan` is invalid or a host cannot start.
    """
    if len(regions) * zone_count < MEMBERS:
        raise ConfigError(f"a fleet needs at least {MEMBERS} hosts: name more --regions or --zones")
    delays = parse_wan(wan, len(regions)) if wan else {}
    prepare_directory(settings)
    (settings.directory / LAUNCHER_NAME).mkdir(exist_ok=True)
    with contextlib.ExitStack() as held:
        with lock(settings.directory):
            held.enter_context(lock(settings.directory / LAUNCHER_NAME))
            first, *others = hosts = _layout(settings, regions, zone_count)
            for extra in {*(first.directory / "hosts").glob("*")} - {host.directory for host in others}:
                raise ConfigError(
                    f"this fleet also has the host {extra.name}: start it with its earlier --regions and --zones"
                )
            if not (first.directory / "hosts").exists():
                asyncio.run(found(first))
            for each in others:
                prepare_directory(each)
                if first.restore_key_file.exists():
                    replace_file(each.restore_key_file, first.restore_key_file.read_bytes())
            replace_file(first.directory / _LAYOUT, msgspec.json.encode([_place(host) for host in hosts]))
            faults = FleetFaults(hosts)
            faults.reset()
            faults.set_wan(delays)
        preload()
        _launch(hosts, announce, report, shows_secret=shows_secret)


def needs_token(host: ServiceSettings, directories: Sequence[Path]) -> bool:
    """Check whether a stopped host is new, alone, or has been removed according to the hosts in these directories."""
    if not (host.fleet_key_file.exists() and (host.directory / HOST_FILE_NAME).exists()) or is_alone(host):
        return True
    newest = max(map(Admissions.read, directories), key=lambda each: each.version)
    return bool(newest.by_name.get(read_host(host.directory).name, Admission()).removed_under)


def enroll(host: ServiceSettings, directories: Sequence[Path]) -> None:
    """Join a stopped host with a token from a host in one of these directories. Raise ClusterError."""
    deadline, reason = time.monotonic() + WAIT_SECONDS_MAX, "no other host is running"
    while time.monotonic() < deadline:
        for directory in [each for each in directories if each != host.directory and (each / FLEET_KEY_NAME).exists()]:
            try:
                return asyncio.run(join(host, ask(directory, TOKEN, OnBehalf())))
            except (BorealError, OSError) as error:
                reason = str(error)
        time.sleep(POLL_SECONDS)
    raise ClusterError(f"the host in {host.directory} could not join: {reason}")


def _launch(
    hosts: Sequence[ServiceSettings],
    announce: Callable[[str], None],
    report: Callable[[Exception], None],
    *,
    shows_secret: bool,
) -> None:
    """Run the hosts until SIGTERM or SIGINT, pass SIGHUP on to them, and restart them on request."""
    launcher, context = os.getpid(), multiprocessing.get_context("fork")
    messages, sender = context.Pipe(duplex=False)
    signals = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP}

    def run(host: ServiceSettings, announces: bool) -> None:
        exit_with_parent(launcher)
        os.setsid()  # Ctrl-C is for the launcher
        os.environ[host_faults.VARIABLE] = os.path.abspath(host.faults_file)
        for each in signals:
            signal.signal(each, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, signals)
        try:
            directories = [each.directory for each in hosts]
            if not (is_ready and host.fleet_key_file.exists()) and needs_token(host, directories):
                enroll(host, directories)
            send = sender.send if announces else lambda _: None
            host_count = len(hosts) if announces else 0
            if run_service(host, send, shows_secret=shows_secret, host_count=host_count, is_preloaded=True):
                (host.directory / _REVIVE_NAME).touch()
        except (BorealError, OSError) as error:
            report(error)
            sys.exit(1)

    def start(host: ServiceSettings, *, announces: bool = False) -> BaseProcess:
        for name in (ADDRESSES_NAME, _REVIVE_NAME):
            (host.directory / name).unlink(missing_ok=True)
        child = context.Process(target=run, args=(host, announces))
        signal.pthread_sigmask(signal.SIG_BLOCK, signals)  # the child would lose one while it has these handlers
        child.start()
        signal.pthread_sigmask(signal.SIG_UNBLOCK, signals)
        return child

    received: list[int] = []
    for each in signals:
        signal.signal(each, lambda number, _: received.append(number))
    is_ready = False
    children = [start(host, announces=host is hosts[0]) for host in hosts]
    try:
        while (latest := received.pop() if received else None) in (None, signal.SIGHUP):
            for number, (host, child) in enumerate(zip(hosts, children, strict=True)):
                if child.is_alive():
                    if latest and child.pid and is_serving(host.directory):
                        os.kill(child.pid, signal.SIGHUP)
                elif not is_ready:
                    raise ClusterError(f"host {host.availability_zone} could not start; its error is above")
                elif (host.directory / _REVIVE_NAME).exists():
                    children[number] = start(host)
            if messages.poll() and all(is_serving(host.directory) for host in hosts):
                is_ready = True
                announce(f"{messages.recv()}\n{_summary(hosts)}")
            time.sleep(POLL_SECONDS)
    finally:
        for child in children:
            child.terminate()
        for number in range(len(hosts)):
            FleetFaults(hosts).set_frozen(number, is_frozen=False)  # A frozen host handles no signal.
        for child in children:
            child.join(WAIT_SECONDS_MAX if is_ready else 0)  # a node that is starting would wait for its peers
            child.kill()


def _summary(hosts: Sequence[ServiceSettings]) -> str:
    ports = {host.region: host.api_port for host in hosts if host.availability_zone == f"{host.region}a"}
    consoles = "".join(f"  {region}: API and console on port {port}\n" for region, port in ports.items())
    return (
        f"\nA fleet of {len(hosts)} hosts is running; `boreal status` lists them.\n{consoles}"
        f"`boreal sandbox kill {hosts[0].region}` simulates the loss of a region, and `boreal sandbox revive` ends it."
    )


def _free_ports(count: int) -> list[int]:
    """Return different ports that are free now, and that a restarted host is likely to find free."""
    found: list[int] = []
    for port in random.SystemRandom().sample(_PORTS, len(_PORTS)):
        with contextlib.suppress(OSError), socket.create_server((ADDRESS, port)):
            found.append(port)
        if len(found) == count:
            return found
    raise ConfigError(f"too few ports from {_PORTS.start} to {_PORTS.stop} are free")


def _layout(settings: ServiceSettings, regions: Sequence[str], zone_count: int) -> list[ServiceSettings]:
    """Return the settings of one local host for each zone of each region. The first uses `settings.directory`."""
    hosts: list[ServiceSettings] = []
    zones = [(region, region + letter) for region in regions for letter in "abcdef"[:zone_count]]

    # A host keeps the ports of an earlier run, so those are not given to another, although they are free now.
    earlier = {host.availability_zone: host for host in _read_layout(settings.directory)}
    taken = {port for host in (settings, *earlier.values()) for port in (host.pg_port, host.api_port, host.fleet_port)}
    free = list(set(_free_ports(3 * len(zones) + len(taken))) - taken)

    for region, zone in zones:
        host = replace(settings, region=region, availability_zone=zone, host_name=zone, fleet_host=ADDRESS)
        directory = settings.directory / "hosts" / zone if hosts else settings.directory
        if hosts:
            # The other hosts join the first, which alone has the configured ports and logs routine events.
            host = replace(host, fleet_seeds=(f"{ADDRESS}:{hosts[0].fleet_port}",), pg_port=0, api_port=0)
            host = replace(host, log_level="warning" if host.log_level == "info" else host.log_level)
        kept = earlier.get(zone, host)
        has_port = (directory / HOST_FILE_NAME).exists() and (bool(hosts) or not is_alone(settings))
        host = replace(
            host,
            data_directory=str(directory),
            faults_file=str(directory / FAULTS_NAME),
            pg_port=host.pg_port or (kept.pg_port if kept.pg_port in _PORTS else free.pop()),
            api_port=host.api_port or (kept.api_port if kept.api_port in _PORTS else free.pop()),
            fleet_port=read_host(directory).port if has_port else free.pop(),
        )
        hosts.append(host)
    return hosts


def restore_layout(settings: ServiceSettings, lost: Sequence[Host]) -> tuple[ServiceSettings, str]:
    """Keep the PostgreSQL ports of a lost local fleet. Return its first host, and the options of `boreal serve`.

    Raise ConfigError if the hosts were not those of a local fleet.
    """
    if any((host.address, host.zone[:-1]) != (ADDRESS, host.region) for host in lost):
        raise ConfigError("fleet_host is not set: name a file with --config that sets it to this host's address")
    lost = sorted(lost, key=lambda host: (host.pg_port in _PORTS, host.zone))
    regions = list(dict.fromkeys(host.region for host in lost))
    zone_count = len({host.zone[-1] for host in lost})
    (settings.directory / LAUNCHER_NAME).mkdir(exist_ok=True)
    places = [{"availability_zone": host.zone, "pg_port": host.pg_port} for host in lost]
    replace_file(settings.directory / _LAYOUT, msgspec.json.encode(places))
    options = f"--regions {','.join(regions)} --zones {zone_count} --pg-port {lost[0].pg_port}"
    return _layout(settings, regions, zone_count)[0], options


def _place(host: ServiceSettings) -> dict[str, object]:
    names = "region", "availability_zone", "data_directory", "faults_file", "pg_port", "api_port", "fleet_port"
    return {name: getattr(host, name) for name in names}


def _read_layout(directory: Path) -> list[ServiceSettings]:
    """Return the hosts of the latest start, with only the settings of `_place`."""
    file = directory / _LAYOUT
    return msgspec.json.decode(file.read_bytes(), type=list[ServiceSettings]) if file.exists() else []
