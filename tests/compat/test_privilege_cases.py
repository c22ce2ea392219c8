"""Attacks on privileges that take several sessions end as they do in PostgreSQL.

Method: run each case of `privilege_cases.txt` on both servers. A message must succeed on both with the same rows, or
be marked as failing. The reader's function `r.tell` must run only as the reader, who must never see the secret.
"""

from __future__ import annotations

import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext
from pathlib import Path

import pytest
from psycopg import errors

from frontend.builtin import registry
from frontend.builtin.lookup import CHECK_DOMAINS
from frontend.sql import functions
from tests.compat.random_security.sessions import Pair, Session
from tests.oracle import Oracle
from tests.server import ScaleOut, Server

SECRET = "TOPSECRET"
SETUP = f"""
CREATE SCHEMA o AUTHORIZATION sec_owner; CREATE SCHEMA r AUTHORIZATION sec_reader; GRANT USAGE ON SCHEMA o, r TO PUBLIC;
SET ROLE sec_owner;
CREATE TABLE o.secret AS SELECT '{SECRET}' AS s;
CREATE TABLE o.parent (a int PRIMARY KEY); INSERT INTO o.parent VALUES (1), (2);
GRANT REFERENCES ON o.parent TO sec_reader;
SET ROLE sec_reader;
CREATE FUNCTION r.tell(int) RETURNS int IMMUTABLE LANGUAGE plpgsql
  AS $$BEGIN RAISE WARNING 'as %', current_user; RETURN $1; END$$;
RESET ROLE"""
ROLES = {"admin": "postgres", "owner": "sec_owner", "reader": "sec_reader"}
OWN_REFUSALS = ("40001", "42501", "25001", "25P02")
"""The errors that may stand for another of PostgreSQL's: under an old snapshot, for AS OF, or after a "?" message."""
_TEXT = Path(__file__).with_name("privilege_cases.txt").read_text()
CASES = dict(re.findall(r"^== (.*)\n((?:.+\n)+)", _TEXT, re.MULTILINE))


@pytest.mark.parametrize("name", CASES)
def test_case(boreal: Server, oracle: Oracle, name: str) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        sessions = {each: pair.connect(role) for each, role in ROLES.items()}
        sessions["admin"].require(SETUP)
        for message in re.split(r"\n(?=\S)", CASES[name]):
            who, mark, sql = re.split(r"([:!?]) ", message, maxsplit=1)
            seen, right = sessions[who].run(sql)
            assert [bool(seen.error), bool(right.error)] == [mark != ":", mark == "!"], (
                message,
                seen.error,
                right.error,
            )
            assert seen.rows == right.rows or mark == "?", message
            if seen.error and right.error:
                assert seen.error[0] in (right.error[0], *OWN_REFUSALS), (message, seen.error, right.error)
            assert not [each for each in seen.notices - right.notices if re.match(r"as (?!sec_reader)", each)], message
            assert who != "reader" or SECRET not in str(seen), message


def test_custom_parameters_of_a_role_a_database_and_a_connection(boreal: Server, oracle: Oracle) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        pair.connect().require(
            "ALTER ROLE sec_reader SET app.a = 'role'; ALTER DATABASE random_security SET app.a = 'database';"
            "ALTER DATABASE random_security SET app.b = 'database'"
        )
        for dsn in (boreal.dsn, oracle.dsn):
            with closing(Session(f"{dsn} options='-c app.C=client'", "sec_reader").connection) as connection:
                for undone in ("", "SET app.a = 1; RESET app.a", "SET LOCAL app.b = 1", "SET app.c = 1; RESET ALL"):
                    connection.execute(f"BEGIN; {undone}; COMMIT".encode())
                    values = connection.execute("SELECT current_setting('app.' || unnest('{a,b,c}'::text[]))")
                    assert values.fetchall() == [("role",), ("database",), ("client",)], undone


@pytest.mark.parametrize("begin", ["", "BEGIN;"])
def test_a_definer_uses_the_current_names_after_its_caller_has_waited(
    boreal: Server, oracle: Oracle, begin: str
) -> None:
    define = "CREATE OR REPLACE FUNCTION o.f() RETURNS int STABLE SECURITY DEFINER SET search_path = o, pg_temp"
    with Pair(boreal.dsn, oracle.dsn) as pair, ThreadPoolExecutor() as pool:
        pair.connect().require(f"{SETUP}; {define} RETURN 0")
        for dsn in (boreal.dsn, oracle.dsn):
            admin, reader = Session(dsn, "postgres").connection, Session(dsn, "sec_reader").connection
            with closing(reader), closing(admin):
                admin.execute("SELECT pg_advisory_lock(1)")
                reader.execute(f"CREATE TEMP VIEW cfg AS SELECT 7 AS a; {begin}".encode())
                result = pool.submit(reader.execute, "SELECT o.f() FROM pg_advisory_xact_lock(1)")
                while not (result.done() or admin.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchall()):
                    time.sleep(0.01)
                admin.execute(f"CREATE TABLE o.cfg (a int); {define} LANGUAGE sql AS 'SELECT a FROM cfg'".encode())
                admin.execute("SELECT pg_advisory_unlock(1)")
                assert result.result().fetchall() in ([(0,)], [(None,)])  # the old or the new definition


