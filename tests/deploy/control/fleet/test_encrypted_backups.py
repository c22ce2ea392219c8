"""With `restore_public_key`, no row reaches the backup target in plain text, and every restore keeps working.

Method: search the target's files, decompressed, for random values. The same search finds a value from before the key
was set.
"""

from __future__ import annotations

import os
import secrets
import time
from compression import zstd
from pathlib import Path

import pytest
from msgspec.structs import replace

from deploy.control.service.backup_keys import write_account_key
from deploy.control.service.settings import ServiceSettings
from deploy.server.backup.account_key import FILE_NAME, account_key_of
from deploy.server.backup.encryption import EncryptingTarget, make_key
from deploy.server.backup.target import BackupError, DirectoryTarget
from tests.deploy.control.fleet import test_restoration
from tests.deploy.control.fleet.fleets import EAST, Described, Fleet, boreal, until
from tests.deploy.control.fleet.test_restoration import destroy, is_saved

ZSTD_MAGIC = bytes.fromhex("28b52ffd")
public_path = test_restoration.public_path


def has_plain(target: Path, value: str) -> bool:
    contents = [file.read_bytes() for file in target.rglob("*") if file.is_file()]
    contents += [zstd.decompress(each) for each in contents if each.startswith(ZSTD_MAGIC)]
    return any(value.encode() in each for each in contents)


def save(fleet: Fleet, cluster: Described) -> str:
    """Insert a random value, wait until the backup has it, and return it."""
    value = secrets.token_urlsafe(12)
    fleet.run(0, cluster, "CREATE TABLE IF NOT EXISTS t (v text PRIMARY KEY)")
    fleet.run(0, cluster, f"INSERT INTO t VALUES ('{value}')")
    written_at = time.time()

    def is_current() -> bool:
        clusters = fleet.services[0].call("GetOverview")["clusters"]
        [backup] = [each["backup"] for each in clusters if each["identifier"] == cluster["identifier"]]
        return bool((backup or {}).get("currentAt", 0) > written_at)

    until(is_current)
    return value


@pytest.mark.release
@pytest.mark.timeout(900)
@pytest.mark.parametrize("isolates", [False, True][: 1 if os.geteuid() else 2])
def test_backups_are_encrypted_once_there_is_a_key(public_path: Path, isolates: bool) -> None:
    target, saved = public_path / "target", public_path / "saved.key"
    settings = {"backup_target": str(target), "backup_seconds": 3, "isolate_accounts": isolates}
    with Fleet(public_path, EAST, EAST, EAST, **settings) as fleet:
        before = save(fleet, old := fleet.client().create_cluster())
        fleet.power_off(0, 1, 2)
        assert has_plain(target, before)

        public = make_key(saved)
        for file in map(fleet.config, range(3)):
            file.write_text(f'restore_public_key = "{public}"\n{file.read_text()}')
        fleet.start(0, 1, 2)
        fleet.settle()
        after, first = save(fleet, old), save(fleet, new := fleet.client().create_cluster())
        boreal("fleet", "rotate", "--data", fleet.data(0))
        until(lambda: is_saved(fleet, target))

        # A host needs no key of the operator, and the operator needs no host.
        folder = target / "fleet" / new["identifier"]
        identifier = boreal("service", "restore-cluster", folder, "--data", fleet.data(0)).split()[0]
        assert fleet.run(0, fleet.client().get_cluster(identifier=identifier), "TABLE t") == [(first,)]
        assert "is encrypted" in boreal("data", "backup", "verify", folder, status=1)
        boreal("data", "backup", "verify", folder, "--key", saved)

        destroy(fleet)
        assert not has_plain(target, after)
        assert not has_plain(target, first)
        assert {file.suffix for file in (folder / "events").rglob("*") if file.is_file()} == {".age"}
        boreal("fleet", "restore", target, "--key", saved, "--config", fleet.config(0))
        fleet.start(0, 1, 2)
        fleet.settle()
        assert sorted(fleet.run(0, old, "TABLE t")) == sorted([(before,), (after,)])
        assert fleet.run(0, new, "TABLE t") == [(first,)]


def test_a_cluster_has_the_key_of_its_own_account(tmp_path: Path) -> None:
    settings = ServiceSettings(data_directory=str(tmp_path), backup_target="s3://backups/")
    settings.fleet_key_file.write_text("ab" * 32)
    settings = replace(settings, restore_public_key=make_key(tmp_path / "saved.key"))
    data = {name: tmp_path / "clusters" / name / "data" for name in ("own", "sibling", "other")}
    for name, owner in (("own", "1"), ("sibling", "1"), ("other", "2")):
        data[name].mkdir(parents=True)
        (data[name].parent / FILE_NAME).write_text("damaged")
        write_account_key(settings, data[name].parent, owner, may_encrypt=name == "own")

    own, sibling = account_key_of(data["own"]), account_key_of(data["sibling"])
    assert own is not None
    assert sibling is not None
    assert sibling.recipients_for("s3://backups/sibling") == ()  # as while a host has release 0.2.0
    assert own.recipients_for("s3://backups-of-the-operator/own") == ()

    target = EncryptingTarget(DirectoryTarget(tmp_path / "target"), own.recipients_for("s3://backups/own"))
    target.put("rows.age", [b"rows"])
    assert target.with_account_key(data["sibling"]).read("rows.age") == b"rows"
    with pytest.raises(BackupError, match="cannot decrypt"):
        target.with_account_key(data["other"]).read("rows.age")
