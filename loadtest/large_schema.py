"""Benchmarks DDL as a schema grows, and statements on a table with many partitions.

    python -m loadtest.large_schema [--tables 250 1000 5000] [--partitions 1000]

The tables show the CPU time of the server's processes in milliseconds, for Boreal and for PostgreSQL. For partitions,
they also show the longest time that a `SELECT 1` of another session took meanwhile, which needs an idle machine.
"""

from __future__ import annotations

import argparse
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import psycopg

from loadtest.compare import boreal_server, postgresql_server
from loadtest.cpu_time import cpu_time_seconds
from loadtest.target import Target

ROUNDS = 20
LOAD = (
    "CREATE TABLE t{n} (id bigserial PRIMARY KEY, parent bigint, name varchar(80) NOT NULL DEFAULT '', "
    "at timestamptz DEFAULT now(), amount numeric CHECK (amount > 0))",
    "CREATE INDEX ON t{n} (parent)",
    "ALTER TABLE t{n} ADD FOREIGN KEY (parent) REFERENCES t{parent}",
    "ALTER TABLE t{n} ADD UNIQUE (name)",
    "COMMENT ON TABLE t{n} IS 'a table'",
)
"""The statements that define table number `n`."""
CHANGES = (
    "ALTER TABLE t{n} ADD COLUMN c int",
    "SELECT attname FROM pg_attribute WHERE attrelid = 't{n}'::regclass AND attnum > 0",
    "SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 't{n}'::regclass",
    "SELECT oid FROM pg_class WHERE relname = 't{n}' AND pg_table_is_visible(oid)",
    "CREATE VIEW v{n} AS SELECT id, name FROM t{n}",
    "CREATE TYPE e{n} AS ENUM ('a')",
    "CREATE FUNCTION f{n}() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'",
    "TRUNCATE t{n} RESTART IDENTITY",
    "CREATE TRIGGER g BEFORE UPDATE ON t{n} FOR EACH ROW EXECUTE FUNCTION f{n}()",
    "INSERT INTO t{n} (name) VALUES ('a')",
    "ALTER TABLE t{n} RENAME c TO d",
    "ALTER TABLE t{n} ALTER d TYPE bigint",
    "ALTER TABLE t{n} DROP d",
    "ALTER TABLE t{n} RENAME TO u{n}",
    "DROP VIEW v{n}",
    "DROP INDEX t{n}_parent_idx",
    "DROP TABLE u{n}",
    "DROP FUNCTION f{n}",
    "DROP TYPE e{n}",
)
"""What migrations do to a table after `LOAD`. They leave nothing of it."""
ON_PARTITIONS = (
    "INSERT INTO parted SELECT i, i FROM generate_series(0, {count} - 1) i",
    "INSERT INTO parted VALUES (7, -1)",
    "SELECT * FROM parted WHERE k = 7",
    "SELECT count(*) FROM parted WHERE v > 5",
    "UPDATE parted SET v = v + 1 WHERE v = 5",
    "CREATE INDEX ON parted (v)",
    "ALTER TABLE parted ADD COLUMN w int",
    "ALTER TABLE parted ADD CHECK (v > -5)",
    "CREATE TABLE last PARTITION OF parted FOR VALUES IN (-1)",
    "ALTER TABLE parted DETACH PARTITION last",
    "ANALYZE parted",
    "TRUNCATE parted",
    "DROP TABLE parted",
)


class Session:
    """A connection whose statements are their own transactions."""

    def __init__(self, target: Target) -> None:
        self.target = target
        self._connection: psycopg.Connection[Any] = psycopg.connect(
            host=target.host, port=target.port, user="postgres", autocommit=True, prepare_threshold=None
        )

    def cpu_time_ms(self, statements: Sequence[str]) -> float:
        """Run the statements, and return the server's CPU time for all of them."""
        before = cpu_time_seconds(self.target.process)
        for statement in statements:
            self._connection.execute(statement.encode())
        return (cpu_time_seconds(self.target.process) - before) * 1e3

    @contextmanager
    def probing(self) -> Iterator[list[float]]:
        """Run `SELECT 1` repeatedly during the block, and yield the list of its latencies in milliseconds."""
        latencies, stop = [0.0], threading.Event()

        def probe() -> None:
            while not stop.wait(0.01):
                start = time.monotonic()
                self._connection.execute("SELECT 1")
                latencies.append((time.monotonic() - start) * 1e3)

        thread = threading.Thread(target=probe)
        thread.start()
        try:
            yield latencies
        finally:
            stop.set()
            thread.join()


def measure_growth(session: Session, sizes: Sequence[int]) -> dict[str, list[float]]:
    """Grow a schema to each size, and return the CPU times in milliseconds by statement and size."""
    found: dict[str, list[float]] = {}
    for start, size in zip((0, *sizes), sizes, strict=False):
        load = [each.format(n=n, parent=n // 2) for n in range(start, size) for each in LOAD]
        found.setdefault("loading, per table", []).append(session.cpu_time_ms(load) / (size - start))
        for text in (*LOAD, *CHANGES):
            statements = [text.format(n=size + n, parent=n) for n in range(ROUNDS)]
            found.setdefault(text, []).append(session.cpu_time_ms(statements) / ROUNDS)
    return found


def measure_partitions(session: Session, count: int) -> dict[str, list[float]]:
    """Return, by statement, its CPU time and the longest latency of another session, both in milliseconds."""
    create = ["CREATE TABLE parted (k int, v int, PRIMARY KEY (k, v)) PARTITION BY LIST (k)"]
    create += [f"CREATE TABLE p{n} PARTITION OF parted FOR VALUES IN ({n})" for n in range(count)]
    steps = {f"creating {count} partitions": create} | {text: [text.format(count=count)] for text in ON_PARTITIONS}
    other, found = Session(session.target), {}
    for name, statements in steps.items():
        with other.probing() as latencies:
            cpu_time_ms = session.cpu_time_ms(statements)
        found[name] = [cpu_time_ms, max(latencies)]
    return found


def _print(headings: Sequence[object], ours: dict[str, list[float]], theirs: dict[str, list[float]]) -> None:
    print(f"{'Boreal / PostgreSQL':60}", *[f"{heading!s:>17}" for heading in headings])
    for name, values in ours.items():
        print(f"{name:60.60}", *[f"{a:8.1f} /{b:7.1f}" for a, b in zip(values, theirs[name], strict=True)], flush=True)


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(prog="python -m loadtest.large_schema", description="DDL on both servers")
    parser.add_argument("--tables", type=int, nargs="*", default=[250, 1000, 5000], help="ascending schema sizes")
    parser.add_argument("--partitions", type=int, default=1000, help="0 omits this part")
    options = parser.parse_args()
    with boreal_server() as boreal, postgresql_server() as postgresql:
        sessions = Session(boreal), Session(postgresql)
        if options.partitions:
            ours, theirs = [measure_partitions(each, options.partitions) for each in sessions]
            _print(["CPU time", "longest latency"], ours, theirs)
        if options.tables:
            ours, theirs = [measure_growth(each, options.tables) for each in sessions]
            _print([f"{size} tables" for size in options.tables], ours, theirs)


if __name__ == "__main__":
    main()
