"""Functions of PostgreSQL releases after 16 answer as those releases do.

Method: `later.txt` has calls, each with the answer of a PostgreSQL 18 in the line below it. The oracle of the other tests is too old to be
asked, so answers are recorded, by `python -m tests.compat.test_newer_functions`: write the calls, record, and read what the difference is.
It asks the PostgreSQL 18 that comes with the oracle's wheel.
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
COMPATIBILITY = Path(__file__).parents[2] / "docs" / "compatibility.md"


def answers(dsn: str, calls: list[str]) -> list[str]:
    """What a server says to each call: the value's text, NULL, or SQLSTATE and message."""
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
    """The answer to each call."""
    lines = RECORD.read_text().splitlines()
    return {call: answer.removeprefix(MARK) for call, answer in zip(lines[::2], lines[1::2], strict=True)}


def test_answers(boreal: Server) -> None:
    expected = recorded()
    assert dict(zip(expected, answers(boreal.dsn, list(expected)), strict=True)) == expected


@pytest.mark.parametrize("name", sorted({each.signature.partition("(")[0] for each in LATER_FUNCTIONS}))
def test_each_is_called_and_documented(name: str) -> None:
    assert any(f"{name}(" in call for call in recorded())
    assert f"`{name}`" in COMPATIBILITY.read_text()


if __name__ == "__main__":
    calls = [line for line in RECORD.read_text().splitlines() if not line.startswith(MARK)]
    with PostgresServer(installed=INSTALLED_LATER) as server:
        pairs = list(zip(calls, answers(server.dsn, calls), strict=True))
    RECORD.write_text("".join([f"{call}\n{MARK}{answer}\n" for call, answer in pairs]))
