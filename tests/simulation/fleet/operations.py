"""What an operator and a tenant do while faults strike. Each function checks its own result."""

from __future__ import annotations

import contextlib
import signal
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import count
from unittest.mock import patch

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from deploy.control.fleet.commands import CONFIRM, ROTATE, ROTATION_STAGE
from deploy.control.fleet.origins import doubted
from deploy.control.fleet.proxy import CONNECT_SECONDS_MAX
from deploy.server import certificates
from journal.errors import BorealError
from tests.simulation.fleet import faults
from tests.simulation.fleet.clients import Client, Ledger, query, verify
from tests.simulation.fleet.fleet import Fleet, Host, NoAnswer, retried, until
from tests.simulation.fleet.operator_checks import answered
from tests.simulation.fleet.system.kernel import kernel
from tests.simulation.fleet.trace import trace

OPERATION_SECONDS_MAX = 400.0
"""A limit that is reached only if an operation does not finish after all faults have ended."""

_numbers = count(1)


def _planned(kind: str, host: Host) -> faults.Block:
    return faults.recorded(kind, [host.computer], [host.computer], str(host))


def drain_briefly(fleet: Fleet, host: Host, seconds: float) -> None:
    """Start a drain, and cancel it at whatever step it has reached."""
    with faults.recorded("drain", [], [host.computer], str(host)):
        with contextlib.suppress(BorealError):  # There may be no other host for its members.
            fleet.drain(host)
        time.sleep(seconds)
        retried(lambda: host.name in fleet.state.hosts and fleet.drain(host, is_draining=False), OPERATION_SECONDS_MAX)


def _add_successor(fleet: Fleet, host: Host) -> None:
    new = fleet.add_host(host.region)
    with faults.recorded("new host", [], [new.computer], str(new)):
        until(lambda: new.is_serving and new.name in fleet.state.hosts, OPERATION_SECONDS_MAX, f"{new} does not serve")


def _wait_until_empty(fleet: Fleet, host: Host) -> None:
    until(lambda: not fleet.state.node_counts[host.name], OPERATION_SECONDS_MAX, f"{host} still has nodes")


@contextlib.contextmanager
def _alone_with(host: Host, busy: set[Host]) -> Iterator[None]:
    """Wait until no fault holds a host, because the end of a fault may start its service."""
    until(lambda: host not in busy, OPERATION_SECONDS_MAX)
    busy.add(host)
    yield
    busy.remove(host)


def replace_host(fleet: Fleet, host: Host, busy: set[Host]) -> None:
    """Add a host, drain an old one, and take that out of service."""
    _add_successor(fleet, host)
    with faults.recorded("drain", [], [host.computer], str(host)):
        retried(lambda: fleet.drain(host), OPERATION_SECONDS_MAX)
        _wait_until_empty(fleet, host)
    with _alone_with(host, busy), _planned("retirement", host):
        until(lambda: all(each.is_forwarder for each in host.nodes), 120.0, f"a removed member still runs on {host}")
        host.stop()
        host.destroy()


def lose_host(fleet: Fleet, host: Host) -> None:
    """Lose a host with its disk, add another, and do what the guide says."""
    with _planned("lost host", host):
        host.destroy()
        _add_successor(fleet, host)
        can_wait = len(fleet.hosts) > 3 and host.settings.host_lost_seconds < OPERATION_SECONDS_MAX
        if kernel.chance.random() < 0.5 or not can_wait:  # Otherwise `host_lost_seconds` runs out.
            retried(lambda: host.name in fleet.state.hosts and fleet.drain(host), OPERATION_SECONDS_MAX)
        _wait_until_empty(fleet, host)


def upgrade(fleet: Fleet, busy: set[Host]) -> None:
    """Restart each host with a new release when the status is clean, as `boreal fleet deploy` does."""
    fleet.release = f"release-{next(_numbers)}"
    for host in list(fleet.hosts):
        fleet.settle(OPERATION_SECONDS_MAX)
        with _alone_with(host, busy), _planned("upgrade", host):
            host.release = fleet.release
            host.stop()
            host.start()
            until(lambda: host.is_serving, OPERATION_SECONDS_MAX)  # noqa: B023 - it is called immediately


