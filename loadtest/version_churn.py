"""Reading tables that have a long past: a queue whose jobs are done, and rows that were updated again and again.

    python -m loadtest.version_churn              a million jobs, a million updates
    python -m loadtest.version_churn --quick      a fiftieth of that

A table that has been through it is read beside a fresh one with the same rows, on Boreal and on PostgreSQL: the processor time of each read, right after the
last change and some seconds later, and its ratio to the fresh table's. Jobs come, and go, a thousand in a transaction, and so do the updates: what lies behind a
row is the same as if each had a transaction of its own. Then Boreal is asked for what it had at many moments on the way (AS OF); the exit status is 1 where that is
not what it was.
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
from loadtest.cpu_time import processor_seconds
from loadtest.postgresql import PostgresServer
from loadtest.target import Target, free_port

ROWS = 1000
"""Of a transaction, and of the table that is updated."""
SLICE_SECONDS = 0.3
MOMENTS = 100
"""How many are asked for in the end."""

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
    "SELECT count(*), min(id), max(id), (SELECT count(*) FROM counter), (SELECT min(value) FROM counter), (SELECT max(value) FROM counter) "
    "FROM job WHERE id BETWEEN {0} AND {1}"
)
"""Of the queue what is near its head at that moment: a read in the past passes over all that has come and gone there."""


@dataclass(frozen=True)
class Moment:
    """What there was at a commit timestamp (µs)."""

    snapshot: int
    query: str
    state: tuple[object, ...]


def wear(connection: Connection, changes: int, moments: int) -> list[Moment]:
    """So many jobs come and go, so many updates are made; what there was at some moments on the way, where the server can tell when that was."""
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
        connection.execute("DELETE FROM job WHERE id < %s", (first + ROWS,))  # one is left
        if moments and number % max(rounds // moments, 1) == 0:
            with connection.transaction():
                query = STATE.format(first - ROWS, first + 3 * ROWS)
                state = connection.execute(query.encode(), prepare=False).fetchone()
                snapshot = connection.execute("SHOW boreal.snapshot").fetchone()
            assert state is not None
            assert snapshot is not None
            found.append(Moment(int(str(snapshot[0])), query, state))
    return found


def copy(connection: Connection) -> None:
    """Fresh tables with the same rows."""
    connection.execute(TABLES.format("fresh_").encode(), prepare=False)
    connection.execute("INSERT INTO fresh_job SELECT * FROM job")
    connection.execute("INSERT INTO fresh_counter SELECT * FROM counter")


def processor_ms(connection: Connection, process: int, read: str) -> float:
    """Of the server, for one read: the median of three slices."""
    text = read.encode()
    connection.execute(text).fetchall()
    found = []
    for _ in range(3):
        count, began, before = 0, time.perf_counter(), processor_seconds(process)
        while not count or time.perf_counter() - began < SLICE_SECONDS / 3:
            connection.execute(text).fetchall()
            count += 1
        found.append((processor_seconds(process) - before) * 1000 / count)
    return statistics.median(found)


def compare(connection: Connection, target: Target, when: str) -> None:
    """The worn tables beside the fresh ones."""
    process = target.process or connection.info.backend_pid
    for name, read in READS.items():
        worn, fresh = (processor_ms(connection, process, read.format(prefix)) for prefix in ("", "fresh_"))
        print(f"{target.name:11} {when:12} {name:24} {worn:9.3f} {fresh:9.3f} {worn / fresh:6.2f}", flush=True)


def wrong(connection: Connection, moments: list[Moment]) -> int:
    """At how many moments AS OF has another answer than there was."""
    count = 0
    for moment in moments:
        query = f"{moment.query} AS OF SYSTEM TIME {moment.snapshot}"
        state = connection.execute(query.encode(), prepare=False).fetchone()
        if state != moment.state:
            count += 1
            print(f"AS OF {moment.snapshot}: {state}, there was {moment.state}", flush=True)
    return count


def main() -> int:
    """Command line."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.version_churn", description="reading tables that have a past"
    )
    parser.add_argument("--changes", type=int, default=1_000_000, help="jobs, and updates")
    parser.add_argument("--later", type=float, default=60.0, help="seconds until the second comparison")
    parser.add_argument("--quick", action="store_true", help="20,000 changes")
    parser.add_argument("--boreal-alone", action="store_true")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.changes, arguments.later = 20_000, 3.0
    print(f"{'':24} {'processor time, ms:':24} {'worn':>9} {'fresh':>9} {'ratio':>6}")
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
                moments = wear(connection, arguments.changes, MOMENTS if is_boreal else 0)
                seconds = time.perf_counter() - began
                copy(connection)
                compare(connection, target, "at once")
                time.sleep(arguments.later)
                compare(connection, target, f"{arguments.later:g} s later")
                print(f"{target.name}: {2 * arguments.changes:,} changes took {seconds:.0f} s", flush=True)
                if is_boreal:
                    failures = wrong(connection, moments)
                    print(f"AS OF: {len(moments) - failures} of {len(moments)} moments are as they were", flush=True)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
