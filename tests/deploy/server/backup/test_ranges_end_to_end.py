"""A cluster in which no node has all tables is verified, backed up, destroyed and restored.

Method: two members without tables, a witness, storage nodes and gateways run as processes with TLS. A client writes
while ranges split and the journal is truncated, and two base snapshots are taken in the meantime. The rows that the
client read at the end are the expected result of each restore: into a single node, into a new cluster with storage
nodes, and into a classic cluster.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import psycopg
import pytest

from deploy.server.admin.api import fetch_range_locations
from deploy.server.backup.create import BackupWriter
from deploy.server.backup.encryption import EncryptingTarget, make_key, read_identities
from deploy.server.backup.journal_reader import JournalReader
from deploy.server.backup.parts import read_parts
from deploy.server.backup.planning import RestorePoint
from deploy.server.backup.prune import expire, verify
from deploy.server.backup.restore import restore
from deploy.server.backup.target import DirectoryTarget
from deploy.server.backup.verify_cluster import verify_cluster
from deploy.server.data.verify import verify_directory, verify_storage_node
from deploy.server.data.view_consumer import RolesRefused, ViewConsumer
from loadtest.target import foreign_environment
from storage.catalog.objects import Table
from storage.comparison import contents
from storage.encoding import keys
from storage.encoding.bounds import NO_KEYS, Bounds
from storage.view import StorageView
from tests.local_cluster import LocalCluster
from tests.member import load_member
from tests.server import Server
from tests.wan import make_regions

pytestmark = [pytest.mark.release, pytest.mark.xdist_group("backup by range"), pytest.mark.timeout(1200)]

SECONDS_MAX = 240.0
SETTINGS = {
    "range_bytes_max": "150000",
    "conflict_window_seconds": "2",
    "journal_segment_bytes": "65536",
    "retention_hours": "0.001",
    "journal_retention_hours": "0.001",
}
QUERY = "SELECT (SELECT md5(string_agg(t::text, '' ORDER BY id)) FROM item t), count(*), max(code) FROM item"


class Lost(NamedTuple):
    """What remains of a cluster: its backup, the secret key's file, and the last result of `QUERY`."""

    backup: Path
    key: Path
    expected: object

    def target(self) -> EncryptingTarget:
        return EncryptingTarget(DirectoryTarget(self.backup), (), read_identities(self.key))


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.2)


@contextmanager
def running(cluster: LocalCluster) -> Iterator[None]:
    names = [node.name for node in cluster.nodes]
    try:
        for name in names:
            cluster.start(name)
        cluster.wait_until_ready(names, SECONDS_MAX)
        yield
    finally:
        cluster.stop()


def query(dsn: str, text: str = QUERY) -> Any:
    with psycopg.connect(dsn, autocommit=True) as client:
        return client.execute(text).fetchone()


