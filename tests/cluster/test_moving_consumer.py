"""A change stream consumer that moves between stateless gateways.

Goal: it receives each change exactly once and with the right before-image, while ranges split, a member is killed and a
storage node is lost. All gateways deliver the same lines.

Method: three members without tables, two storage nodes and two gateways run as processes. The consumer keeps a copy of
a table, and checks each change against that copy, which fails for a lost or repeated change and for a wrong image.
"""

from __future__ import annotations

import json
import random
import threading
import time
import urllib.request
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, suppress
from itertools import count
from typing import Any

import psycopg
import pytest
from psycopg import pq
from psycopg.errors import CannotConnectNow

from frontend.stream.cursors import format_lsn
from tests.server import ScaleOut, Server
from tests.stopwatch import stopwatch

pytestmark = [pytest.mark.xdist_group("moving_consumer"), pytest.mark.timeout(300)]

SECONDS_MAX = 90
ROWS = 600
Line = dict[str, Any]


@pytest.fixture(scope="module")
def cluster() -> Iterator[ScaleOut]:
    with ScaleOut(members=3, gateways=2, range_bytes_max="100000", storage_timeout_seconds="5") as started:
        yield started


def lines(gateway: Server, query: str) -> Generator[Line]:
    url = f"http://127.0.0.1:{gateway.http_port}/v1/stream?heartbeat=0.2&{query}"
    with urllib.request.urlopen(url, timeout=SECONDS_MAX) as response:
        yield from map(json.loads, response)


def value_of(gateway: Server, sql: str) -> Any:
    with gateway.connect() as connection:
        row = connection.execute(sql.encode()).fetchone()
    assert row is not None
    return row[0]


def wait_until(holds: Callable[[], object]) -> None:
    """Wait for a condition. A gateway refuses its queries until it has noticed that its member has a quorum again."""
    watch = stopwatch()
    while True:
        with suppress(CannotConnectNow):
            if holds():
                return
        assert watch() < SECONDS_MAX
        time.sleep(0.05)


class Copy:
    """A consumer's copy of the table `moved`, with its cursor."""

    def __init__(self) -> None:
        self.rows: dict[int, Line] = {}
        self.start = "snapshot=true"

    def take(self, line: Line) -> None:
        assert "error" not in line
        for change in line.get("changes", ()):
            if change["op"] in ("update", "delete"):
                assert self.rows.pop(change["before"]["id"]) == change["before"]
            if change["op"] != "delete":
                assert change["after"]["id"] not in self.rows
                self.rows[change["after"]["id"]] = change["after"]
        self.start = f"from={line['cursor']}"

    def follow(self, gateway: Server, is_enough: Callable[[int], object]) -> None:
        """Take lines until `is_enough` accepts their number."""
        watch = stopwatch()
        with closing(lines(gateway, f"tables=moved&{self.start}")) as stream:
            for number, line in enumerate(stream):
                self.take(line)
                assert watch() < SECONDS_MAX
                if number and is_enough(number):
                    return
        raise AssertionError("the stream ended")


class Writer(threading.Thread):
    """Changes `moved` in small transactions and, now and then, in one that is decoded in several steps."""

    def __init__(self, gateway: Server) -> None:
        super().__init__(daemon=True)
        self.gateway = gateway
        self.commits_count = 0
        self.is_done = False

    def run(self) -> None:
        chance, ids = random.Random(1), count(ROWS + 1)
        with self.gateway.connect() as connection:
            while not self.is_done:
                low = chance.randrange(ROWS)
                statement = chance.choices(
                    (
                        f"UPDATE moved SET n = n + 1 WHERE id BETWEEN {low} AND {low + 3}",
                        f"INSERT INTO moved VALUES ({next(ids)}, 0, repeat('y', 2000))",
                        f"DELETE FROM moved WHERE id = {low}",
                        "UPDATE moved SET n = n + 1",
                    ),
                    (60, 30, 5, 1),
                )[0]
                try:
                    connection.execute(statement.encode())
                    self.commits_count += 1
                except psycopg.OperationalError:  # an election is under way
                    time.sleep(0.05)
                time.sleep(0.005)


