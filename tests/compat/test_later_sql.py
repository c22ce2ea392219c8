"""The query and DML syntax of PostgreSQL 17 and 18 behaves as in PostgreSQL 18.

Method: the scripts in sql_later/ are compared as in test_sql.py and test_contexts.py, but with PostgreSQL 18.
"""

from __future__ import annotations

from pathlib import Path

import psycopg
import pytest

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
