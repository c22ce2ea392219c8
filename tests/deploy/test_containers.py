"""The Containerfile builds, and three of its containers form a fleet that survives the loss and the move of one.

Method: podman runs the services of compose.yaml and the commands in its header, in a network namespace of the test's
own. Docker Compose is not needed, so `Compose` translates the file's keys. A writer uses the published ports, and every
commit that it has been told of must exist at the end.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import re
import shlex
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest
import yaml
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from tests.deploy.control.fleet.fleets import until
from tests.deploy.podman import IMAGE, LIMITS, Podman, obstacle
from tests.hosts.machines import _entered, run
from tests.server import CHECKOUT

pytestmark = [pytest.mark.release, pytest.mark.timeout(2400)]

TEXT = (CHECKOUT / "compose.yaml").read_text()
SERVICES = yaml.safe_load(TEXT)["services"]
NETWORK, SUBNET = "boreal", "10.93.0"


@pytest.fixture(scope="module")
def built() -> Podman:
    if reason := obstacle():
        pytest.skip(reason)
    (directory := Path(tempfile.gettempdir()) / "boreal-test-podman").mkdir(exist_ok=True)
    podman = Podman(directory)
    podman.build()
    return podman


@pytest.fixture
def podman(built: Podman) -> Iterator[Podman]:
    """Enter a new network namespace, so that podman's bridge and firewall rules do not touch the machine's."""

    def remove_all() -> None:
        built("rm", "--all", "--force", "--time", "0")
        built("volume", "rm", "--all")
        built("network", "prune", "--force")

    with contextlib.ExitStack() as closing:
        run("ip", "netns", "add", namespace := f"boreal-podman-{os.getpid()}")
        closing.callback(run, "ip", "netns", "delete", namespace)
        closing.enter_context(_entered(f"/run/netns/{namespace}"))
        run("ip", "link", "set", "lo", "up")

        remove_all()  # A run that was killed leaves its containers.
        closing.callback(remove_all)
        built("network", "create", "--subnet", f"{SUBNET}.0/24", NETWORK)
        yield built


class Compose:
    """Stands in for `docker compose`. `token` is the shell's BOREAL_JOIN_TOKEN."""

    def __init__(self, podman: Podman) -> None:
        self.podman, self.token = podman, ""

    def create(self, name: str, address: str, **variables: str) -> None:
        """Start a new container for a service, on the volume of any earlier one."""
        service = SERVICES[name]
        options = ["--init"] * service["init"]
        for key, value in (service["environment"] | variables).items():
            options += ["--env", f"{key}={value.replace('${BOREAL_JOIN_TOKEN:-}', self.token)}"]
        options += [f"--publish={each}" for each in service["ports"]]
        options += [f"--volume={each}" for each in service["volumes"]]
        place = "--name", name, "--network", NETWORK, "--ip", address
        self.podman("run", "--detach", *place, *LIMITS, *options, IMAGE, *service["command"])

    def wait(self, *names: str) -> None:
        """Wait until the health checks of these services succeed."""

        def is_healthy(name: str) -> bool:
            is_running = self.podman("inspect", "--format", "{{.State.Running}}", name).strip() == "true"
            assert is_running, self.log(name)
            return not self.podman.attempt("exec", name, *SERVICES[name]["healthcheck"]["test"][1:]).returncode

        until(lambda: all(map(is_healthy, names)))

    def log(self, name: str) -> str:
        """Return all output of a container."""
        done = self.podman.attempt("logs", name)
        return done.stdout + done.stderr

    def hosts(self) -> dict[str, str]:
        """Return the address of each host of the fleet, by its ID, also while the status has a problem."""
        status = json.loads(self.podman.attempt("exec", "h3", "boreal", "status", "--json").stdout)
        return {each["host"]["name"]: each["host"]["address"] for each in status["hosts"]}


