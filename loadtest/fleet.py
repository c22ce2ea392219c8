"""Measures what sleeping multi-region clusters cost, how fast they wake, and whether sleep can fail a client.

    python -m loadtest.fleet --clusters 1000 --connections 1000

It starts a fleet with one host in each of three regions on this machine, so there is no network delay. It prints one
JSON object, and fails if any statement fails.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import signal
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg

from loadtest.cpu_time import cpu_time_seconds
from loadtest.service import Figures, Service, wait_until

REGIONS = ("us-east-1", "us-east-2", "us-west-2")
REST_SECONDS = 20.0
WAKES = 20
Pair = tuple[str, str]


class LocalFleet(Service):
    """`boreal serve --regions`. Clients of the second region are proxied by the host of the first."""

    flags: tuple[str, ...] = ("--regions", ",".join(REGIONS), "--zones", "1")

    def create_pairs(self, count: int, side: int = 0) -> list[Pair]:
        """Create multi-region clusters with a table `t`, and return their IDs in the first two regions.

        Args:
            side: Which of the two regions creates the table, and so has the leader.
        """
        second_api, witness = self.client(REGIONS[1]), {"witnessRegion": REGIONS[2]}

        def create(_: int) -> Pair:
            first = self.api.create_cluster(multiRegionProperties=witness)
            second = second_api.create_cluster(multiRegionProperties={**witness, "clusters": [first["arn"]]})
            self.api.update_cluster(identifier=first["identifier"], multiRegionProperties={"clusters": [second["arn"]]})
            pair = first["identifier"], second["identifier"]
            with psycopg.connect(**self.login(pair[side], REGIONS[side]), autocommit=True) as connection:
                connection.execute("CREATE TABLE t (id int)")
            return pair

        with ThreadPoolExecutor(2) as pool:
            return list(pool.map(create, range(count)))

    def commit_seconds(self, pair: Pair, side: int) -> float:
        """Return the time to connect to one region's endpoint with TLS and to commit a row."""
        login, began = self.login(pair[side], REGIONS[side]), time.perf_counter()
        with psycopg.connect(**login, autocommit=True) as connection:
            connection.execute("INSERT INTO t VALUES (1)")
            return time.perf_counter() - began

    def wait_for_sleep(self) -> None:
        """Wait until only the system cluster runs."""
        roots = [self.data, *self.data.glob("hosts/*")]
        wait_until(
            lambda: all(each.parent.name == "system" for root in roots for each in root.glob("clusters/*/wake-at"))
        )

    def rest_cpu_ms_per_second(self) -> float:
        """Return the CPU time of all hosts while no cluster is in use."""
        self.wait_for_sleep()
        time.sleep(2.0)
        before = cpu_time_seconds(self.process.pid)
        time.sleep(REST_SECONDS)
        return 1000 * (cpu_time_seconds(self.process.pid) - before) / REST_SECONDS

    def wake(self, pairs: list[Pair], name: str) -> Figures:
        """Measure the first commit of each cluster."""
        seconds = []
        for pair in pairs:
            self.wait_for_sleep()
            seconds.append(self.commit_seconds(pair, 0))
        return {f"{name}_median_ms": 1000 * statistics.median(seconds), f"{name}_max_ms": 1000 * max(seconds)}

    def race(self, pair: Pair, count: int) -> Figures:
        """Make `count` connections in both regions, timed around the end of demand and the members' exit."""

        def write(number: int) -> float:
            time.sleep(random.uniform(0, 0.05))
            return self.commit_seconds(pair, random.randrange(2))

        [(before,)], seconds = self.query(pair[0], "SELECT count(*) FROM t"), list[float]()
        with ThreadPoolExecutor(4) as pool:
            for first in range(0, count, 4):
                time.sleep(random.uniform(0.05, 0.6))
                seconds += pool.map(write, range(first, min(first + 4, count)))
        assert self.query(pair[0], "SELECT count(*) FROM t") == [(before + count,)]
        return {"race_connections": count, "race_sleeps": self.sleep_count(pair[0]), "race_max_ms": 1000 * max(seconds)}


def measure(directory: Path, cluster_count: int, connection_count: int) -> Figures:
    """Run all measurements with a new fleet in a directory."""
    with LocalFleet(directory, idle_seconds=0.05) as fleet:
        figures = {"empty_cpu_ms_per_second": fleet.rest_cpu_ms_per_second()}
        pairs = fleet.create_pairs(cluster_count)
        figures["rest_cpu_ms_per_second"] = fleet.rest_cpu_ms_per_second()
        figures |= fleet.wake(pairs[:WAKES], "first_commit") | fleet.race(pairs[-1], connection_count)
        fleet.wait_for_sleep()
        os.kill(int((fleet.data / "hosts" / f"{REGIONS[1]}a" / "lock").read_text()), signal.SIGKILL)
        return figures | fleet.wake(pairs[:WAKES], "region_down_first_commit")


def main() -> None:
    """Parse the arguments, and print the figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clusters", type=int, default=100, help="number of multi-region clusters")
    parser.add_argument("--connections", type=int, default=100, help="number of connections that race sleep")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="boreal-fleet-") as directory:
        figures = measure(Path(directory), arguments.clusters, arguments.connections)
    print(json.dumps({name: round(value, 3) for name, value in figures.items()}))


if __name__ == "__main__":
    main()
