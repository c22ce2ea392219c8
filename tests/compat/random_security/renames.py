"""A stored definition means the same after any rename.

Objects and columns get names from a small pool, so that they swap names and would capture each other's. After each
change, every definition must give PostgreSQL's result, and so must a view that is created from a printed definition.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

from tests.compat.random_security.sessions import Both, Pair

_SCHEMA = """
CREATE SCHEMA s1; CREATE SCHEMA s2; CREATE SCHEMA fixed; SET search_path = s1, s2;
CREATE TYPE mood AS ENUM ('sad', 'ok'); CREATE TYPE pair AS (x int, y mood); CREATE SEQUENCE counter;
CREATE COLLATION plain (locale = 'C');
CREATE FUNCTION f(anyelement) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1';
CREATE FUNCTION g(int) RETURNS int IMMUTABLE RETURN $1 * 10;
CREATE TABLE a (id int PRIMARY KEY, x int, y int CHECK (g(y) > x), m mood DEFAULT 'ok', p pair DEFAULT '(7,sad)',
  z int GENERATED ALWAYS AS (g(x) + y) STORED);
CREATE TABLE s2.b (id int, w int DEFAULT nextval('counter'));
CREATE INDEX ON a (g(x)) WHERE m <> 'sad';
INSERT INTO a VALUES (1, 2, 3, 'sad'), (2, 4, 5, 'ok'); INSERT INTO b VALUES (1, 6), (3, 8)"""
_QUERIES = (
    "SELECT x, y, z FROM a", "SELECT a.x, w FROM a JOIN b USING (id)", "SELECT id, x, w FROM a NATURAL FULL JOIN b",
    "SELECT x FROM a WHERE EXISTS (SELECT FROM b WHERE w > x + 2)", "SELECT x AS y FROM a ORDER BY y DESC LIMIT 1",
    "SELECT (SELECT max(w + y) FROM b WHERE b.id = a.id) FROM a", "SELECT j.k, w FROM (a CROSS JOIN b) j (i, k)",
    "SELECT (p).x, (p).y = 'sad' AS sad FROM a", "SELECT m = 'ok', '{sad}'::mood[] FROM a", "SELECT f(x), g(y) FROM a",
    "SELECT a IS NULL AS e, (a).y FROM a", "SELECT s1.a.x FROM s1.a", "SELECT k FROM a t (i, k)", "TABLE b",
    "WITH b AS (SELECT y FROM a) SELECT y, w FROM b, s2.b other", "SELECT x, count(*) FROM a GROUP BY x",
    "SELECT s.* FROM b, LATERAL (SELECT x, w FROM a) s", "SELECT x FROM a UNION SELECT w FROM b",
    "SELECT g FROM g(3)", "SELECT 'a'::regclass::oid = tableoid AS e FROM a", "SELECT '(1,ok)'::pair IS NULL AS e",
    "SELECT 'b' COLLATE plain > 'B' AS e", "SELECT r.x FROM b LEFT JOIN a r ON r.id = b.id FOR SHARE OF b",
)  # fmt: skip
_WRITERS = (
    "INSERT INTO a (id, x, y) VALUES (9, 1, 2) RETURNING z + (p).x",
    "INSERT INTO a (id, x, y) VALUES (9, 50, 2) RETURNING z",
    "INSERT INTO a (id, x, y) VALUES (1, 1, 2) ON CONFLICT (id) DO UPDATE SET y = excluded.y + a.y RETURNING z",
    "UPDATE a SET y = w, p.x = x FROM b WHERE a.id = b.id RETURNING z + (p).x",
    "DELETE FROM a USING b WHERE w = x + 4 AND m = 'sad' RETURNING y",
    "INSERT INTO b (id) VALUES (5) RETURNING (w = currval('counter'))::int",
)
_NAMES = ("a", "b", "f", "g", "id", "x", "y", "w", "j", "mood", "s1", "s2", '"Odd name"')
_SCHEMAS = "(SELECT oid FROM pg_namespace WHERE nspowner = 10 AND nspname !~ '^(pg_|inf|sys|public|fixed)')"
# The commands that can change something now, without their new names. PostgreSQL is asked, since it has no `sys`.
_OBJECTS = f"""
SELECT 'ALTER TABLE ' || oid::regclass FROM pg_class WHERE relnamespace IN {_SCHEMAS} AND relkind IN ('r', 'S')
UNION ALL SELECT 'ALTER FUNCTION ' || oid::regprocedure FROM pg_proc WHERE pronamespace IN {_SCHEMAS}
UNION ALL SELECT format('ALTER COLLATION %s', oid::regcollation) FROM pg_collation WHERE collnamespace IN {_SCHEMAS}
UNION ALL SELECT 'ALTER TYPE ' || t.oid::regtype FROM pg_type t LEFT JOIN pg_class c ON c.oid = typrelid
  WHERE typnamespace IN {_SCHEMAS} AND (typtype = 'e' OR relkind = 'c')"""
_CHANGES = f"""
SELECT head || ' RENAME TO {{0}}' FROM ({_OBJECTS}) o (head)
UNION ALL SELECT head || ' SET SCHEMA {{0}}' FROM ({_OBJECTS}) o (head)
UNION ALL SELECT format('ALTER SCHEMA %s RENAME TO {{0}}', oid::regnamespace) FROM {_SCHEMAS} s
UNION ALL SELECT format('CREATE FUNCTION %s.{{0}}(int) RETURNS int RETURN -1', oid::regnamespace) FROM {_SCHEMAS} s
UNION ALL SELECT format('ALTER TYPE %s RENAME VALUE %L TO ''{{0}}''', enumtypid::regtype, enumlabel) FROM pg_enum
UNION ALL SELECT format(
    CASE relkind WHEN 'r' THEN command ELSE 'ALTER TYPE %s RENAME ATTRIBUTE %I TO {{0}}' END, c.oid::regclass, attname)
  FROM pg_class c JOIN pg_attribute ON attrelid = c.oid AND attnum > 0,
    unnest(ARRAY['ALTER TABLE %s RENAME %I TO {{0}}', 'ALTER TABLE %s ADD {{0}} int']) command
  WHERE relnamespace IN {_SCHEMAS} AND relkind IN ('r', 'c')
