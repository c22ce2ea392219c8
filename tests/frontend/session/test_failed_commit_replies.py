"""Tests of the message order when a prepared statement fails at its commit, or executes itself.

Goal: BindComplete and the description precede the error, exactly once, as in PostgreSQL.

Method: raw messages. test_protocol.py ignores these messages before an error, so they are compared here. PostgreSQL has
no conflicts at COMMIT, but a deferred constraint fails at the same point.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import asyncpg
import psycopg
import pytest

from tests.frontend.session.test_protocol import SYNC, bind, describe, execute, parse
from tests.frontend.wire.serving import RawClient, closing_raw, error_fields
from tests.oracle import Oracle
from tests.server import Server

TABLES = """
drop table if exists failing_child, failing_parent;
create table failing_parent (a int primary key, b int);
create table failing_child (a int references failing_parent deferrable initially deferred);
insert into failing_parent values (1, 0)
"""
UPDATE = "update failing_parent set b = b + 1 where a = 1"


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server() as server:
        with server.connect() as connection:
            connection.execute(TABLES)
        yield server


def answer(client: RawClient, batch: bytes) -> str:
    """Send a batch, and return the types of the replies, with the SQLSTATE of an error."""
    client.send(batch + SYNC)
    replies = client.read_until_ready()
    return " ".join(error_fields(body)["C"] if kind == b"E" else kind.decode() for kind, body in replies)


def test_same_messages_as_postgresql(node: Server, oracle: Oracle) -> None:
    with psycopg.connect(oracle.dsn, autocommit=True) as connection:
        connection.execute(TABLES)
    answers = []
    for address in (f"{oracle.directory}/.s.PGSQL.5432", ("127.0.0.1", node.port)):
        with closing_raw(RawClient.to(address)) as client:
            client.start()
            batches = [parse("insert into failing_child values ($1)", "insert"), parse("execute own", "own")]
            batches += [bind(key, name="insert") + describe() + execute() for key in "1221"]
            batches += [parse("selec"), bind(name="own") + execute()]
            batches += [parse("execute b", "a") + parse("execute a", "b") + bind(name="a") + describe() + execute()]
            # Boreal does not report success before the commit.
            answers.append([answer(client, batch).replace("C 23503", "23503") for batch in batches])
    with psycopg.connect(oracle.dsn, autocommit=True) as connection:
        connection.execute("drop table failing_child, failing_parent")
    assert answers[1] == answers[0]
    assert {"2 n 23503 Z", "2 54001 Z"} <= set(answers[0])


@pytest.mark.parametrize("described", [False, True])
def test_conflict_at_commit(node: Server, described: bool) -> None:
    run, before = (describe() + execute(), "2 n") if described else (execute(), "2")
    with closing_raw(RawClient.to(("127.0.0.1", node.port))) as client, node.connect() as other:
        client.start(default_transaction_isolation="repeatable read")
        answer(client, parse(UPDATE, "update") + parse("commit", "commit"))
        for _ in range(2):  # The second round finds the statements cached.
            other.execute(f"begin; {UPDATE}")
            assert answer(client, bind(name="update") + run) == f"{before} 40001 Z"
            other.execute("commit")
            assert answer(client, bind(name="update") + run) == f"{before} C Z"
            assert answer(client, parse("selec")) == "42601 Z"
            client.query(f"begin; {UPDATE}")
            other.execute(UPDATE)
            assert answer(client, bind(name="commit") + run) == f"{before} 40001 Z"


def test_drivers_continue_after_a_conflict(node: Server) -> None:
    async def with_asyncpg() -> None:
        connection = await asyncpg.connect(
            host="127.0.0.1", port=node.port, user="postgres",
            server_settings={"default_transaction_isolation": "repeatable read"},
        )  # fmt: skip
        statement = await connection.prepare(UPDATE)
        for _ in range(2):
            with pytest.raises(asyncpg.SerializationError):
                await statement.fetch()
        assert await connection.fetchval("select 1") == 1
        await connection.close()

    with node.connect() as connection, node.connect() as other:
        connection.execute("set default_transaction_isolation = 'repeatable read'")
        connection.execute(UPDATE, prepare=True)
        other.execute(f"begin; {UPDATE}")
        asyncio.run(with_asyncpg())
        with pytest.raises(psycopg.errors.SerializationFailure):
            connection.execute(UPDATE, prepare=True)
        other.execute("commit")
        assert connection.execute(UPDATE, prepare=True).rowcount == 1
