"""Tests of session behavior that differs from PostgreSQL's or has no equivalent there, against a running node.

Goal: conflicts are reported at the right time and in the right form; any long operation can be canceled; slow or
disconnected clients do not affect other sessions; snapshots advance or stay fixed as documented; contended rows are
shared fairly.

Method: a real process and real clients, with raw protocol messages where the order of replies matters. Expected values
follow from docs/reference/compatibility.md.
"""

from __future__ import annotations

import socket
import threading
import time
from bisect import bisect_left
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from functools import partial

import psycopg
import pytest
from psycopg import errors

from frontend.transaction.read_set import RANGES_MAX
from frontend.wire.codec.messages import message
from tests.frontend.session.test_protocol import COPY_DONE, SYNC, bind, copy_data, execute, parse, query, run
from tests.frontend.wire.serving import RawClient, closing_raw, error_fields, kinds
from tests.server import Server

pytestmark = pytest.mark.xdist_group("session_behavior")  # The tests share one node.

SCHEMA = "session_behavior"
ROWS = 200_000
STOPPED_SECONDS_MAX = 2.0
"""How long a statement may keep running after a cancel request or a timeout.

Uninterrupted, it would run for minutes. On an idle machine it stops within about 20 ms, but other tests may occupy the
CPUs.
"""

Connection = psycopg.Connection[tuple[object, ...]]


@pytest.fixture(scope="module")
def node(boreal: Server) -> Iterator[Server]:
    with boreal.connect() as connection:
        connection.execute(f"drop schema if exists {SCHEMA} cascade")
        connection.execute(f"create schema {SCHEMA}")
        connection.execute(f"set search_path = {SCHEMA}")
        connection.execute("create table big (a int primary key, b text)")
        with connection.cursor().copy("copy big from stdin") as copy:
            copy.write("".join(f"{number}\trow number {number}\n" for number in range(ROWS)))
    yield boreal
    with boreal.connect() as connection:
        connection.execute(f"drop schema {SCHEMA} cascade")


@pytest.fixture
def open_connection(node: Server) -> Iterator[Callable[..., Connection]]:
    """Recreate the small tables, and yield a factory of connections that are closed at teardown."""
    opened: list[Connection] = []

    def connect(**options: object) -> Connection:
        connection = node.connect(options=f"-c search_path={SCHEMA}", **options)
        opened.append(connection)
        return connection

    with connect() as connection:
        connection.execute("drop table if exists t, u")
        connection.execute("create table t (a int primary key, b int not null)")
        connection.execute("insert into t values (1, 0), (2, 0), (3, 0)")
        connection.execute("create table u (a int primary key)")
    yield connect
    for connection in opened:
        connection.close()


@pytest.fixture
def raw(node: Server, open_connection: Callable[..., Connection]) -> Iterator[RawClient]:
    with closing_raw(RawClient.to(("127.0.0.1", node.port))) as client:
        client.start(search_path=SCHEMA)
        yield client


def value(connection: Connection, sql: str) -> object:
    row = connection.execute(sql).fetchone()
    assert row is not None
    return row[0]


def wait_until(condition: Callable[[], bool], seconds: float = 60.0) -> None:
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.005)


# ── Conflicts ────────────────────────────────────────────────────────────────────────────────────────────────────────


def begin_conflicting_update(client: RawClient, other: Connection) -> None:
    """Update a row in an open transaction of `client`, then commit an update of the same row on `other`."""
    client.query("begin isolation level repeatable read")
    client.query("update t set b = b + 1 where a = 1")
    other.execute("update t set b = b + 10 where a = 1")


def conflict(received: list[tuple[bytes, bytes]]) -> dict[str, str]:
    return error_fields(next(body for kind, body in received if kind == b"E"))


def test_conflict_of_a_simple_commit(raw: RawClient, open_connection: Callable[..., Connection]) -> None:
    other = open_connection()
    begin_conflicting_update(raw, other)
    received = raw.query("commit")
    assert kinds(received) == "EZ"
    assert received[1][1] == b"I"
    fields = conflict(received)
    assert fields["C"] == "40001"
    assert fields["M"] == "change conflicts with another transaction, please retry: (OC000)"
    assert 'table "t", key (a)=(1)' in fields["D"]
    assert fields["t"] == "t"
    assert value(other, "select b from t where a = 1") == 10


