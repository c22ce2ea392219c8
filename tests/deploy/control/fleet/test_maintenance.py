"""Scheduled backups and verification."""

from __future__ import annotations

import json
import time
from pathlib import Path

import pytest

from deploy.control.service.wake_file import read_position
from tests.bucket import bucket
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, boreal, until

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
                until(lambda d=directory: outcome(d, "backup").get("content", "").endswith(f" {read_position(d)}"))
                last, position = outcome(directory, "backup"), read_position(directory)
                time.sleep(8)
                assert (outcome(directory, "backup"), last["error"]) == (last, "")  # it is left asleep
                assert not any(host.warnings for host in fleet.status().hosts)
                if number == 0:
                    assert outcome(fleet.data(0) / "clusters/system", "backup")["error"] == ""
                    fleet.destroy(0)
        boreal("restore", f"s3://backups/a/fleet/{pair[0]['identifier']}", "--data", tmp_path / "restored")
        assert json.loads(boreal("verify", "--json", "--data", tmp_path / "restored"))["view_position"] >= position


def test_verification_yields_and_finds_damage(tmp_path: Path) -> None:
    with Fleet(tmp_path, EAST, OHIO, WEST, idle_seconds=0.3, verify_seconds=2) as fleet:
        first, _ = fleet.pair()
        fleet.run(0, first, "CREATE TABLE t AS SELECT g, md5(g::text) FROM generate_series(1, 50000) g")
        directory = fleet.data(0) / "clusters" / first["identifier"]
        until(lambda: any(directory.glob("data/boreal-verify-*")))
        assert fleet.run(0, first, "SELECT count(*) FROM t") == [(50000,)]
        until(lambda: len(list(tmp_path.glob("*/*/clusters/*/maintenance/verification.json"))) == 3)
        assert not any(host.warnings for host in fleet.status().hosts)
        with max(directory.glob("data/view/*.sst"), key=lambda each: each.stat().st_size).open("r+b") as file:
            file.seek(10_000)
            file.write(b"damage")
        until(lambda: "the verification of 1 cluster" in str(fleet.status().hosts[0].warnings))
        while "the verification" not in (shown := str(fleet.services[1].call("GetOverview")["fleet"]["problems"])):
            time.sleep(0.2)
        assert first["identifier"] not in shown  # the cluster could be another account's