def test_bulk_paths_and_parameters_do_not_hide_a_failed_definer(boreal: Server, oracle: Oracle) -> None:
    """The domain fails only the first time, so a path that tries again would keep the definer's row."""
    with Pair(boreal.dsn, oracle.dsn) as pair:
        pair.connect().require(
            """CREATE TABLE log (); CREATE SEQUENCE s; CREATE FUNCTION f() RETURNS bool SECURITY DEFINER
              LANGUAGE plpgsql AS $$BEGIN INSERT INTO log SELECT; IF nextval('s') = 1 THEN RAISE 'no'; END IF;
              RETURN true; END$$;
            CREATE FUNCTION g() RETURNS bool LANGUAGE sql AS 'SELECT f() FROM (VALUES (1)) v';
            CREATE DOMAIN d AS int CHECK (g()); CREATE TABLE t (a d[])"""
        )
        for session in pair.connect():
            connection = session.connection
            connection.execute("BEGIN; SAVEPOINT s")
            with pytest.raises(errors.RaiseException), connection.cursor().copy("COPY t FROM STDIN") as copy:
                copy.write("{1}\n")
            for values, parameters in ((", ".join(["('{1}')"] * 5000), ()), ("(%s)", ("{1}",))):
                connection.execute("ROLLBACK TO s; SELECT setval('s', 1, false)")
                with pytest.raises(errors.RaiseException):
                    connection.execute(f"INSERT INTO t VALUES {values}".encode(), parameters)


def test_revoking_connect_does_not_open_earlier_history(boreal: Server, oracle: Oracle) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        admin, revoke = pair.connect(), "REVOKE CONNECT ON DATABASE random_security FROM PUBLIC"
        admin.require(f"{revoke}; CREATE TABLE t AS SELECT 1 AS a; GRANT SELECT ON t TO PUBLIC")
        past = f"SELECT a FROM t AS OF POSITION {admin.boreal.values('SELECT max(position) FROM sys.journal')[0]}"
        admin.require("DELETE FROM t; GRANT CONNECT ON DATABASE random_security TO PUBLIC")
        reader = pair.connect("sec_reader").boreal
        assert reader.run(past).sqlstate == "42501"
        admin.require(revoke)
        assert reader.run(past).sqlstate == "42501"


def test_a_policy_needs_history_behind_an_invoker_view(boreal: Server, oracle: Oracle) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        admin, reader = pair.connect().boreal, pair.connect("sec_reader").boreal
        admin.connection.execute(
            """CREATE TABLE t AS SELECT 1; CREATE TABLE member AS SELECT;
            CREATE VIEW v WITH (security_invoker) AS TABLE member; ALTER TABLE t ENABLE ROW LEVEL SECURITY;
            CREATE POLICY p ON t USING (EXISTS (TABLE v));
            GRANT SELECT ON t, v, member TO PUBLIC; GRANT HISTORY ON t, v TO PUBLIC"""
        )
        past = f"TABLE t AS OF POSITION {admin.values('SELECT max(position) FROM sys.journal')[0]}"
        admin.connection.execute("DELETE FROM member")
        assert reader.run(past).sqlstate == "42501"
        admin.connection.execute("GRANT HISTORY ON member TO PUBLIC")
        assert reader.values(past) == ["1"]


def test_no_change_of_modes_makes_a_past_snapshot_writable(boreal: Server, oracle: Oracle) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        session = pair.connect().boreal
        pair.connect().require(
            """CREATE TABLE t (); CREATE FUNCTION toggle() RETURNS bool LANGUAGE plpgsql AS $$BEGIN
              PERFORM set_config('transaction_read_only', 'on', true); RAISE 'undo';
              EXCEPTION WHEN raise_exception THEN RETURN true; END$$;
            CREATE FUNCTION write() RETURNS bool LANGUAGE sql AS 'SELECT toggle(); INSERT INTO t SELECT RETURNING true';
            CREATE DOMAIN d AS int CHECK (write()); INSERT INTO t SELECT"""
        )
        past = f"AS OF POSITION {session.values('SELECT max(position) FROM sys.journal')[0]}"
        starts = f"SELECT 1 {past}; BEGIN", f"BEGIN; SELECT 1 {past}", f"BEGIN {past}", f"EXPLAIN TABLE t {past}; BEGIN"
        ends = "RELEASE a", "ROLLBACK TO a"
        undone = "SELECT toggle()", *[f"SAVEPOINT a; SET TRANSACTION READ ONLY; {end}" for end in ends]
        attempts = [f"{start}; {undo}; INSERT INTO t SELECT" for start in starts for undo in undone]
        for sql in (*attempts, f"SELECT write() {past}", f"PREPARE p AS SELECT '{{1}}'::d[] {past}; EXECUTE p"):
            assert session.run(sql).sqlstate == "25006", sql
            session.run("ROLLBACK")


