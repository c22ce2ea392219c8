"""Tests of transactions that write more than a node keeps in memory.

Goal: spilling writes to disk changes nothing but latency.

Method: run a 5 MB transaction on a real node with a 1 MB memory limit, and on PostgreSQL. The transaction reads,
changes and rolls back its own writes in every way. Both servers must return the same result for each statement.
"""

from __future__ import annotations

import time

import psycopg
import pytest

from tests.oracle import Oracle
from tests.server import Server

STATEMENTS = """
create table t (id int primary key, v int, body text)
create index on t (v)
insert into t select i, i % 7, 'before' from generate_series(1, 20) i
begin
delete from t where id <= 10
insert into t select i, i % 7, repeat(md5(i::text), 1000) from generate_series(21, 160) i
insert into t select i, i % 7, 'small' from generate_series(161, 3000) i
select count(*), sum(v), sum(length(body)) from t
savepoint a
update t set v = v + 1 where id % 3 = 0
delete from t where id % 5 = 0
insert into t values (5, 50, 'again'), (25, 50, 'again')
select count(*), sum(v), sum(length(body)) from t
select id, v from t where v = 3 order by id desc limit 5
savepoint b
insert into t values (26, 1, 'twice')
rollback to b
update t set id = id + 10000 where id > 2990
select id, v from t where id > 2980 order by id
with moved as (delete from t where id in (7, 27, 2000) returning id, v) insert into t select id + 20000, v, 'moved' \
from moved returning *
insert into t select 30000, length(repeat('x', 20000000)), 'by a forked worker'
update t set v = length(repeat('x', 20000000)) where id = 28
delete from t where id = 29 and length(repeat('x', 20000000)) > 1
select id, v, left(body, 10) from t where id > 20000 or id between 25 and 31 order by id
rollback to a
select count(*), sum(v), sum(length(body)) from t
select min(id), max(id) from t
update t set v = 8 where id between 100 and 200
create index on t (body) where id > 1000
select count(*) from t where body = 'small'
create function rewrite(k int, undo bool) returns int language plpgsql as $$ begin update t set v = v where id = k; \
assert not undo; return 9; exception when assert_failure then return 10; end $$
update t set v = rewrite(id, true) where id = 2500 returning v
savepoint c
update t set v = rewrite(id, false) where id = 2500 returning v
rollback to c
commit
select count(*), sum(v), sum(length(body)), md5(string_agg(id || body, '' order by id)) from t
select count(*) from t where v = 8
select count(*) from t where body = 'small' and id > 1000
"""


def test_a_spilled_transaction_returns_the_same_results_as_postgresql() -> None:
    with (
        Server(transaction_memory_bytes="1000000") as server,
        Oracle() as oracle,
        server.connect() as connection,
        psycopg.connect(oracle.dsn) as other,
    ):
        connection.autocommit = other.autocommit = True
        for statement in STATEMENTS.strip().splitlines():
            assert (statement, _answer(connection, statement)) == (statement, _answer(other, statement))
        deadline = time.monotonic() + 60
        while list((server.data / "transactions").iterdir()):  # A background thread removes the files.
            assert time.monotonic() < deadline
            time.sleep(0.05)


def test_copy_writes_the_index_entries_that_it_does_not_read() -> None:
    def load(numbers: range, last: str = "") -> None:
        with connection.cursor().copy("copy t from stdin") as sink:
            sink.write("".join([f"{n}\t{n % 7}\t{{{n % 5}}}\n" for n in numbers]) + last)

    with Server(transaction_memory_bytes="100000") as server, server.connect() as connection:
        connection.autocommit = True
        connection.execute("create table t (id int primary key, up int references t initially deferred, tags int[])")
        connection.execute("create index on t (up); create index on t using gin (tags)")
        connection.execute("set enable_seqscan = off; set boreal.analytics = off")
        with pytest.raises(psycopg.errors.UniqueViolation):
            load(range(3500), "3000\t1\t{}\n")
        with pytest.raises(psycopg.errors.ForeignKeyViolation):  # The check finds this row through the index.
            load(range(3500), "3500\t-1\t{}\n")
        load(range(3500))
        load(range(3500, 3535))
        for condition, step in (("up = 3", 7), ("tags @> '{3}'", 5)):
            query = f"select id from t where {condition}"
            assert "_idx" in str(_answer(connection, f"explain {query}"))
            assert sorted(connection.execute(query.encode())) == [(n,) for n in range(3, 3535, step)]


def _answer(connection: psycopg.Connection[tuple[object, ...]], statement: str) -> object:
    try:
        cursor = connection.execute(statement.encode())
    except psycopg.Error as error:
        return error.sqlstate
    return cursor.fetchall() if cursor.description else cursor.statusmessage
