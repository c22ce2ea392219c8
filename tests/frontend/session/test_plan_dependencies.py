"""Each kind of DDL against each way of caching a statement: no plan is stale, and unrelated DDL discards none.

Method: a role without special privileges runs all statements in all forms after each DDL statement. The results must
equal those of a session with a time zone of its own, which shares no plan or compiled routine with any earlier one.
Each related DDL statement must change a result. The node runs in this process, so the tests can see what it compiles.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from itertools import count
from typing import Any

import psycopg
import pytest

from deploy.server.node.sql_part import SqlPart
from frontend.sql.compiler.codegen import Module
from tests.metamorphic import test_switches

pytestmark = pytest.mark.long
Connection = psycopg.Connection[Any]

SCHEMA = """
create role clerk; create role team; create role staff; create role maker; grant team to clerk; grant staff to team;
create schema front; create schema side; grant usage on schema front to public; grant usage on schema side to staff;
create type mood as enum ('sad', 'glad'); create type pair as (a int, b int);
create domain base as int; create domain amount as base; create collation own (locale = 'C');
create table item (id int primary key, feeling mood, price int default 1);
insert into item values (1, 'sad', 10), (2, 'glad', 20);
grant all on item to staff; grant select on item to maker;
create view shown as select id from item; alter view shown owner to maker; grant select on shown to public;
create function twice(n bigint) returns bigint language sql immutable return n * 2;
create function side.one() returns int language plpgsql as 'begin return 1; end';
create function typed() returns text language plpgsql as 'declare p item.price%type := 1.5; begin return p; end';
create function steps() returns bigint language sql as 'select 1; select twice(4)';
create function counted() returns bigint language plpgsql security definer as 'begin return count(*) from item; end';
alter function counted owner to maker;
create function bump() returns trigger language plpgsql as 'begin new.price := 7; return new; end';
create function plus(int, int) returns int language sql return $1 + $2;
create aggregate total(int) (sfunc = plus, stype = int, initcond = 0);
create function dynamic(q text) returns text language plpgsql as
    'declare r text; begin execute q into r; return r; end';
create function with_using(q text) returns text language plpgsql as
    'declare r text; begin execute q into r using 1; return r; end';
create function opened(q text) returns text language plpgsql as
    'declare r text; c refcursor; begin open c for execute q; fetch c into r; close c; return r; end';
create function written() returns int language plpgsql security definer as
    'declare r int; begin insert into item values (3);
    delete from item where id = 3 returning price into r; return r; end';
