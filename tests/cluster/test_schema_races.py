"""DDL at one node and any statement at another have the effect of running one after the other, or one of them fails.

Goal: no constraint is lost, and no object is left that refers to a dropped one. Method: for each ordered pair of a
group's statements, both run in open transactions in unlinked regions, where no lock makes either wait, and then commit
in that order. If both succeed, the schema and the rows must be those of one of the two serial orders.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import permutations
from typing import Any

import psycopg
import pytest

from tests.region import region
from tests.server import Server

Connection = psycopg.Connection[Any]

GROUPS = {
    "partitions": (
        """CREATE TABLE p (a int PRIMARY KEY, b int) PARTITION BY RANGE (a);
        CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (10);
        CREATE TABLE p2 PARTITION OF p FOR VALUES FROM (10) TO (30) PARTITION BY RANGE (a);
        CREATE TABLE p21 PARTITION OF p2 FOR VALUES FROM (10) TO (20);
        CREATE TABLE rest PARTITION OF p DEFAULT;
        CREATE TABLE loose (b int, a int NOT NULL);
        CREATE TABLE top (a int NOT NULL, b int) PARTITION BY RANGE (a);
        INSERT INTO p VALUES (1, 1), (11, 1); INSERT INTO loose VALUES (-1, 21)""",
        "CREATE TABLE p3 PARTITION OF p FOR VALUES FROM (30) TO (40)",
        "CREATE TABLE p22 PARTITION OF p2 FOR VALUES FROM (20) TO (30)",
        "ALTER TABLE p2 ATTACH PARTITION loose FOR VALUES FROM (20) TO (30)",
        "ALTER TABLE top ATTACH PARTITION p FOR VALUES FROM (0) TO (15)",
        "ALTER TABLE p DETACH PARTITION p2",
        "DROP TABLE p21",
        "ALTER TABLE p ADD CHECK (b > 0)",
        "ALTER TABLE p ADD c int DEFAULT 7",
        "CREATE INDEX ON p (b)",
        "CREATE TRIGGER same BEFORE UPDATE ON p FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()",
        "TRUNCATE p",
        "INSERT INTO p VALUES (35, 0)",
        "INSERT INTO rest VALUES (36, 1)",
        "INSERT INTO p21 VALUES (17, 0)",
        "INSERT INTO loose VALUES (1, 5)",
        "UPDATE p SET a = 37 WHERE a = 11",
    ),
    "foreign keys": (
        """CREATE TABLE p (a int PRIMARY KEY, b int) PARTITION BY RANGE (a);
        CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (10);
        CREATE TABLE p2 PARTITION OF p FOR VALUES FROM (10) TO (30) PARTITION BY RANGE (a);
        CREATE TABLE p21 PARTITION OF p2 FOR VALUES FROM (10) TO (20);
        CREATE TABLE c (k int, a int REFERENCES p ON UPDATE CASCADE) PARTITION BY LIST (k);
        CREATE TABLE c1 PARTITION OF c FOR VALUES IN (1); CREATE TABLE c2 PARTITION OF c FOR VALUES IN (2);
        CREATE TABLE loose (k int, a int);
        INSERT INTO p VALUES (11, 1), (12, 1); INSERT INTO c VALUES (1, 12); INSERT INTO loose VALUES (3, 11)""",
        "ALTER TABLE c ATTACH PARTITION loose FOR VALUES IN (3)",
        "ALTER TABLE loose ADD FOREIGN KEY (a) REFERENCES p",
        "ALTER TABLE c DETACH PARTITION c2",
        "DELETE FROM c WHERE a = 12; ALTER TABLE p2 DETACH PARTITION p21",
        "CREATE TABLE c4 PARTITION OF c FOR VALUES IN (4); INSERT INTO c4 VALUES (4, 11)",
        "CREATE TABLE d (a int REFERENCES p); INSERT INTO d VALUES (11)",
        "TRUNCATE p21 CASCADE",
        "INSERT INTO c2 VALUES (2, 11)",
        "INSERT INTO loose VALUES (3, 99)",
        "DELETE FROM p21 WHERE a = 11",
        "UPDATE p SET a = 1 WHERE a = 11",
        "UPDATE p SET a = 2 WHERE a = 12",
        "UPDATE p SET b = 2 WHERE a = 11",
        "UPDATE c SET k = 2 WHERE k = 1",
    ),
    "constraints": (
        """CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        CREATE TABLE u (name text COLLATE caseless UNIQUE, other text, id int PRIMARY KEY);
        CREATE TABLE k (name text COLLATE caseless PRIMARY KEY);
        CREATE TABLE r (name text COLLATE caseless REFERENCES k);
        CREATE TABLE e (room numeric, during int4range, ok bool,
            EXCLUDE USING gist (room WITH =, during WITH &&) WHERE (ok));
        CREATE TABLE late (during int4range, EXCLUDE USING gist (during WITH &&) DEFERRABLE INITIALLY DEFERRED);
        CREATE TABLE free (during int4range);
        INSERT INTO u VALUES ('x', 'x', 0); INSERT INTO k VALUES ('x'); INSERT INTO free VALUES ('[1,5)');
        INSERT INTO e VALUES (1, '[1,9)', false)""",
        "INSERT INTO u VALUES ('Jürgen', 'X', 1); INSERT INTO e VALUES (1.0, '[1,5)', true)",
        "INSERT INTO u VALUES ('JÜRGEN', 'b', 2) ON CONFLICT DO NOTHING; INSERT INTO late VALUES ('[1,5)')",
        "INSERT INTO e VALUES (1.00, '[4,7)', true) ON CONFLICT DO NOTHING; INSERT INTO k VALUES ('a')",
        "UPDATE e SET ok = true WHERE NOT ok; INSERT INTO r VALUES ('X')",
        "INSERT INTO late VALUES ('[4,7)'); INSERT INTO k VALUES ('A')",
        "INSERT INTO free VALUES ('[4,7)'); DELETE FROM k WHERE name = 'X'",
        "ALTER TABLE free ADD EXCLUDE USING gist (during WITH &&)",
        "CREATE UNIQUE INDEX ON u (other COLLATE caseless)",
    ),
    "routines": (
        """CREATE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1';
        CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
        CREATE FUNCTION step(int, int) RETURNS int LANGUAGE sql AS 'SELECT $2';
        CREATE TABLE t (a int)""",
        "DROP FUNCTION f(int), g, step",
        "ALTER FUNCTION f(int) RENAME TO moved",
        "|",
        "CREATE INDEX ON t (f(a))",
        "CREATE VIEW v AS SELECT f(1)",
        "CREATE MATERIALIZED VIEW m AS SELECT f(1)",
        "CREATE TRIGGER x BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION g()",
        "CREATE TRIGGER x BEFORE UPDATE ON t FOR EACH ROW WHEN (f(NEW.a) > 0) "
        "EXECUTE FUNCTION suppress_redundant_updates_trigger()",
        "ALTER TABLE t ADD CHECK (f(a) > 0)",
        "ALTER TABLE t ALTER a SET DEFAULT f(1)",
        "ALTER TABLE t ADD b int GENERATED ALWAYS AS (f(a)) STORED",
        "CREATE POLICY y ON t USING (f(a) > 0)",
        "CREATE DOMAIN d AS int CHECK (f(VALUE) > 0)",
        "CREATE DOMAIN d AS int DEFAULT f(1)",
        "CREATE TABLE p (a int) PARTITION BY LIST (f(a))",
        "CREATE STATISTICS z ON (f(a)) FROM t",
        "CREATE FUNCTION h() RETURNS int RETURN f(1)",
        "CREATE FUNCTION h(a int = f(1)) RETURNS int RETURN a",
        "CREATE AGGREGATE h(int) (sfunc = step, stype = int)",
    ),
    "triggers": (
        """CREATE TABLE t (a int PRIMARY KEY); CREATE TABLE c (a int REFERENCES t ON DELETE CASCADE);
        CREATE TABLE log (n text); CREATE VIEW v AS SELECT * FROM t; CREATE TABLE p (a int) PARTITION BY LIST (a);
        CREATE TABLE p1 PARTITION OF p DEFAULT; INSERT INTO t VALUES (1); INSERT INTO c VALUES (1);
        CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN INSERT INTO log VALUES (TG_NAME); RETURN NULL; END';
        CREATE TRIGGER old AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION g()""",
        "CREATE TRIGGER new AFTER DELETE ON c FOR EACH ROW EXECUTE FUNCTION g()",
        "CREATE TRIGGER new BEFORE INSERT ON p FOR EACH ROW EXECUTE FUNCTION g()",
        "CREATE TRIGGER new INSTEAD OF INSERT ON v FOR EACH ROW EXECUTE FUNCTION g()",
        "ALTER TABLE t DISABLE TRIGGER old",
        "ALTER TABLE log ADD CHECK (n <> 'old')",
        "|",
        "DELETE FROM t",
        "INSERT INTO v VALUES (2)",
        "INSERT INTO p1 VALUES (1)",
    ),
    "containers": (
        """CREATE SCHEMA o; CREATE TYPE e AS ENUM ('a', 'b'); CREATE TYPE pair AS (x int); CREATE DOMAIN d AS int;
        CREATE TABLE t (a int, b e);
        CREATE TABLE p (b e) PARTITION BY LIST (b); CREATE TEXT SEARCH DICTIONARY w (TEMPLATE = simple);
        CREATE TEXT SEARCH CONFIGURATION words (COPY = simple); CREATE EXTENSION unaccent SCHEMA s;
        CREATE EXTENSION vector SCHEMA s; CREATE EXTENSION pg_trgm SCHEMA s""",
        "DROP SCHEMA o",
        "DROP DOMAIN d; DROP TYPE pair; DROP TEXT SEARCH DICTIONARY w",
        "DROP EXTENSION unaccent, vector, pg_trgm",
        "ALTER TYPE e RENAME VALUE 'a' TO 'z'",
        "ALTER TABLE t DROP a",
        "|",
        "CREATE FUNCTION o.h() RETURNS int RETURN 1",
        "CREATE FUNCTION h(d) RETURNS int RETURN 1",
        "CREATE FUNCTION h(OUT x pair) LANGUAGE plpgsql AS 'BEGIN END'",
        "CREATE AGGREGATE h(int) (sfunc = int4larger, stype = int); CREATE FUNCTION k(vector) RETURNS int RETURN 1",
        "ALTER TEXT SEARCH CONFIGURATION words ALTER MAPPING FOR word WITH w",
        "CREATE VIEW v AS SELECT unaccent('a')",
        "CREATE INDEX ON t USING gin ((a::text) gin_trgm_ops)",
        "CREATE TABLE p1 PARTITION OF p FOR VALUES IN ('a')",
        "CREATE FUNCTION h() RETURNS int RETURN (SELECT a FROM t WHERE b = 'a')",
        "CREATE STATISTICS z ON a, b FROM t",
    ),
    "roles": (
        """DROP ROLE IF EXISTS gone, stays; CREATE ROLE gone; CREATE ROLE stays;
        CREATE TABLE t (a int); CREATE FUNCTION f() RETURNS int RETURN 1""",
        "DROP ROLE gone",
        "ALTER ROLE gone PASSWORD 'new'",
        "|",
        "GRANT SELECT ON t TO gone",
        "GRANT UPDATE (a) ON t TO gone",
        "GRANT USAGE ON SCHEMA s TO gone",
        "ALTER FUNCTION f OWNER TO gone",
        "CREATE SCHEMA o AUTHORIZATION gone",
        "CREATE POLICY y ON t TO gone USING (true)",
        "ALTER DEFAULT PRIVILEGES IN SCHEMA s GRANT SELECT ON TABLES TO gone",
        "GRANT gone TO stays",
        "GRANT stays TO gone",
    ),
    "overloads": (
        """CREATE FUNCTION f(anyelement) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1';
        CREATE FUNCTION g(bigint) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1'""",
        "CREATE FUNCTION f(int) RETURNS int IMMUTABLE RETURN 2",
        "CREATE FUNCTION g(int) RETURNS int IMMUTABLE RETURN 2",
        "CREATE VIEW v AS SELECT f(1)",
        "CREATE VIEW w AS SELECT g(1)",
        "CREATE TABLE t (a int, b int GENERATED ALWAYS AS (f(a)) STORED); INSERT INTO t VALUES (1)",
    ),
    "other dependencies": (
        """CREATE COLLATION c FROM "de-x-icu"; CREATE TEXT SEARCH CONFIGURATION words (COPY = english);
        CREATE TYPE e AS ENUM ('a'); CREATE TABLE shape (a int); CREATE TABLE t (a text); CREATE SEQUENCE n""",
        "DROP COLLATION c",
        "ALTER COLLATION c RENAME TO moved",
        "DROP TEXT SEARCH CONFIGURATION words",
        "DROP TYPE e",
        "DROP TABLE shape",
        "DROP SEQUENCE n",
        "|",
        "CREATE INDEX ON t (a COLLATE c)",
        "CREATE INDEX ON t USING gin (to_tsvector('words', a))",
        "ALTER TABLE t ADD CHECK (a > 'a' COLLATE c AND a::e IS NOT NULL AND to_tsvector('words', a) IS NOT NULL)",
        "CREATE VIEW v AS SELECT 'a' < 'b' COLLATE c AS x, to_tsvector('words', 'a') AS y, 'a'::e::text AS z",
        "CREATE TABLE p (a text) PARTITION BY RANGE (a COLLATE c)",
        "CREATE DOMAIN d AS text COLLATE c",
        "ALTER TABLE t ALTER a SET DEFAULT nextval('n')",
        "CREATE POLICY y ON t USING (a > 'a' COLLATE c AND a::e IS NOT NULL AND to_tsvector('words', a) IS NOT NULL)",
        "CREATE FUNCTION h(e[]) RETURNS SETOF shape LANGUAGE plpgsql AS 'BEGIN END'",
        "CREATE FUNCTION h() RETURNS bool RETURN to_tsvector('words', 'a'::e::text COLLATE c) IS NULL",
    ),
}
"""Each group's setup, followed by its statements. With a "|", only statements on opposite sides of it are paired."""

