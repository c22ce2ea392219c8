"""A skewed load: 90 % of the reads go to 1 % of the keys of a table that fits in one range.

The busiest storage node limits a cluster, so the rate that a load can reach, compared with an even one, is the mean
share of the work divided by the largest. Unlike rates, shares can be measured on a machine with few cores. The
statements are short scans, which the gateway does not answer from its cache.
"""

from __future__ import annotations

import random
import time
from collections import Counter
from typing import Any

import psycopg

from loadtest.cpu_time import cpu_time_seconds
from tests.scale.cluster import cluster

ROWS = 100_000
HOT_KEYS = range(70_000, 70_000 + ROWS // 100)
PERIOD_SECONDS = 15
WINDOW_SECONDS = 3
"""The time that the rates in `sys.ranges` cover."""
LOAD_SECONDS = 120
COOLDOWN_SECONDS = 20
MERGE_SECONDS_MAX = 180


def run(nodes_count: int, rate: int, load_max: int) -> bool:
    """Print the results. Return whether the reads were spread, and the ranges were merged afterward without a loss."""
    member = {"roles": "journal", "range_load_max": str(load_max), "range_cooldown_seconds": str(COOLDOWN_SECONDS)}
    with cluster({"n1": member}) as nodes:
        names = [f"s{number}" for number in range(1, nodes_count + 1)]
        nodes.add({name: {"roles": "storage", "busy_poll_us": "0"} for name in names})
        nodes.add({"g1": {"roles": "frontend", "busy_poll_us": "0"}})
        with psycopg.connect(nodes["g1"].url, autocommit=True) as connection:
            connection.execute("CREATE TABLE item (id int PRIMARY KEY, amount int)")
            connection.execute(f"INSERT INTO item SELECT n, n FROM generate_series(0, {ROWS}) n")
            nodes.settled()
            print("seconds  statements/s  ranges  busiest node's share of: reads  CPU time")
            for seconds in range(PERIOD_SECONDS, LOAD_SECONDS + 1, PERIOD_SECONDS):
                before = {name: cpu_time_seconds(nodes[name].pid) for name in names}
                count, reads = 0, Counter[str]()
                for _ in range(PERIOD_SECONDS // WINDOW_SECONDS):
                    count += _read(connection, rate)
                    rows = connection.execute(
                        "SELECT range_name, node_name, reads_per_second FROM sys.ranges"
                    ).fetchall()
                    for _, node, reads_per_second in rows:
                        reads[node] += reads_per_second or 0
                used = [cpu_time_seconds(nodes[name].pid) - before[name] for name in names]
                share = max(reads.values()) / max(reads.total(), 1)
                print(
                    f"{seconds:>7}  {count / PERIOD_SECONDS:>12.0f}  {len({row[0] for row in rows}):>6}  {share:>30.0%}"
                    f"  {max(used) / sum(used):>8.0%}",
                    flush=True,
                )
            print(f"an even share is {1 / nodes_count:.0%}; the reads allow {1 / nodes_count / share:.0%} of that rate")
            began = time.monotonic()
            while (left := len(nodes.settled()["ranges"])) > 1 and time.monotonic() - began < MERGE_SECONDS_MAX:
                pass
            print(f"ranges left {time.monotonic() - began:.0f} s after the load: {left}")
            totals = connection.execute("SELECT (SELECT count(*) FROM item), sum(amount) FROM item").fetchone()
    return share * nodes_count <= 1 / 0.7 and left == 1 and totals == (ROWS + 1, ROWS * (ROWS + 1) // 2)


def _read(connection: psycopg.Connection[Any], rate: int) -> int:
    """Read for one window, and return the number of statements. Raise SystemExit for a wrong result."""
    began, count = time.monotonic(), 0
    while (elapsed := time.monotonic() - began) < WINDOW_SECONDS:
        time.sleep(max(count / rate - elapsed, 0))
        key = random.choice(HOT_KEYS if random.random() < 0.9 else range(ROWS))
        found = connection.execute("SELECT sum(amount) FROM item WHERE id BETWEEN %s AND %s", (key, key + 1)).fetchone()
        if found != (2 * key + 1,):
            raise SystemExit(f"the sum of the rows {key} and {key + 1} is {found}")
        count += 1
    return count