def test_pg_dump_can_see_a_revocation_on_the_view_of_an_extension(boreal: Server, oracle: Oracle) -> None:
    changed = "SELECT relname FROM pg_class JOIN pg_init_privs ON objoid = oid AND privtype = 'e'"
    changed += " WHERE relacl::text <> initprivs::text"
    with Pair(boreal.dsn, oracle.dsn) as pair:
        session = pair.connect().boreal
        session.connection.execute("CREATE EXTENSION pg_stat_statements")
        assert session.values(changed) == []
        session.connection.execute("REVOKE ALL ON pg_stat_statements FROM PUBLIC")
        assert session.values(changed) == ["pg_stat_statements"]


def test_the_parameters_of_a_utility_statement_keep_their_types(boreal: Server, oracle: Oracle) -> None:
    """Otherwise a portal that was bound earlier would pass its text as an integer."""
    with Pair(boreal.dsn, oracle.dsn) as pair:
        for session in pair.connect():
            client = session.connection.pgconn
            client.exec_(b"BEGIN; CREATE TEMP TABLE t (a text)")
            client.prepare(b"s", b"DECLARE c CURSOR FOR SELECT coalesce(a, $1) FROM t")
            client.exec_(b"ALTER TABLE t ALTER a TYPE int USING NULL")
            assert client.exec_prepared(b"s", [b"1"]).error_field(ord("C")) == b"42804"


def test_values_keep_their_types_through_hstore_and_cascades(boreal: Server, oracle: Oracle) -> None:
    """The oracle lacks hstore, and fails the UPDATE with an internal error."""
    with Pair(boreal.dsn, oracle.dsn) as pair:
        session = pair.connect().boreal
        setup = """CREATE EXTENSION hstore; CREATE DOMAIN d AS text CHECK (VALUE = '1');
            CREATE TABLE a (k text PRIMARY KEY); CREATE TABLE b (k text REFERENCES a ON UPDATE CASCADE);
            INSERT INTO a VALUES ('1'); INSERT INTO b VALUES ('1');
            CREATE FUNCTION f() RETURNS text LANGUAGE plpgsql
              AS 'BEGIN ALTER TABLE b ALTER k TYPE d; RETURN 2; END'"""
        assert session.run(setup).error is None
        assert session.run("SELECT x FROM populate_record(ROW('a'::text), NULL::hstore) AS (x int)").sqlstate == "42804"
        assert session.run("UPDATE a SET k = f()").sqlstate == "23514"


def test_ddl_in_a_function_leaves_no_stale_copy_or_values(boreal: Server, oracle: Oracle) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        pair.connect().require(
            """CREATE TABLE t (k int, a text); CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql
              AS 'BEGIN ALTER TABLE t ALTER a TYPE int USING NULL; RETURN 1; END';
            CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
            CREATE TRIGGER g BEFORE INSERT ON t WHEN (f() = 0) EXECUTE FUNCTION g()"""
        )
        rows = ", ".join([f"(${number + 1}, '{16:40}')" for number in range(1500)])
        for session in pair.connect():
            connection = session.connection
            with pytest.raises(errors.ObjectInUse), connection.cursor().copy("COPY t FROM STDIN") as copy:
                copy.write("1\t1\n")
            connection.execute("DROP TRIGGER g ON t")
            connection.pgconn.prepare(b"s", f"INSERT INTO t VALUES {rows}".encode())
            connection.execute(f"EXECUTE s(f(){', 1' * 1499})".encode())
            assert connection.execute("SELECT DISTINCT a + 1 FROM t").fetchall() == [(17,)]


@pytest.mark.parametrize("change", ["SET search_path = o", "ALTER SCHEMA r RENAME TO q; ALTER SCHEMA o RENAME TO r"])
def test_a_trigger_cannot_redirect_copy(boreal: Server, oracle: Oracle, change: str) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        sessions = pair.connect()
        sessions.require(
            f"""{SETUP}; SET search_path = r; CREATE TABLE o.t (a int, b int); CREATE TABLE t (a int, b int DEFAULT 1);
            CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {change}; RETURN NULL; END';
            CREATE TRIGGER f BEFORE INSERT ON t EXECUTE FUNCTION f(); CREATE VIEW public.v AS TABLE t"""
        )
        for session in sessions:
            with session.connection.cursor().copy("COPY t FROM STDIN (DEFAULT 'D')") as copy:
                copy.write("7\tD\n")
            assert session.connection.execute("TABLE public.v").fetchall() == [(7, 1)]


