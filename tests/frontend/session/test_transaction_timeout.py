"""transaction_timeout ends a session whose transaction takes too long, and no other.

PostgreSQL 16 lacks the setting, so the expectations come from the manual of PostgreSQL 17.
"""

from __future__ import annotations

import contextlib
import os
import socket
import time

import psycopg
import pytest

from tests.server import Server

ENDED = psycopg.errors.TransactionTimeout, psycopg.OperationalError
"""A client that writes to the closed connection may get a reset instead of the error."""


@pytest.mark.parametrize(
    "statements",
    [
        ["SELECT pg_sleep(50)"],
        ["BEGIN", *["SELECT pg_sleep(0.01)"] * 5000],
        ["BEGIN; SET LOCAL statement_timeout = '1min'", "SELECT pg_sleep(50)"],
        ["DO $$BEGIN COMMIT; PERFORM pg_sleep(50); END$$"],
    ],
    ids=["one statement", "many statements", "a longer statement timeout", "after COMMIT in a routine"],
)
def test_a_long_transaction_ends_its_session(boreal: Server, statements: list[str]) -> None:
    with (
        psycopg.connect(boreal.dsn, autocommit=True, options="-c transaction_timeout=100ms") as connection,
        socket.socket(fileno=os.dup(connection.fileno())) as copy,
    ):
        with pytest.raises(psycopg.errors.TransactionTimeout if len(statements) == 1 else ENDED):
            list(map(connection.execute, statements))
        # The server must close the socket. psycopg can raise an error before it marks the connection as broken.
        copy.settimeout(60)
        with contextlib.suppress(ConnectionError):
            while copy.recv(4096):
                pass


def test_an_idle_transaction_loses_its_locks(boreal: Server) -> None:
    with psycopg.connect(boreal.dsn, autocommit=True) as idle, psycopg.connect(boreal.dsn, autocommit=True) as other:
        idle.execute("BEGIN; SELECT pg_advisory_xact_lock(49); SET LOCAL transaction_timeout = 100")
        other.execute("SELECT pg_advisory_xact_lock(49)")
        with pytest.raises(ENDED):
            idle.execute("COMMIT")


@pytest.mark.long
def test_a_running_statement_can_turn_the_timeout_off(boreal: Server) -> None:
    with psycopg.connect(boreal.dsn, autocommit=True) as connection:
        sql = "SELECT set_config('transaction_timeout', %s, false), pg_sleep(%s)"
        connection.execute(sql, ["0", 0])  # loads the code, which a slow machine might not do within the timeout
        connection.execute("SET transaction_timeout = '2s'")
        connection.execute(sql, ["0", 2.2])


@pytest.mark.long
def test_the_clock_starts_anew_for_each_transaction(boreal: Server) -> None:
    with psycopg.connect(boreal.dsn, autocommit=True, options="-c transaction_timeout=1s") as connection:
        began = time.monotonic()
        with contextlib.suppress(*ENDED):
            for statement in ("SELECT pg_sleep(0)", "SHOW work_mem", "BEGIN", "COMMIT", "SELECT 1"):
                connection.execute(statement)
            time.sleep(0.5)
            began = time.monotonic()
            connection.execute("BEGIN").execute("SELECT pg_sleep(50)")
        assert 0.99 < time.monotonic() - began < 50


def test_a_failed_block_has_no_time_limit(boreal: Server) -> None:
    with psycopg.connect(boreal.dsn, autocommit=True, options="-c transaction_timeout=1s") as connection:
        with pytest.raises(psycopg.errors.DivisionByZero):
            connection.execute("BEGIN; SELECT 1 / 0")
        time.sleep(1.1)
        connection.execute("ROLLBACK")
