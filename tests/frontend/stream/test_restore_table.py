"""RESTORE TABLE, its use by sys.undo_sql, and sys.schema_changes.

Goal: a table comes back as it was, or the statement changes nothing and names the reason.

Method: pg_dump's output is compared before the loss and after the restoration. Each refusal has a case of its own.
"""

from __future__ import annotations

import json
import re
import subprocess
import urllib.request
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest
from click.testing import CliRunner
from psycopg import errors

from deploy.server.admin.api import ErasureOrder, send_erasure_request
from deploy.tools.cli.history import show
from deploy.tools.cli.undo import undo as undo_command
from loadtest.postgresql import client
from tests.frontend.stream.test_undo import Connection, commit, undo, undo_sql
from tests.server import ScaleOut, Server

pytestmark = pytest.mark.long


@pytest.fixture(
    scope="module", params=["12", pytest.param("0", marks=pytest.mark.release)], ids=["in_the_node", "in_workers"]
)
def node(request: pytest.FixtureRequest) -> Iterator[Server]:
    with Server(slice_ms_max=request.param) as server:
        with server.connect() as connection:
            connection.execute("create role ann; create role bob")
        yield server


@pytest.fixture
def db(node: Server) -> Iterator[Connection]:
    with node.connect(prepare_threshold=None) as connection:
        connection.execute("drop schema public cascade; create schema public; grant all on schema public to public")
        yield connection


def rows(db: Connection, query: str) -> list[Any]:
    return db.execute(query.encode()).fetchall()


def dump(db: Connection) -> list[str]:
    text = subprocess.check_output([client("pg_dump"), db.info.dsn], text=True, timeout=200)
    return [line for line in text.splitlines() if not re.search(r"setval|\\(un)?restrict", line)]


RICH = """
create type mood as enum ('sad', 'glad');
create table parent (id int primary key); insert into parent values (1);
create table audit (id int);
create function note() returns trigger language plpgsql as 'begin insert into audit values (new.id); return new; end';
create table t (id serial primary key, n int generated always as identity, gone text default 'x', m mood default 'sad',
    parent int default 1 references parent, boss int references t, tags int[], span int4range, name text unique deferrable,
    twice int generated always as (id * 2) stored, exclude using gist (span with &&));
create index on t (lower(name)) where id > 1; create index on t using gin (tags);
create trigger note after insert on t for each row when (new.id > 0) execute function note();
insert into t (name, boss, tags, span) select 'N' || g, 300, array[g], int4range(g, g + 1) from generate_series(1, 300) g;
alter table t drop gone, add late int default 7 check (late > 0), enable row level security, owner to ann;
create policy own on t to bob using (id in (select id from parent)); grant select on parent to bob;
grant select (id), history on t to bob; grant usage on t_id_seq to bob; comment on table t is 'kept';
create table p (a int, b int references t) partition by list (a); create index on p (b);
create table p1 partition of p for values in (1); create table p2 partition of p default;
insert into p values (1, 1), (1, 1), (2, 2);
"""  # noqa: E501


@pytest.mark.parametrize("loss", ["drop table t, p", "truncate t restart identity cascade"])
def test_tables_come_back_as_they_were(db: Connection, loss: str) -> None:
    commit(db, RICH)
    before = dump(db)
    lost = commit(db, loss)
    restored = undo(db, lost)
    assert dump(db) == before
    with pytest.raises(psycopg.Error, match="already exists|has rows again"):
        undo(db, lost)
    changes = f"select operation, count(*) from sys.journal where txid = {restored} group by 1"
    assert rows(db, changes) == [("insert", 303)]
    db.execute("set enable_seqscan = off")
    for condition in "tags @> '{5}'", "name = 'N5'", "lower(name) = 'n5' and id > 1":
        assert rows(db, f"select id from t where {condition}") == [(5,)]
    assert rows(db, "insert into t default values returning id > 300, n > 300") == [(True, True)]
    assert rows(db, "select count(*) from audit") == [(301,)]
    for statement in "delete from parent", "delete from t where id = 2", "delete from t where id = 300":
        with pytest.raises(errors.ForeignKeyViolation):
            commit(db, statement)
    db.execute("set role bob")
    assert rows(db, "select id from t") == [(1,)]


