"""A service keeps its backups whole, and AWS's client takes, lists, restores and deletes them.

Method: boto3 against a real service or fleet, whose target is a directory that the tests inspect and damage.
"""

from __future__ import annotations

import json
import shutil
import tempfile
import time
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from deploy.control.service.background_commands import read_outcome
from deploy.control.service.recovery_points import RecoveryPoint
from deploy.control.service.wake_file import read_position
from deploy.server.admin.api import fetch_position
from deploy.server.backup.checks import Check, read_check, write_check
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.listing import MARK, read_listing
from deploy.server.backup.missing_objects import prepare_rewrite, read_contents
from deploy.server.backup.scrub import describe_losses, read_sound
from deploy.server.backup.target import DirectoryTarget, open_target
from frontend.wire.auth.access_keys import AccessKey
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Described, Fleet, boreal, until
from tests.deploy.control.service.aws import Service, denying
from tests.deploy.server.keys.places import key_file, mounted_disk
from tests.slow_bucket import SmallBucket

pytestmark = pytest.mark.timeout(1800)
ROLE = "arn:aws:iam::000000000000:role/backup"


def backup_client(service: Service, key: AccessKey | None = None) -> Any:
    key, url = key or service.key, service.addresses.api_url
    credentials = {"aws_access_key_id": key.id, "aws_secret_access_key": key.secret}
    return boto3.client("backup", EAST, endpoint_url=url, config=Config(proxies={}), **credentials)


def back_up(client: Any, cluster: Described) -> Described:
    request = {"BackupVaultName": "mine", "ResourceArn": cluster["arn"], "IamRoleArn": ROLE, "IdempotencyToken": "once"}
    job = client.start_backup_job(**request)["BackupJobId"]
    assert client.start_backup_job(**request)["BackupJobId"] == job
    while (found := client.describe_backup_job(BackupJobId=job))["State"] == "RUNNING":
        time.sleep(0.5)
    assert found["State"] == "COMPLETED"
    return {"BackupVaultName": "mine", "RecoveryPointArn": found["RecoveryPointArn"]}


def restore(service: Service, point: Described, **metadata: str) -> Described:
    client = backup_client(service)
    job = client.start_restore_job(RecoveryPointArn=point["RecoveryPointArn"], Metadata=metadata)["RestoreJobId"]
    while (found := client.describe_restore_job(RestoreJobId=job))["Status"] == "RUNNING":
        time.sleep(0.5)
    assert found["Status"] == "COMPLETED", found
    assert job in [each["RestoreJobId"] for each in client.list_restore_jobs()["RestoreJobs"]]
    return dict(service.client(region_name=EAST).get_cluster(identifier=found["CreatedResourceArn"].rpartition("/")[2]))


def delete(service: Service, cluster: Described) -> Described:
    """Delete a cluster, and return its last backup."""
    dsql = service.client(region_name=EAST)
    service.call("DeleteNamedCluster", name=cluster["identifier"], force="true")
    until(lambda: cluster["arn"] not in str(dsql.list_clusters()["clusters"]))
    found = backup_client(service).list_recovery_points_by_resource(ResourceArn=cluster["arn"])["RecoveryPoints"]
    [last] = [each for each in found if each["BackupVaultName"] == "Default"]
    assert (last["Status"], last.get("StatusMessage")) == ("COMPLETED", None)
    return {name: last[name] for name in ("BackupVaultName", "RecoveryPointArn")}


def run(service: Service, cluster: Described, statement: str) -> list[tuple[Any, ...]]:
    with service.connect(cluster) as session:
        cursor = session.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []


def test_incomplete_objects_make_way_for_new_ones(tmp_path: Path) -> None:
    target = EncryptingTarget(DirectoryTarget(tmp_path))
    kept = [MARK, "keys/a.json", "events/1-1-1-a-b", "bases/1-1-1/manifest", "bases/1-1-1/1.sst"]
    for name in (*kept, "events/2-2-2-b-c", "bases/2-2-2/manifest", "bases/2-2-2/1.sst"):
        target.put(name, [name.encode()])
    written = read_contents(target)
    assert not prepare_rewrite(target, written)
    target.remove([MARK, "keys/a.json", "bases/2-2-2/1.sst"])
    target.put("events/2-2-2-b-c", [b"cut"])
    assert prepare_rewrite(target, written)
    assert [target.read(item.name).decode() for item in target.items("")] == sorted(kept)


