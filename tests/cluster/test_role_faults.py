"""Members, storage nodes and stateless gateways keep their promises through outages and through an operator's work.

Method: real processes in two regions and a witness, with ranges that split early. `Ledger` writes through every gateway
and reads through the others the whole time. Unlike a chaos run, a fault lasts until the ledger has advanced under it.
Each test ends with `boreal data verify` of the running cluster and of every directory.
"""

from __future__ import annotations

import fcntl
import os
import re
import signal
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count, cycle
from pathlib import Path
from typing import Any

import psycopg
import pytest

from deploy.server.backup.planning import RestorePoint
from deploy.server.backup.restore import restore
from deploy.server.node.exit_status import EXIT_ERROR, EXIT_FAILURE
from deploy.server.sandbox.faults import FaultSettings, write_faults
from deploy.tools.cli.backup import open_backup
from tests.cluster.test_erasure import DELETIONS, HISTORY, SETTINGS, Markers, erase, run
from tests.cluster.test_full_disk import status_of
from tests.cluster.test_index_builds import assert_index_is_complete
from tests.cluster.test_moving_consumer import SECONDS_MAX, value_of, wait_until
from tests.deploy.server.keys.places import Disk, mounted_disk
from tests.member import load_member
from tests.server import NEXT_RELEASE, ScaleOut, Server
from tests.stopwatch import stopwatch
from tests.tiers import needs_full_node

pytestmark = [pytest.mark.release, pytest.mark.timeout(900), needs_full_node("it starts its own clusters")]

DAY_US = 86_400_000_000
EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH = 0x8004587D, 2
EXPLAINED = (None, "40001", "40003", "53100", "53400", "57P01", "57P03")
"""The SQLSTATEs that a fault may cause. A lost connection has none."""
TABLES = """
CREATE TABLE total (id int PRIMARY KEY, n int); INSERT INTO total VALUES (1, 0);
CREATE TABLE debit (id int PRIMARY KEY, note bytea);
CREATE TABLE filler AS SELECT md5(g::text) FROM generate_series(1, 2000) g;
CREATE TABLE credit (id int PRIMARY KEY)
"""
WRITE = """
WITH d AS (INSERT INTO debit VALUES (%(id)s, %(note)s)), c AS (INSERT INTO credit VALUES (%(id)s))
UPDATE total SET n = n + 1 RETURNING n
"""
READ = "SELECT n, (SELECT count(id) FROM debit), (SELECT count(id) FROM credit) FROM total"
MIXED = """
CREATE TABLE mixed (a serial PRIMARY KEY, b text CHECK (b <> ''), c int DEFAULT 7);
CREATE INDEX ON mixed (b); CREATE VIEW shown AS SELECT * FROM mixed WHERE a > 0
"""
ASIDE = "SELECT txid_current() FROM pg_logical_emit_message(true, 'p', '')"


class Ledger:
    """One client for each gateway. It adds a row to two tables, counts it in a third, and reads at the next gateway.

    Attributes:
        acknowledged: The ids whose commits were acknowledged.
    """

    def __init__(self, gateways: list[Server]) -> None:
        self.acknowledged: list[int] = []
        self._ids = count()
        self._rounds = dict.fromkeys(gateways, 0)
        self._stopped = threading.Event()
        self._pool = ThreadPoolExecutor(len(gateways))
        self._clients = [self._pool.submit(self._work, gateway, cycle(gateways)) for gateway in gateways]

    def _work(self, gateway: Server, readers: Iterator[Server]) -> None:
        while not self._stopped.wait(0.05):
            try:
                with gateway.connect() as writer, next(readers).connect() as reader:
                    for _ in range(3):
                        row = {"id": (number := next(self._ids)), "note": os.urandom(100)}
                        written: Any = writer.execute(WRITE, row).fetchone()
                        self.acknowledged.append(number)
                        seen: Any = reader.execute(READ).fetchone()
                        assert seen[0] == seen[1] == seen[2] >= written[0]
                        self._rounds[gateway] += 1
            except psycopg.OperationalError as error:
                if error.sqlstate not in EXPLAINED:
                    raise

    def advance(self, *gateways: Server) -> None:
        """Wait until these gateways, by default all, have committed a few more transactions."""
        wanted = {each: self._rounds[each] + 5 for each in gateways or self._rounds}

        def has_advanced() -> bool:
            for client in self._clients:
                if client.done():
                    client.result()
            return all(self._rounds[each] >= rounds for each, rounds in wanted.items())

        wait_until(has_advanced)

    def stop(self) -> None:
        """End the clients, and raise what one of them has found."""
        self._stopped.set()
        self._pool.shutdown()
        for client in self._clients:
            client.result()


