"""A bulk transaction commits while other sessions write to its table, and none of them fails.

Method: one node, gateways, and regions. `BACKFILL_ROWS=1000000` gives the full scale with the real limits.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from threading import Event
from typing import Any

import psycopg
import pytest

from tests.region import gateway_region, region
from tests.server import Server

pytestmark = [pytest.mark.release, pytest.mark.timeout(3600), pytest.mark.xdist_group("backfills")]

ROWS = int(os.environ.get("BACKFILL_ROWS", "11000"))
MODULE = "tests.long_timeouts" if "BACKFILL_ROWS" in os.environ else "tests.small_bulk"
WINDOW_SECONDS = 45
"""Over twice `frontend.services.committer.OLD_US`, so that no small transaction is too old on a slow machine."""
LEVELS = ("read committed", "repeatable read", "serializable")
FILL = f"insert into t select i, 0, 0 from generate_series(1, {ROWS}) i"


@pytest.fixture(scope="module", params=["node", "gateways", "regions"])
def layout(request: pytest.FixtureRequest) -> Iterator[list[Server]]:
    settings: dict[str, Any] = {"conflict_window_seconds": str(WINDOW_SECONDS)}
    if "BACKFILL_ROWS" not in os.environ:  # Writes and locks spill, as they do at the full scale.
        settings["transaction_memory_bytes"] = "100000"
    if request.param == "node":
        node = Server(**settings)
        node.module = MODULE
        with node:
            yield [node, node]
    elif request.param == "gateways":
        with gateway_region(module=MODULE, **settings) as nodes:
            yield nodes[1:]
    else:
        with region(is_split=True, module=MODULE, **settings) as nodes:
            yield nodes[1:]


@pytest.fixture
def nodes(layout: list[Server]) -> list[Server]:
    with layout[0].connect() as connection:
        connection.execute("drop table if exists t; create table t (id int primary key, a int, b int)")
        connection.execute("insert into t select -i, 0, 0 from generate_series(1, 5) i")
    return layout


@contextmanager
def writing(node: Server, *statements: str) -> Iterator[list[float]]:
    """Repeat statements with a growing `{n}` during the block, and yield the seconds that each round has taken."""
    seconds: list[float] = []
    has_ended = Event()

    def write() -> None:
        with node.connect() as connection:
            while not (has_ended.wait(0.02) and seconds):
                began = time.monotonic()
                for sql in statements:
                    connection.execute(sql.format(n=len(seconds)).encode())
                seconds.append(time.monotonic() - began)

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield seconds
        finally:
            has_ended.set()
            writer.result()
    print(f"{ROWS} rows: {len(seconds)} concurrent rounds in {sum(seconds):.1f} s, the longest {max(seconds):.2f} s")


def test_writers_of_other_rows_never_fail(nodes: list[Server]) -> None:
    steps = FILL, "update t set a = 1 where id > 0", "delete from t where id > 0", "copy t from stdin"
    with nodes[0].connect() as bulk, nodes[1].connect() as other:
        with writing(nodes[1], "update t set b = b + 1 where id = -1") as rounds:
            for sql, level in zip(steps, (*LEVELS, LEVELS[0]), strict=True):
                other.execute(f"begin isolation level {level}; update t set b = b + 1 where id = -2".encode())
                if sql.startswith("copy"):
                    with bulk.cursor().copy(sql.encode()) as copy:
                        copy.write("".join(f"{number}\t2\t0\n" for number in range(1, ROWS + 1)))
                else:
                    assert bulk.execute(sql.encode()).rowcount == ROWS
                other.execute("update t set b = b + 1 where id = -3; commit")
        assert bulk.execute("select sum(a), sum(b) from t").fetchone() == (2 * ROWS, len(rounds) + 8)


@pytest.mark.parametrize("is_new", [False, True])
def test_writers_of_the_same_rows_never_fail(nodes: list[Server], is_new: bool) -> None:
    statements = [f"update t set b = b + 1 where id = {ROWS} - {{n}} * 7919 % {ROWS // 2}"]
    if is_new:  # Each attempt of the backfill finds a row that it has not locked before, and that changes next.
        statements = [
            f"insert into t values ({ROWS + 2} + {{n}}, 0, 0)",
            f"update t set b = 1 where id = {ROWS + 1} + {{n}}",
        ]
    with nodes[0].connect() as bulk:
        bulk.execute(f"{FILL}; insert into t values ({ROWS + 1}, 0, 0)".encode())
        with writing(nodes[1], *statements) as rounds:
            count = bulk.execute("update t set a = a + 1 where id > 0").rowcount
        assert count > ROWS
        assert bulk.execute("select sum(a), max(a), sum(b) from t").fetchone() == (count, 1, len(rounds))


def test_a_starving_backfill_locks_its_table(nodes: list[Server]) -> None:
    """Each attempt waits for a row that was inserted while the previous attempt waited."""
    waits = "select locktype from pg_locks where not granted"
    with ThreadPoolExecutor(1) as pool, nodes[0].connect() as bulk, nodes[0].connect() as db, ExitStack() as stack:
        holders = [stack.enter_context(nodes[0].connect()) for _ in range(3)]
        db.execute(FILL.encode())
        for number, holder in enumerate(holders):
            holder.execute("insert into t values (%s, 0, 0)", [ROWS + 1 + number])
            holder.execute(f"begin; update t set b = 1 where id = {ROWS + 1 + number}".encode())
            if number:
                holders[number - 1].execute("commit")
            else:
                backfill = pool.submit(bulk.execute, "update t set a = a + 1 where id > 0")
            pids = holder.info.backend_pid, bulk.info.backend_pid
            while db.execute("select %s = any(pg_blocking_pids(%s))", pids).fetchone() != (True,):
                assert not backfill.done()
                time.sleep(0.1)
            assert (("relation",) in db.execute(waits.encode()).fetchall()) == (number == 2)
        holders[-1].execute("commit")
        assert backfill.result().rowcount == ROWS + 3
        assert db.execute("select sum(a), sum(b) from t").fetchone() == (ROWS + 3, 3)


@pytest.mark.parametrize("level", LEVELS[1:])
def test_real_conflicts_are_detected_in_both_orders(nodes: list[Server], level: str) -> None:
    large, small = "update t set a = a + 1 where id > 0", f"update t set b = b + 1 where id = {ROWS}"
    with nodes[0].connect() as loser, nodes[1].connect() as winner:
        loser.execute(FILL.encode())
        for first, second in ((large, small), (small, large)):
            loser.execute(f"begin isolation level {level}; {first}".encode())
            winner.execute(second.encode())
            with pytest.raises(psycopg.errors.SerializationFailure):
                loser.execute("commit")
        assert loser.execute("select sum(a), sum(b) from t").fetchone() == (ROWS, 1)


def test_a_backfill_outlasts_the_conflict_window(nodes: list[Server]) -> None:
    with nodes[0].connect() as bulk, nodes[1].connect() as other:
        bulk.execute(f"begin isolation level serializable; select from t where id = -5; {FILL}".encode())
        for _ in range(WINDOW_SECONDS + 2):
            other.execute("update t set b = b + 1 where id = -1")
            time.sleep(1)
        bulk.execute("commit")
        assert other.execute("select count(*) from t where id > 0").fetchone() == (ROWS,)