@pytest.mark.parametrize(
    ("fields", "status", "expires_at"),
    [
        ({}, "EXPIRED", 86_400),
        ({"expires_at": 1e9}, "EXPIRED", 86_400),
        ({"expires_at": 0}, "EXPIRED", 0),
        ({"status": "FAILED"}, "FAILED", 86_400),
        ({"is_growing": True}, "EXPIRED", None),
        ({"erased_us": 5}, "COMPLETED", None),
    ],
)
def test_erased_rows_age_out_of_recovery_points(fields: Described, status: str, expires_at: int | None) -> None:
    point = RecoveryPoint(
        identifier="", key="", sources=(), folder="", created_at=0, **{"status": "COMPLETED"} | fields
    )
    for now in (0, 100):
        point = point.after_erasure(5, now, keep_days=1)
        assert (point.status, point.expires_at) == (status, expires_at)


@pytest.mark.release
def test_a_lost_folder_is_written_again(tmp_path: Path) -> None:
    with Service(tmp_path, backup_target=tmp_path / "target", backup_seconds=3, idle_seconds=0.3) as service:
        run(service, cluster := service.client().create_cluster(), "CREATE TABLE t AS SELECT 1")
        directory, folder = (
            each / cluster["identifier"] for each in (service.directory / "clusters", tmp_path / "target")
        )
        until(lambda: read_outcome(directory, "backup").content.endswith(f" {read_position(directory) or -1}"))
        shutil.rmtree(folder)
        until(lambda: any(folder.glob("events/0*")))
        [point] = backup_client(service).list_recovery_points_by_resource(ResourceArn=cluster["arn"])["RecoveryPoints"]
        assert run(service, restore(service, point), "TABLE t") == [(1,)]


