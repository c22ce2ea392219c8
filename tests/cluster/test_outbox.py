"""A reader that polls below xmin receives every row, from writers in two regions and across failures."""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import cycle
from pathlib import Path
from threading import Event

import psycopg
import pytest

from frontend.services.transaction_registry import GONE_POLLS
from tests.cluster.test_three_regions import connect, eventually, full_nodes, lead, value
from tests.local_cluster import LocalCluster
from tests.wan import DISTANT_WAN, make_regions

ROWS, WRITERS, ROWS_PER_TRANSACTION = 50_000, 20, 10
XMIN = "pg_snapshot_xmin(pg_current_snapshot())"
POLL = f"SELECT tx, n FROM outbox WHERE (tx, n) > (%s::xid8, %s) AND tx < {XMIN} ORDER BY tx, n LIMIT 500"

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    made = make_regions(tmp_path, DISTANT_WAN)
    try:
        for node in made.nodes:
            made.start(node.name)
        made.wait_until_ready([node.name for node in made.nodes])
        with connect(made, lead(made)) as db:
            db.execute("CREATE TABLE outbox (tx xid8 DEFAULT pg_current_xact_id(), n int UNIQUE, PRIMARY KEY (tx, n))")
        yield made
    finally:
        made.stop()


def write(cluster: LocalCluster, number: int, stopped: Event) -> None:
    """Insert one writer's share of the rows. Some transactions are long, and some are rolled back and repeated."""
    chance, name = random.Random(number), full_nodes(cluster)[number % 2]
    left = list(range(number * ROWS_PER_TRANSACTION, ROWS, WRITERS * ROWS_PER_TRANSACTION))
    while left and not stopped.wait(0.2):
        with suppress(psycopg.OperationalError), connect(cluster, name) as db:
            while left and not stopped.is_set():
                rows = f"SELECT generate_series({left[-1]}, {left[-1] + ROWS_PER_TRANSACTION - 1})"
                db.execute(f"BEGIN; INSERT INTO outbox (n) {rows} ON CONFLICT DO NOTHING")
                time.sleep(chance.choices([0, 0.2, 3], [490, 9, 1])[0])
                if db.execute("COMMIT" if chance.random() < 0.97 else "ROLLBACK").statusmessage == "COMMIT":
                    left.pop()


def poll(cluster: LocalCluster, received: list[object], written: Event) -> None:
    """Read the outbox, alternately in both regions, until the writers have ended and no row follows."""
    last: tuple[object, ...] = "0", 0
    for name in cycle(full_nodes(cluster)):
        time.sleep(0.05)
        with suppress(psycopg.OperationalError), connect(cluster, name) as db:
            for _ in range(5):
                rows = db.execute(POLL, last).fetchall()
                received += [n for _, n in rows]
                last = rows[-1] if rows else last
                time.sleep(0 if rows else 0.05)
            if written.is_set() and not db.execute(POLL.replace(f"tx < {XMIN}", "true"), last).fetchall():
                return


def test_no_row_is_missed_when_the_leader_is_killed(cluster: LocalCluster) -> None:
    received, stopped = list[object](), Event()
    with ThreadPoolExecutor(WRITERS + 1) as pool:
        writers = [pool.submit(write, cluster, number, stopped) for number in range(WRITERS)]
        poller = pool.submit(poll, cluster, received, stopped)
        try:
            eventually(lambda: len(received) > ROWS // 10, 300)
            cluster.kill(leader := lead(cluster))
            eventually(lambda: len(received) > ROWS * 0.45, 400)  # The dead node's transactions must not stop it.
            cluster.start(leader)
            for writer in writers:
                writer.result()
        finally:
            stopped.set()
        poller.result()
    assert len(received) == ROWS
    assert set(received) == set(range(ROWS))


def test_a_long_transaction_is_aborted_only_if_its_node_is_silent(cluster: LocalCluster) -> None:
    leader = lead(cluster)
    [other] = set(full_nodes(cluster)) - {leader}
    with connect(cluster, leader) as reader, connect(cluster, other) as early, connect(cluster, other) as late:
        for number, writer in enumerate((early, late)):
            writer.execute(f"BEGIN; INSERT INTO outbox (n) VALUES ({number})")
        first, second = [value(writer, "SELECT pg_current_xact_id()") for writer in (early, late)]
        time.sleep(GONE_POLLS + 4)
        assert value(reader, f"SELECT {XMIN}") == first
        cluster.pause(other)
        early.pgconn.send_query(b"COMMIT")  # Its node proposes it before it learns of the removal.
        eventually(lambda: value(reader, f"SELECT {XMIN} > '{second}'"), 120)
        cluster.resume(other)
        assert [each.status for each in iter(early.pgconn.get_result, None)] == [psycopg.pq.ExecStatus.FATAL_ERROR]
        cluster.wait_until_ready([other])
        eventually(lambda: value(early, "SELECT count(*) = 0 FROM outbox"))
        with pytest.raises(psycopg.errors.SerializationFailure, match="aborted by another node"):
            late.execute("COMMIT")
        assert value(reader, "SELECT count(*) FROM outbox") == 0


def test_the_transactions_of_a_dead_node_are_aborted_together(cluster: LocalCluster) -> None:
    leader, count = lead(cluster), 8
    [other] = set(full_nodes(cluster)) - {leader}
    with connect(cluster, leader) as reader, ExitStack() as writers:
        for _ in range(count):
            writers.callback((writer := connect(cluster, other)).close)
            writer.execute("BEGIN; SELECT pg_current_xact_id()")
        later = value(reader, "SELECT pg_current_xact_id()")
        cluster.kill(other)
        eventually(lambda: value(reader, f"SELECT {XMIN} > '{later}'"), 300)
    assert count <= cluster.log(leader).read_text().count("aborting one of its transactions") <= 2 * count


def test_a_reader_waits_for_the_ordinary_writers_of_another_region(cluster: LocalCluster) -> None:
    first, second = full_nodes(cluster)
    with connect(cluster, first) as reader, connect(cluster, second) as writer:
        reader.execute("CREATE TABLE o (id int PRIMARY KEY); CREATE TABLE cp (x xid8)")
        for number in (1, 2):  # before and after the first snapshot function
            writer.execute(f"BEGIN; INSERT INTO o VALUES ({number})")
            checkpoint = value(reader, "SELECT pg_current_xact_id()")
            assert not value(reader, f"SELECT {XMIN} > '{checkpoint}'")
            listed = "SELECT count(*) FROM pg_stat_activity, pg_snapshot_xip(pg_current_snapshot()) x"
            assert value(reader, f"{listed} WHERE backend_xid = x::xid") == 1
            writer.execute("COMMIT")
            assert value(reader, f"SELECT count(*) FROM o WHERE {XMIN} > '{checkpoint}'") == number


def test_a_writer_that_the_first_reader_cannot_reach_does_not_commit(cluster: LocalCluster) -> None:
    leader = lead(cluster)
    [other] = set(full_nodes(cluster)) - {leader}
    with connect(cluster, leader) as reader, connect(cluster, other) as writer:
        writer.execute("BEGIN; INSERT INTO outbox VALUES ('1', 1); SAVEPOINT prevents_replay")
        checkpoint = value(reader, "SELECT pg_current_xact_id()")
        cluster.pause(other)
        assert value(reader, f"SELECT {XMIN} > '{checkpoint}'")
        cluster.resume(other)
        cluster.wait_until_ready([other])
        with pytest.raises(psycopg.errors.SerializationFailure):
            writer.execute("COMMIT")
        assert value(reader, "SELECT count(*) FROM outbox") == 0
