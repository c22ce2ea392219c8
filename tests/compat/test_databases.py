"""Multiple databases behave as in PostgreSQL.

Goal: changes in one database are invisible in the others and do not affect them, shared objects look the same in all
databases, and database privileges match PostgreSQL's. Method: fixed and random scenarios run on PostgreSQL and on
Boreal and must give the same results. PostgreSQL's client programs create, dump, restore and drop databases.
"""

from __future__ import annotations

import json
import os
import random
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest

from tests.compat.scenarios import run
from tests.oracle import Oracle, client
from tests.server import Server
from tests.tiers import seeds


class Sessions:
    """Sessions on one server: one per database and role, connected on first use.

    A step is `database: SQL` or `database/role: SQL`. `database-` or `database/role-` closes that session.
    """

    def __init__(self, dsn: str) -> None:
        self._dsn = dsn
        self._open: dict[str, psycopg.Connection[Any]] = {}

    def close(self) -> None:
        """Close all sessions."""
        for session in self._open.values():
            session.close()
        self._open.clear()

    def step(self, text: str) -> object:
        """Run one step and return its result, or the FATAL message if the connection is rejected."""
        place, separator, sql = text.partition(": ")
        if not separator:
            self._open.pop(place.removesuffix("-")).close()
            return None
        if place not in self._open or self._open[place].closed:
            database, _, role = place.partition("/")
            try:
                self._open[place] = psycopg.connect(
                    self._dsn, dbname=database, user=role or "postgres", autocommit=True
                )
            except psycopg.OperationalError as error:
                return str(error).partition("FATAL:")[2].strip()
        return run(self._open[place], sql)

    def session(self, place: str) -> psycopg.Connection[Any]:
        """Return the open session for `place`, which is `database` or `database/role`."""
        return self._open[place]

    def play(self, text: str) -> list[object]:
        """Run one step per line and return their results."""
        return [self.step(line.strip()) for line in text.strip().splitlines() if line.strip()]

    def clean(self) -> None:
        """Drop the scenario's databases, then the roles that may have owned them."""
        self.close()
        with psycopg.connect(self._dsn, autocommit=True) as connection:
            for (name,) in connection.execute("SELECT datname FROM pg_database WHERE datname LIKE 'db%'").fetchall():
                connection.execute(f'ALTER DATABASE "{name}" WITH IS_TEMPLATE false')
                connection.execute(f'DROP DATABASE "{name}" WITH (FORCE)')
            for (name,) in connection.execute("SELECT rolname FROM pg_roles WHERE rolname LIKE 'dbr%'").fetchall():
                connection.execute(f'DROP OWNED BY "{name}"')
                connection.execute(f'DROP ROLE "{name}"')


@pytest.fixture
def both(boreal: Server, oracle: Oracle) -> Iterator[tuple[Sessions, Sessions]]:
    pair = Sessions(boreal.dsn), Sessions(oracle.dsn)
    yield pair
    for sessions in pair:
        sessions.clean()


