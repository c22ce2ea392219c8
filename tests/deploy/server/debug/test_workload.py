"""The statements in a support bundle have no values, however these are written."""

from __future__ import annotations

import re
from itertools import product

import psycopg
import pytest

from deploy.server.admin.api import fetch_workload
from deploy.server.debug.workload import TEXT_CHARACTERS_MAX, _shown
from tests.server import Server


@pytest.mark.parametrize(
    ("sql", "shown"),
    [
        ("UPDATE t SET name = 'mona', n = 7 /* mona */", "UPDATE t SET name = …, n = …"),
        ("DO $$ BEGIN PERFORM 'mona'; END $$", "DO …"),
        (f"SELECT '{'mona' * TEXT_CHARACTERS_MAX}'", "SELECT …"),
        ("SET app.user TO mona", "SET …"),
        ('BEGIN; set app.user = "a;mona"', "BEGIN; set …"),
        ('ALTER ROLE app PASSWORD "mona"', "ALTER ROLE …"),
        ("CREATE INDEX ON t (name)", "CREATE INDEX ON t (name)"),
    ],
)
def test_statements_have_no_values(sql: str, shown: str) -> None:
    assert _shown(sql) == shown


def test_an_invalid_statement_is_left_out_because_its_values_may_look_like_names() -> None:
    invalid = [b"SELECT 'd'mona'", b'SELECT "mona"', b"SELECT mona", b"SELECT 1; SELECT 'a' || mona", b"mona"]
    with Server() as server, server.connect() as connection:
        for sql, is_prepared in product(invalid, (False, True)):
            with pytest.raises(psycopg.ProgrammingError):
                connection.execute(sql, prepare=is_prepared)
            assert b"mona" not in fetch_workload(server.data), sql
        connection.execute("SELECT 'mona' AS valid")
        assert re.search("idle +SELECT … AS valid", fetch_workload(server.data).decode())
