"""A load of single-row INSERTs from one client: at a full node, and through each of two gateways.

The rows have ascending keys, a foreign key, and a unique column whose values are in no order.
"""

from __future__ import annotations

import time
from contextlib import nullcontext
from hashlib import sha256

import psycopg

from loadtest.cpu_time import cpu_time_seconds
from tests.scale.cluster import Cluster, cluster

_SCHEMA = """
DROP TABLE IF EXISTS item, kind;
CREATE TABLE kind (id int PRIMARY KEY);
INSERT INTO kind SELECT generate_series(0, 99);
CREATE TABLE item (id int PRIMARY KEY, kind int NOT NULL REFERENCES kind, name text NOT NULL UNIQUE)
"""


def run(rows: int) -> bool:
    """Print the results. Return whether all tables had the right rows."""
    roles = {"n1": "journal", "s1": "storage", "g1": "frontend"}
    with (
        cluster({"n1": {"roles": "journal,storage,frontend"}}) as alone,
        cluster({name: {"roles": each} for name, each in roles.items()}) as separate,
    ):
        separate.add({"g2": {"roles": "frontend"}})
        targets = {"full node": (alone, "n1"), "first gateway": (separate, "g1"), "other gateway": (separate, "g2")}
        print(f"{rows:,} rows; µs per row")
        for is_one_transaction in (False, True):
            first_seconds = 0.0
            for label, (nodes, name) in targets.items():
                if (measured := _measure(nodes, name, rows, is_one_transaction=is_one_transaction)) is None:
                    return False
                seconds, cpu_seconds = measured
                first_seconds = first_seconds or seconds
                print(
                    f"{'one transaction' if is_one_transaction else 'autocommit':15} {label:13}",
                    f"wall time {seconds / rows * 1e6:5.0f} ({seconds / first_seconds:.1f} times),",
                    f"CPU time of all nodes {cpu_seconds / rows * 1e6:5.0f}",
                    flush=True,
                )
    return True


def _measure(nodes: Cluster, name: str, rows: int, *, is_one_transaction: bool) -> tuple[float, float] | None:
    """Return the wall time and the CPU time of the load in seconds, or None if the table is wrong afterward."""
    with psycopg.connect(nodes[name].url, autocommit=True, prepare_threshold=None) as connection:
        connection.execute(_SCHEMA)
        before, began = sum(cpu_time_seconds(node.pid) for node in nodes.values()), time.monotonic()
        with connection.transaction() if is_one_transaction else nullcontext():
            for number in range(rows):
                code = sha256(str(number).encode()).hexdigest()[:20]
                connection.execute(f"INSERT INTO item VALUES ({number}, {number % 100}, '{code}')".encode())
        measured = time.monotonic() - began, sum(cpu_time_seconds(node.pid) for node in nodes.values()) - before
        totals = connection.execute("SELECT count(*), sum(id) FROM item").fetchone()
        return measured if totals == (rows, rows * (rows - 1) // 2) else None
