"""Benchmarks a table that is ten times as large as memory, on Boreal and then on PostgreSQL.

    python -m loadtest.size                                  10 GB with 1 GiB of memory; needs root and 35 GB of disk
    python -m loadtest.size --gigabytes 0.1 --memory-mib 0   a small table, without a limit on memory
    python -m loadtest.size --against COMMIT                 also with an earlier build

The rows have random keys and two secondary indexes, and do not compress. The limit on memory is a cgroup, so it
includes the file cache. Another session writes to the table during every step but the restart, and does not retry. The
run fails if any statement fails, or if the table's totals are wrong at the end.
"""

from __future__ import annotations

import argparse
import base64
import hashlib
import os
import random
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path
from threading import Event
from typing import Any

import psycopg

from loadtest.builds import checkout, start_command, wait_until_idle
from loadtest.compare import POSTGRESQL_SETTINGS, run
from loadtest.cpu_time import cpu_time_seconds
from loadtest.node_process import START, NodeProcess
from loadtest.postgresql import PostgresServer
from loadtest.quotas import limited_memory
from loadtest.single_node import directory_bytes
from loadtest.target import Target, free_port

ROW_BYTES = 1750
ROWS_PER_COPY = 50_000
LOAD_STEPS = 10
STATEMENTS_MAX = 10_000
BACKFILL_ROWS_MAX = 1_000_000
WRITER_PAUSE_SECONDS = 0.2
SCHEMA = """
    CREATE TABLE item (
        id uuid PRIMARY KEY, number int NOT NULL, customer int NOT NULL, code bigint NOT NULL UNIQUE, body text,
        visits int NOT NULL DEFAULT 0, grade int
    );
    CREATE INDEX ON item (customer)
"""
VISIT = "UPDATE item SET visits = visits + 1 WHERE id = %s"


def _key(number: int) -> str:
    return hashlib.blake2b(b"%d" % number, digest_size=16).hexdigest()


