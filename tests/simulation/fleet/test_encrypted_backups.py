"""A fleet with `restore_public_key` puts no row into its bucket in plain text.

Method: `scenarios`. The same search finds the row in the bucket of a fleet without the key.
"""

from __future__ import annotations

import time

import pytest

from deploy.control.service.backup_keys import derive_account_key
from deploy.server.backup.encryption import EncryptingTarget, new_key
from deploy.server.backup.listing import EVENTS, read_listing
from deploy.server.backup.target import BackupError, DirectoryTarget
from frontend.wire.auth.access_keys import DEFAULT_ACCOUNT
from tests.deploy.control.fleet.fleets import EAST
from tests.deploy.control.fleet.test_encrypted_backups import has_plain
from tests.simulation.fleet.clients import query
from tests.simulation.fleet.launcher import simulated
from tests.simulation.fleet.scenarios import Fleet, boreal, until
from tests.simulation.fleet.system.boreal import BUCKET_URL

pytestmark = pytest.mark.slow

VALUE = "a value that only the fleet may read"


@pytest.mark.parametrize("has_key", [False, True])
@simulated
def test_rows_are_encrypted_once_there_is_a_key(has_key: bool) -> None:
    public_key = new_key()[1] if has_key else ""
    with Fleet(*[EAST] * 3, backup_target=BUCKET_URL, restore_public_key=public_key, idle_seconds=1) as fleet:
        cluster = fleet.client().create_cluster()
        fleet.run(0, cluster, "CREATE TABLE t (v text PRIMARY KEY)")
        fleet.run(0, cluster, f"INSERT INTO t VALUES ('{VALUE}')")
        fleet.sleep()  # A cluster uploads its commits before it sleeps.

        bucket = fleet.root / "backups"
        until(lambda: any(bucket.glob(f"fleet/{cluster['identifier']}/events/*")))
        assert has_plain(bucket, VALUE) != has_key
        assert "no backups" not in str(fleet.status().warnings)


@simulated
def test_a_retired_disk_opens_no_backup_from_after_a_rotation() -> None:
    with Fleet(*[EAST] * 3, backup_target=BUCKET_URL, restore_public_key=new_key()[1]) as fleet:
        identifier, url = fleet.simulated.create("shop"), fleet.simulated.url("shop", EAST)
        folder = DirectoryTarget(fleet.root / "backups/fleet" / identifier)
        retired = derive_account_key(fleet.settings(0).read_fleet_key(), DEFAULT_ACCOUNT)
        intruder = EncryptingTarget(folder).with_secret_keys(retired.secret_keys.values())

        def save(statement: str) -> str:
            """Commit, and return the name of the object that has the commit."""
            query(fleet.simulated.operator, url, statement)
            time.sleep(10)
            return max(read_listing(folder.items(EVENTS)).segments, key=lambda each: each.last).name

        assert intruder.read(save("CREATE TABLE t AS SELECT 'before' AS v"))
        nodes = fleet.simulated.running_nodes()
        boreal("fleet", "rotate", "--data", fleet.data(0))
        boreal("fleet", "rotate", "--finish", "--yes", "--data", fleet.data(0))
        url = fleet.simulated.url("shop", EAST)
        with pytest.raises(BackupError, match="cannot decrypt"):
            intruder.read(save("INSERT INTO t VALUES ('after')"))
        assert fleet.simulated.running_nodes() == nodes

        # The hosts read the objects of both keys.
        words = [f"{BUCKET_URL}/fleet/{identifier}", "--profile", "postgres", "--data", fleet.data(0)]
        restored = boreal("service", "restore-cluster", *words).split()[0]
        url = boreal("cluster", "url", restored, "--new-password", "--data", fleet.data(0)).split()[0]
        assert query(fleet.simulated.operator, url, "SELECT v FROM t ORDER BY 1") == [("after",), ("before",)]


@simulated
def test_the_advice_for_a_new_fleet_without_backups() -> None:
    with Fleet(*[EAST] * 3) as fleet:
        assert "warning: the fleet has no backups" in boreal("status", "--data", fleet.data(0))
        assert "boreal cluster url shop --single-host" in boreal("cluster", "create", "shop", "--data", fleet.data(0))
