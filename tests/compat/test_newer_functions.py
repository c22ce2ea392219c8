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
from tests.server import Server

RECORD = Path(__file__).parent / "later.txt"
MARK = "    "
COMPATIBILITY = Path(__file__).parents[2] / "docs" / "reference" / "compatibility.md"


def answers(dsn: str, calls: list[str]) -> list[str]:
    """Return the server's result for each call: the value as text, "NULL", or SQLSTATE and message."""
    found = []
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute("SET timezone = 'UTC'")
        for call in calls:
            try:
                row = connection.execute(f"SELECT ({call})::text".encode()).fetchone()
                assert row is not None
                found.append("NULL" if row[0] is None else str(row[0]))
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


if __name__ == "__main__":
    calls = [line for line in RECORD.read_text().splitlines() if not line.startswith(MARK)]
    with PostgresServer(installed=INSTALLED_LATER) as server:
        pairs = list(zip(calls, answers(server.dsn, calls), strict=True))
    RECORD.write_text("".join([f"{call}\n{MARK}{answer}\n" for call, answer in pairs]))