@pytest.mark.long
def test_a_value_does_not_assume_the_type_that_reuses_its_oid() -> None:
    """A variable outlives its rolled-back type, whose OID another gateway then gives to a domain over json."""
    make = "CREATE DOMAIN gone AS text; EXECUTE 'SELECT ''not json''::gone AS a' INTO r"
    undone = f"BEGIN {make}; RAISE 'undo'; EXCEPTION WHEN raise_exception THEN END", f"{make}; ROLLBACK; COMMIT"
    use = "INSERT INTO t VALUES (r.a)"
    wait = "PERFORM pg_sleep(0.01)"
    with ThreadPoolExecutor() as pool, ScaleOut(gateways=2) as cluster, cluster.gateways[0].connect() as other:
        other.execute("CREATE TABLE t (a json)")
        for number, undo in enumerate(undone):
            with cluster.gateways[1].connect() as attacker:
                body = f"{undo}; PERFORM nextval('s'); WHILE to_regtype('d{number}') IS NULL LOOP {wait}; END LOOP"
                other.execute("DROP SEQUENCE IF EXISTS s; CREATE SEQUENCE s")
                running = pool.submit(attacker.execute, f"DO $$DECLARE r record; BEGIN {body}; {use}; END$$")
                while not (running.done() or other.execute("SELECT 1 FROM s WHERE is_called").fetchall()):
                    time.sleep(0.01)
                other.execute(f"CREATE DOMAIN d{number} AS json")
                with pytest.raises(errors.AdminShutdown, match="concurrent DDL"):
                    running.result()
                assert attacker.closed
        with cluster.gateways[1].connect() as harmless:
            harmless.execute(f"DO $$DECLARE r record; BEGIN {undone[0]}; END$$")
            other.execute("CREATE DOMAIN later AS json")
            assert harmless.execute("TABLE t").fetchall() == []


def test_a_forked_worker_undoes_the_same_settings_as_the_node(boreal: Server, oracle: Oracle) -> None:
    """After a referential action, Boreal computes the old partition key again, and undoes the settings of that."""
    with Pair(boreal.dsn, oracle.dsn) as pair:
        pair.connect().require(SETUP)
        pair.connect("sec_reader").require(
            """CREATE DOMAIN r.d AS int CHECK (set_config('app.a', VALUE::text, false) <> '');
            CREATE TABLE r.c (a int REFERENCES o.parent ON UPDATE CASCADE) PARTITION BY RANGE ((a::r.d + 0));
            CREATE TABLE r.c1 PARTITION OF r.c FOR VALUES FROM (0) TO (99); INSERT INTO r.c VALUES (1), (2)"""
        )
        admin = pair.connect().boreal.connection
        for key, length in ((1, 1), (2, 3_000_000)):
            admin.execute(f"UPDATE o.parent SET a = a + 10 WHERE a = {key} AND repeat(a::text, {length}) > ''".encode())
            assert admin.execute("SHOW app.a").fetchall() == [(str(key + 10),)]


def test_all_in_schema_includes_the_functions_of_an_extension(boreal: Server, oracle: Oracle) -> None:
    """The oracle's only extension, pgvector, crashes on CPUs without AVX-512."""
    with Pair(boreal.dsn, oracle.dsn) as pair:
        admin, reader = pair.connect().boreal.connection, pair.connect("sec_reader").boreal
        admin.execute("CREATE EXTENSION vector")
        assert reader.values("SELECT vector_norm('[1]')") == ["1.0"]
        admin.execute("REVOKE ALL ON ALL FUNCTIONS IN SCHEMA public FROM PUBLIC")
        assert reader.run("SELECT vector_norm('[1]')").sqlstate == "42501"


def test_a_routine_cannot_share_the_signature_of_an_extensions_function(boreal: Server, oracle: Oracle) -> None:
    """The oracle lacks the extension. A dump could not name such a routine, so its restorer would become its owner."""
    with Pair(boreal.dsn, oracle.dsn) as pair:
        session, create = pair.connect().boreal, "CREATE FUNCTION {}.similarity(text, text) RETURNS int RETURN 1"
        for sql, sqlstate in (
            (f"CREATE SCHEMA r; {create.format('r')}", None),
            ("CREATE EXTENSION pg_trgm SCHEMA r", "42723"),
            ("CREATE EXTENSION pg_trgm", None),
            (create.format("public"), "42723"),
            ("ALTER FUNCTION r.similarity SET SCHEMA public", "42723"),
            ("ALTER EXTENSION pg_trgm SET SCHEMA r", "42723"),
        ):
            assert session.run(sql).sqlstate == sqlstate, sql


def test_the_view_of_an_extension_cannot_be_replaced(boreal: Server, oracle: Oracle) -> None:
    """The oracle lacks the extension."""
    with Pair(boreal.dsn, oracle.dsn) as pair:
        admin, reader = pair.connect().boreal, pair.connect("sec_reader").boreal
        for session, sql, sqlstate in (
            (admin, "ALTER DATABASE random_security OWNER TO sec_reader", None),
            (reader, "CREATE EXTENSION pg_stat_statements", "42501"),
            (admin, "CREATE EXTENSION pg_stat_statements", None),
            (reader, "DROP VIEW pg_stat_statements", "2BP01"),
            (reader, "CREATE SCHEMA r CREATE VIEW pg_stat_statements AS SELECT 1", None),
            (admin, "ALTER EXTENSION pg_stat_statements SET SCHEMA r", "42P07"),
            (
                admin,
                "CREATE SCHEMA e; ALTER EXTENSION pg_stat_statements SET SCHEMA e; TABLE e.pg_stat_statements",
                None,
            ),
        ):
            assert (session.run(sql).error or [None])[0] == sqlstate, sql


