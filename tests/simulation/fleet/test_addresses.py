"""A host keeps its identity and data at another address, and a copy of its disk never takes its place unasked.

Method: three regions in the simulation, with clients whose every acknowledged commit is verified. With one host in each
region, a commit while another host is down proves that the moved host's member has its vote.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from deploy.control.fleet.moves import CONFIRM_SECONDS_MAX, COPY_FILE_NAME, HostIsCopy, Unconfirmed, record_move
from deploy.control.fleet.state import Node
from tests.simulation.fleet import checks
from tests.simulation.fleet.clients import Client, open_shop, verify
from tests.simulation.fleet.fleet import EAST, REGIONS, Fleet, Host, run_on, until
from tests.simulation.fleet.launcher import simulated
from tests.simulation.fleet.system.kernel import kernel
from tests.simulation.fleet.system.network import network

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


class Shop:
    """A fleet with one cluster and its clients."""

    def __init__(self, *, has_host_names: bool = False) -> None:
        self.fleet = Fleet(*REGIONS, has_host_names=has_host_names)
        _, self.clients = open_shop(self.fleet, pause_seconds=1.0)
        self._members = self._all_members()

    def _all_members(self) -> dict[str, tuple[Node, ...]]:
        return {key: each.nodes for key, each in self.fleet.state.placements.items()}

    def commit(self, clients: Sequence[Client] = ()) -> None:
        """Wait until some clients, or all, have committed again."""
        since = kernel.now
        until(lambda: all(it.commits and it.commits[-1].began_at > since for it in clients or self.clients), 30.0)

    def check(self) -> None:
        """Check that the fleet is healthy with the members that it had at first, and has every commit."""
        self.fleet.settle(60.0)
        self.commit()
        addresses = {each.name: each.settings.fleet_host for each in self.fleet.hosts}
        until(lambda: {name: each.address for name, each in self.fleet.state.hosts.items()} == addresses, 10.0)
        assert self._all_members() == self._members
        for client in self.clients:
            verify(client.ledger, client.url, list(client.ledger.acknowledged))


def power_off(*hosts: Host) -> None:
    for host in hosts:
        host.is_enabled = False
        host.computer.power_off()


def boot_at(host: Host, address: str) -> None:
    host.fleet.readdress(host, address)
    host.computer.power_on()
    host.start()


def copy_of(original: Host, address: str) -> Host:
    """Return another computer with a copy of a host's disk. It is not in DNS, and has not started."""
    fleet = original.fleet
    computer = fleet.add_computer("copy", address, original.region)
    directory = original.directory.parent.with_name("copy") / "service"
    original.stop()
    shutil.copytree(original.directory, directory, ignore=shutil.ignore_patterns("*.sock", ".s.PGSQL*"))
    original.start()
    fleet.settle()

    checks.expected[computer] = (HostIsCopy,)
    settings = replace(original.settings, data_directory=str(directory), fleet_host=address)
    return Host(fleet, computer, settings)


@pytest.mark.slow
@simulated
def test_all_hosts_move_one_after_another() -> None:
    shop = Shop()
    for number, host in enumerate(shop.fleet.hosts, 1):
        power_off(host)
        boot_at(host, f"10.0.1.{number}")
        shop.check()


@pytest.mark.release
@simulated
def test_all_hosts_move_together_and_need_only_one_seed() -> None:
    shop = Shop()
    power_off(*shop.fleet.hosts)
    for number, host in enumerate(shop.fleet.hosts, 1):
        host.settings = replace(host.settings, fleet_seeds=("10.0.1.1:7400",))
        boot_at(host, f"10.0.1.{number}")
    shop.check()


@pytest.mark.release
@simulated
def test_two_hosts_swap_their_addresses() -> None:
    shop = Shop()
    one, other, _ = shop.fleet.hosts
    addresses = one.computer.address, other.computer.address
    power_off(one, other)
    boot_at(one, addresses[1])
    boot_at(other, addresses[0])
    shop.check()


