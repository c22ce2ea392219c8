"""The measuring proxy passes both protocols on, and charges CPU time to the statement that used it."""

from __future__ import annotations

import psycopg

from loadtest.statement_times import StatementTimes, measuring_proxy, normalized
from loadtest.target import Target
from tests.server import Server


def test_values_and_their_lists_are_left_out() -> None:
    assert normalized("INSERT INTO t\n VALUES (1, 'it''s'::text), (-2.5, NULL)") == "INSERT INTO t VALUES (?)"


def test_statements_are_counted_and_timed(boreal: Server) -> None:
    assert boreal.process is not None
    times = StatementTimes(boreal.process.pid)
    with (
        measuring_proxy(Target("Boreal", "127.0.0.1", boreal.port, boreal.process.pid, 0.0), times) as port,
        psycopg.connect(host="127.0.0.1", port=port, user="postgres", autocommit=True) as connection,
    ):
        assert connection.execute("SELECT 7").fetchall() == [(7,)]
        for number in range(3):
            assert connection.execute("SELECT %s AS n", [number]).fetchall() == [(number,)]
    assert times.calls == {"SELECT ?": 1, "SELECT ? AS n": 3}
    assert sum(times.seconds.values()) > 0
