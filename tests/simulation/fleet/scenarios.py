"""The harness of the tests with real processes (`tests.deploy.control.fleet.fleets`), on simulated hosts.

A scenario uses AWS's client, the command line and the hosts' files as it would on real ones, so only its imports
differ. Here it is repeatable, each wait has a limit, and every failure of a process must have been expected.
"""

from __future__ import annotations

import contextlib
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import botocore.auth
import msgspec
import psycopg
from botocore.awsrequest import AWSPreparedRequest, AWSResponse
from botocore.httpsession import URLLib3Session
from click.testing import CliRunner

from deploy.control.service.settings import ACCESS_KEYS_NAME, ADDRESSES_NAME, Addresses, ServiceSettings
from deploy.tools.cli.main import main
from frontend.wire.auth.access_keys import AccessKey, AccessKeys
from tests.deploy.control.fleet import fleets
from tests.deploy.control.service import aws
from tests.simulation.fleet import checks, faults
from tests.simulation.fleet import fleet as simulation
from tests.simulation.fleet.fleet import Host, run_on
from tests.simulation.fleet.system.boreal import scratch
from tests.simulation.fleet.system.kernel import kernel

NEAR_SECONDS = (0.004,) * 3
WAIT_SECONDS_MAX = 180.0

_hosts: list[Host] = []


def until(condition: Callable[[], object]) -> None:
    """Wait until a condition holds."""
    simulation.until(condition, WAIT_SECONDS_MAX)


def boreal(*words: object, status: int = 0) -> str:
    """Run a command on the host whose directory it names, and return its output."""
    texts = list(map(str, words))
    named = [each for each in _hosts if any(text.startswith(str(each.directory)) for text in texts)]
    computer = named[0].computer if named else kernel.current.process.computer
    result = run_on(computer, partial(CliRunner().invoke, main, texts, catch_exceptions=False), WAIT_SECONDS_MAX)
    assert result.exit_code == status, result.output
    return result.output


class Service(aws.Service):
    """A simulated host that serves. Its API listens on loopback, so each call runs on its computer."""

    def __init__(self, host: Host) -> None:
        self._host, self.directory = host, host.directory
        addresses = msgspec.json.decode((self.directory / ADDRESSES_NAME).read_bytes(), type=Addresses)
        self.addresses = msgspec.structs.replace(addresses, pg_address=host.computer.address)
        self.keys = AccessKeys(self.directory / ACCESS_KEYS_NAME)
        self.key = self.keys.all()[0]

    def client(self, key: AccessKey | None = None, **options: Any) -> aws.Dsql:
        def send(request: AWSPreparedRequest) -> AWSResponse:
            with contextlib.closing(URLLib3Session(proxies={})) as session:
                return session.send(request)

        client = super().client(key, **options)
        client.meta.events.register("before-send", lambda request, **_: self._run(partial(send, request)))
        return client

    def call(self, operation: str, key: AccessKey | None = None, **members: object) -> dict[str, Any]:
        return self._run(partial(super().call, operation, key, **members))

    def connect(
        self, cluster: dict[str, Any], token: str = "", database: str = "postgres"
    ) -> psycopg.Connection[tuple[Any, ...]]:
        return psycopg.connect(
            host=cluster["endpoint"],
            hostaddr=self.addresses.pg_address,
            user="admin",
            dbname=database,
            password=token or self.client().generate_db_connect_admin_auth_token(cluster["endpoint"]),
            sslmode="require",  # libpq would check the certificate's dates against the real clock.
            autocommit=True,
        )

    def _run[Result](self, work: Callable[[], Result]) -> Result:
        return run_on(self._host.computer, work)


class Fleet(fleets.Fleet):
    """One host for each of `regions`, numbered from 0, which run from the start of a `with` block.

    Attributes:
        simulated: The fleet as `faults` and `checks` know it.
    """

    def __init__(self, *regions: str, wan_seconds: Sequence[float] = NEAR_SECONDS, **settings: Any) -> None:
        self.root, self.regions, self.services = scratch[0], regions, {}
        self._deploy = partial(simulation.Fleet, *regions, wan_seconds=wan_seconds, has_dns=False, **settings)
        self._outages: dict[int, contextlib.ExitStack] = {}
        vars(fleets).update(until=until, boreal=boreal)
        vars(botocore.auth)["get_current_datetime"] = lambda: datetime.fromtimestamp(time.time(), UTC)

    def __enter__(self) -> Fleet:
        self.simulated = self._deploy()
        _hosts[:] = self.simulated.hosts
        self.services = {number: Service(host) for number, host in enumerate(_hosts)}
        return self

    def __exit__(self, *_: object) -> None:
        """Leave the processes to the end of the run."""

    def host(self, number: int) -> Host:
        """Return a host as `faults` knows it."""
        return _hosts[number]

    def data(self, number: int) -> Path:
        return _hosts[number].directory

    def settings(self, number: int) -> ServiceSettings:
        return _hosts[number].settings

    def expect(self, number: int, *kinds: type[BaseException]) -> None:
        """Let the processes of a host fail with these errors, because the scenario damages their files."""
        checks.expected[_hosts[number].computer] = kinds

    def start(self, *numbers: int) -> None:
        for number in numbers:
            if not (host := _hosts[number]).computer.is_powered:
                host.computer.power_on()
            host.start(may_rejoin=True)
        until(lambda: all(_hosts[number].is_serving for number in numbers))
        for number in numbers:
            self.services[number] = Service(_hosts[number])
            self._outages.pop(number).close()

    def stop(self, number: int) -> None:
        self._take_down(number, "upgrade").stop()

    def kill(self, *numbers: int) -> None:
        for number in numbers:
            self._take_down(number, "killed service").kill()

    def power_off(self, *numbers: int) -> None:
        for number in numbers:
            host = self._take_down(number, "power failure")
            host.is_enabled = False
            host.computer.power_off()

    def destroy(self, number: int) -> None:
        self.kill(number)
        shutil.rmtree(self.data(number))

    def _take_down(self, number: int, kind: str) -> Host:
        del self.services[number]
        host, self._outages[number] = _hosts[number], contextlib.ExitStack()
        self._outages[number].enter_context(faults.recorded(kind, [host.computer], [host.computer], str(host)))
        return host

    @contextlib.contextmanager
    def frozen(self, number: int) -> Iterator[None]:
        service = self.services.pop(number)
        with faults.frozen(_hosts[number]):
            yield
        self.services[number] = service

    def status(self) -> Any:
        return simulation.retried(_hosts[min(self.services)].status)

    def raft_voters(self, number: int, cluster: fleets.Described) -> set[str]:
        return run_on(_hosts[number].computer, partial(super().raft_voters, number, cluster))
