"""Goal: no cancel, disconnect or failed COMMIT leaves half of some work or a lock behind, or stops the node."""

from __future__ import annotations

import socket
import struct
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any

import psycopg
import pytest
from psycopg import errors

from tests.server import ScaleOut, Server

Connection = psycopg.Connection[Any]

SCHEMA = """
DROP SCHEMA IF EXISTS cleanup CASCADE; CREATE SCHEMA cleanup; SET lock_timeout = '60s';
CREATE TABLE t (k int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0), (2, 0);
CREATE FUNCTION run(sql text) RETURNS bool LANGUAGE plpgsql AS 'BEGIN EXECUTE sql; RETURN true; END';
CREATE DOMAIN code AS text CHECK (run(VALUE))
"""


def connect(server: Server) -> Connection:
    return psycopg.connect(server.dsn, autocommit=True, sslmode="disable", options="-c search_path=cleanup")


@pytest.fixture
def db(boreal: Server) -> Iterator[Connection]:
    with connect(boreal) as connection:
        connection.execute(SCHEMA)
        yield connection
        connection.execute("DROP SCHEMA cleanup CASCADE")


@pytest.fixture
def other(boreal: Server, db: Connection) -> Iterator[Connection]:
    with closing(connect(boreal)) as connection:
        yield connection


def send(connection: Connection, *messages: bytes) -> socket.socket:
    """Send messages, each given as its type and body, in one packet."""
    raw = socket.fromfd(connection.fileno(), socket.AF_INET, socket.SOCK_STREAM)
    raw.settimeout(60)
    raw.sendall(b"".join([each[:1] + struct.pack("!I", len(each) + 3) + each[1:] for each in messages]))
    return raw


def exchange(connection: Connection, *messages: bytes) -> bytes:
    """Send messages and a Sync, and return the replies up to the transaction status."""
    with send(connection, *messages, b"S") as raw:
        received = b""
        while not received[:-1].endswith(b"Z\0\0\0\5"):
            received += (data := raw.recv(1000))
            assert data
    return received


def test_an_exception_handler_does_not_revive_a_failed_transaction(other: Connection) -> None:
    other.execute(
        "CREATE FUNCTION f() RETURNS bool STABLE LANGUAGE plpgsql AS 'BEGIN RAISE SQLSTATE ''22012''; "
        "EXCEPTION WHEN others THEN RETURN true; END'; CREATE DOMAIN d int CHECK (f())"
    )
    other.pgconn.prepare(b"p", b"ROLLBACK", other.execute("SELECT 'd'::regtype::oid").fetchone())
    with pytest.raises(errors.DivisionByZero):
        other.execute("BEGIN; UPDATE t SET v = 1 / (k - 2)")
    assert exchange(other, b"B\0p\0\0\0\0\1\0\0\0\0011\0\0").endswith(b"E")


def test_a_canceled_portal_does_not_resume(other: Connection) -> None:
    other.execute("BEGIN")
    sql = b"WITH d AS (DELETE FROM t RETURNING k) SELECT pg_sleep(5 * k) FROM d"
    other.pgconn.prepare(b"p", sql)
    exchange(other, b"Bc\0p\0\0\0\0\0\0\0")
    other.execute("SAVEPOINT a; SET statement_timeout = 200")
    assert b"C57014" in exchange(other, b"Ec\0\0\0\0\1")
    other.execute("ROLLBACK TO a")
    assert b"C55000" in exchange(other, b"Ec\0\0\0\0\0")


def test_a_cursor_of_do_survives_a_later_savepoint(other: Connection) -> None:
    other.execute("BEGIN; DO $$DECLARE c refcursor = 'c'; BEGIN OPEN c FOR SELECT 1; END$$; SAVEPOINT a; ROLLBACK TO a")
    assert other.execute("FETCH c").fetchall() == [(1,)]


@pytest.mark.release
def test_a_timeout_at_the_end_of_a_forked_worker_leaves_no_rows(other: Connection) -> None:
    other.execute("INSERT INTO t SELECT generate_series(3, 3000); CREATE TABLE u (k int PRIMARY KEY)")
    locked = "SELECT k FROM t WHERE (SELECT length(repeat(k::text, 3000000)) FROM t WHERE k = 1) > 0 FOR SHARE"
    timeout_ms = 150.0
    for _ in range(150):  # The timeout approaches the statement's duration.
        other.execute("BEGIN; SAVEPOINT a")
        try:
            other.execute(
                f"SET statement_timeout = {timeout_ms:.0f}; INSERT INTO u SELECT k FROM ({locked}) s ORDER BY -k;"
                "RESET statement_timeout"
            )
            timeout_ms *= 0.93
        except errors.QueryCanceled:
            timeout_ms *= 1.04
        other.execute("ROLLBACK TO a")
        assert other.execute("SELECT count(*) FROM u").fetchall() == [(0,)]
        other.execute("ROLLBACK")


