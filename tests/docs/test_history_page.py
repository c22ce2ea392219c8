"""Run the examples in docs/reference/history.md.

Method: run the page's SQL blocks on a node, then run each statement that follows a prompt in psql. The output must
match the page.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator

import pytest
from psycopg import errors

from tests.docs.transcript import ROOT, code_blocks
from tests.oracle import client
from tests.server import Server

PAGE = (ROOT / "docs" / "reference" / "history.md").read_text("utf-8")
PROMPT = "postgres=# "
MORE = "postgres-# "


def exchanges(block: str) -> Iterator[tuple[str, list[str]]]:
    """Yield (statement, expected output lines) for each psql prompt in `block`."""
    for part in block.split(PROMPT)[1:]:
        lines = part.splitlines()
        count = 1 + sum(line.startswith(MORE) for line in lines)
        yield "\n".join(lines[:count]).replace(MORE, ""), lines[count:]


def printed(server: Server, statement: str) -> list[str]:
    """Run `statement` in psql and return its non-empty output lines, without trailing spaces."""
    command = [client("psql"), "-X", "-d", server.dsn, "-c", statement]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return [line.rstrip() for line in (done.stdout + done.stderr).splitlines() if line.strip()]


def prepare(server: Server, block: str) -> None:
    """Cause the conflict that the page describes, if `block` queries sys.conflicts."""
    if "sys.conflicts" not in block:
        return
    with server.connect(application_name="billing") as loser, server.connect(application_name="shop") as winner:
        loser.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        for connection in (loser, winner):
            connection.execute("UPDATE account SET balance = balance WHERE owner = 'alice'")
        with pytest.raises(errors.SerializationFailure):
            loser.execute("COMMIT")


def test_examples_match_the_page() -> None:
    with Server() as server:
        command = [client("psql"), "-X", "-q", "-v", "ON_ERROR_STOP=1", "-d", server.dsn]
        subprocess.run(command, input="\n".join(code_blocks(PAGE, "sql")), text=True, check=True)
        for block in code_blocks(PAGE, "console"):
            prepare(server, block)
            for statement, expected in exchanges(block):
                assert printed(server, statement) == expected, statement
