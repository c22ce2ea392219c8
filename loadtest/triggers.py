"""Benchmarks a one-row UPDATE without a trigger, with an `updated_at` trigger and with an audit trigger.

    python -m loadtest.triggers

pgbench sends prepared statements, each its own transaction. The table shows the CPU time of the server's processes in
microseconds per transaction, as the lowest of several alternating rounds.
"""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path

from loadtest.compare import boreal_server, postgresql_server, run
from loadtest.cpu_time import cpu_time_seconds
from loadtest.target import Target

ROWS = 10_000
TABLES = ("plain", "updated_at", "audit")
SETUP = """
CREATE TABLE changes (id bigserial PRIMARY KEY, relation text, operation text, at timestamptz, old jsonb, new jsonb);
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.updated_at := now(); RETURN NEW; END $$;
CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO changes (relation, operation, at, old, new)
    VALUES (TG_TABLE_NAME, TG_OP, now(), to_jsonb(OLD), to_jsonb(NEW));
    RETURN NULL;
END $$;
CREATE TRIGGER touch BEFORE UPDATE ON updated_at FOR EACH ROW EXECUTE FUNCTION touch();
CREATE TRIGGER record AFTER UPDATE ON audit FOR EACH ROW EXECUTE FUNCTION record();
"""


def prepare(target: Target) -> None:
    """Create and fill the tables, and create the triggers."""
    tables = [
        f"CREATE TABLE {table} (id int PRIMARY KEY, name text, balance int, updated_at timestamptz);"
        f"INSERT INTO {table} SELECT i, 'account ' || i, 0, now() FROM generate_series(1, {ROWS}) i;"
        for table in TABLES
    ]
    run("psql", target, "-v", "ON_ERROR_STOP=1", "-c", "".join(tables) + SETUP)


def measure(target: Target, script: Path, clients: int, transactions: int) -> float:
    """Run `transactions` in each client, and return the server's CPU time per transaction in microseconds."""
    before = cpu_time_seconds(target.process)
    run("pgbench", target, "-n", "-M", "prepared", "-f", str(script), "-c", str(clients), "-t", str(transactions))
    return (cpu_time_seconds(target.process) - before) / (clients * transactions) * 1e6


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(prog="python -m loadtest.triggers", description="triggers on both servers")
    parser.add_argument("--clients", type=int, default=4)
    parser.add_argument("--transactions", type=int, default=2000, help="of each client in each round")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="boreal-triggers-") as directory,
        boreal_server() as boreal,
        postgresql_server() as postgresql,
    ):
        targets = boreal, postgresql
        for target in targets:
            prepare(target)
        print(f"{'trigger':12} {'Boreal':>9} {'PostgreSQL':>11} {'ratio':>6}")
        for table in TABLES:
            script = Path(directory) / table
            script.write_text(f"\\set id random(1, {ROWS})\nUPDATE {table} SET balance = balance + 1 WHERE id = :id\n")
            rounds = [
                [measure(target, script, options.clients, options.transactions) for target in targets]
                for _ in range(options.rounds)
            ]
            ours, theirs = map(min, zip(*rounds, strict=True))
            print(f"{table:12} {ours:9.0f} {theirs:11.0f} {ours / theirs:6.2f}", flush=True)


if __name__ == "__main__":
    main()
