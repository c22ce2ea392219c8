"""A portal that is executed with a row limit locks and changes only the rows that it returns.

Method: run asyncpg's cursors, which are named portals, on both servers. `sql/cursor_effects.sql` and
`interleavings.txt` cover the cursors of SQL and PL/pgSQL.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor

import asyncpg
import psycopg
import pytest

from tests.compat.random_security.sessions import Pair, Session
from tests.oracle import Oracle
from tests.server import Server

SETUP = """CREATE TABLE jobs (id int PRIMARY KEY, n int DEFAULT 0); INSERT INTO jobs SELECT generate_series(1, 5);
CREATE FUNCTION take(int) RETURNS int LANGUAGE sql AS 'UPDATE jobs SET n = n + 1 WHERE id = $1 RETURNING id'"""


async def _fetch_some(other: Session) -> None:
    info = other.connection.info
    connection = await asyncpg.connect(host=info.host, port=info.port, user=info.user, database=info.dbname)
    try:
        for query in ("SELECT id FROM jobs ORDER BY id FOR UPDATE", "SELECT take(id) FROM jobs ORDER BY id"):
            async with connection.transaction():
                portal = await connection.cursor(query)
                for number in (1, 2):
                    assert tuple(await portal.fetchrow()) == (number,)
                    free = other.values("SELECT id FROM jobs ORDER BY id DESC LIMIT 3 FOR UPDATE SKIP LOCKED")
                    assert free == ["5", "4", "3"]
        assert await connection.fetchval(query) == 1
        async with connection.transaction():
            assert await connection.fetchval(query) == 1
            await connection.execute("ALTER TABLE jobs ADD note text")
    finally:
        await connection.close()


def test_a_suspended_portal(boreal: Server, oracle: Oracle) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        both = pair.connect()
        both.require(SETUP)
        for session in both:
            asyncio.run(_fetch_some(session))
            assert session.values("SELECT n FROM jobs ORDER BY id") == ["3", "1", "0", "0", "0"]


@pytest.mark.parametrize("own", ["SELECT", "COMMENT ON TABLE t IS 'a'"])
def test_a_stable_function_does_not_search_an_index_that_is_newer_than_its_cursor(
    boreal: Server, oracle: Oracle, own: str
) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        reader, other = pair.connect(), pair.connect()
        other.require("""CREATE TABLE t AS SELECT generate_series(1, 2000) a; ANALYZE t;
            CREATE FUNCTION f() RETURNS bigint STABLE LANGUAGE plpgsql
            AS 'BEGIN RETURN count(*) FROM t WHERE a = 1; END';
            CREATE FUNCTION g(OUT n int) STABLE LANGUAGE plpgsql
            AS 'DECLARE k CURSOR FOR SELECT a FROM t WHERE a = 1; BEGIN OPEN k; FETCH k INTO n; END'""")
        for ddl in ("CREATE INDEX ON t (a)", "REINDEX TABLE t", "ALTER TABLE t ADD PRIMARY KEY (a)", "TRUNCATE t"):
            reader.require("BEGIN; DECLARE c CURSOR FOR SELECT f() + g()")
            other.require(ddl)
            reader.require(own)
            seen, right = reader.run("FETCH c")
            assert seen.sqlstate == "40001" if ddl == "TRUNCATE t" else seen == right, ddl
            reader.require("ROLLBACK")


@pytest.mark.parametrize("cause", ["INSERT INTO jobs VALUES (6)", "DECLARE k CURSOR WITH HOLD FOR SELECT opens()"])
def test_a_cursor_that_is_declared_during_commit_has_its_effects(boreal: Server, oracle: Oracle, cause: str) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        both = pair.connect()
        both.require(f"""{SETUP};
            CREATE FUNCTION opens() RETURNS void LANGUAGE sql AS 'DECLARE c CURSOR WITH HOLD FOR SELECT take(1)';
            CREATE FUNCTION fires() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM opens(); RETURN NULL; END';
            CREATE CONSTRAINT TRIGGER late AFTER INSERT ON jobs INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION fires()""")
        both.require(f"BEGIN; {cause}; COMMIT")
        for session in both:
            assert session.values("SELECT sum(n) FROM jobs") == ["1"]


def test_a_definer_leaves_no_query_for_its_caller_to_run_at_commit(boreal: Server, oracle: Oracle) -> None:
    with Pair(boreal.dsn, oracle.dsn) as pair:
        admin = pair.connect()
        admin.require("""CREATE FUNCTION who() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN current_user; END';
            CREATE FUNCTION opens() RETURNS void SECURITY DEFINER LANGUAGE sql
            AS 'DECLARE c CURSOR WITH HOLD FOR SELECT who()'; ALTER FUNCTION opens OWNER TO sec_reader""")
        admin.require("BEGIN; SELECT opens(); COMMIT")
        assert admin.boreal.values("FETCH c") == ["sec_reader"]


def test_concurrent_locking_loops_lose_no_update(boreal: Server, oracle: Oracle) -> None:
    body = """$$DECLARE r record; BEGIN FOR r IN SELECT * FROM jobs ORDER BY id FOR UPDATE LOOP
        PERFORM pg_sleep(0.001); UPDATE jobs SET n = r.n + 1 WHERE id = r.id; END LOOP; END$$"""
    statements = [f"DO {body}", "SELECT add_one()"] * 5
    with Pair(boreal.dsn, oracle.dsn) as pair, ThreadPoolExecutor(3) as pool:
        pair.connect().require(f"{SETUP}; CREATE FUNCTION add_one() RETURNS void LANGUAGE plpgsql AS {body}")
        sessions = [pair.connect().boreal for _ in range(3)]
        for errors in pool.map(lambda session: {session.run(sql).error for sql in statements}, sessions):
            assert errors == {None}
        assert sessions[0].values("SELECT n FROM jobs") == ["30"] * 5


def test_concurrent_sets_that_are_computed_on_demand_lose_no_update(boreal: Server, oracle: Oracle) -> None:
    statements = ["SELECT taken() LIMIT 3", "BEGIN", "DECLARE c CURSOR FOR SELECT taken()", "FETCH 3 c", "COMMIT"] * 5
    body = "SELECT take(id) FROM (SELECT id, pg_sleep(0.001) FROM jobs ORDER BY id) q"
    with Pair(boreal.dsn, oracle.dsn) as pair, ThreadPoolExecutor(3) as pool:
        pair.connect().require(f"{SETUP}; CREATE FUNCTION taken() RETURNS SETOF int LANGUAGE sql AS '{body}'")
        for sessions in zip(*[pair.connect() for _ in range(3)], strict=True):
            for errors in pool.map(lambda session: {session.run(sql).error for sql in statements}, sessions):
                assert errors == {None}
            assert sessions[0].values("SELECT n FROM jobs ORDER BY id") == ["30", "30", "30", "0", "0"]


@pytest.mark.parametrize("change", ["DELETE FROM moving", "UPDATE moving SET id = 4", "UPDATE moving SET id = 20"])
def test_a_locking_cursor_does_not_take_a_moved_row_for_a_deleted_one(boreal: Server, change: str) -> None:
    with boreal.connect() as reader, boreal.connect() as writer:
        writer.execute(
            """CREATE TABLE moving (id int PRIMARY KEY) PARTITION BY RANGE (id);
            CREATE TABLE moving_low PARTITION OF moving FOR VALUES FROM (0) TO (10);
            CREATE TABLE moving_high PARTITION OF moving DEFAULT; INSERT INTO moving VALUES (1), (2), (3)"""
        )
        try:
            reader.execute("BEGIN; DECLARE c CURSOR FOR SELECT id FROM moving ORDER BY id FOR UPDATE; FETCH c")
            writer.execute(f"{change} WHERE id = 2; INSERT INTO moving VALUES (5)")
            if change.startswith("DELETE"):
                assert reader.execute("FETCH ALL c").fetchall() == [(3,)]
            else:
                with pytest.raises(psycopg.errors.SerializationFailure):
                    reader.execute("FETCH ALL c")
        finally:
            reader.execute("ROLLBACK; DROP TABLE moving")
