"""A row lock that a forked worker makes stronger excludes the locks that others have taken since the fork.

Method: a transaction has a weak lock on a row, and a statement in a worker takes a stronger one, and then waits
for an advisory lock. Meanwhile another transaction asks for a lock that conflicts only with the stronger one. If both
kept their locks, the second COMMIT would fail with 40001.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from psycopg import errors

from frontend.offload.offloadable import TEXT_HERE_MAX
from tests.region import region
from tests.server import Server

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("lock_upgrades")]

KEY_SHARE = "SELECT FROM t FOR KEY SHARE NOWAIT; INSERT INTO child VALUES (1)"
UPDATE = "SELECT FROM t FOR NO KEY UPDATE NOWAIT; UPDATE t SET v = 2"
UPGRADES = [
    ("SELECT FROM t FOR SHARE", "SELECT id FROM t FOR UPDATE SKIP LOCKED", KEY_SHARE),
    ("SELECT FROM t FOR SHARE", "SELECT id FROM t FOR UPDATE", KEY_SHARE),
    ("SELECT FROM t FOR NO KEY UPDATE", "SELECT id FROM t FOR UPDATE", KEY_SHARE),
    ("UPDATE t SET v = 1", "SELECT id FROM t FOR UPDATE", KEY_SHARE),
    ("UPDATE t SET v = 1", "SELECT id FROM t FOR UPDATE SKIP LOCKED", KEY_SHARE),
    ("UPDATE t SET v = 1", "DELETE FROM t RETURNING id", KEY_SHARE),
    ("UPDATE t SET v = 1", "UPDATE t SET id = 2 RETURNING id", KEY_SHARE),
    ("SELECT FROM t FOR KEY SHARE", "SELECT id FROM t FOR SHARE", UPDATE),
    ("SELECT FROM t FOR KEY SHARE", "UPDATE t SET v = 1 RETURNING id", UPDATE),
]
"""The first lock, the stronger one, and the other transaction."""


@pytest.fixture(scope="module", params=["one node", "two nodes"])
def nodes(request: pytest.FixtureRequest) -> Iterator[list[Server]]:
    if request.param == "one node":
        with Server() as server:
            yield [server]
    else:
        with region() as servers:
            yield servers


@pytest.mark.parametrize(("first", "stronger", "other_sql"), UPGRADES)
def test_two_transactions_never_have_conflicting_locks(
    nodes: list[Server], first: str, stronger: str, other_sql: str
) -> None:
    with nodes[0].connect() as session, nodes[-1].connect() as other, nodes[0].connect() as observer:
        observer.execute(
            "DROP TABLE IF EXISTS t, child; CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0);"
            "CREATE TABLE child (id int REFERENCES t ON DELETE CASCADE ON UPDATE CASCADE)"
        )
        waits = f"SELECT locktype FROM pg_locks WHERE pid = {session.info.backend_pid} AND NOT granted"
        padding = " " * TEXT_HERE_MAX  # a long text runs in a forked worker
        sql = f"WITH locked AS MATERIALIZED ({stronger}) SELECT {padding} pg_advisory_xact_lock(1) FROM locked"

        observer.execute("SELECT pg_advisory_lock(1)")
        session.execute(f"BEGIN; {first}; INSERT INTO child VALUES (NULL)")  # A worker always reports the last lock.
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(session.execute, sql)
            while not observer.execute(waits).fetchone():
                assert not running.done(), running.result()
                time.sleep(0.005)
            with suppress(errors.LockNotAvailable):
                other.execute(f"BEGIN; {other_sql}")

            observer.execute("SELECT pg_advisory_unlock(1)")
            while not running.done() and observer.execute(waits).fetchone() in (None, ("advisory",)):
                time.sleep(0.005)
            other.execute("COMMIT")
            running.result()
        assert session.execute("COMMIT").statusmessage == "COMMIT"
