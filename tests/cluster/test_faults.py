"""Disk faults are detected and reported, and either no data is lost or the node stops.

Method: a real node writes rows whose content is a function of their id, so that wrong results can be recognized. Its
files are then damaged as a failing disk or a power failure would damage them, and the node is restarted. Two outcomes
are allowed. Either every acknowledged row is present and correct and `boreal data verify` passes, or the node stops
with the exit status that docs/reference/troubleshoot.md gives for the case and names the file.

Power failures that lose writes before fsync need a disk that can lose them. Those tests run the node in this process on
`tests.journal.simulated.SimulatedDisk`.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import random
import shutil
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from itertools import product
from pathlib import Path

import psycopg
import pytest

from deploy.server.config import Config
from deploy.server.node.exit_status import EXIT_FAILURE, EXIT_JOURNAL, EXIT_VIEW
from deploy.server.node.server import Node
from journal.environment import Environment
from journal.log.segment import HEADER_BYTES, Record, encode_record, scan
from journal.runtime.host import SystemClock, SystemDisk, SystemNetwork
from tests.journal.simulated import Loss, SimulatedDisk
from tests.server import Server
from tests.tiers import FUZZ

ROWS = 2000
SOCKETS = shutil.ignore_patterns(".s.PGSQL.*")
"""Socket files left by a killed node, which cannot be copied."""

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("faults"), pytest.mark.timeout(600)]


def payload(number: int) -> str:
    """Return the content of row `number`, which is unique to the row and hard to compress."""
    return hashlib.sha256(b"%d" % number).hexdigest() * 3


def insert(connection: psycopg.Connection[tuple[object, ...]], first: int, count: int, batch: int = 50) -> None:
    """Insert `count` rows starting at id `first`, in transactions of `batch` rows."""
    with connection.cursor() as cursor:
        for start in range(first, first + count, batch):
            with connection.transaction():
                rows = [(number, payload(number)) for number in range(start, min(start + batch, first + count))]
                cursor.executemany("INSERT INTO t VALUES (%s, %s)", rows)


def copy(connection: psycopg.Connection[tuple[object, ...]], first: int, count: int) -> None:
    """Load `count` rows starting at id `first` with a single COPY."""
    with connection.cursor() as cursor, cursor.copy("COPY t FROM STDIN") as stream:
        for number in range(first, first + count):
            stream.write_row((number, payload(number)))


def rows_of(server: Server) -> list[tuple[object, ...]]:
    with server.connect() as connection:
        return connection.execute("SELECT id, payload FROM t ORDER BY id").fetchall()


def assert_rows(found: list[tuple[object, ...]], count: int) -> None:
    """Assert that the first `count` rows are present and that all rows, including later ones, are correct."""
    assert len(found) >= count
    assert found == [(number, payload(number)) for number in range(len(found))]


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the data directory of a node killed after writing `ROWS` rows, 200 since its last start."""
    server = Server(tmp_path_factory.mktemp("written"))
    server.start()
    with server.connect() as connection:
        connection.execute("CREATE TABLE t (id int PRIMARY KEY, payload text NOT NULL)")
        insert(connection, 0, ROWS - 200)
    assert server.stop() == 0
    server.start()
    with server.connect() as connection:
        insert(connection, ROWS - 200, 200)
        time.sleep(0.5)  # the event log is written one loop iteration after the verdicts; wait for that
    server.kill()
    return server.data


@pytest.fixture
def server(written: Path, tmp_path: Path) -> Iterator[Server]:
    """Yield a stopped node with its own copy of the `written` data directory."""
    shutil.copytree(written, tmp_path / "data", ignore=SOCKETS)
    copy = Server(tmp_path)
    yield copy
    copy.kill()


def newest(directory: Path, pattern: str) -> Path:
    return max(directory.glob(pattern))


def records(path: Path) -> list[Record]:
    """Return all records of a log segment."""
    file = SystemDisk().open(str(path))
    try:
        return list(scan(file, str(path), int(path.stem.split("-")[1]), last=True))
    finally:
        file.close()


