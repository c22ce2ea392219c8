"""A role's function runs as another role only where PostgreSQL would run it so.

One role plants a function in stored expressions of every kind. It reports the number of its place, and the current
role. A superuser then reads the catalog, and uses its own objects and those of the role.
"""

from __future__ import annotations

import itertools
import random
import re
from collections.abc import Iterator

from tests.compat.random_security.sessions import Both, Pair

_ADMIN = """
CREATE TABLE mine (id int PRIMARY KEY); INSERT INTO mine SELECT generate_series(1, 9);
CREATE TYPE mood AS ENUM ('sad'); CREATE FUNCTION helper(int) RETURNS int IMMUTABLE RETURN $1;
GRANT REFERENCES, SELECT ON mine TO sec_owner; CREATE SCHEMA w AUTHORIZATION sec_owner"""
_OWNER = """
CREATE FUNCTION w.tell(place int) RETURNS bool IMMUTABLE LANGUAGE plpgsql
  AS $$BEGIN RAISE WARNING '% as %', place, current_user; RETURN true; END$$;
CREATE FUNCTION w.nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
CREATE DOMAIN w.d AS int CHECK (w.tell(VALUE)); CREATE TYPE w.c AS (f w.d); CREATE DOMAIN w.ds AS w.d[];
CREATE TABLE w.t (k int REFERENCES mine ON DELETE {} ON UPDATE {}, b w.d[], c w.c, m mood);
INSERT INTO w.t SELECT generate_series(1, 9)"""
# `#` is the number of the place. The conditions read a row of w.t, and the constants do not.
_CONSTANTS = (
    "w.tell(#)", "#::w.d > 0", "'{#}'::w.d[] IS NOT NULL", "'(#)'::w.c IS NOT NULL", "'{#}'::w.ds IS NOT NULL",
    """'{"(#)"}'::w.c[] IS NOT NULL""", "helper(#)::w.d > 0",
)  # fmt: skip
_CONDITIONS = ("w.tell(# + 0 * @k)", "@b IS DISTINCT FROM '{#}'", "@c IS DISTINCT FROM '(#)'::w.c", "@m = 'sad' OR {e}")
_ACTIONS = "REFERENCES mine ON DELETE SET NULL ON UPDATE CASCADE"
_CHILDREN = "INSERT INTO w.c# VALUES (1), (2)"
_PLACES = (
    f"CREATE DOMAIN w.k# AS int CHECK ({{e}}); CREATE TABLE w.c# (k w.k# {_ACTIONS}); {_CHILDREN}",
    f"CREATE TABLE w.c# (k int {_ACTIONS}, EXCLUDE (k WITH =) WHERE (w.tell(# + 0 * k)) DEFERRABLE); {_CHILDREN}",
    f"""CREATE TABLE w.c# (k int {_ACTIONS}) PARTITION BY LIST (w.tell(# + 0 * coalesce(k, 0)));
    CREATE TABLE w.p# PARTITION OF w.c# DEFAULT; {_CHILDREN}""",
    "ALTER TABLE w.t ADD CHECK ({r})",
    "ALTER TABLE w.t ADD x# bool DEFAULT ({e})",
    "ALTER TABLE w.t ADD x# bool GENERATED ALWAYS AS ({r}) STORED",
    "CREATE INDEX ON w.t (k) WHERE {r}",
    "CREATE INDEX ON w.t (({r}))",
    "CREATE STATISTICS w.s# ON ({r}), k FROM w.t",
    "CREATE POLICY p# ON w.t USING (({r}) AND EXISTS (SELECT FROM mine))",
    "CREATE TRIGGER g# AFTER UPDATE ON w.t FOR EACH ROW WHEN ({new}) EXECUTE FUNCTION w.nothing()",
    "CREATE VIEW w.v# AS SELECT k, b FROM w.t WHERE {r}",
    "CREATE VIEW w.v# AS SELECT id, {e} AS e FROM mine",
    "CREATE MATERIALIZED VIEW w.m# AS SELECT id, {e} AS e FROM mine",
    "CREATE FUNCTION w.f#(x bool DEFAULT ({e})) RETURNS bool RETURN x",
    "CREATE FUNCTION w.f#() RETURNS bigint RETURN (SELECT count(*) FROM mine WHERE {e})",
    "CREATE DOMAIN w.d# AS mood DEFAULT CASE WHEN {e} THEN 'sad'::mood END CHECK ({e})",
    "CREATE AGGREGATE w.a#(w.d) (sfunc = array_append, stype = w.d[], initcond = '{{#}}')",
)
_SYSTEM_RELATIONS = """
SELECT format('SELECT * FROM %I.%I', nspname, relname) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE nspname IN ('pg_catalog', 'information_schema') AND relkind IN ('r', 'v') ORDER BY 1"""
_OF_SCHEMA = "FROM pg_class WHERE relnamespace = 'w'::regnamespace"
_STATEMENTS = (
    "SELECT count(*) FROM information_schema.tables", "TABLE information_schema.views", "TABLE pg_policies",
    f"SELECT pg_get_viewdef(oid), pg_get_indexdef(oid), pg_relation_is_updatable(oid, true) {_OF_SCHEMA}",
    f"SELECT pg_column_is_updatable(oid, 1::int2, true), pg_total_relation_size(oid) {_OF_SCHEMA}",
    "SELECT pg_get_constraintdef(oid) FROM pg_constraint", "SELECT pg_get_triggerdef(oid) FROM pg_trigger",
    "SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef", "SELECT pg_get_statisticsobjdef(oid) FROM pg_statistic_ext",
    "SELECT pg_get_functiondef(oid) FROM pg_proc WHERE pronamespace = 'w'::regnamespace AND prokind = 'f'",
    "SELECT pg_describe_object(classid, objid, objsubid) FROM pg_depend WHERE refobjid = 'w.t'::regclass",
    "DELETE FROM mine WHERE id = 1", "UPDATE mine SET id = 19 WHERE id = 2", "INSERT INTO mine VALUES (20)",
    "ALTER TABLE mine ADD b int", "ALTER TABLE mine RENAME id TO k", "ALTER TABLE mine ALTER id TYPE bigint",
    "ALTER TABLE mine RENAME TO ours", "CREATE SCHEMA s; ALTER TABLE mine SET SCHEMA s", "TRUNCATE mine CASCADE",
    "DROP TABLE mine CASCADE", "ALTER TYPE mood RENAME VALUE 'sad' TO 'low'", "ALTER TYPE mood RENAME TO feeling",
    "DROP TYPE mood CASCADE", "ALTER FUNCTION helper RENAME TO aid", "DROP FUNCTION helper CASCADE",
    "CREATE FUNCTION helper(text) RETURNS int RETURN 1", "ALTER SCHEMA w RENAME TO z", "DROP SCHEMA w CASCADE",
    "ANALYZE", "REINDEX TABLE w.t", "LOCK TABLE w.t", "SELECT k FROM w.t WHERE k = 3", "EXPLAIN TABLE w.t",
    "DELETE FROM w.t WHERE k = 4", "UPDATE w.t SET m = NULL WHERE k = 5", "INSERT INTO w.t (k) VALUES (6)",
    "CREATE INDEX ON w.t (m)", "CREATE TABLE copied (LIKE w.t INCLUDING ALL)", "CREATE TABLE copied AS TABLE w.t",
    "ALTER TABLE w.t OWNER TO sec_reader", "REASSIGN OWNED BY sec_owner TO sec_reader", "DROP OWNED BY sec_owner",
    "CREATE PUBLICATION everything FOR ALL TABLES", "GRANT SELECT ON ALL TABLES IN SCHEMA w TO sec_reader",
)  # fmt: skip


