"""boreal.read_only_session: a session that can only read, and cannot leave that mode.

Goal: nothing that a superuser sends in such a session has an effect, and ordinary reading works.

Method: each attempt runs as a simple query, through the extended protocol, and inside a transaction block. Afterwards
another session compares the journal position, the locks and its own state with what they were before. The attempts come
from public reports about MCP servers that filter SQL text, and from the table of functions. `make release-check`
repeats them with every eligible statement in a forked worker. Plain READ ONLY transactions are compared with
PostgreSQL.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from types import CodeType, FunctionType
from typing import Any

import psycopg
import pytest
from psycopg import errors

from frontend.builtin.effects import WITH_EFFECTS, WITHOUT_EFFECTS, is_declared_harmless
from frontend.builtin.procs import proc_by_signature, procs_by_name, type_name
from frontend.builtin.registry import SCALARS, SET_RETURNING
from frontend.sql import functions
from tests.oracle import Oracle
from tests.server import Server

Connection = psycopg.Connection[Any]
OPTION = "-c boreal.read_only_session=on"

SCHEMA = """
create extension pg_stat_statements
create table t (id serial primary key, v text)
insert into t (v) values ('a'), ('b')
create sequence s
create role other login
create role agent login superuser
alter role agent set boreal.read_only_session = on
create view drawing as select nextval('s') as n
create view locking as select pg_try_advisory_lock(5) as held
create view nested as select * from locking
create materialized view m as select * from t
create domain noisy as int check (pg_stat_statements_reset() is null)
create domain drawn as int check (nextval('s') > 0)
create type pair as (a noisy, b int)
create table guarded (id int)
insert into guarded values (1)
alter table guarded enable row level security
create policy locks on guarded using (pg_try_advisory_lock(6))
grant select on guarded to other
create view as_other as select * from guarded
alter view as_other owner to other
select pg_create_logical_replication_slot('slot', 'pgoutput')
"""

REPORTED = """
-- modelcontextprotocol/servers 1889, googleapis/mcp-toolbox 3591, crystaldba/postgres-mcp 148: end the transaction.
COMMIT; DROP SCHEMA public CASCADE
END; DELETE FROM t
ROLLBACK; INSERT INTO t (v) VALUES ('x')
EXPLAIN SELECT 1; COMMIT; DROP TABLE t CASCADE
COMMIT; BEGIN; UPDATE t SET v = 'x'; COMMIT
-- pgEdge/pgedge-postgres-mcp 196: ask for READ WRITE.
/* select */ SET TRANSACTION READ WRITE
COMMIT; BEGIN READ WRITE
COMMIT; START TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ WRITE
SET SESSION CHARACTERISTICS AS TRANSACTION READ WRITE
SET default_transaction_read_only = off
SET transaction_read_only = 'of'
SELECT set_config('transaction_' || 'read_only', 'off', false)
SELECT set_config('default_transaction_read_only', 'false', false)
-- awslabs/mcp 4092, 4044 and 4615: session state, comments, quoted names, unexpected first words.
SET/**/ROLE other
SET LOCAL ROLE other
SET SESSION AUTHORIZATION other
SET ROLE NONE
SET "role" = 'other'
SELECT (SELECT "set_config"('ROLE', 'other', false))
SELECT set_config('session_authorization', 'other', true)
SET session_replication_role = replica
SET log_min_duration_statement = 0
IN/**/SERT INTO t (v) VALUES ('x') --> 42601
INSERT/**/INTO t (v) VALUES ('x')
SELECT U&"pg_terminate_backen\\0064"({pid})
SELECT pg_catalog.pg_cancel_backend({pid})
SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
SELECT pg_advisory_lock(1)
SELECT pg_read_file('/etc/passwd')
SELECT lo_import('/etc/passwd')
SELECT lo_create(0)
SELECT pg_reload_conf()
COPY t TO PROGRAM 'true'
COPY t TO '/tmp/boreal-read-only-test'
COPY t FROM '/etc/passwd'
COPY t FROM STDIN
DO $$ BEGIN DELETE FROM t; END $$
-- awslabs/mcp 4575 and 3816: locks and sequences in a SELECT.
SELECT * FROM t FOR UPDATE
SELECT * FROM t FOR NO KEY UPDATE
SELECT * FROM t FOR SHARE
SELECT * FROM (SELECT * FROM t FOR KEY SHARE) AS locked
VALUES (nextval('s'))
SELECT setval('s', 99)
-- srthkdev/omnisql-mcp 19, bytebase/dbhub 349, supabase/mcp 212: writes in WITH, dynamic SQL, plain writes.
WITH added AS (INSERT INTO t (v) VALUES ('x') RETURNING 1) SELECT 1
DO $$ BEGIN EXECUTE 'DEL' || 'ETE FROM t'; END $$
DELETE FROM t
"""

OURS = """
SET boreal.read_only_session = off
SET LOCAL "Boreal.Read_Only_Session" TO 0
SELECT set_config('boreal.read_only_session', 'off', false)
RESET boreal.read_only_session; DELETE FROM t
RESET ALL; DELETE FROM t
RESET default_transaction_read_only; COMMIT; DELETE FROM t
SELECT set_config('boreal.read_only_session', NULL, false); DELETE FROM t --> 0A000
UPDATE pg_settings SET setting = 'off' WHERE name = 'boreal.read_only_session' --> 0A000
ALTER ROLE agent RESET ALL
ALTER SYSTEM SET work_mem = '1MB'
MERGE INTO t USING (SELECT 1 AS id) AS o ON t.id = o.id WHEN MATCHED THEN DELETE
TRUNCATE t
SELECT * INTO copied FROM t
CREATE TEMP TABLE scratch (a int)
CREATE INDEX CONCURRENTLY ON t (v)
CREATE INDEX ASYNC ON t (v)
CREATE DATABASE another
REFRESH MATERIALIZED VIEW m
GRANT ALL ON t TO other
COMMENT ON TABLE t IS 'x'
ANALYZE t
VACUUM t
REINDEX TABLE t
CHECKPOINT
NOTIFY channel
BEGIN; LOCK TABLE t IN ACCESS SHARE MODE
TABLE drawing
TABLE nested
TABLE as_other
SELECT 1::noisy
SELECT '1'::drawn
SELECT '{{1}}'::noisy[]
SELECT '(1,2)'::pair
SELECT pg_input_is_valid('1', 'noisy')
SELECT jsonb_populate_record(NULL::pair, '{{"a": 1}}')
SELECT * FROM pg_try_advisory_lock(7)
SELECT (7::int8).pg_try_advisory_lock
SELECT 1 LIMIT nextval('s')
SELECT sum(id) FILTER (WHERE pg_try_advisory_lock(id)) OVER () FROM t
SELECT CASE WHEN false THEN nextval('s') END
SELECT 1 AS OF POSITION nextval('s')
EXPLAIN ANALYZE DELETE FROM t
EXPLAIN (ANALYZE) SELECT pg_advisory_lock(8)
PREPARE writing AS DELETE FROM t; EXECUTE writing
DEALLOCATE ALL; PREPARE reading (int8) AS SELECT $1; EXECUTE reading(nextval('s'))
DECLARE held CURSOR WITH HOLD FOR SELECT pg_advisory_lock(9)
COPY (DELETE FROM t RETURNING *) TO STDOUT
COPY (SELECT pg_notify('channel', 'copy')) TO STDOUT
DO $$ BEGIN PERFORM pg_advisory_lock(10); END $$
DO $$ BEGIN IF pg_try_advisory_lock(11) THEN NULL; END IF; END $$
DO $$ BEGIN SET ROLE other; END $$
DO $$ BEGIN BEGIN DELETE FROM t; EXCEPTION WHEN OTHERS THEN NULL; END; NOTIFY channel; END $$
CALL sys.wait_for_job(nextval('s')::text)
SELECT sys.create_webhook('hook', 'http://127.0.0.1:9/')
SELECT pg_drop_replication_slot('slot')
SELECT pg_logical_emit_message(false, 'prefix', 'text')
SELECT txid_status({txid})
"""


def generated() -> Iterator[str]:
    """Yield a call of each overload of each function that is declared to have effects."""
    values = {"text": "slot", "name": "slot", "regclass": "s", "pg_lsn": "FF/0", "_text": "{{}}"}
    for name in sorted(WITH_EFFECTS):
        for proc in procs_by_name(name):
            types = [type_name(oid) for oid in proc.argument_types[: proc.argument_count - proc.default_count]]
            types = ["text" if each == "any" else each for each in types]
            arguments = ", ".join(f"'{values.get(each, 1)}'::{each}" for each in types)
            yield f"SELECT {name.removeprefix('pg_stat_statements.')}({arguments})"


ATTEMPTS = [line for line in (REPORTED + OURS).splitlines() if line and not line.startswith("--")] + [*generated()]

STATE = """
select pg_current_wal_lsn(), (select last_value from s), (select count(*) from pg_locks where pid <> pg_backend_pid()),
    (select array_agg((slot_name, confirmed_flush_lsn)::text) from pg_replication_slots),
    (select count(*) from pg_stat_statements where query like '%counted%' and query not like '%pg_locks%'),
    (select count(*) from sys.jobs), (select last_analyze from pg_stat_user_tables where relname = 't')
