"""Products that work in two regions (DATABASE_URL and OTHER_REGION_URL) give PostgreSQL's results.

An ORM, a job queue and a shop run with an instance in each region of a default fleet, and retry nothing.

An event store and a sync engine lose nothing when their region fails. Each reaches the leader's region through a load
balancer. After a schema change, it kills the leader (REGION_PID) while its writers are busy.
"""

from __future__ import annotations

import select
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Thread
from urllib.parse import quote

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from loadtest.regions.wan import wan_fleet
from tests.cluster.test_three_regions import full_nodes, lead
from tests.products.products import PRODUCTS, Product, missing_program, run_program
from tests.wan import DISTANT_WAN, make_regions

URL = "postgresql://postgres@127.0.0.1:{}/postgres"


@contextmanager
def load_balancer(ports: list[int]) -> Iterator[str]:
    """Yield a URL whose connections are forwarded to the first of these ports that accepts them."""

    class Forwarder(BaseRequestHandler):
        def handle(self) -> None:
            for port in ports:
                with socket.socket() as node:
                    if not node.connect_ex(("127.0.0.1", port)):
                        proxy({node: self.request, self.request: node})
                        return

    with ThreadingTCPServer(("127.0.0.1", 0), Forwarder) as server:
        server.daemon_threads = True
        Thread(target=server.serve_forever).start()
        try:
            yield URL.format(server.server_address[1])
        finally:
            server.shutdown()


def proxy(peers: dict[socket.socket, socket.socket]) -> None:
    """Copy the bytes of each socket to its peer, until one of them closes."""
    with suppress(ConnectionError):
        for each in peers:
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while True:
            for source in select.select(list(peers), [], [])[0]:
                if not (data := source.recv(1 << 16)):
                    return
                peers[source].sendall(data)


def runnable(name: str) -> Product:
    """Return the product with this name, or skip the test if this machine cannot run it."""
    [product] = [each for each in PRODUCTS if each.name == name]
    if missing := missing_program(product):
        pytest.skip(f"{name} needs {missing}")
    return product


def loopback_url(address: str, password: str) -> str:
    """Return a URL of node-postgres for a fleet's connection string, whose host name is not in the DNS."""
    login = conninfo_to_dict(address)
    options = quote(f"-c amzn-cluster-id={str(login['host']).partition('.')[0]}")
    return f"postgresql://admin:{password}@127.0.0.1:{login['port']}/postgres?sslmode=no-verify&options={options}"


@pytest.mark.release
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("name", ["typeorm", "bullmq", "vendure"])
def test_an_instance_in_each_region(name: str) -> None:
    product = runnable(name)
    with wan_fleet() as fleet:
        addresses = fleet.create_endpoints()
        with psycopg.connect(addresses[0], autocommit=True) as connection:
            connection.execute("ALTER ROLE admin PASSWORD 'secret'")
        first, second = (loopback_url(each, "secret") for each in addresses)
        outcome = run_program(product, {"DATABASE_URL": first, "OTHER_REGION_URL": second})
    assert outcome.right, outcome.output


@pytest.mark.release
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("name", ["emmett", "zero"])
def test_nothing_is_missing_after_the_loss_of_a_region(name: str, tmp_path: Path) -> None:
    product = runnable(name)
    cluster = make_regions(tmp_path, DISTANT_WAN)
    try:
        for node in cluster.nodes:
            cluster.start(node.name)
        cluster.wait_until_ready([node.name for node in cluster.nodes])
        leader = lead(cluster)
        [other] = [cluster.node(each).pg_port for each in full_nodes(cluster) if each != leader]
        with load_balancer([cluster.node(leader).pg_port, other]) as url:
            variables = {"DATABASE_URL": url, "OTHER_REGION_URL": URL.format(other)}
            outcome = run_program(product, {**variables, "REGION_PID": str(cluster.process(leader))})
        assert outcome.right, outcome.output
        assert set(cluster.ended()) == {leader}
    finally:
        cluster.stop()