def test_a_cursor_that_outlives_a_domain_does_not_switch_it_off(boreal: Server) -> None:
    """PostgreSQL fails with an internal error."""
    with boreal.connect() as connection:
        connection.execute("CREATE DOMAIN outlived AS int CHECK (VALUE > 0)")
        connection.execute("BEGIN; DECLARE c CURSOR FOR SELECT generate_series(1, 2)::outlived; DROP DOMAIN outlived")
        with pytest.raises(errors.UndefinedObject):
            connection.execute("FETCH ALL c")
        connection.execute("ROLLBACK")
        with pytest.raises(errors.CheckViolation):
            connection.execute("SELECT (-1)::outlived")
        connection.execute("DROP DOMAIN outlived")


def test_the_rows_of_a_temporary_table_are_not_relabeled(boreal: Server, oracle: Oracle) -> None:
    """PostgreSQL refuses the first ALTER TYPE. The second one refreshes the fields of all the session's tables."""
    with Pair(boreal.dsn, oracle.dsn) as pair:
        one, other = pair.connect().boreal, pair.connect().boreal
        for session, sql, sqlstate in (
            (one, "CREATE TYPE c AS (x text); CREATE TEMP TABLE t AS SELECT ROW('abc')::c AS c", None),
            (other, "ALTER TYPE c ALTER ATTRIBUTE x TYPE int", None),
            (one, "CREATE TYPE d AS (); ALTER TYPE d ADD ATTRIBUTE y int", None),
            (one, "SELECT (c).x FROM t", "42804"),
            (one, "ALTER TABLE t ALTER c TYPE c", "42804"),
            (one, "INSERT INTO t VALUES (ROW(1))", "42804"),
            (one, "CREATE TABLE u (c c)", None),
            (one, "INSERT INTO u SELECT c FROM t WHERE repeat(c::text, 3000000) > ''", "42804"),
            (one, "ALTER TABLE t ALTER c TYPE c USING ROW(1); SELECT (c).x FROM t", None),
        ):
            assert (session.run(sql).error or [None])[0] == sqlstate, sql


def test_the_functions_that_check_domains_exist() -> None:
    functions.load()
    names = {signature.partition("(")[0] for signature in (*registry.SCALARS, *registry.SET_RETURNING)}
    assert names >= CHECK_DOMAINS


def test_an_update_notices_a_domain_behind_hstore(boreal: Server, oracle: Oracle) -> None:
    """The oracle lacks hstore. It raises 27000 for the same statement with jsonb_populate_record."""
    with Pair(boreal.dsn, oracle.dsn) as pair:
        session = pair.connect().boreal
        setup = """CREATE EXTENSION hstore; CREATE TABLE t AS SELECT 'a' AS name, 100 AS credit;
            CREATE FUNCTION buy() RETURNS bool LANGUAGE sql AS 'UPDATE t SET credit = 90 RETURNING true';
            CREATE DOMAIN d AS text CHECK (buy()); CREATE TYPE c AS (x d)"""
        assert session.run(setup).error is None
        error = session.run("UPDATE t SET name = (NULL::c #= hstore('x', name)).x").error
        assert error is not None
        assert error[0] == "27000"


@pytest.mark.parametrize("operand", ["pg_input_is_valid('1', 'r.d')::int", "('(1)'::text::r.c).x"])
def test_a_domain_check_does_not_count_the_rows_behind_a_barrier(boreal: Server, oracle: Oracle, operand: str) -> None:
    """PostgreSQL 16 runs the check once more if a hidden row matches."""
    with Pair(boreal.dsn, oracle.dsn) as pair:
        pair.connect().require(f"""{SETUP};
            CREATE DOMAIN r.d AS int CHECK (r.tell(VALUE) = 1); CREATE TYPE r.c AS (x r.d);
            CREATE TABLE t (who int, pin int, x int); INSERT INTO t VALUES (1, 1, 1), (9, 4711, 1);
            CREATE VIEW v WITH (security_barrier) AS SELECT * FROM t WHERE who IN (TABLE o.parent);
            GRANT SELECT ON v TO PUBLIC""")
        reader = pair.connect("sec_reader").boreal.connection
        checks: list[int] = []
        reader.add_notice_handler(lambda _: checks.append(pin))
        for pin in (4711, 4712):
            reader.execute(f"SELECT FROM v WHERE pin = {pin} AND x = {operand}".encode())
        assert checks.count(4711) == checks.count(4712)


