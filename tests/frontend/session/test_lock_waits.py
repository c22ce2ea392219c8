"""Tests that an operator can see lock waits in the system catalogs, the metrics and the log.

Goal: each kind of wait (row lock, DDL, advisory lock) is visible while it lasts, and is counted and logged.

Method: on a node with log_lock_waits, one session holds a lock that another one requests.
"""

from __future__ import annotations

import re
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from datetime import UTC, datetime, timedelta

import psycopg
import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.server import Server


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server(log_lock_waits="true") as server, server.connect() as connection:
        connection.execute("create table t (id int primary key, v int)")
        connection.execute("insert into t values (1, 0), (2, 0)")
        yield server


def metric(server: Server, name: str) -> float:
    with urllib.request.urlopen(f"http://127.0.0.1:{server.http_port}/metrics") as answer:
        families = text_string_to_metric_families(answer.read().decode())
        return next(each.value for family in families for each in family.samples if each.name == name)


@pytest.mark.parametrize(
    ("kind", "taken", "wanted", "named"),
    [
        ("transactionid", "update t set v = 1", "update t set v = 2 where id = 1", r"ShareLock on transaction \d+"),
        ("relation", "alter table t add w int", "insert into t values (3)", r"RowExclusiveLock on relation \d+ .*"),
        ("advisory", "select pg_advisory_xact_lock(7)", "select pg_advisory_lock(7)", r"ExclusiveLock on advisory .*"),
    ],
)
def test_a_lock_wait_is_visible_counted_and_logged(
    server: Server, kind: str, taken: str, wanted: str, named: str
) -> None:
    waits_before = metric(server, "boreal_lock_waits_total")
    with (
        server.connect() as holder,
        server.connect() as waiting,
        server.connect() as observer,
        ThreadPoolExecutor() as pool,
    ):
        assert observer.execute("show log_lock_waits").fetchone() == ("on",)
        waiting.execute("set deadlock_timeout = '10ms'")
        holder.execute("begin")
        holder.execute(taken)
        done = pool.submit(waiting.execute, wanted)
        process = waiting.info.backend_pid
        line = re.compile(
            rf"process {process} still waiting for {named} after [\d.]+ ms, behind: {holder.info.backend_pid}\n"
        )
        while not line.search(server.log.read_text()):
            assert not done.done()
            time.sleep(0.01)
        assert metric(server, "boreal_lock_waiting") == 1
        assert observer.execute(
            "select wait_event_type, wait_event, waitstart between query_start and clock_timestamp()"
            " and xact_start <= query_start"
            " from pg_stat_activity join pg_locks using (pid) where pid = %s and not granted",
            (process,),
        ).fetchall() == [("Lock", kind, True)]
        holder.execute("rollback")
        done.result()
    assert re.search(rf"process {process} acquired {named} after [\d.]+ ms\n", server.log.read_text())
    assert metric(server, "boreal_lock_waits_total") == waits_before + 1
    assert metric(server, "boreal_lock_waiting") == 0


@pytest.mark.parametrize("protocol", ["simple", "unnamed", "prepared", "pipeline"])
@pytest.mark.parametrize(
    "statements",
    [
        ["select v from t where id = 1"],
        ["update t set v = 0 where id = 2"],
        ["begin", "select v from t where id = 1", "update t set v = 0 where id = 2", "commit"],
        ["select pg_sleep(0.02)"],
    ],
    ids=" ".join,
)
def test_every_statement_moves_the_times_of_its_session(server: Server, protocol: str, statements: list[str]) -> None:
    """The later rounds have cached plans."""
    times = "select query_start, state_change, xact_start from pg_stat_activity where pid = %s"
    with server.connect() as session, server.connect() as observer:
        for sql in statements * 3:
            before = datetime.now(UTC)
            time.sleep(0.002)
            with session.pipeline() if protocol == "pipeline" else nullcontext():
                session.execute(sql.encode(), prepare=protocol == "prepared", binary=protocol != "simple")

            [row] = observer.execute(times, [session.info.backend_pid])
            began, changed, transaction_began = row
            assert before <= began <= changed <= datetime.now(UTC)
            assert "sleep" not in sql or changed - began >= timedelta(seconds=0.015)
            assert transaction_began is None if sql == statements[-1] else transaction_began <= began
            assert observer.execute(times, [session.info.backend_pid]).fetchall() == [row]


@pytest.mark.parametrize("last", ["update t set v = 2 where id = 1", "select pg_advisory_xact_lock(1)"])
def test_deadlocks_are_counted(server: Server, last: str) -> None:
    """A cycle of row locks is detected immediately. One with an advisory lock is found by a check every second."""
    before = metric(server, "boreal_deadlocks_total")
    with server.connect() as one, server.connect() as other, ThreadPoolExecutor() as pool:
        one.execute("begin")
        one.execute("update t set v = 1 where id = 1")
        one.execute("select pg_advisory_xact_lock(1)")
        other.execute("begin")
        other.execute("update t set v = 1 where id = 2")
        done = [pool.submit(one.execute, "update t set v = 1 where id = 2"), pool.submit(other.execute, last)]
        for each in done:
            with suppress(psycopg.errors.DeadlockDetected):
                each.result()
        assert sum(each.exception() is not None for each in done) == 1
        one.execute("rollback")
        counted = "select deadlocks, pg_stat_get_db_deadlocks(datid) from pg_stat_database where datname = 'postgres'"
        assert one.execute(counted).fetchone() == (before + 1, before + 1)
    assert metric(server, "boreal_deadlocks_total") == before + 1


def test_each_wait_has_the_current_lock_timeout(server: Server) -> None:
    with server.connect() as holder, server.connect() as waiting:
        holder.execute("begin")
        holder.execute("update t set v = 1 where id = 1")
        for lock_ms, statement_ms, sqlstate in [(1, 60_000, "55P03"), (0, 100, "57014"), (1, 60_000, "55P03")]:
            waiting.execute("begin")
            waiting.execute(f"set local lock_timeout = {lock_ms}; set local statement_timeout = {statement_ms}")
            with pytest.raises(psycopg.OperationalError) as raised:
                waiting.execute("update t set v = 2 where id = 1")
            assert raised.value.sqlstate == sqlstate
            waiting.execute("rollback")


@pytest.mark.parametrize("condition", ["true", "v = 0"], ids=["by its retry", "by a later statement"])
def test_a_foreign_key_check_continues_once_a_granted_lock_is_used_weakly(server: Server, condition: str) -> None:
    """A lock that is granted but not used blocks KEY SHARE, and stops doing so when the holder updates the row."""
    with (
        ThreadPoolExecutor() as pool,
        server.connect() as inserter,
        server.connect() as updater,
        server.connect() as first,
    ):
        first.execute(
            "drop table if exists child, parent; create table parent (id int primary key, v int);"
            "create table child (id int references parent); insert into parent values (1, 0)"
        )
        first.execute("begin; select from parent for update; update parent set v = 1")
        updater.execute("begin")
        running = []
        for session, sql in (
            (updater, f"update parent set v = 2 where id = 1 and {condition}"),
            (inserter, "insert into child values (1)"),
        ):
            process_id = session.info.backend_pid
            running.append(pool.submit(session.execute, sql))
            while first.execute("select pg_blocking_pids(%s)", [process_id]).fetchone() == ([],):
                time.sleep(0.005)
        first.execute("commit")
        if not running[0].result().rowcount:
            updater.execute("update parent set v = 2 where id = 1")
        assert running[1].result(timeout=60).rowcount == 1
