"""Tests that clients that disconnect or stop reading do not keep consuming resources.

Goal: the statement of a disconnected client ends soon, with either query protocol and whether or not the node was still
reading from the socket. Memory stays bounded while results wait to be read, and is freed afterward. statement_timeout
also applies while a statement waits for its client to read.

Method: raw connections to a node send statements that would take hours or return gigabytes. pg_stat_activity shows
which ones are still running.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable

import psycopg
import pytest

from frontend.wire.codec.messages import message
from tests.frontend.wire.serving import RawClient, closing_raw, error_fields
from tests.server import Server

ENDLESS = "select count(*) from generate_series(1, 2000000000)"
GIGABYTES = "select repeat('x', 5000000) from generate_series(1, 1000)"
SECONDS_MAX = 30.0
"""Timeout that allows for a slow machine. The statements would take hours to complete."""


def simple(sql: str) -> bytes:
    return message(b"Q", sql.encode() + b"\0")


def extended(sql: str) -> bytes:
    return (
        message(b"P", b"\0" + sql.encode() + b"\0\0\0")
        + message(b"B", b"\0\0" + bytes(6))
        + message(b"E", b"\0\0\0\0\0")
        + message(b"S", b"")
    )


def running(boreal: Server, mark: str) -> int:
    """Return the number of other sessions that are running a statement whose text contains `mark`."""
    with boreal.connect() as connection:
        sql = (
            "select count(*) from pg_stat_activity where state = 'active' and pid <> pg_backend_pid() and query like %s"
        )
        row = connection.execute(sql, (f"%{mark}%",)).fetchone()
        assert row is not None
        return int(str(row[0]))


def wait_for(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


@pytest.mark.parametrize(
    "sent",
    [
        simple(ENDLESS),
        extended(ENDLESS),
        extended(ENDLESS) + simple("select 1" + " " * 100_000) * 20,
        extended(GIGABYTES),
    ],
    ids=["simple", "extended", "more_than_is_read_ahead", "not_reading"],
)
def test_statement_ends_when_its_client_disconnects(boreal: Server, sent: bytes) -> None:
    with closing_raw(RawClient.to(("127.0.0.1", boreal.port))) as client:
        client.start()
        client.send(sent)
        wait_for(lambda: running(boreal, "generate_series") == 1)
    wait_for(lambda: running(boreal, "generate_series") == 0)


def test_statements_sent_before_disconnecting_are_executed(boreal: Server) -> None:
    """A program may send COMMIT and exit. With the connection check off, its statements run however long they take."""
    with boreal.connect() as connection:
        connection.execute("drop table if exists farewell; create table farewell (a int)")
        with closing_raw(RawClient.to(("127.0.0.1", boreal.port))) as client:
            client.start(options="-c client_connection_check_interval=0")
            client.send(*[extended(f"insert into farewell select {each} from pg_sleep(0.2)") for each in range(5)])
            client.socket.shutdown(socket.SHUT_WR)
            assert len(client.read_until_ready(6)) == 5 * 4  # Reads to the end of the stream.
        assert connection.execute("select count(*) from farewell").fetchone() == (5,)


@pytest.mark.parametrize("speak", [extended, pytest.param(simple, marks=pytest.mark.release)])
def test_unread_results_use_little_memory(boreal: Server, speak: Callable[[str], bytes]) -> None:
    with boreal.connect() as connection:
        connection.execute("drop table if exists long_texts; create table long_texts (a int primary key, b text)")
        for each in range(30):
            connection.execute("insert into long_texts values (%s, repeat('x', 2000000))", (each,))
    before = boreal.resident_bytes
    statements = [GIGABYTES, "select * from long_texts", "select b from long_texts, generate_series(1, 1000)"]
    if speak is simple:
        statements.append(f"copy ({GIGABYTES}) to stdout")
    clients = []
    for sql in statements * 3:
        client = RawClient.to(("127.0.0.1", boreal.port))
        client.start()
        client.send(speak(sql))
        clients.append(client)
    wait_for(lambda: running(boreal, "select") == len(clients))
    time.sleep(0.5)
    with boreal.connect() as connection:
        assert connection.execute("select 1").fetchone() == (1,)
    assert boreal.resident_bytes - before < 400 << 20
    for client in clients:
        client.close()
    wait_for(lambda: running(boreal, "select") == 0)


def test_fetch_keeps_at_most_work_mem_in_memory(boreal: Server) -> None:
    gigabytes = "select repeat('x', 5000000 + n) from generate_series(1, 1000) n"
    shared = "select b from (select repeat('x', 900000) b offset 0) s, generate_series(1, 40)"
    with boreal.connect(autocommit=False) as connection:
        for options in ("no scroll", "scroll"):
            connection.execute("set local work_mem = '20MB'")
            connection.execute(f"declare gigabytes {options} cursor for {gigabytes}")
            assert len(connection.execute("fetch 2 from gigabytes").fetchall()) == 2
            connection.execute(f"declare shared {options} cursor for {shared}")
            assert len(connection.execute("fetch all from shared").fetchall()) == 40  # All rows share one value.
            connection.execute("set local temp_file_limit = '30MB'")
            with pytest.raises(psycopg.errors.ConfigurationLimitExceeded):
                connection.execute("fetch all from gigabytes")
            connection.rollback()


def test_long_rows_arrive_whole(boreal: Server) -> None:
    """Long rows are sent in chunks, in both query protocols and by COPY."""
    sql = "select n, repeat(chr(96 + n), n * 40000) from generate_series(1, 20) n"
    expected = [(n, chr(96 + n) * n * 40000) for n in range(1, 21)]
    with boreal.connect() as connection:
        assert connection.execute(sql).fetchall() == expected
        assert connection.execute(sql, prepare=True, binary=True).fetchall() == expected
        assert psycopg.ClientCursor(connection).execute(sql).fetchall() == expected
        with connection.cursor().copy(f"copy ({sql}) to stdout") as copy:
            assert list(copy.rows()) == [(str(n), text) for n, text in expected]


def test_statement_timeout_applies_while_the_client_does_not_read(boreal: Server) -> None:
    with closing_raw(RawClient.to(("127.0.0.1", boreal.port))) as client:
        client.start()
        client.query("set statement_timeout = '300ms'")
        client.send(extended(GIGABYTES))
        with boreal.connect() as connection:
            sql = "select count(*) from pg_stat_activity where state = 'idle' and query = %s"
            wait_for(lambda: connection.execute(sql, (GIGABYTES,)).fetchone() == (1,))
        last = [body for kind, body in client.read_until_ready() if kind == b"E"]
        assert [error_fields(body)["C"] for body in last] == ["57014"]


def test_idle_in_transaction_timeout_applies_while_the_client_does_not_read(boreal: Server) -> None:
    """The result is complete and mostly still buffered in the node, so the transaction counts as idle."""
    long_row = "select " + ", ".join(["repeat('y', 900000)"] * 10)
    with closing_raw(RawClient.to(("127.0.0.1", boreal.port))) as client:
        client.start()
        client.query("set idle_in_transaction_session_timeout = '300ms'")
        client.query(long_row)
        client.query("begin")
        client.send(simple(long_row))
        with boreal.connect() as connection:
            sql = "select count(*) from pg_stat_activity where query like '%repeat(''y''%' and pid <> pg_backend_pid()"
            wait_for(lambda: connection.execute(sql).fetchone() == (0,))


def test_keepalive_parameters(boreal: Server) -> None:
    with boreal.connect(options="-c tcp_keepalives_idle=30") as connection:

        def shown(name: str) -> object:
            row = connection.execute(f"show {name}").fetchone()
            assert row is not None
            return row[0]

        assert shown("tcp_keepalives_idle") == "30"
        connection.execute("set tcp_user_timeout = '5s'")
        assert shown("tcp_user_timeout") == "5000"
        connection.execute("set tcp_keepalives_idle = 0")
        assert shown("tcp_keepalives_idle") == "60"
