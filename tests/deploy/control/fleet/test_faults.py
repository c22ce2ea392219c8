"""A fleet loses hosts, and repairs itself."""

from __future__ import annotations

import contextlib
import itertools
import os
import random
import shutil
import signal
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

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


def test_a_cluster_wakes_without_any_one_region(tmp_path: Path) -> None:
    with Fleet(tmp_path, EAST, OHIO, WEST, idle_seconds=0.3, host_lost_seconds=1, idle_status_seconds=1) as fleet:
        pair = fleet.pair()
        fleet.run(0, pair[0], "CREATE TABLE t (id int PRIMARY KEY)")
        for down, up in ((0, 1), (1, 0), (2, 1)):
            fleet.sleep()
            fleet.kill(down)
            fleet.run(up, pair[up], f"INSERT INTO t VALUES ({down})")
            fleet.client().tag_resource(resourceArn=pair[0]["arn"], tags={str(down): ""})
            assert any("repairs are paused" in each for each in fleet.status().problems)
            fleet.sleep()
            fleet.start(down)
            # Without a client, the returned member gets the commit that it has missed.
            until(lambda: not any(tmp_path.glob(f"*/*/clusters/{'?' * 26}/peers-lag")))
            fleet.settle()
        with fleet.frozen(1):
            assert fleet.run(0, pair[0], "SELECT count(*) FROM t") == [(3,)]
        until(lambda: fleet.client().get_cluster(identifier=pair[0]["identifier"])["status"] == "IDLE")


def test_a_member_that_restarts_with_its_host_wakes_the_others(tmp_path: Path) -> None:
    with Fleet(tmp_path, *[EAST] * 4, idle_seconds=1) as fleet:
        cluster = fleet.client().create_cluster()
        [number] = fleet.hosts_of(cluster["identifier"]) - fleet.hosts_of("system")  # nothing else runs there
        with contextlib.closing(fleet.connect(number, cluster)) as connection:
            connection.execute("BEGIN")
            fleet.kill(number)
        fleet.sleep()
        fleet.start(number)
        with fleet.connect(number, cluster) as connection:
            connection.execute("CREATE TABLE t ()")


def test_lost_and_drained_hosts_are_replaced_under_writes(tmp_path: Path) -> None:
    with Fleet(tmp_path, *[EAST] * 4, idle_seconds=1, host_lost_seconds=3) as fleet, ThreadPoolExecutor() as threads:
        busy, sleeping, unused = clusters = [fleet.client().create_cluster() for _ in range(3)]
        for each in (busy, sleeping):
            fleet.run(0, each, "CREATE TABLE t AS SELECT 0 AS id")
        acknowledged, done = [0], threading.Event()
        token = fleet.client().generate_db_connect_admin_auth_token(busy["endpoint"])

        def write() -> None:
            for number in itertools.takewhile(lambda _: not done.wait(0.1), itertools.count(1)):
                try:
                    with random.choice(list(fleet.services.values())).connect(busy, token) as connection:
                        connection.execute("INSERT INTO t VALUES (%s)", [number])
                        acknowledged.append(number)
                except psycopg.OperationalError:
                    continue

        writing = threads.submit(write)
        try:
            for number in range(4):  # in the end no founder is left, of any cluster or of the system cluster
                if number == 2:
                    boreal("fleet", "drain", fleet.name(number), "--data", fleet.data(0))
                    fleet.settle()
                    until(lambda: not any((fleet.data(2) / "clusters").iterdir()))
                fleet.destroy(number)
                fleet.settle()
                assert all(fleet.hosts_of(each["identifier"]) == set(fleet.services) for each in clusters)
                fleet.start(number)
        finally:
            done.set()
        writing.result()
        assert len(acknowledged) > 10
        for number in range(4):
            assert {row[0] for row in fleet.run(number, busy, "TABLE t")} >= set(acknowledged)
            assert fleet.run(number, sleeping, "TABLE t") == fleet.run(number, unused, "SELECT 0")


