"""Goal: a login waits until this node has caught up with the roles created on other nodes.

Method: a live listener whose catch-up callback is completed by the test. The clients are raw sockets, and psycopg with
a password.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg
import pytest

from frontend.wire.auth import throttling
from frontend.wire.auth.scram import make_verifier
from frontend.wire.codec import messages
from frontend.wire.codec.limits import WireLimits
from tests.frontend.wire.serving import RawClient, Served, admission, error_fields, startup_packet_of

STARTUP = startup_packet_of(messages.PROTOCOL_VERSION, {"user": "postgres", "database": "postgres"})
QUERY = messages.message(b"Q", b"select 1\0")


class Roles:
    """A stub that records the callbacks of waiting logins, and holds the known verifiers."""

    def __init__(self) -> None:
        self.waiting: list[Callable[[], None]] = []
        self.is_current = False
        self.verifiers: dict[str, str] = {}

    def awaits(self, done: Callable[[], None]) -> bool:
        if self.is_current:
            return False
        self.waiting.append(done)
        return True

    def wait_for(self, count: int) -> None:
        deadline = time.monotonic() + 60
        while len(self.waiting) < count:
            assert time.monotonic() < deadline
            time.sleep(0.005)


@pytest.fixture
def roles() -> Roles:
    return Roles()


@pytest.fixture
def served(roles: Roles) -> Iterator[Served]:
    rules = "host all secret all scram-sha-256\nhost all all all trust"
    with Served(
        awaits_roles=roles.awaits,
        admission=admission(rules, lambda role: roles.verifiers.get(role)),
        limits=WireLimits(authentication_seconds_max=1.0),
    ) as each:
        yield each


def connected(served: Served) -> RawClient:
    return RawClient.to(("127.0.0.1", served.port))


def test_no_response_during_the_wait_and_queued_messages_are_answered_after(served: Served, roles: Roles) -> None:
    client = connected(served)
    client.send(STARTUP + QUERY)
    roles.wait_for(1)
    client.send(QUERY)
    client.socket.settimeout(0.2)
    with pytest.raises(TimeoutError):
        client.read()
    client.socket.settimeout(10)
    assert len(roles.waiting) == 1
    served.call(roles.waiting[0])
    kinds = b"".join(kind for kind, _ in client.read_until_ready(3))
    assert kinds.startswith(b"R")
    assert kinds.count(b"Z") == 3
    client.socket.close()


def test_a_node_with_current_roles_does_not_wait(served: Served, roles: Roles) -> None:
    roles.is_current = True
    with served_connection(served, "known") as connection:
        assert connection.execute("select 1").fetchone() is not None
    assert not roles.waiting


def test_role_that_appears_during_the_wait_can_log_in(served: Served, roles: Roles) -> None:
    def answer(done: Callable[[], None]) -> bool:
        roles.verifiers["secret"] = str(make_verifier("pass"))
        served.loop.call_later(0.05, done)
        return True

    served.listener.awaits_roles = answer
    with served_connection(served, "secret") as connection:
        assert connection.execute("select 1").fetchone() is not None


@pytest.mark.parametrize("leaves", [False, True])
def test_callback_after_disconnect_or_timeout_is_ignored(served: Served, roles: Roles, leaves: bool) -> None:
    client = connected(served)
    client.send(STARTUP)
    roles.wait_for(1)
    if leaves:
        client.socket.close()
    else:
        received = client.read()
        assert received is not None
        assert error_fields(received[1])["M"] == "canceling authentication due to timeout"
        assert client.read() is None
        client.socket.close()
    time.sleep(0.1)
    served.call(roles.waiting[0])
    roles.is_current = True
    with served_connection(served, "known") as connection:
        assert connection.execute("select 1").fetchone() is not None


@pytest.mark.parametrize("method", ["password", "scram-sha-256"])
def test_client_that_disconnects_leaves_the_throttle_queue(
    method: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(throttling, "FREE_ATTEMPTS", 1)
    monkeypatch.setattr(throttling, "PAUSE_SECONDS", 500.0)
    monkeypatch.setattr(throttling, "PAUSE_SECONDS_MAX", 500.0)
    gate = admission(f"local all all {method}")

    def await_queue_length(count: int) -> None:
        deadline = time.monotonic() + 60
        while served.call(lambda: gate.throttle.waiting) != count:
            assert time.monotonic() < deadline
            time.sleep(0.005)

    with Served(admission=gate, limits=WireLimits(authentication_seconds_max=500.0)) as served:
        path = f"{tmp_path}/.s.PGSQL.5432"
        served.run(served.listener.start_unix(path))
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            psycopg.connect(host=str(tmp_path), port=5432, user="postgres", password="wrong")
        client = RawClient.to(path)
        client.send(STARTUP)
        client.read()
        if method != "password":
            first = b"n,,n=,r=nonce"
            client.send(messages.message(b"p", b"SCRAM-SHA-256\0" + len(first).to_bytes(4) + first))
            client.read()
        client.send(messages.message(b"p", b"guess\0"))
        await_queue_length(1)
        client.socket.close()
        await_queue_length(0)


def served_connection(served: Served, user: str) -> psycopg.Connection[tuple[object, ...]]:
    return psycopg.connect(
        f"host=127.0.0.1 port={served.port} user={user} password=pass dbname=postgres gssencmode=disable "
        "sslmode=disable"
    )


@pytest.mark.parametrize(("is_from_file", "error"), [(True, "Peer authentication failed"), (False, "password auth")])
def test_only_a_built_in_peer_rule_asks_for_a_password(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, is_from_file: bool, error: str
) -> None:
    monkeypatch.setattr("frontend.wire.startup.user_of", lambda _: None)
    gate = admission("local all all peer")
    gate.access = gate.access._replace(is_from_file=is_from_file)
    with Served(admission=gate) as served:
        served.run(served.listener.start_unix(f"{tmp_path}/.s.PGSQL.5432"))
        with pytest.raises(psycopg.OperationalError, match=error):
            psycopg.connect(host=str(tmp_path), port=5432, user="postgres", password="wrong")
