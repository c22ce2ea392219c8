"""Tests of webhooks, by which the node pushes changes to a registered URL.

Goal: a receiver gets every change in order and signed, despite its own failures and those of nodes. Requests that it
never accepted can be resent.

Method: a receiver whose response status the test controls, and real nodes that are killed.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import ssl
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg
import pytest

from deploy.server.certificates import CA_CERTIFICATE, make_authority, make_node
from frontend.stream.destinations import Destinations
from frontend.stream.slots import SLOTS_MAX
from tests.frontend.http.webhook_receiver import Receiver
from tests.oracle import Oracle
from tests.server import Server


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    running = Receiver()
    yield running
    running.close()


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a directory with a certificate authority that the node trusts, and a receiver certificate signed by it."""
    directory = tmp_path_factory.mktemp("authority")
    make_authority(directory)
    make_node("receiver", ["127.0.0.1"], directory, directory)
    return directory


@pytest.fixture(scope="module")
def server(authority: Path) -> Iterator[Server]:
    running = Server()
    running.environment["SSL_CERT_FILE"] = str(authority / CA_CERTIFICATE)
    with running:
        with running.connect() as connection:
            connection.execute("create table t (id int primary key); create table other (id int)")
        yield running


def wait_for(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def shown_error(connection: psycopg.Connection) -> str | None:
    """Return the error of the only webhook's last attempt, or None if the node has recorded no failed attempt."""
    row = connection.execute("select error from sys.webhooks where failed_attempts > 0").fetchone()
    return row and str(row[0])


def test_all_changes_arrive_in_order_despite_failures(server: Server, receiver: Receiver) -> None:
    with server.connect() as connection:
        row = connection.execute("select sys.create_webhook('hook', %s, 't')", (receiver.url,)).fetchone()
        assert row is not None
        for number in range(300):
            connection.execute("insert into t values (%s)", (number,))
            if number == 100:
                receiver.status = 0
            if number == 150:
                receiver.status = 503
                wait_for(lambda: shown_error(connection) in ("503 Service Unavailable", "no valid HTTP response"))
                receiver.status = 200
            if number == 200:
                connection.execute("insert into other values (1)")
    server.kill()
    server.start()
    with server.connect() as connection:
        connection.execute("insert into t values (300)")
        wait_for(lambda: bool(receiver.rows()) and receiver.rows()[-1][1] == 300)
        assert [number for _, number in receiver.rows()] == list(range(301))
        key = base64.b64decode(str(row[0]).removeprefix("whsec_"))
        for body, headers in zip(receiver.bodies, receiver.headers, strict=True):
            signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
            expected = base64.b64encode(hmac.digest(key, signed, hashlib.sha256)).decode()
            assert headers["webhook-signature"] == f"v1,{expected}"
        connection.execute("select sys.drop_webhook('hook')")
        connection.execute("delete from t")
        count = len(receiver.bodies)
        connection.execute("insert into t values (1)")
        time.sleep(0.2)
        assert len(receiver.bodies) == count
        connection.execute("delete from t")


def test_receiver_certificates_are_verified(server: Server, receiver: Receiver, authority: Path) -> None:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(authority / "receiver.pem", authority / "receiver.key")
    receiver.server.socket = context.wrap_socket(receiver.server.socket, server_side=True)
    url = receiver.url.replace("http:", "https:")
    with server.connect() as connection:
        connection.execute("select sys.create_webhook('unknown', %s, 't')", (url.replace("127.0.0.1", "localhost"),))
        connection.execute("select sys.create_webhook('known', %s, 't')", (url,))
        connection.execute("insert into t values (1)")
        wait_for(lambda: len(receiver.bodies) == 1)
        wait_for(
            lambda: connection.execute("select 1 from sys.webhooks where error like '%certificate%'").rowcount == 1
        )
        connection.execute("select sys.drop_webhook('known'), sys.drop_webhook('unknown')")
        connection.execute("delete from t")
    assert len(receiver.bodies) == 1


def test_failed_deliveries_can_be_resent(server: Server, receiver: Receiver) -> None:
    receiver.status = 599  # Its reason phrase is not UTF-8.
    url = receiver.url.replace("127.0.0.1", "localhost")  # A client would keep the cookies of a host name.
    with server.connect() as connection:
        connection.execute("select sys.create_webhook('strict', %s, 't', attempts => 2)", (url,))
        connection.execute("insert into t values (1)")
        wait_for(lambda: bool(connection.execute("select 1 from sys.webhook_failures").fetchall()))
        receiver.status = 200
        connection.execute("insert into t values (2)")
        wait_for(lambda: len(receiver.bodies) == 1)
        failures = connection.execute(
            "select webhook, attempts, error, body::json->0->'changes'->0->'after'->>'id' from sys.webhook_failures"
        )
        assert failures.fetchall() == [("strict", 2, "599 Erreur ?", "1")]
        assert "cookie" not in receiver.headers[0]
        with pytest.raises(psycopg.errors.ObjectInUse):
            connection.execute("select pg_drop_replication_slot('strict')")
        assert connection.execute("select sys.resend_webhook_failures('strict')").fetchone() == (1,)
        wait_for(lambda: len(receiver.bodies) == 2)
        wait_for(lambda: not connection.execute("select 1 from sys.webhook_failures").fetchall())
        connection.execute("select sys.drop_webhook('strict')")


@pytest.mark.parametrize(
    ("call", "state"),
    [
        ("create_webhook('x', 'ftp://x')", "22023"),
        ("create_webhook('x', 'https://x', 'a b')", "22023"),
        ("create_webhook('x', 'https://x', format => 'xml')", "22023"),
        ("create_webhook('x', 'https://x', secret => 'whsec_?')", "22023"),
        ("create_webhook('X', 'https://x')", "42602"),
        ("drop_webhook('x')", "42704"),
        ("resend_webhook_failures('x')", "42704"),
    ],
)
def test_invalid_calls_are_rejected(server: Server, call: str, state: str) -> None:
    with server.connect() as connection:
        with pytest.raises(psycopg.Error) as raised:
            connection.execute(f"select sys.{call}")
        assert raised.value.sqlstate == state


def test_only_superusers_can_create_webhooks(server: Server) -> None:
    with server.connect() as connection:
        connection.execute("create role plain; set role plain")
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            connection.execute("select sys.create_webhook('x', 'https://x')")
        assert connection.execute("select * from sys.webhooks").fetchall() == []


def names(connection: psycopg.Connection) -> list[object]:
    return [row[0] for row in connection.execute("select name from sys.webhooks")]


@pytest.mark.parametrize("begin", ["begin read only", "begin as of system time now()"])
@pytest.mark.parametrize(
    "call", ["create_webhook('x', 'https://x')", "drop_webhook('x')", "resend_webhook_failures('x')"]
)
def test_read_only_transactions_refuse_changes(server: Server, begin: str, call: str) -> None:
    with server.connect() as connection:
        connection.execute(begin)
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            connection.execute(f"select sys.{call}")


def test_read_only_transactions_allow_what_postgresql_allows(server: Server, oracle: Oracle) -> None:
    calls = [
        "pg_create_logical_replication_slot('read_only', 'pgoutput')",
        "pg_copy_logical_replication_slot('read_only', 'read_only_copy')",
        "pg_logical_emit_message(true, 'p', 'm')",
        "pg_logical_emit_message(false, 'p', 'm')",
        "pg_notify('c', 'm')",
        "pg_replication_slot_advance('read_only', pg_current_wal_lsn())",
        "pg_drop_replication_slot('read_only')",
        "pg_drop_replication_slot('read_only_copy')",
    ]
    for dsn in (oracle.dsn, server.dsn):
        with psycopg.connect(dsn, autocommit=True, options="-c default_transaction_read_only=on") as connection:
            for call in calls:
                connection.execute(f"select {call}")


def test_changes_roll_back_with_their_transaction_and_savepoint(server: Server, receiver: Receiver) -> None:
    with server.connect() as connection, server.connect() as other:
        connection.execute("begin; select sys.create_webhook('undone', 'https://x')")
        assert (names(connection), names(other)) == (["undone"], [])
        with pytest.raises(psycopg.errors.ObjectInUse):
            other.execute("select sys.create_webhook('undone', 'https://x')")
        connection.execute("rollback")
        with pytest.raises(psycopg.errors.DivisionByZero):
            connection.execute("select sys.create_webhook('failed', 'https://x'); select 1 / 0")
        connection.execute("begin")
        connection.execute("select sys.create_webhook('kept', %s, 'other')", (receiver.url,))
        connection.execute("savepoint s; select sys.drop_webhook('kept'), sys.create_webhook('undone', 'https://x')")
        assert names(connection) == ["undone"]
        connection.execute("rollback to s; commit")
        connection.execute("begin; select sys.drop_webhook('kept'); rollback")
        assert names(other) == ["kept"]

        # The sender records its progress while a transaction replaces the webhook. This must not cause a conflict.
        connection.execute("begin; select sys.drop_webhook('kept')")
        connection.execute("select sys.create_webhook('kept', 'https://x', 't')")
        progress = "select confirmed_flush_lsn from pg_replication_slots"
        before = other.execute(progress).fetchall()
        other.execute("insert into other values (2)")
        wait_for(lambda: other.execute(progress).fetchall() != before)
        connection.execute("commit")
        assert other.execute("select url from sys.webhooks").fetchall() == [("https://x",)]
        connection.execute("select sys.drop_webhook('kept')")
        assert names(other) == []


def test_one_transaction_cannot_exceed_the_number_of_slots(server: Server) -> None:
    with server.connect() as connection, connection.transaction(force_rollback=True):
        many = "select count(sys.create_webhook('h' || g, 'https://x')) from generate_series(0, %s) g"
        with pytest.raises(psycopg.errors.ConfigurationLimitExceeded):
            connection.execute(many, [SLOTS_MAX])


def test_a_name_allows_only_public_addresses() -> None:
    destinations = Destinations(["*.Example.com", "10.1.0.0/16"])
    public, listed = ["8.8.8.8", "::ffff:8.8.8.8", "2620:fe::fe"], ["10.1.2.3", "::ffff:10.1.2.3"]
    others = ["127.0.0.2", "0.0.0.0", "10.2.0.1", "169.254.169.254", "100.100.100.200", "::", "::1", "fd00:ec2::254"]
    others += ["fe80::1%lo", "::ffff:127.0.0.1", "::127.0.0.1", "64:ff9b::a02:1", "2002:7f00:1::"]
    for host, allowed in {"a.example.com.": public + listed, "a.example.com.evil.org": listed}.items():
        assert [each for each in public + listed + others if destinations.allows(host, each)] == allowed


@pytest.mark.parametrize("entry", ["10.*", "10.0.0.1/8", "example.com:443", ""])
def test_a_malformed_destination_is_refused(entry: str) -> None:
    with pytest.raises(ValueError, match="is not like"):
        Destinations([entry])
