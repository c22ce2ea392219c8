"""No expression yields a value that its type forbids, and a routine's name does not change what it does.

An assignment skips its check if the expression already has the domain or the modifier. An expression that is wrongly
labeled therefore stores invalid values, and passes them to SECURITY DEFINER functions. Method: assign each form of
expression, and in `make fuzz` each pair of forms, to columns of constrained types. Boreal may refuse a form, but what
it stores must be what PostgreSQL stores or, where PostgreSQL has no such form, valid.

One form is left out: `unnest` of records with different modifiers, which only PostgreSQL refuses. Neither server checks
a field against the length or precision in a column definition list.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import product

import psycopg
import pytest

from tests.oracle import Oracle
from tests.server import Server
from tests.tiers import FUZZ

REFUSALS = (psycopg.DataError, psycopg.IntegrityError, psycopg.ProgrammingError, psycopg.NotSupportedError)

SETUP = """
CREATE DOMAIN word AS text CHECK (VALUE ~ '^[a-z]{2}$');
CREATE DOMAIN code AS varchar(2);
CREATE DOMAIN odd AS int CHECK (VALUE % 2 = 1);
CREATE DOMAIN pair AS int[] CHECK (cardinality(VALUE) = 2);
CREATE DOMAIN codes AS varchar(2)[];
CREATE DOMAIN span AS int4range CHECK (VALUE = '[1,3)');
CREATE DOMAIN keyed AS jsonb CHECK (VALUE ? 'w');
CREATE TYPE named AS (w text);
CREATE DOMAIN short AS named CHECK (length((VALUE).w) = 2);
"""

TYPES = {
    "word": ("text", "ab", "ABCD"),
    "code": ("varchar", "ab", "abcd"),
    "odd": ("int", "1", "2"),
    "pair": ("int[]", "{1,2}", "{1,2,3}"),
    "codes": ("varchar[]", "{ab}", "{abcd}"),
    "span": ("int4range", "[1,3)", "[2,9)"),
    "keyed": ("jsonb", '{"w": 1}', '{"x": 1}'),
    "short": ("named", "(ab)", "(abcd)"),
    "word[]": ("text[]", "{ab}", "{ABCD}"),
    "varchar(2)": ("varchar", "ab", "abcd"),
    "varchar(2)[]": ("varchar[]", "{ab}", "{abcd}"),
    "numeric(2,1)": ("numeric", "1.5", "1.234"),
    "oid": ("int", "1", "-1"),
    "oidvector": ("oid[]", "1 2", "{1,NULL}"),
    "time(0)": ("time", "1:02:03", "1:02:03.25"),
}
"""For each constrained type: the unconstrained one, a valid value, and an invalid one."""

FORMS = """
(GOOD)[1:1]
(GOOD)['w']
(GOOD)[1]
(GOOD) || BAD
(GOOD) + BAD
(GOOD) * BAD
- (GOOD)
(BAD)::TYPE
ARRAY[GOOD, GOOD]
ARRAY[BAD]::TYPE
ARRAY[1, NULL]::TYPE
array_append(GOOD, NULL)
ARRAY(SELECT GOOD WHERE false)
(SELECT array_agg(GOOD) FROM generate_series(1, 2))
(ARRAY[GOOD, BAD])[2]
(ARRAY[BAD]::TYPE[])[1]
(ARRAY[ARRAY[BAD]]::TYPE[])[1][1]
(ARRAY[(SELECT ARRAY[BAD])]::TYPE[])[1][1]
(ARRAY[ARRAY[GOOD], ARRAY[BAD]])[2][1]
(ARRAY[GOOD] || BAD)[2]
(array_append(ARRAY[GOOD], BAD))[2]
(array_cat(ARRAY[GOOD], ARRAY[BAD]))[2]
(array_replace(ARRAY[GOOD], GOOD, BAD))[1]
array_fill(GOOD, '{3}')
trim_array(GOOD, 1)
range_merge(GOOD, BAD)
CASE WHEN random() < 0 THEN GOOD ELSE BAD END
CASE WHEN random() < 2 THEN BAD ELSE GOOD END
coalesce(nullif(GOOD, GOOD), BAD)
nullif(BAD, GOOD)
greatest(GOOD, BAD)
least(GOOD, BAD)
(SELECT GOOD WHERE false UNION ALL SELECT BAD)
(SELECT GOOD WHERE false UNION SELECT BAD)
(VALUES (GOOD), (BAD) OFFSET 1)
(WITH RECURSIVE r(n, v) AS (SELECT 1, GOOD UNION ALL SELECT 2, BAD FROM r WHERE n = 1) SELECT v FROM r OFFSET 1)
(SELECT v FROM (SELECT GOOD v WHERE false) a FULL JOIN (SELECT BAD v) b USING (v))
(SELECT v FROM (SELECT GOOD v WHERE false) a RIGHT JOIN (SELECT BAD v) b USING (v))
(WITH RECURSIVE q(r, v) AS (SELECT ROW(GOOD), GOOD UNION SELECT ROW(BAD), (r).f1 FROM q) SELECT v FROM q OFFSET 2)
(SELECT lag(GOOD, 1, BAD) OVER ())
(SELECT sum(GOOD) FROM generate_series(1, 2))
(SELECT v FROM unnest(ARRAY[ROW(BAD)]) AS u(v TYPE))
(SELECT v FROM coalesce(ROW(BAD)) AS u(v TYPE))
(SELECT v FROM jsonb_to_record(jsonb_build_object('v', BAD)) AS u(v TYPE))
(SELECT v FROM jsonb_populate_record(ROW(BAD), '{}') AS u(v TYPE))
(jsonb_populate_record(ROW(GOOD)::target, jsonb_build_object('v', BAD))).v
jsonb_populate_record(GOOD, '{"w": "abcd"}')
(SELECT u FROM jsonb_populate_recordset(GOOD, '[{"w": "abcd"}]') u)
(ROW(BAD)::target).v
(ARRAY[ROW(BAD)]::target[])[1].v
(ROW(BAD)::text::target).v
(CASE WHEN random() < 0 THEN ROW(GOOD) ELSE ROW(BAD) END).f1
(SELECT (r).f1 FROM (SELECT ROW(GOOD) r UNION ALL SELECT ROW(BAD)) s OFFSET 1)
(SELECT (r).f1 FROM (VALUES (ROW(GOOD)), (ROW(BAD))) s(r) OFFSET 1)
(SELECT (s::target).v FROM (SELECT BAD) s)
""".strip().splitlines()

BODIES = """
() RETURNS TYPE | SELECT GOOD
() RETURNS TYPE | SELECT BAD
() RETURNS SETOF TYPE | SELECT BAD
() RETURNS TYPE | SELECT (BAD).*
() RETURNS SETOF TYPE | SELECT (BAD).*
(v TYPE = BAD) RETURNS TYPE | SELECT v
(VARIADIC v TYPE[] = ARRAY[BAD]) RETURNS TYPE | SELECT v[1]
(v anyelement = GOOD) RETURNS anyelement | SELECT BAD
() RETURNS target | SELECT BAD
() RETURNS target | SELECT ROW(BAD)
(OUT v TYPE, OUT n int) | SELECT ROW(BAD, 1)
() RETURNS TYPE | BEGIN RETURN BAD; END
() RETURNS TYPE | BEGIN RETURN ROW((BAD).*); END
() RETURNS SETOF TYPE | BEGIN RETURN NEXT BAD; END
() RETURNS SETOF TYPE | BEGIN RETURN QUERY SELECT BAD; END
() RETURNS SETOF TYPE | BEGIN RETURN QUERY SELECT (BAD).*; END
() RETURNS SETOF TYPE | BEGIN RETURN QUERY EXECUTE $q$SELECT (BAD).*$q$; END
() RETURNS TABLE (v TYPE) | BEGIN RETURN QUERY SELECT (BAD).*; END
() RETURNS TABLE (v TYPE, n int) | BEGIN RETURN QUERY SELECT BAD, 1; END
() RETURNS target | BEGIN RETURN ROW(BAD); END
(OUT v TYPE) | BEGIN SELECT BAD INTO v; END
(OUT v TYPE) | BEGIN SELECT (BAD).* INTO v; END
(OUT v TYPE) | BEGIN EXECUTE 'SELECT ($1).*' INTO v USING BAD; END
(OUT v TYPE) | BEGIN FOR v IN SELECT (BAD).* LOOP END LOOP; END
(OUT v TYPE) | BEGIN FOREACH v IN ARRAY ARRAY[BAD] LOOP END LOOP; END
(OUT v TYPE) | BEGIN FOREACH v SLICE 1 IN ARRAY ARRAY[BAD] LOOP END LOOP; END
(OUT v TYPE) | BEGIN FOREACH v SLICE 1 IN ARRAY GOOD || BAD LOOP END LOOP; END
(OUT v TYPE) | BEGIN FOREACH v SLICE 1 IN ARRAY '{{1},{2}}'::TYPE LOOP END LOOP; END
(OUT v TYPE) | BEGIN v := GOOD; v.w := (BAD).w; END
(OUT v TYPE) | BEGIN v := GOOD; SELECT (BAD).w INTO v.w; END
(OUT v TYPE) | BEGIN v := GOOD; v[cardinality(v) + 1] := (BAD)[1]; END
(OUT v TYPE) | BEGIN v := GOOD; v[1:cardinality(BAD)] := BAD; END
(OUT v TYPE) | BEGIN v := GOOD; v[5] := (BAD)[1]; END
(OUT v TYPE) | BEGIN v := GOOD; v := v || BAD; END
(OUT v TYPE) | BEGIN v := GOOD; v := array_append(v, (BAD)[1]); END
(OUT v TYPE) | BEGIN v := GOOD; v.w := (BAD).w; EXCEPTION WHEN check_violation THEN END
(OUT v TYPE) | BEGIN GET DIAGNOSTICS v = ROW_COUNT; END
(OUT v TYPE) | BEGIN RAISE '%', BAD; EXCEPTION WHEN others THEN GET STACKED DIAGNOSTICS v = MESSAGE_TEXT; END
(OUT v TYPE) | DECLARE r record := ROW(GOOD); BEGIN v := r.f1; r.f1 := BAD; v := r.f1; END
(OUT v TYPE) | DECLARE r record := ROW(GOOD); BEGIN FOR i IN 1..2 LOOP v := r.f1; r := ROW(BAD); END LOOP; END
(OUT v TYPE) | DECLARE c CURSOR (a TYPE) FOR SELECT a; BEGIN OPEN c(BAD); FETCH c INTO v; END
""".strip().splitlines()
"""The signatures and bodies of functions."""


@contextmanager
def scratch(dsn: str) -> Iterator[psycopg.Connection]:
    """Yield a connection in a new schema."""
    with psycopg.connect(dsn, autocommit=True, prepare_threshold=None) as connection:
        connection.execute("CREATE SCHEMA declared; SET search_path = declared")
        try:
            yield connection
        finally:
            connection.execute("DROP SCHEMA declared CASCADE")


def stored(connection: psycopg.Connection, expression: str) -> str | psycopg.Error | None:
    try:
        return connection.execute(f"INSERT INTO target VALUES ({expression}) RETURNING v::text").fetchall()[0][0]
    except psycopg.Error as error:
        return error


def filled(forms: list[str], name: str) -> list[str]:
    """Return the forms for one of `TYPES`, with the invalid value both as a typed and as an untyped literal."""
    base, good, bad = TYPES[name]
    texts = {
        form.replace("GOOD", f"'{good}'::TYPE").replace("BAD", f"'{bad}'{cast}").replace("TYPE", name)
        for form, cast in product(forms, ("", f"::{base}"))
    }
    return sorted(texts)


@pytest.mark.fuzz
@pytest.mark.parametrize("name", TYPES)
def test_stored_values_are_valid(boreal: Server, oracle: Oracle, name: str) -> None:
    forms = FORMS + [outer.replace("GOOD", f"({inner})") for outer, inner in product(FORMS, FORMS) if FUZZ]
    wrong = []
    with scratch(boreal.dsn) as ours, scratch(oracle.dsn) as theirs:
        for each in (ours, theirs):
            each.execute(f"{SETUP} CREATE TABLE target (v {name})")
            assert isinstance(stored(each, f"'{TYPES[name][1]}'"), str)
        for expression in filled(forms, name):
            value = stored(ours, expression)
            if isinstance(value, psycopg.InternalError):
                wrong.append(f"{expression}: {value!r}")
            elif isinstance(value, str):
                expected = stored(theirs, expression)
                if isinstance(expected, psycopg.Error):
                    expected = stored(theirs, f"'{value}'")
                if value != expected:
                    wrong.append(f"{expression}: {value}, but PostgreSQL has {expected!r}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[] if name == "short" else pytest.mark.release) for name in TYPES]
)
def test_results_of_functions_are_valid(boreal: Server, name: str) -> None:
    """PostgreSQL cannot judge this, because it omits the check in RETURN QUERY."""
    results = {}
    with scratch(boreal.dsn) as connection:
        connection.execute(f"{SETUP} CREATE TABLE target (v {name})")
        for text in filled(BODIES, name):
            signature, body = text.split(" | ")
            language = "plpgsql" if body.endswith("END") else "sql"
            call = "(f()).v" if signature.endswith(("target", "n int)")) else "f()"
            with suppress(*REFUSALS), connection.transaction(force_rollback=True):
                connection.execute(f"CREATE FUNCTION f {signature} LANGUAGE {language} AS $${body}$$")
                rows = connection.execute(f"INSERT INTO target SELECT {call} RETURNING v::text").fetchall()
                results[text] = rows[0][0]
        assert results
        assert not {text: value for text, value in results.items() if stored(connection, f"'{value}'") != value}


@pytest.mark.fuzz
def test_a_routine_may_have_the_name_of_any_built_in_function(boreal: Server) -> None:
    with scratch(boreal.dsn) as connection:
        names = ["pg_collation_for", "unnest", "count", "min", "format", "nextval", "pg_typeof", "a for b(any)"]
        if FUZZ:
            listed = "SELECT DISTINCT proname FROM pg_proc WHERE pronamespace = 'pg_catalog'::regnamespace"
            names += [name for (name,) in connection.execute(listed)]
        for name in names:
            call = f'declared."{name}"'
            with connection.transaction(force_rollback=True):
                connection.execute(
                    f"CREATE FUNCTION {call}(a text, b text = 'b') RETURNS text IMMUTABLE LANGUAGE plpgsql "
                    f"AS 'BEGIN RETURN a || b; END'; CREATE TABLE t (v text DEFAULT {call}('a', 'c')); "
                    "INSERT INTO t DEFAULT VALUES"
                )
                query = f"SELECT {call}(v), f FROM t, {call}(v, 'd') f WHERE {call}(v, 'e') = 'ace'"
                assert connection.execute(query).fetchall() == [("acb", "acd")], name
