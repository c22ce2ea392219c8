"""Local gateways work without asking their main process, and give the same results.

Method: real nodes. A statement that ends while the main process is stopped cannot have waited for it.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress

import pytest
from psycopg import errors

from deploy.server.node.exit_status import EXIT_VIEW
from frontend.offload.offloadable import TEXT_HERE_MAX
from tests.deploy.server.node.test_local_gateways import eventually, sessions, value, workers_of
from tests.server import Server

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
    with Server(workers="2", optimizations_off=off) as node, sessions(node, 2) as (main, other):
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
def test_corruption_that_a_local_gateway_finds_stops_the_node() -> None:
    with Server(workers="2") as node:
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
        assert "local gateway 1 found corruption" in node.log.read_text()
