"""Routines among other sessions: lock waits, cancellation, and the places where they cannot simply be called.

Goal: a function that waits for a lock takes effect once and sees the holder's commit, as in PostgreSQL. An endless one
can be canceled and does not delay other sessions. Results without concurrency are compared with PostgreSQL's in
sql/routines.sql and sql/plpgsql.sql.
"""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from typing import Any

import psycopg
import pytest
from psycopg import errors

from tests.oracle import Oracle
from tests.server import Server

Connection = psycopg.Connection[Any]

SCHEMA = """
DROP SCHEMA IF EXISTS coded CASCADE; CREATE SCHEMA coded;
CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0), (2, 0);
CREATE TABLE log (n int);
CREATE FUNCTION touch(n int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
  IF n = 3000 THEN
    INSERT INTO log VALUES (n); RAISE NOTICE 'once'; UPDATE t SET v = v + 1 WHERE id = 1 RETURNING v INTO n;
  END IF;
  RETURN n;
END $$;
CREATE FUNCTION put(k int) RETURNS void LANGUAGE plpgsql AS $$ BEGIN LOOP
  UPDATE t SET v = v + 1 WHERE id = k;
  EXIT WHEN found;
  BEGIN INSERT INTO t VALUES (k, 1); RETURN; EXCEPTION WHEN unique_violation THEN NULL; END;
END LOOP; END $$;
CREATE FUNCTION after_lock() RETURNS int LANGUAGE plpgsql AS $$ BEGIN
  PERFORM pg_advisory_xact_lock(35); UPDATE t SET v = (SELECT v FROM t WHERE id = 1) + 1 WHERE id = 2;
  RETURN (SELECT sum(v) FROM t);
END $$;
CREATE FUNCTION impatient() RETURNS text SET lock_timeout = 50 LANGUAGE plpgsql AS $$ BEGIN
  DELETE FROM t; RETURN 'deleted';
EXCEPTION WHEN lock_not_available THEN RETURN 'busy';
END $$;
CREATE PROCEDURE in_steps(INOUT n int) LANGUAGE plpgsql AS $$ BEGIN
  INSERT INTO log VALUES (0); COMMIT; n := touch(n);
END $$;
CREATE FUNCTION endless(int) RETURNS boolean IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
  LOOP BEGIN EXIT WHEN $1 > 0; EXCEPTION WHEN OTHERS THEN NULL; END; END LOOP;
  RETURN $1 < 10;
END $$;
CREATE DOMAIN checked AS int CHECK (endless(VALUE))
"""


def connect(dsn: str) -> Connection:
    return psycopg.connect(dsn, autocommit=True, options="-c search_path=coded")


@pytest.fixture
def session(boreal: Server) -> Iterator[Connection]:
    with connect(boreal.dsn) as connection:
        connection.execute(SCHEMA)
        yield connection
        connection.execute("DROP SCHEMA coded CASCADE")


def after_waiting(dsn: str, held: str, statement: str, setup: str = "") -> list[object]:
    """Run `statement` until it waits for a transaction that has run `held`, commit that, and return all effects."""
    with connect(dsn) as holder, connect(dsn) as waiter, connect(dsn) as watcher, ThreadPoolExecutor() as pool:
        holder.execute(f"{SCHEMA}; {setup}")
        notices: list[object] = []
        waiter.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        with holder.transaction():
            holder.execute(held)
            result = pool.submit(lambda: waiter.execute(statement).fetchall())
            while not result.done() and not watcher.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchall():
                time.sleep(0.01)
            if "impatient" in statement:
                result.result()
        effects = [result.result(), notices, *holder.execute("TABLE t UNION ALL SELECT 0, n FROM log ORDER BY 1, 2")]
        holder.execute("DROP SCHEMA coded CASCADE")
        return effects


@pytest.mark.parametrize(
    ("held", "statement"),
    [
        ("UPDATE t SET v = 10", "SELECT touch(n) FROM generate_series(1, 3000) n"),
        ("UPDATE t SET v = 10", "CALL in_steps(3000)"),
        ("UPDATE t SET v = 10", "SELECT impatient()"),
        ("INSERT INTO t VALUES (3, 10)", "SELECT put(3)"),
        ("DELETE FROM t", "SELECT put(1)"),
        ("SELECT pg_advisory_xact_lock(35); UPDATE t SET v = 10 WHERE id = 1", "SELECT after_lock()"),
        ("SELECT pg_advisory_xact_lock(35); UPDATE t SET v = 10", "SELECT after_lock()"),
    ],
)
def test_waiting_routine_takes_effect_once(boreal: Server, oracle: Oracle, held: str, statement: str) -> None:
    assert after_waiting(boreal.dsn, held, statement) == after_waiting(oracle.dsn, held, statement)


