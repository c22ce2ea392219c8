"""Measures `boreal serve`: what sleeping clusters cost, and whether falling asleep or being killed loses anything.

    python -m loadtest.service sleeping --count 1000     CPU time, disk, creation, wake-up and memory of used clusters
    python -m loadtest.service race --count 1000         connections that arrive while a cluster falls asleep
    python -m loadtest.service kill --count 100          SIGKILL of the service, the fork server or a cluster

Each run starts its own service in a temporary directory, prints one JSON object, and fails if a guarantee is broken.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import os
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any, Self

import boto3
import botocore.config
import botocore.exceptions
import psycopg

from loadtest.builds import ROOT
from loadtest.cpu_time import cpu_time_seconds
from loadtest.target import foreign_environment, free_port

WAIT_SECONDS_MAX = 90.0
ZONE = "dsql.us-east-1.on.aws"
Figures = dict[str, float]


def wait_until(condition: Callable[[], object]) -> None:
    """Poll until `condition` returns a true value. Raise TimeoutError after `WAIT_SECONDS_MAX`."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError("the condition did not become true")
        time.sleep(0.02)


def _children(process: int) -> list[int]:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return [int(each) for each in Path(f"/proc/{process}/task/{process}/children").read_text().split()]
    return []


def sourced(file: Path) -> dict[str, str]:
    """Return the variables that a shell script exports in an empty environment."""
    output = subprocess.check_output(["/bin/sh", "-c", '. "$0"; env', file], env={}, text=True)
    variables = dict(line.split("=", 1) for line in output.splitlines())
    return {name: value for name, value in variables.items() if f"export {name}=" in file.read_text()}


class Service:
    """A `boreal serve` process on free ports, which runs inside a `with` block.

    Args:
        directory: Receives the service's data and its log.
        settings: Service settings by name.

    Attributes:
        variables: The environment variables that the service has published for its clients.
        api: boto3's client of the API. It does not retry.
    """

    flags: tuple[str, ...] = ()
    tree = ROOT
    """The source tree whose Boreal runs."""

    def __init__(self, directory: Path, **settings: object) -> None:
        self.data, self.log = directory / "service", directory / "log"
        self.pg_port, self.api_port = free_port(), free_port()
        self.settings = settings

    def __enter__(self) -> Self:
        self.start()
        self.variables = sourced(self.data / "dsql.env")
        self.api = self.client("us-east-1")
        return self

    def client(self, region: str) -> Any:
        """Return a new client of the API, like `api`."""
        return boto3.Session(
            self.variables["AWS_ACCESS_KEY_ID"], self.variables["AWS_SECRET_ACCESS_KEY"], region_name=region
        ).client(
            "dsql",
            endpoint_url=self.variables["AWS_ENDPOINT_URL_DSQL"],
            config=botocore.config.Config(retries={"total_max_attempts": 1}, proxies={}, parameter_validation=False),
        )

    def __exit__(self, *_: object) -> None:
        self.stop()
        self.api.close()

    def start(self) -> None:
        """Start the service and wait until it is ready. Raise RuntimeError if it exits instead."""
        command = [sys.executable, "-m", "deploy.cli", "serve", "--data", str(self.data)]
        command += ["--pg-port", str(self.pg_port), "--api-port", str(self.api_port), *self.flags]
        settings = {f"BOREAL_{name.upper()}": str(value) for name, value in self.settings.items()}
        if self.tree != ROOT:
            # Processes that start in another directory would import the installed checkout.
            settings["PYTHONPATH"] = str(self.tree)
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                command,
                stdout=subprocess.PIPE,
                stderr=log,
                env=foreign_environment() | settings,
                cwd=self.tree,
            )
        assert self.process.stdout is not None
        if b"ready" not in self.process.stdout.readline():
            self.stop()
            raise RuntimeError(f"the service did not start: {self.log.read_text()}")

    def stop(self, number: int = signal.SIGTERM) -> int:
        """Send a signal, wait for the service to exit, and return its exit status."""
        with self.process:
            self.process.send_signal(number)
        return self.process.returncode

    def create(self) -> str:
        """Create a cluster that can be deleted, and return its identifier."""
        return str(self.api.create_cluster(deletionProtectionEnabled=False)["identifier"])

    def branch(self, source: str) -> str:
        """Create a branch, wait until it is no longer CREATING, and return its identifier."""
        cluster = self.api.create_cluster(source={"pointInTime": {"sourceClusterIdentifier": source}})["identifier"]
        wait_until(lambda: self.api.get_cluster(identifier=cluster)["status"] != "CREATING")
        return str(cluster)

    def login(self, cluster: str, region: str = "us-east-1") -> dict[str, Any]:
        """Return libpq's parameters for the role admin of a cluster, with a new token."""
        host = f"{cluster}.dsql.{region}.on.aws"
        return {
            "host": host,
            "hostaddr": "127.0.0.1",
            "port": self.pg_port,
            "user": "admin",
            "dbname": "postgres",
            "password": self.api.generate_db_connect_admin_auth_token(host, region),
            "sslmode": "verify-full",
            "sslrootcert": self.variables["DSQL_PGSSLROOTCERT"],
        }

    def connect(self, cluster: str, **options: Any) -> psycopg.Connection[tuple[Any, ...]]:
        """Return a new connection to a cluster, in autocommit mode."""
        return psycopg.connect(**self.login(cluster) | options, autocommit=True)

    def query(self, cluster: str, text: str) -> list[tuple[Any, ...]]:
        """Run one statement on a connection of its own, and return its rows."""
        with self.connect(cluster) as connection:
            cursor = connection.execute(text.encode())
            return cursor.fetchall() if cursor.description else []

    def fork_servers(self) -> list[int]:
        """Return the ID of the clusters' parent process, or [] if there is none."""
        return _children(self.process.pid)

    def awake(self) -> dict[str, int]:
        """Return the process ID of each cluster that is awake, by identifier."""
        found = {}
        for process in itertools.chain(*map(_children, self.fork_servers())):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has just exited
                if (directory := Path(f"/proc/{process}/cwd").readlink()).name == "data":
                    found[directory.parent.name] = process
        return found

    def sleep_count(self, cluster: str = "") -> int:
        """Return how often a cluster, or any cluster, has gone to sleep."""
        return self.log.read_text().count(f"{cluster}: asleep")


