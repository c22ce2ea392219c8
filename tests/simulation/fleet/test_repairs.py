"""A fleet loses hosts and members, repairs itself, and wakes its clusters without them.

Method: `scenarios`, with AWS's client and the operator's commands.
"""

from __future__ import annotations

import contextlib
import itertools
import random
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from deploy.server.admin.api import ControlError, MemberOrder, send_admin_request
from journal.errors import CorruptData, DirectoryLost, NodeFatal
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST
from tests.deploy.control.fleet.test_old_images import ROWS, A, B, C, create, fill, put_back, set_aside, take_image
from tests.deploy.control.service.aws import QUICKLY
from tests.simulation.fleet import faults
from tests.simulation.fleet.fleet import run_on
from tests.simulation.fleet.launcher import simulated
from tests.simulation.fleet.scenarios import Fleet, boreal, until
from tests.simulation.fleet.system.boreal import BUCKET_URL

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]


@simulated
def test_a_cluster_wakes_without_any_one_region() -> None:
    with Fleet(EAST, OHIO, WEST, idle_seconds=0.3, host_lost_seconds=1, idle_status_seconds=1) as fleet:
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
            until(lambda: not any(fleet.root.glob(f"*/*/clusters/{'?' * 26}/peers-lag")))
            fleet.settle()
        with fleet.frozen(1):
            assert fleet.run(0, pair[0], "SELECT count(*) FROM t") == [(3,)]
        until(lambda: fleet.client().get_cluster(identifier=pair[0]["identifier"])["status"] == "IDLE")


@simulated
def test_a_member_that_restarts_with_its_host_wakes_the_others() -> None:
    with Fleet(*[EAST] * 4, idle_seconds=1) as fleet:
        cluster = fleet.client().create_cluster()
        [number] = fleet.hosts_of(cluster["identifier"]) - fleet.hosts_of("system")  # nothing else runs there
        with contextlib.closing(fleet.connect(number, cluster)) as connection:
            connection.execute("BEGIN")
            fleet.kill(number)
        fleet.sleep()
        fleet.start(number)
        with fleet.connect(number, cluster) as connection:
            connection.execute("CREATE TABLE t ()")


@simulated
def test_lost_and_drained_hosts_are_replaced_under_writes() -> None:
    with Fleet(*[EAST] * 4, idle_seconds=1, host_lost_seconds=3) as fleet, ThreadPoolExecutor() as threads:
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


@simulated
def test_a_repair_survives_crashes_at_any_step() -> None:
    with Fleet(*[EAST] * 4, idle_seconds=1) as fleet:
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


@pytest.mark.parametrize("pattern", ["data/journal/identity", "cluster.json"])
@simulated
def test_a_damaged_steward_is_replaced(pattern: str) -> None:
    with Fleet(EAST, OHIO, WEST, EAST, idle_seconds=0.3, host_lost_seconds=30) as fleet:
        first, second = fleet.pair()
        fleet.run(1, second, "CREATE TABLE t AS SELECT 1")
        fleet.settle()
        fleet.sleep()
        damaged = fleet.voter_of(first)
        fleet.stop(damaged)
        fleet.expect(damaged, CorruptData)
        (fleet.data(damaged) / "clusters" / first["identifier"] / pattern).write_bytes(b"damage")
        (fleet.data(damaged) / "clusters" / first["identifier"] / "data/journal/checkpoint").unlink()  # its copy
        fleet.start(damaged)
        until(lambda: fleet.run(1, second, "TABLE t") and "member(s) on host" in str(fleet.status().problems))
        fleet.settle()
        assert fleet.voter_of(first) == 3 - damaged
        assert 1 not in [node.number for node in fleet.placement_of(1, first).nodes]
        assert fleet.run(damaged, first, "TABLE t") == [(1,)]


@simulated
def test_slow_clones_do_not_delay_repairs() -> None:
    with Fleet(*[EAST] * 4) as fleet:
        source = fleet.client().create_cluster()
        fleet.run(0, source, "CREATE TABLE t AS SELECT 1")
        (steward, _), (drained, _), _ = fleet.nodes_of(source)
        with fleet.branches_blocked(steward, source):
            for _ in range(30):  # the order of the turns is arbitrary
                fleet.branch(source)
            fleet.drain(fleet.name(drained))
            until(lambda: drained not in fleet.hosts_of(source["identifier"]))


