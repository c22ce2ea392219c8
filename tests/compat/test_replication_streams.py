"""Replication streams when the client misbehaves or the node fails.

Goal: the slot is released, and the client learns the reason from an error or from the closed connection. Method:
low-level libpq calls on a replication connection, a client that stops reading, and signals sent to the node.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest
from psycopg import pq

from tests.frontend.offload.test_workers import metric, wait_until
from tests.server import Server
from tests.tiers import needs_full_node

START = "START_REPLICATION SLOT stream LOGICAL 0/0 (proto_version '1', publication_names 'stream')"
SECONDS_MAX = 30.0
Connection = psycopg.Connection[Any]


@pytest.fixture
def setup(boreal: Server) -> Iterator[Connection]:
    """Create a table, a publication and a slot, all named `stream`, and yield a connection."""
    with boreal.connect() as connection:
        connection.execute("CREATE TABLE stream (id serial PRIMARY KEY, v text)")
        connection.execute("CREATE PUBLICATION stream FOR TABLE stream")
        connection.execute("SELECT pg_create_logical_replication_slot('stream', 'pgoutput')")
        yield connection
        drop_slot(connection)
        connection.execute("DROP PUBLICATION stream")
        connection.execute("DROP TABLE stream")


def drop_slot(connection: Connection) -> None:
    """Drop the slot as soon as no client is streaming from it."""
    wait_for(connection, "SELECT NOT EXISTS (SELECT FROM pg_stat_replication WHERE sent_lsn IS NOT NULL)")
    connection.execute("SELECT pg_drop_replication_slot('stream')")


def wait_for(connection: Connection, condition: str) -> None:
    deadline = time.monotonic() + SECONDS_MAX
    while connection.execute(condition.encode()).fetchone() != (True,):
        assert time.monotonic() < deadline, condition
        time.sleep(0.02)


def streaming(boreal: Server, options: str = "") -> pq.abc.PGconn:
    """Return a connection that is streaming from the slot and has received its first keepalive."""
    settings = f" options='{options}'" if options else ""
    connection = pq.PGconn.connect(f"{boreal.dsn} replication=database{settings}".encode())
    assert connection.status == pq.ConnStatus.OK, connection.get_error_message()
    result = connection.exec_(START.encode())
    assert result.status == pq.ExecStatus.COPY_BOTH, result.get_error_message()
    assert connection.get_copy_data(0)[1].tobytes()[:1] == b"k"
    return connection


def ending(connection: pq.abc.PGconn) -> list[str]:
    """Drain the stream and return the statuses of the final results, or the SQLSTATE of an error."""
    while connection.get_copy_data(0)[0] > 0:
        pass
    said = []
    while (result := connection.get_result()) is not None:
        state = result.error_field(pq.DiagnosticField.SQLSTATE)
        if state:
            return [state.decode()]
        said.append(pq.ExecStatus(result.status).name)
    return said


def is_usable(connection: pq.abc.PGconn) -> bool:
    return connection.exec_(b"SELECT 1").status == pq.ExecStatus.TUPLES_OK


def test_client_can_end_the_stream(boreal: Server, setup: Connection) -> None:
    """CopyDone and CopyFail both end the stream, after which the connection accepts commands again."""
    connection = streaming(boreal)
    for reason in (None, b"no more room"):
        connection.put_copy_end(reason)
        assert ending(connection) == ["COMMAND_OK", "COMMAND_OK"]
        assert is_usable(connection)
        assert connection.exec_(START.encode()).status == pq.ExecStatus.COPY_BOTH
    connection.finish()


@pytest.mark.parametrize("message", [b"r123", b"r" + bytes(32)])
def test_truncated_status_message_is_a_protocol_error(boreal: Server, setup: Connection, message: bytes) -> None:
    connection = streaming(boreal)
    connection.put_copy_data(message)
    connection.flush()
    assert ending(connection) == ["08P01"]
    assert is_usable(connection)
    connection.finish()


def test_unknown_messages_end_the_connection(boreal: Server, setup: Connection) -> None:
    connection = streaming(boreal)
    connection.put_copy_data(b"what is this")
    connection.flush()
    assert ending(connection) == ["08P01"]
    with pytest.raises(psycopg.OperationalError):
        connection.exec_(b"SELECT 1")
    connection.finish()


def test_invalid_confirmed_lsn_does_not_move_the_slot(boreal: Server, setup: Connection) -> None:
    """A client might confirm an LSN that it was never sent, or one that it has already passed."""
    connection = streaming(boreal)
    for lsn in (2**64 - 1, 0, 1):
        connection.put_copy_data(b"r" + lsn.to_bytes(8, "big") * 3 + bytes(8) + b"\1")
        connection.flush()
        assert connection.get_copy_data(0)[1].tobytes()[:1] == b"k"
    row = setup.execute("SELECT confirmed_flush_lsn <= sent_lsn FROM pg_replication_slots, pg_stat_replication")
    assert row.fetchone() == (True,)
    connection.finish()


def test_slot_advances_for_clients_that_only_confirm_transactions(boreal: Server, setup: Connection) -> None:
    """Debezium is such a client.

    If only unpublished tables change, the client is sent one empty transaction, so that its slot does not hold back
    retention.
    """
    connection = streaming(boreal)
    setup.execute("CREATE TABLE stream_other (id int)")
    setup.execute("DROP TABLE stream_other")
    row = setup.execute("SELECT pg_current_wal_lsn() - '0/0'").fetchone()
    assert row is not None
    end, written, flushed, kinds = int(row[0]), 0, 0, b""
    while flushed < end:
        message = connection.get_copy_data(0)[1].tobytes()
        if message[:1] == b"k":
            written = int.from_bytes(message[1:9], "big")
        else:
            kinds += message[25:26]
            flushed = int.from_bytes(message[1:9], "big")
        connection.put_copy_data(b"r" + b"".join(lsn.to_bytes(8, "big") for lsn in (written, flushed, 0, 0)) + b"\0")
        connection.flush()
    assert kinds == b"BC"
    wait_for(setup, f"SELECT confirmed_flush_lsn - '0/0' >= {end} FROM pg_replication_slots WHERE slot_name = 'stream'")
    connection.finish()


def test_cancel_request_ends_the_stream(boreal: Server, setup: Connection) -> None:
    connection = streaming(boreal)
    connection.get_cancel().cancel()
    assert ending(connection) == ["57014"]
    assert is_usable(connection)
    connection.finish()


def test_statement_and_idle_session_timeouts_do_not_apply(boreal: Server, setup: Connection) -> None:
    connection = streaming(boreal, "-c statement_timeout=100ms -c idle_session_timeout=100ms")
    time.sleep(0.4)
    setup.execute("INSERT INTO stream (v) VALUES ('x')")
    kinds = b""
    while b"C" not in kinds:
        message = connection.get_copy_data(0)[1].tobytes()
        kinds += message[25:26] if message[:1] == b"w" else b""
    assert kinds == b"BRIC"
    connection.finish()


def test_silent_client_is_disconnected(boreal: Server, setup: Connection) -> None:
    connection = streaming(boreal, "-c wal_sender_timeout=1s")
    assert ending(connection) == ["57P01"]
    connection.finish()


def test_client_that_stops_reading_times_out(boreal: Server, setup: Connection) -> None:
    """The node's memory use stays bounded, and the slot is released after wal_sender_timeout."""
    connection = streaming(boreal, "-c wal_sender_timeout=2s")
    before = boreal.resident_bytes
    for _ in range(8):
        setup.execute("INSERT INTO stream (v) SELECT repeat(md5(g::text), 300) FROM generate_series(1, 400) g")
    wait_for(setup, "SELECT NOT active FROM pg_replication_slots WHERE slot_name = 'stream'")
    assert boreal.resident_bytes - before < 100 << 20
    other = streaming(boreal)
    other.finish()
    connection.finish()


