"""A disk that fills under load is warned of, loses nothing, and is freed by the steps in docs/guides/disk-space.md.

Method: every node has a tmpfs of its own, in a mount namespace that the test makes. The SQL and the settings of the
steps are read from the guide. The rows are random, so that nothing compresses them.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import subprocess
import textwrap
import time
import tomllib
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path

import psycopg
import pytest

from deploy.server.monitoring.status import NodeStatus, fetch_status
from loadtest.target import free_port
from storage.maintenance import COLLECT_SECONDS
from tests.server import Server, start_together
from tests.tiers import needs_full_node

pytestmark = [needs_full_node("the disk under test is a member's"), pytest.mark.timeout(600)]

GUIDE = (Path(__file__).parents[2] / "docs/guides/disk-space.md").read_text().partition("## When the disk is full")[2]
DISK_BYTES = 96 << 20
ROW_BYTES = 40_000
SECONDS_MAX = 120
SCHEMA = """
    CREATE TABLE kept (id int PRIMARY KEY, payload bytea);
    CREATE TABLE old_events (id int PRIMARY KEY, payload bytea);
    CREATE TABLE scratch (id int PRIMARY KEY);
    INSERT INTO scratch VALUES (1), (2)
"""
KEEP_ALL = {"conflict_window_seconds": "1", "retention_hours": "0"}
NewNode = Callable[..., Server]


@pytest.fixture
def new_node(tmp_path: Path) -> Iterator[NewNode]:
    """Yield a function that makes a node, which is not started yet, on a small file system."""
    with contextlib.ExitStack() as stack:

        def make(name: str, **settings: str) -> Server:
            (mount := tmp_path / name).mkdir()
            script = f'mount -t tmpfs -o size={DISK_BYTES} tmpfs "$0" && echo mounted && exec cat'
            command = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, str(mount)]
            try:
                holder = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            except FileNotFoundError:
                pytest.skip("unshare is not installed")
            if holder.stdout is None or not holder.stdout.readline():
                pytest.skip("may not mount a small file system here")
            node = Server(Path(f"/proc/{holder.pid}/root{mount}"), **{**KEEP_ALL, **settings})
            node.log = tmp_path / f"{name}.log"
            stack.callback(node.kill)
            return node

        yield make


def documented(language: str) -> str:
    [block] = re.findall(rf"```{language}\n(.*?)```", GUIDE, re.DOTALL)
    return textwrap.dedent(block)


def status_of(node: Server) -> NodeStatus:
    return fetch_status(f"http://127.0.0.1:{node.http_port}")


def metric(node: Server, name: str) -> float:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/metrics") as response:
        [value] = re.findall(rf"^{name} (\S+)$", response.read().decode(), re.MULTILINE)
    return float(value)


def wait_for(condition: Callable[[], object], *nodes: Server) -> None:
    deadline = time.monotonic() + SECONDS_MAX
    while not condition():
        for node in nodes:
            assert node.process is not None
            assert node.process.poll() is None, node.log.read_text()
        assert time.monotonic() < deadline, [(status_of(node), node.log.read_text()) for node in nodes]
        time.sleep(0.2)


def table_bytes(node: Server) -> int:
    """Return the size of the table files in the data directory, counting hard links once."""
    sizes = {}
    for path in node.data.glob("*/*.sst"):
        with contextlib.suppress(FileNotFoundError):
            sizes[path.stat().st_ino] = path.stat().st_size
    return sum(sizes.values())


def wait_until_compacted(nodes: list[Server]) -> None:
    """Wait until no table file has changed for longer than the nodes take to begin a compaction."""
    before = None
    while before != (before := [(table_bytes(node), sorted(node.data.glob("view/*.sst"))) for node in nodes]):
        time.sleep(1.1 * COLLECT_SECONDS)


def fill_from_outside(node: Server) -> Path:
    """Take all free space, as another program would, and return the file."""
    path = node.directory / "other"
    with path.open("wb") as file:
        while True:
            with contextlib.suppress(OSError):  # the node has taken some of the space in the meantime
                os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(node.directory).free)
                return path


class Load:
    """Writers that each add a row to both tables in one transaction, and what was acknowledged to them."""

    def __init__(self) -> None:
        self.acknowledged: list[int] = []
        self.problems: set[str] = set()
        self._ids = count()

    def write(self, connection: psycopg.Connection[tuple[object, ...]], row_bytes: int = ROW_BYTES) -> None:
        number = next(self._ids)
        connection.execute(
            "WITH k AS (INSERT INTO kept VALUES (%s, %b)) INSERT INTO old_events VALUES (%s, %b)",
            (number, os.urandom(2 * row_bytes), number, os.urandom(row_bytes)),
        )
        self.acknowledged.append(number)

    def until_refused(self, nodes: list[Server], watched: Server) -> None:
        """Write through these nodes until all refuse, and collect the problems reported before a write succeeded."""

        def write(node: Server) -> None:
            with node.connect() as connection, pytest.raises(psycopg.errors.DiskFull, match="disk-space.md"):
                while True:
                    problems = status_of(watched).problems
                    for _ in range(3):
                        self.write(connection)
                    self.problems.update(problems)

        while True:  # a compaction takes space and frees it again, so the first refusal may not last
            with ThreadPoolExecutor(len(nodes)) as pool:
                list(pool.map(write, nodes))
            wait_until_compacted(nodes)
            left = [metric(watched, f"boreal_disk_{name}") for name in ("room_bytes", "until_full_seconds")]
            statuses = [status_of(node) for node in nodes]
            if all(each.writes_refused for each in statuses) and (len(set(nodes)) > 1 or left == [0, 0]):
                break
        assert not any(each.ready for each in statuses)
        assert any("keeps every transaction forever" in each for each in self.problems)
        assert any("The disk is filling up" in each for each in self.problems)

    def check(self, node: Server) -> None:
        with node.connect() as connection:
            assert [row[0] for row in connection.execute("SELECT id FROM kept ORDER BY id")] == sorted(
                self.acknowledged
            )


def prepare(node: Server) -> None:
    with node.connect() as connection:
        connection.execute(SCHEMA)
        connection.execute("SELECT pg_create_logical_replication_slot('old_consumer', 'pgoutput')")


def follow_the_guide(nodes: list[Server], load: Load) -> None:
    """Take steps 2 to 4 on full disks, and check that all nodes then write and have every acknowledged row."""
    for node in nodes:
        load.check(node)
    with nodes[0].connect() as connection:
        for statement in documented("sql").strip().splitlines():
            connection.execute(statement)
    oldest = {node.port: status_of(node).journal_begins for node in nodes}
    for node in nodes:
        assert node.stop() == 0
        node.module = "tests.cluster.quick_retention"
        node.settings.update({name: str(value) for name, value in tomllib.loads(documented("toml")).items()})
        restart(node)
    kept_bytes = 2 * ROW_BYTES * len(load.acknowledged)

    def wait_until_freed(node: Server) -> None:
        wait_for(lambda: status_of(node).journal_begins != oldest[node.port], node)
        wait_for(lambda: status_of(node).ready and status_of(node).journal_bytes < 8 << 20, node)
        # With the dropped table, or with a second copy of the other, the files would be at least half as large again.
        wait_for(lambda: table_bytes(node) < 1.3 * kept_bytes, node)

    for node in nodes:
        wait_until_freed(node)
    with nodes[0].connect() as connection:
        connection.execute("CREATE TABLE old_events (id int PRIMARY KEY, payload bytea)")
    for node in nodes:
        with node.connect() as connection:
            for _ in range(10):
                load.write(connection)
    for node in nodes:
        load.check(node)
    for node in nodes:
        assert node.stop() == 0
        assert "Traceback" not in node.log.read_text()


def restart(node: Server) -> None:
    """Start a node that need not be ready."""
    node.launch()
    assert node.process is not None
    assert node.process.stdout is not None
    assert node.process.stdout.readline().startswith(b"Boreal is "), node.log.read_text()


def verify(node: Server, tmp_path: Path) -> None:
    """Verify the data on another disk, because verification needs space for two more copies of the tables."""
    copy = Server(tmp_path / f"copy-{node.port}")
    copy.directory.mkdir()
    subprocess.run(["cp", "-a", str(node.data), str(copy.data)], check=True)
    assert (report := copy.verify())["ok"], report


def test_single_node(new_node: NewNode, tmp_path: Path) -> None:
    node, load = new_node("n1"), Load()
    node.start()
    prepare(node)
    with node.connect() as connection:
        load.write(connection)
    assert node.process is not None
    node.process.send_signal(signal.SIGSTOP)  # It would flush if it saw the disk nearly full.
    other = fill_from_outside(node)  # a new node has no ballast file
    node.process.send_signal(signal.SIGCONT)
    assert node.stop() == 0
    assert "the next start replays" in node.log.read_text()
    other.unlink()
    node.start()
    with node.connect() as connection:
        # Neither of these fits, and neither stops other writes.
        connection.execute("SET work_mem = '1MB'")
        rows = "SELECT g, repeat(md5(g::text), 3000)::bytea FROM generate_series(1, %s) g"
        with pytest.raises(psycopg.errors.DiskFull, match="temporary file"):
            connection.execute(f"SELECT max(g) FROM ({rows} ORDER BY 2 OFFSET 0) s WHERE repeat > ''", (800,))
        with pytest.raises(psycopg.errors.DiskFull, match="could not commit"):
            connection.execute(f"INSERT INTO old_events {rows}", (400,))
    load.until_refused([node, node], node)
    assert "keeps every transaction forever" in node.log.read_text()

    # Another program takes the reserve, while the node runs and while it is stopped.
    ballast = node.data / "ballast"
    wait_for(ballast.exists, node)
    other = fill_from_outside(node)
    wait_for(lambda: not ballast.exists(), node)
    with node.connect() as connection:
        connection.execute("TRUNCATE scratch")
    other.unlink()
    wait_for(lambda: ballast.exists() and ballast.stat().st_size, node)
    assert node.stop() == 0
    fill_from_outside(node)
    restart(node)
    other.unlink()
    with node.connect() as connection:
        connection.execute("DELETE FROM kept WHERE id = %s", (load.acknowledged.pop(),))

    follow_the_guide([node], load)
    verify(node, tmp_path)


@pytest.mark.release
def test_leader_of_three(new_node: NewNode, tmp_path: Path) -> None:
    members = ",".join(f"n{number}=127.0.0.1:{free_port()}" for number in (1, 2, 3))
    shared = {"members": members, "peer_tls": "off", "leader_preferred": "n1", "election_ms": "2000"}
    nodes = [new_node(f"n{number}", node_name=f"n{number}", node_id=str(number), **shared) for number in (1, 2, 3)]
    leader, second, load = nodes[0], nodes[1], Load()
    start_together(nodes)
    wait_for(lambda: status_of(leader).leader, leader)
    prepare(leader)

    # Only the leader's disk is full: the others go on without an error, and it catches up later.
    with second.connect() as connection:
        for _ in range(30):
            load.write(connection)
        other = leader.directory / "other"
        other.write_bytes(bytes((status_of(leader).disk_room_bytes or 0) + (1 << 20)))

        def has_paused() -> bool:
            load.write(connection)
            status = status_of(leader)
            is_behind = status.journal_position + 20 <= status_of(second).journal_position
            return is_behind and "stopped following" in status.waiting_for

        wait_for(has_paused, leader)  # It can resume once, on the space of the ballast file that it deletes.
    assert not status_of(leader).leader
    assert status_of(second).ready
    assert any("The disk of n1 is full" in each for each in status_of(second).problems)
    other.unlink()
    wait_for(lambda: status_of(leader).ready and status_of(leader).leader, leader)
    load.check(leader)

    load.until_refused(nodes, leader)
    follow_the_guide(nodes, load)
    for node in nodes:
        verify(node, tmp_path)


def test_a_derived_index_that_does_not_fit_is_refused(new_node: NewNode) -> None:
    node = new_node("n1")
    node.start()
    with node.connect() as connection:
        connection.execute("CREATE TABLE t (b bytea)")
        connection.execute("CREATE FUNCTION one() RETURNS int LANGUAGE sql RETURN 1")  # or no index is derived
        with connection.cursor().copy("COPY t FROM STDIN") as copy:
            for _ in range(10_000):
                copy.write_row([os.urandom(200)])
        with (node.directory / "other").open("wb") as file:  # The reserve is a quarter of the disk.
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(node.directory).free - DISK_BYTES // 4)
        with pytest.raises(psycopg.errors.DiskFull):
            connection.execute(f"CREATE INDEX ON t ({', '.join(['b'] * 32)})")
        assert connection.execute("SELECT count(*) FROM t").fetchall() == [(10_000,)]


@pytest.mark.release
@pytest.mark.parametrize("has_archive", [False, True])
def test_default_history_never_fills_the_disk(new_node: NewNode, tmp_path: Path, has_archive: bool) -> None:
    """The updates write more than the disk's room, twice: as events and as row versions. All are within the window."""
    defaults = {"conflict_window_seconds": "300", "retention_hours": "24"}
    node = new_node("n1", **defaults, archive=str(tmp_path / "archive") * has_archive)
    node.module = "tests.cluster.quick_retention"
    node.start()
    prepare(node)
    rows, warned, began = {}, set(), time.monotonic()
    with node.connect() as connection:
        for number in range(110):
            status = status_of(node)
            assert status.journal_begins == 1 or "The journal has" in warned
            assert not status.versions_begin_at or "Old row version" in warned
            warned |= {each[:15] for each in status.problems}
            rows[number % 3] = payload = os.urandom(750_000)
            connection.execute(
                "INSERT INTO kept VALUES (%s, %b) ON CONFLICT (id) DO UPDATE SET payload = excluded.payload",
                (number % 3, payload),
            )
        assert dict(connection.execute("TABLE kept").fetchall()) == rows
        assert connection.execute("SELECT wal_status FROM pg_replication_slots").fetchall() == [("lost",)]
    print(f"82 MB of updates in {time.monotonic() - began:.0f} s; {status.disk_room_bytes} bytes of room are left")
    assert node.stop() == 0
    assert (node.data / "base").exists() != has_archive
    verify(node, tmp_path)
