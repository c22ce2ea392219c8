"""TPC-C on PostgreSQL and Boreal side by side: Locust's users are terminals that do not think.

    python -m loadtest.tpcc                 one warehouse, 1 and 8 clients, 3 rounds of 10 s each
    python -m loadtest.tpcc --each          each of the five transactions alone, with one client
    python -m loadtest.tpcc --quick         small tables, one short round: does everything work?

Both servers are measured in turn, and the round with the median ratio counts. For each: new orders a minute, all transactions a second, and the processor time
of the server's processes per transaction. Attempts that were lost (40001, 40P01) are counted and made again. At the end the specification's consistency
conditions are checked on both; the exit status is 1 where one does not hold, or a transaction failed.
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
from loadtest.cpu_time import processor_seconds
from loadtest.postgresql import PostgresServer
from loadtest.target import Target, foreign_environment, free_port
from loadtest.tpcc.conditions import violated
from loadtest.tpcc.tables import load
from loadtest.tpcc.values import Scale

KINDS = ("new-order", "payment", "order-status", "delivery", "stock-level")
QUICK = Scale(customers=100, items=2000)


@dataclass(frozen=True)
class Run:
    """What clients and server did in one run.

    Attributes:
        new_orders: a minute.
        transactions: a second, of all kinds.
        processor_ms: of the server, per transaction.
        retried, failed: attempts that were lost and made again; transactions that were given up.
    """

    new_orders: float
    transactions: float
    processor_ms: float
    retried: int
    failed: int


@dataclass(frozen=True)
class Cell:
    """A line of the table."""

    kind: str
    clients: int
    postgresql: Run
    boreal: Run

    @property
    def ratio(self) -> float:
        """Of the rates."""
        return self.boreal.transactions / self.postgresql.transactions

    def __str__(self) -> str:
        theirs, ours = self.postgresql, self.boreal
        return (
            f"{self.kind:13} {self.clients:7} {theirs.new_orders:9.0f} {ours.new_orders:9.0f} {theirs.transactions:9.1f} {ours.transactions:9.1f} "
            f"{self.ratio:6.2f} {theirs.processor_ms:9.2f} {ours.processor_ms:9.2f} {ours.processor_ms / theirs.processor_ms:6.2f} "
            f"{theirs.retried:8} {ours.retried:7} {theirs.failed + ours.failed:7}"
        )


HEADER = (
    f"{'':21} {'new orders a minute':>19} {'transactions a second':>19} {'':4} {'processor time, ms':>19} {'':6} {'retried':>16}\n"
    f"{'transactions':13} {'clients':>7} {'PostgreSQL':>10} {'Boreal':>8} {'PostgreSQL':>10} {'Boreal':>8} {'ratio':>6} "
    f"{'PostgreSQL':>10} {'Boreal':>8} {'ratio':>6} {'PostgreSQL':>9} {'Boreal':>6} {'failed':>7}"
)


def address(target: Target) -> str:
    """As Locust is given it."""
    return f"postgresql://postgres@{target.host}:{target.port}/postgres"


def measure(target: Target, kind: str, clients: int, seconds: int) -> Run:
    """Locust on one server; `kind`: one of KINDS, or "all"."""
    before = processor_seconds(target.process)
    done = subprocess.run(
        [
            *(sys.executable, "-m", "locust", "-f", str(Path(__file__).with_name("locustfile.py")), "--headless", "--json"),
            *("-u", str(clients), "-r", str(clients), "-t", f"{seconds}s", "--host", address(target)),
            *(("--tags", kind) if kind != "all" else ()),
        ],
        capture_output=True, text=True, check=False, env=foreign_environment(),
    )  # fmt: skip
    used = processor_seconds(target.process) - before
    entries = json.loads(done.stdout) if done.stdout.startswith("[") else []
    transactions = [entry for entry in entries if entry["method"] == "SQL"]
    if not transactions:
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
    """The round with the median ratio, and how many transactions failed in all of them."""
    rounds = []
    for _ in range(arguments.rounds):
        theirs, ours = (measure(target, kind, clients, arguments.seconds) for target in (postgresql, boreal))
        rounds.append(Cell(kind, clients, theirs, ours))
    rounds.sort(key=lambda cell: cell.ratio)
    return rounds[len(rounds) // 2], sum(cell.postgresql.failed + cell.boreal.failed for cell in rounds)


@contextlib.contextmanager
def servers() -> Iterator[tuple[Target, Target]]:
    """(PostgreSQL, Boreal), both durable."""
    port = free_port()
    settings = {"shared_buffers": "256MB", "max_wal_size": "4GB", "timezone": "UTC"}
    with PostgresServer(settings, port=port) as server, boreal_server() as boreal:
        assert server.process is not None
        yield Target("PostgreSQL", "127.0.0.1", port, server.process.pid), boreal


def main() -> int:
    """Command line."""
    parser = argparse.ArgumentParser(prog="python -m loadtest.tpcc", description="TPC-C on PostgreSQL and Boreal")
    parser.add_argument("--warehouses", type=int, default=1)
    parser.add_argument("--clients", type=int, nargs="+", default=[1, 8])
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--rounds", type=int, default=3, help="of each cell; the median ratio counts")
    parser.add_argument(
        "--each", action="store_true", help="each kind of transaction alone, with the first of --clients"
    )
    parser.add_argument("--quick", action="store_true", help="small tables, one round of 2 s")
    parser.add_argument("--json", type=Path, help="also write the cells to this file")
    arguments = parser.parse_args()
    scale = Scale(arguments.warehouses)
    if arguments.quick:
        scale, arguments.seconds, arguments.rounds = QUICK, 2, 1
    cells, failures = [], 0
    with servers() as targets:
        for target in targets:
            began, used = time.perf_counter(), processor_seconds(target.process)
            with psycopg.connect(address(target), autocommit=True) as connection:
                load(connection, scale)
            used = processor_seconds(target.process) - used
            print(
                f"{target.name}: loading took {time.perf_counter() - began:.1f} s, {used:.1f} s of processor time",
                flush=True,
            )
        print(HEADER)
        wanted = [(kind, arguments.clients[0]) for kind in KINDS] if arguments.each else []
        for kind, clients in wanted or [("all", clients) for clients in arguments.clients]:
            cell, failed = measure_cell(*targets, kind, clients, arguments)
            cells.append(cell)
            failures += failed
            print(cell, flush=True)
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