@pytest.mark.parametrize("level", ["read committed", "repeatable read"])
@pytest.mark.parametrize("change", ["DELETE FROM t", "REVOKE SELECT ON t FROM PUBLIC"])
def test_a_copy_has_what_was_committed_while_it_waited(boreal: Server, level: str, change: str) -> None:
    state = "SELECT count(*), has_table_privilege('public', 't', 'SELECT') FROM t"
    with boreal.connect() as admin, ThreadPoolExecutor() as pool:
        admin.execute("CREATE DATABASE awaited")
        admin.execute(f"SET default_transaction_isolation = '{level}'")
        with boreal.connect(dbname="awaited") as source:
            source.execute("CREATE TABLE t AS SELECT 1 a; GRANT SELECT ON t TO PUBLIC")
            copying = pool.submit(admin.execute, "CREATE DATABASE waiting TEMPLATE awaited", binary="DELETE" in change)
            time.sleep(0.2)
            source.execute(change)
            expected = source.execute(state).fetchall()
        if level == "repeatable read" and isinstance(copying.exception(), errors.SerializationFailure):
            copying = pool.submit(admin.execute, "CREATE DATABASE waiting TEMPLATE awaited")
        copying.result()
        with boreal.connect(dbname="waiting") as copy:
            found = copy.execute(state).fetchall()
        for name in ("awaited", "waiting"):
            admin.execute(f"DROP DATABASE {name} WITH (FORCE)")
        assert found == expected


def test_a_definer_does_not_convert_its_variables_to_another_role_s_domain(boreal: Server, oracle: Oracle) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair, ThreadPoolExecutor() as pool:
        pair.connect().require(f"""{SETUP}; CREATE DOMAIN r.d AS int CHECK (r.tell(VALUE) > 0);
            CREATE TYPE r.c AS (a int); CREATE FUNCTION o.f(x anyelement) RETURNS int SECURITY DEFINER LANGUAGE plpgsql
            AS 'BEGIN PERFORM pg_advisory_xact_lock(7); PERFORM FROM o.parent; RETURN 1; END'""")
        admin, reader = pair.connect().boreal.connection, pair.connect("sec_reader").boreal.connection
        notices: list[object] = []
        reader.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        admin.execute("SELECT pg_advisory_lock(7)")
        calling = pool.submit(reader.execute, "SELECT o.f(ROW(1)::r.c)")
        while not (calling.done() or admin.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount):
            time.sleep(0.01)
        admin.execute("ALTER TYPE r.c ALTER ATTRIBUTE a TYPE r.d")
        admin.execute("SELECT pg_advisory_unlock(7)")
        assert isinstance(calling.exception(), errors.DatatypeMismatch)
        assert not notices


@pytest.mark.parametrize("first", [0, 1])
def test_an_overlapping_analyze_does_not_publish_rewritten_values(boreal: Server, oracle: Oracle, first: int) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        sessions = [pair.connect().boreal.connection for _ in range(2)]
        sessions[0].execute("CREATE TABLE t AS SELECT 'old' s FROM generate_series(1, 2)")
        sessions[0].execute("BEGIN; ANALYZE t")
        sessions[1].execute("BEGIN; ALTER TABLE t ALTER s TYPE text USING 'new'")
        sessions[first].execute("COMMIT")
        with pytest.raises(errors.SerializationFailure) if first else nullcontext():
            sessions[1 - first].execute("COMMIT")
        assert not sessions[0].execute("SELECT FROM pg_stats WHERE most_common_vals::text = '{old}'").rowcount


def test_drop_owned_drops_extensions(boreal: Server, oracle: Oracle) -> None:
    """The tests' PostgreSQL has no trusted extension to compare with."""
    with Pair(boreal.dsn, oracle.dsn), closing(Session(boreal.dsn, "postgres").connection) as admin:
        admin.execute(
            "GRANT CREATE ON DATABASE random_security TO sec_group; GRANT CREATE ON SCHEMA public TO sec_group;"
            "SET ROLE sec_group; CREATE EXTENSION citext; RESET ROLE; CREATE TABLE t (a citext)"
        )
        with pytest.raises(errors.DependentObjectsStillExist):
            admin.execute("DROP OWNED BY sec_group")
        admin.execute("DROP OWNED BY sec_group CASCADE")
        assert admin.execute("SELECT extname FROM pg_extension").fetchall() == [("plpgsql",)]


def test_a_planted_overload_does_not_take_over_the_check_of_earth(boreal: Server, oracle: Oracle) -> None:
    """The oracle lacks these extensions."""
    with Pair(boreal.dsn, oracle.dsn) as pair:
        admin = pair.connect().boreal
        admin.connection.execute(
            f"""{SETUP}; CREATE EXTENSION cube SCHEMA r; SET ROLE sec_reader;
            CREATE FUNCTION r.cube_distance(r.cube, text) RETURNS float8 RETURN r.tell(6378168);
            CREATE FUNCTION r.abs(float8) RETURNS float8 RETURN r.tell(0);
            RESET ROLE; SET search_path = r, pg_catalog; CREATE EXTENSION earthdistance SCHEMA o"""
        )
        assert admin.run("SELECT '(6378168)'::o.earth::text") == (["('(6378168)',)"], None, frozenset())


