"""Statements that wait for another session, message by message, and what is left when sessions end at any moment.

Goal: a statement that had to wait is answered as PostgreSQL answers it, once and whole, whatever messages it came in; and nobody waits for a session that has
ended. Method: one session holds something while the messages are sent, and lets go when the other waits; the transcripts of both servers must be equal.
Then many sessions that never retry are cancelled, terminated and left at random: after that no lock is there, and what was committed is right.
"""

from __future__ import annotations

import os
import random
import threading
import time
from contextlib import suppress

import psycopg
import pytest

from tests.frontend.test_session_protocol import (
    COPY_DONE,
    FIXTURE,
    SCHEMA,
    SYNC,
    bind,
    copy_data,
    describe,
    execute,
    parse,
    query,
    readable,
    run,
)
from tests.frontend.wire.serving import RawClient, closing_raw
from tests.oracle import Oracle
from tests.server import Server

SOAK = bool(os.environ.get("BOREAL_SOAK"))
Connection = psycopg.Connection[tuple[object, ...]]

_BEGIN = query("begin")
_ALL_FOR_UPDATE = parse("select a, b from t order by a for update") + bind() + describe()

CASES: dict[str, tuple[str, int, tuple[bytes, ...]]] = {
    "fetched in pieces": (
        "update t set b = 'new' where a = 4",
        3,
        (_BEGIN, _ALL_FOR_UPDATE, execute(2), execute(2), execute(2), SYNC, query("commit")),
    ),
    "fetched in pieces by a plan that is out of date": (
        "alter table t add column d int default 7",
        3,
        (_BEGIN, _ALL_FOR_UPDATE, execute(2), execute(2), execute(2), SYNC, query("commit")),
    ),
    "the second of a pipeline": (
        "update t set c = 0 where a = 2",
        1,
        (run("update t set c = 9 where a = 1"), run("update t set c = c + 1 where a = 2 returning c"), SYNC),
    ),
    "the last of a pipeline fails": (
        "update t set c = 0 where a = 2",
        2,
        (
            run("update t set c = c + 1 where a = 2"),
            run("select 1 / (a - a) from t"),
            SYNC,
            query("select * from t order by a"),
        ),
    ),
    "prepared, and the table has changed": (
        "alter table t add column d int default 7",
        3,
        (
            parse("insert into t (a, b) values ($1, 'x') returning a", "p"),
            SYNC,
            *(bind("8", name="p"), execute(), SYNC),
            query("select * from t order by a"),
        ),
    ),
    "copy in, and the table has changed": (
        "alter table t add column d int default 7",
        2,
        (
            query("copy t (a, b) from stdin"),
            copy_data("8\tx\n") + copy_data("9\ty\n") + COPY_DONE,
            query("select * from t order by a"),
        ),
    ),
    "copy in of a key that another inserts": (
        "insert into t values (9, 'first')",
        2,
        (
            query("copy t (a, b) from stdin"),
            copy_data("8\tx\n") + copy_data("9\ty\n") + COPY_DONE,
            query("select * from t order by a"),
        ),
    ),
    "a definition tells its notice once, and the next one its own": (
        "update t set c = 0 where a = 2",
        2,
        (
            query("alter table t add column if not exists a int, add column d int"),
            query("alter table t add column if not exists a int"),
        ),
    ),
    "a block tells equal notices as often as it raises them": (
        "update t set c = 0 where a = 2",
        1,
        (query("do $$ begin raise notice 'x'; raise notice 'x'; update t set c = 1; raise notice 'x'; end $$"),),
    ),
    "copy out of what is updated": (
        "update t set c = 0 where a = 2",
        2,
        (query("copy (update t set c = c + 1 returning a, c) to stdout"), query("select * from t order by a")),
    ),
}
"""What the other session does and holds; how many ReadyForQuery come; the messages."""


def _answers(dsn: str, address: tuple[str, int] | str, held: str, ready_count: int, parts: tuple[bytes, ...]) -> object:
    with psycopg.connect(dsn, autocommit=True) as observer, psycopg.connect(dsn) as holder:
        observer.execute(FIXTURE, prepare=False)
        holder.execute(f"set search_path = {SCHEMA}")
        holder.commit()
        with closing_raw(RawClient.to(address)) as client:
            greeting = client.start(search_path=SCHEMA)
            process = next(int.from_bytes(body[:4]) for kind, body in greeting if kind == b"K")
            holder.execute(held)
            client.send(*parts)
            while observer.execute("select pg_blocking_pids(%s) = '{}'", (process,)).fetchone() == (True,):
                time.sleep(0.001)
            holder.commit()
            answers = [readable(kind, body) for kind, body in client.read_until_ready(ready_count)]
        observer.execute(f"drop schema {SCHEMA} cascade")
        return answers


