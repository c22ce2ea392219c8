"""Runs a steady mixed load for hours, and shows whether a node's CPU time, memory and disk space level off.

    python -m loadtest.endurance run --minutes 90 --samples samples.jsonl
    python -m loadtest.endurance report samples.jsonl --chart endurance.svg

The load has a fixed rate: short transactions, a queue, a counter, rows of 50 kB, statements that are never repeated,
long queries, DDL, connections that come and go, a CDC consumer and a continuous backup. The tables are larger than the
caches. Retention is short, so that old versions and events are being removed for most of the run. Any error of a client
ends the run.
"""

from __future__ import annotations

import argparse
import json
import random
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from pathlib import Path
from threading import Event
from typing import Any

import psycopg

from loadtest.compare import boreal_server
from loadtest.cpu_time import cpu_time_seconds
from loadtest.single_node import directory_bytes, memory_bytes
from loadtest.target import Target, foreign_environment

Connection = psycopg.Connection[Any]

ROWS = 300_000
SAMPLE_SECONDS = 60.0
DOCUMENTS = 100
GROWTH_MAX = {"memory_mib": 1.03, "backup_memory_mib": 1.10, "descriptors": 1.15, "cpu_ms": 1.15, "disk_mib": 1.15}
"""The largest ratio between the medians of the last and the third quarter that counts as level."""
CHARTS = (
    ("resident memory, MiB", {"memory_mib": "node", "backup_memory_mib": "backup"}),
    ("file descriptors", {"descriptors": "node"}),
    ("transaction latency, ms", {"median_ms": "median", "p99_ms": "99th percentile"}),
    ("CPU time per transaction, ms", {"cpu_ms": "node"}),
    ("data directory, MiB", {"disk_mib": "node"}),
    ("transactions per minute", {"transactions": "all clients"}),
)
SCHEMA = f"""
    CREATE TABLE account (id int PRIMARY KEY, branch int NOT NULL, balance bigint NOT NULL, profile jsonb, note text);
    INSERT INTO account SELECT g, g / 100, 0, jsonb_build_object('n', g), repeat(md5(g::text), 12)
        FROM generate_series(1, {ROWS}) g;
    CREATE INDEX ON account (branch);
    CREATE TABLE counter (id int PRIMARY KEY, hits bigint NOT NULL);
    INSERT INTO counter VALUES (1, 0);
    CREATE TABLE document (id int PRIMARY KEY, views int NOT NULL DEFAULT 0, body jsonb);
    INSERT INTO document (id) SELECT generate_series(1, {DOCUMENTS});
    CREATE TABLE job (id bigserial PRIMARY KEY, account int REFERENCES account, made_at timestamptz DEFAULT now())
"""


