"""The query and DML syntax of PostgreSQL 17 and 18 behaves as in PostgreSQL 18.

Method: the scripts in sql_later/ are compared as in test_sql.py and test_contexts.py, but with PostgreSQL 18.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

import psycopg
import pytest

from frontend.sql.ddl.format_gate import required_format
from loadtest.postgresql import INSTALLED_LATER
from storage.catalog.objects import View
from tests.compat.contexts import compare_contexts
from tests.compat.differential import differences
from tests.oracle import Oracle
from tests.server import Server

SCRIPTS = sorted((Path(__file__).parent / "sql_later").glob("*.sql"))
each_script = pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.stem)


@each_script
@pytest.mark.long
@pytest.mark.parametrize("mode", ["simple", pytest.param("extended", marks=pytest.mark.release)])
def test_script(boreal: Server, oracle_18: Oracle, script: Path, mode: str) -> None:
    found = differences(script, boreal.dsn, oracle_18.dsn, mode)
    assert not found, "\n".join([f"{len(found)} differences", *found])


@each_script
@pytest.mark.release
def test_queries_in_every_context(boreal: Server, oracle_18: Oracle, script: Path) -> None:
    report = compare_contexts(script, boreal.dsn, oracle_18.dsn)
    assert not report.differences, "\n".join([f"{len(report.differences)} differences", *report.differences[:20]])
    assert all("MERGE in an unquoted SQL function body" in message for message in report.unsupported)


def test_own_functions_keep_the_names_of_sql_json_functions(boreal: Server) -> None:
    """PostgreSQL 18 reserves these names, but routines from before release 0.3.0 may call such functions."""
    with boreal.connect() as connection, connection.transaction(force_rollback=True):
        connection.execute("""
            CREATE FUNCTION json_value(doc jsonb, key text) RETURNS text RETURN doc ->> key;
            CREATE FUNCTION name_of(doc jsonb) RETURNS text LANGUAGE sql AS $$SELECT json_value(doc, 'name')$$""")
        found = connection.execute("""SELECT name_of('{"name": "a"}'), JSON_VALUE('[7]', '$[0]' RETURNING int)""")
        assert found.fetchall() == [("a", 7)]


def test_an_index_serves_json_value_with_a_parameter_as_its_path(boreal: Server) -> None:
    age = "JSON_VALUE(doc, '$.age' RETURNING int ERROR ON ERROR)"
    with boreal.connect() as connection, connection.transaction(force_rollback=True):
        connection.execute(f"""
            CREATE TABLE aged AS SELECT jsonb_build_object('age', n) doc FROM generate_series(1, 1000) n;
            CREATE INDEX aged_age ON aged ({age});
            ANALYZE aged""")
        query = f"EXPLAIN SELECT doc FROM aged WHERE {age.replace("'$.age'", '%s')} = 7"
        assert "aged_age" in str(connection.execute(query, ["$.age"]).fetchall())


def test_a_variable_named_new_keeps_its_meaning_in_returning(boreal: Server) -> None:
    """PostgreSQL 18 reports an ambiguity here, but triggers from before release 0.3.0 must keep working."""
    with boreal.connect() as connection, connection.transaction(force_rollback=True):
        connection.execute("""
            CREATE TABLE watched (id int);
            CREATE TABLE counted (id int);
            CREATE FUNCTION count_row() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                INSERT INTO counted VALUES (100) RETURNING NEW.id + id INTO NEW.id;
                RETURN NEW;
            END $$;
            CREATE TRIGGER count_row BEFORE INSERT ON watched FOR EACH ROW EXECUTE FUNCTION count_row()""")
        assert connection.execute("INSERT INTO watched VALUES (1) RETURNING new.id").fetchall() == [(101,)]


def test_copy_names_the_rows_that_it_skips(boreal: Server, oracle_18: Oracle) -> None:
    """The input has several batches and a field that is parsed in a forked worker. Boreal's notices lack CONTEXT."""
    lines = [f"{'x' if number % 700 == 0 else number}\t1\n" for number in range(3000)]
    lines[1500:1500] = [f"-1\t{'[0,' * 2}{' ' * 3_000_000}0]]\n", f"-2\t{' ' * 3_000_000}[\n"]

    def load(dsn: str) -> tuple[list[str | None], object]:
        notices: list[str | None] = []
        with psycopg.connect(dsn) as connection, connection.transaction(force_rollback=True):
            connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
            connection.execute("CREATE TABLE skipped (id int, doc jsonb)")
            with connection.cursor().copy("COPY skipped FROM STDIN (ON_ERROR ignore, LOG_VERBOSITY verbose)") as copy:
                copy.write("".join(lines))
            return notices, connection.execute("SELECT count(*), sum(id) FROM skipped").fetchall()

    assert load(boreal.dsn) == load(oracle_18.dsn)


