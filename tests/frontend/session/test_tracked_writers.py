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
    with pytest.raises(errors.SerializationFailure, match="could not list"):
        pair.reader.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {XIP}")
    pair.reader.execute("ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ")
    assert value(pair.reader, XIP) == [value(pair.writer, "SELECT txid_current()")]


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

    pair.reader.execute(f"BEGIN; {INSERT}")
    for allowed in (
        "SELECT count(*) FROM o WHERE xmin = pg_current_xact_id()::xid AND id > 0",
        "SELECT count(DISTINCT xmin::text) FROM o HAVING count(xmin) > 0",
        "SELECT count(*) FROM pg_class WHERE age(xmin) >= 0 AND relname = 'o'",
        "SELECT count(*) FROM pg_stat_activity WHERE age(backend_xid) < 1000000",
        "SELECT count(*) FROM pg_stat_activity WHERE age(backend_xid) < current_setting('port')::bigint",
    ):
        assert value(pair.reader, allowed) == 1