def rotate(fleet: Fleet) -> None:
    """Begin a rotation of the fleet's key. Its end would invalidate the URLs of the clients."""

    def begin() -> None:
        # Hosts that have joined through one that is gone must first be declared the operator's own.
        if names := list(doubted(fleet.state)):
            fleet.any_host().ask(CONFIRM, names)
        fleet.any_host().ask(ROTATE, False)

    trace.count("operation: rotation")
    if fleet.state.rotation is None:
        retried(lambda: fleet.state.rotation or begin(), OPERATION_SECONDS_MAX)
        until(lambda: retried(lambda: fleet.any_host().ask(ROTATION_STAGE, True))[0] == "overlap", 400.0)


def renew_certificates(fleet: Fleet, seconds: float) -> None:
    """Keep sending SIGHUP to the services, each of which then renews its certificate and has its nodes load that."""
    trace.count("operation: renewals")
    deadline = kernel.now + seconds
    with patch.object(certificates, "RENEWAL_DAYS", certificates.NODE_DAYS + 1):
        while kernel.now < deadline:
            time.sleep(kernel.chance.expovariate(4.0))
            if fleet.serving and (service := fleet.any_host().service) is not None:
                service.signal(signal.SIGHUP)


def together(works: Iterable[Callable[[], object]]) -> None:
    """Run each work in a thread of its own, and wait for all."""
    threads = [threading.Thread(target=each) for each in works]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def call_in_parallel(fleet: Fleet, name: str, call_count: int) -> None:
    """Tag a cluster in many concurrent calls, as a tool for infrastructure does, and check the accepted tags."""
    trace.count("operation: parallel calls")
    if not fleet.serving:
        return
    host, value, accepted = fleet.any_host(), str(next(_numbers)), {}
    regions = fleet.call("GetNamedCluster", name=name)["regions"]
    if not (arns := [each["arn"] for each in regions if each["region"] == host.region]):
        return  # The witness's region has no endpoint.

    def tag(key: str) -> None:
        if answered(host, partial(host.call, "TagResource", resourceArn=arns[0], tags={key: value})) is not None:
            accepted[key] = value

    together(partial(tag, f"key{number}") for number in range(call_count))
    found = answered(host, partial(host.call, "ListTagsForResource", resourceArn=arns[0]))
    if found is not None and (lost := [key for key in accepted if key not in found["tags"]]):
        trace.problem(f"{name} has lost the tags {lost}")


def branch(fleet: Fleet, ledger: Ledger, source: str, wanted: list[int]) -> None:
    """Branch a cluster, check its rows through every host once one reports it, perhaps branch that, and delete it.

    Args:
        wanted: The orders that the source has.
    """
    name, began_at = f"branch{next(_numbers)}", kernel.now
    trace.count("operation: branch")
    was_ranged = _layout(fleet, source) == "ranged"
    fleet.create(name, source=source)
    printed = {region: fleet.url(name, region) for region in list(fleet.offices)[:2]}
    urls = [(url_through(url, host), host) for region, url in printed.items() for host in fleet.hosts_in(region)]

    deadline = kernel.now + OPERATION_SECONDS_MAX
    while (described := fleet.call("GetNamedCluster", name=name))["status"] == "CREATING":
        assert kernel.now < deadline, f"{name} is still being created"
        time.sleep(0.05)
    if described["status"] == "ACTIVE":
        if was_ranged and _layout(fleet, name) == "full":
            trace.problem(f"the members of {name} have all tables, although those of {source} had no room for them")
        together(partial(_verify_eventually, ledger, url, host, wanted) for url, host in urls)
        if source == ledger.name and kernel.chance.random() < 0.5:
            branch(fleet, ledger, name, wanted)
    elif not any(each.victims for each in faults.recent(kernel.now - began_at)):
        trace.problem(f"{name} has failed without a fault: {described['statusReason']}")

    def delete() -> None:
        if any(each["name"] == name for each in fleet.call("ListNamedClusters")["clusters"]):
            fleet.any_host().call("DeleteNamedCluster", name=name, force=True)

    retried(delete, OPERATION_SECONDS_MAX)