"""
EXPRESSIONS = [
    "(select item from item where id = 1)", "(select count(*) from shown where id > 0)", "twice(2)", "side.one()",
    "typed()", "steps()", "counted()", "written()", "(select total(n) from (values (2)) v (n))", "'glad'::mood",
    "(row(1, 2)::pair).b", "5::amount", "'a' < 'B' collate own", "md5('a')", "'maker'::regrole::oid",
]  # fmt: skip

UNRELATED = [
    "create table other (id serial primary key)", "create index on other (id)", "alter table other add x int",
    "grant select on other to clerk", "create policy p on other using (true)", "alter sequence other_id_seq restart",
    "create trigger bump before insert on other for each row execute function bump()", "truncate other",
    "create view other_view as table other", "comment on table other is 'x'", "drop table other cascade",
    "create function other() returns int return 1", "create or replace function other() returns int return 2",
    "drop function other", "create schema other", "grant usage on schema other to clerk", "drop schema other",
    "create role other", "grant pg_monitor to other", "alter role other login", "drop role other",
    "create type other as enum ()", "create domain other_domain as int", "create collation other (locale = 'C')",
    "alter type other add value 'x'", "alter domain other_domain set not null", "drop type other, other_domain",
    "create database other", "drop database other",
]  # fmt: skip
RELATED = [
    "alter table item add note text", "alter table item alter price type numeric",
    "alter table item alter price set default 2", "alter table item add check (price <> 2)",
    "create trigger bump before insert on item for each row execute function bump()",
    "create or replace function bump() returns trigger language plpgsql as 'begin new.price := 8; return new; end'",
    "create or replace view shown as select id from item where id = 1",
    "create table front.shown (id int)", "drop table front.shown",
    "create or replace function twice(n bigint) returns bigint language sql immutable return n * 3",
    "create function twice(n int) returns bigint return 0",
    "create function front.twice(n int) returns bigint return 1",
    "revoke execute on function front.twice from public", "alter function front.twice rename to thrice",
    "create or replace function plus(int, int) returns int language sql return $1 - $2",
    "revoke execute on function md5(text) from public", "alter role clerk superuser", "alter role clerk nosuperuser",
    "revoke staff from team", "grant pg_read_all_data to team", "revoke team from clerk", "grant staff to clerk",
    "revoke usage on schema side from staff", "alter schema side owner to staff", "alter schema side rename to aside",
    "revoke select on item from maker", "grant staff to maker", "alter table item enable row level security",
    "alter role maker bypassrls", "create policy p on item to team using (true); grant team to staff",
    "alter type mood rename value 'sad' to 'low'", "revoke team from staff", "alter function counted security invoker",
    "alter role maker rename to former", "create type front.mood as enum ('other')",
    "alter type pair rename attribute b to c", "alter domain base add check (value < 5)",
    "create collation front.own (provider = icu, locale = 'en')", "revoke usage on schema front from public",
]  # fmt: skip

_zones = count(1)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[test_switches.TracedNode]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SqlPart, "_analyze", lambda *_: asyncio.Event().wait())
        patch.setattr(test_switches, "TABLES", SCHEMA)
        traced = test_switches.TracedNode(str(tmp_path_factory.mktemp("dependencies")))
    for number, expression in enumerate(EXPRESSIONS):
        body = f"begin return ({expression})::text; end"
        traced.connection.execute(f"create function f{number}() returns text language plpgsql as $${body}$$".encode())
    yield traced
    traced.close()


@pytest.fixture
def clerk(node: test_switches.TracedNode) -> Iterator[Connection]:
    with psycopg.connect(node.connection.info.dsn, autocommit=True) as connection:
        connection.execute("set role clerk; set search_path = front, public")
        yield connection


@pytest.fixture
def compiled(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Collect the source of each plan, routine and expression that the node compiles."""
    sources: list[str] = []
    execute = Module.execute

    def noted(module: Module, name: str) -> Any:
        sources.append(module.source())
        return execute(module, name)

    monkeypatch.setattr(Module, "execute", noted)
    return sources


def outcome(connection: Connection, sql: str, *, is_parsed: bool = False) -> bytes | None:
    """Return the first value of the last result, or the SQLSTATE."""
    result = connection.pgconn.exec_params(sql.encode(), []) if is_parsed else connection.pgconn.exec_(sql.encode())
    state = result.error_field(psycopg.pq.DiagnosticField.SQLSTATE)
    assert state != b"XX000", (sql, result.error_message)
    return b"error " + state if state else result.get_value(0, 0)


def cached_outcomes(connection: Connection) -> list[set[bytes | None]]:
    found = []
    for number, expression in enumerate(EXPRESSIONS):
        sql = f"select ({expression})::text"
        forms = [sql, f"declare c cursor for {sql}; fetch c", f"select f{number}()"]
        forms += [
            "select {}('{}')".format(name, sql.replace("'", "''")) for name in ("dynamic", "with_using", "opened")
        ]
        found.append({outcome(connection, sql, is_parsed=True), *[outcome(connection, each) for each in forms]})
    return found


def new_outcomes(connection: Connection) -> list[set[bytes | None]]:
    zone = f"set local timezone = 'ZONE{next(_zones)}'"
    return [{outcome(connection, f"{zone}; select ({expression})::text")} for expression in EXPRESSIONS]


