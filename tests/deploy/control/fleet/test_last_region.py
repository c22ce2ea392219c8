"""Two of three regions are destroyed under load, and one command brings ten clusters back under their old URLs.

Method: real processes with delay between the regions, and a writer for each cluster. The hosts of the region that the
URLs list first, and of the witness, are killed with all their nodes. They return together afterward, with their disks.
The test prints the times. `tests/simulation/fleet/test_recovery.py` has the other cases.
"""

from __future__ import annotations

import hashlib
import itertools
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

from deploy.control.fleet import fencing
from deploy.control.service.client import HostAddress, hosts_variables
from deploy.server.client_environment import key_variables
from loadtest.target import foreign_environment
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, until

pytestmark = [pytest.mark.release, pytest.mark.timeout(1800)]

CLUSTER_COUNT = 10
LOST, LAST = (0, 2), 1


class Writer:
    """Inserts rising numbers through one URL, and reconnects after each error."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.acknowledged: list[int] = []

    def run(self, done: threading.Event) -> None:
        numbers = itertools.count()
        while not done.is_set():
            try:
                with psycopg.connect(self.url, autocommit=True) as connection:
                    connection.execute("CREATE TABLE IF NOT EXISTS t (id int PRIMARY KEY)")
                    while not done.wait(0.25):
                        connection.execute("INSERT INTO t VALUES (%s)", [number := next(numbers)])
                        self.acknowledged.append(number)
            except psycopg.OperationalError:
                done.wait(0.5)

    def rows(self) -> set[int]:
        with psycopg.connect(self.url, autocommit=True) as connection:
            return {row[0] for row in connection.execute("TABLE t")}


def wait_for_commits(writers: list[Writer], count: int) -> None:
    wanted = [len(each.acknowledged) + count for each in writers]
    until(lambda: all(len(each.acknowledged) >= least for each, least in zip(writers, wanted, strict=True)))


def recover_from_elsewhere(fleet: Fleet, hosts: list[HostAddress]) -> str:
    """Run the command with only the variables of a `dsql.env`, and answer its question."""
    service = fleet.services[LAST]
    url = service.addresses.api_url
    variables = key_variables(service.key) | hosts_variables(url, hosts)
    variables |= {"AWS_ENDPOINT_URL_DSQL": url, "AWS_REGION": EAST, "DSQL_PGSSLROOTCERT": service.addresses.ca_file}
    command = [sys.executable, "-m", "deploy.cli", "fleet", "recover"]
    result = subprocess.run(command, env=foreign_environment() | variables, input="y\n", capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def digests(folders: list[Path]) -> dict[Path, bytes]:
    files = [file for folder in folders for file in folder.rglob("*") if file.is_file()]
    return {file: hashlib.sha256(file.read_bytes()).digest() for file in files}


def test_ten_clusters_continue_in_the_last_region(tmp_path: Path) -> None:
    bucket, done = tmp_path / "bucket", threading.Event()
    fleet = Fleet(tmp_path, EAST, OHIO, WEST, wan="80ms,60ms,100ms", backup_target=str(bucket))
    with fleet, ThreadPoolExecutor(CLUSTER_COUNT) as threads:
        first, layout = fleet.services[0], {"regions": [EAST, OHIO], "witnessRegion": WEST}
        names = [f"shop{number}" for number in range(CLUSTER_COUNT)]
        keys = [first.call("CreateNamedCluster", name=name, **layout)["identifier"] for name in names]
        writers = [Writer(first.call("GetClusterUrl", name=name)["url"]) for name in names]
        endpoint = fleet.client().get_cluster(identifier=keys[0])
        ports = [
            (each.addresses.api_url.rpartition(":")[2], each.addresses.pg_port) for each in fleet.services.values()
        ]
        hosts = [HostAddress("127.0.0.1", int(api_port), pg_port) for api_port, pg_port in ports]

        writing = [threads.submit(each.run, done) for each in writers]
        try:
            wait_for_commits(writers, 10)
            until(lambda: all(any((bucket / "fleet" / key).glob("events/*")) for key in keys))

            # The survivor certainly has the rows that it has served.
            survivor_port = fleet.services[LAST].addresses.pg_port
            served = [
                Writer(psycopg.conninfo.make_conninfo(it.url, host="127.0.0.1", port=survivor_port)) for it in writers
            ]
            seen = [each.rows() for each in served]
            fleet.power_off(*LOST)
            began, counts = time.monotonic(), [len(each.acknowledged) for each in writers]

            until(lambda: {each.state for each in fleet.status().hosts if each.host.region != OHIO} == {"unknown"})
            output = recover_from_elsewhere(fleet, hosts)
            command_seconds, recovered = time.monotonic() - began, [len(each.acknowledged) for each in writers]
            wait_for_commits(writers, 1)
            seconds, load = time.monotonic() - began, os.getloadavg()[0]
            assert output.count("continues from its member") == CLUSTER_COUNT

            # The lost region's endpoint works at the survivor, with the old CA and an IAM token of the old key.
            with fleet.connect(LAST, endpoint) as connection:
                assert connection.execute("SELECT 1").fetchall() == [(1,)]

            # The lost hosts return together, under load. They change no backup, and keep their own journals.
            until(lambda: all(any(bucket.glob(f"fleet/{key}-*/events/*")) for key in keys))
            kept = [bucket / "fleet" / key for key in keys] + [bucket / fencing.FOLDER]
            before = digests(kept)
            with ThreadPoolExecutor() as starting:
                for message in starting.map(fleet.start_fenced, LOST):
                    assert "has continued the fleet without" in message
            assert digests(kept) == before
            for number in LOST:
                assert len(list(fleet.data(number).glob("clusters/*/data/journal/events"))) == CLUSTER_COUNT + 1
            wait_for_commits(writers, 3)
        finally:
            done.set()
        for each in writing:
            each.result()

        lost_count = 0
        for writer, certain, count, later in zip(writers, seen, counts, recovered, strict=True):
            rows = writer.rows()
            assert rows >= certain | set(writer.acknowledged[max(count + 1, later) :])
            lost_count += len(set(writer.acknowledged) - rows)
        assert any("no redundancy" in each for each in fleet.status().problems)
        print(
            f"the command ended {command_seconds:.0f} s after the loss, and all URLs worked after {seconds:.0f} s; "
            f"{lost_count} of {sum(counts)} acknowledged commits were lost; load average {load:.1f}"
        )