def test_revoked_privilege_stays_revoked_after_drop_table(boreal: Server, setup: Connection) -> None:
    setup.execute("CREATE ROLE gone_reader LOGIN REPLICATION")
    setup.execute("SELECT pg_create_logical_replication_slot('gone', 'pgoutput')")
    setup.execute(
        "CREATE TABLE gone (v text); GRANT SELECT ON gone TO gone_reader; CREATE PUBLICATION gone FOR TABLE gone"
    )
    setup.execute("INSERT INTO gone VALUES ('secret')")
    setup.execute("REVOKE SELECT ON gone FROM gone_reader")
    setup.execute("DROP TABLE gone")
    connection = pq.PGconn.connect(f"{boreal.dsn} replication=database user=gone_reader".encode())
    start = "START_REPLICATION SLOT gone LOGICAL 0/0 (proto_version '1', publication_names 'gone')"
    assert connection.exec_(start.encode()).status == pq.ExecStatus.COPY_BOTH
    assert ending(connection) == ["42501"]
    connection.finish()
    wait_for(setup, "SELECT NOT active FROM pg_replication_slots WHERE slot_name = 'gone'")
    setup.execute("SELECT pg_drop_replication_slot('gone')")
    setup.execute("DROP PUBLICATION gone; DROP ROLE gone_reader")