PLAYS = {
    "each has its own names": """
        postgres: CREATE DATABASE db1
        postgres: CREATE DATABASE db2 OWNER postgres ENCODING 'UTF8' CONNECTION LIMIT 5
        db1: CREATE TABLE t (id serial PRIMARY KEY, v text)
        db2: CREATE TABLE t (only_here int)
        db1: INSERT INTO t (v) VALUES ('one') RETURNING *
        db2: INSERT INTO t VALUES (2) RETURNING *
        db1: SELECT * FROM t
        db2: SELECT * FROM t
        db1: CREATE SCHEMA s
        db2: CREATE SCHEMA s
        db2: DROP SCHEMA s
        db1: CREATE TABLE s.x (a int)
        db2: CREATE TABLE s.x (a int)
        db1: CREATE TYPE mood AS ENUM ('good')
        db2: SELECT 'good'::mood
        db1: CREATE PUBLICATION p FOR ALL TABLES
        db2: CREATE PUBLICATION p
        db2: SELECT pubname, puballtables FROM pg_publication
        db1: SELECT current_database(), current_catalog
        db2: SELECT table_catalog, table_name FROM information_schema.tables WHERE table_schema = 'public'
        db1: SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace ORDER BY 1""",
    "names in other databases": """
        postgres: CREATE DATABASE db1
        db1: CREATE TABLE t (a int)
        db1: SELECT * FROM db1.public.t
        postgres: SELECT * FROM db1.public.t
        postgres: INSERT INTO db1.public.t VALUES (1)
        postgres: CREATE TABLE db1.public.u (a int)
        postgres: DROP TABLE db1.public.t
        postgres: TRUNCATE db1.public.t""",
    "what cannot be": """
        postgres: CREATE DATABASE db1
        postgres: CREATE DATABASE db1
        postgres: CREATE DATABASE db2 TEMPLATE nothing
        postgres: CREATE DATABASE db2 OWNER absent
        postgres: CREATE DATABASE db2 ENCODING 'nonsense'
        postgres: CREATE DATABASE db2 CONNECTION LIMIT -2
        postgres: CREATE DATABASE db2 TABLESPACE nowhere
        postgres: CREATE DATABASE db2 TABLESPACE pg_global
        postgres: CREATE DATABASE db2 STRATEGY nonsense
        postgres: CREATE DATABASE db2 LOCALE_PROVIDER nonsense
        postgres: CREATE DATABASE db2 nonsense 1
        postgres: CREATE DATABASE db2 ENCODING 'UTF8' ENCODING 'UTF8'
        postgres: CREATE DATABASE db2 ALLOW_CONNECTIONS 7
        postgres: DROP DATABASE nothing
        postgres: DROP DATABASE IF EXISTS nothing
        postgres: DROP DATABASE postgres
        postgres: DROP DATABASE template1
        postgres: ALTER DATABASE nothing SET work_mem = '8MB'
        postgres: ALTER DATABASE db1 SET nonsense = 1
        postgres: ALTER DATABASE db1 RENAME TO postgres
        postgres: ALTER DATABASE postgres RENAME TO db2
        postgres: ALTER DATABASE db1 nonsense 1
        postgres: ALTER DATABASE db1 CONNECTION LIMIT -2
        postgres: ALTER DATABASE postgres ALLOW_CONNECTIONS false
        postgres: ALTER DATABASE db1 TABLESPACE pg_default CONNECTION LIMIT 1
        postgres: ALTER DATABASE db1 SET TABLESPACE nowhere
        postgres: ALTER DATABASE db1 OWNER TO absent
        postgres: GRANT CONNECT ON DATABASE nothing TO PUBLIC
        postgres: COMMENT ON DATABASE nothing IS 'x'
        postgres: ALTER ROLE postgres IN DATABASE nothing SET work_mem = '8MB'
        postgres: SELECT has_database_privilege('nothing', 'CONNECT')
        postgres: SELECT pg_database_size('nothing')
        postgres: BEGIN
        postgres: CREATE DATABASE db2
        postgres: ROLLBACK
        postgres: BEGIN
        postgres: DROP DATABASE db1
        postgres: ROLLBACK
        postgres: SELECT 1; DROP DATABASE db1
        nothing: SELECT 1
        template0: SELECT 1""",
    "database in use": """
        postgres: CREATE DATABASE db1
        db1: SELECT 1
        postgres: DROP DATABASE db1
        postgres: DROP DATABASE db1 WITH (FORCE)
        db1: SELECT 1
        db1: SELECT 1""",
    "templates": """
        postgres: CREATE DATABASE db1 IS_TEMPLATE true
        db1: CREATE TABLE parent (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text UNIQUE, \
kind text DEFAULT 'k' CHECK (kind <> ''))
        db1: CREATE TABLE child (parent int REFERENCES parent ON DELETE CASCADE, n numeric(5, 2)[])
        db1: CREATE INDEX ON child (parent) WHERE parent > 0
        db1: CREATE TYPE mood AS ENUM ('sad', 'happy')
        db1: CREATE DOMAIN positive AS int CHECK (VALUE > 0)
        db1: CREATE TABLE typed (m mood, p positive, ms mood[])
        db1: INSERT INTO typed VALUES ('happy', 1, '{sad,happy}')
        db1: CREATE VIEW names AS SELECT p.name, c.n FROM parent p JOIN child c ON c.parent = p.id
        db1: CREATE MATERIALIZED VIEW counted AS SELECT count(*) FROM parent
        db1: CREATE SEQUENCE s INCREMENT 5
        db1: SELECT nextval('s'), nextval('s')
        db1: INSERT INTO parent (name) SELECT 'n' || g FROM generate_series(1, 700) g
        db1: INSERT INTO child SELECT id, ARRAY[id / 7.0] FROM parent
        db1: DELETE FROM parent WHERE id > 600
        db1: CREATE SCHEMA other
        db1: ALTER DEFAULT PRIVILEGES IN SCHEMA other GRANT SELECT ON TABLES TO PUBLIC
        db1: CREATE PUBLICATION p FOR TABLE parent (id, name) WHERE (id > 5)
        db1: COMMENT ON TABLE parent IS 'described'
        db1-
        postgres: ALTER DATABASE db1 SET lock_timeout = '9s'
        postgres: CREATE DATABASE db2 TEMPLATE db1
        db2: SELECT nextval('s')
        db2: INSERT INTO parent (name) VALUES ('n5')
        db2: INSERT INTO parent (name) VALUES ('new') RETURNING *
        db2: INSERT INTO parent (name, kind) VALUES ('newer', '')
        db2: SELECT count(*), sum(n[1]) FROM names
        db2: SELECT name FROM parent WHERE name >= 'n5' ORDER BY name LIMIT 3
        db2: DELETE FROM parent WHERE id = 3
        db2: SELECT count(*) FROM child
        db2: SELECT * FROM typed WHERE m > 'sad'
        db2: INSERT INTO typed VALUES ('sad', 0)
        db2: TABLE counted
        db2: CREATE TABLE other.t (a int)
        db2: SELECT relacl IS NOT NULL FROM pg_class WHERE relname = 't'
        db2: SELECT * FROM pg_publication_tables
        db2: SELECT obj_description('parent'::regclass)
        db2: SHOW lock_timeout
        db2: DROP TABLE parent CASCADE
        db1: SELECT count(*) FROM parent
        db1: SELECT count(*) FROM names
        postgres: DROP DATABASE db1
        db1-
        postgres: ALTER DATABASE db1 IS_TEMPLATE false
        postgres: DROP DATABASE db1""",
    "privileges": """
        postgres: CREATE ROLE dbr1 LOGIN
        postgres: CREATE ROLE dbr2 LOGIN CREATEDB
        postgres/dbr1: CREATE DATABASE db1
        postgres/dbr2: CREATE DATABASE db1
        postgres/dbr2: CREATE DATABASE db2 OWNER dbr1
        postgres/dbr2: CREATE DATABASE db2 TEMPLATE postgres
        db1/dbr1: CREATE SCHEMA s
        db1/dbr1: CREATE TABLE t (a int)
        db1/dbr2: CREATE SCHEMA s
        db1/dbr2: CREATE TABLE t (a int)
        db1/dbr2: GRANT CREATE ON DATABASE db1 TO dbr1
        db1/dbr1: CREATE SCHEMA s1
        db1/dbr1: ALTER DATABASE db1 SET work_mem = '8MB'
        postgres: REVOKE ALL ON DATABASE db1 FROM PUBLIC
        db1/dbr1-
        db1/dbr1: SELECT 1
        postgres: GRANT CONNECT ON DATABASE db1 TO dbr1
        db1/dbr1: CREATE TEMP TABLE x (a int)
        postgres: SELECT datname, datacl FROM pg_database WHERE datname LIKE 'db%'
        postgres: SELECT r, d, has_database_privilege(r, d, 'CREATE, TEMP') \
FROM unnest('{dbr1,dbr2}'::text[]) r, unnest('{db1,postgres}'::text[]) d
        postgres/dbr1: SELECT has_database_privilege('db1', 'CONNECT'), has_database_privilege('db1', 'TEMP')
        postgres: DROP ROLE dbr1
        db1/dbr1-
        db1/dbr2-
        postgres/dbr1: ALTER DATABASE db1 RENAME TO db3
        postgres/dbr2: ALTER DATABASE db1 RENAME TO db3
        postgres/dbr2: ALTER DATABASE db3 OWNER TO dbr1
        postgres: ALTER DATABASE db3 OWNER TO dbr1
        db3/dbr1: SELECT pg_has_role('pg_database_owner', 'USAGE')
        postgres/dbr1: SELECT pg_has_role('pg_database_owner', 'USAGE')
        db3/dbr1: CREATE TABLE public.mine (a int)
        db3/dbr1: COMMENT ON DATABASE db3 IS 'of dbr1'
        postgres: SELECT shobj_description(oid, 'pg_database') FROM pg_database WHERE datname = 'db3'""",
    "settings": """
        postgres: CREATE DATABASE db1
        postgres: CREATE ROLE dbr1 LOGIN
        postgres: ALTER DATABASE db1 SET work_mem = '5MB'
        postgres: ALTER DATABASE db1 SET search_path = a, b
        postgres: ALTER ROLE dbr1 IN DATABASE db1 SET work_mem = '6MB'
        postgres: ALTER ROLE dbr1 SET work_mem = '7MB'
        db1: SHOW work_mem
        db1: SHOW search_path
        db1/dbr1: SHOW work_mem
        postgres/dbr1: SHOW work_mem
        postgres: SELECT d.datname, r.rolname, s.setconfig FROM pg_db_role_setting s LEFT \
JOIN pg_database d ON d.oid = setdatabase LEFT JOIN pg_roles r ON r.oid = setrole ORDER BY 1, 2, 3
        postgres: ALTER ROLE dbr1 IN DATABASE db1 RESET ALL
        postgres: ALTER DATABASE db1 RESET search_path
        postgres: SELECT setconfig FROM pg_db_role_setting ORDER BY 1
        db1-
        db1/dbr1-
        postgres: DROP DATABASE db1
        postgres: SELECT setconfig FROM pg_db_role_setting ORDER BY 1""",
    "what roles have elsewhere": """
        postgres: CREATE DATABASE db1
        postgres: CREATE ROLE dbr1
        db1: CREATE TABLE t (a int)
        db1: CREATE TABLE u (a int)
        db1: ALTER TABLE t OWNER TO dbr1
        db1: GRANT SELECT ON u TO dbr1
        postgres: DROP ROLE dbr1
        postgres: DROP OWNED BY dbr1
        postgres: DROP ROLE dbr1
        db1: DROP OWNED BY dbr1
        postgres: DROP ROLE dbr1""",
    "locks": """
        postgres: CREATE DATABASE db1
        postgres: SELECT pg_advisory_lock(7)
        db1: SELECT pg_try_advisory_lock(7)
        db1: SELECT d.datname, objid FROM pg_locks l JOIN pg_database d ON d.oid = l.database \
WHERE locktype = 'advisory' ORDER BY 1
        postgres: SELECT pg_advisory_unlock_all()
        db1: SELECT datname, count(*) FROM pg_stat_activity WHERE datname LIKE 'db%' GROUP BY 1
        db1: SELECT datname, numbackends FROM pg_stat_database WHERE datname LIKE 'db%'""",
    "connections": """
        postgres: CREATE DATABASE db1 CONNECTION LIMIT 1 ALLOW_CONNECTIONS false
        postgres: CREATE ROLE dbr1 LOGIN
        postgres: CREATE ROLE dbr2 LOGIN
        db1: SELECT 1
        postgres: ALTER DATABASE db1 ALLOW_CONNECTIONS true
        db1: SELECT 1
        db1/dbr1: SELECT 1
        db1/dbr2: SELECT 1
        postgres/dbr2: SELECT 1
        template1: SELECT current_database()
        template1-
        postgres: SELECT datname, datallowconn, datistemplate, datconnlimit FROM pg_database \
WHERE datname <> 'applications' ORDER BY 1""",
}  # fmt: skip


