"""Two DDL statements that cannot both succeed in either order do not both commit when they run concurrently.

Otherwise they leave a catalog whose dump cannot be restored. Method: run every pair of `STATEMENTS` in both orders and
roll it back. Run the pairs that fail both times in two REPEATABLE READ transactions, which do not wait for each other.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations_with_replacement

import psycopg
import pytest

from tests.server import Server
from tests.tiers import FUZZ

Connection = psycopg.Connection[tuple[object, ...]]

SETUP = """
drop schema if exists s, other cascade; create schema s; create schema other;
create table t (a int primary key, b int); create table u (a int, b int); create table p (a int) partition by list (a);
create table leaf (a int); create unique index ua on u (a); create sequence q; create collation co from "C";
create type e as enum ('a', 'b'); create type c as (a int); create type c2 as (a int); create domain dc as c;
create domain dc2 as c2; create domain d as int; create function f(int) returns int immutable return 1;
create function tf() returns trigger language plpgsql as 'begin return new; end'; create table other.x ();
create view w1 as select 1 a; create view w2 as select 1 a; create view x1 as select null::w1 a;
create view x2 as select null::w2 a; create view y1 as table w1; create view y2 as table w2;
create text search configuration ts (copy = simple); create type lone as (a int); create view lone_view as select 1 a
"""

STATEMENTS = """
create table x (a int)
create type x as enum ()
create type x as (a int)
create sequence x
create type x as range (subtype = int)
create function x(int, int) returns int return 1
create extension pgcrypto
create function gen_salt(text) returns int return 1
create or replace view w1 as select 1 a, null::x2 b
create or replace view w2 as select 1 a, null::x1 b
create view x as select 1
create materialized view x as select 1
create domain x as int
create index x on t (b)
create table x_multirange ()
create function x_multirange() returns int return 1
create type n0 as range (subtype = int, multirange_type_name = gen_random_uuid)
create extension citext
create table citext ()
create table _x ()
alter table other.x set schema s
alter table u rename to x
alter type e rename to x
alter table t add constraint x unique (b)
create or replace view w1 as select a from y2
create or replace view w2 as select a from y1
alter type c add attribute z dc2
alter type c2 add attribute z dc
drop type e
drop domain d
drop type lone
drop function f
drop function tf
drop sequence q
drop collation co
drop text search configuration ts
drop view lone_view
drop table u
drop index ua
alter table u drop b
alter type lone drop attribute a
alter table p attach partition leaf for values in (1)
create table n1 partition of p for values in (1)
alter table leaf add z int
create table n2 (a e[], b d, c lone, d text collate co, e int default nextval('q') check (f(e) > 0))
create table n3 (a int references u (a))
create view n4 as select 'a'::e, b::d, (null::lone).a, '' collate co z, f(1), nextval('q'), to_tsvector('ts', '') from u
create function n5(e[], d, lone_view, u[]) returns lone language plpgsql as 'begin end'
create function n6(a int default f(1)) returns int return (select b from u, lone_view)
create trigger n7 before insert on t for each row when (f(new.a) > 0) execute function tf()
create policy n8 on t using (exists (select b::d, f(1) from u))
create index n9 on t (f(b), (b::text) collate co, length(to_tsvector('ts', b::text)))
create domain n10 as text collate co default nextval('q') check (f(1) > 0)
create type n11 as (a e, b d[], c text collate co)
create cast (e as int) with inout
create type n12 as range (subtype = e)
create type n13 as range (subtype = text, collation = co)
create aggregate n14(int) (sfunc = int4pl, stype = int, finalfunc = f)
create table n15 as select 'a'::e, 1::d, null::lone, '' collate co z
create table n16 (a text) partition by list (a collate co)
create table n17 (a int) partition by list (f(a))
create statistics n18 on f(a), b from t
create materialized view n19 as select f(b) from u
create constraint trigger n20 after insert on t from u for each row execute function tf()
alter table t alter b type text collate co
alter table t alter b type d
create domain n21 as e[]
""".strip().splitlines()


@pytest.fixture(scope="module")
def sessions() -> Iterator[tuple[Connection, Connection]]:
    options = "-c search_path=s"
    with Server() as node, node.connect(options=options) as first, node.connect(options=options) as second:
        yield first, second


def _succeeds(connection: Connection, sql: str) -> bool:
    try:
        connection.execute(sql.encode(), prepare=False)
    except psycopg.Error as error:
        assert error.sqlstate not in (None, "XX000"), sql
        connection.execute("rollback")
        return False
    return True


def _both_commit(sessions: tuple[Connection, Connection], pair: tuple[str, ...]) -> bool:
    for connection, sql in zip(sessions, pair, strict=True):
        connection.execute(f"begin isolation level repeatable read; {sql}".encode(), prepare=False)
    committed = [_succeeds(connection, "commit") for connection in sessions]
    sessions[0].execute(SETUP, prepare=False)
    return all(committed)


@pytest.mark.fuzz
@pytest.mark.long
def test_statements_that_exclude_each_other_conflict(sessions: tuple[Connection, Connection]) -> None:
    sessions[0].execute(SETUP, prepare=False)
    exclusive = [
        pair
        for pair in combinations_with_replacement(STATEMENTS if FUZZ else STATEMENTS[:10], 2)
        if not any(_succeeds(sessions[0], f"begin; {'; '.join(order)}; rollback") for order in (pair, pair[::-1]))
    ]
    assert len(exclusive) > 15
    orders = exclusive + [pair[::-1] for pair in exclusive if FUZZ and pair[0] != pair[1]]
    found = ["  |  ".join(pair) for pair in orders if _both_commit(sessions, pair)]
    assert not found, "\n".join(found)


def test_a_new_column_conflicts_with_changes_to_its_inner_types(sessions: tuple[Connection, Connection]) -> None:
    sessions[0].execute(SETUP, prepare=False)
    assert not _both_commit(sessions, ("create table x (a dc)", "alter type c add attribute z text"))
    assert _both_commit(sessions, ("create table x (a dc)", "create table y (a dc)"))