def test_stream_enforces_the_session_privileges(boreal: Server, setup: Connection) -> None:
    """The REPLICATION attribute lets a role stream only the data that it could also select."""
    setup.execute("CREATE ROLE stream_reader LOGIN REPLICATION")
    connection = pq.PGconn.connect(f"{boreal.dsn} replication=database user=stream_reader".encode())
    setup.execute("INSERT INTO stream (v) VALUES ('secret')")
    assert connection.exec_(START.encode()).status == pq.ExecStatus.COPY_BOTH
    assert ending(connection) == ["42501"]
    setup.execute("GRANT SELECT ON stream TO stream_reader")
    assert connection.exec_(START.encode()).status == pq.ExecStatus.COPY_BOTH
    assert ending(connection) == ["42501"]  # The row predates the grant.
    setup.execute("GRANT HISTORY ON stream TO stream_reader")
    assert connection.exec_(START.encode()).status == pq.ExecStatus.COPY_BOTH
    while b"secret" not in connection.get_copy_data(0)[1].tobytes():
        pass
    setup.execute("REVOKE SELECT ON stream FROM stream_reader")
    setup.execute("INSERT INTO stream (v) VALUES ('secret')")
    assert ending(connection) == ["42501"]
    setup.execute("GRANT SELECT ON stream TO stream_reader; REVOKE USAGE ON SCHEMA public FROM public")
    try:
        assert connection.exec_(START.encode()).status == pq.ExecStatus.COPY_BOTH
        assert ending(connection) == ["42501"]
    finally:
        setup.execute("GRANT USAGE ON SCHEMA public TO public")
    setup.execute("REVOKE ALL ON stream FROM stream_reader")
    connection.finish()
    setup.execute("DROP ROLE stream_reader")
    refused = pq.PGconn.connect(f"{boreal.dsn} replication=database user=stream_reader".encode())
    assert refused.status == pq.ConnStatus.BAD


@pytest.mark.release
def test_node_shutdown_and_crash() -> None:
    """A streaming client receives an error when the node drains.

    After a crash, the slot is no longer active and temporary slots are dropped.
    """
    with Server() as node:
        with node.connect() as connection:
            connection.execute("CREATE PUBLICATION stream FOR ALL TABLES")
            connection.execute("SELECT pg_create_logical_replication_slot('stream', 'pgoutput')")
        consumer = streaming(node)
        assert node.process is not None
        node.process.send_signal(signal.SIGTERM)
        assert ending(consumer) == ["57P01"]
        assert node.process.wait(SECONDS_MAX) == 0
        node.start()
        consumer, temporary = streaming(node), node.connect()
        temporary.execute("SELECT pg_create_logical_replication_slot('stream_temporary', 'pgoutput', true)")
        node.kill()
        node.start()
        with node.connect() as connection:
            drop_slot(connection)
            wait_for(connection, "SELECT count(*) = 0 FROM pg_replication_slots")