def test_conflict_over_a_deferrable_unique_key(raw: RawClient, open_connection: Callable[..., Connection]) -> None:
    """The index entries do not conflict by themselves, so each transaction that writes the key locks it."""
    other = open_connection()
    other.execute("create table song (id int primary key, place int, unique (place) deferrable initially deferred)")
    raw.query("begin isolation level repeatable read")
    raw.query("insert into song values (1, 7)")
    raw.query("insert into song values (2, 8)")
    other.execute("insert into song values (3, 7)")
    fields = conflict(raw.query("commit"))
    assert fields["C"] == "40001"
    assert 'table "song", key (place)=(7)' in fields["D"]
    raw.query("begin")
    raw.query("insert into song values (1, 9)")
    other.execute("insert into song values (2, 8)")
    assert kinds(raw.query("commit")) == "CZ"
    assert value(other, "select count(*) from song") == 3


def test_conflict_of_an_extended_commit(raw: RawClient, open_connection: Callable[..., Connection]) -> None:
    begin_conflicting_update(raw, open_connection())
    raw.send(parse("commit"), bind(), execute(), SYNC)
    received = raw.read_until_ready()
    assert kinds(received) == "12EZ"
    assert conflict(received)["C"] == "40001"


def test_conflict_of_a_commit_on_the_prepared_fast_path(
    raw: RawClient, open_connection: Callable[..., Connection]
) -> None:
    raw.send(parse("commit", "c"), SYNC)
    raw.read_until_ready()
    begin_conflicting_update(raw, open_connection())
    raw.send(bind(name="c") + execute() + SYNC)
    received = raw.read_until_ready()
    assert kinds(received) == "2EZ"
    assert received[-1][1] == b"I"


def test_conflict_in_a_pipeline_skips_the_rest(raw: RawClient, open_connection: Callable[..., Connection]) -> None:
    begin_conflicting_update(raw, open_connection())
    raw.send(run("commit"), run("insert into u values (1)"), SYNC, run("select count(*) from u"), SYNC)
    received = raw.read_until_ready(2)
    assert kinds(received) == "12nEZ" + "12TDCZ"
    assert next(body for kind, body in received if kind == b"D").endswith(b"0")


def test_conflict_of_several_statements(raw: RawClient, open_connection: Callable[..., Connection]) -> None:
    begin_conflicting_update(raw, open_connection())
    received = raw.query("select 1; commit; insert into u values (1)")
    assert kinds(received) == "TDCEZ"
    assert kinds(raw.query("select a from u")) == "TCZ"


def test_command_complete_is_sent_only_after_the_commit(
    raw: RawClient, open_connection: Callable[..., Connection]
) -> None:
    """If the implicit commit fails, here in a deferred check, no CommandComplete precedes the error."""
    raw.query("drop table if exists child")
    raw.query("create table child (a int references u deferrable initially deferred)")
    for data in (
        query("insert into child values (1)"),
        parse("insert into child values (1)") + bind() + execute() + SYNC,
        parse("insert into child values (1) returning a") + bind() + execute() + SYNC,
        parse("insert into child select 1 from big limit 1") + bind() + execute() + SYNC,
    ):
        raw.send(data)
        received = raw.read_until_ready()
        assert b"C" not in [kind for kind, _ in received]
        assert conflict(received)["C"] == "23503"
    raw.query("drop table child")


def test_read_only_transactions_never_fail(open_connection: Callable[..., Connection]) -> None:
    reader, writer = open_connection(), open_connection()
    for level in ("read committed", "repeatable read", "serializable"):
        reader.execute(f"begin isolation level {level}")
        before = reader.execute("select * from t order by a").fetchall()
        writer.execute("update t set b = b + 1")
        writer.execute("alter table t add column c int")
        now = writer.execute("select * from t order by a").fetchall()
        seen = reader.execute("select * from t order by a").fetchall()
        assert seen == (now if level == "read committed" else before)
        reader.execute("commit")
        writer.execute("alter table t drop column c")


def test_schema_change_aborts_writers(open_connection: Callable[..., Connection]) -> None:
    writer, other = open_connection(), open_connection()
    writer.execute("begin isolation level repeatable read")
    writer.execute("update t set b = 5 where a = 1")
    other.execute("alter table t add column c int")
    with pytest.raises(errors.SerializationFailure, match=r"OC001") as raised:
        writer.execute("commit")
    assert 'changed the definition of "t"' in (raised.value.diag.message_detail or "")
    writer.execute("begin")
    writer.execute("update t set b = 5 where a = 1")
    other.execute("create table unrelated (a int)")
    writer.execute("commit")
    other.execute("drop table unrelated")


