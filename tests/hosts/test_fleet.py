"""Install a fleet with `boreal fleet deploy`, and let it lose regions and hosts under load, as in docs/guides/fleet.md.

Method: six hosts with systemd (`tests.hosts.machines`), whose network this process enters. The tests build on
`test_deploy`. `pytest -s` shows the longest time without a commit for each fault, which is not asserted.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shlex
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import asyncpg
import boto3
import msgspec
import psutil
import psycopg
import pytest

from deploy.control.fleet.commands import STATUS, FleetStatus, ask
from deploy.hosts.inventory import DIRECTORY
from deploy.hosts.package import build, describe
from deploy.hosts.rollout import KEY_FILE, UNFINISHED_FILE
from tests.cluster.chaos.recorder import now_us
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Described, until
from tests.docs.transcript import code_blocks
from tests.hosts.fleet_load import Load, Route
from tests.hosts.machines import Machine, Machines
from tests.hosts.test_deploy import MISSING, ROOT, altered

ADDRESSES = {f"east{number}": f"10.0.1.{number}" for number in range(1, 5)} | {"ohio1": "10.0.2.1", "west1": "10.0.3.1"}
REGIONS = {EAST: ["east1", "east2", "east3", "east4"], OHIO: ["ohio1"], WEST: ["west1"]}
SPARE = f'east4 = {{ address = "10.0.1.4", region = "{EAST}", zone = "d" }}\n'
FAULT_SECONDS = 10

pytestmark = [
    pytest.mark.release,
    pytest.mark.timeout(2400),
    pytest.mark.skipif(bool(MISSING), reason=f"hosts for tests need {', '.join(MISSING)}"),
]


class Operator:
    """Has the guide's inventory, and reaches the fleet with what `boreal fleet deploy` has written next to it."""

    def __init__(self, machines: Machines, directory: Path) -> None:
        self.machines, self.inventory, self.kept = machines, directory / "fleet.toml", directory / "fleet"
        self.by_name = {machine.name: machine for machine in machines.all}
        self.package = build(machines.base.parent / "packages")
        page = (ROOT / "docs/reference/hosts.md").read_text("utf-8")
        [example] = [block for block in code_blocks(page, "toml") if block.startswith("# fleet.toml")]
        self.inventory.write_text(example.replace("idle_seconds = 60", "idle_seconds = 1"))

    def command(self, verb: str, *arguments: str | Path) -> list[str | Path]:
        words = ("status", "--inventory") if verb == "status" else ("fleet", verb)
        return [sys.executable, "-m", "deploy.cli", *words, self.inventory, *arguments]

    def hosts(self, verb: str, *arguments: str | Path, fails: bool = False) -> str:
        began, done = time.monotonic(), self.machines.operate(*self.command(verb, *arguments))
        print(f"\n$ boreal fleet {verb}   ({time.monotonic() - began:.0f} s)\n{done.stdout}{done.stderr}")
        assert bool(done.returncode) == fails, done.stdout + done.stderr
        return done.stdout + done.stderr

    def logs(self) -> str:
        script = f". {self.kept}/dsql.env && {sys.executable} -m deploy.cli fleet logs --lines=100000"
        return self.machines.operate("bash", "-c", script).stdout

    def deploy(self, *, fails: bool = False) -> str:
        return self.hosts("deploy", "--yes", "--package", self.package, fails=fails)

    def interrupt(self, verb: str, package: Path, condition: Any) -> None:
        command = self.command(verb, "--yes", "--package", package)
        with subprocess.Popen(command, env=self.machines.environment()) as process:
            until(lambda: condition() or process.poll() is not None)
            process.kill()

    def file(self, name: str, path: str) -> Path:
        return self.by_name[name].root / path.lstrip("/")

    def status(self) -> FleetStatus:
        return ask(self.file("west1", DIRECTORY), STATUS, True)

    def settle(self) -> None:
        while self.status().problems:
            time.sleep(2)

    def client(self, region: str) -> Any:
        found = dict(word.split("=", 1) for word in shlex.split((self.kept / "dsql.env").read_text()) if "=" in word)
        key = {name.lower(): found[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")}
        return boto3.client(
            "dsql", region, endpoint_url=found["AWS_ENDPOINT_URL_DSQL"], verify=found["AWS_CA_BUNDLE"], **key
        )

    def create(self, *, is_multi_region: bool) -> list[Route]:
        east, witness = self.client(EAST), {"witnessRegion": WEST}
        if not is_multi_region:
            return self.routes(east.create_cluster())
        first = east.create_cluster(multiRegionProperties=witness)
        second = self.client(OHIO).create_cluster(multiRegionProperties={**witness, "clusters": [first["arn"]]})
        east.update_cluster(
            identifier=first["identifier"], multiRegionProperties={**witness, "clusters": [second["arn"]]}
        )
        return self.routes(first) + self.routes(second)

    def routes(self, cluster: Described) -> list[Route]:
        region, endpoint = cluster["arn"].split(":")[3], cluster["endpoint"]
        token = self.client(region).generate_db_connect_admin_auth_token(endpoint, region, 7200)
        dsn = f"host={endpoint} user=admin dbname=postgres password={token} sslmode=verify-full"
        return [
            Route(name, f"{dsn} sslrootcert={self.kept}/ca.pem hostaddr={ADDRESSES[name]}", region)
            for name in REGIONS[region]
        ]

    def processes(self) -> list[str]:
        return [each.run("systemctl show boreal-serve --property=MainPID") for each in self.machines.all]


def run(route: Route, statement: str) -> list[tuple[Any, ...]]:
    """Run a statement. Retry while the cluster has no leader, as happens on a busy machine."""
    while True:
        with (
            contextlib.suppress(psycopg.errors.CannotConnectNow),
            psycopg.connect(route.dsn, autocommit=True) as session,
        ):
            cursor = session.execute(statement.encode())
            return cursor.fetchall() if cursor.description else []


@pytest.fixture(scope="module")
def operator(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operator]:
    yield from operate(tmp_path_factory.mktemp("operator"))


def operate(home: Path, features: str = "", addresses: dict[str, str] = ADDRESSES) -> Iterator[Operator]:
    """Boot empty hosts, yield their operator, and remove them. See `Machine.features`."""
    directory, resolve = Path(tempfile.gettempdir()) / "boreal-test-fleet", socket.getaddrinfo
    directory.mkdir(exist_ok=True)

    def with_dns(host: str, *arguments: Any, **options: Any) -> Any:
        names = [hosts[0] for region, hosts in REGIONS.items() if f".dsql.{region}." in host]
        address = host
        if names:
            address = ADDRESSES["west1" if host.startswith("api.") else names[0]]
        return resolve(address, *arguments, **options)

    with contextlib.closing(Machines(directory, addresses)) as machines, pytest.MonkeyPatch.context() as patch:
        made = Operator(machines, home)
        for machine in machines.all:
            machine.features = features
        machines.boot()
        patch.setattr(socket, "getaddrinfo", with_dns)
        patch.setenv("no_proxy", "*")
        with machines.entered():
            yield made
            made.inventory.with_suffix(".log").write_text(made.logs())


def test_deploy(operator: Operator) -> None:
    assert operator.hosts("check", "--package", operator.package).count("create a NEW fleet") == 1
    operator.interrupt("deploy", operator.package, operator.file("east1", KEY_FILE).exists)
    assert "NEW fleet" not in operator.deploy()
    before = operator.processes()
    operator.inventory.write_text(f"{operator.inventory.read_text()}\n{SPARE}")
    operator.deploy()
    assert sum(old != new for old, new in zip(before, operator.processes(), strict=True)) == 1
    assert operator.deploy().count(": up to date") == 6
    status = msgspec.json.decode(operator.hosts("status", "--json"), type=FleetStatus)
    assert [each.host.release for each in status.hosts] == [describe(operator.package).name] * 6
    key = operator.file("east4", KEY_FILE)
    assert key.stat().st_mode & 0o777 == 0o600
    assert " east4 INFO " in (logs := operator.logs())
    assert key.read_text().strip() not in logs + "".join(file.read_text() for file in operator.kept.iterdir())


def test_the_printed_url_survives_a_silent_region(operator: Operator) -> None:
    url = operator.by_name["east1"].run("boreal cluster create shop --multi-region").split()[-1]

    async def create_table() -> None:
        session = await asyncpg.connect(url)
        await session.execute("CREATE TABLE t (address inet)")
        await session.close()

    asyncio.run(create_table())
    operator.settle()
    with fault(operator, "freeze", [operator.by_name[name] for name in REGIONS[EAST]]):
        began, found = time.monotonic(), None
        while not found:
            with contextlib.suppress(
                psycopg.OperationalError
            ):  # A slow machine may exceed the timeout in both regions.
                found = run(Route("", url, OHIO), "INSERT INTO t VALUES (inet_server_addr()) RETURNING host(address)")
        print(f"a new connection wrote after {time.monotonic() - began:.0f} s")
        assert found == [(ADDRESSES["ohio1"],)]
        assert "connect_timeout=" in url
    operator.settle()
    assert ADDRESSES["ohio1"] in operator.by_name["west1"].run("boreal sql shop -c 'TABLE t'")
    operator.by_name["west1"].run("boreal cluster delete shop --force")


def test_the_first_host_is_wiped_and_a_backup_is_restored(operator: Operator) -> None:
    cluster, first = operator.client(EAST).create_cluster(), operator.by_name["east1"]
    run(operator.routes(cluster)[0], "CREATE TABLE t AS SELECT 7")
    first.remove()
    first.boot(operator.machines.base)
    assert re.search(r"east1\S* has lost its disk", operator.deploy())
    assert len(operator.status().hosts) == 6
    assert run(operator.routes(cluster)[0], "TABLE t") == [(7,)]
    data = f"{DIRECTORY}/clusters/{cluster['identifier']}/data"
    holder = next(each for each in operator.machines.all if operator.file(each.name, data).exists())
    holder.run(f"boreal data backup /var/backups/copy --data {data}")
    identifier = holder.run(f"boreal service restore-cluster /var/backups/copy --data {DIRECTORY}").strip()
    for route in operator.routes(operator.client(EAST).get_cluster(identifier=identifier)):
        assert run(route, "TABLE t") == [(7,)]


def test_a_broken_release_stops_at_the_first_host(operator: Operator) -> None:
    # The trial would find a release that also fails outside its service.
    failure = "\nimport os\nif 'JOURNAL_STREAM' in os.environ: raise OSError('broken')"
    broken = altered(operator.package, "broken", ("\nclass Node:", f"{failure}\nclass Node:"))
    before = operator.processes()
    assert "east1 was rolled back" in operator.hosts("upgrade", "--yes", "--package", broken, fails=True)
    assert operator.processes()[1:] == before[1:]
    operator.settle()


@contextlib.contextmanager
def fault(operator: Operator, kind: str, victims: list[Machine]) -> Iterator[None]:
    others = [each for each in operator.machines.all if each not in victims]
    with contextlib.ExitStack() as healing:
        for each in victims:
            if kind == "kill":
                each.power_off()
                healing.callback(each.boot, operator.machines.base)
            else:
                healing.enter_context(each.frozen() if kind == "freeze" else each.cut_off(others))
        for each in others if kind == "partition" else ():
            healing.enter_context(each.cut_off(victims))
        yield


@contextlib.contextmanager
def measured(what: str, loads: list[Load]) -> Iterator[None]:
    """Wait for a commit in each cluster after the block, and print their longest gaps and the machine's load."""
    began_us = now_us()
    psutil.cpu_percent()
    yield
    ended_us = now_us()
    until(lambda: all(each.has_committed_since(ended_us) for each in loads))
    gaps = " ".join(f"{each.longest_gap_seconds(began_us, now_us()):5.2f}" for each in loads)
    machine = f"CPU {psutil.cpu_percent():.0f} %, load {os.getloadavg()[0]:.1f}"
    print(f"{time.strftime('%T')} {what:30} {(now_us() - began_us) / 1e6:4.0f} s, {machine}; gaps in s: {gaps}")


@pytest.mark.release
@pytest.mark.timeout(5400)  # It saturates two cores, on which it has needed more than 40 minutes.
def test_fifty_clusters_survive_faults_and_an_upgrade(operator: Operator, tmp_path: Path) -> None:
    following = altered(operator.package, "following", ("\nclass Node:", "\n\nclass Node:"))
    text = operator.inventory.read_text()
    # The hosts share this machine's cores. While a host is replaced, the clusters would look busy and get more nodes,
    # which would slow them down further and never retire. tests/deploy/control/fleet/test_growth.py tests growth.
    settings = "grow_seconds = 86400\nhost_lost_seconds = 20"
    operator.inventory.write_text(text.replace("[hosts]", f"{settings}\n[hosts]"))
    assert operator.deploy().count("host_lost_seconds; restart the service") == 6
    clusters = [operator.create(is_multi_region=number % 5 != 4) for number in range(50)]
    for number, routes in enumerate(clusters):
        run(routes[-1], f"CREATE TABLE mark AS SELECT {number}")
    with contextlib.ExitStack() as stopping:
        loads = []
        for number, routes in enumerate(clusters[:5]):
            loads.append(Load(routes, routes[-(number % 2)].dsn, tmp_path / f"locust-{number}.log"))
            stopping.callback(loads[-1].stop)
        with measured("no fault", loads):
            time.sleep(FAULT_SECONDS)
        for kind in ("kill", "freeze", "partition"):
            for region, names in REGIONS.items():
                # The last cluster has all its members in the east.
                survivors = loads[:4] if region == EAST and kind != "partition" else loads
                with contextlib.ExitStack() as healing:
                    with measured(f"{kind} {region}", survivors):
                        healing.enter_context(fault(operator, kind, [operator.by_name[name] for name in names]))
                        time.sleep(FAULT_SECONDS)
                    with measured("  its return", survivors):
                        healing.close()
                        operator.settle()
                until(lambda: loads[-1].has_committed_since(now_us() - 5_000_000))
        with measured("destroy a host", loads):
            operator.by_name["east4"].remove()
            until(lambda: time.sleep(2) or len(operator.status().hosts) == 5)
            operator.settle()
        operator.inventory.write_text(operator.inventory.read_text().replace(SPARE, ""))
        with measured("upgrade", loads):
            operator.interrupt("upgrade", following, operator.file("east2", UNFINISHED_FILE).exists)
            assert "east1: up to date" in operator.hosts("upgrade", "--yes", "--package", following)
    for placement in operator.status().placements:
        assert ({node.state for node in placement.nodes}, placement.release) == ({"member"}, "following")
        assert len(placement.voters) == 3
    for number, routes in enumerate(clusters):
        assert run(routes[0], "TABLE mark") == [(number,)]
    for load, routes in zip(loads, clusters, strict=False):
        load.verify([each for each in routes if each.name != "east4"])