@simulated
def test_a_drained_host_stays_drained_when_another_restarts() -> None:
    with Fleet(*[EAST] * 5) as fleet:
        drained, other = set(fleet.services) - fleet.hosts_of("system")
        fleet.drain(fleet.name(drained))
        for _ in range(3):
            fleet.stop(other)
            fleet.start(other)
            fleet.settle()
            assert [each.host.name for each in fleet.status().hosts if each.host.is_draining] == [fleet.name(drained)]


@simulated
def test_a_clone_that_loses_its_second_member_fails_and_releases_its_hosts() -> None:
    with Fleet(*[EAST] * 4) as fleet:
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


@simulated
def test_a_clone_is_not_made_from_a_damaged_member() -> None:
    with Fleet(*[EAST] * 3, idle_seconds=0.3, host_lost_seconds=3600) as fleet:
        source = fleet.client().create_cluster()
        fleet.run(0, source, "CREATE TABLE t AS SELECT 1")
        (damaged, _), (other, _), _ = fleet.nodes_of(source)
        fleet.sleep()
        fleet.expect(damaged, NodeFatal)
        (path := fleet.data(damaged) / "clusters" / source["identifier"] / "data/journal/identity").unlink()
        path.mkdir()  # A member with a corrupt file could be replaced before the clone begins.
        until(lambda: fleet.run(other, source, "TABLE t") and "member(s) on host" in str(fleet.status().problems))
        clone = fleet.branch(source)
        assert fleet.nodes_of(clone)[0][0] != damaged
        fleet.client().get_waiter("cluster_active").wait(identifier=clone["identifier"], WaiterConfig=QUICKLY)
        assert fleet.run(damaged, clone, "TABLE t") == [(1,)]


@simulated
def test_the_sessions_of_a_replaced_member_hold_nothing() -> None:
    with Fleet(*[EAST] * 4, profile="postgres") as fleet:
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


@simulated
def test_a_cluster_gains_uses_and_loses_a_standby() -> None:
    backups = {"backup_target": BUCKET_URL, "backup_seconds": 2}
    with Fleet(EAST, OHIO, WEST, EAST, idle_seconds=1, **backups) as fleet:
        fleet.stop(3)
        first, second = fleet.pair()
        fleet.run(0, first, "CREATE TABLE t AS SELECT 1 AS id")
        fleet.sleep()
        fleet.start(3)
        fleet.settle()
        assert "standby (member)" in boreal("fleet", "status", first["identifier"], "--data", fleet.data(0))

        with fleet.connect(1, second) as session, session.transaction():
            fleet.wait_for_voter(first, 0)
            until(lambda: fleet.raft_voters(3, first))
            data = fleet.data(0) / "clusters" / first["identifier"] / "data"
            order = MemberOrder("demote", "node-1", successor="node-4")
            with pytest.raises(ControlError, match="its successor has none"):
                run_on(fleet.host(0).computer, lambda: send_admin_request(data, order))
            fleet.stop(0)
            fleet.wait_for_voter(first, 3)
        fleet.start(0)
        fleet.settle()

        fleet.sleep()
        fleet.power_off(3)
        fleet.run(0, first, "INSERT INTO t VALUES (2)")
        with fleet.connect(0, first) as session, session.transaction():
            fleet.wait_for_voter(first, 0)
        fleet.sleep()
        fleet.power_off(2)  # the quorum needs the vote that has moved
        fleet.run(0, first, "INSERT INTO t VALUES (3)")
        fleet.start(2, 3)
        fleet.settle()

        fleet.drain(fleet.name(0))
        fleet.settle()
        assert fleet.hosts_of(first["identifier"]) == {1, 2, 3}
        with fleet.connect(0, first) as session, session.transaction():
            fleet.wait_for_voter(first, 3)
            assert session.execute("SELECT sum(id) FROM t").fetchone() == (6,)
        assert any((fleet.root / "backups" / "fleet" / first["identifier"]).iterdir())
        until(lambda: not any("backup" in str(each.warnings) for each in fleet.status().hosts))


