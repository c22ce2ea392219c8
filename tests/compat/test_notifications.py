"""LISTEN and NOTIFY behave as in PostgreSQL.

Goal: the same sessions receive the same notifications, in the same order and at the same points. Method: each scenario
runs on PostgreSQL and on Boreal, and the results of all steps must be equal (`tests.compat.scenarios`). Driver APIs are
tested with the real drivers, and message order with a raw protocol client.
"""

from __future__ import annotations

import asyncio
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import asyncpg
import psycopg
import pytest

from frontend.session.state import listen as inbox
from tests.compat.scenarios import Stage
from tests.frontend.wire.serving import RawClient, closing_raw, kinds
from tests.oracle import Oracle
from tests.server import Server

PLAYS = {
    "others and oneself": "a: LISTEN x | b: LISTEN x | b: NOTIFY x, 'hi' | c: NOTIFY x | a? | b?",
    "only with the COMMIT": "a: LISTEN x | b: BEGIN | b: NOTIFY x, 'one' | a? | b: COMMIT | a?",
    "not after ROLLBACK": "a: LISTEN x | b: BEGIN | b: NOTIFY x | b: ROLLBACK | a?",
    "savepoints": """
        a: LISTEN x
        b: BEGIN | b: NOTIFY x, '1' | b: SAVEPOINT s | b: NOTIFY x, '2' | b: NOTIFY x, '3' | b: ROLLBACK TO s
        b: NOTIFY x, '3'
        b: SAVEPOINT t | b: NOTIFY x, '1' | b: NOTIFY x, '4' | b: RELEASE t | b: COMMIT | a?""",
    "the same only once": """
        a: LISTEN x | a: LISTEN y
        b: BEGIN | b: NOTIFY x, 'a' | b: NOTIFY x, 'b' | b: NOTIFY x, 'a' | b: NOTIFY y, 'a' | b: NOTIFY x
        b: NOTIFY x, '' | b: COMMIT | a?""",
    "LISTEN counts from the COMMIT on": """
        a: BEGIN | a: LISTEN x | b: NOTIFY x, 'early' | a: SELECT * FROM pg_listening_channels() | a: COMMIT
        a: SELECT * FROM pg_listening_channels() | b: NOTIFY x, 'late' | a?""",
    "LISTEN that is taken back": """
        a: BEGIN | a: LISTEN x | a: ROLLBACK | a: BEGIN | a: LISTEN y | a: SAVEPOINT s | a: LISTEN z | a: UNLISTEN y
        a: ROLLBACK TO s | a: COMMIT
        a: SELECT * FROM pg_listening_channels() | b: NOTIFY x | b: NOTIFY y | b: NOTIFY z | a?""",
    "LISTEN and NOTIFY in one transaction": (
        "a: BEGIN | a: NOTIFY x, 'before' | a: LISTEN x | a: NOTIFY x, 'behind' | a: COMMIT | a?"
    ),
    "nothing inside of a transaction": """
        a: LISTEN x | a: BEGIN | a: SELECT 1 | b: NOTIFY x, 'one' | b: NOTIFY x, 'two' | a: SELECT 2 | a: COMMIT
        a?""",
    "no channel any more when it could be told": (
        "a: LISTEN x | a: BEGIN | a: UNLISTEN x | b: NOTIFY x | a: COMMIT | a?"
    ),
    "UNLISTEN": """
        a: LISTEN x | a: LISTEN y | a: LISTEN z | a: UNLISTEN y | a: UNLISTEN nothing
        a: SELECT * FROM pg_listening_channels()
        b: NOTIFY x | b: NOTIFY y | a? | a: UNLISTEN * | a: SELECT * FROM pg_listening_channels() | b: NOTIFY x | a?""",
    "DISCARD ALL": "a: LISTEN x | a: DISCARD ALL | a: SELECT count(*) FROM pg_listening_channels() | b: NOTIFY x | a?",
    "twice is once": "a: LISTEN x | a: LISTEN x | b: NOTIFY x | a? | a: UNLISTEN x | b: NOTIFY x | a?",
    "pg_notify": """
        a: LISTEN "Mixed Case" | a: LISTEN x | b: SELECT pg_notify('Mixed Case', concat('ä ', 1))
        b: SELECT pg_notify('x', NULL)
        b: SELECT count(pg_notify('x', (g % 5)::text)) FROM generate_series(1, 1000) g | a?""",
    "READ ONLY": (
        "a: BEGIN READ ONLY | a: LISTEN x | a: COMMIT | b: BEGIN READ ONLY | b: NOTIFY x, 'read only' | b: COMMIT | a?"
    ),
    "a failed transaction": "a: LISTEN x | b: BEGIN | b: NOTIFY x | b: SELECT 1 / 0 | b: NOTIFY x | b: COMMIT | a?",
    "several statements in one query": "a: LISTEN x; NOTIFY x, '1'; NOTIFY x, '2' | a?",
    "what cannot be sent": """
        a: SELECT pg_notify('', 'x') | a: SELECT pg_notify(NULL, 'x') | a: SELECT pg_notify(repeat('c', 64), 'x')
        a: SELECT pg_notify(repeat('c', 63), 'x')
        a: SELECT pg_notify('x', repeat('p', 8000)) | a: SELECT length(pg_notify('x', repeat('p', 7999))::text)
        a: NOTIFY x, 1 | a: LISTEN *
        a: SELECT pg_notification_queue_usage()""",
}  # fmt: skip


