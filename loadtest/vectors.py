"""Benchmarks searches for the nearest vectors on Boreal and on PostgreSQL with pgvector.

    python -m loadtest.vectors --postgresql DIRECTORY

The vectors resemble text embeddings: they have length 1, form overlapping clusters, and lie near a subspace of far
fewer dimensions. Recall is the share of the 10 rows of a result that are as near as the true 10th. CPU times include
all of a server's processes. Boreal builds an index after its first search, so its build time includes that search.
"""

from __future__ import annotations

import argparse
import statistics
import struct
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy

from loadtest.builds import IDLE_CPU_SHARE, IDLE_LOOK_SECONDS
from loadtest.compare import POSTGRESQL_SETTINGS, boreal_server
from loadtest.cpu_time import cpu_time_seconds, process_tree
from loadtest.datasets import Connection, connect
from loadtest.postgresql import INSTALLED, PostgresServer
from loadtest.target import Target, free_port

DIMENSIONS, LATENT_DIMENSIONS, CLUSTERS = 384, 24, 100
NEAREST = 10
SMALL_ROWS = 1000
WRITES_PER_SECOND = 100
SETTINGS = {"shared_buffers": "1GB", "maintenance_work_mem": "1GB", "max_parallel_maintenance_workers": "0"}
"""PostgreSQL has memory for the table and the build, and like Boreal builds on one core."""

Array = Any
"""A NumPy array with a vector in each row."""


def embeddings(count: int) -> Array:
    """Return the same `count` random vectors on every call."""
    random = numpy.random.default_rng(1)
    centers = random.normal(size=(CLUSTERS, LATENT_DIMENSIONS))
    basis = random.normal(size=(LATENT_DIMENSIONS, DIMENSIONS))
    latent = centers[random.integers(CLUSTERS, size=count)] + random.normal(size=(count, LATENT_DIMENSIONS))
    vectors = latent @ basis + random.normal(size=(count, DIMENSIONS))
    return (vectors / numpy.linalg.norm(vectors, axis=1)[:, None]).astype("f4")


def _binary(vector: Array) -> bytes:
    return struct.pack(">HH", DIMENSIONS, 0) + bytes(vector.astype(">f4").tobytes())


def _text(vector: Array) -> str:
    return f"[{','.join(map(str, vector))}]"


def _copy(connection: Connection, table: str, vectors: Array) -> None:
    connection.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, tenant int, v vector({DIMENSIONS}))".encode())
    with connection.cursor().copy(f"COPY {table} FROM STDIN (FORMAT binary)".encode()) as copy:
        copy.set_types(["int4", "int4", "bytea"])
        for number, vector in enumerate(vectors):
            copy.write_row((number, number % 100, _binary(vector)))
    connection.execute(f"ANALYZE {table}".encode())


def _memory_bytes(target: Target) -> int:
    """Return the proportional set size of a server's processes."""
    lines = [
        line for place in process_tree(target.process) for line in (place / "smaps_rollup").read_text().split("\n")
    ]
    return sum([int(line.split()[1]) << 10 for line in lines if line.startswith("Pss:")])


