"""Tests of statements that wait for another session's locks, and of cleanup when sessions end at arbitrary times.

Goal: a statement that had to wait gets PostgreSQL's response, complete and exactly once, whichever protocol messages
carried it. No session waits for a session that has ended.

Method: one session holds a lock while the messages are sent, and releases it when the other session waits. The
transcripts of both servers must be equal. A stress test then cancels, terminates and disconnects, at random, many
sessions that never retry. Afterward no lock may remain, and the committed data must be correct.
"""

from __future__ import annotations

import itertools
import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import psycopg
import pytest

from tests.frontend.session.test_protocol import (
    COPY_DONE,
    FIXTURE,
    FLUSH,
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
from tests.frontend.wire.serving import RawClient, closing_raw, error_fields, kinds
from tests.oracle import Oracle
from tests.server import Server
from tests.tiers import FUZZ, seeds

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
"""For each case: the lock holder's SQL, the number of ReadyForQuery messages to expect, and the messages to send."""

_WAITS = "update t set c = 1"
_SESSION_CHANGES = {
    "a setting": "set_config('my.tenant', current_setting('my.tenant') || '+', false)",
    "the role": "current_user || set_config('role', 'pg_write_all_data', true)",
    "currval": "currval('s') + lastval() + 0 * nextval('s')",
    "a lock that is given back": "pg_advisory_unlock(1)",
    "a lock that is had twice": "pg_advisory_unlock(2)",
    "a lock that is new": "pg_try_advisory_lock(3)",
    "a lock that is taken and given back": "pg_try_advisory_lock(1) and pg_advisory_unlock(1)",
    "all locks": "pg_advisory_unlock(2) || pg_advisory_unlock_all()::text",
}
_SESSION_BEFORE = query(
    "set my.tenant = 'a'; prepare before as select 1; create sequence s; "
    "select nextval('s'), pg_advisory_lock(1), pg_advisory_lock(2), pg_advisory_lock(2)"
)
_SESSION_AFTER = query(
    "select * from e order by a; select current_setting('my.tenant'); select name from pg_prepared_statements order "
    "by 1; "
    "set client_min_messages = error; select k, pg_advisory_unlock(k), pg_advisory_unlock(k) from generate_series(1, "
    "3) k"
)
for _name, _change in _SESSION_CHANGES.items():
    _text = f"with x as materialized (select {_change} as v) update t set b = v::text from x where a = 2 returning b"
    CASES[f"changes {_name}"] = ("update t set c = 0 where a = 2", 3, (_SESSION_BEFORE, query(_text), _SESSION_AFTER))
    CASES[f"changes {_name}, in a transaction"] = (
        "update t set c = 0 where a = 2",
        5,
        (_SESSION_BEFORE, _BEGIN, run(_text), SYNC, query("commit"), _SESSION_AFTER),
    )
_APPENDS = "set_config('my.tenant', current_setting('my.tenant') || '+', false)"
CASES |= {
    "a bounded statement changes a setting": (
        "update t set c = 0 where a = 2",
        3,
        (
            _SESSION_BEFORE,
            run(f"insert into t values (2, {_APPENDS}) on conflict (a) do update set b = excluded.b returning b"),
            SYNC,
            _SESSION_AFTER,
        ),
    ),
    "a block sees what the holder of its advisory lock has committed": (
        "select pg_advisory_xact_lock(9); insert into e values (1, 'first'); create table made (a int)",
        2,
        (
            query(
                "do $$ begin perform pg_advisory_xact_lock(9); insert into e select max(a) + 1, 'second' from e; "
                "perform from made; alter table e alter a type bigint; end $$"
            ),
            query("select * from e order by a"),
        ),
    ),
    "a migration that another has begun": (
        "alter table t drop constraint if exists k",
        1,
        (
            query(
                "do $$ begin alter table t drop constraint if exists k; alter table t add constraint k check (a > 0); "
                "end $$"
            ),
        ),
    ),
    "a block does nothing twice": (
        "update t set c = 0 where a = 2",
        3,
        (
            _SESSION_BEFORE,
            query(
                "do $$ begin raise notice '%', setval('s', nextval('s') + 100); insert into e select count(*), 'once' "
                "from e; "
                f"lock e; {_WAITS}; end $$"
            ),
            query("select *, nextval('s') from e"),
        ),
    ),
    "a definition that reads the table, behind a write": (
        "update t set c = 0 where a = 2",
        4,
        (_BEGIN, query("insert into e values (1)"), query("alter table t alter c type float8"), query("commit")),
    ),
}
_CREATES = "select pg_advisory_xact_lock(9); create table made (a int)"
_WAITS_FOR_CREATOR = query("begin; select pg_advisory_xact_lock(9)")
for _name, _text in {"PREPARE": "prepare p as select * from made", "LOCK": "lock made"}.items():
    CASES[f"{_name} sees a new table"] = (_CREATES, 2, (_WAITS_FOR_CREATOR, query(f"{_text}; commit")))
    CASES[f"{_name} in DO sees a new table"] = (
        _CREATES,
        1,
        (query(f"do $$ begin perform pg_advisory_xact_lock(9); {_text}; end $$"),),
    )
CASES["Parse sees a new table"] = (_CREATES, 3, (_WAITS_FOR_CREATOR, run("table made"), SYNC, query("commit")))


_BY_KEY = "update t set c = 10 / c where a = {} returning a, c"
_HOLDERS = {
    "updates the row": "update t set c = 2 where a = 2",
    "makes it fail": "update t set c = 0 where a = 2",
    "deletes the row": "delete from t where a = 2",
    "changes the table too": "update t set c = 2 where a = 2; alter table e add d int",
}
_PREPARED = parse(_BY_KEY.format("$1"), "p") + SYNC + query(_BY_KEY.format(9))  # Both plans are now cached.
_BOUND = bind("2", name="p") + describe() + execute()
_FORMS = {
    "a simple query": query(_BY_KEY.format(2)),
    "a whole batch": _BOUND + SYNC,
    "a pipeline": _BOUND + run("select 1") + SYNC,
}
_FIRST = query("begin; insert into e values (1)")
for (_name, _held), (_form, _sent) in itertools.product(_HOLDERS.items(), _FORMS.items()):
    CASES[f"inline in {_form}, and the holder {_name}"] = (_held, 3, (_PREPARED, _sent))
    if "alter" not in _held:
        CASES[f"inline in {_form} after a write, and the holder {_name}"] = (_held, 4, (_PREPARED, _FIRST, _sent))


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


@pytest.fixture
def sessions(boreal: Server) -> Iterator[tuple[RawClient, Connection]]:
    """Yield a raw client and a second session, both with the tables of `FIXTURE`."""
    with boreal.connect() as other, closing_raw(RawClient.to(("127.0.0.1", boreal.port))) as client:
        other.execute(f"{FIXTURE} set search_path = {SCHEMA}")
        client.start(search_path=SCHEMA)
        yield client, other


def _rows(received: list[tuple[bytes, bytes]]) -> list[bytes]:
    assert "E" not in kinds(received), received
    return [body for kind, body in received if kind == b"D"]


def test_cached_simple_query_returns_a_column_added_while_it_waited(sessions: tuple[RawClient, Connection]) -> None:
    client, other = sessions
    update = "update t set c = 1 where a = 2 returning *"
    client.query(update)
    with other.transaction():
        other.execute("alter table t add d int default 7")
        client.send(query(update))
        while other.execute("select count(*) from pg_locks where not granted").fetchone() == (0,):
            time.sleep(0.001)
    assert _rows(client.read_until_ready()) == _rows(client.query("select a, b, c, d from t where a = 2"))


def test_an_inline_statement_waits_for_two_locks_and_keeps_its_start_time(
    boreal: Server, sessions: tuple[RawClient, Connection]
) -> None:
    client, other = sessions
    insert = "insert into t values (8, statement_timestamp()::text), (9, '') returning b"
    with boreal.connect() as second:
        for holder, key in (other, 8), (second, 9):
            holder.execute(f"begin; insert into {SCHEMA}.t values ({key}, '')")
        client.send(run(insert), SYNC)
        times = []
        for holder in other, second:
            blocked = "select from pg_locks where not granted and pg_backend_pid() = any (pg_blocking_pids(pid))"
            while not holder.execute(blocked).rowcount:
                time.sleep(0.001)
            times += holder.execute("select clock_timestamp()").fetchall()
            holder.execute("rollback")
    assert len(_rows(client.read_until_ready())) == 2
    assert other.execute("select b::timestamptz < %s from t where a = 8", times[0]).fetchall() == [(True,)]


@pytest.mark.parametrize("first", ["select", "begin"])
@pytest.mark.parametrize(("where", "row_count_max"), [("a = 1", 0), ("b = 'one'", 0), ("a = 1", 5)])
def test_write_maintains_an_index_created_between_bind_and_execute(
    sessions: tuple[RawClient, Connection], first: str, where: str, row_count_max: int
) -> None:
    """PostgreSQL is no oracle here, because its Bind takes a lock that CREATE INDEX waits for."""
    client, other = sessions
    client.query(first)
    client.send(parse(f"update t set c = 77 where {where}"), bind(), FLUSH)
    assert [client.read(), client.read()] == [(b"1", b""), (b"2", b"")]
    other.execute("create index on t (c)")
    client.send(execute(row_count_max), SYNC, query("commit"))
    assert "E" not in kinds(client.read_until_ready(2))
    other.execute("set enable_seqscan = off")
    assert other.execute("select a from t where c = 77").fetchall() == [(1,)]


@pytest.mark.parametrize("row_count_max", [0, 5])
def test_query_reads_a_table_rewritten_between_bind_and_execute(
    sessions: tuple[RawClient, Connection], row_count_max: int
) -> None:
    client, other = sessions
    client.send(parse("select b from t"), bind(), FLUSH)
    assert [client.read(), client.read()] == [(b"1", b""), (b"2", b"")]
    other.execute("truncate t; insert into t values (6, 'six')")
    client.send(execute(row_count_max), SYNC)
    assert _rows(client.read_until_ready()) == _rows(client.query("select 'six'"))


def test_do_cannot_commit_through_a_prepared_statement(sessions: tuple[RawClient, Connection]) -> None:
    client, other = sessions
    client.send(parse("commit", "p"), SYNC)
    client.read_until_ready()
    received = client.query("do $$ begin insert into e values (1); execute 'execute p'; raise 'fails'; end $$")
    assert other.execute("select count(*) from e").fetchone() == (0,)
    assert error_fields(received[0][1])["C"] == "0A000"


_RANDOM_BEFORE = query(
    "create table log (at text, said text); create table many (i int, j int); "
    "insert into many select g, g from generate_series(1, 700) g; create table below (a int references e deferrable); "
    f"grant usage on schema {SCHEMA} to public; grant all on t, e, log, many, below, s to public"
)
_RANDOM_STEPS = (
    "set my.tenant = 'b{n}'",
    "set local my.tenant = 'c{n}'",
    "reset my.tenant",
    "set local role pg_monitor",
    "reset role",
    "insert into log values ('{at}', current_setting('my.tenant') || current_user)",
    "insert into log values ('{at}', pg_advisory_unlock({n}))",
    "perform pg_advisory_lock({n})",
    "perform pg_advisory_xact_lock({n})",
    "perform pg_advisory_unlock_all()",
    "execute 'prepare p{n} as select 1'",
    "execute 'deallocate before'",
    "set constraints all deferred",
    "set constraints all immediate",
    "insert into below values ({n}); insert into e values ({n}) on conflict do nothing",
    "create index on many (j)",
    "create unique index on many (i)",
    "alter table many add primary key (j)",
    "cluster many using many_pkey",
    "alter table many alter j type bigint",
    "insert into many values ({n}, -{n})",
    "update many set j = j + 1000 where i = {n}",
    "delete from many where j = {n}",
    "insert into log select '{at}', count(*) from many where i = {n} or j = {n}",
    "lock log",
    "lock e in row exclusive mode",
    "insert into log values ('{at}', nextval('s'))",
    "raise 'undone'",
)
_RANDOM_AFTER = query(
    "select * from log order by at, said; select count(*), sum(i), sum(j) from many; table below order by a"
)


@pytest.mark.fuzz
@pytest.mark.parametrize("seed", seeds(range(15)))
def test_random_blocks_that_wait(boreal: Server, oracle: Oracle, seed: int) -> None:
    """Each statement of a DO block sees the session state and the tables as the preceding statements left them."""
    choose = random.Random(seed)
    groups = []
    for at in range(6):
        steps = [step.format(at=at, n=choose.randint(1, 3)) for step in choose.choices(_RANDOM_STEPS, k=3)]
        groups.append(
            f"begin {'; '.join(steps)}; exception when others then insert into log values ('{at}', 'failed'); end;"
        )
    groups.insert(choose.randint(1, len(groups)), f"{_WAITS};")
    text = f"do $$ begin set client_min_messages = error; {' '.join(groups)} reset role; end $$"
    block = choose.choice([query(text), run(text) + SYNC, query(f"begin; {text}; commit")])
    case = "update t set c = 0 where a = 2", 5, (_SESSION_BEFORE, _RANDOM_BEFORE, block, _RANDOM_AFTER, _SESSION_AFTER)
    expected = _answers(oracle.dsn, f"{oracle.directory}/.s.PGSQL.5432", *case)
    assert _answers(boreal.dsn, ("127.0.0.1", boreal.port), *case) == expected, text


def test_a_handler_catches_a_lock_timeout(boreal: Server, oracle: Oracle) -> None:
    """Migrations that must not wait long use this pattern."""
    body = (
        "do $$ begin insert into e values (1, 'tried'); {}; exception when lock_not_available then insert into e "
        "values (2, 'caught'); end $$"
    )
    for dsn in (oracle.dsn, boreal.dsn):
        with psycopg.connect(dsn, autocommit=True) as waiter, psycopg.connect(dsn) as holder:
            waiter.execute(f"{FIXTURE}; set search_path = {SCHEMA}; set lock_timeout = 20", prepare=False)
            holder.execute(f"update {SCHEMA}.t set c = 0 where a = 2")
            for statement in ("update t set c = 1", "alter table t add column d int", "lock t in share mode"):
                waiter.execute(body.format(statement).encode())
                assert waiter.execute("delete from e returning *").fetchall() == [(2, "caught")], statement
            holder.rollback()
            waiter.execute(f"reset lock_timeout; drop schema {SCHEMA} cascade")


def test_locks_held_by_a_waiting_statement(boreal: Server, oracle: Oracle) -> None:
    """The statement keeps its advisory lock, and row locks rolled back by an exception handler are released."""
    statements = {
        "with x as materialized (select pg_advisory_xact_lock(9)) update t set c = 1 from x": (
            "select pg_try_advisory_xact_lock(9)"
        ),
        f"do $$ begin {_WAITS}; raise 'undone'; exception when others then null; end $$": "select 1",
    }
    for dsn, (statement, probe) in itertools.product((oracle.dsn, boreal.dsn), statements.items()):
        connect = partial(psycopg.connect, dsn, autocommit=True, options=f"-c search_path={SCHEMA}")
        with connect() as waiter, connect() as holder, ThreadPoolExecutor() as pool:
            holder.execute(FIXTURE, prepare=False)
            holder.execute("begin; update t set c = 0 where a = 2")
            waited = pool.submit(waiter.execute, f"begin; {statement}".encode())
            while holder.execute("select pg_blocking_pids(%s)", (waiter.info.backend_pid,)).fetchone() == ([],):
                time.sleep(0.001)
            found = holder.execute(probe.encode()).fetchone()
            holder.execute("commit")
            waited.result()
            if statement.startswith("do"):
                holder.execute("select from t for update nowait")
            else:
                assert found == (False,)
            waiter.execute(f"rollback; drop schema {SCHEMA} cascade")


@pytest.mark.parametrize("undone", ["create index on t (c)", "alter table t alter c type float8"])
def test_rolled_back_ddl_causes_no_blocking_or_conflict(boreal: Server, undone: str) -> None:
    with boreal.connect() as first, boreal.connect() as second:
        first.execute(f"{FIXTURE}; set search_path = {SCHEMA}", prepare=False)
        first.execute(f"begin; savepoint s; {undone}; rollback to s; insert into e values (1)".encode())
        second.execute(f"update {SCHEMA}.t set c = 0")
        first.execute("commit")
        assert first.execute("select count(*) from e").fetchone() == (1,)
        first.execute(f"drop schema {SCHEMA} cascade")


def test_a_canceled_wait_leaves_no_table_lock(boreal: Server) -> None:
    with boreal.connect() as holder, boreal.connect() as waiter:
        holder.execute(FIXTURE, prepare=False)
        holder.execute(f"begin; lock {SCHEMA}.t in share update exclusive mode")
        with pytest.raises(psycopg.errors.QueryCanceled):
            waiter.execute(f"set statement_timeout = 100; begin; lock {SCHEMA}.t")
        holder.execute("commit")
        holder.execute(f"begin; lock {SCHEMA}.t nowait; drop schema {SCHEMA} cascade; commit")


# ── Sessions that end at arbitrary times ─────────────────────────────────────────────────────────────────────────────

SESSIONS = 6
STRESS_SECONDS = 120.0 if FUZZ else 2.0
ACCOUNTS = 4
EXPECTED = {"40P01", "55P03", "57014", "57P01", "23503", "23505", "25P02"}
"""The SQLSTATEs that PostgreSQL may return to such sessions."""


class _Worker:
    """A client that transfers money between accounts, using every kind of statement that takes row locks."""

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
                        connection.rollback()  # Raises if the session has been terminated.
                    if self._random.random() < 0.05:
                        break
            except psycopg.Error:
                pass
            with suppress(psycopg.Error):
                if self._random.random() < 0.5:  # Disconnect while a statement is running.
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


@pytest.mark.fuzz
@pytest.mark.parametrize("slice_ms", ["12", pytest.param("0", marks=pytest.mark.release)])
def test_no_session_waits_for_a_session_that_has_ended(slice_ms: str) -> None:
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
        # Disconnected sessions may still be releasing their locks. A leaked row lock would block forever.
        observer.execute("set lock_timeout = '30s'")
        observer.execute("select * from account for update")
        assert observer.execute("select sum(v), count(*) from account").fetchone() == (100 * ACCOUNTS, ACCOUNTS)
        observer.execute("alter table entry add column w int")
        assert observer.execute("select * from pg_locks where pid <> pg_backend_pid()").fetchall() == []
