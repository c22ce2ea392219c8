"""Goal: DDL on a table that fits into no transaction gives PostgreSQL's results, and survives cancels and crashes.

Method: two gateways with a small `transaction_bytes_max`. The function `gate` holds a job at one row until the test
opens it.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest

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
        "insert into t (id) values (5000)",
        "*alter table t alter i type bigint using nullif(i, 1100)",
        "set timezone = 'Asia/Tokyo'; grant all on schema public to pg_monitor; alter table t owner to pg_monitor",
        "set role pg_monitor; set default_transaction_isolation = serializable",
        "create function f() returns text language plpgsql as 'begin return current_user || to_timestamp(0); end'",
        "*alter table t add who text default f()",
        "create function spy() returns int language plpgsql as 'begin return (select id from child); end'",
        "*alter table t alter n type int using case when id = 1200 then spy() end",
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
    with ScaleOut(gateways=2, transaction_bytes_max="400000") as cluster:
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
