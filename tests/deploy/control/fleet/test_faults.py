"""Faults of a fleet that need real processes or the launcher. `tests/simulation/fleet` has the others."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx2
import psycopg
import pytest

from deploy.control.service.supervisor import LATE_SECONDS
from deploy.control.service.wake_file import read_wake_time
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, boreal, until
from tests.deploy.control.service.aws import QUICKLY, Service, refused

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]


def test_a_node_that_its_clients_crash_is_no_problem_of_its_host(tmp_path: Path) -> None:
    with Fleet(tmp_path, *[EAST] * 3) as fleet:
        cluster = fleet.client().create_cluster()
        data = fleet.data(0) / "clusters" / cluster["identifier"] / "data"
        while True:
            with (
                contextlib.suppress(psycopg.OperationalError, ProcessLookupError),
                fleet.connect(0, cluster),
            ):
                os.kill(int((data / "lock").read_text()), signal.SIGKILL)  # as the kernel does at the memory limit
            status = fleet.status()
            if any("keep crashing" in text for host in status.hosts for text in host.warnings):
                break
        assert not [each for each in status.problems if cluster["identifier"] in each]


def test_clusters_outlive_the_system_cluster(tmp_path: Path) -> None:
    regions = (EAST, EAST, EAST, OHIO, WEST)
    with Fleet(tmp_path, *regions, idle_seconds=0.3, region_sets=[[EAST, OHIO, "us-west-1"]]) as fleet:
        refused(
            "ValidationException",
            "region_sets",
            fleet.client().create_cluster,
            multiRegionProperties={"witnessRegion": WEST},
        )
        until(lambda: fleet.hosts_of("system") == {0, 3, 4})
        assert "nothing to recover" in boreal("fleet", "recover", "--yes", "--data", fleet.data(1), status=1)
        cluster = fleet.client().create_cluster()
        fleet.kill(*range(5))
        fleet.start(0, 1, 2)
        fleet.run(1, cluster, "CREATE TABLE t AS SELECT 1")
        assert fleet.client().get_cluster(identifier=cluster["identifier"])["status"] == "ACTIVE"
        refused("InternalServerException", "system cluster is unavailable", fleet.client().create_cluster)
        fleet.stop(1)
        for file in fleet.data(1).glob("fleet.db*"):  # the others have a newer copy
            file.unlink()
        fleet.start(1)
        assert "left alone" in boreal("fleet", "recover", "--yes", "--data", fleet.data(1))
        point = {"sourceClusterIdentifier": cluster["identifier"], "target": {"timestamp": time.time()}}
        clone = fleet.client().create_cluster(source={"pointInTime": point})
        fleet.client().get_waiter("cluster_active").wait(identifier=clone["identifier"], WaiterConfig=QUICKLY)
        fleet.settle()
        assert "has continued the fleet without" in fleet.start_fenced(3)
        assert fleet.hosts_of("system") == {0, 1, 2}
        assert len(fleet.client(EAST, 2).list_clusters()["clusters"]) == 2
        assert fleet.run(2, cluster, "TABLE t") == [(1,)]


def test_a_plain_service_joins_and_its_clones_are_replicated(tmp_path: Path) -> None:
    with Service(tmp_path / "1") as plain:
        old, key = plain.client().create_cluster(tags={"a": "b"}), plain.key
        with plain.connect(old) as connection:  # large enough for a Raft snapshot
            connection.execute("CREATE TABLE t AS SELECT g, repeat(md5(g::text), 30) FROM generate_series(1, 20000) g")
    with Fleet(tmp_path, *[EAST] * 3, idle_seconds=0.3) as fleet:
        dsql, point = fleet.client(key=key), {"sourceClusterIdentifier": old["identifier"]}
        assert dsql.get_cluster(identifier=old["identifier"])["tags"] == {"a": "b"}
        clone = dsql.create_cluster(source={"pointInTime": {**point, "target": {"timestamp": time.time()}}})
        dsql.get_waiter("cluster_active").wait(identifier=clone["identifier"], WaiterConfig=QUICKLY)
        dsql._serializer = dsql._serializer._serializer  # boto3's validator requires a target
        branch = dsql.create_cluster(source={"pointInTime": point})
        dsql.get_waiter("cluster_active").wait(identifier=branch["identifier"], WaiterConfig=QUICKLY)
        fleet.destroy(1)
        for each in (old, clone, branch):
            assert fleet.run(2, each, "SELECT count(*) FROM t") == [(20000,)]


def test_a_sleeping_cluster_delivers_its_webhook_without_the_host_in_charge(tmp_path: Path) -> None:
    with (
        Fleet(tmp_path, *[EAST] * 3, idle_seconds=0.3, webhook_destinations_allowed=["127.0.0.1"]) as fleet,
        socket.socket() as receiver,
    ):
        receiver.bind(("127.0.0.1", 0))
        cluster, url = fleet.client().create_cluster(), f"http://127.0.0.1:{receiver.getsockname()[1]}"
        fleet.run(0, cluster, "CREATE TABLE t (id int PRIMARY KEY)")
        fleet.run(0, cluster, f"SELECT sys.create_webhook('w', '{url}')")
        fleet.run(0, cluster, "INSERT INTO t VALUES (1)")
        directories = [fleet.data(number) / "clusters" / cluster["identifier"] for number in range(3)]
        while 0 in (times := [read_wake_time(each) for each in directories]):
            time.sleep(0.05)
        fleet.kill(next(number for number, wake_at in enumerate(times) if wake_at))
        receiver.listen()
        with receiver.accept()[0] as request:
            assert request.recv(4) == b"POST"


def test_a_fleet_on_one_machine(tmp_path: Path) -> None:
    flags = ("--regions", f"{EAST},{OHIO},{WEST}", "--wan", "20ms+30ms~2ms,4ms,4ms")
    with Service(tmp_path, *flags) as service:
        ohio = service.client(region_name=OHIO)
        cluster = ohio.create_cluster()
        token = ohio.generate_db_connect_admin_auth_token(cluster["endpoint"])
        with service.connect(cluster, token) as connection:
            connection.execute("CREATE TABLE t AS SELECT 1")
            began = time.monotonic()
            connection.execute("SELECT 1")
            assert time.monotonic() - began >= 0.05  # the first host proxies it to the other region
    (service.directory / "serve-options.json").unlink()  # like a directory of an earlier release
    shutil.rmtree(service.directory / "launcher")
    assert "belongs to a fleet" in boreal("serve", "--data", service.directory, status=1)
    assert "earlier --regions" in boreal("serve", "--data", service.directory, "--regions", EAST, status=1)
    with Service(tmp_path, *flags) as service, service.connect(cluster, token) as connection:
        assert connection.execute("TABLE t").fetchall() == [(1,)]


def test_members_agree_on_commits_although_their_hosts_have_other_settings(tmp_path: Path) -> None:
    fleet = Fleet(tmp_path, *[EAST] * 3)
    with fleet.config(1).open("a") as file:
        file.write("cluster_settings = { conflict_window_seconds = 1 }\n")
    with fleet:
        cluster = fleet.client().create_cluster()
        fleet.run(0, cluster, "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE other (id int)")
        with fleet.connect(0, cluster) as connection:
            connection.execute("BEGIN ISOLATION LEVEL SERIALIZABLE; TABLE t; INSERT INTO t VALUES (1)")
            fleet.run(2, cluster, "INSERT INTO other VALUES (1)")
            time.sleep(2)
            connection.execute("COMMIT")
        assert [fleet.run(number, cluster, "TABLE t") for number in range(3)] == [[(1,)]] * 3


def test_a_deletion_reaches_a_host_that_crashed_during_the_adoption(tmp_path: Path) -> None:
    with Service(tmp_path / "1") as plain:
        cluster = plain.client().create_cluster(deletionProtectionEnabled=False)
    record = plain.directory / "clusters" / cluster["identifier"] / "cluster.json"
    unadopted = record.read_bytes()
    with Fleet(tmp_path, *[EAST] * 3) as fleet:
        fleet.kill(1)
        record.write_bytes(unadopted)
        for file in fleet.data(1).glob("fleet.db*"):  # its copy of the state lacked the adoption too
            file.unlink()
        until(lambda: "system cluster is unavailable" not in str(fleet.status().problems))
        fleet.client(key=plain.key).delete_cluster(identifier=cluster["identifier"])
        fleet.start(1)
        with pytest.raises(psycopg.OperationalError, match="does not exist"):
            fleet.connect(1, cluster, key=plain.key)
        until(lambda: not record.parent.exists())


def test_a_login_waits_for_a_silent_node_that_is_the_only_one(tmp_path: Path) -> None:
    with Service(tmp_path) as service, ThreadPoolExecutor(1) as pool:
        cluster = service.client().create_cluster()
        health_check = f"{service.addresses.api_url}/ready/{cluster['identifier']}"
        with service.connect(cluster) as session, session.transaction():  # The transaction keeps the cluster awake.
            node = int((service.directory / "clusters" / cluster["identifier"] / "data/lock").read_text())

            # A node counts as silent only after its first report, which a slow machine may delay.
            while httpx2.get(health_check, timeout=None, trust_env=False).status_code != 503:
                os.kill(node, signal.SIGCONT)
                time.sleep(2)
                os.kill(node, signal.SIGSTOP)
                time.sleep(LATE_SECONDS + 1)

            login = pool.submit(service.connect, cluster)
            time.sleep(1)
            os.kill(node, signal.SIGCONT)
            login.result().close()
