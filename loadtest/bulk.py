"""Benchmarks bulk operations on PostgreSQL and Boreal: loads, index builds, large updates, dumps and restores.

    python -m loadtest.bulk                    one million rows
    python -m loadtest.bulk --rows 100000      a smaller table
    python -m loadtest.bulk --against COMMIT   also with an earlier build
    python -m loadtest.bulk --memory-mib 256   with that `memory_bytes`; fails if a statement runs out of memory

For each step and server, the table shows the CPU time of the server's processes, background work included, and the
client's elapsed time, both in µs per row. Values are random, so that no cache of converted values hides their cost.
The last lines give the CPU time of the whole run, which includes background work that began after its step was
measured, and the peak resident memory of the main process, which says little about PostgreSQL. Each server sorts text
by its default collation: PostgreSQL by bytes, and Boreal with ICU.
"""

from __future__ import annotations

import argparse
import random
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from datetime import datetime, timedelta
from functools import lru_cache
from pathlib import Path

import psycopg

from loadtest.builds import checkout, wait_until_idle
from loadtest.compare import boreal_server, build_server, postgresql_server
from loadtest.cpu_time import Times, cpu_time_seconds
from loadtest.postgresql import client
from loadtest.single_node import memory_bytes
from loadtest.target import Target

COLUMNS = (
    "id int, customer int, name text, city text, born date, score numeric, visits bigint, is_open boolean, note text, "
    "changed timestamptz"
)
VALUES_PER_STATEMENT = 1000
CUSTOMERS = 1000
HISTORY_WAIT_SECONDS = 1.5
"""A node is idle for up to this long before it moves a step's superseded versions to the history store."""

Step = Callable[[Target, int, Path], None]


def _connect(target: Target) -> psycopg.Connection:
    return psycopg.connect(host=target.host, port=target.port, user="postgres", dbname="postgres", autocommit=True)


def _execute(target: Target, *statements: str) -> None:
    with _connect(target) as connection:
        for statement in statements:
            connection.execute(statement.encode())


@lru_cache(1)
def _batches(rows: int) -> list[str]:
    """Return the rows in COPY's text format. `id` ascends, and `name` is unique and in random order."""
    below = random.Random(1).randrange

    def line(number: int) -> str:
        changed = datetime(2020, 1, 1) + timedelta(microseconds=below(10**14))
        note = "as agreed on the telephone " * below(3) or "\\N"
        return (
            f"{number}\t{below(CUSTOMERS)}\t{below(1 << 64):016x}\tcity {below(300)}\t"
            f"{changed.date() - timedelta(below(25_000))}\t{below(-(10**5), 10**7) / 100:.2f}\t{below(10**10)}\t"
            f"{'tf'[below(2)]}\t{note}\t{changed}+00\n"
        )

    starts = range(0, rows, VALUES_PER_STATEMENT)
    return ["".join(map(line, range(start, min(start + VALUES_PER_STATEMENT, rows)))) for start in starts]


def _load(table: str, *definitions: str) -> Step:
    def load(target: Target, rows: int, _: Path) -> None:
        _execute(target, *definitions)
        with _connect(target) as connection, connection.cursor().copy(f"COPY {table} FROM STDIN".encode()) as sink:
            for batch in _batches(rows):
                sink.write(batch)

    return load


def _sql(*statements: str) -> Step:
    return lambda target, rows, directory: _execute(target, *statements)


copy = _load("copied", f"CREATE TABLE copied ({COLUMNS})")


def insert(target: Target, rows: int, _: Path) -> None:
    """Load a tenth of `rows` into a second table, with INSERT statements of 1,000 rows each."""
    _execute(target, f"CREATE TABLE inserted ({COLUMNS})")
    for batch in _batches(rows)[::10]:
        values = "('" + batch[:-1].replace("\t", "', '").replace("\n", "'), ('").replace("'\\N'", "NULL") + "')"
        _execute(target, f"INSERT INTO inserted VALUES {values}")


