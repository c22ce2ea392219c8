"""A revoked key or a Deny takes effect on every connected host, also on one that is busy or cannot write."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import resource
from pathlib import Path

import psycopg
import pytest

from tests.deploy.fleet.fleets import EAST, OHIO, WEST, Fleet, boreal, until
from tests.deploy.service.aws import refused
from tests.soak import soak

pytestmark = pytest.mark.timeout(900)
DENY = json.dumps({"Statement": {"Effect": "Deny", "Principal": "*", "Action": "dsql:DbConnect*", "Resource": "*"}})


@soak
def test_the_deletions_of_another_account_do_not_delay_a_deny(tmp_path: Path) -> None:
    with Fleet(tmp_path, EAST, EAST, EAST) as fleet, contextlib.ExitStack() as sessions:
        key = fleet.services[0].new_key(account="111111111111")
        until(lambda: all(each.keys.find(key.id) for each in fleet.services.values()))
        other, victim = fleet.client(key=key), fleet.client().create_cluster()
        fleet.run(0, victim, "SELECT")
        doomed = [other.create_cluster(deletionProtectionEnabled=False) for _ in range(4)]
        for cluster in doomed:  # an open transaction makes each node drain for as long as it may
            sessions.enter_context(contextlib.closing(fleet.connect(0, cluster, key=key))).execute("BEGIN")
        for cluster in doomed:
            other.delete_cluster(identifier=cluster["identifier"])
        fleet.client().put_cluster_policy(identifier=victim["identifier"], policy=DENY)
        with pytest.raises(psycopg.OperationalError, match="access denied"):
            fleet.connect(0, victim).close()
        until(lambda: not any(any(tmp_path.glob(f"*/*/clusters/{each['identifier']}*")) for each in doomed))


@soak
def test_a_host_that_cannot_store_a_deny_takes_no_clients(tmp_path: Path) -> None:
    with Fleet(tmp_path, EAST, OHIO, WEST) as fleet:
        _, cluster = fleet.pair()
        fleet.run(1, cluster, "SELECT")
        earlier = resource.prlimit(fleet.services[1].pid, resource.RLIMIT_FSIZE, (0, resource.RLIM_INFINITY))
        fleet.client(OHIO).put_cluster_policy(identifier=cluster["identifier"], policy=DENY)
        for number in (0, 1):
            with pytest.raises(psycopg.OperationalError, match="no host of the cluster"):
                fleet.connect(number, cluster).close()
        assert any("cannot store" in each for each in fleet.status().problems)
        resource.prlimit(fleet.services[1].pid, resource.RLIMIT_FSIZE, earlier)
        fleet.settle()
        with pytest.raises(psycopg.OperationalError, match="access denied"):
            fleet.connect(1, cluster).close()


@soak
def test_the_api_refuses_a_revoked_key_that_its_host_still_has(tmp_path: Path) -> None:
    with Fleet(tmp_path, EAST, OHIO, WEST) as fleet, contextlib.ExitStack() as closing:
        key = fleet.services[0].new_key()
        until(lambda: fleet.services[1].keys.find(key.id))
        closing.callback(os.close, directory := os.open(fleet.data(1), os.O_RDONLY))
        fcntl.flock(directory, fcntl.LOCK_EX)  # the host cannot replace its file of keys
        boreal("access-key", "revoke", key.id, "--data", fleet.data(0))
        dsql = fleet.client(EAST, 1, key=key)
        refused("UnrecognizedClientException", "", dsql.list_clusters)
        refused("UnrecognizedClientException", "", dsql.create_cluster, multiRegionProperties={"witnessRegion": WEST})
