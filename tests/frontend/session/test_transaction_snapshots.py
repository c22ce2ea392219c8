"""pg_current_snapshot() agrees with what its statement reads, however a transaction gets its ID and however it ends."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest
from psycopg import errors

from frontend.services.index_derivation import ROWS_MIN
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


@pytest.fixture(scope="module")
def boreal() -> Iterator[Server]:
    """Yield a node whose writers take IDs, which those of the shared node must not."""
    with Server() as server, server.connect() as connection:
        connection.execute(f"SELECT {XMIN}")
        yield server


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
    oldest = "SELECT pid FROM pg_stat_activity WHERE backend_xid = pg_snapshot_xmin(pg_current_snapshot())::xid"
    assert value(reader, oldest) == writer.info.backend_pid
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
        *[
            (f"BEGIN; DECLARE c CURSOR FOR {query.replace('@', XMIN)}", "FETCH c")
            for query in (
                "SELECT max(@ + g) OVER () FROM generate_series(0, 0) g",
                "SELECT lag(g::int8, 1, @) OVER () FROM generate_series(0, 0) g",
                "SELECT (array_agg(@ + g ORDER BY g))[1] FROM generate_series(0, 0) g GROUP BY ROLLUP (g)",
                "SELECT generate_series(@, @)",
                "VALUES (@), (0)",
                "WITH RECURSIVE r (x) AS (SELECT 0::int8 UNION SELECT @ FROM r) SELECT max(x) FROM r",
            )
        ],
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


@pytest.mark.parametrize("has_savepoint", [False, True])
def test_an_error_ends_the_id_unless_it_can_be_undone(
    reader: Connection, writer: Connection, has_savepoint: bool
) -> None:
    writer.execute("BEGIN" + "; SAVEPOINT s" * has_savepoint)
    own = value(writer, "SELECT txid_current()")
    with pytest.raises(errors.DivisionByZero):
        writer.execute("SELECT 1 / 0")
    reader.execute(INSERT)  # It commits after any removal that the error has caused.
    assert has_ended(reader, own) != has_savepoint
    assert value(reader, f"SELECT txid_status({own})") == ("in progress" if has_savepoint else "aborted")
    with reader.transaction():
        successor = value(reader, "SELECT txid_current()")
        writer.execute("ROLLBACK")
        assert value(writer, f"SELECT {XMIN}") == successor


@pytest.mark.parametrize("call", ["txid_current()", XMIN])
@pytest.mark.parametrize("begin", ["", "BEGIN"])
def test_calls_that_the_plan_does_not_show(reader: Connection, writer: Connection, call: str, begin: str) -> None:
    """The first attempt of these statements runs in a message handler, which cannot wait for the journal."""
    reader.execute(f"CREATE DOMAIN stamp AS int CHECK ({call} > 0); CREATE TYPE stamps AS (a stamp); {INSERT}")
    statements: dict[str, list[str]] = {
        "SELECT 1::stamp": [],
        "SELECT ('{1}'::stamp[])[1]": [],
        "SELECT (%s::stamp[])[1]": ["{1}"],
        "SELECT (%s::stamps).a": ["(1)"],
        "SELECT id::stamp FROM outbox WHERE tx > %s LIMIT 1": ["0"],
        "UPDATE outbox SET n = coalesce(n, 0) + 1 WHERE tx > %s RETURNING id::stamp": ["0"],
    }
    for sql, parameters in [*statements.items()] * 3:
        writer.execute(begin)
        assert writer.execute(sql, parameters, prepare=bool(parameters)).fetchall() == [(1,)], sql
        writer.execute(begin and "COMMIT")
    assert value(reader, "SELECT n FROM outbox") == 3
    assert value(reader, "SELECT txid_current()") < value(writer, f"SELECT {XMIN}")
    reader.execute("DROP TYPE stamps, stamp")


@pytest.mark.parametrize("padding", ["", pytest.param(FORKED, id="forked")])
@pytest.mark.parametrize("rest", ["", INSERT, "INSERT INTO outbox VALUES (0)"])
def test_a_timeout_during_the_wait_for_the_id(reader: Connection, writer: Connection, rest: str, padding: str) -> None:
    """The timeouts fall before, within and after the wait, depending on the machine's speed."""
    for timeout_ms in 1, 2, 3, 5, 9, 17:
        writer.execute("BEGIN; SAVEPOINT s")
        with pytest.raises(errors.QueryCanceled):
            writer.execute(f"SET statement_timeout = {timeout_ms}; SELECT txid_current(), pg_sleep(60) {padding}")
        writer.execute(f"ROLLBACK TO s; {rest}; COMMIT")
    later = value(reader, "SELECT txid_current()")
    while value(reader, f"SELECT {XMIN}") < later:
        time.sleep(0.02)
    assert value(reader, f"SELECT count(*) FROM outbox WHERE tx < {later}") == (6 if rest else 0)