def clusters_bytes(service: Service) -> int:
    """Return the disk space that the files of all clusters take."""
    total = 0
    for path in (service.data / "clusters").rglob("*"):
        with contextlib.suppress(FileNotFoundError):  # A cluster that is awake replaces its files.
            total += path.lstat().st_blocks * 512
    return total


def sleeping(service: Service, count: int, rest_seconds: float = 60.0) -> Figures:
    """Create `count` clusters, write 1,000 rows to each, let them sleep, and wake up to 20 of them again."""
    clusters, creations, wakes, sizes = [], [], [], []
    for _ in range(count):
        began = time.perf_counter()
        clusters.append(service.create())
        with service.connect(clusters[-1]) as connection:
            connection.execute("SELECT 1")
            creations.append(time.perf_counter() - began)
            connection.execute("CREATE TABLE t (id int PRIMARY KEY, name text)")
            connection.execute("INSERT INTO t SELECT i, md5(i::text) FROM generate_series(1, 1000) i")
    wait_until(lambda: not service.awake())
    service.api.close()  # the service checks open connections once a second, and once more after the last one
    time.sleep(min(rest_seconds, 2.0))

    # The host's periodic steps slow down during the first two periods. Another may include the ledger's commit, those
    # steps, or the search for due verifications.
    rates, period_seconds = [], rest_seconds / 6
    for _ in range(6):
        before = cpu_time_seconds(service.process.pid)
        time.sleep(period_seconds)
        rates.append(1000 * (cpu_time_seconds(service.process.pid) - before) / period_seconds)
    disk_bytes = clusters_bytes(service)
    for cluster in clusters[:20]:
        login = service.login(cluster)
        began = time.perf_counter()
        with psycopg.connect(**login) as connection:
            row = connection.execute("SELECT name FROM t WHERE id = 1").fetchone()
            wakes.append(time.perf_counter() - began)
            assert row == ("c4ca4238a0b923820dcc509a6f75849b",)
            assert connection.execute("SELECT count(*) FROM t").fetchone() == (1000,)
            sizes.append(_memory_bytes(service.awake()[cluster], "Private_Dirty"))
        wait_until(lambda: not service.awake())
    return {
        "rest_cpu_ms_per_second": statistics.mean(rates),
        "rest_cpu_lowest_ms_per_second": min(rates),
        "disk_mb": disk_bytes / 1e6,
        "creation_and_first_answer_median_ms": 1000 * statistics.median(creations),
        "creation_and_first_answer_max_ms": 1000 * max(creations),
        "wake_median_ms": 1000 * statistics.median(wakes),
        "wake_max_ms": 1000 * max(wakes),
        "awake_private_mb": statistics.median(sizes) / 1e6,
        "service_mb": sum(_memory_bytes(each, "Pss") for each in (service.process.pid, *service.fork_servers())) / 1e6,
    }