def test_a_repair_survives_crashes_at_any_step(tmp_path: Path) -> None:
    with Fleet(tmp_path, *[EAST] * 4, idle_seconds=1) as fleet:
        clusters = [fleet.client().create_cluster() for _ in range(4)]
        for each in clusters:
            fleet.run(0, each, "CREATE TABLE t AS SELECT generate_series(1, 5000)")
        for drained in range(4):
            drain = ("fleet", "drain", fleet.name(drained), "--data", fleet.data(0))
            boreal(*drain)
            for _ in range(2):
                time.sleep(random.uniform(0, 2))
                fleet.kill(*(victims := random.sample(range(4), random.choice([1, 2, 4]))))
                fleet.start(*victims)
            fleet.settle()
            for each in clusters:
                assert fleet.hosts_of(each["identifier"]) == {0, 1, 2, 3} - {drained}
                assert fleet.run(drained, each, "SELECT count(*) FROM t") == [(5000,)]
            boreal(*drain, "--cancel")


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
        fleet.stop(1)
        assert "nothing to recover" in boreal("fleet", "recover", "--yes", "--config", fleet.config(1), status=1)
        fleet.start(1)
        cluster, lost = fleet.client().create_cluster(), [fleet.name(3), fleet.name(4)]
        fleet.kill(*range(5))
        fleet.start(0, 1, 2)
        fleet.run(1, cluster, "CREATE TABLE t AS SELECT 1")
        assert fleet.client().get_cluster(identifier=cluster["identifier"])["status"] == "ACTIVE"
        refused("InternalServerException", "system cluster is unavailable", fleet.client().create_cluster)
        fleet.stop(1)
        for file in fleet.data(1).glob("fleet.db*"):  # the others have a newer copy
            file.unlink()
        boreal("fleet", "recover", "--yes", "--config", fleet.config(1))
        fleet.start(1)
        point = {"sourceClusterIdentifier": cluster["identifier"], "target": {"timestamp": time.time()}}
        clone = fleet.client().create_cluster(source={"pointInTime": point})  # although repairs are paused
        fleet.client().get_waiter("cluster_active").wait(identifier=clone["identifier"], WaiterConfig=QUICKLY)
        for name in lost:
            boreal("fleet", "drain", name, "--data", fleet.data(2))
        fleet.settle()
        fleet.start(3, 4)  # they have a majority of the old system cluster, and must give it up
        until(lambda: fleet.hosts_of("system") == {1, 3, 4})
        assert len(fleet.client(EAST, 4).list_clusters()["clusters"]) == 2
        assert fleet.run(4, cluster, "TABLE t") == [(1,)]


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


@pytest.mark.parametrize("pattern", ["data/journal/identity", "cluster.json"])
def test_a_damaged_steward_is_replaced(tmp_path: Path, pattern: str) -> None:
    with Fleet(tmp_path, EAST, OHIO, WEST, EAST, idle_seconds=0.3, host_lost_seconds=30) as fleet:
        first, second = fleet.pair()
        fleet.run(1, second, "CREATE TABLE t AS SELECT 1")
        fleet.settle()
        fleet.sleep()
        damaged = fleet.voter_of(first)
        fleet.stop(damaged)
        (fleet.data(damaged) / "clusters" / first["identifier"] / pattern).write_bytes(b"damage")
        (fleet.data(damaged) / "clusters" / first["identifier"] / "data/journal/checkpoint").unlink()  # its copy
        fleet.start(damaged)
        until(lambda: fleet.run(1, second, "TABLE t") and "member(s) on host" in str(fleet.status().problems))
        fleet.settle()
        assert fleet.voter_of(first) == 3 - damaged
        assert 1 not in [node.number for node in fleet.placement_of(1, first).nodes]
        assert fleet.run(damaged, first, "TABLE t") == [(1,)]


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


def test_slow_clones_do_not_delay_repairs(tmp_path: Path) -> None:
    with Fleet(tmp_path, *[EAST] * 4) as fleet:
        source = fleet.client().create_cluster()
        fleet.run(0, source, "CREATE TABLE t AS SELECT 1")
        (steward, _), (drained, _), _ = fleet.nodes_of(source)
        with fleet.branches_blocked(steward, source):
            for _ in range(30):  # the order of the turns is arbitrary
                fleet.branch(source)
            fleet.drain(fleet.name(drained))
            until(lambda: drained not in fleet.hosts_of(source["identifier"]))


