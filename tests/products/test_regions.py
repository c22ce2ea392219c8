"""An event store and a sync engine lose nothing when the region that they are connected to fails.

Each program reaches the leader's region through a load balancer, and also writes in the other region
(OTHER_REGION_URL). After a schema change, it kills the leader (REGION_PID) while its writers are busy.
"""

from __future__ import annotations

import select
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Thread

import pytest

from tests.cluster.test_three_regions import full_nodes, lead
from tests.products.products import PRODUCTS, missing_program, run_program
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


@pytest.mark.release
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("name", ["emmett", "zero"])
def test_nothing_is_missing_after_the_loss_of_a_region(name: str, tmp_path: Path) -> None:
    [product] = [each for each in PRODUCTS if each.name == name]
    if missing := missing_program(product):
        pytest.skip(f"{name} needs {missing}")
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
