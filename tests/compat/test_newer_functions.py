"""Functions added after PostgreSQL 16 return the same results as in the releases that have them.

Method: `later.txt` lists calls, each followed by a line with PostgreSQL 18's result. The reference server of the other
tests is too old for these functions, so the results are recorded. To update them, add the calls, run `python -m
tests.compat.test_newer_functions`, and review the diff. The recording uses the PostgreSQL 18 that ships in the same
wheel as the reference server.
"""

from __future__ import annotations

from pathlib import Path

import psycopg
import pytest

from frontend.builtin.newer_functions import LATER_FUNCTIONS
from loadtest.postgresql import INSTALLED_LATER, PostgresServer
from tests.oracle import Oracle
from tests.server import Server

RECORD = Path(__file__).parent / "later.txt"
MARK = "    "
COMPATIBILITY = Path(__file__).parents[2] / "docs" / "reference" / "compatibility.md"


def answers(dsn: str, calls: list[str]) -> list[str]:
    """Return the result of each call: the value as text, "NULL" (also for no row), or SQLSTATE and message."""
    found = []
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute("SET timezone = 'UTC'")
        for call in calls:
            try:
                row = connection.execute(f"SELECT ({call})::text".encode()).fetchone()
                found.append("NULL" if row is None or row[0] is None else str(row[0]))
            except psycopg.Error as error:
                found.append(f"{error.sqlstate}: {error.diag.message_primary}")
    return found


def recorded() -> dict[str, str]:
    """Return the recorded result of each call, keyed by the call."""
    lines = RECORD.read_text().splitlines()
    return {call: answer.removeprefix(MARK) for call, answer in zip(lines[::2], lines[1::2], strict=True)}


def test_results_match_the_recording(boreal: Server) -> None:
    expected = recorded()
    assert dict(zip(expected, answers(boreal.dsn, list(expected)), strict=True)) == expected


@pytest.mark.parametrize("name", sorted({each.signature.partition("(")[0] for each in LATER_FUNCTIONS}))
def test_each_function_is_tested_and_documented(name: str) -> None:
    assert any(f"{name}(" in call for call in recorded())
    assert f"`{name}`" in COMPATIBILITY.read_text()


_CALLS = """
    SELECT proname, prokind = 'f', coalesce(proargnames[:pronargs], '{}'), pronargs - pronargdefaults,
           ARRAY(SELECT format_type(type, -1) FROM unnest(proargtypes) type)
    FROM pg_proc
    WHERE pronamespace = 'pg_catalog'::regnamespace AND NOT 'internal'::regtype = ANY (proargtypes)"""
_NULLS = {"anyarray": "NULL::int[]", "anyelement": "ROW(1)", '"any"': "NULL::int", "record": "ROW(1)"}


def _uses(dsn: str) -> dict[str, str]:
    """Return an expression for each cast, operator and way to call a function, with the name for its error."""
    found = {}
    with psycopg.connect(dsn) as connection:
        for name, is_plain, names, required_count, types in connection.execute(_CALLS):
            values = [_NULLS.get(each, f"NULL::{each}") for each in types]
            forms = [values, values[:required_count]]
            if is_plain and names and all(names) and '"any"' not in types:
                forms.append([f'"{each}" => {value}' for each, value in zip(names, values, strict=True)])
            found |= {f'"{name}"({", ".join(form)})': name for form in forms}
        for source, target in connection.execute("SELECT castsource::regtype, casttarget::regtype FROM pg_cast"):
            found[f"NULL::{source}::{target}"] = target
        operators = connection.execute("SELECT oprleft::regtype, oprname, oprright::regtype FROM pg_operator")
        for left, name, right in operators:
            found[f"{'' if left == '-' else f'NULL::{left}'} {name} NULL::{right}"] = name
    return found


@pytest.mark.long
def test_everything_that_postgresql_added_works_or_is_refused_by_name(
    boreal: Server, oracle: Oracle, oracle_18: Oracle
) -> None:
    older = _uses(oracle.dsn)
    added = {use: name for use, name in _uses(oracle_18.dsn).items() if use not in older}
    assert len(added) > 100
    wrong = [
        (use, answer)
        for (use, name), answer in zip(added.items(), answers(boreal.dsn, list(added)), strict=True)
        if answer.startswith(("42", "XX")) or (answer.startswith("0A000") and name not in answer)
    ]
    assert wrong == []


if __name__ == "__main__":
    calls = [line for line in RECORD.read_text().splitlines() if not line.startswith(MARK)]
    with PostgresServer(installed=INSTALLED_LATER) as server:
        pairs = list(zip(calls, answers(server.dsn, calls), strict=True))
    RECORD.write_text("".join([f"{call}\n{MARK}{answer}\n" for call, answer in pairs]))
