"""What a transaction costs at each kind of process that could use a further core of a member's host.

Three clusters have two full members and a witness each, with the settings that a fleet gives its nodes. The clients use
the first member, a gateway that reads that member's files, or a gateway that reads from two storage nodes. The clusters
take turns, and the lowest figure of the rounds counts. The CPU time is that of all processes of a cluster.
"""

from __future__ import annotations

import re
import subprocess
import tempfile
from collections import defaultdict
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import psycopg

from deploy.control.service.settings import CLUSTER_DEFAULTS
from frontend.wire.cancellation import NODE_SHIFT
from journal.proposals.transaction_ids import LEASED_NODES
from loadtest.cpu_time import cpu_time_seconds
from loadtest.postgresql import client
from tests.scale.cluster import WITNESS, Cluster, cluster

CLIENTS = 8
ROWS = 100_000
_SCHEMA = f"""
CREATE TABLE account (id int PRIMARY KEY, balance int, filler text);
CREATE TABLE parent (id int PRIMARY KEY);
CREATE TABLE item (id bigint PRIMARY KEY, parent int NOT NULL REFERENCES parent, code bigint NOT NULL UNIQUE);
INSERT INTO account SELECT g, 0, repeat('x', 80) FROM generate_series(1, {ROWS}) g;
INSERT INTO parent SELECT generate_series(1, {ROWS})
"""
# pgbench keeps `n` between a client's transactions, so no run uses the ID or the parent of an earlier one.
_INSERT = f"""\\set n :n + 1
\\set id :n * {CLIENTS} + :client_id
\\set parent 1 + :id * 7919 % {ROWS}
\\set code hash(:id)
INSERT INTO item VALUES (:id, :parent, :code);
"""
SCRIPTS = {
    "point read": (f"\\set id random(1, {ROWS})\nSELECT balance FROM account WHERE id = :id;\n", 1),
    "INSERT": (_INSERT, 1),
    "25 INSERTs": (f"BEGIN;\n{_INSERT * 25}COMMIT;\n", 25),
    "UPDATE": (f"\\set id random(1, {ROWS})\nUPDATE account SET balance = balance + 1 WHERE id = :id;\n", 1),
}
"""The text of each transaction, and the number of rows that it reads or writes."""
_SETTINGS = {name: str(value) for name, value in CLUSTER_DEFAULTS.items()}


def _start(stack: ExitStack) -> dict[str, tuple[Cluster, str]]:
    """Start and fill the clusters. Return each with the connection string for its clients."""
    full = {**_SETTINGS, "roles": "journal,storage,frontend"}
    members = {"n1": full, "n2": full, WITNESS: {**_SETTINGS, "roles": "journal"}}
    plain, ranged = stack.enter_context(cluster(members)), stack.enter_context(cluster(members))
    local = stack.enter_context(cluster({**members, "n1": {**full, "processes": "2"}}))
    for nodes in (plain, local, ranged):
        with psycopg.connect(nodes["n1"].url, autocommit=True) as connection:
            for statement in _SCHEMA.split(";"):
                connection.execute(statement.encode())

    ranged.add({name: {**_SETTINGS, "roles": "storage"} for name in ("s1", "s2")})
    ranged.add({"g1": {**_SETTINGS, "roles": "frontend"}})
    ranged.settled()

    # A new client goes to the process that has the fewest, so idle sessions keep the clients off the member.
    with ExitStack() as others:
        kept_count = 0
        while kept_count <= 2 * CLIENTS:
            connection = psycopg.connect(local["n1"].url)
            is_member = connection.info.backend_pid >> NODE_SHIFT not in LEASED_NODES
            (stack if is_member else others).callback(connection.close)
            kept_count += is_member
    return {
        "member": (plain, plain["n1"].url),
        "member's files": (local, local["n1"].url),
        "storage nodes": (ranged, ranged["g1"].url),
    }


def _measure(nodes: Cluster, url: str, script: Path, clients: int, each: int, first: int) -> tuple[float, float]:
    """Run `each` transactions for each client. Return the CPU time and the latency of one, in µs."""
    options = ["-n", "-M", "prepared", "-f", str(script), "-c", str(clients), "-t", str(each), "-D", f"n={first}"]
    before = sum(cpu_time_seconds(node.pid) for node in nodes.values())
    output = subprocess.run([client("pgbench"), *options, url], check=True, capture_output=True, text=True).stdout
    cpu_seconds = sum(cpu_time_seconds(node.pid) for node in nodes.values()) - before

    latency = re.search(r"latency average = ([\d.]+) ms", output)
    if latency is None or "number of failed transactions: 0 " not in output:
        raise SystemExit(f"pgbench has failed:\n{output}")
    return cpu_seconds / (clients * each) * 1e6, float(latency[1]) * 1e3


def run(transactions: int, rounds: int) -> bool:
    """Print the results. A failed transaction raises SystemExit."""
    print(f"µs per transaction, lowest of {rounds} rounds: CPU time with {CLIENTS} clients and with one, and latency")
    print(f"{'':10} {'reads from':14} {'CPU, 8':>7} {'CPU, 1':>7} {'latency':>7}")
    with ExitStack() as stack:
        targets, firsts = _start(stack), count(0, transactions // CLIENTS)
        script = Path(stack.enter_context(tempfile.TemporaryDirectory()), "script")
        for name, (text, row_count) in SCRIPTS.items():
            script.write_text(text)
            each = transactions // CLIENTS // row_count
            figures = defaultdict(list)
            for _ in range(rounds):
                many, one = next(firsts), next(firsts)
                for label, (nodes, url) in targets.items():
                    busy_us, _ = _measure(nodes, url, script, CLIENTS, each, many)
                    figures[label].append((busy_us, *_measure(nodes, url, script, 1, each, one)))

            lowest = {label: list(map(min, zip(*found, strict=True))) for label, found in figures.items()}
            for label, found in lowest.items():
                print(f"{name:10} {label:14}", *[f"{figure:7.0f}" for figure in found])
            ratios = [far / near for far, near in zip(lowest["storage nodes"], lowest["member's files"], strict=True)]
            print(f"{name:10} {'last / middle':14}", *[f"{ratio:7.2f}" for ratio in ratios], flush=True)
    return True