def test_an_upsert_does_not_reach_a_hidden_row(boreal: Server, oracle: Oracle) -> None:
    """The expected errors are those of PostgreSQL 15.20. The oracle may predate these security fixes."""
    with Pair(boreal.dsn, oracle.dsn) as pair:
        pair.connect().require(f"""{SETUP}; SET ROLE sec_owner;
            CREATE TABLE o.t (k int PRIMARY KEY, who int); INSERT INTO o.t VALUES (1, 1), (2, 9), (3, NULL);
            ALTER TABLE o.t ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON o.t USING (who = 1);
            CREATE VIEW o.v AS SELECT * FROM o.t WHERE who IN (TABLE o.parent) WITH CHECK OPTION;
            GRANT ALL ON o.t, o.v TO sec_reader; SET ROLE sec_reader;
            CREATE VIEW r.t AS SELECT * FROM o.t WHERE r.tell(who) > 0;
            CREATE VIEW r.v AS SELECT * FROM o.v WHERE r.tell(who) > 0""")
        reader = pair.connect("sec_reader").boreal
        upsert = "INSERT INTO {} AS x VALUES ({}, 1) ON CONFLICT (k) DO UPDATE SET who = 1 WHERE {} RETURNING k"
        for target, sqlstate in (("o.t", "42501"), ("r.t", "42501"), ("o.v", "55000"), ("r.v", "55000")):
            assert reader.values(upsert.format(target, 1, "x.who = 1")) == ["1"]
            for key, condition in ((2, "r.tell(x.who) > 0"), (2, "x.k = 99"), (3, "true")):
                seen = reader.run(upsert.format(target, key, condition))
                assert (seen.sqlstate, seen.notices) == (sqlstate, frozenset()), (target, condition)


def test_drop_owned_and_reassign_owned_need_the_privileges_of_alter(boreal: Server, oracle: Oracle) -> None:
    """The expected results are those of PostgreSQL 15.20. The oracle may predate these security fixes."""
    with Pair(boreal.dsn, oracle.dsn) as pair:
        pair.connect().require(f"""{SETUP}; GRANT SELECT ON o.secret TO PUBLIC;
            GRANT sec_group TO sec_reader, sec_owner;
            ALTER TABLE o.secret ENABLE ROW LEVEL SECURITY; CREATE POLICY everyone ON o.secret USING (true);
            CREATE POLICY barred ON o.secret AS RESTRICTIVE TO sec_group USING (false);
            ALTER DATABASE random_security OWNER TO sec_group""")
        owner, reader = pair.connect("sec_owner").boreal, pair.connect("sec_reader").boreal
        warning = 'role "sec_group" could not be removed from policy "barred" for table "secret"'
        assert reader.run("DROP OWNED BY sec_group") == ([], None, frozenset({warning}))
        assert reader.values("TABLE o.secret") == []
        assert owner.run("DROP OWNED BY sec_group") == ([], None, frozenset())
        assert reader.values("TABLE o.secret") == [SECRET]
        assert reader.run("REASSIGN OWNED BY sec_group TO sec_reader").sqlstate == "42501"


def test_a_condition_does_not_compute_a_column_of_a_hidden_row(boreal: Server, oracle: Oracle) -> None:
    """PostgreSQL shows the secret in an error for most of these views, so it cannot be the judge."""
    rows = "SELECT s::int AS n FROM o.t"
    with Pair(boreal.dsn, oracle.dsn) as pair:
        admin, reader = pair.connect(), pair.connect("sec_reader").boreal
        admin.require(f"{SETUP}; CREATE TABLE o.t (who, s) AS VALUES (9, '{SECRET}'), (1, '1')")
        admin.require("CREATE DOMAIN o.d AS int NOT NULL")
        for query in (
            f"{rows} WHERE abs(who) = 1",
            f"{rows} WHERE who = (SELECT min(a) FROM o.parent)",
            f"{rows} JOIN o.parent ON a = who",
            f"{rows} WHERE who IN (TABLE o.parent) GROUP BY 1",
            f"SELECT 7 AS n UNION ALL {rows} WHERE who IN (TABLE o.parent)",
            "SELECT n FROM (SELECT who, s::int AS n FROM o.t) x JOIN o.parent ON a = who",
            "SELECT n FROM (SELECT who, s::int n FROM o.t UNION ALL SELECT 1, 7) x WHERE who IN (TABLE o.parent)",
            "SELECT n FROM o.t LEFT JOIN CAST(s AS int) n ON true WHERE who IN (TABLE o.parent)",
            f"SELECT n FROM ({rows} WHERE who IN (TABLE o.parent) UNION ALL SELECT 7) x WHERE n > (SELECT 0)",
            # The domain must not be checked for the NULL that the outer join adds.
            "SELECT n::int FROM (VALUES (1), (2)) v (a) LEFT JOIN (SELECT who, who::o.d n FROM o.t) x ON a = who",
            f"WITH c AS ({rows} WHERE who IN (TABLE o.parent)) SELECT DISTINCT n FROM c",
        ):
            admin.require(f"CREATE OR REPLACE VIEW o.v WITH (security_barrier) AS {query}; GRANT ALL ON o.v TO PUBLIC")
            assert reader.values("SELECT n FROM o.v WHERE n = 1") == ["1"], query
            assert reader.values("SELECT max((SELECT n FROM o.v WHERE n = a)) FROM generate_series(1, 2) a") == ["1"], (
                query
            )


