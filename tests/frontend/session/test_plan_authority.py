"""Each way of losing access against each way of caching a statement, for a session that has already run it.

Method: the expected outcome is written down, so it does not rely on any other plan. The session has either no
transaction or a snapshot from before the change, under which the current privileges still apply.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import psycopg
import pytest

from tests.frontend.session.test_plan_dependencies import Connection, outcome
from tests.metamorphic import test_switches

pytestmark = [pytest.mark.long, pytest.mark.slow]

QUERY = "select max(length(md5(n::text))) from side.t where n > 0"
BODIES = [
    f"return ({QUERY})",
    f"execute '{QUERY}' into r; return r",
    f"execute '{QUERY}' into r using 1; return r",
    f"open c for {QUERY}; fetch c into r; close c; return r",
]
CLAUSES = ["", "security definer", "set search_path = side"]
BEGIN = "begin isolation level repeatable read"  # Under READ COMMITTED, REVOKE would wait for the transaction.
FORMS = [
    QUERY,
    f"close all; declare c cursor for {QUERY}; fetch c",
    *[f"select f{number}()" for number in range(len(BODIES) * len(CLAUSES))],
]
SCHEMA = """
create role clerk; create role team; create role staff; grant team to clerk; grant staff to team;
create schema side; create table side.t (n int); insert into side.t values (1);
grant usage on schema side to pg_database_owner; alter database postgres owner to team;
grant select (n) on side.t to clerk; alter table side.t enable row level security;
create function allows() returns bool language sql immutable return true;
create policy p on side.t to staff using (allows())
"""
CHANGES = [
    ("revoke select (n) on side.t from clerk", "grant select (n) on side.t to clerk"),
    ("revoke staff from team", "grant staff to team"),
    ("grant team to clerk with inherit false", "grant team to clerk with inherit true"),
    ("alter database postgres owner to current_user", "alter database postgres owner to team"),
    ("revoke execute on function md5(text) from public", "grant execute on function md5(text) to public"),
    ("revoke execute on function allows from public", "grant execute on function allows to public"),
    ("create policy r on side.t as restrictive using (false)", "drop policy r on side.t"),
    tuple(f"create or replace function allows() returns bool immutable return {each}" for each in (False, True)),
]


@pytest.fixture(scope="module")
def admin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Connection]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(test_switches, "TABLES", SCHEMA)
        node = test_switches.TracedNode(str(tmp_path_factory.mktemp("authority")))
    with closing(node):
        for number, (body, clause) in enumerate([(body, clause) for body in BODIES for clause in CLAUSES]):
            node.connection.execute(
                f"create function f{number}() returns int language plpgsql {clause} as $$declare r int; c refcursor; "
                f"begin {body}; end$$; alter function f{number} owner to clerk".encode()
            )
        yield node.connection


@pytest.mark.parametrize(("lose", "regain"), CHANGES)
@pytest.mark.parametrize("start", ["", BEGIN, f"{BEGIN}; create temp table own ()"])
def test_lost_access_ends_each_cached_form(admin: Connection, start: str, lose: str, regain: str) -> None:
    with psycopg.connect(admin.info.dsn, autocommit=True) as clerk:
        clerk.execute("set role clerk")
        if start:
            clerk.execute(f"{start}; savepoint s".encode())
        assert {outcome(clerk, sql) for sql in FORMS} == {b"32"}
        admin.execute(lose.encode())
        try:
            for sql in FORMS:
                assert outcome(clerk, sql) in (None, b"error 42501", b"error 40001"), sql
                if start:
                    clerk.execute("rollback to s")
        finally:
            clerk.rollback()
            admin.execute(regain.encode())


def test_sessions_share_no_temporary_object(admin: Connection) -> None:
    expressions = ["pg_temp.f()", "(table own)", "(table shown)"]
    for number, each in enumerate(expressions):
        admin.execute(
            f"create function g{number}() returns text language plpgsql as 'begin return {each}; end'".encode()
        )
    for value in "ab":
        with psycopg.connect(admin.info.dsn, autocommit=True) as session:
            for text in (value, value * 2):
                session.execute(
                    f"discard temp; create function pg_temp.f() returns text return '{text}';"
                    f"create temp table own as select '{text}';"
                    f"create temp view shown as select '{text}'".encode()
                )
                for number, each in enumerate(expressions):
                    assert {outcome(session, f"select {sql}") for sql in (each, f"g{number}()")} == {text.encode()}


@pytest.mark.parametrize(("lose", "regain"), CHANGES)
def test_access_that_was_rolled_back_stays_in_no_cache(admin: Connection, lose: str, regain: str) -> None:
    admin.execute(lose.encode())
    try:
        with admin.transaction(force_rollback=True):
            admin.execute(f"{regain}; set local role clerk".encode())
            assert {outcome(admin, sql) for sql in FORMS} == {b"32"}
        assert {outcome(admin, f"set local role clerk; {sql}") for sql in FORMS} <= {None, b"error 42501"}
    finally:
        admin.execute(regain.encode())
