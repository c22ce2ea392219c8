"""A fleet with `restore_public_key` puts no row into its bucket in plain text.

Method: `scenarios`. The same search finds the row in the bucket of a fleet without the key.
"""

from __future__ import annotations

import pytest

from deploy.server.backup.encryption import new_key
from tests.deploy.control.fleet.fleets import EAST
from tests.deploy.control.fleet.test_encrypted_backups import has_plain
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
def test_the_advice_for_a_new_fleet_without_backups() -> None:
    with Fleet(*[EAST] * 3) as fleet:
        assert "warning: the fleet has no backups" in boreal("status", "--data", fleet.data(0))
        assert "boreal cluster url shop --single-host" in boreal("cluster", "create", "shop", "--data", fleet.data(0))
