"""Tests of the administrator's first login on a node that requires passwords, and of live certificate renewal.

Method: run real processes, with psycopg as the client.
"""

from __future__ import annotations

import os
import pwd
import signal
import socket
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg
import pytest

from deploy.server.certificates import make_authority, make_node
from frontend.wire.auth.admission import AuthConfig, Authenticator, NoRoles
from frontend.wire.auth.hba import NameMapping, parse_mappings
from journal.system import user_of
from tests.server import Server

ENCRYPTION = "SELECT ssl, version FROM pg_stat_ssl WHERE pid = pg_backend_pid()"


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("certificates")
    for name in ("old", "new"):
        make_authority(directory / name)
        make_node("n1", ["127.0.0.1"], directory / name, directory / name)
    return directory


@pytest.fixture(scope="module")
def server(certificates: Path) -> Iterator[Server]:
    for kind in ("pem", "key"):
        (certificates / f"server.{kind}").write_bytes((certificates / "old" / f"n1.{kind}").read_bytes())
    files = {
        f"tls_{name}_file": str(certificates / f"server.{kind}")
        for name, kind in (("certificate", "pem"), ("key", "key"))
    }
    with Server(authentication="scram", **files) as running:
        yield running


def test_node_owner_logs_in_by_unix_socket_and_sets_a_password(server: Server) -> None:
    local = f"host={server.data} port={server.port} user=postgres dbname=postgres"
    with pytest.raises(psycopg.OperationalError, match="no password supplied"):
        psycopg.connect(server.dsn)
    with psycopg.connect(local, autocommit=True) as connection:
        connection.execute("ALTER ROLE postgres PASSWORD 'first'")
        assert connection.execute(ENCRYPTION).fetchone() == (False, None)
    with psycopg.connect(server.dsn, password="first") as connection:
        assert connection.execute("SELECT current_user").fetchone() == ("postgres",)
        assert connection.execute(ENCRYPTION).fetchone() == (True, "TLSv1.3")
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(server.dsn, password="second")


@pytest.mark.release
def test_node_without_a_certificate_generates_one() -> None:
    """A node that other machines can reach uses TLS from its first start, and keeps its certificate."""
    with Server(pg_host="0.0.0.0") as node:
        for _ in range(2):
            with psycopg.connect(f"{node.dsn} sslmode=require channel_binding=prefer") as connection:
                assert connection.execute(ENCRYPTION).fetchone() == (True, "TLSv1.3")
            made = (node.data / "own.pem").read_bytes()
            assert (node.data / "own.key").stat().st_mode & 0o777 == 0o600
            node.stop()
            node.start()
        assert (node.data / "own.pem").read_bytes() == made


def eventually(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


class Superuser(NoRoles):
    """A role lookup in which every role is a superuser."""

    def is_superuser(self, role: str) -> bool:
        return True


def test_peer_authentication_maps_os_users_to_roles() -> None:
    other_user = next(user for user in pwd.getpwall() if user.pw_uid not in (0, os.geteuid()))
    nameless = max(user.pw_uid for user in pwd.getpwall() if user.pw_uid < 2**31 - 1) + 1

    def comes_in(user_id: int, role: str, rule: str = "local all all peer", *, is_superuser: bool = False) -> bool:
        mappings = [
            each for each in parse_mappings(f"m {other_user.pw_name} postgres") if isinstance(each, NameMapping)
        ]
        access = AuthConfig.of(rule)._replace(mappings=mappings)
        admission = Authenticator(access, Superuser() if is_superuser else NoRoles())
        return admission.is_peer(access.rules[0], user_id, role)

    assert comes_in(0, "postgres", is_superuser=True)
    assert comes_in(os.geteuid(), "postgres", is_superuser=True)
    assert not comes_in(other_user.pw_uid, other_user.pw_name, is_superuser=True)
    assert comes_in(other_user.pw_uid, other_user.pw_name)
    assert not comes_in(other_user.pw_uid, "postgres")
    assert not comes_in(nameless, "postgres")
    mapped = "local all all peer map=m"
    assert comes_in(other_user.pw_uid, "postgres", mapped, is_superuser=True)
    assert not comes_in(other_user.pw_uid, other_user.pw_name, mapped)


def test_peer_user_id_comes_from_the_kernel() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        assert user_of(ours) == os.geteuid()


def test_sighup_reloads_certificates(server: Server, certificates: Path) -> None:
    def trusts(authority: str) -> bool:
        options = f"sslmode=verify-full sslrootcert={certificates / authority / 'ca.pem'} password=wrong"
        with pytest.raises(psycopg.OperationalError) as error:
            psycopg.connect(f"{server.dsn} {options}")
        return "password authentication failed" in str(error.value)

    assert trusts("old")
    assert server.process is not None
    (certificates / "server.key").write_bytes((certificates / "new" / "n1.key").read_bytes())
    server.process.send_signal(signal.SIGHUP)
    eventually(lambda: "could not reload certificates and access rules" in server.log.read_text())
    assert trusts("old")
    (certificates / "server.pem").write_bytes((certificates / "new" / "n1.pem").read_bytes())
    server.process.send_signal(signal.SIGHUP)
    eventually(lambda: trusts("new"))
    assert not trusts("old")


@pytest.mark.parametrize(("key", "value"), [("cache_bytes", str(1 << 40)), ("pg_socket_directory", "/nonexistent")])
def test_a_setting_that_does_not_fit_this_host_is_named(key: str, value: str, tmp_path: Path) -> None:
    with pytest.raises(RuntimeError, match=f"{key} {value}"):
        Server(tmp_path, **{key: value}).start()