@pytest.mark.parametrize(
    ("query", "record_format"),
    [
        ("SELECT json_value(doc, '$.a') FROM public.t", 7),
        ("SELECT a FROM JSON_TABLE('1', '$' COLUMNS (a integer))", 7),
        ("SELECT (now() AT LOCAL)", 7),
        ("SELECT conenforced FROM pg_constraint", 7),
        ("SELECT crc32c(b) FROM public.t", 7),
        ("SELECT regexp_like(lower(a), pattern => 'x'::text) FROM public.t", 7),
        ("SELECT crc32(b), public.gamma(1), regexp_like(a, ' => '::text) FROM public.t", 0),
        ("SELECT public.json_value(doc, 'JSON_VALUE('), json(doc) FROM public.t", 0),
    ],
)
def test_stored_syntax_waits_for_the_end_of_an_upgrade(query: str, record_format: int) -> None:
    assert required_format(View(oid=20000, name="v", schema=2200, columns=(), query=query)) == record_format


DUMPED = """
    CREATE SCHEMA later_dump;
    SET search_path = later_dump;
    CREATE DOMAIN code AS text CHECK (json_exists(json_scalar(VALUE), '$ ? (@ starts with "a")'));
    CREATE TABLE docs (
        doc jsonb DEFAULT JSON_QUERY('[{}]', '$[0]' EMPTY OBJECT ON ERROR),
        raw text CHECK (JSON_SERIALIZE(JSON(raw WITH UNIQUE KEYS) RETURNING varchar(99)) <> ''),
        n int GENERATED ALWAYS AS (JSON_VALUE(doc, '$.n' RETURNING int DEFAULT -1 ON EMPTY ERROR ON ERROR)) STORED,
        span interval DEFAULT 'infinity'
    );
    CREATE INDEX ON docs (json_value(doc, '$.name')) WHERE JSON_EXISTS(doc, '$ ? (@.n > $m)' PASSING 1 AS m);
    CREATE VIEW parts AS SELECT t.*, now() AT LOCAL IS NULL AS never
    FROM docs, JSON_TABLE(doc, '$' PASSING n AS "N" COLUMNS (
        i FOR ORDINALITY, name code DEFAULT 'ab' ON EMPTY, big bool EXISTS PATH '$ ? ($N > 1)',
        NESTED '$.tags[*]' AS tags COLUMNS (tag text FORMAT JSON PATH '$' OMIT QUOTES, a jsonb PATH '$' WITH WRAPPER)
    ) ERROR ON ERROR) t;
    CREATE FUNCTION clear() RETURNS SETOF int BEGIN ATOMIC
        UPDATE docs SET doc = '{}' RETURNING WITH (OLD AS o) o.n - new.n; END;
    INSERT INTO docs (doc, raw) VALUES ('{"n": 2, "tags": ["x"]}', '{}')"""


@pytest.mark.release
def test_dumps_restore_in_both_directions(boreal: Server, oracle_18: Oracle) -> None:
    """The schema goes from PostgreSQL 18 to Boreal and back, and must then be dumped as it was at first."""

    def run(program: str, dsn: str, *arguments: str, given: str | None = None) -> str:
        command = [str(INSTALLED_LATER / "bin" / program), "-d", dsn, *arguments]
        done = subprocess.run(command, input=given, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def move(source: str, target: str) -> str:
        dump = run("pg_dump", source, "-n", "later_dump", "--no-owner", "--restrict-key=k")
        run("psql", source, "-c", "DROP SCHEMA later_dump CASCADE")
        run("psql", target, "-v", "ON_ERROR_STOP=1", given=dump)
        return dump

    rows = ("-c", "BEGIN", "-c", "TABLE later_dump.parts", "-c", "SELECT later_dump.clear()", "-c", "ROLLBACK")
    run("psql", oracle_18.dsn, "-c", DUMPED)
    expected = run("psql", oracle_18.dsn, *rows)
    original = move(oracle_18.dsn, boreal.dsn)
    assert run("psql", boreal.dsn, *rows) == expected
    move(boreal.dsn, oracle_18.dsn)
    assert move(oracle_18.dsn, oracle_18.dsn) == original
