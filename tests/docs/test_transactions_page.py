"""Run the examples in docs/concepts/transactions.md.

Method: type the statements of the two sessions into two psql processes, in the page's order, and compare the output.
Then call the page's retry loop while a second connection causes a conflict.
"""

from __future__ import annotations

import contextlib
import itertools
import re
import subprocess
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from loadtest.postgresql import client
from tests.docs.transcript import ROOT, code_blocks, masked
from tests.server import Server

PAGE = (ROOT / "docs" / "concepts" / "transactions.md").read_text("utf-8")
END = "end of output"


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server() as server:
        yield server


def printed(psql: subprocess.Popen[str], statement: str) -> str:
    """Type `statement` into a running psql and return its output."""
    assert psql.stdin is not None
    assert psql.stdout is not None
    psql.stdin.write(f"{statement}\n\\echo {END}\n")
    psql.stdin.flush()
    return "".join(itertools.takewhile(lambda line: line.strip() != END, psql.stdout))


def test_the_conflict_example(server: Server) -> None:
    (block,) = code_blocks(PAGE, "console")
    steps = re.findall(r"^([AB])=# (.*)\n((?:(?![AB]=# ).*\n)*)", block, re.MULTILINE)
    assert any("(OC000)" in expected for _, _, expected in steps)
    command = [client("psql"), "-X", "-v", "VERBOSITY=verbose", "-d", server.dsn]
    with contextlib.ExitStack() as stack:
        sessions = {
            name: stack.enter_context(
                subprocess.Popen(
                    command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
                )
            )
            for name in "AB"
        }
        for name, statement, expected in steps:
            lines = masked(printed(sessions[name], statement))
            assert [line for line in lines if not line.startswith("LOCATION")] == masked(expected), statement


def test_the_retry_loop_applies_the_change_once(server: Server) -> None:
    example: dict[str, Any] = {}
    exec(code_blocks(PAGE, "python")[0], example)
    with server.connect() as connection:
        connection.execute("CREATE DATABASE retry")
    with server.connect(dbname="retry") as other, server.connect(dbname="retry") as connection:
        other.execute("CREATE TABLE account AS SELECT 'alice' AS owner, 100 AS balance")
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        attempts = itertools.count(1)

        class ConflictingCursor(psycopg.Cursor[Any]):
            def execute(self, *arguments: Any, **options: Any) -> Any:
                result = super().execute(*arguments, **options)
                if next(attempts) == 1:
                    other.execute("UPDATE account SET balance = balance - 1")
                return result

        connection.cursor_factory = ConflictingCursor
        example["withdraw"](connection, "alice", 30)
        assert next(attempts) == 3
        assert other.execute("SELECT balance FROM account").fetchall() == [(69,)]
