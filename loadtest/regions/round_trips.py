"""Latency in each region of a fleet, in round trips between the regions, while both of them write.

All operations use one table. Each client writes a row of its own, so nothing conflicts. Any error ends the run.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from functools import partial

import psycopg

from loadtest.regions.measure import ROWS_OF_LOAD, TABLES, Times, print_table
from loadtest.regions.wan import ROUND_TRIP_MS, WAN, WanFleet, wan_fleet

CLIENTS = 2
"""In each region, in addition to the one that writes all the time."""
PAUSE_SECONDS_MAX = 0.04
"""Clients pause at random, so that they do not fall into step with the commits."""
_UNWRITTEN_MIN = 100


class _Client:
    def __init__(self, address: str, row: int) -> None:
        self._address, self._row = address, row
        self.connection = psycopg.connect(address, autocommit=True)

    def log_in(self) -> None:
        psycopg.connect(self._address).close()

    def read(self, row: int = 0) -> None:
        row = row or random.randint(_UNWRITTEN_MIN, ROWS_OF_LOAD)
        self.connection.execute("SELECT n FROM load WHERE id = %s", (row,))

    def scan(self) -> None:
        self.connection.execute("SELECT sum(n) FROM load")

    def write(self) -> None:
        self.connection.execute("UPDATE load SET n = n + 1 WHERE id = %s", (self._row,))

    def transact(self, isolation: bytes) -> None:
        self.connection.execute(b"BEGIN ISOLATION LEVEL " + isolation)
        for _ in range(5):
            self.read()
            self.write()
        self.connection.execute("COMMIT")


OPERATIONS: dict[str, Callable[[_Client], None]] = {
    "read": _Client.read,
    "login": _Client.log_in,
    "autocommit write": _Client.write,
    "ten statements, READ COMMITTED": lambda client: client.transact(b"READ COMMITTED"),
    "ten statements, REPEATABLE READ": lambda client: client.transact(b"REPEATABLE READ"),
    "read of a row being committed": lambda client: client.read(random.choice((1, 2))),
    "scan of the busy table": _Client.scan,
}


def run(seconds: float, wake_count: int) -> dict[str, list[dict[str, float]]]:
    """Run each operation for `seconds`, and print a table. Return the times of each in both regions, in ms."""
    with wan_fleet(idle_seconds=1) as fleet:
        addresses = fleet.create_endpoints()
        with psycopg.connect(addresses[0], autocommit=True) as connection:
            for statement in TABLES:
                connection.execute(statement)
        found = _under_load(addresses, seconds)
        found["login and read after sleep"] = [
            Times.of([_wake(fleet, each) for _ in range(wake_count)]) for each in addresses
        ]
    print(f"in round trips of {ROUND_TRIP_MS} ms; --wan {WAN}")
    rows = [[name, *_cells(first), *_cells(second)] for name, (first, second) in found.items()]
    print_table(["", "region 1: p50", "p99", "count", "region 2: p50", "p99", "count"], rows)
    return {name: [asdict(each) for each in times] for name, times in found.items()}


def _cells(times: Times) -> tuple[float, float, int]:
    return times.p50_ms / ROUND_TRIP_MS, times.p99_ms / ROUND_TRIP_MS, times.count


def _under_load(addresses: list[str], seconds: float) -> dict[str, list[Times]]:
    clients = [_Client(addresses[number % 2], number + 1) for number in range(2 + 2 * CLIENTS)]
    stop, found = threading.Event(), {}

    def keep_writing(client: _Client) -> None:
        while not stop.is_set():
            client.write()

    with ThreadPoolExecutor(len(clients)) as threads:
        writers = [threads.submit(keep_writing, each) for each in clients[:2]]
        try:
            for name, operation in OPERATIONS.items():
                samples = list(threads.map(partial(_repeat, operation, seconds), clients[2:]))
                found[name] = [Times.of([one for each in samples[side::2] for one in each]) for side in (0, 1)]
        finally:
            stop.set()
    for writer in writers:
        writer.result()
    for client in clients:
        client.connection.close()
    return found


def _repeat(operation: Callable[[_Client], None], seconds: float, client: _Client) -> list[float]:
    operation(client)  # plans its statements
    deadline, samples = time.perf_counter() + seconds, list[float]()
    while not samples or time.perf_counter() < deadline:
        time.sleep(random.uniform(0, PAUSE_SECONDS_MAX))
        began = time.perf_counter()
        operation(client)
        samples.append(time.perf_counter() - began)
    return samples


def _wake(fleet: WanFleet, address: str) -> float:
    fleet.wait_for_sleep()
    began = time.perf_counter()
    with (client := _Client(address, 0)).connection:
        client.read()
        return time.perf_counter() - began
