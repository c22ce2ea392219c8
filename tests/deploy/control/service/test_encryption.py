"""Tests of encrypted clusters of `boreal serve`, through AWS's client. They need root, to mount a disk."""

from __future__ import annotations

import os
import time

import psycopg
import pytest

from tests.deploy.control.service.aws import QUICKLY, Service, refused
from tests.deploy.server.keys.places import eventually, key_file, mounted_disk

MARK = "r7Qx2LmV9zKd"


@pytest.mark.release
@pytest.mark.timeout(900)
def test_customer_managed_key(tmp_path_factory: pytest.TempPathFactory) -> None:
    top = tmp_path_factory.mktemp("keys")
    file = top / "customer"
    key = key_file(file)
    settings = {"kms_keys_allowed": f"file:{top}/c*", "idle_seconds": 0, "wake_seconds_max": 300}
    with mounted_disk(top) as disk, Service(disk.path, **settings) as service:
        dsql = service.client()
        assert "encryptionStatus" not in dsql.create_cluster()["encryptionDetails"]
        refused("ValidationException", "kms_keys_allowed", dsql.create_cluster, kmsEncryptionKey=key_file(top / "own"))
        refused("ValidationException", "was refused", dsql.create_cluster, kmsEncryptionKey=f"{key}-missing")
        cluster = dsql.create_cluster(kmsEncryptionKey=key)
        identifier = cluster["identifier"]
        details = {"encryptionType": "CUSTOMER_MANAGED_KMS_KEY", "kmsKeyArn": key, "encryptionStatus": "ENABLED"}
        assert cluster["encryptionDetails"] == details
        change = {"identifier": identifier, "kmsEncryptionKey": "AWS_OWNED_KMS_KEY"}
        refused("ValidationException", "cannot be changed", dsql.update_cluster, **change)
        with service.connect(cluster) as connection:
            connection.execute("CREATE TABLE t (k text PRIMARY KEY)")
            connection.execute("INSERT INTO t VALUES (%s)", (MARK,))
        eventually(lambda: "journal" not in os.listdir(service.directory / "clusters" / identifier / "data"))

        seconds = int(time.time()) + 1
        file.rename(top / "away")
        status = dsql.get_cluster(identifier=identifier)["encryptionDetails"]["encryptionStatus"]
        assert status == "KMS_KEY_INACCESSIBLE"
        with pytest.raises(psycopg.OperationalError, match="has failed"):
            service.connect(cluster)

        (top / "away").rename(file)
        eventually(lambda: time.time() > seconds)
        point = {"sourceClusterIdentifier": identifier, "target": {"timespec": {"seconds": seconds}}}
        clone = dsql.create_cluster(source={"pointInTime": point})
        assert clone["encryptionDetails"] == details
        dsql.get_waiter("cluster_active").wait(identifier=clone["identifier"], WaiterConfig=QUICKLY | {"Delay": 1})
        with service.connect(clone) as connection:
            assert connection.execute("SELECT * FROM t").fetchall() == [(MARK,)]
        assert not disk.readable([MARK])