@simulated
def test_a_member_without_its_journal_is_replaced_and_its_tables_are_kept() -> None:
    with Fleet(EAST, EAST, EAST, idle_seconds=0.3) as fleet:
        cluster = fleet.client().create_cluster()
        fleet.run(0, cluster, "CREATE TABLE t (i int PRIMARY KEY)")
        fleet.run(0, cluster, "INSERT INTO t VALUES (1)")
        fleet.sleep()
        fleet.expect(1, NodeFatal)
        shutil.rmtree(fleet.data(1) / "clusters" / cluster["identifier"] / "data/journal")
        with fleet.connect(0, cluster) as session, session.transaction():
            until(lambda: 4 in [node.number for node in fleet.placement_of(0, cluster).voters])
        assert fleet.run(1, cluster, "TABLE t") == [(1,)]
        until(lambda: "cannot be compared" in str([host.warnings for host in fleet.status().hosts]))
        assert any(fleet.data(1).glob("clusters/set-aside/*/data/view/*.sst"))


@pytest.mark.parametrize("steps", [[(B,), (C,)], [(B, C)]], ids=["in turn", "together"])
@simulated
def test_two_hosts_go_back_while_their_clusters_sleep(steps: list[tuple[int, ...]]) -> None:
    with Fleet(*[EAST] * 3, idle_seconds=1) as fleet:
        clusters = [create(fleet), create(fleet)]
        for number in (B, C):
            fleet.expect(number, DirectoryLost)  # The image lacks a cluster that is created later.
            fleet.sleep()
            fleet.stop(number)
            take_image(fleet, number)
            fleet.start(number)
            fleet.settle()
        if len(steps) > 1:
            clusters.append(create(fleet))
        for cluster in clusters:
            fill(fleet, cluster)
        for numbers in steps:
            fleet.sleep()
            for number in numbers:
                fleet.stop(number)
                put_back(fleet, number)
            fleet.start(*numbers)
            if len(steps) > 1:
                fleet.settle()
        for number in (B, C, A):
            assert [fleet.run(number, each, ROWS) for each in clusters] == [[(51, 50)]] * len(clusters)
        fleet.settle()
        until(lambda: not set_aside(fleet))


@simulated
def test_a_sleeping_member_without_its_data_is_noticed_and_rebuilt() -> None:
    with Fleet(*[EAST] * 3, idle_seconds=1) as fleet:
        cluster = create(fleet)
        fleet.expect(B, DirectoryLost)
        for _ in ("a founder", "its successor"):
            fleet.sleep()
            until(lambda: not fleet.status().awake)
            shutil.rmtree(fleet.data(B) / "clusters" / cluster["identifier"] / "data")
            assert fleet.status().problems
            fleet.settle()
            until(lambda: not set_aside(fleet))
        fleet.kill(A)
        assert fleet.run(B, cluster, ROWS) == [(1, 0)]


@pytest.mark.parametrize("restarts_again", [False, True])
@pytest.mark.parametrize("clock_behind_seconds", [0, 20])
@simulated
def test_a_host_that_goes_back_by_seconds_loses_no_commit(clock_behind_seconds: int, restarts_again: bool) -> None:
    """After a restart, transaction IDs begin at the mark in the image, and are ahead of the clock."""

    def insert(keys: range) -> None:
        for key in keys:
            fleet.run(0, east, f"INSERT INTO t VALUES ({key})")

    with Fleet(EAST, OHIO, WEST) as fleet, faults.wrong_clock(fleet.host(0), -clock_behind_seconds):
        east, ohio = fleet.pair()
        fleet.run(0, east, "CREATE TABLE t (id int PRIMARY KEY)")
        with fleet.connect(1, ohio) as session, session.transaction():  # It keeps the cluster awake.
            fleet.kill(0)
            take_image(fleet, 0)
            fleet.start(0)
            insert(range(5))

            fleet.kill(0)
            put_back(fleet, 0)
            fleet.start(0)
            if restarts_again:
                fleet.run(0, east, "TABLE t")
                fleet.kill(0)
                fleet.start(0)
            insert(range(5, 10))
        assert fleet.run(1, ohio, "SELECT count(*) FROM t") == [(10,)]
