"""Goal: a wrong clock deletes no history and no backup, and every lookup by time is right or refused.

Method: real processes with default settings. A single node runs with shifted `time.time` and `time.time_ns`
(`tests.cluster.shifted_clock`); members and a fleet's hosts get `skew_us` in their faults files. Times to look up come
from this process, whose clock is right. tests/simulation/test_clock_steps.py enumerates the steps.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
import urllib.error
import urllib.request
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import psycopg
import pytest

from deploy.control.fleet.commands import STATUS, ask
from deploy.server.backup.listing import read_listing
from deploy.server.backup.target import open_target
from deploy.server.monitoring.status import NodeStatus, fetch_status
from deploy.server.sandbox.faults import FaultSettings, write_faults
from frontend.wire.auth.access_keys import AccessKeys
from journal import process_time
from journal.durable_files import replace_file
from journal.runtime.host import SystemClock
from journal.trusted_time import TrustedClock
from loadtest.builds import RELEASE_0_2_0, checkout
from tests.cluster.shifted_clock import EXPIRED
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, boreal, until
from tests.deploy.control.service.aws import Service, cluster_command, fetch
from tests.server import ScaleOut, Server

HOUR, DAY = 3600, 86_400
USE_POSITION = "Use a position"


class ShiftedNode(Server):
    def __init__(self, directory: Path, **settings: str) -> None:
        super().__init__(directory / "node", **settings)
        self.module, self.may_fork, self.clock_file = "tests.cluster.shifted_clock", False, directory / "shift"
        self.environment["TEST_CLOCK_FILE"] = str(self.clock_file)
        self.shift(0)

    def shift(self, seconds: int) -> None:
        replace_file(self.clock_file, b"%d" % seconds)


def now() -> str:
    return datetime.now(UTC).isoformat().replace("+00:00", "Z")


def run(node: Server, statement: str) -> object:
    with node.connect() as client:
        cursor = client.execute(statement.encode())
        return cursor.fetchall()[0][0] if cursor.description else None


def count_at(node: Server, at: str) -> object:
    return run(node, f"SELECT count(*) FROM t AS OF SYSTEM TIME '{at}'")


def status(node: Server) -> NodeStatus:
    return fetch_status(f"http://127.0.0.1:{node.http_port}")


def has_problem(node: Server, text: str) -> bool:
    return any(text in each for each in status(node).problems)


def skew(node: Server, seconds: int) -> None:
    write_faults(Path(node.settings["faults_file"]), FaultSettings(skew_us=seconds * 10**6))


def restored_count(backup: Path, directory: Path, at: object) -> object:
    boreal("data", "restore", backup, "--data", directory / "data", "--at", at)
    with Server(directory) as restored:
        return run(restored, "SELECT count(*) FROM t")


@pytest.mark.long
def test_a_short_step_leaves_a_restore_by_time_right(tmp_path: Path) -> None:
    with ShiftedNode(tmp_path) as node:
        run(node, "CREATE TABLE t AS SELECT 1 AS n")
        node.shift(2 * HOUR)
        run(node, "INSERT INTO t VALUES (2)")
        node.shift(0)
        run(node, "INSERT INTO t SELECT generate_series(3, 100)")
        at = now()
        run(node, "DELETE FROM t")
        boreal("data", "backup", "take", tmp_path / "backup", "--data", node.data)
    assert restored_count(tmp_path / "backup", tmp_path / "restored", at) == 100


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_forty_days_ahead_expire_nothing(tmp_path: Path, restarts: bool) -> None:
    (archive := tmp_path / "archive").mkdir()

    def bases_count() -> int:
        return len(read_listing(open_target(str(archive)).items("")).bases)

    with ShiftedNode(tmp_path, archive=str(archive)) as node:
        run(node, "CREATE TABLE t AS SELECT 1 AS n")
        at = now()
        for _ in range(2):
            run(node, "INSERT INTO t VALUES (2)")
            boreal("data", "backup", "take", archive, "--base", "--data", node.data)
        before = bases_count()
        if restarts:
            node.stop()
        node.shift(40 * DAY)
        if restarts:
            node.start()
            run(node, "UPDATE t SET n = 3")
        rounds = node.log.read_text().count(EXPIRED)
        until(lambda: node.log.read_text().count(EXPIRED) > rounds + 2)
        assert bases_count() == before >= 2

        command = [sys.executable, "-m", node.module, "data", "backup", "expire", str(archive), "--keep", "35"]
        subprocess.run(command, env={**os.environ, **node.environment}, check=True, capture_output=True)
        assert bases_count() == before
        until(lambda: has_problem(node, "has stepped, and is 40 days ahead"))
        assert count_at(node, at) == 1
        for relative in ("'-41 days'", "now() - interval '41 days'"):
            with pytest.raises(psycopg.errors.InvalidParameterValue, match=USE_POSITION):
                run(node, f"SELECT count(*) FROM t AS OF SYSTEM TIME {relative}")
        node.shift(0)
        until(lambda: not has_problem(node, "clock") and not has_problem(node, "time of day"))


@pytest.mark.slow
def test_times_among_wrong_timestamps_are_refused_everywhere(tmp_path: Path) -> None:
    """A step lasts long enough to be accepted, and is then taken back."""
    node, backup = ShiftedNode(tmp_path), tmp_path / "backup"
    node.environment["TEST_STEP_SECONDS"] = "1"

    def shift(seconds: int, jumps_count: int) -> None:
        node.shift(seconds)
        until(lambda: node.log.read_text().count("lookup by time among them will be refused") >= jumps_count)

    def assert_refused(server: Server) -> None:
        for lookup in (f"t AS OF SYSTEM TIME '{at}'", f"sys.journal WHERE committed_at > '{at}'"):
            with pytest.raises(psycopg.errors.InvalidParameterValue, match=USE_POSITION):
                run(server, f"SELECT count(*) FROM {lookup}")
        with pytest.raises(urllib.error.HTTPError) as refusal:
            urllib.request.urlopen(f"http://127.0.0.1:{server.http_port}/v1/stream?from={at}")
        assert USE_POSITION in json.dumps(json.load(refusal.value))
        assert count_at(server, early) == 1
        assert run(server, f"SELECT count(*) FROM t AS OF POSITION {position}") == 3

    with node:
        run(node, "CREATE TABLE t AS SELECT 1 AS n")
        early = now()
        run(node, "UPDATE t SET n = 0")
        time.sleep(1)  # A period begins a little before its step.
        shift(2 * HOUR, 1)
        run(node, "INSERT INTO t VALUES (2)")
        shift(0, 2)
        run(node, "INSERT INTO t VALUES (3)")
        at, position = now(), status(node).position
        txid = run(node, "WITH gone AS (DELETE FROM t) SELECT txid_current()")
        assert has_problem(node, "ahead of the time of day, because a clock has been wrong")
        assert run(node, f"SELECT count(*) > 0 FROM sys.undo_sql({txid})")
        assert_refused(node)
        node.stop()
        node.start()
        assert_refused(node)
        boreal("data", "backup", "take", backup, "--data", node.data)
    assert USE_POSITION in boreal("data", "restore", backup, "--data", tmp_path / "refused", "--at", at, status=1)
    assert restored_count(backup, tmp_path / "early", early) == 1
    boreal("data", "restore", backup, "--data", tmp_path / "restored" / "data")
    with Server(tmp_path / "restored") as restored:
        assert_refused(restored)


@pytest.mark.slow
def test_each_kind_of_node_names_its_wrong_clock(tmp_path: Path) -> None:
    cluster = ScaleOut(tmp_path, members=3, storage_nodes=1)
    for node in cluster.nodes:
        node.settings["faults_file"] = str(tmp_path / f"{node.directory.name}.json")
        skew(node, 0)
    with cluster:
        (gateway,), (storage,) = cluster.gateways, cluster.storage_nodes
        run(gateway, "CREATE TABLE t AS SELECT 1 AS n")
        at, leader = now(), next(each for each in cluster.members if status(each).leader)
        began = time.monotonic()
        for node in (leader, gateway, storage):
            skew(node, -3 * DAY)
        name = status(leader).name
        for node in cluster.members:
            text = f"this host ({name})" if node is leader else f"{name} (127.0.0.1)"
            until(partial(has_problem, node, f"The clock of {text} is 3 days behind"))
        print(f"all members named the host after {time.monotonic() - began:.1f} s")
        until(lambda: has_problem(gateway, "3 days behind") and has_problem(storage, "3 days behind"))
        until(lambda: not status(leader).leader)
        with urllib.request.urlopen(f"http://127.0.0.1:{gateway.http_port}/metrics") as response:
            assert b"\nboreal_clock_ahead_seconds -259" in response.read()
        run(gateway, "INSERT INTO t VALUES (2)")
        assert count_at(gateway, at) == 1


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_one_host_of_a_fleet_damages_no_history(tmp_path: Path) -> None:
    def is_named(host: int) -> bool:
        return any(f"the clock of host {fleet.name(host)} is" in each for each in fleet.status().problems)

    with Fleet(tmp_path, EAST, OHIO, WEST) as fleet:
        url = cluster_command(fleet.data(0), "create", "shop", "--multi-region")
        fetch(url, "CREATE TABLE t AS SELECT 0 AS n")
        first = now()
        for rows_count, (host, seconds) in enumerate([(0, HOUR), (1, 3 * DAY), (0, 3 * DAY), (2, -40 * DAY)], 2):
            fleet.faults.skew(host, seconds * 10**6)
            began = time.monotonic()
            until(partial(is_named, host))
            print(f"the fleet named the host after {time.monotonic() - began:.1f} s")
            fetch(url, "INSERT INTO t VALUES (1)")
            fleet.faults.heal()
            fleet.settle()
            time.sleep(2.5)
            assert fetch(url, "SELECT count(*) FROM t AS OF SYSTEM TIME '-2s'") == [(rows_count,)]
        last = now()
        fetch(url, "DELETE FROM t")
        assert fetch(url, f"SELECT count(*) FROM t AS OF SYSTEM TIME '{first}'") == [(1,)]
        branch_url = cluster_command(fleet.data(0), "branch", "shop", "past", "--at", last)
        assert fetch(branch_url, "SELECT count(*) FROM t") == [(5,)]


@pytest.mark.slow
def test_a_service_keeps_the_backup_of_a_deleted_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (target := tmp_path / "backups").mkdir()
    replace_file(clock_file := tmp_path / "shift", b"0")
    monkeypatch.setenv("TEST_CLOCK_FILE", str(clock_file))
    monkeypatch.setattr(Service, "module", "tests.cluster.shifted_clock")
    with Service(tmp_path, backup_target=target) as service:
        cluster = service.client().create_cluster(deletionProtectionEnabled=False)
        with service.connect(cluster) as connection:
            connection.execute("CREATE TABLE t AS SELECT 1 AS n")
        service.client().delete_cluster(identifier=cluster["identifier"])
        until(lambda: not service.client().list_clusters()["clusters"])
        objects = sorted(target.rglob("events/*"))
        replace_file(clock_file, b"%d" % (40 * DAY))
        time.sleep(4)  # The service looks for expired backups once a second.
        assert sorted(target.rglob("events/*")) == objects != []
        until(lambda: "40 days ahead" in str(ask(service.directory, STATUS, True).hosts[0].warnings))


def test_temporary_keys_last_by_trusted_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock, true_ns = TrustedClock(SystemClock()), time.time_ns
    clock.judge()
    role = AccessKeys(tmp_path / "keys").create("ann")
    with process_time.adopt(clock):
        ended = role.new_session("ended", -1)
        for seconds in (40 * DAY, -40 * DAY):
            monkeypatch.setattr(time, "time_ns", lambda seconds=seconds: true_ns() + seconds * 10**9)
            monkeypatch.setattr(time, "time", lambda: time.time_ns() / 1e9)
            clock.judge()
            new = role.new_session("new", HOUR)
            assert new.session is not None
            assert 0 < new.session.expires_at - true_ns() / 1e9 <= HOUR + 1
            assert (new.can_sign, ended.can_sign) == (True, False)


@pytest.mark.release
def test_peers_of_the_previous_release_outvote_a_clock(tmp_path: Path) -> None:
    roles = "journal,storage,frontend"
    cluster = ScaleOut(tmp_path, members=3, storage_nodes=0, gateways=0, member_roles=roles, leader_preferred="n1")
    new, old, _ = cluster.members
    new.settings["faults_file"] = str(tmp_path / "faults.json")
    skew(new, 0)
    with checkout(RELEASE_0_2_0) as previous:
        for member in cluster.members[1:]:
            member.checkout = previous
        with cluster:
            until(lambda: status(new).leader)
            skew(new, 40 * DAY)
            run(new, "CREATE TABLE t AS SELECT 1 AS n")
            at = now()
            until(lambda: not status(new).leader)
            run(new, "DELETE FROM t")
            assert count_at(old, at) == count_at(new, at) == 1
            assert has_problem(new, "40 days ahead")
