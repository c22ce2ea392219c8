"""The replies to a pipeline wait for its Sync, and notices and errors do not.

Method: each case runs on PostgreSQL and on Boreal. The pipeline takes an advisory lock last, so a second session can
tell that the server has run it.
"""

from __future__ import annotations

import select
from collections.abc import Iterator

import psycopg
import pytest

from tests.frontend.session.test_behavior import wait_until
from tests.frontend.session.test_protocol import SYNC, bind, execute, parse
from tests.frontend.wire.serving import RawClient, closing_raw
from tests.oracle import Oracle
from tests.server import Server

IS_LOCKED = "select count(*) from pg_locks where locktype = 'advisory' and objid = 4711 and granted"

Sessions = tuple[RawClient, psycopg.Connection]


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server() as server:
        yield server


@pytest.fixture(params=["PostgreSQL", "Boreal"])
def sessions(request: pytest.FixtureRequest, node: Server, oracle: Oracle) -> Iterator[Sessions]:
    is_boreal = request.param == "Boreal"
    address = ("127.0.0.1", node.port) if is_boreal else f"{oracle.directory}/.s.PGSQL.5432"
    with (
        closing_raw(RawClient.to(address)) as client,
        psycopg.connect(node.dsn if is_boreal else oracle.dsn, autocommit=True) as other,
    ):
        client.start()
        wait_until(lambda: other.execute(IS_LOCKED).fetchone() == (0,))  # the previous case has disconnected
        yield client, other


def pipeline(*statements: str) -> bytes:
    return b"".join(parse(sql) + bind() + execute() for sql in statements)


def kinds_until_ready(client: RawClient) -> bytes:
    return b"".join(kind for kind, _ in client.read_until_ready())


@pytest.mark.parametrize("first", ["select 1", "select pg_sleep(0.01)"], ids=["inline", "suspended"])
def test_replies_wait_for_sync(sessions: Sessions, first: str) -> None:
    client, other = sessions
    client.send(pipeline(first, "select pg_advisory_lock(4711)"))
    wait_until(lambda: other.execute(IS_LOCKED).fetchone() == (1,))
    other.execute("select 1")  # the node writes its replies at the end of an event loop iteration
    assert select.select([client.socket], [], [], 0)[0] == []
    client.send(SYNC)
    assert kinds_until_ready(client) == b"12DC12DCZ"


def test_ready_for_query_does_not_wait_for_the_next_sync(sessions: Sessions) -> None:
    client, _ = sessions
    client.send(parse("select 1") + SYNC + parse("select 1"))
    assert kinds_until_ready(client) == b"1Z"


@pytest.mark.parametrize("sql", ["drop table if exists no_such_table", "select 1 / 0"], ids=["notice", "error"])
def test_reports_do_not_wait(sessions: Sessions, sql: str) -> None:
    client, _ = sessions
    client.send(pipeline(sql))
    assert select.select([client.socket], [], [], 60)[0] == [client.socket]
