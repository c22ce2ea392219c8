"""Each PREPARE has its own plan, whatever message has carried it."""

from __future__ import annotations

import pytest

from tests.compat.random_security.sessions import Pair
from tests.oracle import Oracle
from tests.server import Server


@pytest.mark.parametrize("message", ["{}; {}", "DO $$BEGIN {}; {}; END$$", "SELECT run('{}'), run('{}')"])
def test_one_message_prepares_two_statements(boreal: Server, oracle: Oracle, message: str) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        both = pair.connect()
        both.require("CREATE FUNCTION run(text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END'")
        both.require(message.format("PREPARE one AS SELECT 1", "PREPARE two AS SELECT 2"))
        for session in both:
            assert [session.values(f"EXECUTE {name}") for name in ("one", "two")] == [["1"], ["2"]]
