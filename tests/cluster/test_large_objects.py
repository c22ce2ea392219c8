"""Large objects, which belong to no table, survive what moves or deletes the rows of tables.

Method: two gateways write the first objects of a new database in concurrent large transactions, while ranges split.
Their hashes must equal those of a model after each further step.
"""

from __future__ import annotations

import hashlib
import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.cluster.test_erasure import SETTINGS, erase, run
from tests.server import ScaleOut, Server

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster() -> Iterator[ScaleOut]:
    cluster = ScaleOut(gateways=2, range_bytes_max="400000", range_replicas="1", **SETTINGS)
    cluster.members[0].module = "tests.growing_ranges"
    cluster.gateways[1].module = "tests.tiny_thresholds"
    with cluster:
        yield cluster


def test_large_transactions_splits_erasure_and_restore(cluster: ScaleOut, tmp_path: Path) -> None:
    one, two = cluster.gateways
    model: dict[object, bytes] = {}

    def create(gateway: Server, seed: int) -> None:
        data = random.Random(seed).randbytes(600_000)
        with gateway.connect(dbname="files") as connection:
            ((oid,),) = connection.execute("INSERT INTO t VALUES (lo_from_bytea(0, %b)) RETURNING o", [data])
            model[oid] = data

    def check(*nodes: Server) -> None:
        for node in nodes:
            for database in ("files", "copied"):
                with node.connect(dbname=database) as connection:
                    found = connection.execute("SELECT oid, sha256(lo_get(oid)) FROM pg_largeobject_metadata")
                    assert {*found} == {(oid, hashlib.sha256(data).digest()) for oid, data in model.items()}

    with two.connect() as admin:
        admin.execute("CREATE DATABASE files")
        with two.connect(dbname="files") as connection:
            connection.execute("CREATE TABLE t (o oid PRIMARY KEY); CREATE PUBLICATION p FOR ALL TABLES")
            connection.execute("SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
            with ThreadPoolExecutor(3) as threads:
                list(threads.map(create, (one, two, two), range(3)))
            first, second, removed = model
            model[first] = b"new" + model[first][3:]  # The other pages become patches.
            connection.execute("SELECT lo_put(%s, 0, %b)", [first, model[first]])
            connection.execute("SELECT lo_put(%s, 0, %b)", [second, model[second][:5000]])
            connection.execute("DELETE FROM t WHERE o = %s RETURNING lo_unlink(o)", [removed])
            del model[removed]
            assert connection.execute("""
                SELECT string_agg(nullif(substr(data, 1, 1), 'R'), '')
                FROM pg_logical_slot_get_binary_changes('s', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')
            """).fetchall() == [(b"BICBICBICBDC",)]
            connection.execute("SELECT pg_drop_replication_slot('s')")
        admin.execute("CREATE DATABASE copied TEMPLATE files")
        ranges = "SELECT count(*) > 2 FROM sys.ranges, pg_sleep(0.2)"
        while admin.execute(ranges).fetchall() != [(True,)]:
            pass
    check(one, two)
    member = cluster.members[0]
    erase(member, "--before", "now")
    run("data", "backup", tmp_path / "backup", "--data", member.data, "--base")
    check(two)
    restored = Server(tmp_path / "restored")
    run("data", "restore", tmp_path / "backup", "--data", restored.data)
    with restored:
        check(restored)
        assert restored.stop() == 0
        assert restored.verify()["ok"]


@pytest.mark.parametrize("lookup", ["col_description(id, 1)", "pg_describe_object(2613, id, 0)"])
def test_a_catalog_lookup_keeps_the_snapshot_of_a_statement_that_waits(cluster: ScaleOut, lookup: str) -> None:
    """The statement has no transaction. It reads a counter before and after it waits for rows that are not cached."""
    counter = "(SELECT v FROM counters WHERE id = %s)"
    cold = f"(SELECT {lookup} FROM counters WHERE id = %s)"
    one, two = cluster.gateways
    with one.connect() as reader, two.connect() as writer, ThreadPoolExecutor(1) as thread:
        writer.execute("DROP TABLE IF EXISTS counters; CREATE TABLE counters (id int PRIMARY KEY, v int)")
        writer.execute("INSERT INTO counters SELECT g, 0 FROM generate_series(0, 600) g")
        query = f"SELECT {counter}, {cold}, {cold}, {cold}, {counter}"
        reads = thread.submit(
            lambda: [reader.execute(query, [0, n, n + 1, n + 2, 1]).fetchall()[0] for n in range(2, 600, 3)]
        )
        while not reads.done():
            writer.execute("UPDATE counters SET v = v + 1 WHERE id IN (0, 1)")
        assert [row for row in reads.result() if row[0] != row[-1]] == []
