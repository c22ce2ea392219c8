"""Runs TPC-C on PostgreSQL and Boreal, with Locust users as terminals without think times.

    python -m loadtest.tpcc                 one warehouse, 1 and 8 clients, 3 rounds of 10 s each
    python -m loadtest.tpcc --each          each of the five transaction types separately, with one client
    python -m loadtest.tpcc --quick         a smoke test with small tables and one short round

The servers are measured alternately, and the round with the median ratio is reported. The results are new orders per
minute, total transactions per second, and the server's CPU time per transaction. Attempts that fail with 40001 or 40P01
are counted and retried. Finally, the specification's consistency conditions are checked on both servers. The exit
status is 1 if a condition is violated or a transaction failed.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

import psycopg

from loadtest.compare import boreal_server
from loadtest.cpu_time import cpu_time_seconds
from loadtest.postgresql import PostgresServer
from loadtest.target import Target, foreign_environment, free_port
from loadtest.tpcc.conditions import violated
from loadtest.tpcc.tables import load
from loadtest.tpcc.values import Scale

KINDS = ("new-order", "payment", "order-status", "delivery", "stock-level")
QUICK = Scale(customers=100, items=2000)


@dataclass(frozen=True)
class Run:
    """The results of one run on one server.

    Attributes:
        new_orders: New-Order transactions per minute.
        transactions: Transactions of all types per second.
        processor_ms: The server's CPU time per transaction.
        retried: Number of attempts that conflicted and were retried.
        failed: Number of transactions that finally failed.
    """

    new_orders: float
    transactions: float
    processor_ms: float
    retried: int
    failed: int


@dataclass(frozen=True)
class Cell:
    """The results for one workload and client count on both servers: a row of the output table."""

    kind: str
    clients: int
    postgresql: Run
    boreal: Run

    @property
    def ratio(self) -> float:
        """Return Boreal's throughput divided by PostgreSQL's."""
        return self.boreal.transactions / self.postgresql.transactions

    def __str__(self) -> str:
        theirs, ours = self.postgresql, self.boreal
        return (
            f"{self.kind:13} {self.clients:7} {theirs.new_orders:9.0f} {ours.new_orders:9.0f} "
            f"{theirs.transactions:9.1f} {ours.transactions:9.1f} "
            f"{self.ratio:6.2f} {theirs.processor_ms:9.2f} {ours.processor_ms:9.2f} "
            f"{ours.processor_ms / theirs.processor_ms:6.2f} "
            f"{theirs.retried:8} {ours.retried:7} {theirs.failed + ours.failed:7}"
        )


HEADER = (
    f"{'':21} {'new orders a minute':>19} {'transactions a second':>19} {'':4} {'CPU time, ms':>19} {'':6} "
    f"{'retried':>16}\n"
    f"{'transactions':13} {'clients':>7} {'PostgreSQL':>10} {'Boreal':>8} {'PostgreSQL':>10} {'Boreal':>8} "
    f"{'ratio':>6} "
    f"{'PostgreSQL':>10} {'Boreal':>8} {'ratio':>6} {'PostgreSQL':>9} {'Boreal':>6} {'failed':>7}"
)


def address(target: Target) -> str:
    """Return the server's connection URL, for Locust's --host option."""
    return f"postgresql://postgres@{target.host}:{target.port}/postgres"


def measure(target: Target, kind: str, clients: int, seconds: int) -> Run:
    """Run Locust against one server. `kind` is one of `KINDS`, or "all" for the standard mix."""
    before = cpu_time_seconds(target.process)
    done = subprocess.run(
        [
            *(
                sys.executable, "-m", "locust", "-f", str(Path(__file__).with_name("locustfile.py")), "--headless",
                "--json",
            ),
            *("-u", str(clients), "-r", str(clients), "-t", f"{seconds}s", "--host", address(target)),
            *(("--tags", kind) if kind != "all" else ()),
        ],
        capture_output=True, text=True, check=False, env=foreign_environment(),
    )  # fmt: skip
    used = cpu_time_seconds(target.process) - before
    entries = json.loads(done.stdout) if done.stdout.startswith("[") else []
    transactions = [entry for entry in entries if entry["method"] == "SQL"]
    if not transactions:
        if not done.returncode and seconds < 30:  # A busy machine can spend a short round on connecting.
            return measure(target, kind, clients, seconds * 2)
        raise RuntimeError(f"Locust had no transactions on {target.name}:\n{done.stdout}{done.stderr[-4000:]}")
    if failed := sum(entry["num_failures"] for entry in transactions):
        print(f"{target.name}: {done.stderr[-2000:]}", file=sys.stderr)
    count = sum(entry["num_requests"] for entry in transactions)
    elapsed = max(entry["last_request_timestamp"] for entry in transactions) - transactions[0]["start_time"]
    orders = sum(entry["num_requests"] for entry in transactions if entry["name"] == "New-Order")
    retried = sum(entry["num_requests"] for entry in entries if entry["method"] == "RETRY")
    return Run(orders * 60 / elapsed, count / elapsed, used * 1000 / count, retried, failed)


def measure_cell(
    postgresql: Target, boreal: Target, kind: str, clients: int, arguments: argparse.Namespace
) -> tuple[Cell, int]:
    """Return (the round with the median ratio, the number of failed transactions in all rounds)."""
    rounds = []
    for _ in range(arguments.rounds):
        theirs, ours = (measure(target, kind, clients, arguments.seconds) for target in (postgresql, boreal))
        rounds.append(Cell(kind, clients, theirs, ours))
    rounds.sort(key=lambda cell: cell.ratio)
    return rounds[len(rounds) // 2], sum(cell.postgresql.failed + cell.boreal.failed for cell in rounds)


@contextlib.contextmanager
def servers() -> Iterator[tuple[Target, Target]]:
    """Start both servers with durable commits and yield (PostgreSQL, Boreal)."""
    port = free_port()
    settings = {"shared_buffers": "256MB", "max_wal_size": "4GB", "timezone": "UTC"}
    with PostgresServer(settings, port=port) as server, boreal_server() as boreal:
        assert server.process is not None
        yield Target("PostgreSQL", "127.0.0.1", port, server.process.pid), boreal


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m loadtest.tpcc", description="TPC-C on PostgreSQL and Boreal")
    parser.add_argument("--warehouses", type=int, default=1)
    parser.add_argument("--clients", type=int, nargs="+", default=[1, 8])
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--rounds", type=int, default=3, help="rounds per workload; the median ratio is reported")
    parser.add_argument(
        "--each", action="store_true", help="each kind of transaction alone, with the first of --clients"
    )
    parser.add_argument("--quick", action="store_true", help="small tables, one round of 2 s")
    parser.add_argument("--json", type=Path, help="also write the results to this file")
    return parser.parse_args()


def main() -> int:
    """Run the benchmark from the command line and return the exit status."""
    arguments = _arguments()
    scale = Scale(arguments.warehouses)
    if arguments.quick:
        scale, arguments.seconds, arguments.rounds = QUICK, 2, 1

    cells, failures = [], 0
    with servers() as targets:
        for target in targets:
            began, used = time.perf_counter(), cpu_time_seconds(target.process)
            with psycopg.connect(address(target), autocommit=True) as connection:
                load(connection, scale)
            used = cpu_time_seconds(target.process) - used
            print(
                f"{target.name}: loading took {time.perf_counter() - began:.1f} s, {used:.1f} s of CPU time",
                flush=True,
            )

        # A cell is one kind of transaction alone (--each), or else the whole mix with one number of clients.
        print(HEADER)
        wanted = [(kind, arguments.clients[0]) for kind in KINDS] if arguments.each else []
        for kind, clients in wanted or [("all", clients) for clients in arguments.clients]:
            cell, failed = measure_cell(*targets, kind, clients, arguments)
            cells.append(cell)
            failures += failed
            print(cell, flush=True)

        # Throughput counts only if the data still meets the specification's consistency conditions.
        for target in targets:
            with psycopg.connect(address(target), autocommit=True) as connection:
                wrong = violated(connection)
            failures += len(wrong)
            print(f"{target.name}: {'; '.join(wrong) if wrong else 'all consistency conditions hold'}")
    if arguments.json:
        arguments.json.write_text(json.dumps([{**asdict(cell), "ratio": cell.ratio} for cell in cells], indent=1))
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
