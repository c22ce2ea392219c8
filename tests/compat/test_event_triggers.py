"""Goal: event triggers work with lock waits, change streams, dumps, templates and other nodes.

Method: each test has its own database, and expects PostgreSQL's result. sql/event_triggers.sql covers one session.
"""

from __future__ import annotations

import subprocess
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from tests.compat.test_replication_streams import wait_for
from tests.frontend.stream.test_statement_order import SLOT, Connection, new_database, sent
from tests.oracle import Oracle, client
from tests.server import ScaleOut, Server

pytestmark = pytest.mark.long

LOGGED = """
CREATE TABLE log (id serial, what text); CREATE TABLE counter AS SELECT 0 AS n; CREATE TABLE t (a int PRIMARY KEY);
CREATE FUNCTION logged() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
    PERFORM pg_advisory_xact_lock(1), pg_logical_emit_message(true, TG_EVENT, TG_TAG);
    UPDATE public.counter SET n = n + 1;
    INSERT INTO public.log (what) VALUES (TG_EVENT);
END $$;
CREATE EVENT TRIGGER first ON ddl_command_start EXECUTE FUNCTION logged();
CREATE EVENT TRIGGER last ON ddl_command_end WHEN TAG IN ('ALTER TABLE', 'CREATE INDEX') EXECUTE FUNCTION logged();
"""


def output(program: str, connection: Connection, *arguments: str) -> list[str]:
    """Run a client program in the connection's database, and return its lines that do not identify the server."""
    text = subprocess.check_output([client(program), "--dbname", connection.info.dsn, *arguments], text=True)
    return [line for line in text.splitlines() if not line.startswith(("--", "\\restrict", "\\unrestrict"))]


@pytest.mark.parametrize(
    ("holder", "waiter", "count"),
    [("INSERT INTO t VALUES (1)", "ALTER TABLE t ADD b int", 2), ("CREATE TABLE u ()", "ALTER TABLE u ADD b int", 3)],
)
def test_a_statement_that_waits_fires_its_triggers_once(boreal: Server, holder: str, waiter: str, count: int) -> None:
    with new_database(boreal.dsn) as one, boreal.connect(dbname=one.info.dbname) as two, ThreadPoolExecutor() as pool:
        one.execute(LOGGED)
        with one.transaction():
            one.execute(holder)
            waiting = pool.submit(two.execute, waiter)
            wait_for(one, f"SELECT pg_blocking_pids({two.info.backend_pid}) <> '{{}}'")
        waiting.result()
        assert one.execute("SELECT count(*), (TABLE counter) FROM log").fetchone() == (count, count)


REPORTED = """
CREATE FUNCTION hide() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
    RETURN length(set_config('search_path', 'decoy', true)); END $$;
CREATE DOMAIN d AS int; CREATE TABLE t AS SELECT 1::d AS a, 1 AS b; CREATE DOMAIN hiding AS int CHECK (hide() > 0);
CREATE POLICY p ON t; CREATE VIEW v AS SELECT; CREATE MATERIALIZED VIEW m AS SELECT hide() WITH NO DATA;
CREATE TEMP TABLE v (); CREATE SCHEMA decoy CREATE TABLE t (); CREATE TABLE log (what text);
CREATE FUNCTION tell() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO public.log SELECT object_identity FROM pg_event_trigger_ddl_commands(); END $$;
CREATE EVENT TRIGGER tell ON ddl_command_end EXECUTE FUNCTION tell();
"""
HIDDEN = "'{1}'::public.hiding[] IS NULL"
EVASIONS = (
    "ALTER TABLE t ADD CHECK (hide() > 0), DISABLE ROW LEVEL SECURITY",
    "ALTER TABLE t ADD c int DEFAULT hide()",
    "ALTER TABLE t ALTER b TYPE int USING hide()",
    f"ALTER TABLE t ALTER b SET DEFAULT ({HIDDEN})::int",
    "ALTER DOMAIN d ADD CHECK (hide() > 0)",
    f"ALTER POLICY p ON t USING ({HIDDEN})",
    f"CREATE POLICY q ON t USING ({HIDDEN})",
    f"CREATE TRIGGER g AFTER UPDATE ON t WHEN ({HIDDEN}) EXECUTE FUNCTION suppress_redundant_updates_trigger()",
    "CREATE INDEX i ON t ((b + hide()))",
    "CREATE TABLE public.u AS SELECT hide()",
    "CREATE OR REPLACE VIEW v AS SELECT 1",
    "REFRESH MATERIALIZED VIEW m",
)


def test_a_statement_cannot_hide_its_object(boreal: Server, oracle: Oracle) -> None:
    def reported(db: Connection, statement: str) -> object:
        with db.transaction(force_rollback=True):
            db.execute(statement)
            return db.execute("TABLE public.log").fetchall()

    with new_database(boreal.dsn) as ours, new_database(oracle.dsn) as theirs:
        ours.execute(REPORTED)
        theirs.execute(REPORTED)
        for statement in EVASIONS:
            assert reported(ours, statement) == reported(theirs, statement) != [], statement


