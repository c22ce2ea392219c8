"""Shared parts of the cluster benchmarks: background load, percentiles and tables."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from loadtest.postgresql import client
from loadtest.regions.cluster import FleetCluster
from loadtest.target import Target

ROWS_OF_LOAD = 1000
TABLES = (
    "CREATE TABLE counters (id int PRIMARY KEY, n bigint NOT NULL)",
    "INSERT INTO counters VALUES (1, 0), (2, 0)",
    "CREATE TABLE load (id int PRIMARY KEY, n bigint NOT NULL)",
    f"INSERT INTO load SELECT i, 0 FROM generate_series(1, {ROWS_OF_LOAD}) AS i(i)",
)
_UPDATE = f"\\set id random(1, {ROWS_OF_LOAD})\nUPDATE load SET n = n + 1 WHERE id = :id;\n"


@dataclass(frozen=True)
class Times:
    """Percentiles of a set of latencies, in ms."""

    count: int
    p50_ms: float
    p99_ms: float
    highest_ms: float

    @classmethod
    def of(cls, seconds: Sequence[float]) -> Times:
        """Summarize a non-empty sequence of latencies given in seconds."""
        ordered = sorted(seconds)
        return cls(
            len(ordered),
            round(1000 * ordered[len(ordered) // 2], 2),
            round(1000 * ordered[len(ordered) * 99 // 100], 2),
            round(1000 * ordered[-1], 2),
        )


def make_tables(cluster: FleetCluster) -> None:
    """Create the `counters` and `load` tables."""
    with cluster.leader.connect() as connection:
        for statement in TABLES:
            connection.execute(statement)


@contextmanager
def steady_load(target: Target, rate: int, clients: int) -> Iterator[None]:
    """Have pgbench update random rows of `load`, `rate` times per second, during the `with` block.

    Raises:
        RuntimeError: pgbench exited before the end of the block.
    """
    with tempfile.TemporaryDirectory(prefix="boreal-load-") as directory:
        script = Path(directory) / "update.sql"
        script.write_text(_UPDATE)
        process = subprocess.Popen(
            [
                *(client("pgbench"), *target.options, "-n", "-f", str(script), "-M", "prepared", "-R", str(rate)),
                *("-c", str(clients), "-j", "1", "-T", "3600", "--max-tries=20", "postgres"),
            ],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=target.environment,
        )
        try:
            yield
            if process.poll() is not None:
                output, _ = process.communicate()
                raise RuntimeError(f"the load at {target.name} has ended:\n{output}")
        finally:
            process.kill()
            process.communicate()


def print_table(headings: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    """Print a table whose columns are sized to fit their contents."""
    shown = [
        list(headings),
        *([f"{cell:.2f}" if isinstance(cell, float) else str(cell) for cell in row] for row in rows),
    ]
    widths = [max(len(row[column]) for row in shown) for column in range(len(headings))]
    for row in shown:
        print("  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip(), flush=True)
