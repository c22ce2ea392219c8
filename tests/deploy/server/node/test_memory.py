"""`memory_bytes` bounds a node's memory.

The shares and the cache are checked directly. For the guard, clients of a node with the smallest limit ask for several
times as much memory. Some of them must get 53200, the memory must return below the limit, and a small session must not
notice.
"""

from __future__ import annotations

import os
import re
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest

from deploy.server.config import ConfigError, LimitSettings
from deploy.server.node.memory import MEMORY_BYTES_MIN, SHARES, with_memory_shares
from frontend.offload.watchdog import Watchdog
from frontend.offload.worker_pool import WORKER_BYTES_MIN, WorkerPool
from frontend.services.committer import Committer
from frontend.services.plans.plan_cache import BoundedCache
from frontend.session.protocol.memory_pressure import end_largest
from journal.system import host_memory_bytes
from tests.deploy.server.data.test_retention import connect, running
from tests.server import Server

MIB = 1 << 20


def test_defaults_shrink_with_the_limit_and_other_values_stay() -> None:
    roomy = with_memory_shares(LimitSettings(memory_bytes=2048 * MIB))
    assert all(getattr(roomy, name) == getattr(LimitSettings(), name) for name in SHARES)
    small = with_memory_shares(LimitSettings(memory_bytes=512 * MIB, forked_worker_bytes_max=400 * MIB))
    assert [getattr(small, name) // MIB for name in SHARES] == [64, 16, 128, 400]
    with pytest.raises(ConfigError, match="cache_bytes"):
        with_memory_shares(LimitSettings(memory_bytes=512 * MIB, cache_bytes=600 * MIB))
    with pytest.raises(ConfigError, match="at least"):
        with_memory_shares(LimitSettings(memory_bytes=512))


@pytest.mark.parametrize(
    ("line", "place", "file", "unlimited"),
    [("0:", ".", "memory.max", "max"), ("4:memory", "memory", "memory.limit_in_bytes", "9223372036854771712")],
)
def test_the_lowest_control_group_limit_counts(
    tmp_path: Path, line: str, place: str, file: str, unlimited: str
) -> None:
    files = {
        "proc/self/cgroup": f"1:cpu:/\n{line}:/system.slice/boreal.service\n",
        f"sys/fs/cgroup/{place}/system.slice/{file}": f"{300 * MIB}\n",
        f"sys/fs/cgroup/{place}/system.slice/boreal.service/{file}": f"{unlimited}\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert host_memory_bytes(tmp_path) == 300 * MIB


def test_optional_work_gets_no_forked_worker_when_memory_is_short() -> None:
    workers = WorkerPool(8)
    assert workers.has_room(role=10)
    workers.free_bytes = lambda: WORKER_BYTES_MIN - 1
    assert not workers.has_room(role=10)


def test_work_is_not_charged_for_memory_that_is_freed_again() -> None:
    """A load fills buffers that other callbacks and threads empty, on a node whose caches have filled up before."""
    free_mib = [200]
    watchdog = Watchdog(None, free_bytes=lambda: free_mib[0] * MIB)
    work: Any = SimpleNamespace(grown_bytes=0)

    def charge(waiter: Any, taken_mib: int) -> object:
        free_mib[0] -= taken_mib
        return watchdog._charge(waiter)

    charge(None, 140)
    for _ in range(50):
        assert charge(work, 10) is None
        charge(None, -10)
    assert [charge(work, 50) is None for _ in range(3)] == [True, True, False]


def test_a_cache_evicts_by_size() -> None:
    cache: BoundedCache[int, int] = BoundedCache(1000, 100)
    for key in range(50):
        cache.put(key, key, 30)
        assert key in cache.entries
        assert len(cache.entries) <= 3


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    # The limits of single statements and transactions are so high that only the guard can stop them.
    limits = dict.fromkeys(["forked_worker_bytes_max", "transaction_memory_bytes"], str(4096 * MIB))
    with Server(memory_bytes=str(MEMORY_BYTES_MIN), **limits) as node:
        yield node


def metric(server: Server, name: str) -> float:
    with urllib.request.urlopen(f"http://127.0.0.1:{server.http_port}/metrics") as response:
        found = re.search(rf"^{name}\S* (\S+)$", response.read().decode(), re.MULTILINE)
    assert found
    return float(found[1])


def wait_until_within_limit(server: Server) -> None:
    while metric(server, "boreal_memory_used_bytes") > MEMORY_BYTES_MIN:
        time.sleep(0.1)


@pytest.mark.long
def test_statements_in_forked_workers_fail_and_their_sessions_go_on(server: Server) -> None:
    def hog() -> str:
        with server.connect() as connection:
            with pytest.raises(psycopg.errors.OutOfMemory) as failure:
                connection.execute(
                    "WITH t AS MATERIALIZED (SELECT repeat('x', 200000000 + g) AS a FROM generate_series(1, 1) g) "
                    "SELECT pg_sleep(600), length(a) FROM t"
                )
            assert connection.execute("SELECT 1").fetchone() == (1,)
            return failure.value.diag.message_detail or ""

    with server.connect() as small, ThreadPoolExecutor(2) as threads:
        details = [each.result() for each in [threads.submit(hog), threads.submit(hog)]]
        assert all("memory_bytes" in detail for detail in details)
        wait_until_within_limit(server)
        assert small.execute("SELECT 2").fetchone() == (2,)


@pytest.mark.long
def test_the_largest_open_transactions_are_ended(server: Server) -> None:
    with server.connect() as small, ExitStack() as stack:
        small.execute("CREATE TABLE t (id int PRIMARY KEY, body bytea)")
        small.execute("BEGIN; INSERT INTO t VALUES (-1, '')")
        ended_before = metric(server, "boreal_memory_victims_total")
        large = [stack.enter_context(server.connect()) for _ in range(6)]
        for number, connection in enumerate(large):
            with suppress(psycopg.OperationalError):  # the node may end this session already now
                connection.execute("BEGIN")
                for row in range(80):
                    connection.execute("INSERT INTO t VALUES (%s, %b)", (1000 * number + row, bytes(500_000)))
        wait_until_within_limit(server)
        committed = 0
        for connection in large:
            with suppress(psycopg.OperationalError):
                connection.execute("DELETE FROM t WHERE id >= 0; COMMIT")
                committed += 1
        assert committed < len(large)
        assert metric(server, "boreal_memory_victims_total") - ended_before == len(large) - committed
        small.execute("COMMIT")
        assert small.execute("SELECT id FROM t").fetchall() == [(-1,)]
    with urllib.request.urlopen(f"http://127.0.0.1:{server.http_port}/status") as response:
        assert b"exceeded memory_bytes" in response.read()


@pytest.mark.long
def test_a_statement_that_exceeds_its_time_slice_is_not_forked_while_memory_is_scarce() -> None:
    query = "SELECT count(*) FROM generate_series(1, 200000) n WHERE md5(n::text) <> ''"
    settings = {"slice_ms_max": "0.5", "transaction_memory_bytes": str(4096 * MIB)}
    with Server(memory_bytes=str(MEMORY_BYTES_MIN), **settings) as node, node.connect() as holder:
        holder.execute("CREATE TABLE t (body bytea)")
        holder.execute("BEGIN")
        while metric(node, "boreal_memory_used_bytes") < MEMORY_BYTES_MIN - WORKER_BYTES_MIN * 3 // 4:
            for _ in range(10):
                holder.execute("INSERT INTO t VALUES (%b)", (os.urandom(400_000),))

        with node.connect() as connection:
            forked_count = metric(node, "boreal_copies_made_total")
            assert connection.execute(query).fetchone() == (200_000,)
            assert metric(node, "boreal_copies_made_total") == forked_count


def test_a_session_that_has_sent_commit_is_left_alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    propose = Committer.propose

    def propose_under_pressure(committer: Committer, *arguments: Any) -> None:
        propose(committer, *arguments)
        assert end_largest(node.services, 1 << 40, {}) == 0

    with running(tmp_path) as node, connect(node) as client:
        # A COMMIT whose text has been parsed before runs without a task.
        for statement in ("BEGIN", "CREATE TABLE t (body bytea)", "COMMIT", "BEGIN"):
            client.execute(statement)
        client.execute("INSERT INTO t VALUES (%b)", (bytes(2 * MIB),))
        monkeypatch.setattr(Committer, "propose", propose_under_pressure)
        client.execute("COMMIT")
        assert client.execute("SELECT count(*) FROM t").fetchone() == (1,)


@pytest.mark.release
def test_a_session_whose_portals_hold_parameters_is_ended(server: Server) -> None:
    with server.connect() as hog, pytest.raises(psycopg.OperationalError):
        hog.execute("BEGIN")
        for number in range(30):
            hog.execute(f"DECLARE c{number} CURSOR FOR SELECT length(%b::bytea)".encode(), (bytes(10 * MIB),))
        while True:
            hog.execute("SELECT pg_sleep(0.1)")
    wait_until_within_limit(server)


@pytest.mark.release
def test_a_large_hash_table_spills_within_the_smallest_limit() -> None:
    groups = "SELECT repeat(md5(n::text), 4), count(*), max(n) FROM generate_series(1, 1000000) n GROUP BY 1"
    with Server(memory_bytes=str(MEMORY_BYTES_MIN)) as node, node.connect() as connection:
        assert connection.execute(f"SELECT count(*) FROM ({groups}) g").fetchall() == [(1_000_000,)]
        assert connection.execute("SHOW work_mem").fetchall() == [("16MB",)]


@pytest.mark.release
def test_many_small_writes_fit_into_the_smallest_limit() -> None:
    with Server(memory_bytes=str(MEMORY_BYTES_MIN)) as node, node.connect() as connection:
        connection.execute("CREATE TABLE t (id int PRIMARY KEY, a int, b int)")
        connection.execute("CREATE INDEX ON t (a); CREATE INDEX ON t (b)")
        connection.execute("INSERT INTO t SELECT n, n % 1000, n % 7 FROM generate_series(1, 300000) n")
        assert connection.execute("DELETE FROM t WHERE id > 1").rowcount == 299_999
        assert connection.execute("SELECT * FROM t").fetchall() == [(1, 1, 1)]
        assert metric(node, "boreal_memory_victims_total") == 0
