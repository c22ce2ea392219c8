"""Several SQL nodes can share one port on a host, as docs/guides/deploy.md describes.

Method: run a voting member and a non-voting replica as real processes. The kernel chooses which one accepts each
psycopg connection. Every connection must see the rows inserted through all connections, regardless of the process that
served them.
"""

from __future__ import annotations

import psycopg
import pytest

from deploy.server.admin.api import MemberOrder, send_admin_request
from frontend.wire.cancellation import NODE_SHIFT
from loadtest.target import free_port
from tests.server import Server

CLIENTS = 24

pytestmark = [pytest.mark.xdist_group("gateways"), pytest.mark.timeout(120)]


def node_of(client: psycopg.Connection[tuple[object, ...]]) -> int:
    return client.info.backend_pid >> NODE_SHIFT


def test_two_processes_serve_one_port() -> None:
    peer_ports = free_port(), free_port()
    common = {"members": f"first=127.0.0.1:{peer_ports[0]}", "peer_tls": "off", "pg_port_shared": "true"}
    second_only = {"roles": "storage,frontend", "peer_host": "127.0.0.1", "peer_port": str(peer_ports[1])}
    with Server(node_id="1", node_name="first", **common) as first:
        send_admin_request(first.data, MemberOrder("add", "second", "127.0.0.1", peer_ports[1]))
        second = Server(node_id="2", node_name="second", **common, **second_only)
        second.port = first.port
        with second:
            clients = [first.connect() for _ in range(CLIENTS)]
            assert {node_of(client) for client in clients} == {1, 2}
            clients[0].execute("CREATE TABLE t (number int)")
            for number, client in enumerate(clients):
                client.execute("INSERT INTO t VALUES (%s)", (number,))
                assert client.execute("SELECT count(*) FROM t").fetchone() == (number + 1,)
            for client in clients:
                client.close()
        for _ in range(CLIENTS):
            with first.connect() as client:
                assert node_of(client) == 1
                assert client.execute("SELECT count(*) FROM t").fetchone() == (CLIENTS,)