REFUSALS = """
drop table t | drop function f | function "f" was dropped
drop table t | drop domain d | type "d" was dropped
drop table t | drop extension pg_trgm | extension "pg_trgm" was dropped
drop table t | alter domain d add check (value > 5) | type "d" has changed
drop table t | alter type c add attribute y int | type "c" has changed
drop table t | drop table parent | table "parent" was dropped
drop table t | alter table parent drop constraint parent_pkey | index "parent_pkey" was dropped
drop table t | alter table parent alter id type text | columns of table "parent" have changed
drop table t | delete from parent | violates foreign key
drop table t | create type t as enum () | type "t" already exists
drop table t | set role bob | must be owner of table t
drop table t | revoke references on parent from ann; set role ann | permission denied for table parent
drop table t | revoke create on schema public from public; set role ann | permission denied for schema
drop table p | revoke usage on schema public from public; set role ann | permission denied for schema
drop table t | revoke usage on type d from public; set role ann | permission denied for type d
drop table t | revoke execute on function g from public; set role ann | permission denied for function g
drop table t | set default_transaction_read_only = on | read-only
truncate t | alter table t owner to bob; grant all on t to ann; set role ann | must be owner of table t
truncate t | insert into t values (1) | duplicate key
truncate t | alter table t add unique (s) deferrable; insert into t (id, s) values (2, 's') | is duplicated
truncate t | delete from parent | violates foreign key
truncate t | alter table t add check (id > 1) not valid | violates check
truncate t | alter table t alter s type int using 1 | columns were added or changed
truncate t | alter domain d add check (value > 5) | type "d" has changed
truncate t | drop table t | dropped later
truncate rest | create table one partition of p for values in (1) | partition constraint
"""


@pytest.mark.parametrize("case", REFUSALS.strip().splitlines())
def test_what_no_longer_fits_is_refused(db: Connection, case: str) -> None:
    loss, later, message = case.split(" | ")
    db.execute("""
        create domain d int; create type c as (x int); create function f() returns int return 1;
        create function g() returns trigger language plpgsql as 'begin return new; end';
        create table parent (id int primary key); insert into parent values (1); grant references on parent to ann;
        create table t (id int primary key default f(), parent int references parent, d d, c c, s text, u text);
        create extension pg_trgm; create index on t using gin (u gin_trgm_ops);
        create trigger g after insert on t execute function g();
        insert into t values (1, 1, 1, row(1), 's'); alter table t owner to ann;
        create table p (a int) partition by list (a); create table rest partition of p default;
        insert into p values (1); alter table p owner to ann; alter table rest owner to ann
    """)
    statements = undo_sql(db, commit(db, loss))
    commit(db, later)
    with pytest.raises(psycopg.Error, match=message):
        commit(db, *statements)


NEXT_ID = "insert into t default values returning id > 1"
GRANTS = """create role gone; grant select on t to gone with grant option; grant insert on t to bob; set role gone;
    grant select on t to ann with grant option; set role ann; grant select (id) on t to bob; reset role"""
SURVIVALS = {
    "unvalidated check": ("alter table t add check (id > 1) not valid", "", "select id = 1 from t"),
    "unvalidated foreign key": (
        "create table p (id int primary key); alter table t add foreign key (id) references p not valid",
        "",
        "select id = 1 from t",
    ),
    "setval": ("", "select setval(to_regclass('t_id_seq'), 1, false)", NEXT_ID),
    "new sequence": (
        "",
        "drop sequence if exists t_id_seq cascade; alter table if exists t alter id add generated always as identity",
        NEXT_ID,
    ),
    "own OID": ("alter table t add r regclass[] default '{t}'", "", "select r[1] = tableoid from t"),
    "dropped grantor": (
        GRANTS,
        "drop owned by gone; drop role gone",
        "select has_table_privilege('bob', 't', 'insert') and not has_table_privilege('ann', 't', 'select')",
    ),
    "dropped role of policies": (
        "create role went; create policy one on t to went using (true); create policy two on t to went, pg_monitor",
        "drop owned by went; drop role went",
        "select roles = '{pg_monitor}' from pg_policies",
    ),
    "code runs as the owner": (
        "create function f() returns bool immutable return true; alter table t add check (f()), owner to ann",
        "create or replace function f() returns bool immutable return current_user = 'ann'",
        "select id = 1 from t",
    ),
    "vector index": (
        "create extension vector; alter table t add v vector(1) default '[1]';"
        "create index on t using hnsw (v vector_l2_ops)",
        "set enable_seqscan = off",
        "select id = 1 from t order by v <-> '[2]' limit 1",
    ),
}


