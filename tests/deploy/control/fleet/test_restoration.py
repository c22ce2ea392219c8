"""A fleet comes back from its backup target and one key, and no two fleets write to one target.

Method: `lost_fleet` on three loopback hosts, and the command alone on states that are written by hand.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import tempfile
import time
import zlib
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from msgspec.structs import replace

from deploy.control.fleet import restoration
from deploy.control.fleet.state import Changes, Host, Placement, Slot, State
from deploy.control.fleet.state_backup import SavedState, _backup_key, read_saved_state, residency_refusal
from deploy.control.service.clusters import Cluster
from deploy.control.service.fleet_keys import FleetKeys
from deploy.control.service.recovery_points import POINTS, RecoveryPoint
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.tables import Table
from deploy.server.backup.encryption import EncryptingTarget, make_key
from deploy.server.backup.target import BackupError, DirectoryTarget
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, boreal, until
from tests.deploy.control.fleet.lost_fleet import Site, lose_and_restore
from tests.deploy.control.service.kinesis import ROLES, TARGETS, Target, await_status, running_aws
from tests.deploy.server.keys.places import key_file, mounted_disk

pytestmark = pytest.mark.timeout(1800)


def destroy(fleet: Fleet) -> None:
    fleet.power_off(*fleet.services)
    for data in map(fleet.data, range(len(fleet.regions))):
        until(lambda data=data: shutil.rmtree(data, ignore_errors=True) or not data.exists())


@pytest.mark.release
def test_a_lost_fleet_is_restored(tmp_path: Path) -> None:
    target, saved, key = tmp_path / "target", tmp_path / "saved.key", key_file(tmp_path / "customer")
    settings = {"backup_target": str(target), "backup_seconds": 15, "kms_keys_allowed": [key], "idle_seconds": 2}
    with mounted_disk(tmp_path, size="2500M") as disk, Fleet(disk.path, EAST, OHIO, WEST, **settings) as fleet:
        shutil.copy(fleet.data(0) / "fleet.key", saved)
        authority = shutil.copy(fleet.services[0].addresses.ca_file, tmp_path)

        def restore() -> None:
            (tmp_path / "customer").unlink()
            print(boreal("fleet", "restore", target, "--key", saved, "--config", fleet.config(0)))
            fleet.start(0, 1, 2)
            fleet.settle()

        site = Site(
            addresses=lambda: replace(fleet.services[0].addresses, ca_file=authority),
            command=lambda words: boreal(*words.split(), "--data", fleet.data(0)).partition("\n")[0],
            kms_key=key,
            has_zones=False,
            backup_seconds=15,
            destroy=lambda: destroy(fleet),
            restore=restore,
            is_on_disk=lambda text: bool(disk.readable([text])),
        )
        lose_and_restore(site, 2)


@pytest.fixture
def public_path() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as directory:
        for name in ("", "0", "1", "2"):
            Path(directory, name).mkdir(exist_ok=True)
            Path(directory, name).chmod(0o755)
        yield Path(directory)


@pytest.mark.release
@pytest.mark.parametrize("isolates", [False, True][: 1 if os.geteuid() else 2])
def test_streams_return_from_backups_that_only_the_operator_can_read(public_path: Path, isolates: bool) -> None:
    target, saved = public_path / "target", public_path / "saved.key"
    settings = {"backup_target": str(target), "backup_seconds": 20, "backup_encrypt_to": [make_key(saved)]}
    settings |= {"stream_targets_allowed": [TARGETS], "stream_roles_allowed": [ROLES], "isolate_accounts": isolates}
    with running_aws(), Fleet(public_path, EAST, EAST, EAST, idle_seconds=2, **settings) as fleet:
        fleet.run(0, cluster := fleet.client().create_cluster(), "CREATE TABLE t (id int PRIMARY KEY)")
        stream = (kinesis := Target(cluster)).attach(fleet.client())
        written_at = time.time()
        until(
            lambda: (
                (fleet.services[0].call("GetOverview")["clusters"][0]["backup"] or {}).get("currentAt", 0) > written_at
            )
        )
        destroy(fleet)
        for number in range(3):
            boreal(
                "fleet", "restore", target, "--key", saved, "--config", fleet.config(number), *["--keys-only"][:number]
            )
        fleet.start(0, 1, 2)
        fleet.settle()
        await_status(fleet.client(), stream, "ACTIVE")
        fleet.run(0, cluster, "INSERT INTO t VALUES (7)")
        kinesis.await_rows(7)
        until(lambda: not any(public_path.glob("*/service/restore.key")))


@pytest.mark.release
def test_one_key_outlasts_a_rotation_and_the_old_fleet_loses_its_target(tmp_path: Path) -> None:
    target, saved = tmp_path / "target", tmp_path / "saved.key"
    settings = {"backup_target": str(target), "restore_public_key": make_key(saved)}
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    old, new = Fleet(tmp_path / "old", EAST, **settings), Fleet(tmp_path / "new", EAST, **settings)
    command = ("fleet", "restore", target, "--key", saved, "--config", new.config(0))
    with contextlib.ExitStack() as stopping:
        stopping.push(old)
        stopping.push(new)
        old.start(0)
        leaked = (old.data(0) / "fleet.key").read_text()
        boreal("fleet", "rotate", "--data", old.data(0))
        until(lambda: is_saved(old, target))
        with pytest.raises(BackupError, match="cannot decrypt"):
            read_saved_state(str(target), leaked)
        shutil.rmtree(new.data(0))
        assert "still runs" in boreal(*command, status=1)
        old.stop(0)
        boreal(*command)
        assert new.settings(0).read_fleet_key() == old.settings(0).read_fleet_key()
        new.start(0)
        until(lambda: is_saved(new, target))
        old.launch(0)
        until(lambda: "belongs to another fleet" in str(old.status().hosts[0].warnings))
        until(lambda: is_saved(new, target))


def is_saved(fleet: Fleet, target: Path) -> bool:
    with contextlib.closing(State(fleet.data(0), fleet.settings(0).read_fleet_key())) as state:
        return [int(each.name[:20]) for each in target.glob("fleet/state/0*")] == [state.version]


def test_no_cluster_returns_with_the_wrong_rows(tmp_path: Path) -> None:
    keys, target, later = FleetKeys.parse("ab" * 32), str(tmp_path / "target"), Table("later", int)
    changes: Changes = {(later.name, "row"): 7}
    for name in ("saved", "unused", "missing", "erased", "outdated", "deleted", "recovered"):
        status = {"deleted": "DELETING", "saved": "PENDING_DELETE"}.get(name, "ACTIVE")
        changes["cluster", name] = Cluster(identifier=name, account="1", status=status, placement=name)
        changes["placement", name] = Placement(name, (Slot(EAST, "full", name),) * 3, is_recovered=name == "recovered")
    for name, status in (("missing", "COMPLETED"), ("erased", "EXPIRED"), ("outdated", "COMPLETED")):
        point = RecoveryPoint(
            identifier=name, key=name, sources=(), folder=f"fleet/{name}", created_at=0, status=status
        )
        changes[POINTS.name, name] = replace(
            point, target="/moved", is_growing=True, erased_us=2 * (name == "outdated")
        )
    for name in ("saved", "erased", "outdated", "deleted"):
        (folder := Path(target, "fleet", name, "events")).mkdir(parents=True)
        (folder / "1-1-1-a-b").touch()

    # These have a recorded backup from before a recovery, and have begun the backup of their new journal.
    for name, later_objects in (("with-base", ["bases/4-4-1/manifest"]), ("without-base", [])):
        changes["cluster", name] = Cluster(identifier=name, account="1", placement=name)
        changes["placement", name] = Placement(f"{name}-2", (Slot(EAST, "full", name),) * 3, is_recovered=True)
        changes[POINTS.name, name] = replace(
            changes[POINTS.name, "missing"], identifier=name, key=name, folder=f"fleet/{name}"
        )
        for each in (f"{name}/events/1-1-1-a-b", *(f"{name}-2/{it}" for it in ("events/5-5-5-a-b", *later_objects))):
            (file := Path(target, "fleet", each)).parent.mkdir(parents=True)
            file.touch()
    with contextlib.closing(State(tmp_path, keys)) as state:
        rows = state.encode(1 << 30, changes)
    for directory in ("first", "second"):  # the restored fleet is lost too, before it has restored a cluster
        settings = ServiceSettings(
            data_directory=str(tmp_path / directory), fleet_host="127.0.0.1", backup_target="/new"
        )
        settings.directory.mkdir()
        saved = SavedState(0, "/moved", {}, keys.text(), {}, rows)
        for _ in range(2):  # as after an interruption before the last step
            settings.fleet_key_file.unlink(missing_ok=True)
            asyncio.run(restoration.restore(settings, target, saved, print))
        with contextlib.closing(State(settings.directory, keys)) as state:
            assert {name: each.backup.address for name, each in state.clusters.items() if each.is_returning} == {
                "saved": f"{target}/fleet/saved",
                "missing": f"{target}/fleet/missing",
                "unused": "",
                "with-base": f"{target}/fleet/with-base-2",
                "without-base": f"{target}/fleet/without-base",
            }
            assert (state.clusters["erased"].status, state.deleted) == ("FAILED", {"deleted"})
            assert state.clusters["recovered"].status == "FAILED"
            assert (state.clusters["saved"].backup.is_pending, state.read(later)) == (True, {"row": 7})
            rows = [row for row in asyncio.run(state.rows_after(0, "", -1)) if not row.key.startswith("host/")]


def test_an_outdated_copy_does_not_replace_the_real_target(tmp_path: Path) -> None:
    keys, real = FleetKeys.parse("ab" * 32), str(tmp_path / "real")
    settings = ServiceSettings(data_directory=str(tmp_path / "host"), fleet_host="127.0.0.1", backup_target=real)
    settings.directory.mkdir()
    (folder := Path(real, "fleet/state")).mkdir(parents=True)
    (folder / f"{8:020d}-name.age").touch()
    with contextlib.closing(State(tmp_path, keys)) as state:
        old, new = (SavedState(0, real, {}, keys.text(), {}, state.encode(each, {("t", "row"): 1})) for each in (7, 8))
    with pytest.raises(BackupError, match="later state"):
        asyncio.run(restoration.restore(settings, "/copy", old, print))
    asyncio.run(restoration.restore(settings, "/copy", new, print))


def test_backups_stay_in_their_region_set() -> None:
    sets, settings = ((EAST, OHIO), ("eu-west-1",)), ServiceSettings(backup_target="/shared")
    east, ohio, ireland = (
        Host(name=each, region=each, zone="", address="", port=0, region_sets=sets, backup_target="/shared")
        for each in (EAST, OHIO, "eu-west-1")
    )
    group = [Cluster(identifier="a", account="1", region=EAST)]
    assert not residency_refusal(settings, [east, ohio, replace(ireland, backup_target="/other")], group)
    assert "may be in eu-west-1" in residency_refusal(settings, [east, ireland], group)
    assert not residency_refusal(replace(settings, backup_region=OHIO), [east, ireland], group)
    assert "is in eu-west-1" in residency_refusal(replace(settings, backup_region="eu-west-1"), [east], group)


def test_a_retired_disk_cannot_forge_the_state(tmp_path: Path) -> None:
    keys, saved = FleetKeys.parse(f"{'aa' * 32} trusted\n{'bb' * 32} current"), SavedState(0, "", {}, "", {}, [])

    def read(name: str, writer: bytes, key: str) -> SavedState:
        public = _backup_key(writer).public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
        content = zlib.compress(msgspec.msgpack.encode(saved))
        EncryptingTarget(DirectoryTarget(tmp_path), [public]).put(f"fleet/state/{name}", [content])
        return read_saved_state(str(tmp_path), key)

    assert read("1.age", keys.current, keys.text()) == read("2.age", keys.all[0], keys.text().splitlines()[0]) == saved
    for name, message in (("3.age", "cannot decrypt"), ("4", "not encrypted")):
        with pytest.raises(BackupError, match=message):
            read(name, keys.all[0], keys.text())


def test_a_saved_state_writes_only_the_key_files_that_the_host_names(tmp_path: Path) -> None:
    allowed = ("*", "file:*", "file:/*", f"file:{tmp_path}/keys/{{account}}/*")
    settings = ServiceSettings(data_directory=str(tmp_path), kms_key=f"file:{tmp_path}/own", kms_keys_allowed=allowed)
    good, bad = {"own", "keys/111111111111/a"}, {"cron.d/job", "keys/other/a", "keys/111111111111/../../job"}
    saved, lines = SavedState(0, "", {}, "", {f"{tmp_path}/{name}": b"key" for name in good | bad}, []), list[str]()
    restoration.install_keys(settings, saved, "", lines.append)
    assert {str(each.relative_to(tmp_path)) for each in tmp_path.rglob("*") if each.is_file()} == good
    assert len(lines) == len(bad)