def run_scenario(dsn: str, play: str) -> list[object]:
    stage = Stage(lambda: psycopg.connect(dsn, autocommit=True))
    with closing(stage):
        return stage.play(play)


@pytest.mark.parametrize("name", PLAYS)
def test_scenario_matches_postgresql(boreal: Server, oracle: Oracle, name: str) -> None:
    assert run_scenario(boreal.dsn, PLAYS[name]) == run_scenario(oracle.dsn, PLAYS[name])


# ── delivery ──────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.fixture
def raw(boreal: Server) -> Iterator[RawClient]:
    with closing_raw(RawClient.to(("127.0.0.1", boreal.port))) as client:
        client.start()
        yield client


def test_own_notification_arrives_before_ready_for_query(raw: RawClient) -> None:
    """psql checks for notifications only once, when a command has finished."""
    raw.query("listen x")
    assert kinds(raw.query("notify x, 'a'")) == "CAZ"
    raw.query("begin")
    assert kinds(raw.query("notify x, 'b'")) == "CZ"
    assert kinds(raw.query("commit")) == "CAZ"
    assert kinds(raw.query("select pg_notify('x', 'c')")) == "TDCAZ"


def test_large_transaction_delivers_its_notifications(boreal: Server) -> None:
    with boreal.connect() as listener, boreal.connect() as writer:
        listener.execute("listen large")
        writer.execute("create table if not exists large_notification (a int)")
        with writer.transaction():
            writer.execute("notify large, 'first'")
            writer.execute("insert into large_notification select generate_series(1, 25000)")
            writer.execute("notify large, 'last'")
        heard = listener.notifies(timeout=60, stop_after=2)
        assert [notification.payload for notification in heard] == ["first", "last"]
        writer.execute("drop table large_notification")


def test_notifications_per_transaction_are_limited(boreal: Server) -> None:
    with boreal.connect() as client, pytest.raises(psycopg.errors.ProgramLimitExceeded, match="too many notifications"):
        client.execute("select count(pg_notify('x', g::text || repeat('x', 7000))) from generate_series(1, 100) g")


@pytest.mark.release
def test_listener_that_falls_behind_is_disconnected(boreal: Server) -> None:
    """A session's notification queue is bounded, and a client that misses notifications must find out."""
    with boreal.connect() as sender, closing(boreal.connect()) as listener:
        listener.execute("listen flood")
        listener.execute("begin")
        payload = "x" * 7000
        with sender.cursor() as cursor:
            for _ in range(inbox.WAITING_BYTES_MAX // (70 * 7000) + 2):
                cursor.execute(
                    "select count(pg_notify('flood', g::text || %s)) from generate_series(1, 70) g", (payload,)
                )
        with pytest.raises(psycopg.OperationalError, match="notifications are queued for it"):
            deadline = time.monotonic() + 60
            while time.monotonic() < deadline:
                listener.execute("select 1")


# ── drivers ───────────────────────────────────────────────────────────────────────────────────────────────────────


def test_asyncpg_receives_notifications(boreal: Server) -> None:
    async def listen() -> list[tuple[str, object]]:
        heard: asyncio.Queue[tuple[str, object]] = asyncio.Queue()

        def note(connection: Any, process_id: int, channel: str, payload: object) -> None:
            heard.put_nowait((channel, payload))

        options: dict[str, Any] = {"host": "127.0.0.1", "port": boreal.port, "user": "postgres", "database": "postgres"}
        listener = await asyncpg.connect(**options)
        sender = await asyncpg.connect(**options)
        await listener.add_listener("news", note)
        async with sender.transaction():
            await sender.execute("notify news, 'one'")
            await sender.execute("select pg_notify($1, $2)", "news", "two")
        found = [await asyncio.wait_for(heard.get(), 60) for _ in range(2)]
        await listener.remove_listener("news", note)
        await listener.close()
        await sender.close()
        return found

    assert asyncio.run(listen()) == [("news", "one"), ("news", "two")]


@pytest.mark.release
def test_node_postgres_receives_notifications(boreal: Server, tmp_path: Path) -> None:
    subprocess.run(["npm", "install", "--silent", "pg@8"], cwd=tmp_path, check=True)
    script = tmp_path / "listen.js"
    script.write_text(Path(__file__).with_name("listen.js").read_text())
    command = ["node", script, str(boreal.port)]
    heard = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout
    assert heard == "news one, news two\n"


def test_notify_is_rejected_in_an_as_of_transaction(boreal: Server) -> None:
    with boreal.connect() as client:
        client.execute("begin as of system time '-1ms'")
        client.execute("listen x")
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction, match="reads a historical snapshot"):
            client.execute("notify x")
        client.execute("rollback")
