"""Goal: DDL on a table that fits into no transaction gives PostgreSQL's results, and survives cancels and crashes.

Method: two gateways with a small `transaction_bytes_max`. The function `gate` holds a job at one row until the test
opens it.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from functools import partial
from typing import Any

import psycopg
import pytest

from tests.deploy.control.fleet.fleets import until
from tests.frontend.stream.test_statement_order import SLOT, Connection, new_database, sent
from tests.oracle import Oracle
from tests.server import ScaleOut, Server

pytestmark = [pytest.mark.release, pytest.mark.timeout(900), pytest.mark.xdist_group("rewrite_jobs")]

ROWS = 1200
TABLE = "create table t (id int primary key, n int check (n >= 0), s text)"
GATE = """create table opened (); create function gate(id int) returns timestamptz language plpgsql as $$ begin
    while id = 1100 and not exists (select from opened) loop perform pg_sleep(0.2); end loop;
    return clock_timestamp(); end $$; alter table t add at int, add began int"""
GATED = "alter table t alter at type timestamptz using gate(id), alter began type timestamptz using now()"
HAS_PROGRESS = "select job_id from sys.jobs where status = 'processing' and details ~ '^[1-9].* of '"
JOB_SESSION = "from pg_stat_activity join sys.sessions s using (pid) where query like '/* job%'"

# A statement that begins with * must run as a job.
SCRIPTS = {
    "columns": (
        TABLE,
        "create unique index by_n on t (n); create table child (id int references t); insert into child values (1)",
        "*alter table t alter id type bigint, add g int generated always as (id * 2) stored",
        "alter table t alter g drop expression",
        "*alter table t alter id type int using id + 1",
        "*alter table t alter id type int using id % 1100",
        "*alter table t alter n type int using n % 1100",
        "*alter table t alter n type int using 1100 - n",
        "*alter table t add i int generated always as identity",
        # If the other gateway has run the job, it keeps its block of the sequence, and the next value exceeds 1201.
        "insert into t (id) values (5000); delete from t where id = 5000 and i > 1200",
        "*alter table t alter i type bigint using nullif(i, 1100)",
        "set timezone = 'Asia/Tokyo'; grant all on schema public to pg_monitor; alter table t owner to pg_monitor",
        "set role pg_monitor; set default_transaction_isolation = serializable",
        "create function f() returns text language plpgsql as 'begin return current_user || to_timestamp(0); end'",
        "*alter table t add who text default f()",
        "create function spy() returns int language plpgsql as 'begin return (select id from child); end'",
        "*alter table t alter n type int using case when id = 1200 then spy() end",
    ),
    "checks": (
        TABLE,
        "create function fits(n bigint) returns bool language plpgsql as "
        "'begin return exists (select from t where id = n); end'; alter table t add check (n < 1199 or fits(n))",
        "*alter table t alter n type int using n + 1",
        "*alter table t alter n type int using 1201 - n",
    ),
    "indexes": (
        "create table t (id int, n int, s text)",
        "*alter table t add primary key (s)",
        "insert into t select * from t where id = 7",
        "*alter table t add unique (s, n) deferrable",
        "*reindex table t",
        "*vacuum full t",
        "*cluster t using t_pkey",
        "*alter table t drop constraint t_pkey",
        "update t set n = null where id = 1100",
        "*alter table t add primary key (n, s)",
        "alter table t drop n",
        "*vacuum full t",
    ),
    "security": (
        TABLE,
        "grant all on schema public to pg_monitor; alter table t owner to pg_monitor; set role pg_monitor",
        "alter table t enable row level security, force row level security; create policy few on t using (id < 9)",
        "create function no() returns trigger language plpgsql as 'begin raise division_by_zero; end'",
        "create trigger no before insert or update or delete on t for each row execute function no()",
        "*alter table t alter n type bigint using n + 1",
        "create function who(text) returns text immutable language plpgsql as "
        "$$ begin assert current_user = 'pg_monitor'; return $1; end $$",
        "set role pg_signal_backend; alter table t alter n type int",
        "reset role",
        "*create index on t (who(s))",
        "*alter table t alter n type int using (current_user = session_user)::int",
        "set session authorization pg_monitor",
        "*alter table t alter n type int using length(session_user)",
        "reset session authorization",
    ),
    "settings": (
        TABLE,
        "set standard_conforming_strings = off; set client_encoding = latin1; set datestyle = german",
        r"*alter table t alter s type text using s || 'é\\n\'' || date '2020-01-02'",
        "set idle_in_transaction_session_timeout = 1; set synchronous_commit = off; set my.step = 3",
        "*alter table t alter n type int using n + current_setting('my.step')::int",
        "create schema other; alter table t set schema other; set search_path = other",
        "*alter table t alter n type bigint",
    ),
    "definitions": (
        TABLE,
        "alter table t add up int references t, add big jsonb, add check (id > 5) not valid",
        "update t set up = 9, big = (select jsonb_agg(md5(i::text)) from generate_series(1, 300) i) where id = 7",
        "update t set n = 0 where id = 7; create index on t using gin (big)",
        "*alter table t add k int default 4, add unique (s, k), alter k set not null, add j int default 5",
        "update t set k = 1 where big ? md5('9')",
        "*alter table t alter id type bigint using id + 10",
        "*alter table t add exclude (s with =), drop j",
        "insert into t (id, s) select 9999, s from t where id = 7",
        "create table heir () inherits (t); insert into heir (id) values (7000)",
        "*alter table t alter n type bigint using id, add r int default floor(random())",
    ),
    "event triggers": (
        TABLE,
        "create function count_ddl() returns event_trigger language plpgsql as "
        "$$ begin update t set n = n + 1 where id = 1; assert to_regclass('refused') is null; end $$",
        "create event trigger counted on ddl_command_end execute function count_ddl()",
        "*alter table t alter n type bigint",
        "*create index refused on t (s)",
        "*create index on t (s)",
        "create function look() returns event_trigger language plpgsql as "
        "$$ begin assert txid_current() > 0 and exists (select from t); end $$",
        "create event trigger early on ddl_command_start execute function look()",
        "create event trigger rewritten on table_rewrite execute function look()",
        "*alter table t add r int default floor(random())",
    ),
    "partitions": (
        f"{TABLE} partition by range (id); create table a partition of t for values from (0) to (700); "
        "create table b partition of t default",
        "*alter table t alter n type numeric using n / 2.0, add r serial",
        "*alter table t alter n type int using abs(1 / (id - 699))",
        "*create index on t (s)",
        "*alter table t add unique (s, id)",
    ),
}


@pytest.fixture(scope="module")
def gateways() -> Iterator[dict[str, Server]]:
    with ScaleOut(gateways=2, transaction_bytes_max="400000", audit_log="true") as cluster:
        yield dict(zip(("g1", "g2"), cluster.gateways, strict=True))


@pytest.fixture
def db(gateways: dict[str, Server]) -> Iterator[Connection]:
    with new_database(gateways["g1"].dsn) as connection:
        yield connection


def fill(db: Connection, definition: str) -> None:
    db.execute(definition)
    for low in range(1, ROWS, 400):
        db.execute(f"insert into t select i, i, lpad(i::text, 450, '0') from generate_series({low}, {low + 399}) i")


def first_row(db: Connection, query: str) -> Any:
    """Wait until the query returns a row."""
    deadline = time.monotonic() + 200
    while (row := db.execute(query).fetchone()) is None:
        assert time.monotonic() < deadline, query
        time.sleep(0.2)
    return row


def outcome(db: Connection, sql: str) -> tuple[object, ...]:
    try:
        result: object = db.execute(sql).statusmessage
    except psycopg.Error as error:
        result = error.sqlstate, error.diag.message_primary, error.diag.constraint_name, error.diag.column_name
    rows = first_row(db, "select count(*), md5(string_agg(t::text, '' order by id)) from t")
    return result, rows, db.execute("select id from t where s = lpad('1100', 450, '0')").fetchall()


@pytest.mark.parametrize("name", SCRIPTS)
def test_results_and_errors_are_those_of_postgresql(db: Connection, oracle: Oracle, name: str) -> None:
    definition, *script = SCRIPTS[name]
    with new_database(oracle.dsn) as theirs:
        fill(db, definition)
        fill(theirs, definition)
        count = 0
        for sql in script:
            assert outcome(db, sql.lstrip("*")) == outcome(theirs, sql.lstrip("*")), sql
            count += sql.startswith("*")
            assert first_row(db, "select count(*) from sys.jobs where job_type = 'TABLE_REWRITE'") == (count,), sql


def test_set_expression_runs_as_a_job(db: Connection) -> None:
    """PostgreSQL 16 lacks the statement, so the expected sum is computed."""
    fill(db, TABLE)
    db.execute("alter table t add g int generated always as (id)")
    db.execute("alter table t alter g set expression as (id * 2)")
    assert first_row(db, "select sum(g) from t") == (ROWS * (ROWS + 1),)
    assert first_row(db, "select count(*) from sys.jobs where job_type = 'TABLE_REWRITE'") == (2,)


def test_streams_get_no_rows_and_old_snapshots_keep_theirs(gateways: dict[str, Server], db: Connection) -> None:
    fill(db, f"{TABLE}; create publication p for all tables")
    db.execute(SLOT)
    with gateways["g1"].connect(dbname=db.info.dbname) as old:
        old.execute("begin isolation level repeatable read; select 1")
        db.execute("alter table t alter n type bigint using n * 2", prepare=True)
        assert first_row(old, "select max(n) from t") == (ROWS,)
        with pytest.raises(psycopg.errors.SerializationFailure):
            old.execute("insert into t values (0); commit")
    db.execute("delete from t where n = 2")
    assert [change[:10] for change in sent(db)] == ["B", "D t K(id=1", "C"]


@pytest.mark.parametrize("end", ["commit", "cancel the statement", "cancel the job"])
def test_a_writer_waits_for_the_job(gateways: dict[str, Server], db: Connection, end: str) -> None:
    fill(db, f"{TABLE}; {GATE}")
    altering, writer = [each.connect(dbname=db.info.dbname) for each in gateways.values()]
    with ThreadPoolExecutor(2) as pool, altering, writer:
        altered = pool.submit(altering.execute, GATED)
        first_row(db, HAS_PROGRESS)
        written = pool.submit(writer.execute, "update t set n = 0 where id = 1")
        first_row(db, "select 1 from pg_stat_activity where wait_event_type = 'Lock'")
        db.execute(f"comment on database postgres is '{end}'")  # The job writes the same catalog record.
        if end == "commit":
            db.execute("insert into opened default values")
        else:
            target = f"(select pid {JOB_SESSION})" if end == "cancel the job" else altering.info.backend_pid
            db.execute(f"select pg_cancel_backend({target})")
        assert getattr(altered.exception(), "sqlstate", "") == ("" if end == "commit" else "57014")
        written.result()
    (status,) = first_row(db, "select status from sys.jobs where status <> 'processing'")
    expected = ("completed", 0, ROWS) if end == "commit" else ("cancelled", 0, 0)
    assert (status, *first_row(db, "select min(n), count(at) from t")) == expected
    comment = "select shobj_description(oid, 'pg_database') from pg_database where datname = 'postgres'"
    assert first_row(db, comment) == (end,)


@pytest.mark.parametrize("changed_id", [1, ROWS])
def test_another_gateway_continues_after_a_kill(gateways: dict[str, Server], changed_id: int) -> None:
    name = f"killed_{changed_id}"
    with gateways["g1"].connect() as db:
        db.execute(f"create database {name}")
    with ThreadPoolExecutor(2) as pool, gateways["g1"].connect(dbname=name) as altering:
        with gateways["g1"].connect(dbname=name) as db:
            fill(db, f"{TABLE}; {GATE}")
            altered = pool.submit(altering.execute, GATED)
            (job,) = first_row(db, HAS_PROGRESS)
            runner = gateways[first_row(db, f"select s.* {JOB_SESSION}")[2]]
        other = next(each for each in gateways.values() if each is not runner)
        with other.connect(dbname=name) as db, other.connect(dbname=name) as writer:
            written = pool.submit(writer.execute, f"update t set n = 0 where id = {changed_id} returning at is null")
            (killed,) = first_row(db, "select now() from pg_stat_activity where wait_event_type = 'Lock'")
            runner.kill()
            db.execute("insert into opened default values")
            assert first_row(db, f"select sys.wait_for_job('{job}')") == (True,)
            is_outdated = written.result().fetchall() == [(True,)] and changed_id == 1
            found = first_row(db, f"select count(at), min(n), count(distinct began), min(at) > '{killed}' from t")
            assert found == (ROWS, 0, 1, is_outdated)
        print(f"started over: {is_outdated}; the client got {altered.exception()!r}")
    runner.start()


def test_a_routine_starts_no_job(db: Connection) -> None:
    """A job would have the caller's privileges in place of the routine's, and would split its transaction."""
    fill(db, TABLE)
    alter = "alter table t alter n type bigint"
    db.execute(f"create function f() returns void language sql security definer as '{alter}'")
    db.execute(f"create procedure p() language sql as '{alter}'")
    for sql in ("select f()", "call p()", f"do 'begin {alter}; end'", f"do 'begin commit; {alter}; end'"):
        for prepare in (False, True):
            with pytest.raises(psycopg.errors.ProgramLimitExceeded):
                db.execute(sql, prepare=prepare)


def test_concurrent_jobs_lose_no_write(gateways: dict[str, Server], db: Connection) -> None:
    fill(db, TABLE)
    db.execute("alter table t rename to u")
    fill(db, TABLE)

    def alter(gateway: str, table: str) -> None:
        with gateways[gateway].connect(dbname=db.info.dbname) as session:
            session.execute(f"alter table {table} alter n type bigint using n + 1")

    with ThreadPoolExecutor(4) as pool:
        jobs, count = [pool.submit(alter, gateway, table) for gateway in gateways for table in "tu"], 0
        while wait(jobs, 0.05).not_done:
            count += db.execute("update t set n = n + 1 where id in (1, 1200)").rowcount
    assert [job.exception() for job in jobs] == [None] * 4
    assert first_row(db, "select sum(n - id), (select sum(n - id) from u) from t") == (2 * ROWS + count, 2 * ROWS)


def test_a_late_cancel_reports_what_has_happened(gateways: dict[str, Server], db: Connection) -> None:
    """The job itself cancels its client at the last row. A client that gets an error may repeat the statement."""
    fill(db, TABLE)
    db.execute(
        "create function stop(pid int) returns bool language plpgsql as 'begin return pg_cancel_backend(pid); end'"
    )
    count = 0
    for gateway in [*gateways.values()] * 2:
        with gateway.connect(dbname=db.info.dbname) as session, suppress(psycopg.errors.QueryCanceled):
            cancels = f"case when id = {ROWS} then stop({session.info.backend_pid})::int else 1 end"
            session.execute(f"alter table t alter n type int using n + {cancels}")
            count += 1
        assert first_row(db, "select count(*) from sys.jobs where status = 'processing'") == (0,)
        assert first_row(db, "select min(n) - 1 from t") == (count,)
    with gateways["g1"].connect(dbname=db.info.dbname) as session, ThreadPoolExecutor(1) as pool:
        altered = pool.submit(session.execute, "alter table t add late serial")
        while not (altered.done() or db.execute("select from pg_class where relname = 't_late_seq'").fetchall()):
            time.sleep(0.02)
        session.cancel_safe()
        altered.result()


def test_a_job_is_audited_although_its_client_has_left(gateways: dict[str, Server], db: Connection) -> None:
    fill(db, f"{TABLE}; {GATE}")
    with gateways["g1"].connect(dbname=db.info.dbname) as session:
        session.pgconn.send_query(f"{GATED}, add unnoticed int".encode())
        (job,) = first_row(db, HAS_PROGRESS)
        session.close()
    db.execute("insert into opened default values")
    assert first_row(db, f"select sys.wait_for_job('{job}')") == (True,)
    assert any(re.search("definition.*unnoticed", each.log.read_text()) for each in gateways.values())


def test_a_resumed_job_repeats_all_side_effects(db: Connection) -> None:
    """The function fails once, in the second partition, where it writes only a row that it has written before."""
    fill(db, SCRIPTS["partitions"][0])
    db.execute(
        """create table calls as select 0 c; create sequence tries;
        create function counted(id int, client int) returns int language plpgsql as $$ begin
        if id % 50 = 0 then update calls set c = c + 1; end if;
        if id = 1200 and pg_backend_pid() <> client and nextval('tries') = 1
        then raise serialization_failure; end if; return id; end $$"""
    )
    db.execute(f"alter table t alter n type int using counted(id, {db.info.backend_pid})")
    assert first_row(db, "select c, last_value from calls, tries") == (ROWS // 50, 2)


def test_a_resumed_job_keeps_no_row_with_an_aborted_id(db: Connection) -> None:
    fill(db, SCRIPTS["partitions"][0])
    db.execute(
        """create sequence tries;
        create function stamp(id int, client int) returns int8 language plpgsql as $$ begin
        if id = 1200 and pg_backend_pid() <> client and nextval('tries') = 1
        then raise serialization_failure; end if; return txid_current(); end $$"""
    )
    db.execute(f"alter table t alter n type int8 using stamp(id, {db.info.backend_pid})")
    query = "select count(distinct n), txid_status(min(n)), min(last_value) from t, tries"
    assert first_row(db, query) == (1, "committed", 2)


CONCURRENT = {
    "insert into other values (1)": "select count(*) = 1 from other",
    "alter table other add b int": "select count(b) = 0 from other",
    "create schema new; create table new.a ()": "select count(*) = 0 from new.a",
    "alter table t add b int default 1": "select bool_and(b = 1) from t",
    "create index i on t (n)": "select id = 7 from t where n = 7",
    "grant select on t to pg_monitor": "select has_table_privilege('pg_monitor', 't', 'select')",
    "insert into child values (3)": "select count(*) = 1 from child join t using (id)",
    "delete from t where id = 4": "select count(*) = 0 from t where s = lpad('4', 450, '0')",
    "truncate t cascade": "select count(*) = 0 from t",
}


@pytest.mark.parametrize("statement", ["alter table t alter s type text using slow(s)", "create index on t (slow(s))"])
def test_other_transactions_commit_during_a_job(gateways: dict[str, Server], db: Connection, statement: str) -> None:
    """Each begins during the job, and commits when the job waits for it or has ended."""
    fill(db, f"{TABLE}; create table other (a int); create table child (id int references t)")
    db.execute(
        "create function slow(s text) returns text immutable language plpgsql as "
        "'begin if s::int = 1190 then perform pg_advisory_xact_lock_shared(1); end if; return s; end'"
    )
    altering, other = [each.connect(dbname=db.info.dbname) for each in gateways.values()]

    def has_ended_or_waits(work: Future[Any]) -> bool:
        waiting = "select from pg_stat_activity where wait_event_type = 'Lock' and wait_event <> 'advisory'"
        return work.done() or bool(db.execute(waiting).fetchall())

    with altering, other, ThreadPoolExecutor(2) as pool:
        for sql, check in CONCURRENT.items():
            db.execute("select pg_advisory_lock(1)")
            altered = pool.submit(altering.execute, statement)
            first_row(db, f"select 1 {JOB_SESSION} and wait_event = 'advisory'")
            begun = pool.submit(other.execute, f"begin; {sql}")
            until(partial(has_ended_or_waits, begun))
            db.execute("select pg_advisory_unlock(1)")
            begun.result()
            until(partial(has_ended_or_waits, altered))
            other.execute("commit")
            altered.result()
            assert first_row(db, check) == (True,), sql
            db.execute("drop index if exists t_slow_idx")