def overwrite(path: Path, offset: int, data: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


def flip(path: Path, offset: int) -> None:
    """Flip one bit of the byte at `offset`."""
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 0x04]))


def refuses_to_start(server: Server, *named: str) -> None:
    """Assert that startup fails with the journal's exit status and a message that contains `named`."""
    done = subprocess.run(
        [sys.executable, "-m", "deploy.cli", "start", "--data", str(server.data), "--pg-port", "0", "--http-port", "0"],
        capture_output=True,
        text=True,
        check=False,
        cwd=Path(__file__).parent.parent.parent,
        timeout=60,
        env={name: value for name, value in os.environ.items() if not name.startswith("BOREAL_")},
    )
    assert done.returncode == EXIT_JOURNAL, done.stderr
    for name in named:
        assert name in done.stderr
    assert "Traceback" not in done.stderr.splitlines()[-1]


def recovers(server: Server, count: int = ROWS) -> None:
    """Assert that the node starts, returns all rows, stops cleanly and passes `boreal data verify`."""
    server.start()
    assert_rows(rows_of(server), count)
    assert server.stop() == 0
    report = server.verify()
    assert report["ok"], report


# ── Journal files ──


def test_torn_last_record_of_the_raft_log(server: Server) -> None:
    """The machine crashed while writing a batch that had not been acknowledged."""
    path = newest(server.data / "journal/raft", "raft-*.log")
    last = records(path)[-1]
    block = encode_record(
        int(path.stem.split("-")[1]), last.kind, last.batch + 1, last.index + 1, last.term, os.urandom(4000)
    )
    overwrite(path, last.end, block[: 512 * 3 - last.end % 512])
    recovers(server)


