"""A row that a changed type or text search object hides stays hidden under an older snapshot.

Method: for each change, and each place that can hold the condition, a role first sees the row. After the change, a new
snapshot must not show it, as in PostgreSQL, and an open transaction and AS OF must be refused.
"""

from __future__ import annotations

import pytest

from tests.compat.random_security.sessions import Pair
from tests.oracle import Oracle
from tests.server import Server

SETUP = """
CREATE DOMAIN d AS text; CREATE DOMAIN outer_d AS text CHECK (VALUE::d <> ''); CREATE TYPE c AS (a varchar(9));
CREATE TABLE shape (a varchar(9)); CREATE TYPE e AS ENUM ('cats'); CREATE TEXT SEARCH CONFIGURATION ts (COPY = simple);
CREATE TEXT SEARCH DICTIONARY words (TEMPLATE = simple); CREATE TYPE nested AS (c c[]);
CREATE FUNCTION fits(s text) RETURNS bool STABLE LANGUAGE plpgsql
  AS 'DECLARE v outer_d = 1; BEGIN v = s; RETURN true; EXCEPTION WHEN check_violation THEN RETURN false; END';
CREATE TABLE cats (); GRANT SELECT ON cats TO PUBLIC; CREATE TABLE t AS SELECT 'cats' AS s"""
_STRICTER = "ALTER DOMAIN d ADD CHECK (VALUE <> 'cats')"
_SHORTER = "ALTER TYPE c ALTER ATTRIBUTE a TYPE varchar(1)"
_REPLACED = "ALTER TABLE cats RENAME TO old; CREATE TABLE cats ()"
CHANGES = {
    "pg_input_is_valid(s, 'd')": _STRICTER,
    "pg_input_is_valid(s, 'e')": "ALTER TYPE e RENAME TO old; CREATE TYPE e AS ENUM ()",
    "has_table_privilege(s, 'select')": _REPLACED,
    "has_table_privilege(s::regclass, 'select')": _REPLACED,
    "to_regclass('dogs') IS NULL": "CREATE TABLE dogs ()",
    "fits(s)": _STRICTER,
    "json_populate_record(NULL::c, '{\"a\": \"x  \"}')::text ~ 'x '": _SHORTER,
    'json_populate_record(NULL::nested, \'{"c": [{"a": "x  "}]}\')::text ~ \'x \'': _SHORTER,
    "json_populate_record(NULL::shape, '{\"a\": \"x  \"}')::text ~ 'x '": "ALTER TABLE shape ALTER a TYPE varchar(1)",
    "s = enum_last(NULL::e)::text": "ALTER TYPE e ADD VALUE 'dogs'",
    "ARRAY[s] = enum_range(NULL::e)::text[]": "ALTER TYPE e RENAME VALUE 'cats' TO 'dogs'",
    "to_tsvector('ts', s) <> ''": "ALTER TEXT SEARCH CONFIGURATION ts DROP MAPPING FOR asciiword",
    "ts_lexize('words', s) IS NOT NULL": "ALTER TEXT SEARCH DICTIONARY words (accept = false)",
}
_POLICY = "ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING"
PLACES = {
    "policy": f"{_POLICY} ({{}})",
    "view": "ALTER TABLE t RENAME TO base; CREATE VIEW t AS SELECT s FROM base WHERE {}",
    "sql": f"CREATE FUNCTION f(s text) RETURNS bool STABLE RETURN {{}}; {_POLICY} (f(s))",
    "pl": f"CREATE FUNCTION f(s text) RETURNS bool LANGUAGE plpgsql AS $$BEGIN RETURN {{}}; END$$; {_POLICY} (f(s))",
}


@pytest.mark.parametrize(
    "place", [pytest.param(each, marks=() if each in ("policy", "view") else pytest.mark.release) for each in PLACES]
)
@pytest.mark.parametrize("condition", CHANGES)
def test_the_row_stays_hidden(boreal: Server, oracle: Oracle, condition: str, place: str) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        admin, reader = pair.connect(), pair.connect("sec_reader").boreal
        admin.require(f"{SETUP}; {PLACES[place].format(condition)}; GRANT SELECT ON t TO PUBLIC")
        admin.boreal.connection.execute("GRANT HISTORY ON t TO PUBLIC")
        past = f"TABLE t AS OF POSITION {admin.boreal.values('SELECT max(position) FROM sys.journal')[0]}"
        assert reader.values(past) == ["cats"]
        reader.run("BEGIN ISOLATION LEVEL REPEATABLE READ")
        assert reader.values("TABLE t") == ["cats"]
        admin.require(CHANGES[condition])
        assert [session.values("TABLE t") for session in pair.connect("sec_reader")] == [[], []]
        assert reader.run("TABLE t").sqlstate == "40001"
        reader.run("ROLLBACK")
        if place != "view":  # HISTORY on a view shows the rows that it had.
            assert reader.run(past).sqlstate == "42501"


def test_a_copied_value_does_not_escape_a_new_domain_constraint(boreal: Server, oracle: Oracle) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        admin, writer = pair.connect(), pair.connect().boreal
        admin.require("CREATE DOMAIN d AS text; CREATE TABLE t AS SELECT 'cats'::d AS s; CREATE TABLE copied (s d)")
        writer.connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; INSERT INTO copied TABLE t")
        admin.require(f"DELETE FROM t; {_STRICTER}")
        assert writer.run("COMMIT").sqlstate == "40001"
        assert writer.values("TABLE copied") == []
