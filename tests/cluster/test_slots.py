"""Replication slots belong to the database, not to a node.

Goal: a consumer that reconnects to another node, because its node failed or for any other reason, resumes from its slot
immediately and misses no change.

Method: a voting member and a non-voting replica run as real processes. Replication connections use libpq directly.
"""

from __future__ import annotations

import re

import pytest
from psycopg import pq

from deploy.server.admin.api import MemberOrder, send_admin_request
from loadtest.target import free_port
from tests.server import Server

pytestmark = [pytest.mark.xdist_group("gateways"), pytest.mark.timeout(120)]

START = b"START_REPLICATION SLOT s LOGICAL 0/0 (proto_version '1', publication_names 'p')"


def following(node: Server) -> pq.abc.PGconn:
    connection = pq.PGconn.connect(f"{node.dsn} replication=database".encode())
    result = connection.exec_(START)
    assert result.status == pq.ExecStatus.COPY_BOTH, result.get_error_message()
    return connection


def read(connection: pq.abc.PGconn, first: int, last: int) -> None:
    """Read and confirm the changes up to the value `last`, and assert that none from `first` on is missing.

    Changes that were confirmed within the last second may be delivered again.
    """
    found: list[int] = []
    while True:
        message = connection.get_copy_data(0)[1].tobytes()
        found += [int(value) for value in re.findall(rb"<(\d+)>", message)]
        if message[25:26] == b"C" and found[-1] == last:
            break
    assert found == list(range(found[0], last + 1))
    assert found[0] <= first
    connection.put_copy_data(b"r" + message[1:9] * 3 + bytes(8) + b"\1")
    connection.flush()
    while connection.get_copy_data(0)[1].tobytes()[:1] != b"k":
        pass


@pytest.mark.release
def test_consumer_resumes_on_another_node() -> None:
    peer_ports = free_port(), free_port()
    common = {"members": f"first=127.0.0.1:{peer_ports[0]}", "peer_tls": "off"}
    second_only = {"roles": "storage,frontend", "peer_host": "127.0.0.1", "peer_port": str(peer_ports[1])}
    with Server(node_id="1", node_name="first", **common) as first, first.connect() as client:
        send_admin_request(first.data, MemberOrder("add", "second", "127.0.0.1", peer_ports[1]))
        with Server(node_id="2", node_name="second", **common, **second_only) as second:
            client.execute("CREATE TABLE t (v text)")
            client.execute("CREATE PUBLICATION p FOR TABLE t")
            client.execute("SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
            for number in range(40):
                client.execute(f"INSERT INTO t VALUES ('<{number}>')")
            consumer = following(first)
            read(consumer, 0, 9)
            consumer.finish()
            consumer = following(second)
            read(consumer, 10, 19)

            taker = following(first)
            while consumer.get_copy_data(0)[0] > 0:
                pass
            error = consumer.get_result()
            assert error is not None
            assert b"used by another connection" in error.error_message
            consumer.finish()
            read(taker, 20, 29)
            taker.finish()

            consumer = following(second)
            read(consumer, 30, 34)
            second.kill()
            consumer.finish()
            consumer = following(first)
            read(consumer, 35, 39)
            consumer.finish()
        client.execute("SELECT pg_drop_replication_slot('s')")