@pytest.mark.parametrize("name", PLAYS)
def test_scenario_matches_postgresql(both: tuple[Sessions, Sessions], name: str) -> None:
    with ThreadPoolExecutor(2) as pool:  # Both servers wait several seconds for sessions to exit.
        ours, theirs = pool.map(lambda sessions: sessions.play(PLAYS[name]), both)
    for step, our, their in zip(PLAYS[name].strip().splitlines(), ours, theirs, strict=True):
        assert (step, our) == (step, their)


# ── random scenarios ──────────────────────────────────────────────────────────────────────────────────────────────

SEEDS = seeds(range(4))
STEPS = 120
DATABASES = ("db1", "db2", "postgres")

TEMPLATES = (
    "CREATE TABLE {s}.{n} (id int PRIMARY KEY, v text DEFAULT '{d}')",
    "CREATE TABLE {s}.{n} (id serial PRIMARY KEY, v text, UNIQUE (v))",
    "INSERT INTO {s}.{n} (id, v) VALUES ({i}, '{d}')",
    "INSERT INTO {s}.{n} (v) VALUES ('{d}{i}') RETURNING *",
    "UPDATE {s}.{n} SET v = v || '{i}' WHERE id = {i} RETURNING v",
    "DELETE FROM {s}.{n} WHERE id = {i}",
    "SELECT * FROM {s}.{n} ORDER BY 1, 2",
    "SELECT * FROM {s}.{n} ORDER BY 1, 2",
    "DROP TABLE IF EXISTS {s}.{n}",
    "TRUNCATE {s}.{n}",
    "ALTER TABLE {s}.{n} ADD COLUMN more int DEFAULT {i}",
    "ALTER TABLE {s}.{n} RENAME TO {m}",
    "CREATE VIEW {s}.{n}_view AS SELECT {i} AS a, '{d}'::text AS b",
    "DROP VIEW {s}.{n}_view",
    "SELECT * FROM {s}.{n}_view",
    "CREATE INDEX {m}_index ON {s}.{n} (v)",
    "CREATE SEQUENCE {s}.{n}_sequence",
    "SELECT nextval('{s}.{n}_sequence')",
    "CREATE SCHEMA leak_s",
    "DROP SCHEMA leak_s CASCADE",
    "CREATE TYPE {n}_type AS ENUM ('{d}')",
    "DROP TYPE {n}_type",
    "SELECT '{d}'::{n}_type",
    "GRANT SELECT ON {s}.{n} TO PUBLIC",
    "COMMENT ON TABLE {s}.{n} IS '{d}'",
    "CREATE PUBLICATION {n} FOR TABLE {s}.{m}",
    "DROP PUBLICATION {n}",
    "BEGIN",
    "COMMIT",
    "ROLLBACK",
    """SELECT nspname, relname, relkind, relacl IS NULL, obj_description(c.oid) FROM pg_class c \
JOIN pg_namespace n ON n.oid = relnamespace
        WHERE relname LIKE 'leak%' ORDER BY 1, 2""",
    (
        "SELECT pubname, (SELECT count(*) FROM pg_publication_rel WHERE prpubid = p.oid) FROM pg_publication p WHERE "
        "pubname LIKE 'leak%' ORDER BY 1"
    ),
)  # fmt: skip