def two_regions(directory: Path, **settings: str) -> ScaleOut:
    """Return n1, s1 and g1 in the north, n2, s2 and g2 in the south, and the witness n3. None is started yet."""
    cluster = ScaleOut(directory, members=3, gateways=2, **{"range_bytes_max": "100000", **settings})
    for node in cluster.nodes:
        region = ("north", "south", "west")[int(node.settings["node_name"][1]) - 1]
        node.settings.update(region=region, faults_file=str(directory / f"faults-{node.port}"))
        node.settings["members"] += "/witness"
    return cluster


def restart(*nodes: Server) -> None:
    """Start nodes, and wait until they are ready, which on a slow machine can be later than their first line."""
    for node in nodes:
        node.launch()
    for node in nodes:
        assert node.process is not None
        assert node.process.stdout is not None
        assert node.process.stdout.readline().startswith(b"Boreal is "), node.log.read_text()
        watch = stopwatch()
        while lack := waiting_for(node):
            assert watch() < SECONDS_MAX, f"{node.log}: {lack}"
            time.sleep(0.1)


def waiting_for(node: Server) -> str:
    try:
        status = status_of(node)
    except OSError as error:
        return repr(error)
    return "" if status.ready else f"{status.waiting_for} {status.problems}"


def kill_together(*nodes: Server) -> None:
    for node in nodes:
        assert node.process is not None
        node.process.kill()
    for node in nodes:
        node.kill()


@contextmanager
def under_load(
    cluster: ScaleOut, *verify_options: object, prepare: Callable[[], None] = lambda: None
) -> Iterator[Ledger]:
    """Start a cluster and a ledger. Afterward, check that all gateways have every commit, and verify all nodes."""
    ledger = None
    try:
        restart(*cluster.nodes)
        prepare()
        with cluster.gateways[0].connect() as connection:
            connection.execute(TABLES)
        ledger = Ledger(cluster.gateways)
        ledger.advance()
        yield ledger
        ledger.advance()
        ledger.stop()
        check(cluster, ledger.acknowledged, *verify_options)
    finally:
        cluster.kill()
        if ledger is not None:
            ledger.stop()


def check(cluster: ScaleOut, acknowledged: list[int], *verify_options: object) -> None:
    """Check that the gateways have these rows and that `boreal data verify` passes. This stops the cluster."""
    for gateway in cluster.gateways:
        assert set(value_of(gateway, "SELECT array_agg(id) FROM debit JOIN credit USING (id)")) >= set(acknowledged)
    wait_until(lambda: value_of(cluster.gateways[0], "SELECT bool_and(state = 'serving') FROM sys.ranges"))
    run("data", "verify", "--cluster", "--tables", "--data", cluster.members[0].data, *verify_options)
    assert cluster.stop() == 0
    for node in (*cluster.members[:2], *cluster.storage_nodes):
        assert (report := node.verify())["ok"], report
    assert [node.log for node in cluster.nodes if "Traceback" in node.log.read_text()] == []


def test_loss_of_the_serving_member_of_a_region_and_of_all_processes(tmp_path: Path) -> None:
    cluster = two_regions(tmp_path, replica_lost_seconds="5")
    north, south = ([node for node in cluster.nodes if node.settings["region"] == each] for each in ("north", "south"))
    with under_load(cluster) as ledger:
        for gateway in cluster.gateways:
            member = cluster.members[int(status_of(gateway).member[1:]) - 1]
            member.kill()
            ledger.advance()
            restart(member)
        for lost, (*_, gateway) in ((north, south), (south, north)):
            kill_together(*lost)
            ledger.advance(gateway)
            replicas = f"SELECT count(*) FROM sys.ranges WHERE node_name = '{lost[1].settings['node_name']}'"
            wait_until(partial(value_of, gateway, f"SELECT ({replicas}) = 0"))
            ledger.advance(gateway)
            restart(*lost)
            ledger.advance()
            wait_until(partial(value_of, gateway, f"{replicas} AND state = 'serving'"))
            wait_until(partial(value_of, gateway, "SELECT bool_and(state = 'serving') FROM sys.ranges"))
        kill_together(*cluster.nodes)
        restart(*cluster.nodes)