def test_unrelated_ddl_discards_nothing(node: test_switches.TracedNode, clerk: Connection, compiled: list[str]) -> None:
    expected = new_outcomes(clerk)
    assert "error" not in repr(expected)
    assert cached_outcomes(clerk) == expected
    discarded = {}
    for ddl in UNRELATED:
        node.connection.execute(ddl.encode())
        compiled.clear()
        assert cached_outcomes(clerk) == expected, ddl
        if compiled:
            discarded[ddl] = len(compiled), compiled[0]
    assert not discarded


@pytest.mark.parametrize(
    "form",
    [
        "select dynamic('select price from item where id = {0}')",
        "select dynamic('update item set price = price where id = {0} returning price')",
        "select opened('select price from item where id = ''{0}''')",
        "declare c{0} cursor for select price from item where id = {0}; fetch c{0}",
    ],
)
def test_other_values_use_the_same_plan(clerk: Connection, compiled: list[str], form: str) -> None:
    assert outcome(clerk, form.format(1)) == b"10"
    compiled.clear()
    assert (outcome(clerk, form.format(2)), compiled) == (b"20", [])


def test_new_statistics_discard_only_the_plans_of_their_table(
    node: test_switches.TracedNode, compiled: list[str]
) -> None:
    connection, services = node.connection, node.node.services
    assert services is not None
    connection.execute("create table growing (n int)")
    queries = ["select dynamic('select max(price) from item')", "select dynamic('select max(n) from growing')"]
    for sql in queries:
        outcome(connection, sql)
    connection.execute("insert into growing select generate_series(1, 4000)")
    services.statistics.check_row_count_drift()
    compiled.clear()
    assert (outcome(connection, queries[0]), compiled) == (b"20", [])
    assert outcome(connection, queries[1]) == b"4000"
    assert compiled


def test_a_restarted_sequence_discards_no_body(node: test_switches.TracedNode, compiled: list[str]) -> None:
    node.connection.execute(
        "create sequence s; create function drawn() returns bigint language plpgsql as "
        "$$ begin perform nextval('s'); return currval('s'); end $$"
    )
    assert outcome(node.connection, "select drawn()") == b"1"
    node.connection.execute("alter sequence s restart 5")
    assert "def routine(" in "".join(compiled)
    compiled.clear()
    assert outcome(node.connection, "select drawn()") == b"5"
    assert "def routine(" not in "".join(compiled)


def test_a_type_that_planning_never_names_is_current(node: test_switches.TracedNode) -> None:
    connection = node.connection
    connection.execute(
        "create type hue as enum ('v0'); create type coat as (h hue[]); create domain tint as hue;"
        "create table paint as select 'v0'::hue h, '({v0})'::coat c, 'v0'::tint t;"
        "create function opaque() returns record language plpgsql as "
        "'declare r record; begin select * into r from paint; return r; end'"
    )
    values = ["h", "c", "t", "paint", "row(c)", "array[row(c)]", "opaque()", "enum_range(h)"]
    forms = ["{}", "({})::text", "to_json({})", "to_jsonb({})", "format('%s', {})", "dynamic('select {} from paint')"]
    for number in range(2):
        for sql in [f"select {form.format(value)} from paint" for value in values for form in forms]:
            for is_parsed in (False, True):
                assert b"v%d" % number in (outcome(connection, sql, is_parsed=is_parsed) or b""), sql
        assert connection.execute("select count(*) from paint where h = %s", [f"v{number}"]).fetchall() == [(1,)]
        assert outcome(connection, f"select count(*) from paint where c = '({{v{number}}})'::coat") == b"1"
        connection.execute(f"alter type hue rename value 'v{number}' to 'v{number + 1}'".encode())


@pytest.mark.slow
def test_no_plan_is_stale(node: test_switches.TracedNode, clerk: Connection) -> None:
    """This test comes last, because it leaves the schema changed."""
    before, ineffective = cached_outcomes(clerk), []
    for ddl in RELATED:
        node.connection.execute(ddl.encode())
        if (expected := new_outcomes(clerk)) == before:
            ineffective.append(ddl)
        assert (before := cached_outcomes(clerk)) == expected, ddl
    assert not ineffective