def random_play(seed: int) -> Iterator[str]:
    """Yield random steps that use the same few object names in all databases.

    An open transaction never blocks another session, because each session is in a different database.
    """
    chance = random.Random(seed)
    for _ in range(STEPS):
        words = {name: chance.choice(("leak_a", "leak_b")) for name in "nm"}
        sql = chance.choice(TEMPLATES).format(
            s=chance.choice(("public", "public", "leak_s")), i=chance.randrange(5), d=chance.choice("xyz"), **words
        )
        yield f"{chance.choice(DATABASES)}: {' '.join(sql.split())}"


CLEANING = """
    postgres: ROLLBACK
    postgres: DROP PUBLICATION IF EXISTS leak_a, leak_b
    postgres: DROP SCHEMA IF EXISTS leak_s CASCADE
    postgres: DROP VIEW IF EXISTS leak_a_view, leak_b_view
    postgres: DROP TABLE IF EXISTS leak_a, leak_b
    postgres: DROP SEQUENCE IF EXISTS leak_a_sequence, leak_b_sequence
    postgres: DROP TYPE IF EXISTS leak_a_type, leak_b_type"""


@pytest.mark.fuzz
@pytest.mark.parametrize("seed", SEEDS)
def test_databases_are_isolated(both: tuple[Sessions, Sessions], seed: int) -> None:
    """PostgreSQL's results reflect one database only, so equal results show that no state leaks."""
    ours, theirs = both
    prepare = [f"postgres: CREATE DATABASE {name}" for name in DATABASES[:2]]
    try:
        for step in (*prepare, *random_play(seed)):
            assert (step, ours.step(step)) == (step, theirs.step(step))
    finally:
        for sessions in both:
            sessions.play(CLEANING)


