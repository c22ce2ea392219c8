"""The cost of one large COPY, by process: at a full node, and through a gateway with a member and two storage nodes."""

from __future__ import annotations

import time
from collections.abc import Mapping

import psycopg

from loadtest.cpu_time import cpu_time_seconds
from tests.scale.cluster import Cluster, cluster

SHAPES = {
    "full node": {"n1": "journal,storage,frontend"},
    "separate roles": {"n1": "journal", "s1": "storage", "s2": "storage", "g1": "frontend"},
}
IDLE_CORES = 0.1
"""The work that follows the commit has ended when all processes together use less than this."""


def run(rows: int) -> bool:
    """Print the results. Return whether the table had the right rows."""
    data = "".join(f"{number}\t{number % 1000}\tcustomer number {number}\n" for number in range(rows)).encode()
    return all(_measure(shape, roles, data, rows) for shape, roles in SHAPES.items())


def _measure(shape: str, roles: Mapping[str, str], data: bytes, rows: int) -> bool:
    with (
        cluster({name: {"roles": each} for name, each in roles.items()}) as nodes,
        psycopg.connect([*nodes.values()][-1].url, autocommit=True) as connection,
    ):
        connection.execute("CREATE TABLE loaded (id int PRIMARY KEY, amount int NOT NULL, name text NOT NULL)")
        before, began = _cpu_seconds_when_idle(nodes), time.monotonic()
        with connection.cursor().copy("COPY loaded FROM STDIN") as copy:
            copy.write(data)
        seconds, after = time.monotonic() - began, _cpu_seconds_when_idle(nodes)
        costs = ", ".join(f"{name} ({roles[name]}) {after[name] - before[name]:.1f} s" for name in nodes)
        print(f"{shape}: {rows:,} rows in {seconds:.1f} s; CPU time until idle: {costs}", flush=True)
        return connection.execute("SELECT count(*), sum(id) FROM loaded").fetchone() == (rows, rows * (rows - 1) // 2)


def _cpu_seconds_when_idle(nodes: Cluster) -> dict[str, float]:
    before = float("-inf")
    while True:
        used = {name: cpu_time_seconds(node.pid) for name, node in nodes.items()}
        if sum(used.values()) - before < IDLE_CORES:
            return used
        before = sum(used.values())
        time.sleep(1)