def test_serializable_prevents_write_skew_also_outside_of_blocks(open_connection: Callable[..., Connection]) -> None:
    one, two = open_connection(), open_connection()
    for connection in (one, two):
        connection.execute("set default_transaction_isolation = 'serializable'")
        connection.execute("begin")
        assert value(connection, "select sum(b) from t") == 0
    one.execute("insert into t values (10, 1)")
    two.execute("insert into t values (11, 1)")
    one.execute("commit")
    with pytest.raises(errors.SerializationFailure):
        two.execute("commit")


@pytest.mark.parametrize(
    "sql",
    [
        "select b from t where a = 2; {many}; analyze z0",
        "savepoint s; lock t in share mode; table t; {many}; table z0; rollback to s",
    ],
)
def test_serializable_keeps_merged_reads(open_connection: Callable[..., Connection], sql: str) -> None:
    one, two = open_connection(), open_connection()
    one.execute(";".join([f"create temp table z{number} (a int)" for number in range(RANGES_MAX + 1)]).encode())
    one.execute("begin isolation level serializable")
    one.execute(sql.format(many=";".join([f"table z{number + 1}" for number in range(RANGES_MAX)])).encode())
    two.execute("begin isolation level serializable; select b from t; update t set b = 1 where a = 2; commit")
    with pytest.raises(errors.SerializationFailure):
        one.execute("update t set b = 1 where a = 1; commit")


@pytest.mark.release
def test_serializable_sees_write_skew_after_reading_very_many_rows(open_connection: Callable[..., Connection]) -> None:
    """The read set has too many keys to list them in a proposal. COMMIT must not hang."""
    one, two, three = open_connection(), open_connection(), open_connection()
    for place, connection in enumerate((one, two, three)):
        connection.execute("begin isolation level serializable")
        for first in range(0, 100_000, 5000):
            asked = list(range(first, first + 5000))
            assert connection.execute("select count(b) from big where a = any(%s)", (asked,)).fetchone() == (5000,)
        connection.execute("insert into t values (%s, 0)", (10 + place,))
    one.execute("commit")
    two.execute("update big set b = b where a = 7")
    two.execute("commit")
    with pytest.raises(errors.SerializationFailure):
        three.execute("commit")


def test_read_committed_snapshot_advances(open_connection: Callable[..., Connection]) -> None:
    reader, writer = open_connection(), open_connection()
    reader.execute("begin")
    assert value(reader, "select b from t where a = 1") == 0
    writer.execute("update t set b = 7 where a = 2")
    assert value(reader, "select b from t where a = 2") == 7
    writer.execute("update t set b = 8 where a in (1, 3)")
    assert value(reader, "select b from t where a = 3") == 8
    reader.execute("commit")


@pytest.mark.parametrize("level", ["repeatable read", "serializable"])
def test_repeatable_read_snapshot_is_fixed(open_connection: Callable[..., Connection], level: str) -> None:
    reader, writer = open_connection(), open_connection()
    reader.execute(f"begin isolation level {level}")
    assert value(reader, "select b from t where a = 1") == 0
    writer.execute("update t set b = 7 where a = 2")
    assert value(reader, "select b from t where a = 2") == 0
    assert value(reader, "select sum(b) from t") == 0
    reader.execute("commit")


def test_cursor_keeps_its_snapshot_while_the_transaction_snapshot_advances(
    open_connection: Callable[..., Connection],
) -> None:
    reader, writer = open_connection(), open_connection()
    reader.execute("begin")
    reader.execute("declare c cursor for select b from t order by a")
    assert value(reader, "fetch 1 from c") == 0
    writer.execute("update t set b = 7")
    assert value(reader, "fetch 1 from c") == 0
    reader.execute("commit")


# ── Limits and cancellation ──────────────────────────────────────────────────────────────────────────────────────────

LONG_STATEMENTS = {
    "scan": "select count(*) from big where b like '%x%y%z%' or length(repeat(b, 20)) < 0",
    "sort": "select * from big x, (values (1), (2), (3)) y order by x.b, x.a desc limit 1",
    "join": "select count(*) from big x join big y on x.b < y.b and x.a = y.a + 1",
    "series": "select sum(g) from generate_series(1, 100000000) g",
    "sleep": "select pg_sleep(60)",
    "sleep_each": "select pg_sleep(0.01) from big",
    "update": "update big set b = b || 'x'",
    "insert": "insert into u select a + 1000000 from big",
    "create_index": "create index i on big (b)",
    "create_table_as": "create table copied as select x.* from big x, (values (1), (2), (3)) y",
    "alter": "alter table big alter column b type varchar(100)",
    "copy": "copy (select x.* from big x, (values (1), (2), (3), (4), (5)) y) to stdout",
    "cursor": "declare c cursor with hold for select x.* from big x, (values (1), (2)) y",
    "execute": "execute p",
    "explain": "explain analyze select sum(g) from generate_series(1, 100000000) g",
    "declared_sum": "with recursive r(n) as (select 1 union all select n + 1 from r) select count(*) from r",
}


