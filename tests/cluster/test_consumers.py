"""Change stream (CDC) consumers in a three-region cluster.

Goal: every endpoint on every node delivers the same transactions in the same order. A consumer that stores its cursor
atomically with its output receives each change exactly once, however often it or the nodes are killed.

Method: run pgbench in both full regions and compare the LSNs delivered by NDJSON, server-sent events, WebSocket and
pgoutput. Then let a short program copy a table into SQLite.
"""

from __future__ import annotations

import asyncio
import json
import random
import signal
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import aiohttp
import psycopg
import pytest

from loadtest.replication import ReplicationClient, ReplicationError
from loadtest.target import Target
from tests.frontend.http.webhook_receiver import Receiver
from tests.local_cluster import LocalCluster, NodePlace
from tests.oracle import client
from tests.stopwatch import stopwatch
from tests.tiers import FUZZ, SCALE_OUT
from tests.wan import make_regions

SECONDS = 20 if FUZZ else 3
KILLS = 20 if FUZZ else 2

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("consumers"), pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    count = int(SCALE_OUT)
    made = make_regions(tmp_path_factory.mktemp("consumers"), gateways=count, storage_nodes=count)
    try:
        for node in made.nodes:
            made.start(node.name)
        made.wait_until_ready([node.name for node in made.nodes])
        yield made
    finally:
        made.stop()


def full_nodes(cluster: LocalCluster) -> list[NodePlace]:
    return [node for node in cluster.nodes if node.runs_sql]


def pgbench(node: NodePlace, *arguments: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [client("pgbench"), "-h", "127.0.0.1", "-p", str(node.pg_port), "-U", "postgres", *arguments, "postgres"],
        stdout=subprocess.DEVNULL,
    )


def value_of(node: NodePlace, sql: str) -> object:
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        cursor = connection.execute(sql)  # type: ignore[call-overload]
        while cursor.nextset():
            pass
        row = cursor.fetchone()
    assert row is not None
    return row[0]


def number(lsn: str) -> int:
    high, low = lsn.split("/")
    return int(high, 16) << 32 | int(low, 16)


class Consumer:
    """The LSNs of the transactions that one consumer has received."""

    def __init__(self, node: NodePlace) -> None:
        self.node = node
        self.lsns: list[str] = []

    def receive(self, line: str | bytes) -> None:
        told = json.loads(line)
        if told.get("changes"):  # pgoutput skips transactions without changes
            self.lsns.append(told["lsn"])


async def lines(consumer: Consumer, session: aiohttp.ClientSession, begin: str) -> None:
    async with session.get(f"{consumer.node.url}/v1/stream", params={"from": begin}) as response:
        async for line in response.content:
            consumer.receive(line)


async def events(consumer: Consumer, session: aiohttp.ClientSession, begin: str) -> None:
    headers = {"Accept": "text/event-stream"}
    async with session.get(f"{consumer.node.url}/v1/stream", params={"from": begin}, headers=headers) as response:
        async for line in response.content:
            if line.startswith(b"data: "):
                consumer.receive(line[6:])


async def socket(consumer: Consumer, session: aiohttp.ClientSession, begin: str) -> None:
    async with session.ws_connect(f"{consumer.node.url}/v1/stream", params={"from": begin}) as connection:
        async for message in connection:
            consumer.receive(message.data)


class Subscriber(threading.Thread):
    """A thread that collects commit LSNs through logical replication (pgoutput)."""

    def __init__(self, consumer: Consumer, slot: str) -> None:
        super().__init__(daemon=True)
        self.consumer = consumer
        self._client = ReplicationClient(Target("", "127.0.0.1", consumer.node.pg_port))
        self._client.start(slot, "everything")

    def run(self) -> None:
        with suppress(ReplicationError):  # raised when the nodes shut down
            while True:
                self.consumer.lsns += [f"{lsn >> 32:X}/{lsn & 0xFFFFFFFF:X}" for lsn in self._client.receive_commits()]


@pytest.mark.fuzz
def test_all_endpoints_deliver_the_same_transactions(cluster: LocalCluster) -> None:
    first, second = full_nodes(cluster)
    assert pgbench(first, "-i", "-q", "-s", "1").wait() == 0
    value_of(first, "create publication everything for all tables; select 1")
    control = ReplicationClient(Target("", "127.0.0.1", first.pg_port))
    control.command("CREATE_REPLICATION_SLOT endpoints LOGICAL pgoutput (SNAPSHOT 'nothing')")
    control.close()
    begin = str(value_of(first, "select confirmed_flush_lsn from pg_replication_slots"))
    by_lines, by_events, by_socket, by_subscriber = consumers = [
        Consumer(node) for node in (first, second, first, second)
    ]
    Subscriber(by_subscriber, "endpoints").start()

    async def follow() -> None:
        running = [
            pgbench(node, "-n", "-N", "-c", "8", "-T", str(SECONDS), "--max-tries=100") for node in (first, second)
        ]
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=None)) as session:
            tasks = [
                asyncio.create_task(work)
                for work in (
                    lines(by_lines, session, begin),
                    events(by_events, session, begin),
                    socket(by_socket, session, begin),
                )
            ]
            for process in running:
                await asyncio.to_thread(process.wait)
            value_of(first, "create table the_end (id int primary key); select 1")
            before = number(str(value_of(first, "select pg_current_wal_lsn()")))
            value_of(first, "insert into the_end values (1); select 1")
            watch = stopwatch()
            while not all(each.lsns and number(each.lsns[-1]) > before for each in consumers):
                assert watch() < 60, [(len(each.lsns), each.lsns[-1:]) for each in consumers]
                await asyncio.sleep(0.1)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    asyncio.run(follow())
    assert len(by_lines.lsns) > 100
    assert by_lines.lsns == by_events.lsns == by_socket.lsns == by_subscriber.lsns


