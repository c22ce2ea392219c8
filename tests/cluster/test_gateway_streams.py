"""Change streams and history at a stateless gateway, where the storage nodes and the members have the data.

Goal: a gateway delivers what a full node delivers, also after a restore. Slots hold garbage collection back and are
invalidated while no gateway runs.

Method: clusters of processes. In a mixed cluster, the full member is the reference for the gateway.
"""

from __future__ import annotations

import json
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import psycopg
import pytest

from deploy.server.backup.planning import RestorePoint
from deploy.server.backup.restore import restore
from tests.cluster.test_moving_consumer import lines, value_of, wait_until
from tests.deploy.server.backup.test_timelines import assert_refused, back_up, cursors_through, insert
from tests.frontend.stream.test_decoder import STATEMENTS
from tests.member import load_member
from tests.server import ScaleOut, Server

pytestmark = [pytest.mark.release, pytest.mark.timeout(600)]

FULL = "journal,storage,frontend"
PEEK = "pg_logical_slot_peek_binary_changes('{}', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"


def rows_of(node: Server, sql: str) -> list[Any]:
    with node.connect() as connection:
        return connection.execute(sql.encode()).fetchall()


def transactions(node: Server, query: str) -> list[Any]:
    """Return the lines with changes, up to the insert into `the_end`."""
    found = []
    for line in lines(node, query):
        assert "error" not in line
        found += [line] if line.get("changes") else []
        if found and found[-1]["changes"][-1]["table"] == "public.the_end":
            break
    return found


def storage_requests(gateway: Server) -> float:
    with urllib.request.urlopen(f"http://127.0.0.1:{gateway.http_port}/metrics") as answer:
        samples = answer.read().decode().splitlines()
    return sum(float(line.split()[-1]) for line in samples if line.startswith("boreal_remote_reads_total"))


