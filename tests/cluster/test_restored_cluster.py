"""After all hosts of a cluster are lost, a new cluster can be started from the backup.

Method: two full nodes and a witness run as real processes. A client writes while a continuous backup follows one
member, and then the backup and all nodes are killed. The backup is restored to the same point in time on three new
hosts. In both regions the new cluster must have everything committed up to that time, and it must accept an additional
member. A member that starts without having been restored is rejected.

In `make release-check`, a further test uses many rows, a real object store, and clients that write in both regions
until the end. It compares the restored journal with that of the lost cluster and prints how long the restore took.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import msgspec
import psycopg
import pytest

from deploy.server.backup.listing import exact_time
from journal.event import Event
from journal.log.event_log import EventLog
from journal.runtime.host import SystemDisk
from loadtest.target import foreign_environment
from tests.bucket import bucket
from tests.local_cluster import LocalCluster
from tests.tiers import FUZZ
from tests.wan import make_regions

ROWS = 1_000_000 if FUZZ else 100_000
WRITE_SECONDS = 20.0
SECONDS_MAX = 240.0

pytestmark = [pytest.mark.xdist_group("restored cluster"), pytest.mark.timeout(1200)]

NAMES = ("n1", "n2", "n3")
COMMAND = [sys.executable, "-m", "deploy.cli"]
FOLLOW = ["--follow", "--every", "0.1"]
CURRENT_TIME_QUERY = """SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')"""


