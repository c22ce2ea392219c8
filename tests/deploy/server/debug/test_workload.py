"""The statements in a support bundle have no values, however these are written."""

from __future__ import annotations

import pytest

from deploy.server.debug.workload import TEXT_CHARACTERS_MAX, _shown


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
