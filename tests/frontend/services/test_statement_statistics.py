"""Tests of pg_stat_statements: call counts, execution times and the privileges needed to see them.

Method: query the extension on a real node as monitoring tools do, and feed the collector more statements than it
retains.
"""

from __future__ import annotations

import math
import random
import sys
from collections.abc import Iterator
from statistics import pstdev

import psycopg
import pytest

from frontend.services import statement_statistics
from frontend.services.statement_statistics import StatementStatistics, StatementTimings
from frontend.transaction.region_waits import CAUSES
from tests.compat.test_pg_dump import run
from tests.server import Server


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server() as server, server.connect() as connection:
        connection.execute("create extension pg_stat_statements")
        connection.execute("create table t (id int primary key)")
        connection.execute("create role app login")
        yield server


def test_statements_that_differ_only_in_literals_share_an_entry(server: Server) -> None:
    with server.connect() as connection, server.connect() as observer:
        simple = psycopg.ClientCursor(connection)
        observer.execute("set pg_stat_statements.track = 'none'")
        observer.execute("select pg_stat_statements_reset()")
        for number in (1, 2, 3):
            simple.execute(f"insert into t values ({number})")
            connection.execute("select id from t where id = %s", (number,), prepare=True)
        simple.execute("select pg_sleep(0.02)")
        with pytest.raises(psycopg.errors.DivisionByZero):
            simple.execute("select 1 / 0")
        found = observer.execute(
            "select query, calls, mean_exec_time between min_exec_time and max_exec_time,"
            " query like '%sleep%' and total_exec_time >= 20 from pg_stat_statements join pg_database d on d.oid = dbid"
            " where datname = 'postgres' and userid = 'postgres'::regrole order by query collate \"C\""
        ).fetchall()
        assert found == [
            ("insert into t values ($1)", 3, True, False),
            ("select id from t where id = $1", 3, True, False),
            ("select pg_sleep($1)", 1, True, True),
        ]
        assert observer.execute("select pg_stat_statements_reset()").fetchone() == ("",)  # void, which is not NULL
        assert observer.execute("select count(*) from pg_stat_statements").fetchone() == (0,)


def test_prepared_statements_are_counted_exactly(server: Server) -> None:
    """This includes executions after a reset, and in a transaction whose COMMIT completes asynchronously."""
    with server.connect() as connection, server.connect() as observer:
        observer.execute("set pg_stat_statements.track = 'none'")
        for count in (3, 2):
            observer.execute("select pg_stat_statements_reset()")
            for number in range(count):
                with connection.transaction():
                    connection.execute("select id + 1 from t where id = %s", (number,), prepare=True)
                    connection.execute("update t set id = id where id = %s", (number,), prepare=True)
                connection.execute("update t set id = id where id = %s", (number,), prepare=True)
            found = observer.execute(
                "select query, calls from pg_stat_statements where query ~ '^(sel|upd|COM)'"
            ).fetchall()
            assert dict(found) == {
                "select id + 1 from t where id = $1": count,
                "update t set id = id where id = $1": 2 * count,
                "COMMIT": count,
            }


def test_each_statement_of_a_pipeline_gets_its_own_time_and_bytes(server: Server) -> None:
    """The last statement takes the fast path while the timing of the one before is still open."""
    with server.connect() as connection:
        connection.execute("create table piped as select 1 as id; alter table piped add primary key (id)")
        for _ in range(3):
            with connection.pipeline():
                connection.execute("select pg_sleep(0.02) as piped")
                connection.execute("select id from piped where id = %s", (1,))
        found = connection.execute(
            "select query, calls, total_exec_time >= 60 or query !~ 'sleep', bytes_read > 0 from sys.statements"
            " where query ^@ 'select' and query ~ 'piped' order by bytes_read"
        )
        assert found.fetchall() == [
            ("select pg_sleep($1) as piped", 3, True, False),
            ("select id from piped where id = $1", 3, True, True),
        ]


