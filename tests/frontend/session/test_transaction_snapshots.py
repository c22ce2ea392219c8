"""pg_current_snapshot() agrees with what its statement reads, however a transaction gets its ID and however it ends."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest
from psycopg import errors

from tests.server import Server

Connection = psycopg.Connection[Any]
XMIN = "txid_snapshot_xmin(txid_current_snapshot())"
FORKED = f"/* {'padding ' * 5000} */"
INSERT = "INSERT INTO outbox DEFAULT VALUES"


def value(connection: Connection, sql: str) -> Any:
    return connection.execute(sql.encode()).fetchall()[0][0]


def has_ended(connection: Connection, txid: int) -> bool:
    return bool(value(connection, f"SELECT txid_visible_in_snapshot({txid}, txid_current_snapshot())"))


def wait_until_ended(connection: Connection, txid: int) -> None:
    while not has_ended(connection, txid):
        time.sleep(0.02)


@pytest.fixture
def reader(boreal: Server) -> Iterator[Connection]:
    with boreal.connect() as connection:
        connection.execute(
            "CREATE TABLE outbox (tx int8 DEFAULT txid_current(), id serial, n int, PRIMARY KEY (tx, id))"
        )
        yield connection
        connection.execute("ROLLBACK; DROP TABLE outbox")


@pytest.fixture
def writer(boreal: Server, reader: Connection) -> Iterator[Connection]:
    with boreal.connect() as connection:
        yield connection


@pytest.mark.parametrize("isolation", ["READ COMMITTED", "SERIALIZABLE"])
@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK", "SELECT 1; ROLLBACK AND CHAIN"])
@pytest.mark.parametrize(
    "write",
    [
        INSERT,
        pytest.param(INSERT + FORKED, id="forked"),
        "COPY outbox (n) FROM STDIN",
        "DO 'DECLARE x int8 := txid_current(); BEGIN INSERT INTO outbox VALUES (x); END'",
        f"SAVEPOINT s; SELECT txid_current(); ROLLBACK TO s; {INSERT}",
        "INSERT INTO outbox VALUES (0); UPDATE outbox SET tx = txid_current_if_assigned() WHERE tx = 0 AND id = 1",
        f"{INSERT}; SELECT pg_logical_emit_message(true, 'in fragments', repeat('x', 600000))",
    ],
)
def test_an_open_transaction_holds_back_xmin(
    reader: Connection, writer: Connection, write: str, end: str, isolation: str
) -> None:
    writer.execute(f"BEGIN ISOLATION LEVEL {isolation}")
    if write.startswith("COPY"):
        with writer.cursor().copy(write) as rows:
            rows.write("1\n")
    else:
        writer.execute(write)
    own, later = value(writer, "SELECT txid_current()"), value(reader, f"{INSERT} RETURNING tx")
    assert value(reader, "SELECT ARRAY(SELECT txid_snapshot_xip(txid_current_snapshot()))") == [own]
    assert value(reader, f"SELECT {XMIN}") == own < later
    writer.execute(end)
    polled = reader.execute(f"SELECT tx, id FROM outbox WHERE tx < {XMIN} ORDER BY tx").fetchall()
    assert polled == [(own, 1)] * (end == "COMMIT") + [(later, 2)]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1", f"SELECT {XMIN}"),
        pytest.param("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1", f"SELECT {XMIN} {FORKED}", id="forked"),
        (f"BEGIN; DECLARE c CURSOR FOR SELECT {XMIN}", "FETCH c"),
        (f"BEGIN; DECLARE c CURSOR FOR SELECT (SELECT max({XMIN} + g) FROM generate_series(0, 0) g)", "FETCH c"),
        ("BEGIN; DECLARE c CURSOR FOR SELECT txid_snapshot_xmin(s) FROM txid_current_snapshot() s", "FETCH c"),
        ("BEGIN; DECLARE c CURSOR FOR SELECT pg_temp.in_sql()", "FETCH c"),
        ("BEGIN; DECLARE c CURSOR FOR SELECT pg_temp.in_plpgsql()", "FETCH c"),
        ("SELECT 1", f"BEGIN AS OF POSITION {{}}|SELECT {XMIN}"),
    ],
)
def test_an_old_snapshot_keeps_its_value(reader: Connection, writer: Connection, before: str, after: str) -> None:
    for language, body in ("sql", f"SELECT {XMIN}"), ("plpgsql", f"BEGIN RETURN {XMIN}; END"):
        reader.execute(f"CREATE FUNCTION pg_temp.in_{language}() RETURNS int8 STABLE LANGUAGE {language} AS '{body}'")
    with writer.transaction():
        own = value(writer, f"{INSERT} RETURNING tx")
        reader.execute(before)
    writer.execute(INSERT)
    begin, _, query = after.format(own & 0xFFFFFFFF).rpartition("|")
    reader.execute(begin or "TABLE outbox")
    assert value(reader, query) == own


def test_other_ways_to_end(reader: Connection, writer: Connection) -> None:
    assert has_ended(reader, value(writer, "SELECT txid_current()"))
    with pytest.raises(errors.RaiseException) as failure:
        writer.execute("DO $$BEGIN RAISE '%', txid_current(); END$$")
    wait_until_ended(reader, int(failure.value.diag.message_primary or ""))
    writer.execute(f"DO 'BEGIN {INSERT}; ROLLBACK; {INSERT}; COMMIT; {INSERT}; END'")
    assert value(reader, f"SELECT count(DISTINCT tx) FROM outbox WHERE tx < {XMIN}") == 2
    writer.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    loser = value(writer, "UPDATE outbox SET n = 1 RETURNING txid_current()")
    reader.execute("UPDATE outbox SET n = 2")
    with pytest.raises(errors.SerializationFailure):
        writer.execute("COMMIT")
    wait_until_ended(reader, loser)
    writer.execute("BEGIN")
    abandoned = value(writer, "SELECT txid_current()")
    writer.close()
    wait_until_ended(reader, abandoned)


def test_a_trigger_that_waits_for_the_id_skips_no_sequence_value(reader: Connection) -> None:
    reader.execute(
        "CREATE FUNCTION pg_temp.f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.tx := txid_current(); RETURN NEW; "
        "END'; CREATE TEMP TABLE stamped (LIKE outbox INCLUDING DEFAULTS);"
        "CREATE TRIGGER t BEFORE INSERT ON stamped FOR EACH ROW EXECUTE FUNCTION pg_temp.f()"
    )
    assert [value(reader, "INSERT INTO stamped VALUES (0) RETURNING id") for _ in range(4)] == [1, 2, 3, 4]
    assert value(reader, f"SELECT count(DISTINCT tx) FROM stamped WHERE tx < {XMIN}") == 4
    reader.execute("DROP TABLE stamped")


def test_the_poller_reads_a_key_range(reader: Connection) -> None:
    plan = reader.execute(f"EXPLAIN SELECT * FROM outbox WHERE tx > 5 AND tx < {XMIN} ORDER BY tx, id LIMIT 9")
    assert any("Cond" in line and "txid_snapshot_xmin" in line for (line,) in plan)


def test_replicated_ids_agree_with_the_snapshot(reader: Connection, writer: Connection) -> None:
    """A sync engine skips the transactions that its copy contains. Most of them have never asked for their ID."""
    reader.execute("CREATE PUBLICATION outgoing FOR TABLE outbox")
    reader.execute("SELECT pg_create_logical_replication_slot('outgoing', 'pgoutput', true)")
    reader.execute(INSERT)
    with writer.transaction():
        own = value(writer, f"{INSERT} RETURNING tx")
        reader.execute("INSERT INTO outbox VALUES (1)")
        xmax = value(reader, "SELECT txid_snapshot_xmax(txid_current_snapshot())") & 0xFFFFFFFF
    reader.execute("INSERT INTO outbox VALUES (2)")
    begins = reader.execute(
        "SELECT data FROM pg_logical_slot_peek_binary_changes('outgoing', NULL, NULL, 'proto_version', '1', "
        "'publication_names', 'outgoing') WHERE get_byte(data, 0) = ascii('B')"
    )
    first, copied, was_open, later = [int.from_bytes(data[-4:]) for (data,) in begins]
    reader.execute("DROP PUBLICATION outgoing")
    assert first < was_open == own & 0xFFFFFFFF < copied < xmax <= later


def test_a_restart_ends_the_open_transactions() -> None:
    with Server() as server:
        writer = server.connect()
        writer.execute("BEGIN")
        lost = value(writer, "SELECT txid_current()")
        server.kill()
        writer.close()
        server.start()
        with server.connect() as reader:
            wait_until_ended(reader, lost)
            assert value(reader, f"SELECT txid_status({lost})") == "aborted"
            assert value(reader, "SELECT txid_current()") > lost
