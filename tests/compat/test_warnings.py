"""DDL that deliberately does less than in PostgreSQL says so in a warning."""

from __future__ import annotations

from tests.server import Server


def _notices(server: Server, script: str) -> list[str | None]:
    found: list[str | None] = []
    with server.connect() as connection, connection.transaction(force_rollback=True):
        connection.add_notice_handler(lambda notice: found.append(notice.message_primary))
        connection.execute(f"CREATE SCHEMA warned; SET search_path = warned; {script}".encode())
    return found


def test_a_type_change_names_the_overload_that_it_keeps(boreal: Server) -> None:
    script = """CREATE FUNCTION f(bigint) RETURNS bool RETURN true; CREATE FUNCTION f(int) RETURNS bool RETURN false;
        CREATE TABLE t (a bigint, b bigint, CHECK (f(a) AND b > 0));
        ALTER TABLE t ALTER b TYPE int; ALTER TABLE t ALTER a TYPE int; INSERT INTO t VALUES (1, 1)"""
    assert _notices(boreal, script) == [
        'a definition on table "t" still calls warned.f(bigint), which has other overloads'
    ]


def test_drop_owned_names_the_privileges_that_it_leaves(boreal: Server) -> None:
    script = """CREATE ROLE giver; CREATE ROLE taker; CREATE TABLE t (); ALTER TABLE t OWNER TO giver;
        GRANT SELECT ON t TO taker; SET ROLE taker; DROP OWNED BY taker; RESET ROLE; DROP OWNED BY taker"""
    assert _notices(boreal, script) == ['role "taker" keeps the privileges that role "giver" has granted for "t"']