ORDER BY 1"""


def findings(pair: Pair, rng: random.Random) -> Iterator[str]:
    both = pair.connect()
    return check(both, define(both, rng), rng)


def define(both: Both, rng: random.Random) -> dict[str, str]:
    """Create the objects. Return the text of each definition, by the statement that uses it."""
    both.require(_SCHEMA)
    probes = {}
    for number, query in enumerate(rng.sample(_QUERIES, 8)):
        both.require(f"CREATE VIEW fixed.v{number} AS {query}")
        probes[f"TABLE fixed.v{number}"] = query
    for number, statement in enumerate(rng.sample(_WRITERS, 3)):
        both.require(f"CREATE FUNCTION fixed.f{number}() RETURNS int BEGIN ATOMIC {statement}; END")
        probes[f"SELECT fixed.f{number}()"] = statement
    both.require("RESET search_path")
    return probes


def check(both: Both, probes: dict[str, str], rng: random.Random) -> Iterator[str]:
    """Rename objects, and yield a description of the first definition that changes its meaning."""
    done = []
    for _ in range(8):
        for _ in range(4):
            change = rng.choice(both.oracle.values(_CHANGES)).format(rng.choice(_NAMES))
            if both.oracle.run(change).error is None:
                done.append(change)
                if error := both.boreal.run(change).error:
                    yield f"the last of {done} fails: {error}"
                    return
        for probe, source in probes.items():
            name = probe.split()[1]
            printed = f"pg_get_viewdef('{name}')" if "TABLE" in probe else f"pg_get_functiondef('{name[:-2]}'::regproc)"
            both.require("BEGIN")
            seen, right = both.run(probe)
            both.require("ROLLBACK; BEGIN")
            # PostgreSQL's own text can mean something else too: it has no way to name a polymorphic overload.
            text, oracle_text = [session.values(f"SELECT {printed}")[0] for session in both]
            again, right_again = both.boreal.run(text), both.oracle.run(oracle_text)
            if "TABLE" not in probe and not again.error:
                again, right_again = both.run(probe)
            both.require("ROLLBACK")
            found = [(each.rows, each.sqlstate) for each in (seen, again, right, right_again)]
            if found[0] != found[2] or found[1] not in found[2:]:
                yield f"after {done}, {source} gives {seen}, and as {text} gives {again}, instead of {right}"
                return