def test_clock_jumps(tmp_path: Path) -> None:
    """A wrong clock costs no history and no transaction's status."""
    cluster = two_regions(tmp_path, retention_hours="24", leader_preferred="n1", conflict_window_seconds="2")
    (n1, n2, _), (g1, _) = cluster.members, cluster.gateways

    def jump(skew_us: int, *nodes: Server) -> None:
        for node in nodes:
            write_faults(Path(node.settings["faults_file"]), FaultSettings(skew_us=skew_us))
        time.sleep(12 if skew_us > 0 else 1)  # Old versions are collected within ten seconds.
        ledger.advance()

    with under_load(cluster) as ledger:
        wait_until(lambda: status_of(n1).leader)
        past = f"SELECT n FROM total AS OF SYSTEM TIME '{value_of(g1, 'SELECT clock_timestamp()').isoformat()}'"
        expected = value_of(g1, past)
        for nodes in (cluster.storage_nodes, cluster.gateways, [n2]):
            for skew_us in (2 * DAY_US, -2 * DAY_US, 0):
                jump(skew_us, *nodes)
                txid = value_of(g1, ASIDE)
                time.sleep(3)
                assert value_of(g1, f"SELECT sys.transaction_status({txid})") == "committed"
            assert value_of(g1, past) == expected
        for skew_us in (-DAY_US, 2 * DAY_US, 0):
            jump(skew_us, n1)
        assert value_of(g1, past) == expected
        kill_together(*cluster.nodes)
        restart(*cluster.nodes)


def test_full_disk_at_a_storage_node(tmp_path: Path) -> None:
    """The node stops, cannot start while its disk is full, and afterward continues with its own files."""
    cluster = two_regions(tmp_path)
    full = cluster.storage_nodes[0]
    with mounted_disk(tmp_path) as disk:
        full.directory.mkdir()
        full.directory = disk.path
        with under_load(cluster) as ledger:
            with (other := disk.path / "other").open("wb") as file:
                for size_bytes in (1 << 20, 4096):  # Root can also take the blocks that ext4 does not report as free.
                    with pytest.raises(OSError, match="No space left"):
                        while True:
                            os.posix_fallocate(file.fileno(), other.stat().st_size, size_bytes)
            for is_restart in (False, True):
                if is_restart:
                    full.launch()
                assert full.process is not None
                assert full.process.wait(300) in (EXIT_ERROR, EXIT_FAILURE)
                assert b"No space left" in full.log.read_bytes()[full.log_offset :]
                ledger.advance()
            other.unlink()
            # Only the record of that stop may have a traceback. It has one if a background task met the full disk.
            stop = r"(stopping the journal: .*No space left.*\n)(?:(?!\d{4}-).*\n)+"
            full.log.write_text(re.sub(stop, r"\1", full.log.read_text()))
            restart(full)
            assert " ERROR " not in full.log.read_text()


