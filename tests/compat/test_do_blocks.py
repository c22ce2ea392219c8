"""DO blocks as deployment scripts run them: concurrently, with the same DDL and on the same rows.

Goal: exception handlers catch errors and roll back the failed work, even if the block waited for another transaction
and was retried. No update is lost and no block fails. The results of individual blocks are compared with PostgreSQL's
in sql/do_blocks.sql.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from tests.oracle import Oracle
from tests.server import Server

CLIENTS = 6
ROUNDS = 8
DEFINE = "DO 'BEGIN CREATE TYPE do_kind AS ENUM (''a''); EXCEPTION WHEN duplicate_object THEN null; END'"
COUNT = """DO $$ BEGIN
  UPDATE do_counter SET n = n + 1 WHERE id = 0;
  BEGIN
    INSERT INTO do_counter VALUES (1, 1);
  EXCEPTION WHEN unique_violation THEN
    UPDATE do_counter SET n = n + 1 WHERE id = 1;
  END;
END $$"""


def test_concurrent_blocks_lose_no_updates(boreal: Server) -> None:
    def deploy(_: int) -> None:
        with boreal.connect() as connection:
            connection.execute(DEFINE)
            for number in range(ROUNDS):
                if number % 2:
                    connection.execute(COUNT)
                    continue
                with connection.transaction():
                    connection.execute(COUNT)

    with boreal.connect() as connection:
        connection.execute("CREATE TABLE do_counter (id int PRIMARY KEY, n int)")
        connection.execute("INSERT INTO do_counter VALUES (0, 0)")
        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(deploy, range(CLIENTS)))
        total = CLIENTS * ROUNDS
        assert connection.execute("SELECT id, n FROM do_counter ORDER BY id").fetchall() == [(0, total), (1, total)]
        connection.execute("DROP TABLE do_counter")
        connection.execute("DROP TYPE do_kind")


@pytest.mark.parametrize("sql", ["CREATE PROCEDURE p() LANGUAGE plpython3u AS 'pass'", "DO LANGUAGE plperl 'return'"])
def test_the_optional_languages_of_postgresql_are_unsupported(boreal: Server, sql: str) -> None:
    with boreal.connect() as connection, pytest.raises(psycopg.errors.FeatureNotSupported, match="LANGUAGE pl"):
        connection.execute(sql)


UNSUPPORTED = [
    "CREATE FUNCTION f(int) RETURNS int LANGUAGE internal AS 'int4abs'",
    "EXECUTE 'CREATE TEMP TABLE heir () INHERITS (pg_class)'",
    "PERFORM 'a' ~ '(?b)a'",
    "PERFORM pg_input_is_valid('{1}', 'oidvector[]')",
    "ALTER TABLE t ADD s information_schema.sql_identifier",
    "PERFORM NULL::pg_class",
    "PERFORM ctid FROM pg_class",
    "PERFORM information_schema._pg_interval_type(1186, -1)",
    "CREATE TABLE u (LIKE pg_tables)",
    "COMMENT ON TABLE pg_class IS 'x'",
    "COMMENT ON TYPE int4 IS 'x'",
    "LOCK pg_class IN ACCESS SHARE MODE",
    "DELETE FROM pg_enum WHERE false",
    "SET LOCAL standard_conforming_strings = off",
    "SET LOCAL password_encryption = md5",
]


@pytest.mark.parametrize("statement", UNSUPPORTED)
def test_handlers_do_not_catch_unsupported_features(boreal: Server, oracle: Oracle, statement: str) -> None:
    """PostgreSQL runs each of these statements. Boreal cannot, and must not let the block succeed."""
    work = f"CREATE TEMP TABLE t (a int); {statement};"
    with psycopg.connect(oracle.dsn) as connection:
        connection.execute(f"DO $$ BEGIN {work} END $$")
        connection.rollback()
    handled = f"BEGIN {work} EXCEPTION WHEN feature_not_supported THEN NULL; END; EXCEPTION WHEN OTHERS THEN NULL;"
    with boreal.connect(autocommit=False) as connection, pytest.raises(psycopg.errors.FeatureNotSupported):
        connection.execute(f"DO $$ BEGIN {handled} END $$")


def test_no_handler_catches_an_internal_error(boreal: Server) -> None:
    """The statement raises XX000 as in PostgreSQL, but PostgreSQL lets a handler catch it."""
    with boreal.connect() as connection, pytest.raises(psycopg.errors.InternalError_):
        connection.execute("DO $$ BEGIN GRANT pg_database_owner TO postgres; EXCEPTION WHEN OTHERS THEN NULL; END $$")
