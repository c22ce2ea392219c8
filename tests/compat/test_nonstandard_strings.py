"""standard_conforming_strings = off, beyond sql/nonstandard_strings.sql.

Goal: a string ends where it ends in PostgreSQL, since anything else allows SQL injection, and what cannot honor the
setting is refused. Method: random texts of quotes, escapes and comments run on both servers.
"""

from __future__ import annotations

import random

import psycopg
import pytest

from deploy.tools.sql_scripts import statements
from frontend.sql.parser.nonstandard_strings import CHARACTERS_MAX, MARKS_MAX
from frontend.sql.parser.redaction import format_for_log
from tests.oracle import Oracle
from tests.server import Server
from tests.tiers import FUZZ, SEED

OFF = "-c standard_conforming_strings=off"
INSIDE = ("\\", "\\\\", "\\'", "''", "'", '"', "n", "é", "\\47", "\n", "'\n'", "--", "/*", "*/", "$$", "$a$", ", ")
FORMS = (
    "'{}'", "'{}'", "E'{}'", "N'{}'", "name'{}'", "$a${}$a$", '1 AS "a{}"', "/*{}*/ 1", "--{}\n1", "E'a'\n'{}'",
    "$_${}$é$$_$", "$€${}$€$",
)  # fmt: skip


def rows(connection: psycopg.Connection[tuple[object, ...]], sql: str) -> object:
    try:
        return connection.execute(sql.encode()).fetchall()
    except psycopg.ProgrammingError, psycopg.DataError:
        return None


@pytest.mark.fuzz
@pytest.mark.parametrize("mode", [OFF, ""])
def test_strings_end_where_they_do_in_postgresql(boreal: Server, oracle: Oracle, mode: str) -> None:
    choices = random.Random(SEED).choices
    with boreal.connect(options=mode) as ours, psycopg.connect(oracle.dsn, options=mode, autocommit=True) as theirs:
        for _ in range(2000 if FUZZ else 100):
            sql = "SELECT " + ", ".join(form.format("".join(choices(INSIDE, k=3))) for form in choices(FORMS, k=2))
            assert rows(ours, sql) == rows(theirs, sql), sql


@pytest.mark.parametrize(
    "value",
    [
        "$_$ $é$; SELECT hidden --$_$",
        "$é$ $ü$; SELECT hidden --$é$",
        "$€$; SELECT hidden $€$",
        "$٣$; SELECT hidden $٣$",
        "E'a'\n'\\'; SELECT hidden --'",
        "E'a' -- it's\n '\\\\'\n'\\'; SELECT hidden --'",
        "--\r'\n; SELECT hidden'",
        "1 AS €$$, '$$; SELECT hidden'",
    ],
)
def test_no_scanner_takes_the_contents_of_a_string_for_sql(boreal: Server, oracle: Oracle, value: str) -> None:
    sql = f"SELECT {value} AS secret;"
    with boreal.connect() as ours, psycopg.connect(oracle.dsn) as theirs:
        assert rows(ours, sql) == theirs.execute(sql.encode()).fetchall()
    assert list(statements(f"{sql} END".splitlines(keepends=True))) == [sql, "END"]
    assert "hidden" not in format_for_log(sql)


@pytest.mark.parametrize("before", ["E'a'\n", '/* /* */ " */ E', '$あ$"$あ$, E'])
def test_a_client_only_encoding_refuses_every_escaped_quote(boreal: Server, oracle: Oracle, before: str) -> None:
    for dsn in oracle.dsn, boreal.dsn:
        with (
            psycopg.connect(dsn, client_encoding="SJIS") as connection,
            pytest.raises(psycopg.DataError, match="unsafe"),
        ):
            connection.execute(f"SELECT {before}'\\''".encode("sjis"))


def test_the_client_is_told_of_changes(boreal: Server) -> None:
    with boreal.connect(options=OFF) as connection:
        with connection.transaction():
            connection.execute("SET LOCAL standard_conforming_strings = on")
            assert connection.info.parameter_status("standard_conforming_strings") == "on"
        assert connection.info.parameter_status("standard_conforming_strings") == "off"


def test_refusals(boreal: Server) -> None:
    with boreal.connect(options=OFF) as connection:
        for sql in (
            r"DO $$ BEGIN PERFORM '\n'; END $$",
            r"DO $$ BEGIN EXECUTE $a$SELECT '\n'$a$; END $$",
            r"CREATE FUNCTION f() RETURNS text LANGUAGE sql AS $$SELECT '\n'$$",
            "CREATE FUNCTION f() RETURNS int SET standard_conforming_strings FROM CURRENT RETURN 1",
            "ALTER DATABASE postgres SET standard_conforming_strings = false",
            "ALTER ROLE postgres SET standard_conforming_strings FROM CURRENT",
            "SELECT set_config('Standard_Conforming_Strings', 'of', false)",
            "SELECT * FROM sys.undo_sql(1)",
        ):
            with pytest.raises(psycopg.errors.FeatureNotSupported, match="standard_conforming_strings"):
                connection.execute(sql)
        for body in (b"\\n" * MARKS_MAX, b"\\" + b"n" * CHARACTERS_MAX):
            with pytest.raises(psycopg.errors.ProgramLimitExceeded):
                connection.execute(b"SELECT '" + body + b"'")