def test_backup_erasure_and_restore(tmp_path: Path) -> None:
    markers, target = Markers(), tmp_path / "backup"
    cluster = two_regions(tmp_path / "old", range_bytes_max="2000000", **SETTINGS)
    (n1, *_), (g1, _) = cluster.members, cluster.gateways
    # Erasure leaves the boundaries of ranges, so the keys with markers are in the first table, far from any middle.
    with under_load(cluster, "--backup", target, prepare=lambda: markers.run(g1, HISTORY)) as ledger:
        run("data", "backup", target, "--data", n1.data, "--base")
        for node in cluster.storage_nodes:
            assert node.stop() == 0
            assert markers.found_in(node.data).keys() >= {"key", "unique", "large", "dropped"}
            restart(node)
        markers.run(g1, DELETIONS)
        erase(n1, "--before", "now", "--timeout", 0)
        kill_together(cluster.storage_nodes[0])
        restart(cluster.storage_nodes[0])
        assert erase(n1, "--expire-backups")["finished"]
        for directory in (target, *(node.data for node in cluster.nodes)):
            assert markers.found_in(directory).keys() <= {"kept"}, markers.found_in(directory)
        ledger.advance()
        backed_up = list(ledger.acknowledged)
        run("data", "backup", target, "--data", n1.data)
    restored = two_regions(tmp_path / "new", range_bytes_max="2000000", generation="2")
    for node in (*restored.members, *restored.storage_nodes):
        settings = {f"BOREAL_{name.upper()}": value for name, value in node.settings.items()}
        config, saved = load_member(None, settings, {"data_directory": str(node.data)}), open_backup(str(target))
        restore(saved, config, RestorePoint(), is_recent=False, progress=lambda *_: None, storage_nodes=("s1", "s2"))
    try:
        restart(*restored.nodes)
        assert value_of(restored.gateways[1], "UPDATE person SET note = '' RETURNING more") == markers["kept"]
        check(restored, backed_up)
    finally:
        restored.kill()
    assert markers.found_in(restored.directory).keys() == {"kept"}


@pytest.mark.parametrize("order", ["s1 s2 g1 g2 n3 n2 n1", "n1 g1 s1 n3 n2 g2 s2"])
def test_rolling_upgrade(tmp_path: Path, order: str) -> None:
    cluster = two_regions(tmp_path)
    nodes, (g1, g2) = {node.settings["node_name"]: node for node in cluster.nodes}, cluster.gateways
    with under_load(cluster) as ledger:
        for name in order.split():
            assert nodes[name].stop() == 0
            nodes[name].module = NEXT_RELEASE
            restart(nodes[name])
            ledger.advance()
            for gateway, other in ((g1, g2), (g2, g1)):
                with gateway.connect() as connection:
                    connection.execute(MIXED)
                assert value_of(other, "INSERT INTO shown (b) VALUES ('x') RETURNING a + c") == 8
                with other.connect() as connection:
                    connection.execute("DROP TABLE mixed CASCADE")


def cut_power(disk: Disk, *nodes: Server) -> None:
    """Lose what the nodes have not fsynced to an ext4 file system, kill them, and mount it again."""
    for node in nodes:  # or they would see I/O errors
        assert node.process is not None
        node.process.send_signal(signal.SIGSTOP)
        threads = Path(f"/proc/{node.process.pid}/task")
        while not all("T (stopped)" in each.read_text() for each in threads.glob("*/status")):
            time.sleep(0.001)
    descriptor = os.open(disk.path, os.O_RDONLY)
    fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
    os.close(descriptor)
    kill_together(*nodes)
    subprocess.run(["umount", disk.path], check=True)
    subprocess.run(["mount", "-o", "loop", disk.image, disk.path], check=True)


