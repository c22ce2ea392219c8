"""Members without tables, storage nodes and stateless gateways start, report their state, and stop.

Method: one cluster of real processes with mutual TLS, made by `LocalCluster`. Each role is asked through its HTTP port
and its admin API, as operators' tools do.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tarfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import msgspec
import psycopg
import pytest
from click.testing import CliRunner
from prometheus_client.parser import text_string_to_metric_families

from deploy.server.admin.api import ControlError, DrainOrder, LeaderOrder, MemberOrder, send_admin_request
from deploy.server.data_directory import DirectoryOfOtherRole, refuse_other_role, wait_until_free
from deploy.server.monitoring.status import NodeStatus, fetch_status
from deploy.tools.cli.main import main
from loadtest.target import foreign_environment
from tests.cluster.test_local_cluster import ROOT
from tests.frontend.http.webhook_receiver import Receiver
from tests.local_cluster import LocalCluster
from tests.member import load_member
from tests.server import ScaleOut, Server
from tests.wan import make_regions

pytestmark = [pytest.mark.xdist_group("roles"), pytest.mark.timeout(300)]


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


def status(cluster: LocalCluster, name: str) -> NodeStatus:
    found = cluster.status(name, 30)
    assert found is not None, cluster.log_tail(name)
    return found


def ask(cluster: LocalCluster, name: str, sql: str) -> object:
    with psycopg.connect(cluster.node(name).dsn, autocommit=True) as connection:
        result = connection.execute(sql)
        return result.fetchall()[0][0] if result.description else None


def metrics(cluster: LocalCluster, name: str) -> dict[str, float]:
    """Return a node's samples by name and label values, such as `boreal_ranges 1`."""
    with urlopen(f"{cluster.node(name).url}/metrics") as answer:
        families = text_string_to_metric_families(answer.read().decode())
    return {" ".join([each.name, *each.labels.values()]): each.value for family in families for each in family.samples}


