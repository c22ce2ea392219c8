"""Backups of nodes and clusters become clusters of a running service or fleet, through the real commands."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, boreal, until
from tests.deploy.control.service.aws import Service
from tests.server import ScaleOut, Server

TABLE = "CREATE TABLE t (id serial PRIMARY KEY, n int); INSERT INTO t (n) SELECT generate_series(1, 1000)"


@pytest.mark.long
def test_a_node_moves_into_a_service(tmp_path: Path) -> None:
    with Server() as node, node.connect(autocommit=True) as connection:
        connection.execute(TABLE)
        boreal("data", "backup", tmp_path / "backup", "--data", node.data)
    with Service(tmp_path) as service:
        restore = ("service", "restore-cluster", tmp_path / "backup", "--data", service.directory)
        assert "needs hosts in three regions" in boreal(
            *restore, "--peer-region", OHIO, "--witness-region", WEST, status=1
        )
        boreal(*restore, "--at", "2001-01-01T00:00:00Z", status=1)
        until(lambda: not any((service.directory / "clusters").iterdir()))
        with service.connect(service.client().get_cluster(identifier=boreal(*restore).strip())) as connection:
            connection.execute("INSERT INTO t (n) VALUES (0)")
            assert connection.execute("SELECT count(*) FROM t").fetchall() == [(1001,)]


@pytest.mark.release
@pytest.mark.timeout(900)
def test_a_cluster_with_storage_nodes_becomes_a_multi_region_cluster(tmp_path: Path) -> None:
    with ScaleOut() as old, old.gateways[0].connect(autocommit=True) as connection:
        connection.execute(TABLE)
        boreal("data", "backup", tmp_path / "old", "--data", old.members[0].data)
    with Fleet(tmp_path, EAST, OHIO, WEST, idle_seconds=1) as fleet:
        restore = ("service", "restore-cluster", tmp_path / "old", "--data", fleet.data(0))
        assert "needs hosts in 3 zones" in boreal(*restore, status=1)
        assert "witness region" in boreal(*restore, "--peer-region", OHIO, status=1)
        identifier = boreal(*restore, "--peer-region", OHIO, "--witness-region", WEST).strip()
        fleet.run(0, fleet.client().get_cluster(identifier=identifier), "INSERT INTO t (n) VALUES (0)")
        boreal("data", "backup", tmp_path / "new", "--data", fleet.data(0) / "clusters" / identifier / "data")
        boreal(*restore[:2], tmp_path / "new", *restore[3:], "--peer-region", OHIO, "--peer-region", WEST)
        fleet.destroy(0)
        ohio = fleet.client(OHIO)
        peers = [ohio.get_cluster(identifier=each["identifier"]) for each in ohio.list_clusters()["clusters"]]
        assert [fleet.run(1, each, "SELECT count(*) FROM t") for each in peers] == [[(1001,)]] * 2


@pytest.mark.release
@pytest.mark.timeout(900)
def test_the_survivor_of_a_lost_cluster_is_restored(tmp_path: Path) -> None:
    with Fleet(tmp_path, EAST, EAST, EAST, OHIO, WEST, idle_seconds=1) as fleet, Service(tmp_path) as elsewhere:
        cluster = fleet.client().create_cluster()
        fleet.run(0, cluster, "CREATE TABLE t AS SELECT 7")
        fleet.sleep()
        fleet.kill(1, 2)
        boreal(
            "data",
            "backup",
            tmp_path / "survivor",
            "--data",
            fleet.data(0) / "clusters" / cluster["identifier"] / "data",
        )
        identifier = boreal("service", "restore-cluster", tmp_path / "survivor", "--data", elsewhere.directory).strip()
        with elsewhere.connect(elsewhere.client().get_cluster(identifier=identifier)) as connection:
            assert connection.execute("TABLE t").fetchall() == [(7,)]