CONSUMER = """
import json, random, sqlite3, sys, time, urllib.request
copy = sqlite3.connect(sys.argv[1], isolation_level=None)
copy.execute("PRAGMA synchronous = OFF")
copy.execute("CREATE TABLE IF NOT EXISTS told (lsn, id)")
copy.execute("CREATE TABLE IF NOT EXISTS place (cursor)")
while True:
    place = copy.execute("SELECT cursor FROM place").fetchone()
    begin = place[0] if place else "beginning"
    try:
        for line in urllib.request.urlopen(f"{random.choice(sys.argv[2:])}/v1/stream?tables=counted&from={begin}", \
timeout=20):
            told = json.loads(line)
            copy.execute("BEGIN")
            for change in told.get("changes", []):
                copy.execute("INSERT INTO told VALUES (?, ?)", [told["lsn"], change["after"]["id"]])
            copy.execute("DELETE FROM place")
            copy.execute("INSERT INTO place VALUES (?)", [told["cursor"]])
            copy.execute("COMMIT")
    except OSError:
        time.sleep(0.1)
"""


@pytest.mark.fuzz
def test_exactly_once(cluster: LocalCluster, tmp_path: Path) -> None:
    nodes = full_nodes(cluster)
    value_of(nodes[0], "create table counted (id uuid primary key default gen_random_uuid(), n int); select 1")
    script = tmp_path / "insert.sql"
    script.write_text("insert into counted (n) select generate_series(1, 3);\n")
    chance = random.Random(7)
    file = tmp_path / "copy.db"

    def consume() -> subprocess.Popen[bytes]:
        return subprocess.Popen([sys.executable, "-c", CONSUMER, str(file), *[node.url for node in nodes]])

    consumer = consume()
    try:
        for turn in range(KILLS):
            writers = [
                pgbench(node, "-n", "-f", str(script), "-c", "2", "-t", "100", "--max-tries=100") for node in nodes
            ]
            time.sleep(chance.uniform(0, 1))
            if turn % 2 == 0:
                consumer.send_signal(signal.SIGKILL)
                consumer.wait()
                consumer = consume()
            else:
                name = chance.choice(nodes).name
                cluster.kill(name)
                cluster.start(name)
                cluster.wait_until_ready([name])
            for writer in writers:
                writer.wait()
        with psycopg.connect(nodes[0].dsn, autocommit=True) as connection:
            wanted = sorted([str(row[0]) for row in connection.execute("select id from counted")])
        assert len(wanted) > 300
        watch = stopwatch()
        while True:
            with sqlite3.connect(file) as copy:
                found = copy.execute("select lsn, id from told order by rowid").fetchall()
            if len(found) >= len(wanted):
                break
            assert watch() < 60, f"{len(found)} of {len(wanted)}"
            time.sleep(0.2)
    finally:
        consumer.kill()
        consumer.wait()
    assert sorted([row[1] for row in found]) == wanted
    places = [number(lsn) for lsn, _ in found]
    assert places == sorted(places)


@pytest.mark.release
def test_new_leader_continues_webhook_delivery(cluster: LocalCluster) -> None:
    first, second = full_nodes(cluster)
    receiver = Receiver()
    try:
        value_of(
            first,
            f"create table sent (id int primary key); select sys.create_webhook('hook', '{receiver.url}', 'sent')",
        )
        for number in range(200):
            node = first if cluster.leader() == first.name or number % 2 else second
            with psycopg.connect(node.dsn, autocommit=True) as connection:
                connection.execute("insert into sent values (%s)", (number,))
            if number == 100:
                leader = cluster.leader() or first.name
                cluster.kill(leader)
                cluster.start(leader)
                cluster.wait_until_ready([leader])
        watch = stopwatch()
        while not receiver.bodies or receiver.rows()[-1][1] != 199:
            assert watch() < 60, receiver.rows()[-1:]
            time.sleep(0.1)
        assert [number for _, number in receiver.rows()] == list(range(200))
    finally:
        receiver.close()
        value_of(first, "select sys.drop_webhook('hook'); select 1")