@pytest.mark.parametrize(
    ("held", "body"),
    [
        ("DELETE FROM t", "INSERT INTO t VALUES (1, 5) ON CONFLICT DO NOTHING"),
        ("DELETE FROM t", "INSERT INTO log SELECT v FROM t; UPDATE t SET v = 1; n := (SELECT count(*) FROM t)"),
        ("UPDATE t SET v = 7", "FOR n IN SELECT v FROM t LOOP INSERT INTO log VALUES (n); END LOOP"),
        ("UPDATE t SET v = 7", "OPEN c FOR SELECT v FROM t; FETCH c INTO n"),
        ("UPDATE t SET v = 7", "CREATE TABLE copied AS TABLE t; n := (SELECT sum(v) FROM copied)"),
        ("UPDATE t SET v = 7", "REFRESH MATERIALIZED VIEW sums; n := (TABLE sums)"),
        ("UPDATE t SET v = 7", "EXECUTE 'PREPARE p AS SELECT sum(v) FROM t'; EXECUTE 'EXECUTE p' INTO n"),
        ("UPDATE t SET v = 7", "n := total()"),
        ("UPDATE t SET v = id", "CREATE UNIQUE INDEX ON t (v)"),
        ("CREATE OR REPLACE FUNCTION total() RETURNS int RETURN -1", "n := total()"),
        ("CREATE TABLE added AS SELECT 4", "n := (TABLE added)"),
        ("CREATE TABLE added ()", "DROP TABLE IF EXISTS added; n := (to_regclass('added') IS NULL)::int"),
        ("CREATE TABLE added ()", "n := (SELECT count(*) FROM pg_tables WHERE schemaname = 'coded')"),
        ("ALTER TABLE log ADD w int", "INSERT INTO log (n, w) VALUES (1, 2) RETURNING w INTO n"),
    ],
)
def test_statement_in_a_routine_sees_earlier_commits(boreal: Server, oracle: Oracle, held: str, body: str) -> None:
    """Each statement sees what was committed while the routine waited. The calling statement does not."""
    block = (
        f"#variable_conflict use_column\nDECLARE n int; c refcursor; BEGIN PERFORM pg_advisory_xact_lock(35); {body};"
    )
    setup = f"""
        CREATE MATERIALIZED VIEW sums AS SELECT sum(v) FROM t;
        CREATE FUNCTION total() RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT sum(v) FROM t); END';
        CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS $$ {block} RETURN n; END $$;
        CREATE PROCEDURE p(INOUT result int) LANGUAGE plpgsql AS $$ {block} result := n; END $$"""
    held = f"SELECT pg_advisory_xact_lock(35); {held}"
    only_reads = body.startswith(("n :=", "OPEN"))  # A write may make the calling statement run again.
    for statement in ("SELECT f(), (SELECT sum(v) FROM t)" if only_reads else "SELECT f()", "CALL p(0)"):
        assert after_waiting(boreal.dsn, held, statement, setup) == after_waiting(oracle.dsn, held, statement, setup)


def test_concurrent_calls_lose_no_updates(boreal: Server, session: Connection) -> None:
    def work(_: int) -> None:
        with connect(boreal.dsn) as connection:
            for number in range(30):
                connection.execute("SELECT put(%s)", (number % 6,))

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(work, range(6)))
    assert session.execute("SELECT count(*), min(v), max(v) FROM t").fetchall() == [(6, 30, 30)]


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT endless(0)",
        "DO 'BEGIN LOOP END LOOP; END'",
        "DO 'BEGIN FOR i IN 1..2000000000 LOOP UPDATE t SET v = i; END LOOP; END'",
        "INSERT INTO t VALUES (3, 0::checked)",
        "SELECT '{0}'::checked[]",
        "DO 'BEGIN PERFORM count(*) FROM generate_series(1, 1e12); END'",
    ],
)
def test_endless_routine_yields_and_can_be_canceled(boreal: Server, session: Connection, statement: str) -> None:
    with connect(boreal.dsn) as looping, ThreadPoolExecutor() as pool:
        result = pool.submit(looping.execute, statement)
        while not session.execute("SELECT 1 FROM pg_stat_activity WHERE query = %s", (statement,)).fetchall():
            assert not result.done(), result.exception()
        for _ in range(20):
            assert session.execute("SELECT sum(v) FROM t").fetchall() == [(0,)]
        looping.cancel()
        assert isinstance(result.exception(), errors.QueryCanceled)
        looping.execute("SET statement_timeout = 30")
        with pytest.raises(errors.QueryCanceled):
            looping.execute(statement)


