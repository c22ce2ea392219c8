"""A PostgreSQL subscriber follows a three-region cluster through repeated failures.

Goal: at the end, the subscriber's tables equal the cluster's.

Method: clients write in both full regions. The subscriber's connection string lists both nodes, and each connection
picks one at random. The test repeatedly kills either node, the subscriber and the replication connection. It runs only
in `make release-check`.
"""

from __future__ import annotations

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest

from tests.oracle import Oracle
from tests.stopwatch import stopwatch
from tests.wan import make_regions

ROUNDS = 30
ROWS = 100
EVENTS = 10_000
WRITERS = 20
SETTINGS = {"timezone": "UTC", "lc_messages": "C", "wal_retrieve_retry_interval": "200ms"}

pytestmark = [pytest.mark.xdist_group("subscription_regions"), pytest.mark.timeout(900)]


class Writer(threading.Thread):
    """A thread that runs transfers between rows on one node, and keeps trying after any failure.

    Attributes:
        count: Number of transactions that committed or ended with a serialization failure.
    """

    def __init__(self, dsn: str, number: int) -> None:
        super().__init__(daemon=True)
        self.count = 0
        self.ended = threading.Event()
        self._dsn = dsn
        self._random = random.Random(number)

    def run(self) -> None:
        while not self.ended.is_set():
            with suppress(psycopg.Error), psycopg.connect(self._dsn, autocommit=True, connect_timeout=3) as connection:
                while not self.ended.is_set():
                    with suppress(psycopg.errors.SerializationFailure), connection.transaction():
                        first, second = self._random.sample(range(ROWS), 2)
                        connection.execute("update t set v = v - 1 where id = %s", (first,))
                        connection.execute("update t set v = v + 1 where id = %s", (second,))
                        connection.execute("insert into log (a, b) values (%s, %s)", (first, second))
                    self.count += 1
            time.sleep(0.05)


def contents(dsn: str) -> tuple[object, ...]:
    with psycopg.connect(dsn, autocommit=True, connect_timeout=5) as connection:
        rows = connection.execute("select * from t order by id").fetchall()
        log = connection.execute("select id, a, b from log order by id").fetchall()
    return rows, log


@pytest.mark.release
def test_subscriber_converges_despite_failures(tmp_path: Path) -> None:
    cluster = make_regions(tmp_path / "cluster")
    full = [node for node in cluster.nodes if not node.witness]
    chance = random.Random(5)
    try:
        for node in cluster.nodes:
            cluster.start(node.name)
        cluster.wait_until_ready([node.name for node in cluster.nodes])
        tables = (
            "create table t (id int primary key, v int); create table log (id uuid primary key default "
            "gen_random_uuid(), a int, b int)"
        )
        with psycopg.connect(full[0].dsn, autocommit=True) as connection:
            connection.execute(tables)
            connection.execute("insert into t select g, 0 from generate_series(0, %s) g", (ROWS - 1,))
            connection.execute("create publication p for all tables")
        ports = ",".join(str(node.pg_port) for node in full)
        target = (
            f"host=127.0.0.1,127.0.0.1 port={ports} user=postgres dbname=postgres load_balance_hosts=random "
            "connect_timeout=3"
        )
        with Oracle(SETTINGS) as subscriber:
            with psycopg.connect(subscriber.dsn, autocommit=True) as theirs:
                theirs.execute(tables)
                theirs.execute(f"create subscription s connection '{target}' publication p")  # type: ignore[call-overload]
            writers = [Writer(node.dsn, number) for number, node in enumerate(full)]
            for writer in writers:
                writer.start()
            for turn in range(ROUNDS):
                time.sleep(chance.uniform(1, 3))
                if turn % 3 == 0:
                    name = chance.choice(full).name
                    cluster.kill(name)
                    time.sleep(chance.uniform(0, 2))
                    cluster.start(name)
                    cluster.wait_until_ready([name])
                elif turn % 3 == 1:
                    subscriber.kill()
                    subscriber.start()
                else:
                    with psycopg.connect(subscriber.dsn, autocommit=True) as theirs:
                        theirs.execute(
                            "select pg_terminate_backend(pid) from pg_stat_subscription where pid is not null"
                        )
            for writer in writers:
                writer.ended.set()
            for writer in writers:
                writer.join()
                assert writer.count
            wanted = contents(full[0].dsn)
            watch = stopwatch()
            while (found := contents(subscriber.dsn)) != wanted:
                assert watch() < 60, (subscriber.directory / "log").read_text()[-3000:]
                time.sleep(0.2)
            assert found == contents(full[1].dsn)
            assert sum(row[1] for row in found[0]) == 0  # type: ignore[attr-defined]
    finally:
        cluster.stop()


@pytest.mark.release
def test_subscriber_receives_every_outbox_event(tmp_path: Path) -> None:
    """Each event is inserted and deleted in one transaction, alternately in the two regions."""
    cluster = make_regions(tmp_path / "cluster")
    full = [node for node in cluster.nodes if not node.witness]
    table = "create table outbox (id int primary key, region text)"

    def write(first: int) -> None:
        node = full[first % 2]
        with psycopg.connect(node.dsn, autocommit=True) as connection:
            for number in range(first, EVENTS, WRITERS):
                connection.execute(f"insert into outbox values ({number}, '{node.name}'); delete from outbox")

    try:
        for node in cluster.nodes:
            cluster.start(node.name)
        cluster.wait_until_ready([node.name for node in cluster.nodes])
        with (
            Oracle(SETTINGS) as subscriber,
            psycopg.connect(subscriber.dsn, autocommit=True) as theirs,
            psycopg.connect(full[0].dsn, autocommit=True) as ours,
        ):
            ours.execute(f"{table}; create publication p for table outbox with (publish = 'insert')")
            theirs.execute(table)
            theirs.execute(f"create subscription s connection '{full[0].dsn}' publication p with (copy_data = false)")
            with ThreadPoolExecutor(WRITERS) as pool:
                list(pool.map(write, range(WRITERS)))
            ours.execute("insert into outbox values (-1, 'end')")
            while not theirs.execute("select from outbox where id = -1").rowcount:
                time.sleep(0.1)
            received = theirs.execute("select * from outbox where id >= 0 order by id").fetchall()
            print(f"received {len(received)} of {EVENTS} events")
            assert received == [(number, full[number % 2].name) for number in range(EVENTS)]
    finally:
        cluster.stop()