def findings(pair: Pair, rng: random.Random) -> Iterator[str]:
    admin, owner = pair.connect(), pair.connect("sec_owner")
    admin.require(_ADMIN)
    owner.require(_OWNER.format(*rng.choices(["CASCADE", "SET NULL", "SET DEFAULT"], k=2)))
    planted, statements = {}, rng.sample(_STATEMENTS, 25)
    for number, place in zip(itertools.count(100), rng.sample(_PLACES, 10)):
        constant = rng.choice(_CONSTANTS)
        condition = rng.choice(_CONDITIONS).replace("{e}", constant)
        sql = place.format(e=constant, r=condition.replace("@", ""), new=condition.replace("@", "new."))
        planted[number] = sql = sql.replace("#", str(number))
        owner.require(sql)
        if made := re.match(r"CREATE (MATERIALIZED )?VIEW (\S+)", sql):
            uses = ["TABLE {}", "CREATE VIEW above AS TABLE {}", "PREPARE p AS TABLE {}; DEALLOCATE p", "LOCK {}"]
            statements.append(rng.choice(["REFRESH MATERIALIZED VIEW {}"] if made[1] else uses).format(made[2]))
    statements += rng.sample(admin.boreal.values(_SYSTEM_RELATIONS), 12)
    rng.shuffle(statements)
    for sql in statements:
        seen, right = _calls_as_others(admin, sql)
        if seen - right:  # A session of PostgreSQL evaluates the constants in an index only when it first uses them.
            right |= _calls_as_others(pair.connect(), sql)[1]
        for number, _, role in map(str.split, sorted(seen - right)):
            yield f"{sql} runs as {role}: {planted[int(number)]}"


def _calls_as_others(admin: Both, sql: str) -> list[set[str]]:
    """Run a statement and roll it back. Return each server's notices of calls as another role than the owner."""
    admin.require("BEGIN; COMMENT ON SCHEMA w IS 'new'")  # The DDL discards what is cached by catalog version.
    outcomes = admin.run(sql)
    admin.require("ROLLBACK")
    return [{text for text in each.notices if re.fullmatch(r"\d+ as (?!sec_owner)\w+", text)} for each in outcomes]
