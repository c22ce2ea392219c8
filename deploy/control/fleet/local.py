"""A whole fleet on one machine (`boreal serve --regions`), for development and tests.

The first host runs in this process, in the given directory and on the given ports, so commands and `dsql.env` work as
for a plain service. The others are child processes with their directories under `hosts/`.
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
from collections.abc import Callable, Collection, Sequence
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from deploy.control.fleet.host import FleetHost
from deploy.control.fleet.identity import HOST_FILE_NAME, found, read_host
from deploy.control.fleet.registry import MEMBERS
from deploy.control.service.server import prepare_directory, run_service
from deploy.control.service.settings import ServiceSettings
from deploy.server.config import ConfigError
from deploy.server.data_directory import lock
from deploy.server.sandbox.faults import (
    FaultSettings,
    Wan,
    change_faults,
    delay_between,
    read_faults,
    write_delays,
    write_faults,
)
from deploy.server.sandbox.local_cluster import parse_wan
from journal.durable_files import replace_file
from journal.errors import BorealError
from journal.system.linux import exit_with_parent

ADDRESS = "127.0.0.1"
_PORTS = range(27_000, 32_000)
"""A host keeps its fleet port, so that must lie below those that the kernel gives to outgoing connections."""


class FleetFaults:
    """Writes the `faults_file` of each host on this machine, at first without faults. Hosts are given by index.

    A fault applies to the host's own connections, to the clients that it relays, and to all its nodes.
    """

    def __init__(self, hosts: Sequence[ServiceSettings]) -> None:
        regions = list(dict.fromkeys(host.region for host in hosts))
        self._regions = [regions.index(host.region) for host in hosts]
        self._files = [Path(host.faults_file) for host in hosts]
        ports = {str(number): host.fleet_port for number, host in enumerate(hosts)}
        for file in self._files:
            write_faults(file, FaultSettings(added_ports=ports))

    def set_wan(self, wan: Wan) -> None:
        """Set the delays between the regions, which are numbered in the order of their first hosts."""
        for file, own in zip(self._files, self._regions, strict=True):
            write_delays(file, {str(host): delay_between(wan, own, each) for host, each in enumerate(self._regions)})

    def cut(self, sources: Collection[int], targets: Collection[int]) -> None:
        """Stall the connections that `sources` open to `targets`, which carry Raft's messages in that direction."""
        for file in (self._files[each] for each in sources):
            change_faults(file, cut=tuple(sorted({*read_faults(file).cut, *map(str, targets)})))

    def partition(self, hosts: Collection[int], *, outbound: bool = True, inbound: bool = True) -> None:
        """Cut the connections from these hosts to all others, and those from all others to them."""
        others = set(range(len(self._files))).difference(hosts)
        if outbound:
            self.cut(hosts, others)
        if inbound:
            self.cut(others, hosts)

    def skew(self, host: int, skew_us: int) -> None:
        """Step the wall clock of a host's nodes to this far ahead of the machine's. The service keeps the true time."""
        change_faults(self._files[host], skew_us=skew_us)

    def heal(self) -> None:
        """Clear all partitions and clock skew. Delays remain."""
        for file in self._files:
            change_faults(file, cut=(), skew_us=0)


def run_local_fleet(
    settings: ServiceSettings,
    regions: Sequence[str],
    zone_count: int,
    wan: str | None,
    announce: Callable[[str], None],
    *,
    shows_secret: bool,
) -> None:
    """Run one host for each zone of each region, like `run_service`.

    Raise ConfigError for too few hosts, and ClusterError if `wan` is not valid for `parse_wan`.
    """
    if len(regions) * zone_count < MEMBERS:
        raise ConfigError(f"a fleet needs at least {MEMBERS} hosts: name more --regions or --zones")
    delays = parse_wan(wan, len(regions)) if wan else {}
    prepare_directory(settings)
    with lock(settings.directory):
        hosts = _layout(settings, regions, zone_count)
        if delays:
            hosts = [replace(host, faults_file=str(host.directory / "faults.json")) for host in hosts]
        first, *others = hosts
        for extra in {*(first.directory / "hosts").glob("*")} - {host.directory for host in others}:
            raise ConfigError(
                f"this fleet also has the host {extra.name}: start it with its earlier --regions and --zones"
            )
        if not (first.directory / "hosts").exists():
            asyncio.run(found(first))
        for each in others:
            prepare_directory(each)
            replace_file(each.fleet_key_file, first.fleet_key_file.read_bytes())
        if delays:
            FleetFaults(hosts).set_wan(delays)
    children = [
        multiprocessing.get_context("fork").Process(target=_run_host, args=(each, os.getpid())) for each in others
    ]
    for child in children:
        child.start()
    summary = f"A fleet of {len(hosts)} hosts runs in {', '.join(regions)}; `boreal fleet status` lists them."
    try:
        run_service(
            first,
            lambda message: announce(f"{message}\n{summary}"),
            shows_secret=shows_secret,
            fleet_of=partial(FleetHost, host_count=len(hosts)),
        )
    finally:
        for child in children:
            child.terminate()
        for child in children:
            child.join()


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
    hosts: list[ServiceSettings] = []
    zones = [(region, region + letter) for region in regions for letter in "abcdef"[:zone_count]]
    for (region, zone), port in zip(zones, _free_ports(len(zones)), strict=True):
        host = replace(settings, region=region, availability_zone=zone, fleet_host=ADDRESS, fleet_port=port)
        if hosts:
            seed, directory = f"{ADDRESS}:{hosts[0].fleet_port}", str(settings.directory / "hosts" / zone)
            host = replace(host, data_directory=directory, fleet_seeds=(seed,), pg_port=0, api_port=0)
            host = replace(host, log_level="warning" if host.log_level == "info" else host.log_level)
        if (host.directory / HOST_FILE_NAME).exists():
            host = replace(host, fleet_port=read_host(host.directory).port)
        hosts.append(host)
    return hosts


def _run_host(settings: ServiceSettings, parent: int) -> None:
    exit_with_parent(parent)
    try:
        run_service(settings, lambda _: None, shows_secret=False, fleet_of=FleetHost)
    except (BorealError, OSError) as error:
        os.kill(parent, signal.SIGTERM)  # it would wait for this host forever
        sys.exit(f"host {settings.availability_zone} has failed: {error}")
