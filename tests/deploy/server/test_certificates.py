"""Tests of `boreal auth cert` and the TLS contexts built from its files: which peers are accepted, and under what name.

Method: real TLS handshakes over memory buffers, with certificates from the same CA, from another CA, or none.
"""

from __future__ import annotations

import datetime
import hashlib
import os
import ssl
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from deploy.server import certificates
from deploy.server.certificates import (
    CertificateError,
    make_authority,
    make_node,
    names_in,
    peer_contexts,
    renew_peer_contexts,
)
from frontend.wire.tls import ServerTls, TlsChannel, load_server_tls

ROOT = Path(__file__).parents[3]


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    made = tmp_path_factory.mktemp("certificates")
    for authority in ("ours", "theirs"):
        make_authority(made / authority)
        for name in ("n1", "n2"):
            make_node(name, ["127.0.0.1", "::1", "db.example.com"], made / authority, made / authority)
    return made


def contexts(directory: Path, name: str) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    return peer_contexts(str(directory / "ca.pem"), str(directory / f"{name}.pem"), str(directory / f"{name}.key"))


def handshake(server: ssl.SSLContext, client: ssl.SSLContext, host: str) -> tuple[dict[str, object], dict[str, object]]:
    """Perform a handshake and return (client certificate, server certificate), as the other side sees each.

    Raises:
        ssl.SSLError: The handshake failed.
    """
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    accepting = server.wrap_bio(to_server, to_client, server_side=True)
    dialling = client.wrap_bio(to_client, to_server, server_hostname=host)
    pending = {dialling.do_handshake, accepting.do_handshake}
    for _ in range(10):
        for step in (dialling.do_handshake, accepting.do_handshake):
            if step in pending:
                try:
                    step()
                    pending.discard(step)
                except ssl.SSLWantReadError:
                    pass
    assert not pending
    return accepting.getpeercert() or {}, dialling.getpeercert() or {}


@pytest.mark.parametrize("host", ["127.0.0.1", "::1", "db.example.com", "n1"])
def test_members_authenticate_each_other(directory: Path, host: str) -> None:
    client, server = handshake(contexts(directory / "ours", "n1")[0], contexts(directory / "ours", "n2")[1], host)
    assert ("DNS", "n2") in client["subjectAltName"]  # type: ignore[operator]
    assert ("DNS", "n1") in server["subjectAltName"]  # type: ignore[operator]


def test_untrusted_peers_are_rejected(directory: Path) -> None:
    server, client = contexts(directory / "ours", "n1")
    foreign_server, foreign_client = contexts(directory / "theirs", "n2")
    foreign_client.load_verify_locations(directory / "ours" / "ca.pem")
    anonymous = ssl.create_default_context(cafile=str(directory / "ours" / "ca.pem"))
    for untrusted in (foreign_client, anonymous):
        with pytest.raises(ssl.SSLError, match=r"(?i)certificate"):
            handshake(server, untrusted, "127.0.0.1")
    with pytest.raises(ssl.SSLError, match="CERTIFICATE_VERIFY_FAILED"):
        handshake(foreign_server, client, "127.0.0.1")
    with pytest.raises(ssl.SSLError, match="CERTIFICATE_VERIFY_FAILED"):
        handshake(server, contexts(directory / "ours", "n2")[1], "10.0.0.1")
    old = ssl.create_default_context(cafile=str(directory / "ours" / "ca.pem"))
    old.load_cert_chain(directory / "ours" / "n2.pem", directory / "ours" / "n2.key")
    old.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(ssl.SSLError):
        handshake(server, old, "127.0.0.1")