@pytest.mark.parametrize("loss", ["drop table t", "truncate t"])
@pytest.mark.parametrize("case", SURVIVALS)
def test_what_still_fits_is_restored_also_after_a_rollback(db: Connection, case: str, loss: str) -> None:
    earlier, later, check = SURVIVALS[case]
    commit(db, "create table t (id serial primary key); insert into t default values", earlier)
    statements = undo_sql(db, commit(db, loss))
    commit(db, later)
    commit(db, "savepoint s", *statements, "rollback to s", *statements)
    assert rows(db, check) == [(True,)]


@pytest.mark.parametrize(
    "other", ["drop index i", "drop sequence s", "alter sequence s increment 5", "grant usage on s to bob"]
)
def test_undo_of_truncate_does_not_pass_over_the_parts_of_the_table(db: Connection, other: str) -> None:
    commit(db, "create table t (a int); create unique index i on t (a); create sequence s owned by t.a")
    with pytest.raises(errors.FeatureNotSupported, match='index "i"|sequence "s"'):
        undo_sql(db, commit(db, "truncate t", other))


def test_a_table_that_has_another_name_now_is_named(db: Connection) -> None:
    commit(db, "create table t as select 1 a")
    lost, notices = commit(db, "truncate t"), []
    commit(db, "alter table t rename to u; create table t (a int)")
    db.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    undo(db, lost)
    assert notices == ['table "public.t" is now named "public.u"']
    assert (rows(db, "table t"), rows(db, "table u")) == ([], [(1,)])


@pytest.mark.parametrize("loss", ["drop table t", "truncate t"])
@pytest.mark.parametrize("count", [3, pytest.param(100_000, marks=pytest.mark.release)])
def test_consumers_of_a_published_table_receive_inserts(node: Server, db: Connection, loss: str, count: int) -> None:
    commit(db, f"create table t as select generate_series(1, {count}) id; create index on t (id)")
    commit(db, "create publication everything for all tables")
    lost = commit(db, loss)
    [(lsn,)] = rows(db, "select pg_current_wal_lsn()")
    undo(db, lost)
    commit(db, "insert into t values (0)")
    with urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/v1/stream?from={lsn}") as stream:
        changes = ((each["op"], each["after"]["id"]) for line in stream for each in json.loads(line).get("changes", ()))
        assert list(iter(changes.__next__, ("insert", 0))) == [("insert", number + 1) for number in range(count)]
    commit(db, "drop publication everything")


def test_name_in_use_again(db: Connection) -> None:
    create = "create table t (id serial primary key); insert into t default values"
    commit(db, "create role gone; set role ann", create, "grant select on t to gone")
    lost = commit(db, "drop table t")
    commit(db, create, "reset role; drop role gone; set role ann")
    with pytest.raises(errors.DuplicateTable, match="RENAME"):
        undo(db, lost)
    commit(db, "alter table t rename to newer")
    undo(db, lost)
    commit(db, "drop table newer", "insert into t default values on conflict on constraint t_pkey_restored do nothing")
    assert rows(db, "select count(*) from t") == [(2,)]


