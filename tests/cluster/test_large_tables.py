"""Index builds, rewrites and queries at a gateway, on a table that is larger than any transaction can be.

Method: the members have no tables, and `transaction_bytes_max` stands in for small disks.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from tests.server import Server

pytestmark = [pytest.mark.release, pytest.mark.timeout(900), pytest.mark.xdist_group("large_tables")]

ROWS, BATCH = 6000, 1000


@pytest.fixture(scope="module")
def gateway() -> Iterator[Server]:
    node = Server(transaction_bytes_max=str(400_000), range_bytes_max="400000", vector_index_bytes_max="1")
    node.become_gateway()
    with node:
        with node.connect() as db:
            db.execute("create extension vector; create table t (id int primary key, n int, s text, v vector(2))")
            for low in range(0, ROWS, BATCH):
                db.execute(
                    "insert into t select i, i / 1000, lpad(i::text, 100, '0'), array[i, 0]::vector "
                    f"from generate_series({low}, {low + BATCH - 1}) i".encode()
                )
        yield node


def test_a_plain_index_build_reports_progress_and_resumes_after_a_kill(gateway: Server) -> None:
    progress = "select tuples_done, tuples_total, command from pg_stat_progress_create_index where tuples_done > 0"
    with gateway.connect() as db, gateway.connect() as builder, ThreadPoolExecutor(1) as pool:
        building = pool.submit(builder.execute, "create unique index by_s on t (s)")
        while (seen := db.execute(progress.encode()).fetchone()) is None and not building.done():
            time.sleep(0.005)
        assert seen is None or seen[1:] == (ROWS, "CREATE INDEX")
        gateway.kill()
        print(f"killed at {seen}: {building.exception()!r}")
    gateway.start()
    with gateway.connect() as db:
        assert db.execute(
            "select sys.wait_for_job(job_id) from sys.jobs where object_name = 'public.by_s'"
        ).fetchall() == [(True,)]
        db.execute("set enable_seqscan = off")
        query = "select id from t where s > '' order by s"
        assert "by_s" in str(db.execute(f"explain {query}".encode()).fetchall())
        assert db.execute(query.encode()).fetchall() == [(number,) for number in range(ROWS)]
        db.execute("alter table t add unique using index by_s; alter table t drop constraint by_s")


def test_a_failed_plain_build_leaves_no_index(gateway: Server) -> None:
    with gateway.connect() as db:
        with pytest.raises(psycopg.errors.UniqueViolation) as raised:
            db.execute("create unique index by_n on t (n)")
        assert raised.value.diag.constraint_name == "by_n"
        db.execute("create index by_n on t (n)", prepare=True)
        jobs = db.execute("select status from sys.jobs where object_name = 'public.by_n' order by 1").fetchall()
        assert jobs == [("completed",), ("failed",)]


def test_what_needs_one_transaction_is_refused_with_a_hint_that_works(gateway: Server) -> None:
    with gateway.connect() as db:
        for sql in ("alter table t alter n type bigint", "alter table t add unique (s)", "create index on t (s)"):
            with pytest.raises(psycopg.errors.ProgramLimitExceeded, match="outside a transaction block"):
                db.execute(f"select 1; {sql}".encode())
            db.execute(sql.encode())
        db.execute("create temporary table other ()")
        with pytest.raises(psycopg.errors.ProgramLimitExceeded, match="temporary objects"):
            db.execute("alter table t alter n type int")


def test_aggregates_and_vector_searches_need_no_copy_of_the_table(gateway: Server) -> None:
    with gateway.connect() as db:
        groups = db.execute("select n, count(*) from t group by n order by n").fetchall()
        assert groups == [(number, 1000) for number in range(ROWS // 1000)]
        db.execute("create index on t using hnsw (v vector_l2_ops)")
        assert db.execute("select id from t order by v <-> '[4000.1,0]' limit 2").fetchall() == [(4000,), (4001,)]
