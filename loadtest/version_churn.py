"""Benchmarks reads of tables with many old row versions: a drained job queue, and rows that were updated repeatedly.

    python -m loadtest.version_churn              one million jobs and one million updates
    python -m loadtest.version_churn --quick      one fiftieth of that

On Boreal and on PostgreSQL, each churned table is compared with a fresh table that has the same rows. The output shows
the CPU time of each read and its ratio to the fresh table's, immediately after the last change and again some seconds
later. Jobs are inserted and deleted, and rows updated, a thousand per transaction. This leaves the same old versions as
one transaction per change would.

Finally, Boreal is queried with AS OF at many timestamps from the run. The exit status is 1 if a result differs from the
one recorded at the time.
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import sys
import time
from dataclasses import dataclass

from loadtest.applications import Connection, connect
from loadtest.compare import boreal_server
from loadtest.cpu_time import cpu_time_seconds
from loadtest.postgresql import PostgresServer
from loadtest.target import Target, free_port

ROWS = 1000
"""Number of rows per transaction, and in the updated table."""
SLICE_SECONDS = 0.3
SAMPLE_COUNT = 100
"""Number of timestamps that are checked with AS OF at the end."""

TABLES = """
CREATE TABLE {0}job (id bigint PRIMARY KEY, payload text NOT NULL);
CREATE TABLE {0}counter (id int PRIMARY KEY, value bigint NOT NULL);
"""

READS = {
    "the queue's first job": "SELECT id, payload FROM {0}job ORDER BY id LIMIT 1",
    "the queue's jobs": "SELECT count(*), max(payload) FROM {0}job",
    "one of the updated rows": "SELECT value FROM {0}counter WHERE id = 500",
    "all updated rows": "SELECT count(*), sum(value) FROM {0}counter",
}

STATE = (
    "SELECT count(*), min(id), max(id), (SELECT count(*) FROM counter), (SELECT min(value) FROM counter), (SELECT "
    "max(value) FROM counter) "
    "FROM job WHERE id BETWEEN {0} AND {1}"
)
"""The query that records the state. It reads only jobs near the current head of the queue, because an AS OF scan must
skip every job that ever existed in its range.
"""


@dataclass(frozen=True)
class Sample:
    """A query and its result at the commit timestamp `snapshot`, in microseconds."""

    snapshot: int
    query: str
    state: tuple[object, ...]


def churn(connection: Connection, changes: int, sample_count: int) -> list[Sample]:
    """Insert and delete `changes` jobs, and make `changes` row updates.

    Return the state at about `sample_count` points during the run. Pass 0 for PostgreSQL, which cannot report snapshot
    timestamps.
    """
    connection.execute(TABLES.format("").encode(), prepare=False)
    connection.execute("INSERT INTO counter SELECT i, 0 FROM generate_series(1, %s) i", (ROWS,))
    connection.execute("INSERT INTO job VALUES (0, 'the first one')")
    found = []
    rounds = changes // ROWS
    for number in range(rounds):
        first = number * ROWS
        connection.execute(
            "INSERT INTO job SELECT i, 'do number ' || i FROM generate_series(%s::int, %s::int) i",
            (first + 1, first + ROWS),
        )
        connection.execute("UPDATE counter SET value = value + 1")
        connection.execute("DELETE FROM job WHERE id < %s", (first + ROWS,))  # leaves one job
        if sample_count and number % max(rounds // sample_count, 1) == 0:
            with connection.transaction():
                query = STATE.format(first - ROWS, first + 3 * ROWS)
                state = connection.execute(query.encode(), prepare=False).fetchone()
                snapshot = connection.execute("SHOW boreal.snapshot").fetchone()
            assert state is not None
            assert snapshot is not None
            found.append(Sample(int(str(snapshot[0])), query, state))
    return found


def copy(connection: Connection) -> None:
    """Create fresh copies of the churned tables."""
    connection.execute(TABLES.format("fresh_").encode(), prepare=False)
    connection.execute("INSERT INTO fresh_job SELECT * FROM job")
    connection.execute("INSERT INTO fresh_counter SELECT * FROM counter")


def cpu_time_ms(connection: Connection, process: int, read: str) -> float:
    """Return the server's CPU time per execution of `read` in ms, as the median of three measurements."""
    text = read.encode()
    connection.execute(text).fetchall()
    found = []
    for _ in range(3):
        count, began, before = 0, time.perf_counter(), cpu_time_seconds(process)
        while not count or time.perf_counter() - began < SLICE_SECONDS / 3:
            connection.execute(text).fetchall()
            count += 1
        found.append((cpu_time_seconds(process) - before) * 1000 / count)
    return statistics.median(found)


def compare(connection: Connection, target: Target, when: str) -> None:
    """Print the CPU time of each read on the churned tables and on the fresh ones."""
    process = target.process or connection.info.backend_pid
    for name, read in READS.items():
        worn, fresh = (cpu_time_ms(connection, process, read.format(prefix)) for prefix in ("", "fresh_"))
        print(f"{target.name:11} {when:12} {name:24} {worn:9.3f} {fresh:9.3f} {worn / fresh:6.2f}", flush=True)


def count_mismatches(connection: Connection, samples: list[Sample]) -> int:
    """Return the number of samples for which AS OF does not reproduce the recorded result."""
    count = 0
    for sample in samples:
        query = f"{sample.query} AS OF SYSTEM TIME {sample.snapshot}"
        state = connection.execute(query.encode(), prepare=False).fetchone()
        if state != sample.state:
            count += 1
            print(f"AS OF {sample.snapshot}: {state}, expected {sample.state}", flush=True)
    return count


def main() -> int:
    """Run the benchmark from the command line and return the exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.version_churn", description="reads of tables with many old row versions"
    )
    parser.add_argument("--changes", type=int, default=1_000_000, help="number of jobs, and of updates")
    parser.add_argument("--later", type=float, default=60.0, help="seconds until the second comparison")
    parser.add_argument("--quick", action="store_true", help="20,000 changes")
    parser.add_argument("--boreal-alone", action="store_true")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.changes, arguments.later = 20_000, 3.0
    print(f"{'':24} {'CPU time, ms:':24} {'churned':>9} {'fresh':>9} {'ratio':>6}")
    failures = 0
    with contextlib.ExitStack() as stack:
        targets = [stack.enter_context(boreal_server())]
        if not arguments.boreal_alone:
            port = free_port()
            settings = {"shared_buffers": "256MB", "max_wal_size": "4GB", "timezone": "UTC"}
            stack.enter_context(PostgresServer(settings, port=port))
            targets.append(Target("PostgreSQL", "127.0.0.1", port))
        for target in targets:
            is_boreal = target.process != 0
            with connect(target, values_in_text=False) as connection:
                began = time.perf_counter()
                samples = churn(connection, arguments.changes, SAMPLE_COUNT if is_boreal else 0)
                seconds = time.perf_counter() - began
                copy(connection)
                compare(connection, target, "immediately")
                time.sleep(arguments.later)
                compare(connection, target, f"{arguments.later:g} s later")
                print(f"{target.name}: {2 * arguments.changes:,} changes took {seconds:.0f} s", flush=True)
                if is_boreal:
                    failures = count_mismatches(connection, samples)
                    print(
                        f"AS OF: {len(samples) - failures} of {len(samples)} timestamps return the recorded state",
                        flush=True,
                    )
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
