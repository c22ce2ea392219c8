"""A client certificate stops working when it expires, although TLS verifies it only in a full handshake."""

from __future__ import annotations

import ssl
from contextlib import suppress
from pathlib import Path

import pytest

from deploy.server.certificates import make_authority, make_client, make_node, peer_contexts
from frontend.errors import SqlError
from frontend.wire.auth.hba import Caller
from frontend.wire.tls import TlsChannel, load_server_tls
from tests.frontend.wire.serving import admission


def test_each_login_checks_the_expiry(tmp_path: Path) -> None:
    make_authority(tmp_path)
    make_client("ann", tmp_path, tmp_path, days=0)
    certificate = ssl.PEM_cert_to_DER_cert((tmp_path / "ann.pem").read_text())
    rules = admission("hostssl all all all cert")
    with pytest.raises(SqlError, match="requires a valid client certificate"):
        rules.require_certificate(rules.rule_for(Caller("ann", "postgres", "127.0.0.1", True)), certificate, "ann")


def test_no_session_ticket_is_issued(tmp_path: Path) -> None:
    make_authority(tmp_path)
    make_node("n1", ["localhost"], tmp_path, tmp_path)
    authority, certificate, key = (str(tmp_path / name) for name in ("ca.pem", "n1.pem", "n1.key"))
    peer_server, client_context = peer_contexts(authority, certificate, key)
    for context in (peer_server, load_server_tls(certificate, key, authority).context):
        server, incoming, outgoing = TlsChannel(context), ssl.MemoryBIO(), ssl.MemoryBIO()
        client = client_context.wrap_bio(incoming, outgoing, server_hostname="localhost")
        for _ in range(4):
            with suppress(ssl.SSLWantReadError):
                client.read()
            server.receive(outgoing.read())
            incoming.write(server.outgoing())
        assert server.established
        assert client.session is None or not client.session.has_ticket
