"""Runs the hosts of a fleet as separate processes on loopback, so that each can be killed, frozen or wiped."""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import msgspec
import psutil
import psycopg

from deploy.control.fleet.commands import STATUS, FleetStatus, ask
from deploy.control.fleet.identity import read_host
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.local import FleetFaults, enroll, needs_token
from deploy.control.fleet.state import Placement, State
from deploy.control.service.settings import ServiceSettings
from deploy.server.admin.api import ControlError, fetch_node_state
from deploy.server.config import load_settings
from deploy.server.sandbox.durations import parse_wan
from loadtest.target import foreign_environment, free_ports
from tests.deploy.control.service.aws import Dsql, Service
from tests.wan import SMALL_WAN

EAST, OHIO, WEST = "us-east-1", "us-east-2", "us-west-2"
Described = dict[str, Any]


def until(condition: Callable[[], object]) -> None:
    """Wait until a condition holds. The test's timeout is the only limit."""
    while not condition():
        time.sleep(0.2)


def boreal(*words: object, status: int = 0) -> str:
    command = [sys.executable, "-m", "deploy.cli", *map(str, words)]
    result = subprocess.run(command, env=foreign_environment(), capture_output=True, text=True)
    assert result.returncode == status, result.stdout + result.stderr
    return result.stdout + result.stderr


