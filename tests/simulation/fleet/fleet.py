"""A deployed fleet on simulated computers, and what its operator can do. All methods block a simulated thread.

    operator ──a command on a host──▶ API, fleet port          clients, one computer in each region ──▶ printed URL

Hosts run the unchanged service, and join as `boreal fleet deploy` has them do. Like systemd, the simulation starts a
service again when it fails.
"""

from __future__ import annotations

import asyncio
import shutil
import signal
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import permutations
from typing import Any

from msgspec.structs import replace

from deploy.control.fleet.admission import join
from deploy.control.fleet.commands import DRAIN, STATUS, TOKEN, FleetStatus, OnBehalf, ask
from deploy.control.fleet.identity import found, read_host
from deploy.control.fleet.local import needs_token
from deploy.control.fleet.server import prepare_directory
from deploy.control.fleet.state import Placement, State
from deploy.control.service.client import ServiceClient
from deploy.control.service.settings import ServiceSettings
from journal.errors import BorealError
from tests.simulation.fleet import programs
from tests.simulation.fleet.system.boreal import BUCKET_ADDRESS, KMS_ADDRESS, scratch
from tests.simulation.fleet.system.kernel import Computer, Process, kernel
from tests.simulation.fleet.system.network import HOSTS_DOMAIN, network
from tests.simulation.fleet.trace import trace

EAST, OHIO, WEST = REGIONS = "us-east-1", "us-east-2", "us-west-2"
WAN_SECONDS = (0.08, 0.06, 0.1)
"""The round trips from `EAST` to `OHIO`, from `EAST` to `WEST`, and from `OHIO` to `WEST`."""
DOMAIN = "example.com"
RESTART_SECONDS = 1.0
COMMAND_SECONDS_MAX = 90.0
POLL_SECONDS = 0.5


class NoAnswer(BorealError):
    """A command has not finished, because its host is down or frozen."""


def until[Result](condition: Callable[[], Result], seconds_max: float = 120.0, what: str = "") -> Result:
    """Poll until a condition has a true result, and return that. The limit is in virtual time, so it can be tight."""
    deadline = kernel.now + seconds_max
    while not (result := condition()):
        assert kernel.now < deadline, f"{what or 'a condition does not hold'} after {seconds_max:g} s"
        time.sleep(POLL_SECONDS)
    return result


def retried[Result](work: Callable[[], Result], seconds_max: float = 180.0) -> Result:
    """Repeat an operator's command until it succeeds."""
    deadline = kernel.now + seconds_max
    while True:
        try:
            return work()
        except (BorealError, OSError) as error:
            assert kernel.now < deadline, f"a command still fails after {seconds_max:g} s: {error}"
            trace(f"the command has failed: {error}")
            time.sleep(1.0)


def run_on[Result](computer: Computer, work: Callable[[], Result], seconds_max: float = COMMAND_SECONDS_MAX) -> Result:
    """Run a command in a process of its own, and return its result or raise its error. Raise NoAnswer if it dies."""
    results: list[Result] = []
    errors: list[Exception] = []

    def main() -> None:
        try:
            results.append(work())
        except Exception as error:
            errors.append(error)

    if computer.is_powered:
        process = Process(computer, "command", main)
        process.wait(seconds_max)
        process.kill()
    if errors:
        raise errors[0]
    if not results:
        raise NoAnswer(f"a command on {computer.name} has not finished")
    return results[0]