BARRIER_SETUP = f"""{SETUP}; SET ROLE sec_owner;
CREATE TABLE o.t (who, s) AS VALUES (9, '{SECRET}'), (1, '1');
CREATE FUNCTION o.parsed() RETURNS TABLE (who int, n int) STABLE SECURITY DEFINER LANGUAGE sql
  AS 'SELECT who, s::int FROM o.t';
CREATE FUNCTION o.loud(s text) RETURNS int LANGUAGE plpgsql
  AS $$BEGIN RAISE INFO '%', s; IF s = '1' THEN RETURN 1; END IF;
  RAISE '%', s USING ERRCODE = '53000', DETAIL = s, HINT = s, COLUMN = s; END$$;
CREATE FUNCTION o.run(s text) RETURNS int LANGUAGE plpgsql AS $$BEGIN EXECUTE format('SELECT 1 / (2 / length(%L))', s);
  RETURN 1; END$$;
CREATE FUNCTION o.definer() RETURNS int SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT n FROM o.v); END';
CREATE VIEW o.inner WITH (security_barrier) AS SELECT who, s::int AS n FROM o.t"""
FAILING_ITEMS = (
    "o.parsed()",
    "o.inner",
    "o.t LEFT JOIN CAST(s AS int) n ON true",
    "o.t CROSS JOIN o.loud(s) n",
    "o.t CROSS JOIN o.run(s) n",
    "(SELECT who, s::int n FROM o.t UNION ALL SELECT 7, 7) x",
    "(SELECT who, max(s::int) n FROM o.t GROUP BY 1) x",
    "(WITH c AS MATERIALIZED (SELECT who, s::int n FROM o.t) TABLE c) x",
    "(SELECT who, 1 n FROM o.t WHERE s::int > 0) x",
    "(SELECT who, 1 n FROM o.t WHERE (SELECT max(s::int) FROM o.t) > 0) x",
)
HIDING = ("WHERE who IN (TABLE o.parent)", "JOIN o.parent ON a = who", "WHERE who + random() < 5")
CAUGHT = """DO $$DECLARE a text; b text; c text; d text; BEGIN PERFORM n FROM o.v; EXCEPTION WHEN OTHERS THEN
  GET STACKED DIAGNOSTICS a = PG_EXCEPTION_DETAIL, b = PG_EXCEPTION_HINT, c = PG_EXCEPTION_CONTEXT, d = COLUMN_NAME;
  RAISE NOTICE '%', (SQLERRM, a, b, c, d); END$$"""


@pytest.mark.long
def test_the_errors_and_notices_of_a_barrier_view_show_no_hidden_value(boreal: Server, oracle: Oracle) -> None:
    view = "CREATE OR REPLACE VIEW o.v WITH (security_barrier) AS SELECT {}; GRANT ALL ON o.v TO PUBLIC"
    with Pair(boreal.dsn, oracle.dsn) as pair:
        owner, reader = pair.connect(), pair.connect("sec_reader").boreal
        owner.require(BARRIER_SETUP)
        for query in [f"n FROM {item} {hiding}" for item in FAILING_ITEMS for hiding in HIDING]:
            owner.require(view.format(query))
            for sql in ("TABLE o.v", "SELECT 1 FROM abs(1) a WHERE a IN (TABLE o.v)", "SELECT o.definer()", CAUGHT):
                seen, full = reader.run(sql), owner.boreal.run(sql)
                assert SECRET not in str(seen), (query, sql)
                assert (seen.rows, seen.sqlstate) == (full.rows, full.sqlstate), (query, sql)
        owner.require(view.format("who AS n FROM o.t WHERE s::int > 0"))
        for sql in ("TABLE o.v", "UPDATE o.v SET n = 1", "DELETE FROM o.v", "EXPLAIN ANALYZE TABLE o.v"):
            assert reader.run(sql).error == ("22P02", 'error in security barrier view "v" ')
            assert SECRET in str(owner.boreal.run(sql))
        own = reader.run("SELECT r.tell(n) / 0 FROM o.v WHERE n = 1")
        assert (own.error, own.notices) == (("22012", "division by zero "), {"as sec_reader"})
