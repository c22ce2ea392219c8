"""A fleet stays available through partial failures, says what has failed, and does not react to distance or load.

Method: three regions in the simulation, with a client in each SQL region that uses the printed URL. All times are
virtual. `outages.measure` also checks the rows, the liveness and the honesty of the status.
"""

from __future__ import annotations

import time

import psycopg
import pytest

from deploy.control.fleet.status import CUT_OFF
from tests.simulation.fleet import faults, outages
from tests.simulation.fleet.clients import Client, open_shop, query
from tests.simulation.fleet.fleet import EAST, OHIO, REGIONS, WEST, Fleet
from tests.simulation.fleet.launcher import simulated
from tests.simulation.fleet.system.kernel import kernel
from tests.simulation.fleet.trace import trace

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

GAP_SECONDS_MAX = 3.0
SILENT_GAP_SECONDS_MAX = 10.0
NARROW_GAP_SECONDS_MAX = 10.0
"""Low bandwidth at the leader misses the aim of 3 s."""
SLOW_SECONDS_MAX = 15.0
IN_CI = {("one link cut", "leader"), ("region slower by 0.4, 0.8 and 1.5 s", "leader")}


@pytest.mark.parametrize(
    ("kind", "role"),
    [
        pytest.param(kind, role, marks=pytest.mark.slow if (kind, role) in IN_CI else pytest.mark.release)
        for kind in outages.KINDS
        for role in outages.ROLES
    ],
)
@simulated
def test_a_fault_costs_little(kind: str, role: str) -> None:
    for figures in outages.measure(kind, role):
        if not figures.is_struck:
            assert figures.gap_seconds <= (NARROW_GAP_SECONDS_MAX if "kB/s" in kind else GAP_SECONDS_MAX)
        elif kind.startswith(("one link", "host")):  # Its region still has a way to the majority.
            assert figures.gap_seconds <= SILENT_GAP_SECONDS_MAX

        # A client of a struck link has a longer way for as long as the fault lasts.
        if not figures.is_struck and not kind.startswith("one link"):
            assert figures.slow_seconds <= SLOW_SECONDS_MAX


@pytest.mark.slow
@simulated
def test_a_region_that_is_cut_off_blames_no_other() -> None:
    fleet = Fleet(*REGIONS)
    _, (east, ohio) = open_shop(fleet)
    fleet.settle()
    [inside], [outside] = fleet.hosts_in(EAST), fleet.hosts_in(OHIO)

    with faults.cut(faults.around_region(fleet, EAST)):
        time.sleep(10)
        status = inside.status()
        assert status.problems == [CUT_OFF]
        assert {each.state for each in status.hosts if each.host.region != EAST} == {"unknown"}
        assert {each.host.region: each.state for each in outside.status().hosts} == {
            EAST: "silent",
            OHIO: "up",
            WEST: "up",
        }
        assert kernel.now - ohio.commits[-1].ended_at < 1
        with pytest.raises(psycopg.OperationalError, match="quorum|majority"):
            query(east.computer, east.url, "SELECT 1")
    fleet.settle(20)


@pytest.mark.timeout(7200)
@pytest.mark.parametrize(
    "seconds", [pytest.param(30, marks=pytest.mark.slow), pytest.param(3600, marks=pytest.mark.release)]
)
@simulated
def test_distance_jitter_and_load_change_nothing(seconds: int) -> None:
    fleet = Fleet(*REGIONS, wan_seconds=(0.3, 0.15, 0.46), jitter_seconds=0.02)
    identifier, clients = open_shop(fleet, pause_seconds=0.0, sale_share=0.05)
    clients += [Client(each.ledger, each.region, each.url, pause_seconds=0.0) for each in clients * 2]
    fleet.settle()
    time.sleep(20)  # The leadership may first move to the region that is better placed.
    began_line, ends_at, leader = len(trace.lines), kernel.now + seconds, outages.leader_region(fleet, identifier)

    with faults.hiccups(fleet, 0.02):
        while kernel.now < ends_at:
            time.sleep(5)
            status = fleet.any_host().status()
            assert not status.problems
            assert not [each.warnings for each in status.hosts if each.warnings]

    assert outages.leader_region(fleet, identifier) == leader
    assert not [line for line in trace.lines[began_line:] if "leader" in line or "slow" in line]
    assert not [error for client in clients for _, error in client.errors if not error.startswith("40001")]