def test_terminated_session_releases_the_locks_of_its_routine(boreal: Server, session: Connection) -> None:
    statement = (
        "DO 'BEGIN DELETE FROM t; PERFORM pg_advisory_lock(35); PERFORM endless(0); EXCEPTION WHEN OTHERS THEN END'"
    )
    with connect(boreal.dsn) as looping, ThreadPoolExecutor() as pool:
        process = looping.info.backend_pid
        result = pool.submit(looping.execute, statement)
        while not session.execute("SELECT 1 FROM pg_locks WHERE locktype = 'advisory'").fetchall():
            assert not result.done(), result.exception()
        session.execute("SELECT pg_terminate_backend(%s)", (process,))
        assert isinstance(result.exception(), errors.AdminShutdown)
    assert session.execute("UPDATE t SET v = 1").rowcount == 2


def test_parameters_and_prepared_calls(session: Connection) -> None:
    for _ in range(2):
        assert session.execute("CALL in_steps(%s::int)", (7,), prepare=True).fetchall() == [(7,)]
        assert session.execute("SELECT %s::checked", ("3",), prepare=True).fetchall() == [(3,)]
        with pytest.raises(errors.CheckViolation):
            session.execute("SELECT %s::checked", ("30",), prepare=True)
        assert session.execute("SELECT touch(%s)", (1,), prepare=True).fetchall() == [(1,)]
    session.execute("CREATE OR REPLACE FUNCTION touch(n int) RETURNS int RETURN -n")
    assert session.execute("SELECT touch(%s)", (1,), prepare=True).fetchall() == [(-1,)]


def test_slow_check_of_a_parameter_runs_in_a_task(session: Connection) -> None:
    body = "BEGIN FOR i IN 1..n LOOP END LOOP; RETURN EXISTS (SELECT FROM t); END"
    session.execute(f"CREATE FUNCTION slow(n int) RETURNS boolean LANGUAGE plpgsql AS '{body}'")
    session.execute("CREATE DOMAIN slow AS int CHECK (slow(VALUE))")
    for count in (1, 1, 1_000_000):
        for prepare in (True, False):
            assert session.execute("SELECT %s::slow", (str(count),), prepare=prepare).fetchall() == [(count,)]
        assert session.execute(f"SELECT cardinality('{{{count}}}'::slow[])").fetchall() == [(1,)]
        assert session.execute(f"SELECT pg_input_is_valid('{count}', 'slow')").fetchall() == [(True,)]
        query = "SELECT %s::text::slow[]::text FROM t WHERE id = 1"
        assert session.execute(query, (f"{{{count}}}",), prepare=True).fetchall() == [(f"{{{count}}}",)]
    session.execute("SET statement_timeout = 100")
    with pytest.raises(errors.QueryCanceled):  # Each element alone is fast.
        session.execute("SELECT %s::slow[]", (f"{{{','.join(['100000'] * 1000)}}}",), prepare=True)
    session.execute("RESET statement_timeout")


def test_expensive_statement_stays_in_the_node(session: Connection) -> None:
    """Without its call, each would move to a forked worker, whose changes to the session would be lost."""
    session.execute("CREATE FUNCTION made() RETURNS void LANGUAGE sql AS 'CREATE TABLE IF NOT EXISTS made ()'")
    for statement in ("SELECT made(), count(*) FROM generate_series(1, 3000000)", f"SELECT made(), '{'x' * 20_000}'"):
        session.execute(statement)
        session.execute("DROP TABLE made")


def test_functions_in_indexes_run_as_the_owner_and_in_a_session(session: Connection) -> None:
    session.execute("CREATE FUNCTION who(int) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT current_user::text'")
    session.execute("ALTER TABLE t OWNER TO pg_monitor")
    session.execute("CREATE INDEX CONCURRENTLY ON t (who(v))")
    with pytest.raises(errors.UniqueViolation, match=r"=\(pg_monitor\)"):
        session.execute("CREATE UNIQUE INDEX CONCURRENTLY ON t (who(v))")
    with pytest.raises(errors.FeatureNotSupported, match="invalid publication WHERE"):
        session.execute("CREATE PUBLICATION coded FOR TABLE t WHERE (who(v) = '')")


