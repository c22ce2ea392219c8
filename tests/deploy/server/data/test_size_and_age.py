"""Tests of a real node that is killed after a large commit, or that is left alone after large deletions.

Method: count the events that a start replays, and the bytes in the table files. `SIZE_ROWS` sets the number of rows.
"""

from __future__ import annotations

import os
import re
import time
from contextlib import suppress

import pytest

from tests.server import Server, slowness

pytestmark = pytest.mark.release

ROWS = int(os.environ.get("SIZE_ROWS", "18000"))
CREATE = "CREATE TABLE t (id uuid PRIMARY KEY, n int, body text); CREATE INDEX ON t (n)"
LOAD = "INSERT INTO t SELECT gen_random_uuid(), n, repeat(md5(n::text), 32) FROM generate_series(1, %s::int) n"


def test_a_restart_does_not_replay_a_large_commit() -> None:
    with Server(memory_bytes=str(1 << 30)) as server:
        with server.connect() as session:
            session.execute(CREATE)
            session.execute(LOAD, [ROWS])
            server.kill()
        server.start()
        log = server.log.read_bytes()[server.log_offset :].decode()
        print(f"{ROWS} rows: ready after {server.busy_seconds:.1f} s;", *re.findall("storage view opened.*", log))
        assert ", 0 events replayed" in log
        with server.connect() as session:
            assert session.execute("SELECT sum(n) FROM t").fetchone() == (ROWS * (ROWS + 1) // 2,)
        assert server.stop() == 0
        assert server.verify()["ok"]


@pytest.mark.parametrize("on_storage_nodes", [False, True])
def test_a_quiet_node_frees_the_space_of_deleted_data(on_storage_nodes: bool) -> None:
    server = Server(retention_hours="0.0003")
    nodes = server.become_gateway().storage_nodes if on_storage_nodes else [server]

    def table_bytes() -> int:
        while True:
            with suppress(FileNotFoundError):
                return sum(path.stat().st_size for node in nodes for path in node.data.rglob("*.sst"))

    with server:
        for statement in ("DELETE FROM t", "DROP TABLE t"):
            with server.connect() as session:
                session.execute("CREATE TABLE IF NOT EXISTS t (id int PRIMARY KEY, body bytea)")
                for number in range(20):
                    session.execute("INSERT INTO t VALUES (%s, %b)", [number, os.urandom(200_000)])
            server.stop()
            server.start()
            assert (before := table_bytes()) > 3_000_000
            with server.connect() as session:
                session.execute(statement)
            deadline = time.monotonic() + 60 * slowness()
            while table_bytes() > before // 4:
                assert time.monotonic() < deadline, (statement, before, table_bytes())
                time.sleep(0.5)
            print(f"{statement}: from {before} to {table_bytes()} bytes")