# ── client programs ───────────────────────────────────────────────────────────────────────────────────────────────


def call(server: Server, *words: str, given: str | None = None) -> str:
    """Run a PostgreSQL client program, assert that it succeeds, and return its stdout."""
    environment = {**os.environ, "PGHOST": "127.0.0.1", "PGPORT": str(server.port), "PGUSER": "postgres"}
    environment["PGDATABASE"] = "postgres"
    command = [client(words[0]), *words[1:]]
    done = subprocess.run(command, env=environment, input=given, capture_output=True, text=True, check=False)
    assert not done.returncode, done.stderr
    return done.stdout


def test_client_programs(boreal: Server) -> None:
    """Run createdb, dump the database with --create, restore the dump, and run dropdb."""
    with closing(Sessions(boreal.dsn)) as sessions:
        call(boreal, "createdb", "-E", "UTF8", "-T", "template0", "db1", "described")
        sessions.play("""
            db1: CREATE SCHEMA s
            db1: CREATE TABLE s.t (id serial PRIMARY KEY, v text)
            db1: INSERT INTO s.t (v) VALUES ('x'), ('y')
            postgres: ALTER DATABASE db1 SET work_mem = '9MB'
            db1-""")
        dump = call(boreal, "pg_dump", "--create", "db1")
        call(boreal, "dropdb", "db1")
        assert "db1" not in call(boreal, "psql", "-Atl")
        call(boreal, "psql", "-v", "ON_ERROR_STOP=1", given=dump)
        assert sessions.play("db1: SELECT * FROM s.t\ndb1: SHOW work_mem") == [[(1, "x"), (2, "y")], [("9MB",)]]
        sessions.close()
        again = call(boreal, "pg_dump", "--create", "db1")
        assert [line for line in again.splitlines() if "restrict" not in line] == [
            line for line in dump.splitlines() if "restrict" not in line
        ]
        call(boreal, "vacuumdb", "--all", "--analyze")
        call(boreal, "dropdb", "--force", "db1")


