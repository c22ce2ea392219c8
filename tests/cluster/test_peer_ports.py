"""The peer ports of members, gateways and storage nodes give nothing to a client without a member's certificate.

Method: a local cluster with mutual TLS. Each port gets a valid hello, malformed frames and a replayed connection from
each kind of outsider. A member's own certificate shows that the same hello would otherwise be answered.
"""

from __future__ import annotations

import contextlib
import random
import socket
import ssl
from pathlib import Path

import psycopg
import pytest

from deploy.server.certificates import make_authority, make_client, make_node
from journal.channel import encode
from journal.raft.transport import CHANNEL, PROTOCOL_VERSION, Hello, _encode
from tests.local_cluster import HOST, LocalCluster


def frame(body: bytes) -> bytes:
    return len(body).to_bytes(4) + body


def exchange(port: int, data: bytes, identity: Path | None) -> tuple[bytes, bytes]:
    """Send `data`, over TLS if `identity` names a certificate. Return the first reply, and all bytes that were sent."""
    sent = b""
    with socket.create_connection((HOST, port), 60) as connection, contextlib.suppress(ConnectionError, ssl.SSLError):
        if identity is None:
            connection.sendall(data)
            return connection.makefile("rb").read(), data
        context, incoming, outgoing = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.MemoryBIO(), ssl.MemoryBIO()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        if identity.name:
            context.load_cert_chain(f"{identity}.pem", f"{identity}.key")
        tls = context.wrap_bio(incoming, outgoing)
        while True:
            with contextlib.suppress(ssl.SSLWantReadError):
                data = data[tls.write(data) :] if data else data
                return tls.read(), sent
            sent += (pending := outgoing.read())
            connection.sendall(pending)
            if not incoming.write(connection.recv(1 << 16)):
                break
    return b"", sent


@pytest.mark.release
@pytest.mark.timeout(600)
def test_outsiders_get_nothing_and_stop_no_node(tmp_path: Path) -> None:
    cluster = LocalCluster.make(tmp_path / "cluster", regions=1, witness=False, gateways=1, storage_nodes=1)
    own, foreign, clients = cluster.directory / "certificates", tmp_path / "foreign", tmp_path / "clients"
    make_authority(foreign)
    make_node("g1", [HOST], foreign, foreign)
    make_client("g1", own, clients)
    make_node("g9", [HOST], own, own)
    request = frame(encode([("status", 1, 0)]))
    hellos = [frame(_encode(Hello(PROTOCOL_VERSION, "local", "g1", purpose))) for purpose in ("raft", "feed")]
    garbage = [b"\xff" * 4 + bytes(1 << 20), frame(b"\x91" * 4000), frame(random.Random(1).randbytes(999)), frame(b"")]
    names = [node.name for node in cluster.nodes]
    try:
        for name in names:
            cluster.start(name)
        cluster.wait_until_ready(names)
        for port in [node.peer_port for node in cluster.nodes]:
            hello, impostor = [frame(_encode(Hello(PROTOCOL_VERSION, "local", name, CHANNEL))) for name in ("g9", "g1")]
            welcome, recorded = exchange(port, hello + request, own / "g9")
            assert b"region-1" in welcome
            assert b"certificate" not in welcome
            assert b"region-1" not in exchange(port, recorded, None)[0]
            assert b"certificate of g1" in exchange(port, impostor + request, clients / "g1")[0]
            for outsider in (None, Path(), foreign / "g1", clients / "g1"):
                for data in (*hellos, *garbage, *[impostor] * (outsider != clients / "g1")):
                    reply = exchange(port, data + request, outsider)[0]
                    is_alert = outsider is None and len(reply) == 7
                    assert not reply or is_alert or b"unknown connection purpose" in reply, reply
        with psycopg.connect(cluster.node("g1").dsn) as connection:
            assert connection.execute("CREATE TABLE t AS SELECT 1").rowcount == 1
        assert cluster.ended() == {}
        assert not [name for name in names if "Traceback" in cluster.log(name).read_text()]
    finally:
        cluster.stop()