@pytest.mark.parametrize(
    ("part", "place"),
    [
        pytest.param(*case, marks=() if case in [("header", "middle"), ("payload", "last")] else pytest.mark.release)
        for case in product(["header", "payload"], ["first", "middle", "last"])
    ],
)
def test_flipped_bit_in_the_raft_log(server: Server, place: str, part: str) -> None:
    path = newest(server.data / "journal/raft", "raft-*.log")
    found = records(path)
    record = {"first": found[0], "middle": found[len(found) // 2], "last": found[-1]}[place]
    flip(path, record.offset + (5 if part == "header" else HEADER_BYTES + len(record.payload) // 2))
    if (place, part) == ("last", "header"):
        # A wrong length in the last header looks like a torn write, and hides whether other records have followed. The
        # checkpoint knows only if the node has been idle for long enough.
        (server.data / "journal/checkpoint").unlink()
        refuses_to_start(server, str(path.parent), "event log has applied")
        return
    report = server.verify()
    assert report["ok"] is False
    assert str(path) in str(report["error"])
    recovers(server)


def test_flipped_bit_in_a_last_record_with_sectors_of_zeros(server: Server) -> None:
    """The record looks torn, but it was committed, and the event log has it."""
    server.start()
    with server.connect() as connection:
        connection.execute("CREATE TABLE zeros AS SELECT decode(repeat('00', 1500), 'hex')")
    assert server.stop() == 0
    path = newest(server.data / "journal/raft", "raft-*.log")
    last = records(path)[-1]
    assert bytes(1500) in last.payload
    flip(path, last.offset + HEADER_BYTES)
    with server, server.connect() as connection:
        assert connection.execute("TABLE zeros").fetchall() == [(bytes(1500),)]


@pytest.mark.parametrize("place", ["middle", pytest.param("last", marks=pytest.mark.release)])
def test_flipped_bit_in_the_event_log(server: Server, place: str) -> None:
    path = newest(server.data / "journal/events", "events-*.log")
    found = records(path)
    record = {"middle": found[len(found) // 2], "last": found[-1]}[place]
    flip(path, (record.offset + HEADER_BYTES + record.end) // 2)  # the payload may be compressed
    report = server.verify()
    assert report["ok"] is False
    assert f"{path} at offset {record.offset}" in str(report["error"])
    recovers(server)


@pytest.mark.parametrize("lost", [pytest.param(1, marks=pytest.mark.release), 3])
def test_lost_suffix_of_the_event_log(server: Server, lost: int) -> None:
    """The event log is not fsynced on every commit, so its lost events are recovered from the Raft log."""
    path = newest(server.data / "journal/events", "events-*.log")
    found = records(path)
    overwrite(path, found[-lost].offset, bytes(found[-1].end - found[-lost].offset))
    recovers(server)


def test_torn_last_record_of_the_event_log(server: Server) -> None:
    path = newest(server.data / "journal/events", "events-*.log")
    last = records(path)[-1]
    boundary = last.offset + 512 - last.offset % 512
    assert boundary + 512 < last.end
    overwrite(path, boundary, bytes(last.end - boundary))
    recovers(server)


def test_event_log_is_missing(server: Server) -> None:
    """The event log is rebuilt, because the Raft log still holds all events."""
    shutil.rmtree(server.data / "journal/events")
    recovers(server)


def test_raft_log_is_missing(server: Server) -> None:
    shutil.rmtree(server.data / "journal/raft")
    refuses_to_start(server, "journal/raft")


# ── Storage view files ──


def survives_damage_of_the_view(server: Server) -> None:
    """Assert that a damaged storage view leads to one of three allowed outcomes.

    1. The damage is found at startup, and the storage view is rebuilt from the journal.
    2. A query hits the damage and fails, the node stops, and the next start rebuilds the storage view.
    3. No query reads the damaged part, and all results are correct.
    """
    server.start()
    assert server.process is not None
    try:
        found = rows_of(server)
    except psycopg.Error:
        assert server.process.wait(10) == EXIT_VIEW
        assert "view" in server.log.read_text()
        recovers(server)
        assert "replayed" in server.log.read_text()
    else:
        assert_rows(found, ROWS)
        if server.process.poll() is None:
            server.stop()


@pytest.mark.fuzz
@pytest.mark.release
def test_flipped_bits_in_the_view(server: Server, tmp_path: Path) -> None:
    """First flip a bit in the row data, which a query must hit. Then flip bits at random offsets."""
    server.start()
    assert server.stop() == 0
    for path in (server.data / "view").glob("*.sst"):
        if path.stat().st_size > 100_000:
            flip(path, path.stat().st_size // 2)
    server.start()
    assert server.process is not None
    with pytest.raises(psycopg.Error):
        rows_of(server)
    assert server.process.wait(10) == EXIT_VIEW
    assert ".sst" in server.log.read_text()
    assert server.verify()["ok"] is False
    recovers(server)
    pristine = tmp_path / "pristine"
    shutil.copytree(server.data, pristine, ignore=SOCKETS)
    seed = random.randrange(1 << 32)
    print("seed", seed)
    chance = random.Random(seed)
    for _ in range(40 if FUZZ else 1):
        shutil.rmtree(server.data)
        shutil.copytree(pristine, server.data)
        path = chance.choice(sorted((server.data / "view").glob("*.sst")))
        offset = chance.randrange(path.stat().st_size)
        print("bit flipped in", path.name, "at", offset, "of", path.stat().st_size)
        flip(path, offset)
        survives_damage_of_the_view(server)
        server.kill()


@pytest.mark.parametrize(
    ("fault", "name"),
    [
        pytest.param(*case, marks=() if case in [("missing", "CURRENT"), ("garbage", "*.sst")] else pytest.mark.release)
        for case in product(["missing", "garbage"], ["CURRENT", "MANIFEST-*", "*.sst"])
    ],
)
def test_storage_view_with_an_unusable_file_is_rebuilt(server: Server, name: str, fault: str) -> None:
    server.start()
    assert server.stop() == 0
    path = max((server.data / "view").glob(name), key=lambda each: each.stat().st_size)
    if fault == "missing":
        path.unlink()
    else:
        path.write_bytes(os.urandom(path.stat().st_size))
    server.start()
    assert_rows(rows_of(server), ROWS)
    assert "replayed" in server.log.read_text()


def test_missing_storage_view_is_rebuilt(server: Server) -> None:
    shutil.rmtree(server.data / "view")
    recovers(server)


# ── I/O errors at run time ──


@pytest.fixture(scope="module")
def shim(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Compile fault_shim.c and return the path of the shared library."""
    compiler = shutil.which("gcc") or shutil.which("cc")
    if compiler is None:
        pytest.skip("no C compiler here")
    library = tmp_path_factory.mktemp("shim") / "fault_shim.so"
    source = Path(__file__).parent / "fault_shim.c"
    subprocess.run([compiler, "-shared", "-fPIC", "-O1", "-o", library, source, "-ldl"], check=True)
    return library


@pytest.mark.parametrize("part", ["journal/raft/", "journal/events/"])
def test_failed_fsync(tmp_path: Path, shim: Path, part: str) -> None:
    """After a failed fsync the disk contents are unknown, so the node stops acknowledging commits and exits."""
    trigger = tmp_path / "trigger"
    server = Server(tmp_path)
    server.environment = {"LD_PRELOAD": str(shim), "FAULT_TRIGGER": str(trigger), "FAULT_PATH": part}
    server.start()
    acknowledged = 0
    try:
        with server.connect() as connection:
            connection.execute("CREATE TABLE t (id int PRIMARY KEY, payload text NOT NULL)")
            insert(connection, 0, 100)
            acknowledged = 100
            trigger.touch()
            with pytest.raises(psycopg.Error):
                while acknowledged < 1_000_000:
                    insert(connection, acknowledged, 1)
                    acknowledged += 1
        if part == "journal/raft/":
            assert acknowledged == 100
        assert server.process is not None
        assert server.process.wait(10) == EXIT_JOURNAL
        log = server.log.read_text()
        assert "Input/output error" in log
        assert part in log
        trigger.unlink()
        recovers(server, acknowledged)
    finally:
        server.kill()


@contextmanager
def small_disk(directory: Path, megabytes: int) -> Iterator[Callable[[int], None]]:
    """Mount a tmpfs of the given size and yield a function that resizes it, in megabytes."""
    directory.mkdir()
    command = ["mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "none", str(directory)]
    if os.geteuid() != 0 or not shutil.which("mount") or subprocess.run(command, check=False).returncode:
        pytest.skip("may not mount a small file system here")
    try:
        yield lambda size: subprocess.run(["mount", "-o", f"remount,size={size}m", str(directory)], check=True) and None
    finally:
        subprocess.run(["umount", "-l", str(directory)], check=True)


@pytest.mark.release
@pytest.mark.parametrize(("megabytes", "retention_hours"), [(150, "0"), (220, "0"), (48, "24")])
@pytest.mark.timeout(1800)
def test_full_disk(tmp_path: Path, megabytes: int, retention_hours: str) -> None:
    """A node that may give up history slows its writer for minutes first, so its disk is smaller."""
    with small_disk(tmp_path / "disk", megabytes) as resize:
        server = Server(tmp_path / "disk/node", retention_hours=retention_hours)
        server.log = tmp_path / "log"
        server.start()
        acknowledged = 0
        try:
            with server.connect() as connection:
                connection.execute("CREATE TABLE t (id int PRIMARY KEY, payload text NOT NULL)")
                with pytest.raises(psycopg.Error) as caught:
                    while acknowledged < 2_000_000:
                        copy(connection, acknowledged, 5000)
                        acknowledged += 5000
            assert acknowledged > 5000
            assert server.process is not None
            print(f"{acknowledged} rows acknowledged, then {caught.value!r}, exit status {server.process.poll()}")
            if isinstance(caught.value, psycopg.errors.DiskFull):
                # The node rejected the write but still runs. Reads work, and writes resume once there is space.
                assert_rows(rows_of(server), acknowledged)
                resize(1000)
                with server.connect() as connection:
                    insert(connection, acknowledged, 100)
                acknowledged += 100
                assert server.stop() == 0
            else:
                # The exit status depends on whether the journal or the storage view hit the full disk first.
                assert server.process.wait(10) in (EXIT_JOURNAL, EXIT_FAILURE)
                assert "No space left" in server.log.read_text()
                resize(1000)
            recovers(server, acknowledged)
        finally:
            server.kill()


# ── Power failures, simulated in this process ──


async def run_until_power_failure(
    disk: SimulatedDisk, directory: Path, work: Callable[[Node, psycopg.AsyncConnection], Awaitable[None]]
) -> Node:
    """Run a node in this process until `work` returns, then abandon it as in a power failure.

    The journal is on the simulated disk and the storage view on the real one. Nothing is shut down cleanly.
    """
    environment = Environment(SystemClock(), random.SystemRandom(), disk, SystemNetwork())
    # Disable forked workers: the pytest process must not be forked.
    node = Node(Config.of(data_directory=str(directory), pg_port=0, http_port=0, forked_workers_max=0), environment)
    await node.start()
    connection = await psycopg.AsyncConnection.connect(
        f"host=127.0.0.1 port={node.pg_port} user=postgres dbname=postgres", autocommit=True
    )
    try:
        await work(node, connection)
    finally:
        await connection.close()
        await node.abandon()
    return node


@pytest.mark.fuzz
@pytest.mark.parametrize("loss", list(Loss))
def test_power_cuts(tmp_path: Path, loss: Loss) -> None:
    """Acknowledged commits survive, whatever a power failure does to writes that were not fsynced.

    If the surviving storage view is ahead of the journal, it is discarded.
    """
    disk = SimulatedDisk()
    seed = random.randrange(1 << 32)
    print("seed", seed)
    chance = random.Random(seed)
    acknowledged = 0

    async def write(node: Node, connection: psycopg.AsyncConnection) -> None:
        nonlocal acknowledged
        await connection.execute("CREATE TABLE IF NOT EXISTS t (id int PRIMARY KEY, payload text NOT NULL)")
        cursor = await connection.execute("SELECT id, payload FROM t ORDER BY id")
        found = await cursor.fetchall()
        assert_rows(found, acknowledged)
        acknowledged = len(found)
        for _ in range(chance.randrange(1, 60)):
            await connection.execute("INSERT INTO t VALUES (%s, %s)", (acknowledged, payload(acknowledged)))
            acknowledged += 1
        # One more insert is in flight, and not yet acknowledged, when the power fails.
        pending = asyncio.ensure_future(
            connection.execute("INSERT INTO t VALUES (%s, %s)", (acknowledged, payload(acknowledged)))
        )
        await asyncio.sleep(chance.random() * 0.002)
        if pending.done():
            acknowledged += 1
        pending.cancel()

    async def lives() -> None:
        for _ in range(30 if FUZZ else 4):
            await run_until_power_failure(disk, tmp_path, write)
            disk.crash(chance, loss)

    asyncio.run(lives())


@pytest.mark.parametrize("operation", ["synchronize", "write"])
def test_errors_of_the_simulated_disk(tmp_path: Path, operation: str) -> None:
    """After EIO on a write or fsync of the Raft log, the client gets an unknown outcome and the node stops."""
    disk = SimulatedDisk()

    async def write(node: Node, connection: psycopg.AsyncConnection) -> None:
        await connection.execute("CREATE TABLE t (id int PRIMARY KEY)")
        disk.fail(operation, 5, after=3, path="/raft/")
        inserted = 0
        with pytest.raises(psycopg.Error):
            for number in range(1000):
                await connection.execute("INSERT INTO t VALUES (%s)", (number,))
                inserted = number
        assert inserted < 5
        await asyncio.wait_for(node.stopped.wait(), 5)
        assert "Input/output error" in str(node.fatal)

    asyncio.run(run_until_power_failure(disk, tmp_path, write))
