"""A fleet stays available through partial failures, says what has failed, and does not react to distance or load.

Method: three regions in the simulation, with a client in each SQL region that uses the printed URL. All times are
virtual. `outages.measure` also checks the rows, the liveness and the honesty of the status.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest.mock import patch

import psycopg
import pytest

from deploy.control.fleet.comparison import Comparison
from deploy.control.fleet.host import WAKING_SECONDS
from deploy.control.fleet.status import CUT_OFF
from deploy.control.service.moved_sessions import MovedSessions
from deploy.control.service.supervisor import LATE_SECONDS
from deploy.server.node.member import Member
from frontend.http.connections import ADDRESS_COUNT_MAX
from tests.simulation.fleet import checks, faults, operations, outages
from tests.simulation.fleet.clients import Client, open_shop, query
from tests.simulation.fleet.fleet import EAST, OHIO, REGIONS, WEST, Fleet, Host, until
from tests.simulation.fleet.launcher import simulated
from tests.simulation.fleet.operator_checks import answered
from tests.simulation.fleet.system.boreal import BUCKET_URL
from tests.simulation.fleet.system.kernel import Computer, kernel
from tests.simulation.fleet.system.network import PACKET_BYTES, network
from tests.simulation.fleet.trace import trace

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

GAP_SECONDS_MAX = 3.0
SILENT_GAP_SECONDS_MAX = 10.0
MISSED_AIMS = {"region has 8 kB/s": 10.0, "region loses 20% of packets": 8.0, "region 1 s slower": 5.0}
"""The bounds for faults of the leader's region that miss the aim. Noticing a slow leader takes about 4 s."""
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
            assert figures.gap_seconds <= (MISSED_AIMS if role == "leader" else {}).get(kind, GAP_SECONDS_MAX)
        elif kind.startswith(("one link", "host")):  # Its region still has a way to the majority.
            assert figures.gap_seconds <= SILENT_GAP_SECONDS_MAX

        # A client of a struck link has a longer way for as long as the fault lasts.
        if not figures.is_struck and not kind.startswith("one link"):
            assert figures.slow_seconds <= SLOW_SECONDS_MAX


@pytest.mark.parametrize(
    "lock",
    [
        pytest.param("UPDATE t SET n = n + 1", marks=pytest.mark.slow, id="row"),
        pytest.param("SELECT pg_advisory_xact_lock(1)", marks=pytest.mark.release, id="advisory"),
    ],
)
@simulated
def test_a_lock_and_its_waiter_outlast_the_end_of_a_detour(lock: str) -> None:
    fleet = Fleet(*REGIONS)
    open_shop(fleet)
    east, ohio = [partial(query, fleet.offices[region], fleet.url("shop", region)) for region in (EAST, OHIO)]
    east("CREATE TABLE t AS SELECT 0 AS n")
    with faults.cut(faults.between_regions(EAST, OHIO)):
        time.sleep(8)
    assert not [line for line in trace.lines if "no longer pass through" in line]

    work = f"DO $$ BEGIN EXECUTE '{lock}'; PERFORM pg_sleep({{}}); INSERT INTO t VALUES ({{}}); END $$"
    with ThreadPoolExecutor(1) as pool:
        holding = pool.submit(east, work.format(20, 100))
        time.sleep(1)
        ohio(work.format(0, 200))
        assert [line for line in trace.lines if "no longer pass through" in line]
        assert ohio("SELECT count(*) FROM t") == [(3,)], "the waiter has not waited for the holder"
        holding.result()


@pytest.mark.slow
@simulated
def test_a_region_that_is_cut_off_blames_no_other() -> None:
    fleet = Fleet(*REGIONS)
    _, (east, ohio) = open_shop(fleet)
    fleet.settle()
    [inside], [outside] = fleet.hosts_in(EAST), fleet.hosts_in(OHIO)

    with faults.cut(faults.around_region(fleet, EAST)):
        began_at = kernel.now
        status = inside.status()
        assert kernel.now - began_at < 7
        assert status.problems == [CUT_OFF]
        time.sleep(4)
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


@pytest.mark.release
@pytest.mark.parametrize("fault", ["flapping", "lossy"])
@pytest.mark.parametrize("host_count", [1, 2])
@simulated
def test_the_status_names_a_region_whose_links_keep_failing(fault: str, host_count: int) -> None:
    fleet = Fleet(EAST, *[OHIO] * host_count, WEST)
    open_shop(fleet)
    fleet.settle()
    time.sleep(10)
    inside, [outside], named = set(fleet.hosts_in(OHIO)), fleet.hosts_in(EAST), set[Host]()

    with getattr(faults, fault)(faults.around_region(fleet, OHIO)):
        time.sleep(15)
        for _ in range(10):
            status = outside.status()
            assert status.problems
            named.update(checks.blamed(fleet, status))
            time.sleep(1.3)
    assert set() < named <= inside
    fleet.settle(20)


