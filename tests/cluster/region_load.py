"""Clients that never retry, spread over several nodes: TPC-B-like, one hot row, and a SKIP LOCKED queue.

`python -m tests.cluster.region_load` measures each workload on two of three members, once with row locks for the
region and once with every node in a region of its own. With `--gateways` it uses two stateless gateways instead.
"""

from __future__ import annotations

import asyncio
import os
import random
import statistics
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psycopg

from deploy.server.admin.api import LeaderOrder, send_admin_request
from deploy.server.monitoring.status import fetch_status
from tests.region import gateway_region, region
from tests.server import Server

CLIENTS = 32
Connection = psycopg.AsyncConnection[tuple[Any, ...]]

_SETUP = """
DROP SCHEMA IF EXISTS load CASCADE; CREATE SCHEMA load; SET search_path = load;
CREATE TABLE branches (id int PRIMARY KEY, balance int); INSERT INTO branches SELECT i, 0 FROM generate_series(0, 3) i;
CREATE TABLE tellers (id int PRIMARY KEY, balance int); INSERT INTO tellers SELECT i, 0 FROM generate_series(0, 39) i;
CREATE TABLE accounts (id int PRIMARY KEY, balance int);
INSERT INTO accounts SELECT i, 0 FROM generate_series(0, 999) i;
CREATE TABLE history (account int REFERENCES accounts, delta int);
CREATE TABLE jobs (id int PRIMARY KEY); INSERT INTO jobs SELECT generate_series(1, {count});
CREATE TABLE finished (id int PRIMARY KEY);
"""


async def _tpcb(connection: Connection, chance: random.Random) -> None:
    account, delta = chance.randrange(1000), chance.randint(1, 99)
    await connection.execute("UPDATE accounts SET balance = balance + %s WHERE id = %s", (delta, account))
    await connection.execute("SELECT balance FROM accounts WHERE id = %s", (account,))
    await connection.execute("UPDATE tellers SET balance = balance + %s WHERE id = %s", (delta, chance.randrange(40)))
    await connection.execute("UPDATE branches SET balance = balance + %s WHERE id = %s", (delta, chance.randrange(4)))
    await connection.execute("INSERT INTO history VALUES (%s, %s)", (account, delta))


async def _hot_row(connection: Connection, chance: random.Random) -> None:
    row = await (await connection.execute("SELECT balance FROM branches WHERE id = 0 FOR UPDATE")).fetchone()
    assert row is not None
    await connection.execute("UPDATE branches SET balance = %s WHERE id = 0", (row[0] + 1,))


async def _queue(connection: Connection, chance: random.Random) -> None:
    row = await (await connection.execute("SELECT id FROM jobs ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED")).fetchone()
    assert row is not None, "there is a job for every transaction"
    await connection.execute("INSERT INTO finished VALUES (%s)", row)
    await connection.execute("DELETE FROM jobs WHERE id = %s", row)


async def _spread(connection: Connection, chance: random.Random) -> None:
    await connection.execute("UPDATE accounts SET balance = balance + 1 WHERE id = %s", (chance.randrange(1000),))


WORKLOADS: dict[str, tuple[Callable[[Connection, random.Random], Awaitable[None]], str]] = {
    "tpcb": (
        _tpcb,
        "SELECT count(*) FROM history HAVING sum(delta) = ALL (SELECT sum(balance) FROM accounts UNION ALL "
        "SELECT sum(balance) FROM tellers UNION ALL SELECT sum(balance) FROM branches)",
    ),
    "hot row": (_hot_row, "SELECT balance FROM branches WHERE id = 0"),
    "queue": (_queue, "SELECT count(*) FROM finished WHERE id NOT IN (SELECT id FROM jobs)"),
    "one of 1000 rows": (_spread, "SELECT sum(balance) FROM accounts"),
}
"""The statements of one transaction, and a query for the number of committed ones that fails if totals are wrong."""


@dataclass
class Result:
    """The latency of each committed transaction, and the number of failed ones by SQLSTATE ("lost": no connection)."""

    seconds: list[float] = field(default_factory=list)
    errors: Counter[str] = field(default_factory=Counter)


def prepare(node: Server, count: int) -> None:
    """Create the tables for `count` transactions."""
    with node.connect() as connection:
        connection.execute(_SETUP.format(count=count + CLIENTS), prepare=False)


def committed_count(node: Server, workload: str) -> int:
    """Return how many transactions the tables show, after checking their totals."""
    with node.connect(options="-c search_path=load") as connection:
        row = connection.execute(WORKLOADS[workload][1]).fetchone()
    assert row is not None, "the totals differ"
    return int(str(row[0]))


def run(nodes: Sequence[Server], workload: str, each: int, result: Result, clients: int = CLIENTS) -> None:
    """Run `each` transactions in every client, and record them in `result`. A client ends with its connection."""

    async def client(number: int) -> None:
        chance, dsn = random.Random(number), nodes[number % len(nodes)].dsn
        async with await psycopg.AsyncConnection.connect(dsn, options="-c search_path=load") as connection:
            for _ in range(each):
                began = time.perf_counter()
                try:
                    await WORKLOADS[workload][0](connection, chance)
                    await connection.commit()
                    result.seconds.append(time.perf_counter() - began)
                except psycopg.Error as error:
                    result.errors[error.sqlstate or "lost"] += 1
                    if connection.broken:
                        return
                    await connection.rollback()

    async def everyone() -> None:
        await asyncio.gather(*map(client, range(clients)))

    asyncio.run(everyone())


def _cpu_seconds(node: Server) -> float:
    assert node.process is not None
    fields = Path(f"/proc/{node.process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def _leader(nodes: list[Server]) -> Server:
    while True:
        for node in nodes:
            if fetch_status(f"http://127.0.0.1:{node.http_port}", seconds_max=10).leader:
                return node


def _measure(label: str, nodes: list[Server], used: list[Server], workload: str, clients: int, count: int) -> None:
    prepare(nodes[0], count)
    result, before = Result(), [_cpu_seconds(node) for node in nodes]
    run(used, workload, count // clients, result, clients)
    cpu_us = [round((_cpu_seconds(node) - was) / count * 1e6) for node, was in zip(nodes, before, strict=True)]
    assert committed_count(nodes[0], workload) == len(result.seconds)
    print(
        f"{workload:16} {clients:2} clients, {label:11} failed {dict(result.errors)} of {count}; "
        f"median {statistics.median(result.seconds) * 1000:.1f} ms; CPU µs per attempt by node {cpu_us}"
    )


def main() -> None:
    """Print failures, latency and CPU time. The first node is the leader."""
    if "--gateways" in sys.argv:
        with gateway_region(check_plans="false") as gateways:
            for workload in WORKLOADS:
                _measure("gateways", gateways, gateways[:2], workload, CLIENTS, 1600)
        return
    with ExitStack() as stack:
        clusters = {
            "one region": stack.enter_context(region(check_plans="false")),
            "own regions": stack.enter_context(region(is_split=True, check_plans="false")),
        }
        for nodes in clusters.values():
            while (leader := _leader(nodes)) is not nodes[0]:
                send_admin_request(leader.data, LeaderOrder(nodes[0].settings["node_name"]))
        for workload in WORKLOADS:
            for label, nodes in clusters.items():
                _measure(label, nodes, nodes[:2], workload, CLIENTS, 1600)
        for label, nodes in [*clusters.items()] * 2:
            _measure(label, nodes, nodes[1:2], "one of 1000 rows", 1, 1000)


if __name__ == "__main__":
    main()
