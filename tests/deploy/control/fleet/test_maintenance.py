"""Scheduled backups and verification."""

from __future__ import annotations

import json
import time
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner

from deploy.control.service.wake_file import read_position
from deploy.tools.cli.scheduled_check import check
from storage.comparison import contents
from storage.encoding.bounds import SYSTEM_KEYS, Bounds
from storage.encoding.versions import SENTINEL
from storage.view import StorageView
from tests.bucket import bucket
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, boreal, until
from tests.deploy.control.service.aws import Service, cluster_command, fetch
from tests.deploy.server.data.damage import flip, largest

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]


def outcome(directory: Path, kind: str) -> dict[str, str]:
    file = directory / "maintenance" / f"{kind}.json"
    return json.loads(file.read_text()) if file.exists() else {}


def test_backups_continue_from_another_region(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with bucket() as variables:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        with Fleet(
            tmp_path, EAST, OHIO, WEST, idle_seconds=0.3, backup_target="s3://backups/a", backup_seconds=3
        ) as fleet:
            pair = fleet.pair()
            for number, cluster in enumerate(pair):
                fleet.run(number, cluster, f"CREATE TABLE t{number} AS SELECT 1")
                directory = fleet.data(number) / "clusters" / cluster["identifier"]
                # A cluster that is awake has no position.
                until(
                    lambda d=directory: outcome(d, "backup").get("content", "").endswith(f" {read_position(d) or -1}")
                )
                last, position = outcome(directory, "backup"), read_position(directory)
                time.sleep(8)
                assert (outcome(directory, "backup"), last["error"]) == (last, "")  # it is left asleep
                assert not any(host.warnings for host in fleet.status().hosts)
                if number == 0:
                    assert outcome(fleet.data(0) / "clusters/system", "backup")["error"] == ""
                    fleet.destroy(0)
        boreal("data", "restore", f"s3://backups/a/fleet/{pair[0]['identifier']}", "--data", tmp_path / "restored")
        assert (
            json.loads(boreal("data", "verify", "--json", "--data", tmp_path / "restored"))["view_position"] >= position
        )


def test_verification_yields_and_finds_damage(tmp_path: Path) -> None:
    with Fleet(tmp_path, EAST, OHIO, WEST, idle_seconds=0.3, verify_seconds=2) as fleet:
        first, _ = fleet.pair()
        fleet.run(0, first, "CREATE TABLE t AS SELECT g, md5(g::text) FROM generate_series(1, 50000) g")
        directory = fleet.data(0) / "clusters" / first["identifier"]
        until(lambda: any(directory.glob("data/boreal-verify-*")))
        assert fleet.run(0, first, "SELECT count(*) FROM t") == [(50000,)]
        until(lambda: len(list(tmp_path.glob(f"*/*/clusters/{'?' * 26}*/maintenance/verification.json"))) == 3)
        assert not any(host.warnings for host in fleet.status().hosts)
        until(lambda: all(fleet.status().hosts[0].scrub[first["identifier"]].read_at.values()))
        assert "tables last read in full: 2" in boreal("status", first["identifier"], "--data", fleet.data(0))

        # The member is woken, and repairs a flipped bit by itself.
        fleet.sleep()
        flip(largest(directory / "data/view"))
        flipped_at = time.time()
        until(lambda: float(outcome(directory, "verification")["began_at"]) > flipped_at)
        assert {node.number for node in fleet.placement_of(0, first).voters} == {1, 2, 3}

        # A wrong row with a right checksum makes the fleet replace it.
        fleet.stop(2)  # without the witness, the member cannot be rebuilt yet
        fleet.stop(0)
        with closing(StorageView(directory / "data/view")) as view:
            stored, _ = next(contents(view, bounds=Bounds(SYSTEM_KEYS.high, SENTINEL)))
            view.written_database().delete(stored)
        fleet.start(0)
        until(lambda: "the verification of 1 cluster" in str(fleet.status().hosts[0].warnings))
        while "the verification" not in (shown := str(fleet.services[1].call("GetOverview")["fleet"]["problems"])):
            time.sleep(0.2)
        assert first["identifier"] not in shown  # the cluster could be another account's
        fleet.stop(0)
        fleet.start(0)
        until(lambda: f"fail, such as {first['identifier']}" in str(fleet.status().problems))
        fleet.start(2)
        until(lambda: {node.number for node in fleet.placement_of(0, first).voters} == {2, 3, 4})
        assert fleet.run(0, first, "SELECT count(*) FROM t") == [(50000,)]


def test_three_hosts_rebuild_damaged_members_but_ignore_a_tenants_rows(tmp_path: Path) -> None:
    with Fleet(tmp_path, EAST, EAST, EAST, idle_seconds=0.3, profile="postgres") as fleet:
        cluster = fleet.client().create_cluster()
        directories = [fleet.data(number) / "clusters" / cluster["identifier"] for number in range(3)]
        fleet.run(0, cluster, "CREATE TABLE p (i int PRIMARY KEY); CREATE TABLE c (i int PRIMARY KEY REFERENCES p)")
        fleet.run(0, cluster, "SET session_replication_role = replica; INSERT INTO c VALUES (47114711)")
        assert "has no other host" in boreal("fleet", "drain", fleet.name(1), "--data", fleet.data(0), status=1)
        fleet.sleep()
        result = CliRunner().invoke(check, [f"--data={directories[0] / 'data'}"])
        assert (result.exit_code, "1 violation" in result.output, "47114711" in result.output) == (0, True, False)

        for name in ("identity", "checkpoint"):  # the member cannot repair both copies
            (directories[1] / "data/journal" / name).write_bytes(b"damaged!")
        with fleet.connect(0, cluster) as session, session.transaction():
            until(lambda: 4 in [node.number for node in fleet.placement_of(0, cluster).voters])
            boreal("data", "scrub", "--data", directories[0] / "data")
            fleet.settle()
            assert fleet.nodes_of(cluster)[-1] == (1, "member")
            assert fleet.run(1, cluster, "TABLE c") == [(47114711,)]


def test_a_single_host_repairs_a_sleeping_cluster(tmp_path: Path) -> None:
    with Service(tmp_path, idle_seconds=0.3, verify_seconds=2) as service:
        made = json.loads(cluster_command(service.directory, "create", "shop", "--json"))
        fetch(made["url"], "CREATE TABLE t AS SELECT g, md5(g::text) FROM generate_series(1, 20000) g")
        directory = service.directory / "clusters" / made["identifier"]
        until(lambda: outcome(directory, "verification").get("began_at"))
        assert "tables last read in full: 2" in boreal("status", "--data", service.directory)
        flip(largest(directory / "data/view"))
        flipped_at = time.time()
        until(lambda: float(outcome(directory, "verification")["began_at"]) > flipped_at)
        assert fetch(made["url"], "SELECT count(*) FROM t WHERE md5 = md5(g::text)") == [(20000,)]
        assert json.loads(boreal("status", "--json", "--data", service.directory))["problems"] == []