class Host:
    """A computer with `boreal serve`.

    Attributes:
        release: The name of the build that it runs from its next start.
        service: The process of its service, which may have ended.
        is_enabled: Whether the service is started again after a failure.
        join_token: If set, the service joins by itself with this token.
    """

    def __init__(self, fleet: Fleet, computer: Computer, settings: ServiceSettings) -> None:
        self.fleet, self.computer, self.settings = fleet, computer, settings
        self.region, self.directory = settings.region, settings.directory
        self.release, self.name = fleet.release, ""
        self.join_token = ""
        self.service: Process | None = None
        self.is_enabled = self.is_serving = self._may_rejoin = False

    def __repr__(self) -> str:
        return self.computer.name

    @property
    def nodes(self) -> list[programs.NodeProcess]:
        """Return the processes of its nodes that are alive."""
        return [each for each in self.computer.processes if isinstance(each, programs.NodeProcess)]

    def start(self, *, may_rejoin: bool = False) -> None:
        """Start the service, unless it is running. It first joins the fleet if it is new, or removed and may rejoin."""
        self.is_enabled = True
        self._may_rejoin |= may_rejoin
        if self.computer.is_powered and (self.service is None or self.service.status is not None):
            self.service = Process(self.computer, "serve", self._serve)
            self.service.on_exit[self] = self._on_exit

    def _serve(self) -> int:
        def announce(_: str) -> None:
            self.is_serving, self.name = True, read_host(self.directory).name
            trace(f"serves as {self.name}")

        self.directory.parent.mkdir(exist_ok=True)
        prepare_directory(self.settings)
        directories = [each.directory for each in self.fleet.hosts]
        if self.join_token:
            return programs.serve(self.settings, self.release, announce, self.join_token)
        if not self.settings.fleet_key_file.exists() or (self._may_rejoin and needs_token(self.settings, directories)):
            self._join()
        self.name = read_host(self.directory).name
        return programs.serve(self.settings, self.release, announce)

    def _join(self) -> None:
        if self is self.fleet.hosts[0] and not self.name:
            asyncio.run(found(self.settings))
        else:
            until(lambda: self.fleet.serving, 600.0)
            retried(lambda: asyncio.run(join(self.settings, self.fleet.any_host().ask(TOKEN, OnBehalf()))), 600.0)

    def _on_exit(self) -> None:
        self.is_serving = False
        kernel.call_at(kernel.now + RESTART_SECONDS, lambda: self.is_enabled and self.start())

    def stop(self) -> None:
        """Stop the service in good order, and wait for that."""
        self.is_enabled = False
        if (service := self.service) is not None:
            service.signal(signal.SIGTERM)
            service.wait()

    def kill(self) -> None:
        """Kill the service and its nodes. It stays down until `start`."""
        self.is_enabled = False
        if self.service is not None:
            self.service.kill()

    def destroy(self) -> None:
        """Lose the computer and its disk for good."""
        self.is_enabled = False
        self.computer.power_off()
        self.fleet.retire(self)

    def ask(self, kind: Any, body: object) -> Any:
        """Run a `boreal fleet` command on this host. Raise BorealError."""
        return run_on(self.computer, partial(ask, self.directory, kind, body))

    def status(self) -> FleetStatus:
        """Run `boreal status` on this host. Raise BorealError."""
        status: FleetStatus = self.ask(STATUS, True)
        return status

    def call(self, operation: str, /, **members: object) -> dict[str, Any]:
        """Call the API on this host, as `boreal cluster` does. Raise BorealError."""
        return run_on(self.computer, lambda: ServiceClient.find(self.directory).call(operation, **members))