def test_very_many_locked_bytes_lose_no_lock_and_no_notification(db: Connection, other: Connection) -> None:
    db.execute(
        "CREATE TABLE p (k text PRIMARY KEY); CREATE TABLE c (k text REFERENCES p); LISTEN cleanup;"
        "INSERT INTO p SELECT lpad(generate_series(1, 700)::text, 2000, '0')"
    )
    other.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; INSERT INTO c SELECT min(k) FROM p; TABLE p FOR KEY SHARE")
    db.execute("DELETE FROM p WHERE k::int = 1")
    with pytest.raises(errors.SerializationFailure):
        other.execute("COMMIT")
    for sql in ("TABLE p FOR UPDATE; UPDATE t SET v = 1", "INSERT INTO c TABLE p"):
        other.execute(f"{sql}; NOTIFY cleanup")
        assert len(list(db.notifies(timeout=60, stop_after=1))) == 1
    with pytest.raises(errors.ProgramLimitExceeded):
        other.execute("INSERT INTO p VALUES (repeat('x', 1100000))")
    other.execute("CREATE TABLE g (k text); CREATE INDEX ON g (k)")
    other.execute("INSERT INTO g VALUES (repeat('x', 8400000)); DELETE FROM g")  # Nothing remains of this entry.
    with pytest.raises(errors.ProgramLimitExceeded):
        other.execute("INSERT INTO p VALUES (repeat('x', 8400000)); DELETE FROM p WHERE k > 'x'")


@contextmanager
def while_waiting(db: Connection, run: Callable[[], Any]) -> Iterator[Future[Any]]:
    """Call `run` in a thread, and run the block and commit the transaction of `db` while it waits for a lock."""
    with ThreadPoolExecutor() as pool:
        result = pool.submit(run)
        try:
            while not (result.done() or db.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchall()):
                time.sleep(0.01)
            yield result
        finally:
            db.execute("COMMIT")


@pytest.mark.parametrize("size_bytes", [1, 3_000_000], ids=["node", "forked worker"])
def test_for_share_returns_the_latest_row(db: Connection, other: Connection, size_bytes: int) -> None:
    db.execute("BEGIN; SELECT pg_advisory_xact_lock(45)")
    wait = f"pg_advisory_xact_lock(45 + length(repeat(v::text, {size_bytes})) * 0)::text = ''"
    with while_waiting(db, partial(other.execute, f"SELECT v FROM t WHERE k = 1 AND {wait} FOR SHARE")) as result:
        db.execute("UPDATE t SET v = 1")
    assert result.result().fetchall() == [(1,)]
    other.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t")
    db.execute("UPDATE t SET v = 2")
    with pytest.raises(errors.SerializationFailure):
        other.execute("TABLE t FOR SHARE")


def test_a_function_in_ddl_does_not_read_new_rows_through_an_old_schema(db: Connection, other: Connection) -> None:
    db.execute(
        "CREATE TABLE p (k int) PARTITION BY LIST (k); CREATE TABLE l PARTITION OF p DEFAULT;"
        "CREATE FUNCTION f(bool) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN (TABLE p); END'"
    )
    db.execute("BEGIN; SELECT pg_advisory_xact_lock(45)")
    alter = "ALTER TABLE t ADD x int DEFAULT f(run('SELECT pg_advisory_xact_lock(45)'))"
    with while_waiting(db, partial(other.execute, alter)) as result:
        db.execute("ALTER TABLE p DETACH PARTITION l; INSERT INTO l VALUES (2)")
    assert result.result().execute("SELECT count(x) FROM t").fetchall() == [(0,)]


