"""Clusters of real fleets grow and shrink under Locust without a failed transaction."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psycopg
import pytest
import urllib3
from psycopg.conninfo import make_conninfo

from deploy.control.fleet.state import Node
from frontend.wire.cancellation import NODE_SHIFT
from journal.proposals.transaction_ids import LEASED_NODES
from loadtest.target import foreign_environment
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Described, Fleet
from tests.deploy.control.fleet.test_restoration import public_path as public_path
from tests.deploy.server.keys.places import key_file, mounted_disk

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

SETTINGS = {
    "idle_seconds": 2,
    "grow_seconds": 2,
    "shrink_seconds": 5,
    "gateways_max": 2,
    "cluster_settings.slice_ms_max": 1000,  # on a slow machine, forked workers would take the load
}


@pytest.fixture(autouse=True)
def small_cores(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).with_name("small_cores")))


class Shop:
    """A cluster with the tables of `locustfile.py`."""

    def __init__(self, fleet: Fleet, cluster: Described) -> None:
        self.fleet, self.cluster, self.began = fleet, cluster, time.monotonic()
        self.run("CREATE TABLE item (id int PRIMARY KEY, name text); CREATE TABLE sale (id uuid PRIMARY KEY, pid int)")
        self.run("INSERT INTO item SELECT g, g FROM generate_series(1, 1000) g")

    def run(self, statement: str) -> list[tuple[Any, ...]]:
        return self.fleet.run(min(self.fleet.services), self.cluster, statement)

    def extras(self, role: str = "", state: str = "member") -> list[Node]:
        nodes = [node for each in self.fleet.status().placements for node in each.extras]
        return [node for node in nodes if not role or (node.slot.role, node.state) == (role, state)]

    def host_of(self, node: Node) -> int:
        return next(number for number in self.fleet.services if self.fleet.name(number) == node.host)

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        while not condition():
            time.sleep(2)
        print(f"{time.monotonic() - self.began:.0f} s: {what}", flush=True)

    def used_gateway_count(self) -> int:
        return sum(number in LEASED_NODES for (number,) in self.run(f"SELECT DISTINCT pid >> {NODE_SHIFT} FROM sale"))

    def gateway_session(self) -> psycopg.Connection[tuple[Any, ...]]:
        while (session := self.fleet.connect(0, self.cluster)).info.backend_pid >> NODE_SHIFT not in LEASED_NODES:
            session.close()
        session.execute("LISTEN pinned")  # so that it cannot move
        return session

    @contextlib.contextmanager
    def load(self, user_count: int, pause_seconds: float = 0.0) -> Iterator[None]:
        """Run Locust, and check that nothing has failed or was retried, and that every commit is there."""
        number = min(self.fleet.hosts_of(self.cluster["identifier"]))  # a proxy could be the bottleneck
        addresses, host = self.fleet.services[number].addresses, self.cluster["endpoint"]
        token = self.fleet.client().generate_db_connect_admin_auth_token(host)
        target = make_conninfo(
            "user=admin dbname=postgres", host=host, hostaddr=addresses.pg_address, port=addresses.pg_port
        )
        command = [sys.executable, "-m", "locust", "-f", str(Path(__file__).with_name("locustfile.py")), "-H", target]
        command += f"--headless --only-summary --stop-timeout 60 -r 4 -u {user_count}".split()
        environment = foreign_environment() | {"PGPASSWORD": token, "PAUSE_SECONDS": str(pause_seconds)}
        keys, log = (self.fleet.root / f"locust-{user_count}.{suffix}" for suffix in ("keys", "log"))
        with (
            keys.open("w") as output,
            log.open("w") as errors,
            subprocess.Popen(command, env=environment, stdout=output, stderr=errors) as locust,
        ):
            try:
                yield
            finally:
                locust.terminate()
        summary = log.read_text()
        print(*[line for line in summary.splitlines() if line.startswith("SQL")][:1])
        assert (locust.returncode, "RETRY" in summary, "Traceback" in summary) == (0, False, False), summary
        assert set() < set(keys.read_text().split()) <= {key for (key,) in self.run("SELECT id::text FROM sale")}

    def check_shrunk(self) -> None:
        self.wait("members alone", lambda: not self.extras())
        self.fleet.sleep()
        self.wait("asleep", lambda: not list(self.fleet.root.glob("*/service/clusters/*-1???")))
        assert self.run("TABLE sys.ranges") == []


def test_rising_and_falling_load(tmp_path: Path) -> None:
    with Fleet(tmp_path, EAST, EAST, OHIO, WEST, **SETTINGS) as fleet:
        shop = Shop(fleet, fleet.pair()[0])
        fleet.sleep()
        shop.wait("asleep", lambda: not shop.extras())
        with shop.load(1, pause_seconds=1.0):
            with shop.load(24):
                shop.wait("a gateway commits", shop.used_gateway_count)
                assert {(node.slot.region, node.is_secondary) for node in shop.extras()} == {(EAST, True)}
                session = shop.gateway_session()
            with session:
                session.execute("CREATE TEMPORARY TABLE kept AS SELECT 1; LISTEN news")
                shop.wait("one gateway waits", lambda: not shop.extras("gateway") and len(shop.extras()) == 1)
                shop.run("NOTIFY news")
                assert len(list(session.notifies(stop_after=1))) == 1
                assert session.execute("SELECT count(*) FROM kept, item").fetchone() == (1000,)
            shop.wait("shrunk under light load", lambda: not shop.extras())
        shop.check_shrunk()


def test_sessions_move_to_a_gateway_and_back_and_off_a_drained_host(tmp_path: Path) -> None:
    with Fleet(tmp_path, EAST, EAST, EAST, EAST, **SETTINGS) as fleet, ThreadPoolExecutor(12) as threads:
        shop, stop, numbers = Shop(fleet, fleet.client().create_cluster()), threading.Event(), set[int]()
        host = min(fleet.hosts_of(shop.cluster["identifier"]))
        sessions = [
            fleet.connect(each, shop.cluster) for each in fleet.hosts_of(shop.cluster["identifier"]) for _ in range(4)
        ]

        def node_of(session: psycopg.Connection[tuple[Any, ...]]) -> int:
            query = "SELECT pg_backend_pid(), max(md5(name)) FROM item"
            return int(session.execute(query).fetchall()[0][0]) >> NODE_SHIFT

        def work(session: psycopg.Connection[tuple[Any, ...]]) -> None:
            while not stop.is_set():
                numbers.add(node_of(session))

        working = [threads.submit(work, each) for each in sessions]
        try:
            shop.wait("moved to a gateway", lambda: any(each in LEASED_NODES for each in numbers.copy()))
        finally:
            stop.set()
        assert not any(each.exception() for each in working)
        shop.wait("members alone", lambda: not shop.extras())
        time.sleep(8)  # long enough to pause, unless the machine is slow
        assert not any(node_of(each) in LEASED_NODES for each in sessions)
        fleet.drain(fleet.name(host))
        shop.wait("drained", lambda: not (fleet.data(host) / "clusters" / shop.cluster["identifier"]).exists())
        for session in sessions:
            with session:
                session.execute("INSERT INTO sale VALUES (gen_random_uuid())")
        assert shop.run("SELECT count(*) FROM sale") == [(len(sessions),)]


def test_a_single_region_cluster_is_branched_and_deleted_while_grown(tmp_path: Path) -> None:
    with Fleet(tmp_path, EAST, EAST, EAST, **SETTINGS, profile="postgres") as fleet:
        shop = Shop(fleet, fleet.client().create_cluster(deletionProtectionEnabled=False))
        identifier = shop.cluster["identifier"]
        with shop.load(24):
            shop.wait("a gateway commits", shop.used_gateway_count)
            gateway, session = shop.extras("gateway")[0], shop.gateway_session()
            service = fleet.services[shop.host_of(gateway)]
            headers = urllib3.make_headers(basic_auth=f"{service.key.id}:{service.key.secret}")
            with urllib3.PoolManager() as http:
                metrics = http.request("GET", f"{service.addresses.api_url}/metrics", headers=headers).data.decode()
            assert f'boreal_cluster_awake{{cluster="{identifier}",gateway="{gateway.name}"}} 1' in metrics
        with contextlib.closing(session):
            dsql = fleet.client(parameter_validation=False)
            branch = dsql.create_cluster(source={"pointInTime": {"sourceClusterIdentifier": identifier}})
            shop.wait("branched", lambda: dsql.get_cluster(identifier=branch["identifier"])["status"] != "CREATING")
            assert fleet.run(0, branch, "SELECT count(*) FROM sale") == shop.run("SELECT count(*) FROM sale")
            assert fleet.run(0, branch, "TABLE sys.ranges") == []
            dsql.delete_cluster(identifier=identifier)
            shop.wait("erased", lambda: not list(tmp_path.glob(f"*/service/clusters/{identifier}*")))


def test_a_secondary_gateway_of_an_isolated_encrypted_cluster_has_all_features(public_path: Path) -> None:
    key, mark = key_file(public_path / "key"), "r7Qx2LmV9zKd"
    settings = SETTINGS | {"kms_keys_allowed": [key], "isolate_accounts": True, "profile": "postgres"}
    with mounted_disk(public_path, size="3G") as disk:
        for number in range(3):
            (disk.path / str(number)).mkdir(0o755)
        with Fleet(disk.path, EAST, EAST, EAST, **settings) as fleet:
            shop = Shop(fleet, fleet.client().create_cluster(kmsEncryptionKey=key))
            shop.run(
                f"CREATE EXTENSION vector; CREATE TABLE v AS SELECT i, '{mark}' AS note, ARRAY[i, 0]::vector(2) AS e "
                "FROM generate_series(1, 30000) i"
            )
            shop.run("CREATE INDEX ON v USING hnsw (e vector_l2_ops) WHERE i <= 300")
            with shop.load(24):
                shop.wait("a gateway commits", shop.used_gateway_count)
                session = shop.gateway_session()

            def check_features(total: int) -> None:
                nearest = "SELECT i FROM v WHERE i <= 300 ORDER BY e <-> '[7.1,0]' LIMIT 3"
                assert session.execute(nearest).fetchall() == [(7,), (8,), (6,)]
                report = "SELECT note, sum(i) FROM v GROUP BY note"
                shop.wait("columns", lambda: "DuckDB" in str(session.execute(f"EXPLAIN ANALYZE {report}").fetchall()))
                assert session.execute(report).fetchall() == [(mark, total)]

            with session:
                session.execute("SET boreal.analytics = always")
                check_features(sum(range(30001)))

                # The gateway outlives the process of the member whose files it has open.
                for number in fleet.services:
                    lock = fleet.data(number) / "clusters" / shop.cluster["identifier"] / "data" / "lock"
                    os.kill(int(lock.read_text()), signal.SIGKILL)
                    fleet.settle()
                shop.run("UPDATE v SET i = 0 WHERE i = 30000")
                check_features(sum(range(30000)))
        assert not disk.readable([mark])
