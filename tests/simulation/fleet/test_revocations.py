"""A revoked key or a Deny takes effect on every connected host, also on one that is busy or cannot write.

Method: `scenarios`. A lock on a host's directory keeps it from replacing its file of keys.
"""

from __future__ import annotations

import contextlib
import fcntl
import os

import psycopg
import pytest

from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST
from tests.deploy.control.fleet.test_revocations import DENY
from tests.deploy.control.service.aws import refused
from tests.simulation.fleet.launcher import simulated
from tests.simulation.fleet.scenarios import Fleet, boreal, until

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(900)]


@simulated
def test_the_deletions_of_another_account_do_not_delay_a_deny() -> None:
    with Fleet(EAST, EAST, EAST) as fleet, contextlib.ExitStack() as sessions:
        key = fleet.services[0].new_key(account="111111111111")
        until(lambda: all(each.keys.find(key.id) for each in fleet.services.values()))
        other, victim = fleet.client(key=key), fleet.client().create_cluster()
        fleet.run(0, victim, "SELECT")
        deleted = [other.create_cluster(deletionProtectionEnabled=False) for _ in range(4)]
        for cluster in deleted:  # an open transaction makes each node drain for as long as it may
            sessions.enter_context(contextlib.closing(fleet.connect(0, cluster, key=key))).execute("BEGIN")
        for cluster in deleted:
            other.delete_cluster(identifier=cluster["identifier"])
        fleet.client().put_cluster_policy(identifier=victim["identifier"], policy=DENY)
        with pytest.raises(psycopg.OperationalError, match="access denied"):
            fleet.connect(0, victim).close()
        until(lambda: not any(any(fleet.root.glob(f"*/*/clusters/{each['identifier']}*")) for each in deleted))


@simulated
def test_the_api_refuses_a_revoked_key_that_its_host_still_has() -> None:
    with Fleet(EAST, OHIO, WEST) as fleet, contextlib.ExitStack() as closing:
        key = fleet.services[0].new_key()
        until(lambda: fleet.services[1].keys.find(key.id))
        closing.callback(os.close, directory := os.open(fleet.data(1), os.O_RDONLY))
        fcntl.flock(directory, fcntl.LOCK_EX)  # the host cannot replace its file of keys
        boreal("auth", "access-key", "revoke", key.id, "--data", fleet.data(0))
        dsql = fleet.client(EAST, 1, key=key)
        refused("UnrecognizedClientException", "", dsql.list_clusters)
        refused("UnrecognizedClientException", "", dsql.create_cluster, multiRegionProperties={"witnessRegion": WEST})


@simulated
def test_a_host_whose_write_of_the_keys_hangs_takes_no_clients() -> None:
    with Fleet(EAST, EAST, EAST) as fleet, contextlib.ExitStack() as closing:
        key = fleet.services[0].new_key()
        until(lambda: fleet.services[1].keys.find(key.id))
        cluster = fleet.client().create_cluster()
        fleet.run(1, cluster, "SELECT")
        closing.callback(os.close, directory := os.open(fleet.data(1), os.O_RDONLY))
        fcntl.flock(directory, fcntl.LOCK_EX)
        boreal("auth", "access-key", "revoke", key.id, "--data", fleet.data(0))
        until(lambda: fleet.status().problems)
        with pytest.raises(psycopg.OperationalError):
            fleet.connect(1, cluster, key=key).close()