class Fleet:
    """One host for each of `regions`, numbered from 0. `services` has those that run.

    With several regions, `wan` gives their delays like `--wan`, and `faults` injects partitions and clock steps.
    """

    def __init__(self, directory: Path, *regions: str, wan: str = "", **settings: object) -> None:
        self.root, self.regions, self.services = directory, regions, dict[int, Service]()
        self._log_level = settings.get("log_level", "warning")
        # A host keeps its PostgreSQL port too, or each restart would change the fleet's state.
        ports = free_ports(2 * len(regions))
        self._pg_ports = ports[len(regions) :]
        shared = {
            "fleet_host": "127.0.0.1",
            "fleet_seeds": [f"127.0.0.1:{port}" for port in ports[: min(2, len(regions))]],
            **settings,
        }
        region_count, hosts = len(set(regions)), []
        for number, region in enumerate(regions):
            own = {**shared, "region": region, "fleet_port": ports[number], "data_directory": str(self.data(number))}
            if region_count > 1:
                own["faults_file"] = file = str(directory / f"{number}-faults.json")
                hosts.append(ServiceSettings(region=region, fleet_port=ports[number], faults_file=file))
            lines = [f"{name} = {msgspec.json.encode(value).decode()}\n" for name, value in own.items()]
            self.config(number).write_text("".join(lines))
        self.faults = FleetFaults(hosts)
        self.faults.reset()
        self.faults.set_wan(parse_wan(wan, region_count) if wan else SMALL_WAN)
        boreal("fleet", "init", "--config", self.config(0))

    def __enter__(self) -> Fleet:
        try:
            self.start(*range(len(self.regions)))
            self.settle()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill(*self.services)

    def data(self, number: int) -> Path:
        return self.root / str(number) / "service"

    def config(self, number: int) -> Path:
        return self.root / f"{number}.toml"

    def name(self, number: int) -> str:
        return read_host(self.data(number)).name

    def start(self, *numbers: int) -> None:
        """Start hosts. Those that are new or have been removed join with a token."""
        directories = list(map(self.data, range(len(self.regions))))

        def start(number: int) -> None:
            if needs_token(settings := self.settings(number), directories):
                self.data(number).mkdir(0o700, parents=True, exist_ok=True)
                enroll(settings, directories)
            try:
                self.launch(number)
            except AssertionError:
                if not needs_token(settings, directories):
                    raise
                start(number)  # it was drained, and has been removed while it was starting

        with ThreadPoolExecutor(len(numbers)) as threads:
            list(threads.map(start, numbers))

    def launch(self, number: int) -> None:
        self.services[number] = Service(
            self.data(number).parent,
            *("--config", str(self.config(number))),
            pg_port=self._pg_ports[number],
            log_level=self._log_level,
        )

    def start_fenced(self, number: int) -> str:
        """Start a host that a recovery has given up, wait until it exits for good, and return its output."""
        ports = ("--pg-port", self._pg_ports[number], "--api-port", 0)
        return boreal("serve", "--config", self.config(number), *ports, status=2)

    def settings(self, number: int) -> ServiceSettings:
        return load_settings(ServiceSettings, self.config(number), {}, {})

    def stop(self, number: int) -> None:
        self.services.pop(number).__exit__()

    def kill(self, *numbers: int) -> None:
        for number in numbers:
            self.services[number].kill()
            self.stop(number)

    def power_off(self, *numbers: int) -> None:
        """Kill hosts together with their nodes, which would otherwise stop cleanly."""
        parents = [psutil.Process(self.services[number].pid) for number in numbers]
        processes = [each for parent in parents for each in (parent, *parent.children(recursive=True))]
        for action in (psutil.Process.suspend, psutil.Process.kill):
            for each in processes:
                with contextlib.suppress(psutil.NoSuchProcess):
                    action(each)
        self.kill(*numbers)

    def destroy(self, number: int) -> None:
        self.kill(number)
        until(lambda: shutil.rmtree(self.data(number), ignore_errors=True) or not self.data(number).exists())

    @contextlib.contextmanager
    def frozen(self, number: int) -> Iterator[None]:
        service = self.services.pop(number)
        processes = [parent := psutil.Process(service.pid), *parent.children(recursive=True)]
        try:
            for each in processes:
                with contextlib.suppress(psutil.NoSuchProcess):
                    each.suspend()
            yield
        finally:
            for each in processes:
                with contextlib.suppress(psutil.NoSuchProcess):
                    each.resume()
            self.services[number] = service

    def status(self) -> FleetStatus:
        while True:
            # The handshake times out on a busy machine, and Playwright may occupy this thread's event loop.
            with contextlib.suppress(Unavailable), ThreadPoolExecutor(1) as thread:
                return thread.submit(ask, self.data(min(self.services)), STATUS, True).result()
            time.sleep(0.2)

    def settle(self) -> None:
        until(lambda: not self.status().problems)

    def hosts_of(self, identifier: str) -> set[int]:
        """Return the running hosts that have a member of a cluster's journal."""
        [found] = [each for each in self.status().placements if identifier in [slot.cluster for slot in each.slots]]
        names = {node.host for node in found.nodes if node.state == "member"}
        return {number for number in self.services if self.name(number) in names}

    def nodes_of(self, cluster: Described) -> list[tuple[int, str]]:
        """Return the host and the state of each node of a single-region cluster, oldest first. The hosts must run."""
        [found] = [each for each in self.status().placements if each.key == cluster["identifier"]]
        numbers = {self.name(number): number for number in self.services}
        return [(numbers[node.host], node.state) for node in found.nodes]

    def placement_of(self, number: int, cluster: Described) -> Placement:
        """Return a cluster's placement from a host's copy of the state, for which no other host has to answer."""
        key = ServiceSettings(data_directory=str(self.data(number))).read_fleet_key()
        with contextlib.closing(State(self.data(number), key)) as state:
            return state.placements[state.clusters[cluster["identifier"]].placement]

    def voter_of(self, cluster: Described) -> int:
        """Return the host that has the vote of one region of a multi-region cluster. It must run."""
        voters = self.placement_of(min(self.services), cluster).voters
        [name] = [node.host for node in voters if node.identifier == cluster["identifier"]]
        return next(number for number in self.services if self.name(number) == name)

    def raft_voters(self, number: int, cluster: Described) -> set[str]:
        """Return the names of the voters as a host's member knows them, or none unless it runs and is ready."""
        try:
            state = fetch_node_state(self.data(number) / "clusters" / cluster["identifier"] / "data")
        except ControlError:
            return set()
        status = msgspec.json.decode(state)["status"]
        return {each["name"] for each in status["cluster"]["members"] if each["voter"]} if status["ready"] else set()

    def wait_for_voter(self, cluster: Described, number: int) -> None:
        """Wait until Raft and the placement agree on three voters, one of them on a host. The cluster must be awake."""

        def is_voter() -> bool:
            voters = {node.host: node.name for node in self.placement_of(number, cluster).voters}
            is_recorded = len(voters) == 3 and self.name(number) in voters
            return is_recorded and self.raft_voters(number, cluster) == set(voters.values())

        until(is_voter)

    def drain(self, name: str) -> None:
        boreal("fleet", "drain", name, "--data", self.data(min(self.services)))

    def branch(self, source: Described) -> Described:
        point = {"sourceClusterIdentifier": source["identifier"]}
        return dict(self.client(parameter_validation=False).create_cluster(source={"pointInTime": point}))

    @contextlib.contextmanager
    def branches_blocked(self, number: int, source: Described) -> Iterator[None]:
        """Take the lock on a member's list of branches, for which each new branch waits."""
        with contextlib.ExitStack() as closing:
            descriptor = os.open(self.data(number) / "clusters" / source["identifier"] / "data", os.O_RDONLY)
            closing.callback(os.close, descriptor)
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            yield

    def sleep(self) -> None:
        """Wait until only the system cluster has processes."""
        pattern = f"clusters/{'?' * 26}*/wake-at"
        until(lambda: not any(any(self.data(number).glob(pattern)) for number in self.services))

    def client(self, region: str = EAST, number: int | None = None, **options: Any) -> Dsql:
        return self.services[min(self.services) if number is None else number].client(region_name=region, **options)

    def pair(self, **members: object) -> tuple[Described, Described]:
        """Create a cluster in `EAST` and `OHIO` with a witness in `WEST`, in the way of AWS's samples."""
        east, ohio, witness = self.client(EAST), self.client(OHIO), {"witnessRegion": WEST}
        members = {"deletionProtectionEnabled": False, **members}
        first = east.create_cluster(multiRegionProperties=witness, **members)
        second = ohio.create_cluster(multiRegionProperties={**witness, "clusters": [first["arn"]]}, **members)
        east.update_cluster(
            identifier=first["identifier"], multiRegionProperties={**witness, "clusters": [second["arn"]]}
        )
        return first, second

    def connect(self, number: int, cluster: Described, **options: Any) -> psycopg.Connection[tuple[Any, ...]]:
        dsql = self.client(cluster["arn"].split(":")[3], number, **options)
        return self.services[number].connect(cluster, dsql.generate_db_connect_admin_auth_token(cluster["endpoint"]))

    def run(self, number: int, cluster: Described, statement: str) -> list[tuple[Any, ...]]:
        """Run a statement through a host. Retry while the cluster has no leader, as happens on a busy machine."""
        while True:
            try:
                with self.connect(number, cluster) as connection:
                    cursor = connection.execute(statement.encode())
                    return cursor.fetchall() if cursor.description else []
            except psycopg.errors.CannotConnectNow, psycopg.errors.SerializationFailure:
                time.sleep(0.2)
            except psycopg.OperationalError as error:  # The error of a login has no SQLSTATE.
                if not any(text in str(error) for text in ("cannot reach a quorum", "service is shutting down")):
                    raise
                time.sleep(0.2)