class Writer:
    """Inserts numbers until it is stopped. `acknowledged` has the monotonic time of each commit."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.acknowledged: dict[int, float] = {}
        self.failed_count = 0
        self.stopped = threading.Event()

    def run(self) -> None:
        numbers = itertools.count()
        while not self.stopped.wait(0.05):
            with contextlib.suppress(psycopg.OperationalError), psycopg.connect(self.url, autocommit=True) as session:
                self._write(session, numbers)

    def _write(self, session: psycopg.Connection, numbers: Iterator[int]) -> None:
        try:
            while not self.stopped.wait(0.02):
                session.execute("INSERT INTO numbers VALUES (%s)", [number := next(numbers)])
                self.acknowledged[number] = time.monotonic()
        except psycopg.OperationalError:
            self.failed_count += 1
            raise

    def wait_for_commits(self) -> None:
        count = len(self.acknowledged)
        until(lambda: len(self.acknowledged) > count + 20)


def start_fleet(compose: Compose) -> str:
    """Run the commands in the header of compose.yaml up to the first write, and return the cluster's URL."""
    commands = [shlex.split(each) for each in re.findall(r"^# .*docker compose exec (?:-T )?(.*?)\)?$", TEXT, re.M)]
    token, create, write, _ = commands
    compose.create("h1", f"{SUBNET}.11")
    compose.wait("h1")
    compose.token = compose.podman("exec", *token).strip()

    # The others start while the fleet cannot be reached.
    compose.podman("stop", "h1")
    compose.create("h2", f"{SUBNET}.12")
    compose.create("h3", f"{SUBNET}.13")
    until(lambda: all("could not join the fleet yet" in compose.log(name) for name in ("h2", "h3")))
    compose.podman("start", "h1")
    compose.wait("h2", "h3")

    login = conninfo_to_dict(compose.podman("exec", *create).strip())

    # On a slow machine, the first start of the members takes longer than the command waits for its connection.
    until(lambda: not compose.podman.attempt("exec", *write[:-1], "SELECT").returncode)
    compose.podman("exec", *write)

    ports = [each["ports"][0].split(":")[1] for each in SERVICES.values()]
    places = {"host": ",".join(["127.0.0.1"] * len(ports)), "port": ",".join(ports), "sslmode": "require"}
    timeouts = {"connect_timeout": 10, "tcp_user_timeout": 5000, "keepalives_idle": 5, "keepalives_interval": 1}
    return make_conninfo(user=login["user"], password=login["password"], dbname="postgres", **places, **timeouts)


def test_three_containers_survive_the_loss_and_the_move_of_one(podman: Podman) -> None:
    compose = Compose(podman)
    writer = Writer(url := start_fleet(compose))
    podman("exec", "h1", "boreal", "sql", "shop", "-c", "CREATE TABLE numbers (n int PRIMARY KEY)")
    hosts = compose.hosts()

    # Only the service itself, and the init that has started it, were given the token.
    secret = compose.token.rpartition("/")[2]
    holders = podman("exec", "h2", "sh", "-c", f"grep -ls {secret} /proc/[0-9]*/environ || true").split()
    commands = [podman.attempt("exec", "h2", "cat", each.replace("environ", "cmdline")).stdout for each in holders]
    assert all("serve" in each.split("\0") for each in commands if each), commands
    assert podman.attempt("exec", "h2", "grep", "-rqD", "skip", secret, "/var/lib/boreal").returncode == 1
    assert secret not in "".join(map(compose.log, SERVICES))

    with ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as closing:
        writing = pool.submit(writer.run)
        closing.callback(writer.stopped.set)
        writer.wait_for_commits()

        # Each commit after the first return needs the member that has returned. h1 keeps its name in DNS, while h2
        # changes its fleet_host too.
        returns = {"h1": (f"{SUBNET}.21", {}), "h2": (f"{SUBNET}.22", {"BOREAL_FLEET_HOST": f"{SUBNET}.22"})}
        for name, (address, variables) in returns.items():
            podman("kill", name)
            podman("rm", "--force", name)
            writer.wait_for_commits()
            compose.create(name, address, **variables)
            compose.wait(name)
        assert compose.hosts() == {key: f"{SUBNET}.22" if each == "h2" else each for key, each in hosts.items()}
        podman("kill", "h3")
        writer.wait_for_commits()
    writing.result()

    with psycopg.connect(url) as session:
        assert {number for (number,) in session.execute("TABLE numbers")} >= writer.acknowledged.keys()
    assert "replicated" in podman("exec", "h2", "boreal", "sql", "shop", "-c", "TABLE notes")
    pause_seconds = max(later - earlier for earlier, later in itertools.pairwise(writer.acknowledged.values()))
    print(f"{len(writer.acknowledged)} commits, {writer.failed_count} failed, longest pause {pause_seconds:.1f} s")


def test_a_single_node_needs_a_password_from_outside(podman: Podman) -> None:
    podman("run", "--detach", "--name", "boreal", "--network", NETWORK, "-p", "127.0.0.1:5433:5433", *LIMITS, IMAGE)
    until(lambda: not podman.attempt("healthcheck", "run", "boreal").returncode)
    login = "host=127.0.0.1 port=5433 user=postgres dbname=postgres"
    with pytest.raises(psycopg.OperationalError, match="password"):
        psycopg.connect(login).close()

    podman("exec", "boreal", "boreal", "sql", "ALTER ROLE postgres PASSWORD 'choose one'")
    with psycopg.connect(login, password="choose one") as session:
        assert session.execute("SELECT 1").fetchall() == [(1,)]
