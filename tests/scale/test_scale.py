"""Goal: data outgrows any one storage node's disk, and a cluster that is full refuses writes but stays up.

Method: processes with one role each. Every storage node has a small tmpfs in a mount namespace of its own.
"""

from __future__ import annotations

import os
import subprocess

import psycopg
import pytest

from tests.scale import inserts, pushdown, storage, throughput
from tests.scale.cluster import cluster

pytestmark = [pytest.mark.release, pytest.mark.xdist_group("scale"), pytest.mark.timeout(600)]


@pytest.fixture
def _namespaces() -> None:
    if subprocess.run(["unshare", "--map-root-user", "--mount", "true"], check=False).returncode:
        pytest.skip("this user cannot create a mount namespace")


@pytest.mark.usefixtures("_namespaces")
def test_more_data_than_one_file_system_holds() -> None:
    assert storage.run(nodes_count=5, disk_mb=32, data_mb=36, range_mb=2)


@pytest.mark.usefixtures("_namespaces")
def test_a_transaction_that_fits_on_no_replica_is_refused() -> None:
    with cluster({"n1": {"roles": "journal"}}) as nodes:
        nodes.add({"s1": {"roles": "storage"}}, 8 << 20)
        nodes.add({"g1": {"roles": "frontend"}})
        with psycopg.connect(nodes["g1"].url, autocommit=True) as connection:
            connection.execute("CREATE TABLE t (id int PRIMARY KEY, payload bytea)")
            for number in range(3):  # these are paced once the gateway has polled the node
                connection.execute("INSERT INTO t VALUES (%s, %s)", (number, os.urandom(500_000)))
            nodes.settled()
            with pytest.raises(psycopg.errors.DiskFull, match="storage nodes"):
                connection.execute("INSERT INTO t VALUES (3, %s)", (os.urandom(10 << 20),))
            assert connection.execute("SELECT max(id) FROM t").fetchone() == (2,)
        nodes.check()


@pytest.mark.skipif(os.geteuid() != 0, reason="cgroups need root")
def test_the_throughput_benchmark_runs() -> None:
    assert throughput.run([1], quota=0.25, clients=4, seconds=3)


def test_the_insert_benchmark_runs() -> None:
    assert inserts.run(rows=200)


def test_the_pushdown_benchmark_runs() -> None:
    assert pushdown.run()