def restore(cluster: LocalCluster, name: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    configuration = cluster.directory / name / "boreal.toml"
    return subprocess.run(
        [sys.executable, "-m", "tests.member", "deploy.cli", "data", "restore", *arguments, "--config", configuration],
        env=foreign_environment(),
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.fixture
def backup(tmp_path: Path) -> tuple[Path, str]:
    """Return the backup directory of a lost cluster, and a timestamp at which its table had 300 rows."""
    lost = make_regions(tmp_path / "lost", settings={"cluster": "shop"})
    try:
        for name in NAMES:
            lost.start(name)
        lost.wait_until_ready(NAMES, SECONDS_MAX)
        target = tmp_path / "backup"
        with psycopg.connect(lost.node("n2").dsn, autocommit=True) as client:
            client.execute("CREATE TABLE item (number integer PRIMARY KEY)")
            follow = subprocess.Popen([*COMMAND, "data", "backup", target, "--data", lost.data("n1"), *FOLLOW])
            for number in range(300):
                client.execute("INSERT INTO item VALUES (%s)", [number])
            found = client.execute(CURRENT_TIME_QUERY).fetchone()
            assert found is not None
            time.sleep(0.01)
            client.execute("DELETE FROM item")
        while not (listed := _listed(str(target))["spans"]) or str(found[0]) > exact_time(listed[-1]["through_us"]):
            time.sleep(0.2)
        follow.kill()
        follow.wait()
    finally:
        for name in NAMES:
            lost.kill(name)
        lost.stop()
    return target, str(found[0])


def _listed(target: str) -> Any:
    return json.loads(
        subprocess.run([*COMMAND, "data", "backup", "list", target, "--json"], stdout=subprocess.PIPE).stdout
    )


@pytest.mark.release
def test_new_cluster_starts_from_the_backup(backup: tuple[Path, str], tmp_path: Path) -> None:
    target, timestamp = backup
    new = make_regions(tmp_path / "new")
    try:
        for name in NAMES:
            done = restore(new, name, str(target), "--at", timestamp)
            assert done.returncode == 0, done.stderr
            new.start(name)
        new.wait_until_ready(NAMES, SECONDS_MAX)
        new.join("n4", vote=True, seconds_max=SECONDS_MAX)
        for number, name in enumerate(("n1", "n2", "n4")):
            with psycopg.connect(new.node(name).dsn, autocommit=True) as client:
                assert client.execute("SELECT count(*) FROM item").fetchone() == (300 + number,)
                client.execute("INSERT INTO item VALUES (%s)", [1000 + number])
    finally:
        new.stop()
    for name in ("n1", "n2", "n4"):
        done = subprocess.run([*COMMAND, "data", "verify", "--data", new.data(name)], capture_output=True, text=True)
        assert done.returncode == 0, done.stderr


@pytest.mark.release
def test_member_that_was_not_restored_is_rejected(backup: tuple[Path, str], tmp_path: Path) -> None:
    """Two empty members would otherwise form a quorum with an empty database.

    Restoring under the old cluster name is also refused, because members of the old cluster may still be running.
    """
    target, _ = backup
    old = make_regions(tmp_path / "old", settings={"cluster": "shop"})
    assert "'shop' is the one that was backed up" in restore(old, "n1", str(target)).stderr
    new = make_regions(tmp_path / "new")
    try:
        assert restore(new, "n1", str(target)).returncode == 0
        for name in NAMES:
            new.start(name)
        deadline = time.monotonic() + SECONDS_MAX
        ended: dict[str, int] = {}
        while len(ended) < 2 and time.monotonic() < deadline:
            ended |= new.ended()
            time.sleep(0.1)
        assert ended == {"n2": 2, "n3": 2}
        assert "n2 has another data directory" in new.log("n2").read_text()
    finally:
        new.stop()


@pytest.mark.release
@pytest.mark.fuzz
def test_many_rows_under_load(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    with bucket() as variables, ExitStack() as cleanup:
        os.environ.update(variables)
        try:
            _lose_and_restore(tmp_path, capfd, cleanup)
        finally:
            for name in variables:
                del os.environ[name]


def _lose_and_restore(directory: Path, capfd: pytest.CaptureFixture[str], cleanup: ExitStack) -> None:
    lost = make_regions(directory / "lost", settings={"cluster": "shop"})
    cleanup.callback(lost.stop)
    for name in NAMES:
        lost.start(name)
    lost.wait_until_ready(NAMES, SECONDS_MAX)
    with psycopg.connect(lost.node("n1").dsn, autocommit=True) as client:
        client.execute("CREATE TABLE account (number integer PRIMARY KEY, balance integer, filler text)")
        with client.cursor().copy("COPY account FROM STDIN") as copy:
            for first in range(0, ROWS, 1000):
                copy.write(
                    "".join([f"{n}\t0\t{n * 7919:x}{n * 104729:x}{n * 31:x}\n" for n in range(first, first + 1000)])
                )
    follow = subprocess.Popen(
        [*COMMAND, "data", "backup", "s3://backups/shop", "--data", lost.data("n1"), "--follow", "--every", "1"]
    )
    cleanup.callback(follow.kill)
    with ThreadPoolExecutor() as threads:
        written = [threads.submit(_write, lost.node(name).dsn, number) for number, name in enumerate(("n1", "n2"))]
        time.sleep(WRITE_SECONDS / 2)
        restore_time_us = time.time_ns() // 1000
        restore_time = exact_time(restore_time_us)
        transactions = sum([each.result() for each in written])
    while _listed("s3://backups/shop")["spans"][-1]["through_us"] < restore_time_us:
        time.sleep(0.5)
    for name in NAMES:
        lost.kill(name)
    follow.kill()
    follow.wait()
    new = make_regions(directory / "new")
    try:
        began = time.monotonic()
        with ThreadPoolExecutor() as threads:
            for done in threads.map(lambda name: restore(new, name, "s3://backups/shop", "--at", restore_time), NAMES):
                assert done.returncode == 0, done.stderr
        restored_seconds = time.monotonic() - began
        for name in NAMES:
            new.start(name)
        new.wait_until_ready(NAMES, SECONDS_MAX)
        seconds = time.monotonic() - began
        with psycopg.connect(new.node("n2").dsn) as client:
            assert client.execute("SELECT count(*) FROM account").fetchone() == (ROWS,)
    finally:
        new.stop()
    (position, hash_value) = [
        (event.position, event.hash) for event in _events(lost.data("n1")) if event.commit_ts <= restore_time_us
    ][-1]
    assert [event.hash for event in _events(new.data("n1")) if event.position == position] == [hash_value]
    done = subprocess.run([*COMMAND, "data", "verify", "--data", new.data("n1")], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    with capfd.disabled():
        print(
            f"\n{ROWS} rows and {transactions} transactions; restored to position {position} on three hosts in "
            f"{restored_seconds:.1f} s, "
            f"ready after {seconds:.1f} s"
        )


def _write(dsn: str, region: int) -> int:
    """Update rows that only this region writes for `WRITE_SECONDS`. Return the transaction count."""
    deadline = time.monotonic() + WRITE_SECONDS
    count = 0
    with psycopg.connect(dsn, autocommit=True) as client:
        while time.monotonic() < deadline or not count:
            number = 2 * (count * 7919 % (ROWS // 2)) + region
            with suppress(psycopg.errors.CannotConnectNow):  # The node may still be applying the load.
                client.execute("UPDATE account SET balance = balance + 1 WHERE number = %s", [number])
                count += 1
    return count


def _events(data: Path) -> list[Event]:
    """Return the last part of each event of a stopped node, without its writes."""
    log = EventLog(SystemDisk(), str(data / "journal" / "events"), segment_bytes=0)
    events = [msgspec.structs.replace(event, writes=[]) for event in log.verified_events() if not event.more]
    log.abandon()
    return events
