"""Ranges that split under load and merge afterward, with real processes.

Goal: backups, `boreal data verify` and erasure are right across merges, and the ranges of a dropped table disappear.

Method: the test stops its load between two parts of a base snapshot, and waits there until the ranges have been merged.
"""

from __future__ import annotations

import random
import secrets
import time
from pathlib import Path

import pytest

from deploy.server.backup.create import BackupWriter
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.parts import read_parts
from deploy.server.backup.prune import verify
from deploy.server.backup.target import DirectoryTarget
from deploy.server.backup.verify_cluster import verify_cluster
from deploy.server.data.verify import verify_storage_node
from tests.deploy.server.backup.test_ranges_end_to_end import boreal, query, until
from tests.server import ScaleOut, Server
from tests.tiers import needs_full_node

pytestmark = [pytest.mark.release, pytest.mark.timeout(1200), needs_full_node("it starts its own clusters")]

RANGES = "SELECT count(DISTINCT range_name) FROM sys.ranges"
TOTALS = "SELECT (SELECT count(*) FROM item), count(note), sum(amount) FROM item"


def test_backup_verification_and_erasure_across_merges(tmp_path: Path) -> None:
    settings = {"range_load_max": "30", "range_cooldown_seconds": "10", "conflict_window_seconds": "1"}
    target, marker = EncryptingTarget(DirectoryTarget(tmp_path / "backup")), secrets.token_hex(16)
    with (
        ScaleOut(tmp_path / "cluster", storage_nodes=3, **settings) as cluster,
        cluster.gateways[0].connect() as client,
    ):
        member, dsn = cluster.members[0].data, cluster.gateways[0].dsn
        client.execute("CREATE TABLE item (id int PRIMARY KEY, amount int, note text)")
        client.execute("INSERT INTO item SELECT n, n FROM generate_series(1, 20000) n")
        client.execute("UPDATE item SET note = %s WHERE id IN (3, 19999)", [marker])

        def is_split() -> bool:
            for low in random.sample(range(19_000), 20):
                client.execute("SELECT sum(amount) FROM item WHERE id BETWEEN %s AND %s", [low, low + 1000])
            return bool(query(dsn, f"SELECT ({RANGES}) >= 3 AND max(reads_per_second) > 0 FROM sys.ranges")[0])

        def is_merged() -> bool:
            client.execute("UPDATE item SET amount = amount + 1 WHERE id = %s", [random.randint(1, 20_000)])
            time.sleep(1)
            return bool(query(dsn, RANGES) == (1,))

        until(is_split)
        client.execute("UPDATE item SET note = NULL WHERE id IN (3, 19999)")
        writer = BackupWriter(target, member)
        writer.advance_to_now()
        writer.take_base(lambda: until(is_merged))
        expected = query(dsn, TOTALS)
        writer.advance_to_now()
        assert len(read_parts(target, verify(target, lambda *_: None).bases[-1])) == 3  # the first has the system keys
        report = verify_cluster(member, target, checks_tables=True)
        assert report.ok, report.to_text()

        def has_marker() -> bool:
            files = [path for node in cluster.storage_nodes for path in node.data.rglob("*.sst")]
            return any(marker.encode() in path.read_bytes() for path in files)

        assert has_marker()
        done = boreal("data", "history", "erase", "--before", "now", "--yes", "--data", member)
        assert done.returncode == 0, done.stderr
        assert query(dsn, TOTALS) == expected
        assert cluster.stop() == 0
        assert not has_marker()
        assert all(verify_storage_node(node.data).ok for node in cluster.storage_nodes if [*node.data.rglob("*.sst")])
    restored = Server(tmp_path / "restored")
    done = boreal("data", "restore", tmp_path / "backup", "--data", restored.data)
    assert done.returncode == 0, done.stderr
    with restored:
        assert query(restored.dsn, TOTALS) == expected


def test_the_ranges_of_a_dropped_table_are_merged(tmp_path: Path) -> None:
    settings = {"range_bytes_max": "100000", "range_cooldown_seconds": "1", "retention_hours": "0.001"}
    with ScaleOut(tmp_path, storage_nodes=3, conflict_window_seconds="1", **settings) as cluster:
        dsn = cluster.gateways[0].dsn
        with cluster.gateways[0].connect() as client:
            client.execute("CREATE TABLE kept AS SELECT n FROM generate_series(1, 100) n")
            client.execute("CREATE TABLE dropped AS SELECT n, md5(n::text) FROM generate_series(1, 8000) n")
            until(lambda: query(dsn, RANGES)[0] >= 4)
            client.execute("DROP TABLE dropped")
        until(lambda: query(dsn, RANGES) == (1,))
        assert query(dsn, "SELECT (SELECT count(*) FROM kept), sum(n) FROM kept") == (100, 5050)