@pytest.mark.parametrize(
    "body",
    [
        "plpgsql AS $$DECLARE n int := count(*) FROM t; BEGIN PERFORM waits(); RETURN count(*) - n FROM t; END$$",
        "plpgsql AS 'BEGIN RETURN rows_of_t() + waits() - rows_of_t(); END'",
        "sql RETURN rows_of_t() + waits() - rows_of_t()",
    ],
)
@pytest.mark.parametrize("kind", ["STABLE", "IMMUTABLE"])
def test_a_read_only_function_that_do_calls_has_one_snapshot(
    db: Connection, other: Connection, body: str, kind: str
) -> None:
    db.execute(f"""CREATE FUNCTION rows_of_t() RETURNS int {kind} RETURN (SELECT count(*) FROM t);
        CREATE FUNCTION waits() RETURNS int {kind} LANGUAGE sql AS 'SELECT pg_advisory_xact_lock(45); SELECT 0';
        CREATE FUNCTION growth() RETURNS int {kind} LANGUAGE {body}""")
    db.execute("BEGIN; SELECT pg_advisory_xact_lock(45)")
    with while_waiting(db, partial(other.execute, "DO 'BEGIN ASSERT growth() = 0; END'")) as result:
        db.execute("INSERT INTO t VALUES (3, 3)")
    result.result()


@pytest.mark.parametrize("body", ["n := ({})", "OPEN c FOR {}; FETCH c INTO n; CLOSE c"])
def test_a_stable_function_does_not_read_old_rows_through_a_new_index(
    db: Connection, other: Connection, body: str
) -> None:
    body = body.format("SELECT count(*) FROM t WHERE v = 7")
    db.execute(
        "INSERT INTO t SELECT i, i FROM generate_series(3, 2000) i; CREATE FUNCTION g(bool) RETURNS bigint STABLE "
        f"LANGUAGE plpgsql AS 'DECLARE c refcursor; n int; BEGIN {body}; RETURN n; END'"
    )
    db.execute("BEGIN; SELECT pg_advisory_xact_lock(45)")
    other.execute("BEGIN; CREATE TABLE own ()")
    with while_waiting(db, partial(other.execute, "SELECT g(run('SELECT pg_advisory_xact_lock(45)'))")) as result:
        db.execute("CREATE INDEX ON t (v)")
    assert result.result().fetchall() == [(1,)]


@pytest.mark.parametrize(
    "sql",
    [
        "PREPARE p(code) AS SELECT count(*) FROM t WHERE v = 7; EXECUTE p({})",
        "CREATE MATERIALIZED VIEW m AS SELECT count(*), '{{SELECT pg_advisory_xact_lock(45)}}'::code[] "
        "FROM t WHERE v = 7; SELECT count FROM m",
        "DO $$DECLARE n int := g({}); BEGIN CREATE TABLE m AS SELECT n; END$$; TABLE m",
    ],
)
def test_no_plan_is_newer_than_its_snapshot(db: Connection, other: Connection, sql: str) -> None:
    db.execute(
        "INSERT INTO t SELECT i, i FROM generate_series(3, 2000) i; CREATE FUNCTION g(sql text) RETURNS int IMMUTABLE "
        "LANGUAGE plpgsql AS 'BEGIN EXECUTE sql; RETURN (SELECT count(*) FROM t WHERE v = 7); END'"
    )
    db.execute("BEGIN; SELECT pg_advisory_xact_lock(45)")
    other.execute("BEGIN; CREATE TABLE own ()")
    with while_waiting(db, partial(other.execute, sql.format("'SELECT pg_advisory_xact_lock(45)'"))) as result:
        db.execute("CREATE INDEX ON t (v)")
    assert result.result().nextset()
    assert result.result().fetchall() == [(1,)]


@pytest.mark.parametrize("where", ["node", "forked worker", "handler"])
@pytest.mark.parametrize(
    "locking", ["SELECT v FROM t {} FOR SHARE", "SELECT v FROM t {} FOR UPDATE", "DELETE FROM t {} RETURNING v"]
)
def test_an_outdated_locked_row_causes_no_error(db: Connection, other: Connection, locking: str, where: str) -> None:
    size_bytes = 3_000_000 if where == "forked worker" else 1
    wait = f"WHERE k = 1 AND pg_advisory_xact_lock(45 + length(repeat(v::text, {size_bytes})) * 0)::text = ''"
    sql = f"WITH x AS MATERIALIZED ({locking.format(wait)}) SELECT 1 / v FROM x"
    if where == "handler":
        body = f"BEGIN {sql} INTO n; EXCEPTION WHEN division_by_zero THEN n := -1; END"
        db.execute(f"CREATE FUNCTION f(OUT n int) LANGUAGE plpgsql AS $${body}$$")
        sql = "SELECT f()"
    db.execute("BEGIN; SELECT pg_advisory_xact_lock(45)")
    with while_waiting(db, partial(other.execute, sql)) as result:
        db.execute("UPDATE t SET v = 1")
    assert result.result().fetchall() == [(1,)]


