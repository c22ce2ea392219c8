"""Tests of large transactions: the latency they cause for other sessions, and crash recovery.

Method: one client repeatedly updates a row while another runs COPY, CREATE INDEX, UPDATE and DELETE on half a million
rows. Its latency is measured as the CPU time of the node's main thread, which other load on the machine hardly affects.
A COMMIT that had to wait for an entire large event would wait for 20 to 50% of the statement's total cost.

The node is then killed at several points during a large UPDATE. Its data directory must pass verification and contain
either all of the transaction or none of it.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest

from tests.server import Server

pytestmark = [
    pytest.mark.release,
    pytest.mark.timeout(3600),
]

ROWS = 500_000
SHARE_MAX = 0.08


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server() as server, server.connect() as connection:
        connection.execute("CREATE TABLE probe (id int PRIMARY KEY, v int)")
        connection.execute("INSERT INTO probe VALUES (1, 0)")
        connection.execute("CREATE TABLE big (id int PRIMARY KEY, a int, t text)")
        yield server


def copy_rows(connection: psycopg.Connection[tuple[object, ...]]) -> None:
    with connection.cursor().copy("COPY big FROM STDIN") as copy:
        for first in range(0, ROWS, 1000):
            copy.write("".join(f"{row}\t{row % 1000}\tthe text of row {row}\n" for row in range(first, first + 1000)))


STATEMENTS: list[tuple[str, Callable[[psycopg.Connection[tuple[object, ...]]], object]]] = [
    ("COPY", copy_rows),
    ("CREATE INDEX", lambda connection: connection.execute("CREATE INDEX ON big (a)")),
    ("UPDATE", lambda connection: connection.execute("UPDATE big SET a = a + 1")),
    ("DELETE", lambda connection: connection.execute("DELETE FROM big")),
]


def test_others_commits_do_not_wait_for_a_large_one(server: Server) -> None:
    shares: dict[str, float] = {}
    for name, statement in STATEMENTS:
        waits: list[float] = []
        ended = threading.Event()

        def update(waits: list[float] = waits, ended: threading.Event = ended) -> None:
            with server.connect() as connection:
                while not ended.wait(0.003):
                    before = server.busy_seconds
                    connection.execute("UPDATE probe SET v = v + 1 WHERE id = 1")
                    waits.append(server.busy_seconds - before)

        client = threading.Thread(target=update)
        client.start()
        try:
            with server.connect() as connection:
                before = server.busy_seconds
                statement(connection)
                whole = server.busy_seconds - before
        finally:
            ended.set()
            client.join()
        shares[name] = max(waits) / whole
        print(f"{name}: {whole:.2f} s, longest wait {max(waits) * 1e3:.0f} ms, {len(waits)} concurrent commits")
    assert max(shares.values()) < SHARE_MAX, shares


def test_node_killed_in_a_large_transaction_recovers(tmp_path: Path) -> None:
    rows = 30_000
    with Server(tmp_path) as server:
        with server.connect() as connection:
            connection.execute("CREATE TABLE big (id int PRIMARY KEY, a int)")
            connection.execute(f"INSERT INTO big SELECT i, 0 FROM generate_series(1, {rows}) i")
        for attempt in range(4):
            acknowledged = threading.Event()

            def update(acknowledged: threading.Event = acknowledged) -> None:
                with suppress(psycopg.OperationalError), server.connect() as connection:
                    connection.execute("UPDATE big SET a = a + 1")
                    acknowledged.set()

            with server.connect() as connection:
                before = connection.execute("SELECT min(a) FROM big").fetchall()[0][0]
            client = threading.Thread(target=update)
            client.start()
            began = server.busy_seconds
            while server.busy_seconds - began < 0.15 * (attempt + 1) and not acknowledged.is_set():
                time.sleep(0.001)
            committed = acknowledged.is_set()
            server.kill()
            client.join()
            assert server.verify()["ok"]
            server.start()
            with server.connect() as connection:
                found = connection.execute("SELECT min(a), max(a), count(*) FROM big").fetchall()[0]
            assert found[0] == found[1]
            assert found[2] == rows
            assert isinstance(before, int)
            assert found[0] == before + 1 if committed else found[0] in (before, before + 1)