class Fleet:
    """Starts one host for each of `regions`, and waits until the status is clean.

    Args:
        has_dns: Whether URLs name endpoints, as those of `boreal fleet deploy` do, or addresses and ROLE.ID.
        has_host_names: Whether each `fleet_host` is a DNS name.
        settings: Those of `boreal serve`.

    Attributes:
        hosts: Those that belong to the fleet, whether or not they run.
        offices: The computer of the clients in each region.
        release: The name of the build that new hosts get.
    """

    def __init__(
        self,
        *regions: str,
        wan_seconds: Sequence[float] = WAN_SECONDS,
        jitter_seconds: float = 0.001,
        has_dns: bool = True,
        has_host_names: bool = False,
        **settings: Any,
    ) -> None:
        self.hosts: list[Host] = []
        self.retired: list[Host] = []
        self.release = "first"
        self._has_host_names = has_host_names
        self._settings = {"domain": DOMAIN, **settings} if has_dns else settings
        pairs = [frozenset(each) for each in ((EAST, OHIO), (EAST, WEST), (OHIO, WEST))]
        self._wan_seconds, self._jitter_seconds = dict(zip(pairs, wan_seconds, strict=True)), jitter_seconds

        self.operator = kernel.current.process.computer
        self.bucket = self.add_computer("bucket", BUCKET_ADDRESS, "")
        self.kms = self.add_computer("kms", KMS_ADDRESS, "")
        self.offices = {
            region: self.add_computer(f"office{number}", f"10.8.0.{number}", region)
            for number, region in enumerate(dict.fromkeys(regions), 1)
        }
        for region in regions:
            self.add_host(region)
        self.settle()

    def add_computer(self, name: str, address: str, region: str) -> Computer:
        """Connect a new computer to the network."""
        computer = network.computers[address] = Computer(name, address, region)
        for other in network.computers.values():
            if (seconds := self._wan_seconds.get(frozenset((region, other.region)))) is not None:
                for link in (network.link(*each) for each in permutations((computer, other))):
                    link.seconds, link.jitter_seconds = seconds / 2, self._jitter_seconds
        return computer

    def add_host(self, region: str, address: str = "") -> Host:
        """Start a new host in a zone of its own. It joins in the background."""
        number = len(self.hosts) + len(self.retired) + 1
        computer = self.add_computer(f"host{number}", address or f"10.0.0.{number}", region)
        settings = ServiceSettings(
            data_directory=str(scratch[0] / computer.name / "service"),
            region=region,
            pg_host="0.0.0.0",
            fleet_host=self._fleet_host(computer),
            fleet_seeds=tuple(f"{self._fleet_host(each)}:7400" for each in (*self.computers(self.hosts[:3]), computer)),
            **self._settings,
        )
        self.hosts.append(host := Host(self, computer, settings))
        self._publish_addresses()
        host.start()
        return host

    def _fleet_host(self, computer: Computer) -> str:
        return computer.name + HOSTS_DOMAIN if self._has_host_names else computer.address

    def readdress(self, host: Host, address: str) -> None:
        """Give a host another IP address, also in DNS and in its settings. Its service is not restarted."""
        network.readdress(host.computer, address)
        host.settings = replace(host.settings, fleet_host=self._fleet_host(host.computer))
        self._publish_addresses()

    def retire(self, host: Host) -> None:
        """Take a host that has stopped out of DNS, and erase its disk."""
        self.hosts.remove(host)
        self.retired.append(host)
        self._publish_addresses()
        shutil.rmtree(host.directory, ignore_errors=True)

    def _publish_addresses(self) -> None:
        network.names |= {each.computer.name + HOSTS_DOMAIN: [each.computer.address] for each in self.hosts}
        for region in self.offices:
            network.names[f"*.dsql.{region}.{DOMAIN}"] = [each.computer.address for each in self.hosts_in(region)]

    def hosts_in(self, region: str) -> list[Host]:
        """Return the hosts of a region."""
        return [each for each in self.hosts if each.region == region]

    @staticmethod
    def computers(hosts: Iterable[Host]) -> list[Computer]:
        """Return the computers of some hosts."""
        return [each.computer for each in hosts]

    def host_named(self, name: str) -> Host:
        """Return the host with a name from the fleet's state."""
        return next(each for each in (*self.hosts, *self.retired) if each.name == name)

    @property
    def serving(self) -> list[Host]:
        """Return the hosts whose services have started."""
        return [each for each in self.hosts if each.is_serving]

    def any_host(self) -> Host:
        """Choose a host on which to run a command. Raise NoAnswer if none serves."""
        if not self.serving:
            raise NoAnswer("no host is serving")
        return kernel.chance.choice(self.serving)

    def call(self, operation: str, /, **members: object) -> dict[str, Any]:
        """Call the API on any host, until the call succeeds."""
        return retried(lambda: self.any_host().call(operation, **members))

    def problems(self) -> list[str]:
        """Return the problems in the status of any host, or why there is no status."""
        try:
            if waiting := [each for each in self.hosts if each.is_enabled and not each.is_serving]:
                return [f"{waiting} do not serve"]
            return self.any_host().status().problems
        except BorealError as error:
            return [str(error)]

    def settle(self, seconds_max: float = 120.0) -> None:
        """Wait until all hosts serve and the status is clean."""
        deadline = kernel.now + seconds_max
        while problems := self.problems():
            assert kernel.now < deadline, f"the status is not clean after {seconds_max:g} s: {problems}"
            time.sleep(1.0)

    def create(self, name: str, **members: object) -> str:
        """Create a cluster, in all regions of the fleet unless it is a branch, and return its identifier."""
        if len(self.offices) > 1 and "source" not in members:
            members = {"regions": [EAST, OHIO], "witnessRegion": WEST, **members}
        token = f"{name}-{kernel.now}"
        return str(self.call("CreateNamedCluster", name=name, clientToken=token, **members)["identifier"])

    def url(self, name: str, region: str) -> str:
        """Return what `boreal cluster url` prints for the clients in a region."""
        return str(self.call("GetClusterUrl", name=name, region=region)["url"])

    def drain(self, host: Host, *, is_draining: bool = True) -> None:
        """Run `boreal fleet drain`, or cancel that. Raise BorealError."""
        self.any_host().ask(DRAIN, (host.name, is_draining))

    @property
    def state(self) -> State:
        """Return the newest copy of the fleet's state, which no operator could read so directly."""
        return max(programs.states.values(), key=lambda each: each.version)

    def placement(self, identifier: str) -> Placement:
        """Return a cluster's placement from `state`."""
        return self.state.placements[identifier]

    def voters(self, identifier: str) -> Mapping[str, Host]:
        """Return the host of a multi-region cluster's voter in each region."""
        hosts = [self.host_named(node.host) for node in self.placement(identifier).voters]
        return {each.region: each for each in hosts}

    def running_nodes(self) -> list[programs.NodeProcess]:
        """Return the nodes that are alive, except for those of the system cluster."""
        return [node for host in self.hosts for node in host.nodes if not node.is_system]