def _layout(fleet: Fleet, name: str) -> str:
    identifier = fleet.call("GetNamedCluster", name=name)["identifier"]
    return fleet.placement(fleet.state.clusters[identifier].placement).layout


def url_through(url: str, host: Host) -> str:
    """Return a printed URL with only the address of one host of its first region."""
    name = str(conninfo_to_dict(url)["host"]).partition(",")[0]
    return make_conninfo(url, host=name, hostaddr=host.computer.address, port=5432)


def _verify_eventually(ledger: Ledger, url: str, host: Host, wanted: list[int]) -> None:
    deadline = kernel.now + OPERATION_SECONDS_MAX
    while host in ledger.fleet.hosts:
        began_at = kernel.now
        try:
            verify(ledger, url, wanted, ledger.fleet.offices[host.region])
            return
        except (psycopg.OperationalError, NoAnswer) as error:
            assert kernel.now < deadline, f"a branch takes no client through {host}: {error}"

            # A host may go by its own copy of the status only after it has tried to get or to store a newer one.
            own_kinds = {each.kind for each in faults.recent(10.0) if host.computer in each.victims}
            has_tried = kernel.now >= began_at + CONNECT_SECONDS_MAX or "full disk" in own_kinds
            if "status is CREATING" in str(error) and not has_tried:
                trace.problem(f"{host} refuses a branch that another host has reported ACTIVE: {error}")
            time.sleep(1.0)


def rest(clients: list[Client], seconds: float) -> None:
    """Let the clients be idle, with or without their connections, so that their cluster sleeps and wakes."""
    trace.count("operation: rest")
    for client in (resting := list(clients)):
        client.is_paused, client.keeps_connection = True, kernel.chance.random() < 0.5
    time.sleep(seconds)
    for client in resting:
        client.is_paused = False


def load_in_bulk(fleet: Fleet, ledger: Ledger, table: str, byte_count: int) -> None:
    """Replace the rows of a table in one large transaction. A fault may make that fail."""
    trace.count("operation: bulk load")
    region = kernel.chance.choice(list(fleet.offices)[:2])
    statement = f"""
        CREATE TABLE IF NOT EXISTS {table} (id bigint PRIMARY KEY, body text); DELETE FROM {table};
        INSERT INTO {table} SELECT n, repeat(md5(n::text), 32) FROM generate_series(1, {byte_count // 1024}) n
    """
    try:
        query(fleet.offices[region], fleet.url(ledger.name, region), statement)
    except (psycopg.OperationalError, NoAnswer) as error:
        trace(f"the bulk load has failed: {error}")


def rush(fleet: Fleet, clients: list[Client], seconds: float) -> list[Client]:
    """Keep a cluster's nodes in one region busy, so that it gets gateways, and later loses them.

    Return the additional clients, which are then idle but keep their connections, like a pool.
    """
    trace.count("operation: rush")
    ledger, region = clients[0].ledger, clients[0].region
    crowd = [Client(ledger, region, clients[0].url, pause_seconds=1.0) for _ in range(3)]

    # Enough real statements would cost too much CPU time, so the nodes only report that they are busy.
    deadline = kernel.now + seconds
    while kernel.now < deadline:
        time.sleep(0.5)
        if kernel.chance.random() < 0.15:  # A later client can go straight to a new gateway.
            crowd.append(Client(ledger, region, clients[0].url, pause_seconds=2.0))
        for node in fleet.running_nodes():
            node.cpu_seconds += 0.45 * (node.computer.region == region)
    for client in crowd:
        client.is_paused = client.keeps_connection = True
    return crowd