@pytest.mark.parametrize("name", LONG_STATEMENTS)
def test_statement_timeout(node: Server, raw: RawClient, name: str) -> None:
    raw.query("prepare p as select sum(g) from generate_series(1, 100000000) g")
    raw.query("set statement_timeout = 60")
    elapsed = node.stopwatch()
    received = raw.query(LONG_STATEMENTS[name])
    assert elapsed() < STOPPED_SECONDS_MAX
    fields = conflict(received)
    assert (fields["C"], fields["M"]) == ("57014", "canceling statement due to statement timeout")
    assert received[-1] == (b"Z", b"I")
    raw.query("set statement_timeout = 0")
    assert kinds(raw.query("select count(*) from u")) == "TDCZ"


def cancel(client: RawClient, address: tuple[str, int], key: bytes) -> None:
    with closing_raw(RawClient.to(address)) as canceller:
        canceller.send(b"\0\0\0\x10\x04\xd2\x16\x2e" + key)
        assert canceller.at_end()


@pytest.mark.parametrize("name", LONG_STATEMENTS)
@pytest.mark.parametrize("protocol", ["simple", "extended"])
def test_cancel(node: Server, open_connection: Callable[..., Connection], name: str, protocol: str) -> None:
    address = ("127.0.0.1", node.port)
    with closing_raw(RawClient.to(address)) as client:
        key = next(body for kind, body in client.start(search_path=SCHEMA) if kind == b"K")
        client.query("prepare p as select sum(g) from generate_series(1, 100000000) g")
        sql = LONG_STATEMENTS[name]
        client.send(query(sql) if protocol == "simple" else parse(sql) + bind() + execute() + SYNC)
        time.sleep(0.05)
        elapsed = node.stopwatch()
        cancel(client, address, key)
        received = client.read_until_ready()
        assert elapsed() < STOPPED_SECONDS_MAX
        fields = conflict(received)
        assert (fields["C"], fields["M"]) == ("57014", "canceling statement due to user request")
        assert kinds(client.query("select count(*) from u")) == "TDCZ"


def test_cancel_while_copying_in(node: Server, open_connection: Callable[..., Connection]) -> None:
    address = ("127.0.0.1", node.port)
    with closing_raw(RawClient.to(address)) as client:
        key = next(body for kind, body in client.start(search_path=SCHEMA) if kind == b"K")
        client.send(query("copy u from stdin"))
        assert client.read() is not None
        client.send(copy_data("1\n"))
        cancel(client, address, key)
        received = client.read_until_ready()
        assert conflict(received)["C"] == "57014"
        client.send(copy_data("2\n"), COPY_DONE)
        assert kinds(client.query("select * from u")) == "TCZ"


def test_cancel_of_an_idle_session_has_no_effect(node: Server, open_connection: Callable[..., Connection]) -> None:
    """A cancel request that arrives between statements must not cancel the next one."""
    address = ("127.0.0.1", node.port)
    with closing_raw(RawClient.to(address)) as client:
        key = next(body for kind, body in client.start(search_path=SCHEMA) if kind == b"K")
        cancel(client, address, key)
        assert kinds(client.query("select count(*) from big")) == "TDCZ"


def test_cancel_during_commit_leaves_a_known_outcome(open_connection: Callable[..., Connection]) -> None:
    """Whenever the cancel arrives, an acknowledged commit is visible and a failed one is not."""
    connection = open_connection()
    stop = threading.Event()

    def keep_cancelling() -> None:
        while not stop.is_set():
            connection.cancel()

    thread = threading.Thread(target=keep_cancelling)
    thread.start()
    kept = set()
    try:
        for number in range(60):
            try:
                connection.execute("begin")
                connection.execute("insert into u values (%s)", (number,))
                connection.execute("commit")
                kept.add(number)
            except errors.QueryCanceled:
                connection.execute("rollback")
    finally:
        stop.set()
        thread.join()
    assert {row[0] for row in open_connection().execute("select a from u")} == kept


def test_idle_timeouts(open_connection: Callable[..., Connection]) -> None:
    connection = open_connection()
    connection.execute("set idle_in_transaction_session_timeout = 50")
    time.sleep(0.1)
    connection.execute("begin; update t set b = 9 where a = 1")
    time.sleep(0.2)
    with pytest.raises(errors.IdleInTransactionSessionTimeout):
        connection.execute("select 1")
    other = open_connection()
    assert value(other, "select b from t where a = 1") == 0
    other.execute("set idle_session_timeout = 50")
    time.sleep(0.2)
    with pytest.raises(errors.IdleSessionTimeout):
        other.execute("select 1")