@pytest.mark.parametrize("ddl", ["CREATE INDEX ON t (f(v))", "SELECT; CREATE INDEX ON t (f(v))"])
@pytest.mark.parametrize("write", ["DELETE FROM t", "EXECUTE p", "EXPLAIN ANALYZE DELETE FROM t"])
def test_a_function_cannot_write_during_an_index_build(db: Connection, ddl: str, write: str) -> None:
    db.execute(f"PREPARE p AS DELETE FROM t; CREATE FUNCTION f(int) RETURNS bool IMMUTABLE RETURN run('{write}')")
    with pytest.raises(errors.FeatureNotSupported, match="a write by a function"):
        db.execute(ddl)
    db.execute("CREATE TABLE log (); ALTER TABLE t ADD x bool DEFAULT run('INSERT INTO log DEFAULT VALUES')")


@pytest.mark.parametrize("sql", ["ALTER TABLE t RENAME TO former", "DROP TABLE t"])
def test_lock_table_resolves_its_names_after_a_wait(db: Connection, other: Connection, sql: str) -> None:
    db.execute(f"BEGIN; {sql}")
    with while_waiting(db, partial(other.execute, "BEGIN; LOCK t")) as result:
        db.execute("CREATE TABLE t (k int)")
    result.result()
    with pytest.raises(errors.LockNotAvailable), db.transaction():
        db.execute("LOCK t NOWAIT")


def test_lock_table_refuses_a_table_that_only_its_snapshot_has(db: Connection, other: Connection) -> None:
    other.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t")
    db.execute("DROP TABLE t; CREATE TABLE t ()")
    other.execute("LOCK t IN ACCESS SHARE MODE")
    with pytest.raises(errors.SerializationFailure):
        other.execute("LOCK t")


def test_the_reads_of_a_canceled_worker_count(db: Connection, other: Connection) -> None:
    other.execute("CREATE TABLE u AS SELECT 1 a")
    db.execute("BEGIN; SELECT pg_advisory_xact_lock(45)")
    other.execute("BEGIN ISOLATION LEVEL SERIALIZABLE; SAVEPOINT a")
    read = "SELECT v + 45 FROM t WHERE k = length(repeat(a::text, 3000000)) / 3000000"
    with while_waiting(db, partial(other.execute, f"SELECT pg_advisory_xact_lock(({read})) FROM u")) as result:
        other.cancel()
        assert isinstance(result.exception(), errors.QueryCanceled)
        db.execute("UPDATE t SET v = 1")
    with pytest.raises(errors.SerializationFailure):
        other.execute("ROLLBACK TO a; UPDATE u SET a = 2; COMMIT")


@pytest.mark.release
def test_a_copy_that_has_waited_notices_ddl_of_another_region() -> None:
    cluster = ScaleOut(storage_nodes=1)
    cluster.new_gateway(region="far")
    with cluster, connect(cluster.gateways[0]) as db, connect(cluster.gateways[0]) as other:
        db.execute(f"{SCHEMA}; CREATE TABLE c (v int, k int REFERENCES t)")
        db.execute("BEGIN; TABLE t FOR UPDATE")

        def copy() -> None:
            with other.cursor().copy("COPY c FROM STDIN") as rows:
                rows.write("-5\t1\n-6\t1\n")

        with while_waiting(db, copy) as result, connect(cluster.gateways[1]) as far:
            # Under READ COMMITTED, the DDL would wait for the COPY's lock.
            far.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; ALTER TABLE c ADD CHECK (v > 0); COMMIT")
        assert isinstance(result.exception(), errors.SerializationFailure)


def test_cancel_in_a_bind_behind_a_commit(db: Connection, other: Connection) -> None:
    db.execute(
        "CREATE FUNCTION f(i int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN IF i = 1 THEN "
        "PERFORM pg_cancel_backend(pg_backend_pid()); END IF; RETURN true; END'; CREATE DOMAIN d int CHECK (f(VALUE))"
    )
    with pytest.raises(errors.QueryCanceled):
        other.execute("SELECT f(1)")
    other.pgconn.prepare(b"p", b"SELECT $1::d[]")
    other.pgconn.exec_prepared(b"p", [b"{0}"])
    with send(other, b"QNOTIFY x\0", b"B\0p\0\0\0\0\1\0\0\0\3{1}\0\0", b"S") as raw:
        received = b""
        while b"C57014" not in received:
            received += (data := raw.recv(1000))
            assert data


def test_a_large_value_does_not_stop_a_routine_in_parse(db: Connection) -> None:
    db.execute("BEGIN; SELECT 1")
    body = "UPDATE t SET v = 1 WHERE k = 1; SELECT repeat(k::text, 3000000) FROM t; UPDATE t SET v = -1 WHERE k = 2"
    assert not db.pgconn.prepare(b"", f"""SELECT '{{"{body}"}}'::code[]""".encode()).error_message
    db.execute("COMMIT")
    assert db.execute("SELECT sum(v), max(v) > 0 FROM t").fetchall() == [(0, True)]