def write(dsn: str, stopped: threading.Event) -> None:
    with psycopg.connect(dsn, autocommit=True) as client:
        first = 0
        while not stopped.wait(0.25 if first < 3000 else 1):
            client.execute(
                "INSERT INTO item SELECT n, 'code ' || n, (SELECT string_agg(md5(n || '.' || m), '') "
                "FROM generate_series(1, 8) m) FROM generate_series(%s::int, %s::int) n",
                [first, first + 99],
            )
            client.execute("UPDATE item SET code = code || '+' WHERE id = %s", [first // 2])
            client.execute("DELETE FROM item WHERE id = %s", [first // 3])
            first += 100


def boreal(*arguments: object) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "deploy.cli", *map(str, arguments)]
    return subprocess.run(command, env=foreign_environment(), capture_output=True, text=True, check=False)


def has_two_replicas(member: Path) -> bool:
    return all(len(each.replicas) == 2 for each in fetch_range_locations(member).ranges)


@pytest.fixture(scope="module")
def lost(tmp_path_factory: pytest.TempPathFactory) -> Lost:
    directory = tmp_path_factory.mktemp("lost")
    cluster = make_regions(directory / "cluster", gateways=1, storage_nodes=1, settings={**SETTINGS, "cluster": "shop"})
    member, backup, key = cluster.data("n1"), directory / "backup", directory / "key"
    public = make_key(key)
    stopped = threading.Event()
    with running(cluster):
        dsn = cluster.node("g1").dsn
        with psycopg.connect(dsn, autocommit=True) as client:
            client.execute("CREATE TABLE item (id integer PRIMARY KEY, code text UNIQUE, filler text)")
        writer = threading.Thread(target=write, args=(dsn, stopped))
        writer.start()
        try:
            until(lambda: len(fetch_range_locations(member).ranges) >= 3)
            report = verify_cluster(member, None, checks_tables=False)
            assert report.ok, report.to_text()
            until(lambda: JournalReader(member).first_position() > 1)
            done = boreal("data", "backup", backup, "--data", member, "--encrypt-to", public)
            assert "took a base snapshot" in done.stderr, done.stderr
            taker = BackupWriter(EncryptingTarget(DirectoryTarget(backup)), member)
            taker.take_base(lambda: (time.sleep(0.3), taker.advance()))
        finally:
            stopped.set()
            writer.join()
        until(lambda: all(JournalReader(cluster.data(name)).first_position() > 1 for name in ("n2", "n3")))
        cluster.join("n4", vote=False, seconds_max=SECONDS_MAX)
        found = Lost(backup, key, query(dsn))
        taker.advance_to_now()
        done = boreal(
            "data", "verify", "--cluster", "--data", member, "--backup", backup, "--key", key, "--tables", "--json"
        )
        assert done.returncode == 0, done.stdout
        assert json.loads(done.stdout)["rows"] == found.expected[1]  # type: ignore[index]
    assert verify_directory(member).ok
    joined = verify_directory(cluster.data("n4"))
    assert (joined.ok, joined.has_tables, joined.base > 0) == (True, False, True)
    assert verify_storage_node(cluster.data("s1")).ok
    shutil.rmtree(cluster.directory)
    assert len(expire(found.target(), time.time_ns() // 1000)[0]) == 1
    (base,) = verify(found.target(), lambda *_: None).bases
    assert base.spread
    assert len(read_parts(found.target(), base)) > 3
    return found


def restore_cluster(lost: Lost, cluster: LocalCluster, storage_nodes: tuple[str, ...] = ()) -> None:
    for node in cluster.nodes:
        if node.kind != "gateway":
            settings = load_member(cluster.directory / node.name / "boreal.toml", {}, {})
            restore(
                lost.target(),
                settings,
                RestorePoint(),
                is_recent=False,
                progress=lambda *_: None,
                storage_nodes=storage_nodes,
            )


def test_restore_into_a_single_node(lost: Lost, tmp_path: Path) -> None:
    server = Server(tmp_path)
    done = boreal("data", "restore", lost.backup, "--key", lost.key, "--data", server.data)
    assert done.returncode == 0, done.stderr
    with server:
        assert query(server.dsn) == lost.expected
        assert query(server.dsn, "SELECT count(*) FROM sys.ranges") == (0,)
    assert verify_directory(server.data).ok


def test_restore_into_a_classic_cluster_whose_quorum_needs_the_witness(lost: Lost, tmp_path: Path) -> None:
    cluster = make_regions(tmp_path)
    restore_cluster(lost, cluster)
    try:
        for name in ("n1", "n3"):
            cluster.start(name)
        cluster.wait_until_ready(("n1", "n3"), SECONDS_MAX)
        assert query(cluster.node("n1").dsn) == lost.expected
        assert query(cluster.node("n1").dsn, "INSERT INTO item VALUES (-1) RETURNING id") == (-1,)
    finally:
        cluster.stop()
    assert verify_directory(cluster.data("n1")).ok
    shutil.rmtree(cluster.data("n2") / "view")  # the base snapshot must not name the old storage nodes either

    async def give_up_tables() -> None:
        ViewConsumer(cluster.data("n2"), 8 << 20, has_tables=False)

    with pytest.raises(RolesRefused):
        asyncio.run(give_up_tables())


def flip_a_row(directory: Path) -> Path:
    """Change one row of `item` in a stopped storage node without changing its size. Return the range's directory."""
    for path in sorted(each for each in (directory / "ranges").iterdir() if not each.suffix):
        with closing(StorageView(path, bounds=NO_KEYS)) as view:
            (table,) = [each for each in view.catalogs.tables() if isinstance(each, Table) and each.name == "item"]
            rows = Bounds(keys.prefix(table.storage, 0), keys.prefix(table.storage, 1))
            for stored, value in contents(view, bounds=rows):
                if b"code 1501" in value:
                    view.written_database().raw[stored] = value.replace(b"code 1501", b"code 1051")
                    return path
    raise AssertionError("no range has the row")


def test_restore_into_storage_nodes_and_repair_a_flipped_row(lost: Lost, tmp_path: Path) -> None:
    cluster = make_regions(tmp_path, gateways=1, storage_nodes=1)
    restore_cluster(lost, cluster, ("s1", "s2"))
    counts = [len(verify_storage_node(cluster.data(name)).passed) for name in ("s1", "s2")]
    assert min(counts) > 0
    member, dsn = cluster.data("n1"), cluster.node("g2").dsn
    assert not verify_directory(member).has_tables
    with running(cluster):
        assert query(dsn) == lost.expected
        assert query(dsn, "INSERT INTO item VALUES (-1) RETURNING id") == (-1,)
        until(lambda: has_two_replicas(member))
        assert len(fetch_range_locations(member).ranges) == sum(counts)
        assert boreal("data", "backup", tmp_path / "new", "--data", member).returncode == 0

        cluster.kill("s1")
        wrong = flip_a_row(cluster.data("s1"))
        cluster.start("s1")
        cluster.wait_until_ready(["s1"], SECONDS_MAX)
        row = "the row (id)=(1501) of public.item in database postgres"
        (problem,) = verify_cluster(member, None, checks_tables=False).problems
        assert problem.endswith(f"s1 and s2 disagree on {row}")
        done = boreal("data", "verify", "--cluster", "--data", member, "--backup", tmp_path / "new")
        assert done.returncode == 1
        assert f"on s1: {row} differs from a replay of the backup" in done.stdout
        assert "on s2:" not in done.stdout

        cluster.kill("s1")
        shutil.rmtree(wrong)
        cluster.start("s1")
        cluster.wait_until_ready(["s1"], SECONDS_MAX)
        until(lambda: has_two_replicas(member))
        report = verify_cluster(member, None, checks_tables=True)
        assert report.ok, report.to_text()
