"""The query and DML syntax of PostgreSQL 17 and 18 behaves as in PostgreSQL 18.

Method: the scripts in sql_later/ are compared as in test_sql.py and test_contexts.py, but with PostgreSQL 18.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from loadtest.postgresql import INSTALLED_LATER
from tests.compat.contexts import compare_contexts
from tests.compat.differential import differences
from tests.oracle import Oracle
from tests.server import Server

SCRIPTS = sorted((Path(__file__).parent / "sql_later").glob("*.sql"))
each_script = pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.stem)


@pytest.fixture(scope="module")
def later() -> Iterator[Oracle]:
    with Oracle(installed=INSTALLED_LATER) as server:
        yield server


@each_script
@pytest.mark.long
@pytest.mark.parametrize("mode", ["simple", pytest.param("extended", marks=pytest.mark.release)])
def test_script(boreal: Server, later: Oracle, script: Path, mode: str) -> None:
    found = differences(script, boreal.dsn, later.dsn, mode)
    assert not found, "\n".join([f"{len(found)} differences", *found])


@each_script
@pytest.mark.release
def test_queries_in_every_context(boreal: Server, later: Oracle, script: Path) -> None:
    report = compare_contexts(script, boreal.dsn, later.dsn)
    assert not report.differences, "\n".join([f"{len(report.differences)} differences", *report.differences[:20]])
    assert report.cases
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