@pytest.mark.release
@pytest.mark.parametrize("isolate_accounts", ["false", "true"])
def test_a_sleeping_cluster_repairs_its_backup_in_a_locked_bucket(
    isolate_accounts: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The bucket forbids deleting and overwriting. A result of the scrub from 1970 makes the next one due."""
    (bucket := SmallBucket()).is_locked = True
    with tempfile.TemporaryDirectory() as name, bucket.serving() as variables:
        (root := Path(name)).chmod(0o711)
        settings = {"backup_seconds": 3, "idle_seconds": 0.3, "isolate_accounts": isolate_accounts}
        for variable in variables.items():
            monkeypatch.setenv(*variable)
        with Service(root, backup_target="s3://backups/a", **settings) as service:
            run(service, cluster := service.client().create_cluster(), "CREATE TABLE t AS SELECT 1")
            directory = service.directory / "clusters" / cluster["identifier"]
            until(lambda: read_outcome(directory, "backup").content.endswith(f" {read_position(directory) or -1}"))
            target = EncryptingTarget(open_target(f"s3://backups/a/{cluster['identifier']}"))
            damaged = min(each for each in bucket.objects if "/events/" in each)
            bucket.objects[damaged] = bucket.objects[damaged][::-1]
            write_check(target, Check(read_at=1.0))
            until(lambda: read_check(target).damaged)
            until(lambda: not describe_losses(target, *read_sound(target)))
            assert run(service, restore(service, delete(service, cluster)), "TABLE t") == [(1,)]


@pytest.mark.release
@pytest.mark.parametrize("isolate_accounts", ["false", "true"])
def test_commits_reach_the_archive_without_the_schedule(isolate_accounts: str) -> None:
    with tempfile.TemporaryDirectory() as name:
        (root := Path(name)).chmod(0o711)
        with Service(root, backup_target=root / "target", idle_seconds=3, isolate_accounts=isolate_accounts) as service:
            cluster = service.client().create_cluster()
            directory, folder = (
                each / cluster["identifier"] for each in (service.directory / "clusters", root / "target")
            )

            def archived() -> int:
                return max([each.last for each in read_listing(DirectoryTarget(folder).items("")).segments], default=0)

            with service.connect(cluster) as session:
                for number in range(3):
                    session.execute(f"CREATE TABLE t{number} ()".encode())
                    position = fetch_position(directory / "data")
                    until(lambda wanted=position: session.execute("SELECT 1") and archived() >= wanted)
            until(lambda: read_position(directory) == archived())

            folder.rename(root / "away")
            folder.touch()
            run(service, cluster, "CREATE TABLE missed ()")
            until(lambda: read_outcome(directory, "backup").error)


@pytest.mark.release
def test_backups_obey_accounts_policies_and_erasure(tmp_path: Path) -> None:
    (config := tmp_path / "service.toml").write_text("cluster_settings.conflict_window_seconds = 5\n")
    with Service(tmp_path, "--config", str(config), backup_target=tmp_path / "target") as service:
        dsql, client = service.client(), backup_client(service)
        run(service, cluster := dsql.create_cluster(), "CREATE TABLE t AS SELECT 'private'")
        client.create_backup_vault(BackupVaultName="mine")
        point = back_up(client, cluster)
        run(service, cluster, "DELETE FROM t")
        assert run(service, restore(service, point), "TABLE t") == [("private",)]
        assert len(client.list_backup_jobs(ByState="COMPLETED")["BackupJobs"]) == 1

        other = backup_client(service, service.new_key(account="222222222222"))
        assert other.list_recovery_points_by_backup_vault(BackupVaultName="mine")["RecoveryPoints"] == []
        with pytest.raises(other.exceptions.ResourceNotFoundException):
            other.start_restore_job(RecoveryPointArn=point["RecoveryPointArn"], Metadata={})
        with pytest.raises(other.exceptions.ResourceNotFoundException):
            back_up(other, cluster)
        with pytest.raises(ClientError, match="AccessDenied"):
            backup_client(service, service.new_key(actions=["dsql:Get*"])).delete_recovery_point(**point)
        dsql.put_cluster_policy(identifier=cluster["identifier"], policy=denying("StartRestoreJob"))
        with pytest.raises(ClientError, match="AccessDenied"):
            restore(service, point)
        dsql.delete_cluster_policy(identifier=cluster["identifier"])

        data = service.directory / "clusters" / cluster["identifier"] / "data"
        boreal("data", "history", "erase", "--before", "now", "--yes", "--data", data)
        until(lambda: client.describe_recovery_point(**point)["Status"] == "EXPIRED")
        assert client.describe_recovery_point(**point)["CalculatedLifecycle"]["DeleteAt"]
        with pytest.raises(ClientError, match="erased"):
            restore(service, point)
        run(service, cluster, "INSERT INTO t VALUES ('last')")
        clone = restore(service, last := delete(service, cluster))
        assert run(service, clone, "TABLE t") == [("last",)]
        assert "private" not in str(run(service, clone, "TABLE sys.journal"))
        for each in (point, last):
            client.delete_recovery_point(**each)
        target = DirectoryTarget(tmp_path / "target")
        until(lambda: not (target.items("points") or target.items(cluster["identifier"])))


@pytest.mark.release
def test_an_isolated_account_restores_an_encrypted_cluster(tmp_path: Path) -> None:
    key, mark = key_file(tmp_path / "customer"), "v4Hs8NcQ1yLe"
    with tempfile.TemporaryDirectory() as directory, mounted_disk(Path(directory), size="1500M") as disk:
        Path(directory).chmod(0o711)
        settings = {"backup_target": disk.path / "target", "kms_keys_allowed": key, "isolate_accounts": "true"}
        with Service(disk.path, **settings) as service:
            cluster = service.client().create_cluster(kmsEncryptionKey=key)
            run(service, cluster, f"CREATE TABLE t AS SELECT '{mark}'")
            clone = restore(service, delete(service, cluster))
            assert (run(service, clone, "TABLE t"), clone["encryptionDetails"]["kmsKeyArn"]) == ([(mark,)], key)
            assert not disk.readable([mark])


@pytest.mark.release
def test_boto3_backs_up_and_restores_a_multi_region_cluster(tmp_path: Path) -> None:
    with Fleet(tmp_path, EAST, OHIO, WEST, idle_seconds=1, backup_target=str(tmp_path / "target")) as fleet:
        (first, second), service = fleet.pair(), fleet.services[2]
        fleet.run(1, second, "CREATE TABLE t AS SELECT 1")
        began = time.monotonic()
        point = back_up(backup_client(service), first)
        print(f"the backup job took {time.monotonic() - began:.1f} s")
        fleet.run(1, second, "INSERT INTO t VALUES (2)")
        for each, count in ((point, 1), (delete(service, first), 2)):
            began = time.monotonic()
            clone = restore(service, each, peerRegion=json.dumps([OHIO]), witnessRegion=WEST)
            print(f"the restore job took {time.monotonic() - began:.1f} s")
            assert fleet.run(0, clone, "SELECT count(*) FROM t") == [(count,)]
            assert fleet.hosts_of(clone["identifier"]) == {0, 1, 2}
