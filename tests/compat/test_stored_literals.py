"""A literal in a stored definition keeps the value that it had for its author, whatever the reader's settings are.

Method: store literals of many types in each kind of definition under one group of settings, evaluate them under others,
and compare with PostgreSQL.
"""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from frontend.evaluation.context import PLAIN_CONTEXT
from frontend.evaluation.large_values import VALUE_BYTES_MAX
from frontend.sql.binder.definitions import StoredLiteral
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.system_catalog import registry
from frontend.types import oids
from frontend.types.registry import type_by_oid
from storage.catalog.catalog import Catalog
from tests.compat.random_security.sessions import Pair
from tests.oracle import Oracle
from tests.server import Server

SETUP = """
SET timezone = 'Asia/Tokyo'; SET datestyle = 'SQL, DMY'; SET intervalstyle = sql_standard;
SET extra_float_digits = -10; SET bytea_output = escape;
CREATE DOMAIN d AS timestamptz; CREATE DOMAIN ds AS daterange; CREATE TYPE c AS (a d, b interval);
CREATE TYPE span AS RANGE (subtype = timestamp); CREATE TABLE r (a timestamptz, b float8, c bytea, d regclass);
CREATE TABLE t (a int); INSERT INTO t VALUES (1); GRANT ALL ON t TO PUBLIC;
CREATE FUNCTION tell(anyelement) RETURNS bool IMMUTABLE LANGUAGE plpgsql
  AS $$BEGIN RAISE WARNING '%', $1; RETURN true; END$$"""
READERS = (
    "SET timezone = 'UTC'",
    "SET timezone = 'America/Los_Angeles'; SET datestyle = 'ISO, YMD'; SET intervalstyle = sql_standard",
    "SET search_path = ''; SET datestyle = 'German'; SET intervalstyle = iso_8601",
)
LITERALS = (
    "'01/02/03'::date",
    "'04:05'::timetz",
    "'-1 2:03'::interval",
    "'{01/02/04}'::timestamptz[]",
    "'[01/02/05,)'::tstzrange",
    "'{[01/02/06,)}'::datemultirange",
    """'{"[01/02/07,)"}'::tsrange[]""",
    "'{01/02/08}'::d[]",
    "'[01/02/09,)'::ds",
    "'(01/02/10,-1 2:03)'::c",
    "'[01/02/14,)'::span",
    "'{[01/02/15,)}'::span_multirange",
    "'(01/02/11,0.123456789012345,é,t)'::r",
    """'{"(01/02/12,,,)"}'::r[]""",
    "'{t}'::regclass[]",
    "'c'::regtype",
    "daterange(NULL, NULL) * '[01/02/13,)'",
)
INSERT = "INSERT INTO public.t DEFAULT VALUES"
POLICY = "ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING "
DEFINITIONS = {
    "view": ("CREATE VIEW v AS SELECT {}; GRANT ALL ON v TO PUBLIC", "TABLE public.v"),
    "materialized view": (
        "CREATE MATERIALIZED VIEW v AS SELECT {} WITH NO DATA; ALTER TABLE v OWNER TO sec_reader",
        "REFRESH MATERIALIZED VIEW public.v",
    ),
    "policy": (POLICY + "({})", "TABLE public.t"),
    "policy with a subquery": (POLICY + "((SELECT {}))", "TABLE public.t"),
    "body": ("CREATE FUNCTION f() RETURNS bool RETURN {}", "SELECT public.f()"),
    "parameter": ("CREATE FUNCTION f(a bool = {}) RETURNS bool RETURN a", "SELECT public.f()"),
    "default": ("ALTER TABLE t ALTER a SET DEFAULT ({})::int", INSERT),
    "check": ("ALTER TABLE t ADD CHECK ({})", INSERT),
    "generated column": ("ALTER TABLE t ADD b bool GENERATED ALWAYS AS ({}) STORED", INSERT),
    "domain": ("CREATE DOMAIN e AS int CHECK (VALUE = 1 AND {})", "SELECT 1::public.e"),
    "trigger": (
        "CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW WHEN ({})"
        " EXECUTE FUNCTION suppress_redundant_updates_trigger()",
        "UPDATE public.t SET a = 1",
    ),
}


@pytest.mark.parametrize("kind", DEFINITIONS)
def test_literals_keep_their_values(boreal: Server, oracle: Oracle, kind: str) -> None:
    definition, use = DEFINITIONS[kind]
    with Pair(boreal.dsn, oracle.dsn) as pair:
        author = pair.connect()
        author.require(SETUP)
        author.require(definition.format(" AND ".join([f"tell({each})" for each in LITERALS])))
        for settings in READERS:
            reader = pair.connect("sec_reader")
            reader.require(settings)
            seen, right = reader.run(use)
            assert len(right.notices) == len(LITERALS)
            assert (seen.error, seen.notices) == (None, right.notices), settings


def test_a_literal_with_two_types_keeps_both_values(boreal: Server, oracle: Oracle) -> None:
    view = "CREATE OR REPLACE VIEW v AS SELECT '2020-01-01 12:00' BETWEEN timestamp '2020-01-01 6:00' AND"
    with Pair(boreal.dsn, oracle.dsn) as pair:
        session = pair.connect()
        session.require(f"SET timezone = 'Asia/Tokyo'; {view} date '2020-01-01'")
        assert [each.rows for each in session.run("TABLE v")] == [["(True,)"]] * 2
        assert session.boreal.run(f"{view} now()").sqlstate == "0A000"


def test_a_definition_with_a_very_long_literal_can_be_used(boreal: Server, oracle: Oracle) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        session, text = pair.connect(), "x" * (VALUE_BYTES_MAX + 1)
        session.require(f"CREATE VIEW v AS SELECT '{text}' AS a")
        session.require(f"CREATE TABLE t (a text CHECK (a <> '{text}'))")
        for sql in (
            "SELECT length(a) FROM v",
            "INSERT INTO t VALUES ('y') RETURNING a",
            "SELECT is_insertable_into FROM information_schema.tables WHERE table_name = 'v'",
        ):
            seen, right = session.run(sql)
            assert (seen.error, seen.rows) == (None, right.rows), sql


def test_now_is_the_time_of_the_definition(boreal: Server, oracle: Oracle) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        session = pair.connect()
        session.require("CREATE VIEW v AS SELECT lower('[now,)'::tstzrange) = 'now'")
        assert [each.rows for each in session.run("TABLE v")] == [["(True,)"]] * 2


@pytest.mark.parametrize(("oid", "text"), [(oids.TIMESTAMPTZ, "01/02/03"), (oids.INTERVAL, "-1 2:03")])
def test_the_text_of_an_earlier_release_is_parsed_under_fixed_settings(oid: int, text: str) -> None:
    reader: Any = SimpleNamespace(
        time_zone="Asia/Tokyo", date_style=("ISO", "DMY"), interval_style="sql_standard", catalog=None
    )
    binding = StatementBinding(Catalog({}, 0), (), registry, reader)
    fixed = type_by_oid(oid).input(text, -1, PLAIN_CONTEXT)
    assert binding.literal(oid, StoredLiteral(text)) == fixed != binding.literal(oid, text)