def test_restore_reports_every_table(boreal: Server) -> None:
    with new_database(boreal.dsn) as db:
        db.execute("CREATE TABLE a (id serial PRIMARY KEY); CREATE TABLE b (); CREATE TABLE c () INHERITS (b)")
        db.execute("DROP TABLE a, b, c")
        ((position,),) = db.execute("SELECT max(position) FROM sys.schema_changes")
        db.execute(REPORTED)
        db.execute(f"RESTORE TABLE a, b BEFORE POSITION {position}")
        assert db.execute("TABLE log ORDER BY 1").fetchall() == [(f"public.{name}",) for name in "abc"]


def test_triggers_that_use_the_table(boreal: Server) -> None:
    with new_database(boreal.dsn) as db:
        db.execute(
            """CREATE TABLE t AS SELECT 1 AS a; CREATE FUNCTION grow() RETURNS event_trigger LANGUAGE plpgsql AS $$
            BEGIN INSERT INTO t SELECT max(a) + 1 FROM t WHERE txid_current() > 0; END $$;
            CREATE EVENT TRIGGER early ON table_rewrite EXECUTE FUNCTION grow()"""
        )
        rewrites = [f"ALTER TABLE t {each}" for each in ("ADD r float DEFAULT random()", "ALTER a TYPE int8")]
        for statement in rewrites:
            with pytest.raises(psycopg.errors.FeatureNotSupported, match="rewrites that table"):
                db.execute(statement)
        db.execute("DROP EVENT TRIGGER early")
        for event in ("ddl_command_start", "ddl_command_end"):
            db.execute(f"CREATE EVENT TRIGGER {event} ON {event} EXECUTE FUNCTION grow()")
        indexes = "CREATE INDEX CONCURRENTLY ON t (a)", "CREATE INDEX ON t (a)", "ALTER TABLE t ADD PRIMARY KEY (a)"
        for count, statement in enumerate((*indexes, *rewrites), 1):
            db.execute(statement)
            assert db.execute("SELECT count(*), max(a) FROM t").fetchone() == (2 * count + 1,) * 2


def test_streams_and_dumps(boreal: Server, oracle: Oracle) -> None:
    found = []
    for server in (boreal, oracle):
        with new_database(server.dsn) as db:
            db.execute(f"{LOGGED} CREATE PUBLICATION p FOR TABLE t")
            db.execute(SLOT)
            db.execute("ALTER TABLE t ADD b int; INSERT INTO t VALUES (1); ALTER TABLE t DROP b; DELETE FROM t")
            db.execute("ALTER TABLE t ALTER a TYPE bigint")
            kinds = db.execute(
                "SELECT chr(get_byte(data, 0)) FROM pg_logical_slot_peek_binary_changes(current_database(), NULL, "
                "NULL, 'proto_version', '1', 'publication_names', 'p', 'messages', 'true')"
            ).fetchall()
            db.execute("ALTER EVENT TRIGGER last ENABLE ALWAYS; COMMENT ON EVENT TRIGGER last IS 'kept'")
            found.append([*kinds, *sent(db), *output("pg_dump", db), *output("psql", db, "-c", r"\dy+")])
    assert found[0] == found[1]


def test_a_copy_of_the_database_has_its_own_triggers(boreal: Server) -> None:
    with new_database(boreal.dsn) as db, new_database(boreal.dsn) as other:
        db.execute(LOGGED)
        other.execute("CREATE TABLE unaffected ()")
        db.execute(f"CREATE DATABASE event_copy TEMPLATE {db.info.dbname}")
        db.execute("DROP FUNCTION logged CASCADE")
        with boreal.connect(dbname="event_copy") as copy:
            copy.execute("CREATE INDEX CONCURRENTLY ON t (a)")
            assert copy.execute("TABLE counter").fetchone() == (2,)
        db.execute("DROP DATABASE event_copy WITH (FORCE)")


@pytest.mark.slow
def test_two_gateways() -> None:
    def migrate(connection: Connection, name: str) -> None:
        for number in range(5):
            connection.execute(f"ALTER TABLE t ADD {name}{number} int")

    with ScaleOut(gateways=2) as cluster, cluster.gateways[0].connect() as one, cluster.gateways[1].connect() as two:
        with two.transaction():
            two.execute("SELECT count(*) FROM pg_class")
            one.execute(LOGGED)
            two.execute("CREATE TABLE u ()")
        with ThreadPoolExecutor() as pool:
            list(pool.map(migrate, (one, two), "xy"))
        assert one.execute("SELECT count(*), (TABLE counter) FROM log").fetchone() == (21, 21)


@pytest.mark.slow
def test_the_strict_profile_refuses_them() -> None:
    with (
        Server(profile="dsql-strict") as server,
        server.connect() as db,
        pytest.raises(psycopg.errors.FeatureNotSupported, match="CreateEventTrig"),
    ):
        db.execute("CREATE EVENT TRIGGER e ON sql_drop EXECUTE FUNCTION f()")
