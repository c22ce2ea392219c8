"""Benchmarks clients that never retry, on PostgreSQL and Boreal. No transaction may fail, and totals must be right.

    python -m loadtest.no_retry                     all programs, 32 clients, 3 rounds of 5 s each
    python -m loadtest.no_retry --only queue --clients 1 2 4 8

    counter       BEGIN; SELECT v; UPDATE v = v + 1; COMMIT on one row
    find          INSERT … ON CONFLICT DO NOTHING on a few keys, then an update of the existing row
    orders        insert a row that references a customer, and increment the customer's counter
    tpcb-like     pgbench's built-in script: each transaction changes four rows, one of them shared by all clients
    queue         DELETE the first unlocked job, with FOR UPDATE SKIP LOCKED, while jobs are being added

pgbench attempts each transaction once. A non-retryable error aborts the client, which ends the benchmark. The exit
status is 1 if a transaction failed or a total is wrong.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from loadtest.compare import TOTALS, boreal_server, run
from loadtest.postgresql import PostgresServer, client
from loadtest.target import Target, free_port

_TPS = re.compile(r"^tps = ([0-9.]+)", re.MULTILINE)
_FAILED = re.compile(r"^number of failed transactions: (\d+)", re.MULTILINE)
_PROCESSED = re.compile(r"^number of transactions actually processed: (\d+)", re.MULTILINE)

_TABLES = """
DROP TABLE IF EXISTS counter, found, orders, customers, queue CASCADE;
CREATE TABLE counter (id int PRIMARY KEY, v int NOT NULL);
INSERT INTO counter VALUES (1, 0);
CREATE TABLE found (id bigint PRIMARY KEY, uses int NOT NULL);
CREATE TABLE customers (id int PRIMARY KEY, order_count int NOT NULL);
INSERT INTO customers SELECT i, 0 FROM generate_series(1, 10) i;
CREATE TABLE orders (id bigserial PRIMARY KEY, customer int NOT NULL REFERENCES customers);
CREATE TABLE queue (id bigserial PRIMARY KEY, payload text NOT NULL);
INSERT INTO queue (payload) SELECT 'job' FROM generate_series(1, 2000);
"""


@dataclass(frozen=True)
class Program:
    """A transaction script that every client runs repeatedly.

    Attributes:
        script: The pgbench script, or None for pgbench's built-in one.
        total: A query whose two columns must be equal. {count} is replaced by the number of transactions processed
            since `reset`.
        reset: SQL that restores the initial state that `total` assumes.
    """

    name: str
    script: str | None
    total: str
    reset: str = _TABLES


PROGRAMS = (
    Program(
        "counter",
        "BEGIN;\nSELECT v FROM counter WHERE id = 1;\nUPDATE counter SET v = v + 1 WHERE id = 1;\nCOMMIT;\n",
        "SELECT v, {count} FROM counter",
    ),
    Program(
        "find",
        "\\set k random(1, 5) + 10 * :client_id / 8\nINSERT INTO found VALUES (:k, 0) ON CONFLICT DO NOTHING;\n"
        "BEGIN;\nUPDATE found SET uses = uses + 1 WHERE id = :k;\nCOMMIT;\n",
        "SELECT sum(uses), {count} FROM found",
    ),
    Program(
        "orders",
        "\\set c random(1, 10)\nBEGIN;\nINSERT INTO orders (customer) VALUES (:c);\n"
        "UPDATE customers SET order_count = order_count + 1 WHERE id = :c;\nCOMMIT;\n",
        "SELECT sum(order_count), {count} + 0 * (SELECT count(*) FROM orders) FROM customers",
    ),
    Program(
        "queue",
        "BEGIN;\nDELETE FROM queue WHERE id = (SELECT id FROM queue ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED);\n"
        "INSERT INTO queue (payload) VALUES ('another');\nCOMMIT;\n",
        "SELECT count(*), 2000 FROM queue",
    ),
    Program("tpcb-like", None, f"SELECT least(a, b, c, d), greatest(a, b, c, d) FROM ({TOTALS}) t (a, b, c, d)", ""),
)


@dataclass(frozen=True)
class Result:
    """The result of one pgbench run."""

    tps: float
    failed: int
    count: int


def _run(target: Target, program: Program, clients: int, seconds: int) -> Result:
    with tempfile.TemporaryDirectory() as directory:
        chosen: list[str] = []
        if program.script is not None:
            file = Path(directory) / f"{program.name}.sql"
            file.write_text(program.script)
            chosen = ["-f", str(file)]
        done = subprocess.run(
            [
                *(client("pgbench"), *target.options, "-n", *chosen, "-M", "prepared", "-c", str(clients), "-j", "1"),
                *("-T", str(seconds), "--max-tries=1", "postgres"),
            ],
            capture_output=True,
            text=True,
            check=False,
        )
    output = done.stdout + done.stderr
    tps, failed, count = _TPS.search(output), _FAILED.search(output), _PROCESSED.search(output)
    if done.returncode or tps is None or count is None:
        raise RuntimeError(f"pgbench on {target.name} failed:\n{output}")
    return Result(float(tps[1]), int(failed[1]) if failed else 0, int(count[1]))


def _measure(target: Target, program: Program, clients: int, seconds: int) -> tuple[Result, bool]:
    """Reset the tables and run the program. Return (result, whether the totals are correct)."""
    if program.reset:
        run("psql", target, "-qc", program.reset)
    result = _run(target, program, clients, seconds)
    left, right = run("psql", target, "-Atc", program.total.format(count=result.count)).strip().split("|")
    return result, int(left) == int(right)


def _compare(targets: tuple[Target, Target], program: Program, clients: int, arguments: argparse.Namespace) -> bool:
    """Print the round with the median ratio. Return whether Boreal had right totals and no failure in every round."""
    rounds = []
    for _ in range(arguments.rounds):
        (theirs, _), (ours, agrees) = [_measure(target, program, clients, arguments.seconds) for target in targets]
        rounds.append((ours.tps / theirs.tps, theirs.tps, ours.tps, ours.failed, agrees))

    ratio, reference, tps, _, _ = sorted(rounds)[len(rounds) // 2]
    failed = sum(each[3] for each in rounds)
    are_totals_right = all(each[4] for each in rounds)
    verdict = "right" if are_totals_right else "WRONG"
    print(f"{program.name:10} {clients:7} {reference:11.0f} {tps:8.0f} {ratio:6.2f} {failed:7}  {verdict}", flush=True)
    return are_totals_right and not failed


def main() -> int:
    """Run the benchmark from the command line and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m loadtest.no_retry", description="programs that never retry")
    parser.add_argument("--seconds", type=int, default=5)
    parser.add_argument("--rounds", type=int, default=3, help="rounds per workload; the median ratio is reported")
    parser.add_argument("--clients", type=int, nargs="+", default=[32])
    parser.add_argument("--scale", type=int, default=10, help="pgbench scale factor")
    parser.add_argument("--only", nargs="+", choices=[program.name for program in PROGRAMS])
    arguments = parser.parse_args()
    is_right = True
    port = free_port()
    settings = {"shared_buffers": "256MB", "max_wal_size": "4GB", "timezone": "UTC"}
    with PostgresServer(settings, port=port), boreal_server() as boreal:
        targets = Target("PostgreSQL", "127.0.0.1", port), boreal
        for target in targets:
            run("pgbench", target, "-i", "-q", "-s", str(arguments.scale))
        print(f"{'program':10} {'clients':>7} {'PostgreSQL':>11} {'Boreal':>8} {'ratio':>6} {'failed':>7}  totals")
        for program in PROGRAMS:
            if not arguments.only or program.name in arguments.only:
                for clients in arguments.clients:
                    is_right &= _compare(targets, program, clients, arguments)
    return 0 if is_right else 1


if __name__ == "__main__":
    sys.exit(main())
