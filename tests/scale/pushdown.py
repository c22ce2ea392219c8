"""What a gateway receives from the storage nodes for a scan, and how often it waits for them during a join."""

from __future__ import annotations

import statistics
import time
from pathlib import Path

import psycopg

from loadtest.cpu_time import cpu_time_seconds
from tests.scale.cluster import cluster

ROUNDS = 5

_SCHEMA = """
CREATE TABLE sale (id int PRIMARY KEY, shop int, amount int, note text);
INSERT INTO sale SELECT n, n % 20, n % 1000, md5(n::text) FROM generate_series(1, 200000) n;
CREATE TABLE item (batch int, sale int, PRIMARY KEY (batch, sale));
INSERT INTO item SELECT n % 10, n * 19 FROM generate_series(1, 10000) n;
ANALYZE
"""
_QUERIES = {
    "filtered scan": ("SELECT * FROM sale WHERE amount = {}", 200),
    "grouped count": ("SELECT shop, count(*) FROM sale WHERE id > {} GROUP BY shop", 20),
    "1,000 look-ups": ("SELECT amount FROM item JOIN sale ON id = sale WHERE batch = {}", 1000),
}
"""Each query's text and number of rows. It gets another parameter each time, so that no cache has its rows."""


def run() -> bool:
    """Print the median of the rounds. Return whether all queries had the right number of rows."""
    roles = {"n1": "journal", "s1": "storage", "g1": "frontend"}
    with (
        cluster({name: {"roles": each} for name, each in roles.items()}) as nodes,
        psycopg.connect(nodes["g1"].url, autocommit=True) as connection,
    ):

        def sample() -> tuple[float, float, int]:
            read_bytes = int(Path(f"/proc/{nodes['g1'].pid}/io").read_text().split()[1])
            return time.monotonic(), sum(cpu_time_seconds(node.pid) for node in nodes.values()), read_bytes

        for statement in _SCHEMA.split(";"):
            connection.execute(statement)
        nodes.settled()
        ((table_bytes,),) = connection.execute("SELECT pg_table_size('sale')")
        print(f"a table of 200,000 rows and {table_bytes / 1e6:.1f} MB")
        print(f"{'':14}  wall ms  CPU ms of all nodes  kB received  of the table  round trips")
        for name, (sql, rows_count) in _QUERIES.items():
            rounds = []
            for number in range(ROUNDS):
                before = sample()
                if connection.execute(sql.format(number)).rowcount != rows_count:
                    return False
                rounds.append([now - then for now, then in zip(sample(), before, strict=True)])
            wall, cpu, size = map(statistics.median, zip(*rounds, strict=True))
            ((plans,),) = connection.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {sql.format(ROUNDS)}")
            print(
                f"{name:14} {wall * 1000:8.0f} {cpu * 1000:20.0f} {size / 1000:12.1f} {size / table_bytes:13.2%}",
                f"{plans[0]['Storage Round Trips']:12}",
            )
    return True