@pytest.mark.release
@simulated
def test_the_status_is_not_clean_if_one_region_flaps_after_another_was_slow() -> None:
    fleet = Fleet(*REGIONS)
    open_shop(fleet)
    with faults.delayed(faults.around_region(fleet, EAST), 1.0):
        time.sleep(15)
    fleet.settle()

    with faults.flapping(faults.around_region(fleet, OHIO)):
        time.sleep(10)
        for _ in range(10):
            assert fleet.hosts_in(WEST)[0].status().problems
            time.sleep(1.3)


@pytest.mark.release
@pytest.mark.parametrize("seconds", [0.0, 0.3, 0.6, 3.5])
@simulated
def test_no_link_is_blamed_for_a_host_that_has_just_frozen(seconds: float) -> None:
    fleet = Fleet(*REGIONS, EAST)
    time.sleep(seconds)
    with faults.frozen(fleet.hosts[3]):
        time.sleep(seconds)
        for problems in (host.status().problems for host in fleet.hosts[:3]):
            assert not [each for each in problems if "the network" in each]


@pytest.mark.release
@simulated
def test_the_status_warns_of_an_unreachable_bucket() -> None:
    fleet = Fleet(*[EAST] * 3, backup_target=BUCKET_URL)
    open_shop(fleet)
    with contextlib.ExitStack() as healing:
        for host in fleet.hosts:
            healing.enter_context(faults.without_bucket(host))
        until(lambda: "cannot update their archives" in str(fleet.any_host().status().hosts), 30)


@pytest.mark.release
@pytest.mark.parametrize("extra_seconds", [0.0, 0.3, 0.6, 0.9])
@simulated
def test_a_region_that_recovers_from_a_delay_takes_no_detour(extra_seconds: float) -> None:
    fleet = Fleet(*REGIONS)
    with faults.delayed(faults.around_region(fleet, EAST), 1.0):
        time.sleep(15 + extra_seconds)
    time.sleep(10)
    assert not [line for line in trace.lines if "pass through" in line]


@pytest.mark.release
@pytest.mark.parametrize("regions", [(EAST,) * 3, REGIONS + REGIONS[:1]], ids=["one region", "standby"])
@simulated
def test_sessions_leave_a_slow_disk(regions: tuple[str, ...]) -> None:
    fleet = Fleet(*regions)
    identifier, (client, *_) = open_shop(fleet)
    fleet.settle()
    time.sleep(5)
    members = [fleet.host_named(node.host) for node in fleet.placement(identifier).voters]
    host = next((each for each in members if each.computer is client.server), fleet.voters(identifier)[EAST])

    with faults.slow_disk(host):
        time.sleep(SLOW_SECONDS_MAX + 5)
        assert max(each.ended_at - each.wanted_at for each in client.commits[-10:]) < 0.3
    assert not client.errors


@pytest.mark.release
@pytest.mark.parametrize("other_fault", ["slow disk", "cut link"])
@simulated
def test_nothing_moves_back_and_forth_if_the_standby_is_no_better(other_fault: str) -> None:
    fleet = Fleet(*REGIONS, EAST)
    identifier, (client, far) = open_shop(fleet, pause_seconds=1.5)
    far.stop()
    fleet.settle()
    voter = fleet.voters(identifier)[EAST]
    [standby] = set(fleet.hosts_in(EAST)) - {voter}
    client.stop()
    Client(client.ledger, EAST, operations.url_through(client.url, voter), pause_seconds=1.5)
    time.sleep(5)

    link = faults.between_hosts(voter, standby)
    other = faults.slow_disk(standby, 0.2) if other_fault == "slow disk" else faults.cut(link)
    counting = patch.object(MovedSessions, "adopt", autospec=True, side_effect=MovedSessions.adopt)
    with counting as adopt, faults.slow_disk(voter, 0.2), other:
        time.sleep(50)
    assert adopt.call_count <= 1
    assert sum("has become the voter" in line for line in trace.lines) <= 2


@pytest.mark.release
@simulated
def test_each_call_is_answered_while_the_audit_log_is_slow() -> None:
    fleet = Fleet(*[EAST] * 3)
    fleet.create("shop")
    host, answers = fleet.hosts[0], []
    arn = host.call("GetNamedCluster", name="shop")["regions"][0]["arn"]

    def tag(number: int) -> None:
        time.sleep(0.2 * number)
        answers.append(answered(host, partial(host.call, "TagResource", resourceArn=arn, tags={str(number): ""})))

    with faults.slow_disk(host, 1.0):
        operations.together(partial(tag, number) for number in range(30))
    assert sum(each is not None for each in answers) > ADDRESS_COUNT_MAX / 2


