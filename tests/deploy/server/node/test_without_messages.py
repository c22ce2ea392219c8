"""Secondary processes work without asking their main process, and give the same results.

Method: real nodes. A statement that ends while the main process is stopped cannot have waited for it. PostgreSQL
judges interleavings, and `tests.checker` a history during which a secondary process is killed.
"""

from __future__ import annotations

import asyncio
import math
import os
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from random import Random

import pytest
from psycopg import errors

from deploy.server.node.exit_status import EXIT_VIEW
from frontend.offload.offloadable import TEXT_HERE_MAX
from tests.checker.anomalies import check
from tests.cluster.chaos.clients import SCHEMA, KeyedClient, Keys
from tests.cluster.chaos.judgement import read_all
from tests.cluster.chaos.recorder import Recorder
from tests.cluster.chaos.sessions import PsycopgSession
from tests.compat.test_interleavings import cases, transcript
from tests.deploy.server.node.test_secondary_processes import eventually, sessions, value, workers_of
from tests.local_cluster import NodePlace
from tests.oracle import Oracle
from tests.server import Server
from tests.tiers import FUZZ

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

_TABLE = """
CREATE TABLE t (id int PRIMARY KEY, k int, v text);
CREATE INDEX ON t (k);
INSERT INTO t SELECT g, g % 100, repeat(md5(g::text), CASE WHEN g < 9 THEN 999 ELSE 9 END)
FROM generate_series(1, 6000) g
"""
_QUERIES = (
    "SELECT k || md5(v) FROM t WHERE id = 3",
    "SELECT sum(id) FROM t WHERE k = 4",
    "SELECT sum(k) FROM t",
    "SELECT max(id) FROM t",
    "SELECT sum(b.k) FROM t a JOIN t b ON b.id = a.k WHERE a.id < 50",
    f"SELECT sum(k * length(v)) FROM t /* in a forked worker {'x' * TEXT_HERE_MAX} */",
)


@contextmanager
def stopped(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@pytest.mark.parametrize("off", ["", pytest.param("direct_reads", marks=pytest.mark.release)])
def test_direct_reads(off: str) -> None:
    with Server(processes="2", optimizations_off=off) as node, sessions(node, 2) as (main, other):
        main.execute(_TABLE)
        for change in ("UPDATE t SET k = k + 1", "UPDATE t SET k = 4 WHERE id < 9; DELETE FROM t WHERE id > 5990"):
            main.execute(change.encode())
            expected, found = [value(main, query) for query in _QUERIES], None
            assert [value(other, query) for query in _QUERIES] == expected
            while found is None:  # until it has the files with the large transaction
                other.execute("SELECT pg_sleep(2)")
                with suppress(errors.CannotConnectNow), nullcontext() if off else stopped(node.pid):
                    found = [value(other, query) for query in _QUERIES]
            assert found == expected


@pytest.mark.release
def test_corruption_that_a_secondary_process_finds_stops_the_node() -> None:
    with Server(processes="2") as node:
        with node.connect() as connection:
            connection.execute(f"{_TABLE}; ANALYZE t".encode())
        assert node.stop() == 0
        node.start()
        with sessions(node, 2) as (_, other):
            file = max(node.data.glob("view/*.sst"), key=lambda each: each.stat().st_size)
            eventually(lambda: str(file) in [each.path for each in workers_of(node)[0].open_files()])
            with file.open("r+b") as opened:
                opened.seek(file.stat().st_size // 2)
                opened.write(b"damage")
            with pytest.raises(errors.Error):
                other.execute("SELECT sum(length(v)) FROM t")
        assert node.process is not None
        assert node.process.wait() == EXIT_VIEW
        assert "secondary process 1 found corruption" in node.log.read_text()


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    started = Server(processes="3")
    started.module = "tests.long_timeouts"
    with started:
        yield started
        assert "Traceback" not in started.log.read_text()


def test_processes_lock_their_own_rows_alone_and_wait_for_each_other(node: Server) -> None:
    add = "UPDATE claimed SET n = n + 1 WHERE id = %s"
    with sessions(node) as each, ThreadPoolExecutor() as pool:
        main, first, second = each
        main.execute("CREATE TABLE claimed (id int PRIMARY KEY, n int)")
        main.execute("INSERT INTO claimed SELECT generate_series(0, 2), 0")
        for number in (1, 2):
            each[number].execute(f"BEGIN; UPDATE claimed SET n = n + 1 WHERE id = {number}; ROLLBACK".encode())
        for number in (1, 2):
            each[number].execute(f"BEGIN; SELECT n FROM claimed WHERE id = {number}".encode())
        with stopped(node.pid):
            first.execute(add, [1])
            second.execute(add, [2])
        waits = []
        for one in (first, main):
            waits.append(pool.submit(value, one, f"{add} RETURNING n", 2))
            while not value(second, "SELECT pg_blocking_pids(%s)", one.info.backend_pid):
                assert not waits[-1].done()
        with pytest.raises(errors.DeadlockDetected):
            second.execute(add, [1])
        second.execute("ROLLBACK")
        assert waits[0].result() == 1
        first.execute("COMMIT")
        assert waits[1].result() == 2


@pytest.mark.fuzz
@pytest.mark.parametrize("steps", list(cases()) if FUZZ else list(cases())[2::12])
def test_interleaving(node: Server, oracle: Oracle, steps: list[tuple[int, str]]) -> None:
    assert transcript([node.dsn] * 3, steps) == transcript([oracle.dsn], steps)


@pytest.mark.fuzz
def test_history_with_a_killed_secondary_process(node: Server) -> None:
    recorder, keys, count = Recorder(), Keys(math.inf, time.monotonic), 3000 if FUZZ else 300
    places, victims = [NodePlace("node", "", False, node.port, node.port, node.port)], workers_of(node)[:1]

    def going() -> bool:
        if victims and len(recorder.keyed) > count * 2 // 3:
            victims.pop().kill()
        return len(recorder.keyed) < count

    async def run() -> None:
        clients = [
            KeyedClient(name, places, PsycopgSession.open, recorder, 0.001, Random(name), going) for name in "abcdef"
        ]
        for client in clients:
            client.keys = keys
        await asyncio.gather(*[client.run() for client in clients])

    with node.connect() as connection:
        connection.execute(";".join(SCHEMA).encode())
    asyncio.run(run())
    with node.connect() as connection:
        connection.execute("SELECT FROM list FOR UPDATE; SELECT FROM register FOR UPDATE")  # no lock is left
        read_all(connection, "end", recorder, keys.newest)
    assert not recorder.surprises
    assert (report := check(recorder.keyed)).ok, str(report)