class Load:
    """The clients. Each public method but `repeat` is one step of one of them."""

    def __init__(self, target: Target, url: str) -> None:
        self.stopped = Event()
        self.latencies_ms: list[float] = []
        self.changes = self.steps = 0
        self._target = target
        self._url = url
        self._cursor = ""

    def connect(self, application: str = "endurance") -> Connection:
        """Open an autocommit connection."""
        host, port = self._target.host, self._target.port
        return psycopg.connect(host=host, port=port, user="postgres", autocommit=True, application_name=application)

    def repeat(self, step: Callable[[Connection], None], interval_seconds: float) -> None:
        """Call `step` with one connection at a fixed rate, until `stopped` is set."""
        with self.connect() as connection:
            due = time.monotonic()
            while not self.stopped.wait(max(0.0, due - time.monotonic())):
                step(connection)
                self.steps += 1
                due = max(due + interval_seconds, time.monotonic() - 1)

    def transaction(self, connection: Connection) -> None:
        """Read by key and through an index, update a row, and add a job."""
        began, key = time.perf_counter(), random.randint(1, ROWS)
        with connection.transaction():
            connection.execute("SELECT * FROM account WHERE branch = %s LIMIT 10", (random.randrange(ROWS // 100),))
            connection.execute("UPDATE account SET balance = balance + 1 WHERE id = %s", (key,))
            connection.execute("INSERT INTO job (account) VALUES (%s)", (key,))
        self.latencies_ms.append(1000 * (time.perf_counter() - began))

    def take_jobs(self, connection: Connection) -> None:
        """Delete the oldest jobs, as a queue's worker does."""
        connection.execute(
            "DELETE FROM job WHERE id IN (SELECT id FROM job ORDER BY id LIMIT 50 FOR UPDATE SKIP LOCKED)"
        )

    def count(self, connection: Connection) -> None:
        """Update the same row again."""
        connection.execute("UPDATE counter SET hits = hits + 1 WHERE id = 1")

    def view_document(self, connection: Connection) -> None:
        """Change an integer in a large row."""
        connection.execute("UPDATE document SET views = views + 1 WHERE id = %s", (random.randint(1, DOCUMENTS),))

    def edit_document(self, connection: Connection) -> None:
        """Replace a jsonb value of 50 kB."""
        body = json.dumps({f"field {number}": random.randbytes(250).hex() for number in range(100)})
        connection.execute("UPDATE document SET body = %s WHERE id = %s", (body, random.randint(1, DOCUMENTS)))

    def new_statement(self, connection: Connection) -> None:
        """Run a statement whose text has not been seen before."""
        keys = ", ".join(str(random.randint(1, ROWS)) for _ in range(random.randint(1, 20)))
        connection.execute(f"SELECT profile->'n' AS c{random.getrandbits(40)} FROM account WHERE id IN ({keys})")

    def report(self, connection: Connection) -> None:
        """Run queries that are long enough for a forked worker."""
        connection.execute("SELECT branch % 7, sum(balance) FROM account GROUP BY 1")
        connection.execute("SELECT count(*) FROM account WHERE id < 20000 AND note ~ 'a.*b.*7$'")

    def change_schema(self, connection: Connection) -> None:
        """Create, fill, alter and drop a table with a new name."""
        name = f"scratch_{random.getrandbits(40)}"
        connection.execute(f"CREATE TABLE {name} AS SELECT g AS id FROM generate_series(1, 50) g")
        connection.execute(f"ALTER TABLE {name} ADD PRIMARY KEY (id), ADD COLUMN b text DEFAULT 'b'")
        connection.execute(f"DROP TABLE {name}")

    def visit(self, _: Connection) -> None:
        """Connect, leave state in the session, and disconnect, sometimes in a transaction and without notice."""
        connection = self.connect(f"client {random.randrange(20)}")
        connection.execute("SELECT * FROM account WHERE id = %s", (random.randint(1, ROWS),), prepare=True)
        if random.random() < 0.2:
            connection.execute("CREATE TEMPORARY TABLE cart AS SELECT 1 AS item; LISTEN news")
            connection.execute("BEGIN; DECLARE rest CURSOR FOR SELECT * FROM account; FETCH 5 FROM rest")
            with socket.fromfd(connection.fileno(), socket.AF_INET, socket.SOCK_STREAM) as raw:
                raw.shutdown(socket.SHUT_RDWR)
        connection.close()

    def follow(self, _: Connection) -> None:
        """Read the change stream for half a minute, from where the last call ended."""
        until = time.monotonic() + 30
        with urllib.request.urlopen(f"{self._url}/v1/stream?tables=account{self._cursor}", timeout=60) as response:
            for line in response:
                message = json.loads(line)
                self._cursor = f"&from={message['cursor']}"
                self.changes += len(message.get("changes", ()))
                if time.monotonic() > until or self.stopped.is_set():
                    return


def run(minutes: float, memory_mib: int, samples: Path) -> None:
    """Start a node and a backup, run the load, and append one line of JSON to `samples` every minute."""
    samples.parent.mkdir(parents=True, exist_ok=True)
    settings = {"MEMORY_BYTES": memory_mib << 20, "RETENTION_HOURS": 0.25, "JOURNAL_RETENTION_HOURS": 0.33}
    environment = {f"BOREAL_{name}": str(value) for name, value in settings.items()}
    with tempfile.TemporaryDirectory(prefix="boreal-endurance-") as directory:
        data = Path(directory) / "data"
        with boreal_server(environment=environment, kept=data) as target:
            load = Load(target, json.loads((data / "control.json").read_text())["url"])
            with load.connect() as connection:
                for statement in SCHEMA.split(";"):
                    connection.execute(statement)
            command = [sys.executable, "-m", "deploy.cli", "data", "backup", f"{directory}/backup", "--follow"]
            command += ["--data", str(data)]
            with subprocess.Popen(command, env=foreign_environment(), stdout=subprocess.DEVNULL) as backup:
                try:
                    _sample(load, target.process, backup.pid, data, minutes, samples)
                finally:
                    backup.terminate()


def _sample(load: Load, node: int, backup: int, data: Path, minutes: float, samples: Path) -> None:
    clients: list[tuple[Callable[[Connection], None], float]] = [  # (step, seconds between two steps)
        (load.transaction, 0.1), (load.transaction, 0.1), (load.take_jobs, 1.0), (load.new_statement, 0.5),
        (load.report, 60.0), (load.change_schema, 10.0), (load.visit, 1.0), (load.follow, 0.0),
        (load.count, 0.1), (load.view_document, 0.1), (load.edit_document, 0.5),
    ]  # fmt: skip
    with ThreadPoolExecutor(len(clients)) as threads, samples.open("w") as file:
        running = [threads.submit(load.repeat, *each) for each in clients]
        began = time.monotonic()
        try:
            while time.monotonic() - began < 60 * minutes:
                cpu_seconds, load.changes, load.steps, load.latencies_ms = cpu_time_seconds(node), 0, 0, []
                for failed in wait(running, SAMPLE_SECONDS, FIRST_EXCEPTION).done:
                    failed.result()
                sample = {
                    "minute": (time.monotonic() - began) / 60,
                    "memory_mib": memory_bytes(node, "VmRSS") / 2**20,
                    "backup_memory_mib": memory_bytes(backup, "VmRSS") / 2**20,
                    "descriptors": len([*Path(f"/proc/{node}/fd").iterdir()]),
                    "median_ms": statistics.median(load.latencies_ms),
                    "p99_ms": statistics.quantiles(load.latencies_ms, n=100)[-1],
                    "cpu_ms": 1000 * (cpu_time_seconds(node) - cpu_seconds) / load.steps,
                    "transactions": load.steps,
                    "disk_mib": directory_bytes(data) / 2**20,
                    "changes": load.changes,
                }
                print(json.dumps({name: round(value, 2) for name, value in sample.items()}), file=file, flush=True)
        finally:
            load.stopped.set()


def report(samples: list[dict[str, float]]) -> bool:
    """Print the median of each figure for each quarter of the run, and return whether all have leveled off.

    Latency is printed but not judged, because it depends on the machine's other work. CPU time is judged instead.
    """
    is_level, size = True, len(samples) // 4
    print(f"{'quarter':20}{1:10}{2:10}{3:10}{4:10}")
    for name in [name for _, lines in CHARTS for name in lines]:
        medians = [statistics.median(each[name] for each in samples[at * size :][:size]) for at in range(4)]
        grows = name in GROWTH_MAX and medians[3] > GROWTH_MAX[name] * medians[2]
        is_level &= not grows
        print(f"{name:20}{''.join(f'{each:10.2f}' for each in medians)}{'  still growing' if grows else ''}")
    return is_level


def draw(samples: list[dict[str, float]], path: Path) -> None:
    """Write a chart of the samples as SVG. Needs matplotlib, from the `load` extra."""
    import matplotlib
    from matplotlib.figure import Figure

    from loadtest.report.charts import STYLE

    with matplotlib.rc_context({**STYLE, "ytick.color": STYLE["xtick.color"]}):
        figure = Figure(figsize=(8, 6.6), layout="constrained")
        for place, (title, lines) in enumerate(CHARTS, 1):
            axes = figure.add_subplot(3, 2, place, title=title, xlabel="minutes")
            for name, label in lines.items():
                axes.plot([each["minute"] for each in samples], [each[name] for each in samples], label=label)
            axes.set_ylim(bottom=0)
            if len(lines) > 1:
                axes.legend(frameon=False)
        figure.savefig(path, transparent=True, metadata={"Date": None})


def main() -> None:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    running, reporting = commands.add_parser("run"), commands.add_parser("report")
    running.add_argument("--minutes", type=float, default=90)
    running.add_argument("--memory-mib", type=int, default=512, help="the node's memory_bytes")
    running.add_argument("--samples", type=Path, default=Path("samples.jsonl"))
    reporting.add_argument("samples", type=Path)
    for command in (running, reporting):
        command.add_argument("--chart", type=Path)
    options = parser.parse_args()
    if options.command == "run":
        run(options.minutes, options.memory_mib, options.samples)
    samples = [json.loads(line) for line in options.samples.read_text().splitlines()]
    if len(samples) < 4:
        raise SystemExit("a report needs at least four minutes of samples")
    if options.chart:
        draw(samples, options.chart)
    sys.exit(0 if report(samples) else 1)


if __name__ == "__main__":
    main()