def test_contexts_take_new_files(directory: Path) -> None:
    renewed = contexts(directory / "theirs", "n2")
    files = [str(directory / "ours" / name) for name in ("ca.pem", "n1.pem", "n1.key")]
    with pytest.raises(CertificateError):
        renew_peer_contexts(renewed, *files[:2], str(directory / "ours" / "n2.key"))
    with pytest.raises(ssl.SSLError):
        handshake(renewed[0], contexts(directory / "ours", "n2")[1], "127.0.0.1")
    renew_peer_contexts(renewed, *files)
    client, server = handshake(renewed[0], contexts(directory / "ours", "n2")[1], "127.0.0.1")
    assert ("DNS", "n2") in client["subjectAltName"]  # type: ignore[operator]
    assert ("DNS", "n1") in server["subjectAltName"]  # type: ignore[operator]


def test_private_keys_are_readable_only_by_their_owner(directory: Path) -> None:
    for key in (directory / "ours").glob("*.key"):
        assert key.stat().st_mode & 0o777 == 0o600
    assert len(list((directory / "ours").glob("*.key"))) == 3


def test_names(directory: Path) -> None:
    assert names_in(str(directory / "ours" / "n1.pem")) == ["n1", "127.0.0.1", "::1", "db.example.com"]


def test_nothing_is_replaced(directory: Path) -> None:
    before = (directory / "ours" / "ca.key").read_bytes()
    with pytest.raises(CertificateError, match=r"ca\.pem already exists"):
        make_authority(directory / "ours")
    with pytest.raises(CertificateError, match=r"n1\.pem already exists"):
        make_node("n1", ["127.0.0.1"], directory / "ours", directory / "ours")
    assert (directory / "ours" / "ca.key").read_bytes() == before


def test_missing_or_mismatched_files_are_rejected(directory: Path, tmp_path: Path) -> None:
    ours = directory / "ours"
    with pytest.raises(CertificateError, match="no certificate authority"):
        make_node("n3", ["127.0.0.1"], tmp_path, tmp_path)
    with pytest.raises(CertificateError, match="peer_ca_file"):
        peer_contexts(str(tmp_path / "none"), str(ours / "n1.pem"), str(ours / "n1.key"))
    with pytest.raises(CertificateError, match=r"peer_certificate_file.*n1\.pem.*n2\.key"):
        peer_contexts(str(ours / "ca.pem"), str(ours / "n1.pem"), str(ours / "n2.key"))
    with pytest.raises(CertificateError, match="peer_certificate_file"):
        names_in(str(ours / "n1.key"))


def test_the_commands(tmp_path: Path) -> None:
    def boreal(*arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-m", "deploy.cli", "auth", "cert", *arguments],
            capture_output=True,
            text=True,
            check=False,
            cwd=ROOT,
            timeout=60,
        )

    authority, out = str(tmp_path / "authority"), str(tmp_path / "node")
    assert boreal("ca", "--out", authority).returncode == 0
    done = boreal("node", "n1", "--host", "127.0.0.1", "--ca", authority, "--out", out)
    assert done.returncode == 0
    assert sorted(os.listdir(out)) == ["ca.pem", "n1.key", "n1.pem"]
    again = boreal("node", "n1", "--host", "127.0.0.1", "--ca", authority, "--out", out)
    assert again.returncode == 1
    assert "already exists" in again.stderr
    assert "Traceback" not in again.stderr


def test_the_local_ca_cannot_vouch_for_other_hosts(tmp_path: Path) -> None:
    files = certificates.ensure_local_tls(tmp_path / "local", ["*.dsql.test"])
    _shake_hands(load_server_tls(files.certificate_file, files.key_file), files.bundle_file, "abc.dsql.test")
    certificates.make_node("bank.test", ["10.0.0.1"], tmp_path / "local", tmp_path)
    for host in ("bank.test", "10.0.0.1"):
        with pytest.raises(ssl.SSLCertVerificationError, match="permitted subtree violation"):
            _shake_hands(load_server_tls(tmp_path / "bank.test.pem", tmp_path / "bank.test.key"), files.ca_file, host)


