"""Tests of GET /metrics: values with and without labels, for a full node and for a witness.

Method: run a node in this process with one client, and parse the output with Prometheus's own parser. The witness is
simulated by a handwritten replica report.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
import time
import traceback
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import psycopg
import pytest
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.parser import text_string_to_metric_families

from deploy.server.backup.status_file import FILE, read_record, write_record
from deploy.server.config import Config, MemberSetting
from deploy.server.monitoring.loop_lag import LoopLagMonitor
from deploy.server.monitoring.metrics import METRICS, NodeMetrics
from deploy.server.monitoring.status import fetch_status
from deploy.server.node.server import Node
from journal.histogram import Histogram
from journal.trusted_time import ClockReport
from storage.view import StorageView
from tests.deploy.server.monitoring.test_status import REPORT

Samples = dict[tuple[str, tuple[str, ...]], float]


def samples(text: str) -> Samples:
    families = text_string_to_metric_families(text)
    return {(each.name, tuple(each.labels.values())): each.value for family in families for each in family.samples}


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    """Yield a node that runs on its own thread."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()

    async def make() -> Node:
        node = Node(Config.of(data_directory=str(tmp_path), pg_port=0, http_port=0))
        await node.start()
        return node

    try:
        node = asyncio.run_coroutine_threadsafe(make(), loop).result()
        yield node
        asyncio.run_coroutine_threadsafe(node.stop(), loop).result()
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def scrape(node: Node) -> Samples:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/metrics") as answer:
        return samples(answer.read().decode())


