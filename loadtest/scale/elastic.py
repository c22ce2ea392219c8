"""Gateways that come and go: a host with `fork_gateways` starts with none, is loaded by Locust, and ends with none.

The first part times a client that finds no gateway, from its connection attempt to the result of a read by primary key.
The second counts failed requests, and also retried ones: within a region there should be none.
"""

from __future__ import annotations

import csv
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import psycopg

from loadtest.scale.cluster import Node, cluster

POLL_SECONDS = 0.1
ASLEEP_SECONDS_MAX = 120.0
_ROOT = Path(__file__).parents[2]
_TOTALS = (
    "SELECT count(*), sum(delta) = ALL (SELECT sum(balance) FROM bank_accounts UNION ALL "
    "SELECT sum(balance) FROM bank_branches) FROM bank_history"
)


def run(gateways_max: int, users: int, seconds: int, rows: int, starts: int) -> bool:
    """Print the results. Return whether all gateways were used and ended again, and nothing failed or was retried."""
    nodes = {name: {"roles": "journal" if name == "n1" else "storage"} for name in ("n1", "s1", "s2")}
    nodes["g1"] = {
        "roles": "frontend",
        "fork_gateways": "true",
        "gateways_max": str(gateways_max),
        "idle_exit_seconds": "1",
    }
    with cluster(nodes) as started:
        host = started["g1"]
        with psycopg.connect(host.url, autocommit=True) as connection:
            connection.execute("CREATE TABLE filler (id int PRIMARY KEY, padding text)")
            connection.execute("INSERT INTO filler SELECT i, md5(i::text) FROM generate_series(0, %s::int) i", (rows,))
        times = sorted(_first_answer_seconds(host) for _ in range(starts))
        if times:
            median = statistics.median(times)
            print(f"first answer of a new gateway, {rows:,} rows: median {median:.3f} s, longest {times[-1]:.3f} s")
        _wait_until_asleep(host, lambda count: None)
        counts, requests = _under_load(host, users, seconds)
        with psycopg.connect(host.url) as connection:
            transfers, is_balanced = connection.execute(_TOTALS).fetchone() or (0, False)
    failed = int(requests["", "Aggregated"]["Failure Count"])
    retried = sum(int(row["Request Count"]) for (kind, _), row in requests.items() if kind == "RETRY")
    print("gateways:", " → ".join(f"{count} ({at:.1f} s)" for count, at in counts))
    for (kind, name), row in requests.items():
        if kind == "SQL":
            print(f"{name}: {row['Request Count']} requests, median {row['50%']} ms, longest {row['100%']} ms")
    print(f"{failed} failed, {retried} retried; {transfers} transfers, totals {'right' if is_balanced else 'WRONG'}")
    return bool(is_balanced) and not failed and not retried and max(counts)[0] == gateways_max


def _first_answer_seconds(host: Node) -> float:
    _wait_until_asleep(host, lambda count: None)
    began = time.perf_counter()
    with psycopg.connect(host.url, autocommit=True) as connection:
        connection.execute("SELECT padding FROM filler WHERE id = 0").fetchone()
        return time.perf_counter() - began


def _wait_until_asleep(host: Node, note: Callable[[int], None]) -> None:
    deadline = time.monotonic() + ASLEEP_SECONDS_MAX
    while count := host.get("/load")["gateways"]:
        note(count)
        if time.monotonic() > deadline:
            raise SystemExit(f"the gateways have not ended:\n{host.log.read_text()}")
        time.sleep(POLL_SECONDS)
    note(0)


def _under_load(
    host: Node, users: int, seconds: int
) -> tuple[list[tuple[int, float]], dict[tuple[str, str], dict[str, str]]]:
    """Run Locust. Return each (number of gateways, seconds when it was reached), and its rows by type and name."""
    counts, began = [(0, 0.0)], time.monotonic()

    def note(count: int) -> None:
        if count != counts[-1][0]:
            counts.append((count, time.monotonic() - began))

    with tempfile.TemporaryDirectory(prefix="boreal-locust-") as directory:
        command = [
            sys.executable, "-m", "locust", "-f", str(Path(__file__).with_name("locustfile.py")), "--headless",
            "--host", host.url, "-u", str(users), "-r", str(users), "-t", f"{seconds}s", "--stop-timeout", "30",
            "--csv", f"{directory}/run", "--only-summary", "--loglevel", "ERROR",
        ]  # fmt: skip
        with (
            open(f"{directory}/log", "w+") as log,
            subprocess.Popen(command, cwd=_ROOT, stdout=log, stderr=log) as locust,
        ):
            while locust.poll() is None:
                note(host.get("/load")["gateways"])
                time.sleep(POLL_SECONDS)
            if locust.returncode:  # also after an exception in a user, such as a failure to connect
                log.seek(0)
                raise SystemExit(f"Locust has reported failures:\n{log.read()}")
        _wait_until_asleep(host, note)
        with open(f"{directory}/run_stats.csv") as file:
            return counts, {(row["Type"], row["Name"]): row for row in csv.DictReader(file)}
