"""An idle cluster pauses, and its next statement costs one round trip more. A cluster that sleeps wakes in a few.

Method: three regions in the simulation, `ROUND_TRIP_SECONDS` apart. All times are virtual, and code takes none. The
scenarios that guard a shortcut also run with its mutant, and must then fail.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Sequence
from typing import Any

import psycopg
import pytest

from deploy.control.fleet.commands import BUNDLE, SET_QUOTAS
from deploy.control.service.cluster_process import LINGER_SECONDS
from deploy.control.service.clusters import SYSTEM
from tests.simulation.fleet import faults, outages
from tests.simulation.fleet.clients import Connection, query
from tests.simulation.fleet.fleet import EAST, OHIO, REGIONS, Fleet, run_on, until
from tests.simulation.fleet.launcher import Order, simulate, simulated
from tests.simulation.fleet.system.boreal import BUCKET_URL
from tests.simulation.fleet.system.kernel import kernel

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

ROUND_TRIP_SECONDS = 0.1
PAUSED_SECONDS = LINGER_SECONDS + 3
NEAR_WITNESS = (ROUND_TRIP_SECONDS, ROUND_TRIP_SECONDS, 0.01)
"""Round trips with which the follower in `OHIO` could win an election before it hears from its leader."""
READ, WRITE = "SELECT count(*) FROM t", "INSERT INTO t DEFAULT VALUES"


def open_fleet(wan_seconds: Sequence[float] = (ROUND_TRIP_SECONDS,) * 3, **settings: Any) -> Fleet:
    """Return a fleet with the cluster `shop`, whose leader is in `EAST`, and whose table both regions have written."""
    fleet = Fleet(*REGIONS, wan_seconds=wan_seconds, jitter_seconds=0.0, **settings)
    fleet.create("shop")
    for region in (EAST, OHIO):
        statement = f"CREATE TABLE IF NOT EXISTS t (id serial PRIMARY KEY); {WRITE}"
        query(fleet.offices[region], fleet.url("shop", region), statement)
    return fleet


def in_session[Result](fleet: Fleet, region: str, work: Callable[[Connection], Result]) -> Result:
    url = fleet.url("shop", region)

    def run() -> Result:
        with psycopg.connect(url, autocommit=True) as connection:
            return work(connection)

    return run_on(fleet.offices[region], run, 1000.0)


def round_trips(work: Callable[[], object]) -> float:
    began = kernel.now
    work()
    return (kernel.now - began) / ROUND_TRIP_SECONDS


def are_paused(fleet: Fleet, *, includes_system: bool = False) -> bool:
    """Check whether the three nodes of `shop` exist and have paused, and those of the system cluster if asked for."""
    nodes = [node for host in fleet.hosts for node in host.nodes if includes_system or not node.is_system]
    return len(fleet.running_nodes()) == 3 and all(node.is_paused for node in nodes)


@pytest.mark.parametrize("region", [EAST, pytest.param(OHIO, marks=pytest.mark.slow)])
@simulated
def test_the_first_statement_after_a_pause_takes_one_round_trip_more(region: str) -> None:
    fleet = open_fleet()

    def work(connection: Connection) -> None:
        connection.execute(WRITE)
        until(lambda: are_paused(fleet, includes_system=True), PAUSED_SECONDS + 2)
        assert round_trips(lambda: connection.execute(READ)) < 1.1
        assert round_trips(lambda: connection.execute(READ)) < 0.1

        # Paused nodes run their timers now and then, which must not cost the cluster its leader.
        time.sleep(100.0)
        assert are_paused(fleet)
        assert round_trips(lambda: connection.execute(WRITE)) < 2.2
        assert round_trips(lambda: connection.execute(WRITE)) < 1.2

    in_session(fleet, region, work)
    time.sleep(PAUSED_SECONDS)
    assert fleet.call("GetNamedCluster", name="shop")["isAwake"]
    assert not fleet.problems()
    assert round_trips(lambda: in_session(fleet, region, lambda connection: connection.execute(READ))) < 2.5


@pytest.mark.slow
@pytest.mark.parametrize("has_session", [False, True])
@simulated
def test_a_paused_cluster_sleeps_at_the_end_of_its_idle_time(has_session: bool) -> None:
    fleet = open_fleet(idle_seconds=40.0)

    def work(connection: Connection) -> None:
        [(last,)] = connection.execute(f"{WRITE} RETURNING id").fetchall()
        if not has_session:
            connection.close()
        time.sleep(35.0)
        assert are_paused(fleet)
        time.sleep(10.0)
        assert len(fleet.running_nodes()) == has_session
        assert not fleet.call("GetNamedCluster", name="shop")["isAwake"]
        assert query(fleet.offices[EAST], fleet.url("shop", EAST), f"{WRITE} RETURNING id")[0][0] > last

    in_session(fleet, EAST, work)


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["BEGIN", "SELECT pg_advisory_lock(1)"])
@simulated
def test_a_transaction_or_a_lock_prevents_the_pause(statement: str) -> None:
    fleet = open_fleet()

    def work(connection: Connection) -> None:
        connection.execute(statement.encode())
        time.sleep(PAUSED_SECONDS)
        assert round_trips(lambda: connection.execute(READ)) < 0.1

    in_session(fleet, OHIO, work)


@pytest.mark.slow
@simulated
def test_a_paused_listener_is_notified() -> None:
    fleet = open_fleet()

    def work(connection: Connection) -> None:
        connection.execute("LISTEN news")
        until(lambda: are_paused(fleet), PAUSED_SECONDS)
        query(fleet.offices[EAST], fleet.url("shop", EAST), "NOTIFY news, 'hello'")
        assert [each.payload for each in connection.notifies(timeout=1.0, stop_after=1)] == ["hello"]

    in_session(fleet, OHIO, work)


@pytest.mark.slow
@simulated
def test_the_first_client_after_a_pause_has_the_present_quota() -> None:
    fleet = open_fleet()
    url = fleet.url("shop", EAST)
    [account] = {each.account for each in fleet.state.clusters.values()}

    for count in (0, 5):
        until(lambda: are_paused(fleet), 3 * PAUSED_SECONDS)
        fleet.hosts[0].ask(SET_QUOTAS, (account, {"connections": count}))
        time.sleep(3.0)
        if count:
            query(fleet.offices[EAST], url, READ)
        else:
            with pytest.raises(psycopg.OperationalError, match="too many"):
                query(fleet.offices[EAST], url, READ)


@pytest.mark.slow
@simulated
def test_a_cluster_pauses_only_when_its_archive_is_current() -> None:
    fleet = open_fleet(backup_target=BUCKET_URL)
    with faults.without_bucket(fleet.hosts[0]), faults.without_bucket(fleet.hosts[1]):
        query(fleet.offices[EAST], fleet.url("shop", EAST), WRITE)
        time.sleep(2 * PAUSED_SECONDS)
        assert not are_paused(fleet)
    until(lambda: are_paused(fleet), 120.0)


@pytest.mark.parametrize(
    ("fault", "seconds_max"),
    [
        pytest.param("killed", 2.0, marks=pytest.mark.slow),
        pytest.param("powered_off", 3.0, marks=pytest.mark.slow),
        pytest.param("frozen", 4.5, marks=pytest.mark.release),
        pytest.param("frozen_node", 4.5, marks=pytest.mark.release),
    ],
)
@simulated
def test_a_leader_that_fails_during_a_pause_is_replaced(fault: str, seconds_max: float) -> None:
    fleet = open_fleet()

    def work(connection: Connection) -> None:
        until(lambda: are_paused(fleet), PAUSED_SECONDS)
        with getattr(faults, fault)(fleet.hosts[0]):
            time.sleep(5.0)
            seconds = round_trips(lambda: connection.execute(WRITE)) * ROUND_TRIP_SECONDS
            assert seconds < seconds_max, seconds

    in_session(fleet, OHIO, work)


@pytest.mark.slow
@simulated
def test_a_host_that_stops_hands_over_the_leadership_of_a_paused_cluster() -> None:
    fleet = open_fleet()

    def work(connection: Connection) -> None:
        until(lambda: are_paused(fleet), PAUSED_SECONDS)
        fleet.hosts[0].stop()
        assert round_trips(lambda: connection.execute(WRITE)) < 3.5

    in_session(fleet, OHIO, work)


@pytest.mark.slow
@simulated
def test_the_support_bundle_has_the_state_of_paused_nodes() -> None:
    fleet = open_fleet()
    until(lambda: are_paused(fleet, includes_system=True), PAUSED_SECONDS + 2)
    for host in fleet.hosts:
        states = [part.content for part in host.ask(BUNDLE, []) if part.name.endswith("/status.json")]
        assert [json.loads(each)["ready"] for each in states] == [True, True]


@simulated
def test_a_sleeping_cluster_wakes_in_a_few_round_trips() -> None:
    fleet = open_fleet(idle_seconds=0.5)
    url = fleet.url("shop", EAST)

    # A process starts in half a round trip on average. The connections between the members take three and a half.
    for is_region_down in (False, True):
        if is_region_down:
            fleet.hosts[1].kill()
        for statement, round_trips_max in ((READ, 5.7), (WRITE, 9.0)):
            until(lambda: not fleet.running_nodes())
            time.sleep(2.0)
            assert round_trips(lambda: query(fleet.offices[EAST], url, statement)) < round_trips_max  # noqa: B023


# ---- scenarios with mutants -----------------------------------------------------------------------------------------


def replace_a_paused_leader() -> None:
    """Cut off a paused leader and commit elsewhere. Its session must not read what was there before."""
    fleet = open_fleet()
    url = fleet.url("shop", OHIO)

    def work(connection: Connection) -> None:
        until(lambda: are_paused(fleet), PAUSED_SECONDS)
        with faults.cut(faults.around_region(fleet, EAST)):
            query(fleet.offices[OHIO], url, WRITE)
            with pytest.raises(psycopg.OperationalError):
                connection.execute(READ)

    in_session(fleet, EAST, work)


def read_at_a_paused_follower() -> None:
    """Read at a follower after a pause. That must not begin an election."""
    fleet = open_fleet(NEAR_WITNESS)
    url = fleet.url("shop", EAST)

    def work(connection: Connection) -> None:
        time.sleep(1.0)
        query(fleet.offices[EAST], url, READ)  # The leader pauses first, and so leaves no heartbeat unread.
        until(lambda: are_paused(fleet), PAUSED_SECONDS)
        time.sleep(5.0)
        assert round_trips(lambda: connection.execute(WRITE)) < 2.2

    in_session(fleet, OHIO, work)
    [identifier] = fleet.state.placements.keys() - {SYSTEM}
    assert outages.leader_region(fleet, identifier) == EAST


@pytest.mark.parametrize(
    "has_mutant", [pytest.param(False, marks=pytest.mark.slow), pytest.param(True, marks=pytest.mark.release)]
)
@pytest.mark.parametrize(
    ("scenario", "mutant"),
    [
        (replace_a_paused_leader, "pause_renews_lease"),
        (read_at_a_paused_follower, "pause_counts_as_silence"),
    ],
)
def test_a_scenario_fails_exactly_with_its_mutant(scenario: Callable[[], None], mutant: str, has_mutant: bool) -> None:
    result = simulate(Order(f"{__name__}:{scenario.__name__}", mutant=mutant if has_mutant else ""))
    assert bool(result.problems) == has_mutant, result.report()