@pytest.mark.parametrize("begin", ["begin", "begin; select 1", "begin; select 1/0"])
def test_idle_in_transaction_however_it_began(raw: RawClient, begin: str) -> None:
    raw.query("set idle_in_transaction_session_timeout = 50")
    raw.query(begin)
    received = raw.read()
    assert received is not None
    assert error_fields(received[1])["C"] == "25P03"
    assert raw.at_end()


def test_idle_timer_stops_with_the_transaction(raw: RawClient) -> None:
    raw.query("set idle_in_transaction_session_timeout = 50")
    raw.query("begin")
    raw.query("commit")
    time.sleep(0.15)
    assert kinds(raw.query("select 1")) == "TDCZ"
    raw.query("set idle_session_timeout = 60")
    for _ in range(8):
        time.sleep(0.02)
        assert kinds(raw.query("select a from t where a = 1")) == "TDCZ"
    raw.query("set idle_session_timeout = 0")
    time.sleep(0.15)
    assert kinds(raw.query("select 1")) == "TDCZ"


@pytest.mark.parametrize(
    "sql",
    [
        "select * from big where a < 5000 order by b",
        "select b, count(*) from big where a < 5000 group by b",
        "select count(*) from big x join big y on x.b = y.b where x.a < 6000 and y.a < 6000",
        "select sum(a) over (order by b) from big where a < 3000",
    ],
)
def test_more_than_work_mem_spills_to_disk(raw: RawClient, sql: str) -> None:
    """The result is the same. temp_file_limit and the temporary file statistics work as in PostgreSQL."""
    expected = raw.query(sql)
    raw.query("set work_mem = '64kB'")
    before = _temporary_files(raw)
    assert raw.query(sql) == expected
    assert _temporary_files(raw) > before
    raw.query("set temp_file_limit = '100kB'")
    assert conflict(raw.query(sql))["C"] == "53400"
    raw.query("reset temp_file_limit")
    raw.query("reset work_mem")
    assert kinds(raw.query("select a from t where a = 1")) == "TDCZ"


def _temporary_files(raw: RawClient) -> int:
    rows = raw.query(
        "select temp_files from pg_stat_database where datname = current_database() and temp_bytes >= temp_files"
    )
    return int(next(body[6:] for kind, body in rows if kind == b"D"))


# ── Slow and disconnecting clients ───────────────────────────────────────────────────────────────────────────────────


def test_slow_reader_does_not_block_other_sessions(node: Server, open_connection: Callable[..., Connection]) -> None:
    other = open_connection()
    value(other, "select count(*) from big")
    before = node.resident_bytes
    with closing_raw(RawClient.to(("127.0.0.1", node.port))) as client:
        client.start(search_path=SCHEMA)
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        client.send(query("select x.a, x.b, y.b from big x, (select b from big where a < 10) y"))  # 2 million rows
        time.sleep(0.5)
        elapsed = node.stopwatch()
        for _ in range(20):
            value(other, "select b from t where a = 1")
        assert elapsed() < 1.0
        assert node.resident_bytes - before < 64 << 20
    wait_until(lambda: sessions(other) == 1)


def sessions(connection: Connection) -> object:
    return value(connection, "select count(*) from pg_stat_activity where state is not null")


def test_long_results_stream(node: Server, open_connection: Callable[..., Connection]) -> None:
    connection = open_connection()
    before = node.resident_bytes
    with connection.cursor() as cursor:
        cursor.execute("select a, b from big where a < 100000 order by a")
        rows = cursor.fetchall()
    assert len(rows) == 100_000
    assert rows[99_999] == (99_999, "row number 99999")
    assert node.resident_bytes - before < 96 << 20


def test_disconnect_rolls_back(node: Server, open_connection: Callable[..., Connection]) -> None:
    other = open_connection()
    wait_until(lambda: sessions(other) == 1)
    beginnings = [
        [query("begin"), query("update t set b = 99 where a = 1")],
        [query("begin; update t set b = 99 where a = 1; select pg_sleep(60)")],
        [query("select pg_sleep(60)")],
        [query("copy t from stdin"), copy_data("77\t1\n")],
        [query("begin"), parse("select * from big") + bind() + execute(1)],
        [query("begin"), query("declare c cursor for select * from big"), query("fetch 1 from c")],
        [query("select count(*) from big x, big y")],
        [parse("insert into t values (78, 1)") + bind() + execute()],
        [message(b"Q", b"select 1\0")[:-3]],
    ]
    for data in beginnings:
        client = RawClient.to(("127.0.0.1", node.port))
        client.start(search_path=SCHEMA)
        client.send(*data)
        time.sleep(0.03)
        assert sessions(other) == 2
        client.close()
        wait_until(lambda: sessions(other) == 1)
    assert other.execute("select * from t order by a").fetchall() == [(1, 0), (2, 0), (3, 0)]