@pytest.mark.parametrize("name", CASES)
def test_a_statement_that_has_waited_is_answered_once(boreal: Server, oracle: Oracle, name: str) -> None:
    expected = _answers(oracle.dsn, f"{oracle.directory}/.s.PGSQL.5432", *CASES[name])
    assert _answers(boreal.dsn, ("127.0.0.1", boreal.port), *CASES[name]) == expected


# ── ends at any moment ─────────────────────────────────────────────────────────────────────────────────────────────

SESSIONS = 6
STRESS_SECONDS = 120.0 if SOAK else 2.0
ACCOUNTS = 4
EXPECTED = {"40P01", "55P03", "57014", "57P01", "23503", "23505", "25P02"}
"""What PostgreSQL may say to such sessions."""


class _Worker:
    """Moves money between accounts, with all that takes claims."""

    def __init__(self, server: Server, seed: int, end: float) -> None:
        self._server = server
        self._random = random.Random(seed)
        self._end = end
        self.process = 0
        self.unexpected: list[str] = []

    def run(self) -> None:
        while time.monotonic() < self._end:
            connection = self._server.connect()
            self.process = connection.info.backend_pid
            try:
                while time.monotonic() < self._end:
                    try:
                        self._transfer(connection)
                    except psycopg.Error as error:
                        if error.sqlstate is not None and error.sqlstate not in EXPECTED:
                            self.unexpected.append(f"{error.sqlstate} {error}")
                        connection.rollback()  # raises where the session is gone
                    if self._random.random() < 0.05:
                        break
            except psycopg.Error:
                pass
            with suppress(psycopg.Error):
                if self._random.random() < 0.5:  # leaves while the statement is under way
                    connection.pgconn.send_query(b"begin; update account set v = v + 1000; update account set v = 0")
            connection.close()

    def _transfer(self, connection: Connection) -> None:
        choose = self._random
        source, target = choose.choices(range(ACCOUNTS), k=2)
        connection.execute(f"set lock_timeout = {choose.choice((0, 0, 20))}")
        with connection.transaction():
            connection.execute("update account set v = v - 1 where id = %s", (source,))
            with suppress(psycopg.errors.UniqueViolation, psycopg.errors.ForeignKeyViolation), connection.transaction():
                connection.execute("insert into entry values (%s, %s)", (choose.randrange(50), source))
            if choose.random() < 0.2:
                connection.execute("select * from account order by id for update")
            if choose.random() < 0.1:
                connection.execute("delete from entry")
            connection.execute("update account set v = v + 1 where id = %s", (target,))


@pytest.mark.parametrize("slice_ms", ["12", "0"] if SOAK else ["12"])
def test_nobody_waits_for_a_session_that_has_ended(slice_ms: str) -> None:
    with Server(slice_ms_max=slice_ms) as server, server.connect() as observer:
        observer.execute("create table account (id int primary key, v int)")
        observer.execute("create table entry (id int primary key, account int references account)")
        observer.execute(f"insert into account select i, 100 from generate_series(0, {ACCOUNTS - 1}) i")
        end = time.monotonic() + STRESS_SECONDS
        workers = [_Worker(server, seed, end) for seed in range(SESSIONS)]
        threads = [threading.Thread(target=worker.run) for worker in workers]
        for thread in threads:
            thread.start()
        choose = random.Random(SESSIONS)
        while time.monotonic() < end:
            stop = choose.choice(("pg_cancel_backend", "pg_cancel_backend", "pg_terminate_backend"))
            observer.execute(f"select {stop}(%s)", (choose.choice(workers).process,))
            time.sleep(choose.random() * 0.02)
        for thread in threads:
            thread.join(60)
            assert not thread.is_alive(), observer.execute("select * from pg_locks").fetchall()
        assert not [each for worker in workers for each in worker.unexpected]
        # Who has left is still being let go of; whoever waited for a claim that nobody has would wait for ever.
        observer.execute("set lock_timeout = '30s'")
        observer.execute("select * from account for update")
        assert observer.execute("select sum(v), count(*) from account").fetchone() == (100 * ACCOUNTS, ACCOUNTS)
        observer.execute("alter table entry add column w int")
        assert observer.execute("select * from pg_locks where pid <> pg_backend_pid()").fetchall() == []