@pytest.mark.parametrize("is_power_lost", [False, True], ids=["kill", "power loss"])
def test_sorted_loads_are_interrupted(tmp_path: Path, is_power_lost: bool) -> None:
    """The only member and the only storage node fail while a file is written, once it is ingested, and at the end."""
    cluster = ScaleOut(tmp_path, storage_nodes=1, range_bytes_max="3000000", journal_segment_bytes=str(4 << 20))
    (member,), (storage,), (gateway,) = cluster.members, cluster.storage_nodes, cluster.gateways
    rows = "SELECT i, md5(i::text) FROM generate_series({0} * 40000 + 1, {0} * 40000 + 40000) i"

    def execute(sql: str) -> None:
        with gateway.connect() as connection:
            connection.execute(sql.encode())

    def has_file() -> bool:
        with suppress(FileNotFoundError):
            return any(storage.data.glob("ranges/*/*.load"))
        return False

    def interrupt(sql: str, step: int) -> bool:
        """Run a statement, fail at one of the three steps, and return whether the statement was acknowledged."""
        running = pool.submit(execute, sql)
        for is_reached in (has_file, lambda: not has_file(), running.done)[: step + 1]:
            while not (is_reached() or running.done()):
                time.sleep(0.001)
        was_writing.append(has_file())
        if is_power_lost:
            cut_power(disk, member, storage)
        else:
            kill_together(member, storage)
        restart(member, storage)
        assert isinstance(running.exception(), psycopg.OperationalError | None)
        ledger.advance()
        return running.exception() is None

    was_writing: list[bool] = []
    with mounted_disk(tmp_path) as disk:
        for node in (member, storage):
            node.directory.mkdir()
            node.directory = disk.path / node.directory.name
        with under_load(cluster) as ledger, ThreadPoolExecutor(1) as pool:
            execute(f"CREATE TABLE t (id int PRIMARY KEY, name text); INSERT INTO t {rows.format(0)}")
            for step in range(3):
                is_acknowledged = interrupt("CREATE INDEX named ON t (name)", step)
                if is_acknowledged or value_of(gateway, "SELECT to_regclass('named')"):
                    assert_index_is_complete(gateway, "name")
                    execute("DROP INDEX named" if step < 2 else "ALTER INDEX named RENAME TO kept")
            for step in range(3):
                before = value_of(gateway, "SELECT sum(id) FROM t")
                is_acknowledged = interrupt("ALTER TABLE t ALTER id TYPE int USING id + 1", step)
                added = value_of(gateway, "SELECT sum(id) FROM t") - before
                assert added == 40000 or (added == 0 and not is_acknowledged)
            execute("CREATE TABLE u (id int PRIMARY KEY, name text)")
            for step in range(3):  # These rows are staged and then moved, because their table can be read.
                is_acknowledged = interrupt(f"INSERT INTO u {rows.format(step)}", step)
                found = value_of(gateway, f"SELECT count(name) FROM u WHERE id > {step} * 40000")
                assert found == 40000 or (found == 0 and not is_acknowledged)
            assert any(was_writing)
            assert " ERROR " not in storage.log.read_text()  # A damaged range would be rebuilt from the journal.


def coordinator(cluster: ScaleOut) -> tuple[Server, Server]:
    """Return the one of two gateways that coordinates the region, and the other."""
    first, second = cluster.gateways
    is_second = re.findall(r"(g\d) now coordinates", first.log.read_text())[-1:] == ["g2"]
    return (second, first) if is_second else (first, second)


def test_a_write_goes_on_without_a_stopped_gateway(tmp_path: Path) -> None:
    """Print the delays. `tests/frontend/locks/test_round_trips.py` bounds them in virtual time."""
    cluster = ScaleOut(tmp_path, storage_nodes=1, gateways=2)
    with under_load(cluster) as ledger:
        for _ in range(5):
            stopped, other = coordinator(cluster)
            assert stopped.process is not None
            with stopped.connect() as connection:  # The row's lock tokens are now at this gateway.
                connection.execute("UPDATE filler SET md5 = md5 WHERE md5 = md5('1')")
            with other.connect() as connection:
                log_offset, began = other.log.stat().st_size, time.monotonic()
                stopped.process.send_signal(signal.SIGSTOP)
                connection.execute("UPDATE filler SET md5 = md5 WHERE md5 = md5('1')")
                print(f"a write waited {time.monotonic() - began:.2f} s for the stopped gateway")
            assert b"which does not answer" in other.log.read_bytes()[log_offset:]
            stopped.kill()
            restart(stopped)
            ledger.advance()


def test_a_pending_index_build_does_not_wait_for_the_lease_of_a_killed_gateway(tmp_path: Path) -> None:
    cluster = ScaleOut(tmp_path, storage_nodes=1, gateways=2)
    g1, g2 = cluster.gateways
    with under_load(cluster), g1.connect(autocommit=False) as writer:
        writer.execute("DELETE FROM filler WHERE md5 = md5('1')")
        value_of(g1, "CREATE INDEX ASYNC named ON filler (md5)")
        g1.kill()
        writer.close()
        wait_until(lambda: value_of(g2, "SELECT indisvalid FROM pg_index WHERE indexrelid = 'named'::regclass"))
        assert "has not renewed its lease" not in g2.log.read_text()
        restart(g1)