def test_disconnect_with_commit_in_flight(node: Server, open_connection: Callable[..., Connection]) -> None:
    """The transaction commits although its client is gone, and the node keeps running."""
    for number in range(20):
        client = RawClient.to(("127.0.0.1", node.port))
        client.start(search_path=SCHEMA, client_connection_check_interval="0")  # however long a gateway needs
        client.send(query(f"insert into u values ({number})"))
        client.close()
    other = open_connection()
    wait_until(lambda: sessions(other) == 1)
    wait_until(lambda: value(other, "select count(*) from u") == 20)


# ── Lock waits and sequences ─────────────────────────────────────────────────────────────────────────────────────────

CLIENTS = 16
TURNS = 15


def test_a_hot_row_is_shared_without_retries(open_connection: Callable[..., Connection]) -> None:
    def increment(block: bool) -> None:
        connection = open_connection()
        for _ in range(TURNS):
            if block:
                connection.execute("begin")
                connection.execute("select b from t where a = 1")
            connection.execute("update t set b = b + 1 where a = 1")
            if block:
                connection.execute("commit")

    with ThreadPoolExecutor(CLIENTS) as pool:
        for done in [pool.submit(increment, number % 2 == 0) for number in range(CLIENTS)]:
            done.result()
    assert value(open_connection(), "select b from t where a = 1") == CLIENTS * TURNS


@pytest.mark.parametrize("ending", ["commit", "rollback", "error", "disconnect", "terminate"])
def test_waiter_continues_when_the_lock_holder_ends(open_connection: Callable[..., Connection], ending: str) -> None:
    waiting, holder, observer = open_connection(), open_connection(), open_connection()
    holder.execute("begin")
    holder.execute("update t set b = b + 1 where a = 1")
    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(waiting.execute, "update t set b = b + 10 where a = 1")
        blocking = f"select pg_blocking_pids({waiting.info.backend_pid})"
        wait_until(lambda: value(observer, blocking) == [holder.info.backend_pid])
        locks = observer.execute(
            "select w.pid, h.pid from pg_locks w join pg_locks h using (transactionid) where not w.granted and "
            "h.granted"
        )
        assert locks.fetchall() == [(waiting.info.backend_pid, holder.info.backend_pid)]
        activity = f"select wait_event_type from pg_stat_activity where pid = {waiting.info.backend_pid}"
        assert value(observer, activity) == "Lock"
        if ending == "error":
            with pytest.raises(errors.DivisionByZero):
                holder.execute("select 1/0")
        elif ending == "disconnect":
            holder.close()
        elif ending == "terminate":
            observer.execute("select pg_terminate_backend(%s)", (holder.info.backend_pid,))
        else:
            holder.execute(ending)
        done.result()
    assert value(observer, "select b from t where a = 1") == (11 if ending == "commit" else 10)


def test_lock_wait_can_be_canceled(open_connection: Callable[..., Connection]) -> None:
    waiting, holder, observer = open_connection(), open_connection(), open_connection()
    holder.execute("begin")
    holder.execute("update t set b = b + 1 where a = 1")
    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(waiting.execute, "update t set b = b + 10 where a = 1")
        blocking = f"select cardinality(pg_blocking_pids({waiting.info.backend_pid}))"
        wait_until(lambda: value(observer, blocking) == 1)
        observer.execute("select pg_cancel_backend(%s)", (waiting.info.backend_pid,))
        with pytest.raises(errors.QueryCanceled):
            done.result()
    holder.execute("commit")
    waiting.execute("update t set b = b + 10 where a = 1")
    assert value(observer, "select b from t where a = 1") == 11