def test_unprivileged_roles_cannot_see_query_texts_reset_or_enable_tracking(server: Server) -> None:
    with server.connect() as connection, server.connect(user="app") as other:
        connection.execute("set pg_stat_statements.track = 'all'")
        connection.execute("select 'mine'")
        seen = other.execute("select distinct queryid, query from pg_stat_statements").fetchall()
        assert seen == [(None, "<insufficient privilege>")]
        for sql in ("select pg_stat_statements_reset()", "set pg_stat_statements.track = 'all'"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                other.execute(sql)


def test_the_view_belongs_to_the_extension(server: Server) -> None:
    with server.connect() as connection:
        connection.execute("create schema s")
        connection.execute("drop extension pg_stat_statements")
        with pytest.raises(psycopg.errors.UndefinedTable):
            connection.execute("select * from pg_stat_statements")
        connection.execute("create extension pg_stat_statements schema s")
        assert connection.execute("select count(*) from s.pg_stat_statements").fetchone()
        dumped = run("pg_dump", server, "--schema-only")
        assert "CREATE EXTENSION IF NOT EXISTS pg_stat_statements WITH SCHEMA s" in dumped
        assert "s.pg_stat_statements" not in dumped  # Neither the view nor its privileges are dumped.
        connection.execute("create database source")
        with server.connect(dbname="source") as source:
            source.execute("create extension pg_stat_statements")
        connection.execute("create database copied template source")
        with server.connect(dbname="copied") as copied:
            copied.execute("drop extension pg_stat_statements")
            with pytest.raises(psycopg.errors.UndefinedTable):
                copied.execute("select * from pg_stat_statements")
        connection.execute("drop extension pg_stat_statements")
        connection.execute("create extension pg_stat_statements")


def add(statistics: StatementStatistics, sql: str, seconds: float) -> StatementTimings:
    """Record one execution, as a session does."""
    times = statistics.times(1, 2, sql)
    times.latest.append(seconds)
    return times


def test_least_used_entries_are_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(statement_statistics, "STATEMENTS_MAX", 100)
    monkeypatch.setattr(statement_statistics, "_EVICTION_COUNT", 5)
    statistics = StatementStatistics()
    for seconds in (0.001, 0.002, 0.006):
        add(statistics, "select a", seconds)
    for number in range(1, 1000):
        add(statistics, f"select a{'b' * number}", 1)
    rows = list(statistics.rows())
    assert len(rows) <= 100
    (kept,) = (row for row in rows if row.text == "select a")
    assert (kept.calls, kept.total_ms, kept.min_ms, kept.max_ms) == (3, pytest.approx(9), 1, 6)
    assert kept.deviation_ms == pytest.approx(math.sqrt(14 / 3))


def test_a_statement_that_was_slow_once_outlasts_a_flood_of_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(statement_statistics, "STATEMENTS_MAX", 100)
    monkeypatch.setattr(statement_statistics, "_EVICTION_COUNT", 5)
    statistics = StatementStatistics()
    add(statistics, "select slow", 5)
    for number in range(1000):
        add(statistics, f"select a{number}", 0.001)
    assert "select slow" in [row.text for row in statistics.rows()]


@pytest.mark.parametrize(
    ("sql", "shown"),
    [
        ("begin; update t1 set a = {0}; commit", "begin; update t1 set a = $1; commit"),
        ("select \"2 é\", E'\\'{0}', 'it''s {0}'", 'select "2 é", $1, $2'),
        ("do $$ begin perform f({0}, '{0}'); end $$", "do $$ begin perform f($1, $2); end $$"),
        ("insert into t values " + "({0}, 'x'), " * 5000, "insert into t values ($1, $2), ($3, $4), "),
        ("select a from t where id = $1 limit 1 /* trace {0} */", "select a from t where id = $1 limit 1"),
    ],
    ids=["several statements", "escapes", "dollar quotes", "long", "parameters and a comment"],
)
def test_texts_that_the_plan_cache_cannot_lift_lose_their_values_too(sql: str, shown: str) -> None:
    statistics = StatementStatistics()
    for number in (41, 42):
        add(statistics, sql.format(number), 1)
    (row,) = statistics.rows()
    assert row.calls == 2
    assert row.text.startswith(shown)


LITERALS = [
    "'mona'", "'$2b$12$mona'", "E'\\' $5 mona'", "E'a'\n'\\' mona'", "'\\'", "'/* mona'", "'$$ mona'",
    "$$mona$$", "$é$ $$ mona$é$", "$$it's mona$$", '$$5" mona$$', "$$-- mona$$", "$$a$'b' mona$$", "$$mona $1$$",
]  # fmt: skip


@pytest.mark.parametrize(
    ("sql", "shown"),
    [
        ("select {0}, 'mona'; select 7", "select $1, $2; select $3"),
        ('select a$1, b$$, "it\'s $1", {0}, 7', 'select a$1, b$$, "it\'s $1", $1, $2'),
        ("select /* /* $1 */ it's mona */ {0}, -- it's\n7", "select $1, $2"),
        ("do $do$ begin perform f({0}, 7); end $do$", "do $do$ begin perform f($1, $2); end $do$"),
        ("create function f(int) as $f$ select $1, {0} $f$", "create function f(int) as $f$ select $1, $1 $f$"),
        ("insert into t values (" + "{0}, " * 5000, "insert into t values ($1, $2, $3, "),
    ],
    ids=["several statements", "names", "comments", "block", "function", "long"],
)
def test_no_form_of_literal_is_kept_in_a_text_without_parameters(sql: str, shown: str) -> None:
    for literal in LITERALS:
        text = StatementStatistics().times(1, 2, sql.format(literal)).text
        assert " ".join(text.split()).startswith(shown), literal
        assert "mona" not in text, literal


@pytest.mark.parametrize("sql", ["select a", "select 1", "select $1", "select 1; select 2", "select password"])
def test_the_mark_of_a_tool_is_kept(sql: str) -> None:
    for mark in statement_statistics.TOOL_MARKS:
        assert StatementStatistics().times(1, 2, mark + sql).text.startswith(f"{mark}select")


@pytest.mark.parametrize("length", [100, 5000, 50_000])
def test_a_repeated_text_is_scanned_only_once(length: int) -> None:
    statistics, sql = StatementStatistics(), f"select {'a' * length} from t where id = $1"
    times = statistics.times(1, 2, sql)
    assert statistics.known(1, 2)[sql] is times


@pytest.mark.parametrize("length", [10, 5000])
def test_the_cache_of_texts_is_bounded(monkeypatch: pytest.MonkeyPatch, length: int) -> None:
    monkeypatch.setattr(statement_statistics, "KNOWN_BYTES_MAX", 50_000)
    statistics = StatementStatistics()
    for number in range(500):
        statistics.times(1, 2, f"select '{number:{length}}'")
        assert sum(map(sys.getsizeof, statistics.known(1, 2))) <= 50_000 + 2 * length + 100


def test_statistics_cover_all_executions() -> None:
    """The totals do not depend on how many timings are merged into them at a time."""
    draw = random.Random(7).expovariate
    runs = [draw(1000) for _ in range(2050)]
    statistics = StatementStatistics()
    for count, seconds in enumerate(runs):
        add(statistics, "select a", seconds)
        if count % 1000 == 0:
            statistics.gather()
    (row,) = statistics.rows()
    assert (row.calls, row.min_ms, row.max_ms) == (len(runs), 1000 * min(runs), 1000 * max(runs))
    assert row.total_ms == pytest.approx(1000 * sum(runs))
    assert row.deviation_ms == pytest.approx(1000 * pstdev(runs))


def test_no_secret_is_kept() -> None:
    statistics = StatementStatistics()
    add(statistics, "alter role app password 'sesame'", 1)
    add(statistics, "alter role app password $$sesame$$", 1)
    assert not any("sesame" in row.text for row in statistics.rows())


def test_entry_without_executions_has_no_row() -> None:
    """A session looks up the entry of a prepared statement before the first execution, which may then fail."""
    statistics = StatementStatistics()
    pending = statistics.times(10, 5, "select a from t")
    add(statistics, "select b from t", 0.001)
    (row,) = statistics.rows()
    assert (row.calls, pending.calls) == (1, 0)
    statistics.reset(0, 0, row.number)
    pending.latest.append(0.002)
    assert [each.number for each in statistics.rows()] == [pending.query_id]


def test_statistics_that_were_saved_with_fewer_causes_of_waits_get_all() -> None:
    old, new = StatementStatistics(), StatementStatistics()
    add(old, "select a from t", 0.001).region_seconds = (1.0, 2.0, 3.0)
    new.merge(old.entries())
    (row,) = new.rows()
    assert row.region_waits_ms == (1000, 2000, 3000, *[0] * (len(CAUSES) - 3))