def test_undo_names_what_it_would_leave_out(db: Connection) -> None:
    commit(db, "create table t as select 1 a; create view v as table t; create table child () inherits (t)")
    for loss, detail in ("drop table child", 'alter table "t"'), ("drop table t cascade", 'drop view "v"'):
        with pytest.raises(errors.FeatureNotSupported, match=detail) as refusal:
            undo(db, commit(db, loss))
        statement = str(refusal.value.diag.message_hint).partition(": ")[2]
        if "child" in loss:
            with pytest.raises(errors.FeatureNotSupported, match='without its parent "t"'):
                commit(db, statement)
    commit(db, statement)
    assert rows(db, "table t") == [(1,)]
    with pytest.raises(errors.FeatureNotSupported, match='write to table "t"'):
        undo(db, commit(db, "truncate t; insert into t values (2)"))
    with pytest.raises(errors.FeatureNotSupported, match="DDL other than"):
        undo(db, commit(db, "update t set a = 3; alter table t alter a type text"))
    [(rewritten,)] = rows(db, "select max(position) from sys.schema_changes")
    for position in 0, 1, rewritten, 10**30:
        with pytest.raises(psycopg.Error, match="is not in the journal|no table"):
            commit(db, f"restore table t before position {position}")


def test_concurrent_restorations_insert_the_rows_once(node: Server, db: Connection) -> None:
    commit(db, "create table t as select 1 a")
    statements = undo_sql(db, commit(db, "truncate t"))
    with node.connect() as other:
        other.execute("begin isolation level repeatable read; select count(*) from pg_class")
        commit(db, *statements)
        with pytest.raises(errors.SerializationFailure):
            other.execute(f"{statements[0]} commit".encode())
    assert rows(db, "table t") == [(1,)]


@pytest.mark.release
@pytest.mark.needs_full_node("it starts its own gateways")
def test_against_a_second_gateway() -> None:
    setup = """drop schema public cascade; create schema public; create domain d int;
        create table p (id int primary key); insert into p values (1);
        create table t (id serial primary key, p d default 1 references p); insert into t default values"""
    with ScaleOut(gateways=2) as cluster, cluster.gateways[0].connect() as one, cluster.gateways[1].connect() as other:
        for loss in "drop table t", "truncate t":
            for rival in None, "delete from p", "alter domain d add check (value > 5)":
                commit(one, setup)
                [restore] = undo_sql(one, commit(one, loss))
                one.execute(f"begin isolation level repeatable read; {restore}".encode())
                commit(other, rival or restore)
                with pytest.raises(errors.SerializationFailure):
                    one.execute("commit")
        commit(one, setup)
        lost, insert = commit(one, "truncate t"), "insert into t select from generate_series(1, 50)"
        commit(other, insert)
        undo(one, lost)
        for each in one, other:
            commit(each, insert)
        assert rows(other, "select count(distinct id) from t") == [(151,)]


def test_ddl_is_in_the_history(db: Connection) -> None:
    first = commit(
        db, "set role ann; create table t (id int primary key); insert into t select generate_series(1, 2000)"
    )
    commit(db, "grant select on t to bob")
    lost = commit(db, "drop table t")
    query = f"select concat_ws(' ', operation, kind, name) from sys.schema_changes where txid >= {first}"
    expected = ["create table t", "create index t_pkey", "alter table t", "drop table t", "drop index t_pkey"]
    assert [each for (each,) in rows(db, query)] == expected
    db.execute("set role bob")
    assert rows(db, query) == []
    url = f"postgresql://postgres@127.0.0.1:{db.info.port}/postgres"
    assert re.search(rf"{lost} .* drop table .* t ", CliRunner().invoke(show, [url]).output)
    assert CliRunner().invoke(undo_command, [str(lost), url, "--yes"]).exit_code == 0
    assert rows(db, "select count(*) from t") == [(2000,)]


@pytest.mark.needs_full_node("only a member takes the request")
def test_requested_erasure_prevents_restoration(node: Server, db: Connection) -> None:
    commit(db, "create table t as select 1 a")
    statements = undo_sql(db, commit(db, "drop table t"))
    [(before_us,)] = rows(db, "select (extract(epoch from clock_timestamp()) * 1e6)::int8")
    commit(db, "create table later ()")
    db.execute(f"begin; {statements[0]}".encode())
    send_erasure_request(node.data, ErasureOrder(before_us))
    with pytest.raises(errors.SerializationFailure):
        db.execute("commit")
    with pytest.raises(psycopg.Error, match="snapshot too old"):
        commit(db, *statements)