def test_gateway_delivers_what_a_full_node_delivers() -> None:
    """The statements include rewrites, swaps of unique values, large transactions and large values."""
    with ScaleOut(member_roles=FULL, range_bytes_max="500000") as cluster:
        full, gateway = cluster.members[0], cluster.gateways[0]
        with full.connect() as connection:
            connection.execute("CREATE PUBLICATION p FOR ALL TABLES; CREATE TABLE the_end (id int PRIMARY KEY)")
            connection.execute("SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
            live = lines(gateway, "from=beginning")
            next(live)
            for statement in STATEMENTS.strip().splitlines():
                connection.execute(statement.encode())
            connection.execute("CREATE TABLE counted AS SELECT g AS id, 0 AS n FROM generate_series(1, 1000) g")
            begin = value_of(full, "SELECT pg_current_wal_lsn()")
            for number in range(1000):
                connection.execute("UPDATE counted SET n = 1 WHERE id = %s", (number,))
            connection.execute("INSERT INTO the_end VALUES (1)")
        expected = transactions(full, "from=beginning")
        changes = (line for line in live if "heartbeat" not in line and line["changes"])
        assert [next(changes) for _ in expected] == expected
        assert transactions(gateway, "from=beginning") == expected
        for source in ("sys.journal", "sys.journal ORDER BY position DESC LIMIT 1500", PEEK.format("s")):
            assert rows_of(gateway, f"SELECT * FROM {source}") == rows_of(full, f"SELECT * FROM {source}")
        before = storage_requests(gateway)
        assert len(transactions(gateway, f"from={begin}")) == 1000
        assert 0 < storage_requests(gateway) - before < 100  # the before-images come in batches


def test_slots_are_honored_and_invalidated_without_a_gateway() -> None:
    with ScaleOut(retention_hours="0.0002", slot_bytes_max="100000") as cluster:
        gateway = cluster.gateways[0]
        with gateway.connect() as connection:
            connection.execute("CREATE TABLE t (id int PRIMARY KEY, v text); ALTER TABLE t REPLICA IDENTITY FULL")
            connection.execute("CREATE PUBLICATION p FOR TABLE t")
            connection.execute("SELECT pg_create_logical_replication_slot('behind', 'pgoutput')")
            connection.execute("INSERT INTO t SELECT g, repeat('x', 1000) FROM generate_series(1, 90) g")
            connection.execute("UPDATE t SET v = 'first' WHERE id = 1")
            early = value_of(gateway, "SELECT max(position) - 1 FROM sys.journal")
            connection.execute("SELECT pg_create_logical_replication_slot('kept', 'pgoutput')")
            connection.execute("UPDATE t SET v = 'second' WHERE id = 1")
            connection.execute("INSERT INTO t SELECT g, repeat('x', 1000) FROM generate_series(101, 120) g")
        gateway.kill()
        time.sleep(12)  # two garbage collections
        gateway.start()
        statuses = "SELECT slot_name, wal_status FROM pg_replication_slots"
        assert rows_of(gateway, statuses) == [("behind", "lost"), ("kept", "extended")]

        def is_collected() -> bool:
            try:
                return not rows_of(gateway, f"SELECT count(*) FROM t AS OF POSITION {early}")
            except psycopg.errors.SnapshotTooOld:
                return True

        wait_until(is_collected)
        updates = rows_of(gateway, f"SELECT data FROM {PEEK.format('kept')} WHERE get_byte(data, 0) = ascii('U')")
        assert [b"first" in data and b"second" in data for (data,) in updates] == [True]


def test_removed_events_give_the_errors_of_a_full_node() -> None:
    limits = {"retention_hours": "0.0001", "journal_retention_hours": "0.0001", "journal_segment_bytes": "65536"}
    limits["conflict_window_seconds"] = "2"
    with ScaleOut(directory=None, member_roles=FULL, storage_nodes=1, **limits) as cluster:
        full, gateway = cluster.members[0], cluster.gateways[0]
        with gateway.connect() as connection:
            connection.execute("CREATE TABLE t (v text)")
            lsn = value_of(gateway, "SELECT pg_current_wal_lsn()")
            position = value_of(gateway, "SELECT max(position) FROM sys.journal") or 1

            def is_removed() -> bool:
                connection.execute("INSERT INTO t VALUES (repeat('x', 20000))")
                with urllib.request.urlopen(f"http://127.0.0.1:{full.http_port}/status") as status:
                    return bool(json.load(status)["journal_begins"] > position + 20)

            wait_until(is_removed)
        for node in full, gateway:
            for begin in lsn, position:
                with pytest.raises(urllib.error.HTTPError) as refused:
                    next(lines(node, f"from={begin}"))
                with refused.value as response:
                    error = json.load(response)["error"]
                assert (refused.value.code, error["code"]) == (410, "72000")
                assert error["oldest_position"] > position + 20
            with pytest.raises(psycopg.errors.SnapshotTooOld, match=f"no longer retains position {position}"):
                rows_of(node, f"SELECT 1 AS OF POSITION {position}")
            assert rows_of(node, f"SELECT count(*) FROM sys.journal WHERE position <= {position + 20}") == [(0,)]


def test_gateway_knows_the_timeline_of_a_restored_cluster(tmp_path: Path) -> None:
    with Server(roles=FULL) as original, original.connect() as connection:
        connection.execute("CREATE TABLE t (id int PRIMARY KEY)")
        connection.execute("SELECT pg_create_logical_replication_slot('old', 'pgoutput')")
        insert(connection, range(1, 4))
        position = value_of(original, "SELECT max(position) FROM sys.journal")
        insert(connection, range(4, 6))
        cursors, target = cursors_through(original.http_port, "beginning", 5), back_up(original, tmp_path / "backup")
    cluster = ScaleOut(tmp_path / "cluster", member_roles=FULL, storage_nodes=1)
    member, gateway = cluster.members[0], cluster.gateways[0]
    environment = {f"BOREAL_{name.upper()}": value for name, value in member.settings.items()}
    settings = load_member(None, environment, {"data_directory": str(member.data)})
    restore(target, settings, RestorePoint(position=position), is_recent=False, progress=lambda *_: None)
    with cluster, gateway.connect() as connection:
        insert(connection, range(101, 103))
        assert rows_of(gateway, "SELECT timeline_id FROM pg_control_checkpoint()") == [(2,)]
        assert rows_of(gateway, "SELECT wal_status FROM pg_replication_slots") == [("lost",)]
        assert_refused(gateway.http_port, cursors[4])
        resumed = cursors_through(gateway.http_port, cursors[2], 102)
        assert list(resumed) == [3, 101, 102]
        assert resumed == cursors_through(member.http_port, cursors[2], 102)