# ── change streams and notifications ──────────────────────────────────────────────────────────────────────────────


def streamed(server: Server, query: str) -> list[str]:
    """Return "operation table" for each change in the HTTP change stream, from the beginning until now."""
    url = f"http://127.0.0.1:{server.http_port}/v1/stream?from=beginning&heartbeat=0.1&{query}"
    told = []
    with urllib.request.urlopen(url, timeout=30) as lines:
        for line in map(json.loads, lines):
            if line.get("heartbeat", {}).get("complete_until"):
                return told
            told += [f"{change['op']} {change['table']}" for change in line.get("changes", ())]
    raise AssertionError("the stream has ended")


@pytest.mark.release
def test_consumers_receive_only_their_own_database(tmp_path: Path) -> None:
    """Covers LISTEN, the HTTP stream, logical slots, sys.journal, and AS OF after a restart.

    The journal must pass verification afterwards.
    """
    with Server(tmp_path) as server, closing(Sessions(server.dsn)) as sessions:
        sessions.play("""
            postgres: CREATE DATABASE db1
            postgres: CREATE TABLE t (a int PRIMARY KEY)
            db1: CREATE TABLE t (b text PRIMARY KEY)
            postgres: CREATE PUBLICATION p FOR ALL TABLES
            db1: CREATE PUBLICATION p FOR ALL TABLES
            db1: SELECT pg_create_logical_replication_slot('of_db1', 'pgoutput')
            db1: LISTEN c
            postgres: LISTEN c
            postgres: NOTIFY c, 'postgres'
            db1: NOTIFY c, 'db1'
            postgres: INSERT INTO t VALUES (1)
            db1: INSERT INTO t VALUES ('one')
            db1: SELECT pg_logical_emit_message(true, 'db1', 'x')""")
        for name in ("postgres", "db1"):
            heard = list(sessions.session(name).notifies(timeout=1, stop_after=1))
            assert [each.payload for each in heard] == [name]
        assert streamed(server, "") == ["insert public.t"]
        assert streamed(server, "database=db1&format=transaction") == ["insert public.t"]
        changes = (
            "SELECT {} FROM pg_logical_slot_peek_binary_changes('of_db1', NULL, NULL, 'proto_version', '1', "
            "'publication_names', 'p', 'messages', 'true')"
        )
        assert sessions.step("postgres: " + changes.format("1")) == (
            "55000",
            'replication slot "of_db1" was not created in this database',
        )
        kinds = sessions.step("db1: " + changes.format("string_agg(chr(get_byte(data, 0)), '')"))
        assert kinds == [("BRICBMC",)]
        journal = """SELECT "table", after FROM sys.journal WHERE "table" = 't'"""
        assert sessions.step(f"db1: {journal}") == [("t", {"b": "one"})]
        assert sessions.step(f"postgres: {journal}") == [("t", {"a": 1})]
        sessions.close()
        server.stop()
        server.start()
        past = "SELECT count(*) FROM t AS OF POSITION {}"
        assert sessions.step("db1: TABLE t") == [("one",)]
        assert sessions.step("db1: " + past.format(1)) == ("42P01", 'relation "t" does not exist')
        assert sessions.step("db1: " + past.format(0)) == ("3D000", 'database "db1" did not exist at that time')
        sessions.close()
        with pytest.raises(urllib.error.HTTPError, match="404"):
            streamed(server, "database=nothing")
        server.stop()
        assert server.verify()["ok"]
