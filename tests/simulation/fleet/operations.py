"""What an operator and a tenant do while faults strike. Each function checks its own result."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from itertools import count

import psycopg

from deploy.control.fleet.commands import ROTATE, ROTATION_STAGE
from journal.errors import BorealError
from tests.simulation.fleet import faults
from tests.simulation.fleet.clients import Client, Ledger, query, verify
from tests.simulation.fleet.fleet import Fleet, Host, NoAnswer, retried, until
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
        until(lambda: not host.nodes, 120.0, f"a removed member still runs on {host}")
        host.stop()
        host.destroy()


def lose_host(fleet: Fleet, host: Host) -> None:
    """Lose a host with its disk, add another, and do what the guide says."""
    with _planned("lost host", host):
        host.destroy()
        _add_successor(fleet, host)
        if kernel.chance.random() < 0.5 or len(fleet.hosts) <= 3:  # Otherwise `host_lost_seconds` runs out.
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
    trace.count("operation: rotation")
    if fleet.state.rotation is None:
        retried(lambda: fleet.state.rotation or fleet.any_host().ask(ROTATE, False), OPERATION_SECONDS_MAX)
        until(lambda: retried(lambda: fleet.any_host().ask(ROTATION_STAGE, True))[0] == "overlap", 400.0)


def branch(fleet: Fleet, ledger: Ledger) -> None:
    """Branch a cluster, check the branch's rows through any host as soon as one reports it, and delete it."""
    name, wanted, began_at = f"branch{next(_numbers)}", list(ledger.acknowledged), kernel.now
    trace.count("operation: branch")
    fleet.create(name, source=ledger.name)
    url = fleet.url(name, next(iter(fleet.offices)))

    deadline = kernel.now + OPERATION_SECONDS_MAX
    while (described := fleet.call("GetNamedCluster", name=name))["status"] == "CREATING":
        assert kernel.now < deadline, f"{name} is still being created"
        time.sleep(0.05)
    if described["status"] == "ACTIVE":
        _verify_eventually(ledger, url, wanted)
    elif not any(each.victims for each in faults.recent(kernel.now - began_at)):
        trace.problem(f"{name} has failed without a fault: {described['statusReason']}")

    def delete() -> None:
        if any(each["name"] == name for each in fleet.call("ListNamedClusters")["clusters"]):
            fleet.any_host().call("DeleteNamedCluster", name=name, force=True)

    retried(delete, OPERATION_SECONDS_MAX)


def _verify_eventually(ledger: Ledger, url: str, wanted: list[int]) -> None:
    deadline = kernel.now + OPERATION_SECONDS_MAX
    while True:
        try:
            return verify(ledger, url, wanted)
        except (psycopg.OperationalError, NoAnswer) as error:
            assert kernel.now < deadline, f"a branch takes no client: {error}"
            if "status is CREATING" in str(error) and not any(each.victims for each in faults.recent(10.0)):
                trace.problem(f"a host refuses a branch that another has reported ACTIVE: {error}")
            time.sleep(0.5)


def rest(clients: list[Client], seconds: float) -> None:
    """Let the clients be idle, with or without their connections, so that their cluster sleeps and wakes."""
    trace.count("operation: rest")
    for client in clients:
        client.is_paused, client.keeps_connection = True, kernel.chance.random() < 0.5
    time.sleep(seconds)
    for client in clients:
        client.is_paused = False


def load_in_bulk(fleet: Fleet, ledger: Ledger, byte_count: int) -> None:
    """Replace the rows of a table in one large transaction. A fault may make that fail."""
    trace.count("operation: bulk load")
    region = kernel.chance.choice(list(fleet.offices)[:2])
    statement = f"""
        CREATE TABLE IF NOT EXISTS bulk (id bigint PRIMARY KEY, body text); DELETE FROM bulk;
        INSERT INTO bulk SELECT n, repeat(md5(n::text), 32) FROM generate_series(1, {byte_count // 1024}) n
    """
    try:
        query(fleet.offices[region], fleet.url(ledger.name, region), statement)
    except (psycopg.OperationalError, NoAnswer) as error:
        trace(f"the bulk load has failed: {error}")


def rush(fleet: Fleet, clients: list[Client], seconds: float) -> None:
    """Keep a cluster's nodes in one region busy, so that it gets storage nodes and gateways, and later loses them."""
    trace.count("operation: rush")
    ledger, region = clients[0].ledger, clients[0].region
    crowd = [Client(ledger, region, clients[0].url, pause_seconds=0.3) for _ in range(4)]
    clients += crowd

    # Enough real statements would cost too much CPU time, so the nodes only report that they are busy.
    deadline = kernel.now + seconds
    while kernel.now < deadline:
        time.sleep(0.5)
        for node in fleet.running_nodes():
            node.cpu_seconds += 0.45 * (node.computer.region == region)
    for client in crowd:
        client.stop(OPERATION_SECONDS_MAX)
        clients.remove(client)
