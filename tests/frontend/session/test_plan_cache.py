"""A cached plan outlasts DDL that does not concern it, and no other. See also tests/compat/sql/cached_plans.sql.

Method: a node runs in this process, so that the tests can see whether a statement is bound again.
"""

from __future__ import annotations

from collections.abc import Iterator
from unittest.mock import Mock, call

import psycopg
import pytest

from frontend.sql.parser import statements
from tests.metamorphic.test_switches import TracedNode

SCHEMA = """
create role clerk; create role auditor;
create type mood as enum ('sad', 'glad');
create table parent (id serial primary key, name text unique check (name <> ''), feeling mood default 'glad');
create table child (id int generated always as identity primary key, parent int references parent on delete cascade);
create index on child (parent);
create view named as select id, name from parent;
create function touch() returns trigger language plpgsql as $$ begin return new; end $$;
create trigger touch before update on parent for each row execute function touch();
insert into parent (name) values ('one'), ('two');
"""
UNRELATED = "create table unrelated (id serial primary key); alter table unrelated add x int; drop table unrelated"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TracedNode]:
    traced = TracedNode(str(tmp_path_factory.mktemp("plans")))
    traced.connection.execute(SCHEMA)
    yield traced
    traced.close()


@pytest.mark.parametrize(
    "sql",
    [
        "select * from named join child on parent = named.id where name > 'a' order by 1 limit 5",
        "insert into parent (name) values (gen_random_uuid()) returning id",
        "insert into child (parent) values (1)",
        "update parent set feeling = 'sad' where name = 'two'",
        "delete from parent where id = 1000",
    ],
)
def test_a_plan_outlasts_ddl_on_another_table(node: TracedNode, sql: str) -> None:
    for _ in range(3):  # New statistics discard all plans, but the small tables get them at most once.
        node.run(sql, UNRELATED)
        if "PlanService._plan" not in node.run(f"{sql} /* another comment */")[1]:
            return
    pytest.fail("the statement was planned again each time")


@pytest.mark.parametrize(
    ("allow", "forbid"),
    [
        ("grant select on parent to clerk", "revoke select on parent from clerk"),
        ("grant select on parent to auditor; grant auditor to clerk", "revoke auditor from clerk"),
        ("alter table parent owner to clerk", "alter table parent owner to postgres"),
        ("alter role clerk superuser", "alter role clerk nosuperuser"),
        ("grant select on parent to clerk", "alter table parent enable row level security"),
        ("grant select on parent to clerk", "revoke usage on schema public from public"),
    ],
)
@pytest.mark.parametrize("prepare", [False, True])
def test_a_plan_does_not_outlast_its_privileges(node: TracedNode, allow: str, forbid: str, prepare: bool) -> None:
    def visible() -> bool:
        try:
            return bool(clerk.execute("select name from public.parent where id = 1", prepare=prepare).fetchall())
        except psycopg.errors.InsufficientPrivilege:
            return False

    with psycopg.connect(node.connection.info.dsn, autocommit=True) as clerk:
        clerk.execute("set role clerk")
        node.run(allow)
        try:
            assert visible()
            node.run(UNRELATED)
            assert visible()
            node.run(forbid)
            assert not visible()
        finally:
            node.run(
                "revoke all on parent from clerk, auditor; alter table parent disable row level security;"
                "grant usage on schema public to public"
            )


@pytest.mark.parametrize("sql", ["select name as once from parent where id = 1", "select $$once$$ from parent"])
def test_a_new_statement_is_parsed_once(node: TracedNode, sql: str, monkeypatch: pytest.MonkeyPatch) -> None:
    counted = Mock(wraps=statements.tokenize)
    monkeypatch.setattr(statements, "tokenize", counted)
    node.connection.execute(sql.encode(), prepare=False)
    assert counted.call_args_list.count(call(sql)) == 1


def test_an_error_has_its_position_in_the_text_with_comments(node: TracedNode) -> None:
    node.run("create table gone (a int, b int)")
    for comment in ("", "/* a comment */ "):
        node.connection.execute(f"{comment}select a from gone where b = 1".encode(), prepare=True)
    node.run("alter table gone drop b")
    with pytest.raises(psycopg.errors.UndefinedColumn) as raised:
        node.connection.execute("/* a comment */ select a from gone where b = 1", prepare=True)
    assert raised.value.diag.statement_position == "42"


def test_parameters_of_unnamed_statements_follow_the_settings_and_the_schema(node: TracedNode) -> None:
    connection = node.connection

    def converted(text: str, to: str) -> object:
        return connection.execute(f"select %t::{to}::text", [text], prepare=False).fetchall()[0][0]

    for order, expected in [("mdy", "2020-01-02"), ("dmy", "2020-02-01"), ("mdy", "2020-01-02")]:
        connection.execute(f"set datestyle = 'iso, {order}'")
        assert converted("01/02/2020", "date") == expected
    connection.execute("create type size as enum ('small')")
    with pytest.raises(psycopg.errors.InvalidTextRepresentation):
        converted("large", "size")
    connection.execute("alter type size add value 'large'")
    assert converted("large", "size") == "large"


@pytest.mark.parametrize(
    ("column", "item", "value"),
    [("id", "%s", 1), ("id", "%s::INTEGER", 1), ("name", "%s", "one"), ("name", "%s::VARCHAR", "one")],
)
def test_in_lists_of_parameters_share_a_plan(
    node: TracedNode, column: str, item: str, value: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    counted = Mock(wraps=statements.tokenize)
    monkeypatch.setattr(statements, "tokenize", counted)
    assert node.node.services is not None
    plans = node.node.services.planner.prepared_plans
    plans.clear()
    for count in (8, 9, 9, 500):
        counted.reset_mock()
        sql = f"select id from parent where {column} in ({', '.join([item] * count)}) limit %s"
        assert node.connection.execute(sql.encode(), [*[value] * count, 5]).fetchall() == [(1,)]
    assert len({key for key, _ in plans.entries}) == 1
    assert not counted.called


@pytest.mark.parametrize(
    ("column", "items"),
    [
        ("-id", ["-1", "5", " -7"]),
        ("id", ["1::bigint"]),
        ("name", ["'one'::VARCHAR", "'a, -b)'::VARCHAR"]),
        ("'2024-01-01'::date", ["'2024-01-01'::timestamp with time zone"]),
    ],
)
def test_in_lists_with_signs_or_casts_share_a_plan(node: TracedNode, column: str, items: list[str]) -> None:
    assert node.node.services is not None
    plans = node.node.services.planner.plans
    plans.clear()
    for count in (8, 9, 200):
        listed = ", ".join((items * 200)[-count:])
        sql = f"select id from parent where {column} in ({listed}) and id < 2"
        assert node.connection.execute(sql.encode(), prepare=False).fetchall() == [(1,)]
    assert len(plans.entries) == 1
