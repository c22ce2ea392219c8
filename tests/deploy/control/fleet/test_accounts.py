"""One account cannot stop the others, and all hosts print one bill. Each test has a fleet of three hosts."""

from __future__ import annotations

import contextlib
import csv
import os
import shutil
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import psycopg
import pytest

from deploy.control.service.client import ServiceError
from tests.cluster.test_faults import small_disk
from tests.deploy.control.fleet.fleets import EAST, Fleet, boreal, until
from tests.deploy.control.service.aws import denying, refused
from tests.deploy.control.service.test_accounts import Connection, command, connect, failure

pytestmark = [pytest.mark.release, pytest.mark.timeout(1200)]
HOSTS = range(3)


def fill(session: Connection, statement: str = "INSERT INTO t VALUES (%b)") -> tuple[int, str]:
    """Write values of 900 kB until that fails with 53100. Return their number and the message."""
    count = 0
    while True:
        try:
            with contextlib.suppress(psycopg.errors.CannotConnectNow, psycopg.errors.SerializationFailure):
                session.execute(statement.encode(), [os.urandom(900_000)])
                count += 1
        except psycopg.errors.DiskFull as error:
            return count, str(error)


def test_one_account_takes_all_that_it_can(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        for number in HOSTS:
            stack.enter_context(small_disk(tmp_path / str(number), 400))
        fleet = stack.enter_context(Fleet(tmp_path, *[EAST] * 3, awake_max=2, clusters_max=12, wake_seconds_max=300))
        host = fleet.services[0]
        key, other = host.new_key(account="1" * 12), host.new_key(account="2" * 12)
        weak = host.new_key(account=key.account, actions=["dsql:DbConnect"])
        until(lambda: all(weak in each.keys.all() for each in fleet.services.values()))
        tags = {f"{number:0128}": "x" * 256 for number in range(200)}
        clusters = [host.call("CreateCluster", key, tags=tags) for _ in range(6)]
        refused("ServiceQuotaExceededException", "at most 6", host.client(key).create_cluster)
        name = clusters[0]["identifier"]
        sessions = [connect(fleet.services[number], key, each) for each in clusters[:2] for number in HOSTS]
        for number, session in enumerate(sessions):
            stack.callback(session.close)
            session.execute("SELECT pg_advisory_lock(%s)", [number])
        sessions[0].execute("CREATE TABLE t (v bytea)")
        for number in HOSTS:  # or old messages would be given up, and the disks would fill at different rates
            pinning = stack.enter_context(contextlib.closing(connect(fleet.services[number], key, clusters[0])))
            pinning.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t")
        done, outcomes = threading.Event(), list[str]()

        def repeat(call: Callable[[], object]) -> None:
            while not done.wait(0.5):
                try:
                    call()
                    outcomes.append("accepted")
                except ServiceError as error:
                    outcomes.append(error.code)
                    done.wait(5)

        def retag() -> None:
            host.call("TagResource", key, resourceArn=clusters[0]["arn"], tags={min(tags): os.urandom(8).hex()})

        calls = [partial(host.call, "UpdateCluster", each, identifier=name) for each in [weak] * 270 + [key] * 4]
        with ThreadPoolExecutor(300) as threads, contextlib.ExitStack() as ending:
            ending.callback(done.set)
            attacks = [threads.submit(repeat, each) for each in (*calls, *[retag] * 4)]
            rows = [fill(session) for session in sessions[:3]]
            assert all("storage quota" in message for _, message in rows), rows
            messages, _ = fill(sessions[0], "SELECT pg_logical_emit_message(true, 'm', %b::bytea)")
            sort = "SELECT repeat(md5(n::text), 100) FROM generate_series(1, 20000) n ORDER BY 1 OFFSET 20000"
            assert "temporary file" in failure(lambda: sessions[0].execute(sort.encode()))
            own, seconds = host.call("CreateCluster", other), []
            victim = stack.enter_context(connect(host, other, own))
            victim.execute("CREATE TABLE t (v bytea)")
            for _ in range(10):
                began = time.monotonic()
                victim.execute("INSERT INTO t VALUES (%b)", [os.urandom(100_000)])
                host.call("PutClusterPolicy", other, identifier=own["identifier"], policy=denying("TagResource"))
                seconds.append(time.monotonic() - began)
        assert [each.result() for each in attacks]
        row_count = sum(count for count, _ in rows)
        assert sessions[1].execute("SELECT count(*) FROM t").fetchall() == [(row_count,)]
        assert any(name in warning for each in fleet.status().hosts for warning in each.warnings)
        print(f"\nrefused after {row_count} rows and {messages} messages; calls: {dict(Counter(outcomes))}")
        print(f"other account: 10 of 10 commits and calls, the slowest pair in {max(seconds):.2f} s")

        command(host, f"fleet quota {key.account} share_percent=100")
        until(lambda: "no space left" in fill(sessions[0])[1])
        fill(sessions[0], "SELECT pg_logical_emit_message(true, 'm', %b::bytea)")
        print(f"without a quota, {shutil.disk_usage(host.directory).free >> 20} MB stay free")
        assert any("is full" in each and f"{name} of account {key.account}" in each for each in fleet.status().problems)
        boreal("auth", "access-key", "revoke", weak.id, "--data", host.directory)
        until(lambda: not any(each.keys.find(weak.id) for each in fleet.services.values()))
        command(fleet.services[1], f"fleet suspend {name}")
        until(lambda: all(failure(partial(each.execute, "SELECT")) for each in sessions[:3]))
        assert "suspended" in failure(lambda: connect(host, key, clusters[0]))
        command(fleet.services[2], f"fleet delete-cluster {name} --yes")
        until(lambda: not failure(lambda: victim.execute("INSERT INTO t VALUES ('')")))
        fleet.settle()


def test_every_host_prints_the_same_bill(tmp_path: Path) -> None:
    with Fleet(tmp_path, *[EAST] * 3, idle_seconds=2) as fleet:
        kept, deleted = (fleet.client().create_cluster(deletionProtectionEnabled=False) for _ in range(2))
        metered = 0.0

        def work(number: int, cluster: dict[str, str]) -> float:
            """Return the DPUs of a session, as its own node has metered them."""
            name = f"t{os.urandom(4).hex()}"
            fleet.run(number, cluster, f"CREATE TABLE {name} (v text)")
            with fleet.connect(number, cluster) as session:
                session.execute(f"SET application_name = {name}".encode())
                for _ in range(10):
                    session.execute(
                        f"INSERT INTO {name} SELECT repeat('x', 1000) FROM generate_series(1, 400)".encode()
                    )
                total = session.execute("SELECT sum(total_dpu) FROM sys.usage WHERE application = %s", [name])
                return float(total.fetchall()[0][0])

        def bills() -> set[str]:
            return {command(each, "service bill --csv") for each in fleet.services.values()}

        def is_posted(number: int) -> bool:
            return (fleet.data(number) / "usage.ledger").read_bytes().endswith(b"\x90")  # an empty list of batches

        metered += sum(work(number, cluster) for number in HOSTS for cluster in (kept, deleted))
        with contextlib.closing(fleet.connect(0, kept)):
            fleet.power_off(0)
        metered += work(1, kept)
        fleet.start(0)
        fleet.settle()
        branch = fleet.branch(kept)
        until(lambda: fleet.client().get_cluster(identifier=branch["identifier"])["status"] == "ACTIVE")
        metered += work(2, branch) + work(0, deleted)
        fleet.client().delete_cluster(identifier=deleted["identifier"])
        stored = sum(fleet.run(0, each, "SELECT pg_database_size('postgres')")[0][0] for each in (kept, branch))
        fleet.sleep()
        [early] = fleet.services[0].call("GetBill")["accounts"]
        until(lambda: all(map(is_posted, HOSTS)))
        [text] = min(bills(), bills(), key=len)  # an hour may end during one of the rounds
        [line] = csv.DictReader(text.splitlines())
        print(f"\nmetered {metered:.2f} DPUs and {stored} bytes; all three hosts print\n{text}")
        assert float(line["total_dpu"]) == pytest.approx(metered, rel=0.01)
        assert float(line["total_dpu"]) == pytest.approx(early["total_dpu"])
        assert int(line["stored_bytes"]) == stored
        assert len(fleet.services[1].call("GetBill")["clusters"]) == 3
