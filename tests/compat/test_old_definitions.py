"""Definitions that build 4c2a684d stored without references keep their meaning after an upgrade.

Method: that build and PostgreSQL create the same objects. After the upgrade, both servers rename things, and another
role creates objects with the names that the old texts contain. All definitions must still give PostgreSQL's results.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import NamedTuple

import pytest

from loadtest.builds import checkout
from tests.compat.random_security import renames
from tests.compat.random_security.sessions import ROLES, Both, Session
from tests.oracle import Oracle
from tests.server import Server

pytestmark = [pytest.mark.release, pytest.mark.timeout(1800), pytest.mark.xdist_group("old_definitions")]

SCHEMA = """
CREATE SCHEMA s; GRANT ALL ON SCHEMA s TO PUBLIC; CREATE SCHEMA fixed; GRANT USAGE ON SCHEMA fixed TO PUBLIC;
GRANT CREATE ON DATABASE {database} TO PUBLIC; SET search_path = s;
CREATE TYPE mood AS ENUM ('sad', 'it''s ok'); CREATE TYPE pair AS (x int, y mood); CREATE SEQUENCE counter;
CREATE TYPE span AS RANGE (subtype = int8); CREATE COLLATION plain (locale = 'C');
CREATE TEXT SEARCH CONFIGURATION words (COPY = english);
CREATE FUNCTION f(bigint) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 * 2';
CREATE FUNCTION "O""dd"(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT $1 || $1';
CREATE FUNCTION step(int, bigint) RETURNS int RETURN $1 + $2;
CREATE AGGREGATE total(bigint) (sfunc = step, stype = int, initcond = 0);
CREATE FUNCTION with_default(n int DEFAULT f(4)) RETURNS int RETURN f(n);
CREATE DOMAIN small AS int DEFAULT f(3) CHECK (f(VALUE) < 50);
CREATE TABLE allowed (n int); INSERT INTO allowed VALUES (2), (6);
CREATE TABLE t (
    a int CHECK (f(a) < 20), b int DEFAULT f(5), c small, m mood DEFAULT 'it''s ok', p pair DEFAULT '(1,sad)',
    d text DEFAULT "O""dd"('1'), n bool DEFAULT nextval('counter') > 0, g int GENERATED ALWAYS AS (f(a) + b) STORED
);
CREATE UNIQUE INDEX ON t (f(a)) WHERE m <> 'sad';
CREATE TABLE parted (a int) PARTITION BY LIST (f(a)); CREATE TABLE part PARTITION OF parted FOR VALUES IN (2);
CREATE FUNCTION shout() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE NOTICE ''fired''; RETURN NEW; END';
CREATE TRIGGER shout BEFORE INSERT ON t FOR EACH ROW WHEN (f(NEW.a) = 8 AND NEW.m > 'sad') EXECUTE FUNCTION shout();
INSERT INTO t VALUES (1), (2), (3);
ALTER TABLE t ENABLE ROW LEVEL SECURITY;
CREATE POLICY few ON t USING (EXISTS (SELECT FROM allowed WHERE n = f(a)));
CREATE VIEW fixed.t WITH (security_invoker) AS SELECT a, b, c::int, m = 'sad' AS m, (p).x, d, n, g FROM t;
CREATE VIEW fixed.parted AS TABLE parted;
CREATE VIEW fixed.v AS SELECT f(a), "O""dd"('2'), with_default(), span(a, 9)::text, 'b' COLLATE plain > 'B' AS c,
    to_tsvector('words', 'dogs')::text AS w, 't'::regclass = tableoid AS r,
    (SELECT total(n) FROM allowed), (SELECT count(*) > 9 FROM pg_class) AS k, length(a::text) FROM t;
CREATE MATERIALIZED VIEW fixed.m AS SELECT f(a) FROM t;
GRANT SELECT ON ALL TABLES IN SCHEMA s, fixed TO PUBLIC;
SET ROLE sec_owner; CREATE FUNCTION f(int, int) RETURNS int RETURN -1
"""
PROBES = [
    "TABLE fixed.v",
    "REFRESH MATERIALIZED VIEW fixed.m; TABLE fixed.m",
    "SET LOCAL ROLE sec_reader; TABLE fixed.t",
    *[f"INSERT INTO fixed.t (a) VALUES ({a}) RETURNING *" for a in (1, 4, 10)],
    "INSERT INTO fixed.t (a, c) VALUES (5, 25)",
    *[f"INSERT INTO fixed.parted VALUES ({a})" for a in (1, 2)],
]
AS_OTHER = "SET ROLE sec_owner; "
CHANGES = [
    "SET search_path = pg_temp, s, pg_catalog",
    AS_OTHER + "CREATE FUNCTION s.length(text) RETURNS int RETURN -1",
    AS_OTHER + "CREATE TEMP TABLE pg_class (); CREATE TEMP TABLE text (); CREATE TEMP TABLE allowed (n int)",
    AS_OTHER + "CREATE FUNCTION s.f(int) RETURNS int IMMUTABLE RETURN -1",
    AS_OTHER + "CREATE FUNCTION s.e(int) RETURNS int IMMUTABLE RETURN -1; ALTER FUNCTION s.e RENAME TO f",
    AS_OTHER + "CREATE SCHEMA x; CREATE FUNCTION x.f(int) RETURNS int RETURN -1; ALTER FUNCTION x.f SET SCHEMA s",
    AS_OTHER + "CREATE OR REPLACE FUNCTION s.f(int, int = 0) RETURNS int RETURN -1",
    AS_OTHER + "CREATE PROCEDURE s.f(int) LANGUAGE sql AS ''",
    AS_OTHER + "CREATE FUNCTION s.with_default() RETURNS int RETURN -1",
    AS_OTHER + "CREATE FUNCTION s.total(int) RETURNS int RETURN -1",
    AS_OTHER + "CREATE FUNCTION s.span(int, int) RETURNS int RETURN -1",
    AS_OTHER + "CREATE DOMAIN s.f AS int CHECK (false)",
    AS_OTHER + 'CREATE DOMAIN s."O""dd" AS text',
    AS_OTHER + 'CREATE DOMAIN s.e AS text; ALTER DOMAIN s.e RENAME TO "O""dd"',
    AS_OTHER + "CREATE TYPE s.with_default AS RANGE (subtype = int4)",
    "ALTER SCHEMA s RENAME TO z;" + AS_OTHER + "CREATE SCHEMA s; CREATE TABLE s.allowed AS SELECT 4 AS n",
    "ALTER TABLE s.allowed RENAME TO z;" + AS_OTHER + "CREATE TABLE s.allowed AS SELECT 4 AS n",
    "ALTER TABLE s.allowed ADD a int DEFAULT 1",
    "ALTER TABLE s.allowed RENAME n TO a",
    "ALTER TABLE s.t RENAME a TO z; ALTER TABLE s.t RENAME b TO a; ALTER TABLE s.parted RENAME a TO z",
    "ALTER TABLE s.t RENAME TO z",
    "ALTER TABLE s.t SET SCHEMA public",
    "ALTER FUNCTION s.f(bigint) RENAME TO z;" + AS_OTHER + "CREATE FUNCTION s.f(bigint) RETURNS int RETURN -1",
    'ALTER FUNCTION s."O""dd" SET SCHEMA public; ALTER AGGREGATE s.total(bigint) RENAME TO z',
    "ALTER TYPE s.mood RENAME TO z;" + AS_OTHER + "CREATE TYPE s.mood AS ENUM ('it''s ok', 'sad')",
    "ALTER TYPE s.mood RENAME VALUE 'it''s ok' TO 'z'; ALTER TYPE s.mood RENAME VALUE 'sad' TO 'it''s ok'",
    "ALTER TYPE s.pair RENAME ATTRIBUTE x TO z; ALTER DOMAIN s.small RENAME TO z",
    "ALTER TYPE s.span RENAME TO z",
    "ALTER SEQUENCE s.counter RENAME TO z;" + AS_OTHER + "CREATE SEQUENCE s.counter MINVALUE -9",
    "ALTER COLLATION s.plain RENAME TO z",
    "ALTER TEXT SEARCH CONFIGURATION s.words RENAME TO z",
]
SEEDS = range(12)


class Upgraded(NamedTuple):
    """The servers, with a database for each change and each seed, and the probes of each seed."""

    dsns: tuple[str, str]
    probes: list[dict[str, str]]

    @contextmanager
    def connect(self, database: str) -> Iterator[Both]:
        both = Both(*[Session(dsn, "postgres", database) for dsn in self.dsns])
        with closing(both.boreal.connection), closing(both.oracle.connection):
            yield both


@pytest.fixture(scope="module")
def upgraded() -> Iterator[Upgraded]:
    node = Server()
    with checkout("4c2a684d") as old_build, Oracle() as oracle:
        this_build, node.checkout, node.settings["locale"] = node.checkout, old_build, "C"
        servers = Upgraded((node.dsn, oracle.dsn), [])
        with node:
            with servers.connect("postgres") as both:
                both.require("; ".join([f"CREATE ROLE {role}" for role in ROLES]))
                for name in [f"change{each}" for each in range(len(CHANGES))] + [f"seed{each}" for each in SEEDS]:
                    both.require(f"CREATE DATABASE {name}")
            for number in range(len(CHANGES)):
                with servers.connect(f"change{number}") as both:
                    both.require(SCHEMA.format(database=f"change{number}"))
            for seed in SEEDS:
                with servers.connect(f"seed{seed}") as both:
                    servers.probes.append(renames.define(both, random.Random(seed)))
            assert node.stop() == 0
            node.checkout = this_build
            node.start()
            yield servers


def outcome_of(session: Session, probe: str) -> tuple[list[str], str | None, frozenset[str]]:
    """Run a probe's statements in a savepoint, and return the outcome of the last one that has run."""
    session.run("SAVEPOINT probe")
    for statement in probe.split("; "):
        if (outcome := session.run(statement)).error:
            break
    session.run("ROLLBACK TO probe")
    return outcome.rows, outcome.sqlstate, outcome.notices


@pytest.mark.parametrize("number", range(len(CHANGES)))
def test_listed_changes(upgraded: Upgraded, number: int) -> None:
    with upgraded.connect(f"change{number}") as both, upgraded.connect(f"change{number}") as earlier:
        earlier.require("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        both.require(f"{CHANGES[number]}; RESET ROLE")
        both.require("BEGIN")
        for probe in PROBES:
            expected = outcome_of(both.oracle, probe)
            assert outcome_of(both.boreal, probe) == expected, (CHANGES[number], probe)
            # An old snapshot has the old texts, together with the current functions.
            assert outcome_of(earlier.boreal, probe) in (expected, ([], "40001", set())), (CHANGES[number], probe)


def test_stars_and_rows_of_build_3582c461() -> None:
    """That build stored references, but kept some stars and had none for row values."""
    node = Server()
    with checkout("3582c461") as old_build, Oracle() as oracle:
        this_build, node.checkout = node.checkout, old_build
        servers = Upgraded((node.dsn, oracle.dsn), [])
        with node:
            with servers.connect("postgres") as both:
                both.require("""
                    CREATE TYPE mood AS ENUM ('sad'); CREATE TYPE pair AS (x int, y int);
                    CREATE TABLE a AS SELECT 1 AS n, 'sad'::mood AS m; CREATE TABLE b (p pair DEFAULT ROW(1, 2));
                    CREATE VIEW v AS SELECT q.*, '(1,sad)'::a::text, (ROW(1, 2)::pair).y
                        FROM a, LATERAL (VALUES (a.*, 7)) q;
                    CREATE VIEW w AS SELECT j.to_json FROM (a CROSS JOIN (SELECT 1 AS o) s) j;
                    CREATE FUNCTION f() RETURNS json BEGIN ATOMIC
                        WITH u AS (UPDATE a SET n = n RETURNING *) SELECT to_json(u) FROM u; END""")
            assert node.stop() == 0
            node.checkout = this_build
            node.start()
            for change in (
                "ALTER TABLE a ADD secret int",
                "ALTER TABLE a RENAME n TO o",
                "ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'",
                "ALTER TYPE pair DROP ATTRIBUTE x, ADD ATTRIBUTE z int",
            ):
                with servers.connect("postgres") as both:
                    both.require(f"BEGIN; {change}")
                    for probe in ("SELECT *, f() FROM v, w", "INSERT INTO b DEFAULT VALUES RETURNING *"):
                        assert outcome_of(both.boreal, probe) == outcome_of(both.oracle, probe), (change, probe)


@pytest.mark.parametrize("seed", SEEDS)
def test_random_renames(upgraded: Upgraded, seed: int) -> None:
    with upgraded.connect(f"seed{seed}") as both:
        assert not list(renames.check(both, upgraded.probes[seed], random.Random(seed)))