def test_a_drained_host_stays_drained_when_another_restarts(tmp_path: Path) -> None:
    with Fleet(tmp_path, *[EAST] * 5) as fleet:
        drained, other = set(fleet.services) - fleet.hosts_of("system")
        fleet.drain(fleet.name(drained))
        for _ in range(3):
            fleet.stop(other)
            fleet.start(other)
            fleet.settle()
            assert [each.host.name for each in fleet.status().hosts if each.host.is_draining] == [fleet.name(drained)]


def test_a_clone_that_loses_its_second_member_fails_and_releases_its_hosts(tmp_path: Path) -> None:
    with Fleet(tmp_path, *[EAST] * 4) as fleet:
        source = fleet.client().create_cluster()
        fleet.run(0, source, "CREATE TABLE t AS SELECT 1")
        founder = fleet.nodes_of(source)[0][0]
        with fleet.branches_blocked(founder, source):
            clone = fleet.branch(source)
            obstacles = {number: fleet.data(number) / "clusters" / clone["identifier"] for number in fleet.services}
            for number in obstacles.keys() - {founder}:
                obstacles[number].touch()
        until(lambda: len(fleet.nodes_of(clone)) == 3)
        _, (second, _), (third, _) = fleet.nodes_of(clone)
        obstacles[second].unlink()
        until(lambda: (second, "member") in fleet.nodes_of(clone))
        name = fleet.name(second)
        fleet.destroy(second)
        obstacles[third].unlink()
        fleet.drain(name)
        until(lambda: fleet.client().get_cluster(identifier=clone["identifier"])["status"] == "FAILED")
        fleet.settle()
        until(lambda: not obstacles[founder].exists())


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


def test_a_clone_is_not_made_from_a_damaged_member(tmp_path: Path) -> None:
    with Fleet(tmp_path, *[EAST] * 3, idle_seconds=0.3, host_lost_seconds=3600) as fleet:
        source = fleet.client().create_cluster()
        fleet.run(0, source, "CREATE TABLE t AS SELECT 1")
        (damaged, _), (other, _), _ = fleet.nodes_of(source)
        fleet.sleep()
        (path := fleet.data(damaged) / "clusters" / source["identifier"] / "data/journal/identity").unlink()
        path.mkdir()  # A member with a corrupt file could be replaced before the clone begins.
        until(lambda: fleet.run(other, source, "TABLE t") and "member(s) on host" in str(fleet.status().problems))
        clone = fleet.branch(source)
        assert fleet.nodes_of(clone)[0][0] != damaged
        fleet.client().get_waiter("cluster_active").wait(identifier=clone["identifier"], WaiterConfig=QUICKLY)
        assert fleet.run(damaged, clone, "TABLE t") == [(1,)]


def test_the_sessions_of_a_replaced_member_hold_nothing(tmp_path: Path) -> None:
    with Fleet(tmp_path, *[EAST] * 4, profile="postgres") as fleet:
        cluster = fleet.client().create_cluster()
        lost, *others = fleet.hosts_of(cluster["identifier"])
        fleet.run(lost, cluster, "CREATE DATABASE other")
        name, slots = fleet.name(lost), "SELECT slot_name FROM pg_replication_slots"
        with contextlib.ExitStack() as closing:
            for number, database in ((lost, "other"), (others[0], "postgres"), (others[1], "postgres")):
                session = closing.enter_context(fleet.services[number].connect(cluster, database=database))
                session.execute("SELECT pg_create_logical_replication_slot(%s, 'pgoutput', true)", [f"s{number}"])
            time.sleep(2)  # a node records its databases once a second
            closing.enter_context(fleet.frozen(lost))  # the members of a killed service would stop cleanly
            fleet.drain(name)
            fleet.settle()
            until(lambda: (f"s{lost}",) not in fleet.run(others[0], cluster, slots))
            fleet.run(others[0], cluster, "DROP DATABASE other")
            assert set(fleet.run(others[0], cluster, slots)) == {(f"s{number}",) for number in others}