def test_each_change_arrives_once_while_ranges_split_and_a_member_dies(cluster: ScaleOut) -> None:
    first, second = cluster.gateways
    with first.connect() as connection:
        connection.execute("CREATE TABLE moved (id int PRIMARY KEY, n int, pad text)")
        connection.execute(
            "INSERT INTO moved SELECT g, 0, repeat('x', 200) FROM generate_series(1, %s::int) g", (ROWS,)
        )
    begin = value_of(first, "SELECT pg_current_wal_lsn()")
    ranges = "SELECT count(DISTINCT range_name) FROM sys.ranges"
    ranges_before, copy, writer = value_of(first, ranges), Copy(), Writer(first)
    writer.start()
    try:
        turns = count()
        copy.follow(second, lambda _: True)  # stops inside the snapshot

        def move_until(holds: Callable[[], object]) -> None:
            watch = stopwatch()
            while not holds():
                assert watch() < SECONDS_MAX
                copy.follow(cluster.gateways[next(turns) % 2], lambda number: number > 25)

        move_until(lambda: value_of(first, ranges) > ranges_before and writer.commits_count > 100)
        with urllib.request.urlopen(f"http://127.0.0.1:{second.http_port}/status") as status:
            used = json.load(status)["member"]
        member, committed = cluster.members[int(used[1:]) - 1], writer.commits_count

        def kill_and_go_on(number: int) -> bool:
            if number == 5:
                member.kill()
            return number > 5 and writer.commits_count > committed + 50

        copy.follow(second, kill_and_go_on)  # one connection outlives the member
        move_until(lambda: writer.commits_count > committed + 100)
    finally:
        writer.is_done = True
        writer.join()
    with first.connect() as connection:
        connection.execute("INSERT INTO moved VALUES (0, 0, 'the end')")
        expected = {row["id"]: row for (row,) in connection.execute("SELECT to_json(moved) FROM moved")}  # type: ignore[index]
    copy.follow(first, lambda _: 0 in copy.rows)
    assert copy.rows == expected

    def history(gateway: Server) -> Iterator[Line]:
        for line in lines(gateway, f"tables=moved&from={begin}"):
            if line.get("changes"):
                yield line
                if "the end" in json.dumps(line["changes"][-1]):
                    return

    assert list(history(first)) == list(history(second))


def test_slot_continues_at_another_gateway(cluster: ScaleOut) -> None:
    first, second = cluster.gateways
    with first.connect() as connection:
        connection.execute("CREATE TABLE slotted (id int PRIMARY KEY); CREATE PUBLICATION slotted FOR TABLE slotted")
        connection.execute("SELECT pg_create_logical_replication_slot('slotted', 'pgoutput')")
        lsn, received = 0, list[bytes]()
        for turn, gateway in enumerate((second, first, second)):
            connection.execute("INSERT INTO slotted VALUES (%s)", (2 * turn,))  # read from the member
            client = pq.PGconn.connect(f"{gateway.dsn} replication=database".encode())
            options = "(proto_version '1', publication_names 'slotted')"
            client.exec_(f"START_REPLICATION SLOT slotted LOGICAL {format_lsn(lsn)} {options}".encode())
            connection.execute("INSERT INTO slotted VALUES (%s)", (2 * turn + 1,))
            for _ in range(2):
                while (message := client.get_copy_data(0)[1].tobytes())[25:26] != b"C":
                    assert message
                    received += [message[-1:]] if message[25:26] == b"I" else []
                lsn = int.from_bytes(message[1:9])
            client.finish()
        assert b"".join(received) == b"012345"


@pytest.mark.release
def test_stream_ends_with_an_error_while_its_before_images_are_unavailable(cluster: ScaleOut) -> None:
    first, second = cluster.gateways
    with first.connect() as connection:
        connection.execute("CREATE TABLE lost (id int PRIMARY KEY, n int); INSERT INTO lost VALUES (1, 1)")
        query = f"tables=lost&from={value_of(first, 'SELECT pg_current_wal_lsn()')}"
        connection.execute("UPDATE lost SET n = 2")
    for node in cluster.storage_nodes:
        node.kill()
    refused = [line for line in lines(second, query) if "heartbeat" not in line]
    assert [line["error"]["code"] for line in refused] == ["57P03"]
    cluster.start()
    wait_until(lambda: "error" not in next(line for line in lines(second, query) if "heartbeat" not in line))
    change = next(line for line in lines(second, query) if "heartbeat" not in line)["changes"][0]
    assert (change["before"], change["after"]) == ({"id": 1, "n": 1}, {"id": 1, "n": 2})
