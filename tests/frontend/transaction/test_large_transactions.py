"""Tests of transactions that write more than a node keeps in memory.

Goal: spilling writes to disk changes nothing but latency.

Method: run a 5 MB transaction on a real node with a 1 MB memory limit, and on PostgreSQL. The transaction reads,
changes and rolls back its own writes in every way. Both servers must return the same result for each statement.
"""

from __future__ import annotations

import time

import psycopg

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


def _answer(connection: psycopg.Connection[tuple[object, ...]], statement: str) -> object:
    try:
        cursor = connection.execute(statement.encode())
    except psycopg.Error as error:
        return error.sqlstate
    return cursor.fetchall() if cursor.description else cursor.statusmessage