@pytest.mark.release
@simulated
def test_a_new_host_takes_the_old_address_of_one_that_has_moved() -> None:
    shop = Shop()
    fleet, (moved, _, witness) = shop.fleet, shop.fleet.hosts
    old_address = moved.computer.address
    power_off(moved)
    boot_at(moved, "10.0.1.1")
    shop.check()

    # Both hosts now have members of one journal, for which it stores the same address.
    successor = fleet.add_host(witness.region, old_address)
    fleet.settle()
    fleet.drain(witness)
    until(lambda: not fleet.state.node_counts[witness.name], 120.0)
    fleet.settle()
    assert fleet.state.hosts[successor.name].member_address == fleet.state.hosts[moved.name].member_address
    power_off(fleet.hosts[1])
    shop.commit(shop.clients[:1])


@pytest.mark.release
@simulated
def test_a_move_waits_for_a_silent_peer_until_the_operator_vouches_for_it() -> None:
    shop = Shop()
    moved, _, lost = shop.fleet.hosts
    checks.expected[moved.computer] = (Unconfirmed,)
    power_off(moved, lost)
    boot_at(moved, "10.0.1.1")
    first_start = moved.service
    assert first_start is not None
    assert first_start.wait(CONFIRM_SECONDS_MAX - 1) is None
    assert not moved.nodes
    assert first_start.wait(10.0) is not None

    # No cluster has a quorum without this host, so the state cannot tell the other one of its address.
    moved.stop()
    run_on(moved.computer, lambda: record_move(moved.settings))
    moved.start()
    shop.commit()


@pytest.mark.parametrize(
    "case",
    [
        pytest.param("reaches the original", marks=pytest.mark.slow),
        pytest.param("cut off from the original", marks=pytest.mark.release),
        pytest.param("has the same name", marks=pytest.mark.release),
    ],
)
@simulated
def test_a_copy_never_runs_while_or_after_the_original_does(case: str) -> None:
    shop = Shop(has_host_names=case == "has the same name")
    original = shop.fleet.hosts[0]
    copy = copy_of(original, "10.0.1.1")
    if case == "has the same name":  # The machine's own /etc/hosts gives the name the copy's address.
        copy.settings = replace(copy.settings, fleet_host=original.settings.fleet_host)
        network.local_names[copy.computer] = {copy.settings.fleet_host: [copy.computer.address]}
    network.link(copy.computer, original.computer).cut_count = int(case == "cut off from the original")

    copy.start()
    until(lambda: copy.nodes or (copy.directory / COPY_FILE_NAME).exists(), 30.0)
    assert not copy.nodes
    original.stop()
    for _ in range(20):
        time.sleep(0.5)
        assert not copy.nodes
        assert not copy.is_serving
    copy.kill()
    original.start()
    shop.check()


@pytest.mark.release
@simulated
def test_an_original_that_returns_after_its_copy_has_taken_over_stops() -> None:
    shop = Shop()
    fleet, original = shop.fleet, shop.fleet.hosts[0]
    copy = copy_of(original, "10.0.1.1")
    power_off(original)
    fleet.hosts[0] = copy
    fleet.readdress(copy, copy.computer.address)
    copy.start()
    fleet.settle()
    shop.commit()

    checks.expected[original.computer] = (HostIsCopy,)
    original.computer.power_on()
    original.start()
    until(lambda: (original.directory / COPY_FILE_NAME).exists(), 10.0)
    assert not original.nodes
    original.kill()
    fleet.settle()
    shop.commit()
    assert fleet.state.hosts[copy.name].address == "10.0.1.1"
    for client in shop.clients:
        verify(client.ledger, client.url, list(client.ledger.acknowledged))


@pytest.mark.slow
@simulated
def test_a_name_gets_another_address_under_open_connections_while_lookups_are_slow() -> None:
    shop = Shop(has_host_names=True)
    east, ohio, west = shop.fleet.hosts
    network.lookup_seconds = 8.0  # It is longer than any attempt to connect.
    shop.fleet.readdress(west, "10.0.1.3")
    time.sleep(20.0)
    power_off(ohio)
    shop.commit([each for each in shop.clients if each.region == EAST])
    assert east.service is not None
    assert east.service.status is None


@pytest.mark.release
@simulated
def test_hosts_and_waking_nodes_need_no_dns_once_it_has_answered() -> None:
    shop = Shop(has_host_names=True)
    for host in shop.fleet.hosts:
        del network.names[host.settings.fleet_host]
    network.lookup_seconds = 30.0
    for node in shop.fleet.running_nodes():
        node.kill()
    shop.commit()