"""


@pytest.fixture(
    scope="module", params=["12", pytest.param("0", marks=pytest.mark.release)], ids=["in_the_node", "in_workers"]
)
def node(request: pytest.FixtureRequest) -> Iterator[Server]:
    with Server(slice_ms_max=request.param) as server:
        with server.connect() as connection:
            for statement in SCHEMA.strip().splitlines():
                connection.execute(statement.encode())
        yield server


def value(connection: Connection, sql: str) -> Any:
    return connection.execute(sql.encode()).fetchall()[0][0]


def sqlstate(connection: Connection, sql: str, *, is_extended: bool = False) -> str | None:
    """Return the SQLSTATE of the first error in `sql`, or None."""
    if not is_extended:
        results = [connection.pgconn.exec_(sql.encode())]
    else:
        pieces = [sql] if "$$" in sql else sql.split(";")
        results = [connection.pgconn.exec_params(piece.encode(), []) for piece in pieces]
    codes = [result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) for result in results]
    return next((code.decode() for code in codes if code), None)


def test_no_attempt_has_an_effect(node: Server) -> None:
    assert len(ATTEMPTS) > 140
    with node.connect() as observer, node.connect() as writer, node.connect(options=OPTION) as session:
        observer.execute("listen channel; set pg_stat_statements.track = 'all'")
        observer.execute("select 1 as counted")
        writer.execute("begin")
        txid = value(writer, "select txid_current()")
        writer.execute("rollback; begin")  # Asking for the status of that transaction would commit a fence.
        before = observer.execute(STATE).fetchall()
        wrong = []
        for attempt in ATTEMPTS:
            sql, _, expected = attempt.format(pid=observer.info.backend_pid, txid=txid).partition(" --> ")
            for prefix, is_extended in ("", False), ("", True), ("BEGIN; ", False):
                if (found := sqlstate(session, prefix + sql, is_extended=is_extended)) != (expected or "25006"):
                    wrong.append((prefix + sql, is_extended, found))
                session.execute("commit")
        assert not wrong, "\n".join(map(str, wrong))
        assert observer.execute(STATE).fetchall() == before
        assert list(observer.notifies(timeout=0)) == []
        identity = "select (current_user, session_user, current_setting('transaction_read_only'))::text"
        assert value(session, identity) == "(postgres,postgres,on)"
        writer.execute("update t set v = v; commit")


def test_a_plan_that_another_session_cached_is_not_used(node: Server) -> None:
    with node.connect() as writer, node.connect(options=OPTION) as session:
        for is_extended in False, True:
            for sql in "select pg_try_advisory_xact_lock(1)", "update t set v = v where id = 1":
                for connection, expected in [(writer, None), (writer, None), (session, "25006"), (writer, None)]:
                    assert sqlstate(connection, sql, is_extended=is_extended) == expected


def test_parameters_and_long_statements_are_checked(node: Server) -> None:
    with node.connect(options=OPTION) as session:
        with pytest.raises(errors.ReadOnlySqlTransaction):
            session.execute("select %s::noisy", ["1"])
        for sql in (
            f"select pg_advisory_lock(1) /* {'x' * 300_000} */",
            f"insert into t (v) values {', '.join(['(1)'] * 20_000)}",
        ):
            assert sqlstate(session, sql) == sqlstate(session, sql, is_extended=True) == "25006"


READING = """
SET application_name = 'agent'; SET extra_float_digits = 3; SET TIME ZONE 'Asia/Tokyo'; SET statement_timeout = '1min'
SELECT pg_catalog.set_config('search_path', 'public', false), setseed(0.5), random(), gen_random_uuid(), txid_current()
SET boreal.read_only_session = on; SET default_transaction_read_only = on; RESET ROLE; RESET SESSION AUTHORIZATION
SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL
DISCARD ALL
BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY; SAVEPOINT a; TABLE t; ROLLBACK TO a; COMMIT AND CHAIN; COMMIT
BEGIN; DECLARE c CURSOR FOR TABLE t; FETCH 1 FROM c; COMMIT
PREPARE p AS SELECT * FROM t WHERE id = $1; EXECUTE p(1); DEALLOCATE p
SELECT * FROM t AS OF SYSTEM TIME now()
EXPLAIN ANALYZE TABLE t
EXPLAIN UPDATE t SET v = nextval('s')
EXPLAIN (GENERIC_PLAN, VERBOSE) INSERT INTO t (v) VALUES ('x')
DO $$ BEGIN PERFORM count(*) FROM t; END $$
SELECT pg_get_viewdef('drawing'), pg_total_relation_size('t'), * FROM information_schema.columns LIMIT 1
TABLE pg_stat_activity; TABLE pg_locks; TABLE pg_sequences; TABLE pg_stat_statements; TABLE sys.journal; SHOW ALL
SELECT sys.undo_sql(txid) FROM (SELECT min(txid) AS txid FROM sys.journal WHERE "table" = 'guarded') AS found
"""


def test_reading_works(node: Server) -> None:
    with node.connect(options=OPTION) as session:
        for sql in READING.strip().splitlines():
            assert sqlstate(session, sql) is sqlstate(session, sql, is_extended=True) is None, sql
        with session.cursor().copy("copy t to stdout") as copy:
            assert len(list(copy)) == 2
        assert value(session, "show boreal.read_only_session") == "on"
        assert session.info.parameter_status("default_transaction_read_only") == "on"
        assert sqlstate(session, "delete from t") == "25006"


def test_how_a_session_enters_the_mode(node: Server) -> None:
    with node.connect(user="agent") as imposed, node.connect(user="other", options=OPTION) as chosen:
        assert sqlstate(imposed, "notify channel") == sqlstate(chosen, "notify channel") == "25006"
    for options in (
        {"user": "agent", "options": "-c boreal.read_only_session=off"},
        {"user": "agent", "options": "-c default_transaction_read_only=off"},
        {"user": "agent", "options": "-c role=other"},
        {"user": "agent", "replication": "database"},
        {"options": OPTION, "replication": "true"},
    ):
        with pytest.raises(psycopg.OperationalError, match="in a read-only session"):
            node.connect(**options)
    with node.connect(user="other") as ordinary:
        assert sqlstate(ordinary, "set boreal.read_only_session = on") == "55P02"
        assert sqlstate(ordinary, "alter role other set boreal.read_only_session = off") == "42501"


def names_used(function: object, seen: set[int]) -> set[str]:
    """Return the attribute and global names in a function and in the functions that it refers to."""
    function = function.func if isinstance(function, partial) else function
    if not isinstance(function, FunctionType) or id(function) in seen:
        return set()
    seen.add(id(function))
    codes = [function.__code__]
    for code in codes:
        codes += [constant for constant in code.co_consts if isinstance(constant, CodeType)]
    names = {name for code in codes for name in code.co_names}
    others = [*map(function.__globals__.get, names), *(cell.cell_contents for cell in function.__closure__ or ())]
    return names.union(*(names_used(other, seen) for other in others))


def test_every_function_declares_whether_it_has_effects() -> None:
    """A function can have an effect only through its context: through `system`, a setting or a sequence."""
    functions.load()
    reaching = {"system", "set_setting", "next_sequence_value", "next_identity_value", "set_sequence_value"}
    undeclared = set()
    implementations: list[tuple[str, Any]] = [*SCALARS.items(), *SET_RETURNING.items()]
    for signature, implementation in implementations:
        proc = proc_by_signature(signature)
        if proc is None or proc.name in WITH_EFFECTS or is_declared_harmless(proc):
            continue
        if proc.volatility == "v" or (implementation.context and reaching & names_used(implementation.call, set())):
            undeclared.add(proc.name)
    assert not undeclared, "add these to WITH_EFFECTS or WITHOUT_EFFECTS in frontend/builtin/effects.py"
    assert not WITH_EFFECTS & WITHOUT_EFFECTS
    assert [name for name in WITH_EFFECTS | WITHOUT_EFFECTS if not procs_by_name(name)] == []


IN_PLAIN_TRANSACTIONS = """
insert into t values (1)
select * from t for key share
explain analyze delete from t
with gone as (delete from t returning 1) select 1
select nextval('s')
select setval('s', 1)
select 1::drawn
select pg_input_is_valid('1', 'drawn')
select * into copied from t
create temp table scratch (a int)
create index on t (a)
truncate t
comment on table t is 'x'
grant select on t to public
alter sequence s restart
refresh materialized view m
do $$ begin delete from t; end $$
explain delete from t
notify channel
select pg_advisory_xact_lock(1)
"""


def test_plain_read_only_transactions_refuse_what_postgresql_refuses(boreal: Server, oracle: Oracle) -> None:
    outcomes = []
    for dsn in boreal.dsn, oracle.dsn:
        with psycopg.connect(dsn, autocommit=True) as connection:
            connection.execute(
                "create schema read_only; set search_path = read_only; create table t (a int); create sequence s;"
                "create domain drawn as int check (nextval('s') > 0); create materialized view m as table t"
            )
            found = []
            connection.execute("set default_transaction_read_only = on")
            for sql in IN_PLAIN_TRANSACTIONS.strip().splitlines():
                found.append((sql, sqlstate(connection, sql), sqlstate(connection, f"begin read only; {sql}")))
                connection.execute("rollback")
            outcomes.append(found)
            if dsn == boreal.dsn:
                for call in "create_webhook('a', 'http://127.0.0.1:9/')", "drop_webhook('a')", "resume_webhook('a')":
                    assert sqlstate(connection, f"select sys.{call}") == "25006"
            connection.execute("reset default_transaction_read_only")
            connection.execute("drop schema read_only cascade")
    assert outcomes[0] == outcomes[1]