@pytest.mark.parametrize("row_filter", ["", "WHERE (v <> 'outside')"])
def test_client_far_behind_gets_the_same_changes_from_a_worker(
    boreal: Server, setup: Connection, row_filter: str
) -> None:
    """A backlog of more than 1 MiB is sent by a forked worker. The slot function, which never forks, is the reference.

    With the row filter, the last UPDATE moves a row into the publication, which only its before-image shows.
    """
    setup.execute(f"ALTER PUBLICATION stream SET TABLE stream {row_filter}".encode())
    setup.execute("INSERT INTO stream VALUES (10000, 'outside')")
    for _ in range(40):
        setup.execute("INSERT INTO stream (v) SELECT repeat(md5(g::text), 100) FROM generate_series(1, 20) g")
    setup.execute("UPDATE stream SET v = 'changed' WHERE id = 1")
    setup.execute("DELETE FROM stream WHERE id = 2")
    setup.execute("UPDATE stream SET v = 'inside' WHERE id = 10000")
    options = "'proto_version', '1', 'publication_names', 'stream'"
    peek = f"pg_logical_slot_peek_binary_changes('stream', NULL, NULL, {options})"
    expected = [data for (data,) in setup.execute(f"SELECT data FROM {peek}".encode()) if data[:1] != b"R"]
    forks_before = metric(boreal, "boreal_copies_made_total")
    connection, received = streaming(boreal), list[bytes]()
    while len(received) < len(expected):
        message = connection.get_copy_data(0)[1].tobytes()
        assert message, ending(connection)
        if message[:1] == b"w" and message[25:26] != b"R":
            received.append(message[25:])
    connection.finish()
    assert received == expected
    wait_until(lambda: metric(boreal, "boreal_copies_made_total") > forks_before)  # workers report once a second


@needs_full_node("it stops the process that has the sessions")
@pytest.mark.parametrize(
    ("sql", "sqlstates"),
    [("SELECT pg_cancel_backend({})", [b"57014", None]), ("SELECT pg_drop_replication_slot('raced')", [None, None])],
)
def test_slot_can_be_canceled_or_dropped_during_creation(
    boreal: Server, setup: Connection, sql: str, sqlstates: list[bytes | None]
) -> None:
    """DROP SUBSCRIPTION ends a worker that may be creating its slot, and then drops that slot if it exists.

    The node is stopped while both statements arrive. It may still run them in another order, so the test has retries.
    """
    assert boreal.process is not None
    with boreal.connect() as creator:
        for _ in range(20):
            creator.execute("SELECT")
            os.kill(boreal.process.pid, signal.SIGSTOP)
            creator.pgconn.send_query(b"SELECT pg_create_logical_replication_slot('raced', 'pgoutput')")
            setup.pgconn.send_query(sql.format(creator.info.backend_pid).encode())
            os.kill(boreal.process.pid, signal.SIGCONT)
            results = [result for each in (creator, setup) for result in iter(each.pgconn.get_result, None)]
            if [each.error_field(pq.DiagnosticField.SQLSTATE) for each in results] == sqlstates:
                break
            setup.execute("SELECT pg_drop_replication_slot('raced')")
        else:
            pytest.fail("the second statement never found the slot's creation")
        creator.execute("SELECT pg_create_logical_replication_slot('raced', 'pgoutput')")
        creator.execute("SELECT pg_drop_replication_slot('raced')")


def test_dropping_a_missing_slot_does_not_conflict_with_a_new_webhook(boreal: Server, setup: Connection) -> None:
    with boreal.connect() as other, other.transaction():
        other.execute("SELECT sys.create_webhook('hook', 'http://127.0.0.1:1/')")
        with pytest.raises(psycopg.errors.UndefinedObject):
            setup.execute("SELECT pg_drop_replication_slot('hook')")
    setup.execute("SELECT sys.drop_webhook('hook')")


@pytest.mark.long
def test_cancel_while_a_slot_advances_loses_no_changes(boreal: Server, setup: Connection) -> None:
    """A cancel that comes after the function has returned does lose them, but only if the statement is preempted."""
    read = b"""SELECT FROM pg_logical_slot_get_binary_changes(
        'stream', NULL, NULL, 'proto_version', '1', 'publication_names', 'stream')"""
    delay_seconds, lost_count = 0.001, 0
    with boreal.connect() as reader:
        for _ in range(40):
            setup.execute("INSERT INTO stream DEFAULT VALUES")
            reader.pgconn.send_query(read)
            time.sleep(delay_seconds)
            setup.execute("SELECT pg_cancel_backend(%s)", [reader.info.backend_pid])
            (result,) = iter(reader.pgconn.get_result, None)
            lost_count += not (result.ntuples or setup.execute(read).rowcount)
            delay_seconds *= 0.7 if result.ntuples else 1.2  # This aims at the commit, which ends the statement.
    assert lost_count <= 3
