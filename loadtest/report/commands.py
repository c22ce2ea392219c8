"""The sections of the benchmark page that each show the output of one command."""

from __future__ import annotations

import subprocess
import sys
from typing import NamedTuple

from loadtest.builds import ROOT


class Command(NamedTuple):
    """A section's title and description, the arguments of `python -m`, and the chart that it draws, if any."""

    title: str
    arguments: str
    description: str
    chart: str = ""

    def run(self) -> str:
        """Return the command's output, which ends with its exit status if it has failed or missed its aim."""
        command = [sys.executable, "-m", *self.arguments.split()]
        done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
        return done.stdout + (f"FAILED with exit status {done.returncode}\n" if done.returncode else "")


COMMANDS = {
    "size": Command(
        "A table larger than memory",
        "loadtest.size",
        "The table has 10 GB of rows that do not compress, a random primary key, a unique index and a plain one. A "
        "cgroup limits each server, its file cache and the client to 1 GiB. Another session inserts a row and updates "
        "one five times a second, without retries. CPU time includes that session and background work. The server is "
        "killed right after the backfill's COMMIT. These are single runs.",
    ),
    "endurance": Command(
        "Ninety minutes of churn",
        "loadtest.endurance run --samples build/endurance.jsonl --chart docs/reference/benchmarks/endurance.svg",
        "A node with 512 MiB keeps old row versions for 15 minutes and its journal for 20. Clients work at a fixed "
        "rate on a queue, a counter, rows of 50 kB and a table of 300,000 rows. There are also long queries, DDL, "
        "short connections, a CDC consumer and a continuous backup, and the CPU time includes the node's work for all "
        "of them. The figures are the medians of each quarter of the run.",
        "endurance.svg",
    ),
    "round-trips": Command(
        "Round trips between regions",
        "loadtest.regions round-trips",
        "A fleet has three hosts in each of two regions and in that of the witness. Its settings are the defaults, "
        "except for `profile = postgres` and `idle_seconds = 1`. In each region, one client commits to a table of "
        "1,000 rows all the time, and two more repeat an operation on that table. The figures are whole latencies, "
        "including CPU time and TLS handshakes, divided by the mean round trip. Up to a count of 100, p99 is the "
        "maximum. Clients connect to the host of their region's voter, so they are not proxied.",
    ),
    "locks": Command(
        "Locks in two regions",
        "loadtest.locks",
        "On the same links, one client in each region repeats a transaction for 8 s, at READ COMMITTED and without "
        "retries, on tables that have had no conflict before. The figures are whole latencies after the first fifth of "
        "that time, including CPU time, divided by the mean round trip. `new-order` is that of TPC-C, with one "
        "warehouse per region. `own-rows` reads and updates five rows that its region has inserted. `job-batch` claims "
        "20 jobs of a common queue with FOR UPDATE SKIP LOCKED, deletes them and commits. `random-rows` updates two of "
        "100,000 rows, and `one-row` the same row in both regions. `update-after-insert` updates the row that the "
        "previous transaction has inserted. `advisory-lock` locks a key of its region with `pg_advisory_xact_lock`, "
        "and updates a row.",
    ),
    "throughput": Command(
        "More gateways and storage nodes",
        "tests.scale throughput",
        "`pgbench` runs select-only and simple-update on 1, 2 and 4 gateways, with as many storage nodes and three "
        "members. Each process has the same CPU quota, which stands for a host. This and the other `tests.scale` "
        "benchmarks start a fixed set of nodes, without a fleet.",
    ),
    "processes": Command(
        "More processes",
        "loadtest.processes --idle-main --processes 2 5 --scripts select-only simple-update tpcb-like --seconds 30",
        "`pgbench` runs on one node with one and four secondary processes. The main process serves no clients. Each "
        "process has the same CPU quota, which stands for a core, so the ratios are projections for a machine with "
        "more cores. This method [can overstate their gain](processes.md).",
    ),
    "skew": Command(
        "A skewed load",
        "tests.scale skew",
        "90% of the reads go to 1% of the keys. The busiest of the six storage nodes limits the cluster.",
    ),
    "leader": Command(
        "Ordering transactions",
        "tests.journal.remote.bench_port",
        "One client submits batches of small transactions to three members without tables or TLS, and waits for each "
        "batch. The columns after the rate are µs of CPU time per transaction. At 20 µs, a leader with a core of its "
        "own orders 50,000 a second.",
    ),
    "inserts": Command(
        "Single-row INSERTs through a gateway",
        "tests.scale inserts",
        "One client inserts rows with a foreign key and unordered unique values at a full node, and at each of two "
        "gateways.",
    ),
    "pushdown": Command(
        "Scans and joins through a gateway",
        "tests.scale pushdown",
        "The storage node filters and groups rows, and the gateway combines the look-ups of a join.",
    ),
}