class Run:
    """The measurements on one server, as text by their titles."""

    def __init__(self, target: Target, rows: Array, queries: Array) -> None:
        self.results: dict[str, str] = {}
        self._target, self._rows, self._queries = target, rows, queries
        self._connection = connect(target)

    def measure(self, method: str) -> None:
        """Load the table, build its index, and run all searches."""
        execute, rows = self._connection.execute, self._rows
        execute("CREATE EXTENSION vector")
        _copy(self._connection, "small", rows[:SMALL_ROWS])
        self._search(f"{SMALL_ROWS:,} rows, no index", "small", rows[:SMALL_ROWS])
        execute("CREATE INDEX ON small USING hnsw (v vector_cosine_ops)")
        self._search(f"{SMALL_ROWS:,} rows, hnsw", "small", rows[:SMALL_ROWS])
        self._timed("binary COPY", lambda: _copy(self._connection, "item", rows))
        before_bytes = _memory_bytes(self._target)

        def build() -> None:
            began = time.perf_counter()
            execute(f"CREATE INDEX ON item USING {method} (v vector_cosine_ops)".encode())
            execute(f"SELECT id FROM item ORDER BY v <=> %s LIMIT {NEAREST}".encode(), [_text(rows[0])])
            self.results["CREATE INDEX and a first search"] = f"{time.perf_counter() - began:.1f} s elapsed"

        self._timed("whole build", build)
        execute("SET hnsw.iterative_scan = relaxed_order; SET ivfflat.iterative_scan = relaxed_order")
        name, values = ("hnsw.ef_search", (100, 40)) if method == "hnsw" else ("ivfflat.probes", (1, 10))
        for value in values:
            execute(f"SET {name} = {value}".encode())
            self._search(f"{name} = {value}", "item", rows)
        self.results["memory before the index, and now"] = (
            f"{before_bytes >> 20}, {_memory_bytes(self._target) >> 20} MiB"
        )
        self._search("filter of 1 %", "item WHERE tenant = 7", rows[7::100])
        with self._writing():
            self._search(f"with {WRITES_PER_SECOND} writes/s, and their CPU time", "item", rows)
        execute("CREATE INDEX ON item (tenant)")
        self._search("filter of 1 %, with a B-tree", "item WHERE tenant = 7", rows[7::100])

    def _timed(self, title: str, work: Callable[[], None]) -> None:
        """Record the CPU time of `work` and of the background work that follows it."""
        began = cpu_time_seconds(self._target.process)
        work()
        before, now = 0.0, cpu_time_seconds(self._target.process)
        while now - before > IDLE_CPU_SHARE * IDLE_LOOK_SECONDS:
            time.sleep(IDLE_LOOK_SECONDS)
            before, now = now, cpu_time_seconds(self._target.process)
        self.results[title] = f"{now - began:.1f} s CPU"

    def _search(self, title: str, source: str, matching: Array) -> None:
        statement = f"SELECT id, v <=> %(v)s FROM {source} ORDER BY v <=> %(v)s LIMIT {NEAREST}".encode()
        bounds = 1 - numpy.partition(self._queries @ matching.T, -NEAREST)[:, -NEAREST] + 1e-6
        texts = [*map(_text, self._queries)]
        for text in texts[:20]:
            self._connection.execute(statement, {"v": text}, prepare=True)
        hit_count, seconds, began = 0, [], cpu_time_seconds(self._target.process)
        for text, bound in zip(texts, bounds, strict=True):
            sent_at = time.perf_counter()
            found = self._connection.execute(statement, {"v": text}, prepare=True).fetchall()
            seconds.append(time.perf_counter() - sent_at)
            hit_count += sum([distance <= bound for _, distance in found])
        cpu_ms = 1000 * (cpu_time_seconds(self._target.process) - began) / len(texts)
        recall, median_ms = hit_count / NEAREST / len(texts), 1000 * statistics.median(seconds)
        self.results[title] = f"recall {recall:.3f}, {cpu_ms:.2f} ms CPU, median {median_ms:.2f} ms"

    @contextmanager
    def _writing(self) -> Iterator[None]:
        """Have another session insert rows, and change their vectors."""
        is_over = threading.Event()
        texts = [*map(_text, -self._rows[:SMALL_ROWS])]  # Far from the clusters, so that the true results remain.

        def write(connection: Connection) -> None:
            statement = "INSERT INTO item VALUES (%s, -1, %s) ON CONFLICT (id) DO UPDATE SET v = excluded.v"
            number, due_at = 0, time.monotonic()
            while not is_over.wait(due_at - time.monotonic()):
                connection.execute(statement, (-1 - number // 2, texts[number % len(texts)]))
                number, due_at = number + 1, due_at + 1 / WRITES_PER_SECOND

        with connect(self._target) as connection:
            writer = threading.Thread(target=write, args=(connection,))
            writer.start()
            try:
                yield
            finally:
                is_over.set()
                writer.join()


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(description="vector searches on Boreal and on PostgreSQL with pgvector")
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--queries", type=int, default=500)
    parser.add_argument("--method", choices=("hnsw", "ivfflat"), default="hnsw")
    parser.add_argument(
        "--postgresql",
        type=Path,
        default=INSTALLED,
        help="an installation with pgvector 0.8, such as conda-forge's; the default's build crashes on some CPUs",
    )
    arguments = parser.parse_args()
    vectors, port = embeddings(arguments.rows + arguments.queries), free_port()
    rows, queries = vectors[: arguments.rows], vectors[arguments.rows :]
    with boreal_server() as target:
        ours = Run(target, rows, queries)
        ours.measure(arguments.method)
    with PostgresServer(POSTGRESQL_SETTINGS | SETTINGS, port, arguments.postgresql) as server:
        assert server.process is not None
        theirs = Run(Target("PostgreSQL", "127.0.0.1", port, server.process.pid), rows, queries)
        theirs.measure(arguments.method)
    print(f"{'':42}{'Boreal':48}pgvector")
    for title, result in ours.results.items():
        print(f"{title:42}{result:48}{theirs.results[title]}")


if __name__ == "__main__":
    main()