def _row(number: int) -> tuple[str, ...]:
    key = _key(number)
    body = base64.b64encode(random.randbytes((ROW_BYTES - 50) * 3 // 4)).decode()
    return key, str(number), str(int(key[-4:], 16)), str(int(key[8:23], 16)), body


class Benchmark:
    """The steps on one server, and the totals that its table must have."""

    def __init__(self, name: str, server: NodeProcess | PostgresServer) -> None:
        self._name, self._server = name, server
        self._loaded_count = self._written_count = 0
        self._visits: list[int] = []

    def run(self, row_count: int, *, only_loads: bool) -> None:
        """Run all steps, or the load as one step, and print a line for each. Raise RuntimeError if totals are wrong."""
        print(f"{self._name:28}{'rows':>10}{'wall s':>9}{'CPU s':>9}{'CPU µs/row':>12}{'longest write, s':>18}")
        self._execute(SCHEMA)
        if only_loads:
            self._measure("COPY", row_count, partial(self._load, row_count))
            return
        count = row_count // LOAD_STEPS
        for step in range(1, LOAD_STEPS + 1):
            self._measure(f"COPY, up to {step * count * ROW_BYTES / 1e9:.3g} GB", count, partial(self._load, count))
        loaded, count = self._loaded_count, min(STATEMENTS_MAX, count)
        self._measure("SELECT by key", count, partial(self._read, count))
        self._measure("UPDATE by key", count, partial(self._update, count))
        self._measure("CREATE INDEX", loaded, partial(self._execute, "CREATE INDEX ON item (number)"))
        self._measure("pg_dump", loaded, partial(run, "pg_dump", self._target(), "--no-sync", "-f", os.devnull))
        count = min(BACKFILL_ROWS_MAX, loaded // 2)
        backfill = f"UPDATE item SET grade = 1 WHERE number BETWEEN 0 AND {count - 1}"
        self._measure("backfill, until its COMMIT", count, partial(self._execute, backfill), waits=False)
        self._restart()
        with self._connect() as connection:
            totals = connection.execute("SELECT count(*), sum(visits), sum(grade) FROM item").fetchone()
        if totals != (expected := (loaded + self._written_count, sum(self._visits), count)):
            raise RuntimeError(f"{self._name} has the totals {totals} instead of {expected}")
        size_gb = directory_bytes(self._server.data) / 1e9
        print(f"All {self._written_count:,} concurrent transactions committed. The files take {size_gb:.1f} GB.\n")

    def _target(self) -> Target:
        assert self._server.process is not None
        assert self._server.port is not None
        return Target(self._name, "127.0.0.1", self._server.port, self._server.process.pid)

    def _connect(self) -> psycopg.Connection[Any]:
        return psycopg.connect(host="127.0.0.1", port=self._server.port, user="postgres", autocommit=True)

    def _execute(self, statement: str) -> None:
        with self._connect() as connection:
            connection.execute(statement)

    def _random_key(self) -> tuple[str]:
        return (_key(random.randrange(self._loaded_count or 1)),)

    def _load(self, count: int) -> None:
        end = self._loaded_count + count
        with self._connect() as connection:
            while numbers := range(self._loaded_count, end)[:ROWS_PER_COPY]:
                with connection.cursor().copy("COPY item (id, number, customer, code, body) FROM STDIN") as sink:
                    for start in range(0, len(numbers), 32):
                        sink.write("".join("\t".join(_row(each)) + "\n" for each in numbers[start : start + 32]))
                self._loaded_count = numbers.stop

    def _read(self, count: int) -> None:
        with self._connect() as connection:
            for _ in range(count):
                if connection.execute("SELECT * FROM item WHERE id = %s", self._random_key()).rowcount != 1:
                    raise RuntimeError(f"{self._name} did not find a row")

    def _update(self, count: int) -> None:
        with self._connect() as connection:
            for _ in range(count):
                connection.execute(VISIT, self._random_key())
        self._visits.append(count)

    def _write(self, stopped: Event) -> float:
        """Insert a row and update another until `stopped` is set, and return the longest transaction's seconds."""
        longest_seconds = 0.0
        with self._connect() as connection:
            while True:
                began = time.perf_counter()
                self._written_count += 1
                with connection.transaction():
                    connection.execute("INSERT INTO item VALUES (%s, %s, %s, %s, %s)", _row(-self._written_count))
                    self._visits.append(connection.execute(VISIT, self._random_key()).rowcount)
                longest_seconds = max(longest_seconds, time.perf_counter() - began)
                if stopped.wait(WRITER_PAUSE_SECONDS):
                    return longest_seconds

    def _measure(self, name: str, count: int, step: Callable[[], object], *, waits: bool = True) -> None:
        """Run a step with the concurrent writer. With `waits`, the CPU time includes the background work after it."""
        target, stopped = self._target(), Event()
        before, began = cpu_time_seconds(target.process), time.perf_counter()
        with ThreadPoolExecutor(1) as threads:
            writer = threads.submit(self._write, stopped)
            try:
                step()
            finally:
                stopped.set()
            wall_seconds = time.perf_counter() - began
        if waits:
            wait_until_idle(target)
        cpu_seconds = cpu_time_seconds(target.process) - before
        times = f"{wall_seconds:9.1f}{cpu_seconds:9.1f}{1e6 * cpu_seconds / count:12.0f}{writer.result():18.1f}"
        print(f"{name:28}{count:10,}{times}", flush=True)

    def _restart(self) -> None:
        self._server.kill()
        began = time.perf_counter()
        self._server.start()
        self._update(1)
        times = f"{time.perf_counter() - began:9.1f}{cpu_time_seconds(self._target().process):9.1f}"
        print(f"{'kill -9, until the next COMMIT':38}{times}", flush=True)


@contextmanager
def _boreal(command: Sequence[str] = START) -> Iterator[NodeProcess | PostgresServer]:
    with tempfile.TemporaryDirectory(prefix="boreal-size-") as directory:
        node = NodeProcess(Path(directory), command=command)
        try:
            node.start()
            yield node
        finally:
            node.kill()


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gigabytes", type=float, default=10.0, help="the size of the rows")
    parser.add_argument("--memory-mib", type=int, default=1024, help="for the server and the client; 0 for no limit")
    parser.add_argument("--only", choices=["Boreal", "PostgreSQL"])
    parser.add_argument("--against", metavar="COMMIT")
    parser.add_argument("--only-load", action="store_true", help="load without pauses, and skip the other steps")
    options = parser.parse_args()
    row_count = max(LOAD_STEPS, round(options.gigabytes * 1e9 / ROW_BYTES))
    with limited_memory(options.memory_mib << 20) if options.memory_mib else nullcontext():
        for name in [options.only] if options.only else ["Boreal", "PostgreSQL"]:
            with _boreal() if name == "Boreal" else PostgresServer(POSTGRESQL_SETTINGS, free_port()) as server:
                Benchmark(name, server).run(row_count, only_loads=options.only_load)
        if options.against:
            with checkout(options.against) as tree, _boreal(start_command(tree)) as server:
                Benchmark("earlier", server).run(row_count, only_loads=options.only_load)


if __name__ == "__main__":
    main()