def export(target: Target, rows: int, _: Path) -> None:
    """Read the first table with COPY TO. In a small database, pg_dump mostly queries the system catalogs."""
    command = [client("psql"), *target.options, "-Xc", "COPY copied TO STDOUT", "postgres"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def dump(target: Target, rows: int, directory: Path) -> None:
    """Dump the whole database with pg_dump, in the custom format."""
    file = directory / target.name
    subprocess.run(
        [client("pg_dump"), *target.options, "-Fc", "-Z0", "-f", file, "postgres"], check=True, capture_output=True
    )


def restore(target: Target, rows: int, directory: Path) -> None:
    """Restore the dump into a new database with pg_restore."""
    _execute(target, "CREATE DATABASE restored")
    subprocess.run(
        [client("pg_restore"), *target.options, "-d", "restored", directory / target.name],
        check=True,
        capture_output=True,
    )


PUBLISHED_STEPS: dict[str, Step] = {
    "COPY into a table": copy,
    "Multi-row INSERT": insert,
    "ADD PRIMARY KEY": _sql("ALTER TABLE copied ADD PRIMARY KEY (id)"),
    "CREATE INDEX on a text column": _sql("CREATE INDEX copied_name ON copied (name)"),
    "pg_dump": dump,
    "pg_restore": restore,
}
"""The steps on the benchmark page."""

STEPS = PUBLISHED_STEPS | {
    "COPY with a key and an index": _load(
        "indexed", f"CREATE TABLE indexed ({COLUMNS}, PRIMARY KEY (id))", "CREATE INDEX ON indexed (customer)"
    ),
    "COPY with random keys and constraints": _load(
        "checked",
        "CREATE TABLE customers (id int PRIMARY KEY)",
        f"INSERT INTO customers SELECT generate_series(0, {CUSTOMERS})",
        f"CREATE TABLE checked ({COLUMNS}, PRIMARY KEY (visits, id), UNIQUE (name), CHECK (visits >= 0), "
        "FOREIGN KEY (customer) REFERENCES customers)",
    ),
    "INSERT SELECT": _sql(
        f"CREATE TABLE selected ({COLUMNS}, PRIMARY KEY (id))", "INSERT INTO selected SELECT * FROM indexed"
    ),
    "UPDATE of all rows": _sql("UPDATE indexed SET visits = visits + 1", "VACUUM indexed"),
    "UPDATE of an indexed column": _sql("UPDATE indexed SET customer = customer + 1", "VACUUM indexed"),
    "Table rewrite": _sql("ALTER TABLE indexed ALTER customer TYPE bigint"),
    "DELETE of half the rows": _sql("DELETE FROM indexed WHERE is_open", "VACUUM indexed"),
    "COPY TO": export,
}
"""VACUUM is PostgreSQL's background work, which would otherwise fall into a later step."""


def measure(step: Step, target: Target, rows: int, directory: Path) -> Times:
    """Run one step on one server and return its CPU time and elapsed time in seconds.

    The CPU time includes the background work that follows the response, such as flushes and compactions.
    """
    _batches(rows)
    before, began = cpu_time_seconds(target.process), time.perf_counter()
    step(target, rows, directory)
    elapsed_seconds = time.perf_counter() - began
    time.sleep(HISTORY_WAIT_SECONDS)
    wait_until_idle(target)
    return Times(cpu_time_seconds(target.process) - before, elapsed_seconds)


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(prog="python -m loadtest.bulk", description="bulk work on both servers")
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--against", metavar="COMMIT")
    parser.add_argument("--memory-mib", type=int, default=0, help="for this checkout's node; 0 for its default")
    given = parser.parse_args()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="boreal-bulk-")))
        limit = {"BOREAL_MEMORY_BYTES": str(given.memory_mib << 20)}
        servers = [postgresql_server(), boreal_server(environment=limit)]
        if given.against:
            servers.append(build_server(stack.enter_context(checkout(given.against)), "earlier"))
        targets = [stack.enter_context(server) for server in servers]

        # Each step runs on every server in turn. Times are in µs per row, and ratios are to the first server,
        # PostgreSQL.
        print(f"{'':38}", *[f"{target.name + ': CPU':>16} {'wall':>7} {'ratio':>6}" for target in targets])
        ratios, scale = [], 1e6 / given.rows
        began = [cpu_time_seconds(target.process) for target in targets]
        for name, step in STEPS.items():
            times = [measure(step, target, given.rows, directory) for target in targets]
            ratios.append([each.processor / max(times[0].processor, 0.001) for each in times])
            cells = [
                f"{each.processor * scale:16.1f} {each.wall * scale:7.1f} {ratio:6.1f}"
                for each, ratio in zip(times, ratios[-1], strict=True)
            ]
            print(f"{name:38}", *cells, flush=True)

        # The whole run also includes the background work between the steps.
        print(f"{'median':38}", *[f"{statistics.median(column):31.1f}" for column in zip(*ratios, strict=True)])
        totals = [cpu_time_seconds(target.process) - start for target, start in zip(targets, began, strict=True)]
        print(f"{'whole run':38}", *[f"{total * scale:16.1f} {total / totals[0]:14.1f}" for total in totals])
        print(f"{'peak memory, MiB':38}", *[f"{memory_bytes(each.process, 'VmHWM') >> 20:31}" for each in targets])


if __name__ == "__main__":
    main()
