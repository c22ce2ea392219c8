"""Benchmarks bulk operations on PostgreSQL and Boreal: loading, index builds, pg_dump and pg_restore.

    python -m loadtest.bulk                  one million rows
    python -m loadtest.bulk --rows 100000    a smaller table

For each step, the table shows the CPU time of the server's processes and the client's elapsed time, both in seconds,
and the ratios between the servers.
"""

from __future__ import annotations

import argparse
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import psycopg

from loadtest.builds import wait_until_idle
from loadtest.compare import boreal_server, postgresql_server
from loadtest.cpu_time import Times, cpu_time_seconds
from loadtest.postgresql import client
from loadtest.target import Target

COLUMNS = (
    "id int, customer int, name text, city text, born date, score numeric, visits bigint, is_open boolean, note text, "
    "changed timestamptz"
)
VALUES_PER_STATEMENT = 1000

Step = Callable[[Target, int, Path], None]


def _execute(target: Target, *statements: str) -> None:
    with psycopg.connect(
        host=target.host, port=target.port, user="postgres", dbname="postgres", autocommit=True
    ) as connection:
        for statement in statements:
            connection.execute(statement.encode())


def _row(number: int) -> tuple[str, ...]:
    day = f"19{10 + number % 90}-0{1 + number % 9}-1{number % 10}"
    name, note = f"customer {number * 7919 % 1_000_003}", "as agreed on the telephone " * (number % 3)
    return (
        str(number), str(number % 1000), name, f"city {number % 300}", day, f"{number % 10_000}.25", str(number * 31),
        "t", note, f"{day} 12:00:00+00",
    )  # fmt: skip


def copy(target: Target, rows: int, _: Path) -> None:
    """Create a table with ten columns and load it with COPY."""
    _execute(target, f"CREATE TABLE copied ({COLUMNS})")
    with (
        psycopg.connect(
            host=target.host, port=target.port, user="postgres", dbname="postgres", autocommit=True
        ) as connection,
        connection.cursor() as cursor,
        cursor.copy("COPY copied FROM STDIN") as sink,
    ):
        for start in range(0, rows, VALUES_PER_STATEMENT):
            some = range(start, min(start + VALUES_PER_STATEMENT, rows))
            sink.write("".join("\t".join(_row(number)) + "\n" for number in some))


def insert(target: Target, rows: int, _: Path) -> None:
    """Load a tenth of `rows` into a second table, with INSERT statements of 1,000 rows each."""
    _execute(target, f"CREATE TABLE inserted ({COLUMNS})")
    for start in range(0, rows // 10, VALUES_PER_STATEMENT):
        some = range(start, min(start + VALUES_PER_STATEMENT, rows // 10))
        values = ", ".join("(" + ", ".join(f"'{field}'" for field in _row(number)) + ")" for number in some)
        _execute(target, f"INSERT INTO inserted VALUES {values}")


def primary_key(target: Target, rows: int, _: Path) -> None:
    """Add a primary key to the loaded table with ALTER TABLE."""
    _execute(target, "ALTER TABLE copied ADD PRIMARY KEY (id)")


def index(target: Target, rows: int, _: Path) -> None:
    """Create an index on a text column of the loaded table."""
    _execute(target, "CREATE INDEX copied_name ON copied (name)")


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


STEPS: dict[str, Step] = {
    "COPY into a table": copy,
    "Multi-row INSERT": insert,
    "ADD PRIMARY KEY": primary_key,
    "CREATE INDEX on a text column": index,
    "pg_dump": dump,
    "pg_restore": restore,
}


def measure(step: Step, target: Target, rows: int, directory: Path) -> Times:
    """Run one step on one server and return its CPU time and elapsed time in seconds.

    The CPU time includes the background work that follows the response, such as flushes and compactions.
    """
    before, began = cpu_time_seconds(target.process), time.perf_counter()
    step(target, rows, directory)
    elapsed_seconds = time.perf_counter() - began
    wait_until_idle(target)
    return Times(cpu_time_seconds(target.process) - before, elapsed_seconds)


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(prog="python -m loadtest.bulk", description="bulk work on both servers")
    parser.add_argument("--rows", type=int, default=1_000_000)
    rows = parser.parse_args().rows
    with (
        tempfile.TemporaryDirectory(prefix="boreal-bulk-") as directory,
        boreal_server() as boreal,
        postgresql_server() as postgresql,
    ):
        print(f"{'':40} {'Boreal':>9} {'':9} {'PostgreSQL':>10} {'':8} {'ratio':>7}")
        print(f"{'':40} {'CPU':>9} {'wall':>9} {'CPU':>9} {'wall':>9} {'CPU':>7} {'wall':>7}")
        for name, step in STEPS.items():
            ours, theirs = (measure(step, target, rows, Path(directory)) for target in (boreal, postgresql))
            print(
                f"{name:40} {ours.processor:9.1f} {ours.wall:9.1f} {theirs.processor:9.1f} {theirs.wall:9.1f} "
                f"{ours.processor / max(theirs.processor, 0.01):7.1f} {ours.wall / theirs.wall:7.1f}",
                flush=True,
            )


if __name__ == "__main__":
    main()