def test_a_node_counts_errors_and_shows_the_view_without_writing(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    written, original = [], StorageView.written_database

    def note_write(view: StorageView) -> object:
        # The node's periodic work may write at any time.
        if any(frame.f_code is NodeMetrics.collect.__code__ for frame, _ in traceback.walk_stack(None)):
            written.append(view)
        return original(view)

    division = ("boreal_errors_total", ("22012",))
    with psycopg.connect(f"host=127.0.0.1 port={node.pg_port} user=postgres", autocommit=True) as client:
        client.execute("create table t (a int primary key)")
        before = scrape(node)
        for _ in range(2):
            with pytest.raises(psycopg.errors.DivisionByZero):
                client.execute("select 1 / 0")
        monkeypatch.setattr(StorageView, "written_database", note_write)
        after = scrape(node)
        monkeypatch.undo()
    assert not written
    assert after[division] - before.get(division, 0) == 2
    assert after["boreal_sessions", ()] == 1
    assert (
        after["boreal_transactions_total", ("rolled back",)] - before["boreal_transactions_total", ("rolled back",)]
        == 2
    )
    assert after["boreal_view_position_total", ()] >= 1
    assert after["boreal_view_memtable_bytes", ()] > 0
    names = {name for name, _ in after}
    missing = {each.name for each in METRICS if not each.labels and not names.issuperset(each.series)}
    assert missing == {
        *("boreal_backup_timestamp_seconds", "boreal_backup_overdue", "boreal_replication_lag_seconds"),
        *("boreal_archive_lag_seconds", "boreal_archive_failing"),  # this node has no archive
        # tests/cluster/test_roles.py reads those of gateways and storage nodes
        *("boreal_feed_lag_seconds", "boreal_range_replicas", "boreal_remote_read_waits"),
        *("boreal_remote_reads", "boreal_remote_reads_repeated", "boreal_remote_reads_failed"),
        *("boreal_local_gateways_missing", "boreal_local_gateway_restarts"),  # test_workers.py reads these
    }


def test_latencies_are_measured(node: Node) -> None:
    with psycopg.connect(f"host=127.0.0.1 port={node.pg_port} user=postgres", autocommit=True) as client:
        client.execute("create table t (a int primary key)")
        before = scrape(node)
        for number in range(20):
            client.execute("insert into t values (%s)", (number,))
        client.execute("select * from t")
        assert node.services is not None
        loop = node.replica.lifetime.loop
        loop.call_soon_threadsafe(time.sleep, 1.1)
        client.execute("insert into t values (20)")
        while scrape(node)["boreal_loop_wait_seconds_sum", ()] - before["boreal_loop_wait_seconds_sum", ()] < 0.8:
            time.sleep(0.05)
        after = scrape(node)
    grown = {key: after[key] - before.get(key, 0) for key in after}
    assert grown["boreal_commit_seconds_count", ()] == 21
    assert grown["boreal_commit_seconds_sum", ()] > 0
    assert grown["boreal_log_synchronization_seconds_count", ()] >= 21
    # Every probe that was due during the stall is counted: the first waited over a second, later ones less.
    assert grown["boreal_loop_wait_seconds_count", ()] - grown["boreal_loop_wait_seconds_bucket", ("0.25",)] >= 3


def test_loop_lag_is_sampled_at_the_same_rate_during_a_stall() -> None:
    async def keep() -> LoopLagMonitor:
        waiting = LoopLagMonitor()
        waiting.start()
        asyncio.get_running_loop().call_soon(time.sleep, 1.3)
        await asyncio.sleep(0.01)
        waiting.stop()
        return waiting

    buckets = dict(asyncio.run(keep()).waits.buckets)
    assert buckets["+Inf"] >= 5
    assert buckets["+Inf"] - buckets["1.0"] >= 1


def test_a_backup_that_has_ended_is_noticed(
    node: Node, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    url = f"http://127.0.0.1:{node.http_port}"
    assert ("boreal_backup_overdue", ()) not in scrape(node)
    target = tmp_path_factory.mktemp("backup")
    subprocess.run([sys.executable, "-m", "deploy.cli", "data", "backup", target, "--data", tmp_path], check=True)
    found = scrape(node)
    assert found["boreal_backup_overdue", ()] == 0
    assert found["boreal_backup_timestamp_seconds", ()] == pytest.approx(time.time(), abs=60)
    assert not fetch_status(url).problems
    record = read_record(tmp_path)
    assert record is not None
    for again_seconds, days in ((5.0, 0.05), (86_400.0, 2)):
        for share, is_overdue in ((0.1, 0), (1.0, 1)):
            old = msgspec.structs.replace(record, at=time.time() - share * days * 86_400, again_seconds=again_seconds)
            (tmp_path / FILE).write_bytes(msgspec.json.encode(old))
            assert scrape(node)["boreal_backup_overdue", ()] == is_overdue
    (said,) = fetch_status(url).problems
    assert said.startswith(f"The last backup, to {target}, is 2 days old.")


def test_no_secret_of_a_target_is_written_down(tmp_path: Path) -> None:
    write_record(tmp_path, "https://me:secret@host/bucket/folder?sig=secret#secret", 5)
    record = read_record(tmp_path)
    assert record is not None
    assert record.target == "https://host/bucket/folder"
    assert [path.name for path in tmp_path.iterdir()] == [FILE]


def test_a_witness_shows_members_and_no_clients() -> None:
    witness: Any = SimpleNamespace(
        services=None,
        journal=SimpleNamespace(
            view=None,
            placer=None,
            lag_seconds=None,
            range_views=None,
            versions=SimpleNamespace(fill=0),
            clock_report=ClockReport,
        ),
        archiver=None,
        scrubber=SimpleNamespace(places=[]),
        retention=None,
        secondaries=None,
        memory=SimpleNamespace(used_bytes=lambda: 1, limit_bytes=2, ended_count=0),
        disk=SimpleNamespace(total_bytes=100, free_bytes=20, room_bytes=-5, seconds_until_full=None),
        is_ready=True,
        config=Config.of(members=(MemberSetting("n1", "127.0.0.1", 1), MemberSetting("n2", "127.0.0.1", 2))),
        replica=SimpleNamespace(
            report=lambda: REPORT,
            clock=SimpleNamespace(report=ClockReport),
            driver=SimpleNamespace(disk_seconds=0.001, synchronizations=Histogram()),
            reads=SimpleNamespace(clock_trusted=False, clock_watch=SimpleNamespace(distrusted=False), lag=Histogram()),
        ),
        loop_waiting=LoopLagMonitor(),
    )
    registry = CollectorRegistry()
    registry.register(NodeMetrics(witness))
    found = samples(generate_latest(registry).decode())
    assert found["boreal_member_entries_behind", ("n2",)] == 2
    assert (found["boreal_member_connected", ("n2",)], found["boreal_member_connected", ("n3",)]) == (1, 0)
    assert found["process_resident_memory_bytes", ()] > 0
    assert ("boreal_sessions", ()) not in found
    assert (found["boreal_disk_room_bytes", ()], found["boreal_disk_until_full_seconds", ()]) == (0, float("inf"))


def test_a_directory_is_recorded_by_its_absolute_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    write_record(tmp_path, "backups/shop", 5)
    record = read_record(tmp_path)
    assert record is not None
    assert record.target == str(tmp_path / "backups/shop")