def test_sequences_never_repeat(open_connection: Callable[..., Connection]) -> None:
    administrator = open_connection()
    administrator.execute("drop sequence if exists s")
    administrator.execute("create sequence s")
    administrator.execute("drop table if exists serial_rows")
    administrator.execute("create table serial_rows (id bigserial primary key, v int)")

    def draw(number: int) -> list[object]:
        connection = open_connection()
        values = []
        for turn in range(40):
            if turn % 4 == 0:
                connection.execute("begin")
                values.append(value(connection, "select nextval('s')"))
                connection.execute("rollback")
            elif turn % 4 == 1:
                values.append(value(connection, "select nextval('s')"))
            elif turn % 4 == 2:
                values.extend(row[0] for row in connection.execute("select nextval('s') from generate_series(1, 50)"))
            else:
                connection.execute("insert into serial_rows (v) values (%s)", (number,))
        return values

    with ThreadPoolExecutor(8) as pool:
        drawn = [item for values in pool.map(draw, range(8)) for item in values]
    assert len(drawn) == len(set(drawn)) == 8 * (20 + 500)
    assert value(administrator, "select count(*) from serial_rows") == 80


# ── Timestamps ───────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("prepared", [False, True])
def test_transaction_timestamp_is_the_time_of_begin(
    open_connection: Callable[..., Connection], *, prepared: bool
) -> None:
    """The transaction must not reuse the timestamp that the preceding statement asked for."""
    connection = open_connection(autocommit=True)
    for _ in range(3):  # By the third round, every statement is cached by its text or prepared.
        before = connection.execute("select statement_timestamp()", prepare=prepared).fetchone()
        time.sleep(0.02)
        connection.execute("begin", prepare=prepared)
        time.sleep(0.02)
        row = connection.execute("select now(), statement_timestamp()", prepare=prepared).fetchone()
        connection.execute("commit", prepare=prepared)
        assert before is not None
        assert row is not None
        assert (row[0] - before[0]).total_seconds() >= 0.02  # type: ignore[operator]
        assert (row[1] - row[0]).total_seconds() >= 0.02  # type: ignore[operator]


@pytest.mark.parametrize("terms", [3_900, 20_000])
def test_too_deeply_nested_expression_is_rejected(node: Server, terms: int) -> None:
    """The shorter text is parsed in the node process, the longer one in a forked worker."""
    with node.connect() as connection:
        with pytest.raises(errors.StatementTooComplex):
            connection.execute(f"select {' + '.join(['a'] * terms)} from {SCHEMA}.big limit 1".encode())
        assert connection.execute("select 1").fetchone() == (1,)


def test_the_deepest_domain_check_has_stack_left(node: Server) -> None:
    """Otherwise a role could make the stack overflow while a sequence or a lock is half changed."""

    def fails(depth: int, brackets: int = 1) -> bool:
        try:
            connection.execute("select array[%s::int, %s::int]::deep is null", [depth, brackets])
        except errors.StatementTooComplex:
            return True
        return False

    with node.connect(options=f"-c search_path={SCHEMA}") as connection:
        connection.execute(
            "create domain deep as int[]; alter domain deep add check (case when value[1] > 0 "
            "then array[value[1] - 1, value[2]]::deep is not null "
            "else (repeat('[', value[2]) || repeat(']', value[2]))::jsonb is not null end)"
        )
        deepest = bisect_left(range(10_000), True, key=fails)
        assert 1000 < deepest < 10_000
        assert not fails(deepest - 20, brackets=500)


@pytest.mark.release
def test_the_objects_that_routines_roll_back_are_limited(node: Server) -> None:
    create = f"create type {SCHEMA}.undone as enum {tuple(map(str, range(1000)))}"
    attempt = f"begin {create}; raise 'undo'; exception when others then null; end"
    with node.connect() as connection:
        for _ in range(2):
            connection.execute(f"do $$ begin for i in 1..60 loop {attempt}; end loop; end $$".encode())
        with pytest.raises(errors.ProgramLimitExceeded, match="rolled back"):
            connection.execute(f"do $$ begin loop {attempt}; end loop; end $$".encode())


def test_set_constraints_applies_to_already_prepared_statements(node: Server) -> None:
    with node.connect() as connection:
        connection.execute(f"set search_path = {SCHEMA}")
        connection.execute("create table parent (a int primary key)")
        connection.execute("create table child (a int references parent deferrable initially immediate)")
        connection.execute("insert into parent values (1)")
        connection.execute("begin")
        for _ in range(3):
            connection.execute("insert into child values (%b)", (1,), prepare=True)
        connection.execute("set constraints all deferred")
        connection.execute("insert into child values (%b)", (2,), prepare=True)
        connection.execute("insert into parent values (2)")
        connection.execute("commit")
        assert connection.execute("select count(*) from child").fetchone() == (4,)