SCHEMA = """
    WITH rel AS (SELECT * FROM pg_class WHERE relnamespace = 's'::regnamespace)
    SELECT concat_ws(' ', relname, relkind, relnatts, pg_get_expr(relpartbound, oid), pg_get_viewdef(oid)) FROM rel
    UNION ALL SELECT relname || pg_get_constraintdef(c.oid) FROM pg_constraint AS c JOIN rel ON rel.oid = conrelid
    UNION ALL SELECT pg_get_triggerdef(oid) FROM pg_trigger
    UNION ALL SELECT concat_ws(' ', oid::regprocedure, pg_get_function_sqlbody(oid))
        FROM pg_proc WHERE pronamespace = 's'::regnamespace AND prokind = 'f'
    UNION ALL SELECT typname FROM pg_type WHERE typnamespace = 's'::regnamespace AND typtype <> 'c'
    UNION ALL SELECT concat_ws(' ', polname, pg_get_expr(polqual, polrelid)) FROM pg_policy
    UNION ALL SELECT roleid::regrole || ' ' || member::regrole FROM pg_auth_members
    UNION ALL SELECT collname FROM pg_collation WHERE collnamespace = 's'::regnamespace
    UNION ALL SELECT cfgname FROM pg_ts_config WHERE cfgnamespace = 's'::regnamespace
    UNION ALL SELECT pg_get_statisticsobjdef(oid) FROM pg_statistic_ext
    UNION ALL SELECT pg_get_indexdef(oid) FROM rel WHERE relkind IN ('i', 'I')
"""


