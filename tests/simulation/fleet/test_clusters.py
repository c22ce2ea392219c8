"""Multi-region clusters wake, are cloned, and refuse clients at the right times.

Method: `scenarios`, with one host in each of three regions.
"""

from __future__ import annotations

import contextlib
import time
from functools import partial
from typing import Any

import psycopg
import pytest

from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST
from tests.deploy.control.service.aws import QUICKLY
from tests.simulation.fleet import faults
from tests.simulation.fleet.launcher import simulated
from tests.simulation.fleet.scenarios import Fleet, until

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]


def three_regions() -> Fleet:
    return Fleet(EAST, OHIO, WEST, idle_seconds=0.3).__enter__()


@simulated
def test_locks_reach_the_other_region_from_the_first_statement_after_sleep() -> None:
    fleet = three_regions()
    first, second = fleet.pair()
    fleet.run(0, first, "CREATE TABLE t AS SELECT 1 AS id")
    write = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = 50; UPDATE t SET id = id + 1"
    for holding, waiting in [((0, first), (1, second)), ((1, second), (0, first))] * 2:
        fleet.sleep()
        with fleet.connect(*holding) as holder:
            holder.execute(write)
            with fleet.connect(*waiting) as waiter, pytest.raises(psycopg.errors.LockNotAvailable):
                waiter.execute(write)
    fleet.sleep()
    fleet.stop(1)  # so that the holder's node wakes with only the witness
    with fleet.connect(0, first) as holder:
        holder.execute(write.replace("= 50", "= 0"))
        fleet.start(1)
        fleet.settle()
        with fleet.connect(1, second) as waiter, pytest.raises(psycopg.errors.LockNotAvailable):
            waiter.execute(write)


@simulated
def test_a_region_that_is_cut_off_refuses_logins_by_endpoint() -> None:
    fleet = three_regions()
    first, _ = fleet.pair()
    fleet.run(0, first, "CREATE TABLE t (id int)")

    def is_refused() -> bool:
        try:
            fleet.connect(0, first).close()
        except psycopg.OperationalError as error:
            return "cannot reach a quorum" in str(error)
        return False

    with faults.cut(faults.around_hosts(fleet.simulated, [fleet.host(0)])):
        until(is_refused)
    fleet.settle()
    assert fleet.run(0, first, "TABLE t") == []


def _request_clones(fleet: Fleet, clients: list[Any]) -> list[dict[str, Any]]:
    """Request a clone of a new pair. Only the second names its peer and has deletion protection."""
    sources, clones = fleet.pair(), list[dict[str, Any]]()
    fleet.run(0, sources[0], "CREATE TABLE t AS SELECT 1")
    target = {"timestamp": time.time()}
    for dsql, source in zip(clients, sources, strict=True):
        clones.append(
            dsql.create_cluster(
                source={"pointInTime": {"sourceClusterIdentifier": source["identifier"], "target": target}},
                multiRegionProperties={"witnessRegion": WEST, "clusters": [each["arn"] for each in clones]},
                deletionProtectionEnabled=bool(clones),
            )
        )
    return clones


@pytest.mark.parametrize("is_named_by_user", [False, True])
@simulated
def test_every_host_takes_the_clients_of_a_clone_once_one_reports_it_active(is_named_by_user: bool) -> None:
    fleet = three_regions()
    clients = [fleet.client(EAST), fleet.client(OHIO)]
    clones = _request_clones(fleet, clients)
    token = clients[1].generate_db_connect_admin_auth_token(clones[1]["endpoint"])
    addresses, user = fleet.services[2].addresses, f"admin.{clones[1]['identifier']}"
    by_user = partial(psycopg.connect, host=addresses.pg_address, user=user, dbname="postgres", sslmode="require")
    with faults.delayed(faults.around_region(fleet.simulated, WEST), 0.3):
        peers = {"clusters": [clones[1]["arn"]]}
        clients[0].update_cluster(identifier=clones[0]["identifier"], multiRegionProperties=peers)
        while clients[1].get_cluster(identifier=clones[1]["identifier"])["status"] == "CREATING":
            time.sleep(0.01)
        with by_user(password=token) if is_named_by_user else fleet.services[2].connect(clones[1], token) as connection:
            assert connection.execute("TABLE t").fetchall() == [(1,)]


@simulated
def test_a_clone_of_a_pair_respects_each_deletion_protection() -> None:
    fleet = three_regions()
    clients = [fleet.client(EAST), fleet.client(OHIO)]
    clones = _request_clones(fleet, clients)
    clients[0].update_cluster(
        identifier=clones[0]["identifier"], multiRegionProperties={"clusters": [clones[1]["arn"]]}
    )
    with contextlib.suppress(clients[0].exceptions.ValidationException):  # unless the clone has already finished
        clients[0].delete_cluster(identifier=clones[0]["identifier"])
    clients[1].get_waiter("cluster_active").wait(identifier=clones[1]["identifier"], WaiterConfig=QUICKLY)
    assert fleet.run(1, clones[1], "TABLE t") == [(1,)]