def test_now_literal_is_the_time_of_its_own_message(node: Server) -> None:
    """It is not the time of the session's previous statement, nor of another session that sent the same text."""

    def read_time(connection: Connection, expression: str, *values: str, prepare: bool = False) -> datetime:
        found = connection.execute(f"select {expression}", values or None, prepare=prepare, binary=True).fetchone()
        assert found is not None
        assert isinstance(found[0], datetime)
        return found[0]

    with node.connect() as first, node.connect() as second:
        for _ in range(3):
            for connection in (first, second):
                before = read_time(connection, "clock_timestamp()")
                time.sleep(0.002)
                given = read_time(connection, "%s::timestamptz", "now")
                prepared = read_time(connection, "%s::timestamptz", "now", prepare=True)
                written = read_time(connection, "timestamptz 'now'")
                rounded = read_time(connection, "timestamptz(6) 'now'")
                assert before < given <= prepared <= written <= rounded


def test_the_removed_parameter_for_cross_region_locks_is_still_accepted(node: Server) -> None:
    name = "boreal.cross_region_locks"
    with node.connect(options=f"-c {name}=always") as connection:
        connection.execute(f"SET {name} = auto; CREATE ROLE upgraded LOGIN; ALTER ROLE upgraded SET {name} = auto")
        with node.connect(user="upgraded") as upgraded:
            assert value(upgraded, f"SHOW {name}") == "auto"
        connection.execute("DROP ROLE upgraded")


def test_pg_sleep_is_never_short(boreal: Server) -> None:
    """The event loop rounds this time down to whole milliseconds."""
    with boreal.connect() as connection:
        sleep = "pg_sleep(0.00549 + 0 * extract(epoch FROM statement_timestamp()))"  # The timestamp is read first.
        query = f"SELECT extract(epoch FROM clock_timestamp() - statement_timestamp()) FROM {sleep}".encode()
        assert min(seconds for _ in range(50) for (seconds,) in connection.execute(query)) >= 0.00549


@pytest.mark.parametrize("function", ["now()", "statement_timestamp()"])
def test_the_start_of_a_statement_precedes_its_waits(boreal: Server, function: str) -> None:
    with boreal.connect() as connection:
        query = f"SELECT clock_timestamp() - {function} >= '0.05 s' FROM pg_sleep(0.06)"
        assert connection.execute(query.encode()).fetchall() == [(True,)]


@pytest.mark.parametrize("protocol", ["simple", "pipeline"])
def test_an_implicit_transaction_starts_before_the_waits_of_its_first_statement(boreal: Server, protocol: str) -> None:
    statements = ["SELECT pg_sleep(0.06)", "SELECT clock_timestamp() - now() >= '0.05 s'"]
    with boreal.connect() as connection:
        for _ in range(3):  # Cached plans take other paths.
            if protocol == "simple":
                cursor = connection.execute("; ".join(statements).encode())
                cursor.nextset()
            else:
                with connection.pipeline():
                    _, cursor = [connection.execute(each.encode()) for each in statements]
            assert cursor.fetchall() == [(True,)]


_FIRST_IN_PIPELINE = {
    "constant": "SELECT 1",
    "point read": "SELECT v FROM pipelined WHERE id = 1",
    "scan": "SELECT sum(v) FROM pipelined",
    "point write": "UPDATE pipelined SET v = v WHERE id = 2 RETURNING v",
    "larger write": "UPDATE pipelined SET v = v WHERE id > 1 RETURNING v",
}


@pytest.mark.parametrize("first", _FIRST_IN_PIPELINE)
@pytest.mark.parametrize("server", ["boreal", "oracle"])
def test_a_pipeline_has_the_time_and_the_snapshot_of_its_first_statement(
    request: pytest.FixtureRequest, server: str, first: str
) -> None:
    connect = partial(psycopg.connect, request.getfixturevalue(server).dsn, autocommit=True)
    later = b"SELECT clock_timestamp() - now() >= '0.01 s', v FROM pipelined WHERE id = 1"
    with connect() as connection, connect() as other:
        other.execute("CREATE TABLE pipelined (id int PRIMARY KEY, v int); INSERT INTO pipelined VALUES (1, 0), (2, 0)")
        connection.execute("SET default_transaction_isolation = 'repeatable read'")
        try:
            for value in range(8):  # Cached plans and prepared statements take other paths.
                with connection.pipeline():
                    connection.execute(_FIRST_IN_PIPELINE[first].encode()).fetchall()
                    other.execute("UPDATE pipelined SET v = v + 1 FROM pg_sleep(0.02) WHERE id = 1")
                    cursor = connection.execute(later)
                assert cursor.fetchall() == [(True, value)]
        finally:
            other.execute("DROP TABLE pipelined")