def code_of(cluster: LocalCluster, name: str, path: str) -> int:
    try:
        with urlopen(cluster.node(name).url + path) as answer:
            return int(answer.status)
    except HTTPError as error:
        return error.code


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Start n1, g1 and s1, in this order, and check what each says while the next is missing."""
    made = make_regions(
        tmp_path_factory.mktemp("roles"),
        regions=1,
        witness=False,
        gateways=1,
        storage_nodes=1,
        settings={"join_seconds": "0.5"},
    )
    try:
        made.start("n1")
        made.start("g1")
        made.wait_until_ready(["n1"])
        assert "the cluster has no storage node" in " ".join(status(made, "n1").problems)
        until(lambda: (found := made.status("g1")) and "the first storage node" in found.waiting_for)
        assert (code_of(made, "g1", "/health"), code_of(made, "g1", "/ready")) == (200, 503)
        made.start("s1")
        made.wait_until_ready(["s1", "g1"])
        ask(made, "g1", "CREATE TABLE notes AS SELECT n FROM generate_series(1, 100) n")
        yield made
    finally:
        late = made.stop()
    assert not late
    assert [name for name in ("n1", "s1", "g1") if "Traceback" in made.log(name).read_text()] == []


def test_status_and_metrics(cluster: LocalCluster) -> None:
    assert ask(cluster, "g1", "SELECT sum(n) FROM notes") == 5050
    member, storage, gateway = (status(cluster, name) for name in ("n1", "s1", "g1"))
    assert (member.kind, storage.kind, gateway.kind) == ("member without tables", "storage node", "gateway")
    assert (storage.member, storage.leader_name, storage.replicas, storage.cluster) == ("n1", "n1", 1, None)
    assert (gateway.member, gateway.ranges_unreadable) == ("n1", 0)
    assert all(each.storage is not None and len(each.storage.ranges) == 1 for each in (member, storage, gateway))

    def has_counted_a_read() -> bool:
        """On a slow machine, a statement may move to a forked worker, whose reads are not counted."""
        ask(cluster, "g1", f"SELECT n AS n{time.time_ns()} FROM notes LIMIT 1")
        return metrics(cluster, "g1")["boreal_remote_reads_total"] > 0

    until(has_counted_a_read)
    of_member, of_storage, of_gateway = (metrics(cluster, name) for name in ("n1", "s1", "g1"))
    assert of_member["boreal_ranges 1"] == of_member["boreal_storage_node_reachable s1"] == 1
    assert 0 < of_member["boreal_storage_node_disk_free_ratio s1"] <= 1
    assert of_storage["boreal_range_replicas"] == 1
    assert of_storage["boreal_view_keys_estimated"] >= 100
    assert "boreal_row_cache_lookups_total miss" in of_gateway
    for each in (of_storage, of_gateway):
        assert 0 <= each["boreal_feed_lag_seconds"] < 60
        assert each["process_cpu_seconds_total"] > 0
        assert "boreal_disk_synchronization_seconds" not in each
    assert "boreal_sessions" not in of_member | of_storage


@pytest.mark.parametrize("name", ["n1", "s1", "g1"])
def test_every_role_has_the_data_of_the_cluster_page(cluster: LocalCluster, name: str) -> None:
    until(lambda: [each.name for each in status(cluster, name).stateless_gateways] == ["g1"])
    found = status(cluster, name)
    members = (found.cluster or found.member_cluster).members
    assert [(each.name, each.region, each.runs_sql) for each in members] == [("n1", found.region, False)]

    def has_recorded_a_commit() -> bool:
        ask(cluster, "g1", "UPDATE notes SET n = 1 WHERE n = 1")
        with urlopen(f"{cluster.node(name).url}/metrics?history") as answer:
            return any(point["median_ms" if name == "g1" else "writes"] for point in msgspec.json.decode(answer.read()))

    until(has_recorded_a_commit)


def test_ranges_are_shown_to_monitors(cluster: LocalCluster) -> None:
    shown = "SELECT string_agg(concat_ws(' ', range_name, node_name, state), ',') FROM sys.ranges"
    assert ask(cluster, "g1", shown) == "1000-00000000 s1 serving"
    assert ask(cluster, "g1", f"{shown} /* {'a text this long runs in a forked worker ' * 2000} */") is not None
    with psycopg.connect(cluster.node("g1").dsn, autocommit=True) as connection:
        connection.execute("CREATE ROLE outsider; SET ROLE outsider")
        assert connection.execute("SELECT count(*) FROM sys.ranges").fetchone() == (0,)
    printed = CliRunner().invoke(main, ["status", "--data", str(cluster.data("g1"))]).output
    assert "1000-00000000" in printed
    assert "1 of 1 ranges have only one serving replica" in printed


@pytest.mark.parametrize(("name", "reason"), [("s1", "the last storage node"), ("s7", "the storage nodes are: s1")])
def test_a_drain_that_cannot_work_is_refused(cluster: LocalCluster, name: str, reason: str) -> None:
    with pytest.raises(ControlError, match=reason):
        send_admin_request(cluster.data("n1"), DrainOrder(name))


@pytest.mark.release
def test_a_drained_node_can_be_stopped() -> None:
    with ScaleOut(range_bytes_max="20000", range_replicas="1") as nodes, nodes.gateways[0].connect() as connection:
        connection.execute("CREATE TABLE notes AS SELECT n, md5(n::text) FROM generate_series(1, 2000) n")
        holders = "SELECT count(DISTINCT node_name) FROM sys.ranges WHERE state = 'serving'"
        until(lambda: connection.execute(holders).fetchone() == (2,))
        send_admin_request(nodes.members[0].data, DrainOrder("s1"))
        until(lambda: not connection.execute("SELECT 1 FROM sys.ranges WHERE node_name = 's1'").fetchall())
        nodes.storage_nodes[0].kill()
        assert connection.execute("SELECT sum(n) FROM notes").fetchone() == (2001000,)


@pytest.mark.release
def test_abandoned_storage_nodes_can_be_removed_at_a_full_node() -> None:
    with ScaleOut(gateways=0, member_roles="journal,storage,frontend", replica_lost_seconds="3") as nodes:
        member = nodes.members[0]
        with member.connect() as connection:
            connection.execute("CREATE TABLE notes AS SELECT 7 AS n")

            def serving() -> object:
                return connection.execute("SELECT count(*) FROM sys.ranges WHERE state = 'serving'").fetchone()

            def is_removed() -> bool:
                with suppress(ControlError):  # it is refused until both nodes count as lost
                    send_admin_request(member.data, DrainOrder("s2"))
                return not connection.execute("TABLE sys.ranges").fetchall()

            until(lambda: serving() == (2,))
            for node in nodes.storage_nodes:
                node.kill()
            send_admin_request(member.data, DrainOrder("s1"))
            until(is_removed)
            connection.execute("UPDATE notes SET n = 8")
            nodes.new_gateway()
            nodes.start()  # The storage nodes may come back.
            until(lambda: serving() == (2,))
        with nodes.gateways[0].connect() as connection:
            assert connection.execute("TABLE notes").fetchall() == [(8,)]


@pytest.mark.release
def test_the_last_member_with_tables_cannot_be_removed() -> None:
    nodes = ScaleOut(members=3, storage_nodes=0, gateways=0)
    full, leader, _ = nodes.members
    full.settings["roles"] = "journal,storage,frontend"

    def is_done(node: Server, order: LeaderOrder | MemberOrder) -> bool:
        with suppress(ControlError):
            send_admin_request(node.data, order)
            return True
        return False

    def leads() -> bool:
        for node in nodes.members:
            is_done(node, LeaderOrder("n2"))  # All refuse if n2 has won the first election.
        return bool(fetch_status(f"http://127.0.0.1:{leader.http_port}", seconds_max=10).leader)

    with nodes:
        until(leads)
        with pytest.raises(ControlError, match="n1 may be the last member that has the tables"):
            send_admin_request(leader.data, MemberOrder("remove", "n1"))
        nodes.new_storage_node().start()
        until(lambda: is_done(leader, MemberOrder("remove", "n1")))


def test_requests_for_another_role_say_where_to_go(cluster: LocalCluster) -> None:
    for name in ("s1", "g1"):
        with pytest.raises(ControlError, match="run this command on a member's host"):
            send_admin_request(cluster.data(name), LeaderOrder())
    assert cluster.node_for_clients().name == "g1"


def test_a_directory_of_another_role_is_refused(cluster: LocalCluster) -> None:
    for name, kind in (("n1", "gateway"), ("n1", "storage node"), ("s1", "full node"), ("s1", "gateway")):
        with pytest.raises(DirectoryOfOtherRole, match=f"but this is a {kind}"):
            refuse_other_role(cluster.data(name), kind)
    for node in cluster.nodes:
        refuse_other_role(cluster.data(node.name), node.kind)


def test_reload_and_a_gateway_without_its_disk(cluster: LocalCluster) -> None:
    for name in ("n1", "s1", "g1"):
        process = cluster.process(name)
        assert process is not None
        os.kill(process, signal.SIGHUP)
        until(lambda: "reloaded certificates" in cluster.log(name).read_text())  # noqa: B023 - called immediately
    cluster.kill("g1")
    shutil.rmtree(cluster.data("g1"))
    cluster.start("g1")
    cluster.wait_until_ready(["g1"])
    ask(cluster, "g1", "INSERT INTO notes VALUES (0)")
    assert ask(cluster, "g1", "SELECT count(*) FROM notes") == 101


@pytest.mark.release
def test_partitions_make_a_gateway_not_ready(cluster: LocalCluster) -> None:
    for name, awaited in (("s1", "a storage node"), ("n1", "the members")):
        cluster.partition([name], one_way=True)
        until(lambda: awaited in status(cluster, "g1").waiting_for)  # noqa: B023 - called immediately
        assert code_of(cluster, "g1", "/ready") == 503
        cluster.heal()
        cluster.wait_until_ready(["n1", "s1", "g1"])
        assert ask(cluster, "g1", "SELECT sum(n) FROM notes") == 5050


@pytest.mark.release
@pytest.mark.parametrize("name", ["n1", "s1", "g1"])
def test_debug_bundle(cluster: LocalCluster, name: str, tmp_path: Path) -> None:
    bundle = tmp_path / "bundle.tar.gz"
    command = [
        sys.executable,
        "-m",
        "deploy.cli",
        "node",
        "debug",
        "bundle",
        "--data",
        str(cluster.data(name)),
        "--output",
        str(bundle),
    ]
    subprocess.run(command, check=True, cwd=ROOT, env=foreign_environment(), capture_output=True)
    with tarfile.open(bundle) as archive:
        assert {"status.json", "metrics.txt", "stacks.txt", "files.txt"} <= {
            Path(each).name for each in archive.getnames()
        }


@pytest.mark.release
def test_another_gateway_takes_over_from_one_that_hangs_or_has_no_storage(tmp_path: Path) -> None:
    made = LocalCluster.make(tmp_path, regions=1, witness=False, gateways=2, storage_nodes=1)

    def job_leases(name: str) -> int:
        return made.log(name).read_text().count("now runs the cluster-wide jobs")

    try:
        for names in (["n1", "s1", "g1"], ["g2"]):
            for name in names:
                made.start(name)
            made.wait_until_ready(names)
        ask(made, "g2", "CREATE TABLE t AS SELECT 0 AS n")
        until(lambda: job_leases("g1"))
        made.cut("g1", ["s1"])
        made.cut("s1", ["g1"])
        until(lambda: job_leases("g2"))
        ask(made, "g2", "CREATE INDEX CONCURRENTLY ON t (n)")
        made.heal()
        until(lambda: not status(made, "g1").waiting_for)
        made.pause("g2")
        ask(made, "g1", "UPDATE t SET n = 1")
        assert "closed the connection to g2, which does not answer" in made.log("g1").read_text()
    finally:
        made.stop()


def test_layout_by_region(tmp_path: Path) -> None:
    made = LocalCluster.make(tmp_path, gateways=1, storage_nodes=2, settings={"range_replicas": "1"})
    configs = [load_member(tmp_path / node.name / "boreal.toml", {}, {}) for node in made.nodes]
    assert [(each.node.name, each.node.region[-1], each.node.kind) for each in configs] == [
        *(("n1", "1", "member without tables"), ("n2", "2", "member without tables"), ("n3", "3", "witness")),
        *(("g1", "1", "gateway"), ("g2", "2", "gateway")),
        *((f"s{number}", region, "storage node") for number, region in enumerate("1122", 1)),
    ]
    made.set_wan({(0, 1): 12_000, (0, 2): 62_000, (1, 2): 60_000})
    assert made.faults("g1").delays_ms == {"n2": 6, "g2": 6, "s3": 6, "s4": 6, "n3": 31}
    assert made.faults("g1").added_ports["s3"] == made.node("s3").peer_port


@pytest.mark.release
def test_gateways_and_storage_nodes_join_and_outlive_the_first_ones(tmp_path: Path) -> None:
    found = LocalCluster.make(tmp_path, gateways=1, storage_nodes=1)
    found.set_wan({(0, 1): 12_000, (0, 2): 62_000, (1, 2): 60_000})
    try:
        for name in found.stopped():
            found.start(name)
        found.wait_until_ready(node.name for node in found.nodes)
        ask(found, "g1", "CREATE TABLE notes AS SELECT n FROM generate_series(1, 100) n")
        found.add("s9", "storage")
        found.add("g9", "frontend", "region-2")
        assert found.faults("g9").delays_ms["s9"] == 6
        until(lambda: status(found, "s9").replicas)
        for name in found.resolve(["s1", "s2", "leader"]):
            found.kill(name)
        found.wait_until_ready(["g9"])
        until(lambda: status(found, "g9").ready and found.leader())
        assert ask(found, "g9", "SELECT sum(n) FROM notes") == 5050
        for name in found.stopped():
            found.start(name)
        assert len(found.nodes) == 9
        found.wait_until_ready(node.name for node in found.nodes)
    finally:
        late = found.stop()
    assert not late
    assert all(wait_until_free(found.data(node.name), 0) for node in found.nodes)


@pytest.mark.release
def test_a_killed_gateway_leaves_nothing_behind() -> None:
    """The victim is in another region, so the survivor knows of its sessions only through the journal."""
    cluster = ScaleOut(storage_nodes=1, gateways=0)
    victim, survivor = cluster.new_gateway(), cluster.new_gateway(region="far")
    victim.module = survivor.module = "tests.short_leases"
    cluster.gateways.remove(survivor)
    with cluster, closing(Receiver()) as receiver, victim.connect() as lost:
        until(lambda: "now runs the cluster-wide jobs" in victim.log.read_text())
        lost.execute("CREATE DATABASE used")
        lost.execute("CREATE TABLE sent (id int PRIMARY KEY)")
        lost.execute("SELECT sys.create_webhook('hook', %s, 'sent')", [receiver.url])
        lost.execute("SELECT pg_advisory_lock(7), pg_create_logical_replication_slot('passing', 'pgoutput', true)")
        with survivor, survivor.connect() as session, closing(victim.connect(dbname="used")):
            time.sleep(3)
            with pytest.raises(psycopg.errors.ObjectInUse):
                session.execute("DROP DATABASE used")
            victim.kill()
            session.execute("INSERT INTO sent VALUES (1); SELECT pg_advisory_lock(7)")
            until(receiver.rows)
            until(lambda: session.execute("SELECT slot_name FROM pg_replication_slots").fetchall() == [("hook",)])
            session.execute("DROP DATABASE used")


@pytest.mark.release
def test_usage_outlives_gateways() -> None:
    with ScaleOut(storage_nodes=1) as nodes:
        [gateway] = nodes.gateways
        for _ in range(2):
            with gateway.connect(application_name="counted") as session:
                session.execute("CREATE TABLE IF NOT EXISTS counted (id int); INSERT INTO counted VALUES (1)")
            assert gateway.stop() == 0
            gateway.start()
        with gateway.connect() as session:
            counted = session.execute("SELECT sum(transactions) FROM sys.usage WHERE application = 'counted'")
            assert counted.fetchall() == [(2,)]


@pytest.mark.release
def test_all_roles_stop_cleanly_after_splits() -> None:
    with ScaleOut(range_bytes_max="20000") as nodes, nodes.gateways[0].connect() as connection:
        connection.execute("CREATE TABLE notes AS SELECT n, md5(n::text) FROM generate_series(1, 2000) n")
        until(lambda: connection.execute("SELECT count(*) >= 3 FROM sys.ranges").fetchone() == (True,))
        assert connection.execute("SELECT sum(n) FROM notes").fetchone() == (2001000,)
        assert nodes.stop() == 0