def test_jobs_for_definitions_with_functions(session: Connection) -> None:
    session.execute("ALTER TABLE t ADD CONSTRAINT c CHECK (endless(id)) NOT VALID")
    for statement in ("CREATE INDEX ASYNC ON t (endless(id))", "ALTER TABLE ASYNC t VALIDATE CONSTRAINT c"):
        [(job,)] = session.execute(statement).fetchall()
        assert session.execute("CALL sys.wait_for_job(%s)", (job,)).fetchall() == [(True,)]


@pytest.mark.parametrize(
    "statement",
    [
        "CREATE DOMAIN d AS int CHECK (touch(VALUE) > 0)",
        "CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW WHEN (touch(1) > 0)"
        " EXECUTE FUNCTION suppress_redundant_updates_trigger()",
    ],
)
def test_new_dependency_conflicts_with_drop(boreal: Server, session: Connection, statement: str) -> None:
    with connect(boreal.dsn) as dropping:
        dropping.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; DROP FUNCTION touch")
        session.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {statement}; COMMIT")
        with pytest.raises(errors.SerializationFailure):
            dropping.execute("COMMIT")


NO_ACTION = "SET CONSTRAINTS ALL DEFERRED NO ACTION"


@pytest.mark.parametrize(
    ("definition", "body", "error"),
    [
        ("CREATE TRIGGER g BEFORE INSERT ON t EXECUTE FUNCTION refuse()", "INSERT INTO t VALUES (3)", "P0001"),
        ("CREATE TRIGGER g AFTER DELETE ON log FOR EACH ROW EXECUTE FUNCTION refuse()", "DELETE FROM t", "P0001"),
        ("", "INSERT INTO log VALUES (3)", "23503"),
        ("", NO_ACTION, "42501"),
    ],
)
def test_no_action_stops_at_a_definer(session: Connection, definition: str, body: str, error: str) -> None:
    session.execute(
        f"""CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE EXCEPTION ''no''; END';
        ALTER TABLE log ADD FOREIGN KEY (n) REFERENCES t ON DELETE CASCADE; INSERT INTO log VALUES (1); {definition};
        CREATE PROCEDURE p() SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN {body}; END'""".encode()
    )
    with session.transaction(force_rollback=True), pytest.raises(psycopg.Error) as raised:
        session.execute(f"{NO_ACTION}; CALL p()".encode())
    assert raised.value.sqlstate == error


@pytest.mark.parametrize(
    ("guard", "is_refused"),
    [
        ("CREATE TABLE g (c int REFERENCES c ON DELETE RESTRICT)", True),
        ("CREATE TABLE g (c int REFERENCES c ON DELETE RESTRICT); GRANT UPDATE ON c TO PUBLIC", False),
        ("CREATE TABLE g (c int REFERENCES c (p) ON UPDATE RESTRICT); GRANT UPDATE ON c TO PUBLIC", True),
        ("CREATE TRIGGER g BEFORE DELETE ON c EXECUTE FUNCTION suppress_redundant_updates_trigger()", True),
    ],
)
def test_no_action_respects_what_protects_a_child(session: Connection, guard: str, is_refused: bool) -> None:
    session.execute(
        f"""CREATE TABLE p (a int PRIMARY KEY); INSERT INTO p VALUES (1);
        CREATE TABLE c (a int PRIMARY KEY, p int UNIQUE REFERENCES p ON DELETE CASCADE); INSERT INTO c VALUES (1, 1);
        GRANT INSERT, DELETE ON p, c TO PUBLIC; GRANT USAGE ON SCHEMA coded TO PUBLIC; {guard}""".encode()
    )
    outcome = pytest.raises(errors.InsufficientPrivilege, match="suspend") if is_refused else nullcontext()
    with session.transaction(force_rollback=True), outcome:
        session.execute(f"SET LOCAL ROLE pg_monitor; {NO_ACTION}; DELETE FROM p".encode())


