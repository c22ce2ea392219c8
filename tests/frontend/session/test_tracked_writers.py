"""A reader that waits for older transactions sees ordinary writers, and a statement cannot take xmin for an ID.

Method: each test has a new database, so that its first snapshot function is the database's first. The expected results
follow from PostgreSQL's rule that a transaction has an ID from its first write.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing
from itertools import count
from typing import Any, NamedTuple
from unittest.mock import Mock

import psycopg
import pytest
from psycopg import errors

from frontend.session.state.tracked_writers import IDLE_US, KEPT_POLLS, poll_tracked_writers
from tests.compat.differential import Side
from tests.oracle import Oracle
from tests.server import Server

Connection = psycopg.Connection[Any]
INSERT = "INSERT INTO o DEFAULT VALUES"
SCHEMA = "CREATE TABLE o (id bigserial PRIMARY KEY, n int); CREATE TABLE cp (top bigint, x xid8)"
CHECKPOINT = "INSERT INTO cp SELECT max(id), pg_current_xact_id() FROM o"
XMIN = "pg_snapshot_xmin(pg_current_snapshot())"
POLL = f"SELECT array_agg(id ORDER BY id) FROM o, cp WHERE id <= top AND {XMIN} > x"
XIP = "SELECT ARRAY(SELECT txid_snapshot_xip(txid_current_snapshot()))"
WRITERS = "SELECT count(*) FROM (SELECT * FROM pg_stat_activity) a WHERE backend_xid IS NOT NULL"
FORKED = f"/* {'padding ' * 5000} */"
_numbers = count()


class Pair(NamedTuple):
    writer: Connection
    reader: Connection


def value(connection: Connection, sql: str) -> Any:
    return connection.execute(sql.encode()).fetchall()[0][0]


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server() as server:
        yield server


@pytest.fixture
def pair(node: Server) -> Iterator[Pair]:
    name = f"d{next(_numbers)}"
    with node.connect() as connection, ExitStack() as stack:
        connection.execute(f"CREATE DATABASE {name}")
        both = [stack.enter_context(closing(psycopg.connect(node.dsn, dbname=name, autocommit=True))) for _ in "wr"]
        both[0].execute(SCHEMA)
        yield Pair(*both)
        for each in both:
            each.execute("ROLLBACK")


def check_waiting_reader(writer: Connection, reader: Connection, write: str = INSERT, poll: str = POLL) -> None:
    """Check that a checkpoint of a serial key is not passed before an older writer has ended."""
    writer.execute("BEGIN")
    if write.startswith("COPY"):
        with writer.cursor().copy(write.encode()) as rows:
            rows.write("1\n")
    else:
        writer.execute(write.encode(), prepare=write == INSERT)
    reader.execute(INSERT)
    reader.execute(CHECKPOINT)
    assert value(reader, poll) is None
    [listed] = value(reader, XIP)
    assert value(reader, f"SELECT count(*) FROM pg_stat_activity WHERE backend_xid = '{listed & 0xFFFFFFFF}'") == 1
    writer.execute("COMMIT")
    assert len(value(reader, poll)) == 2
    assert value(reader, f"SELECT txid_status({listed})") == "committed"
    reader.execute("DELETE FROM o; DELETE FROM cp")


@pytest.mark.parametrize(
    ("write", "poll"),
    [
        (INSERT, POLL),
        pytest.param(INSERT + FORKED, POLL + FORKED, id="forked"),
        ("COPY o (n) FROM STDIN", POLL),
        (f"DO 'BEGIN {INSERT}; END'", POLL),
        ("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; INSERT INTO o (n) SELECT generate_series(1, 1)", POLL),
        (f"{INSERT}; SELECT txid_current_if_assigned()", POLL),
    ],
)
def test_a_reader_waits_for_writers_from_before_and_after_its_first_poll(pair: Pair, write: str, poll: str) -> None:
    for _ in range(2):
        check_waiting_reader(*pair, write, poll)


def test_an_id_that_is_taken_late_does_not_hide_an_earlier_write(pair: Pair) -> None:
    pair.writer.execute(f"BEGIN; {INSERT}")
    pair.reader.execute(f"{INSERT}; {CHECKPOINT}")
    pair.writer.execute("SELECT txid_current()")
    assert value(pair.reader, POLL) is None
    pair.writer.execute("ROLLBACK")
    assert value(pair.reader, POLL) == [2]


def test_only_readers_of_ids_make_writers_pay(pair: Pair) -> None:
    def events_per_write() -> int:
        position = "SELECT max(position) FROM sys.journal"
        before = value(pair.reader, position)
        pair.writer.execute("INSERT INTO cp DEFAULT VALUES")
        return int(value(pair.reader, position) - before)

    pair.reader.execute(f"{INSERT}; SELECT * FROM pg_stat_activity; SELECT txid_current()")
    for glance in (
        "SELECT * FROM pg_stat_activity WHERE pid IN (SELECT unnest(pg_blocking_pids(pid)) FROM pg_stat_activity)",
        "SELECT a.*, b.query FROM pg_stat_activity a JOIN pg_stat_activity b ON b.pid = ANY(pg_blocking_pids(a.pid))",
        "SELECT EXISTS (SELECT * FROM pg_stat_activity WHERE application_name = 'x')",
    ):
        pair.reader.execute(glance.encode())
    assert min(events_per_write() for _ in range(5)) == 1
    pair.writer.execute(f"BEGIN; {INSERT}")
    assert value(pair.reader, WRITERS) == 1
    pair.writer.execute("COMMIT")
    assert min(events_per_write() for _ in range(5)) == 2


def test_a_fixed_snapshot_from_before_the_first_use_is_refused_if_it_misses_a_writer(pair: Pair) -> None:
    pair.writer.execute(f"BEGIN; {INSERT}")
    pair.reader.execute(INSERT)
    with pytest.raises(errors.SerializationFailure, match="could not list") as caught:
        pair.reader.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE o; {XIP}")
    assert caught.value.diag.message_hint == "Retry the transaction."
    pair.reader.execute("ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ")
    assert value(pair.reader, XIP) == [value(pair.writer, "SELECT txid_current()")]


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE READ ONLY"])
@pytest.mark.parametrize("form", ["one message", "simple", "extended", "prepared", "function", "forked"])
def test_the_first_statement_of_a_block_lists_the_open_writers(pair: Pair, level: str, form: str) -> None:
    pair.reader.execute(f"CREATE FUNCTION xip() RETURNS bigint[] LANGUAGE plpgsql AS 'BEGIN RETURN ({XIP}); END'")
    pair.writer.execute(f"BEGIN; {INSERT}")
    pair.reader.execute(INSERT)
    begin = f"BEGIN ISOLATION LEVEL {level}; SET LOCAL work_mem = '8MB'"
    if form == "one message":
        cursor = pair.reader.execute(f"{begin}; {XIP}")
        while cursor.nextset():
            pass
    else:
        pair.reader.execute(begin)
        sql = {"function": "SELECT xip()", "forked": XIP + FORKED}.get(form, XIP)
        cursor = pair.reader.execute(sql, binary=form == "extended", prepare=form == "prepared")
    assert cursor.fetchall() == [([value(pair.writer, "SELECT txid_current()")],)]

    pair.writer.execute("COMMIT")
    assert value(pair.reader, "SELECT array_agg(id) FROM o") == [2]


def test_a_fixed_snapshot_does_not_move_within_a_do_block(pair: Pair) -> None:
    pair.writer.execute(f"BEGIN; {INSERT}")
    pair.reader.execute("SET default_transaction_isolation = 'repeatable read'")
    with pytest.raises(errors.SerializationFailure, match="could not list"):
        pair.reader.execute(f"DO $$ BEGIN PERFORM FROM o; PERFORM {XMIN} FROM (VALUES (1)) v; END $$")


def test_a_fixed_snapshot_does_not_pass_a_writer_that_has_committed_since(pair: Pair) -> None:
    pair.writer.execute(f"BEGIN; {INSERT}")
    pair.reader.execute(f"{INSERT}; {CHECKPOINT}")
    pair.reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    pair.writer.execute("COMMIT")
    assert value(pair.reader, POLL) is None


def test_a_single_statement_gets_a_newer_snapshot_at_any_isolation_level(pair: Pair) -> None:
    pair.reader.execute("SET default_transaction_isolation = 'repeatable read'")
    check_waiting_reader(*pair)


def test_a_snapshot_does_not_list_its_own_transaction(pair: Pair) -> None:
    pair.reader.execute("BEGIN")
    assert value(pair.reader, "SELECT pg_current_snapshot() IS NOT NULL AND pg_current_xact_id_if_assigned() IS NULL")
    pair.reader.execute(INSERT)
    assert value(pair.reader, f"SELECT {XMIN} <= pg_current_xact_id()")
    assert value(pair.reader, XIP) == []


def test_tracking_ends_after_the_last_reader() -> None:
    registry, session = Mock(tracking_polls={}, complete_at={}), Mock()
    services = Mock(transactions=registry, sessions=Mock(open={session}), view=Mock(snapshot=IDLE_US + 2))
    session.login.database, session.block.commit.registration = 5, None
    registry.tracked_databases.return_value, registry.tracked_since.return_value = [5], 1
    poll_tracked_writers(services)
    [(_, written, _)] = services.backend.journal.propose.call_args.args[0].writes
    assert written == b""

    # The process goes on for a while, because a reader may have asked it to just before the row was deleted.
    registry.tracked_databases.return_value = []
    for _ in range(KEPT_POLLS):
        poll_tracked_writers(services)
    session.runner.set_tracking.assert_called_with(True)
    poll_tracked_writers(services)
    session.runner.set_tracking.assert_called_with(False)


def test_xmin_is_no_transaction_id(pair: Pair) -> None:
    number = "xmin::text::bigint"
    pair.writer.execute(INSERT)
    for refused in (
        f"SELECT id FROM o WHERE {number} < txid_snapshot_xmin(txid_current_snapshot()) % 4294967296",
        "SELECT xmin, pg_current_snapshot() FROM o",
        f"SELECT id FROM o WHERE {number} >= 1234",
        f"DELETE FROM o WHERE {number} BETWEEN 1 AND 2",
        f"SELECT max({number}) FROM o",
        f"SELECT id FROM o ORDER BY {number}",
        "SELECT id FROM o WHERE age(xmin) <= age('5'::xid)",
        f"SELECT txid_status({number}) FROM o",
        "SELECT FROM o, cp WHERE o.xmin = x::xid",
        f"WITH v AS (SELECT {number} AS v FROM o UNION SELECT 1) SELECT FROM v WHERE (v, 1) > (5, 1)",
        f"SELECT (SELECT {number} FROM o LIMIT 1) < txid_current()",
        "SELECT FROM pg_stat_activity, cp WHERE age(backend_xid) > age(x::xid)",
    ):
        with pytest.raises(errors.FeatureNotSupported, match="xmin|backend_xid"):
            pair.reader.execute(refused.encode())

    pair.reader.execute(f"BEGIN; DELETE FROM o; {INSERT}")
    for allowed in (
        "SELECT count(*) FROM o WHERE xmin = pg_current_xact_id()::xid AND id > 0",
        "SELECT count(DISTINCT xmin::text) FROM o HAVING count(xmin) > 0",
        "SELECT count(*) FROM pg_class WHERE age(xmin) >= 0 AND relname = 'o'",
        "SELECT count(*) FROM pg_stat_activity WHERE age(backend_xid) < 1000000",
        "SELECT count(*) FROM pg_stat_activity WHERE age(backend_xid) < current_setting('port')::bigint",
    ):
        assert value(pair.reader, allowed) == 1


VERSIONS = """
    INSERT INTO o VALUES (1, 7); INSERT INTO cp VALUES (1, pg_current_xact_id());
    CREATE VIEW versions AS SELECT xmin AS version, id, n FROM o;
    CREATE VIEW plain AS SELECT xmin FROM o;
    CREATE VIEW extent AS SELECT min(n) AS xmin, max(n) + 1 AS xmax FROM o;
    CREATE FUNCTION bounds(int, OUT xmin int, OUT xmax int) LANGUAGE sql AS 'SELECT $1, $1 + 1';
    CREATE FUNCTION version_of(bigint) RETURNS bigint RETURN (SELECT xmin::text::bigint FROM o WHERE id = $1)"""
HORIZON = "txid_snapshot_xmin(txid_current_snapshot()) % 4294967296"


def block(code: str) -> bytes:
    variables = "v bigint; w bigint; t xid; me xid8; r record; c CURSOR FOR SELECT n, xmin FROM o;"
    return f"DO $$ DECLARE {variables} BEGIN {code}; END $$".encode()


def test_xmin_is_no_transaction_id_in_a_variable(pair: Pair) -> None:
    pair.writer.execute(VERSIONS)
    for refused in (
        f"SELECT xmin::text::bigint INTO v FROM o; ASSERT v < {HORIZON}",
        f"w := {HORIZON}; SELECT version::text::bigint INTO v FROM versions; ASSERT v < w",
        f"w := {HORIZON}; EXECUTE 'SELECT xmin::text::bigint FROM o' INTO v; ASSERT v < w",
        f"v := version_of(1); ASSERT v < {HORIZON}",
        "w := txid_current() % 4294967296; SELECT xmin::text::bigint INTO v FROM o; ASSERT v < w",
        "t := (SELECT xmin FROM o); v := t::text::bigint + 1; PERFORM FROM cp WHERE v >= x::text::bigint",
        "SELECT n, xmin INTO v, t FROM o; ASSERT age(t) > 0",
        "FOR r IN SELECT *, xmin FROM o LOOP ASSERT r.xmin::text::bigint < txid_current(); END LOOP",
        "FOR r IN c LOOP PERFORM pg_xact_status(r.xmin::text::xid8); END LOOP",
        "OPEN c; FETCH c INTO v, t; PERFORM FROM cp WHERE x::xid = t",
        "SELECT x INTO me FROM cp; PERFORM FROM o WHERE xmin = me::xid",
        "SELECT * INTO r FROM cp; PERFORM FROM o WHERE xmin = r.x::xid",
        "SELECT o.xmin INTO t FROM o JOIN (VALUES (1)) b (xmin) ON true; ASSERT age(t) > 0",
        "SELECT xmin INTO t FROM o, generate_series(1, 1); ASSERT age(t) > 0",
        "SELECT xmin INTO t FROM (SELECT * FROM (SELECT xmin FROM o) a) b; ASSERT age(t) > 0",
        "WITH o AS (SELECT xmin FROM o) SELECT xmin INTO t FROM o; ASSERT age(t) > 0",
        "SELECT xmin INTO t FROM plain; ASSERT age(t) > 0",
        "SELECT (SELECT xmin) INTO t FROM o; ASSERT age(t) > 0",
        "DELETE FROM o RETURNING xmin INTO t; ASSERT age(t) > 0",
    ):
        with pytest.raises(errors.FeatureNotSupported, match="xmin"):
            pair.reader.execute(block(refused))


def test_an_xmin_that_is_unused_or_only_identifies_a_version_is_allowed(pair: Pair, oracle: Oracle) -> None:
    statements = [
        b"SELECT id, pg_current_snapshot() IS NOT NULL FROM versions",
        b"SELECT n FROM (SELECT xmin, * FROM o) v WHERE pg_snapshot_xmax(pg_current_snapshot()) > '1'",
        b"SELECT (v).n FROM versions v WHERE (v).id > 0 ORDER BY (v).n",
        b"SELECT max((whole).n) FROM (SELECT v AS whole FROM versions v) q",
        b"SELECT xmin FROM o; SELECT pg_current_snapshot() IS NOT NULL",
        block("SELECT xmin, n INTO t, v FROM o; ASSERT v > 0; ASSERT t <> pg_current_xact_id()::xid"),
        block("FOR r IN c LOOP ASSERT r.n < 8; UPDATE o SET n = n + 1 WHERE xmin = r.xmin; ASSERT FOUND; END LOOP"),
        block("SELECT xmin::text::bigint INTO v FROM o; INSERT INTO cp VALUES (txid_current() * 0, NULL)"),
        block(f"SELECT xmin INTO me FROM (SELECT {XMIN} AS xmin) s; ASSERT me <= pg_current_xact_id()"),
        # Only a table's system column is a version. Bounding boxes have columns of the same name.
        block("SELECT xmin, xmax INTO v, w FROM extent; ASSERT v < w"),
        block("SELECT xmin, xmax INTO r FROM extent; ASSERT r.xmin < r.xmax"),
        block("SELECT xmin, xmax INTO v, w FROM bounds(1); ASSERT v < w"),
        block("SELECT b.xmin INTO v FROM o, bounds(n) b; ASSERT v > 0"),
        block("SELECT xmin INTO v FROM (SELECT * FROM o, bounds(n)) s; ASSERT v > 0"),
        block("SELECT xmin INTO v FROM (SELECT (bounds(n)).* FROM o) s; ASSERT v > 0"),
        block("SELECT xmin INTO v FROM (VALUES (1)) b (xmin); ASSERT v > 0"),
        block("SELECT (SELECT xmin FROM extent) INTO v FROM o; ASSERT v > 0"),
        block("WITH o (xmin) AS (SELECT 1) SELECT xmin INTO v FROM o; ASSERT v > 0"),
        b"SELECT n, (SELECT count(*) FROM cp) FROM o",
    ]

    def last_rows(connection: Connection, sql: bytes) -> object:
        cursor = connection.execute(sql)
        while cursor.nextset():
            pass
        return cursor.description and cursor.fetchall()

    pair.writer.execute(VERSIONS)
    with closing(Side(oracle.dsn, "unused_xmin", "simple")) as side:
        side.connection("one")
        expected = side.connections["one"].execute(f"{SCHEMA}; {VERSIONS}").connection
        for sql in statements:
            assert last_rows(pair.reader, sql) == last_rows(expected, sql), sql
