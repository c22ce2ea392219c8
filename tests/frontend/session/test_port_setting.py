"""The parameter `port` is the node's PostgreSQL port, however the session has connected."""

from __future__ import annotations

import psycopg

from tests.server import Server


def test_the_port_is_that_of_the_node(boreal: Server) -> None:
    asked = "SELECT current_setting('port')::int, setting::int FROM pg_settings WHERE name = 'port'"
    for host in ("127.0.0.1", str(boreal.data)):
        with psycopg.connect(boreal.dsn, host=host) as session:
            assert session.execute(asked).fetchall() == [(boreal.port, boreal.port)]
