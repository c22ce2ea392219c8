"""Encrypted clusters of a fleet are peered, moved, and lose their key. The tests need root, to mount a disk."""

from __future__ import annotations

import contextlib
import itertools
import time
from pathlib import Path

import psycopg
import pytest

from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, boreal, until
from tests.deploy.control.service.aws import refused
from tests.deploy.server.keys.places import key_file, mounted_disk

MARK = "r7Qx2LmV9zKd"


@pytest.mark.release
def test_a_cluster_with_a_customers_key_has_no_peer_without_one(tmp_path: Path) -> None:
    key, witness = key_file(tmp_path / "customer"), {"witnessRegion": WEST}
    with (
        mounted_disk(tmp_path, size="1500M") as disk,
        Fleet(disk.path, EAST, OHIO, WEST, kms_keys_allowed=[key]) as fleet,
    ):
        for first, second in itertools.permutations([key, "AWS_OWNED_KMS_KEY"]):
            peer = fleet.client(EAST).create_cluster(kmsEncryptionKey=first, multiRegionProperties=witness)["arn"]
            request = {"kmsEncryptionKey": second, "multiRegionProperties": witness | {"clusters": [peer]}}
            refused("ValidationException", "only one of", fleet.client(OHIO).create_cluster, **request)


@pytest.mark.release
@pytest.mark.timeout(900)
def test_a_revoked_key_causes_no_repair_and_blocks_no_upgrade(tmp_path: Path) -> None:
    key = key_file(file := tmp_path / "customer")
    settings = {"kms_keys_allowed": [key], "idle_seconds": 0.3, "host_lost_seconds": 5}
    with mounted_disk(tmp_path, size="1500M") as disk, Fleet(disk.path, *[EAST] * 4, **settings) as fleet:
        cluster = fleet.client().create_cluster(kmsEncryptionKey=key)
        fleet.run(0, cluster, f"CREATE TABLE t AS SELECT '{MARK}'")
        drain = ("fleet", "drain", fleet.name(min(fleet.hosts_of(cluster["identifier"]))), "--data", fleet.data(0))
        boreal(*drain)
        fleet.settle()
        boreal(*drain, "--cancel")
        fleet.sleep()
        members = fleet.hosts_of(cluster["identifier"])

        file.rename(tmp_path / "away")
        with pytest.raises(psycopg.OperationalError, match="KMS key is inaccessible"):
            fleet.connect(0, cluster)
        until(lambda: any("KMS key" in text for host in fleet.status().hosts for text in host.warnings))
        time.sleep(10)  # a damaged member would now be replaced
        fleet.settle()
        assert fleet.hosts_of(cluster["identifier"]) == members

        (tmp_path / "away").rename(file)
        while members:  # each member tries again within 30 seconds
            with contextlib.suppress(psycopg.OperationalError):
                assert fleet.run(min(members), cluster, "TABLE t") == [(MARK,)]
                members.remove(min(members))
            time.sleep(1)
        until(lambda: not any(host.warnings for host in fleet.status().hosts))
        assert not disk.readable([MARK])