def _memory_bytes(process: int, field: str) -> int:
    words = Path(f"/proc/{process}/smaps_rollup").read_text().split()
    return int(words[words.index(f"{field}:") + 1]) << 10


def race(service: Service, count: int) -> Figures:
    """Make `count` connections that each write a row, timed around the end of the idle time. Any failure raises."""
    cluster = service.create()
    service.query(cluster, "CREATE TABLE t (id int PRIMARY KEY)")

    def write(number: int) -> None:
        time.sleep(random.uniform(0, 0.1))  # covers the idle time and the shutdown that follows it
        service.query(cluster, f"INSERT INTO t VALUES ({number})")

    with ThreadPoolExecutor(2) as pool:
        for first in range(0, count, 2):
            list(pool.map(write, range(first, min(first + 2, count))))
    assert service.query(cluster, "SELECT count(*) FROM t") == [(count,)]
    return {"connections": count, "sleeps": service.sleep_count(cluster)}


def kill(service: Service, count: int) -> Figures:
    """Kill a cluster, the fork server and the service in turn, `count` times in all, during writes and API calls."""
    cluster, done = service.create(), threading.Event()
    service.query(cluster, "CREATE TABLE t (id int PRIMARY KEY)")
    rows: list[int] = []
    created: dict[str, str] = {}

    def write() -> None:
        numbers = itertools.count()
        while not done.wait(0.05):
            with contextlib.suppress(psycopg.OperationalError), service.connect(cluster) as connection:
                while not done.wait(0.01):
                    connection.execute("INSERT INTO t VALUES (%s)", [number := next(numbers)])
                    rows.append(number)

    def call() -> None:
        for text in map(str, itertools.count()):
            if done.wait(0.1):
                return
            with contextlib.suppress(botocore.exceptions.ConnectionError, botocore.exceptions.HTTPClientError):
                made = service.api.create_cluster()
                created[made["identifier"]] = ""
                service.api.tag_resource(resourceArn=made["arn"], tags={"number": text})
                created[made["identifier"]] = text

    def progress() -> None:
        row_count, call_count = len(rows), len(created)
        # Two rows, because the first one may have been acknowledged before the last kill.
        wait_until(lambda: (len(rows) > row_count + 1 and len(created) > call_count) or any(map(Future.done, clients)))

    with ThreadPoolExecutor(2) as pool:
        clients = [pool.submit(write), pool.submit(call)]
        try:
            for victim in itertools.islice(itertools.cycle(("cluster", "fork server", "service")), count):
                progress()
                time.sleep(random.uniform(0, 0.2))
                process = service.awake()[cluster]
                if victim == "service":
                    service.stop(signal.SIGKILL)
                    service.start()
                else:
                    os.kill(process if victim == "cluster" else service.fork_servers()[0], signal.SIGKILL)
                wait_until(lambda: not _is_running(process))  # noqa: B023 - the lambda is called immediately
            progress()
        finally:
            done.set()
        for client in clients:
            client.result()
    assert not set(rows) - {row[0] for row in service.query(cluster, "SELECT id FROM t")}
    for identifier, text in created.items():
        found = service.api.get_cluster(identifier=identifier)
        assert not text or found["tags"] == {"number": text}
    return {"kills": count, "rows_acknowledged": len(rows), "clusters_acknowledged": len(created)}


def _is_running(process: int) -> bool:
    try:
        return Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


RUNS: dict[str, tuple[Callable[[Service, int], Figures], float]] = {
    "sleeping": (sleeping, 0.2),
    "race": (race, 0.01),
    "kill": (kill, 5.0),
}
"""Each run, and the idle time of its service in seconds."""


def main() -> None:
    """Run the measurement that the command line names, and print its figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("run", choices=RUNS)
    parser.add_argument("--count", type=int, default=100, help="number of clusters, connections or kills")
    arguments = parser.parse_args()
    run, idle_seconds = RUNS[arguments.run]
    with (
        tempfile.TemporaryDirectory(prefix="boreal-service-") as directory,
        Service(Path(directory), idle_seconds=idle_seconds) as service,
    ):
        print(json.dumps({name: round(value, 3) for name, value in run(service, arguments.count).items()}))


if __name__ == "__main__":
    main()