def state(connection: Connection) -> list[str]:
    """Return the definitions in the schema and the rows of its tables and views, or the error of reading them."""
    try:
        found = [text for (text,) in connection.execute(SCHEMA)]
        names = "SELECT relname FROM pg_class WHERE relnamespace = 's'::regnamespace AND relkind IN ('r', 'v')"
        for (name,) in connection.execute(names).fetchall():
            found += [f"{name} {row}" for row in connection.execute(f"TABLE {name}")]
    except psycopg.Error as error:
        return [str(error)]
    return sorted(found)


def serial_state(connection: Connection, setup: str, *statements: str) -> list[str] | None:
    """Return the state after the statements have run in order, or None if one fails. Nothing is committed."""
    with connection.transaction(force_rollback=True):
        try:
            for sql in (setup, *statements):
                connection.execute(f"{sql}; SET CONSTRAINTS ALL IMMEDIATE")
        except psycopg.Error:
            return None
        return state(connection)


def pairs(statements: list[str]) -> list[tuple[str, str]]:
    if "|" not in statements:
        return list(permutations(statements, 2))
    left = statements[: statements.index("|")]
    return [(a, b) for a, b in permutations(statements, 2) if "|" not in (a, b) and (a in left) != (b in left)]


@pytest.fixture(scope="module")
def nodes() -> Iterator[list[Server]]:
    with region(2, is_split=True, module="tests.unlinked_regions") as found:
        with found[0].connect() as connection:
            connection.execute("CREATE EXTENSION btree_gist")
        yield found
        for node in found:
            node.stop()
        assert [report for node in found if not (report := node.verify())["ok"]] == []


@pytest.mark.release
@pytest.mark.parametrize("group", GROUPS)
def test_concurrent_statements_have_a_serial_effect(nodes: list[Server], group: str) -> None:
    setup, *statements = GROUPS[group]
    setup = f"DROP SCHEMA IF EXISTS s, o CASCADE; CREATE SCHEMA s; {setup}"
    wrong, both = [], 0
    options: dict[str, Any] = {"options": "-c search_path=s,public", "prepare_threshold": None}
    with nodes[0].connect(**options) as one, nodes[1].connect(**options) as other:
        for first, second in pairs(statements):
            one.execute(setup)
            one.execute(f"BEGIN; {first}")
            other.execute(f"BEGIN; {second}")
            one.execute("COMMIT")
            try:
                other.execute("COMMIT")
            except psycopg.errors.SerializationFailure, psycopg.errors.ExclusionViolation:
                continue
            both += 1
            found = state(one)
            expected = serial_state(one, setup, first, second)
            if found != expected and found != serial_state(one, setup, second, first):
                wrong.append(f"{first} || {second}: {expected and sorted(set(expected) ^ set(found))}")
    print(f"{group}: both transactions committed in {both} of {len(pairs(statements))} pairs")
    assert not wrong, "\n".join(wrong)
