"""Queries over columns give the row engine's results, at their snapshot, and fall back to it whenever they must.

Method: one node with the default locale. A session with `boreal.analytics = always` learns from a DEBUG message whether
DuckDB has answered. Expected values come from first principles, the row engine or PostgreSQL.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from hashlib import sha256
from itertools import count
from pathlib import Path
from zlib import crc32

import msgspec
import psycopg
import pytest

from deploy.server.admin.api import MemberOrder, send_admin_request
from frontend.columnar.files import SavedColumns
from loadtest import tpch
from loadtest.cpu_time import cpu_time_seconds
from loadtest.target import free_port
from loadtest.tpch_queries import TPCH_QUERIES, text
from tests.columnar.comparison import Comparison, Session, duckdb_processes
from tests.oracle import Oracle
from tests.server import Server
from tests.tiers import needs_full_node, seeds

pytestmark = [pytest.mark.slow, needs_full_node("a gateway saves no columns, and drops them at a large transaction")]

SUM = "select count(*), sum(n) from t"
ENDLESS = "select count(*) from t a, t b, t c, t d where (a.id + b.id + c.id) % 7 > d.id % 5"


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server(analytics_bytes_max="0", locale="", conflict_window_seconds="1") as server:
        yield server
        assert "Traceback" not in server.log.read_text()


@pytest.fixture
def session(server: Server) -> Iterator[Session]:
    with closing(Session(server.dsn)) as session:
        session.execute("drop table if exists t; create table t (id int primary key, n int, s text)")
        session.execute("insert into t select i, 1, (array['a', 'B', 'c'])[i % 3 + 1] from generate_series(1, 1000) i")
        yield session


def on_columns(session: Session, sql: str, *parameters: object) -> list[tuple[object, ...]]:
    """Return a query's rows once DuckDB answers it. A commit of the node's own can make its first snapshot too old."""
    for _ in range(5):
        rows = session.execute(sql, *parameters).fetchall()
        if session.used_columns:
            return rows
    raise AssertionError(session.notices)


def on_rows(session: Session, sql: str, reason: str) -> list[tuple[object, ...]]:
    rows = session.execute(sql).fetchall()
    assert not session.used_columns
    assert reason in session.notices[-1]
    return rows


def wait_until(condition: Callable[[], object]) -> None:
    while not condition():  # bounded by the test's timeout
        time.sleep(0.02)


def test_columns_follow_writes_and_serve_older_snapshots(server: Server, session: Session) -> None:
    assert on_columns(session, SUM) == [(1000, 1000)]
    with closing(Session(server.dsn)) as old:
        old.execute("begin isolation level repeatable read; select from t limit 1")
        session.execute("update t set n = 5 where id <= 10; delete from t where id > 900")
        session.execute("insert into t values (950, 7)")
        session.execute("update t set n = 8 where id = 950")
        # This transaction is large, so that its rows are staged and are not part of its event.
        session.execute(
            "insert into t select i, 0 from generate_series(2001, 13000) i; update t set n = 2 where id = 11"
        )
        session.execute("delete from t where id = 2001")
        assert on_columns(session, SUM) == [(11900, 949)]
        assert old.execute(SUM).fetchall() == [(1000, 1000)]
        assert old.used_columns, "the columns were not loaded again"
        assert on_rows(old, "select count(s) from t", "snapshot is older") == [(1000,)]


def test_columns_follow_ddl(session: Session) -> None:
    assert on_columns(session, SUM) == [(1000, 1000)]
    session.execute(
        "alter table t drop n; alter table t add n numeric(5, 1) default 0.5; insert into t values (0, '', 2)"
    )
    assert repr(on_columns(session, SUM)) == "[(1001, Decimal('502.0'))]"
    session.execute("begin; truncate t")
    assert on_rows(session, SUM, "not available") == [(0, None)]
    session.execute("insert into t select i from generate_series(1, 11000) i; commit")  # written to their final keys
    assert on_columns(session, SUM) == [(11000, 5500)]


@pytest.mark.parametrize(
    ("before", "reason", "total"),
    [
        ("begin; update t set n = 2 where id = 1", "has written", 1001),
        ("begin isolation level serializable", "SERIALIZABLE", 1000),
        ("create temp table t as select 3 n", "temporary", 3),
        ("alter table t alter n type numeric; update t set n = 0.0000001 where id = 1", "cannot represent", 999),
    ],
)
def test_the_row_engine_runs_what_columns_cannot(session: Session, before: str, reason: str, total: int) -> None:
    on_columns(session, SUM)
    session.execute(before)
    session.execute(SUM)
    assert on_rows(session, "select sum(n)::int from t", reason) == [(total,)]


def test_repeated_large_literals_are_left_to_the_row_engine(session: Session) -> None:
    case = f"case s || repeat('x', 100000) {'when s then 1 ' * 30} end"
    assert on_rows(session, f"select count(case when id > 0 then 1 else {case} end) from t", "of that size") == [
        (1000,)
    ]


def test_columns_are_used_again_when_a_nan_has_been_removed(session: Session) -> None:
    session.execute("alter table t alter n type numeric")
    on_columns(session, SUM)
    session.execute("update t set n = 'NaN' where id = 1; commit; update t set n = 1 where id = 1")
    assert on_rows(session, SUM, "cannot represent") == [(1000, 1000)]
    assert on_columns(session, SUM) == [(1000, 1000)]


def test_errors_are_those_of_the_row_engine(session: Session) -> None:
    assert session.outcome("select sum(n / (id - 7)) from t") == "22012"
    assert session.outcome("select count(*) from t where id + 2147483000 > 5") == "22003"
    assert session.outcome("select (select id from t where n = 1) from t group by 1") == "21000"
    assert on_columns(session, "select sum(id::numeric * 1e12 * 1e12) from t") == [(500500 * 10**24,)]


_DATES = ("'infinity'", "'-infinity'", "'0044-03-15 BC'", "'290000-01-01'")
_NUMBERS = ("-44", "0", "12", "290000", "1e15")
_OF_TIMES = {
    **dict.fromkeys(
        ["date_trunc('day', at)", "date_trunc('year', at::timestamptz)", "d::timestamp", "at::date"], _DATES
    ),
    **dict.fromkeys(["d + 1", "d - 1"], _DATES),
    **dict.fromkeys(["extract(year from d)", "extract(month from at)", "date_part('hour', at)"], _NUMBERS),
}


@pytest.mark.long
@pytest.mark.parametrize(
    "extreme", [_DATES[0], *[pytest.param(each, marks=pytest.mark.release) for each in _DATES[1:]]]
)
def test_duckdb_does_not_simplify_away_the_checks_of_dates(session: Session, extreme: str) -> None:
    session.execute("drop table t; create table t (d date, at timestamp)")
    session.execute(f"insert into t values ({extreme}, {extreme}), ('2026-02-01', '2026-02-01')")
    tests = [f"{value} is {negation} null" for value in _OF_TIMES for negation in ("", "not")]
    tests += [
        f"{value} {sign} {each}" for value, some in _OF_TIMES.items() for each in some for sign in ("=", "<", ">=")
    ]
    on_columns(session, "select count(*) from t where d > '2000-01-01' and at is not null")
    queries = [f"select count(*) from t where {test}" for test in (*tests, "d = at", "d < at")]
    assert [
        sql for sql in queries if session.outcome(sql) != session.outcome(sql, setting="boreal.analytics=off")
    ] == []


def test_collations_are_left_to_the_row_engine(session: Session) -> None:
    ordered = "select s, count(*) from t where s <> '' group by s order by s"
    assert on_columns(session, ordered) == [("a", 333), ("B", 334), ("c", 333)]
    plan = [line.strip(" ->").split("  (")[0] for (line,) in session.execute(f"explain {ordered}")]  # type: ignore[attr-defined]
    assert [plan[0], plan[2], plan[3]] == ["Sort", "Custom Scan (DuckDB)", "HashAggregate"]
    assert "Seq Scan on t" in plan
    session.execute(
        "create collation if not exists blind (provider = icu, locale = 'und-u-ks-level2', deterministic = false);"
        "alter table t add b text collate blind; update t set b = case when id % 2 = 0 then upper(s) else lower(s) end"
    )
    for select in (
        "min(s), max(s) from t", "count(*) from t where s < 'b'", "greatest(s, 'b') from t",
        "s from t order by s limit 1",
        "count(*) from t where s ilike 'b'", "count(distinct b) from t", "count(*) from t group by b",
        "count(*) from t where b = 'A' or b in ('C', 'x')", "count(*) from (select distinct b from t) q",
        "count(*) from (select b from t union select b from t) q", "count(*) from t where b like 'a'",
        "count(*) from t where b in (select b from t where id = 1)",
        "count(*) from t join (values ('A')) v (b) using (b)",
        "count(*) from t where nullif(b, 'a') is distinct from 'c'", "count(*) from t where b = any (array['A'])",
        "min(s collate \"C\") from t",
    ):  # fmt: skip
        assert session.outcome(f"select {select}") == session.outcome(
            f"select {select}", setting="boreal.analytics = off"
        )


def test_privileges_and_row_security_apply(session: Session) -> None:
    on_columns(session, SUM)
    session.execute("drop role if exists analyst; create role analyst; set role analyst")
    assert session.outcome(SUM) == "42501"
    session.execute("reset role; grant select on t to analyst; alter table t enable row level security")
    session.execute("create policy own on t using (id % 10 = current_setting('my.digit')::int); set role analyst")
    session.execute("set my.digit = 1")
    assert on_columns(session, "select count(*), min(id) from t") == [(100, 1)]
    session.execute("set my.digit = 2")
    assert on_columns(session, "select count(*), min(id) from t") == [(100, 2)]
    # Falling back to the row engine would reveal that a hidden row has the id 7. DuckDB would join after filtering.
    session.execute("reset role; create table allowed as select id from t where id % 10 = 2")
    session.execute("grant select on allowed to analyst; alter policy own on t using (id in (table allowed))")
    session.execute("set role analyst")
    assert on_columns(session, "select count(*) from t where 1 / (id - 7) = 0") == [(100,)]
    assert on_columns(session, "select count(*) from t where (case id when 7 then 1e9 end)::smallint is null") == [
        (100,)
    ]
    assert on_columns(session, "select count(*) from t where (case id when 7 then 1e17 end) * 1e17 * 1e17 is null") == [
        (100,)
    ]


@pytest.mark.parametrize(
    ("condition", "uses_columns"),
    [("id in (select id from t where id <> 7)", True), ("extract(year from day) = 2020", False)],
)
def test_a_fallback_does_not_reveal_hidden_rows(session: Session, condition: str, uses_columns: bool) -> None:
    """DuckDB cannot compute with an infinite date. Whether it tries must not depend on a guess about a hidden row."""
    session.execute("alter table t add day date default '2020-01-01'")
    session.execute("update t set day = 'infinity', n = 5 where id = 7")
    session.execute("drop table if exists guesses; create table guesses as select i, i n from generate_series(4, 5) i")
    # The transaction cannot take a newer snapshot, so every column that it reads must be loaded before it begins.
    on_columns(session, "select sum(id), sum(n), count(day) from t")
    on_columns(session, "select sum(i), sum(n) from guesses")
    session.execute(f"begin; create view v with (security_barrier) as select * from t where {condition}")
    for guess in (4, 5):
        for rest in (f"where n = {guess} and day > now()", f"join guesses using (n) where i = {guess}"):
            assert session.execute(f"select count(*) from v {rest}").fetchall() == [(0,)]
            assert session.used_columns == uses_columns


def test_a_cursor_does_not_use_an_index_that_is_newer_than_its_snapshot(server: Server, session: Session) -> None:
    session.execute("alter table t add doc jsonb default '0'; update t set n = id; create index t_n on t (n)")
    session.execute("analyze t")
    query = "select doc, (select count(*) from t where id % 2 = 0) from t where n = 5"
    assert on_columns(session, query) == [(0, 500)]
    session.execute(f"begin isolation level read committed; declare c cursor for {query}")
    with closing(Session(server.dsn)) as other:
        other.execute("reindex index t_n")
    session.execute("select from t limit 1")
    assert session.execute("fetch all from c").fetchall() == [(0, 500)]


def test_a_sorted_subquery_stays_in_order_when_it_is_joined(session: Session) -> None:
    ordered = "select id from (select id from t order by id desc) q"
    for rest in ("where id in (select id from t where n = 1)", "left join t using (id)"):
        assert on_columns(session, f"{ordered} {rest} limit 3") == [(1000,), (999,), (998,)]


def test_parameters_cursors_and_copy(session: Session) -> None:
    on_columns(session, SUM)
    # A short query would end on the fast path of the extended protocol.
    sql = "select count(*) from t a, t b where a.id <= %s and a.s = any (%s) and a.n + b.n > 0"
    for limit in (900, 800, 900):
        assert on_columns(session, sql, limit, ["a", "B", "c"]) == [(limit * 1000,)]
    with session.connection.cursor().copy(f"copy ({SUM}) to stdout") as copy:
        assert b"".join(copy) == b"1000\t1000\n"
    session.execute(f"begin; declare c cursor for {SUM}; delete from t")
    assert on_columns(session, "fetch c") == [(1000, 1000)]


def test_cancel_timeout_and_kill(server: Server, session: Session) -> None:
    on_columns(session, SUM)
    (process,) = duckdb_processes(server)
    assert session.outcome(ENDLESS, setting="statement_timeout = 200") == "57014"

    def is_idle() -> bool:
        before = cpu_time_seconds(process)
        time.sleep(0.05)
        return cpu_time_seconds(process) == before

    wait_until(is_idle)
    assert duckdb_processes(server) == [process], "the query was interrupted, not the process ended"
    os.kill(process, signal.SIGSTOP)
    threading.Timer(0.2, os.kill, [process, signal.SIGKILL]).start()
    assert on_rows(session, SUM, "not available") == [(1000, 1000)]
    assert on_columns(session, SUM) == [(1000, 1000)]


def test_the_work_of_duckdb_is_metered(session: Session) -> None:
    def explained(sql: str) -> dict[str, dict[str, float]]:
        return on_columns(session, f"explain (analyze, verbose, format json) {sql}")[0][0][0]  # type: ignore[index, no-any-return]

    found = explained("select count(*) from t a, t b, t c where c.id < 8 and (a.id + b.id) % 7 > c.id")
    (estimate,) = [value for key, value in found.items() if "DPU" in key]
    assert estimate["Compute"] >= found["Plan"]["DuckDB Time"] / 1000 > 0
    assert estimate["Read"] > explained(SUM)["Statement DPU Estimate"]["Read"]


def test_the_work_of_duckdb_is_metered_in_a_forked_worker() -> None:
    with Server(slice_ms_max="0", analytics_bytes_max="0") as server, closing(Session(server.dsn)) as session:
        session.execute("create table t as select i id, 1 n from generate_series(1, 1000) i")
        test_the_work_of_duckdb_is_metered(session)


@pytest.mark.release
def test_the_cpu_time_of_a_statement_continues_in_a_forked_worker(session: Session) -> None:
    """Columns are built when queries have used enough CPU time, most of it in forked workers."""
    sql = "explain (analyze, verbose, format json) select count(*) from generate_series(1, 3000000) i where i % 7 = 0"
    for _ in range(4):
        ((document,),) = session.execute(sql).fetchall()
        assert document[0]["Statement DPU Estimate"]["Compute"] > 0.02  # type: ignore[index]


def test_columns_are_built_when_they_pay_and_end_with_the_node() -> None:
    with Server(slice_ms_max="0", analytics_bytes_max=str(24 << 20)) as server, closing(Session(server.dsn)) as session:
        session.execute("reset boreal.analytics; create table t as select i id, 1 n from generate_series(1, 50000) i")
        assert session.execute("select n from t where id = 7").fetchall() == [(1,)]
        assert not duckdb_processes(server)
        while not session.used_columns:  # in a forked worker, which asks the node
            assert session.execute("select sum(n::numeric * id * id) from t").fetchall() == [(41667916675000,)]
        (process,) = duckdb_processes(server)
        assert server.process is not None
        assert "duckdb" not in Path(f"/proc/{server.process.pid}/maps").read_text()

        session.execute("set boreal.analytics = always")
        session.execute("create table wide as select repeat('x', 30000) || i s from generate_series(1, 1000) i")
        assert on_rows(session, "select sum(length(s)) from wide", "") == [(30002893,)]
        wait_until(lambda: session.execute("select count(s) from wide") and "been dropped" in server.log.read_text())
        files = [path.readlink() for path in Path(f"/proc/{process}/fd").iterdir()]
        spilled = {file for file in files if file.is_file() and file.parent != server.data / "columns"}
        assert spilled == {server.log}
        server.kill()
        wait_until(lambda: not Path(f"/proc/{process}/maps").exists() or not Path(f"/proc/{process}/maps").read_text())


def test_a_table_that_gains_a_child_includes_its_rows(server: Server) -> None:
    query = "select count(*), sum(n) from forebear"
    with closing(Session(server.dsn)) as session:
        session.execute("create table forebear (n int); insert into forebear values (1), (2)")
        assert on_columns(session, query) == [(2, 3)]
        session.execute("create table heir (s text, n int); insert into heir values ('', 10)")
        session.execute("alter table heir inherit forebear")
        assert on_columns(session, query) == [(3, 13)]
        assert on_columns(session, query.replace("from", "from only")) == [(2, 3)]
        session.execute("drop table forebear cascade")


def saved_files(server: Server) -> list[Path]:
    """Return the Parquet files whose descriptions have been written."""
    files = (server.data / "columns").glob("*.parquet")
    return [file for file in files if file.with_name(file.name.partition("-")[0]).exists()]


@pytest.mark.long
def test_saved_columns_are_brought_up_to_date_from_the_journal(tmp_path: Path) -> None:
    """A wrong value is planted in the file, which is the only way to see that a result has come from there."""
    query = "select count(*), sum(n), sum(length(s)) from t"
    with Server(tmp_path / "a=b [*]'", analytics_bytes_max="0") as server:

        def after_restart(sql: str) -> list[tuple[object, ...]]:
            server.kill()
            server.start()
            with closing(Session(server.dsn)) as session:
                session.execute(sql)
                return on_columns(session, query)

        create = "create table t (id int primary key, n numeric, s text); create table other (s text)"
        rows = "insert into t select i, 1, 'a' from generate_series(1, 1000) i"
        assert after_restart(f"{create}; {rows}") == [(1000, 1000, 1000)]
        wait_until(lambda: saved_files(server))
        (file,) = saved_files(server)
        original = file.read_bytes()
        (tmp_path / "file").write_bytes(original)
        planted = f"select * replace (if(a1 = 1, 'abc', a3) as a3) from read_parquet('{tmp_path}/file')"
        program = "import duckdb, sys; duckdb.execute(sys.argv[1])"
        subprocess.run([sys.executable, "-c", program, f"copy ({planted}) to '{tmp_path}/new.parquet'"], check=True)
        file.write_bytes((tmp_path / "new.parquet").read_bytes())
        description = file.with_name(file.name.partition("-")[0])
        saved = msgspec.msgpack.decode(description.read_bytes()[4:], type=SavedColumns)
        data = msgspec.msgpack.encode(msgspec.structs.replace(saved, digest=sha256(file.read_bytes()).digest()))
        description.write_bytes(crc32(data).to_bytes(4) + data)

        with server.connect() as connection:
            for number in range(2, 202):  # more records than one step reads
                connection.execute("update t set n = n + 1 where id = %s", [number % 50 + 2])
            connection.execute("insert into t select i, 0, '' from generate_series(2001, 13000) i")  # several parts
            connection.execute("update t set s = repeat('x', 1200000) where id = 3")  # a value in pieces
        expected = [(11900, 1100, 900 + 1199999 + 2)]
        assert after_restart("delete from t where id between 901 and 1000; insert into other values ('')") == expected
        file.write_bytes(original)
        assert after_restart("") == [(11900, 1100, 900 + 1199999)]
        assert "wrong checksum" in server.log.read_text()

        wait_until(lambda: saved_files(server) not in ([], [file]) and not file.exists())
        with server.connect() as connection:
            connection.execute("drop table t")
        wait_until(lambda: not [*file.parent.iterdir()])


LARGE = """
create table t (id int primary key, n numeric, s text, d date);
create table bag (id int, n numeric(9, 2), s text) partition by hash (id);
create table bag0 partition of bag for values with (modulus 2, remainder 0);
create table bag1 partition of bag for values with (modulus 2, remainder 1);
insert into t select i, i % 1000 * 0.5, md5(i::text), date '2020-01-01' + i % 999 from generate_series(1, 500000) i;
insert into bag select id % 50000, n, left(s, 3) from t where id <= 200000
"""
LARGE_CHANGES = [
    "",
    "update t set n = n + 0.125 where id % 997 = 0; delete from bag where id % 991 = 0",
    "update t set id = -id where id between 1000 and 21000; update bag set id = id + 1 where id < 3000",
    "alter table t add e int default 7; update t set e = null, s = null where id % 499 = 0",
    "delete from t where id > 300000",  # More than is read from the journal.
    "truncate bag0; insert into bag select id, n, s from t where id between 100000 and 120000",
]
LARGE_QUERIES = [
    "select d, count(*), count(s), sum(n), sum(id), max(s) from t group by d",
    "select count(*), sum(bag.n), sum(length(bag.s)), min(t.s) from bag left join t using (id)",
    "select * from t where id % 499 = 0 and n >= 0 order by n, id limit 2000",
]


@pytest.mark.release
@pytest.mark.timeout(1800)
def test_large_tables_after_restarts() -> None:
    """The node is stopped or killed right after a change, and while another client writes."""

    def write() -> None:
        with suppress(psycopg.OperationalError), server.connect() as connection:
            for number in count(400):
                connection.execute("update t set n = n + 1 where id = %s", [number])

    with Server(analytics_bytes_max="0") as server:
        with server.connect() as connection:
            connection.execute(LARGE)
        for number, change in enumerate([*LARGE_CHANGES, ""]):
            with closing(Session(server.dsn)) as session:
                session.execute("analyze")
                for query in LARGE_QUERIES:
                    found = Counter(map(repr, on_columns(session, query)))
                    session.execute("set boreal.analytics = off")
                    assert found == Counter(map(repr, session.execute(query))), (number, query)
                    session.execute("set boreal.analytics = always")
                wait_until(lambda: saved_files(server))
                (writer := threading.Thread(target=write)).start()
                session.execute(change)
            server.kill() if number % 3 else server.stop()
            writer.join()
            server.start()
        assert "Traceback" not in server.log.read_text()


@pytest.mark.release
def test_a_non_voting_replica_serves_reports_without_columns_at_the_voter() -> None:
    ports = free_port(), free_port()
    common = {"members": f"first=127.0.0.1:{ports[0]}", "peer_tls": "off", "analytics_bytes_max": "0"}
    non_voting = {"roles": "storage,frontend", "peer_host": "127.0.0.1", "peer_port": str(ports[1])}
    with Server(node_id="1", node_name="first", **common) as first, first.connect() as writer:
        send_admin_request(first.data, MemberOrder("add", "reports", "127.0.0.1", ports[1]))
        writer.execute("create table t as select i id, 1 n from generate_series(1, 1000) i")
        with Server(node_id="2", node_name="reports", **common, **non_voting) as reports:
            for total in range(1001, 1004):
                writer.execute("update t set n = n + 1 where id = 1")
                with closing(Session(reports.dsn)) as session:
                    assert on_columns(session, SUM) == [(1000, total)]
                    writer.execute("insert into t select 0, 0 from generate_series(1, 11000)")
                    assert on_columns(session, SUM) == [(12000, total)]
                wait_until(lambda: saved_files(reports))
                reports.kill()
                writer.execute("delete from t where id = 0")
                reports.start()
            assert "cannot be used" not in reports.log.read_text()
        assert not (first.data / "columns").exists()


def test_erasure_stops_the_process_and_deletes_its_files(server: Server, session: Session) -> None:
    on_columns(session, SUM)
    wait_until(lambda: saved_files(server))
    (process,) = duckdb_processes(server)
    command = [
        sys.executable,
        "-m",
        "deploy.cli",
        "data",
        "history",
        "erase",
        "--data",
        str(server.data),
        "--before",
        "now",
        "--yes",
    ]
    subprocess.run(command, check=True, capture_output=True)
    wait_until(lambda: process not in duckdb_processes(server))
    assert not (server.data / "columns").exists()
    assert on_columns(session, SUM) == [(1000, 1000)]


@pytest.fixture
def oracle_dsn(oracle: Oracle) -> Iterator[str]:
    """Yield the DSN of a new database in PostgreSQL, and drop it afterwards."""
    with psycopg.connect(oracle.dsn, autocommit=True) as connection:
        connection.execute("create database columnar")
        yield f"{oracle.dsn} dbname=columnar"
        connection.execute("drop database columnar with (force)")


def test_random_queries(oracle_dsn: str) -> None:
    with Server(analytics_bytes_max="0") as server:
        comparison = Comparison(server, oracle_dsn, seed=0, kill_seconds=3.0)
        reports = [*comparison.run(60)]
    assert not reports, "\n\n".join(reports)
    assert comparison.counts["on columns, with rows"] >= 10, comparison.reasons


@pytest.mark.fuzz(5)
@pytest.mark.release
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("seed", seeds([0]))
def test_many_random_queries(seed: int) -> None:
    subprocess.run([sys.executable, "-m", "tests.columnar", "--queries", "100", "--seed", str(seed)], check=True)


@pytest.mark.release
def test_tpch(oracle_dsn: str) -> None:
    with Server(analytics_bytes_max="0") as server, closing(Session(server.dsn)) as session:
        expected = Session(oracle_dsn, is_boreal=False)
        for each in (session, expected):
            tpch.load(each.connection, 0.01)
            each.execute("analyze")
        for query in TPCH_QUERIES:
            sql = text(query, 0.01)
            assert repr(on_columns(session, sql)) == repr(expected.execute(sql).fetchall()), query.number
        expected.close()


@pytest.mark.release
def test_the_fork_server_of_the_service_does_not_import_duckdb() -> None:
    program = "import sys, deploy.control.service.fork_server as it; it.preload(); sys.exit('duckdb' in sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_geometric_values_are_left_to_the_row_engine(session: Session) -> None:
    session.execute("alter table t add at point default '(1,2)'")
    assert on_columns(session, SUM) == [(1000, 1000)]
    assert on_rows(session, "select sum(at[1]) from t where at <@ box '(0,0),(2,2)'", "") == [(2000,)]
    assert on_rows(session, "select count(*) from t where point(id, n) <@ circle '(0,1),3'", "") == [(3,)]