def test_no_action_needs_ownership_of_partitions(session: Connection) -> None:
    session.execute(
        """CREATE TABLE p (a int) PARTITION BY LIST (a); CREATE TABLE p1 PARTITION OF p DEFAULT;
        CREATE TRIGGER g BEFORE UPDATE ON p1 FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
        ALTER TABLE p OWNER TO pg_monitor; GRANT USAGE ON SCHEMA coded TO PUBLIC"""
    )
    with session.transaction(force_rollback=True), pytest.raises(errors.InsufficientPrivilege, match='table "p1"'):
        session.execute(f"SET LOCAL ROLE pg_monitor; {NO_ACTION}; UPDATE p SET a = 1".encode())


@pytest.mark.parametrize(
    "statement",
    [
        "FOR i IN 1..12 LOOP EXECUTE format('CREATE TYPE c%s AS (a c%s, b c%2$s, c c%2$s)', i, i - 1); END LOOP",
        "FOR i IN 1..200 LOOP EXECUTE format('CREATE TYPE c%s AS (a c%s[])', i, i - 1); END LOOP",
        pytest.param(
            "FOR i IN 1..70 LOOP EXECUTE format('CREATE TABLE c%s (); COMMENT ON TABLE c%1$s IS %L', i, "
            "repeat('x', 1000000)); END LOOP",
            marks=pytest.mark.release,
        ),
        "PERFORM set_config('application_name', repeat('é', 1 << 20), true)",
        "PERFORM set_config(repeat('a.', 1 << 20) || 'a', '', true)",
        "EXECUTE format('ALTER FUNCTION put SET search_path = %L', repeat('a', 1 << 20))",
    ],
)
def test_limits_of_what_the_node_handles_in_one_step(session: Connection, statement: str) -> None:
    with pytest.raises(errors.ProgramLimitExceeded):
        session.execute(f"DO $do$ BEGIN CREATE TYPE c0 AS (a int); {statement}; END $do$".encode())


def test_bound_portal_loses_revoked_privileges(boreal: Server, session: Connection) -> None:
    session.execute("GRANT USAGE ON SCHEMA coded TO PUBLIC; GRANT ALL ON t TO pg_monitor")
    with connect(boreal.dsn) as other, socket.socket(fileno=os.dup(other.pgconn.socket)) as raw:
        other.execute("SET ROLE pg_monitor; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        raw.settimeout(None)

        def exchange(*messages: bytes) -> bytes:
            raw.sendall(b"".join([each[:1] + (len(each) + 3).to_bytes(4) + each[1:] for each in (*messages, b"S")]))
            reply = b""
            while reply[-6:-1] != b"Z\0\0\0\5":
                reply += raw.recv(4096)
            return reply

        exchange(b"P\0UPDATE t SET v = 1 WHERE id = 1\0\0\0", b"Bp\0\0" + bytes(6))
        session.execute("REVOKE ALL ON t FROM pg_monitor")
        assert b"42501" in exchange(b"Ep\0" + bytes(4))


def test_limits_of_a_body(session: Connection) -> None:
    with pytest.raises(errors.StatementTooComplex):
        session.execute(f"DO '{'BEGIN ' * 3000}{'END;' * 3000}'")
    with pytest.raises(errors.ProgramLimitExceeded, match="more than 64 MB"):
        session.execute("DO 'DECLARE a int[] := ARRAY[1]; BEGIN a[50000000] := 1; END'")


def test_case_statement_uses_the_collation_of_the_call(session: Connection) -> None:
    session.execute("CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false)")
    body = "BEGIN CASE $1 WHEN 'A' THEN RETURN true; ELSE RETURN false; END CASE; END"
    session.execute(f"CREATE FUNCTION is_a(text) RETURNS boolean LANGUAGE plpgsql AS $${body}$$")
    assert session.execute("SELECT is_a('a' COLLATE caseless), is_a('a')").fetchall() == [(True, False)]


def test_read_only_session_cannot_write_through_a_routine(boreal: Server, session: Connection) -> None:
    session.execute("CREATE AGGREGATE canceling(int) (SFUNC = int4pl, STYPE = int, FINALFUNC = pg_cancel_backend)")
    options = "-c search_path=coded -c boreal.read_only_session=on"
    with psycopg.connect(boreal.dsn, autocommit=True, options=options) as reader:
        assert reader.execute("SELECT touch(1)").fetchall() == [(1,)]
        for statement in ("SELECT put(1)", "CALL in_steps(1)", "DO 'BEGIN DROP TABLE t; END'", "SELECT canceling(1)"):
            with pytest.raises(errors.ReadOnlySqlTransaction):
                reader.execute(statement)