def test_local_certificates_are_renewed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def ensure(host: str = "a.test") -> tuple[bytes, bytes]:
        files = certificates.ensure_local_tls(tmp_path, [host])
        _shake_hands(load_server_tls(files.certificate_file, files.key_file), files.ca_file, host)
        return files.ca_file.read_bytes(), files.certificate_file.read_bytes()

    with monkeypatch.context() as patch:
        patch.setattr(certificates, "NODE_DAYS", certificates.RENEWAL_DAYS - 1)
        authority, expiring = ensure()
    renewed = ensure()
    assert renewed[0] == authority
    assert renewed[1] != expiring
    assert ensure() == renewed
    with monkeypatch.context() as patch:
        patch.setattr(certificates, "AUTHORITY_DAYS", certificates.RENEWAL_DAYS - 1)
        expiring, _ = ensure("b.test")
    assert ensure("b.test")[0] != expiring


@pytest.mark.parametrize("shared", [None, ([b"secret"], "test")])
def test_a_start_with_a_wrong_clock_does_no_lasting_harm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, shared: tuple[list[bytes], str] | None
) -> None:
    files = certificates.ensure_local_tls(tmp_path, ["a.test"], shared)
    (of_client := tmp_path / "client.pem").write_bytes(files.ca_file.read_bytes())
    for days in (900, 5000, -900, -5000):
        with monkeypatch.context() as patch:
            now = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days)
            patch.setattr(certificates, "datetime", clock := Mock(timedelta=datetime.timedelta))
            clock.datetime.now.return_value = now
            certificates.ensure_local_tls(tmp_path, ["a.test"], shared)
        certificates.ensure_local_tls(tmp_path, ["a.test"], shared)
        for trusted in (of_client, files.ca_file):
            _shake_hands(load_server_tls(files.certificate_file, files.key_file), trusted, "a.test")


def _shake_hands(tls: ServerTls, trusted: Path, host: str) -> bytes:
    """Return the server's certificate in DER. Raise ssl.SSLError if a client does not accept the server as `host`."""
    server, incoming, outgoing = TlsChannel(tls.context), ssl.MemoryBIO(), ssl.MemoryBIO()
    client = ssl.create_default_context(cafile=trusted).wrap_bio(incoming, outgoing, server_hostname=host)
    with pytest.raises(ssl.SSLWantReadError):
        client.do_handshake()
    server.receive(outgoing.read())
    incoming.write(server.outgoing())
    client.do_handshake()
    return client.getpeercert(binary_form=True) or b""


@pytest.mark.parametrize("when", ["before the key", "after the key"])
def test_a_renewal_during_loading_does_not_mix_two_certificates(
    when: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """OpenSSL opens the file once for the certificate and once for the key, and the channel binding opens it again."""
    file, old, load = tmp_path / "server.key", tmp_path / "old", ssl.SSLContext.load_cert_chain

    def load_during_renewal(context: ssl.SSLContext, certificate: Path, key: Path) -> None:
        monkeypatch.undo()
        old.write_bytes(file.read_bytes())
        file.unlink()
        certificates.ensure_local_tls(tmp_path, ["a.test"])
        load(context, old, key if when == "before the key" else old)

    certificates.ensure_local_tls(tmp_path, ["a.test"])
    monkeypatch.setattr(ssl.SSLContext, "load_cert_chain", load_during_renewal)
    tls = load_server_tls(file, file)
    served = _shake_hands(tls, tmp_path / "ca.pem", "a.test")
    assert served == certificates.load_pair(file)[0].public_bytes(Encoding.DER)
    assert tls.end_point == hashlib.sha256(served).digest()

    monkeypatch.setattr(ssl.SSLContext, "load_cert_chain", load_during_renewal)
    assert _shake_hands(ServerTls(peer_contexts(*[str(file)] * 3)[0], None), tmp_path / "ca.pem", "a.test") == (
        certificates.load_pair(file)[0].public_bytes(Encoding.DER)
    )