@pytest.mark.slow
@simulated
def test_the_slow_stop_of_a_deleted_cluster_makes_no_host_unready() -> None:
    """A leader whose peers have stopped first waits for a transfer, and then for its last commit."""
    fleet = Fleet(EAST, EAST, EAST)
    _, [client] = open_shop(fleet)
    fleet.settle()
    time.sleep(20)  # A node that has just woken would be excused.
    client.stop()

    with patch.object(Member, "hand_over", lambda member: asyncio.sleep(8 * member.replica.is_leader)):
        fleet.call("DeleteNamedCluster", name=client.ledger.name, force=True)
        assert fleet.running_nodes()
        while fleet.running_nodes():
            assert {each.state for each in fleet.any_host().status().hosts} == {"up"}
            time.sleep(0.5)


@pytest.mark.slow
@simulated
def test_the_status_is_not_clean_if_a_node_hangs_just_after_it_has_woken() -> None:
    fleet = Fleet(EAST, EAST, EAST)
    time.sleep(WAKING_SECONDS)
    _, [client] = open_shop(fleet, pause_seconds=2.0)
    until(lambda: client.commits)
    host = next(each for each in fleet.hosts if each.computer is client.server)
    [node] = [each for each in host.nodes if not each.is_system]
    node.stop()
    time.sleep(LATE_SECONDS + 1)
    assert host.status().problems


@pytest.mark.slow
@simulated
def test_a_host_is_behind_only_in_comparison_with_its_peers() -> None:
    def states() -> dict[str, str]:
        return {each.host.name: each.state for each in fleet.any_host().status().hosts if each.state != "up"}

    async def is_current(_: Comparison) -> bool:
        return kernel.current.process.computer is not host.computer

    fleet = Fleet(EAST, EAST, EAST)
    _, [client] = open_shop(fleet, pause_seconds=2.0)
    fleet.settle()
    time.sleep(WAKING_SECONDS)
    host = next(each for each in fleet.hosts if each.computer is not client.server)

    # This stands for any series of brief reasons, such as members that wake to be compared with a new peer.
    with patch.object(Comparison, "is_current", is_current):
        assert states() == {host.name: "unknown"}

    [node] = [each for each in host.nodes if not each.is_system]
    node.stop()
    time.sleep(10)
    assert states() == {host.name: "behind"}


@pytest.mark.release
@simulated
def test_the_members_that_join_a_slow_founder_are_not_blamed() -> None:
    fleet = Fleet(*[EAST] * 4)
    open_shop(fleet, pause_seconds=2.0)
    identifier = fleet.create("copy", source="shop")
    founder = fleet.host_named(fleet.placement(identifier).nodes[0].host)
    until(lambda: len(fleet.placement(identifier).nodes) == 3)

    with faults.delayed(faults.around_host(founder), 1.0):
        for _ in range(10):
            time.sleep(2)
            assert set(checks.blamed(fleet, founder.status())) <= {founder}


@simulated
def test_the_backlog_of_a_simulated_link_ends_with_its_low_bandwidth() -> None:
    link, sent_at = network.link(Computer("one", "10.7.0.1", ""), Computer("other", "10.7.0.2", "")), list[float]()
    with faults.narrow(faults.Path("a link", [link], [], []), PACKET_BYTES):
        for packet_count in (2, 100):
            link.enqueue(bytes(packet_count * PACKET_BYTES), lambda: sent_at.append(kernel.now))
        time.sleep(4.5)
    time.sleep(1)
    assert sent_at == pytest.approx([2, 5], abs=0.1)


@pytest.mark.slow
@simulated
def test_every_connection_between_hosts_notices_that_its_other_end_is_gone() -> None:
    """A reset that is sent during a cut is not repeated. Only a keepalive then ends an idle proxied session."""
    fleet = Fleet(*REGIONS)
    _, clients = open_shop(fleet)
    fleet.settle()
    through_witness = operations.url_through(clients[0].url, fleet.hosts_in(WEST)[0])
    Client(clients[0].ledger, EAST, through_witness)
    time.sleep(3)

    computers = fleet.computers(fleet.hosts)
    ends = [each for each in network.connected if each.peer and {each.computer, each.peer.computer} <= {*computers}]
    between = [each for each in ends if each.peer and each.computer is not each.peer.computer]
    assert between
    assert all(each.options.get((socket.SOL_SOCKET, socket.SO_KEEPALIVE)) for each in between)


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