def test_a_pipeline_has_one_id_for_each_sync(reader: Connection, writer: Connection) -> None:
    with writer.pipeline() as pipeline:
        for _ in range(3):
            writer.cursor().executemany("INSERT INTO outbox (n) VALUES (%s)", [(1,), (2,)])
            pipeline.sync()
    assert reader.execute(f"SELECT count(*) FROM outbox WHERE tx < {XMIN} GROUP BY tx").fetchall() == [(2,)] * 3


@pytest.mark.long
def test_an_id_in_a_statement_that_derives_an_index(reader: Connection) -> None:
    """The steps that derive an index are sent before COMMIT, under the ID that the transaction has at that time."""
    reader.execute(f"CREATE TABLE indexed AS SELECT generate_series(0, {ROWS_MIN}) AS n")
    reader.execute("ALTER TABLE indexed ADD m int UNIQUE CHECK (n > 1 OR txid_current() > 0)")
    reader.execute("SET enable_seqscan = off")
    assert value(reader, "SELECT count(*) FROM indexed WHERE m IS NULL") == ROWS_MIN + 1
    assert value(reader, "SELECT txid_current()") < value(reader, f"SELECT {XMIN}")
    reader.execute("DROP TABLE indexed")


@pytest.mark.parametrize("count", [1, 3000])
def test_the_journal_and_undo_know_the_id(reader: Connection, count: int) -> None:
    reader.execute(f"INSERT INTO outbox (n) SELECT generate_series(1, {count})")
    own = value(reader, f"SELECT max(tx) FROM outbox WHERE tx < {XMIN}")
    assert value(reader, f"SELECT count(*) FROM sys.journal WHERE txid = {own} AND position > {own % 2**32}") == count
    assert value(reader, f"SELECT txid_status({own})") == "committed"
    assert value(reader, f"SELECT bool_or(s LIKE '%DELETE%') FROM sys.undo_sql({own}) s")


def test_an_imported_snapshot_has_the_same_value(reader: Connection, writer: Connection, boreal: Server) -> None:
    with boreal.connect() as other, other.transaction():
        own = value(other, "SELECT txid_current()")
        writer.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        name = value(writer, "SELECT pg_export_snapshot()")
    reader.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '{name}'")
    assert value(reader, f"SELECT {XMIN}") == value(writer, f"SELECT {XMIN}") == own


def test_xmin_of_an_own_row_is_the_id(reader: Connection) -> None:
    for condition in ["tx = 0 AND id = %s", "id = %s"] * 3:
        with reader.transaction():
            key = value(reader, "INSERT INTO outbox VALUES (0) RETURNING id")
            found = reader.execute(f"SELECT xmin FROM outbox WHERE {condition}", [key], prepare=True).fetchall()
            assert found == [(value(reader, "SELECT pg_current_xact_id()::xid"),)]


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


@pytest.mark.long
def test_the_registration_does_not_count_toward_the_limits_of_dsql() -> None:
    with Server(profile="dsql") as server, server.connect() as db:
        db.execute("CREATE TABLE t (id int PRIMARY KEY, tx int8)")
        db.execute("INSERT INTO t SELECT generate_series(1, 3000), txid_current()")
        db.execute("BEGIN; SELECT txid_current(); CREATE TABLE u (id int PRIMARY KEY); COMMIT")
        assert value(db, f"SELECT count(*) FROM t WHERE tx < {XMIN}") == 3000


def test_a_read_only_session_cannot_hold_back_xmin(reader: Connection, boreal: Server) -> None:
    with boreal.connect(options="-c boreal.read_only_session=on") as other, other.transaction():
        assert value(other, "SELECT txid_current()") == value(other, "SELECT txid_current()")
        assert value(reader, "SELECT txid_current()") < value(other, f"SELECT {XMIN}")


@pytest.mark.slow
def test_a_query_over_columns_agrees_with_its_snapshot() -> None:
    with Server(analytics_bytes_max="1000000000") as server, server.connect() as reader, server.connect() as writer:
        reader.execute("CREATE TABLE t AS SELECT txid_current() AS tx FROM generate_series(1, 20000)")
        reader.execute("SET boreal.analytics = always")
        writer.execute("BEGIN; INSERT INTO t VALUES (txid_current())")
        reader.execute("INSERT INTO t VALUES (txid_current())")
        query = f"SELECT sum(n) FILTER (WHERE tx < {XMIN}) FROM (SELECT tx, count(*) AS n FROM t GROUP BY tx) groups"
        assert "Custom Scan" in str(reader.execute(f"EXPLAIN ANALYZE {query}").fetchall())
        reader.execute(f"BEGIN; DECLARE c CURSOR FOR {query}")
        writer.execute("COMMIT")
        assert [value(reader, each) for each in (query, "FETCH c")] == [20002, 20000]