def test_an_interrupted_rollback_removes_later_savepoints(other: Connection) -> None:
    other.execute("BEGIN; SAVEPOINT a; INSERT INTO t SELECT generate_series(3, 30000); SAVEPOINT b")
    with suppress(errors.QueryCanceled):
        other.execute("SET statement_timeout = 1")
    with suppress(errors.QueryCanceled):
        other.execute("ROLLBACK TO a")
    with suppress(errors.InvalidSavepointSpecification):
        other.execute("ROLLBACK TO b")
    other.execute("COMMIT")
    assert other.execute("SELECT count(*) FROM t").fetchall() in ([(2,)], [(30000,)])


def test_disconnect_during_a_rejected_commit(boreal: Server, db: Connection) -> None:
    for attempt in range(60):
        with closing(connect(boreal)) as loser:
            loser.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; UPDATE t SET v = 1")
            db.execute("UPDATE t SET v = 2")
            with send(loser, b"QCOMMIT\0") as raw:
                time.sleep(attempt * 2e-5)
                raw.shutdown(socket.SHUT_RDWR)


def test_socket_options_cannot_fail_a_cleanup(db: Connection, other: Connection) -> None:
    other.execute("SET tcp_keepalives_count = 1000; SELECT pg_advisory_lock(45)")
    other.execute("BEGIN; SET LOCAL tcp_keepalives_idle = 5; INSERT INTO t SELECT generate_series(3, 19000)")
    with send(other, b"QCOMMIT\0") as raw:
        raw.shutdown(socket.SHUT_RDWR)
    db.execute("SELECT pg_advisory_xact_lock(45)")


def test_temporary_rows_of_a_rejected_commit_are_gone(db: Connection, other: Connection) -> None:
    other.execute("CREATE TEMP TABLE own (a int)")
    other.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; INSERT INTO own VALUES (1); UPDATE t SET v = 1")
    db.execute("UPDATE t SET v = 2")
    with pytest.raises(errors.SerializationFailure):
        other.execute("COMMIT")
    other.execute("BEGIN")
    other.execute("COMMIT")
    assert other.execute("TABLE own").fetchall() == []


def test_a_retry_reads_consumed_changes_again(db: Connection, other: Connection) -> None:
    db.execute("CREATE PUBLICATION cleanup FOR TABLE t WITH (publish = 'insert')")
    other.execute("SELECT pg_create_logical_replication_slot('cleanup', 'pgoutput', true)")
    db.execute("INSERT INTO t VALUES (3, 0)")
    count = (
        "SELECT count(*) FROM pg_logical_slot_get_binary_changes("
        "'cleanup', NULL, NULL, 'proto_version', '1', 'publication_names', 'cleanup')"
    )
    db.execute("BEGIN; UPDATE t SET v = 1")
    update = f"UPDATE t SET v = n FROM ({count}) c (n) WHERE k = n - 3 RETURNING v"
    with while_waiting(db, partial(other.execute, update)) as result:
        pass
    assert result.result().fetchall() == [(4,)]  # Begin, Relation, Insert and Commit
    assert other.execute(count).fetchall() == [(0,)]
    other.execute("SELECT pg_drop_replication_slot('cleanup'); DROP PUBLICATION cleanup")


@pytest.mark.parametrize("read", ["SELECT count(*) INTO n FROM x WHERE v = 5", "OPEN c; FETCH c INTO n"])
def test_a_stable_function_does_not_use_an_index_that_its_view_lacks(db: Connection, read: str) -> None:
    with db.transaction(force_rollback=True):
        db.execute(f"""
            CREATE TABLE x (k int PRIMARY KEY, v int); INSERT INTO x VALUES (1, 5);
            CREATE FUNCTION build() RETURNS void LANGUAGE plpgsql AS 'BEGIN CREATE INDEX ON x (v); END';
            CREATE FUNCTION counted() RETURNS int STABLE LANGUAGE plpgsql AS
              'DECLARE c CURSOR FOR SELECT count(*) FROM x WHERE v = 5; n int; BEGIN {read}; RETURN n; END'
        """)
        with db.transaction(force_rollback=True):
            assert db.execute("SELECT build(), counted()").fetchall() == [("", 1)]
        db.execute("SELECT build()")
        assert db.execute("SELECT counted()").fetchall() == [(1,)]
