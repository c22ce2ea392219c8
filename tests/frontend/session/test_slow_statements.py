"""Tests that slow statements are logged with their duration, role and database, and without secrets.

Goal: log_min_duration_statement means what it does in PostgreSQL, in both query protocols, and no password reaches any
log.

Method: one session sets the threshold to 0 ms and runs statements, which the test then looks up in the log.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

import psycopg
import pytest

from tests.server import Server


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server() as server, server.connect() as connection:
        connection.execute("create table t (id int primary key, v text)")
        connection.execute("create role app login password 'sesame-1'; create extension pgcrypto")
        yield server


def logged(server: Server) -> list[tuple[str, str, float, str]]:
    """Return (role, database, duration in ms, text) for each statement in the server's log."""
    line = re.compile(r"process \d+, role (\S+), database (\S+): duration: ([\d.]+) ms  statement: (.*)")
    return [(role, name, float(ms), text) for role, name, ms, text in line.findall(server.log.read_text())]


Run = Callable[[psycopg.Connection[tuple[object, ...]], str], None]


def simply(connection: psycopg.Connection[tuple[object, ...]], sql: str) -> None:
    psycopg.ClientCursor(connection).execute(sql)


def prepared(connection: psycopg.Connection[tuple[object, ...]], sql: str) -> None:
    connection.execute(sql, prepare=True)


def pipelined(connection: psycopg.Connection[tuple[object, ...]], sql: str) -> None:
    with connection.pipeline():
        connection.execute(sql)


@pytest.mark.parametrize("run", [simply, prepared, pipelined])
@pytest.mark.parametrize(
    "sql",
    [
        "select v from t where id = 1",
        "insert into t values ((select coalesce(max(id), 0) + 1 from t), 'a')",
        "insert into t values (-1, 'b') on conflict (id) do update set v = 'c'",
        "select count(*) from generate_series(1, 5)",
        "create table if not exists made (id int)",
    ],
)
def test_each_statement_is_logged_once(server: Server, run: Run, sql: str) -> None:
    with server.connect() as connection:
        connection.execute("set log_min_duration_statement = 0")
        for _ in range(2):
            before = len(logged(server))
            run(connection, sql)
            ours = [each for each in logged(server)[before:] if each[3] != "BEGIN"]
            assert [(role, name, text) for role, name, _, text in ours] == [("postgres", "postgres", sql)]


def test_only_slow_statements_are_logged_with_their_full_duration(server: Server) -> None:
    with server.connect() as connection:
        connection.execute("set log_min_duration_statement = '30ms'")
        before = len(logged(server))
        connection.execute("select 1")
        connection.execute("select pg_sleep(0.04)")
        with pytest.raises(psycopg.errors.DivisionByZero):
            connection.execute("select 1 / 0, pg_sleep(0.04)")
        connection.execute("reset log_min_duration_statement")
        connection.execute("select pg_sleep(0.041)")
        (found,) = logged(server)[before:]
        assert found[3] == "select pg_sleep(0.04)"
        assert found[2] >= 40


@pytest.mark.parametrize(
    "sql",
    [
        "alter role app password 'sesame-2'",
        "alter role app password $$sesame-3$$",
        r"alter role app password E'\'sesame-7'",
        "alter role app /* was: /* nested */ sesame-8 */ password 'a' -- sesame-9",
        "select pgp_sym_encrypt('data', 'sesame-10')",
        "select crypt('sesame-11', gen_salt('md5'))",
        "select hmac('data', $k$sesame-12 $$ sesame$k$, 'sha1')",
        "select encrypt('data', 'sesame-13', 'aes')",
        "prepare p as select $1::text; execute p('sesame-14')",
        "alter role app /* why */ password 'sesame-4'",
        "select sys.create_webhook('w', 'http://127.0.0.1:1/', '', 'sesame-5', 'json', 1)",
    ],
)
def test_no_secret_is_logged(server: Server, sql: str) -> None:
    with server.connect() as connection:
        connection.execute("set log_min_duration_statement = 0")
        before = len(logged(server))
        try:
            connection.execute(sql)
        except psycopg.Error:
            connection.execute("select 'password', 'sesame-6'")
        assert len(logged(server)) == before + 1
    assert "sesame" not in server.log.read_text()


def test_a_long_statement_is_one_line_of_bounded_length(server: Server) -> None:
    with server.connect() as connection:
        connection.execute("set log_min_duration_statement = 0")
        connection.execute("select 1,\n\t'" + "x" * 10_000 + "'")
        text = logged(server)[-1][3]
    assert text.startswith("select 1, 'xxx")
    assert text.endswith(" more characters)")
    assert len(text) < 4100


def test_only_superusers_can_set_the_threshold(server: Server) -> None:
    with server.connect(user="app") as connection, pytest.raises(psycopg.errors.InsufficientPrivilege):
        connection.execute("set log_min_duration_statement = 0")
    with pytest.raises(psycopg.OperationalError, match="permission denied to set parameter"):
        server.connect(user="app", options="-c log_min_duration_statement=0")
    with server.connect() as connection:
        connection.execute("alter role app set log_min_duration_statement = 0")
    with server.connect(user="app") as connection:
        assert connection.execute("show log_min_duration_statement").fetchone() == ("0",)
        assert logged(server)[-1][0::3] == ("app", "show log_min_duration_statement")
